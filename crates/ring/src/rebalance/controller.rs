//! Drives the automatic changes to a view: preference lists converge on a balanced table, joining
//! nodes get their share, and decommissioned nodes are eventually removed.
//!
//! The first reachable metadata voter acts as the controller. Two concurrent controllers are safe,
//! and only slow each other down. The controller examines its view repeatedly. Each pass, a
//! [`Look`], ends with the first record that it finds to propose:
//!
//! 1. It asks joining nodes for their epoch. A node that has this view is given its share.
//! 2. It asks the next replicas what they have streamed, their sources whether they are up, and
//!    nodes without partitions whether they have drained all their data. From the replies it plans
//!    the next step ([`reconcile`]), unless they end a bucket move or an erasure ([`cleanup`]).
//! 3. It asks the replicas of the partitions that would start moving whether they are up and have
//!    disk space. If one is down or short of space, it plans again. No move starts that would wait
//!    for a node that is down, copy data that other nodes still have to a disk that is filling up,
//!    or copy a partition to a disk that cannot take it.
//!
//! An unreachable node delays a pass by a full request timeout. Such nodes are therefore retried a
//! few at a time, and only in some passes. Moves that wait for them cannot finish anyway.
//!
//! An epoch costs every node and client some work. So the moves that have finished are closed
//! together, once they are half of those in progress or a second has passed.
//!
//! A pass over a large cluster takes many seconds, so its step may change more lists than one epoch
//! can. The following passes then propose the rest of that step, without asking or planning.
//!
//! The caller performs each [`Effect`] and reports the result.

mod disks;
mod leavers;

use super::cleanup::{self, Confirmations};
use super::reconcile::Missing;
use super::{reconcile, switch};
use crate::metadata::activate;
use crate::peers::overlay::SMALL_MAX;
use crate::placement::planner::{Limits, Room};
use crate::placement::replicas::{current_lists, next_lists};
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::limits::{JOINT_MAX, LIST_CHANGES_MAX};
use annulet_protocol::metadata::{
    Copies, CopiesOver, EpochRecord, ListChange, MetadataAnswer, MetadataQuestion, Offer, Step,
};
use annulet_protocol::placement::Joint;
use annulet_protocol::view::{Member, MemberState, View};
use disks::Disks;
use leavers::Leavers;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The pause between passes when nothing is in progress, in milliseconds.
pub const EVERY_MS: u64 = 1_000;
/// The pause after a proposal. While work is in progress it grows by a quarter with each pass, up
/// to [`EVERY_MS`], so finished moves wait for only a small part of the time that they took. It is
/// never shorter than the pass itself, since a large rebalance is slow anyway.
const SOON_MS: u64 = 50;
/// The default of [`Controller::silent_ms`].
const SILENT_MS: u64 = 10_000;
/// The time that a node has to answer a question about the metadata log, in milliseconds.
pub const QUESTION_MS: u64 = 2_000;
/// The most concurrent moves in any cluster. Released clients reject a view with more than
/// [`JOINT_MAX`], and moves that cannot finish need some of those.
const MOVES_MAX: usize = JOINT_MAX - Limits::TOTAL_BASE;
/// The most concurrent moves to one node, and from one, unless the partitions are small.
const NODE_MOVES_MAX: usize = 16;
/// Finished moves wait for others until this many milliseconds after the last step.
const GATHER_MS: u64 = 1_000;
/// The default of [`Controller::handing_ms`]. It is long because the wait blocks nothing else, data
/// that only that node has would be lost, and a restart may take minutes.
const HANDING_MS: u64 = 600_000;
/// The most unreachable nodes to retry in one pass, and likewise for nodes short of disk space.
const RETRIED_MAX: usize = 64;
/// The most nodes that one pass asks only to confirm a drain or an erasure, which can take hours.
const CONFIRMING_MAX: usize = 256;
/// A survey of thousands of nodes misses some by chance, so a node is asked in every pass until it
/// has been missed this many times in a row.
const MISSES_UNTIL_DOWN: u32 = 3;
/// Unreachable nodes are retried after this multiple of the time spent waiting for them.
const RETRY_BACKOFF: u64 = 4;

