//! Deliberate bugs, which tests inject to show that their checks detect them. Without the `faults`
//! feature, each check for a fault is a constant that the compiler removes.

use super::{Core, Level, OpContext, OpId};
use annulet_protocol::siblings::Siblings;
#[cfg(feature = "faults")]
use annulet_ring::placement::replicas::Lists;
use annulet_ring::placement::replicas::ReplicaSet;
use annulet_ring::quorum::Side;
use std::borrow::Cow;

/// Whether this fault is enabled.
macro_rules! breaks {
    ($core:expr, $fault:ident) => {{
        #[cfg(feature = "faults")]
        let broken = $core.breaks(Fault::$fault);
        #[cfg(not(feature = "faults"))]
        let broken = {
            let _ = $core;
            false
        };
        broken
    }};
}

/// A deliberate bug. Only test builds can enable one.
#[cfg(feature = "faults")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Read repair is off.
    RepairOff,
    /// Reads return before read repair is acknowledged.
    RepairNotAwaited,
    /// Read repair waits for the write quorum of the read's level.
    RepairOfWrites,
    /// Expired values are returned.
    ExpiryIgnored,
    /// Duplicate acknowledgements count towards a quorum.
    DuplicateCounted,
    /// Acknowledgements of two epochs make one quorum.
    EpochsMixed,
    /// Reads in a joint configuration use only the old replica set.
    CurrentListsRead,
    /// Reads in a joint configuration use only the new replica set.
    NextListsRead,
    /// Single-replica reads use the new replica set, which may have no data yet.
    NewcomerAlone,
    /// Writes and Paxos rounds in a joint configuration use only the old replica set.
    CurrentListsWritten,
    /// An unanswered write is reported as not applied.
    OutcomeGuessed,
    /// Checksums in replies are not verified.
    ChecksumIgnored,
    /// Hints count as acknowledgements at every level.
    HintsCounted,
    /// A value is returned with the newest header, even if that is another record's.
    DigestTrusted,
    /// A batched read returns the first replica's record without comparing headers.
    HeadsNotCompared,
    /// A scan page extends past the point where a reply was truncated.
    CutIgnored,
    /// Reads ignore the session's floor.
    SessionIgnored,
    /// A `siblings` put gets a new op id when it is retried at another replica.
    OpIdForgotten,
    /// Only a put's own value is replicated, not the record that its coordinator returned.
    DotAlone,
    /// Background replication is called off once a quorum has the record.
    SpreadEarly,
    /// A put returns a context although it has concurrent siblings.
    SiblingsHidden,
    /// A strong read ignores later promises.
    PromisesIgnored,
    /// A promise below a reserved ballot is mistaken for the reservation.
    ReservationStretched,
    /// A reserved ballot is used before its quorum has reserved it.
    ReservedEarly,
    /// A condition is evaluated although the operation may already have been applied.
    ConditionFirst,
    /// An expired value is reported as absent without committing the expiry.
    ExpiryUnsettled,
    /// A strong read returns a state without waiting for it to commit.
    ReadUnsettled,
    /// One acceptance commits a round.
    OneAccepts,
    /// An unanswered proposal counts as refused.
    ProposalForgotten,
    /// Every write of a bundle receives the reply that was meant for the first.
    BundleReplyShared,
    /// A put is stamped above a recent tombstone although it may have been read.
    RestampedBlindly,
}

impl OpContext {
    /// The replica set from which a quorum is counted.
    pub(crate) fn counted<'a>(
        &self,
        level: Level,
        side: Side,
        owners: &'a ReplicaSet,
    ) -> Cow<'a, ReplicaSet> {
        #[cfg(feature = "faults")]
        {
            let stable = |lists: &Lists| ReplicaSet::stable(lists.clone(), owners.epoch);
            match (self.fault, side, &owners.next) {
                (Some(Fault::CurrentListsRead), Side::Read, _)
                | (Some(Fault::CurrentListsWritten), Side::Write, _) => {
                    return Cow::Owned(stable(&owners.regions));
                }
                (Some(Fault::NextListsRead), Side::Read, Some(next)) => {
                    return Cow::Owned(stable(next));
                }
                (Some(Fault::NewcomerAlone), Side::Read, Some(next))
                    if matches!(level, Level::One | Level::Available) =>
                {
                    return Cow::Owned(stable(next));
                }
                _ => {}
            }
        }
        let _ = (level, side);
        Cow::Borrowed(owners)
    }
}

