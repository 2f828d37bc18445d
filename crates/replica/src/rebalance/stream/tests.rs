//! Streaming tests with four nodes and one partition, whose replicas are 1, 2 and 3; 4 replaces 3.

mod clear;
mod confirm;
mod drain;
mod fingerprints;
mod kinds;
mod pages;
mod quarantine;
mod rebuild;
mod recovery;
mod schedule;
mod turns;

use super::clear::RangeClearer;
use super::*;
use crate::rebalance::ownership::RangeOwnership;
use crate::rules::{Mutation, ReadAnswers, Replica, RequestContext};
use crate::storage::memory::MemoryStore;
use crate::storage::{Change, Family};
use crate::testing::{inherited, opened, opened_in, three_of_four, two_regions};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::message::{Operation, Read, RefusalKind, Source, Write};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::register::message::Prepare;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::MemberState;
use std::assert_matches;

const NOW_MS: u64 = 1_000_000;
const LWW: u32 = 1;
const STRONG: u32 = 2;
const NARROW: u32 = 3;

struct Cluster {
    view: View,
    servers: Vec<(Replica, MemoryStore)>,
    fingerprints: [Fingerprints; 4],
    /// They apply to pages and reports only.
    marks: [RangeMarks; 4],
    /// The marks for all other requests.
    inherited: RangeMarks,
    unready: Vec<OwnershipChange>,
}

fn view() -> View {
    let bucket = |number, name: &str, mode, replicas| Bucket {
        mode,
        replicas,
        ..Bucket::new(number, name)
    };
    three_of_four(vec![
        bucket(LWW, "lww", Mode::Lww, 3),
        bucket(STRONG, "strong", Mode::Strong, 3),
        bucket(NARROW, "narrow", Mode::Lww, 2),
    ])
}

impl Cluster {
    fn new() -> Self {
        let server = |id: u64| {
            let replica = Replica::new(NodeId(id), Incarnation([id as u8; 16]));
            (replica, MemoryStore::default())
        };
        Self {
            view: view(),
            servers: (1..=4).map(server).collect(),
            fingerprints: Default::default(),
            marks: Default::default(),
            inherited: RangeMarks::default(),
            unready: Vec::new(),
        }
    }

    /// Starts moving the partition to the list `next`, in a new epoch.
    fn open(&mut self, next: &[u32]) {
        self.view = opened(&self.view, next);
        self.inherited = inherited(&self.view);
    }

