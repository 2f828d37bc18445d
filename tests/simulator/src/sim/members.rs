//! Membership changes under load: nodes join, are decommissioned, or lose their disks and are
//! replaced.
//!
//! In most runs the operator stands in for the metadata voters, and decides both the requested
//! changes and the automatic steps that follow. In the other runs the voters decide (`voters`).

use super::incarnation::DiskCopy;
use super::levels::REGIONS_MAX;
use super::metadata::Part;
use super::scenario::Micros;
use super::server::{Server, State};
use super::views::MANY;
use super::world::{Event, World};
use annulet_protocol::ids::{ChangeId, Incarnation, NodeId};
use annulet_protocol::members::{LeaveMember, MemberCommand, SetMember};
use annulet_protocol::metadata::{BucketCommand, EpochRecord};
use annulet_protocol::placement::Joint;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::storage::Store;
use annulet_ring::metadata::{self, Rejection};
use annulet_ring::rebalance::controller::Controller;
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of nodes in a run, by number of regions. Nodes that have left count too.
const SERVERS_MAX: [usize; REGIONS_MAX] = [9, 13, 16];
/// Interval between two checks for the next automatic step.
const TURN_US: Range<Micros> = 2_000..50_000;
/// Delay until the operator detects a lost disk.
const DETECTION_DELAY_US: Range<Micros> = 10_000..500_000;
/// Milliseconds after which a silent decommissioning node is no longer awaited.
const SILENT_MS: u64 = 250;
/// The same limit for a node that still had data to hand off.
const HANDOFF_MS: u64 = 300;

/// The operator's membership state.
#[derive(Debug, Default)]
pub(crate) struct Members {
    /// Pending membership commands.
    pub(crate) wishes: VecDeque<Command>,
    /// Drives the automatic steps in runs without voters.
    pub(crate) controller: Controller,
    /// The member whose disk is lost, until it is removed.
    pub(crate) lost: Option<NodeId>,
    /// An earlier snapshot of one node's disk, if there is one.
    pub(crate) copy: Option<DiskCopy>,
    /// How many more times the partitions may be split.
    pub(crate) cuts: u32,
    /// Maximum number of concurrent moves.
    pub(crate) moves: usize,
    pub(crate) looks: u32,
    /// Members that were removed before they had handed off all their data.
    pub(crate) forgiven: Vec<NodeId>,
}

/// A membership command.
#[derive(Clone, Debug)]
pub(crate) enum Command {
    Join {
        server: usize,
        replaces: Option<NodeId>,
    },
    Leave(NodeId),
    CancelLeave(NodeId),
    /// Accepts the loss of the data that only this member held.
    AcceptLoss(NodeId),
    Set(NodeId, u32),
    /// It is tried once.
    Bucket(BucketCommand),
}

/// A new controller with the simulator's timeouts.
pub(crate) fn controller() -> Controller {
    let mut controller = Controller::default();
    (controller.silent_ms, controller.handing_ms) = (SILENT_MS, HANDOFF_MS);
    controller
}

impl World {
    pub(crate) fn begin_members(&mut self) {
        if self.scenario.elastic {
            let rng = &mut self.operator.rng;
            self.operator.members.cuts = *[0, 0, 1, 2].choose(rng).expect("not empty");
            let moves = *[1, 3, 16].choose(rng).expect("not empty");
            self.operator.members.moves = self.scenario.regions * moves;
            self.operator.members.controller = controller();
            self.schedule(1_000, Event::MembersTurn);
        }
    }

    /// Active members of the newest view that have their data and are not about to leave.
    fn staying(&self) -> Vec<NodeId> {
        let view = &self.operator.view;
        let wishes = &self.operator.members.wishes;
        let leaves = |id: NodeId| {
            let leave =
                |command: &Command| matches!(command, Command::Leave(other) if *other == id);
            wishes.iter().any(leave)
        };
        let stays = |member: &&Member| {
            let there = !self.has_lost_its_disk(member.id);
            member.state == MemberState::Active && there && !leaves(member.id)
        };
        view.members.iter().filter(stays).map(|m| m.id).collect()
    }

    /// Staying members whose region has more of them than the preference list length.
    fn spare(&self) -> Vec<NodeId> {
        let staying = self.staying();
        let region = |id: &NodeId| self.server_of(*id) % self.scenario.regions;
        let is_spare = |id: &NodeId| {
            let here = staying.iter().filter(|other| region(other) == region(id));
            here.count() > self.scenario.list_length
        };
        staying.iter().copied().filter(is_spare).collect()
    }

