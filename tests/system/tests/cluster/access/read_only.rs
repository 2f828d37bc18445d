//! Reads by a read-only client that an ordinary client would complete with a write.

use super::{client, issue, revoke, send, start};
use crate::primitives::watch::{idle, state};
use annulet::{Client, ErrorKind, Level, ScanOptions, Ttl, WatchEvent, WriteOptions};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::message::{Answer, Operation, Read, Source, Write};
use annulet_protocol::record::{Kind, Origin, Record};
use annulet_protocol::register::message::{Prepare, ReadRegister};
use annulet_protocol::siblings::message::AssignDot;
use annulet_protocol::siblings::{self, Siblings};
use annulet_protocol::timestamp::Stamp;
use annulet_tests::cluster::calls::{read_at, until};
use annulet_tests::cluster::{Cluster, TIMEOUT, wire};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const DEFAULT: u32 = 1;
const STRONG: u32 = 4;
const CARTS: u32 = 7;

async fn reader(cluster: &Cluster) -> Client {
    client(cluster, "reader", "client --read *").await
}

/// Sends one operation to one node, as a client with write access.
async fn at(cluster: &Cluster, node: usize, operation: Operation) -> Answer {
    let reply = send((cluster, node), "tester", vec![operation]).await;
    let answer = reply.unwrap().results.remove(0);
    assert!(!matches!(answer, Answer::Refused(_)), "{answer:?}");
    answer
}

/// Returns an operation id that carries the cluster time.
async fn op(cluster: &Cluster, sequence: u64) -> OpId {
    let reply = send((cluster, 0), "tester", Vec::new()).await.unwrap();
    OpId {
        client: Incarnation([9; 16]),
        sequence,
        first_sent_ms: reply.time_ms,
    }
}

/// Writes or deletes a key on one replica only.
async fn diverge(cluster: &Cluster, node: usize, key: &'static str, value: Option<Bytes>) {
    let op = op(cluster, 1).await;
    let stamp = Stamp::at(op.first_sent_ms + 1);
    let write = Write {
        bucket: DEFAULT,
        key: key.into(),
        source: Source::FirstHand,
        record: Record::seal(DEFAULT, key.as_bytes(), Origin { stamp, op }, value, None),
        gone: false,
        forward: false,
    };
    at(cluster, node, Operation::Write(write)).await;
}

async fn stored(cluster: &Cluster, node: usize, bucket: u32, key: &'static str) -> Answer {
    // The header has the value's checksum, and a half-closed connection can lose a long reply.
    let read = Read {
        value_bytes_max: Some(1_000),
        ..Read::new(bucket, key.into())
    };
    at(cluster, node, Operation::Read(read)).await
}

/// The nodes count each operation that a scope forbids, so none was sent.
async fn expect_no_records_sent(cluster: &Cluster, nodes: usize) {
    for node in 0..nodes {
        let name = "annulet_refusals_total{kind=\"forbidden\"}";
        assert_eq!(wire::metric_of(cluster, node, name).await, 0.0);
    }
}

async fn a_quorum_read_leaves_a_majority_with_the_newest_record(frames: bool) {
    let mut cluster = start(frames).await;
    let writer = cluster.client().await.bucket("default");
    writer.put("deleted", "old").await.unwrap();
    let long = Bytes::from(vec![7; 100_000]);
    diverge(&cluster, 0, "deleted", None).await;
    diverge(&cluster, 0, "short", Some("new".into())).await;
    diverge(&cluster, 1, "long", Some(long.clone())).await;
    diverge(&cluster, 1, "batched", Some("new".into())).await;
    // Every quorum now includes both of the other nodes.
    cluster.kill(2);
    let client = reader(&cluster).await;
    let bucket = client.bucket("default");
    for (key, expected) in [
        ("deleted", None),
        ("short", Some("new".into())),
        ("long", Some(long)),
    ] {
        let entry = bucket.get(key).await.unwrap();
        assert_eq!(entry.map(|entry| entry.value), expected, "{key}");
    }
    let many = bucket
        .multi_get(["batched", "short"].map(Bytes::from))
        .await;
    assert!(
        many.iter()
            .all(|one| matches!(one, Ok(Some(e)) if e.value == "new"))
    );
    for key in ["deleted", "short", "long", "batched"] {
        let first = stored(&cluster, 0, DEFAULT, key).await;
        assert_eq!(first, stored(&cluster, 1, DEFAULT, key).await, "{key}");
    }
    let mut scan = bucket.scan(ScanOptions::default()).unwrap();
    assert_eq!(scan.next_page().await.unwrap().unwrap().entries.len(), 3);
    assert!(client.statistics().repairs >= 4);
    expect_no_records_sent(&cluster, 2).await;
}

