//! Runs the operations of one key, with at most one write.

use super::write::ttl;
use super::{Done, Result, Target, Watch};
use crate::budget::{Reservation, UNCOUNTED_BYTES_MAX};
use crate::redis::lua::{self, Luau};
use crate::text;
use annulet::{Entry, ReadOptions, WriteOptions};
use annulet_redis::Reply;
use annulet_redis::operation::{self, Applied, Context, Member, Operation, Stored, Write};
use annulet_redis::plan::Strategy;
use annulet_redis::value::{encode_string, is_collection};
use bytes::Bytes;
use std::borrow::Cow;
use std::hash::{BuildHasher, RandomState};

/// A key's entry with the memory that covers it.
pub(super) type Found = Option<(Entry, Reservation)>;

/// The part of one command or transaction that concerns the key.
pub(super) struct Request<'a> {
    pub(super) operations: Cow<'a, [Operation]>,
    pub(super) watch: Option<Watch>,
}

impl Target<'_> {
    pub(super) async fn run_key(&self, key: &Bytes, operations: &[Operation]) -> Result<Done> {
        let strategy = self.rules.strategy(key, operations)?;
        if self
            .rules
            .is_queued(strategy, || self.store.queues.exists(self.db, key))
        {
            let request = Request {
                operations: operations.to_vec().into(),
                watch: None,
            };
            return Box::pin(self.enqueue(key, request)).await;
        }
        let request = Request {
            operations: operations.into(),
            watch: None,
        };
        self.run_requests(key, &[request], strategy)
            .await?
            .swap_remove(0)
    }

    /// Returns the results of the first request and of as many others as fit into its write.
    pub(super) async fn run_requests(
        &self,
        key: &[u8],
        requests: &[Request<'_>],
        strategy: Strategy<'_>,
    ) -> Result<Vec<Result<Done>>> {
        let found = match strategy {
            Strategy::Put(set) => {
                let value = encode_string(set.value.clone());
                self.put(key, Some(value), ttl(set.deadline)).await?;
                return Ok(vec![Ok(Done::written(set.reply(true)))]);
            }
            Strategy::Absent => {
                let (applied, memory) = self.apply(requests, None).await?;
                return Ok(self.finish(applied.results, memory, false));
            }
            Strategy::Overwrite => Box::pin(self.confirm_time()).await.map(|()| None)?,
            Strategy::Read { needs_value: true } | Strategy::Approximate => self.get(key).await?,
            Strategy::Read { needs_value: false } => Box::pin(self.head(key)).await?,
            strategy => {
                return match Box::pin(self.run_native(key, strategy)).await? {
                    Some(reply) => Ok(vec![Ok(Done::written(reply))]),
                    None => Box::pin(self.update(key, requests)).await,
                };
            }
        };
        let (Applied { results, write }, memory) = self.apply(requests, found).await?;
        let writes = write.is_some();
        if let Some(write) = write {
            Box::pin(self.write(key, write)).await?;
        }
        Ok(self.finish(results, memory, writes))
    }

    /// The compare-and-set loop, which the client's timeout ends. It repeats the operations after a
    /// conflict, but never after an unknown outcome.
    async fn update(&self, key: &[u8], requests: &[Request<'_>]) -> Result<Vec<Result<Done>>> {
        let mut update = self
            .bucket
            .begin_update(key, &WriteOptions::default())
            .await?;
        loop {
            let found = self.store.reads.get_for_update(&mut update).await?;
            let (Applied { results, write }, memory) = self.apply(requests, found).await?;
            let Some(write) = write else {
                return Ok(self.finish(results, memory, false));
            };
            if self.commit(key, &mut update, write).await? {
                return Ok(self.finish(results, memory, true));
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
        Ok(head.map(|(head, _)| (head, self.store.budget.empty())))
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

    /// Applies the requests, and returns memory that covers the result.
    async fn apply(
        &self,
        requests: &[Request<'_>],
        found: Found,
    ) -> Result<(Applied, Reservation)> {
        let (entry, memory) = found.unzip();
        let mut memory = memory.unwrap_or_else(|| self.store.budget.empty());
        let members = Vec::from_iter(requests.iter().map(|request| {
            Member {
                operations: &request.operations,
                watch_holds: request
                    .watch
                    .as_ref()
                    .map(|watch| watch.holds(entry.as_ref())),
            }
        }));
        let stored = entry.map(|entry| Stored {
            value: entry.value,
            expires_at_ms: entry.expires_at_ms,
        });
        let old = stored.as_ref().map_or(&[][..], |stored| &stored.value);
        // A long string is the whole response, so copying it would free nothing.
        let copied_bytes_max = if is_collection(old) {
            usize::MAX
        } else {
            LARGE_BYTES
        };
        loop {
            let mut applied = self.apply_once(&members, stored.clone()).await?;
            let bytes = applied.reply_bytes() + added_bytes(&members, &applied);
            if memory.try_overdraw(bytes) {
                let replies = applied.results.iter_mut().flatten().flatten();
                replies.for_each(|reply| reply.detach(copied_bytes_max));
                self.warn_if_large(&applied);
                return Ok((applied, memory));
            }
            // A short `SETRANGE` can build a long value, which must not wait outside the budget.
            drop(applied);
            memory.resize(old.len());
            let grown = Box::pin(self.store.admit(memory.overdraw(bytes))).await;
            grown.map_err(|_| self.store.budget.refuse())?;
        }
    }

    async fn apply_once(&self, members: &[Member<'_>], stored: Option<Stored>) -> Result<Applied> {
        let context = Context {
            now_ms: self.bucket.now_ms(),
            seed: RandomState::new().hash_one(0),
            rules: self.rules,
            reply_bytes_max: self.reply_bytes_max(),
        };
        if !operations(members).any(|operation| matches!(operation, Operation::Script(_))) {
            return Ok(operation::apply(
                members,
                stored,
                context,
                &mut Luau::new(lua::FULL),
            ));
        }
        let owned = members
            .iter()
            .map(|member| (member.operations.to_vec(), member.watch_holds));
        let owned = Vec::from_iter(owned);
        let batch = move |luau: &mut Luau| {
            let members = owned.iter().map(|(operations, holds)| Member {
                operations,
                watch_holds: *holds,
            });
            operation::apply(&Vec::from_iter(members), stored.clone(), context, luau)
        };
        Ok(Box::pin(self.store.admit(self.store.script_threads.run(batch))).await??)
    }

    /// Does not log the key, because keys such as session ids are secrets.
    fn warn_if_large(&self, applied: &Applied) {
        let Some(Write::Put(Stored { value, .. })) = &applied.write else {
            return;
        };
        if value.len() > LARGE_BYTES && is_collection(value) {
            self.store.metrics.large_collections.inc();
            self.opened.size_warning.call_once(|| {
                text::warn(&format!(
                    "a hash or set in database {} has grown over 1 MiB, and each change rewrites \
                     all of it: find it with `redis-cli --bigkeys`, and split it",
                    self.db
                ));
            });
        }
    }

    /// Charges each request for its replies.
    fn finish(
        &self,
        results: Vec<Result<Vec<Reply>, Reply>>,
        memory: Reservation,
        has_written: bool,
    ) -> Vec<Result<Done>> {
        let mut memory = Some(memory);
        let finish = |result: Result<_, Reply>| {
            let memory = memory.take().unwrap_or_else(|| self.store.budget.empty());
            Ok(done(result?, memory, has_written))
        };
        results.into_iter().map(finish).collect()
    }
}

pub(super) fn size(replies: &[Reply]) -> usize {
    replies.iter().map(Reply::size).sum()
}

fn operations<'a>(members: &'a [Member<'_>]) -> impl Iterator<Item = &'a Operation> {
    members.iter().flat_map(|member| member.operations)
}

/// The size of the value to write, unless it is an argument, for which the connection is charged.
fn added_bytes(members: &[Member<'_>], applied: &Applied) -> usize {
    let Some(Write::Put(new) | Write::Touch(new)) = &applied.write else {
        return 0;
    };
    let is_source = |operation: &Operation| match operation {
        Operation::Set(set) => set.value.as_ptr() == new.value.as_ptr(),
        _ => false,
    };
    if operations(members).any(is_source) {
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

const LARGE_BYTES: usize = 1 << 20;
