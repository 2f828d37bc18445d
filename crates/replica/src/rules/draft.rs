//! A write batch under construction. Later mutations in it see the changes of earlier ones.

use super::Decided;
use super::overwritten::Overwrites;
use crate::hints::forward::queue::Queued;
use crate::hints::store::{StoredHint, Tally};
use crate::rebalance::ownership::OwnershipChange;
use crate::repair::fingerprints::Replaced;
use crate::repair::marks::LocalRangeState;
use crate::storage::layout::register::{self, StoredRegister};
use crate::storage::layout::siblings::{self as siblings_layout, Marks, Separate};
use crate::storage::layout::{self, Stored, StoredValue};
use crate::storage::{Batch, Change, Family, Span, Store, StoreError};
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::limits::SIBLINGS_WARNED;
use annulet_protocol::message::Answer;
use annulet_protocol::record::{Head, Record};
use annulet_protocol::siblings::Siblings;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The stored bytes that a batch may load, to bound its memory. Mutations beyond that must retry.
const FOUND_BYTES_MAX: usize = 16 << 20;

/// The changes and answers of a batch so far.
pub(super) struct Draft {
    found_bytes: usize,
    pub(super) answers: Vec<Answer>,
    pub(super) touched: Vec<KeyHash>,
    pub(super) needs_sync: bool,
    pub(super) corrupt: Vec<Bytes>,
    pub(super) forwarded: Vec<Queued>,
    pub(super) overwrites: Overwrites,
    sibling_explosions: Vec<u32>,
    ready: Vec<OwnershipChange>,
    batch: Batch,
    replaced: Vec<Replaced>,
    /// The changed `lww` records.
    records: BTreeMap<Bytes, Stored>,
    /// The changed `siblings` records.
    siblings: BTreeMap<Bytes, Held>,
    /// The changed acceptors.
    registers: BTreeMap<Bytes, register::Stored>,
    /// The changed hints. `None`: removed.
    hints: BTreeMap<Bytes, Option<StoredHint>>,
    /// The updated hint counts, loaded on first use.
    tally: Option<Tally>,
    tally_changed: bool,
}

/// A `siblings` record with its values loaded, and its storage metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) record: Siblings,
    pub(crate) separate: Option<Separate>,
    pub(crate) marks: Marks,
}

impl Held {
    /// Whether its vector and base cover those of an earlier state.
    pub(super) fn knows_all_of(&self, earlier: &Self) -> bool {
        self.record.base() >= earlier.record.base()
            && earlier.record.vector().all(|dot| self.record.knows(&dot))
    }
}

impl Draft {
    pub(super) fn new(count: usize) -> Self {
        Self {
            found_bytes: 0,
            answers: Vec::with_capacity(count),
            touched: Vec::new(),
            needs_sync: false,
            corrupt: Vec::new(),
            forwarded: Vec::new(),
            overwrites: Overwrites::default(),
            sibling_explosions: Vec::new(),
            ready: Vec::new(),
            batch: Batch::new(),
            replaced: Vec::with_capacity(count),
            records: BTreeMap::new(),
            siblings: BTreeMap::new(),
            registers: BTreeMap::new(),
            hints: BTreeMap::new(),
            tally: None,
            tally_changed: false,
        }
    }

    /// Counts stored bytes that a mutation loads into memory.
    ///
    /// # Errors
    /// [`StoreError::Busy`] if the batch is already over its limit.
    pub(super) fn reserve_memory(&mut self, bytes: usize) -> Result<(), StoreError> {
        if bytes > 0 {
            self.check_memory()?;
        }
        self.found_bytes += bytes;
        Ok(())
    }

    /// Checks the memory limit up front, to avoid a slow read that would be refused anyway.
    ///
    /// # Errors
    /// See [`Self::reserve_memory`].
    pub(super) fn check_memory(&self) -> Result<(), StoreError> {
        if self.found_bytes > FOUND_BYTES_MAX {
            let why = "the stored records for this write batch exceed the memory limit";
            return Err(StoreError::Busy(why.into()));
        }
        Ok(())
    }

    /// The number of changes so far.
    pub(super) fn changes(&self) -> usize {
        self.batch.len()
    }

    /// Records a key's entry before and after the changes from index `changes` on, for updating the
    /// fingerprints.
    pub(super) fn record_replaced(
        &mut self,
        key: &Bytes,
        before: Result<Option<Bytes>, StoreError>,
        changes: usize,
    ) {
        let after = self.batch[changes..]
            .iter()
            .rev()
            .find_map(|change| match change {
                Change::Put(Family::Records, _, entry) => Some(Some(entry.clone())),
                Change::Delete(Family::Records, _) => Some(None),
                _ => None,
            });
        if let Some(after) = after {
            let key = key.clone();
            self.replaced.push(Replaced { key, before, after });
        }
    }

