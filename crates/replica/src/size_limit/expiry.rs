//! Finds expired values routinely, and sooner while a disk or a quota is nearly full.
//!
//! The [sweep](crate::repair::sweep) reads everything, slowly. This search reads only the ranges
//! that may have an expired value. Buckets take turns, so a large one does not delay the others.

use super::{SEEK, Share};
use crate::repair::anti_entropy::Local;
use crate::repair::fingerprints::Totals;
use crate::repair::sweep::{Cutoff, Found, STRONG_BYTES_MIN};
use crate::rules::RequestContext;
use crate::storage::Store;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::repair::RangeId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How long an expired value is kept when space is short, in milliseconds of safe time.
pub const KEPT_MS: u64 = 10_000;
/// A bucket's passes start at least this many milliseconds apart.
const PASS_MS: u64 = 2_000;
/// The same while space is not short.
pub const ROUTINE_PASS_MS: u64 = 60_000;
/// The purge may keep an expired value longer by this fraction: 15 minutes by default.
const PURGE_LAG_DIVISOR: u64 = 4;
/// A step ends after about this many records.
const STEP: usize = 1_024;

/// How much later than usual expired values are removed, if safe time is noticeably behind.
pub fn delay_ms(context: RequestContext<'_>) -> Option<u64> {
    let lag_ms = context.now_ms.saturating_sub(context.safe_ms);
    (context.safe_ms > 0 && lag_ms > KEPT_MS).then_some(lag_ms)
}

/// The state of one node's search.
#[derive(Debug, Default)]
pub struct ExpirySearch {
    /// The partition count that the ranges refer to.
    partitions: u32,
    next_passes_ms: u64,
    passes: VecDeque<Pass>,
    searched: BTreeMap<RangeId, Searched>,
    awaiting_safe_time: BTreeSet<u32>,
}

#[derive(Debug)]
struct Pass {
    bucket: u32,
    /// The ranges that are left.
    share: Share,
    /// The findings in the first of them.
    current: Option<Searched>,
}

/// A range needs no search until its fingerprint changes or its first value expires.
#[derive(Clone, Copy, Debug)]
struct Searched {
    fingerprint: Option<u64>,
    first_expiry_ms: u64,
}

impl ExpirySearch {
    /// Searches on in the buckets that are short of space. `None`: there is nothing to read now.
    /// `kept_ms` is the node's setting, which applies if it is shorter than [`KEPT_MS`].
    pub fn step(
        &mut self,
        local: &Local<'_, impl Store>,
        is_short: impl Fn(u32) -> bool,
        kept_ms: u64,
    ) -> Option<Found> {
        self.step_with_ranges(local, is_short, &BTreeSet::new(), kept_ms)
    }

    /// Like [`Self::step`], and also searches these ranges of other buckets.
    pub fn step_with_ranges(
        &mut self,
        local: &Local<'_, impl Store>,
        is_short: impl Fn(u32) -> bool,
        ranges: &BTreeSet<RangeId>,
        kept_ms: u64,
    ) -> Option<Found> {
        let cutoff = Cutoff {
            safe_ms: local.context.safe_ms,
            kept_ms: kept_ms.min(KEPT_MS),
            strong_bytes_min: 0,
        };
        self.search(local, is_short, ranges, cutoff, PASS_MS, u64::MAX)
    }

    /// Searches on in all buckets, for values that expired `kept_ms` ago. Passes start
    /// `pass_ms` apart. One search must use either this method or [`Self::step`].
    ///
    /// It skips the ranges whose purge is close behind. Removing a value there would rewrite its
    /// record for a few minutes, and keep a `strong` key for another grace period.
    pub fn routine_step(
        &mut self,
        local: &Local<'_, impl Store>,
        kept_ms: u64,
        pass_ms: u64,
    ) -> Option<Found> {
        let cutoff = Cutoff {
            safe_ms: Some(local.context.safe_ms).filter(|ms| *ms > 0)?,
            kept_ms,
            strong_bytes_min: STRONG_BYTES_MIN,
        };
        let is_wanted = |bucket| local.fingerprints.may_have_expiring(bucket);
        let floor_ms_max = cutoff
            .until_ms()
            .saturating_sub(kept_ms / PURGE_LAG_DIVISOR);
        self.search(
            local,
            is_wanted,
            &BTreeSet::new(),
            cutoff,
            pass_ms,
            floor_ms_max,
        )
    }

