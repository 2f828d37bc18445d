//! Rebalancing benchmarks: the rate at which records reach a new replica. Run with
//! `make bench-moves`.
//!
//! 1. A second node joins one that holds over 2 GB in records of 10 kB, and takes over half of
//!    them: idle, under client load, and under load with a minimum streaming rate of 100 MB/s. The
//!    targets are that rate and a p99 within twice the baseline. Each record has one replica, so a
//!    put costs the same on two nodes as on one, and only the rebalance differs. `MOVES_RECORDS=n`
//!    uses fewer records, for a slow machine. The argument `copies` measures only this, and
//!    `alone`, `beside` or `hurried` one part of it.
//! 2. One of four nodes dies and is removed, and the others rebuild its replicas: once idle and
//!    once under load. The targets are half the idle rate, and a p99 within three times that of the
//!    surviving nodes without a rebuild. The argument `rebuild` measures only this.
//!    `MOVES_RECORDS` applies too, and `MOVES_LIMITS` adds lines to the nodes' `[limits]`.
#![allow(clippy::unwrap_used)] // A benchmark aborts on any error.

use annulet::admin::RebalancePlan;
use annulet::{Bucket, BucketOptions, Client, Mode};
use annulet_protocol::ids::NodeId;
use annulet_tests::cluster::load::{self, Figures};
use annulet_tests::cluster::{Cluster, Options};
use bytes::Bytes;
use rand::{RngCore, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

/// The number of keys in the client load, followed by their value.
const KEYS: u64 = 10_000;
const VALUE: &[u8] = &[7; 1_024];
/// The default number of records that are only streamed.
const RECORDS: usize = 240_000;
/// The same for a rebuild, where each record has three replicas.
const REBUILT_RECORDS: usize = 100_000;
const RECORD_BYTES: usize = 10_000;
/// Records stored per call, followed by the number of concurrent calls.
const STORED_AT_ONCE: usize = 200;
const STORING: usize = 4;
/// The size of the random pool that values are cut from, so that they are incompressible.
const POOL_BYTES: usize = 16 << 20;
/// The duration of the baseline measurement.
const BEFORE: Duration = Duration::from_secs(15);
/// The duration of each measurement interval during a rebalance.
const INTERVAL: Duration = Duration::from_secs(2);
/// The time limit for a rebalance, after which its partial progress is reported.
const MOVE_MAX: Duration = Duration::from_secs(120);
/// The load as a share of peak throughput, low enough to avoid measuring queues. At the peak many
/// operations share a request and a sync, but here few do. Two cores shared by all nodes and
/// clients are nearly saturated at a fifth, and half idle at a sixteenth.
const SHARE_COPYING: f64 = 1.0 / 16.0;
/// The limit on in-flight operations, far above the expected number.
const IN_FLIGHT_MAX: usize = 10_000;

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let asked = |part: &str| std::env::args().any(|argument| argument == part);
    let copies = Copying::ALL.into_iter();
    let parts = ["copies", "rebuild"];
    let all = !(parts.into_iter().any(asked) || copies.clone().any(|one| asked(one.name())));
    let copies = copies.filter(|one| all || asked("copies") || asked(one.name()));
    runtime.unwrap().block_on(async {
        let records = std::env::var("MOVES_RECORDS").ok();
        let records = records.map(|text| text.parse().unwrap());
        for copying in copies {
            copied(records.unwrap_or(RECORDS), copying).await;
        }
        if all || asked("rebuild") {
            let records = records.unwrap_or(REBUILT_RECORDS);
            let idle = rebuild(records, false).await;
            let share = rebuild(records, true).await / idle;
            println!("  rate under load, of idle: {share:.2}; at least 0.5");
        }
    });
}

/// The conditions under which records are streamed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Copying {
    /// Without client load.
    Alone,
    /// Under client load, to which it yields.
    Beside,
    /// Under client load, at a minimum rate regardless of latency.
    Hurried,
}

impl Copying {
    const ALL: [Self; 3] = [Self::Alone, Self::Beside, Self::Hurried];

    fn name(self) -> &'static str {
        match self {
            Self::Alone => "alone",
            Self::Beside => "beside",
            Self::Hurried => "hurried",
        }
    }

    /// Lines of the nodes' `[limits]`.
    fn limits(self) -> &'static str {
        match self {
            Self::Alone | Self::Beside => "",
            Self::Hurried => "copy_bytes_per_second_min = 100_000_000",
        }
    }
}

/// Puts and gets at quorum, half of each.
#[derive(Clone)]
struct Load {
    bucket: Bucket,
    rate: f64,
}

/// The measurements for puts and for gets.
#[derive(Default)]
struct LoadFigures {
    puts: Figures,
    gets: Figures,
}

