//! What a new replica receives, for every record type, when each source has data the others lack.

use super::*;
use annulet_protocol::record::Expiry;
use annulet_protocol::register::message::{Accept, Learn, Promise, ReadRegister};
use annulet_protocol::register::{Change as Turned, Condition, Register, Turn};
use annulet_protocol::siblings::message::AssignDot;
use annulet_protocol::siblings::{Siblings, Write as Value};
use std::assert_matches;

const KEY: Bytes = Bytes::from_static(b"k");
const SIBLINGS: u32 = 4;

fn op(sequence: u64) -> OpId {
    OpId {
        client: Incarnation([9; 16]),
        sequence,
        first_sent_ms: NOW_MS,
    }
}

/// Streams all ranges that node 4 gains.
fn copy_all(cluster: &Cluster) {
    let mut copier = Streamer::default();
    cluster.copy(&mut copier, 4);
    assert!(cluster.done(&copier, 4));
}

#[test]
fn new_replica_receives_the_latest_expiry() {
    let mut cluster = Cluster::new();
    let origin = Origin {
        stamp: Stamp::at(NOW_MS - 10),
        op: op(1),
    };
    let written = Record::seal(LWW, &KEY, origin, Some("v".into()), Some(NOW_MS + 1_000));
    let mut renewed = written.clone();
    let version = written.head.version;
    let set = Stamp::at(NOW_MS - 5);
    renewed.head.expiry = Some(Expiry::seal(LWW, &KEY, &version, NOW_MS + 9_000, set));
    for (server, record) in [(1, &renewed), (2, &written), (3, &written)] {
        let write = Write {
            bucket: LWW,
            key: KEY,
            source: Source::Repair,
            record: record.clone(),
            gone: false,
            forward: false,
        };
        cluster.decide(server, &[Mutation::Write(write)]);
    }
    cluster.open(&[0, 1, 3]);
    copy_all(&cluster);
    assert_eq!(cluster.found(4, LWW, "k"), Answer::Found(renewed));
}

/// The four-node cluster with an additional `siblings` bucket.
fn with_siblings() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.view.buckets.push(Bucket {
        mode: Mode::Siblings,
        replicas: 3,
        ..Bucket::new(SIBLINGS, "siblings")
    });
    cluster
}

fn assign_dot(cluster: &Cluster, server: usize, value: &'static str) {
    let assign = AssignDot {
        bucket: SIBLINGS,
        key: KEY,
        context: Bytes::new(),
        write: Value::seal(SIBLINGS, &KEY, op(server as u64), value.into(), None),
        again: false,
        replicas: Vec::new(),
    };
    cluster.decide(server, &[Mutation::AssignDot(assign)]);
}

#[test]
fn new_replica_receives_all_siblings_with_their_dots() {
    let mut cluster = with_siblings();
    assign_dot(&cluster, 1, "a");
    assign_dot(&cluster, 2, "b");
    let held = |cluster: &Cluster, server: usize| match cluster.found(server, SIBLINGS, "k") {
        Answer::Siblings(found) => Siblings::unseal(SIBLINGS, &KEY, &found.record).unwrap(),
        other => panic!("node {server}: {other:?}"),
    };
    let both = held(&cluster, 1).merge(&held(&cluster, 2));
    assert_eq!(both.iter().len(), 2);
    cluster.open(&[0, 1, 3]);
    copy_all(&cluster);
    assert_eq!(held(&cluster, 4), both);
}

fn ballot(number: u64) -> Ballot {
    Ballot {
        number,
        proposer: Incarnation([8; 16]),
    }
}

/// The register that a round with this ballot produces from the unwritten key.
fn accepted(number: u64, value: &str) -> Learn {
    let value = Bytes::copy_from_slice(value.as_bytes());
    let turn = Turn {
        ballot: ballot(number),
        op: op(number),
        since: None,
        now_ms: NOW_MS,
    };
    let set = Turned::Set {
        value: value.clone(),
        expires_at_ms: None,
        condition: Condition::Always,
    };
    let made = Register::unwritten(STRONG, &KEY).change((STRONG, &KEY), &turn, &set);
    let Register { head, log } = made.register;
    Learn {
        bucket: STRONG,
        key: KEY,
        ballot: ballot(number),
        head,
        log,
        value,
    }
}

