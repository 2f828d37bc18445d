//! Home regions, forwarding, local moves and cached views, on real nodes without a WAN delay.

use annulet::admin::BucketSpec;
use annulet::{Client, ConnectOptions, ErrorKind, Level, Mode, WatchEvent, WatchOptions};
use annulet_tests::cluster::calls::{read_at, until, until_within, write_at};
use annulet_tests::cluster::relay::Relay;
use annulet_tests::cluster::wire::{metric_of, repair_report};
use annulet_tests::cluster::{Cluster, Options};
use std::time::Duration;

const KEYS: u64 = 20;

/// Three nodes in each region, and a client of the first with the admin role.
async fn start(regions: &[&str]) -> (Cluster, Client) {
    let mut options = Options::servers(3 * regions.len());
    for (index, place) in options.places.iter_mut().enumerate() {
        place.region = regions[index / 3].into();
    }
    let cluster = Cluster::start_with(options).await;
    let admin = client(&cluster, regions[0]).await;
    (cluster, admin)
}

async fn client(cluster: &Cluster, region: &str) -> Client {
    let mut profile = cluster.admin_profile();
    profile.region = Some(region.into());
    Client::connect(profile).await.unwrap()
}

async fn stored(cluster: &Cluster, node: usize, bucket: u32) -> u64 {
    let shares = repair_report(cluster, node).await.buckets;
    let share = shares.iter().find(|share| share.bucket == bucket);
    share.map_or(0, |share| share.keys)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_is_stored_only_in_its_home_region_when_written_remotely() {
    let (mut cluster, admin) = start(&["eu", "us"]).await;
    let mut buckets = Vec::new();
    for &mode in Mode::ALL {
        let spec = BucketSpec {
            regions: vec!["us".into()],
            ..BucketSpec::new(mode)
        };
        let created = admin.create_bucket_with(format!("us-{mode}"), &spec).await;
        buckets.push(created.unwrap());
    }
    // The buckets' hints must stay in the home region too.
    cluster.kill(5);
    for (bucket, key) in buckets.iter().flat_map(|b| (0..KEYS).map(move |k| (b, k))) {
        let bucket = admin.bucket(&bucket.name);
        bucket.put(key.to_string(), "v").await.unwrap();
    }
    admin.close().await;
    for bucket in &buckets {
        until("the home region has every key", async || {
            stored(&cluster, 3, bucket.number).await == KEYS
        })
        .await;
    }
    for node in 0..3 {
        assert_eq!(metric_of(&cluster, node, "annulet_writes_total").await, 0.0);
    }

    let admin = client(&cluster, "eu").await;
    let moved = admin.set_bucket_regions("us-lww", &["eu".into()]).await;
    assert_eq!(moved.unwrap_err().kind(), ErrorKind::InvalidInput);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_write_is_forwarded_after_the_client_exits_and_nodes_restart() {
    let (mut cluster, admin) = start(&["eu", "us"]).await;
    (3..6).for_each(|node| cluster.kill(node));
    let bucket = admin.bucket("default");
    for key in 0..KEYS {
        let options = write_at(Level::LocalQuorum);
        let put = bucket.put_with(key.to_string(), "v", &options);
        put.await.unwrap();
    }
    admin.close().await;
    (0..3).for_each(|node| cluster.kill(node));
    cluster.start_all().await;
    until("every write is forwarded once", async || {
        let mut forwarded = 0.0;
        for node in 0..3 {
            forwarded += metric_of(&cluster, node, "annulet_forwarded_total").await;
        }
        forwarded >= KEYS as f64
    })
    .await;
    let number = admin.view().bucket_named("default").unwrap().number;
    for node in 3..6 {
        until("every remote replica has them", async || {
            stored(&cluster, node, number).await == KEYS
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_watch_sees_forwarded_writes_and_survives_a_remote_outage() {
    let (mut cluster, eu) = start(&["eu", "us"]).await;
    let us = client(&cluster, "us").await;
    let local = write_at(Level::LocalQuorum);
    let options = WatchOptions {
        level: Some(Level::LocalQuorum),
    };
    let watch = eu.bucket("default").watch_with("k", &options);
    let next = async || match watch.next().await.unwrap().unwrap() {
        WatchEvent::Value(entry) => Some(entry.value),
        WatchEvent::Absent => None,
        WatchEvent::Unavailable(error) => panic!("{error}"),
    };
    assert_eq!(next().await, None);
    us.bucket("default")
        .put_with("k", "far", &local)
        .await
        .unwrap();
    assert_eq!(next().await.unwrap(), "far");
    (3..6).for_each(|node| cluster.kill(node));
    eu.bucket("default")
        .put_with("k", "near", &local)
        .await
        .unwrap();
    assert_eq!(next().await.unwrap(), "near");

    let (_, status) = cluster.status(&[]);
    for line in [
        "forwarding to eu: unknown for 3 nodes",
        "forwarding to us: lag ",
    ] {
        assert!(status.contains(line), "{status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn region_failover_is_opt_in_and_ends_when_the_region_recovers() {
    let (mut cluster, plain) = start(&["eu", "us"]).await;
    let options = ConnectOptions {
        region: Some("eu".into()),
        level: Some(Level::LocalQuorum),
        failover: true,
        ..cluster.profile().into()
    };
    let client = options.connect().await.unwrap();
    let bucket = client.bucket("default");
    (0..2).for_each(|node| cluster.kill(node));
    until("the client fails over", async || {
        bucket.put("k", "v").await.is_ok()
    })
    .await;
    for found in bucket.get_many(["k", "k"]).await {
        assert_eq!(found.unwrap().unwrap().value, "v");
    }
    assert!(client.statistics().failovers >= 2);
    let options = read_at(Level::LocalQuorum);
    let refused = plain.bucket("default").get_with("k", &options).await;
    let error = refused.unwrap_err();
    assert!(error.message().contains("`failover`"), "{error}");

    for node in 0..2 {
        cluster.restart(node).await;
    }
    until("the client reads the write in its own region", async || {
        let before = client.statistics().failovers;
        let found = bucket.get("k").await;
        matches!(found, Ok(Some(_))) && client.statistics().failovers == before
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_a_cached_view_downloads_only_what_has_changed() {
    const BUCKETS: u64 = 40;
    let cluster = Cluster::start(1).await;
    let admin = Client::connect(cluster.admin_profile()).await.unwrap();
    // Names that do not compress.
    let name = |number: u64| {
        let parts = (0..3).map(|part| (3 * number + part).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        parts.map(|part| format!("{part:x}")).collect::<String>()
    };
    let spec = BucketSpec::new(Mode::Lww);
    for number in 0..BUCKETS {
        admin.create_bucket_with(name(number), &spec).await.unwrap();
    }
    let cache = cluster.directory().join("view.cache");
    let connect = async || {
        // A relay of its own, because the node also connects to its advertised address.
        let relays = [Relay::to(cluster.address(0))];
        let options = ConnectOptions {
            profile: Some(cluster.directory().join("profile.toml")),
            address_map: Some(cluster.address_map(&relays)),
            view_cache: Some(cache.clone()),
            ..ConnectOptions::default()
        };
        let client = options.connect().await.unwrap();
        (client, relays[0].counts().bytes_back)
    };
    admin.close().await;
    let (first, whole) = connect().await;
    until("the view is cached", async || cache.is_file()).await;
    first.close().await;
    let (second, confirmed) = connect().await;
    assert!(confirmed + 10 * BUCKETS < whole, "{confirmed} of {whole}");
    second.close().await;

    let admin = Client::connect(cluster.admin_profile()).await.unwrap();
    admin.create_bucket_with("later", &spec).await.unwrap();
    assert!(connect().await.0.view().bucket_named("later").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_dead_node_is_rebuilt_while_another_region_is_unreachable() {
    let (mut cluster, admin) = start(&["eu", "us", "ap"]).await;
    // The dead node would be its region's only replica there, which is a real loss.
    admin.delete_bucket("single").await.unwrap();
    let bucket = admin.bucket("default");
    for key in 0..KEYS {
        bucket.put(key.to_string(), "v").await.unwrap();
    }
    let view = admin.view();
    let id = |node| {
        let mut members = view.members.iter();
        let address = cluster.address(node);
        members.find(|one| one.address == address).unwrap().id
    };
    let dead = (0..3).find(|node| !view.tip.keepers.contains(&id(*node)));
    let (dead, id) = dead.map(|node| (node, id(node))).unwrap();
    [dead, 6, 7, 8]
        .into_iter()
        .for_each(|node| cluster.kill(node));
    admin.remove_member(id).await.unwrap();
    // Without a spare, the move waits for the other region. Accepting data loss would not help.
    let (_, status) = cluster.status(&[]);
    assert!(status.contains("BLOCKED"), "{status}");
    assert!(!status.contains("--accept-loss"), "{status}");
    let spare = cluster.join_region((dead + 1) % 3, "eu").await;
    until("the spare has joined", async || {
        !cluster.status(&[]).1.contains("BLOCKED")
    })
    .await;
    until_within(
        Duration::from_secs(240),
        "the dead node is replaced",
        async || {
            let view = admin.newest_view().await.unwrap();
            view.member(id).is_none() && view.table.joint.is_empty()
        },
    )
    .await;
    let number = view.bucket_named("default").unwrap().number;
    until("the spare has every key", async || {
        stored(&cluster, spare, number).await == KEYS
    })
    .await;
    let found = bucket.get_with("0", &read_at(Level::Quorum)).await;
    assert!(found.unwrap().is_some());
}
