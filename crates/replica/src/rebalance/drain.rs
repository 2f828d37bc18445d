//! Drains a lost token range. The range is dropped only when its new replicas lack none of its
//! data.
//!
//! A write that reached only a minority may exist on this node alone. Each record is therefore
//! compared once more with a majority of its replicas under the current preference lists, and sent
//! as a repair write to those that lack it. A replica that answers under these lists has stored
//! them durably. Small records are compared [a page at a time](confirm), and the rest
//! [by key](digest). Values are read only for replicas that lack them.
//!
//! Corrupt data does not block a drain. It stays in place, and the new replicas have whatever a
//! majority accepted. A large value is found to be corrupt only if a replica lacks it. Data that is
//! unreadable for any other reason may be intact, so it is retried until it can be read.
//!
//! Unreachable nodes do not block other work either. A range that no replica accepts at the moment
//! yields to the other ranges. An unresponsive replica is skipped for a while if the others
//! suffice.
//!
//! A record that the replicas reject as older than their `closed` mark becomes a quarantined hint.
//! Quarantined hints are resolved by the same mechanism: see [`crate::hints::quarantine`].

pub(crate) mod confirm;
pub(crate) mod digest;

use super::entry::StreamedEntry;
use super::page::{mode_of, separate_bytes, stored};
use super::stream::is_lost;
use crate::hints::quarantine::Evidence;
use crate::hints::store::Tally;
use crate::rebalance::ownership::{OwnershipChange, RangeOwnership};
use crate::repair::unreadable::{self, Gap, Part};
use crate::rules::Task;
use crate::storage::{Store, StoreError};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Operation, RefusalKind, Source};
use annulet_protocol::repair::{RangeId, RepairAnswer};
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::{Nodes, ReplicaSet};
use annulet_ring::quorum::{Quorum, Side};
use bytes::Bytes;
use confirm::Covered;
use digest::RecordDigest;
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

/// Maximum records compared per round: as many as a replica can look up by key without delaying
/// clients.
pub(super) const ROUND_MAX: usize = 256;
/// The lower limit for rounds that read values. Replicas read siblings while writes are blocked,
/// and this node reads its quarantined hints.
pub(crate) const ROUND_VALUES_MAX: usize = 128;
/// Maximum bytes compared or sent per round, unless a single record is larger.
const ROUND_BYTES: usize = 1 << 20;
/// The delay after a round that failed to drain a record.
const PAUSE_MS: u64 = 2_000;
/// How long an unresponsive replica is skipped if the others form a quorum. Otherwise every round
/// would wait for its timeout.
const SILENT_MS: u64 = 10_000;

/// The progress of draining the lost token ranges.
#[derive(Clone, Debug, Default)]
pub struct Drain {
    /// The position in each partly scanned range.
    begun: BTreeMap<OwnershipChange, RangeScan>,
    /// The range of the last round.
    last: Option<OwnershipChange>,
    /// The ranges in which an earlier scan hit a corrupt gap.
    corrupt: BTreeSet<OwnershipChange>,
    /// Unresponsive replicas, and until when each is skipped.
    silent: BTreeMap<NodeId, u64>,
    /// A round is in flight.
    busy: bool,
    due_ms: u64,
    /// A deliberate bug, for tests.
    #[cfg(feature = "faults")]
    pub fault: Option<crate::faults::Fault>,
}

/// The progress of a scan of one range.
#[derive(Clone, Debug, Default)]
struct RangeScan {
    /// The epoch that set the range's preference lists.
    lists_epoch: u64,
    /// The last storage key scanned.
    after: Bytes,
    /// A record in the range failed to drain.
    stuck: bool,
}

