//! The near cache: recent results of gets, kept in the client's memory.
//!
//! - `store`: the entries of one cache, and the reads that are about to fill it
//! - `own_writes`: how a client's writes reach its caches
//! - this file: hits and misses

pub(crate) mod own_writes;
mod store;

use super::route::{Kind, lock};
use super::{Bucket, plain_entry};
use crate::net::host::Host;
use crate::options::{Entry, ReadOptions};
use crate::platform::boot_us;
use crate::statistics::add;
use crate::watch::{Changed, Subscription};
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::limits::BUDGET_MS_MAX;
use annulet_protocol::sync::Mutex;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use own_writes::OwnWrites;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use store::{Found, SharedRead, Store};

/// One cache, which the clones of a handle share.
pub(super) struct NearCache {
    store: Arc<Mutex<Store>>,
    writes: Arc<OwnWrites>,
    _notices: Subscription,
}

impl Bucket {
    /// A handle whose gets and multi-gets use a new in-memory cache of about `max_bytes`. Keep the
    /// handle: its clones share the cache, but another call of `cached` starts with an empty one.
    ///
    /// A hit equals the result of a read at the same level that started at most `max_stale` ago,
    /// and is never an expired value. Absent keys are cached too, and errors are not. Concurrent
    /// misses of one key share a read. Change notices from the replicas usually drop an outdated
    /// entry early.
    ///
    /// The handle sees the writes that any handle of this client makes from now on. At levels
    /// such as `one`, where a replica may lag, that covers the last 16,384 keys written, for ten
    /// minutes.
    ///
    /// All other calls, including [`Bucket::update`] and [`Bucket::lock`], bypass the cache. The
    /// bucket of a [`Session`](crate::Session) returns a handle without a cache.
    ///
    /// ```
    #[doc = connected!()]
    /// use std::time::Duration;
    ///
    /// let pages = client.bucket("default").cached(Duration::from_secs(2), 64 << 20)?;
    /// pages.put("page:cached", "<h1>Home</h1>").await?;
    /// for _ in 0..100 {
    ///     assert!(pages.get("page:cached").await?.is_some());
    /// }
    /// assert!(client.statistics().near_cache_hits > 0);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` unless `max_stale` is 1 ms to 24 hours and `max_bytes` at least 1,024.
    pub fn cached(&self, max_stale: Duration, max_bytes: u64) -> Result<Self> {
        check_limits(max_stale, max_bytes)?;
        if self.session.is_some() {
            return Ok(self.clone());
        }
        let store = Store::new(max_stale.as_micros() as u64, max_bytes);
        let store = Arc::new(Mutex::new(store));
        let weak = Arc::downgrade(&store);
        let notices =
            self.client
                .subscribe(&self.name, move |changed| match (weak.upgrade(), changed) {
                    (Some(store), Changed::Keys(hashes)) => lock(&store).handle_notices(hashes),
                    (Some(store), Changed::Unknown) => lock(&store).outdate_all(),
                    (None, _) => {}
                });
        let cache = Arc::new(NearCache {
            _notices: notices,
            writes: self.client.near_caches().add(&self.name, &store),
            store,
        });
        Ok(Self {
            cache: Some(cache),
            ..self.clone()
        })
    }

    pub(crate) fn uncached(&self) -> Self {
        Self {
            cache: None,
            ..self.clone()
        }
    }

    pub(crate) fn is_cached(&self) -> bool {
        self.cache.is_some()
    }

    /// The result of a get, if the cache has it. It needs no runtime, and counts only hits.
    pub(crate) fn cache_hit(&self, key: &[u8], options: &ReadOptions) -> Option<Found> {
        let cache = self.cache_for(options)?;
        let found = self.store(cache).hit(key, options, boot_us())?;
        add(&self.client.shared().counters.near_cache_hits, 1);
        Some(found)
    }

    /// The cache, unless the get is certain to fail.
    pub(super) fn cache_for(&self, options: &ReadOptions) -> Option<&Arc<NearCache>> {
        let cache = self.cache.as_ref()?;
        let is_valid = (1..=u64::from(BUDGET_MS_MAX)).contains(&self.timeout_ms(options.timeout));
        (is_valid && !self.client.shared().is_closed()).then_some(cache)
    }

    pub(super) async fn get_cached(
        &self,
        cache: &Arc<NearCache>,
        key: Bytes,
        options: &ReadOptions,
    ) -> Result<Found> {
        let counters = &self.client.shared().counters;
        let (read, timeout) = {
            let mut store = self.store(cache);
            let now_us = boot_us();
            if let Some(found) = store.hit(&key, options, now_us) {
                add(&counters.near_cache_hits, 1);
                return Ok(found);
            }
            store.join_or_start(&key, options, now_us, |id, outdated| {
                let cache = Arc::clone(cache);
                let key = key.clone();
                self.fill(Placeholder { cache, key, id }, *options, outdated)
            })
        };
        add(&counters.near_cache_misses, 1);
        if timeout == options.timeout {
            return read.await;
        }
        // Another call's timeout must neither delay this call nor cut it short.
        let patient = async {
            match read.await {
                // Sharing makes the boxed future `Sync`, which that of `get` has to be.
                Err(error) if error.kind() == ErrorKind::Timeout => {
                    self.fetch(&key, options).shared().await
                }
                result => result,
            }
        };
        let limit = Duration::from_millis(self.timeout_ms(options.timeout));
        let result = tokio::time::timeout(limit, patient).await;
        result.unwrap_or_else(|_| {
            add(&counters.errors, 1);
            let why = format!("too few replicas responded to the read within {limit:?}");
            Err(Error::new(ErrorKind::Timeout, why))
        })
    }

