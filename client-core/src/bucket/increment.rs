//! Atomic counters in strong buckets. Concurrent increments of one key share a Paxos round.

use super::{Bucket, expires_at_ms_of};
use crate::client::Client;
use crate::driver::key_lock;
use crate::driver::run::run;
use crate::options::Ttl;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::session::By;
use annulet_coordinator::strong::StrongOperation;
use annulet_coordinator::strong::increment::{Count, Increment, take_members};
use annulet_coordinator::{Error, Outcome, Result};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::KeyId;
use annulet_protocol::session::Known;
use annulet_protocol::sync::Mutex;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::MutexGuard;
use std::time::Duration;
use tokio::sync::oneshot;

/// Options of an increment. Build it with `..Default::default()`, since it may gain fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IncrementOptions {
    /// How long a new counter lives. An existing counter keeps its expiry time.
    pub ttl: Ttl,
    /// How long the call may take, 1 ms to 10 minutes. `None`: the client's timeout.
    pub timeout: Option<Duration>,
    /// Fail with `Conflict` if the key has no value, instead of counting from 0.
    pub must_exist: bool,
}

impl Bucket {
    /// Adds `by` to a counter in a strong bucket, atomically, and returns the new value.
    ///
    /// A counter is a signed 64-bit integer in decimal text, so [`Bucket::get`] reads it and
    /// [`Bucket::put`] sets it. A key without a value counts as 0. The key keeps its expiry time.
    ///
    /// ```
    #[doc = connected!()]
    /// # let counters = client.bucket("strong");
    /// # counters.delete("visits").await?;
    /// assert_eq!(counters.increment("visits", 1).await?, 1);
    /// assert_eq!(counters.increment("visits", 10).await?, 11);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the value is not such an integer or the result would overflow; nothing
    /// was changed. Otherwise as [`Bucket::put`]. Repeating an increment whose outcome is unknown
    /// may count it twice.
    pub async fn increment(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64> {
        let options = IncrementOptions::default();
        self.increment_with(key, by, &options).await
    }

    /// [`Bucket::increment`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let limits = client.bucket("strong");
    /// use annulet::{IncrementOptions, Ttl};
    /// use std::time::Duration;
    ///
    /// let per_minute = IncrementOptions {
    ///     ttl: Ttl::After(Duration::from_mins(1)),
    ///     ..IncrementOptions::default()
    /// };
    /// if limits.increment_with("requests:ada", 1, &per_minute).await? > 100 {
    ///     println!("too many requests");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `increment`, and `Conflict` for [`IncrementOptions::must_exist`].
    pub async fn increment_with(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        options: &IncrementOptions,
    ) -> Result<i64> {
        Ok(self.increment_detailed(key, by, options).await?.value)
    }

    /// [`Bucket::increment_with`], which also returns when the counter expires.
    ///
    /// ```
    #[doc = connected!()]
    /// # let limits = client.bucket("strong");
    /// let count = limits.increment_detailed("requests:grace", 1, &Default::default()).await?;
    /// println!("{} requests until {:?}", count.value, count.expires_at_ms);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `increment_with`.
    pub async fn increment_detailed(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        options: &IncrementOptions,
    ) -> Result<Count> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let _writing = self.writing(&key);
        let attempt = |timeout| {
            let options = IncrementOptions {
                timeout,
                ..*options
            };
            self.try_increment(key.clone(), by, options)
        };
        self.counted_write(self.retrying(Side::Write, options.timeout, attempt).await)
    }

    async fn try_increment(&self, key: Bytes, by: i64, options: IncrementOptions) -> Result<Count> {
        let refused = |error: Error| error.with_outcome(Outcome::NotApplied);
        let shared = self.client.shared();
        shared.check_open().map_err(refused)?;
        let call = self.call(key, None, options.timeout);
        let mut start = self.begin_call(Side::Write, call).await.map_err(refused)?;
        start.expect(Mode::Strong, "`increment`").map_err(refused)?;
        let expiry = expires_at_ms_of(options.ttl, start.bucket().ttl_ms, self.now_ms());
        let increment = Increment {
            by,
            expires_at_ms: expiry.map_err(refused)?,
            must_exist: options.must_exist,
        };
        let paced = self
            .pace_writes(&mut [&mut start], options.timeout, (1, 0))
            .await?;
        let (reply, result) = oneshot::channel();
        let member = Member {
            start: start.clone(),
            increment,
            reply,
        };
        enqueue(&self.client, member);
        let lost = |_| shared.lost("an increment").with_outcome(Outcome::Unknown);
        let result = result.await.map_err(lost)?;
        paced.finish(&result, 0);
        let (count, version) = result?;
        self.record(&start, By::Write, || Known::Register(version));
        Ok(count)
    }
}