/// A batch of records to compare with their replicas and send to those that lack them.
#[derive(Clone, Debug, Default)]
pub struct Round {
    /// The lost range and the epoch that set its lists. `None` for quarantined hints.
    range_change: Option<(OwnershipChange, u64)>,
    entries: Vec<Entry>,
    read_bytes: usize,
    /// The indexes of the entries in each replica's request.
    asked: BTreeMap<NodeId, Vec<usize>>,
    /// The replicas that have answered, each with whether any answer was other than "disk full".
    answered: BTreeMap<NodeId, bool>,
    /// The replicas that did not answer.
    silent: BTreeSet<NodeId>,
    /// Whether the requests compare pages. Those for single keys follow.
    is_confirming: bool,
    /// The source that the repair writes carry. `None` while the round is still comparing.
    sends: Option<Source>,
    /// Tasks to run when the round ends, besides those of its entries.
    pub(crate) tasks: Vec<Task>,
    /// Storage keys of corrupt records, which stay in place.
    corrupt: Vec<Bytes>,
    /// A part of the range that cannot be read.
    unreadable: Option<Box<Gap>>,
    /// Part of the round cannot be drained now.
    stuck: bool,
    #[cfg(feature = "faults")]
    fault: Option<crate::faults::Fault>,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) bucket: u32,
    pub(crate) name: Bytes,
    pub(crate) record_digest: RecordDigest,
    /// `None`: it can be compared only by key.
    pub(crate) covered: Option<Covered>,
    /// The storage key of a record that is read only if it must be sent.
    pub(crate) unread: Option<Bytes>,
    /// The full record, once it has been read.
    pub(crate) streamed: Option<StreamedEntry>,
    /// The record's size, including separately stored values.
    pub(crate) bytes: usize,
    /// The record is gone or corrupt, so it does not block the drain.
    pub(crate) skipped: bool,
    pub(crate) quorum: Quorum,
    pub(crate) replicas: Nodes,
    pub(crate) has: Nodes,
    pub(crate) lacks: Nodes,
    /// Set for a quarantined hint, which is sent only after all replicas have answered.
    pub(crate) review: Option<Evidence>,
    /// No replica can have purged a tombstone that supersedes the record.
    pub(crate) known: bool,
    /// A replica rejected it as older than its `closed` mark.
    pub(crate) late: bool,
    /// The tasks to run once a quorum has the record.
    pub(crate) done: Vec<Task>,
}

/// Whether all lost ranges are drained and no hints are waiting. Either may hold the only copy of
/// an acknowledged write, so a decommissioned node can be removed only when this is true.
///
/// # Errors
/// If the store cannot be read.
pub fn is_over(store: &impl Store) -> Result<bool, StoreError> {
    let owned = RangeOwnership::load(store)?.lost;
    Ok(owned.is_empty() && Tally::of(store)?.waiting.is_empty())
}

