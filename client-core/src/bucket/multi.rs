//! Calls for many keys: they submit their requests and collect the results in order.

use super::route::{Kind, Sink};
use super::{Bucket, RawEntry};
use crate::options::{Entry, ReadOptions, WriteOptions, Written};
use annulet_coordinator::Result;
use bytes::Bytes;
use futures_util::stream;

impl Bucket {
    /// Reads many keys, and returns the result of [`Bucket::get`] for each, in order.
    ///
    /// It copies the keys and calls [`Bucket::multi_get`], whose limits and timeouts apply.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// profiles.put("user:get_many", "Ada").await?;
    /// let found = profiles.get_many(["user:get_many", "user:absent"]).await;
    /// let found = found.into_iter().collect::<annulet::Result<Vec<_>>>()?;
    /// assert!(found[0].is_some() && found[1].is_none());
    /// # Ok(()) }
    /// ```
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Vec<Result<Option<Entry>>> {
        self.get_many_with(keys, &ReadOptions::default()).await
    }

    /// [`Bucket::get_many`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// use annulet::{Level, ReadOptions};
    ///
    /// let quick = ReadOptions { level: Some(Level::One), ..ReadOptions::default() };
    /// assert_eq!(profiles.get_many_with(["user:absent"], &quick).await, [Ok(None)]);
    /// # Ok(()) }
    /// ```
    pub async fn get_many_with(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        options: &ReadOptions,
    ) -> Vec<Result<Option<Entry>>> {
        let keys = copy_keys(keys);
        self.multi_get_with(keys, options).await
    }

