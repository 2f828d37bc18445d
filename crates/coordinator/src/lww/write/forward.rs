//! Keeps a write at a local level within the client's region.
//!
//! One local replica, the *forwarder*, is asked to store forwarding hints with the write. The write
//! succeeds only once it has, so the other regions get the write even if the client exits. If the
//! forwarder fails or lags, a replica that has acknowledged the write takes its place. If no local
//! replica can, the client sends the write to the other regions itself.

use super::{WriteDone, WriteOperation};
use crate::Effects;
use crate::attempts::{Replicas, travel_ms};
use crate::client::{Core, Now};
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::quorum::Side;

/// How far the forwarder may lag behind a replica that has answered, before that one is asked as
/// well. Twice that replica's response time is added: each substitute sends another copy to every
/// region, which must not become the rule under load.
const FORWARDER_MS: u64 = 50;

/// The progress of a write that is sent only to the client's region.
#[derive(Debug, Default)]
pub(super) struct Forwarding {
    /// The replicas that were asked to forward it, in order.
    asked: Nodes,
    /// When the last one was asked, by the monotonic clock.
    asked_ms: u64,
    /// When it is replaced. This is set once there is a substitute.
    until_ms: Option<u64>,
    /// One of them has acknowledged it.
    is_stored: bool,
}

impl WriteOperation {
    /// Drops the replicas of other regions and chooses the forwarder, if the write can stay local.
    /// Call it before the first messages are sent under a view or timestamp.
    pub(super) fn choose_route(&mut self, core: &Core, now: Now) {
        self.forwarding = None;
        let is_local = matches!(
            self.ctx.level,
            Level::One | Level::Available | Level::LocalQuorum
        );
        let local = is_local.then(|| self.ctx.local_replicas()).flatten();
        let Some(local) = local.filter(|_| !self.completed) else {
            self.has_far_replicas = self.replicas.iter().any(|one| core.is_far(one.node));
            return;
        };
        let needs_region = self.ctx.level == Level::LocalQuorum;
        let is_reachable = needs_region || local.all().any(|node| !core.peers.is_down(node));
        self.has_far_replicas = !is_reachable
            || !self.quorum.is_met(|node| local.contains(node))
            || self.taken.iter().any(|node| !local.contains(*node));
        if self.has_far_replicas {
            return;
        }
        self.replicas.retain(|node| local.contains(node));
        // A future replica may not be ready, and a sibling's dot assigner is not sent the record.
        let current = local.regions.iter().flat_map(|list| &list.nodes).copied();
        let mut asked: Nodes = current
            .filter(|node| !self.replicas.is_done(*node))
            .collect();
        core.rank(Side::Write, &self.ctx.op, &self.quorum, &mut asked, now);
        asked.truncate(1);
        self.forwarding = Some(Forwarding {
            asked,
            asked_ms: now.mono_ms,
            until_ms: None,
            is_stored: false,
        });
    }

    /// Whether this replica's messages ask it to forward the write.
    pub(super) fn is_forwarder(&self, node: NodeId) -> bool {
        let forwarding = self.forwarding.as_ref();
        forwarding.is_some_and(|forwarding| forwarding.asked.contains(&node))
    }

    /// Takes a replica's acknowledgement. Returns whether it repeats an earlier one.
    pub(super) fn record_forwarded(&mut self, node: NodeId) -> bool {
        let forwarding = self.forwarding.as_mut();
        let Some(forwarding) = forwarding.filter(|one| one.asked.contains(&node)) else {
            return false;
        };
        forwarding.is_stored = true;
        self.taken.contains(&node)
    }

    /// Whether the other regions do not have to be told anything more.
    pub(super) fn is_forwarded(&self) -> bool {
        let forwarding = self.forwarding.as_ref();
        forwarding.is_none_or(|forwarding| forwarding.is_stored)
    }

    /// Replaces a forwarder that has failed or lags, or sends the write directly.
    pub(super) fn ensure_forwarder(
        &mut self,
        core: &Core,
        now: Now,
        effects: &mut Effects<WriteDone>,
    ) {
        let replica_nodes = &self.replicas;
        let timeout_ms = self.ctx.timeout_ms;
        let pending = self.forwarding.as_mut();
        let Some(forwarding) = pending.filter(|one| !one.is_stored && !self.completed) else {
            return;
        };
        let is_expected = forwarding
            .asked
            .last()
            .is_some_and(|node| replica_nodes.is_prompt(*node));
        if let Some(node) = forwarding.substitute(replica_nodes) {
            let took_ms = now.mono_ms.saturating_sub(forwarding.asked_ms);
            let lag_ms = FORWARDER_MS + 2 * took_ms + travel_ms(self.change.value_bytes());
            let until_ms = now.mono_ms + lag_ms.min(timeout_ms / 4);
            if is_expected && now.mono_ms < *forwarding.until_ms.get_or_insert(until_ms) {
                return;
            }
            forwarding.asked.push(node);
            forwarding.asked_ms = now.mono_ms;
            forwarding.until_ms = forwarding.substitute(replica_nodes).map(|_| until_ms);
            return self.send(node, now, effects);
        }
        // A local quorum gains nothing from other regions until it is met.
        let is_hopeless = self.ctx.level == Level::LocalQuorum
            && !self.quorum.is_met(|node| self.taken.contains(&node));
        if is_hopeless
            || replica_nodes
                .iter()
                .any(|one| replica_nodes.is_prompt(one.node))
        {
            return;
        }
        self.forwarding = None;
        self.has_far_replicas = true;
        let replicas = self.ctx.replicas();
        self.replicas.add(core, now, &self.ctx, replicas.all());
        self.send_to_idle(now, effects);
    }

    /// When a lagging forwarder is replaced.
    pub(super) fn forwarder_wake_ms(&self) -> Option<u64> {
        let pending = |one: &&Forwarding| !one.is_stored && !self.completed;
        let forwarding = self.forwarding.as_ref().filter(pending)?;
        forwarding
            .substitute(&self.replicas)
            .and(forwarding.until_ms)
    }
}

impl Forwarding {
    /// A replica that has acknowledged the write and has not been asked to forward it.
    fn substitute(&self, replicas: &Replicas) -> Option<NodeId> {
        let mut nodes = replicas.iter().map(|replica| replica.node);
        nodes.find(|node| replicas.is_done(*node) && !self.asked.contains(node))
    }
}
