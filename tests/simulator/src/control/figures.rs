//! Measures gossip, failure detection, surveys and their traffic.

use super::network::Network;
use super::world::World;
use super::{Costs, Spread, id, index};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::ChangeId;
use annulet_protocol::metadata::BucketCommand;
use annulet_protocol::view::View;
use annulet_ring::metadata;
use rand::seq::index::sample;

/// The epochs that are timed, and the nodes that are killed.
const EPOCHS: usize = 10;
const KILLED: usize = 10;
/// Traffic is averaged over one minute, which has one survey and one epoch.
const MINUTE_MS: u64 = 60_000;
/// The step in which time advances while a result is awaited, in milliseconds.
const STEP_MS: u64 = 250;
/// Nothing may take longer than this, in milliseconds.
const TIMEOUT_MS: u64 = 300_000;

/// The figures of one cluster. Times are in seconds.
#[derive(Clone, Copy, Debug)]
pub struct Figures {
    /// From an epoch's decision until the last node has applied it, over several epochs.
    pub epoch: Spread,
    /// From a node's death until all of its live neighbors report it, over several nodes.
    pub detection: Spread,
    /// The bytes per second that each node sends and receives.
    pub traffic: Spread,
    /// The time of a survey of the whole cluster.
    pub survey: f64,
    /// The share of the nodes that it missed although they were up.
    pub missed: f64,
}

/// Simulates a cluster whose messages are lost with this probability.
///
/// # Panics
/// If an epoch never arrives everywhere, or a death is never detected.
pub fn measure(view: &View, loss: f64, costs: Costs) -> Figures {
    let nodes = view.members.len();
    let regions = view.table.regions.len();
    let network = Network::new(1, nodes, regions, loss);
    let mut world = World::new(view.clone(), network, costs.apply_ms);
    let controller = index(view.tip.keepers[0]);
    let (summary, survey_ms) = world.survey(controller);
    let mut epochs = vec![propagate_epoch(&mut world, controller)];
    world.run_for(MINUTE_MS.saturating_sub(world.now_ms));
    let hosts = world.network.hosts.iter();
    let traffic = Spread::of(hosts.map(|host| host.bytes as f64 / seconds(world.now_ms)));
    epochs.extend((1..EPOCHS).map(|_| propagate_epoch(&mut world, controller)));
    Figures {
        epoch: Spread::of(epochs),
        detection: Spread::of(detect_deaths(&mut world)),
        traffic,
        survey: seconds(survey_ms),
        missed: summary.unreachable.len() as f64 / nodes as f64,
    }
}

fn propagate_epoch(world: &mut World, proposer: usize) -> f64 {
    let bucket = Bucket::new(0, &format!("bucket-{}", world.view.epoch));
    let command = BucketCommand::Create(bucket.into());
    let record = metadata::propose(&world.view, ChangeId::default(), &command);
    let began_ms = world.now_ms;
    world.commit(proposer, &record.expect("a new bucket"));
    while world.nodes.iter().any(|node| node.epoch < world.view.epoch) {
        assert!(world.now_ms < began_ms + TIMEOUT_MS, "an epoch is stuck");
        world.run_for(STEP_MS);
    }
    let last_ms = world.nodes.iter().map(|node| node.learned_ms).max();
    seconds(last_ms.unwrap_or(began_ms) - began_ms)
}

fn detect_deaths(world: &mut World) -> Vec<f64> {
    let mut dead = sample(&mut world.network.rng, world.nodes.len(), KILLED).into_vec();
    for at in &dead {
        world.network.hosts[*at].is_down = true;
    }
    let began_ms = world.now_ms;
    let mut times = Vec::new();
    while !dead.is_empty() {
        assert!(world.now_ms < began_ms + TIMEOUT_MS, "a death is missed");
        world.run_for(STEP_MS);
        dead.retain(|at| {
            let reports = |neighbor: usize| {
                let silences = world.nodes[neighbor].heartbeats.silences();
                world.network.hosts[neighbor].is_down || silences.iter().any(|s| s.node == id(*at))
            };
            let mut neighbors = world.overlay.neighbors(id(*at)).into_iter().map(index);
            !neighbors.all(reports)
        });
        times.resize(KILLED - dead.len(), seconds(world.now_ms - began_ms));
    }
    times
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}
