//! Chooses the metadata voters.

use annulet_protocol::ids::NodeId;
use annulet_protocol::view::{Member, MemberState, View};

/// Chooses one, three or five active members, spread as evenly as possible over regions and then
/// zones. The result is deterministic and sorted by id.
pub(super) fn choose(members: &[Member]) -> Vec<NodeId> {
    choose_from(members, &[])
}

/// The voters to follow `before`. They are unchanged if all are active, their number is right, and
/// no other choice is spread more evenly. Otherwise as many as possible are kept.
///
/// `lost` is the unreachable members, sorted by id, and may be nearly all of them. An unreachable
/// voter stays one, because a pause must not change the configuration. No other unreachable member
/// becomes a voter, because that could cost the majority.
pub(crate) fn follow(members: &[Member], before: &[NodeId], lost: &[NodeId]) -> Vec<NodeId> {
    debug_assert!(lost.is_sorted(), "they are looked up by their order");
    let is_lost = |member: &Member| lost.binary_search(&member.id).is_ok();
    let may = |member: &Member| before.contains(&member.id) || !is_lost(member);
    let may: Vec<_> = members.iter().filter(|m| may(m)).cloned().collect();
    let active = || may.iter().filter(|m| m.state == MemberState::Active);
    let is_active = |voter: &NodeId| active().any(|member| member.id == *voter);
    let others = choose_from(&may, before);
    let stay = before.len() == count(active().count())
        && before.iter().all(is_active)
        && crowding(members, before) <= crowding(members, &others);
    if stay { before.to_vec() } else { others }
}

/// The most voters in one region, and in one zone: how many can fail together.
fn crowding(members: &[Member], voters: &[NodeId]) -> (usize, usize) {
    let voters = members.iter().filter(|m| voters.contains(&m.id));
    let voters: Vec<_> = voters.collect();
    let most = |are_together: fn(&Member, &Member) -> bool| {
        let neighbours = |one: &&Member| {
            let others = voters.iter().filter(|other| are_together(one, other));
            others.count()
        };
        voters.iter().map(neighbours).max().unwrap_or_default()
    };
    (
        most(|one, other| one.region == other.region),
        most(|one, other| one.region == other.region && one.zone == other.zone),
    )
}

/// The voters after a forced reconfiguration, chosen from the members that replied. Empty if none
/// of them is active.
pub(super) fn after_recovery(
    members: &[Member],
    before: &[NodeId],
    answer: &[NodeId],
) -> Vec<NodeId> {
    let answer = |member: &&Member| answer.contains(&member.id);
    let members: Vec<_> = members.iter().filter(answer).cloned().collect();
    choose_from(&members, before)
}

/// The voters as a record lists them: empty if they are unchanged.
pub(crate) fn if_others(voters: &[NodeId], before: &View) -> Vec<NodeId> {
    if *voters == before.tip.keepers {
        Vec::new()
    } else {
        voters.to_vec()
    }
}

/// The number of voters for this many active members.
fn count(active: usize) -> usize {
    match active {
        0 => 0,
        1 | 2 => 1,
        3 | 4 => 3,
        _ => 5,
    }
}

