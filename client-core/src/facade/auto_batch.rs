//! What an event loop begins in one turn. Gets of one bucket with the same options go as one
//! operation, and so do puts: that costs each of them far less. Nobody is to notice otherwise:
//!
//! - each is told its own result, once that is there, and is given up without the others
//! - writes are stamped in the order in which they were begun
//! - no call begins later than another one that is neither a get nor a put, such as `close`

use super::bucket::Bucket;
use super::options::{ReadOptions, WriteOptions};
use super::runtime::{Begun, Call, Done, begin, begin_together};
use crate::bucket;
use crate::options::{self, Entry, Written};
use annulet_coordinator::batch::read::KEYS_MAX;
use annulet_coordinator::batch::write::VALUE_BYTES_MAX;
use annulet_coordinator::{Error, Result};
use bytes::Bytes;
use futures_util::future::{abortable, join_all};
use futures_util::{FutureExt, Stream, StreamExt, stream};
use std::future::{pending, ready};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Notify;

/// Groups of gets that others may still join: each call looks at all of them.
const OPEN_MAX: usize = 8;

/// A get that is not begun yet.
#[derive(Debug)]
pub struct Get {
    bucket: Bucket,
    key: Bytes,
    options: Result<options::ReadOptions>,
}

impl Get {
    /// The same as [`Bucket::get`], for languages that are called back.
    pub fn new(bucket: &Bucket, key: Bytes, options: ReadOptions<'_>) -> Self {
        Self {
            bucket: bucket.clone(),
            key,
            options: options.read(),
        }
    }

    /// It by itself, for a caller that blocks.
    ///
    /// # Errors
    /// As [`Bucket::get`].
    pub fn alone(self) -> impl Future<Output = Result<Option<Entry>>> + Send {
        // Not an `async fn`, which would hold all of this twice.
        let (bucket, key, options) = (self.bucket, self.key, self.options);
        async move {
            let (bucket, options) = (bucket.ours()?, options?);
            Box::pin(bucket.get_bytes(key, &options)).await
        }
    }

    /// Begins it as [`begin`] does; it goes with others of the same turn where it can.
    ///
    /// # Errors
    /// As [`begin`].
    pub fn begin(self, done: impl FnOnce(Result<Option<Entry>>) + Send + 'static) -> Result<Call> {
        match self.options {
            Ok(options) if !options.stale && self.bucket.goes_together() => {
                let (bucket, gets) = (self.bucket, Gets(options));
                begin_together(
                    |turn, tell| turn.add_get(bucket, gets, (self.key, tell)),
                    done,
                )
            }
            _ => begin(self.alone(), done),
        }
    }
}

/// A put that is not begun yet.
#[derive(Debug)]
pub struct Put {
    bucket: Bucket,
    key: Bytes,
    value: Bytes,
    options: Result<options::WriteOptions>,
}

impl Put {
    /// The same as [`Bucket::put`], for languages that are called back.
    pub fn new(bucket: &Bucket, key: Bytes, value: Bytes, options: WriteOptions<'_>) -> Self {
        Self {
            bucket: bucket.clone(),
            key,
            value,
            options: options.read(),
        }
    }

    /// It by itself, for a caller that blocks.
    ///
    /// # Errors
    /// As [`Bucket::put`].
    pub fn alone(self) -> impl Future<Output = Result<Written>> + Send {
        let (bucket, key, value, options) = (self.bucket, self.key, self.value, self.options);
        async move {
            let (bucket, options) = (bucket.ours_to_write()?, options?);
            Box::pin(bucket.write(key, Some(value), &options)).await
        }
    }

    /// Begins it as [`begin`] does; it goes with others of the same turn where it can.
    ///
    /// # Errors
    /// As [`begin`].
    pub fn begin(self, done: impl FnOnce(Result<Written>) + Send + 'static) -> Result<Call> {
        // A longer value would keep the others waiting for its checksum.
        let may_join = self.value.len() <= VALUE_BYTES_MAX && self.bucket.goes_together();
        match self.options {
            Ok(options) if may_join && options.context.is_none() => {
                let (bucket, puts, asked) = (self.bucket, Puts(options), (self.key, self.value));
                begin_together(|turn, tell| turn.add_put(bucket, puts, (asked, tell)), done)
            }
            _ => begin(self.alone(), done),
        }
    }
}

