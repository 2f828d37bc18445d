//! Eviction by sampled LRU.
//!
//! An eviction is a repair write that expires one exact version on all replicas. It cannot hide a
//! newer version, and its header supersedes older versions until the purge. Dropping the record
//! instead would let a stale replica bring back an overwritten value.
//!
//! Every replica evicts its part of the excess, so there is no evictor to elect or to replace.
//! Clients read at some replicas only, so an evictor first asks the others when its candidates were
//! last read. A round therefore takes two steps: one samples and asks, and the next evicts.
//!
//! Adjacent keys of a plain bucket are a random sample. Those of a group are often of one age, so a
//! grouped bucket takes the largest samples, and compares them with the ages in the whole share.

use super::expiry::KEPT_MS;
use super::groups::read_positions;
use super::recency::{AHEAD_MS_MAX, KEYS_MAX, Recency};
use super::residents::{RECORDS_PER_VALUE, Resident};
use super::{PAGE, SEEK, Share, Usage, scale};
use crate::repair::anti_entropy::Local;
use crate::rules::{RequestContext, Task};
use crate::storage::{Family, Store};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::hash::{KeyHash, KeyId, parse_storage_key};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Operation, Source, Write};
use annulet_protocol::record::{Expiry, Head, Record};
use annulet_protocol::repair::RangeId;
use annulet_protocol::timestamp::Stamp;
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The expiry time of an evicted value. It has passed on every clock, however slow.
pub const EVICTED_AT_MS: u64 = 1;
/// The least number of values in a sample, if the share has that many.
const SAMPLE: usize = 128;
/// A sample ends at this many values, and a round at this many victims.
const SAMPLE_MAX: usize = KEYS_MAX / 2;
const VICTIMS_MAX: usize = SAMPLE_MAX / 4;
/// One round removes at most this fraction of the share, because the other replicas evict too.
const ROUND_DIVISOR: u64 = 16;
/// The most records that one step reads.
const SCANNED_MAX: usize = 32_768;
/// About this many ages stand for the share of a grouped bucket.
const AGES: u64 = 1_024;

/// The state of eviction in a node's share of one bucket, or in one group.
#[derive(Debug, Default)]
pub struct Evictor {
    share: Share,
    sample: Vec<Candidate>,
    /// The ranges that the sample has passed.
    passed: usize,
    /// The victims that are left from earlier samples, least recently used first.
    victims: VecDeque<Candidate>,
    round: Round,
    /// For each range that was searched for oversized values, the lowest size of its other values
    /// since.
    searched: BTreeMap<RangeId, u64>,
    /// The search in progress.
    search: Share,
    /// In a grouped bucket, the ages of evenly spaced values from the last pass over the share.
    ages: VecDeque<u64>,
    group: Option<OneGroup>,
}

/// The group that an evictor is restricted to.
#[derive(Debug)]
struct OneGroup {
    position: KeyHash,
    /// The records that this pass has read.
    records: u64,
    /// It has so many headers that the index of its whole range is cheaper than a scan.
    uses_index: bool,
}

#[derive(Debug, Default)]
enum Round {
    #[default]
    Sampling,
    Asking,
    /// The times of the last reads at the other replicas.
    Answered(BTreeMap<KeyId, u64>),
}

/// The result of one step.
#[derive(Debug, Default)]
pub struct Evictions {
    /// The keys to ask each other replica about. If there are any, eviction waits for
    /// [`Evictor::handle_reads`].
    pub questions: BTreeMap<NodeId, Vec<KeyId>>,
    /// The writes for each replica, including this node. Anti-entropy makes up for lost ones.
    pub writes: BTreeMap<NodeId, Vec<Operation>>,
    /// Tasks that drop expired values on this node only. Another replica may have a renewal.
    pub expired: Vec<Task>,
    /// The number of values that were evicted before their expiry.
    pub count: u64,
    /// The step reached its bound on work, so the next one should follow at once.
    pub is_cut: bool,
    /// The records that it read for its sample.
    pub scanned: usize,
}

#[derive(Debug)]
struct Candidate {
    key: Bytes,
    hash: KeyHash,
    id: KeyId,
    resident: Resident,
    /// The time of the last read, write or renewal. `None`: the value has expired.
    used_ms: Option<u64>,
    /// When it was sampled.
    sampled_ms: u64,
}

