//! Figures of moves: what clients notice while the ring changes, and how fast records get to a
//! server that comes to own them. `make bench-moves` runs it.
//!
//! 1. Servers join three and leave again: one by itself, then three together. Puts and gets at
//!    quorum, so many a second and of the same keys throughout, before all that, while lists move
//!    and after each change; the bar is a p99 within three times that of before. The time after
//!    tells what more servers on one machine cost by themselves. It is measured once new servers
//!    have started. New ones own one, two and four shares in turn. `MOVES_SERVERS=9,4` has them be
//!    nine and then four instead. With `MOVES_KILL=1` one that stays is killed each time while
//!    lists move, and comes back. With the argument `servers` only this is measured.
//! 2. A second server joins one that has over two gigabytes, in records of 10 kB, and takes half of
//!    them over: with nothing else to do, while clients put and get, and the same where servers are
//!    told to copy 100 MB a second whatever clients notice. The bars are that rate and a p99 within
//!    twice that of before. Each record has one replica, so that a put is as much work with two
//!    servers as with one, and what differs is what moves. `MOVES_RECORDS=n` takes fewer, for a
//!    slow machine. With the argument `copies` only this is measured, with `alone`, `beside` or
//!    `hurried` one part of it.
//! 3. One of four nodes dies and is removed, and the others rebuild its replicas: once idle and
//!    once under load. The targets are half the idle rate, and a p99 within three times that of the
//!    surviving nodes without a rebuild. The argument `rebuild` measures only this.
//!    `MOVES_RECORDS` applies too, and `MOVES_LIMITS` adds lines to the nodes' `[limits]`.
#![allow(clippy::unwrap_used)] // A benchmark that cannot go on ends.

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

