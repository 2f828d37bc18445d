//! Compares the records of a round with one digest for each bucket.
//!
//! A replica answers from one range read, which bypasses the caches of its clients. A record that
//! it does not confirm is then compared by key, so a refusal only costs time.

use crate::rebalance::entry::StreamedEntry;
use crate::repair::digest::Digest;
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::message::Operation;
use annulet_protocol::rebalance::CopiedEntry;
use annulet_protocol::repair::{Confirm, RangeId, RepairQuestion};
use bytes::Bytes;
use std::collections::BTreeMap;

/// A replica reads up to this many times as many records as the asker has, since keys were added.
const READ_FACTOR: usize = 4;

/// A record that a digest can cover.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Covered {
    pub(super) range: RangeId,
    pub(super) hash: KeyHash,
    pub(super) fingerprint: u64,
}

/// The records of one question, in ring order, each with its index in the round.
pub(super) type Page = Vec<(usize, Covered)>;

/// The fingerprint of a stored entry, if that proves as much as reading its key would. It cannot
/// show that a separate value is readable, and it leaves out parts of a `siblings` record.
pub(crate) fn fingerprint(mode: Mode, key: Bytes, entry: Bytes) -> Option<u64> {
    let value = None;
    let stored = CopiedEntry { key, entry, value };
    let is_intact = mode != Mode::Siblings && StreamedEntry::read(mode, &stored).is_ok();
    let digest = is_intact.then(|| Digest::of(&stored.key, &stored.entry));
    Some(digest?.ok()?.fingerprint)
}

/// Divides records in ring order into questions.
pub(super) fn pages(records: impl Iterator<Item = (usize, Covered)>) -> Vec<Page> {
    let mut pages = BTreeMap::<RangeId, Page>::new();
    for record in records {
        pages.entry(record.1.range).or_default().push(record);
    }
    pages.into_values().collect()
}

pub(super) fn question(page: &Page) -> Operation {
    let (first, last) = (page[0].1, page[page.len() - 1].1);
    Operation::Repair(RepairQuestion::Confirm(Confirm {
        bucket: first.range.bucket,
        from: first.hash,
        until: last.hash,
        records_max: (page.len() * READ_FACTOR) as u32,
        digest: page.iter().fold(0, |all, (_, one)| all ^ one.fingerprint),
    }))
}
