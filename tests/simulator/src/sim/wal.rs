//! A simulated store that can lose its last synced write, as a torn write-ahead log does.

use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Batch, Family, Slice, Span, Store, StoreError};
use bytes::Bytes;
use std::cell::RefCell;
use std::ops::Deref;

/// A [`MemoryStore`] that can keep a log of its batches.
#[derive(Debug, Default)]
pub(crate) struct LoggedStore {
    store: MemoryStore,
    log: RefCell<Option<Log>>,
}

#[derive(Debug, Default)]
struct Log {
    batches: Vec<Batch>,
    /// The number of batches that cannot be torn.
    pinned: usize,
}

impl LoggedStore {
    /// An empty store. Only one that `logs` can be torn.
    pub(crate) fn new(logs: bool) -> Self {
        Self {
            store: MemoryStore::default(),
            log: RefCell::new(logs.then(Log::default)),
        }
    }

    /// Protects the batches so far from being torn, because state outside the store rests on them.
    pub(crate) fn pin(&self) {
        if let Some(log) = self.log.borrow_mut().as_mut() {
            log.pinned = log.batches.len();
        }
    }

    /// Loses the unsynced batches, except for the first `keep`.
    pub(crate) fn crash_keeping(&self, keep: usize) {
        let lost = self.store.unsynced().saturating_sub(keep);
        if let Some(log) = self.log.borrow_mut().as_mut() {
            log.batches.truncate(log.batches.len() - lost);
        }
        self.store.crash_keeping(keep);
    }

    /// Loses the last batch that changed anything. Returns whether there was one to lose.
    pub(crate) fn tear(&mut self) -> bool {
        let Some(log) = self.log.get_mut() else {
            return false;
        };
        let last = log.batches.iter().rposition(|batch| !batch.is_empty());
        let Some(last) = last.filter(|last| *last >= log.pinned) else {
            return false;
        };
        log.batches.truncate(last);
        self.store = MemoryStore::default();
        let replayed = self.store.write(log.batches.concat());
        let replayed = replayed.and_then(|()| self.store.sync());
        replayed.expect("a store in memory does not fail");
        true
    }
}

impl From<MemoryStore> for LoggedStore {
    fn from(store: MemoryStore) -> Self {
        let log = RefCell::default();
        Self { store, log }
    }
}

impl Deref for LoggedStore {
    type Target = MemoryStore;

    fn deref(&self) -> &MemoryStore {
        &self.store
    }
}

impl Store for LoggedStore {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StoreError>> {
        self.store.read(family, keys)
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        self.store.range(family, span)
    }

    fn buckets(&self) -> Result<Vec<u32>, StoreError> {
        self.store.buckets()
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        if let Some(log) = self.log.borrow_mut().as_mut() {
            log.batches.push(batch.clone());
        }
        self.store.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.store.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_replica::storage::Change;

    #[test]
    fn a_tear_loses_the_last_synced_change_unless_it_is_pinned() {
        let mut store = LoggedStore::new(true);
        let key = Bytes::from_static(b"key");
        let put = |value: u8| vec![Change::Put(Family::Notes, key.clone(), vec![value].into())];
        store.write(put(1)).unwrap();
        store.pin();
        store.write(put(2)).unwrap();
        store.write(Batch::new()).unwrap();
        store.sync().unwrap();
        store.write(put(3)).unwrap();
        store.crash_keeping(0);
        assert!(store.tear());
        assert!(!store.tear());
        assert_eq!(store.entries(Family::Notes), [(key, vec![1].into())]);
    }
}
