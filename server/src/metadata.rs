//! Runs the metadata log. `annulet_replica::metadata` and `annulet_ring::metadata` make the
//! decisions; this module supplies timers, threads and connections.
//!
//! Requests are handled one at a time. A request's changes are durable, and any new view is in
//! effect, before the node replies.
//!
//! # Layout
//! - this file: handling requests about the log
//! - `first_view`: where the first view comes from
//! - `founding`: joins or founds the cluster of a node that has `peers`
//! - `propose`: turns a change into the next epoch, and completes unfinished epochs
//! - `recover`: forced reconfiguration, when an operator declares the voters lost
//! - `resync`: recovers lost votes and records after a torn write-ahead log
//! - [`follow`]: fetches newer epochs from peers; `gossip`: sends them to peers
//! - `reconcile`: proposes rebalance steps; `auto_remove`: decommissions dead nodes
//! - `space`: the controller's warnings about the disks of the cluster
//! - [`membership`]: joins this node to the cluster; [`features`]: raises the feature level

mod auto_remove;
pub(crate) mod features;
pub(crate) mod first_view;
pub(crate) mod follow;
pub(crate) mod founding;
mod gossip;
pub(crate) mod membership;
pub(crate) mod propose;
pub(crate) mod reconcile;
pub(crate) mod recover;
mod resync;
mod space;

use crate::clock;
use crate::peers::introduce;
use crate::pipeline::Failed;
use crate::pipeline::served::{Current, ServedView};
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::Incarnation;
use annulet_protocol::message::DiskState;
use annulet_protocol::metadata::{
    CopiesOver, Deltas, EpochId, MetadataAnswer, MetadataQuestion, Offer,
};
use annulet_replica::hints::quarantine;
use annulet_replica::metadata::incarnation::Objection;
use annulet_replica::metadata::{MetadataLog, Step};
use annulet_replica::storage::{Change, StoreError};
use features::Levels;
use follow::LookUps;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};

/// Why a node with a healthy store must exit.
#[derive(Clone, Debug)]
pub(crate) enum Ended {
    /// Its metadata log has diverged from the cluster's.
    Forked(String),
    /// It cannot join.
    Refused(String),
    /// It was removed from the cluster.
    Left,
    /// Another process answers under its id at this address.
    Duplicate { address: String },
    /// Its store was lost or rolled back, according to a peer.
    Lost {
        why: Objection,
        /// The address of that peer.
        by: String,
    },
}

/// This node's metadata log and the state of the tasks that maintain it.
pub(crate) struct Metadata {
    log: Arc<Mutex<MetadataLog>>,
    /// Whether a write of the log failed, so that memory is ahead of the store.
    torn: AtomicBool,
    /// Whether the durable log is still recovering from a torn write-ahead log.
    recovering: AtomicBool,
    /// Serializes the reads of the log for remote callers.
    remote_reader: Mutex<()>,
    current: Arc<Current>,
    /// The number of the log's first epoch.
    first: u64,
    /// The highest ballot seen. The proposal in progress holds this lock.
    turn: Mutex<Ballot>,
    /// Identifies this process in its ballots.
    proposer: Incarnation,
    look_ups: LookUps,
    pub(crate) levels: Levels,
    pub(crate) holds: auto_remove::Holds,
    pub(crate) shortages: space::Shortages,
    /// Whether the startup heartbeats are done, and no peer reported this node's store as lost.
    introduced: watch::Sender<bool>,
    /// See [`Self::has_begun`].
    begun: watch::Sender<bool>,
    ended: OnceLock<Ended>,
}

impl Metadata {
    /// `level` is the feature level that this node reports.
    pub(crate) fn new(
        log: MetadataLog,
        current: Arc<Current>,
        proposer: Incarnation,
        level: u32,
    ) -> Self {
        Self {
            first: log.first(),
            recovering: AtomicBool::new(log.is_recovering()),
            log: Arc::new(Mutex::new(log)),
            torn: AtomicBool::new(false),
            remote_reader: Mutex::default(),
            current,
            turn: Mutex::default(),
            proposer,
            look_ups: LookUps::default(),
            levels: Levels::new(level),
            holds: auto_remove::Holds::default(),
            shortages: space::Shortages::default(),
            introduced: watch::Sender::new(false),
            begun: watch::Sender::new(false),
            ended: OnceLock::new(),
        }
    }

    /// The view in effect, with its encoding.
    pub(crate) fn served(&self) -> Arc<ServedView> {
        self.current.load()
    }

