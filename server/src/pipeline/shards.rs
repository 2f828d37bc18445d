//! Admits writes and divides them by flow, by write shard and into turns.
//!
//! A key always goes to the same shard, so shards decide their batches independently. The first
//! shard also takes the hints, which share one counter, and the node's own work. That may concern
//! any key, so it excludes the other shards while it runs.

use super::admission::{Admission, Admissions};
use super::reply::{self, Doorbell};
use super::writer::{Alone, Job, WriteJob};
use super::{Failed, Jobs, Queue, refuse_all, stopping};
use crate::clock;
use crate::config::Limits;
use crate::storage::read_ahead::ReadAhead;
use annulet_protocol::message::Answer;
use annulet_replica::fair::{Backlog, Flow, Size, Turns};
use annulet_replica::rules::Mutation;
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// The most writes in a request that may use the doorbell. More indicate a busy client.
const LONE_WRITES_MAX: usize = 4;

/// The queues of the write shards, and their common limits.
pub(super) struct Shards {
    queues: Vec<Queue<Job>>,
    pub(super) admissions: Admissions,
    doorbell: Option<Doorbell>,
}

/// The writes of one request or background task.
pub(super) struct Writes {
    pub(super) epoch: u64,
    pub(super) mutations: Vec<Mutation>,
    pub(super) deadline: Instant,
    /// Whether they are decided as one batch, while no other shard works.
    pub(super) is_exclusive: bool,
    /// Only for exclusive writes.
    pub(super) read_ahead: Option<Arc<ReadAhead>>,
}

/// The outcome of queueing writes.
pub(super) enum Submitted {
    /// Nothing was queued.
    Answered(Vec<Answer>),
    Queued(reply::Receiver<Vec<Answer>>),
    /// The part of each write, and what became of each part.
    Divided(Vec<usize>, Vec<Submitted>),
}

impl Shards {
    /// Also returns the queue that each shard's thread reads.
    pub(super) fn new(limits: &Limits) -> (Self, Vec<Arc<Jobs<Job>>>) {
        let queues = (0..limits.write_shards).map(|_| Queue::new());
        let limit = Size::new(limits.operations_queued, limits.write_bytes_queued);
        let (queues, receivers) = queues.unzip();
        let shards = Self {
            queues,
            admissions: Admissions::new("writes", Backlog::of_writes(limit)),
            doorbell: Doorbell::new(),
        };
        (shards, receivers)
    }

    /// The jobs in the first shard's queue.
    #[cfg(test)]
    pub(super) fn jobs(&self) -> usize {
        self.queues[0].waiting()
    }

    /// Lets the threads exit after the queued jobs.
    pub(super) fn close(&self) {
        self.queues.iter().for_each(Queue::close);
    }

    /// Queues work that runs between two batches of every shard.
    pub(super) fn send_alone(&self, flow: Flow, alone: Alone) -> Result<(), Failed> {
        let is_sent = self.queues[0].send(flow, Size::default(), Job::Alone(alone));
        is_sent.then_some(()).ok_or(Failed)
    }

    /// Queues writes, in `flow` or else in those of their buckets. All writes of a flow are refused
    /// if they exceed a limit or would finish too late.
    pub(super) fn submit(&self, flow: Option<Flow>, writes: Writes, turns: &Turns) -> Submitted {
        let flow_of = |mutation: &Mutation| flow.unwrap_or_else(|| Flow::of_write(mutation));
        writes.divide(flow_of, |flow, writes| self.admit(flow, writes, turns))
    }