    /// Writes many values, and returns the result of [`Bucket::put`] for each, in order.
    ///
    /// It is not atomic: some writes may fail while others succeed. It copies the keys and calls
    /// [`Bucket::multi_put`], whose order and timeouts apply.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// let entries = [("user:put_many:1", "Ada"), ("user:put_many:2", "Grace")];
    /// for written in profiles.put_many(entries).await {
    ///     println!("stored as {}", written?.version);
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use = "each key can fail: check the results"]
    pub async fn put_many(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Into<Bytes>)>,
    ) -> Vec<Result<Written>> {
        self.put_many_with(entries, &WriteOptions::default()).await
    }

    /// [`Bucket::put_many`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// use annulet::{Ttl, WriteOptions};
    ///
    /// let forever = WriteOptions { ttl: Ttl::Never, ..WriteOptions::default() };
    /// let written = profiles.put_many_with([("user:put_many_with", "Ada")], &forever).await;
    /// assert!(written.iter().all(Result::is_ok));
    /// # Ok(()) }
    /// ```
    #[must_use = "each key can fail: check the results"]
    pub async fn put_many_with(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Into<Bytes>)>,
        options: &WriteOptions,
    ) -> Vec<Result<Written>> {
        let entries = copy_entries(entries);
        self.multi_put_with(entries, options).await
    }

    /// Deletes many keys, and returns the result of [`Bucket::delete`] for each, in order.
    ///
    /// It is not atomic. It copies the keys and calls [`Bucket::multi_delete`], whose timeouts
    /// apply.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// let deleted = profiles.delete_many(["user:delete_many:1", "user:delete_many:2"]).await;
    /// assert!(deleted.iter().all(Result::is_ok));
    /// # Ok(()) }
    /// ```
    #[must_use = "each key can fail: check the results"]
    pub async fn delete_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Vec<Result<Written>> {
        self.delete_many_with(keys, &WriteOptions::default()).await
    }

    /// [`Bucket::delete_many`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// use annulet::{Level, WriteOptions};
    ///
    /// let everywhere = WriteOptions { level: Some(Level::All), ..WriteOptions::default() };
    /// let deleted = profiles.delete_many_with(["user:delete_many_with"], &everywhere).await;
    /// assert!(deleted.iter().all(Result::is_ok));
    /// # Ok(()) }
    /// ```
    #[must_use = "each key can fail: check the results"]
    pub async fn delete_many_with(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        options: &WriteOptions,
    ) -> Vec<Result<Written>> {
        let keys = copy_keys(keys);
        self.multi_delete_with(keys, options).await
    }

    /// Reads many keys, and returns the result of [`Bucket::get`] for each, in order.
    /// [`Bucket::get_many`] takes keys of any type.
    ///
    /// The number of keys is unlimited; up to 1,024 are in flight at a time. A timeout in the
    /// options covers all keys together. Otherwise each key gets the client's timeout from its
    /// start.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// profiles.put("user:multi_get", "Ada").await?;
    /// let keys = ["user:multi_get", "user:absent"];
    /// let found = profiles.multi_get(keys.map(Into::into)).await;
    /// for (key, profile) in keys.into_iter().zip(found) {
    ///     match profile? {
    ///         Some(profile) => println!("{key}: {} bytes", profile.value.len()),
    ///         None => println!("{key}: nothing"),
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn multi_get(
        &self,
        keys: impl IntoIterator<Item = Bytes>,
    ) -> Vec<Result<Option<Entry>>> {
        self.multi_get_with(keys, &ReadOptions::default()).await
    }

    /// [`Bucket::multi_get`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// use annulet::{Level, ReadOptions};
    ///
    /// let quick = ReadOptions { level: Some(Level::One), ..ReadOptions::default() };
    /// let keys = ["user:absent", "user:no-one"].map(Into::into);
    /// let found = profiles.multi_get_with(keys, &quick).await;
    /// assert_eq!(found, [Ok(None), Ok(None)]);
    /// # Ok(()) }
    /// ```
    pub async fn multi_get_with(
        &self,
        keys: impl IntoIterator<Item = Bytes>,
        options: &ReadOptions,
    ) -> Vec<Result<Option<Entry>>> {
        self.multi_get_as(keys.into_iter().collect(), options).await
    }

    /// [`Bucket::multi_get_with`], with each entry converted to the type that the caller wants.
    pub(crate) async fn multi_get_as<T: From<RawEntry>>(
        &self,
        keys: Vec<Bytes>,
        options: &ReadOptions,
    ) -> Vec<Result<Option<T>>> {
        let results = self.collect(options, keys).await;
        results.map(|entry| Ok(entry?.map(T::from))).collect()
    }

    /// Writes many values, and returns the result of [`Bucket::put`] for each, in order.
    ///
    /// It is not atomic: some writes may fail while others succeed. Writes of the same key take
    /// effect in list order. Timeouts are as in [`Bucket::multi_get`].
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// let entries = [("user:multi_put:1", "Ada"), ("user:multi_put:2", "Grace")];
    /// let entries = entries.map(|(key, name)| (key.into(), name.into()));
    /// for written in profiles.multi_put(entries).await {
    ///     println!("stored as {}", written?.version);
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use = "each key can fail: check the results"]
    pub async fn multi_put(
        &self,
        entries: impl IntoIterator<Item = (Bytes, Bytes)>,
    ) -> Vec<Result<Written>> {
        self.multi_put_with(entries, &WriteOptions::default()).await
    }

    /// [`Bucket::multi_put`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// use annulet::{Ttl, WriteOptions};
    /// use std::time::Duration;
    ///
    /// let for_a_day = WriteOptions {
    ///     ttl: Ttl::After(Duration::from_hours(24)),
    ///     ..WriteOptions::default()
    /// };
    /// let entries = [("user:multi_put_with".into(), "Ada".into())];
    /// let written = profiles.multi_put_with(entries, &for_a_day).await;
    /// assert!(written.iter().all(Result::is_ok));
    /// # Ok(()) }
    /// ```
    #[must_use = "each key can fail: check the results"]
    pub async fn multi_put_with(
        &self,
        entries: impl IntoIterator<Item = (Bytes, Bytes)>,
        options: &WriteOptions,
    ) -> Vec<Result<Written>> {
        let entries = entries.into_iter();
        let entries = entries.map(|(key, value)| (key, Some(value))).collect();
        self.collect(options, entries).await.collect()
    }

    /// Deletes many keys, and returns the result of [`Bucket::delete`] for each, in order. Timeouts
    /// are as in [`Bucket::multi_get`].
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// let keys = ["user:multi_delete:1", "user:multi_delete:2"].map(Into::into);
    /// let failed = profiles.multi_delete(keys).await.into_iter().filter(Result::is_err).count();
    /// assert_eq!(failed, 0);
    /// # Ok(()) }
    /// ```
    #[must_use = "each key can fail: check the results"]
    pub async fn multi_delete(
        &self,
        keys: impl IntoIterator<Item = Bytes>,
    ) -> Vec<Result<Written>> {
        self.multi_delete_with(keys, &WriteOptions::default()).await
    }

    /// [`Bucket::multi_delete`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// use annulet::{Level, WriteOptions};
    ///
    /// let everywhere = WriteOptions { level: Some(Level::All), ..WriteOptions::default() };
    /// let keys = ["user:multi_delete_with".into()];
    /// let deleted = profiles.multi_delete_with(keys, &everywhere).await;
    /// assert!(deleted.iter().all(Result::is_ok));
    /// # Ok(()) }
    /// ```
    #[must_use = "each key can fail: check the results"]
    pub async fn multi_delete_with(
        &self,
        keys: impl IntoIterator<Item = Bytes>,
        options: &WriteOptions,
    ) -> Vec<Result<Written>> {
        let entries = keys.into_iter().map(|key| (key, None)).collect();
        self.collect(options, entries).await.collect()
    }

    /// Submits the requests and returns their results in order.
    async fn collect<K: Kind>(
        &self,
        kind: &K,
        requests: Vec<K::Request>,
    ) -> impl Iterator<Item = Result<K::Output>> {
        let count = requests.len();
        let sink = Collected {
            count,
            results: Vec::new(),
        };
        let submitted = self.submit(kind, requests.into_iter(), sink, stream::pending());
        let mut results = submitted.await.results;
        results.resize_with(count, || None);
        let results = results.into_iter();
        results.map(|result| result.unwrap_or_else(|| Err(self.lost("the request"))))
    }
}

fn copy_keys(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<Bytes> {
    let keys = keys.into_iter();
    keys.map(|key| Bytes::copy_from_slice(key.as_ref()))
        .collect()
}

fn copy_entries(
    entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Into<Bytes>)>,
) -> Vec<(Bytes, Bytes)> {
    let entries = entries.into_iter();
    entries
        .map(|(key, value)| (Bytes::copy_from_slice(key.as_ref()), value.into()))
        .collect()
}

/// The sink of a multi-call.
struct Collected<T> {
    count: usize,
    /// Allocated with the first result. Most calls of a busy client are only waiting, and should
    /// take little of the CPU cache.
    results: Vec<Option<Result<T>>>,
}

impl<T> Default for Collected<T> {
    fn default() -> Self {
        Self {
            count: 0,
            results: Vec::new(),
        }
    }
}

impl<T: Send + 'static> Sink<T> for Collected<T> {
    fn accept(&mut self, index: usize, result: Result<T>) {
        self.results.resize_with(self.count, || None);
        self.results[index] = Some(result);
    }
}
