use super::*;
use annulet_protocol::record::Kind;
use std::collections::BTreeSet;

const DAY_MS: u64 = 86_400_000;

/// Replica 1 holds a version that is this far ahead, and replica 2 completes the quorum.
fn meet(rig: &mut Rig<WriteOperation>, ahead_ms: u64) -> Version {
    let version = record(ahead_ms, None).head.version;
    let superseded = Some(version);
    rig.answer(1, Answer::Written(Written::new(superseded)));
    rig.answer(2, WRITTEN);
    if rig.machine.restamps.lookup.is_some() {
        rig.answer(1, Answer::FoundHead(record(ahead_ms, None).head));
    }
    version
}

/// A tombstone 5 ms above the put, and the reply of a replica that has it.
fn delete() -> (Head, Answer) {
    let head = Head {
        kind: Kind::Tombstone,
        ..record(5, None).head
    };
    let superseded = Some(head.version);
    (head, Answer::Written(Written::new(superseded)))
}

/// Replicas 1 and 2 have the delete, and replica 1 has reported that it is a tombstone.
fn after_a_delete() -> Rig<WriteOperation> {
    let mut rig = put(Level::Quorum);
    let (head, superseded) = delete();
    (1..=2).for_each(|node| rig.answer(node, superseded.clone()));
    rig.answer(1, Answer::FoundHead(head));
    assert_eq!((&rig.done, records(&rig).len()), (&None, 3));
    rig
}

fn answer_write(rig: &mut Rig<WriteOperation>, node: u64, response: Response) {
    let first = rig.sent.iter().find(|send| send.node == NodeId(node));
    rig.respond_to(node, first.unwrap().attempt, 1, response);
}

/// Whether the put has failed without taking a new timestamp.
fn has_given_up(rig: &Rig<WriteOperation>) -> bool {
    let error = rig.done.as_ref().and_then(|done| done.as_ref().err());
    let stamps: BTreeSet<_> = records(rig).iter().map(|one| one.head.version).collect();
    error.is_some_and(|error| error.message().contains("was deleted")) && stamps.len() == 1
}

#[test]
fn a_put_that_may_have_been_read_does_not_pass_a_delete() {
    let mut rig = put(Level::Quorum);
    let (head, superseded) = delete();
    rig.answer(1, WRITTEN);
    rig.answer(2, superseded);
    rig.answer(1, Answer::FoundHead(records(&rig)[0].head));
    assert_eq!(rig.done, None, "replica 1 lacks the higher version");
    rig.answer(2, Answer::FoundHead(head));
    assert!(has_given_up(&rig));
    for response in [Ok(WRITTEN), Err(unanswered())] {
        let mut rig = after_a_delete();
        answer_write(&mut rig, 3, response);
        assert!(has_given_up(&rig));
    }
    let mut rig = after_a_delete();
    rig.pass(TIMEOUT_MS / 2);
    assert!(has_given_up(&rig));
}

#[test]
fn a_put_fails_instead_of_losing_to_a_delete_at_a_replica_that_may_have_forgotten_it() {
    let mut rig = put(Level::Quorum);
    let (head, _) = delete();
    let unsure = Written {
        superseded: Some(head.version),
        was_stored: Some(annulet_protocol::message::WasStored::Unsure),
    };
    rig.answer(1, WRITTEN);
    rig.answer(2, Answer::Written(unsure));
    rig.answer(2, Answer::FoundHead(head));
    let error = rig.done.unwrap().unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome()),
        (ErrorKind::Unavailable, Some(crate::Outcome::Unknown))
    );
}

#[test]
fn a_put_does_not_pass_a_delete_because_its_clock_was_set_back() {
    let mut rig = put(Level::Quorum);
    let (head, superseded) = delete();
    rig.answer(1, WRITTEN);
    rig.now.wall_ms -= 10_000;
    rig.answer(2, superseded);
    rig.answer(2, Answer::FoundHead(head));
    assert!(has_given_up(&rig));
}

#[test]
fn a_put_that_cannot_pass_a_delete_from_the_future_fails_and_its_retry_passes() {
    for ahead_ms in [26, 626, 1_000] {
        for third in [
            Ok(WRITTEN),
            Ok(refusal(RefusalKind::SkewedClock)),
            Err(unanswered()),
        ] {
            let mut rig = put(Level::Quorum);
            let head = Head {
                kind: Kind::Tombstone,
                ..record(ahead_ms, None).head
            };
            let superseded = Some(head.version);
            (1..=2).for_each(|node| rig.answer(node, Answer::Written(Written::new(superseded))));
            rig.answer(1, Answer::FoundHead(head));
            answer_write(&mut rig, 3, third);
            let unknown = (ErrorKind::Unavailable, Outcome::Unknown);
            assert_eq!(failure(&rig), Some(unknown), "{ahead_ms} ms");
            let retry = begin(&mut rig.core, Side::Write, Level::Quorum);
            assert!(rig.core.next_stamp_after(&retry, None, NOW) > head.version.stamp);
        }
    }
}

#[test]
fn a_put_that_no_replica_has_stored_passes_a_delete() {
    let mut rig = after_a_delete();
    answer_write(&mut rig, 3, Ok(delete().1));
    (1..=2).for_each(|node| rig.answer(node, WRITTEN));
    let done = rig.done.unwrap().unwrap();
    assert!(done.version > delete().0.version && done.superseded.is_none());
}

