//! Computes the next automatic change to a view, so that every node eventually holds its share and
//! every decommissioning node holds nothing.
//!
//! No plan is stored. Each step replans the table from the current view, treating the moves in
//! progress as complete. Every proposer therefore reaches the same result, and reversing a change
//! midway costs little more than the moves already started.

use super::sources::{CopyRules, Sources, is_local, named_lists};
use super::switch;
use crate::metadata::{end_joint, voters};
use crate::placement::layout::Layout;
use crate::placement::planner::{
    self, Candidate, Limits, Move, NodeStatus, PlanError, Present, Room, TableSpec,
};
use crate::placement::replicas::{current_lists, next_lists};
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::limits::{JOINT_MAX, LIST_CHANGES_MAX, MEMBER_CHANGES_MAX};
use annulet_protocol::metadata::{
    EpochRecord, ListChange, ListPlace, MemberChange, MemberGone, NextList, Step,
};
use annulet_protocol::placement::{Joint, RegionTable};
use annulet_protocol::view::{Member, MemberState, View};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The nodes that are unreachable or short of disk space, each list sorted by id.
#[derive(Clone, Copy, Debug, Default)]
pub struct Missing<'a> {
    /// Unreachable for a long time. Decommissioning does not wait for them, and no move targets
    /// them.
    pub lost: &'a [NodeId],
    /// Did not answer their last request; includes the `lost` nodes. No move may cost the reachable
    /// replicas their quorum by adding one of these.
    pub silent: &'a [NodeId],
    /// Without a recent heartbeat. None of them becomes a voter.
    pub absent: &'a [NodeId],
    /// With a disk that is filling up. They are not sent data that other nodes still have.
    pub filling: &'a [NodeId],
    /// With a disk that can take only a few partitions, or none.
    pub tight: &'a [(NodeId, Room)],
}

impl Missing<'_> {
    pub(super) fn is_lost(self, node: NodeId) -> bool {
        self.lost.binary_search(&node).is_ok()
    }

    pub(super) fn is_silent(self, node: NodeId) -> bool {
        self.silent.binary_search(&node).is_ok()
    }

    pub(super) fn fills_up(self, node: NodeId) -> bool {
        self.filling.binary_search(&node).is_ok()
    }

    pub(super) fn room(self, node: NodeId) -> Option<Room> {
        let found = self.tight.binary_search_by_key(&node, |(node, _)| *node);
        found.ok().map(|at| self.tight[at].1)
    }

    /// Whether the moves to a node must be aborted.
    pub(super) fn is_exhausted(self, node: NodeId) -> bool {
        self.room(node).is_some_and(|room| room <= Room::Exhausted)
    }
}

/// The record that should follow a view, or `None` if the view is balanced or must wait for moves
/// in progress. `over` is the joint partitions that have finished streaming, and the nodes of
/// [`emptied`] that have drained all their data. `limits` bounds the concurrent moves.
///
/// With [raised](Limits::is_raised) limits, the record may change more lists than one epoch can.
/// The [controller](super::controller) splits it.
///
/// # Errors
/// [`PlanError`] if no table can be built for the active nodes. Nothing moves then.
pub fn follow(
    view: &View,
    change: ChangeId,
    over: (&[u32], &[NodeId]),
    missing: Missing<'_>,
    limits: Limits,
) -> Result<Option<EpochRecord>, PlanError> {
    if should_double(view) {
        let voters = voters::follow(&view.members, &view.tip.keepers, missing.absent);
        let doubles = true;
        return Ok(Some(EpochRecord {
            doubles,
            ..base_record(view, change, &voters)
        }));
    }
    follow_uncut(view, change, over, missing, limits)
}