    /// Starts an additional node.
    pub(crate) fn arrive(&mut self) {
        self.start_server(None);
    }

    /// Starts a node with an empty disk and the view of a running node.
    fn start_server(&mut self, replaces: Option<NodeId>) {
        let up: Vec<_> = self.servers.iter().collect();
        let up: Vec<_> = up.into_iter().filter(|at| at.state == State::Up).collect();
        let by = up.choose(&mut self.operator.rng);
        let most = SERVERS_MAX[self.scenario.regions - 1];
        let (Some(by), true) = (by, self.servers.len() < most) else {
            return;
        };
        let view = Arc::clone(&by.view);
        let earlier = by.part.as_ref().map(|part| part.earlier(&by.store, &view));
        let server = self.servers.len();
        let id = self.scenario.member(server).id;
        let skew = self.scenario.server_skew_ms_max;
        let skew_ms = self.operator.rng.random_range(-skew..=skew);
        let named = (id, Incarnation(self.rng.random()));
        let fault = self.options.fault;
        let mut born = Server::new(named, Arc::clone(&view), skew_ms, fault);
        born.store = self.scenario.empty_store();
        born.fingerprints.set_sizing(self.scenario.sizing(id));
        if self.scenario.decides_views {
            let first = View::clone(&view);
            let written = born.store.write(earlier.unwrap_or_default());
            written.expect("a store in memory does not fail");
            born.part = Some(Part::new(&born.store, id, first, fault));
        }
        self.servers.push(born);
        self.begin_marks(server);
        self.start_background(server);
        if self.scenario.decides_views {
            self.open_log(server);
        } else {
            let epoch = self.operator.view.epoch;
            self.schedule(1_000, Event::ViewInstalls { server, epoch });
        }
        let command = Command::Join { server, replaces };
        self.operator.members.wishes.push_back(command);
        self.log(|| format!("s{server} joins, replacing {replaces:?}"));
    }

    /// Decommissions a spare member.
    pub(crate) fn depart(&mut self) {
        let spare = self.spare();
        let one = spare.choose(&mut self.operator.rng);
        let wishes = &mut self.operator.members.wishes;
        wishes.extend(one.map(|id| Command::Leave(*id)));
    }

    /// Cancels a decommission that is in progress.
    pub(crate) fn cancel_departure(&mut self) {
        let members = self.operator.view.members.iter();
        let leaving = members.filter(|member| member.state == MemberState::Leaving);
        let one = leaving
            .choose(&mut self.operator.rng)
            .map(|member| member.id);
        let wishes = &mut self.operator.members.wishes;
        wishes.extend(one.map(Command::CancelLeave));
    }

    /// Whether a node is gone for ever, or has returned with an old disk.
    pub(crate) fn has_lost_its_disk(&self, id: NodeId) -> bool {
        let at = &self.servers[self.server_of(id)];
        at.state == State::Perished || at.known.is_old
    }

    /// Changes a member's capacity.
    pub(crate) fn set_capacity(&mut self) {
        let staying = self.staying();
        let rng = &mut self.operator.rng;
        let capacity = rng.random_range(1..=3);
        let one = staying.choose(rng);
        let wishes = &mut self.operator.members.wishes;
        wishes.extend(one.map(|id| Command::Set(*id, capacity)));
    }

    /// Whether a member's disk is lost, or was replaced by an old copy.
    pub(crate) fn has_lost_a_disk(&self) -> bool {
        let view = &self.operator.view;
        let lost = self.operator.members.lost;
        let is_lost = lost.is_some_and(|id| view.member(id).is_some());
        let is_old = self.servers.iter().any(|at| at.known.is_old);
        is_lost || is_old
    }

    /// Whether a disk may be lost now. Only one is lost at a time.
    pub(crate) fn may_lose_a_disk(&self) -> bool {
        let view = &self.operator.view;
        // After the loss of the only voter, no epoch could be decided again.
        let decides = !self.scenario.decides_views || view.tip.keepers.len() > 1;
        !self.quiet
            && !self.has_lost_a_disk()
            && !self.is_any_torn()
            && decides
            && !self.is_any_log_torn()
    }

    /// Whether enough other nodes remain to replace this one.
    pub(crate) fn is_replaceable(&self, id: NodeId) -> bool {
        self.spare().contains(&id) || !self.staying().contains(&id)
    }

