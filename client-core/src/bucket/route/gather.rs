//! Lets the concurrent single calls of a busy client share messages.
//!
//! While many calls are in flight, a new one joins a [`Group`] instead of starting. A task starts
//! the groups once the other runnable tasks have had their turn, so no call waits for a timer.
//! Any other write, and `close`, starts them first, which keeps the order of the calls.

use super::group::{Caller, Group, GroupPosition};
use super::kinds::LimitedRead;
use super::{Kind, lock};
use crate::bucket::Bucket;
use crate::client::Client;
use crate::options::{ReadOptions, WriteOptions};
use annulet_coordinator::Result;
use annulet_coordinator::batch::write::VALUE_BYTES_MAX;
use annulet_protocol::sync::Mutex;
use annulet_ring::quorum::Side;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::cell::Cell;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Waker};
use tokio::sync::oneshot;

/// New calls are gathered once this many are in flight. With fewer, groups are too small to repay
/// the extra task.
const CALLS_MIN: usize = 16;
/// The most groups of one kind that wait, because each call searches them.
const GROUPS_MAX: usize = 16;

thread_local! {
    /// Whether this thread is starting groups, whose own writes must not wait for that.
    static IS_STARTING: Cell<bool> = const { Cell::new(false) };
}

/// The waiting groups of one client.
#[derive(Default)]
pub(crate) struct Gather {
    in_flight: AtomicUsize,
    waiting: Mutex<Waiting>,
    /// Held from taking the groups until their writes have timestamps.
    starting: Mutex<()>,
    /// Whether a gathered write may have no timestamp yet.
    has_writes: AtomicBool,
}

#[derive(Default)]
pub(crate) struct Waiting {
    writes: Groups<WriteOptions>,
    reads: Groups<ReadOptions>,
    limited: Groups<LimitedRead>,
    /// Whether a task is about to start them.
    is_scheduled: bool,
}

/// In the order in which they start.
type Groups<K> = Vec<(Bucket, Group<K, Sender<K>>)>;
type Sender<K> = oneshot::Sender<Result<<K as Kind>::Output>>;

/// A kind of request that single calls submit.
pub(crate) trait Gathered: Kind {
    fn groups(waiting: &mut Waiting) -> &mut Groups<Self>;
}

impl Gathered for ReadOptions {
    fn groups(waiting: &mut Waiting) -> &mut Groups<Self> {
        &mut waiting.reads
    }
}

impl Gathered for LimitedRead {
    fn groups(waiting: &mut Waiting) -> &mut Groups<Self> {
        &mut waiting.limited
    }
}

impl Gathered for WriteOptions {
    fn groups(waiting: &mut Waiting) -> &mut Groups<Self> {
        &mut waiting.writes
    }
}

impl<T: Send + 'static> Caller<T> for oneshot::Sender<Result<T>> {
    fn answer(self, result: Result<T>) {
        // The call may have been cancelled.
        drop(self.send(result));
    }
}

/// A call in flight. Dropping it cancels its request, if that is in a group.
struct Call<'a> {
    gather: &'a Gather,
    position: Option<GroupPosition>,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.gather.in_flight.fetch_sub(1, Ordering::Relaxed);
        if let Some(position) = &self.position {
            position.give_up();
        }
    }
}

impl Bucket {
    /// Submits one request and returns its result.
    pub(crate) async fn submit_one<K: Gathered>(
        &self,
        kind: &K,
        request: K::Request,
    ) -> Result<K::Output> {
        let gather = self.client.gather();
        let others = gather.in_flight.fetch_add(1, Ordering::Relaxed);
        let mut call = Call {
            gather,
            position: None,
        };
        // A call that is traced keeps its own span.
        let may_join = others >= CALLS_MIN
            && K::written_bytes(&request) <= VALUE_BYTES_MAX
            && self.session.is_none()
            && !self.uses_cache::<K>()
            && !tracing::span_enabled!(target: "annulet::bucket", tracing::Level::DEBUG);
        let joined = if may_join {
            self.join(kind, request)
        } else {
            Err(request)
        };
        let (position, result) = match joined {
            Ok(joined) => joined,
            // Boxed, so that a gathered call does not carry this state.
            Err(request) => return Box::pin(kind.run_one(self, request)).await,
        };
        call.position = Some(position);
        let result = result.await;
        call.position = None;
        result.unwrap_or_else(|_| Err(self.lost("the request")))
    }

