//! A cluster that grows, shrinks and is changed, by nothing but the records that follow its views.

use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{ChangeId, ClusterId, NodeId};
use annulet_protocol::metadata::{EpochRecord, MemberChange, MemberSettings};
use annulet_protocol::placement::Joint;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_ring::cluster::Plan;
use annulet_ring::metadata::apply;
use annulet_ring::placement::planner::{
    Candidate, Limits, PlanError, Present, TableSpec, partitions_for, rebalance,
};
use annulet_ring::rebalance::reconcile::{self, Missing};
use proptest::prelude::*;

const LIMITS: Limits = Limits {
    total: 40,
    arriving: 10,
    giving: 20,
};

fn member(id: u64, (capacity, zone, region): (u32, u8, u8)) -> Member {
    Member {
        id: NodeId(id),
        address: format!("host-{id}:7400"),
        capacity,
        zone: format!("z{zone}"),
        region: format!("r{region}"),
        state: MemberState::Joining,
    }
}

fn set(member: &Member, state: MemberState) -> MemberChange {
    MemberChange::Set(MemberSettings {
        id: member.id,
        address: member.address.clone(),
        capacity: member.capacity,
        zone: member.zone.clone(),
        state,
    })
}

struct Cluster {
    view: View,
    /// Of members that are to come.
    next_id: u64,
    /// They do not answer any more, and copy nothing.
    lost: Vec<NodeId>,
    /// Does not answer, and may come back.
    away: Option<NodeId>,
    /// Has a disk that is filling up.
    filling: Option<NodeId>,
    /// Has still to hand over what it owned.
    hands_over: Option<NodeId>,
}

impl Cluster {
    /// Of one server.
    fn bootstrapped() -> Self {
        let first = Member {
            state: MemberState::Active,
            ..member(1_000, (2, 0, 0))
        };
        let plan = Plan {
            cluster: ClusterId([7; 16]),
            name: "test".into(),
            seed: 1,
            epoch: 1,
            value_bytes_max: 1_000,
            partitions: 64,
            list_length: 3,
            members: vec![first],
            buckets: vec![Bucket {
                replicas: 1,
                ..Bucket::new(1, "default")
            }],
        };
        Self {
            view: plan.view().unwrap(),
            next_id: 1,
            lost: Vec::new(),
            away: None,
            filling: None,
            hands_over: None,
        }
    }

    fn active(&self) -> Vec<&Member> {
        let members = self.view.members.iter();
        members.filter(|m| m.state == MemberState::Active).collect()
    }

    fn go_on(&mut self, record: &EpochRecord) {
        let next = apply(&self.view, record).unwrap();
        // What cannot be over while somebody does not answer counts for nothing.
        let all_answer = self.lost.is_empty() && self.away.is_none();
        let most = LIMITS.total * [2, 1][usize::from(all_answer)];
        assert!(next.table.joint.len() <= most.max(2 * self.view.table.joint.len()));
        if !record.doubles && record.list_length.is_none() {
            self.check_lengths(&next);
        }
        self.view = next;
    }

    /// No list loses an owner that it could keep.
    fn check_lengths(&self, next: &View) {
        for table in &next.table.regions {
            let members = next.members.iter().filter(|m| m.region == table.region);
            let active = members.filter(|m| m.state == MemberState::Active).count();
            let due = active.min(usize::from(next.table.list_length));
            let before = self.view.table.regions.iter();
            let Some(before) = before.clone().find(|t| t.region == table.region) else {
                continue;
            };
            for partition in 0..next.table.partitions {
                let old = before.list(partition).count();
                let new = table.list(partition).count();
                assert!(new >= old.min(due), "{old} to {new}, due {due}");
            }
        }
    }

    fn is_there(&self, node: NodeId) -> bool {
        !self.lost.contains(&node) && self.away != Some(node)
    }

    fn answers(&self, index: u32) -> bool {
        let member = self.view.members.get(index as usize);
        member.is_some_and(|member| self.is_there(member.id))
    }

