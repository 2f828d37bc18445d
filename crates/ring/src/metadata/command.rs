//! Turns a bucket or membership command into an epoch record on top of a view, if it still applies.

use super::{ApplyError, apply, buckets, features, regions, voters};
use annulet_protocol::auto_remove::{AutoRemoveChange, Removal, Removals};
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::members::{LeaveMember, MemberCommand, SetListLength, SetMember};
use annulet_protocol::metadata::{
    BucketChange, BucketCommand, EpochRecord, MemberChange, MemberSettings,
};
use annulet_protocol::regions::AllowedRegions;
use annulet_protocol::view::{Member, MemberState, View};
use std::collections::BTreeSet;

/// Why a command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The change was already made, or the command assumes a different state.
    #[error("{0}")]
    Conflict(String),
    /// The command breaks a rule.
    #[error("{0}")]
    Invalid(String),
}

/// The record that applies a bucket command to a view. The voters are unchanged.
///
/// # Errors
/// [`Rejection`].
pub fn propose(
    view: &View,
    change: ChangeId,
    command: &BucketCommand,
) -> Result<EpochRecord, Rejection> {
    check(
        view,
        EpochRecord {
            buckets: buckets::changes(view, command)?,
            ..after(view, change)
        },
    )
}

/// The record that applies a membership or cluster command to a view. A decommissioned voter is
/// replaced. None of the unreachable nodes in `lost`, sorted by id, becomes a voter.
///
/// # Errors
/// [`Rejection`].
pub fn propose_member(
    view: &View,
    change: ChangeId,
    command: &MemberCommand,
    lost: &[NodeId],
) -> Result<EpochRecord, Rejection> {
    with_voters(
        view,
        member_record(view, after(view, change), command)?,
        lost,
    )
}

/// The record that decommissions dead nodes, each given with the length of its silence in
/// milliseconds. None of the `unreachable` nodes, sorted by id, becomes a voter. `at_ms` is the
/// time to display.
///
/// # Errors
/// [`Rejection`].
pub fn propose_removals(
    view: &View,
    change: ChangeId,
    dead: &[(NodeId, u64)],
    unreachable: &[NodeId],
    at_ms: u64,
) -> Result<EpochRecord, Rejection> {
    let mut record = after(view, change);
    let mut nodes = Vec::new();
    for &(id, silent_ms) in dead {
        record = member_record(view, record, &MemberCommand::Leave(LeaveMember { id }))?;
        let mut removal = Removal::default();
        (removal.node, removal.silent_ms, removal.at_ms) = (id, silent_ms, at_ms);
        removal.address = view.member(id).map_or("", |one| &one.address).to_owned();
        nodes.push(removal);
    }
    let record = with_auto_remove(record, AutoRemoveChange::Removed(Removals { nodes }));
    with_voters(view, record, unreachable)
}

/// Replaces the voters that a record decommissions, and checks the record.
fn with_voters(
    view: &View,
    record: EpochRecord,
    lost: &[NodeId],
) -> Result<EpochRecord, Rejection> {
    let mut members = view.members.clone();
    for change in &record.members {
        if let MemberChange::Set(MemberSettings { id, state, .. }) = change {
            members
                .iter_mut()
                .filter(|member| member.id == *id)
                .for_each(|member| member.state = *state);
        }
    }
    // Change the voters only if one of them is affected. Reconciliation adds more later.
    let is_active = |voter: &NodeId| {
        let active = |member: &Member| member.id == *voter && member.state == MemberState::Active;
        members.iter().any(active)
    };
    let voters = if view.tip.keepers.iter().all(is_active) {
        view.tip.keepers.clone()
    } else {
        voters::follow(&members, &view.tip.keepers, lost)
    };
    check(
        view,
        EpochRecord {
            voters: voters::if_others(&voters, view),
            ..record
        },
    )
}

