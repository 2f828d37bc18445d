//! Automatic removal in a small cluster with deaths, outages, network partitions, flapping nodes,
//! message loss and wrong clocks. Everything follows from the seed.
//!
//! # Layout
//! - this file: the controllers; `failures`: the injected failures
//! - `oracles`: the checks; `faults`: rules that are broken on purpose

mod failures;
mod faults;
mod oracles;

use super::network::Network;
use super::world::World;
use super::{Shape, id, index};
use annulet_protocol::auto_remove::{Hold, SetAutoRemove};
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::members::MemberCommand;
use annulet_ring::metadata::{propose_member, propose_removals};
use annulet_ring::rebalance::auto_remove::{AutoRemover, interval_ms};
use annulet_ring::rebalance::controller::{EVERY_MS, leads, limits};
use annulet_ring::rebalance::reconcile::{self, Missing};
use failures::Failures;
pub use faults::Fault;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The lengths of the phase with failures and of the quiet phase after it, in delays.
const STORMY_DELAYS: u64 = 12;
const QUIET_DELAYS: u64 = 4;

/// The names of the events that a run has seen.
pub type Seen = BTreeSet<&'static str>;

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The rule's name.
    pub oracle: &'static str,
    /// How it was broken.
    pub detail: String,
}

struct Run {
    world: World,
    shape: Shape,
    fault: Option<Fault>,
    after_ms: u64,
    failures: Failures,
    /// The voters that consider themselves the controller.
    controllers: BTreeMap<usize, Controller>,
    seen: Seen,
}

#[derive(Default)]
struct Controller {
    remover: AutoRemover,
    due_ms: u64,
    held: Vec<(NodeId, Hold)>,
    /// When one of its surveys last took place during an outage.
    outage_ms: Option<u64>,
}

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, fault: Option<Fault>) -> Result<Seen, Violation> {
    let mut run = Run::new(seed, fault);
    while run.world.now_ms < STORMY_DELAYS * run.after_ms {
        run.fail();
        run.step()?;
    }
    run.calm();
    while run.world.now_ms < (STORMY_DELAYS + QUIET_DELAYS) * run.after_ms {
        run.step()?;
    }
    run.check_end()?;
    Ok(run.seen)
}

impl Run {
    fn new(seed: u64, fault: Option<Fault>) -> Self {
        let mut draw = Network::new(seed, 0, 1, 0.0).rng;
        let mut pick = |options: &[u64]| *options.choose(&mut draw).expect("some options");
        let regions = pick(&[1, 1, 2]);
        let zones = pick(&[2, 3, 3, 3, 4, 5]);
        let shape = Shape {
            nodes: (regions * zones * pick(&[2, 3, 5])) as usize,
            regions: regions as usize,
            zones: zones as usize,
            partitions: 16,
        };
        let loss = pick(&[0, 0, 5, 25]) as f64 / 100.0;
        let network = Network::new(!seed, shape.nodes, shape.regions, loss);
        let mut world = World::new(shape.view(), network, 5);
        world.contacts = Some(HashMap::new());
        world.spare_bytes = pick(&[1, 1 << 45, 1 << 45, 1 << 45, 1 << 45]);
        let after_ms = pick(&[40_000, 60_000, 90_000]);
        let set = SetAutoRemove {
            after_ms: Some(after_ms),
            unreachable_percent_max: Some(pick(&[10, 25, 25, 34]) as u8),
        };
        let mut run = Self {
            failures: Failures::draw(&mut world),
            controllers: BTreeMap::new(),
            seen: Seen::new(),
            world,
            shape,
            fault,
            after_ms,
        };
        (0..shape.nodes).for_each(|at| run.restart(at));
        run.command(&MemberCommand::AutoRemove(set));
        run
    }

