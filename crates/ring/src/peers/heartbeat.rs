//! Chooses the peers of each heartbeat round, and measures how long each neighbor has been silent.
//!
//! A heartbeat in either direction counts as contact, so a node sends its own only to its
//! successors, and to a predecessor whose heartbeats have stopped.

use super::overlay::Overlay;
use annulet_protocol::ids::NodeId;
use annulet_protocol::survey::Silence;
use std::collections::BTreeMap;

/// The default pause between two rounds, in milliseconds.
pub const INTERVAL_MS: u64 = 5_000;
/// The time that a peer has to answer, in milliseconds.
pub const TIMEOUT_MS: u64 = 2_000;
/// After this many rounds without contact, a predecessor is sent heartbeats too.
const ROUNDS_UNTIL_PROBED: u32 = 2;
/// After this many rounds without contact, a neighbor is reported as silent.
const ROUNDS_UNTIL_SILENT: u32 = 3;
/// After this many failed heartbeats in a row, a peer counts as lost.
const FAILURES_UNTIL_LOST: u32 = 2;

/// One node's record of its neighbors.
#[derive(Clone, Debug)]
pub struct Heartbeats {
    own: NodeId,
    /// A longer round counts as this long, so that a pause of this node or a jump of its clock is
    /// not taken for a neighbor's silence.
    round_ms_max: u64,
    began_ms: u64,
    /// Sorted by id.
    neighbors: Vec<Neighbor>,
    /// The peers of the current round whose last heartbeat from this node has failed.
    failing: BTreeMap<NodeId, Failing>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Failing {
    failures: u32,
    /// Whether its own heartbeats have arrived since it was lost.
    is_heard: bool,
}

#[derive(Clone, Copy, Debug)]
struct Neighbor {
    node: NodeId,
    /// The rounds that have begun since the last contact.
    rounds: u32,
    /// The length of those that have ended.
    silent_ms: u64,
}

/// The peers of one round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    /// Peers of many rounds, whose connections are worth keeping open. Sorted by id.
    pub regular: Vec<NodeId>,
    /// A random member. It may be a candidate for a metadata voter, or have a diverged log.
    pub occasional: Option<NodeId>,
}

impl Heartbeats {
    /// The state at the start of a node that pauses for `interval_ms` between rounds.
    pub fn new(own: NodeId, interval_ms: u64) -> Self {
        Self {
            own,
            round_ms_max: interval_ms.saturating_add(TIMEOUT_MS),
            began_ms: 0,
            neighbors: Vec::new(),
            failing: BTreeMap::new(),
        }
    }

    /// Begins a round. `now_ms` is a monotonic time, and `random` any random number.
    pub fn begin_round(
        &mut self,
        overlay: &Overlay,
        voters: &[NodeId],
        now_ms: u64,
        random: u64,
    ) -> Round {
        let ended_ms = now_ms.saturating_sub(self.began_ms).min(self.round_ms_max);
        self.began_ms = now_ms;
        let aged = |node| {
            let known = self.place(node).map(|at| self.neighbors[at]);
            let (rounds, silent_ms) = known.map_or((0, 0), |one| (one.rounds, one.silent_ms));
            Neighbor {
                node,
                rounds: rounds.saturating_add(1),
                silent_ms: silent_ms.saturating_add(if rounds > 0 { ended_ms } else { 0 }),
            }
        };
        self.neighbors = overlay.neighbors(self.own).into_iter().map(aged).collect();
        let overdue = self.missed(ROUNDS_UNTIL_PROBED).map(|one| one.node);
        let failing = self.failing.keys().copied();
        let overdue = overdue.chain(failing.filter(|node| self.place(*node).is_some()));
        let peers = overlay.successors(self.own).into_iter().chain(overdue);
        let regular = with_fellow_voters(peers.collect(), voters, self.own);
        self.failing.retain(|node, _| regular.contains(node));
        let members = overlay.members();
        let drawn = members.get((random % members.len().max(1) as u64) as usize);
        let occasional = drawn.filter(|node| **node != self.own && !regular.contains(node));
        Round {
            occasional: occasional.copied(),
            regular,
        }
    }

    /// Records that a node answered a heartbeat, or sent one.
    pub fn handle_contact(&mut self, node: NodeId) {
        if let Some(at) = self.place(node) {
            (self.neighbors[at].rounds, self.neighbors[at].silent_ms) = (0, 0);
        }
    }

    /// Records that a peer answered this node's heartbeat. Returns whether it had been lost.
    pub fn handle_answer(&mut self, node: NodeId) -> bool {
        self.handle_contact(node);
        self.failing.remove(&node).is_some_and(Failing::is_lost)
    }

    /// Records that a heartbeat to a regular peer failed. Returns whether it is lost from now on.
    pub fn handle_failure(&mut self, node: NodeId) -> bool {
        let failing = self.failing.entry(node).or_default();
        failing.failures = failing.failures.saturating_add(1);
        failing.failures == FAILURES_UNTIL_LOST
    }

    /// Records a peer's own heartbeat. Returns whether it is the first since the peer was lost, so
    /// that the peer has probably returned.
    pub fn handle_heartbeat(&mut self, node: NodeId) -> bool {
        self.handle_contact(node);
        let lost = self.failing.get_mut(&node).filter(|one| one.is_lost());
        lost.is_some_and(|lost| !std::mem::replace(&mut lost.is_heard, true))
    }

