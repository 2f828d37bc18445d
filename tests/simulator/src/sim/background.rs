//! The background workers of simulated nodes: their start, their tick, and their requests to peers.

use super::Fault;
#[cfg(feature = "faults")]
use super::ListsFault;
use super::network::Link;
use super::oracle::KeyId;
use super::repair_faults::RepairFault;
use super::scenario::Micros;
use super::server::{Return, Server, State};
use super::workers::{Driven, Simulated};
use super::world::{Event, World, key_bytes};
use annulet_protocol::codec;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Operation, Request};
use annulet_replica::hints::store::{Tally, waiting_for};
use annulet_replica::rebalance::drain::Drain;
use annulet_replica::rebalance::ownership::RangeOwnership;
use annulet_replica::rebalance::throttle;
use annulet_replica::repair::anti_entropy::Timing;
use annulet_replica::repair::marks::Loss;
use annulet_replica::rules::Task;
use annulet_replica::size_limit::recency::Recency;
use annulet_replica::workers::{self, Driver, Kind, Outcome, Settings, Shared};
use bytes::Bytes;
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};

/// The interval between two runs of the background tasks.
pub(crate) const EVERY_US: Micros = 60_000;
/// The timeout of a request to a peer.
pub(crate) const PEER_TIMEOUT_US: Micros = 300_000;
/// The delay before a corrupt record is repaired. It is longer than any operation.
const CORRUPTION_WAIT_MS: u64 = 2_500;
/// The limit of the forwarding queues on every other node, which a cut soon exceeds.
const SMALL_QUEUE_BYTES: u64 = 400;
/// The minimum rates of moves. Simulated pages are tiny, so they rest only at the second.
const MOVE_RATES: [u64; 2] = [4_000_000, 40_000];
/// The least time between two searches of a bucket for expired values.
const SEARCH_MS: u64 = 1_000;

/// The state of a node's background tasks. It is held only in memory.
#[derive(Debug)]
pub(crate) struct Background {
    pub(crate) workers: BTreeMap<Kind, Box<dyn Driven>>,
    pub(crate) shared: Shared,
    pub(crate) settings: Settings,
    /// The times at which the workers' timers are set.
    pub(crate) timers: BTreeSet<(Kind, Micros)>,
    /// Anti-entropy and purging do nothing before this time.
    pub(crate) repairs_from_us: Micros,
    pub(crate) asked: BTreeMap<u64, Asked>,
    /// When the replies on a thin link arrive. Their requests do not time out earlier.
    arriving_us: BTreeMap<u64, Micros>,
}

/// A worker's request to a peer.
#[derive(Debug)]
pub(crate) struct Asked {
    pub(crate) kind: Kind,
    pub(crate) job: u64,
    pub(crate) peer: NodeId,
    pub(crate) sent_us: Micros,
}

impl Background {
    pub(crate) fn new(expired_kept_ms: u64, fault: Fault) -> Self {
        let shared = Shared::default();
        shared.recency.get_or_init(|| Recency::new(1));
        let mut streamer = shared.streamer.lock();
        // Moves are short here, so streaming would otherwise rarely fall back to a majority.
        streamer.pause_ms = 20;
        streamer.failures_max = 1;
        #[cfg(feature = "faults")]
        if let Fault::Copy(fault) = fault {
            streamer.fault = Some(fault);
        }
        drop(streamer);
        let restores_at_once = fault.is(RepairFault::RestoredAtOnce);
        Self {
            workers: BTreeMap::new(),
            shared,
            settings: Settings {
                timing: Timing::default(),
                sweep_ms: 0,
                expired_kept_ms,
                search_ms: SEARCH_MS,
                deliver_ms: EVERY_US / 1_000,
                forwarding_bytes_max: u64::MAX,
                corruption_wait_ms: CORRUPTION_WAIT_MS * u64::from(!restores_at_once),
                disk_full_ms: 0,
                moves: throttle::Limits {
                    cores: 2,
                    bytes_per_second_min: MOVE_RATES[0],
                    rebuild_bytes_per_second_min: MOVE_RATES[0],
                },
                max_bytes: Some((u64::MAX, u64::MAX)),
            },
            timers: BTreeSet::new(),
            repairs_from_us: 0,
            asked: BTreeMap::new(),
            arriving_us: BTreeMap::new(),
        }
    }
}

