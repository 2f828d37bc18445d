//! A bounded sample of a node's load, and of its hottest and largest keys.
//!
//! Requests are counted with the Misra-Gries algorithm (1982): a count is too low by at most one in
//! [`COUNTERS_MAX`] of all requests. Sizes come from the counted keys and a part of each bucket.

mod groups;
mod load;

pub use groups::add_groups;
pub use load::{Calls, Loads};

use crate::storage::layout;
use crate::storage::{Family, Span, Store, StoreError};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::{KeyHash, KeyId, parse_storage_key};
use annulet_protocol::message::{Hint, Operation, Read, Touch, Write};
use annulet_protocol::register::message::ReadRegister;
use annulet_protocol::siblings::message::{AssignDot, Merge};
use annulet_protocol::top::{KEYS_MAX, KeyUsage, TopKeys};
use annulet_protocol::view::View;
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The most keys that are counted at a time.
const COUNTERS_MAX: usize = 1_024;
/// The most records and bytes that are read for their sizes. The buckets share them equally.
const RECORDS_MAX: usize = 100_000;
const BYTES_MAX: usize = 32 << 20;

/// The request counts of one sample.
#[derive(Debug, Default)]
pub struct Sample {
    keys: BTreeMap<KeyId, Counter>,
    /// The load by bucket and by certificate.
    pub loads: Loads,
}

#[derive(Debug)]
struct Counter {
    weight: u64,
    usage: KeyUsage,
}

impl Sample {
    /// Counts an operation that reads or writes one key.
    pub fn count(&mut self, view: &View, operation: &Operation) {
        let (bucket, key, is_write) = match operation {
            Operation::Read(Read { bucket, key, .. })
            | Operation::ReadRegister(ReadRegister { bucket, key, .. }) => (*bucket, key, false),
            Operation::Write(Write { bucket, key, .. })
            | Operation::Hint(Hint { bucket, key, .. })
            | Operation::Touch(Touch { bucket, key, .. })
            | Operation::AssignDot(AssignDot { bucket, key, .. })
            | Operation::Merge(Merge { bucket, key, .. }) => (*bucket, key, true),
            Operation::Accept(accept) => (accept.bucket, &accept.key, true),
            _ => return,
        };
        if key.len() > annulet_protocol::limits::KEY_BYTES_MAX {
            return;
        }
        let id = view.key_id(bucket, key);
        if self.keys.len() >= COUNTERS_MAX && !self.keys.contains_key(&id) {
            return self.keys.retain(|_, counter| {
                counter.weight -= 1;
                counter.weight > 0
            });
        }
        let counter = self.keys.entry(id).or_insert_with(|| Counter {
            weight: 0,
            usage: usage(bucket, key, 0),
        });
        counter.weight += 1;
        counter.usage.reads += u64::from(!is_write);
        counter.usage.writes += u64::from(is_write);
    }

    /// Adds the sizes. Each bucket is read from the ring position `from`, which should be random.
    /// A value that has expired by `now_ms` has no size.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn finish(
        self,
        store: &impl Store,
        view: &View,
        from: KeyHash,
        now_ms: u64,
    ) -> Result<TopKeys, StoreError> {
        let mut top = TopKeys::default();
        top.buckets = self.loads.buckets.busiest();
        top.certificates = self.loads.certificates.busiest();
        for Counter { usage, .. } in self.keys.values() {
            let Some(bucket) = view.bucket(usage.bucket) else {
                continue;
            };
            let key = view.hasher(usage.bucket).storage_key(&usage.key);
            let entry = store.get(Family::Records, &key)?;
            let mut usage = usage.clone();
            usage.bytes = entry
                .and_then(|entry| size(bucket.mode, entry, now_ms))
                .unwrap_or(0);
            keep_if_large(&mut top.largest, usage.bytes, || usage.clone());
            top.hottest.push(usage);
        }
        top.hottest
            .sort_by_key(|usage| Reverse(usage.reads + usage.writes));
        top.hottest.truncate(KEYS_MAX);
        top.is_complete = true;
        let buckets = store.buckets()?;
        let from = from.0.max(1);
        for bucket in buckets.iter().filter_map(|number| view.bucket(*number)) {
            let mut records = RECORDS_MAX / buckets.len();
            let mut bytes = BYTES_MAX / buckets.len();
            for (from, until) in [(from, u64::MAX), (0, from - 1)] {
                let span =
                    Span::token_range(KeyHash(from), KeyHash(until), records.max(1), bytes.max(1));
                let slice = store.range(Family::Records, &span.in_bucket(bucket.number))?;
                top.is_complete &= !slice.cut;
                records = records.saturating_sub(slice.entries.len());
                for (key, entry) in slice.entries {
                    bytes = bytes.saturating_sub(key.len() + entry.len());
                    if let Some((hash, number, key)) = parse_storage_key(&key)
                        && !self
                            .keys
                            .contains_key(&view.hasher(number).id_at(hash, key))
                        && let Some(size) = size(bucket.mode, entry, now_ms)
                    {
                        keep_if_large(&mut top.largest, size, || usage(number, key, size));
                    }
                }
            }
        }
        Ok(top)
    }
}

/// Copies the key, which may be a slice of a large request.
fn usage(bucket: u32, key: &[u8], bytes: u64) -> KeyUsage {
    let mut usage = KeyUsage::default();
    (usage.bucket, usage.key, usage.bytes) = (bucket, Bytes::copy_from_slice(key), bytes);
    usage
}

fn keep_if_large(largest: &mut Vec<KeyUsage>, bytes: u64, usage: impl FnOnce() -> KeyUsage) {
    let place = largest.partition_point(|other| other.bytes >= bytes);
    if bytes > 0 && place < KEYS_MAX {
        largest.insert(place, usage());
        largest.truncate(KEYS_MAX);
    }
}

/// The bytes of a stored entry's values. `None`: it has no value that is live.
fn size(mode: Mode, entry: Bytes, now_ms: u64) -> Option<u64> {
    match mode {
        Mode::Lww => {
            let stored = layout::decode(entry).ok()?;
            stored.head.is_live(now_ms).then(|| stored.value_bytes())
        }
        Mode::Siblings => {
            let stored = layout::siblings::decode(entry).ok()?;
            let live = stored.record.without_expired(now_ms);
            // Separately stored values have only a total size, which includes expired ones.
            let separate = stored.separate.map(|separate| separate.value_bytes);
            (live.iter().len() > 0).then(|| separate.unwrap_or(live.value_bytes() as u64))
        }
        Mode::Strong => {
            let stored = layout::register::decode(entry).ok()?;
            let head = stored.accepted()?.value.register.head;
            head.is_live(now_ms).then_some(head.length.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::MemoryStore;
    use crate::testing::many;
    use annulet_protocol::bucket::Bucket;

    #[test]
    fn a_hot_key_stands_out_among_more_keys_than_counters() {
        let view = many(3, vec![Bucket::new(1, "b")]);
        let mut sample = Sample::default();
        for n in 0..100_000 {
            let key = if n % 100 == 99 {
                "hot".into()
            } else {
                n.to_string()
            };
            sample.count(&view, &Operation::Read(Read::new(1, key.into())));
            assert!(sample.keys.len() <= COUNTERS_MAX);
        }
        let top = sample
            .finish(&MemoryStore::default(), &view, KeyHash(0), 0)
            .unwrap();
        assert_eq!(
            (&top.hottest[0].key[..], top.hottest.len()),
            (&b"hot"[..], KEYS_MAX)
        );
        assert!((900..=1_000).contains(&top.hottest[0].reads));
    }
}