/// Operations that were begun and do not run yet.
#[derive(Default)]
pub(super) struct AutoBatch {
    /// In the order in which they are to run.
    operations: Vec<Begun>,
    /// Those that come behind them, and that others may still join. There is one group of puts,
    /// so that none passes another.
    puts: Option<Group<Puts>>,
    gets: Vec<Group<Gets>>,
}

impl AutoBatch {
    /// Adds an operation behind all that was begun before.
    pub(super) fn add(&mut self, operation: Begun) {
        self.close();
        self.operations.push(operation);
    }

    /// Takes all out, in order.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = Begun> + '_ {
        self.close();
        self.operations.drain(..)
    }

    /// Lets nobody join the groups any more. Gets come last: no put that was begun before one of
    /// them is sent after it.
    fn close(&mut self) {
        self.operations.extend(self.puts.take().map(Group::begun));
        self.operations
            .extend(self.gets.drain(..).map(Group::begun));
    }

    fn add_get(&mut self, bucket: Bucket, gets: Gets, member: Member<Gets>) -> Place {
        let mut open = self.gets.iter_mut();
        if let Some(group) = open.find(|group| group.takes(&bucket, &gets)) {
            return group.add(member);
        }
        if self.gets.len() == OPEN_MAX {
            self.close();
        }
        let mut group = Group::new(bucket, gets);
        let place = group.add(member);
        self.gets.push(group);
        place
    }

    fn add_put(&mut self, bucket: Bucket, puts: Puts, member: Member<Puts>) -> Place {
        let other = self.puts.take_if(|group| !group.takes(&bucket, &puts));
        self.operations.extend(other.map(Group::begun));
        let group = self.puts.get_or_insert_with(|| Group::new(bucket, puts));
        group.add(member)
    }
}

/// Whom to tell the result of a call.
pub(super) type Tell<T> = Box<dyn FnOnce(Result<T>) + Send>;
/// What a call of a group asks, and who.
type Member<K> = (<K as Kind>::Asked, Tell<<K as Kind>::Result>);
/// The same, who is told when this is dropped.
type Caller<K> = Done<<K as Kind>::Result, Tell<<K as Kind>::Result>>;

/// A kind of calls that go together, with the options that they share.
trait Kind: PartialEq + Send + Sync + 'static {
    /// What each of them has of its own.
    type Asked: Send;
    type Result: Send + 'static;

    /// One of them by itself.
    fn one(
        &self,
        bucket: &bucket::Bucket,
        asked: Self::Asked,
    ) -> impl Future<Output = Result<Self::Result>> + Send;

    /// See [`bucket::Bucket::get_each`].
    fn each(
        &self,
        bucket: &bucket::Bucket,
        asked: Vec<Self::Asked>,
        tell: impl FnMut(usize, Result<Self::Result>) + Send + 'static,
        given_up: impl Stream<Item = usize> + Send,
    ) -> impl Future<Output = ()> + Send;
}

#[derive(PartialEq)]
struct Gets(options::ReadOptions);

impl Kind for Gets {
    type Asked = Bytes;
    type Result = Option<Entry>;

    async fn one(&self, bucket: &bucket::Bucket, key: Bytes) -> Result<Option<Entry>> {
        Box::pin(bucket.get_bytes(key, &self.0)).await
    }

    async fn each(
        &self,
        bucket: &bucket::Bucket,
        keys: Vec<Bytes>,
        tell: impl FnMut(usize, Result<Option<Entry>>) + Send + 'static,
        given_up: impl Stream<Item = usize> + Send,
    ) {
        Box::pin(bucket.get_each(keys, &self.0, tell, given_up)).await;
    }
}

#[derive(PartialEq)]
struct Puts(options::WriteOptions);

impl Kind for Puts {
    type Asked = (Bytes, Bytes);
    type Result = Written;

    async fn one(&self, bucket: &bucket::Bucket, (key, value): (Bytes, Bytes)) -> Result<Written> {
        Box::pin(bucket.write(key, Some(value), &self.0)).await
    }

    async fn each(
        &self,
        bucket: &bucket::Bucket,
        entries: Vec<(Bytes, Bytes)>,
        tell: impl FnMut(usize, Result<Written>) + Send + 'static,
        given_up: impl Stream<Item = usize> + Send,
    ) {
        Box::pin(bucket.put_each(entries, &self.0, tell, given_up)).await;
    }
}

