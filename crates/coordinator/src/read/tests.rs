//! Tests of a read of a key with replicas 1, 2 and 3; see [`testing`](crate::testing).

use super::*;
use crate::Coordinator;
use crate::attempts::READ_OVERDUE_MS;
use crate::testing::*;
use annulet_protocol::bucket::Mode;
use annulet_protocol::message::{Absent, RefusalKind};
use annulet_protocol::placement::RegionTable;
use annulet_protocol::siblings::message::DotAssigned;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::Nodes;
use std::sync::Arc;

mod anywhere;
mod limited;
mod purged;
mod read_only;
mod recovery;
mod tails;
mod unready;

fn read_by(mut core: Core, level: Level, head_only: bool) -> Rig<ReadOperation> {
    let ctx = begin(&mut core, Side::Read, level);
    let machine = ReadOperation::new(ctx, head_only).expect("a valid read");
    Rig::new(core, machine)
}

fn get(level: Level) -> Rig<ReadOperation> {
    read_by(core(), level, false)
}

fn exists(level: Level) -> Rig<ReadOperation> {
    read_by(core(), level, true)
}

const ABSENT: Answer = Answer::Absent(Absent {
    floor: annulet_protocol::timestamp::Stamp(0),
});

fn found(stamp_ms: u64) -> Answer {
    Answer::Found(record(stamp_ms, None))
}

fn head(stamp_ms: u64) -> Answer {
    Answer::FoundHead(record(stamp_ms, None).head)
}

/// The nodes asked so far, in order.
fn asked(rig: &Rig<ReadOperation>) -> Nodes {
    rig.sent.iter().map(|send| send.node).collect()
}

/// The value that the read returned, or `None` if it has not finished.
fn value(rig: &Rig<ReadOperation>) -> Option<Option<Bytes>> {
    let done = rig.done.as_ref()?.as_ref().expect("a success");
    Some(done.value.clone())
}

fn text(stamp_ms: u64) -> Option<Bytes> {
    Some(Bytes::from(format!("value {stamp_ms}")))
}

fn error(rig: &Rig<ReadOperation>) -> Option<ErrorKind> {
    let error = rig.done.as_ref()?.as_ref().err()?;
    Some(error.kind())
}

/// The replica that was not asked at level `quorum`.
fn third(rig: &Rig<ReadOperation>) -> u64 {
    let asked = asked(rig);
    (1..=3)
        .find(|node| !asked.contains(&NodeId(*node)))
        .expect("two were asked")
}

#[test]
fn read_asks_no_more_replicas_than_its_level_needs() {
    for (level, count) in [(Level::One, 1), (Level::Quorum, 2), (Level::All, 3)] {
        let mut rig = get(level);
        assert_eq!(asked(&rig).len(), count, "{level}");
        for node in asked(&rig) {
            assert_eq!(rig.done, None, "{level}");
            rig.answer(node.0, found(5));
        }
        assert_eq!(value(&rig), Some(text(5)), "{level}");
        assert!(rig.machine.is_finished(), "{level}: the replicas agree");
        assert_eq!(rig.sent.len(), count, "{level}: nothing to repair");
    }
}

#[test]
fn an_unexpected_response_is_named_without_its_value() {
    let mut rig = get(Level::All);
    for node in 1..=3 {
        let record = Bytes::from_static(b"secret");
        rig.answer(
            node,
            Answer::DotAssigned(DotAssigned {
                record,
                unlisted: true,
            }),
        );
    }
    let error = rig.done.unwrap().unwrap_err().to_string();
    assert!(
        error.contains("minted") && !error.contains("secret"),
        "{error}"
    );
}

#[test]
fn quorum_of_misses_returns_no_value() {
    let mut rig = get(Level::Quorum);
    for node in asked(&rig) {
        rig.answer(node.0, ABSENT);
    }
    assert_eq!(value(&rig), Some(None));
}

