//! A real node reclaims disk space in the background, and immediately on request.

use annulet::{Bucket, BucketOptions, ErrorKind, Mode, Ttl, WriteOptions};
use annulet_tests::cluster::calls::{until, until_within};
use annulet_tests::cluster::{Cluster, Options};
use bytes::Bytes;
use std::ops::Range;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

const VALUE_BYTES: u64 = 64 << 10;
const VALUES: u64 = 500;

/// Starts one node with [`VALUES`] large values.
async fn filled() -> (Cluster, Bucket) {
    let options = Options {
        settings: format!("write_buffer_bytes = {}", 4 << 20),
        limits: "reclaim_ms = 1000".into(),
        ..Options::servers(1)
    };
    let cluster = Cluster::start_with(options).await;
    let bucket = cluster.client().await.bucket("single");
    for number in 0..VALUES {
        bucket
            .put(key(number), value(number, VALUE_BYTES))
            .await
            .unwrap();
    }
    assert!(used(&cluster) > VALUES * VALUE_BYTES);
    (cluster, bucket)
}

fn key(number: u64) -> Bytes {
    format!("k{number}").into()
}

/// Incompressible bytes.
fn value(number: u64, bytes: u64) -> Bytes {
    let word = |word: u64| xxh3_64(&(number << 32 | word).to_be_bytes()).to_be_bytes();
    (0..bytes / 8).flat_map(word).collect()
}

/// Deletes four of every five values, so that every file keeps some.
async fn delete_most(bucket: &Bucket) {
    let keys = (0..VALUES).filter(|number| number % 5 != 0).map(key);
    for deleted in bucket.multi_delete(keys).await {
        deleted.unwrap();
    }
}

async fn check_the_rest(bucket: &Bucket, numbers: Range<u64>) {
    for number in numbers {
        let found = bucket.get(key(number)).await.unwrap();
        let expected = (number % 5 == 0).then(|| value(number, VALUE_BYTES));
        assert!(found.map(|entry| entry.value) == expected, "{number}");
    }
}

fn used(cluster: &Cluster) -> u64 {
    let files = std::fs::read_dir(cluster.data(0).join("store")).unwrap();
    let sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));
    sizes.sum()
}

#[tokio::test]
async fn a_compaction_after_delete_prefix_leaves_no_expired_value() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.admin().await;
    let secret = value(1, 256);
    let is_stored = || {
        let files = std::fs::read_dir(cluster.data(0).join("store")).unwrap();
        let mut files = files.filter_map(|file| std::fs::read(file.ok()?.path()).ok());
        files.any(|file| file.windows(16).any(|part| part == &secret[100..116]))
    };
    let brief = WriteOptions {
        ttl: Ttl::After(Duration::from_millis(200)),
        ..WriteOptions::default()
    };
    for mode in [Mode::Lww, Mode::Siblings] {
        let options = BucketOptions {
            replicas: Some(1),
            ..BucketOptions::new(mode)
        };
        let bucket = admin.bucket(format!("files-{mode}"));
        admin.create_bucket(bucket.name(), &options).await.unwrap();
        bucket.put("ada/1", "live").await.unwrap();
        let put = bucket.put_with("ada/2", secret.clone(), &brief);
        put.await.unwrap();
        assert!(is_stored(), "{mode}");
        until("expiry", async || !bucket.exists("ada/2").await.unwrap()).await;
        assert_eq!(bucket.delete_prefix("ada/").await, Ok(1));
        admin.compact(admin.view().members[0].id).await.unwrap();
        assert!(!is_stored(), "{mode}");
    }
}

#[tokio::test]
#[ignore = "long tier"]
async fn long_tier_idle_node_frees_the_space_of_deleted_large_values() {
    let (cluster, bucket) = filled().await;
    delete_most(&bucket).await;
    until_within(Duration::from_secs(90), "the space is freed", async || {
        used(&cluster) < VALUES * VALUE_BYTES / 4
    })
    .await;
    check_the_rest(&bucket, 0..VALUES).await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn long_tier_manual_compaction_frees_space_immediately() {
    let (cluster, bucket) = filled().await;
    delete_most(&bucket).await;
    let client = cluster.client().await;
    let admin = cluster.admin().await;
    let node = admin.view().members[0].id;
    let refused = client.compact(node).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unauthorized, "{refused}");
    let reply = admin.compact(node).await.unwrap();
    assert!(reply.bytes_after < VALUES * VALUE_BYTES / 4, "{reply:?}");
    assert!(used(&cluster) < VALUES * VALUE_BYTES / 4);
    check_the_rest(&bucket, 0..VALUES).await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn long_tier_sigterm_during_compactions_stops_the_node_cleanly() {
    let (mut cluster, bucket) = filled().await;
    delete_most(&bucket).await;
    let admin = cluster.admin().await;
    let node = admin.view().members[0].id;
    // The requests queue up, so one is running when the first has been answered.
    let mut requests = tokio::task::JoinSet::new();
    for _ in 0..50 {
        let admin = admin.clone();
        requests.spawn(async move { admin.compact(node).await });
    }
    requests.join_next().await.unwrap().unwrap().unwrap();
    cluster.signal(0, "TERM");
    assert!(cluster.ended(0).await.success(), "{}", cluster.log(0));
    for error in requests
        .join_all()
        .await
        .into_iter()
        .filter_map(Result::err)
    {
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    }
    cluster.restart(0).await;
    check_the_rest(&cluster.client().await.bucket("single"), 0..VALUES).await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn long_tier_deleting_a_recently_written_bucket_frees_its_space() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.admin().await;
    let bucket = admin.bucket("single");
    let small = (VALUES..8 * VALUES).map(|number| (key(number), value(number, 2_000)));
    let large = (0..VALUES / 5).map(|number| (key(number), value(number, VALUE_BYTES)));
    for written in bucket.multi_put(small.chain(large)).await {
        written.unwrap();
    }
    assert!(used(&cluster) > 10 << 20);
    admin.delete_bucket("single").await.unwrap();
    until_within(Duration::from_secs(60), "the space is freed", async || {
        used(&cluster) < 1 << 20
    })
    .await;
}