    /// Whether a move can be over now: every owner to be answers, and in every region a majority of
    /// the owners of each bucket, or all whose loss is not accepted.
    fn can_be_over(&self, joint: &Joint) -> bool {
        let given_up = |index: usize| self.view.members[index].state == MemberState::Lost;
        let is_told = |list: &[usize], replicas: usize| {
            let owners = &list[..list.len().min(replicas)];
            let there = owners.iter().filter(|i| self.answers(**i as u32)).count();
            let all = owners.iter().filter(|i| !given_up(**i)).count();
            there > owners.len() / 2 || there == all
        };
        let mut lists = self.view.table.regions.iter().map(|table| {
            let list = table.list(joint.partition);
            list.collect::<Vec<_>>()
        });
        let buckets = &self.view.buckets;
        let mut awaited = reconcile::awaited(&self.view, joint).into_iter();
        awaited.all(|node| self.is_there(node))
            && lists.all(|list| buckets.iter().all(|b| is_told(&list, b.replicas.into())))
    }

    /// Where a member stands in the lists of the first region that name it.
    fn positions(&self, node: NodeId) -> Vec<usize> {
        let (place, table) = (self.view.place(node), &self.view.table);
        let position = |partition| {
            let mut owners = table.regions[0].list(partition);
            owners.position(|index| Some(index) == place)
        };
        (0..table.partitions).filter_map(position).collect()
    }

    /// Those that answer have a quorum of both lists of what moves, where they have one of the
    /// first.
    fn check_quorums(&self) {
        for joint in &self.view.table.joint {
            let list = self.view.table.regions[0].list(joint.partition);
            let list: Vec<_> = list.map(|index| index as u32).collect();
            for replicas in 1..=3 {
                let has = |list: &[u32]| {
                    let list = &list[..list.len().min(replicas)];
                    let there = list.iter().filter(|index| self.answers(**index));
                    there.count() > list.len() / 2
                };
                assert!(!has(&list) || has(&joint.next), "{list:?} to {joint:?}");
            }
        }
    }

    fn record(&self) -> EpochRecord {
        EpochRecord {
            number: self.view.epoch + 1,
            before: self.view.tip.hash,
            keepers: self.view.tip.keepers.clone(),
            ..EpochRecord::default()
        }
    }

    fn change(&mut self, members: Vec<MemberChange>) {
        let mut record = self.record();
        record.members = members;
        // Whoever leaves keeps nothing any more.
        let leaves = |keeper: &NodeId| {
            record.members.iter().any(|change| {
                matches!(change, MemberChange::Set(MemberSettings { id, state, .. })
                    if id == keeper && *state != MemberState::Active)
            })
        };
        if record.keepers.iter().any(leaves) {
            let active = self.active().into_iter().map(|member| member.id);
            let stays = active.filter(|id| !leaves(id)).collect::<Vec<_>>();
            record.keepers = stays[..1].to_vec();
        }
        self.go_on(&record);
    }

    /// What follows by itself, for so many epochs, or until nothing does.
    fn settle(&mut self, most: usize) -> Result<usize, PlanError> {
        for round in 0..most {
            let joint = self.view.table.joint.iter();
            let joint = joint.filter(|joint| self.can_be_over(joint));
            let joint = joint.map(|joint| joint.partition);
            let done: Vec<_> = joint
                .filter(|p| !(*p as usize + round).is_multiple_of(3))
                .collect();
            let change = ChangeId([round as u8; 16]);
            let mut handed = reconcile::emptied(&self.view);
            handed.retain(|node| !self.lost.contains(node) && self.hands_over != Some(*node));
            let mut lost = self.lost.clone();
            lost.sort_unstable();
            let mut silent: Vec<_> = lost.iter().copied().chain(self.away).collect();
            silent.sort_unstable();
            let missing = Missing {
                lost: &lost,
                silent: &silent,
                absent: &silent,
                filling: self.filling.as_slice(),
            };
            let done = (&done[..], &handed[..]);
            let record = reconcile::follow(&self.view, change, done, missing, LIMITS)?;
            match record {
                Some(record) => self.go_on(&record),
                None if self.view.table.joint.is_empty() => return Ok(round),
                None => {}
            }
        }
        Ok(most)
    }

