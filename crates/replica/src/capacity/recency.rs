//! A lossy table of the times at which keys were last read.
//!
//! Keys share slots, and the last read wins. A key that has lost its slot looks unread until its
//! next read, so the table forgets cold keys first.

use annulet_protocol::hash::KeyHash;
use std::sync::atomic::{AtomicU64, Ordering};

/// The slots of a node's table, 8 bytes each.
pub const SLOTS: usize = 1 << 21;
/// A slot has this many bits of the key's hash, below the time in milliseconds.
const TAG_BITS: u32 = 20;
const TAG_MASK: u64 = (1 << TAG_BITS) - 1;

/// The read times of all evicting buckets of a node.
#[derive(Debug)]
pub struct Recency(Box<[AtomicU64]>);

impl Recency {
    /// An empty table.
    pub fn new(slots: usize) -> Self {
        Self((0..slots.max(1)).map(|_| AtomicU64::new(0)).collect())
    }

    /// Records a read that found a value.
    pub fn record(&self, hash: KeyHash, now_ms: u64) {
        let (slot, tag) = self.slot(hash);
        slot.store(now_ms << TAG_BITS | tag, Ordering::Relaxed);
    }

    /// The time of a key's last read, if the table still has it.
    pub fn read_ms(&self, hash: KeyHash) -> Option<u64> {
        let (slot, tag) = self.slot(hash);
        let entry = slot.load(Ordering::Relaxed);
        (entry & TAG_MASK == tag).then_some(entry >> TAG_BITS)
    }

    /// Uses the low bits, because the high ones are alike within a partition.
    fn slot(&self, hash: KeyHash) -> (&AtomicU64, u64) {
        let index = (hash.0 >> TAG_BITS) % self.0.len() as u64;
        (&self.0[index as usize], hash.0 & TAG_MASK)
    }
}
