//! Tests of increments, removal, fencing and the errors for contention.

use super::*;
use crate::strong::increment::{Increment, parse_counter, take_members};
use std::collections::VecDeque;

fn by(by: i64) -> Increment {
    Increment {
        by,
        expires_at_ms: None,
        must_exist: false,
    }
}

fn context(core: &mut Core) -> OpContext {
    let call = Call {
        bucket: "b",
        key: Bytes::from_static(KEY),
        level: None,
        timeout_ms: TIMEOUT_MS,
    };
    core.begin(NOW, Side::Write, call).unwrap()
}

fn increment_in(mut core: Core, members: &[Increment]) -> StrongRig {
    core.hot_keys.is_disabled = true;
    let operation = StrongOperation::increment(context(&mut core), members.to_vec());
    Rig::new(core, operation.unwrap())
}

fn increment_from(value: &'static str, members: &[Increment]) -> StrongRig {
    let mut rig = increment_in(core(), members);
    for node in [1, 2] {
        rig.promise(node, &shows(5, &value.into(), None));
    }
    rig
}

fn finish(rig: &mut StrongRig) -> Vec<std::result::Result<i64, ErrorKind>> {
    for node in [1, 2] {
        rig.answer(node, ACCEPTED);
    }
    counts(rig)
}

fn counts(rig: &StrongRig) -> Vec<std::result::Result<i64, ErrorKind>> {
    let counts = rig.result().clone().unwrap().counts.into_iter();
    counts
        .map(|count| count.map(|count| count.value).map_err(|error| error.kind()))
        .collect()
}

/// Has the accepts of the current round preempted, after node 1 accepted.
fn preempt(rig: &mut StrongRig) -> Accept {
    let accept = rig.accept(1).clone();
    rig.answer(1, ACCEPTED);
    for node in [2, 3] {
        rig.answer(node, preempted(accept.ballot.number + 10));
    }
    accept
}

/// Answers the read by which a preempted write learns its outcome: others wrote over `accept`.
fn show_later(rig: &mut StrongRig, accept: &Accept, writes: u64) {
    let mut register = Register {
        head: accept.head,
        log: accept.log.clone(),
    };
    let mut last = accept.ballot;
    for write in 0..writes {
        last = ballot(accept.ballot.number + 10 + write);
        let turn = Turn {
            ballot: last,
            op: OpId {
                sequence: 100 + write,
                ..OpId::default()
            },
            since: None,
            now_ms: 0,
        };
        let Task::Write(change) = set("500", Condition::Always) else {
            unreachable!()
        };
        register = register.change((BUCKET, KEY), &turn, &change).register;
    }
    let promise = Promise {
        promised: last,
        accepted: Some(Shown {
            ballot: last,
            next: None,
            head: register.head,
            log: Some(register.log),
            value: Some("500".into()),
        }),
    };
    let sent = rig.sent.len();
    while rig.sent.len() == sent {
        rig.pass(1);
    }
    for (node, _) in rig.sent_since(sent) {
        rig.answer(node, answer(promise.clone()));
    }
}

#[test]
fn combined_increments_take_one_round_and_fail_individually() {
    let mut rig = increment_from("40", &[by(1), by(i64::MAX), by(-3)]);
    assert_eq!(rig.accept(1).value, "38");
    assert_eq!(rig.sent.len(), 2 + 3, "prepares and accepts, but no read");
    let overflow = Err(ErrorKind::InvalidInput);
    assert_eq!(finish(&mut rig), [Ok(41), overflow, Ok(38)]);

    let mut rig = increment_in(rig.core, &[by(2)]);
    assert_eq!(rig.sent.len(), 3, "the reserved ballot needs no prepare");
    assert_eq!(finish(&mut rig), [Ok(40)]);
}

#[test]
fn only_the_increment_that_creates_a_counter_sets_its_expiry() {
    let member = |expires_at_ms, must_exist| Increment {
        by: 1,
        expires_at_ms: Some(expires_at_ms),
        must_exist,
    };
    let end = NOW.wall_ms + 60_000;
    let members = [member(1, true), member(end, false), member(end + 1, true)];
    let mut rig = increment_in(core(), &members);
    rig.promise_nothing();
    assert_eq!(rig.accept(1).head.expires_at_ms, Some(end));
    assert_eq!(finish(&mut rig), [Err(ErrorKind::Conflict), Ok(1), Ok(2)]);

    let rig = increment_from("7", &[member(end, false)]);
    assert_eq!(rig.accept(1).head.expires_at_ms, None);
}

