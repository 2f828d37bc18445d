//! Eviction by sampled LRU.
//!
//! An eviction is a repair write that expires one exact version on all replicas. It cannot hide a
//! newer version, and its header supersedes older versions until the purge. Dropping the record
//! instead would let a stale replica bring back an overwritten value.
//!
//! Every replica evicts its part of the excess, so there is no evictor to elect or to replace.

use super::expiry::KEPT_MS;
use super::recency::Recency;
use super::{SEEK, Share, Usage};
use crate::repair::anti_entropy::Local;
use crate::rules::{Moment, Task};
use crate::storage::layout::{self, StoredValue};
use crate::storage::{Family, Store};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::clock::Stamp;
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Operation, Source, Write};
use annulet_protocol::record::{Expiry, Head, Kind, Record};
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The expiry time of an evicted value. It has passed on every clock, however slow.
pub const EVICTED_AT_MS: u64 = 1;
/// The least number of values in a sample, if the share has that many.
const SAMPLE: usize = 128;
/// The bytes of writes in one step, each counted as its key and a header. They fit in one request.
const BATCH_BYTES: usize = 256 << 10;
const HEADER_BYTES: usize = 512;
/// One step removes at most this fraction of the share, because the other replicas evict too.
const STEP_DIVISOR: u64 = 16;
/// The most records that one step reads.
const SCANNED_MAX: usize = 32_768;
/// A time of use further in the future is from a wrong clock, and does not protect the value.
const AHEAD_MS_MAX: u64 = 60_000;

/// The state of eviction in a node's share of one bucket.
#[derive(Debug)]
pub struct Evictor {
    share: Share,
    sample: Vec<Candidate>,
    /// The ranges that the sample has passed.
    passed: usize,
    /// The victims that are left from the last sample, least recently used first.
    victims: VecDeque<Candidate>,
}

/// The result of one step.
#[derive(Debug, Default)]
pub struct Evictions {
    /// The writes for each replica, including this node. Anti-entropy makes up for lost ones.
    pub writes: BTreeMap<NodeId, Vec<Operation>>,
    /// Tasks that drop expired values on this node only. Another replica may have a renewal.
    pub expired: Vec<Task>,
    /// The number of values that were evicted before their expiry.
    pub count: u64,
    /// The step reached its bound on work, so the next one should follow at once.
    pub is_cut: bool,
}

#[derive(Debug, PartialEq)]
struct Candidate {
    key: Bytes,
    hash: KeyHash,
    head: Head,
    value_bytes: u64,
    /// The time of the last read, write or renewal. `None`: the value has expired.
    used_ms: Option<u64>,
}

impl Evictor {
    /// Starts at a range that depends on the epoch, so that frequent epochs favor no range.
    pub fn new(mut share: Share, node: NodeId, epoch: u64) -> Self {
        let random = xxh3_64_with_seed(&epoch.to_le_bytes(), node.0);
        let start = random.checked_rem(share.ranges.len() as u64);
        share.ranges.rotate_left(start.unwrap_or(0) as usize);
        Self {
            share,
            sample: Vec::new(),
            passed: 0,
            victims: VecDeque::new(),
        }
    }

    /// The ranges that it evicts from.
    pub fn share(&self) -> &Share {
        &self.share
    }

    /// Chooses this node's part of the values that exceed the limit, if the bucket evicts.
    pub fn step(
        &mut self,
        local: &Local<'_, impl Store>,
        recency: &Recency,
        usage: Usage,
    ) -> Evictions {
        let (moment, mut done) = (local.moment, Evictions::default());
        let view = moment.view;
        let number = self.share.ranges.front().map(|range| range.bucket);
        let evicts = |number: &u32| view.size_limit(*number).is_some_and(|limit| limit.evict);
        let Some(bucket) = number.filter(evicts).and_then(|number| view.bucket(number)) else {
            return done;
        };
        let copies = ReplicaSet::of(view, bucket, KeyHash(0)).count().max(1);
        let excess = usage.bytes.saturating_sub(usage.limit_bytes);
        let part = excess.div_ceil(copies as u64);
        let mut wanted = part.min(usage.bytes.div_ceil(STEP_DIVISOR));
        let (mut chosen, mut budget, mut room) = (BTreeMap::new(), SCANNED_MAX, BATCH_BYTES);
        while wanted > 0 && room > 0 {
            let is_new_sample = self.victims.is_empty();
            if is_new_sample {
                self.take_sample(local, recency, usage, &mut budget);
            }
            let Some(victim) = self.victims.pop_front() else {
                break;
            };
            if chosen.contains_key(&victim.key) {
                // The cursor has gone once around the share.
                break;
            }
            if is_new_sample || victim.is_current(local, recency) {
                wanted = wanted.saturating_sub(victim.bytes());
                room = room.saturating_sub(victim.key.len() + HEADER_BYTES);
                chosen.insert(victim.key.clone(), victim);
            }
        }
        done.is_cut = wanted > 0 && (budget == 0 || room == 0);
        for victim in chosen.into_values() {
            done.add(moment, bucket, victim);
        }
        done
    }

