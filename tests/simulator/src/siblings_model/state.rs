//! The state of the model.

use super::records::{DotId, Id, NOTHING};
use xxhash_rust::xxh3::xxh3_128;

/// The number of replicas of the key.
pub(super) const REPLICAS: usize = 3;
/// The node that stores a hint for unreachable replicas.
pub(super) const FALLBACK: usize = REPLICAS;
/// The replica that may crash.
pub(super) const CRASHER: usize = 0;
/// The maximum number of operations in a scenario.
pub(super) const OPS_MAX: usize = 4;
/// The maximum total number of attempts.
pub(super) const ATTEMPTS_MAX: usize = 6;

/// An operation.
#[derive(Clone, Copy, Default)]
pub(super) struct Op {
    /// Its client has chosen the context.
    pub(super) begun: bool,
    /// The context of the write.
    pub(super) context: Id,
    /// The operations whose values it has seen, directly or transitively.
    pub(super) seen: u8,
    /// A quorum has acknowledged it.
    pub(super) acked: bool,
    /// When it was first sent: 1 for early, 2 for later.
    pub(super) sent: u8,
}

/// One attempt of an operation.
#[derive(Clone, Copy, Default)]
pub(super) struct Attempt {
    /// A node has coordinated it or, for a delete, its context has been sent to all nodes.
    pub(super) made: bool,
    /// The record that is sent to the other replicas.
    pub(super) record: Id,
    /// The nodes that have acknowledged it, as bits. The fallback counts while it holds the hint.
    pub(super) holders: u8,
    /// The node that coordinated it.
    pub(super) node: u8,
    /// The dot that was assigned, if any.
    pub(super) dot: Option<DotId>,
    /// It has reached a node, possibly the fallback.
    pub(super) done: bool,
    /// It has reached a replica.
    pub(super) reached: bool,
    /// Its reply waits for a sync, and is never sent if a crash loses the unsynced data.
    pub(super) waits: bool,
}

/// The records of all nodes and the progress of all operations.
#[derive(Clone, Copy, Default)]
pub(super) struct State {
    /// The records of the replicas, followed by the fallback node's hint.
    pub(super) records: [Id; REPLICAS + 1],
    /// The synced record of the replica that may crash.
    pub(super) durable: Id,
    /// A delayed record.
    pub(super) held: Id,
    pub(super) ops: [Op; OPS_MAX],
    pub(super) attempts: [Attempt; ATTEMPTS_MAX],
    /// Distinguishes the fallback node's current actor from the earlier ones, whose hints it has
    /// delivered.
    pub(super) tenure: u8,
    pub(super) crashed: bool,
    /// The replica that crashed has not merged the others' data yet.
    pub(super) recovering: bool,
    /// Enough time has passed for the floor to be proved.
    pub(super) later: bool,
    /// Replicas that accept no more values at or below the floor from non-replicas, as bits.
    pub(super) closed: u8,
    /// Replicas that have all of the others' values at or below the floor.
    pub(super) gathered: u8,
    /// Replicas that have raised their floor.
    pub(super) raised: u8,
}

impl State {
    /// Whether a node holds no data and has taken part in no step. Such nodes are interchangeable.
    pub(super) fn is_untouched(&self, node: usize) -> bool {
        let took = |attempt: &Attempt| attempt.holders >> node & 1 == 1;
        let marks = self.closed | self.gathered | self.raised;
        self.records[node] == NOTHING
            && marks >> node & 1 == 0
            && !self.attempts.iter().any(took)
            && !self.has_assigned(node)
    }

    fn has_assigned(&self, node: usize) -> bool {
        self.assigned(node) > 0
    }

    /// How many dots this node has assigned.
    pub(super) fn assigned(&self, node: usize) -> u64 {
        let by = |attempt: &&Attempt| attempt.dot.is_some() && usize::from(attempt.node) == node;
        self.attempts.iter().filter(by).count() as u64
    }

    /// Whether a majority of the replicas has acknowledged this attempt.
    pub(super) fn is_acknowledged(&self, attempt: usize) -> bool {
        let Attempt { made, holders, .. } = self.attempts[attempt];
        made && (holders & 0b111).count_ones() >= 2
    }

    /// A hash that identifies the state.
    pub(super) fn key(&self) -> u128 {
        let mut words = [0u32; 6 + 2 * OPS_MAX + 2 * ATTEMPTS_MAX + 2];
        let mut at = 0;
        let mut push = |word: u32| {
            words[at] = word;
            at += 1;
        };
        self.records.iter().for_each(|record| push(*record));
        push(self.durable);
        push(self.held);
        for op in &self.ops {
            push(op.context);
            push(bits(&[op.begun, op.acked]) | u32::from(op.sent) << 8 | u32::from(op.seen) << 16);
        }
        for attempt in &self.attempts {
            push(attempt.record);
            let flags = bits(&[attempt.made, attempt.done, attempt.reached, attempt.waits]);
            let dot = attempt.dot.map_or(0, |dot| u32::from(dot.get()));
            push(flags | u32::from(attempt.holders) << 8 | dot << 16);
        }
        push(bits(&[self.crashed, self.recovering, self.later]) | u32::from(self.tenure) << 8);
        let [closed, gathered, raised] = [self.closed, self.gathered, self.raised].map(u32::from);
        push(closed << 16 | gathered << 8 | raised);
        let mut bytes = [0; 4 * (6 + 2 * OPS_MAX + 2 * ATTEMPTS_MAX + 2)];
        for (to, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
            *to = word.to_le_bytes();
        }
        xxh3_128(&bytes)
    }
}

fn bits(flags: &[bool]) -> u32 {
    let bit = |(at, flag): (usize, &bool)| u32::from(*flag) << at;
    flags.iter().enumerate().map(bit).sum()
}
