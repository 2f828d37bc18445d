//! Commands that change the cluster's membership and related settings.

use crate::auto_remove::{SetAutoRemove, SetMaintenance};
use crate::erasure::EraseDeleted;
use crate::ids::{ChangeId, ClusterId, NodeId};
use crate::names::tagged;
use crate::regions::AllowedRegions;
use crate::revocation::Revoke;
use crate::view::Member;
use serde::{Deserialize, Serialize};

/// The body of `POST /v1/members`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberRequest {
    /// The cluster.
    pub cluster: ClusterId,
    /// Identifies the change, so that retries are idempotent.
    pub change: ChangeId,
    /// The command.
    pub command: MemberCommand,
}

tagged! {
    /// A membership command.
    pub enum MemberCommand {
        /// Admits a node. It is assigned partitions once it has shown that it has the view.
        Join(Member) = "join",
        /// Changes a node's settings.
        Set(SetMember) = "set",
        /// Decommissions a node. It is removed once it holds no partitions.
        Leave(LeaveMember) = "leave",
        /// Cancels a node's decommission.
        CancelLeave(LeaveMember) = "cancel_leave",
        /// Marks a node as permanently lost, with any data that only it had.
        AcceptLoss(LeaveMember) = "accept_loss",
        /// Sets the maximum replication factor.
        ListLength(SetListLength) = "list_length",
        /// Revokes a certificate.
        Revoke(Revoke) = "revoke",
        /// Configures automatic removal.
        AutoRemove(SetAutoRemove) = "auto_remove",
        /// Exempts a node from automatic removal, or ends that. Requires the same level.
        Maintenance(SetMaintenance) = "maintenance",
        /// Sets the regions in which nodes may join.
        AllowRegions(AllowedRegions) = "allow_regions",
        /// Erases all deleted buckets from the nodes' files.
        EraseDeleted(EraseDeleted) = "erase_deleted",
    }
}

/// Changes a node's settings. Omitted fields keep their values.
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
    /// Its failure domain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

/// The node to decommission, to keep or to mark as lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaveMember {
    /// The member.
    pub id: NodeId,
}

/// Sets the maximum replication factor: the length of the preference lists, given enough nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetListLength {
    /// From 1 to [`REPLICAS_MAX`](crate::limits::REPLICAS_MAX), and at least the replication factor
    /// of every bucket.
    pub length: u8,
}

/// Confirms a change: every majority of the metadata voters includes one that has it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberReply {
    /// The cluster.
    pub cluster: ClusterId,
    /// The ordinal of the epoch that made the change.
    pub epoch: u64,
    /// The member's new state, if the command changed a node that is still a member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<Member>,
}
