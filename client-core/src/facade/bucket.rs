//! The bucket handle of the bindings.

use super::auto_batch::{Get, Put};
use super::client::Owned;
use super::fill::Fill;
use super::lock::Lock;
use super::options::{FillOptions, WatchOptions, duration, parsed, size};
use super::options::{IncrementOptions, LockOptions, ReadOptions, ScanOptions, WriteOptions};
use super::steps::{Merging, Scan, Update};
use super::watch::Watch;
use crate::bucket::route::Kind;
use crate::bucket::{self, RawEntry};
use crate::options::{self, Entry, Written};
use annulet_coordinator::OpId;
use annulet_coordinator::strong::Resolved;
use annulet_coordinator::strong::increment::Count;
use annulet_coordinator::{Outcome, Result};
use bytes::Bytes;
use std::sync::Arc;

/// A bucket, see [`crate::Bucket`].
///
/// Options are parsed when the call is made. The returned future owns its inputs, and starts the
/// operation when first polled. It boxes the operation only then, so that it stays small while it
/// is moved to another thread. Every operation fails with `Closed` in a forked process.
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

    /// See [`crate::Bucket::begin_merge`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn begin_merge(
        &self,
        key: Bytes,
        options: ReadOptions<'_>,
    ) -> impl Future<Output = Result<Merging>> + Send + use<> {
        let (owned, options) = self.reading(options);
        async move {
            let bucket = owned.get()?;
            let options = options?;
            let merging = Box::pin(bucket.begin_merge(key, &options)).await?;
            Ok(Merging::new(merging))
        }
    }

    /// The steps of [`crate::Bucket::get_or_compute_with`]. [`Fill::value`] reports any error.
    pub fn begin_fill(&self, key: Bytes, options: FillOptions) -> Fill {
        Fill::new(self.clone(), key, options.read())
    }

    /// See [`crate::Bucket::exists_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn exists(
        &self,
        key: Bytes,
        options: ReadOptions<'_>,
    ) -> impl Future<Output = Result<bool>> + Send + use<> {
        let (owned, options) = self.reading(options);
        async move {
            let bucket = owned.get()?;
            let options = options?;
            Box::pin(bucket.exists_with(key, &options)).await
        }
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

    /// See [`crate::Bucket::delete_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn delete(
        &self,
        key: Bytes,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<Written>> + Send + use<> {
        let (owned, options) = self.writing(options);
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            Box::pin(bucket.delete_with(key, &options)).await
        }
    }

    /// See [`crate::Bucket::remove_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn remove(
        &self,
        key: Bytes,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<bool>> + Send + use<> {
        let (owned, options) = self.writing(options);
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            Box::pin(bucket.remove_with(key, &options)).await
        }
    }

    /// See [`crate::Bucket::delete_prefix_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn delete_prefix(
        &self,
        prefix: Bytes,
        across_groups: bool,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<u64>> + Send + use<> {
        let (owned, options) = self.writing(options);
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            if across_groups {
                Box::pin(bucket.delete_prefix_across_groups(prefix, &options)).await
            } else {
                Box::pin(bucket.delete_prefix_with(prefix, &options)).await
            }
        }
    }

    /// See [`crate::Bucket::delete_group_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn delete_group(
        &self,
        group: Bytes,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<u64>> + Send + use<> {
        let (owned, options) = self.writing(options);
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            Box::pin(bucket.delete_group_with(group, &options)).await
        }
    }

    /// See [`crate::Bucket::clear_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn clear(
        &self,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<u64>> + Send + use<> {
        let (owned, options) = self.writing(options);
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            Box::pin(bucket.clear_with(&options)).await
        }
    }

    /// See [`crate::Bucket::increment_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn increment(
        &self,
        key: Bytes,
        by: i64,
        options: IncrementOptions,
    ) -> impl Future<Output = Result<i64>> + Send + use<> {
        let owned = Arc::clone(&self.owned);
        let options = options.read();
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            Box::pin(bucket.increment_with(key, by, &options)).await
        }
    }

    /// See [`crate::Bucket::increment_detailed`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn increment_detailed(
        &self,
        key: Bytes,
        by: i64,
        options: IncrementOptions,
    ) -> impl Future<Output = Result<Count>> + Send + use<> {
        let owned = Arc::clone(&self.owned);
        let options = options.read();
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            Box::pin(bucket.increment_detailed(key, by, &options)).await
        }
    }

    /// See [`crate::Bucket::lock_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn lock(
        &self,
        name: Bytes,
        ttl_ms: f64,
        options: LockOptions,
    ) -> impl Future<Output = Result<Lock>> + Send + use<> {
        let owned = Arc::clone(&self.owned);
        let options = options.read(ttl_ms);
        async move {
            let bucket = used(&owned)?;
            let (ttl, options) = options?;
            Box::pin(bucket.lock_with(name, ttl, &options))
                .await
                .map(Lock::new)
        }
    }

    /// See [`crate::Bucket::touch_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn touch(
        &self,
        key: Bytes,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<Option<Written>>> + Send + use<> {
        let (owned, options) = self.writing(options);
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            Box::pin(bucket.touch_with(key, &options)).await
        }
    }

    /// See [`crate::Bucket::put_if_version_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn put_if_version(
        &self,
        key: Bytes,
        value: Bytes,
        version: String,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<Written>> + Send + use<> {
        let (owned, options) = self.writing(options);
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            let put = bucket.put_if_version_with(key, value, &version, &options);
            Box::pin(put).await
        }
    }

    /// See [`crate::Bucket::put_if_absent_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn put_if_absent(
        &self,
        key: Bytes,
        value: Bytes,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<Written>> + Send + use<> {
        let (owned, options) = self.writing(options);
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            Box::pin(bucket.put_if_absent_with(key, value, &options)).await
        }
    }

    /// See [`crate::Bucket::delete_if_version_with`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn delete_if_version(
        &self,
        key: Bytes,
        version: String,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<Written>> + Send + use<> {
        let (owned, options) = self.writing(options);
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            let delete = bucket.delete_if_version_with(key, &version, &options);
            Box::pin(delete).await
        }
    }

    /// See [`crate::Bucket::begin_update`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn begin_update(
        &self,
        key: Bytes,
        options: WriteOptions<'_>,
    ) -> impl Future<Output = Result<Update>> + Send + use<> {
        let (owned, options) = self.writing(options);
        async move {
            let bucket = used(&owned)?;
            let options = options?;
            let update = Box::pin(bucket.begin_update(key, &options)).await?;
            Ok(Update::new(update))
        }
    }

    /// See [`crate::Bucket::resolve`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn resolve(
        &self,
        key: Bytes,
        op_id: Result<OpId>,
    ) -> impl Future<Output = Result<Resolved>> + Send + use<> {
        let owned = Arc::clone(&self.owned);
        async move { Box::pin(owned.get()?.resolve(key, &op_id?)).await }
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
    pub fn scan(&self, options: ScanOptions<'_>) -> Result<Scan> {
        let bucket = self.owned.get()?;
        let options = options.read()?;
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
    let bucket = owned.get();
    bucket.map_err(|error| error.with_outcome(Outcome::NotApplied))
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
        assert!(size_of_val(&get) <= 256, "{}", size_of_val(&get));
        assert!(size_of_val(&put) <= 256, "{}", size_of_val(&put));
    }
}
