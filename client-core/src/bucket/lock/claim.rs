//! The reads and writes of a lock's key.
//!
//! They are not paced, so that a release or renewal never waits behind a burst. Reads and deletes
//! also run on a closed client, which can therefore still free its locks.

use crate::bucket::Bucket;
use crate::options::WriteOptions;
use annulet_coordinator::session::By;
use annulet_coordinator::strong::lease::claim::{self, Clocks};
use annulet_coordinator::strong::lease::{Holder, Lease};
use annulet_coordinator::{Error, Outcome, Result};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::register::Condition;
use annulet_protocol::session::Known;
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::BucketId;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use std::sync::MutexGuard;

/// One call's claim on a lock's key.
pub(super) struct Claim {
    pub(super) bucket: Bucket,
    pub(super) key: Bytes,
    pub(super) rules: claim::Claim,
    /// The bucket of the latest write, since a call can outlast the one in which it began.
    pub(super) written_in: Mutex<Option<BucketId>>,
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
            let deadline_ms = start.deadline_ms;
            let key_id = start.key_id;
            *self.written_in() = start.view.bucket_id(&bucket.name);
            let clocks = self.clocks();
            let operation = self.rules.write(start, condition, clocks)?;
            let done = bucket.drive(operation, deadline_ms).await?;
            let lease = self.rules.lease(&done, clocks);
            bucket.remember(key_id, || Known::Register(lease.version));
            Ok(lease)
        };
        bucket.counted_write(bucket.retrying(Side::Write, None, attempt).await)
    }

    /// Deletes the key if it has this version. Returns the version of the tombstone.
    pub(super) async fn delete(&self, version: Ballot) -> Result<Ballot> {
        let bucket = &self.bucket;
        let _writing = bucket.writing(&self.key);
        let attempt = |_| async move {
            let call = bucket.call(self.key.clone(), None, None);
            let start = bucket.begin_call(Side::Write, call).await.map_err(unsent)?;
            let _turn = bucket.turn(&start).await.map_err(unsent)?;
            let operation = self.rules.delete(start.clone(), version)?;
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
            let deadline_ms = start.deadline_ms;
            bucket.drive(self.rules.read(start)?, deadline_ms).await
        };
        let timeout = Some(bucket.client.shared().config.timeout);
        let done = bucket.counted_read(bucket.retrying(Side::Read, timeout, attempt).await)?;
        Ok(self.rules.holder(done, self.clocks()))
    }

    pub(super) fn written_in(&self) -> MutexGuard<'_, Option<BucketId>> {
        self.written_in.lock()
    }

    /// The lease's clock is read first, so that a pause here can only shorten the lease.
    fn clocks(&self) -> Clocks {
        Clocks {
            lease_ms: self.bucket.lease_ms(),
            mono_ms: self.bucket.client.shared().clock.mono_ms(),
            cluster_ms: self.bucket.now_ms(),
        }
    }
}

fn unsent(error: Error) -> Error {
    error.with_outcome(Outcome::NotApplied)
}
