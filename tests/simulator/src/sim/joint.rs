//! Partition moves through joint configurations, while nodes and clients keep running.
//!
//! The operator chooses the moves, and closes those that the new replicas report as streamed.

use super::network::Link;
use super::operator::Trouble;
use super::server::{Server, State};
use super::world::{Event, World};
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::{CopiesOver, ListPlace};
use annulet_protocol::placement::Joint;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::rebalance::ownership::{self, RangeOwnership};
use annulet_replica::repair::former;
use annulet_replica::storage::Store;
use annulet_ring::placement::planner::zone_limit;
use annulet_ring::placement::replicas::next_lists;
use annulet_ring::rebalance::controller;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Delay before the first check whether a joint configuration can be closed, and between checks.
const JOINT_US: std::ops::Range<u64> = 5_000..100_000;
/// How long a replica is cut off: longer than the others wait before they continue without it.
const STRANDED_US: std::ops::Range<u64> = 700_000..1_200_000;
/// Operations before the first replica is cut off, so that there is data to lose.
const STRANDED_AFTER: u32 = 40;

impl World {
    /// Opens, retargets or aborts the moves of some partitions.
    pub(crate) fn change_lists(&mut self) {
        let replicas = self.scenario.list_length * self.scenario.regions;
        if self.servers.len() <= replicas {
            return;
        }
        let mut aborted = false;
        self.change_view("joint", |view, rng| {
            let mut changed = false;
            for partition in 0..view.table.partitions {
                let is_joint = view.table.joint(partition).is_some();
                if rng.random_bool(if is_joint { 0.8 } else { 0.4 }) {
                    continue;
                }
                if is_joint && rng.random_bool(0.4) {
                    view.table.settle(partition, false, view.epoch);
                    changed = true;
                    aborted = true;
                } else if let Some(joint) = next_list(view, partition, rng) {
                    view.table.open(joint, view.epoch);
                    changed = true;
                }
            }
            changed
        });
        if aborted {
            self.coverage.hit("view", "joint_aborted");
        }
        if self.scenario.regions > 1 && !self.operator.view.table.joint.is_empty() {
            self.coverage.hit("view", "joint_of_two_regions");
        }
        self.close_later();
    }

    /// Moves a partition away from its first replica, and cuts that replica off from all other
    /// nodes for a while. In a single-replica bucket it holds the only copy. In half of the cases
    /// clients are cut off too, because their reads and writes would soon fill the new replica.
    pub(crate) fn strand_replica(&mut self) {
        let before = Arc::clone(&self.operator.view);
        if self.operations_begun < STRANDED_AFTER || !before.table.joint.is_empty() {
            return;
        }
        self.change_view("joint", |view, rng| {
            let Some(joint) = without_first(view, rng) else {
                return false;
            };
            view.table.open(joint, view.epoch);
            true
        });
        let first = before.table.regions[0].list(0).next();
        let (Some(first), true) = (first, self.operator.view.epoch > before.epoch) else {
            return;
        };
        let server = self.server_of(before.members[first].id);
        let number = self.next_number();
        for other in (0..self.servers.len()).filter(|other| *other != server) {
            self.network.cut(Link::Peer(server, other), number);
            self.network.cut(Link::Peer(other, server), number);
        }
        if self.operator.rng.random_bool(0.5) {
            for client in 0..self.clients.len() {
                self.network.cut(Link::Request(client, server), number);
                self.network.cut(Link::Reply(client, server), number);
            }
        }
        let lasts_us = self.operator.rng.random_range(STRANDED_US);
        let trouble = Trouble::Strand;
        self.schedule(lasts_us, Event::TroubleEnds { trouble, number });
        self.coverage.hit("view", "replica_stranded");
        self.close_later();
    }

    fn close_later(&mut self) {
        let delay_us = self.operator.rng.random_range(JOINT_US);
        self.schedule(delay_us, Event::ListsClose);
    }

