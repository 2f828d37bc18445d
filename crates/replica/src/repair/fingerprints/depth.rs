//! Chooses the number of leaves of a range from its size, so that finding one differing record
//! costs the same reads in a range of any size.

use super::{LEAVES, Totals};
use crate::repair::budget::{inline_bytes, scan_cost};

/// A piece is numbered with two bytes.
const DEPTH_MAX: u32 = 16;
/// The journal has this many bits of a record's position.
const POSITION_BITS: u32 = 32;
/// About the size of a stored record without its key and value.
const HEADER_BYTES: u64 = 96;

/// The size that leaves should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizing {
    /// A scan gives a range [`LEAVES`] leaves for at most this many bytes of records. Simulations
    /// lower it to reach deep ranges with a few keys.
    pub piece_bytes: u64,
}

impl Default for Sizing {
    fn default() -> Self {
        Self {
            piece_bytes: LEAVES as u64 * (64 << 10),
        }
    }
}

impl Sizing {
    /// The depth for the next scan of a range. It falls later than it rises, so that a range of
    /// steady size keeps its depth.
    pub(super) fn next_depth(self, partitions: u32, totals: &Totals) -> u8 {
        let wanted = self.depth_for(partitions, stored_bytes(totals));
        wanted + u8::from(totals.depth == wanted + 1)
    }

    /// The depth for a range of which only the first records are known. They extend over `covered`
    /// of 2^64 parts of it.
    pub(super) fn estimated_depth(self, partitions: u32, first: &Totals, covered: u64) -> u8 {
        let bytes = (u128::from(stored_bytes(first)) << 64) / (u128::from(covered) + 1);
        self.depth_for(partitions, bytes.try_into().unwrap_or(u64::MAX))
    }

    /// Whether a range has grown or shrunk enough to be worth a scan.
    pub(super) fn needs_resize(self, partitions: u32, totals: &Totals) -> bool {
        let wanted = self.depth_for(partitions, stored_bytes(totals));
        wanted.abs_diff(totals.depth) > 1
    }

    /// The depth, counted from the whole range, at which a part is cheaper to list than to divide.
    pub(crate) fn listed_bits(self, totals: &Totals) -> u32 {
        let half_leaves = scan_cost(totals).saturating_mul(2 * LEAVES as u64);
        ceil_log2(half_leaves.div_ceil(self.piece_bytes))
    }

    /// The average size of a block of a key group: that of the smallest leaves after a scan.
    pub(super) fn block_bytes(self) -> u64 {
        self.piece_bytes / (2 * LEAVES as u64)
    }

    fn depth_for(self, partitions: u32, bytes: u64) -> u8 {
        ceil_log2(bytes.div_ceil(self.piece_bytes)).min(depth_max(partitions)) as u8
    }
}

pub(super) fn depth_max(partitions: u32) -> u32 {
    let used = partitions.trailing_zeros() + LEAVES.ilog2();
    POSITION_BITS.saturating_sub(used).min(DEPTH_MAX)
}

fn stored_bytes(totals: &Totals) -> u64 {
    inline_bytes(totals) + totals.entries * HEADER_BYTES
}

fn ceil_log2(number: u64) -> u32 {
    u64::BITS - number.saturating_sub(1).leading_zeros()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A range of records of 1 KiB.
    fn range(mebibytes: u64, depth: u8) -> Totals {
        let entries = mebibytes << 10;
        Totals {
            entries,
            keys: entries,
            bytes: entries * (1_024 - HEADER_BYTES),
            depth,
            ..Totals::default()
        }
    }

    #[test]
    fn a_scan_gives_leaves_of_32_to_64_kib() {
        let depth = |mebibytes| Sizing::default().next_depth(256, &range(mebibytes, 0));
        assert_eq!([0, 64, 65, 128, 30_000].map(depth), [0, 0, 1, 1, 9]);
    }

    #[test]
    fn a_range_is_resized_once_its_leaves_are_outside_16_to_128_kib() {
        let resizes = |mebibytes| Sizing::default().needs_resize(256, &range(mebibytes, 4));
        assert_eq!(
            [256, 257, 2_048, 2_049].map(resizes),
            [true, false, false, true]
        );
    }

    #[test]
    fn leaves_are_never_finer_than_the_positions_in_the_journal() {
        let huge = range(1 << 30, 2);
        assert_eq!(Sizing::default().next_depth(1 << 20, &huge), 2);
        assert!(!Sizing::default().needs_resize(1 << 20, &huge));
    }

    #[test]
    fn the_first_page_of_a_scan_gives_the_depth_of_the_range() {
        let depth = Sizing::default().estimated_depth(256, &range(1, 0), u64::MAX / 30_000);
        assert_eq!(depth, 9);
    }
}
