//! Deletes that report what they removed: one key, a group, a prefix or a whole bucket.

use super::Bucket;
use super::deletion::{Deletion, Keys};
use super::route::Kind;
use super::strong::refuse_level;
use crate::options::WriteOptions;
use annulet_coordinator::session::By;
use annulet_coordinator::strong::Task;
use annulet_coordinator::{Error, Outcome, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::register::Change;
use annulet_protocol::session::Known;
use annulet_ring::quorum::Side;
use bytes::Bytes;

impl Bucket {
    /// Deletes a key of a strong bucket, and returns whether it had a value. Of concurrent callers,
    /// one gets `true`.
    ///
    /// ```
    #[doc = connected!()]
    /// # let tokens = client.bucket("strong");
    /// tokens.put("reset:4711", "user:1").await?;
    /// assert!(tokens.remove("reset:4711").await?);
    /// assert!(!tokens.remove("reset:4711").await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Bucket::put`], and `InvalidInput` in a bucket of another mode.
    pub async fn remove(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.remove_with(key, &WriteOptions::default()).await
    }

    /// [`Bucket::remove`] with a timeout.
    ///
    /// ```
    #[doc = connected!()]
    /// # let tokens = client.bucket("strong");
    /// use annulet::WriteOptions;
    /// use std::time::Duration;
    ///
    /// let timeout = Some(Duration::from_secs(10));
    /// let patient = WriteOptions { timeout, ..WriteOptions::default() };
    /// assert!(!tokens.remove_with("reset:missing", &patient).await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `remove`.
    pub async fn remove_with(&self, key: impl AsRef<[u8]>, options: &WriteOptions) -> Result<bool> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let _writing = self.writing(&key);
        let attempt =
            |timeout| self.change_value(key.clone(), Change::Remove, options.with_timeout(timeout));
        self.counted_write(self.retrying(Side::Write, options.timeout, attempt).await)
    }

    /// Whether a remove or a touch found a value, in a strong bucket.
    pub(super) async fn change_value(
        &self,
        key: Bytes,
        change: Change,
        options: WriteOptions,
    ) -> Result<bool> {
        let refused = |error: Error| error.with_outcome(Outcome::NotApplied);
        let mut start = self.begin_write(key, &options).await?;
        if change == Change::Remove {
            let advise = |error: Error| {
                let why = format!("{}, or use `delete` if you need no answer", error.message());
                refused(Error::new(error.kind(), why).with_reason(error.reason()))
            };
            start.expect(Mode::Strong, "`remove`").map_err(advise)?;
        }
        refuse_level(&options)?;
        let paced = self
            .pace_writes(&mut [&mut start], options.timeout, (1, 0))
            .await?;
        let _turn = self.turn(&start).await.map_err(refused)?;
        let task = Task::Write(change);
        let done = self.run_strong(start.clone(), task).await;
        paced.finish(&done, 0);
        let done = done?;
        if let Some(head) = done.head {
            self.record(&start, By::Write, || Known::Register(head.version));
        }
        Ok(done.written.is_some() || done.superseded)
    }

    /// Deletes every key that starts with `prefix`, and returns how many had a value. It also
    /// deletes expired values, which the nodes may still store.
    ///
    /// **This is not atomic.** It scans the bucket and deletes page by page, so keys written
    /// meanwhile may survive. In a bucket with [groups](crate::admin::BucketSpec::group_by), the
    /// prefix must contain the separator. Otherwise the servers read all keys of the bucket.
    ///
    /// ```
    #[doc = connected!()]
    /// # let cache = client.bucket("plain");
    /// cache.put("user:7:name", "Ada").await?;
    /// cache.put("user:7:mail", "ada@example.org").await?;
    /// assert_eq!(cache.delete_prefix("user:7:").await?, 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the prefix is empty, longer than a key, or lacks the bucket's separator.
    /// Otherwise as [`Bucket::put`].
    /// If some keys may be deleted already, the outcome is unknown; repeating the call is safe.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64> {
        let options = WriteOptions::default();
        self.delete_prefix_with(prefix, &options).await
    }

    /// [`Bucket::delete_prefix`] with a level, or a timeout for each page.
    ///
    /// ```
    #[doc = connected!()]
    /// # let cache = client.bucket("plain");
    /// use annulet::{Level, WriteOptions};
    ///
    /// let everywhere = WriteOptions { level: Some(Level::All), ..WriteOptions::default() };
    /// assert_eq!(cache.delete_prefix_with("user:8:", &everywhere).await?, 0);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `delete_prefix`.
    pub async fn delete_prefix_with(
        &self,
        prefix: impl AsRef<[u8]>,
        options: &WriteOptions,
    ) -> Result<u64> {
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        self.delete_all(Keys::Prefix(prefix), options).await
    }

    /// [`Bucket::delete_prefix_with`] for a prefix that may lack the bucket's separator. It deletes
    /// every group whose name starts with it, and the servers read all keys of the bucket.
    ///
    /// ```
    #[doc = connected!()]
    /// # let mut spec = annulet::admin::BucketSpec::new(annulet::Mode::Lww);
    /// # (spec.group_by, spec.if_absent) = (Some('/'), true);
    /// # client.create_bucket_with("devices", &spec).await?;
    /// # let devices = client.bucket("devices");
    /// devices.put("guest:1/phone", "Pixel").await?;
    /// let options = annulet::WriteOptions::default();
    /// assert_eq!(devices.delete_prefix_across_groups("guest:", &options).await?, 1);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `delete_prefix`.
    pub async fn delete_prefix_across_groups(
        &self,
        prefix: impl AsRef<[u8]>,
        options: &WriteOptions,
    ) -> Result<u64> {
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        self.delete_all(Keys::AcrossGroups(prefix), options).await
    }

    /// Deletes the keys of one [group](crate::admin::BucketSpec::group_by), and returns how many
    /// had a value. The key that equals the group's name is one of them. Like
    /// [`Bucket::delete_prefix`], **this is not atomic.**
    ///
    /// ```
    #[doc = connected!()]
    /// # let mut spec = annulet::admin::BucketSpec::new(annulet::Mode::Lww);
    /// # (spec.group_by, spec.if_absent) = (Some('/'), true);
    /// # client.create_bucket_with("devices", &spec).await?;
    /// # let devices = client.bucket("devices");
    /// devices.put("user:7/phone", "Pixel").await?;
    /// devices.put("user:70/phone", "iPhone").await?;
    /// assert_eq!(devices.delete_group("user:7").await?, 1);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the bucket has no groups, or the name is empty or contains the separator.
    /// Otherwise as `delete_prefix`.
    pub async fn delete_group(&self, group: impl AsRef<[u8]>) -> Result<u64> {
        let options = WriteOptions::default();
        self.delete_group_with(group, &options).await
    }

    /// [`Bucket::delete_group`] with a level, or a timeout for each page.
    ///
    /// ```
    #[doc = connected!()]
    /// # let mut spec = annulet::admin::BucketSpec::new(annulet::Mode::Lww);
    /// # (spec.group_by, spec.if_absent) = (Some('/'), true);
    /// # client.create_bucket_with("devices", &spec).await?;
    /// # let devices = client.bucket("devices");
    /// use annulet::{Level, WriteOptions};
    ///
    /// let everywhere = WriteOptions { level: Some(Level::All), ..WriteOptions::default() };
    /// assert_eq!(devices.delete_group_with("user:8", &everywhere).await?, 0);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `delete_group`.
    pub async fn delete_group_with(
        &self,
        group: impl AsRef<[u8]>,
        options: &WriteOptions,
    ) -> Result<u64> {
        let group = Bytes::copy_from_slice(group.as_ref());
        self.delete_all(Keys::Group(group), options).await
    }

    /// Deletes every key of the bucket, and returns how many it found. The bucket stays, and the
    /// role `client` is enough. Like [`Bucket::delete_prefix`], **this is not atomic.**
    ///
    /// ```
    #[doc = connected!()]
    /// # let cache = client.bucket("latest");
    /// cache.put("page:home", "<h1>Home</h1>").await?;
    /// assert!(cache.clear().await? > 0);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `delete_prefix`.
    pub async fn clear(&self) -> Result<u64> {
        self.clear_with(&WriteOptions::default()).await
    }

    /// [`Bucket::clear`] with a level, or a timeout for each page.
    ///
    /// ```
    #[doc = connected!()]
    /// # let cache = client.bucket("register");
    /// use annulet::WriteOptions;
    /// use std::time::Duration;
    ///
    /// let timeout = Some(Duration::from_secs(10));
    /// cache.clear_with(&WriteOptions { timeout, ..WriteOptions::default() }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `clear`.
    pub async fn clear_with(&self, options: &WriteOptions) -> Result<u64> {
        self.delete_all(Keys::All, options).await
    }

    async fn delete_all(&self, keys: Keys, options: &WriteOptions) -> Result<u64> {
        Deletion::plan(self, keys, options).await?.run().await
    }
}
