//! `annulet cluster status`: node health and rebalance progress.

pub(super) mod auto_remove;
mod blocked;
pub(crate) mod bucket_moves;
mod dead_keys;
mod features;
mod health;
pub(crate) mod problems;
pub(crate) mod regions;
pub(crate) mod remedies;
mod repair;
mod summary;
mod unavailable;

use crate::commands::membership::{is_replaced, name, short_name};
use crate::commands::space::Outlook;
use crate::failure::{Exit, Failure};
use crate::signals::StopSignals;
use crate::{output, units};
use annulet::admin::{FeatureStatus, RepairStatus};
use annulet::admin::{Member, MemberState, MemberStatus, MoveProgress, NodeId, Progress, View};
use annulet::{BucketPolicy, Client, Error};
use annulet_protocol::regions::includes;
use blocked::Blocked;
use clap::Args;
use indicatif::BinaryBytes;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;
use unavailable::Unavailable;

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
/// The most names in a list within a sentence.
const NAMES_LISTED: usize = 3;
/// Up to this many nodes get all questions at once, each over a connection of its own. Larger
/// clusters get them in turn, to stay within the usual limit on open files.
const ASKED_TOGETHER_MAX: usize = 170;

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
    let condition = if args.summary || is_large && !args.all && !json {
        summary::show(client, json).await?
    } else {
        show_all(client, json).await?
    };
    if !args.check {
        return Ok(Exit::Done);
    }
    let (label, exit) = match condition {
        Condition {
            has_outage: true, ..
        } => ("outage", Exit::Failed),
        Condition {
            is_degraded: true, ..
        } => ("degraded", Exit::NotFound),
        Condition { .. } => ("healthy", Exit::Done),
    };
    if !json {
        output::line(&format!("check: {label}"))?;
    }
    Ok(exit)
}

/// The result of `--check`, in the dashboard's terms.
struct Condition {
    has_outage: bool,
    is_degraded: bool,
}

async fn show_all(client: &Client, json: bool) -> Result<Condition, Failure> {
    let ((members, repairs, features), holds) =
        tokio::join!(ask(client), auto_remove::holds(client));
    let view = client.view();
    let progress = Progress::of(&view, &members);
    let lacking = under_replicated(&view);
    let silent = problems::down_ids(&members);
    let unknown = problems::unknown(client, &members, &repairs);
    let unavailable = Unavailable::of(&view, &silent);
    let blocked = Blocked::of(client, &view, &silent).await?;
    let is_unwell = |node: &MemberStatus| node.state != UP || !problems::of_node(node).is_empty();
    let condition = Condition {
        has_outage: !unavailable.is_empty() || blocked.is_some(),
        is_degraded: members.iter().any(is_unwell)
            || unknown.is_some() && !client.is_scoped()
            || !problems::warnings(&view, &members, &repairs, &progress).is_empty(),
    };
    let reported = regions::summary_of(&members);
    let bucket_moves = bucket_moves::ask(client, &view).await;
    let dead_keys = dead_keys::of(&view, &repairs);
    let outlook = Outlook::of(&view, &members);
    if json {
        let mut json = to_json(&view, &members, &repairs, &progress, &lacking);
        json["unavailable"] = unavailable.to_json(&view);
        json["held_up"] = json!(blocked.as_ref().map(Blocked::to_json));
        json["purge_delays"] = repair::delays_json(&view, &repairs);
        json["space"] = outlook.to_json(&view);
        json["dead_keys"] = json!(dead_keys);
        json["features"] = features::to_json(&features);
        json["auto_remove"] = auto_remove::to_json(&view, &holds);
        json["bucket_moves"] = bucket_moves::to_json(&bucket_moves);
        regions::add_json(&mut json, &view, &reported);
        return output::json(&json).map(|()| condition);
    }
    let level = features.level;
    let lag = repair::summary(&repairs);
    let mut notes = vec![format!("feature level {level}, {lag}")];
    notes.extend(regions::lines(&view, &reported));
    notes.extend(problems::down(&view, &silent));
    notes.extend(unknown);
    notes.extend(features::holdouts(&features));
    notes.extend(repair::problems(&view, &repairs));
    notes.extend(problems::broken_links(&view, &members));
    notes.extend(outlook.lines(&view));
    notes.extend(dead_keys::lines(&dead_keys));
    notes.extend(auto_remove::lines(&view, &holds));
    notes.extend(super::plan::unused_now(&view));
    notes.extend(bucket_moves::lines(&bucket_moves));
    text(&view, &members, &notes, &progress, &lacking)?;
    unavailable.show(&view)?;
    blocked.iter().try_for_each(|one| one.show(&view))?;
    Ok(condition)
}

