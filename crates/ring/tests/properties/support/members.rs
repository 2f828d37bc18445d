//! Members and member changes for tests of the reconciler.

use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::{MemberChange, MemberSettings};
use annulet_protocol::view::{Member, MemberState};

pub(crate) fn member(id: u64, capacity: u32, zone: u8, region: u8) -> Member {
    Member {
        id: NodeId(id),
        address: format!("host-{id}:7400"),
        capacity,
        zone: format!("z{zone}"),
        region: format!("r{region}"),
        state: MemberState::Joining,
    }
}

pub(crate) fn set(member: &Member, state: MemberState) -> MemberChange {
    MemberChange::Set(MemberSettings {
        id: member.id,
        address: member.address.clone(),
        capacity: member.capacity,
        zone: member.zone.clone(),
        state,
    })
}
