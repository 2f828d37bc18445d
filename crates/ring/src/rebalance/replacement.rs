//! Decides when a node with an empty data directory may replace a member without an operator, and
//! when a replacement has finished.
//!
//! The directory may be empty by mistake, on one node after another. Each replacement gives up one
//! copy, so the next must wait while too few would be left to rebuild from.

use super::reconcile::emptied;
use crate::placement::layout::Layout;
use crate::placement::replicas::current_lists;
use crate::quorum::majority;
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::{Member, MemberState, View};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// With fewer copies, the loss of any one costs the majority, so waiting cannot help.
const COPIES_MIN: usize = 3;

/// Why a replacement must wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The number of partitions that would lack a majority of intact copies.
    pub partitions: usize,
    /// Whether the metadata would.
    pub metadata: bool,
    /// The other members whose copies of those are gone.
    pub gone: BTreeSet<NodeId>,
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gone: Vec<_> = self.gone.iter().map(NodeId::to_string).collect();
        let metadata = if self.metadata {
            " and the metadata"
        } else {
            ""
        };
        write!(
            f,
            "{} partitions{metadata} would lose their majority of intact copies, because the data \
             of node {} has not been rebuilt yet",
            self.partitions,
            gone.join(", ")
        )
    }
}

/// Why `old` must not be replaced yet, if so. `silent` is the decommissioning members that do not
/// answer. An active member that is merely down still has its copies.
pub fn hold(view: &View, old: NodeId, silent: &[NodeId]) -> Option<Hold> {
    // An operator has already chosen to remove a member that is leaving.
    view.member(old).filter(|old| !old.state.is_to_go())?;
    let mut gone = displaced(view);
    gone.extend(silent);
    gone.remove(&old);
    let mut missed = BTreeSet::new();
    let mut loses_majority = |copies: &[NodeId]| {
        let others = || copies.iter().filter(|node| gone.contains(node));
        let loses = copies.len() >= COPIES_MIN
            && copies.contains(&old)
            && copies.len() - 1 - others().count() < majority(copies.len());
        if loses {
            missed.extend(others());
        }
        loses
    };
    let metadata = loses_majority(&view.tip.keepers);
    let layouts = Layout::all(view);
    let is_at_risk = |partition: &u32| {
        let lists = current_lists(view, *partition);
        view.table.regions.iter().zip(&lists).any(|(table, list)| {
            let mut prefixes = layouts.iter().map(|one| one.prefix(&table.region, list));
            prefixes.any(&mut loses_majority)
        })
    };
    let partitions = (0..view.table.partitions).filter(is_at_risk).count();
    (metadata || partitions > 0).then_some(Hold {
        partitions,
        metadata,
        gone: missed,
    })
}

/// The member that stays at this member's address. A restart at that address would stop it.
pub fn successor<'a>(view: &'a View, member: &Member) -> Option<&'a Member> {
    view.members.iter().find(|other| {
        !other.state.is_to_go() && other.id != member.id && other.address == member.address
    })
}

/// The members that are lost, or whose address another member has taken.
fn displaced(view: &View) -> BTreeSet<NodeId> {
    let mut by_address = BTreeMap::<&str, Vec<&Member>>::new();
    for member in &view.members {
        by_address.entry(&member.address).or_default().push(member);
    }
    let is_displaced = |member: &&Member| {
        let mut sharing = by_address[member.address.as_str()].iter();
        member.state == MemberState::Lost
            || sharing.any(|other| {
                other.id != member.id && (member.state.is_to_go() || !other.state.is_to_go())
            })
    };
    let displaced = view.members.iter().filter(is_displaced);
    displaced.map(|member| member.id).collect()
}

