//! A node's background workers. Each is written once, as steps over plain data.
//!
//! A [`Worker`] reads the [`Node`], and adds [`Action`]s to a [`Plan`]. A driver carries them out,
//! and returns each [`Outcome`]. The server has one driver and the simulator another. Both run
//! each worker in a [`Runner`], which paces it, retries it after an error, and keeps its status.
//!
//! # Layout
//! - this file: the trait, the list of workers, and what they read; `plan`: what it asks for
//! - `runner`: pacing and retries; `activity`: the status
//! - `shared`: the state that workers share with each other and with the request path
//! - [`brake`]: holds back the writers that outrun eviction or the purge
//! - the other modules: the workers

mod activity;
pub mod anti_entropy;
pub mod brake;
pub mod checkpoint;
pub mod corruption;
pub mod drain;
pub mod erasure;
pub mod eviction;
pub mod expiry;
pub mod forwarding;
pub mod hints;
pub mod inheritance;
mod plan;
pub mod purge;
mod runner;
mod shared;
pub mod streaming;
pub mod sweep;
#[cfg(test)]
pub(crate) mod tests;

pub use activity::{Activity, Kind};
pub use plan::{Action, Lane, Notice, Outcome, Plan, Request};
pub use runner::{Pace, Runner};
pub use shared::Shared;

use crate::rebalance::throttle;
use crate::repair::anti_entropy::{Local, Timing};
use crate::repair::budget::ReadBudget;
use crate::storage::{Store, StoreError};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::DiskState;
use annulet_protocol::view::View;
use std::fmt::Debug;

/// One kind of background work.
pub trait Worker {
    /// What the worker needs back with the outcome of an action.
    type Job;

    /// Whether it takes steps while its actions are in flight. It then gets a step after every
    /// outcome and every wake-up, and must itself know what is due.
    const OVERLAPS: bool = false;

    /// Its name in the status and the log.
    fn kind(&self) -> Kind;

    /// The pause before its first step, in milliseconds.
    fn delay_ms(&self, _settings: &Settings) -> u64 {
        0
    }

    /// Does a bounded amount of work, and says when the next step is due. A step that comes early
    /// is harmless.
    ///
    /// # Errors
    /// If the store cannot be read. The step is retried with a growing backoff.
    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Self::Job>,
    ) -> Result<Pace, StoreError>;

    /// Handles the outcome of an action.
    fn handle(
        &mut self,
        _node: &Node<'_, impl Store>,
        _job: Self::Job,
        _outcome: Outcome,
        _plan: &mut Plan<Self::Job>,
    ) {
    }

    /// Carries out an [`Action::Read`]. Several may run at a time, beside the worker's steps.
    fn read(_local: &Local<'_, impl Store>, job: Self::Job) -> Self::Job {
        job
    }
}

/// Runs workers of any type.
pub trait Driver {
    /// A worker that is ready to run.
    type Driven;

    /// Takes over a new worker.
    fn drive<W: Worker<Job: Debug + Send> + Debug + Send + 'static>(
        self,
        worker: W,
    ) -> Self::Driven;
}

/// Hands a new worker of this kind to a driver. `None`: only the server has it, because it calls
/// RocksDB.
pub fn start<D: Driver>(kind: Kind, driver: D) -> Option<D::Driven> {
    Some(match kind {
        Kind::AntiEntropy => driver.drive(anti_entropy::AntiEntropy::default()),
        Kind::Purge => driver.drive(purge::Purger::default()),
        Kind::Expiry => driver.drive(expiry::Expiry::default()),
        Kind::EarlyExpiry => driver.drive(expiry::EarlyExpiry::default()),
        Kind::Eviction => driver.drive(eviction::Eviction::default()),
        Kind::Hints => driver.drive(hints::HintDelivery::default()),
        Kind::Forwarding => driver.drive(forwarding::Forwarding::default()),
        Kind::Quarantine => driver.drive(drain::Quarantine::default()),
        Kind::Inheritance => driver.drive(inheritance::Inheritance::default()),
        Kind::Streaming => driver.drive(streaming::Streaming::default()),
        Kind::Drain => driver.drive(drain::Drainer::default()),
        Kind::DrainCheck => driver.drive(drain::DrainCheck),
        Kind::BucketRemoval => driver.drive(erasure::BucketRemoval::default()),
        Kind::Erasure => driver.drive(erasure::Erasure::default()),
        Kind::Sweep => driver.drive(sweep::Sweeper::default()),
        Kind::Corruption => driver.drive(corruption::Corruption::default()),
        Kind::Checkpoint => driver.drive(checkpoint::Checkpointer::default()),
        Kind::Compaction => return None,
    })
}

/// The state of the node at the start of a step.
#[derive(Debug)]
pub struct Node<'a, S> {
    /// Its store, view and clocks.
    pub local: Local<'a, S>,
    /// The state that its workers share.
    pub shared: &'a Shared,
    /// Its settings.
    pub settings: &'a Settings,
    /// How full its disk is.
    pub disk: DiskState,
    /// Whether its disk has space to catch up on ranges that it already holds.
    pub takes_copies: bool,
    /// Whether its disk has space for new ranges too.
    pub takes_moves: bool,
    /// Whether it has served a client recently.
    pub has_clients: bool,
    /// Random bits, for jitter.
    pub random: u64,
}

/// The settings of the workers. Times are in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The timing of anti-entropy.
    pub timing: Timing,
    /// The operator's time for reading 1 MiB, which scales the [`ReadBudget`]. 0: not set.
    pub sweep_ms: u64,
    /// How long the value of an expired record stays on disk.
    pub expired_kept_ms: u64,
    /// The least time between two routine searches of a bucket for expired values.
    pub search_ms: u64,
    /// The interval between checks for hints to deliver.
    pub deliver_ms: u64,
    /// The limit of all forwarding queues together.
    pub forwarding_bytes_max: u64,
    /// The delay before a corrupt record is repaired.
    pub corruption_wait_ms: u64,
    /// The backoff of a stream while this node's disk is full.
    pub disk_full_ms: u64,
    /// The speed of moves beside clients.
    pub moves: throttle::Limits,
    /// Replaces every quota, and the limit of every evicting bucket. Simulations use it to reach
    /// them with few keys.
    pub max_bytes: Option<(u64, u64)>,
}

impl<'a, S> Node<'a, S> {
    fn id(&self) -> NodeId {
        self.local.replica.node
    }

    fn view(&self) -> &'a View {
        self.local.context.view
    }

    fn budget(&self) -> ReadBudget {
        let reads = *self.shared.reads.lock();
        let mut budget = ReadBudget::new(self.settings.sweep_ms, reads.store_cost);
        budget.is_searching = reads.is_searching;
        budget
    }
}
