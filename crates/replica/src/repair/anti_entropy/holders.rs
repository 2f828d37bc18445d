//! A replica closes a range only when no *holder* has an older write for it.
//!
//! The holders of a range are the members that may have a hint for it or undrained records of it.
//! In a small cluster they are all members in the bucket's regions. In a large one they are its
//! replicas, its first fallback nodes and its [former replicas](former).
//!
//! A cycle that wants to close a range only notes that. The next cycle asks the holders *before* it
//! pulls from the other replicas, so a write that is handed off in between is seen in one place or
//! the other. A replica therefore has every write that it closes.

use super::pass::Compared;
use super::{Action, Findings, Local, Scope};
use crate::repair::former;
use crate::repair::maintenance::Maintenance;
use crate::storage::{Batch, Store};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, RefusalKind};
use annulet_protocol::repair::status::{PurgeDelay, PurgeDelayCause as Cause};
use annulet_protocol::repair::{FormerReplica, Pending, RANGES_MAX, RangeId, Ranges};
use annulet_protocol::repair::{RepairAnswer, RepairQuestion};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::{MemberState, View};
use annulet_ring::placement::replicas::ReplicaSet;
use std::collections::{BTreeMap, BTreeSet};

/// The ranges that wait to be closed, each with the holder that last prevented it.
pub(super) type Waiting = BTreeMap<RangeId, Option<PurgeDelay>>;

/// The questions to the holders in one cycle, and their answers.
#[derive(Debug, Default)]
pub(super) struct Holders {
    /// As of the previous cycle.
    waiting: Waiting,
    /// The last range and former replica asked about, for round-robin.
    last_range: Option<RangeId>,
    last_former: Option<NodeId>,
    formers: Vec<FormerReplica>,
    asked: BTreeMap<NodeId, Vec<RangeId>>,
    clearances: BTreeMap<RangeId, Clearance>,
    /// Deletes the entries of former replicas that need no more waiting.
    drained: Batch,
}

/// How far the holders allow a range to be closed.
#[derive(Debug)]
struct Clearance {
    /// The epoch that set the preference lists under which they were asked.
    lists_epoch: u64,
    /// The range must stay open from this timestamp on.
    obstacle: Option<(Stamp, Cause, NodeId)>,
    /// The earliest time at which a holder answered, by its own clock.
    answered: (u64, NodeId),
}

impl Holders {
    /// Begins a cycle. It asks about as many nodes as the cycle has `peers`, so ranges take turns.
    pub(super) fn ask(
        &mut self,
        scope: Scope,
        local: &Local<'_, impl Store>,
        peers: usize,
    ) -> Option<Action> {
        let view = local.context.view;
        let own = local.replica.node;
        (self.asked, self.clearances) = Default::default();
        let Ok(mut formers) = former::load(local.store) else {
            for (range, delay) in &mut self.waiting {
                *delay = Some(PurgeDelay::new(range.bucket, Cause::Unrepaired, Some(own)));
            }
            return None;
        };
        // An entry is stored just before its view takes effect.
        formers.retain(|former| former.epoch <= view.ordinal());
        let gone = formers.extract_if(.., |former| !is_awaited(view, former.node));
        self.drained = gone.map(|former| former::delete(&former)).collect();
        self.formers = formers;
        let nodes_max = peers.max(2 * ALL_MEMBERS_MAX);
        // A former replica that is down must not slow a recovery.
        if local.recovering_ranges() == 0 {
            let mut nodes: BTreeSet<_> = self.formers.iter().map(|former| former.node).collect();
            nodes.retain(|node| local.is_far(*node) == (scope == Scope::Wan));
            for node in in_turn(nodes, self.last_former).take(nodes_max / 2) {
                self.asked.insert(node, Vec::new());
                self.last_former = Some(node);
            }
        }
        for range in
            in_turn(self.waiting.keys().copied().collect(), self.last_range).take(RANGES_MAX)
        {
            if self.asked.len() >= nodes_max {
                break;
            }
            self.add(view, range, own);
        }
        let question = |ranges: &Vec<RangeId>| Ranges {
            partitions: local.partitions(),
            ranges: ranges.clone(),
        };
        if let Some(asked) = self.asked.get(&own).map(question) {
            let pending = local
                .replica
                .pending(local.store, local.context, view.ordinal(), &asked);
            self.take(
                own,
                local.partitions(),
                pending.map_err(|_| Cause::Unrepaired),
            );
        }
        let requests = self.asked.iter().map(|(node, ranges)| {
            let question = RepairQuestion::Pending(question(ranges));
            (*node, vec![Operation::Repair(question)])
        });
        (!self.asked.is_empty()).then(|| Action::Ask(requests.collect()))
    }

