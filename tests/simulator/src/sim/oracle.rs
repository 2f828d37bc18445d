//! Consistency invariants, checked during the run.
//!
//! A **fact** states that at least a given number of a key's replicas durably hold a record of some
//! freshness. An acknowledged write creates one, and so does a completed read. A read must reflect
//! every fact that existed when it began and whose holders must intersect its own quorum.
//!
//! Facts of `async` buckets are dropped when a crash loses unsynced writes. Facts of less than a
//! majority are dropped when the key's replicas change. Both match the documented guarantees.
//!
//! Reads at `one` may be stale: they trust one replica from the preference lists that the client
//! knows. Such a read creates no fact. It may miss writes made under newer lists, which may no
//! longer include that replica. It must return what all replicas held under the same or older ones.

mod order;

use super::causal::Causal;
use super::levels::{Needs, PerRegion};
use super::touches::Touches;
use annulet_coordinator::read::ReadDone;
use annulet_protocol::record::{Expiry, Head, Kind, Record, Version};
use annulet_protocol::timestamp::Stamp;
use std::collections::{BTreeMap, BTreeSet};

/// A key: the number of its bucket, and its index in that bucket.
pub(crate) type KeyId = (u32, usize);

/// The ordering that decides which of two records is kept.
pub(crate) type Freshness = (Version, Option<(Stamp, u64)>);

/// The facts and pending operations of a run, and its first violation.
#[derive(Debug, Default)]
pub(crate) struct Oracle {
    keys: BTreeMap<KeyId, Key>,
    /// Reads and writes in progress, by number.
    pending: BTreeMap<u64, Pending>,
    /// The record of every write that was begun.
    begun: BTreeMap<Version, (u64, Record)>,
    /// Every expiry that a touch was to set.
    expiries: BTreeSet<(Version, Stamp, u64)>,
    /// Versions that a node holds or held.
    stored: BTreeSet<Version>,
    /// The stored versions that a node could have returned.
    readable: BTreeSet<Version>,
    /// Versions that a replica has reported as never stored there.
    pub(crate) unstored: BTreeSet<Version>,
    /// Versions of writes that were reported as not applied.
    not_applied: BTreeSet<Version>,
    /// Versions of writes that were acknowledged as hints on fallback nodes.
    kept: BTreeSet<Version>,
    /// Writes that the network duplicated, so they may be refused once and applied once. This
    /// cannot happen to a real client: TLS without early data delivers nothing twice, and a retry
    /// is a separate message that the client tracks.
    doubled: BTreeSet<Version>,
    /// Number of crashes that lost data.
    losses: u64,
    /// Number of times that replicas changed.
    moves: u64,
    /// Whether a view is so stale that a write may go to former replicas.
    lags: bool,
    /// Largest error of a client's clock sample, in milliseconds.
    clock_error_ms: u64,
    /// The highest `closed` mark and floor of each bucket.
    marks: BTreeMap<u32, (Stamp, Stamp)>,
    /// The corresponding oracle for siblings.
    pub(crate) causal: Causal,
    /// Outcomes of touches.
    pub(crate) touches: Touches,
    /// The numbers of replicas are [assumed](super::bucket_moves), so answers are counted there.
    pub(crate) assumes_replicas: bool,
    violation: Option<(&'static str, String)>,
}

#[derive(Clone, Debug)]
struct Key {
    replica_count: PerRegion,
    /// Whether its writes are durable before they are acknowledged.
    group: bool,
    facts: BTreeMap<Needs, Fact>,
    /// The newest write that was acknowledged as a hint while no replica had it.
    promise: Option<(Freshness, u64)>,
    /// The versions that were sent, with their operations.
    versions: BTreeMap<Version, (u64, Kind)>,
    /// The newest record that a replica has purged.
    purged: Option<Freshness>,
    buried: Option<Purged>,
}

/// A purged version, and the epoch that set the preference lists under which it was purged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Purged {
    pub(crate) version: Version,
    pub(crate) lists_epoch: u64,
}