    fn context(&self) -> RequestContext<'_> {
        RequestContext {
            now_ms: NOW_MS,
            safe_ms: NOW_MS,
            started_ms: 0,
            stamp: Stamp::at(NOW_MS),
            clock_trusted: true,
            time_confirmed: true,
            disk_full: false,
            full_quotas: &[],
            view: &self.view,
            unready: &self.unready,
            marks: &self.inherited,
        }
    }

    fn decide(&self, server: usize, mutations: &[Mutation]) -> Vec<Answer> {
        let (replica, store) = &self.servers[server - 1];
        let with_epoch = mutations.iter().map(|m| (self.view.epoch, m));
        let mut decided = replica.decide(store, self.context(), with_epoch).unwrap();
        decided.index(&self.fingerprints[server - 1], &self.view);
        store.write(decided.batch).unwrap();
        decided.answers
    }

    fn put(&self, server: usize, bucket: u32, key: &str, value: Option<&str>) {
        let op = OpId {
            client: Incarnation([9; 16]),
            sequence: 1,
            first_sent_ms: NOW_MS,
        };
        let stamp = Stamp::at(NOW_MS);
        let origin = Origin { stamp, op };
        let value = value.map(|value| Bytes::copy_from_slice(value.as_bytes()));
        let write = Write {
            bucket,
            key: Bytes::copy_from_slice(key.as_bytes()),
            source: Source::Repair,
            record: Record::seal(bucket, key.as_bytes(), origin, value, None),
            gone: false,
            forward: false,
        };
        let answers = self.decide(server, &[Mutation::Write(write)]);
        assert_matches!(answers[..], [Answer::Written(_)]);
    }

    fn prepare(&self, server: usize, key: &str, number: u64) -> Answer {
        let prepare = Prepare {
            adds: false,
            bucket: STRONG,
            key: Bytes::copy_from_slice(key.as_bytes()),
            ballot: Ballot {
                number,
                proposer: Incarnation([8; 16]),
            },
            value_bytes_max: 0,
        };
        let answers = self.decide(server, &[Mutation::Prepare(prepare)]);
        answers.into_iter().next().unwrap()
    }

    fn found(&self, server: usize, bucket: u32, key: &str) -> Answer {
        let (replica, store) = &self.servers[server - 1];
        let read = Read::new(bucket, Bytes::copy_from_slice(key.as_bytes()));
        let read = replica.read(store, self.context(), [(self.view.epoch, &read)]);
        read.answers.into_iter().next().unwrap()
    }

    fn report(&self, request: &PageRequest) -> ReadAnswers {
        let (replica, store) = &self.servers[request.source.0 as usize - 1];
        let asked = [(self.view.epoch, &request.asked)];
        let fingerprints = &self.fingerprints[request.source.0 as usize - 1];
        let context = RequestContext {
            marks: &self.marks[request.source.0 as usize - 1],
            ..self.context()
        };
        replica.copy(store, context, fingerprints, asked)
    }

    fn ask(&self, request: &PageRequest) -> Answer {
        let answers = self.report(request).answers;
        answers.into_iter().next().unwrap()
    }

    fn next(&self, copier: &mut Streamer, server: usize, now_ms: u64) -> Option<PageRequest> {
        let store = &self.servers[server - 1].1;
        let own = NodeId(server as u64);
        let mut next = copier.next(own, &self.unready, now_ms)?;
        next.compare(store, &self.fingerprints[server - 1], &self.view)
            .unwrap();
        Some(next)
    }

    /// Fetches and applies one page. Returns the number of entries received.
    fn take(&self, copier: &mut Streamer, server: usize, request: &PageRequest) -> usize {
        let Answer::Copied(page) = self.ask(request) else {
            copier.handle_failure(request);
            return 0;
        };
        let count = page.entries.len();
        let tasks = copier.handle_answer(request, page);
        let mutations: Vec<_> = tasks.iter().cloned().map(Mutation::Task).collect();
        let answers = self.decide(server, &mutations);
        copier.handle_done(request, &tasks, &answers);
        count
    }

    /// Streams all ranges that the node gains. Returns the number of entries received.
    fn copy(&self, copier: &mut Streamer, server: usize) -> usize {
        copier.follow(&self.view, NodeId(server as u64));
        let mut count = 0;
        while let Some(request) = self.next(copier, server, NOW_MS) {
            count += self.take(copier, server, &request);
        }
        count
    }

    fn done(&self, copier: &Streamer, server: usize) -> bool {
        !copier
            .done(&self.view, &self.marks[server - 1], NodeId(server as u64))
            .is_empty()
    }
}

fn corrupt(entry: &Bytes) -> Bytes {
    let mut entry = entry.to_vec();
    entry[9] ^= 1;
    entry.into()
}

#[test]
fn new_replica_receives_the_records_and_promises_of_a_majority() {
    let mut cluster = Cluster::new();
    cluster.put(1, LWW, "a", Some("of one"));
    cluster.put(3, LWW, "b", None);
    let long = "x".repeat(10_000);
    cluster.put(2, LWW, "c", Some(&long));
    cluster.put(2, NARROW, "d", Some("not its own"));
    let promised = Stamp::at(NOW_MS).0 + 5;
    assert_matches!(cluster.prepare(2, "s", promised), Answer::Promise(_));
    cluster.open(&[0, 1, 3]);
    let mut copier = Streamer::default();
    assert!(!cluster.done(&copier, 4));
    assert!(cluster.copy(&mut copier, 4) >= 4);
    assert!(cluster.done(&copier, 4));
    for (key, value) in [("a", Some("of one")), ("b", None), ("c", Some(&long[..]))] {
        let Answer::Found(record) = cluster.found(4, LWW, key) else {
            panic!("`{key}` was not copied");
        };
        assert_eq!(record.value, value.unwrap_or_default(), "{key}");
    }
    let keys = cluster.servers[3].1.entries(Family::Records);
    assert!(
        keys.iter().all(|(key, _)| !key.ends_with(b"d")),
        "node 4 is not a replica of the bucket with two replicas"
    );
    let lower = cluster.prepare(4, "s", promised - 1);
    assert_matches!(lower, Answer::Preempted(_));
}

