//! Makes summaries survive a crash.
//!
//! A batch that changes records also writes their deltas to a journal. A stored summary and the
//! later journal entries therefore describe the stored records, wherever a crash cuts the log.
//! Shards may write their batches in any order, because deltas commute. A summary is stored only
//! while no other batch is in progress, or it could include a delta that the crash loses.
//!
//! A checkpoint stores the summaries that have changed, and then deletes the journal before it. It
//! starts when the journal is larger than those summaries, so its cost follows the writes. It
//! stores the pieces of a deep range one by one, so its steps stay short.

use super::depth::depth_max;
use super::layout::{self, StoredEntry, StoredPiece};
use super::leaves::Leaves;
use super::summary::{Delta, Piece, Summary};
use super::{Fingerprints, Inner};
use crate::storage::{Batch, Change, Family, Span, Store};
use annulet_protocol::repair::RangeId;
use annulet_protocol::sync::Mutex;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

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
    /// The ranges that have stored pieces.
    deep: BTreeSet<RangeId>,
    checkpoint: Option<Checkpoint>,
}

#[derive(Clone, Copy, Debug)]
struct Checkpoint {
    /// The first journal entry that stays.
    keeps: u64,
    /// The next range to store, and its next piece.
    from: (RangeId, usize),
}

impl Journal {
    pub(super) fn append(&mut self, deltas: Bytes) -> Change {
        self.bytes += ENTRY_BYTES + deltas.len();
        self.next += 1;
        Change::Put(Family::Notes, layout::journal_key(self.next - 1), deltas)
    }

    pub(super) fn mark_dirty(&mut self, is_dirty: &mut bool, leaves: &Leaves) {
        if !std::mem::replace(is_dirty, true) {
            self.dirty_bytes += layout::entry_bytes(leaves);
        }
    }

    /// Deletes a range's stored summary and pieces.
    pub(super) fn delete(&mut self, range: RangeId, batch: &mut Batch) {
        batch.push(Change::Delete(Family::Notes, layout::summary_key(range)));
        self.delete_pieces(range, batch);
    }