    /// Closes the joint configurations that all new replicas have finished streaming.
    pub(crate) fn close_lists(&mut self) {
        let view = Arc::clone(&self.operator.view);
        if view.table.joint.is_empty() {
            return;
        }
        let quiet = self.quiet;
        let over = self.copied(&view);
        let rng = &mut self.operator.rng;
        let closing: Vec<_> = over
            .into_iter()
            .filter(|_| quiet || rng.random_bool(0.7))
            .collect();
        // A lost or corrupt node would keep partitions joint until the end of the run.
        let aborts = quiet && !self.scenario.elastic && self.is_impaired();
        let mut closed = false;
        self.change_view("closed", |view, _| {
            let all: Vec<_> = view.table.joint.iter().map(|j| j.partition).collect();
            let settled = if aborts { &all } else { &closing };
            for partition in settled {
                view.table.settle(*partition, !aborts, view.epoch);
            }
            closed = !settled.is_empty();
            closed
        });
        if closed && !aborts {
            self.check_promises(&view, &closing);
        }
        if closed {
            self.oracle.moved();
        }
        self.close_later();
    }

    pub(crate) fn is_impaired(&self) -> bool {
        let view = &self.operator.view;
        // In elastic runs, only current members count.
        let counts =
            |at: &&Server| !self.scenario.elastic || view.member(at.replica.node).is_some();
        let mut servers = self.servers.iter().filter(counts);
        servers.any(|at| at.state == State::Perished || self.any_corrupt(at))
    }

    /// Joint partitions that can be closed, according to the reports of their new replicas.
    pub(crate) fn copied(&self, view: &View) -> Vec<u32> {
        let joint = &view.table.joint;
        let replicas = joint.iter().flat_map(|joint| next_lists(view, joint));
        let replicas: BTreeSet<_> = replicas.flatten().filter(|id| self.is_up(*id)).collect();
        let said = replicas.into_iter().map(|id| (id, self.copies_of(id)));
        let said: BTreeMap<_, _> = said.collect();
        if !self.options.fault.closes_early() {
            return controller::copied(view, &said, &[]);
        }
        let has_one = |joint: &&Joint| {
            let place = ListPlace {
                partition: joint.partition,
                since: view.table.lists_epoch(joint.partition),
            };
            let mut said = said.values().filter(|said| said.is_of(view));
            said.any(|said| said.over.contains(&place))
        };
        let over = joint.iter().filter(has_one);
        over.map(|joint| joint.partition).collect()
    }

    /// A node's report of the ranges that it has streamed durably.
    pub(crate) fn copies_of(&self, id: NodeId) -> CopiesOver {
        let at = &self.servers[self.server_of(id)];
        CopiesOver {
            over: at
                .background
                .shared
                .streamer
                .lock()
                .done(&at.view, &at.marks, id),
            epoch: at.view.ordinal(),
            partitions: at.view.table.partitions,
            hands_over: false,
            fills_up: false,
            disk: self.disk_of(self.server_of(id)),
            recovers: at.marks.loss().is_some(),
            cleanup: self.cleanup_of(self.server_of(id)),
        }
    }

    /// Installs the newest view on every node.
    pub(crate) fn install_everywhere(&mut self) {
        let epoch = self.operator.view.epoch;
        for server in 0..self.servers.len() {
            self.view_installs(server, epoch);
        }
    }

    /// Durably installs the next view on a node.
    pub(crate) fn install(&mut self, server: usize, view: &Arc<View>) {
        let fault = self.options.fault;
        let at = &self.servers[server];
        let noted = RangeOwnership::load(&at.store).expect("metadata is never corrupt here");
        let corrupt = ownership::corrupt(&at.store).expect("metadata is never corrupt here");
        let mut changed = RangeOwnership::between(&at.view, view, at.replica.node);
        if !fault.empties_early() {
            changed.keep(&[&noted], &corrupt);
        }
        self.make_ghosts(server, view, &changed.unready);
        let at = &mut self.servers[server];
        if fault.keeps_gained_ranges() {
            changed.unready.clear();
        }
        let mut notes = changed.notes();
        notes.extend(former::notes(&at.view, view, at.replica.node));
        at.view_before = std::mem::replace(&mut at.view, Arc::clone(view));
        at.store
            .write(notes)
            .expect("a store in memory does not fail");
        at.store.sync().expect("a store in memory does not fail");
        // The view is not in the store, so it must not outlive a tear of these notes.
        at.store.pin();
        let gained = changed.unready.len();
        at.unready.extend(changed.unready);
        self.record_promises(server, view);
        self.record_owed(server, view, &changed.lost);
        if gained > 0 {
            self.coverage.hit("view", "range_gained");
        }
        if !changed.lost.is_empty() {
            self.coverage.hit("view", "range_lost");
            // Reads miss data that too few other replicas have until it has been drained.
            self.oracle.moved();
        }
    }

