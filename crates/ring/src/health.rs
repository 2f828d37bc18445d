//! Decides what a node reports about itself. The status, its summary and the dashboard show these
//! findings, and add only those about the whole cluster.

#[cfg(test)]
mod tests;
pub mod wording;

use annulet_protocol::findings::{Finding, FindingKind, Problem};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::DiskState;
use annulet_protocol::repair::status::{PurgeDelay, PurgeDelayCause as Cause, RepairReport};
use annulet_protocol::status::NodeHealth;
use annulet_protocol::view::View;
use annulet_protocol::workers::WorkerState;
use std::collections::{BTreeMap, BTreeSet};
use wording::{counted, is_replaced, listed, name, roughly, short_name};

/// What is known about a node, beside its [`NodeHealth`].
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Why it does not serve.
    pub not_ready: Option<String>,
    /// How full its disk is, if that is known.
    pub disk: Option<DiskState>,
    /// Whether its clock disagrees with its peers' clocks.
    pub has_clock_skew: bool,
    /// The number of corrupt records that wait for repair.
    pub corrupt_records: u64,
    /// The buckets of which its share has reached the quota.
    pub full_quotas: Vec<u32>,
    /// The peers that reach it, and that it cannot reach.
    pub one_way_peers: Vec<NodeId>,
    /// The nodes whose corrupt data blocks a move to it.
    pub corrupt_sources: Vec<NodeId>,
    /// Its repair lags, purge delays, recovering ranges and workers.
    pub repair: RepairReport,
}

/// A node's findings, with the most serious first.
pub fn of_node(view: &View, health: &NodeHealth, facts: &Facts) -> Vec<Finding> {
    let flags = [
        (Problem::DiskFull, facts.disk == Some(DiskState::Full)),
        (Problem::DiskFilling, facts.disk == Some(DiskState::Filling)),
        (Problem::ClockSkew, facts.has_clock_skew),
    ];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set);
    let mut all: Vec<Finding> = flags.map(|(problem, _)| problem.into()).collect();
    all.extend(storage(health, facts));
    all.extend(replication(view, health, facts));
    all.extend(purge_delays(view, &facts.repair.purge_delays));
    let mut add = |problem, detail| all.push(Finding::new(problem, detail));
    if let Some(why) = &facts.not_ready {
        add(Problem::NotReady, why.clone());
    }
    if let Some(expiry_ms) = health.certificate_expires_at_ms {
        let left = roughly(expiry_ms.saturating_sub(facts.now_ms));
        add(
            Problem::CertificateExpiry,
            format!("its certificate or a CA expires in {left}"),
        );
    }
    if let count @ 1.. = health.log_lines_dropped {
        add(
            Problem::LogLinesDropped,
            format!("log lines dropped since its start: {count}"),
        );
    }
    if let Some(buckets) = buckets(view, facts.full_quotas.iter().copied()) {
        add(
            Problem::QuotaFull,
            format!("the quota is full in {buckets}, so it refuses new values"),
        );
    }
    all.sort();
    all
}

fn storage(health: &NodeHealth, facts: &Facts) -> Vec<Finding> {
    let mut all = Vec::new();
    let mut add = |problem, detail| all.push(Finding::new(problem, detail));
    if health.slow_sync_ms > 0 {
        let took = roughly(health.slow_sync_ms);
        add(
            Problem::SlowDisk,
            format!("slow disk: a sync takes over {took}, which delays its writes"),
        );
    }
    if health.writes_stopped || health.writes_delayed {
        let how = if health.writes_stopped {
            "stopped"
        } else {
            "delayed"
        };
        add(
            Problem::WriteStall,
            format!("write stall: writes are {how} until compaction catches up"),
        );
    }
    if let count @ 1.. = health.background_errors {
        add(
            Problem::StorageErrors,
            format!("failed flushes or compactions since its start: {count}"),
        );
    }
    if let count @ 1.. = facts.corrupt_records {
        add(
            Problem::CorruptRecords,
            format!("corrupt records waiting for repair: {count}"),
        );
    }
    let workers = facts.repair.workers.iter();
    let failing = workers.filter(|worker| worker.state == WorkerState::Failing);
    for worker in failing.map(|worker| &worker.name) {
        add(
            Problem::WorkerFailing,
            format!("its worker `{worker}` cannot read the store"),
        );
    }
    if health.reclaim_suspended {
        let detail = "disk space is not being reclaimed because a compaction met corrupt data";
        let remedy = "replace the node, or run `annulet node compact` once the data is repaired";
        all.push(Finding::new(Problem::StorageErrors, detail.into()).advise(remedy));
    }
    all
}

fn replication(view: &View, health: &NodeHealth, facts: &Facts) -> Vec<Finding> {
    let mut all = Vec::new();
    let mut add = |problem, detail| all.push(Finding::new(problem, detail));
    if let ranges @ 1.. = facts.repair.recovering_ranges {
        let ranges = counted(ranges, "range");
        add(
            Problem::Recovering,
            format!("recovering {ranges}, which it does not serve meanwhile"),
        );
    }
    let overdue = || facts.repair.lags.iter().filter(|lag| lag.is_overdue());
    if let Some(longest) = overdue().map(|lag| lag.lag_ms).max().map(roughly) {
        let peers = BTreeSet::from_iter(overdue().map(|lag| short_name(view, lag.peer)));
        let peers = listed(&Vec::from_iter(peers));
        add(
            Problem::RepairLag,
            format!("repair lag: it may be over {longest} behind {peers}"),
        );
    }
    if health.forwarding_lag_ms > 0 {
        let longest = health.forwarding.iter().max_by_key(|to| to.lag_ms);
        let region = longest.map_or("another region", |to| &to.region);
        let lag = roughly(health.forwarding_lag_ms);
        add(
            Problem::ForwardingLag,
            format!("forwarding to {region} is over {lag} behind"),
        );
    }
    if let count @ 1.. = health.quarantined_hints {
        let risk = "they may be writes that no replica has, and they block its decommission";
        add(
            Problem::QuarantinedHints,
            format!("quarantined hints: {count}; {risk}"),
        );
    }
    all.extend(
        facts
            .one_way_peers
            .iter()
            .map(|peer| broken_link(view, *peer)),
    );
    all.extend(
        facts
            .corrupt_sources
            .iter()
            .map(|id| corrupt_source(view, *id)),
    );
    all
}

