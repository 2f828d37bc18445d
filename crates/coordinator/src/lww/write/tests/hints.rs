//! Tests of hinted handoff. In the wide view, the replicas are 1, 2, 3 and the fallbacks 4, 5, 6.

use super::*;
use crate::Outgoing;
use crate::attempts::WRITE_OVERDUE_MS;
use std::assert_matches;
use std::sync::Arc;

fn wide(level: Level) -> Rig<WriteOperation> {
    put_by(core_of(wide_view()), level)
}

/// The hints sent so far: receiving node, target replicas, and whether it is a client write.
fn hints(rig: &Rig<WriteOperation>) -> Vec<(u64, Vec<u64>, bool)> {
    let hint = |send: &Outgoing| match &send.operation {
        Operation::Hint(hint) => Some((
            send.node.0,
            hint.targets.iter().map(|replica| replica.0).collect(),
            hint.source == Source::FirstHand,
        )),
        _ => None,
    };
    rig.sent.iter().filter_map(hint).collect()
}

/// Fails a replica as overloaded, with no retry budget left.
fn fail_replica(rig: &mut Rig<WriteOperation>, node: u64) {
    while rig.core.retries.spend() {}
    rig.respond(node, 1, Err(too_busy()));
}

#[test]
fn failed_replica_gets_a_hint_once_the_write_succeeds() {
    let mut rig = wide(Level::Quorum);
    fail_replica(&mut rig, 3);
    assert_eq!(
        hints(&rig),
        [],
        "a hint was sent before the write succeeded"
    );
    rig.answer(1, WRITTEN);
    rig.answer(2, WRITTEN);
    assert_matches!(rig.done, Some(Ok(_)));
    assert_eq!(
        hints(&rig),
        [(4, vec![3], false)],
        "the replicas have already checked the timestamp"
    );
    assert!(!rig.machine.is_finished());
    rig.answer(4, WRITTEN);
    assert!(rig.machine.is_finished());
    assert_eq!(rig.core.counts.hints, 1);
}

#[test]
fn slow_replica_gets_a_hint_after_a_delay() {
    let mut rig = wide(Level::Quorum);
    rig.answer(1, WRITTEN);
    rig.answer(2, WRITTEN);
    rig.pass(WRITE_OVERDUE_MS - 1);
    assert_eq!(hints(&rig), []);
    rig.pass(1);
    assert_eq!(hints(&rig), [(4, vec![3], false)]);
    rig.answer(4, WRITTEN);
    assert!(!rig.machine.is_finished(), "the replica may still answer");
    rig.answer(3, WRITTEN);
    assert!(rig.machine.is_finished());
}

#[test]
fn large_value_is_not_hinted_while_it_may_be_in_transit() {
    let mut view = View::clone(&wide_view());
    view.value_bytes_max = 1 << 20;
    let mut core = core_of(Arc::new(view));
    let mut ctx = begin(&mut core, Side::Write, Level::Quorum);
    ctx.timeout_ms = 10_000;
    ctx.deadline_ms = NOW.mono_ms + 10_000;
    let origin = Origin {
        stamp: core.next_stamp(ctx.key_id, NOW),
        op: ctx.op,
    };
    let value = Bytes::from(vec![7; 1 << 20]);
    let machine = WriteOperation::new(ctx, origin, Some(value), None);
    let mut rig = Rig::new(core, machine.expect("a valid write"));
    rig.answer(1, WRITTEN);
    rig.answer(2, WRITTEN);
    rig.pass(2 * WRITE_OVERDUE_MS);
    assert_eq!(hints(&rig), []);
    rig.pass(WRITE_OVERDUE_MS);
    assert_eq!(
        hints(&rig),
        [(4, vec![3], false)],
        "a stalled transfer needs a hint"
    );
}

