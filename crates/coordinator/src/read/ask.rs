//! The first phase of a read: which nodes to ask, what to ask them for, and when enough have
//! responded.
//!
//! One replica is asked for the whole record. The others return the value only if it is small, and
//! otherwise just the record header. At level `available`, a fallback is asked for each replica
//! that does not respond, because it may hold a hint for that replica.
//!
//! A node that is still becoming a replica is asked only if no current replica responds. It may not
//! have received any data yet, so a key that is absent there does not count as an answer.

use super::replies::Replies;
use super::{Phase, Reading};
use crate::attempts::ReplicaState;
use crate::client::{Core, Now};
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Read};

/// The largest value that every replica returns. Only one replica returns a larger value.
pub(crate) const DIGEST_BYTES: u32 = 4_096;
/// The initial number of fallback candidates. It quadruples whenever they run out.
const FALLBACKS: usize = 8;

impl<S: Replies> Reading<S> {
    pub(super) fn is_available(&self) -> bool {
        self.start.level == Level::Available
    }

    /// Whether enough have answered for the level.
    pub(super) fn is_answered(&self) -> bool {
        let replica_answered = self.quorum.is_met(|node| self.seen.has(node));
        if !self.is_available() || self.completed {
            return replica_answered;
        }
        let missing = self.missing();
        if missing == 0 {
            return replica_answered;
        }
        let fallbacks = self.fallbacks();
        let answered = fallbacks
            .clone()
            .filter(|node| self.seen.has(*node))
            .count();
        let open = fallbacks.filter(|node| self.counts(*node)).count();
        let has_reply = answered > 0 || !self.seen.is_absent();
        let by_others = self.all_replicas_missing() && has_reply && !self.awaits_incoming_replica();
        (replica_answered || by_others) && answered >= missing.min(open)
    }

    /// Whether an incoming replica may still reply with data that it has already received.
    fn awaits_incoming_replica(&self) -> bool {
        let may_answer = |state| {
            use ReplicaState::{Idle, InFlight};
            matches!(state, Idle | InFlight { slow: false, .. })
        };
        let mut owned = self.owned.iter();
        owned.any(|node| self.replicas.is(*node, may_answer))
    }

    /// Whether the replies are older than the session allows, so that all replicas must be asked.
    pub(super) fn widens(&self) -> bool {
        !self.widened && !self.completed && !self.seen.meets_floor()
    }

    /// Whether a widened read has reached the session's floor. Always true of other reads.
    pub(super) fn is_enough(&self) -> bool {
        !self.widened || self.completed || self.seen.meets_floor()
    }

    /// Whether this node's answer is wanted now.
    pub(super) fn wants(&self, node: NodeId) -> bool {
        let counts = |node| self.counts(node);
        match self.phase {
            Phase::Ask if self.widened && !self.completed => true,
            Phase::Ask if !self.is_available() || self.completed => self.quorum.wants(node, counts),
            Phase::Ask if self.owned.contains(&node) => {
                self.quorum.wants(node, counts) || self.all_replicas_missing()
            }
            Phase::Ask => self.fallbacks().filter(|node| counts(*node)).count() < self.missing(),
            Phase::Fetch => {
                let sources = &self.sources;
                sources.contains(&node) && !sources.iter().any(|source| counts(*source))
            }
            Phase::Repair => self.repair.as_ref().is_some_and(|repair| {
                let held = |node| repair.holders.contains(&node) || counts(node);
                repair.stale.contains(&node) || !self.completed && repair.hold.wants(node, held)
            }),
            Phase::Over => false,
        }
    }

    /// Builds the read request for this node.
    pub(super) fn question(&mut self, node: NodeId) -> Read {
        let bucket = self.start.bucket().number;
        let read = Read {
            hinted: !self.owned.contains(&node),
            ..Read::new(bucket, self.start.key.clone())
        };
        if self.phase == Phase::Ask && self.head_only {
            return Read {
                head_only: true,
                with_length: self.start.wants_length,
                ..read
            };
        }
        let whole =
            self.phase == Phase::Fetch || !self.asked_whole.iter().any(|asked| self.counts(*asked));
        if whole {
            self.asked_whole.push(node);
            return Read {
                value_bytes_max: self.start.read_bytes_max,
                ..read
            };
        }
        Read {
            value_bytes_max: Some(DIGEST_BYTES),
            ..read
        }
    }

    /// Whether a replica withheld a value that the read needs, because of the read's size limit.
    pub(super) fn is_over_limit(
        &self,
        core: &Core,
        now: Now,
        node: NodeId,
        answer: &Answer,
    ) -> bool {
        if self.start.read_bytes_max.is_none() || !self.asked_whole.contains(&node) {
            return false;
        }
        match answer {
            // An expired value is fetched only for read repair.
            Answer::FoundHead(head) => {
                self.phase == Phase::Fetch || head.is_live(core.judged_ms(now))
            }
            Answer::Siblings(found) => found.bare,
            _ => false,
        }
    }