#[test]
fn remaining_replica_receives_entries_only_if_it_differs() {
    let mut cluster = Cluster::new();
    for key in ["a", "b", "c"] {
        (1..=3).for_each(|server| cluster.put(server, LWW, key, Some("v")));
    }
    cluster.open(&[0, 1, 3]);
    let mut copier = Streamer::default();
    assert_eq!(cluster.copy(&mut copier, 1), 0, "nothing differs");
    assert!(cluster.done(&copier, 1));
    cluster.put(3, LWW, "d", Some("v"));
    let mut again = Streamer::default();
    assert!(cluster.copy(&mut again, 1) > 0);
    assert_matches!(cluster.found(1, LWW, "d"), Answer::Found(_));
}

#[test]
fn streaming_waits_for_a_majority_at_every_replication_factor() {
    let mut cluster = Cluster::new();
    cluster.put(1, LWW, "a", Some("v"));
    cluster.open(&[0, 3, 2]);
    let mut copier = Streamer {
        failures_max: 2,
        ..Streamer::default()
    };
    copier.follow(&cluster.view, NodeId(4));
    let mut failures = 0;
    for now_ms in (NOW_MS..).step_by(1_000).take(10) {
        let Some(request) = cluster.next(&mut copier, 4, now_ms) else {
            break;
        };
        assert_eq!(cluster.next(&mut copier, 4, now_ms), None, "one at a time");
        assert!(
            !cluster.done(&copier, 4) || failures >= 2,
            "finished while node 2 may still answer"
        );
        if request.source == NodeId(2) {
            copier.handle_failure(&request)
        } else {
            _ = cluster.take(&mut copier, 4, &request);
        }
        failures += u32::from(request.source == NodeId(2));
    }
    assert!(failures > 2, "node 2 was not retried");
    // `narrow` has replicas 1 and 2, so a majority needs both.
    assert!(!cluster.done(&copier, 4), "no majority for `narrow`");
    cluster
        .view
        .buckets
        .retain(|bucket| bucket.number != NARROW);
    assert!(cluster.done(&copier, 4));
}

#[test]
fn streaming_needs_a_majority_in_every_region_unless_the_move_is_local() {
    let before = two_regions(vec![Bucket::new(LWW, "lww")]);
    let local = opened_in("south", &before, &[3, 4, 6]);
    let shrinking = opened_in("south", &before, &[3, 4]);
    for (view, own, reported, done) in [
        // A new replica also needs a majority of all replicas.
        (&local, 7, &[1, 2, 3, 4][..], false),
        (&local, 7, &[4, 5, 6], false),
        (&local, 7, &[1, 4, 5, 6], true),
        (&local, 7, &[1, 2, 4, 5], true),
        // A replica that stays also compares, and counts its own copy.
        (&local, 4, &[1, 2, 3], false),
        (&local, 4, &[5], true),
        (&shrinking, 1, &[4, 5, 6], false),
        (&shrinking, 1, &[2, 3, 4], false),
        (&shrinking, 1, &[2, 4, 6], true),
        (&shrinking, 4, &[1, 3, 5], true),
    ] {
        let mut copier = Streamer {
            failures_max: 1,
            ..Streamer::default()
        };
        copier.follow(view, NodeId(own));
        for (job, progress) in &mut copier.jobs {
            if reported.contains(&job.source.0) {
                progress.is_done = true;
            } else {
                progress.failures = 1;
            }
        }
        let over = !copier.done(view, RangeMarks::NONE, NodeId(own)).is_empty();
        assert_eq!(over, done, "{own} streamed from {reported:?}");
    }
    let mut copier = Streamer::default();
    copier.follow(&local, NodeId(6));
    assert!(copier.jobs.is_empty(), "the outgoing replica has jobs");
}

