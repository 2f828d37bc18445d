//! Joins, decommissions and capacity changes on a running cluster lose no data.

mod load;

use annulet::Profile;
use annulet::admin::View;
use annulet::admin::{MemberChanges, NodeId, RebalancePlan};
use annulet::{BucketOptions, Client, ErrorKind, Level, Mode};
use annulet_history::Outcome;
use annulet_tests::cluster::calls::{MOVES, read_at, until_within, write_at};
use annulet_tests::cluster::checks::Checks;
use annulet_tests::cluster::{Cluster, Options, Place, binary, wire};
use load::Load;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// Waits until the newest view satisfies the predicate.
async fn until_view(client: &Client, what: &str, is: impl Fn(&View) -> bool) -> Arc<View> {
    let look = async {
        loop {
            client.buckets().await.unwrap();
            let view = client.view();
            if is(&view) {
                return view;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let seen = tokio::time::timeout(MOVES, look).await;
    seen.unwrap_or_else(|_| {
        let view = client.view();
        let epoch = view.epoch;
        let joint = view.table.joint.len();
        panic!("timed out waiting until {what}: epoch {epoch}, {joint} partitions are joint")
    })
}

/// Counts the replicas of each member.
fn owned(view: &View) -> BTreeMap<NodeId, usize> {
    let mut owned = BTreeMap::new();
    for place in view.table.regions.iter().flat_map(|table| table.places()) {
        if let Some(member) = view.members.get(place as usize) {
            *owned.entry(member.id).or_default() += 1;
        }
    }
    owned
}

/// Whether no move is running or pending. A move can be pending while a node is down.
fn is_still(view: &View) -> bool {
    let left = RebalancePlan::of(view, &[], &BTreeMap::new());
    left.is_ok_and(|left| left.is_still())
}

/// Fails if another member has more replicas than this one.
fn expect_largest(view: &View, id: NodeId) {
    let owned = owned(view);
    let most = owned.values().max();
    assert_eq!(owned.get(&id), most, "{id}: {owned:?}");
}

fn id_of(client: &Client, address: &str) -> NodeId {
    let view = client.view();
    let member = view.members.iter().find(|m| m.address == address);
    member.unwrap().id
}

const KEYS: usize = 300;

/// Whether the bucket with one replica exists. Its data does not survive the loss of a node.
fn has_single(client: &Client) -> bool {
    client.view().bucket_named("single").is_some()
}

/// Writes short and long values to each kind of bucket, and deletes some of them.
async fn fill(client: &Client) {
    for key in 0..KEYS {
        let name = format!("key {key}");
        let value = match key % 50 {
            0 => vec![b'x'; 20_000],
            _ => name.clone().into_bytes(),
        };
        let put = async |bucket: &str| {
            let bucket = client.bucket(bucket);
            bucket.put(name.clone(), value.clone()).await.unwrap()
        };
        put("default").await;
        if has_single(client) {
            put("single").await;
        }
        if key % 10 == 0 {
            put("strong").await;
        }
        for (bucket, every) in [("default", 7), ("strong", 20)] {
            if key % every == 0 {
                client.bucket(bucket).delete(name.clone()).await.unwrap();
            }
        }
    }
}

async fn check(client: &Client) {
    for key in 0..KEYS {
        let name = format!("key {key}");
        let get = async |bucket: &str| client.bucket(bucket).get(name.clone()).await;
        let found = get("default").await.unwrap();
        assert_eq!(found.is_none(), key % 7 == 0, "default, {name}");
        if has_single(client) {
            let found = get("single").await.unwrap();
            let length = found.map(|entry| entry.value.len());
            let long = length.is_some_and(|length| length == 20_000);
            assert!(
                length.is_some() && long == (key % 50 == 0),
                "single, {name}: {length:?}"
            );
        }
        if key % 10 == 0 {
            let found = get("strong").await.unwrap();
            assert_eq!(found.is_none(), key % 20 == 0, "strong, {name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn decommission_under_load_loses_no_data() {
    let mut cluster = Cluster::start(4).await;
    let admin = cluster.admin().await;
    let client = cluster.client().await;
    fill(&client).await;
    let load = Load::start(&cluster).await;
    let leaves = id_of(&client, &cluster.address(3));
    let member = admin.remove_member(leaves).await.unwrap();
    assert!(member.is_some(), "removed before its replicas moved");
    let again = admin.remove_member(leaves).await.unwrap_err();
    assert_eq!(again.kind(), ErrorKind::Conflict);
    until_balanced(&client, 3).await;
    cluster.kill(3);
    load.goes_on().await;
    let client = cluster.client().await;
    load.end(&client).await;
    check(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statuses_match_the_view_that_the_client_has_afterwards() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let client = cluster.client().await;
    let larger = id_of(&client, &cluster.address(0));
    let changes = MemberChanges {
        capacity: Some(3),
        ..MemberChanges::default()
    };
    admin.set_member(larger, &changes).await.unwrap();
    let members = client.members().await;
    let status = members.iter().find(|member| member.id == larger).unwrap();
    let in_view = client.view().member(larger).unwrap().capacity;
    assert_eq!((status.capacity, in_view), (3, 3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn capacity_change_makes_progress_while_another_node_is_down() {
    let mut cluster = Cluster::start(5).await;
    let admin = cluster.admin().await;
    let client = cluster.client().await;
    fill(&client).await;
    let larger = id_of(&client, &cluster.address(0));
    let changes = MemberChanges {
        capacity: Some(3),
        ..MemberChanges::default()
    };
    admin.set_member(larger, &changes).await.unwrap();
    until_view(&client, "a rebalance starts", |view| {
        !view.table.joint.is_empty()
    })
    .await;
    cluster.kill(4);
    let before = owned(&client.newest_view().await.unwrap());
    until_view(&client, "it gains replicas while a node is down", |view| {
        owned(view)[&larger] > before[&larger]
    })
    .await;
    cluster.restart(4).await;
    let view = until_balanced(&client, 5).await;
    expect_largest(&view, larger);
    check(&client).await;
}

/// Waits until every partition has this many replicas and none is moving.
async fn until_lists_have(client: &Client, replicas: usize) {
    let is = |view: &View| {
        let places = replicas * view.table.partitions as usize;
        view.table.joint.is_empty() && owned(view).values().sum::<usize>() == places
    };
    until_view(client, &format!("each list has {replicas} replicas"), is).await;
}

const SOME_KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

async fn put_all(client: &Client, bucket: &str, value: &'static str) {
    for key in SOME_KEYS {
        client.bucket(bucket).put(key, value).await.unwrap();
    }
}

async fn expect_all(client: &Client, bucket: &str, value: &str) {
    for key in SOME_KEYS {
        let found = client.bucket(bucket).get(key).await.unwrap();
        assert_eq!(found.unwrap().value, value, "{bucket}, {key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_list_length_grows_for_five_replicas_and_shrinks_again() {
    let mut cluster = Cluster::start(5).await;
    let admin = cluster.admin().await;
    let client = cluster.client().await;
    fill(&client).await;
    let five = |mode| BucketOptions {
        replicas: Some(5),
        ..BucketOptions::new(mode)
    };
    let refused = admin.create_bucket("five", &five(Mode::Lww)).await;
    let why = refused.unwrap_err();
    assert_eq!(why.kind(), ErrorKind::InvalidInput);
    assert!(why.message().contains("--list-length 5"), "{why}");
    admin.set_list_length(5).await.unwrap();
    // The bucket's keys gain replicas as the preference lists grow.
    admin.create_bucket("five", &five(Mode::Lww)).await.unwrap();
    put_all(&client, "five", "early").await;
    until_lists_have(&client, 5).await;
    let strong = five(Mode::Strong);
    admin.create_bucket("strong five", &strong).await.unwrap();
    put_all(&client, "strong five", "early").await;
    let refused = admin.set_list_length(4).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidInput);
    assert!(refused.message().contains("has 5 replicas"), "{refused}");

    // Three of five are a majority, where one of three would not be.
    cluster.kill(3);
    cluster.kill(4);
    let names = ["five", "strong five"];
    for name in names {
        expect_all(&client, name, "early").await;
        put_all(&client, name, "late").await;
        expect_all(&client, name, "late").await;
    }
    cluster.restart(3).await;
    cluster.restart(4).await;

    for name in names {
        admin.delete_bucket(name).await.unwrap();
    }
    admin.set_list_length(3).await.unwrap();
    until_lists_have(&client, 3).await;
    check(&client).await;
}

/// Bootstraps a one-node cluster with a strong bucket. Also returns an admin client.
async fn bootstrapped() -> (Cluster, Client) {
    let cluster = Cluster::bootstrap().await;
    let admin = cluster.admin().await;
    let strong = BucketOptions::new(Mode::Strong);
    admin.create_bucket("strong", &strong).await.unwrap();
    (cluster, admin)
}

/// Waits until there are this many members, each has replicas, and no move is pending.
pub(super) async fn until_balanced(client: &Client, members: usize) -> Arc<View> {
    let is = |view: &View| {
        let all = view.members.len() == members && owned(view).len() == members;
        all && is_still(view)
    };
    until_view(client, &format!("{members} nodes are balanced"), is).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_cluster_grows_to_three_and_replaces_a_node_with_a_lost_disk() {
    let (mut cluster, client) = bootstrapped().await;
    fill(&client).await;
    cluster.join(0, 1).await;
    cluster.join(1, 1).await;
    let view = until_balanced(&client, 3).await;
    let place = |view: &View, address: &str| {
        let member = view.members.iter().find(|m| m.address == address);
        member.map(|member| (member.id, member.zone.clone()))
    };
    let (lost, zone) = place(&view, &cluster.address(2)).unwrap();
    assert_eq!(zone, "z2");
    check(&client).await;

    // A node with an empty disk cannot restart under an id that had data.
    cluster.kill(2);
    cluster.start_without_data(2).await;
    let status = cluster.ended(2).await;
    assert_eq!(status.code(), Some(2), "{}", cluster.log(2));
    let advice = format!("--replace {lost}");
    assert!(cluster.log(2).contains(&advice), "{}", cluster.log(2));

    cluster.lose_data(2, 0, lost);
    cluster.restart(2).await;
    // The replacement loses its disk too, before the first node is removed.
    let view = until_view(&client, "the lost node is leaving", |view| {
        let member = view.member(lost);
        member.is_none_or(|member| member.state.is_to_go())
    })
    .await;
    let mut others = view.members.iter().filter(|m| m.id != lost);
    let second = others.find(|m| m.address == cluster.address(2));
    cluster.kill(2);
    cluster.lose_data(2, 0, second.unwrap().id);
    cluster.restart(2).await;
    let is_new = |view: &View| place(view, &cluster.address(2)).is_some_and(|(id, _)| id != lost);
    until_view(&client, "the lost node is replaced", |view| {
        is_new(view) && view.member(lost).is_none()
    })
    .await;
    let view = until_balanced(&client, 3).await;
    assert!(owned(&view).values().all(|count| *count == 256));
    // Acknowledged writes are on two of the three nodes again, so any one can fail.
    cluster.kill(1);
    check(&client).await;
    cluster.restart(1).await;

    // A decommissioned node cannot rejoin.
    let leaves = id_of(&client, &cluster.address(1));
    client.remove_member(leaves).await.unwrap();
    until_view(&client, "the node is removed", |view| {
        view.member(leaves).is_none()
    })
    .await;
    cluster.kill(1);
    cluster.try_restart(1).await;
    let status = cluster.ended(1).await;
    assert_eq!(status.code(), Some(3), "{}", cluster.log(1));
    assert!(cluster.log(1).contains("has left the cluster"));
    check(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_cluster_file_member_with_a_lost_disk_is_refused_and_replaced() {
    let mut cluster = Cluster::start(3).await;
    // A bucket with one replica would lose data with the node.
    let admin = cluster.admin().await;
    admin.delete_bucket("single").await.unwrap();
    let client = cluster.client().await;
    fill(&client).await;
    let lost = id_of(&client, &cluster.address(2));
    cluster.kill(2);
    cluster.start_without_data(2).await;
    let status = cluster.ended(2).await;
    assert_eq!(status.code(), Some(3), "{}", cluster.log(2));
    check(&client).await;
    let advice = |by: usize| format!("--join {} --replace {lost}", cluster.address(by));
    let said = cluster.log(2);
    assert!(
        [0, 1]
            .map(advice)
            .iter()
            .any(|advice| said.contains(advice)),
        "{said}"
    );

    cluster.lose_data(2, 0, lost);
    cluster.restart(2).await;
    until_view(&client, "the lost node is replaced", |view| {
        view.member(lost).is_none() && view.members.len() == 3
    })
    .await;
    until_balanced(&client, 3).await;
    // Acknowledged writes are on two of the three nodes again, so any one can fail.
    cluster.kill(1);
    check(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_node_that_joins_in_a_new_region_receives_all_existing_data() {
    let place = |index: usize| Place {
        zone: format!("z{index}"),
        region: "east".into(),
        capacity: None,
    };
    let options = Options {
        places: (0..3).map(place).collect(),
        ..Options::default()
    };
    let mut cluster = Cluster::start_with(options).await;
    let client = cluster.client().await;
    fill(&client).await;
    let newcomer = cluster.join_region(0, "west").await;
    let view = until_view(&client, "the new region has every partition", |view| {
        let places = owned(view).values().sum::<usize>();
        view.table.joint.is_empty() && places == 4 * view.table.partitions as usize
    })
    .await;
    let id = id_of(&client, &cluster.address(newcomer));
    assert_eq!(view.member(id).unwrap().region, "west");
    assert_eq!(owned(&view)[&id], view.table.partitions as usize);

    let connect = async |region: &str| {
        let profile = Profile {
            region: Some(region.to_owned()),
            ..cluster.profile()
        };
        Client::connect(profile).await.unwrap().bucket("default")
    };
    let east = connect("east").await;
    let west = connect("west").await;
    // Read from the new node alone first, because reads at `quorum` would repair it.
    for (level, bucket) in [
        (Level::LocalQuorum, &west),
        (Level::LocalQuorum, &east),
        (Level::Quorum, &west),
        (Level::Quorum, &east),
    ] {
        for key in 0..KEYS {
            let found = bucket.get_with(format!("key {key}"), &read_at(level)).await;
            assert_eq!(found.unwrap().is_none(), key % 7 == 0, "key {key}, {level}");
        }
    }
    let everywhere = write_at(Level::EachQuorum);
    let put = east.put_with("new", "value", &everywhere);
    put.await.unwrap();
    let found = west.get_with("new", &read_at(Level::LocalQuorum)).await;
    assert_eq!(found.unwrap().unwrap().value, "value");
    check(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_joins_with_an_advertised_port_other_than_its_listen_port() {
    let options = Options {
        relays: true,
        ..Options::servers(1)
    };
    let mut cluster = Cluster::start_with(options).await;
    let client = cluster.client().await;
    put_all(&client, "default", "value").await;
    let newcomer = cluster.join(0, 1).await;
    let address = cluster.address(newcomer);
    let tls = wire::tls(&cluster, Some("tester"));
    let bucket = client.bucket("default");
    until_within(MOVES, "the new node serves reads at `all`", async || {
        for key in SOME_KEYS {
            let found = bucket.get_with(key, &read_at(Level::All)).await;
            assert_eq!(found.unwrap().unwrap().value, "value", "{key}");
        }
        wire::metric(&address, &tls, "annulet_reads_total").await > 0.0
    })
    .await;
    // The view has only the relay addresses, so every request went through a relay.
    let view = client.view();
    let known = view.members.iter().map(|member| member.address.clone());
    let relays = [cluster.address(0), address];
    assert_eq!(known.collect::<BTreeSet<_>>(), relays.into());
}

/// Adds six nodes to three. One is killed while it streams data, and is restarted later.
async fn grow_to_nine(cluster: &mut Cluster, client: &Client) {
    cluster.join(0, 1).await;
    let killed = cluster.join(0, 3).await;
    until_view(client, "both new nodes have replicas", |view| {
        owned(view).len() == 5
    })
    .await;
    cluster.kill(killed);
    // Moves to these nodes start while the killed node is down.
    for capacity in [1, 2, 4, 1] {
        cluster.join(0, capacity).await;
    }
    until_view(client, "another new node has replicas", |view| {
        owned(view).len() > 5
    })
    .await;
    cluster.restart(killed).await;
    let view = until_balanced(client, 9).await;
    expect_largest(&view, id_of(client, &cluster.address(7)));
}

/// Decommissions five of nine nodes. Meanwhile, a remaining node is killed and restarted.
async fn shrink_to_four(cluster: &mut Cluster, client: &Client) {
    for node in [1, 2, 3, 5] {
        let id = id_of(client, &cluster.address(node));
        client.remove_member(id).await.unwrap();
    }
    until_view(client, "a rebalance starts", |view| {
        !view.table.joint.is_empty()
    })
    .await;
    cluster.kill(8);
    // This node's replicas start to move while the killed node is down.
    let last = id_of(client, &cluster.address(6));
    client.remove_member(last).await.unwrap();
    let before = owned(&client.newest_view().await.unwrap());
    until_view(client, "the last leaving node loses replicas", |view| {
        owned(view).get(&last) < before.get(&last)
    })
    .await;
    cluster.restart(8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_scaling_from_one_to_nine_to_four_nodes_loses_no_data() {
    let (mut cluster, client) = bootstrapped().await;
    // Quorums grow with the preference lists.
    let load = Load::start(&cluster).await;
    cluster.join(0, 2).await;
    cluster.join(0, 1).await;
    until_balanced(&client, 3).await;
    fill(&client).await;
    let commands = (0..2).map(|_| Command::new(binary())).collect();
    let checks = Checks::start(commands, cluster.directory(), 170);
    grow_to_nine(&mut cluster, &client).await;
    shrink_to_four(&mut cluster, &client).await;
    until_balanced(&client, 4).await;
    for node in [1, 2, 3, 5, 6] {
        cluster.kill(node);
    }
    load.goes_on().await;
    let client = cluster.client().await;
    load.end(&client).await;
    check(&client).await;
    let recorded = checks.stop().await;
    recorded.expect_linearizable();
    let ok = recorded.count(|outcome| matches!(outcome, Outcome::Ok(_)));
    assert!(ok > 500, "history too short: {ok} successful operations");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_five_replicas_are_rebuilt_after_two_nodes_die_unless_a_smaller_bucket_blocks() {
    let mut cluster = Cluster::start(7).await;
    let admin = cluster.admin().await;
    let smaller = admin.buckets().await.unwrap();
    admin.set_list_length(5).await.unwrap();
    until_lists_have(&admin, 5).await;
    until_balanced(&admin, 7).await;
    let names = ["five", "strong five"];
    for (name, mode) in names.into_iter().zip([Mode::Lww, Mode::Strong]) {
        let five = BucketOptions {
            replicas: Some(5),
            ..BucketOptions::new(mode)
        };
        admin.create_bucket(name, &five).await.unwrap();
        put_all(&admin, name, "before").await;
    }
    for node in [5, 6] {
        cluster.kill(node);
    }
    for node in [5, 6] {
        let id = id_of(&admin, &cluster.address(node));
        let is_leaving = async || admin.remove_member(id).await.is_ok();
        until_within(MOVES, "the decommission starts", is_leaving).await;
    }

    let (_, status) = cluster.status(&[]);
    assert!(status.contains("bucket default (replicas 3)"), "{status}");
    assert!(!status.contains("(replicas 5)"), "{status}");
    for bucket in smaller {
        admin.delete_bucket(&bucket.name).await.unwrap();
    }
    let (_, status) = cluster.status(&[]);
    assert!(!status.contains("BLOCKED"), "{status}");
    until_balanced(&admin, 5).await;

    // The rebuilt lists again survive two failures.
    cluster.kill(3);
    cluster.kill(4);
    for name in names {
        expect_all(&admin, name, "before").await;
    }
}
