//! Fault injection and operator actions.

use super::corruption::corrupt;
use super::coverage::MINUTE_MS;
use super::members::Members;
use super::network::Link;
use super::server::{QUEUE_MAX, State};
use super::world::{Event, World};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::Incarnation;
use annulet_protocol::view::View;
use annulet_replica::rules::overwritten::Overwritten;
use annulet_replica::storage::{Family, Store};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Upper bounds on the downtime of a crashed node.
const DOWN_US: [u64; 2] = [20_000, 800_000];

/// A kind of injected fault or operator action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    Crash,
    PowerFailure,
    Stop,
    Stall,
    SlowDisk,
    FullDisk,
    Partition,
    PartitionOneWay,
    Overload,
    ClientDies,
    Cancel,
    Corruption,
    Perish,
    ServerClock,
    BumpTable,
    AddBucket,
    DeleteBucket,
    Joint,
    Strand,
    Arrive,
    Depart,
    CancelDeparture,
    LoseDisk,
    CopyDisk,
    SetCapacity,
    MoveBucket,
    Resize,
    Throttle,
    Isolate,
    CutRegion,
    CutLink,
}

impl Trouble {
    pub(crate) const ALL: &'static [Self] = &[
        Self::Crash,
        Self::PowerFailure,
        Self::Stop,
        Self::Stall,
        Self::SlowDisk,
        Self::FullDisk,
        Self::Partition,
        Self::PartitionOneWay,
        Self::Overload,
        Self::ClientDies,
        Self::Cancel,
        Self::Corruption,
        Self::Perish,
        Self::ServerClock,
        Self::BumpTable,
        Self::AddBucket,
        Self::DeleteBucket,
        Self::Joint,
    ];
}

/// The operator's state.
#[derive(Debug)]
pub(crate) struct Operator {
    pub(crate) rng: ChaCha8Rng,
    /// The newest view.
    pub(crate) view: Arc<View>,
    /// All views, by epoch.
    pub(crate) views: BTreeMap<u64, Arc<View>>,
    /// Nodes with a temporary fault, by the fault's number.
    afflicted: BTreeMap<u64, usize>,
    /// The node whose clock has jumped, and its skew before the jump.
    clock: Option<(usize, i64)>,
    pub(crate) buckets_made: u32,
    /// Whether a bit has flipped on any disk.
    pub(crate) has_corrupted: bool,
    /// The node that last lost a synced write.
    pub(crate) torn: Option<usize>,
    pub(crate) members: Members,
}

impl Operator {
    pub(crate) fn new(rng: ChaCha8Rng, view: Arc<View>) -> Self {
        Self {
            rng,
            views: BTreeMap::from([(view.epoch, Arc::clone(&view))]),
            view,
            afflicted: BTreeMap::new(),
            clock: None,
            buckets_made: 10,
            has_corrupted: false,
            torn: None,
            members: Members::default(),
        }
    }
}

