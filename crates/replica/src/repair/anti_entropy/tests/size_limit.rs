//! Eviction, quotas and the search for expired values.

use super::*;
use crate::repair::sweep::Found;
use crate::size_limit::eviction::{Evictions, Evictor};
use crate::size_limit::expiry::{ExpirySearch, KEPT_MS};
use crate::size_limit::recency::{self, Recency};
use crate::size_limit::{Share, Usage};
use crate::storage::{Batch, Slice, Span, StoreError};
use annulet_protocol::bucket_move::{BucketLayout, BucketMove};
use annulet_protocol::message::{Hint, Refusal, Touch};
use annulet_protocol::record::Expiry;
use annulet_protocol::size_limit::SizeLimit;
use annulet_protocol::view::MemberState;

const MAX_BYTES: u64 = 50_000;
/// With its key, a value of this length counts 100 bytes.
const VALUE_BYTES: usize = 95;

impl Cluster {
    fn limited(evict: bool) -> Self {
        let mut cluster = Self::new();
        let features = &mut cluster.view.tip.features;
        for bucket in [LWW, SIBLINGS, STRONG] {
            features.set_size_limit(
                bucket,
                Some(SizeLimit::new(MAX_BYTES, evict && bucket == LWW)),
            );
        }
        cluster.run(1);
        cluster
    }

    fn fill(&mut self, numbers: std::ops::Range<u32>, ttl_ms: Option<u64>) {
        for number in numbers {
            self.now_ms += 1;
            self.put(
                &REPLICAS,
                (LWW, &key(number)),
                Some(&"v".repeat(VALUE_BYTES)),
                ttl_ms,
            );
        }
    }

    fn share(&self) -> (Share, Usage) {
        let local = self.nodes[&1].local(&self.view, self.now_ms);
        let share = Share::all(&local, |bucket| bucket == LWW)
            .remove(&LWW)
            .unwrap();
        let usage = share.usage(&local, MAX_BYTES);
        (share, usage)
    }

    /// Has node 1 evict until the bucket fits. Returns the number of evictions.
    fn evict(&self, recency: &Recency) -> u64 {
        self.evict_with(recency, &Recency::new(1))
    }

    /// Like `evict`, with the reads in `elsewhere` served by node 3.
    fn evict_with(&self, recency: &Recency, elsewhere: &Recency) -> u64 {
        let mut evictor = Evictor::new(self.share().0, NodeId(1), 0);
        let mut count = 0;
        while self.share().1.bytes > MAX_BYTES {
            let local = self.nodes[&1].local(&self.view, self.now_ms);
            let mut evictions = evictor.step(&local, recency, self.share().1);
            if let Some(keys) = evictions.questions.get(&NodeId(3)) {
                assert!(evictor.step(&local, recency, self.share().1).is_empty());
                let answer = elsewhere.answer(&recency::question(keys), self.now_ms);
                evictor.handle_reads(recency::reads(keys, &answer.unwrap(), self.now_ms));
                evictions = evictor.step(&local, recency, self.share().1);
            }
            assert!(!evictions.is_empty());
            count += evictions.count;
            self.apply(evictions);
        }
        count
    }

    fn apply(
        &self,
        Evictions {
            writes, expired, ..
        }: Evictions,
    ) {
        self.decide(
            1,
            &expired.into_iter().map(Mutation::Task).collect::<Vec<_>>(),
        );
        for (node, writes) in writes
            .into_iter()
            .filter(|(node, _)| self.nodes[&node.0].is_up)
        {
            for write in writes {
                assert_eq!(refusal(&self.send(node.0, write)), None);
            }
        }
    }

    fn has_value(&self, id: u64, key: &str) -> bool {
        matches!(self.read(id, (LWW, key)), Answer::Found(_))
    }

    fn reach_quotas(&mut self) {
        let full = |bucket| FullQuota {
            bucket,
            group: None,
            max_bytes: MAX_BYTES,
        };
        for node in self.nodes.values_mut() {
            node.full_quotas = [LWW, SIBLINGS, STRONG].map(full).into();
        }
    }

