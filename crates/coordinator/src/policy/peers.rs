//! Replica selection: the order in which replicas are asked.
//!
//! Replicas are ranked by proximity, then by speed. A node's score is its recent latency multiplied
//! by its known load, which is the load it reports plus this client's requests in flight to it.
//! This follows Prequal (Wydrowski et al., NSDI 2024) and C3 (Suresh et al., NSDI 2015). A node
//! that failed is ranked last until it responds again, and a slow one loses its zone's preference.
//!
//! No caller waits for a low-ranked node to be measured: an occasional read also probes that node,
//! without waiting for its response. Writes go to all replicas, so every replica's write latency is
//! known. An operation that only needs a quorum to write asks the replicas with the fastest disks
//! first.

use super::admission::{Admission, Buckets, Class};
use super::throttle::Throttle;
use crate::ByNode;
use crate::attempts::{READ_OVERDUE_MS, late_us};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Load;
use annulet_ring::quorum::Side;
use smallvec::SmallVec;

/// A new sample has weight 1 / `SMOOTHING` in the moving average.
const SMOOTHING: u64 = 8;
/// How long a reported load stays valid.
const REPORT_MS: u64 = 1_000;
/// How long a latency stays valid without a new sample.
const MEMORY_MS: u64 = 30_000;
/// How long a peer is assumed to stay full after it refused a hint, or a key at its quota.
const FULL_MS: u64 = 10_000;
/// The interval between probes of a peer that reads do not otherwise ask.
const PROBE_MS: u64 = 1_000;
/// Lower latencies are rounded up to this.
const MICROS_MIN: u64 = 256;
/// The number of operations in flight, as a peer reports it, that doubles its score.
const REPORTED_FULL: u64 = 256;
/// The number of this client's reads in flight that doubles a peer's score.
const OWN_FULL: u64 = 64;
/// The score difference, in doublings, at which one peer is much slower than another.
const MUCH: u32 = 3;
/// A peer is unresponsive once a reply is late by this much.
pub(crate) const UNRESPONSIVE_US: u64 = 200_000;

/// The latency, load and failure state of each node, as this client has observed them.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    peers: ByNode<Peer>,
    /// Until when some peer may be busy, in monotonic milliseconds.
    strained_ms: u64,
}

/// A queue this old is a sign of strain, which lasts longer than a throttle takes to recover.
const STRAINED_WAIT_MS: u64 = 500;
const STRAINED_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    reads: Times,
    writes: Times,
    load: Load,
    reported_ms: u64,
    /// The newest epoch that it has answered with; 0: none.
    epoch: u64,
    /// This client's reads in flight.
    under_way: u64,
    /// The age of the send queues.
    waiting: Admission,
    /// One throttle per message class.
    throttles: [Throttle; Class::ALL.len()],
    causes: [Causes; Class::ALL.len()],
    /// It failed, and has not answered since.
    failed: bool,
    has_answered: bool,
    /// The total wait of cancelled requests since its last reply.
    cancelled_us: u64,
    /// When it was last probed.
    probed_ms: Option<u64>,
    /// Until when it is assumed to have no space for hints.
    full_until_ms: u64,
    /// The last bucket whose quota it has reached, and until when that is assumed.
    quota: (u32, u64),
}

/// The buckets that a long queue and a throttle apply to.
#[derive(Clone, Copy, Debug, Default)]
struct Causes {
    waiting: Buckets,
    refused: Buckets,
    /// The next refusal after this time starts a new set.
    refused_until_ms: u64,
}

/// The recent latency of one node.
#[derive(Clone, Copy, Debug, Default)]
struct Times {
    /// The moving average; 0: unknown.
    us: u64,
    /// When it last answered.
    at_ms: u64,
    /// When the oldest request since then was sent.
    asked_ms: Option<u64>,
}

/// A node's sort key in the ranking. Lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Score {
    /// log2 of latency times load. The coarse scale lets similar peers share the load.
    Known(u32),
    /// No recent latency sample.
    Unknown,
}

impl Peers {
    /// Adds to a peer's reads in flight.
    pub fn record_sent(&mut self, node: NodeId, reads: u64) {
        self.peers.entry(node).or_default().under_way += reads;
    }

