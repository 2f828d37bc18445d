//! Tests of a write to a key with replicas 1, 2 and 3; see [`testing`](crate::testing).

use super::*;
use crate::policy::admission::Class;
use crate::testing::*;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Refusal, RefusalKind};
use annulet_protocol::placement::{Joint, RegionTable};
use annulet_protocol::view::{Member, View};
use std::assert_matches;
use std::sync::Arc;

mod forward;
mod hints;
mod order;
mod restamp;

fn put(level: Level) -> Rig<WriteOperation> {
    put_by(core(), level)
}

fn put_by(mut core: Core, level: Level) -> Rig<WriteOperation> {
    let ctx = begin(&mut core, Side::Write, level);
    let origin = Origin {
        stamp: core.next_stamp(ctx.key_id, NOW),
        op: ctx.op,
    };
    let machine = WriteOperation::new(ctx, origin, Some("v".into()), None);
    Rig::new(core, machine.expect("a valid write"))
}

fn records(rig: &Rig<WriteOperation>) -> Vec<&Record> {
    rig.sent
        .iter()
        .filter_map(|send| match &send.operation {
            Operation::Write(write) => Some(&write.record),
            _ => None,
        })
        .collect()
}

/// The kind and the outcome of a write that failed.
fn failure(rig: &Rig<WriteOperation>) -> Option<(ErrorKind, Outcome)> {
    let error = rig.done.as_ref()?.as_ref().err()?;
    Some((error.kind(), error.outcome()?))
}

#[test]
fn write_succeeds_once_enough_replicas_acknowledge() {
    let explicit = Level::Explicit { read: 1, write: 3 };
    for (level, takers) in [
        (Level::One, 1),
        (Level::Quorum, 2),
        (Level::LocalQuorum, 2),
        (Level::EachQuorum, 2),
        (Level::All, 3),
        (explicit, 3),
    ] {
        let mut rig = put(level);
        assert_eq!(
            rig.sent_since(0),
            [(1, "write"), (2, "write"), (3, "write")]
        );
        for node in 1..=takers {
            assert_eq!(rig.done, None, "{level} before {node}");
            rig.answer(node, WRITTEN);
        }
        assert!(matches!(rig.done, Some(Ok(_))), "{level}: {:?}", rig.done);
        assert_eq!(
            rig.machine.is_finished(),
            takers == 3,
            "the write should finish only after all replicas have answered"
        );
    }
}

#[test]
fn level_above_the_replication_factor_is_rejected() {
    let mut core = core();
    let level = Level::Explicit { read: 1, write: 4 };
    let ctx = begin(&mut core, Side::Write, level);
    let origin = Origin {
        stamp: core.next_stamp(ctx.key_id, NOW),
        op: ctx.op,
    };
    let error = WriteOperation::new(ctx, origin, None, None).expect_err("only three replicas");
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert_eq!(error.outcome(), Some(Outcome::NotApplied));
}

#[test]
fn duplicate_acknowledgements_count_once() {
    let mut rig = put(Level::Quorum);
    let attempt = rig.sent[0].attempt;
    for _ in 0..3 {
        rig.respond_to(1, attempt, 1, Ok(WRITTEN));
    }
    assert_eq!(rig.done, None);
    rig.answer(2, WRITTEN);
    assert_matches!(rig.done, Some(Ok(_)));
}

#[test]
fn response_to_an_earlier_attempt_is_ignored() {
    let mut rig = put(Level::All);
    let first = rig.sent[0].attempt;
    rig.respond(1, 1, Err(unanswered()));
    rig.answer(2, WRITTEN);
    rig.answer(3, WRITTEN);
    rig.respond_to(1, first, 1, Ok(WRITTEN));
    assert_eq!(rig.done, None, "the stale response was counted");
    rig.pass(20);
    rig.answer(1, WRITTEN);
    assert_matches!(rig.done, Some(Ok(_)));
}

