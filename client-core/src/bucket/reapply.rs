//! Applies quarantined hints as new writes.
//!
//! Everything runs at level `all`: any replica may have a newer write, and the hint is discarded
//! afterwards.

use super::{Bucket, read_operation};
use crate::driver::run::run;
use crate::options::{ReadOptions, Ttl, WriteOptions, expires_at_ms};
use annulet_coordinator::Result;
use annulet_coordinator::siblings::reapply;
use annulet_protocol::level::Level;
use annulet_protocol::record::{Kind, Record};
use annulet_protocol::siblings::Siblings;
use bytes::Bytes;

impl Bucket {
    /// Returns `false` without writing if the replicas have the record or a newer one.
    pub(crate) async fn reapply_record(&self, key: &Bytes, hint: &Record) -> Result<bool> {
        let start = self.begin_read(key.clone(), &reading()).await?;
        let span = tracing::debug_span!("annulet.read", bucket = %self.name);
        let read = read_operation(&start, true, None)?;
        let held = run(span, self.client.shared(), read, start.deadline_ms).await?;
        if held
            .head
            .is_some_and(|head| head.freshness(&hint.head).is_ge())
        {
            return Ok(false);
        }
        let value = (hint.head.kind == Kind::Value).then(|| hint.value.clone());
        let options = writing(expires_at_ms(&hint.head));
        self.write(key.clone(), value, &options).await?;
        Ok(true)
    }

    /// Returns whether any value was missing.
    pub(crate) async fn reapply_siblings(&self, key: &Bytes, hint: &Siblings) -> Result<bool> {
        let start = self.begin_read(key.clone(), &reading()).await?;
        let merge = start.bucket().merge;
        let held = self.read_siblings(start, &reading(), false).await?.record;
        let missing = reapply::missing(hint, &held, merge);
        for write in &missing {
            let value = write.value.clone();
            let options = writing(write.expires_at_ms);
            self.write(key.clone(), Some(value), &options).await?;
        }
        let start = self.begin_write(key.clone(), &writing(None)).await?;
        let span = tracing::debug_span!("annulet.write", bucket = %self.name);
        let closing = reapply::closing(start.clone(), hint, &held)?;
        run(span, self.client.shared(), closing, start.deadline_ms).await?;
        Ok(!missing.is_empty())
    }
}

fn reading() -> ReadOptions {
    ReadOptions {
        level: Some(Level::All),
        ..ReadOptions::default()
    }
}

fn writing(expires_at_ms: Option<u64>) -> WriteOptions {
    WriteOptions {
        level: Some(Level::All),
        ttl: expires_at_ms.map_or(Ttl::Never, Ttl::Until),
        ..WriteOptions::default()
    }
}
