//! A node's cluster time and safe time, from the clocks that its peers report in heartbeats.
//!
//! The caller passes each reply to [`NodeClock::handle_sample`], and calls [`NodeClock::evaluate`]
//! after each round of heartbeats. The resulting [`NodeTime`] tells the time until the next round.

use super::{AGREE_MS, Now, Sample, difference, median};
use crate::ids::NodeId;
use std::collections::BTreeMap;

/// Cluster time must run without a jump for this many milliseconds before safe time approaches it.
/// An operator has 15 minutes to correct the clocks, and the nodes one more to notice.
pub const STEADY_MS: u64 = 16 * 60_000;
/// Safe time then gains this many milliseconds on cluster time in each millisecond.
pub const CATCH_UP_RATE: u64 = 10;
/// A larger change of cluster time against the monotonic clock is a jump, in milliseconds.
const JUMP_MS: u64 = 2_000;
/// How long a sample counts, in milliseconds.
const VOTE_MS: u64 = 60_000;

/// The result of the last comparison. The default is that of a node that has just started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeTime {
    /// The median of the peers' clocks minus this node's, if at least two have answered.
    pub skew_ms: Option<i64>,
    /// Whether a majority of the clocks agreed on cluster time.
    pub is_confirmed: bool,
    /// Cluster time minus the monotonic clock, as it was last confirmed.
    cluster_ms: Option<i64>,
    /// Safe time minus the monotonic clock.
    safe_ms: Option<i64>,
}

impl NodeTime {
    /// Cluster time: the wall clock, unless that disagrees with the last confirmed time.
    pub fn now_ms(&self, now: Now) -> u64 {
        let confirmed = self.cluster_ms;
        let overruling = confirmed.filter(|ms| ms.abs_diff(now.base_ms()) > AGREE_MS);
        overruling.map_or(now.wall_ms, |ms| now.mono_ms.saturating_add_signed(ms))
    }

    /// Safe time, or 0 if the node has none yet. Until peers confirm the time, it rests on the
    /// stored one and the monotonic clock alone.
    pub fn safe_ms(&self, now: Now) -> u64 {
        self.reported_safe_ms(now).unwrap_or(0)
    }

    /// The safe time to tell peers.
    pub fn reported_safe_ms(&self, now: Now) -> Option<u64> {
        Some(self.stored_safe_ms(now)?.min(self.now_ms(now)))
    }

    /// The safe time to store for the next start. Clocks that are briefly behind do not lower it.
    pub fn stored_safe_ms(&self, now: Now) -> Option<u64> {
        Some(now.mono_ms.saturating_add_signed(self.safe_ms?))
    }

    /// Whether peers have confirmed the time since the node started.
    pub fn was_confirmed(&self) -> bool {
        self.cluster_ms.is_some()
    }

    /// Whether the wall clock disagrees with most peers.
    pub fn is_skewed(&self) -> bool {
        self.skew_ms.is_some_and(|ms| ms.unsigned_abs() > AGREE_MS)
    }
}

/// Derives a node's [`NodeTime`] from its peers' clocks.
#[derive(Clone, Debug)]
pub struct NodeClock {
    time: NodeTime,
    /// [`Now::base_ms`] when it was last read.
    base_ms: i64,
    votes: BTreeMap<NodeId, Vote>,
    /// Cluster time minus the monotonic clock after its last jump, and the monotonic time of that.
    steady: Option<(i64, u64)>,
    judged_ms: u64,
}

/// A peer's times minus this node's monotonic clock.
#[derive(Clone, Copy, Debug)]
struct Vote {
    wall_ms: i64,
    safe_ms: Option<i64>,
    at_ms: u64,
}

impl NodeClock {
    /// The clock of a node that starts with this stored safe time. The time for which the node was
    /// down does not count, because only the wall clock could measure it.
    pub fn new(stored_ms: Option<u64>, now: Now) -> Self {
        Self {
            time: NodeTime {
                safe_ms: stored_ms.map(|ms| difference(ms, now.mono_ms)),
                ..NodeTime::default()
            },
            base_ms: now.base_ms(),
            votes: BTreeMap::new(),
            steady: None,
            judged_ms: now.mono_ms,
        }
    }

