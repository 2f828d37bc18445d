//! Tests of a touch on a key with replicas 1, 2 and 3; see [`testing`](crate::testing).

use super::*;
use crate::error::ErrorKind;
use crate::testing::*;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Absent, Answer, Lacking, Operation, RefusalKind, Written};
use annulet_protocol::record::Record;
use std::assert_matches;

const UNTIL_MS: u64 = WALL_MS + 60_000;
const LACKING: Answer = Answer::Lacking(Lacking {});

fn touch() -> Rig<TouchOperation> {
    let mut core = core();
    let writing = begin(&mut core, Side::Write, Level::Quorum);
    let machine = TouchOperation::touch(writing.reading(), writing, Some(UNTIL_MS));
    Rig::new(core, machine.expect("a valid touch"))
}

/// The record that is touched.
fn session() -> Record {
    record(5, Some(WALL_MS + 500))
}

/// A touch whose read phase found the record on two replicas.
fn found() -> Rig<TouchOperation> {
    let mut rig = touch();
    for at in 0..2 {
        let node = rig.sent[at].node.0;
        rig.answer(node, Answer::FoundHead(session().head));
    }
    rig
}

fn touches(rig: &Rig<TouchOperation>) -> Vec<(u64, &'static str)> {
    rig.sent_since(2)
}

#[test]
fn touch_sends_the_expiry_of_the_read_version_to_all_replicas() {
    let mut rig = found();
    assert_eq!(touches(&rig), [(1, "touch"), (2, "touch"), (3, "touch")]);
    let Operation::Touch(sent) = &rig.sent[2].operation else {
        panic!("expected a touch");
    };
    assert_eq!(sent.version, session().head.version);
    assert_eq!(sent.expiry.at_ms, UNTIL_MS);
    assert_eq!(sent.expiry.verify(BUCKET, KEY, &sent.version), Ok(()));
    assert_eq!(rig.machine.expiry(), Some(sent.expiry));
    rig.answer(1, WRITTEN);
    assert_eq!(rig.done, None);
    rig.answer(2, WRITTEN);
    let done = TouchDone {
        touched: Some(session().head.version),
        superseded: None,
        seen: Some(session().head.version),
    };
    assert_eq!(rig.done, Some(Ok(done)));
    assert!(!rig.machine.is_finished());
    rig.answer(3, WRITTEN);
    assert!(rig.machine.is_finished());
}

#[test]
fn absent_or_expired_record_is_not_touched() {
    let absent = Answer::Absent(Absent::default());
    let expired = Answer::FoundHead(record(5, Some(WALL_MS - 1)).head);
    for answer in [absent, expired] {
        let mut rig = touch();
        for at in 0..2 {
            let node = rig.sent[at].node.0;
            rig.answer(node, answer.clone());
        }
        let done = rig.done.clone().expect("a result").expect("a success");
        assert_eq!(done.touched, None);
        assert_eq!(rig.sent.len(), 2);
        assert!(rig.machine.is_finished());
    }
}

#[test]
fn session_touch_finds_the_sessions_own_write() {
    let mut core = core();
    let writing = begin(&mut core, Side::Write, Level::One);
    let machine = TouchOperation::touch(writing.reading(), writing, Some(UNTIL_MS));
    let machine = machine.expect("a valid touch");
    let written = Known::Version(session().head.version);
    let mut rig = Rig::new(core, machine.at_least(written));
    let behind = rig.sent[0].node.0;
    rig.answer(behind, Answer::Absent(Absent::default()));
    assert_eq!(rig.done, None, "that replica is stale");
    let others: Vec<_> = rig.sent_since(1);
    assert_eq!(
        others.len(),
        2,
        "expected reads of the other replicas: {others:?}"
    );
    rig.answer(others[0].0, Answer::FoundHead(session().head));
    // The record is also read, to repair the stale replica.
    rig.answer(others[0].0, Answer::Found(session()));
    rig.answer(others[0].0, WRITTEN);
    let done = rig.done.clone().expect("a result").expect("a success");
    assert_eq!(done.touched, Some(session().head.version));
}

#[test]
fn touch_reports_the_version_of_an_expired_record() {
    let mut rig = touch();
    let expired = record(5, Some(WALL_MS - 1)).head;
    for at in 0..2 {
        let node = rig.sent[at].node.0;
        rig.answer(node, Answer::FoundHead(expired));
    }
    let done = rig.done.clone().expect("a result").expect("a success");
    assert_eq!((done.touched, done.seen), (None, Some(expired.version)));
}

#[test]
fn touch_reports_a_superseding_version() {
    let mut rig = found();
    let newer = record(9, None).head.version;
    let superseded = Some(newer);
    rig.answer(1, Answer::Written(Written::new(superseded)));
    rig.answer(2, WRITTEN);
    let done = rig.done.clone().expect("a result").expect("a success");
    assert_eq!(done.superseded, Some(newer));
}