/// Like [`follow`], but never doubles the partitions, for callers that track each partition.
///
/// # Errors
/// As [`follow`].
pub fn follow_uncut(
    view: &View,
    change: ChangeId,
    finished: (&[u32], &[NodeId]),
    missing: Missing<'_>,
    limits: Limits,
) -> Result<Option<EpochRecord>, PlanError> {
    let (done, handed) = finished;
    debug_assert!(missing.lost.is_sorted() && missing.silent.is_sorted());
    debug_assert!(missing.filling.is_sorted() && missing.tight.is_sorted());
    let voters = voters::follow(&view.members, &view.tip.keepers, missing.absent);
    let mut record = base_record(view, change, &voters);
    let mut after = view.clone();
    let changes_max = if limits.is_raised() {
        2 * JOINT_MAX
    } else {
        LIST_CHANGES_MAX
    };
    record.lists = close_moves(&mut after, done, missing, record.number, changes_max);
    // Membership changes apply before list changes, so they use the old view.
    record.members = gone(view, &voters, |node| {
        handed.contains(&node) || missing.is_lost(node)
    });
    let opened = open(&after, missing, limits)?;
    // Blocked moves do not count towards the limits, and there may be many.
    let room = JOINT_MAX.saturating_sub(after.table.joint.len());
    let room = room.min(changes_max - record.lists.len());
    let switching = switch::open(&after, &opened, missing, limits);
    record
        .lists
        .extend(opened.into_iter().chain(switching).take(room));
    let changes = !record.lists.is_empty() || !record.members.is_empty();
    Ok((changes || !record.voters.is_empty()).then_some(record))
}

/// A record on top of a view that changes only the voters.
fn base_record(view: &View, change: ChangeId, voters: &[NodeId]) -> EpochRecord {
    EpochRecord {
        generation: view.tip.generation,
        number: view.epoch.saturating_add(1),
        before: view.tip.hash,
        voters: voters::if_others(voters, view),
        change,
        ..EpochRecord::default()
    }
}

/// Whether the voters would change if all nodes were reachable, because there are too few or too
/// many share a failure domain.
pub fn lacks_voters(view: &View) -> bool {
    let voters = &view.tip.keepers;
    voters::follow(&view.members, voters, &[]) != *voters
}

/// Whether the active nodes of some region hold too few partition replicas each.
fn should_double(view: &View) -> bool {
    let active = view
        .members
        .iter()
        .filter(|m| m.state == MemberState::Active);
    let nodes = planner::largest_region(active.map(|member| &*member.region));
    let wanted = planner::partitions_for(nodes, list_length(view));
    view.table.partitions < wanted && view.table.joint.len() <= JOINT_MAX / 2
}

/// The target length of the preference lists, in regions with enough nodes.
pub(crate) fn list_length(view: &View) -> usize {
    let longest = view.table.regions.iter().map(|table| table.length).max();
    match view.table.list_length {
        0 => usize::from(longest.unwrap_or(1)),
        length => usize::from(length),
    }
}

/// Completes the moves in `done`, and aborts a move if:
/// - its incoming node is lost or no longer active,
/// - a node that it copies data to has run out of disk space,
/// - it would shorten a list below the current target length, or
/// - it waits for a lost node that could be replaced first, even in another region's list.
///
/// A layout move is aborted if it [must yield](switch::must_yield).
fn close_moves(
    view: &mut View,
    done: &[u32],
    missing: Missing<'_>,
    epoch: u64,
    changes_max: usize,
) -> Vec<ListChange> {
    let stays = |index: &u32| {
        let member = view.members.get(*index as usize);
        member.is_some_and(|m| m.state == MemberState::Active && !missing.is_lost(m.id))
    };
    let arrives = |joint: &Joint, index: &u32| {
        let table = view.table.regions.iter().find(|t| t.region == joint.region);
        let mut replicas = table.into_iter().flat_map(|t| t.list(joint.partition));
        !replicas.any(|replica| replica == *index as usize)
    };
    let length = list_length(view);
    let mut due = BTreeMap::<&str, usize>::new();
    for Joint { region, .. } in &view.table.joint {
        let is_here = |m: &&Member| m.state == MemberState::Active && m.region == *region;
        let count = || view.members.iter().filter(is_here).take(length).count();
        due.entry(region).or_insert_with(count);
    }
    let is_short = |joint: &Joint| {
        let table = view.table.regions.iter().find(|t| t.region == joint.region);
        let current = table.map_or(0, |table| table.list(joint.partition).count());
        let due = due.get(joint.region.as_str()).copied().unwrap_or(0);
        joint.next.len() < due && joint.next.len() < current
    };
    let rules = CopyRules::of(view);
    let changes = view.table.joint.iter().filter_map(|joint| {
        let place = ListPlace {
            partition: joint.partition,
            since: view.table.lists_epoch(joint.partition),
        };
        let is_futile = joint.next.iter().any(|i| arrives(joint, i) && !stays(i));
        let is_done = done.contains(&joint.partition);
        if view.switching(joint.partition).is_some() && !is_done {
            switch::must_yield(view, joint.partition, missing).then_some(ListChange::Aborted(place))
        } else if is_short(joint) {
            Some(ListChange::Aborted(place))
        } else if is_done {
            Some(ListChange::Closed(place))
        } else if is_futile
            || waits(view, joint, missing)
            || overfills(view, joint, &rules, missing)
        {
            Some(ListChange::Aborted(place))
        } else {
            None
        }
    });
    let changes: Vec<_> = changes.take(changes_max).collect();
    for change in &changes {
        let takes = matches!(change, ListChange::Closed(_));
        end_joint(view, change.partition(), takes, epoch);
    }
    changes
}

