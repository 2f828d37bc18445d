//! The check before a decommission, or before a bucket move is cancelled: whether enough nodes
//! remain for every bucket's replicas.

use super::cluster::status::{counted, listed};
use crate::confirm::confirmed;
use crate::failure::Failure;
use crate::output;
use annulet::admin::{NodeId, View};
use annulet_ring::metadata::moves;
use annulet_ring::placement::layout::Layout;
use clap::Args;
use std::collections::BTreeSet;
use std::io::IsTerminal;

#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct RedundancyArgs {
    /// Do not ask for confirmation if the data would not fit on a disk, or fewer nodes than a
    /// bucket's replicas would remain. Without a terminal, or with --json, there is no prompt
    #[arg(long)]
    yes: bool,
}

impl RedundancyArgs {
    /// Prints the warnings, with those about `space`, and asks on a terminal. With `json`, it only
    /// returns them.
    pub(super) fn check(
        self,
        leaving: &[NodeId],
        view: &View,
        space: Vec<String>,
        json: bool,
    ) -> Result<Vec<String>, Failure> {
        let warnings = [warnings(leaving, view), space].concat();
        if !json {
            let word = if leaving.is_empty() { "yes" } else { "leave" };
            confirm(&warnings, word, self.yes)?;
        }
        Ok(warnings)
    }
}

/// Prints the warnings. If there are any, it asks for `word` on a terminal, unless `yes` is set.
pub(super) fn confirm(warnings: &[String], word: &str, yes: bool) -> Result<(), Failure> {
    warnings.iter().for_each(|line| output::warning(line));
    let is_terminal = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    if !warnings.is_empty() && is_terminal && !yes && !confirmed(word)? {
        let why = "nothing was changed because the command was not confirmed";
        let advice = format!("add a node first, type `{word}` at the prompt, or pass --yes");
        return Err(Failure::usage(why).advise(advice));
    }
    Ok(())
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