    /// One second: each controller may check the cluster, and a rebalance may take a step.
    fn step(&mut self) -> Result<(), Violation> {
        self.world.run_for(EVERY_MS);
        let view = &self.world.view;
        let network = &self.world.network;
        let is_controller = |at: &usize| {
            let hears = |other| network.reaches(*at, index(other));
            !network.hosts[*at].is_down && leads(view, id(*at), hears)
        };
        let voters = view.tip.keepers.iter().map(|voter| index(*voter));
        let leading: Vec<_> = voters.filter(is_controller).collect();
        self.controllers.retain(|at, _| leading.contains(at));
        self.seen
            .extend((leading.len() > 1).then_some("two_controllers"));
        for at in leading {
            let mut controller = self.controllers.remove(&at).unwrap_or_default();
            if self.world.clock_ms(at) >= controller.due_ms {
                self.check(at, &mut controller)?;
            }
            self.controllers.insert(at, controller);
            if self.has_majority(at) && self.world.network.rng.random_bool(0.2) {
                self.rebuild(at);
            }
        }
        Ok(())
    }

    fn check(&mut self, at: usize, controller: &mut Controller) -> Result<(), Violation> {
        let (summary, _) = self.world.survey(at);
        let clock_ms = self.world.clock_ms(at);
        controller.due_ms = clock_ms + interval_ms(self.after_ms);
        if self.is_outage(at) {
            controller.outage_ms = Some(self.world.now_ms);
        }
        let (view, reported) = self.as_reported(at, &summary);
        let remover = &mut controller.remover;
        let disks = Default::default();
        let decision = remover.decide(&view, &self.world.overlay, &reported, &disks, clock_ms);
        let holds = decision.held.iter().map(|(_, hold)| hold.as_str());
        self.seen.extend(holds);
        controller.held = decision.held;
        if decision.removed.is_empty() || !self.has_majority(at) {
            return Ok(());
        }
        for (node, _) in &decision.removed {
            self.check_removal(at, controller, &summary, *node)?;
            let is_voter = self.world.view.tip.keepers.contains(node);
            self.seen
                .insert(if is_voter { "voter_removed" } else { "removed" });
        }
        let view = &self.world.view;
        let change = ChangeId::default();
        let record = propose_removals(view, change, &decision.removed, &summary.unreachable, 0);
        self.world.commit(at, &record.expect("a valid decision"));
        Ok(())
    }

    /// Takes the next step of the rebalance, with all streams complete.
    fn rebuild(&mut self, at: usize) {
        let view = &self.world.view;
        if !view.members.iter().any(|member| member.state.is_to_go()) {
            return;
        }
        let silent = self.unreachable_from(at);
        let missing = Missing {
            lost: &silent,
            silent: &silent,
            absent: &silent,
            ..Missing::default()
        };
        let done: Vec<_> = view.table.joint.iter().map(|one| one.partition).collect();
        let over = (&done[..], &reconcile::emptied(view)[..]);
        let record =
            reconcile::follow_uncut(view, ChangeId::default(), over, missing, limits(view));
        if let Some(record) = record.expect("a table for the remaining nodes") {
            self.world.commit(at, &record);
        }
        for at in (0..self.shape.nodes).filter(|at| self.world.view.member(id(*at)).is_none()) {
            self.world.network.hosts[at].is_down = true;
            self.failures.dead.insert(at);
            self.seen.insert("left");
        }
    }

    /// An operator's command, which needs no majority here.
    fn command(&mut self, command: &MemberCommand) {
        let view = &self.world.view;
        if let Ok(record) = propose_member(view, ChangeId::default(), command, &[]) {
            self.world.commit(index(view.tip.keepers[0]), &record);
        }
    }

    fn has_majority(&self, at: usize) -> bool {
        let voters = &self.world.view.tip.keepers;
        let network = &self.world.network;
        let reached = voters.iter().filter(|to| network.reaches(at, index(**to)));
        reached.count() > voters.len() / 2
    }

    /// The members to which a node cannot connect.
    fn unreachable_from(&self, at: usize) -> Vec<NodeId> {
        let mut members = self.world.view.members.ids().to_vec();
        members.retain(|node| !self.world.network.reaches(at, index(*node)));
        members
    }
}