    /// The `lww` record, if this batch changed it.
    pub(super) fn record(&self, key: &Bytes) -> Option<&Stored> {
        self.records.get(key)
    }

    /// Whether this batch leaves an `lww` record at least as new as it was.
    pub(super) fn is_no_older(&self, key: &Bytes, before: Option<&Head>) -> bool {
        let both = self.record(key).zip(before);
        both.is_none_or(|(after, before)| after.head.freshness(before).is_ge())
    }

    /// The acceptor, if this batch changed it.
    pub(super) fn register(&self, key: &Bytes) -> Option<&register::Stored> {
        self.registers.get(key)
    }

    /// Writes an acceptor. A separately stored value is rewritten only if it changed, in which case
    /// `value` must be given.
    pub(super) fn put_register(
        &mut self,
        key: &Bytes,
        before: &register::Stored,
        after: register::Stored,
        value: Option<&Bytes>,
    ) {
        let entry = register::encode(&after);
        self.batch
            .push(Change::Put(Family::Records, key.clone(), entry));
        let separate = |stored: &register::Stored| {
            let accepted = stored.accepted().map(|accepted| &accepted.value);
            accepted
                .filter(|accepted| accepted.is_separate())
                .map(|StoredRegister { register, .. }| register.head)
        };
        match (separate(before), separate(&after), value) {
            (Some(old), Some(new), _) if old.has_value_of(&new) => {}
            (_, Some(new), Some(value)) => {
                let entry = register::encode_value(&new, value);
                self.batch
                    .push(Change::Put(Family::Values, key.clone(), entry));
            }
            (Some(_), None, _) => self.remove_value(key),
            // A changed value always comes with `value`.
            (_, Some(_), None) | (None, None, _) => {}
        }
        self.registers.insert(key.clone(), after);
    }

    /// The hint, if this batch changed it. `Some(None)`: removed.
    pub(super) fn hint(&self, key: &Bytes) -> Option<Option<&StoredHint>> {
        self.hints.get(key).map(Option::as_ref)
    }

    /// Writes an `lww` record. A separately stored value is rewritten only if the version changed.
    pub(super) fn put(&mut self, key: &Bytes, record: &Record, current: Option<&Stored>) {
        let (entry, separate) = layout::encode(record);
        self.batch
            .push(Change::Put(Family::Records, key.clone(), entry));
        let before = current.filter(|stored| matches!(stored.value, StoredValue::Separate(_)));
        let value = match separate {
            Some(value) => {
                if before.is_none_or(|stored| stored.head.version != record.head.version) {
                    self.batch
                        .push(Change::Put(Family::Values, key.clone(), value));
                }
                StoredValue::Separate(record.value.len() as u64)
            }
            None => {
                if before.is_some() {
                    self.batch.push(Change::Delete(Family::Values, key.clone()));
                }
                StoredValue::Inline(record.value.clone())
            }
        };
        let head = record.head;
        self.records.insert(key.clone(), Stored { head, value });
    }

    /// Writes a new header, and keeps the stored value.
    pub(super) fn put_head(&mut self, key: &Bytes, stored: Stored) {
        let entry = match &stored.value {
            StoredValue::Inline(value) => layout::encode_whole(&Record {
                head: stored.head,
                value: value.clone(),
            }),
            StoredValue::Separate(length) => layout::encode_separate(&stored.head, *length),
            StoredValue::Gone => layout::encode_gone(&stored.head),
        };
        self.batch
            .push(Change::Put(Family::Records, key.clone(), entry));
        self.records.insert(key.clone(), stored);
    }

    /// Removes whatever is stored under a key.
    pub(super) fn remove(&mut self, key: &Bytes) {
        self.remove_entry(key);
        self.remove_value(key);
    }

    /// Removes a record that has no separate value.
    pub(super) fn remove_entry(&mut self, key: &Bytes) {
        self.batch
            .push(Change::Delete(Family::Records, key.clone()));
        self.records.remove(key);
        self.siblings.insert(key.clone(), Held::default());
    }

    /// Removes every record of a deleted bucket.
    pub(super) fn remove_bucket(&mut self, bucket: u32) {
        self.batch.push(Change::DeleteBucket(bucket));
    }

    /// Writes or deletes a note. If `durable`, the batch is synced before it is answered.
    pub(super) fn put_note(&mut self, key: &Bytes, value: Option<&Bytes>, durable: bool) {
        self.batch.push(match value {
            Some(value) => Change::Put(Family::Notes, key.clone(), value.clone()),
            None => Change::Delete(Family::Notes, key.clone()),
        });
        self.needs_sync |= durable;
    }

    /// Whether the last `count` mutations were all answered as written.
    pub(super) fn wrote_last(&self, count: usize) -> bool {
        let mut answers = self.answers.iter().rev().take(count);
        self.answers.len() >= count && answers.all(|answer| matches!(answer, Answer::Written(_)))
    }

