//! A differential backup stays small and exact, whatever maintenance has done since its base, and
//! a restore checks the cluster's feature level.

use super::members::until_balanced;
use annulet::admin::{BucketSpec, MovePhase};
use annulet::{Bucket, BucketOptions, Client, Mode, ScanOptions, Ttl};
use annulet_tests::cluster::calls::{MOVES, until, until_within};
use annulet_tests::cluster::{Cluster, Options, wire};
use bytes::Bytes;
use futures_util::TryStreamExt;
use serde_json::Value;
use std::ops::Range;
use std::time::Duration;

const MODES: [Mode; 3] = [Mode::Lww, Mode::Siblings, Mode::Strong];
const KEYS: usize = 400;

async fn put(bucket: &Bucket, numbers: Range<usize>, value: &[u8]) {
    let rows = numbers.map(|number| (format!("k{number}").into(), value.to_vec().into()));
    for written in bucket.multi_put(rows).await {
        written.unwrap();
    }
}

type Row = (Bytes, Option<Bytes>, Vec<(Bytes, Option<u64>)>);

async fn rows(client: &Client, bucket: &str) -> Vec<Row> {
    let scan = client.bucket(bucket).scan(ScanOptions::default()).unwrap();
    let rows = scan.into_stream().map_ok(|entry| {
        let siblings = entry.siblings_with_expiry();
        let mut siblings: Vec<_> = siblings.map(|(value, end)| (value.clone(), end)).collect();
        siblings.sort();
        (entry.key, entry.value, siblings)
    });
    let mut rows: Vec<_> = rows.try_collect().await.unwrap();
    rows.sort();
    rows
}