/// Whether a move waits for a lost node that another move could replace.
fn waits(view: &View, joint: &Joint, missing: Missing<'_>) -> bool {
    let is_lost = |index: &usize| node_status(view, missing, *index) == NodeStatus::Lost;
    let mut stay = 0;
    let mut go = 0;
    for table in &view.table.regions {
        let is_here = table.region == joint.region;
        for replica in table.list(joint.partition).filter(is_lost) {
            if is_here && !joint.next.contains(&(replica as u32)) {
                go += 1;
            } else {
                stay += 1;
            }
        }
    }
    // A move replaces one replica, so if two are lost, one stays in either case.
    let is_silent = |index: &u32| {
        let status = node_status(view, missing, *index as usize);
        !status.answers() && status != NodeStatus::LossAccepted
    };
    go == 0 && stay > 0 && (!is_local(view, joint) || joint.next.iter().any(is_silent))
}

/// Whether a move copies data to a node that has run out of disk space.
fn overfills(view: &View, joint: &Joint, rules: &CopyRules<'_>, missing: Missing<'_>) -> bool {
    let is_exhausted = |index: &&u32| {
        let member = view.members.get(**index as usize);
        member.is_some_and(|member| missing.is_exhausted(member.id))
    };
    let mut exhausted = joint.next.iter().filter(is_exhausted);
    exhausted.any(|index| rules.receives(&joint.region, &current(view, joint), &joint.next, index))
}

/// The list that a move changes.
fn current(view: &View, joint: &Joint) -> Vec<u32> {
    let table = view.table.regions.iter().find(|t| t.region == joint.region);
    let current = table.into_iter().flat_map(|t| t.list(joint.partition));
    current.map(|index| index as u32).collect()
}

/// The next replicas that must report that they have streamed a joint partition.
///
/// If two replicas of a list are dead, one stays in the next list. It is exempt if its loss was
/// accepted. It is also exempt if it is leaving, is among the sorted `lost` nodes, and
/// [the others suffice](CopyRules::rebuilds_without).
pub fn awaited(view: &View, joint: &Joint, lost: &[NodeId]) -> Vec<NodeId> {
    if view.switching(joint.partition).is_some() {
        return next_lists(view, joint).into_iter().flatten().collect();
    }
    let current = current_lists(view, joint.partition).into_iter().flatten();
    let current: BTreeSet<_> = current.collect();
    let is_local = is_local(view, joint);
    let skipped = skipped(view, joint, lost);
    let next = view.table.regions.iter().zip(next_lists(view, joint));
    let next = next.filter(|(table, _)| !is_local || table.region == joint.region);
    next.flat_map(|(_, list)| list)
        .filter(|node| !(is_in(view, *node, MemberState::Lost) && current.contains(node)))
        .filter(|node| !skipped.contains(node))
        .collect()
}

/// The dead nodes in a move's next list, if it can close without them.
fn skipped(view: &View, joint: &Joint, lost: &[NodeId]) -> Vec<NodeId> {
    let missing = Missing {
        lost,
        ..Missing::default()
    };
    let is_dead = |index: u32| node_status(view, missing, index as usize).is_lost();
    let dead = joint.next.iter().filter(|index| is_dead(**index));
    let dead = dead.filter_map(|index| view.members.get(*index as usize));
    let mut dead: Vec<_> = dead.map(|member| member.id).collect();
    if !dead.is_empty() {
        let current = current(view, joint);
        let rules = CopyRules::of(view);
        if !rules.at(joint.partition).rebuilds_without(
            &joint.region,
            &current,
            &joint.next,
            is_dead,
        ) {
            dead.clear();
        }
    }
    dead
}

