//! The bucket handle of the bindings, and its calls that have a direct path.

use super::auto_batch::{Get, Put};
use super::client::Owned;
use super::fill::Fill;
use super::options::{
    ReadOptions, WatchOptions, WriteOptions, duration, not_applied, parsed, size,
};
use super::request::Request;
use super::steps::Scan;
use super::watch::Watch;
use crate::bucket::route::Kind;
use crate::bucket::{self, RawEntry};
use crate::options::{self, Entry, Written};
use annulet_coordinator::Result;
use bytes::Bytes;
use std::sync::Arc;

/// A bucket, see [`crate::Bucket`].
///
/// A call's future owns its inputs, and starts the operation when first polled. It boxes the
/// operation only then, so that it stays small while it is moved to another thread. Every operation
/// fails with `Closed` in a forked process.
#[derive(Clone, Debug)]
pub struct Bucket {
    owned: Arc<Owned<bucket::Bucket>>,
}

/// The results of a multi-call, one per key.
type Each<T> = Vec<Result<T>>;
/// An operation's bucket and parsed options.
type Begun<O> = (Arc<Owned<bucket::Bucket>>, Result<O>);

impl Bucket {
    pub(super) fn new(bucket: bucket::Bucket) -> Self {
        Self {
            owned: Arc::new(Owned::new(bucket)),
        }
    }

    /// The bucket, or `Closed` in a forked process.
    pub(super) fn ours(&self) -> Result<&bucket::Bucket> {
        self.owned.get()
    }

    /// As `ours`, with the outcome `NotApplied` on the error.
    pub(super) fn ours_to_write(&self) -> Result<&bucket::Bucket> {
        used(&self.owned)
    }

    /// Whether calls of this kind may share messages.
    pub(super) fn can_batch(&self, kind: &impl Kind) -> bool {
        self.ours().is_ok_and(|bucket| bucket.can_batch(kind))
    }

    /// Whether both are one handle.
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.owned, &other.owned)
    }

    fn reading(&self, options: ReadOptions<'_>) -> Begun<options::ReadOptions> {
        (Arc::clone(&self.owned), options.read())
    }

    fn writing(&self, options: WriteOptions<'_>) -> Begun<options::WriteOptions> {
        (Arc::clone(&self.owned), options.read())
    }

    /// See [`crate::Bucket::get_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn get(
        &self,
        key: Bytes,
        options: ReadOptions<'_>,
    ) -> impl Future<Output = Result<Option<Entry>>> + Send + use<> {
        Get::new(self, key, options).alone()
    }

    /// The steps of [`crate::Bucket::get_or_compute_with`]. [`Fill::value`] reports any error.
    pub fn begin_fill(&self, mut request: Request) -> Fill {
        let key = request.key.take().unwrap_or_default();
        Fill::new(self.clone(), key, request.filling())
    }

    /// See [`crate::Bucket::put_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn put(
        &self,
        key: Bytes,
        value: Bytes,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<Written>> + Send + use<> {
        Put::new(self, key, value, options).alone()
    }

    /// See [`crate::Bucket::multi_get_with`]. Each value is an [`Entry`], or stays a [`RawEntry`].
    ///
    /// # Errors
    /// Only for invalid options or a forked process: each key has its own result.
    pub fn multi_get<T: From<RawEntry> + Send>(
        &self,
        keys: Vec<Bytes>,
        options: ReadOptions<'_>,
    ) -> impl Future<Output = Result<Each<Option<T>>>> + Send + use<T> {
        let (owned, options) = self.reading(options);
        async move {
            let bucket = owned.get()?;
            let options = options?;
            Ok(Box::pin(bucket.multi_get_as(keys, &options)).await)
        }
    }

    /// See [`crate::Bucket::multi_put_with`].
    ///
    /// # Errors
    /// As [`Bucket::multi_get`].
    pub fn multi_put(
        &self,
        entries: Vec<(Bytes, Bytes)>,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<Each<Written>>> + Send + use<> {
        let (owned, options) = self.writing(options);
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            Ok(Box::pin(bucket.multi_put_with(entries, &options)).await)
        }
    }

    /// See [`crate::Bucket::multi_delete_with`].
    ///
    /// # Errors
    /// As [`Bucket::multi_get`].
    pub fn multi_delete(
        &self,
        keys: Vec<Bytes>,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<Each<Written>>> + Send + use<> {
        let (owned, options) = self.writing(options);
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            Ok(Box::pin(bucket.multi_delete_with(keys, &options)).await)
        }
    }

    /// See [`crate::Bucket::scan`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn scan(&self, request: Request) -> Result<Scan> {
        let bucket = self.owned.get()?;
        let options = request.scanning()?;
        let limit = options.limit;
        Ok(Scan::new(bucket.scan(options)?, limit))
    }

    /// See [`crate::Bucket::cached`]. [`Get::hit`] reads the cache without the runtime.
    ///
    /// # Errors
    /// As the linked method.
    pub fn cached(&self, max_stale_ms: f64, max_bytes: f64) -> Result<Self> {
        let max_stale = duration("maximum staleness", max_stale_ms)?;
        let max_bytes = size("near cache size", max_bytes)?;
        self.ours()?.cached(max_stale, max_bytes).map(Self::new)
    }

    /// See [`crate::Bucket::watch`].
    ///
    /// # Errors
    /// `Closed` in a forked process, and `InvalidInput` for an unknown level. [`Watch::next`]
    /// reports every other error.
    pub fn watch(&self, key: &[u8], options: WatchOptions<'_>) -> Result<Watch> {
        let options = crate::WatchOptions {
            level: parsed(options.level)?,
        };
        Ok(Watch::new(self.ours()?.watch_with(key, &options)))
    }
}

/// The bucket for a write. In a forked process it fails with the outcome `NotApplied`.
fn used(owned: &Owned<bucket::Bucket>) -> Result<&bucket::Bucket> {
    owned.get().map_err(not_applied)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Silent;

    #[tokio::test]
    async fn a_call_is_small_enough_to_be_moved_about() {
        let silent = Silent::new().await;
        let bucket = Bucket::new(silent.client.bucket("any"));
        let bytes = Bytes::from_static(b"k");
        let get = bucket.get(bytes.clone(), ReadOptions::default());
        let put = bucket.put(bytes.clone(), bytes, WriteOptions::default());
        let call = bucket.call("exists".into(), Request::default());
        assert!(size_of_val(&call) <= 256, "{}", size_of_val(&call));
        assert!(size_of_val(&get) <= 256, "{}", size_of_val(&get));
        assert!(size_of_val(&put) <= 256, "{}", size_of_val(&put));
    }
}
