//! Confirms that this node has drained a bucket that has moved.

use super::in_store;
use crate::clock;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_replica::rebalance::cleanup;
use annulet_ring::rebalance::cleanup::draining;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The shortest pause between two checks. A check reads nothing from disk unless there is work.
const POLL: Duration = Duration::from_millis(250);
/// A check that finds data left may have read all hints, so it rests this many times as long.
const CHECK_PAUSE_FACTOR: u32 = 10;
/// The pause after a step has failed.
const RETRY: Duration = Duration::from_secs(10);

/// Runs until the runtime shuts down.
pub(super) async fn confirm_drain(state: &Arc<State>) {
    let confirmed = &state.workers().cleanup;
    loop {
        let began = clock::now();
        if draining(&state.view()) > Some(confirmed.lock().drained) {
            let checked = in_store(state, |state| {
                cleanup::drained(&Plain(state.pipeline.engine()), &state.view(), state.node)
            });
            match checked.await {
                Some(Ok(Some(epoch))) => confirmed.lock().drained = epoch,
                Some(Ok(None)) => {}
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