#[test]
fn quorum_read_returns_only_after_a_majority_has_the_value() {
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    rig.answer(nodes[0].0, found(9));
    rig.answer(nodes[1].0, found(3));
    assert_eq!(
        rig.done, None,
        "only one replica has the newer value so far"
    );
    assert_eq!(rig.sent_since(2), [(nodes[1].0, "repair")]);
    rig.answer(nodes[1].0, WRITTEN);
    assert_eq!(value(&rig), Some(text(9)));
    assert!(rig.machine.is_finished());
}

#[test]
fn slow_read_repair_is_also_sent_to_another_replica() {
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    let third = third(&rig);
    rig.answer(nodes[0].0, found(9));
    rig.answer(nodes[1].0, ABSENT);
    rig.pass(READ_OVERDUE_MS);
    assert_eq!(rig.sent_since(3), [(third, "repair")]);
    rig.answer(third, WRITTEN);
    assert_eq!(
        value(&rig),
        Some(text(9)),
        "a repair of any replica must count"
    );
    assert!(
        !rig.machine.is_finished(),
        "the stale replica is still being repaired"
    );
    rig.answer(nodes[1].0, WRITTEN);
    assert!(rig.machine.is_finished());
}

#[test]
fn read_at_all_repairs_stale_replicas_after_returning() {
    let mut rig = get(Level::All);
    rig.answer(1, found(3));
    rig.answer(2, found(9));
    rig.answer(3, ABSENT);
    assert_eq!(
        value(&rig),
        Some(text(9)),
        "a read at all need not wait for the repair"
    );
    assert_eq!(rig.sent_since(3), [(1, "repair"), (3, "repair")]);
    rig.answer(1, WRITTEN);
    rig.respond(3, 1, Err(unanswered()));
    rig.pass(20);
    assert_eq!(
        rig.sent_since(5),
        [(3, "repair")],
        "the repair must be retried"
    );
    rig.answer(3, WRITTEN);
    assert!(rig.machine.is_finished());
}

#[test]
fn read_fails_when_no_replica_accepts_the_repair() {
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    let third = third(&rig);
    rig.answer(nodes[0].0, found(9));
    rig.answer(nodes[1].0, ABSENT);
    rig.answer(nodes[1].0, refusal(RefusalKind::Corrupt));
    rig.answer(third, refusal(RefusalKind::Corrupt));
    assert_eq!(error(&rig), Some(ErrorKind::Unavailable));
}

#[test]
fn read_times_out_exactly_at_its_deadline_during_repair() {
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    rig.answer(nodes[0].0, found(9));
    rig.answer(nodes[1].0, ABSENT);
    rig.pass(TIMEOUT_MS - 1);
    assert_eq!(rig.done, None);
    rig.pass(1);
    assert_eq!(error(&rig), Some(ErrorKind::Timeout));
    assert!(rig.machine.is_finished());
}

#[test]
fn exists_reads_headers_and_fetches_the_record_only_to_repair() {
    let mut rig = exists(Level::Quorum);
    let nodes = asked(&rig);
    assert!(rig.sent_since(0).iter().all(|(_, kind)| *kind == "head"));
    rig.answer(nodes[0].0, head(9));
    rig.answer(nodes[1].0, head(3));
    assert_eq!(rig.sent_since(2), [(nodes[0].0, "read")]);
    rig.answer(nodes[0].0, found(9));
    assert_eq!(rig.sent_since(3), [(nodes[1].0, "repair")]);
    rig.answer(nodes[1].0, WRITTEN);
    let done = rig.done.clone().expect("a result").expect("a success");
    assert_eq!((done.live, done.value), (true, None));

    let mut rig = exists(Level::Quorum);
    for node in asked(&rig) {
        rig.answer(node.0, head(9));
    }
    assert_eq!(value(&rig), Some(None));
    assert_eq!(rig.sent.len(), 2, "replicas that agree need no repair");
}

