//! Decides which stream gets the next page request.

use super::{PageRequest, Progress, Stream, Streamer};
use crate::rebalance::ownership::OwnershipChange;
use annulet_protocol::ids::NodeId;
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::quorum::majority;
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

/// Maximum page requests in flight to one source in this region.
pub(super) const PAGES_PER_SOURCE_MAX: usize = 8;

impl Streamer {
    /// Whether a page is [throttled](crate::rebalance::throttle) beside clients. A page from
    /// another region has its window instead.
    pub fn is_throttled(&self, request: &PageRequest) -> bool {
        self.throttles(&request.job())
    }

    fn throttles(&self, job: &Stream) -> bool {
        !self.remote.contains(job.source)
    }

    /// Whether a source may get another request, given those in flight to each. A slow source must
    /// not take them all.
    fn is_free(&self, source: NodeId, asked: &BTreeMap<NodeId, usize>) -> bool {
        let most = match self.remote.requests_max(source) {
            _ if self.is_gone(source) => 1,
            most => most.unwrap_or(PAGES_PER_SOURCE_MAX),
        };
        // Requests to a dead node do not use the link.
        let sharing = asked.iter().filter(|(other, _)| {
            self.remote.is_shared(source, **other) && !self.rebuilds.is_dead(**other)
        });
        let in_window: usize = sharing.map(|(_, count)| count).sum();
        let window = self.remote.window(source);
        asked.get(&source).is_none_or(|count| *count < most)
            && window.is_none_or(|window| in_window < window.requests())
    }

    /// Picks the stream to advance next. Each range is read from one source at a time, to the end,
    /// so later sources only need comparing. Different ranges start with different sources, and
    /// other regions come last: see [`Self::waits_for_local_source`].
    ///
    /// Failing sources come last too, except for a periodic retry of corrupt pages. Corruption may
    /// be repaired long before the other streams finish, and it is reported until a read succeeds.
    /// The retry is cheap, because a source that is still corrupt refuses at once.
    pub(super) fn due(&self, unready: &[OwnershipChange], now_ms: u64) -> Option<Stream> {
        let (mut busy, mut asked) = (BTreeSet::new(), BTreeMap::<_, usize>::new());
        for (job, _) in self.jobs.iter().filter(|(_, progress)| progress.busy) {
            busy.insert((job.from, job.until));
            *asked.entry(job.source).or_default() += 1;
        }
        if busy.len() >= self.under_way_max {
            return None;
        }
        let mut free = BTreeMap::new();
        let mut is_free = |source| {
            let is_free = || self.is_free(source, &asked);
            *free.entry(source).or_insert_with(is_free)
        };
        let is_ready = |job: &Stream| !unready.iter().any(|h| h.meets(job.from, job.until));
        let due = self.jobs.iter().filter(|(job, progress)| {
            let idle = !progress.is_done && !busy.contains(&(job.from, job.until));
            let idle = idle
                && !(self.is_resting && self.throttles(job))
                && is_free(job.source)
                && !self.waits_for_local_source(job)
                && !self.waits_for_live_source(job)
                && self.is_needed(job);
            idle && progress.is_due(now_ms, self.pause_ms) && is_ready(job)
        });
        let turn = |(job, progress): &(&Stream, &Progress)| {
            let bytes = [job.from.0.to_be_bytes(), job.source.0.to_be_bytes()].concat();
            (
                !progress.may_be_repaired(now_ms),
                progress.failures.min(self.failures_max),
                // Sources that keep failing take turns, because one that refuses at once fails far
                // more often than one that hangs.
                (progress.failures >= self.failures_max).then_some(progress.due_ms),
                self.majorities.contains_key(&job.from) && self.failing.contains(&job.source),
                self.rebuilds.priority(job.from),
                self.remote.contains(job.source),
                progress.after.is_empty(),
                // A partition is finished before the next begins, so that its move can close.
                (job.lists_epoch, job.from),
                xxh3_64(&bytes),
            )
        };
        due.min_by_key(turn).map(|(job, _)| *job)
    }

    /// Whether a source is in this region, or a majority that it belongs to is still incomplete.
    fn is_needed(&self, job: &Stream) -> bool {
        let sets = self.majorities.get(&job.from);
        let Some(sets) = sets.filter(|_| self.remote.contains(job.source)) else {
            return true;
        };
        let is_read = |source: &&NodeId| {
            let source = **source;
            self.jobs
                .get(&Stream { source, ..*job })
                .is_some_and(|p| p.is_done)
        };
        let is_open = |set: &Nodes| set.iter().filter(is_read).count() < majority(set.len());
        sets.iter()
            .any(|set| set.contains(&job.source) && is_open(set))
    }

    /// Whether a source in another region should wait, because one in this region is streaming the
    /// same range or is about to. A local source that fails does not block it.
    fn waits_for_local_source(&self, job: &Stream) -> bool {
        let is_near = |job: &Stream| !self.remote.contains(job.source);
        let of = |source| Stream {
            source: NodeId(source),
            ..*job
        };
        let mut same_range = self.jobs.range(of(0)..=of(u64::MAX));
        // In a local move, a source that is merely busy does not send values across regions.
        let is_local = self.majorities.contains_key(&job.from);
        let is_advancing =
            |p: &Progress| p.is_advancing() || is_local && !p.is_done && p.failures == 0;
        // A source that is gone waits for this one instead.
        let is_awaited = |other: &Stream| is_near(other) && !self.is_gone(other.source);
        !is_near(job) && same_range.any(|(other, p)| is_awaited(other) && is_advancing(p))
    }

    /// Whether a source has failed, and is marked lost or does not answer probes. No stream that
    /// has a majority waits for it, because a hung source would cost each range a timeout.
    pub(super) fn is_gone(&self, source: NodeId) -> bool {
        self.failing.contains(&source)
            && (self.lost.contains(&source) || self.rebuilds.is_dead(source))
    }

    /// The nodes to probe: leaving replicas, and sources that have failed or are slow to answer.
    pub fn suspects(&self, now_ms: u64) -> Vec<NodeId> {
        let jobs = self.jobs.iter().filter(|(job, progress)| {
            let is_slow = progress.busy && progress.is_due(now_ms, self.pause_ms);
            is_slow || self.failing.contains(&job.source)
        });
        let mut nodes: BTreeSet<_> = jobs.map(|(job, _)| job.source).collect();
        nodes.extend(self.rebuilds.suspects());
        nodes.into_iter().collect()
    }

    /// Whether a source that is gone should wait, so that its timeout does not delay the others.
    fn waits_for_live_source(&self, job: &Stream) -> bool {
        let of = |source| Stream {
            source: NodeId(source),
            ..*job
        };
        let is_live = |(other, progress): (&Stream, &Progress)| {
            !self.is_gone(other.source) && !progress.is_done && progress.failures == 0
        };
        self.is_gone(job.source) && self.jobs.range(of(0)..=of(u64::MAX)).any(is_live)
    }
}
