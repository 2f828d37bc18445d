//! What a batch has decided so far. Later mutations of the batch see what earlier ones changed.

use super::Decided;
use crate::hints::forward::queue::Queued;
use crate::hints::store::{StoredHint, Tally};
use crate::rebalance::ownership::OwnershipChange;
use crate::repair::fingerprints::Replaced;
use crate::repair::marks::Standing;
use crate::repair::siblings;
use crate::storage::layout::register::{self, StoredRegister};
use crate::storage::layout::siblings::{self as siblings_layout, Apart, Marks};
use crate::storage::layout::{self, Stored, StoredValue};
use crate::storage::{Batch, Change, Family, Span, Store, StoreError};
use annulet_protocol::clock::Stamp;
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::limits::SIBLINGS_WARNED;
use annulet_protocol::message::Answer;
use annulet_protocol::record::Record;
use annulet_protocol::siblings::{Dot, Siblings};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Stored bytes that a batch finds before the rest has to come again: they are copied and told.
const FOUND_BYTES_MAX: usize = 16 << 20;

/// See the module.
pub(super) struct Draft {
    found_bytes: usize,
    pub(super) answers: Vec<Answer>,
    pub(super) touched: Vec<KeyHash>,
    pub(super) needs_sync: bool,
    pub(super) damaged: Vec<Bytes>,
    pub(super) forwarded: Vec<Queued>,
    crowded: Vec<u32>,
    ready: Vec<OwnershipChange>,
    batch: Batch,
    replaced: Vec<Replaced>,
    /// Storage keys at which something was minted, with the last stamp.
    minted: BTreeMap<Bytes, Stamp>,
    /// Records as the batch leaves them.
    records: BTreeMap<Bytes, Stored>,
    /// Concurrent values as the batch leaves them.
    siblings: BTreeMap<Bytes, Held>,
    /// Acceptors as the batch leaves them.
    registers: BTreeMap<Bytes, register::Stored>,
    /// Kept records as the batch leaves them; `None`: removed.
    kept: BTreeMap<Bytes, Option<StoredHint>>,
    /// The tally as the batch leaves it, once it was asked for.
    tally: Option<Tally>,
    tally_changed: bool,
}

/// A record of concurrent values with all its values, and how it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) record: Siblings,
    pub(crate) apart: Option<Apart>,
    pub(crate) marks: Marks,
}

impl Draft {
    pub(super) fn new(count: usize) -> Self {
        Self {
            found_bytes: 0,
            answers: Vec::with_capacity(count),
            touched: Vec::new(),
            needs_sync: false,
            damaged: Vec::new(),
            forwarded: Vec::new(),
            crowded: Vec::new(),
            ready: Vec::new(),
            batch: Batch::new(),
            replaced: Vec::with_capacity(count),
            minted: BTreeMap::new(),
            records: BTreeMap::new(),
            siblings: BTreeMap::new(),
            registers: BTreeMap::new(),
            kept: BTreeMap::new(),
            tally: None,
            tally_changed: false,
        }
    }

    /// Counts stored bytes that a mutation needs in memory.
    ///
    /// # Errors
    /// [`StoreError::Busy`] if the batch has found too much already.
    pub(super) fn take_found(&mut self, bytes: usize) -> Result<(), StoreError> {
        if bytes > 0 {
            self.has_room()?;
        }
        self.found_bytes += bytes;
        Ok(())
    }