fn choose_from(members: &[Member], before: &[NodeId]) -> Vec<NodeId> {
    let active = members.iter().filter(|m| m.state == MemberState::Active);
    let mut left: Vec<_> = active.collect();
    let count = count(left.len());
    let mut chosen: Vec<&Member> = Vec::with_capacity(count);
    while chosen.len() < count {
        let crowd = |member: &Member| {
            let region = chosen.iter().filter(|c| c.region == member.region);
            let zone = region.clone().filter(|c| c.zone == member.zone);
            (region.count(), zone.count(), !before.contains(&member.id))
        };
        let least = (0..left.len()).min_by_key(|at| crowd(left[*at]));
        let Some(least) = least else { break };
        chosen.push(left.remove(least));
    }
    let mut voters: Vec<_> = chosen.into_iter().map(|member| member.id).collect();
    voters.sort_unstable();
    voters
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(places: &[(&str, &str)]) -> Vec<Member> {
        let member = |(id, (region, zone)): (u64, &(&str, &str))| Member {
            id: NodeId(id),
            address: format!("h{id}:1"),
            capacity: 1,
            zone: (*zone).into(),
            region: (*region).into(),
            state: MemberState::Active,
        };
        (1..).zip(places).map(member).collect()
    }

    fn check(places: &[(&str, &str)], expected: &[u64]) {
        let voters = choose(&members(places));
        let voters: Vec<_> = voters.into_iter().map(|voter| voter.0).collect();
        assert_eq!(voters, expected, "{places:?}");
    }

    #[test]
    fn voters_are_an_odd_number_spread_over_zones_and_regions() {
        check(&[("", "")], &[1]);
        check(&[("", ""); 2], &[1]);
        check(&[("", ""); 4], &[1, 2, 3]);
        check(&[("", ""); 9], &[1, 2, 3, 4, 5]);
        check(
            &[("", "a"), ("", "a"), ("", "a"), ("", "b"), ("", "c")],
            &[1, 2, 3, 4, 5],
        );
        check(&[("", "a"), ("", "a"), ("", "b"), ("", "c")], &[1, 3, 4]);
        let two = [("n", "a"), ("n", "b"), ("n", "c"), ("s", "a")];
        check(&two, &[1, 2, 4]);
        let six = [two[0], two[1], two[2], ("s", "a"), ("s", "b"), ("s", "c")];
        check(&six, &[1, 2, 3, 4, 5]);
    }

    #[test]
    fn existing_voters_are_kept_where_possible() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let mut members = members(&[("", ""); 6]);
        let before = ids(&[2, 3, 4, 5, 6]);
        let follow = |members: &[Member], before: &[NodeId]| follow(members, before, &[]);
        assert_eq!(follow(&members, &before), before);
        members[3].state = MemberState::Leaving;
        assert_eq!(follow(&members, &before), ids(&[1, 2, 3, 5, 6]));
        members[4].state = MemberState::Leaving;
        assert_eq!(follow(&members, &before), ids(&[2, 3, 6]));
        assert_eq!(
            follow(&members[..1], &ids(&[1])),
            ids(&[1]),
            "a single node should stay the voter"
        );
        assert_eq!(
            follow(&members, &ids(&[1])),
            ids(&[1, 2, 3]),
            "one voter should grow to three"
        );
    }

    #[test]
    fn voters_spread_to_zones_and_regions_added_later() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let eu = ("eu", "a");
        let us = ("us", "a");
        let ap = ("ap", "a");
        let regions = members(&[eu, eu, eu, us, us, us, ap, ap]);
        let before = ids(&[1, 2, 3, 4, 5]);
        assert_eq!(
            follow(&regions[..6], &before, &[]),
            before,
            "3 of 5 in one of two regions is already balanced"
        );
        let spread = follow(&regions, &before, &[]);
        assert_eq!(
            spread,
            ids(&[1, 2, 4, 5, 7]),
            "exactly one voter should be replaced"
        );
        assert_eq!(follow(&regions, &spread, &[]), spread);
        assert_eq!(follow(&regions, &before, &ids(&[7, 8])), before);
        let zones = members(&[("", "a"), ("", "a"), ("", "a"), ("", "b")]);
        assert_eq!(follow(&zones, &ids(&[1, 2, 3]), &[]), ids(&[1, 2, 4]));
    }

    #[test]
    fn unreachable_node_is_neither_promoted_to_voter_nor_demoted() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let mut members = members(&[("", ""); 5]);
        let lost = ids(&[1, 2, 3]);
        let all = ids(&[1, 2, 3, 4, 5]);
        assert_eq!(
            follow(&members, &all, &lost),
            all,
            "unreachable voters should stay voters"
        );
        assert_eq!(after_recovery(&members, &all, &ids(&[4, 5])), ids(&[4]));
        assert_eq!(follow(&members, &ids(&[4]), &lost), ids(&[4]));
        members[0].state = MemberState::Leaving;
        assert_eq!(follow(&members, &ids(&[4]), &lost), ids(&[4]));
        assert_eq!(follow(&members, &ids(&[4]), &lost[..1]), ids(&[2, 3, 4]));
        assert!(
            after_recovery(&members, &all, &lost[..1]).is_empty(),
            "no surviving node is active"
        );
    }

    #[test]
    fn only_active_nodes_are_chosen_as_voters() {
        let mut members = members(&[("", ""); 3]);
        members[0].state = MemberState::Joining;
        members[1].state = MemberState::Leaving;
        assert_eq!(choose(&members), [NodeId(3)]);
        members[2].state = MemberState::Joining;
        assert!(choose(&members).is_empty());
    }
}