#[test]
fn fetched_record_overrides_a_newer_header_from_the_same_replica() {
    let mut rig = exists(Level::Quorum);
    let nodes = asked(&rig);
    rig.answer(nodes[0].0, head(9));
    rig.answer(nodes[1].0, head(3));
    // The replica crashed and lost an unsynced write of an `async` bucket.
    rig.answer(nodes[0].0, found(3));
    let done = rig.done.clone().expect("a result").expect("a success");
    assert_eq!(done.head, Some(record(3, None).head));
}

#[test]
fn replica_whose_fetch_fails_is_replaced_by_another() {
    let mut rig = exists(Level::Quorum);
    let nodes = asked(&rig);
    let third = third(&rig);
    rig.answer(nodes[0].0, head(9));
    rig.answer(nodes[1].0, head(3));
    rig.answer(nodes[0].0, refusal(RefusalKind::Corrupt));
    assert_eq!(rig.sent_since(3), [(third, "head")]);
    rig.answer(third, head(3));
    assert_eq!(value(&rig), Some(None), "two healthy replicas agree");
}

#[test]
fn corrupt_record_does_not_count_towards_the_quorum() {
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    let third = third(&rig);
    let mut corrupt = record(9, None);
    corrupt.value = Bytes::from_static(b"other");
    rig.answer(nodes[0].0, Answer::Found(corrupt));
    assert_eq!(rig.sent_since(2), [(third, "read")]);
    rig.answer(nodes[1].0, refusal(RefusalKind::Corrupt));
    rig.answer(third, found(3));
    assert_eq!(
        error(&rig),
        Some(ErrorKind::Unavailable),
        "one valid answer is not a quorum"
    );
}

#[test]
fn slow_replica_is_bypassed_but_its_late_answer_counts() {
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    let third = third(&rig);
    rig.answer(nodes[0].0, found(5));
    rig.pass(READ_OVERDUE_MS - 1);
    assert_eq!(rig.sent.len(), 2);
    rig.pass(1);
    assert_eq!(rig.sent_since(2), [(third, "digest")]);
    rig.answer(nodes[1].0, found(5));
    assert_eq!(value(&rig), Some(text(5)));
}

#[test]
fn unreachable_replica_is_replaced_immediately() {
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    let third = third(&rig);
    rig.respond(nodes[0].0, 1, Err(not_sent()));
    assert_eq!(rig.sent_since(2), [(third, "read")]);
    rig.answer(third, found(5));
    rig.answer(nodes[1].0, found(5));
    assert_eq!(value(&rig), Some(text(5)));
}

#[test]
fn new_view_restarts_the_read_and_discards_earlier_answers() {
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    rig.answer(nodes[0].0, found(9));
    rig.respond(nodes[1].0, 2, Ok(refusal(RefusalKind::StaleEpoch)));
    assert_eq!(rig.wanted, Some(2));
    rig.view(&view(2));
    let again: Vec<_> = rig
        .sent
        .iter()
        .filter(|send| send.epoch == 2)
        .cloned()
        .collect();
    assert_eq!(again.len(), 2);
    for send in again {
        assert_eq!(rig.done, None, "only answers of the new epoch may count");
        rig.respond(send.node.0, 2, Ok(found(3)));
    }
    assert_eq!(value(&rig), Some(text(3)));
}

#[test]
fn sampled_read_at_one_returns_first_and_repairs_in_the_background() {
    let mut core = core();
    core.check_one_in = 1;
    let mut rig = read_by(core, Level::One, false);
    let first = asked(&rig)[0];
    rig.answer(first.0, found(3));
    assert_eq!(
        value(&rig),
        Some(text(3)),
        "the first answer must be returned"
    );
    let others: Vec<_> = (1..=3).filter(|node| *node != first.0).collect();
    assert_eq!(
        rig.sent_since(1),
        [(others[0], "head"), (others[1], "head")]
    );
    rig.answer(others[0], head(9));
    rig.answer(others[1], refusal(RefusalKind::Corrupt));
    assert_eq!(
        rig.sent_since(3),
        [(others[0], "read")],
        "the repair must proceed without the failed replica"
    );
    rig.answer(others[0], found(9));
    assert_eq!(rig.sent_since(4), [(first.0, "repair")]);
    rig.answer(first.0, WRITTEN);
    assert!(rig.machine.is_finished());
}