fn is_in(view: &View, node: NodeId, state: MemberState) -> bool {
    let member = view.member(node);
    member.is_some_and(|member| member.state == state)
}

/// The number of moves that wait for each unreachable active node. A move finishes only when all
/// its [`awaited`] nodes have streamed, which needs enough reachable sources. Moves that have not
/// started because the node would block them count too.
///
/// # Errors
/// As [`follow`].
pub fn waiting(view: &View, silent: &[NodeId]) -> Result<BTreeMap<NodeId, usize>, PlanError> {
    let mut waiting = BTreeMap::new();
    if silent.is_empty() {
        return Ok(waiting);
    }
    let at_once = Limits {
        total: usize::MAX,
        arriving: usize::MAX,
        giving: usize::MAX,
    };
    // The moves that would start if all nodes were reachable.
    let opened = open(view, Missing::default(), at_once)?;
    let opened = opened.into_iter().filter_map(|change| joint(view, change));
    let silent: BTreeSet<_> = silent.iter().copied().collect();
    let rules = CopyRules::of(view);
    for joint in view.table.joint.iter().cloned().chain(opened) {
        let mut needed = lacking(view, &joint, &rules.at(joint.partition), &silent);
        needed.extend(awaited(view, &joint, &[]));
        needed.retain(|node| silent.contains(node) && is_in(view, *node, MemberState::Active));
        for node in needed {
            *waiting.entry(node).or_default() += 1;
        }
    }
    Ok(waiting)
}

/// The replicas in each majority that a move cannot read while these nodes are silent.
fn lacking(
    view: &View,
    joint: &Joint,
    rules: &CopyRules<'_>,
    silent: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let answers = |node: NodeId| !silent.contains(&node);
    let is_loss_accepted = |node: NodeId| is_in(view, node, MemberState::Lost);
    let lists = named_lists(view, joint.partition);
    let is_local = is_local(view, joint);
    let mut lacking = BTreeSet::new();
    for layout in &rules.layouts {
        let lacks =
            |sources: Sources<'_>| !sources.are_enough(*layout, &lists, answers, is_loss_accepted);
        for (region, list) in &lists {
            let is_needed = if is_local && *region != joint.region {
                !lacks(Sources::Region(&joint.region))
                    && lacks(Sources::RegionAndAll(&joint.region))
            } else {
                lacks(Sources::Region(region))
            };
            if is_needed {
                lacking.extend(layout.prefix(region, list));
            }
        }
    }
    lacking
}

/// The joint configuration that a list change creates, or `None` if it starts no move.
fn joint(view: &View, change: ListChange) -> Option<Joint> {
    let ListChange::Opened(next) = change else {
        return None;
    };
    let table = view.table.regions.iter().find(|t| t.region == next.region);
    let current = table.into_iter().flat_map(|t| t.list(next.partition));
    let current: Vec<_> = current.map(|index| index as u32).collect();
    Some(Joint {
        partition: next.partition,
        next: next.step.apply(&current)?.to_vec(),
        region: next.region,
    })
}

/// The decommissioning nodes that are in no preference list. They may still have data to drain.
pub fn emptied(view: &View) -> Vec<NodeId> {
    let leaves = |member: &Member| member.state.is_to_go();
    if !view.members.iter().any(leaves) {
        return Vec::new();
    }
    let mut owns = vec![false; view.members.len()];
    let lists = view.table.regions.iter().flat_map(RegionTable::places);
    let next = view
        .table
        .joint
        .iter()
        .flat_map(|joint| joint.next.iter().copied());
    for index in lists.chain(next) {
        if let Some(owns) = owns.get_mut(index as usize) {
            *owns = true;
        }
    }
    let members = view.members.iter().zip(owns);
    let emptied = members.filter(|(member, owns)| leaves(member) && !owns);
    emptied.map(|(member, _)| member.id).collect()
}

