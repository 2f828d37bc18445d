//! Makes a client's writes visible through its near caches.
//!
//! A write invalidates its key when it starts and when it finishes, whatever the outcome. That is
//! not enough at level `one`, where the next read could reach a replica that lacks the write. The
//! client therefore also remembers the versions that it wrote, and a miss demands them as a read in
//! a session does.

use super::store::Store;
use crate::bucket::Bucket;
use crate::bucket::route::lock;
use crate::net::host::Host;
use annulet_coordinator::batch::Callback;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::lww::write::WriteDone;
use annulet_coordinator::session::join;
use annulet_protocol::hash::KeyId;
use annulet_protocol::record::{Head, Version};
use annulet_protocol::session::Known;
use annulet_protocol::sync::Mutex;
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;
use std::collections::HashMap;
use std::mem::DropGuard;
use std::sync::{Arc, OnceLock, Weak};

/// The buckets for which a client has near caches. A client without any takes no lock.
#[derive(Debug, Default)]
pub(crate) struct NearCaches(OnceLock<Mutex<ByName>>);

type ByName = HashMap<Arc<str>, Weak<OwnWrites>>;

/// The caches of one bucket, and the client's recent writes to it.
#[derive(Debug, Default)]
pub(super) struct OwnWrites {
    caches: Mutex<Vec<Weak<Mutex<Store>>>>,
    recent: Mutex<Recent>,
}

impl NearCaches {
    pub(super) fn add(&self, name: &Arc<str>, store: &Arc<Mutex<Store>>) -> Arc<OwnWrites> {
        let mut buckets = lock(self.0.get_or_init(Mutex::default));
        buckets.retain(|_, writes| writes.strong_count() > 0);
        let writes = buckets.get(name).and_then(Weak::upgrade);
        let writes = writes.unwrap_or_default();
        buckets.insert(Arc::clone(name), Arc::downgrade(&writes));
        let mut caches = lock(&writes.caches);
        caches.retain(|cache| cache.strong_count() > 0);
        caches.push(Arc::downgrade(store));
        drop(caches);
        writes
    }
}

impl Bucket {
    /// Invalidates a key now, and again when the result is dropped.
    pub(in crate::bucket) fn writing<'a>(&'a self, key: &'a [u8]) -> impl Drop + 'a {
        twice(move || self.each_store(|store| store.invalidate(key)))
    }

    /// As [`Bucket::writing`], for all keys with a prefix.
    pub(in crate::bucket) fn writing_prefix<'a>(&'a self, prefix: &'a [u8]) -> impl Drop + 'a {
        twice(move || self.each_store(|store| store.invalidate_prefix(prefix)))
    }

    /// As [`Bucket::writing`], for a batch: each write finishes just before `callback` gets its
    /// result. The starts are by index, with `None` for a write that will not be sent.
    pub(in crate::bucket) fn writing_batch<'a>(
        &self,
        starts: impl Iterator<Item = Option<&'a OpContext>>,
        mut callback: Callback<WriteDone>,
    ) -> Callback<WriteDone> {
        if self.own_writes().is_none() {
            return callback;
        }
        let keys = starts.map(|start| start.map(|start| (start.key.clone(), start.key_id)));
        let mut batch = Batch {
            bucket: self.uncached(),
            unfinished: keys.collect(),
        };
        batch.invalidate();
        Box::new(move |index, done| {
            batch.finish(index, done.as_ref().ok());
            callback(index, done);
        })
    }

    /// Remembers an acknowledged write.
    pub(in crate::bucket) fn remember(&self, key_id: KeyId, known: impl FnOnce() -> Known) {
        if let Some(writes) = self.own_writes() {
            let now_ms = self.client.shared().clock.mono_ms();
            lock(&writes.recent).insert(key_id, known(), now_ms);
        }
    }

    /// A timestamp below that of a touch that starts now, if the bucket has a cache.
    pub(in crate::bucket) fn before_touch(&self, start: &OpContext) -> Option<Stamp> {
        self.own_writes()?;
        self.client.stamp_gathered();
        let shared = self.client.shared();
        let sequence = start.op.sequence;
        let now = shared.clock.now();
        Some(
            shared
                .core()
                .clock
                .next_renewal_stamp(start.key_id, sequence, now),
        )
    }

    /// Remembers an acknowledged touch, which the version of an `lww` record does not show.
    pub(in crate::bucket) fn remember_touch(&self, key_id: KeyId, touch: (Version, Stamp)) {
        if let Some(writes) = self.own_writes() {
            let now_ms = self.client.shared().clock.mono_ms();
            let mut recent = lock(&writes.recent);
            let write = recent.insert(key_id, Known::Version(touch.0), now_ms);
            write.touch = write.touch.max(Some(touch));
        }
    }

    /// The oldest state that a read through this handle may return.
    pub(in crate::bucket) fn own_floor(&self, key_id: KeyId) -> Option<Known> {
        self.own_write(key_id, |write| Some(write.known.clone()))
    }

    /// Whether a read through this handle has missed one of the client's touches.
    pub(in crate::bucket) fn lacks_own_touch(&self, key_id: KeyId, head: &Head) -> bool {
        let touch = self.own_write(key_id, |write| write.touch);
        touch.is_some_and(|(version, before)| {
            head.version == version && head.expiry.is_none_or(|expiry| expiry.stamp < before)
        })
    }

    pub(super) fn has_written(&self, key: &[u8]) -> bool {
        let view = self.client.shared().view();
        let bucket = view.bucket_named(&self.name);
        bucket.is_some_and(|bucket| self.own_floor(view.key_id(bucket.number, key)).is_some())
    }

    fn own_write<T>(&self, key_id: KeyId, part: impl FnOnce(&Write) -> Option<T>) -> Option<T> {
        let recent = lock(&self.cache.as_ref()?.writes.recent);
        part(recent.get(key_id, self.client.shared().clock.mono_ms())?)
    }

    fn own_writes(&self) -> Option<Arc<OwnWrites>> {
        let buckets = lock(self.client.near_caches().0.get()?);
        buckets.get(&self.name)?.upgrade()
    }

    fn each_store(&self, change: impl Fn(&mut Store)) {
        if let Some(writes) = self.own_writes() {
            for cache in lock(&writes.caches).iter().filter_map(Weak::upgrade) {
                change(&mut lock(&cache));
            }
        }
    }
}

