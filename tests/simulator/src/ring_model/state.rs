//! The state of the model.

use annulet_protocol::ballot::Ballot;
use annulet_replica::acceptor::{Accepted, Acceptor};
use xxhash_rust::xxh3::xxh3_128;

/// The maximum number of nodes.
pub(super) const NODES_MAX: usize = 6;
/// The maximum number of operations.
pub(super) const ACTS_MAX: usize = 5;
/// The bit that marks that a node stored an operation's write. The lower bits hold its read reply.
pub(super) const TOOK: u8 = 128;

/// A node.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Node {
    /// The index of the epoch that it holds.
    pub(super) known: u8,
    /// The highest ballot that it promised.
    pub(super) promised: u8,
    /// The ballot or version of its value.
    pub(super) accepted: u8,
    /// The ballot reserved with that value.
    pub(super) reserved: u8,
    /// Its value, which is a list.
    pub(super) value: u8,
    /// Its reply to each operation: the version that it returned plus one, and [`TOOK`].
    pub(super) answers: [u8; ACTS_MAX],
    /// The nodes that it has copied from for the move of its epoch.
    pub(super) copied: u8,
    /// The key was deleted at this version and purged. Versions up to it are rejected.
    pub(super) floor: u8,
    /// The version of its hint, or 0.
    pub(super) hint: u8,
    /// It has reported that it has drained.
    pub(super) confirmed: bool,
}

/// The progress of an operation.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Waiting,
    /// It reads, or collects promises.
    Asking,
    /// It sends its write.
    Sending,
    /// It has completed. Its messages may still arrive.
    Over,
    /// It was abandoned. Its messages may still arrive.
    Left,
    /// It was abandoned before it sent a write.
    Gone,
}

/// An operation.
#[derive(Clone, Copy, Default)]
pub(super) struct Op {
    pub(super) phase: Phase,
    /// The epoch that it runs under.
    pub(super) epoch: u8,
    /// The highest ballot or version that it has read, or the one that it writes.
    pub(super) ballot: u8,
    pub(super) value: u8,
    /// The newest result that was completed before it began.
    pub(super) bound: u8,
}

/// The state of all nodes and operations.
#[derive(Clone, Copy, Default)]
pub(super) struct State {
    pub(super) nodes: [Node; NODES_MAX],
    pub(super) ops: [Op; ACTS_MAX],
    /// The last epoch that was decided.
    pub(super) decided: u8,
    /// The newest completed result.
    pub(super) completed: u8,
    /// The newest version that was acknowledged by a single replica.
    pub(super) alone: u8,
    pub(super) crashed: bool,
    /// Versions are sets of concurrent writes, one bit each. It never changes.
    pub(super) has_siblings: bool,
    /// The rule that is broken.
    pub(super) broken: Option<&'static str>,
}

impl Node {
    /// The node's state as an acceptor.
    pub(super) fn acceptor(&self) -> Acceptor<u8> {
        let accepted = (self.accepted > 0).then(|| Accepted {
            ballot: ballot(self.accepted),
            value: self.value,
            next: (self.reserved > 0).then(|| ballot(self.reserved)),
        });
        Acceptor::new(ballot(self.promised), accepted)
    }

    /// Stores the new state of the acceptor.
    pub(super) fn become_acceptor(&mut self, acceptor: &Acceptor<u8>) {
        self.promised = number(acceptor.promised());
        if let Some(accepted) = acceptor.accepted() {
            self.accepted = number(accepted.ballot);
            self.value = accepted.value;
            self.reserved = accepted.next.map_or(0, number);
        }
    }

    /// Removes all state of the key.
    pub(super) fn empty(&mut self) {
        self.promised = 0;
        self.accepted = 0;
        self.reserved = 0;
        self.value = 0;
        self.floor = 0;
    }

    /// The version that a read returns, or the floor if the node has no value.
    pub(super) fn shown(&self) -> u8 {
        match self.accepted {
            0 => self.floor,
            accepted => accepted,
        }
    }

    /// Merges a version into the node's own.
    pub(super) fn take(&mut self, version: u8, has_siblings: bool) {
        if version > self.floor {
            self.accepted = join(self.accepted, version, has_siblings);
        }
    }
}

/// The newer of two versions, or the union of two sets of siblings.
fn join(one: u8, other: u8, has_siblings: bool) -> u8 {
    if has_siblings {
        one | other
    } else {
        one.max(other)
    }
}

/// The ballot with this number. No two operations share a ballot.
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
    /// Whether a write that a single replica acknowledged is missing from every node.
    pub(super) fn is_gone(&self) -> bool {
        let held = self.nodes.iter().flat_map(|at| [at.accepted, at.hint]);
        self.lacks(held.fold(0, |all, one| self.join(all, one)), self.alone)
    }

    /// The merge of two versions.
    pub(super) fn join(&self, one: u8, other: u8) -> u8 {
        join(one, other, self.has_siblings)
    }

    /// Whether merging `other` into a version would change it.
    pub(super) fn lacks(&self, version: u8, other: u8) -> bool {
        self.join(version, other) != version
    }

    /// Whether the first `acts` operations have all completed or been abandoned.
    pub(super) fn is_over(&self, acts: usize) -> bool {
        let open = |op: &Op| matches!(op.phase, Phase::Waiting | Phase::Asking | Phase::Sending);
        !self.ops[..acts].iter().any(open)
    }

    /// The canonical form of the states that differ only by a permutation of interchangeable
    /// nodes.
    pub(super) fn named(&self, alike: &[Vec<usize>]) -> Self {
        // The node that moves to each index.
        let mut places = [0, 1, 2, 3, 4, 5];
        for group in alike {
            let mut nodes = group.clone();
            nodes.sort_by_key(|node| {
                let mut node = self.nodes[*node];
                node.copied = node.copied.count_ones() as u8;
                node
            });
            for (place, node) in group.iter().zip(nodes) {
                places[*place] = node;
            }
        }
        let mut named = *self;
        for (place, node) in places.iter().enumerate() {
            let mut moved = self.nodes[*node];
            let copied = |(at, node): (usize, &usize)| (moved.copied >> node & 1) << at;
            moved.copied = places.iter().enumerate().map(copied).sum();
            named.nodes[place] = moved;
        }
        named
    }

    /// A hash that identifies the state.
    pub(super) fn key(&self) -> u128 {
        const NODE_BYTES: usize = 9 + ACTS_MAX;
        const OP_BYTES: usize = 5;
        let mut bytes = [0; NODES_MAX * NODE_BYTES + ACTS_MAX * OP_BYTES + 4];
        let mut at = 0;
        let mut push = |some: &[u8]| {
            bytes[at..at + some.len()].copy_from_slice(some);
            at += some.len();
        };
        for node in &self.nodes {
            push(&[node.known, node.promised, node.accepted, node.reserved]);
            push(&[node.value, node.copied, node.floor]);
            push(&[node.hint, u8::from(node.confirmed)]);
            push(&node.answers);
        }
        for op in &self.ops {
            push(&[op.phase as u8, op.epoch, op.ballot, op.value, op.bound]);
        }
        push(&[self.decided, self.completed, self.alone]);
        push(&[u8::from(self.crashed)]);
        xxh3_128(&bytes)
    }
}
