//! Checkpoints the fingerprints, which bounds the journal that a restart has to read.

use crate::state::State;
use annulet_replica::repair::maintenance::Maintenance;
use std::sync::Arc;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(250);

/// Runs until the store fails.
pub(crate) async fn run(state: &Arc<State>) {
    let pipeline = &state.pipeline;
    loop {
        if !pipeline.ranges().fingerprints.needs_checkpoint() {
            tokio::time::sleep(POLL).await;
        } else if pipeline.maintain(Maintenance::Checkpoint).await.is_err() {
            return;
        }
    }
}
