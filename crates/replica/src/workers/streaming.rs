//! Clears each token range that this node gains, and [streams](crate::rebalance::stream) it from
//! its current replicas.

use super::{Action, Kind, Node, Notice, Outcome, Pace, Plan, Request, Worker};
use crate::rebalance::rebuild::PROBE_EVERY_MS;
use crate::rebalance::stream::PageRequest;
use crate::rebalance::stream::clear::RangeClearer;
use crate::rebalance::throttle::{Slot, Slots};
use crate::repair::anti_entropy::Local;
use crate::repair::inheritance::Inheritance;
use crate::rules::Task;
use crate::storage::{Store, StoreError};
use annulet_protocol::codec::request_bytes_max;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, RefusalKind};
use annulet_protocol::rebalance::{Copied, CopiedEntry};
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::ReplicaSet;

/// The interval between checks whether a page is due.
const POLL_MS: u64 = 200;
/// A page request fails if no byte moves for this long.
const TIMEOUT_MS: u64 = 30_000;

/// Streams the ranges that are moving to this node.
#[derive(Debug, Default)]
pub struct Streaming {
    clearer: RangeClearer,
    is_clearing: bool,
    /// The epoch that the streams follow. `None` until their progress is loaded.
    epoch: Option<u64>,
    /// When the next probe is due. `u64::MAX` while one is in flight.
    probe_ms: u64,
    /// The pages that did not fit on the disk, each with the time at which it is retried.
    held: Vec<(u64, PageRequest)>,
    slots: Slots,
    bytes: u64,
}

/// A page in flight. It has a slot if it is [throttled](crate::rebalance::throttle).
#[derive(Debug)]
pub struct Page {
    request: PageRequest,
    slot: Option<Slot>,
}

/// An action of [`Streaming`].
#[derive(Debug)]
pub enum Job {
    /// Clearing gained ranges.
    Clear,
    /// Deleting the progress of streams that have ended.
    Tidy,
    /// Probing these nodes.
    Probe(Vec<NodeId>),
    /// Reading the local data of a page, and its size.
    Compare(Page, Result<usize, StoreError>),
    /// Fetching a page.
    Fetch(Page),
    /// Storing a page of this many bytes.
    Merge(Page, Vec<Task>, u64),
}

impl Worker for Streaming {
    type Job = Job;
    const OVERLAPS: bool = true;

    fn kind(&self) -> Kind {
        Kind::Streaming
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Job>,
    ) -> Result<Pace, StoreError> {
        let local = &node.local;
        let view = node.view();
        let now_ms = local.mono_ms;
        self.follow(node, plan);
        self.clear(node, plan);
        let inheritance = Inheritance::of(local.replica, view, local.context.marks);
        let mut unready = local.context.unready.to_vec();
        unready.extend(inheritance.iter().flat_map(Inheritance::pending));
        let mut streamer = node.shared.streamer.lock();
        for (_, request) in self.held.extract_if(.., |(ms, _)| *ms <= now_ms) {
            streamer.put_off(&request, now_ms);
        }
        let limits = node.settings.moves;
        let wait_ms = loop {
            let wait_ms = self.slots.wait_ms(limits, now_ms) * u64::from(node.has_clients);
            streamer.is_resting = wait_ms > 0;
            let Some(request) = streamer.next(node.id(), &unready, now_ms) else {
                break wait_ms;
            };
            let is_throttled = node.has_clients && streamer.is_throttled(&request);
            let priority = streamer.rebuilds.priority(request.asked.from);
            let slot = is_throttled.then(|| self.slots.take(limits, priority, now_ms));
            plan.start(Job::Compare(Page { request, slot }, Ok(0)), Action::Read);
        };
        if self.probe_ms <= now_ms {
            let suspects = streamer.suspects(now_ms);
            self.probe_ms = now_ms + PROBE_EVERY_MS;
            if !suspects.is_empty() {
                self.probe_ms = u64::MAX;
                plan.start(Job::Probe(suspects.clone()), Action::Probe(suspects));
            }
        }
        let states = || {
            let states = streamer.states(view, node.id());
            plan.set_backlog(states.iter().filter(|state| !state.over).count() as u64);
            states
        };
        let mut meter = node.shared.rate_meter.lock();
        meter.sample(now_ms, states, self.bytes);
        let is_moving = !view.table.joint.is_empty() || !unready.is_empty();
        Ok(match (is_moving, wait_ms) {
            (false, _) => Pace::idle(PROBE_EVERY_MS),
            (true, 0) => Pace::idle(POLL_MS),
            (true, _) => Pace::after(wait_ms.min(POLL_MS)),
        })
    }

