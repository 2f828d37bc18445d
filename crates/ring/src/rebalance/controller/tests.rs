//! Tests of the rebalance controller.

use super::*;
use crate::cluster::Plan;
use crate::metadata::{apply, propose_join, propose_member};
use crate::placement::planner::Limits;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::disk::DiskSpace;
use annulet_protocol::ids::ClusterId;
use annulet_protocol::members::{LeaveMember, MemberCommand};
use annulet_protocol::metadata::{ListPlace, MemberChange, MemberGone};
use annulet_protocol::view::Member;
use std::assert_matches;

const LIMITS: Limits = Limits {
    total: 16,
    arriving: 4,
    giving: 8,
};
/// The node that joins a cluster of three.
const NEW_NODE: NodeId = NodeId(4);

fn member(id: u64) -> Member {
    Member {
        id: NodeId(id),
        address: format!("host-{id}:7400"),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
        state: MemberState::Active,
    }
}

fn first(servers: u64) -> View {
    partitioned(servers, 4)
}

fn partitioned(servers: u64, partitions: u32) -> View {
    let plan = Plan {
        cluster: ClusterId([7; 16]),
        name: "test".into(),
        seed: 1,
        epoch: 1,
        value_bytes_max: 1_000,
        partitions,
        list_length: 3,
        members: (1..=servers).map(member).collect(),
        buckets: vec![Bucket::new(1, "default")],
    };
    plan.view().unwrap()
}

fn after(view: &View, record: &EpochRecord) -> Arc<View> {
    Arc::new(apply(view, record).unwrap())
}

/// The view in which the new node has joined and has no partition yet.
fn joined() -> Arc<View> {
    let view = first(3);
    let record = propose_join(&view, ChangeId::default(), &member(NEW_NODE.0), None);
    after(&view, &record.unwrap())
}

/// The view in which the new node is active and due its share.
fn active() -> Arc<View> {
    followed(&joined())
}

/// The view in which partitions are moving to the new node.
fn moving() -> Arc<View> {
    let view = followed(&active());
    assert!(!view.table.joint.is_empty());
    view
}

/// The view in which the new node is decommissioned before any move has started.
fn leaving() -> Arc<View> {
    leaving_from(&active())
}

fn leaving_from(view: &View) -> Arc<View> {
    let leave = MemberCommand::Leave(LeaveMember { id: NEW_NODE });
    let record = propose_member(view, ChangeId::default(), &leave, &[]);
    after(view, &record.unwrap())
}

/// The view that the controller proposes next when every node is reachable.
fn followed(view: &Arc<View>) -> Arc<View> {
    let says = |_, question: &MetadataQuestion| Some(answer(view, question));
    let record = look(&mut Controller::default(), view, 0, says);
    after(view, &record.unwrap())
}

/// The answer of a node that holds `view`, has streamed nothing and has nothing to drain.
fn answer(view: &View, question: &MetadataQuestion) -> MetadataAnswer {
    match question {
        MetadataQuestion::Copies(_) => MetadataAnswer::Copied(CopiesOver {
            epoch: view.ordinal(),
            partitions: view.table.partitions,
            ..CopiesOver::default()
        }),
        _ => MetadataAnswer::Holds(view.point()),
    }
}

/// Runs one controller pass. `says` returns a node's answer, or `None` if it is unreachable.
fn look(
    controller: &mut Controller,
    view: &Arc<View>,
    now_ms: u64,
    says: impl Fn(NodeId, &MetadataQuestion) -> Option<MetadataAnswer>,
) -> Option<EpochRecord> {
    let change = ChangeId([1; 16]);
    let (mut look, mut next) = Look::begin(controller, Arc::clone(view), change, now_ms);
    loop {
        next = match next {
            Effect::Ask(members, question) => {
                let said = |id: NodeId| Some((id, says(id, &question)?));
                let answers = members.into_iter().filter_map(said).collect();
                look.handle_answers(controller, answers, now_ms)
            }
            Effect::Plan(found) => {
                let missing = found.missing(&[]);
                let over = (&found.done[..], &found.handed[..]);
                let record = reconcile::follow_uncut(view, change, over, missing, LIMITS);
                look.handle_plan(record.unwrap())
            }
            Effect::Done(record) => return record,
        };
    }
}

