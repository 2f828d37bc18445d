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
use crate::attempts::{FALLBACKS_FIRST, ReplicaState};
use crate::client::{Core, Now};
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Read};

/// The largest value that every replica returns. Only one replica returns a larger value.
pub(crate) const DIGEST_BYTES: u32 = 4_096;

impl<S: Replies> Reading<S> {
    pub(super) fn is_available(&self) -> bool {
        self.ctx.level == Level::Available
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
        let open = fallbacks.filter(|node| self.replicas.counts(*node)).count();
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
        let counts = |node| self.replicas.counts(node);
        match self.phase {
            Phase::Ask if self.widened && !self.completed => true,
            Phase::Ask if !self.is_available() || self.completed => self.quorum.wants(node, counts),
            Phase::Ask if self.owned.contains(&node) => {
                self.quorum.wants(node, counts) || self.all_replicas_missing()
            }
            Phase::Ask => self.fallbacks().filter(|node| counts(*node)).count() < self.missing(),
            Phase::Fetch => !self.replicas.any_counts(),
            Phase::Repair => self.repair.as_ref().is_some_and(|repair| {
                let held = |node| repair.holders.contains(&node) || counts(node);
                repair.stale.contains(&node) || !self.completed && repair.hold.wants(node, held)
            }),
            Phase::Over => false,
        }
    }

    /// Builds the read request for this node.
    pub(super) fn question(&mut self, node: NodeId) -> Read {
        let bucket = self.ctx.bucket().number;
        let read = Read {
            hinted: !self.owned.contains(&node),
            ..Read::new(bucket, self.ctx.key.clone())
        };
        if self.phase == Phase::Ask && self.head_only {
            return Read {
                head_only: true,
                with_length: self.ctx.wants_length,
                ..read
            };
        }
        let whole = self.phase == Phase::Fetch
            || !self
                .asked_whole
                .iter()
                .any(|asked| self.replicas.counts(*asked));
        if whole {
            self.asked_whole.push(node);
            return Read {
                value_bytes_max: self.ctx.read_bytes_max,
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
        if self.ctx.read_bytes_max.is_none() || !self.asked_whole.contains(&node) {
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
    pub(super) fn extend_fallbacks(&mut self, core: &Core, now: Now) {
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
        let needed = if beyond {
            FALLBACKS_FIRST
        } else {
            self.missing()
        };
        let usable = self
            .fallbacks()
            .filter(|node| !self.replicas.is(*node, lost));
        if usable.count() >= needed {
            return;
        }
        let mut more = self.fallback_list.more(core, &self.ctx);
        more.retain(|node| !self.owned.contains(node));
        self.replicas
            .add(core, now, &self.ctx, more.iter().copied());
        self.order.extend(more);
    }

    /// The number of replicas that have failed or are slow.
    fn missing(&self) -> usize {
        let owned = self.owned.iter();
        owned
            .filter(|node| self.replicas.is_missing(**node))
            .count()
    }

    /// Whether none of the current replicas responds.
    fn all_replicas_missing(&self) -> bool {
        !self
            .quorum
            .is_possible(|node| self.replicas.is_missing(node))
    }

    fn fallbacks(&self) -> impl Iterator<Item = NodeId> + Clone + '_ {
        let others = self.order.iter().copied();
        others.filter(|node| !self.owned.contains(node))
    }
}
