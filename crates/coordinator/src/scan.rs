//! Scan: reads one token range of a bucket in hash order, or one group in key order, a page at a
//! time.
//!
//! Each page is read from as many replicas as a get asks. One returns values, and the others leave
//! them out. The page ends where the earliest truncated response ends. Up to that point every
//! response is complete, so a key missing from a response is absent on that replica. A key on which
//! the replicas do not [agree](Agreed) is left for a single-key read.
//!
//! In a session, at least a majority is asked. More replicas are asked if that majority lacks
//! something that the session saw in another process. The remaining session checks happen when
//! entries are returned: see [`part`].
//!
//! A cursor is the storage key of the last entry, or the start of a token range. It means the same
//! under every view, so a page that is refused because of a newer view is retried from the same
//! cursor.

mod listing;
pub mod part;
pub mod search;
mod selection;

pub use selection::{Order, Selection};

use super::attempts::{Plan, ReplicaState, Replicas};
use super::client::{Core, Now, OpContext};
use super::session::{Session, of_majority};
use super::{Effect, Effects, Response};
use crate::agreement::Agreed;
use crate::error::{Error, ErrorKind, Result};
use crate::steps::Steps;
use annulet_protocol::hash::{KeyHash, KeyId, parse_storage_key, storage_key};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::scan::{Page, Scan};
use annulet_protocol::session::Known;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::quorum::Quorum;
use bytes::Bytes;
use listing::{Listed, Listing};
use search::SearchOperation;
use std::collections::BTreeSet;

/// Why a scan in a session fails although enough replicas have answered.
const UNSEEN: &str = "no replica returned the versions that this session has read or written";

/// The size limits of one page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimits {
    /// The maximum number of entries.
    pub entries: u32,
    /// The maximum size of keys and values, which a single long key may exceed.
    pub bytes: u32,
    /// The largest value that is returned inline with its key. With 0, no value is.
    pub value_bytes: u32,
}

/// The result of a scan request: one page, or part of one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScanDone {
    /// The number of the bucket.
    pub bucket: u32,
    /// The keys in the order of the scan, including deleted and expired ones.
    pub entries: Vec<Scanned>,
    /// The cursor of the next page, or `None` at the end of the ring or the group.
    pub cursor: Option<Bytes>,
    /// Whether the token range was read to its end.
    pub is_whole: bool,
    /// The order of the scan.
    pub order: Order,
    /// The cursor after which the page starts.
    pub after: Bytes,
}

/// A key that a replica has listed.
#[derive(Clone, Debug, PartialEq)]
pub struct Scanned {
    /// The key's position on the ring.
    pub position: KeyHash,
    /// The key.
    pub key: Bytes,
    /// `None`: the key must be read individually.
    pub state: Option<Agreed>,
}

/// The coordinator that reads one page.
#[derive(Debug)]
pub struct ScanOperation {
    ctx: OpContext,
    limits: PageLimits,
    /// The cursor. The page starts after it.
    after: Bytes,
    /// The replicas may leave out keys that do not start with this.
    prefix: Bytes,
    /// The position of the prefix's group, which is then the whole token range.
    group: Option<KeyHash>,
    order: Order,
    /// The first and last hash of the token range.
    token_range: (KeyHash, KeyHash),
    quorum: Quorum,
    replicas: Replicas,
    pages: Vec<Listing>,
    /// The replicas that were asked for values.
    asked_whole: Nodes,
    /// Hashes of keys that a page must contain, unless its purge floor covers the timestamp.
    must_show: Vec<(KeyHash, Stamp)>,
    /// Whether all replicas are asked, because the quorum's pages lacked a key in `must_show`.
    widened: bool,
    completed: bool,
}

