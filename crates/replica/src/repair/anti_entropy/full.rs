//! A full repair, which an operator requests: every range is scanned again, and then compared.

use super::{Findings, Local, STALL_MS, Scope};
use annulet_protocol::repair::RangeId;
use annulet_protocol::repair::status::FullRepair;
use std::collections::{BTreeSet, VecDeque};

/// A loop gives up after this many cycles with failures.
const CYCLES_MAX: u32 = 10;

#[derive(Debug)]
pub(super) struct Full {
    pub(super) report: FullRepair,
    /// `None`: all buckets.
    buckets: Option<BTreeSet<u32>>,
    /// The ranges that are still to be scanned. `None`: they have not been listed yet.
    pub(super) scans: Option<VecDeque<RangeId>>,
    /// By scope.
    attempts: [Attempts; 2],
}

/// The cycles of one loop.
#[derive(Debug, Default)]
struct Attempts {
    count: u32,
    /// The ranges that failed in the last one.
    failed: BTreeSet<RangeId>,
    /// The fewest ranges that have failed, and when that cycle ended.
    best: Option<(usize, u64)>,
    is_over: bool,
}

impl Full {
    /// A repair of one bucket or of all, and of the buckets of an unfinished earlier one.
    pub(super) fn after(earlier: Option<Self>, bucket: Option<u32>) -> Self {
        let mut report = FullRepair::default();
        let mut buckets = bucket.map(|bucket| BTreeSet::from([bucket]));
        report.number = 1;
        if let Some(earlier) = earlier {
            report.number += earlier.report.number;
            if !earlier.report.finished {
                let both = buckets.zip(earlier.buckets);
                buckets = both.map(|(one, other)| &one | &other);
            }
        }
        Self {
            report,
            buckets,
            scans: None,
            attempts: Default::default(),
        }
    }

    pub(super) fn list_scans(&mut self, all: impl Iterator<Item = RangeId>) {
        let ranges: VecDeque<_> = all.filter(|range| self.includes(*range)).collect();
        self.report.ranges = ranges.len() as u64;
        self.scans = Some(ranges);
        self.attempts = Default::default();
    }

    pub(super) fn progress(&self) -> FullRepair {
        let left = self.scans.as_ref().map_or(0, VecDeque::len) as u64;
        let mut report = self.report;
        report.scanned = report.ranges.saturating_sub(left);
        report
    }

    pub(super) fn is_scanned(&self) -> bool {
        self.scans.as_ref().is_some_and(VecDeque::is_empty)
    }

    /// Whether a loop has yet to make its first attempt.
    pub(super) fn is_untried(&self, scope: Scope) -> bool {
        !self.report.finished && self.attempts[scope as usize].best.is_none()
    }

    /// Whether the next cycle of a loop counts. The one in this region goes on until the end,
    /// which it must also notice if the last other region leaves.
    pub(super) fn is_due(&self, scope: Scope) -> bool {
        let is_needed = scope == Scope::Region || !self.attempts[scope as usize].is_over;
        self.is_scanned() && !self.report.finished && is_needed
    }

    /// Takes the findings of a cycle that counts. Returns whether its loop is done.
    pub(super) fn conclude<S>(
        &mut self,
        scope: Scope,
        local: &Local<'_, S>,
        findings: &Findings,
    ) -> bool {
        let unpulled = findings.unpulled.values().flatten().copied();
        let failed: BTreeSet<_> = unpulled.filter(|range| self.includes(*range)).collect();
        let own = &mut self.attempts[scope as usize];
        if !own.is_over {
            // Ranges that peers are still indexing will succeed later.
            own.count += u32::from(!findings.start_early || !findings.silent.is_empty());
            let best = own.best.filter(|(fewest, _)| *fewest <= failed.len());
            let (_, since_ms) = *own
                .best
                .insert(best.unwrap_or((failed.len(), local.mono_ms)));
            let is_stalled = since_ms + STALL_MS <= local.mono_ms;
            own.is_over = failed.is_empty() || own.count >= CYCLES_MAX || is_stalled;
            own.failed = failed;
        }
        let [region, wan] = &self.attempts;
        self.report.failed = region.failed.union(&wan.failed).count() as u64;
        self.report.finished = region.is_over && (wan.is_over || !local.has_regions());
        self.attempts[scope as usize].is_over
    }

    fn includes(&self, range: RangeId) -> bool {
        let buckets = self.buckets.as_ref();
        buckets.is_none_or(|buckets| buckets.contains(&range.bucket))
    }
}
