//! Confirms that this node has drained a bucket that has moved, and runs the erasures.

use super::space::{free_bytes, needs_room};
use super::{apply_background, in_store};
use crate::clock;
use crate::state::State;
use crate::storage::ErasureStep;
use crate::storage::wrap::Plain;
use annulet_protocol::erasure::Cleanup;
use annulet_replica::rebalance::cleanup::{self, Eraser};
use annulet_replica::rules::{Mutation, Task};
use annulet_replica::storage::StoreError;
use annulet_ring::rebalance::cleanup::draining;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::sleep;

/// The shortest pause between two checks. A check reads nothing from disk unless there is work.
const POLL: Duration = Duration::from_millis(250);
/// A check that finds data left may have read all hints, so it rests this many times as long.
const CHECK_PAUSE_FACTOR: u32 = 10;
/// While there are clients, an erasure rests this many times as long as each step took.
const STEP_PAUSE_FACTOR: u32 = 2;
/// The pause after a step has failed.
const RETRY: Duration = Duration::from_secs(10);

/// The shared form of a [`Cleanup`].
#[derive(Debug, Default)]
pub(super) struct Confirmed {
    drained: AtomicU64,
    erased: AtomicU64,
}

impl Confirmed {
    pub(super) fn get(&self) -> Cleanup {
        Cleanup {
            drained: self.drained.load(Ordering::Relaxed),
            erased: self.erased.load(Ordering::Relaxed),
        }
    }
}

/// Runs until the runtime shuts down.
pub(super) async fn confirm_drain(state: &Arc<State>) {
    let confirmed = &state.background.cleanup.drained;
    loop {
        let began = clock::now();
        if draining(&state.view()) > Some(confirmed.load(Ordering::Relaxed)) {
            let checked = in_store(state, |state| {
                cleanup::drained(&Plain(state.pipeline.engine()), &state.view(), state.node)
            });
            match checked.await {
                Some(Ok(epoch)) => drop(confirmed.fetch_max(epoch.unwrap_or(0), Ordering::Relaxed)),
                Some(Err(error)) => {
                    tracing::error!(%error, "failed to check whether a moved bucket has drained");
                    sleep(RETRY).await;
                }
                None => return,
            }
        }
        sleep(POLL.max(clock::since(began) * CHECK_PAUSE_FACTOR)).await;
    }
}

/// Runs until the runtime shuts down.
pub(super) async fn erase(state: &Arc<State>) {
    let confirmed = &state.background.cleanup.erased;
    loop {
        let view = state.view();
        let newest = view.erasures_on(state.node).map(|one| one.epoch).max();
        if newest <= Some(confirmed.load(Ordering::Relaxed)) {
            sleep(POLL).await;
            continue;
        }
        let began = clock::now();
        let Some(stepped) = in_store(state, step).await else {
            return;
        };
        let took = clock::since(began);
        let pause = match stepped {
            Ok((erased, progress)) => {
                let factor = match progress {
                    None => CHECK_PAUSE_FACTOR,
                    Some(_) if state.background.throttle.has_clients() => STEP_PAUSE_FACTOR,
                    Some(_) => 0,
                };
                let least = POLL * u32::from(progress.is_none());
                apply_background(state, progress.into_iter().map(Mutation::Task).collect()).await;
                if confirmed.swap(erased, Ordering::Relaxed) < erased {
                    tracing::info!(epoch = erased, "finished the erasures up to this epoch");
                }
                least.max(took * factor)
            }
            Err(error) => {
                tracing::error!(%error, "failed to erase a bucket; retrying");
                RETRY
            }
        };
        sleep(pause).await;
    }
}

/// Does one step if it is due. Returns the epoch up to which the erasures are done, and the task
/// that stores any progress.
fn step(state: &State) -> Result<(u64, Option<Task>), StoreError> {
    let engine = state.pipeline.engine();
    let mut eraser = Eraser::load(&Plain(engine))?;
    let Some(position) = eraser.next(&Plain(engine), &state.view(), state.node)? else {
        return Ok((eraser.erased(), None));
    };
    let progress = match engine.erase(&position, &|| free_bytes(state))? {
        ErasureStep::Reached(position) => Some(eraser.handle_step(Some(position))),
        ErasureStep::Done => Some(eraser.handle_step(None)),
        ErasureStep::NeedsRoom(bytes) => return Err(StoreError::Busy(needs_room(bytes))),
        ErasureStep::Waiting | ErasureStep::Cancelled => None,
    };
    Ok((eraser.erased(), progress))
}