impl World {
    /// Injects one fault, and schedules the next.
    pub(crate) fn trouble(&mut self) {
        if self.quiet {
            return;
        }
        let gap_us = self
            .operator
            .rng
            .random_range(0..2 * self.scenario.trouble_gap_us);
        self.schedule(gap_us, Event::Trouble);
        let Some(&trouble) = self.scenario.troubles.choose(&mut self.operator.rng) else {
            return;
        };
        let now_us = self.now_us;
        self.trace.line(now_us, || format!("failure: {trouble:?}"));
        let server = self.operator.rng.random_range(0..self.servers.len());
        let until_us = now_us + self.operator.rng.random_range(10_000..600_000);
        match trouble {
            Trouble::Crash => self.crash(server),
            Trouble::PowerFailure => self.power_failure(),
            Trouble::Stop => self.stop(server),
            Trouble::Stall => {
                self.servers[server].stalled_until_us = until_us;
                self.coverage.hit("fault", "stall");
            }
            Trouble::SlowDisk => {
                self.servers[server].slow_disk_until_us = until_us;
                self.coverage.hit("fault", "slow_disk");
            }
            Trouble::Partition | Trouble::PartitionOneWay => self.partition(trouble, until_us),
            Trouble::Overload => {
                self.servers[server].queue_max = self.operator.rng.random_range(0..3);
                let number = self.next_number();
                self.operator.afflicted.insert(number, server);
                self.schedule_at(until_us, Event::TroubleEnds { trouble, number });
                self.coverage.hit("fault", "overload");
            }
            Trouble::FullDisk => {
                self.servers[server].disk_full = true;
                let number = self.next_number();
                self.operator.afflicted.insert(number, server);
                self.schedule_at(until_us, Event::TroubleEnds { trouble, number });
                self.coverage.hit("fault", "full_disk");
            }
            Trouble::ClientDies => self.client_dies(),
            Trouble::Cancel => self.cancel_one(),
            Trouble::Corruption => self.corrupt_one(server),
            Trouble::Perish => self.perish(server),
            Trouble::ServerClock => self.set_clock_off(server),
            Trouble::BumpTable => self.change_view("table_bumped", |view, _| {
                view.table.epoch = view.epoch;
                true
            }),
            Trouble::AddBucket if self.scenario.decides_views => self.request_change(false),
            Trouble::DeleteBucket if self.scenario.decides_views => self.request_change(true),
            Trouble::AddBucket => self.add_bucket(),
            Trouble::DeleteBucket => self.delete_bucket(),
            Trouble::Joint => self.change_lists(),
            Trouble::Strand => self.strand_replica(),
            Trouble::Arrive => self.arrive(),
            Trouble::Depart => self.depart(),
            Trouble::CancelDeparture => self.cancel_departure(),
            Trouble::LoseDisk => self.lose_disk(),
            Trouble::CopyDisk => self.copy_disk(),
            Trouble::Throttle => self.servers[server].throttled_until_us = until_us,
            Trouble::Isolate => self.isolate(server, until_us),
            Trouble::CutRegion | Trouble::CutLink => self.cut_region(server, trouble),
            Trouble::SetCapacity => self.set_capacity(),
            Trouble::MoveBucket => self.move_bucket(),
            Trouble::Resize => self.resize_bucket(),
        }
    }

    pub(crate) fn trouble_ends(&mut self, trouble: Trouble, number: u64) {
        match trouble {
            Trouble::Partition | Trouble::PartitionOneWay | Trouble::Strand => {
                self.network.heal(number);
            }
            Trouble::Overload => {
                if let Some(server) = self.operator.afflicted.remove(&number) {
                    self.servers[server].queue_max = QUEUE_MAX;
                }
            }
            Trouble::FullDisk => {
                if let Some(server) = self.operator.afflicted.remove(&number) {
                    self.servers[server].disk_full = false;
                }
            }
            Trouble::ServerClock => self.clock_skew_detected(),
            _ => {}
        }
    }

    /// Crashes a node, which loses its memory and unsynced writes.
    pub(crate) fn crash(&mut self, server: usize) {
        let at = &mut self.servers[server];
        if self.quiet || !matches!(at.state, State::Up | State::Stopping) {
            return;
        }
        let unsynced = at.store.unsynced();
        let keep = if self.operator.rng.random_bool(0.5) {
            0
        } else {
            self.operator.rng.random_range(0..=unsynced)
        };
        at.store.crash_keeping(keep);
        let returns = at.waiting();
        at.go_down(State::Down);
        if self.options.fault.forgets_fences() {
            at.view = Arc::clone(&at.view_before);
        }
        let life = at.life;
        self.coverage.hit("fault", "crash");
        self.record_crash();
        if keep < unsynced {
            self.coverage.hit("fault", "crash_lost_writes");
            self.oracle.lost_unsynced(self.crashes_alone(server));
        }
        self.end_log(server, keep == 0);
        let now_us = self.now_us;
        self.trace.line(now_us, || {
            format!("s{server} crashes, keeps {keep} of {unsynced}")
        });
        for from in returns {
            if self.operator.rng.random_bool(0.5) {
                self.connection_breaks(from);
            }
        }
        // Some nodes restart before the requests sent to them time out.
        let longest_us = DOWN_US.choose(&mut self.operator.rng).copied();
        let longest_us = longest_us.expect("not empty");
        let down_us = self.operator.rng.random_range(1_000..longest_us);
        self.schedule(down_us, Event::Restart { server, life });
    }

    fn power_failure(&mut self) {
        self.coverage.hit("fault", "power_failure");
        for server in 0..self.servers.len() {
            self.crash(server);
        }
        self.tear_unsynced_tails();
    }

