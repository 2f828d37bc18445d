//! A large key group costs repair what has changed in it.

use super::*;
use crate::repair::fingerprints::Sizing;
use crate::storage::Change as StoreChange;
use crate::workers::checkpoint::Checkpointer;
use crate::workers::tests::{node, settings};
use crate::workers::{self, Outcome, Runner, Shared};
use annulet_protocol::group::{BucketGroups, GROUP_BYTES_DEFAULT};
use annulet_protocol::repair::Blocks;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const RECORDS: usize = 4_000;
/// About the stored size of a group with that many records.
const GROUP_BYTES: u64 = 1_100 * RECORDS as u64;

impl Cluster {
    fn grouped() -> Self {
        let mut cluster = Self::new();
        let groups = BucketGroups {
            number: LWW,
            separator: '/',
            max_bytes: GROUP_BYTES_DEFAULT,
        };
        cluster.view.tip.features.set_groups(LWW, Some(groups));
        cluster.run(5);
        cluster
    }

    /// Writes a value of 1,000 bytes.
    fn append(&mut self, to: &[u64], key: &str) -> Bytes {
        let value = format!("{:01000}", self.sequence);
        self.put(to, (LWW, key), Some(&value), None).record.value
    }

    /// Runs a node's checkpointer until it pauses.
    fn divide(&mut self, id: u64) {
        let shared = Shared::default();
        let settings = settings();
        let mut runner = Runner::new(Checkpointer::default(), &settings, 0);
        let mut outcomes = Vec::new();
        loop {
            let local = self.nodes[&id].local(&self.view, self.now_ms);
            let mut plan = runner.turn(&node(local, &shared, &settings), outcomes);
            let Some((job, workers::Action::Maintain(work, _))) = plan.actions.pop() else {
                return;
            };
            let progress = self.maintain(id, work);
            self.read += progress.bytes as u64;
            outcomes = vec![(job, Outcome::Maintained(progress))];
        }
    }

    /// Lets a node compare its ranges, and returns what all nodes have read since the last call.
    fn pass(&mut self, id: u64) -> u64 {
        self.now_ms += INTERVAL_MS;
        self.work(id);
        REPLICAS.into_iter().for_each(|id| self.divide(id));
        std::mem::take(&mut self.read) + self.node(id).logic.take_read_bytes()
    }

    fn check_blocks(&self, id: u64) {
        let node = &self.nodes[&id];
        let records = node.store.entries(Family::Records);
        assert_eq!(node.fingerprints.mismatches(&records), [], "node {id}");
    }
}

fn key(number: usize) -> String {
    format!("log/{number:07}")
}

/// All replicas have a group with this many records, and small groups beside it.
fn filled(count: usize) -> Cluster {
    let mut cluster = Cluster::grouped();
    for number in 0..count {
        cluster.append(&REPLICAS, &key(number));
    }
    for number in 0..100 {
        cluster.append(&REPLICAS, &format!("{number}/key"));
    }
    cluster.pass(1);
    cluster
}

/// The bytes that all nodes read in each second. Every pass finds a write that is still in flight.
fn reads_beside(cluster: &mut Cluster, key: impl Fn(usize) -> String) -> u64 {
    const ROUNDS: usize = 10;
    let mut read = 0;
    for round in 0..ROUNDS {
        for id in REPLICAS {
            let first = (round * 3 + id as usize) * 11;
            for number in first..first + 10 {
                cluster.append(&REPLICAS, &key(number));
            }
            let others = REPLICAS.into_iter().filter(|other| *other != id);
            let last = key(first + 10);
            let value = cluster.append(&Vec::from_iter(others), &last);
            read += cluster.pass(id);
            assert_eq!(cluster.value(id, (LWW, &last)), Some(value));
        }
    }
    REPLICAS.into_iter().for_each(|id| cluster.check_blocks(id));
    read * 1_000 / (ROUNDS as u64 * INTERVAL_MS)
}

#[test]
fn appends_cost_the_same_reads_in_a_group_of_any_size() {
    for count in [RECORDS / 4, 4 * RECORDS] {
        let read = reads_beside(&mut filled(count), |number| key(count + number));
        assert!(read < 100_000, "{read} bytes a second in {count} records");
    }
}