    /// Subtracts from a peer's reads in flight, whether or not they were answered.
    pub fn record_over(&mut self, node: NodeId, reads: u64) {
        let peer = self.peers.entry(node).or_default();
        peer.under_way = peer.under_way.saturating_sub(reads);
    }

    /// Notes that a request has left the client's queue, so that silence counts from now on.
    pub fn record_asked(&mut self, side: Side, node: NodeId, now_ms: u64) {
        let times = self.peers.entry(node).or_default().times_mut(side);
        times.asked_ms.get_or_insert(now_ms);
    }

    /// Notes the end of a request, whether or not it was answered.
    pub fn record_ended(&mut self, side: Side, node: NodeId) {
        self.peers.entry(node).or_default().times_mut(side).asked_ms = None;
    }

    /// Records a read or write latency.
    pub fn record_time(&mut self, side: Side, node: NodeId, now_ms: u64, took_us: u64) {
        let times = self.peers.entry(node).or_default().times_mut(side);
        let took_us = took_us.max(1);
        times.us = if times.are_known(now_ms) {
            (times.us * (SMOOTHING - 1) + took_us) / SMOOTHING
        } else {
            took_us
        };
        times.at_ms = now_ms;
    }

    /// Notes an answer of any kind, and the load that the peer reports.
    pub fn record_answer(&mut self, node: NodeId, now_ms: u64, load: Load) {
        let peer = self.peers.entry(node).or_default();
        peer.load = load;
        peer.reported_ms = now_ms;
        peer.failed = false;
        peer.has_answered = true;
        peer.cancelled_us = 0;
    }

    /// Notes the epoch that a peer has answered with.
    pub fn record_epoch(&mut self, node: NodeId, epoch: u64) {
        let peer = self.peers.entry(node).or_default();
        peer.epoch = peer.epoch.max(epoch);
    }

    /// Whether a peer's newest known epoch is older than this one.
    pub fn is_behind(&self, node: NodeId, epoch: u64) -> bool {
        let known = self.peers.get(&node).map(|peer| peer.epoch);
        known.is_some_and(|known| (1..epoch).contains(&known))
    }

    /// Notes how long the oldest message of this class has been waiting for a peer.
    pub fn record_waiting(&mut self, node: NodeId, class: Class, waits_ms: u64, now_ms: u64) {
        let peer = self.peers.entry(node).or_default();
        peer.waiting.record(class, waits_ms, now_ms);
        if waits_ms > STRAINED_WAIT_MS {
            self.strained_ms = now_ms + STRAINED_MS;
        }
    }

    /// The time until which a read enqueued at `came_ms` is known to have been queued for this
    /// peer.
    pub fn waited_until_ms(&self, node: NodeId, came_ms: u64) -> u64 {
        let peer = self.peers.get(&node);
        peer.map_or(0, |peer| peer.waiting.waited_until_ms(Class::Read, came_ms))
    }

    /// Records how many messages of a class a peer accepted, and how many it refused as overloaded.
    pub fn record_taken(
        &mut self,
        node: NodeId,
        class: Class,
        taken: u64,
        refused: u64,
        now_ms: u64,
    ) {
        let peer = self.peers.entry(node).or_default();
        peer.throttles[class as usize].record(taken, refused, now_ms);
        if refused > 0 {
            self.strained_ms = now_ms + STRAINED_MS;
        }
    }

    /// Notes the buckets that wait longest for a peer, and those that it has just refused.
    pub fn record_causes(
        &mut self,
        node: NodeId,
        class: Class,
        waiting: Buckets,
        refused: Buckets,
        now_ms: u64,
    ) {
        let causes = &mut self.peers.entry(node).or_default().causes[class as usize];
        causes.waiting = waiting;
        if refused.0 != 0 && now_ms >= causes.refused_until_ms {
            causes.refused = refused;
            causes.refused_until_ms = now_ms + REPORT_MS;
        }
        causes.refused.0 |= refused.0;
    }

