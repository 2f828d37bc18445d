//! Store incarnations, by which nodes recognise each other's data, and disks that come back empty
//! or rolled back to a backup or a machine snapshot.
//!
//! A starting node sends heartbeats to its peers before it serves any request. A peer that has seen
//! a newer state of its store reports that, and the node exits. Sometimes it is restarted unchanged
//! and must be rejected again. Finally it is replaced, as after a disk loss.
//!
//! Two cases go undetected, as `docs/operations/crash-recovery.md` describes, and no guarantee
//! holds after them. The first is a copy too recent to be distinguished from the newest data; the
//! simulator never restores one. The second is that no peer that saw the newer state is reachable
//! before the node starts serving; the run ends there.

use super::network::Link;
use super::scenario::Micros;
use super::server::{Server, State};
use super::world::{Event, World};
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::message::StoreMark;
use annulet_protocol::view::View;
use annulet_replica::metadata::incarnation::{self, HeartbeatRound, Objection, StoreIncarnations};
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Change, Family, Store};
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// Delay until a starting node resends heartbeats to peers that have not answered.
const HEARTBEAT_RETRY_US: Micros = 20_000;
/// Delay until a rejected node is restarted.
const RESTART_DELAY_US: Range<Micros> = 1_000..100_000;

/// The store incarnations that a node knows, including its own.
#[derive(Debug, Default)]
pub(crate) struct Known {
    marks: StoreIncarnations,
    /// During the startup heartbeats: when they began, and which peers have answered.
    greets: Option<(Micros, BTreeSet<usize>)>,
    /// Whether the disk is rolled back or empty, and the node has not been replaced.
    pub(crate) is_old: bool,
    /// The peer that last rejected the node with that disk.
    refused_by: Option<usize>,
}

/// A snapshot of a node's disk, and the node's view at that time.
#[derive(Debug)]
pub(crate) struct DiskCopy {
    server: usize,
    store: MemoryStore,
    view: Arc<View>,
}

impl DiskCopy {
    fn of(server: usize, at: &Server) -> Self {
        let puts = |family| {
            let entries = at.store.entries(family).into_iter();
            entries.map(move |(key, value)| Change::Put(family, key, value))
        };
        let store = MemoryStore::default();
        let copied = store.write(Family::ALL.into_iter().flat_map(puts).collect());
        copied.expect("a store in memory does not fail");
        Self {
            server,
            store,
            view: Arc::clone(&at.view),
        }
    }
}

impl Server {
    /// The incarnation of this node's own store.
    fn own_mark(&self) -> Option<StoreMark> {
        self.known.marks.of(self.replica.node)
    }

    /// Durably records a member's store incarnation.
    fn record_mark(&mut self, node: NodeId, mark: StoreMark) {
        let written = self.store.write(vec![incarnation::note(node, mark)]);
        let noted = written.and_then(|()| self.store.sync());
        noted.expect("a store in memory does not fail");
        self.known.marks.set(node, mark);
    }

    /// Increments the age of this node's store, to record that it is in use.
    fn age(&mut self) {
        if let Some(own) = self.own_mark() {
            self.record_mark(self.replica.node, incarnation::aged(own));
        }
    }

    /// The known incarnations and the node's own, if it starts with `store`.
    fn mark_at_start(&self, store: &MemoryStore) -> (StoreIncarnations, StoreMark) {
        let marks = StoreIncarnations::load(store).expect("metadata is never corrupt here");
        let noted = marks.of(self.replica.node);
        // An empty store at the start of a run is the member's first one.
        let may_replace = self.known.is_old;
        let own = incarnation::at_start(noted, self.replica.incarnation, may_replace);
        (marks, own)
    }
}

impl World {
    /// Loads the store incarnations when a node opens its store.
    pub(crate) fn begin_marks(&mut self, server: usize) {
        if !self.scenario.returns_disks {
            return;
        }
        let at = &mut self.servers[server];
        let (marks, own) = at.mark_at_start(&at.store);
        at.known.marks = marks;
        at.record_mark(at.replica.node, own);
    }

    /// Begins the heartbeats that a starting node sends before it serves any request.
    pub(crate) fn begin_heartbeat_round(&mut self, server: usize) {
        let now_us = self.now_us;
        let at = &mut self.servers[server];
        if at.known.greets.is_some() {
            // The node was already starting when the quiet phase began.
            return;
        }
        at.known.greets = Some((now_us, BTreeSet::new()));
        let life = at.life;
        self.begin_marks(server);
        self.send_startup_heartbeats(server, life);
    }

