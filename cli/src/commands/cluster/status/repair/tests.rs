use super::*;
use annulet::admin::{PurgeDelay, RepairLag, RepairReport};
use annulet_protocol::ids::ClusterId;
use annulet_server::cluster_file::{ClusterFile, MemberEntry};

/// A cluster whose nodes all give this report, except the last, which is down.
fn cluster(nodes: u64, report: &RepairReport) -> (View, RepairStatus) {
    let member = |id| MemberEntry {
        id: NodeId(id),
        address: format!("kv-{id}:7400"),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
    };
    let members = (1..=nodes).map(member).collect();
    let view = ClusterFile::new(ClusterId([1; 16]), "test", members).view();
    let view = view.unwrap();
    let mut status = RepairStatus::default();
    for member in &view.members {
        let report = (member.id != NodeId(nodes)).then(|| report.clone());
        let report = report.ok_or_else(|| "down".to_owned());
        status.members.push(MemberRepair::new(member, report));
    }
    (view, status)
}

fn behind(peer: u64, lag_ms: u64) -> RepairReport {
    let mut lag = RepairLag::default();
    (lag.peer, lag.lag_ms, lag.compared) = (NodeId(peer), lag_ms, true);
    let mut report = RepairReport::default();
    report.lags.push(lag);
    report
}

#[test]
fn a_lag_above_a_minute_gets_one_warning_that_names_the_peer() {
    let (view, mut status) = cluster(6, &behind(6, 60_000));
    assert!(problems(&view, &status).is_empty());
    assert_eq!(
        summary(&status),
        "repair lag at most 1m (unknown for 1 node)"
    );
    assert_eq!(member_json(&status, NodeId(1)).unwrap()["lag_ms"], 60_000);
    assert_eq!(member_json(&status, NodeId(6)), None);
    status.members.pop();
    assert_eq!(summary(&status), "repair lag at most 1m");
    assert_eq!(summary(&RepairStatus::default()), "repair lag unknown");

    let (view, status) = cluster(6, &behind(6, 60_001));
    let expected = "repair lag: kv-1:7400, kv-2:7400, kv-3:7400 and 2 more may be 1m 1s behind \
                    kv-6:7400; check that it is up and that its peers reach it";
    assert_eq!(problems(&view, &status), [expected]);
}

#[test]
fn only_the_first_recovering_nodes_are_listed() {
    let mut report = RepairReport::default();
    report.recovering_ranges = 12;
    let (view, status) = cluster(14, &report);
    let lines = problems(&view, &status);
    assert!(lines[0].starts_with("kv-1:7400: recovering 12 ranges;"));
    assert_eq!(lines[LINES_MAX..], ["and 3 more; --json lists all"]);
}

#[test]
fn purge_delays_are_grouped_by_cause_and_omit_deleted_buckets() {
    let mut report = RepairReport::default();
    report.purge_delays = vec![
        PurgeDelay::new(1, Cause::Rebalancing, None),
        PurgeDelay::new(1, Cause::Unreachable, Some(NodeId(3))),
        PurgeDelay::new(1, Cause::Unreachable, Some(NodeId(4))),
        PurgeDelay::new(9, Cause::Clock, Some(NodeId(1))),
    ];
    let (view, status) = cluster(4, &report);
    let expected = [
        "purging delayed in bucket default: unreachable replicas (kv-3:7400, kv-4:7400); restart \
         or replace them",
        "purging delayed in bucket default: a rebalance; it resumes when the rebalance ends",
    ];
    assert_eq!(problems(&view, &status), expected);
    let delays = delays_json(&view, &status);
    assert_eq!(delays.as_array().unwrap().len(), 3);
    assert_eq!(delays[0]["address"], "kv-3:7400");
}