    /// Whether any peer has recently refused work or had a long queue.
    pub fn is_strained(&self, now_ms: u64) -> bool {
        now_ms < self.strained_ms
    }

    /// Whether a peer's queue is too long for this timeout, or its throttle rejects this random
    /// draw. Only the buckets that cause the load are affected.
    pub fn is_busy(
        &mut self,
        node: NodeId,
        class: Class,
        bucket: u32,
        timeout_ms: u64,
        draw: u64,
        now_ms: u64,
    ) -> bool {
        self.peers.get_mut(&node).is_some_and(|peer| {
            let causes = &peer.causes[class as usize];
            peer.waiting.is_too_long(class, timeout_ms, now_ms) && causes.waiting.covers(bucket)
                || peer.throttles[class as usize].holds(draw, now_ms)
                    && causes.refused.covers(bucket)
        })
    }

    /// Notes that a peer could not be reached or did not answer.
    pub fn record_failure(&mut self, node: NodeId) {
        self.peers.entry(node).or_default().failed = true;
    }

    /// Records the wait of a cancelled request. Enough of these without a reply mark the peer as
    /// failed. Otherwise callers with short timeouts would keep choosing a dead node.
    pub fn record_cancelled(&mut self, node: NodeId, now_ms: u64, waited_us: u64) {
        // A read that has lost to its hedge would have taken at least this long.
        let average_us = self.average_us(Side::Read, node, now_ms);
        if average_us.is_some_and(|us| waited_us > late_us(us)) {
            self.record_time(Side::Read, node, now_ms, waited_us);
        }
        let peer = self.peers.entry(node).or_default();
        peer.cancelled_us = peer.cancelled_us.saturating_add(waited_us);
        peer.failed |= peer.cancelled_us >= READ_OVERDUE_MS * 1_000;
    }

