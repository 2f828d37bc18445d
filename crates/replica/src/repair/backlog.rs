//! Paces the removal of dead keys by the writes that create them.
//!
//! A record is *mortal* if it has no value or has a TTL. Under a steady load, as many records die
//! as writes add mortal ones, so that count measures the backlog without a scan. Each such write
//! pays for a few reads, and removal keeps up at any rate.

use super::fingerprints::Totals;

/// A range is due for a purge round, whatever the read budget, once the mortal records that were
/// added since its last scan are this fraction of it. Such rounds read as many records per write.
const GROWTH_DIVISOR: u64 = 5;
/// The most reads that are saved up.
const ALLOWANCE_MAX: u64 = 1 << 20;
/// Writers wait only while at least this fraction of the scanned records is removable.
const GARBAGE_DIVISOR: u64 = 3;
/// That fraction covers about this many of the latest records.
const SAMPLE: u64 = 8_192;
/// Writers may add this many more records than the purge removes.
const BURST: i64 = 16_384;

/// The records that a scan may read beyond its routine pace.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Allowance {
    /// The count of added mortal records at the last update.
    seen: Option<u64>,
    records: u64,
}

/// Compares the purge of one bucket with its writers, while it has removable records.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backlog {
    allowance: Allowance,
    /// How far the writers are ahead of the purge, in records.
    debt: i64,
    scanned: u64,
    purged: u64,
}

/// The estimated dead records of a range, if any of them is due. `added` are the mortal records
/// that were added since its last scan.
pub(crate) fn estimate(totals: &Totals, added: u64) -> u64 {
    added.min(totals.mortal())
}

/// Whether a range has grown enough to pay for a scan.
pub(crate) fn has_grown(totals: &Totals, added: u64) -> bool {
    estimate(totals, added) * GROWTH_DIVISOR >= totals.entries
}

impl Allowance {
    /// Takes the count of all mortal records that writes have added, and allows this many reads for
    /// each new one. Returns the number of new ones.
    pub(crate) fn update(&mut self, added: u64, reads: u64) -> u64 {
        let new = added.saturating_sub(self.seen.replace(added).unwrap_or(added));
        self.records = (self.records + new * reads).min(ALLOWANCE_MAX);
        new
    }

    pub(crate) fn spend(&mut self, records: u64) {
        self.records = self.records.saturating_sub(records);
    }

    pub(crate) fn is_left(&self) -> bool {
        self.records > 0
    }
}

impl Backlog {
    /// The reads that each write pays for. They exceed [`GROWTH_DIVISOR`], so that a scan ends
    /// before the next one is due.
    pub(crate) const READS: u64 = 8;

    /// Takes the count of the mortal records that writes have added to the bucket.
    pub(crate) fn update(&mut self, added: u64) {
        let new = self.allowance.update(added, Self::READS);
        self.debt = (self.debt + new.cast_signed()).min(2 * BURST);
    }

    /// Takes the result of a step.
    pub(crate) fn handle_step(&mut self, scanned: u64, purged: u64) {
        self.allowance.spend(scanned);
        // Not all of the removed records count, so that the garbage shrinks while writers wait.
        self.debt = (self.debt - (purged * 3 / 4).cast_signed()).max(0);
        self.scanned += scanned;
        self.purged += purged;
        if self.scanned > 2 * SAMPLE {
            self.scanned /= 2;
            self.purged /= 2;
        }
    }

    /// Whether the next step is paid for, and so does not yield to clients.
    pub(crate) fn is_urgent(&self) -> bool {
        self.allowance.is_left()
    }

    /// Whether writers must wait: there is much garbage, and they add it faster than it is removed.
    /// A backlog from an outage makes each step remove more, and so allows them a higher rate.
    pub(crate) fn is_growing(&self) -> bool {
        let has_garbage = self.purged > 0 && self.purged * GARBAGE_DIVISOR >= self.scanned;
        self.is_urgent() && has_garbage && self.debt > BURST
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: u64 = 1_000;

    /// The records that are written during 1,000 steps, if writers offer this many in each.
    fn written(offered: u64, purged: u64) -> u64 {
        let mut backlog = Backlog::default();
        let mut added = 0;
        for _ in 0..1_000 {
            added += if backlog.is_growing() { 0 } else { offered };
            backlog.update(added);
            backlog.handle_step(STEP, purged);
        }
        added
    }

    #[test]
    fn writers_that_outrun_the_purge_get_less_than_it_removes() {
        assert!((350_000..500_000).contains(&written(2 * STEP, 500)));
    }

    #[test]
    fn a_large_backlog_that_shrinks_slows_no_one() {
        assert_eq!(written(600, 900), 600_000);
    }

    #[test]
    fn writers_do_not_wait_for_a_scan_that_finds_little() {
        assert_eq!(written(2 * STEP, 100), 2_000_000);
    }

    #[test]
    fn only_new_writes_pay_for_reads() {
        let mut backlog = Backlog::default();
        backlog.update(1_000_000);
        assert!(!backlog.is_urgent());
        backlog.update(1_000_100);
        backlog.handle_step(799, 0);
        assert!(backlog.is_urgent());
        backlog.handle_step(1, 0);
        assert!(!backlog.is_urgent());
    }
}
