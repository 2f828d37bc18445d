//! Runs both loops of [anti-entropy](crate::repair::anti_entropy).

use super::{Action, Kind, Lane, Node, Notice, Outcome, Pace, Plan, Request, Worker};
use crate::repair::anti_entropy::{self, Local, Scope};
use crate::repair::maintenance::{Progress, merge_priority};
use crate::storage::{Store, StoreError};
use annulet_protocol::codec::request_bytes_max;
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::PAGE_BYTES_MAX;
use annulet_protocol::message::Operation;
use annulet_protocol::repair::status::{FullRepair, RepairReport};
use annulet_protocol::repair::{RangeId, RepairQuestion};
use std::collections::BTreeSet;

/// The time that a peer has to begin an answer from memory, and from disk.
const QUICK_ANSWER_MS: u64 = 5_000;
const SLOW_ANSWER_MS: u64 = 30_000;
/// The most peers that one loop asks at a time.
const ASKED_MAX: usize = 32;
/// The longest that the published status lags behind.
const PUBLISH_EVERY_MS: u64 = 200;
/// More waiting requests for a full repair than this are combined into one for all buckets.
const REQUESTS_MAX: usize = 1_024;

/// Compares ranges, proves their purges, and recovers them.
#[derive(Debug, Default)]
pub struct AntiEntropy {
    logic: anti_entropy::AntiEntropy,
    /// The time of the first step, from which the logic counts.
    started_ms: Option<u64>,
    /// By scope.
    loops: [Loop; 2],
    published_ms: u64,
    recovering: u64,
}

#[derive(Debug, Default)]
struct Loop {
    in_flight: usize,
    unsent: Vec<(NodeId, Vec<Operation>)>,
    /// When its sleep ends.
    due_ms: u64,
}

/// An action of one loop of [`AntiEntropy`].
#[derive(Debug)]
pub enum Job {
    /// Asking this peer.
    Ask(NodeId),
    /// Merging fetched records.
    Merge,
    /// A step of maintenance.
    Maintain,
}

/// The requests to anti-entropy, and its status. The worker must be woken after a request.
#[derive(Debug, Default)]
pub struct RepairControl {
    /// The latest status, and when it was taken.
    report: Option<(u64, RepairReport)>,
    /// The buckets of the full repairs that the worker has not taken yet.
    requests: Vec<Option<u32>>,
    requested: u64,
    /// New ranges are to be indexed at once, because a size limit depends on their totals.
    pub(super) wants_index: bool,
    /// The ranges in which a scan has found values that were dropped before they expired.
    dropped_early: BTreeSet<RangeId>,
}

impl Worker for AntiEntropy {
    type Job = (Scope, Job);
    const OVERLAPS: bool = true;

    fn kind(&self) -> Kind {
        Kind::AntiEntropy
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Self::Job>,
    ) -> Result<Pace, StoreError> {
        if self.started_ms.is_none() {
            self.logic = anti_entropy::AntiEntropy::new(node.settings.timing);
        }
        let local = &self.local(node);
        self.take_requests(node, local);
        self.logic.budget = node.budget();
        let mut has_paused = false;
        let mut pause_ms = u64::MAX;
        for scope in Scope::ALL {
            let one = &self.loops[scope as usize];
            if one.in_flight == 0 && one.unsent.is_empty() && one.due_ms <= local.mono_ms {
                has_paused |= self.advance(scope, local, plan);
            }
            let one = &mut self.loops[scope as usize];
            let count = one.unsent.len().min(ASKED_MAX - one.in_flight);
            for (peer, operations) in one.unsent.drain(..count) {
                one.in_flight += 1;
                plan.ask((scope, Job::Ask(peer)), request(node, peer, operations));
            }
            if one.in_flight == 0 {
                pause_ms = pause_ms.min(one.due_ms.saturating_sub(local.mono_ms));
            }
        }
        if let Some(due) = self.logic.take_due() {
            *node.shared.due.lock() = Some(due);
            plan.wakes.push(Kind::Purge);
        }
        if has_paused || local.mono_ms >= self.published_ms + PUBLISH_EVERY_MS {
            self.publish(node, local, plan);
        }
        Ok(Pace::idle(pause_ms))
    }

    fn handle(
        &mut self,
        node: &Node<'_, impl Store>,
        (scope, job): Self::Job,
        outcome: Outcome,
        plan: &mut Plan<Self::Job>,
    ) {
        self.loops[scope as usize].in_flight -= 1;
        match job {
            Job::Ask(peer) => {
                let local = &self.local(node);
                let answers = outcome.answers();
                self.logic.handle_answers(scope, local, peer, answers);
            }
            Job::Merge => {
                let answers = outcome.answers();
                let merged = self.logic.handle_merged(scope, answers.as_deref());
                plan.count(merged);
                plan.notify(Notice::Repaired(merged));
            }
            Job::Maintain => {
                let progress = outcome.progress();
                report_unreadable(&progress, plan);
                self.logic.handle_progress(scope, progress);
            }
        }
    }
}