    /// Handles a holder's reply. `None`: the request failed.
    pub(super) fn handle_answers(
        &mut self,
        node: NodeId,
        partitions: u32,
        answers: Option<Vec<Answer>>,
    ) {
        let count = self.asked.get(&node).map_or(0, Vec::len);
        let pending = match answers.and_then(|mut answers| answers.pop()) {
            Some(Answer::Repair(RepairAnswer::Pending(pending)))
                if pending.hints.len() == count =>
            {
                Ok(pending)
            }
            Some(Answer::Refused(no)) if no.kind == RefusalKind::Unsupported => {
                Err(Cause::Outdated)
            }
            _ => Err(Cause::MemberUnreachable),
        };
        self.take(node, partitions, pending);
    }

    /// Ends a cycle, and returns the work that forgets the former replicas that have drained.
    pub(super) fn end_cycle(&mut self, waiting: Waiting, partitions: u32) -> Option<Maintenance> {
        self.waiting = waiting;
        let notes = std::mem::take(&mut self.drained);
        (!notes.is_empty()).then(|| Maintenance::note_and_mark(partitions, notes, []))
    }

    /// Lowers a new `closed` mark to one that the holders allow.
    pub(super) fn limit<S>(
        &self,
        local: &Local<'_, S>,
        compared: &Compared,
        wanted: (Stamp, u64),
        findings: &mut Findings,
    ) -> Stamp {
        let (closed, grace_ms) = wanted;
        let range = compared.range;
        let own = compared.range_state.marks.closed;
        // A majority of the replicas has every acknowledged strong write.
        let bucket = local.context.view.bucket(range.bucket);
        if closed <= own || bucket.is_none_or(|bucket| bucket.mode == Mode::Strong) {
            return closed;
        }
        let clearance = self.clearances.get(&range);
        let delay =
            match clearance.filter(|clearance| clearance.lists_epoch == compared.replicas.epoch) {
                Some(clearance) => {
                    let mut states = compared.peers.iter().filter_map(|(_, report)| report.state);
                    let allowed = if states.any(|state| state.closed >= closed) {
                        clearance.allow(closed, closed).map_err(Some)
                    } else {
                        let due = local.totals(range).map_or(closed, |totals| totals.due);
                        clearance.begin(due.min(closed), closed, grace_ms)
                    };
                    match allowed {
                        Ok(allowed) => return allowed.max(own),
                        Err(why) => why
                            .map(|(cause, node)| PurgeDelay::new(range.bucket, cause, Some(node))),
                    }
                }
                None => {
                    findings.start_early |= !self.waiting.contains_key(&range);
                    self.waiting.get(&range).copied().flatten()
                }
            };
        findings.delays.extend(delay);
        findings.waiting.insert(range, delay);
        own
    }

    fn add(&mut self, view: &View, range: RangeId, own: NodeId) {
        self.last_range = Some(range);
        let Some(holders) = holders_of(range, &self.formers, view) else {
            return;
        };
        for node in holders {
            self.asked.entry(node).or_default().push(range);
        }
        let clearance = Clearance {
            lists_epoch: view.table.lists_epoch(range.partition),
            obstacle: None,
            answered: (u64::MAX, own),
        };
        self.clearances.insert(range, clearance);
    }

