//! The state that request handlers and background tasks share.

use crate::background::Background;
use crate::budget::Budget;
use crate::clock;
use crate::config::Limits;
use crate::delegate::Delegate;
use crate::metadata::Metadata;
use crate::metadata::membership::Membership;
use crate::meters::Meters;
use crate::metrics::Metrics;
use crate::peers::Peers;
use crate::peers::incarnation::KnownIncarnations;
use crate::peers::link::Links;
use crate::pipeline::Pipeline;
use crate::pipeline::served::ServedView;
use annulet_protocol::disk::DiskSpace;
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::message::DiskState;
use annulet_protocol::message::{Heartbeat, KnownStore};
use annulet_protocol::status::Readiness;
use annulet_protocol::view::{MemberState, View};
use annulet_replica::repair::marks::Loss;
use annulet_replica::workers;
use annulet_ring::rebalance::replacement;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;

/// The subsystems and settings of a running node.
pub(crate) struct State {
    pub(crate) node: NodeId,
    /// The random id of this start.
    pub(crate) start: Incarnation,
    pub(crate) metadata: Metadata,
    pub(crate) open_data: bool,
    pub(crate) frames: bool,
    pub(crate) limits: Limits,
    pub(crate) pipeline: Pipeline,
    pub(crate) peers: Peers,
    pub(crate) links: Links,
    pub(crate) known: KnownIncarnations,
    pub(crate) membership: Membership,
    /// The addresses in `join` or `peers`.
    pub(crate) seeds: Vec<String>,
    pub(crate) background: Background,
    pub(crate) delegate: Delegate,
    pub(crate) meters: Meters,
    pub(crate) metrics: Arc<Metrics>,
    /// The memory budget of requests and replies.
    pub(crate) memory: Arc<Budget>,
    pub(crate) stopping: AtomicBool,
}

impl State {
    /// Whether the node is still recovering from a torn write-ahead log.
    pub(crate) fn serves_nothing(&self) -> bool {
        self.metadata.is_recovering() || self.pipeline.ranges().marks().loss() == Some(Loss::Synced)
    }

    /// This node's heartbeat for a peer.
    pub(crate) fn heartbeat(&self, time_ms: u64, to: NodeId) -> Heartbeat {
        let disk = self.pipeline.disk().state();
        let first = self.metadata.first();
        let known = self.known.of(to);
        let served = self.served();
        let peer = served.view.member(to);
        let repair = self.workers().repair.lock().report(clock::mono_ms());
        let own = self.known.of(self.node);
        let mut replaces = self.membership.replaced();
        replaces.retain(|node| served.view.member(*node).is_some());
        Heartbeat {
            start: (to == self.node).then_some(self.start),
            replaces,
            stop: self.background.stop_intent.current(),
            uptime_s: self.peers.early_uptime_s(),
            repair_lag: repair.lags.iter().find(|lag| lag.peer == to).copied(),
            recovering: repair.recovering_ranges > 0,
            safe_ms: self.pipeline.clock().time().reported_safe_ms(clock::read()),
            clock_off: !self.pipeline.trusts_clock(),
            // A clone's store can have a greater age than the original's, after a torn log.
            store: own.filter(|own| own.age <= 1 || self.peers.own_address.is_reached()),
            known: known.map(|mark| KnownStore { node: to, mark }),
            peer_address: peer.map(|peer| peer.address.clone()),
            feature_level: self.metadata.levels.own,
            ..served.heartbeat(self.node, time_ms, disk, first)
        }
    }

    /// The approximate size of this node's data.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let usage = self.pipeline.engine().usage();
        usage.unflushed + usage.tables + usage.blobs
    }

    /// This node's disk, unless it cannot be measured.
    pub(crate) fn disk_space(&self) -> Option<DiskSpace> {
        let mut space = self.pipeline.disk().measure()?;
        space.stored_bytes = self.stored_bytes();
        Some(space)
    }

    /// The state that requests share with the background workers.
    pub(crate) fn workers(&self) -> &workers::Shared {
        self.pipeline.workers()
    }

    /// The view in effect, with its encoding.
    pub(crate) fn served(&self) -> Arc<ServedView> {
        self.metadata.served()
    }

    /// Whether this node serves.
    pub(crate) fn readiness(&self) -> Readiness {
        let recovering_ranges = || crate::background::repair::published(self).recovering_ranges;
        match self.pipeline.disk().state() {
            _ if self.stopping.load(Ordering::Acquire) => Readiness::Stopping,
            _ if self.serves_nothing() => Readiness::Rebuilding,
            _ if !self.metadata.has_begun() => Readiness::Starting,
            _ if !self.is_member() => Readiness::NoMember,
            _ if !self.peers.reachable.is_confirmed() => Readiness::Starting,
            _ if self.is_rebuilding() => Readiness::Rebuilding,
            _ if self.pipeline.is_stuck() => Readiness::Stuck,
            _ if recovering_ranges() > 0 => Readiness::Recovering,
            DiskState::Full => Readiness::DiskFull,
            DiskState::Filling => Readiness::DiskFilling,
            DiskState::Ok | DiskState::Other => Readiness::Ready,
        }
    }

    /// Whether this node is a member that has finished joining, and so can be a replica.
    pub(crate) fn is_member(&self) -> bool {
        let view = self.view();
        let member = view.member(self.node);
        member.is_some_and(|member| member.state != MemberState::Joining)
    }

    /// Whether this node replaces a member whose data has not been rebuilt yet.
    pub(crate) fn is_rebuilding(&self) -> bool {
        replacement::is_unfinished(&self.view(), self.node, &self.membership.replaced())
    }

    /// The view in effect.
    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.served().view)
    }
}
