//! The control plane at 1,000, 10,000 and 50,000 nodes in three regions: part of `make scale`.
//! `NODES="100 1000"` chooses other sizes. With the argument `rebuild`, it simulates only the
//! rebuild of 1% of the nodes without message loss.
#![allow(clippy::unwrap_used)] // A benchmark that fails may as well stop.
#![allow(clippy::disallowed_methods)] // It measures time.

use annulet_protocol::codec;
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::limits::LIST_CHANGES_MAX;
use annulet_protocol::view::{Member, View};
use annulet_replica::rebalance::ownership::RangeOwnership;
use annulet_ring::metadata::apply;
use annulet_ring::placement::loss::losses;
use annulet_ring::placement::planner::partitions_for;
use annulet_ring::rebalance::controller::limits;
use annulet_ring::rebalance::reconcile::{self, Missing};
use annulet_simulator::control::rebuild::{self, Rebuilt, Scenario};
use annulet_simulator::control::{Costs, REPLICAS, Shape, Spread, anti_entropy, figures};
use rand::SeedableRng;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use std::hint::black_box;
use std::time::Instant;

const LOSSES: [f64; 2] = [0.0, 0.25];
/// A rebuild is simulated for this many plans, divided by the number of nodes.
const PLANNED_NODES_MAX: usize = 10_000_000;
const SYNC_MS: u64 = 5;
/// The time until a node has a new epoch, where gossip is not simulated.
const GOSSIP_MS: u64 = 1_000;

const HEADINGS: [&str; 4] = [
    "nodes | loss | epoch everywhere, s | failure detected, s | survey, s | missed by the survey \
     | control traffic, kB/s",
    "nodes | loss | dead nodes | replicas | rebuild | controller traffic, kB/s",
    "nodes | anti-entropy peers | pause between passes, s | anti-entropy traffic, kB/s",
    "nodes | partitions | view on the wire, MB | view in memory, MB | apply an epoch, ms | plan a \
     step, ms | partitions without a majority after 1% die at random",
];

fn main() {
    let sizes = std::env::var("NODES").unwrap_or_else(|_| "1000 10000 50000".into());
    let mut tables = HEADINGS.map(|_| Vec::new());
    for nodes in sizes.split_whitespace() {
        let nodes = nodes.parse().ok().filter(|n| (100..=100_000).contains(n));
        measure(nodes.expect("NODES from 100 to 100000"), &mut tables);
    }
    for (heading, rows) in HEADINGS
        .iter()
        .zip(tables)
        .filter(|(_, rows)| !rows.is_empty())
    {
        let rule = "---|".repeat(heading.split('|').count());
        println!("\n| {heading} |\n|{rule}");
        rows.iter().for_each(|row| println!("| {row} |"));
    }
    println!("\nPairs are the median and the maximum. Times with ≈ are extrapolated.");
}

fn measure(nodes: usize, [steady, rebuilds, repairs, views]: &mut [Vec<String>; 4]) {
    eprintln!("simulating {nodes} nodes");
    let shape = Shape {
        nodes,
        regions: 3,
        zones: 4,
        partitions: partitions_for(nodes, REPLICAS),
    };
    let view = &shape.view();
    if std::env::args().any(|argument| argument == "rebuild") {
        let dead = nodes / 100;
        rebuilds.push(rebuild_row(view, 0.0, GOSSIP_MS, dead, costs(view, dead)));
        return;
    }
    let [one, percent] = [1, nodes / 100].map(|dead| (dead, costs(view, dead)));
    std::thread::scope(|scope| {
        let runs = LOSSES.map(|loss| scope.spawn(move || with_loss(view, loss, [one, percent])));
        let rest = anti_entropy::at_rest(view);
        let peers = pair(rest.peers, 1.0, 0);
        let pause = pair(rest.pause, 1.0, 0);
        let traffic = pair(rest.traffic, 1e3, 1);
        repairs.push(format!("{nodes} | {peers} | {pause} | {traffic}"));
        for run in runs {
            let (row, rows) = run.join().unwrap();
            steady.push(row);
            rebuilds.extend(rows);
        }
    });
    let wire = codec::encode(view);
    let memory = in_memory(&codec::decode_view(&wire).unwrap());
    views.push(format!(
        "{nodes} | {} | {:.1} | {:.1} | {} | {} | {}",
        shape.partitions,
        wire.len() as f64 / 1e6,
        memory as f64 / 1e6,
        one.1.apply_ms - SYNC_MS,
        one.1.plan_ms,
        without_majority(view)
    ));
}

