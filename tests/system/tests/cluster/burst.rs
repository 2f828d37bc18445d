//! Bursts of calls with default settings, over links too slow to carry them within one timeout.

use annulet::{Bucket, Config, ErrorKind, Outcome, Result};
use annulet_tests::cluster::relay::Passage;
use annulet_tests::cluster::{Cluster, Options};
use bytes::Bytes;
use tokio::task::JoinSet;

/// The rate of the link to each node, in each direction.
const BYTES_PER_SECOND: u64 = 10 << 20;

async fn slow_cluster() -> Cluster {
    let options = Options {
        relays: true,
        ..Options::servers(3)
    };
    let cluster = Cluster::start_with(options).await;
    for node in 0..3 {
        let relay = cluster.relay(node);
        relay.change(|link| link.bytes_per_second = Some(BYTES_PER_SECOND));
    }
    cluster
}

/// A bucket of a new client with default settings.
async fn bucket(cluster: &Cluster, name: &str) -> Bucket {
    let client = cluster.client_with(|config| *config = Config::default());
    client.await.bucket(name)
}

fn keys(count: usize) -> impl Iterator<Item = Bytes> {
    (0..count).map(|number| number.to_string().into())
}

#[track_caller]
fn assert_all_succeeded<T>(what: &str, results: &[Result<T>]) {
    let errors: Vec<_> = results.iter().filter_map(|r| r.as_ref().err()).collect();
    assert_eq!(errors.first(), None, "{what}: {} failed", errors.len());
}

/// Starts all puts at once, and then all gets from a client that does not know their size.
async fn check(cluster: &Cluster, name: &str, count: usize, bytes: usize) {
    let value = Bytes::from(vec![7; bytes]);
    let writer = bucket(cluster, name).await;
    let put = |key| {
        let bucket = writer.clone();
        let value = value.clone();
        async move { bucket.put(key, value).await }
    };
    let puts = keys(count)
        .map(put)
        .collect::<JoinSet<_>>()
        .join_all()
        .await;
    assert_all_succeeded(&format!("{count} puts of {bytes} bytes"), &puts);
    let reader = bucket(cluster, name).await;
    let get = |key| {
        let bucket = reader.clone();
        async move { Ok(bucket.get(key).await?.map(|entry| entry.value.len())) }
    };
    let gets = keys(count)
        .map(get)
        .collect::<JoinSet<_>>()
        .join_all()
        .await;
    assert_all_succeeded(&format!("{count} gets of {bytes} bytes"), &gets);
    assert!(gets.iter().all(|got| *got == Ok(Some(bytes))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_burst_of_large_values_succeeds() {
    let cluster = slow_cluster().await;
    check(&cluster, "default", 80, 1 << 20).await;
    check(&cluster, "strong", 160, 512 << 10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_burst_of_small_values_succeeds() {
    let cluster = slow_cluster().await;
    check(&cluster, "default", 20_000, 100).await;
    check(&cluster, "default", 3_000, 30 << 10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_multi_calls_of_large_values_succeed() {
    let cluster = slow_cluster().await;
    let value = Bytes::from(vec![7; 256 << 10]);
    let entries = keys(300).map(|key| (key, value.clone()));
    let puts = bucket(&cluster, "default").await.multi_put(entries).await;
    assert_all_succeeded("multi_put", &puts);
    let gets = bucket(&cluster, "default").await.multi_get(keys(300)).await;
    assert_all_succeeded("multi_get", &gets);
}

#[tokio::test(flavor = "current_thread")]
#[ignore = "long tier"]
async fn long_tier_queued_write_does_not_overwrite_a_later_one() {
    let cluster = slow_cluster().await;
    let bucket = bucket(&cluster, "default").await;
    let large = vec![7; 3 << 20];
    let (ahead, first, second) = tokio::join!(
        biased;
        bucket.put("other", large.clone()),
        bucket.put("k", large),
        bucket.put("k", "last"),
    );
    assert_all_succeeded("puts", &[ahead, first, second]);
    assert!(bucket.get("k").await.unwrap().unwrap().value == "last");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_queued_calls_time_out_unsent_when_the_cluster_is_silent() {
    let cluster = slow_cluster().await;
    let bucket = bucket(&cluster, "default").await;
    let value = Bytes::from(vec![7; 1 << 20]);
    (0..3).for_each(|node| cluster.relay(node).set(Passage::Cut));
    let put = |key| {
        let bucket = bucket.clone();
        let value = value.clone();
        async move { bucket.put(key, value).await.unwrap_err() }
    };
    let errors = keys(100).map(put).collect::<JoinSet<_>>().join_all().await;
    let unsent = errors
        .iter()
        .filter(|e| e.message().contains("before it was sent"));
    let unsent: Vec<_> = unsent.map(|e| (e.kind(), e.outcome())).collect();
    assert!(unsent.len() >= 80, "{errors:?}");
    assert!(
        unsent
            .iter()
            .all(|e| *e == (ErrorKind::Timeout, Some(Outcome::NotApplied)))
    );
}
