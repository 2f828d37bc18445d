//! Joins a node that is not in a cluster file. The node proposes the epoch that admits it, later
//! proposes any change of its address, and decommissions the node that it replaces. It gets its
//! share of the data once the controller has seen that it has the view (see `reconcile`).
//!
//! A node in the cluster file is a member from the first epoch. It only announces its address, if a
//! peer has a different one for it.

use super::propose::{self, NotMade};
use super::{Ended, State, follow};
use crate::config::Config;
use crate::peers::{self, duplicate};
use crate::random;
use crate::storage::identity::Identity;
use crate::storage::wrap::Plain;
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::members::{LeaveMember, MemberCommand, SetMember};
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::hints::quarantine;
use annulet_ring::metadata::{self, Rejection};
use annulet_ring::rebalance::replacement;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The interval between checks of the view.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The delay before a failed change is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How this node becomes a member of the cluster.
#[derive(Clone, Debug)]
pub(crate) enum Membership {
    /// The cluster file lists it, with this address.
    Listed(String),
    /// It proposes its own admission.
    Joins(JoinRequest),
}

/// The settings with which a node asks to join.
#[derive(Clone, Debug)]
pub(crate) struct JoinRequest {
    member: Member,
    /// The id of the change that admits it, which is the same across restarts.
    change: ChangeId,
    replaces: Option<NodeId>,
    /// Whether it has `peers`, and so replaces any member at its address when it joins.
    takes_address: bool,
    /// See [`Identity::predecessor`].
    predecessor: Option<NodeId>,
    /// Whether it was a member in the view that was stored at startup.
    was_member: bool,
    /// The generation of that view. A later one shows a forced reconfiguration.
    generation: u64,
}

impl Membership {
    pub(crate) fn of(config: &Config, identity: &Identity, stored: &View) -> Self {
        if config.cluster.is_some() {
            return Self::Listed(config.advertised().to_owned());
        }
        let member = Member {
            id: identity.node,
            address: config.advertised().to_owned(),
            capacity: config.capacity,
            zone: config.zone.clone(),
            region: config.region.clone(),
            state: MemberState::Joining,
        };
        Self::Joins(JoinRequest {
            member,
            change: ChangeId(identity.incarnation.0),
            replaces: config.replace,
            takes_address: !config.peers.is_empty(),
            predecessor: identity.predecessor,
            was_member: stored.member(identity.node).is_some(),
            generation: stored.tip.generation,
        })
    }

    /// Whether the node is configured with `peers`.
    pub(crate) fn has_peers(&self) -> bool {
        matches!(self, Self::Joins(request) if request.takes_address)
    }

    /// The address in this node's configuration.
    pub(crate) fn address(&self) -> &str {
        match self {
            Self::Listed(address) => address,
            Self::Joins(request) => &request.member.address,
        }
    }

    /// The nodes that this node replaces, whether or not they are still members.
    pub(crate) fn replaced(&self) -> Vec<NodeId> {
        match self {
            Self::Listed(_) => Vec::new(),
            Self::Joins(request) => [request.predecessor, request.replaces]
                .into_iter()
                .flatten()
                .collect(),
        }
    }
}

impl JoinRequest {
    /// Why it must not take the place of the member at its address yet, if no operator asked for
    /// that. `silent` is the decommissioning members that do not answer.
    fn hold(&self, view: &View, silent: &[NodeId]) -> Option<(NodeId, replacement::Hold)> {
        let is_forced = view.tip.generation > self.generation;
        let old = self.replaced(view).filter(|_| !is_forced);
        let old = old.filter(|old| Some(*old) != self.replaces)?;
        replacement::hold(view, old, silent).map(|hold| (old, hold))
    }

    /// The member that its join names as replaced.
    fn replaced(&self, view: &View) -> Option<NodeId> {
        let there = predecessor(view, self.member.id, &self.member.address);
        there.filter(|_| self.takes_address).or(self.replaces)
    }
}

/// The member whose address a node takes by joining, preferably one that is not leaving yet.
pub(crate) fn predecessor(view: &View, node: NodeId, address: &str) -> Option<NodeId> {
    let there = view
        .members
        .iter()
        .filter(|member| member.address == address);
    let first = there.min_by_key(|member| member.state.is_to_go());
    first
        .map(|member| member.id)
        .filter(|_| view.member(node).is_none())
}

/// The next step towards this node's configured membership.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    Join,
    Move(SetMember),
    Replace(LeaveMember),
    /// The controller must activate this node first.
    Wait,
    Nothing,
}

