//! Store incarnations, by which nodes recognise each other's data, and disks that come back empty
//! or rolled back to a backup or a machine snapshot.
//!
//! A starting node sends heartbeats to its peers before it serves any request. A peer that has seen
//! a newer state of its store reports that, and the node exits. Sometimes it is restarted unchanged
//! and must be rejected again. Finally it is replaced, as after a disk loss.
//!
//! Two cases go undetected, as `docs/operations/data-directory.md` describes, and no guarantee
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
use annulet_replica::metadata::incarnation::{self, Greetings, Objection, StoreIncarnations};
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Change, Family, Store};
use rand::Rng;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// Time until a server that starts greets those again that have not answered.
const AGAIN_US: Micros = 20_000;
/// Time until a server that was refused is started again.
const STARTED_AGAIN_US: Range<Micros> = 1_000..100_000;

/// By which data a server knows the members, itself too.
#[derive(Debug, Default)]
pub(crate) struct Known {
    marks: StoreIncarnations,
    /// While it greets the others after a start: since when, and who has answered.
    greets: Option<(Micros, BTreeSet<usize>)>,
    /// Whether its disk is an old copy or an empty one, and it has not been replaced.
    pub(crate) is_old: bool,
    /// Who has refused it last with that disk.
    refused_by: Option<usize>,
}

/// What a server had on its disk, and the view that it acted under.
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
    /// The data that it has.
    fn own_mark(&self) -> Option<StoreMark> {
        self.known.marks.of(self.replica.node)
    }

    /// Notes durably by which data a member is known.
    fn note_mark(&mut self, node: NodeId, mark: StoreMark) {
        let written = self.store.write(vec![incarnation::note(node, mark)]);
        let noted = written.and_then(|()| self.store.sync());
        noted.expect("a store in memory does not fail");
        self.known.marks.set(node, mark);
    }

    /// Notes that its data is in use.
    fn age(&mut self) {
        if let Some(own) = self.own_mark() {
            self.note_mark(self.replica.node, incarnation::aged(own));
        }
    }

    /// What a server begins with that has this store.
    fn mark_at_start(&self, store: &MemoryStore) -> (StoreIncarnations, StoreMark) {
        let marks = StoreIncarnations::load(store).expect("notes are never damaged here");
        let noted = marks.of(self.replica.node);
        // Who finds nothing at the beginning of a run is the first of its member.
        let may_replace = self.known.is_old;
        let own = incarnation::at_start(noted, self.replica.incarnation, may_replace);
        (marks, own)
    }
}

impl World {
    /// A server opens its store.
    pub(crate) fn begin_marks(&mut self, server: usize) {
        if !self.scenario.returns_disks {
            return;
        }
        let at = &mut self.servers[server];
        let (marks, own) = at.mark_at_start(&at.store);
        at.known.marks = marks;
        at.note_mark(at.replica.node, own);
    }

    /// A server has started, and greets the others before it answers anybody else.
    pub(crate) fn begin_greetings(&mut self, server: usize) {
        let now_us = self.now_us;
        let at = &mut self.servers[server];
        if at.known.greets.is_some() {
            // It had begun when the quiet did.
            return;
        }
        at.known.greets = Some((now_us, BTreeSet::new()));
        let life = at.life;
        self.begin_marks(server);
        self.greet_first(server, life);
    }

    /// Greets those that have not answered yet, until this server may answer, too.
    pub(crate) fn greet_first(&mut self, server: usize, life: u32) {
        let at = &self.servers[server];
        let greets = at.known.greets.clone().filter(|_| at.life == life);
        let Some((since_us, mut heard)) = greets else {
            return;
        };
        let others = self.other_members(server);
        for other in &others {
            if !heard.contains(other) && self.greet(server, *other) {
                heard.insert(*other);
            }
            if self.servers[server].life != life {
                // That one knows better.
                return;
            }
        }
        let own = self.servers[server].own_mark();
        let is_new = own.is_some_and(|own| own.age == 0);
        // Who is down may be about to start. One that is lost would be waited for in vain, and time
        // is short here.
        let may_come = |other: usize| match is_new {
            true => self.listens(other),
            false => self.servers[other].state != State::Perished,
        };
        let awaited = |other: &&usize| !heard.contains(*other) && may_come(**other);
        let greetings = Greetings {
            others: others.len(),
            answered: heard.len(),
            awaited: others.iter().filter(awaited).count(),
        };
        let waited_ms = (self.now_us - since_us) / 1_000;
        if incarnation::may_answer(is_new, greetings, waited_ms) {
            self.servers[server].known.greets = None;
            return self.end_greetings(server, greetings);
        }
        self.servers[server].known.greets = Some((since_us, heard));
        self.schedule(AGAIN_US, Event::ServerGreets { server, life });
    }

    /// Nobody had an objection.
    fn end_greetings(&mut self, server: usize, greetings: Greetings) {
        let is_old = std::mem::take(&mut self.servers[server].known.is_old);
        if is_old && !self.options.fault.takes_old_copies() {
            self.log(|| format!("s{server} answers without what it had"));
            self.coverage.hit("members", "old_copy_unnoticed");
            self.over = true;
            return;
        }
        if incarnation::ages_at_start(greetings) {
            self.servers[server].age();
        }
        self.come_up(server);
    }

