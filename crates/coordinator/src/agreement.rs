//! Decides whether the first replies for a key are the result of its read.
//!
//! Batches and scans ask a quorum about many keys at once. Nearly always the replicas agree, and
//! the key needs no coordinator. Any other key gets the coordinator of a single get, so retries,
//! read repair and Paxos rounds are decided in one place.

use crate::client::{Core, Now, OpContext};
use crate::{siblings, strong};
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Answer;
use annulet_protocol::record::Head;
use annulet_protocol::register;
use annulet_protocol::session::Known;
use annulet_protocol::siblings::Siblings;
use annulet_ring::quorum::Quorum;
use bytes::Bytes;

/// The state of a key on which the replicas agree. It may be deleted or expired.
#[derive(Clone, Debug, PartialEq)]
pub enum Agreed {
    /// The key has no value, and no version is known.
    Absent,
    /// An `lww` record, with its value if a replica sent it.
    Record(Head, Option<Bytes>),
    /// A committed register, with its value if a replica sent it.
    Register(register::Head, Option<Bytes>),
    /// A siblings record.
    Siblings {
        /// The record.
        record: Siblings,
        /// Its values were left out.
        is_bare: bool,
    },
}

impl Agreed {
    /// The state that these replies prove, after verifying their checksums. They are those of a
    /// whole `quorum`, and are unchanged if the key needs its own coordinator.
    pub(crate) fn of(
        core: &mut Core,
        now: Now,
        ctx: &OpContext,
        quorum: &Quorum,
        key: &Bytes,
        replies: &mut [(NodeId, Answer)],
    ) -> Option<Self> {
        let bucket = ctx.bucket();
        match bucket.mode {
            Mode::Lww => of_records(core, bucket.number, key, replies),
            Mode::Siblings => siblings::read::agreed(core, bucket.number, key, replies),
            Mode::Strong => strong::agreed(core, now, quorum, (bucket.number, key), replies),
        }
    }

    /// Whether it has a value that has not expired at `now_ms`.
    pub fn is_live(&self, now_ms: u64) -> bool {
        match self {
            Self::Absent => false,
            Self::Record(head, _) => head.is_live(now_ms),
            Self::Register(head, _) => head.is_live(now_ms),
            Self::Siblings { record, .. } => record.is_live(now_ms),
        }
    }

    /// Whether it is live at `now_ms`, but came without its value.
    pub fn lacks_value(&self, now_ms: u64) -> bool {
        let is_bare = match self {
            Self::Absent => false,
            Self::Record(_, value) | Self::Register(_, value) => value.is_none(),
            Self::Siblings { is_bare, .. } => *is_bare,
        };
        is_bare && self.is_live(now_ms)
    }

    /// What a session records of it.
    pub fn known(&self) -> Option<Known> {
        match self {
            Self::Absent => None,
            Self::Record(head, _) => Some(Known::Version(head.version)),
            Self::Register(head, _) => Some(Known::Register(head.version)),
            Self::Siblings { record, .. } => Some(Known::Siblings(record.bare())),
        }
    }

    /// Whether it is at least as new as what a session has seen.
    pub fn shows(&self, known: &Known) -> bool {
        match (self, known) {
            (Self::Record(head, _), Known::Version(seen)) => head.version >= *seen,
            (Self::Register(head, _), Known::Register(seen)) => head.version >= *seen,
            (Self::Siblings { record, .. }, Known::Siblings(seen)) => {
                record.merge(seen).agrees(record)
            }
            (Self::Absent | Self::Record(..) | Self::Register(..) | Self::Siblings { .. }, _) => {
                false
            }
        }
    }

    /// Whether both are the same state, with or without values.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Absent, Self::Absent) => true,
            (Self::Record(one, _), Self::Record(other, _)) => one == other,
            (Self::Register(one, _), Self::Register(other, _)) => one == other,
            (Self::Siblings { record, .. }, Self::Siblings { record: other, .. }) => {
                record.agrees(other)
            }
            (Self::Absent | Self::Record(..) | Self::Register(..) | Self::Siblings { .. }, _) => {
                false
            }
        }
    }
}

/// All replies have the same record header, or none has a record.
fn of_records(
    core: &Core,
    bucket: u32,
    key: &[u8],
    replies: &mut [(NodeId, Answer)],
) -> Option<Agreed> {
    let is_whole = |(_, answer): &(NodeId, Answer)| matches!(answer, Answer::Found(_));
    let chosen = replies.iter().position(is_whole).unwrap_or(0);
    let head = replies.get(chosen)?.1.head();
    let agrees = |(_, answer): &(NodeId, Answer)| {
        let is_shown = answer.head().is_some() || matches!(answer, Answer::Absent(_));
        is_shown && (answer.head() == head || fault!(core, HeadsNotCompared))
    };
    if !replies.iter().all(agrees) {
        return None;
    }
    match &mut replies[chosen].1 {
        Answer::Found(record) => {
            record.verify(bucket, key).ok()?;
            let value = std::mem::take(&mut record.value);
            Some(Agreed::Record(record.head, Some(value)))
        }
        answer => match answer.head() {
            Some(head) => {
                head.verify_expiry(bucket, key).ok()?;
                Some(Agreed::Record(*head, None))
            }
            None => Some(Agreed::Absent),
        },
    }
}
