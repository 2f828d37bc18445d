//! Rebalance plans, rebalance progress and safe-to-stop checks on real nodes.

use annulet::admin::{NodeId, PlanNode, RingChange, StopReasonKind};
use annulet::{Client, ErrorKind};
use annulet_tests::cluster::calls::{MOVES, until_within};
use annulet_tests::cluster::{Cluster, annulet, wire};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The longest that a rebalance may run without reporting a time estimate.
const NO_ESTIMATE_MAX: Duration = Duration::from_secs(5);

#[expect(
    clippy::disallowed_methods,
    reason = "nodes estimate the time left only after measuring the moves for a while"
)]
fn now() -> Instant {
    Instant::now()
}

fn id_of(client: &Client, address: &str) -> NodeId {
    let view = client.view();
    let member = view.members.iter().find(|m| m.address == address);
    member.unwrap().id
}

/// Checks that the client's view is at least as new as every epoch that a node reports.
async fn check_view_covers_reported_epochs(client: &Client) {
    let reports = client.members().await.into_iter().flat_map(|m| m.report);
    let reported_of = reports.map(|report| report.epoch).max();
    assert!(reported_of <= Some(client.view().ordinal()));
}

/// Returns the kinds of reasons why a node is not safe to stop.
async fn reasons(client: &Client, id: NodeId) -> BTreeSet<StopReasonKind> {
    let reply = client.safe_to_stop(id).await.unwrap();
    assert_eq!(reply.node, id);
    reply.reasons.iter().map(|reason| reason.kind).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebalance_matches_its_plan_and_reports_progress() {
    let cluster = Cluster::start(5).await;
    let admin = cluster.admin().await;
    let bucket = admin.bucket("default");
    for key in 0..200 {
        let put = bucket.put(format!("key {key}"), vec![b'x'; 2_000]);
        put.await.unwrap();
    }
    let larger = id_of(&admin, &cluster.address(0));
    let change = RingChange::Capacity(larger, 2);
    let plan = admin.plan(std::slice::from_ref(&change)).await.unwrap();
    assert!(plan.moving > 50 && plan.moving_bytes.is_some(), "{plan:?}");
    let to_it = plan
        .transfers
        .iter()
        .filter(|one| one.to == PlanNode::Member(larger));
    assert_eq!(to_it.map(|one| one.replicas).sum::<u64>(), plan.moving);
    assert_eq!(plan.zones[0].shared, 0, "each node has its own zone");
    assert!(
        admin.progress().await.unwrap().is_still(),
        "planning must not start a rebalance"
    );

    let at = cluster.address(0);
    let mut members = plan.members.iter();
    let wanted = members.find(|m| m.holder == PlanNode::Member(larger));
    let wanted = wanted.unwrap().replicas;
    annulet(&[
        "cluster",
        "apply",
        "--capacity",
        &format!("{at}=2"),
        "--profile",
        profile_of(&cluster).to_str().unwrap(),
    ]);
    let mut left = f64::INFINITY;
    let began = now();
    let (mut reported, mut timed) = (false, false);
    until_within(MOVES, "the rebalance finishes", async || {
        check_view_covers_reported_epochs(&admin).await;
        let progress = admin.progress().await.unwrap();
        let copies = progress.moves.iter().flat_map(|one| &one.owners);
        reported |= copies
            .filter(|replica| replica.is_new)
            .any(|replica| replica.copied.is_some());
        timed |= progress.seconds_left.is_some_and(|seconds| seconds > 0);
        // An abandoned transfer restarts, which undoes at most a few replicas of progress.
        assert!(
            progress.replicas_left <= left + 5.0,
            "{} after {left}",
            progress.replicas_left
        );
        left = left.min(progress.replicas_left);
        progress.is_still() && admin.view().member(larger).unwrap().capacity == 2
    })
    .await;
    assert!(reported, "no new replica reported its progress");
    assert!(
        timed || now() - began < NO_ESTIMATE_MAX,
        "no time estimate was reported"
    );
    let view = admin.view();
    let table = &view.table.regions[0];
    let owned = table
        .places()
        .filter(|at| view.members[*at as usize].id == larger);
    assert_eq!(owned.count() as u64, wanted, "differs from the plan");
    assert!(admin.plan(&[]).await.unwrap().is_still());
    assert_eq!(
        admin.plan(&[change]).await.unwrap().moving,
        0,
        "the change is already applied"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zone_change_leaves_one_replica_per_partition_in_the_new_zone() {
    let cluster = Cluster::start(4).await;
    let admin = cluster.admin().await;
    let bucket = admin.bucket("default");
    for key in 0..50 {
        let put = bucket.put(format!("key {key}"), "value");
        put.await.unwrap();
    }
    let moved = id_of(&admin, &cluster.address(3));
    annulet(&[
        "cluster",
        "apply",
        "--zone",
        &format!("{}=z0", cluster.address(3)),
        "--profile",
        profile_of(&cluster).to_str().unwrap(),
    ]);
    until_within(MOVES, "the rebalance finishes", async || {
        let is_still = admin.progress().await.unwrap().is_still();
        is_still && admin.plan(&[]).await.unwrap().is_still()
    })
    .await;
    let view = admin.view();
    let at = |address: &str| view.members.iter().position(|m| m.address == address);
    assert_eq!(view.member(moved).unwrap().zone, "z0");
    let both = [0, 3].map(|node| at(&cluster.address(node)).unwrap());
    for partition in 0..view.table.partitions {
        let replicas: Vec<_> = view.table.regions[0].list(partition).collect();
        let in_zone = replicas
            .iter()
            .filter(|replica| both.contains(replica))
            .count();
        assert_eq!(in_zone, 1, "partition {partition} is at {replicas:?}");
    }
    for key in 0..50 {
        assert!(bucket.get(format!("key {key}")).await.unwrap().is_some());
    }
}

/// Saves an admin profile and returns its path.
fn profile_of(cluster: &Cluster) -> std::path::PathBuf {
    let path = cluster.directory().join("boss.toml");
    cluster.admin_profile().save(&path).unwrap();
    path
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_is_safe_to_stop_only_while_no_quorum_needs_it() {
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let ids: Vec<_> = (0..3)
        .map(|node| id_of(&admin, &cluster.address(node)))
        .collect();
    // A bucket with one replica needs every node that holds a partition of it.
    until_within(MOVES, "only the quorum blocks the stop", async || {
        reasons(&admin, ids[0]).await == [StopReasonKind::Quorum].into()
    })
    .await;
    admin.delete_bucket("single").await.unwrap();
    until_within(MOVES, "nodes 0 and 1 are safe to stop", async || {
        reasons(&admin, ids[0]).await.is_empty() && reasons(&admin, ids[1]).await.is_empty()
    })
    .await;
    let request = wire::http("GET", "/v1/safe-to-stop", "text/plain", 0, b"");
    for (name, status) in [(Some("tester"), "HTTP/1.1 200 "), (None, "HTTP/1.1 401 ")] {
        let answer = wire::ask(&cluster, 0, name, &request).await;
        assert!(
            answer.starts_with(status.as_bytes()),
            "{name:?}: {answer:?}"
        );
    }

    cluster.kill(2);
    let down = [StopReasonKind::Quorum, StopReasonKind::Keepers].into();
    until_within(MOVES, "the dead node is detected", async || {
        reasons(&admin, ids[0]).await == down
    })
    .await;
    let answer = wire::ask(&cluster, 0, Some("tester"), &request).await;
    assert!(answer.starts_with(b"HTTP/1.1 409 "), "{answer:?}");
    let asked = admin.safe_to_stop(ids[2]).await.unwrap_err();
    assert_eq!(asked.kind(), ErrorKind::Unavailable);
    // The other nodes store hints for the dead node.
    let bucket = admin.bucket("default");
    for key in 0..50 {
        let put = bucket.put(format!("key {key}"), "value");
        put.await.unwrap();
    }
    until_within(MOVES, "a node reports hints", async || {
        let kept = [reasons(&admin, ids[0]).await, reasons(&admin, ids[1]).await];
        kept.iter()
            .any(|kinds| kinds.contains(&StopReasonKind::Hints))
    })
    .await;
    cluster.restart(2).await;
    until_within(MOVES, "every node is safe to stop", async || {
        let mut safe = true;
        for id in &ids {
            safe &= reasons(&admin, *id).await.is_empty();
        }
        safe
    })
    .await;
}
