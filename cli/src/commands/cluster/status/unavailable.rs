//! Finds the operations that fail while nodes are unreachable: reads and writes that lack a quorum
//! at their bucket's levels, and metadata changes that lack a majority of the voters.

use crate::commands::membership::{is_replaced, short_name};
use annulet::admin::{Finding, NodeId, Problem, View};
use annulet::{BucketPolicy, Level, Mode};
use annulet_protocol::hash::KeyHash;
use annulet_ring::placement::layout::Layout;
use annulet_ring::placement::replicas::ReplicaSet;
use annulet_ring::quorum::{Quorum, Side};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The most bucket names in one line.
const NAMED: usize = 5;

/// The operations that currently fail.
pub(super) struct Unavailable<'a> {
    /// The groups of buckets in which some partitions have no quorum.
    buckets: Vec<BucketGroup<'a>>,
    /// The unreachable metadata voters; empty while a majority is reachable.
    voters: Vec<NodeId>,
}

/// Buckets with the same quorum requirements.
struct BucketGroup<'a> {
    requirements: Requirements<'a>,
    /// The number of partitions that cannot meet the requirements.
    partitions: usize,
    names: Vec<&'a str>,
}

/// The quorums that a bucket's default consistency levels require.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Requirements<'a> {
    layout: Layout<'a>,
    /// The partitions of a moving bucket differ in their layouts.
    is_moving: bool,
    levels: [(Level, Side); 2],
    /// The index of the clients' region, if the quorums depend on it.
    home: Option<usize>,
}

impl<'a> Unavailable<'a> {
    /// Assumes that exactly the `silent` nodes are unreachable.
    pub(super) fn of(view: &'a View, silent: &[NodeId]) -> Self {
        let silent = &silent.iter().copied().collect::<BTreeSet<_>>();
        let mut buckets: Vec<BucketGroup<'a>> = Vec::new();
        for bucket in &view.buckets {
            for requirements in Requirements::of(view, bucket) {
                match buckets
                    .iter_mut()
                    .find(|group| group.requirements == requirements)
                {
                    Some(group) => group.names.push(bucket.name.as_str()),
                    None => buckets.push(BucketGroup {
                        requirements,
                        partitions: requirements.without_quorum(view, bucket, silent),
                        names: vec![bucket.name.as_str()],
                    }),
                }
            }
        }
        buckets.retain(|group| group.partitions > 0);
        let voters = &view.tip.keepers;
        let unreachable = voters.iter().filter(|voter| silent.contains(voter));
        let mut unreachable: Vec<_> = unreachable.copied().collect();
        if 2 * unreachable.len() < voters.len() {
            unreachable.clear();
        }
        Self {
            buckets,
            voters: unreachable,
        }
    }

    pub(super) fn findings(&self, view: &View) -> Vec<Finding> {
        let buckets = self.buckets.iter().map(|group| group.line(view));
        let buckets = buckets.map(|detail| Finding::new(Problem::NoQuorum, detail));
        buckets.chain(self.voters(view)).collect()
    }

    fn voters(&self, view: &View) -> Option<Finding> {
        let sentence = |start: &str, replaced: bool| {
            let voters = self.voters.iter();
            let voters = voters.filter(|id| is_replaced(view, **id) == replaced);
            let names: Vec<_> = voters.map(|id| short_name(view, *id)).collect();
            (!names.is_empty()).then(|| format!("{start}: {}; ", names.join(", ")))
        };
        (!self.voters.is_empty()).then(|| {
            let detail = format!(
                "UNAVAILABLE: buckets and nodes cannot be changed, and rebalancing is paused, \
                 because {} of {} metadata voters are unreachable from this client",
                self.voters.len(),
                view.tip.keepers.len(),
            );
            Finding::new(Problem::NoVoterMajority, detail).advise(format!(
                "{}{}only if they are permanently lost, run `annulet cluster recover`",
                sentence("restart them", false).unwrap_or_default(),
                sentence("another node has the address of", true).unwrap_or_default()
            ))
        })
    }

    pub(super) fn to_json(&self, view: &View) -> Value {
        let buckets = self.buckets.iter().flat_map(|group| {
            let partitions = group.partitions;
            let region = group.requirements.region(view);
            let bucket = move |name: &&str| {
                json!({ "bucket": name, "partitions": partitions, "region": region })
            };
            group.names.iter().map(bucket)
        });
        json!({
            "buckets": buckets.collect::<Vec<_>>(),
            "changes": !self.voters.is_empty(),
        })
    }
}

impl BucketGroup<'_> {
    fn line(&self, view: &View) -> String {
        let partitions = self.partitions;
        let all = view.table.partitions;
        let clients = match self.requirements.region(view) {
            None => String::new(),
            Some("") => String::from(" for clients without a region"),
            Some(region) => format!(" for clients in region {region}"),
        };
        let more = match self.names.len().saturating_sub(NAMED) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let named = self.names[..self.names.len().min(NAMED)].join(", ");
        format!(
            "UNAVAILABLE: {partitions} of {all} partitions have no quorum{clients} in buckets of \
             {} replicas ({named}{more}), because too many of their replicas are unreachable from \
             this client",
            self.requirements.layout.replicas
        )
    }
}

