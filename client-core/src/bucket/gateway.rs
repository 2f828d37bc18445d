//! Calls that only the gateway makes. They are not a stable API.

use super::route::Kind;
use super::route::kinds::LimitedRead;
use super::{Bucket, Read, plain_entry};
use crate::options::{Entry, ReadOptions, WriteOptions};
use annulet_coordinator::Result;
use annulet_coordinator::strong::Task;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::register::Change;
use annulet_ring::quorum::Side;
use bytes::Bytes;

impl Bucket {
    /// The timeout of a call that sets none.
    #[doc(hidden)]
    pub fn default_timeout(&self) -> std::time::Duration {
        self.client.shared().config.timeout
    }

    /// A get for a caller that reserves memory before it fetches a value. If a replica has more
    /// than `bytes_max`, the call fails with `Error::is_over_read_limit`.
    #[doc(hidden)]
    pub async fn get_limited(
        &self,
        key: &[u8],
        bytes_max: u32,
        options: &ReadOptions,
    ) -> Result<Option<Entry>> {
        let key = Bytes::copy_from_slice(key);
        let options = *options;
        let kind = LimitedRead { options, bytes_max };
        Ok(self.submit_one(&kind, key).await?.map(Entry::from))
    }

    /// The version and expiry time of a key in an `lww` or `strong` bucket, with an empty value.
    /// Also returns the value's length, if the replicas report it.
    #[doc(hidden)]
    pub async fn head(
        &self,
        key: &[u8],
        options: &ReadOptions,
    ) -> Result<Option<(Entry, Option<u32>)>> {
        let key = &Bytes::copy_from_slice(key);
        let attempt = |timeout| async move {
            let options = options.with_timeout(timeout);
            let mut start = self.begin_read(key.clone(), &options).await?;
            start.wants_length = true;
            let paced = self.pace_read(&mut start, timeout, 1).await?;
            let read = self.run_read(start, &options, true).await;
            paced.finish(&read, 0);
            let Read { live, length, .. } = read?;
            Ok(live.map(|live| (plain_entry(Bytes::new(), live), length)))
        };
        self.retrying(Side::Read, options.timeout, attempt).await
    }

    /// The version of a key's value or tombstone, in a strong bucket.
    #[doc(hidden)]
    pub async fn last_version(&self, key: &[u8]) -> Result<Option<String>> {
        let key = &Bytes::copy_from_slice(key);
        let attempt = |timeout| async move {
            let options = ReadOptions::default().with_timeout(timeout);
            let mut start = self.begin_read(key.clone(), &options).await?;
            let paced = self.pace_read(&mut start, timeout, 1).await?;
            let task = Task::Read {
                head_only: true,
                stale: false,
            };
            let read = self.run_strong(start, task).await;
            paced.finish(&read, 0);
            let version = read?.head.map(|head| head.version);
            let version = version.filter(|version| *version != Ballot::default());
            Ok(version.map(|version| version.to_string()))
        };
        self.retrying(Side::Read, None, attempt).await
    }

    /// A touch in a strong bucket that returns exactly whether it was applied. [`Bucket::touch`]
    /// may return `None` if the key was deleted right afterwards.
    #[doc(hidden)]
    pub async fn set_expiry(&self, key: &[u8], expires_at_ms: u64) -> Result<bool> {
        let key = Bytes::copy_from_slice(key);
        let expires_at_ms = Some(expires_at_ms);
        let _writing = self.writing(&key);
        let attempt = |timeout| {
            let options = WriteOptions::default().with_timeout(timeout);
            self.change_value(key.clone(), Change::Touch { expires_at_ms }, options)
        };
        self.counted_write(self.retrying(Side::Write, None, attempt).await)
    }
}
