//! Surveys: questions that reach many nodes through a tree of requests.
//!
//! A node answers for itself, divides the other nodes of its request among a few delegates, and
//! merges their replies.

use crate::auto_remove::Hold;
use crate::bounded;
use crate::codec::{self, DecodeError};
use crate::findings::{FINDINGS_MAX, Finding, FindingKind, Problem};
use crate::ids::{ClusterId, NodeId};
use crate::limits::REGIONS_MAX;
use crate::limits::{BUCKETS_MAX, JOINT_MAX, MEMBERS_MAX, NAME_BYTES_MAX, VOTERS_MAX};
use crate::metadata::CopiesOver;
use crate::names::tagged;
use crate::status::{NodeHealth, RegionBacklog};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The most zones in a summary. The first ones by name are kept.
pub const ZONES_MAX: usize = 8_192;
/// The most reports of silence in a summary. Those about the lowest node ids are kept.
pub const SILENCES_MAX: usize = 16_384;
/// The most nodes that a [`NodeGroup`] names.
pub const NAMED_MAX: usize = 64;
/// The most groups in a list of them.
const GROUPS_MAX: usize = 64;
/// The most findings of one problem and kind in a summary. The first ones by text are kept.
const VARIANTS_MAX: usize = 10;
/// The most pairs of regions.
const PAIRS_MAX: usize = REGIONS_MAX * REGIONS_MAX;

/// The body of `POST /v1/peer/survey`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SurveyRequest {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node that is asked. Another node at its address refuses.
    pub to: NodeId,
    /// The time within which it must reply, in milliseconds.
    pub budget_ms: u32,
    /// The question, and the nodes to put it to.
    pub topic: Topic,
}

tagged! {
    /// The question of a survey.
    pub enum Topic {
        /// The state of the members in a range of ids.
        Summary(NodeRange) = "summary",
        /// The streaming progress of some members.
        Copies(NodeList) = "copies",
    }
}

/// The members between two ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRange {
    /// The first id.
    pub from: NodeId,
    /// The last id.
    pub until: NodeId,
}

/// Some members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeList {
    /// Sorted by id.
    #[serde(deserialize_with = "bounded::list::<MEMBERS_MAX, _, _>")]
    pub nodes: Vec<NodeId>,
}

/// The reply to a [`SurveyRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SurveyReply {
    /// The answer to [`Topic::Summary`], and the nodes that no question reached.
    pub summary: ClusterSummary,
    /// The answers to [`Topic::Copies`].
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<MEMBERS_MAX, _, _>"
    )]
    pub copies: Vec<NodeCopies>,
}

/// One node's streaming progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCopies {
    /// The node.
    pub node: NodeId,
    /// Its progress.
    pub copies: CopiesOver,
}

/// The state of many nodes: the reply to `GET /v1/summary`. Its size depends on the number of
/// zones and of failures, but not on the number of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ClusterSummary {
    /// The nodes that did not answer, sorted by id.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<MEMBERS_MAX, _, _>"
    )]
    pub unreachable: Vec<NodeId>,
    /// The totals of the nodes that answered, sorted by region and zone.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<ZONES_MAX, _, _>"
    )]
    pub zones: Vec<ZoneSummary>,
    /// The nodes whose heartbeats a neighbor misses, sorted by node and neighbor. Nodes that are
    /// being decommissioned or are in maintenance are left out.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<SILENCES_MAX, _, _>"
    )]
    pub silences: Vec<Silence>,
    /// The nodes that have each problem, except for notes.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<GROUPS_MAX, _, _>"
    )]
    pub problems: Vec<NodeGroup<Problem>>,
    /// The nodes' findings, with the most serious first. It has up to ten of each problem and kind,
    /// and none from nodes of 0.8.0, so `problems` can name further nodes.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<FINDINGS_MAX, _, _>"
    )]
    pub findings: Vec<NodeGroup<Finding>>,
    /// The unreachable nodes that automatic removal has left alone, as of its latest check.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<GROUPS_MAX, _, _>"
    )]
    pub holds: Vec<NodeGroup<Hold>>,
    /// The newest epoch in effect on any node, as an ordinal.
    pub epoch: u64,
    /// The longest repair lag of any node, in milliseconds.
    pub repair_lag_ms: u64,
    /// The recent rate of streaming to all nodes, in bytes per second.
    pub copied_bytes_per_second: u64,
    /// What each region has yet to forward to each other one, sorted by both.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<PAIRS_MAX, _, _>"
    )]
    pub forwarding: Vec<ForwardingSummary>,
    /// The controller, which drives rebalancing. While voters cannot reach each other, there can
    /// be several.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<VOTERS_MAX, _, _>"
    )]
    pub controllers: Vec<ControllerSummary>,
    /// The nodes that answered and have yet to drain or erase a bucket, by the epoch of the move or
    /// of their oldest unfinished erasure.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<{ BUCKETS_MAX + 2 }, _, _>"
    )]
    #[doc(hidden)]
    pub cleaning: Vec<NodeGroup<u64>>,
}

