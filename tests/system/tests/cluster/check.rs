//! Conditional writes and reads from several client processes during node crashes, pauses and
//! network partitions. The combined history must be linearizable, and the sum must include every
//! acknowledged increment.

use annulet::{Bucket, WriteOptions};
use annulet_history::Outcome;
use annulet_tests::cluster::calls::until;
use annulet_tests::cluster::checks::Checks;
use annulet_tests::cluster::counting::{COUNTED, Counting};
use annulet_tests::cluster::{Cluster, binary};
use std::process::Command;
use std::time::Duration;

/// Waits for this many more acknowledged writes to a key outside the history.
async fn progress(bucket: &Bucket, writes: usize) {
    let quick = WriteOptions {
        timeout: Some(Duration::from_secs(1)),
        ..WriteOptions::default()
    };
    let mut done = 0;
    until("writes succeed", async || {
        let put = bucket.put_with("progress", "v", &quick).await;
        done += usize::from(put.is_ok());
        done >= writes
    })
    .await;
}

/// Checks that the sum includes every acknowledged increment.
async fn check_sum(bucket: &Bucket, counting: Counting) {
    until("increments succeed", async || counting.acknowledged() > 10).await;
    // The other clients make progress too, however slow the machine is.
    progress(bucket, 200).await;
    let counted = counting.ended().await;
    let sum = bucket.get(COUNTED).await.unwrap().unwrap();
    counted.expect_sum(&sum.value, &sum.version);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_history_is_linearizable_under_node_crashes_and_pauses() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("strong");
    progress(&bucket, 1).await;
    let commands = (0..3).map(|_| Command::new(binary())).collect();
    let checks = Checks::start(commands, cluster.directory(), 1_000);
    let commands = (0..2).map(|_| Command::new(binary())).collect();
    let counting = Counting::start(commands, cluster.directory());
    for node in [0, 1, 2, 0] {
        progress(&bucket, 20).await;
        cluster.kill(node);
        progress(&bucket, 20).await;
        cluster.restart(node).await;
        let stopped = (node + 1) % 3;
        progress(&bucket, 20).await;
        cluster.signal(stopped, "STOP");
        progress(&bucket, 20).await;
        cluster.signal(stopped, "CONT");
    }
    check_sum(&bucket, counting).await;
    let recorded = checks.stop().await;
    recorded.expect_linearizable();
    let ok = recorded.count(|outcome| matches!(outcome, Outcome::Ok(_)));
    assert!(ok > 500, "history too short: {ok} successful operations");
    client.close().await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_history_is_linearizable_across_a_network_partition() {
    use annulet::ReadOptions;
    use annulet_tests::cluster::regions::{Outage, Regions};
    // Every key has three replicas. Two of them, the majority, are on one side of the link.
    let Some(regions) = Regions::start_as_one([2, 1], Duration::from_millis(5)).await else {
        return;
    };
    let client = regions.client(0, |_, _| {}).await;
    let bucket = client.bucket("strong");
    let other = regions.client(1, |_, _| {}).await;
    let alone = other.bucket("strong");
    progress(&bucket, 1).await;
    let commands = [0, 1, 0, 1].map(|region| regions.command(region));
    let checks = Checks::start(commands.into(), regions.cluster.directory(), 1_000);
    let commands = [0, 1].map(|region| regions.command(region));
    let counting = Counting::start(commands.into(), regions.cluster.directory());
    // Equal to the timeout of the other clients on the minority side, so some of theirs fail too.
    let quick = ReadOptions {
        timeout: Some(Duration::from_secs(1)),
        ..ReadOptions::default()
    };
    for outage in [Outage::Down, Outage::Silent, Outage::Lossy] {
        progress(&bucket, 20).await;
        regions.cut(outage);
        progress(&bucket, 20).await;
        let read = alone.get_with("progress", &quick).await;
        assert!(read.is_err(), "{outage:?}: the minority returned {read:?}");
        regions.heal(outage);
    }
    check_sum(&bucket, counting).await;
    let recorded = checks.stop().await;
    recorded.expect_linearizable();
    let ok = recorded.count(|outcome| matches!(outcome, Outcome::Ok(_)));
    let failed = recorded.operations.len() - ok;
    assert!(ok > 200, "history too short: {ok} successful operations");
    assert!(failed > 0, "no operation failed during an outage");
    client.close().await;
    other.close().await;
}