/// The change that sets a member's address.
fn set_address(id: NodeId, address: &str) -> SetMember {
    SetMember {
        id,
        address: Some(address.to_owned()),
        ..SetMember::default()
    }
}

fn next(view: &View, request: &JoinRequest) -> Next {
    let Some(member) = view.member(request.member.id) else {
        // Only the recorded predecessor is remembered after the join, so any other member at this
        // address leaves first. There is one if a replacement lost its disk as well.
        let other = view.members.iter().find(|other| {
            let is_there = other.address == request.member.address && !other.state.is_to_go();
            request.takes_address && is_there && Some(other.id) != request.predecessor
        });
        return other.map_or(Next::Join, |other| {
            Next::Replace(LeaveMember { id: other.id })
        });
    };
    if member.address != request.member.address {
        return Next::Move(set_address(member.id, &request.member.address));
    }
    let replaced = request.predecessor.into_iter().chain(request.replaces);
    let mut replaced = replaced.filter_map(|id| view.member(id));
    match (member.state, replaced.find(|old| !old.state.is_to_go())) {
        (MemberState::Joining, _) => Next::Wait,
        (MemberState::Active, Some(old)) => Next::Replace(LeaveMember { id: old.id }),
        (MemberState::Active | MemberState::Leaving | MemberState::Lost, _) => Next::Nothing,
    }
}

/// Makes the cluster's record of this node match its configuration.
pub(super) async fn run(state: &Arc<State>) {
    match &state.membership {
        Membership::Listed(address) => announce_address(state, address).await,
        Membership::Joins(request) => {
            become_member(state, request).await;
            keep_address(state, request).await;
        }
    }
}

