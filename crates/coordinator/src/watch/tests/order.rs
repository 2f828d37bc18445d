//! The order of the yielded states, whatever the reads return.

use super::*;
use crate::read::ReadOperation;
use crate::siblings::read::SiblingsDone;
use crate::strong::{StrongOperation, Task};
use crate::testing::{KEY, Rig, WALL_MS, begin, core, joint_core};
use annulet_protocol::ids::Incarnation;
use annulet_protocol::record::Expiry;
use annulet_protocol::siblings::{Actor, Siblings, Write};
use annulet_protocol::timestamp::Stamp;
use std::assert_matches;

/// A write, its expiry, a renewal that raced it, an eviction and another write.
fn lww_history() -> Vec<State> {
    let with_expiry = |at_ms, stamp_ms| {
        let mut head = record(2, None).head;
        head.expiry = Some(Expiry::seal(
            BUCKET,
            KEY,
            &head.version,
            at_ms,
            Stamp::at(WALL_MS + stamp_ms),
        ));
        State::of_lww(&ReadDone {
            length: None,
            head: Some(head),
            value: None,
            live: head.is_live(60),
        })
    };
    vec![
        lww(2, Some(50), 0),
        lww(2, Some(50), 60),
        with_expiry(90, 3),
        with_expiry(1, 4),
        lww(5, None, 60),
    ]
}

/// Concurrent writes, of which every third replaces the others.
fn siblings_history() -> Vec<State> {
    let ctx = begin(&mut core(), Side::Read, Level::Quorum);
    let actor = Actor {
        node: NodeId(1),
        incarnation: Incarnation([1; 16]),
        tenure: 1,
    };
    let mut record = Siblings::default();
    let write = |sequence| {
        let op = OpId {
            sequence,
            ..OpId::default()
        };
        let context = if sequence % 3 == 0 {
            record.context()
        } else {
            Siblings::default()
        };
        let write = Write::seal(BUCKET, KEY, op, "v".into(), None);
        record
            .put(&context, (write, false), (actor, Stamp::at(sequence)), 99)
            .unwrap();
        State::of_siblings(&SiblingsDone::of(record.clone(), &ctx, 0, true))
    };
    (1..=5).map(write).collect()
}

proptest! {
    #[test]
    fn a_watch_never_goes_back(reads in prop::collection::vec(0..5usize, 1..12)) {
        for history in [lww_history(), siblings_history()] {
            let mut progress = Progress::default();
            let mut newest = 0;
            let mut shown = None;
            // The expired and the evicted state look the same to a consumer.
            let is_lww = history == lww_history();
            let look = |at| if is_lww && at == 3 { 1 } else { at };
            for &at in &reads {
                newest = at.max(newest);
                let before = shown;
                if let Some(event) = progress.handle_state(&history[at], BUCKET, "b") {
                    shown = (event == Yield::State).then_some(look(at));
                    prop_assert_ne!(shown, before);
                }
                prop_assert_eq!(shown, Some(look(newest)).filter(|newest| *newest == look(at)));
            }
        }
    }
}

#[test]
fn a_purged_key_is_absent_and_a_replaced_bucket_ends_the_watch() {
    let mut progress = Progress::default();
    let mut read = |state, bucket| progress.handle_state(&state, bucket, "b");
    assert_eq!(read(lww(2, None, 0), 1), Some(Yield::State));
    assert_eq!(read(State::default(), 1), Some(Yield::State));
    assert_matches!(read(lww(1, None, 0), 1), Some(Yield::Unavailable(_)));
    assert_matches!(read(lww(3, None, 0), 2), Some(Yield::End(_)));
}

#[test]
fn a_read_asks_the_included_replica() {
    for node in (1..=4).map(NodeId) {
        let mut core = joint_core(Mode::Lww);
        let read = ReadOperation::new(begin(&mut core, Side::Read, Level::Quorum), false);
        assert_eq!(
            Rig::new(core, read.unwrap().including(Some(node))).sent[0].node,
            node
        );
        let mut core = joint_core(Mode::Strong);
        let task = Task::Read {
            head_only: false,
            stale: false,
        };
        let read = StrongOperation::new(begin(&mut core, Side::Read, Level::Quorum), task);
        assert_eq!(
            Rig::new(core, read.unwrap().including(Some(node))).sent[0].node,
            node
        );
    }
}