#[test]
fn first_reachable_voter_is_the_controller() {
    let view = first(6);
    assert_eq!(view.tip.keepers, [1, 2, 3, 4, 5].map(NodeId));
    let leaders = |there: &[u64]| -> Vec<u64> {
        let is_heard = |node: NodeId| there.contains(&node.0);
        let leads = |id: &u64| leads(&view, NodeId(*id), is_heard);
        there.iter().copied().filter(leads).collect()
    };
    assert_eq!(leaders(&[1, 2, 3, 4, 5, 6]), [1]);
    assert_eq!(leaders(&[3, 5, 6]), [3]);
    assert!(leaders(&[6]).is_empty(), "node 6 is not a metadata voter");
}

#[test]
fn joining_node_becomes_active_once_it_holds_the_view() {
    let before = first(3);
    let view = joined();
    let state = |held: &View| {
        let says = |_, question: &MetadataQuestion| Some(answer(held, question));
        let record = look(&mut Controller::default(), &view, 0, says);
        let next = record.map_or_else(|| Arc::clone(&view), |record| after(&view, &record));
        next.member(NEW_NODE).map(|member| member.state)
    };
    assert_eq!(state(&before), Some(MemberState::Joining));
    assert_eq!(state(&view), Some(MemberState::Active));
}

#[test]
fn move_finishes_when_every_future_replica_confirms_it() {
    let view = moving();
    let joint = &view.table.joint[0];
    let place = ListPlace {
        partition: joint.partition,
        since: view.table.lists_epoch(joint.partition),
    };
    let is_closed = |without: Option<NodeId>| {
        let says = |id: NodeId, question: &MetadataQuestion| {
            let mut answer = answer(&view, question);
            if let MetadataAnswer::Copied(said) = &mut answer {
                said.over.extend((without != Some(id)).then_some(place));
            }
            Some(answer)
        };
        let record = look(&mut Controller::default(), &view, 0, says);
        record.is_some_and(|record| record.lists.contains(&ListChange::Closed(place)))
    };
    assert!(is_closed(None));
    let replicas = reconcile::awaited(&view, joint, &[]);
    assert_eq!(replicas.len(), 3);
    for replica in replicas {
        assert!(
            !is_closed(Some(replica)),
            "the move finished without {replica}"
        );
    }
}

#[test]
fn controller_also_polls_the_sources_of_a_move() {
    let mut view = View::clone(&moving());
    // Keep one move, so that its outgoing replica is not asked on behalf of another partition.
    let joint = &mut view.table.joint;
    joint.retain(|joint| joint.next.contains(&3));
    joint.truncate(1);
    let mut controller = Controller::default();
    let begun = Look::begin(&mut controller, Arc::new(view), ChangeId::default(), 0);
    let (mut look, _) = begun;
    let next = look.handle_answers(&mut controller, Vec::new(), 0);
    let Effect::Ask(asked, MetadataQuestion::Copies(_)) = &next else {
        panic!("{next:?}")
    };
    assert_eq!(asked[..], [1, 2, 3, 4].map(NodeId));
}

#[test]
fn decommissioning_node_is_removed_once_it_has_drained() {
    let view = leaving();
    let is_gone = |epoch, hands_over| {
        let says = |_, question: &MetadataQuestion| {
            let mut answer = answer(&view, question);
            if let MetadataAnswer::Copied(said) = &mut answer {
                said.epoch = epoch;
                said.hands_over = hands_over;
            }
            Some(answer)
        };
        let record = look(&mut Controller::default(), &view, 0, says);
        record.is_some_and(|record| record.members == [left()])
    };
    assert!(!is_gone(view.ordinal(), true));
    assert!(
        !is_gone(view.ordinal() - 1, false),
        "a node with a stale view may lose more ranges"
    );
    assert!(is_gone(view.ordinal(), false));
}

fn left() -> MemberChange {
    MemberChange::Left(MemberGone { id: NEW_NODE })
}