#[test]
fn appends_that_arrive_slightly_out_of_order_end_blocks_without_a_read() {
    let mut cluster = filled(RECORDS / 4);
    for number in 0..1_024 {
        cluster.append(&REPLICAS, &key(RECORDS + (number ^ 31)));
    }
    assert_eq!(cluster.pass(1), 0);
    let read = reads_beside(&mut cluster, |number| key(2 * RECORDS + number));
    assert!(read < 100_000, "{read} bytes a second");
}

#[test]
fn writes_into_the_middle_of_a_group_split_their_blocks() {
    let mut cluster = filled(RECORDS);
    let inner = |number: usize| format!("{}/{number:07}", key(RECORDS / 2));
    for number in 0..RECORDS / 2 {
        cluster.append(&REPLICAS, &inner(number));
    }
    while cluster.pass(1) > 0 {}
    let read = reads_beside(&mut cluster, |number| inner(RECORDS + number));
    assert!(read < 200_000, "{read} bytes a second");
}

#[test]
fn missed_writes_anywhere_in_a_group_and_beside_it_are_found_without_listing_it() {
    let mut cluster = filled(RECORDS);
    let keys = [0, RECORDS / 2, RECORDS - 1, RECORDS].map(key);
    for key in keys.iter().map(String::as_str).chain(["log", "7/key"]) {
        let value = cluster.append(&[1], key);
        let read = cluster.pass(3);
        assert_eq!(cluster.value(3, (LWW, key)), Some(value), "{key}");
        assert!(read < GROUP_BYTES / 8, "{read} bytes for {key}");
        cluster.pass(2);
    }
}

#[test]
fn a_restarted_node_repairs_without_blocks_and_then_builds_them() {
    let mut cluster = filled(RECORDS);
    let value = cluster.append(&[1, 2], &key(RECORDS / 2));
    cluster.restart(3, None);
    assert!(cluster.pass(3) > GROUP_BYTES);
    assert_eq!(cluster.value(3, (LWW, &key(RECORDS / 2))), Some(value));
    let read = reads_beside(&mut cluster, |number| key(RECORDS + number));
    assert!(read < 100_000, "{read} bytes a second");
}

#[test]
fn tombstones_are_purged_beside_appends_although_replicas_missed_them() {
    let mut cluster = filled(RECORDS);
    let deleted = [0, 1_000, 1_001, 3_000];
    for (number, id) in deleted.into_iter().zip([1, 2, 3, 1]) {
        cluster.put(&[id], (LWW, &key(number)), None, None);
    }
    let mut read = 0;
    for (number, id) in (RECORDS..RECORDS + 45).zip(REPLICAS.into_iter().cycle()) {
        // A comparison may be put off during the purge, so the write can take another pass.
        cluster.append(&[1 + id % 3], &key(number));
        read += cluster.pass(id);
    }
    assert!(read < 2 * GROUP_BYTES, "{read} bytes in 45 passes");
    for id in REPLICAS {
        for number in deleted {
            let answer = cluster.read(id, (LWW, &key(number)));
            assert!(matches!(answer, Answer::Absent(_)), "{number} on {id}");
        }
        cluster.pass(id);
        cluster.check_blocks(id);
    }
    assert_eq!(cluster.stored(), [RECORDS + 100 + 45 - deleted.len(); 3]);
}

#[test]
fn blocks_do_not_hide_a_record_that_a_replica_has_lost() {
    for is_reported in [true, false] {
        let mut cluster = filled(RECORDS / 4);
        let lost = cluster.view.hasher(LWW).storage_key(key(500).as_bytes());
        let value = cluster.value(1, (LWW, &key(500)));
        let node = cluster.node(3);
        let removal = StoreChange::Delete(Family::Records, lost.clone());
        node.store.write(vec![removal]).unwrap();
        if is_reported {
            node.fingerprints.record_corrupt(&lost);
        } else {
            node.logic.start_full_repair(None);
        }
        cluster.pass(3);
        cluster.pass(3);
        assert_eq!(cluster.value(3, (LWW, &key(500))), value);
        cluster.check_blocks(3);
    }
}

