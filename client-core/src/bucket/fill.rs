//! Gets that compute a missing value. [`annulet_coordinator::lww::fill`] has the rules.

pub(crate) mod turns;

use super::route::Kind;
use super::{Bucket, Live, LockOptions, Read};
use super::{entry, expires_at_ms_of, plain_entry};
use crate::driver::run::run;
use crate::net::host::Host;
use crate::options::{Entry, ReadOptions, Ttl, WriteOptions};
use crate::statistics::add;
use annulet_coordinator::lww::fill::{EMPTY_TURNS_MAX, FreshAt, Plan, WAIT_MS};
use annulet_coordinator::lww::write::WriteDone;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::level::Level;
use annulet_protocol::timestamp::Stamp;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use std::time::Duration;
use tokio::sync::oneshot;
use turns::{Turn, Waited};

/// How long a client that has died keeps the others from computing.
const LOCK_TTL: Duration = Duration::from_secs(5);
/// While another client has the lock, the key is read this often.
const LOCK_POLL: Duration = Duration::from_millis(100);
/// How much the observed time for which a client has had the lock can differ from the real one.
const LOCK_SLACK: Duration = Duration::from_millis(500);

/// Options of [`Bucket::get_or_compute_with`]. Build it with `..Default::default()`, since it may
/// gain fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FillOptions {
    /// The TTL of a computed value, counted from when it is stored.
    pub ttl: Ttl,
    /// The level of the reads and the write; `None`: the client's or the bucket's.
    pub level: Option<Level>,
    /// How long each read or write may take. It does not limit the computation.
    pub timeout: Option<Duration>,
    /// The name of a strong bucket. With a lock there, usually only one of all clients computes.
    pub locks: Option<String>,
    /// How long a computation may take before one waiting call computes too; `None`: 10 seconds.
    pub wait: Option<Duration>,
}

impl Bucket {
    /// Reads a key of an `lww` bucket. On a miss, it computes and stores the value.
    ///
    /// Concurrent misses of this client share one computation. If that fails or is cancelled, the
    /// next caller computes, and after two such turns all that wait. A put or delete during the
    /// computation wins, and later calls do not get the outdated value. In an outage, the value is
    /// computed and returned. The entry's version is empty if it was not stored.
    ///
    /// ```
    #[doc = connected!()]
    /// # let pages = client.bucket("default");
    /// let render = async || annulet::Result::Ok("<h1>Home</h1>");
    /// let page = pages.get_or_compute("page:home", render).await?;
    /// assert_eq!(page.value, "<h1>Home</h1>");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// That of `compute`, or `InvalidInput`, `Unauthorized` or `Closed`.
    pub async fn get_or_compute<V, E, F>(
        &self,
        key: impl AsRef<[u8]>,
        compute: impl FnOnce() -> F,
    ) -> std::result::Result<Entry, E>
    where
        V: Into<Bytes>,
        E: From<Error>,
        F: Future<Output = std::result::Result<V, E>>,
    {
        self.get_or_compute_with(key, compute, &FillOptions::default())
            .await
    }

    /// [`Bucket::get_or_compute`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let pages = client.bucket("default");
    /// use annulet::{FillOptions, Ttl};
    /// use std::time::Duration;
    ///
    /// let options = FillOptions {
    ///     ttl: Ttl::After(Duration::from_mins(5)),
    ///     locks: Some("strong".into()),
    ///     ..FillOptions::default()
    /// };
    /// let render = async || annulet::Result::Ok("<h1>News</h1>");
    /// pages.get_or_compute_with("page:news", render, &options).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `get_or_compute`.
    pub async fn get_or_compute_with<V, E, F>(
        &self,
        key: impl AsRef<[u8]>,
        compute: impl FnOnce() -> F,
        options: &FillOptions,
    ) -> std::result::Result<Entry, E>
    where
        V: Into<Bytes>,
        E: From<Error>,
        F: Future<Output = std::result::Result<V, E>>,
    {
        let key = Bytes::copy_from_slice(key.as_ref());
        match self.begin_fill(key, options).await? {
            Lookup::Hit(entry) => Ok(entry),
            Lookup::Miss(fill) => {
                let value = compute().await?.into();
                Ok(Box::pin(fill.commit(value)).await?)
            }
        }
    }

    /// The entry, if the near cache has one. It needs no runtime.
    pub(crate) fn fill_hit(&self, key: &[u8], options: &FillOptions) -> Option<Entry> {
        let entry = self.cache_hit(key, &options.reading())??;
        add(&self.client.shared().counters.fill_hits, 1);
        Some(Entry::clone(&entry))
    }