    /// Whether more may be found. Else it need not be read, which may take long.
    ///
    /// # Errors
    /// As those of [`Self::take_found`].
    pub(super) fn has_room(&self) -> Result<(), StoreError> {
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

    /// Notes for the fingerprints how the changes after the first `changes` left a record.
    pub(super) fn note_replaced(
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

    /// The record as the batch left it, if it changed it.
    pub(super) fn record(&self, key: &Bytes) -> Option<&Stored> {
        self.records.get(key)
    }

    /// The acceptor as the batch left it, if it changed it.
    pub(super) fn register(&self, key: &Bytes) -> Option<&register::Stored> {
        self.registers.get(key)
    }

    /// Writes an acceptor over what is stored; a value that lies apart only if it is another one.
    /// `value`: that of what was accepted, unless it is the one that was there before.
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
        let apart = |stored: &register::Stored| {
            let accepted = stored.accepted().map(|accepted| &accepted.value);
            accepted
                .filter(|accepted| accepted.is_apart())
                .map(|StoredRegister { register, .. }| register.head)
        };
        match (apart(before), apart(&after), value) {
            (Some(old), Some(new), _) if old.has_value_of(&new) => {}
            (_, Some(new), Some(value)) => {
                let entry = register::encode_value(&new, value);
                self.batch
                    .push(Change::Put(Family::Values, key.clone(), entry));
            }
            (Some(_), None, _) => self.remove_value(key),
            // An acceptor that changed its value was given one.
            (_, Some(_), None) | (None, None, _) => {}
        }
        self.registers.insert(key.clone(), after);
    }

    /// The kept record as the batch left it, if it changed it.
    pub(super) fn kept(&self, key: &Bytes) -> Option<Option<&StoredHint>> {
        self.kept.get(key).map(Option::as_ref)
    }

    /// Writes a record over what is stored; the value only if it is another one.
    pub(super) fn put(&mut self, key: &Bytes, record: &Record, current: Option<&Stored>) {
        let (entry, apart) = layout::encode(record);
        self.batch
            .push(Change::Put(Family::Records, key.clone(), entry));
        let before = current.filter(|stored| matches!(stored.value, StoredValue::Apart(_)));
        let value = match apart {
            Some(value) => {
                if before.is_none_or(|stored| stored.head.version != record.head.version) {
                    self.batch
                        .push(Change::Put(Family::Values, key.clone(), value));
                }
                StoredValue::Apart(record.value.len() as u64)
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

    /// Writes another head to the value that is stored.
    pub(super) fn put_head(&mut self, key: &Bytes, stored: Stored) {
        let entry = match &stored.value {
            StoredValue::Inline(value) => layout::encode_whole(&Record {
                head: stored.head,
                value: value.clone(),
            }),
            StoredValue::Apart(length) => layout::encode_apart(&stored.head, *length),
            StoredValue::Gone => layout::encode_gone(&stored.head),
        };
        self.batch
            .push(Change::Put(Family::Records, key.clone(), entry));
        self.records.insert(key.clone(), stored);
    }

    /// Removes whatever is stored under a key.
    pub(super) fn remove(&mut self, key: &Bytes) {
        self.batch
            .push(Change::Delete(Family::Records, key.clone()));
        self.remove_value(key);
        self.records.remove(key);
        self.siblings.insert(key.clone(), Held::default());
    }

    /// Removes every record of a deleted bucket.
    pub(super) fn remove_bucket(&mut self, bucket: u32) {
        self.batch.push(Change::DeleteBucket(bucket));
    }

    /// Notes that other owners may not have what was minted under a key by this batch.
    pub(super) fn note_minted(&mut self, key: &Bytes, dot: Dot) {
        self.minted.insert(key.clone(), dot.stamp);
    }

    /// Notes which records of an earlier note other owners may still not have.
    pub(super) fn note_left(&mut self, note: &Bytes, left: &BTreeMap<Bytes, Stamp>) {
        self.batch.push(match left.is_empty() {
            true => Change::Delete(Family::Notes, note.clone()),
            false => Change::Put(Family::Notes, note.clone(), siblings::encode(left)),
        });
    }

    /// Puts a note, or removes it. `durable`: the batch is not answered before it is.
    pub(super) fn put_note(&mut self, key: &Bytes, value: Option<&Bytes>, durable: bool) {
        self.batch.push(match value {
            Some(value) => Change::Put(Family::Notes, key.clone(), value.clone()),
            None => Change::Delete(Family::Notes, key.clone()),
        });
        self.needs_sync |= durable;
    }

    /// Whether the last so many mutations of the batch were all written.
    pub(super) fn wrote_last(&self, count: usize) -> bool {
        let mut answers = self.answers.iter().rev().take(count);
        self.answers.len() >= count && answers.all(|answer| matches!(answer, Answer::Written(_)))
    }

    /// What was gained is empty by now, or is by this batch: then so is whatever else lies in its
    /// arc of what is `unready`. `empty`: nothing at all lies in that arc.
    pub(super) fn make_ready(
        &mut self,
        holding: &OwnershipChange,
        empty: bool,
        unready: &[OwnershipChange],
    ) {
        if holding.is_whole() && !empty {
            let Span { from, until, .. } = holding.span(0, 0);
            for family in [Family::Records, Family::Values] {
                let range = Change::DeleteRange(family, from.clone(), until.clone());
                self.batch.push(range);
            }
        }
        let settled = unready.iter().filter(|other| {
            let wiped = holding.is_whole() && other.lies_in(holding);
            *other == holding || wiped
        });
        for settled in settled {
            self.put_note(&settled.gained_note(), None, true);
            self.ready.push(*settled);
        }
    }

    /// Concurrent values as the batch left them, if it changed them.
    pub(super) fn held(&self, key: &Bytes) -> Option<&Held> {
        self.siblings.get(key)
    }

    /// Writes concurrent values over those that were stored; long ones only if they are others. A
    /// tenure stays without any: the actor that it took the place of must not come back.
    pub(super) fn put_siblings(
        &mut self,
        key: &Bytes,
        mut after: Held,
        before: &Held,
        standing: Standing,
    ) {
        after.marks.changed = Some(standing.marks.closed).filter(|closed| closed.0 > 0);
        if after.record.is_nothing() && after.marks == Marks::default() {
            return self.remove(key);
        }
        if after.record.iter().len() > SIBLINGS_WARNED && after.record != before.record {
            let bucket = parse_storage_key(key).map(|(_, bucket, _)| bucket);
            self.crowded.extend(bucket);
        }
        let (entry, values) = siblings_layout::encode(&after.record, after.marks);
        let put = |family, value| Change::Put(family, key.clone(), value);
        self.batch.push(put(Family::Records, entry));
        after.apart = values.as_ref().map(|(apart, _)| *apart);
        match values {
            Some((apart, values)) if before.apart != Some(apart) => {
                self.batch.push(put(Family::Values, values));
            }
            None if before.apart.is_some() => self.remove_value(key),
            Some(_) | None => {}
        }
        self.siblings.insert(key.clone(), after);
    }

    /// Removes the value that lies apart.
    pub(super) fn remove_value(&mut self, key: &Bytes) {
        self.batch.push(Change::Delete(Family::Values, key.clone()));
    }

    /// How much is kept for others, as the batch leaves it.
    ///
    /// # Errors
    /// If that cannot be read.
    pub(super) fn tally(&mut self, store: &impl Store) -> Result<&mut Tally, StoreError> {
        if self.tally.is_none() {
            self.tally = Some(Tally::of(store)?);
        }
        Ok(self.tally.get_or_insert_default())
    }

    /// Puts a kept record in place of another, or of none; or removes it.
    ///
    /// # Errors
    /// If the tally cannot be read.
    pub(super) fn put_kept(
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
        let notes = before.into_iter().flat_map(|kept| kept.notes(key));
        let gone = notes.map(|(note, _)| Change::Delete(Family::Notes, note));
        self.batch.extend(gone);
        match &after {
            None => self.batch.push(Change::Delete(Family::Hints, key.clone())),
            Some(kept) => {
                let notes = kept.notes(key);
                let new = notes.map(|(note, since)| Change::Put(Family::Notes, note, since));
                self.batch.extend(new);
                let entry = kept.encode();
                self.batch
                    .push(Change::Put(Family::Hints, key.clone(), entry));
            }
        }
        self.kept.insert(key.clone(), after);
        Ok(())
    }

    /// What is to be done. `note`: the key of the note about what was minted.
    pub(super) fn finish(mut self, note: Bytes) -> Decided {
        if !self.minted.is_empty() {
            let minted = siblings::encode(&self.minted);
            self.batch.push(Change::Put(Family::Notes, note, minted));
        }
        if let (Some(tally), true) = (&self.tally, self.tally_changed) {
            self.batch
                .push(Change::Put(Family::Notes, Tally::key(), tally.encode()));
        }
        Decided {
            answers: self.answers,
            batch: self.batch,
            touched: self.touched,
            needs_sync: self.needs_sync,
            damaged: self.damaged,
            crowded: self.crowded,
            ready: self.ready,
            replaced: self.replaced,
            forwarded: self.forwarded,
        }
    }
}
