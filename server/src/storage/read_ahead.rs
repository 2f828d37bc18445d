//! Reads for a background write, made before its turn so that no write shard waits for the disk.
//!
//! The results bypass the caches, which belong to the clients' keys. Other writes continue between
//! the reads and their use, so a [`ReadAhead`] also collects the keys that those change. The shard
//! reads these keys again, and finds them in a memtable.

#[cfg(test)]
mod tests;

use crate::storage::{Engine, Entry};
use annulet_protocol::sync::Mutex;
use annulet_replica::storage::{Batch, Change, Family, Slice, Span, Store, StoreError, bucket_of};
use bytes::Bytes;
use quick_cache::DefaultHashBuilder;
use std::collections::HashMap;
use std::sync::{Arc, MutexGuard, Weak};

/// A read-ahead that falls behind by more changed keys is abandoned.
const CHANGED_MAX: usize = 1 << 17;

type Key = (Family, Bytes);

/// The read-aheads in progress.
#[derive(Debug, Default)]
pub(crate) struct ReadAheads(Mutex<Vec<Weak<ReadAhead>>>);

/// The reads for one background write, and the keys that have changed since before the first.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    results: Mutex<Results>,
    changed: Mutex<Changed>,
}

#[derive(Debug, Default)]
struct Results {
    entries: HashMap<Key, Entry, DefaultHashBuilder>,
    /// Of [`Family::Records`].
    pages: Vec<(Span, Result<Slice, StoreError>)>,
}

#[derive(Debug, Default)]
struct Changed {
    batches: Vec<Arc<[Key]>>,
    /// The number of keys. A deleted range counts as more than [`CHANGED_MAX`].
    count: usize,
}

/// A store that adds what it reads to a [`ReadAhead`].
pub(crate) struct Recording<'a, S>(pub(crate) S, pub(crate) &'a ReadAhead);

/// The store of a write shard, which prefers what was read ahead.
pub(crate) struct Prefetched<'a> {
    engine: &'a dyn Engine,
    results: Results,
    /// Whether large values may come from the cache. A check for corruption must see the disk.
    pub(crate) uses_cached_values: bool,
}

impl ReadAheads {
    pub(crate) fn begin(&self) -> Arc<ReadAhead> {
        let ahead = Arc::default();
        let mut all = lock(&self.0);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&ahead));
        ahead
    }

    /// Must be called for every batch, after it is visible and before its shard's turn ends.
    pub(crate) fn record_write(&self, batch: &Batch) {
        let mut all = lock(&self.0);
        all.retain(|ahead| ahead.strong_count() > 0);
        if all.is_empty() {
            return;
        }
        let mut keys = Vec::with_capacity(batch.len());
        let mut deletes_range = false;
        for change in batch {
            match change {
                Change::Put(family, key, _) | Change::Delete(family, key) => {
                    keys.push((*family, key.clone()));
                }
                Change::DeleteRange(Family::Notes, ..) => {}
                Change::DeleteRange(..) | Change::DeleteBucket(_) => deletes_range = true,
            }
        }
        let count = if deletes_range {
            usize::MAX
        } else {
            keys.len()
        };
        let keys = Arc::<[Key]>::from(keys);
        for ahead in all.iter().filter_map(Weak::upgrade) {
            let mut changed = lock(&ahead.changed);
            changed.count = changed.count.saturating_add(count);
            if count > 0 && changed.count <= CHANGED_MAX {
                changed.batches.push(Arc::clone(&keys));
            }
        }
    }
}

impl ReadAhead {
    /// Takes the results, and brings them up to date.
    fn take(&self, engine: &dyn Engine) -> Results {
        let mut results = std::mem::take(&mut *lock(&self.results));
        let changed = lock(&self.changed);
        if changed.count > CHANGED_MAX {
            return Results::default();
        }
        for changed @ (family, key) in changed.batches.iter().flat_map(|keys| keys.iter()) {
            results.entries.remove(changed);
            if *family == Family::Records {
                results.pages.retain_mut(|(span, page)| {
                    !contains(span, key)
                        || page.as_mut().is_ok_and(|page| refresh(page, key, engine))
                });
            }
        }
        results
    }
}

