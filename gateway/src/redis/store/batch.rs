//! Commands on several keys, and transactions. They are atomic for each key only.

use super::key::{Request, size};
use super::{Done, Failure, Result, Seen, Target, Watch};
use crate::budget::Reservation;
use annulet_redis::operation::{Operation, too_large};
use annulet_redis::plan::{Batch, Step};
use annulet_redis::{Command, Reply};
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};

/// The running total of a reply that is collected from many calls.
pub(super) struct Tally<'a> {
    target: &'a Target<'a>,
    pub(super) memory: Reservation,
    bytes: usize,
    may_have_written: bool,
}

impl Tally<'_> {
    /// Takes over the charge for a part of the reply. It fails instead of waiting, because the
    /// part is in memory already.
    pub(super) fn add(&mut self, part: Done) -> Result<Vec<Reply>> {
        self.may_have_written |= part.may_have_written;
        self.bytes += size(&part.replies);
        if self.bytes > self.target.reply_bytes_max() {
            return Err(too_large(self.target.reply_bytes_max()).into());
        }
        drop(part.memory);
        if !self.memory.try_overdraw(self.bytes) {
            return Err(self.target.store.budget.refuse().into());
        }
        Ok(part.replies)
    }
}

impl Target<'_> {
    pub(super) fn tally(&self) -> Tally<'_> {
        Tally {
            target: self,
            memory: self.store.budget.empty(),
            bytes: 0,
            may_have_written: false,
        }
    }

    pub(super) async fn run_commands(&self, commands: Vec<Command>) -> Result<Done> {
        let mut tally = self.tally();
        let mut replies = Vec::new();
        for step in self.rules.steps(commands)? {
            let result = match step {
                Step::Batch(batch) => self.run_rounds(batch, &mut tally).await,
                Step::Keyspace(command) => {
                    let done = Box::pin(self.run_keyspace(command)).await;
                    done.and_then(|done| tally.add(done))
                }
            };
            match result {
                Ok(more) => replies.extend(more),
                Err(failure) if tally.may_have_written => return Err(failure.after_write()),
                Err(failure) => return Err(failure),
            }
        }
        Ok(Done {
            replies,
            memory: vec![tally.memory],
            may_have_written: tally.may_have_written,
        })
    }

    pub(super) async fn run_watched(&self, commands: Vec<Command>, watch: Watch) -> Result<Done> {
        let is_on_key = |command: &Command| command.keys().all(|key| *key == watch.key);
        let is_confined = watch.db == self.db && commands.iter().all(is_on_key);
        let steps = <[Step; 1]>::try_from(self.rules.steps(commands)?);
        let (true, Ok([Step::Batch(mut batch)])) = (is_confined, steps) else {
            return Err(Reply::unwatched_key().into());
        };
        // The caller may have read a value that was created and deleted since the `WATCH`. It
        // cannot have read a later one, so from here on it is enough that the key is absent.
        if let Seen::Absent(version) = &watch.seen
            && *version != self.bucket.last_version(&watch.key).await?
        {
            return Err(Reply::NullArray.into());
        }
        let operations = batch.groups.pop().unwrap_or_default().1.into();
        let key = watch.key.clone();
        let request = Request {
            operations,
            watch: Some(watch),
        };
        let mut done = Box::pin(self.enqueue(&key, request)).await?;
        done.replies = batch.assemble(vec![done.replies]);
        Ok(done)
    }

    async fn run_rounds(&self, mut batch: Batch, tally: &mut Tally<'_>) -> Result<Vec<Reply>> {
        if !self.store.orders_writes(self.db) {
            let replies = self.run_groups(&batch.groups, tally).await?;
            return Ok(batch.assemble(replies));
        }
        let mut replies = vec![Vec::new(); batch.groups.len()];
        for round in batch.rounds() {
            let groups = round
                .iter()
                .map(|at| std::mem::take(&mut batch.groups[*at]));
            let groups: Vec<_> = groups.collect();
            let done = self.run_groups(&groups, tally).await?;
            for (at, done) in round.into_iter().zip(done) {
                replies[at] = done;
            }
        }
        Ok(batch.assemble(replies))
    }

    /// Returns the replies of each group. After a failure it starts no more groups, but waits for
    /// those in flight, to learn whether any of them has written.
    pub(super) async fn run_groups(
        &self,
        groups: &[(Bytes, Vec<Operation>)],
        tally: &mut Tally<'_>,
    ) -> Result<Vec<Vec<Reply>>> {
        let width = groups.len().min(KEYS_AT_ONCE);
        let permits = self
            .store
            .fan_out
            .acquire(self.bucket.name(), width.saturating_sub(1) as u32);
        let _permits = self.store.admit(permits).await?;
        let run = |at: usize| async move { (at, self.run_key(&groups[at].0, &groups[at].1).await) };
        let mut running: FuturesUnordered<_> = (0..width).map(run).collect();
        let mut waiting = width..groups.len();
        let mut result = Ok(vec![Vec::new(); groups.len()]);
        while let Some((at, done)) = running.next().await {
            tally.may_have_written |= match &done {
                Ok(done) => done.may_have_written,
                Err(failure) => matches!(failure, Failure::Unknown(_)),
            };
            let Ok(replies) = &mut result else { continue };
            match done.and_then(|done| tally.add(done)) {
                Ok(part) => {
                    replies[at] = part;
                    running.extend(waiting.next().map(run));
                }
                Err(failure) => {
                    result = Err(failure);
                    // The groups in flight may be waiting for the memory of the dropped replies.
                    tally.memory.resize(0);
                }
            }
        }
        result
    }
}

const KEYS_AT_ONCE: usize = 128;