/// The state that the controller keeps between passes.
#[derive(Clone, Debug)]
pub struct Controller {
    /// How long a decommissioning node must be unreachable before the controller stops waiting for
    /// it, in milliseconds.
    pub silent_ms: u64,
    /// The same limit for a node that has no partitions left, but may still have data to hand off.
    pub handing_ms: u64,
    leavers: Leavers,
    /// The nodes that did not answer their last request.
    silent: BTreeMap<NodeId, Silence>,
    disks: Disks,
    /// The nodes that last reported a recovery from a crash, with the time of the report.
    recovering: BTreeMap<NodeId, u64>,
    /// The earliest time to retry unreachable nodes.
    retry_at_ms: u64,
    /// The time of the last pass, and the pause that followed it.
    last_pass_ms: u64,
    pause_ms: u64,
    /// The ordinal of the last epoch that needed no change, and the nodes then short of disk space.
    still: Option<(u64, Shortage)>,
    /// The ordinal of the epoch that the last step made, and the time of its pass.
    stepped: Option<(u64, u64)>,
    /// The next pause if work is still in progress.
    soon_ms: u64,
    /// The rest of a step that exceeds one epoch. It applies only directly after the last part.
    rest: Option<EpochRecord>,
    confirmations: Confirmations,
}

/// The nodes whose disks are filling up, and those with limited room.
type Shortage = (Vec<NodeId>, Vec<(NodeId, Room)>);

/// The period during which a node has not answered.
#[derive(Clone, Copy, Debug)]
struct Silence {
    /// The time of the first unanswered request.
    since_ms: u64,
    /// The time of the last one.
    until_ms: u64,
    misses: u32,
}

/// One pass of the controller over a view.
#[derive(Clone, Debug)]
pub struct Look {
    view: Arc<View>,
    change: ChangeId,
    stage: Stage,
    /// The recipients of the latest request.
    asked: Vec<NodeId>,
    /// The time of that request.
    asked_ms: u64,
    /// The replicas of the planned moves that have been asked so far.
    replicas: BTreeSet<NodeId>,
    /// The nodes' reports of what they have streamed.
    reports: BTreeMap<NodeId, CopiesOver>,
    /// See [`Findings::handed`]. Until the replies arrive, it holds all candidates.
    handed: Vec<NodeId>,
}

/// The question that the pass is waiting on.
#[derive(Clone, Debug)]
enum Stage {
    /// Whether the joining nodes have the view.
    Joining,
    /// What the nodes have streamed or drained.
    Copies,
    /// Whether the replicas that this record affects are up.
    Replicas(EpochRecord),
}

/// An action that the caller must perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Ask these nodes concurrently, then call [`Look::handle_answers`], even if there are none.
    Ask(Vec<NodeId>, MetadataQuestion),
    /// Plan the next step with [`reconcile::follow`], then call [`Look::handle_plan`]. Planning
    /// takes a few hundred milliseconds with tens of thousands of nodes.
    Plan(Findings),
    /// The pass is finished. Propose this record, if there is one.
    Done(Option<EpochRecord>),
}

/// The replies that a pass has collected as input for planning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The joint partitions whose next replicas have all finished streaming.
    pub done: Vec<u32>,
    /// The nodes that have no partitions left and have drained all their data.
    pub handed: Vec<NodeId>,
    /// The nodes that have been unreachable for too long to wait for.
    pub lost: Vec<NodeId>,
    /// The nodes that did not answer their last request, including the `lost` ones. While a node is
    /// lost, the recovering nodes count too: they may be waiting for it, and serve no move.
    pub silent: Vec<NodeId>,
    /// The nodes whose disks are filling up.
    pub filling: Vec<NodeId>,
    /// The nodes whose disks limit the moves to them.
    pub tight: Vec<(NodeId, Room)>,
    /// The further moves that a node may have at a time, because the partitions are small.
    pub extra_moves: usize,
}

