//! The one list of findings that the status, its summary, `--check` and the dashboard show: those
//! that the nodes report, and those that need a view of the whole cluster.

#[cfg(test)]
mod tests;

use super::blocked::Blocked;
use super::unavailable::Unavailable;
use super::{addresses, counted, named};
use crate::commands::membership::{is_replaced, name};
use crate::failure::Exit;
use annulet::admin::{
    ClusterSummary, Finding, FindingKind, MemberState, NodeGroup, NodeId, Problem, View,
};
use annulet::{BucketPolicy, Client, Error};
use annulet_protocol::regions::includes;
use annulet_ring::health::broken_link;
use annulet_ring::rebalance::reconcile;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(crate) struct Findings {
    /// The findings that are about no particular node.
    general: Vec<Finding>,
    /// The others, with their nodes.
    grouped: Vec<NodeGroup<Finding>>,
    /// Those of them that the summary did not have yet, for each node.
    by_node: Vec<(NodeId, Finding)>,
    unavailable: Value,
    held_up: Option<Value>,
}

impl Findings {
    /// Takes the findings in `summary` and in `by_node`, and adds what follows from the nodes and
    /// links that are down.
    pub(super) async fn of(
        client: &Client,
        view: &View,
        summary: &ClusterSummary,
        by_node: Vec<(NodeId, Finding)>,
    ) -> Result<Self, Error> {
        let blocked = Blocked::of(client, view, &summary.unreachable).await?;
        Ok(Self::new(view, summary.clone(), by_node, blocked.as_ref()))
    }

    fn new(
        view: &View,
        mut summary: ClusterSummary,
        mut by_node: Vec<(NodeId, Finding)>,
        blocked: Option<&Blocked>,
    ) -> Self {
        let down = &summary.unreachable;
        let unavailable = Unavailable::of(view, down);
        let mut general = unavailable.findings(view);
        general.extend(blocked.map(|one| one.finding(view.table.partitions)));
        general.extend(under_replicated(view).into_iter().map(|(_, one)| one));
        general.extend(awaited_nodes(view, down));
        by_node.extend(down.iter().map(|id| (*id, down_node(view, *id))));
        by_node.extend(broken_links(view, &summary));
        by_node.sort();
        by_node.dedup();
        summary.add_findings(&by_node);
        Self {
            general,
            grouped: summary.all_findings(),
            by_node,
            unavailable: unavailable.to_json(view),
            held_up: blocked.map(Blocked::to_json),
        }
    }

    /// Each finding with the first of its nodes and their number, the most serious first.
    fn all(&self) -> Vec<(&Finding, &[NodeId], u64)> {
        let general = self.general.iter().map(|finding| (finding, &[][..], 0));
        let grouped = self.grouped.iter();
        let grouped = grouped.map(|group| (&group.kind, &group.nodes[..], group.count));
        let mut all: Vec<_> = general.chain(grouped).collect();
        all.sort_by_key(|(finding, ..)| (finding.kind, finding.problem != Problem::Down));
        all
    }

    /// The findings of one node, unless they came from a summary.
    pub(crate) fn of_node(&self, id: NodeId) -> impl Iterator<Item = &Finding> {
        let from = self.by_node.partition_point(|(node, _)| *node < id);
        let own = self.by_node[from..]
            .iter()
            .take_while(move |(node, _)| *node == id);
        own.map(|(_, finding)| finding)
    }

    /// The cluster's condition, and the exit code of `--check`.
    pub(super) fn condition(&self) -> (&'static str, Exit) {
        match self.all().first().map(|(finding, ..)| finding.kind) {
            None | Some(FindingKind::Note) => ("healthy", Exit::Done),
            Some(FindingKind::Outage) => ("outage", Exit::Failed),
            Some(_) => ("degraded", Exit::NotFound),
        }
    }

    /// The text of each finding of the wanted problems.
    pub(crate) fn lines(&self, view: &View, is_wanted: impl Fn(Problem) -> bool) -> Vec<String> {
        let wanted = self
            .all()
            .into_iter()
            .filter(|(one, ..)| is_wanted(one.problem));
        wanted.map(|one| line(view, one)).collect()
    }

    /// Adds the fields `condition`, `findings`, `unavailable` and `held_up` to a status.
    pub(crate) fn add_json(&self, status: &mut Value, view: &View) {
        let findings = self.all().into_iter().map(|one @ (finding, nodes, count)| {
            let mut json = json!(finding);
            json["nodes"] = addresses(view, nodes).into();
            json["count"] = count.into();
            json["text"] = line(view, one).into();
            json
        });
        status["findings"] = findings.collect();
        status["condition"] = self.condition().0.into();
        status["unavailable"] = self.unavailable.clone();
        status["held_up"] = json!(self.held_up);
    }
}