    /// The result of the last comparison.
    pub fn time(&self) -> NodeTime {
        self.time
    }

    /// Whether the wall clock has been stepped, so that the peers should be asked at once.
    pub fn has_stepped(&self, now: Now) -> bool {
        self.base_ms.abs_diff(now.base_ms()) > AGREE_MS
    }

    /// Takes a peer's own wall clock, and its safe time if it has one.
    pub fn handle_sample(&mut self, peer: NodeId, wall: Sample, safe_ms: Option<u64>, now: Now) {
        self.watch(now);
        let vote = Vote {
            wall_ms: self.base_ms + wall.ahead_of(now.wall_ms),
            safe_ms: safe_ms.map(|ms| difference(ms, now.mono_ms)),
            at_ms: now.mono_ms,
        };
        self.votes.insert(peer, vote);
    }

    /// Compares the clocks. `peers` is the number of nodes that get a heartbeat in every round. The
    /// silent ones count against a majority, so that a minority cannot confirm itself.
    pub fn evaluate(&mut self, peers: usize, now: Now) {
        self.watch(now);
        self.votes
            .retain(|_, vote| now.mono_ms <= vote.at_ms + VOTE_MS);
        let offsets = self.votes.values().map(|vote| vote.wall_ms - self.base_ms);
        let mut offsets: Vec<_> = offsets.collect();
        self.time.skew_ms = median(&mut offsets);
        let skew_ms = self.time.skew_ms.filter(|_| self.time.is_skewed());
        let skew_ms = skew_ms.unwrap_or(0);
        offsets.push(0);
        let agreeing = offsets.iter().filter(|ms| ms.abs_diff(skew_ms) <= AGREE_MS);
        self.time.is_confirmed = 2 * agreeing.count() > offsets.len().max(peers + 1);
        if self.time.is_confirmed {
            let cluster_ms = self.base_ms + skew_ms;
            self.time.cluster_ms = Some(cluster_ms);
            self.advance_safe_time(cluster_ms, now.mono_ms);
        }
        self.judged_ms = now.mono_ms;
    }

    /// Sets safe time to cluster time, on an operator's command. Returns `false`, and does nothing,
    /// unless cluster time is confirmed.
    pub fn trust(&mut self, now: Now) -> bool {
        let is_confirmed = self.time.is_confirmed && !self.has_stepped(now);
        if is_confirmed {
            self.time.safe_ms = self.time.cluster_ms;
        }
        is_confirmed
    }

    fn advance_safe_time(&mut self, cluster_ms: i64, mono_ms: u64) {
        let steady = self.steady;
        let steady = steady.filter(|(ms, _)| ms.abs_diff(cluster_ms) <= JUMP_MS);
        let (_, since_ms) = *self.steady.insert(steady.unwrap_or((cluster_ms, mono_ms)));
        let earned_ms = mono_ms.saturating_sub(self.judged_ms.max(since_ms + STEADY_MS));
        let mut own_ms = self.time.safe_ms;
        if earned_ms > 0 {
            let gain_ms = (earned_ms * CATCH_UP_RATE) as i64;
            own_ms = own_ms.map(|ms| cluster_ms.min(ms + gain_ms));
        }
        // Every safe time has passed, so the latest is the best. Only a cluster without any has to
        // start from its wall clocks.
        let of_peers = self.votes.values().filter_map(|vote| vote.safe_ms).max();
        let best_ms = own_ms.max(of_peers.map(|ms| ms.min(cluster_ms)));
        self.time.safe_ms = Some(best_ms.unwrap_or(cluster_ms));
    }

    /// Forgets the samples after a step, because the peers may have been stepped too.
    fn watch(&mut self, now: Now) {
        if self.has_stepped(now) {
            self.votes.clear();
        }
        self.base_ms = now.base_ms();
    }
}
