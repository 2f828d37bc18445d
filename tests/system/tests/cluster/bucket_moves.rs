//! Moving live buckets, and erasing them from the nodes' files.

mod faults;
mod load;

use annulet::admin::{BucketMoveSpec, BucketSpec, MovePhase};
use annulet::{Client, ErrorKind, Level, Mode, WatchEvent};
use annulet_history::Outcome;
use annulet_tests::cluster::calls::{read_at, replicas, until, until_within, write_at};
use annulet_tests::cluster::checks::Checks;
use annulet_tests::cluster::{Cluster, Options, binary};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The longest that one phase may take on a busy machine.
const PHASE_MAX: Duration = Duration::from_secs(240);
/// The length of the pieces of keys and values that are searched for.
const PIECE: usize = 12;

/// Random keys and values, which compression leaves recognizable. Some values go to blob files.
struct Marks(Vec<(String, Vec<u8>)>);

impl Marks {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mark = |index: usize| {
            let key = format!("{:032x}", rng.random::<u128>());
            let length = [200, 8_192][index % 2];
            (key, (0..length).map(|_| rng.random()).collect())
        };
        Self((0..60).map(mark).collect())
    }

    async fn write(&self, client: &Client, bucket: &str) {
        for (key, value) in &self.0 {
            let bucket = client.bucket(bucket);
            bucket.put(key.clone(), value.clone()).await.unwrap();
        }
    }

    async fn expect_stored(&self, client: &Client, bucket: &str) {
        for (key, value) in &self.0 {
            let entry = client.bucket(bucket).get(key.clone()).await.unwrap();
            assert_eq!(entry.unwrap().value, value, "{key} of {bucket}");
        }
    }

    /// The files under a directory that hold the end of a key or value, also in hexadecimal.
    fn files_in(&self, directory: &Path) -> Vec<PathBuf> {
        let whole = self
            .0
            .iter()
            .flat_map(|(key, value)| [key.as_bytes(), value]);
        let end = |bytes: &[u8]| bytes[bytes.len() - PIECE..].to_vec();
        let hex = |bytes: &[u8]| bytes.iter().map(|b| format!("{b:02X}")).collect::<String>();
        let pieces = whole.flat_map(|bytes| [end(bytes), end(hex(&end(bytes)).as_bytes())]);
        let pieces: HashSet<_> = pieces.collect();
        let has_piece = |path: &PathBuf| {
            let bytes = std::fs::read(path).unwrap_or_default();
            bytes.windows(PIECE).any(|part| pieces.contains(part))
        };
        // The ballast is large, and nothing is ever written to it.
        let written = files(directory).into_iter();
        let written = written.filter(|path| !path.ends_with("ballast"));
        written.filter(has_piece).collect()
    }
}

fn files(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|one| files(&one.unwrap().path()))
            .collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// Starts this many nodes in each region, and a client of the first with the admin role.
async fn start(regions: &[&str], nodes: usize) -> (Cluster, Client) {
    start_with(in_regions(regions, nodes)).await
}

fn in_regions(regions: &[&str], nodes: usize) -> Options {
    let mut options = Options::servers(nodes * regions.len());
    for (index, place) in options.places.iter_mut().enumerate() {
        place.region = regions[index / nodes].into();
    }
    options
}

async fn start_with(options: Options) -> (Cluster, Client) {
    let region = options.places[0].region.clone();
    let cluster = Cluster::start_with(options).await;
    let mut profile = cluster.admin_profile();
    profile.region = Some(region).filter(|name| !name.is_empty());
    let admin = Client::connect(profile).await.unwrap();
    (cluster, admin)
}

async fn create_in_eu(admin: &Client, name: &str, mode: Mode) {
    let spec = BucketSpec {
        regions: vec!["eu".into()],
        ..BucketSpec::new(mode)
    };
    admin.create_bucket_with(name, &spec).await.unwrap();
}

fn to(replicas: Option<u8>, regions: &[&str]) -> BucketMoveSpec {
    BucketMoveSpec {
        replicas,
        regions: regions.iter().map(|name| (*name).to_owned()).collect(),
    }
}

async fn reach(admin: &Client, bucket: &str, phase: MovePhase) {
    let what = format!("the move of {bucket} is {phase}");
    until_within(PHASE_MAX, &what, async || {
        let status = admin.bucket_move_status(bucket).await;
        status.is_ok_and(|status| status.phase >= phase)
    })
    .await;
}

/// Waits until the first partitions have switched.
async fn reach_first_switch(admin: &Client) {
    until_within(PHASE_MAX, "a partition has switched", async || {
        let view = admin.newest_view().await.unwrap();
        let partitions = view.table.partitions;
        let moving = view.bucket_move();
        moving.is_none_or(|moving| moving.pending(partitions) < partitions)
    })
    .await;
}

