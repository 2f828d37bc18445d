use super::*;
use crate::cluster::Plan;
use crate::metadata::{Rejection, apply, propose_member, propose_removals};
use annulet_protocol::auto_remove::{SetAutoRemove, SetMaintenance};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{ChangeId, ClusterId};
use annulet_protocol::members::MemberCommand;
use annulet_protocol::metadata::{EpochRecord, MemberChange, MemberGone};
use annulet_protocol::survey::{Silence, SurveyReply, ZoneSummary};

const AFTER_MS: u64 = 60_000;

/// Node n is in zone n modulo the number of zones. Each holds 100 bytes per unit of capacity.
struct Cluster {
    view: View,
    spare_bytes: u64,
    remover: AutoRemover,
    now_ms: u64,
}

impl Cluster {
    fn new(nodes: u64, zones: u64) -> Self {
        let member = |id| Member {
            id: NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: format!("z{}", id % zones),
            region: String::new(),
            state: MemberState::Active,
        };
        let plan = Plan {
            cluster: ClusterId([1; 16]),
            name: String::new(),
            seed: 0,
            epoch: 1,
            value_bytes_max: 1,
            partitions: 256,
            list_length: 3,
            members: (1..=nodes).map(member).collect(),
            buckets: vec![Bucket::new(1, "default")],
        };
        let mut cluster = Self {
            view: plan.view().unwrap(),
            spare_bytes: 1_000,
            remover: AutoRemover::default(),
            now_ms: 0,
        };
        cluster.command(after(AFTER_MS)).unwrap();
        cluster.wait(&[]);
        cluster
    }

    fn command(&mut self, command: MemberCommand) -> Result<(), Rejection> {
        let record = propose_member(&self.view, ChangeId::default(), &command, &[])?;
        self.view = apply(&self.view, &record).unwrap();
        Ok(())
    }

    /// The summary once these nodes have been dead for the delay.
    fn summary(&self, dead: &[u64]) -> ClusterSummary {
        let overlay = Overlay::new(self.view.members.ids());
        let mut all = SurveyReply::default();
        for member in &self.view.members {
            let mut reply = SurveyReply::default();
            if dead.contains(&member.id.0) {
                reply.summary.unreachable = vec![member.id];
            } else {
                let mut zone = ZoneSummary::default();
                zone.zone.clone_from(&member.zone);
                (zone.capacity, zone.stored_bytes, zone.spare_bytes) = (1, 100, self.spare_bytes);
                reply.summary.zones = vec![zone];
                let neighbors = overlay.neighbors(member.id).into_iter();
                let silent = neighbors.filter(|node| dead.contains(&node.0));
                let silences = silent.map(|node| Silence::from((node, member.id, AFTER_MS)));
                reply.summary.silences = silences.collect();
            }
            all.merge(reply);
        }
        all.summary
    }

    fn decide(&mut self, summary: &ClusterSummary) -> Decision {
        self.now_ms += interval_ms(AFTER_MS);
        let overlay = Overlay::new(self.view.members.ids());
        let remover = &mut self.remover;
        remover.decide(&self.view, &overlay, summary, &Disks::new(), self.now_ms)
    }

    /// The decision after the surveys of one delay.
    fn wait(&mut self, dead: &[u64]) -> Decision {
        let summary = self.summary(dead);
        (0..=10).fold(Decision::default(), |_, _| self.decide(&summary))
    }
}

fn after(ms: u64) -> MemberCommand {
    MemberCommand::AutoRemove(SetAutoRemove {
        after_ms: Some(ms),
        unreachable_percent_max: None,
    })
}

fn maintenance(id: u64, on: bool) -> MemberCommand {
    let id = NodeId(id);
    MemberCommand::Maintenance(SetMaintenance { id, on })
}

#[track_caller]
fn check(decision: &Decision, removed: &[u64], held: &[(u64, Hold)]) {
    let found: Vec<_> = decision.removed.iter().map(|(node, _)| node.0).collect();
    let holds: Vec<_> = decision.held.iter().map(|(n, why)| (n.0, *why)).collect();
    assert_eq!((&found[..], &holds[..]), (removed, held));
}

#[test]
fn a_dead_voter_is_decommissioned_and_replaced_and_the_view_records_it() {
    let mut cluster = Cluster::new(9, 3);
    let voter = cluster.view.tip.keepers[0];
    let decision = cluster.wait(&[voter.0]);
    check(&decision, &[voter.0], &[]);
    let change = ChangeId::default();
    let removed = &decision.removed;
    let record = propose_removals(&cluster.view, change, removed, &[voter], 77).unwrap();
    cluster.view = apply(&cluster.view, &record).unwrap();
    let view = &cluster.view;
    assert_eq!(view.member(voter).unwrap().state, MemberState::Leaving);
    assert!(!view.tip.keepers.contains(&voter));
    let removal = &view.auto_remove().removals[0];
    assert_eq!((removal.node, removal.at_ms), (voter, 77));
    check(&cluster.wait(&[voter.0]), &[], &[]);
}

#[test]
fn it_is_off_by_default_and_needs_a_valid_delay() {
    let mut cluster = Cluster::new(9, 3);
    cluster.command(after(0)).unwrap();
    assert_eq!(*cluster.view.auto_remove(), Default::default());
    check(&cluster.wait(&[1]), &[], &[]);
    let why = cluster.command(after(9_999)).unwrap_err().to_string();
    assert!(why.contains("10 seconds to 30 days"), "{why}");
}

#[test]
fn one_neighbor_with_recent_contact_prevents_a_removal() {
    let mut cluster = Cluster::new(40, 3);
    let mut summary = cluster.summary(&[7]);
    summary.silences[3].ms -= 1;
    check(&cluster.decide(&summary), &[], &[(7, Hold::Waiting)]);
    summary.silences.remove(3);
    check(&cluster.decide(&summary), &[], &[(7, Hold::Waiting)]);
}

