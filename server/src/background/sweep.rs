//! Runs the sweep, and the faster search for expired values while space is short.

use super::delegate::settle;
use super::repair::anti_entropy::with_local;
use super::{in_store, note};
use crate::config::Limits;
use crate::state::State;
use crate::storage::Usage;
use crate::storage::wrap::Plain;
use crate::{clock, random};
use annulet_protocol::message::DiskState;
use annulet_replica::capacity::expiry::ExpirySearch;
use annulet_replica::repair::sweep::{Found, Sweep};
use annulet_replica::rules::Mutation;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// A pass of the sweep takes about this long at most, whatever the size of the store.
const SWEPT_WITHIN_MS: u64 = 3 * 24 * 3_600_000;
/// The steps between two measurements of the store's size, which list its files.
const STEPS_PER_MEASUREMENT: u32 = 256;
const BETWEEN_SWEEPS: Duration = Duration::from_secs(60);
/// The interval between checks whether space is short.
const POLL: Duration = Duration::from_secs(1);
/// Until the disk is full, the search pauses for this many times the duration of each step.
const PAUSE_FACTOR: u32 = 10;

/// The pause between steps, which read 1,024 entries or 1 MiB each. A large store shortens it.
fn sweep_pause_ms(usage: Usage, usual_ms: u64) -> u64 {
    let steps = (usage.keys >> 10).max(usage.tables >> 20).max(1);
    usual_ms.min(SWEPT_WITHIN_MS / steps)
}

/// Sweeps the whole store, a step at a time, until the node stops.
pub(super) async fn run(state: &Arc<State>) {
    let Limits {
        sweep_ms,
        expired_kept_ms,
        ..
    } = state.limits;
    let mut sweep = Sweep::new(expired_kept_ms).beginning_anywhere(random::spread());
    let (mut pause_ms, mut steps) = (sweep_ms, 0u32);
    loop {
        sleep(Duration::from_millis(pause_ms)).await;
        let measures = steps.is_multiple_of(STEPS_PER_MEASUREMENT);
        steps = steps.wrapping_add(1);
        let stepped = in_store(state, move |state| {
            let view = &state.view();
            let store = Plain(state.pipeline.engine());
            let found = sweep.step(&store, view, state.pipeline.clock().safe_ms());
            let pause_ms = match measures {
                true => sweep_pause_ms(state.pipeline.engine().usage(), sweep_ms),
                false => pause_ms,
            };
            (sweep, found, pause_ms)
        });
        let found;
        (sweep, found, pause_ms) = match stepped.await {
            Some(stepped) => stepped,
            None => return,
        };
        match found {
            Ok(found) => {
                state.pipeline.note_damaged(&found.damaged);
                for key in &found.dropped_early {
                    state.pipeline.ranges().fingerprints.note_corrupt(key);
                }
                let is_over = found.over;
                remove_expired(state, found).await;
                if is_over {
                    sleep(BETWEEN_SWEEPS).await;
                }
            }
            Err(error) => {
                state.metrics.damaged.inc();
                tracing::error!(
                    %error,
                    "the sweep cannot read part of the store; check this node's disk"
                );
            }
        }
    }
}

/// Removes expired values early while the disk or a quota is nearly full, until the node stops.
pub(super) async fn run_under_pressure(state: &Arc<State>) {
    let (mut search, started) = (ExpirySearch::default(), clock::now());
    loop {
        let stepped = in_store(state, move |state| {
            let (began, disk) = (clock::now(), state.pipeline.disk().state());
            let is_short =
                |bucket| disk != DiskState::Ok || state.background.meters.is_short(bucket);
            let found = with_local(state, clock::since(started).as_millis() as u64, |local| {
                search.step(local, is_short, state.limits.expired_kept_ms)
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

async fn remove_expired(state: &Arc<State>, found: Found) {
    note(state, found.tasks.into_iter().map(Mutation::Task).collect()).await;
    settle::expire(state, &found.expired_strong).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_terabytes_are_looked_at_within_three_days() {
        let usage = Usage {
            keys: 10_000_000_000,
            tables: 10_000_000_000_000,
            ..Usage::default()
        };
        let pause_ms = sweep_pause_ms(usage, 100);
        assert!(pause_ms > 0 && pause_ms * (usage.keys >> 10) <= SWEPT_WITHIN_MS);
        assert_eq!(sweep_pause_ms(Usage::default(), 100), 100);
    }
}
