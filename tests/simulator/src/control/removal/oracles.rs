//! Checks removals against the failures that really occurred.
//!
//! | oracle | rule |
//! |---|---|
//! | `early` | no neighbor that answered, with a clock that is not fast, had contact in the delay |
//! | `witnesses` | at least three neighbors in two zones answered |
//! | `outage` | no whole zone, and no more than the set share, is out of the controller's reach |
//! | `settled` | nor was at one of its surveys within the delay, if its clock is right |
//! | `maintenance` | the node is not exempt |
//! | `space`, `zones` | the rest has the disk space and the zones |
//! | `loss` | no node is ever marked as lost |
//! | `liveness` | in the end a dead node is removed, or refused for a reason that holds |

use super::{Controller, Run, Violation};
use crate::control::world::STORED_BYTES;
use crate::control::{REPLICAS, id, index};
use annulet_protocol::auto_remove::Hold;
use annulet_protocol::ids::NodeId;
use annulet_protocol::survey::ClusterSummary;
use annulet_protocol::view::{Member, MemberState};
use annulet_ring::peers::heartbeat::{INTERVAL_MS, TIMEOUT_MS};
use std::collections::BTreeSet;

impl Run {
    /// Whether a whole zone, or more than the set share, is out of a node's reach, even through
    /// other nodes.
    pub(super) fn is_outage(&self, at: usize) -> bool {
        let view = &self.world.view;
        let mut reached = vec![at];
        let mut silent: Vec<_> = view.members.iter().collect();
        while let Some(from) = reached.pop() {
            let reaches = |to: &mut &Member| self.world.network.reaches(from, index(to.id));
            reached.extend(silent.extract_if(.., reaches).map(|to| index(to.id)));
        }
        let active = || {
            view.members
                .iter()
                .filter(|m| m.state == MemberState::Active)
        };
        let is_zone_silent = |one: &Member| {
            let mut zone = active().filter(|m| (&m.region, &m.zone) == (&one.region, &one.zone));
            zone.all(|member| silent.contains(&member))
        };
        let percent = usize::from(view.auto_remove().unreachable_percent_max);
        silent.len() * 100 > view.members.len() * percent || active().any(is_zone_silent)
    }

    pub(super) fn check_removal(
        &self,
        at: usize,
        controller: &Controller,
        summary: &ClusterSummary,
        node: NodeId,
    ) -> Result<(), Violation> {
        let world = &self.world;
        let now_ms = self.world.now_ms;
        let mut witnesses = world.overlay.neighbors(node);
        witnesses.retain(|witness| !summary.is_unreachable(*witness));
        // A jump lengthens one round, but only to the longest that a round can be.
        let jumps = self.failures.jumps_ms.iter();
        let jumps = jumps.filter(|ms| now_ms - **ms <= self.after_ms).count() as u64;
        let tolerance_ms = jumps * TIMEOUT_MS;
        let had_contact = |witness: &NodeId| {
            let a = index(node);
            let b = index(*witness);
            let contacts = world.contacts.as_ref().expect("contacts are recorded");
            let contact_ms = contacts.get(&(a.min(b), a.max(b)));
            world.nodes[b].clock_percent <= 100
                && contact_ms.is_some_and(|ms| now_ms - ms + tolerance_ms < self.after_ms)
        };
        let clock = &world.nodes[at];
        let is_clock_right = clock.clock_percent <= 100 && clock.jumped_ms == 0;
        let is_recent = |outage_ms: u64| now_ms - outage_ms + INTERVAL_MS < self.after_ms;
        let is_unsettled = is_clock_right && controller.outage_ms.is_some_and(is_recent);
        let is_exempt = world.view.auto_remove().is_in_maintenance(node);
        let broken = [
            ("early", witnesses.iter().any(had_contact)),
            ("witnesses", !self.are_enough(&witnesses)),
            ("outage", self.is_outage(at)),
            ("settled", is_unsettled),
            ("maintenance", is_exempt),
            ("space", self.lacks_space()),
            ("zones", self.shape.zones < REPLICAS),
        ];
        let broken = broken.into_iter().find(|(_, is_broken)| *is_broken);
        broken.map_or(Ok(()), |(oracle, _)| {
            let detail = format!("node {at} removed node {} at {now_ms} ms", index(node));
            Err(Violation { oracle, detail })
        })
    }

    pub(super) fn check_end(&self) -> Result<(), Violation> {
        let view = &self.world.view;
        if let Some(lost) = view.members.iter().find(|m| m.state == MemberState::Lost) {
            let oracle = "loss";
            let detail = format!("{lost:?}");
            return Err(Violation { oracle, detail });
        }
        let controllers = self.controllers.iter();
        for (at, controller) in controllers.filter(|(at, _)| self.has_majority(**at)) {
            let dead = self.failures.dead.iter();
            let dead = dead.filter_map(|at| view.member(id(*at)));
            for member in dead.filter(|member| !member.state.is_to_go()) {
                let hold = controller.held.iter().find(|(node, _)| *node == member.id);
                if !hold.is_some_and(|(node, hold)| self.is_justified(*at, *node, *hold)) {
                    let oracle = "liveness";
                    let detail = format!("{member:?} is held by {hold:?}");
                    return Err(Violation { oracle, detail });
                }
            }
        }
        Ok(())
    }

    fn is_justified(&self, at: usize, node: NodeId, hold: Hold) -> bool {
        let mut witnesses = self.world.overlay.neighbors(node);
        witnesses.retain(|witness| self.world.network.reaches(at, index(*witness)));
        match hold {
            Hold::TooManyUnreachable | Hold::ZoneUnreachable => self.is_outage(at),
            Hold::Unconfirmed => !self.are_enough(&witnesses),
            Hold::TooFewZones => self.shape.zones < REPLICAS,
            Hold::NoSpace => self.lacks_space(),
            _ => false,
        }
    }

    fn are_enough(&self, witnesses: &[NodeId]) -> bool {
        let places = self.shape.regions * self.shape.zones;
        let zones: BTreeSet<_> = witnesses.iter().map(|node| index(*node) % places).collect();
        witnesses.len() >= 3 && zones.len() >= 2
    }

    /// All nodes together have less free space than the smallest one has data.
    fn lacks_space(&self) -> bool {
        4 * self.shape.nodes as u64 * self.world.spare_bytes < STORED_BYTES
    }
}