    fn search(&self, search: &mut ExpirySearch, id: u64) -> Vec<Found> {
        let local = self.nodes[&id].local(&self.view, self.now_ms);
        std::iter::from_fn(|| search.step(&local, |bucket| bucket != ASYNC, u64::MAX)).collect()
    }

    fn renew(&mut self, id: u64, write: &Write) -> Answer {
        let key = write.key.clone();
        let version = write.record.head.version;
        let expiry = Expiry::seal(LWW, &key, &version, 0, self.stamp());
        self.send(
            id,
            Operation::Touch(Touch {
                bucket: LWW,
                key,
                version,
                expiry,
                forward: false,
            }),
        )
    }
}

fn key(number: u32) -> String {
    format!("k{number:04}")
}

#[test]
fn eviction_spares_what_was_read_or_written_recently() {
    let mut cluster = Cluster::limited(true);
    let recency = Recency::new(1 << 16);
    let elsewhere = Recency::new(1 << 16);
    cluster.fill(0..700, None);
    for number in 0..50 {
        let reader = if number < 25 { &recency } else { &elsewhere };
        let hash = cluster.view.key_id(LWW, key(number).as_bytes());
        reader.record(hash, cluster.now_ms);
    }
    assert_eq!(cluster.evict_with(&recency, &elsewhere), 200);
    for number in (0..50).chain(500..700) {
        assert!(cluster.has_value(2, &key(number)), "{number}");
    }
    assert_eq!(cluster.share().1.headers, 200);
    cluster.run_past_grace();
    assert_eq!(cluster.stored(), [500; 3]);
}

#[test]
fn a_victim_that_is_read_at_another_replica_after_its_sample_is_spared() {
    let mut cluster = Cluster::limited(true);
    let recency = Recency::new(1);
    cluster.fill(0..501, None);
    let mut evictor = Evictor::new(cluster.share().0, NodeId(1), 0);
    let mut round = |cluster: &Cluster, is_read: bool| {
        let local = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
        let asked = evictor.step(&local, &recency, cluster.share().1).questions;
        let read = asked[&NodeId(2)].iter().filter(|_| is_read);
        evictor.handle_reads(read.map(|hash| (*hash, cluster.now_ms)));
        evictor.step(&local, &recency, cluster.share().1).count
    };
    assert_eq!([false; 2].map(|is_read| round(&cluster, is_read)), [1, 1]);
    cluster.now_ms += 1;
    assert_eq!(round(&cluster, true), 0);
}

#[test]
fn a_value_above_the_share_evicts_only_itself() {
    let mut cluster = Cluster::limited(true);
    cluster.fill(0..400, None);
    let mut evictor = Evictor::new(cluster.share().0, NodeId(1), 0);
    for _ in 0..3 {
        cluster.now_ms += 1;
        let large = "v".repeat(MAX_BYTES as usize);
        cluster.put(&REPLICAS, (LWW, "large"), Some(&large), None);
        let local = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
        cluster.apply(evictor.step(&local, &Recency::new(1), cluster.share().1));
        assert!(!cluster.has_value(2, "large"));
        assert_eq!(cluster.share().1.keys, 400);
    }
}

#[test]
fn a_value_above_the_share_is_found_after_a_peer_evicted_the_last_one_first() {
    let mut cluster = Cluster::limited(true);
    cluster.fill(0..400, None);
    let large = "v".repeat(MAX_BYTES as usize);
    cluster.put(&[1], (LWW, "large"), Some(&large), None);
    let mut evictor = Evictor::new(cluster.share().0, NodeId(1), 0);
    // Node 2's store stands for that of node 1 just after the peer's eviction.
    let mut local = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
    local.store = cluster.nodes[&2].local(&cluster.view, cluster.now_ms).store;
    let recency = Recency::new(1);
    assert!(evictor.step(&local, &recency, cluster.share().1).is_empty());
    evictor.handle_reads([]);

    let local = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
    cluster.apply(evictor.step(&local, &recency, cluster.share().1));
    assert!(!cluster.has_value(1, "large"));
    assert_eq!(cluster.share().1.keys, 400);
}