/// The record that admits a node. The node may reuse the address of the member that it replaces
/// (see [`taken_by`]).
///
/// # Errors
/// [`Rejection`].
pub fn propose_join(
    view: &View,
    change: ChangeId,
    member: &Member,
    replaces: Option<NodeId>,
) -> Result<EpochRecord, Rejection> {
    if let Some(id) = replaces.filter(|id| view.member(*id).is_none()) {
        return Err(Rejection::Conflict(format!(
            "node {id} is not a member of the cluster"
        )));
    }
    check(
        view,
        EpochRecord {
            members: vec![joined(view, member, replaces)?],
            feature_level: features::stated_by_join(view),
            ..after(view, change)
        },
    )
}

/// The member whose address conflicts with a joining node's. The replaced member does not conflict,
/// nor do decommissioning members that had the address before it: they are no longer reachable
/// there.
pub fn taken_by<'a>(
    view: &'a View,
    newcomer: &Member,
    replaces: Option<NodeId>,
) -> Option<&'a Member> {
    let is_there = |member: &&Member| member.address == newcomer.address;
    let mut there = view.members.iter().filter(is_there);
    let is_replaced = |member: &Member| Some(member.id) == replaces;
    let takes_over = there.clone().any(is_replaced);
    there.find(|member| !(is_replaced(member) || takes_over && member.state.is_to_go()))
}

/// The record that activates joining nodes that have the view, so that they get their share. `None`
/// if none of them is still joining.
#[must_use]
pub fn activate(view: &View, change: ChangeId, ready: &[NodeId]) -> Option<EpochRecord> {
    let joining = |member: &&Member| member.state == MemberState::Joining;
    let joining = view.members.iter().filter(joining);
    let ready = joining.filter(|member| ready.contains(&member.id));
    let active = |member: &Member| {
        let state = MemberState::Active;
        MemberChange::Set(settings(member, state))
    };
    let members: Vec<_> = ready
        .map(active)
        .take(annulet_protocol::limits::MEMBER_CHANGES_MAX)
        .collect();
    // They become voters only in a later record, once they can be asked to vote.
    (!members.is_empty()).then(|| EpochRecord {
        members,
        ..after(view, change)
    })
}

pub(crate) fn after(view: &View, change: ChangeId) -> EpochRecord {
    EpochRecord {
        generation: view.tip.generation,
        number: view.epoch.saturating_add(1),
        before: view.tip.hash,
        change,
        ..EpochRecord::default()
    }
}

fn check(view: &View, record: EpochRecord) -> Result<EpochRecord, Rejection> {
    match apply(view, &record) {
        Ok(_) => Ok(record),
        Err(ApplyError::Unsound { why, .. }) => Err(Rejection::Invalid(why)),
        Err(error) => Err(Rejection::Invalid(error.to_string())),
    }
}

fn settings(member: &Member, state: MemberState) -> MemberSettings {
    MemberSettings {
        id: member.id,
        address: member.address.clone(),
        capacity: member.capacity,
        zone: member.zone.clone(),
        state,
    }
}

fn changed_settings(member: &Member, set: &SetMember) -> MemberSettings {
    let settings = settings(member, member.state);
    MemberSettings {
        address: set.address.clone().unwrap_or(settings.address),
        capacity: set.capacity.unwrap_or(settings.capacity),
        zone: set.zone.clone().unwrap_or(settings.zone),
        ..settings
    }
}

