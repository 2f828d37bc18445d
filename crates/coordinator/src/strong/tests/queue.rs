//! Tests of taking turns on a hot key.

use super::*;
use annulet_protocol::key_queue::{POLL_MS, Queued};

const HIGH: u64 = u64::MAX / 2;
const WAIT: Answer = Answer::Queued(Queued {
    granted: false,
    rivals: 0,
    ballot: Ballot {
        number: 0,
        proposer: CLIENT,
    },
});

fn begin(mut core: Core, task: Task, is_update: bool) -> StrongRig {
    let call = Call {
        bucket: "b",
        key: Bytes::from_static(KEY),
        level: None,
        timeout_ms: 2_000,
    };
    let ctx = core.begin(NOW, Side::Write, call).unwrap();
    let operation = StrongOperation::new(ctx, task).unwrap();
    Rig::new(
        core,
        StrongOperation {
            is_update,
            ..operation
        },
    )
}

fn put(core: Core) -> StrongRig {
    begin(core, set("v", Condition::Always), false)
}

fn last(rig: &StrongRig) -> (u64, &'static str) {
    rig.sent_since(rig.sent.len() - 1)[0]
}

fn last_two(rig: &StrongRig) -> [u64; 2] {
    [2, 1].map(|back| rig.sent[rig.sent.len() - back].node.0)
}

fn grant(rivals: u32) -> Answer {
    let granted = true;
    let ballot = ballot(HIGH + 100);
    Answer::Queued(Queued {
        granted,
        rivals,
        ballot,
    })
}

fn after_conflict() -> StrongRig {
    let mut rig = put(core());
    for node in asked(&rig) {
        rig.answer(node, preempted(HIGH));
    }
    assert_eq!(last(&rig), (1, "queue"));
    rig
}

fn finish_round(rig: &mut StrongRig) {
    for node in last_two(rig) {
        rig.promise(node, &shows(5, &SHORT, None));
    }
    for node in [1, 2, 3] {
        rig.answer(node, ACCEPTED);
    }
    assert!(matches!(rig.done, Some(Ok(_))), "{:?}", rig.done);
}

fn after_a_turn(rivals: u32) -> Core {
    let mut rig = after_conflict();
    rig.answer(1, grant(rivals));
    assert!(rig.ballot() > ballot(HIGH + 100));
    finish_round(&mut rig);
    assert_eq!(last(&rig), (1, "release"));
    rig.answer(1, WAIT);
    assert!(rig.machine.is_finished());
    rig.core
}

#[test]
fn the_next_write_queues_only_if_others_wanted_the_key() {
    assert_eq!(last(&put(after_a_turn(0))).1, "accept");
    assert_eq!(put(after_a_turn(1)).sent_since(0), [(1, "queue")]);
    assert_eq!(last(&begin(after_a_turn(1), read(), false)).1, "look");
}

#[test]
fn a_loop_keeps_its_turn_after_a_slow_start_and_until_it_ends() {
    let mut rig = put(after_a_turn(1));
    rig.answer(1, grant(1));
    finish_round(&mut rig);
    assert_eq!(last(&rig), (1, "release"));
    let mut rig = put(rig.core);
    rig.pass(400);
    rig.answer(1, grant(1));
    finish_round(&mut rig);
    let mut rig = put(rig.core);
    rig.pass(400);
    for node in [1, 2, 3] {
        rig.answer(node, ACCEPTED);
    }
    assert!(rig.done.is_some() && rig.sent.len() == 3);
    rig.pass(2);
    assert_eq!(last(&rig), (1, "release"));
}

#[test]
fn an_update_reads_and_writes_in_one_turn_and_an_abandoned_one_releases_it() {
    for commits in [true, false] {
        let mut rig = begin(after_a_turn(1), read(), true);
        assert_eq!(rig.sent_since(0), [(1, "queue")]);
        rig.answer(1, grant(1));
        for node in last_two(&rig) {
            rig.answer(node, answer(shows(5, &SHORT, None)));
        }
        assert_eq!(rig.value(), Some(SHORT));
        if commits {
            let rig = begin(rig.core, set("v", Condition::Always), true);
            assert_eq!(last(&rig).1, "prepare");
        } else {
            rig.pass(50);
            assert_eq!(last(&rig), (1, "release"));
        }
    }
}

