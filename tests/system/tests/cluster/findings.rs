//! Every view of the cluster's health shows the same findings. The tests of disks, DNS, corruption,
//! quarantined hints and lost nodes check theirs in the same way, and `tests/deploy` clock skew.

use crate::size_limit::fill;
use annulet::WriteOptions;
use annulet_tests::cluster::{Cluster, wal};

#[derive(Clone, Copy, Debug)]
enum Cause {
    Run(&'static str),
    FillQuota,
    Kill(usize),
    /// Restarts a node that was killed, with a torn log.
    Tear(usize),
    Restart(usize),
}

/// Steps on one cluster, each with the condition and some problems that follow.
#[rustfmt::skip]
const STEPS: &[(Cause, &str, &[&str])] = &[
    (Cause::Run("bucket create quota --mode lww --max-bytes 512KiB"), "healthy", &[]),
    (Cause::Run("bucket delete single --yes"), "healthy", &[]),
    (Cause::FillQuota, "healthy", &["quota_full"]),
    (Cause::Kill(2), "degraded", &["down", "quota_full"]),
    (Cause::Kill(1), "outage", &["down", "no_quorum", "no_voter_majority"]),
    (Cause::Tear(1), "degraded", &["down", "recovering"]),
    (Cause::Restart(2), "healthy", &["quota_full"]),
    (Cause::Run("cluster set --list-length 4"), "healthy", &[]),
    (Cause::Run("bucket create wide --mode lww --replicas 4"),
        "degraded", &["under_replicated"]),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_its_summary_its_json_its_check_and_the_dashboard_agree() {
    let mut cluster = Cluster::start(3).await;
    for (cause, condition, problems) in STEPS {
        match *cause {
            Cause::Run(command) => drop(cluster.run(command)),
            Cause::FillQuota => {
                let client = cluster.client().await;
                fill(&client.bucket("quota"), "page", &WriteOptions::default()).await;
            }
            Cause::Kill(node) => cluster.kill(node),
            Cause::Tear(node) => {
                wal::append_torn_record(&cluster.data(node));
                cluster.restart(node).await;
            }
            Cause::Restart(node) => cluster.restart(node).await,
        }
        cluster.expect_findings(condition, problems).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_summary_is_not_older_than_its_request() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    // The client asks one node again, unless that is the one that is killed.
    for node in 0..3 {
        client.summary().await.unwrap();
        cluster.kill(node);
        let id = client.view().members[node].id;
        assert!(client.summary().await.unwrap().is_unreachable(id));
        cluster.restart(node).await;
    }
}