impl Evictor {
    /// Starts at a range that depends on the epoch, so that frequent epochs favor no range.
    pub fn new(mut share: Share, node: NodeId, epoch: u64) -> Self {
        let random = xxh3_64_with_seed(&epoch.to_le_bytes(), node.0);
        let start = random.checked_rem(share.ranges.len() as u64);
        share.ranges.rotate_left(start.unwrap_or(0) as usize);
        Self {
            share,
            ..Self::default()
        }
    }

    /// Evicts only from the group at this position of a range.
    pub fn of_group(range: RangeId, position: KeyHash) -> Self {
        let mut evictor = Self::default();
        evictor.share.ranges.push_back(range);
        evictor.group = Some(OneGroup {
            position,
            records: 0,
            uses_index: false,
        });
        evictor
    }

    /// Whether it awaits no answers, and has none to use.
    pub fn is_idle(&self) -> bool {
        matches!(self.round, Round::Sampling)
    }

    /// The ranges that it evicts from.
    pub fn share(&self) -> &Share {
        &self.share
    }

    /// Works towards evicting this node's part of the values that exceed the limit, if the bucket
    /// evicts.
    pub fn step(
        &mut self,
        local: &Local<'_, impl Store>,
        recency: &Recency,
        usage: Usage,
    ) -> Evictions {
        let view = local.context.view;
        let mut done = Evictions::default();
        let number = self.share.ranges.front().map(|range| range.bucket);
        let number = number.filter(|number| view.evicts(*number));
        let Some(bucket) = number.and_then(|number| view.bucket(number)) else {
            return done;
        };
        let copies = ReplicaSet::of(view, bucket, KeyHash(0)).count().max(1);
        let mut bytes = usage.bytes;
        if bytes > usage.limit_bytes && self.group.is_none() {
            if self.evict_oversized(local, bucket, usage, &mut done) {
                return done;
            }
            bytes = bytes.min(self.bytes_without_oversized(local, usage.limit_bytes));
        }
        let excess = bytes.saturating_sub(usage.limit_bytes);
        let part = excess.div_ceil(copies as u64);
        let wanted = part.min(bytes.div_ceil(ROUND_DIVISOR));
        let is_grouped = view.groups(bucket.number).is_some();
        if wanted > 0 && matches!(self.round, Round::Sampling) {
            let least = if is_grouped { SAMPLE_MAX } else { SAMPLE };
            done.is_cut = !self.take_sample(local, recency, wanted, least, &mut done.scanned);
            if !done.is_cut {
                done.questions = self.questions(local, bucket);
                self.round = if done.questions.is_empty() {
                    Round::Answered(BTreeMap::new())
                } else {
                    Round::Asking
                };
            }
        }
        if let Round::Answered(reads) = &mut self.round {
            let reads = std::mem::take(reads);
            self.round = Round::Sampling;
            let has_sample = !self.sample.is_empty();
            self.choose_victims(&reads, usage, is_grouped.then_some(local.context.now_ms));
            // The older values are elsewhere in the share.
            let is_passed_over = has_sample && self.victims.is_empty();
            self.evict(local, recency, bucket, wanted, &mut done);
            done.is_cut |= is_passed_over && wanted > 0;
        }
        done
    }

    /// Takes the reads that the other replicas have reported. A silent replica has none.
    pub fn handle_reads(&mut self, reads: impl IntoIterator<Item = (KeyId, u64)>) {
        let mut latest = BTreeMap::new();
        for (id, read_ms) in reads {
            let known = latest.entry(id).or_insert(read_ms);
            *known = read_ms.max(*known);
        }
        self.round = Round::Answered(latest);
    }