/// Asks the nodes. A silent node delays questions that are asked together only once.
async fn ask(client: &Client) -> (Vec<MemberStatus>, RepairStatus, FeatureStatus) {
    let members = client.members();
    let repairs = client.repair_status();
    let features = client.feature_status();
    if client.view().members.len() <= ASKED_TOGETHER_MAX {
        return tokio::join!(members, repairs, features);
    }
    (members.await, repairs.await, features.await)
}

/// A bucket with more replicas than its smallest region has nodes.
struct Lacking<'a> {
    bucket: &'a BucketPolicy,
    region: &'a str,
    servers: usize,
}

fn under_replicated(view: &View) -> Vec<Lacking<'_>> {
    // A lost node holds no data, although it stays a member until its replicas are rebuilt.
    let members = || view.members.iter().filter(|m| m.state != MemberState::Lost);
    let servers = |region: &str| members().filter(|m| m.region == region).count();
    let regions = view.table.regions.iter().map(|table| table.region.as_str());
    let sizes: Vec<_> = regions.map(|region| (servers(region), region)).collect();
    let lacking = view.buckets.iter().filter_map(|bucket| {
        let homes = view.bucket_regions(bucket.number);
        let sizes = sizes.iter().filter(|(_, region)| includes(homes, region));
        let &(servers, region) = sizes.min()?;
        (usize::from(bucket.replicas) > servers).then_some(Lacking {
            bucket,
            region,
            servers,
        })
    });
    lacking.collect()
}

impl Lacking<'_> {
    fn text(&self) -> String {
        let BucketPolicy { name, replicas, .. } = self.bucket;
        let place = match self.region {
            "" => String::from("the cluster"),
            region => format!("region {region}"),
        };
        let servers = counted(self.servers as u64, "node");
        format!(
            "under-replicated: bucket {name} asks for {replicas} replicas, {place} has {servers}; \
             add nodes, or keep fewer replicas with `annulet bucket move`"
        )
    }
}

/// A count and its noun, as in "1 node" or "2 nodes".
pub(crate) fn counted(count: u64, what: &str) -> String {
    match count {
        1 => format!("1 {what}"),
        _ => format!("{count} {what}s"),
    }
}

/// The first few names, and how many more there are.
pub(in crate::commands) fn listed(names: &[impl Display]) -> String {
    let first = names.iter().take(NAMES_LISTED).map(ToString::to_string);
    let first = first.collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMES_LISTED) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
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