/// The writes that the nodes of one region have yet to forward to another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ForwardingSummary {
    /// The region that has the writes.
    pub from: String,
    /// The destination, the longest lag, and the sum of the bytes.
    pub to: RegionBacklog,
    /// The number of nodes that have reported. Any others may have more.
    pub nodes: u64,
}

/// A node that acts as the controller.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ControllerSummary {
    /// The node.
    pub node: NodeId,
    /// Up to 64 of the nodes that it cannot reach directly, sorted by id.
    #[serde(deserialize_with = "bounded::list::<NAMED_MAX, _, _>")]
    pub unreachable: Vec<NodeId>,
}

/// The totals of the nodes of one zone that answered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ZoneSummary {
    /// The region.
    pub region: String,
    /// The zone.
    pub zone: String,
    /// The sum of their capacities.
    pub capacity: u64,
    /// The size of their data on disk, in bytes.
    pub stored_bytes: u64,
    /// The bytes that their disks can take before they count as filling up. Nodes that are being
    /// decommissioned add nothing.
    pub spare_bytes: u64,
}

/// A node's report that it misses the heartbeats of a neighbor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(NodeId, NodeId, u64)", into = "(NodeId, NodeId, u64)")]
#[non_exhaustive]
pub struct Silence {
    /// The silent node.
    pub node: NodeId,
    /// The reporting neighbor.
    pub by: NodeId,
    /// The two have had no contact for at least this many milliseconds.
    pub ms: u64,
}

impl From<(NodeId, NodeId, u64)> for Silence {
    fn from(report: (NodeId, NodeId, u64)) -> Self {
        let (node, by, ms) = report;
        Self { node, by, ms }
    }
}

impl From<Silence> for (NodeId, NodeId, u64) {
    fn from(Silence { node, by, ms }: Silence) -> Self {
        (node, by, ms)
    }
}

/// The nodes that are in one condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(deserialize = "K: Deserialize<'de>"))]
#[non_exhaustive]
pub struct NodeGroup<K> {
    /// The condition.
    pub kind: K,
    /// The number of nodes.
    pub count: u64,
    /// Up to 64 of them, sorted by id.
    #[serde(deserialize_with = "bounded::list::<NAMED_MAX, _, _>")]
    pub nodes: Vec<NodeId>,
}

impl SurveyReply {
    pub(crate) fn check(&self) -> Result<(), DecodeError> {
        self.summary.check()?;
        codec::no_more("nodes", self.copies.len(), MEMBERS_MAX)?;
        let longest = self.copies.iter().map(|one| one.copies.over.len()).max();
        codec::no_more("copies", longest.unwrap_or(0), JOINT_MAX)
    }

    /// Adds the reply of other nodes.
    pub fn merge(&mut self, other: Self) {
        self.summary.merge(other.summary);
        self.copies.extend(other.copies);
    }
}

impl ClusterSummary {
    /// Whether a node did not answer.
    pub fn is_unreachable(&self, node: NodeId) -> bool {
        self.unreachable.binary_search(&node).is_ok()
    }

    /// The neighbors' reports about a node.
    pub fn silences_of(&self, node: NodeId) -> &[Silence] {
        let from = self.silences.partition_point(|one| one.node < node);
        let rest = &self.silences[from..];
        &rest[..rest.partition_point(|one| one.node == node)]
    }

    /// Adds what a node of `region` reports about forwarding, and as the controller.
    #[doc(hidden)]
    pub fn add_health(&mut self, node: NodeId, region: &str, health: &NodeHealth) {
        let forwarding = health.forwarding.iter().map(|to| ForwardingSummary {
            from: region.into(),
            to: to.clone(),
            nodes: 1,
        });
        self.merge_forwarding(forwarding);
        if health.is_controller {
            let unreachable = health.unreachable.clone();
            self.controllers
                .push(ControllerSummary { node, unreachable });
        }
    }

