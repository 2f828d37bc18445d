//! `annulet cluster status`: node health and rebalance progress.

pub(super) mod auto_remove;
mod blocked;
pub(crate) mod bucket_moves;
mod dead_keys;
mod features;
mod findings;
pub(crate) mod poll;
pub(crate) mod regions;
mod repair;
mod summary;
mod unavailable;

pub(crate) use annulet_ring::health::wording::{counted, listed};

use crate::commands::membership::short_name;
use crate::failure::{Exit, Failure};
use crate::signals::StopSignals;
use crate::{output, units};
use annulet::admin::{
    BucketMoveStatus, MemberStatus, MoveProgress, NodeHealth, NodeId, Problem, Progress,
    RepairStatus, View,
};
use annulet::{Client, Error};
use clap::Args;
use findings::Findings;
use indicatif::BinaryBytes;
use poll::Poll;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// Refresh the status at this interval (2 seconds by default) until interrupted
    #[arg(
        long,
        value_name = "SECONDS",
        num_args = 0..=1,
        default_missing_value = "2",
        value_parser = units::duration
    )]
    pub(super) watch: Option<Duration>,
    /// Exit with 1 if the cluster is degraded, and with 3 if it has an outage or is unreachable
    #[arg(long, conflicts_with = "watch")]
    check: bool,
    /// Show totals by zone and the nodes with problems, from a single request. Without --json, this
    /// is the default above 50 nodes
    #[arg(long)]
    summary: bool,
    /// Ask and list every node, whatever the size of the cluster
    #[arg(long, conflicts_with = "summary")]
    all: bool,
    #[command(flatten)]
    pub(super) until: super::wait::WaitArgs,
}

/// The longest wait for a newer view, so that silent nodes do not delay the status.
const REFRESH_MAX: Duration = Duration::from_millis(500);
/// The largest cluster whose nodes are all listed for people by default.
const NODES_LISTED: usize = 50;
/// The most nodes in a line of a summary.
const ADDRESSES_LISTED: usize = 10;
/// The most moves that the text output lists.
const MOVES_LISTED: usize = 20;

pub(super) async fn run(client: &Client, args: &StatusArgs, json: bool) -> Result<Exit, Failure> {
    let Some(pause) = args.watch else {
        // The first view may come from the cache, or from a node that is behind.
        let _ = tokio::time::timeout(REFRESH_MAX, client.newest_view()).await;
        return show(client, args, json).await;
    };
    let mut signals = StopSignals::catch()?;
    loop {
        let round = async {
            client.newest_view().await?;
            show(client, args, json).await?;
            tokio::time::sleep(pause).await;
            Ok::<(), Failure>(())
        };
        tokio::select! {
            _ = signals.next() => return Ok(Exit::Done),
            shown = round => shown?,
        }
        if !json {
            output::line("")?;
        }
    }
}

pub(super) async fn show(client: &Client, args: &StatusArgs, json: bool) -> Result<Exit, Failure> {
    let view = client.view();
    let is_large = view.members.len() > NODES_LISTED;
    // Programs rely on the list of members in the JSON output.
    let findings = if args.summary || is_large && !args.all && !json {
        summary::show(client, json).await?
    } else {
        show_all(client, json).await?
    };
    if !args.check {
        return Ok(Exit::Done);
    }
    let (label, exit) = findings.condition();
    if !json {
        output::line(&format!("check: {label}"))?;
    }
    Ok(exit)
}