    /// The read of a miss. Any of its callers drives it, and it is cancelled with the last one.
    fn fill(&self, placeholder: Placeholder, options: ReadOptions, outdated: Found) -> SharedRead {
        let bucket = self.clone();
        let read = async move {
            let Placeholder { cache, key, id } = &placeholder;
            let found = match outdated.filter(|entry| bucket.revalidates(entry)) {
                Some(entry) => Box::pin(bucket.revalidate(key, &options, &entry)).await?,
                None => bucket.fetch(key, &options).await?,
            };
            let ttl_ms = found.as_ref().and_then(|entry| bucket.ttl_ms(entry));
            bucket.store(cache).finish(key, *id, found.clone(), ttl_ms);
            Ok(found)
        };
        read.boxed().shared()
    }

    /// Boxed, because it enters the route of gets again.
    fn fetch<'a>(
        &'a self,
        key: &'a Bytes,
        options: &'a ReadOptions,
    ) -> BoxFuture<'a, Result<Found>> {
        Box::pin(async move {
            // Batched reads cannot demand a minimum version.
            let entry = if self.has_written(key) {
                self.counted_read(Box::pin(self.try_get(key.clone(), options)).await)?
            } else {
                self.uncached().get_bytes(key.clone(), options).await?
            };
            Ok(entry.map(store::detached))
        })
    }

    /// The version of a siblings record does not change when one of its values expires.
    fn revalidates(&self, entry: &Entry) -> bool {
        let view = self.client.shared().view();
        let mode = view.bucket_named(&self.name).map(|bucket| bucket.mode);
        entry.value.len() >= REVALIDATED_BYTES_MIN && mode != Some(Mode::Siblings)
    }

    /// Reads the header, and the value only if it has changed.
    async fn revalidate(&self, key: &Bytes, options: &ReadOptions, old: &Entry) -> Result<Found> {
        let end_ms = self.end_ms(options.timeout);
        let attempt = |timeout| async move {
            let options = options.with_timeout(timeout);
            let mut start = self.begin_read(key.clone(), &options).await?;
            let paced = self.pace_read(&mut start, timeout, 1).await?;
            let read = self.run_read(start, &options, true).await;
            paced.finish(&read, 0);
            read
        };
        let read = self.retrying(ReadOptions::SIDE, options.timeout, attempt);
        match self.counted_read(read.await)?.live {
            None => Ok(None),
            Some(live) if live.version == old.version => {
                Ok(Some(Arc::new(plain_entry(old.value.clone(), live))))
            }
            Some(_) => {
                let options = self.with_time_left(options, end_ms)?;
                self.fetch(key, &options).await
            }
        }
    }

    /// The time until the first of the entry's values expires.
    fn ttl_ms(&self, entry: &Entry) -> Option<u64> {
        let expiries = entry.siblings_with_expiry().filter_map(|(_, at_ms)| at_ms);
        let first_ms = expiries.min()?;
        let shared = self.client.shared();
        let now_ms = shared.core().clock.reached_ms(shared.clock.now());
        // The clock rounds down.
        Some(first_ms.saturating_sub(now_ms + 1))
    }

    /// Locks the cache. Do not lock the client's core meanwhile: batches invalidate while they
    /// hold that.
    fn store<'a>(&self, cache: &'a NearCache) -> MutexGuard<'a, Store> {
        let mut store = lock(&cache.store);
        store.follow(self.client.shared().view(), &self.name);
        store
    }
}

impl std::fmt::Debug for NearCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NearCache").finish_non_exhaustive()
    }
}

/// Unregisters a read that fails or is cancelled.
struct Placeholder {
    cache: Arc<NearCache>,
    key: Bytes,
    id: u64,
}

impl Drop for Placeholder {
    fn drop(&mut self) {
        lock(&self.cache.store).abandon(&self.key, self.id);
    }
}

fn check_limits(max_stale: Duration, max_bytes: u64) -> Result<()> {
    let why = if !(STALE_MIN..=STALE_MAX).contains(&max_stale) {
        format!("invalid maximum staleness of {max_stale:?}: it must be 1 ms to 24 hours")
    } else if max_bytes < BYTES_MIN {
        format!("invalid near cache size of {max_bytes} bytes: it must be at least {BYTES_MIN}")
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::InvalidInput, why))
}

const STALE_MIN: Duration = Duration::from_millis(1);
const STALE_MAX: Duration = Duration::from_hours(24);
const BYTES_MIN: u64 = 1_024;
/// A shorter value is read again whole, which costs less than a possible second round trip.
const REVALIDATED_BYTES_MIN: usize = 16 << 10;