impl Drain {
    /// Starts the next round, if one is due. [`Round::end`] and [`Drain::handle_end`] must follow.
    /// Ranges that are about to be cleared are not drained.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn round(
        &mut self,
        store: &impl Store,
        view: &View,
        own: NodeId,
        ownership: &RangeOwnership,
        now_ms: u64,
    ) -> Result<Option<Round>, StoreError> {
        if self.busy || now_ms < self.due_ms && self.due_ms <= now_ms + PAUSE_MS {
            return Ok(None);
        }
        self.silent
            .retain(|_, until_ms| now_ms < *until_ms && *until_ms <= now_ms + SILENT_MS);
        let Some(range_change) = self.turn(ownership) else {
            return Ok(None);
        };
        self.last = Some(range_change);
        let lists_epoch = range_change.lists_epoch(view);
        // Restart the scan if the lists have changed: the range may have been regained meanwhile.
        let scan = self.begun.remove(&range_change);
        let scan = scan
            .filter(|scan| scan.lists_epoch == lists_epoch)
            .unwrap_or_default();
        let part = unreadable::read_on(store, range_change, &scan.after, ROUND_MAX, ROUND_BYTES)?;
        let Part {
            entries,
            reached,
            gap,
        } = limit_sibling_records(view, part);
        let mut round = Round {
            range_change: Some((range_change, lists_epoch)),
            #[cfg(feature = "faults")]
            fault: self.fault,
            ..Round::default()
        };
        if let Some(gap) = gap {
            // A transient disk failure can look like corruption, so the range is scanned once more
            // before it is dropped.
            let is_corruption = matches!(gap.why, StoreError::Corrupt(_));
            round.stuck = !is_corruption || self.corrupt.insert(range_change);
            round.unreadable = Some(Box::new(gap));
        }
        for (key, entry) in entries {
            round.read_bytes += key.len() + entry.len();
            self.add_record(view, own, &key, entry, &mut round);
        }
        if let Some((hash, bucket, _)) = parse_storage_key(&scan.after)
            && view.groups(bucket).is_some()
        {
            round.compare_by_key(bucket, hash);
        }
        match reached {
            Some(after) => {
                let scan = RangeScan {
                    lists_epoch,
                    after,
                    ..scan
                };
                self.begun.insert(range_change, scan);
            }
            // Some records remain, so the range is scanned again.
            None if scan.stuck => {}
            // If the round fails, `handle_end` discards this task and the range is scanned again.
            None => round.tasks.push(Task::Handed {
                range_change,
                note: range_change.lost_note(),
                lists_epoch,
            }),
        }
        self.busy = true;
        Ok(Some(round))
    }

    /// Picks the range to scan next. A range is scanned to its end unless it is stuck, in which
    /// case it takes turns with the others.
    fn turn(&mut self, ownership: &RangeOwnership) -> Option<OwnershipChange> {
        let stays = |lost: &&OwnershipChange| {
            let mut unready = ownership.unready.iter();
            !unready.any(|gained| gained.meets(lost.from, lost.until))
        };
        let lost: BTreeSet<_> = ownership.lost.iter().filter(stays).copied().collect();
        self.begun.retain(|begun, _| lost.contains(begun));
        let is_advancing =
            |last: &OwnershipChange| self.begun.get(last).is_some_and(|scan| !scan.stuck);
        let after_last = |lost: &&OwnershipChange| self.last.is_none_or(|last| **lost > last);
        let next = lost.iter().find(after_last).or_else(|| lost.first());
        self.last.filter(is_advancing).or(next.copied())
    }

    /// Adds a record to a round, if it needs draining.
    fn add_record(&self, view: &View, own: NodeId, key: &Bytes, entry: Bytes, round: &mut Round) {
        let Some((hash, number, name)) = parse_storage_key(key) else {
            return;
        };
        let name = key.slice(key.len() - name.len()..);
        let Some(bucket) = view.bucket(number) else {
            // The records of a deleted bucket are removed as a whole.
            return;
        };
        let replicas = ReplicaSet::of(view, bucket, hash);
        if replicas.contains(own) {
            return;
        }
        let key = key.clone();
        if fault!(self, DroppedEarly) {
            round.tasks.push(Task::Vacate { key, digest: None });
            return;
        }
        let separate = separate_bytes(bucket.mode, &entry);
        let record_digest = RecordDigest::read(bucket.mode, entry.clone());
        let (Ok(separate), Ok(record_digest)) = (separate, record_digest) else {
            round.corrupt.push(key);
            return;
        };
        let digest = Some(xxh3_64(&entry));
        let done = Task::Vacate {
            key: key.clone(),
            digest,
        };
        let is_loss_accepted = is_lost(view, own) || view.member(own).is_none();
        if matches!(record_digest, RecordDigest::Register(_)) && is_loss_accepted {
            // The other replicas have continued without this node's Paxos state, so it may hold an
            // older value under a higher ballot. A node that was down until its removal never sees
            // itself as lost, only as no longer a member.
            round.tasks.push(done);
            return;
        }
        let replicas = local_replicas(view, own, &replicas).unwrap_or(replicas);
        let quorum = Quorum::of(Level::EachQuorum, Side::Write, &replicas, None);
        let quorum = quorum.unwrap_or_else(|_| Quorum::none());
        let is_silent = |replica: &NodeId| self.silent.contains_key(replica);
        let others_suffice = quorum.is_possible(|replica| is_silent(&replica));
        let asked = replicas
            .all()
            .filter(|replica| !(others_suffice && is_silent(replica)));
        let fingerprint = confirm::fingerprint(bucket.mode, key.clone(), entry.clone());
        round.add(Entry {
            bucket: number,
            name,
            record_digest,
            covered: fingerprint.map(|fingerprint| Covered {
                range: RangeId::from((number, hash.partition(view.table.partitions))),
                hash,
                fingerprint,
            }),
            bytes: key.len() + entry.len() + separate as usize,
            unread: Some(key),
            streamed: None,
            skipped: false,
            quorum,
            replicas: asked.collect(),
            has: Nodes::new(),
            lacks: Nodes::new(),
            review: None,
            known: true,
            late: false,
            done: vec![done],
        });
    }

    /// Finishes a round and returns the tasks to run. If the round was stuck, its range stays
    /// marked as lost and the next round is delayed.
    pub fn handle_end(&mut self, ended: Ended, now_ms: u64) -> Vec<Task> {
        let Ended {
            mut tasks,
            stuck,
            silent,
            ..
        } = ended;
        self.busy = false;
        let until_ms = now_ms + SILENT_MS;
        self.silent
            .extend(silent.into_iter().map(|replica| (replica, until_ms)));
        if stuck {
            self.due_ms = now_ms + PAUSE_MS;
            tasks.retain(|task| !matches!(task, Task::Handed { .. }));
            if let Some(last) = self.last
                && let Some(scan) = self.begun.get_mut(&last)
            {
                scan.stuck = true;
            }
        }
        for task in &tasks {
            if let Task::Handed { range_change, .. } = task {
                self.corrupt.remove(range_change);
            }
        }
        tasks
    }
}

