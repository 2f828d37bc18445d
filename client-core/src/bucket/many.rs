//! Many keys at once.

use super::{Bucket, Got, written};
use crate::driver::run::run;
use crate::net::host::Host;
use crate::options::{Entry, ReadOptions, WriteOptions, Written};
use annulet_coordinator::batch::read::{BatchRead, KEYS_MAX};
use annulet_coordinator::batch::write::BatchWrite;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::lww::write::WriteDone;
use annulet_coordinator::read::ReadDone;
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::level::Level;
use annulet_protocol::limits::BUDGET_MS_MAX;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use std::collections::HashMap;
use std::time::Duration;
use tracing::Span;

impl Bucket {
    /// Gets many keys, each with a result of its own, in order: that of [`Bucket::get`]. There is
    /// no limit to their number; 1,024 are worked on at a time. A timeout that the options name is
    /// for all of them together; else each has the client's, from when its turn comes.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let profiles = client.bucket("default");
    /// profiles.put("user:multi_get", "Ada").await?;
    /// let keys = ["user:multi_get", "user:nobody"];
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
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let profiles = client.bucket("default");
    /// use annulet::{Level, ReadOptions};
    ///
    /// let quick = ReadOptions { level: Some(Level::One), ..ReadOptions::default() };
    /// let keys = ["user:nobody", "user:no-one"].map(Into::into);
    /// let found = profiles.multi_get_with(keys, &quick).await;
    /// assert_eq!(found, [Ok(None), Ok(None)]);
    /// # Ok(()) }
    /// ```
    pub async fn multi_get_with(
        &self,
        keys: impl IntoIterator<Item = Bytes>,
        options: &ReadOptions,
    ) -> Vec<Result<Option<Entry>>> {
        self.get_many(keys.into_iter().collect(), options).await
    }

    /// [`Bucket::multi_get_with`], whose values are made what the caller wants.
    pub(crate) async fn get_many<T: From<Got>>(
        &self,
        keys: Vec<Bytes>,
        options: &ReadOptions,
    ) -> Vec<Result<Option<T>>> {
        let end_ms = self.end_ms(options.timeout);
        let get = |keys| self.get_together(keys, options, end_ms);
        self.in_parts(keys, get).await
    }

