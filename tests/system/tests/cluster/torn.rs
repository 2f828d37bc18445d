//! Nodes whose write-ahead logs have torn tails.

use annulet::Level;
use annulet_tests::cluster::calls::{read_at, until, write_at};
use annulet_tests::cluster::{Cluster, binary, wal, wire};
use bytes::Bytes;
use std::process::{Command, Stdio};

fn rows() -> impl Iterator<Item = (Bytes, Bytes)> {
    (0..100).map(|number| (format!("k{number}").into(), format!("v{number}").into()))
}

/// Waits until the body of the node's `/readyz` response starts with this text.
pub(crate) async fn until_says(cluster: &Cluster, node: usize, word: &str) {
    let request = wire::http("GET", "/readyz", "text/plain", 0, b"");
    until(word, async || {
        let answer = wire::ask(cluster, node, None, &request).await;
        String::from_utf8_lossy(&answer).contains(&format!("\r\n\r\n{word}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_with_torn_tails_start_and_keep_acknowledged_writes() {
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
        let said = async || cluster.log(node).contains("dropping the torn tail");
        until("the node logs the torn tail", said).await;
    }
    for node in 0..3 {
        until_says(&cluster, node, "ready").await;
    }
    let bucket = cluster.client().await.bucket("default");
    until("a read succeeds", async || bucket.get("k0").await.is_ok()).await;
    for (key, value) in rows() {
        assert_eq!(bucket.get(key).await.unwrap().unwrap().value, value);
    }
    let admin = cluster.admin().await;
    admin.delete_bucket("single").await.unwrap();
    crate::power::verify_fingerprints(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_loses_a_synced_record_needs_both_other_voters_to_recover() {
    let mut cluster = Cluster::start(3).await;
    cluster.admin().await.delete_bucket("single").await.unwrap();
    cluster.kill(1);
    cluster.kill(2);
    wal::tear_last_record(&cluster.data(2));
    cluster.restart(2).await;
    until("the node logs that recovery is blocked", async || {
        cluster
            .log(2)
            .contains("cannot recover the metadata log yet")
    })
    .await;
    assert!(cluster.stop(2));
    cluster.restart(2).await;
    until_says(&cluster, 2, "recovering").await;
    let refused = cluster.client().await.bucket("default").get("k").await;
    assert!(refused.is_err(), "a recovering node counted in a quorum");
    cluster.restart(1).await;
    until_says(&cluster, 2, "ready").await;
    cluster.kill(0);
    cluster
        .admin()
        .await
        .delete_bucket("default")
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_write_in_a_torn_tail_is_restored_from_a_peer() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let all = write_at(Level::All);
    let bucket = client.bucket("default");
    bucket.put_with("k", "old", &all).await.unwrap();
    bucket.put_with("k", "new value", &all).await.unwrap();
    client.close().await;
    cluster.kill(2);
    wal::tear_from(&cluster.data(2), b"new value");
    cluster.restart(2).await;
    // The newline excludes "ready, recovering".
    until_says(&cluster, 2, "ready\n").await;
    let repaired = wire::metric_of(&cluster, 2, "annulet_repair_records_total").await;
    assert_eq!(repaired, 1.0, "the torn write must come from a peer");
    cluster.kill(0);
    cluster.kill(1);
    let alone = cluster.client().await.bucket("default");
    let entry = alone.get_with("k", &read_at(Level::One)).await.unwrap();
    assert_eq!(entry.unwrap().value, "new value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_an_unclean_stop_only_reads_of_async_buckets_wait_for_the_other_replicas() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let synced = client.bucket("default");
    let unsynced = client.bucket("async");
    for bucket in [&synced, &unsynced] {
        let written = bucket.put_with("k", "v", &write_at(Level::All)).await;
        written.unwrap();
    }
    cluster.kill(1);
    cluster.kill(2);
    cluster.restart(2).await;
    until_says(&cluster, 2, "ready, recovering").await;
    until("a read succeeds", async || synced.get("k").await.is_ok()).await;
    unsynced.put("other", "v").await.unwrap();
    let refused = unsynced.get("k").await.unwrap_err();
    assert!(refused.is_retryable(), "{refused}");
    cluster.restart(1).await;
    until_says(&cluster, 2, "ready\n").await;
    until("the bucket recovers", async || {
        unsynced.get("k").await.is_ok()
    })
    .await;
    crate::power::verify_fingerprints(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn losing_the_store_age_in_a_torn_tail_is_not_mistaken_for_a_rollback() {
    let mut cluster = Cluster::start(3).await;
    assert!(cluster.stop(2));
    cluster.restart(2).await;
    // Before it is ready, the node syncs its store's new age and sends it to its peers.
    until_says(&cluster, 2, "ready").await;
    cluster.kill(2);
    wal::tear_last_record(&cluster.data(2));
    cluster.restart(2).await;
    until_says(&cluster, 2, "ready").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_with_a_torn_tail_starts_and_warns_of_possible_loss() {
    let mut cluster = Cluster::start(1).await;
    cluster.kill(0);
    wal::append_torn_record(&cluster.data(0));
    cluster.restart(0).await;
    until_says(&cluster, 0, "ready").await;
    until("the node logs the possible loss", async || {
        cluster.log(0).contains("may be lost")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_reconfiguration_ends_a_recovery_that_lacks_a_voter() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(0);
    cluster.kill(2);
    wal::append_torn_record(&cluster.data(2));
    cluster.restart(2).await;
    until_says(&cluster, 2, "recovering").await;
    let profile = cluster.directory().join("admin.toml");
    cluster.admin_profile().save(&profile).unwrap();
    let output = Command::new(binary())
        .args(["cluster", "recover", "--yes", "--accept-loss"])
        .arg(cluster.address(0))
        .arg("--profile")
        .arg(&profile)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    until_says(&cluster, 2, "ready").await;
}