    /// Sends heartbeats to the peers that have not answered, until this node may serve.
    pub(crate) fn send_startup_heartbeats(&mut self, server: usize, life: u32) {
        let at = &self.servers[server];
        let greets = at.known.greets.clone().filter(|_| at.life == life);
        let Some((since_us, mut heard)) = greets else {
            return;
        };
        let others = self.other_members(server);
        for other in &others {
            if !heard.contains(other) && self.exchange_heartbeats(server, *other) {
                heard.insert(*other);
            }
            if self.servers[server].life != life {
                // That peer has seen a newer store, so this node has exited.
                return;
            }
        }
        let own = self.servers[server].own_mark();
        let is_new = own.is_some_and(|own| own.age == 0);
        // A peer that is down may be about to start. A lost peer is not awaited, because it
        // never answers and runs are short.
        let may_come = |other: usize| {
            if is_new {
                self.listens(other)
            } else {
                self.servers[other].state != State::Perished
            }
        };
        let awaited = |other: &&usize| !heard.contains(*other) && may_come(**other);
        let heartbeats = HeartbeatRound {
            others: others.len(),
            answered: heard.len(),
            awaited: others.iter().filter(awaited).count(),
        };
        let waited_ms = (self.now_us - since_us) / 1_000;
        if incarnation::may_answer(is_new, heartbeats, waited_ms) {
            self.servers[server].known.greets = None;
            return self.end_heartbeat_round(server, heartbeats);
        }
        self.servers[server].known.greets = Some((since_us, heard));
        self.schedule(HEARTBEAT_RETRY_US, Event::StartupRound { server, life });
    }

    /// Finishes the startup heartbeats after no peer has objected.
    fn end_heartbeat_round(&mut self, server: usize, heartbeats: HeartbeatRound) {
        let is_old = std::mem::take(&mut self.servers[server].known.is_old);
        if is_old && !self.options.fault.accepts_rolled_back_disks() {
            self.log(|| format!("s{server} serves from a rolled-back disk"));
            self.coverage.hit("members", "rollback_undetected");
            self.over = true;
            return;
        }
        if incarnation::ages_at_start(heartbeats) {
            self.servers[server].age();
        }
        self.come_up(server);
    }

    /// Sends a node's periodic heartbeats to the other members.
    pub(crate) fn heartbeat_members(&mut self, server: usize) {
        if !self.scenario.returns_disks {
            return;
        }
        let copy = self.operator.members.copy.as_ref();
        // A store's age matters only if a snapshot of it exists. Skipping the rest saves time.
        if copy.is_some_and(|copy| copy.server == server) {
            self.servers[server].age();
        }
        for other in self.other_members(server) {
            self.exchange_heartbeats(server, other);
        }
    }

    /// The nodes of all other members in a node's view.
    fn other_members(&self, server: usize) -> Vec<usize> {
        let members = &self.servers[server].view.members;
        let others = members.iter().map(|member| self.server_of(member.id));
        others.filter(|other| *other != server).collect()
    }

    /// Whether a node accepts heartbeats, which it already does while starting.
    fn listens(&self, server: usize) -> bool {
        let at = &self.servers[server];
        at.is_running() || at.state == State::Down && at.known.greets.is_some()
    }

    /// Exchanges heartbeats between two nodes. Returns whether `other` answered.
    fn exchange_heartbeats(&mut self, server: usize, other: usize) -> bool {
        self.receive_heartbeat(other, server) && self.receive_heartbeat(server, other)
    }

    /// Delivers a heartbeat with the store incarnations that `speaker` knows for itself and for
    /// the receiver. Returns whether the receiver got it and keeps running.
    fn receive_heartbeat(&mut self, server: usize, speaker: usize) -> bool {
        let rests = self.servers[server].stalled_until_us > self.now_us;
        if !self.listens(server) || rests {
            return false;
        }
        let link = Link::Peer(speaker, server);
        if self.network.fate(link).copies.is_empty() {
            return false;
        }
        let own = self.servers[server].replica.node;
        let theirs = &self.servers[speaker];
        let node = theirs.replica.node;
        let mark = theirs.own_mark();
        let known = theirs.known.marks.of(own);
        let at = &mut self.servers[server];
        let is_member = at.view.member(node).is_some();
        if let Some(mark) = mark
            && is_member
            && at.known.marks.is_news(node, mark)
        {
            at.record_mark(node, mark);
        }
        let reported = at.own_mark().zip(known);
        let refused_before = at.known.refused_by == Some(speaker);
        match reported.and_then(|(own, known)| incarnation::objection(own, known)) {
            Some(why) if !self.options.fault.accepts_rolled_back_disks() => {
                self.stop_rejected_node(server, speaker, why);
                false
            }
            None if refused_before => {
                let why =
                    format!("node {speaker} rejected node {server} before, but now accepts it");
                self.oracle.fail("marks", why);
                false
            }
            Some(_) | None => true,
        }
    }

