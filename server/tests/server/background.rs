//! Tests of the background tasks: hint delivery, removal of expired values, and corruption repair.

use crate::support::many::Many;
use crate::support::{BUCKET, Caller, eventually, get, now_ms, value};
use annulet_protocol::hash::storage_key;
use annulet_protocol::hints::{HintsReport, HintsWaiting};
use annulet_protocol::ids::{Incarnation, NodeId, OpId};
use annulet_protocol::message::{Answer, Hint, Operation, RefusalKind, Source, Write};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::route::Message as _;
use annulet_protocol::timestamp::Stamp;
use annulet_replica::hints::store::{HintRecord, StoredHint, Tally};
use annulet_replica::storage::{Change, Family, Store};
use annulet_server::storage::Engine;
use annulet_server::storage::rocks::{RocksStore, Sizes};
use bytes::Bytes;
use std::path::Path;
use tokio::sync::Mutex;

const KEY: Bytes = Bytes::from_static(b"k");

fn record(value: &'static str, expires_at_ms: Option<u64>) -> Record {
    let now_ms = now_ms();
    let op = OpId {
        client: Incarnation([5; 16]),
        sequence: 1,
        first_sent_ms: now_ms,
    };
    let stamp = Stamp::at(now_ms);
    let origin = Origin { stamp, op };
    Record::seal(BUCKET, &KEY, origin, Some(value.into()), expires_at_ms)
}

fn write(record: &Record) -> Operation {
    Operation::Write(Write {
        bucket: BUCKET,
        key: KEY,
        source: Source::FirstHand,
        record: record.clone(),
        gone: false,
        forward: false,
    })
}

async fn hints(caller: &mut Caller) -> HintsReport {
    HintsReport::decode(&caller.get("/v1/hints").await.body).unwrap()
}

/// Opens the store of a stopped node.
pub(crate) fn open(path: &Path) -> RocksStore {
    let sizes = Sizes {
        cache: 8 << 20,
        write_buffer: 8 << 20,
        open_files: 64,
        background_jobs: 2,
    };
    RocksStore::open(path, sizes, false).unwrap()
}

async fn found(caller: &Mutex<Caller>) -> Option<Bytes> {
    let answers = caller.lock().await.operations(vec![get("k")]).await;
    value(&answers[0])
}

#[tokio::test]
async fn hint_is_delivered_to_each_replica_when_it_returns() {
    let mut cluster = Many::prepare(3, |mut config| {
        config.limits.deliver_ms = 20;
        config
    });
    cluster.start_all().await;
    for down in [1, 2] {
        cluster.stop(down).await;
    }
    let mut voter = cluster.caller(0, "client").await;
    let hint = Operation::Hint(Hint {
        bucket: BUCKET,
        key: KEY,
        targets: vec![NodeId(1), NodeId(2)],
        source: Source::FirstHand,
        record: record("v", None),
    });
    let answers = voter.operations(vec![hint]).await;
    assert!(matches!(answers[0], Answer::Written(_)), "{answers:?}");
    let waits = |replica| HintsWaiting {
        owner: NodeId(replica),
        count: 1,
    };
    assert_eq!(hints(&mut voter).await.waiting, [waits(1), waits(2)]);
    assert_eq!(value(&voter.operations(vec![get("k")]).await[0]), None);

    cluster.start(2).await;
    let late = Mutex::new(cluster.caller(2, "client").await);
    eventually(async || found(&late).await.is_some_and(|value| value == "v")).await;
    let voter = Mutex::new(voter);
    let waiting = async || hints(&mut *voter.lock().await).await.waiting;
    eventually(async || waiting().await == [waits(1)]).await;

    cluster.start(1).await;
    let last = Mutex::new(cluster.caller(1, "client").await);
    eventually(async || found(&last).await.is_some_and(|value| value == "v")).await;
    eventually(async || hints(&mut *voter.lock().await).await.bytes == 0).await;
    let metrics = voter.lock().await.get("/metrics").await.body;
    let metrics = String::from_utf8(metrics.to_vec()).unwrap();
    assert!(
        metrics.contains("annulet_hints_delivered_total 2"),
        "{metrics}"
    );
}

