//! The payload of a write: a record, or a new expiry for a record that the replicas already have.

use super::{WriteDone, WriteOperation};
use crate::attempts::ReplicaState;
use crate::client::{Now, OpContext};
use crate::error::{Error, ErrorKind};
use crate::policy::admission::Class;
use crate::{Effects, Response};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Hint, Operation, Read, Source, Touch, Write};
use annulet_protocol::record::{Expiry, Head, Kind, Origin, Record};
use annulet_protocol::siblings::message::Merge;
use annulet_protocol::timestamp::Stamp;
use annulet_ring::placement::replicas::Nodes;
use bytes::Bytes;

/// The payload that a write sends to each replica.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "there is one to an operation, and it is not moved"
)]
pub(super) enum Change {
    /// A put or delete.
    Record(Record),
    /// A new expiry.
    Touch(TouchState),
    /// A checksummed `siblings` record: values with their dots, or the context of a delete.
    Merge(Bytes),
}

/// The progress of a touch, including the fetch of the record for replicas that lack its version.
#[derive(Debug)]
pub(super) struct TouchState {
    /// The header with the new expiry.
    head: Head,
    /// The record with that header, once fetched.
    record: Option<Record>,
    /// Replicas that lack the version.
    lacking: Nodes,
    /// The replica from which the record is being fetched.
    asked: Option<NodeId>,
    /// Replicas from which the fetch failed.
    silent: Nodes,
}

impl Change {
    /// A touch that writes this header to the replicas that have its version.
    pub(super) fn touch(head: Head) -> Self {
        Self::Touch(TouchState {
            head,
            record: None,
            lacking: Nodes::new(),
            asked: None,
            silent: Nodes::new(),
        })
    }

    /// The header being written; `None` for `siblings`.
    pub(super) fn head(&self) -> Option<Head> {
        match self {
            Self::Record(record) => Some(record.head),
            Self::Touch(touch) => Some(touch.head),
            Self::Merge(_) => None,
        }
    }

    /// The message that stores a hint for these replicas; `None` for a touch.
    pub(super) fn hint(
        &self,
        ctx: &OpContext,
        replicas: Vec<NodeId>,
        source: Source,
    ) -> Option<Operation> {
        let bucket = ctx.bucket().number;
        let key = ctx.key.clone();
        match self {
            Self::Record(record) => Some(Operation::Hint(Hint {
                bucket,
                key,
                targets: replicas,
                source,
                record: record.clone(),
            })),
            Self::Merge(record) => Some(Operation::Merge(Merge {
                bucket,
                key,
                source,
                record: record.clone(),
                replicas,
                forward: false,
            })),
            Self::Touch(_) => None,
        }
    }

    /// The admission class.
    pub(super) fn class(&self) -> Class {
        Class::of_value(self.value_bytes())
    }

    /// The payload size, without the key.
    pub(super) fn value_bytes(&self) -> usize {
        match self {
            Self::Record(record) => record.value.len(),
            Self::Touch(_) => 0,
            Self::Merge(record) => record.len(),
        }
    }

    /// The message for this replica.
    pub(super) fn operation(&self, ctx: &OpContext, node: NodeId) -> Operation {
        let bucket = ctx.bucket().number;
        let key = ctx.key.clone();
        let write = |source, record: &Record| {
            Operation::Write(Write {
                bucket,
                key: key.clone(),
                source,
                record: record.clone(),
                gone: false,
                forward: false,
            })
        };
        match self {
            Self::Record(record) => write(Source::FirstHand, record),
            Self::Merge(record) => Operation::Merge(Merge {
                bucket,
                key: key.clone(),
                source: Source::FirstHand,
                record: record.clone(),
                replicas: Vec::new(),
                forward: false,
            }),
            Self::Touch(touch) => match (&touch.record, touch.head.expiry) {
                _ if touch.asked == Some(node) => Operation::Read(Read::new(bucket, key)),
                // A repair write suffices: the version's timestamp was checked when it was written,
                // and the expiry's by the replicas that have the version.
                (Some(record), _) if touch.lacking.contains(&node) => write(Source::Repair, record),
                (_, Some(expiry)) => Operation::Touch(Touch {
                    bucket,
                    key: key.clone(),
                    version: touch.head.version,
                    expiry,
                    forward: false,
                }),
                // Unreachable: a touch always has an expiry.
                (_, None) => Operation::Unknown,
            },
        }
    }

