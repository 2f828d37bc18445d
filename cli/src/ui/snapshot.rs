//! Turns a poll into the documents that the page shows. `assets/types.d.ts` describes them.

use super::metrics::Metrics;
use super::traffic::Traffic;
use crate::commands::bucket;
use crate::commands::cluster::status::{counted, problems, regions};
use annulet::BucketPolicy;
use annulet::admin::{MemberStatus, MoveProgress, NodeId, Progress, RepairStatus, View};
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The nodes' responses to one poll.
pub(super) struct Poll {
    pub(super) view: Arc<View>,
    pub(super) members: Vec<MemberStatus>,
    pub(super) repairs: RepairStatus,
    pub(super) metrics: BTreeMap<NodeId, Metrics>,
    pub(super) hints_by_target: BTreeMap<NodeId, u64>,
    pub(super) outages: Vec<String>,
    pub(super) interval: Duration,
    /// Since the Unix epoch.
    pub(super) time_ms: u64,
}

/// JSON documents, encoded once for all browsers.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) sequence: u64,
    pub(super) time_ms: u64,
    pub(super) status: Bytes,
    pub(super) buckets: Bytes,
}

/// The state that lasts from one poll to the next.
#[derive(Default)]
pub(super) struct Timeline {
    traffic: Traffic,
    /// The most partition copies that the current rebalance was seen to have left. Nodes report
    /// only the remainder, so this stands in for the total.
    copies_total: f64,
}

impl Timeline {
    pub(super) fn advance(&mut self, mut poll: Poll, sequence: u64) -> Snapshot {
        let metrics = std::mem::take(&mut poll.metrics);
        self.traffic.record(metrics, poll.time_ms);
        let view = &poll.view;
        let progress = Progress::of(view, &poll.members);
        let warnings = problems::warnings(view, &poll.members, &poll.repairs, &progress);
        let mut status = json!({
            "sequence": sequence,
            "interval_ms": poll.interval.as_millis() as u64,
            "name": view.name,
            "cluster": view.cluster,
            "epoch": view.epoch,
            "partitions": view.table.partitions,
            "outages": shortened(&poll.outages),
            "warnings": shortened(&warnings),
            "nodes": nodes(&poll, &self.traffic),
            "rings": rings(view, &poll.members),
            "rebalance": self.rebalance(view, &progress),
            "history": self.traffic.history,
        });
        regions::add_json(&mut status, view, &regions::summary_of(&poll.members));
        Snapshot {
            sequence,
            time_ms: poll.time_ms,
            status: status.to_string().into(),
            buckets: buckets(view, &poll.repairs).to_string().into(),
        }
    }

    fn rebalance(&mut self, view: &View, progress: &Progress) -> Value {
        if progress.is_still() {
            self.copies_total = 0.0;
            return Value::Null;
        }
        self.copies_total = self.copies_total.max(progress.replicas_left);
        let moves = progress.moves.iter().take(MOVES_MAX);
        json!({
            "copies_left": progress.replicas_left,
            "copies_total": self.copies_total,
            "bytes_left": progress.bytes_left,
            "bytes_per_second": progress.bytes_per_second,
            "seconds_left": progress.seconds_left,
            "moving": progress.moves.len(),
            "moves": moves.map(|one| a_move(view, one)).collect::<Vec<_>>(),
        })
    }
}

fn nodes(poll: &Poll, traffic: &Traffic) -> Value {
    let repairs = poll.repairs.members.iter();
    let lags: BTreeMap<_, _> = repairs.map(|one| (one.id, one.lag_ms())).collect();
    let node = |member: &MemberStatus| {
        let metrics = traffic.metrics.get(&member.id);
        let mut problems = problems::of_node(member);
        // Nodes before 0.3.0 report this count only as a metric.
        if member.health.iter().all(|it| it.quarantined_hints == 0) {
            let count = metrics.map_or(0, |metrics| metrics.quarantined_hints);
            problems.extend(problems::quarantined_hints(count));
        }
        problems.extend(metrics.iter().flat_map(|one| alerts(one, poll.time_ms)));
        json!({
            "id": member.id.to_string(),
            "address": member.address,
            "zone": member.zone,
            "region": member.region,
            "state": member.state,
            "membership": poll.view.member(member.id).map(|member| member.state.as_str()),
            "is_voter": poll.view.tip.keepers.contains(&member.id),
            "capacity": member.capacity,
            "share": member.share,
            "stored_bytes": member.report.as_ref().map(|report| report.stored_bytes),
            "disk_free_bytes": metrics.map(|metrics| metrics.disk_free_bytes),
            "disk_total_bytes": metrics.map(|metrics| metrics.disk_total_bytes),
            "is_disk_bound": metrics.is_some_and(|metrics| metrics.is_disk_bound),
            "hints": metrics.map(|metrics| metrics.hints),
            "hints_awaited": poll.hints_by_target.get(&member.id).unwrap_or(&0),
            "lag_ms": lags.get(&member.id),
            "rates": traffic.rates.get(&member.id),
            "version": metrics.map(|metrics| &metrics.version),
            "problems": problems,
        })
    };
    poll.members.iter().map(node).collect()
}

