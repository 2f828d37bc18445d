//! Admits writes and divides them among the write shards.
//!
//! A key always goes to the same shard, so shards decide their batches independently. The first
//! shard also takes the hints, which share one counter, and the node's own work. That may concern
//! any key, so it excludes the other shards while it runs.

use super::delay::Delay;
use super::reply::{self, Doorbell};
use super::split::size;
use super::writer::{Alone, Job, WriteJob};
use super::{Failed, Jobs, Queue, overloaded, refuse_all, stopping, too_slow};
use crate::budget::{Budget, Share};
use crate::clock;
use crate::config::Limits;
use crate::storage::read_ahead::ReadAhead;
use annulet_protocol::message::Answer;
use annulet_replica::rules::Mutation;
use std::sync::Arc;
use std::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// The most writes in a request that may use the doorbell. More indicate a busy client.
const LONE_WRITES_MAX: usize = 4;

/// The queues of the write shards, and their common limits.
pub(super) struct Shards {
    queues: Vec<Queue<Job>>,
    operations: Arc<Budget>,
    bytes: Arc<Budget>,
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
    /// The shard of each write, and what became of each shard's writes.
    Divided(Vec<usize>, Vec<Submitted>),
}

impl Shards {
    /// Also returns the queue that each shard's thread reads.
    pub(super) fn new(limits: &Limits) -> (Self, Vec<Arc<Jobs<Job>>>) {
        // Extra slots for the next view and for the six steps that may maintain ranges.
        let queues = (0..limits.write_shards).map(|_| Queue::new(limits.operations_queued + 7));
        let (queues, receivers) = queues.unzip();
        let shards = Self {
            queues,
            operations: Budget::new(limits.operations_queued),
            bytes: Budget::new(limits.write_bytes_queued),
            doorbell: Doorbell::new(),
        };
        (shards, receivers)
    }

    /// The operations and bytes that are queued or in progress.
    pub(super) fn queued(&self) -> (usize, usize) {
        (self.operations.used(), self.bytes.used())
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
    pub(super) fn send_alone(&self, alone: Alone) -> Result<(), Failed> {
        let is_sent = self.queues[0].send(Job::Alone(alone));
        is_sent.then_some(()).ok_or(Failed)
    }

    /// Queues all of the writes, or refuses all if they exceed a limit or would finish too late.
    pub(super) fn submit(&self, writes: Writes, delay: &Delay) -> Submitted {
        let count = writes.mutations.len();
        if count == 0 {
            return Submitted::Answered(Vec::new());
        }
        let queued = clock::now();
        let left = writes.deadline.saturating_duration_since(queued);
        if self.operations.used() > 0 && !delay.fits(left) {
            return Submitted::Answered(refuse_all(count, &too_slow("writes", delay, left)));
        }
        let bytes = writes.mutations.iter().map(size).sum();
        let shares = || Some([self.operations.take(count)?, self.bytes.take(bytes)?]);
        let Some(shares) = shares().map(Arc::new) else {
            return Submitted::Answered(refuse_all(count, &overloaded("writes", delay)));
        };
        let shards = self.queues.len();
        if shards == 1 || writes.is_exclusive {
            return self.send(0, writes, queued, shares);
        }
        let shard_of = |mutation: &Mutation| {
            let key = mutation.record().map(|(_, key)| key);
            key.map_or(0, |key| shard_of(key, shards))
        };
        let shard_at: Vec<_> = writes.mutations.iter().map(shard_of).collect();
        let mut parts = vec![Vec::new(); shards];
        for (mutation, shard) in writes.mutations.into_iter().zip(&shard_at) {
            parts[*shard].push(mutation);
        }
        let send = |(shard, mutations)| {
            let part = Writes {
                mutations,
                read_ahead: None,
                ..writes
            };
            self.send(shard, part, queued, Arc::clone(&shares))
        };
        Submitted::Divided(shard_at, parts.into_iter().enumerate().map(send).collect())
    }

    fn send(
        &self,
        shard: usize,
        writes: Writes,
        queued: Instant,
        shares: Arc<[Share; 2]>,
    ) -> Submitted {
        let count = writes.mutations.len();
        if count == 0 {
            return Submitted::Answered(Vec::new());
        }
        // Under load the runtime's workers are awake, and a plain wake-up needs no system call.
        let is_lone = count <= LONE_WRITES_MAX && self.operations.used() == count;
        let (reply, answers) = reply::channel(self.doorbell.as_ref().filter(|_| is_lone));
        let job = WriteJob {
            bytes: writes.mutations.iter().map(size).sum(),
            writes,
            queued,
            reply,
            shares,
        };
        if self.queues[shard].send(Job::Write(job)) {
            Submitted::Queued(answers)
        } else {
            Submitted::Answered(refuse_all(count, &stopping()))
        }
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
            Self::Divided(shard_at, parts) => {
                let mut answers = Vec::with_capacity(parts.len());
                for part in parts {
                    answers.push(Box::pin(part.answers()).await?.into_iter());
                }
                let next = |shard: usize| answers[shard].next().ok_or(Failed);
                shard_at.into_iter().map(next).collect()
            }
        }
    }
}