/// Whether one pass removes the decommissioning node. With `is_there`, the node reports that it is
/// still draining. Otherwise it is unreachable.
fn is_gone(controller: &mut Controller, view: &Arc<View>, now_ms: u64, is_there: bool) -> bool {
    let says = |id: NodeId, question: &MetadataQuestion| {
        let mut answer = answer(view, question);
        if let MetadataAnswer::Copied(said) = &mut answer {
            said.hands_over = true;
        }
        (is_there || id != NEW_NODE).then_some(answer)
    };
    let record = look(controller, view, now_ms, says);
    record.is_some_and(|record| record.members == [left()])
}

/// A controller that has seen this view.
fn having_seen(view: &View, leads: bool) -> Controller {
    let mut controller = Controller::default();
    controller.handle_view(view, leads);
    controller
}

/// How long after `from_ms` the decommissioning node, which is unreachable, is removed.
fn removed_after_ms(mut controller: Controller, view: &Arc<View>, from_ms: u64) -> Option<u64> {
    let mut waits = (0..=HANDING_MS).step_by(5_000);
    waits.find(|wait_ms| is_gone(&mut controller, view, from_ms + wait_ms, false))
}

#[test]
fn each_takeover_gives_an_unreachable_decommissioning_node_the_long_timeout() {
    let view = leaving();
    let mut demoted = having_seen(&active(), true);
    assert!(!is_gone(&mut demoted, &view, 0, false));
    let paused = demoted.clone();
    demoted.handle_view(&view, false);
    for (case, controller, from_ms) in [
        ("restarted", Controller::default(), 0),
        ("promoted", having_seen(&view, false), 0),
        ("promoted again", demoted, 0),
        ("paused", paused, 100 * SILENT_MS),
    ] {
        let waited_ms = removed_after_ms(controller, &view, from_ms);
        assert_eq!(waited_ms, Some(HANDING_MS), "{case}");
    }
}

#[test]
fn controller_that_missed_the_moves_of_a_decommission_waits_the_long_timeout() {
    let before = moving();
    let emptied = followed(&leaving_from(&before));
    assert_eq!(reconcile::emptied(&emptied), [NEW_NODE]);
    let cut_off = having_seen(&before, true);
    assert_eq!(removed_after_ms(cut_off, &emptied, 0), Some(HANDING_MS));
}

#[test]
fn takeover_does_not_delay_a_replaced_node_or_the_decommission_that_caused_it() {
    let mut replaced = View::clone(&leaving());
    replaced.members[3].address = replaced.members[0].address.clone();
    let waited_ms = removed_after_ms(Controller::default(), &Arc::new(replaced), 0);
    assert_eq!(waited_ms, Some(SILENT_MS));
    let promoted = having_seen(&active(), false);
    assert_eq!(removed_after_ms(promoted, &leaving(), 0), Some(SILENT_MS));
}

#[test]
fn idle_time_before_a_decommission_does_not_delay_the_removal_of_a_dead_node() {
    let view = leaving();
    for leads in [true, false] {
        let mut idle = having_seen(&active(), leads);
        idle.handle_view(&view, true);
        let waited_ms = removed_after_ms(idle, &view, 100 * SILENT_MS);
        assert_eq!(waited_ms, Some(SILENT_MS));
    }
}

#[test]
fn decommissioning_node_is_asked_before_its_first_move() {
    let before = first(4);
    let mut controller = having_seen(&before, true);
    let view = leaving_from(&before);
    assert_eq!(asked(&mut controller, &view, 0, 0), [NEW_NODE]);
}

#[test]
fn node_that_was_dead_when_it_was_decommissioned_is_removed_after_the_short_timeout() {
    let view = leaving();
    let mut controller = having_seen(&active(), true);
    let mut is_gone = |now_ms| is_gone(&mut controller, &view, now_ms, false);
    assert!(!is_gone(0));
    assert!(!is_gone(SILENT_MS - 1));
    assert!(is_gone(SILENT_MS));
}