/// Runs `annulet bucket` as an admin. Returns its exit code, and all its output.
fn run(cluster: &Cluster, args: &str) -> (Option<i32>, String) {
    run_command(cluster, &format!("bucket {args}"))
}

/// The same for any command.
fn run_command(cluster: &Cluster, args: &str) -> (Option<i32>, String) {
    let profile = cluster.directory().join("admin.toml");
    cluster.admin_profile().save(&profile).unwrap();
    let mut command = Command::new(binary());
    let command = command.args(args.split(' '));
    let output = command.arg("--profile").arg(profile).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).unwrap())
}

fn start_checks(cluster: &Cluster) -> Checks {
    let commands = vec![Command::new(binary()), Command::new(binary())];
    Checks::start(commands, cluster.directory(), 50)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_plan_refuse_move_and_erase() {
    let (cluster, admin) = start(&[""], 3).await;
    let (kept, erased) = (Marks::new(1), Marks::new(2));
    admin
        .create_bucket_with("erased", &BucketSpec::new(Mode::Lww))
        .await
        .unwrap();
    kept.write(&admin, "default").await;
    erased.write(&admin, "erased").await;
    for (args, advice) in [
        ("move default --replicas 5", "the cluster has 3"),
        ("move default --replicas 0", "1 to 7"),
        ("move default --regions mars", "no region `mars`"),
        ("move default --replicas 3", "already has"),
        ("move default --cancel", "no move to cancel"),
        ("set default --replicas 2", "annulet bucket move"),
    ] {
        let (code, text) = run(&cluster, args);
        assert!(code != Some(0) && text.contains(advice), "{args}: {text}");
    }
    assert_eq!(admin.newest_view().await.unwrap().bucket_move(), None);

    let (code, text) = run(&cluster, "move default --replicas 2 --json");
    assert_eq!(code, Some(0), "{text}");
    let json: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(json["plan"]["regions"][0]["replicas_after"], 2);
    assert_eq!(json["status"]["phase"], "done");
    assert_eq!(
        admin.bucket_spec("default").await.unwrap().replicas,
        Some(2)
    );

    // The keys then reach the SST files, the manifest and the info log.
    for member in admin.view().members.iter() {
        admin.compact(member.id).await.unwrap();
    }
    assert_ne!(erased.files_in(&cluster.data(0)), Vec::<PathBuf>::new());
    let (code, text) = run(&cluster, "delete erased --yes --erase");
    assert_eq!(code, Some(0), "{text}");
    for node in 0..3 {
        assert_eq!(erased.files_in(&cluster.data(node)), Vec::<PathBuf>::new());
    }
    kept.expect_stored(&admin, "default").await;
}

async fn grow_and_shrink_under_load(has_crashes: bool) {
    let (mut cluster, admin) = start(&[""], 6).await;
    let marks = Marks::new(3);
    marks.write(&admin, "strong").await;
    let checks = start_checks(&cluster);
    for (count, node) in [(5, 0), (3, 4)] {
        admin
            .move_bucket("strong", &to(Some(count), &[]))
            .await
            .unwrap();
        if has_crashes {
            reach_first_switch(&admin).await;
            cluster.kill(node);
            marks.expect_stored(&admin, "strong").await;
            cluster.restart(node).await;
        }
        reach(&admin, "strong", MovePhase::Done).await;
        let nodes = replicas(&admin.view(), &admin.bucket("strong"), "k");
        assert_eq!(nodes.len(), usize::from(count));
        marks.expect_stored(&admin, "strong").await;
    }
    let recorded = checks.stop().await;
    recorded.expect_linearizable();
    let failed = recorded.count(|outcome| !matches!(outcome, Outcome::Ok(_)));
    let all = recorded.operations.len();
    println!("{failed} of {all} calls failed");
    assert!(failed < all / 10, "{failed} of {all} calls failed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_strong_bucket_grows_to_five_replicas_and_shrinks_under_load() {
    grow_and_shrink_under_load(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_strong_bucket_grows_and_shrinks_while_nodes_crash() {
    grow_and_shrink_under_load(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_buckets_of_every_mode_leave_a_region_without_a_trace() {
    let (mut cluster, admin) = start(&["eu", "us"], 3).await;
    admin.delete_bucket("strong").await.unwrap();
    let staying = Marks::new(4);
    staying.write(&admin, "default").await;
    let buckets = [
        ("strong", Mode::Strong),
        ("lww", Mode::Lww),
        ("set", Mode::Siblings),
    ];
    let marks = [5, 6, 7].map(Marks::new);
    for ((name, mode), marks) in buckets.into_iter().zip(&marks) {
        create_in_eu(&admin, name, mode).await;
        // The other nodes keep hints for this one.
        cluster.kill(2);
        marks.write(&admin, name).await;
        cluster.restart(2).await;
        assert_ne!(marks.files_in(&cluster.data(0)), Vec::<PathBuf>::new());
    }
    admin.compact(admin.view().members[0].id).await.unwrap();
    let lww = admin.bucket("lww");
    lww.put("deleted", "value").await.unwrap();
    let watch = lww.watch("watched");
    assert!(matches!(watch.next().await, Some(Ok(WatchEvent::Absent))));
    let checks = start_checks(&cluster);
    let local = Level::LocalQuorum;
    for ((name, _), node) in buckets.into_iter().zip([1, 4, 0]) {
        admin.move_bucket(name, &to(None, &["us"])).await.unwrap();
        reach_first_switch(&admin).await;
        cluster.kill(node);
        for key in (0..40).map(|key| format!("{name}-{key}")) {
            lww.put_with(key.clone(), "v", &write_at(local))
                .await
                .unwrap();
            assert!(lww.get_with(key, &read_at(local)).await.unwrap().is_some());
        }
        lww.delete("deleted").await.unwrap();
        cluster.restart(node).await;
        // The next move starts while this bucket is being erased.
        reach(&admin, name, MovePhase::Erasing).await;
    }
    for ((name, _), marks) in buckets.into_iter().zip(&marks) {
        reach(&admin, name, MovePhase::Done).await;
        for node in 0..3 {
            assert_eq!(
                marks.files_in(&cluster.data(node)),
                Vec::<PathBuf>::new(),
                "{name}"
            );
        }
    }
    checks.stop().await.expect_linearizable();
    lww.put("watched", "after").await.unwrap();
    while !matches!(watch.next().await.unwrap(), Ok(WatchEvent::Value(_))) {}
    staying.expect_stored(&admin, "default").await;

    (0..3).for_each(|node| cluster.kill(node));
    for ((name, _), marks) in buckets.into_iter().zip(&marks) {
        marks.expect_stored(&admin, name).await;
    }
    assert_eq!(lww.get("deleted").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_cancelled_move_returns_and_a_removed_node_is_named() {
    let (mut cluster, admin) = start(&["eu", "us"], 4).await;
    // With a single replica, removing a dead node would need its loss to be accepted.
    admin.delete_bucket("single").await.unwrap();
    create_in_eu(&admin, "orders", Mode::Lww).await;
    let marks = Marks::new(8);
    marks.write(&admin, "orders").await;
    // A move cannot end while a member is down.
    cluster.kill(3);
    admin
        .move_bucket("orders", &to(None, &["us"]))
        .await
        .unwrap();
    reach(&admin, "orders", MovePhase::Draining).await;
    let (_, status) = cluster.status(&[]);
    let expected = format!("unreachable: {}", cluster.address(3));
    assert!(
        status.contains("bucket orders is moving to") && status.contains(&expected),
        "{status}"
    );
    let other = admin.move_bucket("default", &to(Some(1), &[])).await;
    assert_eq!(other.unwrap_err().kind(), ErrorKind::Conflict);

    admin.cancel_bucket_move("orders").await.unwrap();
    (0..8)
        .filter(|node| *node != 3)
        .for_each(|node| cluster.kill(node));
    cluster.start_all().await;
    reach(&admin, "orders", MovePhase::Done).await;
    assert_eq!(admin.bucket_spec("orders").await.unwrap().regions, ["eu"]);
    marks.expect_stored(&admin, "orders").await;
    for node in 4..8 {
        assert_eq!(marks.files_in(&cluster.data(node)), Vec::<PathBuf>::new());
    }

    cluster.kill(3);
    admin
        .move_bucket("orders", &to(None, &["us"]))
        .await
        .unwrap();
    reach_first_switch(&admin).await;
    let view = admin.view();
    let dead = view
        .members
        .iter()
        .find(|m| m.address == cluster.address(3));
    admin.remove_member(dead.unwrap().id).await.unwrap();
    reach(&admin, "orders", MovePhase::Done).await;
    let (code, text) = run(&cluster, "move orders");
    let named = format!("wipe those disks: {}", cluster.address(3));
    assert!(code == Some(1) && text.contains(&named), "{text}");
    marks.expect_stored(&admin, "orders").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_hung_replica_does_not_stall_every_partition_of_a_move() {
    let (cluster, admin) = start(&["eu", "us"], 3).await;
    create_in_eu(&admin, "orders", Mode::Strong).await;
    let marks = Marks::new(9);
    marks.write(&admin, "orders").await;
    cluster.signal(1, "STOP");
    let spec = to(None, &["us"]);
    admin.move_bucket("orders", &spec).await.unwrap();
    reach(&admin, "orders", MovePhase::Draining).await;
    marks.expect_stored(&admin, "orders").await;
    cluster.signal(1, "CONT");
    reach(&admin, "orders", MovePhase::Done).await;
    marks.expect_stored(&admin, "orders").await;
}