#[test]
fn accepted_loss_unblocks_streaming_but_survivors_are_still_required() {
    for (lost, others_do) in [(&[2][..], &[1, 3][..]), (&[1, 2], &[3])] {
        let mut cluster = Cluster::new();
        cluster.put(1, LWW, "a", Some("v"));
        cluster.open(&[0, 3, 2]);
        let mut copier = Streamer {
            failures_max: 1,
            ..Streamer::default()
        };
        copier.follow(&cluster.view, NodeId(4));
        let mut asked = BTreeSet::new();
        for now_ms in (NOW_MS..).step_by(1_000).take(12) {
            let Some(request) = cluster.next(&mut copier, 4, now_ms) else {
                break;
            };
            if lost.contains(&request.source.0) {
                copier.handle_failure(&request)
            } else {
                _ = cluster.take(&mut copier, 4, &request);
            }
            asked.insert(request.source.0);
        }
        assert_eq!(asked.len(), 3, "not every replica was asked");
        assert!(!cluster.done(&copier, 4), "down replicas may return");
        for id in lost {
            cluster.view.members[*id as usize - 1].state = MemberState::Lost;
        }
        assert!(cluster.done(&copier, 4));
        // The surviving replicas are still required.
        let set = |copier: &mut Streamer, replica: u64, over: bool| {
            let mut jobs = copier.jobs.iter_mut();
            let known = jobs.find(|(job, _)| job.source == NodeId(replica));
            known.unwrap().1.is_done = over;
        };
        for other in others_do {
            set(&mut copier, *other, false);
            assert!(!cluster.done(&copier, 4), "done without node {other}");
            set(&mut copier, *other, true);
        }
        // A lost replica that returns does not substitute for a surviving one.
        if let [other] = others_do {
            set(&mut copier, lost[0], true);
            set(&mut copier, *other, false);
            assert!(!cluster.done(&copier, 4), "done without node {other}");
        }
    }
}

#[test]
fn move_proceeds_without_a_corrupt_acceptor_if_the_rest_are_a_quorum() {
    for (next, others_do) in [(&[0, 1, 3][..], true), (&[0, 1], false)] {
        let mut cluster = Cluster::new();
        // A bucket with two replicas would need the corrupt one for its majority.
        let buckets = &mut cluster.view.buckets;
        buckets.retain(|bucket| bucket.number != NARROW);
        let promised = Stamp::at(NOW_MS).0;
        for server in 1..=3 {
            cluster.prepare(server, "s", promised);
        }
        let store = &cluster.servers[0].1;
        let (key, entry) = store.entries(Family::Records).remove(0);
        let entry = corrupt(&entry);
        let corruption = Change::Put(Family::Records, key, entry.clone());
        store.write(vec![corruption]).unwrap();
        cluster.open(next);
        for server in next.iter().map(|index| *index as usize + 1) {
            let mut copier = Streamer {
                failures_max: 1,
                ..Streamer::default()
            };
            cluster.copy(&mut copier, server);
            let over = others_do || server != 1;
            assert_eq!(cluster.done(&copier, server), over, "{server} of {next:?}");
        }
        let left = cluster.servers[0].1.entries(Family::Records).remove(0).1;
        assert_eq!(left, entry, "the corrupt promise was overwritten");
        let answer = cluster.prepare(1, "s", promised + 1);
        assert_matches!(answer, Answer::Refused(refusal) if refusal.kind == RefusalKind::Corrupt);
    }
}

#[test]
fn corrupt_source_is_reported_only_when_it_blocks_the_move() {
    for (bucket, expected) in [(LWW, vec![]), (NARROW, vec![NodeId(1)])] {
        let mut cluster = Cluster::new();
        cluster.view.buckets.retain(|one| one.number == bucket);
        (1..=2).for_each(|server| cluster.put(server, bucket, "a", Some("v")));
        let store = &cluster.servers[0].1;
        let (key, entry) = store.entries(Family::Records).remove(0);
        let corruption = Change::Put(Family::Records, key.clone(), corrupt(&entry));
        store.write(vec![corruption]).unwrap();
        // Node 4 replaces node 2.
        cluster.open(&[0, 3, 2]);
        let mut copier = Streamer::default();
        copier.follow(&cluster.view, NodeId(4));
        let mut news = 0;
        for now_ms in (NOW_MS..).step_by(1_000).take(12) {
            let Some(request) = cluster.next(&mut copier, 4, now_ms) else {
                break;
            };
            match cluster.ask(&request) {
                Answer::Refused(refusal) if refusal.kind == RefusalKind::Corrupt => {
                    news += u32::from(copier.handle_corruption(&request));
                }
                _ => _ = cluster.take(&mut copier, 4, &request),
            }
        }
        assert_eq!(news, 1, "the corruption should be reported once");
        assert_eq!(cluster.done(&copier, 4), expected.is_empty());
        let named = copier.corrupt(&cluster.view, NodeId(4));
        assert_eq!(Vec::from_iter(named), expected);
        // Once the source can read the record again, the move finishes.
        let store = &cluster.servers[0].1;
        let mended = Change::Put(Family::Records, key, entry);
        store.write(vec![mended]).unwrap();
        let request = cluster.next(&mut copier, 4, NOW_MS + 100_000).unwrap();
        cluster.take(&mut copier, 4, &request);
        assert!(copier.corrupt(&cluster.view, NodeId(4)).is_empty());
        assert!(cluster.done(&copier, 4));
    }
}

