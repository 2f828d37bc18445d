//! The near cache against real nodes.

use annulet::{
    Bucket, BucketOptions, Client, ErrorKind, Level, Mode, ReadOptions, Ttl, WriteOptions,
};
use annulet_tests::cluster::calls::{until, write_at};
use annulet_tests::cluster::relay::Passage;
use annulet_tests::cluster::{Cluster, Options, wire};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3_600);
const SECOND: Duration = Duration::from_secs(1);
const BUCKETS: [&str; 3] = ["default", "strong", "carts"];

async fn start(nodes: usize) -> (Cluster, Client) {
    let mut cluster = Cluster::prepared(Options {
        relays: true,
        // Anti-entropy must not update the replicas that a test keeps stale.
        limits: "repair_ms = 600000".into(),
        ..Options::servers(nodes)
    });
    let carts = "[[bucket]]\nnumber = 7\nname = 'carts'\nmode = 'siblings'\n";
    cluster.write_cluster_file(1, carts);
    cluster.start_all().await;
    let client = connect(&cluster).await;
    (cluster, client)
}

async fn connect(cluster: &Cluster) -> Client {
    cluster
        .client_with(|config| config.timeout = 30 * SECOND)
        .await
}

fn cached(client: &Client, name: &str) -> Bucket {
    client.bucket(name).cached(HOUR, 1 << 20).unwrap()
}

fn keys(count: usize) -> impl Iterator<Item = Bytes> {
    (0..count).map(|number| format!("key {number}").into())
}

fn within(ms: u64) -> ReadOptions {
    ReadOptions {
        timeout: Some(Duration::from_millis(ms)),
        ..ReadOptions::default()
    }
}

/// Hits, misses and reads.
fn counts(client: &Client) -> [u64; 3] {
    let all = client.statistics();
    [all.near_cache_hits, all.near_cache_misses, all.reads]
}

/// Only a hit is ready at the first poll.
fn is_hit(bucket: &Bucket, key: &str) -> bool {
    matches!(bucket.get(key).now_or_never(), Some(Ok(_)))
}

async fn warm(bucket: &Bucket, key: &str) {
    until("a hit", async || {
        bucket.get(key).await.is_ok() && is_hit(bucket, key)
    })
    .await;
}

#[tokio::test]
async fn hits_equal_reads_and_only_missing_keys_are_read() {
    let (cluster, writer) = start(1).await;
    for name in BUCKETS {
        let plain = writer.bucket(name);
        let put = plain.multi_put(keys(60).zip(keys(60))).await;
        assert!(put.iter().all(Result::is_ok));
        // A shard logs a change after it replies, and before it takes its next write.
        let deleted = plain.multi_delete(keys(200).skip(100)).await;
        assert!(deleted.iter().all(Result::is_ok));
        let expected = plain.multi_get(keys(100)).await;
        let client = connect(&cluster).await;
        let near = cached(&client, name);
        assert_eq!(near.multi_get(keys(50)).await, expected[..50]);
        assert_eq!(near.multi_get(keys(100)).await, expected);
        assert_eq!(near.clone().get("key 99").await, Ok(None));
        assert_eq!(counts(&client), [51, 100, 100], "{name}");
        let invalid = near.get_with("key 1", &within(0)).await.unwrap_err();
        assert_eq!(invalid.kind(), ErrorKind::InvalidInput);
        client.close().await;
        assert_eq!(
            near.get("key 1").await.unwrap_err().kind(),
            ErrorKind::Closed
        );
    }
    for (max_stale, max_bytes) in [(Duration::ZERO, 1_024), (25 * HOUR, 1_024), (HOUR, 1_023)] {
        let invalid = writer.bucket("default").cached(max_stale, max_bytes);
        assert_eq!(invalid.unwrap_err().kind(), ErrorKind::InvalidInput);
    }
}

#[tokio::test]
async fn concurrent_misses_share_a_read_that_outlives_its_first_caller() {
    let (_cluster, client) = start(1).await;
    let near = cached(&client, "default");
    let mut calls: Vec<_> = (0..50).map(|_| Box::pin(near.get("k"))).collect();
    assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
    drop(calls.remove(0));
    let (many, single) = tokio::join!(near.multi_get(["k".into(), "k".into()]), join_all(calls));
    assert_eq!([many, single].concat(), vec![Ok(None); 51]);
    assert_eq!(counts(&client), [0, 52, 1]);
    assert_eq!(client.statistics().cancelled, 0);
}