    /// All is as it should be, and nothing would move any more.
    fn check_settled(&self) {
        let view = &self.view;
        assert!(view.table.joint.is_empty());
        assert_eq!(
            self.active().len(),
            view.members.len(),
            "nobody is to leave"
        );
        let length = usize::from(view.table.list_length);
        assert!(view.table.partitions >= partitions_for(view.members.len(), length));
        let candidate = |member: &Member| Candidate {
            capacity: member.capacity,
            zone: member.zone.clone(),
            region: member.region.clone(),
        };
        let members: Vec<_> = view.members.iter().map(|m| Some(candidate(m))).collect();
        let present = view.table.regions.iter().map(|table| Present {
            region: table.region.clone(),
            length: usize::from(table.length),
            owners: table.places().collect(),
        });
        let present: Vec<_> = present.collect();
        let wish = TableSpec {
            partitions: view.table.partitions,
            list_length: length,
        };
        let planned = rebalance(&present, &members, &wish).unwrap();
        assert_eq!(planned.len(), view.table.regions.len());
        for (plan, table) in planned.iter().zip(&view.table.regions) {
            for partition in 0..view.table.partitions {
                let list: Vec<_> = table.list(partition).map(|index| index as u32).collect();
                assert_eq!(plan.list(partition), list, "partition {partition}");
            }
        }
        let keepers = match view.members.len() {
            1 | 2 => 1,
            3 | 4 => 3,
            _ => 5,
        };
        assert_eq!(view.tip.keepers.len(), keepers);
        assert!(
            !reconcile::lacks_keepers(view),
            "they are spread over places"
        );
    }
}

/// What an operator asks for.
#[derive(Clone, Debug)]
enum Wanted {
    Join(u32, u8, u8),
    Leave(usize),
    Capacity(usize, u32),
    Length(u8),
}

impl Cluster {
    fn ask(&mut self, wanted: &Wanted) {
        let chosen = |index: usize| {
            let active = self.active();
            active[index % active.len()].clone()
        };
        match *wanted {
            Wanted::Join(capacity, zone, region) => {
                // An id may lie before or behind those of others.
                self.next_id = self.next_id * 48_271 % 2_147_483_647;
                let member = member(self.next_id, (capacity, zone, region));
                self.change(vec![MemberChange::Joined(member.clone())]);
                self.change(vec![set(&member, MemberState::Active)]);
            }
            Wanted::Leave(_) if self.active().len() == 1 => {}
            Wanted::Leave(index) => {
                let leaves = set(&chosen(index), MemberState::Leaving);
                self.change(vec![leaves]);
            }
            Wanted::Capacity(index, capacity) => {
                let other = Member {
                    capacity,
                    ..chosen(index)
                };
                self.change(vec![set(&other, MemberState::Active)]);
            }
            Wanted::Length(length) => {
                let mut record = self.record();
                record.list_length = Some(length);
                self.go_on(&record);
            }
        }
    }
}

#[test]
fn a_server_grows_to_nine_and_shrinks_to_four() {
    let mut cluster = Cluster::bootstrapped();
    for joined in 0..8 {
        cluster.ask(&Wanted::Join(1 + joined % 3, joined as u8 % 3, 0));
    }
    cluster.settle(10_000).unwrap();
    cluster.check_settled();
    assert_eq!(cluster.view.members.len(), 9);
    assert_eq!(cluster.view.table.partitions, 256);
    for _ in 0..5 {
        cluster.ask(&Wanted::Leave(0));
    }
    cluster.settle(10_000).unwrap();
    cluster.check_settled();
    assert_eq!(cluster.view.members.len(), 4);
    assert_eq!(cluster.view.tip.keepers.len(), 3);
}

#[test]
fn who_leaves_is_a_member_until_it_has_handed_over_or_is_lost() {
    for is_lost in [false, true] {
        let mut cluster = Cluster::bootstrapped();
        for _ in 0..3 {
            cluster.ask(&Wanted::Join(1, 0, 0));
        }
        cluster.settle(10_000).unwrap();
        let leaves = cluster.active()[1].id;
        cluster.hands_over = Some(leaves);
        cluster.ask(&Wanted::Leave(1));
        cluster.settle(10_000).unwrap();
        assert!(cluster.view.table.joint.is_empty());
        assert_eq!(reconcile::emptied(&cluster.view), [leaves]);
        assert_eq!(cluster.view.members.len(), 4, "it may have what nobody has");
        match is_lost {
            true => cluster.lost = vec![leaves],
            false => cluster.hands_over = None,
        }
        cluster.settle(10).unwrap();
        assert_eq!(cluster.view.members.len(), 3);
        cluster.check_settled();
    }
}