#[test]
fn an_oversized_value_that_is_counted_but_not_stored_yet_evicts_nothing() {
    let mut cluster = Cluster::limited(true);
    cluster.fill(0..400, None);
    let large = "v".repeat(MAX_BYTES as usize);
    cluster.put(&[1], (LWW, "large"), Some(&large), None);
    let mut evictor = Evictor::new(cluster.share().0, NodeId(1), 0);
    // Node 2's store stands for that of node 1 before the batch is written.
    let mut local = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
    local.store = &cluster.nodes[&2].store;
    for _ in 0..2 {
        let evictions = evictor.step(&local, &Recency::new(1), cluster.share().1);
        assert_eq!(evictions.count, 0);
        evictor.handle_reads([]);
    }
}

#[test]
fn a_recovering_replica_of_a_cache_serves_only_what_was_written_since_its_start() {
    let mut cluster = Cluster::new();
    let features = &mut cluster.view.tip.features;
    features.set_size_limit(ASYNC, Some(SizeLimit::new(MAX_BYTES, true)));
    cluster.put(&REPLICAS, (ASYNC, "before"), Some("v"), None);
    cluster.now_ms += 1;
    cluster.restart(1, Some(Loss::Async));
    cluster.node(1).started_ms = cluster.now_ms;
    cluster.put(&REPLICAS, (ASYNC, "after"), Some("v"), None);
    assert_eq!(cluster.value(1, (ASYNC, "after")), Some(text("v")));
    for key in ["before", "absent"] {
        let refused = Answer::Refused(Refusal::recovering());
        assert_eq!(cluster.read(1, (ASYNC, key)), refused);
    }
}

#[test]
fn expired_values_are_removed_before_older_live_ones() {
    let mut cluster = Cluster::limited(true);
    cluster.fill(0..300, None);
    cluster.fill(300..700, Some(1));
    cluster.now_ms += KEPT_MS + 1;
    assert_eq!(cluster.evict(&Recency::new(1)), 0);
    assert!((0..300).all(|number| cluster.has_value(1, &key(number))));
}

#[test]
fn an_eviction_hides_older_versions_and_no_newer_one() {
    let mut cluster = Cluster::limited(true);
    let large = "v".repeat(MAX_BYTES as usize);
    cluster.put(&[3], (LWW, "stale"), Some("older"), None);
    cluster.put(&[1, 2], (LWW, "stale"), Some(&large), None);
    cluster.put(&REPLICAS, (LWW, "raced"), Some(&large), None);
    cluster.put(&[2], (LWW, "raced"), Some("newer"), None);
    cluster.node(3).is_up = false;
    cluster.now_ms += 1_000;
    assert_eq!(cluster.evict(&Recency::new(1)), 2);
    cluster.run_past_grace();
    assert_eq!(cluster.share().1.headers, 1, "the header waits for node 3");
    cluster.node(3).is_up = true;
    cluster.run_past_grace();
    for id in REPLICAS {
        assert_eq!(cluster.value(id, (LWW, "stale")), None);
        assert_eq!(cluster.value(id, (LWW, "raced")), Some(text("newer")));
    }
}