impl Findings {
    /// The limits on concurrent moves.
    pub fn limits(&self, view: &View) -> Limits {
        Limits {
            arriving: NODE_MOVES_MAX + self.extra_moves,
            giving: NODE_MOVES_MAX + self.extra_moves,
            ..limits(view)
        }
    }

    /// The input of [`reconcile::follow`], given the nodes without a recent heartbeat.
    pub fn missing<'a>(&'a self, absent: &'a [NodeId]) -> Missing<'a> {
        Missing {
            lost: &self.lost,
            silent: &self.silent,
            absent,
            filling: &self.filling,
            tight: &self.tight,
        }
    }
}

impl Default for Controller {
    fn default() -> Self {
        Self {
            silent_ms: SILENT_MS,
            handing_ms: HANDING_MS,
            leavers: Leavers::default(),
            silent: BTreeMap::new(),
            disks: Disks::default(),
            recovering: BTreeMap::new(),
            retry_at_ms: 0,
            last_pass_ms: 0,
            pause_ms: EVERY_MS,
            still: None,
            stepped: None,
            soon_ms: SOON_MS,
            rest: None,
            confirmations: Confirmations::default(),
        }
    }
}

/// The limits on concurrent moves in a cluster: one move per node, within bounds.
pub fn limits(view: &View) -> Limits {
    Limits {
        total: view.members.len().clamp(Limits::TOTAL_BASE, MOVES_MAX),
        arriving: NODE_MOVES_MAX,
        giving: NODE_MOVES_MAX,
    }
}

/// Whether a node is the controller: the first reachable metadata voter.
pub fn leads(view: &View, own: NodeId, is_heard: impl Fn(NodeId) -> bool) -> bool {
    let mut voters = view.tip.keepers.iter().copied();
    voters.find(|voter| *voter == own || is_heard(*voter)) == Some(own)
}

/// Whether the controller asks for streaming progress with a survey, and not each node directly.
pub fn is_surveyed(view: &View) -> bool {
    view.members.len() > SMALL_MAX
}

impl Controller {
    /// Handles this node's view at startup, and regularly afterwards. `leads` is whether the node
    /// [is the controller](leads).
    pub fn handle_view(&mut self, view: &View, leads: bool) {
        if leads {
            self.leavers.lead(view);
        } else {
            self.leavers.stand_by(view);
        }
    }

    /// Whether the view needs no further automatic change.
    pub fn is_done_with(&self, view: &View) -> bool {
        self.disks.short().next().is_none() && self.is_still(view)
    }

    /// The nodes that did not answer their last request.
    pub fn unanswered(&self) -> Vec<NodeId> {
        self.silent.keys().copied().collect()
    }

    /// The nodes whose disks cannot take another partition.
    pub fn without_room(&self) -> Vec<NodeId> {
        let tight = self.disks.tight().iter();
        let full = tight.filter(|(_, room)| room.moves_max() == 0);
        full.map(|(node, _)| *node).collect()
    }

    fn shortage(&self) -> Shortage {
        (self.disks.filling(), self.disks.tight().to_vec())
    }

    /// Whether an earlier pass found nothing to do, with this view and the same nodes short of
    /// space.
    fn is_still(&self, view: &View) -> bool {
        let still = self.still.as_ref();
        still.is_some_and(|(epoch, shortage)| {
            *epoch == view.ordinal() && *shortage == self.shortage()
        })
    }

    /// Handles the end of a pass. `found` is whether it produced a record that was then decided.
    /// Returns the pause until the next pass, in milliseconds.
    pub fn handle_end(&mut self, view: &View, found: bool, took_ms: u64) -> u64 {
        self.pause_ms = self.pause(view, found, took_ms);
        if self.rest.is_some() {
            SOON_MS
        } else {
            self.pause_ms
        }
    }