#[test]
fn a_region_comes_and_goes() {
    let mut cluster = Cluster::bootstrapped();
    cluster.ask(&Wanted::Join(1, 0, 1));
    cluster.ask(&Wanted::Join(1, 1, 1));
    cluster.settle(10_000).unwrap();
    cluster.check_settled();
    assert_eq!(cluster.view.table.regions.len(), 2);
    let there = |view: &View| view.members.iter().position(|m| m.region == "r1");
    while let Some(index) = there(&cluster.view) {
        cluster.ask(&Wanted::Leave(index));
        cluster.settle(10_000).unwrap();
    }
    cluster.check_settled();
    assert_eq!(cluster.view.table.regions.len(), 1);
}

#[test]
fn a_move_to_somebody_who_leaves_is_aborted() {
    let mut cluster = Cluster::bootstrapped();
    cluster.ask(&Wanted::Join(2, 1, 0));
    cluster.settle(4).unwrap();
    assert!(!cluster.view.table.joint.is_empty());
    let newcomer = cluster
        .view
        .members
        .iter()
        .position(|m| m.id != NodeId(1_000));
    cluster.ask(&Wanted::Leave(newcomer.unwrap()));
    let nothing: (&[u32], &[NodeId]) = (&[], &[]);
    let record = reconcile::follow(
        &cluster.view,
        ChangeId::default(),
        nothing,
        Missing::default(),
        LIMITS,
    );
    cluster.go_on(&record.unwrap().unwrap());
    let arrives = |list: &Vec<u32>| list.len() > 1;
    let next = cluster.view.table.joint.iter().map(|joint| &joint.next);
    assert_eq!(next.filter(|list| arrives(list)).count(), 0);
    cluster.settle(10_000).unwrap();
    cluster.check_settled();
}

#[test]
fn who_is_lost_while_lists_change_keeps_nobody_waiting() {
    let mut cluster = Cluster::bootstrapped();
    cluster.view.buckets[0].replicas = 3;
    for _ in 0..4 {
        cluster.ask(&Wanted::Join(2, 0, 0));
        cluster.settle(10_000).unwrap();
    }
    let [leaves, lost] = [1, 3].map(|at| cluster.active()[at].id);
    let leave = |cluster: &mut Cluster, id| {
        let at = cluster.active().iter().position(|m| m.id == id);
        cluster.ask(&Wanted::Leave(at.unwrap()));
    };
    leave(&mut cluster, leaves);
    cluster.settle(3).unwrap();
    // Its disk is gone in the middle, and it stands in lists that are to be.
    cluster.lost = vec![lost];
    let rounds = cluster.settle(200).unwrap();
    assert_eq!(rounds, 200, "it may come back, so all wait for it");
    leave(&mut cluster, lost);
    let rounds = cluster.settle(500).unwrap();
    assert!(rounds < 500, "nobody waits for who is lost");
    cluster.check_settled();
    assert_eq!(cluster.view.members.len(), 3);
}

#[test]
fn who_is_lost_while_it_takes_a_lost_ones_place_is_replaced_as_well() {
    let mut cluster = Cluster::bootstrapped();
    cluster.view.buckets[0].replicas = 3;
    for _ in 0..2 {
        cluster.ask(&Wanted::Join(2, 0, 0));
        cluster.settle(10_000).unwrap();
    }
    let replace = |cluster: &mut Cluster, id| {
        cluster.ask(&Wanted::Join(2, 0, 0));
        let at = cluster.active().iter().position(|m| m.id == id);
        cluster.ask(&Wanted::Leave(at.unwrap()));
    };
    let first = cluster.active()[0].id;
    cluster.lost = vec![first];
    replace(&mut cluster, first);
    cluster.settle(2).unwrap();
    let second = NodeId(cluster.next_id);
    assert!(!cluster.positions(second).is_empty(), "it owns something");
    assert!(!cluster.view.table.joint.is_empty(), "and copies the rest");
    cluster.lost.push(second);
    let rounds = cluster.settle(200).unwrap();
    assert!(rounds < 200, "nothing is aimed at it any more");
    assert!(
        !cluster.positions(first).is_empty(),
        "its place is not taken"
    );
    replace(&mut cluster, second);
    let rounds = cluster.settle(500).unwrap();
    assert!(rounds < 500, "nobody waits for either of them");
    cluster.check_settled();
    assert_eq!(cluster.view.members.len(), 3);
}