#[derive(Clone, Copy, Debug)]
struct Fact {
    fresh: Freshness,
    tombstone: bool,
    /// The operation that created the fact.
    by: u64,
    by_read: bool,
    /// The epoch that set the preference lists which that operation used.
    lists_epoch: u64,
}

#[derive(Clone, Debug)]
struct Pending {
    key: KeyId,
    needs: Needs,
    floor: Vec<(Needs, Fact)>,
    losses: u64,
    moves: u64,
    lags: bool,
    /// The epoch that set the preference lists which the operation uses, once that is known.
    lists_epoch: u64,
}

/// Half of the skew that nodes accept. A client's clock follows timestamps this far ahead.
const CLOCK_FOLLOWS_MS: u64 = 500;

impl Oracle {
    pub(crate) fn fail(&mut self, oracle: &'static str, detail: impl Into<String>) {
        self.violation.get_or_insert((oracle, detail.into()));
    }

    pub(crate) fn violation(&mut self) -> Option<(&'static str, String)> {
        self.violation.take()
    }

    /// Registers a key with its number of replicas in each region.
    pub(crate) fn know(&mut self, key: KeyId, replica_count: PerRegion, group: bool) {
        self.causal.know(key, replica_count, group);
        let facts = BTreeMap::new();
        self.keys.entry(key).or_insert(Key {
            replica_count,
            group,
            facts,
            promise: None,
            versions: BTreeMap::new(),
            purged: None,
            buried: None,
        });
    }

    pub(crate) fn replica_count(&self, key: KeyId) -> PerRegion {
        self.keys.get(&key).map_or([0; 3], |key| key.replica_count)
    }

    /// An operation begins.
    pub(crate) fn begin(&mut self, op: u64, key: KeyId, needs: Needs) {
        let facts = self.keys.get(&key).map(|key| &key.facts);
        let floor = facts.into_iter().flatten().map(|(n, f)| (*n, *f)).collect();
        let losses = self.losses;
        let moves = self.moves;
        let lags = self.lags;
        self.pending.insert(
            op,
            Pending {
                key,
                needs,
                floor,
                losses,
                moves,
                lags,
                lists_epoch: 0,
            },
        );
    }

    /// Records the epoch that set the preference lists which a finishing operation used.
    pub(crate) fn used_lists(&mut self, op: u64, lists_epoch: u64) {
        if let Some(pending) = self.pending.get_mut(&op) {
            pending.lists_epoch = lists_epoch;
        }
        self.causal.used_lists(op, lists_epoch);
    }

    /// A write's record, as it is first sent.
    pub(crate) fn begun(&mut self, op: u64, record: &Record) {
        let version = record.head.version;
        match self.begun.get(&version) {
            None => {
                self.check_restamp(op, &record.head);
                self.begun.insert(version, (op, record.clone()));
            }
            Some((first, sent)) if *first == op && sent == record => {}
            Some((first, sent)) => {
                let why =
                    format!("operation {op} sends {record:?}, operation {first} sent {sent:?}");
                self.fail("one-stamp", why);
            }
        }
    }

    /// Checks that a successful operation had a quorum of answers from one epoch in each region.
    pub(crate) fn counted(&mut self, op: u64, answered: PerRegion) {
        let needs = self.pending.get(&op).map(|pending| pending.needs);
        if let Some(needs) = needs.filter(|needs| !needs.is_met(answered) && !self.assumes_replicas)
        {
            let why = format!("operation {op} succeeds with {answered:?} of {needs:?}");
            self.fail("quorum", why);
        }
    }

    /// A write was acknowledged.
    pub(crate) fn written(&mut self, op: u64, version: Version) {
        let Some(pending) = self.pending.remove(&op) else {
            return;
        };
        let Some((_, record)) = self.begun.get(&version) else {
            return self.fail(
                "phantom",
                format!("operation {op} wrote unknown {version:?}"),
            );
        };
        let head = record.head;
        self.record_held(op, &pending, pending.needs, &head, false);
    }

