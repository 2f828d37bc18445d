//! The generic multi-key calls, and scans as streams.

use annulet::{Bytes, ErrorKind, ScanOptions};
use annulet_tests::cluster::Cluster;
use futures_util::{StreamExt, TryStreamExt};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn multi_key_calls_take_borrowed_keys_and_keep_their_order() {
    let cluster = Cluster::start(3).await;
    let bucket = cluster.client().await.bucket("default");
    let keys = ["a", "b"].map(String::from);
    let written = bucket.put_many(keys.iter().zip(["1", "2"])).await;
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    assert!(bucket.delete_many(&keys[..1]).await[0].is_ok());
    let found = bucket.get_many(["a", "", "b"]).await;
    let values: Vec<_> = found
        .into_iter()
        .map(|result| match result {
            Ok(entry) => Ok(entry.map(|entry| entry.value)),
            Err(error) => Err(error.kind()),
        })
        .collect();
    assert_eq!(
        values,
        [
            Ok(None),
            Err(ErrorKind::InvalidInput),
            Ok(Some(Bytes::from("2")))
        ]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_stream_yields_every_page_and_ends_after_an_error() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    let keys = ["s/a", "s/b", "s/c"];
    for written in bucket.put_many(keys.map(|key| (key, "v"))).await {
        written.unwrap();
    }
    let options = ScanOptions {
        page_entries: 2,
        prefix: "s/".into(),
        ..ScanOptions::default()
    };
    let entries = bucket.scan(options.clone()).unwrap().into_stream();
    let mut found: Vec<Bytes> = entries
        .map_ok(|entry| entry.key)
        .try_collect()
        .await
        .unwrap();
    found.sort();
    assert_eq!(found, keys.map(Bytes::from));

    let mut failing = client
        .bucket("missing")
        .scan(options)
        .unwrap()
        .into_stream();
    assert_eq!(
        failing.try_next().await.unwrap_err().kind(),
        ErrorKind::InvalidInput
    );
    assert!(failing.next().await.is_none());
}
