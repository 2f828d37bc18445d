//! Power cuts and slow disks.

use crate::torn::until_says;
use annulet::admin::BucketSpec;
use annulet::{Bucket, ErrorKind, Level};
use annulet_tests::cluster::calls::{until, write_at};
use annulet_tests::cluster::power::Cut;
use annulet_tests::cluster::relay::Passage;
use annulet_tests::cluster::wire::metric_of;
use annulet_tests::cluster::{Cluster, Options, annulet, wal};
use bytes::Bytes;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use std::sync::{Arc, Mutex};
use tokio::task::JoinSet;

const PAGE: Bytes = Bytes::from_static(&[b'p'; 6_000]);

/// Three nodes with simulated disks, and a cache bucket.
async fn start(options: Options) -> (Cluster, Bucket) {
    let mut cluster = Cluster::prepared(options);
    cluster.simulate_disks();
    cluster.start_all().await;
    let admin = cluster.admin().await;
    let spec = BucketSpec::cache(1 << 30);
    admin.create_bucket_with("cache", &spec).await.unwrap();
    (cluster, admin.bucket("cache"))
}

/// Runs a full repair, which scans every range, and checks that all fingerprints were correct.
/// Returns the number of ranges that have had none since the nodes started.
pub(crate) async fn verify_fingerprints(cluster: &Cluster) -> f64 {
    let profile = cluster.directory().join("admin.toml");
    cluster.admin_profile().save(&profile).unwrap();
    let profile = profile.to_str().unwrap();
    annulet(&["cluster", "repair", "--wait", "--profile", profile]);
    let mut indexed = 0.0;
    for node in 0..3 {
        let mismatches = metric_of(cluster, node, "annulet_fingerprint_mismatches_total").await;
        assert_eq!(mismatches, 0.0, "node {node}");
        indexed += metric_of(cluster, node, "annulet_indexed_ranges_total").await;
    }
    indexed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_every_node_restarts_after_any_power_cut_and_keeps_its_durable_writes() {
    let (mut cluster, _) = start(Options {
        // The log is rotated every few hundred puts.
        settings: "write_buffer_bytes = 4194304".into(),
        ..Options::servers(3)
    })
    .await;
    assert!(verify_fingerprints(&cluster).await > 0.0);
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut unsynced = 0;
    let cuts = [Cut::Reordered, Cut::Lost, Cut::Reordered, Cut::Torn];
    for (round, cut) in cuts.into_iter().cycle().take(12).enumerate() {
        let client = cluster.client().await;
        let mut writers = JoinSet::new();
        let acknowledged = Arc::new(Mutex::new(Vec::new()));
        let names = ["default", "strong"].into_iter().chain(["cache"; 12]);
        for (writer, name) in names.enumerate() {
            let bucket = client.bucket(name);
            let acknowledged = Arc::clone(&acknowledged);
            writers.spawn(async move {
                for key in (0..).map(|number| format!("{round}.{writer}.{number}")) {
                    if bucket.put(&key, PAGE).await.is_ok() {
                        acknowledged.lock().unwrap().push((name, key));
                    }
                }
            });
        }
        until("writes", async || acknowledged.lock().unwrap().len() > 500).await;
        (0..3).for_each(|node| cluster.hold_syncs(node));
        until("syncs", async || {
            (0..3).all(|node| cluster.is_sync_held(node))
        })
        .await;
        (0..3).for_each(|node| cluster.kill(node));
        writers.shutdown().await;
        drop(client);
        for node in 0..3 {
            unsynced += cluster.cut_power(node, cut, &mut random);
            cluster.restart(node).await;
        }
        for node in 0..3 {
            until_says(&cluster, node, "ready\n").await;
        }
        assert_eq!(verify_fingerprints(&cluster).await, 0.0, "{cut:?}");
        let client = cluster.client().await;
        let acknowledged = std::mem::take(&mut *acknowledged.lock().unwrap());
        for (name, key) in acknowledged
            .into_iter()
            .filter(|(name, _)| *name != "cache")
        {
            let entry = client.bucket(name).get(&key).await.unwrap();
            assert!(entry.is_some_and(|one| one.value == PAGE), "{cut:?}: {key}");
        }
    }
    assert!(unsynced > 36 * PAGE.len() / 2, "{unsynced}");
    assert!((0..3).all(|node| cluster.log(node).contains("dropping the torn tail")));
}

/// Nodes 1 and 2 acknowledge an overwrite and a delete. Node 1 then loses both, and node 2 stays
/// down, so only the old values are left.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_answers_beside_a_blocked_recovery_and_never_with_a_replaced_value() {
    let (mut cluster, cache) = start(Options {
        relays: true,
        ..Options::servers(3)
    })
    .await;
    let keys = ["overwritten", "deleted"];
    for key in keys {
        let written = cache.put_with(key, "old", &write_at(Level::All)).await;
        written.unwrap();
    }
    assert!(cluster.stop(0));
    let client = cluster.client().await;
    // This sync makes the old values durable on node 1.
    client.bucket("default").put("k", "v").await.unwrap();
    let before = std::fs::read(wal::newest(&cluster.data(1))).unwrap();
    client.bucket("cache").put(keys[0], "new").await.unwrap();
    client.bucket("cache").delete(keys[1]).await.unwrap();
    client.close().await;
    cluster.kill(1);
    cluster.kill(2);
    std::fs::write(wal::newest(&cluster.data(1)), before).unwrap();
    for node in [0, 1] {
        cluster.restart(node).await;
    }
    until_says(&cluster, 1, "ready, recovering").await;
    until_says(&cluster, 0, "ready").await;
    for passage in [Passage::Refused, Passage::Cut] {
        cluster.relay(2).set(passage);
        let client = cluster.client().await;
        let cache = client.bucket("cache");
        let since = format!("{passage:?}");
        cache.put(&since, "v").await.unwrap();
        assert_eq!(cache.get(&since).await.unwrap().unwrap().value, "v");
        assert_eq!(cache.get(keys[0]).await, Ok(None));
        let found = cache.multi_get(keys.map(Bytes::from)).await;
        assert_eq!(found, [Ok(None), Ok(None)]);
        let error = client.bucket("async").get("k").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(error.message().contains("is recovering"), "{error}");
    }
    cluster.kill(1);
    wal::append_torn_record(&cluster.data(1));
    cluster.restart(1).await;
    until_says(&cluster, 1, "recovering").await;
    assert_eq!(cache.get(keys[0]).await, Ok(None), "after a torn tail");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_disk_shows_in_the_status_the_log_and_the_metrics() {
    let (cluster, cache) = start(Options::servers(3)).await;
    let is_reported = |args: &[&str]| {
        let (code, text) = cluster.status(args);
        code == Some(1) && text.contains("slow disk")
    };
    cluster.hold_syncs(2);
    cache.put("k", "v").await.unwrap();
    until("the log", async || cluster.log(2).contains("slow disk")).await;
    assert!(is_reported(&[]) && is_reported(&["--summary"]));
    assert_eq!(metric_of(&cluster, 2, "annulet_disk_slow").await, 1.0);
    cluster.release_syncs(2);
    until("the report ends", async || {
        cache.put("k", "v").await.unwrap();
        cluster.log(2).contains("fast again") && !is_reported(&[])
    })
    .await;
}
