//! Tests of a cluster that grows, shrinks and changes, driven only by the reconciler's epochs.

use crate::support::members::{member, set};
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

struct Cluster {
    view: View,
    /// Generates the ids of joining nodes.
    next_id: u64,
    /// Nodes that are permanently down and stream nothing.
    lost: Vec<NodeId>,
    /// A node that is down and may return.
    down: Option<NodeId>,
    /// A node whose disk is filling up.
    filling: Option<NodeId>,
    /// A node that has not finished draining.
    hands_over: Option<NodeId>,
}

impl Cluster {
    /// A single-node cluster.
    fn bootstrapped() -> Self {
        let first = Member {
            state: MemberState::Active,
            ..member(1_000, 2, 0, 0)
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
            down: None,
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
        // Moves that are blocked by an unreachable node do not count towards the limit.
        let all_answer = self.lost.is_empty() && self.down.is_none();
        let most = LIMITS.total * [2, 1][usize::from(all_answer)];
        assert!(next.table.joint.len() <= most.max(2 * self.view.table.joint.len()));
        if !record.doubles && record.list_length.is_none() {
            self.check_lengths(&next);
        }
        self.view = next;
    }

    /// Checks that no preference list drops a replica that it could keep.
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
        !self.lost.contains(&node) && self.down != Some(node)
    }

    fn answers(&self, index: u32) -> bool {
        let member = self.view.members.get(index as usize);
        member.is_some_and(|member| self.is_there(member.id))
    }

    /// Whether a move can finish now. Every future replica must answer. In every region, so must a
    /// majority of each bucket's replicas, or all replicas whose loss has not been accepted.
    fn can_be_over(&self, joint: &Joint) -> bool {
        let accepted_lost = |index: usize| self.view.members[index].state == MemberState::Lost;
        let is_reported = |list: &[usize], replicas: usize| {
            let replica_nodes = &list[..list.len().min(replicas)];
            let there = replica_nodes
                .iter()
                .filter(|i| self.answers(**i as u32))
                .count();
            let all = replica_nodes.iter().filter(|i| !accepted_lost(**i)).count();
            there > replica_nodes.len() / 2 || there == all
        };
        let mut lists = self.view.table.regions.iter().map(|table| {
            let list = table.list(joint.partition);
            list.collect::<Vec<_>>()
        });
        let buckets = &self.view.buckets;
        let mut lost = self.lost.clone();
        lost.sort_unstable();
        let mut awaited = reconcile::awaited(&self.view, joint, &lost).into_iter();
        awaited.all(|node| self.is_there(node))
            && lists.all(|list| {
                buckets
                    .iter()
                    .all(|b| is_reported(&list, b.replicas.into()))
            })
    }

    /// The node's positions in the preference lists of the first region that contain it.
    fn positions(&self, node: NodeId) -> Vec<usize> {
        let place = self.view.place(node);
        let table = &self.view.table;
        let position = |partition| {
            let mut replicas = table.regions[0].list(partition);
            replicas.position(|index| Some(index) == place)
        };
        (0..table.partitions).filter_map(position).collect()
    }