#[test]
fn a_full_quota_refuses_only_growth_by_clients() {
    let mut cluster = Cluster::limited(false);
    let long = "v".repeat(100);
    let longer = "v".repeat(101);
    let first = cluster.put(&REPLICAS, (LWW, "k"), Some(&long), Some(1_000));
    cluster.reach_quotas();
    assert_eq!(refusal(&cluster.renew(1, &first)), None);
    cluster.put(&REPLICAS, (LWW, "k"), Some(&long), None);
    for (key, value) in [("k", &longer), ("new", &String::new())] {
        let write = cluster.put(&[], (LWW, key), Some(value), None);
        let answer = |source| refusal(&cluster.send(1, from(source, &write)));
        assert_eq!(answer(Source::FirstHand), Some(RefusalKind::Quota));
        assert_eq!(answer(Source::Repair), None);
        assert_eq!(answer(Source::FirstHand), None, "a retry adds nothing");
        let hint = Operation::Hint(Hint {
            bucket: LWW,
            key: write.key,
            targets: vec![NodeId(3)],
            source: Source::FirstHand,
            record: write.record,
        });
        assert_eq!(refusal(&cluster.send(4, hint)), Some(RefusalKind::Quota));
    }
    cluster.put(&REPLICAS, (LWW, "absent"), None, None);
    cluster.put(&REPLICAS, (ASYNC, "other bucket"), Some(&long), None);
    let raised = SizeLimit::new(MAX_BYTES + 1, false);
    cluster.view.tip.features.set_size_limit(LWW, Some(raised));
    cluster.put(&REPLICAS, (LWW, "after"), Some(&long), None);
}

#[test]
fn a_full_quota_admits_the_renewal_of_a_strong_value_that_a_replica_missed() {
    let mut cluster = Cluster::limited(false);
    cluster.reach_quotas();
    let mut register = Register::unwritten(STRONG, b"k");
    let refused = Some(RefusalKind::Quota);
    for (length, expected) in [(100, refused), (100, None), (100, None), (101, refused)] {
        let ballot = cluster.ballot();
        let value = text(&"v".repeat(length));
        let turn = Turn {
            ballot,
            op: cluster.op(),
            since: None,
            now_ms: cluster.now_ms,
        };
        let set = Change::Set {
            value: value.clone(),
            expires_at_ms: None,
            condition: Condition::Always,
        };
        register = register.change((STRONG, b"k"), &turn, &set).register;
        let Register { head, log } = register.clone();
        let accept = Accept {
            bucket: STRONG,
            key: text("k"),
            ballot,
            next: None,
            head,
            log,
            value,
            held: None,
        };
        assert_eq!(
            refusal(&cluster.send(1, Operation::Accept(Box::new(accept)))),
            expected
        );
    }
    cluster.accept(&REPLICAS, None, None);
}

#[test]
fn expiry_search_finds_expired_values_and_idles_until_more_expire() {
    let mut cluster = Cluster::limited(false);
    let mut search = ExpirySearch::default();
    cluster.fill(0..1_500, Some(1));
    cluster.fill(1_500..1_501, Some(3 * KEPT_MS));
    cluster.put(&REPLICAS, (ASYNC, "not short of space"), Some("v"), Some(1));
    cluster.accept(&REPLICAS, Some(text("v")), Some(1));
    assert_eq!(cluster.search(&mut search, 1), []);
    cluster.now_ms += KEPT_MS + 1;
    let found = cluster.search(&mut search, 1);
    assert_eq!(
        found[1].expired_strong.len(),
        1,
        "the search should alternate between buckets"
    );
    let tasks = found.into_iter().flat_map(|found| found.tasks);
    assert_eq!(
        cluster
            .decide(1, &tasks.map(Mutation::Task).collect::<Vec<_>>())
            .len(),
        1_500
    );
    cluster.accept(&REPLICAS, None, None);
    for (ms, is_read, expired) in [(2_000, true, 0), (2_000, false, 0), (3 * KEPT_MS, true, 1)] {
        cluster.now_ms += ms;
        let found = cluster.search(&mut search, 1);
        assert_eq!(!found.is_empty(), is_read);
        assert_eq!(found.iter().flat_map(|found| &found.tasks).count(), expired);
    }
}

