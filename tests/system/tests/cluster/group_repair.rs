//! Anti-entropy of a large key group on real nodes, with no hints.

use annulet::admin::BucketSpec;
use annulet::{Bucket, Client, Level, Mode, WriteOptions};
use annulet_tests::cluster::calls::{read_at, until_within};
use annulet_tests::cluster::{Cluster, Options, TIMEOUT, wire};
use bytes::Bytes;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

const RECORDS: usize = 200_000;
const VALUE: &[u8] = &[7; 1_000];
/// At least two passes of each node.
const APPENDING: Duration = Duration::from_secs(12);
const PATIENCE: Duration = Duration::from_secs(300);

fn key(number: usize) -> Bytes {
    format!("log/{number:07}").into()
}

fn patient(level: Level) -> WriteOptions {
    WriteOptions {
        timeout: Some(TIMEOUT),
        level: Some(level),
        ..WriteOptions::default()
    }
}

async fn metric(cluster: &Cluster, node: usize, name: &str) -> usize {
    wire::metric_of(cluster, node, name).await as usize
}

async fn read_bytes(cluster: &Cluster) -> usize {
    let mut bytes = 0;
    for node in 0..3 {
        bytes += metric(cluster, node, "annulet_repair_read_bytes_total").await;
    }
    bytes
}

/// Appends from two writers for `APPENDING`, and returns the bytes that repair has read in each
/// second, on all nodes together.
#[allow(clippy::disallowed_methods)] // The limit is a rate, and passes follow real time.
async fn reads_beside_appends(cluster: &Cluster, bucket: &Bucket, next: &AtomicUsize) -> usize {
    let began = Instant::now();
    let before = read_bytes(cluster).await;
    let options = patient(Level::Quorum);
    let append = async || {
        while began.elapsed() < APPENDING {
            let key = key(next.fetch_add(1, Ordering::Relaxed));
            bucket.put_with(key, VALUE, &options).await.unwrap();
        }
    };
    tokio::join!(append(), append());
    let read = (read_bytes(cluster).await - before) / began.elapsed().as_secs() as usize;
    println!("repair read {read} bytes a second, up to key {next:?}");
    read
}

/// A first round may pay for building the blocks, so either of two has to be cheap.
async fn append_cheaply(cluster: &Cluster, bucket: &Bucket, next: &AtomicUsize) {
    let is_cheap = async || reads_beside_appends(cluster, bucket, next).await <= 1_000_000;
    assert!(is_cheap().await || is_cheap().await);
}

/// Changes keys in the middle of the group while node 2 is down.
async fn miss_writes(cluster: &mut Cluster) {
    assert!(cluster.stop(2));
    // The writer's retries stop with its runtime, or they would reach the restarted node.
    let profile = cluster.profile();
    let write = async move {
        let client = Client::connect(profile).await.unwrap();
        let bucket = client.bucket("chats");
        bucket.put(key(RECORDS / 2), "missed").await.unwrap();
        bucket.delete(key(RECORDS / 3)).await.unwrap();
    };
    let writer = move || tokio::runtime::Runtime::new().unwrap().block_on(write);
    tokio::task::spawn_blocking(writer).await.unwrap();
    cluster.restart(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_large_group_is_repaired_and_purged_without_being_read_for_each_append() {
    let options = Options {
        limits: "hint_bytes = 0".into(),
        ..Options::servers(3)
    };
    let mut cluster = Cluster::start_with(options).await;
    let admin = cluster.admin().await;
    let spec = BucketSpec {
        group_by: Some('/'),
        grace: Some(Duration::from_secs(10)),
        ..BucketSpec::new(Mode::Lww)
    };
    admin.create_bucket_with("chats", &spec).await.unwrap();
    let bucket = admin.bucket("chats");
    for first in (0..RECORDS).step_by(1_000) {
        let rows = (first..first + 1_000).map(|number| (key(number), VALUE.into()));
        for written in bucket.multi_put_with(rows, &patient(Level::All)).await {
            written.unwrap();
        }
    }
    let next = AtomicUsize::new(RECORDS);
    append_cheaply(&cluster, &bucket, &next).await;
    admin.close().await;

    miss_writes(&mut cluster).await;
    for node in 0..3 {
        let is_purged = async || metric(&cluster, node, "annulet_purged_records_total").await == 1;
        until_within(PATIENCE, "the purge", is_purged).await;
    }
    assert!(metric(&cluster, 2, "annulet_repair_records_total").await >= 2);
    println!("repair has read {} bytes", read_bytes(&cluster).await);
    let client = cluster.client().await;
    append_cheaply(&cluster, &client.bucket("chats"), &next).await;

    cluster.kill(0);
    cluster.kill(1);
    let client = cluster.client().await;
    let alone = client.bucket("chats");
    let missed = Bytes::from("missed");
    for (number, expected) in [(RECORDS / 2, Some(missed)), (RECORDS / 3, None)] {
        let found = alone.get_with(key(number), &read_at(Level::One)).await;
        assert_eq!(found.unwrap().map(|entry| entry.value), expected);
    }
}
