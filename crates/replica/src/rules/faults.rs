//! Deliberate faults, with which tests prove that they detect a broken rule. Without the `faults`
//! feature, each check is a constant that the compiler removes.

use super::{Damage, Replica, breaks};
use annulet_protocol::ids::OpId;
use annulet_protocol::message::Source;
use annulet_protocol::siblings::Siblings;
use std::borrow::Cow;

/// A rule to break deliberately. Available only in test builds.
#[cfg(feature = "faults")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Answers do not wait for the sync.
    AckBeforeSync,
    /// Reads return data that is not yet synced.
    ReadsPassTheGate,
    /// Client timestamps are not checked against the clock.
    SkewAccepted,
    /// A delete removes the record instead of leaving a tombstone.
    TombstoneDropped,
    /// The last write to arrive wins, instead of the newest.
    StaleOverwrites,
    /// Requests from before a change of replicas are served.
    Unfenced,
    /// Records are merged without verifying their checksums.
    ChecksumIgnored,
    /// Hints are acknowledged but not stored.
    HintsForgotten,
    /// A touch overrides a later touch.
    TouchRewinds,
    /// Client writes are accepted on a full disk.
    FullDiskIgnored,
    /// A late retry of an overwritten put is assigned a new dot.
    LateMinted,
    /// A `siblings` merge ignores the incoming record's base.
    BaseIgnored,
    /// A proposal below the promised ballot is accepted.
    AcceptUnpromised,
    /// Promises are given before they are durable.
    PromisesForgotten,
    /// Streaming ignores the epoch of the preference lists.
    CopiedUnfenced,
    /// Promises are not streamed.
    PromisesLeft,
    /// A node serves requests from a later epoch under its old view, and claims to be current.
    BehindServes,
    /// A write at or below the `closed` mark is stored.
    ClosedIgnored,
    /// A hint or a drained record at or below the `closed` mark is stored.
    LateHintsTaken,
    /// A purged record is stored again if it was renewed after the `closed` mark.
    JudgedByRenewal,
    /// A record is renewed although the `closed` mark has passed its expiry.
    ExpiredRenewed,
    /// A majority of the replicas is enough for each step of the proof.
    ProvedByMajority,
    /// A replica reports a timestamp as merged from replicas that have not closed it.
    SourceOpen,
    /// A replica raises its floor without waiting for the others to merge.
    FloorAlone,
    /// Marks take effect without being stored.
    ClosedVolatile,
    /// A future replica serves and streams without the marks.
    MarksNotInherited,
    /// A replica keeps records whose tombstones the others may have purged.
    OldRecordsKept,
    /// Purging does not wait for hints.
    HintsNotAwaited,
    /// Purging does not wait for former replicas to drain.
    DrainsNotAwaited,
    /// A node that regains a range discards old records with writes that only it holds.
    UnseenWritesDiscarded,
    /// A corrupt record at or below the floor is not restored.
    RestoredAboveFloor,
    /// A purged `strong` key looks as if it had never been written.
    PurgeForgotten,
    /// A replica serves before it has recovered.
    UnrecoveredServes,
    /// One other replica is enough for a recovery.
    RecoveredFromOne,
    /// A pulled record is merged although the floor has passed its source's `merged` mark.
    SourceMarkIgnored,
}