    /// A touch sends this expiry.
    pub(crate) fn touching(&mut self, op: u64, version: Version, expiry: Expiry) {
        if !self.begun.contains_key(&version) {
            self.fail("phantom", format!("touch {op} of unknown {version:?}"));
        }
        self.expiries.insert((version, expiry.stamp, expiry.at_ms));
        self.touches.sends(op, version, expiry);
    }

    /// A replica sends this header to evict its version.
    pub(crate) fn evicting(&mut self, head: &Head) {
        self.expiries
            .extend(head.expiry.map(|e| (head.version, e.stamp, e.at_ms)));
    }

    /// A touch was acknowledged.
    pub(crate) fn touched(&mut self, op: u64, version: Version, expiry: Option<Expiry>) {
        let Some(pending) = self.pending.remove(&op) else {
            return;
        };
        let Some((_, record)) = self.begun.get(&version) else {
            return self.fail("phantom", format!("touch {op} of unknown {version:?}"));
        };
        let head = Head {
            expiry,
            ..record.head
        };
        self.record_held(op, &pending, pending.needs, &head, false);
    }

    /// A write was acknowledged as a hint, and no replica has it yet.
    pub(crate) fn promised(&mut self, op: u64, version: Version) {
        let Some(pending) = self.pending.get(&op) else {
            return;
        };
        self.kept.insert(version);
        let fresh = self.begun.get(&version).map(|(_, r)| freshness(&r.head));
        let Some(key) = self.keys.get_mut(&pending.key) else {
            return;
        };
        let lasts = key.group || pending.losses == self.losses;
        let promise = fresh.filter(|_| lasts).map(|fresh| (fresh, op));
        key.promise = key.promise.max(promise);
    }

    /// The same for a write that a script makes without a client.
    pub(crate) fn promise(&mut self, key: KeyId, head: &Head) {
        let key = self.keys.get_mut(&key).expect("a key of the workload");
        key.promise = Some((freshness(head), head.op.sequence));
    }

    /// Whether a write was acknowledged as a hint on fallback nodes.
    pub(crate) fn is_kept(&self, version: Version) -> bool {
        self.kept.contains(&version)
    }

    /// Drops the guarantees for hinted writes, because their only copy may be gone.
    pub(crate) fn promises_end(&mut self) {
        self.keys.values_mut().for_each(|key| key.promise = None);
    }

    /// Checks that hinted writes are in a key's final record, or were overdue and are quarantined.
    pub(crate) fn held(&mut self, key: KeyId, head: Option<&Head>, at_ms: u64) {
        let promise = self.keys.get(&key).and_then(|key| key.promise);
        if let Some((fresh, op)) = promise
            && head.map(freshness) < Some(fresh)
            && !self.may_be_purged(key, fresh, at_ms)
        {
            let why =
                format!("hinted write {op} of {key:?} was not delivered: replicas hold {head:?}");
            self.fail("handed-over", why);
        }
    }

    /// Checks that the node that becomes a key's only replica has what a majority acknowledged.
    pub(crate) fn check_sole_copy(&mut self, id: KeyId, head: Option<Head>, at_ms: u64) {
        let Some(key) = self.keys.get(&id) else {
            return;
        };
        let facts = key.facts.iter();
        let facts = facts.filter(|(needs, _)| needs.is_majority(key.replica_count));
        if let Some(fact) = facts.map(|(_, fact)| *fact).max_by_key(|fact| fact.fresh)
            && head.as_ref().map(freshness) < Some(fact.fresh)
            && !self.may_be_purged(id, fact.fresh, at_ms)
        {
            self.fail(
                "lost",
                format!("the only replica of {id:?} has {head:?}, not {fact:?}"),
            );
        }
    }

    /// A write failed, and was reported as not applied.
    pub(crate) fn not_applied(&mut self, op: u64) {
        self.pending.remove(&op);
        let begun = self.begun.iter().find(|(_, (by, _))| *by == op);
        let Some(version) = begun.map(|(version, _)| *version) else {
            return;
        };
        if self.stored.contains(&version) && !self.doubled.contains(&version) {
            let why = format!("operation {op} was reported as not applied, but a node has it");
            self.fail("not-applied", why);
        }
        self.not_applied.insert(version);
    }