#[test]
fn a_put_that_cannot_be_ordered_fails_only_at_a_level_that_promises_order() {
    for (level, fails) in [(Level::Quorum, true), (Level::Available, false)] {
        let mut rig = put(level);
        rig.answer(1, delete().1);
        answer_write(&mut rig, 2, Ok(WRITTEN));
        (1..=3).for_each(|node| rig.respond(node, 1, Err(unanswered())));
        let unknown = (ErrorKind::Unavailable, Outcome::Unknown);
        assert!(rig.done.is_some());
        assert_eq!(failure(&rig), fails.then_some(unknown));
    }
}

#[test]
fn a_write_overtakes_a_future_version_once() {
    let mut rig = put(Level::Quorum);
    let future = meet(&mut rig, DAY_MS);
    assert_eq!((&rig.done, rig.sent.len()), (&None, 6));
    let concurrent = meet(&mut rig, DAY_MS + 1);
    let done = rig.done.unwrap().unwrap();
    assert!(done.version > future);
    assert_eq!(done.superseded, Some(concurrent));
}

#[test]
fn a_write_whose_second_timestamp_is_refused_has_an_unknown_outcome() {
    let mut rig = put(Level::Quorum);
    meet(&mut rig, DAY_MS);
    (1..=3).for_each(|node| rig.answer(node, refusal(RefusalKind::SkewedClock)));
    assert_eq!(
        failure(&rig),
        Some((ErrorKind::Unavailable, Outcome::Unknown))
    );
}

#[test]
fn a_write_does_not_overtake_a_later_call_of_its_own_client() {
    let mut rig = put(Level::Quorum);
    let superseded = Some(record(DAY_MS, None).head.version);
    rig.answer(1, Answer::Written(Written::new(superseded)));
    let later = begin(&mut rig.core, Side::Write, Level::Quorum);
    rig.core.next_stamp_after(&later, None, NOW);
    rig.answer(2, WRITTEN);
    assert_eq!(rig.sent.len(), 3);
    let error = rig.done.unwrap().unwrap_err();
    assert!(error.message().contains("clocks"), "{error}");
}

#[test]
fn a_later_touch_of_its_own_client_does_not_make_a_put_lose_to_an_earlier_write() {
    let mut rig = put(Level::Quorum);
    let later = begin(&mut rig.core, Side::Write, Level::Quorum);
    rig.core
        .clock
        .next_renewal_stamp(later.key_id, later.op.sequence, NOW);
    let earlier = meet(&mut rig, 5);
    assert!(records(&rig).last().unwrap().head.version > earlier);
}

#[test]
fn a_later_write_that_was_never_sent_does_not_make_a_put_lose_to_an_earlier_write() {
    let mut rig = put(Level::Quorum);
    let later = begin(&mut rig.core, Side::Write, Level::Quorum);
    rig.core.next_stamp_after(&later, None, NOW);
    rig.core.clock.withdraw(later.key_id, later.op.sequence);
    let earlier = meet(&mut rig, 5);
    assert!(records(&rig).last().unwrap().head.version > earlier);
}

#[test]
fn a_write_is_stamped_above_a_future_mark_a_limited_number_of_times() {
    let mut rig = put(Level::Available);
    for days in 1..=5 {
        assert_eq!(rig.done, None);
        let closed = record(days * DAY_MS, None).head.version.stamp;
        let refusal = Refusal {
            closed: Some(closed),
            ..Refusal::new(RefusalKind::SkewedClock, "closed")
        };
        rig.answer(1, Answer::Refused(refusal));
        let last = records(&rig).last().unwrap().head.version.stamp;
        assert_eq!(last > closed, days < 5);
    }
    assert_eq!(
        failure(&rig),
        Some((ErrorKind::Unavailable, Outcome::Unknown))
    );
}

#[test]
fn only_the_latest_write_of_a_client_overtakes_a_version_that_is_almost_reached() {
    for ahead_ms in [1, 400, 1_000] {
        let mut rig = put(Level::Quorum);
        meet(&mut rig, ahead_ms);
        assert_eq!((&rig.done, records(&rig).len()), (&None, 6));
        let mut rig = put(Level::Quorum);
        let later = begin(&mut rig.core, Side::Write, Level::Quorum);
        rig.core.next_stamp_after(&later, None, NOW);
        let winner = meet(&mut rig, ahead_ms);
        assert_eq!(rig.done.unwrap().unwrap().superseded, Some(winner));
    }
}

#[test]
fn a_jump_of_cluster_time_does_not_make_a_write_look_slow() {
    for ahead_ms in [26, 516, 1_000] {
        let mut rig = put(Level::Quorum);
        rig.now.wall_ms += DAY_MS;
        let earlier = meet(&mut rig, ahead_ms);
        assert_eq!(rig.done, None);
        assert!(records(&rig).last().unwrap().head.version > earlier);
    }
}

#[test]
fn a_slow_write_overtakes_only_versions_that_may_precede_its_call() {
    for (ahead_ms, overtakes) in [(1, true), (25, true), (26, false), (90, false), (91, true)] {
        let mut rig = put(Level::Quorum);
        rig.pass(90);
        let other = meet(&mut rig, ahead_ms);
        let last = records(&rig).last().unwrap().head.version;
        assert_eq!(last > other, overtakes, "{ahead_ms} ms");
        assert_eq!(rig.done.is_none(), overtakes, "{ahead_ms} ms");
    }
}
