//! The messages of the queue in which clients take turns on a hot strong key.
//!
//! The queue is advisory: it only times Paxos rounds, and no replica checks it before it promises
//! or accepts.

use crate::ballot::Ballot;
use crate::ids::OpId;
use crate::message::is_false;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The longest time for which a node holds back its answer, in milliseconds.
pub const POLL_MS: u64 = 250;
/// The longest turn, in milliseconds.
pub const TURN_MS_MAX: u32 = 1_000;

/// Waits for a turn on a key, or ends one. It must be the only operation of its request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    /// The bucket's number.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// Identifies the turn.
    pub ticket: OpId,
    /// How long the operation has run. The oldest goes first, so asking again keeps its place.
    #[serde(default)]
    pub age_ms: u32,
    /// The time after which the turn expires, at most [`TURN_MS_MAX`].
    #[serde(default)]
    pub turn_ms: u32,
    /// Ends the turn, with the highest ballot that its holder has used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<Ballot>,
}

/// The answer to [`Queue`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Queued {
    /// The turn has begun. Otherwise a client that still wants it asks again.
    #[serde(skip_serializing_if = "is_false")]
    pub granted: bool,
    /// The number of other clients that want the key, including the previous holder.
    pub rivals: u32,
    /// The ballot that the previous holder released its turn with.
    pub ballot: Ballot,
}
