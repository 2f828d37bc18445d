//! Runs anti-entropy, purging and crash recovery, and publishes their status.

use crate::background::in_store;
use crate::background::request::ask;
use crate::clock;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::codec::request_bytes_max;
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::PAGE_BYTES_MAX;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::repair::status::{FullRepair, LISTED_MAX, RepairLag, RepairReport};
use annulet_protocol::timestamp::Stamp;
use annulet_replica::repair::anti_entropy::{Action, AntiEntropy, Local, Scope, Timing};
use annulet_replica::repair::maintenance::{Maintenance, Progress, STEP_BYTES};
use annulet_replica::rules::{Mutation, RequestContext};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// The time that a peer has to begin an answer from memory, and from disk under its throttle.
pub(super) const QUICK_ANSWER: Duration = Duration::from_secs(5);
const SLOW_ANSWER: Duration = Duration::from_secs(30);
/// The most peers that are asked at a time.
const ASKED_MAX: usize = 32;
/// The longest that the published status lags behind.
const PUBLISH_EVERY: Duration = Duration::from_millis(200);
/// The shortest time between two log lines about unreadable ranges.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// The state that anti-entropy shares with the HTTP endpoints.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    inner: Mutex<Inner>,
    /// By scope.
    wake: [Notify; 2],
}

#[derive(Debug, Default)]
struct Inner {
    /// The latest status, and when it was taken.
    report: Option<(Instant, RepairReport)>,
    /// The buckets of the full repairs that the task has not taken yet.
    requests: Vec<Option<u32>>,
    requested: u64,
    wants_index: bool,
}

impl Inner {
    fn latest_request(&self) -> FullRepair {
        let mut request = FullRepair::default();
        request.number = self.requested;
        request
    }
}

impl Shared {
    /// The latest status, without the sizes of the buckets.
    pub(crate) fn report(&self) -> RepairReport {
        let inner = self.lock();
        let (taken, mut report) = inner
            .report
            .clone()
            .unwrap_or_else(|| (clock::now(), RepairReport::default()));
        let age_ms = clock::since(taken).as_millis() as u64;
        report.lags.iter_mut().for_each(|lag| lag.lag_ms += age_ms);
        // A request shows at once, so that only a restart makes it disappear.
        if report.full_repair.map_or(0, |full| full.number) < inner.requested {
            report.full_repair = Some(inner.latest_request());
        }
        report
    }

    /// The lag behind a peer, and whether this node is recovering.
    pub(crate) fn lag_behind(&self, peer: NodeId) -> (Option<RepairLag>, bool) {
        let report = self.report();
        let lag = report.lags.iter().find(|lag| lag.peer == peer);
        (lag.copied(), report.recovering_ranges > 0)
    }

    /// Requests a full repair of one bucket, or of all.
    pub(crate) fn start_full_repair(&self, bucket: Option<u32>) -> FullRepair {
        /// More waiting requests than this are combined into one for all buckets.
        const WAITING_MAX: usize = 1_024;
        let mut inner = self.lock();
        if inner.requests.len() < WAITING_MAX {
            inner.requests.push(bucket);
            inner.requested += 1;
        } else {
            inner.requests[0] = None;
        }
        self.wake.iter().for_each(Notify::notify_one);
        inner.latest_request()
    }

    /// Has new ranges indexed at once, because a size limit depends on their totals.
    pub(crate) fn index_now(&self) {
        self.lock().wants_index = true;
        self.wake[Scope::Region as usize].notify_one();
    }

