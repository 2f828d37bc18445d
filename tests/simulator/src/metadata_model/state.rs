//! The state of the model.

use annulet_protocol::ballot::Ballot;
use annulet_replica::acceptor::{Accepted, Acceptor};
use xxhash_rust::xxh3::xxh3_128;

/// The maximum number of nodes.
pub(super) const NODES_MAX: usize = 5;
/// The maximum number of proposals.
pub(super) const PROPOSALS_MAX: usize = 4;
/// The maximum number of recoveries.
pub(super) const RECOVERIES_MAX: usize = 2;

/// The status of a node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Life {
    #[default]
    Up,
    /// It has crashed, and its disk is intact.
    Dead,
    /// It left, and its disk is gone. The model keeps its log to know which records it held.
    Left,
    /// It stopped with an error, because its log has diverged from the others'.
    Stopped,
}

/// A node. All of its state is durable.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Node {
    /// The newest record that it holds.
    pub(super) newest: u8,
    /// The record that it serves under.
    pub(super) acts: u8,
    /// Its votes on the successor of the newest record.
    pub(super) promised: u8,
    pub(super) accepted: u8,
    pub(super) value: u8,
    /// The generation for which it was fenced.
    pub(super) sealed: u8,
    pub(super) life: Life,
}

/// The progress of a proposal.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Waiting,
    Preparing,
    Accepting,
    /// It has finished. Its messages may still arrive.
    Over,
}

/// A proposal.
#[derive(Clone, Copy, Default)]
pub(super) struct Proposal {
    pub(super) phase: Phase,
    /// The highest accepted ballot that the promises reported.
    pub(super) ballot: u8,
    /// The record accepted at that ballot; in the accept phase, the proposed record.
    pub(super) value: u8,
    /// The nodes whose replies have arrived in this phase.
    pub(super) answered: u8,
    /// The nodes that have accepted, until the record is decided.
    pub(super) granted: u8,
}

/// The progress of a recovery.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum RecoveryPhase {
    #[default]
    Asking,
    /// Its record is written.
    Written,
    /// The replies came from diverged logs, which was reported to the operator.
    Shown,
}

/// A recovery.
#[derive(Clone, Copy, Default)]
pub(super) struct Recovery {
    pub(super) course: RecoveryPhase,
    pub(super) generation: u8,
    /// The nodes that replied.
    pub(super) asked: u8,
    /// The newest record in the replies, and the successor that was accepted for it.
    pub(super) newest: u8,
    pub(super) ballot: u8,
    pub(super) value: u8,
    /// The voters of its record.
    pub(super) voters: u8,
    /// Every live node has replied.
    pub(super) full: bool,
}

/// The state of all nodes, proposals and recoveries.
#[derive(Clone, Copy, Default)]
pub(super) struct State {
    pub(super) nodes: [Node; NODES_MAX],
    pub(super) proposals: [Proposal; PROPOSALS_MAX],
    pub(super) recoveries: [Recovery; RECOVERIES_MAX],
    /// Records that a majority accepted at one ballot.
    pub(super) decided: u8,
    pub(super) deaths: u8,
    pub(super) forgotten: bool,
    /// The rule that a step broke.
    pub(super) broken: Option<&'static str>,
}

impl Node {
    /// The node's votes as an acceptor.
    pub(super) fn acceptor(&self) -> Acceptor<u8> {
        let accepted = (self.accepted > 0).then(|| Accepted {
            ballot: ballot(self.accepted),
            value: self.value,
            next: None,
        });
        Acceptor::new(ballot(self.promised), accepted)
    }

    /// Stores the new state of the acceptor.
    pub(super) fn become_acceptor(&mut self, acceptor: &Acceptor<u8>) {
        let accepted = acceptor.accepted();
        self.promised = number(acceptor.promised());
        self.accepted = accepted.map_or(0, |accepted| number(accepted.ballot));
        self.value = accepted.map_or(0, |accepted| accepted.value);
    }
}

/// The ballot with this number. No two proposals share a ballot.
pub(super) fn ballot(number: u8) -> Ballot {
    Ballot {
        number: u64::from(number),
        ..Ballot::default()
    }
}

fn number(ballot: Ballot) -> u8 {
    u8::try_from(ballot.number).expect("ballots fit in a byte")
}

impl State {
    /// The nodes that satisfy a predicate, as bits.
    pub(super) fn nodes_where(&self, is: impl Fn(&Node) -> bool) -> u8 {
        let nodes = (0..).zip(&self.nodes).filter(|(_, node)| is(node));
        nodes.fold(0, |set, (at, _): (u8, _)| set | 1 << at)
    }

    /// A hash that identifies the state.
    pub(super) fn key(&self) -> u128 {
        const NODE_BYTES: usize = 7;
        const PROPOSAL_BYTES: usize = 5;
        const RECOVERY_BYTES: usize = 8;
        const ALL_BYTES: usize = NODES_MAX * NODE_BYTES
            + PROPOSALS_MAX * PROPOSAL_BYTES
            + RECOVERIES_MAX * RECOVERY_BYTES
            + 4;
        let mut bytes = [0; ALL_BYTES];
        let mut at = 0;
        let mut push = |some: &[u8]| {
            bytes[at..at + some.len()].copy_from_slice(some);
            at += some.len();
        };
        for node in &self.nodes {
            push(&[node.newest, node.acts, node.promised, node.accepted]);
            push(&[node.value, node.sealed, node.life as u8]);
        }
        for proposal in &self.proposals {
            push(&[proposal.phase as u8, proposal.ballot, proposal.value]);
            push(&[proposal.answered, proposal.granted]);
        }
        for recovery in &self.recoveries {
            push(&[recovery.course as u8, recovery.generation, recovery.asked]);
            push(&[recovery.newest, recovery.ballot, recovery.value]);
            push(&[recovery.voters, u8::from(recovery.full)]);
        }
        push(&[self.decided, self.deaths, u8::from(self.forgotten)]);
        push(&[u8::from(self.broken.is_some())]);
        xxh3_128(&bytes)
    }
}
