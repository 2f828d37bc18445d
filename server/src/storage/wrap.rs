//! Per-request store wrappers, which charge what they read to the memory budget for replies.

use crate::budget::{Gate, Reservation};
use crate::storage::{Engine, Entry, SHORT_BYTES_MAX};
use annulet_replica::repair::budget::cost;
use annulet_replica::storage::{Batch, Family, Slice, Span, Store, StoreError};
use bytes::Bytes;

/// Where a read may look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    /// A key that is not in memory is reported as busy.
    Memory,
    /// Entries that are read from disk are cached.
    Disk,
    /// The entries are read once, and must not displace cached ones.
    DiskOnce,
}

/// Charges large values and records to the memory budget for replies.
pub(crate) struct Counted<'a> {
    pub(crate) engine: &'a dyn Engine,
    pub(crate) tier: Tier,
    pub(crate) memory: &'a Reservation,
    /// Bounds the values that are being read, of which RocksDB makes temporary copies.
    pub(crate) reading: &'a Gate,
}

impl Counted<'_> {
    fn read_uncounted(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        match self.tier {
            Tier::Memory => self.engine.read_cached(family, keys),
            Tier::Disk => self.engine.read_asked(family, keys),
            Tier::DiskOnce => self.engine.read(family, keys),
        }
    }
}

impl Store for Counted<'_> {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        // In chunks, so that values over the budget are dropped before more are read.
        if self.tier != Tier::Memory && keys.len() > READ_AT_ONCE {
            let chunks = keys.chunks(READ_AT_ONCE);
            return chunks.flat_map(|keys| self.read(family, keys)).collect();
        }
        let uncounted = match family {
            Family::Values | Family::Hints => 0,
            Family::Records | Family::Notes => SHORT_BYTES_MAX,
        };
        let mut entries = self.read_uncounted(family, keys);
        for entry in &mut entries {
            if length(entry) > uncounted && !self.memory.grow(length(entry)) {
                *entry = Err(busy(NO_MEMORY));
            }
        }
        entries
    }

    fn read_value(&self, key: &Bytes, bytes: u64) -> Entry {
        let keys = std::slice::from_ref(key);
        let mut found = if self.tier == Tier::Memory {
            self.read(Family::Values, keys)
        } else if self.memory.grow(bytes as usize) {
            let _reading = self.reading.enter(bytes as usize);
            self.read_uncounted(Family::Values, keys)
        } else {
            return Err(busy(NO_MEMORY));
        };
        found.pop().unwrap_or(Ok(None))
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        let slice = match self.tier {
            Tier::Memory => self.engine.range_cached(family, span)?,
            Tier::Disk | Tier::DiskOnce => self.engine.range(family, span)?,
        };
        let bytes = slice
            .entries
            .iter()
            .map(|(key, value)| key.len() + value.len());
        if self.memory.grow(bytes.sum()) {
            Ok(slice)
        } else {
            Err(busy(
                "not enough memory is free for the requested page right now",
            ))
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

    fn scan_cost(&self) -> u64 {
        let usage = self.0.usage();
        cost(usage.keys, usage.tables)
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
const NO_MEMORY: &str = "not enough memory is free for the requested values right now";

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
    use crate::budget::Budget;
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
        for tier in [Tier::Memory, Tier::Disk] {
            let counted = Counted {
                engine: &store,
                tier,
                memory: &Reservation::new(Budget::new(8 * SHORT_BYTES_MAX)),
                reading: &Gate::new(1, 1),
            };
            assert!(matches!(
                counted.read(Family::Records, &keys)[..],
                [Ok(Some(_)), Ok(Some(_)), Err(StoreError::Busy(_))]
            ));
        }
    }
}