    /// Checks at the end, if no node is impaired, that no partition is joint or left to drain.
    pub(crate) fn check_lists(&mut self) {
        if self.is_impaired() || !self.scenario.moves_lists() {
            return;
        }
        if let Some(joint) = self.operator.view.table.joint.first() {
            let why = format!("{joint:?} is not closed");
            return self.oracle.fail("lists", why);
        }
        let gone = |at: &Server| self.scenario.elastic && at.state == State::Perished;
        let servers = self.servers.iter().enumerate();
        for (server, at) in servers.filter(|(_, at)| !gone(at)) {
            let noted = RangeOwnership::load(&at.store).expect("metadata is never corrupt here");
            if noted != RangeOwnership::default() {
                let why = format!("s{server} has not finished rebalancing: {noted:?}");
                return self.oracle.fail("lists", why);
            }
        }
        self.check_ghosts();
        self.check_places();
    }

    /// Checks that each preference list stays in its region and within the limit per zone.
    fn check_places(&mut self) {
        let view = Arc::clone(&self.operator.view);
        for table in &view.table.regions {
            let mut zones = BTreeMap::<&str, usize>::new();
            for member in view.members.iter().filter(|m| m.region == table.region) {
                *zones.entry(&member.zone).or_default() += 1;
            }
            let sizes: Vec<_> = zones.into_values().collect();
            for partition in 0..view.table.partitions {
                let replicas = table.list(partition).map(|index| &view.members[index]);
                let replicas: Vec<_> = replicas.collect();
                let most = zone_limit(&sizes, replicas.len());
                let is_placed = |replica: &&Member| {
                    let beside = replicas.iter().filter(|other| other.zone == replica.zone);
                    replica.region == table.region && beside.count() <= most
                };
                if !replicas.iter().all(is_placed) {
                    let why = format!("partition {partition} is badly placed: {replicas:?}");
                    return self.oracle.fail("lists", why);
                }
            }
        }
        let (first, new) = self
            .servers
            .split_at(self.scenario.nodes * self.scenario.regions);
        let is_member = |at: &Server| view.member(at.replica.node).is_some();
        let changed = new.iter().any(is_member) && !first.iter().all(is_member);
        if changed && self.scenario.regions > 1 {
            self.coverage.hit("members", "changed_in_two_regions");
        }
    }
}

/// A move of the first partition that replaces its first replica.
fn without_first(view: &View, rng: &mut ChaCha8Rng) -> Option<Joint> {
    let region = view.table.regions.first()?;
    let mut next: Vec<_> = region.list(0).map(|replica| replica as u32).collect();
    let others = (0..view.members.len() as u32).filter(|other| !next.contains(other));
    let others: Vec<_> = others.collect();
    *next.first_mut()? = *others.choose(rng)?;
    Some(Joint {
        partition: 0,
        region: region.region.clone(),
        next,
    })
}

/// A move of a partition in one region that replaces one replica or reorders the list.
fn next_list(view: &View, partition: u32, rng: &mut ChaCha8Rng) -> Option<Joint> {
    let View { table, members, .. } = view;
    let region = table.regions.choose(rng)?;
    let list: Vec<_> = region.list(partition).collect();
    let mut next: Vec<_> = list.iter().map(|index| *index as u32).collect();
    let slot = rng.random_range(0..next.len());
    let here = |index: &u32| members[*index as usize].region == region.region;
    let here: Vec<_> = (0..members.len() as u32).filter(here).collect();
    let newcomer = *here.choose(rng)?;
    if members[newcomer as usize].state != MemberState::Active {
        return None;
    }
    if next.contains(&newcomer) {
        next.swap(slot, rng.random_range(0..list.len()))
    } else {
        next[slot] = newcomer;
    }
    let changed = next.iter().zip(&list).any(|(a, b)| *a as usize != *b);
    changed.then(|| Joint {
        partition,
        region: region.region.clone(),
        next,
    })
}
