//! Concurrent single calls, which share messages once a client is busy.

use annulet::{ErrorKind, Ttl, WriteOptions};
use annulet_tests::cluster::Cluster;
use futures_util::FutureExt;
use futures_util::future::{join, join_all};
use std::time::Duration;

/// More than fit into one group.
const CALLS: usize = 600;

#[tokio::test(flavor = "multi_thread")]
async fn each_of_many_concurrent_calls_gets_its_own_result() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let tasks = (0..CALLS).map(|number| {
        let bucket = client.bucket("default");
        let key = number.to_string();
        tokio::spawn(async move {
            let written = bucket.put(&key, key.clone()).await.unwrap();
            let entry = bucket.get(&key).await.unwrap().unwrap();
            assert_eq!(
                (entry.value, entry.version),
                (key.clone().into(), written.version)
            );
            let invalid = bucket.get("").await.unwrap_err();
            assert_eq!(invalid.kind(), ErrorKind::InvalidInput);
            bucket.delete(&key).await.unwrap();
            assert_eq!(bucket.get(&key).await, Ok(None));
        })
    });
    join_all(tasks).await.into_iter().for_each(Result::unwrap);
    let counted = client.statistics();
    let calls = CALLS as u64;
    assert_eq!((counted.writes, counted.reads), (2 * calls, 3 * calls));
    assert_eq!(counted.errors, calls);
}

#[tokio::test]
async fn writes_keep_the_order_of_their_calls_whether_they_are_gathered_or_not() {
    let cluster = Cluster::start(1).await;
    let bucket = cluster.client().await.bucket("default");
    let expiring = WriteOptions {
        ttl: Ttl::After(Duration::from_secs(3_600)),
        ..WriteOptions::default()
    };
    let bucket = &bucket;
    let options = [WriteOptions::default(), expiring];
    let mut puts: Vec<_> = (0..CALLS)
        .map(|number| {
            let value = vec![0; if number % 50 == 0 { 10_000 } else { 1 }];
            Box::pin(bucket.put_with("k", value, &options[number / 7 % 2]))
        })
        .collect();
    assert!(puts.iter_mut().all(|put| put.now_or_never().is_none()));
    let written = join_all(puts).await.into_iter().map(Result::unwrap);
    let versions: Vec<_> = written.map(|written| written.version).collect();
    assert!(versions.is_sorted());
    let last = bucket.get("k").await.unwrap().unwrap().version;
    assert_eq!(Some(&last), versions.last());
}

#[tokio::test]
async fn a_gathered_call_outlives_close_and_a_dropped_one_is_not_sent() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    let put = |number: usize| Box::pin(bucket.put(number.to_string(), "v"));
    let mut puts: Vec<_> = (0..=CALLS).map(put).collect();
    assert!(puts.iter_mut().all(|put| put.now_or_never().is_none()));
    drop(puts.pop());
    let ((), written) = join(client.close(), join_all(puts)).await;
    assert!(written.iter().all(Result::is_ok));
    let keys = (0..=CALLS).map(|number| number.to_string().into());
    let found = cluster
        .client()
        .await
        .bucket("default")
        .multi_get(keys)
        .await;
    let missing = found.iter().position(|entry| *entry == Ok(None));
    assert_eq!(missing, Some(CALLS));
}
