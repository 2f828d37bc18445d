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
//!    the next step ([`reconcile`]).
//! 3. It asks the replicas of the partitions that would start moving whether they are up and have
//!    disk space. If one is down or short of space, it plans again. No move starts that would wait
//!    for a node that is down, or copy data that other nodes still have to a disk that is filling
//!    up.
//!
//! An unreachable node delays a pass by a full request timeout. Such nodes are therefore retried a
//! few at a time, and only in some passes. Moves that wait for them cannot finish anyway.
//!
//! A pass over a large cluster takes many seconds, so its step may change more lists than one epoch
//! can. The following passes then propose the rest of that step, without asking or planning.
//!
//! The caller performs each [`Effect`] and reports the result.

use super::reconcile;
use crate::metadata::activate;
use crate::peers::overlay::SMALL_MAX;
use crate::placement::planner::Limits;
use crate::placement::replicas::{current_lists, next_lists};
use annulet_protocol::features::SURVEY;
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::limits::{JOINT_MAX, LIST_CHANGES_MAX};
use annulet_protocol::metadata::{
    ChainAnswer, ChainQuestion, Copies, CopiesOver, EpochRecord, ListChange, Offer, Step,
};
use annulet_protocol::placement::Joint;
use annulet_protocol::view::{Member, MemberState, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Time between two looks while nothing is under way, in milliseconds.
pub const EVERY_MS: u64 = 1_000;
/// The same after something was proposed. While what is under way is not over, it is twice as long
/// from look to look, up to [`EVERY_MS`], and never shorter than a look: with many servers, and
/// with much to copy, there is no hurry.
const SOON_MS: u64 = 50;
/// The silence, unless configured.
const SILENT_MS: u64 = 10_000;
/// The time that a node has to answer a question about the metadata log, in milliseconds.
pub const QUESTION_MS: u64 = 2_000;
/// The most concurrent moves in any cluster. Released clients reject a view with more than
/// [`JOINT_MAX`], and moves that cannot finish need some of those.
const MOVES_MAX: usize = JOINT_MAX - Limits::TOTAL_BASE;
/// The most concurrent moves to one node, and from one.
const NODE_MOVES_MAX: usize = 16;
/// The same of who had still to hand over, unless configured: nothing else waits for it, and what
/// only it has would be lost with it. A restart may take minutes.
const HANDING_MS: u64 = 600_000;
/// Silent members that are asked again at a time, and as many whose disks are filling up.
const AWAY_MAX: usize = 64;
/// A survey of thousands of nodes misses some by chance, so a node is asked in every pass until it
/// has been missed this many times in a row.
const MISSES_UNTIL_AWAY: u32 = 3;
/// For so many times as long as they were waited for, none of them is asked again.
const AWAY_REST: u64 = 4;

/// The state that the controller keeps between passes.
#[derive(Clone, Debug)]
pub struct Controller {
    /// How long a member that is to leave does not answer until nobody waits for it any more, in
    /// milliseconds.
    pub silent_ms: u64,
    /// The same if it owns nothing any more, and had still to hand over when it answered last.
    pub handing_ms: u64,
    /// Members that are to leave and had something when they answered last.
    handing: BTreeSet<NodeId>,
    /// Members that did not answer when they were asked last.
    silent: BTreeMap<NodeId, Silence>,
    /// Members that said that their disks are filling up when they were asked last, and when that
    /// was.
    filling: BTreeMap<NodeId, u64>,
    /// From when on silent members are asked again.
    again_ms: u64,
    /// When it looked last, and how long it was to rest then.
    looked_ms: u64,
    pause_ms: u64,
    /// The epoch after which nothing was to follow, as an ordinal, and whose disks were filling up.
    still: Option<(u64, Vec<NodeId>)>,
    /// Time until the next look if what is under way is not over.
    soon_ms: u64,
    /// The rest of a step that exceeds one epoch. It applies only directly after the last part.
    rest: Option<EpochRecord>,
}

/// How long a member is known not to answer.
#[derive(Clone, Copy, Debug)]
struct Silence {
    /// When it was first asked in vain.
    since_ms: u64,
    /// When it was last.
    until_ms: u64,
    misses: u32,
}

/// One pass of the controller over a view.
#[derive(Clone, Debug)]
pub struct Look {
    view: Arc<View>,
    change: ChangeId,
    stage: Stage,
    /// Those that were asked last.
    asked: Vec<NodeId>,
    /// When they were.
    asked_ms: u64,
    /// Owners of what would begin to move, as far as they were asked.
    owners: BTreeSet<NodeId>,
    /// See [`Findings::done`].
    done: Vec<u32>,
    /// See [`Findings::handed`]; until they are asked, all that may have.
    handed: Vec<NodeId>,
}

/// What those say that were asked last.
#[derive(Clone, Debug)]
enum Stage {
    /// Whether they hold the view.
    Joining,
    /// What they have copied, or handed over.
    Copies,
    /// Whether they are there, so that this record can follow.
    Owners(EpochRecord),
}

/// An action that the caller must perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Ask these members, all at once; [`Look::handle_answers`] is to follow, also if there are
    /// none to ask.
    Ask(Vec<NodeId>, ChainQuestion),
    /// Plan what follows the view ([`reconcile::follow`]); [`Look::handle_plan`] is to follow. It
    /// takes some hundred milliseconds where there are tens of thousands of servers.
    Plan(Findings),
    /// The look is over: have this record decided. `None`: nothing is to follow now.
    Done(Option<EpochRecord>),
}