impl ScanOperation {
    /// Prepares to read the page after the cursor `after`. An empty cursor is the start of the
    /// ring. The key hash in `ctx` is ignored.
    ///
    /// # Errors
    /// `InvalidInput` if the cursor belongs to another bucket, group or direction, an order is
    /// requested outside a group, or the level requires more replicas than exist. Nothing has been
    /// sent.
    pub fn new(
        ctx: OpContext,
        mut after: Bytes,
        selection: &Selection,
        limits: PageLimits,
    ) -> Result<Self> {
        let number = ctx.bucket().number;
        if parse_storage_key(&after).is_some_and(|(_, bucket, _)| bucket != number) {
            let why = "the cursor belongs to another bucket or to a deleted one: use a cursor from \
                       a scan of this bucket";
            return Err(Error::new(ErrorKind::InvalidInput, why));
        }
        let (group, order) = selection.resolve(ctx.hasher(), &after)?;
        if let Some(key) = selection.start_after.as_ref().filter(|_| after.is_empty()) {
            after = ctx.hasher().storage_key(key);
        }
        let mut scan = Self {
            token_range: (KeyHash(0), KeyHash(0)),
            quorum: Quorum::none(),
            replicas: Replicas::default(),
            pages: Vec::new(),
            asked_whole: Nodes::new(),
            must_show: Vec::new(),
            widened: false,
            completed: false,
            ctx,
            limits,
            after,
            prefix: selection.prefix.clone(),
            group,
            order,
        };
        scan.locate_range()?;
        Ok(scan)
    }

    /// The search that must run before this page is read in a session, if any. Its result goes to
    /// [`Session::handle_search`], and the page is then prepared again.
    pub fn search(&self, session: &Session) -> Option<SearchOperation> {
        if !self.ctx.hasher().is_grouped() {
            return None;
        }
        let (group, ..) = self.unnamed(session).next()?;
        let wanted = self.unnamed(session).filter(|(at, ..)| *at == group);
        let wanted = wanted.map(|(_, id, stamp)| (id, stamp)).collect();
        Some(SearchOperation::new(self.ctx.clone(), group, wanted))
    }

    /// The keys in the token range that the session saw in another process, with their timestamps.
    fn unnamed(&self, session: &Session) -> impl Iterator<Item = (KeyHash, KeyId, Stamp)> {
        let seen = session.seen(self.ctx.hasher(), self.token_range);
        seen.filter(|seen| seen.key.is_none()).filter_map(|seen| {
            let stamp = match seen.known {
                Known::Version(version) => version.stamp,
                Known::Siblings(record) => record.newest(),
                // A majority returns the committed value, even if a stale read saw another.
                Known::Register(_) => return None,
            };
            Some((seen.position, seen.id, stamp))
        })
    }

    /// Makes the scan part of a session. At least a majority is asked, so that the session can stop
    /// tracking the returned keys. Keys seen in another process are known only by hash and cannot
    /// be read individually, so the pages must contain them. In a grouped bucket, the
    /// [search](Self::search) has found them.
    ///
    /// # Errors
    /// As [`ScanOperation::new`].
    pub fn in_session(mut self, session: &Session) -> Result<Self> {
        let replicas = self.ctx.replicas().count();
        self.ctx.level = of_majority(self.ctx.level, replicas);
        self.locate_range()?;
        let must_show = self.unnamed(session).map(|(hash, _, stamp)| (hash, stamp));
        self.must_show = must_show.collect();
        Ok(self)
    }

    /// Finds the cursor's token range and its replicas, and discards earlier responses.
    fn locate_range(&mut self) -> Result<()> {
        let partitions = self.ctx.view.table.partitions;
        let from = self.group.unwrap_or_else(|| position(&self.after));
        let (_, until) = KeyHash::token_range(from.partition(partitions), partitions);
        self.token_range = (from, self.group.unwrap_or(until));
        self.ctx.hash = from;
        let replicas = self.ctx.replicas();
        self.quorum = self.ctx.read_quorum(&replicas)?;
        self.replicas.restart(replicas.all());
        self.pages.clear();
        self.asked_whole.clear();
        self.widened = false;
        Ok(())
    }

    fn wants(&self, node: NodeId) -> bool {
        self.widened || self.quorum.wants(node, |node| self.replicas.counts(node))
    }

    fn send_wanted(&mut self, now: Now, effects: &mut Effects<ScanDone>) {
        while let Some(node) = self.replicas.next(|node| self.wants(node)) {
            let whole = self.limits.value_bytes > 0
                && !self
                    .asked_whole
                    .iter()
                    .any(|asked| self.replicas.counts(*asked));
            if whole {
                self.asked_whole.push(node);
            }
            let attempt = self.replicas.sent(node, now.mono_ms);
            let page = Operation::Scan(Scan {
                bucket: self.ctx.bucket().number,
                from: self.token_range.0,
                until: self.token_range.1,
                after: self.after.clone(),
                entries_max: self.limits.entries,
                bytes_max: self.limits.bytes,
                value_bytes_max: if whole { self.limits.value_bytes } else { 0 },
                // A key that is known only by its hash must be shown, whatever its prefix.
                prefix: if self.must_show.is_empty() {
                    self.prefix.clone()
                } else {
                    Bytes::new()
                },
                reverse: self.order == Order::Descending,
                as_reads: true,
            });
            let send = self.ctx.send(node, attempt, now, page);
            effects.push(Effect::Send(send));
        }
    }

