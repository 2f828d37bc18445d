//! A write that meets a higher version, at replicas that know whether they have stored it.

use super::*;
use annulet_protocol::hash::KeyId;
use annulet_protocol::message::WasStored;

fn higher(ahead_ms: u64, was_stored: bool) -> Answer {
    Answer::Written(Written {
        superseded: Some(record(ahead_ms, None).head.version),
        was_stored: Some(if was_stored {
            WasStored::Yes
        } else {
            WasStored::No
        }),
    })
}

fn is_restamped(rig: &Rig<WriteOperation>) -> bool {
    let records = records(rig);
    records[0].head.version < records[records.len() - 1].head.version
}

/// Replica 1 has stored the put, and replica 2 never has.
fn undecided(core: Core) -> Rig<WriteOperation> {
    let mut rig = put_by(core, Level::Quorum);
    rig.answer(1, WRITTEN);
    rig.answer(2, higher(5, false));
    rig
}

/// Starts a later put of the rig's client.
fn later_put(rig: &mut Rig<WriteOperation>) -> WriteOperation {
    let ctx = begin(&mut rig.core, Side::Write, Level::Quorum);
    let stamp = rig.core.next_stamp_after(&ctx, None, NOW);
    let origin = Origin { stamp, op: ctx.op };
    WriteOperation::new(ctx, origin, None, None).unwrap()
}

#[test]
fn the_third_replica_decides_between_two_that_differ() {
    for was_stored in [true, false] {
        let mut rig = undecided(core());
        rig.pass(150);
        assert_eq!((&rig.done, rig.sent.len()), (&None, 3));
        rig.answer(3, higher(5, was_stored));
        assert_eq!(
            (rig.done.is_some(), is_restamped(&rig)),
            (was_stored, !was_stored)
        );
    }
}

#[test]
fn a_replica_is_not_awaited_for_long_nor_at_all_if_it_is_down() {
    let mut rig = undecided(core());
    rig.pass(200);
    assert!(is_restamped(&rig));
    let with = |down: &[u64], slow_replies| {
        let mut core = core();
        down.iter()
            .for_each(|node| core.record_failure(NodeId(*node)));
        for _ in 0..slow_replies {
            core.peers
                .record_time(Side::Write, NodeId(3), NOW.mono_ms, 20_000);
        }
        is_restamped(&undecided(core))
    };
    assert!(with(&[3], 0));
    assert!(!with(&[2, 3], 0) && !with(&[], 20));
}

#[test]
fn a_delayed_write_yields_only_if_a_quorum_has_later_ones() {
    for (second_ms, restamps) in [(60, false), (5, true)] {
        let mut rig = put(Level::Quorum);
        rig.pass(90);
        rig.answer(1, higher(60, false));
        rig.answer(2, higher(second_ms, false));
        assert_eq!(
            (rig.done.is_none(), is_restamped(&rig)),
            (restamps, restamps)
        );
    }
}

#[test]
fn a_busy_client_stamps_its_write_again() {
    let mut rig = put(Level::Quorum);
    for number in 0..10_000 {
        rig.core.clock.next_stamp(KeyId(number), 9 + number, NOW);
    }
    (1..=2).for_each(|node| rig.answer(node, higher(5, false)));
    assert!(is_restamped(&rig));
}

#[test]
fn a_write_waits_for_the_result_of_a_later_one_of_its_client() {
    for (answer, succeeds) in [(WRITTEN, true), (refusal(RefusalKind::Forbidden), false)] {
        let mut rig = put(Level::Quorum);
        let mut later = later_put(&mut rig);
        let effects = later.start(&mut rig.core, NOW);
        (1..=2).for_each(|node| rig.answer(node, higher(5, false)));
        rig.pass(3);
        assert_eq!((&rig.done, is_restamped(&rig)), (&None, false));
        for effect in effects {
            if let Effect::Send(send) = effect {
                let from = (send.node, send.attempt);
                later.handle_response(&mut rig.core, rig.now, from, Some(1), Ok(answer.clone()));
            }
        }
        rig.pass(3);
        assert_eq!(
            (rig.done.is_some(), is_restamped(&rig)),
            (succeeds, !succeeds)
        );
    }
}

#[test]
fn a_write_does_not_wait_for_a_later_one_that_was_cancelled() {
    let mut rig = put(Level::Quorum);
    let mut later = later_put(&mut rig);
    later.start(&mut rig.core, NOW);
    (1..=2).for_each(|node| rig.answer(node, higher(5, false)));
    later.cancel(&mut rig.core);
    rig.pass(3);
    assert!(is_restamped(&rig));
}

#[test]
fn a_write_that_waits_for_a_later_one_is_not_woken_by_its_abandoned_lookup() {
    let mut rig = put(Level::Quorum);
    let unsure = Written {
        superseded: Some(record(5, None).head.version),
        was_stored: Some(WasStored::Unsure),
    };
    rig.answer(1, Answer::Written(unsure));
    rig.answer(2, higher(5, false));
    let lookup_end_ms = rig.machine.restamps.next_wake_ms().unwrap();
    later_put(&mut rig).start(&mut rig.core, NOW);
    let write = rig.sent.iter().find(|send| send.node == NodeId(3));
    rig.respond_to(3, write.unwrap().attempt, 1, Ok(higher(5, false)));
    rig.now.mono_ms = lookup_end_ms;
    rig.machine.handle_timer(&mut rig.core, rig.now);
    assert!(rig.machine.next_wake_ms() > Some(lookup_end_ms));
}

#[test]
fn later_writes_that_were_not_yet_sent_stay_above_a_new_timestamp() {
    let mut rig = put(Level::Quorum);
    let queued = [later_put(&mut rig), later_put(&mut rig)];
    (1..=2).for_each(|node| rig.answer(node, higher(5, false)));
    assert!(is_restamped(&rig));
    let mut last = records(&rig).last().unwrap().head.version;
    for mut later in queued {
        later.start(&mut rig.core, NOW);
        let version = later.change.head().unwrap().version;
        assert!(version > last);
        last = version;
    }
}
