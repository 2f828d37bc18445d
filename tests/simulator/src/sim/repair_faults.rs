//! Deliberate faults of purging that a simulated node commits around the real rules.

use super::Fault;
use super::corruption::held;
use super::server::Server;
use annulet_protocol::hash::storage_key;
use annulet_protocol::message::{Answer, RefusalKind};
use annulet_replica::rules::Mutation;
use annulet_replica::workers::Kind;

/// A rule to break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "faults"), allow(unreachable_pub))]
pub enum RepairFault {
    /// A write below the marks is stored if the replica has the key.
    PresentMerged,
    /// A corrupt record is fetched again while its write may still be under way.
    RestoredAtOnce,
    /// One other replica is enough to restore a corrupt record.
    RestoredFromOne,
    /// A restore takes a value although another replica's floor covers it.
    RestoredBesideAbsent,
    /// A corrupt record is read as absent.
    CorruptCounted,
    /// An eviction removes the record on one replica, and leaves no header.
    EvictedLocally,
}

impl Fault {
    pub(crate) fn is(self, fault: RepairFault) -> bool {
        #[cfg(feature = "faults")]
        return self == Self::Repair(fault);
        #[cfg(not(feature = "faults"))]
        return {
            let _ = fault;
            false
        };
    }

    /// Whether a batch is decided without the marks.
    pub(crate) fn ignores_marks(self, at: &Server, writes: &[(u64, Mutation)]) -> bool {
        let is_present = |(_, mutation): &(u64, Mutation)| match mutation {
            Mutation::Write(write) => {
                let hash = at.view.hash(write.bucket, &write.key);
                held(&at.store, &storage_key(hash, write.bucket, &write.key)).is_some()
            }
            _ => false,
        };
        self.is(RepairFault::PresentMerged) && writes.iter().all(is_present)
    }

    /// Falsifies the answers to reads.
    pub(crate) fn hide_corruption(self, answers: &mut [Answer]) {
        for answer in answers {
            let is_corrupt =
                matches!(answer, Answer::Refused(no) if no.kind == RefusalKind::Corrupt);
            if is_corrupt && self.is(RepairFault::CorruptCounted) {
                *answer = Answer::Absent(Default::default());
            }
        }
    }

    /// Falsifies the answers that a corrupt record is restored from.
    pub(crate) fn misreport(self, kind: Kind, mut answers: Vec<Answer>) -> Vec<Answer> {
        let is_faulty = kind == Kind::Corruption && self.is(RepairFault::RestoredBesideAbsent);
        if let (true, [absent @ Answer::Absent(_)]) = (is_faulty, &mut answers[..]) {
            *absent = Answer::Absent(Default::default());
        }
        answers
    }
}
