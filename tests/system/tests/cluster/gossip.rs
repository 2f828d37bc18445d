//! A cluster that is too large for all of its nodes to be neighbors.

use annulet::admin::NodeId;
use annulet::{BucketOptions, Mode};
use annulet_tests::cluster::calls::until;
use annulet_tests::cluster::{Cluster, Options};

const NODES: usize = 24;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn epochs_spread_without_heartbeats_and_one_request_summarizes_all_nodes() {
    let options = Options {
        limits: "hello_ms = 600000\ndisk_ballast_bytes = 0".into(),
        ..Options::servers(NODES)
    };
    let mut cluster = Cluster::start_with(options).await;
    let admin = cluster.admin().await;
    // This also raises the feature level, which otherwise waits for a heartbeat interval.
    admin.set_maintenance(NodeId(1), true).await.unwrap();
    let options = BucketOptions::new(Mode::Lww);
    admin.create_bucket("new", &options).await.unwrap();
    let epoch = admin.view().epoch;
    // No request has named the epoch, so no node has looked it up.
    until("every node has the epoch", async || {
        let members = admin.members().await.into_iter();
        let reports = members.filter_map(|member| member.report);
        reports.filter(|report| report.epoch >= epoch).count() == NODES
    })
    .await;

    admin.create_bucket("newer", &options).await.unwrap();
    for key in 0..50 {
        let put = admin.bucket("newer").put(key.to_string(), "v").await;
        put.expect("a new bucket works at once");
    }

    // A frozen node accepts connections and never answers, also on those that are open.
    admin.summary().await.unwrap();
    cluster.kill(7);
    for node in [6, 20] {
        cluster.signal(node, "STOP");
    }
    let is_fresh = async || !admin.summary().await.unwrap().unreachable.is_empty();
    until("the summary is not the cached one", is_fresh).await;
    let summary = admin.summary().await.unwrap();
    assert_eq!(summary.unreachable, [7, 8, 21].map(NodeId));
    assert_eq!(summary.zones.len(), NODES - 3);
    assert!(summary.zones.iter().all(|zone| zone.spare_bytes > 0));
}
