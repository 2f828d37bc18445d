//! The one budget for a node's routine reads: the sweep, the search for expired values, and the
//! scans that purge.
//!
//! The sweep gets what it needs to find corruption within [`PASS_MS_MAX`]. The search gets half
//! while it has ranges to read. Purging gets the rest, by spacing its rounds: slowing the scans
//! instead would leave the replicas of a range different for longer.
//!
//! Unless an operator has set the budget, writes pay for further reads: see `backlog`.

use super::fingerprints::Totals;
use crate::storage::layout::INLINE_VALUE_BYTES_MAX;
use std::collections::BTreeMap;

/// The default time for [`STEP_BYTES`] of the search, in milliseconds.
const SWEEP_MS: u64 = 100;
/// A pass of the sweep takes about this long at most, whatever the size of the store.
pub const PASS_MS_MAX: u64 = 3 * 24 * 3_600_000;
const STEP_BYTES: f64 = (1 << 20) as f64;
/// A record costs at least this many bytes, for its CPU time.
const RECORD_BYTES_MIN: u64 = 1 << 10;
/// The bounds of the sweep's share. A large store raises the budget to keep the upper one.
const SWEEP_SHARE_MIN: f64 = 1.0 / 40.0;
const SWEEP_SHARE_MAX: f64 = 0.25;
const SEARCH_SHARE: f64 = 0.5;
/// A bucket in which a smaller fraction of the records can be dead is purged less often.
const DEAD_FRACTION: f64 = 0.1;

/// Rates in bytes of [`cost`] per millisecond.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ReadBudget {
    total: f64,
    sweep: f64,
    /// Whether the search for expired values is using its share.
    pub is_searching: bool,
    /// Whether removal may exceed the budget to keep up with writes. In an evicting bucket it
    /// always may.
    pub follows_writes: bool,
}

/// A node's share of a bucket that has dead records.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PurgeDemand {
    cost: u64,
    entries: u64,
    /// The records that have no value, or one that may have expired.
    maybe_dead: u64,
}

/// What reading records takes from the budget.
pub fn cost(records: u64, bytes: u64) -> u64 {
    bytes.max(records.saturating_mul(RECORD_BYTES_MIN))
}

/// The estimated [`cost`] of a range.
pub(crate) fn scan_cost(range: &Totals) -> u64 {
    cost(range.entries, inline_bytes(range))
}

/// The estimated bytes of keys and values in a scan, which does not read separate values.
pub(crate) fn inline_bytes(range: &Totals) -> u64 {
    let is_inline = range.bytes <= range.keys * INLINE_VALUE_BYTES_MAX as u64;
    if is_inline { range.bytes } else { 0 }
}

impl Default for ReadBudget {
    fn default() -> Self {
        Self::new(0, 0)
    }
}

impl ReadBudget {
    /// The budget for a node's setting, or 0 without one, and the [`cost`] of all its records.
    pub fn new(sweep_ms: u64, store_cost: u64) -> Self {
        let needed = store_cost as f64 / PASS_MS_MAX as f64;
        let step_ms = if sweep_ms == 0 { SWEEP_MS } else { sweep_ms };
        let configured = STEP_BYTES / step_ms as f64 / SEARCH_SHARE;
        let total = configured.max(needed / SWEEP_SHARE_MAX);
        Self {
            total,
            sweep: needed.max(total * SWEEP_SHARE_MIN),
            is_searching: false,
            follows_writes: sweep_ms == 0,
        }
    }

    /// The time from the start of a step of the sweep to the next, in milliseconds.
    pub fn sweep_ms(&self, cost: u64) -> u64 {
        (cost as f64 / self.sweep) as u64
    }

    /// The same for the search for expired values.
    pub fn search_ms(&self, cost: u64) -> u64 {
        (cost as f64 / (self.total * SEARCH_SHARE)) as u64
    }