async fn replicas_with_different_siblings_end_with_all_of_them(frames: bool) {
    let cluster = start(frames).await;
    for (node, value) in ["apples", "pears"].into_iter().enumerate() {
        let op = op(&cluster, node as u64).await;
        let assign = AssignDot {
            bucket: CARTS,
            key: "cart".into(),
            context: Bytes::new(),
            write: siblings::Write::seal(CARTS, b"cart", op, value.into(), None),
            again: false,
            replicas: Vec::new(),
        };
        at(&cluster, node, Operation::AssignDot(assign)).await;
    }
    let client = reader(&cluster).await;
    let bucket = client.bucket("carts");
    let entry = bucket.get_with("cart", &read_at(Level::All)).await.unwrap();
    assert_eq!(entry.unwrap().siblings.len(), 2);
    for node in 0..3 {
        until("the replica has both", async || {
            let Answer::Siblings(found) = stored(&cluster, node, CARTS, "cart").await else {
                return false;
            };
            let record = Siblings::unseal(CARTS, b"cart", &found.record).unwrap();
            record.iter().count() == 2
        })
        .await;
    }
    assert!(client.statistics().repairs >= 3);
    expect_no_records_sent(&cluster, 3).await;
}

async fn an_expired_strong_key_is_deleted_on_a_majority_before_it_reads_as_absent(frames: bool) {
    let cluster = start(frames).await;
    let brief = WriteOptions {
        ttl: Ttl::After(Duration::from_millis(300)),
        ..WriteOptions::default()
    };
    let writer = cluster.client().await.bucket("strong");
    writer.put_with("lease", "held", &brief).await.unwrap();
    let bucket = reader(&cluster).await.bucket("strong");
    until("the key expires", async || {
        bucket.get("lease").await.unwrap().is_none()
    })
    .await;
    let mut tombstones = 0;
    for node in 0..3 {
        let read = ReadRegister {
            bucket: STRONG,
            key: "lease".into(),
            value_bytes_max: None,
            with_log: false,
        };
        let Answer::Promise(promise) = at(&cluster, node, Operation::ReadRegister(read)).await
        else {
            panic!("not a register");
        };
        let kind = promise.accepted.map(|shown| shown.head.kind);
        tombstones += usize::from(kind == Some(Kind::Tombstone));
    }
    assert!(tombstones >= 2, "{tombstones}");
    expect_no_records_sent(&cluster, 3).await;
}

async fn a_strong_key_whose_writer_died_in_a_round_is_read_with_a_node_down(frames: bool) {
    let mut cluster = start(frames).await;
    let long = Bytes::from(vec![7; 100_000]);
    let writer = cluster.client().await;
    writer
        .bucket("strong")
        .put("k", long.clone())
        .await
        .unwrap();
    writer.close().await;
    let op = op(&cluster, 1).await;
    for node in 0..3 {
        let prepare = Prepare {
            adds: false,
            bucket: STRONG,
            key: "k".into(),
            ballot: Ballot {
                number: Stamp::at(op.first_sent_ms + 50).0,
                proposer: op.client,
            },
            value_bytes_max: 0,
        };
        let promise = at(&cluster, node, Operation::Prepare(prepare)).await;
        assert!(matches!(promise, Answer::Promise(_)), "{promise:?}");
    }
    cluster.kill(2);
    let entry = reader(&cluster).await.bucket("strong").get("k").await;
    assert_eq!(entry.unwrap().unwrap().value, long);
    expect_no_records_sent(&cluster, 2).await;
}