    /// Puts many values, each with a result of its own, in order: that of [`Bucket::put`]. Some may
    /// fail and others not. Two values for one key end as the later of the two. Timeouts are as in
    /// [`Bucket::multi_get`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let profiles = client.bucket("default");
    /// let entries = [("user:multi_put:1", "Ada"), ("user:multi_put:2", "Grace")];
    /// let entries = entries.map(|(key, name)| (key.into(), name.into()));
    /// for written in profiles.multi_put(entries).await {
    ///     println!("stored as {}", written?.version);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn multi_put(
        &self,
        entries: impl IntoIterator<Item = (Bytes, Bytes)>,
    ) -> Vec<Result<Written>> {
        self.multi_put_with(entries, &WriteOptions::default()).await
    }

    /// [`Bucket::multi_put`] with options.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let profiles = client.bucket("default");
    /// use annulet::{Ttl, WriteOptions};
    /// use std::time::Duration;
    ///
    /// let for_a_day = WriteOptions {
    ///     ttl: Ttl::After(Duration::from_secs(86_400)),
    ///     ..WriteOptions::default()
    /// };
    /// let entries = [("user:multi_put_with".into(), "Ada".into())];
    /// let written = profiles.multi_put_with(entries, &for_a_day).await;
    /// assert!(written.iter().all(Result::is_ok));
    /// # Ok(()) }
    /// ```
    pub async fn multi_put_with(
        &self,
        entries: impl IntoIterator<Item = (Bytes, Bytes)>,
        options: &WriteOptions,
    ) -> Vec<Result<Written>> {
        let entries = entries.into_iter();
        let entries = entries.map(|(key, value)| (key, Some(value))).collect();
        self.write_many(entries, options).await
    }

    /// Deletes many keys, each with a result of its own, in order: that of [`Bucket::delete`].
    /// Timeouts are as in [`Bucket::multi_get`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let profiles = client.bucket("default");
    /// let keys = ["user:multi_delete:1", "user:multi_delete:2"].map(Into::into);
    /// let failed = profiles.multi_delete(keys).await.into_iter().filter(Result::is_err).count();
    /// assert_eq!(failed, 0);
    /// # Ok(()) }
    /// ```
    pub async fn multi_delete(
        &self,
        keys: impl IntoIterator<Item = Bytes>,
    ) -> Vec<Result<Written>> {
        self.multi_delete_with(keys, &WriteOptions::default()).await
    }

    /// [`Bucket::multi_delete`] with options.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let profiles = client.bucket("default");
    /// use annulet::{Level, WriteOptions};
    ///
    /// let everywhere = WriteOptions { level: Some(Level::All), ..WriteOptions::default() };
    /// let keys = ["user:multi_delete_with".into()];
    /// let deleted = profiles.multi_delete_with(keys, &everywhere).await;
    /// assert!(deleted.iter().all(Result::is_ok));
    /// # Ok(()) }
    /// ```
    pub async fn multi_delete_with(
        &self,
        keys: impl IntoIterator<Item = Bytes>,
        options: &WriteOptions,
    ) -> Vec<Result<Written>> {
        let entries = keys.into_iter().map(|key| (key, None)).collect();
        self.write_many(entries, options).await
    }

    /// Puts and deletes, many as one operation where they can go together.
    async fn write_many(
        &self,
        entries: Vec<(Bytes, Option<Bytes>)>,
        options: &WriteOptions,
    ) -> Vec<Result<Written>> {
        let end_ms = self.end_ms(options.timeout);
        if options.context.is_some() || !self.goes_together() {
            return self.write_each(entries, options, end_ms).await;
        }
        let write = |entries| self.write_together(entries, options, end_ms);
        self.in_parts(entries, write).await
    }

    /// Writes each by itself, those of one key one after the other: writes that are under way
    /// together have no order in a strong bucket.
    async fn write_each(
        &self,
        entries: Vec<(Bytes, Option<Bytes>)>,
        options: &WriteOptions,
        end_ms: Option<u64>,
    ) -> Vec<Result<Written>> {
        let mut of_keys: HashMap<Bytes, Vec<(usize, Option<Bytes>)>> = HashMap::new();
        for (place, (key, value)) in entries.into_iter().enumerate() {
            of_keys.entry(key).or_default().push((place, value));
        }
        let each = of_keys.into_iter().map(|(key, values)| async move {
            let mut done = Vec::with_capacity(values.len());
            for (place, value) in values {
                let written = self.write_one(key.clone(), value, options, end_ms);
                done.push((place, written.await));
            }
            done
        });
        let all = stream::iter(each).buffer_unordered(TOGETHER * PARTS_AT_ONCE);
        let mut done = all.concat().await;
        done.sort_unstable_by_key(|(place, _)| *place);
        done.into_iter().map(|(_, written)| written).collect()
    }

    /// All results, in order, of what is done for so many keys at a time.
    async fn in_parts<K, T, F>(&self, keys: Vec<K>, each: impl Fn(Vec<K>) -> F) -> Vec<T>
    where
        F: Future<Output = Vec<T>>,
    {
        if keys.len() <= TOGETHER {
            return each(keys).await;
        }
        let mut keys = keys.into_iter();
        let parts = std::iter::from_fn(|| {
            let part: Vec<_> = keys.by_ref().take(TOGETHER).collect();
            (!part.is_empty()).then(|| each(part))
        });
        let results = stream::iter(parts).buffered(PARTS_AT_ONCE);
        results.concat().await
    }

    /// When a multi-call must be over; `None`: its caller names no timeout, or one that cannot be
    /// and is refused as it is.
    fn end_ms(&self, timeout: Option<Duration>) -> Option<u64> {
        let timeout_ms = self.timeout_ms(Some(timeout?));
        let can_be = (1..=u64::from(BUDGET_MS_MAX)).contains(&timeout_ms);
        can_be.then(|| self.client.shared().clock.mono_ms() + timeout_ms)
    }

    /// The timeout of a key of a multi-call whose turn has come.
    ///
    /// # Errors
    /// `Timeout` if the time of the whole call is over.
    fn left(&self, timeout: Option<Duration>, end_ms: Option<u64>) -> Result<Option<Duration>> {
        let Some(end_ms) = end_ms else {
            return Ok(timeout);
        };
        match end_ms.saturating_sub(self.client.shared().clock.mono_ms()) {
            0 => {
                let why = "the time was over before the key's turn came: allow more for so many";
                Err(Error::new(ErrorKind::Timeout, why))
            }
            left_ms => Ok(Some(Duration::from_millis(left_ms))),
        }
    }

    /// Gets a key of a multi-call by itself.
    async fn get_one(
        &self,
        key: Bytes,
        options: &ReadOptions,
        end_ms: Option<u64>,
    ) -> Result<Option<Entry>> {
        match self.left(options.timeout, end_ms) {
            Ok(timeout) => {
                let options = ReadOptions {
                    timeout,
                    ..*options
                };
                self.get_bytes(key, &options).await
            }
            Err(late) => self.counted_read(Err(late)),
        }
    }

    /// Writes a key of a multi-call by itself.
    async fn write_one(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        options: &WriteOptions,
        end_ms: Option<u64>,
    ) -> Result<Written> {
        match self.left(options.timeout, end_ms) {
            Ok(timeout) => {
                let options = WriteOptions {
                    timeout,
                    ..options.clone()
                };
                self.write(key, value, &options).await
            }
            Err(late) => self.counted_write(Err(late.with_outcome(Outcome::NotApplied))),
        }
    }

    /// Gets keys as one operation; in a session, and in buckets of other modes, each by itself.
    async fn get_together<T: From<Got>>(
        &self,
        keys: Vec<Bytes>,
        options: &ReadOptions,
        end_ms: Option<u64>,
    ) -> Vec<Result<Option<T>>> {
        if options.stale || !self.goes_together() {
            let each = keys.into_iter().map(|key| async move {
                let entry = self.get_one(key, options, end_ms).await?;
                Ok(entry.map(|entry| Got::Whole(Box::new(entry)).into()))
            });
            return stream::iter(each).buffered(TOGETHER).collect().await;
        }
        let count = keys.len();
        let timeout = self.left(options.timeout, end_ms);
        let done = match timeout.and_then(|timeout| self.begin_reads(count, options.level, timeout))
        {
            Ok(_) if keys.is_empty() => Ok(Vec::new()),
            Ok(start) => {
                let (span, deadline_ms) = (self.span(count), start.deadline_ms);
                let gather = BatchRead::new(start, keys);
                run(span, self.client.shared(), gather, deadline_ms).await
            }
            Err(error) => Err(error),
        };
        let done = done.unwrap_or_else(|error| vec![Err(error); count]);
        let got = |done| Got::of(done).map(T::from);
        let got = |done: Result<ReadDone>| self.counted_read(done.map(got));
        done.into_iter().map(got).collect()
    }

    /// Begins reads of so many keys, all at one moment.
    pub(super) fn begin_reads(
        &self,
        keys: usize,
        level: Option<Level>,
        timeout: Option<Duration>,
    ) -> Result<OpContext> {
        let shared = self.client.shared();
        shared.check_open()?;
        let (level, timeout_ms) = (level.or(shared.config.level), self.timeout_ms(timeout));
        let now = shared.clock.now();
        let mut core = shared.core();
        core.begin_reads(now, (&self.name, keys), level, timeout_ms)
    }

    pub(super) fn span(&self, keys: usize) -> Span {
        tracing::debug_span!("annulet.many", bucket = %self.name, keys)
    }

    /// Puts and deletes as one operation.
    async fn write_together(
        &self,
        entries: Vec<(Bytes, Option<Bytes>)>,
        options: &WriteOptions,
        end_ms: Option<u64>,
    ) -> Vec<Result<Written>> {
        let count = entries.len();
        if count == 0 {
            return Vec::new();
        }
        let timeout = self.left(options.timeout, end_ms);
        let (writes, deadline_ms) = self.begin_writes(entries.into_iter(), options, &timeout);
        let done = run(self.span(count), self.client.shared(), writes, deadline_ms).await;
        let done = done.unwrap_or_else(|error| vec![Err(error); count]);
        let each = |done: Result<WriteDone>| self.counted_write(done.map(|done| written(&done)));
        done.into_iter().map(each).collect()
    }

    /// Whether its keys may go as one operation. A session has seen something else of each, and may
    /// have to make room for it first.
    pub(crate) fn goes_together(&self) -> bool {
        if self.session.is_some() {
            return false;
        }
        let view = self.client.shared().view();
        let bucket = view.bucket_named(&self.name);
        bucket.is_some_and(|bucket| bucket.mode == Mode::Lww)
    }

    /// These puts and deletes, all begun at one moment, and when they must be over.
    pub(super) fn begin_writes(
        &self,
        entries: impl Iterator<Item = (Bytes, Option<Bytes>)>,
        options: &WriteOptions,
        timeout: &Result<Option<Duration>>,
    ) -> (BatchWrite, u64) {
        let shared = self.client.shared();
        let now = shared.clock.now();
        let mut core = shared.core();
        let mut begin = |key| {
            shared.check_open()?;
            let call = self.call(key, options.level, timeout.clone()?);
            core.begin(now, Side::Write, call)
        };
        let starts: Vec<_> = entries.map(|(key, value)| (begin(key), value)).collect();
        drop(core);
        let begun = starts.iter().filter_map(|(start, _)| start.as_ref().ok());
        let deadline_ms = begun.map(|start| start.deadline_ms).max().unwrap_or(0);
        let writes = starts.into_iter().map(|(start, value)| {
            let start = start.map_err(|error| error.with_outcome(Outcome::NotApplied))?;
            self.write_operation(&start, value, options).map(Box::new)
        });
        (BatchWrite::new(writes), deadline_ms)
    }
}

/// Keys of a multi-call that make one operation.
const TOGETHER: usize = KEYS_MAX;
/// Such operations of one call at a time.
const PARTS_AT_ONCE: usize = 4;
