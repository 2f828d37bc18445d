//! The reads and writes of a lock's key.
//!
//! They are not paced, so that a release or renewal never waits behind a burst. Reads and deletes
//! also run on a closed client, which can therefore still free its locks.

use crate::bucket::Bucket;
use crate::options::WriteOptions;
use annulet_coordinator::session::By;
use annulet_coordinator::strong::lease::{Holder, Lease, value_of};
use annulet_coordinator::strong::{StrongOperation, Task};
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::OpId;
use annulet_protocol::register::{Change, Condition};
use annulet_protocol::session::Known;
use annulet_ring::quorum::Side;
use bytes::Bytes;

/// One call's claim on a lock's key.
pub(super) struct Claim {
    pub(super) bucket: Bucket,
    pub(super) key: Bytes,
    pub(super) id: OpId,
    pub(super) ttl_ms: u64,
}

impl Claim {
    /// Writes the claim with a full TTL.
    pub(super) async fn write(&self, condition: Condition) -> Result<Lease> {
        let bucket = &self.bucket;
        let _writing = bucket.writing(&self.key);
        let attempt = |_| async move {
            let options = WriteOptions::default();
            let start = bucket.begin_write(self.key.clone(), &options).await?;
            let _turn = bucket.turn(&start).await.map_err(unsent)?;
            let until_ms = bucket.lease_ms() + self.ttl_ms;
            // The lease runs during the wait for a turn, and a renewal has less of it left.
            let queue_until_ms = match condition {
                Condition::Version(_) => 0,
                _ => bucket.client.shared().clock.mono_ms() + self.ttl_ms / 3,
            };
            let change = Change::Set {
                value: value_of(&self.id),
                expires_at_ms: Some(bucket.now_ms() + self.ttl_ms),
                condition,
            };
            let deadline_ms = start.deadline_ms;
            let hash = start.hash;
            let operation = StrongOperation::new(start, Task::Write(change))?.fenced();
            let operation = operation.queue_until(queue_until_ms);
            let version = bucket.drive(operation, deadline_ms).await?.written;
            let version = version.unwrap_or_default();
            bucket.remember(hash, || Known::Register(version));
            Ok(Lease { version, until_ms })
        };
        bucket.counted_write(bucket.retrying(Side::Write, None, attempt).await)
    }

    /// Renews a lease. `None`: the lock is lost.
    pub(super) async fn renew(&self, lease: Lease) -> Result<Option<Lease>> {
        match self.write(Condition::Version(lease.version)).await {
            Err(error) if error.kind() == ErrorKind::Conflict => Ok(match self.read().await?.0 {
                Holder::This(lease) => Some(lease),
                Holder::None | Holder::Another(_) => None,
            }),
            renewed => renewed.map(Some),
        }
    }

    /// Deletes the key if it has this version. Returns the version of the tombstone.
    pub(super) async fn delete(&self, version: Ballot) -> Result<Ballot> {
        let bucket = &self.bucket;
        let condition = Condition::Version(version);
        let _writing = bucket.writing(&self.key);
        let attempt = |_| async move {
            let call = bucket.call(self.key.clone(), None, None);
            let start = bucket.begin_call(Side::Write, call).await.map_err(unsent)?;
            let _turn = bucket.turn(&start).await.map_err(unsent)?;
            let delete = Task::Write(Change::Delete { condition });
            let operation = StrongOperation::new(start.clone(), delete)?.queue_until(0);
            let done = bucket.drive(operation, start.deadline_ms).await?;
            let tombstone = done.written.unwrap_or_default();
            bucket.record(&start, By::Write, || Known::Register(tombstone));
            Ok(tombstone)
        };
        bucket.counted_write(bucket.retrying(Side::Write, None, attempt).await)
    }

    /// Finds the holder, and the version of the key's value or tombstone.
    pub(super) async fn read(&self) -> Result<(Holder, Ballot)> {
        let bucket = &self.bucket;
        let attempt = |timeout| async move {
            let call = bucket.call(self.key.clone(), None, timeout);
            let start = bucket.begin_call(Side::Read, call).await?;
            let read = Task::Read {
                head_only: false,
                stale: false,
            };
            bucket.run_strong(start, read).await
        };
        let timeout = Some(bucket.client.shared().config.timeout);
        let done = bucket.counted_read(bucket.retrying(Side::Read, timeout, attempt).await)?;
        let version = done.head.map(|head| head.version).unwrap_or_default();
        let holder = match done.head.zip(done.value) {
            None => Holder::None,
            Some((_, value)) if value != value_of(&self.id) => Holder::Another(value),
            Some((head, _)) => {
                let now_ms = bucket.lease_ms();
                let expires_at_ms = head.expires_at_ms.unwrap_or(u64::MAX);
                let left_ms = expires_at_ms.saturating_sub(bucket.now_ms());
                let until_ms = now_ms + left_ms.min(self.ttl_ms);
                Holder::This(Lease { version, until_ms })
            }
        };
        Ok((holder, version))
    }
}

fn unsent(error: Error) -> Error {
    error.with_outcome(Outcome::NotApplied)
}
