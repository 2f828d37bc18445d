//! Tests of hinted handoff. In the wide view, the replicas are 1, 2, 3 and the fallbacks 4, 5, 6.

use super::*;
use crate::Outgoing;

fn wide(level: Level) -> Rig<WriteOperation> {
    put_by(core_of(wide_view()), level)
}

/// The hints sent so far: to whom, for whom, whether first hand.
fn hints(rig: &Rig<WriteOperation>) -> Vec<(u64, Vec<u64>, bool)> {
    let hint = |send: &Outgoing| match &send.operation {
        Operation::Hint(hint) => Some((
            send.node.0,
            hint.owners.iter().map(|owner| owner.0).collect(),
            hint.source == Source::FirstHand,
        )),
        _ => None,
    };
    rig.sent.iter().filter_map(hint).collect()
}

/// An owner has too much to do, and is not asked again.
fn lose(rig: &mut Rig<WriteOperation>, node: u64) {
    while rig.core.retries.spend() {}
    rig.respond(node, 1, Err(too_busy()));
}

#[test]
fn an_owner_that_cannot_be_reached_gets_the_record_from_a_fallback() {
    let mut rig = wide(Level::Quorum);
    lose(&mut rig, 3);
    assert_eq!(hints(&rig), [], "the write is not done yet");
    rig.answer(1, WRITTEN);
    rig.answer(2, WRITTEN);
    assert!(matches!(rig.done, Some(Ok(_))));
    assert_eq!(
        hints(&rig),
        [(4, vec![3], false)],
        "owners have checked the stamp"
    );
    assert!(!rig.machine.is_finished());
    rig.answer(4, WRITTEN);
    assert!(rig.machine.is_finished());
    assert_eq!(rig.core.counts.hints, 1);
}

#[test]
fn an_owner_that_does_not_answer_for_long_gets_it_too() {
    let mut rig = wide(Level::Quorum);
    rig.answer(1, WRITTEN);
    rig.answer(2, WRITTEN);
    rig.pass(HINT_AFTER_MS - 1);
    assert_eq!(hints(&rig), []);
    rig.pass(1);
    assert_eq!(hints(&rig), [(4, vec![3], false)]);
    rig.answer(4, WRITTEN);
    assert!(!rig.machine.is_finished(), "it may still answer");
    rig.answer(3, WRITTEN);
    assert!(rig.machine.is_finished());
}

#[test]
fn a_long_value_is_not_sent_again_while_it_is_on_its_way() {
    let mut view = View::clone(&wide_view());
    view.value_bytes_max = 1 << 20;
    let mut core = core_of(Arc::new(view));
    let mut start = begin(&mut core, Side::Write, Level::Quorum);
    (start.timeout_ms, start.deadline_ms) = (10_000, NOW.mono_ms + 10_000);
    let origin = Origin {
        stamp: core.mint(start.hash, NOW),
        op: start.op,
    };
    let value = Bytes::from(vec![7; 1 << 20]);
    let machine = WriteOperation::new(start, origin, Some(value), None);
    let mut rig = Rig::new(core, machine.expect("a sound write"));
    rig.answer(1, WRITTEN);
    rig.answer(2, WRITTEN);
    rig.pass(2 * HINT_AFTER_MS);
    assert_eq!(hints(&rig), []);
    rig.pass(HINT_AFTER_MS);
    assert_eq!(hints(&rig), [(4, vec![3], false)], "it has stopped");
}

#[test]
fn refusals_that_stay_leave_no_hint() {
    for (kind, passing) in [
        (RefusalKind::SkewedClock, false),
        (RefusalKind::BadChecksum, false),
        (RefusalKind::Full, true),
        (RefusalKind::Damaged, true),
    ] {
        let mut rig = wide(Level::Quorum);
        rig.answer(1, WRITTEN);
        rig.answer(2, WRITTEN);
        rig.answer(3, refusal(kind));
        assert_eq!(!hints(&rig).is_empty(), passing, "{kind}");
    }
}

#[test]
fn a_hint_counts_at_no_other_level_than_available() {
    let mut rig = wide(Level::Quorum);
    lose(&mut rig, 2);
    lose(&mut rig, 3);
    rig.answer(1, WRITTEN);
    assert_eq!(
        failure(&rig),
        Some((ErrorKind::Overloaded, Outcome::Unknown))
    );
    assert_eq!(hints(&rig), [], "a failed write is not spread");
    assert!(rig.machine.is_finished());
}

#[test]
fn at_available_one_fallback_is_enough_and_the_owners_get_it_after() {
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
        "each may be the only one to take it"
    );
    assert_eq!(rig.done, None);
    rig.answer(5, WRITTEN);
    assert!(matches!(rig.done, Some(Ok(_))), "{:?}", rig.done);
}

