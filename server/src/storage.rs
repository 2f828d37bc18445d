//! The server's storage, and the operations that the pipeline needs beyond the replica's [`Store`].

mod cache;
pub mod identity;
pub(crate) mod open;
pub mod rocks;
mod wal;
pub(crate) mod wrap;

use annulet_replica::storage::layout::INLINE_VALUE_BYTES_MAX;
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Family, Store, StoreError};
use bytes::Bytes;

/// The result of reading one key.
pub type Entry = Result<Option<Bytes>, StoreError>;

/// Longest record that readers are given without counting it. One of many concurrent values may be
/// a thousand times as long, and is treated as long values are.
pub(crate) const SHORT_BYTES_MAX: usize = 4 * INLINE_VALUE_BYTES_MAX;

/// A store that is shared between threads.
pub trait Engine: Store + Send + Sync {
    /// Reads what clients ask for, and so may ask for again.
    fn read_asked(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        self.read(family, keys)
    }

    /// Reads records if all of them are in memory; else `None`, without having waited for a disk.
    fn read_cached(&self, keys: &[Bytes]) -> Option<Vec<Entry>>;

    /// How much it holds, for the metrics.
    fn usage(&self) -> Usage {
        Usage::default()
    }

    /// Whether its background work keeps up and succeeds.
    fn health(&self) -> Health {
        Health::default()
    }

    /// Cancels background work for good, which also fails writes and flushes that wait for it.
    fn cancel(&self) {}

    /// A number that every change makes larger.
    fn changes(&self) -> u64 {
        0
    }

    /// Gives the disk back what was deleted or overwritten, as far as `room` bytes that are free
    /// suffice for the work, and says whether they did at all. It may take long; others go on
    /// reading and writing meanwhile.
    ///
    /// # Errors
    /// If the disk does not take what has to be written for it.
    fn reclaim(&self, _room: u64) -> Result<bool, StoreError> {
        Ok(true)
    }

    /// Sees to what it does by itself in the background: to be called now and then.
    fn tend(&self) {}

    /// Writes out what only memory and log hold: then it is durable, be the log synced or not, and
    /// the next start is quick.
    ///
    /// # Errors
    /// If the disk does not take it.
    fn settle(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

/// The state of a store's background work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Whether writes wait for flushes or compactions.
    pub stall: Stall,
    /// The number of flushes and compactions that have failed since the store was opened.
    pub background_errors: u64,
}

/// How far a store restricts writes while its background work is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stall {
    /// Writes run at full speed.
    #[default]
    None,
    /// Writes are rate-limited.
    Delayed,
    /// Writes wait.
    Stopped,
}

/// A store's memory and disk usage, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Writes that are not yet in sorted files.
    pub memtables: u64,
    /// Sorted files.
    pub tables: u64,
    /// Files of long values.
    pub blobs: u64,
    /// Records and blocks in memory.
    pub cache: u64,
    /// What compaction still has to rewrite.
    pub pending_compaction: u64,
    /// Keys, roughly.
    pub keys: u64,
}

impl Engine for MemoryStore {
    fn read_cached(&self, keys: &[Bytes]) -> Option<Vec<Entry>> {
        Some(self.read(Family::Records, keys))
    }
}