    /// Adds the findings of nodes. A node's findings of one problem must come in one call.
    #[doc(hidden)]
    pub fn add_findings(&mut self, found: &[(NodeId, Finding)]) {
        let serious = found
            .iter()
            .filter(|(_, one)| one.kind != FindingKind::Note);
        let problems = BTreeSet::from_iter(serious.map(|(node, one)| (*node, one.problem)));
        merge_groups(&mut self.problems, NodeGroup::all(problems));
        self.merge_findings(NodeGroup::all(found.iter().cloned()));
    }

    /// `findings`, and one without particulars for the nodes of each problem that it omits.
    #[doc(hidden)]
    pub fn all_findings(&self) -> Vec<NodeGroup<Finding>> {
        let omitted = self.problems.iter().filter_map(|group| {
            let mut rest = NodeGroup {
                kind: Finding::from(group.kind),
                count: group.count,
                nodes: group.nodes.clone(),
            };
            for listed in &self.findings {
                if listed.kind.problem == group.kind && listed.kind.kind != FindingKind::Note {
                    rest.nodes.retain(|node| !listed.nodes.contains(node));
                    rest.count = rest.count.saturating_sub(listed.count);
                }
            }
            rest.count = rest.count.max(rest.nodes.len() as u64);
            (rest.count > 0).then_some(rest)
        });
        let mut all = self.findings.clone();
        merge_groups(&mut all, omitted.collect());
        all
    }

    fn merge_findings(&mut self, more: Vec<NodeGroup<Finding>>) {
        merge_groups(&mut self.findings, more);
        let class = |group: &NodeGroup<Finding>| (group.kind.kind, group.kind.problem);
        let classes = self.findings.chunk_by(|a, b| class(a) == class(b));
        let kept = classes.flat_map(|variants| variants.iter().take(VARIANTS_MAX));
        self.findings = kept.take(FINDINGS_MAX).cloned().collect();
    }

    fn merge_forwarding(&mut self, more: impl IntoIterator<Item = ForwardingSummary>) {
        self.forwarding.extend(more);
        self.forwarding.sort_by(|a, b| a.name().cmp(&b.name()));
        self.forwarding.dedup_by(|pair, kept| {
            let is_same = pair.name() == kept.name();
            if is_same {
                kept.to.lag_ms = kept.to.lag_ms.max(pair.to.lag_ms);
                add(&mut kept.to.bytes, pair.to.bytes);
                add(&mut kept.nodes, pair.nodes);
            }
            is_same
        });
        self.forwarding.truncate(PAIRS_MAX);
    }

    /// The result does not depend on the order in which summaries are merged.
    fn merge(&mut self, other: Self) {
        merge_sorted(&mut self.unreachable, other.unreachable, MEMBERS_MAX);
        merge_sorted(&mut self.silences, other.silences, SILENCES_MAX);
        merge_groups(&mut self.problems, other.problems);
        self.merge_findings(other.findings);
        merge_groups(&mut self.holds, other.holds);
        merge_groups(&mut self.cleaning, other.cleaning);
        merge_sorted(&mut self.controllers, other.controllers, VOTERS_MAX);
        self.merge_forwarding(other.forwarding);
        self.epoch = self.epoch.max(other.epoch);
        self.repair_lag_ms = self.repair_lag_ms.max(other.repair_lag_ms);
        add(
            &mut self.copied_bytes_per_second,
            other.copied_bytes_per_second,
        );
        self.zones.extend(other.zones);
        self.zones.sort_by(|a, b| a.name().cmp(&b.name()));
        self.zones.dedup_by(|zone, kept| {
            let is_same = zone.name() == kept.name();
            if is_same {
                add(&mut kept.capacity, zone.capacity);
                add(&mut kept.stored_bytes, zone.stored_bytes);
                add(&mut kept.spare_bytes, zone.spare_bytes);
            }
            is_same
        });
        self.zones.truncate(ZONES_MAX);
    }

    pub(crate) fn check(&self) -> Result<(), DecodeError> {
        codec::no_more("nodes", self.unreachable.len(), MEMBERS_MAX)?;
        codec::no_more("zones", self.zones.len(), ZONES_MAX)?;
        codec::no_more("silences", self.silences.len(), SILENCES_MAX)?;
        let names = self.zones.iter().flat_map(|one| [&one.region, &one.zone]);
        let regions = self.forwarding.iter();
        let names = names.chain(regions.flat_map(|one| [&one.from, &one.to.region]));
        codec::no_more("pairs of regions", self.forwarding.len(), PAIRS_MAX)?;
        codec::no_more("controllers", self.controllers.len(), VOTERS_MAX)?;
        let longest = names.map(String::len).max().unwrap_or(0);
        codec::limit("bytes in a name", longest, NAME_BYTES_MAX)?;
        check_groups(&self.findings, FINDINGS_MAX)?;
        check_groups(&self.problems, GROUPS_MAX)?;
        check_groups(&self.holds, GROUPS_MAX)
    }
}