#[test]
fn moves_wait_only_the_normal_timeout_for_a_decommissioning_node() {
    let owns = leaving_from(&moving());
    let emptied = leaving();
    let mut controller = Controller::default();
    for (now_ms, is_there) in [(0, true), (1, false), (SILENT_MS + 1, false)] {
        let says = |id, question: &MetadataQuestion| {
            (is_there || id != NEW_NODE).then(|| answer(&owns, question))
        };
        look(&mut controller, &owns, now_ms, says);
    }
    let lost = |view: &Arc<View>| {
        let mut controller = controller.clone();
        let view = Arc::clone(view);
        let (look, _) = Look::begin(&mut controller, view, ChangeId([1; 16]), SILENT_MS + 1);
        controller.findings(&look).lost
    };
    assert_eq!(lost(&owns), [NEW_NODE]);
    assert!(
        lost(&emptied).is_empty(),
        "a draining node should get more time"
    );
}

#[test]
fn draining_node_gets_time_to_restart_unless_its_loss_was_accepted() {
    let mut accepted_lost = View::clone(&leaving());
    accepted_lost.members[3].state = MemberState::Lost;
    for (view, most_ms) in [
        (leaving(), HANDING_MS),
        (Arc::new(accepted_lost), SILENT_MS),
    ] {
        let mut controller = Controller::default();
        let mut is_gone = |now_ms, is_there| is_gone(&mut controller, &view, now_ms, is_there);
        assert!(!is_gone(0, true));
        assert!(!is_gone(1, false));
        assert!(
            !is_gone(SILENT_MS, true),
            "the node was removed although it returned"
        );
        let since_ms = SILENT_MS + 1;
        for now_ms in (since_ms..since_ms + most_ms).step_by(5_000) {
            assert!(!is_gone(now_ms, false), "{now_ms}");
        }
        assert!(is_gone(since_ms + most_ms, false));
    }
}

#[test]
fn unreachability_timer_resets_after_a_long_controller_pause() {
    let mut view = View::clone(&leaving());
    view.members[3].state = MemberState::Lost;
    let view = Arc::new(view);
    let mut controller = Controller::default();
    let mut is_gone = |now_ms| {
        let says =
            |id: NodeId, asked: &MetadataQuestion| (id != NEW_NODE).then(|| answer(&view, asked));
        let record = look(&mut controller, &view, now_ms, says);
        record.is_some_and(|record| record.members == [left()])
    };
    assert!(!is_gone(0));
    // Another voter was the controller meanwhile, and may have heard from the node throughout.
    let later = 100 * SILENT_MS;
    assert!(!is_gone(later));
    assert!(!is_gone(later + SILENT_MS - 1));
    assert!(is_gone(later + SILENT_MS));
}

/// The nodes that one pass asks for their progress. All of them time out after `took_ms`.
fn asked(controller: &mut Controller, view: &Arc<View>, now_ms: u64, took_ms: u64) -> Vec<NodeId> {
    let change = ChangeId::default();
    let (mut look, _) = Look::begin(controller, Arc::clone(view), change, now_ms);
    let next = look.handle_answers(controller, Vec::new(), now_ms);
    look.handle_answers(controller, Vec::new(), now_ms + took_ms);
    match next {
        Effect::Ask(asked, MetadataQuestion::Copies(_)) => asked,
        other => panic!("{other:?}"),
    }
}

#[test]
fn down_nodes_are_retried_with_backoff_in_bounded_batches() {
    let view = Arc::new(first(200));
    let down: Vec<_> = (1..=100).map(NodeId).collect();
    let mut controller = Controller::default();
    for _ in 0..MISSES_UNTIL_DOWN {
        controller.record(&view, &down, &[], 0);
    }
    assert_eq!(
        asked(&mut controller, &view, 1_000, 2_000),
        down[..RETRIED_MAX]
    );
    let again_ms = 3_000 + RETRY_BACKOFF * 2_000;
    for now_ms in [3_050, again_ms - 1] {
        assert!(asked(&mut controller, &view, now_ms, 0).is_empty());
    }
    let next = asked(&mut controller, &view, again_ms, 0);
    let others = &down[RETRIED_MAX..];
    assert!(
        others.iter().all(|node| next.contains(node)),
        "the retries do not rotate"
    );
    // Requests that fail immediately delay nothing, so they need no backoff.
    assert_eq!(
        asked(&mut controller, &view, again_ms, 0).len(),
        RETRIED_MAX
    );
}

