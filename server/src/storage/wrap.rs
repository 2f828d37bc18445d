//! Per-request store wrappers, which restrict reads to memory or to the memory budget for replies.

use crate::budget::{Budget, Share};
use crate::storage::{Engine, Entry, SHORT_BYTES_MAX};
use annulet_replica::storage::{Batch, Family, Slice, Span, Store, StoreError};
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::sync::Arc;

/// Reads from memory only. A miss is reported as busy and recorded.
pub(crate) struct InMemory<'a> {
    engine: &'a dyn Engine,
    missed: Cell<bool>,
}

impl<'a> InMemory<'a> {
    pub(crate) fn new(engine: &'a dyn Engine) -> Self {
        let missed = Cell::new(false);
        Self { engine, missed }
    }

    /// Whether any read missed, which invalidates the answers.
    pub(crate) fn missed(&self) -> bool {
        self.missed.get()
    }
}

impl Store for InMemory<'_> {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        // Large values go to the reader pool even if cached, because copying one takes as long as
        // answering many small reads.
        let cached = match family {
            _ if self.missed() => None,
            Family::Records => self.engine.read_cached(keys),
            Family::Values | Family::Hints | Family::Notes => None,
        };
        let is_short = |entry: &Entry| length(entry) <= SHORT_BYTES_MAX;
        let cached = cached.filter(|found| found.iter().all(is_short));
        cached.unwrap_or_else(|| {
            self.missed.set(true);
            keys.iter()
                .map(|_| Err(busy("the data is not in memory")))
                .collect()
        })
    }

    fn range(&self, _: Family, _: &Span) -> Result<Slice, StoreError> {
        self.missed.set(true);
        Err(busy("the data is not in memory"))
    }

    fn write(&self, _: Batch) -> Result<(), StoreError> {
        Err(StoreError::Failed("the store is read-only here".into()))
    }

    fn sync(&self) -> Result<(), StoreError> {
        Err(StoreError::Failed("the store is read-only here".into()))
    }
}

/// Charges large values and records to the memory budget for replies.
pub(crate) struct Counted<'a> {
    engine: &'a dyn Engine,
    memory: &'a Arc<Budget>,
    share: RefCell<Option<Share>>,
    /// Whether entries that are read from disk are cached.
    pub(crate) fills_cache: bool,
}

impl<'a> Counted<'a> {
    pub(crate) fn new(engine: &'a dyn Engine, memory: &'a Arc<Budget>) -> Self {
        let share = RefCell::default();
        Self {
            engine,
            memory,
            share,
            fills_cache: true,
        }
    }

    /// The memory reserved for the values that were read.
    pub(crate) fn into_share(self) -> Option<Share> {
        self.share.into_inner()
    }

    fn count(&self, bytes: usize) -> bool {
        let mut share = self.share.borrow_mut();
        match share.as_mut() {
            Some(share) => share.grow(bytes),
            None => {
                *share = self.memory.take(bytes);
                share.is_some()
            }
        }
    }
}

impl Store for Counted<'_> {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        let uncounted = match family {
            Family::Values | Family::Hints => 0,
            Family::Records | Family::Notes => SHORT_BYTES_MAX,
        };
        // In chunks, so that values over the budget are dropped before more are read.
        let groups = keys.chunks(READ_AT_ONCE);
        let entries = groups.flat_map(|keys| match self.fills_cache {
            true => self.engine.read_asked(family, keys),
            false => self.engine.read(family, keys),
        });
        let counted = entries.map(|entry| {
            let bytes = length(&entry);
            match bytes <= uncounted || self.count(bytes) {
                true => entry,
                false => Err(busy(
                    "not enough memory is free for the requested values right now",
                )),
            }
        });
        counted.collect()
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        let slice = self.engine.range(family, span)?;
        let bytes = slice
            .entries
            .iter()
            .map(|(key, value)| key.len() + value.len());
        match self.count(bytes.sum()) {
            true => Ok(slice),
            false => Err(busy(
                "not enough memory is free for the requested page right now",
            )),
        }
    }

    fn buckets(&self) -> Result<Vec<u32>, StoreError> {
        self.engine.buckets()
    }

    fn write(&self, _: Batch) -> Result<(), StoreError> {
        Err(StoreError::Failed("the store is read-only here".into()))
    }

    fn sync(&self) -> Result<(), StoreError> {
        Err(StoreError::Failed("the store is read-only here".into()))
    }
}

/// Adapts a store behind a pointer to the rules, which are generic over the store type.
pub(crate) struct Plain<'a>(pub(crate) &'a dyn Engine);

impl Store for Plain<'_> {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        self.0.read(family, keys)
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        self.0.range(family, span)
    }

    fn is_surely_empty(&self, family: Family, span: &Span) -> bool {
        self.0.is_surely_empty(family, span)
    }

    fn buckets(&self) -> Result<Vec<u32>, StoreError> {
        self.0.buckets()
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.0.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.0.sync()
    }
}

/// The entries that are read in one batch. Larger batches are no faster.
const READ_AT_ONCE: usize = 32;

fn length(entry: &Entry) -> usize {
    let found = entry.as_ref().ok().and_then(Option::as_ref);
    found.map_or(0, Bytes::len)
}

fn busy(why: &str) -> StoreError {
    StoreError::Busy(why.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_replica::storage::Change;
    use annulet_replica::storage::memory::MemoryStore;

    #[test]
    fn long_records_are_treated_as_long_values_are() {
        let store = MemoryStore::default();
        let keys = ["a", "b", "c"].map(Bytes::from);
        for key in &keys {
            let record = Bytes::from(vec![1; 2 * SHORT_BYTES_MAX]);
            let put = Change::Put(Family::Records, key.clone(), record);
            store.write(vec![put]).unwrap();
        }
        let memory = Budget::new(5 * SHORT_BYTES_MAX);
        let found = Counted::new(&store, &memory).read(Family::Records, &keys);
        assert!(matches!(
            found[..],
            [Ok(Some(_)), Ok(Some(_)), Err(StoreError::Busy(_))]
        ));
        let in_memory = InMemory::new(&store);
        in_memory.read(Family::Records, &keys[..1]);
        assert!(in_memory.missed());
    }
}
