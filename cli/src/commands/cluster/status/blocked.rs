//! Detects decommissions that unreachable nodes block: either the remaining replicas of a partition
//! have no majority, one of them cannot recover from a crash, or several are leaving and wait for
//! each other.

use super::super::recover::loss;
use crate::commands::membership::is_replaced;
use annulet::admin::{BucketLoss, Finding, MemberState, NodeId, Problem, View};
use annulet::{Client, Error};
use annulet_ring::rebalance::reconcile;
use annulet_ring::rebalance::sources::CopyRules;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A blocked decommission.
pub(super) struct Blocked {
    /// The leaving nodes that are unreachable; another node may have taken over the address. Nodes
    /// marked as lost are excluded, because no move waits for them.
    to_go: Vec<NodeId>,
    /// The unreachable nodes that are not leaving.
    to_stay: Vec<NodeId>,
    /// Those of them whose address no replacement has taken.
    to_restart: Vec<NodeId>,
    /// The buckets that have too few replicas without both groups.
    buckets: Vec<BucketLoss>,
    /// The number of partitions in which several replicas in `to_go` wait for each other.
    shared: usize,
    /// The nodes that are recovering from a crash, and share a partition with one in `to_go`.
    recovering: Vec<NodeId>,
    /// Only other regions lack replicas, so accepting the loss of `to_go` would not help.
    is_remote: bool,
}

impl Blocked {
    /// Returns `None` if no decommission is blocked while the `silent` nodes are unreachable.
    pub(super) async fn of(
        client: &Client,
        view: &View,
        silent: &[NodeId],
    ) -> Result<Option<Self>, Error> {
        let silent: Vec<_> = silent.iter().filter_map(|id| view.member(*id)).collect();
        if !silent.iter().any(|member| member.state.is_to_go()) {
            return Ok(None);
        }
        let mut to_go = Vec::new();
        let mut to_stay = Vec::new();
        for member in silent {
            match member.state {
                MemberState::Leaving => to_go.push(member.id),
                MemberState::Joining | MemberState::Active => to_stay.push(member.id),
                MemberState::Lost => {}
            }
        }
        let mut groups = vec![to_go.clone()];
        if let Some(by_region) = local_moves(view, &to_go) {
            // Nodes of other regions matter only if a majority of all replicas is missing.
            let silent = [&to_go[..], &to_stay[..]].concat();
            let needed = reconcile::waiting(view, &silent).unwrap_or_default();
            let is_local = |id: &NodeId| by_region.contains_key(region(view, *id));
            to_stay.retain(|id| is_local(id) || needed.contains_key(id));
            groups = by_region.into_values().collect();
        }
        let shared = groups.iter().map(|group| shared(view, group)).max();
        let to_restart = to_stay.iter().copied().filter(|id| !is_replaced(view, *id));
        let mut blocked = Self {
            to_restart: to_restart.collect(),
            shared: shared.unwrap_or(0),
            buckets: Vec::new(),
            recovering: loss::recovering_beside(client, view, &to_go).await,
            to_go,
            to_stay,
            is_remote: false,
        };
        let waits_for = blocked.waits_for();
        if !waits_for.is_empty() {
            blocked.buckets = client.plan_loss(&waits_for).await?;
        }
        let regions: Vec<_> = blocked.to_go.iter().map(|id| region(view, *id)).collect();
        let mut local = waits_for.clone();
        local.retain(|id| regions.contains(&region(view, *id)));
        if !local.is_empty() && local.len() < waits_for.len() && blocked.shared == 0 {
            blocked.is_remote = client.plan_loss(&local).await?.is_empty();
        }
        let waits =
            !blocked.buckets.is_empty() || blocked.shared > 0 || !blocked.recovering.is_empty();
        Ok(waits.then_some(blocked))
    }

    fn waits_for(&self) -> Vec<NodeId> {
        [&self.to_go[..], &self.to_stay[..]].concat()
    }

    pub(super) fn finding(&self, partitions: u32) -> Finding {
        let (mut lines, mut steps) = (Vec::new(), Vec::new());
        if !self.buckets.is_empty() {
            lines.push(format!(
                "BLOCKED: a decommission cannot finish because some partitions have too few \
                 replicas without {} (unreachable from this client):",
                ids(&self.waits_for()).join(",")
            ));
            let buckets = self.buckets.iter();
            lines.extend(buckets.map(|one| format!("  {}", loss::described(one, partitions))));
        }
        let to_go = ids(&self.to_go).join(",");
        if self.shared > 0 {
            lines.push(format!(
                "BLOCKED: in {} of {partitions} partitions, several replicas are on unreachable \
                 nodes that are being decommissioned and wait for each other: {to_go}",
                self.shared
            ));
        }
        if !self.recovering.is_empty() {
            lines.push(format!(
                "BLOCKED: {} may have lost writes in a crash, and after a torn log cannot recover \
                 them without unreachable nodes that are being decommissioned: {to_go}",
                ids(&self.recovering).join(",")
            ));
            let wait =
                "Otherwise the recovery ends by itself: wait while its number of ranges falls.";
            steps.push(wait.into());
        }
        let resumes =
            "The rebalance resumes when these nodes are reachable from the rest of the cluster.";
        steps.push(resumes.into());
        if !self.to_restart.is_empty() {
            let to_restart = ids(&self.to_restart).join(",");
            steps.push(format!(
                "Restart these nodes, which are not being decommissioned: {to_restart}"
            ));
        }
        if !self.to_go.is_empty() && !self.is_remote {
            steps.push(format!(
                "If permanently lost, run: `annulet cluster recover --accept-loss {to_go}`"
            ));
        }
        Finding::new(Problem::DecommissionBlocked, lines.join("\n")).advise(steps.join("\n  "))
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "waits_for": ids(&self.waits_for()),
            "to_leave": ids(&self.to_go),
            "buckets": self.buckets.iter().map(loss::to_json).collect::<Vec<_>>(),
            "shared_partitions": self.shared,
            "recovering": ids(&self.recovering),
        })
    }
}

