//! `strong` buckets on real node processes.

use annulet::{
    Bucket, Client, Committed, Error, ErrorKind, Level, Outcome, ReadOptions, Resolved, Ttl,
    WriteOptions,
};
use annulet_tests::cluster::calls::{read_at, until, write_at};
use annulet_tests::cluster::counting::{Counted, number};
use annulet_tests::cluster::{Cluster, Options};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

const STALE: ReadOptions = ReadOptions {
    level: None,
    timeout: None,
    stale: true,
};

/// A timeout that is long enough for many writers that contend for one key.
const PATIENT: WriteOptions = WriteOptions {
    level: None,
    ttl: Ttl::Bucket,
    timeout: Some(Duration::from_secs(60)),
    keep_ttl: false,
    context: None,
};

async fn value(bucket: &Bucket, key: &str) -> Option<Bytes> {
    let entry = bucket.get(key).await.unwrap();
    entry.map(|entry| entry.value)
}

/// Reads the counter. An absent key counts as 0.
async fn sum(bucket: &Bucket, key: &str) -> u64 {
    value(bucket, key).await.map_or(0, |value| number(&value))
}

/// Increments the counter, and records each value that it reads. Returns the last value that it
/// tried to write, and the new version or the error.
async fn add(bucket: &Bucket, key: &str, counted: &mut Counted) -> (u64, Result<String, Error>) {
    let mut next = 0;
    let added = async {
        let mut update = bucket.begin_update(key, &PATIENT).await?;
        loop {
            next = 1;
            if let Some(entry) = update.value().await? {
                let found = number(&entry.value);
                counted.see(found, &entry.version);
                next = found + 1;
            }
            let committed = update.commit(Some(next.to_string().into())).await?;
            if let Committed::Done(written) = committed {
                return Ok(written.expect("the commit wrote a value").version);
            }
        }
    };
    let added = added.await;
    (next, added)
}

/// Increments `times` times. An unknown outcome is resolved, and retried if it was not applied.
async fn increment(bucket: &Bucket, key: &str, times: usize) -> Counted {
    let mut counted = Counted::default();
    let mut left = times;
    while left > 0 {
        let (next, added) = add(bucket, key, &mut counted).await;
        let error = match added {
            Ok(version) => {
                counted.record_done(next, &version);
                left -= 1;
                continue;
            }
            Err(error) => error,
        };
        let Some(op) = error.op_id().copied() else {
            assert_eq!(error.outcome(), Some(Outcome::NotApplied), "{error}");
            continue;
        };
        match bucket.resolve(key, &op).await.unwrap() {
            Resolved::Applied { version } => counted.record_done(next, &version),
            Resolved::NotApplied => continue,
            // More than 32 other writes have happened since.
            Resolved::Forgotten => counted.record_unknown(next),
        }
        left -= 1;
    }
    counted
}

/// Checks that the counter matches the recorded increments, and returns its value.
async fn expect_sum(bucket: &Bucket, key: &str, counted: impl IntoIterator<Item = Counted>) -> u64 {
    let mut all = Counted::default();
    for one in counted {
        all.join(one);
    }
    let entry = bucket
        .get(key)
        .await
        .unwrap()
        .expect("the counter is absent");
    all.expect_sum(&entry.value, &entry.version);
    number(&entry.value)
}