    /// Evicts the values that alone exceed the node's share, and would otherwise push out all
    /// others first. Returns whether the step ends here.
    fn evict_oversized(
        &mut self,
        local: &Local<'_, impl Store>,
        bucket: &Bucket,
        usage: Usage,
        done: &mut Evictions,
    ) -> bool {
        if self.search.ranges.is_empty() {
            for range in &self.share.ranges {
                let bytes = local.totals(*range).map_or(0, |totals| totals.bytes);
                let lowest = self.searched.get_mut(range).map_or(0, |lowest| {
                    *lowest = bytes.min(*lowest);
                    *lowest
                });
                if bytes - lowest > usage.limit_bytes {
                    self.search.ranges.push_back(*range);
                    self.searched.insert(*range, 0);
                }
            }
        }
        let mut read = 0;
        let mut found = 0;
        while let Some(&range) = self.search.ranges.front() {
            if read >= SCANNED_MAX || found >= VICTIMS_MAX {
                done.is_cut = true;
                break;
            }
            let page = self.search.page(local, range);
            read += page.entries.len() + SEEK;
            if !page.cut {
                self.search.ranges.pop_front();
            }
            let values = page.entries.into_iter().filter_map(|(key, entry)| {
                let (resident, head) = Resident::of(entry)?;
                Some((Candidate::of(local.context, key, resident)?, head))
            });
            for (value, head) in values {
                if value.bytes() > usage.limit_bytes {
                    found += 1;
                    done.add(local.context, bucket, value, head);
                } else {
                    // Not the range's total, which may count a value that was evicted meanwhile.
                    *self.searched.entry(range).or_default() += value.bytes();
                }
            }
        }
        done.is_cut || found > 0
    }

    /// The size of the share without the oversized values that the search has missed. The totals
    /// count such a value before it is stored, and another replica may have evicted it since.
    fn bytes_without_oversized<S>(&self, local: &Local<'_, S>, limit_bytes: u64) -> u64 {
        let mut bytes = 0;
        let mut indexed = 0;
        for range in &self.share.ranges {
            if let Some(totals) = local.totals(*range) {
                let others = self.searched.get(range).copied().unwrap_or(0);
                let has_oversized = totals.bytes.saturating_sub(others) > limit_bytes;
                bytes += if has_oversized { others } else { totals.bytes };
                indexed += 1;
            }
        }
        scale(bytes, self.share.ranges.len() as u64, indexed)
    }

    /// Extends the sample until its oldest quarter and the earlier victims are enough for a round.
    /// It has at least `least` values. Returns `false` if that takes another step.
    fn take_sample(
        &mut self,
        local: &Local<'_, impl Store>,
        recency: &Recency,
        wanted: u64,
        least: usize,
        read: &mut usize,
    ) -> bool {
        let left: u64 = self.victims.iter().map(Candidate::bytes).sum();
        if left >= wanted || self.victims.len() >= VICTIMS_MAX {
            return true;
        }
        let mut bytes = self.sample.iter().map(Candidate::bytes).sum::<u64>();
        while self.passed < self.share.ranges.len()
            && self.sample.len() < SAMPLE_MAX
            && (self.sample.len() < least || left + bytes / 4 < wanted)
        {
            if *read >= SCANNED_MAX {
                return false;
            }
            let range = self.share.ranges[0];
            if local.totals(range).is_none_or(|totals| totals.keys > 0) {
                for (key, resident) in self.next_values(local, range, read) {
                    if let Some(mut value) = Candidate::of(local.context, key, resident)
                        && (self.group.as_ref()).is_none_or(|group| group.position == value.hash)
                    {
                        value.record_read(value.local_read_ms(local.context, recency));
                        bytes += value.bytes();
                        self.sample.push(value);
                    }
                }
                if !self.share.after.is_empty() {
                    continue;
                }
            }
            self.share.after.clear();
            self.share.ranges.rotate_left(1);
            self.passed += 1;
        }
        self.passed = 0;
        true
    }

    /// The next values of a range, from the index if it has them. `read` counts the records.
    fn next_values(
        &mut self,
        local: &Local<'_, impl Store>,
        range: RangeId,
        read: &mut usize,
    ) -> Vec<(Bytes, Resident)> {
        let values_of = |entries: Vec<(Bytes, Bytes)>| -> Vec<_> {
            let value = |(key, entry)| Some((key, Resident::of(entry)?.0));
            entries.into_iter().filter_map(value).collect()
        };
        if let Some(group) = self.group.as_mut().filter(|group| !group.uses_index) {
            let positions = (group.position, group.position);
            let page = read_positions(local.store, range.bucket, positions, &self.share.after);
            let page = self.share.advance(page.unwrap_or_default());
            *read += page.entries.len() + SEEK;
            group.records += page.entries.len() as u64;
            if !page.cut {
                let records = std::mem::take(&mut group.records);
                let totals = local.totals(range);
                group.uses_index = totals.is_some_and(|one| records > one.keys * RECORDS_PER_VALUE);
            }
            return values_of(page.entries);
        }
        let fingerprints = local.fingerprints;
        let indexed = fingerprints.with_residents(local.partitions(), range, |index, totals| {
            index.page(range, totals, &self.share.after)
        });
        if let Some(values) = indexed.flatten() {
            let last = values.get(PAGE - 1);
            self.share.after = last.map(|(key, _)| key.clone()).unwrap_or_default();
            return values;
        }
        let entries = self.share.page(local, range).entries;
        *read += entries.len() + SEEK;
        let values = values_of(entries);
        fingerprints.with_residents(local.partitions(), range, |index, _| {
            for (key, resident) in &values {
                index.correct(range, key, None, Some(*resident));
            }
        });
        values
    }