async fn show_all(client: &Client, json: bool) -> Result<Findings, Failure> {
    let view = client.view();
    let has_moves = !BucketMoveStatus::all(&view, None).is_empty();
    let survey = poll::survey(client, has_moves || view.auto_remove().after_ms.is_some());
    let (poll, features) = (Poll::take(client), client.feature_status());
    let (poll, features, survey) = if view.members.len() <= poll::ASKED_TOGETHER_MAX {
        tokio::join!(poll, features, survey)
    } else {
        (poll.await, features.await, survey.await)
    };
    let poll = poll?;
    let Poll {
        view,
        members,
        repairs,
        summary,
        ..
    } = &poll;
    let progress = Progress::of(view, members);
    // An empty survey has no epoch.
    let bucket_moves = BucketMoveStatus::all(view, Some(&survey).filter(|one| one.epoch > 0));
    let dead_keys = dead_keys::of(view, repairs);
    if json {
        let mut json = to_json(&poll, &progress);
        json["purge_delays"] = repair::delays_json(view, repairs);
        json["space"] = poll.outlook.to_json(view);
        json["dead_keys"] = json!(dead_keys);
        json["features"] = features::to_json(&features);
        json["auto_remove"] = auto_remove::to_json(view, &survey.holds);
        json["bucket_moves"] = bucket_moves::to_json(&bucket_moves);
        poll.findings.add_json(&mut json, view);
        regions::add_json(&mut json, view, summary);
        return output::json(&json).map(|()| poll.findings);
    }
    let states = members.iter().map(|member| member.state);
    output::line(&heading(view, &up_summary(states)))?;
    output::table(&rows(view, members))?;
    let (level, lag) = (features.level, repair::summary(repairs));
    let mut lines = vec![format!("feature level {level}, {lag}")];
    lines.extend(features::holdouts(&features));
    lines.extend(regions::lines(view, summary));
    lines.extend(dead_keys::lines(&dead_keys));
    lines.extend(auto_remove::lines(view, &survey.holds));
    lines.extend(super::plan::unused_now(view));
    lines.extend(bucket_moves::lines(&bucket_moves));
    let down = members.iter().filter(|member| member.state == "down");
    let error = |one: &MemberStatus| {
        Some(format!(
            "{}: {}",
            short_name(view, one.id),
            one.error.as_ref()?
        ))
    };
    lines.extend(down.filter_map(error));
    lines.iter().try_for_each(|line| output::line(line))?;
    moving(view, &progress)?;
    let lines = poll.findings.lines(view, |_| true);
    lines.iter().try_for_each(|line| output::line(line))?;
    Ok(poll.findings)
}