/// A key's hash, the key and a timeout. Only increments with the same timeout are combined, so
/// that none waits past its deadline.
type QueueId = (KeyId, Bytes, u64);

/// The increments that wait for the next operation on their key. Each queue has one task.
#[derive(Debug, Default)]
pub(crate) struct IncrementQueues(Mutex<HashMap<QueueId, VecDeque<Member>>>);

#[derive(Debug)]
struct Member {
    start: OpContext,
    increment: Increment,
    reply: oneshot::Sender<Result<(Count, Ballot)>>,
}

impl IncrementQueues {
    fn lock(&self) -> MutexGuard<'_, HashMap<QueueId, VecDeque<Member>>> {
        self.0.lock()
    }
}

fn enqueue(client: &Client, member: Member) {
    let start = &member.start;
    let id = (start.key_id, start.key.clone(), start.timeout_ms);
    match client.increments().lock().entry(id.clone()) {
        Entry::Occupied(queue) => return queue.into_mut().push_back(member),
        Entry::Vacant(queue) => queue.insert(VecDeque::from([member])),
    };
    let worker = Worker {
        client: client.clone(),
        id: Some(id),
    };
    client.shared().runtime.spawn(worker.run());
}

/// Serves one queue until it is empty.
struct Worker {
    client: Client,
    /// `None` once the queue is removed.
    id: Option<QueueId>,
}

impl Worker {
    async fn run(mut self) {
        // If the operation ahead has failed, its error explains the wait.
        let mut ahead: Option<Error> = None;
        while let Some((key_id, left)) = self.oldest() {
            let turn = self.client.shared().writes.wait(key_id, left).await;
            let (late, members) = self.take();
            let error = ahead.take().unwrap_or_else(key_lock::timed_out);
            fail(late, &error.with_outcome(Outcome::NotApplied));
            // Key locks only save work: without one, the rounds compete as those of two clients.
            ahead = self.apply(members).await;
            drop(turn);
        }
    }

    /// The key, and how long its oldest member can wait. Removes the queue if it is empty.
    fn oldest(&mut self) -> Option<(KeyId, Duration)> {
        let mut queues = self.client.increments().lock();
        let Some(Member { start, .. }) = queues.get(self.id.as_ref()?)?.front() else {
            queues.remove(&self.id.take()?);
            return None;
        };
        let left_ms = start.budget_ms(self.client.shared().clock.mono_ms());
        Some((start.key_id, Duration::from_millis(left_ms.into()) / 2))
    }

    fn take(&self) -> (Vec<Member>, Vec<Member>) {
        let mut queues = self.client.increments().lock();
        let Some(queue) = self.id.as_ref().and_then(|id| queues.get_mut(id)) else {
            return Default::default();
        };
        queue.retain(|member| !member.reply.is_closed());
        let time = |member: &Member| (member.start.timeout_ms, member.start.deadline_ms);
        take_members(queue, self.client.shared().clock.mono_ms(), time)
    }

    /// Returns the operation's error, if it has failed.
    async fn apply(&self, members: Vec<Member>) -> Option<Error> {
        let start = members.first()?.start.clone();
        let span = tracing::debug_span!("annulet.increment", members = members.len());
        let increments = members.iter().map(|member| member.increment).collect();
        let deadline_ms = start.deadline_ms;
        let done = match StrongOperation::increment(start, increments) {
            Ok(operation) => run(span, self.client.shared(), operation, deadline_ms).await,
            Err(error) => Err(error),
        };
        match done {
            Err(error) => {
                fail(members, &error);
                Some(error.without_outcome())
            }
            Ok(done) => {
                let version = done.written.unwrap_or_default();
                for (member, count) in members.into_iter().zip(done.counts) {
                    drop(member.reply.send(count.map(|count| (count, version))));
                }
                None
            }
        }
    }
}

/// If the task is dropped with its runtime, the waiting callers must not wait for ever.
impl Drop for Worker {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            self.client.increments().lock().remove(&id);
        }
    }
}

fn fail(members: Vec<Member>, error: &Error) {
    for member in members {
        drop(member.reply.send(Err(error.clone())));
    }
}
