//! Runs the metadata log. `annulet_replica::metadata` and `annulet_ring::metadata` make the
//! decisions; this module supplies timers, threads and connections.
//!
//! Requests are handled one at a time. A request's changes are durable, and any new view is in
//! effect, before the node replies.
//!
//! # Layout
//! - this file: handling requests about the log
//! - `first_view`: where the first view comes from; `served`: the view in effect
//! - `founding`: joins or founds the cluster of a node that has `peers`
//! - `propose`: turns a change into the next epoch, and completes unfinished epochs
//! - `recover`: forced reconfiguration, when an operator declares the voters lost
//! - `resync`: recovers lost votes and records after a torn write-ahead log
//! - [`follow`]: fetches newer epochs from peers; `gossip`: sends them to peers
//! - `reconcile`: proposes rebalance steps; `auto_remove`: decommissions dead nodes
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
pub(crate) mod served;

use crate::clock;
use crate::metadata::served::{Current, ServedView};
use crate::peers::introduce;
use crate::pipeline::Failed;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::Incarnation;
use annulet_protocol::message::DiskState;
use annulet_protocol::metadata::{ChainAnswer, ChainQuestion, CopiesOver, Deltas, EpochId, Offer};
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
    /// The others decided what its chain does not hold.
    Forked(String),
    /// It cannot join.
    Refused(String),
    /// It was a member, and is none any more.
    Left,
    /// The others have seen its member with what is not here.
    Lost {
        why: Objection,
        /// The address of one that has.
        by: String,
    },
}

/// This node's metadata log and the state of the tasks that maintain it.
pub(crate) struct Metadata {
    chain: Arc<Mutex<MetadataLog>>,
    /// Whether something of the chain could not be stored.
    torn: AtomicBool,
    /// Whether the durable log is still recovering from a torn write-ahead log.
    recovering: AtomicBool,
    /// Held by who reads the chain for a caller.
    told: Mutex<()>,
    current: Arc<Current>,
    /// The number of the epoch that the chain begins with.
    first: u64,
    /// Held by the one attempt that is under way; the highest ballot that was heard of.
    turn: Mutex<Ballot>,
    /// Names this life of the server in its ballots.
    proposer: Incarnation,
    look_ups: LookUps,
    pub(crate) levels: Levels,
    pub(crate) holds: auto_remove::Holds,
    /// Whether the others were greeted since the start, and nobody knew the data of this server's
    /// member to be lost.
    introduced: watch::Sender<bool>,
    /// Whether others were asked for newer epochs since the start.
    begun: watch::Sender<bool>,
    ended: OnceLock<Ended>,
}

impl Metadata {
    /// `level` is the feature level that this node reports.
    pub(crate) fn new(
        chain: MetadataLog,
        current: Arc<Current>,
        proposer: Incarnation,
        level: u32,
    ) -> Self {
        Self {
            first: chain.first(),
            recovering: AtomicBool::new(chain.is_recovering()),
            chain: Arc::new(Mutex::new(chain)),
            torn: AtomicBool::new(false),
            told: Mutex::default(),
            current,
            turn: Mutex::default(),
            proposer,
            look_ups: LookUps::default(),
            levels: Levels::new(level),
            holds: auto_remove::Holds::default(),
            introduced: watch::Sender::new(false),
            begun: watch::Sender::new(false),
            ended: OnceLock::new(),
        }
    }

    /// The view that is acted under, and its bytes.
    pub(crate) fn served(&self) -> Arc<ServedView> {
        self.current.load()
    }

