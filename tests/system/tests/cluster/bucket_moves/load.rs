//! Calls during a move between regions, without any fault.

use super::*;
use annulet::{Bucket, Ttl, WriteOptions};
use annulet_tests::cluster::wire::metric_of;
use bytes::Bytes;

/// Puts values that stay, and others that expire, so that purging is always under way. Then reads
/// a sample of all that stay.
async fn write_and_read(bucket: &Bucket, keys: &mut Vec<Bytes>, rng: &mut ChaCha8Rng) {
    let mut rows = |bytes: usize| -> Vec<(Bytes, Bytes)> {
        let key = |_| Bytes::from(format!("{:x}", rng.random::<u64>()));
        (0..20)
            .map(key)
            .map(|key| (key, vec![b'v'; bytes].into()))
            .collect()
    };
    let lasting = rows(1_500);
    let brief = WriteOptions {
        ttl: Ttl::After(Duration::from_millis(500)),
        ..WriteOptions::default()
    };
    keys.extend(lasting.iter().map(|(key, _)| key.clone()));
    let mut written = bucket.multi_put(lasting).await;
    written.extend(bucket.multi_put_with(rows(0), &brief).await);
    for result in written {
        result.unwrap();
    }
    let sample = (0..200).map(|_| keys[rng.random_range(0..keys.len())].clone());
    for found in bucket.multi_get(Vec::from_iter(sample)).await {
        assert!(found.unwrap().is_some());
    }
}

/// The WAN limit keeps each partition joint for seconds, as more data would.
async fn move_while_purging(mode: Mode) {
    let mut options = in_regions(&["eu", "us"], 3);
    options.limits = "wan_bytes_per_second = 200000".into();
    let (cluster, admin) = start_with(options).await;
    let spec = BucketSpec {
        regions: vec!["eu".into()],
        grace: Some(Duration::from_secs(10)),
        ..BucketSpec::new(mode)
    };
    admin.create_bucket_with("web", &spec).await.unwrap();
    let bucket = admin.bucket("web");
    let mut keys = Vec::new();
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    until_within(PHASE_MAX, "purging is under way", async || {
        write_and_read(&bucket, &mut keys, &mut rng).await;
        metric_of(&cluster, 0, "annulet_purged_records_total").await > 200.0
    })
    .await;
    admin.move_bucket("web", &to(None, &["us"])).await.unwrap();
    until_within(PHASE_MAX, "a quarter has switched", async || {
        write_and_read(&bucket, &mut keys, &mut rng).await;
        admin
            .view()
            .bucket_move()
            .is_none_or(|one| one.pending(256) <= 192)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_no_call_fails_while_a_purging_lww_bucket_moves() {
    move_while_purging(Mode::Lww).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_no_call_fails_while_a_purging_siblings_bucket_moves() {
    move_while_purging(Mode::Siblings).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_cache_and_quota_below_their_limits_lose_and_refuse_nothing_in_a_move() {
    const LIMIT_BYTES: u64 = 24 << 20;
    let (_cluster, admin) = start(&["eu", "us"], 3).await;
    let quota = BucketSpec {
        max_bytes: Some(LIMIT_BYTES),
        ..BucketSpec::new(Mode::Lww)
    };
    for (name, spec) in [("cache", BucketSpec::cache(LIMIT_BYTES)), ("quota", quota)] {
        let regions = vec!["eu".into()];
        admin
            .create_bucket_with(name, &BucketSpec { regions, ..spec })
            .await
            .unwrap();
        let bucket = admin.bucket(name);
        for number in 0..64 {
            bucket
                .put(format!("large {number}"), vec![number; 256 << 10])
                .await
                .unwrap();
        }
        admin.move_bucket(name, &to(None, &["us"])).await.unwrap();
        let mut small = 0;
        until_within(PHASE_MAX, "the bucket has moved", async || {
            for _ in 0..8 {
                small += 1;
                bucket.put(format!("small {small}"), "v").await.unwrap();
            }
            admin.newest_view().await.unwrap().bucket_move().is_none()
        })
        .await;
        for number in 0..64 {
            assert!(
                bucket.exists(format!("large {number}")).await.unwrap(),
                "{name} {number}"
            );
        }
    }
}
