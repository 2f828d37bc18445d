//! The additional parameters of a run with anti-entropy, crash recovery and purging.

use super::operator::Trouble;
use super::scenario::{Micros, Rates, Scenario};
use super::wal::LoggedStore;
use super::workload::Action;
use super::world::{GROUP, HASTY, LAZY, SIBLINGS, World};
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_replica::repair::anti_entropy::Timing;
use annulet_replica::repair::fingerprints::Sizing;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;

/// The settings of such a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Repair {
    pub(crate) timing: Timing,
    /// The timeout of a comparison.
    pub(crate) timeout_us: Micros,
    /// The chance that a crash tears the write-ahead log.
    pub(crate) tears: f64,
    /// No hint is delivered until anti-entropy alone has made the replicas converge.
    pub(crate) holds_hints: bool,
    /// Most writes of strong keys are increments.
    pub(crate) has_counters: bool,
    /// The chances that an operation is replaced by a delete, and by a touch.
    deletes: f64,
    touches: f64,
}

fn one_of<T: Copy>(rng: &mut ChaCha8Rng, choices: &[T]) -> T {
    *choices.choose(rng).expect("not empty")
}

impl Scenario {
    /// Adds anti-entropy, with a grace period that is shorter than many delays and outages.
    pub(crate) fn add_repair(&mut self, rng: &mut ChaCha8Rng) {
        let mut repair = Repair {
            timing: Timing {
                interval_ms: one_of(rng, &[100, 200, 400]),
                settle_ms_max: one_of(rng, &[0, 1_000]),
                grace_ms_max: one_of(rng, &[20, 100, 400]),
                // Half of the runs skip idle buckets.
                skips_from_buckets: [0, usize::MAX][self.keys % 2],
                forwarding_ms: 300,
            },
            timeout_us: one_of(rng, &[100_000, 400_000]),
            tears: 0.0,
            holds_hints: !self.elastic && rng.random_bool(0.3),
            has_counters: false,
            deletes: one_of(rng, &[0.0, 0.15, 0.3]),
            touches: one_of(rng, &[0.0, 0.1, 0.3]),
        };
        self.partitions = self.partitions.min(4);
        // Keys must be left alone for a while to be purged.
        self.gap_us = self.gap_us.max(one_of(rng, &[2_000, 20_000, 60_000]));
        self.trouble_gap_us *= one_of(rng, &[1, 3, 8]);
        self.focus(rng);
        if !self.grows && rng.random_bool(0.5) {
            self.race(rng, &mut repair);
        }
        let is_replicated = self.nodes >= 3 && !self.grows;
        if is_replicated && !self.returns_disks && rng.random_bool(0.4) {
            repair.tears = one_of(rng, &[0.2, 0.8]);
            self.tear_logs(rng);
        }
        // A sole replica has only its own clock, and closes the future if that stays ahead.
        if is_replicated && self.troubles.contains(&Trouble::ServerClock) {
            self.replicas_min = self.replicas_min.max(2);
        } else {
            self.troubles.retain(|t| *t != Trouble::ServerClock);
        }
        repair.has_counters = self.strong > 0.0 && rng.random_bool(0.3);
        if repair.has_counters {
            self.strong = self.strong.max(0.7);
            repair.deletes = repair.deletes.min(0.1);
        }
        self.repair = Some(repair);
    }

    /// The store of a new node.
    pub(crate) fn empty_store(&self) -> LoggedStore {
        LoggedStore::new(self.repair.is_some_and(|repair| repair.tears > 0.0))
    }

    /// The size of a node's leaves. Nodes differ, as they do during an upgrade or a resize.
    pub(crate) fn sizing(&self, node: NodeId) -> Sizing {
        let piece_bytes = [None, Some(32), Some(64), Some(128)][node.0 as usize % 4];
        let piece_bytes = piece_bytes.filter(|_| self.has_deep_ranges);
        piece_bytes.map_or_else(Sizing::default, |piece_bytes| Sizing { piece_bytes })
    }

