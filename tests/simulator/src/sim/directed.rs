//! Directed scenarios: interleavings of purging and recovery that random seeds rarely reach.
//!
//! A script controls a healthy cluster of four nodes: it holds back messages, pauses anti-entropy
//! on a node, and cuts links. The usual oracles judge the run, which ends like any other.
//!
//! # Layout
//! - this file: the steps that scripts are made of
//! - `eviction`, `moves`, `purging`, `recovery`: the scripts
//! - `degraded`: what calls cost beside a faulty replica

pub mod degraded;
pub mod eviction;
pub mod moves;
pub mod purging;
pub mod recovery;

use super::network::Link;
use super::scenario::Scenario;
use super::workload::{Action, AppCall, value_of};
use super::world::{Event, GROUP, World, key_bytes};
use super::{Fault, Options, Report, Violation};
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::message::{Source, Write};
use annulet_protocol::placement::Joint;
use annulet_protocol::record::{Expiry, Origin, Record};
use annulet_protocol::timestamp::Stamp;
use annulet_replica::repair::marks::Marks;
use annulet_replica::rules::Mutation;
use annulet_replica::storage::{Family, Store};
use bytes::Bytes;

/// The longest that a script waits for a condition, in milliseconds.
const WAIT_MS: u64 = 5_000;
/// The timeout of a client's operation, in milliseconds.
const TIMEOUT_MS: u64 = 2_000;
/// The number under which a script cuts links.
const CUT: u64 = u64::MAX;

/// The outcome of a step. A violation ends the script.
pub type Step = Result<(), Box<Violation>>;

/// Runs a script.
///
/// # Errors
/// The first violation.
pub fn run(script: fn(&mut Stage) -> Step, fault: Fault) -> Result<Report, Box<Violation>> {
    let options = Options {
        fault,
        traced: true,
        ..Options::default()
    };
    let mut stage = Stage::new(Scenario::directed(), options);
    // The replicas build their fingerprints first.
    stage.wait(200)?;
    script(&mut stage)?;
    stage.world.schedule(0, Event::Quiet);
    stage.world.run()
}

/// The cluster of a script. Its steps concern the first key of an `lww` bucket.
#[derive(Debug)]
pub struct Stage {
    world: World,
    /// The key's replicas, and the fourth node.
    replicas: [usize; 3],
    spare: usize,
    storage_key: Bytes,
}

impl Stage {
    fn new(scenario: Scenario, options: Options) -> Self {
        let world = World::of(0, scenario, options);
        let (replicas, storage_key) = world.replicas_of_first(GROUP);
        let spare = (0..4).find(|server| !replicas.contains(server));
        Self {
            spare: spare.expect("there are four nodes"),
            replicas: replicas.try_into().expect("there are three replicas"),
            storage_key,
            world,
        }
    }

    /// Runs for this many milliseconds, or until a condition holds.
    fn run_until(&mut self, ms: u64, holds: impl Fn(&Self) -> bool) -> Step {
        let until_us = self.world.now_us + ms * 1_000;
        while self.world.now_us < until_us && !holds(self) {
            self.world.step()?;
        }
        Ok(())
    }

    fn wait(&mut self, ms: u64) -> Step {
        self.run_until(ms, |_| false)
    }

    fn wait_until(&mut self, holds: impl Fn(&Self) -> bool) -> Step {
        self.run_until(WAIT_MS, &holds)?;
        assert!(holds(self), "the script's wait timed out");
        Ok(())
    }

    /// Waits until every replica has purged the key.
    fn wait_for_purge(&mut self) -> Step {
        self.wait_until(|stage| stage.replicas.iter().all(|one| !stage.holds(*one)))
    }

    fn holds(&self, server: usize) -> bool {
        let entries = self.world.servers[server].store.entries(Family::Records);
        entries.iter().any(|(key, _)| *key == self.storage_key)
    }

    fn marks(&self, server: usize) -> Marks {
        let at = &self.world.servers[server];
        at.marks.at(GROUP, at.view.hash(GROUP, &key_bytes(0)))
    }

    /// Stops anti-entropy on these nodes, and only on these. They still answer.
    fn pause(&mut self, paused: &[usize]) {
        for (server, at) in self.world.servers.iter_mut().enumerate() {
            at.throttled_until_us = u64::MAX * u64::from(paused.contains(&server));
        }
    }

    /// Cuts these nodes off from the client, and those from the other nodes. Other cuts heal.
    fn cut(&mut self, from_client: &[usize], from_peers: &[usize]) {
        let network = &mut self.world.network;
        network.heal(CUT);
        for server in from_client {
            network.cut(Link::Request(0, *server), CUT);
        }
        for (server, other) in from_peers.iter().flat_map(|s| (0..4).map(|o| (*s, o))) {
            network.cut(Link::Peer(server, other), CUT);
            network.cut(Link::Peer(other, server), CUT);
        }
    }

