//! The check before a decommission: whether enough nodes remain for every bucket's replicas.

use super::cluster::status::{counted, listed};
use crate::confirm::confirmed;
use crate::failure::Failure;
use crate::output;
use annulet::admin::{NodeId, View};
use annulet_protocol::regions::includes;
use clap::Args;
use std::collections::BTreeSet;
use std::io::IsTerminal;

#[derive(Args, Clone, Copy, Debug, Default)]
pub(super) struct RedundancyArgs {
    /// Do not ask for confirmation if fewer nodes than a bucket's replicas would remain. Without a
    /// terminal, or with --json, there is no prompt
    #[arg(long)]
    yes: bool,
}

impl RedundancyArgs {
    /// Prints the warnings and asks on a terminal. With `json`, it only returns them.
    pub(super) fn check(
        self,
        leaving: &[NodeId],
        view: &View,
        json: bool,
    ) -> Result<Vec<String>, Failure> {
        let warnings = warnings(leaving, view);
        if json || warnings.is_empty() {
            return Ok(warnings);
        }
        warnings.iter().for_each(|line| output::warning(line));
        let is_terminal = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
        if is_terminal && !self.yes && !confirmed("leave")? {
            let why = "nothing was changed because the decommission was not confirmed";
            let advice = "add a node first, type `leave` at the prompt, or pass --yes";
            return Err(Failure::usage(why).advise(advice));
        }
        Ok(warnings)
    }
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
        let buckets = view.buckets.iter();
        let names: Vec<_> = buckets
            .filter(|bucket| includes(view.bucket_regions(bucket.number), region))
            .filter(|bucket| usize::from(bucket.replicas) > nodes)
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