#[tokio::test]
async fn calls_that_share_a_read_keep_their_own_timeouts() {
    let (cluster, client) = start(1).await;
    let near = cached(&client, "default");
    let short = within(20);
    warm(&near, "connect").await;
    cluster.relay(0).delay(SECOND / 4);
    let first = tokio::join!(biased; near.get_with("a", &short), near.get("a"));
    let second = tokio::join!(biased; near.get("b"), near.get_with("b", &short));
    for (hurried, patient) in [first, (second.1, second.0)] {
        assert_eq!(hurried.unwrap_err().kind(), ErrorKind::Timeout);
        assert_eq!(patient, Ok(None));
    }
}

#[tokio::test]
async fn in_a_partition_an_entry_lasts_until_max_stale_or_its_first_expiry() {
    let (cluster, client) = start(1).await;
    let brief = client.bucket("default").cached(SECOND, 1 << 20).unwrap();
    let near = BUCKETS.map(|name| cached(&client, name));
    let expiring = WriteOptions {
        ttl: Ttl::After(2 * SECOND),
        ..WriteOptions::default()
    };
    near[2].put("k", "lasting sibling").await.unwrap();
    warm(&near[0], "lasting").await;
    until("all entries to be cached at once", async || {
        for bucket in &near {
            bucket.put_with("k", "v", &expiring).await.unwrap();
        }
        warm(&brief, "brief").await;
        for bucket in &near {
            warm(bucket, "k").await;
        }
        near.iter().all(|bucket| {
            let entry = bucket.get("k").now_or_never().and_then(Result::unwrap);
            entry.is_some_and(|entry| entry.siblings.contains(&"v".into()))
        })
    })
    .await;
    cluster.relay(0).set(Passage::Cut);
    near[0].get_with("other", &within(20)).await.unwrap_err();
    until("the expiry", async || {
        !near.iter().any(|bucket| is_hit(bucket, "k"))
    })
    .await;
    until("a failure", async || {
        brief.get_with("brief", &within(20)).await.is_err()
    })
    .await;
    assert!(is_hit(&near[0], "lasting"));
    cluster.relay(0).set(Passage::Open);
    warm(&near[0], "other").await;
}

/// Checks that a write drops the key `k` when it starts, and again when it finishes.
async fn check_write<T>(near: &Bucket, plain: &Bucket, write: impl Future<Output = T>) -> T {
    warm(near, "k").await;
    let mut write = Box::pin(write);
    assert!(write.as_mut().now_or_never().is_none());
    let hit_at_start = is_hit(near, "k");
    warm(near, "k").await;
    let result = write.await;
    assert_eq!((hit_at_start, is_hit(near, "k")), (false, false));
    assert_eq!(near.get("k").await, plain.get("k").await);
    result
}

#[tokio::test]
async fn every_kind_of_write_through_another_handle_invalidates() {
    let (_cluster, client) = start(1).await;
    for name in BUCKETS {
        let near = &cached(&client, name);
        let plain = &client.bucket(name);
        for other in [
            plain.clone(),
            cached(&client, name),
            client.session().bucket(name),
        ] {
            check_write(near, plain, other.put("k", "1")).await.unwrap();
            if name != "carts" {
                let touch = other.touch("k", Ttl::After(HOUR));
                check_write(near, plain, touch).await.unwrap();
            }
            if name == "strong" {
                check_write(near, plain, other.remove("k")).await.unwrap();
            }
            check_write(near, plain, other.delete("k")).await.unwrap();
            check_write(near, plain, other.delete_prefix("k"))
                .await
                .unwrap();
            check_write(near, plain, other.clear()).await.unwrap();
        }
        let present = async || {
            let entries = near.multi_get(keys(40)).await;
            entries.into_iter().filter_map(Result::unwrap).count()
        };
        // These puts are gathered into a batch, and race with the reads.
        tokio::join!(join_all(keys(40).map(|key| plain.put(key, "v"))), present());
        assert_eq!(present().await, 40);
        tokio::join!(plain.multi_delete(keys(40)), present());
        assert_eq!(present().await, 0);
    }
    let near = &cached(&client, "strong");
    let plain = &client.bucket("strong");
    check_write(near, plain, plain.increment("k", 1))
        .await
        .unwrap();
    check_write(near, plain, plain.put_if_absent("k", "2"))
        .await
        .unwrap_err();
    plain.update("k", |_| None).await.unwrap();
    assert_eq!(near.get("k").await, Ok(None));
    let lock = plain.lock("k", 60 * SECOND).await.unwrap();
    assert!(near.get("k").await.unwrap().is_some());
    lock.release().await.unwrap();
    assert_eq!(near.get("k").await, Ok(None));
}