/// The finding of a node that cannot reach a peer which is running.
pub fn broken_link(view: &View, peer: NodeId) -> Finding {
    let detail = format!("cannot reach {}", short_name(view, peer));
    Finding::new(Problem::PeerUnreachable, detail)
}

fn corrupt_source(view: &View, id: NodeId) -> Finding {
    let step = if view
        .member(id)
        .is_some_and(|member| member.state.is_to_go())
    {
        "stop it once nothing else is moving; the status then shows what would be lost and how to \
         continue"
            .into()
    } else {
        format!("decommission it with `annulet node leave {id}`")
    };
    let detail = format!(
        "CORRUPT: {} has corrupt data that blocks a move",
        name(view, id)
    );
    let remedy = format!("check its disk. If the move is still blocked in an hour, {step}");
    Finding::new(Problem::MoveBlocked, detail).advise(remedy)
}

/// One finding for each cause.
fn purge_delays(view: &View, delays: &[PurgeDelay]) -> Vec<Finding> {
    let mut causes = BTreeMap::<(Cause, bool), Vec<&PurgeDelay>>::new();
    for delay in delays {
        let is_down = matches!(delay.cause, Cause::Unreachable | Cause::MemberUnreachable);
        let replaced = is_down && delay.node.is_some_and(|node| is_replaced(view, node));
        causes
            .entry((delay.cause, replaced))
            .or_default()
            .push(delay);
    }
    let finding = |((cause, replaced), delays): (_, Vec<&PurgeDelay>)| {
        let buckets = buckets(view, delays.iter().map(|delay| delay.bucket))?;
        if cause == Cause::ExpiredInQuota {
            let detail = format!(
                "expired values fill the quota of {buckets}, because safe time is behind after a \
                 stop of the whole cluster or a jump of the clocks"
            );
            return Some(Finding::new(Problem::ExpiryDelayed, detail));
        }
        let nodes = delays
            .iter()
            .filter_map(|delay| Some(short_name(view, delay.node?)));
        let nodes = match Vec::from_iter(BTreeSet::from_iter(nodes)).as_slice() {
            [] => String::new(),
            nodes => format!(" ({})", listed(nodes)),
        };
        let (reason, mut next) = explain(cause);
        if replaced {
            next = Next::Resumes("when their replacement has finished");
        }
        let detail = format!("purging delayed in {buckets}: {reason}{nodes}");
        let mut finding = Finding::new(Problem::PurgeDelayed, detail);
        Some(match next {
            Next::Do(remedy) => finding.advise(remedy),
            Next::Resumes(when) => {
                finding.kind = FindingKind::Note;
                finding.advise(format!("it resumes {when}"))
            }
        })
    };
    causes.into_iter().filter_map(finding).collect()
}

/// How a delay ends.
enum Next {
    /// By this step of the operator.
    Do(&'static str),
    /// By itself, at this time.
    Resumes(&'static str),
}

fn explain(cause: Cause) -> (&'static str, Next) {
    use Next::{Do, Resumes};
    match cause {
        Cause::FeatureLevel => ("the feature level is too low", Do("upgrade all nodes")),
        Cause::Unreachable => ("unreachable replicas", Do("restart or replace them")),
        Cause::Recovering => ("recovering replicas", Resumes("when they have recovered")),
        Cause::Rebalancing => ("a rebalance", Resumes("when the rebalance ends")),
        Cause::Unrepaired => (
            "records could not be pulled from some replicas",
            Do("check the logs of all replicas for corruption or a full disk"),
        ),
        Cause::Clock => ("clock skew", Do("synchronise the clocks")),
        Cause::SafeTime => (
            "the clocks jumped, or the whole cluster was stopped",
            Do("check the clocks, then wait or run `annulet cluster trust-clocks`"),
        ),
        Cause::ClosedInFuture => ("ranges are closed in the future", Resumes("at that time")),
        Cause::Settling => (
            "replicas started or returned recently",
            Resumes("within 5 minutes"),
        ),
        Cause::MemberUnreachable => (
            "unreachable nodes that may hold writes",
            Do("restart or remove them"),
        ),
        Cause::Outdated => ("nodes with an older version", Do("upgrade them")),
        Cause::Draining => (
            "former replicas that have not drained",
            Resumes("when they have"),
        ),
        Cause::Hints => (
            "nodes with undelivered hints",
            Do("check that they reach all replicas"),
        ),
        _ => ("a cause that this version does not know", Do("upgrade it")),
    }
}

/// The buckets that still exist, as in "buckets a, b". `None` if there are none.
fn buckets(view: &View, numbers: impl Iterator<Item = u32>) -> Option<String> {
    let names = numbers.filter_map(|number| Some(&view.bucket(number)?.name));
    match Vec::from_iter(BTreeSet::from_iter(names)).as_slice() {
        [] => None,
        [name] => Some(format!("bucket {name}")),
        names => Some(format!("buckets {}", listed(names))),
    }
}
