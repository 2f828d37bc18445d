//! Conditional writes and reads from several client processes while servers are killed and
//! stopped, and networks are cut in halves: the history of them all is linearizable, and every
//! increment that was acknowledged is in the sum.

use annulet::{Bucket, WriteOptions};
use annulet_history::Outcome;
use annulet_tests::cluster::calls::until;
use annulet_tests::cluster::checks::Checks;
use annulet_tests::cluster::counting::{COUNTED, Counting};
use annulet_tests::cluster::{Cluster, binary};
use std::process::Command;
use std::time::Duration;

/// Waits until so many more writes were acknowledged, of a key that is not in the history.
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

/// Every increment that was acknowledged is in the sum.
async fn adds_up(bucket: &Bucket, counting: Counting) {
    until("increments succeed", async || counting.acknowledged() > 10).await;
    // The other clients make progress too, however slow the machine is.
    progress(bucket, 200).await;
    let counted = counting.ended().await;
    let sum = bucket.get(COUNTED).await.unwrap().unwrap();
    counted.expect_sum(&sum.value, &sum.version);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_tier_what_clients_saw_while_servers_were_killed_and_stopped_is_linearizable() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("strong");
    progress(&bucket, 1).await;
    let commands = (0..3).map(|_| Command::new(binary())).collect();
    let checks = Checks::start(commands, cluster.folder(), 1_000);
    let commands = (0..2).map(|_| Command::new(binary())).collect();
    let counting = Counting::start(commands, cluster.folder());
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
    adds_up(&bucket, counting).await;
    let recorded = checks.stop().await;
    recorded.expect_linearizable();
    let ok = recorded.count(|outcome| matches!(outcome, Outcome::Ok(_)));
    assert!(ok > 500, "{ok} operations are not much of a history");
    client.close().await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_tier_what_clients_on_both_sides_of_a_cut_saw_is_linearizable() {
    use annulet::ReadOptions;
    use annulet_tests::cluster::regions::{Outage, Regions};
    // Three servers own every key, and two of them stand on one side: there is the majority.
    let Some(regions) = Regions::start_as_one([2, 1], Duration::from_millis(5)).await else {
        return;
    };
    let client = regions.client(0, |_, _| {}).await;
    let bucket = client.bucket("strong");
    let other = regions.client(1, |_, _| {}).await;
    let alone = other.bucket("strong");
    progress(&bucket, 1).await;
    let commands = [0, 1, 0, 1].map(|region| regions.command(region));
    let checks = Checks::start(commands.into(), regions.cluster.folder(), 1_000);
    let commands = [0, 1].map(|region| regions.command(region));
    let counting = Counting::start(commands.into(), regions.cluster.folder());
    // As long as each operation of the others on that side may take: some of these fail, too.
    let quick = ReadOptions {
        timeout: Some(Duration::from_secs(1)),
        ..ReadOptions::default()
    };
    for outage in [Outage::Down, Outage::Silent, Outage::Lossy] {
        progress(&bucket, 20).await;
        regions.cut(outage);
        progress(&bucket, 20).await;
        let read = alone.get_with("progress", &quick).await;
        assert!(read.is_err(), "{outage:?}: one of three said {read:?}");
        regions.heal(outage);
    }
    adds_up(&bucket, counting).await;
    let recorded = checks.stop().await;
    recorded.expect_linearizable();
    let ok = recorded.count(|outcome| matches!(outcome, Outcome::Ok(_)));
    let failed = recorded.operations.len() - ok;
    assert!(ok > 200, "{ok} operations are not much of a history");
    assert!(failed > 0, "nobody noticed a cut");
    client.close().await;
    other.close().await;
}
