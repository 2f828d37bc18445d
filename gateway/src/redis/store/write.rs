//! Single native writes, and their outcomes.

use super::{Result, Target};
use annulet::{Committed, Error, ErrorKind, IncrementOptions, Outcome, Resolved};
use annulet::{Ttl, Update, WriteOptions};
use annulet_redis::operation::{Deadline, Write};
use bytes::Bytes;
use std::time::Duration;

impl Target<'_> {
    /// An unconditional write. Only plans for `lww` buckets pass a touch.
    pub(super) async fn write(&self, key: &[u8], write: Write) -> Result<()> {
        match write {
            Write::Put(new) => {
                self.put(key, Some(new.value), until(new.expires_at_ms))
                    .await
            }
            Write::Delete => self.put(key, None, Ttl::Never).await,
            Write::Touch(new) => match self.bucket.touch(key, until(new.expires_at_ms)).await {
                Ok(_) => Ok(()),
                Err(error) => self.resolve(key, error).await,
            },
        }
    }

    /// Stores a value, or deletes the key.
    pub(super) async fn put(&self, key: &[u8], value: Option<Bytes>, ttl: Ttl) -> Result<()> {
        let options = options(ttl);
        let written = match value {
            Some(value) => self.bucket.put_with(key, value, &options).await,
            None => self.bucket.delete_with(key, &options).await,
        };
        match written {
            Ok(_) => Ok(()),
            Err(error) => self.resolve(key, error).await,
        }
    }

    pub(super) async fn put_if_absent(&self, key: &[u8], value: Bytes, ttl: Ttl) -> Result<bool> {
        match self
            .bucket
            .put_if_absent_with(key, value, &options(ttl))
            .await
        {
            Err(error) if error.kind() == ErrorKind::Conflict => Ok(false),
            written => self.is_applied(key, written.map(|_| true)).await,
        }
    }

    /// Returns `false` if the key's version or expiry time has changed since the update read it.
    pub(super) async fn commit(
        &self,
        key: &[u8],
        update: &mut Update,
        write: Write,
    ) -> Result<bool> {
        let (value, ttl) = match write {
            Write::Put(new) | Write::Touch(new) => (Some(new.value), until(new.expires_at_ms)),
            Write::Delete => (None, Ttl::Never),
        };
        let committed = update.commit_with_ttl(value, ttl).await;
        self.is_applied(key, committed.map(|step| step != Committed::Again))
            .await
    }

    /// Returns `None` if the native counter refuses the value or the sum.
    pub(super) async fn increment(&self, key: &[u8], by: i64) -> Result<Option<i64>> {
        let options = IncrementOptions {
            ttl: Ttl::Never,
            ..IncrementOptions::default()
        };
        let refused = (ErrorKind::InvalidInput, Some(Outcome::NotApplied));
        match self.bucket.increment_with(key, by, &options).await {
            Ok(sum) => Ok(Some(sum)),
            Err(error) if (error.kind(), error.outcome()) == refused => Ok(None),
            Err(error) => {
                // Even if the increment was applied, its sum is lost.
                self.resolve(key, error.clone()).await?;
                Err(error.into())
            }
        }
    }

    /// The result of a conditional write, with an unknown outcome resolved if possible.
    pub(super) async fn is_applied(
        &self,
        key: &[u8],
        result: annulet::Result<bool>,
    ) -> Result<bool> {
        match result {
            Ok(is_applied) => Ok(is_applied),
            Err(error) => self.resolve(key, error).await.map(|()| true),
        }
    }

    /// Succeeds if a write was applied despite its error.
    async fn resolve(&self, key: &[u8], error: Error) -> Result<()> {
        let outcome = match error.op_id() {
            None => error.outcome().unwrap_or(Outcome::Unknown),
            Some(op_id) => match Box::pin(self.bucket.resolve(key, op_id)).await {
                Ok(Resolved::Applied { .. }) => return Ok(()),
                Ok(Resolved::NotApplied) => Outcome::NotApplied,
                Ok(Resolved::Forgotten) | Err(_) => Outcome::Unknown,
            },
        };
        Err(error.with_outcome(outcome).into())
    }
}

/// The TTL of a `SET`. It stays relative, because only writes with equal options are batched.
pub(super) fn ttl(deadline: Option<Deadline>) -> Ttl {
    match deadline {
        Some(Deadline::After(ms @ 1..)) => Ttl::After(Duration::from_millis(ms.unsigned_abs())),
        other => until(other.map(|deadline| deadline.at_ms(0))),
    }
}

/// The bucket's default TTL is never used: `INCR` followed by `EXPIRE NX`, for example, relies on
/// a new key having no expiry time.
pub(super) fn until(expires_at_ms: Option<u64>) -> Ttl {
    expires_at_ms.map_or(Ttl::Never, Ttl::Until)
}

fn options(ttl: Ttl) -> WriteOptions {
    WriteOptions {
        ttl,
        ..WriteOptions::default()
    }
}
