//! Eviction, quotas and the space of expired values, on real nodes.

use annulet::admin::BucketSpec;
use annulet::{Bucket, BucketChanges, Client, Error, ErrorKind, Level, Mode, Ttl, WriteOptions};
use annulet_tests::cluster::calls::{read_at, until, until_within, write_at};
use annulet_tests::cluster::relay::Passage;
use annulet_tests::cluster::wire::{metric_of, repair_report};
use annulet_tests::cluster::{Cluster, Options};
use bytes::Bytes;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const MAX_BYTES: u64 = 512 << 10;
const PAGE: Bytes = Bytes::from_static(&[b'p'; 5_000]);
/// About this many pages fit.
const PAGES: u64 = MAX_BYTES / 5_000;
const MINUTE: Duration = Duration::from_secs(60);

async fn create(admin: &Client, name: &str, spec: BucketSpec) -> Bucket {
    admin.create_bucket_with(name, &spec).await.unwrap();
    admin.bucket(name)
}

fn quota(mode: Mode) -> BucketSpec {
    BucketSpec {
        max_bytes: Some(MAX_BYTES),
        ..BucketSpec::new(mode)
    }
}

pub(crate) fn expiring(ttl: Duration) -> WriteOptions {
    WriteOptions {
        ttl: Ttl::After(ttl),
        ..WriteOptions::default()
    }
}

/// The values that a node stores in a bucket. `None` until it has indexed the bucket.
async fn stored(cluster: &Cluster, node: usize, admin: &Client, name: &str) -> Option<u64> {
    let number = admin.view().bucket_named(name)?.number;
    let shares = repair_report(cluster, node).await.buckets;
    let share = shares.into_iter().find(|share| share.bucket == number)?;
    (share.ring_ppb == 1_000_000_000).then_some(share.keys)
}

/// Puts new keys until one is refused by every replica.
pub(crate) async fn fill(bucket: &Bucket, prefix: &str, options: &WriteOptions) -> Error {
    for number in 0..100 * PAGES {
        let put = bucket
            .put_with(format!("{prefix}{number}"), PAGE, options)
            .await;
        if let Some(error) = put
            .err()
            .filter(|e| e.outcome() == Some(annulet::Outcome::NotApplied))
        {
            return error;
        }
    }
    panic!("the quota refuses nothing");
}