    /// An operation failed, or its client is gone, so its outcome is unknown.
    pub(crate) fn forget(&mut self, op: u64) {
        self.pending.remove(&op);
    }

    /// The network duplicated a message with this write.
    pub(crate) fn doubled(&mut self, version: Version) {
        self.doubled.insert(version);
    }

    /// A node accepted a record. It is not readable there if the node had a higher version.
    pub(crate) fn stored(&mut self, version: Version, is_readable: bool) {
        self.readable.extend(is_readable.then_some(version));
        self.stored.insert(version);
        if self.not_applied.contains(&version) && !self.doubled.contains(&version) {
            let why = format!("{version:?} was reported as not applied, but a node stored it");
            self.fail("not-applied", why);
        }
    }

    /// Checks a completed read against the facts known when it began.
    pub(crate) fn read(&mut self, op: u64, done: &ReadDone, exists: bool, at_ms: u64) {
        let head = done.head.as_ref();
        let live = done.live;
        let Some(pending) = self.pending.remove(&op) else {
            return;
        };
        let Some(key) = self.keys.get(&pending.key) else {
            return;
        };
        let shown = head.map(freshness);
        let exempt = !key.group && pending.losses != self.losses;
        let replica_count = key.replica_count;
        for (needs, fact) in &pending.floor {
            let kept = pending.moves == self.moves || needs.is_majority(replica_count);
            let seen = shown >= Some(fact.fresh)
                || !live && self.may_be_purged(pending.key, fact.fresh, at_ms);
            let behind = pending
                .needs
                .may_miss(pending.lists_epoch, fact.lists_epoch);
            if seen || exempt || behind || !kept || !needs.meets(pending.needs, replica_count) {
                continue;
            }
            let oracle = match (fact.tombstone, fact.by_read) {
                (true, _) if live => "resurrected",
                (_, true) => "monotonic",
                (_, false) => "lost",
            };
            let Pending {
                key, needs: asked, ..
            } = &pending;
            let Fact { fresh, by, .. } = fact;
            let why = format!(
                "read {op} of key {key:?} at {asked:?} shows {shown:?}; operation {by} left \
                 {fresh:?} at {needs:?}"
            );
            return self.fail(oracle, why);
        }
        let Some(head) = head else {
            if live || done.value.is_some() {
                self.fail("phantom", format!("read {op} has a value but no record"));
            }
            return;
        };
        self.check_head(op, head, at_ms, live);
        let value = self
            .begun
            .get(&head.version)
            .map(|(_, record)| &record.value);
        let due = value.filter(|_| live && !exists);
        if done.value.as_ref() != due {
            self.fail(
                "phantom",
                format!("read {op} returned a value that differs from the written one"),
            );
        }
        let held = pending.needs.held_after_read(replica_count);
        self.record_held(op, &pending, held, head, true);
    }

    /// Checks that a returned record was written, and that its expiry is judged correctly.
    fn check_head(&mut self, op: u64, head: &Head, at_ms: u64, live: bool) {
        let version = head.version;
        let touched = |expiry: Option<Expiry>| {
            expiry.is_some_and(|e| self.expiries.contains(&(version, e.stamp, e.at_ms)))
        };
        let known = self.begun.get(&version).is_some_and(|(_, r)| {
            let own = Head {
                expiry: head.expiry,
                ..r.head
            };
            own == *head && (r.head.expiry == head.expiry || touched(head.expiry))
        });
        if !known {
            self.fail(
                "phantom",
                format!("read {op} shows {head:?}, which was never written"),
            );
        }
        if self.not_applied.contains(&version) && !self.doubled.contains(&version) {
            let why = format!("read {op} shows {version:?}, which was reported as not applied");
            self.fail("not-applied", why);
        }
        let Some(expiry) = head.expiry.filter(|_| head.kind == Kind::Value) else {
            if live != (head.kind == Kind::Value) {
                self.fail("expired", format!("read {op} has live={live} for {head:?}"));
            }
            return;
        };
        if expiry.at_ms == 0 {
            if !live {
                self.fail("expired", format!("read {op} hides {head:?}"));
            }
            return;
        }
        let margin = self.clock_error_ms + 1;
        let over = at_ms > expiry.at_ms + margin;
        let early = at_ms + margin + CLOCK_FOLLOWS_MS < expiry.at_ms;
        if live && over || !live && early {
            let why = format!("read {op} at {at_ms} has live={live} for {head:?}, margin {margin}");
            self.fail("expired", why);
        }
    }

