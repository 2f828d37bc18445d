//! 1,024 leaves, as a sparse array. Every write updates one at random, and this layout
//! reaches it with one or two misses of the CPU cache.

use super::LEAVES;
use std::ops::RangeInclusive;

/// The words of the bitmap.
const WORDS: usize = LEAVES / 64;

/// A bitmap of the leaves that are not zero, followed by their fingerprints in order. It is empty
/// if all are zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Leaves(Vec<u64>);

impl Leaves {
    /// The number of leaves that are not zero.
    pub(super) fn count(&self) -> usize {
        self.0.len().saturating_sub(WORDS)
    }

    /// XORs a difference into a leaf, which must be below [`LEAVES`].
    pub(super) fn toggle(&mut self, leaf: u16, difference: u64) {
        if difference == 0 {
            return;
        }
        if self.0.is_empty() {
            self.0.resize(WORDS, 0);
        }
        let (word, bit) = bit_of(leaf);
        let index = self.index(leaf);
        if self.0[word] & bit == 0 {
            self.0[word] |= bit;
            // Doubling the capacity once more would leave half of it unused.
            if self.0.len() == LEAVES {
                self.0.reserve_exact(WORDS);
            }
            return self.0.insert(index, difference);
        }
        self.0[index] ^= difference;
        if self.0[index] == 0 {
            self.0[word] &= !bit;
            self.0.remove(index);
            if self.count() == 0 {
                self.0 = Vec::new();
            }
        }
    }

    /// The leaves among these that are not zero, with their fingerprints.
    pub(super) fn iter(&self, leaves: RangeInclusive<u16>) -> impl Iterator<Item = (u16, u64)> {
        let fingerprints = self.0.iter().skip(self.index(*leaves.start()));
        let is_set = |leaf: &u16| {
            let (word, bit) = bit_of(*leaf);
            self.0.get(word).is_some_and(|word| word & bit != 0)
        };
        leaves.filter(is_set).zip(fingerprints.copied())
    }

    /// The XOR of these leaves.
    pub(super) fn fold(&self, leaves: RangeInclusive<u16>) -> u64 {
        self.iter(leaves).fold(0, |all, (_, one)| all ^ one)
    }

    /// Where a leaf's fingerprint is, or would be inserted.
    fn index(&self, leaf: u16) -> usize {
        let (word, bit) = bit_of(leaf);
        let last = self.0.get(word).map(|word| word & (bit - 1));
        let before = self.0.iter().take(word).copied().chain(last);
        WORDS + before.map(u64::count_ones).sum::<u32>() as usize
    }
}

fn bit_of(leaf: u16) -> (usize, u64) {
    (usize::from(leaf) / 64, 1 << (leaf % 64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn leaves_equal_a_dense_array(
            toggles in prop::collection::vec((0..94u16, 0..3u64), 0..200),
            first in 0..LEAVES as u16,
        ) {
            let mut leaves = Leaves::default();
            let mut dense = [0; LEAVES];
            for (number, difference) in &toggles {
                leaves.toggle(number * 11, *difference);
                dense[usize::from(number * 11)] ^= difference;
            }
            let expected = (0..).zip(dense).filter(|(leaf, value)| *leaf >= first && *value != 0);
            prop_assert!(leaves.iter(first..=LEAVES as u16 - 1).eq(expected));
            for (number, difference) in &toggles {
                leaves.toggle(number * 11, *difference);
            }
            prop_assert_eq!(leaves, Leaves::default());
        }
    }
}
