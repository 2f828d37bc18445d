//! The check before a change to the nodes, or before a bucket move is cancelled: whether enough
//! nodes, zones and disk space remain for every bucket's replicas.

use super::cluster::status::{counted, listed};
use super::space;
use crate::confirm::confirmed;
use crate::failure::Failure;
use crate::output;
use annulet::Client;
use annulet::admin::{NodeId, RebalancePlan, RingChange, View};
use annulet_ring::metadata::moves;
use annulet_ring::placement::layout::Layout;
use clap::Args;
use std::collections::BTreeSet;
use std::io::IsTerminal;

#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct RedundancyArgs {
    /// Do not ask for confirmation if the data would not fit on a disk, or too few zones or nodes
    /// would remain. Without a terminal, or with --json, only too few nodes need it
    #[arg(long)]
    yes: bool,
}

impl RedundancyArgs {
    /// Plans a change, and [checks](Self::check) it. A change that cannot be planned fails later,
    /// with its own error.
    pub(super) async fn plan(
        self,
        client: &Client,
        change: RingChange,
        json: bool,
    ) -> Result<Vec<String>, Failure> {
        let changes = [change];
        let plan = client.plan(&changes).await.ok();
        self.check(&client.view(), &changes, plan.as_ref(), json)
    }

    /// Has the warnings about these changes [confirmed](confirm), and returns them.
    pub(super) fn check(
        self,
        view: &View,
        changes: &[RingChange],
        plan: Option<&RebalancePlan>,
        json: bool,
    ) -> Result<Vec<String>, Failure> {
        let leaving = changes.iter().filter_map(|change| match change {
            RingChange::Leave(id) => Some(*id),
            _ => None,
        });
        let leaving: Vec<_> = leaving.collect();
        let fewer_copies = warnings(&leaving, view);
        let others = plan.map(|plan| [of_zones(view, plan), space::warnings(view, &plan.space)]);
        let others = others.unwrap_or_default().concat();
        let word = if leaving.is_empty() { "yes" } else { "leave" };
        confirm(&fewer_copies, &others, word, self.yes, json)
    }
}

/// Returns all warnings, and prints them unless `json` is set. Without `yes`, it asks for `word` on
/// a terminal. A script cannot answer: it fails if copies would be deleted, and otherwise proceeds.
pub(super) fn confirm(
    fewer_copies: &[String],
    others: &[String],
    word: &str,
    yes: bool,
    json: bool,
) -> Result<Vec<String>, Failure> {
    let warnings = [fewer_copies, others].concat();
    let asks = !json && std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    if !yes && !asks && !fewer_copies.is_empty() {
        let why = format!("nothing was changed, because {}", fewer_copies.join("; "));
        return Err(Failure::usage(why).advise("add a node first, or pass --yes"));
    }
    if !json {
        warnings.iter().for_each(|line| output::warning(line));
    }
    if !warnings.is_empty() && asks && !yes && !confirmed(word)? {
        let why = "nothing was changed because the command was not confirmed";
        let advice = format!("add a node first, type `{word}` at the prompt, or pass --yes");
        return Err(Failure::usage(why).advise(advice));
    }
    Ok(warnings)
}

/// One line for each region that loses a zone, and then has too few to separate the replicas.
fn of_zones(view: &View, plan: &RebalancePlan) -> Vec<String> {
    let lines = plan.zones.iter().filter_map(|after| {
        let staying = view.members.iter().filter(|node| !node.state.is_to_go());
        let here = staying.filter(|node| node.region == after.region);
        let before: BTreeSet<_> = here.map(|node| &node.zone).collect();
        (after.zones < before.len() && after.shared > 0).then(|| {
            let place = match after.region.as_str() {
                "" => "the cluster".to_owned(),
                region => format!("region `{}`", output::readable(region.as_bytes())),
            };
            format!(
                "{place} will have {}, so {} will have two or more replicas in one zone, and can \
                 lose their quorum with that zone",
                counted(after.zones as u64, "zone"),
                counted(after.shared, "partition")
            )
        })
    });
    lines.collect()
}

/// The warning if cancelling a bucket's move takes its partitions back to too few nodes.
pub(super) fn of_cancel(view: &View, number: u32) -> Option<String> {
    let moving = view.move_of(number).filter(|moving| !moving.is_cancelled)?;
    let [own, target] = Layout::ends(view, view.bucket(number)?);
    let has_switched = moving.pending(view.table.partitions) < view.table.partitions;
    let shortage = moves::shortage(view, target, own).filter(|_| has_switched)?;
    let shortage = output::readable(shortage.to_string().as_bytes());
    Some(format!(
        "the partitions that move back will have fewer copies: {shortage}"
    ))
}