#[test]
fn who_is_lost_in_one_region_keeps_no_other_one_waiting() {
    let mut cluster = Cluster::bootstrapped();
    cluster.view.buckets[0].replicas = 3;
    for region in [0, 0, 0, 1, 1, 1, 1] {
        cluster.ask(&Wanted::Join(2, 0, region));
    }
    cluster.settle(10_000).unwrap();
    let first_of = |cluster: &Cluster, region: &str| {
        let mut members = cluster.active().into_iter();
        members.position(|member| member.region == region).unwrap()
    };
    let (grows, leaves) = (first_of(&cluster, "r0"), first_of(&cluster, "r1"));
    cluster.ask(&Wanted::Capacity(grows, 16));
    cluster.settle(1).unwrap();
    assert!(!cluster.view.table.joint.is_empty());
    // Who has to say that these moves are over is lost in the middle of them.
    cluster.lost = vec![cluster.active()[leaves].id];
    cluster.ask(&Wanted::Leave(leaves));
    let rounds = cluster.settle(1_000).unwrap();
    assert!(rounds < 1_000, "nobody waits for who is lost");
    cluster.check_settled();
}

/// One is lost, and while others take its places another one that owns the same partitions. Each
/// waits for the other, until it is accepted that the first is gone for good.
fn lose_two(regions: &[u8], length: u8) {
    let mut cluster = Cluster::bootstrapped();
    cluster.ask(&Wanted::Length(length));
    cluster.view.buckets[0].replicas = length;
    for region in regions {
        cluster.ask(&Wanted::Join(2, 0, *region));
    }
    cluster.settle(10_000).unwrap();
    let members: Vec<Member> = cluster.active().into_iter().cloned().collect();
    let first = members.iter().find(|m| m.region == "r0").unwrap();
    let region = format!("r{}", regions[regions.len() - 1]);
    let mut others = members.iter().filter(|m| m.id != first.id);
    let second = others.find(|m| m.region == region).unwrap();
    cluster.lost = vec![first.id];
    cluster.change(vec![set(first, MemberState::Leaving)]);
    cluster.settle(1).unwrap();
    cluster.lost.push(second.id);
    cluster.change(vec![set(second, MemberState::Leaving)]);
    let rounds = cluster.settle(200).unwrap();
    assert_eq!(rounds, 200, "nobody may say which of them is gone");
    cluster.change(vec![set(first, MemberState::Lost)]);
    let rounds = cluster.settle(1_000).unwrap();
    assert!(rounds < 1_000, "one of them goes after the other");
    cluster.check_settled();
    assert_eq!(cluster.view.members.len(), regions.len() - 1);
}

#[test]
fn of_two_that_are_lost_in_two_regions_it_is_enough_to_give_up_one() {
    lose_two(&[0, 0, 0, 1, 1, 1, 1], 3);
}

#[test]
fn of_two_that_are_lost_in_a_list_of_five_it_is_enough_to_give_up_one() {
    lose_two(&[0; 7], 5);
}

