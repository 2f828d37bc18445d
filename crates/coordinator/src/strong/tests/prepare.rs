//! Tests of which replicas a round asks for promises.

use super::*;
use annulet_protocol::message::Refusal;

#[test]
fn prepare_goes_to_a_third_replica_on_refusal_failure_or_delay() {
    let third = [(3, "prepare")];
    let mut rig = start(set("v", Condition::Always));
    rig.pass(PROMPT_MS - 1);
    assert_eq!(rig.sent.len(), 2);
    rig.pass(1);
    assert_eq!(rig.sent_since(2), third);
    rig.promise(3, &Promise::default());
    rig.promise(1, &Promise::default());
    assert_eq!(rig.sent_since(3)[0].1, "accept");
    for refused in [refusal(RefusalKind::Full), preempted(1 << 40)] {
        let mut rig = start(set("v", Condition::Always));
        rig.answer(2, refused);
        assert_eq!(rig.sent_since(2), third);
    }
    let mut rig = start(set("v", Condition::Always));
    rig.respond(1, 1, Err(not_sent()));
    assert_eq!(rig.sent_since(2), third);
}

#[test]
fn prepare_goes_to_the_fastest_replicas_or_to_all_under_contention() {
    let mut core = accepted_by(&[]);
    for (node, took_us) in [(1, 50_000), (2, 900), (3, 900)] {
        core.peers
            .record_time(Side::Write, NodeId(node), 0, took_us);
    }
    let mut rig = start_in(core, set("w", Condition::Always));
    assert_eq!(rig.sent_since(0), [(2, "prepare"), (3, "prepare")]);
    let slot = (rig.machine.ctx.bucket().number, rig.machine.ctx.key.clone());
    rig.core.proposer.record_round(&slot, true);
    let rig = start_in(rig.core, set("x", Condition::Always));
    assert_eq!(rig.sent.len(), 3);
}

#[test]
fn a_reserved_ballot_lapses_after_half_the_grace_period() {
    let half_ms = strong_view(1).grace_ms(BUCKET) / 2;
    for (age_ms, expected) in [(half_ms - 1, Phase::Accept), (half_ms, Phase::Prepare)] {
        let mut core = accepted_by(&[1, 2]);
        let call = Call {
            bucket: "b",
            key: Bytes::from_static(KEY),
            level: None,
            timeout_ms: TIMEOUT_MS,
        };
        let later = Now::new(NOW.mono_ms + age_ms, NOW.wall_ms + age_ms);
        let ctx = core.begin(later, Side::Write, call).expect("a valid call");
        let mut write =
            StrongOperation::new(ctx, set("w", Condition::Always)).expect("a valid task");
        write.start(&mut core, later);
        assert_eq!(write.phase, expected);
    }
}

fn at_quota() -> Answer {
    Answer::Refused(Refusal::new(RefusalKind::Quota, "the quota is full"))
}

fn adds(rig: &StrongRig) -> bool {
    let last = &rig.sent.last().unwrap().operation;
    matches!(last, Operation::Prepare(prepare) if prepare.adds)
}

#[test]
fn put_reports_a_full_quota_and_then_asks_only_the_full_replicas() {
    let mut rig = start(set("v", Condition::Always));
    assert!(adds(&rig));
    rig.answer(1, at_quota());
    rig.respond(2, 1, Err(not_sent()));
    rig.answer(3, at_quota());
    let error = rig.result().as_ref().unwrap_err();
    assert_eq!(error.message(), "the quota is full");
    let refused = (ErrorKind::Overloaded, Some(Outcome::NotApplied), false);
    assert_eq!(rig.outcome(), refused);
    let mut rig = start_in(rig.core, set("v", Condition::Always));
    rig.answer(1, at_quota());
    rig.answer(3, at_quota());
    assert_eq!(rig.sent_since(0), [(1, "prepare"), (3, "prepare")]);
    assert_eq!(rig.outcome(), refused);
}

#[test]
fn a_replica_at_its_quota_that_missed_a_key_is_asked_again() {
    let mut rig = start(set("v", Condition::Always));
    rig.answer(1, at_quota());
    rig.respond(3, 1, Err(not_sent()));
    rig.promise(2, &shows(1, &SHORT, None));
    assert_eq!(rig.sent_since(3), [(1, "prepare")]);
    assert!(!adds(&rig));
    assert!(!adds(&start(set("v", Condition::Version(ballot(1))))));
}

#[test]
fn a_prepare_that_a_replica_got_twice_does_not_end_its_round() {
    let mut rig = start(set("v", Condition::Always));
    let promised = rig.ballot();
    rig.answer(2, Answer::Preempted(Preempted { promised }));
    rig.pass(5 * PREEMPTED_MS);
    assert_eq!(rig.sent_since(2), [(3, "prepare")]);
    rig.promise(1, &Promise::default());
    rig.promise(3, &Promise::default());
    assert_eq!(rig.accept(1).ballot, promised);
}

#[test]
fn a_late_promise_or_read_is_hedged_once() {
    for (task, side, kind) in [
        (set("v", Condition::Always), Side::Write, "prepare"),
        (read(), Side::Read, "look"),
    ] {
        let mut core = core();
        for (node, took_us) in [(1, 400), (2, 400), (3, 900)] {
            core.peers
                .record_time(side, NodeId(node), NOW.mono_ms, took_us);
        }
        (0..100).for_each(|_| core.hedging.earn());
        let mut rig = start_in(core, task);
        rig.pass(2);
        assert_eq!(rig.sent_since(2), [(3, kind)]);
        rig.pass(50);
        assert_eq!((rig.sent.len(), rig.core.counts.hedges), (3, 1));
        assert!(!rig.core.peers.is_down(NodeId(2)));
    }
}

#[test]
fn the_reply_to_a_probe_is_no_vote() {
    let mut core = core();
    core.sends_probes = true;
    let mut rig = start_in(core, read());
    let asked: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
    rig.answer(asked[0], Answer::Promise(Box::default()));
    rig.answer(asked[2], Answer::Promise(Box::default()));
    assert!(rig.done.is_none());
    rig.answer(asked[1], Answer::Promise(Box::default()));
    assert!(matches!(rig.done, Some(Ok(_))));
}
