//! Judges writes that arrive at or below a range's `closed` mark.
//!
//! The replicas may have purged the tombstone that supersedes such a write, so it is not stored.
//! A write that the replica already holds, or holds a successor of, is not late. Neither is the
//! renewal of a live record, however old its version is.
//!
//! A future replica lacks old records until its stream brings them, and calls need it meanwhile.
//! All current replicas merged a timestamp before any purged up to it, so nothing above its
//! inherited `merged` mark was purged, and the stream brings every write at or below that mark.

use super::{Replica, RequestContext};
use crate::repair::digest::record_dead_at;
use crate::repair::marks::LocalRangeState;
use annulet_protocol::message::{Refusal, RefusalKind, Source};
use annulet_protocol::record::Head;
use annulet_protocol::siblings::{Sibling, Siblings};
use annulet_protocol::timestamp::Stamp;

/// How to treat a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lateness {
    /// Merge it as usual.
    InTime,
    /// Acknowledge it without storing it, because that has the same effect.
    Covered,
    /// Reject it.
    Late,
}

/// The tenure under which the replicas of a key assign dots now.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tenure {
    /// The epoch that set the preference lists.
    pub(super) epoch: u64,
    /// No crash can make a replica lose a dot that it assigned, as it can in an `async` bucket.
    pub(super) is_durable: bool,
}

impl Replica {
    /// Whether a new write with this timestamp must not be stored.
    pub(super) fn is_late(
        &self,
        range_state: LocalRangeState,
        source: Source,
        stamp: Stamp,
    ) -> bool {
        let is_ignored = fault!(self, ClosedIgnored)
            || source == Source::Handoff && fault!(self, LateHintsTaken);
        range_state.is_closed(stamp) && !is_ignored
    }

    /// Judges an `lww` record against the stored one.
    pub(super) fn lateness(
        &self,
        context: RequestContext<'_>,
        range_state: LocalRangeState,
        source: Source,
        head: &Head,
        current: Option<&Head>,
    ) -> Lateness {
        let is_late = |stamp| self.is_late(range_state, source, stamp);
        let version = head.version.stamp;
        let renewed = head.newest();
        // Until then, another replica may have an older value that this record has to supersede.
        let is_merged = range_state.complete && version <= range_state.marks.merged;
        match current {
            _ if !is_late(version) => Lateness::InTime,
            _ if fault!(self, JudgedByRenewal) && !is_late(renewed) => Lateness::InTime,
            Some(current) if head.freshness(current).is_le() => Lateness::InTime,
            _ if source == Source::Repair && !range_state.complete => {
                if renewed <= range_state.marks.merged {
                    Lateness::Covered
                } else {
                    Lateness::InTime
                }
            }
            // Once `closed` has passed the expiry, another replica may purge the record.
            Some(current) if current.version == head.version => {
                let is_over = is_late(record_dead_at(current)) && !fault!(self, ExpiredRenewed);
                if is_late(renewed) || is_over {
                    Lateness::Late
                } else {
                    Lateness::InTime
                }
            }
            _ if source == Source::FirstHand => Lateness::Late,
            None if is_merged && !head.is_live(context.safe_ms) => Lateness::Covered,
            _ if range_state.complete => Lateness::Late,
            // Every current replica has the records at or below the floor.
            _ if renewed <= range_state.marks.floor => Lateness::Covered,
            _ => Lateness::Late,
        }
    }

    /// Judges a `siblings` record against the stored one, whose base includes the floor.
    ///
    /// [`Lateness::Covered`] means that the merge goes ahead, but drops a value that this replica
    /// may never have seen. A durable dot with the `tenure` of the current replicas is no such
    /// value: one of them stored it, and all merged it before the floor passed it, so it was
    /// overwritten.
    pub(super) fn siblings_lateness(
        &self,
        range_state: LocalRangeState,
        source: Source,
        incoming: &Siblings,
        held: &Siblings,
        tenure: Tenure,
    ) -> Lateness {
        // A record with a dot of the joint lists has passed through a replica that had merged all
        // deletes up to the floor.
        let mut dots = incoming.iter().flat_map(|sibling| &sibling.dots);
        if !range_state.complete && dots.any(|one| one.dot.actor.tenure == tenure.epoch) {
            return Lateness::InTime;
        }
        let is_repair_of_future = source == Source::Repair && !range_state.complete;
        // A future replica cannot tell which old values were purged. A sender whose base has
        // reached the floor can.
        let is_informed = range_state.complete || incoming.base() >= range_state.marks.floor;
        let evaluate = |sibling: &Sibling| {
            let dots = || sibling.dots.iter().map(|sibling_dot| sibling_dot.dot);
            let is_proved = is_informed && dots().all(|dot| dot.stamp <= incoming.base());
            let is_old = self.is_late(range_state, source, sibling.earliest());
            // If it was overwritten, the stream brings a vector that still says so.
            let is_traceable = is_repair_of_future && sibling.earliest() > range_state.marks.floor;
            if !is_old || is_proved || is_traceable || held.has_done(&sibling.write.op) {
                return Lateness::InTime;
            }
            if !dots().all(|dot| held.knows(&dot)) {
                Lateness::Late
            } else if tenure.is_durable && dots().any(|dot| dot.actor.tenure == tenure.epoch) {
                Lateness::InTime
            } else if dots().all(|dot| dot.stamp <= held.base()) {
                Lateness::Covered
            } else {
                Lateness::InTime
            }
        };
        let all = || incoming.iter().map(evaluate);
        let mut worst = [Lateness::Late, Lateness::Covered].into_iter();
        let worst = worst.find(|lateness| all().any(|one| one == *lateness));
        worst.unwrap_or(Lateness::InTime)
    }
}

/// The rejection of a late write. Clients of every version know `skewed_clock`, and correct their
/// clocks from the reply.
pub(super) fn refuse(
    context: RequestContext<'_>,
    range_state: LocalRangeState,
    source: Source,
) -> Refusal {
    let kind = match source {
        Source::Handoff => RefusalKind::Closed,
        Source::FirstHand | Source::Repair => RefusalKind::SkewedClock,
    };
    let closed = range_state.marks.closed;
    if closed.millis() > context.now_ms {
        let why = format!(
            "the key's range is closed for another {} ms, because the nodes' clocks were ahead or \
             are now behind: check the clocks, and put the value again",
            closed.millis() - context.now_ms
        );
        return Refusal {
            closed: Some(closed),
            ..Refusal::new(kind, why)
        };
    }
    let why = format!(
        "the write is too old: this replica has purged or closed everything older than {} ms; \
         check the client's clock, or raise the bucket's grace period",
        context.now_ms - closed.millis()
    );
    Refusal::new(kind, why)
}
