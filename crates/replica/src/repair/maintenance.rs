//! Work on whole ranges: changing their marks, and the scan that purges and indexes them.
//!
//! Each step runs alone between two batches of writes, so the records that it reads cannot change
//! before its batch is written. A step reads a bounded number of records.

use super::backlog::Backlog;
use super::digest::Digest;
use super::fingerprints::{Division, Fingerprints, Previous, Replaced, range_of};
use super::marks::{LocalRangeState, Marks, RangeMarks};
use crate::fair::{Flow, Priority, Size};
use crate::rules::{Replica, RequestContext, Rescued, Task, load_siblings};
use crate::storage::layout::{self, register, siblings};
use crate::storage::{Batch, Change, Family, Slice, Span, Store, StoreError};
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::ids::NodeId;
use annulet_protocol::repair::RangeId;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;
use std::collections::VecDeque;

/// The most that a routine step reads: records in all, and bytes from one range.
pub const ROUTINE_STEP: Size = Size::new(1_024, 256 << 10);
/// The same for a step that writes have paid for.
pub const PAID_STEP: Size = Size::new(8_192, STEP_BYTES_MAX);
/// A step ends after this many bytes, including the values that it discards.
const STEP_BYTES_MAX: usize = 4 << 20;
/// Starting on a range counts as this many records.
const SEEK: usize = 8;
/// The records that a step scans in the time of one write.
const SCANNED_PER_WRITE: usize = 4;

/// Work that [`Replica::maintain`] does in steps.
#[derive(Clone, Debug, PartialEq)]
pub enum Maintenance {
    /// Scan ranges: purge what their floors allow, and rebuild their fingerprints.
    Scan {
        /// The partition count that the ranges refer to.
        partitions: u32,
        /// The ranges, in order.
        ranges: VecDeque<RangeId>,
    },
    /// Change marks, in order.
    Mark {
        /// The partition count that the ranges refer to.
        partitions: u32,
        /// Changes to the [former replicas](super::former), which are written first.
        notes: Batch,
        /// The changes.
        changes: VecDeque<MarkChange>,
        /// The storage key up to which the first change has discarded records.
        after: Bytes,
    },
    /// Forget ranges that the node no longer replicates, and end a recovery that is complete.
    Tidy,
    /// Do one step of a [checkpoint](Fingerprints::checkpoint) of the fingerprints.
    Checkpoint,
    /// Read parts of large key groups to divide them into blocks. A step drops those that it has no
    /// time for, and the fingerprints list them again.
    Divide(Vec<Division>),
}

/// New marks for one range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkChange {
    /// The range.
    pub range: RangeId,
    /// The epoch that set the range's preference lists. The change is void under other lists.
    pub lists_epoch: u64,
    /// If set, records with writes at or below this timestamp are removed first. Other replicas may
    /// have purged the tombstones that supersede them. A record that they may not have seen
    /// becomes a hint.
    pub discard: Option<Stamp>,
    /// The marks.
    pub marks: Marks,
}

/// The outcome of one step.
#[derive(Debug, Default)]
pub struct Maintained {
    /// The changes to write.
    pub batch: Batch,
    /// The marks that take effect once the batch is synced.
    pub marks: Option<RangeMarks>,
    /// The progress, for the caller that submitted the work.
    pub progress: Progress,
}

/// How far a step got.
#[derive(Debug, Default)]
pub struct Progress {
    /// The work that remains.
    pub rest: Option<Maintenance>,
    /// The bytes read.
    pub bytes: usize,
    /// The number of records read.
    pub scanned: u64,
    /// The number of records purged.
    pub purged: u64,
    /// The number of ranges that had no fingerprints, and now have.
    pub indexed: u64,
    /// The ranges whose fingerprints did not match their records, and were replaced.
    pub mismatched: Vec<RangeId>,
    /// The storage keys of corrupt records.
    pub corrupt: Vec<Bytes>,
    /// The ranges with values that were dropped before they expired.
    pub dropped_early: Vec<RangeId>,
    /// The ranges that were abandoned because part of them cannot be read.
    pub unreadable: Vec<(RangeId, StoreError)>,
}