#[tokio::test]
async fn hint_quarantined_by_an_old_release_is_listed_until_replicas_have_it() {
    let mut cluster = Many::prepare(2, |mut config| {
        config.limits.deliver_ms = 20;
        config
    });
    cluster.start(0).await;
    cluster.stop(0).await;
    let old = record("old", None);
    let kept = StoredHint {
        since_ms: now_ms() - annulet_protocol::limits::GRACE_MS,
        epoch: 1,
        quarantined: true,
        targets: vec![NodeId(1)],
        record: HintRecord::Lww(old.clone()),
    };
    let key = storage_key(cluster.view().hash(BUCKET, &KEY), BUCKET, &KEY);
    let mut tally = Tally::default();
    tally.add(&key, &kept);
    let put = |(note, since)| Change::Put(Family::Notes, note, since);
    let mut batch: Vec<_> = kept.notes(&key).map(put).collect();
    batch.push(Change::Put(Family::Hints, key.clone(), kept.encode()));
    batch.push(Change::Put(Family::Notes, Tally::key(), tally.encode()));
    let store = open(&cluster.store(0));
    store.write(batch).unwrap();
    store.sync().unwrap();
    drop(store);

    cluster.start(0).await;
    let voter = Mutex::new(cluster.caller(0, "client").await);
    let report = async || hints(&mut *voter.lock().await).await;
    eventually(async || report().await.aside == 1).await;
    let reported = report().await;
    assert_eq!((reported.waiting, reported.aside_listed.len()), (vec![], 1));
    let listed = &reported.aside_listed[0];
    assert_eq!((&listed.key, listed.bucket), (&KEY, BUCKET));
    assert_eq!(listed.owners, [NodeId(1)]);
    assert_eq!(listed.version, kept.record.version());
    assert_eq!(listed.since_ms, kept.since_ms);

    // The hint's holder is also a replica. Its copy of the record proves that no delete followed.
    cluster.start(1).await;
    for replica in 0..2 {
        cluster.until_ready(replica).await;
    }
    let answers = voter.lock().await.operations(vec![write(&old)]).await;
    assert!(matches!(answers[0], Answer::Written(_)), "{answers:?}");
    let late = Mutex::new(cluster.caller(1, "client").await);
    eventually(async || found(&late).await.is_some_and(|value| value == "old")).await;
    eventually(async || report().await.bytes == 0).await;
}

#[tokio::test]
async fn sweep_removes_an_expired_value_and_keeps_its_header() {
    let mut cluster = Many::prepare(1, |mut config| {
        config.limits.sweep_ms = 1;
        config.limits.expired_kept_ms = 0;
        config
    });
    cluster.start(0).await;
    let mut caller = cluster.caller(0, "client").await;
    let expired = record("v", Some(now_ms()));
    let answers = caller.operations(vec![write(&expired)]).await;
    assert!(matches!(answers[0], Answer::Written(_)), "{answers:?}");
    // A full sweep begins at startup.
    cluster.stop(0).await;
    cluster.start(0).await;
    let caller = Mutex::new(cluster.caller(0, "client").await);
    eventually(async || {
        let answers = caller.lock().await.operations(vec![get("k")]).await;
        answers == [Answer::FoundHead(expired.head)]
    })
    .await;
}

#[tokio::test]
async fn corrupt_record_is_repaired_from_the_other_replicas() {
    let mut cluster = Many::prepare(3, |mut config| {
        config.limits.damage_wait_ms = 1;
        config
    });
    let record = record("v", None);
    cluster.start_all().await;
    for at in 0..3 {
        let mut caller = cluster.caller(at, "client").await;
        caller.operations(vec![write(&record)]).await;
    }
    cluster.stop(2).await;
    open(&cluster.store(2)).flush_memtables().unwrap();
    for file in std::fs::read_dir(cluster.store(2)).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|kind| kind == "sst") {
            let mut bytes = std::fs::read(&path).unwrap();
            // Skip the file with the metadata log's initial view, which is the first of the notes.
            // The node would not start without it.
            if bytes[..16].windows(2).any(|key| key == b"Eg") {
                continue;
            }
            // Corrupt the data block, which comes first in the file.
            bytes[10] ^= 1;
            std::fs::write(&path, bytes).unwrap();
        }
    }
    cluster.start(2).await;
    let mut caller = cluster.caller(2, "client").await;
    let answers = caller.operations(vec![get("k")]).await;
    let [Answer::Refused(refusal)] = &answers[..] else {
        panic!("the read of a corrupt record was not refused: {answers:?}");
    };
    assert_eq!(refusal.kind, RefusalKind::Corrupt);
    let caller = Mutex::new(caller);
    eventually(async || {
        let answers = caller.lock().await.operations(vec![get("k")]).await;
        answers == [Answer::Found(record.clone())]
    })
    .await;
}