#[test]
fn what_only_a_lost_server_had_holds_nothing_else_up() {
    let mut cluster = Cluster::bootstrapped();
    for _ in 0..4 {
        cluster.ask(&Wanted::Join(2, 0, 0));
        cluster.settle(10_000).unwrap();
    }
    let lost = cluster.active()[1].clone();
    cluster.lost = vec![lost.id];
    cluster.ask(&Wanted::Leave(1));
    cluster.settle(200).unwrap();
    // The bucket has one replica, so what it had as the first of a list is nowhere else.
    let left = cluster.positions(lost.id);
    assert!(left.iter().all(|position| *position == 0), "{left:?}");
    assert!(left.len() > LIMITS.total, "all of them would be in the way");
    cluster.ask(&Wanted::Join(2, 0, 0));
    cluster.settle(200).unwrap();
    let gained = cluster.positions(NodeId(cluster.next_id)).len();
    assert!(gained > LIMITS.total, "who joins gets its share: {gained}");
    cluster.change(vec![set(&lost, MemberState::Lost)]);
    let rounds = cluster.settle(1_000).unwrap();
    assert!(rounds < 1_000, "the loss is accepted");
    cluster.check_settled();
    assert_eq!(cluster.view.members.len(), 5);
}

#[test]
fn no_move_takes_a_quorum_from_those_that_answer() {
    for (at, is_lost) in (0..5).flat_map(|at| [(at, false), (at, true)]) {
        let mut cluster = Cluster::bootstrapped();
        cluster.view.buckets[0].replicas = 3;
        for _ in 0..4 {
            cluster.ask(&Wanted::Join(2, 0, 0));
            cluster.settle(10_000).unwrap();
        }
        let [leaves, away] = [at, (at + 2) % 5].map(|at| cluster.active()[at].id);
        cluster.ask(&Wanted::Leave(at));
        cluster.lost.extend(is_lost.then_some(leaves));
        cluster.away = Some(away);
        for _ in 0..200 {
            cluster.settle(1).unwrap();
            cluster.check_quorums();
        }
        assert!(cluster.view.member(away).is_some(), "it may come back");
        cluster.away = None;
        let rounds = cluster.settle(500).unwrap();
        assert!(rounds < 500, "it is back, and all goes on");
        cluster.check_settled();
        assert_eq!(cluster.view.members.len(), 4);
    }
}

#[test]
fn what_does_not_move_waits_for_who_is_away() {
    let mut cluster = Cluster::bootstrapped();
    for _ in 0..3 {
        cluster.ask(&Wanted::Join(2, 0, 0));
        cluster.settle(10_000).unwrap();
    }
    let away = cluster.active()[0].id;
    let waiting = |cluster: &Cluster| {
        let waiting = reconcile::waiting(&cluster.view, &[away]).unwrap();
        Vec::from_iter(waiting)
    };
    assert_eq!(waiting(&cluster), [], "nothing is to move");
    cluster.away = Some(away);
    cluster.ask(&Wanted::Join(2, 0, 0));
    cluster.settle(1_000).unwrap();
    let [(node, moves)] = waiting(&cluster)[..] else {
        panic!("{:?}", waiting(&cluster));
    };
    assert!(node == away && moves > 0, "{moves} moves wait for {node}");
    assert!(reconcile::waiting(&cluster.view, &[]).unwrap().is_empty());
    cluster.away = None;
    cluster.settle(10_000).unwrap();
    cluster.check_settled();
    assert_eq!(waiting(&cluster), []);
}

#[test]
fn to_a_disk_that_fills_up_comes_only_what_is_missing() {
    let mut cluster = Cluster::bootstrapped();
    cluster.view.buckets[0].replicas = 3;
    for _ in 0..4 {
        cluster.ask(&Wanted::Join(2, 0, 0));
        cluster.settle(10_000).unwrap();
    }
    let [filling, lost] = [1, 3].map(|at| cluster.active()[at].id);
    let before = cluster.positions(filling).len();
    cluster.filling = Some(filling);
    cluster.ask(&Wanted::Capacity(1, 16));
    let rounds = cluster.settle(1_000).unwrap();
    assert!(rounds < 1_000, "what waits for room does not move others");
    let after = cluster.positions(filling).len();
    assert!(after <= before, "{before}, then {after}");
    cluster.lost = vec![lost];
    cluster.ask(&Wanted::Leave(3));
    let rounds = cluster.settle(1_000).unwrap();
    assert!(rounds < 1_000 && cluster.view.member(lost).is_none());
    let with_lost = cluster.positions(filling).len();
    assert!(with_lost > after, "{after}, then {with_lost}");
    cluster.filling = None;
    cluster.settle(10_000).unwrap();
    cluster.check_settled();
}