impl Maintenance {
    /// A change of marks.
    pub(crate) fn mark(partitions: u32, changes: impl IntoIterator<Item = MarkChange>) -> Self {
        Self::note_and_mark(partitions, Batch::new(), changes)
    }

    /// A change of the former replicas, and then of marks.
    pub(crate) fn note_and_mark(
        partitions: u32,
        notes: Batch,
        changes: impl IntoIterator<Item = MarkChange>,
    ) -> Self {
        Self::Mark {
            partitions,
            notes,
            changes: changes.into_iter().collect(),
            after: Bytes::new(),
        }
    }

    /// The priority with which the next step yields to client requests. `None`: it does not.
    pub fn priority(
        &self,
        view: &View,
        marks: &RangeMarks,
        fingerprints: &Fingerprints,
    ) -> Option<Priority> {
        let Self::Scan { partitions, ranges } = self else {
            return None;
        };
        let range = *ranges
            .front()
            .filter(|_| *partitions == view.table.partitions)?;
        match fingerprints.totals(*partitions, range) {
            None if is_unrecovered(view, marks, range) => Some(Priority::Rebuild),
            _ => Some(Priority::Normal),
        }
    }

    /// How much a step of this flow may read in its turn. A routine one takes about as long as the
    /// writes of a turn. A paid one alternates with its bucket's writes, and must keep pace.
    pub fn step_size(flow: Flow, turn: Size) -> Size {
        let (times, most) = match flow {
            Flow::Bucket(_) => (Backlog::READS as usize, PAID_STEP),
            _ => (SCANNED_PER_WRITE, ROUTINE_STEP),
        };
        Size::new(
            most.records.min(turn.records * times),
            most.bytes.min(turn.bytes * times),
        )
    }

    /// Whether its steps may read records.
    pub fn reads_records(&self) -> bool {
        match self {
            Self::Scan { .. } | Self::Divide(_) => true,
            Self::Mark { changes, .. } => changes.iter().any(|change| change.discard.is_some()),
            Self::Tidy | Self::Checkpoint => false,
        }
    }
}

/// A node's state of a range. `None`: it is neither a current nor a future replica.
pub(crate) fn range_state_in(
    view: &View,
    marks: &RangeMarks,
    node: NodeId,
    range: RangeId,
) -> Option<(LocalRangeState, ReplicaSet)> {
    let partitions = view.table.partitions;
    let bucket = view.bucket(range.bucket)?;
    let (from, _) = (range.partition < partitions)
        .then(|| KeyHash::token_range(range.partition, partitions))?;
    let replicas = ReplicaSet::of(view, bucket, from);
    let range_state = || marks.range_state(node, bucket, from, &replicas);
    let range_state = replicas.contains(node).then(range_state)?;
    Some((range_state, replicas))
}

/// The ranges of which a node is a current or future replica in the wanted buckets, by bucket.
pub(crate) fn ranges_of(
    view: &View,
    node: NodeId,
    is_wanted: impl Fn(u32) -> bool,
) -> Vec<RangeId> {
    let Some(own) = view.place(node) else {
        return Vec::new();
    };
    let table = &view.table;
    let first_place = |partition: u32| {
        let current = table.regions.iter();
        let current = current.filter_map(|region| region.list(partition).position(|o| o == own));
        let next = table.joint(partition);
        let next = next.and_then(|joint| joint.next.iter().position(|o| *o as usize == own));
        Some((partition, current.chain(next).min()?))
    };
    let places: Vec<_> = (0..table.partitions).filter_map(first_place).collect();
    let mut ranges = Vec::new();
    let buckets = view
        .buckets
        .iter()
        .filter(|bucket| is_wanted(bucket.number));
    for bucket in buckets.filter(|bucket| view.may_store(bucket.number, node)) {
        let owned = places.iter();
        let is_moving = view.move_of(bucket.number).is_some();
        let owned = owned.filter(|(partition, place)| {
            if !is_moving {
                return *place < usize::from(bucket.replicas);
            }
            let (from, _) = KeyHash::token_range(*partition, table.partitions);
            ReplicaSet::of(view, bucket, from).contains(node)
        });
        ranges.extend(owned.map(|(partition, _)| RangeId::from((bucket.number, *partition))));
    }
    ranges
}

