//! Servers whose write-ahead logs have torn tails.

use annulet::Level;
use annulet_tests::cluster::calls::{until, write_at};
use annulet_tests::cluster::{Cluster, wal};
use bytes::Bytes;

fn rows() -> impl Iterator<Item = (Bytes, Bytes)> {
    (0..100).map(|number| (format!("k{number}").into(), format!("v{number}").into()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_servers_with_torn_tails_all_start_and_keep_what_they_acknowledged() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    let written = bucket.multi_put_with(rows(), &write_at(Level::All)).await;
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    client.close().await;
    for node in 0..3 {
        cluster.kill(node);
        wal::append_torn_record(&cluster.data(node));
    }
    for node in 0..3 {
        cluster.restart(node).await;
        assert!(cluster.log(node).contains("dropping the torn tail"));
    }
    let bucket = cluster.client().await.bucket("default");
    until("they serve", async || bucket.get("k0").await.is_ok()).await;
    for (key, value) in rows() {
        assert_eq!(bucket.get(key).await.unwrap().unwrap().value, value);
    }
    let admin = cluster.admin().await;
    admin.delete_bucket("single").await.unwrap();
}
