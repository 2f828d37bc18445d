//! Finds the writes of other regions that a pass leaves to forwarding, so that they cross the WAN
//! once and not once more for each replica.
//!
//! Those are the recent writes, and all since the oldest one that a replica of the range is still
//! delivering. A periodic complete pull skips nothing, which repairs keys that keep changing.

use super::lag::Peers;
use super::{Local, Timing};
use annulet_protocol::ids::NodeId;
use annulet_protocol::repair::{Forwarding, ListedKey};
use annulet_protocol::timestamp::Stamp;
use std::collections::BTreeMap;

/// Complete pulls are this many times [`Timing::forwarding_ms`] apart.
const COMPLETE_PULL_FACTOR: u64 = 8;
/// They are also this many times the forwarding lag apart, because they pull the whole backlog.
const COMPLETE_PULL_LAG_FACTOR: u64 = 60;

/// What one pass knows about forwarding.
#[derive(Debug)]
pub(super) struct Forwarded {
    forwarding_ms: u64,
    /// The cluster time at which the pass began.
    began_ms: u64,
    since_complete_ms: u64,
    /// The peers that have writes for this region.
    reports: BTreeMap<NodeId, Forwarding>,
}

/// The records that a pull skips.
#[derive(Clone, Copy, Debug)]
pub(super) struct Skipped {
    /// They were written between these cluster times.
    from_ms: u64,
    until_ms: u64,
    /// The timestamp of an open purge round.
    closed: Option<Stamp>,
}

impl Forwarded {
    /// Begins a pass. `complete_ms` is the monotonic time of the last complete pull.
    pub(super) fn new<S>(local: &Local<'_, S>, timing: Timing, complete_ms: u64) -> Self {
        Self {
            forwarding_ms: timing.forwarding_ms,
            began_ms: local.context.now_ms,
            since_complete_ms: local.mono_ms.saturating_sub(complete_ms),
            reports: BTreeMap::new(),
        }
    }

    pub(super) fn handle_report<S>(
        &mut self,
        local: &Local<'_, S>,
        peer: NodeId,
        report: Vec<Forwarding>,
    ) {
        let own = local.context.view.member(local.replica.node);
        let is_ours = |one: &Forwarding| own.is_some_and(|own| own.region == one.region);
        let ours = report.into_iter().find(is_ours);
        self.reports.extend(ours.map(|one| (peer, one)));
    }

    /// Takes the end of the reports. Returns whether the pass may skip anything.
    pub(super) fn finish_reports<S>(&mut self, local: &Local<'_, S>, peers: &Peers) -> bool {
        // After a cut, a stalled forwarder gets a moment to resume.
        let is_new = |ms| local.mono_ms < ms + self.forwarding_ms;
        self.reports
            .retain(|peer, one| !one.stalled || peers.reachable_since_ms(*peer).is_none_or(is_new));
        let lag_ms = self.began_ms - self.oldest_ms(self.reports.keys().copied());
        let period_ms = COMPLETE_PULL_FACTOR * self.forwarding_ms;
        self.since_complete_ms < period_ms.max(COMPLETE_PULL_LAG_FACTOR * lag_ms)
    }

    /// What to skip in a range with these replicas and this grace period.
    pub(super) fn skipped(
        &self,
        replicas: impl Iterator<Item = NodeId>,
        grace_ms: u64,
        closed: Option<Stamp>,
    ) -> Skipped {
        let before = |ms: u64| ms.saturating_sub(self.forwarding_ms);
        // An older write may be closed before it arrives.
        let open_ms = self.began_ms.saturating_sub(grace_ms);
        let waiting_ms = before(self.oldest_ms(replicas)).max(open_ms);
        Skipped {
            from_ms: waiting_ms.min(before(self.began_ms)),
            // The pass can take a while, but a timestamp far in the future would be skipped always.
            until_ms: self.began_ms + COMPLETE_PULL_FACTOR * self.forwarding_ms,
            closed,
        }
    }

    fn oldest_ms(&self, nodes: impl Iterator<Item = NodeId>) -> u64 {
        let reports = nodes.filter_map(|node| self.reports.get(&node));
        let oldest = reports.map(|report| report.oldest.millis());
        oldest.fold(self.began_ms, u64::min)
    }
}

impl Skipped {
    /// Whether a peer's record is skipped. `own` is the version that this replica has.
    ///
    /// A recent record may have replaced a write that an open round has to merge. It is skipped
    /// only if this replica has a successor of all such writes.
    pub(super) fn contains(self, theirs: &ListedKey, own: Option<Stamp>) -> bool {
        let written_ms = theirs.stamp.max(theirs.changed).millis();
        let is_merged = |closed| own.is_some_and(|own| own > closed);
        self.from_ms < written_ms && written_ms < self.until_ms && self.closed.is_none_or(is_merged)
    }
}