async fn until_it_fits(cluster: &Cluster, node: usize, admin: &Client, name: &str) {
    let fits = |keys| (PAGES / 2..=PAGES).contains(&keys);
    until("the cache fits", async || {
        stored(cluster, node, admin, name).await.is_some_and(fits)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cache_accepts_ten_times_its_limit_and_keeps_hot_keys() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let name = "a\"b\\c";
    let spec = BucketSpec::cache(MAX_BYTES);
    let cache = create(&admin, name, spec).await;
    let sessions = admin.bucket("default");
    sessions.put("session", PAGE).await.unwrap();
    // A read is a hit only on a node that has the key, and has begun to meter the bucket.
    let everywhere = write_at(Level::All);
    cache.put_with("hot", PAGE, &everywhere).await.unwrap();
    until("every node meters the cache", async || {
        let mut count = 0.0;
        for node in 0..3 {
            count += metric_of(&cluster, node, "annulet_bucket_evicting").await;
        }
        count == 3.0
    })
    .await;
    for number in 0..10 * PAGES {
        cache.put(format!("page{number}"), PAGE).await.unwrap();
        assert!(cache.exists("hot").await.unwrap(), "after {number} puts");
    }
    let mut evictions = 0.0;
    for node in 0..3 {
        until_it_fits(&cluster, node, &admin, name).await;
        evictions += metric_of(&cluster, node, "annulet_bucket_evictions_total").await;
    }
    assert!(evictions >= (8 * PAGES) as f64, "{evictions}");
    assert_eq!(cache.get("page0").await.unwrap(), None);
    assert_eq!(cache.touch("page0", Ttl::Never).await.unwrap(), None);
    assert!(sessions.exists("session").await.unwrap());
    let hits = r#"annulet_bucket_hits_total{bucket="a\"b\\c"}"#;
    let mut hit_count = 0.0;
    let mut miss_count = 0.0;
    for node in 0..3 {
        hit_count += metric_of(&cluster, node, hits).await;
        miss_count += metric_of(&cluster, node, "annulet_bucket_misses_total").await;
    }
    assert!(hit_count >= (2 * 10 * PAGES) as f64, "{hit_count}");
    assert!(miss_count >= 2.0, "{miss_count}");
    admin.delete_bucket(name).await.unwrap();
    until("the series are removed", async || {
        metric_of(&cluster, 0, hits).await == 0.0
    })
    .await;
}

/// Writes three times the limit in cold keys, and reads the hot ones after every tenth of it.
async fn check_hot_keys_stay(cache: &Bucket, level: Level, prefix: &str) {
    let hot: Vec<_> = (0..10).map(|n| Bytes::from(format!("hot{n}"))).collect();
    for turn in 0..30 {
        for found in cache.multi_get_with(hot.clone(), &read_at(level)).await {
            assert!(found.unwrap().is_some(), "{prefix}: turn {turn}");
        }
        for number in 0..PAGES / 10 {
            let key = format!("{prefix}/{turn}/{number}");
            cache.put(key, PAGE).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_at_any_replica_protects_a_key_from_a_distant_or_restarted_one() {
    let mut cluster = Cluster::start_with(Options {
        relays: true,
        ..Options::servers(3)
    })
    .await;
    let admin = cluster.admin().await;
    let cache = create(&admin, "cache", BucketSpec::cache(MAX_BYTES)).await;
    for number in 0..10 {
        let key = format!("hot{number}");
        let all = write_at(Level::All);
        cache.put_with(key, PAGE, &all).await.unwrap();
    }
    cluster.relay(2).delay(Duration::from_millis(10));
    check_hot_keys_stay(&cache, Level::Quorum, "quorum").await;
    check_hot_keys_stay(&cache, Level::One, "one").await;
    assert!(cluster.stop(2));
    check_hot_keys_stay(&cache, Level::Quorum, "down").await;
    cluster.restart(2).await;
    check_hot_keys_stay(&cache, Level::Quorum, "restarted").await;
    cluster.signal(2, "STOP");
    check_hot_keys_stay(&cache, Level::Quorum, "silent").await;
    until_it_fits(&cluster, 0, &admin, "cache").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_larger_than_the_cache_evicts_only_itself() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let cache = create(&admin, "cache", BucketSpec::cache(MAX_BYTES)).await;
    let keys = || (0..PAGES / 2).map(|number| Bytes::from(format!("page{number}")));
    let written = cache.multi_put(keys().map(|key| (key, PAGE))).await;
    assert!(written.iter().all(Result::is_ok));
    for _ in 0..3 {
        cache
            .put("export", vec![0; MAX_BYTES as usize])
            .await
            .unwrap();
        until("the value is evicted", async || {
            !cache.exists("export").await.unwrap()
        })
        .await;
    }
    let found = cache.multi_get(keys()).await;
    assert!(found.into_iter().all(|entry| entry.unwrap().is_some()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_store_nothing_and_name_the_quota_while_a_node_is_down() {
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let mut buckets = Vec::new();
    for &mode in Mode::ALL {
        let bucket = create(&admin, &format!("quota-{mode}"), quota(mode)).await;
        for prefix in ["a", "b", "c"] {
            fill(&bucket, prefix, &WriteOptions::default()).await;
        }
        buckets.push(bucket);
    }
    cluster.kill(2);
    let records = async || {
        let shares = repair_report(&cluster, 0).await.buckets;
        shares
            .iter()
            .map(|share| share.keys + share.headers)
            .sum::<u64>()
    };
    let before = records().await;
    for (bucket, number) in buckets.iter().flat_map(|b| (0..100).map(move |n| (b, n))) {
        let error = bucket.put(format!("new{number}"), PAGE).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");
        assert_eq!(error.reason(), Some(annulet::Reason::Quota));
        let named = format!("bucket `{}` has reached its quota", bucket.name());
        assert!(error.message().starts_with(&named), "{error}");
    }
    // Repair may still bring a few values that only some replicas accepted at the limit.
    assert!(records().await < before + 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(
    clippy::disallowed_methods,
    reason = "the cluster must be down for a time"
)]
#[ignore = "long tier"]
async fn long_tier_expired_values_that_wait_for_safe_time_are_named_with_the_remedy() {
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let bucket = create(&admin, "quota", quota(Mode::Lww)).await;
    // Its values stay live, but tombstones are due in its ranges.
    let lasting = create(&admin, "lasting", quota(Mode::Lww)).await;
    for number in 0..PAGES {
        lasting.delete(format!("page{number}")).await.unwrap();
    }
    (0..3).for_each(|node| assert!(cluster.stop(node)));
    sleep_until(Instant::now() + Duration::from_secs(20)).await;
    cluster.start_all().await;
    for (bucket, ttl) in [
        (&lasting, Duration::from_hours(1)),
        (&bucket, Duration::from_secs(1)),
    ] {
        let error = fill(bucket, "page", &expiring(ttl)).await;
        assert!(error.message().contains("trust-clocks"), "{error}");
    }
    let text = cluster
        .expect_findings("degraded", &["expiry_delayed", "quota_full"])
        .await;
    let line = text
        .lines()
        .find(|line| line.contains("expired values"))
        .unwrap();
    assert!(
        line.contains("of bucket quota, because") && line.contains("trust-clocks"),
        "{text}"
    );
    cluster.run("cluster trust-clocks --yes");
    let text = cluster.expect_findings("healthy", &["quota_full"]).await;
    assert!(text.contains("lasting"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writers_that_outrun_eviction_wait_and_do_not_fail() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let cache = create(&admin, "cache", BucketSpec::cache(MAX_BYTES)).await;
    let mut writers = JoinSet::new();
    for writer in 0..32 {
        let cache = cache.clone();
        writers.spawn(async move {
            for number in 0..PAGES {
                cache.put(format!("{writer}/{number}"), PAGE).await.unwrap();
            }
        });
    }
    writers.join_all().await;
    until_it_fits(&cluster, 0, &admin, "cache").await;
    assert!(metric_of(&cluster, 0, "annulet_bucket_write_delay_seconds_total").await > 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_headers_wait_for_a_stopped_node_and_hide_its_old_values() {
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let spec = BucketSpec {
        grace: Some(Duration::from_secs(10)),
        ..BucketSpec::cache(MAX_BYTES)
    };
    let cache = create(&admin, "cache", spec).await;
    cache
        .put_with("page0", "old", &write_at(Level::All))
        .await
        .unwrap();
    assert!(cluster.stop(2));
    for number in 0..4 * PAGES {
        cache.put(format!("page{number}"), PAGE).await.unwrap();
    }
    until_it_fits(&cluster, 0, &admin, "cache").await;
    let is_delayed = async || metric_of(&cluster, 0, "annulet_bucket_purge_delayed").await == 1.0;
    until_within(MINUTE, "the delay is reported", is_delayed).await;
    assert!(metric_of(&cluster, 0, "annulet_bucket_headers").await >= (3 * PAGES) as f64);
    cluster.restart(2).await;
    until_within(2 * MINUTE, "the headers are purged", async || {
        assert_eq!(cache.get("page0").await.unwrap(), None);
        metric_of(&cluster, 0, "annulet_bucket_headers").await == 0.0
    })
    .await;
    until_it_fits(&cluster, 2, &admin, "cache").await;
    assert_eq!(metric_of(&cluster, 0, "annulet_hints_aside").await, 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_refuses_growth_in_every_mode() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    for &mode in Mode::ALL {
        let name = format!("quota-{mode}");
        let bucket = create(&admin, &name, quota(mode)).await;
        let (options, lock) = match mode {
            Mode::Strong => (
                WriteOptions::default(),
                Some(bucket.lock("job", MINUTE).await.unwrap()),
            ),
            _ => (write_at(Level::Available), None),
        };
        let error = fill(&bucket, "page", &options).await;
        assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");
        let named = format!("bucket `{name}` has reached its quota of {MAX_BYTES} bytes");
        assert!(error.message().contains(&named), "{error}");
        assert!(bucket.exists(format!("page{}", PAGES - 10)).await.unwrap());
        if mode != Mode::Siblings {
            let touched = bucket.touch("page0", Ttl::After(MINUTE)).await;
            assert!(touched.unwrap().is_some());
        }
        if let Some(lock) = lock {
            lock.release().await.unwrap();
        }
        let mut keys = (0..).map(|number| Bytes::from(format!("page{number}")));
        until("deletes free space", async || {
            for deleted in bucket.multi_delete(keys.by_ref().take(20)).await {
                deleted.unwrap();
            }
            bucket.put("after", PAGE).await.is_ok()
        })
        .await;
        fill(&bucket, "more", &options).await;
        let lifted = BucketChanges {
            max_bytes: Some(None),
            ..BucketChanges::default()
        };
        admin.set_bucket(&name, &lifted).await.unwrap();
        bucket.put("unlimited", PAGE).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_expired_values_leave_a_quota_without_being_read() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let mut buckets = Vec::new();
    for &mode in Mode::ALL {
        let bucket = create(&admin, &format!("quota-{mode}"), quota(mode)).await;
        fill(&bucket, "page", &expiring(Duration::from_secs(1))).await;
        buckets.push(bucket);
    }
    for bucket in buckets {
        until_within(MINUTE, "writes are accepted again", async || {
            bucket.put("after", PAGE).await.is_ok()
        })
        .await;
    }
}

/// Node 2 misses the renewals, and looks for expired values before anti-entropy can update it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(
    clippy::disallowed_methods,
    reason = "renewals are timed to race with expiry"
)]
#[ignore = "long tier"]
async fn long_tier_renewals_survive_on_a_replica_that_missed_them_and_at_the_last_moment() {
    const KEYS: u32 = 60;
    const TTL: Duration = Duration::from_secs(8);
    let limits = "disk_soft_percent = 1\nexpired_kept_ms = 0\nrepair_ms = 60000".into();
    let mut cluster = Cluster::start_with(Options {
        limits,
        relays: true,
        ..Options::servers(3)
    })
    .await;
    let admin = cluster.admin().await;
    let mut buckets = Vec::new();
    let mut renewals = JoinSet::new();
    for mode in [Mode::Lww, Mode::Strong] {
        buckets.push(create(&admin, &format!("of-{mode}"), quota(mode)).await);
    }
    for (number, bucket) in (0..KEYS).flat_map(|n| buckets.iter().map(move |b| (n, b.clone()))) {
        let key = format!("page{number}");
        let expires = Instant::now() + TTL;
        bucket.put_with(&key, PAGE, &expiring(TTL)).await.unwrap();
        let lead = match number % 3 {
            0 => continue,
            1 => TTL / 4,
            _ => Duration::from_micros(100) * number,
        };
        renewals.spawn(async move {
            sleep_until(expires - lead).await;
            let renewed = bucket.touch(&key, Ttl::Never).await;
            matches!(renewed, Ok(Some(_))).then_some((bucket, key))
        });
    }
    cluster.relay(2).set(Passage::Cut);
    let renewed: Vec<_> = renewals.join_all().await.into_iter().flatten().collect();
    assert!(renewed.len() >= buckets.len() * KEYS as usize / 3);
    cluster.relay(2).set(Passage::Open);
    for bucket in &buckets {
        until_within(MINUTE, "expired values are removed", async || {
            let keys = stored(&cluster, 2, &admin, bucket.name()).await;
            keys.is_some_and(|keys| keys <= (2 * KEYS / 3).into())
        })
        .await;
    }
    assert!(cluster.stop(0));
    for (bucket, key) in renewed {
        let value = bucket.get(&key).await.unwrap().map(|entry| entry.value);
        assert!(value == Some(PAGE), "{} lost {key}", bucket.name());
    }
}
