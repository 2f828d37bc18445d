//! What a worker asks its driver to do, and what comes back.

use super::Kind;
use crate::fair::Priority;
use crate::hints::store::Tally;
use crate::repair::maintenance::{Maintenance, Progress};
use crate::rules::{FullQuota, Mutation, Task};
use crate::size_limit::Usage;
use crate::storage::StoreError;
use annulet_protocol::hash::{KeyHash, KeyId};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation};
use bytes::Bytes;
use std::fmt::Display;

/// The size limit of a reply that has one short answer for each operation.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// What follows from a worker's turn. `J` is its [job](super::Worker::Job).
#[derive(Debug)]
pub struct Plan<J> {
    /// The actions, which run concurrently. Each job must come back with its outcome.
    pub actions: Vec<(J, Action)>,
    /// What the log, the metrics and the request path must learn.
    pub notices: Vec<Notice>,
    /// The workers that have new work.
    pub wakes: Vec<Kind>,
    /// The work that was done, and the work that is left, in the units of the worker's [`Kind`].
    pub(super) done: u64,
    pub(super) backlog: Option<u64>,
    pub(super) error: Option<String>,
}

/// An action that may wait for the disk or the network.
#[derive(Debug)]
pub enum Action {
    /// Send a request. The outcome is [`Outcome::Answers`].
    Ask(Request),
    /// Decide these mutations in turns, and retry while the write stage is full.
    Write(Vec<Mutation>),
    /// Decide fetched records likewise. The outcome is [`Outcome::Answers`], or a failure if the
    /// write stage is full.
    Merge(Vec<Task>, Priority),
    /// Do one step of maintenance, in its [flow](crate::fair::Flow::of_step). The outcome is
    /// [`Outcome::Maintained`].
    Maintain(Maintenance, Option<Priority>),
    /// Pass the job to [`Worker::read`](super::Worker::read).
    Read,
    /// Read the strong keys under these storage keys, which removes their expired values.
    Settle(Vec<Bytes>),
    /// Have the storage engine rewrite its files from this position on. The outcome is
    /// [`Outcome::Erased`], or [`Outcome::Done`] if the step must be repeated.
    Erase(Bytes),
    /// Find out which of these nodes are up. The outcome is [`Outcome::Reached`].
    Probe(Vec<NodeId>),
    /// Ask a replica when these keys were last read. The outcome is [`Outcome::Reads`].
    AskReads(NodeId, Vec<KeyId>),
}

/// Operations for a replica, which may be this node.
#[derive(Debug)]
pub struct Request {
    /// The replica.
    pub peer: NodeId,
    /// The operations.
    pub operations: Vec<Operation>,
    /// The request fails if no byte moves for this many milliseconds.
    pub timeout_ms: u64,
    /// The size limit of the reply.
    pub reply_bytes_max: usize,
    /// What the request waits for.
    pub lane: Lane,
}

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// The WAN limit, and the turns of maintenance on the replica.
    Transfer,
    /// The WAN limit, and the turns of its bucket, whose writers it must keep up with.
    Replication,
    /// Nothing, because clients are waiting.
    Urgent,
    /// Nothing, and the whole request must end within its timeout. Its replica was chosen in this
    /// epoch.
    Prompt(u64),
}

/// How an action ended.
#[derive(Debug)]
pub enum Outcome {
    /// It has no result.
    Done,
    /// It failed, for this reason.
    Failed(String),
    /// One answer for each operation or task, and the milliseconds since the request was sent.
    Answers(Vec<Answer>, u64),
    /// How far a step of maintenance got.
    Maintained(Progress),
    /// The position that an erasure has reached. `None`: all files were rewritten.
    Erased(Option<Bytes>),
    /// The nodes that answered a probe.
    Reached(Vec<NodeId>),
    /// The keys that a replica has served, with the times of their last reads.
    Reads(Vec<(KeyId, u64)>),
}

