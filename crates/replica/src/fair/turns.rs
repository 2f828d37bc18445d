//! Sizes each flow's turn.

use super::{Flow, Size};
use crate::rebalance::stream::PAGE_BYTES;

/// The default minimum rate of maintenance.
pub const BYTES_PER_SECOND_MIN: u64 = 4_000_000;
/// The default minimum rate of a rebuild.
pub const REBUILD_BYTES_PER_SECOND_MIN: u64 = 16_000_000;
/// The most pages that one flow reads at a time.
pub const PAGES_MAX: u32 = 256;
/// A flow counts as active for this long after its last request.
const ACTIVE_MS: u64 = 1_000;
/// The smallest turn.
const TURN_MIN: Size = Size::new(32, 64 << 10);
/// About the time to write it. A turn lasts as long as a sync, so a slow disk keeps its bulk rate.
const TURN_MIN_US: u64 = 400;
/// Beside busy clients, maintenance gets their work divided by this. A rebuild gets all of it.
const SHARE_DIVISOR: usize = 4;
/// The size of a small record, for the minimum rates.
const RECORD_BYTES_MIN: usize = 128;

/// What a node has observed of its clients and its disk. Times are monotonic.
#[derive(Clone, Copy, Debug, Default)]
pub struct Turns {
    rate_min: u64,
    rebuild_rate_min: u64,
    /// The two buckets that clients used last, the latest first, and until when each is active.
    clients: [(u32, u64); 2],
    rebuild_until_ms: u64,
    /// The durations of the last three syncs, and of the last batch and page.
    syncs_us: [u64; 3],
    batch_us: u64,
    page_us: u64,
    /// What the buckets wrote in the last batch.
    written: Size,
}

impl Turns {
    /// With these minimum rates, in bytes a second. A rebuild gets the higher one.
    pub fn new(rate_min: u64, rebuild_rate_min: u64) -> Self {
        Self {
            rate_min,
            rebuild_rate_min: rebuild_rate_min.max(rate_min),
            ..Self::default()
        }
    }

    /// Takes a call of an application.
    pub fn record_client(&mut self, bucket: u32, now_ms: u64) {
        if self.clients[0].0 != bucket {
            self.clients[1] = self.clients[0];
        }
        self.clients[0] = (bucket, now_ms + ACTIVE_MS);
    }

    /// Takes work of a rebuild.
    pub fn record_rebuild(&mut self, now_ms: u64) {
        self.rebuild_until_ms = now_ms + ACTIVE_MS;
    }

    /// Takes a write batch: the buckets' part of it, its duration, and that of the last sync.
    pub fn record_batch(&mut self, written: Size, batch_us: u64, sync_us: u64) {
        self.written = written;
        self.batch_us = batch_us;
        self.syncs_us = [sync_us, self.syncs_us[0], self.syncs_us[1]];
    }

    /// Takes the time that reading a page took.
    pub fn record_page(&mut self, page_us: u64) {
        self.page_us = page_us;
    }

    /// Whether an application has made a call recently.
    pub fn has_clients(&self, now_ms: u64) -> bool {
        now_ms < self.clients[0].1
    }

    /// Whether a flow must leave room for others.
    pub fn is_contended(&self, flow: Flow, now_ms: u64) -> bool {
        match flow {
            Flow::Metadata => false,
            Flow::Bucket(own) => {
                let mut clients = self.clients.iter();
                clients.any(|(bucket, until_ms)| *bucket != own && now_ms < *until_ms)
            }
            Flow::Rebuild => self.has_clients(now_ms),
            Flow::Bulk | Flow::Maintenance => {
                self.has_clients(now_ms) || now_ms < self.rebuild_until_ms
            }
        }
    }

    /// A flow's part of one write batch.
    pub fn turn(&self, flow: Flow, now_ms: u64) -> Size {
        if !self.is_contended(flow, now_ms) {
            return Size::BATCH;
        }
        let times = |factor| Size::new(factor, factor);
        // One slow sync must not enlarge the turns.
        let sync_us = self.syncs_us.into_iter().min().unwrap_or(0);
        let per_sync = (sync_us / TURN_MIN_US).max(1) as usize;
        let mut turn = TURN_MIN.with(times(per_sync), usize::saturating_mul);
        if !matches!(flow, Flow::Bucket(_)) {
            let share = self.written.with(times(SHARE_DIVISOR), usize::div_ceil);
            turn = turn.with(share, usize::max);
        }
        if flow == Flow::Rebuild {
            turn = turn.with(times(SHARE_DIVISOR), usize::saturating_mul);
        }
        let owed = self.owed_bytes(flow, self.batch_us);
        let turn = turn.with(Size::new(owed / RECORD_BYTES_MIN, owed), usize::max);
        turn.with(Size::BATCH, usize::min)
    }

    /// How many pages a flow may read at a time.
    pub fn pages(&self, flow: Flow, now_ms: u64) -> u32 {
        if !self.is_contended(flow, now_ms) {
            return PAGES_MAX;
        }
        let least = if flow == Flow::Rebuild {
            SHARE_DIVISOR
        } else {
            1
        };
        let owed = self.owed_bytes(flow, self.page_us).div_ceil(PAGE_BYTES);
        owed.clamp(least, PAGES_MAX as usize) as u32
    }

    /// What a flow's minimum rate amounts to in this time.
    fn owed_bytes(&self, flow: Flow, us: u64) -> usize {
        let rate = match flow {
            Flow::Maintenance => self.rate_min,
            Flow::Rebuild => self.rebuild_rate_min,
            Flow::Metadata | Flow::Bucket(_) | Flow::Bulk => 0,
        };
        (rate.saturating_mul(us) / 1_000_000) as usize
    }
}