#[test]
fn neighbors_in_one_zone_are_not_enough() {
    check(
        &Cluster::new(9, 1).wait(&[1]),
        &[],
        &[(1, Hold::Unconfirmed)],
    );
}

#[test]
fn a_node_in_maintenance_is_kept_and_its_exemption_ends_with_its_membership() {
    let mut cluster = Cluster::new(9, 3);
    cluster.command(maintenance(8, true)).unwrap();
    check(&cluster.wait(&[8, 9]), &[9], &[(8, Hold::Maintenance)]);
    cluster.command(maintenance(8, false)).unwrap();
    check(&cluster.wait(&[8]), &[8], &[]);
    assert!(cluster.command(maintenance(99, true)).is_err());

    let id = NodeId(99);
    let member = Member {
        id,
        address: "new:7400".into(),
        ..cluster.view.members[0].clone()
    };
    cluster.command(MemberCommand::Join(member)).unwrap();
    cluster.command(maintenance(99, true)).unwrap();
    let left = EpochRecord {
        number: cluster.view.epoch + 1,
        before: cluster.view.tip.hash,
        members: vec![MemberChange::Left(MemberGone { id })],
        ..EpochRecord::default()
    };
    let view = apply(&cluster.view, &left).unwrap();
    assert_eq!(view.auto_remove().maintenance, []);
}

#[test]
fn nothing_is_removed_during_an_outage_or_within_the_delay_after_it() {
    for (nodes, zones, dead, hold) in [
        (12, 6, &[1, 2, 7][..], Hold::ZoneUnreachable),
        (12, 3, &[1, 2, 3, 4], Hold::TooManyUnreachable),
    ] {
        let mut cluster = Cluster::new(nodes, zones);
        let held: Vec<_> = dead.iter().map(|node| (*node, hold)).collect();
        check(&cluster.wait(dead), &[], &held);
        let late = cluster.summary(&[1]);
        check(&cluster.decide(&late), &[], &[(1, Hold::Settling)]);
        check(&cluster.wait(&[1, 2, 3]), &[1, 2, 3], &[]);
    }
}

#[test]
fn a_controller_that_was_paused_waits_for_the_delay_again() {
    let mut cluster = Cluster::new(9, 3);
    cluster.now_ms += 3_600_000;
    let summary = cluster.summary(&[1]);
    check(&cluster.decide(&summary), &[], &[(1, Hold::Settling)]);
}

#[test]
fn the_rest_needs_as_many_zones_as_replicas() {
    let mut cluster = Cluster::new(8, 2);
    check(&cluster.wait(&[1]), &[], &[(1, Hold::TooFewZones)]);
    assert!(obstacle(&cluster.view).unwrap().contains("than 3 zones"));
    let single = obstacle(&Cluster::new(5, 3).view).unwrap();
    assert!(single.contains("`z0` of the cluster has only one node"));
    assert_eq!(obstacle(&Cluster::new(6, 3).view), None);
}

#[test]
fn three_zones_are_enough_for_five_replicas() {
    let with_five = |zones| {
        let mut cluster = Cluster::new(12, zones);
        cluster.view.table.list_length = 5;
        cluster
    };
    assert_eq!(obstacle(&with_five(3).view), None);
    check(&with_five(3).wait(&[1, 2]), &[1, 2], &[]);
    check(&with_five(2).wait(&[1]), &[], &[(1, Hold::TooFewZones)]);
}

#[test]
fn the_rest_needs_the_space_for_all_nodes_that_leave() {
    // With three zones, the two other nodes of the zone take the data.
    let mut cluster = Cluster::new(12, 3);
    cluster.spare_bytes = 49;
    let both = [(1, Hold::NoSpace), (4, Hold::NoSpace)];
    check(&cluster.wait(&[1, 4]), &[], &both);
    cluster.spare_bytes = 51;
    check(&cluster.wait(&[1, 4]), &[1], &both[1..]);
    cluster.view.members[0].state = MemberState::Leaving;
    check(&cluster.wait(&[1, 4]), &[], &both[1..]);
    // With four zones, all ten other nodes do.
    let mut cluster = Cluster::new(12, 4);
    cluster.spare_bytes = 21;
    check(&cluster.wait(&[1, 5]), &[1, 5], &[]);
}

#[test]
fn free_space_that_a_node_cannot_use_does_not_count() {
    // All three survivors need every partition, however much space one of them has.
    let mut cluster = Cluster::new(8, 4);
    for member in cluster.view.members.iter_mut().filter(|m| m.id.0 > 4) {
        member.state = MemberState::Leaving;
    }
    let disk = |free_bytes| {
        let mut disk = DiskSpace::new(100_000, free_bytes, 0, 100);
        disk.stored_bytes = 100;
        disk
    };
    let disks = (1..=8).map(|id| (NodeId(id), disk(if id == 2 { 10 } else { 90_000 })));
    let mut disks: Disks = disks.collect();
    let member = cluster.view.members[0].clone();
    let decide = |disks: &Disks| {
        let mut decision = Decision::default();
        decision.remove_what_fits(&cluster.view, disks, vec![(&member, 1)]);
        decision
    };
    check(&decide(&disks), &[], &[(1, Hold::NoSpace)]);
    disks.insert(NodeId(2), disk(200));
    check(&decide(&disks), &[1], &[]);
}

#[test]
fn one_decision_fits_into_one_epoch() {
    let dead: Vec<_> = (1..=70).collect();
    let decision = Cluster::new(300, 3).wait(&dead);
    assert_eq!((decision.removed.len(), decision.has_more), (64, true));
}
