//! The proof that lets the replicas of a range purge its tombstones.
//!
//! A round for a timestamp T has three steps, and each replica takes them on its own:
//!
//! 1. It closes T: from then on it rejects new writes at or below T.
//! 2. It merges the records of every other replica, read after that replica closed T.
//! 3. Once every replica reports step 2, it raises its floor to T.
//!
//! All replicas then agree about every write at or below T, and no further one can appear. The
//! grace period only limits T. Safety does not depend on it, or on any clock.

use super::marks::Marks;
use crate::rules::Replica;
use annulet_protocol::repair::RangeState;
use annulet_protocol::timestamp::Stamp;

/// The outcome of comparing a range with one other replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The state that the replica reported first. `None`: it did not answer.
    pub state: Option<RangeState>,
    /// This replica now has every record that the other held when it reported that state.
    /// Outside a recovery, writes above `closed` that are still being forwarded may be missing.
    pub pulled: bool,
}

/// How far a replica may close a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Closing {
    /// The timestamp for a new round, if this replica wants one.
    pub wanted: Option<Stamp>,
    /// The latest timestamp for which it joins another replica's round.
    pub limit: Stamp,
}

impl Replica {
    /// The marks of a stable range after a comparison. `reports` has one entry for each other
    /// replica, in all regions.
    pub fn advance(&self, own: Marks, reports: &[Report], closing: Closing) -> Marks {
        let counts = |report: &&Report| report.state.is_some_and(|state| !state.recovering);
        let counted: Vec<_> = reports.iter().filter(counts).collect();
        let states = || counted.iter().filter_map(|report| report.state);
        let needed = if fault!(self, ProvedByMajority) {
            reports.len().div_ceil(2)
        } else {
            reports.len()
        };
        let all_answered = counted.len() >= needed;
        let all_pulled = counted.iter().filter(|report| report.pulled).count() >= needed;
        let mut marks = own;
        if all_pulled {
            let closed = states().map(|state| state.closed);
            let closed = closed.filter(|_| !fault!(self, SourceOpen));
            marks.merged = own.merged.max(closed.fold(own.closed, Stamp::min));
        }
        if all_answered {
            let merged = states().map(|state| state.merged);
            let merged = merged.filter(|_| !fault!(self, FloorAlone));
            marks.floor = own.floor.max(merged.fold(marks.merged, Stamp::min));
        }
        let proved = states().map(|state| state.floor);
        let proved = proved.filter(|floor| *floor <= marks.merged);
        marks.floor = proved.fold(marks.floor, Stamp::max);
        if all_pulled {
            let begun = states().map(|state| state.closed);
            let begun = begun.fold(own.closed, Stamp::max);
            let closed = match closing.wanted {
                Some(wanted) if begun == marks.floor => wanted,
                _ => begun,
            };
            marks.closed = own.closed.max(closed.min(closing.limit));
        }
        invariant!(self, marks.can_follow(&own), "marks rise, in order");
        marks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::ids::{Incarnation, NodeId};

    type Stamps = [u64; 3];

    fn report([closed, merged, floor]: Stamps, pulled: bool) -> Report {
        let state = RangeState {
            closed: Stamp(closed),
            merged: Stamp(merged),
            floor: Stamp(floor),
            ..RangeState::default()
        };
        let state = Some(state);
        Report { state, pulled }
    }

    /// The marks after a comparison by a replica that wants to close up to timestamp 9.
    fn advanced([closed, merged, floor]: Stamps, reports: &[Report]) -> Stamps {
        let own = Marks {
            closed: Stamp(closed),
            merged: Stamp(merged),
            floor: Stamp(floor),
            ..Marks::default()
        };
        let closing = Closing {
            wanted: Some(Stamp(9)),
            limit: Stamp(10),
        };
        let marks = Replica::new(NodeId(1), Incarnation([1; 16])).advance(own, reports, closing);
        [marks.closed.0, marks.merged.0, marks.floor.0]
    }

    #[test]
    fn each_step_waits_for_every_replica() {
        let [idle, closed, merged] = [[0; 3], [5, 0, 0], [5, 5, 0]].map(|s| report(s, true));
        assert_eq!(advanced([0; 3], &[idle, idle]), [9, 0, 0]);
        assert_eq!(advanced([0; 3], &[idle, closed]), [5, 0, 0]);
        assert_eq!(advanced([5, 0, 0], &[idle, closed]), [5, 0, 0]);
        assert_eq!(advanced([5, 0, 0], &[closed, merged]), [5, 5, 0]);
        assert_eq!(
            advanced([5, 0, 0], &[merged, report([5, 5, 0], false)]),
            [5, 0, 0]
        );
        assert_eq!(advanced([5, 5, 0], &[merged, merged]), [9, 5, 5]);
    }

    #[test]
    fn nothing_closes_while_a_replica_is_down_but_a_proved_floor_is_adopted() {
        let down = Report::default();
        assert_eq!(advanced([0; 3], &[report([5, 0, 0], true), down]), [0; 3]);
        assert_eq!(
            advanced([5, 5, 0], &[report([5, 5, 0], true), down]),
            [5, 5, 0]
        );
        assert_eq!(advanced([5, 5, 0], &[report([5; 3], true), down]), [5; 3]);
    }

    #[test]
    fn a_replica_does_not_follow_a_clock_that_is_ahead() {
        assert_eq!(advanced([0; 3], &[report([99, 0, 0], true)]), [10, 0, 0]);
    }
}
