//! Removes the records of deleted buckets.

use super::{apply_background, in_store};
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_replica::repair::deleted::BucketRemover;
use annulet_replica::rules::{Mutation, Task};
use std::sync::Arc;
use std::time::Duration;

/// Time between two checks for a deleted bucket. A check reads nothing from disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the runtime shuts down.
pub(super) async fn run(state: &Arc<State>) {
    let mut remover = BucketRemover::default();
    loop {
        let stepped = in_store(state, move |state| {
            let tasks = remover.step(&Plain(state.pipeline.engine()), &state.view(), state.node);
            (remover, tasks)
        });
        let Some((stepped, tasks)) = stepped.await else {
            return;
        };
        remover = stepped;
        match tasks {
            Ok(Some(tasks)) if state.pipeline.failed().is_none() => {
                let last = tasks.last().cloned();
                apply_background(state, tasks.into_iter().map(Mutation::Task).collect()).await;
                if let Some(Task::RemoveBucket { bucket }) = last {
                    tracing::info!(bucket, "removed the records of a deleted or moved bucket");
                }
                continue;
            }
            Ok(_) => {}
            Err(error) => tracing::error!(%error, "failed to remove a deleted bucket"),
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