#[tokio::test]
async fn a_cancelled_write_invalidates() {
    let (_cluster, client) = start(1).await;
    let near = cached(&client, "strong");
    near.put("k", "1").await.unwrap();
    // It changes nothing, so no notice can drop the entry instead.
    let mut write = Box::pin(near.put_if_absent("k", "2"));
    assert_eq!(write.as_mut().now_or_never(), None);
    warm(&near, "k").await;
    drop(write);
    assert!(!is_hit(&near, "k"));
}

#[tokio::test]
async fn own_writes_are_seen_at_one_although_two_replicas_missed_them() {
    let (mut cluster, client) = start(3).await;
    for node in 0..3 {
        until("the comparison at startup", async || {
            wire::metric_of(&cluster, node, "annulet_repair_bytes_total").await > 0.0
        })
        .await;
    }
    let one = client.bucket("default");
    let writer = cluster
        .client_with(|config| {
            config.level = Some(Level::One);
            config.timeout = 5 * SECOND;
            config.check_one_in = 0;
        })
        .await;
    let near = cached(&writer, "default");
    let plain = writer.bucket("default");
    for key in keys(5) {
        one.put_with(key, "old", &write_at(Level::All))
            .await
            .unwrap();
    }
    let set = |cluster: &Cluster, passages: [Passage; 3]| {
        (0..3).for_each(|n| cluster.relay(n).set(passages[n]))
    };
    set(
        &cluster,
        [Passage::Open, Passage::Refused, Passage::Refused],
    );
    let brief = WriteOptions {
        timeout: Some(SECOND),
        ttl: Ttl::After(HOUR),
        ..write_at(Level::One)
    };
    until("one replica to take the writes", async || {
        let batch = plain.multi_put_with(keys(2).zip(keys(2)), &brief).await;
        batch.iter().all(Result::is_ok)
            && plain.put_with("key 2", "new", &brief).await.is_ok()
            && plain.delete_with("key 3", &brief).await.is_ok()
            && plain.touch_with("key 4", &brief).await.is_ok()
    })
    .await;
    let expected = plain.multi_get(keys(5)).await;
    // Retries continue in the background until the writes' deadlines.
    tokio::time::sleep(SECOND).await;
    // Otherwise the node would deliver its hints.
    cluster.kill(0);
    set(&cluster, [Passage::Refused, Passage::Open, Passage::Open]);
    until("a stale read without the cache", async || {
        let entry = plain.get("key 2").await;
        entry.is_ok_and(|entry| entry.unwrap().value == "old")
    })
    .await;
    let results = near.multi_get_with(keys(5), &within(500)).await;
    assert!(results.iter().all(Result::is_err), "{results:?}");
    set(&cluster, [Passage::Open; 3]);
    cluster.restart(0).await;
    until("the writes", async || {
        near.multi_get(keys(5)).await == expected
    })
    .await;
}

#[tokio::test]
async fn sessions_locks_and_updates_bypass_the_cache() {
    use tower_sessions_core::{SessionStore, session::Id};
    let (_cluster, client) = start(1).await;
    let near = cached(&client, "strong");
    near.update("k", |_| Some("v".into())).await.unwrap();
    near.lock("lock", 60 * SECOND)
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    let session = client.session().bucket("strong").cached(HOUR, 1 << 20);
    assert!(session.unwrap().get("k").await.unwrap().is_some());
    let store = annulet::tower_sessions::Store::new(near);
    assert!(store.load(&Id::default()).await.unwrap().is_none());
    assert_eq!(counts(&client)[..2], [0, 0]);
}