    /// Checks that whenever the reachable nodes are a quorum of a move's old list, they are also a
    /// quorum of its new list.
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
            voters: self.view.tip.keepers.clone(),
            ..EpochRecord::default()
        }
    }

    fn change(&mut self, members: Vec<MemberChange>) {
        let mut record = self.record();
        record.members = members;
        // A decommissioning node stops being a metadata voter.
        let leaves = |voter: &NodeId| {
            record.members.iter().any(|change| {
                matches!(change, MemberChange::Set(MemberSettings { id, state, .. })
                    if id == voter && *state != MemberState::Active)
            })
        };
        if record.voters.iter().any(leaves) {
            let active = self.active().into_iter().map(|member| member.id);
            let stays = active.filter(|id| !leaves(id)).collect::<Vec<_>>();
            record.voters = stays[..1].to_vec();
        }
        self.go_on(&record);
    }

    /// Reconciles for up to `most` rounds, or until nothing changes. Returns the rounds used.
    fn converge(&mut self, most: usize) -> Result<usize, PlanError> {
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
            let mut silent: Vec<_> = lost.iter().copied().chain(self.down).collect();
            silent.sort_unstable();
            let missing = Missing {
                lost: &lost,
                silent: &silent,
                absent: &silent,
                filling: self.filling.as_slice(),
                tight: &[],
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

    /// Checks that the cluster has converged and that the planner would move nothing.
    fn check_settled(&self) {
        let view = &self.view;
        assert!(view.table.joint.is_empty());
        assert_eq!(
            self.active().len(),
            view.members.len(),
            "a node is still not active"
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
            replicas: table.places().collect(),
        });
        let present: Vec<_> = present.collect();
        let spec = TableSpec {
            partitions: view.table.partitions,
            list_length: length,
        };
        let planned = rebalance(&present, &members, &spec).unwrap();
        assert_eq!(planned.len(), view.table.regions.len());
        for (plan, table) in planned.iter().zip(&view.table.regions) {
            for partition in 0..view.table.partitions {
                let list: Vec<_> = table.list(partition).map(|index| index as u32).collect();
                assert_eq!(plan.list(partition), list, "partition {partition}");
            }
        }
        let voters = match view.members.len() {
            1 | 2 => 1,
            3 | 4 => 3,
            _ => 5,
        };
        assert_eq!(view.tip.keepers.len(), voters);
        assert!(
            !reconcile::lacks_voters(view),
            "the metadata voters are not spread over failure domains"
        );
    }
}

#[derive(Clone, Debug)]
enum OperatorCommand {
    Join(u32, u8, u8),
    Leave(usize),
    Capacity(usize, u32),
    Length(u8),
}

impl Cluster {
    fn ask(&mut self, wanted: &OperatorCommand) {
        let chosen = |index: usize| {
            let active = self.active();
            active[index % active.len()].clone()
        };
        match *wanted {
            OperatorCommand::Join(capacity, zone, region) => {
                // A new id may sort before or after the existing ones.
                self.next_id = self.next_id * 48_271 % 2_147_483_647;
                let member = member(self.next_id, capacity, zone, region);
                self.change(vec![MemberChange::Joined(member.clone())]);
                self.change(vec![set(&member, MemberState::Active)]);
            }
            OperatorCommand::Leave(_) if self.active().len() == 1 => {}
            OperatorCommand::Leave(index) => {
                let leaves = set(&chosen(index), MemberState::Leaving);
                self.change(vec![leaves]);
            }
            OperatorCommand::Capacity(index, capacity) => {
                let other = Member {
                    capacity,
                    ..chosen(index)
                };
                self.change(vec![set(&other, MemberState::Active)]);
            }
            OperatorCommand::Length(length) => {
                let mut record = self.record();
                record.list_length = Some(length);
                self.go_on(&record);
            }
        }
    }
}

#[test]
fn cluster_grows_from_one_node_to_nine_and_shrinks_to_four() {
    let mut cluster = Cluster::bootstrapped();
    for joined in 0..8 {
        cluster.ask(&OperatorCommand::Join(1 + joined % 3, joined as u8 % 3, 0));
    }
    cluster.converge(10_000).unwrap();
    cluster.check_settled();
    assert_eq!(cluster.view.members.len(), 9);
    assert_eq!(cluster.view.table.partitions, 256);
    for _ in 0..5 {
        cluster.ask(&OperatorCommand::Leave(0));
    }
    cluster.converge(10_000).unwrap();
    cluster.check_settled();
    assert_eq!(cluster.view.members.len(), 4);
    assert_eq!(cluster.view.tip.keepers.len(), 3);
}

#[test]
fn decommissioning_node_stays_a_member_until_drained_or_lost() {
    for is_lost in [false, true] {
        let mut cluster = Cluster::bootstrapped();
        for _ in 0..3 {
            cluster.ask(&OperatorCommand::Join(1, 0, 0));
        }
        cluster.converge(10_000).unwrap();
        let leaves = cluster.active()[1].id;
        cluster.hands_over = Some(leaves);
        cluster.ask(&OperatorCommand::Leave(1));
        cluster.converge(10_000).unwrap();
        assert!(cluster.view.table.joint.is_empty());
        assert_eq!(reconcile::emptied(&cluster.view), [leaves]);
        assert_eq!(
            cluster.view.members.len(),
            4,
            "the node was removed before it drained"
        );
        if is_lost {
            cluster.lost = vec![leaves];
        } else {
            cluster.hands_over = None;
        }
        cluster.converge(10).unwrap();
        assert_eq!(cluster.view.members.len(), 3);
        cluster.check_settled();
    }
}

