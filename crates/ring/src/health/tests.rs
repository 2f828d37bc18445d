use super::*;
use crate::cluster::Plan;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::ClusterId;
use annulet_protocol::repair::status::RepairLag;
use annulet_protocol::status::RegionBacklog;
use annulet_protocol::view::{Member, MemberState};
use annulet_protocol::workers::WorkerStatus;

type Change = fn(&mut NodeHealth, &mut Facts);

fn view() -> View {
    let member = |id| Member {
        id: NodeId(id),
        address: format!("kv-{id}:7400"),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
        state: MemberState::Active,
    };
    let plan = Plan {
        cluster: ClusterId([1; 16]),
        name: "test".into(),
        seed: 1,
        epoch: 1,
        value_bytes_max: 1 << 20,
        partitions: 8,
        list_length: 3,
        members: (1..=3).map(member).collect(),
        buckets: vec![Bucket::new(1, "default")],
    };
    plan.view().unwrap()
}

fn found(view: &View, change: Change) -> Vec<Finding> {
    let (mut health, mut facts) = (NodeHealth::default(), Facts::default());
    change(&mut health, &mut facts);
    of_node(view, &health, &facts)
}

fn behind(facts: &mut Facts, peer: u64, lag_ms: u64) {
    let mut lag = RepairLag::default();
    (lag.peer, lag.lag_ms) = (NodeId(peer), lag_ms);
    facts.repair.lags.push(lag);
}

fn delay(facts: &mut Facts, bucket: u32, cause: Cause, node: Option<u64>) {
    let delay = PurgeDelay::new(bucket, cause, node.map(NodeId));
    facts.repair.purge_delays.push(delay);
}

/// A change of a healthy node, and the start of "KIND PROBLEM: TEXT" of its one finding.
#[rustfmt::skip]
const CASES: &[(Change, &str)] = &[
    (|_, facts| facts.disk = Some(DiskState::Full), "degradation disk_full: its disk is full"),
    (|_, facts| facts.disk = Some(DiskState::Filling),
        "degradation disk_filling: its disk is filling"),
    (|_, facts| facts.has_clock_skew = true, "degradation clock_skew: clock skew"),
    (|health, _| health.writes_delayed = true,
        "degradation write_stall: write stall: writes are delayed"),
    (|health, _| (health.writes_delayed, health.writes_stopped) = (true, true),
        "degradation write_stall: write stall: writes are stopped"),
    (|health, _| health.background_errors = 2,
        "degradation storage_errors: failed flushes or compactions since its start: 2;"),
    (|health, _| health.reclaim_suspended = true, "degradation storage_errors: disk space is not"),
    (|_, facts| facts.not_ready = Some("why".into()), "degradation not_ready: why; if this lasts"),
    (|_, facts| facts.repair.recovering_ranges = 12,
        "degradation recovering: recovering 12 ranges"),
    (|_, facts| { behind(facts, 3, 185_000); behind(facts, 2, 60_001); behind(facts, 1, 60_000) },
        "degradation repair_lag: repair lag: it may be over 3m behind kv-2:7400, kv-3:7400;"),
    (|_, facts| facts.corrupt_sources = vec![NodeId(3)],
        "degradation move_blocked: CORRUPT: node 0000000000000003 (kv-3:7400) has corrupt data"),
    (|health, _| health.quarantined_hints = 2,
        "degradation quarantined_hints: quarantined hints: 2"),
    (|health, _| health.slow_sync_ms = 2_400,
        "degradation slow_disk: slow disk: a sync takes over 2s"),
    (|_, facts| delay(facts, 1, Cause::ExpiredInQuota, None),
        "degradation expiry_delayed: expired values fill the quota of bucket default"),
    (|health, _| {
        let mut backlog = RegionBacklog::default();
        backlog.region = "us".into();
        (health.forwarding, health.forwarding_lag_ms) = (vec![backlog], 12_000);
    }, "degradation forwarding_lag: forwarding to us is over 12s behind"),
    (|health, facts| (health.certificate_expires_at_ms, facts.now_ms) = (Some(7_300_005), 5),
        "degradation certificate_expiry: its certificate or a CA expires in 2h; renew it"),
    (|_, facts| facts.one_way_peers = vec![NodeId(2)],
        "degradation peer_unreachable: cannot reach kv-2:7400"),
    (|_, facts| facts.corrupt_records = 4,
        "degradation corrupt_records: corrupt records waiting for repair: 4"),
    (|_, facts| {
        let mut worker = WorkerStatus::default();
        (worker.name, worker.state) = ("sweep".into(), WorkerState::Failing);
        facts.repair.workers = vec![WorkerStatus::default(), worker];
    }, "degradation worker_failing: its worker `sweep` cannot read the store"),
    (|health, _| health.log_lines_dropped = 9, "degradation log_lines_dropped: log lines dropped"),
    (|_, facts| [2, 3].into_iter().for_each(|node| delay(facts, 1, Cause::Unreachable, Some(node))),
        "degradation purge_delayed: purging delayed in bucket default: unreachable replicas \
         (kv-2:7400, kv-3:7400); restart or replace them"),
    (|_, facts| delay(facts, 1, Cause::Rebalancing, None),
        "note purge_delayed: purging delayed in bucket default: a rebalance; it resumes when"),
    (|_, facts| facts.full_quotas = vec![1, 9],
        "note quota_full: the quota is full in bucket default"),
];

#[test]
fn each_fact_gives_one_finding() {
    let view = view();
    for (change, expected) in CASES {
        let found = found(&view, *change);
        let text = |one: &Finding| format!("{} {}: {one}", one.kind, one.problem);
        let found: Vec<_> = found.iter().map(text).collect();
        assert!(
            found.len() == 1 && found[0].starts_with(expected),
            "{found:?}"
        );
    }
}

#[test]
fn a_normal_lag_and_a_deleted_bucket_give_none() {
    let normal: Change = |_, facts| {
        behind(facts, 2, 60_000);
        delay(facts, 9, Cause::Clock, None);
        facts.full_quotas = vec![9];
    };
    assert_eq!(found(&view(), normal), []);
}

#[test]
fn the_remedy_for_a_corrupt_source_depends_on_its_membership_state() {
    let mut view = view();
    let remedy = |view: &View| corrupt_source(view, NodeId(3)).remedy;
    assert!(remedy(&view).ends_with("`annulet node leave 0000000000000003`"));
    view.members[2].state = MemberState::Leaving;
    assert!(remedy(&view).contains("stop it once nothing else is moving"));
}
