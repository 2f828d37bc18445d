//! Reports what this node has yet to forward.

use crate::state::State;
use annulet_protocol::status::RegionBacklog;

/// What this node has yet to forward to each other region. Empty while that is unknown.
pub(crate) fn backlogs(state: &State) -> Vec<RegionBacklog> {
    let view = state.view();
    let now_ms = state.pipeline.clock().now_ms();
    let backlogs = state
        .pipeline
        .forwarder()
        .backlogs(&view, state.node, now_ms);
    backlogs.unwrap_or_default()
}

/// Updates the gauges for a scrape.
pub(crate) fn sample_metrics(state: &State) {
    let hint_bytes = state.pipeline.forwarder().bytes();
    state
        .metrics
        .forwarding
        .update(hint_bytes, &backlogs(state));
}
