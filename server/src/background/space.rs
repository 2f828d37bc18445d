//! Runs the store's passes that return the space of dead data to the disk.

use super::in_store;
use crate::clock;
use crate::state::State;
use crate::storage::{Reclaimed, Urgency};
use annulet_protocol::message::DiskState;
use annulet_protocol::status::CompactReply;
use annulet_replica::storage::StoreError;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Runs passes until the node stops.
pub(super) async fn run(state: Arc<State>) {
    let state = &state;
    let mut ended = clock::now();
    let mut took = Duration::ZERO;
    let pause_min = Duration::from_millis(state.limits.reclaim_ms);
    let mut last = Ok(Reclaimed::Done);
    loop {
        tokio::time::sleep(POLL).await;
        let Some(disk) = in_store(state, |state| state.pipeline.disk().state()).await else {
            return;
        };
        let urgency = match disk {
            DiskState::Full => Urgency::DiskFull,
            DiskState::Ok | DiskState::Filling | DiskState::Other => Urgency::Routine,
        };
        let hurries = urgency == Urgency::DiskFull && last == Ok(Reclaimed::Done);
        let pause = (took * PAUSE_FACTOR).min(PAUSE_MAX).max(pause_min);
        if !hurries && clock::since(ended) < pause {
            continue;
        }
        let began = clock::now();
        let Some(outcome) = in_store(state, move |state| pass(state, urgency)).await else {
            return;
        };
        ended = clock::now();
        took = clock::since(began);
        match (&outcome, &last) {
            (Ok(Reclaimed::NeedsRoom(_)), Ok(Reclaimed::NeedsRoom(_))) | (Err(_), Err(_)) => {}
            (Ok(Reclaimed::NeedsRoom(bytes)), _) => tracing::warn!("{}", needs_room(*bytes)),
            (Err(error), _) => tracing::error!(%error, "failed to reclaim disk space"),
            (Ok(Reclaimed::Done | Reclaimed::Cancelled), _) => {}
        }
        last = outcome;
    }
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
            tokio::time::sleep(POLL).await;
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

/// The interval between checks for a full disk, and between passes while it is full.
const POLL: Duration = Duration::from_secs(1);
/// The pause after a pass is this many times its duration, up to the bound.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(30);