/// Calls that go as one operation.
struct Group<K: Kind> {
    bucket: Bucket,
    kind: K,
    /// Of each its place among all that have joined, too.
    members: Vec<(usize, K::Asked, Caller<K>)>,
    given_up: Arc<GivenUp>,
}

impl<K: Kind> Group<K> {
    fn new(bucket: Bucket, kind: K) -> Self {
        Self {
            bucket,
            kind,
            members: Vec::new(),
            given_up: Arc::default(),
        }
    }

    fn takes(&self, bucket: &Bucket, kind: &K) -> bool {
        self.members.len() < KEYS_MAX && self.bucket.is(bucket) && self.kind == *kind
    }

    fn add(&mut self, (asked, tell): Member<K>) -> Place {
        let place = self.members.len();
        self.members.push((place, asked, Done::new(tell)));
        let group = Arc::clone(&self.given_up);
        Place { group, place }
    }

    /// A fault in it is told to its callers, and is no other language's business.
    fn begun(self) -> Begun {
        Box::pin(AssertUnwindSafe(self.run()).catch_unwind().map(drop))
    }

    async fn run(mut self) {
        // Nothing at all is sent for those that were given up before their turn ended.
        let gone = self.given_up.take();
        self.members.retain(|(place, ..)| !gone.contains(place));
        let places: Vec<_> = self.members.iter().map(|(place, ..)| *place).collect();
        let given_up = self.given_up.places();
        let given_up = given_up.filter_map(|place| ready(places.binary_search(&place).ok()));
        let members = self.members.into_iter();
        let members = members.map(|(_, asked, caller)| (asked, caller));
        // It runs in the process that has begun it.
        let Ok(bucket) = self.bucket.ours() else {
            return;
        };
        // Meanwhile another bucket may have got its name.
        if members.len() <= 1 || !bucket.goes_together() {
            return apart(&self.kind, bucket, members, given_up).await;
        }
        let members = members.map(|(asked, caller)| (asked, Some(caller)));
        let (asked, mut callers): (Vec<_>, Vec<_>) = members.unzip();
        let tell = move |at: usize, result| {
            if let Some(mut caller) = callers[at].take() {
                caller.note(result);
            }
        };
        self.kind.each(bucket, asked, tell, given_up).await;
    }
}

/// Lets each of these calls go by itself.
async fn apart<K: Kind>(
    kind: &K,
    bucket: &bucket::Bucket,
    members: impl Iterator<Item = (K::Asked, Caller<K>)>,
    given_up: impl Stream<Item = usize>,
) {
    let calls = members.map(|(asked, mut caller)| {
        let (call, abort) = abortable(kind.one(bucket, asked));
        let call = async move {
            caller.note(call.await.unwrap_or_else(|_| Err(Error::given_up())));
        };
        (call, abort)
    });
    let (calls, aborts): (Vec<_>, Vec<_>) = calls.unzip();
    let give_up = given_up.for_each(|at| {
        aborts[at].abort();
        ready(())
    });
    tokio::select! {
        biased;
        _ = join_all(calls) => {}
        () = give_up.then(|()| pending()) => {}
    }
}

/// The places of the calls of a group that were given up, on their way to its operation. It is no
/// channel, which wakes somebody when it is dropped: a forked process drops what was its parent's.
#[derive(Debug, Default)]
struct GivenUp {
    places: Mutex<Vec<usize>>,
    has_more: Notify,
}

impl GivenUp {
    /// Nothing tears the list, so a poisoned lock is still good.
    fn take(&self) -> Vec<usize> {
        std::mem::take(&mut self.places.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Each of them, from now on and without end.
    fn places(&self) -> impl Stream<Item = usize> + Send + '_ {
        let next = move |()| async move {
            self.has_more.notified().await;
            Some((stream::iter(self.take()), ()))
        };
        stream::unfold((), next).flatten()
    }
}

/// Where a call is in its group.
#[derive(Clone, Debug)]
pub(super) struct Place {
    group: Arc<GivenUp>,
    place: usize,
}

impl Place {
    pub(super) fn give_up(&self) {
        let GivenUp { places, has_more } = &*self.group;
        let mut places = places.lock().unwrap_or_else(PoisonError::into_inner);
        if !places.contains(&self.place) {
            places.push(self.place);
        }
        drop(places);
        has_more.notify_one();
    }
}

#[cfg(test)]
mod tests;
