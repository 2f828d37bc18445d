//! An in-memory store with the same guarantees as the server's, which can simulate crashes.

use crate::storage::{Batch, Change, Direction, Family, Slice, Span, Store, StoreError, bucket_of};
use annulet_protocol::sync::Mutex;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// An in-memory store that tracks which writes a crash would lose.
#[derive(Debug, Default)]
pub struct MemoryStore {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    entries: BTreeMap<(Family, Bytes), Bytes>,
    /// Batches written so far.
    written: u64,
    /// The entries that each unsynced batch replaced, oldest first.
    undo: VecDeque<Vec<Replaced>>,
}

/// A key and its previous value.
type Replaced = ((Family, Bytes), Option<Bytes>);

/// A position between two batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(u64);

impl MemoryStore {
    /// Simulates a crash, which loses all unsynced batches.
    pub fn crash(&self) {
        self.crash_keeping(0);
    }

    /// Simulates a crash that the first `keep` unsynced batches survive, as a prefix of a
    /// write-ahead log can.
    pub fn crash_keeping(&self, keep: usize) {
        let mut inner = self.inner.lock();
        while inner.undo.len() > keep {
            for (place, before) in inner.undo.pop_back().into_iter().flatten().rev() {
                match before {
                    Some(value) => inner.entries.insert(place, value),
                    None => inner.entries.remove(&place),
                };
            }
        }
        inner.undo.clear();
    }

    /// The number of batches that a crash would lose.
    pub fn unsynced(&self) -> usize {
        self.inner.lock().undo.len()
    }

    /// The current write position, up to which a sync that starts now makes data durable.
    pub fn mark(&self) -> Mark {
        Mark(self.inner.lock().written)
    }

    /// Completes a sync that started at `mark`. Later batches stay unsynced.
    pub fn sync_to(&self, mark: Mark) {
        let mut inner = self.inner.lock();
        let newer = usize::try_from(inner.written.saturating_sub(mark.0)).unwrap_or(usize::MAX);
        let older = inner.undo.len().saturating_sub(newer);
        inner.undo.drain(..older);
    }

    /// All entries of a family, in key order.
    pub fn entries(&self, family: Family) -> Vec<(Bytes, Bytes)> {
        let inner = self.inner.lock();
        let range = inner.entries.iter().filter(|((f, _), _)| *f == family);
        range
            .map(|((_, key), value)| (key.clone(), value.clone()))
            .collect()
    }

    /// Corrupts a stored value in place, as a failing disk does.
    pub fn corrupt(&self, family: Family, key: &Bytes, corruption: impl FnOnce(&mut Vec<u8>)) {
        let mut inner = self.inner.lock();
        if let Some(value) = inner.entries.get_mut(&(family, key.clone())) {
            let mut bytes = value.to_vec();
            corruption(&mut bytes);
            *value = bytes.into();
        }
    }
}

impl Inner {
    /// The keys of all records.
    fn records(&self) -> impl Iterator<Item = &Bytes> {
        let places = self.entries.keys();
        let places = places.take_while(|(family, _)| *family == Family::Records);
        places.map(|(_, key)| key)
    }
}

impl Store for MemoryStore {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StoreError>> {
        let inner = self.inner.lock();
        keys.iter()
            .map(|key| Ok(inner.entries.get(&(family, key.clone())).cloned()))
            .collect()
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        let inner = self.inner.lock();
        let mut slice = Slice::default();
        let mut bytes = 0;
        let is_within = |((of, key), _): &(&(Family, Bytes), &Bytes)| {
            *of == family && span.until.as_ref().is_none_or(|until| key < until)
        };
        let from = (family, span.from.clone());
        let ascending = inner.entries.range(from..).take_while(is_within);
        let entries: Box<dyn Iterator<Item = _>> = match span.group {
            Some(Direction::Descending) => Box::new(Vec::from_iter(ascending).into_iter().rev()),
            Some(Direction::Ascending) | None => Box::new(ascending),
        };
        for ((_, key), value) in entries {
            if span.bucket.is_some() && span.bucket != bucket_of(key) {
                continue;
            }
            if slice.entries.len() >= span.entries_max || bytes >= span.bytes_max {
                slice.cut = true;
                break;
            }
            bytes += key.len() + value.len();
            slice.entries.push((key.clone(), value.clone()));
        }
        Ok(slice)
    }