    /// Returns the first epoch of a step, and keeps the rest. Members and voters change in the last
    /// epoch, because list changes name nodes by their index among the members.
    fn split(&mut self, mut step: EpochRecord) -> EpochRecord {
        if step.lists.len() <= LIST_CHANGES_MAX {
            return step;
        }
        let first = EpochRecord {
            generation: step.generation,
            number: step.number,
            before: step.before,
            change: step.change,
            lists: step.lists.drain(..LIST_CHANGES_MAX).collect(),
            ..EpochRecord::default()
        };
        (step.number, step.before) = (first.number.saturating_add(1), first.point().hash);
        self.rest = Some(step);
        first
    }

    fn pause(&mut self, view: &View, found: bool, took_ms: u64) -> u64 {
        if found {
            self.stepped = Some((view.ordinal() + 1, self.last_pass_ms));
            self.soon_ms = SOON_MS;
            return SOON_MS.max(took_ms);
        }
        if is_under_way(view) {
            let pause_ms = self.soon_ms.max(took_ms);
            self.soon_ms = (self.soon_ms * 5 / 4).min(EVERY_MS);
            return pause_ms;
        }
        // An unreachable node may return, and the view may then need a change.
        if self.silent.is_empty() && !reconcile::lacks_voters(view) {
            self.still = Some((view.ordinal(), self.shortage()));
        }
        EVERY_MS
    }

    /// Starts a pass. After a long gap, because another voter was the controller or this machine
    /// was paused, the recorded silences are stale and are discarded.
    fn wake(&mut self, view: &View, now_ms: u64) {
        let rested_ms = now_ms.saturating_sub(self.last_pass_ms);
        // Planning and deciding take no longer than the pause that follows.
        let is_late = rested_ms > 2 * self.pause_ms + self.silent_ms;
        if is_late {
            self.silent.clear();
        }
        self.leavers.begin_pass(view, is_late);
        self.last_pass_ms = now_ms;
    }

    /// The unreachable nodes to retry now, so that one that returns gets its share.
    fn down(&self, now_ms: u64) -> Vec<NodeId> {
        if now_ms < self.retry_at_ms {
            return Vec::new();
        }
        let down = self.silent.iter();
        least_recently_asked(down.map(|(node, silence)| (*node, silence.until_ms)))
    }

    /// Records which nodes answered a pass's latest request, their disks, and which are recovering.
    fn record(
        &mut self,
        view: &View,
        asked: &[NodeId],
        answers: &[(NodeId, MetadataAnswer)],
        now_ms: u64,
    ) {
        self.last_pass_ms = now_ms;
        let there: BTreeSet<_> = answers.iter().map(|(from, _)| from).collect();
        for node in asked {
            self.recovering.remove(node);
            if there.contains(node) {
                self.silent.remove(node);
            } else {
                let silence = self.silent.entry(*node).or_insert(Silence {
                    since_ms: now_ms,
                    until_ms: now_ms,
                    misses: 0,
                });
                silence.until_ms = now_ms;
                silence.misses = silence.misses.saturating_add(1);
            }
        }
        let reports = answers.iter().filter_map(|(node, answer)| match answer {
            MetadataAnswer::Copied(report) => Some((*node, report)),
            _ => None,
        });
        let recovering = reports.clone().filter(|(_, report)| report.recovers);
        self.recovering
            .extend(recovering.map(|(node, _)| (node, now_ms)));
        self.disks.record(view, asked, reports, now_ms);
    }

