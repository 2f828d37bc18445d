//! Reviews quarantined hints, and drops those that are no longer needed.

use crate::background::rebalance::compare;
use crate::background::{in_store, note};
use crate::http::State;
use crate::storage::wrap::Plain;
use annulet_replica::hints::quarantine::QuarantineReview;
use annulet_replica::rebalance::drain::Ended;
use annulet_replica::rules::Mutation;
use std::sync::Arc;
use std::time::Duration;

/// So many times longer is the pause after a look that came to nothing: an owner is away, perhaps
/// for days.
const PAUSES: u32 = 50;

/// Looks at what was set aside for ever.
pub(crate) async fn run(state: &Arc<State>) {
    let every = Duration::from_millis(state.limits.deliver_ms);
    let mut pause = every * PAUSES;
    let mut review = QuarantineReview::default();
    loop {
        tokio::time::sleep(pause).await;
        pause = every * PAUSES;
        let looked = in_store(state, move |state| {
            let round = review.round(&Plain(state.pipeline.engine()), &state.view());
            (review, round)
        });
        let round;
        (review, round) = match looked.await {
            Some(looked) => looked,
            None => return,
        };
        match round {
            Ok(round) => {
                let Some(Ended { tasks, .. }) = compare(state, round).await else {
                    return;
                };
                if !tasks.is_empty() {
                    pause = every;
                }
                note(state, tasks.into_iter().map(Mutation::Task).collect()).await;
            }
            Err(error) => tracing::error!(%error, "failed to read quarantined hints"),
        }
    }
}