    /// Records the fact that at least `needs` replicas hold a record.
    fn record_held(
        &mut self,
        op: u64,
        pending: &Pending,
        needs: Needs,
        head: &Head,
        by_read: bool,
    ) {
        let Some(key) = self.keys.get_mut(&pending.key) else {
            return;
        };
        let lasts = (key.group || pending.losses == self.losses)
            && (pending.moves == self.moves && !pending.lags
                || needs.is_majority(key.replica_count));
        if !lasts {
            return;
        }
        let fact = Fact {
            fresh: freshness(head),
            tombstone: head.kind == Kind::Tombstone,
            by: op,
            by_read,
            lists_epoch: pending.lists_epoch,
        };
        let known = key.facts.entry(needs).or_insert(fact);
        if fact.fresh > known.fresh {
            *known = fact;
        }
    }

    /// A replica's marks have changed.
    pub(crate) fn marked(&mut self, bucket: u32, closed: Stamp, floor: Stamp) {
        let highest = self.marks.entry(bucket).or_default();
        *highest = (highest.0.max(closed), highest.1.max(floor));
    }

    /// The highest floor that any replica has had in a bucket.
    pub(crate) fn floor(&self, bucket: u32) -> Stamp {
        self.marks.get(&bucket).map(|m| m.1).unwrap_or_default()
    }

    /// A replica has purged a record. `lists_epoch`: the epoch of the preference lists from which
    /// on its version must not be served, if that is certain.
    pub(crate) fn purged(&mut self, key: KeyId, head: &Head, lists_epoch: Option<u64>) {
        let Some(key) = self.keys.get_mut(&key) else {
            return;
        };
        let version = head.version;
        key.purged = key.purged.max(Some(freshness(head)));
        if key.buried.is_none_or(|buried| buried.version < version) {
            key.buried = lists_epoch
                .map(|lists_epoch| Purged {
                    version,
                    lists_epoch,
                })
                .or(key.buried);
        }
    }

    /// For each key, the newest version that must never be served again.
    pub(crate) fn buried(&self) -> impl Iterator<Item = (KeyId, Purged)> {
        let keys = self.keys.iter();
        keys.filter_map(|(id, key)| Some((*id, key.buried?)))
    }

    /// Whether a key may be absent although it had this record: it was purged, or superseded by one
    /// that was. A dead record below the `closed` mark need not be stored at all.
    pub(crate) fn may_be_purged(&self, id: KeyId, fresh: Freshness, at_ms: u64) -> bool {
        let (version, expiry) = fresh;
        let purged = self.keys.get(&id).and_then(|key| key.purged);
        let begun = self.begun.get(&version);
        let is_delete = begun.is_some_and(|(_, record)| record.head.kind == Kind::Tombstone);
        let until_ms = at_ms + self.expiry_margin_ms();
        let is_over = expiry.is_some_and(|(_, end_ms)| (1..=until_ms).contains(&end_ms));
        let is_closed = self.marks.get(&id.0).is_some_and(|m| version.stamp <= m.0);
        purged >= Some(fresh) || is_closed && (is_delete || is_over)
    }

