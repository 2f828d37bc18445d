//! Applies an epoch's membership changes.

use super::{erasures, moves};
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::{MemberChange, MemberGone, MemberSettings};
use annulet_protocol::placement::NOBODY;
use annulet_protocol::view::{Member, MemberState, View};
use std::cell::Cell;

/// Changes the members of a view, and renumbers the lists to match. The error names the broken
/// rule.
pub(super) fn change(view: &mut View, changes: &[MemberChange]) -> Result<(), String> {
    let before = view.members.ids().to_vec();
    for change in changes {
        match change {
            MemberChange::Joined(member) => join(view, &before, member)?,
            MemberChange::Set(settings) => set(view, settings)?,
            MemberChange::Left(MemberGone { id }) => {
                let at = place(view, *id)?;
                let member = view.members[at].clone();
                view.members.remove(at);
                moves::handle_removal(view, &member);
                erasures::handle_removal(view, &member);
                view.tip.features.forget_node(*id);
            }
            MemberChange::Unknown => {
                return Err("the membership change requires a newer version".into());
            }
        }
    }
    renumber(view, &before)
}

fn place(view: &View, id: NodeId) -> Result<usize, String> {
    let at = view.place(id);
    at.ok_or_else(|| format!("node {id} is not a member of the cluster"))
}

fn join(view: &mut View, before: &[NodeId], member: &Member) -> Result<(), String> {
    let id = member.id;
    if member.state != MemberState::Joining {
        return Err(format!("new node {id} must start in state joining"));
    }
    let at = view.members.ids().binary_search(&id);
    match (at, before.binary_search(&id)) {
        (Err(at), Err(_)) => view.members.insert(at, member.clone()),
        (Ok(_), _) | (_, Ok(_)) => return Err(format!("node {id} cannot join twice")),
    }
    Ok(())
}

fn set(view: &mut View, settings: &MemberSettings) -> Result<(), String> {
    let MemberSettings {
        id,
        address,
        capacity,
        zone,
        state,
    } = settings;
    let at = place(view, *id)?;
    let member = &mut view.members[at];
    if *state == MemberState::Joining && member.state != MemberState::Joining {
        return Err(format!("node {id} has already joined"));
    }
    if member.state == MemberState::Lost && *state != MemberState::Lost {
        return Err(format!("node {id} is marked as lost"));
    }
    member.address.clone_from(address);
    member.capacity = *capacity;
    member.zone.clone_from(zone);
    member.state = *state;
    Ok(())
}

/// Updates the lists to the members' new indices.
fn renumber(view: &mut View, before: &[NodeId]) -> Result<(), String> {
    let members = view.members.ids();
    if members == before {
        return Ok(());
    }
    // Both are sorted by id.
    let mut later = (0u32..).zip(members).peekable();
    let places: Vec<_> = before
        .iter()
        .map(|id| {
            while later.next_if(|(_, other)| *other < id).is_some() {}
            later
                .next_if(|(_, other)| *other == id)
                .map_or(NOBODY, |(at, _)| at)
        })
        .collect();
    let gone = Cell::new(None);
    view.table.renumber(view.members.len(), |index| {
        let place = places.get(index as usize).copied().unwrap_or(NOBODY);
        if place == NOBODY {
            gone.set(before.get(index as usize).copied());
        }
        place
    });
    match gone.get() {
        Some(id) => Err(format!(
            "cannot remove node {id}: it is still a replica of some partitions"
        )),
        None => Ok(()),
    }
}
