//! Automatic steps in elastic runs. The real controller derives them from the nodes' reports, and
//! none may remain at the end.

use super::corruption::held;
use super::oracle::freshness;
use super::scenario::Micros;
use super::server::State;
use super::world::{Event, World};
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::metadata::{
    CopiesOver, EpochRecord, ListChange, MemberChange, MetadataAnswer, MetadataQuestion,
};
use annulet_protocol::record::Head;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::hints::store::{self, Tally};
use annulet_replica::rebalance::drain;
use annulet_replica::rebalance::ownership::RangeOwnership;
use annulet_replica::storage::memory::MemoryStore;
use annulet_ring::placement::planner::Limits;
use annulet_ring::placement::replicas::next_lists;
use annulet_ring::rebalance::cleanup;
use annulet_ring::rebalance::controller::{Effect, Findings, Look};
use annulet_ring::rebalance::reconcile::{self, Missing};
use bytes::Bytes;
use rand::RngExt;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Interval between the convergence checks at the end of a run, and their maximum number.
const RECHECK_US: Micros = 1_000_000;
const RECHECKS_MAX: u32 = 60;
/// Maximum number of partitions after splits. It is low so that each partition has keys.
const PARTITIONS_MAX: u32 = 16;

impl World {
    /// The next automatic step after a view, based on its members' reports. `voter` is the node
    /// that acts as controller, or `None` for the operator.
    pub(crate) fn following(
        &mut self,
        voter: Option<usize>,
        view: &Arc<View>,
        change: ChangeId,
    ) -> Option<EpochRecord> {
        let now_ms = self.now_us / 1_000;
        let controller = self.controller(voter);
        let (mut look, mut next) = Look::begin(controller, Arc::clone(view), change, now_ms);
        loop {
            next = match next {
                Effect::Ask(members, question) => {
                    let question = self.relay_question(voter.unwrap_or_default(), question);
                    let answers = self.answers(members, &question);
                    look.handle_answers(self.controller(voter), answers, now_ms)
                }
                Effect::Plan(found) => look.handle_plan(self.planned(view, change, found)),
                Effect::Done(record) => return record,
            };
        }
    }

    /// The answers of the members that are up.
    fn answers(
        &self,
        members: Vec<NodeId>,
        asked: &MetadataQuestion,
    ) -> Vec<(NodeId, MetadataAnswer)> {
        let there = members.into_iter().filter(|id| self.is_up(*id));
        let answer = |id| match asked {
            MetadataQuestion::Copies(_) => MetadataAnswer::Copied(CopiesOver {
                hands_over: !self.is_drained(id) && !self.options.fault.removes_before_drain(),
                ..self.copies_of(id)
            }),
            _ => MetadataAnswer::Holds(self.servers[self.server_of(id)].view.point()),
        };
        let heard = |id| self.relay_answer(self.server_of(id), answer(id));
        there.map(|id| (id, heard(id))).collect()
    }

    fn planned(&mut self, view: &View, change: ChangeId, found: Findings) -> Option<EpochRecord> {
        let absent = self.absent(view);
        let missing = found.missing(&absent);
        if found.tight.iter().any(|(_, room)| room.moves_max() == 0) {
            self.coverage.hit("space", "no_room");
        }
        let moves = self.operator.members.moves;
        let limits = Limits {
            total: 2 * moves,
            arriving: moves,
            giving: moves,
        };
        let done = if self.options.fault.closes_early() {
            self.copied(view)
        } else {
            found.done.clone()
        };
        let over = (&done[..], &found.handed[..]);
        let record = if self.may_cut(view) && self.operator.rng.random_bool(0.1) {
            reconcile::follow(view, change, over, missing, limits)
        } else {
            reconcile::follow_uncut(view, change, over, missing, limits)
        };
        let record = record.expect("three or more members have a valid table")?;
        if record.doubles {
            self.operator.members.cuts -= 1;
            self.coverage.hit("members", "partitions_doubled");
        }
        for change in &record.members {
            if let MemberChange::Left(gone) = change
                && !found.handed.contains(&gone.id)
            {
                self.mark_lost(gone.id);
            }
        }
        Some(record)
    }

