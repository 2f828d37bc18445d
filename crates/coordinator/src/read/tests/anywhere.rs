//! Tests of reads at level `available`, and of reading data written at that level. In the wide
//! view, the replicas are 1, 2, 3 and the fallbacks 4, 5, 6.

use super::*;

fn wide() -> Rig<ReadOperation> {
    read_by(core_of(wide_view()), Level::Available, false)
}

/// A read whose replicas have all failed, so that it has asked the fallback nodes.
fn with_failed_replicas() -> Rig<ReadOperation> {
    let mut rig = wide();
    while rig.core.retries.spend() {}
    for _ in 1..=3 {
        let last = rig.sent.iter().rev().find(|send| send.node.0 <= 3).unwrap();
        rig.respond(last.node.0, 1, Err(too_busy()));
    }
    rig
}

#[test]
fn one_replica_is_enough() {
    let mut rig = wide();
    let first = asked(&rig);
    assert_eq!(first.len(), 1);
    assert!(first[0].0 <= 3);
    rig.answer(first[0].0, found(5));
    assert_eq!(value(&rig), Some(text(5)));
    assert!(rig.machine.is_finished());
}

#[test]
fn unreachable_replica_makes_the_read_ask_a_fallback_too() {
    let mut rig = wide();
    let first = asked(&rig)[0];
    rig.respond(first.0, 1, Err(not_sent()));
    let more = rig.sent_since(1);
    assert_eq!(more.len(), 2, "{more:?}");
    assert_eq!(more[1], (4, "hinted"));
    let other = more[0].0;
    rig.answer(other, found(3));
    assert_eq!(rig.done, None, "the fallback may have something newer");
    rig.answer(4, found(9));
    assert_eq!(value(&rig), Some(text(9)));
    assert_eq!(
        rig.sent_since(3),
        [(other, "repair")],
        "the value must be written back to the replica"
    );
    rig.answer(other, WRITTEN);
    assert!(rig.machine.is_finished());
}

#[test]
fn fallbacks_answer_when_all_replicas_fail() {
    let mut rig = with_failed_replicas();
    let fallbacks = [(4, "hinted"), (5, "hinted"), (6, "hinted")];
    assert_eq!(rig.sent_since(0)[3..], fallbacks);
    rig.answer(4, ABSENT);
    rig.answer(5, found(5));
    assert_eq!(rig.done, None);
    rig.answer(6, ABSENT);
    assert_eq!(value(&rig), Some(text(5)));
    assert!(rig.machine.is_finished(), "a fallback must not be repaired");

    let mut rig = with_failed_replicas();
    for node in 4..=6 {
        rig.answer(node, ABSENT);
    }
    assert_eq!(value(&rig), Some(None));
}

#[test]
fn one_fallback_is_enough_when_the_others_fail() {
    let mut rig = with_failed_replicas();
    rig.respond(4, 1, Err(too_busy()));
    rig.answer(6, found(5));
    rig.respond(5, 1, Err(too_busy()));
    assert_eq!(value(&rig), Some(text(5)));
}

#[test]
fn read_fails_when_no_node_answers() {
    let mut rig = with_failed_replicas();
    for node in 4..=6 {
        rig.respond(node, 1, Err(too_busy()));
    }
    assert_eq!(error(&rig), Some(ErrorKind::Overloaded));

    let mut rig = wide();
    rig.pass(TIMEOUT_MS);
    assert_eq!(error(&rig), Some(ErrorKind::Timeout));
}

#[test]
fn slow_replicas_make_the_read_ask_fallbacks() {
    let mut rig = wide();
    rig.pass(3 * READ_OVERDUE_MS);
    let asked = rig.sent_since(0);
    assert!(asked.len() >= 5, "{asked:?}");
    assert!(asked.contains(&(4, "hinted")));
}

/// The replicas are 1, 2 and 3. Node 4 is an incoming replica and has the lowest latency.
fn joint() -> Rig<ReadOperation> {
    let mut core = core_of(joint_view());
    core.peers
        .record_time(Side::Read, NodeId(4), NOW.mono_ms, 1);
    read_by(core, Level::Available, false)
}

/// Fails `count` replicas permanently, each after it was asked.
fn fail_replicas(rig: &mut Rig<ReadOperation>, count: usize) {
    for _ in 0..count {
        let last = rig.sent[rig.sent.len() - 1].node;
        assert!(last.0 <= 3, "the current replicas must be asked first");
        rig.answer(last.0, refusal(RefusalKind::Corrupt));
    }
}