impl AntiEntropy {
    fn local<'a, S>(&mut self, node: &Node<'a, S>) -> Local<'a, S> {
        let started_ms = *self.started_ms.get_or_insert(node.local.mono_ms);
        Local {
            mono_ms: node.local.mono_ms - started_ms,
            ..node.local
        }
    }

    fn take_requests<S: Store>(&mut self, node: &Node<'_, S>, local: &Local<'_, S>) {
        let mut control = node.shared.repair.lock();
        let requests = std::mem::take(&mut control.requests);
        let wants_index = std::mem::take(&mut control.wants_index);
        self.logic
            .restore(std::mem::take(&mut control.dropped_early));
        drop(control);
        if wants_index || !requests.is_empty() {
            self.loops.iter_mut().for_each(|one| one.due_ms = 0);
        }
        for bucket in requests {
            self.logic.start_full_repair(bucket);
        }
        if wants_index {
            self.logic.index_now(local);
        }
    }

    /// Starts a loop's next action. Returns whether it sleeps instead.
    fn advance(
        &mut self,
        scope: Scope,
        local: &Local<'_, impl Store>,
        plan: &mut Plan<(Scope, Job)>,
    ) -> bool {
        let one = &mut self.loops[scope as usize];
        let (job, action) = match self.logic.next(scope, local) {
            anti_entropy::Action::Ask(requests) => {
                one.unsent = requests;
                plan.notify(Notice::RepairRead(self.logic.take_read_bytes()));
                return false;
            }
            anti_entropy::Action::Sleep(ms) => {
                one.due_ms = local.mono_ms + ms;
                return true;
            }
            anti_entropy::Action::Merge(tasks) => {
                let context = local.context;
                let priority = merge_priority(context.view, context.marks, &tasks);
                (Job::Merge, Action::Merge(tasks, priority))
            }
            anti_entropy::Action::Maintain(work) => {
                let context = local.context;
                let priority = work.priority(context.view, context.marks, local.fingerprints);
                (Job::Maintain, Action::Maintain(work, priority))
            }
        };
        one.in_flight += 1;
        plan.start((scope, job), action);
        false
    }

    fn publish<S, J>(&mut self, node: &Node<'_, S>, local: &Local<'_, S>, plan: &mut Plan<J>) {
        let mut report = self.logic.report(node.id(), local.mono_ms);
        report.recovering_ranges = local.recovering_ranges();
        for peer in self.logic.take_given_up() {
            plan.notify(Notice::AsyncWritesGivenUp(peer));
        }
        if (self.recovering == 0) != (report.recovering_ranges == 0) {
            plan.notify(Notice::Recovering(report.recovering_ranges));
        }
        self.recovering = report.recovering_ranges;
        self.published_ms = local.mono_ms;
        plan.set_backlog(self.logic.ranges_left().max(self.recovering));
        node.shared.repair.lock().report = Some((node.local.mono_ms, report));
    }
}

impl RepairControl {
    /// The latest status, without the sizes of the buckets.
    pub fn report(&self, now_ms: u64) -> RepairReport {
        let (taken_ms, mut report) = self.report.clone().unwrap_or_default();
        let age_ms = now_ms.saturating_sub(taken_ms);
        report.lags.iter_mut().for_each(|lag| lag.lag_ms += age_ms);
        // A request shows at once, so that only a restart makes it disappear.
        if report.full_repair.map_or(0, |full| full.number) < self.requested {
            report.full_repair = Some(self.latest_request());
        }
        report
    }

    /// Requests a full repair of one bucket, or of all.
    pub fn start_full_repair(&mut self, bucket: Option<u32>) -> FullRepair {
        if self.requests.len() < REQUESTS_MAX {
            self.requests.push(bucket);
            self.requested += 1;
        } else {
            self.requests[0] = None;
        }
        self.latest_request()
    }

    fn latest_request(&self) -> FullRepair {
        let mut request = FullRepair::default();
        request.number = self.requested;
        request
    }
}

/// Passes on the findings of another worker's scan.
pub(super) fn report_scan<S, J>(node: &Node<'_, S>, progress: &Progress, plan: &mut Plan<J>) {
    report_unreadable(progress, plan);
    let mut control = node.shared.repair.lock();
    control.dropped_early.extend(&progress.dropped_early);
}

fn report_unreadable<J>(progress: &Progress, plan: &mut Plan<J>) {
    if let Some((range, error)) = progress.unreadable.first() {
        let what = format!(
            "cannot scan a range, so it is neither repaired nor purged; check this node's disk \
             (bucket number {}, partition {})",
            range.bucket, range.partition
        );
        plan.fail(&what, error);
    }
}

fn request<S>(node: &Node<'_, S>, peer: NodeId, operations: Vec<Operation>) -> Request {
    let questions = operations.iter().filter_map(|operation| match operation {
        Operation::Repair(question) => Some(question),
        _ => None,
    });
    let cost: usize = questions.map(RepairQuestion::cost_bytes).sum();
    // A list of the longest keys is a page long, and a fetch ends with one record of any size.
    let record_bytes_max = request_bytes_max(node.view().value_bytes_max as usize);
    Request {
        peer,
        timeout_ms: if cost == 0 {
            QUICK_ANSWER_MS
        } else {
            SLOW_ANSWER_MS
        },
        reply_bytes_max: record_bytes_max + 2 * operations.len().min(32) * PAGE_BYTES_MAX as usize,
        lane: Lane::Transfer,
        operations,
    }
}