    /// Whether partitions may be split now.
    pub(crate) fn may_cut(&self, view: &View) -> bool {
        let few = view.table.partitions < PARTITIONS_MAX;
        few && self.operator.members.cuts > 0 && !self.quiet
    }

    /// Stops waiting for a member. Its remaining data is not handed off.
    fn mark_lost(&mut self, id: NodeId) {
        let server = self.server_of(id);
        self.carried.forgive(Some(server));
        self.operator.members.forgiven.push(id);
    }

    /// Whether a node has drained all its ranges and delivered all its hints.
    fn is_drained(&self, id: NodeId) -> bool {
        let store = &self.servers[self.server_of(id)].store;
        drain::is_over(store).expect("metadata is never corrupt here")
    }

    /// Records coverage of membership changes.
    pub(crate) fn record_members(&mut self, view: &View, record: &EpochRecord) {
        for change in &record.members {
            let name = match change {
                MemberChange::Joined(_) => "joined",
                MemberChange::Set(set) => match (view.member(set.id).map(|m| m.state), set.state) {
                    (Some(MemberState::Joining), MemberState::Active) => "activated",
                    (Some(MemberState::Active), MemberState::Leaving) => "decommissioned",
                    (Some(MemberState::Leaving), MemberState::Active) => "decommission_cancelled",
                    (_, MemberState::Lost) => "marked_lost",
                    _ => "set",
                },
                MemberChange::Left(gone) if self.operator.members.forgiven.contains(&gone.id) => {
                    match self.servers[self.server_of(gone.id)].state {
                        State::Perished => "lost_node_removed",
                        _ => "silent_node_removed",
                    }
                }
                MemberChange::Left(_) => "left",
                MemberChange::Unknown => "unknown",
            };
            self.coverage.hit("members", name);
        }
    }

    pub(crate) fn record_lists(&mut self, view: &View, record: &EpochRecord) {
        self.record_bucket_moves(view, record);
        self.record_space(view, record);
        let mut closing = Vec::new();
        for change in &record.lists {
            let name = match change {
                ListChange::Opened(_) | ListChange::Switching(_) => "opened",
                ListChange::Closed(place) => {
                    closing.push(place.partition);
                    "closed"
                }
                ListChange::Aborted(place) => {
                    let joint = view.table.joint(place.partition);
                    let next = joint.into_iter().flat_map(|joint| next_lists(view, joint));
                    let gone =
                        |id: NodeId| self.servers[self.server_of(id)].state == State::Perished;
                    if next.flatten().any(gone) {
                        "aborted_for_a_lost_node"
                    } else {
                        "aborted"
                    }
                }
            };
            self.coverage.hit("members", name);
        }
        let opened = |change: &&ListChange| matches!(change, ListChange::Opened(_));
        if record.lists.iter().filter(opened).count() > 1 {
            self.coverage.hit("members", "several_moves");
        }
        self.check_promises(view, &closing);
        if record.lists.len() > closing.len() || !closing.is_empty() {
            self.oracle.moved();
        }
    }

    pub(crate) fn is_up(&self, id: NodeId) -> bool {
        self.servers[self.server_of(id)].state == State::Up
    }

    /// Members that are not up.
    pub(crate) fn absent(&self, view: &View) -> Vec<NodeId> {
        let members = view.members.iter().map(|member| member.id);
        members.filter(|id| !self.is_up(*id)).collect()
    }

    /// Stops a node that finds that it is no longer a member.
    pub(crate) fn may_leave(&mut self, server: usize) {
        let at = &self.servers[server];
        let id = at.replica.node;
        let was = at.view_before.member(id).is_some();
        if !self.scenario.elastic || !was || at.view.member(id).is_some() {
            return;
        }
        let returns = at.waiting();
        self.servers[server].go_down(State::Perished);
        if self.operator.members.forgiven.contains(&id) {
            // Its records and hints are lost with it.
            self.carried.forgive(Some(server));
            self.oracle.promises_end();
        } else {
            self.check_hinted_writes(server);
        }
        self.log(|| format!("s{server} has left"));
        for from in returns {
            self.connection_breaks(from);
        }
    }

