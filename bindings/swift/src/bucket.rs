//! A bucket.

use crate::lock::Lock;
use crate::options::{FillOptions, IncrementOptions, Pair, ReadOptions, ScanOptions, WriteOptions};
use crate::steps::{Fill, Merging, Scan, Update};
use crate::token::Token;
use crate::values::{Entry, Failure, Read, Resolved, Write, Written};
use crate::watch::Watch;
use annulet::facade;
use bytes::Bytes;
use std::sync::Arc;

/// A bucket.
#[derive(uniffi::Object)]
pub(crate) struct Bucket {
    bucket: annulet::Result<facade::Bucket>,
}

impl Bucket {
    pub(crate) fn new(bucket: annulet::Result<facade::Bucket>) -> Arc<Self> {
        Arc::new(Self { bucket })
    }

    fn get_bucket(&self) -> Result<&facade::Bucket, Failure> {
        self.bucket.as_ref().map_err(|error| error.clone().into())
    }
}

/// See [`facade::Count`].
#[derive(uniffi::Record)]
pub(crate) struct Count {
    value: i64,
    expires_at_ms: Option<u64>,
}

fn all(keys: Vec<Vec<u8>>) -> Vec<Bytes> {
    keys.into_iter().map(Bytes::from).collect()
}

#[uniffi::export]
impl Bucket {
    async fn get(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        options: ReadOptions,
    ) -> Result<Option<Entry>, Failure> {
        let get = self.get_bucket()?.get(key.into(), options.for_facade());
        Ok(token.run(get).await?.map(Into::into))
    }

    fn begin_fill(&self, key: Vec<u8>, options: FillOptions) -> Result<Arc<Fill>, Failure> {
        let fill = self.get_bucket()?.begin_fill(key.into(), options.into());
        Ok(Arc::new(Fill(fill)))
    }

    async fn begin_merge(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        options: ReadOptions,
    ) -> Result<Arc<Merging>, Failure> {
        let begin = self
            .get_bucket()?
            .begin_merge(key.into(), options.for_facade());
        Ok(Merging::new(token.run(begin).await?))
    }

    async fn exists(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        options: ReadOptions,
    ) -> Result<bool, Failure> {
        let exists = self.get_bucket()?.exists(key.into(), options.for_facade());
        token.run(exists).await
    }

    async fn put(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        value: Vec<u8>,
        mut options: WriteOptions,
    ) -> Result<Written, Failure> {
        let key = key.into();
        let value = value.into();
        let put = self.get_bucket()?.put(key, value, options.for_facade());
        Ok(token.run(put).await?.into())
    }

    async fn delete(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        mut options: WriteOptions,
    ) -> Result<Written, Failure> {
        let delete = self.get_bucket()?.delete(key.into(), options.for_facade());
        Ok(token.run(delete).await?.into())
    }

    async fn remove(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        mut options: WriteOptions,
    ) -> Result<bool, Failure> {
        let remove = self.get_bucket()?.remove(key.into(), options.for_facade());
        token.run(remove).await
    }

    async fn delete_prefix(
        &self,
        token: Arc<Token>,
        prefix: Vec<u8>,
        across_groups: bool,
        mut options: WriteOptions,
    ) -> Result<u64, Failure> {
        let bucket = self.get_bucket()?;
        let delete = bucket.delete_prefix(prefix.into(), across_groups, options.for_facade());
        token.run(delete).await
    }

    async fn delete_group(
        &self,
        token: Arc<Token>,
        group: Vec<u8>,
        mut options: WriteOptions,
    ) -> Result<u64, Failure> {
        let bucket = self.get_bucket()?;
        let delete = bucket.delete_group(group.into(), options.for_facade());
        token.run(delete).await
    }

    async fn clear(&self, token: Arc<Token>, mut options: WriteOptions) -> Result<u64, Failure> {
        let clear = self.get_bucket()?.clear(options.for_facade());
        token.run(clear).await
    }

    async fn increment(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        by: i64,
        options: IncrementOptions,
    ) -> Result<Count, Failure> {
        let bucket = self.get_bucket()?;
        let increment = bucket.increment_detailed(key.into(), by, options.into());
        let count = token.run(increment).await?;
        Ok(Count {
            value: count.value,
            expires_at_ms: count.expires_at_ms,
        })
    }