#[test]
fn replica_that_lacks_the_version_is_repaired_with_the_new_expiry() {
    let mut rig = found();
    rig.answer(1, LACKING);
    assert_eq!(rig.sent.len(), 5, "no replica is known to have the record");
    rig.answer(2, WRITTEN);
    assert_eq!(rig.sent_since(5), [(2, "read")]);
    rig.answer(2, Answer::Found(session()));
    assert_eq!(rig.sent_since(6), [(1, "repair")]);
    let Operation::Write(incoming) = &rig.sent[6].operation else {
        panic!("expected a repair write");
    };
    assert_eq!(incoming.record.head.expiry, rig.machine.expiry());
    assert_eq!(incoming.record.verify(BUCKET, KEY), Ok(()));
    rig.answer(1, WRITTEN);
    assert_matches!(rig.done, Some(Ok(_)));
    rig.answer(3, WRITTEN);
    assert!(rig.machine.is_finished());
}

#[test]
fn repair_reads_another_replica_if_the_first_is_corrupt() {
    let mut rig = found();
    rig.answer(1, LACKING);
    rig.answer(2, WRITTEN);
    rig.answer(2, refusal(RefusalKind::Corrupt));
    rig.answer(3, WRITTEN);
    assert_matches!(rig.done, Some(Ok(_)));
    assert_eq!(rig.sent_since(6), [(3, "read")]);
    rig.answer(3, Answer::Found(session()));
    assert_eq!(rig.sent_since(7), [(1, "repair")]);
}

#[test]
fn touch_fails_immediately_if_no_replica_has_the_version() {
    let mut rig = found();
    for node in 1..=3 {
        rig.answer(node, LACKING);
    }
    let error = rig.done.clone().expect("a result").expect_err("a failure");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert_eq!(error.outcome(), Some(Outcome::NotApplied));
    assert!(rig.machine.is_finished());
}

#[test]
fn timeout_outcome_is_unknown_only_after_touches_were_sent() {
    let mut rig = touch();
    rig.pass(TIMEOUT_MS);
    let error = rig.done.clone().expect("a result").expect_err("a failure");
    assert_eq!(
        error.outcome(),
        Some(Outcome::NotApplied),
        "nothing was sent but reads"
    );
    let mut rig = found();
    rig.answer(1, WRITTEN);
    rig.pass(TIMEOUT_MS);
    let error = rig.done.clone().expect("a result").expect_err("a failure");
    assert_eq!(error.kind(), ErrorKind::Timeout);
    assert_eq!(error.outcome(), Some(Outcome::Unknown));
}

#[test]
fn new_view_restarts_the_current_phase() {
    let mut rig = found();
    rig.respond(1, 2, Ok(refusal(RefusalKind::StaleEpoch)));
    assert_eq!(rig.wanted, Some(2));
    rig.view(&view(2));
    assert_eq!(
        rig.sent_since(5),
        [(1, "touch"), (2, "touch"), (4, "touch")]
    );
    for node in [2, 4] {
        assert_eq!(rig.done, None);
        rig.respond(node, 2, Ok(WRITTEN));
    }
    assert_matches!(rig.done, Some(Ok(_)));

    let mut rig = touch();
    rig.view(&view(2));
    let again: Vec<_> = rig.sent[2..].iter().map(|send| send.node.0).collect();
    for node in again {
        rig.respond(node, 2, Ok(Answer::FoundHead(session().head)));
    }
    let touched = rig
        .sent
        .iter()
        .filter(|send| matches!(send.operation, Operation::Touch(_)));
    assert!(touched.clone().count() == 3 && touched.clone().all(|send| send.epoch == 2));
}

#[test]
fn a_cancelled_touch_sends_nothing_more() {
    let mut rig = found();
    rig.machine.cancel(&mut rig.core);
    rig.answer(1, LACKING);
    rig.pass(TIMEOUT_MS);
    assert_eq!((rig.sent.len(), rig.done.is_none()), (5, true));
    assert!(rig.machine.is_finished());
}

#[test]
fn a_touch_that_loses_to_eviction_finds_no_value() {
    let mut core = core();
    let mut writing = begin(&mut core, Side::Write, Level::Quorum);
    let limit = annulet_protocol::size_limit::SizeLimit::new(1 << 20, true);
    Arc::make_mut(&mut writing.view)
        .tip
        .features
        .set_size_limit(BUCKET, Some(limit));
    let machine = TouchOperation::touch(writing.reading(), writing, Some(UNTIL_MS));
    let mut rig = Rig::new(core, machine.expect("a valid touch"));
    for at in 0..2 {
        let node = rig.sent[at].node.0;
        rig.answer(node, Answer::FoundHead(session().head));
    }
    for node in 1..=3 {
        assert_eq!(rig.done, None);
        rig.answer(node, LACKING);
    }
    assert_matches!(rig.done, Some(Ok(TouchDone { touched: None, .. })));
    assert!(rig.machine.is_finished());
}