    fn findings(&self, look: &Look) -> Findings {
        // An unreachable node that still has partitions blocks moves. One that only has to drain
        // blocks nothing, so it gets longer.
        let mut handing: Vec<_> = self.silent.keys().copied().collect();
        handing.retain(|node| self.leavers.may_have_data(&look.view, *node));
        if !handing.is_empty() {
            let emptied = reconcile::emptied(&look.view);
            handing.retain(|node| emptied.contains(node));
        }
        let long = |(node, silence): &(&NodeId, &Silence)| {
            let known_ms = silence.until_ms.saturating_sub(silence.since_ms);
            if handing.contains(*node) {
                known_ms >= self.handing_ms
            } else {
                known_ms >= self.silent_ms
            }
        };
        let lost = self.silent.iter().filter(long);
        let lost: Vec<_> = lost.map(|(node, _)| *node).collect();
        let mut silent = self.unanswered();
        if !lost.is_empty() {
            silent.extend(self.recovering.keys());
            silent.sort_unstable();
        }
        Findings {
            done: copied(&look.view, &look.reports, &lost),
            handed: look.handed.clone(),
            lost,
            silent,
            filling: self.disks.filling(),
            tight: self.disks.tight().to_vec(),
            extra_moves: self.disks.extra_moves(),
        }
    }

    /// Whether the next step should wait for more moves to finish. It does not wait after another
    /// proposer's change, such as an operator's command, or while a node is unreachable.
    fn gathers(&self, view: &View, found: &Findings, now_ms: u64) -> bool {
        let is_recent = |(epoch, at_ms)| epoch == view.ordinal() && now_ms < at_ms + GATHER_MS;
        self.stepped.is_some_and(is_recent)
            && found.silent.is_empty()
            && 2 * found.done.len() < view.table.joint.len()
    }
}

impl Look {
    /// Starts a pass over a view. `change` identifies the resulting record, if any. `now_ms` is a
    /// monotonic time.
    pub fn begin(
        controller: &mut Controller,
        view: Arc<View>,
        change: ChangeId,
        now_ms: u64,
    ) -> (Self, Effect) {
        controller.wake(&view, now_ms);
        // An unreachable joining node is retried with the other unreachable nodes.
        let is_asked = |member: &&Member| {
            let joins = member.state == MemberState::Joining;
            joins && !controller.silent.contains_key(&member.id)
        };
        let joining = view.members.iter().filter(is_asked);
        let joining: Vec<_> = joining.map(|member| member.id).collect();
        let look = Self {
            view,
            change,
            stage: Stage::Joining,
            asked: joining.clone(),
            asked_ms: now_ms,
            replicas: BTreeSet::new(),
            reports: BTreeMap::new(),
            handed: Vec::new(),
        };
        let rest = controller.rest.take();
        if let Some(rest) = rest.filter(|rest| rest.before == look.view.tip.hash) {
            let record = controller.split(EpochRecord { change, ..rest });
            return (look, Effect::Done(Some(record)));
        }
        let question = MetadataQuestion::Offer(Offer::question());
        (look, Effect::Ask(joining, question))
    }

    /// Handles the replies to [`Effect::Ask`]. `now_ms` is a monotonic time.
    pub fn handle_answers(
        &mut self,
        controller: &mut Controller,
        answers: Vec<(NodeId, MetadataAnswer)>,
        now_ms: u64,
    ) -> Effect {
        let planned_with = controller.shortage();
        controller.record(&self.view, &self.asked, &answers, now_ms);
        if matches!(self.stage, Stage::Joining) {
            let ready = ready(&self.view, &answers);
            return match activate(&self.view, self.change, &ready) {
                Some(record) => Effect::Done(Some(record)),
                None => self.ask_for_copies(controller, now_ms),
            };
        }
        if let Stage::Replicas(record) = &self.stage {
            let is_silent = |node: &NodeId| controller.silent.contains_key(node);
            if controller.shortage() == planned_with && !self.asked.iter().any(is_silent) {
                return Effect::Done(Some(controller.split(record.clone())));
            }
        } else {
            if self.asked_ms >= controller.retry_at_ms {
                let took_ms = now_ms.saturating_sub(self.asked_ms);
                controller.retry_at_ms = now_ms + RETRY_BACKOFF * took_ms;
            }
            self.take_copies(controller, answers);
            let confirmations = &mut controller.confirmations;
            confirmations.record(&self.view, &self.reports);
            if let Some(record) = confirmations.next_record(&self.view, self.change) {
                return Effect::Done(Some(record));
            }
            let is_short = controller.disks.short().next().is_some();
            let waits_for_room = is_short && controller.silent.is_empty();
            if waits_for_room && controller.is_still(&self.view) {
                // The same nodes are short of space, so planning again would find nothing.
                return Effect::Done(None);
            }
        }
        let found = controller.findings(self);
        if matches!(self.stage, Stage::Copies) && controller.gathers(&self.view, &found, now_ms) {
            return Effect::Done(None);
        }
        Effect::Plan(found)
    }

