//! Automatic batching of the calls that an event loop starts in one iteration.
//!
//! Gets of one bucket with the same options are submitted together, and so are puts, which makes
//! each much cheaper. Callers see no other difference:
//!
//! - each call gets its own result as soon as it is known, and can be cancelled by itself
//! - writes get their timestamps in the order of the calls
//! - no get or put is moved past a later call of another kind, such as `close`

use super::bucket::Bucket;
use super::options::{ReadOptions, WriteOptions};
use super::runtime::{Begun, Call, Done, begin, begin_together};
use crate::bucket::RawEntry;
use crate::bucket::route::Kind;
pub(super) use crate::bucket::route::group::GroupPosition;
use crate::bucket::route::group::{self, Caller};
use crate::options::{self, Entry, Written};
use annulet_coordinator::Result;
use annulet_coordinator::batch::write::VALUE_BYTES_MAX;
use bytes::Bytes;
use futures_util::FutureExt;
use std::panic::AssertUnwindSafe;

/// The most open groups of gets, because each call searches them.
const OPEN_MAX: usize = 8;

/// A get that has not started yet.
#[derive(Debug)]
pub struct Get {
    bucket: Bucket,
    key: Bytes,
    options: Result<options::ReadOptions>,
}

impl Get {
    /// Prepares a [`Bucket::get`], for bindings that use callbacks.
    pub fn new(bucket: &Bucket, key: Bytes, options: ReadOptions<'_>) -> Self {
        Self {
            bucket: bucket.clone(),
            key,
            options: options.read(),
        }
    }

    /// The result, if the bucket's near cache has it. It neither blocks nor uses the runtime.
    /// After `None`, run the get, which also reports any error.
    pub fn hit(&self) -> Option<Option<Entry>> {
        let bucket = self.bucket.ours().ok()?;
        let options = self.options.as_ref().ok()?;
        Some(bucket.cache_hit(&self.key, options)?.as_deref().cloned())
    }

    /// Runs it without automatic batching, for a caller that blocks.
    ///
    /// # Errors
    /// As [`Bucket::get`].
    pub fn alone(self) -> impl Future<Output = Result<Option<Entry>>> + Send {
        // Not an `async fn`, which would hold all of this twice.
        let bucket = self.bucket;
        let key = self.key;
        let options = self.options;
        async move {
            let bucket = bucket.ours()?;
            let options = options?;
            Box::pin(bucket.get_bytes(key, &options)).await
        }
    }

    /// Starts it as [`begin`] does, batched with other gets of the same iteration if possible.
    ///
    /// # Errors
    /// As [`begin`].
    pub fn begin(self, done: impl FnOnce(Result<Option<Entry>>) + Send + 'static) -> Result<Call> {
        match self.options {
            Ok(options) if self.bucket.can_batch(&options) => begin_together(
                |batch, callback| batch.add_get(self.bucket, options, (self.key, callback)),
                |entry: Result<Option<RawEntry>>| done(entry.map(|entry| entry.map(Entry::from))),
            ),
            _ => begin(self.alone(), done),
        }
    }
}

/// A put that has not started yet.
#[derive(Debug)]
pub struct Put {
    bucket: Bucket,
    key: Bytes,
    value: Bytes,
    options: Result<options::WriteOptions>,
}

impl Put {
    /// Prepares a [`Bucket::put`], for bindings that use callbacks.
    pub fn new(bucket: &Bucket, key: Bytes, value: Bytes, options: WriteOptions<'_>) -> Self {
        Self {
            bucket: bucket.clone(),
            key,
            value,
            options: options.read(),
        }
    }

    /// Runs it without automatic batching, for a caller that blocks.
    ///
    /// # Errors
    /// As [`Bucket::put`].
    pub fn alone(self) -> impl Future<Output = Result<Written>> + Send {
        let bucket = self.bucket;
        let key = self.key;
        let value = self.value;
        let options = self.options;
        async move {
            let bucket = bucket.ours_to_write()?;
            let options = options?;
            Box::pin(bucket.write(key, Some(value), &options)).await
        }
    }

