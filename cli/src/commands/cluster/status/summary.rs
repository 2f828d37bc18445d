//! The status of a large cluster: totals by zone and the nodes with problems, from one request.

use super::blocked::Blocked;
use super::bucket_moves;
use super::remedies::{advised, described};
use super::unavailable::Unavailable;
use super::{
    Condition, Lacking, addresses, auto_remove, counted, heading, named, problems, regions, repair,
    under_replicated,
};
use crate::commands::cluster::plan;
use crate::failure::Failure;
use crate::output;
use annulet::Client;
use annulet::admin::{
    BucketMoveStatus, ClusterSummary, MemberState, NodeId, Problem, Progress, View,
};
use indicatif::BinaryBytes;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The most zones that are listed for people. Those with the most unreachable nodes are chosen.
const ZONES_LISTED: usize = 24;

#[derive(Clone, Copy, Debug, Default)]
struct Zone {
    nodes: usize,
    down: usize,
    joining: usize,
    leaving: usize,
    stored_bytes: u64,
    spare_bytes: u64,
}

/// By region and name.
type Zones<'a> = BTreeMap<(&'a str, &'a str), Zone>;

pub(super) async fn show(client: &Client, json: bool) -> Result<Condition, Failure> {
    let mut summary = client.summary().await?;
    let view = client.view();
    summary.unreachable.retain(|id| view.member(*id).is_some());
    let progress = Progress::of(&view, &[]);
    let unavailable = Unavailable::of(&view, &summary.unreachable);
    let blocked = Blocked::of(client, &view, &summary.unreachable).await?;
    let condition = Condition {
        has_outage: !unavailable.is_empty() || blocked.is_some(),
        is_degraded: !summary.unreachable.is_empty()
            || !summary.problems.is_empty()
            || !cut_off(&summary).is_empty()
            || !under_replicated(&view).is_empty(),
    };
    let moves = BucketMoveStatus::all(&view, Some(&summary));
    if json {
        let mut json = to_json(&view, &summary, &progress);
        json["unavailable"] = unavailable.to_json(&view);
        json["held_up"] = json!(blocked.as_ref().map(Blocked::to_json));
        json["bucket_moves"] = bucket_moves::to_json(&moves);
        regions::add_json(&mut json, &view, &summary);
        return output::json(&json).map(|()| condition);
    }
    let nodes = view.members.len();
    let down = summary.unreachable.len();
    let up = format!("{} of {nodes} nodes up", nodes - down);
    output::line(&heading(&view, &up))?;
    output::table(&rows(&zones(&view, &summary)))?;
    let mut lines = lines(&view, &summary, &progress);
    lines.extend(bucket_moves::lines(&moves));
    lines.iter().try_for_each(|line| output::line(line))?;
    unavailable.show(&view)?;
    blocked.iter().try_for_each(|one| one.show(&view))?;
    Ok(condition)
}

fn zones<'a>(view: &'a View, summary: &'a ClusterSummary) -> Zones<'a> {
    let mut zones = Zones::new();
    for member in &view.members {
        let zone = zones.entry((&member.region, &member.zone)).or_default();
        zone.nodes += 1;
        zone.down += usize::from(summary.is_unreachable(member.id));
        zone.joining += usize::from(member.state == MemberState::Joining);
        zone.leaving += usize::from(member.state.is_to_go());
    }
    for totals in &summary.zones {
        if let Some(zone) = zones.get_mut(&(&*totals.region, &*totals.zone)) {
            zone.stored_bytes = totals.stored_bytes;
            zone.spare_bytes = totals.spare_bytes;
        }
    }
    zones
}

fn rows(zones: &Zones<'_>) -> Vec<Vec<String>> {
    let heading = [
        "REGION", "ZONE", "NODES", "DOWN", "JOINING", "LEAVING", "DATA", "SPARE",
    ];
    let mut listed: Vec<_> = zones.iter().collect();
    listed.sort_by_key(|(_, zone)| Reverse(zone.down));
    let rest = listed.split_off(listed.len().min(ZONES_LISTED));
    listed.sort_by_key(|(name, _)| *name);
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(
        listed
            .iter()
            .map(|((region, name), zone)| row(region, name, zone)),
    );
    if !rest.is_empty() {
        let sum = rest.iter().fold(Zone::default(), |sum, (_, zone)| Zone {
            nodes: sum.nodes + zone.nodes,
            down: sum.down + zone.down,
            joining: sum.joining + zone.joining,
            leaving: sum.leaving + zone.leaving,
            stored_bytes: sum.stored_bytes.saturating_add(zone.stored_bytes),
            spare_bytes: sum.spare_bytes.saturating_add(zone.spare_bytes),
        });
        rows.push(row("", &format!("({} more)", rest.len()), &sum));
    }
    rows
}

