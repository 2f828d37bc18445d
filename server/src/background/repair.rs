//! The repair status, and the requests to anti-entropy.

use super::driver::with_local;
use super::in_store;
use crate::clock;
use crate::state::State;
use annulet_protocol::repair::status::{FullRepair, LISTED_MAX, RepairReport};
use annulet_replica::workers::Kind;
use std::sync::Arc;

/// The status that anti-entropy has last published, without the sizes of the buckets.
pub(crate) fn published(state: &State) -> RepairReport {
    state.workers().repair.lock().report(clock::mono_ms())
}

/// The whole repair status. `None`: the node is shutting down.
pub(crate) async fn report(state: &Arc<State>) -> Option<RepairReport> {
    in_store(state, |state| {
        let mut report = published(state);
        report.node = state.node;
        report.workers = state.workers().statuses(clock::mono_ms());
        with_local(state, |local| {
            report.buckets = local.bucket_shares();
            report.recovering_ranges = local.recovering_ranges();
        });
        for share in &mut report.buckets {
            state.meters.report(share);
        }
        let delays = &mut report.purge_delays;
        delays.splice(..0, state.meters.expiry_delays());
        delays.truncate(LISTED_MAX);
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