fn learn(cluster: &Cluster, server: usize, number: u64, value: &str) {
    let learn = Mutation::Learn(Box::new(accepted(number, value)));
    cluster.decide(server, &[learn]);
}

#[test]
fn register_accepted_with_a_reserved_ballot_is_streamed_once_with_that_ballot() {
    let mut cluster = Cluster::new();
    let made = accepted(5, "v");
    let accept = Accept {
        bucket: STRONG,
        key: KEY,
        ballot: made.ballot,
        next: Some(ballot(6)),
        head: made.head,
        log: made.log,
        value: made.value,
        held: None,
    };
    let accept = [Mutation::Accept(Box::new(accept))];
    for server in 1..=3 {
        let answers = cluster.decide(server, &accept);
        assert_matches!(answers[..], [Answer::Accepted(_)]);
    }
    cluster.open(&[0, 1, 3]);
    assert_eq!(cluster.copy(&mut Streamer::default(), 4), 1);
    let promise = read_on_new_replica(&cluster);
    assert_eq!(promise.accepted.unwrap().next, Some(promise.promised));
}

fn read_on_new_replica(cluster: &Cluster) -> Promise {
    let read = ReadRegister {
        bucket: STRONG,
        key: KEY,
        value_bytes_max: None,
        with_log: false,
    };
    let (replica, store) = &cluster.servers[3];
    let read = replica.read_registers(store, cluster.context(), [(cluster.view.epoch, &read)]);
    let [Answer::Promise(promise)] = &read.answers[..] else {
        panic!("{:?}", read.answers)
    };
    (**promise).clone()
}

#[test]
fn new_replica_receives_the_last_accepted_value_despite_a_higher_promise() {
    let mut cluster = Cluster::new();
    learn(&cluster, 1, 5, "old");
    learn(&cluster, 2, 7, "new");
    cluster.open(&[0, 1, 3]);
    let promise = cluster.prepare(4, "k", 9);
    assert_matches!(promise, Answer::Promise(_));
    copy_all(&cluster);
    let promise = read_on_new_replica(&cluster);
    assert_eq!(promise.promised, ballot(9));
    let shown = promise
        .accepted
        .clone()
        .expect("the accepted value was not streamed");
    assert_eq!(
        (shown.ballot, shown.value),
        (ballot(7), Some(Bytes::from("new")))
    );
}

#[test]
fn source_reports_corruption_that_it_finds_while_serving_a_page() {
    for (asks, bucket, family) in [
        (4, LWW, Family::Records),
        (4, LWW, Family::Values),
        (4, STRONG, Family::Values),
        // Node 1 remains a replica, so it has records to compare.
        (1, SIBLINGS, Family::Records),
    ] {
        let mut cluster = with_siblings();
        let long = "x".repeat(10_000);
        for server in 1..=3 {
            match bucket {
                SIBLINGS => assign_dot(&cluster, server, "v"),
                STRONG => learn(&cluster, server, 5, &long),
                _ => cluster.put(server, bucket, "k", Some(&long)),
            }
        }
        cluster.open(&[0, 1, 3]);
        let mut copier = Streamer::default();
        copier.follow(&cluster.view, NodeId(asks as u64));
        let request = cluster.next(&mut copier, asks, NOW_MS).unwrap();
        let store = &cluster.servers[request.source.0 as usize - 1].1;
        let key = store.entries(Family::Records).remove(0).0;
        store.corrupt(family, &key, |bytes| *bytes.last_mut().unwrap() ^= 1);
        let reported = cluster.report(&request);
        assert!(
            reported.answers.iter().all(is_corruption),
            "{:?}",
            reported.answers
        );
        assert_eq!(reported.corrupt, [key], "{bucket}: {family:?}");
    }
}
