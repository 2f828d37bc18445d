//! A bucket.

use crate::options::{Pair, ReadOptions, WriteOptions};
use crate::request::{Named, Reply, filled};
use crate::steps::{Fill, Scan};
use crate::token::Token;
use crate::values::{Entry, Failure, Read, Write, Written};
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

    async fn call(
        &self,
        token: Arc<Token>,
        name: String,
        request: Named,
    ) -> Result<Reply, Failure> {
        let call = self.get_bucket()?.call(name, filled(request)?);
        Ok(token.run(call).await?.into())
    }

    fn begin_fill(&self, request: Named) -> Result<Arc<Fill>, Failure> {
        let fill = self.get_bucket()?.begin_fill(filled(request)?);
        Ok(Arc::new(Fill(fill)))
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

    fn scan(&self, request: Named) -> Result<Arc<Scan>, Failure> {
        Ok(Scan::new(self.get_bucket()?.scan(filled(request)?)?))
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
