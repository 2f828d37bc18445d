//! Runs the sweep and the search for expired values, within the budget for background reads.

use super::delegate::settle;
use super::driver::with_local;
use super::{apply_background, in_store};
use crate::clock;
use crate::state::State;
use annulet_protocol::message::DiskState;
use annulet_replica::repair::sweep::Found;
use annulet_replica::rules::Mutation;
use annulet_replica::size_limit::expiry::ExpirySearch;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The interval between checks whether there is anything to search.
const POLL: Duration = Duration::from_secs(1);
/// Until the disk is full, the search pauses for this many times the duration of each step.
const PAUSE_FACTOR: u32 = 10;

/// Searches the ranges that may have long-expired values, until the node stops.
pub(super) async fn run_search(state: &Arc<State>) {
    let mut search = ExpirySearch::default();
    let mut pause = Duration::from_millis(state.limits.sweep_ms);
    loop {
        sleep(pause).await;
        let stepped = in_store(state, move |state| {
            let found = with_local(state, |local| {
                search.routine_step(&local, state.limits.expired_kept_ms)
            });
            (search, found)
        });
        let Some((next, found)) = stepped.await else {
            return;
        };
        search = next;
        state.background.read_budget().is_searching = found.is_some();
        pause = POLL;
        if let Some(found) = found {
            pause = Duration::from_millis(state.background.read_budget().search_ms(found.cost));
            handle_findings(state, found).await;
        }
    }
}

/// Removes expired values early while the disk or a quota is nearly full, until the node stops.
pub(super) async fn run_under_pressure(state: &Arc<State>) {
    let mut search = ExpirySearch::default();
    loop {
        let stepped = in_store(state, move |state| {
            let began = clock::now();
            let disk = state.pipeline.disk().state();
            let is_short =
                |bucket| disk != DiskState::Ok || state.background.meters.is_short(bucket);
            let found = with_local(state, |local| {
                search.step(&local, is_short, state.limits.expired_kept_ms)
            });
            let factor = if disk == DiskState::Full {
                1
            } else {
                PAUSE_FACTOR
            };
            (search, found, clock::since(began) * factor)
        });
        let Some((next, found, pause)) = stepped.await else {
            return;
        };
        search = next;
        match found {
            Some(found) => drop(tokio::join!(remove_expired(state, found), sleep(pause))),
            None => sleep(POLL.max(pause)).await,
        }
    }
}

async fn handle_findings(state: &Arc<State>, found: Found) {
    state.workers().record_corrupt(&found.corrupt);
    for key in &found.dropped_early {
        state.pipeline.ranges().fingerprints.record_corrupt(key);
    }
    remove_expired(state, found).await;
}

async fn remove_expired(state: &Arc<State>, found: Found) {
    apply_background(state, found.tasks.into_iter().map(Mutation::Task).collect()).await;
    settle::expire(state, &found.expired_strong).await;
}
