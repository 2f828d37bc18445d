//! The changes that a replica applies: mutations from requests, and its own background tasks.

use crate::rebalance::ownership::OwnershipChange;
use crate::repair::corruption::Copy;
use crate::storage::Family;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Hint, Operation, Read, Touch, Write};
use annulet_protocol::rebalance::{CopiedEntry, StreamRange};
use annulet_protocol::record::Head;
use annulet_protocol::register::message::{Accept, Learn, Prepare, ReadRegister};
use annulet_protocol::repair::RepairQuestion;
use annulet_protocol::scan::Scan;
use annulet_protocol::siblings::Siblings;
use annulet_protocol::siblings::message::{AssignDot, Compare, Merge};
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;

/// A change to the stored data.
#[derive(Clone, Debug, PartialEq)]
pub enum Mutation {
    /// Merges an `lww` record.
    Write(Write),
    /// Sets a record's expiry.
    Touch(Touch),
    /// Stores a hint.
    Hint(Hint),
    /// Adds a sibling and assigns its dot.
    AssignDot(AssignDot),
    /// Merges siblings.
    Merge(Merge),
    /// Compares siblings by fingerprint, and changes nothing.
    Compare(Compare),
    /// Promises a Paxos ballot.
    Prepare(Prepare),
    /// Accepts a Paxos proposal.
    Accept(Box<Accept>),
    /// Adopts a register that another replica accepted.
    Learn(Box<Learn>),
    /// A change from this node's background work.
    Task(Task),
}

/// A change that a node's own background work requests.
#[derive(Clone, Debug, PartialEq)]
pub enum Task {
    /// A hint's target has durably stored its record, or a newer one.
    Delivered {
        /// Storage key.
        key: Bytes,
        /// The target.
        target: NodeId,
        /// The version that was sent.
        sent: Sent,
    },
    /// Quarantines a hint that was rejected as too old or as corrupt.
    QuarantineHint {
        /// Storage key.
        key: Bytes,
    },
    /// Redirects a hint whose target is no longer a replica.
    Reroute {
        /// Storage key.
        key: Bytes,
        /// The old target.
        from: NodeId,
        /// The new targets.
        to: Vec<NodeId>,
    },
    /// Drops a hint whose bucket was deleted.
    Discard {
        /// Storage key.
        key: Bytes,
    },
    /// These forwarding hints are delivered or dropped.
    Forwarded {
        /// The keys of their entries.
        hints: Vec<Bytes>,
    },
    /// The record under this key belongs to a deleted bucket, and may have a separate value.
    Remove {
        /// Storage key.
        key: Bytes,
    },
    /// This bucket was deleted, and none of its readable records has a separate value any more.
    RemoveBucket {
        /// The bucket's number.
        bucket: u32,
    },
    /// Removes the value of a record that expired long enough ago.
    Expire {
        /// Storage key.
        key: Bytes,
        /// The header of the expired record.
        head: Head,
    },
    /// Replaces a corrupt `lww` record with the other replicas' copy.
    Restore {
        /// Storage key.
        key: Bytes,
        /// The newest copy among a majority of the replicas. `None` if they have none.
        copy: Option<Copy>,
    },
    /// Replaces a corrupt `siblings` record with the other replicas' copy.
    RestoreSiblings {
        /// Storage key.
        key: Bytes,
        /// The merged record of a majority of the replicas.
        record: Siblings,
    },
    /// Removes the siblings that expired long enough ago.
    ExpireSiblings {
        /// Storage key.
        key: Bytes,
        /// The latest expiry to remove, in milliseconds since the Unix epoch.
        until_ms: u64,
    },
    /// Merges an entry that was streamed from a current replica.
    Copied {
        /// The epoch that set the lists.
        lists_epoch: u64,
        /// The entry.
        entry: CopiedEntry,
    },
    /// Anti-entropy pulled this record from another replica.
    Repaired {
        /// The epoch that set the lists.
        lists_epoch: u64,
        /// That replica's `merged` mark, from before the record was read.
        merged: Stamp,
        /// The record.
        entry: CopiedEntry,
    },
    /// The new replicas rejected a drained record as too old. It becomes a quarantined hint.
    Quarantine {
        /// Storage key.
        key: Bytes,
        /// xxh3 of the entry that is meant.
        digest: u64,
    },
    /// Deletes a record from a range that is being drained or cleared.
    Vacate {
        /// Storage key.
        key: Bytes,
        /// Deletes the entry only if it has this xxh3 hash. `None`: deletes it regardless.
        digest: Option<u64>,
    },
    /// Marks a gained range as cleared. A range that is gained as a whole is deleted by this task.
    /// Any other must have been cleared key by key.
    Ready {
        /// The gained range.
        range_change: OwnershipChange,
        /// The key that marks it as gained.
        note: Bytes,
        /// The range is already empty, so no deletion is needed.
        empty: bool,
    },
    /// Marks a lost range as drained: its new replicas lack none of its data.
    Handed {
        /// The lost range.
        range_change: OwnershipChange,
        /// The key that marks it as lost.
        note: Bytes,
        /// The epoch that set the lists under which it was scanned.
        lists_epoch: u64,
    },
    /// Writes or deletes a note, which is an entry of [`Family::Notes`].
    Note {
        /// Key of the note.
        key: Bytes,
        /// The new value. `None` deletes the note.
        value: Option<Bytes>,
        /// Whether the answer waits for a sync, as it must if other nodes will be told.
        durable: bool,
        /// The number of immediately preceding mutations in the batch that must have been written
        /// for the note to take effect.
        rests_on: usize,
    },
}

