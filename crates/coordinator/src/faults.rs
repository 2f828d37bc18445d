//! Deliberate bugs, which tests inject to show that their checks detect them. The `fault!` macro
//! marks each place at which one changes the behaviour.

use annulet_protocol::level::Level;
use annulet_ring::placement::replicas::ReplicaSet;
use annulet_ring::quorum::Side;

/// A deliberate bug. Only test builds can enable one.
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
    /// A batch or a scan returns one replica's record without comparing it with the others.
    HeadsNotCompared,
    /// A scan page extends past the point where a reply was truncated.
    CutIgnored,
    /// Reads ignore the session's floor.
    SessionIgnored,
    /// A `siblings` put gets a new op id when it is retried at another replica.
    OpIdForgotten,
    /// Only a put's own value is replicated, not the record that its coordinator returned.
    DotAlone,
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
    /// A lock is renewed even if its key has changed.
    LockRenewedBlindly,
    /// A release deletes a lock's key even if it has changed.
    LockReleasedBlindly,
    /// A call takes the claim of any other call of its client for its own.
    LockShared,
    /// A call takes its own claim for another call's.
    LockDisowned,
    /// A lock's claim is written without a TTL.
    LockWithoutTtl,
}

/// The wrong replica set from which a quorum is counted under this fault, if any.
pub(crate) fn miscounted_replicas(
    fault: Option<Fault>,
    level: Level,
    side: Side,
    replicas: &ReplicaSet,
) -> Option<ReplicaSet> {
    let lists = match (fault?, side, &replicas.next) {
        (Fault::CurrentListsRead, Side::Read, _) | (Fault::CurrentListsWritten, Side::Write, _) => {
            &replicas.regions
        }
        (Fault::NextListsRead, Side::Read, Some(next)) => next,
        (Fault::NewcomerAlone, Side::Read, Some(next))
            if matches!(level, Level::One | Level::Available) =>
        {
            next
        }
        _ => return None,
    };
    Some(ReplicaSet::stable(lists.clone(), replicas.epoch))
}
