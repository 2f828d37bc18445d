//! Makes summaries survive a crash.
//!
//! A batch that changes records also writes their deltas to a journal. A stored summary and the
//! later journal entries therefore describe the stored records, wherever a crash cuts the log.
//! Shards may write their batches in any order, because deltas commute. A summary is stored only
//! while no other batch is in progress, or it could include a delta that the crash loses.
//!
//! A checkpoint stores the summaries that have changed, and then deletes the journal before it. It
//! starts when the journal is larger than those summaries, so its cost follows the writes.

use super::layout::{self, Entry};
use super::summary::Summary;
use super::{Fingerprints, Inner};
use crate::storage::{Batch, Change, Family, Span, Store};
use annulet_protocol::repair::RangeId;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

/// A smaller journal is not worth a checkpoint.
const JOURNAL_BYTES_MIN: usize = 1 << 20;
/// The key of a journal entry, and its overhead in the store.
const ENTRY_BYTES: usize = 32;
/// The bytes that are read at a time at startup.
const PAGE_BYTES: usize = 4 << 20;
const FIRST_RANGE: RangeId = RangeId {
    bucket: 0,
    partition: 0,
};

#[derive(Debug, Default)]
pub(super) struct Journal {
    /// The sequence number of the next entry.
    next: u64,
    /// The sizes of the entries and of the changed summaries since the last checkpoint began.
    bytes: usize,
    dirty_bytes: usize,
    /// The ranges whose stored summaries have yet to be deleted.
    pub(super) invalid: BTreeSet<RangeId>,
    checkpoint: Option<Checkpoint>,
}

#[derive(Clone, Copy, Debug)]
struct Checkpoint {
    /// The first journal entry that stays.
    keeps: u64,
    /// The next range to store.
    from: RangeId,
}

impl Journal {
    pub(super) fn append(&mut self, deltas: Bytes) -> Change {
        self.bytes += ENTRY_BYTES + deltas.len();
        self.next += 1;
        Change::Put(Family::Notes, layout::journal_key(self.next - 1), deltas)
    }

    pub(super) fn mark_dirty(&mut self, summary: &mut Summary) {
        if !std::mem::replace(&mut summary.is_dirty, true) {
            self.dirty_bytes += layout::summary_bytes(summary);
        }
    }

    pub(super) fn store(
        &mut self,
        summary: &mut Summary,
        range: RangeId,
        partitions: u32,
    ) -> Change {
        summary.is_dirty = false;
        self.invalid.remove(&range);
        let value = layout::encode_summary(summary, partitions, self.next);
        Change::Put(Family::Notes, layout::summary_key(range), value)
    }

    fn is_long(&self) -> bool {
        self.bytes > self.dirty_bytes.max(JOURNAL_BYTES_MIN)
    }

    fn begin_checkpoint(&mut self) {
        self.bytes = 0;
        self.dirty_bytes = 0;
        self.checkpoint = Some(Checkpoint {
            keeps: self.next,
            from: FIRST_RANGE,
        });
    }
}

/// The change that deletes a range's stored summary.
pub(super) fn delete(range: RangeId) -> Change {
    Change::Delete(Family::Notes, layout::summary_key(range))
}

impl Fingerprints {
    /// Loads the stored summaries, or [discards](Self::discard) all if any entry is unreadable. The
    /// returned batch must be written before any record changes.
    pub fn load(store: &impl Store) -> (Self, Batch) {
        let mut loader = Loader::default();
        if loader.read(store).is_none() {
            return Self::discard();
        }
        let mut batch = Batch::new();
        if loader.is_legacy {
            batch.push(layout::delete_all());
            loader.inner.journal.begin_checkpoint();
        }
        (Self(Mutex::new(loader.inner)), batch)
    }

    /// Starts without summaries, so that every range is scanned. The returned batch must be written
    /// before any record changes.
    pub fn discard() -> (Self, Batch) {
        (Self::default(), vec![layout::delete_all()])
    }

    /// Whether a call of [`Self::checkpoint`] is due.
    pub fn needs_checkpoint(&self) -> bool {
        let journal = &self.lock().journal;
        journal.is_long() || journal.checkpoint.is_some() || !journal.invalid.is_empty()
    }

    /// Starts or continues a checkpoint, and stores about `bytes_max` of summaries.
    pub fn checkpoint(&self, bytes_max: usize, batch: &mut Batch) {
        let inner = &mut *self.lock();
        let journal = &mut inner.journal;
        batch.extend(std::mem::take(&mut journal.invalid).into_iter().map(delete));
        if journal.checkpoint.is_none() && journal.bytes > 0 {
            journal.begin_checkpoint();
        }
        let Some(Checkpoint { keeps, from }) = journal.checkpoint.take() else {
            return;
        };
        let mut bytes = 0;
        let summaries = inner.ranges.range_mut(from..);
        for (&range, summary) in summaries.filter(|(_, summary)| summary.is_dirty) {
            if bytes >= bytes_max {
                journal.checkpoint = Some(Checkpoint { keeps, from: range });
                return;
            }
            bytes += layout::summary_bytes(summary);
            batch.push(journal.store(summary, range, inner.partitions));
        }
        if keeps > 0 {
            let [from, until] = [0, keeps].map(layout::journal_key);
            batch.push(Change::DeleteRange(Family::Notes, from, Some(until)));
        }
    }
}

#[derive(Default)]
struct Loader {
    inner: Inner,
    /// The first journal entry that each summary does not include.
    sequences: BTreeMap<RangeId, u64>,
    is_legacy: bool,
}

impl Loader {
    /// `None`: the stored entries cannot be trusted.
    fn read(&mut self, store: &impl Store) -> Option<()> {
        let mut span = Span::prefix(layout::TAG, usize::MAX, PAGE_BYTES);
        loop {
            let page = store.range(Family::Notes, &span).ok()?;
            for (key, value) in &page.entries {
                self.add(layout::decode(key, value.clone())?, value.len())?;
            }
            match page.entries.last().filter(|_| page.cut) {
                Some((last, _)) => span = span.after(last),
                None => return Some(()),
            }
        }
    }

    fn add(&mut self, entry: Entry, bytes: usize) -> Option<()> {
        let inner = &mut self.inner;
        match entry {
            Entry::Summary {
                partitions,
                range,
                sequence,
                mut summary,
            } => {
                if inner.ranges.is_empty() {
                    inner.partitions = partitions;
                    self.is_legacy = sequence.is_none();
                }
                if inner.partitions != partitions || self.is_legacy != sequence.is_none() {
                    return None;
                }
                summary.is_dirty = self.is_legacy;
                inner.journal.next = inner.journal.next.max(sequence.unwrap_or(0));
                self.sequences.extend(sequence.map(|first| (range, first)));
                inner.ranges.insert(range, summary);
            }
            Entry::Journal(..) if self.sequences.is_empty() => return None,
            Entry::Journal(sequence, deltas) => {
                inner.journal.next = inner.journal.next.max(sequence.checked_add(1)?);
                inner.journal.bytes += ENTRY_BYTES + bytes;
                for delta in deltas {
                    let first = self.sequences.get(&delta.range(inner.partitions));
                    if first.is_some_and(|first| *first <= sequence) {
                        inner.apply(&delta);
                    }
                }
            }
        }
        Some(())
    }
}
