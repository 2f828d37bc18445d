//! The limits of groups, and of grouped buckets, on one node whose peers have served no reads.

use super::*;
use crate::repair::anti_entropy::Local;
use crate::repair::fingerprints::Fingerprints;
use crate::repair::marks::{Marks, RangeMarks};
use crate::rules::{Demand, Mutation, Replica, RequestContext, ScanCounts};
use crate::size_limit::expiry::KEPT_MS;
use crate::storage::memory::MemoryStore;
use crate::storage::{Batch, Change, Family, Slice, Span};
use crate::testing::{many, three_of_four};
use crate::workers::expiry::EarlyExpiry;
use crate::workers::tests::{node, settings};
use crate::workers::{Action, Runner, Shared};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::group::{BucketGroups, GROUP_BYTES_DEFAULT};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::message::{Hint, Read, Refusal, RefusalKind, Source, Write};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::scan::Scan;
use annulet_protocol::size_limit::SizeLimit;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::top::TopKeys;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::ReplicaSet;
use std::cell::Cell;
use std::ops::Range;

const BUCKET: u32 = 1;
const NODE: NodeId = NodeId(1);
/// Each record counts 100 bytes, so a group holds 100.
const LIMIT: u64 = 10_000;

/// Counts the records that ranges return.
#[derive(Default)]
struct Counting(MemoryStore, Cell<usize>);

struct Rig {
    replica: Replica,
    store: Counting,
    view: View,
    marks: RangeMarks,
    fingerprints: Fingerprints,
    shared: Shared,
    full_quotas: Vec<FullQuota>,
    runner: Option<Runner<Eviction>>,
    now_ms: u64,
    /// The requests to other nodes so far, and the keys that they evicted.
    requests: usize,
    evicted: BTreeSet<Bytes>,
    /// This node refuses evictions of the keys with this prefix.
    refused: Option<&'static [u8]>,
}

impl Store for Counting {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StoreError>> {
        self.0.read(family, keys)
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        let slice = self.0.range(family, span)?;
        self.1.set(self.1.get() + slice.entries.len());
        Ok(slice)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.0.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

impl Rig {
    fn new(max_bytes: u64) -> Self {
        Self::with_view(three_of_four(vec![Bucket::new(BUCKET, "chats")]), max_bytes)
    }

    fn with_view(view: View, max_bytes: u64) -> Self {
        let fingerprints = Fingerprints::default();
        fingerprints.clear(&view, KeyHash(0), KeyHash(u64::MAX), &mut Vec::new());
        let mut rig = Self {
            replica: Replica::new(NODE, Incarnation([1; 16])),
            store: Counting::default(),
            view,
            marks: RangeMarks::default(),
            fingerprints,
            shared: Shared::default(),
            full_quotas: Vec::new(),
            runner: None,
            now_ms: 1_000_000_000,
            requests: 0,
            evicted: BTreeSet::new(),
            refused: None,
        };
        rig.set_group_limit(max_bytes);
        rig.settle();
        rig
    }

    fn set_group_limit(&mut self, max_bytes: u64) {
        let groups = BucketGroups {
            number: BUCKET,
            separator: '/',
            max_bytes,
        };
        self.view.epoch += 1;
        self.view.tip.features.set_groups(BUCKET, Some(groups));
    }

    fn set_cache_limit(&mut self, max_bytes: u64) {
        self.view.epoch += 1;
        let limit = Some(SizeLimit::new(max_bytes, true));
        self.view.tip.features.set_size_limit(BUCKET, limit);
    }

    fn local(&self) -> Local<'_, Counting> {
        Local {
            replica: &self.replica,
            store: &self.store,
            context: RequestContext {
                now_ms: self.now_ms,
                safe_ms: self.now_ms,
                started_ms: 0,
                stamp: Stamp::at(self.now_ms),
                clock_trusted: true,
                time_confirmed: true,
                disk_full: false,
                full_quotas: &self.full_quotas,
                view: &self.view,
                unready: &[],
                marks: &self.marks,
            },
            fingerprints: &self.fingerprints,
            takes_values: true,
            mono_ms: self.now_ms,
        }
    }

