//! Reads and writes of one key.

use super::Bucket;
use crate::options::{Entry, ReadOptions, WriteOptions, Written};
use annulet_coordinator::Result;
use bytes::Bytes;

impl Bucket {
    /// Reads a key. Returns `None` if it is absent or has expired.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// profiles.put("user:get", "Ada").await?;
    /// let profile = profiles.get("user:get").await?;
    /// assert_eq!(profile.map(|entry| entry.value), Some("Ada".into()));
    /// assert_eq!(profiles.get("user:nobody").await?, None);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput`, or `Unavailable`, `Timeout` or `Overloaded` if too few replicas answered.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        self.get_with(key, &ReadOptions::default()).await
    }

    /// [`Bucket::get`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// use annulet::{Level, ReadOptions};
    /// use std::time::Duration;
    ///
    /// // Reads from the nearest replica, and times out after a second.
    /// let quick = ReadOptions {
    ///     level: Some(Level::One),
    ///     timeout: Some(Duration::from_secs(1)),
    ///     ..ReadOptions::default()
    /// };
    /// if let Some(profile) = profiles.get_with("user:get_with", &quick).await? {
    ///     println!("{} bytes", profile.value.len());
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `get`.
    pub async fn get_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &ReadOptions,
    ) -> Result<Option<Entry>> {
        self.get_bytes(Bytes::copy_from_slice(key.as_ref()), options)
            .await
    }

    /// Returns whether a key has an unexpired value, without transferring the value.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// profiles.put("user:exists", "Ada").await?;
    /// assert!(profiles.exists("user:exists").await?);
    /// assert!(!profiles.exists("user:nobody").await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Bucket::get`].
    pub async fn exists(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.exists_with(key, &ReadOptions::default()).await
    }

    /// [`Bucket::exists`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// use annulet::{Level, ReadOptions};
    ///
    /// let everywhere = ReadOptions { level: Some(Level::All), ..ReadOptions::default() };
    /// assert!(!profiles.exists_with("user:nobody", &everywhere).await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Bucket::get`].
    pub async fn exists_with(&self, key: impl AsRef<[u8]>, options: &ReadOptions) -> Result<bool> {
        let exists = self.try_exists(Bytes::copy_from_slice(key.as_ref()), options);
        self.counted_read(exists.await)
    }

    /// Stores a value under a key, replacing the previous one. In a `siblings` bucket it adds a
    /// sibling, and replaces only the values that [`WriteOptions::context`] covers.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// let written = profiles.put("user:put", "Ada").await?;
    /// println!("stored as {}", written.version);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput`, or `Unavailable`, `Timeout` or `Overloaded` if too few replicas acknowledged
    /// the write. [`Error::outcome`](crate::Error::outcome) tells whether it may still have been
    /// applied. Also `Overloaded` if the replicas' disks are full, and `Conflict` if the key
    /// already has 100 siblings.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<Written> {
        self.put_with(key, value, &WriteOptions::default()).await
    }

    /// [`Bucket::put`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let sessions = client.bucket("default");
    /// use annulet::{Ttl, WriteOptions};
    /// use std::time::Duration;
    ///
    /// let for_an_hour = WriteOptions {
    ///     ttl: Ttl::After(Duration::from_hours(1)),
    ///     ..WriteOptions::default()
    /// };
    /// sessions.put_with("session:put_with", "user:1", &for_an_hour).await?;
    /// let session = sessions.get("session:put_with").await?;
    /// assert!(session.is_some_and(|session| session.expires_at_ms.is_some()));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `put`.
    pub async fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<Written> {
        let key = Bytes::copy_from_slice(key.as_ref());
        self.write(key, Some(value.into()), options).await
    }

    /// Deletes a key. Deleting an absent key is not an error.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// profiles.put("user:delete", "Ada").await?;
    /// profiles.delete("user:delete").await?;
    /// assert_eq!(profiles.get("user:delete").await?, None);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Bucket::put`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Written> {
        self.delete_with(key, &WriteOptions::default()).await
    }

    /// [`Bucket::delete`] with options. The TTL is ignored.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// use annulet::{Level, WriteOptions};
    ///
    /// // Afterwards, no read at any level returns the value.
    /// let everywhere = WriteOptions { level: Some(Level::All), ..WriteOptions::default() };
    /// profiles.delete_with("user:delete_with", &everywhere).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Bucket::put`].
    pub async fn delete_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &WriteOptions,
    ) -> Result<Written> {
        self.write(Bytes::copy_from_slice(key.as_ref()), None, options)
            .await
    }

    /// The bucket's name.
    ///
    /// ```
    #[doc = connected!()]
    /// assert_eq!(client.bucket("default").name(), "default");
    /// # Ok(()) }
    /// ```
    pub fn name(&self) -> &str {
        &self.name
    }
}