fn to_json(
    view: &View,
    members: &[MemberStatus],
    repairs: &RepairStatus,
    progress: &Progress,
    lacking: &[Lacking<'_>],
) -> Value {
    let corrupt = corrupt(members);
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
                "health": member.health.as_ref().map(health::to_json),
                "repair": repair::member_json(repairs, member.id),
                "error": member.error,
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
        "under_replicated": lacking.iter().map(|one| &one.bucket.name).collect::<Vec<_>>(),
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

/// Prints the status. `notes` are lines that follow the table of nodes.
fn text(
    view: &View,
    members: &[MemberStatus],
    notes: &[String],
    progress: &Progress,
    lacking: &[Lacking<'_>],
) -> Result<(), Failure> {
    let states = members.iter().map(|member| member.state);
    output::line(&heading(view, &up_summary(states)))?;
    for one in lacking {
        output::line(&one.text())?;
    }
    output::table(&rows(view, members))?;
    notes.iter().try_for_each(|line| output::line(line))?;
    for member in members {
        for problem in problems::of_node(member) {
            output::line(&format!("{}: {problem}", short_name(view, member.id)))?;
        }
    }
    moving(view, progress)?;
    let lines = awaited_nodes(view, members, progress);
    lines.iter().try_for_each(|line| output::line(line))
}

/// One line for each node that a move or a decommission waits for.
fn awaited_nodes(view: &View, members: &[MemberStatus], progress: &Progress) -> Vec<String> {
    let mut lines = waits_for(view, progress);
    let corrupt = corrupt(members).into_iter();
    lines.extend(corrupt.filter_map(|id| view.member(id)).map(unreadable));
    let down = members.iter().filter(|one| one.state == "down");
    let emptied = down.filter(|one| membership(view, one) == "leaving" && one.share == 0.0);
    lines.extend(emptied.map(|one| pending_handoff(view, one.id)));
    lines
}

/// Everything that holds up a rebalance or a decommission, in the words of the status.
pub(super) async fn obstacles(
    client: &Client,
    view: &View,
    members: &[MemberStatus],
    progress: &Progress,
) -> Result<Vec<String>, Error> {
    let down = members.iter().filter(|member| member.state == "down");
    let down: Vec<_> = down.map(|member| member.id).collect();
    let mut lines = awaited_nodes(view, members, progress);
    lines.extend(Outlook::of(view, members).obstacles(view));
    lines.extend(Unavailable::of(view, &down).voters_line(view));
    let blocked = Blocked::of(client, view, &down).await?;
    lines.extend(
        blocked
            .iter()
            .flat_map(|one| one.lines(view.table.partitions)),
    );
    Ok(lines)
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

/// One line for each unreachable node that moves are waiting for.
pub(crate) fn waits_for(view: &View, progress: &Progress) -> Vec<String> {
    let nodes = progress.waits_for.iter();
    nodes
        .map(|(id, moves)| waiting(view, *id, *moves))
        .collect()
}

/// Advice on such a node. If only this client cannot reach it, the moves still proceed.
fn waiting(view: &View, id: NodeId, moves: usize) -> String {
    let moves = match moves {
        1 => String::from("1 move needs"),
        more => format!("{more} moves need"),
    };
    let remedy = if is_replaced(view, id) {
        "its address is taken, so if it is not decommissioned shortly"
    } else {
        "if the other nodes cannot reach it either, restart it; if it is permanently lost"
    };
    format!(
        "{moves} {}, which is unreachable from this client: {remedy}, run `annulet node leave \
         {id}`",
        name(view, id)
    )
}

/// The nodes whose corrupt data blocks a move.
fn corrupt(members: &[MemberStatus]) -> BTreeSet<NodeId> {
    let reports = members.iter().filter_map(|member| member.report.as_ref());
    let corrupt = reports.flat_map(|report| &report.damaged);
    corrupt.copied().collect()
}

/// Advice on a node whose corrupt data blocks a move.
fn unreadable(member: &Member) -> String {
    let Member { id, address, .. } = member;
    let to_do = if member.state.is_to_go() {
        "stop it once nothing else is moving; the status then shows what would be lost and how \
             to continue"
            .into()
    } else {
        format!("decommission it with `annulet node leave {id}`")
    };
    format!(
        "CORRUPT: node {id} ({address}) has corrupt data that blocks a move. Check its disk. If \
         the move is still blocked in an hour, {to_do}"
    )
}

/// Explains why an unreachable node without partitions is still a member.
fn pending_handoff(view: &View, id: NodeId) -> String {
    let remedy = if is_replaced(view, id) {
        "; it is removed"
    } else {
        ", but is unreachable from this client: restart it now, because it may still have data to \
         hand off; it is removed anyway"
    };
    format!(
        "{} is being decommissioned and holds no partitions{remedy} after ten minutes at most",
        name(view, id)
    )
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
    let up = format!("{} of {all} nodes up", count(UP));
    match count(FULL) {
        0 => up,
        full => format!("{up}, {full} with a full disk"),
    }
}

const UP: &str = "up";
const FULL: &str = "full";

#[cfg(test)]
mod tests {
    use super::super::guide::expect_shown;
    use super::*;
    use annulet_protocol::ids::ClusterId;
    use annulet_protocol::placement::Joint;
    use annulet_server::cluster_file::{ClusterFile, MemberEntry};

    fn three_nodes() -> View {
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
    fn replaced_node_is_named_with_its_replacement_and_never_gets_a_restart() {
        let mut view = three_nodes();
        let [_, old, new] = [1, 2, 3].map(NodeId);
        view.members[2].address = "kv-2:7400".into();
        let advice = |view: &View| {
            let voters = Unavailable::of(view, &[NodeId(1), old]).voters_line(view);
            let voters = voters.unwrap().replace("Restart them: kv-1:7400.", "");
            [waiting(view, old, 1), pending_handoff(view, old), voters]
        };
        for (state, relation) in [
            (MemberState::Active, "shared with"),
            (MemberState::Leaving, "replaced by"),
        ] {
            view.members[1].state = state;
            for line in advice(&view) {
                let name = format!("node {old} (kv-2:7400, {relation} node {new})");
                assert!(line.contains(&name), "{line}");
                assert!(!line.to_lowercase().contains("restart"), "{line}");
            }
        }
        assert_eq!(short_name(&view, new), format!("node {new} (kv-2:7400)"));
        assert_eq!(crate::commands::membership::peers_advice(&view, old), None);
    }

    #[test]
    fn lost_node_does_not_count_toward_the_replication_factor() {
        let mut view = three_nodes();
        assert!(under_replicated(&view).is_empty());
        view.members[2].state = MemberState::Lost;
        let said = under_replicated(&view)[0].text();
        assert!(
            said.contains("asks for 3 replicas, the cluster has 2 nodes; add nodes"),
            "{said}"
        );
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
    fn advice_for_a_corrupt_node_depends_on_its_membership_state() {
        let said = |state| {
            unreadable(&Member {
                id: NodeId(3),
                address: "kv-3:7400".into(),
                capacity: 1,
                zone: String::new(),
                region: String::new(),
                state,
            })
        };
        let leave = "`annulet node leave 0000000000000003`";
        assert!(said(MemberState::Active).ends_with(leave));
        let leaves = said(MemberState::Leaving);
        assert!(
            leaves.contains("stop it once nothing else is moving"),
            "{leaves}"
        );
    }

    #[test]
    fn waiting_moves_are_reported_with_count_node_and_advice() {
        let advice = "node 0000000000000003 (kv-3:7400), which is unreachable from this client: \
                      if the other nodes cannot reach it either, restart it; if it is permanently \
                      lost, run `annulet node leave 0000000000000003`";
        for (moves, need) in [(1, "1 move needs"), (12, "12 moves need")] {
            let said = waiting(&three_nodes(), NodeId(3), moves);
            assert_eq!(said, format!("{need} {advice}"));
        }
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
        expect_shown(&under_replicated(&view)[0].text());
        expect_shown(&rows(&view, &[])[0].join("  "));
        expect_shown(&MOVE_COLUMNS.join("  "));
        expect_shown(&waiting(&three_nodes(), NodeId(3), 12));
        expect_shown(&unreadable(&view.members[2]));
        expect_shown(&pending_handoff(&three_nodes(), NodeId(3)));

        let mib = |hundredths: u64| Some(hundredths * (1 << 20) / 100);
        let mut progress = Progress::default();
        progress.replicas_left = 122.4;
        progress.bytes_left = mib(6_547);
        progress.bytes_per_second = mib(844);
        progress.seconds_left = Some(8);
        expect_shown(&still_to_do(&progress));
    }
}