#[test]
fn region_can_be_added_and_removed() {
    let mut cluster = Cluster::bootstrapped();
    cluster.ask(&OperatorCommand::Join(1, 0, 1));
    cluster.ask(&OperatorCommand::Join(1, 1, 1));
    cluster.converge(10_000).unwrap();
    cluster.check_settled();
    assert_eq!(cluster.view.table.regions.len(), 2);
    let there = |view: &View| view.members.iter().position(|m| m.region == "r1");
    while let Some(index) = there(&cluster.view) {
        cluster.ask(&OperatorCommand::Leave(index));
        cluster.converge(10_000).unwrap();
    }
    cluster.check_settled();
    assert_eq!(cluster.view.table.regions.len(), 1);
}

#[test]
fn move_to_a_decommissioning_node_is_aborted() {
    let mut cluster = Cluster::bootstrapped();
    cluster.ask(&OperatorCommand::Join(2, 1, 0));
    cluster.converge(4).unwrap();
    assert!(!cluster.view.table.joint.is_empty());
    let newcomer = cluster
        .view
        .members
        .iter()
        .position(|m| m.id != NodeId(1_000));
    cluster.ask(&OperatorCommand::Leave(newcomer.unwrap()));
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
    cluster.converge(10_000).unwrap();
    cluster.check_settled();
}

#[test]
fn decommissioning_a_node_lost_mid_rebalance_unblocks_the_moves() {
    let mut cluster = Cluster::bootstrapped();
    cluster.view.buckets[0].replicas = 3;
    for _ in 0..4 {
        cluster.ask(&OperatorCommand::Join(2, 0, 0));
        cluster.converge(10_000).unwrap();
    }
    let [leaves, lost] = [1, 3].map(|at| cluster.active()[at].id);
    let leave = |cluster: &mut Cluster, id| {
        let at = cluster.active().iter().position(|m| m.id == id);
        cluster.ask(&OperatorCommand::Leave(at.unwrap()));
    };
    leave(&mut cluster, leaves);
    cluster.converge(3).unwrap();
    // The node loses its disk mid-rebalance, while it is in the new lists of some moves.
    cluster.lost = vec![lost];
    let rounds = cluster.converge(200).unwrap();
    assert_eq!(rounds, 200, "moves should wait for a node that may return");
    leave(&mut cluster, lost);
    let rounds = cluster.converge(500).unwrap();
    assert!(rounds < 500, "moves still wait for the lost node");
    cluster.check_settled();
    assert_eq!(cluster.view.members.len(), 3);
}

#[test]
fn replacement_that_is_lost_mid_rebalance_can_be_replaced() {
    let mut cluster = Cluster::bootstrapped();
    cluster.view.buckets[0].replicas = 3;
    for _ in 0..2 {
        cluster.ask(&OperatorCommand::Join(2, 0, 0));
        cluster.converge(10_000).unwrap();
    }
    let replace = |cluster: &mut Cluster, id| {
        cluster.ask(&OperatorCommand::Join(2, 0, 0));
        let at = cluster.active().iter().position(|m| m.id == id);
        cluster.ask(&OperatorCommand::Leave(at.unwrap()));
    };
    let first = cluster.active()[0].id;
    cluster.lost = vec![first];
    replace(&mut cluster, first);
    cluster.converge(2).unwrap();
    let second = NodeId(cluster.next_id);
    assert!(
        !cluster.positions(second).is_empty(),
        "the replacement owns nothing"
    );
    assert!(
        !cluster.view.table.joint.is_empty(),
        "no move is in progress"
    );
    cluster.lost.push(second);
    let rounds = cluster.converge(200).unwrap();
    assert!(rounds < 200, "moves still target the lost replacement");
    assert!(
        !cluster.positions(first).is_empty(),
        "the first lost node should still be in some lists"
    );
    replace(&mut cluster, second);
    let rounds = cluster.converge(500).unwrap();
    assert!(rounds < 500, "moves still wait for a lost node");
    cluster.check_settled();
    assert_eq!(cluster.view.members.len(), 3);
}

