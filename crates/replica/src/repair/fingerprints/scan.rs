//! Builds a range's summary from a scan of its records, at the depth that suits its size. The
//! previous summary serves until the scan is complete.

use super::summary::{Summary, offset_of};
use super::{Fingerprints, Inner, Sizing};
use crate::repair::digest::Digest;
use crate::storage::Batch;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::repair::RangeId;
use annulet_protocol::sync::Mutex;
use bytes::Bytes;
use std::collections::BTreeSet;

/// What a complete scan has shown about a range's previous summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Previous {
    Missing,
    Correct,
    Wrong,
}

impl Fingerprints {
    /// The size that leaves should have.
    pub fn sizing(&self) -> Sizing {
        self.lock().sizing
    }

    /// Changes that size.
    pub fn set_sizing(&self, sizing: Sizing) {
        let mut inner = self.lock();
        inner.sizing = sizing;
        inner.list_resizes();
    }

    /// The ranges that were found to [need resizing](Self::needs_resize) since the last call.
    pub(crate) fn take_resizes(&self) -> BTreeSet<RangeId> {
        std::mem::take(&mut self.lock().resizes)
    }

    /// Whether a range should be scanned because it has too few or too many leaves.
    pub(crate) fn needs_resize(&self, partitions: u32, range: RangeId) -> bool {
        let inner = self.lock();
        let summary = inner.summary(partitions, range);
        summary.is_some_and(|summary| inner.sizing.needs_resize(partitions, &summary.totals))
    }

    /// The storage key that the scan of a range has reached. Empty if none is in progress.
    pub(crate) fn scanned_to(&self, partitions: u32, range: RangeId) -> Bytes {
        let inner = self.lock();
        let scan = inner.scans.get(&range);
        let scan = scan.filter(|_| inner.partitions == partitions);
        scan.map(|(reached, _)| reached.clone()).unwrap_or_default()
    }

    /// A copy that has only the positions of the scans in progress.
    pub(crate) fn scan_positions(&self) -> Self {
        let inner = self.lock();
        let scans = inner.scans.iter();
        let scans =
            scans.map(|(range, (reached, _))| (*range, (reached.clone(), Summary::default())));
        Self(Mutex::new(Inner {
            partitions: inner.partitions,
            scans: scans.collect(),
            ..Inner::default()
        }))
    }

    /// Adds the next records of a scan. Without `reached`, the scan is complete and its summary
    /// replaces the range's previous one.
    pub(crate) fn extend_scan(
        &self,
        partitions: u32,
        range: RangeId,
        records: &[(Bytes, Digest)],
        reached: Option<Bytes>,
        batch: &mut Batch,
    ) -> Option<Previous> {
        let mut inner = self.lock();
        inner.set_partitions(partitions, batch);
        let mut summary = match inner.scans.remove(&range) {
            Some((_, summary)) => summary,
            None => Summary::new(inner.depth_for(range, records, reached.as_deref())),
        };
        summary.extend(records, partitions);
        if let Some(reached) = reached {
            inner.scans.insert(range, (reached, summary));
            return None;
        }
        if inner.outdated.remove(&range) {
            return None;
        }
        let old = inner.ranges.remove(&range);
        let previous = match &old {
            None => Previous::Missing,
            Some(old) if old.agrees_with(&summary) => Previous::Correct,
            Some(_) => Previous::Wrong,
        };
        if previous != Previous::Correct {
            inner.blocks.remove_range(range, partitions);
        }
        match old.filter(|old| old.totals.depth == summary.totals.depth) {
            Some(old) if previous == Previous::Correct => summary.pieces = old.pieces,
            _ => inner.journal.replace_pieces(range, &mut summary, batch),
        }
        inner.insert(range, summary, batch);
        Some(previous)
    }
}

impl Inner {
    /// The depth for a scan that begins with these records.
    fn depth_for(&self, range: RangeId, first: &[(Bytes, Digest)], reached: Option<&[u8]>) -> u8 {
        let partitions = self.partitions;
        if let Some(previous) = self.ranges.get(&range) {
            return self.sizing.next_depth(partitions, &previous.totals);
        }
        let mut page = Summary::default();
        page.extend(first, partitions);
        let reached = reached.and_then(parse_storage_key);
        let covered = reached.map_or(u64::MAX, |(hash, ..)| offset_of(hash, partitions));
        self.sizing
            .estimated_depth(partitions, &page.totals, covered)
    }
}