/// Runs an action now, and again when the result is dropped.
fn twice(action: impl Fn()) -> DropGuard<(), impl FnOnce(())> {
    action();
    DropGuard::new((), move |()| action())
}

/// The writes of a batch. Dropping it finishes those that have no result.
struct Batch {
    bucket: Bucket,
    unfinished: Vec<Option<(Bytes, KeyId)>>,
}

impl Batch {
    fn finish(&mut self, index: usize, done: Option<&WriteDone>) {
        let Some((key, key_id)) = self.unfinished[index].take() else {
            return;
        };
        if let Some(done) = done {
            self.bucket
                .remember(key_id, || Known::Version(done.version));
        }
        self.bucket.each_store(|store| store.invalidate(&key));
    }

    fn invalidate(&self) {
        self.bucket.each_store(|store| {
            for (key, _) in self.unfinished.iter().flatten() {
                store.invalidate(key);
            }
        });
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        self.invalidate();
    }
}

/// Two generations of writes. Unlike a cache, this never drops one of the last [`KEYS_MIN`] keys.
#[derive(Debug, Default)]
struct Recent {
    young: HashMap<KeyId, Write>,
    old: HashMap<KeyId, Write>,
}

#[derive(Debug)]
struct Write {
    known: Known,
    /// The version that was touched last, and a timestamp from just before that.
    touch: Option<(Version, Stamp)>,
    at_ms: u64,
}

impl Recent {
    fn get(&self, key_id: KeyId, now_ms: u64) -> Option<&Write> {
        let write = self.young.get(&key_id).or_else(|| self.old.get(&key_id));
        write.filter(|write| now_ms < write.at_ms + REMEMBERED_MS)
    }

    fn insert(&mut self, key_id: KeyId, known: Known, at_ms: u64) -> &mut Write {
        // Concurrent writes can finish in any order.
        let (known, touch) = match self.get(key_id, at_ms) {
            Some(before) => (join(before.known.clone(), known).0, before.touch),
            None => (known, None),
        };
        if self.young.len() == KEYS_MIN {
            self.old = std::mem::take(&mut self.young);
        }
        let write = Write {
            known,
            touch,
            at_ms,
        };
        self.young.entry(key_id).insert_entry(write).into_mut()
    }
}

/// The keys in one generation.
const KEYS_MIN: usize = 16_384;
/// Without this limit, a write that was lost with its only replica would fail reads forever.
const REMEMBERED_MS: u64 = 600_000;

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_coordinator::testing::{BUCKET, view};

    fn known(ms: u64) -> Known {
        Known::Version(Version {
            stamp: Stamp::at(ms),
            ..Version::default()
        })
    }

    #[test]
    fn the_newest_versions_of_recent_keys_are_remembered_within_limits() {
        let mut recent = Recent::default();
        let view = view(1);
        let key_id = |number: usize| view.key_id(BUCKET, &number.to_le_bytes());
        for number in 0..3 * KEYS_MIN {
            recent.insert(key_id(number), known(2), 0);
            let oldest = key_id(number.saturating_sub(KEYS_MIN - 1));
            assert!(recent.get(oldest, REMEMBERED_MS - 1).is_some());
            assert!(recent.get(oldest, REMEMBERED_MS).is_none());
            assert!(recent.young.len() + recent.old.len() <= 2 * KEYS_MIN);
        }
        let late = recent.insert(key_id(2 * KEYS_MIN), known(1), 0);
        assert_eq!(late.known, known(2));
    }
}