/// The priority of records that anti-entropy has pulled.
pub(crate) fn merge_priority(view: &View, marks: &RangeMarks, tasks: &[Task]) -> Priority {
    let first = tasks.first().and_then(|task| parse_storage_key(task.key()));
    let range = first.map(|(hash, bucket, _)| (bucket, hash.partition(view.table.partitions)));
    if range.is_some_and(|range| is_unrecovered(view, marks, range.into())) {
        Priority::Rebuild
    } else {
        Priority::Normal
    }
}

impl Replica {
    /// Makes the reads of the next step and changes nothing, so that the step itself need not keep
    /// writes waiting for the disk. Any thread may call this.
    pub fn prefetch_maintenance(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        fingerprints: &Fingerprints,
        work: Maintenance,
        size: Size,
    ) {
        let positions = fingerprints.scan_positions();
        // The step itself reports any error.
        drop(self.maintain_within(store, context, &positions, work, size));
    }

    /// Does one step of maintenance. The caller must write the batch before it decides anything
    /// else, and sync it before the new marks take effect.
    ///
    /// # Errors
    /// [`StoreError::Failed`].
    pub fn maintain(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        fingerprints: &Fingerprints,
        work: Maintenance,
    ) -> Result<Maintained, StoreError> {
        self.maintain_within(store, context, fingerprints, work, ROUTINE_STEP)
    }

    /// Like [`Self::maintain`], with a step of this [size](Maintenance::step_size).
    ///
    /// # Errors
    /// [`StoreError::Failed`].
    pub fn maintain_within(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        fingerprints: &Fingerprints,
        work: Maintenance,
        size: Size,
    ) -> Result<Maintained, StoreError> {
        let mut step = ScanStep {
            replica: self,
            store,
            context,
            fingerprints,
            left: size.records,
            page_bytes: size.bytes,
            rescued: Rescued::new(),
            done: Maintained::default(),
        };
        let current = context.view.table.partitions;
        match work {
            Maintenance::Scan { partitions, ranges } if partitions == current => {
                step.scan(ranges)?
            }
            Maintenance::Mark {
                partitions,
                changes,
                after,
                notes,
            } if partitions == current => {
                step.done.batch = notes;
                step.mark(changes, after)?;
            }
            Maintenance::Tidy => step.tidy(),
            Maintenance::Divide(divisions) => step.divide(&divisions)?,
            Maintenance::Checkpoint => {
                fingerprints.checkpoint(ROUTINE_STEP.bytes, &mut step.done.batch)
            }
            Maintenance::Scan { .. } | Maintenance::Mark { .. } => {}
        }
        step.done.batch.extend(step.rescued.into_batch());
        Ok(step.done)
    }
}

struct ScanStep<'a, S> {
    replica: &'a Replica,
    store: &'a S,
    context: RequestContext<'a>,
    fingerprints: &'a Fingerprints,
    /// The records that the step may still read.
    left: usize,
    /// The most bytes that it reads from one range.
    page_bytes: usize,
    rescued: Rescued,
    done: Maintained,
}

/// The records of one page, and the storage key to continue after.
type Page = (Vec<(Bytes, Bytes)>, Option<Bytes>);