/// Removes the decommissioning nodes that have no partitions, are not voters, and are `done`.
fn gone(view: &View, voters: &[NodeId], done: impl Fn(NodeId) -> bool) -> Vec<MemberChange> {
    let emptied = emptied(view).into_iter();
    let gone = emptied.filter(|node| !voters.contains(node) && done(*node));
    let gone = gone.map(|id| MemberChange::Left(MemberGone { id }));
    gone.take(MEMBER_CHANGES_MAX).collect()
}

pub(super) fn node_status(view: &View, missing: Missing<'_>, index: usize) -> NodeStatus {
    let Some(Member { id, state, .. }) = view.members.get(index) else {
        return NodeStatus::Leaves;
    };
    match *state {
        MemberState::Active if missing.is_silent(*id) => NodeStatus::Down,
        MemberState::Active => match (missing.room(*id), missing.fills_up(*id)) {
            (Some(room), is_filling) => NodeStatus::Tight { room, is_filling },
            (None, true) => NodeStatus::Filling,
            (None, false) => NodeStatus::Stays,
        },
        MemberState::Lost => NodeStatus::LossAccepted,
        _ if missing.is_lost(*id) => NodeStatus::Lost,
        MemberState::Joining | MemberState::Leaving => NodeStatus::Leaves,
    }
}

/// The further moves that can start now.
fn open(view: &View, missing: Missing<'_>, limits: Limits) -> Result<Vec<ListChange>, PlanError> {
    let candidate = |member: &Member| Candidate {
        capacity: member.capacity,
        zone: member.zone.clone(),
        region: member.region.clone(),
    };
    let stays = |member: &Member| member.state == MemberState::Active;
    let members = view.members.iter();
    let members: Vec<_> = members.map(|m| stays(m).then(|| candidate(m))).collect();
    let spec = TableSpec {
        partitions: view.table.partitions,
        list_length: list_length(view),
    };
    let present: Vec<_> = view.table.regions.iter().map(present).collect();
    let under_way = under_way(view);
    let then: Cow<'_, [_]> = if under_way.is_empty() {
        Cow::Borrowed(&present)
    } else {
        present.iter().map(|now| now.after(&under_way)).collect()
    };
    let wanted = planner::rebalance(&then, &members, &spec)?;
    let limits = Limits {
        total: limits.total.min(JOINT_MAX),
        ..limits
    };
    let node_status = |index: u32| node_status(view, missing, index as usize);
    let zone = |index: u32| view.members.get(index as usize).map(|member| &member.zone);
    let rules = CopyRules::of(view);
    let moves = planner::moves(
        &present,
        &wanted,
        &under_way,
        limits,
        &rules,
        node_status,
        zone,
    );
    // A bucket's last replica waits for one in another of its regions.
    let is_owned = |one: &Move| {
        let has_other = |layout: &Layout<'_>| {
            let mut tables = view.table.regions.iter();
            tables.any(|table| {
                let is_other = table.region != one.region && layout.covers(&table.region);
                is_other && table.list(one.partition).next().is_some()
            })
        };
        let any = Layout::everywhere(1);
        let layouts = rules.layouts.iter().chain([&any]);
        let mut affected = layouts.filter(|layout| layout.covers(&one.region));
        !one.next.is_empty() || affected.all(has_other)
    };
    let can_open = |one: &Move| is_owned(one) && view.switching(one.partition).is_none();
    let opened = moves.into_iter().filter(can_open).filter_map(|one| {
        let lists = present.iter().find(|lists| lists.region == one.region);
        let have = lists.map_or(&[][..], |lists| lists.list(one.partition));
        let step = Step::between(have, &one.next);
        debug_assert!(
            step.is_some(),
            "a move is one step: {have:?}, {:?}",
            one.next
        );
        Some(ListChange::Opened(NextList {
            partition: one.partition,
            region: one.region,
            step: step?,
        }))
    });
    Ok(opened.collect())
}

pub(crate) fn present(table: &RegionTable) -> Present {
    Present {
        region: table.region.clone(),
        length: usize::from(table.length),
        replicas: table.unpacked(),
    }
}

/// The moves in progress that change a list.
pub(crate) fn under_way(view: &View) -> Vec<Move> {
    let joint = view.table.joint.iter();
    let joint = joint.filter(|joint| view.switching(joint.partition).is_none());
    let moves = joint.map(|joint| Move {
        region: joint.region.clone(),
        partition: joint.partition,
        next: joint.next.clone(),
    });
    moves.collect()
}