#[test]
fn at_available_slow_owners_are_not_waited_for() {
    let mut rig = wide(Level::Available);
    rig.pass(FALL_BACK_AFTER_MS);
    assert_eq!(hints(&rig).len(), 3);
    rig.answer(2, WRITTEN);
    assert!(matches!(rig.done, Some(Ok(_))), "an owner is as good");
}

#[test]
fn the_next_fallback_is_asked_for_one_that_fails_and_one_may_keep_it_for_several() {
    let mut rig = wide(Level::Available);
    for node in 1..=3 {
        lose(&mut rig, node);
    }
    rig.answer(4, refusal(RefusalKind::Full));
    rig.respond(5, 1, Err(too_busy()));
    assert_eq!(hints(&rig).len(), 3, "nobody else is left");
    rig.answer(6, WRITTEN);
    assert!(matches!(rig.done, Some(Ok(_))));
    assert_eq!(
        hints(&rig)[3..],
        [(6, vec![1], true)],
        "one after the other"
    );
    rig.answer(6, WRITTEN);
    assert_eq!(hints(&rig)[4..], [(6, vec![2], true)]);
}

/// Owner 3 has missed a write that the others have taken.
fn missed_by_one(core: Core) -> Rig<WriteOperation> {
    let mut rig = put_by(core, Level::Quorum);
    lose(&mut rig, 3);
    rig.answer(1, WRITTEN);
    rig.answer(2, WRITTEN);
    rig
}

#[test]
fn who_has_no_room_is_offered_another_record_only_if_nobody_has_that() {
    let mut rig = missed_by_one(core_of(wide_view()));
    for holder in [4, 5, 6] {
        rig.answer(holder, refusal(RefusalKind::Full));
    }
    let mut rig = missed_by_one(rig.core);
    assert_eq!(
        hints(&rig),
        [(1, vec![3], false)],
        "who had no room is passed over"
    );
    rig.answer(1, refusal(RefusalKind::Full));
    rig.answer(2, refusal(RefusalKind::Full));
    let rig = missed_by_one(rig.core);
    assert_eq!(hints(&rig), []);
    assert!(rig.machine.is_finished());

    let mut rig = put_by(rig.core, Level::Available);
    for node in 1..=3 {
        lose(&mut rig, node);
    }
    let asked: Vec<_> = hints(&rig).into_iter().map(|(holder, ..)| holder).collect();
    assert_eq!(asked, [4, 5, 6]);
}

#[test]
fn an_owner_keeps_it_for_another_if_no_fallback_is_there() {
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
    vast.validate().expect("a sound view");

    let mut rig = missed_by_one(core_of(Arc::new(vast)));
    let holder = |rig: &Rig<WriteOperation>| hints(rig).last().map(|(holder, ..)| *holder);
    while let Some(absent @ 4..) = holder(&rig) {
        rig.respond(absent, 1, Err(not_sent()));
    }
    assert_eq!(hints(&rig).last(), Some(&(1, vec![3], false)));
    rig.respond(1, 1, Err(not_sent()));
    assert_eq!(holder(&rig), Some(2));
    rig.respond(2, 1, Err(not_sent()));
    assert!(rig.machine.is_finished(), "there is nobody else");
}

#[test]
fn in_a_small_cluster_an_owner_keeps_it_for_another() {
    let mut rig = put(Level::Quorum);
    lose(&mut rig, 3);
    rig.answer(1, WRITTEN);
    rig.answer(2, WRITTEN);
    assert_eq!(hints(&rig), [(1, vec![3], false)], "there is nobody else");
    rig.respond(1, 1, Err(too_busy()));
    assert_eq!(hints(&rig)[1..], [(2, vec![3], false)]);
    rig.answer(2, WRITTEN);
    assert!(rig.machine.is_finished());
}

#[test]
fn where_nobody_can_be_reached_an_available_write_fails_by_its_deadline() {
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
fn a_new_view_counts_no_hint_of_the_old_one() {
    let mut rig = put_by(core(), Level::Available);
    for node in 1..=3 {
        rig.respond(node, 1, Err(not_sent()));
    }
    rig.view(&view(2));
    rig.answer(4, WRITTEN);
    assert!(matches!(rig.done, Some(Ok(_))), "now it is an owner");
    assert!(hints(&rig).iter().all(|(holder, ..)| *holder == 4));
}

#[test]
fn an_owner_whose_certificate_has_ended_gets_the_record_from_a_fallback() {
    let mut rig = wide(Level::Quorum);
    let ended = Error::new(ErrorKind::Unauthorized, "its certificate has ended");
    rig.respond(3, 1, Err(SendFailure::Rejected(ended, None)));
    rig.answer(1, WRITTEN);
    rig.answer(2, WRITTEN);
    assert_eq!(hints(&rig), [(4, vec![3], false)]);
}