    /// Whether the pages contain every key of `must_show` in the range that they cover.
    fn shows_enough(&self) -> bool {
        let ends = self.pages.iter().filter_map(|page| page.reached.as_deref());
        let end = ends.min();
        let is_covered = |hash: &&KeyHash| {
            let at = hash.0.to_be_bytes();
            let begun = at[..] >= self.after[..] && **hash <= self.token_range.1;
            begun && end.is_none_or(|end| at[..] <= *end)
        };
        let floor = self.pages.iter().map(|page| page.floor).max();
        let unpurged = self
            .must_show
            .iter()
            .filter(|(_, stamp)| Some(*stamp) > floor);
        let mut must_show = unpurged.map(|(hash, _)| hash).filter(is_covered).peekable();
        if must_show.peek().is_none() {
            return true;
        }
        let keys = self.pages.iter().flat_map(|page| &page.keys);
        let shown: BTreeSet<_> = keys.map(|listed| listed.position).collect();
        must_show.all(|hash| shown.contains(hash))
    }

    /// The reason to report if the scan fails.
    fn failure_reason(&self) -> &'static str {
        if self.widened {
            UNSEEN
        } else {
            "too few replicas responded to the scan"
        }
    }

    /// Merges the replicas' pages into one.
    fn merge(&mut self, core: &mut Core, now: Now) -> ScanDone {
        let bucket = self.ctx.bucket().number;
        let mut pages = std::mem::take(&mut self.pages);
        let cuts = pages.iter().filter_map(|page| page.reached.clone());
        let cut = if fault!(core, CutIgnored) != (self.order == Order::Descending) {
            cuts.max()
        } else {
            cuts.min()
        };
        if let Some(cut) = &cut {
            let hasher = self.ctx.hasher();
            let is_within = |one: &Listed| !self.order.precedes(cut, &hasher.storage_key(&one.key));
            for page in &mut pages {
                page.keys.truncate(page.keys.partition_point(is_within));
            }
        }
        let agree = |key: &Bytes, replies: &mut [(NodeId, Answer)]| {
            Agreed::of(core, now, &self.ctx, &self.quorum, key, replies)
        };
        ScanDone {
            entries: listing::merge(pages, self.order, agree),
            bucket,
            is_whole: cut.is_none(),
            cursor: match cut {
                Some(cut) => cursor_at(bucket, cut),
                None if self.group.is_some() => None,
                None => beginning_after(self.token_range.1),
            },
            order: self.order,
            after: self.after.clone(),
        }
    }

    /// Decodes a page, and checks that it is ordered and within the requested range.
    fn check(&self, node: NodeId, page: Page) -> std::result::Result<Listing, &'static str> {
        let hasher = self.ctx.hasher();
        let page = Listing::new(node, page, hasher).ok_or("a malformed page")?;
        let precedes = |one: &[u8], other: &[u8]| self.order.precedes(one, other);
        let at = |listed: &Listed| hasher.storage_key(&listed.key);
        let (from, until) = self.token_range;
        let mut pairs = page.keys.iter().zip(page.keys.iter().skip(1));
        let is_first_late = |first| precedes(&self.after, &at(first));
        if !page
            .keys
            .iter()
            .all(|one| (from..=until).contains(&one.position))
            || !page.keys.front().is_none_or(is_first_late)
            || !pairs.all(|(one, next)| self.order.compare(one.place(), next.place()).is_lt())
        {
            return Err("keys out of order or outside the token range");
        }
        let last = page.keys.back().map_or_else(|| self.after.clone(), at);
        match &page.reached {
            Some(reached) if precedes(reached, &last) || !precedes(&self.after, reached) => {
                Err("a page that ends before it starts")
            }
            Some(reached) if position(reached) > self.token_range.1 => {
                Err("a page of another token range")
            }
            Some(_) | None => Ok(page),
        }
    }
}