    /// Writes a batch. `meanwhile` runs when it is visible, but not yet recorded.
    fn decide_with(&mut self, all: &[Mutation], meanwhile: impl FnOnce(&mut Self)) -> Vec<Answer> {
        let all = all.iter().map(|one| (self.view.ordinal(), one));
        let decided = self.replica.decide(&self.store, self.local().context, all);
        let mut decided = decided.unwrap();
        decided.index(&self.fingerprints, &self.view);
        let changes = self.shared.groups.changes(&self.view, &decided.replaced);
        self.store.write(decided.batch).unwrap();
        meanwhile(self);
        self.shared.record_group_changes(changes);
        decided.answers
    }

    fn decide(&mut self, all: &[Mutation]) -> Vec<Answer> {
        self.decide_with(all, |_| {})
    }

    /// A put that counts 100 bytes, or a delete. Each is a millisecond later than the last.
    fn write(&mut self, key: &str, is_put: bool, ttl_ms: Option<u64>) -> Write {
        self.now_ms += 1;
        let origin = Origin {
            stamp: Stamp::at(self.now_ms),
            op: OpId {
                client: Incarnation([9; 16]),
                sequence: self.now_ms,
                first_sent_ms: self.now_ms,
            },
        };
        let value = is_put.then(|| Bytes::from(vec![b'v'; 100 - key.len()]));
        let expires_ms = ttl_ms.map(|ms| self.now_ms + ms);
        Write {
            bucket: BUCKET,
            key: Bytes::copy_from_slice(key.as_bytes()),
            source: Source::FirstHand,
            record: Record::seal(BUCKET, key.as_bytes(), origin, value, expires_ms),
            gone: false,
            forward: false,
        }
    }

    fn send(&mut self, mutation: Mutation) -> Option<Refusal> {
        match self.decide(&[mutation]).remove(0) {
            Answer::Refused(refusal) => Some(refusal),
            _ => None,
        }
    }

    fn put(&mut self, key: &str) -> Option<Refusal> {
        let write = self.write(key, true, None);
        self.send(Mutation::Write(write))
    }

    fn write_all(&mut self, group: &str, numbers: Range<u32>, is_put: bool, ttl_ms: Option<u64>) {
        for number in numbers {
            let write = self.write(&key(group, number), is_put, ttl_ms);
            assert_eq!(self.send(Mutation::Write(write)), None);
        }
    }

    fn fill(&mut self, group: &str, numbers: Range<u32>) {
        self.write_all(group, numbers, true, None);
    }

    /// How many of these keys have a value.
    fn count(&self, group: &str, numbers: Range<u32>) -> usize {
        let reads: Vec<_> = numbers
            .map(|n| Read::new(BUCKET, key(group, n).into()))
            .collect();
        let reads = reads.iter().map(|read| (self.view.ordinal(), read));
        let answers = self
            .replica
            .read(&self.store, self.local().context, reads)
            .answers;
        answers
            .iter()
            .filter(|one| matches!(one, Answer::Found(_)))
            .count()
    }

    /// Runs the worker until it is idle.
    fn settle(&mut self) {
        assert!(self.run(10_000), "the worker does not come to rest");
    }

    /// Returns whether the worker became idle within this many turns.
    fn run(&mut self, turns: usize) -> bool {
        let settings = settings();
        let new = || Runner::new(Eviction::default(), &settings, 0);
        let mut runner = self.runner.take().unwrap_or_else(new);
        let mut outcomes = Vec::new();
        for _ in 0..turns {
            self.now_ms += TICK_MS;
            runner.hurry();
            let plan = runner.turn(&node(self.local(), &self.shared, &settings), outcomes);
            for notice in plan.notices {
                if let Notice::FullQuotas(full) = notice {
                    self.full_quotas = full;
                }
            }
            let actions = plan.actions.into_iter();
            outcomes = actions
                .map(|(job, action)| (job, self.carry_out(action)))
                .collect();
            if outcomes.is_empty() && runner.pause_ms(self.now_ms) > Some(TICK_MS) {
                self.runner = Some(runner);
                return true;
            }
        }
        false
    }