    /// Checks that writes acknowledged as hints on a removed node now exist elsewhere.
    fn check_hinted_writes(&mut self, server: usize) {
        let store = &self.servers[server].store;
        let tally = Tally::of(store).expect("metadata is never corrupt here");
        let waiting = tally.waiting.keys().map(|replica| {
            let waiting = store::waiting_for(store, *replica, b"", usize::MAX);
            waiting.expect("metadata is never corrupt here")
        });
        let keys: BTreeSet<_> = waiting.flatten().map(|waiting| waiting.key).collect();
        let there = self.servers.iter().filter(|at| at.state != State::Perished);
        let there: Vec<_> = there.collect();
        let only = keys.iter().find_map(|key| {
            let head = kept(store, key)?;
            let known = |other: Head| other.freshness(&head) != Ordering::Less;
            let elsewhere = there.iter().any(|at| {
                let held = held(&at.store, key).map(|copy| copy.head);
                held.is_some_and(known) || kept(&at.store, key).is_some_and(known)
            });
            let is_purged = |id| {
                self.oracle
                    .may_be_purged(id, freshness(&head), self.true_ms())
            };
            let elsewhere = elsewhere || self.key_of(key).is_some_and(is_purged);
            (!elsewhere && self.oracle.is_kept(head.version)).then_some(head)
        });
        if !keys.is_empty() {
            self.coverage.hit("members", "left_with_hints");
        }
        if let Some(head) = only {
            let why = format!("s{server} has left with the only copy of {head:?}");
            self.oracle.fail("handed-over", why);
        }
    }

    /// Whether all automatic steps have finished at the end of a run. If not, schedules another
    /// check.
    pub(crate) fn members_are_done(&mut self) -> bool {
        if !self.scenario.elastic {
            return true;
        }
        let view = Arc::clone(&self.operator.view);
        let limits = Limits {
            total: 1,
            arriving: 1,
            giving: 1,
        };
        // These inputs can be empty: a move or a decommission in progress fails the check anyway.
        let nothing: (&[u32], &[NodeId]) = (&[], &[]);
        let change = ChangeId::default();
        let missing = Missing::default();
        let more = reconcile::follow_uncut(&view, change, nothing, missing, limits);
        let more = more.expect("three or more members have a valid table");
        let active = |member: &Member| member.state == MemberState::Active;
        let there = self.servers.iter().filter(|at| at.state != State::Perished);
        let mut noted = there.map(|at| RangeOwnership::load(&at.store));
        let waits_for_operator = self.move_waits_for_quarantine(&view);
        let still = view.table.joint.is_empty()
            && (waits_for_operator || !cleanup::is_under_way(&view))
            && self.operator.members.wishes.is_empty()
            && view.members.iter().all(active)
            && !self.is_impaired()
            // The ranges that were lost last may still have to be drained.
            && noted.all(|noted| noted == Ok(RangeOwnership::default()));
        if still && more.is_none() && self.is_propagated() {
            if waits_for_operator {
                self.coverage.hit("exemption", "move_waits_for_quarantine");
            }
            return true;
        }
        self.unblock_recoveries();
        self.cancel_held_move();
        let looks = &mut self.operator.members.looks;
        *looks += 1;
        if *looks > RECHECKS_MAX {
            let why = format!("rebalancing has not finished, next step {more:?}: {view:?}");
            self.oracle.fail("lists", why);
        }
        self.schedule(RECHECK_US, Event::ReadEverything);
        false
    }
}

/// The header of the `lww` hint that a store holds for a key.
fn kept(store: &MemoryStore, key: &Bytes) -> Option<Head> {
    let kept = store::read(store, std::slice::from_ref(key))
        .pop()?
        .ok()??;
    kept.record.lww().map(|record| record.head)
}