fn line(view: &View, (finding, nodes, count): (&Finding, &[NodeId], u64)) -> String {
    let note = if finding.kind == FindingKind::Note {
        "note: "
    } else {
        ""
    };
    match count {
        0 => format!("{note}{finding}"),
        _ => format!("{note}{}: {finding}", named(view, nodes, count)),
    }
}

fn down_node(view: &View, id: NodeId) -> Finding {
    let stays = view.member(id).is_some_and(|own| !own.state.is_to_go());
    if stays && !is_replaced(view, id) {
        return Problem::Down.into();
    }
    Finding::from(Problem::Down).advise(
        "a node that is replaced or decommissioned is removed once its data has been rebuilt: \
         follow that with `annulet cluster status --wait`",
    )
}

/// The links between running nodes that fail in both directions. A node cannot tell those from a
/// peer that is down, so it reports only the others.
fn broken_links(view: &View, summary: &ClusterSummary) -> Vec<(NodeId, Finding)> {
    let groups = summary.problems.iter();
    let groups = groups.filter(|group| group.kind == Problem::PeerUnreachable);
    let reported: BTreeSet<_> = groups.flat_map(|group| &group.nodes).collect();
    let is_up = |id| view.member(id).is_some() && !summary.is_unreachable(id);
    let links = summary.silences.iter();
    let links = links.filter(|link| is_up(link.node) && !reported.contains(&link.by));
    links
        .map(|link| (link.by, broken_link(view, link.node)))
        .collect()
}

/// The buckets with more replicas than their smallest region has nodes.
pub(super) fn under_replicated(view: &View) -> Vec<(&str, Finding)> {
    // A lost node holds no data, although it stays a member until its replicas are rebuilt.
    let members = || view.members.iter().filter(|m| m.state != MemberState::Lost);
    let size = |region: &str| members().filter(|m| m.region == region).count() as u64;
    let regions = view.table.regions.iter().map(|table| table.region.as_str());
    let sizes: Vec<_> = regions.map(|region| (size(region), region)).collect();
    let lacking = view.buckets.iter().filter_map(|bucket| {
        let BucketPolicy { name, replicas, .. } = bucket;
        let homes = view.bucket_regions(bucket.number);
        let sizes = sizes.iter().filter(|(_, region)| includes(homes, region));
        let (nodes, place) = match sizes
            .min()
            .filter(|(nodes, _)| *nodes < (*replicas).into())?
        {
            (nodes, "") => (counted(*nodes, "node"), "the cluster".into()),
            (nodes, region) => (counted(*nodes, "node"), format!("region {region}")),
        };
        let detail = format!(
            "under-replicated: bucket {name} asks for {replicas} replicas, {place} has {nodes}"
        );
        Some((
            name.as_str(),
            Finding::new(Problem::UnderReplicated, detail),
        ))
    });
    lacking.collect()
}

/// One finding for each node that is down, and that moves or its decommission wait for.
fn awaited_nodes(view: &View, down: &[NodeId]) -> Vec<Finding> {
    if down.is_empty() {
        return Vec::new();
    }
    let needed = reconcile::waiting(view, down).unwrap_or_default();
    let needed = needed
        .into_iter()
        .map(|(id, moves)| needed_node(view, id, moves));
    let is_emptied = |(at, member): &(usize, &annulet::admin::Member)| {
        let lists = |partition| {
            view.table
                .regions
                .iter()
                .flat_map(move |table| table.list(partition))
        };
        member.state == MemberState::Leaving
            && down.contains(&member.id)
            && (0..view.table.partitions)
                .flat_map(lists)
                .all(|holder| holder != *at)
    };
    let emptied = view.members.iter().enumerate().filter(is_emptied);
    needed
        .chain(emptied.map(|(_, member)| emptied_node(view, member.id)))
        .collect()
}

/// If only this client cannot reach the node, the moves still proceed.
fn needed_node(view: &View, id: NodeId, moves: usize) -> Finding {
    let verb = if moves == 1 { "needs" } else { "need" };
    let (moves, node) = (counted(moves as u64, "move"), name(view, id));
    let first = if is_replaced(view, id) {
        "its address is taken, so if it is not decommissioned shortly"
    } else {
        "if the other nodes cannot reach it either, restart it; if it is permanently lost"
    };
    let detail = format!("{moves} {verb} {node}, which is unreachable from this client");
    let remedy = format!("{first}, run `annulet node leave {id}`");
    Finding::new(Problem::MovesWaiting, detail).advise(remedy)
}

/// Explains why an unreachable node without partitions is still a member.
fn emptied_node(view: &View, id: NodeId) -> Finding {
    let first = if is_replaced(view, id) {
        "it is removed"
    } else {
        "restart it now, because it may still have data to hand off; it is removed anyway"
    };
    let node = name(view, id);
    let detail = format!("{node} is being decommissioned and holds no partitions");
    let remedy = format!("{first} after ten minutes at most");
    Finding::new(Problem::MovesWaiting, detail).advise(remedy)
}