/// The result of a round.
#[derive(Clone, Debug, Default)]
pub struct Ended {
    /// The tasks to run. For a lost range, run those that [`Drain::handle_end`] returns instead.
    pub tasks: Vec<Task>,
    stuck: bool,
    silent: BTreeSet<NodeId>,
    corrupt: Vec<Bytes>,
    unreadable: Option<Box<Gap>>,
}

impl Ended {
    /// Storage keys of corrupt records. They cannot be sent, so they stay in place without blocking
    /// the drain.
    pub fn corrupt(&self) -> &[Bytes] {
        &self.corrupt
    }

    /// The token range that could not be read, and why. Corrupt data stays in place without
    /// blocking the drain. Other failures are retried.
    pub fn unreadable(&self) -> Option<((KeyHash, KeyHash), &StoreError)> {
        let gap = self.unreadable.as_ref()?;
        Some((gap.at, &gap.why))
    }
}

impl Round {
    /// Whether a record of this size fits in the round, all of which may go to one replica in one
    /// request. An oversized record gets a round to itself.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        let others: usize = self.entries.iter().map(|entry| entry.bytes).sum();
        self.entries.is_empty() || others + bytes <= ROUND_BYTES
    }

    /// The task that marks a range as holding corrupt leftovers, so that it is cleared if regained.
    fn corruption_note(&self) -> Option<Task> {
        let is_corruption = |gap: &Gap| matches!(gap.why, StoreError::Corrupt(_));
        let stays =
            !self.corrupt.is_empty() || self.unreadable.as_deref().is_some_and(is_corruption);
        let (range_change, _) = self.range_change.filter(|_| stays)?;
        Some(Task::Note {
            key: range_change.corruption_note(),
            value: Some(Bytes::new()),
            durable: false,
            rests_on: 0,
        })
    }

    pub(crate) fn add(&mut self, entry: Entry) {
        let index = self.entries.len();
        for replica in &entry.replicas {
            self.asked.entry(*replica).or_default().push(index);
        }
        self.is_confirming |= entry.covered.is_some();
        self.entries.push(entry);
    }

    /// Leaves the rest of a key group out of the pages, because a replica would read its start.
    fn compare_by_key(&mut self, bucket: u32, hash: KeyHash) {
        for entry in self.entries.iter_mut().filter(|one| one.bucket == bucket) {
            entry.covered.take_if(|covered| covered.hash == hash);
        }
        self.is_confirming = self.entries.iter().any(|entry| entry.covered.is_some());
    }

    /// The size of its records as they were read, without separate values.
    pub(crate) fn bytes(&self) -> usize {
        self.read_bytes
    }

    /// Whether the round has no requests to send.
    pub fn is_empty(&self) -> bool {
        self.asked.is_empty()
    }

    /// The operations to send to each replica.
    pub fn questions(&self) -> impl Iterator<Item = (NodeId, Vec<Operation>)> {
        self.asked.iter().map(|(replica, indexes)| {
            if self.is_confirming {
                let pages = self.pages(indexes);
                return (*replica, pages.iter().map(confirm::question).collect());
            }
            let entries = indexes.iter().map(|index| &self.entries[*index]);
            let operations = entries.map(|entry| {
                let bucket = entry.bucket;
                let key = entry.name.clone();
                match entry.streamed.as_ref().zip(self.sends) {
                    Some((streamed, source)) => streamed.operation(bucket, key, source),
                    None => entry.record_digest.compares(bucket, key),
                }
            });
            (*replica, operations.collect())
        })
    }

    /// Handles a replica's answers, in request order.
    pub fn take(&mut self, replica: NodeId, answers: &[Answer]) {
        let indexes = self.asked.get(&replica).cloned().unwrap_or_default();
        if self.is_confirming {
            return self.take_confirmations(replica, &indexes, answers);
        }
        let takes = self.answered.entry(replica).or_default();
        for (index, answer) in indexes.into_iter().zip(answers) {
            let entry = &mut self.entries[index];
            *takes |= !entry.record_digest.is_disk_full(answer);
            if let (Answer::FoundHead(head), RecordDigest::Record(own)) =
                (answer, &entry.record_digest)
            {
                entry.known |= head.version == own.version;
            }
            entry.late |= matches!(answer, Answer::Refused(no) if no.kind == RefusalKind::Closed);
            let review = entry.review.as_mut();
            let is_moot =
                review.is_some_and(|it| it.handle_answer(answer, replica, &entry.record_digest));
            let list = match entry
                .record_digest
                .is_held(answer)
                .map(|held| held || is_moot)
            {
                Some(true) => &mut entry.has,
                Some(false) if self.sends.is_none() => &mut entry.lacks,
                Some(false) | None => continue,
            };
            if !list.contains(&replica) {
                list.push(replica);
            }
        }
    }

    fn pages(&self, indexes: &[usize]) -> Vec<confirm::Page> {
        let covered = |index: &usize| Some((*index, self.entries[*index].covered?));
        confirm::pages(indexes.iter().filter_map(covered))
    }

    fn take_confirmations(&mut self, replica: NodeId, indexes: &[usize], answers: &[Answer]) {
        self.answered.insert(replica, true);
        for (page, answer) in self.pages(indexes).into_iter().zip(answers) {
            let Answer::Repair(RepairAnswer::Confirmed(confirmed)) = answer else {
                continue;
            };
            let held = BTreeSet::from_iter(&confirmed.fingerprints);
            let has_all = confirmed.all || held.is_empty() && fault!(self, EmptyTakenAsEqual);
            for (index, covered) in page {
                if has_all || held.contains(&covered.fingerprint) {
                    self.entries[index].has.push(replica);
                }
            }
        }
    }

    /// Leaves the questions about the records that each replica has not confirmed.
    fn end_confirming(&mut self) {
        self.is_confirming = false;
        self.skip_unavailable_replicas();
        self.asked.retain(|replica, indexes| {
            indexes.retain(|index| !self.entries[*index].has.contains(replica));
            !indexes.is_empty() && !self.silent.contains(replica)
        });
    }

    /// Ends the wait for answers. If replicas lack records, reads them and returns the round that
    /// sends them.
    ///
    /// # Errors
    /// `Err` is not a failure: it carries the result when nothing is left to send.
    pub fn end(mut self, store: &impl Store, view: &View) -> Result<Self, Ended> {
        if self.is_confirming {
            self.end_confirming();
            if !self.asked.is_empty() {
                return Ok(self);
            }
        }
        if self.sends.is_none() {
            let held_back = self.entries.iter_mut().filter(|entry| !entry.may_send());
            held_back.for_each(|entry| entry.lacks.clear());
        }
        if self
            .range_change
            .is_some_and(|(range_change, lists_epoch)| {
                range_change.lists_epoch(view) != lists_epoch
            })
        {
            // The replicas have changed, and may include this node again, so rescan the range.
            self.entries
                .iter_mut()
                .for_each(|entry| entry.lacks.clear());
            self.stuck = true;
        }
        self.skip_unavailable_replicas();
        self.asked = BTreeMap::new();
        // Smallest first: a full disk still accepts deletes, and small records batch well.
        self.entries.sort_by_key(|entry| entry.bytes);
        while self.asked.is_empty() && self.entries.iter().any(|e| !e.lacks.is_empty()) {
            self.fill(store, view);
        }
        if !self.asked.is_empty() {
            self.sends = Some(Source::Handoff);
            return Ok(self);
        }
        let note = self.corruption_note();
        let mut tasks = Vec::new();
        let mut stuck = self.stuck;
        for entry in self.entries.into_iter().filter(|e| !e.skipped) {
            let is_superseded = entry.review.as_ref().is_some_and(Evidence::is_superseded);
            if is_superseded || entry.quorum.is_met(|node| entry.has.contains(&node)) {
                tasks.extend(entry.done)
            } else {
                stuck = true;
                tasks.extend(entry.quarantine());
            }
        }
        tasks.extend(note);
        tasks.extend(self.tasks);
        Err(Ended {
            tasks,
            stuck,
            silent: self.silent,
            corrupt: self.corrupt,
            unreadable: self.unreadable,
        })
    }

    /// Stops sending to replicas that are full or unresponsive, to avoid wasted reads and requests.
    fn skip_unavailable_replicas(&mut self) {
        let answered = std::mem::take(&mut self.answered);
        for replica in self.asked.keys() {
            let takes = answered.get(replica);
            if takes == Some(&true) {
                continue;
            }
            if takes.is_none() {
                self.silent.insert(*replica);
            }
            let entries = self.entries.iter_mut();
            entries.for_each(|entry| entry.lacks.retain(|lacking| lacking != replica));
        }
    }

    /// Reads the next records to send, up to the size of one request, since one replica may need
    /// them all. Frees the records that were sent before.
    fn fill(&mut self, store: &impl Store, view: &View) {
        let mut bytes = 0;
        for (index, entry) in self.entries.iter_mut().enumerate() {
            if entry.unread.is_some() {
                entry.streamed = None;
            }
            let fits = bytes == 0 || bytes + entry.bytes <= ROUND_BYTES;
            if entry.lacks.is_empty() || !fits {
                continue;
            }
            bytes += entry.bytes;
            let lacks = std::mem::take(&mut entry.lacks);
            if view.bucket(entry.bucket).is_none() {
                // It is removed with its bucket.
                entry.skipped = true;
                continue;
            }
            if let Some(key) = &entry.unread {
                match read(store, view, key) {
                    Ok(Some(streamed)) => entry.streamed = Some(streamed),
                    Ok(None) => entry.skipped = true,
                    Err(StoreError::Corrupt(_)) => {
                        entry.skipped = true;
                        self.corrupt.push(key.clone());
                    }
                    // The failure may be transient. The record is retried unless a quorum has it.
                    Err(_) => {}
                }
            }
            if entry.streamed.is_some() {
                for replica in lacks {
                    self.asked.entry(replica).or_default().push(index);
                }
            }
        }
    }
}

