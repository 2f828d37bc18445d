//! What those who may change members ask for.

use crate::auto_remove::{SetAutoRemove, SetMaintenance};
use crate::ids::{ChangeId, ClusterId, NodeId};
use crate::names::tagged;
use crate::regions::AllowedRegions;
use crate::revocation::Revoke;
use crate::view::Member;
use serde::{Deserialize, Serialize};

/// What somebody asks to be changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberRequest {
    /// The cluster.
    pub cluster: ClusterId,
    /// Names the change, also when it is asked for again.
    pub change: ChangeId,
    /// What is to be done.
    pub command: MemberCommand,
}

tagged! {
    /// A change of a member.
    pub enum MemberCommand {
        /// It is to be one of the cluster. It owns its share once it has shown that it holds the
        /// view.
        Join(Member) = "join",
        /// Change what may change of it.
        Set(SetMember) = "set",
        /// It is to own nothing any more; when it does not, it is gone.
        Leave(LeaveMember) = "leave",
        /// It is lost for good, with all that only it had.
        AcceptLoss(LeaveMember) = "accept_loss",
        /// It is no single member that changes, but how many of them own each partition.
        ListLength(SetListLength) = "list_length",
        /// Revokes a certificate. Requires feature level
        /// [`REVOCATION`](crate::features::REVOCATION).
        Revoke(Revoke) = "revoke",
        /// Configures automatic removal. Requires feature level
        /// [`AUTO_REMOVE`](crate::features::AUTO_REMOVE).
        AutoRemove(SetAutoRemove) = "auto_remove",
        /// Exempts a node from automatic removal, or ends that. Requires the same level.
        Maintenance(SetMaintenance) = "maintenance",
        /// Sets the regions in which nodes may join. Requires feature level
        /// [`REGIONS`](crate::features::REGIONS).
        AllowRegions(AllowedRegions) = "allow_regions",
    }
}

/// Changes a member; what is left out stays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetMember {
    /// The member.
    pub id: NodeId,
    /// Host and port that clients and peers connect to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Its share of the data, relative to the others', at least 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u32>,
    /// What fails together with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

/// A member that is to be none any more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaveMember {
    /// The member.
    pub id: NodeId,
}

/// How many owners each list is to have where there are so many members: no bucket can have more
/// replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetListLength {
    /// From 1 to [`REPLICAS_MAX`](crate::limits::REPLICAS_MAX), and no fewer than any bucket has
    /// replicas.
    pub length: u8,
}

/// A change is done: every majority of the keepers knows of it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberReply {
    /// The cluster.
    pub cluster: ClusterId,
    /// The ordinal of the epoch that made the change.
    pub epoch: u64,
    /// The member as it is now, if it is one that was changed and is still one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<Member>,
}