    pub(crate) async fn begin_fill(&self, key: Bytes, options: &FillOptions) -> Result<Lookup> {
        let shared = self.client.shared();
        let called_us = shared.clock.mono_us();
        expires_at_ms_of(options.ttl, None, 0)?;
        let found = self.unless_outage(self.get_bytes(key.clone(), &options.reading()).await)?;
        let is_reachable = found.is_some();
        // In another mode, the second read reports the error.
        let mode = shared
            .view()
            .bucket_named(&self.name)
            .map(|bucket| bucket.mode);
        if let (Some(entry), Some(Mode::Lww)) = (found.flatten(), mode) {
            add(&shared.counters.fill_hits, 1);
            return Ok(Lookup::Hit(entry));
        }
        add(&shared.counters.fill_misses, 1);
        let fill = Box::new(Fill {
            turn: Turn::new(
                self.client.fills(),
                (self.name.clone(), key.clone(), options.level),
            ),
            bucket: self.clone(),
            key,
            options: options.clone(),
            lock: None,
            lock_holder: None,
            brief_holders: 0,
            stamp: None,
            computed_us: 0,
        });
        Box::pin(fill.prepare(called_us, is_reachable)).await
    }

    /// Logs an error that can pass by itself, and returns `None` for it.
    fn unless_outage<T>(&self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.is_retryable() => {
                self.warn_of_fill("a computed value is not cached", &error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn warn_of_fill(&self, what: &str, error: &Error) {
        if self
            .client
            .fills()
            .may_warn(self.client.shared().clock.mono_ms())
        {
            tracing::warn!(bucket = %self.name, %error, "{what}");
        }
    }
}

impl FillOptions {
    fn reading(&self) -> ReadOptions {
        ReadOptions {
            level: self.level,
            timeout: self.timeout,
            stale: false,
        }
    }
}

pub(crate) enum Lookup {
    Hit(Entry),
    /// The caller must compute the value.
    Miss(Box<Fill>),
}

/// A computation in progress. Dropping it lets the next caller compute.
#[derive(Debug)]
pub(crate) struct Fill {
    bucket: Bucket,
    key: Bytes,
    options: FillOptions,
    /// Dropping it releases the lock.
    lock: Option<oneshot::Sender<()>>,
    /// The claim of the other client that has the lock, and when it was first seen.
    lock_holder: Option<(Option<Bytes>, u64)>,
    /// How many holders have released the lock early, and left no value.
    brief_holders: u8,
    turn: Turn,
    /// `None`: the value cannot be stored.
    stamp: Option<Stamp>,
    /// When the computation began.
    computed_us: u64,
}

impl Fill {
    async fn prepare(mut self: Box<Self>, called_us: u64, is_reachable: bool) -> Result<Lookup> {
        let wait = self.options.wait.unwrap_or(Duration::from_millis(WAIT_MS));
        let has_turn = match self.turn.take(wait, called_us).await {
            // A session must read a stored value itself, to record its version.
            Waited::Served(entry) if self.bucket.session.is_none() || entry.version.is_empty() => {
                return Ok(Lookup::Hit(entry));
            }
            Waited::Served(_) | Waited::Released => false,
            Waited::Turn => true,
        };
        let mut should_read = is_reachable;
        while should_read {
            should_read = has_turn && self.should_await_lock(wait).await;
            let fresh_at = FreshAt(self.now_us());
            let Some(read) = self.bucket.unless_outage(self.read().await)? else {
                break;
            };
            let seen = read.stamp;
            if let Some(entry) = entry(read) {
                self.turn.share(&entry, fresh_at);
                return Ok(Lookup::Hit(entry));
            }
            if !should_read {
                self.stamp = self.await_stamp(seen).await;
            }
        }
        add(&self.bucket.client.shared().counters.fills, 1);
        self.computed_us = self.now_us();
        Ok(Lookup::Miss(self))
    }

    /// Tries to take the lock, and returns whether to wait for its holder instead. The lock only
    /// saves work, so no error ends the call.
    async fn should_await_lock(&mut self, wait: Duration) -> bool {
        let Some(locks) = &self.options.locks else {
            return false;
        };
        let Bucket { client, name, .. } = &self.bucket;
        let view = client.view();
        let hash = view.hash(0, &self.key).0;
        // With the hash last, the separator `/` would put all locks into one group.
        let name = match view.bucket_named(locks) {
            Some(one) if view.groups(one.number).is_some() => format!("{hash:016x}/fill/{name}"),
            Some(_) | None => format!("fill/{name}/{hash:016x}"),
        };
        let timeout = Some(LOCK_POLL);
        let locks = client.bucket(locks);
        match locks
            .lock_with(&name, LOCK_TTL, &LockOptions { timeout })
            .await
        {
            Ok(lock) => {
                let (held, released) = oneshot::channel();
                self.lock = Some(held);
                // A computation that hangs must not keep the lock for ever.
                client.shared().runtime.spawn(async move {
                    drop(tokio::time::timeout(wait, released).await);
                    drop(lock);
                });
            }
            Err(error) if error.kind() == ErrorKind::Conflict => {
                let found = locks.get_bytes(name.into(), &ReadOptions::default()).await;
                let claim = found.ok().flatten().map(|entry| entry.value);
                return self.should_await_holder(claim, wait);
            }
            Err(error) => self.bucket.warn_of_fill("computing without a lock", &error),
        }
        false
    }

    /// A holder releases the lock after `wait`, so that one other client computes too.
    fn should_await_holder(&mut self, claim: Option<Bytes>, wait: Duration) -> bool {
        let now_us = self.now_us();
        let (holder, seen_us) = self.lock_holder.get_or_insert((claim.clone(), now_us));
        let held = Duration::from_micros(now_us - *seen_us);
        if claim.is_none() || claim == *holder {
            return held < wait.saturating_add(LOCK_SLACK);
        }
        self.brief_holders += u8::from(held.saturating_add(LOCK_SLACK) < wait);
        self.lock_holder = Some((claim, now_us));
        self.brief_holders < EMPTY_TURNS_MAX
    }

    /// A read that bypasses the near cache, and reports a tombstone's timestamp.
    async fn read(&self) -> Result<Read> {
        let bucket = &self.bucket;
        let attempt = |timeout| async move {
            let options = self.options.reading().with_timeout(timeout);
            let mut start = bucket.begin_read(self.key.clone(), &options).await?;
            start.expect(Mode::Lww, "`get_or_compute`")?;
            let paced = bucket.pace_read(&mut start, timeout, 1).await?;
            let read = bucket.run_read(start, &options, false).await;
            let values = read.iter().flat_map(|read| &read.value);
            paced.finish(&read, values.map(Bytes::len).sum());
            read
        };
        bucket.counted_read(
            bucket
                .retrying(Side::Read, self.options.timeout, attempt)
                .await,
        )
    }

    async fn await_stamp(&self, seen: Option<Stamp>) -> Option<Stamp> {
        let shared = self.bucket.client.shared();
        let plan = Plan::after_miss(&shared.core(), shared.clock.now(), seen)?;
        if plan.pause_ms > 0 {
            tokio::time::sleep(Duration::from_millis(plan.pause_ms)).await;
        }
        Some(plan.stamp)
    }

    /// Stores the value if it can, and passes it to the waiting calls that may have it.
    pub(crate) async fn commit(mut self: Box<Self>, value: Bytes) -> Result<Entry> {
        let written_us = self.now_us();
        let mut written = None;
        if let Some(stamp) = self.stamp {
            let result = self.bucket.counted_write(self.write(stamp, &value).await);
            if !result
                .as_ref()
                .is_ok_and(|(done, _)| done.superseded.is_none())
            {
                self.warn_if_too_slow(stamp);
            }
            written = self.bucket.unless_outage(result)?;
        }
        let (done, expires_at_ms) = written.unzip();
        let stored = done.filter(|done| done.superseded.is_none());
        let live = Live {
            version: stored
                .map(|done| done.version.to_string())
                .unwrap_or_default(),
            expires_at_ms: stored.and(expires_at_ms).flatten(),
        };
        let entry = plain_entry(value, live);
        let fresh_at = FreshAt::of_fill(self.computed_us, written_us, done.as_ref());
        self.turn.share(&entry, fresh_at);
        Ok(entry)
    }

    /// Replicas refuse a write that is older than seven eighths of the grace period.
    fn warn_if_too_slow(&self, stamp: Stamp) {
        let Bucket { client, name, .. } = &self.bucket;
        let view = client.view();
        let Some(grace_ms) = view.bucket_named(name).map(|one| view.grace_ms(one.number)) else {
            return;
        };
        let age_ms = self.bucket.now_ms().saturating_sub(stamp.millis());
        let now_ms = client.shared().clock.mono_ms();
        if age_ms >= grace_ms - grace_ms / 8 && client.fills().may_warn(now_ms) {
            let took_s = (self.now_us() - self.computed_us).div_ceil(1_000_000);
            let (grace_s, needed_s) = (grace_ms / 1000, 2 * age_ms.div_ceil(1000));
            tracing::warn!(
                bucket = %name,
                "a computed value is not cached, because it took {took_s} s, too long for the \
                 bucket's grace period of {grace_s} s: raise it, as with `annulet bucket set \
                 {name} --grace {needed_s}s`"
            );
        }
    }

    /// Also returns the expiry time.
    async fn write(&self, stamp: Stamp, value: &Bytes) -> Result<(WriteDone, Option<u64>)> {
        let bucket = &self.bucket;
        let FillOptions { ttl, level, .. } = self.options;
        let _writing = bucket.writing(&self.key);
        let attempt = |timeout| async move {
            let options = WriteOptions {
                level,
                timeout,
                ..WriteOptions::default()
            };
            let mut start = bucket.begin_write(self.key.clone(), &options).await?;
            let expires_at_ms = expires_at_ms_of(ttl, start.bucket().ttl_ms, bucket.now_ms())?;
            let paced = bucket
                .pace_writes(&mut [&mut start], timeout, (1, value.len()))
                .await?;
            let stamped = (stamp, expires_at_ms);
            let write = bucket.write_operation(start.clone(), Some(value.clone()), stamped)?;
            let span = tracing::debug_span!("annulet.write", bucket = %bucket.name);
            let shared = bucket.client.shared();
            let done = run(span, shared, write.without_restamps(), start.deadline_ms).await;
            paced.finish(&done, 0);
            let done = done?;
            bucket.written(&start, done);
            Ok((done, expires_at_ms))
        };
        bucket
            .retrying(Side::Write, self.options.timeout, attempt)
            .await
    }

    fn now_us(&self) -> u64 {
        self.bucket.client.shared().clock.mono_us()
    }
}