    /// What a server does at times: it greets the other members.
    pub(crate) fn greet_members(&mut self, server: usize) {
        if !self.scenario.returns_disks {
            return;
        }
        let copy = self.operator.members.copy.as_ref();
        // Where nobody has a copy, it does not matter how old the data is: time is short here.
        if copy.is_some_and(|copy| copy.server == server) {
            self.servers[server].age();
        }
        for other in self.other_members(server) {
            self.greet(server, other);
        }
    }

    /// The servers of all other members, as far as a server knows.
    fn other_members(&self, server: usize) -> Vec<usize> {
        let members = &self.servers[server].view.members;
        let others = members.iter().map(|member| self.server_of(member.id));
        others.filter(|other| *other != server).collect()
    }

    /// Whether a server takes greetings, be it that it has just started.
    fn listens(&self, server: usize) -> bool {
        let at = &self.servers[server];
        at.is_running() || at.state == State::Down && at.known.greets.is_some()
    }

    /// A server greets another one. Says whether that answers.
    fn greet(&mut self, server: usize, other: usize) -> bool {
        self.hears(other, server) && self.hears(server, other)
    }

    /// A server is told by another one which data that has, and which it knows itself by. Says
    /// whether it hears that, and goes on.
    fn hears(&mut self, server: usize, speaker: usize) -> bool {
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
        let (node, mark, known) = (
            theirs.replica.node,
            theirs.own_mark(),
            theirs.known.marks.of(own),
        );
        let at = &mut self.servers[server];
        let is_member = at.view.member(node).is_some();
        if let Some(mark) = mark
            && is_member
            && at.known.marks.is_news(node, mark)
        {
            at.note_mark(node, mark);
        }
        let told = at.own_mark().zip(known);
        let refused_before = at.known.refused_by == Some(speaker);
        match told.and_then(|(own, known)| incarnation::objection(own, known)) {
            Some(why) if !self.options.fault.takes_old_copies() => {
                self.end_for(server, speaker, why);
                false
            }
            None if refused_before => {
                let why = format!("server {speaker} has refused server {server}, and takes it now");
                self.oracle.fail("marks", why);
                false
            }
            Some(_) | None => true,
        }
    }

    /// A server is told that it lacks what its member had: it ends, and is started again as it is,
    /// or replaced.
    fn end_for(&mut self, server: usize, speaker: usize, why: Objection) {
        let at = &mut self.servers[server];
        if !at.known.is_old {
            let why = format!("server {server} has all that it had, and is told: {why}");
            return self.oracle.fail("marks", why);
        }
        let before = at.known.refused_by.replace(speaker);
        self.log(|| format!("s{server} ends: {why}"));
        let name = match why {
            Objection::OtherStore => "empty_disk_refused",
            Objection::OldCopy => "old_copy_refused",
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
        let down_us = self.operator.rng.random_range(STARTED_AGAIN_US);
        self.schedule(down_us, Event::Restart { server, life });
    }

    /// A server that is down finds its disk empty, every other time that one is lost, if a cluster
    /// file gives it the id that it had. Says whether it does.
    pub(crate) fn empty_disk(&mut self, server: usize) -> bool {
        let listed = self.scenario.nodes * self.scenario.regions;
        let may = self.scenario.returns_disks && !self.options.fault.takes_old_copies();
        // It has read its disk already.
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
        (at.store, at.known.is_old) = (MemoryStore::default().into(), true);
        true
    }

    /// Whether anybody who is there would refuse a server with this data.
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

    /// Somebody copies a disk, or puts the last copy back where it comes from.
    pub(crate) fn copy_disk(&mut self) {
        if let Some(copy) = self.operator.members.copy.take() {
            return self.put_back(copy);
        }
        let servers = self.servers.iter().enumerate();
        let up: Vec<_> = servers.filter(|(_, at)| at.state == State::Up).collect();
        let one = up.choose(&mut self.operator.rng);
        self.operator.members.copy = one.map(|(server, at)| DiskCopy::of(*server, at));
    }

    /// A server crashes, and finds its disk as it was. If it is not there, the copy is given up.
    fn put_back(&mut self, copy: DiskCopy) {
        let server = copy.server;
        let at = &self.servers[server];
        if at.state != State::Up {
            return;
        }
        let id = at.replica.node;
        let (_, own) = at.mark_at_start(&copy.store);
        let is_old = self.is_refused(server, own);
        if !is_old || !self.may_lose_a_disk() || !self.can_do_without(id) {
            self.operator.members.copy = Some(copy);
            return;
        }
        self.log(|| format!("the disk of s{server} is as it was some time ago"));
        self.coverage.hit("members", "disk_put_back");
        self.crash(server);
        let at = &mut self.servers[server];
        (at.store, at.view, at.known.is_old) = (copy.store.into(), copy.view, true);
    }
}