    /// Signals each new view.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.current.changes()
    }

    /// The number of the log's first epoch.
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// Locks the log, unless it is ahead of the store. That would look like a fork, and peers would
    /// receive records that are not durable.
    ///
    /// # Errors
    /// [`Failed`]: the node is about to stop.
    async fn log(&self) -> Result<OwnedMutexGuard<MetadataLog>, Failed> {
        let log = Arc::clone(&self.log).lock_owned().await;
        if self.torn.load(Ordering::Relaxed) {
            Err(Failed)
        } else {
            Ok(log)
        }
    }

    /// Why this node must exit, if it must.
    pub(crate) fn ended(&self) -> Option<Ended> {
        self.ended.get().cloned()
    }

    /// Whether this node has voted for a next epoch whose outcome it does not know.
    pub(crate) async fn is_undecided(&self) -> bool {
        self.log.lock().await.unfinished().is_some()
    }

    /// Whether metadata may have been lost with a torn write-ahead log, and is not recovered yet.
    pub(crate) fn is_recovering(&self) -> bool {
        self.recovering.load(Ordering::Acquire)
    }

    /// Whether peers have been asked for newer epochs since startup, and the cluster is at a
    /// feature level at which this node serves.
    pub(crate) fn has_begun(&self) -> bool {
        *self.begun.borrow()
    }

    /// Waits for [`Self::has_begun`]. Returns `false` if `deadline` passes first.
    pub(crate) async fn begun(&self, deadline: Instant) -> bool {
        await_flag(&self.begun, deadline).await
    }

    /// Waits until this node may answer for its log. Returns `false` if `deadline` passes first.
    pub(crate) async fn introduced(&self, deadline: Instant) -> bool {
        await_flag(&self.introduced, deadline).await
    }
}

/// Waits until the flag is set. Returns `false` if `deadline` passes first.
async fn await_flag(what: &watch::Sender<bool>, deadline: Instant) -> bool {
    let mut what = what.subscribe();
    if *what.borrow_and_update() {
        return true;
    }
    let left = deadline.saturating_duration_since(clock::now());
    let waited = tokio::time::timeout(left, what.wait_for(|so| *so)).await;
    waited.is_ok_and(|so| so.is_ok())
}

/// The interval between checks for an unfinished epoch.
const FINISH_INTERVAL: Duration = Duration::from_millis(500);

/// Sends the startup heartbeats, fetches missed epochs, and then runs the metadata tasks.
pub(crate) async fn run(state: Arc<State>) {
    introduce::run(&state).await;
    state.metadata.introduced.send_replace(true);
    // Only now, because peers that start at the same time do not answer for their logs earlier.
    follow::at_start(&state).await;
    if resync::run(&state).await.is_err() {
        return;
    }
    let serving = async {
        features::await_minimum(&state).await;
        state.metadata.begun.send_replace(true);
        tokio::join!(
            auto_remove::run(&state),
            reconcile::run(&state),
            space::run(&state)
        )
    };
    tokio::join!(
        serving,
        finish(&state),
        gossip::run(&state),
        features::run(&state),
        membership::run(&state)
    );
}

/// Completes unfinished epochs until the node stops.
async fn finish(state: &Arc<State>) {
    let mut since = None;
    loop {
        let epoch = state.view().epoch;
        state
            .metrics
            .epoch
            .set(i64::try_from(epoch).unwrap_or(i64::MAX));
        since = propose::finish(state, since).await;
        let unfinished = i64::from(since.is_some());
        state.metrics.epoch_unfinished.set(unfinished);
        tokio::time::sleep(FINISH_INTERVAL).await;
    }
}

/// Answers a question about the log, once the state behind the answer is durable. It cannot be
/// cancelled, because a promise made in memory must reach the disk.
///
/// # Errors
/// [`Failed`]: the node is about to stop.
pub(crate) async fn answer(
    state: &Arc<State>,
    question: MetadataQuestion,
) -> Result<MetadataAnswer, Failed> {
    if let MetadataQuestion::Copies(_) = question {
        return copies(state).await;
    }
    let state = Arc::clone(state);
    let answering =
        tokio::spawn(
            async move { apply(&state, move |log, store| log.handle(store, &question)).await },
        );
    answering.await.unwrap_or(Err(Failed))
}

/// Reports this node's durable rebalance progress: the partitions that it has streamed, whether it
/// still has data to hand off, and whether its disk is filling.
async fn copies(state: &Arc<State>) -> Result<MetadataAnswer, Failed> {
    let state = Arc::clone(state);
    let looked = tokio::task::spawn_blocking(move || {
        // The store may already reflect a later view, so this errs towards reporting pending work.
        let view = state.view();
        let marks = state.pipeline.ranges().marks();
        let over = state
            .workers()
            .streamer
            .lock()
            .done(&view, &marks, state.node);
        let handed = quarantine::may_leave(&Plain(state.pipeline.engine()));
        MetadataAnswer::Copied(CopiesOver {
            over,
            epoch: view.ordinal(),
            partitions: view.table.partitions,
            hands_over: !handed.unwrap_or(false),
            fills_up: state.pipeline.disk().state() != DiskState::Ok,
            disk: state.disk_space(),
            recovers: marks.loss().is_some(),
            cleanup: *state.workers().cleanup.lock(),
        })
    });
    looked.await.map_err(|_| Failed)
}