    /// The peers that do not answer this node, sorted by id.
    pub fn lost(&self) -> impl Iterator<Item = NodeId> {
        let lost = self.failing.iter().filter(|(_, one)| one.is_lost());
        lost.map(|(node, _)| *node)
    }

    /// The lost peers that are running, because the link to them works in one direction.
    pub fn one_way_peers(&self) -> Vec<NodeId> {
        let is_running = |node| {
            let neighbor = self.place(node).map(|at| self.neighbors[at]);
            neighbor.is_some_and(|one| one.rounds <= ROUNDS_UNTIL_PROBED)
        };
        let heard = self.failing.iter().filter(|(_, one)| one.is_heard);
        heard
            .map(|(node, _)| *node)
            .filter(|node| is_running(*node))
            .collect()
    }

    /// The silent neighbors, sorted by id.
    pub fn silences(&self) -> Vec<Silence> {
        let silent = self.missed(ROUNDS_UNTIL_SILENT);
        let reports = silent.map(|one| (one.node, self.own, one.silent_ms));
        reports.map(Silence::from).collect()
    }

    /// The neighbors without contact in this many whole rounds.
    fn missed(&self, rounds: u32) -> impl Iterator<Item = &Neighbor> {
        self.neighbors.iter().filter(move |one| one.rounds > rounds)
    }

    fn place(&self, node: NodeId) -> Option<usize> {
        let found = self.neighbors.binary_search_by_key(&node, |one| one.node);
        found.ok()
    }
}

impl Failing {
    fn is_lost(self) -> bool {
        self.failures >= FAILURES_UNTIL_LOST
    }
}

/// The peers that a starting node asks: all that remember its store incarnation.
pub fn at_start(overlay: &Overlay, voters: &[NodeId], own: NodeId) -> Vec<NodeId> {
    with_fellow_voters(overlay.neighbors(own), voters, own)
}

/// Voters watch each other, so that another one takes over when the controller fails.
fn with_fellow_voters(mut peers: Vec<NodeId>, voters: &[NodeId], own: NodeId) -> Vec<NodeId> {
    if voters.contains(&own) {
        peers.extend(voters.iter().filter(|voter| **voter != own));
    }
    peers.sort_unstable();
    peers.dedup();
    peers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::overlay::tests::overlay;

    const OWN: NodeId = NodeId(1);

    #[test]
    fn a_round_has_few_peers_and_only_voters_contact_the_voters() {
        let overlay = overlay(5_000);
        let voters = [1, 2, 3].map(NodeId);
        let round = |own| Heartbeats::new(own, 5_000).begin_round(&overlay, &voters, 0, 77);
        assert_eq!(round(NodeId(9)).regular, overlay.successors(NodeId(9)));
        assert_eq!(round(NodeId(9)).occasional, Some(NodeId(78)));
        assert!(round(OWN).regular.starts_with(&voters[1..]));
        assert_eq!(round(OWN).regular.len(), 10);
    }

    #[test]
    fn a_peer_is_lost_and_found_once_whether_or_not_its_own_heartbeats_arrive() {
        let overlay = overlay(3);
        let peer = NodeId(2);
        let mut heartbeats = Heartbeats::new(OWN, 5_000);
        let mut fail = || {
            let round = heartbeats.begin_round(&overlay, &[], 0, 0);
            assert!(round.regular.contains(&peer));
            heartbeats.handle_failure(peer)
        };
        assert_eq!([fail(), fail(), fail()], [false, true, false]);
        assert!(heartbeats.one_way_peers().is_empty());
        assert!(heartbeats.handle_heartbeat(peer) && !heartbeats.handle_heartbeat(peer));
        assert!(heartbeats.lost().eq([peer]) && heartbeats.one_way_peers() == [peer]);
        assert!(heartbeats.handle_answer(peer) && !heartbeats.handle_answer(peer));
        assert_eq!(heartbeats.lost().count(), 0);
    }

    #[test]
    fn a_neighbor_is_probed_and_then_reported_until_its_next_contact() {
        let overlay = overlay(100);
        let neighbors = overlay.neighbors(OWN);
        let successors = overlay.successors(OWN);
        let silent = *neighbors.iter().find(|n| !successors.contains(n)).unwrap();
        let mut heartbeats = Heartbeats::new(OWN, 5_000);
        let mut round = |now_ms, is_heard: bool| {
            let round = heartbeats.begin_round(&overlay, &[], now_ms, 0);
            let heard = neighbors.iter().filter(|node| is_heard || **node != silent);
            heard.for_each(|node| heartbeats.handle_contact(*node));
            let reported = heartbeats.silences().first().map(|one| (one.node, one.ms));
            (round.regular.contains(&silent), reported)
        };
        assert_eq!(round(0, true), (false, None));
        assert_eq!(round(5_000, false), (false, None));
        assert_eq!(round(10_000, false), (false, None));
        assert_eq!(round(15_000, false), (true, None));
        assert_eq!(round(20_000, false), (true, Some((silent, 15_000))));
        let after_a_jump = round(9_000_000, false);
        assert_eq!(after_a_jump, (true, Some((silent, 22_000))));
        assert_eq!(round(9_005_000, true), (true, None));
        assert_eq!(round(9_010_000, false), (false, None));
    }
}