    /// Stops a node that a peer reports as having lost data. It is then restarted unchanged, or
    /// replaced.
    fn stop_rejected_node(&mut self, server: usize, speaker: usize, why: Objection) {
        let at = &mut self.servers[server];
        if !at.known.is_old {
            let why = format!("node {server} has lost no data, but is rejected: {why}");
            return self.oracle.fail("marks", why);
        }
        let before = at.known.refused_by.replace(speaker);
        self.log(|| format!("s{server} exits: {why}"));
        let name = match why {
            Objection::OtherStore => "empty_disk_refused",
            Objection::OldCopy => "rollback_refused",
        };
        self.coverage.hit("members", name);
        if before.is_some() {
            self.coverage.hit("members", "refused_again");
        }
        if self.quiet || self.operator.rng.random_bool(0.5) {
            self.servers[server].known.is_old = false;
            return self.lose(server);
        }
        let at = &mut self.servers[server];
        at.known.greets = None;
        at.go_down(State::Down);
        let life = at.life;
        let down_us = self.operator.rng.random_range(RESTART_DELAY_US);
        self.schedule(down_us, Event::Restart { server, life });
    }

    /// For half of the disk losses, restarts the node with an empty disk, provided that a cluster
    /// file gives it its former id. Returns whether it did.
    pub(crate) fn empty_disk(&mut self, server: usize) -> bool {
        let listed = self.scenario.nodes * self.scenario.regions;
        let may = self.scenario.returns_disks && !self.options.fault.accepts_rolled_back_disks();
        // A node that is sending its startup heartbeats has already read its disk.
        let greets = self.servers[server].known.greets.is_some();
        if !may || greets || server >= listed || self.operator.rng.random_bool(0.5) {
            return false;
        }
        let store = Incarnation(self.operator.rng.random());
        if !self.is_refused(server, StoreMark { store, age: 0 }) {
            return false;
        }
        let at = &mut self.servers[server];
        at.replica.incarnation = store;
        at.store = MemoryStore::default().into();
        at.known.is_old = true;
        true
    }

    /// Whether any running peer would reject a node with this store incarnation.
    fn is_refused(&self, server: usize, own: StoreMark) -> bool {
        let id = self.servers[server].replica.node;
        let objects = |other: usize| {
            let other = &self.servers[other];
            let known = other.known.marks.of(id);
            let objection = known.and_then(|known| incarnation::objection(own, known));
            other.state == State::Up && objection.is_some()
        };
        self.other_members(server).into_iter().any(objects)
    }

    /// Takes a snapshot of a disk, or restores the last snapshot to its node.
    pub(crate) fn copy_disk(&mut self) {
        if let Some(copy) = self.operator.members.copy.take() {
            return self.roll_back_disk(copy);
        }
        let servers = self.servers.iter().enumerate();
        let up: Vec<_> = servers.filter(|(_, at)| at.state == State::Up).collect();
        let one = up.choose(&mut self.operator.rng);
        self.operator.members.copy = one.map(|(server, at)| DiskCopy::of(*server, at));
    }

    /// Crashes a node and rolls its disk back. If the node is not up, the snapshot is discarded.
    fn roll_back_disk(&mut self, copy: DiskCopy) {
        let server = copy.server;
        let at = &self.servers[server];
        if at.state != State::Up {
            return;
        }
        let id = at.replica.node;
        let (_, own) = at.mark_at_start(&copy.store);
        let is_old = self.is_refused(server, own);
        if !is_old || !self.may_lose_a_disk() || !self.is_replaceable(id) {
            self.operator.members.copy = Some(copy);
            return;
        }
        self.log(|| format!("the disk of s{server} is rolled back"));
        self.coverage.hit("members", "disk_rolled_back");
        self.crash(server);
        let at = &mut self.servers[server];
        at.store = copy.store.into();
        at.view = copy.view;
        at.known.is_old = true;
    }
}