    /// Adds fallback candidates if more replicas are missing than there are usable fallbacks.
    pub(super) fn extend_fallbacks(&mut self, core: &Core) {
        let beyond = self.is_available() || self.widened;
        if !beyond || self.phase != Phase::Ask || self.completed {
            return;
        }
        let lost = |state| state == ReplicaState::Lost;
        let settled = |state| matches!(state, ReplicaState::Done | ReplicaState::Lost);
        // A session's write may exist only as a hint on a fallback.
        let beyond = self.widened
            && self
                .owned
                .iter()
                .all(|node| self.replicas.is(*node, settled));
        let needed = if beyond { FALLBACKS } else { self.missing() };
        let usable = self
            .fallbacks()
            .filter(|node| !self.replicas.is(*node, lost));
        let known = self.fallbacks().count();
        // The view returned fewer than requested, so there are no more.
        let exhausted = known < self.fallbacks_wanted.min(self.start.view.members.len());
        if usable.count() >= needed || exhausted {
            return;
        }
        self.fallbacks_wanted = (self.fallbacks_wanted * 4).max(FALLBACKS);
        let view = &self.start.view;
        let hash = self.start.hash;
        let home = self.start.home.unwrap_or(0);
        let most = self.fallbacks_wanted;
        let found = self.start.replicas().fallbacks(view, hash, home, most);
        let found = found.into_iter().filter(|node| !self.owned.contains(node));
        let mut more: Vec<_> = found.skip(known).collect();
        more.sort_by_key(|node| core.peers.is_down(*node));
        self.replicas.add(more.iter().copied());
        self.order.extend(more);
    }

    /// Asks another replica in place of each that has exceeded the hedging delay.
    pub(super) fn hedge(&mut self, core: &mut Core, now: Now) {
        if self.next_hedge_ms().is_none_or(|at_ms| at_ms > now.mono_ms) {
            return;
        }
        let idle = |node: &NodeId| self.replicas.is(*node, |state| state == ReplicaState::Idle);
        // Only a replica that counts towards the quorum is a substitute.
        let counted = |node: &&NodeId| self.quorum.wants(**node, |_| false);
        let another = self.order.iter().filter(counted).any(idle);
        if another && core.hedging.spend(now.mono_ms) {
            core.counts.hedges += 1;
            let late = |since_ms: u64, delay_ms: u64| since_ms + delay_ms <= now.mono_ms;
            if let Some(delay_ms) = self.hedge_after_ms {
                self.replicas
                    .mark_slow_if(|since_ms| late(since_ms, delay_ms));
            }
        }
        // Hedge only once. Longer delays are handled by `SLOW_MS`.
        self.hedge_after_ms = None;
    }

    /// When to hedge.
    pub(super) fn next_hedge_ms(&self) -> Option<u64> {
        let delay_ms = self.hedge_after_ms?;
        let asks = matches!(self.phase, Phase::Ask | Phase::Fetch) && !self.completed;
        let first_ms = self.replicas.first_sent_ms().filter(|_| asks)?;
        Some(first_ms + delay_ms)
    }

    /// Sets the hedging delay from the usual latency of the replicas asked first.
    pub(super) fn learn_delay(&mut self, core: &Core) {
        let most = self.replicas.set_suspect_after(core, &self.start);
        let farthest = self.replicas.farthest(core);
        self.hedge_after_ms = core.hedging.delay_ms(farthest, most);
    }

    /// Whether a node has replied, or is in flight and not slow.
    pub(super) fn counts(&self, node: NodeId) -> bool {
        self.replicas.is(node, |state| match state {
            ReplicaState::Done => true,
            ReplicaState::InFlight { slow, .. } => !slow,
            ReplicaState::Idle | ReplicaState::Waiting { .. } | ReplicaState::Lost => false,
        })
    }

    /// The number of replicas that have failed or are slow.
    fn missing(&self) -> usize {
        let owned = self.owned.iter();
        owned.filter(|node| self.is_missing(**node)).count()
    }

    fn is_missing(&self, node: NodeId) -> bool {
        self.replicas.is(node, |state| match state {
            ReplicaState::Lost | ReplicaState::Waiting { .. } => true,
            ReplicaState::InFlight { slow, .. } => slow,
            ReplicaState::Idle | ReplicaState::Done => false,
        })
    }

    /// Whether none of the current replicas responds.
    fn all_replicas_missing(&self) -> bool {
        !self.quorum.is_possible(|node| self.is_missing(node))
    }

    fn fallbacks(&self) -> impl Iterator<Item = NodeId> + Clone + '_ {
        let others = self.order.iter().copied();
        others.filter(|node| !self.owned.contains(node))
    }
}
