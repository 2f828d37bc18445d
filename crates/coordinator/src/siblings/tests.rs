//! Tests of operations on a `siblings` key with replicas 1, 2 and 3, where a record stands in for
//! each node; see [`testing`](crate::testing).

mod agreement;

use super::delete::SiblingsDelete;
use super::put::{PutDone, SiblingsPut};
use super::read::{SiblingsDone, SiblingsRead};
use super::resolve::Resolution;
use crate::Coordinator;
use crate::client::Core;
use crate::error::{ErrorKind, Outcome};
use crate::testing::*;
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::{Incarnation, NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::message::{Absent, Answer, Operation, RefusalKind};
use annulet_protocol::placement::RegionTable;
use annulet_protocol::session::Known;
use annulet_protocol::siblings::merges::Merge;
use annulet_protocol::siblings::message::{AssignDot, DotAssigned, Found};
use annulet_protocol::siblings::{Actor, Siblings, Write};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::{Member, View};
use annulet_ring::quorum::Side;
use bytes::Bytes;
use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::Arc;

const LONG: usize = 5_000;

fn siblings_core(wide: bool, merge: Option<Merge>) -> Core {
    let base = if wide { wide_view() } else { view(1) };
    let mut view = View::clone(&base);
    view.buckets[0].mode = Mode::Siblings;
    view.buckets[0].merge = merge;
    view.value_bytes_max = 10_000;
    core_of(Arc::new(view))
}

fn value(sequence: u64, value: impl Into<Bytes>, expires_at_ms: Option<u64>) -> Write {
    let op = OpId {
        client: Incarnation([9; 16]),
        sequence,
        first_sent_ms: WALL_MS,
    };
    Write::seal(BUCKET, KEY, op, value.into(), expires_at_ms)
}

/// Adds `write` to `record`, with a dot assigned by `node`.
fn assign_dot(record: &mut Siblings, node: u64, context: &Siblings, write: Write, again: bool) {
    let actor = Actor {
        node: NodeId(node),
        incarnation: Incarnation([node as u8; 16]),
        tenure: 1,
    };
    let put = record.put(
        context,
        (write, again),
        (actor, Stamp::at(WALL_MS)),
        1 << 20,
    );
    put.expect("the record is within the size limit");
}

/// A record with these values, each coordinated by the node that it is paired with.
fn record(values: &[(u64, &'static str)]) -> Siblings {
    let mut record = Siblings::default();
    let nothing = Siblings::default();
    for (node, text) in values {
        assign_dot(
            &mut record,
            *node,
            &nothing,
            value(*node, *text, None),
            false,
        );
    }
    record
}

fn whole(record: &Siblings) -> Answer {
    Answer::Siblings(Found {
        record: record.seal(BUCKET, KEY),
        bare: false,
    })
}

fn bare(record: &Siblings) -> Answer {
    Answer::Siblings(Found {
        record: record.bare().seal(BUCKET, KEY),
        bare: true,
    })
}

const ABSENT: Answer = Answer::Absent(Absent { floor: Stamp(0) });

fn reading(level: Level, merge: Option<Merge>, head_only: bool) -> Rig<SiblingsRead> {
    let mut core = siblings_core(false, merge);
    let ctx = begin(&mut core, Side::Read, level);
    let machine = SiblingsRead::new(ctx, head_only).expect("a valid read");
    Rig::new(core, machine)
}

fn putting(level: Level, wide: bool, context: Bytes) -> Rig<SiblingsPut> {
    putting_by(siblings_core(wide, None), level, context)
}

fn putting_by(mut core: Core, level: Level, context: Bytes) -> Rig<SiblingsPut> {
    let ctx = begin(&mut core, Side::Write, level);
    let write = Write::seal(BUCKET, KEY, ctx.op, "mine".into(), None);
    let machine = SiblingsPut::put(ctx, write, context).expect("a valid put");
    Rig::new(core, machine)
}

fn deleting(level: Level) -> Rig<SiblingsDelete> {
    let mut core = siblings_core(false, None);
    let ctx = begin(&mut core, Side::Write, level);
    let machine = SiblingsDelete::delete(ctx, None).expect("a valid delete");
    Rig::new(core, machine)
}

fn shown(rig: &Rig<SiblingsRead>) -> Option<SiblingsDone> {
    let done = rig.done.clone()?;
    Some(done.expect("a success"))
}

fn texts(done: &SiblingsDone) -> Vec<Bytes> {
    let values = done.values.iter();
    values.map(|one| one.write.value.clone()).collect()
}

fn error<C: Coordinator>(rig: &Rig<C>) -> Option<(ErrorKind, Option<Outcome>)> {
    let error = rig.done.as_ref()?.as_ref().err()?;
    Some((error.kind(), error.outcome()))
}

/// The `AssignDot` request in the sent message at `index`.
fn assign_dot_request<C: Coordinator>(rig: &Rig<C>, index: usize) -> AssignDot {
    match &rig.sent[index].operation {
        Operation::AssignDot(assign) => assign.clone(),
        other => panic!("message {index} is {other:?}"),
    }
}

/// Makes `node` coordinate the last write that it was sent, and answer.
fn coordinate_at(rig: &mut Rig<SiblingsPut>, node: u64, record: &mut Siblings) {
    coordinate_as(rig, node, record, true);
}

fn coordinate_as(rig: &mut Rig<SiblingsPut>, node: u64, record: &mut Siblings, unlisted: bool) {
    let asked = rig.sent.iter().rposition(|send| send.node == NodeId(node));
    let asked = assign_dot_request(rig, asked.expect("the node was asked"));
    let context = if asked.context.is_empty() {
        Siblings::default()
    } else {
        Siblings::unseal(BUCKET, KEY, &asked.context).expect("a valid context")
    };
    let op = asked.write.op;
    assign_dot(record, node, &context, asked.write, asked.again);
    let answer = Answer::DotAssigned(DotAssigned {
        record: record.seal_without(BUCKET, KEY, &op),
        unlisted,
    });
    rig.answer(node, answer);
}

/// The record in the sent `Merge` message at `index`.
fn sent_record<C: Coordinator>(rig: &Rig<C>, index: usize) -> Siblings {
    match &rig.sent[index].operation {
        Operation::Merge(merge) => {
            Siblings::unseal(BUCKET, KEY, &merge.record).expect("a valid record")
        }
        other => panic!("message {index} is {other:?}"),
    }
}

#[test]
fn read_returns_all_siblings_and_writes_them_back() {
    let mut rig = reading(Level::Quorum, None, false);
    let nodes = [rig.sent[0].node.0, rig.sent[1].node.0];
    let left = record(&[(1, "a")]);
    let right = record(&[(2, "b")]);
    rig.answer(nodes[0], whole(&left));
    rig.answer(nodes[1], whole(&right));
    assert_eq!(rig.done, None, "each value is on only one replica so far");
    assert_eq!(sent_record(&rig, 2), left.merge(&right));
    for node in nodes {
        rig.answer(node, WRITTEN);
    }
    let done = shown(&rig).expect("the read finished");
    assert_eq!(texts(&done), ["a", "b"]);
    assert_eq!((done.merged.clone(), done.live), (None, true));
    let context = Siblings::unseal(BUCKET, KEY, &done.context).expect("a valid context");
    assert_eq!(context, left.merge(&right).context());
    let mut resolution = Resolution::new(done);
    assert_eq!(resolution.unmerged(), Some(vec!["a".into(), "b".into()]));
    resolution.merge("a and b".into());
    assert_eq!(resolution.unmerged(), None);
    assert_eq!(resolution.finish().merged, Some("a and b".into()));
}

#[test]
fn replica_whose_write_back_fails_still_contributes_its_siblings() {
    let mut rig = reading(Level::Quorum, None, false);
    let nodes = [rig.sent[0].node.0, rig.sent[1].node.0];
    let left = record(&[(1, "a")]);
    let right = record(&[(2, "b")]);
    rig.answer(nodes[0], whole(&left));
    rig.answer(nodes[1], whole(&right));
    // Each replica is sent the merged record. The outcome of one write-back is unknown.
    rig.answer(nodes[1], Answer::Unknown);
    assert_eq!(
        sent_record(&rig, 4),
        left.merge(&right),
        "the third replica must be sent the merged record"
    );
    rig.answer(nodes[0], WRITTEN);
    rig.answer(rig.sent[4].node.0, WRITTEN);
    let done = shown(&rig).expect("two replicas hold the merged record");
    assert_eq!(texts(&done), ["a", "b"]);
}

#[test]
fn read_finishes_without_write_back_when_replicas_agree() {
    let mut rig = reading(Level::Quorum, None, false);
    let both = record(&[(1, "a"), (2, "b")]);
    for at in 0..2 {
        rig.answer(rig.sent[at].node.0, whole(&both));
    }
    assert_eq!(texts(&shown(&rig).expect("the read finished")), ["a", "b"]);
    assert_eq!(rig.sent.len(), 2);
    let mut rig = reading(Level::All, None, false);
    for node in 1..=3 {
        rig.answer(node, ABSENT);
    }
    let done = shown(&rig).expect("the read finished");
    assert_eq!((done.live, texts(&done).len()), (false, 0));
}

#[test]
fn large_values_come_from_one_replica_and_missing_ones_are_fetched() {
    let mut rig = reading(Level::Quorum, None, false);
    let nodes = [rig.sent[0].node.0, rig.sent[1].node.0];
    let nothing = Siblings::default();
    let long = |node: u64| {
        let mut record = Siblings::default();
        let bytes = vec![node as u8; LONG];
        assign_dot(&mut record, node, &nothing, value(node, bytes, None), false);
        record
    };
    let here = long(1);
    let there = long(2);
    rig.answer(nodes[0], whole(&here));
    rig.answer(nodes[1], bare(&there));
    assert_eq!(rig.sent_since(2), [(nodes[1], "read")]);
    rig.answer(nodes[1], whole(&there));
    for node in nodes {
        rig.answer(node, WRITTEN);
    }
    assert_eq!(
        texts(&shown(&rig).expect("the read finished")),
        [vec![1; LONG], vec![2; LONG]]
    );
    // A replica with the same values need not send them.
    let mut rig = reading(Level::Quorum, None, false);
    rig.answer(nodes[0], whole(&here));
    rig.answer(nodes[1], bare(&here));
    assert_eq!(rig.sent.len(), 2);
    assert_eq!(
        texts(&shown(&rig).expect("the read finished")),
        [vec![1; LONG]]
    );
}

#[test]
fn exists_needs_no_values_and_expired_siblings_are_absent() {
    for (expires_at_ms, live) in [(Some(WALL_MS - 1), false), (Some(WALL_MS + 99), true)] {
        let mut over = Siblings::default();
        let nothing = Siblings::default();
        assign_dot(&mut over, 1, &nothing, value(1, "v", expires_at_ms), false);
        let mut rig = reading(Level::Quorum, None, true);
        for at in 0..2 {
            rig.answer(rig.sent[at].node.0, bare(&over));
        }
        assert_eq!(shown(&rig).map(|done| done.live), Some(live));
        let mut rig = reading(Level::Quorum, None, false);
        for at in 0..2 {
            rig.answer(rig.sent[at].node.0, whole(&over));
        }
        let done = shown(&rig).expect("the read finished");
        assert_eq!(texts(&done).len(), usize::from(live));
        let context = Siblings::unseal(BUCKET, KEY, &done.context);
        assert_eq!(
            context,
            Ok(over.context()),
            "the context must cover an expired value too"
        );
    }
}

#[test]
fn bucket_merge_function_resolves_siblings_to_one_value() {
    let mut rig = reading(Level::Quorum, Some(Merge::Max), false);
    for at in 0..2 {
        rig.answer(rig.sent[at].node.0, whole(&record(&[(1, "a"), (2, "b")])));
    }
    let done = shown(&rig).expect("the read finished");
    assert_eq!(
        (texts(&done).len(), done.merged.clone()),
        (2, Some("b".into()))
    );
    assert_eq!(Resolution::new(done).unmerged(), None);
}

#[test]
fn corrupt_record_does_not_count_towards_the_quorum() {
    let mut rig = reading(Level::Quorum, None, false);
    let nodes = [rig.sent[0].node.0, rig.sent[1].node.0];
    let good = record(&[(1, "a")]);
    let op = good.iter().next().expect("one sibling").write.op;
    rig.answer(
        nodes[0],
        whole(&good.clone().with_value(&op, "other".into())),
    );
    assert_eq!(rig.sent.len(), 3, "another replica must be asked");
    rig.answer(nodes[1], whole(&good));
    assert_eq!(rig.done, None);
    rig.answer(rig.sent[2].node.0, whole(&good));
    assert_eq!(texts(&shown(&rig).expect("the read finished")), ["a"]);
}

#[test]
fn one_replica_assigns_the_dot_and_its_record_goes_to_the_others() {
    let mut rig = putting(Level::Quorum, false, Bytes::new());
    assert_eq!(rig.sent.len(), 1);
    assert!(!assign_dot_request(&rig, 0).again);
    let assigner = rig.sent[0].node.0;
    let mut stored = record(&[(5, "other")]);
    coordinate_at(&mut rig, assigner, &mut stored);
    assert_eq!(rig.done, None, "only one replica has the write");
    let others: Vec<_> = (1..=3).filter(|node| *node != assigner).collect();
    let sent = [(others[0], "merge"), (others[1], "merge")];
    assert_eq!(rig.sent_since(1), sent);
    assert_eq!(sent_record(&rig, 1), stored);
    rig.answer(others[1], WRITTEN);
    let Some(Ok(PutDone {
        context, siblings, ..
    })) = rig.done.clone()
    else {
        panic!("the put did not succeed")
    };
    assert_eq!(
        (context, siblings),
        (None, 2),
        "no context may cover an unread sibling"
    );
    assert_eq!(rig.sent.len(), 3, "one replica has not acknowledged yet");
    rig.answer(others[0], WRITTEN);
    assert_eq!(rig.sent.len(), 3);
    assert!(rig.machine.is_finished());
}

#[test]
fn a_node_that_lists_its_writes_is_told_once_all_replicas_have_one() {
    let mut rig = putting(Level::Quorum, false, Bytes::new());
    let assigner = rig.sent[0].node.0;
    let mut stored = record(&[]);
    coordinate_as(&mut rig, assigner, &mut stored, false);
    for node in (1..=3).filter(|node| *node != assigner) {
        assert_eq!(rig.sent.len(), 3, "a replica has not acknowledged yet");
        rig.answer(node, WRITTEN);
    }
    assert_eq!(rig.sent_since(3), [(assigner, "spread")]);
    let Operation::Replicated(reported) = &rig.sent[3].operation else {
        panic!("the coordinating replica was not told")
    };
    let put = stored.sibling(&assign_dot_request(&rig, 0).write.op);
    let dot = put.expect("the sibling is stored").dots[0].dot;
    assert_eq!(
        (reported.incarnation, reported.stamp),
        (dot.actor.incarnation, dot.stamp)
    );
    assert!(!rig.machine.is_finished());
    rig.answer(assigner, WRITTEN);
    assert!(rig.machine.is_finished());
}

#[test]
fn put_finishes_at_its_deadline_while_a_replica_is_down() {
    let mut rig = putting(Level::Quorum, false, Bytes::new());
    let assigner = rig.sent[0].node.0;
    let mut stored = record(&[]);
    coordinate_at(&mut rig, assigner, &mut stored);
    let others: Vec<_> = (1..=3).filter(|node| *node != assigner).collect();
    rig.answer(others[1], WRITTEN);
    assert!(!rig.machine.is_finished());
    rig.pass(TIMEOUT_MS);
    assert!(rig.machine.is_finished());
}

#[test]
fn put_returns_a_context_when_its_value_is_the_only_sibling() {
    let seen = record(&[(1, "a"), (2, "b")]);
    let mut rig = putting(Level::One, false, seen.context().seal(BUCKET, KEY));
    let assigner = rig.sent[0].node.0;
    let mut stored = seen;
    coordinate_at(&mut rig, assigner, &mut stored);
    let Some(Ok(done)) = rig.done.clone() else {
        panic!("the put did not succeed with one replica")
    };
    assert_eq!(done.siblings, 1);
    let context = Siblings::unseal(BUCKET, KEY, &done.context.expect("a context"));
    assert_eq!(context, Ok(stored.context()));
}

#[test]
fn large_put_waits_longer_before_trying_another_replica() {
    for (length, asked) in [(1, 2), (10_000, 1)] {
        let mut core = siblings_core(false, None);
        let ctx = begin(&mut core, Side::Write, Level::Quorum);
        let write = Write::seal(BUCKET, KEY, ctx.op, vec![7; length].into(), None);
        let machine = SiblingsPut::put(ctx, write, Bytes::new()).expect("a valid put");
        let mut rig = Rig::new(core, machine);
        rig.pass(252);
        assert_eq!(rig.sent.len(), asked, "{length} bytes");
    }
}

#[test]
fn failover_resends_the_same_write_marked_as_a_retry() {
    let mut rig = putting(Level::Quorum, false, Bytes::new());
    let first = rig.sent[0].node.0;
    rig.respond(first, 1, Err(unanswered()));
    assert_eq!(rig.sent.len(), 2);
    let before = assign_dot_request(&rig, 0);
    let second = assign_dot_request(&rig, 1);
    assert_ne!(rig.sent[1].node.0, first);
    assert_eq!((second.write, second.again), (before.write, true));
    // The put stops waiting for a slow replica, but its late answer still counts.
    let mut rig = putting(Level::Quorum, false, Bytes::new());
    rig.pass(TIMEOUT_MS / 3);
    assert_eq!(rig.sent.len(), 2);
    assert!(assign_dot_request(&rig, 1).again);
    let late = rig.sent[0].node.0;
    coordinate_at(&mut rig, late, &mut Siblings::default());
    assert_eq!(
        rig.sent_since(2).len(),
        2,
        "its record must go to the other replicas"
    );
}

#[test]
fn failed_put_is_not_applied_only_if_no_replica_can_have_stored_it() {
    for (failure, outcome) in [
        (Ok(refusal(RefusalKind::Conflict)), Outcome::NotApplied),
        (Ok(refusal(RefusalKind::TooLarge)), Outcome::NotApplied),
    ] {
        let mut rig = putting(Level::Quorum, false, Bytes::new());
        while rig.done.is_none() {
            let node = rig.sent.last().expect("a node was asked").node.0;
            rig.respond(node, 1, failure.clone());
        }
        assert_eq!(error(&rig).map(|(_, outcome)| outcome), Some(Some(outcome)));
    }
    let mut rig = putting(Level::Quorum, false, Bytes::new());
    let first = rig.sent[0].node.0;
    rig.respond(first, 1, Err(unanswered()));
    let second = rig.sent[1].node.0;
    rig.respond(second, 1, Ok(refusal(RefusalKind::Conflict)));
    let unknown = (ErrorKind::Conflict, Some(Outcome::Unknown));
    assert_eq!(
        error(&rig),
        Some(unknown),
        "the first replica may have stored it"
    );
    // The dot is assigned, but too few replicas acknowledge the write.
    let mut rig = putting(Level::All, false, Bytes::new());
    let assigner = rig.sent[0].node.0;
    coordinate_at(&mut rig, assigner, &mut Siblings::default());
    rig.pass(TIMEOUT_MS);
    assert_eq!(
        error(&rig),
        Some((ErrorKind::Timeout, Some(Outcome::Unknown)))
    );
}

#[test]
fn fallback_coordinates_a_put_only_at_level_available() {
    for (level, falls_back) in [(Level::Available, true), (Level::Quorum, false)] {
        let mut rig = putting(level, true, Bytes::new());
        for at in 0..3 {
            let node = rig.sent[at].node.0;
            rig.respond(node, 1, Err(not_sent()));
        }
        let fallback = rig.sent.get(3).map(|send| send.node.0);
        assert_eq!(fallback.is_some(), falls_back, "{level}");
        let Some(fallback) = fallback else { continue };
        let asked = assign_dot_request(&rig, 3);
        assert_eq!((asked.replicas.len(), asked.again), (3, true));
        coordinate_at(&mut rig, fallback, &mut Siblings::default());
        let Some(Ok(done)) = &rig.done else {
            panic!("the put did not succeed with a hint")
        };
        assert_eq!(done.replicas, 0);
        assert_eq!(rig.sent.len(), 7, "the replicas must be tried once more");
    }
}

/// A client of 24 nodes with 8 partitions. The key's replicas are 1, 2 and 3.
fn large_core() -> Core {
    let mut view = View::clone(siblings_core(true, None).view());
    let member = |id| Member {
        id: NodeId(id),
        ..view.members[0].clone()
    };
    view.members = (1..=24).map(member).collect();
    view.table.partitions = 8;
    let own = view.hash(BUCKET, KEY).partition(8);
    let first = |partition: u32| (partition + 8 - own) % 8 * 3;
    let replicas = (0..8).flat_map(|partition| first(partition)..first(partition) + 3);
    view.table.regions[0] = RegionTable::new("", 3, 24, replicas);
    view.validate().expect("a valid view");
    core_of(Arc::new(view))
}

#[test]
fn available_put_succeeds_on_any_reachable_node() {
    let mut rig = putting_by(large_core(), Level::Available, Bytes::new());
    let mut tried = BTreeSet::new();
    while tried.len() < 23 {
        assert!(
            rig.done.is_none(),
            "{} were tried: {:?}",
            tried.len(),
            rig.done
        );
        let node = rig.sent.last().expect("a node was asked").node.0;
        tried.insert(node);
        rig.respond(node, 1, Err(not_sent()));
    }
    let last = rig.sent.last().expect("a node was asked").node.0;
    assert!(!tried.contains(&last), "a node was asked twice");
    coordinate_at(&mut rig, last, &mut Siblings::default());
    assert_matches!(rig.done, Some(Ok(_)));
}

#[test]
fn put_with_a_tiny_timeout_still_waits_before_failing_over() {
    let mut core = siblings_core(true, None);
    let mut ctx = begin(&mut core, Side::Write, Level::Available);
    ctx.timeout_ms = 5;
    let write = Write::seal(BUCKET, KEY, ctx.op, "mine".into(), None);
    let machine = SiblingsPut::put(ctx, write, Bytes::new()).expect("a valid put");
    let rig = Rig::new(core, machine);
    assert!(rig.machine.next_wake_ms() > Some(rig.now.mono_ms));
}

#[test]
fn joint_put_prefers_a_coordinator_in_both_replica_sets() {
    for level in [Level::One, Level::Quorum, Level::Available] {
        let mut rig = putting_by(joint_core(Mode::Siblings), level, Bytes::new());
        for at in 0..2 {
            let node = rig.sent[at].node.0;
            assert!(node <= 2, "{level}: {node} is in only one replica set");
            rig.respond(node, 1, Err(not_sent()));
        }
        assert!(rig.sent[2].node.0 > 2, "{level}");
    }
    let mut rig = putting_by(joint_core(Mode::Siblings), Level::One, Bytes::new());
    let assigner = rig.sent[0].node.0;
    coordinate_at(&mut rig, assigner, &mut Siblings::default());
    assert!(
        matches!(rig.done, Some(Ok(_))),
        "the node counts for both replica sets"
    );
}

/// Nodes 3 and 4 are in one replica set each. With a node in both, they are a majority of each.
const BY_BOTH_LISTS: [(Level, [u64; 2]); 6] = [
    (Level::Quorum, [3, 4]),
    (Level::Quorum, [4, 3]),
    (Level::LocalQuorum, [3, 4]),
    (Level::LocalQuorum, [4, 3]),
    (Level::EachQuorum, [3, 4]),
    (Level::EachQuorum, [4, 3]),
];

#[test]
fn joint_put_needs_a_quorum_of_both_replica_sets() {
    for (level, [one, other]) in BY_BOTH_LISTS {
        let mut rig = putting_by(joint_core(Mode::Siblings), level, Bytes::new());
        let assigner = rig.sent[0].node.0;
        coordinate_at(&mut rig, assigner, &mut Siblings::default());
        rig.answer(one, WRITTEN);
        assert_eq!(rig.done, None, "{level}: {one} is in only one replica set");
        rig.answer(other, WRITTEN);
        assert!(matches!(rig.done, Some(Ok(_))), "{level}: after {other}");
    }
}

#[test]
fn joint_delete_needs_a_quorum_of_both_replica_sets() {
    let seen = record(&[(1, "a")]).context().seal(BUCKET, KEY);
    for (level, [one, other]) in BY_BOTH_LISTS {
        let mut core = joint_core(Mode::Siblings);
        let ctx = begin(&mut core, Side::Write, level);
        let delete = super::delete::under(ctx, seen.clone()).expect("a valid delete");
        let mut rig = Rig::new(core, delete);
        rig.answer(1, WRITTEN);
        rig.answer(one, WRITTEN);
        assert_eq!(rig.done, None, "{level}: {one} is in only one replica set");
        rig.answer(other, WRITTEN);
        assert!(matches!(rig.done, Some(Ok(_))), "{level}: after {other}");
    }
}

#[test]
fn new_view_restarts_a_put_with_the_same_operation() {
    let mut rig = putting(Level::Quorum, false, Bytes::new());
    let node = rig.sent[0].node.0;
    rig.respond(node, 2, Ok(refusal(RefusalKind::StaleEpoch)));
    assert_eq!(rig.wanted, Some(2));
    let mut newer = View::clone(&view(2));
    newer.buckets[0].mode = Mode::Siblings;
    rig.view(&Arc::new(newer));
    let again = rig.sent.last().expect("the put restarted").clone();
    assert_eq!(again.epoch, 2);
    let asked = assign_dot_request(&rig, rig.sent.len() - 1);
    assert_eq!(asked.write, assign_dot_request(&rig, 0).write);
}

#[test]
fn late_stale_view_does_not_turn_a_replica_into_a_fallback() {
    const NEW_REPLICA: u64 = 4;
    let siblings = |view: Arc<View>| {
        let mut view = View::clone(&view);
        view.buckets[0].mode = Mode::Siblings;
        Arc::new(view)
    };
    let mut rig = putting(Level::Quorum, false, Bytes::new());
    let node = rig.sent[0].node.0;
    rig.respond(node, 2, Ok(refusal(RefusalKind::StaleEpoch)));
    rig.view(&siblings(view(2)));
    rig.view(&siblings(view(1)));
    while rig.sent.last().map(|send| send.node) != Some(NodeId(NEW_REPLICA)) {
        let other = rig.sent.last().expect("a node was asked").node.0;
        rig.respond(other, 2, Err(unanswered()));
    }
    coordinate_at(&mut rig, NEW_REPLICA, &mut Siblings::default());
    assert_eq!(rig.done, None, "only one of three replicas has the write");
}

#[test]
fn delete_without_a_context_reads_one_first() {
    let mut rig = deleting(Level::One);
    assert_eq!(rig.sent.len(), 2, "the read must ask a quorum");
    let stored = record(&[(1, "a"), (2, "b")]);
    for at in 0..2 {
        rig.answer(rig.sent[at].node.0, bare(&stored));
    }
    let sent = [(1, "merge"), (2, "merge"), (3, "merge")];
    assert_eq!(rig.sent_since(2), sent);
    assert_eq!(sent_record(&rig, 2), stored.context());
    rig.answer(1, WRITTEN);
    assert_matches!(rig.done, Some(Ok(_)));

    assert_eq!(
        deleting(Level::All).sent.len(),
        3,
        "the read must use the delete's level"
    );

    let mut rig = deleting(Level::Quorum);
    for at in 0..2 {
        rig.answer(rig.sent[at].node.0, ABSENT);
    }
    assert_matches!(rig.done, Some(Ok(_)));
    assert_eq!(rig.sent.len(), 2, "an absent key needs no write");
}

#[test]
fn session_delete_covers_seen_siblings_that_the_replicas_lack() {
    let lost = record(&[(1, "lost")]);
    for (stored, answer) in [
        (Siblings::default(), ABSENT),
        // Another client has written this value since.
        (record(&[(2, "b")]), bare(&record(&[(2, "b")]))),
    ] {
        let mut core = siblings_core(false, None);
        let ctx = begin(&mut core, Side::Write, Level::Quorum);
        let seen = Some(Known::Siblings(lost.bare()));
        let delete = SiblingsDelete::delete(ctx, seen).expect("a valid delete");
        let mut rig = Rig::new(core, delete);
        for at in 0..2 {
            rig.answer(rig.sent[at].node.0, answer.clone());
        }
        assert_eq!(
            rig.sent_since(2),
            [(1, "merge"), (2, "merge"), (3, "merge")]
        );
        let context = sent_record(&rig, 2);
        assert_eq!(context, stored.merge(&lost).context());
        let left = lost.merge(&context);
        assert_eq!(left.iter().len(), 0, "the lost value could be resurrected");
        for node in 1..=2 {
            rig.answer(node, WRITTEN);
        }
        assert_matches!(&rig.done, Some(Ok(done)) if done.found);
    }
}

#[test]
fn a_context_of_another_key_is_refused_before_anything_is_sent() {
    let mut core = siblings_core(false, None);
    let other = record(&[(1, "a")]).context().seal(BUCKET, b"another");
    for context in [other, Bytes::from("nonsense")] {
        let ctx = begin(&mut core, Side::Write, Level::Quorum);
        let write = Write::seal(BUCKET, KEY, ctx.op, "mine".into(), None);
        let refused = SiblingsPut::put(ctx.clone(), write, context.clone());
        let error = refused.expect_err("the context does not belong to the key");
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert_eq!(error.outcome(), Some(Outcome::NotApplied));
        assert!(super::delete::under(ctx, context).is_err());
    }
}

#[test]
fn value_that_the_merge_function_cannot_parse_is_refused() {
    for (merge, takes_text) in [
        (Merge::Counter, false),
        (Merge::Union, false),
        (Merge::Max, true),
        (Merge::Lww, true),
    ] {
        let mut core = siblings_core(false, Some(merge));
        let ctx = begin(&mut core, Side::Write, Level::Quorum);
        let write = Write::seal(BUCKET, KEY, ctx.op, "0".into(), None);
        let refused = SiblingsPut::put(ctx, write, Bytes::new()).err();
        let refused = refused.map(|error| (error.kind(), error.outcome()));
        let expected = (ErrorKind::InvalidInput, Some(Outcome::NotApplied));
        assert_eq!(refused, (!takes_text).then_some(expected), "{merge}");
    }
}

#[test]
fn new_view_with_the_same_replicas_does_not_restart_a_put() {
    let mut rig = putting(Level::Quorum, false, Bytes::new());
    let node = rig.sent[0].node.0;
    let mut newer = View::clone(&grown_view());
    newer.buckets[0].mode = Mode::Siblings;
    rig.view(&Arc::new(newer));
    assert_eq!(rig.sent.len(), 1);
    coordinate_at(&mut rig, node, &mut Siblings::default());
    assert_eq!(
        rig.sent.len(),
        3,
        "the record must go to the other replicas"
    );
}