    fn buckets(&self) -> Result<Vec<u32>, StoreError> {
        let inner = self.inner.lock();
        let buckets: BTreeSet<_> = inner.records().filter_map(|key| bucket_of(key)).collect();
        Ok(buckets.into_iter().collect())
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let mut inner = self.inner.lock();
        let mut replaced = Vec::with_capacity(batch.len());
        for change in batch {
            match change {
                Change::Put(family, key, value) => {
                    let place = (family, key);
                    let before = inner.entries.insert(place.clone(), value);
                    replaced.push((place, before));
                }
                Change::Delete(family, key) => {
                    let place = (family, key);
                    let before = inner.entries.remove(&place);
                    replaced.push((place, before));
                }
                Change::DeleteRange(family, from, until) => {
                    let all = inner.entries.range((family, from)..);
                    let within = |key: &Bytes| until.as_ref().is_none_or(|until| key < until);
                    let all = all.take_while(|((of, key), _)| *of == family && within(key));
                    let places: Vec<_> = all.map(|(place, _)| place.clone()).collect();
                    for place in places {
                        let before = inner.entries.remove(&place);
                        replaced.push((place, before));
                    }
                }
                Change::DeleteBucket(bucket) => {
                    let keys = inner.records().filter(|key| bucket_of(key) == Some(bucket));
                    let places: Vec<_> = keys.map(|key| (Family::Records, key.clone())).collect();
                    for place in places {
                        let before = inner.entries.remove(&place);
                        replaced.push((place, before));
                    }
                }
            }
        }
        inner.undo.push_back(replaced);
        inner.written += 1;
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.inner.lock().undo.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crash_loses_exactly_the_unsynced_writes() {
        let store = MemoryStore::default();
        let put = |k: &'static str, v: &'static str| {
            store
                .write(vec![Change::Put(Family::Records, k.into(), v.into())])
                .unwrap();
        };
        put("a", "1");
        store.sync().unwrap();
        put("a", "2");
        put("b", "1");
        store
            .write(vec![Change::Delete(Family::Records, "a".into())])
            .unwrap();
        store.crash();
        assert_eq!(
            store.entries(Family::Records),
            vec![("a".into(), "1".into())]
        );
    }

    #[test]
    fn crash_undoes_an_unsynced_range_delete() {
        let store = MemoryStore::default();
        let put = |f, k: &'static str| Change::Put(f, k.into(), "1".into());
        let records = [put(Family::Records, "a"), put(Family::Records, "b")];
        let others = [put(Family::Records, "c"), put(Family::Values, "b")];
        store
            .write(records.into_iter().chain(others).collect())
            .unwrap();
        store.sync().unwrap();
        let keys = |family| store.entries(family).into_iter().map(|(key, _)| key);
        let range = |until| Change::DeleteRange(Family::Records, "b".into(), until);
        store.write(vec![range(Some("c".into()))]).unwrap();
        assert!(keys(Family::Records).eq(["a", "c"]));
        store.write(vec![range(None)]).unwrap();
        assert!(keys(Family::Records).eq(["a"]));
        assert!(keys(Family::Values).eq(["b"]), "another family was changed");
        store.crash();
        assert!(keys(Family::Records).eq(["a", "b", "c"]));
    }

    #[test]
    fn sync_covers_only_writes_made_before_it_started() {
        let store = MemoryStore::default();
        let put = |k: &'static str| {
            store
                .write(vec![Change::Put(Family::Records, k.into(), "1".into())])
                .unwrap();
        };
        let keys = || {
            let entries = store.entries(Family::Records);
            entries.into_iter().map(|(key, _)| key).collect::<Vec<_>>()
        };
        put("a");
        let mark = store.mark();
        put("b");
        put("c");
        store.sync_to(mark);
        assert_eq!(store.unsynced(), 2);
        store.crash_keeping(1);
        assert_eq!(keys(), ["a", "b"], "the log should end after `b`");
        assert_eq!(store.unsynced(), 0);
        put("d");
        store.sync_to(mark);
        assert_eq!(store.unsynced(), 1, "a stale sync covered a newer write");
    }
}