    /// Every update is complete when the lock is released, so poisoning needs no handling.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Gives `work` the state of this node as anti-entropy reads it.
pub(in crate::background) fn with_local<T>(
    state: &State,
    mono_ms: u64,
    work: impl FnOnce(&Local<'_, Plain<'_>>) -> T,
) -> T {
    let served = state.served();
    let ranges = state.pipeline.ranges();
    let time = state.pipeline.clock().time();
    let now = clock::read();
    let context = RequestContext {
        now_ms: time.now_ms(now),
        safe_ms: time.safe_ms(now),
        started_ms: state.pipeline.clock().started_ms(&time, now),
        stamp: Stamp::default(),
        clock_trusted: state.pipeline.trusts_clock(),
        time_confirmed: time.was_confirmed(),
        disk_full: false,
        full_quotas: &[],
        view: &served.view,
        unready: &served.unready,
        marks: &ranges.marks(),
    };
    work(&Local {
        replica: state.pipeline.replica(),
        store: &Plain(state.pipeline.engine()),
        context,
        fingerprints: &ranges.fingerprints,
        takes_values: state.pipeline.disk().takes_repairs(),
        mono_ms,
    })
}

/// The whole repair status. `None`: the node is shutting down.
pub(crate) async fn report(state: &Arc<State>) -> Option<RepairReport> {
    in_store(state, |state| {
        let mut report = state.background.repair.report();
        report.node = state.node;
        with_local(state, 0, |local| {
            report.buckets = local.bucket_shares();
            report.recovering_ranges = local.recovering_ranges();
        });
        for share in &mut report.buckets {
            state.background.meters.report(share);
        }
        let delays = &mut report.purge_delays;
        delays.splice(..0, state.background.meters.expiry_delays());
        delays.truncate(LISTED_MAX);
        report
    })
    .await
}

/// The state of both loops.
struct Runner {
    logic: AntiEntropy,
    started: Instant,
    published: Option<Instant>,
    logged: Option<Instant>,
    recovering: u64,
}

/// Runs until the store fails.
pub(crate) async fn run(state: &Arc<State>) {
    let timing = Timing {
        interval_ms: state.limits.repair_ms,
        ..Timing::default()
    };
    let runner = Arc::new(Mutex::new(Runner {
        logic: AntiEntropy::new(timing),
        started: clock::now(),
        published: None,
        logged: None,
        recovering: 0,
    }));
    // Marks must not change, and a recovery must not end, under a view that is out of date.
    while !state.metadata.begun(clock::now() + QUICK_ANSWER).await {}
    let run = async |scope| {
        let one = Loop {
            state,
            runner: &runner,
            scope,
        };
        while one.step().await.is_some() {}
    };
    tokio::select! {
        () = run(Scope::Region) => {}
        () = run(Scope::Wan) => {}
    }
}

/// Carries out the actions of one scope.
struct Loop<'a> {
    state: &'a Arc<State>,
    runner: &'a Arc<Mutex<Runner>>,
    scope: Scope,
}

impl Loop<'_> {
    /// Calls the logic on a thread that may wait for the disk, or for the other loop's call.
    async fn decide<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Runner, &State, &Local<'_, Plain<'_>>) -> T + Send + 'static,
    ) -> Option<T> {
        let runner = Arc::clone(self.runner);
        let decided = in_store(self.state, move |state| {
            // After a panic the node stops.
            let mut runner = runner.lock().ok()?;
            let mono_ms = clock::since(runner.started).as_millis() as u64;
            Some(with_local(state, mono_ms, |local| {
                work(&mut runner, state, local)
            }))
        });
        decided.await?
    }

    /// `None`: the store failed, or the node is shutting down.
    async fn step(&self) -> Option<()> {
        let Self { state, scope, .. } = *self;
        let next = self.decide(move |runner, state, local| runner.next(scope, state, local));
        match next.await? {
            Action::Ask(requests) => self.ask(requests).await,
            Action::Merge(tasks) => {
                let mutations = tasks.into_iter().map(Mutation::Task).collect();
                let has_clients = state.background.throttle.has_clients();
                let turn = state.background.written.turn(has_clients).await;
                let answers = state.pipeline.apply_background(mutations).await.ok()?;
                drop(turn);
                let merged = self.decide(move |runner, state, _| {
                    let merged = runner.logic.handle_merged(scope, answers.as_deref());
                    state.metrics.repair.records.inc_by(merged);
                });
                merged.await
            }
            Action::Maintain(work) => {
                let progress = maintain(state, work).await?;
                let handled = self.decide(move |runner, _, _| {
                    runner.log_unreadable(&progress);
                    runner.logic.handle_progress(scope, progress);
                });
                handled.await
            }
            Action::Sleep(ms) => {
                let woken = state.background.repair.wake[scope as usize].notified();
                drop(tokio::time::timeout(Duration::from_millis(ms), woken).await);
                Some(())
            }
        }
    }

    /// Sends the requests, and hands each reply to the logic as it arrives.
    async fn ask(&self, requests: Vec<(NodeId, Vec<Operation>)>) -> Option<()> {
        let mut asked = JoinSet::new();
        let mut requests = requests.into_iter();
        let scope = self.scope;
        loop {
            for (peer, operations) in requests.by_ref().take(ASKED_MAX - asked.len()) {
                let state = Arc::clone(self.state);
                asked.spawn(async move { (peer, ask_peer(&state, peer, operations).await) });
            }
            let Some(answered) = asked.join_next().await else {
                return Some(());
            };
            let (peer, answers) = answered.ok()?;
            let handled = self.decide(move |runner, _, local| {
                runner.logic.handle_answers(scope, local, peer, answers);
            });
            handled.await?;
        }
    }
}

