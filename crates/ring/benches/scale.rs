//! Benchmarks the planner on large clusters: `make scale`.
//!
//! Nodes have capacities 1, 1, 2 and 4 in 12 zones, with preference lists of three. The first table
//! shows, for each cluster size, the time to build the initial partition table. For 1 and for 100
//! joining nodes it adds the time to plan the next table and to choose the first moves, the
//! replicas moved against the minimum, and the load of the fullest node against its fair share.
//!
//! The second table covers the view: its encoded and in-memory size, the time to look up a key's
//! replicas beside one bare read of an equally large table, and the time to apply an epoch. It also
//! shows the number and size of the epochs of one join, from admission until the node holds its
//! share. These are planned as by a metadata voter that has not yet heard from any node.
//!
//! The last table compares each target for the largest size with its measurement. A missed target
//! makes the program exit with an error, unless it is a time, which depends on the machine.
#![allow(clippy::unwrap_used)] // A benchmark that fails may as well stop.
#![allow(clippy::disallowed_methods)] // It measures time.

#[path = "../tests/properties/support/large.rs"]
mod large;

use std::hint::black_box;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use annulet_protocol::codec::{self, decode_view};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::placement::RegionTable;
use annulet_protocol::view::{Member, View};
use annulet_ring::metadata::apply;
use annulet_ring::placement::planner::{NodeStatus, build, moves, rebalance};
use annulet_ring::placement::replicas::ReplicaSet;
use annulet_ring::rebalance::sources::CopyRules;
use large::{Join, LIMITS, fullest, mixed, moved, present, server, spec, view};

/// Cluster sizes in nodes. The targets apply to the last one.
const SIZES: [u32; 3] = [1_000, 10_000, 50_000];

/// An upper bound and the measured value.
struct Target {
    what: &'static str,
    most: f64,
    measured: f64,
    unit: &'static str,
}

impl Target {
    fn is_met(&self) -> bool {
        self.measured <= self.most
    }

    fn is_time(&self) -> bool {
        matches!(self.unit, "ms" | "ns")
    }

    fn print(&self) {
        let Self {
            what,
            most,
            measured,
            unit,
        } = self;
        let verdict = if self.is_met() { "pass" } else { "MISS" };
        println!("| {what}: at most {most} {unit} | {measured:.3} {unit} | {verdict} |");
    }
}

fn main() -> ExitCode {
    let mut targets = plan_tables();
    println!();
    targets.extend(serve_views());
    println!("\n| target with {} servers | measured | |", SIZES[2]);
    println!("|{}", "---|".repeat(3));
    targets.iter().for_each(Target::print);
    if targets.iter().all(|one| one.is_met() || one.is_time()) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Runs `work` and returns its result and duration.
fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let began = Instant::now();
    let made = work();
    (made, began.elapsed())
}

fn plan_tables() -> Vec<Target> {
    let titles = "servers | partitions | first table | joins | next table | first moves";
    println!("| {titles} | moved | must | fullest |");
    println!("|{}", "---|".repeat(9));
    let mut worst = (0.0, 0.0);
    for count in SIZES {
        let servers: Vec<_> = (0..count).map(server).collect();
        let spec = spec(count);
        let (plans, first) = timed(|| build(&servers, &spec).unwrap());
        let lists = [present(&plans[0])];
        let replicas = CopyRules::everywhere([spec.list_length as u8]);
        let status = |_| NodeStatus::Stays;
        worst = (0.0, 0.0);
        for joins in [1, 100] {
            let all = (0..count + joins).map(server);
            let members: Vec<_> = all.map(Some).collect();
            let (next, planned) = timed(|| rebalance(&lists, &members, &spec).unwrap());
            let zone = |member: u32| members[member as usize].as_ref().map(|m| &m.zone);
            let choose = || moves(&lists, &next, &[], LIMITS, &replicas, status, zone);
            let (begun, chosen) = timed(choose);
            let (moved, must) = moved(&plans[0], &next[0], members.len());
            let partitions = spec.partitions;
            let begun = begun.len();
            let fullest = fullest(&next[0], &members);
            print!("| {count} | {partitions} | {first:.1?} | {joins} | {planned:.1?} ");
            println!("| {begun} in {chosen:.1?} | {moved} | {must} | {fullest:.3} |");
            let part = moved as f64 / f64::from(must);
            worst = (fullest.max(worst.0), part.max(worst.1));
        }
    }
    let target = |what, most, measured| Target {
        what,
        most,
        measured,
        unit: "x",
    };
    vec![
        target("the fullest server, of its fair share", 1.02, worst.0),
        target("what moves, of what must", 1.05, worst.1),
    ]
}