    fn take(&mut self, node: NodeId, partitions: u32, pending: Result<Pending, Cause>) {
        for (at, range) in self.asked.remove(&node).into_iter().flatten().enumerate() {
            let Some(clearance) = self.clearances.get_mut(&range) else {
                continue;
            };
            let obstacle = match &pending {
                Err(cause) => Some((Stamp::default(), *cause, node)),
                Ok(pending)
                    if pending.drains(KeyHash::token_range(range.partition, partitions)) =>
                {
                    Some((Stamp::default(), Cause::Draining, node))
                }
                Ok(pending) => {
                    clearance.answered = clearance.answered.min((pending.time_ms, node));
                    pending.hints[at].map(|stamp| (stamp, Cause::Hints, node))
                }
            };
            clearance.obstacle = clearance.obstacle.into_iter().chain(obstacle).min();
        }
        if let Ok(pending) = pending {
            let formers = self.formers.iter().filter(|former| former.node == node);
            let drained = formers.filter(|former| !pending.drains((former.from, former.until)));
            self.drained.extend(drained.map(former::delete));
        }
    }
}

impl Clearance {
    /// The highest allowed timestamp up to `wanted`, or the reason why even `least` is too high.
    fn allow(&self, least: Stamp, wanted: Stamp) -> Result<Stamp, (Cause, NodeId)> {
        match self.obstacle {
            Some((stamp, cause, node)) if stamp <= least => Err((cause, node)),
            Some((stamp, ..)) => Ok(wanted.min(Stamp(stamp.0 - 1))),
            None => Ok(wanted),
        }
    }

    /// The timestamp for a new round. It is a grace period before every answer, because a holder
    /// still accepts hints that are younger.
    fn begin(
        &self,
        due: Stamp,
        wanted: Stamp,
        grace_ms: u64,
    ) -> Result<Stamp, Option<(Cause, NodeId)>> {
        let allowed = self.allow(due, wanted)?;
        let (time_ms, node) = self.answered;
        let latest_ms = time_ms.saturating_sub(grace_ms).min(wanted.millis() + 1);
        match Stamp::at(latest_ms) {
            latest if latest >= due => Ok(allowed.min(latest)),
            _ => Err((latest_ms + BEHIND_MS_MAX < due.millis()).then_some((Cause::Clock, node))),
        }
    }
}

/// The members that a range waits for. `None`: the range does not exist.
fn holders_of(range: RangeId, formers: &[FormerReplica], view: &View) -> Option<BTreeSet<NodeId>> {
    let partitions = view.table.partitions;
    let token_range = (range.partition < partitions)
        .then(|| KeyHash::token_range(range.partition, partitions))?;
    let mut replicas = ReplicaSet::of(view, view.bucket(range.bucket)?, token_range.0);
    // The regions that a partition has left may still have hints.
    replicas.is_homed &= !replicas.is_bucket_moving;
    let mut nodes: BTreeSet<_> = if view.members.len() <= ALL_MEMBERS_MAX {
        view.members.ids().iter().copied().collect()
    } else {
        let regions = 0..view.table.regions.len();
        let fallbacks =
            regions.flat_map(|home| replicas.fallbacks(view, token_range.0, home, FALLBACKS));
        let formers = formers.iter().filter(|former| former.meets(token_range));
        let formers = formers.map(|former| former.node);
        replicas.all().chain(fallbacks).chain(formers).collect()
    };
    nodes.retain(|node| is_awaited(view, *node) && view.may_store(range.bucket, *node));
    Some(nodes)
}

/// Removing a node, or accepting its loss, gives up the writes that only it holds.
fn is_awaited(view: &View, node: NodeId) -> bool {
    let member = view.member(node);
    member.is_some_and(|member| member.state != MemberState::Lost)
}

/// All items, beginning after `last`.
fn in_turn<T: Copy + Ord>(items: BTreeSet<T>, last: Option<T>) -> impl Iterator<Item = T> {
    let (later, earlier): (Vec<_>, Vec<_>) = items.into_iter().partition(|item| Some(*item) > last);
    later.into_iter().chain(earlier)
}

/// Up to this many members, each one is a holder of every range.
const ALL_MEMBERS_MAX: usize = 16;
/// In a larger cluster, the first this many fallback nodes of each region are holders.
const FALLBACKS: usize = 8;
/// The status names a holder whose clock delays a round for longer than this.
const BEHIND_MS_MAX: u64 = 2_000;