    /// Permanently fails a node together with its disk.
    pub(crate) fn lose_disk(&mut self) {
        if !self.may_lose_a_disk() {
            return;
        }
        let view = Arc::clone(&self.operator.view);
        let there = self.servers.iter().filter(|at| at.state != State::Perished);
        let there: Vec<_> = there.map(|at| at.replica.node).collect();
        let copying: Vec<_> = there
            .iter()
            .filter(|id| is_gaining_a_partition(&view, **id))
            .collect();
        let rng = &mut self.operator.rng;
        let id = match copying.choose(rng).filter(|_| rng.random_bool(0.4)) {
            Some(id) => Some(**id),
            None => there.choose(rng).copied(),
        };
        let Some(id) = id.filter(|id| self.is_replaceable(*id)) else {
            return;
        };
        let server = self.server_of(id);
        if is_gaining_a_partition(&view, id) {
            self.coverage.hit("members", "disk_lost_while_copying");
        }
        self.log(|| format!("s{server} loses its disk"));
        self.coverage.hit("members", "disk_lost");
        self.crash(server);
        if self.options.fault.returns_empty() {
            self.servers[server].store = self.scenario.empty_store();
            return;
        }
        if self.empty_disk(server) {
            // The node restarts and is rejected.
            self.forgive(server)
        } else {
            self.lose(server)
        }
    }

    /// Marks a node and its data as permanently lost.
    pub(crate) fn lose(&mut self, server: usize) {
        let id = self.servers[server].replica.node;
        self.operator.members.lost = Some(id);
        if self.scenario.decides_views && self.operator.view.tip.keepers.contains(&id) {
            self.coverage.hit("members", "voter_lost");
        }
        self.servers[server].go_down(State::Perished);
        self.forgive(server);
        let seen_us = self.operator.rng.random_range(DETECTION_DELAY_US);
        self.schedule(seen_us, Event::Replace { server });
    }

    /// Relaxes the oracles for the data that was on a lost disk.
    fn forgive(&mut self, server: usize) {
        // Where writes are not durable before they are acknowledged, it counts as a crash.
        self.oracle.lost_unsynced(false);
        self.oracle.promises_end();
        self.carried.forgive(Some(server));
    }

    /// Handles a detected disk loss: usually starts a replacement, and decommissions the lost node.
    pub(crate) fn replace(&mut self, server: usize) {
        let lost = self.servers[server].replica.node;
        if self.operator.rng.random_bool(0.8) {
            self.start_server(Some(lost));
        }
        self.operator.members.wishes.push_back(Command::Leave(lost));
    }

    /// Applies the next command or automatic step to the newest view.
    pub(crate) fn members_turn(&mut self) {
        let delay_us = self.operator.rng.random_range(TURN_US);
        self.schedule(delay_us, Event::MembersTurn);
        self.size_disks();
        if self.scenario.decides_views {
            return self.run_controllers();
        }
        if !self.may_follow() {
            return;
        }
        let view = Arc::clone(&self.operator.view);
        let change = ChangeId(u128::from(self.next_number()).to_be_bytes());
        let controller = &self.operator.members.controller;
        // Planning is slow, and for most of a run there is nothing to plan.
        let is_done = controller.is_done_with(&view) && !self.may_cut(&view);
        if self.operator.members.wishes.is_empty() && is_done {
            return;
        }
        let Some(record) = self.record_after(None, &view, change) else {
            return self.record_idle(&view);
        };
        let next = metadata::apply(&view, &record);
        let next = next.expect("a record that was made for this view");
        self.log(|| {
            format!(
                "epoch {}: {:?} {:?} {:?}",
                next.epoch, record.members, record.lists, record.buckets
            )
        });
        self.record_members(&view, &record);
        self.record_lists(&view, &record);
        self.propagate_view("planned", next);
    }

    /// Called when a view has no next step. If nothing is in progress, the controller goes idle.
    fn record_idle(&mut self, view: &View) {
        let is_active = |member: &Member| member.state == MemberState::Active;
        if view.table.joint.is_empty() && view.members.iter().all(is_active) {
            // The simulator draws the time of the next check at random.
            let controller = &mut self.operator.members.controller;
            controller.handle_end(view, false, 0);
        }
    }

    pub(crate) fn record_after(
        &mut self,
        voter: Option<usize>,
        view: &Arc<View>,
        change: ChangeId,
    ) -> Option<EpochRecord> {
        let wishes = !self.operator.members.wishes.is_empty();
        if wishes && self.operator.rng.random_bool(0.5) {
            let wished = self.next_command_record(view, change);
            if wished.is_some() {
                return wished;
            }
        }
        self.following(voter, view, change)
    }