impl World {
    /// Starts the background tasks of a node that has just started.
    pub(crate) fn start_background(&mut self, server: usize) {
        let kept_ms = self.scenario.expired_kept_ms;
        self.servers[server].background = Background::new(kept_ms, self.options.fault);
        self.servers[server].replica.siblings_tidied = self.scenario.siblings_tidied;
        let at = &mut self.servers[server];
        let ownership = RangeOwnership::load(&at.store).expect("metadata is never corrupt here");
        at.unready = ownership.unready;
        let settings = &mut self.servers[server].background.settings;
        settings.forwarding_bytes_max = [u64::MAX, SMALL_QUEUE_BYTES][server % 2];
        settings.moves.bytes_per_second_min = MOVE_RATES[server % 2];
        settings.moves.rebuild_bytes_per_second_min = 4 * MOVE_RATES[server % 2];
        #[allow(unused_mut)]
        let mut drain = Drain::default();
        #[cfg(feature = "faults")]
        match self.options.fault {
            Fault::Lists(ListsFault::DroppedEarly) => {
                drain.fault = Some(annulet_replica::rules::Fault::DroppedEarly);
            }
            Fault::Copy(fault) => drain.fault = Some(fault),
            _ => {}
        }
        if let Some(repair) = self.scenario.repair {
            settings.timing = repair.timing;
        }
        let start = |&kind| Some((kind, workers::start(kind, Simulated(settings))?));
        let mut all: BTreeMap<_, _> = Kind::ALL.iter().filter_map(start).collect();
        let drainer = workers::drain::Drainer::new(drain);
        all.insert(Kind::Drain, Simulated(settings).drive(drainer));
        if self.scenario.repair.is_none() {
            all.remove(&Kind::AntiEntropy);
        }
        // A reply from before the crash could complete a quorum with votes cast after the merge.
        if self.servers[server].marks.loss() == Some(Loss::Synced) {
            let wait_us = (self.scenario.timeout_ms_max + 1) * 1_000;
            self.servers[server].background.repairs_from_us = self.now_us + wait_us;
        }
        self.servers[server].background.workers = all;
        // The node reports the stored progress of its streams from the start.
        self.run_worker(server, Kind::Streaming);
        let life = self.servers[server].life;
        let delay_us = self.rng.random_range(0..EVERY_US);
        self.schedule(delay_us, Event::Background { server, life });
        // Its heartbeats notify the other nodes that it is back.
        let node = self.servers[server].replica.node;
        for other in &self.servers {
            other.background.shared.handle_sign_of_life(node);
        }
    }

    pub(crate) fn background(&mut self, server: usize, life: u32) {
        let at = &self.servers[server];
        if at.life != life || at.state != State::Up {
            return;
        }
        let rests = at.stalled_until_us > self.now_us;
        self.schedule(EVERY_US, Event::Background { server, life });
        if rests {
            return;
        }
        self.check_residency(server);
        self.check_purged(server);
        self.draw_limits(server);
        for kind in Kind::ALL {
            self.run_worker(server, *kind);
        }
        self.divide_groups(server);
        self.heartbeat_one(server);
        self.heartbeat_members(server);
        self.finish_proposal(server);
    }

    pub(crate) fn ask_peer(
        &mut self,
        server: usize,
        number: u64,
        to: NodeId,
        operations: Vec<Operation>,
    ) {
        let epoch = self.servers[server].view.ordinal();
        self.ask_peer_within(PEER_TIMEOUT_US, server, number, to, epoch, operations);
    }

    pub(crate) fn ask_peer_within(
        &mut self,
        timeout_us: Micros,
        server: usize,
        number: u64,
        to: NodeId,
        epoch: u64,
        operations: Vec<Operation>,
    ) {
        self.count_deep_listings(server, &operations);
        let at = &self.servers[server];
        let request = Request {
            cluster: at.view.cluster,
            epoch,
            budget_ms: 5_000,
            bulk: false,
            to: None,
            groups: false,
            operations,
        };
        let life = at.life;
        let bytes = self.encode_as(server, &request);
        let target = self.server_of(to);
        let link = Link::Peer(server, target);
        let (copies, transfer_us) = self.network.transfer(link, bytes.len(), self.now_us);
        for delay_us in copies {
            let from = Return::Peer(server, life, number);
            let event = Event::RequestArrives {
                server: target,
                from,
                bytes: bytes.clone(),
            };
            self.schedule(delay_us, event);
        }
        let event = Event::PeerOver {
            server,
            life,
            number,
        };
        self.schedule(timeout_us + transfer_us, event);
    }

