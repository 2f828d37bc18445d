//! A client's estimate of cluster time.
//!
//! The estimate starts as the machine's clock. One node that agrees confirms it, and it takes two
//! to change it. While it is in doubt, the client must ask more nodes before it uses it.

use super::{AGREE_MS, Now, Sample, median};
use crate::ids::NodeId;
use smallvec::SmallVec;

/// The number of nodes whose latest samples are kept.
const VOTES_MAX: usize = 9;
/// How long a sample counts, in milliseconds.
const VOTE_MS: u64 = 10_000;
/// Smaller differences and steps are ignored, in milliseconds. Timestamps of different clients that
/// are this close together do not show which write came first.
pub const CLOSE_MS: u64 = 25;

/// How far the estimate can be trusted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Confidence {
    /// No second clock has confirmed it yet.
    #[default]
    Unchecked,
    /// No second clock confirmed it in time, so it follows the node that answered last.
    OneNode,
    /// At least two clocks agree on it, or the cluster has one node.
    Confirmed,
}

/// A client's estimate of cluster time, from the times in nodes' replies.
#[derive(Clone, Debug, Default)]
pub struct ClientTime {
    /// [`Now::base_ms`] when it was last read.
    base_ms: Option<i64>,
    /// The estimate minus the wall clock.
    correction_ms: i64,
    confidence: Confidence,
    /// Whether the estimate has ever been confirmed, and so is better than a new wall time.
    was_confirmed: bool,
    /// When the last step was noticed, by the monotonic clock.
    stepped_ms: u64,
    /// When the last sample arrived, by the monotonic clock.
    sampled_ms: u64,
    /// The oldest first.
    votes: SmallVec<Vote, VOTES_MAX>,
    is_single_node: bool,
}

#[derive(Clone, Copy, Debug)]
struct Vote {
    node: NodeId,
    /// The node's clock minus the wall clock.
    correction_ms: i64,
    at_ms: u64,
}

impl ClientTime {
    /// Cluster time, in milliseconds since the Unix epoch.
    pub fn now_ms(&self, now: Now) -> u64 {
        let followed = self.votes.last();
        let followed = followed.filter(|_| self.confidence == Confidence::OneNode);
        let correction_ms = followed.map_or(self.correction_ms, |vote| vote.correction_ms);
        let is_bridged = self.was_confirmed || followed.is_some();
        let step_ms = if is_bridged { self.step_ms(now) } else { 0 };
        now.wall_ms.saturating_add_signed(correction_ms - step_ms)
    }

    /// How far [`Self::now_ms`] can be trusted.
    pub fn confidence(&mut self, now: Now) -> Confidence {
        self.watch(now);
        self.confidence
    }

    /// Cluster time, if it is confirmed.
    pub fn confirmed_ms(&mut self, now: Now) -> Option<u64> {
        (self.confidence(now) == Confidence::Confirmed).then(|| self.now_ms(now))
    }

    /// Takes the members of a new view.
    pub fn handle_members(&mut self, count: usize, is_member: impl Fn(NodeId) -> bool) {
        self.is_single_node = count == 1;
        self.votes.retain(|vote| is_member(vote.node));
    }

    /// Takes the time that came with the first view. Its node is unknown and must not vote twice,
    /// so it can only confirm.
    pub fn handle_first(&mut self, sample: Sample, now: Now) {
        self.watch(now);
        self.sampled_ms = now.mono_ms;
        let ahead_ms = sample.ahead_of(now.wall_ms);
        if self.is_single_node || ahead_ms.unsigned_abs() <= CLOSE_MS {
            self.confirm(if self.is_single_node { ahead_ms } else { 0 });
        }
    }

    /// Takes the time in a node's reply.
    pub fn handle_sample(&mut self, node: NodeId, sample: Sample, now: Now) {
        self.watch(now);
        // The reply may have waited out a suspension, which its round trip does not include.
        if now.mono_ms.saturating_sub(sample.took_ms) < self.stepped_ms {
            return;
        }
        self.sampled_ms = now.mono_ms;
        // A machine's clock that is right is more precise than any correction.
        let is_small = self.correction_ms.unsigned_abs() <= CLOSE_MS;
        let expected_ms = if is_small { 0 } else { self.correction_ms };
        let ahead_ms = sample.ahead_of(now.wall_ms.saturating_add_signed(expected_ms));
        self.votes
            .retain(|vote| vote.node != node && now.mono_ms <= vote.at_ms + VOTE_MS);
        if self.votes.len() == VOTES_MAX {
            self.votes.remove(0);
        }
        self.votes.push(Vote {
            node,
            correction_ms: expected_ms + ahead_ms,
            at_ms: now.mono_ms,
        });
        self.count_votes();
    }

    /// Gives up waiting for a second node.
    pub fn stop_waiting(&mut self, now: Now) {
        if self.confidence(now) == Confidence::Unchecked {
            self.confidence = Confidence::OneNode;
            self.count_votes();
        }
    }

    /// Whether any node's time is known.
    pub fn has_sample(&self) -> bool {
        !self.votes.is_empty()
    }

    fn count_votes(&mut self) {
        let offset = |vote: &Vote| vote.correction_ms - self.correction_ms;
        let mut offsets: SmallVec<i64, VOTES_MAX> = self.votes.iter().map(offset).collect();
        let median = median(&mut offsets);
        let agree = |a: i64, b: i64| a.abs_diff(b) <= AGREE_MS;
        let change_ms = match (&offsets[..], self.confidence) {
            (&[only], _) if self.is_single_node => Some(only),
            (&[only], Confidence::OneNode) => agree(only, 0).then_some(only),
            (&[only], _) => (only.unsigned_abs() <= CLOSE_MS).then_some(0),
            _ => median.filter(|median| {
                let clocks = offsets.iter().chain(&[0]);
                clocks.filter(|ms| agree(**ms, *median)).count() >= 2
            }),
        };
        if let Some(change_ms) = change_ms {
            self.confirm(self.correction_ms + change_ms);
        }
    }

    fn confirm(&mut self, correction_ms: i64) {
        self.correction_ms = correction_ms;
        self.confidence = Confidence::Confirmed;
        self.was_confirmed = true;
    }

    /// Starts to doubt the estimate after a step, which looks the same as a suspension, and when it
    /// overrules the machine's clock with samples that are too old.
    fn watch(&mut self, now: Now) {
        let step_ms = self.step_ms(now);
        self.base_ms = Some(now.base_ms());
        let is_outdated = self.confidence == Confidence::Confirmed
            && self.correction_ms.unsigned_abs() > AGREE_MS
            && now.mono_ms > self.sampled_ms + VOTE_MS;
        if step_ms != 0 {
            self.stepped_ms = now.mono_ms;
            self.correction_ms -= if self.was_confirmed { step_ms } else { 0 };
        }
        if step_ms != 0 || is_outdated {
            self.confidence = Confidence::Unchecked;
            self.votes.clear();
        }
    }

    /// How far the wall clock has been stepped since it was last read.
    fn step_ms(&self, now: Now) -> i64 {
        let step_ms = self.base_ms.map(|base_ms| now.base_ms() - base_ms);
        step_ms
            .filter(|ms| ms.unsigned_abs() > CLOSE_MS)
            .unwrap_or(0)
    }
}