    /// Gives a record or a renewal a new timestamp.
    pub(super) fn restamp(&mut self, ctx: &OpContext, stamp: Stamp) {
        let bucket = ctx.bucket().number;
        let key = &ctx.key;
        let at_ms = self.head().and_then(|head| head.expiry).map(|e| e.at_ms);
        match self {
            Self::Record(record) => {
                let value = (record.head.kind == Kind::Value).then(|| record.value.clone());
                let op = record.head.op;
                *record = Record::seal(bucket, key, Origin { stamp, op }, value, at_ms);
            }
            Self::Touch(TouchState { head, .. }) => {
                head.expiry = at_ms.map(|ms| Expiry::seal(bucket, key, &head.version, ms, stamp));
            }
            Self::Merge(_) => {}
        }
        self.restart();
    }

    /// Whether this replica needs the touched record, which may have to be fetched first.
    pub(super) fn is_lacking(&self, node: NodeId) -> bool {
        matches!(self, Self::Touch(touch) if touch.lacking.contains(&node))
    }

    /// Resets a touch's progress after a change of replicas or timestamp.
    pub(super) fn restart(&mut self) {
        if let Self::Touch(touch) = self {
            // It is fetched again, because it may have been deleted and purged meanwhile.
            touch.record = None;
            touch.lacking.clear();
            touch.silent.clear();
            touch.asked = None;
        }
    }
}

impl WriteOperation {
    /// Whether the touched record is being fetched from this replica.
    pub(super) fn is_asked(&self, node: NodeId) -> bool {
        matches!(&self.change, Change::Touch(touch) if touch.asked == Some(node))
    }

    /// Whether eviction has removed the value between the read of a touch and its write.
    pub(super) fn is_touch_evicted(&self) -> bool {
        let Change::Touch(touch) = &self.change else {
            return false;
        };
        self.ctx.view.evicts(self.ctx.bucket().number)
            && self.taken.is_empty()
            && !self.replicas.any_in_flight()
            && self.quorum.is_met(|node| touch.lacking.contains(&node))
    }

    /// Handles the response to a touch's fetch.
    pub(super) fn take_record(&mut self, node: NodeId, response: Response) {
        let bucket = self.ctx.bucket().number;
        let key = &self.ctx.key;
        let Change::Touch(touch) = &mut self.change else {
            return;
        };
        touch.asked = None;
        // It acknowledged the touch before the fetch.
        self.replicas.set(node, ReplicaState::Done);
        match response {
            Ok(Answer::Found(record))
                if record.head.version == touch.head.version
                    && record.verify(bucket, key).is_ok() =>
            {
                touch.record = Some(Record {
                    head: touch.head,
                    value: record.value,
                });
            }
            Ok(_) | Err(_) => touch.silent.push(node),
        }
    }

    /// Marks a replica as lacking the touched version, so that it is sent the whole record.
    pub(super) fn record_lacking(&mut self, node: NodeId) {
        if let Change::Touch(touch) = &mut self.change
            && !touch.lacking.contains(&node)
        {
            touch.lacking.push(node);
        }
        self.replicas.set(node, ReplicaState::Idle);
    }

    /// Sends the touched record to the replicas that lack it, fetching it first if necessary.
    pub(super) fn send_to_lacking(&mut self, now: Now, effects: &mut Effects<WriteDone>) {
        let Change::Touch(touch) = &mut self.change else {
            return;
        };
        let idle = |node: &&NodeId| {
            self.replicas
                .is(**node, |state| state == ReplicaState::Idle)
        };
        let lacking: Nodes = touch.lacking.iter().filter(idle).copied().collect();
        if lacking.is_empty() || touch.asked.is_some() {
            return;
        }
        if touch.record.is_some() {
            for node in lacking {
                self.send(node, now, effects);
            }
            return;
        }
        let useless = |node: &NodeId| touch.lacking.contains(node) || touch.silent.contains(node);
        let mut taken = self.taken.iter().copied();
        if let Some(node) = taken.find(|node| !useless(node)) {
            touch.asked = Some(node);
            self.send(node, now, effects);
        } else if self.replicas.is_stuck() {
            for node in lacking {
                let why = format!("node {node} lacks the version, and no replica sent it");
                self.replicas
                    .lose(node, Error::new(ErrorKind::Unavailable, why));
            }
        }
    }
}