#[test]
fn expired_value_is_hidden_but_still_repaired() {
    let over = WALL_MS - 1;
    let alive = WALL_MS + 500;
    for (expires_at_ms, live) in [(over, false), (alive, true)] {
        let mut rig = get(Level::Quorum);
        let nodes = asked(&rig);
        rig.answer(nodes[0].0, Answer::Found(record(0, Some(expires_at_ms))));
        rig.answer(nodes[1].0, ABSENT);
        assert_eq!(rig.sent_since(2), [(nodes[1].0, "repair")]);
        rig.answer(nodes[1].0, WRITTEN);
        assert_eq!(value(&rig).map(|value| value.is_some()), Some(live));
    }
}

#[test]
fn cancelled_read_sends_nothing_more_and_has_no_result() {
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    let mut cancelled = rig.machine.cancel(&mut rig.core);
    cancelled.sort_unstable_by_key(|(_, attempt)| *attempt);
    let sent = rig.sent.iter().map(|send| (send.node, send.attempt));
    assert_eq!(cancelled, sent.collect::<Vec<_>>());
    rig.respond(nodes[0].0, 1, Err(unanswered()));
    rig.pass(2 * TIMEOUT_MS);
    assert_eq!((rig.sent.len(), rig.done.is_none()), (2, true));
    assert!(rig.machine.is_finished());
}

/// Answers every request to the nodes in `there`. All other nodes are unreachable.
fn only(rig: &mut Rig<ReadOperation>, there: &[u64]) {
    let mut next = 0;
    while let Some(node) = rig.sent.get(next).map(|send| send.node.0) {
        next += 1;
        if there.contains(&node) {
            rig.answer(node, found(5))
        } else {
            rig.respond(node, 1, Err(not_sent()))
        }
    }
}

#[test]
fn joint_read_needs_a_quorum_of_both_replica_sets() {
    for level in [Level::Quorum, Level::LocalQuorum, Level::EachQuorum] {
        for (there, enough) in [
            (&[1, 2][..], true),
            (&[2, 3, 4], true),
            (&[1, 3], false),
            (&[1, 4], false),
            (&[3, 4], false),
        ] {
            let mut rig = read_by(core_of(joint_view()), level, false);
            only(&mut rig, there);
            assert_eq!(rig.done.is_some(), enough, "{level} of {there:?}");
        }
    }
}

/// The newest value is on a replica that is in only one replica set.
#[test]
fn joint_read_repairs_both_replica_sets_before_returning() {
    for (newest, other) in [(3, 4), (4, 3)] {
        let mut rig = read_by(joint_core(Mode::Lww), Level::Quorum, false);
        rig.respond(1, 1, Err(not_sent()));
        rig.answer(newest, found(9));
        rig.answer(2, found(5));
        rig.answer(other, found(5));
        assert_eq!(rig.sent_since(4), [(2, "repair"), (other, "repair")]);
        rig.answer(2, WRITTEN);
        assert_eq!(
            rig.done, None,
            "{newest} and 2 are a majority of only one set"
        );
        rig.answer(other, WRITTEN);
        assert_eq!(value(&rig), Some(text(9)));
    }
}