#[test]
fn moves_wait_for_who_is_away_and_alone_has_what_they_copy() {
    let mut cluster = Cluster::bootstrapped();
    cluster.ask(&Wanted::Length(1));
    cluster.ask(&Wanted::Join(2, 0, 0));
    cluster.settle(10_000).unwrap();
    let away = cluster.active()[0].id;
    cluster.ask(&Wanted::Capacity(1, 16));
    cluster.settle(1).unwrap();
    let begun = cluster.view.table.joint.len();
    // It is to own nothing of what moves.
    cluster.away = Some(away);
    cluster.settle(100).unwrap();
    assert_eq!(cluster.view.table.joint.len(), begun, "no more of them");
    let waiting = reconcile::waiting(&cluster.view, &[away]).unwrap();
    let [(node, moves)] = Vec::from_iter(waiting)[..] else {
        panic!("nobody is waited for")
    };
    assert!(
        node == away && moves > begun && begun > 0,
        "{moves}, {begun}"
    );
    cluster.away = None;
    cluster.settle(10_000).unwrap();
    cluster.check_settled();
}

fn wanted() -> impl Strategy<Value = Wanted> {
    prop_oneof![
        4 => (1u32..=8, 0u8..4, 0u8..2).prop_map(|(c, z, r)| Wanted::Join(c, z, r)),
        3 => (0usize..40).prop_map(Wanted::Leave),
        2 => (0usize..40, 1u32..=16).prop_map(|(index, c)| Wanted::Capacity(index, c)),
        1 => (1u8..=5).prop_map(Wanted::Length),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn whatever_is_asked_for_in_the_middle_of_moves_it_comes_to_rest(
        steps in prop::collection::vec((wanted(), 0usize..12), 1..9)
    ) {
        let mut cluster = Cluster::bootstrapped();
        for (wanted, rounds) in &steps {
            cluster.ask(wanted);
            cluster.settle(*rounds).unwrap();
        }
        let rounds = cluster.settle(10_000).unwrap();
        prop_assert!(rounds < 10_000, "it comes to rest");
        cluster.check_settled();
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 150,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn moves_come_to_rest_while_a_member_is_away_or_its_disk_fills_up(
        steps in prop::collection::vec((wanted(), 0usize..12), 1..9),
        hindered in 0usize..40,
        is_away in any::<bool>(),
    ) {
        check_moves_end(&steps, hindered, is_away);
    }
}

#[test]
fn no_list_is_reordered_back_and_forth_while_moves_wait_for_disk_space() {
    let steps = [
        (Wanted::Capacity(0, 5), 2),
        (Wanted::Join(3, 2, 0), 3),
        (Wanted::Join(7, 2, 0), 2),
        (Wanted::Join(2, 0, 0), 4),
        (Wanted::Capacity(0, 5), 6),
        (Wanted::Leave(19), 8),
        (Wanted::Join(1, 1, 0), 0),
    ];
    check_moves_end(&steps, 27, false);
}

/// After `steps`, one member is down or short of disk space. Moves must stop, and resume with it.
fn check_moves_end(steps: &[(Wanted, usize)], hindered: usize, is_away: bool) {
    let mut cluster = Cluster::bootstrapped();
    for (wanted, rounds) in steps {
        cluster.ask(wanted);
        cluster.settle(*rounds).unwrap();
    }
    let active = cluster.active().len();
    let hindered = Some(cluster.active()[hindered % active].id);
    match is_away {
        true => cluster.away = hindered,
        false => cluster.filling = hindered,
    }
    // Within three rounds every move is seen to be over that can be.
    let mut looks = (0..1_000).map(|_| {
        let before = cluster.view.epoch;
        cluster.settle(3).unwrap();
        cluster.view.epoch == before
    });
    assert!(looks.any(|rests| rests), "the moves never end");
    (cluster.away, cluster.filling) = (None, None);
    let rounds = cluster.settle(10_000).unwrap();
    assert!(rounds < 10_000, "the moves do not resume");
    cluster.check_settled();
}
