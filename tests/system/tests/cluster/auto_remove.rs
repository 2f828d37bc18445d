//! Automatic removal of dead nodes, as an operator uses it.

use annulet::Level;
use annulet::admin::{MemberState, NodeId};
use annulet_replica::storage::{Family, Span, Store};
use annulet_server::storage::rocks::{RocksStore, Sizes};
use annulet_tests::cluster::calls::{MOVES, read_at, replicas, until, until_within, write_at};
use annulet_tests::cluster::{Cluster, Options, Place, binary};
use serde_json::Value;
use std::process::Command;

const NODES: usize = 9;

/// Runs the CLI with the admin profile, and returns its output.
fn cli(cluster: &Cluster, line: &str) -> String {
    let profile = cluster.directory().join("admin.toml");
    cluster.admin_profile().save(&profile).unwrap();
    let mut command = Command::new(binary());
    let output = command.arg("--profile").arg(profile).args(line.split(' '));
    let output = output.output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn logged(cluster: &Cluster, text: &str) -> usize {
    (0..NODES)
        .map(|node| cluster.log(node).matches(text).count())
        .sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_dead_node_is_rebuilt_elsewhere_unless_it_is_exempt_or_too_many_are_down() {
    let place = |index| Place {
        zone: format!("z{}", index % 3),
        ..Place::default()
    };
    let options = Options {
        places: (0..NODES).map(place).collect(),
        limits: "hello_ms = 300".into(),
        ..Options::default()
    };
    let mut cluster = Cluster::start_with(options).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    let keys: Vec<_> = (0..200).map(|n| n.to_string()).collect();
    for key in &keys {
        bucket.put(key, key.clone()).await.unwrap();
    }
    assert!(!cli(&cluster, "cluster status").contains("auto-remove"));
    cli(&cluster, "bucket delete single --yes");
    let set = "cluster set --auto-remove-after 10s --auto-remove-max-unreachable 20";
    assert!(cli(&cluster, set).starts_with("auto-remove: after 10s, unless more than 20 %"));
    // The first node is the controller.
    let dead = cluster.address(0);
    let exempt = cluster.address(6);
    cli(&cluster, &format!("node maintenance {exempt} on"));
    cluster.kill(0);
    cluster.kill(6);

    let refusal = format!("auto-remove: REFUSED for {dead}: too large a share of the nodes");
    let shows = |cluster: &Cluster, text: &str| cli(cluster, "cluster status").contains(text);
    until("the refusal shows", async || shows(&cluster, &refusal)).await;
    assert!(logged(&cluster, "refusing to remove unreachable nodes") > 0);

    cli(&cluster, "cluster set --auto-remove-max-unreachable 25");
    let decision = format!("auto-remove: decommissioned {dead} at ");
    let is_shown = async || {
        let view = client.newest_view().await.unwrap();
        !view.auto_remove().removals.is_empty() && shows(&cluster, &decision)
    };
    until_within(MOVES, "the decision shows", is_shown).await;
    let status: Value = serde_json::from_str(&cli(&cluster, "--json cluster status")).unwrap();
    let hold = &status["auto_remove"]["holds"][0];
    assert_eq!(hold["reason"], "maintenance", "{status}");
    assert_eq!(hold["nodes"][0]["address"], *exempt);

    cluster.restart(6).await;
    let has_left = async || client.newest_view().await.unwrap().members.len() == NODES - 1;
    until_within(MOVES, "the dead node has left", has_left).await;
    assert_eq!(logged(&cluster, "decommissioning a dead node"), 1);
    assert!(logged(&cluster, "rebuilding the replicas of an unreachable node") > 1);
    let view = client.view();
    assert_eq!(view.member(NodeId(1)), None);
    assert_eq!(view.member(NodeId(7)).unwrap().state, MemberState::Active);
    for key in keys {
        let entry = bucket.get_with(&key, &read_at(Level::All)).await.unwrap();
        assert_eq!(entry.unwrap().value, key);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_node_that_returns_after_its_removal_exits_and_keeps_its_data() {
    let mut cluster = Cluster::start(4).await;
    let admin = cluster.admin().await;
    admin.delete_bucket("single").await.unwrap();
    let bucket = admin.bucket("default");
    let mut held = 0;
    for key in (0..200).map(|n| n.to_string()) {
        bucket
            .put_with(&key, "v", &write_at(Level::All))
            .await
            .unwrap();
        held += usize::from(replicas(&admin.view(), &bucket, &key).contains(&3));
    }
    cluster.signal(3, "STOP");
    admin.remove_member(NodeId(4)).await.unwrap();
    let has_left = async || admin.newest_view().await.unwrap().members.len() == 3;
    until_within(MOVES, "the node has left", has_left).await;
    cluster.signal(3, "CONT");

    assert_eq!(cluster.ended(3).await.code(), Some(3));
    assert!(cluster.log(3).contains("its data directory is kept"));
    let sizes = Sizes {
        cache: 8 << 20,
        write_buffer: 8 << 20,
        open_files: 64,
        background_jobs: 2,
    };
    let store = RocksStore::open(&cluster.data(3).join("store"), sizes, false).unwrap();
    let all = Span::prefix(&[], usize::MAX, usize::MAX).in_bucket(1);
    assert_eq!(
        store.range(Family::Records, &all).unwrap().entries.len(),
        held
    );
    assert!(cli(&cluster, "cluster set --help").contains("gives up the writes"));
}