impl Core {
    #[cfg(feature = "faults")]
    fn breaks(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    pub(crate) fn shares_bundle_replies(&self) -> bool {
        breaks!(self, BundleReplyShared)
    }
    pub(crate) fn restamps_blindly(&self) -> bool {
        breaks!(self, RestampedBlindly)
    }
    pub(crate) fn repairs(&self) -> bool {
        !breaks!(self, RepairOff)
    }
    pub(crate) fn awaits_repair(&self) -> bool {
        !breaks!(self, RepairNotAwaited)
    }
    pub(crate) fn repairs_like_writes(&self) -> bool {
        breaks!(self, RepairOfWrites)
    }
    pub(crate) fn heeds_expiry(&self) -> bool {
        !breaks!(self, ExpiryIgnored)
    }
    pub(crate) fn counts_duplicates(&self) -> bool {
        breaks!(self, DuplicateCounted)
    }
    pub(crate) fn mixes_epochs(&self) -> bool {
        breaks!(self, EpochsMixed)
    }
    pub(crate) fn guesses_outcomes(&self) -> bool {
        breaks!(self, OutcomeGuessed)
    }
    pub(crate) fn counts_hints(&self) -> bool {
        breaks!(self, HintsCounted)
    }
    pub(crate) fn trusts_digests(&self) -> bool {
        breaks!(self, DigestTrusted)
    }
    pub(crate) fn compares_heads(&self) -> bool {
        !breaks!(self, HeadsNotCompared)
    }
    pub(crate) fn ignores_cuts(&self) -> bool {
        breaks!(self, CutIgnored)
    }
    pub(crate) fn heeds_sessions(&self) -> bool {
        !breaks!(self, SessionIgnored)
    }
    pub(crate) fn forgets_op_ids(&self) -> bool {
        breaks!(self, OpIdForgotten)
    }
    /// The part of the coordinating replica's record that is sent to the others.
    pub(crate) fn sent_on<'a>(&self, record: &'a Siblings, op: &OpId) -> Cow<'a, Siblings> {
        #[cfg(feature = "faults")]
        if breaks!(self, DotAlone) {
            return Cow::Owned(record.only(op));
        }
        let _ = op;
        Cow::Borrowed(record)
    }
    pub(crate) fn confirms_early(&self) -> bool {
        breaks!(self, SpreadEarly)
    }
    pub(crate) fn hides_siblings(&self) -> bool {
        breaks!(self, SiblingsHidden)
    }
    pub(crate) fn ignores_promises(&self) -> bool {
        breaks!(self, PromisesIgnored)
    }
    pub(crate) fn takes_promises_below_next(&self) -> bool {
        breaks!(self, ReservationStretched)
    }
    pub(crate) fn reserves_early(&self) -> bool {
        breaks!(self, ReservedEarly)
    }
    pub(crate) fn judges_conditions_first(&self) -> bool {
        breaks!(self, ConditionFirst)
    }
    pub(crate) fn settles_expiry(&self) -> bool {
        !breaks!(self, ExpiryUnsettled)
    }
    pub(crate) fn settles_reads(&self) -> bool {
        !breaks!(self, ReadUnsettled)
    }
    pub(crate) fn counts_one_acceptance(&self) -> bool {
        breaks!(self, OneAccepts)
    }
    pub(crate) fn forgets_proposals(&self) -> bool {
        breaks!(self, ProposalForgotten)
    }
    pub(crate) fn checks_records(&self) -> bool {
        !breaks!(self, ChecksumIgnored)
    }
}