/// The addresses of the first few nodes, and how many more there are of `count` in all.
fn named(view: &View, nodes: &[NodeId], count: u64) -> String {
    let first = nodes.iter().take(ADDRESSES_LISTED);
    let first: Vec<_> = first.map(|id| short_name(view, *id)).collect();
    match count.saturating_sub(first.len() as u64) {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// Nodes as JSON. One that has left has no address.
fn addresses(view: &View, nodes: &[NodeId]) -> Vec<Value> {
    let address = |id: &NodeId| view.member(*id).map(|member| &member.address);
    let node = |id: &NodeId| json!({ "id": id.to_string(), "address": address(id) });
    nodes.iter().map(node).collect()
}

fn to_json(poll: &Poll, progress: &Progress) -> Value {
    let Poll {
        view,
        members,
        repairs,
        ..
    } = poll;
    let reports = members.iter().filter_map(|member| member.report.as_ref());
    let corrupt: BTreeSet<_> = reports.flat_map(|report| &report.damaged).collect();
    let lacking = findings::under_replicated(view);
    let members: Vec<Value> = members
        .iter()
        .map(|member| {
            json!({
                "id": member.id.to_string(),
                "address": member.address,
                "state": member.state,
                "membership": membership(view, member),
                "capacity": member.capacity,
                "zone": member.zone,
                "region": member.region,
                "share": member.share,
                "stored_bytes": member.report.as_ref().map(|report| report.stored_bytes),
                "health": member.health.as_ref().map(health_json),
                "repair": repair::member_json(repairs, member.id),
                "error": member.error,
                "findings": Vec::from_iter(poll.findings.of_node(member.id)),
            })
        })
        .collect();
    json!({
        "cluster": view.cluster,
        "name": view.name,
        "epoch": view.epoch,
        "keepers": view.tip.keepers.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "partitions": view.table.partitions,
        "list_length": view.table.list_length,
        "moves": progress.moves.iter().map(move_json).collect::<Vec<_>>(),
        "progress": {
            "replicas_left": progress.replicas_left,
            "reordered_left": progress.reordered_left,
            "dropped_left": progress.dropped_left,
            "bytes_left": progress.bytes_left,
            "bytes_per_second": progress.bytes_per_second,
            "seconds_left": progress.seconds_left,
        },
        "waits_for": progress.waits_for.keys().map(ToString::to_string).collect::<Vec<_>>(),
        "damaged": corrupt.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "members": members,
        "under_replicated": lacking.iter().map(|(name, _)| name).collect::<Vec<_>>(),
    })
}

fn health_json(health: &NodeHealth) -> Value {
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

/// One partition's move, as JSON.
fn move_json(one: &MoveProgress) -> Value {
    let ids = |ids: &[NodeId]| ids.iter().map(ToString::to_string).collect::<Vec<_>>();
    let replicas = one.owners.iter().map(|replica| {
        json!({
            "id": replica.id.to_string(),
            "is_new": replica.is_new,
            "copied": replica.copied,
            "over": replica.over,
        })
    });
    json!({
        "partition": one.partition,
        "region": one.region,
        "from": ids(&one.from),
        "to": ids(&one.to),
        "copied": one.copied(),
        "owners": replicas.collect::<Vec<_>>(),
    })
}

/// A node's membership state: `active`, `joining`, `leaving` or `lost`.
fn membership(view: &View, member: &MemberStatus) -> &'static str {
    view.member(member.id)
        .map_or("", |member| member.state.as_str())
}

/// Everything that holds up a rebalance or a decommission, in the words of the status.
pub(super) async fn obstacles(
    client: &Client,
    members: &[MemberStatus],
) -> Result<Vec<String>, Error> {
    use Problem::{DecommissionBlocked, MoveBlocked, MovesWaiting, NoRoom, NoVoterMajority};
    let poll = Poll::of(client, members.to_vec(), RepairStatus::default()).await?;
    let obstacles = [
        NoVoterMajority,
        DecommissionBlocked,
        MovesWaiting,
        MoveBlocked,
        NoRoom,
    ];
    Ok(poll
        .findings
        .lines(&poll.view, |problem| obstacles.contains(&problem)))
}

/// The first line of the status.
fn heading(view: &View, up: &str) -> String {
    format!(
        "cluster {} ({}), epoch {}, {} partitions{}, {up}",
        view.name,
        view.cluster,
        view.epoch,
        view.table.partitions,
        match view.table.joint.len() {
            0 => String::new(),
            moving => format!(" ({moving} of them moving)"),
        },
    )
}

fn rows(view: &View, members: &[MemberStatus]) -> Vec<Vec<String>> {
    let heading = [
        "ID", "ADDRESS", "STATE", "SHARE", "DATA", "CAPACITY", "ZONE", "REGION",
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(members.iter().map(|member| {
        let or_dash = |text: &str| if text.is_empty() { "-" } else { text }.to_owned();
        vec![
            member.id.to_string(),
            member.address.clone(),
            match membership(view, member) {
                "" | "active" => member.state.to_owned(),
                other => format!("{}, {other}", member.state),
            },
            format!("{:.1} %", member.share * 100.0),
            match &member.report {
                Some(report) => BinaryBytes(report.stored_bytes).to_string(),
                None => "unknown".to_owned(),
            },
            member.capacity.to_string(),
            or_dash(&member.zone),
            or_dash(&member.region),
        ]
    }));
    rows
}

const MOVE_COLUMNS: [&str; 5] = ["PARTITION", "FROM", "TO", "REPLICAS READY", "COPIED"];

/// Prints the rebalance progress and a table of the moves.
fn moving(view: &View, progress: &Progress) -> Result<(), Failure> {
    if progress.is_still() {
        return Ok(());
    }
    let changes_lists = |one: &MoveProgress| view.switching(one.partition).is_none();
    if progress.moves.is_empty() || progress.moves.iter().any(changes_lists) {
        output::line(&still_to_do(progress))?;
    }
    if progress.moves.is_empty() {
        return Ok(());
    }
    let place = |id: &NodeId| short_name(view, *id);
    let differ = |some: &[NodeId], others: &[NodeId]| {
        let some = some.iter().filter(|id| !others.contains(id));
        match some.map(place).collect::<Vec<_>>() {
            none if none.is_empty() => String::from("-"),
            some => some.join(", "),
        }
    };
    let mut rows = vec![MOVE_COLUMNS.map(str::to_owned).to_vec()];
    rows.extend(progress.moves.iter().take(MOVES_LISTED).map(|one| {
        vec![
            one.partition.to_string(),
            differ(&one.from, &one.to),
            differ(&one.to, &one.from),
            format!("{} of {}", one.over(), one.owners.len()),
            match one.copied() {
                Some(copied) => format!("{:.0} %", copied * 100.0),
                None => String::from("unknown"),
            },
        ]
    }));
    output::table(&rows)?;
    match progress.moves.len().saturating_sub(MOVES_LISTED) {
        0 => Ok(()),
        more => output::line(&format!("and {more} more; --json lists all")),
    }
}

/// One line with the remaining work of the rebalance and its estimated duration.
pub(super) fn still_to_do(progress: &Progress) -> String {
    let mut parts = Vec::new();
    if progress.replicas_left > 0.0 {
        parts.push(format!("{:.1} partition copies", progress.replicas_left));
        if let Some(bytes) = progress.bytes_left {
            parts.push(format!("about {}", BinaryBytes(bytes)));
        }
        if let Some(bytes) = progress.bytes_per_second {
            parts.push(format!("{}/s", BinaryBytes(bytes)));
        }
        parts.push(match progress.seconds_left {
            Some(seconds) => {
                let left = units::format_duration(Duration::from_secs(seconds));
                format!("about {left} left")
            }
            None => String::from("time left unknown"),
        });
    }
    if progress.reordered_left > 0 {
        let lists = counted(progress.reordered_left, "partition");
        parts.push(format!("the order of replicas in {lists}"));
    }
    if progress.dropped_left > 0 {
        let dropped = progress.dropped_left;
        parts.push(format!("{dropped} partition copies to drop"));
    }
    if parts.is_empty() {
        parts.push(String::from(
            "nothing more, unless the final comparison finds differences",
        ));
    }
    format!("to move: {}", parts.join(", "))
}

/// The number of nodes that are up, and of those that refuse writes because their disk is full.
fn up_summary<'a>(states: impl Iterator<Item = &'a str> + Clone) -> String {
    let all = states.clone().count();
    let count = |state: &str| states.clone().filter(|each| *each == state).count();
    let up = format!("{} of {all} nodes up", count("up"));
    match count("full") {
        0 => up,
        full => format!("{up}, {full} with a full disk"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::guide::expect_shown;
    use super::*;
    use annulet_protocol::ids::ClusterId;
    use annulet_protocol::placement::Joint;
    use annulet_server::cluster_file::{ClusterFile, MemberEntry};

    pub(super) fn three_nodes() -> View {
        let member = |id| MemberEntry {
            id: NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: String::new(),
        };
        let members = (1..=3).map(member).collect();
        let file = ClusterFile::new(ClusterId([1; 16]), "test", members);
        file.view().unwrap()
    }

    #[test]
    fn node_with_a_full_disk_is_counted_separately() {
        let check = |states: &[&str], expected: &str| {
            assert_eq!(up_summary(states.iter().copied()), expected);
        };
        check(&["up", "up", "up"], "3 of 3 nodes up");
        check(
            &["up", "full", "down"],
            "1 of 3 nodes up, 1 with a full disk",
        );
        check(&["stopping"], "0 of 1 nodes up");
    }

    #[test]
    fn status_output_matches_the_guide() {
        let member = |(id, region): (u64, &str)| MemberEntry {
            id: NodeId(id),
            address: format!("kv-{id}.example.net:7400"),
            capacity: 1,
            zone: String::new(),
            region: region.into(),
        };
        let members = (1..).zip(["eu", "eu", "eu", "us"]).map(member).collect();
        let cluster = "a8b32cd2dadec94f1498e15ad6e03aee".parse().unwrap();
        let file = ClusterFile::new(cluster, "annulet", members);
        let mut view = file.view().unwrap();
        view.epoch = 63;
        let joint = |partition| Joint {
            partition,
            region: "eu".into(),
            next: Vec::new(),
        };
        view.table.joint = (0..16).map(joint).collect();
        expect_shown(&heading(&view, &up_summary(["up"; 4].into_iter())));
        expect_shown(&findings::under_replicated(&view)[0].1.to_string());
        expect_shown(&rows(&view, &[])[0].join("  "));
        expect_shown(&MOVE_COLUMNS.join("  "));

        let mib = |hundredths: u64| Some(hundredths * (1 << 20) / 100);
        let mut progress = Progress::default();
        progress.replicas_left = 122.4;
        progress.bytes_left = mib(6_547);
        progress.bytes_per_second = mib(844);
        progress.seconds_left = Some(8);
        expect_shown(&still_to_do(&progress));
    }
}
