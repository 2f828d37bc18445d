//! One round of CASPaxos: the state it starts from, its proposal, and the replicas that accepted
//! it.
//!
//! Source: Rystsov, "CASPaxos", arXiv 1802.07000, with its one-round-trip optimisation. This module
//! makes the decisions. The coordinator handles messages, timers and retries.

use super::increment::parse_counter;
use super::proposer::Reservation;
use super::votes::Votes;
use crate::client::Core;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::{NodeId, OpId};
use annulet_protocol::record::Kind;
use annulet_protocol::register::message::Accept;
use annulet_protocol::register::{Change, Changed, NewValue, Register, Turn, Verdict};
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::quorum::Quorum;
use bytes::Bytes;

/// Longer values are not sent to replicas that already hold them.
pub const SHIPPED_BYTES_MAX: usize = 4_096;

/// The accepted state that a round applies its change to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Basis {
    /// The ballot under which it was accepted; zero if none.
    pub ballot: Ballot,
    /// The register.
    pub register: Register,
    /// The replicas known to hold it; `None`: an unspecified quorum.
    pub holders: Option<Nodes>,
    /// Its value, if known.
    pub value: Option<Bytes>,
    /// The counter that a reservation remembers in place of the value.
    reserved_counter: Option<i64>,
}

impl Basis {
    /// The register with the highest ballot in a quorum of promises.
    pub fn of(votes: &Votes, bucket_key: (u32, &[u8])) -> Self {
        let (bucket, key) = bucket_key;
        let register = votes.highest().and_then(|shown| shown.register());
        Self {
            ballot: votes.accepted(),
            register: register.unwrap_or_else(|| Register::unwritten(bucket, key)),
            holders: Some(votes.holders()),
            value: votes.value().cloned(),
            reserved_counter: None,
        }
    }

    /// The basis of a round under a reserved ballot.
    pub fn reserved(reservation: &Reservation) -> Self {
        Self {
            ballot: reservation.ballot,
            register: reservation.register.clone(),
            holders: None,
            value: None,
            reserved_counter: reservation.counter,
        }
    }

    /// The value as a counter. `None`: it is unknown or is not a number.
    pub(super) fn counter(&self) -> Option<i64> {
        let value = self.value.as_deref();
        value.and_then(parse_counter).or(self.reserved_counter)
    }

    /// The value, if known. A tombstone's is empty.
    fn known(&self) -> Option<Bytes> {
        match self.register.head.kind {
            Kind::Tombstone => Some(Bytes::new()),
            Kind::Value => self.value.clone(),
        }
    }
}

/// The first and last ballots under which one write may have been accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tried {
    /// The first.
    pub first: Ballot,
    /// The last.
    pub last: Ballot,
}

impl Tried {
    /// Whether these rounds had no effect and never will, given the `register` committed at
    /// `ballot`. It must be committed, not just proposed: a quorum that missed a proposal could
    /// still build on one replica's acceptance of these rounds.
    pub fn came_to_nothing(&self, op: &OpId, ballot: Ballot, register: &Register) -> bool {
        let absent = register.log.find(op).is_none();
        ballot > self.last && absent && register.log.is_complete_since(self.first)
    }
}

/// The new register state that a round asks the replicas to accept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The round's ballot.
    pub ballot: Ballot,
    /// The ballot that it reserves.
    pub next: Ballot,
    /// The register.
    pub register: Register,
    /// The value; `None`: the basis's value, which the client does not have.
    pub value: Option<Bytes>,
    /// The basis's ballot and holders, if its value is unchanged.
    kept: Option<(Ballot, Option<Nodes>)>,
    /// The operation's outcome if this proposal commits.
    pub verdict: Verdict,
    /// Whether this proposal applies the operation's change.
    pub carries: bool,
}

impl Proposal {
    /// Applies `change` to the basis.
    pub fn new(core: &Core, at: (u32, &[u8]), basis: &Basis, turn: &Turn, change: &Change) -> Self {
        let Changed {
            register,
            value,
            verdict,
        } = if fault!(core, ConditionFirst) {
            basis.register.first_time(at, turn, change)
        } else {
            basis.register.change(at, turn, change)
        };
        let (value, kept) = match value {
            NewValue::Is(value) => (Some(value), None),
            NewValue::Kept => (basis.known(), Some((basis.ballot, basis.holders.clone()))),
        };
        let carries = register
            .log
            .find(&turn.op)
            .is_some_and(|e| e.at == turn.ballot);
        Self {
            ballot: turn.ballot,
            next: turn.ballot.next(turn.ballot.proposer),
            register,
            value,
            kept,
            verdict,
            carries: carries && change.is_write(),
        }
    }

    /// Whether a quorum can accept it without a fetch of the value.
    pub fn can_be_accepted(&self, quorum: &Quorum) -> bool {
        self.value.is_some() || quorum.is_met(|node| self.is_held_by(node))
    }

    /// Notes the value, once it was fetched.
    pub fn complete(&mut self, value: Bytes) {
        self.value.get_or_insert(value);
    }

    /// Records that a replica does not hold the value after all.
    pub fn record_lacking(&mut self, node: NodeId, replicas: impl Iterator<Item = NodeId>) {
        if let Some((_, holders)) = &mut self.kept {
            let held = holders.take().unwrap_or_else(|| replicas.collect());
            *holders = Some(held.into_iter().filter(|holder| *holder != node).collect());
        }
    }

    fn is_held_by(&self, node: NodeId) -> bool {
        let holders = self.kept.as_ref().map(|(_, holders)| holders);
        holders.is_some_and(|holders| holders.as_ref().is_none_or(|h| h.contains(&node)))
    }

    /// The accept request for a replica. `None`: it needs the value, which the client lacks.
    pub fn message(&self, bucket: u32, key: &Bytes, node: NodeId) -> Option<Accept> {
        let accept = |value, held| Accept {
            bucket,
            key: key.clone(),
            ballot: self.ballot,
            next: Some(self.next),
            head: self.register.head,
            log: self.register.log.clone(),
            value,
            held,
        };
        let long = self.register.head.length as usize > SHIPPED_BYTES_MAX;
        match (&self.value, &self.kept) {
            (Some(value), kept) if !long || kept.is_none() || !self.is_held_by(node) => {
                Some(accept(value.clone(), None))
            }
            (_, Some((ballot, _))) if self.is_held_by(node) => {
                Some(accept(Bytes::new(), Some(*ballot)))
            }
            (Some(_), _) | (None, _) => None,
        }
    }

    /// The reservation that the client holds once a quorum has accepted this.
    pub fn reservation(&self, epoch: u64) -> Reservation {
        Reservation {
            epoch,
            ballot: self.ballot,
            next: self.next,
            register: self.register.clone(),
            counter: self.value.as_deref().and_then(parse_counter),
        }
    }
}