    /// Signals each new view.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.current.changes()
    }

    /// The number of the epoch that the chain begins with.
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// The chain, while the store has all of it. Beside a store that lacks its end it would look
    /// like a fork, and others would be told of what is not durable.
    ///
    /// # Errors
    /// [`Failed`]: the server is about to stop.
    async fn chain(&self) -> Result<OwnedMutexGuard<MetadataLog>, Failed> {
        let chain = Arc::clone(&self.chain).lock_owned().await;
        match self.torn.load(Ordering::Relaxed) {
            true => Err(Failed),
            false => Ok(chain),
        }
    }

    /// Why this server must not go on, if so.
    pub(crate) fn ended(&self) -> Option<Ended> {
        self.ended.get().cloned()
    }

    /// Whether it is not known here what became of a vote for the next epoch.
    pub(crate) async fn is_undecided(&self) -> bool {
        self.chain.lock().await.unfinished().is_some()
    }

    /// Whether metadata may have been lost with a torn write-ahead log, and is not recovered yet.
    pub(crate) fn is_recovering(&self) -> bool {
        self.recovering.load(Ordering::Acquire)
    }

    /// Whether others were asked for newer epochs after the start.
    pub(crate) fn has_begun(&self) -> bool {
        *self.begun.borrow()
    }

    /// Waits until others were asked for newer epochs after the start, but not beyond `deadline`.
    /// Says whether they were.
    pub(crate) async fn begun(&self, deadline: Instant) -> bool {
        is_so(&self.begun, deadline).await
    }

    /// Waits until this server may say what it has of the chain, but not beyond `deadline`. Says
    /// whether it may.
    pub(crate) async fn introduced(&self, deadline: Instant) -> bool {
        is_so(&self.introduced, deadline).await
    }
}

/// Waits until it is so, but not beyond `deadline`. Says whether it is.
async fn is_so(what: &watch::Sender<bool>, deadline: Instant) -> bool {
    let mut what = what.subscribe();
    if *what.borrow_and_update() {
        return true;
    }
    let left = deadline.saturating_duration_since(clock::now());
    let waited = tokio::time::timeout(left, what.wait_for(|so| *so)).await;
    waited.is_ok_and(|so| so.is_ok())
}

/// How often it is looked for what is unfinished.
const LOOK: Duration = Duration::from_millis(500);

/// Greets others and asks them for newer epochs, then finishes what is left unfinished, for ever.
pub(crate) async fn run(state: Arc<State>) {
    introduce::run(&state).await;
    state.epochs.introduced.send_replace(true);
    // Not before: who starts at the same time says nothing of its chain until then either.
    follow::at_start(&state).await;
    if resync::run(&state).await.is_err() {
        return;
    }
    // The last node to start has heard all others, so a cluster that is ready has its level.
    let gossip = gossip::run(&state);
    features::try_raise(&state).await;
    state.epochs.begun.send_replace(true);
    tokio::join!(
        finish(&state),
        gossip,
        auto_remove::run(&state),
        features::run(&state),
        reconcile::run(&state),
        membership::run(&state)
    );
}

/// Finishes what is left unfinished, for ever.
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
        tokio::time::sleep(LOOK).await;
    }
}

/// Answers a question about the chain, once all that the answer rests on is durable. It runs to its
/// end even if nobody waits for it any more: what is promised in memory must be on disk.
///
/// # Errors
/// [`Failed`]: the server is about to stop.
pub(crate) async fn answer(
    state: &Arc<State>,
    question: ChainQuestion,
) -> Result<ChainAnswer, Failed> {
    if let ChainQuestion::Copies(_) = question {
        return copies(state).await;
    }
    let state = Arc::clone(state);
    let answering = tokio::spawn(async move {
        apply(&state, move |chain, store| chain.handle(store, &question)).await
    });
    answering.await.unwrap_or(Err(Failed))
}

/// Which of the partitions that it is to own this server has copied, whether it has handed over
/// what it owns no more, and whether it has room for more. What is noted of it is durable.
async fn copies(state: &Arc<State>) -> Result<ChainAnswer, Failed> {
    let state = Arc::clone(state);
    let looked = tokio::task::spawn_blocking(move || {
        // What a later view takes from it may be among the notes already: it says rather too much.
        let view = state.view();
        let over = state.upkeep.copier().done(&view, state.node);
        let handed = quarantine::may_leave(&Plain(state.pipeline.engine()));
        ChainAnswer::Copied(CopiesOver {
            over,
            epoch: view.ordinal(),
            partitions: view.table.partitions,
            hands_over: !handed.unwrap_or(false),
            fills_up: state.pipeline.disk().state() != DiskState::Ok,
        })
    });
    looked.await.map_err(|_| Failed)
}

