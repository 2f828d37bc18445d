//! The problems that nodes report about themselves.

use super::remedies::advised;
use crate::{clock, output, units};
use annulet::admin::{NodeHealth, Problem};
use serde_json::{Value, json};
use std::time::Duration;

pub(super) fn to_json(health: &NodeHealth) -> Value {
    json!({
        "writes_delayed": health.writes_delayed,
        "writes_stopped": health.writes_stopped,
        "background_errors": health.background_errors,
        "reclaim_suspended": health.reclaim_suspended,
        "log_lines_dropped": health.log_lines_dropped,
        "quarantined_hints": health.quarantined_hints,
        "slow_sync_ms": health.slow_sync_ms,
        "forwarding_lag_ms": health.forwarding_lag_ms,
        "certificate_expires_at_ms": health.certificate_expires_at_ms,
        "disk_free_bytes": health.disk.map(|disk| disk.free_bytes),
        "disk_total_bytes": health.disk.map(|disk| disk.total_bytes),
        "lost_peers": health.lost_peers.iter().map(ToString::to_string).collect::<Vec<_>>(),
    })
}

/// One line for each problem.
pub(super) fn problems(health: &NodeHealth) -> Vec<String> {
    let mut lines = Vec::new();
    if health.slow_sync_ms > 0 {
        let seconds = health.slow_sync_ms as f64 / 1_000.0;
        let text = format!("slow disk: a sync takes {seconds:.1} s, which delays its writes");
        lines.push(advised(Problem::SlowDisk, &text));
    }
    if health.forwarding_lag_ms > 0 {
        let longest = health.forwarding.iter().max_by_key(|to| to.lag_ms);
        let region = longest.map(|to| output::readable(to.region.as_bytes()));
        let text = format!(
            "forwarding to {} is {} s behind",
            region.as_deref().unwrap_or("another region"),
            health.forwarding_lag_ms / 1_000
        );
        lines.push(advised(Problem::ForwardingLag, &text));
    }
    if let Some(expiry_ms) = health.certificate_expires_at_ms {
        let left_s = (expiry_ms / 1_000).saturating_sub(clock::since_epoch().as_secs());
        let left = units::format_duration(Duration::from_secs(left_s));
        let text = format!("its certificate or a CA expires in {left}");
        lines.push(advised(Problem::CertificateExpiry, &text));
    }
    if health.writes_stopped || health.writes_delayed {
        let how = if health.writes_stopped {
            "stopped"
        } else {
            "delayed"
        };
        let text = format!("write stall: writes are {how} until compaction catches up");
        lines.push(advised(Problem::WriteStall, &text));
    }
    if let count @ 1.. = health.background_errors {
        let text = format!("failed flushes or compactions since its start: {count}");
        lines.push(advised(Problem::StorageErrors, &text));
    }
    if health.reclaim_suspended {
        lines.push(String::from(
            "disk space is not being reclaimed because a compaction met corrupt data; replace the \
             node, or run `annulet node compact` once the data has been repaired",
        ));
    }
    if health.log_lines_dropped > 0 {
        lines.push(format!(
            "log lines dropped since its start: {}; check the reader of its standard error",
            health.log_lines_dropped
        ));
    }
    if let count @ 1.. = health.quarantined_hints {
        let text = format!(
            "quarantined hints: {count}; they may be writes that no replica has, and they block \
             its decommission"
        );
        lines.push(advised(Problem::QuarantinedHints, &text));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_gets_a_line() {
        let mut health = NodeHealth::default();
        assert!(problems(&health).is_empty());
        health.writes_delayed = true;
        assert!(problems(&health)[0].contains("writes are delayed"));
        health.writes_stopped = true;
        health.background_errors = 2;
        let lines = problems(&health);
        assert!(lines[0].contains("writes are stopped"), "{lines:?}");
        assert!(lines[1].contains("since its start: 2;"), "{lines:?}");
    }
}
