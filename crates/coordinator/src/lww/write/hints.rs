//! Hinted handoff: chooses the nodes that store hints for unreachable replicas.
//!
//! The key's fallback nodes are tried in order. Each takes the hint for one replica as long as
//! other fallbacks remain, so a record that reached no replica is still stored on several machines.
//!
//! Only a record that no node has stored yet must be placed at any cost. For any other record,
//! fewer fallbacks are tried, and those that recently refused a value for lack of space are
//! skipped: nodes tend to fill up together, and each attempt sends the whole record. After that,
//! the replicas that stored the record are asked to keep the hint, because a whole region can be
//! down at once.

use crate::Attempt;
use crate::attempts::{FALLBACKS_FIRST, FallbackList, Replicas};
use crate::client::{Core, Now, OpContext};
use annulet_protocol::ids::NodeId;
use annulet_ring::placement::replicas::Nodes;
use smallvec::SmallVec;

/// The candidate limit for a record that is already stored. If this many are full, most others are
/// too.
const KNOWN_MAX: usize = 4 * FALLBACKS_FIRST;

/// The kind of record that a hint carries, which determines the fallbacks to try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Offered {
    /// A record that no node is known to have stored.
    Alone,
    /// A delete, or a context.
    Delete,
    /// A value.
    Value,
}

/// The candidates for one write's hints, and the replicas that already have a hint stored.
#[derive(Debug, Default)]
pub(super) struct Fallbacks {
    candidates: Vec<Candidate>,
    list: FallbackList,
    /// Replicas for which a hint is stored.
    covered: Nodes,
}

#[derive(Clone, Debug)]
struct Candidate {
    node: NodeId,
    state: CandidateState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum CandidateState {
    /// Not asked yet.
    Fresh,
    /// A hint for this replica is in flight.
    Asked(Attempt, NodeId),
    /// Has stored a hint.
    Holds,
    /// Refused for lack of disk space.
    Full,
    /// Failed for another reason.
    Failed,
}

impl Fallbacks {
    /// Whether a hint for this replica is stored or in flight.
    pub(super) fn covers(&self, replica: NodeId) -> bool {
        let asked = |c: &Candidate| matches!(c.state, CandidateState::Asked(_, o) if o == replica);
        self.covered.contains(&replica) || self.candidates.iter().any(asked)
    }

    /// Whether a hint for this replica is stored.
    pub(super) fn holds_for(&self, replica: NodeId) -> bool {
        self.covered.contains(&replica)
    }

    /// Whether any hint is stored.
    pub(super) fn any_holds(&self) -> bool {
        !self.covered.is_empty()
    }

    /// Whether any hint is in flight.
    pub(super) fn any_asked(&self) -> bool {
        let asked = |c: &Candidate| matches!(c.state, CandidateState::Asked(..));
        self.candidates.iter().any(asked)
    }

    /// Whether this attempt is a hint in flight.
    pub(super) fn expects(&self, node: NodeId, attempt: Attempt) -> bool {
        let expects = |c: &Candidate| {
            c.node == node && matches!(c.state, CandidateState::Asked(a, _) if a == attempt)
        };
        self.candidates.iter().any(expects)
    }

    /// Chooses the node to store a hint for this replica. `None`: no candidate is left, or all are
    /// busy with hints for other replicas.
    pub(super) fn choose(
        &mut self,
        core: &Core,
        now: Now,
        ctx: &OpContext,
        replicas: &Replicas,
        replica: NodeId,
        record: Offered,
    ) -> Option<NodeId> {
        let any = record == Offered::Alone;
        // A full node may still accept a delete, so refusing one counts as a failure.
        let has_failed = |c: &&Candidate| match c.state {
            CandidateState::Failed => true,
            CandidateState::Full => record == Offered::Delete,
            _ => false,
        };
        let offers = any || self.candidates.iter().filter(has_failed).count() < FALLBACKS_FIRST;
        let is_full = |node| record == Offered::Value && core.peers.is_full(node, now.mono_ms);
        loop {
            let fit = |c: &&Candidate| {
                // Another replica qualifies if it has stored the record itself.
                let free = !replicas.has(c.node) || replicas.is_done(c.node);
                c.node != replica && free && !is_full(c.node)
            };
            let of = |state: CandidateState| {
                let mut usable = self.candidates.iter().filter(fit);
                usable.find(|c| c.state == state).map(|c| c.node)
            };
            if let Some(fresh) = of(CandidateState::Fresh).filter(|_| offers) {
                return Some(fresh);
            }
            let holding = of(CandidateState::Holds);
            let further = any || offers && self.candidates.len() < KNOWN_MAX;
            if !further || !self.extend(core, ctx) {
                let others = replicas.iter().map(|other| other.node);
                let others = others.filter(|other| *other != replica && replicas.is_done(*other));
                return holding.or_else(|| self.other_replica(others.filter(|o| !is_full(*o))));
            }
        }
    }

    /// The first of these replicas that has not yet been asked to store a hint.
    fn other_replica(&mut self, mut others: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        let place = |node| self.candidates.iter().position(|c| c.node == node);
        let is_fresh = |at: usize| self.candidates[at].state == CandidateState::Fresh;
        let other = others.find(|other| place(*other).is_none_or(is_fresh))?;
        if place(other).is_none() {
            self.candidates.push(Candidate {
                node: other,
                state: CandidateState::Fresh,
            });
        }
        Some(other)
    }

    /// Adds candidates from the view. Returns `false` if there are no more.
    fn extend(&mut self, core: &Core, ctx: &OpContext) -> bool {
        let known = self.candidates.len();
        let more = self.list.more(core, ctx);
        self.candidates
            .extend(more.into_iter().map(|node| Candidate {
                node,
                state: CandidateState::Fresh,
            }));
        self.candidates.len() > known
    }

    /// Records that `holder` was sent a hint for a replica.
    pub(super) fn asked(&mut self, holder: NodeId, attempt: Attempt, replica: NodeId) {
        self.set(holder, CandidateState::Asked(attempt, replica));
    }

    /// Records that the node stored the hint.
    pub(super) fn holds(&mut self, holder: NodeId) {
        let asked = self.candidates.iter().find(|c| c.node == holder);
        if let Some(CandidateState::Asked(_, replica)) = asked.map(|c| &c.state) {
            self.covered.push(*replica);
        }
        self.set(holder, CandidateState::Holds);
    }

    /// Records that the node has no space for the hint.
    pub(super) fn record_full(&mut self, holder: NodeId) {
        self.set(holder, CandidateState::Full);
    }

    /// Records that the node did not store the hint.
    pub(super) fn failed(&mut self, holder: NodeId) {
        self.set(holder, CandidateState::Failed);
    }

    fn set(&mut self, node: NodeId, state: CandidateState) {
        if let Some(candidate) = self.candidates.iter_mut().find(|c| c.node == node) {
            candidate.state = state;
        }
    }
}

/// Replicas that need a hint.
pub(super) type Missing = SmallVec<NodeId, 3>;