#[test]
fn permanent_refusals_leave_no_hint() {
    for (kind, passing) in [
        (RefusalKind::SkewedClock, false),
        (RefusalKind::BadChecksum, false),
        (RefusalKind::Full, true),
        (RefusalKind::Corrupt, true),
    ] {
        let mut rig = wide(Level::Quorum);
        rig.answer(1, WRITTEN);
        rig.answer(2, WRITTEN);
        rig.answer(3, refusal(kind));
        assert_eq!(!hints(&rig).is_empty(), passing, "{kind}");
    }
}

#[test]
fn quorum_write_does_not_fall_back_to_hints() {
    let mut rig = wide(Level::Quorum);
    fail_replica(&mut rig, 2);
    fail_replica(&mut rig, 3);
    rig.answer(1, WRITTEN);
    assert_eq!(
        failure(&rig),
        Some((ErrorKind::Overloaded, Outcome::Unknown))
    );
    assert_eq!(hints(&rig), [], "a failed write must leave no hint");
    assert!(rig.machine.is_finished());
}

#[test]
fn available_write_succeeds_with_one_hint_for_all_replicas() {
    let mut rig = wide(Level::Available);
    for node in 1..=3 {
        rig.respond(node, 1, Err(not_sent()));
    }
    assert_eq!(
        hints(&rig),
        [
            (4, vec![1, 2, 3], true),
            (5, vec![2, 1, 3], true),
            (6, vec![3, 1, 2], true)
        ],
        "each hint may be the only copy, so it must name all replicas"
    );
    assert_eq!(rig.done, None);
    rig.answer(5, WRITTEN);
    assert!(matches!(rig.done, Some(Ok(_))), "{:?}", rig.done);
}

#[test]
fn available_put_leaves_no_hint_if_the_reachable_replicas_refuse_it_for_a_quota() {
    for (last, has_hint) in [(refusal(RefusalKind::Quota), false), (WRITTEN, true)] {
        let mut rig = wide(Level::Available);
        fail_replica(&mut rig, 1);
        rig.answer(2, refusal(RefusalKind::Quota));
        assert_eq!(hints(&rig), []);
        rig.answer(3, last);
        assert_eq!(rig.done.as_ref().map(Result::is_ok), Some(has_hint));
        assert_eq!(hints(&rig).len(), usize::from(has_hint));
    }
}

#[test]
fn available_write_sends_hints_when_replicas_are_slow() {
    let mut rig = wide(Level::Available);
    rig.pass(50);
    assert_eq!(hints(&rig).len(), 3);
    rig.answer(2, WRITTEN);
    assert!(
        matches!(rig.done, Some(Ok(_))),
        "a late replica must count too"
    );
}

#[test]
fn remaining_fallback_takes_over_the_hints_of_failed_ones() {
    let mut rig = wide(Level::Available);
    for node in 1..=3 {
        fail_replica(&mut rig, node);
    }
    rig.answer(4, refusal(RefusalKind::Full));
    rig.respond(5, 1, Err(too_busy()));
    assert_eq!(hints(&rig).len(), 3, "no other fallback is left");
    rig.answer(6, WRITTEN);
    assert_matches!(rig.done, Some(Ok(_)));
    assert_eq!(
        hints(&rig)[3..],
        [(6, vec![1], true)],
        "further hints must be sent one at a time"
    );
    rig.answer(6, WRITTEN);
    assert_eq!(hints(&rig)[4..], [(6, vec![2], true)]);
}

/// A write that replicas 1 and 2 acknowledged and replica 3 missed.
fn missed_by_one(core: Core) -> Rig<WriteOperation> {
    let mut rig = put_by(core, Level::Quorum);
    fail_replica(&mut rig, 3);
    rig.answer(1, WRITTEN);
    rig.answer(2, WRITTEN);
    rig
}