    /// A crash lost the unsynced writes. `alone`: the other replicas keep their copies until this
    /// one has recovered.
    pub(crate) fn lost_unsynced(&mut self, alone: bool) {
        self.losses += 1;
        self.causal.lost_unsynced(alone);
        for key in self.keys.values_mut().filter(|key| !key.group) {
            let replica_count = key.replica_count;
            key.facts
                .retain(|needs, _| alone && needs.outlasts_one(replica_count));
            key.promise = None;
        }
    }

    /// Sets whether a view is so stale that a write may go to former replicas. A write to less
    /// than a majority may then exist only on those.
    pub(crate) fn lags(&mut self, lags: bool) {
        self.lags = lags;
        self.causal.lags = lags;
    }

    /// The replicas of some keys changed.
    pub(crate) fn moved(&mut self) {
        self.moves += 1;
        self.promises_end();
        let replica_count =
            |key: KeyId| self.keys.get(&key).map_or([0; 3], |key| key.replica_count);
        self.causal.moved(replica_count);
        for key in self.keys.values_mut() {
            let replica_count = key.replica_count;
            key.facts
                .retain(|needs, _| needs.is_majority(replica_count));
        }
    }

    /// Forgets all facts about a deleted bucket.
    pub(crate) fn bucket_deleted(&mut self, bucket: u32) {
        self.causal.bucket_deleted(bucket);
        self.keys.retain(|(of, _), _| *of != bucket);
    }

    /// Furthest that a client may misjudge an expiry, in milliseconds.
    pub(crate) fn expiry_margin_ms(&self) -> u64 {
        self.clock_error_ms + 1 + CLOCK_FOLLOWS_MS
    }

    /// The largest error of a client's clock so far, in milliseconds.
    pub(crate) fn clock_error_ms(&self) -> u64 {
        self.clock_error_ms
    }

    /// A client sampled a node's clock with this error.
    pub(crate) fn clock_sample(&mut self, error_ms: u64) {
        self.clock_error_ms = self.clock_error_ms.max(error_ms);
    }
}

pub(crate) fn freshness(head: &Head) -> Freshness {
    (head.version, head.expiry.map(|e| (e.stamp, e.at_ms)))
}

#[cfg(test)]
mod tests {
    use super::super::levels::Side;
    use super::*;
    use annulet_protocol::ids::{Incarnation, OpId};
    use annulet_protocol::level::Level;
    use annulet_protocol::record::Origin;
    use bytes::Bytes;

    /// The oracle, if any, that an empty read under the preference lists of epoch `lists_epoch`
    /// violates after the only replica under the lists of epoch 5 has accepted a write.
    fn shows_nothing(level: Level, lists_epoch: u64) -> Option<&'static str> {
        let key = (4, 0);
        let replica_count = [1, 0, 0];
        let needs = |level, side| Needs::of(level, side, replica_count, 0).unwrap();
        let mut oracle = Oracle::default();
        oracle.know(key, replica_count, true);
        let op = OpId {
            client: Incarnation([1; 16]),
            sequence: 1,
            first_sent_ms: 1,
        };
        let stamp = Stamp::at(1);
        let origin = Origin { stamp, op };
        let record = Record::seal(key.0, b"key", origin, Some(Bytes::new()), None);
        oracle.begin(1, key, needs(Level::Quorum, Side::Write));
        oracle.begun(1, &record);
        oracle.used_lists(1, 5);
        oracle.written(1, record.head.version);
        oracle.begin(2, key, needs(level, Side::Read));
        oracle.used_lists(2, lists_epoch);
        let nothing = ReadDone {
            length: None,
            head: None,
            value: None,
            live: false,
        };
        oracle.read(2, &nothing, false, 0);
        oracle.violation().map(|(oracle, _)| oracle)
    }

    #[test]
    fn only_a_read_at_one_under_older_preference_lists_may_be_stale() {
        assert_eq!(shows_nothing(Level::One, 4), None);
        assert_eq!(shows_nothing(Level::One, 5), Some("lost"));
        assert_eq!(shows_nothing(Level::One, 6), Some("lost"));
        assert_eq!(shows_nothing(Level::Quorum, 4), Some("lost"));
    }
}
