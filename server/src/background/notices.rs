//! Passes what the workers report on to the log, the metrics and the request path.

use crate::state::State;
use annulet_protocol::view::View;
use annulet_replica::workers::{Kind, Notice};

/// `view` is the one that the worker's step has read.
#[expect(
    clippy::too_many_lines,
    reason = "one match lists every notice, so that none is dropped"
)]
pub(super) fn handle(state: &State, worker: Kind, view: &View, notice: Notice) {
    let (metrics, meters) = (&state.metrics, &state.meters);
    match notice {
        Notice::Error(error) => tracing::error!(worker = worker.name(), "{error}"),
        Notice::Unreadable => drop(metrics.corrupt.inc()),
        Notice::Corrupt(key) => {
            metrics.corrupt.inc();
            tracing::error!(
                ?key,
                wait_ms = state.limits.damage_wait_ms,
                "a stored record is corrupt: it is not served, and will be repaired from the other \
                 replicas after a delay. Check this node's disk"
            );
        }
        Notice::Restored(key, true) => {
            metrics.restored.inc();
            tracing::info!(?key, "repaired a corrupt record");
        }
        Notice::Restored(key, false) => tracing::warn!(
            ?key,
            "too few replicas replied to repair a corrupt record; will retry"
        ),
        Notice::CorruptWaiting(count) => drop(metrics.corrupt_waiting.set(count as i64)),
        Notice::Recovering(0) => tracing::info!("recovered: all ranges are served again"),
        Notice::Recovering(ranges) => tracing::warn!(
            ranges,
            "recovering: these ranges are not served until they have been compared with the other \
             replicas"
        ),
        Notice::AsyncWritesGivenUp(node) => tracing::warn!(
            %node,
            "recovered `async` buckets without a node that is being decommissioned and does not \
             answer: writes from just before the crash that only that node had are lost"
        ),
        Notice::Repaired(count) => drop(metrics.repair.records.inc_by(count)),
        Notice::RepairRead(bytes) => drop(metrics.repair.read_bytes.inc_by(bytes)),
        Notice::Hints(tally) => metrics.record_hints(&tally),
        Notice::Delivered { delivered, corrupt } => {
            metrics.hints_delivered.inc_by(delivered);
            metrics.hints_corrupt.inc_by(corrupt);
        }
        Notice::Forwarded { delivered, dropped } => {
            metrics.forwarding.delivered.inc_by(delivered);
            metrics.forwarding.dropped.inc_by(dropped);
        }
        Notice::Copied(bytes) => drop(metrics.copied_bytes.inc_by(bytes)),
        Notice::Rebuilding(node) => {
            tracing::info!(%node, "rebuilding the replicas of an unreachable node");
        }
        Notice::SourceCorrupt(source, why) => tracing::error!(
            owner = %source,
            why,
            "a source replica cannot read part of a token range; check its disk. If too few other \
             replicas have the range, the rebalance of this partition is blocked, and `annulet \
             cluster status` shows what to do"
        ),
        Notice::UndrainedRecord(key) => {
            metrics.corrupt.inc();
            tracing::error!(
                ?key,
                "cannot drain a corrupt record: it stays on this node, and the new replicas keep \
                 the version from the other replicas. Check this node's disk"
            );
        }
        Notice::UndrainedRange((from, until), error) => {
            metrics.corrupt.inc();
            tracing::error!(
                ?from,
                ?until,
                %error,
                "cannot read or drain part of the store. Corrupt data stays on this node, and the \
                 new replicas keep the version from the other replicas; other read errors are \
                 retried. Check this node's disk"
            );
        }
        Notice::BucketRemoved(bucket) => {
            tracing::info!(bucket, "removed the records of a deleted or moved bucket");
        }
        Notice::Erased(epoch) => tracing::info!(epoch, "finished the erasures up to this epoch"),
        Notice::Limits => meters.follow(view, &metrics.buckets),
        Notice::Usage(bucket, usage) => meters.publish(bucket, usage),
        Notice::FullQuotas(full) => state.pipeline.ranges().full_quotas.store(full.into()),
        Notice::BrakeEased => meters.eased.notify_waiters(),
        Notice::Evicted(bucket, count) => meters.count_evictions(bucket, count),
    }
}
