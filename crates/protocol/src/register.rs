//! Registers: the state of a key in a strong bucket, on which its replicas agree.
//!
//! A register is a value or a tombstone, its version, and the outcomes of recent operations. A
//! CASPaxos round reads it, applies a [`Change`], and has the result accepted. The **version** is
//! the ballot of the round that wrote the value, and a later round that keeps the value keeps it
//! too. An unwritten key is a tombstone of version zero. A deleted key keeps its tombstone until it
//! is purged.
//!
//! There are two checksums. The writer computes the **client's checksum** over the bucket, key,
//! operation, kind, version and value, and it lasts as long as the value. Each round's proposer
//! computes the **seal**, which covers everything but the value.

mod change;
mod log;
pub mod message;
#[cfg(test)]
mod tests;

pub use change::{Change, Changed, Condition, NewValue, Turn, Verdict};
pub use log::{Entry, Fate, LOG_MAX, Log};

use crate::ballot::Ballot;
use crate::ids::OpId;
use crate::record::Kind;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

/// A register without its value and its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Head {
    /// Value or tombstone.
    pub kind: Kind,
    /// The ballot of the round that wrote it, or zero if the key was never written.
    pub version: Ballot,
    /// The operation that wrote it.
    pub op: OpId,
    /// When it expires, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// The value's length, in bytes.
    pub length: u32,
    /// The client's checksum of the bucket, key, operation, kind, version and value.
    pub checksum: u64,
    /// The checksum of the encoded log.
    pub log_checksum: u64,
    /// The checksum of the bucket, the key and all other fields.
    pub seal: u32,
}

/// A register without its value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Register {
    /// The register's header.
    pub head: Head,
    /// The outcomes of recent operations.
    pub log: Log,
}

/// The part of a register that is corrupt or invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Corruption {
    /// The seal does not match the content, or the key.
    #[error("the register's checksum does not match its content")]
    Seal,
    /// The log does not match its checksum.
    #[error("the register's log does not match its checksum")]
    Log,
    /// The value does not match its checksum or length.
    #[error("the register's value does not match its checksum")]
    Value,
    /// A tombstone has a value or an expiry.
    #[error("a tombstone must not have a value or an expiry")]
    Tombstone,
}

impl Head {
    /// Whether a reader at `now_ms` sees a value: neither deleted nor expired.
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.kind == Kind::Value && !self.is_expired(now_ms)
    }

    /// Whether it is an expired value. A read reports it as absent only after a round has replaced
    /// it with a tombstone.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.kind == Kind::Value && self.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Verifies the header alone.
    ///
    /// # Errors
    /// If it is corrupt or invalid.
    pub fn verify(&self, bucket: u32, key: &[u8]) -> Result<(), Corruption> {
        if self.seal != self.seal_over(bucket, key) {
            return Err(Corruption::Seal);
        }
        let bare = self.length == 0 && self.expires_at_ms.is_none();
        if self.kind == Kind::Value || bare {
            Ok(())
        } else {
            Err(Corruption::Tombstone)
        }
    }

    /// Checks a value against its checksum and length.
    ///
    /// # Errors
    /// [`Corruption::Value`].
    pub fn verify_value(&self, bucket: u32, key: &[u8], value: &[u8]) -> Result<(), Corruption> {
        let same = value.len() == self.length as usize;
        if same && self.checksum == self.checksum_over(bucket, key, value) {
            Ok(())
        } else {
            Err(Corruption::Value)
        }
    }

    /// Whether both headers describe the same value, written by the same round.
    pub fn has_value_of(&self, other: &Self) -> bool {
        let of = |head: &Self| (head.kind, head.version, head.op, head.length, head.checksum);
        of(self) == of(other)
    }

    /// xxh3 over a fixed-size head, the key, and the value's own xxh3.
    fn checksum_over(&self, bucket: u32, key: &[u8], value: &[u8]) -> u64 {
        let mut bytes = self.identity(bucket);
        bytes.extend_from_slice_copy(&xxh3_64(value).to_be_bytes());
        bytes.extend_from_slice_copy(key);
        xxh3_64(&bytes)
    }

    /// The low half of xxh3 over everything but value and log, and the key.
    fn seal_over(&self, bucket: u32, key: &[u8]) -> u32 {
        let mut bytes = self.identity(bucket);
        bytes.extend_from_slice_copy(&self.checksum.to_be_bytes());
        bytes.extend_from_slice_copy(&self.log_checksum.to_be_bytes());
        bytes.push(u8::from(self.expires_at_ms.is_some()));
        bytes.extend_from_slice_copy(&self.expires_at_ms.unwrap_or(0).to_be_bytes());
        bytes.extend_from_slice_copy(key);
        xxh3_64(&bytes) as u32
    }

    fn identity(&self, bucket: u32) -> SmallVec<u8, 256> {
        let mut bytes = SmallVec::new();
        bytes.extend_from_slice_copy(&bucket.to_be_bytes());
        bytes.extend_from_slice_copy(&self.version.number.to_be_bytes());
        bytes.extend_from_slice_copy(&self.version.proposer.0);
        bytes.extend_from_slice_copy(&self.op.client.0);
        bytes.extend_from_slice_copy(&self.op.sequence.to_be_bytes());
        bytes.extend_from_slice_copy(&self.op.first_sent_ms.to_be_bytes());
        bytes.push(match self.kind {
            Kind::Value => 1,
            Kind::Tombstone => 2,
        });
        bytes.extend_from_slice_copy(&self.length.to_be_bytes());
        bytes
    }
}

impl Register {
    /// The register of a key that was never written.
    pub fn unwritten(bucket: u32, key: &[u8]) -> Self {
        let mut register = Self::bare(Kind::Tombstone, Ballot::default(), OpId::default());
        register.head.checksum = register.head.checksum_over(bucket, key, &[]);
        register.seal(bucket, key);
        register
    }

    /// The register of a key whose state up to a ballot may have been purged: a tombstone that
    /// remembers no operation up to then.
    pub fn purged(bucket: u32, key: &[u8], ballot: Ballot) -> Self {
        let mut register = Self::bare(Kind::Tombstone, ballot, OpId::default());
        register.head.checksum = register.head.checksum_over(bucket, key, &[]);
        register.log = Log::starting_after(ballot);
        register.seal(bucket, key);
        register
    }

    fn bare(kind: Kind, version: Ballot, op: OpId) -> Self {
        Self {
            head: Head {
                kind,
                version,
                op,
                expires_at_ms: None,
                length: 0,
                checksum: 0,
                log_checksum: 0,
                seal: 0,
            },
            log: Log::default(),
        }
    }

    /// Recomputes the log's checksum and the seal.
    fn seal(&mut self, bucket: u32, key: &[u8]) {
        self.head.log_checksum = xxh3_64(self.log.bytes());
        self.head.seal = self.head.seal_over(bucket, key);
    }

    /// Verifies the header and the log.
    ///
    /// # Errors
    /// If either is corrupt or invalid.
    pub fn verify(&self, bucket: u32, key: &[u8]) -> Result<(), Corruption> {
        self.head.verify(bucket, key)?;
        if self.head.log_checksum == xxh3_64(self.log.bytes()) {
            Ok(())
        } else {
            Err(Corruption::Log)
        }
    }
}