#[test]
fn corrupt_source_is_retried_before_the_other_ranges_finish() {
    let mut cluster = Cluster::new();
    cluster.open(&[0, 1, 3]);
    (0..5).for_each(|_| cluster.view.table.halve());
    let mut copier = Streamer::default();
    copier.follow(&cluster.view, NodeId(4));
    let first = copier.next(NodeId(4), &[], NOW_MS).unwrap();
    copier.handle_corruption(&first);
    let mut is_asked = |now_ms| {
        let request = copier.next(NodeId(4), &[], now_ms).unwrap();
        copier.put_off(&request, now_ms);
        request == first
    };
    assert!(!is_asked(NOW_MS + 1_000), "retried too early");
    assert!(is_asked(NOW_MS + 100_000));
    assert!(!is_asked(NOW_MS + 101_000), "retries starve others");
}

#[test]
fn pages_are_served_and_applied_only_under_the_same_preference_lists() {
    let mut cluster = Cluster::new();
    (1..=3).for_each(|server| cluster.put(server, LWW, "a", Some("v")));
    cluster.open(&[0, 1, 3]);
    let mut copier = Streamer::default();
    copier.follow(&cluster.view, NodeId(4));
    let request = cluster.next(&mut copier, 4, NOW_MS).unwrap();
    let Answer::Copied(page) = cluster.ask(&request) else {
        panic!("the source returned no page");
    };
    cluster.open(&[0, 3, 2]);
    let refused = |answer: &Answer| match answer {
        Answer::Refused(refusal) => refusal.kind,
        other => panic!("{other:?}"),
    };
    assert_eq!(refused(&cluster.ask(&request)), RefusalKind::StaleEpoch);
    let tasks = copier.handle_answer(&request, page);
    let mutations: Vec<_> = tasks.iter().cloned().map(Mutation::Task).collect();
    let answers = cluster.decide(4, &mutations);
    assert_eq!(refused(&answers[0]), RefusalKind::StaleEpoch);
    let early = PageRequest {
        asked: StreamRange {
            since: cluster.view.epoch + 1,
            ..request.asked.clone()
        },
        ..request
    };
    assert_eq!(refused(&cluster.ask(&early)), RefusalKind::Behind);
}

#[test]
fn streaming_resumes_after_a_restart_and_a_partition_split() {
    let mut cluster = Cluster::new();
    let long = "x".repeat(60_000);
    for name in (0..40).map(|number| format!("key {number}")) {
        (1..=3).for_each(|server| cluster.put(server, LWW, &name, Some(&long)));
    }
    cluster.open(&[0, 1, 3]);
    let mut copier = Streamer::default();
    copier.follow(&cluster.view, NodeId(4));
    let request = cluster.next(&mut copier, 4, NOW_MS).unwrap();
    let first = cluster.take(&mut copier, 4, &request);
    assert!((2..40).contains(&first), "no partial page: {first}");
    let states = copier.states(&cluster.view, NodeId(4));
    let [state] = states[..] else {
        panic!("{states:?}")
    };
    assert!((1..1_000_000).contains(&state.copied_ppm), "{state:?}");
    assert!(
        !state.over && state.since == cluster.view.epoch,
        "{state:?}"
    );
    assert_eq!(copier.states(&cluster.view, NodeId(3)), [], "3 is outgoing");
    cluster.view.epoch += 1;
    cluster.view.table.halve();
    let mut copier = Streamer::load(&cluster.servers[3].1).unwrap();
    let rest = cluster.copy(&mut copier, 4);
    assert_eq!(first + rest, 40);
    let states = copier.states(&cluster.view, NodeId(4));
    let whole = |state: &annulet_protocol::status::CopyState| state.copied_ppm == 1_000_000;
    assert!(states.len() == 2 && states.iter().all(whole), "{states:?}");
    assert!(states.iter().all(|state| state.over));
    assert_eq!(
        copier
            .done(&cluster.view, RangeMarks::NONE, NodeId(4))
            .len(),
        2,
        "both halves should be done"
    );
    cluster.view.epoch += 1;
    let epoch = cluster.view.epoch;
    for partition in 0..2 {
        cluster.view.table.settle(partition, true, epoch);
    }
    let stale = copier.follow(&cluster.view, NodeId(4));
    assert_eq!(
        stale.len(),
        6,
        "the progress of three sources for two halves should be dropped"
    );
}