    /// The epoch record for the next pending command, if that command can be applied.
    fn next_command_record(&mut self, view: &View, change: ChangeId) -> Option<EpochRecord> {
        let command = self.operator.members.wishes.pop_front()?;
        let absent = self.absent(view);
        let made = match command.clone() {
            Command::Join { server, .. } if self.servers[server].state == State::Perished => {
                return None;
            }
            Command::Join { server, replaces } => {
                let replaces = replaces.filter(|id| view.member(*id).is_some());
                let mut joins = self.scenario.member(server);
                if let Some(before) = replaces.and_then(|id| view.member(id)) {
                    joins.address.clone_from(&before.address);
                    self.coverage.hit("members", "replaced");
                }
                metadata::propose_join(view, change, &joins, replaces)
            }
            Command::Bucket(command) => return metadata::propose(view, change, &command).ok(),
            Command::Leave(id) => {
                let leave = MemberCommand::Leave(LeaveMember { id });
                metadata::propose_member(view, change, &leave, &absent)
            }
            Command::CancelLeave(id) if self.has_lost_its_disk(id) => return None,
            Command::CancelLeave(id) => {
                let cancel = MemberCommand::CancelLeave(LeaveMember { id });
                metadata::propose_member(view, change, &cancel, &absent)
            }
            Command::AcceptLoss(id) => {
                let lost = MemberCommand::AcceptLoss(LeaveMember { id });
                metadata::propose_member(view, change, &lost, &absent)
            }
            Command::Set(id, capacity) => {
                let set = MemberCommand::Set(SetMember {
                    id,
                    address: None,
                    capacity: Some(capacity),
                    zone: None,
                });
                metadata::propose_member(view, change, &set, &absent)
            }
        };
        match made {
            Ok(record) => {
                if self.scenario.decides_views {
                    // The proposal may not be decided, so the command stays queued until it is.
                    self.operator.members.wishes.push_back(command);
                }
                Some(record)
            }
            // The command has already taken effect, or its member is gone.
            Err(Rejection::Conflict(_)) => None,
            // No reachable node could replace the member as a voter, so the command is retried.
            Err(Rejection::Invalid(_)) => {
                self.coverage.hit("members", "command_retried");
                self.operator.members.wishes.push_back(command);
                None
            }
        }
    }

    /// Records coverage when data is streamed to a node.
    pub(crate) fn record_copied(&mut self, server: usize) {
        let first = self.scenario.nodes * self.scenario.regions;
        if server >= first && self.scenario.elastic {
            self.coverage.hit("members", "joining_node_streamed");
        }
    }

    /// Records coverage when a node crashes.
    pub(crate) fn record_crash(&mut self) {
        if self.scenario.elastic && !self.operator.view.table.joint.is_empty() {
            self.coverage.hit("members", "crash_while_moving");
        }
    }

    /// Records coverage when a client starts with this view.
    pub(crate) fn record_old_client(&mut self, view: &View) {
        if view.epoch + MANY <= self.operator.view.epoch {
            self.coverage.hit("view", "client_far_behind");
        }
        let newest = self.operator.view.members.iter();
        if newest
            .clone()
            .any(|member| view.member(member.id).is_none())
        {
            self.coverage.hit("members", "client_from_before_a_join");
        }
    }

    /// Records coverage when a client sends a request to an unreachable node.
    pub(crate) fn record_unreachable(&mut self, server: usize) {
        let id = self.servers[server].replica.node;
        if self.operator.view.member(id).is_none() {
            self.coverage.hit("members", "asked_removed_node");
        }
    }

    pub(crate) fn log(&mut self, text: impl FnOnce() -> String) {
        let now_us = self.now_us;
        self.trace.line(now_us, text);
    }
}

/// Whether a member is a new replica of a moving partition.
fn is_gaining_a_partition(view: &View, id: NodeId) -> bool {
    let Some(place) = view.place(id) else {
        return false;
    };
    let comes = |joint: &Joint| {
        let table = view.table.regions.iter().find(|t| t.region == joint.region);
        let mut replicas = table.into_iter().flat_map(|t| t.list(joint.partition));
        let to_own = joint.next.iter().any(|replica| *replica as usize == place);
        to_own && !replicas.any(|replica| replica == place)
    };
    view.table.joint.iter().any(comes)
}
