//! Adds up the records of a token range by group.

use super::record_bytes;
use crate::repair::digest::Digest;
use crate::repair::maintenance::ROUTINE_STEP;
use crate::size_limit::PAGE;
use crate::storage::{Family, Slice, Span, Store, StoreError};
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::repair::RangeId;
use bytes::Bytes;

/// Starting a page costs as much as reading this many bytes.
const SEEK_BYTES: u64 = 1 << 10;

/// A cursor in a token range of one bucket.
#[derive(Debug)]
pub(crate) struct Walk {
    pub(crate) bucket: u32,
    /// The positions that are left. `None` at the end.
    positions: Option<(KeyHash, KeyHash)>,
    after: Bytes,
    /// The group that the last page ended in, with its bytes so far.
    pub(crate) current: Option<(KeyHash, u64)>,
}

impl Walk {
    pub(crate) fn new(range: RangeId, partitions: u32) -> Self {
        Self {
            bucket: range.bucket,
            positions: Some(KeyHash::token_range(range.partition, partitions)),
            after: Bytes::new(),
            current: None,
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.positions.is_none()
    }

    /// Reads a page, and adds to `cost`. Returns the groups that it completes, with their bytes.
    pub(crate) fn next_page(
        &mut self,
        store: &impl Store,
        cost: &mut u64,
    ) -> Result<Vec<(KeyHash, u64)>, StoreError> {
        let mut groups = Vec::new();
        let Some(positions) = self.positions else {
            return Ok(groups);
        };
        let page = read_positions(store, self.bucket, positions, &self.after)?;
        *cost += cost_of(&page);
        for (key, entry) in page.entries {
            if let Some((position, ..)) = parse_storage_key(&key) {
                groups.extend(self.current.take_if(|(current, _)| *current != position));
                let (_, bytes) = self.current.get_or_insert((position, 0));
                *bytes += record_bytes(&key, &Digest::or_corrupt(&key, &entry));
            }
            self.after = key;
        }
        if !page.cut {
            self.positions = None;
            groups.extend(self.current.take());
        }
        Ok(groups)
    }

    /// Passes over the rest of the current group.
    pub(crate) fn skip_group(&mut self) {
        if let Some((position, _)) = self.current.take() {
            let rest = self.positions.filter(|(_, until)| position < *until);
            self.positions = rest.map(|(_, until)| (KeyHash(position.0 + 1), until));
        }
    }
}

/// Reads a page of a bucket's records between two positions, after a storage key.
pub(crate) fn read_positions(
    store: &impl Store,
    bucket: u32,
    (from, until): (KeyHash, KeyHash),
    after: &[u8],
) -> Result<Slice, StoreError> {
    let span = Span {
        is_short: from == until && after.is_empty(),
        ..Span::token_range(from, until, PAGE, ROUTINE_STEP.bytes)
    };
    store.range(Family::Records, &span.in_bucket(bucket).after(after))
}

pub(super) fn cost_of(page: &Slice) -> u64 {
    page.bytes() as u64 + SEEK_BYTES
}