#[test]
fn full_node_is_offered_a_hint_only_if_no_replica_has_the_write() {
    let mut rig = missed_by_one(core_of(wide_view()));
    for holder in [4, 5, 6] {
        rig.answer(holder, refusal(RefusalKind::Full));
    }
    let mut rig = missed_by_one(rig.core);
    assert_eq!(
        hints(&rig),
        [(1, vec![3], false)],
        "full nodes must be skipped"
    );
    rig.answer(1, refusal(RefusalKind::Full));
    rig.answer(2, refusal(RefusalKind::Full));
    let rig = missed_by_one(rig.core);
    assert_eq!(hints(&rig), []);
    assert!(rig.machine.is_finished());

    let mut rig = put_by(rig.core, Level::Available);
    for node in 1..=3 {
        fail_replica(&mut rig, node);
    }
    let asked: Vec<_> = hints(&rig).into_iter().map(|(holder, ..)| holder).collect();
    assert_eq!(asked, [4, 5, 6]);
}

#[test]
fn replica_stores_the_hint_when_no_fallback_is_reachable() {
    let mut vast = View::clone(&wide_view());
    let member = |id| Member {
        id: NodeId(id),
        ..vast.members[0].clone()
    };
    let more: Vec<_> = (7..=12).map(member).collect();
    vast.members.extend(more);
    vast.table.partitions = 4;
    let first = vast.hash(BUCKET, KEY).partition(4);
    let list = |partition: u32| (0..3).map(move |place| (partition + 4 - first) % 4 * 3 + place);
    vast.table.regions[0] = RegionTable::new("", 3, 12, (0..4).flat_map(list));
    vast.validate().expect("a valid view");

    let mut rig = missed_by_one(core_of(Arc::new(vast)));
    let holder = |rig: &Rig<WriteOperation>| hints(rig).last().map(|(holder, ..)| *holder);
    while let Some(absent @ 4..) = holder(&rig) {
        rig.respond(absent, 1, Err(not_sent()));
    }
    assert_eq!(hints(&rig).last(), Some(&(1, vec![3], false)));
    rig.respond(1, 1, Err(not_sent()));
    assert_eq!(holder(&rig), Some(2));
    rig.respond(2, 1, Err(not_sent()));
    assert!(
        rig.machine.is_finished(),
        "no node is left to store the hint"
    );
}

#[test]
fn replica_stores_the_hint_in_a_cluster_without_fallbacks() {
    let mut rig = put(Level::Quorum);
    fail_replica(&mut rig, 3);
    rig.answer(1, WRITTEN);
    rig.answer(2, WRITTEN);
    assert_eq!(
        hints(&rig),
        [(1, vec![3], false)],
        "the cluster has no fallback"
    );
    rig.respond(1, 1, Err(too_busy()));
    assert_eq!(hints(&rig)[1..], [(2, vec![3], false)]);
    rig.answer(2, WRITTEN);
    assert!(rig.machine.is_finished());
}

#[test]
fn available_write_fails_by_its_deadline_when_no_node_answers() {
    let mut rig = wide(Level::Available);
    while rig.core.retries.spend() {}
    for node in 1..=6 {
        rig.respond(node, 1, Err(too_busy()));
    }
    assert_eq!(
        failure(&rig),
        Some((ErrorKind::Overloaded, Outcome::NotApplied))
    );

    let mut rig = wide(Level::Available);
    rig.pass(TIMEOUT_MS);
    assert_eq!(failure(&rig), Some((ErrorKind::Timeout, Outcome::Unknown)));
    assert!(rig.machine.is_finished());
}

#[test]
fn fallback_that_becomes_a_replica_completes_an_available_write() {
    let mut rig = put_by(core(), Level::Available);
    for node in 1..=3 {
        rig.respond(node, 1, Err(not_sent()));
    }
    rig.view(&view(2));
    rig.answer(4, WRITTEN);
    assert!(matches!(rig.done, Some(Ok(_))), "node 4 is now a replica");
    assert!(hints(&rig).iter().all(|(holder, ..)| *holder == 4));
}

#[test]
fn replica_with_an_expired_certificate_gets_a_hint() {
    let mut rig = wide(Level::Quorum);
    let ended = Error::new(ErrorKind::Unauthorized, "its certificate has ended");
    rig.respond(3, 1, Err(SendFailure::Rejected(ended, None)));
    rig.answer(1, WRITTEN);
    rig.answer(2, WRITTEN);
    assert_eq!(hints(&rig), [(4, vec![3], false)]);
}
