//! Counts the instructions of the hot paths under Callgrind, and fails if one has grown by 10%.
//!
//! `instructions.txt` has the counts for x86-64 Linux, as `make test-long` builds the tests. After
//! an intended change or a new compiler, run the test with `WRITE_INSTRUCTIONS=1`.
#![cfg(all(target_os = "linux", target_arch = "x86_64"))]
#![allow(clippy::unwrap_used)] // In a test, a panic is the report.

use annulet_coordinator::lww::write::WriteOperation;
use annulet_coordinator::testing::{self, BUCKET, Rig, WALL_MS, WRITTEN};
use annulet_protocol::batch::{self, Records, WriteMany};
use annulet_protocol::codec;
use annulet_protocol::ids::{Incarnation, NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::message::{Operation, Request};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::timestamp::Stamp;
use annulet_replica::repair::fingerprints::Fingerprints;
use annulet_replica::rules::{Mutation, Replica, RequestContext};
use annulet_replica::storage::Store;
use annulet_ring::quorum::Side;
use annulet_server::storage::rocks::{RocksStore, Sizes};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::hint::black_box;
use std::process::Command;

const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/instructions.txt");
const TEST: &str = "long_tier_the_hot_paths_have_not_grown";
/// Names the case that a process under Callgrind runs.
const CASE: &str = "ANNULET_INSTRUCTIONS_CASE";
const CASES: [(&str, fn()); 4] = [
    ("encode", encode),
    ("decode", decode),
    ("coordinate", coordinate),
    ("write", write),
];
/// Each case handles this many puts of 100 bytes, in this many requests.
const PUTS: u64 = 1_024;
const REQUESTS: u64 = 16;

#[test]
#[ignore = "long tier"]
fn long_tier_the_hot_paths_have_not_grown() {
    if let Ok(case) = std::env::var(CASE) {
        return CASES.iter().find(|(name, _)| *name == case).unwrap().1();
    }
    let counts = BTreeMap::from(CASES.map(|(name, _)| (name.to_owned(), count(name) / PUTS)));
    if std::env::var_os("WRITE_INSTRUCTIONS").is_some() {
        std::fs::write(BASELINE, toml::to_string(&counts).unwrap()).unwrap();
    }
    let baseline = std::fs::read_to_string(BASELINE).unwrap();
    let baseline: BTreeMap<String, u64> = toml::from_str(&baseline).unwrap();
    // A count far below its baseline has missed the work, or would hide the next regression.
    let is_near = |(name, count): (&String, &u64)| {
        (baseline[name] * 7 / 10..baseline[name] * 11 / 10).contains(count)
    };
    assert!(
        counts.iter().all(is_near),
        "instructions per put: {counts:?}, but the baseline is {baseline:?}"
    );
}

/// The instructions that a case executes within [`measured`].
fn count(case: &str) -> u64 {
    let directory = tempfile::tempdir().unwrap();
    let profile = directory.path().join("profile");
    let output = Command::new("valgrind")
        .args([
            "--tool=callgrind",
            "--toggle-collect=instructions::measured",
        ])
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", TEST])
        .env(CASE, case)
        .output()
        .expect("valgrind is installed");
    assert!(output.status.success(), "{output:?}");
    let profile = std::fs::read_to_string(profile).unwrap();
    let total = profile
        .lines()
        .find_map(|line| line.strip_prefix("totals: "));
    total.unwrap().parse().unwrap()
}

#[inline(never)]
fn measured(work: &mut dyn FnMut()) {
    work();
    // Prevents a tail call, which would end the function early for Callgrind.
    black_box(());
}

/// The keys and records of each request.
fn puts(stamp_ms: u64) -> Vec<Vec<(Bytes, Record)>> {
    let put = |sequence| {
        let key = Bytes::from(format!("key-{sequence:012}"));
        let op = OpId {
            sequence,
            ..OpId::default()
        };
        let stamp = Stamp::at(stamp_ms);
        let value = Some(Bytes::from(vec![7; 100]));
        let record = Record::seal(BUCKET, &key, Origin { stamp, op }, value, None);
        (key, record)
    };
    let request = |first| (first..PUTS).step_by(REQUESTS as usize).map(put).collect();
    (0..REQUESTS).map(request).collect()
}

fn bundle(puts: &[(Bytes, Record)]) -> WriteMany {
    let records = Records::new(puts.iter().map(|(key, record)| (&key[..], record)));
    WriteMany {
        bucket: BUCKET,
        records: records.unwrap(),
        forward: false,
    }
}

/// Each request has the first half of its puts as a batch, and the others one by one.
fn requests() -> impl Iterator<Item = Request> {
    puts(WALL_MS).into_iter().map(|puts| {
        let (batched, single) = puts.split_at(puts.len() / 2);
        let mut operations = vec![Operation::WriteMany(bundle(batched))];
        operations.extend(bundle(single).writes().map(Operation::Write));
        Request {
            cluster: testing::view(1).cluster,
            epoch: 1,
            budget_ms: 1_000,
            bulk: false,
            to: None,
            groups: true,
            operations,
        }
    })
}

fn encode() {
    for request in requests() {
        measured(&mut || drop(black_box(codec::encode(&request))));
    }
}

fn decode() {
    for bytes in requests().map(|request| codec::encode(&request)) {
        measured(&mut || {
            let mut request = codec::decode_request(&bytes, 1_000).unwrap();
            batch::unfold(&mut request.operations);
            assert_eq!(request.operations.len() as u64, PUTS / REQUESTS);
        });
    }
}

/// A quorum put, from its start to the last of three replies.
fn coordinate() {
    let mut core = Some(testing::core());
    let value = Bytes::from(vec![7; 100]);
    for _ in 0..PUTS {
        measured(&mut || {
            let mut own = core.take().unwrap();
            let start = testing::begin(&mut own, Side::Write, Level::Quorum);
            let stamp = own.next_stamp_after(&start, None, testing::NOW);
            let op = start.op;
            let put = WriteOperation::new(start, Origin { stamp, op }, Some(value.clone()), None);
            let mut rig = Rig::new(own, put.unwrap());
            (1..=3).for_each(|node| rig.answer(node, WRITTEN));
            assert!(matches!(rig.done, Some(Ok(_))));
            core = Some(rig.core);
        });
    }
}

/// An overwrite on one node, from its checks to RocksDB's log and memtable.
fn write() {
    let directory = tempfile::tempdir().unwrap();
    let sizes = Sizes {
        cache: 16 << 20,
        write_buffer: 16 << 20,
        open_files: 64,
        background_jobs: 2,
    };
    let store = RocksStore::open(directory.path(), sizes, true).unwrap();
    let replica = Replica::new(NodeId(1), Incarnation::default());
    let fingerprints = Fingerprints::default();
    let context = RequestContext {
        now_ms: WALL_MS,
        safe_ms: WALL_MS,
        started_ms: 0,
        stamp: Stamp::at(WALL_MS),
        clock_trusted: true,
        time_confirmed: true,
        disk_full: false,
        full_quotas: &[],
        view: &testing::view(1),
        unready: &[],
        marks: &Default::default(),
    };
    let write = |mutations: &[Mutation]| {
        let mutations = mutations.iter().map(|mutation| (1, mutation));
        let mut decided = replica.decide(&store, context, mutations).unwrap();
        assert_eq!(decided.batch.len() as u64, PUTS / REQUESTS);
        decided.index(&fingerprints, context.view);
        store.write(decided.batch).unwrap();
    };
    let mutations = |puts: Vec<_>| Vec::from_iter(bundle(&puts).writes().map(Mutation::Write));
    for older in puts(WALL_MS - 1).into_iter().map(mutations) {
        write(&older);
    }
    for newer in puts(WALL_MS).into_iter().map(mutations) {
        measured(&mut || write(&newer));
    }
}