#[test]
fn outcome_is_not_applied_only_if_all_requests_were_refused_or_unsent() {
    let skewed = || Ok(refusal(RefusalKind::SkewedClock));
    let internal = || {
        let error = Error::new(ErrorKind::Internal, "the disk failed");
        Err(SendFailure::Rejected(error, None))
    };
    let unauthorized = || {
        let error = Error::new(ErrorKind::Unauthorized, "no");
        Err(SendFailure::Rejected(error, None))
    };
    type Responses = [Response; 3];
    let cases: [(&str, Responses, ErrorKind, Outcome); 7] = [
        (
            "all refused",
            [skewed(), skewed(), skewed()],
            ErrorKind::Unavailable,
            Outcome::NotApplied,
        ),
        (
            "one acknowledged",
            [Ok(WRITTEN), skewed(), skewed()],
            ErrorKind::Unavailable,
            Outcome::Unknown,
        ),
        (
            "one did not answer",
            [Err(unanswered()), skewed(), skewed()],
            ErrorKind::Unavailable,
            Outcome::Unknown,
        ),
        (
            "one could not be reached",
            [Err(not_sent()), skewed(), skewed()],
            ErrorKind::Unavailable,
            Outcome::NotApplied,
        ),
        (
            "all rejected unread",
            [unauthorized(), unauthorized(), unauthorized()],
            ErrorKind::Unauthorized,
            Outcome::NotApplied,
        ),
        (
            "one internal error",
            [internal(), skewed(), skewed()],
            ErrorKind::Unavailable,
            Outcome::Unknown,
        ),
        (
            "one unknown answer",
            [Ok(Answer::Unknown), skewed(), skewed()],
            ErrorKind::Unavailable,
            Outcome::Unknown,
        ),
    ];
    for (name, responses, kind, outcome) in cases {
        let mut rig = put(Level::Quorum);
        for (node, response) in (1..).zip(responses) {
            rig.respond(node, 1, response);
        }
        assert_eq!(failure(&rig), Some((kind, outcome)), "{name}");
    }
}

#[test]
fn nothing_is_sent_after_a_write_has_failed() {
    let mut rig = put(Level::Quorum);
    let later = Refusal {
        retry_after_ms: Some(20),
        ..Refusal::new(RefusalKind::Overloaded, "busy")
    };
    rig.answer(1, Answer::Refused(later));
    rig.answer(2, refusal(RefusalKind::SkewedClock));
    rig.answer(3, refusal(RefusalKind::SkewedClock));
    let said = Some((ErrorKind::Unavailable, Outcome::NotApplied));
    assert_eq!(failure(&rig), said);
    rig.pass(2 * TIMEOUT_MS);
    rig.view(&view(2));
    assert_eq!(
        rig.sent.len(),
        3,
        "sent a request after reporting not applied"
    );
    assert!(rig.machine.is_finished());
}

#[test]
fn write_times_out_exactly_at_its_deadline() {
    let mut rig = put(Level::Quorum);
    rig.answer(1, WRITTEN);
    rig.pass(TIMEOUT_MS - 1);
    assert_eq!(rig.done, None);
    rig.pass(1);
    assert_eq!(failure(&rig), Some((ErrorKind::Timeout, Outcome::Unknown)));
    assert!(rig.machine.is_finished());
}

#[test]
fn overloaded_replica_is_retried_after_its_delay_within_the_budget() {
    let overloaded = || {
        let later = Refusal {
            retry_after_ms: Some(200),
            ..Refusal::new(RefusalKind::Overloaded, "busy")
        };
        Answer::Refused(later)
    };
    let mut rig = put(Level::All);
    rig.answer(1, overloaded());
    rig.pass(199);
    assert_eq!(rig.sent.len(), 3);
    rig.pass(1);
    assert_eq!(rig.sent_since(3), [(1, "write")]);

    let mut rig = put(Level::All);
    while rig.core.retries.spend() {}
    rig.answer(1, overloaded());
    rig.answer(2, WRITTEN);
    rig.answer(3, WRITTEN);
    let said = Some((ErrorKind::Overloaded, Outcome::Unknown));
    assert_eq!(failure(&rig), said, "no retry is left");
}

#[test]
fn new_view_resends_the_same_record_and_discards_earlier_responses() {
    let mut rig = put(Level::Quorum);
    rig.answer(1, WRITTEN);
    let old = rig.sent[1].attempt;
    rig.respond(3, 2, Ok(refusal(RefusalKind::StaleEpoch)));
    assert_eq!(rig.wanted, Some(2));
    let before = rig.sent.len();
    rig.view(&view(2));
    assert_eq!(
        rig.sent_since(before),
        [(1, "write"), (2, "write"), (4, "write")]
    );
    let sent = records(&rig);
    assert!(
        sent.iter().all(|record| *record == sent[0]),
        "one op id, one stamp"
    );
    rig.respond_to(2, old, 1, Ok(WRITTEN));
    rig.respond(4, 2, Ok(WRITTEN));
    assert_eq!(rig.done, None, "counted a response from the old epoch");
    rig.respond(2, 2, Ok(WRITTEN));
    assert_matches!(rig.done, Some(Ok(_)));
}

