//! Counts a node's requests by bucket and by certificate.

use annulet_protocol::message::Operation;
use annulet_protocol::top::{KEYS_MAX, NAME_CHARS_MAX, RequestLoad};
use annulet_protocol::view::View;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The most names that are counted at a time. The less busy half then makes room.
const NAMES_MAX: usize = 4_096;

/// One request's reads and writes, by bucket number.
#[derive(Debug)]
pub struct Calls(BTreeMap<u32, [u64; 2]>);

/// The load of one sample.
#[derive(Debug, Default)]
pub struct Loads {
    pub(super) buckets: ByName,
    pub(super) certificates: ByName,
}

#[derive(Debug, Default)]
pub(super) struct ByName(BTreeMap<String, RequestLoad>);

impl Calls {
    /// Counts a request's operations.
    pub fn of(operations: &[Operation]) -> Self {
        use Operation::{Queue, Read, ReadRegister, Replicated, Scan};
        let mut buckets = BTreeMap::<_, [u64; 2]>::new();
        for operation in operations {
            let is_write = match operation {
                Queue(_) | Replicated(_) => continue,
                Read(_) | ReadRegister(_) | Scan(_) => false,
                _ => true,
            };
            if let Some(bucket) = operation.bucket() {
                buckets.entry(bucket).or_default()[usize::from(is_write)] += 1;
            }
        }
        Self(buckets)
    }
}

impl Loads {
    /// Takes an answered request. Its operations share its bytes and those of its reply.
    pub fn add(&mut self, view: &View, certificate: &str, calls: Calls, bytes: u64, took_us: u64) {
        let total: u64 = calls.0.values().flatten().sum();
        for (bucket, [reads, writes]) in calls.0 {
            let mut load = RequestLoad::default();
            load.reads = reads;
            load.writes = writes;
            load.bytes = bytes * (reads + writes) / total;
            load.waited_us = took_us * (reads + writes);
            load.longest_us = took_us;
            self.certificates.add(certificate, &load);
            if let Some(bucket) = view.bucket(bucket) {
                self.buckets.add(&bucket.name, &load);
            }
        }
    }
}

impl ByName {
    fn add(&mut self, name: &str, load: &RequestLoad) {
        if self.0.len() >= NAMES_MAX {
            let kept = std::mem::take(self).ranked(NAMES_MAX / 2).into_iter();
            self.0.extend(kept.map(|load| (load.name.clone(), load)));
        }
        let name = name.chars().take(NAME_CHARS_MAX).collect();
        self.0.entry(name).or_default().absorb(load);
    }

    pub(super) fn busiest(self) -> Vec<RequestLoad> {
        self.ranked(KEYS_MAX)
    }

    fn ranked(self, most: usize) -> Vec<RequestLoad> {
        let named = self.0.into_iter().map(|(name, mut load)| {
            load.name = name;
            load
        });
        let mut loads: Vec<_> = named.collect();
        loads.sort_by_key(|load| Reverse(load.cost()));
        loads.truncate(most);
        loads
    }
}