impl<'a> Requirements<'a> {
    /// A bucket's requirements: one for each client region with `local_quorum`, otherwise just one.
    fn of(view: &'a View, bucket: &BucketPolicy) -> Vec<Self> {
        let (read, write) = match bucket.mode {
            // A strong bucket always needs a quorum.
            Mode::Strong => (Level::Quorum, Level::Quorum),
            Mode::Lww | Mode::Siblings => (bucket.read_level, bucket.write_level),
        };
        let layout = Layout::of(view, bucket);
        let requirements = |home| Self {
            layout,
            is_moving: view.move_of(bucket.number).is_some(),
            levels: [(read, Side::Read), (write, Side::Write)],
            home,
        };
        let regions = &view.table.regions;
        let homes = (0..regions.len()).filter(|at| layout.covers(&regions[*at].region));
        if regions.len() > 1 && [read, write].contains(&Level::LocalQuorum) {
            homes.map(|region| requirements(Some(region))).collect()
        } else {
            vec![requirements(None)]
        }
    }

    /// The clients' region, if the quorums depend on it.
    fn region<'v>(&self, view: &'v View) -> Option<&'v str> {
        let table = view.table.regions.get(self.home?)?;
        Some(table.region.as_str())
    }

    /// The number of the bucket's partitions that have no quorum without the `silent` nodes.
    fn without_quorum(
        &self,
        view: &View,
        bucket: &BucketPolicy,
        silent: &BTreeSet<NodeId>,
    ) -> usize {
        let partitions = view.table.partitions;
        let lacks = |at: &u32| {
            let (first, _) = KeyHash::token_range(*at, partitions);
            !self.has_quorum(&ReplicaSet::of(view, bucket, first), silent)
        };
        (0..partitions).filter(lacks).count()
    }

    fn has_quorum(&self, replicas: &ReplicaSet, silent: &BTreeSet<NodeId>) -> bool {
        self.levels.iter().all(|(level, side)| {
            // A sloppy quorum can use any node.
            if *level == Level::Available {
                return true;
            }
            // A level that needs more replicas than exist fails anyway, so it is not an outage.
            let Ok(quorum) = Quorum::of(*level, *side, replicas, self.home) else {
                return true;
            };
            quorum.is_possible(|replica| silent.contains(&replica))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::cluster::guide::expect_shown;
    use annulet_protocol::ids::ClusterId;
    use annulet_protocol::placement::Joint;
    use annulet_server::cluster_file::{ClusterFile, MemberEntry};

    /// A view with one node per entry of `regions`. Ids start at 1.
    fn view(regions: &[&str]) -> View {
        let member = |(id, region): (u64, &&str)| MemberEntry {
            id: NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: (*region).into(),
        };
        let members = (1..).zip(regions).map(member).collect();
        let file = ClusterFile::new(ClusterId([1; 16]), "test", members);
        file.view().unwrap()
    }

    fn said(view: &View, silent: &[u64]) -> Vec<String> {
        let silent: Vec<_> = silent.iter().copied().map(NodeId).collect();
        let findings = Unavailable::of(view, &silent).findings(view);
        findings.iter().map(Finding::to_string).collect()
    }

    #[test]
    fn lost_majority_reports_unavailable_buckets_with_advice() {
        let view = view(&["", "", ""]);
        assert!(said(&view, &[]).is_empty());
        assert!(said(&view, &[2]).is_empty());
        let lines = said(&view, &[1, 2]);
        assert_eq!(lines.len(), 2, "{lines:?}");
        lines.iter().for_each(|line| expect_shown(line));
        let json = Unavailable::of(&view, &[NodeId(1), NodeId(2)]).to_json(&view);
        let default = json!([{ "bucket": "default", "partitions": 256, "region": null }]);
        assert_eq!(json, json!({ "buckets": default, "changes": true }));
    }

    #[test]
    fn availability_follows_the_buckets_consistency_levels() {
        let said = |regions: &[&str], level: Level, silent: &[u64]| {
            let mut view = view(regions);
            view.tip.keepers = vec![NodeId(3)];
            let default = &mut view.buckets[0];
            default.read_level = level;
            default.write_level = level;
            said(&view, silent).join("\n")
        };
        let three = ["", "", ""];
        let any = Level::Explicit { read: 1, write: 1 };
        assert_eq!(said(&three, any, &[1, 2]), "", "one replica is enough");
        let all = Level::Explicit { read: 1, write: 3 };
        assert_ne!(said(&three, all, &[1]), "", "nothing can be written");

        let two = ["eu", "eu", "eu", "us", "us", "us"];
        assert_eq!(said(&two, Level::Quorum, &[4, 5]), "", "four of six");
        let each = said(&two, Level::EachQuorum, &[4, 5]);
        assert!(each.contains("have no quorum in buckets"), "{each}");
        let local = said(&two, Level::LocalQuorum, &[4, 5]);
        let there = "have no quorum for clients in region us in buckets";
        assert!(local.contains(there), "{local}");
        assert_eq!(local.lines().count(), 1, "{local}");
        assert_eq!(said(&two, Level::LocalQuorum, &[1, 4]), "", "two of three");
    }

    #[test]
    fn quorum_spans_all_regions_and_both_sets_of_a_joint_partition() {
        let mut two = view(&["eu", "eu", "eu", "us"]);
        two.tip.keepers = vec![NodeId(3)];
        assert!(said(&two, &[4]).is_empty(), "three of four");
        assert_eq!(said(&two, &[1, 4]).len(), 1, "two of four");

        let mut moves = view(&["", "", "", ""]);
        moves.tip.keepers = vec![NodeId(1)];
        let table = &mut moves.table;
        (0..table.partitions).for_each(|at| table.regions[0].set(at, &[0, 1, 2]));
        assert!(said(&moves, &[3]).is_empty());
        assert!(said(&moves, &[4]).is_empty(), "node 4 holds no partition");
        let joint = Joint {
            partition: 7,
            region: String::new(),
            next: vec![0, 2, 3],
        };
        moves.table.open(joint, 2);
        let lines = said(&moves, &[3, 4]);
        assert!(lines[0].contains("1 of 256 partitions"), "{lines:?}");
    }
}
