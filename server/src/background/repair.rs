//! The repair status, and the requests to anti-entropy.

use super::driver::with_local;
use super::in_store;
use crate::clock;
use crate::state::State;
use annulet_protocol::repair::status::{
    FullRepair, LISTED_MAX, PurgeDelay, PurgeDelayCause, RepairReport,
};
use annulet_replica::workers::Kind;
use std::sync::Arc;

/// The status that anti-entropy has last published, without the sizes of the buckets.
pub(crate) fn published(state: &State) -> RepairReport {
    state.workers().repair.lock().report(clock::mono_ms())
}

/// The same, with the workers, the current recovering ranges, and the delays that fill quotas.
pub(super) fn current(state: &State) -> RepairReport {
    let mut report = published(state);
    with_local(state, |local| {
        report.recovering_ranges = local.recovering_ranges()
    });
    report.workers = state.workers().statuses(clock::mono_ms());
    let mut delayed = state.meters.full_quotas();
    delayed.retain(|bucket| state.workers().awaiting_safe_time.lock().contains(bucket));
    let delay = |bucket| PurgeDelay::new(bucket, PurgeDelayCause::ExpiredInQuota, None);
    report
        .purge_delays
        .splice(..0, delayed.into_iter().map(delay));
    report.purge_delays.truncate(LISTED_MAX);
    report
}

/// The whole repair status. `None`: the node is shutting down.
pub(crate) async fn report(state: &Arc<State>) -> Option<RepairReport> {
    in_store(state, |state| {
        let mut report = current(state);
        report.node = state.node;
        with_local(state, |local| report.buckets = local.bucket_shares());
        for share in &mut report.buckets {
            state.meters.report(share);
        }
        report
    })
    .await
}

/// Requests a full repair of one bucket, or of all.
pub(crate) fn start_full_repair(state: &State, bucket: Option<u32>) -> FullRepair {
    let request = state.workers().repair.lock().start_full_repair(bucket);
    state.background.wake(Kind::AntiEntropy);
    request
}