#[test]
fn lost_node_in_one_region_does_not_block_moves_in_another() {
    let mut cluster = Cluster::bootstrapped();
    cluster.view.buckets[0].replicas = 3;
    for region in [0, 0, 0, 1, 1, 1, 1] {
        cluster.ask(&OperatorCommand::Join(2, 0, region));
    }
    cluster.converge(10_000).unwrap();
    let first_of = |cluster: &Cluster, region: &str| {
        let mut members = cluster.active().into_iter();
        members.position(|member| member.region == region).unwrap()
    };
    let (grows, leaves) = (first_of(&cluster, "r0"), first_of(&cluster, "r1"));
    cluster.ask(&OperatorCommand::Capacity(grows, 16));
    cluster.converge(1).unwrap();
    assert!(!cluster.view.table.joint.is_empty());
    // A node that must confirm these moves is lost while they are in progress.
    cluster.lost = vec![cluster.active()[leaves].id];
    cluster.ask(&OperatorCommand::Leave(leaves));
    let rounds = cluster.converge(1_000).unwrap();
    assert!(rounds < 1_000, "moves still wait for the lost node");
    cluster.check_settled();
}

/// Loses one node and, while it is being replaced, another replica of the same partitions.
/// Returns the cluster and the first node.
fn lose_two(regions: &[u8], length: u8) -> (Cluster, Member) {
    let mut cluster = Cluster::bootstrapped();
    cluster.ask(&OperatorCommand::Length(length));
    cluster.view.buckets[0].replicas = length;
    for region in regions {
        cluster.ask(&OperatorCommand::Join(2, 0, *region));
    }
    cluster.converge(10_000).unwrap();
    let members: Vec<Member> = cluster.active().into_iter().cloned().collect();
    let first = members.iter().find(|m| m.region == "r0").unwrap();
    let region = format!("r{}", regions[regions.len() - 1]);
    let mut others = members.iter().filter(|m| m.id != first.id);
    let second = others.find(|m| m.region == region).unwrap();
    cluster.lost = vec![first.id];
    cluster.change(vec![set(first, MemberState::Leaving)]);
    cluster.converge(1).unwrap();
    cluster.lost.push(second.id);
    cluster.change(vec![set(second, MemberState::Leaving)]);
    (cluster, first.clone())
}

#[test]
fn one_loss_in_each_of_two_regions_is_rebuilt_without_an_operator() {
    let (mut cluster, _) = lose_two(&[0, 0, 0, 1, 1, 1, 1], 3);
    let rounds = cluster.converge(1_000).unwrap();
    assert!(rounds < 1_000, "the moves wait for the other region");
    cluster.check_settled();
    assert_eq!(cluster.view.members.len(), 6);
}

#[test]
fn two_losses_in_a_list_of_five_are_rebuilt_with_or_without_spare_nodes() {
    for joined in 4..=7 {
        let (mut cluster, _) = lose_two(&vec![0; joined], 5);
        assert!(cluster.converge(200).unwrap() < 200, "{joined} joined");
        cluster.check_settled();
        assert_eq!(cluster.view.members.len(), joined - 1);
    }
}

#[test]
fn unrecoverable_partitions_do_not_block_other_moves() {
    let mut cluster = Cluster::bootstrapped();
    for _ in 0..4 {
        cluster.ask(&OperatorCommand::Join(2, 0, 0));
        cluster.converge(10_000).unwrap();
    }
    let lost = cluster.active()[1].clone();
    cluster.lost = vec![lost.id];
    cluster.ask(&OperatorCommand::Leave(1));
    cluster.converge(200).unwrap();
    // The bucket has one replica, so partitions whose list starts with the node have no other copy.
    let left = cluster.positions(lost.id);
    assert!(left.iter().all(|position| *position == 0), "{left:?}");
    assert!(
        left.len() > LIMITS.total,
        "too few blocked moves to fill the limit"
    );
    cluster.ask(&OperatorCommand::Join(2, 0, 0));
    cluster.converge(200).unwrap();
    let gained = cluster.positions(NodeId(cluster.next_id)).len();
    assert!(
        gained > LIMITS.total,
        "the joining node gained only {gained}"
    );
    cluster.change(vec![set(&lost, MemberState::Lost)]);
    let rounds = cluster.converge(1_000).unwrap();
    assert!(
        rounds < 1_000,
        "accepting the loss did not unblock the moves"
    );
    cluster.check_settled();
    assert_eq!(cluster.view.members.len(), 5);
}