#[test]
fn progress_of_a_new_replica_is_that_of_its_first_source() {
    let mut cluster = Cluster::new();
    (1..=3).for_each(|server| cluster.put(server, LWW, "k", Some("v")));
    cluster.open(&[0, 1, 3]);
    for (own, copied_ppm) in [(4, 1_000_000), (1, 500_000)] {
        let mut copier = Streamer::default();
        copier.follow(&cluster.view, NodeId(own as u64));
        let request = cluster.next(&mut copier, own, NOW_MS).unwrap();
        cluster.take(&mut copier, own, &request);
        let state = copier.states(&cluster.view, NodeId(own as u64))[0];
        assert_eq!((state.copied_ppm, state.over), (copied_ppm, false), "{own}");
    }
}

#[test]
fn gained_range_is_cleared_before_it_serves_reads_or_streams() {
    let mut cluster = Cluster::new();
    let before = cluster.view.clone();
    cluster.put(1, LWW, "a", Some("v"));
    cluster.open(&[0, 1, 3]);
    cluster.put(4, LWW, "of old", Some("v"));
    let gained = RangeOwnership::between(&before, &cluster.view, NodeId(4));
    cluster.unready = gained.unready;
    let found = cluster.found(4, LWW, "of old");
    assert_matches!(found, Answer::Refused(refusal) if refusal.kind == RefusalKind::Behind);
    let mut copier = Streamer::default();
    assert_eq!(cluster.copy(&mut copier, 4), 0, "not cleared yet");
    let store = &cluster.servers[3].1;
    let tasks = RangeClearer::default().step(store, &cluster.view, &cluster.unready);
    let mutations: Vec<_> = tasks.unwrap().into_iter().map(Mutation::Task).collect();
    cluster.decide(4, &mutations);
    cluster.unready.clear();
    assert_matches!(cluster.found(4, LWW, "of old"), Answer::Absent(_));
    assert_eq!(cluster.copy(&mut copier, 4), 1);
}

#[test]
fn streamed_entry_with_a_wrong_key_hash_is_refused() {
    let mut cluster = Cluster::new();
    (1..=3).for_each(|server| cluster.put(server, LWW, "a", Some("v")));
    cluster.open(&[0, 1, 3]);
    let mut copier = Streamer::default();
    copier.follow(&cluster.view, NodeId(4));
    let request = cluster.next(&mut copier, 4, NOW_MS).unwrap();
    let Answer::Copied(mut page) = cluster.ask(&request) else {
        panic!("the source returned no page");
    };
    let mut key = page.entries[0].key.to_vec();
    key[7] ^= 1;
    page.entries[0].key = key.into();
    let tasks = copier.handle_answer(&request, page);
    let mutations: Vec<_> = tasks.into_iter().map(Mutation::Task).collect();
    let answers = cluster.decide(4, &mutations);
    let Answer::Refused(refusal) = &answers[0] else {
        panic!("the entry was accepted: {answers:?}");
    };
    assert_eq!(refusal.kind, RefusalKind::BadChecksum);
}

