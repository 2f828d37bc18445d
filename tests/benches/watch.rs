//! The delay from a write to its watcher, and the CPU time that idle watches cost a node.
//!
//! It needs Linux, and fails if a figure misses its target.
#![allow(clippy::unwrap_used)] // In a benchmark, a panic is the report.
#![expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use annulet::{Bucket, BucketOptions, Mode, WatchEvent};
use annulet_tests::cluster::Cluster;
use futures_util::{StreamExt, stream};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const NODES: usize = 3;
const WATCHES: usize = 10_000;
const WRITES: usize = 50;
/// The time that a new watch gets to open its polls.
const PAUSE: Duration = Duration::from_millis(300);
/// Every idle key is read at least once in this time.
const WINDOW: Duration = Duration::from_secs(30);
const MEDIAN_MS_MAX: f64 = 20.0;
const CORE_PERCENT_MAX: f64 = 5.0;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let cluster = Cluster::start(NODES).await;
    let (admin, siblings) = (cluster.admin().await, BucketOptions::new(Mode::Siblings));
    admin.create_bucket("siblings", &siblings).await.unwrap();
    let writer = cluster.client_with(|config| config.timeout = WINDOW).await;
    let watcher = cluster.client().await;
    println!("| bucket | median ms | p90 ms | % of a core, {WATCHES} idle watches |");
    println!("|---|---|---|---|");
    let mut is_met = true;
    for name in ["default", "siblings", "strong"] {
        let (writer, watcher) = (writer.bucket(name), watcher.bucket(name));
        let delays = delays_ms(&writer, &watcher).await;
        let (median, p90) = (delays[WRITES / 2], delays[WRITES * 9 / 10]);
        let percent = idle_percent(&writer, &watcher, &cluster).await;
        println!("| {name} | {median:.1} | {p90:.1} | {percent:.1} |");
        is_met &= median <= MEDIAN_MS_MAX && percent < CORE_PERCENT_MAX;
    }
    ExitCode::from(u8::from(!is_met))
}

/// The sorted times from the start of a put until another client's watch yields it.
async fn delays_ms(writer: &Bucket, watcher: &Bucket) -> Vec<f64> {
    let mut delays = Vec::new();
    for key in (0..WRITES).map(|n| format!("flag:{n}")) {
        let watch = watcher.watch(&key);
        watch.next().await.unwrap().unwrap();
        sleep(PAUSE).await;
        let start = Instant::now();
        let (written, event) = tokio::join!(writer.put(&key, "on"), watch.next());
        delays.push(start.elapsed().as_secs_f64() * 1e3);
        assert!(written.is_ok() && matches!(event, Some(Ok(WatchEvent::Value(_)))));
    }
    delays.sort_by(f64::total_cmp);
    delays
}

/// The whole CPU use of the busiest node, including its background work.
async fn idle_percent(writer: &Bucket, watcher: &Bucket, cluster: &Cluster) -> f64 {
    let keys = || (0..WATCHES).map(|n| format!("idle:{n}"));
    let put = async |key| drop(writer.put(key, vec![0; 100]).await.unwrap());
    stream::iter(keys()).for_each_concurrent(128, put).await;
    let watches: Vec<_> = keys().map(|key| watcher.watch(key)).collect();
    for watch in &watches {
        watch.next().await.unwrap().unwrap();
    }
    sleep(WINDOW / 3).await;
    let ticks = |node| cpu_ticks(cluster.process(node));
    let before: [u64; NODES] = std::array::from_fn(ticks);
    sleep(WINDOW).await;
    let used = (0..NODES).map(|node| ticks(node) - before[node]).max();
    used.unwrap() as f64 / WINDOW.as_secs_f64()
}

/// User and system time, in hundredths of a second.
fn cpu_ticks(process: u32) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    let fields = stat.rsplit_once(") ").unwrap().1.split(' ');
    fields
        .skip(11)
        .take(2)
        .map(|ticks| ticks.parse::<u64>().unwrap())
        .sum()
}