/// Takes a differential backup, and compares its restore with the source. In each mode, it must
/// have saved `changed` keys itself.
async fn check(cluster: &Cluster, name: &str, changed: u64) {
    let [full, path] = ["full", name].map(|name| cluster.directory().join(name));
    let manifest = path.join("manifest.json");
    let (full, path) = (full.display(), path.display());
    let buckets = "--bucket b-lww --bucket b-siblings --bucket b-strong --bucket cache";
    cluster.run(&format!("backup {path} --base {full} {buckets}"));
    let manifest: Value = serde_json::from_slice(&std::fs::read(manifest).unwrap()).unwrap();
    let admin = cluster.admin().await;
    for saved in manifest["contents"]["buckets"].as_array().unwrap() {
        let bucket = saved["policy"]["name"].as_str().unwrap();
        let chunks = saved["chunks"].as_array().unwrap().iter();
        let own = chunks.filter(|chunk| chunk["kept"].is_null());
        let own: u64 = own.map(|chunk| chunk["keys"].as_u64().unwrap()).sum();
        assert!(
            own == changed || bucket == "cache",
            "{own} keys of {bucket} in {name}"
        );
        let copy = format!("{bucket}-{name}");
        // The copy of the cache must not evict.
        admin
            .create_bucket(
                &copy,
                &BucketOptions::new(saved["policy"]["mode"].as_str().unwrap().parse().unwrap()),
            )
            .await
            .unwrap();
        admin.bucket(&copy).put("k-extra", "v").await.unwrap();
        cluster.run(&format!(
            "restore {path} --bucket {bucket} --as {copy} --overwrite"
        ));
        admin.bucket(&copy).delete("k-extra").await.unwrap();
        assert!(
            rows(&admin, bucket).await == rows(&admin, &copy).await,
            "{copy} differs"
        );
        admin.delete_bucket(&copy).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_without_key_groups_refuses_their_restore_before_anything_is_written() {
    let source = Cluster::start(1).await;
    let admin = source.admin().await;
    let spec = BucketSpec {
        group_by: Some('/'),
        ..BucketSpec::new(Mode::Lww)
    };
    let plain = BucketOptions::new(Mode::Lww);
    admin.create_bucket("flat", &plain).await.unwrap();
    admin.create_bucket_with("chats", &spec).await.unwrap();
    put(&admin.bucket("flat"), 0..10, b"v").await;
    source.run("backup saved --bucket flat --bucket chats");
    let restore = format!("restore {}", source.directory().join("saved").display());

    let mut target = Cluster::prepared(Options::servers(1));
    let path = target.directory().join("cluster.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, format!("feature_level_max = 5\n{text}")).unwrap();
    target.start_all().await;
    let admin = target.admin().await;
    let before = admin.buckets().await.unwrap();
    let (code, text) = target.cli(&restore);
    assert_eq!(code, Some(2), "{text}");
    assert!(text.contains("require feature level 6"), "{text}");
    assert!(text.contains("--exclude-bucket chats"), "{text}");
    assert_eq!(admin.buckets().await.unwrap(), before);
    target.run(&format!("{restore} --exclude-bucket chats"));
    assert_eq!(rows(&admin, "flat").await.len(), 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_differential_backup_is_exact_beside_maintenance() {
    let options = Options {
        limits: "repair_ms = 500".into(),
        ..Options::servers(3)
    };
    let mut cluster = Cluster::start_with(options).await;
    let admin = cluster.admin().await;
    let buckets = MODES.map(|mode| admin.bucket(format!("b-{mode}")));
    for (bucket, mode) in buckets.iter().zip(MODES) {
        let (options, grace) = (BucketOptions::new(mode), Duration::from_secs(10));
        let created = admin.create_bucket_with_grace(bucket.name(), &options, grace);
        created.await.unwrap();
        put(bucket, 0..KEYS, b"first").await;
    }
    cluster.run("bucket create cache --mode lww");
    put(&admin.bucket("cache"), 0..KEYS, &[7; 10_000]).await;
    let full = cluster.directory().join("full");
    cluster.run(&format!("backup {}", full.display()));

    // Deletes, purging, `touch` and eviction.
    cluster.run("bucket set cache --max-bytes 2MiB --evict");
    for bucket in &buckets {
        for number in 0..50 {
            bucket.delete(format!("k{number}")).await.unwrap();
        }
        let ttl = Ttl::After(Duration::from_secs(86_400));
        if bucket.name() == "b-siblings" {
            bucket.put("k50", "sibling").await.unwrap();
        } else {
            bucket.touch("k50", ttl).await.unwrap();
        }
    }
    for node in 0..3 {
        let purged =
            async || wire::metric_of(&cluster, node, "annulet_purged_records_total").await >= 150.0;
        until_within(MOVES, "the purge", purged).await;
    }
    until_within(MOVES, "the eviction", async || {
        rows(&admin, "cache").await.len() < KEYS * 3 / 4
    })
    .await;
    cluster.run("bucket set cache --max-bytes 1GiB");
    until("the replicas agree on the evictions", async || {
        cluster.status(&["--wait"]).0 == Some(0)
    })
    .await;
    for bucket in &buckets {
        put(bucket, 0..1, b"first").await;
    }
    check(&cluster, "purged", 2).await;

    // A replica misses writes, and gets them as hints after a backup.
    cluster.kill(2);
    for bucket in &buckets {
        put(bucket, 60..63, b"second").await;
        bucket.delete("k63").await.unwrap();
    }
    check(&cluster, "down", 5).await;
    cluster.restart(2).await;
    check(&cluster, "hinted", 5).await;

    cluster.join(0, 1).await;
    check(&cluster, "joining", 5).await;
    until_balanced(&admin, 4).await;
    for (bucket, mode) in buckets.iter().zip(MODES) {
        let name = bucket.name();
        cluster.run(&format!("bucket move {name} --replicas 2 --no-wait"));
        check(&cluster, &format!("moving-{mode}"), 5).await;
        until_within(MOVES, "the move", async || {
            let status = admin.bucket_move_status(name).await;
            status.is_ok_and(|status| status.phase == MovePhase::Done)
        })
        .await;
    }
    check(&cluster, "moved", 5).await;
}
