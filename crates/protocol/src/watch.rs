//! Change notices: the messages of the long poll with which a client learns of changed keys.
//!
//! A notice is only a reason to read. It carries a key's hash, and never a value or a version.

use crate::bounded;
use crate::hash::KeyId;
use crate::ids::{ClusterId, NodeId};
use crate::message::is_false;
use serde::{Deserialize, Serialize};

/// The most key hashes in a poll, and in its reply unless it sets [`ChangePoll::whole_log`].
pub const KEYS_MAX: usize = 1_024;
/// The changes in a node's log, and so the most key hashes in any reply.
pub const CHANGES_MAX: usize = 16_384;
/// The longest time for which a node holds back its reply, in milliseconds.
pub const WAIT_MS_MAX: u32 = 10_000;
/// The longest poll.
pub const MESSAGE_BYTES_MAX: usize = 16 << 10;
/// The longest reply.
pub(crate) const REPLY_BYTES_MAX: usize = 10 * CHANGES_MAX;

/// A position in a node's change log of one bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// Identifies the log. It differs after a restart.
    pub log: u64,
    /// The sequence number of the next change.
    pub next: u64,
}

/// The body of `POST /v1/changes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePoll {
    /// The cluster.
    pub cluster: ClusterId,
    /// The bucket's number.
    pub bucket: u32,
    /// The ordinal of the newest epoch that the client has heard of. A newer one ends the wait.
    pub epoch: u64,
    /// The cursor of the previous reply. Without one, the reply is a reset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<Cursor>,
    /// The keys of which the client needs every change.
    #[serde(default, deserialize_with = "bounded::list::<KEYS_MAX, _, _>")]
    pub keys: Vec<KeyId>,
    /// Also report the bucket's other keys, if they fit in the reply.
    #[serde(default, skip_serializing_if = "is_false")]
    pub all: bool,
    /// With `all`, the reply may have up to [`CHANGES_MAX`] keys, so it is never partial.
    #[serde(default, skip_serializing_if = "is_false")]
    pub whole_log: bool,
    /// How long to wait for a change. A node waits at most [`WAIT_MS_MAX`].
    #[serde(default)]
    pub wait_ms: u32,
}

/// The reply to a [`ChangePoll`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notices {
    /// The node that replies.
    pub node: NodeId,
    /// The ordinal of its epoch.
    pub epoch: u64,
    /// The cursor for the next poll.
    pub cursor: Cursor,
    /// The keys that have changed since the poll's cursor. A long list may repeat keys.
    #[serde(default, deserialize_with = "bounded::list::<CHANGES_MAX, _, _>")]
    pub keys: Vec<KeyId>,
    /// Too many keys have changed, so only those that the poll listed are reported.
    #[serde(default, skip_serializing_if = "is_false")]
    pub partial: bool,
    /// The log does not reach back to the poll's cursor, so any key may have changed.
    #[serde(default, skip_serializing_if = "is_false")]
    pub reset: bool,
}