/// The in-memory size of a view in bytes, excluding allocator overhead.
fn in_memory(view: &View) -> usize {
    let texts = |m: &Member| m.address.capacity() + m.zone.capacity() + m.region.capacity();
    let bytes = |m: &Member| size_of::<Member>() + size_of::<NodeId>() + texts(m);
    let members = view.members.iter().map(bytes);
    let lists = view.table.regions.iter().map(RegionTable::size);
    members.sum::<usize>() + lists.sum::<usize>()
}

/// Nanoseconds to look up the replicas of a key.
fn look_up(view: &View) -> f64 {
    const LOOKUPS: u64 = 2_000_000;
    let bucket = &view.buckets[0];
    let (_, took) = timed(|| {
        for index in 0..LOOKUPS {
            black_box(ReplicaSet::of(view, bucket, KeyHash(mixed(index))));
        }
    });
    took.as_nanos() as f64 / LOOKUPS as f64
}

/// Nanoseconds per dependent random read in a buffer of `bytes`. This is the machine's memory
/// latency, the baseline for any lookup.
fn memory_read(bytes: usize) -> f64 {
    const READS: u64 = 2_000_000;
    let memory: Vec<u8> = (0..bytes).map(|at| at as u8).collect();
    let (_, took) = timed(|| {
        let place = |random: u64| (((random >> 32) * bytes as u64) >> 32) as usize;
        let read = |last: u8, index| memory[place(mixed(index + u64::from(last)))];
        black_box((0..READS).fold(0, read))
    });
    took.as_nanos() as f64 / READS as f64
}

/// The sizes of the epoch records of one join, and the longest times to plan and to apply one.
fn join(view: View) -> (Vec<usize>, Duration, Duration) {
    let mut join = Join::begin(view);
    let mut bytes = Vec::new();
    let mut made = Duration::ZERO;
    let mut applied = Duration::ZERO;
    loop {
        let (record, took) = timed(|| join.plan());
        made = made.max(took);
        let Some(record) = record else {
            return (bytes, made, applied);
        };
        bytes.push(record.encode().len());
        let (next, took) = timed(|| apply(&join.view, &record).unwrap());
        applied = applied.max(took);
        join.view = next;
    }
}

fn serve_views() -> Vec<Target> {
    let titles = "servers | view | in memory | look-up | one read | epochs of a join | bytes";
    println!("| {titles} | longest | planned | applied |");
    println!("|{}", "---|".repeat(10));
    let mut targets = Vec::new();
    for count in SIZES {
        let bytes = codec::encode(&view(count));
        let view = decode_view(&bytes).unwrap();
        let memory = in_memory(&view) as f64 / 1e6;
        let look_up = look_up(&view);
        let read = memory_read(view.table.regions[0].size());
        let (records, made, applied) = join(view);
        let all = records.iter().sum::<usize>();
        let longest = records.iter().max().unwrap();
        let size = bytes.len() as f64 / 1e6;
        print!(
            "| {count} | {size:.1} MB | {memory:.1} MB | {look_up:.0} ns | {read:.0} ns | {} ",
            records.len()
        );
        println!("| {all} | {longest} | {made:.0?} | {applied:.0?} |");
        let target = |what, most, measured, unit| Target {
            what,
            most,
            measured,
            unit,
        };
        let made_ms = made.as_secs_f64() * 1e3;
        targets = vec![
            target("the whole view", 16.0, size, "MB"),
            target("what is told of one join", 2.0, all as f64 / 1e3, "kB"),
            target("to look up a key's owners", 50.0, look_up, "ns"),
            target("to plan an epoch of one join", 100.0, made_ms, "ms"),
        ];
    }
    targets
}
