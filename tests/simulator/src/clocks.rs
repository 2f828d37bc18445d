//! Simulates wrong clocks over hours, with the real time rules, coordinators, replicas, sweep and
//! purging, and with their real periods.
//!
//! Operations run one at a time, so the oracle knows the one right answer to every read: the last
//! acknowledged write, unless it has expired by true time. [`crate::sim`] covers concurrency.
//!
//! # Layout
//! - this file: the episodes that a seed draws
//! - `cluster`: the nodes; `client`: the operations; `world`: the oracle
//! - [`fills`]: computations of `get_or_compute` that overlap writes
//! - [`future`]: a model of ranges that are closed in the future
//!
//! | oracle | rule |
//! |---|---|
//! | `lost` | a read returns the last acknowledged write, until its TTL ends |
//! | `expired` | a read returns nothing after that |
//! | `writable` | operations succeed while a majority of the replicas has the right time |
//! | `reported` | a node that reaches its peers reports true time, regardless of its own clock |
//! | `closed` | no range is closed in the future |
//! | `restored` | repair restores a value that one replica dropped too early |
//! | `autonomous` | the safe time of a minority that restarts while it is cut off keeps advancing |
//! | `reclaimed` | in the end, expired values are purged |

mod client;
mod cluster;
pub mod fills;
pub mod future;
mod world;

use annulet_protocol::bucket::Mode;
use client::{Client, Request};
use rand::RngExt;
use rand::seq::{IndexedRandom, index::sample};
use world::{Step, World};

pub use world::Violation;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: i64 = 86_400_000;
const MODES: [Mode; 3] = [Mode::Lww, Mode::Siblings, Mode::Strong];
const EPISODES: usize = 6;
/// The keys of each bucket. The first of them never get a TTL.
const KEYS: usize = 5;
const PERMANENT_KEYS: usize = 2;

/// A rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A node that has heard no peer sweeps by its own clock.
    UnconfirmedSweep,
    /// The sweep follows a jump of all clocks.
    SweepFollowsJump,
    /// Purging follows a jump of all clocks.
    PurgeFollowsJump,
    /// A skewed node reports its own clock.
    OwnClockReported,
    /// A client follows the first node that it hears.
    OneSampleFollowed,
    /// A client adds its old correction to a clock that was stepped.
    StepIgnored,
    /// A write that loses to a timestamp from the future is acknowledged.
    FutureVersionWins,
    /// Writes are not stamped above a `closed` mark in the future.
    FutureMarkRefuses,
    /// Repair does not see a value that was dropped too early.
    DroppedValueIgnored,
    /// A fill is stamped again, as a put is.
    FillRestamped,
    /// A fill computes before the other clocks have passed its timestamp.
    FillNotPaused,
    /// Every waiting call gets a fill's value.
    FillSharedBlindly,
}

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, fault: Option<Fault>) -> Result<(), Violation> {
    let nodes = [3, 3, 3, 5, 5, 1][(seed % 6) as usize];
    let mut world = World::new(seed, nodes, fault);
    world.work(KEYS, true)?;
    for _ in 0..EPISODES {
        match world.cluster.rng.random_range(0..5) {
            0 => world.step_minority()?,
            1 => world.boot_minority_first()?,
            2 => world.step_all()?,
            3 => world.drop_early()?,
            _ => world.stop_one()?,
        }
        world.heal_and_read()?;
    }
    world.reclaim()
}

impl World {
    /// Random operations on the first `keys` keys, by clients that start, sleep and are stepped.
    fn work(&mut self, keys: usize, must_succeed: bool) -> Step {
        for _ in 0..25 {
            let skew_ms = self.draw_skew();
            let rng = &mut self.cluster.rng;
            let skew_ms = if rng.random() { skew_ms } else { 0 };
            let client = rng.random_range(0..self.clients.len());
            let key = (MODES[rng.random_range(0..3)], rng.random_range(0..keys));
            let ttl_ms = [3_000, 10 * MINUTE_MS, 720 * MINUTE_MS].choose(rng);
            let ttl_ms = ttl_ms.copied().filter(|_| key.1 >= PERMANENT_KEYS);
            let request = match rng.random_range(0..8) {
                0..3 => Request::Get,
                3 => Request::Delete,
                _ => Request::Put(ttl_ms),
            };
            match rng.random_range(0..8) {
                0 | 1 => self.clients[client] = Client::connect(&mut self.cluster, skew_ms),
                2 => self.clients[client].skew_ms = skew_ms,
                3 => {
                    self.cluster.wait(4_000);
                    self.clients[client].suspended_ms += 4_000;
                }
                _ => {}
            }
            self.call(client, key, request, must_succeed)?;
        }
        Ok(())
    }

    /// An error of seconds to days. No two are alike, because two clocks that agree are believed.
    fn draw_skew(&mut self) -> i64 {
        loop {
            let rng = &mut self.cluster.rng;
            let most = if rng.random() { 60 } else { 20_000 };
            let skew_ms = rng.random_range(-most..=most) * 10_000;
            if skew_ms != 0 && self.skews.insert(skew_ms) {
                return skew_ms;
            }
        }
    }