/// Truncates a scan to [`ROUND_VALUES_MAX`] sibling records, leaving the rest for the next round.
fn limit_sibling_records(view: &View, mut part: Part) -> Part {
    let entries = part.entries.iter().enumerate();
    let mut read = entries.filter(|(_, (key, _))| mode_of(view, key) == Mode::Siblings);
    let excess = read.nth(ROUND_VALUES_MAX).map(|(index, _)| index);
    if let Some(excess) = excess {
        part.entries.truncate(excess);
        part.reached = part.entries.last().map(|(key, _)| key.clone());
    }
    part
}

/// Reads a record with its values. Returns `None` if it is gone.
fn read(store: &impl Store, view: &View, key: &Bytes) -> Result<Option<StreamedEntry>, StoreError> {
    let Some(entry) = stored(store, view, key)? else {
        return Ok(None);
    };
    let streamed = StreamedEntry::read(mode_of(view, key), &entry);
    streamed.map(Some).map_err(StoreError::Corrupt)
}

impl Entry {
    /// The task that quarantines a drained record, if it was too late.
    fn quarantine(&self) -> Option<Task> {
        match self.done.first().filter(|_| self.late)? {
            Task::Vacate { key, digest } => Some(Task::Quarantine {
                key: key.clone(),
                digest: (*digest)?,
            }),
            _ => None,
        }
    }

    /// Whether the record may be sent to the replicas that lack it.
    fn may_send(&self) -> bool {
        let answered = self.has.len() + self.lacks.len();
        self.review.is_none() || self.known && answered == self.replicas.len()
    }
}

/// The replicas in a node's own region, which suffice for a drain: anti-entropy carries to the
/// other regions whatever only this node had.
fn local_replicas(view: &View, own: NodeId, replicas: &ReplicaSet) -> Option<ReplicaSet> {
    let member = view.member(own)?;
    let mut tables = view.table.regions.iter();
    replicas.only(tables.position(|table| table.region == member.region)?)
}