    /// Extends the sample. Once it is complete, its expired values and its least recently used
    /// quarter become the victims. While writers wait it is half, which needs half the reading.
    fn take_sample(
        &mut self,
        local: &Local<'_, impl Store>,
        recency: &Recency,
        usage: Usage,
        budget: &mut usize,
    ) {
        while self.sample.len() < SAMPLE && self.passed < self.share.ranges.len() {
            if *budget == 0 {
                return;
            }
            let range = self.share.ranges[0];
            if local.totals(range).is_none_or(|totals| totals.keys > 0) {
                let page = self.share.page(local, range);
                *budget = budget.saturating_sub(page.entries.len() + SEEK);
                let candidate = |(key, entry)| Candidate::of(local.moment, recency, key, entry);
                let candidates = page.entries.into_iter().filter_map(candidate);
                self.sample.extend(candidates);
                if page.cut {
                    continue;
                }
            }
            self.share.after.clear();
            self.share.ranges.rotate_left(1);
            self.passed += 1;
        }
        let mut sample = std::mem::take(&mut self.sample);
        sample.sort_by_key(|one| one.used_ms);
        let expired = sample.partition_point(|one| one.used_ms.is_none());
        let divisor = if usage.headroom() == 0 { 2 } else { 4 };
        sample.truncate(sample.len().div_ceil(divisor).max(expired));
        (self.victims, self.passed) = (sample.into(), 0);
    }
}

impl Candidate {
    fn of(moment: Moment<'_>, recency: &Recency, key: Bytes, entry: Bytes) -> Option<Self> {
        let stored = layout::decode(entry).ok()?;
        let head = stored.head;
        if head.kind != Kind::Value || stored.value == StoredValue::Gone {
            return None;
        }
        let (hash, ..) = parse_storage_key(&key)?;
        let times = [Some(head.newest().millis()), recency.read_ms(hash)];
        let times = times.into_iter().flatten();
        let used_ms = times.filter(|ms| *ms <= moment.now_ms + AHEAD_MS_MAX).max();
        Some(Self {
            key,
            hash,
            head,
            value_bytes: stored.value_bytes(),
            used_ms: head.is_live(moment.now_ms).then(|| used_ms.unwrap_or(0)),
        })
    }

    /// Whether the value has been neither used nor removed since it was sampled.
    fn is_current(&self, local: &Local<'_, impl Store>, recency: &Recency) -> bool {
        let keys = std::slice::from_ref(&self.key);
        let Some(Ok(Some(entry))) = local.store.read(Family::Records, keys).pop() else {
            return false;
        };
        Self::of(local.moment, recency, self.key.clone(), entry).as_ref() == Some(self)
    }

    fn name(&self) -> &[u8] {
        parse_storage_key(&self.key).map_or(&[], |(_, _, name)| name)
    }

    fn bytes(&self) -> u64 {
        self.name().len() as u64 + self.value_bytes
    }
}

impl Evictions {
    fn add(&mut self, moment: Moment<'_>, bucket: &Bucket, victim: Candidate) {
        let (number, mut head) = (bucket.number, victim.head);
        if head.is_expired(moment.safe_ms.saturating_sub(KEPT_MS)) {
            let key = victim.key;
            return self.expired.push(Task::Expire { key, head });
        }
        self.count += u64::from(victim.used_ms.is_some());
        // Safe time, because the header is kept for a grace period from this timestamp on.
        let closed = moment.marks.at(number, victim.hash).closed;
        let stamp = Stamp::at(moment.safe_ms).max(head.newest().max(closed).next());
        let key = victim.key.slice_ref(victim.name());
        head.expiry = Some(Expiry::seal(
            number,
            &key,
            &head.version,
            EVICTED_AT_MS,
            stamp,
        ));
        let value = Bytes::new();
        let write = Operation::Write(Write {
            bucket: number,
            key,
            source: Source::Repair,
            record: Record { head, value },
            gone: true,
        });
        for replica in ReplicaSet::of(moment.view, bucket, victim.hash).all() {
            self.writes.entry(replica).or_default().push(write.clone());
        }
    }
}