impl<S: Store> ScanStep<'_, S> {
    fn partitions(&self) -> u32 {
        self.context.view.table.partitions
    }

    fn range_state(&self, range: RangeId) -> Option<(LocalRangeState, ReplicaSet)> {
        let RequestContext { view, marks, .. } = self.context;
        range_state_in(view, marks, self.replica.node, range)
    }

    /// The next page of a range. `None`: it cannot be read.
    fn page(&mut self, range: RangeId, after: &[u8]) -> Result<Option<Page>, StoreError> {
        let bytes_left = STEP_BYTES_MAX.saturating_sub(self.done.progress.bytes);
        let most = Size::new(self.left, self.page_bytes.min(bytes_left));
        match read(self.store, self.partitions(), range, after, most) {
            Ok(Slice { entries, cut }) => {
                self.left = self.left.saturating_sub(entries.len() + SEEK);
                self.done.progress.scanned += entries.len() as u64;
                let bytes = entries.iter().map(|(key, entry)| key.len() + entry.len());
                self.done.progress.bytes += bytes.sum::<usize>();
                let reached = entries.last().filter(|_| cut).map(|(key, _)| key.clone());
                Ok(Some((entries, reached)))
            }
            Err(failed @ StoreError::Failed(_)) => Err(failed),
            Err(error) => {
                self.left = self.left.saturating_sub(SEEK);
                self.done.progress.unreadable.push((range, error));
                Ok(None)
            }
        }
    }

    fn scan(&mut self, mut ranges: VecDeque<RangeId>) -> Result<(), StoreError> {
        let partitions = self.partitions();
        while self.left > 0
            && self.done.progress.bytes < STEP_BYTES_MAX
            && let Some(range) = ranges.pop_front()
        {
            let Some((range_state, _)) = self.range_state(range) else {
                continue;
            };
            let after = self.fingerprints.scanned_to(partitions, range);
            let Some((entries, reached)) = self.page(range, &after)? else {
                continue;
            };
            let kept = self.purge(entries, range_state.floor());
            let now_ms = self.context.now_ms;
            if kept.iter().any(|(_, one)| one.is_dropped_early(now_ms)) {
                self.done.progress.dropped_early.push(range);
            }
            let is_cut = reached.is_some();
            let Maintained {
                batch, progress, ..
            } = &mut self.done;
            match self
                .fingerprints
                .extend_scan(partitions, range, &kept, reached, batch)
            {
                Some(Previous::Missing) => progress.indexed += 1,
                Some(Previous::Wrong) => progress.mismatched.push(range),
                Some(Previous::Correct) | None => {}
            }
            if is_cut {
                ranges.push_front(range);
                break;
            }
        }
        let rest = (!ranges.is_empty()).then_some(Maintenance::Scan { partitions, ranges });
        self.done.progress.rest = rest;
        Ok(())
    }

    fn divide(&mut self, divisions: &[Division]) -> Result<(), StoreError> {
        for division in divisions {
            // A split that stops short ends a block where the other replicas do not.
            let most = match division.last {
                Some(_) => ROUTINE_STEP,
                None => Size::new(self.left.max(1), self.page_bytes.max(1)),
            };
            let span = division.span(most.records, most.bytes);
            let page = self.store.range(Family::Records, &span);
            self.fingerprints.divide(division, page.as_ref().ok());
            let range = range_of(division.group, self.partitions());
            let progress = &mut self.done.progress;
            match page {
                Ok(page) => {
                    self.left = self.left.saturating_sub(page.entries.len() + SEEK);
                    progress.scanned += page.entries.len() as u64;
                    progress.bytes += page.bytes();
                }
                Err(failed @ StoreError::Failed(_)) => return Err(failed),
                Err(error) => progress.unreadable.push((range, error)),
            }
            if self.left == 0 || progress.bytes >= self.page_bytes {
                break;
            }
        }
        Ok(())
    }

    /// Purges a page, and returns the digests of the records that remain.
    fn purge(&mut self, entries: Vec<(Bytes, Bytes)>, floor: Stamp) -> Vec<(Bytes, Digest)> {
        let mut kept = Vec::with_capacity(entries.len());
        let mut replaced = Vec::new();
        for (key, entry) in entries {
            let digest = match Digest::of(&key, &entry) {
                Ok(digest) if digest.due > floor => {
                    kept.push((key, digest));
                    continue;
                }
                digest => digest,
            };
            let after = match digest {
                Ok(digest) if digest.dead <= floor => {
                    self.done.progress.purged += 1;
                    Ok(self.remove(&key, &entry))
                }
                Ok(_) => self.trim_siblings(&key, &entry, floor).map(Some),
                Err(why) => Err(StoreError::Corrupt(why)),
            };
            let Ok(after) = after else {
                // It must not make the range look due again and again.
                let digest = Digest::or_corrupt(&key, &entry);
                let due = floor.next().max(digest.due);
                kept.push((key.clone(), Digest { due, ..digest }));
                self.done.progress.corrupt.push(key);
                continue;
            };
            let digest = after.as_ref().map(|after| Digest::or_corrupt(&key, after));
            kept.extend(digest.map(|digest| (key.clone(), digest)));
            let before = Ok(Some(entry));
            replaced.push(Replaced { key, before, after });
        }
        // The scan has not reached these keys yet, so this updates only the previous summary.
        self.fingerprints.apply(&replaced, &mut self.done.batch);
        kept
    }

    /// Removes a record. Always returns `None`, the key's new entry.
    fn remove(&mut self, key: &Bytes, entry: &Bytes) -> Option<Bytes> {
        let batch = &mut self.done.batch;
        batch.push(Change::Delete(Family::Records, key.clone()));
        if has_separate_value(entry) {
            batch.push(Change::Delete(Family::Values, key.clone()));
        }
        None
    }

    /// Drops the vector entries and the expired siblings that the floor covers.
    fn trim_siblings(
        &mut self,
        key: &Bytes,
        entry: &Bytes,
        floor: Stamp,
    ) -> Result<Bytes, StoreError> {
        let held = load_siblings(self.store, key, Some(entry.clone()))?;
        self.left = self.left.saturating_sub(held.record.value_bytes() >> 10);
        let (entry, values) = siblings::encode(&held.record.trimmed(floor), held.marks);
        let batch = &mut self.done.batch;
        batch.push(Change::Put(Family::Records, key.clone(), entry.clone()));
        match values {
            Some((_, values)) => batch.push(Change::Put(Family::Values, key.clone(), values)),
            None if held.separate.is_some() => {
                batch.push(Change::Delete(Family::Values, key.clone()))
            }
            None => {}
        }
        Ok(entry)
    }

    fn mark(
        &mut self,
        mut changes: VecDeque<MarkChange>,
        mut after: Bytes,
    ) -> Result<(), StoreError> {
        let partitions = self.partitions();
        let mut marks = self.context.marks.clone();
        let mut stops_serving = false;
        while let Some(change) = changes.pop_front() {
            let replicas = self.range_state(change.range).map(|(_, replicas)| replicas);
            let from = std::mem::take(&mut after);
            if replicas.is_none_or(|replicas| replicas.epoch != change.lists_epoch) {
                continue;
            }
            if let Some(until) = change.discard {
                // Earlier changes, which stop the range from serving, take effect first.
                let waits = self.left == 0 || stops_serving;
                let reached = if waits {
                    Some(Some(from))
                } else {
                    self.discard(change.range, &from, until)?
                };
                match reached {
                    Some(None) => {}
                    Some(Some(reached)) => {
                        after = reached;
                        changes.push_front(change);
                        break;
                    }
                    None => continue,
                }
            }
            let token_range = KeyHash::token_range(change.range.partition, partitions);
            let mut stored = Batch::new();
            marks.set(change.range.bucket, token_range, change.marks, &mut stored);
            if !fault!(self.replica, ClosedVolatile) {
                self.done.batch.append(&mut stored);
            }
            stops_serving |= change.marks.stale && change.discard.is_none();
        }
        self.done.marks = (marks != *self.context.marks).then_some(marks);
        self.done.progress.rest = (!changes.is_empty()).then_some(Maintenance::Mark {
            partitions,
            notes: Batch::new(),
            changes,
            after,
        });
        Ok(())
    }

    /// Discards the old records of one page. Returns where to continue, or `None` if the page
    /// cannot be read.
    fn discard(
        &mut self,
        range: RangeId,
        after: &[u8],
        until: Stamp,
    ) -> Result<Option<Option<Bytes>>, StoreError> {
        let Some((entries, reached)) = self.page(range, after)? else {
            return Ok(None);
        };
        let mut replaced = Vec::new();
        let mut next = Some(reached);
        for (key, entry) in entries {
            let after = match newer_part(&entry, until) {
                Newer::All => continue,
                Newer::Nothing if self.rescue(&key, range)? => self.remove(&key, &entry),
                Newer::Nothing => {
                    next = None;
                    break;
                }
                Newer::Promise(promise) => {
                    self.remove(&key, &entry);
                    let put = Change::Put(Family::Records, key.clone(), promise.clone());
                    self.done.batch.push(put);
                    Some(promise)
                }
            };
            let before = Ok(Some(entry));
            replaced.push(Replaced {
                key: key.clone(),
                before,
                after,
            });
            if self.done.progress.bytes > STEP_BYTES_MAX {
                self.left = 0;
                next = Some(Some(key));
                break;
            }
        }
        self.fingerprints.apply(&replaced, &mut self.done.batch);
        Ok(next)
    }

    /// Keeps a record as a hint if necessary, and returns whether it may be discarded.
    fn rescue(&mut self, key: &Bytes, range: RangeId) -> Result<bool, StoreError> {
        match self
            .replica
            .rescue(self.store, self.context, key, &mut self.rescued)
        {
            Ok(bytes) => self.done.progress.bytes += bytes,
            // Corrupt data cannot be handed off.
            Err(StoreError::Corrupt(_)) => {}
            Err(failed @ StoreError::Failed(_)) => return Err(failed),
            Err(error) => {
                self.done.progress.unreadable.push((range, error));
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn tidy(&mut self) {
        let RequestContext { view, marks, .. } = self.context;
        let ranges = ranges_of(view, self.replica.node, |_| true);
        let is_owned = |range| ranges.binary_search(&range).is_ok();
        let mut tidied = marks.clone();
        tidied.remove_deleted(view, &mut self.done.batch);
        let is_recovered = |range: &RangeId| !is_unrecovered(view, marks, *range);
        if marks.loss().is_some() && ranges.iter().all(is_recovered) {
            self.done.batch.push(tidied.end_recovery());
        }
        self.done.marks = (!self.done.batch.is_empty()).then_some(tidied);
        self.fingerprints
            .retain(view, is_owned, &mut self.done.batch);
    }
}

/// Whether a range still has to be recovered, now or once the node is a current replica.
pub(crate) fn is_unrecovered(view: &View, marks: &RangeMarks, range: RangeId) -> bool {
    let (from, _) = KeyHash::token_range(range.partition, view.table.partitions);
    let own = marks.at(range.bucket, from);
    let bucket = view.bucket(range.bucket);
    bucket.is_some_and(|bucket| marks.loss_in(bucket, own).is_some())
}

pub(crate) fn read(
    store: &impl Store,
    partitions: u32,
    range: RangeId,
    after: &[u8],
    most: Size,
) -> Result<Slice, StoreError> {
    let (from, until) = KeyHash::token_range(range.partition, partitions);
    let span = Span::token_range(from, until, most.records.max(1), most.bytes.max(1));
    store.range(Family::Records, &span.in_bucket(range.bucket).after(after))
}

/// Whether an entry has a value in [`Family::Values`]. A corrupt entry may have one.
pub(crate) fn has_separate_value(entry: &Bytes) -> bool {
    let entry = entry.clone();
    match entry.first() {
        Some(&siblings::FORMAT) => siblings::decode(entry).map(|s| s.separate.is_some()),
        Some(&register::FORMAT) => {
            register::decode(entry).map(|s| s.accepted().is_some_and(|a| a.value.is_separate()))
        }
        _ => layout::decode(entry).map(|stored| stored.value.separate_bytes() > 0),
    }
    .unwrap_or(true)
}

/// The part of a record that is newer than a timestamp.
enum Newer {
    All,
    Nothing,
    /// Only a Paxos promise, as an entry.
    Promise(Bytes),
}

/// A corrupt entry stays: it is never served, and repair replaces it.
fn newer_part(entry: &Bytes, until: Stamp) -> Newer {
    let entry = entry.clone();
    let is_old = match entry.first() {
        Some(&siblings::FORMAT) => siblings::decode(entry).is_ok_and(|stored| {
            let mut siblings = stored.record.iter();
            siblings.any(|sibling| sibling.earliest() <= until)
        }),
        Some(&register::FORMAT) => match register::decode(entry) {
            Ok(stored)
                if stored
                    .accepted()
                    .is_some_and(|a| a.ballot.number <= until.0) =>
            {
                let promise = register::Stored::new(stored.promised(), None);
                if stored.promised().number > until.0 {
                    return Newer::Promise(register::encode(&promise));
                }
                true
            }
            _ => false,
        },
        _ => layout::decode(entry).is_ok_and(|stored| stored.head.version.stamp <= until),
    };
    if is_old { Newer::Nothing } else { Newer::All }
}