    fn stop(&mut self, server: usize) {
        let at = &mut self.servers[server];
        if at.state == State::Up {
            at.state = State::Stopping;
            let life = at.life;
            let drain_us = self.operator.rng.random_range(1_000..60_000);
            self.schedule(drain_us, Event::Stopped { server, life });
            self.coverage.hit("fault", "stop");
        }
    }

    pub(crate) fn stopped(&mut self, server: usize, life: u32) {
        let at = &mut self.servers[server];
        if at.state == State::Stopping && at.life == life {
            let mut batch = Vec::new();
            at.fingerprints.checkpoint(1, &mut batch);
            let saved = at.store.write(batch);
            let saved = saved.and_then(|()| at.store.sync());
            saved.expect("a store in memory does not fail");
            at.go_down(State::Down);
            let life = at.life;
            let down_us = self.operator.rng.random_range(1_000..500_000);
            if self.quiet {
                self.restart(server, life)
            } else {
                self.schedule(down_us, Event::Restart { server, life })
            }
        }
    }

    pub(crate) fn restart(&mut self, server: usize, life: u32) {
        let at = &self.servers[server];
        if at.state != State::Down || at.life != life {
            return;
        }
        if self.scenario.returns_disks {
            self.begin_heartbeat_round(server)
        } else {
            self.come_up(server)
        }
    }

    /// Makes a started node begin to serve requests.
    pub(crate) fn come_up(&mut self, server: usize) {
        self.servers[server].state = State::Up;
        let overwritten = Overwritten::new(super::server::OVERWRITTEN_SETS);
        self.servers[server].overwritten = (overwritten, self.true_ms());
        if self.options.fault.renews_incarnation() {
            self.servers[server].replica.incarnation = Incarnation(self.rng.random());
        }
        let now_us = self.now_us;
        self.trace.line(now_us, || format!("s{server} is up"));
        self.record_losses(server);
        self.open_log(server);
        self.start_background(server);
        self.ask_for_view(server);
    }

    fn partition(&mut self, trouble: Trouble, until_us: u64) {
        let number = self.next_number();
        let rng = &mut self.operator.rng;
        let servers: Vec<_> = (0..self.servers.len())
            .filter(|_| rng.random_bool(0.4))
            .collect();
        let clients: Vec<_> = (0..self.clients.len())
            .filter(|_| rng.random_bool(0.6))
            .collect();
        let one_way = trouble == Trouble::PartitionOneWay;
        let requests = !one_way || rng.random_bool(0.5);
        for (client, server) in clients
            .iter()
            .flat_map(|c| servers.iter().map(move |s| (*c, *s)))
        {
            if requests {
                self.network.cut(Link::Request(client, server), number);
            }
            if !one_way || !requests {
                self.network.cut(Link::Reply(client, server), number);
            }
        }
        for (in_one, in_other) in servers.iter().flat_map(|s| {
            let others = (0..self.servers.len()).filter(|other| !servers.contains(other));
            others.map(move |other| (*s, other))
        }) {
            self.network.cut(Link::Peer(in_one, in_other), number);
            if !one_way {
                self.network.cut(Link::Peer(in_other, in_one), number);
            }
        }
        let name = if one_way {
            "partition_one_way"
        } else {
            "partition"
        };
        self.coverage.hit("network", name);
        self.schedule_at(until_us, Event::TroubleEnds { trouble, number });
    }

    /// Cuts a node off from all clients for a while, but not from the other nodes.
    fn isolate(&mut self, server: usize, until_us: u64) {
        let trouble = Trouble::Partition;
        let number = self.next_number();
        for client in 0..self.clients.len() {
            self.network.cut(Link::Request(client, server), number);
        }
        self.schedule_at(until_us, Event::TroubleEnds { trouble, number });
    }

    fn client_dies(&mut self) {
        let client = self.operator.rng.random_range(0..self.clients.len());
        let old_view = Arc::clone(self.clients[client].core.view());
        let first_view = self.operator.views.values().next().map(Arc::clone);
        let view = if self.operator.rng.random_bool(0.5) {
            first_view.unwrap_or(old_view)
        } else {
            old_view
        };
        self.record_old_client(&view);
        let life = self.clients[client].life + 1;
        self.session_moves(client);
        let born = self.new_client(client, life, &view);
        let dead = std::mem::replace(&mut self.clients[client], born);
        self.coverage.hit("fault", "client_dies");
        for (op, running) in dead.operations {
            self.oracle.forget(op);
            self.histories.forget(op);
            self.record_death(&running);
        }
    }