async fn clients(cluster: &Cluster, count: usize) -> Vec<Client> {
    let mut clients = Vec::new();
    for _ in 0..count {
        clients.push(cluster.client().await);
    }
    clients
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditional_writes_enforce_their_conditions() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("strong");
    assert_eq!(value(&bucket, "k").await, None);
    let first = bucket.put_if_absent("k", "1").await.unwrap();
    let error = bucket.put_if_absent("k", "2").await.unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome(), error.is_retryable()),
        (ErrorKind::Conflict, Some(Outcome::NotApplied), false)
    );
    let entry = bucket.get("k").await.unwrap().unwrap();
    assert_eq!((entry.value, &entry.version), ("1".into(), &first.version));
    let second = bucket
        .put_if_version("k", "2", &first.version)
        .await
        .unwrap();
    // Another client sees the write at once, and the first version is now stale.
    let other = cluster.client().await;
    let theirs = other.bucket("strong");
    assert_eq!(value(&theirs, "k").await, Some("2".into()));
    assert!(theirs.exists("k").await.unwrap());
    let stale = theirs.put_if_version("k", "3", &first.version).await;
    assert_eq!(stale.unwrap_err().kind(), ErrorKind::Conflict);
    let stale = theirs.delete_if_version("k", &first.version).await;
    assert_eq!(stale.unwrap_err().kind(), ErrorKind::Conflict);
    let deleted = theirs.delete_if_version("k", &second.version).await;
    let deleted = deleted.unwrap();
    assert_eq!(value(&bucket, "k").await, None);
    assert!(!bucket.exists("k").await.unwrap());
    let again = bucket.put_if_absent("k", "4").await.unwrap();
    // A key's versions sort as text in the order of their writes.
    let versions = [&first, &second, &deleted, &again].map(|written| &written.version);
    assert!(versions.is_sorted_by(|a, b| a < b), "{versions:?}");
    // Any single replica may still be behind.
    until("a stale read returns the write", async || {
        let read = bucket.get_with("k", &STALE).await.unwrap();
        read.is_some_and(|entry| entry.value == "4")
    })
    .await;
    let garbage = bucket.put_if_version("k", "5", "not a version").await;
    assert_eq!(garbage.unwrap_err().kind(), ErrorKind::InvalidInput);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_and_batches_round_trip() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("strong");
    let long = Bytes::from(vec![7; 300_000]);
    let put = bucket.put("long", long.clone()).await.unwrap();
    let other = cluster.client().await;
    let theirs = other.bucket("strong");
    assert_eq!(value(&theirs, "long").await, Some(long.clone()));
    assert!(theirs.exists("long").await.unwrap());
    let failed = theirs.put_if_absent("long", "short").await;
    assert_eq!(failed.unwrap_err().kind(), ErrorKind::Conflict);
    assert_eq!(value(&bucket, "long").await, Some(long));
    bucket
        .put_if_version("long", "short", &put.version)
        .await
        .unwrap();
    assert_eq!(value(&theirs, "long").await, Some("short".into()));
    let keys: Vec<_> = (0..200).map(|n| Bytes::from(format!("key {n}"))).collect();
    let entries = keys.iter().map(|key| (key.clone(), key.clone()));
    for put in bucket.multi_put(entries).await {
        put.unwrap();
    }
    for (key, got) in keys.iter().zip(theirs.multi_get(keys.clone()).await) {
        assert_eq!(got.unwrap().map(|entry| entry.value).as_ref(), Some(key));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_increment_of_32_clients_is_lost() {
    const CLIENTS: usize = 32;
    const EACH: usize = 5;
    let cluster = Cluster::start(3).await;
    let clients = clients(&cluster, CLIENTS).await;
    let mut tasks = JoinSet::new();
    for client in &clients {
        let bucket = client.bucket("strong");
        tasks.spawn(async move { increment(&bucket, "n", EACH).await });
    }
    let counted = tasks.join_all().await;
    let bucket = clients[0].bucket("strong");
    expect_sum(&bucket, "n", counted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_updates_from_one_client_rarely_retry() {
    const UPDATES: usize = 64;
    let cluster = Cluster::start(3).await;
    let bucket = cluster.client().await.bucket("strong");
    let tries = Arc::new(AtomicUsize::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..UPDATES {
        let bucket = bucket.clone();
        let tries = Arc::clone(&tries);
        tasks.spawn(async move {
            let next = |value: Option<&Bytes>| {
                tries.fetch_add(1, Ordering::Relaxed);
                Some(
                    (value.map_or(0, |value| number(value)) + 1)
                        .to_string()
                        .into(),
                )
            };
            bucket.update_with("n", next, &PATIENT).await.unwrap();
        });
    }
    tasks.join_all().await;
    assert_eq!(sum(&bucket, "n").await, UPDATES as u64);
    // Unserialized, they would read the same value and retry about once per two pairs of updates.
    let tries = tries.load(Ordering::Relaxed);
    assert!(tries < 2 * UPDATES, "{tries} tries");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_increment_is_lost_while_nodes_are_killed_and_paused() {
    const CLIENTS: usize = 8;
    const EACH: usize = 25;
    let mut cluster = Cluster::start(3).await;
    let clients = clients(&cluster, CLIENTS).await;
    let mut tasks = JoinSet::new();
    for (index, client) in clients.iter().enumerate() {
        let bucket = client.bucket("strong");
        let key = format!("n{}", index % 2);
        tasks.spawn(async move { (key.clone(), increment(&bucket, &key, EACH).await) });
    }
    let watcher = clients[0].bucket("strong");
    let reaches = async |least: u64| {
        until("the sums grow", async || sum(&watcher, "n0").await >= least).await;
    };
    reaches(10).await;
    cluster.kill(1);
    reaches(25).await;
    cluster.restart(1).await;
    reaches(40).await;
    cluster.signal(0, "STOP");
    reaches(55).await;
    cluster.signal(0, "CONT");
    cluster.kill(2);
    reaches(70).await;
    cluster.restart(2).await;
    let (first, second): (Vec<_>, Vec<_>) = tasks
        .join_all()
        .await
        .into_iter()
        .partition(|(key, _)| key == "n0");
    let mut sums = Vec::new();
    for (key, counted) in [("n0", first), ("n1", second)] {
        let counted = counted.into_iter().map(|(_, counted)| counted);
        sums.push(expect_sum(&watcher, key, counted).await);
    }
    // Kill all nodes at once, to show that the writes were on disk.
    for node in 0..3 {
        cluster.kill(node);
    }
    for node in 0..3 {
        cluster.restart(node).await;
    }
    assert_eq!(sum(&watcher, "n0").await, sums[0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn options_of_another_bucket_mode_are_rejected_as_invalid() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let strong = client.bucket("strong");
    let lww = client.bucket("default");
    let invalid = |error: annulet::Error, what: &str| {
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{what}: {error}");
        error.outcome()
    };
    let not_applied = Some(Outcome::NotApplied);
    let put = strong.put_with("k", "v", &write_at(Level::One)).await;
    assert_eq!(invalid(put.unwrap_err(), "a level"), not_applied);
    let delete = strong.delete_with("k", &write_at(Level::All)).await;
    assert_eq!(invalid(delete.unwrap_err(), "a level"), not_applied);
    let get = strong.get_with("k", &read_at(Level::One)).await;
    invalid(get.unwrap_err(), "a level");
    let get = lww.get_with("k", &STALE).await;
    invalid(get.unwrap_err(), "stale");
    let put = lww.put_if_absent("k", "v").await;
    assert_eq!(invalid(put.unwrap_err(), "absent"), not_applied);
    let version = strong.put("k", "v").await.unwrap().version;
    let put = lww.put_if_version("k", "v", &version).await;
    assert_eq!(invalid(put.unwrap_err(), "a version"), not_applied);
    let delete = lww.delete_if_version("k", &version).await;
    assert_eq!(invalid(delete.unwrap_err(), "a version"), not_applied);
    let update = lww.update("k", |_| None).await;
    invalid(update.unwrap_err(), "an update");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_expire_and_are_touched() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("strong");
    let ttl = |ms| WriteOptions {
        ttl: Ttl::After(Duration::from_millis(ms)),
        ..WriteOptions::default()
    };
    let put = bucket.put_with("k", "v", &ttl(600_000)).await.unwrap();
    let touched = bucket.touch_with("k", &ttl(300_000)).await.unwrap();
    assert_eq!(touched.map(|touched| touched.version), Some(put.version));
    let entry = bucket.get("k").await.unwrap().unwrap();
    assert!(entry.expires_at_ms.is_some());
    bucket.touch_with("k", &ttl(500)).await.unwrap().unwrap();
    until("the key expires", async || {
        value(&bucket, "k").await.is_none()
    })
    .await;
    assert_eq!(bucket.touch_with("k", &ttl(1_000)).await.unwrap(), None);
    let other = cluster.client().await;
    let again = other
        .bucket("strong")
        .put_if_absent("k", "w")
        .await
        .unwrap();
    assert!(
        again.version > entry.version,
        "the version must rise after expiry"
    );
    assert_eq!(value(&bucket, "k").await, Some("w".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_ttl_applies_unless_the_write_overrides_it() {
    const LEASES: &str = r#"
[[bucket]]
number = 7
name = "leases"
mode = "strong"
ttl_ms = 500
"#;
    let mut cluster = Cluster::prepared(Options::servers(1));
    cluster.write_cluster_file(1, LEASES);
    cluster.start_all().await;
    let client = cluster.client().await;
    let bucket = client.bucket("leases");
    let for_good = WriteOptions {
        ttl: Ttl::Never,
        ..WriteOptions::default()
    };
    bucket.put_with("kept", "v", &for_good).await.unwrap();
    bucket.put("k", "v").await.unwrap();
    until("the key expires", async || {
        value(&bucket, "k").await.is_none()
    })
    .await;
    assert_eq!(value(&bucket, "kept").await, Some("v".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_of_unknown_outcome_is_resolved() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("strong");
    let old = bucket.put("k", "old").await.unwrap().version;
    for node in [1, 2] {
        cluster.signal(node, "STOP");
    }
    let quick = WriteOptions {
        timeout: Some(Duration::from_millis(500)),
        ..WriteOptions::default()
    };
    // The first write reserved a ballot, so this one skips prepare and sends an accept.
    let written = bucket.put_if_version_with("k", "new", &old, &quick).await;
    let error = written.unwrap_err();
    assert_eq!(error.outcome(), Some(Outcome::Unknown), "{error}");
    let op = *error.op_id().unwrap();
    for node in [1, 2] {
        cluster.kill(node);
        cluster.restart(node).await;
    }
    let kept: annulet::OpId = op.to_string().parse().unwrap();
    let other = cluster.client().await;
    let theirs = other.bucket("strong");
    let resolved = theirs.resolve("k", &kept).await.unwrap();
    let now = value(&theirs, "k").await;
    match &resolved {
        Resolved::Applied { .. } => assert_eq!(now, Some("new".into())),
        Resolved::NotApplied => assert_eq!(now, Some("old".into())),
        Resolved::Forgotten => panic!("forgotten although no other write followed"),
    }
    assert_eq!(
        bucket.resolve("k", &op).await.unwrap(),
        resolved,
        "the resolution must be final"
    );
}