impl Replica {
    #[cfg(feature = "faults")]
    fn breaks(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    pub(super) fn acks_before_sync(&self) -> bool {
        breaks!(self, AckBeforeSync)
    }
    pub(super) fn gates_reads(&self) -> bool {
        if self.acks_before_sync() {
            return false;
        }
        !breaks!(self, ReadsPassTheGate)
    }
    pub(super) fn accepts_skew(&self) -> bool {
        breaks!(self, SkewAccepted)
    }
    pub(super) fn drops_tombstones(&self) -> bool {
        breaks!(self, TombstoneDropped)
    }
    pub(super) fn overwrites_blindly(&self) -> bool {
        breaks!(self, StaleOverwrites)
    }
    pub(super) fn is_fenced(&self) -> bool {
        !breaks!(self, Unfenced)
    }
    pub(super) fn forgets_hints(&self) -> bool {
        breaks!(self, HintsForgotten)
    }
    pub(super) fn rewinds_touches(&self) -> bool {
        breaks!(self, TouchRewinds)
    }
    pub(super) fn fills_the_disk(&self) -> bool {
        breaks!(self, FullDiskIgnored)
    }
    /// Under `LateMinted`, forgets that an operation was overwritten.
    pub(super) fn forget_done(&self, record: &mut Siblings, op: &OpId) {
        #[cfg(feature = "faults")]
        if breaks!(self, LateMinted) {
            *record = record.forgetting(op);
        }
        let _ = (record, op);
    }
    /// The record to merge, which lacks its base under `BaseIgnored`.
    pub(super) fn record_to_merge<'a>(&self, incoming: &'a Siblings) -> Cow<'a, Siblings> {
        #[cfg(feature = "faults")]
        if breaks!(self, BaseIgnored) {
            return Cow::Owned(incoming.without_base());
        }
        Cow::Borrowed(incoming)
    }
    pub(super) fn accepts_unpromised(&self) -> bool {
        breaks!(self, AcceptUnpromised)
    }
    pub(super) fn forgets_promises(&self) -> bool {
        breaks!(self, PromisesForgotten)
    }
    pub(super) fn serves_behind(&self) -> bool {
        breaks!(self, BehindServes)
    }
    pub(super) fn copies_unfenced(&self) -> bool {
        breaks!(self, CopiedUnfenced) || self.serves_behind()
    }
    pub(super) fn leaves_promises(&self) -> bool {
        breaks!(self, PromisesLeft)
    }
    pub(super) fn ignores_closed(&self, source: Source) -> bool {
        breaks!(self, ClosedIgnored) || source == Source::Handoff && breaks!(self, LateHintsTaken)
    }
    pub(crate) fn judges_by_renewal(&self) -> bool {
        breaks!(self, JudgedByRenewal)
    }
    pub(crate) fn renews_expired(&self) -> bool {
        breaks!(self, ExpiredRenewed)
    }
    pub(crate) fn proves_by_majority(&self) -> bool {
        breaks!(self, ProvedByMajority)
    }
    pub(crate) fn merges_from_open_replicas(&self) -> bool {
        breaks!(self, SourceOpen)
    }
    pub(crate) fn raises_floor_alone(&self) -> bool {
        breaks!(self, FloorAlone)
    }
    pub(crate) fn forgets_marks(&self) -> bool {
        breaks!(self, ClosedVolatile)
    }
    pub(crate) fn skips_inheritance(&self) -> bool {
        breaks!(self, MarksNotInherited)
    }
    pub(crate) fn keeps_old_records(&self) -> bool {
        breaks!(self, OldRecordsKept)
    }
    pub(super) fn hides_hints(&self) -> bool {
        breaks!(self, HintsNotAwaited)
    }
    pub(super) fn hides_drains(&self) -> bool {
        breaks!(self, DrainsNotAwaited)
    }
    pub(super) fn discards_unseen_writes(&self) -> bool {
        breaks!(self, UnseenWritesDiscarded)
    }
    pub(crate) fn restores_above_floor(&self) -> bool {
        breaks!(self, RestoredAboveFloor)
    }
    pub(crate) fn forgets_purges(&self) -> bool {
        breaks!(self, PurgeForgotten)
    }
    pub(crate) fn serves_unrecovered(&self) -> bool {
        breaks!(self, UnrecoveredServes)
    }
    pub(crate) fn recovers_from_one(&self) -> bool {
        breaks!(self, RecoveredFromOne)
    }
    pub(super) fn ignores_source_mark(&self) -> bool {
        breaks!(self, SourceMarkIgnored)
    }
    pub(super) fn forgive(&self, damage: Damage) -> Result<(), Damage> {
        if breaks!(self, ChecksumIgnored) {
            return Ok(());
        }
        Err(damage)
    }
}
