//! Ends an operation that the reachable replicas have refused, without waiting for the others.
//!
//! Retrying an unreachable replica hides a short outage. It gains nothing once the other replicas
//! have given a refusal that this one would repeat, and it would hide that refusal's message.

use super::{Replica, ReplicaState, Replicas};
use crate::client::Core;
use crate::{Error, ErrorKind, SendFailure};
use annulet_protocol::message::RefusalKind;

/// How long a refused operation waits for a replica that is known to be down. A failed connection
/// within that time still shows that a write was not applied.
pub(super) const REFUSED_WAIT_MS: u64 = 50;

/// How much a definite refusal says about the other replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// They would refuse the request too.
    Request,
    /// The cause may be the node's own, such as its disk or its certificate.
    Node,
}

impl Scope {
    /// `None` if a retry, a newer view or another replica may help.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn of_refusal(kind: RefusalKind) -> Option<Self> {
        match kind {
            RefusalKind::Quota
            | RefusalKind::Forbidden
            | RefusalKind::TooLarge
            | RefusalKind::WrongMode
            | RefusalKind::Conflict => Some(Self::Request),
            RefusalKind::Full => Some(Self::Node),
            RefusalKind::StaleEpoch
            | RefusalKind::NotReplica
            | RefusalKind::UnknownBucket
            | RefusalKind::Behind
            | RefusalKind::Overloaded
            | RefusalKind::Stopping
            | RefusalKind::TooLate
            | RefusalKind::SkewedClock
            | RefusalKind::BadChecksum
            | RefusalKind::Corrupt
            | RefusalKind::Contradiction
            | RefusalKind::Closed
            | RefusalKind::Unreachable
            | RefusalKind::Unsupported
            | RefusalKind::Other => None,
        }
    }

    pub(super) fn of_failure(failure: &SendFailure) -> Option<Self> {
        let SendFailure::Rejected(error, _) = failure else {
            return None;
        };
        let is_definite = matches!(
            error.kind(),
            ErrorKind::Unauthorized | ErrorKind::InvalidInput
        );
        is_definite.then_some(Self::Node)
    }
}

impl Replicas {
    /// Whether definite refusals decide the operation, so that no outstanding reply is awaited.
    pub fn is_refused(&self) -> bool {
        self.is_refused_without(|replica| match replica.state {
            ReplicaState::InFlight { overdue, .. } => overdue,
            ReplicaState::Lost => replica.is_unreachable,
            ReplicaState::Idle | ReplicaState::Waiting { .. } | ReplicaState::Done => false,
        })
    }

    /// Whether they decide it even if the replicas that were not asked are counted, because those
    /// are known to be down.
    pub fn is_refused_by_all_reachable(&self, core: &Core) -> bool {
        let mut unasked = self.list.iter().filter(|replica| replica.tries == 0);
        unasked.all(|replica| core.peers.is_down(replica.node))
            && self.is_refused()
            && self.outweighs(self.list.iter())
    }

    /// Whether any replica has refused the operation definitely.
    pub fn has_refusal(&self) -> bool {
        self.list.iter().any(|replica| replica.refusal().is_some())
    }

    /// Whether a replica has refused the operation for a quota. A fallback might accept it, because
    /// only a group's replicas know its size.
    pub fn has_quota_refusal(&self) -> bool {
        let refuses = |replica: &Replica| replica.refusal() == Some(Scope::Request);
        self.is_over_quota() && self.list.iter().any(refuses)
    }

    /// Whether the refusals explain a failure better than the unreachable replicas do.
    pub(super) fn is_refusal_the_cause(&self) -> bool {
        self.is_refused_without(|replica| replica.is_unreachable)
    }

    /// Why a reachable replica is unavailable, which says more than the silence of the others.
    pub(super) fn reason(&self) -> Option<&Error> {
        let refuses = |replica: &Replica| {
            let is_reachable = !replica.is_unreachable && !replica.is_recovering;
            replica.absent && is_reachable && replica.state != ReplicaState::Done
        };
        let error = self.error.as_ref()?;
        (error.kind() == ErrorKind::Unavailable && self.list.iter().any(refuses)).then_some(error)
    }

    /// Stops retrying the replicas that are down, if all others have refused.
    pub(super) fn abandon_after_refusals(&mut self, core: &Core) {
        let is_down = |replica: &Replica| match replica.state {
            // A single failure may only mean that an idle connection had closed.
            ReplicaState::Waiting { .. } => replica.is_unreachable && replica.tries > 1,
            ReplicaState::Lost => replica.is_unreachable,
            ReplicaState::InFlight { .. } => core.peers.is_down(replica.node),
            ReplicaState::Idle | ReplicaState::Done => false,
        };
        self.is_refusing = self.is_refused_without(is_down);
        if !self.is_refusing {
            return;
        }
        for replica in &mut self.list {
            if matches!(replica.state, ReplicaState::Waiting { .. }) {
                replica.state = ReplicaState::Lost;
            }
        }
    }

    /// Whether every replica that was asked has refused or is down, and enough have refused.
    fn is_refused_without(&self, is_down: impl Fn(&Replica) -> bool) -> bool {
        let asked = || self.list.iter().filter(|replica| replica.tries > 0);
        asked().all(|replica| replica.refusal().is_some() || is_down(replica))
            && self.outweighs(asked())
    }

    /// Whether most of these replicas have refused, or half if the request itself is the cause.
    fn outweighs<'a>(&self, replicas: impl Iterator<Item = &'a Replica>) -> bool {
        let scopes = || self.list.iter().filter_map(Replica::refusal);
        let breaks_tie = scopes().any(|scope| scope == Scope::Request);
        2 * scopes().count() + usize::from(breaks_tie) > replicas.count()
    }
}

impl Replica {
    fn refusal(&self) -> Option<Scope> {
        self.refused.filter(|_| self.state == ReplicaState::Lost)
    }
}

#[cfg(test)]
mod tests;