    /// The buckets in which it has seen expired values that stay because safe time is behind.
    pub fn awaiting_safe_time(&self) -> &BTreeSet<u32> {
        &self.awaiting_safe_time
    }

    /// The ranges that the passes in progress have yet to search.
    pub fn ranges_left(&self) -> u64 {
        let left = self.passes.iter().map(|pass| pass.share.ranges.len());
        left.sum::<usize>() as u64
    }

    fn search(
        &mut self,
        local: &Local<'_, impl Store>,
        is_wanted: impl Fn(u32) -> bool,
        ranges: &BTreeSet<RangeId>,
        cutoff: Cutoff,
        pass_ms: u64,
        floor_ms_max: u64,
    ) -> Option<Found> {
        if self.partitions != local.partitions() {
            *self = Self::default();
            self.partitions = local.partitions();
        }
        if local.mono_ms >= self.next_passes_ms {
            self.next_passes_ms = local.mono_ms + pass_ms;
            let buckets = local
                .context
                .view
                .buckets
                .iter()
                .map(|bucket| bucket.number);
            let wanted: BTreeSet<_> = buckets.filter(|bucket| is_wanted(*bucket)).collect();
            self.start_passes(local, &wanted, ranges, cutoff.until_ms(), floor_ms_max);
        }
        let mut pass = self.passes.pop_front()?;
        let mut found = Found::default();
        let mut read = 0;
        while let Some(&range) = pass.share.ranges.front() {
            if read >= STEP {
                self.passes.push_back(pass);
                break;
            }
            let mut searched = pass.current.take().unwrap_or_else(|| Searched {
                fingerprint: local.totals(range).map(|totals| totals.fingerprint),
                first_expiry_ms: u64::MAX,
            });
            let page = pass.share.page(local, range);
            read += page.entries.len() + SEEK;
            for (key, entry) in page.entries {
                let expiry_ms = found.examine(local.context.view, cutoff, key, entry);
                let first_ms = &mut searched.first_expiry_ms;
                *first_ms = expiry_ms.map_or(*first_ms, |ms| ms.min(*first_ms));
            }
            if page.cut {
                pass.current = Some(searched);
            } else {
                self.searched.insert(range, searched);
                pass.share.ranges.pop_front();
            }
        }
        Some(found)
    }

    /// A pass that has started runs to its end, even if it has freed enough by then.
    fn start_passes<S>(
        &mut self,
        local: &Local<'_, S>,
        buckets: &BTreeSet<u32>,
        ranges: &BTreeSet<RangeId>,
        until_ms: u64,
        floor_ms_max: u64,
    ) {
        let of_ranges: BTreeSet<_> = ranges.iter().map(|range| range.bucket).collect();
        let is_wanted = |bucket| buckets.contains(&bucket) || of_ranges.contains(&bucket);
        self.searched
            .retain(|range, _| is_wanted(range.bucket) && local.totals(*range).is_some());
        // While space is short, a range is also read to tell whether any of its values are overdue.
        let is_delayed = floor_ms_max == u64::MAX && delay_ms(local.context).is_some();
        let due_ms = if is_delayed {
            local.context.now_ms
        } else {
            until_ms
        };
        let may_be_due = |totals: &Totals| totals.expiring > 0 && totals.due.millis() <= due_ms;
        let awaiting = self.searched.iter().filter(|(range, last)| {
            is_delayed
                && last.first_expiry_ms <= due_ms
                && local.totals(**range).as_ref().is_some_and(may_be_due)
        });
        self.awaiting_safe_time = awaiting.map(|(range, _)| range.bucket).collect();
        let is_idle = |bucket| self.passes.iter().all(|pass| pass.bucket != bucket);
        for (bucket, mut share) in Share::all(local, |bucket| is_wanted(bucket) && is_idle(bucket))
        {
            share.ranges.retain(|range| {
                if !buckets.contains(&bucket) && !ranges.contains(range) {
                    return false;
                }
                let (from, _) = KeyHash::token_range(range.partition, self.partitions);
                if local.context.marks.at(bucket, from).floor.millis() > floor_ms_max {
                    return false;
                }
                let Some(totals) = local.totals(*range) else {
                    return true;
                };
                let is_clean = self.searched.get(range).is_some_and(|last| {
                    last.fingerprint == Some(totals.fingerprint) && last.first_expiry_ms > until_ms
                });
                may_be_due(&totals) && !is_clean
            });
            if !share.ranges.is_empty() {
                let current = None;
                self.passes.push_back(Pass {
                    bucket,
                    share,
                    current,
                });
            }
        }
    }
}