#[test]
fn every_pass_polls_the_replicas_except_those_in_backoff() {
    let view = moving();
    let replicas = reconcile::awaited(&view, &view.table.joint[0], &[]);
    let (down, others) = replicas.split_first().unwrap();
    let mut controller = Controller::default();
    controller.record(&view, &[*down], &[], 0);
    controller.retry_at_ms = 10_000;
    for (now_ms, is_asked) in [(2_000, false), (9_999, false), (10_000, true)] {
        let begun = Look::begin(&mut controller, view.clone(), ChangeId::default(), now_ms);
        let (mut look, _) = begun;
        let next = look.handle_answers(&mut controller, Vec::new(), now_ms);
        let Effect::Ask(asked, MetadataQuestion::Copies(_)) = &next else {
            panic!("{next:?}")
        };
        assert!(others.iter().all(|replica| asked.contains(replica)));
        assert_eq!(asked.contains(down), is_asked, "{now_ms}");
    }
}

#[test]
fn unreachable_joining_node_is_retried_like_other_down_nodes() {
    let view = joined();
    let mut controller = Controller::default();
    look(&mut controller, &view, 0, |_, _| None);
    let (_, first) = Look::begin(&mut controller, Arc::clone(&view), ChangeId::default(), 1);
    assert_matches!(first, Effect::Ask(asked, _) if asked.is_empty());
    let mut is_active = || {
        let says = |_, question: &MetadataQuestion| Some(answer(&view, question));
        let record = look(&mut controller, &view, 1, says);
        let next = record.map(|record| after(&view, &record));
        let member = next.and_then(|next| next.member(NEW_NODE).cloned());
        member.is_some_and(|member| member.state == MemberState::Active)
    };
    assert!(
        !is_active(),
        "the first pass should only detect that the node is back"
    );
    assert!(is_active());
}

#[test]
fn no_move_starts_to_an_unreachable_node() {
    let view = active();
    let moves = |is_there: bool| {
        let says = |id: NodeId, question: &MetadataQuestion| {
            (is_there || id != NEW_NODE).then(|| answer(&view, question))
        };
        let record = look(&mut Controller::default(), &view, 0, says);
        record.is_some_and(|record| replicas_moved(&view, &record).contains(&NEW_NODE))
    };
    assert!(moves(true));
    assert!(!moves(false));
}

#[test]
fn no_move_starts_to_a_filling_disk_until_space_is_freed() {
    let view = active();
    let moves = |controller: &mut Controller, fills_up: bool| {
        let says = |id: NodeId, question: &MetadataQuestion| {
            let mut answer = answer(&view, question);
            if let MetadataAnswer::Copied(said) = &mut answer {
                said.fills_up = fills_up && id == NEW_NODE;
            }
            Some(answer)
        };
        let record = look(controller, &view, 0, says);
        record.is_some_and(|record| replicas_moved(&view, &record).contains(&NEW_NODE))
    };
    let mut controller = Controller::default();
    for _ in 0..2 {
        assert!(!moves(&mut controller, true));
        controller.handle_end(&view, false, 0);
        assert!(
            !controller.is_done_with(&view),
            "disk space may be freed later"
        );
    }
    assert!(moves(&mut controller, false));
}

