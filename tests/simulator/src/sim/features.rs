//! The features that a seed combines, and the rise of the feature level during a run.

use super::operator::Trouble;
use super::scenario::{Micros, Scenario};
use super::server::State;
use super::world::{Event, World, stream};
use super::{Fault, Options};
use annulet_protocol::features::SUPPORTED;
use annulet_protocol::ids::ChangeId;
use annulet_ring::metadata::features::Reports;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

/// The random stream that completes scenarios. Any would work, but with this one nearly all seeds
/// pinned by the fault tests keep the cluster that detects their fault.
const COMPLETING: u64 = 53;
/// The random stream that decides which buckets have key groups.
const OF_GROUPS: u64 = 54;
/// The time between two attempts to raise the feature level.
const RAISE_EVERY_US: Micros = 150_000;

/// The scenario of a seed, and the options that the seed decides.
pub(super) fn draw(seed: u64, mut options: Options) -> (Scenario, Options) {
    let mut of_features = stream(seed, 8);
    if options.mixes_features {
        options = mix(options, &mut of_features);
    }
    let mut of_repair = stream(seed, 4);
    if options.repair {
        options.elastic = of_repair.random_bool(0.3);
        options.batches = of_repair.random_bool(0.2);
    }
    let mut of_moves = stream(seed, 6);
    if options.bucket_moves {
        options.elastic = true;
        options.regions |= of_moves.random_bool(0.5);
    }
    let mut of_scenario = stream(seed, 0);
    let drawn = Scenario::draw(&mut of_scenario);
    let mut scenario = if options.elastic {
        drawn.elastic(&mut of_scenario)
    } else {
        drawn.completed(&mut stream(seed, COMPLETING))
    };
    if options.regions {
        scenario.add_regions(&mut stream(seed, 5))
    } else if !options.bucket_moves {
        scenario.devote(seed)
    }
    if options.repair {
        scenario.add_repair(&mut of_repair);
    }
    if options.mixes_features {
        scenario.add_operations(&mut of_features);
        scenario.has_deep_ranges = of_features.random_bool(0.15);
        scenario.has_small_turns = of_features.random_bool(0.3);
    }
    if options.bucket_moves {
        scenario.add_bucket_moves(&mut of_moves);
    }
    // The pinned seeds of deliberate faults keep their scenarios.
    let mut of_groups = stream(seed, OF_GROUPS);
    if of_groups.random_bool(0.25)
        && !scenario.starts_a_level_behind
        && options.fault == Fault::None
    {
        scenario.grouped_buckets = of_groups.random::<u32>() | of_groups.random::<u32>();
    }
    (scenario, options)
}

/// Adds features at random. Regions and bucket moves make a run several times as slow, so they are
/// rare here, and each has a suite that always turns it on.
fn mix(mut options: Options, rng: &mut ChaCha8Rng) -> Options {
    options.repair = true;
    options.size_limits |= rng.random_bool(0.3);
    options.locks |= rng.random_bool(0.2);
    options.two_versions |= rng.random_bool(0.05);
    options.regions |= rng.random_bool(0.01);
    options.bucket_moves |= rng.random_bool(0.01);
    options
}

impl Scenario {
    /// Adds what operators do beside any feature: upgrades, and cancelled decommissions.
    fn add_operations(&mut self, rng: &mut ChaCha8Rng) {
        self.starts_a_level_behind = rng.random_bool(0.15);
        if self.elastic && rng.random_bool(0.5) {
            self.troubles.extend([Trouble::CancelDeparture; 2]);
        }
    }
}

impl World {
    /// In a run that starts below the newest level, the level begins to rise during the workload.
    pub(crate) fn begin_upgrade(&mut self) {
        let scenario = &self.scenario;
        if scenario.starts_a_level_behind {
            let lasts_us = scenario.gap_us * Micros::from(scenario.operations);
            let lasts_us = lasts_us / scenario.clients as Micros;
            let delay_us = self.operator.rng.random_range(0..lasts_us);
            self.schedule(delay_us, Event::RaiseLevel);
        }
    }

    /// Tries to raise the level, until it is the newest.
    pub(crate) fn raise_level(&mut self) {
        if self.operator.view.feature_level() == SUPPORTED || self.settling.over_ms.is_some() {
            return;
        }
        self.schedule(RAISE_EVERY_US, Event::RaiseLevel);
        if !self.quiet {
            self.coverage.hit("features", "level_rising");
        }
        if !self.scenario.decides_views {
            return self.change_view("level_raised", |view, _| {
                view.tip.features.set_level(SUPPORTED);
                true
            });
        }
        let server = self.operator.rng.random_range(0..self.servers.len());
        let change = ChangeId(u128::from(self.next_number()).to_be_bytes());
        let at = &self.servers[server];
        let part = at.part.as_ref().filter(|_| at.state == State::Up);
        let is_idle =
            part.is_some_and(|part| part.begun && !part.recovers && part.attempt.is_none());
        let mut reports = Reports::default();
        for member in &at.view.members {
            reports.record(&at.view, member.id, SUPPORTED);
        }
        if let Some(record) = reports.raise(&at.view, change)
            && is_idle
            && !self.metadata_is_busy(server)
        {
            self.begin_attempt(server, record.encode(), None);
        }
    }
}
