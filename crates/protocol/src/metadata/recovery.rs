//! Forced reconfiguration, which restarts the metadata log after a majority of its voters is
//! permanently lost: the messages between nodes, and the report for the operator.

use crate::ballot::Ballot;
use crate::bounded;
use crate::ids::{ChangeId, ClusterId, NodeId};
use crate::limits::{EPOCHS_MAX, KEEPERS_MAX, MEMBERS_MAX};
use crate::metadata::EpochId;
use crate::names::tagged;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Longest time in seconds that a server takes for a recovery, also where ten thousand members are
/// silent. Clients wait as long.
pub const RECOVERY_SECONDS_MAX: u64 = 120;

/// Fences a node and asks for its log head. Before replying, the node durably promises not to vote
/// on, propose or learn any epoch below the new generation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// The new generation; 0: only asks, and seals nothing.
    pub generation: u64,
    /// What follows this epoch is told, too.
    pub after: EpochId,
}

/// A node's durable position in the metadata log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stands {
    /// The newest epoch that it holds, be it acted under or not.
    pub newest: EpochId,
    /// The generation that it is sealed for; 0: none.
    pub sealed: u64,
    /// Its chain holds the epoch that was asked about.
    pub known: bool,
    /// What follows that epoch here, as far as it fits into one message.
    #[serde(deserialize_with = "bounded::list::<EPOCHS_MAX, _, _>")]
    pub records: Vec<Bytes>,
    /// The round in which it accepted a successor of its newest epoch.
    pub ballot: Ballot,
    /// That successor; `None`: it has accepted none.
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
    /// Names the recovery: the record that begins the chain anew has it as its change.
    pub recovery: ChangeId,
    /// Do it; else only what was found is told, and nothing is changed.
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
    #[serde(deserialize_with = "bounded::list::<KEEPERS_MAX, _, _>")]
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
    #[serde(deserialize_with = "bounded::list::<KEEPERS_MAX, _, _>")]
    pub keepers: Vec<NodeId>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}
