//! Rebuilds, bucket moves and restores stop before clients are refused, and resume with space.

use super::{VALUE_BYTES, check_all_readable, value};
use annulet::{Client, Level, Reason};
use annulet_tests::cluster::calls::{MOVES, until, until_within, write_at};
use annulet_tests::cluster::disk::Disk;
use annulet_tests::cluster::root::skip;
use annulet_tests::cluster::{Cluster, Options, wire};

const MIB: u64 = 1 << 20;
const RESERVE_BYTES: u64 = 48 * MIB;
/// The free space at which maintenance stops.
const STOP_BYTES: u64 = RESERVE_BYTES * 3 / 2;
/// One copy of the data has 48 MiB.
const KEYS: usize = (48 << 20) / VALUE_BYTES;

/// Starts nodes on disks of their own, and stores the data. `None` if the test is skipped.
async fn start(nodes: usize) -> Option<(Vec<Disk>, Cluster)> {
    let options = Options {
        settings: format!("write_buffer_bytes = {}", 4 * MIB),
        limits: format!(
            "disk_reserve_bytes = {RESERVE_BYTES}\ndisk_ballast_bytes = 0\nhello_ms = 500"
        ),
        ..Options::servers(nodes)
    };
    let mut cluster = Cluster::prepared(options);
    // The bucket with one replica would lose data with its node.
    let file = cluster.directory().join("cluster.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(file, text.replace("replicas = 1", "replicas = 3")).unwrap();
    let mount = |node| Disk::mount(&cluster.data(node), 400 * MIB);
    let mounted: Result<Vec<_>, String> = (0..nodes).map(mount).collect();
    let disks = mounted.inspect_err(|why| skip("small disk", why)).ok()?;
    cluster.start_all().await;
    let bucket = cluster.client().await.bucket("default");
    for number in 0..KEYS {
        let all = write_at(Level::All);
        let put = bucket.put_with(format!("k{number}"), value(number), &all);
        put.await.unwrap();
    }
    // This frees the write-ahead logs, so that the free space is steady.
    for node in 0..nodes {
        cluster.run(&format!("node compact {}", cluster.address(node)));
    }
    Some((disks, cluster))
}

/// Writes new sessions to all partitions.
async fn check_writable(client: &Client) {
    let keys = (0..200).map(|number| (format!("session-{number}").into(), "s".into()));
    for written in client.bucket("strong").multi_put(keys).await {
        written.unwrap();
    }
}

async fn until_status(cluster: &Cluster, flags: &str, expected: &str) {
    let shows = async || {
        cluster
            .run(&format!("cluster status{flags}"))
            .contains(expected)
    };
    until_within(MOVES, expected, shows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_rebuild_that_does_not_fit_refuses_no_write_and_ends_with_a_new_node() {
    let Some((disks, mut cluster)) = start(4).await else {
        return;
    };
    cluster.run("cluster status --wait --check");
    // Each survivor would need 12 MiB.
    for disk in &disks {
        disk.leave_free(STOP_BYTES + 9 * MIB);
    }
    let (code, text) = cluster.status(&[]);
    assert!(
        code == Some(1) && text.contains("no space for a rebuild"),
        "{text}"
    );
    cluster
        .expect_findings("degraded", &["cannot_rebuild"])
        .await;
    until("the alert's metric rises", async || {
        wire::metric_of(&cluster, 0, "annulet_rebuild_shortfall_bytes").await > 0.0
    })
    .await;

    cluster.kill(3);
    let dead = cluster.address(3);
    let warning = format!("does not fit on the disk of {}", cluster.address(0));
    for command in ["cluster plan --leave", "node leave"] {
        let text = cluster.run(&format!("{command} {dead}"));
        assert!(text.contains(&warning), "{text}");
    }
    let client = cluster.client().await;
    until_within(MOVES, "the rebuild comes to rest", async || {
        check_writable(&client).await;
        let view = client.newest_view().await.unwrap();
        let full = wire::metric_of(&cluster, 0, "annulet_nodes_without_room").await;
        view.table.joint.is_empty() && full == 3.0
    })
    .await;
    cluster
        .expect_findings("degraded", &["no_room", "down"])
        .await;
    assert!(
        disks[..3]
            .iter()
            .all(|disk| disk.free_bytes() > RESERVE_BYTES)
    );

    cluster.join(0, 1).await;
    until_within(MOVES, "the dead node is rebuilt", async || {
        check_writable(&client).await;
        let view = client.newest_view().await.unwrap();
        view.members.iter().all(|member| member.address != dead)
    })
    .await;
    check_all_readable(&client.bucket("default"), 0, KEYS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_disk_that_fills_during_a_rebuild_is_named_and_does_not_block_a_new_node() {
    let Some((disks, mut cluster)) = start(4).await else {
        return;
    };
    cluster.kill(3);
    let client = cluster.client().await;
    // Before the rebuild, which could make these writes succeed.
    let junk = disks[1].leave_free(RESERVE_BYTES * 3 / 4);
    let keys = (0..200).map(|number| (format!("new-{number}").into(), "v".into()));
    for bucket in ["default", "strong"] {
        let written = client.bucket(bucket).multi_put(keys.clone()).await;
        let errors: Vec<_> = written.into_iter().filter_map(Result::err).collect();
        assert!(!errors.is_empty());
        for error in errors {
            assert_eq!(error.reason(), Some(Reason::NodeFull), "{error}");
        }
    }
    std::fs::remove_file(junk).unwrap();

    let dead = cluster.address(3);
    cluster.run(&format!("node leave {dead}"));
    until("the rebuild starts", async || {
        !client.newest_view().await.unwrap().table.joint.is_empty()
    })
    .await;
    disks[1].leave_free(RESERVE_BYTES * 3 / 4);
    cluster.join(0, 1).await;
    until_within(MOVES, "the dead node is rebuilt", async || {
        let view = client.newest_view().await.unwrap();
        view.members.iter().all(|member| member.address != dead)
    })
    .await;
    check_writable(&client).await;
    check_all_readable(&client.bucket("default"), 0, KEYS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_restore_that_does_not_fit_is_refused_or_stops_and_then_resumes() {
    let Some((disks, cluster)) = start(3).await else {
        return;
    };
    cluster.run("backup monday");
    let junk = disks[2].leave_free(STOP_BYTES + 20 * MIB);
    let restore = "restore monday --bucket default --as old";
    let disk = format!("the disk of {}", cluster.address(2));
    for flag in ["", " --dry-run"] {
        let (code, text) = cluster.cli(&format!("{restore}{flag}"));
        assert!(code == Some(2) && text.contains(&disk), "{text}");
    }
    // These add little.
    cluster.run("restore monday --bucket default --overwrite --dry-run");
    cluster.run("restore monday --bucket default --as one --key k1");

    let (code, text) = cluster.cli(&format!("{restore} --ignore-space"));
    assert!(code == Some(3) && text.contains(&disk), "{text}");
    assert!(disks[2].free_bytes() > RESERVE_BYTES);
    let client = cluster.client().await;
    check_writable(&client).await;
    std::fs::remove_file(junk).unwrap();
    assert!(cluster.run(restore).contains("resuming"));
    check_all_readable(&client.bucket("old"), 0, KEYS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_bucket_move_that_does_not_fit_on_one_disk_is_refused_or_waits_for_it() {
    let Some((disks, cluster)) = start(4).await else {
        return;
    };
    let junk = disks[2].leave_free(STOP_BYTES + 8 * MIB);
    let full = cluster.address(2);
    let grow = "bucket move default --replicas 4 --no-wait";
    until("the bucket's size is known", async || {
        cluster
            .run(&format!("{grow} --dry-run"))
            .contains("does not fit")
    })
    .await;
    let (code, text) = cluster.cli(grow);
    assert!(code == Some(2) && text.contains(&full), "{text}");
    cluster.run(&format!("{grow} --ignore-space"));
    until_status(&cluster, "", &format!("too little disk space on {full}")).await;
    let client = cluster.client().await;
    check_writable(&client).await;
    assert!(disks[2].free_bytes() > RESERVE_BYTES);
    std::fs::remove_file(junk).unwrap();
    cluster.run("cluster status --wait --timeout 240s");
    check_all_readable(&client.bucket("default"), 0, KEYS).await;
}