    fn wait_up_to(&mut self, most_ms: u64) {
        let wait_ms = self.cluster.rng.random_range(0..=most_ms);
        self.cluster.wait(wait_ms);
    }

    /// Steps the clocks of the largest minority, and returns its nodes.
    fn skew_minority(&mut self) -> Vec<usize> {
        let count = self.cluster.nodes.len();
        let minority = sample(&mut self.cluster.rng, count, (count - 1) / 2).into_vec();
        for node in &minority {
            self.cluster.nodes[*node].skew_ms = self.draw_skew();
        }
        minority
    }

    fn step_minority(&mut self) -> Step {
        let minority = self.skew_minority();
        self.work(KEYS, minority.len() <= 1)?;
        self.wait_up_to(25 * MINUTE_MS);
        for node in &minority {
            let error_ms = self
                .cluster
                .reported_ms(*node)
                .abs_diff(self.cluster.true_ms);
            if error_ms > 0 {
                return Err(("reported", format!("node {node} is {error_ms} ms off")));
            }
        }
        self.work(KEYS, minority.len() <= 1)
    }

    /// After a power cut, a minority starts first with wrong clocks, and reaches only clients.
    fn boot_minority_first(&mut self) -> Step {
        let all = 0..self.cluster.nodes.len();
        all.clone().for_each(|node| self.cluster.stop(node));
        self.wait_up_to(5 * MINUTE_MS);
        let minority = self.skew_minority();
        for node in &minority {
            self.cluster.nodes[*node].is_cut_off = true;
            self.cluster.start(*node);
        }
        let safe_ms =
            |world: &Self| Vec::from_iter(minority.iter().map(|n| world.cluster.safe_ms(*n)));
        let before = safe_ms(self);
        let began_ms = self.cluster.true_ms;
        self.wait_up_to(25 * MINUTE_MS);
        let after = safe_ms(self);
        let waited_ms = self.cluster.true_ms - began_ms;
        if before
            .iter()
            .zip(&after)
            .any(|(old, new)| old + waited_ms != *new)
        {
            return Err((
                "autonomous",
                format!("{before:?} is {after:?} after {waited_ms} ms"),
            ));
        }
        all.for_each(|node| self.cluster.start(node));
        self.work(KEYS, false)
    }

    /// All clocks jump for up to 15 minutes. Clients follow them and judge TTLs by them, so they
    /// use only keys without a TTL meanwhile.
    fn step_all(&mut self) -> Step {
        for skew_ms in [self.draw_skew(), 0] {
            let began_ms = self.cluster.true_ms;
            for node in 0..self.cluster.nodes.len() {
                self.cluster.nodes[node].skew_ms = skew_ms;
                self.wait_up_to(1_000);
                if self.cluster.rng.random_bool(0.2) {
                    self.cluster.stop(node);
                    self.cluster.start(node);
                }
            }
            self.work(PERMANENT_KEYS, false)?;
            if skew_ms != 0 {
                self.wait_up_to(began_ms + 15 * MINUTE_MS - self.cluster.true_ms);
            }
        }
        Ok(())
    }

    /// One replica drops its `lww` values by a clock that is a day ahead, as a released node can.
    fn drop_early(&mut self) -> Step {
        if self.cluster.nodes.len() == 1 {
            return Ok(());
        }
        let node = self.cluster.rng.random_range(0..self.cluster.nodes.len());
        self.cluster.drop_values_early(node);
        self.cluster.wait(2 * MINUTE_MS);
        match self.cluster.dropped_early(node) {
            0 => Ok(()),
            count => Err(("restored", format!("node {node} lacks {count} values"))),
        }
    }

    fn stop_one(&mut self) -> Step {
        let count = self.cluster.nodes.len();
        let node = self.cluster.rng.random_range(0..count);
        self.cluster.stop(node);
        self.work(KEYS, count > 1)
    }

    /// Ends every fault of the nodes, and reads every key.
    fn heal_and_read(&mut self) -> Step {
        for node in 0..self.cluster.nodes.len() {
            let at = &mut self.cluster.nodes[node];
            at.skew_ms = 0;
            at.is_cut_off = false;
            self.cluster.start(node);
        }
        self.cluster.wait(30_000);
        if self.cluster.closed_ms() > self.cluster.true_ms {
            return Err(("closed", format!("until {}", self.cluster.closed_ms())));
        }
        for mode in MODES {
            (0..KEYS).try_for_each(|key| self.call(0, (mode, key), Request::Get, true))?;
        }
        self.work(KEYS, true)
    }

    /// Doubt about the time only delays purging.
    fn reclaim(&mut self) -> Step {
        self.clients[0] = Client::connect(&mut self.cluster, 0);
        for mode in MODES {
            self.call(0, (mode, KEYS), Request::Put(Some(1_000)), true)?;
        }
        for _ in 0..60 {
            self.cluster.wait(MINUTE_MS);
            if !self.cluster.holds(KEYS) {
                return Ok(());
            }
        }
        Err(("reclaimed", "an expired key remains after an hour".into()))
    }
}
