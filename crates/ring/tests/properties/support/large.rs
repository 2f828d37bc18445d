//! Clusters of thousands of nodes, for `make scale` and for tests of the properties it checks.
//!
//! The nodes have capacities 1, 1, 2 and 4 in 12 zones. Preference lists have three nodes.

use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{ChangeId, ClusterId, NodeId};
use annulet_protocol::metadata::{EpochRecord, MemberChange, MemberSettings};
use annulet_protocol::view::{Member, MemberState, View};
use annulet_ring::cluster::Plan;
use annulet_ring::placement::planner::{
    Candidate, Limits, Present, RegionPlan, TableSpec, partitions_for,
};
use annulet_ring::rebalance::reconcile::{self, Missing};

const ZONES: u32 = 12;
const LENGTH: usize = 3;
pub(crate) const LIMITS: Limits = Limits {
    total: 1_000,
    arriving: 16,
    giving: 16,
};

pub(crate) fn server(index: u32) -> Candidate {
    Candidate {
        capacity: [1, 1, 2, 4][(index / ZONES) as usize % 4],
        zone: format!("zone-{:02}", index % ZONES),
        region: String::new(),
    }
}

/// The planner's table parameters for `count` nodes.
pub(crate) fn spec(count: u32) -> TableSpec {
    TableSpec {
        partitions: partitions_for(count as usize, LENGTH),
        list_length: LENGTH,
    }
}

pub(crate) fn present(plan: &RegionPlan) -> Present {
    Present {
        region: plan.region.clone(),
        length: plan.length,
        replicas: plan.replicas.clone(),
    }
}

/// How many replicas each member holds.
fn held(plan: &RegionPlan, members: usize) -> Vec<u32> {
    let mut held = vec![0; members];
    plan.replicas
        .iter()
        .for_each(|replica| held[*replica as usize] += 1);
    held
}

/// The load of the fullest node, as a multiple of its fair share.
pub(crate) fn fullest(plan: &RegionPlan, members: &[Option<Candidate>]) -> f64 {
    let capacity =
        |member: &Option<Candidate>| member.as_ref().map_or(0.0, |m| f64::from(m.capacity));
    let all: f64 = members.iter().map(capacity).sum();
    let level = plan.replicas.len() as f64 / all;
    let loads = held(plan, members.len());
    let load =
        |(held, member): (&u32, &Option<Candidate>)| f64::from(*held) / (level * capacity(member));
    loads.iter().zip(members).map(load).fold(0.0, f64::max)
}

/// The number of replicas that move, and the minimum that must move.
pub(crate) fn moved(before: &RegionPlan, after: &RegionPlan, members: usize) -> (usize, u32) {
    let lists = before
        .replicas
        .chunks(LENGTH)
        .zip(after.replicas.chunks(LENGTH));
    let new =
        |(old, new): (&[u32], &[u32])| new.iter().filter(|replica| !old.contains(replica)).count();
    let [old, now] = [before, after].map(|plan| held(plan, members));
    let gained = old
        .iter()
        .zip(&now)
        .map(|(old, now)| now.saturating_sub(*old));
    (lists.map(new).sum(), gained.sum())
}

/// A pseudorandom number derived from `index`.
pub(crate) fn mixed(index: u64) -> u64 {
    let mixed = (index + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed ^ mixed >> 29).wrapping_mul(0xBF58_476D_1CE4_E5B9)
}

fn member(index: u32, state: MemberState) -> Member {
    let Candidate {
        capacity,
        zone,
        region,
    } = server(index);
    Member {
        id: NodeId(mixed(u64::from(index))),
        address: format!(
            "10.{}.{}.{}:7400",
            index >> 16,
            index >> 8 & 255,
            index & 255
        ),
        capacity,
        zone,
        region,
        state,
    }
}

/// The initial view of a cluster of `count` nodes.
pub(crate) fn view(count: u32) -> View {
    let TableSpec {
        partitions,
        list_length,
    } = spec(count);
    let plan = Plan {
        cluster: ClusterId([7; 16]),
        name: "scale".into(),
        seed: 1,
        epoch: 1,
        value_bytes_max: 16 << 20,
        partitions,
        list_length,
        members: (0..count)
            .map(|index| member(index, MemberState::Active))
            .collect(),
        buckets: vec![Bucket::new(1, "default")],
    };
    plan.view().unwrap()
}

/// The join of one more node, in which all streaming finishes instantly. The epochs are planned as
/// by a metadata voter that has not yet heard from any node.
pub(crate) struct Join {
    pub(crate) view: View,
    /// The pending changes for the joining node, in reverse order.
    asked: Vec<MemberChange>,
}

impl Join {
    pub(crate) fn begin(view: View) -> Self {
        let newcomer = member(view.members.len() as u32, MemberState::Joining);
        let active = MemberChange::Set(MemberSettings {
            id: newcomer.id,
            address: newcomer.address.clone(),
            capacity: newcomer.capacity,
            zone: newcomer.zone.clone(),
            state: MemberState::Active,
        });
        Self {
            view,
            asked: vec![active, MemberChange::Joined(newcomer)],
        }
    }

    /// The next epoch's record, or `None` once the joining node holds its share.
    pub(crate) fn plan(&mut self) -> Option<EpochRecord> {
        let view = &self.view;
        if let Some(change) = self.asked.pop() {
            return Some(EpochRecord {
                number: view.epoch + 1,
                before: view.tip.hash,
                members: vec![change],
                ..EpochRecord::default()
            });
        }
        let done: Vec<_> = view.table.joint.iter().map(|j| j.partition).collect();
        let missing = Missing {
            absent: view.members.ids(),
            ..Missing::default()
        };
        reconcile::follow(view, ChangeId::default(), (&done, &[]), missing, LIMITS).unwrap()
    }
}