#[test]
fn not_owner_refusal_without_a_newer_view_is_final() {
    let mut rig = put(Level::All);
    rig.answer(1, refusal(RefusalKind::NotReplica));
    rig.answer(2, WRITTEN);
    rig.answer(3, WRITTEN);
    assert_eq!((rig.wanted, failure(&rig).is_some()), (None, true));
}

#[test]
fn a_write_to_a_bucket_that_was_deleted_meanwhile_fails() {
    let mut rig = put(Level::Quorum);
    rig.respond(1, 2, Ok(refusal(RefusalKind::UnknownBucket)));
    rig.view(&view_without_bucket());
    let said = Some((ErrorKind::InvalidInput, Outcome::Unknown));
    assert_eq!(failure(&rig), said, "two requests were in flight");
    rig.pass(2 * TIMEOUT_MS);
    assert_eq!(rig.sent.len(), 3);
}

#[test]
fn write_retries_other_replicas_after_success_until_the_deadline() {
    let mut rig = put(Level::One);
    rig.answer(1, WRITTEN);
    rig.respond(2, 1, Err(unanswered()));
    rig.pass(20);
    assert_eq!(rig.sent_since(3), [(2, "write")]);
    assert!(!rig.machine.is_finished());
    rig.pass(TIMEOUT_MS);
    assert!(
        rig.machine.is_finished(),
        "retries continued past the deadline"
    );
}

#[test]
fn superseding_version_is_reported_and_advances_the_clock() {
    let mut rig = put(Level::Quorum);
    let newer = record(300, None).head.version;
    rig.pass(300);
    let superseded = Some(newer);
    rig.answer(1, Answer::Written(Written::new(superseded)));
    rig.answer(2, WRITTEN);
    let done = rig.done.clone().expect("a result").expect("a success");
    assert_eq!(done.superseded, Some(newer));
    let hash = rig.core.view().key_id(BUCKET, KEY);
    assert!(rig.core.next_stamp(hash, rig.now) > newer.stamp);
}

#[test]
fn cancelled_write_sends_nothing_and_returns_no_result() {
    let mut rig = put(Level::Quorum);
    rig.machine.cancel(&mut rig.core);
    rig.respond(1, 1, Err(unanswered()));
    rig.answer(2, WRITTEN);
    rig.pass(2 * TIMEOUT_MS);
    assert_eq!((rig.sent.len(), rig.done.is_none()), (3, true));
    assert!(rig.machine.is_finished());
}

#[test]
fn unsent_request_is_retried_without_retry_budget() {
    for (failure, again) in [(not_sent(), true), (too_busy(), false)] {
        let mut rig = put(Level::All);
        while rig.core.retries.spend() {}
        rig.answer(1, WRITTEN);
        rig.answer(2, WRITTEN);
        let before = rig.sent.len();
        rig.respond(3, 1, Err(failure.clone()));
        rig.pass(10);
        assert_eq!(rig.sent.len() > before, again, "{failure:?}");
        assert_eq!(rig.done.is_none(), again, "{failure:?}");
    }
}

#[test]
fn view_change_does_not_need_retry_budget() {
    let mut rig = put(Level::All);
    while rig.core.retries.spend() {}
    for node in 1..=3 {
        rig.respond(node, 2, Ok(refusal(RefusalKind::StaleEpoch)));
    }
    assert_eq!((rig.wanted, rig.done.is_none()), (Some(2), true));
    rig.view(&view(2));
    assert_eq!(rig.sent_since(3).len(), 3, "all replicas of the new view");
    for node in [1, 2, 4] {
        rig.respond(node, 2, Ok(WRITTEN));
    }
    assert_matches!(rig.done, Some(Ok(_)));
}

