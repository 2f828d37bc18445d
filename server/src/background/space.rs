//! Runs the store's passes that return the space of dead data to the disk.

use super::in_store;
use crate::clock;
use crate::state::State;
use crate::storage::{Reclaimed, Urgency};
use annulet_protocol::message::DiskState;
use annulet_protocol::status::CompactReply;
use annulet_replica::storage::{Store, StoreError};
use annulet_replica::workers::{Kind, Node, Pace, Plan, Worker};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Runs a pass after each pause, and sooner if writes have grown the store or the disk is full.
pub(super) struct Compaction {
    state: Arc<State>,
    /// When the next routine pass is due.
    due_ms: u64,
    last: Result<Reclaimed, StoreError>,
}

impl Compaction {
    pub(super) fn new(state: &Arc<State>) -> Self {
        Self {
            state: Arc::clone(state),
            due_ms: clock::mono_ms() + pause_ms(state, 0),
            last: Ok(Reclaimed::Done),
        }
    }

    /// The kind of pass that is due, if any.
    fn urgency(&self, disk: DiskState, now_ms: u64) -> Option<Urgency> {
        let has_succeeded = self.last == Ok(Reclaimed::Done);
        let is_due = self.due_ms <= now_ms;
        let follows_writes = has_succeeded && self.state.limits.reclaim_ms == 0;
        if disk == DiskState::Full {
            (is_due || has_succeeded).then_some(Urgency::DiskFull)
        } else if follows_writes && self.state.pipeline.engine().has_grown() {
            Some(Urgency::Grown)
        } else {
            is_due.then_some(Urgency::Routine)
        }
    }
}

impl Worker for Compaction {
    type Job = ();

    fn kind(&self) -> Kind {
        Kind::Compaction
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<()>,
    ) -> Result<Pace, StoreError> {
        let began_ms = node.local.mono_ms;
        let Some(urgency) = self.urgency(node.disk, began_ms) else {
            return Ok(Pace::idle(POLL_MS));
        };
        let engine = self.state.pipeline.engine();
        let before = engine.disk_bytes();
        let outcome = pass(&self.state, urgency);
        plan.count(before.saturating_sub(engine.disk_bytes()));
        plan.set_backlog(engine.usage().pending_compaction);
        let ended_ms = clock::mono_ms();
        self.due_ms = ended_ms + pause_ms(&self.state, ended_ms - began_ms);
        match (&outcome, &self.last) {
            (Ok(Reclaimed::NeedsRoom(_)), Ok(Reclaimed::NeedsRoom(_))) | (Err(_), Err(_)) => {}
            (Ok(Reclaimed::NeedsRoom(bytes)), _) => tracing::warn!("{}", needs_room(*bytes)),
            (Err(error), _) => plan.fail("failed to reclaim disk space", error),
            (Ok(Reclaimed::Done | Reclaimed::Cancelled), _) => {}
        }
        self.last = outcome;
        Ok(match urgency {
            Urgency::DiskFull => Pace::after(ended_ms - began_ms + FULL_PAUSE_MS),
            _ => Pace::after(POLL_MS),
        })
    }
}

/// The pause after a pass that took this long.
fn pause_ms(state: &State, took_ms: u64) -> u64 {
    let least_ms = match state.limits.reclaim_ms {
        0 => PAUSE_MS_MIN,
        ms => ms,
    };
    (took_ms * PAUSE_FACTOR).min(PAUSE_MS_MAX).max(least_ms)
}

/// Compacts the whole store now, after any pass that is running. The work continues if the caller
/// stops waiting.
///
/// # Errors
/// A message for the operator.
pub(crate) async fn compact(state: &Arc<State>) -> Result<CompactReply, String> {
    let compacted = async {
        let turn = Arc::clone(&state.background.compacting).lock_owned().await;
        in_store(state, move |state| {
            let _turn = turn;
            let mut reply = CompactReply::default();
            reply.node = state.node;
            reply.bytes_before = state.pipeline.engine().disk_bytes();
            let outcome = pass(state, Urgency::Requested);
            reply.bytes_after = state.pipeline.engine().disk_bytes();
            (outcome, reply)
        })
        .await
    };
    // An open request would delay the node's stop.
    let stopping = async {
        while !state.stopping.load(Ordering::Acquire) {
            tokio::time::sleep(Duration::from_millis(POLL_MS)).await;
        }
    };
    let compacted = tokio::select! {
        compacted = compacted => compacted,
        () = stopping => None,
    };
    match compacted {
        Some((Ok(Reclaimed::Done), reply)) => Ok(reply),
        Some((Ok(Reclaimed::NeedsRoom(bytes)), _)) => Err(needs_room(bytes)),
        Some((Err(error), _)) => Err(format!("cannot compact the store: {error}")),
        Some((Ok(Reclaimed::Cancelled), _)) | None => Err("the node is shutting down".into()),
    }
}

fn pass(state: &State, urgency: Urgency) -> Result<Reclaimed, StoreError> {
    state
        .pipeline
        .engine()
        .reclaim(urgency, &|| free_bytes(state))
}

/// As for writes, a filesystem that cannot report its space does not count as full.
pub(super) fn free_bytes(state: &State) -> u64 {
    let space = state.pipeline.disk().space();
    space.map_or(u64::MAX, |space| space.free)
}

pub(super) fn needs_room(bytes: u64) -> String {
    format!(
        "cannot reclaim disk space: the next compaction needs {} MiB free. Free that much on the \
         data disk, and keep `limits.disk_reserve_bytes` at ten times `write_buffer_bytes` or more",
        bytes.div_ceil(1 << 20)
    )
}

/// The interval between checks whether a pass is due.
const POLL_MS: u64 = 500;
/// The pause between passes while the disk is full.
const FULL_PAUSE_MS: u64 = 1_000;
/// The pause after a routine pass is this many times its duration, within the bounds.
const PAUSE_FACTOR: u64 = 10;
const PAUSE_MS_MIN: u64 = 10_000;
const PAUSE_MS_MAX: u64 = 30_000;