    /// Marks a gained range as cleared. A whole range is deleted first unless it is `empty`, which
    /// also clears the `unready` ranges inside it.
    pub(super) fn make_ready(
        &mut self,
        gained: &OwnershipChange,
        empty: bool,
        unready: &[OwnershipChange],
    ) {
        if gained.is_whole() && !empty {
            let Span { from, until, .. } = gained.span(0, 0);
            for family in [Family::Records, Family::Values] {
                let range = Change::DeleteRange(family, from.clone(), until.clone());
                self.batch.push(range);
            }
        }
        let settled = unready.iter().filter(|other| {
            let wiped = gained.is_whole() && other.lies_in(gained);
            *other == gained || wiped
        });
        for settled in settled {
            self.put_note(&settled.gained_note(), None, true);
            self.ready.push(*settled);
        }
    }

    /// The `siblings` record, if this batch changed it.
    pub(super) fn held(&self, key: &Bytes) -> Option<&Held> {
        self.siblings.get(key)
    }

    /// Writes a `siblings` record. Separately stored values are rewritten only if they changed. An
    /// empty record stays if it has a tenure, so that the previous actor is never reused.
    pub(super) fn put_siblings(
        &mut self,
        key: &Bytes,
        mut after: Held,
        before: &Held,
        range_state: LocalRangeState,
    ) {
        after.marks.changed = Some(range_state.marks.closed).filter(|closed| closed.0 > 0);
        if after.record.is_nothing() && after.marks == Marks::default() {
            return self.remove(key);
        }
        if after.record.iter().len() > SIBLINGS_WARNED && after.record != before.record {
            let bucket = parse_storage_key(key).map(|(_, bucket, _)| bucket);
            self.sibling_explosions.extend(bucket);
        }
        let (entry, values) = siblings_layout::encode(&after.record, after.marks);
        let put = |family, value| Change::Put(family, key.clone(), value);
        self.batch.push(put(Family::Records, entry));
        after.separate = values.as_ref().map(|(separate, _)| *separate);
        match values {
            Some((separate, values)) if before.separate != Some(separate) => {
                self.batch.push(put(Family::Values, values));
            }
            None if before.separate.is_some() => self.remove_value(key),
            Some(_) | None => {}
        }
        self.siblings.insert(key.clone(), after);
    }

    /// Removes the separately stored value.
    pub(super) fn remove_value(&mut self, key: &Bytes) {
        self.batch.push(Change::Delete(Family::Values, key.clone()));
    }

    /// The hint counts, including this batch's changes.
    ///
    /// # Errors
    /// If the stored counts cannot be read.
    pub(super) fn tally(&mut self, store: &impl Store) -> Result<&mut Tally, StoreError> {
        if self.tally.is_none() {
            self.tally = Some(Tally::of(store)?);
        }
        Ok(self.tally.get_or_insert_default())
    }

    /// Adds, replaces or removes a hint, and updates its index entries and the counts.
    ///
    /// # Errors
    /// If the stored counts cannot be read.
    pub(super) fn put_hint(
        &mut self,
        store: &impl Store,
        key: &Bytes,
        before: Option<&StoredHint>,
        after: Option<StoredHint>,
    ) -> Result<(), StoreError> {
        let tally = self.tally(store)?;
        if let Some(before) = before {
            tally.remove(key, before);
        }
        if let Some(after) = &after {
            tally.add(key, after);
        }
        self.tally_changed = true;
        let notes = before.into_iter().flat_map(|hint| hint.notes(key));
        let gone = notes.map(|(note, _)| Change::Delete(Family::Notes, note));
        self.batch.extend(gone);
        match &after {
            None => self.batch.push(Change::Delete(Family::Hints, key.clone())),
            Some(hint) => {
                let notes = hint.notes(key);
                let new = notes.map(|(note, since)| Change::Put(Family::Notes, note, since));
                self.batch.extend(new);
                let entry = hint.encode();
                self.batch
                    .push(Change::Put(Family::Hints, key.clone(), entry));
            }
        }
        self.hints.insert(key.clone(), after);
        Ok(())
    }

    /// Completes the batch.
    pub(super) fn finish(mut self) -> Decided {
        if let (Some(tally), true) = (&self.tally, self.tally_changed) {
            self.batch
                .push(Change::Put(Family::Notes, Tally::key(), tally.encode()));
        }
        Decided {
            answers: self.answers,
            batch: self.batch,
            touched: self.touched,
            needs_sync: self.needs_sync,
            corrupt: self.corrupt,
            sibling_explosions: self.sibling_explosions,
            ready: self.ready,
            replaced: self.replaced,
            forwarded: self.forwarded,
            overwrites: self.overwrites,
        }
    }
}
