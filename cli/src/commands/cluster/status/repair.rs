//! Repair lag and purge delays, as figures and as JSON.

use super::counted;
use crate::units;
use annulet::admin::{MemberRepair, NodeId, RepairStatus, View};
use serde_json::{Value, json};
use std::time::Duration;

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

/// A lag, rounded up to whole seconds.
pub(super) fn duration(ms: u64) -> String {
    units::format_duration(Duration::from_secs(ms.div_ceil(1_000)))
}

#[cfg(test)]
mod tests {
    use super::super::tests::three_nodes;
    use super::*;
    use annulet::admin::{PurgeDelay, PurgeDelayCause, RepairLag, RepairReport};

    #[test]
    fn a_node_without_a_report_has_an_unknown_lag_and_deleted_buckets_are_omitted() {
        let view = three_nodes();
        let (mut report, mut lag) = (RepairReport::default(), RepairLag::default());
        (lag.lag_ms, lag.compared) = (60_000, true);
        report.lags.push(lag);
        let delay = |bucket| PurgeDelay::new(bucket, PurgeDelayCause::Unreachable, Some(NodeId(3)));
        report.purge_delays = vec![delay(1), delay(9)];
        let mut status = RepairStatus::default();
        assert_eq!(summary(&status), "repair lag unknown");
        status
            .members
            .push(MemberRepair::new(&view.members[0], Ok(report)));
        assert_eq!(summary(&status), "repair lag at most 1m");
        status
            .members
            .push(MemberRepair::new(&view.members[1], Err("down".into())));
        assert_eq!(
            summary(&status),
            "repair lag at most 1m (unknown for 1 node)"
        );
        assert_eq!(member_json(&status, NodeId(1)).unwrap()["lag_ms"], 60_000);
        assert_eq!(member_json(&status, NodeId(2)), None);
        let delays = delays_json(&view, &status);
        assert_eq!(delays.as_array().unwrap().len(), 1);
        assert_eq!(delays[0]["address"], "kv-3:7400");
    }
}
