//! Orders the stops of nodes that are asked to stop at the same time.
//!
//! A node announces that it waits, and checks its peers. If it could stop, it announces a claim and
//! checks again. Of two nodes that claim at once, at least one sees the other's claim and waits
//! again. Among waiting nodes, the lowest id goes first.

use super::{Reason, lost_quorums, lost_voter_majority};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Heartbeat, StopIntent};
use annulet_protocol::view::View;

/// With fewer copies, any stop costs the quorum, however long it waits.
const COPIES_MIN: usize = 3;

/// A node that wants to stop.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    /// The node.
    pub own: NodeId,
    /// For how many seconds after its start a peer does not count, because clients may still have
    /// its former address.
    pub settle_s: u16,
}

impl Turn {
    /// Whether a peer is serving and is not about to stop.
    fn can_rely_on(self, peer: &Heartbeat) -> bool {
        let goes_first = match peer.stop {
            Some(StopIntent::Claimed) => true,
            Some(StopIntent::Waiting) => peer.node < self.own,
            None => false,
        };
        !goes_first && !peer.recovering && peer.uptime_s.is_none_or(|s| s >= self.settle_s)
    }
}

/// The reasons against a stop that waiting can cure, given fresh heartbeats of the peers.
#[must_use]
pub fn reasons_to_wait(view: &View, turn: Turn, heartbeats: &[Heartbeat]) -> Vec<Reason> {
    let reliable = heartbeats.iter().filter(|peer| turn.can_rely_on(peer));
    // A peer that is an epoch behind catches up at its next request.
    let peers = reliable.map(|peer| (peer.node, u64::MAX)).collect();
    let lost = lost_quorums(view, turn.own, &peers).into_iter();
    let longest = view.table.regions.iter().map(|table| table.length).max();
    let copies = |replicas: u8| usize::from(replicas.min(longest.unwrap_or(0)));
    let curable = lost.filter(|(replicas, (_, missing))| {
        !missing.is_empty() && copies(*replicas) * view.table.regions.len() >= COPIES_MIN
    });
    let quorums = curable.map(|(replicas, (partitions, missing))| Reason::Quorum {
        replicas,
        partitions: partitions.len() as u32,
        missing,
    });
    let voters = lost_voter_majority(view, turn.own, &peers);
    let voters = voters.filter(|_| view.tip.keepers.len() >= COPIES_MIN);
    quorums.chain(voters).collect()
}