/// The version of a hint that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// The header of an `lww` record.
    Head(Head),
    /// The fingerprint of a `siblings` record.
    Siblings(u64),
}

/// An operation, classified by how a replica handles it.
#[derive(Clone, Debug, PartialEq)]
pub enum Demand {
    /// A read of one key.
    Read(Read),
    /// A scan of a token range.
    Scan(Scan),
    /// A request for a page of a streamed token range.
    StreamRange(StreamRange),
    /// An anti-entropy question.
    Repair(RepairQuestion),
    /// A read of a strong key's acceptor state.
    ReadRegister(ReadRegister),
    /// A mutation.
    Change(Mutation),
    /// A report that needs only an acknowledgement.
    Replicated,
    /// An operation that this version does not support here.
    Unknown,
}

impl From<Operation> for Demand {
    fn from(operation: Operation) -> Self {
        Self::Change(match operation {
            Operation::Read(read) => return Self::Read(read),
            Operation::Scan(scan) => return Self::Scan(scan),
            Operation::StreamRange(asked) => return Self::StreamRange(asked),
            Operation::Repair(question) => return Self::Repair(question),
            Operation::ReadRegister(read) => return Self::ReadRegister(read),
            // Multi-key operations are split up before they come here.
            Operation::ReadMany(_) | Operation::WriteMany(_) | Operation::Unknown => {
                return Self::Unknown;
            }
            // The server turns these into reads and writes before they come here.
            Operation::Pull(_) | Operation::Settle(_) => return Self::Unknown,
            // It is supported only as a request's sole operation, which does not come here.
            Operation::Queue(_) => return Self::Unknown,
            Operation::Replicated(_) => return Self::Replicated,
            Operation::Write(write) => Mutation::Write(write),
            Operation::Touch(touch) => Mutation::Touch(touch),
            Operation::Hint(hint) => Mutation::Hint(hint),
            Operation::AssignDot(assign) => Mutation::AssignDot(assign),
            Operation::Merge(merge) => Mutation::Merge(merge),
            Operation::Compare(compare) => Mutation::Compare(compare),
            Operation::Prepare(prepare) => Mutation::Prepare(prepare),
            Operation::Accept(accept) => Mutation::Accept(accept),
            Operation::Learn(learn) => Mutation::Learn(learn),
        })
    }
}

impl Mutation {
    /// The bucket and key of the only record that this reads and changes. Mutations of different
    /// records may be decided in parallel. `None` for hints and tasks.
    pub fn record(&self) -> Option<(u32, &Bytes)> {
        let record = match self {
            Self::Write(Write { bucket, key, .. })
            | Self::Touch(Touch { bucket, key, .. })
            | Self::AssignDot(AssignDot { bucket, key, .. })
            | Self::Merge(Merge { bucket, key, .. })
            | Self::Compare(Compare { bucket, key, .. })
            | Self::Prepare(Prepare { bucket, key, .. }) => (*bucket, key),
            Self::Accept(accept) => (accept.bucket, &accept.key),
            Self::Learn(learn) => (learn.bucket, &learn.key),
            Self::Hint(_) | Self::Task(_) => return None,
        };
        (family_of(self) == Family::Records).then_some(record)
    }
}

impl Task {
    /// The storage key or note key that the task affects. Empty if it has none.
    pub fn key(&self) -> &Bytes {
        static NONE: Bytes = Bytes::new();
        match self {
            Self::RemoveBucket { .. } | Self::Forwarded { .. } => &NONE,
            Self::Delivered { key, .. }
            | Self::QuarantineHint { key }
            | Self::Reroute { key, .. }
            | Self::Discard { key }
            | Self::Remove { key }
            | Self::Expire { key, .. }
            | Self::Restore { key, .. }
            | Self::RestoreSiblings { key, .. }
            | Self::ExpireSiblings { key, .. }
            | Self::Quarantine { key, .. }
            | Self::Vacate { key, .. }
            | Self::Note { key, .. } => key,
            Self::Copied { entry, .. } | Self::Repaired { entry, .. } => &entry.key,
            Self::Ready { note, .. } | Self::Handed { note, .. } => note,
        }
    }
}

/// The column family that a mutation is decided against.
pub(super) fn family_of(mutation: &Mutation) -> Family {
    let hints_if = |is_hint: bool| {
        if is_hint {
            Family::Hints
        } else {
            Family::Records
        }
    };
    match mutation {
        Mutation::Write(_)
        | Mutation::Touch(_)
        | Mutation::Compare(_)
        | Mutation::Prepare(_)
        | Mutation::Accept(_)
        | Mutation::Learn(_) => Family::Records,
        Mutation::Hint(_) => Family::Hints,
        Mutation::AssignDot(assign) => hints_if(!assign.replicas.is_empty()),
        Mutation::Merge(merge) => hints_if(!merge.replicas.is_empty()),
        Mutation::Task(task) => hints_if(matches!(
            task,
            Task::Delivered { .. }
                | Task::QuarantineHint { .. }
                | Task::Reroute { .. }
                | Task::Discard { .. }
        )),
    }
}

/// Whether a mutation applies to a `siblings` record.
pub(super) fn is_of_siblings(mutation: &Mutation) -> bool {
    match mutation {
        Mutation::AssignDot(_) | Mutation::Merge(_) | Mutation::Compare(_) => true,
        Mutation::Write(_)
        | Mutation::Touch(_)
        | Mutation::Hint(_)
        | Mutation::Prepare(_)
        | Mutation::Accept(_)
        | Mutation::Learn(_) => false,
        Mutation::Task(task) => matches!(
            task,
            Task::RestoreSiblings { .. } | Task::ExpireSiblings { .. }
        ),
    }
}