    /// Whether a peer has ever replied to this client.
    pub fn has_answered(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.has_answered)
    }

    /// Whether a peer has failed and not replied since.
    pub fn is_down(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.failed)
    }

    /// Whether a peer is down, or has a write in flight that it is unlikely to answer soon.
    pub fn is_unresponsive(&self, node: NodeId, now_ms: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| {
            let times = peer.writes;
            peer.failed || times.silent_us(now_ms) > late_us(times.us) + UNRESPONSIVE_US
        })
    }

    /// The moving average of a peer's latency, unless it is unknown or old.
    pub fn average_us(&self, side: Side, node: NodeId, now_ms: u64) -> Option<u64> {
        let times = self.peers.get(&node)?.times(side);
        times.are_known(now_ms).then_some(times.us)
    }

    /// A peer's recent latency in milliseconds, for reads or writes, whichever is shorter.
    pub fn round_trip_ms(&self, node: NodeId, now_ms: u64) -> Option<u64> {
        let peer = self.peers.get(&node)?;
        let known = [peer.reads, peer.writes]
            .into_iter()
            .filter(|t| t.are_known(now_ms));
        known.map(|times| times.us / 1_000).min()
    }

    /// Whether a peer is known to take several times as long as another one.
    pub fn is_much_slower(&self, side: Side, node: NodeId, other: NodeId, now_ms: u64) -> bool {
        let score = |node| self.peers.get(&node).map(|peer| peer.score(side, now_ms));
        let scores = score(node).zip(score(other));
        scores.is_some_and(|(score, other)| score.is_much_worse(other))
    }

    /// Records that a peer has no space for hints.
    pub fn record_full(&mut self, node: NodeId, now_ms: u64) {
        self.peers.entry(node).or_default().full_until_ms = now_ms + FULL_MS;
    }

    /// Whether a peer recently had no space for hints.
    pub fn is_full(&self, node: NodeId, now_ms: u64) -> bool {
        let peer = self.peers.get(&node);
        peer.is_some_and(|peer| now_ms < peer.full_until_ms)
    }

    /// Records that a peer has refused a new key at the quota of a bucket.
    pub fn record_quota(&mut self, node: NodeId, bucket: u32, now_ms: u64) {
        self.peers.entry(node).or_default().quota = (bucket, now_ms + FULL_MS);
    }

    /// Whether a peer has recently refused a new key of this bucket.
    pub fn is_at_quota(&self, node: NodeId, bucket: u32, now_ms: u64) -> bool {
        let quota = self.peers.get(&node).map(|peer| peer.quota);
        quota.is_some_and(|(full, until_ms)| full == bucket && now_ms < until_ms)
    }

    /// Whether a probe of this peer is due. If so, records it as sent.
    pub fn take_probe(&mut self, node: NodeId, now_ms: u64) -> bool {
        let peer = self.peers.entry(node).or_default();
        let Times { us, at_ms, .. } = peer.reads;
        let heard = us > 0 && at_ms + PROBE_MS > now_ms && !peer.failed;
        let probed = peer
            .probed_ms
            .is_some_and(|at_ms| at_ms + PROBE_MS > now_ms);
        if heard || probed {
            return false;
        }
        peer.probed_ms = Some(now_ms);
        true
    }

    /// Forgets peers that are no longer members.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.peers.retain(|node, _| is_member(*node));
    }

    /// Sorts candidates, best first. `distance`: 0 in the client's zone, 1 in its region, 2
    /// elsewhere. `random` breaks ties.
    pub fn rank(
        &self,
        side: Side,
        candidates: &mut [NodeId],
        now_ms: u64,
        random: u64,
        distance: impl Fn(NodeId) -> u8,
    ) {
        let place = |node: &NodeId| {
            let peer = self.peers.get(node);
            let score = peer.map_or(Score::Unknown, |peer| peer.score(side, now_ms));
            // Mix twice, because consecutive node ids differ only in their low bits.
            let mixed = (node.0 ^ random).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let tie = (mixed ^ (mixed >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let failed = peer.is_some_and(|peer| peer.failed);
            ((failed, distance(*node), score, tie), *node)
        };
        let mut places: SmallVec<_, 6> = candidates.iter().map(place).collect();
        let near = places
            .iter()
            .filter(|((failed, distance, ..), _)| !failed && *distance < 2);
        let best = near.map(|((_, _, score, _), _)| *score).min();
        for ((_, distance, score, _), _) in &mut places {
            if *distance == 0 && best.is_some_and(|best| score.is_much_worse(best)) {
                *distance = 1;
            }
        }
        places.sort_by_key(|(place, _)| *place);
        for (candidate, (_, node)) in candidates.iter_mut().zip(places) {
            *candidate = node;
        }
    }
}

impl Times {
    fn are_known(&self, now_ms: u64) -> bool {
        self.us > 0 && self.at_ms + MEMORY_MS > now_ms
    }

    /// The least time for which a request has been unanswered, by a clock of whole milliseconds.
    fn silent_us(&self, now_ms: u64) -> u64 {
        self.asked_ms
            .map_or(0, |ms| now_ms.saturating_sub(ms + 1) * 1_000)
    }
}

impl Score {
    fn is_much_worse(self, other: Self) -> bool {
        matches!((self, other), (Self::Known(own), Self::Known(other)) if own >= other + MUCH)
    }
}

impl Peer {
    fn times(&self, side: Side) -> &Times {
        match side {
            Side::Read => &self.reads,
            Side::Write => &self.writes,
        }
    }

    fn times_mut(&mut self, side: Side) -> &mut Times {
        match side {
            Side::Read => &mut self.reads,
            Side::Write => &mut self.writes,
        }
    }

    fn score(&self, side: Side, now_ms: u64) -> Score {
        let times = self.times(side);
        if !times.are_known(now_ms) {
            return Score::Unknown;
        }
        let reported = if self.reported_ms + REPORT_MS > now_ms {
            u64::from(self.load.in_flight)
        } else {
            0
        };
        // In 16ths of the work of an idle peer.
        let work = 16 + 16 * reported / REPORTED_FULL + 16 * self.under_way / OWN_FULL;
        let silent_us = times.silent_us(now_ms);
        let us = if silent_us > late_us(times.us) {
            silent_us
        } else {
            times.us
        };
        Score::Known((us.max(MICROS_MIN).saturating_mul(work) / 16).ilog2())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rank(peers: &Peers, now_ms: u64, random: u64) -> Vec<u64> {
        let mut nodes = [NodeId(1), NodeId(2), NodeId(3)];
        peers.rank(Side::Read, &mut nodes, now_ms, random, |node| {
            if node.0 == 3 { 1 } else { 0 }
        });
        nodes.iter().map(|node| node.0).collect()
    }

    fn answered(peers: &mut Peers, node: u64, now_ms: u64, took_us: u64) {
        peers.record_answer(NodeId(node), now_ms, Load::default());
        peers.record_time(Side::Read, NodeId(node), now_ms, took_us);
    }

    #[test]
    fn only_the_buckets_that_overload_a_node_are_shed() {
        let node = NodeId(1);
        let [waiting, refused] = [1, 2].map(|bucket| Buckets::from_iter([bucket]));
        let mut peers = Peers::default();
        for now_ms in (0..1_000).step_by(10) {
            peers.record_taken(node, Class::Write, 0, 100, now_ms);
            peers.record_waiting(node, Class::Write, 1_500, now_ms);
            peers.record_causes(node, Class::Write, waiting, refused, now_ms);
        }
        let is_busy = |bucket| peers.is_busy(node, Class::Write, bucket, 2_000, 999, 1_000);
        assert_eq!([1, 2, 3].map(is_busy), [true, true, false]);
    }

    #[test]
    fn near_and_quick_peers_come_first_and_failed_ones_last_until_they_answer() {
        let mut peers = Peers::default();
        answered(&mut peers, 1, 10, 20_000);
        answered(&mut peers, 2, 10, 300);
        assert_eq!(rank(&peers, 20, 0), [2, 1, 3]);
        peers.record_failure(NodeId(2));
        assert!(peers.is_down(NodeId(2)));
        assert_eq!(rank(&peers, 20_000, 0), [1, 3, 2]);
        answered(&mut peers, 2, 20_001, 300);
        assert_eq!(rank(&peers, 20_002, 0), [2, 1, 3]);
    }

    #[test]
    fn peer_is_marked_down_after_enough_abandoned_requests() {
        let mut peers = Peers::default();
        for _ in 0..9 {
            peers.record_cancelled(NodeId(1), 10, READ_OVERDUE_MS * 100);
        }
        assert!(!peers.is_down(NodeId(1)));
        answered(&mut peers, 1, 10, 300);
        peers.record_cancelled(NodeId(1), 10, READ_OVERDUE_MS * 900);
        assert!(!peers.is_down(NodeId(1)), "the peer has answered since");
        peers.record_cancelled(NodeId(1), 10, READ_OVERDUE_MS * 100);
        assert!(peers.is_down(NodeId(1)));
    }

    #[test]
    fn much_slower_peer_loses_its_zones_preference_but_not_its_regions() {
        let first = |own_us, distance_of_others| {
            let mut peers = Peers::default();
            for (node, us) in [(1, own_us), (2, 5_000), (3, 5_000)] {
                answered(&mut peers, node, 10, us);
            }
            let mut nodes = [NodeId(1), NodeId(2), NodeId(3)];
            let distance = |node: NodeId| if node.0 == 1 { 0 } else { distance_of_others };
            peers.rank(Side::Read, &mut nodes, 20, 0, distance);
            nodes[0] == NodeId(1)
        };
        assert!(first(15_000, 1));
        assert!(!first(50_000, 1));
        assert!(first(50_000, 2));
    }

    #[test]
    fn silence_lowers_the_rank_until_the_request_ends() {
        let mut peers = Peers::default();
        answered(&mut peers, 1, 10, 300);
        answered(&mut peers, 2, 10, 600);
        peers.record_asked(Side::Read, NodeId(1), 10);
        assert_eq!(rank(&peers, 12, 0)[0], 1);
        assert_eq!(rank(&peers, 13, 0)[0], 2);
        peers.record_ended(Side::Read, NodeId(1));
        assert_eq!(rank(&peers, 13, 0)[0], 1);
        (0..4).for_each(|_| peers.record_cancelled(NodeId(1), 13, 4_000));
        assert_eq!(rank(&peers, 13, 0)[0], 2, "it keeps losing to its hedges");
    }

    #[test]
    fn equal_peers_rank_first_equally_often() {
        let mut first = [0; 3];
        for number in 0..3_000u64 {
            let random = number.wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let mut nodes = [NodeId(1), NodeId(2), NodeId(3)];
            Peers::default().rank(Side::Read, &mut nodes, 20, random, |_| 0);
            first[nodes[0].0 as usize - 1] += 1;
        }
        let even = 900..1_100;
        assert!(first.iter().all(|times| even.contains(times)), "{first:?}");
    }

    #[test]
    fn slow_disk_lowers_the_rank_only_for_writes() {
        let mut peers = Peers::default();
        for (node, write_us) in [(1, 40_000), (2, 900), (3, 1_000)] {
            answered(&mut peers, node, 10, 300);
            peers.record_time(Side::Write, NodeId(node), 10, write_us);
        }
        let last = |side, random| {
            let mut nodes = [NodeId(1), NodeId(2), NodeId(3)];
            peers.rank(side, &mut nodes, 20, random, |_| 0);
            nodes[2]
        };
        let of = |side| {
            (0..64)
                .filter(|n| last(side, n << 20 | n) == NodeId(1))
                .count()
        };
        assert_eq!(of(Side::Write), 64);
        assert!(of(Side::Read) < 64);
    }

    #[test]
    fn slow_peer_stays_behind_while_it_is_not_asked() {
        let mut peers = Peers::default();
        answered(&mut peers, 1, 10, 50_000);
        for now_ms in (10..20_000).step_by(500) {
            answered(&mut peers, 2, now_ms, 300);
            assert_eq!(rank(&peers, now_ms, 0)[0], 2, "at {now_ms}");
        }
        assert_eq!(
            rank(&peers, 40_000, 0)[0],
            2,
            "an unknown latency must rank later"
        );
    }

    #[test]
    fn a_busy_peer_comes_after_an_idle_one() {
        let mut peers = Peers::default();
        let busy = Load {
            in_flight: 5_000,
            service_us: 10,
        };
        for node in [1, 2] {
            answered(&mut peers, node, 10, 300);
        }
        peers.record_answer(NodeId(1), 10, busy);
        assert_eq!(rank(&peers, 20, 0), [2, 1, 3]);
        assert_eq!(
            rank(&peers, 2_000, 0),
            rank(&Peers::default(), 0, 0),
            "stale"
        );
        peers.record_sent(NodeId(2), 500);
        assert_eq!(
            rank(&peers, 2_000, 0),
            [1, 2, 3],
            "this client's own requests in flight must count"
        );
        peers.record_over(NodeId(2), 500);
        assert_eq!(rank(&peers, 2_000, 0), rank(&Peers::default(), 0, 0));
    }

    #[test]
    fn unused_peer_is_probed_once_a_second() {
        let mut peers = Peers::default();
        let tries = |peers: &mut Peers, from_ms: u64, until_ms: u64| {
            (from_ms..until_ms)
                .filter(|ms| peers.take_probe(NodeId(1), *ms))
                .count()
        };
        assert_eq!(tries(&mut peers, 0, 5_000), 5);
        answered(&mut peers, 1, 5_000, 300);
        assert_eq!(
            tries(&mut peers, 5_001, 6_000),
            0,
            "the peer has just answered"
        );
        peers.record_failure(NodeId(1));
        assert_eq!(tries(&mut peers, 6_001, 7_000), 1);
    }

    #[test]
    fn full_peer_is_offered_records_again_after_a_delay() {
        let mut peers = Peers::default();
        assert!(!peers.is_full(NodeId(1), 0));
        peers.record_full(NodeId(1), 5);
        assert!(peers.is_full(NodeId(1), 5 + FULL_MS - 1));
        assert!(!peers.is_full(NodeId(1), 5 + FULL_MS));
    }

    #[test]
    fn equal_peers_share_the_load() {
        let firsts = (0..64u64).map(|n| rank(&Peers::default(), 0, n << 20 | n)[0]);
        let first = firsts.filter(|node| *node == 1).count();
        assert!((8..=56).contains(&first), "{first}");
    }
}