    fn admit(&self, flow: Flow, writes: Writes, turns: &Turns) -> Submitted {
        let size = Size::of(&writes.mutations);
        let now_ms = clock::mono_ms();
        let is_contended = turns.is_contended(flow, now_ms);
        let admission = match self
            .admissions
            .admit(flow, size, writes.deadline, is_contended)
        {
            Ok(admission) => Arc::new(admission),
            Err(refusal) => return Submitted::Answered(refuse_all(size.records, &refusal)),
        };
        let shards = self.queues.len();
        if writes.is_exclusive || shards == 1 && (!is_contended || size.records == 1) {
            return self.send(0, flow, writes, admission);
        }
        let turn = turns.turn(flow, now_ms);
        // For each shard, the number of its current piece and the size of that.
        let mut pieces = vec![(0, Size::default()); shards];
        let piece_of = |mutation: &Mutation| {
            let shard = mutation
                .record()
                .map_or(0, |(_, key)| shard_of(key, shards));
            let (number, size) = &mut pieces[shard];
            if size.fills(turn) {
                *number += 1;
                *size = Size::default();
            }
            *size += Size::of([mutation]);
            (shard, *number)
        };
        writes.divide(piece_of, |(shard, _), piece| {
            self.send(shard, flow, piece, Arc::clone(&admission))
        })
    }

    fn send(
        &self,
        shard: usize,
        flow: Flow,
        writes: Writes,
        admission: Arc<Admission>,
    ) -> Submitted {
        let size = Size::of(&writes.mutations);
        // Under load the runtime's workers are awake, and a plain wake-up needs no system call.
        let is_lone = size.records <= LONE_WRITES_MAX && admission.is_alone;
        let (reply, answers) = reply::channel(self.doorbell.as_ref().filter(|_| is_lone));
        let job = WriteJob {
            writes,
            flow,
            size,
            reply,
            admission,
        };
        if self.queues[shard].send(flow, size, Job::Write(job)) {
            Submitted::Queued(answers)
        } else {
            Submitted::Answered(refuse_all(size.records, &stopping()))
        }
    }
}

impl Writes {
    /// Submits the writes of each part, in the order in which the parts first occur.
    fn divide<P: Copy + PartialEq>(
        self,
        part_of: impl FnMut(&Mutation) -> P,
        submit: impl Fn(P, Self) -> Submitted,
    ) -> Submitted {
        let names: SmallVec<P, 4> = self.mutations.iter().map(part_of).collect();
        if let [first, others @ ..] = &names[..]
            && others.iter().all(|name| name == first)
        {
            return submit(*first, self);
        }
        let mut parts: Vec<(P, Vec<Mutation>)> = Vec::new();
        let mut part_at = Vec::with_capacity(names.len());
        for (name, mutation) in names.into_iter().zip(self.mutations) {
            let known = parts.iter().rposition(|(other, _)| *other == name);
            let at = known.unwrap_or_else(|| {
                parts.push((name, Vec::new()));
                parts.len() - 1
            });
            parts[at].1.push(mutation);
            part_at.push(at);
        }
        let submit = |(name, mutations)| {
            let read_ahead = None;
            submit(
                name,
                Self {
                    mutations,
                    read_ahead,
                    ..self
                },
            )
        };
        Submitted::Divided(part_at, parts.into_iter().map(submit).collect())
    }
}

/// The shard that decides the writes of a key, in every bucket.
pub(super) fn shard_of(key: &[u8], shards: usize) -> usize {
    (xxh3_64(key) % shards as u64) as usize
}

impl Submitted {
    /// Whether any of the writes may take effect.
    pub(super) fn is_queued(&self) -> bool {
        match self {
            Self::Answered(_) => false,
            Self::Queued(_) => true,
            Self::Divided(_, parts) => parts.iter().any(Self::is_queued),
        }
    }

    /// Waits for the answers, in the order of the writes.
    pub(super) async fn answers(self) -> Result<Vec<Answer>, Failed> {
        match self {
            Self::Answered(answers) => Ok(answers),
            Self::Queued(answers) => answers.receive().await,
            Self::Divided(part_at, parts) => {
                let mut answers = Vec::with_capacity(parts.len());
                for part in parts {
                    answers.push(Box::pin(part.answers()).await?.into_iter());
                }
                let next = |part: usize| answers[part].next().ok_or(Failed);
                part_at.into_iter().map(next).collect()
            }
        }
    }
}