/// An event that is logged, counted, or published to the request path.
#[derive(Debug)]
pub enum Notice {
    /// The store could not be read. The text says what for.
    Error(String),
    /// The sweep met a part of the store that it cannot read.
    Unreadable,
    /// A record is corrupt, and is repaired after the delay.
    Corrupt(Bytes),
    /// Whether enough replicas answered to repair a corrupt record.
    Restored(Bytes, bool),
    /// The number of known corrupt records.
    CorruptWaiting(usize),
    /// The number of ranges that the node has begun to recover, or 0 once it has finished.
    Recovering(u64),
    /// `async` buckets have recovered without this node, which is being decommissioned.
    AsyncWritesGivenUp(NodeId),
    /// Anti-entropy has pulled this many records.
    Repaired(u64),
    /// Anti-entropy has read this many bytes for its own requests.
    RepairRead(u64),
    /// The counts of the stored hints.
    Hints(Tally),
    /// A batch of hints has ended.
    Delivered {
        /// The hints that their replica has stored.
        delivered: u64,
        /// Those that could not be read.
        corrupt: u64,
    },
    /// A batch of forwarded records has ended.
    Forwarded {
        /// The records that the other region has stored.
        delivered: u64,
        /// Those that were left to anti-entropy.
        dropped: u64,
    },
    /// This many streamed bytes were stored.
    Copied(u64),
    /// The replicas of an unreachable node are being rebuilt.
    Rebuilding(NodeId),
    /// A source of a stream cannot read a page, for this reason.
    SourceCorrupt(NodeId, String),
    /// A corrupt record cannot be drained.
    UndrainedRecord(Bytes),
    /// A token range cannot be read for the drain.
    UndrainedRange((KeyHash, KeyHash), StoreError),
    /// The records of a deleted or moved bucket were removed.
    BucketRemoved(u32),
    /// The erasures up to this epoch are done.
    Erased(u64),
    /// The size limits are those of the step's view from now on.
    Limits,
    /// The size of the node's share of a bucket.
    Usage(u32, Usage),
    /// The quotas that are full.
    FullQuotas(Vec<FullQuota>),
    /// Writers that [wait](super::Shared::admit) may now be admitted.
    BrakeEased,
    /// This many values of a bucket were evicted.
    Evicted(u32, u64),
}

impl<J> Default for Plan<J> {
    fn default() -> Self {
        Self {
            actions: Vec::new(),
            notices: Vec::new(),
            wakes: Vec::new(),
            done: 0,
            backlog: None,
            error: None,
        }
    }
}

impl<J> Plan<J> {
    /// Reports an error that does not end the step.
    pub fn fail(&mut self, what: &str, error: impl Display) {
        let error = format!("{what}: {error}");
        self.notices.push(Notice::Error(error.clone()));
        self.error = Some(error);
    }

    /// Reports work that was done, in the unit of the worker's [`Kind`].
    pub fn count(&mut self, done: u64) {
        self.done += done;
    }

    /// Reports the work that is left.
    pub fn set_backlog(&mut self, backlog: u64) {
        self.backlog = Some(backlog);
    }

    pub(super) fn start(&mut self, job: J, action: Action) {
        self.actions.push((job, action));
    }

    pub(super) fn ask(&mut self, job: J, request: Request) {
        self.start(job, Action::Ask(request));
    }

    /// Writes tasks, if there are any. Otherwise the job does not come back.
    pub(super) fn write(&mut self, job: J, tasks: Vec<Task>) {
        if !tasks.is_empty() {
            self.start(job, Action::write(tasks));
        }
    }

    pub(super) fn notify(&mut self, notice: Notice) {
        self.notices.push(notice);
    }
}

impl Action {
    pub(super) fn write(tasks: Vec<Task>) -> Self {
        Self::Write(tasks.into_iter().map(Mutation::Task).collect())
    }
}

impl Request {
    /// A transfer whose reply has only short answers.
    pub(super) fn new(peer: NodeId, operations: Vec<Operation>, timeout_ms: u64) -> Self {
        Self {
            peer,
            operations,
            timeout_ms,
            reply_bytes_max: REPLY_BYTES_MAX,
            lane: Lane::Transfer,
        }
    }
}

impl Outcome {
    /// `None`: the action failed.
    pub(super) fn answers(self) -> Option<Vec<Answer>> {
        match self {
            Self::Answers(answers, _) => Some(answers),
            _ => None,
        }
    }

    pub(super) fn progress(self) -> Progress {
        match self {
            Self::Maintained(progress) => progress,
            _ => Progress::default(),
        }
    }
}