    /// Handles the planned record. `None` means that there is nothing to do, or planning failed.
    pub fn handle_plan(&mut self, record: Option<EpochRecord>) -> Effect {
        let Some(record) = record else {
            return Effect::Done(None);
        };
        let mut replicas = replicas_moved(&self.view, &record);
        replicas.retain(|node| self.replicas.insert(*node));
        // A long step is split when the answers are handled, even if there are none.
        if replicas.is_empty() && record.lists.len() <= LIST_CHANGES_MAX {
            return Effect::Done(Some(record));
        }
        self.stage = Stage::Replicas(record);
        self.asked = replicas.into_iter().collect();
        Effect::Ask(self.asked.clone(), MetadataQuestion::Copies(Copies {}))
    }

    fn ask_for_copies(&mut self, controller: &mut Controller, now_ms: u64) -> Effect {
        let view = &self.view;
        controller
            .recovering
            .retain(|node, _| view.member(*node).is_some());
        let silent = &mut controller.silent;
        silent.retain(|node, _| view.member(*node).is_some());
        let mut asked = BTreeSet::new();
        for joint in &view.table.joint {
            asked.extend(current_lists(view, joint.partition).into_iter().flatten());
            asked.extend(next_lists(view, joint).into_iter().flatten());
        }
        let awaited = controller.confirmations.awaited(view);
        let awaited = awaited.filter(|node| !silent.contains_key(node));
        asked.extend(awaited.take(CONFIRMING_MAX));
        // A decommission can wait long for its first move, and the node may restart meanwhile.
        asked.extend(controller.leavers.unheard());
        asked.retain(|node| !silent.contains_key(node));
        self.handed = reconcile::emptied(view);
        // An unreachable draining node has minutes to return, and must not delay every pass.
        let leavers = &controller.leavers;
        let rests = |node: &NodeId| silent.contains_key(node) && leavers.may_have_data(view, *node);
        asked.extend(self.handed.iter().copied().filter(|node| !rests(node)));
        asked.extend(controller.down(now_ms));
        if is_surveyed(view) {
            let missed = controller.silent.iter();
            let missed = missed.filter(|(_, silence)| silence.misses < MISSES_UNTIL_DOWN);
            asked.extend(missed.map(|(node, _)| *node));
        }
        // Poll nodes that are short of space or recovering, so that their moves start soon after.
        asked.extend(least_recently_asked(controller.disks.short()));
        let recovering = controller.recovering.iter();
        asked.extend(least_recently_asked(
            recovering.map(|(node, ms)| (*node, *ms)),
        ));
        self.stage = Stage::Copies;
        self.asked = asked.into_iter().collect();
        self.asked_ms = now_ms;
        Effect::Ask(self.asked.clone(), MetadataQuestion::Copies(Copies {}))
    }

