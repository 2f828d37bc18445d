//! Holds back the writers of a bucket while they outrun its eviction or its purge.
//!
//! The workers set each bucket's credit, and clients' requests spend it. A request that gets none
//! waits for [`wait_max_ms`] at most, and then proceeds: the brake never refuses a write.

use super::Shared;
use annulet_protocol::message::{Operation, Source};
use annulet_protocol::record::Kind;
use std::collections::{BTreeMap, BTreeSet};

/// The longest wait of a request. Clients take a node for down after twice as long.
const WAIT_MS_MAX: u64 = 250;
/// A request waits for at most this fraction of its time.
const WAIT_DIVISOR: u64 = 4;

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The purge of one of its buckets.
    Purge,
    /// The eviction of this bucket.
    Eviction(u32),
}

/// The credit of one node's buckets. That of most is unlimited.
#[derive(Debug, Default)]
pub(super) struct Brake {
    /// The bytes that writers may add to each evicting bucket until its next measurement.
    headroom: BTreeMap<u32, u64>,
    /// The buckets that get no new records, because their writers outrun the purge.
    growing: BTreeSet<u32>,
}

/// How long a request with this budget may be held back.
pub fn wait_max_ms(budget_ms: u64) -> u64 {
    WAIT_MS_MAX.min(budget_ms / WAIT_DIVISOR)
}

/// Whether an operation may add a record. The later steps of a write do not.
fn adds_record(operation: &Operation) -> bool {
    match operation {
        Operation::Write(write) => write.source == Source::FirstHand,
        other => matches!(other, Operation::Prepare(_) | Operation::AssignDot(_)),
    }
}

/// The bucket and the size of the value that an operation stores.
fn put_bytes(operation: &Operation) -> Option<(u32, u64)> {
    let Operation::Write(put) = operation else {
        return None;
    };
    let bytes = (put.key.len() + put.record.value.len()) as u64;
    (put.record.head.kind == Kind::Value && !put.gone).then_some((put.bucket, bytes))
}

impl Shared {
    /// Admits a client's request, or says what it must wait for. The caller then wakes eviction if
    /// that is the cause, and asks again after each [`BrakeEased`](super::Notice::BrakeEased).
    pub fn admit(&self, operations: &[Operation]) -> Option<Hold> {
        // Reads take no lock.
        let writes = |one: &Operation| adds_record(one) || put_bytes(one).is_some();
        let first = operations.iter().position(writes)?;
        let hold = self.brake.lock().admit(&operations[first..])?;
        if let Hold::Eviction(bucket) = hold {
            let mut demand = self.demand.lock();
            demand.written.insert(bucket);
            demand.is_starved = true;
        }
        Some(hold)
    }
}

impl Brake {
    /// Spends the credit for a request, or says what it must wait for. Any credit admits it.
    fn admit(&mut self, operations: &[Operation]) -> Option<Hold> {
        let mut adding = operations.iter().filter(|one| adds_record(one));
        let is_growing = |one: &Operation| one.bucket().is_some_and(|n| self.growing.contains(&n));
        if !self.growing.is_empty() && adding.any(is_growing) {
            return Some(Hold::Purge);
        }
        if self.headroom.is_empty() {
            return None;
        }
        let puts = || operations.iter().filter_map(put_bytes);
        if let Some((bucket, _)) = puts().find(|(n, _)| self.headroom.get(n) == Some(&0)) {
            return Some(Hold::Eviction(bucket));
        }
        for (bucket, bytes) in puts() {
            let left = self.headroom.entry(bucket);
            left.and_modify(|left| *left = left.saturating_sub(bytes));
        }
        None
    }

    /// Renews an evicting bucket's credit. Returns whether that may admit a waiting request.
    pub(super) fn set_headroom(&mut self, bucket: u32, bytes: u64) -> bool {
        self.headroom.insert(bucket, bytes) == Some(0) && bytes > 0
    }

    /// Forgets the buckets that no longer evict.
    pub(super) fn retain_evicting(&mut self, evicts: impl Fn(u32) -> bool) {
        self.headroom.retain(|bucket, _| evicts(*bucket));
    }

    /// Replaces the buckets that outrun the purge. Returns whether any has caught up.
    pub(super) fn set_growing(&mut self, buckets: BTreeSet<u32>) -> bool {
        !std::mem::replace(&mut self.growing, buckets).is_subset(&self.growing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::ids::OpId;
    use annulet_protocol::message::{Read, Write};
    use annulet_protocol::record::{Origin, Record};
    use annulet_protocol::timestamp::Stamp;
    use bytes::Bytes;

    /// A write of 100 bytes, or a delete.
    fn write(bucket: u32, source: Source, is_put: bool) -> Operation {
        let origin = Origin {
            stamp: Stamp(1),
            op: OpId::default(),
        };
        let value = is_put.then(|| Bytes::from(vec![0; 99]));
        Operation::Write(Write {
            bucket,
            key: "k".into(),
            source,
            record: Record::seal(bucket, b"k", origin, value, None),
            gone: false,
            forward: false,
        })
    }

    fn put(bucket: u32) -> Operation {
        write(bucket, Source::FirstHand, true)
    }

    #[test]
    fn puts_spend_the_headroom_of_their_own_bucket_and_then_wait() {
        let mut brake = Brake::default();
        assert!(!brake.set_headroom(1, 150) && !brake.set_headroom(2, 100));
        assert_eq!(brake.admit(&[put(1)]), None);
        assert_eq!(brake.admit(&[put(1)]), None);
        assert_eq!(brake.admit(&[put(2), put(1)]), Some(Hold::Eviction(1)));
        let delete = write(1, Source::FirstHand, false);
        assert_eq!(brake.admit(&[put(2), put(3), delete]), None);
        assert!(!brake.set_headroom(1, 0) && brake.set_headroom(1, 1));
        brake.retain_evicting(|bucket| bucket == 1);
        assert_eq!(brake.admit(&[put(1), put(2)]), None);
    }

    #[test]
    fn only_new_records_wait_for_the_purge() {
        let mut brake = Brake::default();
        assert!(!brake.set_growing([1].into()));
        assert_eq!(brake.admit(&[put(2), put(1)]), Some(Hold::Purge));
        let read = Operation::Read(Read::new(1, "k".into()));
        assert_eq!(brake.admit(&[read, write(1, Source::Repair, true)]), None);
        assert!(!brake.set_growing([1, 2].into()) && brake.set_growing([2].into()));
        assert_eq!(brake.admit(&[put(1)]), None);
    }
}