    fn cancel_one(&mut self) {
        let client = self.operator.rng.random_range(0..self.clients.len());
        let at = &mut self.clients[client];
        let mut operations = at
            .operations
            .iter()
            .filter(|(op, _)| !self.locks.owns(**op));
        let running = operations.find(|(_, r)| !r.completed && !r.cancelled);
        if let Some(op) = running.map(|(op, _)| *op) {
            at.cancel(op);
            self.oracle.forget(op);
            self.histories.forget(op);
            self.coverage.hit("fault", "cancel");
            self.reap_operations(client);
        }
    }

    /// Flips a bit on a disk. At most one replica of a key is corrupt at a time.
    fn corrupt_one(&mut self, server: usize) {
        let family = if self.operator.rng.random_bool(0.5) {
            Family::Records
        } else {
            Family::Values
        };
        let entries = self.servers[server].store.entries(family);
        let Some((storage_key, value)) = entries.choose(&mut self.operator.rng) else {
            return;
        };
        let Some((_, bucket, key)) = parse_storage_key(storage_key) else {
            return;
        };
        if self
            .servers
            .iter()
            .any(|at| corrupt(&at.store, bucket, key, storage_key))
        {
            return;
        }
        let bit = self.operator.rng.random_range(0..value.len() * 8);
        let flip = |bytes: &mut Vec<u8>| bytes[bit / 8] ^= 1 << (bit % 8);
        self.servers[server]
            .store
            .corrupt(family, storage_key, flip);
        self.operator.has_corrupted = true;
        self.oracle.promises_end();
        self.carried.forgive(None);
        self.coverage.hit("fault", "corruption");
        let now_us = self.now_us;
        self.trace.line(now_us, || {
            format!("s{server} flips bit {bit} of {family:?} {storage_key:?}")
        });
    }

    /// Permanently fails a node together with its disk.
    fn perish(&mut self, server: usize) {
        let gone = self.servers.iter().any(|at| at.state == State::Perished);
        let rarely = self.operator.rng.random_bool(0.2);
        if gone || !rarely {
            return;
        }
        self.crash(server);
        self.servers[server].go_down(State::Perished);
        self.oracle.promises_end();
        self.carried.forgive(None);
        self.coverage.hit("fault", "permanent_loss");
    }

    /// Makes a node's clock jump by seconds or minutes. The node detects this a little later.
    fn set_clock_off(&mut self, server: usize) {
        if self.operator.clock.is_some() {
            return;
        }
        let at = &mut self.servers[server];
        self.operator.clock = Some((server, at.skew_ms));
        let most_ms = self.scenario.server_jump_ms_max;
        let off_ms = self.operator.rng.random_range(600..most_ms);
        at.skew_ms += if self.operator.rng.random_bool(0.5) {
            at.step_ms = off_ms.unsigned_abs();
            off_ms
        } else {
            -off_ms
        };
        self.coverage.hit("fault", "node_clock_off");
        if off_ms > MINUTE_MS {
            self.coverage.hit("fault", "node_clock_minutes_off");
        }
        self.clock_later();
    }

    fn clock_later(&mut self) {
        let trouble = Trouble::ServerClock;
        let number = self.next_number();
        let delay_us = self.operator.rng.random_range(50_000..500_000);
        self.schedule(delay_us, Event::TroubleEnds { trouble, number });
    }

    /// On the first call the node distrusts its clock. On the second the clock is corrected.
    fn clock_skew_detected(&mut self) {
        let Some((server, _)) = self.operator.clock else {
            return;
        };
        if self.servers[server].clock_trusted {
            self.servers[server].clock_trusted = false;
            self.coverage.hit("fault", "node_clock_distrusted");
            self.clock_later();
        } else {
            self.set_clock_right(server);
        }
    }

    pub(crate) fn set_clock_right(&mut self, server: usize) {
        if let Some((off, skew_ms)) = self.operator.clock
            && off == server
        {
            self.operator.clock = None;
            self.servers[server].skew_ms = skew_ms;
            self.servers[server].step_ms = 0;
            self.servers[server].clock_trusted = true;
        }
    }
}