/// The problems that only a node's metrics reveal.
fn alerts(metrics: &Metrics, time_ms: u64) -> Vec<String> {
    let mut lines = Vec::new();
    if metrics.has_clock_skew {
        lines.push("clock skew: it refuses client writes; synchronise its clock".to_owned());
    }
    if let count @ 1.. = metrics.corrupt_records {
        lines.push(format!(
            "corrupt records waiting for repair: {count}; check its disk"
        ));
    }
    let expiry_s = metrics.certificate_expiry_s.unwrap_or(u64::MAX);
    let days = expiry_s.saturating_sub(time_ms / 1_000).div_ceil(86_400);
    if days <= EXPIRY_WARNING_DAYS {
        let days = counted(days, "day");
        lines.push(format!(
            "its certificate or the CA expires within {days}; renew it"
        ));
    }
    lines
}

/// Each region's preference lists, as indexes of `members`. A large table is sampled evenly.
fn rings(view: &View, members: &[MemberStatus]) -> Value {
    let indexes: BTreeMap<NodeId, usize> = members.iter().map(|one| one.id).zip(0..).collect();
    let index = |member: usize| indexes.get(&view.members.get(member)?.id);
    let table = &view.table;
    let step = table.partitions.div_ceil(RING_SEGMENTS_MAX).max(1);
    let sampled = || (0..table.partitions).step_by(step as usize);
    let rings = table.regions.iter().map(|region| {
        let list = |partition| region.list(partition).map(index).collect::<Vec<_>>();
        let joint = table.joint.iter();
        let joint = joint.filter(|joint| joint.region == region.region);
        json!({
            "region": region.region,
            "step": step,
            "lists": sampled().map(list).collect::<Vec<_>>(),
            "moving": joint.map(|joint| joint.partition / step).collect::<BTreeSet<_>>(),
        })
    });
    rings.collect()
}

fn a_move(view: &View, one: &MoveProgress) -> Value {
    let only_in = |these: &[NodeId], those: &[NodeId]| -> Vec<_> {
        let ids = these.iter().filter(|id| !those.contains(id));
        let members = ids.filter_map(|id| view.member(*id));
        members.map(|member| &member.address).collect()
    };
    json!({
        "partition": one.partition,
        "from": only_in(&one.from, &one.to),
        "to": only_in(&one.to, &one.from),
        "copied": one.copied(),
    })
}

fn buckets(view: &View, repairs: &RepairStatus) -> Value {
    let sizes = repairs.bucket_sizes();
    let with_size =
        |policy: &BucketPolicy| bucket::usage_json(policy, view, sizes.get(&policy.number));
    view.buckets.iter().map(with_size).collect()
}

fn shortened(lines: &[String]) -> Vec<String> {
    let mut shown = lines[..lines.len().min(PROBLEMS_MAX)].to_vec();
    if let more @ 1.. = lines.len() - shown.len() {
        shown.push(format!("and {more} more; run `annulet cluster status`"));
    }
    shown
}

const PROBLEMS_MAX: usize = 20;
const MOVES_MAX: usize = 5;
const RING_SEGMENTS_MAX: u32 = 256;
const EXPIRY_WARNING_DAYS: u64 = 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_a_problem_in_its_last_month() {
        let check = |expiry_days: Option<u64>, expected: &[&str]| {
            let metrics = Metrics {
                certificate_expiry_s: expiry_days.map(|days| days * 86_400),
                ..Metrics::default()
            };
            assert_eq!(alerts(&metrics, 100 * 86_400_000), expected);
        };
        check(None, &[]);
        check(Some(131), &[]);
        let soon = "its certificate or the CA expires within 30 days; renew it";
        check(Some(130), &[soon]);
    }
}