    /// Earlier victims are included, because they may have been read since.
    fn questions<S>(&self, local: &Local<'_, S>, bucket: &Bucket) -> BTreeMap<NodeId, Vec<KeyId>> {
        let mut questions = BTreeMap::<_, Vec<_>>::new();
        for value in self.victims.iter().chain(&self.sample) {
            for replica in ReplicaSet::of(local.context.view, bucket, value.hash).all() {
                questions.entry(replica).or_default().push(value.id);
            }
        }
        questions.remove(&local.replica.node);
        questions
    }

    /// The sample's expired values and its least recently used quarter become victims. While
    /// writers wait it is half, which needs half the reading. In a grouped bucket, which passes the
    /// time, it is that part of the whole share.
    fn choose_victims(&mut self, reads: &BTreeMap<KeyId, u64>, usage: Usage, now_ms: Option<u64>) {
        let read_ms = |value: &Candidate| reads.get(&value.id).copied();
        self.victims
            .retain(|victim| !victim.is_read_since(read_ms(victim)));
        let mut sample = std::mem::take(&mut self.sample);
        for value in &mut sample {
            value.record_read(read_ms(value));
        }
        sample.sort_by_key(|one| one.used_ms);
        let expired = sample.partition_point(|one| one.used_ms.is_none());
        let divisor = if usage.headroom() == 0 { 2 } else { 4 };
        let old = match now_ms {
            Some(now_ms) => self.count_old(&sample, usage, divisor, now_ms),
            None => sample.len().div_ceil(divisor),
        };
        for (rank, value) in sample.into_iter().enumerate() {
            // A value above a group's limit would otherwise push out all others first.
            if self.group.is_some() && value.bytes() > usage.limit_bytes {
                self.victims.push_front(value);
            } else if rank < old.max(expired) {
                self.victims.push_back(value);
            }
        }
    }

    /// The number of values in a sorted sample that belong to the oldest part of the share.
    fn count_old(
        &mut self,
        sample: &[Candidate],
        usage: Usage,
        divisor: usize,
        now_ms: u64,
    ) -> usize {
        if sample.is_empty() {
            return 0;
        }
        let age = |one: &Candidate| one.used_ms.map_or(u64::MAX, |ms| now_ms.saturating_sub(ms));
        let sampled_bytes = sample.iter().map(Candidate::bytes).sum();
        let count = sample.len() as u64;
        let values = scale(usage.bytes, count, sampled_bytes).max(count);
        let stride = values / AGES + 1;
        self.ages
            .extend(sample.iter().step_by(stride as usize).map(age));
        let outdated = self
            .ages
            .len()
            .saturating_sub(values.div_ceil(stride) as usize);
        self.ages.drain(..outdated);
        let mut ages = Vec::from_iter(self.ages.iter().copied());
        ages.sort_unstable();
        let least = ages[ages.len() - ages.len().div_ceil(divisor)];
        sample.partition_point(|one| age(one) >= least)
    }

    fn evict(
        &mut self,
        local: &Local<'_, impl Store>,
        recency: &Recency,
        bucket: &Bucket,
        mut wanted: u64,
        done: &mut Evictions,
    ) {
        // A small share is sampled again before its victims are used up.
        let mut chosen = BTreeSet::new();
        while wanted > 0
            && chosen.len() < VICTIMS_MAX
            && let Some(victim) = self.victims.pop_front()
        {
            if let Some(head) = victim.unused_head(local, recency, bucket)
                && chosen.insert(victim.key.clone())
            {
                wanted = wanted.saturating_sub(victim.bytes());
                done.add(local.context, bucket, victim, head);
            }
        }
        done.is_cut = wanted > 0 && !chosen.is_empty();
    }
}