/// Keeps the address of a node from the cluster file up to date, until it is removed. Any change to
/// a member also sets its address, possibly from an older file. And nodes that joined later have no
/// file, so they miss a move that only the file records.
async fn announce_address(state: &Arc<State>, address: &str) {
    if state.view().member(state.node).is_none() {
        return has_left(state);
    }
    // The ordinal of the epoch in which the address was last announced.
    let mut announced = 0;
    loop {
        let is_known = match state.view().member(state.node) {
            Some(member) => {
                member.address == address && state.peers.sought_elsewhere() <= announced
            }
            None => return,
        };
        if !is_known {
            if duplicate::check(state).await.is_err() {
                return;
            }
            let set = set_address(state.node, address);
            match change(state, MemberCommand::Set(set)).await {
                Ok(()) => {
                    announced = state.view().ordinal();
                    tracing::info!(address, "announced this node's address to the cluster");
                }
                Err(NotMade::Failed) => return,
                Err(why) => tracing::warn!(
                    ?why,
                    address,
                    "the cluster has a different address for this node, and it cannot be updated \
                     yet"
                ),
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Stops this node if a copy of it registers another address, as one can that does not reach it.
async fn keep_address(state: &Arc<State>, request: &JoinRequest) {
    while let Some(own) = state.view().member(state.node).cloned() {
        if own.address != request.member.address && duplicate::check(state).await.is_err() {
            return;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Proposes changes until this node's membership matches its configuration.
async fn become_member(state: &Arc<State>, request: &JoinRequest) {
    let mut was_member = request.was_member;
    let mut hold_logged = None;
    loop {
        let view = state.view();
        let is_member = view.member(state.node).is_some();
        if was_member && !is_member {
            return has_left(state);
        }
        was_member |= is_member;
        let next = next(&view, request);
        let made = match &next {
            Next::Wait => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Next::Nothing => {
                warn_of_differences(&view, request);
                return;
            }
            Next::Join => match join(state, request).await {
                Ok(made) => made,
                Err((old, hold)) => {
                    if hold_logged.replace(hold.gone.clone()).as_ref() != Some(&hold.gone) {
                        warn_of_hold(old, &hold);
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            },
            Next::Move(_) if duplicate::check(state).await.is_err() => return,
            Next::Move(set) => change(state, MemberCommand::Set(set.clone())).await,
            Next::Replace(leave) => change(state, MemberCommand::Leave(*leave)).await,
        };
        match made {
            Ok(()) => {
                tracing::info!(?next, "membership change applied");
                if next == Next::Join && state.view().member(state.node).is_none() {
                    // The join was applied earlier and undone since, so retrying at once is
                    // useless.
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
            Err(NotMade::Failed) => return,
            Err(NotMade::Rejection(objection)) if next == Next::Join => {
                return refused(state, &objection, &view, request);
            }
            Err(NotMade::Rejection(objection)) => {
                tracing::warn!(%objection, ?next, "membership change rejected");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(NotMade::Unavailable { why, .. }) => {
                tracing::warn!(
                    why,
                    ?next,
                    "membership change could not be decided; if a majority of the metadata voters \
                     is permanently lost, run `annulet cluster recover`"
                );
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Proposes the join. The outer error is a replacement that must wait.
async fn join(
    state: &Arc<State>,
    request: &JoinRequest,
) -> Result<Result<(), NotMade>, (NodeId, replacement::Hold)> {
    let view = state.view();
    let mut silent = Vec::new();
    if request.replaced(&view).is_some() {
        let leaving = view.members.iter().filter(|one| one.state.is_to_go());
        silent.extend(leaving.map(|one| one.id));
        // No node sends new epochs to one that is not a member.
        for theirs in peers::heartbeats(state, [&silent[..], &view.tip.keepers].concat()).await {
            silent.retain(|node| *node != theirs.node);
            follow::heard(state, &theirs);
        }
    }
    // It is checked on the view that the join follows, so two replacements cannot both pass.
    let held = OnceLock::new();
    let own = |view: &View| {
        if let Some(hold) = request.hold(view, &silent) {
            return Err(Rejection::Conflict(held.get_or_init(|| hold).1.to_string()));
        }
        let replaced = request.replaced(view);
        metadata::propose_join(view, request.change, &request.member, replaced)
    };
    let made = propose::make(state, request.change, own).await.map(drop);
    match held.into_inner() {
        Some(hold) if made.is_err() => Err(hold),
        _ => Ok(made),
    }
}

fn warn_of_hold(old: NodeId, hold: &replacement::Hold) {
    tracing::warn!(
        "this node has no data, and waits before it replaces node {old}: {hold}. If its data \
         directory is the wrong one, restart it with the right one. If the data of node {old} is \
         lost and the rebuild cannot finish, restart it with `--replace {old}`"
    );
}

async fn change(state: &Arc<State>, command: MemberCommand) -> Result<(), NotMade> {
    let change = ChangeId(random::bytes().map_err(|_| NotMade::Failed)?);
    let absent = propose::absent(state, &state.view());
    let own = |view: &View| metadata::propose_member(view, change, &command, &absent);
    propose::make(state, change, own).await.map(drop)
}

/// Stops a node whose join was rejected.
fn refused(state: &State, objection: &Rejection, view: &View, request: &JoinRequest) {
    let why = format!("{objection}{}", advice(view, request));
    tracing::error!(why, "this node cannot join");
    end(state, Ended::Refused(why.clone()), why);
}

/// Advice for the operator about the member that has this node's address.
fn advice(view: &View, request: &JoinRequest) -> String {
    let there = metadata::taken_by(view, &request.member, request.replaces);
    let Some(Member { id, address, .. }) = there else {
        return String::new();
    };
    let replaced = request.replaces.and_then(|id| view.member(id));
    let to_do = if replaced.is_some_and(|member| member.address == *address) {
        // Two members were lost at this address, and this node replaces only one.
        format!("decommission it with `annulet node leave {id}`, then start this node again")
    } else {
        format!("start this node with `--replace {id}`")
    };
    format!("; if that node's data is lost or the node is being retired, {to_do}")
}

/// Stops a node that the cluster removed automatically, or without waiting for its data.
///
/// After an orderly decommission, the node runs until the operator stops it, because a supervisor
/// would restart it in a loop.
pub(super) async fn handle_removal(state: &Arc<State>) {
    let within = Arc::clone(state);
    let is_drained = move || quarantine::may_leave(&Plain(within.pipeline.engine()));
    let is_drained = matches!(tokio::task::spawn_blocking(is_drained).await, Ok(Ok(true)));
    let view = state.view();
    let is_automatic = view
        .auto_remove()
        .removals
        .iter()
        .any(|one| one.node == state.node);
    if !is_drained {
        tracing::error!(
            "this node was removed before it had handed over its data, so the cluster lacks any \
             write that only this node holds; its data directory is kept"
        );
    }
    if is_automatic || !is_drained {
        has_left(state);
    }
}

fn has_left(state: &State) {
    tracing::error!("this node has left the cluster");
    end(state, Ended::Left, "the node has left the cluster");
}

/// Stops a node whose store is healthy.
pub(crate) fn end(state: &State, ended: Ended, why: impl Into<String>) {
    let _ = state.metadata.ended.set(ended);
    state.pipeline.give_up(why.into());
}

/// Warns if the configuration differs from the member's settings, which it sets only at the join.
fn warn_of_differences(view: &View, request: &JoinRequest) {
    let Some(is) = view.member(request.member.id) else {
        return;
    };
    let wanted = &request.member;
    let place = |member: &Member| (member.capacity, member.zone.clone(), member.region.clone());
    if place(is) != place(wanted) {
        tracing::warn!(
            capacity = is.capacity,
            zone = is.zone,
            region = is.region,
            "this node's configuration differs from the logged settings, which it joined with and \
             which stay in effect; change capacity and zone with `annulet cluster apply`; to \
             change the region, join again with an empty data directory and `--replace`"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_file::{ClusterFile, MemberEntry};
    use annulet_protocol::ids::ClusterId;

    fn view() -> View {
        let members = (1..4).map(MemberEntry::plain).collect();
        let file = ClusterFile::new(ClusterId([1; 16]), "test", members);
        file.view().unwrap()
    }

    fn join_request(view: &View, id: u64) -> JoinRequest {
        JoinRequest {
            member: Member {
                id: NodeId(id),
                state: MemberState::Joining,
                ..view.members[0].clone()
            },
            change: ChangeId::default(),
            replaces: None,
            takes_address: false,
            predecessor: None,
            was_member: false,
            generation: 0,
        }
    }

    #[test]
    fn node_joins_replaces_and_relocates_until_the_view_matches_its_request() {
        let mut view = view();
        assert_eq!(next(&view, &join_request(&view, 9)), Next::Join);
        let mut join_request = join_request(&view, 1);
        assert_eq!(next(&view, &join_request), Next::Nothing);
        join_request.replaces = Some(NodeId(2));
        let leave = LeaveMember { id: NodeId(2) };
        assert_eq!(next(&view, &join_request), Next::Replace(leave));
        view.members[0].state = MemberState::Joining;
        assert_eq!(
            next(&view, &join_request),
            Next::Wait,
            "a joining node cannot replace another yet"
        );
        view.members[0].state = MemberState::Active;
        view.members[1].state = MemberState::Leaving;
        assert_eq!(next(&view, &join_request), Next::Nothing);
        join_request.member.address = "elsewhere:7400".into();
        let address = Some("elsewhere:7400".into());
        let moved = SetMember {
            id: NodeId(1),
            address,
            ..SetMember::default()
        };
        assert_eq!(next(&view, &join_request), Next::Move(moved));
    }

    #[test]
    fn a_node_with_peers_replaces_the_members_that_had_its_address() {
        let mut view = view();
        let mut join_request = join_request(&view, 9);
        join_request.takes_address = true;
        join_request.predecessor = predecessor(&view, NodeId(9), &join_request.member.address);
        let leave = |id| Next::Replace(LeaveMember { id: NodeId(id) });
        assert_eq!(next(&view, &join_request), Next::Join);
        assert_eq!(join_request.replaced(&view), Some(NodeId(1)));
        view.members[1].address = join_request.member.address.clone();
        assert_eq!(next(&view, &join_request), leave(2));
        view.members[1].state = MemberState::Leaving;
        assert_eq!(next(&view, &join_request), Next::Join);
        assert!(
            metadata::taken_by(&view, &join_request.member, join_request.replaced(&view)).is_none()
        );
        view.members[2].address = join_request.member.address.clone();
        join_request.member.id = NodeId(3);
        assert_eq!(next(&view, &join_request), leave(1));
    }

    #[test]
    fn a_member_that_moves_to_the_address_of_another_does_not_replace_it() {
        let mut view = view();
        let mut join_request = join_request(&view, 2);
        join_request.takes_address = true;
        view.members[1].address = join_request.member.address.clone();
        assert_eq!(
            predecessor(&view, NodeId(2), &join_request.member.address),
            None
        );
        assert_eq!(next(&view, &join_request), Next::Nothing);
    }

    #[test]
    fn advice_on_an_address_conflict_resolves_it() {
        let mut view = view();
        let mut join_request = join_request(&view, 9);
        let advised = advice(&view, &join_request);
        assert!(
            advised.ends_with("`--replace 0000000000000001`"),
            "{advised}"
        );
        // The second node replaced the first, and has been lost as well.
        view.members[1].address = join_request.member.address.clone();
        for (replaces, other) in [(0, 1), (1, 0)] {
            let mut view = view.clone();
            join_request.replaces = Some(view.members[replaces].id);
            let advised = advice(&view, &join_request);
            let leave = format!("`annulet node leave {}`", view.members[other].id);
            assert!(advised.contains(&leave), "{advised}");
            view.members[other].state = MemberState::Leaving;
            assert_eq!(advice(&view, &join_request), "", "no conflict remains");
        }
    }
}