#[test]
fn increment_of_a_non_counter_fails_and_keeps_the_value() {
    let mut rig = increment_from("seven", &[by(1)]);
    assert_eq!(rig.accept(1).value, "seven");
    assert_eq!(finish(&mut rig), [Err(ErrorKind::InvalidInput)]);
    for text in [
        "",
        "+1",
        "01",
        "-0",
        " 1",
        "1\n",
        "1.0",
        "9223372036854775808",
    ] {
        assert_eq!(parse_counter(text.as_bytes()), None, "{text:?}");
    }
    assert_eq!(parse_counter(b"-9223372036854775808"), Some(i64::MIN));
}

#[test]
fn a_preempted_increment_returns_the_result_of_the_round_that_was_applied() {
    let mut rig = increment_from("40", &[by(1), by(1)]);
    let accept = preempt(&mut rig);
    show_later(&mut rig, &accept, 3);
    assert_eq!(counts(&rig), [Ok(41), Ok(42)]);
}

#[test]
fn a_forgotten_increment_is_unknown_and_is_not_applied_again() {
    let mut rig = increment_from("40", &[by(1), by(1)]);
    let accept = preempt(&mut rig);
    show_later(&mut rig, &accept, 40);
    while rig.ballot() == accept.ballot {
        rig.pass(1);
    }
    let mut later = shows(accept.ballot.number + 49, &"500".into(), None);
    let shown = later.accepted.as_mut().unwrap();
    let mut register = shown.register().unwrap();
    for sequence in 1..=40 {
        let turn = Turn {
            ballot: ballot(shown.ballot.number + sequence),
            op: OpId {
                sequence,
                ..OpId::default()
            },
            since: None,
            now_ms: 0,
        };
        let touch = Change::Touch {
            expires_at_ms: None,
        };
        register = register.change((BUCKET, KEY), &turn, &touch).register;
    }
    shown.head = register.head;
    shown.log = Some(register.log);
    for node in [1, 2] {
        rig.promise(node, &later);
    }
    assert_eq!(rig.accept(1).value, "500");
    for node in [1, 2] {
        rig.answer(node, ACCEPTED);
    }
    let unknown = (ErrorKind::Unavailable, Some(Outcome::Unknown), true);
    assert_eq!(rig.outcome(), unknown);
}

#[test]
fn members_that_waited_too_long_do_not_join_an_operation() {
    let mut queue = VecDeque::from([1_100, 1_249, 1_250, 2_000]);
    let taken = take_members(&mut queue, 1_000, |deadline_ms| (1_000, *deadline_ms));
    assert_eq!(taken, (vec![1_100, 1_249], vec![1_250, 2_000]));
    assert!(queue.is_empty());
}

#[test]
fn removal_reports_whether_there_was_a_value() {
    for (shown, removed) in [(shows(5, &SHORT, None), true), (Promise::default(), false)] {
        let mut rig = start(Task::Write(Change::Remove));
        for node in [1, 2] {
            rig.promise(node, &shown);
        }
        for node in [1, 2] {
            rig.answer(node, ACCEPTED);
        }
        let done = rig.result().clone().unwrap();
        assert_eq!((done.written.is_some(), done.live), (removed, false));
    }
}

#[test]
fn a_fenced_write_never_shares_its_ballot_number_with_the_previous_version() {
    let mut core = core();
    let operation = StrongOperation::new(context(&mut core), set("v", Condition::Always));
    let mut rig = Rig::new(core, operation.unwrap().fenced());
    let number = rig.ballot().number;
    let mut tied = shows(number, &SHORT, None);
    tied.accepted.as_mut().unwrap().ballot.proposer = Incarnation([0; 16]);
    for node in [1, 2] {
        rig.promise(node, &tied);
    }
    assert!(rig.ballot().number > number);
}

#[test]
fn a_write_that_is_always_preempted_reports_contention() {
    let mut rig = start(set("v", Condition::Always));
    let mut answered = 0;
    while rig.done.is_none() {
        let asked = rig.sent_since(answered);
        let number = rig.ballot().number;
        answered = rig.sent.len();
        for (node, _) in asked {
            rig.answer(node, preempted(number + 1));
        }
        rig.pass(1);
    }
    let error = rig.result().clone().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
    assert!(error.message().contains("contention"), "{error}");
}
