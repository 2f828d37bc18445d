//! Membership changes during a run: the proposals other than bucket changes, and new nodes.

use super::{Server, State, World, member};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::members::{LeaveMember, MemberCommand};
use annulet_protocol::metadata::{BucketCommand, EpochRecord};
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::storage::memory::MemoryStore;
use annulet_ring::metadata::{self, Relation};
use annulet_ring::placement::planner::Limits;
use annulet_ring::rebalance::reconcile::{self, Missing};
use rand::RngExt;

/// The maximum number of nodes in a run, including those that have left.
const SERVERS_MAX: usize = 9;
const LIMITS: Limits = Limits {
    total: 4,
    arriving: 2,
    giving: 2,
};

impl World {
    /// The record that a node proposes to follow its view, or `None` if it has nothing to propose.
    pub(super) fn next_record(
        &mut self,
        at: usize,
        view: &View,
        number: u64,
    ) -> Option<EpochRecord> {
        let change = ChangeId(u128::from(number).to_be_bytes());
        let node = self.servers[at].node;
        if view.member(node).is_none() {
            let joins = Member {
                state: MemberState::Joining,
                ..member(node.0)
            };
            return metadata::propose_join(view, change, &joins, None).ok();
        }
        match self.rng.random_range(0..6) {
            1 if self.members && view.members.len() > 2 => self.leaves(view, change),
            2.. if self.members => self.follows(view, change),
            _ => {
                let command = BucketCommand::Create(Bucket::new(0, &format!("b{number}")).into());
                metadata::propose(view, change, &command).ok()
            }
        }
    }

    /// Proposes to decommission a random member.
    fn leaves(&mut self, view: &View, change: ChangeId) -> Option<EpochRecord> {
        let at = self.rng.random_range(0..view.members.len());
        let leave = LeaveMember {
            id: view.members[at].id,
        };
        let absent = self.absent(view);
        let command = MemberCommand::Leave(leave);
        metadata::propose_member(view, change, &command, &absent).ok()
    }

    /// The controller's next step. Copies finish immediately, because no node holds data.
    fn follows(&mut self, view: &View, change: ChangeId) -> Option<EpochRecord> {
        let holds = |member: &&Member| {
            let server = &self.servers[Self::place(member.id)];
            let known = matches!(
                server.relation(view.point()),
                Relation::Same | Relation::Behind
            );
            server.state == State::Up && known
        };
        let ready: Vec<_> = view.members.iter().filter(holds).map(|m| m.id).collect();
        if let Some(record) = metadata::activate(view, change, &ready) {
            return Some(record);
        }
        let done: Vec<_> = view.table.joint.iter().map(|j| j.partition).collect();
        let handed = reconcile::emptied(view);
        let absent = self.absent(view);
        let missing = Missing {
            lost: &absent,
            silent: &absent,
            absent: &absent,
            ..Missing::default()
        };
        reconcile::follow(view, change, (&done, &handed), missing, LIMITS).unwrap_or(None)
    }

    /// The members that seem absent: all that are down, and occasionally one that is up.
    fn absent(&mut self, view: &View) -> Vec<NodeId> {
        let mut absent: Vec<_> = view.members.iter().map(|member| member.id).collect();
        let rng = &mut self.rng;
        absent.retain(|node| {
            self.servers[Self::place(*node)].state != State::Up || rng.random_ratio(1, 8)
        });
        absent
    }

    /// Starts a new node with the view of node `by`.
    pub(super) fn start_new_node(&mut self, by: usize) {
        let full = self.servers.len() >= SERVERS_MAX;
        if full || !self.members || self.servers[by].state != State::Up {
            return;
        }
        let view = View::clone(self.servers[by].log.view());
        let node = NodeId(self.servers.len() as u64 + 1);
        let store = MemoryStore::default();
        let log = self.open(&store, node, Some(view));
        self.seen.came += 1;
        self.servers.push(Server {
            node,
            store,
            log,
            state: State::Up,
            was_member: false,
            voters: self.servers[by].log.view().tip.keepers.clone(),
            acted: Vec::new(),
        });
    }

    /// A former member leaves once it serves under a view without it.
    pub(super) fn may_leave(&mut self, at: usize, view: &View) {
        let server = &mut self.servers[at];
        let is_member = view.member(server.node).is_some();
        if server.was_member && !is_member {
            server.state = State::Left;
            self.seen.left += 1;
            self.drop_procedures(at);
        } else {
            server.was_member |= is_member;
        }
    }

    /// A decommissioning node leaves although too few nodes may hold that epoch. It may have been
    /// the voter that decided it.
    pub(super) fn leave_early(&mut self, at: usize) {
        let server = &mut self.servers[at];
        let member = server.log.newest_view().member(server.node);
        if member.is_some_and(|member| member.state == MemberState::Leaving) {
            server.state = State::Left;
            self.drop_procedures(at);
        }
    }

    /// Checks that an epoch can be decided if no node was lost and all nodes are up again.
    pub(super) fn check_liveness(&mut self) {
        if self.recovers || self.broken.is_some() {
            return;
        }
        let settled = self.seen.settled;
        for _ in 0..20 {
            for at in 0..self.servers.len() {
                self.propose(at);
                self.deliver_all();
                if self.seen.settled > settled || self.broken.is_some() {
                    return;
                }
                for from in 0..self.servers.len() {
                    self.hear(at, from);
                }
            }
        }
        let voters = |server: &Server| server.log.newest_view().tip.keepers.clone();
        let states = self.servers.iter().map(|server| {
            let newest = server.log.newest().number;
            format!(
                "{} {:?} {newest} {:?}",
                server.node,
                server.state,
                voters(server)
            )
        });
        let states: Vec<_> = states.collect();
        self.fail(format!("stuck: nothing can be decided: {states:?}"));
    }
}
