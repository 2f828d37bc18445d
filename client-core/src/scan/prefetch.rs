//! How far a scan reads ahead.

/// The most token ranges that are fetched concurrently.
const RANGES_MAX: u64 = 16;
/// The factor by which the width may grow with each part, because few parts are a poor sample.
const GROWTH: u64 = 4;

/// Estimates how many token ranges a scan will need, from the parts that it has read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Width {
    parts: u64,
    entries: u64,
}

impl Width {
    /// Counts a part with this many live entries.
    pub(super) fn record(&mut self, entries: usize) {
        self.parts += 1;
        self.entries += entries as u64;
    }

    /// The token ranges to fetch concurrently for this many more entries.
    pub(super) fn ranges(&self, wanted: u64) -> usize {
        let needed = match self.entries {
            0 => u64::MAX,
            entries => wanted.saturating_mul(self.parts).div_ceil(entries),
        };
        needed.min(GROWTH * self.parts).clamp(1, RANGES_MAX) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn width_covers_the_wanted_entries_and_grows_with_the_sample() {
        for (parts, wanted, expected) in [
            (&[][..], u64::MAX, 1),
            (&[80], 100, 2),
            (&[80], u64::MAX, 4),
            (&[0], 1, 4),
            (&[80; 5], 600, 8),
            (&[80; 5], u64::MAX, 16),
            (&[0; 5], 1, 16),
        ] {
            let mut width = Width::default();
            parts.iter().for_each(|entries| width.record(*entries));
            assert_eq!(width.ranges(wanted), expected, "{parts:?}, {wanted}");
        }
    }
}