    fn take_copies(&mut self, controller: &mut Controller, answers: Vec<(NodeId, MetadataAnswer)>) {
        let reports = answers
            .into_iter()
            .filter_map(|(node, answer)| match answer {
                MetadataAnswer::Copied(report) => Some((node, report)),
                _ => None,
            });
        let reports: BTreeMap<_, _> = reports.collect();
        let epoch = self.view.ordinal();
        let emptied = std::mem::take(&mut self.handed);
        for (node, report) in &reports {
            let is_drained = emptied.contains(node) && report.has_handed_over(epoch);
            controller.leavers.handle_report(*node, is_drained);
            self.handed.extend(is_drained.then_some(*node));
        }
        self.reports = reports;
    }
}

/// Up to [`RETRIED_MAX`] of these nodes, least recently asked first.
fn least_recently_asked(asked: impl Iterator<Item = (NodeId, u64)>) -> Vec<NodeId> {
    let mut asked: Vec<_> = asked.collect();
    asked.sort_by_key(|(_, asked_ms)| *asked_ms);
    let asked = asked.into_iter().take(RETRIED_MAX);
    asked.map(|(node, _)| node).collect()
}

/// The joint partitions whose [awaited](reconcile::awaited) replicas all report that they have
/// finished streaming.
pub fn copied(view: &View, reports: &BTreeMap<NodeId, CopiesOver>, lost: &[NodeId]) -> Vec<u32> {
    let of_this = reports.iter().filter(|(_, report)| report.is_of(view));
    let places = |report: &CopiesOver| -> BTreeSet<(u32, u64)> {
        let over = report.over.iter();
        over.map(|place| (place.partition, place.since)).collect()
    };
    let over: BTreeMap<_, _> = of_this
        .map(|(node, report)| (*node, places(report)))
        .collect();
    let is_done = |joint: &&Joint| {
        let place = (joint.partition, view.table.lists_epoch(joint.partition));
        let has = |node| over.get(&node).is_some_and(|over| over.contains(&place));
        reconcile::awaited(view, joint, lost).into_iter().all(has)
    };
    let done = view.table.joint.iter().filter(is_done);
    done.map(|joint| joint.partition).collect()
}

/// Whether a move, join, drain or erasure is in progress.
fn is_under_way(view: &View) -> bool {
    let joining = |state| state == MemberState::Joining;
    !view.table.joint.is_empty()
        || view.members.iter().any(|m| joining(m.state))
        || !reconcile::emptied(view).is_empty()
        || cleanup::is_under_way(view)
}

/// The nodes that report having this view or a later one.
fn ready(view: &View, answers: &[(NodeId, MetadataAnswer)]) -> Vec<NodeId> {
    let holds = |answer: &MetadataAnswer| match answer {
        MetadataAnswer::Holds(point) => point.ordinal() >= view.ordinal(),
        // It was asked through another region.
        MetadataAnswer::Copied(copies) => copies.epoch >= view.ordinal(),
        _ => false,
    };
    let ready = answers.iter().filter(|(_, answer)| holds(answer));
    ready.map(|(node, _)| *node).collect()
}

/// The current and incoming replicas of the partitions that a record starts moving.
fn replicas_moved(view: &View, record: &EpochRecord) -> BTreeSet<NodeId> {
    let mut replicas = BTreeSet::new();
    for change in &record.lists {
        if let ListChange::Switching(partition) = change {
            replicas.extend(switch::participants(view, *partition));
        }
        let ListChange::Opened(next) = change else {
            continue;
        };
        replicas.extend(current_lists(view, next.partition).into_iter().flatten());
        if let Step::Replaced { replica, .. } | Step::Inserted { replica, .. } = next.step {
            let comes = view.members.get(replica as usize);
            replicas.extend(comes.map(|member| member.id));
        }
    }
    // No move waits for a node that is marked lost, so neither does its start.
    replicas.retain(|node| {
        view.member(*node)
            .is_none_or(|m| m.state != MemberState::Lost)
    });
    replicas
}

#[cfg(test)]
mod tests;