    /// A new value or tombstone of a key, which no node has yet.
    fn new_record(&mut self, key: usize, has_value: bool, ttl_ms: Option<u64>) -> Write {
        let sequence = self.world.next_number();
        let now_ms = self.world.true_ms();
        let op = OpId {
            client: Incarnation([7; 16]),
            sequence,
            first_sent_ms: now_ms,
        };
        let stamp = Stamp(Stamp::at(now_ms - 1).0 + sequence % 1_000);
        let value = has_value.then(|| value_of(sequence, 0));
        let key = key_bytes(key);
        let ends_ms = ttl_ms.map(|ttl_ms| now_ms + ttl_ms);
        let record = Record::seal(GROUP, &key, Origin { stamp, op }, value, ends_ms);
        self.world.oracle.begun(sequence, &record);
        Write {
            bucket: GROUP,
            key,
            source: Source::FirstHand,
            record,
            gone: false,
            forward: false,
        }
    }

    fn value(&mut self) -> Write {
        self.new_record(0, true, None)
    }

    fn tombstone(&mut self) -> Write {
        self.new_record(0, false, None)
    }

    /// The expiry that a touch sets now, to keep a value permanently.
    fn renewal(&mut self, write: &Write) -> Expiry {
        let version = write.record.head.version;
        let stamp = Stamp::at(self.world.true_ms());
        let expiry = Expiry::seal(GROUP, &write.key, &version, 0, stamp);
        let op = self.world.next_number();
        self.world.oracle.touching(op, version, expiry);
        expiry
    }

    /// A write arrives at these nodes.
    fn send(&mut self, to: &[usize], source: Source, write: &Write) {
        for server in to {
            let write = Write {
                source,
                ..write.clone()
            };
            self.world
                .apply_background(*server, &[Mutation::Write(write)]);
        }
    }

    fn send_to_all(&mut self, write: &Write) {
        self.send(&self.replicas.clone(), Source::FirstHand, write);
    }

    /// Deletes another key, so that a proof begins which covers every write made so far.
    fn demand_proof(&mut self) {
        let tombstone = self.new_record(1, false, None);
        self.send_to_all(&tombstone);
    }

    /// The client begins an operation.
    fn call(&mut self, level: Level, action: Action) {
        let bucket = self.world.operator.view.bucket(GROUP).cloned();
        let app_call = AppCall {
            bucket: bucket.expect("the bucket is never deleted"),
            key: 0,
            level: Some(level),
            timeout_ms: TIMEOUT_MS,
            action,
            must_succeed: false,
        };
        self.world.call(0, app_call);
    }

    /// The client runs an operation, and sends nothing for it afterwards.
    fn complete(&mut self, level: Level, action: Action) -> Step {
        self.call(level, action);
        self.wait_until(|stage| stage.world.clients[0].operations.is_empty())
    }

    /// Makes the key's record on a node unreadable.
    fn corrupt(&mut self, server: usize) {
        let at = &mut self.world.servers[server];
        let key = &self.storage_key;
        at.store
            .corrupt(Family::Records, key, |all| all.truncate(3));
        at.background
            .shared
            .record_corrupt(std::slice::from_ref(key));
        self.world.operator.has_corrupted = true;
    }

    /// Begins to move the range from its last replica to the spare node.
    fn begin_move(&mut self) -> Step {
        let [first, second, _] = self.replicas;
        let next = [first, second, self.spare].map(|at| at as u32).to_vec();
        self.world.change_view("joint", |view, _| {
            let joint = Joint {
                partition: 0,
                region: view.table.regions[0].region.clone(),
                next,
            };
            view.table.open(joint, view.epoch);
            true
        });
        self.world.install_everywhere();
        self.wait(300)
    }

    fn abort_move(&mut self) {
        self.world.change_view("closed", |view, _| {
            view.table.settle(0, false, view.epoch);
            true
        });
        self.world.install_everywhere();
    }

    /// Crashes a node, and waits for its restart. `tears`: it loses its last synced write.
    fn restart(&mut self, server: usize, tears: bool) -> Step {
        if let Some(repair) = &mut self.world.scenario.repair {
            repair.tears = f64::from(u8::from(tears));
        }
        let synced = self.world.servers[server].store.sync();
        synced.expect("a store in memory does not fail");
        self.world.crash(server);
        self.wait_until(|stage| stage.world.servers[server].is_running())
    }
}

/// A put of a short value that never expires.
const PUT: Action = Action::Put {
    bytes: 0,
    ttl_ms: None,
};
