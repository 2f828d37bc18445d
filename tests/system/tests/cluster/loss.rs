//! Permanent disk loss in buckets with one or two replicas. Moves are blocked until an operator
//! accepts the loss, and then continue with the surviving data.

use annulet::admin::{MemberState, NodeId, View};
use annulet::{BucketOptions, Client, Level, Mode};
use annulet_tests::cluster::calls::{MOVES, read_at, replicas, until, until_within};
use annulet_tests::cluster::{Cluster, binary};
use std::process::{Command, Stdio};

const KEYS: usize = 60;
/// Bucket names and their replication factors.
const BUCKETS: [(&str, u8); 3] = [("one", 1), ("two", 2), ("three", 3)];

/// Runs `annulet cluster` without a terminal. Returns the exit code and all output.
fn run(cluster: &Cluster, args: &[&str]) -> (i32, String) {
    let path = cluster.directory().join("boss.toml");
    cluster.admin_profile().save(&path).unwrap();
    let output = Command::new(binary())
        .arg("cluster")
        .args(args)
        .arg("--profile")
        .arg(&path)
        .stdin(Stdio::null())
        .output();
    let output = output.unwrap();
    let text = [output.stdout, output.stderr].concat();
    (
        output.status.code().unwrap(),
        String::from_utf8(text).unwrap(),
    )
}

async fn fill(client: &Client) {
    for (name, replicas) in BUCKETS {
        let options = BucketOptions {
            replicas: Some(replicas),
            ..BucketOptions::new(Mode::Lww)
        };
        client.create_bucket(name, &options).await.unwrap();
        let bucket = client.bucket(name);
        for key in 0..KEYS {
            bucket.put(format!("key {key}"), "kept").await.unwrap();
        }
    }
}

/// Returns the keys of bucket `one` whose only replica is this node.
fn owned(client: &Client, node: usize) -> Vec<String> {
    let view = client.view();
    let bucket = client.bucket("one");
    let keys = (0..KEYS).map(|key| format!("key {key}"));
    keys.filter(|key| replicas(&view, &bucket, key) == [node])
        .collect()
}

/// Whether the node is third in any preference list. In such a partition, the other replicas
/// are a majority in every bucket.
fn is_third(view: &View, id: NodeId) -> bool {
    let place = view.place(id);
    let table = &view.table;
    let mut partitions = 0..table.partitions;
    partitions.any(|partition| table.regions[0].list(partition).nth(2) == place)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_after_the_loss_of_two_replicas_is_accepted_a_returning_node_exits() {
    let mut cluster = Cluster::start(5).await;
    let client = cluster.admin().await;
    fill(&client).await;
    let view = client.view();
    let id_of = |address: String| {
        let mut members = view.members.iter();
        members.find(|m| m.address == address).unwrap().id
    };
    let lost = [3, 4].map(|node| id_of(cluster.address(node)));
    (3..5).for_each(|node| cluster.kill(node));
    for id in lost {
        client.accept_loss(id).await.unwrap();
    }
    until_within(MOVES, "the lost nodes are removed", async || {
        let view = client.newest_view().await.unwrap();
        let gone = lost.iter().all(|id| view.member(*id).is_none());
        gone && view.table.joint.is_empty()
    })
    .await;
    // A key that lost two replicas is readable at quorum again, rebuilt from the third.
    let bucket = client.bucket("three");
    for key in (0..KEYS).map(|key| format!("key {key}")) {
        let found = bucket.get_with(key.clone(), &read_at(Level::Quorum)).await;
        assert!(found.is_ok(), "{key}: {found:?}");
        bucket.put(key, "new").await.unwrap();
    }
    cluster.try_restart(3).await;
    let status = cluster.ended(3).await;
    assert_eq!(status.code(), Some(3), "{}", cluster.log(3));
    assert!(cluster.log(3).contains("has left the cluster"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_accepting_a_disk_loss_drops_only_unreplicated_keys() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.admin().await;
    fill(&client).await;
    let id_of = |address: String| {
        let view = client.view();
        let member = view.members.iter().find(|m| m.address == address);
        member.unwrap().id
    };
    let lost = id_of(cluster.address(2));
    let only_there = owned(&client, 2);
    assert!(!only_there.is_empty() && only_there.len() < KEYS);

    cluster.kill(2);
    cluster.lose_data(2, 0, lost);
    cluster.restart(2).await;
    until_within(MOVES, "all unblocked moves finish", async || {
        let view = client.newest_view().await.unwrap();
        let state = view.member(lost).map(|member| member.state);
        state == Some(MemberState::Leaving) && !is_third(&view, lost)
    })
    .await;
    until("the status reports blocked moves", async || {
        let (code, status) = run(&cluster, &["status"]);
        assert_eq!(code, 0, "{status}");
        status.contains("BLOCKED")
    })
    .await;
    cluster
        .expect_findings("outage", &["decommission_blocked"])
        .await;
    let (_, status) = run(&cluster, &["status"]);
    for bucket in ["bucket one (replicas 1)", "bucket two (replicas 2)"] {
        assert!(status.contains(bucket), "{status}");
    }
    assert!(!status.contains("bucket three"), "{status}");
    let node = lost.to_string();
    let advice = format!("--accept-loss {node}");
    assert!(status.contains(&advice), "{status}");

    let (code, said) = run(&cluster, &["recover", "--accept-loss", &node]);
    assert_eq!(code, 2, "expected a confirmation error: {said}");
    assert!(said.contains("NO REPLICA left"), "{said}");
    let there = cluster.address(1);
    let (code, said) = run(&cluster, &["recover", "--accept-loss", &there, "--yes"]);
    assert_eq!(code, 1, "{said}");
    assert!(
        said.contains("is reachable, so its data is not lost"),
        "{said}"
    );
    assert!(client.newest_view().await.unwrap().member(lost).is_some());

    let (code, said) = run(&cluster, &["recover", "--accept-loss", &node, "--yes"]);
    assert_eq!(code, 0, "{said}");
    until_within(MOVES, "the lost node is removed", async || {
        let view = client.newest_view().await.unwrap();
        view.member(lost).is_none() && view.table.joint.is_empty()
    })
    .await;
    for (name, _) in BUCKETS {
        let bucket = client.bucket(name);
        for key in (0..KEYS).map(|key| format!("key {key}")) {
            let found = bucket.get_with(key.clone(), &read_at(Level::Quorum)).await;
            let is_lost = name == "one" && only_there.contains(&key);
            assert_eq!(found.unwrap().is_none(), is_lost, "{key} of {name}");
            bucket.put(key, "new").await.unwrap();
        }
    }
}
