//! Forced reconfiguration, which restarts the metadata log after a majority of its voters is
//! permanently lost: the messages between nodes, and the report for the operator.

use crate::ballot::Ballot;
use crate::bounded;
use crate::ids::{ChangeId, ClusterId, NodeId};
use crate::limits::{EPOCHS_MAX, MEMBERS_MAX, VOTERS_MAX};
use crate::metadata::EpochId;
use crate::names::tagged;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The longest duration of a forced reconfiguration in seconds, even with ten thousand unreachable
/// nodes. Clients wait as long.
pub const RECOVERY_SECONDS_MAX: u64 = 120;

/// Fences a node and asks for its log head. Before replying, the node durably promises not to vote
/// on, propose or learn any epoch below the new generation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// The new generation. 0 only queries the node, without fencing it.
    pub generation: u64,
    /// The reply includes the records after this epoch.
    pub after: EpochId,
}

/// A node's durable position in the metadata log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// The log head, whether or not it is in effect yet.
    pub newest: EpochId,
    /// The generation for which the node is fenced, or 0.
    pub sealed: u64,
    /// Whether the node's log contains the requested epoch.
    pub known: bool,
    /// The records after that epoch, as many as fit in one message.
    #[serde(deserialize_with = "bounded::list::<EPOCHS_MAX, _, _>")]
    pub records: Vec<Bytes>,
    /// The ballot of `accepted`.
    pub ballot: Ballot,
    /// The record that the node has accepted as the successor of its log head, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted: Option<Bytes>,
    /// It may have lost metadata with a torn write-ahead log, and counts in no quorum yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recovering: bool,
}

/// Asks a node to run a forced reconfiguration, or a dry run of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverRequest {
    /// The cluster.
    pub cluster: ClusterId,
    /// The change id of the record that restarts the log.
    pub recovery: ChangeId,
    /// Whether to reconfigure. Otherwise this is a dry run.
    pub proceed: bool,
}

/// The report of a forced reconfiguration or its dry run: the state of each node, and the outcome.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecoverReply {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The node that ran the recovery.
    pub node: NodeId,
    /// The state of every node, including those that did not reply.
    #[serde(deserialize_with = "bounded::list::<MEMBERS_MAX, _, _>")]
    pub members: Vec<MemberFound>,
    /// The newest epoch that any reachable node has.
    pub newest: EpochId,
    /// The metadata voters of that epoch.
    #[serde(deserialize_with = "bounded::list::<VOTERS_MAX, _, _>")]
    pub keepers: Vec<NodeId>,
    /// The result of the recovery or dry run.
    pub outcome: RecoverOutcome,
}

/// The state that one node reported during a forced reconfiguration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberFound {
    /// The node's id.
    pub id: NodeId,
    /// The node's log head, or `None` if it did not reply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest: Option<EpochId>,
    /// The generation for which the node is fenced, or 0 if it is not fenced.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub sealed: u64,
    /// Whether the node's log has diverged from the log with the newest epoch.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forks: bool,
    /// Why the node did not reply. Empty if it replied.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}

tagged! {
    /// The result of a forced reconfiguration or its dry run.
    pub enum RecoverOutcome {
        /// The dry run found that this reconfiguration is possible.
        Possible(ForcedReconfiguration) = "possible",
        /// The reconfiguration is complete.
        Done(ForcedReconfiguration) = "done",
        /// The log was restarted, but too few of the new voters have the new epoch yet. It is
        /// resent until they do.
        Unsettled(ForcedReconfiguration) = "unsettled",
        /// The reconfiguration is unnecessary or impossible, for the given reason. It fenced no
        /// node.
        Refused(String) = "refused",
        /// The reconfiguration fenced some nodes and then stopped, for the given reason. Run it
        /// again.
        Interrupted(String) = "interrupted",
    }
}

/// The epoch and metadata voters with which a forced reconfiguration restarts the metadata log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedReconfiguration {
    /// The first epoch of the new generation. After a dry run, the real one may differ.
    pub epoch: EpochId,
    /// The new metadata voters.
    #[serde(deserialize_with = "bounded::list::<VOTERS_MAX, _, _>")]
    pub keepers: Vec<NodeId>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}