#[test]
fn no_move_takes_a_quorum_from_the_reachable_nodes() {
    for (at, is_lost) in (0..5).flat_map(|at| [(at, false), (at, true)]) {
        let mut cluster = Cluster::bootstrapped();
        cluster.view.buckets[0].replicas = 3;
        for _ in 0..4 {
            cluster.ask(&OperatorCommand::Join(2, 0, 0));
            cluster.converge(10_000).unwrap();
        }
        let [leaves, down] = [at, (at + 2) % 5].map(|at| cluster.active()[at].id);
        cluster.ask(&OperatorCommand::Leave(at));
        cluster.lost.extend(is_lost.then_some(leaves));
        cluster.down = Some(down);
        for _ in 0..200 {
            cluster.converge(1).unwrap();
            cluster.check_quorums();
        }
        assert!(
            cluster.view.member(down).is_some(),
            "the down node was removed"
        );
        cluster.down = None;
        let rounds = cluster.converge(500).unwrap();
        assert!(
            rounds < 500,
            "the moves did not resume after the node returned"
        );
        cluster.check_settled();
        assert_eq!(cluster.view.members.len(), 4);
    }
}

#[test]
fn blocked_moves_are_attributed_to_the_down_node() {
    let mut cluster = Cluster::bootstrapped();
    for _ in 0..3 {
        cluster.ask(&OperatorCommand::Join(2, 0, 0));
        cluster.converge(10_000).unwrap();
    }
    let down = cluster.active()[0].id;
    let waiting = |cluster: &Cluster| {
        let waiting = reconcile::waiting(&cluster.view, &[down]).unwrap();
        Vec::from_iter(waiting)
    };
    assert_eq!(waiting(&cluster), [], "no move is pending");
    cluster.down = Some(down);
    cluster.ask(&OperatorCommand::Join(2, 0, 0));
    cluster.converge(1_000).unwrap();
    let [(node, moves)] = waiting(&cluster)[..] else {
        panic!("{:?}", waiting(&cluster));
    };
    assert!(node == down && moves > 0, "{moves} moves wait for {node}");
    assert!(reconcile::waiting(&cluster.view, &[]).unwrap().is_empty());
    cluster.down = None;
    cluster.converge(10_000).unwrap();
    cluster.check_settled();
    assert_eq!(waiting(&cluster), []);
}

#[test]
fn node_with_a_filling_disk_gains_partitions_only_after_a_node_loss() {
    let mut cluster = Cluster::bootstrapped();
    cluster.view.buckets[0].replicas = 3;
    for _ in 0..4 {
        cluster.ask(&OperatorCommand::Join(2, 0, 0));
        cluster.converge(10_000).unwrap();
    }
    let [filling, lost] = [1, 3].map(|at| cluster.active()[at].id);
    let before = cluster.positions(filling).len();
    cluster.filling = Some(filling);
    cluster.ask(&OperatorCommand::Capacity(1, 16));
    let rounds = cluster.converge(1_000).unwrap();
    assert!(
        rounds < 1_000,
        "moves that wait for disk space keep causing others"
    );
    let after = cluster.positions(filling).len();
    assert!(after <= before, "{before}, then {after}");
    cluster.lost = vec![lost];
    cluster.ask(&OperatorCommand::Leave(3));
    let rounds = cluster.converge(1_000).unwrap();
    assert!(rounds < 1_000 && cluster.view.member(lost).is_none());
    let with_lost = cluster.positions(filling).len();
    assert!(with_lost > after, "{after}, then {with_lost}");
    cluster.filling = None;
    cluster.converge(10_000).unwrap();
    cluster.check_settled();
}

