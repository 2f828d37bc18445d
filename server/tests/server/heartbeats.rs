//! Heartbeats between nodes.

use crate::support::many::Many;
use crate::support::{Caller, eventually};
use annulet_protocol::route::Message as _;
use annulet_protocol::status::StopReason;
use annulet_protocol::status::StopReply;
use annulet_server::ServerError;
use annulet_server::cluster_file::ClusterFile;

/// Starts three nodes, after applying `change_last` to the last one's cluster file.
async fn three_nodes(change_last: impl Fn(&mut ClusterFile)) -> Many {
    let mut cluster = Many::prepare(3, |config| config);
    cluster.change_file(2, change_last);
    for at in 0..3 {
        cluster.start(at).await;
    }
    cluster
}

async fn metric(caller: &mut Caller, name: &str) -> i64 {
    let text = caller.get("/metrics").await.body;
    let text = String::from_utf8(text.to_vec()).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name));
    value
        .expect("every metric must be exported from startup")
        .trim()
        .parse()
        .unwrap()
}

/// Waits until each node's metric has the expected value.
async fn wait_for_metric(cluster: &Many, name: &str, expected: [i64; 3]) {
    for (at, expected) in expected.into_iter().enumerate() {
        let caller = tokio::sync::Mutex::new(cluster.caller(at, "client").await);
        eventually(async || metric(&mut *caller.lock().await, name).await == expected).await;
    }
}

#[tokio::test]
async fn nodes_exchange_heartbeats_and_agree_on_view_and_time() {
    let mut cluster = three_nodes(|_| {}).await;
    wait_for_metric(&cluster, "annulet_peers_heard", [2, 2, 2]).await;
    wait_for_metric(&cluster, "annulet_peers_disagreeing", [0, 0, 0]).await;
    wait_for_metric(&cluster, "annulet_clock_trusted", [1, 1, 1]).await;
    for at in 0..3 {
        cluster.stop(at).await;
    }
}

#[tokio::test]
async fn different_cluster_files_are_detected_and_can_be_corrected() {
    let mut cluster = Many::prepare(3, |config| config);
    for at in 0..3 {
        cluster.change_file(at, |file| file.name = format!("name-{at}"));
        cluster.start(at).await;
    }
    wait_for_metric(&cluster, "annulet_peers_disagreeing", [2, 2, 2]).await;
    let correct = |file: &mut ClusterFile| file.name = "name-0".into();
    cluster.stop(1).await;
    cluster.change_file(1, correct);
    cluster.start(1).await;
    cluster.until_ready(0).await;
    // The majority has raised the feature level, in a log that the third node does not share.
    let ended = cluster.ended(2).await;
    assert!(matches!(ended, Err(ServerError::Forked(_))), "{ended:?}");
    cluster.change_file(2, correct);
    cluster.start(2).await;
    cluster.until_ready(2).await;
    wait_for_metric(&cluster, "annulet_peers_disagreeing", [0, 0, 0]).await;
}

#[tokio::test]
async fn different_address_in_a_cluster_file_is_not_a_disagreement() {
    let cluster = three_nodes(|file| file.members[1].address = "localhost:1".into()).await;
    wait_for_metric(&cluster, "annulet_peers_heard", [2, 2, 1]).await;
    wait_for_metric(&cluster, "annulet_peers_disagreeing", [0, 0, 0]).await;
}

#[tokio::test]
async fn peer_with_a_full_disk_makes_other_nodes_unsafe_to_stop() {
    let mut cluster = Many::prepare(3, |mut config| {
        if config.data.parent().is_some_and(|own| own.ends_with("2")) {
            config.limits.disk_reserve_bytes = u64::MAX;
        }
        config
    });
    cluster.start_all().await;
    let reasons = async |at| {
        let got = cluster
            .caller(at, "client")
            .await
            .get("/v1/safe-to-stop")
            .await;
        StopReply::decode(&got.body).unwrap().reasons
    };
    // The full node takes no writes, so stopping it costs no write availability.
    eventually(async || reasons(2).await.is_empty()).await;
    let reported = |one: &StopReason| one.message.ends_with("free space on its disk first");
    eventually(async || reasons(0).await.iter().any(reported)).await;
}