    /// Half of the runs use few keys over a slow network, so that messages outlive the grace.
    fn focus(&mut self, rng: &mut ChaCha8Rng) {
        if self.grows || rng.random_bool(0.5) {
            return;
        }
        let buckets: [&'static [u32]; 4] = [&[GROUP], &[GROUP, LAZY], &[SIBLINGS], &[HASTY, LAZY]];
        self.only_buckets = one_of(rng, &buckets);
        self.strong = one_of(rng, &[0.0, 0.0, 0.9]);
        self.keys = rng.random_range(2..=6);
        if self.nodes >= 3 {
            self.only_level = one_of(rng, &[None, Some(Level::Quorum)]);
        }
        self.network.spike = one_of(rng, &[0.02, 0.1]);
        self.network.spike_us_max = 1_500_000;
    }

    /// Proofs are quick and clients slow, so that writes arrive at every step of a proof, and each
    /// replica takes the steps at its own pace.
    fn race(&mut self, rng: &mut ChaCha8Rng, repair: &mut Repair) {
        repair.timing.grace_ms_max = one_of(rng, &[5, 50]);
        repair.timing.settle_ms_max = 0;
        (self.partitions, self.keys) = (1, self.keys.min(3));
        self.service_us_max = 500;
        self.server_skew_ms_max = 0;
        self.timeout_ms_max = 2_000;
        let network = &mut self.network;
        network.spares_peers = true;
        network.spike = one_of(rng, &[0.1, 0.3]);
        network.spike_us_max = one_of(rng, &[100_000, 600_000]);
        let count = self.troubles.len().max(1);
        self.troubles
            .extend([Trouble::Throttle, Trouble::Isolate].repeat(count));
        self.trouble_gap_us = one_of(rng, &[50_000, 150_000]);
        self.gap_us = one_of(rng, &[20_000, 60_000]);
    }

    /// The cluster of a directed script: four nodes, one client, and no failures.
    pub(crate) fn directed() -> Self {
        let repair = Repair {
            timing: Timing {
                interval_ms: 100,
                settle_ms_max: 0,
                grace_ms_max: 50,
                skips_from_buckets: 0,
                forwarding_ms: 300,
            },
            timeout_us: 100_000,
            tears: 1.0,
            holds_hints: true,
            has_counters: false,
            deletes: 0.0,
            touches: 0.0,
        };
        Self {
            regions: 1,
            nodes: 4,
            list_length: 3,
            partitions: 1,
            clients: 1,
            keys: 2,
            operations: 0,
            timeout_ms_max: 100,
            timeout_ms: 50,
            network: Rates {
                delay_us_max: 500,
                ..Rates::default()
            },
            service_us_max: 200,
            sync_us_max: 300,
            start_early: 1.0,
            expired_kept_ms: 10_000,
            siblings_tidied: 2,
            replicas_min: 2,
            repair: Some(repair),
            ..Self::default()
        }
    }

    /// A torn log loses one copy, so buckets start with another, and nothing else may lose that.
    pub(super) fn tear_logs(&mut self, rng: &mut ChaCha8Rng) {
        self.replicas_min = self.replicas_min.max(2);
        let losses = [Trouble::Corruption, Trouble::Perish];
        self.troubles.retain(|trouble| !losses.contains(trouble));
        self.troubles.extend([Trouble::Crash; 2]);
        self.crash_after_ack = one_of(rng, &[0.0, 0.01, 0.03]);
        // A recovery waits for the longest operation.
        self.timeout_ms_max = self.timeout_ms_max.min(one_of(rng, &[100, 400]));
        self.past = super::before::Past::default();
    }
}

impl World {
    /// In a run that purges, more operations end a value or renew it.
    pub(crate) fn draw_ending(&mut self) -> Option<Action> {
        let repair = self.scenario.repair?;
        if self.rng.random_bool(repair.deletes) {
            return Some(Action::Delete);
        }
        let ttl_ms = Some(self.rng.random_range(1..1_500));
        let touches = self.rng.random_bool(repair.touches);
        touches.then_some(Action::Touch { ttl_ms })
    }
}