async fn reads_of_continuously_written_keys_are_monotonic(frames: bool) {
    let cluster = start(frames).await;
    let writer = cluster.client().await;
    let reader = reader(&cluster).await;
    for name in ["default", "strong"] {
        let is_done = Arc::new(AtomicBool::new(false));
        let bucket = writer.bucket(name);
        let stop = Arc::clone(&is_done);
        bucket.put("n", 0u64.to_be_bytes().to_vec()).await.unwrap();
        let writing = tokio::spawn(async move {
            for count in (1u64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                bucket.put("n", count.to_be_bytes().to_vec()).await.unwrap();
            }
        });
        let mut newest = Bytes::new();
        let mut changes = 0;
        while changes < 50 && !writing.is_finished() {
            let value = reader.bucket(name).get("n").await.unwrap().unwrap().value;
            assert!(value >= newest, "{name}: {value:?} after {newest:?}");
            changes += usize::from(value > newest);
            newest = value;
        }
        is_done.store(true, Ordering::Relaxed);
        writing.await.unwrap();
    }
    expect_no_records_sent(&cluster, 3).await;
}

async fn a_watch_needs_only_read_access_and_outlasts_a_revocation(frames: bool) {
    let cluster = start(frames).await;
    let reader = client(&cluster, "reader", "client --read default --read strong").await;
    let [flag, lease, foreign] =
        ["default", "strong", "carts"].map(|name| reader.bucket(name).watch("k"));
    assert_eq!(state(&foreign).await, Err(ErrorKind::Unauthorized));
    assert_eq!(
        (state(&flag).await, state(&lease).await),
        (Ok(None), Ok(None))
    );
    idle(&reader).await;
    // Two nodes, because a hedged read may pass over one.
    for node in 0..2 {
        diverge(&cluster, node, "k", Some("on".into())).await;
    }
    assert_eq!(state(&flag).await.unwrap().unwrap().value, "on");
    let strong = client(&cluster, "writer", "client").await.bucket("strong");
    strong.put("k", "held").await.unwrap();
    assert_eq!(state(&lease).await.unwrap().unwrap().value, "held");
    let brief = WriteOptions {
        ttl: Ttl::After(Duration::from_millis(300)),
        ..WriteOptions::default()
    };
    strong.put_with("k", "brief", &brief).await.unwrap();
    while state(&lease).await.unwrap().is_some() {}
    revoke(&cluster, "reader");
    let next = async || {
        let event = tokio::time::timeout(4 * TIMEOUT, lease.next()).await;
        event.unwrap().unwrap().unwrap()
    };
    let refused = ErrorKind::Unauthorized;
    while !matches!(next().await, WatchEvent::Unavailable(error) if error.kind() == refused) {}
    strong.put("k", "later").await.unwrap();
    issue(&cluster, "reader", "client --read strong --force");
    while !matches!(next().await, WatchEvent::Value(entry) if entry.value == "later") {}
}

on_both_transports!(
    long_tier_http:
    a_quorum_read_leaves_a_majority_with_the_newest_record,
    replicas_with_different_siblings_end_with_all_of_them,
    an_expired_strong_key_is_deleted_on_a_majority_before_it_reads_as_absent,
    a_strong_key_whose_writer_died_in_a_round_is_read_with_a_node_down,
    reads_of_continuously_written_keys_are_monotonic,
    a_watch_needs_only_read_access_and_outlasts_a_revocation,
);