impl Runner {
    fn next(&mut self, scope: Scope, state: &State, local: &Local<'_, Plain<'_>>) -> Action {
        let requests = std::mem::take(&mut state.background.repair.lock().requests);
        for bucket in requests {
            self.logic.start_full_repair(bucket);
        }
        if std::mem::take(&mut state.background.repair.lock().wants_index) {
            self.logic.index_now(local);
        }
        self.logic.budget = *state.background.read_budget();
        let action = self.logic.next(scope, local);
        let is_due = self
            .published
            .is_none_or(|at| clock::since(at) >= PUBLISH_EVERY);
        if is_due || matches!(action, Action::Sleep(_)) {
            self.publish(state, local);
        }
        action
    }

    fn publish(&mut self, state: &State, local: &Local<'_, Plain<'_>>) {
        let mut report = self.logic.report(state.node, local.mono_ms);
        report.recovering_ranges = local.recovering_ranges();
        match (self.recovering, report.recovering_ranges) {
            (0, 0) | (1.., 1..) => {}
            (0, ranges) => tracing::warn!(
                ranges,
                "recovering: these ranges are not served until they have been compared with the \
                 other replicas"
            ),
            (_, 0) => tracing::info!("recovered: all ranges are served again"),
        }
        self.recovering = report.recovering_ranges;
        self.published = Some(clock::now());
        state.background.repair.lock().report = Some((clock::now(), report));
    }

    fn log_unreadable(&mut self, progress: &Progress) {
        if let Some((range, error)) = progress.unreadable.first()
            && self.logged.is_none_or(|at| clock::since(at) >= LOG_EVERY)
        {
            self.logged = Some(clock::now());
            tracing::error!(
                bucket = range.bucket,
                partition = range.partition,
                %error,
                "cannot scan a range, so it is neither repaired nor purged; check this node's disk"
            );
        }
    }
}

/// Asks a peer under the throttle. `None`: the request failed.
async fn ask_peer(state: &State, peer: NodeId, operations: Vec<Operation>) -> Option<Vec<Answer>> {
    let cost = operations.iter().map(|operation| match operation {
        Operation::Repair(question) => question.cost_bytes(),
        _ => 0,
    });
    let cost: usize = cost.sum();
    let time = if cost == 0 { QUICK_ANSWER } else { SLOW_ANSWER };
    let priority = state.workers().priority(&operations);
    let throttle = &state.background.throttle;
    let passed = throttle.pass(cost, priority, clock::now() + time).await;
    // A list of the longest keys is a page long, and a fetch ends with one record of any size.
    let record_bytes_max = request_bytes_max(state.view().value_bytes_max as usize);
    let bytes_max = record_bytes_max + 2 * operations.len().min(32) * PAGE_BYTES_MAX as usize;
    let answers = ask(state, peer, operations, time, bytes_max).await;
    let answers = answers.inspect_err(|why| tracing::debug!(%peer, %why, "a comparison failed"));
    let answers = answers.ok()?;
    let bytes = answers.iter().map(|answer| match answer {
        Answer::Repair(answer) => answer.bytes(),
        _ => 0,
    });
    if let Some(passed) = passed {
        passed.had(bytes.sum());
    }
    Some(answers)
}

/// Does one step of maintenance. `None`: the store failed.
pub(in crate::background) async fn maintain(state: &State, work: Maintenance) -> Option<Progress> {
    let mut passed = None;
    let ranges = state.pipeline.ranges();
    if let Some(priority) = work.priority(&state.view(), &ranges.marks(), &ranges.fingerprints) {
        let deadline = clock::now() + SLOW_ANSWER;
        let throttle = &state.background.throttle;
        passed = throttle.pass(STEP_BYTES, priority, deadline).await;
    }
    let progress = state.pipeline.maintain(work).await.ok()?;
    if let Some(passed) = passed {
        passed.had(progress.bytes);
    }
    let metrics = &state.metrics.repair;
    metrics.purged.inc_by(progress.purged);
    metrics.indexed.inc_by(progress.indexed);
    for range in &progress.mismatched {
        metrics.mismatches.inc();
        tracing::warn!(
            bucket = range.bucket,
            partition = range.partition,
            "a range's fingerprints did not match its records, and were rebuilt; check this \
             node's disk"
        );
    }
    state.pipeline.record_corrupt(&progress.corrupt);
    Some(progress)
}
