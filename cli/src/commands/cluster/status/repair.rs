//! Repair lag, recovering nodes, and the reasons why purging is delayed.

#[cfg(test)]
mod tests;

use super::{counted, listed};
use crate::commands::membership::{is_replaced, short_name};
use crate::units;
use annulet::admin::{MemberRepair, NodeId, PurgeDelayCause as Cause, RepairStatus, View};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The most lines about lag, and the most about recovering nodes.
const LINES_MAX: usize = 10;

/// A member's `repair` field.
pub(super) fn member_json(status: &RepairStatus, id: NodeId) -> Option<Value> {
    let member = status.members.iter().find(|member| member.id == id)?;
    let report = member.report.as_ref().ok()?;
    let lags = report.lags.iter().map(|lag| {
        json!({ "peer": lag.peer.to_string(), "lag_ms": lag.lag_ms, "compared": lag.compared })
    });
    Some(json!({
        "lag_ms": member.lag_ms(),
        "recovering_ranges": report.recovering_ranges,
        "lags": lags.collect::<Vec<_>>(),
    }))
}

pub(super) fn delays_json(view: &View, status: &RepairStatus) -> Value {
    let delays = status.purge_delays().into_iter().filter_map(|delay| {
        let member = delay.node.and_then(|node| view.member(node));
        Some(json!({
            "bucket": view.bucket(delay.bucket)?.name,
            "cause": delay.cause.as_str(),
            "node": delay.node.map(|node| node.to_string()),
            "address": member.map(|member| &member.address),
        }))
    });
    delays.collect()
}

/// The longest lag of any node.
pub(super) fn summary(status: &RepairStatus) -> String {
    let lags = || status.members.iter().map(MemberRepair::lag_ms);
    let Some(longest_ms) = lags().flatten().max() else {
        return "repair lag unknown".to_owned();
    };
    let known = format!("repair lag at most {}", duration(longest_ms));
    match lags().filter(Option::is_none).count() as u64 {
        0 => known,
        unknown => format!("{known} (unknown for {})", counted(unknown, "node")),
    }
}

/// One line for each problem. A healthy cluster has none.
pub(super) fn problems(view: &View, status: &RepairStatus) -> Vec<String> {
    let mut lines = shortened(lagging(view, status));
    lines.extend(shortened(recovering(status)));
    lines.extend(delays(view, status));
    lines
}

fn shortened(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > LINES_MAX {
        let more = lines.split_off(LINES_MAX).len();
        lines.push(format!("and {more} more; --json lists all"));
    }
    lines
}

/// One line for each peer that some nodes are too far behind.
fn lagging(view: &View, status: &RepairStatus) -> Vec<String> {
    let mut peers = BTreeMap::<NodeId, (u64, Vec<&str>)>::new();
    for member in &status.members {
        let lags = member.report.iter().flat_map(|report| &report.lags);
        for lag in lags.filter(|lag| lag.is_overdue()) {
            let (longest_ms, nodes) = peers.entry(lag.peer).or_default();
            *longest_ms = lag.lag_ms.max(*longest_ms);
            nodes.push(&member.address);
        }
    }
    let line = |(peer, (longest_ms, nodes)): (NodeId, (u64, Vec<&str>))| {
        format!(
            "repair lag: {} may be {} behind {}; check that it is up and that its peers reach it",
            listed(&nodes),
            duration(longest_ms),
            short_name(view, peer)
        )
    };
    peers.into_iter().map(line).collect()
}

fn recovering(status: &RepairStatus) -> Vec<String> {
    let line = |member: &MemberRepair| {
        let ranges = member.report.as_ref().ok()?.recovering_ranges;
        (ranges > 0).then(|| {
            format!(
                "{}: recovering {}; it serves them again once it has compared them with enough \
                 other replicas",
                member.address,
                counted(ranges, "range")
            )
        })
    };
    status.members.iter().filter_map(line).collect()
}

/// One line for each cause.
fn delays(view: &View, status: &RepairStatus) -> Vec<String> {
    let mut causes = BTreeMap::<(Cause, bool), (BTreeSet<&str>, BTreeSet<String>)>::new();
    for delay in status.purge_delays() {
        if let Some(bucket) = view.bucket(delay.bucket) {
            let is_down = matches!(delay.cause, Cause::Unreachable | Cause::MemberUnreachable);
            let replaced = is_down && delay.node.is_some_and(|node| is_replaced(view, node));
            let (buckets, nodes) = causes.entry((delay.cause, replaced)).or_default();
            buckets.insert(&bucket.name);
            nodes.extend(delay.node.map(|node| short_name(view, node)));
        }
    }
    let line = |((cause, replaced), (buckets, nodes)): (_, (BTreeSet<&str>, BTreeSet<String>))| {
        let (reason, mut advice) = explain(cause);
        if replaced {
            advice = "it resumes when their replacement has finished";
        }
        let noun = if buckets.len() == 1 {
            "bucket"
        } else {
            "buckets"
        };
        let buckets = listed(&Vec::from_iter(buckets));
        let nodes = match Vec::from_iter(nodes).as_slice() {
            [] => String::new(),
            nodes => format!(" ({})", listed(nodes)),
        };
        format!("purging delayed in {noun} {buckets}: {reason}{nodes}; {advice}")
    };
    causes.into_iter().map(line).collect()
}

/// The reason for a delay, and what the operator should do.
fn explain(cause: Cause) -> (&'static str, &'static str) {
    match cause {
        Cause::FeatureLevel => ("the feature level is too low", "upgrade all nodes"),
        Cause::Unreachable => ("unreachable replicas", "restart or replace them"),
        Cause::Recovering => ("recovering replicas", "it resumes when they have recovered"),
        Cause::Rebalancing => ("a rebalance", "it resumes when the rebalance ends"),
        Cause::Unrepaired => (
            "records could not be pulled from some replicas",
            "check the logs of all replicas for corruption or a full disk",
        ),
        Cause::Clock => ("clock skew", "synchronise the clocks"),
        Cause::SafeTime => (
            "the clocks jumped, or the whole cluster was stopped",
            "check the clocks, then wait or run `annulet cluster trust-clocks`",
        ),
        Cause::ExpiredInQuota => (
            "expired values fill the quota, because safe time is behind after a stop of the whole \
             cluster or a jump of the clocks",
            "check the clocks, then run `annulet cluster trust-clocks`",
        ),
        Cause::ClosedInFuture => (
            "ranges are closed in the future",
            "it resumes when that time has come",
        ),
        Cause::Settling => (
            "replicas started or returned recently",
            "it resumes within 5 minutes",
        ),
        Cause::MemberUnreachable => (
            "unreachable nodes that may hold writes",
            "restart or remove them",
        ),
        Cause::Outdated => ("nodes with an older version", "upgrade them"),
        Cause::Draining => (
            "former replicas that have not drained",
            "it resumes when they have handed off their records",
        ),
        Cause::Hints => (
            "nodes with undelivered hints",
            "check that they reach all replicas",
        ),
        _ => (
            "a cause that this version does not know",
            "upgrade this CLI",
        ),
    }
}

/// A lag, rounded up to whole seconds.
pub(super) fn duration(ms: u64) -> String {
    units::format_duration(Duration::from_secs(ms.div_ceil(1_000)))
}