impl ForwardingSummary {
    fn name(&self) -> (&str, &str) {
        (&self.from, &self.to.region)
    }
}

impl ZoneSummary {
    fn name(&self) -> (&str, &str) {
        (&self.region, &self.zone)
    }
}

impl<K: Ord> NodeGroup<K> {
    /// Groups nodes by their condition.
    #[doc(hidden)]
    pub fn all(nodes: impl IntoIterator<Item = (NodeId, K)>) -> Vec<Self> {
        let single = |(node, kind)| Self {
            kind,
            count: 1,
            nodes: vec![node],
        };
        let mut groups = Vec::new();
        merge_groups(&mut groups, nodes.into_iter().map(single).collect());
        groups
    }
}

fn add(sum: &mut u64, more: u64) {
    *sum = sum.saturating_add(more);
}

fn merge_sorted<T: Ord>(list: &mut Vec<T>, more: Vec<T>, most: usize) {
    list.extend(more);
    list.sort();
    list.dedup();
    list.truncate(most);
}

fn merge_groups<K: Ord>(groups: &mut Vec<NodeGroup<K>>, more: Vec<NodeGroup<K>>) {
    groups.extend(more);
    groups.sort_by(|a, b| a.kind.cmp(&b.kind));
    groups.dedup_by(|group, kept| {
        if group.kind == kept.kind {
            add(&mut kept.count, group.count);
            merge_sorted(&mut kept.nodes, std::mem::take(&mut group.nodes), NAMED_MAX);
        }
        group.kind == kept.kind
    });
}

fn check_groups<K>(groups: &[NodeGroup<K>], most: usize) -> Result<(), DecodeError> {
    codec::no_more("groups", groups.len(), most)?;
    let longest = groups.iter().map(|group| group.nodes.len()).max();
    codec::no_more("nodes", longest.unwrap_or(0), NAMED_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::Message;

    fn reply_of(id: u64) -> SurveyReply {
        let zone = ZoneSummary {
            zone: format!("z{}", id % 3),
            capacity: 1,
            stored_bytes: id,
            ..ZoneSummary::default()
        };
        let silence = |n: u64| Silence::from((NodeId(1_000 + n), NodeId(id), 5));
        let mut summary = ClusterSummary {
            zones: vec![zone],
            silences: (0..200).map(silence).collect(),
            epoch: id,
            ..ClusterSummary::default()
        };
        let finding = Finding::new(Problem::DiskFull, format!("{:02}", id % 33));
        summary.add_findings(&[(NodeId(id), finding)]);
        SurveyReply {
            summary,
            copies: Vec::new(),
        }
    }

    fn merged(ids: impl Iterator<Item = u64>) -> SurveyReply {
        let mut all = SurveyReply::default();
        ids.for_each(|id| all.merge(reply_of(id)));
        all
    }

    #[test]
    fn a_summary_stays_within_its_limits_in_any_order_of_merges() {
        let all = merged(1..=99);
        let mut halves = merged((50..=99).rev());
        halves.merge(merged(1..50));
        assert_eq!(all, halves);
        assert_eq!(SurveyReply::decode(&codec::encode(&all)), Ok(halves));

        let summary = all.summary;
        assert_eq!((summary.zones.len(), summary.epoch), (3, 99));
        assert_eq!(summary.zones[0].capacity, 33);
        assert_eq!(
            summary.zones[0].stored_bytes,
            (3..=99).step_by(3).sum::<u64>()
        );
        let full = &summary.problems[0];
        assert_eq!((full.count, full.nodes.len()), (99, NAMED_MAX));
        let counts = Vec::from_iter(summary.all_findings().into_iter().map(|group| group.count));
        assert_eq!(counts, [&[3; VARIANTS_MAX][..], &[69]].concat());
        assert_eq!(summary.silences.len(), SILENCES_MAX);
        assert_eq!(summary.silences_of(NodeId(1_000)).len(), 99);
        assert_eq!(summary.silences_of(NodeId(1_199)), []);
    }
}