    fn handle(
        &mut self,
        node: &Node<'_, impl Store>,
        job: Job,
        outcome: Outcome,
        plan: &mut Plan<Job>,
    ) {
        let now_ms = node.local.mono_ms;
        match job {
            Job::Clear => self.is_clearing = false,
            Job::Tidy => {}
            Job::Probe(suspects) => {
                self.probe_ms = now_ms + PROBE_EVERY_MS;
                if let Outcome::Reached(reached) = outcome {
                    take_probe(node, &suspects, &reached, plan);
                }
            }
            Job::Compare(mut page, Ok(bytes)) => {
                page.add_cost(bytes, 0);
                fetch(node, page, plan);
            }
            Job::Compare(page, Err(error)) => {
                let what = "failed to read local data of a token range that is being streamed";
                plan.fail(what, error);
                let request = self.end(node, page);
                node.shared.streamer.lock().put_off(&request, now_ms);
            }
            Job::Fetch(page) => self.take_reply(node, page, outcome, plan),
            Job::Merge(page, tasks, bytes) => {
                let request = self.end(node, page);
                let mut streamer = node.shared.streamer.lock();
                let obsolete = streamer.obsolete_progress(&request);
                plan.write(Job::Tidy, Vec::from_iter(obsolete));
                match outcome.answers() {
                    Some(answers) if answers.iter().any(is_full) => self.hold(node, request),
                    Some(answers) => {
                        streamer.handle_done(&request, &tasks, &answers);
                        self.bytes += bytes;
                        plan.count(bytes);
                        plan.notify(Notice::Copied(bytes));
                    }
                    // The write stage is full, so the source is not at fault.
                    None => streamer.put_off(&request, now_ms),
                }
            }
        }
    }

    fn read(local: &Local<'_, impl Store>, mut job: Job) -> Job {
        if let Job::Compare(Page { request, .. }, result) = &mut job {
            *result = request.compare(local.store, local.fingerprints, local.context.view);
        }
        job
    }
}

impl Streaming {
    /// Loads the stored progress at the start, and follows each new view.
    fn follow(&mut self, node: &Node<'_, impl Store>, plan: &mut Plan<Job>) {
        let view = node.view();
        let followed = self.epoch.replace(view.ordinal());
        if followed == self.epoch {
            return;
        }
        let mut streamer = node.shared.streamer.lock();
        if followed.is_none() {
            // Only progress is lost after an error, so streaming starts over.
            if let Err(error) = streamer.resume(node.local.store) {
                plan.fail("failed to read streaming progress", error);
            }
            streamer.restart_unrecovered(view, node.local.context.marks, node.id());
        }
        plan.write(Job::Tidy, streamer.follow(view, node.id()));
        node.shared.rate_meter.lock().follow(view, node.id());
    }

    fn clear(&mut self, node: &Node<'_, impl Store>, plan: &mut Plan<Job>) {
        let unready = node.local.context.unready;
        if self.is_clearing || unready.is_empty() {
            return;
        }
        match self.clearer.step(node.local.store, node.view(), unready) {
            // Even a step without tasks is followed by the next at once.
            Ok(tasks) => {
                self.is_clearing = true;
                plan.start(Job::Clear, Action::write(tasks));
            }
            Err(error) => plan.fail("failed to clear a newly assigned token range", error),
        }
    }

