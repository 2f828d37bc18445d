//! Membership and preference list changes, made through epochs that the metadata voters decide. The
//! leading voter proposes the next automatic step for its view, and the operator's commands.

use super::members::Command;
use super::metadata::Part;
use super::server::State;
use super::world::{World, member};
use annulet_protocol::ids::ChangeId;
use annulet_protocol::metadata::{EpochRecord, MemberChange};
use annulet_protocol::view::{MemberState, View};
use annulet_ring::metadata;
use annulet_ring::rebalance::controller::{self, Controller};
use std::sync::Arc;

impl Command {
    /// Whether the view already reflects this command.
    fn is_granted(&self, view: &View) -> bool {
        match self {
            Self::Join { server, .. } => view.member(member(*server, 1).id).is_some(),
            Self::Leave(id) => view.member(*id).is_none_or(|m| m.state.is_to_go()),
            Self::CancelLeave(id) => view
                .member(*id)
                .is_none_or(|m| m.state != MemberState::Leaving),
            Self::AcceptLoss(id) => view
                .member(*id)
                .is_none_or(|m| m.state == MemberState::Lost),
            Self::Set(id, capacity) => view.member(*id).is_none_or(|m| m.capacity == *capacity),
            Self::Bucket(_) => false,
        }
    }
}

impl World {
    /// The controller of a voter, or the operator's controller that stands in for all voters.
    pub(crate) fn controller(&mut self, voter: Option<usize>) -> &mut Controller {
        if let Some(server) = voter
            && let Some(part) = &mut self.servers[server].part
        {
            return &mut part.controller;
        }
        &mut self.operator.members.controller
    }

    /// Lets each node that considers itself the leading voter make a proposal. There may be
    /// several, because some have stale views.
    pub(crate) fn run_controllers(&mut self) {
        for server in 0..self.servers.len() {
            let at = &self.servers[server];
            let leads = controller::leads(&at.view, at.replica.node, |id| self.is_up(id));
            let at = &mut self.servers[server];
            if let Some(part) = &mut at.part {
                part.controller.handle_view(&at.view, leads);
            }
            if leads && self.may_propose(server) {
                self.propose_next(server);
            }
        }
    }

    fn may_propose(&self, server: usize) -> bool {
        let at = &self.servers[server];
        let idle = |part: &Part| part.begun && !part.recovers && part.attempt.is_none();
        at.state == State::Up
            && at.part.as_ref().is_some_and(idle)
            && !self.metadata_is_busy(server)
    }

    fn propose_next(&mut self, server: usize) {
        let view = Arc::clone(&self.servers[server].view);
        let is_done = self.controller(Some(server)).is_done_with(&view);
        if self.operator.members.wishes.is_empty() && is_done {
            return;
        }
        let change = ChangeId(u128::from(self.next_number()).to_be_bytes());
        let record = self.record_after(Some(server), &view, change);
        // The simulator draws the time of the next check at random.
        self.controller(Some(server))
            .handle_end(&view, record.is_some(), 0);
        if let Some(record) = record {
            self.begin_attempt(server, record.encode(), None);
        }
    }

    /// Installs the decided epochs on a node, in order.
    pub(crate) fn act_under(&mut self, server: usize, epoch: u64) {
        let at = &self.servers[server];
        let Some(part) = &at.part else { return };
        let deltas = part.log.deltas(&at.store, self.operator.view.point());
        let deltas = deltas.expect("metadata is never corrupted here");
        for record in deltas.records {
            let record = EpochRecord::decode(&record).expect("a record that was decided");
            self.know_epoch(&record);
        }
        self.view_installs(server, epoch);
    }

    /// Records an epoch that no node has installed before.
    fn know_epoch(&mut self, record: &EpochRecord) {
        let before = Arc::clone(&self.operator.view);
        let view = metadata::apply(&before, record).expect("a record that was decided");
        self.log(|| {
            let EpochRecord {
                members,
                lists,
                buckets,
                ..
            } = record;
            format!("epoch {}: {members:?} {lists:?} {buckets:?}", view.epoch)
        });
        self.record_members(&before, record);
        self.record_lists(&before, record);
        if !record.lists.is_empty() {
            self.coverage.hit("members", "moved_by_voters");
        }
        let view = Arc::new(view);
        self.know_view(&view);
        let lost = record.members.iter().filter_map(|change| match change {
            MemberChange::Joined(member) => Some(member.id),
            MemberChange::Set(set) => {
                let was = before.member(set.id).map(|member| member.state);
                (was == Some(MemberState::Leaving) && set.state == MemberState::Active)
                    .then_some(set.id)
            }
            _ => None,
        });
        let lost = lost.filter(|id| self.servers[self.server_of(*id)].state == State::Perished);
        // A node that lost its disk before its join, or the cancellation of its decommission, was
        // decided must be decommissioned.
        let lost: Vec<_> = lost.map(Command::Leave).collect();
        let wishes = &mut self.operator.members.wishes;
        wishes.retain(|command| !command.is_granted(&view));
        wishes.extend(lost);
        if record.generation > before.tip.generation {
            self.resume_after_recovery();
        }
    }
}
