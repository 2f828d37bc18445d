//! Deliberate bugs, which tests inject to show that their checks detect them. Without the `faults`
//! feature, each check for a fault is a constant that the compiler removes.

use super::{Core, Level, OpContext, OpId};
use annulet_protocol::siblings::Siblings;
#[cfg(feature = "faults")]
use annulet_ring::placement::replicas::Lists;
use annulet_ring::placement::replicas::ReplicaSet;
use annulet_ring::quorum::Side;
use std::borrow::Cow;

/// Whether a rule is broken on purpose.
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
    /// Reads do not write back what they saw.
    RepairOff,
    /// Reads return before what they saw is written back.
    RepairNotAwaited,
    /// What reads saw is written back to as many owners as a write at their level needs.
    RepairOfWrites,
    /// Expired values are shown.
    ExpiryIgnored,
    /// Acknowledgements are counted, not the owners that gave them.
    DuplicateCounted,
    /// Acknowledgements of two epochs make one quorum.
    EpochsMixed,
    /// Reads of joint partitions count the lists as they are alone.
    CurrentListsRead,
    /// Reads of joint partitions count the lists to be alone.
    NextListsRead,
    /// Where one owner's word is enough for a read, it is that of one of the lists to be, which
    /// may have copied nothing yet.
    NewcomerAlone,
    /// Writes and rounds of joint partitions count the lists as they are alone.
    CurrentListsWritten,
    /// A write whose messages were not answered is said not to be applied.
    OutcomeGuessed,
    /// What owners send is not checked.
    ChecksumIgnored,
    /// Who keeps a record for an owner counts like an owner, at every level.
    HintsCounted,
    /// A value is shown with whatever head is the newest.
    DigestTrusted,
    /// Of keys that are read together, the first owner's record is shown whatever the others have.
    HeadsNotCompared,
    /// A page of a scan is taken to be whole beyond where an answer was cut off.
    CutIgnored,
    /// Reads of a session show what its level's owners have, be it older than what was seen.
    SessionIgnored,
    /// A put that another owner is asked to mint has another op id there.
    OpIdForgotten,
    /// Owners are sent the value of a put alone, not the record that was minted with it.
    DotAlone,
    /// The minter is told that all owners have its record once a quorum has it.
    SpreadEarly,
    /// A put gives a context although other values stand beside its own.
    SiblingsHidden,
    /// A read of a strong bucket is answered whatever its owners promised since.
    PromisesIgnored,
    /// A promise below a ballot that was reserved is taken for the reservation.
    ReservationStretched,
    /// A reserved ballot is used before its quorum has reserved it.
    ReservedEarly,
    /// A condition is judged although the operation may have been applied.
    ConditionFirst,
    /// An expired value is answered as absent and left as it is.
    ExpiryUnsettled,
    /// A read of a strong bucket shows what it found without settling it.
    ReadUnsettled,
    /// One acceptance makes a round.
    OneAccepts,
    /// A proposal that an owner did not answer counts as refused.
    ProposalForgotten,
    /// Every write of a bundle receives the reply that was meant for the first.
    BundleReplyShared,
    /// A put is stamped above a recent tombstone although it may have been read.
    RestampedBlindly,
}

impl OpContext {
    /// The lists that a quorum is counted of.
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
    /// What is sent on of a record that was minted.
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
