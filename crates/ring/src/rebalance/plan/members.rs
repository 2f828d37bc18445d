//! The set of nodes after the planned changes.

use super::{JoiningNode, PlanNode, RebalancePlanError, RingChange};
use crate::metadata::regions;
use crate::placement::planner::Candidate;
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::{Member, View};
use std::collections::BTreeSet;

/// The view's members in order, followed by the joining nodes. The planner identifies nodes by
/// their index in this list.
#[derive(Debug)]
pub(crate) struct Candidates(pub(crate) Vec<NodePlan>);

/// One node before and after the changes.
#[derive(Debug)]
pub(crate) struct NodePlan {
    pub(crate) holder: PlanNode,
    pub(crate) capacity_before: Option<u32>,
    pub(crate) zone_before: String,
    /// The node after the changes.
    pub(crate) then: Candidate,
    pub(crate) stays: bool,
}

impl Candidates {
    /// The nodes of a view after these changes.
    pub(crate) fn after(view: &View, changes: &[RingChange]) -> Result<Self, RebalancePlanError> {
        let mut nodes: Vec<_> = view.members.iter().map(NodePlan::of).collect();
        let mut seen = BTreeSet::new();
        let mut newcomers = 0;
        for change in changes {
            let (id, what) = match change {
                RingChange::Join(newcomer) => {
                    nodes.push(NodePlan::of_joining(newcomers, newcomer));
                    newcomers += 1;
                    continue;
                }
                RingChange::ListLength(_) => continue,
                RingChange::Leave(id) => (*id, ChangeKind::Leaves),
                RingChange::Capacity(id, _) => (*id, ChangeKind::Capacity),
                RingChange::Zone(id, _) => (*id, ChangeKind::Zone),
            };
            let leaves = what == ChangeKind::Leaves;
            let other =
                [ChangeKind::Capacity, ChangeKind::Zone].map(|what| seen.contains(&(id, what)));
            let contradicts = leaves && other.contains(&true)
                || !leaves && seen.contains(&(id, ChangeKind::Leaves));
            if !seen.insert((id, what)) || contradicts {
                return Err(RebalancePlanError::Contradiction(id));
            }
            let at = view.members.binary_search_by_key(&id, |member| member.id);
            let node = at.ok().and_then(|at| nodes.get_mut(at));
            node.ok_or(RebalancePlanError::NoMember(id))?.change(change);
        }
        let idle = |one: &NodePlan| one.stays && one.then.capacity == 0;
        if nodes.iter().any(idle) {
            Err(RebalancePlanError::NoCapacity)
        } else {
            Ok(Self(nodes))
        }
    }

    /// Checks the rules for regions that the cluster would apply to these changes.
    pub(crate) fn check_regions(&self, view: &View) -> Result<(), String> {
        let mut joining = self.0.iter().filter(|one| one.id().is_none());
        joining.try_for_each(|one| regions::check_join(view, &one.then.region))?;
        let staying = self.0.iter().filter(|one| one.stays);
        regions::check_homes(view, &staying.map(|one| one.then.region.as_str()).collect())
    }

    /// The number of nodes that will hold data in the largest region.
    pub(crate) fn staying(&self) -> usize {
        let staying = self.0.iter().filter(|one| one.stays);
        crate::placement::planner::largest_region(staying.map(|one| &*one.then.region))
    }

    /// The planner's input, in which a leaving node is `None`.
    pub(crate) fn to_plan(&self) -> Vec<Option<Candidate>> {
        let then = |one: &NodePlan| one.stays.then(|| one.then.clone());
        self.0.iter().map(then).collect()
    }
}

/// The kind of a change to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ChangeKind {
    Leaves,
    Capacity,
    Zone,
}

impl NodePlan {
    /// An unchanged member. A joining one counts as active, which it becomes once it has the view.
    fn of(member: &Member) -> Self {
        Self {
            holder: PlanNode::Member(member.id),
            capacity_before: Some(member.capacity),
            zone_before: member.zone.clone(),
            then: Candidate {
                capacity: member.capacity,
                zone: member.zone.clone(),
                region: member.region.clone(),
            },
            stays: !member.state.is_to_go(),
        }
    }

    fn of_joining(number: usize, newcomer: &JoiningNode) -> Self {
        let JoiningNode {
            capacity,
            zone,
            region,
        } = newcomer;
        Self {
            holder: PlanNode::Newcomer(number),
            capacity_before: None,
            zone_before: zone.clone(),
            then: Candidate {
                capacity: *capacity,
                zone: zone.clone(),
                region: region.clone(),
            },
            stays: true,
        }
    }

    fn change(&mut self, change: &RingChange) {
        match change {
            RingChange::Leave(_) => self.stays = false,
            RingChange::Capacity(_, capacity) => self.then.capacity = *capacity,
            RingChange::Zone(_, zone) => self.then.zone.clone_from(zone),
            RingChange::Join(_) | RingChange::ListLength(_) => {}
        }
    }

    /// The node's id, if it is already a member.
    pub(crate) fn id(&self) -> Option<NodeId> {
        match self.holder {
            PlanNode::Member(id) => Some(id),
            PlanNode::Newcomer(_) => None,
        }
    }
}
