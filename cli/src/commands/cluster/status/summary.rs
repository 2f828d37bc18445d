//! The status of a large cluster: totals by zone and the nodes with problems, from one request.

use super::findings::Findings;
use super::{addresses, auto_remove, bucket_moves, counted, heading, regions, repair};
use crate::commands::cluster::plan;
use crate::failure::Failure;
use crate::output;
use annulet::Client;
use annulet::admin::{BucketMoveStatus, ClusterSummary, MemberState, Progress, View};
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

pub(super) async fn show(client: &Client, json: bool) -> Result<Findings, Failure> {
    let mut summary = client.summary().await?;
    let view = client.view();
    summary.unreachable.retain(|id| view.member(*id).is_some());
    let progress = Progress::of(&view, &[]);
    let findings = Findings::of(client, &view, &summary, Vec::new()).await?;
    let moves = BucketMoveStatus::all(&view, Some(&summary));
    if json {
        let mut json = to_json(&view, &summary, &progress);
        findings.add_json(&mut json, &view);
        json["bucket_moves"] = bucket_moves::to_json(&moves);
        regions::add_json(&mut json, &view, &summary);
        return output::json(&json).map(|()| findings);
    }
    let nodes = view.members.len();
    let down = summary.unreachable.len();
    let up = format!("{} of {nodes} nodes up", nodes - down);
    output::line(&heading(&view, &up))?;
    output::table(&rows(&zones(&view, &summary)))?;
    let mut lines = lines(&view, &summary, &progress);
    lines.extend(bucket_moves::lines(&moves));
    lines.extend(findings.lines(&view, |_| true));
    lines.push("`annulet cluster status --all` asks and lists every node".into());
    lines.iter().try_for_each(|line| output::line(line))?;
    Ok(findings)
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
    if !progress.is_still() {
        let copies = counted(progress.replicas_left as u64, "partition replica");
        let rate = BinaryBytes(summary.copied_bytes_per_second);
        lines.push(format!("to move: {copies}, {rate}/s"));
    }
    lines.extend(auto_remove::lines(view, &summary.holds));
    lines.extend(plan::unused_now(view));
    lines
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
    use annulet::admin::NodeId;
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

        let rows = rows(&zones(&view, &summary));
        assert_eq!(rows.len(), ZONES_LISTED + 2);
        assert_eq!(rows[ZONES_LISTED][1..4], ["rack-099", "30", "30"]);
        assert_eq!(rows[ZONES_LISTED + 1][1..4], ["(76 more)", "2280", "0"]);
    }
}