    fn take_reply<S>(
        &mut self,
        node: &Node<'_, S>,
        mut page: Page,
        outcome: Outcome,
        plan: &mut Plan<Job>,
    ) {
        let (answer, took_ms) = match outcome {
            Outcome::Answers(mut answers, took_ms) => (answers.pop(), took_ms),
            _ => (None, 0),
        };
        let mut streamer = node.shared.streamer.lock();
        if let Some(Answer::Copied(copied)) = answer {
            streamer.handle_arrival(&page.request, copied.bytes(), took_ms);
            drop(streamer);
            page.add_cost(copied.bytes(), took_ms);
            return self.merge(node, page, copied, plan);
        }
        // A failure needs no rest.
        page.slot.iter_mut().for_each(|slot| slot.work.bytes = 0);
        let request = self.end(node, page);
        match answer {
            Some(Answer::Refused(refusal)) => match refusal.kind {
                // The source is up, but overloaded.
                RefusalKind::Overloaded | RefusalKind::TooLate => {
                    streamer.put_off(&request, node.local.mono_ms);
                }
                RefusalKind::Corrupt => {
                    if streamer.handle_corruption(&request) {
                        plan.notify(Notice::SourceCorrupt(request.source, refusal.message));
                    }
                }
                _ => streamer.handle_failure(&request),
            },
            _ => streamer.handle_failure(&request),
        }
    }

    fn merge<S>(&mut self, node: &Node<'_, S>, page: Page, copied: Copied, plan: &mut Plan<Job>) {
        // Catching up on a range that it already holds may use most of the disk reserve, but not
        // all. A page without missing entries still records the progress.
        let is_new = |entry: &CopiedEntry| !is_held(node.view(), &entry.key, node.id());
        if !copied.entries.is_empty() && !node.takes_copies
            || !node.takes_moves && copied.entries.iter().any(is_new)
        {
            let request = self.end(node, page);
            return self.hold(node, request);
        }
        let bytes = copied.bytes() as u64;
        let streamer = node.shared.streamer.lock();
        let tasks = streamer.handle_answer(&page.request, copied);
        let priority = streamer.rebuilds.priority(page.request.asked.from);
        let action = Action::Merge(tasks.clone(), priority);
        plan.start(Job::Merge(page, tasks, bytes), action);
    }

    /// Begins the rest after a page.
    fn end<S>(&mut self, node: &Node<'_, S>, page: Page) -> PageRequest {
        if let Some(slot) = page.slot {
            let limits = node.settings.moves;
            self.slots.release(limits, slot, node.local.mono_ms);
        }
        page.request
    }

    /// This node's disk is full. The source is not at fault, and fetching more would be useless.
    fn hold<S>(&mut self, node: &Node<'_, S>, request: PageRequest) {
        let until_ms = node.local.mono_ms + node.settings.disk_full_ms;
        self.held.push((until_ms, request));
    }
}

impl Page {
    fn add_cost(&mut self, bytes: usize, waited_ms: u64) {
        if let Some(Slot { work, .. }) = &mut self.slot {
            work.bytes = work.bytes.max(bytes);
            work.waited_ms += waited_ms;
        }
    }
}

fn fetch<S>(node: &Node<'_, S>, page: Page, plan: &mut Plan<Job>) {
    let request = &page.request;
    let page_bytes = request.asked.bytes_max as usize;
    let operations = vec![Operation::StreamRange(request.asked.clone())];
    let asked = Request {
        reply_bytes_max: request_bytes_max(node.view().value_bytes_max as usize) + page_bytes,
        ..Request::new(request.source, operations, TIMEOUT_MS)
    };
    plan.ask(Job::Fetch(page), asked);
}

/// Learns which of this node's moves are rebuilds, and which sources are down.
fn take_probe<S>(node: &Node<'_, S>, asked: &[NodeId], reached: &[NodeId], plan: &mut Plan<Job>) {
    let rebuilds = &mut node.shared.streamer.lock().rebuilds;
    let leaving = rebuilds.suspects();
    for peer in asked {
        let has_answered = reached.contains(peer);
        if !has_answered && !rebuilds.is_dead(*peer) && leaving.contains(peer) {
            plan.notify(Notice::Rebuilding(*peer));
        }
        rebuilds.handle_probe(*peer, has_answered);
    }
}

/// Whether a node is a current replica of a storage key. A key of no bucket is not stored anyway.
fn is_held(view: &View, key: &[u8], node: NodeId) -> bool {
    let replicas = parse_storage_key(key)
        .and_then(|(hash, bucket, _)| Some(ReplicaSet::of(view, view.bucket(bucket)?, hash)));
    replicas.is_none_or(|set| set.regions.iter().any(|list| list.nodes.contains(&node)))
}

/// Whether a write was refused because this node's disk is full.
fn is_full(answer: &Answer) -> bool {
    matches!(answer, Answer::Refused(refusal) if refusal.kind == RefusalKind::Full)
}