/// Keys that clients put and get meanwhile, and how long their values are.
const KEYS: u64 = 10_000;
const VALUE: &[u8] = &[7; 1_024];
/// Records that are only copied, unless the environment says how many.
const RECORDS: usize = 240_000;
/// The same for a rebuild, where each record has three replicas.
const REBUILT_RECORDS: usize = 100_000;
const RECORD_BYTES: usize = 10_000;
/// Records stored by one call, and such calls under way.
const STORED_AT_ONCE: usize = 200;
const STORING: usize = 4;
/// Random bytes that values are cut from: a store cannot make them shorter.
const POOL_BYTES: usize = 16 << 20;
/// Capacities of the servers that join, in turn.
const CAPACITIES: [u32; 3] = [1, 2, 4];
/// How long lists have been moving when a server is killed.
const KILLED_AFTER: Duration = Duration::from_secs(1);
/// How many servers there are after each change, unless the environment says it.
const SERVERS: &str = "4,3,6,3";
/// How long it is measured before anything moves.
const BEFORE: Duration = Duration::from_secs(15);
/// The same after each change of the servers.
const AFTER: Duration = Duration::from_secs(5);
/// While something moves it is measured in pieces of this length.
const PIECE: Duration = Duration::from_secs(2);
/// How long a move may take: then it is told how far it came.
const MOVE_MAX: Duration = Duration::from_secs(120);
/// Of what the machine can do at most, so that queues are not what is measured. At most, many
/// operations share a request and a sync, and here hardly any do: two cores that all servers and
/// clients share are almost busy with a fifth, and half idle with a sixteenth.
const SHARE_JOINING: f64 = 0.2;
const SHARE_COPYING: f64 = 1.0 / 16.0;
/// Operations under way at most: far more than there should be.
const MOST: usize = 10_000;

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let asked = |part: &str| std::env::args().any(|argument| argument == part);
    let copies = Copying::ALL.into_iter();
    let parts = ["servers", "copies", "rebuild"];
    let all = !(parts.into_iter().any(asked) || copies.clone().any(|one| asked(one.name())));
    let copies = copies.filter(|one| all || asked("copies") || asked(one.name()));
    runtime.unwrap().block_on(async {
        if all || asked("servers") {
            grow_and_shrink().await;
        }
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

/// How records are copied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Copying {
    /// With nothing else to do.
    Alone,
    /// Beside clients, as fast as these hardly notice.
    Beside,
    /// Beside clients, whatever these notice.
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

    /// Lines of the servers' `[limits]`.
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

/// What became of them.
#[derive(Default)]
struct Both {
    puts: Figures,
    gets: Figures,
}

impl Load {
    /// Has all keys stored, and finds out how much is moderate.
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
        let done = match puts {
            true => bucket.put(key, VALUE).await.map(drop),
            false => bucket.get(key).await.map(drop),
        };
        done.inspect_err(|error| eprintln!("  {error}"))
    }

    async fn run(&self, time: Duration) -> Both {
        let half = |puts| {
            load::open(self.rate / 2.0, time, MOST, move |number| {
                self.clone().operate(number, puts)
            })
        };
        let (puts, gets) = tokio::join!(half(true), half(false));
        Both { puts, gets }
    }

    /// Until something is over.
    async fn run_until(&self, over: &AtomicBool) -> Both {
        let mut both = Both::default();
        while !over.load(Ordering::Relaxed) {
            let piece = self.run(PIECE).await;
            both.puts.add(&piece.puts);
            both.gets.add(&piece.gets);
        }
        both
    }
}

impl Both {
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

/// Waits until there are so many servers and nothing is left to move. Gives how long it took from
/// the first list that moved, and the part that had moved then, which is less than all if it took
/// too long.
#[expect(
    clippy::disallowed_methods,
    reason = "figures are measured: this is the clock that they are measured with"
)]
async fn all_moved(client: Client, servers: usize) -> (Duration, f64) {
    let (mut began, mut most) = (None, 0u64);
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

/// Gives what [`all_moved`] does, and what clients met meanwhile.
async fn moving(client: &Client, servers: usize, load: Option<&Load>) -> ((Duration, f64), Both) {
    let over = Arc::new(AtomicBool::new(false));
    let moves = tokio::spawn({
        let (over, client) = (Arc::clone(&over), client.clone());
        async move {
            let moved = all_moved(client, servers).await;
            over.store(true, Ordering::Relaxed);
            moved
        }
    });
    let met = match load {
        Some(load) => load.run_until(&over).await,
        None => Both::default(),
    };
    (moves.await.unwrap(), met)
}

async fn grow_and_shrink() {
    println!("Servers join three and leave again");
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let load = Load::prepare(cluster.client().await.bucket("default"), SHARE_JOINING).await;
    let before = load.run(BEFORE).await;
    before.print("before");
    let course = std::env::var("MOVES_SERVERS").unwrap_or_else(|_| SERVERS.to_owned());
    let kills = std::env::var_os("MOVES_KILL").is_some();
    let mut running = vec![0, 1, 2];
    for servers in course.split(',') {
        let servers: usize = servers.parse().unwrap();
        println!("  from {} servers to {servers}", running.len());
        while running.len() < servers {
            let capacity = CAPACITIES[running.len() % CAPACITIES.len()];
            running.push(cluster.join(0, capacity).await);
        }
        let leaving = running.split_off(servers);
        for node in &leaving {
            leave(&admin, &cluster.address(*node)).await;
        }
        let killed = async {
            if kills {
                tokio::time::sleep(KILLED_AFTER).await;
                cluster.kill(1);
                cluster.restart(1).await;
            }
        };
        let moved = moving(&admin, servers, Some(&load));
        let (((took, part), while_moving), ()) = tokio::join!(moved, killed);
        leaving.into_iter().for_each(|node| cluster.kill(node));
        while_moving.print("moving");
        let after = load.run(AFTER).await;
        after.print("after");
        println!(
            "  {:.0} % of what was to move had moved after {:.1} s",
            100.0 * part,
            took.as_secs_f64()
        );
        while_moving.print_ratios("before", &before, 3);
        while_moving.print_ratios("after", &after, 3);
    }
}

/// Lets the server at this address leave.
async fn leave(admin: &Client, address: &str) -> NodeId {
    let view = admin.newest_view().await.unwrap();
    let member = view.members.iter().find(|m| m.address == address);
    let id = member.unwrap().id;
    admin.remove_member(id).await.unwrap();
    id
}

/// Has records come to a server that joins.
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
        None => Both::default(),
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
        None => Both::default(),
    };
    let dead = leave(&admin, &address).await;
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
        let (index, places) = (view.place(dead), view.table.regions[0].places());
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

/// Stores what is to be copied.
async fn store(bucket: &Bucket, records: usize) {
    let mut pool = vec![0; POOL_BYTES];
    ChaCha8Rng::seed_from_u64(7).fill_bytes(&mut pool);
    let pool = Bytes::from(pool);
    let mut storing = JoinSet::new();
    for first in (0..records).step_by(STORED_AT_ONCE) {
        if storing.len() >= STORING {
            storing.join_next().await.unwrap().unwrap();
        }
        let (bucket, pool) = (bucket.clone(), pool.clone());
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