/// Adds a command's change to a record.
fn member_record(
    view: &View,
    mut record: EpochRecord,
    command: &MemberCommand,
) -> Result<EpochRecord, Rejection> {
    let known = |id: NodeId| {
        let member = view.member(id);
        member
            .ok_or_else(|| Rejection::Conflict(format!("node {id} is not a member of the cluster")))
    };
    let change = match command {
        MemberCommand::Join(member) => return propose_join(view, record.change, member, None),
        MemberCommand::Set(set) => MemberChange::Set(changed_settings(known(set.id)?, set)),
        MemberCommand::Leave(LeaveMember { id }) => {
            let member = known(*id)?;
            if member.state.is_to_go() {
                return Err(Rejection::Conflict(format!(
                    "node {id} is already being decommissioned"
                )));
            }
            check_left(view, *id, regions::check_homes)?;
            MemberChange::Set(settings(member, MemberState::Leaving))
        }
        MemberCommand::CancelLeave(LeaveMember { id }) => kept(view, known(*id)?)?,
        MemberCommand::AcceptLoss(LeaveMember { id }) => {
            let member = known(*id)?;
            if member.state == MemberState::Lost {
                return Err(Rejection::Conflict(format!(
                    "node {id} is already marked as lost"
                )));
            }
            check_left(view, *id, regions::check_destinations)?;
            MemberChange::Set(settings(member, MemberState::Lost))
        }
        MemberCommand::ListLength(SetListLength { length }) => {
            record.list_length = Some(*length);
            return Ok(record);
        }
        MemberCommand::Revoke(revoke) => {
            let revoke = Some(Box::new(revoke.clone()));
            return Ok(EpochRecord { revoke, ..record });
        }
        MemberCommand::AutoRemove(set) => {
            return Ok(with_auto_remove(record, AutoRemoveChange::Set(*set)));
        }
        MemberCommand::Maintenance(set) => {
            known(set.id)?;
            return Ok(with_auto_remove(
                record,
                AutoRemoveChange::Maintenance(*set),
            ));
        }
        MemberCommand::AllowRegions(allowed) => {
            let regions = regions::allowed(view, &allowed.regions)?;
            record.allowed_regions = Some(Box::new(AllowedRegions { regions }));
            return Ok(record);
        }
        MemberCommand::EraseDeleted(erase) => {
            record.buckets.push(BucketChange::EraseDeleted(*erase));
            return Ok(record);
        }
        MemberCommand::Unknown => return Err(unknown()),
    };
    record.members.push(change);
    Ok(record)
}

/// The change that makes a decommissioning member active again.
fn kept(view: &View, member: &Member) -> Result<MemberChange, Rejection> {
    let Member { id, address, .. } = member;
    let mut members = view.members.iter();
    let other = members.find(|other| other.address == *address && other.id != *id);
    let why = match (member.state, other) {
        (MemberState::Leaving, None) => {
            return Ok(MemberChange::Set(settings(member, MemberState::Active)));
        }
        (MemberState::Leaving, Some(other)) => {
            format!("node {} has its address {address}", other.id)
        }
        (MemberState::Lost, _) => "its loss was accepted".into(),
        (MemberState::Joining | MemberState::Active, _) => "it is not leaving".into(),
    };
    Err(Rejection::Conflict(format!(
        "cannot cancel the decommission of node {id}: {why}"
    )))
}

fn with_auto_remove(record: EpochRecord, change: AutoRemoveChange) -> EpochRecord {
    EpochRecord {
        auto_remove: Some(Box::new(change)),
        ..record
    }
}

/// Checks that every bucket has a node left without this one. `check` judges the regions that keep
/// nodes.
fn check_left(
    view: &View,
    id: NodeId,
    check: fn(&View, &BTreeSet<&str>) -> Result<(), String>,
) -> Result<(), Rejection> {
    let stays = |other: &&Member| other.id != id && other.state == MemberState::Active;
    let staying = view.members.iter().filter(stays);
    let staying: BTreeSet<_> = staying.map(|other| other.region.as_str()).collect();
    let checked = if staying.is_empty() {
        Err("no node would be left to hold data".into())
    } else {
        check(view, &staying)
    };
    checked.map_err(|why| Rejection::Invalid(format!("cannot remove node {id}: {why}")))
}

fn joined(
    view: &View,
    member: &Member,
    replaces: Option<NodeId>,
) -> Result<MemberChange, Rejection> {
    let conflict = |why: String| Err(Rejection::Conflict(why));
    if view.member(member.id).is_some() {
        return conflict(format!(
            "node {} is already a member of the cluster",
            member.id
        ));
    }
    if let Some(Member { id, address, .. }) = taken_by(view, member, replaces) {
        return conflict(format!("node {id} already has the address {address}"));
    }
    regions::check_join(view, &member.region).map_err(Rejection::Invalid)?;
    Ok(MemberChange::Joined(Member {
        state: MemberState::Joining,
        ..member.clone()
    }))
}

pub(super) fn unknown() -> Rejection {
    Rejection::Invalid("this node's version does not support the change".into())
}