/// The hash at which a cursor points.
pub fn position(cursor: &[u8]) -> KeyHash {
    let bytes = cursor.first_chunk::<8>().copied();
    KeyHash(bytes.map_or(0, u64::from_be_bytes))
}

/// The start of the token range after the cursor's, or `None` at the end of the ring.
pub fn token_range_after(view: &View, cursor: &[u8]) -> Option<Bytes> {
    let partitions = view.table.partitions;
    let (_, until) = KeyHash::token_range(position(cursor).partition(partitions), partitions);
    beginning_after(until)
}

/// The cursor after `reached`, or `None` at the end of the ring. `reached` may be a storage key of
/// another bucket, but a cursor must name `bucket`.
fn cursor_at(bucket: u32, reached: Bytes) -> Option<Bytes> {
    match parse_storage_key(&reached) {
        // Keys with the same hash are ordered by bucket number.
        Some((hash, other, _)) if other < bucket => Some(storage_key(hash, bucket, b"")),
        Some((hash, other, _)) if other > bucket => beginning_after(hash),
        Some(_) | None => Some(reached),
    }
}

/// The cursor after the hash `until`, or `None` at the end of the ring.
pub fn beginning_after(until: KeyHash) -> Option<Bytes> {
    let next = until.0.checked_add(1)?;
    Some(Bytes::copy_from_slice(&next.to_be_bytes()))
}

fn unsound(node: NodeId, what: &str) -> Error {
    let why = format!("node {node} responded to a scan with {what}");
    Error::new(ErrorKind::Internal, why)
}

impl Steps for ScanOperation {
    type Done = ScanDone;

    fn common(&self) -> (&OpContext, &Replicas) {
        (&self.ctx, &self.replicas)
    }

    fn common_mut(&mut self) -> (&mut OpContext, &mut Replicas, &Quorum) {
        (&mut self.ctx, &mut self.replicas, &self.quorum)
    }

    fn is_over(&self) -> bool {
        self.completed
    }

    fn ask(&mut self, core: &mut Core, now: Now, effects: &mut Effects<ScanDone>) -> Result<()> {
        self.replicas.set_plan(core, now, &self.ctx, Plan::SCAN);
        self.replicas.rank(core, now, &self.ctx, &self.quorum);
        self.send_wanted(now, effects);
        Ok(())
    }

    fn receive(
        &mut self,
        _: &mut Core,
        _: Now,
        node: NodeId,
        response: Response,
        _: &mut Effects<ScanDone>,
    ) {
        match response {
            Ok(Answer::Page(page)) => match self.check(node, page) {
                Ok(page) => {
                    self.replicas.set(node, ReplicaState::Done);
                    self.pages.push(page);
                }
                Err(why) => self.replicas.lose(node, unsound(node, why)),
            },
            Ok(Answer::Refused(_)) | Err(_) => {}
            Ok(other) => self.replicas.lose(node, unsound(node, other.name())),
        }
    }

    fn advance(&mut self, core: &mut Core, now: Now, effects: &mut Effects<ScanDone>) {
        if self.completed {
            return;
        }
        let has = |node| self.pages.iter().any(|page| page.node == node);
        let is_answered = self.quorum.is_met(has);
        if is_answered && self.shows_enough() {
            let done = self.merge(core, now);
            return self.end(core, Ok(done), effects);
        }
        if is_answered && !self.widened {
            self.widened = true;
            core.counts.widened += 1;
        }
        self.send_wanted(now, effects);
        if self.replicas.is_stuck() || self.replicas.is_refused() {
            let error = self.replicas.failure(self.failure_reason());
            self.end(core, Err(error), effects);
        }
    }

    fn outlasts(&self, view: &View) -> bool {
        view.table.partitions == self.ctx.view.table.partitions
    }

    fn restart(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<ScanDone>,
    ) -> Result<()> {
        self.replicas.cancel_outstanding(effects);
        self.locate_range()?;
        self.ask(core, now, effects)
    }

    fn timeout(&mut self) -> Error {
        self.replicas.timeout(self.failure_reason())
    }

    fn stop(&mut self, _: &mut Core, effects: &mut Effects<ScanDone>) -> bool {
        self.replicas.cancel_outstanding(effects);
        !std::mem::replace(&mut self.completed, true)
    }
}

#[cfg(test)]
mod group_tests;
#[cfg(test)]
mod tests;