/// One line for each region that this change leaves with too few nodes.
fn warnings(leaving: &[NodeId], view: &View) -> Vec<String> {
    let members = view.members.iter().filter(|node| !node.state.is_to_go());
    let (removed, staying): (Vec<_>, Vec<_>) = members.partition(|node| leaving.contains(&node.id));
    // The cluster refuses to remove its last node.
    if staying.is_empty() {
        return Vec::new();
    }
    let regions: BTreeSet<_> = removed.iter().map(|node| node.region.as_str()).collect();
    let warning = |region: &str| {
        let nodes = staying.iter().filter(|node| node.region == region).count();
        let is_short = |one: Layout<'_>| one.covers(region) && usize::from(one.replicas) > nodes;
        let buckets = view.buckets.iter();
        let names: Vec<_> = buckets
            .filter(|bucket| Layout::in_use(view, bucket).any(is_short))
            .map(|bucket| output::readable(bucket.name.as_bytes()))
            .collect();
        let place = match region {
            "" if nodes == staying.len() => "the cluster".to_owned(),
            region => format!("region `{}`", output::readable(region.as_bytes())),
        };
        let risk = match staying.len() {
            1 => "; one copy remains, so a disk failure loses the data",
            _ => "",
        };
        (!names.is_empty()).then(|| {
            format!(
                "{place} will have {}, fewer than the replicas of {} ({}){risk}",
                counted(nodes as u64, "node"),
                counted(names.len() as u64, "bucket"),
                listed(&names)
            )
        })
    };
    regions.into_iter().filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet::admin::MemberState;
    use annulet_protocol::ids::ClusterId;
    use annulet_server::cluster_file::{ClusterFile, MemberEntry};

    #[test]
    fn only_a_change_that_leaves_too_few_zones_gets_the_zone_warning() {
        let leave = |id| RingChange::Leave(NodeId(id));
        let rezone = |id, zone: &str| RingChange::Zone(NodeId(id), zone.into());
        for (zones, change, remaining) in [
            ("a,b,c,a,b", leave(3), Some("2 zones")),
            ("a,b,c,a,b", rezone(3, "a"), Some("2 zones")),
            ("a,a,a,b", leave(4), Some("1 zone")),
            ("a,b,c,a,b", leave(5), None),
            ("a,b,c,d", leave(4), None),
            ("a,b,a,b", leave(4), None),
            (",,,", leave(4), None),
        ] {
            let member = |(id, zone): (u64, &str)| MemberEntry {
                id: NodeId(id),
                address: format!("kv-{id}:7400"),
                capacity: 1,
                zone: zone.into(),
                region: String::new(),
            };
            let members = (1..).zip(zones.split(',')).map(member).collect();
            let file = ClusterFile::new(ClusterId([1; 16]), "test", members);
            let view = file.view().unwrap();
            let plan = RebalancePlan::of(&view, &[change], &Default::default()).unwrap();
            let lines = of_zones(&view, &plan);
            let said = lines.first().and_then(|line| line.split(',').next());
            let expected = remaining.map(|zones| format!("the cluster will have {zones}"));
            assert_eq!(said, expected.as_deref(), "{zones}");
        }
    }

    #[test]
    fn only_the_staying_nodes_of_the_affected_region_count() {
        let member = |(id, region): (u64, &str)| MemberEntry {
            id: NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: region.into(),
        };
        let members = (1..).zip(["eu", "eu", "eu", "eu", "us"]).map(member);
        let file = ClusterFile::new(ClusterId([1; 16]), "test", members.collect());
        let mut view = file.view().unwrap();
        let two = ["region `eu` will have 2 nodes, fewer than the replicas of 1 bucket (default)"];
        assert!(warnings(&[NodeId(1)], &view).is_empty());
        assert_eq!(warnings(&[NodeId(1), NodeId(2)], &view), two);
        assert!(warnings(&[NodeId(5)], &view)[0].contains("`us` will have 0 nodes"));
        view.members[1].state = MemberState::Leaving;
        assert_eq!(warnings(&[NodeId(1)], &view), two);
        view.members[0].state = MemberState::Leaving;
        assert!(
            warnings(&[NodeId(1)], &view).is_empty(),
            "a repeated command"
        );
    }
}