fn ids(members: &[NodeId]) -> Vec<String> {
    members.iter().map(ToString::to_string).collect()
}

fn region(view: &View, id: NodeId) -> &str {
    view.member(id).map_or("", |member| &member.region)
}

/// The leaving nodes by region, if each of those regions can replace them by local moves.
fn local_moves<'a>(view: &'a View, to_go: &[NodeId]) -> Option<BTreeMap<&'a str, Vec<NodeId>>> {
    let mut by_region = BTreeMap::<_, Vec<_>>::new();
    for id in to_go {
        by_region.entry(region(view, *id)).or_default().push(*id);
    }
    let has_spares = |name: &&str| {
        let staying = view.members.iter().filter(|node| !node.state.is_to_go());
        staying.filter(|node| node.region == *name).count() >= view.table.list_length.into()
    };
    let is_local = CopyRules::of(view).has_local_moves && by_region.keys().all(has_spares);
    is_local.then_some(by_region)
}

/// The number of partitions in which several replicas on these nodes wait for each other.
fn shared(view: &View, members: &[NodeId]) -> usize {
    let rules = CopyRules::of(view);
    let is_one: Vec<_> = view
        .members
        .iter()
        .map(|m| members.contains(&m.id))
        .collect();
    let is_dead = |at: usize| is_one.get(at) == Some(&true);
    let is_blocked = |partition: &u32| {
        let lists = view.table.regions.iter();
        let lists = lists.map(|table| (&table.region, Vec::from_iter(table.list(*partition))));
        let mut affected = lists.filter(|(_, list)| list.iter().copied().any(is_dead));
        match (affected.next(), affected.next()) {
            (None, _) => false,
            (Some((region, list)), None) => {
                list.iter().filter(|at| is_dead(**at)).count() > 1
                    && !can_rebuild(view, &rules, region, list, is_dead)
            }
            (Some(_), Some(_)) => true,
        }
    };
    (0..view.table.partitions).filter(is_blocked).count()
}

/// Whether the dead nodes of a list can leave it one after the other. They are replaced while the
/// region has spare nodes, and then removed.
fn can_rebuild(
    view: &View,
    rules: &CopyRules<'_>,
    region: &str,
    mut list: Vec<usize>,
    is_dead: impl Fn(usize) -> bool,
) -> bool {
    let members = view.members.iter().enumerate();
    let staying = members.filter(|(_, m)| m.state == MemberState::Active && m.region == region);
    let mut staying = staying.map(|(at, _)| at);
    while let Some(position) = list.iter().position(|at| is_dead(*at)) {
        let mut next = list.clone();
        let spare = staying.find(|at| !list.contains(at));
        next.splice(position..=position, spare);
        if !rules.can_close_without(region, &list, &next, &is_dead) {
            return false;
        }
        list = next;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::ids::ClusterId;
    use annulet_server::cluster_file::{ClusterFile, MemberEntry};

    const MEMBERS: [NodeId; 4] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4)];

    fn view() -> View {
        // Each region has two nodes, and both are replicas of every partition.
        let member = |id: NodeId| MemberEntry {
            id,
            address: format!("kv-{}:7400", id.0),
            capacity: 1,
            zone: String::new(),
            region: format!("region-{}", id.0 % 2),
        };
        let members = MEMBERS.map(member).to_vec();
        let file = ClusterFile::new(ClusterId([1; 16]), "test", members);
        file.view().unwrap()
    }

    #[test]
    fn partitions_with_two_departing_replicas_are_counted_across_regions() {
        let view = view();
        let [one, two, three, _] = MEMBERS;
        assert_eq!(shared(&view, &[one]), 0);
        let all = view.table.partitions as usize;
        assert_eq!(shared(&view, &[one, two]), all, "in two regions");
        assert_eq!(shared(&view, &[one, three]), all, "in the same list");
    }

    #[test]
    fn accept_loss_advice_lists_only_departing_nodes() {
        let [lost, also_lost, restarts, _] = MEMBERS;
        let mut blocked = Blocked {
            to_go: vec![lost, also_lost],
            to_stay: vec![restarts],
            to_restart: vec![restarts],
            buckets: Vec::new(),
            shared: 3,
            recovering: Vec::new(),
            is_remote: false,
        };
        let command = format!("`annulet cluster recover --accept-loss {lost},{also_lost}`");
        let said = blocked.finding(4).to_string();
        assert!(said.starts_with("BLOCKED: in 3 of 4 partitions"), "{said}");
        assert!(said.contains(&command), "{said}");
        let start = format!("Restart these nodes, which are not being decommissioned: {restarts}");
        assert!(said.contains(&start), "{said}");
        blocked.to_go.clear();
        let said = blocked.finding(4).to_string();
        assert!(!said.contains("--accept-loss"), "{said}");
    }
}
