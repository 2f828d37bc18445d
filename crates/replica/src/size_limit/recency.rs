//! A lossy table of the times at which keys were last read.
//!
//! Keys share slots, and the last read wins. A key that has lost its slot looks unread until its
//! next read, so the table forgets cold keys first.
//!
//! Replicas ask each other about the keys that they might evict. A question is a list of key hashes
//! (8 bytes each), and its answer the milliseconds since each key's last read (4 bytes each, all
//! ones for none). Ages do not depend on the two nodes' clocks. Numbers are big-endian.

use annulet_protocol::hash::KeyId;
use bytes::Bytes;
use std::sync::atomic::{AtomicU64, Ordering};

/// The slots of a node's table, 8 bytes each.
pub const SLOTS: usize = 1 << 21;
/// The most keys in a question.
pub(crate) const KEYS_MAX: usize = annulet_protocol::route::READS_KEYS_MAX;
/// A time of use further in the future is from a wrong clock, and does not protect the value.
pub(super) const AHEAD_MS_MAX: u64 = 60_000;
const UNREAD: u32 = u32::MAX;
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
    pub fn record(&self, key_id: KeyId, now_ms: u64) {
        let (slot, tag) = self.slot(key_id);
        slot.store(now_ms << TAG_BITS | tag, Ordering::Relaxed);
    }

    /// The time of a key's last read, if the table still has it.
    pub fn read_ms(&self, key_id: KeyId) -> Option<u64> {
        let (slot, tag) = self.slot(key_id);
        let entry = slot.load(Ordering::Relaxed);
        (entry & TAG_MASK == tag).then_some(entry >> TAG_BITS)
    }

    /// Answers another replica's question. `None`: it is malformed.
    pub fn answer(&self, question: &[u8], now_ms: u64) -> Option<Bytes> {
        let (key_ids, []) = question.as_chunks() else {
            return None;
        };
        let age = |key_id: &[u8; 8]| {
            let read_ms = self.read_ms(KeyId(u64::from_be_bytes(*key_id)));
            let read_ms = read_ms.filter(|ms| *ms <= now_ms + AHEAD_MS_MAX);
            let age_ms = read_ms.and_then(|ms| now_ms.saturating_sub(ms).try_into().ok());
            age_ms.unwrap_or(UNREAD).to_be_bytes()
        };
        Some(key_ids.iter().flat_map(age).collect())
    }

    /// Uses the low bits, because the high ones are alike within a partition.
    fn slot(&self, key_id: KeyId) -> (&AtomicU64, u64) {
        let index = (key_id.0 >> TAG_BITS) % self.0.len() as u64;
        (&self.0[index as usize], key_id.0 & TAG_MASK)
    }
}

/// The question about these keys.
pub fn question(keys: &[KeyId]) -> Bytes {
    keys.iter()
        .flat_map(|key_id| key_id.0.to_be_bytes())
        .collect()
}

/// The keys of a question that were read, with the times of those reads.
pub fn reads(keys: &[KeyId], answer: &[u8], now_ms: u64) -> Vec<(KeyId, u64)> {
    let ages = answer.as_chunks().0.iter().copied().map(u32::from_be_bytes);
    let read = keys.iter().zip(ages).filter(|(_, age)| *age != UNREAD);
    read.map(|(key_id, age_ms)| (*key_id, now_ms.saturating_sub(age_ms.into())))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_reach_a_replica_with_another_clock() {
        let recency = Recency::new(8);
        let keys = [1, 2, 3].map(|n| KeyId(n << TAG_BITS | n));
        recency.record(keys[0], 900);
        recency.record(keys[2], 1_001 + AHEAD_MS_MAX);
        let answer = recency.answer(&question(&keys), 1_000).unwrap();
        assert_eq!(reads(&keys, &answer, 5_000), [(keys[0], 4_900)]);
        assert_eq!(recency.answer(&[0; 9], 1_000), None);
    }
}