/// Takes one step of the log, and makes it durable. The caller must not cancel it while the server
/// runs.
async fn apply(
    state: &Arc<State>,
    decide: impl FnOnce(&mut MetadataLog, &Plain<'_>) -> Result<Step, StoreError> + Send + 'static,
) -> Result<MetadataAnswer, Failed> {
    let mut log = state.metadata.log().await?;
    let within = Arc::clone(state);
    let handled = tokio::task::spawn_blocking(move || {
        let step = decide(&mut log, &Plain(within.pipeline.engine()));
        let view = step.as_ref().ok().and_then(|step| step.installed.clone());
        (log, step, view.map(ServedView::new).map(Arc::new))
    });
    let (log, step, served) = handled.await.map_err(|_| Failed)?;
    let Step {
        answer,
        batch,
        changed,
        fork,
        ..
    } = match step {
        Ok(step) => step,
        Err(error) => return Ok(unreadable(&error)),
    };
    if let Some(why) = fork {
        stop(state, why);
        return Err(Failed);
    }
    if let Some(served) = &served {
        tracing::info!(epoch = served.view.epoch, "applied a new epoch");
    }
    let was_member = state.view().member(state.node).is_some();
    if !batch.is_empty() || served.is_some() {
        let installing = state.pipeline.install(batch, served, changed.unready);
        if let Err(failed) = installing.await {
            // Set before the lock is released.
            state.metadata.torn.store(true, Ordering::Relaxed);
            return Err(failed);
        }
    }
    if was_member && state.view().member(state.node).is_none() {
        membership::handle_removal(state).await;
    }
    let recovering = log.is_recovering();
    state
        .metadata
        .recovering
        .store(recovering, Ordering::Release);
    drop(log);
    Ok(answer)
}

fn unreadable(error: &StoreError) -> MetadataAnswer {
    tracing::error!(%error, "failed to read the metadata log");
    MetadataAnswer::Refused(format!("the node's store returned an error: {error}"))
}

/// The log records that follow an epoch.
///
/// # Errors
/// If the store cannot be read.
pub(crate) async fn deltas(state: &Arc<State>, after: EpochId) -> Result<Deltas, StoreError> {
    // Votes and new epochs need the same lock, and wait for one such reader at most.
    let _turn = state.metadata.remote_reader.lock().await;
    let deltas = read_log(state, move |log, state| {
        log.deltas(&Plain(state.pipeline.engine()), after)
    });
    Ok(Deltas {
        feature_level: state.metadata.levels.own,
        ..deltas.await?
    })
}

/// An offer of the epochs that follow `after`, for a peer whose log ends there.
async fn offer_after(state: &Arc<State>, after: EpochId) -> Result<Option<Offer>, StoreError> {
    read_log(state, move |log, state| {
        log.offer_after(&Plain(state.pipeline.engine()), after)
    })
    .await
}

/// Writes one metadata change durably. It cannot be cancelled.
///
/// # Errors
/// [`Failed`]: the node is about to stop.
pub(crate) async fn write_change(state: &Arc<State>, note: Change) -> Result<(), Failed> {
    let state = Arc::clone(state);
    let noting = tokio::spawn(async move {
        // Installs are made one at a time.
        let _turn = state.metadata.log.lock().await;
        state.pipeline.install(vec![note], None, Vec::new()).await
    });
    noting.await.unwrap_or(Err(Failed))
}

/// Reads the log on a blocking thread.
async fn read_log<T: Send + 'static>(
    state: &Arc<State>,
    read: impl FnOnce(&MetadataLog, &State) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let ended = || StoreError::Failed("the node is shutting down".into());
    let log = state.metadata.log().await.map_err(|Failed| ended())?;
    let state = Arc::clone(state);
    let reading = tokio::task::spawn_blocking(move || read(&log, &state));
    reading.await.unwrap_or_else(|_| Err(ended()))
}

/// Stops the node because its log has diverged from the cluster's.
fn stop(state: &State, why: String) {
    tracing::error!(
        why,
        "this node's metadata log has diverged from the cluster's; shutting down"
    );
    let _ = state.metadata.ended.set(Ended::Forked(why.clone()));
    state.pipeline.give_up(why);
}
