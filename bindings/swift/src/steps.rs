//! Multi-step operations: scans, updates, merges and fills.

use crate::token::Token;
use crate::values::{Committed, Entry, Failure, Page};
use annulet::facade;
use bytes::Bytes;
use std::sync::Arc;

/// A paged scan of a bucket.
#[derive(uniffi::Object)]
pub(crate) struct Scan {
    scan: facade::Scan,
}

/// The state of an `update` between its reads and commits.
#[derive(uniffi::Object)]
pub(crate) struct Update {
    update: facade::Update,
}

/// The siblings that `getMerged` has read.
#[derive(uniffi::Object)]
pub(crate) struct Merging {
    merging: facade::Merging,
}

impl Scan {
    pub(crate) fn new(scan: facade::Scan) -> Arc<Self> {
        Arc::new(Self { scan })
    }
}

impl Update {
    pub(crate) fn new(update: facade::Update) -> Arc<Self> {
        Arc::new(Self { update })
    }
}

impl Merging {
    pub(crate) fn new(merging: facade::Merging) -> Arc<Self> {
        Arc::new(Self { merging })
    }
}

#[uniffi::export]
impl Scan {
    fn leave(&self) {
        self.scan.leave();
    }

    async fn next_page(&self, token: Arc<Token>, seen: u64) -> Result<Page, Failure> {
        Ok(token.run(self.scan.next_page(seen)).await?.into())
    }
}

#[uniffi::export]
impl Update {
    async fn value(&self, token: Arc<Token>) -> Result<Option<Entry>, Failure> {
        Ok(token.run(self.update.value()).await?.map(Into::into))
    }

    async fn commit(
        &self,
        token: Arc<Token>,
        value: Option<Vec<u8>>,
    ) -> Result<Committed, Failure> {
        let commit = self.update.commit(value.map(Bytes::from));
        Ok(token.run(commit).await?.into())
    }
}

#[uniffi::export]
impl Merging {
    /// The siblings to merge, or `None` if no merge is needed.
    fn unmerged(&self) -> Option<Vec<Vec<u8>>> {
        let values = self.merging.unmerged()?;
        Some(values.into_iter().map(Into::into).collect())
    }

    /// Returns the entry, with `merged` as its value if a merge was needed.
    fn finish(&self, merged: Option<Vec<u8>>) -> Result<Option<Entry>, Failure> {
        let entry = self.merging.finish(merged.map(Bytes::from))?;
        Ok(entry.map(Into::into))
    }
}

/// The steps of a `getOrCompute`.
#[derive(uniffi::Object)]
pub(crate) struct Fill(pub(crate) facade::Fill);

#[uniffi::export]
impl Fill {
    fn hit(&self) -> Option<Entry> {
        self.0.hit().map(Into::into)
    }

    async fn value(&self, token: Arc<Token>) -> Result<Option<Entry>, Failure> {
        Ok(token.run(self.0.value()).await?.map(Into::into))
    }

    async fn commit(&self, token: Arc<Token>, value: Vec<u8>) -> Result<Entry, Failure> {
        Ok(token.run(self.0.commit(value.into())).await?.into())
    }

    fn leave(&self) {
        self.0.leave();
    }
}