    /// Replaces all stored pieces of a range, in one batch because their number may change.
    pub(super) fn replace_pieces(&mut self, range: RangeId, new: &mut Summary, batch: &mut Batch) {
        self.delete_pieces(range, batch);
        self.deep.extend((!new.pieces.is_empty()).then_some(range));
        batch.extend((0..new.pieces.len()).map(|index| self.store_piece(new, range, index)));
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

    fn store_piece(&self, summary: &mut Summary, range: RangeId, index: usize) -> Change {
        let piece = &mut summary.pieces[index];
        piece.is_dirty = false;
        let value = layout::encode_piece(&piece.leaves, summary.totals.depth, self.next);
        Change::Put(Family::Notes, layout::piece_key(range, index), value)
    }

    fn delete_pieces(&mut self, range: RangeId, batch: &mut Batch) {
        if self.deep.remove(&range) {
            batch.push(layout::delete_pieces(range));
        }
    }

    fn is_long(&self) -> bool {
        self.bytes > self.dirty_bytes.max(JOURNAL_BYTES_MIN)
    }

    fn begin_checkpoint(&mut self) {
        self.bytes = 0;
        self.dirty_bytes = 0;
        self.checkpoint = Some(Checkpoint {
            keeps: self.next,
            from: (FIRST_RANGE, 0),
        });
    }
}

impl Fingerprints {
    /// Loads the stored summaries, or [discards](Self::discard) all if any entry is unreadable. The
    /// returned batch must be written before any record changes.
    pub fn load(store: &impl Store) -> (Self, Batch) {
        let mut loader = Loader::default();
        if loader.read(store).is_none() || !loader.has_all_pieces() {
            return Self::discard();
        }
        loader.inner.list_resizes();
        (Self(Mutex::new(loader.inner)), Batch::new())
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
        for range in std::mem::take(&mut journal.invalid) {
            journal.delete(range, batch);
        }
        if journal.checkpoint.is_none() && journal.bytes > 0 {
            journal.begin_checkpoint();
        }
        let Some(Checkpoint { keeps, from }) = journal.checkpoint.take() else {
            return;
        };
        let mut bytes = 0;
        for (&range, summary) in inner.ranges.range_mut(from.0..) {
            let count = summary.pieces.len();
            // A scan may have reduced the pieces since the last step. The summary comes last.
            let first = if range == from.0 {
                from.1.min(count)
            } else {
                0
            };
            for index in first..=count {
                let piece = summary.pieces.get(index);
                if !piece.map_or(summary.is_dirty, |piece| piece.is_dirty) {
                    continue;
                }
                if bytes >= bytes_max {
                    let from = (range, index);
                    journal.checkpoint = Some(Checkpoint { keeps, from });
                    return;
                }
                bytes += layout::entry_bytes(piece.map_or(&summary.leaves, |piece| &piece.leaves));
                if index < count {
                    batch.push(journal.store_piece(summary, range, index));
                    continue;
                }
                batch.push(journal.store(summary, range, inner.partitions));
                if inner.sizing.needs_resize(inner.partitions, &summary.totals) {
                    inner.resizes.insert(range);
                }
            }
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
    /// The first journal entry that each summary, and each of its pieces, does not include.
    sequences: BTreeMap<RangeId, (u64, Vec<u64>)>,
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

    fn add(&mut self, entry: StoredEntry, bytes: usize) -> Option<()> {
        let inner = &mut self.inner;
        match entry {
            StoredEntry::Summary {
                partitions,
                range,
                sequence,
                summary,
            } => {
                if inner.ranges.is_empty() {
                    inner.partitions = partitions;
                }
                if inner.partitions != partitions {
                    return None;
                }
                inner.journal.next = inner.journal.next.max(sequence);
                self.sequences.insert(range, (sequence, Vec::new()));
                inner.ranges.insert(range, summary);
            }
            StoredEntry::Piece(_) | StoredEntry::Journal(..) if self.sequences.is_empty() => {
                return None;
            }
            StoredEntry::Piece(piece) => self.add_piece(piece)?,
            StoredEntry::Journal(sequence, deltas) => {
                inner.journal.next = inner.journal.next.max(sequence.checked_add(1)?);
                inner.journal.bytes += ENTRY_BYTES + bytes;
                for delta in deltas {
                    self.replay(sequence, &delta);
                }
            }
        }
        Some(())
    }

    fn add_piece(&mut self, stored: StoredPiece) -> Option<()> {
        let StoredPiece { range, depth, .. } = stored;
        let inner = &mut self.inner;
        inner.journal.deep.insert(range);
        let Some(summary) = inner.ranges.get_mut(&range) else {
            // Two shards deleted the summary, and a crash lost the batch that deleted the pieces.
            inner.journal.invalid.insert(range);
            return Some(());
        };
        let is_valid = stored.index == summary.pieces.len()
            && (stored.index == 0 || depth == summary.totals.depth)
            && u32::from(depth) <= depth_max(inner.partitions);
        let (_, sequences) = self.sequences.get_mut(&range).filter(|_| is_valid)?;
        sequences.push(stored.sequence);
        inner.journal.next = inner.journal.next.max(stored.sequence);
        summary.totals.depth = depth;
        summary.pieces.push(Piece {
            leaves: stored.leaves,
            is_dirty: false,
        });
        Some(())
    }

    fn has_all_pieces(&self) -> bool {
        let mut summaries = self.inner.ranges.values();
        summaries.all(|summary| summary.pieces.len() == summary.piece_count())
    }

    /// Applies a delta to those of its summary and its piece that were stored without it.
    fn replay(&mut self, sequence: u64, delta: &Delta) {
        let Inner {
            partitions,
            ranges,
            journal,
            ..
        } = &mut self.inner;
        let range = delta.range(*partitions);
        let Some((summary, (first, of_pieces))) =
            ranges.get_mut(&range).zip(self.sequences.get(&range))
        else {
            return;
        };
        let (index, _) = summary.locate(delta.hash, *partitions);
        if of_pieces.get(index).is_some_and(|first| *first <= sequence)
            && let Some(piece) = summary.apply_to_piece(delta, *partitions)
        {
            journal.mark_dirty(&mut piece.is_dirty, &piece.leaves);
        }
        if *first <= sequence {
            self.inner.apply(delta, false);
        }
    }
}