impl Candidate {
    fn of(context: RequestContext<'_>, key: Bytes, resident: Resident) -> Option<Self> {
        let (hash, bucket, name) = parse_storage_key(&key)?;
        let id = context.view.hasher(bucket).id_at(hash, name);
        let written_ms = Some(resident.written.millis()).filter(|ms| is_plausible(context, *ms));
        Some(Self {
            key,
            hash,
            id,
            resident,
            used_ms: (resident.expires_ms > context.now_ms).then(|| written_ms.unwrap_or(0)),
            sampled_ms: context.now_ms,
        })
    }

    fn local_read_ms(&self, context: RequestContext<'_>, recency: &Recency) -> Option<u64> {
        let read_ms = recency.read_ms(self.id);
        read_ms.filter(|ms| is_plausible(context, *ms))
    }

    fn record_read(&mut self, read_ms: Option<u64>) {
        self.used_ms = self.used_ms.and(self.used_ms.max(read_ms));
    }

    /// Whether a read is nearer to the time of the sample than to the last known use. It then is
    /// another one, and not the same with the delay of a different reply.
    fn is_read_since(&self, read_ms: Option<u64>) -> bool {
        let times = self.used_ms.zip(read_ms);
        times.is_some_and(|(used_ms, read_ms)| {
            read_ms > used_ms.midpoint(self.sampled_ms.max(used_ms))
        })
    }

    /// The value's header, if it has been neither used here nor removed since it was sampled.
    fn unused_head(
        &self,
        local: &Local<'_, impl Store>,
        recency: &Recency,
        bucket: &Bucket,
    ) -> Option<Head> {
        let entry = local.store.get(Family::Records, &self.key);
        let (found, head) = entry.ok().flatten().and_then(Resident::of).unzip();
        if found == Some(self.resident) {
            return head
                .filter(|_| !self.is_read_since(self.local_read_ms(local.context, recency)));
        }
        let partitions = local.partitions();
        let range = (bucket.number, self.hash.partition(partitions)).into();
        local
            .fingerprints
            .with_residents(partitions, range, |index, _| {
                index.correct(range, &self.key, Some(self.resident), found);
            });
        None
    }

    fn name(&self) -> &[u8] {
        parse_storage_key(&self.key).map_or(&[], |(_, _, name)| name)
    }

    fn bytes(&self) -> u64 {
        self.name().len() as u64 + self.resident.value_bytes
    }
}

fn is_plausible(context: RequestContext<'_>, used_ms: u64) -> bool {
    used_ms <= context.now_ms + AHEAD_MS_MAX
}

impl Evictions {
    /// Whether there is nothing to apply.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.expired.is_empty()
    }

    /// Adds what another evictor of the bucket has to apply.
    pub fn append(&mut self, other: Self) {
        for (node, writes) in other.writes {
            self.writes.entry(node).or_default().extend(writes);
        }
        self.expired.extend(other.expired);
        self.count += other.count;
        self.is_cut |= other.is_cut;
    }

    fn add(
        &mut self,
        context: RequestContext<'_>,
        bucket: &Bucket,
        victim: Candidate,
        mut head: Head,
    ) {
        let number = bucket.number;
        if head.is_expired(context.safe_ms.saturating_sub(KEPT_MS)) {
            let key = victim.key;
            return self.expired.push(Task::Expire { key, head });
        }
        self.count += u64::from(victim.used_ms.is_some());
        // Safe time, because the header is kept for a grace period from this timestamp on.
        let closed = context.marks.at(number, victim.hash).closed;
        let stamp = Stamp::at(context.safe_ms).max(head.newest().max(closed).next());
        let key = victim.key.slice_ref(victim.name());
        head.expiry = Some(Expiry::seal(
            number,
            &key,
            &head.version,
            EVICTED_AT_MS,
            stamp,
        ));
        debug_assert!(
            context.view.evicts(number),
            "only an evicting bucket evicts"
        );
        let value = Bytes::new();
        let write = Operation::Write(Write {
            bucket: number,
            key,
            source: Source::Repair,
            record: Record { head, value },
            gone: true,
            forward: false,
        });
        for replica in ReplicaSet::of(context.view, bucket, victim.hash).all() {
            self.writes.entry(replica).or_default().push(write.clone());
        }
    }
}
