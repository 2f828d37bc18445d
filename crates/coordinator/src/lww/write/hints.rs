//! Hinted handoff: chooses the nodes that store hints for unreachable replicas.
//!
//! The key's fallback nodes are tried in order. Each takes the hint for one replica as long as
//! other fallbacks remain, so a record that reached no replica is still stored on several machines.
//! Fallbacks are read from the view a few at a time, because the first usually succeeds.
//!
//! Only a record that no node has stored yet must be placed at any cost. For any other record,
//! fewer fallbacks are tried, and those that recently refused a value for lack of space are
//! skipped: nodes tend to fill up together, and each attempt sends the whole record. After that,
//! the replicas that stored the record are asked to keep the hint, because a whole region can be
//! down at once.

use crate::Attempt;
use crate::attempts::Owners;
use crate::client::{Core, Now, OpContext};
use annulet_protocol::ids::NodeId;
use annulet_ring::placement::replicas::Nodes;
use smallvec::SmallVec;

/// Fallbacks that are read off the view at first; four times as many when they are used up.
const FIRST: usize = 8;
/// As many are read off the view at most where those that have no room are passed over: few others
/// have some then.
const KNOWN_MAX: usize = 4 * FIRST;

/// The kind of record that a hint carries, which determines the fallbacks to try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Offered {
    /// A record that nobody is known to have taken.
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
    /// How many candidates were asked for; fewer than that: there are no more.
    wanted: usize,
    /// Owners for which a record is kept.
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
    /// Asked for this owner.
    Asked(Attempt, NodeId),
    /// Keeps the record.
    Holds,
    /// Has no room for it.
    Full,
    /// Does not, for another reason.
    Failed,
}

impl Fallbacks {
    /// Whether a record is kept for this owner, or somebody was asked to.
    pub(super) fn covers(&self, owner: NodeId) -> bool {
        let asked = |c: &Candidate| matches!(c.state, CandidateState::Asked(_, o) if o == owner);
        self.covered.contains(&owner) || self.candidates.iter().any(asked)
    }

    /// Whether a record is kept for this owner.
    pub(super) fn holds_for(&self, owner: NodeId) -> bool {
        self.covered.contains(&owner)
    }

    /// Whether anybody keeps the record.
    pub(super) fn any_holds(&self) -> bool {
        !self.covered.is_empty()
    }

    /// Whether an answer is outstanding.
    pub(super) fn any_asked(&self) -> bool {
        let asked = |c: &Candidate| matches!(c.state, CandidateState::Asked(..));
        self.candidates.iter().any(asked)
    }

    /// Whether this is the answer that somebody was asked for.
    pub(super) fn expects(&self, node: NodeId, attempt: Attempt) -> bool {
        let expects = |c: &Candidate| {
            c.node == node && matches!(c.state, CandidateState::Asked(a, _) if a == attempt)
        };
        self.candidates.iter().any(expects)
    }

    /// Whom to ask to keep the record for this owner. `None`: there is nobody left, or all who are
    /// left were asked for another owner and have not answered yet.
    pub(super) fn choose(
        &mut self,
        core: &Core,
        (now, start): (Now, &OpContext),
        owners: &Owners,
        (owner, record): (NodeId, Offered),
    ) -> Option<NodeId> {
        let any = record == Offered::Alone;
        // Who has no room for a value may take a delete, but few do.
        let has_failed = |c: &&Candidate| match c.state {
            CandidateState::Failed => true,
            CandidateState::Full => record == Offered::Delete,
            _ => false,
        };
        let offers = any || self.candidates.iter().filter(has_failed).count() < FIRST;
        let is_full = |node| record == Offered::Value && core.peers.is_full(node, now.mono_ms);
        loop {
            let fit = |c: &&Candidate| {
                // One of the other owners will do if it has the record itself.
                let free = !owners.has(c.node) || owners.is_done(c.node);
                c.node != owner && free && !is_full(c.node)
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
            if !further || !self.extend(core, start) {
                let others = owners.iter().map(|other| other.node);
                let others = others.filter(|other| *other != owner && owners.is_done(*other));
                return holding.or_else(|| self.other_owner(others.filter(|o| !is_full(*o))));
            }
        }
    }

    /// Who was not asked yet to keep the record for somebody, of owners that have it themselves.
    fn other_owner(&mut self, mut others: impl Iterator<Item = NodeId>) -> Option<NodeId> {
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

    /// Reads more candidates off the view. `false`: there are no more.
    fn extend(&mut self, core: &Core, start: &OpContext) -> bool {
        let known = self.candidates.len();
        if known < self.wanted {
            return false;
        }
        self.wanted = (self.wanted * 4).max(FIRST);
        let home = start.home.unwrap_or(0);
        let found = start
            .owners()
            .fallbacks(&start.view, start.hash, home, self.wanted);
        // Without those that did not answer lately, as long as there are others.
        let mut more: Vec<_> = found.into_iter().skip(known).collect();
        more.sort_by_key(|node| core.peers.is_away(*node));
        self.candidates
            .extend(more.into_iter().map(|node| Candidate {
                node,
                state: CandidateState::Fresh,
            }));
        self.candidates.len() > known
    }

    /// Notes that a holder was asked to keep the record for an owner.
    pub(super) fn asked(&mut self, holder: NodeId, attempt: Attempt, owner: NodeId) {
        self.set(holder, CandidateState::Asked(attempt, owner));
    }

    /// A holder keeps the record.
    pub(super) fn holds(&mut self, holder: NodeId) {
        let asked = self.candidates.iter().find(|c| c.node == holder);
        if let Some(CandidateState::Asked(_, owner)) = asked.map(|c| &c.state) {
            self.covered.push(*owner);
        }
        self.set(holder, CandidateState::Holds);
    }

    /// A holder has no room for the record.
    pub(super) fn is_full(&mut self, holder: NodeId) {
        self.set(holder, CandidateState::Full);
    }

    /// A holder does not keep the record.
    pub(super) fn failed(&mut self, holder: NodeId) {
        self.set(holder, CandidateState::Failed);
    }

    fn set(&mut self, node: NodeId, state: CandidateState) {
        if let Some(candidate) = self.candidates.iter_mut().find(|c| c.node == node) {
            candidate.state = state;
        }
    }
}

/// Owners that a record is to be kept for.
pub(super) type Missing = SmallVec<[NodeId; 3]>;
