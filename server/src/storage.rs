//! The server's storage, and the operations that the pipeline needs beyond the replica's [`Store`].

mod cache;
// The build script uses it, and cannot have tests.
#[cfg(test)]
mod full_sync;
pub mod identity;
pub(crate) mod open;
pub(crate) mod read_ahead;
pub mod rocks;
pub(crate) mod stray;
mod wal;
pub(crate) mod wrap;

use annulet_replica::storage::layout::INLINE_VALUE_BYTES_MAX;
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Batch, Family, Slice, Span, Store, StoreError};
use bytes::Bytes;

/// The result of reading one key.
pub type Entry = Result<Option<Bytes>, StoreError>;

/// The result for a key that only the disk can answer.
pub const NOT_CACHED: Entry = Err(StoreError::Busy(String::new()));

/// The longest record that is not charged to the memory budget. A record with many siblings can be
/// a thousand times longer, and is treated like a large value.
pub(crate) const SHORT_BYTES_MAX: usize = 4 * INLINE_VALUE_BYTES_MAX;

/// A store that is shared between threads.
pub trait Engine: Store + Send + Sync {
    /// Reads keys for a client, which makes them worth caching.
    fn read_asked(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        self.read(family, keys)
    }

    /// Reads keys without waiting for the disk. One that is not in memory gives [`NOT_CACHED`].
    fn read_cached(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        self.read(family, keys)
    }

    /// Reads a short span of one group without waiting for the disk.
    ///
    /// # Errors
    /// [`StoreError::Busy`] for any other span, and otherwise the same as [`Store::range`].
    fn range_cached(&self, _family: Family, _span: &Span) -> Result<Slice, StoreError> {
        Err(StoreError::Busy(String::new()))
    }

    /// Whether reading a record needs no work beyond a lookup in the cache.
    fn is_cached(&self, _key: &[u8]) -> bool {
        true
    }

    /// The part of a write that precedes [`Engine::write_together`], on any thread. Records are
    /// cached only if `fills_cache`.
    fn before_write(&self, _batch: &Batch, _fills_cache: bool) {}

    /// Applies batches that change different keys as one atomic batch. Each must be passed to
    /// [`Engine::before_write`] first, and to [`Engine::after_write`] if this succeeds.
    ///
    /// # Errors
    /// The same as [`Store::write`].
    fn write_together(&self, batches: &[&Batch]) -> Result<(), StoreError> {
        self.write(batches.iter().copied().flatten().cloned().collect())
    }

    /// The part of a write that follows [`Engine::write_together`], on any thread. It must end
    /// before the next write of the same keys begins.
    fn after_write(&self, _batch: &Batch) {}

    /// Its memory and disk usage.
    fn usage(&self) -> Usage {
        Usage::default()
    }

    /// Whether its background work keeps up and succeeds.
    fn health(&self) -> Health {
        Health::default()
    }

    /// Permanently cancels background work, which also fails writes and flushes that wait for it.
    fn cancel(&self) {}

    /// The total length of its files, the write-ahead log included.
    fn disk_bytes(&self) -> u64 {
        0
    }

    /// Whether enough has been written since the last [`Engine::reclaim`] to pay for another.
    fn has_grown(&self) -> bool {
        false
    }

    /// Returns the space of deleted and overwritten data to the disk, in steps that fit into the
    /// free space that `room` reports. It may take long; reads and writes continue meanwhile.
    ///
    /// # Errors
    /// If a flush or compaction fails.
    fn reclaim(&self, _urgency: Urgency, _room: &dyn Fn() -> u64) -> Result<Reclaimed, StoreError> {
        Ok(Reclaimed::Done)
    }

    /// Does one step of rewriting all its files, so that none holds anything that was deleted
    /// before the first step. `position` is empty for that, and otherwise what the last step
    /// reached.
    ///
    /// # Errors
    /// If a flush or compaction fails.
    fn erase(&self, _position: &[u8], _room: &dyn Fn() -> u64) -> Result<ErasureStep, StoreError> {
        Ok(ErasureStep::Done)
    }

    /// Flushes the memtables. All writes are then durable, even if the log is not synced, and the
    /// next start has no log to replay.
    ///
    /// # Errors
    /// If a flush fails.
    fn flush_memtables(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

/// How much work the space of dead data is worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// Only parts of the store with much garbage are rewritten.
    Routine,
    /// Like `Routine`, on a store that [has grown](Engine::has_grown) and so is busy.
    Grown,
    /// A little garbage is enough.
    DiskFull,
    /// An operator asked for all of it.
    Requested,
}

/// How [`Engine::reclaim`] ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reclaimed {
    /// Nothing is left that is worth the work.
    Done,
    /// The next step needs this many free bytes.
    NeedsRoom(u64),
    /// [`Engine::cancel`] was called.
    Cancelled,
}

/// How a step of [`Engine::erase`] ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErasureStep {
    /// The next step starts at this position, which holds no key and stays valid after a restart.
    Reached(Bytes),
    /// A read or a compaction still has a replaced file open. The step must be repeated later.
    Waiting,
    /// All files were rewritten.
    Done,
    /// The step needs this many free bytes.
    NeedsRoom(u64),
    /// [`Engine::cancel`] was called.
    Cancelled,
}

/// The state of a store's background work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Whether writes wait for flushes or compactions.
    pub stall: Stall,
    /// The number of flushes and compactions that have failed since the store was opened.
    pub background_errors: u64,
    /// Whether space is reclaimed only on request, because a compaction met corrupt data.
    pub reclaim_suspended: bool,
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
    /// Memtables.
    pub memtables: u64,
    /// The part of the memtables that holds records, values and hints. It grows in blocks of up to
    /// 1 MiB.
    pub unflushed: u64,
    /// SST files.
    pub tables: u64,
    /// Blob files, which hold large values.
    pub blobs: u64,
    /// Records and blocks in memory.
    pub cache: u64,
    /// The data that awaits compaction.
    pub pending_compaction: u64,
    /// The estimated number of keys.
    pub keys: u64,
}

impl Engine for MemoryStore {}