    fn carry_out(&mut self, action: Action) -> Outcome {
        let mutation = |operation| match Demand::from(operation) {
            Demand::Change(mutation) => mutation,
            other => panic!("unexpected {other:?}"),
        };
        match action {
            Action::Ask(request) if request.peer == NODE => {
                let refused = self.refused;
                let answer = |one: Operation| match key_of(&one).zip(refused) {
                    Some((key, prefix)) if key.starts_with(prefix) => Answer::Unknown,
                    _ => self.decide(&[mutation(one)]).remove(0),
                };
                Outcome::Answers(request.operations.into_iter().map(answer).collect(), 0)
            }
            Action::Ask(request) => {
                self.requests += 1;
                let keys = request.operations.iter().filter_map(key_of);
                self.evicted.extend(keys.cloned());
                Outcome::Done
            }
            Action::Write(all) => Outcome::Answers(self.decide(&all), 0),
            Action::AskReads(..) => {
                self.requests += 1;
                Outcome::Reads(Vec::new())
            }
            _ => Outcome::Done,
        }
    }

    fn restart(&mut self) {
        self.shared = Shared::default();
        self.full_quotas.clear();
        self.runner = None;
    }

    fn known(&self) -> Vec<u64> {
        let known = self.shared.groups.known().into_iter();
        known.map(|(_, bytes)| bytes).collect()
    }
}

fn key(group: &str, number: u32) -> String {
    format!("{group}/{number:05}")
}

#[test]
fn a_full_group_refuses_only_its_own_growth_by_clients() {
    let mut rig = Rig::new(LIMIT);
    rig.fill("a\n", 0..99);
    rig.settle();
    assert_eq!(rig.put("a\n/last"), None);
    rig.settle();
    let refusal = rig.put("a\n/new").unwrap();
    assert_eq!(refusal.kind, RefusalKind::Quota);
    for part in [
        r#"group "a\n" of bucket `chats` has reached its limit of 10000 bytes"#,
        "first '/'",
        "`annulet bucket set chats --group-max-bytes SIZE`",
    ] {
        assert!(refusal.message.contains(part), "{}", refusal.message);
    }
    assert_eq!(rig.put("b/new"), None);
    assert_eq!(rig.put("a\n/last"), None);
    let write = rig.write("a\n/new", true, None);
    let hint = Hint {
        bucket: BUCKET,
        key: write.key.clone(),
        targets: vec![NodeId(3)],
        source: Source::FirstHand,
        record: write.record.clone(),
    };
    assert_eq!(rig.send(Mutation::Hint(hint)), None);
    let source = Source::Repair;
    assert_eq!(rig.send(Mutation::Write(Write { source, ..write })), None);
    rig.write_all("a\n", 0..2, false, None);
    rig.settle();
    assert_eq!(rig.put("a\n/after"), None);
}

#[test]
fn a_full_group_is_found_after_a_restart_and_after_its_limit_is_lowered() {
    let mut rig = Rig::new(GROUP_BYTES_DEFAULT);
    rig.fill("large", 0..2_000);
    (0..1_000).for_each(|group| rig.fill(&group.to_string(), 0..1));
    rig.set_group_limit(LIMIT);
    rig.settle();
    assert!(rig.put("large/new").is_some());
    rig.restart();
    rig.settle();
    assert!(rig.put("large/new").is_some());
    assert_eq!(rig.known(), [200_000]);
    rig.set_group_limit(200_001);
    assert_eq!(rig.put("large/new"), None);
}

#[test]
fn small_groups_take_no_memory_and_writes_to_a_large_one_need_no_scan() {
    let mut rig = Rig::new(20 * LIMIT);
    for group in 0..1_000 {
        rig.fill(&group.to_string(), 0..5);
        rig.settle();
    }
    assert!(rig.store.1.take() < 500);
    rig.fill("large", 0..1_000);
    rig.settle();
    rig.store.1.take();
    for number in 1_000..2_000 {
        rig.fill("large", number..number + 1);
        rig.settle();
    }
    assert_eq!((rig.known(), rig.store.1.take()), (vec![200_000], 0));
}

#[test]
fn a_write_that_a_measurement_counts_twice_is_corrected() {
    let mut rig = Rig::new(LIMIT);
    rig.fill("a", 0..50);
    let put = |number| Mutation::Write(rig.write(&key("a", number), true, None));
    let batch: Vec<_> = (50..80).map(put).collect();
    rig.decide_with(&batch, Rig::settle);
    assert_eq!(rig.known(), [11_000]);
    rig.now_ms += IDLE_MS;
    rig.settle();
    assert_eq!((rig.known(), rig.put("a/new")), (vec![8_000], None));
}

#[test]
fn expired_values_of_a_full_group_are_removed_early() {
    let mut rig = Rig::new(LIMIT);
    rig.write_all("a", 0..100, true, Some(1_000));
    rig.now_ms += 1_000 + KEPT_MS;
    rig.settle();
    assert!(rig.put("a/new").is_some());
    let settings = settings();
    let mut plan = Plan::default();
    let node = node(rig.local(), &rig.shared, &settings);
    EarlyExpiry::default().step(&node, &mut plan).unwrap();
    for ((), action) in plan.actions {
        rig.carry_out(action);
    }
    rig.settle();
    assert_eq!(rig.put("a/new"), None);
}

#[test]
fn values_that_the_purge_has_removed_do_not_fill_a_group() {
    let mut rig = Rig::new(LIMIT);
    rig.fill("other", 0..80);
    rig.write_all("a", 0..80, true, Some(1_000));
    rig.settle();
    rig.now_ms += 60_000;
    let marks = Marks {
        floor: Stamp::at(rig.now_ms - 1_000),
        ..Marks::default()
    };
    let ring = (KeyHash(0), KeyHash(u64::MAX));
    rig.marks.set(BUCKET, ring, marks, &mut Vec::new());
    let hasher = rig.view.hasher(BUCKET);
    let purge = |n| Change::Delete(Family::Records, hasher.storage_key(key("a", n).as_bytes()));
    rig.store.write((0..80).map(purge).collect()).unwrap();
    rig.fill("a", 80..120);
    rig.settle();
    assert_eq!(rig.put("a/new"), None);
}

#[test]
fn a_cache_evicts_the_least_recently_used_values_of_each_full_group() {
    let mut rig = Rig::new(LIMIT);
    rig.set_cache_limit(1 << 30);
    rig.fill("older", 0..50);
    let groups = || (0..40).map(|number: u32| number.to_string());
    groups().for_each(|group| rig.fill(&group, 0..150));
    let hot = rig.view.key_id(BUCKET, key("0", 0).as_bytes());
    rig.shared.recency().record(hot, rig.now_ms);
    rig.settle();
    for group in groups() {
        assert_eq!(rig.count(&group, 0..150), 100, "{group}");
        assert_eq!(rig.count(&group, 51..150), 99, "{group}");
    }
    assert_eq!((rig.count("0", 0..1), rig.count("older", 0..50)), (1, 50));
    assert_eq!(rig.put("0/new"), None);
}

#[test]
fn many_full_groups_share_their_requests() {
    let mut rig = Rig::new(200);
    rig.set_cache_limit(1 << 30);
    let groups = || (0..2_000).map(|number: u32| number.to_string());
    groups().for_each(|group| rig.fill(&group, 0..4));
    rig.settle();
    assert!(groups().all(|group| rig.count(&group, 0..4) == 2));
    assert!(rig.requests < 200, "{}", rig.requests);
}

#[test]
fn a_group_that_cannot_shrink_here_is_not_emptied_elsewhere() {
    let mut rig = Rig::new(LIMIT);
    rig.set_cache_limit(1 << 30);
    rig.refused = Some(b"a/");
    for group in ["a", "b"] {
        rig.fill(group, 0..150);
    }
    rig.run(200);
    assert_eq!(rig.count("b", 0..150), 100);
    assert_eq!(rig.evicted.len(), 50);
}

#[test]
fn a_busy_group_of_a_cache_does_not_scan_its_headers_for_each_eviction() {
    let mut rig = Rig::new(LIMIT);
    rig.set_cache_limit(1 << 30);
    for turn in 0..200 {
        rig.fill("a", turn * 20..(turn + 1) * 20);
        rig.settle();
    }
    assert_eq!(rig.count("a", 3_900..4_000), 100);
    assert!(rig.store.1.get() < 20_000, "{}", rig.store.1.get());
}

#[test]
fn a_cache_of_groups_in_time_order_evicts_its_oldest_values() {
    let mut rig = Rig::new(GROUP_BYTES_DEFAULT);
    rig.set_cache_limit(2_400_000);
    // It is more than one sample, and its newest values fill another.
    rig.fill("a", 0..26_000);
    rig.settle();
    rig.fill("a", 26_000..30_000);
    rig.settle();
    assert_eq!(rig.count("a", 0..30_000), 24_000);
    assert_eq!(rig.count("a", 15_000..30_000), 15_000);
}

#[test]
fn a_large_group_counts_only_with_its_share_towards_a_buckets_limit() {
    let mut rig = Rig::with_view(many(6, vec![Bucket::new(BUCKET, "chats")]), 1 << 30);
    let is_local = |group: &String| {
        let position = rig.view.hash(BUCKET, group.as_bytes());
        ReplicaSet::of(&rig.view, &rig.view.buckets[0], position).contains(NODE)
    };
    let group = (0..).map(|n: u32| n.to_string()).find(is_local).unwrap();
    rig.fill(&group, 0..1_000);
    let share = Share::all(&rig.local(), |_| true).remove(&BUCKET).unwrap();
    let is_full = |max_bytes| share.usage(&rig.local(), max_bytes).is_full();
    assert_eq!([95_000, 105_000].map(is_full), [true, false]);
}

#[test]
fn the_largest_groups_are_listed_without_reading_all_of_the_largest() {
    let mut rig = Rig::new(GROUP_BYTES_DEFAULT);
    rig.fill("large", 0..5_000);
    rig.fill("medium", 0..300);
    (0..200).for_each(|group| rig.fill(&group.to_string(), 0..1));
    rig.write_all("medium", 0..100, false, None);
    let mut top = TopKeys::default();
    let at = (&rig.view, NODE);
    crate::top::add_groups(
        &mut top,
        &rig.store,
        at,
        &rig.fingerprints,
        &rig.shared.groups,
    )
    .unwrap();
    let listed: Vec<_> = top
        .groups
        .iter()
        .map(|one| (&one.key[..], one.bytes))
        .collect();
    assert_eq!(
        listed[..2],
        [(&b"large"[..], 500_000), (&b"medium"[..], 20_000)]
    );
    assert_eq!((listed.len(), top.are_groups_sampled), (100, false));
    assert!(rig.store.1.get() < 3_000, "{}", rig.store.1.get());
}

#[test]
fn a_scan_counts_deleted_and_expired_keys_as_examined_but_not_as_returned() {
    let mut rig = Rig::new(LIMIT);
    rig.fill("a", 0..10);
    rig.write_all("a", 0..3, false, None);
    rig.write_all("a", 3..5, true, Some(1));
    rig.now_ms += 10;
    let position = rig.view.hash(BUCKET, b"a");
    let scan = Scan {
        bucket: BUCKET,
        from: position,
        until: position,
        after: Bytes::new(),
        entries_max: 100,
        bytes_max: 1 << 20,
        value_bytes_max: 0,
        prefix: "a/".into(),
        reverse: false,
        as_reads: false,
    };
    let mut counts = ScanCounts::default();
    let scans = [(rig.view.ordinal(), &scan)];
    rig.replica
        .scan_counting(&rig.store, rig.local().context, scans, &mut counts);
    assert_eq!((counts.examined, counts.returned), (10, 5));
}
