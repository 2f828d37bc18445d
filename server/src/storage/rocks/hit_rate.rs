//! The hit rate of reads from RocksDB's memory. While most miss, trying costs more than it saves,
//! so only a sample tries.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

const MISS_UNIT: u32 = 1 << 16;
const TRY_ONE_IN: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct HitRate {
    /// The recent miss rate, as a fraction of [`MISS_UNIT`].
    misses: AtomicU32,
    requests: AtomicU32,
}

impl HitRate {
    pub(super) fn should_try(&self) -> bool {
        self.misses.load(Relaxed) <= MISS_UNIT / 2
            || self
                .requests
                .fetch_add(1, Relaxed)
                .is_multiple_of(TRY_ONE_IN)
    }

    /// Updates a moving average with weight 1/64. A race may lose a sample, which is harmless.
    pub(super) fn record(&self, missed: bool) {
        let mean = self.misses.load(Relaxed);
        let sample = u32::from(missed) * MISS_UNIT;
        self.misses.store(mean - mean / 64 + sample / 64, Relaxed);
    }
}