    async fn lock(
        &self,
        token: Arc<Token>,
        name: Vec<u8>,
        ttl_ms: f64,
        timeout_ms: Option<f64>,
    ) -> Result<Arc<Lock>, Failure> {
        let options = facade::LockOptions { timeout_ms };
        let lock = self.get_bucket()?.lock(name.into(), ttl_ms, options);
        Ok(Arc::new(Lock(token.run(lock).await?)))
    }

    async fn touch(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        mut options: WriteOptions,
    ) -> Result<Option<Written>, Failure> {
        let touch = self.get_bucket()?.touch(key.into(), options.for_facade());
        Ok(token.run(touch).await?.map(Into::into))
    }

    async fn put_if_version(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        value: Vec<u8>,
        version: String,
        mut options: WriteOptions,
    ) -> Result<Written, Failure> {
        let bucket = self.get_bucket()?;
        let key = key.into();
        let value = value.into();
        let put = bucket.put_if_version(key, value, version, options.for_facade());
        Ok(token.run(put).await?.into())
    }

    async fn put_if_absent(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        value: Vec<u8>,
        mut options: WriteOptions,
    ) -> Result<Written, Failure> {
        let bucket = self.get_bucket()?;
        let key = key.into();
        let value = value.into();
        let put = bucket.put_if_absent(key, value, options.for_facade());
        Ok(token.run(put).await?.into())
    }

    async fn delete_if_version(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        version: String,
        mut options: WriteOptions,
    ) -> Result<Written, Failure> {
        let bucket = self.get_bucket()?;
        let delete = bucket.delete_if_version(key.into(), version, options.for_facade());
        Ok(token.run(delete).await?.into())
    }

    async fn begin_update(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        mut options: WriteOptions,
    ) -> Result<Arc<Update>, Failure> {
        let begin = self
            .get_bucket()?
            .begin_update(key.into(), options.for_facade());
        Ok(Update::new(token.run(begin).await?))
    }

    async fn resolve(
        &self,
        token: Arc<Token>,
        key: Vec<u8>,
        op_id: String,
    ) -> Result<Resolved, Failure> {
        let resolve = self
            .get_bucket()?
            .resolve(key.into(), facade::op_id(&op_id));
        Ok(token.run(resolve).await?.into())
    }

    async fn multi_get(
        &self,
        token: Arc<Token>,
        keys: Vec<Vec<u8>>,
        options: ReadOptions,
    ) -> Result<Vec<Read>, Failure> {
        let get = self
            .get_bucket()?
            .multi_get::<annulet::Entry>(all(keys), options.for_facade());
        let each = token.run(get).await?;
        Ok(each.into_iter().map(Into::into).collect())
    }

    async fn multi_put(
        &self,
        token: Arc<Token>,
        entries: Vec<Pair>,
        mut options: WriteOptions,
    ) -> Result<Vec<Write>, Failure> {
        let entries = entries.into_iter();
        let entries = entries.map(|Pair { key, value }| (key.into(), value.into()));
        let put = self
            .get_bucket()?
            .multi_put(entries.collect(), options.for_facade());
        let each = token.run(put).await?;
        Ok(each.into_iter().map(Into::into).collect())
    }

    async fn multi_delete(
        &self,
        token: Arc<Token>,
        keys: Vec<Vec<u8>>,
        mut options: WriteOptions,
    ) -> Result<Vec<Write>, Failure> {
        let delete = self
            .get_bucket()?
            .multi_delete(all(keys), options.for_facade());
        let each = token.run(delete).await?;
        Ok(each.into_iter().map(Into::into).collect())
    }

    fn scan(&self, mut options: ScanOptions) -> Result<Arc<Scan>, Failure> {
        Ok(Scan::new(self.get_bucket()?.scan(options.for_facade())?))
    }

    fn cached(&self, max_stale_ms: f64, max_bytes: f64) -> Result<Arc<Self>, Failure> {
        let cached = self.get_bucket()?.cached(max_stale_ms, max_bytes)?;
        Ok(Self::new(Ok(cached)))
    }

    /// The result of a get, if the near cache has it.
    fn hit(&self, key: Vec<u8>, options: ReadOptions) -> Option<Read> {
        let get = facade::Get::new(self.bucket.as_ref().ok()?, key.into(), options.for_facade());
        Some(Ok(get.hit()?).into())
    }

    fn watch(&self, key: &[u8], level: Option<String>) -> Result<Arc<Watch>, Failure> {
        let level = level.as_deref();
        let options = facade::WatchOptions { level };
        Ok(Arc::new(Watch(self.get_bucket()?.watch(key, options)?)))
    }
}
