//! Runs the operations of one key, with at most one write.

use super::write::ttl;
use super::{Done, Result, Target, Watch};
use crate::budget::{Reservation, UNCOUNTED_BYTES_MAX};
use annulet::{Entry, ReadOptions, WriteOptions};
use annulet_redis::Reply;
use annulet_redis::operation::{self, Applied, Context, Operation, Stored, Write};
use annulet_redis::plan::Strategy;
use annulet_redis::value::encode_string;
use std::hash::{BuildHasher, RandomState};

/// A key's entry with the memory that covers it.
pub(super) type Found = Option<(Entry, Reservation)>;

impl Target<'_> {
    pub(super) async fn run_key(&self, key: &[u8], operations: &[Operation]) -> Result<Done> {
        let mut _lock = None;
        let found = match self.rules.strategy(key, operations)? {
            Strategy::Put(set) => {
                let value = encode_string(set.value.clone());
                self.put(key, Some(value), ttl(set.deadline)).await?;
                return Ok(Done::written(set.reply(true)));
            }
            Strategy::Absent => {
                let (applied, memory) = self.apply(operations, None).await?;
                return Ok(done(applied.replies, memory, false));
            }
            Strategy::Overwrite => Box::pin(self.confirm_time()).await.map(|()| None)?,
            Strategy::Read { needs_value: true } => self.get(key).await?,
            Strategy::Read { needs_value: false } => Box::pin(self.head(key)).await?,
            Strategy::Approximate => {
                let locks = &self.store.locks;
                let lock = &locks[self.store.client.view().hash(0, key).0 as usize % locks.len()];
                _lock = Some(self.store.admit(lock.lock()).await?);
                self.get(key).await?
            }
            strategy => {
                return match Box::pin(self.run_native(key, strategy)).await? {
                    Some(reply) => Ok(Done::written(reply)),
                    None => Box::pin(self.update(key, operations, None)).await,
                };
            }
        };
        let (Applied { replies, write }, memory) = self.apply(operations, found).await?;
        let writes = write.is_some();
        if let Some(write) = write {
            Box::pin(self.write(key, write)).await?;
        }
        Ok(done(replies, memory, writes))
    }

    /// The compare-and-set loop, which the client's timeout ends.
    pub(super) async fn update(
        &self,
        key: &[u8],
        operations: &[Operation],
        watch: Option<&Watch>,
    ) -> Result<Done> {
        let mut update = self
            .bucket
            .begin_update(key, &WriteOptions::default())
            .await?;
        loop {
            let found = self.store.reads.get_for_update(&mut update).await?;
            if watch.is_some_and(|watch| !watch.holds(found.as_ref().map(|(entry, _)| entry))) {
                return Err(Reply::NullArray.into());
            }
            let (Applied { replies, write }, memory) = self.apply(operations, found).await?;
            let Some(write) = write else {
                return Ok(done(replies, memory, false));
            };
            if self.commit(key, &mut update, write).await? {
                return Ok(done(replies, memory, true));
            }
        }
    }

    pub(super) async fn get(&self, key: &[u8]) -> Result<Found> {
        Ok(self
            .store
            .reads
            .get(self.bucket, key, &ReadOptions::default())
            .await?)
    }

    pub(super) async fn head(&self, key: &[u8]) -> Result<Found> {
        let head = self.bucket.head(key, &ReadOptions::default()).await?;
        Ok(head.map(|head| (head, self.store.budget.empty())))
    }

    /// Runs a strong write that needs no read. `None`: the compare-and-set loop has to run it.
    async fn run_native(&self, key: &[u8], strategy: Strategy<'_>) -> Result<Option<Reply>> {
        let existed = match strategy {
            Strategy::Increment(by) => {
                return Ok(self.increment(key, by).await?.map(Reply::Integer));
            }
            Strategy::PutIfAbsent(set) => {
                let value = encode_string(set.value.clone());
                let is_stored = self.put_if_absent(key, value, ttl(set.deadline)).await?;
                return Ok(Some(set.reply(is_stored)));
            }
            Strategy::Remove => self.bucket.remove(key).await,
            Strategy::Touch(deadline) => {
                self.confirm_time().await?;
                let now_ms = self.bucket.now_ms();
                match deadline.at_ms(now_ms) {
                    at_ms if at_ms > now_ms => self.bucket.set_expiry(key, at_ms).await,
                    _ => self.bucket.remove(key).await,
                }
            }
            _ => return Ok(None),
        };
        Ok(Some(Reply::Integer(
            self.is_applied(key, existed).await?.into(),
        )))
    }

    /// Every call checks the client's estimate of cluster time, and this one does little else.
    async fn confirm_time(&self) -> Result<()> {
        Ok(self.bucket.mode().await.map(drop)?)
    }

    /// Applies the operations, and returns memory that covers the result.
    async fn apply(
        &self,
        operations: &[Operation],
        found: Found,
    ) -> Result<(Applied, Reservation)> {
        let (entry, memory) = found.unzip();
        let mut memory = memory.unwrap_or_else(|| self.store.budget.empty());
        let stored = entry.map(|entry| Stored {
            value: entry.value,
            expires_at_ms: entry.expires_at_ms,
        });
        let context = Context {
            now_ms: self.bucket.now_ms(),
            seed: RandomState::new().hash_one(0),
            value_bytes_max: self.rules.value_bytes_max,
            reply_bytes_max: self.reply_bytes_max(),
        };
        loop {
            let applied = operation::apply(operations, stored.clone(), context);
            let mut applied = applied.ok_or_else(|| self.too_large())?;
            let bytes = size(&applied.replies) + added_bytes(operations, &applied);
            if memory.try_overdraw(bytes) {
                applied.replies.iter_mut().for_each(Reply::detach);
                return Ok((applied, memory));
            }
            // A short `SETRANGE` can build a long value, which must not wait outside the budget.
            drop(applied);
            memory.resize(stored.as_ref().map_or(0, |stored| stored.value.len()));
            let grown = Box::pin(self.store.admit(memory.overdraw(bytes))).await;
            grown.map_err(|_| self.store.budget.refuse())?;
        }
    }
}

pub(super) fn size(replies: &[Reply]) -> usize {
    replies.iter().map(Reply::size).sum()
}

/// The size of the value to write, unless it is an argument, for which the connection is charged.
fn added_bytes(operations: &[Operation], applied: &Applied) -> usize {
    let Some(Write::Put(new) | Write::Touch(new)) = &applied.write else {
        return 0;
    };
    let is_source = |operation: &Operation| match operation {
        Operation::Set(set) => set.value.as_ptr() == new.value.as_ptr(),
        _ => false,
    };
    if operations.iter().any(is_source) {
        0
    } else {
        new.value.len()
    }
}

pub(super) fn done(replies: Vec<Reply>, mut memory: Reservation, may_have_written: bool) -> Done {
    let bytes = size(&replies);
    memory.resize(bytes);
    let memory = Vec::from_iter((bytes > UNCOUNTED_BYTES_MAX).then_some(memory));
    Done {
        replies,
        memory,
        may_have_written,
    }
}
