//! Simulates the control plane alone, without data or clients, for up to 50,000 nodes.
//!
//! The shipped code chooses neighbors and heartbeat peers, measures silences, forwards epochs,
//! divides and merges surveys, decides removals, and plans and applies the rebalance. Its messages
//! are encoded to measure their size. These parts are models:
//!
//! - TCP, TLS and the connection pools;
//! - the metadata log of each node, which is just the number of its epoch, so all nodes share one
//!   view and one overlay;
//! - Paxos, which takes three round trips to a majority of the voters;
//! - streaming, which has a fixed rate.
//!
//! # Layout
//! - `network`: delay, loss, partitions and bytes; `world`: time, heartbeats and gossip
//! - `survey`: a survey over that network
//! - [`figures`]: times and traffic of a healthy cluster; [`rebuild`]: the time to rebuild
//! - [`anti_entropy`]: its traffic at rest
//! - [`removal`]: automatic removal under failures, from a seed

pub mod anti_entropy;
pub mod figures;
mod network;
pub mod rebuild;
pub mod removal;
mod survey;
mod world;

use annulet_protocol::bucket::Bucket;
use annulet_protocol::features::SUPPORTED;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::view::{Member, MemberState, View};
use annulet_ring::cluster::Plan;

/// The replication factor in each region.
pub const REPLICAS: usize = 3;
/// Ids are consecutive from here, so that they are as long on the wire as random ones.
const FIRST_ID: u64 = 1 << 62;

/// The size of a simulated cluster. Its nodes have capacities 1, 1, 2 and 4.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of regions, at most three.
    pub regions: usize,
    /// The number of zones in each region.
    pub zones: usize,
    /// The number of partitions.
    pub partitions: u32,
}

/// The time that nodes spend on large views, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Costs {
    /// To apply an epoch, encode the view and sync the log.
    pub apply_ms: u64,
    /// To plan one step of a rebalance.
    pub plan_ms: u64,
}

/// The median and the maximum of a figure.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    pub median: f64,
    /// The maximum.
    pub most: f64,
}

impl Shape {
    /// The cluster's first view, at the highest feature level.
    ///
    /// # Panics
    /// If the planner has no table for this shape.
    pub fn view(&self) -> View {
        let member = |at: usize| Member {
            id: id(at),
            address: format!("10.{}.{}.{}:7400", at >> 16, at >> 8 & 255, at & 255),
            capacity: [1, 1, 2, 4][at / (self.regions * self.zones) % 4],
            zone: format!("zone-{}", at / self.regions % self.zones),
            region: format!("region-{}", at % self.regions),
            state: MemberState::Active,
        };
        let plan = Plan {
            cluster: ClusterId([7; 16]),
            name: "control".into(),
            seed: 1,
            epoch: 1,
            value_bytes_max: 16 << 20,
            partitions: self.partitions,
            list_length: REPLICAS,
            members: (0..self.nodes).map(member).collect(),
            buckets: vec![Bucket::new(1, "default")],
        };
        let mut view = plan.view().expect("a valid shape");
        view.tip.features.set_level(SUPPORTED);
        view
    }
}

impl Spread {
    fn of(figures: impl IntoIterator<Item = f64>) -> Self {
        let mut figures: Vec<_> = figures.into_iter().collect();
        figures.sort_by(f64::total_cmp);
        Self {
            median: figures[figures.len() / 2],
            most: figures[figures.len() - 1],
        }
    }
}

fn id(index: usize) -> NodeId {
    NodeId(FIRST_ID + index as u64)
}

/// A node's index in the first view.
fn index(node: NodeId) -> usize {
    (node.0 - FIRST_ID) as usize
}