/// The row of the healthy cluster, and those of the rebuilds.
fn with_loss(view: &View, loss: f64, deaths: [(usize, Costs); 2]) -> (String, [String; 2]) {
    let nodes = view.members.len();
    let name = format!("{nodes} | {:.0}%", loss * 100.0);
    let found = figures::measure(view, loss, deaths[0].1);
    let row = format!(
        "{name} | {} | {} | {:.1} | {:.1}% | {}",
        pair(found.epoch, 1.0, 1),
        pair(found.detection, 1.0, 0),
        found.survey,
        found.missed * 100.0,
        pair(found.traffic, 1e3, 1)
    );
    eprintln!("  {row}");
    let gossip_ms = (found.epoch.median * 1e3) as u64;
    let rebuilds = deaths.map(|(dead, costs)| rebuild_row(view, loss, gossip_ms, dead, costs));
    (row, rebuilds)
}

fn rebuild_row(view: &View, loss: f64, gossip_ms: u64, dead: usize, costs: Costs) -> String {
    let nodes = view.members.len();
    let name = format!("{nodes} | {:.0}%", loss * 100.0);
    let scenario = Scenario {
        dead,
        loss,
        gossip_ms,
        costs,
        plans_max: PLANNED_NODES_MAX / nodes,
    };
    let rebuilt = rebuild::measure(view, scenario);
    let replicas = rebuilt.replicas;
    let traffic = rebuilt.controller_traffic / 1e3;
    let time = duration(rebuilt);
    let row = format!("{name} | {dead} | {replicas} | {time} | {traffic:.0}");
    eprintln!("  {row}");
    row
}

/// Times the real work of a node on the first step of a rebuild.
fn costs(view: &View, dead: usize) -> Costs {
    let view = &rebuild::after_removal(view, dead);
    let began = Instant::now();
    let change = ChangeId::default();
    let missing = Missing::default();
    let record = reconcile::follow(view, change, (&[], &[]), missing, limits(view));
    let plan_ms = began.elapsed().as_millis() as u64;
    let mut record = record.unwrap().unwrap();
    record.lists.truncate(LIST_CHANGES_MAX);
    let began = Instant::now();
    let next = apply(view, &record).unwrap();
    black_box(RangeOwnership::between(view, &next, next.members[0].id));
    black_box(codec::encode(&next));
    let apply_ms = began.elapsed().as_millis() as u64 + SYNC_MS;
    Costs { apply_ms, plan_ms }
}

/// The bytes of a decoded view, with each string rounded up as `malloc` does.
fn in_memory(view: &View) -> usize {
    let text = |text: &String| (text.capacity() + 8).next_multiple_of(16).max(32);
    let member = |m: &Member| {
        let fixed = size_of::<Member>() + size_of::<NodeId>();
        fixed + text(&m.address) + text(&m.zone) + text(&m.region)
    };
    let tables = view.table.regions.iter().map(|table| table.size());
    view.members.iter().map(member).sum::<usize>() + tables.sum::<usize>()
}

fn without_majority(view: &View) -> usize {
    let members = view.members.ids();
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let dead = members.sample(&mut rng, members.len() / 100);
    let dead: BTreeSet<_> = dead.collect();
    let lost = losses(view, |node| dead.contains(&node));
    lost.first().map_or(0, |loss| loss.partitions.len())
}

fn pair(spread: Spread, unit: f64, digits: usize) -> String {
    let median = spread.median / unit;
    let most = spread.most / unit;
    format!("{median:.digits$}; {most:.digits$}")
}

fn duration(rebuilt: Rebuilt) -> String {
    if rebuilt.rebuilt == 0 {
        return "no progress".into();
    }
    let share = rebuilt.rebuilt as f64 / rebuilt.replicas as f64;
    let minutes = rebuilt.seconds / share / 60.0;
    let time = match minutes {
        ..120.0 => format!("{minutes:.0} min"),
        _ => format!("{:.1} h", minutes / 60.0),
    };
    if share < 1.0 {
        format!("≈{time} (from {:.1}%)", share * 100.0)
    } else {
        time
    }
}