    /// Starts it as [`begin`] does, batched with other puts of the same iteration if possible.
    ///
    /// # Errors
    /// As [`begin`].
    pub fn begin(self, done: impl FnOnce(Result<Written>) + Send + 'static) -> Result<Call> {
        // A longer value would keep the others waiting for its checksum.
        let is_short = self.value.len() <= VALUE_BYTES_MAX;
        match self.options {
            Ok(options) if is_short && self.bucket.can_batch(&options) => {
                let bucket = self.bucket;
                let request = (self.key, Some(self.value));
                begin_together(
                    |batch, callback| batch.add_put(bucket, options, (request, callback)),
                    done,
                )
            }
            _ => begin(self.alone(), done),
        }
    }
}

/// The calls of one event-loop iteration that have not been submitted yet.
#[derive(Default)]
pub(super) struct AutoBatch {
    /// In the order in which they are to run.
    operations: Vec<Begun>,
    /// The open groups, which run after `operations`. There is only one group of puts, so that puts
    /// are not reordered.
    puts: Option<Group<Puts>>,
    gets: Vec<Group<Gets>>,
}

impl AutoBatch {
    /// Adds an operation after all earlier ones.
    pub(super) fn add(&mut self, operation: Begun) {
        self.close();
        self.operations.push(operation);
    }

    /// Removes all operations, in order.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = Begun> + '_ {
        self.close();
        self.operations.drain(..)
    }

    /// Closes the open groups. Gets go last, so that no get overtakes an earlier put.
    fn close(&mut self) {
        self.operations.extend(self.puts.take().map(Group::begun));
        self.operations
            .extend(self.gets.drain(..).map(Group::begun));
    }

    fn add_get(&mut self, bucket: Bucket, gets: Gets, member: Member<Gets>) -> GroupPosition {
        let mut open = self.gets.iter_mut();
        if let Some(group) = open.find(|group| group.takes(&bucket, &gets)) {
            return group.add(member);
        }
        if self.gets.len() == OPEN_MAX {
            self.close();
        }
        let mut group = Group::new(bucket, gets);
        let position = group.add(member);
        self.gets.push(group);
        position
    }

    fn add_put(&mut self, bucket: Bucket, puts: Puts, member: Member<Puts>) -> GroupPosition {
        let other = self.puts.take_if(|group| !group.takes(&bucket, &puts));
        self.operations.extend(other.map(Group::begun));
        let group = self.puts.get_or_insert_with(|| Group::new(bucket, puts));
        group.add(member)
    }
}

/// The callback of a call.
pub(super) type Callback<T> = Box<dyn FnOnce(Result<T>) + Send>;
/// A request and its callback.
type Member<K> = (<K as Kind>::Request, Callback<<K as Kind>::Output>);
type Gets = options::ReadOptions;
type Puts = options::WriteOptions;

/// The callback runs when this is dropped, with or without a result.
impl<T: Send + 'static> Caller<T> for Done<T, Callback<T>> {
    fn answer(mut self, result: Result<T>) {
        self.record(result);
    }
}

/// Calls that run as one operation.
struct Group<K: Kind> {
    bucket: Bucket,
    calls: group::Group<K, Done<K::Output, Callback<K::Output>>>,
}

impl<K: Kind> Group<K> {
    fn new(bucket: Bucket, kind: K) -> Self {
        let calls = group::Group::new(kind);
        Self { bucket, calls }
    }

    fn takes(&self, bucket: &Bucket, kind: &K) -> bool {
        self.bucket.is(bucket) && self.calls.takes(kind)
    }

    fn add(&mut self, member: Member<K>) -> GroupPosition {
        let (request, callback) = member;
        self.calls.add(request, Done::new(callback))
    }

    /// A panic is reported to the group's callers as an error, and never unwinds into a binding.
    fn begun(self) -> Begun {
        let run = async move {
            // The group runs in the process that started it, so this does not fail.
            if let Ok(bucket) = self.bucket.ours() {
                self.calls.run(bucket).await;
            }
        };
        Box::pin(AssertUnwindSafe(run).catch_unwind().map(drop))
    }
}

#[cfg(test)]
mod tests;
