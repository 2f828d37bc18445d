//! The entries of one near cache, and the reads in flight that may fill it.
//!
//! A read is registered before it starts. An invalidation removes the registration, so that no
//! later call joins the read and its result is not stored. Times are arguments, in microseconds of
//! a clock that counts suspension.

use crate::options::{Context, Entry, ReadOptions};
use annulet_coordinator::Result;
use annulet_protocol::hash::KeyId;
use annulet_protocol::level::Level;
use annulet_protocol::view::{BucketId, View};
use bytes::Bytes;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// The result of a get; `None` if the key is absent.
pub(super) type Found = Option<Arc<Entry>>;
pub(super) type SharedRead = Shared<Read>;
type Read = BoxFuture<'static, Result<Found>>;

pub(super) struct Store {
    max_stale_us: u64,
    /// By hash, which is how change notices name keys.
    entries: Cache<KeyId, Cached, BySize>,
    /// At most one for each call in flight.
    reads: HashMap<Bytes, InFlight>,
    last_id: u64,
    /// The results of the reads up to this one are no longer hits.
    outdated_id: u64,
    /// The last view seen and the bucket's number in it, if it has the bucket.
    bucket: Option<(Arc<View>, BucketId)>,
}

struct Cached {
    key: Box<[u8]>,
    found: Found,
    consistency: Consistency,
    read_id: u64,
    until_us: u64,
}

struct InFlight {
    id: u64,
    options: ReadOptions,
    started_us: u64,
    read: Option<WeakShared<Read>>,
}

/// The level of a read, and whether it may be stale.
type Consistency = (Option<Level>, bool);

impl Store {
    pub(super) fn new(max_stale_us: u64, max_bytes: u64) -> Self {
        Self {
            max_stale_us,
            entries: Cache::with_weighter(max_bytes, BySize),
            reads: HashMap::new(),
            last_id: 0,
            outdated_id: 0,
            bucket: None,
        }
    }

    pub(super) fn hit(&self, key: &[u8], options: &ReadOptions, now_us: u64) -> Option<Found> {
        let cached = self.entry(key)?;
        let is_fresh = now_us < cached.until_us && cached.read_id > self.outdated_id;
        let is_hit = is_fresh && cached.consistency == consistency(options);
        is_hit.then(|| cached.found.clone())
    }

    /// The read that answers a miss, and its timeout. `start` gets the id of a new read, and the
    /// outdated entry if there is one.
    pub(super) fn join_or_start(
        &mut self,
        key: &Bytes,
        options: &ReadOptions,
        now_us: u64,
        start: impl FnOnce(u64, Found) -> SharedRead,
    ) -> (SharedRead, Option<Duration>) {
        if let Some(other) = self.reads.get(key)
            && now_us < other.started_us + self.max_stale_us
            && consistency(&other.options) == consistency(options)
            && let Some(read) = other.read.as_ref().and_then(WeakShared::upgrade)
        {
            return (read, other.options.timeout);
        }
        self.last_id += 1;
        let outdated = self.entry(key).and_then(|old| old.found.clone());
        let read = start(self.last_id, outdated);
        let in_flight = InFlight {
            id: self.last_id,
            options: *options,
            started_us: now_us,
            read: read.downgrade(),
        };
        self.reads.insert(key.clone(), in_flight);
        (read, options.timeout)
    }

    /// Stores the result of a read that is still registered. The TTL is counted from the start of
    /// the read, because cluster time is in doubt after a suspension.
    pub(super) fn finish(&mut self, key: &[u8], id: u64, found: Found, ttl_ms: Option<u64>) {
        let Some((read, key_id)) = self.take(key, id).zip(self.key_id(key)) else {
            return;
        };
        let ttl_us = ttl_ms.unwrap_or(u64::MAX).saturating_mul(1_000);
        let cached = Cached {
            key: key.into(),
            found,
            consistency: consistency(&read.options),
            read_id: id,
            until_us: read.started_us + self.max_stale_us.min(ttl_us),
        };
        self.entries.insert(key_id, cached);
    }

    pub(super) fn abandon(&mut self, key: &[u8], id: u64) {
        self.take(key, id);
    }

    pub(super) fn invalidate(&mut self, key: &[u8]) {
        if let Some(key_id) = self.key_id(key) {
            self.entries.remove(&key_id);
        }
        self.reads.remove(key);
    }

    pub(super) fn invalidate_prefix(&mut self, prefix: &[u8]) {
        self.entries
            .retain(|_, cached| !cached.key.starts_with(prefix));
        self.reads.retain(|key, _| !key.starts_with(prefix));
    }

    pub(super) fn handle_notices(&mut self, key_ids: &[KeyId]) {
        for key_id in key_ids {
            self.entries.remove(key_id);
        }
        if let Some((_, id)) = &self.bucket
            && !self.reads.is_empty()
        {
            let changed: HashSet<_> = key_ids.iter().collect();
            self.reads
                .retain(|key, _| !changed.contains(&id.key_id(key)));
        }
    }

    /// Ends all hits. The entries stay, so that an unchanged large value is not read again.
    pub(super) fn outdate_all(&mut self) {
        self.outdated_id = self.last_id;
        self.reads.clear();
    }

    /// Drops everything if the bucket has been deleted or replaced, also with its whole cluster.
    pub(super) fn follow(&mut self, view: Arc<View>, name: &str) {
        let known = self.bucket.as_ref();
        if known.is_some_and(|(known, _)| Arc::ptr_eq(known, &view)) {
            return;
        }
        let id = view.bucket_id(name);
        if known.is_some_and(|(_, known)| Some(*known) != id) {
            self.invalidate_prefix(b"");
        }
        self.bucket = id.map(|id| (view, id));
    }

    fn entry(&self, key: &[u8]) -> Option<&Cached> {
        let cached = self.entries.get(&self.key_id(key)?);
        cached.filter(|cached| *cached.key == *key)
    }

    fn key_id(&self, key: &[u8]) -> Option<KeyId> {
        self.bucket.as_ref().map(|(_, id)| id.key_id(key))
    }

    fn take(&mut self, key: &[u8], id: u64) -> Option<InFlight> {
        (self.reads.get(key)?.id == id).then(|| self.reads.remove(key))?
    }
}

/// Copies an entry's bytes, which would otherwise keep a whole response in memory.
pub(super) fn detached(mut entry: Entry) -> Arc<Entry> {
    for sibling in &mut entry.siblings {
        *sibling = Bytes::copy_from_slice(sibling);
    }
    entry.value = match entry.siblings.iter().find(|one| **one == entry.value) {
        Some(same) => same.clone(),
        None => Bytes::copy_from_slice(&entry.value),
    };
    entry.context = Context::new(Bytes::copy_from_slice(&entry.context.to_bytes()));
    Arc::new(entry)
}

fn consistency(options: &ReadOptions) -> Consistency {
    (options.level, options.stale)
}

struct BySize;

impl Weighter<KeyId, Cached> for BySize {
    fn weight(&self, _: &KeyId, cached: &Cached) -> u64 {
        let values = cached.found.as_ref().map_or(0, |entry| {
            let is_value = |one: &&Bytes| one.as_ptr() == entry.value.as_ptr();
            let others = entry.siblings.iter().filter(|one| !is_value(one));
            let others: usize = others.map(Bytes::len).sum();
            entry.value.len() + others + entry.context.to_bytes().len()
        });
        (OVERHEAD_BYTES + cached.key.len() + values) as u64
    }
}

/// An estimate of the memory that an entry needs besides its key and values.
const OVERHEAD_BYTES: usize = 512;

#[cfg(test)]
mod tests;