#[test]
fn page_with_a_refused_entry_is_not_recorded_as_streamed() {
    let mut cluster = Cluster::new();
    for key in ["a", "b"] {
        (1..=3).for_each(|server| cluster.put(server, LWW, key, Some("v")));
    }
    cluster.open(&[0, 1, 3]);
    let mut copier = Streamer::default();
    copier.follow(&cluster.view, NodeId(4));
    while let Some(request) = cluster.next(&mut copier, 4, NOW_MS) {
        let Answer::Copied(mut page) = cluster.ask(&request) else {
            panic!("the source returned no page");
        };
        assert_eq!(page.reached, None, "expected the last page");
        assert_eq!(page.entries.len(), 2);
        page.entries[0].entry = corrupt(&page.entries[0].entry);
        let tasks = copier.handle_answer(&request, page);
        // Tasks of another page, before and after these in the same batch, have no effect.
        let sound = Mutation::Task(Task::Note {
            key: Bytes::from_static(b"another"),
            value: None,
            durable: false,
            rests_on: 0,
        });
        let own = tasks.iter().cloned().map(Mutation::Task);
        let mutations: Vec<_> = [sound.clone()]
            .into_iter()
            .chain(own)
            .chain([sound])
            .collect();
        let answers = cluster.decide(4, &mutations);
        copier.handle_done(&request, &tasks, &answers[1..=tasks.len()]);
        assert!(!cluster.done(&copier, 4));
    }
    let mut copier = Streamer::load(&cluster.servers[3].1).unwrap();
    copier.follow(&cluster.view, NodeId(4));
    assert!(!cluster.done(&copier, 4), "one entry was refused");
    let taken = cluster.servers[3].1.entries(Family::Records);
    assert_eq!(taken.len(), 1, "the intact entry should be stored");
    // The page is accepted when it is sent again intact.
    assert!(cluster.copy(&mut copier, 4) > 0);
    assert!(cluster.done(&copier, 4));
}

#[test]
fn hinted_read_ignores_leftover_records_on_a_former_replica() {
    let mut cluster = Cluster::new();
    cluster.put(3, LWW, "a", Some("of old"));
    cluster.view.table.regions[0].set(0, &[0, 1, 3]);
    let (replica, store) = &cluster.servers[2];
    let read = Read {
        hinted: true,
        ..Read::new(LWW, "a".into())
    };
    let read = replica.read(store, cluster.context(), [(cluster.view.epoch, &read)]);
    assert!(matches!(read.answers[..], [Answer::Absent(_)]), "{read:?}");
}

#[test]
fn full_disk_refuses_streamed_entries() {
    let mut cluster = Cluster::new();
    (1..=3).for_each(|server| cluster.put(server, LWW, "k", Some("v")));
    cluster.open(&[0, 1, 3]);
    let mut copier = Streamer::default();
    copier.follow(&cluster.view, NodeId(4));
    let request = cluster.next(&mut copier, 4, NOW_MS).unwrap();
    let Answer::Copied(page) = cluster.ask(&request) else {
        panic!("no page")
    };
    let tasks = copier.handle_answer(&request, page);
    let mutations: Vec<_> = tasks.into_iter().map(Mutation::Task).collect();
    let (replica, store) = &cluster.servers[3];
    let context = RequestContext {
        disk_full: true,
        ..cluster.context()
    };
    let asked = mutations.iter().map(|m| (cluster.view.epoch, m));
    let decided = replica.decide(store, context, asked).unwrap();
    let refused =
        |answer: &Answer| matches!(answer, Answer::Refused(r) if r.kind == RefusalKind::Full);
    assert!(refused(&decided.answers[0]));
    assert!(
        decided.batch.is_empty(),
        "neither entries nor progress should be stored"
    );
}

#[test]
fn corrupt_register_on_the_new_replica_blocks_the_move() {
    let mut cluster = Cluster::new();
    for server in 1..=3 {
        cluster.prepare(server, "s", Stamp::at(NOW_MS).0);
    }
    let (key, entry) = cluster.servers[0].1.entries(Family::Records).remove(0);
    let corruption = Change::Put(Family::Records, key, corrupt(&entry));
    cluster.servers[3].1.write(vec![corruption]).unwrap();
    cluster.open(&[0, 1, 3]);
    let mut copier = Streamer {
        failures_max: 1,
        ..Streamer::default()
    };
    cluster.copy(&mut copier, 4);
    assert!(!cluster.done(&copier, 4));
    let named = copier.corrupt(&cluster.view, NodeId(4));
    assert_eq!(Vec::from_iter(named), [NodeId(4)]);
}