/// Whether a member that `node` replaces still has partitions: one of `replaced`, or a
/// decommissioning member at its address.
pub fn is_unfinished(view: &View, node: NodeId, replaced: &[NodeId]) -> bool {
    let Some(own) = view.member(node).filter(|own| !own.state.is_to_go()) else {
        return false;
    };
    if replaced.is_empty() {
        return false;
    }
    let is_replaced = |member: &&Member| {
        replaced.contains(&member.id) || member.state.is_to_go() && member.address == own.address
    };
    let mut replaced = view.members.iter().filter(is_replaced).peekable();
    replaced.peek().is_some() && {
        let emptied = emptied(view);
        replaced.any(|member| !emptied.contains(&member.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Plan;
    use annulet_protocol::bucket::Bucket;
    use annulet_protocol::ids::ClusterId;

    /// Nodes 1 to 3 hold one partition, and 3 to 5 the other. Node 6 has the address of node 1.
    fn view(replicas: u8) -> View {
        let member = |id: u64| Member {
            id: NodeId(id),
            address: format!("host-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: String::new(),
            state: MemberState::Active,
        };
        let plan = Plan {
            cluster: ClusterId([1; 16]),
            name: "test".into(),
            seed: 1,
            epoch: 1,
            value_bytes_max: 1_000,
            partitions: 2,
            list_length: 3,
            members: (1..=6).map(member).collect(),
            buckets: vec![Bucket {
                replicas,
                ..Bucket::new(1, "b")
            }],
        };
        let mut view = plan.view().unwrap();
        view.table.regions[0].set(0, &[0, 1, 2]);
        view.table.regions[0].set(1, &[2, 3, 4]);
        view.tip.keepers = [3, 4, 5].map(NodeId).to_vec();
        view.members[5].address = view.members[0].address.clone();
        view
    }

    #[test]
    fn a_second_replacement_waits_only_if_it_shares_a_partition_with_the_first() {
        for state in [MemberState::Active, MemberState::Leaving] {
            let mut view = view(3);
            view.members[0].state = state;
            let held = hold(&view, NodeId(2), &[]).unwrap();
            assert_eq!((held.partitions, held.metadata), (1, false));
            assert_eq!(held.gone, [NodeId(1)].into());
            assert_eq!(hold(&view, NodeId(4), &[]), None);
            view.table.regions[0].set(0, &[5, 1, 2]);
            view.members[0].state = MemberState::Leaving;
            assert_eq!(hold(&view, NodeId(2), &[]), None, "it has been rebuilt");
        }
    }

    #[test]
    fn a_leaving_member_counts_as_gone_only_while_it_is_silent() {
        let mut view = view(3);
        view.members[4].state = MemberState::Leaving;
        assert_eq!(hold(&view, NodeId(4), &[]), None);
        assert!(hold(&view, NodeId(4), &[NodeId(5)]).is_some());
    }

    #[test]
    fn small_buckets_do_not_count_but_the_metadata_does() {
        let mut view = view(2);
        assert_eq!(hold(&view, NodeId(2), &[]), None);
        view.tip.keepers = [1, 2, 3].map(NodeId).to_vec();
        let held = hold(&view, NodeId(2), &[]).unwrap();
        assert_eq!((held.partitions, held.metadata), (0, true));
    }

    #[test]
    fn a_member_that_an_operator_gave_up_is_replaced_at_once() {
        for state in [MemberState::Leaving, MemberState::Lost] {
            let mut view = view(3);
            view.members[1].state = state;
            assert_eq!(hold(&view, NodeId(2), &[]), None);
        }
    }

    #[test]
    fn a_replacement_is_finished_once_the_old_member_has_no_partitions() {
        let mut view = view(3);
        view.members[0].state = MemberState::Leaving;
        assert!(is_unfinished(&view, NodeId(6), &[NodeId(1)]));
        assert!(is_unfinished(&view, NodeId(6), &[NodeId(99)]));
        assert!(!is_unfinished(&view, NodeId(5), &[]));
        view.table.regions[0].set(0, &[5, 1, 2]);
        assert!(!is_unfinished(&view, NodeId(6), &[NodeId(1)]));
    }
}