#[tokio::test]
async fn a_large_value_is_revalidated_by_its_header() {
    const BYTES: usize = 256 << 10;
    let (cluster, client) = start(1).await;
    let other = connect(&cluster).await;
    for name in ["default", "strong"] {
        let plain = other.bucket(name);
        plain.put("k", vec![1; BYTES]).await.unwrap();
        let near = client.bucket(name).cached(SECOND / 1_000, 1 << 20).unwrap();
        let entry = near.get("k").await;
        let reads = counts(&client)[2];
        let bytes = cluster.relay(0).counts().bytes_back;
        while counts(&client)[2] < reads + 20 {
            assert!(near.get("k").await == entry);
        }
        // The notice of the put can arrive late, and cause one full read.
        assert!(cluster.relay(0).counts().bytes_back - bytes < 2 * BYTES as u64);
        let agrees = async || {
            while is_hit(&near, "k") {}
            near.get("k").await.unwrap() == plain.get("k").await.unwrap()
        };
        plain.touch("k", Ttl::After(HOUR)).await.unwrap();
        assert!(agrees().await);
        plain.put("k", vec![2; BYTES]).await.unwrap();
        assert!(agrees().await);
        plain.delete("k").await.unwrap();
        assert!(agrees().await);
    }
}

#[tokio::test]
async fn the_entries_of_a_deleted_bucket_are_dropped() {
    let cluster = Cluster::bootstrap().await;
    let admin = cluster.admin().await;
    let options = BucketOptions::new(Mode::Lww);
    let near = cached(&admin, "pages");
    for _ in 0..2 {
        admin.create_bucket("pages", &options).await.unwrap();
        assert_eq!(near.get("k").await, Ok(None));
        near.put("k", "v").await.unwrap();
        warm(&near, "k").await;
        admin.delete_bucket("pages").await.unwrap();
        assert!(!is_hit(&near, "k"));
    }
}

#[tokio::test]
async fn a_notice_drops_the_entry_that_another_client_changed() {
    let (cluster, client) = start(1).await;
    let other = connect(&cluster).await;
    for name in BUCKETS {
        let near = cached(&client, name);
        let plain = other.bucket(name);
        warm(&near, "k").await;
        warm(&near, "unchanged").await;
        // A write before the first poll causes no notice.
        until("a notice", async || {
            plain.delete("k").await.unwrap();
            plain.put("k", "v").await.unwrap();
            near.get("k").await.unwrap().is_some()
        })
        .await;
        assert!(is_hit(&near, "unchanged"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_bulk_changes_invalidate_their_keys_and_missed_notices_invalidate_all() {
    let (mut cluster, writer) = start(1).await;
    let (client, relays) = cluster.relayed_client().await;
    let near = cached(&client, "default");
    let plain = writer.bucket("default");
    let is_new = async |key: &str| near.get(key).await.is_ok_and(|entry| entry.is_some());
    // The first notice shows that the client has a position in the node's log.
    for key in (0..).map(|number| format!("first {number}")) {
        warm(&near, &key).await;
        plain.put(&key, "").await.unwrap();
        let seen = until("a notice", async || is_new(&key).await);
        if tokio::time::timeout(SECOND, seen).await.is_ok() {
            break;
        }
    }
    // The delay lets thousands of changes collect between two polls.
    for (count, is_complete) in [(5_000, true), (40_000, false)] {
        let changed = format!("changed {count}");
        let other = format!("other {count}");
        warm(&near, &changed).await;
        warm(&near, &other).await;
        relays[0].change(|link| link.delay_back = 5 * SECOND);
        let bulk = keys(count).chain([changed.clone().into()]);
        let written = plain.multi_put(bulk.map(|key| (key, Bytes::new()))).await;
        assert!(written.iter().all(Result::is_ok));
        relays[0].delay(Duration::ZERO);
        until("the change", async || is_new(&changed).await).await;
        assert!(is_hit(&near, &other) || !is_complete);
    }
    warm(&near, "unseen").await;
    relays[0].set(Passage::Refused);
    plain.put("unseen", "").await.unwrap();
    assert!(cluster.stop(0));
    cluster.restart(0).await;
    relays[0].set(Passage::Open);
    until("the change before a restart", async || {
        is_new("unseen").await
    })
    .await;
}
