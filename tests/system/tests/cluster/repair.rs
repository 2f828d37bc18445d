//! Anti-entropy between real nodes, with no hints and no read repair.

use annulet::{BucketOptions, Client, Level, Mode, ReadOptions, WriteOptions};
use annulet_tests::cluster::calls::{read_at, until, until_within};
use annulet_tests::cluster::{Cluster, Options, TIMEOUT, wire};
use bytes::Bytes;
use std::time::Duration;

fn keys(count: usize) -> impl Iterator<Item = Bytes> {
    (0..count).map(|number| format!("k{number}").into())
}

/// Options for thousands of writes at once.
fn patient(level: Option<Level>) -> WriteOptions {
    WriteOptions {
        timeout: Some(TIMEOUT),
        level,
        ..WriteOptions::default()
    }
}

async fn start_without_hints() -> Cluster {
    let options = Options {
        limits: "hint_bytes = 0".into(),
        ..Options::servers(3)
    };
    Cluster::start_with(options).await
}

/// Waits until a restarted node has everything that the other two hold.
async fn until_compared(cluster: &Cluster, node: usize) {
    until_within(Duration::from_secs(60), "a comparison", async || {
        let lags = wire::repair_report(cluster, node).await.lags;
        lags.iter().filter(|lag| lag.compared).count() == 2
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_missed_writes_gets_them_in_every_mode() {
    let mut cluster = start_without_hints().await;
    let admin = cluster.admin().await;
    let siblings = BucketOptions::new(Mode::Siblings);
    admin.create_bucket("carts", &siblings).await.unwrap();
    let counts = [("default", 5_000), ("carts", 100), ("strong", 100)];
    for (name, _) in counts {
        admin.bucket(name).put("deleted", "v").await.unwrap();
    }
    admin.close().await;
    assert!(cluster.stop(2));
    // The writer's retries stop with its runtime, or they would reach the restarted node.
    let profile = cluster.profile();
    let write = async move {
        let client = Client::connect(profile).await.unwrap();
        for (name, count) in counts {
            let bucket = client.bucket(name);
            let rows = keys(count).zip(keys(count));
            for written in bucket.multi_put_with(rows, &patient(None)).await {
                written.unwrap();
            }
            bucket.delete("deleted").await.unwrap();
        }
    };
    let writer = move || tokio::runtime::Runtime::new().unwrap().block_on(write);
    tokio::task::spawn_blocking(writer).await.unwrap();
    until("repair lag is reported", async || {
        wire::metric_of(&cluster, 0, "annulet_repair_lag_seconds").await >= 1.0
    })
    .await;

    cluster.restart(2).await;
    until_compared(&cluster, 2).await;
    let repaired = wire::metric_of(&cluster, 2, "annulet_repair_records_total").await;
    assert!(repaired >= 5_100.0, "{repaired}");
    cluster.kill(0);
    cluster.kill(1);
    let alone = cluster.client().await;
    for (name, count) in counts {
        let stale = ReadOptions {
            stale: true,
            ..ReadOptions::default()
        };
        let options = match name {
            "strong" => stale,
            _ => read_at(Level::One),
        };
        let bucket = alone.bucket(name);
        for key in keys(count) {
            let entry = bucket.get_with(&key, &options).await.unwrap();
            assert_eq!(entry.map(|entry| entry.value), Some(key), "{name}");
        }
        let deleted = bucket.get_with("deleted", &options).await.unwrap();
        assert_eq!(deleted, None, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_replicas_exchange_no_records_after_a_clean_restart() {
    let mut cluster = start_without_hints().await;
    let client = cluster.client().await;
    let all = patient(Some(Level::All));
    let rows = keys(5_000).zip(keys(5_000));
    for written in client.bucket("default").multi_put_with(rows, &all).await {
        written.unwrap();
    }
    assert!(cluster.stop(2));
    cluster.restart(2).await;
    until_compared(&cluster, 2).await;
    let metric = async |name| wire::metric_of(&cluster, 2, name).await;
    assert_eq!(metric("annulet_repair_records_total").await, 0.0);
    let shares = wire::repair_report(&cluster, 2).await.buckets;
    let share = shares.iter().find(|share| share.bucket == 1).unwrap();
    assert_eq!(share.keys, 5_000);
}
