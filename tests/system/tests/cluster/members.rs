//! Members that leave and get other shares while real servers serve, and lose nothing.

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

/// Waits until the newest view is so.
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
        let (epoch, joint) = (view.epoch, view.table.joint.len());
        panic!("waited too long until {what}: epoch {epoch}, {joint} partitions are joint")
    })
}

/// Places in the lists by member.
fn owned(view: &View) -> BTreeMap<NodeId, usize> {
    let mut owned = BTreeMap::new();
    for place in view.table.regions.iter().flat_map(|table| table.places()) {
        if let Some(member) = view.members.get(place as usize) {
            *owned.entry(member.id).or_default() += 1;
        }
    }
    owned
}

/// Whether nothing moves, and nothing is left to: that may wait for a server that is away.
fn is_still(view: &View) -> bool {
    let left = RebalancePlan::of(view, &[], &BTreeMap::new());
    left.is_ok_and(|left| left.is_still())
}

/// Fails unless nobody owns more than this member.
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

/// Whether there is a bucket of one replica, which does not outlive the loss of its server.
fn has_single(client: &Client) -> bool {
    client.view().bucket_named("single").is_some()
}

/// Values of each kind of bucket, and long ones. Some are deleted again.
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
async fn a_server_leaves_under_load_and_nothing_is_lost() {
    let mut cluster = Cluster::start(4).await;
    let (admin, client) = (cluster.admin().await, cluster.client().await);
    fill(&client).await;
    let load = Load::start(&cluster).await;
    let leaves = id_of(&client, &cluster.address(3));
    let member = admin.remove_member(leaves).await.unwrap();
    assert!(member.is_some(), "it is one until it owns nothing");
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
async fn a_server_gets_another_share_while_others_are_killed() {
    let mut cluster = Cluster::start(5).await;
    let (admin, client) = (cluster.admin().await, cluster.client().await);
    fill(&client).await;
    let larger = id_of(&client, &cluster.address(0));
    let changes = MemberChanges {
        capacity: Some(3),
        ..MemberChanges::default()
    };
    admin.set_member(larger, &changes).await.unwrap();
    until_view(&client, "something moves", |view| {
        !view.table.joint.is_empty()
    })
    .await;
    cluster.kill(4);
    let before = owned(&client.newest_view().await.unwrap());
    until_view(&client, "it gets more while another is away", |view| {
        owned(view)[&larger] > before[&larger]
    })
    .await;
    cluster.restart(4).await;
    let view = until_balanced(&client, 5).await;
    expect_largest(&view, larger);
    check(&client).await;
}

/// Waits until every partition has so many owners, and nothing moves.
async fn until_lists_have(client: &Client, owners: usize) {
    let is = |view: &View| {
        let places = owners * view.table.partitions as usize;
        view.table.joint.is_empty() && owned(view).values().sum::<usize>() == places
    };
    until_view(client, &format!("each list has {owners} owners"), is).await;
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
async fn long_tier_longer_lists_let_buckets_have_five_replicas_and_get_shorter_without_them() {
    let mut cluster = Cluster::start(5).await;
    let (admin, client) = (cluster.admin().await, cluster.client().await);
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
    // Its keys get further owners as the lists get longer.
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

/// A cluster of one server that began it, with a strong bucket, and who may change it.
async fn bootstrapped() -> (Cluster, Client) {
    let cluster = Cluster::bootstrap().await;
    let admin = cluster.admin().await;
    let strong = BucketOptions::new(Mode::Strong);
    admin.create_bucket("strong", &strong).await.unwrap();
    (cluster, admin)
}

/// Waits until there are so many members, each owns something, and nothing is left to move.
pub(super) async fn until_balanced(client: &Client, members: usize) -> Arc<View> {
    let is = |view: &View| {
        let all = view.members.len() == members && owned(view).len() == members;
        all && is_still(view)
    };
    until_view(client, &format!("{members} servers have their share"), is).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_tier_one_server_grows_to_three_and_one_that_lost_its_data_is_replaced() {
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

    // An empty disk does not come back under the id that had data.
    cluster.kill(2);
    cluster.start_without_data(2).await;
    let status = cluster.ended(2).await;
    assert_eq!(status.code(), Some(2), "{}", cluster.log(2));
    let advice = format!("--replace {lost}");
    assert!(cluster.log(2).contains(&advice), "{}", cluster.log(2));

    cluster.lose_data(2, 0, lost);
    cluster.restart(2).await;
    // The disk of the one in its place is lost as well, before the first is gone.
    let view = until_view(&client, "the lost one is to go", |view| {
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
    until_view(&client, "the lost one is replaced", |view| {
        is_new(view) && view.member(lost).is_none()
    })
    .await;
    let view = until_balanced(&client, 3).await;
    assert!(owned(&view).values().all(|count| *count == 256));
    // What was acknowledged is on two of the three again, whichever is lost.
    cluster.kill(1);
    check(&client).await;
    cluster.restart(1).await;

    // Who has left does not come back.
    let leaves = id_of(&client, &cluster.address(1));
    client.remove_member(leaves).await.unwrap();
    until_view(&client, "it is gone", |view| view.member(leaves).is_none()).await;
    cluster.kill(1);
    cluster.try_restart(1).await;
    let status = cluster.ended(1).await;
    assert_eq!(status.code(), Some(3), "{}", cluster.log(1));
    assert!(cluster.log(1).contains("has left the cluster"));
    check(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_tier_a_listed_server_that_lost_its_data_is_refused_and_replaced() {
    let mut cluster = Cluster::start(3).await;
    // What had one replica would be lost with it.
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
    until_view(&client, "it is replaced", |view| {
        view.member(lost).is_none() && view.members.len() == 3
    })
    .await;
    until_balanced(&client, 3).await;
    // What was acknowledged is on two of the three again, whichever is lost.
    cluster.kill(1);
    check(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_tier_a_server_that_joins_in_another_region_gets_all_that_was_stored_before() {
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
    let view = until_view(&client, "the new region owns everything, too", |view| {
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
    let (east, west) = (connect("east").await, connect("west").await);
    // First by the newcomer alone: reads at `quorum` would bring it what it lacks.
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
async fn a_server_joins_that_is_reached_at_another_port_than_it_listens_on() {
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
    until_within(MOVES, "it answers reads of all owners", async || {
        for key in SOME_KEYS {
            let found = bucket.get_with(key, &read_at(Level::All)).await;
            assert_eq!(found.unwrap().unwrap().value, "value", "{key}");
        }
        wire::metric(&address, &tls, "annulet_reads_total").await > 0.0
    })
    .await;
    // Whoever asked it did so through its relay: nobody knows another address.
    let view = client.view();
    let known = view.members.iter().map(|member| member.address.clone());
    let relays = [cluster.address(0), address];
    assert_eq!(known.collect::<BTreeSet<_>>(), relays.into());
}

/// Six servers join three. One of them is killed while it copies, and comes back.
async fn grow_to_nine(cluster: &mut Cluster, client: &Client) {
    cluster.join(0, 1).await;
    let killed = cluster.join(0, 3).await;
    until_view(client, "both own something", |view| owned(view).len() == 5).await;
    cluster.kill(killed);
    // What these get begins to move while it is away.
    for capacity in [1, 2, 4, 1] {
        cluster.join(0, capacity).await;
    }
    until_view(client, "one more owns something", |view| {
        owned(view).len() > 5
    })
    .await;
    cluster.restart(killed).await;
    let view = until_balanced(client, 9).await;
    expect_largest(&view, id_of(client, &cluster.address(7)));
}

/// Five of nine leave. One that stays is killed meanwhile, and comes back.
async fn shrink_to_four(cluster: &mut Cluster, client: &Client) {
    for node in [1, 2, 3, 5] {
        let id = id_of(client, &cluster.address(node));
        client.remove_member(id).await.unwrap();
    }
    until_view(client, "something moves", |view| {
        !view.table.joint.is_empty()
    })
    .await;
    cluster.kill(8);
    // What this one owns begins to move while the other is away.
    let last = id_of(client, &cluster.address(6));
    client.remove_member(last).await.unwrap();
    let before = owned(&client.newest_view().await.unwrap());
    until_view(client, "the last to leave owns less", |view| {
        owned(view).get(&last) < before.get(&last)
    })
    .await;
    cluster.restart(8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_tier_from_one_to_nine_to_four_servers_under_load_nothing_is_lost() {
    let (mut cluster, client) = bootstrapped().await;
    // As lists get longer, so do quorums.
    let load = Load::start(&cluster).await;
    cluster.join(0, 2).await;
    cluster.join(0, 1).await;
    until_balanced(&client, 3).await;
    fill(&client).await;
    let commands = (0..2).map(|_| Command::new(binary())).collect();
    let checks = Checks::start(commands, cluster.folder(), 170);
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
    assert!(ok > 500, "{ok} operations are not much of a history");
}
