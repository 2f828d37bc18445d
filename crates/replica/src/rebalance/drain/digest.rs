//! The digest that a key's replicas compare during a drain: the record without its values.
//!
//! The replicas nearly always have the whole record, so separately stored values are read only when
//! one lacks them. Otherwise every value of a moving range would be read twice, once for streaming
//! and once needlessly.

use crate::rebalance::entry::StreamedEntry;
use crate::repair::digest::record_dead_at;
use crate::storage::layout;
use crate::storage::layout::register as register_layout;
use crate::storage::layout::siblings as siblings_layout;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::Mode;
use annulet_protocol::message::{Answer, Operation, Read, RefusalKind};
use annulet_protocol::record::Head;
use annulet_protocol::register::message::ReadRegister;
use annulet_protocol::siblings::message::Compare;
use bytes::Bytes;
use std::cmp::Ordering;

/// A stored record without its values, for comparison with other replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordDigest {
    /// The header of an `lww` record.
    Record(Head),
    /// The fingerprint of a key's siblings.
    Siblings(u64),
    /// The accepted ballot of a strong key.
    Register(Option<Ballot>),
}

impl RecordDigest {
    /// Computes the digest of a stored entry.
    ///
    /// # Errors
    /// If the entry cannot be decoded.
    pub(super) fn read(mode: Mode, entry: Bytes) -> Result<Self, String> {
        Ok(match mode {
            Mode::Lww => Self::Record(layout::decode(entry)?.head),
            Mode::Siblings => {
                let stored = siblings_layout::decode(entry)?;
                Self::Siblings(stored.record.fingerprint())
            }
            Mode::Strong => {
                let stored = register_layout::decode(entry)?;
                Self::Register(stored.accepted().map(|accepted| accepted.ballot))
            }
        })
    }

    /// The operation that checks whether a replica has the record.
    pub(crate) fn compares(self, bucket: u32, key: Bytes) -> Operation {
        match self {
            Self::Record(_) => Operation::Read(Read {
                head_only: true,
                ..Read::new(bucket, key)
            }),
            Self::Siblings(fingerprint) => Operation::Compare(Compare {
                bucket,
                key,
                fingerprint,
            }),
            Self::Register(_) => Operation::ReadRegister(ReadRegister {
                bucket,
                key,
                value_bytes_max: Some(0),
                with_log: false,
            }),
        }
    }

    /// Whether an answer shows that the replica has the record. `None` if it is inconclusive.
    pub(super) fn is_held(&self, answer: &Answer) -> Option<bool> {
        let at_least = |ordering: Ordering| Some(ordering != Ordering::Less);
        match (answer, self) {
            (Answer::Written(_), _) => Some(true),
            (Answer::Lacking(_), _) => Some(false),
            (Answer::Absent(absent), Self::Record(own)) => {
                Some(record_dead_at(own) <= absent.floor)
            }
            (Answer::FoundHead(head), Self::Record(own)) => at_least(head.freshness(own)),
            (Answer::Found(record), Self::Record(own)) => at_least(record.head.freshness(own)),
            (Answer::Promise(promise), Self::Register(own)) => {
                let theirs = promise.accepted.as_ref().map(|shown| shown.ballot);
                at_least(theirs.cmp(own))
            }
            _ => None,
        }
    }

    /// Whether an answer shows that the replica's disk is full. For siblings, the same refusal can
    /// mean too many siblings, so it does not count.
    pub(super) fn is_disk_full(&self, answer: &Answer) -> bool {
        match (answer, self) {
            (_, Self::Siblings(_)) => false,
            (Answer::Refused(refusal), _) => refusal.kind == RefusalKind::Full,
            _ => false,
        }
    }
}

impl From<&StreamedEntry> for RecordDigest {
    fn from(streamed: &StreamedEntry) -> Self {
        match streamed {
            StreamedEntry::Record(head, _) => Self::Record(*head),
            StreamedEntry::Siblings(record) => Self::Siblings(record.fingerprint()),
            StreamedEntry::Register(_, accepted) => {
                Self::Register(accepted.as_ref().map(|(accepted, _)| accepted.ballot))
            }
        }
    }
}