#[test]
fn a_renewal_on_one_replica_restores_what_the_others_dropped() {
    let mut cluster = Cluster::limited(false);
    let write = cluster.put(&REPLICAS, (LWW, "k"), Some("v"), Some(1_000));
    assert_eq!(refusal(&cluster.renew(3, &write)), None);
    cluster.now_ms += 1_000 + KEPT_MS;
    for id in REPLICAS {
        let found = cluster.search(&mut ExpirySearch::default(), id);
        let tasks = found.into_iter().flat_map(|found| found.tasks);
        cluster.decide(id, &tasks.map(Mutation::Task).collect::<Vec<_>>());
    }
    assert_eq!(
        REPLICAS.map(|id| cluster.has_value(id, "k")),
        [false, false, true]
    );
    cluster.run_past_grace();
    assert_eq!(REPLICAS.map(|id| cluster.has_value(id, "k")), [true; 3]);
}

#[test]
fn a_node_with_few_partitions_of_a_moving_bucket_keeps_its_whole_share() {
    const PARTITIONS: u32 = 1_024;
    let limit_bytes = |view: &View| {
        let node = Node::new(1);
        let local = node.local(view, 0);
        let share = Share::all(&local, |_| true).remove(&LWW).unwrap();
        share.usage(&local, MAX_BYTES).limit_bytes
    };
    let stable = crate::testing::many(4, vec![Bucket::new(LWW, "lww")]);
    assert_eq!(limit_bytes(&stable), MAX_BYTES * 3 / 4);

    // All partitions but the first eight have left the nodes' region.
    let mut moving = stable.clone();
    let target = BucketLayout {
        number: LWW,
        replicas: 3,
        regions: vec!["us".into()],
    };
    let mut bucket_move = BucketMove::new(target, moving.epoch, PARTITIONS);
    (8..PARTITIONS).for_each(|partition| bucket_move.switch(partition));
    *moving.tip.features.bucket_move_mut() = Some(Box::new(bucket_move));
    assert_eq!(limit_bytes(&moving), MAX_BYTES * 3 / 4);

    let mut leaving = stable;
    leaving.members[0].state = MemberState::Leaving;
    (8..PARTITIONS).for_each(|partition| leaving.table.regions[0].set(partition, &[1, 2, 3]));
    assert_eq!(limit_bytes(&leaving), MAX_BYTES * 3 / 4);
}

/// A store that allows only point reads.
struct Unscanned<'a>(&'a MemoryStore);

impl Store for Unscanned<'_> {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StoreError>> {
        self.0.read(family, keys)
    }

    fn range(&self, _: Family, span: &Span) -> Result<Slice, StoreError> {
        panic!("a scan of {span:?}")
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.0.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.0.sync()
    }
}

#[test]
fn eviction_does_not_read_the_headers_that_a_blocked_purge_leaves() {
    let mut cluster = Cluster::limited(true);
    let recency = Recency::new(1 << 16);
    let mut evictor = Evictor::new(cluster.share().0, NodeId(1), 0);
    let hot = cluster.view.key_id(LWW, key(0).as_bytes());
    for first in (0..5_000).step_by(50) {
        cluster.fill(first..first + 50, None);
        recency.record(hot, cluster.now_ms);
        while cluster.share().1.bytes > MAX_BYTES {
            let local = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
            let unscanned = Local {
                store: &Unscanned(local.store),
                replica: local.replica,
                context: local.context,
                fingerprints: local.fingerprints,
                takes_values: true,
                mono_ms: local.mono_ms,
            };
            let evictions = if first < 3_000 {
                evictor.step(&local, &recency, cluster.share().1)
            } else {
                evictor.step(&unscanned, &recency, cluster.share().1)
            };
            if !evictions.questions.is_empty() {
                evictor.handle_reads([]);
            }
            cluster.apply(evictions);
        }
    }
    let kept =
        |numbers: std::ops::Range<u32>| numbers.filter(|n| cluster.has_value(1, &key(*n))).count();
    assert_eq!([0..1, 1..4_000, 4_800..5_000].map(kept), [1, 0, 200]);
}