#[test]
fn filling_disks_are_polled_in_batches_and_planning_waits_for_space() {
    let view = Arc::new(first(200));
    let says = |nodes: &[NodeId], fills_up| {
        let said = CopiesOver {
            fills_up,
            ..CopiesOver::default()
        };
        let answer = |node: &NodeId| (*node, MetadataAnswer::Copied(said.clone()));
        nodes.iter().map(answer).collect::<Vec<_>>()
    };
    let filling: Vec<_> = (1..=100).map(NodeId).collect();
    let mut controller = Controller::default();
    controller.record(&view, &filling, &says(&filling, true), 0);
    controller.handle_end(&view, false, 0);
    let mut look = |now_ms, fills_up| {
        let begun = Look::begin(&mut controller, view.clone(), ChangeId::default(), now_ms);
        let (mut look, _) = begun;
        let next = look.handle_answers(&mut controller, Vec::new(), now_ms);
        let Effect::Ask(asked, MetadataQuestion::Copies(_)) = &next else {
            panic!("{next:?}")
        };
        let answers = says(asked, fills_up);
        let next = look.handle_answers(&mut controller, answers, now_ms);
        (asked.clone(), next)
    };
    let (first, next) = look(1, true);
    assert_eq!(
        (&first[..], next),
        (&filling[..RETRIED_MAX], Effect::Done(None))
    );
    let (second, next) = look(2, true);
    assert!(
        filling[RETRIED_MAX..]
            .iter()
            .all(|node| second.contains(node))
    );
    assert_eq!(next, Effect::Done(None));
    let (_, next) = look(3, false);
    assert!(
        matches!(next, Effect::Plan(_)),
        "no plan although space was freed: {next:?}"
    );
}

#[test]
fn passes_back_off_while_moves_are_unfinished() {
    let view = moving();
    let mut controller = Controller::default();
    assert_eq!(controller.handle_end(&view, true, 0), SOON_MS);
    let mut waited_ms = 0;
    let mut pause_ms = 0;
    for _ in 0..20 {
        pause_ms = controller.handle_end(&view, false, 0);
        assert!(pause_ms <= SOON_MS + waited_ms / 4, "after {waited_ms} ms");
        waited_ms += pause_ms;
    }
    assert_eq!(pause_ms, EVERY_MS);
    let long = controller.handle_end(&view, true, 300);
    assert_eq!(long, 300, "the pause should be as long as a slow pass");
    assert_eq!(controller.handle_end(&view, false, 0), SOON_MS);
}

#[test]
fn finished_moves_are_closed_together_unless_the_step_is_urgent() {
    let (before, view) = (active(), moving());
    let moves = view.table.joint.len();
    let closes = |last: &View, done: usize, now_ms, down: Option<NodeId>| {
        let place = |joint: &Joint| ListPlace {
            partition: joint.partition,
            since: view.table.lists_epoch(joint.partition),
        };
        let says = |node, question: &MetadataQuestion| {
            let mut said = answer(&view, question);
            if let MetadataAnswer::Copied(report) = &mut said {
                report.over = view.table.joint.iter().take(done).map(place).collect();
            }
            (Some(node) != down).then_some(said)
        };
        let mut controller = Controller::default();
        controller.handle_end(last, true, 0);
        look(&mut controller, &view, now_ms, says).is_some()
    };
    assert!(!closes(&before, 1, GATHER_MS - 1, None));
    assert!(closes(&before, 1, GATHER_MS, None));
    assert!(closes(&before, moves.div_ceil(2), 0, None));
    assert!(closes(&joined(), 1, 0, None), "another node has proposed");
    let next = next_lists(&view, &view.table.joint[0]).concat();
    let leaving = view.members.ids().iter().find(|id| !next.contains(id));
    assert!(closes(&before, 1, 0, leaving.copied()));
}

#[test]
fn only_small_partitions_move_in_larger_groups() {
    let view = first(3);
    let moves = |partition_bytes: u64| {
        let mut space = DiskSpace::default();
        space.stored_bytes = 4 * partition_bytes;
        let report = MetadataAnswer::Copied(CopiesOver {
            disk: Some(space),
            ..CopiesOver::default()
        });
        let mut controller = Controller::default();
        controller.record(&view, &[NodeId(1)], &[(NodeId(1), report)], 0);
        NODE_MOVES_MAX + controller.disks.extra_moves()
    };
    assert_eq!([0, 32 << 20, 4 << 30].map(moves), [64, 32, 16]);
}