/// Takes one step of the log, and makes it durable. The caller must not cancel it while the server
/// runs.
async fn apply(
    state: &Arc<State>,
    decide: impl FnOnce(&mut MetadataLog, &Plain<'_>) -> Result<Step, StoreError> + Send + 'static,
) -> Result<ChainAnswer, Failed> {
    let mut chain = state.epochs.chain().await?;
    let within = Arc::clone(state);
    let handled = tokio::task::spawn_blocking(move || {
        let step = decide(&mut chain, &Plain(within.pipeline.engine()));
        let view = step.as_ref().ok().and_then(|step| step.installed.clone());
        (chain, step, view.map(ServedView::new).map(Arc::new))
    });
    let (chain, step, served) = handled.await.map_err(|_| Failed)?;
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
            // Before others get the chain.
            state.epochs.torn.store(true, Ordering::Relaxed);
            return Err(failed);
        }
    }
    if was_member && state.view().member(state.node).is_none() {
        membership::handle_removal(state).await;
    }
    let recovering = chain.is_recovering();
    state.epochs.recovering.store(recovering, Ordering::Release);
    drop(chain);
    Ok(answer)
}

fn unreadable(error: &StoreError) -> ChainAnswer {
    tracing::error!(%error, "failed to read the metadata log");
    ChainAnswer::Refused(format!("the node's store returned an error: {error}"))
}

/// The records that follow an epoch.
///
/// # Errors
/// What the store says.
pub(crate) async fn deltas(state: &Arc<State>, after: EpochId) -> Result<Deltas, StoreError> {
    // Votes and new epochs need the same lock, and wait for one such reader at most.
    let _turn = state.epochs.told.lock().await;
    let deltas = in_chain(state, move |chain, state| {
        chain.deltas(&Plain(state.pipeline.engine()), after)
    });
    Ok(Deltas {
        feature_level: state.epochs.levels.own,
        ..deltas.await?
    })
}

/// What is held here after an epoch, to be offered to a server that ends with it.
async fn offer_after(state: &Arc<State>, after: EpochId) -> Result<Option<Offer>, StoreError> {
    in_chain(state, move |chain, state| {
        chain.offer_after(&Plain(state.pipeline.engine()), after)
    })
    .await
}

/// Makes a note durable. It runs to its end even if nobody waits for it any more.
///
/// # Errors
/// [`Failed`]: the server is about to stop.
pub(crate) async fn note(state: &Arc<State>, note: Change) -> Result<(), Failed> {
    let state = Arc::clone(state);
    let noting = tokio::spawn(async move {
        // Installs are made one at a time.
        let _turn = state.epochs.chain.lock().await;
        state.pipeline.install(vec![note], None, Vec::new()).await
    });
    noting.await.unwrap_or(Err(Failed))
}

/// Reads of the chain, on a thread that may wait for the disk.
async fn in_chain<T: Send + 'static>(
    state: &Arc<State>,
    read: impl FnOnce(&MetadataLog, &State) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let ended = || StoreError::Failed("the node is shutting down".into());
    let chain = state.epochs.chain().await.map_err(|Failed| ended())?;
    let state = Arc::clone(state);
    let reading = tokio::task::spawn_blocking(move || read(&chain, &state));
    reading.await.unwrap_or_else(|_| Err(ended()))
}

/// Stops serving, loudly: the others decided what this server's chain does not hold.
fn stop(state: &State, why: String) {
    tracing::error!(
        why,
        "this node's metadata log has diverged from the cluster's; shutting down"
    );
    let _ = state.epochs.ended.set(Ended::Forked(why.clone()));
    state.pipeline.give_up(why);
}