#[test]
fn consecutive_reads_stick_to_one_of_several_equal_replicas() {
    let mut core = core();
    core.in_a_row = 32;
    let mut first = |_| {
        let ctx = begin(&mut core, Side::Read, Level::One);
        let read = ReadOperation::new(ctx, false).expect("a valid read");
        let mut replicas = read.owned.clone();
        core.rank(Side::Read, &read.ctx.op, &read.quorum, &mut replicas, NOW);
        replicas[0]
    };
    let asked: Vec<NodeId> = (0..3_200).map(&mut first).collect();
    let changes = asked.windows(2).filter(|pair| pair[0] != pair[1]).count();
    assert!(
        (40..=100).contains(&changes),
        "{changes} replica changes in 100 runs"
    );
    for node in [1, 2, 3].map(NodeId) {
        let times = asked.iter().filter(|asked| **asked == node).count();
        assert!((600..=1_600).contains(&times), "{node} {times} times");
    }
}

#[test]
fn joint_read_prefers_reachable_replicas_in_both_sets() {
    for (down, nodes) in [(None, &[1, 2][..]), (Some(1), &[2, 3, 4])] {
        let mut core = joint_core(Mode::Lww);
        if let Some(node) = down {
            core.record_failure(NodeId(node));
        }
        let mut asked = asked(&read_by(core, Level::Quorum, false));
        asked.sort_unstable();
        let nodes: Nodes = nodes.iter().copied().map(NodeId).collect();
        assert_eq!(asked, nodes, "{down:?} is down");
    }
}

#[test]
fn joint_read_avoids_a_slow_replica_even_if_it_is_in_both_sets() {
    for (took_us, nodes) in [(1_000, &[1, 2][..]), (50_000, &[2, 3, 4])] {
        let mut core = joint_core(Mode::Lww);
        core.peers
            .record_time(Side::Read, NodeId(1), NOW.mono_ms, took_us);
        let mut asked = asked(&read_by(core, Level::Quorum, false));
        asked.sort_unstable();
        let nodes: Nodes = nodes.iter().copied().map(NodeId).collect();
        assert_eq!(asked, nodes, "node 1 takes {took_us} us");
    }
}

#[test]
fn incoming_replica_is_not_asked_by_a_read_at_one() {
    let mut rig = read_by(core_of(joint_view()), Level::One, false);
    only(&mut rig, &[4]);
    assert_eq!(rig.done, None);
    let asked = rig.sent_since(0);
    assert_eq!(asked, [1, 2, 3].map(|node| (node, "read")));
}

#[test]
fn local_read_in_a_region_without_replicas_yet_is_unavailable() {
    let mut grows = View::clone(&view(1));
    let regions = &mut grows.table.regions;
    regions[0].region = "a".into();
    regions.push(RegionTable::new("b", 1, 4, [3]));
    regions.push(RegionTable::empty("", 1, 4, 1));
    let mut core = core_of(Arc::new(grows));
    let ctx = begin(&mut core, Side::Read, Level::LocalQuorum);
    let error = ReadOperation::new(ctx, false).expect_err("the region has no replica");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}

#[test]
fn new_view_with_the_same_replicas_does_not_restart_a_read() {
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    rig.answer(nodes[0].0, found(5));
    rig.view(&grown_view());
    assert_eq!(rig.sent.len(), 2);
    rig.answer(nodes[1].0, found(5));
    assert_eq!(value(&rig), Some(text(5)));
}

#[test]
fn a_read_starts_again_if_a_replica_has_passed_its_record_without_storing_it() {
    use annulet_protocol::message::WasStored::{No, Unsure, Yes};
    for (was_stored, returned) in [(Some(Yes), 9), (Some(Unsure), 9), (None, 9), (Some(No), 12)] {
        let mut rig = get(Level::Quorum);
        let nodes = asked(&rig);
        rig.answer(nodes[0].0, found(9));
        rig.answer(nodes[1].0, found(3));
        let superseded = Some(record(12, None).head.version);
        let written = annulet_protocol::message::Written {
            superseded,
            was_stored,
        };
        rig.answer(nodes[1].0, Answer::Written(written));
        for node in asked(&rig).into_iter().skip(3) {
            rig.answer(node.0, found(12));
        }
        assert_eq!(value(&rig), Some(text(returned)));
    }
}