impl Load {
    /// Stores all keys, and sets the rate to `share` of the measured peak throughput.
    async fn prepare(bucket: Bucket, share: f64) -> Self {
        let entries = (0..KEYS).map(|number| (key(number).into(), Bytes::from_static(VALUE)));
        for stored in bucket.multi_put(entries).await {
            stored.unwrap();
        }
        let mut load = Self { bucket, rate: 0.0 };
        let closed = load.clone();
        let most = load::closed(32, Duration::from_secs(3), move |number| {
            closed.clone().operate(number, number / 32 % 2 == 0)
        });
        load.rate = most.await.rate() * share;
        println!(
            "  puts and gets at quorum, {:.0} a second: {:.0} % of what this machine can do",
            load.rate,
            100.0 * share
        );
        load
    }

    async fn operate(self, number: u64, puts: bool) -> annulet::Result<()> {
        let key = key(number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % KEYS);
        let bucket = &self.bucket;
        let done = if puts {
            bucket.put(key, VALUE).await.map(drop)
        } else {
            bucket.get(key).await.map(drop)
        };
        done.inspect_err(|error| eprintln!("  {error}"))
    }

    async fn run(&self, time: Duration) -> LoadFigures {
        let half = |puts| {
            load::open(self.rate / 2.0, time, IN_FLIGHT_MAX, move |number| {
                self.clone().operate(number, puts)
            })
        };
        let (puts, gets) = tokio::join!(half(true), half(false));
        LoadFigures { puts, gets }
    }

    /// Runs the load until `over` is set.
    async fn run_until(&self, over: &AtomicBool) -> LoadFigures {
        let mut both = LoadFigures::default();
        while !over.load(Ordering::Relaxed) {
            let piece = self.run(INTERVAL).await;
            both.puts.add(&piece.puts);
            both.gets.add(&piece.gets);
        }
        both
    }
}

impl LoadFigures {
    fn print(&self, when: &str) {
        println!("  {when:<8} puts {}", self.puts);
        println!("  {when:<8} gets {}", self.gets);
    }

    fn print_ratios(&self, when: &str, still: &Self, most: u32) {
        let p99 = |figures: &Figures| figures.percentile(99.0).as_secs_f64();
        let awake = |figures: &Figures| figures.percentile_awake(99.0).as_secs_f64();
        println!(
            "  p99 while it moves, of {when}: puts {:.2}, gets {:.2}; at most {most}; without the \
             time in which the machine stood still: {:.2}, {:.2}",
            p99(&self.puts) / p99(&still.puts),
            p99(&self.gets) / p99(&still.gets),
            awake(&self.puts) / awake(&still.puts),
            awake(&self.gets) / awake(&still.gets),
        );
    }
}

fn key(number: u64) -> String {
    format!("key/{number}")
}