    /// Adds a request to a group, or returns it.
    fn join<K: Gathered>(&self, kind: &K, request: K::Request) -> Joined<K> {
        let shared = self.client.shared();
        let gather = self.client.gather();
        if shared.check_open().is_err() {
            return Err(request);
        }
        let mut waiting = lock(&gather.waiting);
        let groups = K::groups(&mut waiting);
        // A write must not pass an earlier one with other options.
        let last = groups.iter().rposition(|(bucket, group)| {
            bucket.name == self.name && (K::SIDE == Side::Write || group.takes(kind))
        });
        let at = match last.filter(|at| groups[*at].1.takes(kind)) {
            Some(at) => at,
            None if groups.len() < GROUPS_MAX && self.can_batch(kind) => {
                let group = Group::new(kind.with_timeout(kind.timeout()));
                groups.push((self.clone(), group));
                groups.len() - 1
            }
            None => return Err(request),
        };
        let (sender, result) = oneshot::channel();
        let position = groups[at].1.add(request, sender);
        if K::SIDE == Side::Write {
            gather.has_writes.store(true, Ordering::Release);
        }
        if !std::mem::replace(&mut waiting.is_scheduled, true) {
            drop(waiting);
            shared
                .runtime
                .spawn(Starter(Some(self.client.clone())).run());
        }
        Ok((position, result))
    }
}

type Joined<K> = std::result::Result<
    (
        GroupPosition,
        oneshot::Receiver<Result<<K as Kind>::Output>>,
    ),
    <K as Kind>::Request,
>;

/// Fails the waiting calls if it is dropped with its runtime, before it has started them.
struct Starter(Option<Client>);

impl Starter {
    async fn run(mut self) {
        tokio::task::yield_now().await;
        if let Some(client) = self.0.take() {
            client.start_gathered();
        }
    }
}

impl Drop for Starter {
    fn drop(&mut self) {
        if let Some(client) = self.0.take() {
            let waiting = std::mem::take(&mut *lock(&client.gather().waiting));
            drop(waiting);
        }
    }
}

impl Client {
    /// Gives the gathered writes their timestamps. Call it before any other write gets one.
    pub(crate) fn stamp_gathered(&self) {
        if self.gather().has_writes.load(Ordering::Acquire) {
            self.start_gathered();
        }
    }

    /// Starts all calls that have been gathered.
    pub(crate) fn start_gathered(&self) {
        if IS_STARTING.replace(true) {
            return;
        }
        let gather = self.gather();
        let runtime = &self.shared().runtime;
        let _thread = DropGuard::new((), |()| IS_STARTING.set(false));
        let _turn = lock(&gather.starting);
        let Waiting {
            writes,
            reads,
            limited,
            ..
        } = std::mem::take(&mut *lock(&gather.waiting));
        let _runtime = runtime.enter();
        let writes = writes.into_iter().map(run);
        let reads = reads.into_iter().map(run);
        for mut group in writes.chain(reads).chain(limited.into_iter().map(run)) {
            let begun = group.poll_unpin(&mut Context::from_waker(Waker::noop()));
            if begun.is_pending() {
                runtime.spawn(group);
            }
        }
        let waiting = lock(&gather.waiting);
        let has_writes = !waiting.writes.is_empty();
        gather.has_writes.store(has_writes, Ordering::Release);
    }
}

fn run<K: Kind>(batch: (Bucket, Group<K, Sender<K>>)) -> BoxFuture<'static, ()> {
    let (bucket, group) = batch;
    async move { group.run(&bucket).await }.boxed()
}

impl std::fmt::Debug for Gather {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gather").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Silent;
    use annulet_coordinator::ErrorKind;

    #[test]
    fn calls_are_gathered_once_many_are_in_flight_and_fail_with_their_runtime() {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().unwrap();
        let silent = runtime.block_on(Silent::new());
        let bucket = silent.bucket();
        let gather = silent.client.gather();
        let entered = runtime.enter();
        let mut calls = Vec::new();
        for groups in [&[0; CALLS_MIN][..], &[1, 1]].concat() {
            let mut call = Box::pin(bucket.get("k"));
            assert_eq!(call.as_mut().now_or_never(), None);
            assert_eq!(lock(&gather.waiting).reads.len(), groups);
            calls.push(call);
        }
        drop(entered);
        drop(runtime);
        let failed = calls.pop().unwrap().now_or_never().unwrap();
        assert_eq!(failed.unwrap_err().kind(), ErrorKind::Closed);
    }
}