    /// Sends a node's reply to the request with this number.
    pub(crate) fn reply_to_peer(
        &mut self,
        from: usize,
        server: usize,
        life: u32,
        number: u64,
        bytes: &Bytes,
    ) {
        let link = Link::Peer(from, server);
        let (copies, transfer_us) = self.network.transfer(link, bytes.len(), self.now_us);
        for delay_us in copies {
            let background = &mut self.servers[server].background;
            if transfer_us > 0 && background.asked.contains_key(&number) {
                background
                    .arriving_us
                    .insert(number, self.now_us + delay_us);
            }
            let event = Event::PeerAnswers {
                server,
                life,
                number,
                bytes: bytes.clone(),
            };
            self.schedule(delay_us, event);
        }
    }

    /// A peer's answer arrives.
    pub(crate) fn peer_answers(&mut self, server: usize, life: u32, number: u64, bytes: &Bytes) {
        if self.servers[server].life != life {
            return;
        }
        let reply = codec::decode_reply(bytes).expect("a node's reply is well-formed");
        if let Some(asked) = self.servers[server].background.asked.remove(&number) {
            self.worker_answered(server, &asked, reply.results);
        }
    }

    /// A node stops waiting for the replies to a request.
    pub(crate) fn peer_over(&mut self, server: usize, life: u32, number: u64) {
        let at = &mut self.servers[server];
        if at.life != life || at.state != State::Up {
            return;
        }
        let arriving_us = at.background.arriving_us.remove(&number);
        if let Some(at_us) = arriving_us.filter(|at_us| *at_us >= self.now_us) {
            self.coverage.hit("regions", "slow_transfer");
            return self.schedule_at(
                at_us + 1,
                Event::PeerOver {
                    server,
                    life,
                    number,
                },
            );
        }
        if let Some(Asked { kind, job, .. }) = at.background.asked.remove(&number) {
            self.end_job(server, kind, job, Outcome::Failed("timed out".into()));
        }
    }

    pub(crate) fn record_task(&mut self, task: &Task) {
        let name = match task {
            Task::Delivered { .. } => "delivered",
            Task::QuarantineHint { .. } => "hint_quarantined",
            Task::Reroute { .. } => "rerouted",
            Task::Discard { .. } => "discarded",
            Task::Remove { .. } | Task::RemoveBucket { .. } => "removed",
            Task::Expire { .. } => "expired",
            Task::Restore { .. } => "restored",
            Task::RestoreSiblings { .. } => "siblings_restored",
            Task::ExpireSiblings { .. } => "siblings_expired",
            Task::Copied { .. } => "copied",
            Task::Repaired { .. } => "repaired",
            Task::Quarantine { .. } => "quarantined",
            Task::Vacate { .. } => "drained_record_deleted",
            Task::Ready { .. } => "ready",
            Task::Handed { .. } => "range_drained",
            Task::Note { .. } => "note_written",
            Task::Forwarded { .. } => "forwarded",
        };
        self.coverage.hit("background", name);
    }

    /// The number of undelivered hints on all nodes.
    pub(crate) fn waiting_hints(&self) -> u64 {
        let tally = |at: &Server| Tally::of(&at.store).expect("notes are never corrupted here");
        let tallies = self.servers.iter().map(tally);
        tallies.flat_map(|tally| tally.waiting.into_values()).sum()
    }

    /// Checks at the end that no hint is waiting for a node that is up.
    pub(crate) fn check_hints(&mut self) {
        // A corrupt record is not overwritten if too few other replicas have it.
        let takes_nothing = |at: &&Server| at.state == State::Perished || self.any_corrupt(at);
        let perished = self.servers.iter().filter(takes_nothing);
        let perished: Vec<_> = perished.map(|at| at.replica.node).collect();
        let view = &self.operator.view;
        for (server, at) in self.servers.iter().enumerate() {
            let tally = Tally::of(&at.store).expect("notes are never corrupted here");
            let here = |replica: &&NodeId| !perished.contains(replica);
            for replica in tally.waiting.keys().filter(here) {
                let waiting = waiting_for(&at.store, *replica, b"", usize::MAX);
                let waiting = waiting.expect("notes are never corrupted here");
                // A deleted bucket with the highest number may be mistaken for a future one. A
                // record that was corrupt for a long time may have been restored only just now.
                let unrecoverable = &self.unrecoverable;
                let known = waiting.iter().find(|waiting| {
                    let parsed = parse_storage_key(&waiting.key);
                    parsed.is_some_and(|(_, bucket, name)| {
                        let was = |(b, key): &KeyId| *b == bucket && key_bytes(*key) == name;
                        view.bucket(bucket).is_some() && !unrecoverable.iter().any(was)
                    })
                });
                if let Some(waits) = known.filter(|_| at.state != State::Perished) {
                    let why = format!(
                        "s{server} still holds the hint {waits:?} for {replica}, which is up"
                    );
                    return self.oracle.fail("hints", why);
                }
            }
        }
    }
}
