//! Calculates the traffic of anti-entropy between replicas that agree, from the real partition
//! table, pacing rule and messages. Each comparison opens a connection.

use super::network::{CONNECTION_BYTES, wire_bytes};
use super::{Spread, id};
use annulet_protocol::codec;
use annulet_protocol::message::{Answer, Load, Operation, Reply, Request};
use annulet_protocol::repair::{RangeId, RangeState, Ranges, RepairAnswer, RepairQuestion, States};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_replica::repair::anti_entropy::Timing;

/// The figures of all nodes.
#[derive(Clone, Copy, Debug)]
pub struct AtRest {
    /// The number of nodes with which a node shares partitions.
    pub peers: Spread,
    /// The pause between two passes, in seconds.
    pub pause: Spread,
    /// The bytes per second that a node sends and receives.
    pub traffic: Spread,
}

/// The figures for a view with one bucket.
pub fn at_rest(view: &View) -> AtRest {
    let replicas = |partition| {
        let tables = view.table.regions.iter();
        tables.flat_map(move |table| table.list(partition))
    };
    let nodes = view.members.len();
    let mut partitions = vec![Vec::new(); nodes];
    for partition in 0..view.table.partitions {
        replicas(partition).for_each(|at| partitions[at].push(partition));
    }
    let first_bytes = comparison_bytes(view, 1);
    let further_bytes = comparison_bytes(view, 2) - first_bytes;
    let mut traffic = vec![0.0; nodes];
    let mut shared = vec![0; nodes];
    let mut counts = Vec::new();
    let mut pauses = Vec::new();
    for (at, partitions) in partitions.iter().enumerate() {
        let mut peers = Vec::new();
        let all = partitions.iter().flat_map(|partition| replicas(*partition));
        for peer in all.filter(|peer| *peer != at) {
            peers.extend((shared[peer] == 0).then_some(peer));
            shared[peer] += 1;
        }
        let pause = Timing::default().pause_ms(peers.len()) as f64 / 1e3;
        for peer in &peers {
            let bytes = first_bytes + further_bytes * (std::mem::take(&mut shared[*peer]) - 1);
            traffic[at] += bytes as f64 / pause;
            traffic[*peer] += bytes as f64 / pause;
        }
        counts.push(peers.len() as f64);
        pauses.push(pause);
    }
    AtRest {
        peers: Spread::of(counts),
        pause: Spread::of(pauses),
        traffic: Spread::of(traffic),
    }
}

/// The bytes to compare this many ranges with one peer.
fn comparison_bytes(view: &View, count: usize) -> u64 {
    let cluster = view.cluster;
    let partitions = view.table.partitions;
    let time_ms = 1_800_000_000_000;
    let ranges = vec![RangeId::from((1, partitions - 1)); count];
    let question = RepairQuestion::Ranges(Ranges { partitions, ranges });
    let mark = Stamp::at(time_ms);
    let state = RangeState {
        fingerprint: Some(u64::MAX),
        closed: mark,
        merged: mark,
        floor: mark,
        ..RangeState::default()
    };
    let states = vec![Some(state); count];
    let request = Request {
        cluster,
        epoch: view.epoch,
        budget_ms: 5_000,
        bulk: false,
        to: None,
        groups: false,
        operations: vec![Operation::Repair(question)],
    };
    let answer = RepairAnswer::States(States {
        forwarding: Vec::new(),
        time_ms,
        states,
        formers: Vec::new(),
    });
    let reply = Reply {
        cluster,
        node: id(0),
        epoch: view.epoch,
        time_ms,
        load: Load::default(),
        results: vec![Answer::Repair(answer)],
        read_only: Vec::new(),
    };
    let bodies = [codec::encode(&request).len(), codec::encode(&reply).len()];
    CONNECTION_BYTES + bodies.map(wire_bytes).iter().sum::<u64>()
}