impl<S: Store> Recording<'_, S> {
    fn record(&self, family: Family, keys: &[Bytes], entries: &[Entry]) {
        let found = keys.iter().zip(entries);
        // Ranges of notes are deleted without notice.
        let found = found.filter(|(_, entry)| family != Family::Notes && !is_busy(entry));
        let found = found.map(|(key, entry)| ((family, key.clone()), entry.clone()));
        lock(&self.1.results).entries.extend(found);
    }
}

impl<S: Store> Store for Recording<'_, S> {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        let entries = self.0.read(family, keys);
        self.record(family, keys, &entries);
        entries
    }

    fn read_value(&self, key: &Bytes, bytes: u64) -> Entry {
        let entry = self.0.read_value(key, bytes);
        self.record(
            Family::Values,
            std::slice::from_ref(key),
            std::slice::from_ref(&entry),
        );
        entry
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        let page = self.0.range(family, span);
        if family == Family::Records && !is_busy(&page) {
            lock(&self.1.results)
                .pages
                .push((span.clone(), page.clone()));
        }
        page
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.0.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.0.sync()
    }
}

impl<'a> Prefetched<'a> {
    /// If there are read-aheads, nothing may be written while the result is in use.
    pub(crate) fn new<'b>(
        engine: &'a dyn Engine,
        aheads: impl IntoIterator<Item = &'b ReadAhead>,
    ) -> Self {
        let all = aheads.into_iter().map(|ahead| ahead.take(engine));
        let results = all.reduce(|mut all, more| {
            all.entries.extend(more.entries);
            all.pages.extend(more.pages);
            all
        });
        Self {
            engine,
            results: results.unwrap_or_default(),
            uses_cached_values: false,
        }
    }
}

impl Store for Prefetched<'_> {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        if family == Family::Values && self.uses_cached_values {
            let cached = self.engine.read_cached(family, keys);
            if !cached.iter().any(is_busy) {
                return cached;
            }
        }
        if self.results.entries.is_empty() {
            return self.engine.read(family, keys);
        }
        let mut entries = Vec::with_capacity(keys.len());
        for key in keys {
            match self.results.entries.get(&(family, key.clone())) {
                Some(entry) => entries.push(entry.clone()),
                None => entries.extend(self.engine.read(family, std::slice::from_ref(key))),
            }
        }
        entries
    }

    /// A page keeps the end that it was read with, so it may miss the limits by the changed keys.
    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        let is_same = |read: &Span| {
            (read.bucket, read.group) == (span.bucket, span.group)
                && read.from == span.from
                && read.until == span.until
        };
        match self.results.pages.iter().find(|(read, _)| is_same(read)) {
            Some((_, page)) if family == Family::Records => page.clone(),
            _ => self.engine.range(family, span),
        }
    }

    fn write(&self, _: Batch) -> Result<(), StoreError> {
        Err(StoreError::Failed("the store is read-only here".into()))
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.engine.sync()
    }
}

fn contains(span: &Span, key: &Bytes) -> bool {
    span.from <= key
        && span.until.as_ref().is_none_or(|until| key < until)
        && (span.bucket.is_none() || span.bucket == bucket_of(key))
}

/// Rereads one key of a page's span. Returns whether the page is still usable.
fn refresh(page: &mut Slice, key: &Bytes, engine: &dyn Engine) -> bool {
    let position = page.entries.binary_search_by(|(other, _)| other.cmp(key));
    if page.cut && position == Err(page.entries.len()) {
        return true;
    }
    let Some(Ok(entry)) = engine
        .read(Family::Records, std::slice::from_ref(key))
        .pop()
    else {
        return false;
    };
    let replaced = position.map_or_else(|at| at..at, |at| at..at + 1);
    page.entries
        .splice(replaced, entry.map(|entry| (key.clone(), entry)));
    // A scan continues after the last entry of a cut page.
    !(page.cut && page.entries.is_empty())
}

fn is_busy<T>(result: &Result<T, StoreError>) -> bool {
    matches!(result, Err(StoreError::Busy(_)))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}
