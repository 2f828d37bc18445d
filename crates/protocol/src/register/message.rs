//! The CASPaxos messages between proposers and the replicas of a register.

use super::{Head, Log, Register};
use crate::ballot::Ballot;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Reads a replica's promise and accepted register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRegister {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// Omit the value if it is longer than this. `None`: always include it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_bytes_max: Option<u32>,
    /// Include the log, which is needed to pass the register on to another replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_log: bool,
}

/// Asks a replica to promise to reject lower ballots. The answer is a [`Promise`] if the ballot is
/// higher than every earlier promise, and otherwise [`Preempted`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepare {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// The round.
    pub ballot: Ballot,
    /// Omit the value if it is longer than this. A value over 4 KiB is always omitted: the proposer
    /// reads it from one replica, by the ballot under which it was accepted.
    #[serde(default)]
    pub value_bytes_max: u32,
    /// The round will add a value if the key has none. A replica at its quota then stores no
    /// promise for a new key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub adds: bool,
}

/// Asks a replica to accept a register, unless it has promised a higher ballot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accept {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// The round.
    pub ballot: Ballot,
    /// The proposer's next ballot, which the replica also promises.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Ballot>,
    /// The register's header.
    pub head: Head,
    /// The register's log.
    #[serde(default)]
    pub log: Log,
    /// The value.
    #[serde(default, deserialize_with = "crate::codec::large::value")]
    pub value: Bytes,
    /// Replaces `value` with a reference to the value accepted under exactly this ballot. A replica
    /// that holds another ballot answers `Lacking`, and accepts nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<Ballot>,
}

/// Delivers a register that another replica accepted. The recipient stores it if its ballot is
/// higher than the accepted one, and keeps any higher promise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Learn {
    /// Number of the bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// The round in which it was accepted.
    pub ballot: Ballot,
    /// The register's header.
    pub head: Head,
    /// The register's log.
    #[serde(default)]
    pub log: Log,
    /// The value.
    #[serde(default)]
    pub value: Bytes,
}

/// A replica's Paxos state for one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promise {
    /// The highest ballot that it promised.
    pub promised: Ballot,
    /// The register that it last accepted, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted: Option<Shown>,
}

impl Promise {
    /// The accepted value, if the reply has it.
    pub fn value(&self) -> Option<&Bytes> {
        self.accepted.as_ref()?.value.as_ref()
    }
}

/// A register that a replica has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    /// The round.
    pub ballot: Ballot,
    /// The ballot that its proposer reserved with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Ballot>,
    /// The register's header.
    pub head: Head,
    /// The register's log, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<Log>,
    /// The value, if requested and short enough.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Bytes>,
}

impl Shown {
    /// The register, if it came with its log.
    pub fn register(&self) -> Option<Register> {
        let log = self.log.clone()?;
        let head = self.head;
        Some(Register { head, log })
    }
}

/// The round was preempted: the replica has already promised an equal or higher ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preempted {
    /// The promised ballot.
    pub promised: Ballot,
}

/// The register is accepted, durably.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accepted {}
