//! The failures of a run. Each seed draws a random subset of the kinds.

use super::{Fault, Run};
use crate::control::id;
use crate::control::network::Cut;
use crate::control::world::World;
use annulet_protocol::auto_remove::SetMaintenance;
use annulet_protocol::members::MemberCommand;
use annulet_ring::peers::heartbeat::{Heartbeats, INTERVAL_MS};
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug)]
enum Kind {
    Death,
    /// A zone, a region or a random part goes down, and its nodes return one by one.
    Outage,
    /// The same nodes are cut off from the others.
    Partition,
    /// Some nodes and one other cannot connect, in one direction or in both.
    BrokenLinks,
    /// A node returns again and again, each time shortly before the delay has passed.
    Flapping,
    /// The clocks of some or all nodes jump ahead.
    Jump,
    /// A node is exempted and goes down for longer than the delay.
    Maintenance,
}

const KINDS: [Kind; 7] = [
    Kind::Death,
    Kind::Outage,
    Kind::Partition,
    Kind::BrokenLinks,
    Kind::Flapping,
    Kind::Jump,
    Kind::Maintenance,
];

#[derive(Debug, Default)]
pub(super) struct Failures {
    kinds: Vec<Kind>,
    pub(super) dead: BTreeSet<usize>,
    /// When each node that is down starts again.
    returns_ms: BTreeMap<usize, u64>,
    /// When each flapping node fails next.
    flaps_ms: BTreeMap<usize, u64>,
    /// The total length of each node's finished and current downtimes.
    pub(super) downtime_ms: BTreeMap<usize, u64>,
    /// When clocks jumped.
    pub(super) jumps_ms: Vec<u64>,
}

impl Failures {
    pub(super) fn draw(world: &mut World) -> Self {
        let rng = &mut world.network.rng;
        let wrong = *[0.0, 0.0, 0.3].choose(rng).expect("some options");
        for node in &mut world.nodes {
            if rng.random_bool(wrong) {
                node.clock_percent = *[70, 200, 1_000].choose(rng).expect("some options");
            }
        }
        Self {
            kinds: KINDS.into_iter().filter(|_| rng.random_bool(0.5)).collect(),
            ..Self::default()
        }
    }
}

impl Run {
    /// The failures and recoveries of one second.
    pub(super) fn fail(&mut self) {
        let now_ms = self.world.now_ms;
        self.world.network.cuts.retain(|cut| now_ms < cut.until_ms);
        let returns = self
            .failures
            .returns_ms
            .extract_if(.., |_, ms| *ms <= now_ms);
        for (at, _) in returns.collect::<Vec<_>>() {
            self.restart(at);
        }
        for (at, flaps_ms) in self.failures.flaps_ms.clone() {
            if flaps_ms <= now_ms {
                let down_ms = self.delays(0.5, 0.8);
                self.stop(at, down_ms);
                self.failures.flaps_ms.insert(at, now_ms + down_ms + 12_000);
                self.seen.insert("flap");
            }
        }
        let rng = &mut self.world.network.rng;
        let is_due = rng.random_bool(600.0 / self.after_ms as f64);
        if let Some(kind) = self.failures.kinds.choose(rng).filter(|_| is_due) {
            self.begin(*kind);
        }
    }

    /// Ends all failures but the deaths, and all maintenance.
    pub(super) fn calm(&mut self) {
        self.world.network.cuts.clear();
        self.world.network.loss = 0.0;
        for at in std::mem::take(&mut self.failures.returns_ms).into_keys() {
            self.restart(at);
        }
        for id in self.world.view.auto_remove().maintenance.clone() {
            self.command(&MemberCommand::Maintenance(SetMaintenance {
                id,
                on: false,
            }));
        }
    }

    pub(super) fn restart(&mut self, at: usize) {
        let is_uncapped = self.fault == Some(Fault::JumpsCount);
        let interval_ms = if is_uncapped { u64::MAX } else { INTERVAL_MS };
        self.world.nodes[at].heartbeats = Heartbeats::new(id(at), interval_ms);
        self.world.network.hosts[at].is_down = self.failures.dead.contains(&at);
    }

    fn begin(&mut self, kind: Kind) {
        let now_ms = self.world.now_ms;
        let all = (1u64 << self.shape.nodes) - 1;
        let at = self.world.network.rng.random_range(0..self.shape.nodes);
        let part = self.part(at);
        let lasts_ms = self.delays(0.3, 3.0);
        let members = (0..self.shape.nodes).filter(|at| part >> at & 1 == 1);
        let until_ms = now_ms + lasts_ms;
        let cut = |from, to| Cut { from, to, until_ms };
        match kind {
            Kind::Death => {
                self.failures.dead.insert(at);
                self.world.network.hosts[at].is_down = true;
            }
            Kind::Outage => members.for_each(|at| {
                let late_ms = self.delays(0.0, 0.7);
                self.stop(at, lasts_ms + late_ms);
            }),
            Kind::Partition => {
                let cuts = [cut(part, all & !part), cut(all & !part, part)];
                self.world.network.cuts.extend(cuts);
            }
            Kind::BrokenLinks => {
                let network = &mut self.world.network;
                let others = network.rng.random::<u64>() | network.rng.random::<u64>();
                network.cuts.push(cut(others, 1 << at));
                let is_mutual = network.rng.random_bool(0.7);
                network
                    .cuts
                    .extend(is_mutual.then_some(cut(1 << at, others)));
            }
            Kind::Flapping => drop(self.failures.flaps_ms.entry(at).or_insert(now_ms)),
            Kind::Jump => {
                let jump_ms = self.delays(0.6, 1.0);
                let is_everywhere = at % 2 == 0;
                let nodes = self.world.nodes.iter_mut().enumerate();
                let jumping = nodes.filter(|(at, _)| is_everywhere || part >> at & 1 == 1);
                jumping.for_each(|(_, node)| node.jumped_ms += jump_ms);
                self.failures.jumps_ms.push(now_ms);
                self.seen.insert("jump");
            }
            Kind::Maintenance => {
                let set = SetMaintenance {
                    id: id(at),
                    on: true,
                };
                self.command(&MemberCommand::Maintenance(set));
                self.stop(at, self.after_ms + lasts_ms);
            }
        }
    }

    fn stop(&mut self, at: usize, down_ms: u64) {
        self.world.network.hosts[at].is_down = true;
        let returns_ms = self.failures.returns_ms.entry(at).or_default();
        *returns_ms = (self.world.now_ms + down_ms).max(*returns_ms);
        *self.failures.downtime_ms.entry(at).or_default() += down_ms;
    }

    /// A node's zone, its region, or random nodes, with one bit per node.
    fn part(&mut self, at: usize) -> u64 {
        let shape = self.shape;
        let rng = &mut self.world.network.rng;
        let kind = rng.random_range(0..4);
        let share = rng.random_range(0.1..0.5);
        let mut is_in = |other: &usize| match kind {
            0 => other % (shape.regions * shape.zones) == at % (shape.regions * shape.zones),
            1 => other % shape.regions == at % shape.regions,
            _ => rng.random_bool(share),
        };
        (0..shape.nodes).filter(&mut is_in).map(|at| 1 << at).sum()
    }

    /// A random time between two multiples of the delay, in milliseconds.
    fn delays(&mut self, least: f64, most: f64) -> u64 {
        (self.world.network.rng.random_range(least..most) * self.after_ms as f64) as u64
    }
}