/// The replies that a pass has collected as input for planning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Joint partitions of which every owner to be has all that it should.
    pub done: Vec<u32>,
    /// Members that own nothing any more and have handed over all that they had.
    pub handed: Vec<NodeId>,
    /// Members that have not answered for long.
    pub lost: Vec<NodeId>,
    /// Those that did not when they were asked last, the lost ones among them.
    pub silent: Vec<NodeId>,
    /// Those whose disks are filling up.
    pub filling: Vec<NodeId>,
}

impl Default for Controller {
    fn default() -> Self {
        Self {
            silent_ms: SILENT_MS,
            handing_ms: HANDING_MS,
            handing: BTreeSet::new(),
            silent: BTreeMap::new(),
            filling: BTreeMap::new(),
            again_ms: 0,
            looked_ms: 0,
            pause_ms: EVERY_MS,
            still: None,
            soon_ms: SOON_MS,
            rest: None,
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

/// Whether a server is the first keeper of a view that is there.
pub fn leads(view: &View, own: NodeId, is_heard: impl Fn(NodeId) -> bool) -> bool {
    let mut keepers = view.tip.keepers.iter().copied();
    keepers.find(|keeper| *keeper == own || is_heard(*keeper)) == Some(own)
}

/// Whether the controller asks for streaming progress with a survey, and not each node directly.
pub fn is_surveyed(view: &View) -> bool {
    view.members.len() > SMALL_MAX && view.feature_level() >= SURVEY
}

impl Controller {
    /// Whether nothing is to follow a view until somebody asks for something.
    pub fn is_done_with(&self, view: &View) -> bool {
        self.filling.is_empty() && self.is_still(view)
    }

    /// Whether nothing was to follow a view while the same disks were filling up as now.
    fn is_still(&self, view: &View) -> bool {
        let still = self.still.as_ref();
        still.is_some_and(|(epoch, filling)| {
            *epoch == view.ordinal() && filling.iter().eq(self.filling.keys())
        })
    }

    /// Takes what came of a look that took so long: whether it found a record, which was decided
    /// since. Gives the time until the next look, in milliseconds.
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
            self.soon_ms = SOON_MS;
            return SOON_MS.max(took_ms);
        }
        if is_under_way(view) {
            let pause_ms = self.soon_ms.max(took_ms);
            self.soon_ms = (2 * self.soon_ms).min(EVERY_MS);
            return pause_ms;
        }
        // Those that do not answer now may come back.
        if self.silent.is_empty() && !reconcile::lacks_keepers(view) {
            let filling = self.filling.keys().copied().collect();
            self.still = Some((view.ordinal(), filling));
        }
        EVERY_MS
    }

    /// Begins a look. Who has not looked for long, since another keeper led or its machine stood
    /// still, does not know who has answered meanwhile: no silence of before counts.
    fn wake(&mut self, now_ms: u64) {
        let rested_ms = now_ms.saturating_sub(self.looked_ms);
        // To plan and to decide takes no longer than the pause that follows.
        if rested_ms > 2 * self.pause_ms + self.silent_ms {
            self.silent.clear();
        }
        self.looked_ms = now_ms;
    }

    /// Silent members to be asked again: who comes back goes on, and is to have its share.
    fn away(&self, now_ms: u64) -> Vec<NodeId> {
        if now_ms < self.again_ms {
            return Vec::new();
        }
        let away = self.silent.iter();
        longest_ago(away.map(|(node, silence)| (*node, silence.until_ms)))
    }

    /// Takes what those say who answer, of all that a look has asked.
    fn note(&mut self, asked: &[NodeId], answers: &[(NodeId, ChainAnswer)], now_ms: u64) {
        self.looked_ms = now_ms;
        let there: BTreeSet<_> = answers.iter().map(|(from, _)| from).collect();
        for node in asked {
            self.filling.remove(node);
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
        let fills_up =
            |answer: &ChainAnswer| matches!(answer, ChainAnswer::Copied(said) if said.fills_up);
        let filling = answers.iter().filter(|(_, answer)| fills_up(answer));
        self.filling
            .extend(filling.map(|(node, _)| (*node, now_ms)));
    }

    fn findings(&self, look: &Look) -> Findings {
        let is_given_up = |node: NodeId| {
            let member = look.view.member(node);
            member.is_some_and(|member| member.state == MemberState::Lost)
        };
        // Others wait for who is silent and owns something, but nobody does once it has only to
        // hand over.
        let mut handing: Vec<_> = self.silent.keys().copied().collect();
        handing.retain(|node| self.handing.contains(node) && !is_given_up(*node));
        if !handing.is_empty() {
            let emptied = reconcile::emptied(&look.view);
            handing.retain(|node| emptied.contains(node));
        }
        let long = |(node, silence): &(&NodeId, &Silence)| {
            let known_ms = silence.until_ms.saturating_sub(silence.since_ms);
            match handing.contains(*node) {
                true => known_ms >= self.handing_ms,
                false => known_ms >= self.silent_ms,
            }
        };
        let lost = self.silent.iter().filter(long);
        Findings {
            done: look.done.clone(),
            handed: look.handed.clone(),
            lost: lost.map(|(node, _)| *node).collect(),
            silent: self.silent.keys().copied().collect(),
            filling: self.filling.keys().copied().collect(),
        }
    }
}

impl Look {
    /// Begins to look at a view. `change` names the record that may come of it; `now_ms`: what a
    /// clock shows that never jumps.
    pub fn begin(
        controller: &mut Controller,
        view: Arc<View>,
        change: ChangeId,
        now_ms: u64,
    ) -> (Self, Effect) {
        controller.wake(now_ms);
        // Who is silent is asked again with all others that are.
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
            owners: BTreeSet::new(),
            done: Vec::new(),
            handed: Vec::new(),
        };
        let rest = controller.rest.take();
        if let Some(rest) = rest.filter(|rest| rest.before == look.view.tip.hash) {
            let record = controller.split(EpochRecord { change, ..rest });
            return (look, Effect::Done(Some(record)));
        }
        let question = ChainQuestion::Offer(Offer::question());
        (look, Effect::Ask(joining, question))
    }

    /// Takes what those say who answer. `now_ms`: as in [`Look::begin`].
    pub fn handle_answers(
        &mut self,
        controller: &mut Controller,
        answers: Vec<(NodeId, ChainAnswer)>,
        now_ms: u64,
    ) -> Effect {
        let filling = controller.filling.clone();
        controller.note(&self.asked, &answers, now_ms);
        if matches!(self.stage, Stage::Joining) {
            let ready = ready(&self.view, &answers);
            return match activate(&self.view, self.change, &ready) {
                Some(record) => Effect::Done(Some(record)),
                None => self.ask_for_copies(controller, now_ms),
            };
        }
        if let Stage::Owners(record) = &self.stage {
            let is_silent = |node: &NodeId| controller.silent.contains_key(node);
            let is_known = |node: &NodeId| filling.contains_key(node);
            if controller.filling.keys().all(is_known) && !self.asked.iter().any(is_silent) {
                return Effect::Done(Some(controller.split(record.clone())));
            }
        } else {
            if self.asked_ms >= controller.again_ms {
                let took_ms = now_ms.saturating_sub(self.asked_ms);
                controller.again_ms = now_ms + AWAY_REST * took_ms;
            }
            self.take_copies(controller, answers);
            let waits_for_room = !controller.filling.is_empty() && controller.silent.is_empty();
            if waits_for_room && controller.is_still(&self.view) {
                // No disk has more room than before: to plan again would only take time.
                return Effect::Done(None);
            }
        }
        Effect::Plan(controller.findings(self))
    }

    /// Takes the record that was planned. `None`: none, or there is no plan.
    pub fn handle_plan(&mut self, record: Option<EpochRecord>) -> Effect {
        let Some(record) = record else {
            return Effect::Done(None);
        };
        let mut owners = owners_moved(&self.view, &record);
        owners.retain(|node| self.owners.insert(*node));
        // A long step is split when the answers are handled, even if there are none.
        if owners.is_empty() && record.lists.len() <= LIST_CHANGES_MAX {
            return Effect::Done(Some(record));
        }
        self.stage = Stage::Owners(record);
        self.asked = owners.into_iter().collect();
        Effect::Ask(self.asked.clone(), ChainQuestion::Copies(Copies {}))
    }

    fn ask_for_copies(&mut self, controller: &mut Controller, now_ms: u64) -> Effect {
        let view = &self.view;
        controller
            .filling
            .retain(|node, _| view.member(*node).is_some());
        controller
            .handing
            .retain(|node| view.member(*node).is_some());
        let silent = &mut controller.silent;
        silent.retain(|node, _| view.member(*node).is_some());
        let mut asked = BTreeSet::new();
        for joint in &view.table.joint {
            asked.extend(current_lists(view, joint.partition).into_iter().flatten());
            asked.extend(next_lists(view, joint).into_iter().flatten());
        }
        asked.retain(|node| !silent.contains_key(node));
        self.handed = reconcile::emptied(view);
        // Moves do not wait at each look for who has ten minutes to come back.
        let rests = |node: &NodeId| silent.contains_key(node) && controller.handing.contains(node);
        asked.extend(self.handed.iter().copied().filter(|node| !rests(node)));
        asked.extend(controller.away(now_ms));
        if is_surveyed(view) {
            let missed = controller.silent.iter();
            let missed = missed.filter(|(_, silence)| silence.misses < MISSES_UNTIL_AWAY);
            asked.extend(missed.map(|(node, _)| *node));
        }
        // What waits for room on their disks begins soon after there is some.
        let filling = controller.filling.iter();
        let filling = filling.map(|(node, said_ms)| (*node, *said_ms));
        asked.extend(longest_ago(filling));
        self.stage = Stage::Copies;
        self.asked = asked.into_iter().collect();
        self.asked_ms = now_ms;
        Effect::Ask(self.asked.clone(), ChainQuestion::Copies(Copies {}))
    }

    fn take_copies(&mut self, controller: &mut Controller, answers: Vec<(NodeId, ChainAnswer)>) {
        let said = answers
            .into_iter()
            .filter_map(|(node, answer)| match answer {
                ChainAnswer::Copied(said) => Some((node, said)),
                _ => None,
            });
        let said: BTreeMap<_, _> = said.collect();
        let epoch = self.view.ordinal();
        let emptied = std::mem::take(&mut self.handed);
        for (node, said) in &said {
            let member = self.view.member(*node);
            if emptied.contains(node) && said.has_handed_over(epoch) {
                self.handed.push(*node);
                controller.handing.remove(node);
            } else if member.is_some_and(|member| member.state.is_to_go()) {
                controller.handing.insert(*node);
            }
        }
        self.done = copied(&self.view, &said);
    }
}

/// A few of the members that were asked at these times: those for whom it is longest ago.
fn longest_ago(asked: impl Iterator<Item = (NodeId, u64)>) -> Vec<NodeId> {
    let mut asked: Vec<_> = asked.collect();
    asked.sort_by_key(|(_, asked_ms)| *asked_ms);
    let asked = asked.into_iter().take(AWAY_MAX);
    asked.map(|(node, _)| node).collect()
}

/// Joint partitions of which every owner to be says that it has all that it should.
pub fn copied(view: &View, said: &BTreeMap<NodeId, CopiesOver>) -> Vec<u32> {
    let of_this = said.iter().filter(|(_, said)| said.is_of(view));
    let places = |said: &CopiesOver| -> BTreeSet<(u32, u64)> {
        let over = said.over.iter();
        over.map(|place| (place.partition, place.since)).collect()
    };
    let over: BTreeMap<_, _> = of_this.map(|(node, said)| (*node, places(said))).collect();
    let is_done = |joint: &&Joint| {
        let place = (joint.partition, view.table.lists_epoch(joint.partition));
        let has = |node| over.get(&node).is_some_and(|over| over.contains(&place));
        reconcile::awaited(view, joint).into_iter().all(has)
    };
    let done = view.table.joint.iter().filter(is_done);
    done.map(|joint| joint.partition).collect()
}

/// Whether something is under way that ends by itself.
fn is_under_way(view: &View) -> bool {
    let joining = |state| state == MemberState::Joining;
    !view.table.joint.is_empty()
        || view.members.iter().any(|m| joining(m.state))
        || !reconcile::emptied(view).is_empty()
}

/// Those that say that they hold a view, or a later one.
fn ready(view: &View, answers: &[(NodeId, ChainAnswer)]) -> Vec<NodeId> {
    let holds = |answer: &ChainAnswer| match answer {
        ChainAnswer::Holds(point) => point.ordinal() >= view.ordinal(),
        _ => false,
    };
    let ready = answers.iter().filter(|(_, answer)| holds(answer));
    ready.map(|(node, _)| *node).collect()
}

/// Owners of what a record begins to move: those who come, and those who are there.
fn owners_moved(view: &View, record: &EpochRecord) -> BTreeSet<NodeId> {
    let mut owners = BTreeSet::new();
    for change in &record.lists {
        let ListChange::Opened(next) = change else {
            continue;
        };
        owners.extend(current_lists(view, next.partition).into_iter().flatten());
        if let Step::Replaced { owner, .. } | Step::Inserted { owner, .. } = next.step {
            let comes = view.members.get(owner as usize);
            owners.extend(comes.map(|member| member.id));
        }
    }
    owners
}

#[cfg(test)]
mod tests;