#[test]
fn updates_that_write_nothing_stop_taking_turns_until_a_write_conflicts() {
    let mut rig = begin(after_a_turn(1), read(), true);
    rig.answer(1, grant(1));
    for node in last_two(&rig) {
        rig.answer(node, answer(shows(5, &SHORT, None)));
    }
    rig.pass(50);
    let mut rig = begin(rig.core, read(), true);
    assert_eq!(last(&rig).1, "look");
    for node in last_two(&rig) {
        rig.answer(node, answer(shows(5, &SHORT, None)));
    }
    assert!(rig.machine.is_finished(), "it has parked no turn");

    let mut rig = begin(rig.core, set("v", Condition::Absent), true);
    rig.answer(1, grant(1));
    for node in last_two(&rig) {
        rig.promise(node, &shows(5, &SHORT, None));
    }
    for node in [1, 2, 3] {
        rig.answer(node, ACCEPTED);
    }
    let error = rig.done.clone().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict);
    rig.pass(50);
    assert_eq!(begin(rig.core, read(), true).sent_since(0), [(1, "queue")]);
}

#[test]
fn a_write_succeeds_although_the_replicas_refuse_or_are_down_or_silent_when_asked_for_a_turn() {
    let mut rig = after_conflict();
    rig.answer(1, refusal(RefusalKind::Unsupported));
    rig.respond(2, 1, Err(not_sent()));
    assert_eq!(last(&rig), (3, "queue"));
    rig.pass(POLL_MS + STOPPED_MS);
    finish_round(&mut rig);
    assert!(rig.machine.is_finished());
}

#[test]
fn a_write_that_gets_no_turn_is_not_applied_and_names_contention() {
    let mut rig = after_conflict();
    let before = rig.sent.len();
    while rig.done.is_none() {
        rig.answer(1, WAIT);
        rig.pass(POLL_MS);
    }
    assert!(
        rig.sent_since(before)
            .iter()
            .all(|sent| *sent == (1, "queue"))
    );
    let error = rig.done.unwrap().unwrap_err();
    assert_eq!(error.outcome(), Some(Outcome::NotApplied));
    assert!(error.message().contains("contention"), "{error}");
    assert_eq!(rig.cancelled.len(), 1);
}

#[test]
fn a_preempted_write_reads_the_log_while_it_waits_for_the_refusal_that_decides_its_outcome() {
    let mut rig = put(after_a_turn(0));
    let accept = rig.sent.iter().find(|send| send.node.0 == 3);
    let accept = accept.unwrap().attempt;
    for node in [1, 2] {
        rig.answer(node, preempted(HIGH + 1_000));
    }
    rig.pass(10);
    assert_eq!(rig.sent_since(3), [1, 2, 3].map(|node| (node, "look")));
    assert!(rig.machine.exposed);
    rig.respond_to(3, accept, 1, Ok(preempted(HIGH + 1_000)));
    rig.pass(2_000);
    assert_eq!(rig.outcome().1, Some(Outcome::NotApplied));
}

#[test]
fn a_write_that_one_replica_accepted_asks_all_for_its_outcome_instead_of_queueing() {
    let mut rig = put(after_a_turn(0));
    rig.answer(1, ACCEPTED);
    for node in [2, 3] {
        rig.answer(node, preempted(HIGH + 1_000));
    }
    rig.pass(10);
    assert_eq!(rig.sent_since(3), [1, 2, 3].map(|node| (node, "look")));
}

#[test]
fn a_write_of_a_lock_does_not_spend_its_lease_on_a_silent_queue() {
    for (until_ms, first) in [(0, "prepare"), (NOW.mono_ms + 30, "queue")] {
        let mut hot = after_conflict();
        hot.answer(1, WAIT);
        let call = Call {
            bucket: "b",
            key: Bytes::from_static(KEY),
            level: None,
            timeout_ms: 2_000,
        };
        let ctx = hot.core.begin(NOW, Side::Write, call).unwrap();
        let operation = StrongOperation::new(ctx, set("v", Condition::Always)).unwrap();
        let mut rig = Rig::new(hot.core, operation.queue_until(until_ms));
        assert_eq!(last(&rig).1, first);
        rig.pass(30);
        assert_eq!(last(&rig).1, "prepare");
    }
}

#[test]
fn distant_read_settles_a_key_although_its_turn_expires() {
    for is_update in [false, true] {
        let mut rig = begin(core(), read(), is_update);
        let unsettled = answer(shows(5, &SHORT, Some(ballot(6))));
        let (mut answered, mut reads) = (0, 0);
        while last(&rig).1 != "prepare" {
            assert!(reads < 4, "{:?}", rig.sent_since(0));
            let is_queued = last(&rig).1 == "queue";
            rig.pass(if is_queued { 0 } else { 200 });
            let asked = rig.sent_since(answered);
            answered += asked.len();
            for (node, _) in asked.into_iter().take(2) {
                rig.answer(
                    node,
                    if is_queued {
                        grant(0)
                    } else {
                        unsettled.clone()
                    },
                );
            }
            reads += u32::from(!is_queued);
            rig.pass(30);
        }
    }
}
