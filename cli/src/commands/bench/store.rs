//! A bucket as the store that the load generator drives.

use super::contexts::Contexts;
use crate::connect::Session;
use annulet::{Error, Result};
use annulet_load::Store;
use bytes::Bytes;
use std::sync::Arc;

#[derive(Clone)]
pub(super) struct BucketStore {
    pub(super) session: Arc<Session>,
    pub(super) contexts: Contexts,
}

impl Store for BucketStore {
    type Error = Error;

    fn error_kind(error: &Error) -> &'static str {
        error.kind().as_str()
    }

    async fn get(&mut self, key: String) -> Result<bool> {
        let options = self.session.reading();
        Ok(self.session.bucket.get_with(key, &options).await?.is_some())
    }

    async fn put(&mut self, key: String, value: Bytes) -> Result<()> {
        let options = self.contexts.writing(&self.session, &key).await?;
        let written = self.session.bucket.put_with(&key, value, &options).await?;
        self.contexts.record(key, written.context);
        Ok(())
    }

    async fn get_for_update(&mut self, key: String) -> Result<bool> {
        let options = self.session.reading();
        let Some(entry) = self.session.bucket.get_with(&key, &options).await? else {
            return Ok(false);
        };
        self.contexts.record(key, Some(entry.context));
        Ok(true)
    }

    async fn multi_get(&mut self, keys: Vec<String>) -> Vec<Result<bool>> {
        let keys = keys.into_iter().map(Bytes::from);
        let options = self.session.reading();
        let found = self.session.bucket.multi_get_with(keys, &options).await;
        found.into_iter().map(|read| Ok(read?.is_some())).collect()
    }

    async fn multi_put(&mut self, entries: Vec<(String, Bytes)>) -> Vec<Result<()>> {
        let entries = entries.into_iter().map(|(key, value)| (key.into(), value));
        let options = self.session.writing(None);
        let written = self.session.bucket.multi_put_with(entries, &options).await;
        written.into_iter().map(|write| write.map(drop)).collect()
    }
}