fn row(region: &str, name: &str, zone: &Zone) -> Vec<String> {
    let names = [region, name].map(|text| if text.is_empty() { "-" } else { text }.to_owned());
    let counts = [zone.nodes, zone.down, zone.joining, zone.leaving].map(|n| n.to_string());
    let sizes = [zone.stored_bytes, zone.spare_bytes].map(|n| BinaryBytes(n).to_string());
    [&names[..], &counts, &sizes].concat()
}

fn lines(view: &View, summary: &ClusterSummary, progress: &Progress) -> Vec<String> {
    let level = view.feature_level();
    let lag = repair::duration(summary.repair_lag_ms);
    let mut lines = vec![format!("feature level {level}, repair lag at most {lag}")];
    lines.extend(regions::lines(view, summary));
    lines.extend(under_replicated(view).iter().map(Lacking::text));
    lines.extend(problems::down(view, &summary.unreachable));
    lines.extend(summary.problems.iter().map(|group| {
        let nodes = named(view, &group.nodes, group.count);
        advised(group.kind, &format!("{}: {nodes}", described(group.kind).0))
    }));
    let cut_off = cut_off(summary);
    if !cut_off.is_empty() {
        let nodes = named(view, &cut_off, cut_off.len() as u64);
        let text = format!("up, but out of contact with a neighbor: {nodes}");
        lines.push(advised(Problem::PeerUnreachable, &text));
    }
    if !progress.is_still() {
        let copies = counted(progress.replicas_left as u64, "partition replica");
        let rate = BinaryBytes(summary.copied_bytes_per_second);
        lines.push(format!("to move: {copies}, {rate}/s"));
    }
    lines.extend(auto_remove::lines(view, &summary.holds));
    lines.extend(plan::unused_now(view));
    lines.push("`annulet cluster status --all` asks and lists every node".into());
    lines
}

/// The nodes that have answered the survey, although a neighbor misses their heartbeats.
fn cut_off(summary: &ClusterSummary) -> Vec<NodeId> {
    let mut nodes: Vec<_> = summary.silences.iter().map(|one| one.node).collect();
    nodes.dedup();
    nodes.retain(|node| !summary.is_unreachable(*node));
    nodes
}

fn to_json(view: &View, summary: &ClusterSummary, progress: &Progress) -> Value {
    let zones = zones(view, summary).into_iter();
    let zones = zones.map(|((region, name), zone)| {
        json!({
            "region": region,
            "zone": name,
            "nodes": zone.nodes,
            "down": zone.down,
            "joining": zone.joining,
            "leaving": zone.leaving,
            "stored_bytes": zone.stored_bytes,
            "spare_bytes": zone.spare_bytes,
        })
    });
    let problems = summary.problems.iter().map(|group| {
        let nodes = addresses(view, &group.nodes);
        json!({ "kind": group.kind.as_str(), "count": group.count, "nodes": nodes })
    });
    json!({
        "cluster": view.cluster,
        "name": view.name,
        "epoch": view.epoch,
        "partitions": view.table.partitions,
        "feature_level": view.feature_level(),
        "nodes": view.members.len(),
        "zones": zones.collect::<Vec<_>>(),
        "down": addresses(view, &summary.unreachable),
        "problems": problems.collect::<Vec<_>>(),
        "repair_lag_ms": summary.repair_lag_ms,
        "progress": {
            "replicas_left": progress.replicas_left,
            "bytes_per_second": summary.copied_bytes_per_second,
        },
        "auto_remove": auto_remove::to_json(view, &summary.holds),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet::admin::NodeGroup;
    use annulet_protocol::ids::ClusterId;
    use annulet_server::cluster_file::{ClusterFile, MemberEntry};

    #[test]
    fn the_summary_of_thousands_of_nodes_fits_on_a_screen() {
        let member = |id| MemberEntry {
            id: NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: format!("rack-{:03}", id % 100),
            region: String::new(),
        };
        let members = (1..=3_000).map(member).collect();
        let view = ClusterFile::new(ClusterId([1; 16]), "test", members).view();
        let view = view.unwrap();
        let mut summary = ClusterSummary::default();
        summary.unreachable = (99..3_000).step_by(100).map(NodeId).collect();
        summary.problems = NodeGroup::all((1..=500).map(|id| (NodeId(id), Problem::DiskFull)));

        let rows = rows(&zones(&view, &summary));
        assert_eq!(rows.len(), ZONES_LISTED + 2);
        assert_eq!(rows[ZONES_LISTED][1..4], ["rack-099", "30", "30"]);
        assert_eq!(rows[ZONES_LISTED + 1][1..4], ["(76 more)", "2280", "0"]);
        let lines = lines(&view, &summary, &Progress::default());
        assert_eq!(lines.len(), 4, "{lines:#?}");
        assert!(lines[1].starts_with("30 nodes are down or unreachable: kv-99:7400, kv-199:"));
        let full = "kv-10:7400 and 490 more; enlarge the disk, add a node, or delete keys";
        assert!(lines[2].ends_with(full), "{lines:#?}");
    }
}