#[test]
fn moves_wait_while_their_only_source_is_down() {
    let mut cluster = Cluster::bootstrapped();
    cluster.ask(&OperatorCommand::Length(1));
    cluster.ask(&OperatorCommand::Join(2, 0, 0));
    cluster.converge(10_000).unwrap();
    let down = cluster.active()[0].id;
    cluster.ask(&OperatorCommand::Capacity(1, 16));
    cluster.converge(1).unwrap();
    let begun = cluster.view.table.joint.len();
    // The down node is in none of the new lists of the moves.
    cluster.down = Some(down);
    cluster.converge(100).unwrap();
    assert_eq!(
        cluster.view.table.joint.len(),
        begun,
        "the number of open moves changed"
    );
    let waiting = reconcile::waiting(&cluster.view, &[down]).unwrap();
    let [(node, moves)] = Vec::from_iter(waiting)[..] else {
        panic!("expected moves to wait for exactly one node")
    };
    assert!(
        node == down && moves > begun && begun > 0,
        "{moves}, {begun}"
    );
    cluster.down = None;
    cluster.converge(10_000).unwrap();
    cluster.check_settled();
}

fn wanted() -> impl Strategy<Value = OperatorCommand> {
    prop_oneof![
        4 => (1u32..=8, 0u8..4, 0u8..2).prop_map(|(c, z, r)| OperatorCommand::Join(c, z, r)),
        3 => (0usize..40).prop_map(OperatorCommand::Leave),
        2 => (0usize..40, 1u32..=16).prop_map(|(index, c)| OperatorCommand::Capacity(index, c)),
        1 => (1u8..=5).prop_map(OperatorCommand::Length),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn rebalance_converges_after_any_commands_during_moves(
        steps in prop::collection::vec((wanted(), 0usize..12), 1..9)
    ) {
        let mut cluster = Cluster::bootstrapped();
        for (wanted, rounds) in &steps {
            cluster.ask(wanted);
            cluster.converge(*rounds).unwrap();
        }
        let rounds = cluster.converge(10_000).unwrap();
        prop_assert!(rounds < 10_000, "the rebalance never finishes");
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
    fn moves_stop_while_a_node_is_down_or_its_disk_fills_and_then_resume(
        steps in prop::collection::vec((wanted(), 0usize..12), 1..9),
        hindered in 0usize..40,
        is_down in any::<bool>(),
    ) {
        check_moves_end(&steps, hindered, is_down);
    }
}

#[test]
fn no_list_is_reordered_back_and_forth_while_moves_wait_for_disk_space() {
    let steps = [
        (OperatorCommand::Capacity(0, 5), 2),
        (OperatorCommand::Join(3, 2, 0), 3),
        (OperatorCommand::Join(7, 2, 0), 2),
        (OperatorCommand::Join(2, 0, 0), 4),
        (OperatorCommand::Capacity(0, 5), 6),
        (OperatorCommand::Leave(19), 8),
        (OperatorCommand::Join(1, 1, 0), 0),
    ];
    check_moves_end(&steps, 27, false);
}

/// After `steps`, one member is down or short of disk space. Moves must stop, and resume with it.
fn check_moves_end(steps: &[(OperatorCommand, usize)], hindered: usize, is_down: bool) {
    let mut cluster = Cluster::bootstrapped();
    for (wanted, rounds) in steps {
        cluster.ask(wanted);
        cluster.converge(*rounds).unwrap();
    }
    let active = cluster.active().len();
    let hindered = Some(cluster.active()[hindered % active].id);
    if is_down {
        cluster.down = hindered;
    } else {
        cluster.filling = hindered;
    }
    // Every move that can finish is reported as done within three rounds.
    let mut looks = (0..1_000).map(|_| {
        let before = cluster.view.epoch;
        cluster.converge(3).unwrap();
        cluster.view.epoch == before
    });
    assert!(looks.any(|rests| rests), "the moves never end");
    (cluster.down, cluster.filling) = (None, None);
    let rounds = cluster.converge(10_000).unwrap();
    assert!(rounds < 10_000, "the moves do not resume");
    cluster.check_settled();
}
