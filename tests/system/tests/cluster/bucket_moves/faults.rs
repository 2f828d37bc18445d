//! Moves beside recovering replicas, decommissions and lost regions.

use super::*;
use crate::torn::until_says;
use annulet::Durability;
use annulet_tests::cluster::wal;
use bytes::Bytes;

fn keys() -> impl Iterator<Item = Bytes> {
    (0..60).map(|number| format!("order:{number}").into())
}

async fn put_all(client: &Client, value: &'static str) {
    let rows = keys().map(|key| (key, Bytes::from(value)));
    let written = client.bucket("orders").multi_put(rows).await;
    assert!(written.iter().all(Result::is_ok), "{written:?}");
}

async fn values(client: &Client) -> Vec<Option<Bytes>> {
    let found = client.bucket("orders").multi_get(keys()).await.into_iter();
    found
        .map(|one| one.unwrap().map(|entry| entry.value))
        .collect()
}

fn succeed(cluster: &Cluster, args: &str) -> String {
    let (code, text) = run_command(cluster, args);
    assert_eq!(code, Some(0), "{args}: {text}");
    text
}

async fn is_joint(admin: &Client) -> bool {
    !admin.newest_view().await.unwrap().table.joint.is_empty()
}

/// Nodes 1 and 2 acknowledge writes that node 0 misses. Node 1 loses them, and node 2 stays down.
async fn shrink_beside_a_recovering_replica(mode: Mode, durability: Durability) {
    let mut options = in_regions(&["eu", "us"], 3);
    options.places.pop();
    let (mut cluster, admin) = start_with(options).await;
    let spec = BucketSpec {
        regions: vec!["eu".into()],
        durability: Some(durability),
        ..BucketSpec::new(mode)
    };
    admin.create_bucket_with("orders", &spec).await.unwrap();
    put_all(&admin, "unpaid").await;
    assert!(cluster.stop(0));
    // This sync makes the old values durable on node 1.
    admin.bucket("default").put("k", "v").await.unwrap();
    let before = std::fs::read(wal::newest(&cluster.data(1))).unwrap();
    put_all(&admin, "paid").await;
    cluster.kill(1);
    // A clean stop, so that this node loses nothing.
    assert!(cluster.stop(2));
    std::fs::write(wal::newest(&cluster.data(1)), before).unwrap();
    if durability == Durability::Group {
        wal::append_torn_record(&cluster.data(1));
    }
    for node in [1, 0] {
        cluster.restart(node).await;
    }
    until("the move starts", async || {
        admin.move_bucket("orders", &to(Some(1), &[])).await.is_ok()
    })
    .await;
    until("partitions try to switch", async || is_joint(&admin).await).await;
    until("they give up their slots", async || !is_joint(&admin).await).await;
    let status = admin.bucket_move_status("orders").await.unwrap();
    assert_eq!(status.partitions_left, status.partitions);

    cluster.restart(2).await;
    reach(&admin, "orders", MovePhase::Done).await;
    assert_eq!(values(&admin).await, vec![Some("paid".into()); 60]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_shrinking_waits_for_a_replica_with_a_torn_log() {
    shrink_beside_a_recovering_replica(Mode::Strong, Durability::Group).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_shrinking_waits_for_a_replica_that_lost_unsynced_writes() {
    shrink_beside_a_recovering_replica(Mode::Lww, Durability::Async).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_an_async_bucket_does_not_stop_the_rebuild_after_a_power_cut() {
    let (mut cluster, admin) = start(&[""], 4).await;
    admin.delete_bucket("single").await.unwrap();
    succeed(
        &cluster,
        "bucket create scratch --mode lww --durability async",
    );
    let marks = Marks::new(10);
    marks.write(&admin, "default").await;
    (0..4).for_each(|node| cluster.kill(node));
    for node in 0..3 {
        cluster.restart(node).await;
    }
    succeed(&cluster, &format!("node leave {}", cluster.address(3)));
    until_within(PHASE_MAX, "the dead node has left", async || {
        (admin.newest_view().await).is_ok_and(|view| view.members.len() == 3)
    })
    .await;
    marks.expect_stored(&admin, "default").await;
    assert!(cluster.log(0).contains("that only that node had are lost"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_rebuild_beside_a_recovering_replica_waits_until_the_loss_is_accepted() {
    let (mut cluster, admin) = start(&[""], 4).await;
    admin.delete_bucket("single").await.unwrap();
    let marks = Marks::new(10);
    marks.write(&admin, "default").await;
    cluster.kill(3);
    cluster.kill(1);
    wal::append_torn_record(&cluster.data(1));
    cluster.restart(1).await;
    until_says(&cluster, 1, "recovering").await;
    let dead = cluster.address(3);
    succeed(&cluster, &format!("node leave {dead}"));
    until("the status names the remedy", async || {
        let (_, text) = cluster.status(&[]);
        text.contains("recover them without") && text.contains("--accept-loss")
    })
    .await;
    let text = succeed(
        &cluster,
        &format!("cluster recover --accept-loss {dead} --yes"),
    );
    assert!(text.contains("is recovering from a crash"), "{text}");
    until_within(PHASE_MAX, "the dead node has left", async || {
        admin.newest_view().await.unwrap().members.len() == 3
    })
    .await;
    marks.expect_stored(&admin, "default").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_move_waits_and_says_why_when_its_target_loses_nodes() {
    let (mut cluster, admin) = start(&["eu", "us"], 3).await;
    for name in ["default", "async", "single", "strong"] {
        admin.delete_bucket(name).await.unwrap();
    }
    create_in_eu(&admin, "orders", Mode::Strong).await;
    put_all(&admin, "paid").await;
    cluster.kill(5);
    succeed(&cluster, "bucket move orders --regions us --no-wait");
    for node in [5, 4] {
        let text = succeed(
            &cluster,
            &format!("node leave {} --yes", cluster.address(node)),
        );
        assert!(
            text.contains("fewer than the replicas of 1 bucket (orders)"),
            "{text}"
        );
    }
    until_within(PHASE_MAX, "both nodes have left", async || {
        admin.newest_view().await.unwrap().members.len() == 4
    })
    .await;
    let text = succeed(&cluster, "bucket move orders --no-wait");
    assert!(
        text.contains("256 of 256 partitions left; it waits"),
        "{text}"
    );
    assert!(text.contains("region `us` has 1"), "{text}");
    succeed(&cluster, "bucket move orders --cancel --no-wait");
    reach(&admin, "orders", MovePhase::Done).await;
    cluster.kill(0);
    assert_eq!(values(&admin).await, vec![Some("paid".into()); 60]);
}

/// Follows the manual's steps.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_bucket_returns_from_a_target_that_is_lost_halfway() {
    let (mut cluster, admin) = start(&["eu", "us"], 3).await;
    create_in_eu(&admin, "orders", Mode::Strong).await;
    put_all(&admin, "saved").await;
    let backup = cluster.directory().join("backup");
    let backup = backup.display();
    succeed(&cluster, &format!("backup {backup} --bucket orders"));
    put_all(&admin, "paid").await;
    admin
        .move_bucket("orders", &to(None, &["us"]))
        .await
        .unwrap();
    until_within(PHASE_MAX, "a quarter has switched", async || {
        let view = admin.newest_view().await.unwrap();
        view.bucket_move().unwrap().pending(256) <= 192
    })
    .await;
    (3..6).for_each(|node| cluster.kill(node));

    let view = admin.view();
    let is_in_eu = |voter: &&annulet::admin::NodeId| view.member(**voter).unwrap().region == "eu";
    if 2 * view.tip.keepers.iter().filter(is_in_eu).count() <= view.tip.keepers.len() {
        succeed(&cluster, "cluster recover --yes");
    }
    succeed(&cluster, "bucket move orders --cancel --no-wait");
    let view = admin.newest_view().await.unwrap();
    let number = view.bucket_move().unwrap().target.number;
    let has_switched = |key: &Bytes| {
        let partition = view.hash(number, key).partition(view.table.partitions);
        view.bucket_move().unwrap().has_switched(partition)
    };
    let lost = Vec::from_iter((3..6).map(|node| cluster.address(node))).join(",");
    let text = succeed(
        &cluster,
        &format!("cluster recover --accept-loss {lost} --yes"),
    );
    assert!(
        text.contains("bucket orders") && text.contains("NO REPLICA"),
        "{text}"
    );
    reach(&admin, "orders", MovePhase::Done).await;
    assert_eq!(admin.bucket_spec("orders").await.unwrap().regions, ["eu"]);

    succeed(
        &cluster,
        &format!("restore {backup} --bucket orders --prefix order:"),
    );
    for (key, value) in keys().zip(values(&admin).await) {
        let value = value.unwrap();
        assert!(
            value == "paid" || value == "saved" && has_switched(&key),
            "{key:?}"
        );
    }
    assert!(!keys().all(|key| has_switched(&key)));
    admin
        .move_bucket("orders", &to(Some(2), &[]))
        .await
        .unwrap();
    reach(&admin, "orders", MovePhase::Done).await;
}