#[test]
fn a_replica_gives_fingerprints_only_of_whole_blocks() {
    let cluster = filled(RECORDS / 4);
    let position = cluster.view.hash(LWW, b"log");
    let ask = |bucket, after: &Bytes, ends: &[&Bytes]| {
        let question = RepairQuestion::Blocks(Blocks {
            bucket,
            position,
            after: after.clone(),
            ends: ends.iter().copied().cloned().collect(),
        });
        match cluster.send(1, Operation::Repair(question)) {
            Answer::Repair(RepairAnswer::Blocks(answer)) => {
                Vec::from_iter(answer.fingerprints.iter().map(Option::is_some))
            }
            other => panic!("unexpected {other:?}"),
        }
    };
    let open = &Bytes::new();
    let fingerprints = &cluster.nodes[&1].fingerprints;
    let ends = fingerprints.block_ends((LWW, position), open, open);
    let between = &Bytes::from([&ends[0][..], b"!"].concat());
    let in_order = [&ends[0], between, open];
    assert_eq!(ask(LWW, open, &in_order), [true, false, true]);
    assert_eq!(ask(LWW, open, &[&ends[1], &ends[0]]), [true, false]);
    assert_eq!(ask(LWW, &ends[1], &[&ends[0]]), [false]);
    assert_eq!(ask(LWW, between, &[open]), [false]);
    assert_eq!(ask(ASYNC, open, &[open]), [false]);
    assert_eq!(fingerprints.divisions(), []);
}

/// The latest write of each key.
type Model = BTreeMap<String, (Stamp, Option<Bytes>)>;

fn write_at_random(cluster: &mut Cluster, random: &mut ChaCha8Rng, model: &mut Model) {
    let group = ["a", "a", "a", "b"][random.random_range(0..4)];
    let key = if random.random_bool(0.3) {
        format!("{group}/z{:07}", cluster.sequence)
    } else {
        format!("{group}/{}", random.random_range(0..150))
    };
    let value = "v".repeat(random.random_range(0..300));
    let value = random.random_bool(0.75).then_some(&*value);
    let first = random.random_range(0..3);
    let count = [1, 2, 3, 3, 3, 3][random.random_range(0..6)];
    let to = Vec::from_iter((first..first + count).map(|index| REPLICAS[index % 3]));
    let write = cluster.put(&to, (LWW, &key), value, None);
    model.insert(key, (write.record.head.version.stamp, value.map(text)));
}

/// A node has every write that its mark claims, and no deleted value has come back.
fn check_merged(cluster: &Cluster, id: u64, model: &Model) {
    let merged = cluster.marks(id, LWW).merged;
    for (key, (_, value)) in model.iter().filter(|(_, (stamp, _))| *stamp <= merged) {
        assert_eq!(cluster.value(id, (LWW, key)), *value, "{key} on {id}");
    }
}

#[test]
fn blocks_stay_true_and_marks_stay_right_under_random_writes_divisions_and_restarts() {
    for seed in 0..8 {
        println!("seed {seed}");
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut cluster = Cluster::grouped();
        let mut model = Model::new();
        let mut planned = REPLICAS.map(|_| Vec::new());
        for _ in 0..250 {
            let index = random.random_range(0..3);
            let id = REPLICAS[index];
            let piece_bytes = [1 << 20, 1 << 20, 1 << 21][(seed as usize + index) % 3];
            let fingerprints = &cluster.nodes[&id].fingerprints;
            fingerprints.set_sizing(Sizing { piece_bytes });
            for _ in 0..random.random_range(0..8) {
                write_at_random(&mut cluster, random, &mut model);
            }
            // Writes come between the planning of a step and the step, and leave groups half built.
            let node = &cluster.nodes[&id];
            let work = Maintenance::Divide(std::mem::take(&mut planned[index]));
            let size = crate::fair::Size::new(random.random_range(1..200), 1 << 20);
            let context = node.context(&cluster.view, cluster.now_ms);
            node.replica
                .maintain_within(&node.store, context, &node.fingerprints, work, size)
                .unwrap();
            planned[index] = node.fingerprints.divisions();
            if random.random_bool(0.01) {
                cluster.restart(id, None);
            }
            cluster.now_ms += 2_000;
            cluster.work(id);
            cluster.check_blocks(id);
            check_merged(&cluster, id, &model);
        }
        let is_narrow = |one: &RepairQuestion| match one {
            RepairQuestion::Blocks(asked) => !asked.after.is_empty(),
            _ => false,
        };
        assert!(cluster.questions.iter().any(is_narrow));
        cluster.run_past_grace();
        cluster.run_past_grace();
        let live = model.values().filter(|(_, value)| value.is_some()).count();
        assert_eq!(cluster.stored(), [live; 3]);
        for id in REPLICAS {
            for (key, (_, value)) in &model {
                assert_eq!(cluster.value(id, (LWW, key)), *value, "{key} on {id}");
            }
        }
    }
}
