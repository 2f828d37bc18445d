//! Deliberate bugs, which tests inject to show that their checks detect them. The `fault!` macro
//! marks each place at which one changes the behaviour.

/// A deliberate bug. Only test builds can enable one.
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
    LateDotAssigned,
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
    /// The task that removes the records of a deleted bucket also acts on a live one.
    LiveRecordRemoved,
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

    // The metadata log.
    /// Votes are lost in a crash.
    VotesForgotten,
    /// A record is accepted although a higher ballot was promised.
    AcceptsBelowPromises,
    /// A record takes effect before its voters hold it.
    ActsUnsettled,
    /// A node that is asked to fence itself reports its state, but is not fenced.
    Unsealed,
    /// After a torn write-ahead log, one voter too few is merged.
    RecoversEarly,

    // Rebalancing.
    /// One source suffices to complete a stream.
    OneCopy,
    /// A replica that stays does not compare.
    StayerSkips,
    /// A stream needs a majority of the whole preference list, instead of each prefix.
    ListMajority,
    /// Progress made under an earlier next list counts for the current one.
    OldCopy,
    /// A replica that has yet to recover from a crash reports its streams as complete.
    UnrecoveredCounted,
    /// A drain drops its records without comparing them.
    DroppedEarly,
    /// A replica confirms a drained page before its records are durable.
    ConfirmedUnsynced,
    /// A drain takes a confirmation that lists no record to mean that the pages are equal.
    EmptyTakenAsEqual,
}