/// Waits until the cluster has `servers` nodes and the rebalance is complete. Returns the time
/// since the first move and the completed share, which is below 1 after a timeout.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn all_moved(client: Client, servers: usize) -> (Duration, f64) {
    let mut began = None;
    let mut most = 0u64;
    loop {
        let view = client.newest_view().await.unwrap();
        let left = RebalancePlan::of(&view, &[], &BTreeMap::new()).unwrap();
        if began.is_some() || !view.table.joint.is_empty() {
            let began = *began.get_or_insert_with(tokio::time::Instant::now);
            most = most.max(left.moving);
            let is_over = left.is_still() && view.members.len() == servers;
            if is_over || began.elapsed() > MOVE_MAX {
                let part = 1.0 - left.moving as f64 / most.max(1) as f64;
                return (began.elapsed(), part);
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the result of [`all_moved`], and the client measurements during the rebalance.
async fn moving(
    client: &Client,
    servers: usize,
    load: Option<&Load>,
) -> ((Duration, f64), LoadFigures) {
    let over = Arc::new(AtomicBool::new(false));
    let moves = tokio::spawn({
        let over = Arc::clone(&over);
        let client = client.clone();
        async move {
            let moved = all_moved(client, servers).await;
            over.store(true, Ordering::Relaxed);
            moved
        }
    });
    let met = match load {
        Some(load) => load.run_until(&over).await,
        None => LoadFigures::default(),
    };
    (moves.await.unwrap(), met)
}

/// Decommissions the node at this address.
async fn decommission(admin: &Client, address: &str) -> NodeId {
    let view = admin.newest_view().await.unwrap();
    let member = view.members.iter().find(|m| m.address == address);
    let id = member.unwrap().id;
    admin.remove_member(id).await.unwrap();
    id
}

/// Measures the streaming of records to a joining node.
async fn copied(records: usize, copying: Copying) {
    println!(
        "A second server takes over half of {records} records of {RECORD_BYTES} bytes, {}; at \
         least 100 MB/s",
        copying.name()
    );
    let mut cluster = Cluster::bootstrap_with(copying.limits()).await;
    let client = cluster.admin().await;
    let options = BucketOptions {
        replicas: Some(1),
        ..BucketOptions::new(Mode::Lww)
    };
    client.create_bucket("single", &options).await.unwrap();
    let bucket = client.bucket("single");
    store(&bucket, records).await;
    let load = match copying {
        Copying::Alone => None,
        Copying::Beside | Copying::Hurried => Some(Load::prepare(bucket, SHARE_COPYING).await),
    };
    let before = match &load {
        Some(load) => load.run(BEFORE).await,
        None => LoadFigures::default(),
    };
    cluster.join(0, 1).await;
    let ((took, part), while_moving) = moving(&client, 2, load.as_ref()).await;
    if let Some(load) = &load {
        before.print("before");
        while_moving.print("moving");
        let after = load.run(BEFORE).await;
        after.print("after");
        while_moving.print_ratios("before", &before, 2);
        while_moving.print_ratios("after", &after, 2);
    }
    let bytes = (records * RECORD_BYTES) as f64 / 2.0 * part;
    let rate = bytes / 1e6 / took.as_secs_f64();
    println!(
        "  {:.0} MB came in {:.1} s: {rate:.1} MB/s",
        bytes / 1e6,
        took.as_secs_f64()
    );
}

/// Kills and removes one of four nodes. Returns the rate of the rebuild, in MB a second.
async fn rebuild(records: usize, is_loaded: bool) -> f64 {
    let name = if is_loaded { "under load" } else { "idle" };
    println!("Three nodes rebuild a fourth, {name}: {records} records of {RECORD_BYTES} bytes");
    let options = Options {
        limits: std::env::var("MOVES_LIMITS").unwrap_or_default(),
        ..Options::servers(4)
    };
    let mut cluster = Cluster::start_with(options).await;
    let admin = cluster.admin().await;
    // A bucket with one replica would block the rebuild.
    admin.delete_bucket("single").await.unwrap();
    let bucket = cluster.client().await.bucket("default");
    store(&bucket, records).await;
    let load = if is_loaded {
        Some(Load::prepare(bucket, SHARE_COPYING).await)
    } else {
        None
    };
    let address = cluster.address(3);
    cluster.kill(3);
    let before = match &load {
        Some(load) => load.run(BEFORE).await,
        None => LoadFigures::default(),
    };
    let dead = decommission(&admin, &address).await;
    let over = AtomicBool::new(false);
    let timed = async {
        let rebuilt = all_rebuilt(&admin, dead).await;
        over.store(true, Ordering::Relaxed);
        rebuilt
    };
    let clients = async {
        let Some(load) = &load else { return };
        let during = load.run_until(&over).await;
        before.print("before");
        during.print("moving");
        during.print_ratios("before", &before, 3);
    };
    let ((took, part), ()) = tokio::join!(timed, clients);
    let megabytes = (records * RECORD_BYTES) as f64 * part / 1e6;
    let seconds = took.as_secs_f64();
    let rate = megabytes / seconds;
    println!("  {megabytes:.0} MB were rebuilt in {seconds:.1} s: {rate:.1} MB/s");
    rate
}

/// Waits until a node holds no replica, or for [`MOVE_MAX`]. Returns the time since the first move,
/// and the share of all partitions that were rebuilt. Later reordering of lists does not count.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn all_rebuilt(client: &Client, dead: NodeId) -> (Duration, f64) {
    let mut first = None;
    loop {
        let view = client.newest_view().await.unwrap();
        let index = view.place(dead);
        let places = view.table.regions[0].places();
        let left = places.filter(|at| Some(*at as usize) == index).count();
        if first.is_some() || !view.table.joint.is_empty() {
            let (began, held) = *first.get_or_insert((tokio::time::Instant::now(), left));
            if left == 0 || began.elapsed() > MOVE_MAX {
                let share = (held - left) as f64 / f64::from(view.table.partitions);
                return (began.elapsed(), share);
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Stores the records that will be streamed.
async fn store(bucket: &Bucket, records: usize) {
    let mut pool = vec![0; POOL_BYTES];
    ChaCha8Rng::seed_from_u64(7).fill_bytes(&mut pool);
    let pool = Bytes::from(pool);
    let mut storing = JoinSet::new();
    for first in (0..records).step_by(STORED_AT_ONCE) {
        if storing.len() >= STORING {
            storing.join_next().await.unwrap().unwrap();
        }
        let bucket = bucket.clone();
        let pool = pool.clone();
        storing.spawn(async move {
            let record = |number: usize| {
                let at = number * 7_919 % (POOL_BYTES - RECORD_BYTES);
                let value = pool.slice(at..at + RECORD_BYTES);
                (format!("record/{number}").into(), value)
            };
            let numbers = first..records.min(first + STORED_AT_ONCE);
            for stored in bucket.multi_put(numbers.map(record)).await {
                stored.unwrap();
            }
        });
    }
    storing.join_all().await;
}