#[test]
fn write_is_shed_if_queue_delays_prevent_a_timely_quorum() {
    let crowded = |nodes: &[u64], waits_ms| {
        let mut core = core();
        for node in nodes {
            core.peers
                .record_waiting(NodeId(*node), Class::Write, waits_ms, NOW.mono_ms);
        }
        put_by(core, Level::Quorum)
    };
    let rig = crowded(&[1, 2], TIMEOUT_MS / 2 + 1);
    assert_eq!(rig.sent, []);
    assert_eq!(
        failure(&rig),
        Some((ErrorKind::Overloaded, Outcome::NotApplied))
    );
    assert!(rig.machine.is_finished());
    for rig in [crowded(&[1], TIMEOUT_MS), crowded(&[1, 2], TIMEOUT_MS / 2)] {
        assert_eq!(rig.sent.len(), 3, "enough replicas can answer in time");
    }
}

#[test]
fn write_to_a_joint_partition_needs_both_replica_sets() {
    // The replicas acknowledge in this order, and the last one satisfies the level.
    for (level, takers) in [
        (Level::One, &[2][..]),
        (Level::One, &[3, 4]),
        (Level::One, &[4, 3]),
        (Level::Quorum, &[1, 2]),
        (Level::Quorum, &[1, 3, 4]),
        (Level::Quorum, &[1, 4, 3]),
        (Level::LocalQuorum, &[1, 3, 4]),
        (Level::LocalQuorum, &[1, 4, 3]),
        (Level::EachQuorum, &[1, 3, 4]),
        (Level::EachQuorum, &[1, 4, 3]),
        (Level::All, &[1, 2, 3, 4]),
        (Level::All, &[1, 2, 4, 3]),
    ] {
        let mut rig = put_by(core_of(joint_view()), level);
        let sent = rig.sent_since(0);
        assert_eq!(sent, [1, 2, 3, 4].map(|node| (node, "write")));
        for node in takers {
            assert_eq!(rig.done, None, "{level} of {takers:?} before {node}");
            rig.answer(*node, WRITTEN);
        }
        assert!(matches!(rig.done, Some(Ok(_))), "{level} of {takers:?}");
        let by_all = takers.len() == 4;
        assert_eq!(
            rig.machine.is_finished(),
            by_all,
            "it must wait for all four replicas"
        );
    }
}

#[test]
fn view_with_the_same_replicas_restarts_a_write_only_if_requested() {
    let mut rig = put(Level::Quorum);
    rig.answer(1, WRITTEN);
    rig.view(&grown_view());
    assert_eq!(rig.sent.len(), 3);
    rig.answer(2, WRITTEN);
    assert_matches!(rig.done, Some(Ok(_)));
    // If a node asked for the new view, the write restarts instead of waiting for that node.
    let mut rig = put(Level::Quorum);
    rig.respond(1, 2, Ok(refusal(RefusalKind::StaleEpoch)));
    rig.view(&grown_view());
    assert_eq!(rig.sent.len(), 6);
}

#[test]
fn request_names_the_epoch_in_which_its_partition_last_changed() {
    let named = |core: Core| {
        let rig = put_by(core, Level::Quorum);
        let view = rig.core.view().ordinal();
        assert!(rig.sent.iter().all(|send| send.view == view));
        (rig.sent[0].epoch, rig.core)
    };
    let moved = |from: &View, partition: u32| {
        let mut view = from.clone();
        view.epoch += 1;
        let joint = Joint {
            partition,
            region: String::new(),
            next: vec![0, 1, 3],
        };
        view.table.open(joint, view.epoch);
        view
    };
    let first = wide_view();
    let own = first.hash(BUCKET, KEY).partition(2);
    let elsewhere = moved(&first, 1 - own);
    let here = moved(&elsewhere, own);
    let mut grown = here.clone();
    grown.epoch += 1;
    grown.buckets.push(Bucket::new(BUCKET + 1, "c"));

    let (epoch, mut core) = named(core_of(first));
    assert_eq!(epoch, 1);
    let (epoch, _) = named(core_of(Arc::new(grown.clone())));
    assert_eq!(epoch, 3, "the client's own epoch should not matter");
    for (view, needed) in [(elsewhere, 1), (here, 3), (grown, 3)] {
        let newest = view.epoch;
        assert!(core.install(Arc::new(view)));
        let epoch;
        (epoch, core) = named(core);
        assert_eq!(epoch, needed, "at epoch {newest}");
    }
}