#[test]
fn converged_view_needs_no_further_pass() {
    let view = first(3);
    let rests = |view: &View, silent: &[NodeId]| {
        let mut controller = Controller::default();
        controller.record(view, silent, &[], 0);
        assert_eq!(controller.handle_end(view, false, 0), EVERY_MS);
        assert!(
            !controller.is_done_with(&joined()),
            "a different view needs a new pass"
        );
        controller.is_done_with(view)
    };
    assert!(rests(&view, &[]));
    assert!(
        !rests(&view, &[NodeId(2)]),
        "the unreachable node may return"
    );
    let mut few = view.clone();
    few.tip.keepers.truncate(1);
    assert!(!rests(&few, &[]), "more nodes may still become voters");
}

#[test]
fn the_limit_on_moves_grows_with_the_cluster() {
    let totals = [3, 2_000, 5_000].map(|nodes| limits(&first(nodes)).total);
    assert_eq!(totals, [1_024, 2_000, 3_072]);
}

/// A view, and a step of three epochs that also removes a member and so changes others' indices.
fn long_step() -> (Arc<View>, EpochRecord) {
    let change = ChangeId::default();
    let mut view = Arc::new(partitioned(3, 2_048));
    for id in [NEW_NODE.0, 5] {
        view = after(
            &view,
            &propose_join(&view, change, &member(id), None).unwrap(),
        );
    }
    let view = leaving_from(&followed(&view));
    let limits = Limits {
        total: 1_100,
        arriving: 1_100,
        giving: 1_100,
    };
    let step = reconcile::follow(
        &view,
        change,
        (&[], &[NEW_NODE]),
        Missing::default(),
        limits,
    );
    let step = step.unwrap().unwrap();
    assert_eq!((step.lists.len(), step.members.len()), (1_100, 1));
    (view, step)
}

#[test]
fn a_long_step_is_decided_in_consecutive_epochs_without_further_questions() {
    let (mut view, step) = long_step();
    let whole = after(&view, &step);
    let mut controller = Controller::default();
    let mut record = controller.split(step);
    for _ in 0..2 {
        assert_eq!(controller.handle_end(&view, true, 9_000), SOON_MS);
        view = after(&view, &EpochRecord::decode(&record.encode()).unwrap());
        record = look(&mut controller, &view, 0, |_, _| panic!("a node was asked")).unwrap();
    }
    view = after(&view, &record);
    assert_eq!(view.table.joint, whole.table.joint);
    assert_eq!(view.members, whole.members);
    assert_eq!(controller.handle_end(&view, true, 9_000), 9_000);
}

#[test]
fn the_rest_of_a_long_step_is_dropped_unless_its_last_part_is_the_newest_epoch() {
    let (view, step) = long_step();
    let change = ChangeId::default();
    let mut controller = Controller::default();
    let next = after(&view, &controller.split(step));
    let other = after(
        &next,
        &propose_join(&next, change, &member(6), None).unwrap(),
    );
    for view in [view, other] {
        let (_, effect) = Look::begin(&mut controller.clone(), view, change, 0);
        assert_matches!(effect, Effect::Ask(..));
    }
}

#[test]
fn recovering_node_counts_as_down_only_while_another_has_long_been_silent() {
    let view = moving();
    let mut controller = Controller::default();
    let mut silent_at = |now_ms, recovers| {
        let (mut look, mut next) = Look::begin(
            &mut controller,
            Arc::clone(&view),
            ChangeId::default(),
            now_ms,
        );
        while let Effect::Ask(members, question) = next {
            let said = |id: NodeId| match answer(&view, &question) {
                MetadataAnswer::Copied(report) if id == NodeId(2) => (
                    id,
                    MetadataAnswer::Copied(CopiesOver { recovers, ..report }),
                ),
                other => (id, other),
            };
            let up = members.into_iter().filter(|id| *id != NodeId(3));
            next = look.handle_answers(&mut controller, up.map(said).collect(), now_ms);
        }
        let Effect::Plan(found) = next else {
            panic!("{next:?}")
        };
        found.silent
    };
    assert_eq!(silent_at(0, true), [NodeId(3)]);
    assert_eq!(silent_at(SILENT_MS, true), [NodeId(2), NodeId(3)]);
    assert_eq!(silent_at(SILENT_MS + 1, false), [NodeId(3)]);
}