    /// The least time between two purge rounds of each bucket, in milliseconds.
    ///
    /// A bucket's share follows the square root of its size, so that neither one large bucket nor
    /// many small ones starve the others.
    pub(crate) fn purge_spacing_ms(
        &self,
        demands: &BTreeMap<u32, PurgeDemand>,
    ) -> BTreeMap<u32, u64> {
        let search = f64::from(self.is_searching) * self.total * SEARCH_SHARE;
        let rate = self.total - self.sweep - search;
        let weight = |demand: &PurgeDemand| (demand.cost as f64).sqrt();
        let weights: f64 = demands.values().map(weight).sum();
        let spacing_ms = |demand: &PurgeDemand| {
            let shared_ms = weight(demand) * weights / rate;
            let need = demand.maybe_dead as f64 / demand.entries.max(1) as f64 / DEAD_FRACTION;
            let relaxed_ms = shared_ms / need.max(SWEEP_SHARE_MIN);
            shared_ms.max(relaxed_ms.min(PASS_MS_MAX as f64)) as u64
        };
        demands
            .iter()
            .map(|(bucket, demand)| (*bucket, spacing_ms(demand)))
            .collect()
    }
}

impl PurgeDemand {
    pub(crate) fn add(&mut self, range: Totals) {
        self.cost += scan_cost(&range);
        self.entries += range.entries;
        self.maybe_dead += range.mortal();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const TIB: u64 = 1 << 40;

    fn demand(bytes: u64, dead_percent: u64) -> PurgeDemand {
        let mut demand = PurgeDemand::default();
        demand.add(Totals {
            entries: bytes >> 10,
            keys: (bytes >> 10) * (100 - dead_percent) / 100,
            ..Totals::default()
        });
        demand
    }

    #[test]
    fn sweep_is_paced_but_finishes_within_three_days() {
        assert_eq!(
            ReadBudget::new(100, 2_000 * MIB).sweep_ms(MIB).div_ceil(10),
            200
        );
        for (sweep_ms, store) in [(100, TIB), (100, 30 * TIB), (86_400_000, MIB)] {
            let budget = ReadBudget::new(sweep_ms, store);
            assert!(budget.sweep_ms(store).abs_diff(PASS_MS_MAX) <= 1);
            assert!(budget.search_ms(MIB) <= sweep_ms);
        }
    }

    #[test]
    fn purges_share_the_read_budget_left_by_the_sweep_and_expiry_search() {
        let small = (1..=1_000).map(|bucket| (bucket, demand(100 * MIB, 50)));
        let demands: BTreeMap<_, _> = small.chain([(0, demand(TIB, 50))]).collect();
        for is_searching in [false, true] {
            let budget = ReadBudget {
                is_searching,
                ..ReadBudget::new(100, TIB)
            };
            let spacing = budget.purge_spacing_ms(&demands);
            let rate = |bytes: u64, ms: u64| bytes as f64 / MIB as f64 / ms as f64 * 1e3;
            let purges: f64 = spacing
                .iter()
                .map(|(b, ms)| rate(demands[b].cost, *ms))
                .sum();
            let search = f64::from(is_searching) * rate(TIB, budget.search_ms(TIB));
            let all = purges + search + rate(TIB, budget.sweep_ms(TIB));
            assert!((all - 20.0).abs() < 0.01, "{all} MiB/s");
            assert!(spacing[&1] * 100 < spacing[&0]);
        }
    }

    #[test]
    fn a_bucket_with_few_dead_records_is_purged_less_often() {
        let seconds = |bytes, dead_percent| {
            let demands = BTreeMap::from([(1, demand(bytes, dead_percent))]);
            (ReadBudget::default().purge_spacing_ms(&demands)[&1] + 500) / 1_000
        };
        let all = [50, 10, 1, 0].map(|percent| seconds(1_950 * MIB, percent));
        assert_eq!(all, [100, 100, 1_000, 4_000]);
        assert_eq!(seconds(TIB, 0), PASS_MS_MAX / 1_000);
    }
}