#[test]
fn incoming_replica_is_asked_last_and_its_miss_does_not_count() {
    let mut rig = joint();
    assert_eq!(rig.sent.len(), 1);
    fail_replicas(&mut rig, 3);
    assert_eq!(rig.sent_since(3), [(4, "read")]);
    rig.answer(4, ABSENT);
    assert_eq!(error(&rig), Some(ErrorKind::Unavailable));

    let mut rig = joint();
    fail_replicas(&mut rig, 3);
    rig.answer(4, found(5));
    assert_eq!(
        value(&rig),
        Some(text(5)),
        "the only reachable copy must be returned"
    );
}

#[test]
fn read_waits_for_the_incoming_replica_when_fallbacks_miss() {
    let mut rig = read_by(core_of(wide_joint_view()), Level::Available, false);
    for _ in 1..=3 {
        let last = rig.sent.iter().rev().find(|send| send.node.0 <= 3);
        let replica = last.expect("a replica was asked").node;
        rig.answer(replica.0, refusal(RefusalKind::Corrupt));
    }
    rig.answer(5, ABSENT);
    rig.answer(6, ABSENT);
    assert_eq!(rig.done, None);
    rig.answer(4, found(5));
    assert_eq!(value(&rig), Some(text(5)));
}

#[test]
fn read_waits_for_a_slow_replica_and_repairs_the_incoming_one() {
    let mut rig = joint();
    let first = asked(&rig)[0];
    rig.pass(3 * READ_OVERDUE_MS);
    assert_eq!(rig.sent_since(3), [(4, "read")]);
    rig.answer(4, ABSENT);
    assert_eq!(rig.done, None);
    rig.answer(first.0, found(5));
    assert_eq!(value(&rig), Some(text(5)));
    assert_eq!(rig.sent_since(4), [(4, "repair")]);
}

#[test]
fn read_of_the_last_replica_is_not_hedged_to_an_incoming_one() {
    let mut core = core_of(joint_view());
    crate::testing::record_latency(&mut core, 300);
    let mut rig = read_by(core, Level::Available, false);
    fail_replicas(&mut rig, 2);
    (0..20).for_each(|_| rig.core.hedging.earn());
    rig.pass(READ_OVERDUE_MS - 1);
    assert_eq!((rig.sent.len(), rig.core.counts.hedges), (3, 0));
}

#[test]
fn session_write_is_not_reported_lost_while_a_replica_may_have_it() {
    let mut core = core_of(wide_view());
    let ctx = begin(&mut core, Side::Read, Level::One);
    let written = Known::Version(record(9, None).head.version);
    let read = ReadOperation::new(ctx, false).expect("a valid read");
    let mut rig = Rig::new(core, read.at_least(written));
    for next in 0..2 {
        rig.answer(rig.sent[next].node.0, ABSENT);
    }
    rig.pass(TIMEOUT_MS);
    let error = rig.done.clone().expect("a result").expect_err("a failure");
    assert_eq!(error.kind(), ErrorKind::Timeout);
    assert!(!error.message().contains("delete"), "{error}");
}

#[test]
fn session_read_at_one_finds_its_write_in_a_hint() {
    let fallbacks = [(4, "hinted"), (5, "hinted"), (6, "hinted")];
    for kept in [true, false] {
        let mut core = core_of(wide_view());
        let ctx = begin(&mut core, Side::Read, Level::One);
        let written = Known::Version(record(9, None).head.version);
        let read = ReadOperation::new(ctx, false).expect("a valid read");
        let mut rig = Rig::new(core, read.at_least(written));
        for next in 0..3 {
            assert!(
                rig.sent[next].node.0 <= 3,
                "the replicas must be asked first"
            );
            rig.answer(rig.sent[next].node.0, ABSENT);
        }
        assert_eq!(rig.sent_since(3), fallbacks);
        rig.answer(5, ABSENT);
        rig.answer(6, ABSENT);
        assert_eq!(rig.done, None);
        rig.answer(4, if kept { found(9) } else { ABSENT });
        if kept {
            assert_eq!(value(&rig), Some(text(9)))
        } else {
            assert_eq!(error(&rig), Some(ErrorKind::Unavailable))
        }
    }
}
