//! Virtual time, and each node's heartbeats and gossip.

use super::network::{Call, Network};
use super::survey::Surveyor;
use super::{id, index};
use annulet_protocol::codec;
use annulet_protocol::features::SUPPORTED;
use annulet_protocol::ids::Incarnation;
use annulet_protocol::message::{DiskState, Heartbeat, KnownStore, StoreMark};
use annulet_protocol::metadata::{
    EpochRecord, MetadataAnswer, MetadataQuestion, MetadataReply, MetadataRequest, Offer,
};
use annulet_protocol::survey::{ClusterSummary, SurveyReply, ZoneSummary};
use annulet_protocol::view::View;
use annulet_ring::metadata;
use annulet_ring::peers::gossip::{self, FANOUT, Forwarding, PAUSE_MS};
use annulet_ring::peers::heartbeat::{Heartbeats, INTERVAL_MS, TIMEOUT_MS};
use annulet_ring::peers::overlay::Overlay;
use annulet_ring::peers::survey::{BUDGET_MS, whole_cluster};
use annulet_ring::rebalance::auto_remove::is_removable;
use annulet_ring::rebalance::controller::QUESTION_MS;
use rand::RngExt;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

/// The data of a node per unit of capacity.
pub(super) const STORED_BYTES: u64 = 250_000_000_000;
/// The time that a node has to fetch epochs, in milliseconds.
const FETCH_MS: u64 = 10_000;

#[derive(Debug)]
pub(super) struct World {
    pub(super) view: View,
    pub(super) overlay: Overlay,
    pub(super) nodes: Vec<Node>,
    pub(super) network: Network,
    pub(super) now_ms: u64,
    /// The free disk space of a node per unit of capacity.
    pub(super) spare_bytes: u64,
    /// If it is set: when each pair of nodes last had contact, the lower index first.
    pub(super) contacts: Option<HashMap<(usize, usize), u64>>,
    apply_ms: u64,
    heartbeat_bytes: usize,
    /// The size of an offer of the latest epoch, and of its reply.
    offer_bytes: [usize; 2],
    events: BinaryHeap<Reverse<(u64, usize, Event)>>,
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) heartbeats: Heartbeats,
    /// The speed of its monotonic clock, and the sum of that clock's jumps.
    pub(super) clock_percent: u64,
    pub(super) jumped_ms: u64,
    pub(super) epoch: u64,
    /// When it applied that epoch.
    pub(super) learned_ms: u64,
    /// For each successor, the progress and whether a message or a pause is under way.
    forwarding: [(Forwarding, bool); FANOUT],
    fetches_until_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Round,
    Learn(u64),
    /// The pause after a message to a successor has ended.
    Forward(usize),
}

impl World {
    pub(super) fn new(view: View, mut network: Network, apply_ms: u64) -> Self {
        let overlay = Overlay::new(view.members.ids());
        let mut events = BinaryHeap::new();
        let node = |at| {
            for peer in overlay.successors(id(at)) {
                network.preconnect(at, index(peer));
            }
            let first_ms = network.rng.random_range(0..INTERVAL_MS);
            events.push(Reverse((first_ms, at, Event::Round)));
            Node {
                heartbeats: Heartbeats::new(id(at), INTERVAL_MS),
                clock_percent: 100,
                jumped_ms: 0,
                epoch: view.epoch,
                learned_ms: 0,
                forwarding: [(Forwarding::new(view.epoch), false); FANOUT],
                fetches_until_ms: 0,
            }
        };
        Self {
            nodes: (0..view.members.len()).map(node).collect(),
            heartbeat_bytes: codec::encode(&heartbeat(&view)).len(),
            offer_bytes: [0; 2],
            spare_bytes: STORED_BYTES,
            contacts: None,
            now_ms: 0,
            view,
            overlay,
            network,
            apply_ms,
            events,
        }
    }

    /// A node's monotonic clock.
    pub(super) fn clock_ms(&self, at: usize) -> u64 {
        let node = &self.nodes[at];
        self.now_ms * node.clock_percent / 100 + node.jumped_ms
    }

    pub(super) fn run_for(&mut self, ms: u64) {
        let until_ms = self.now_ms + ms;
        while let Some(&Reverse((at_ms, at, event))) = self.events.peek()
            && at_ms <= until_ms
        {
            self.events.pop();
            self.now_ms = at_ms;
            match event {
                Event::Round => self.round(at),
                Event::Learn(epoch) => self.learn(at, epoch),
                Event::Forward(ring) => self.forward(at, ring),
            }
        }
        self.now_ms = until_ms;
    }

    /// Applies a decided record on its proposer, which announces it.
    pub(super) fn commit(&mut self, proposer: usize, record: &EpochRecord) {
        self.view = metadata::apply(&self.view, record).expect("a record for this view");
        let members = self.view.members.ids();
        let point = self.view.point();
        if self.overlay.members() != members {
            self.overlay = Overlay::new(members);
        }
        let cluster = self.view.cluster;
        let node = id(proposer);
        let question = MetadataQuestion::Offer(Offer::new(vec![record.encode()], point, point));
        let answer = MetadataAnswer::Holds(point);
        let reply = MetadataReply {
            cluster,
            node,
            answer,
        };
        let request = codec::encode(&MetadataRequest { cluster, question });
        self.offer_bytes = [request.len(), codec::encode(&reply).len()];
        let announced = gossip::announced_to(members, &self.view.tip.keepers, node);
        self.learn(proposer, point.number);
        for to in announced {
            self.offer(proposer, index(to), point.number - 1, false);
        }
    }

    /// Surveys the whole cluster. Returns the summary, and the milliseconds that it took.
    pub(super) fn survey(&mut self, at: usize) -> (ClusterSummary, u64) {
        let answer = |node| {
            let mut reply = SurveyReply::default();
            let mut zone = ZoneSummary::default();
            let member = self.view.member(node).expect("only members are asked");
            (zone.region, zone.zone) = (member.region.clone(), member.zone.clone());
            zone.capacity = member.capacity.into();
            zone.stored_bytes = zone.capacity * STORED_BYTES;
            zone.spare_bytes = zone.capacity * self.spare_bytes;
            reply.summary.zones = vec![zone];
            reply.summary.silences = self.nodes[index(node)].heartbeats.silences();
            (reply.summary.silences).retain(|one| is_removable(&self.view, one.node));
            reply.summary.epoch = self.nodes[index(node)].epoch;
            reply
        };
        let mut surveyor = Surveyor {
            network: &mut self.network,
            view: &self.view,
            answer: &answer,
        };
        let (reply, took_ms) = surveyor.run(id(at), whole_cluster(), BUDGET_MS);
        (reply.summary, took_ms)
    }

    fn schedule(&mut self, after_ms: u64, at: usize, event: Event) {
        let due = (self.now_ms + after_ms, at, event);
        self.events.push(Reverse(due));
    }

    fn round(&mut self, at: usize) {
        let mut longest_ms = 0;
        if !self.network.hosts[at].is_down {
            let clock_ms = self.clock_ms(at);
            let random = self.network.rng.random();
            let heartbeats = &mut self.nodes[at].heartbeats;
            let voters = &self.view.tip.keepers;
            let round = heartbeats.begin_round(&self.overlay, voters, clock_ms, random);
            let regular = round.regular.into_iter().map(|node| (node, true));
            for (to, is_lasting) in regular.chain(round.occasional.map(|node| (node, false))) {
                longest_ms = longest_ms.max(self.heartbeat(at, index(to), is_lasting));
            }
        }
        let pause_ms = INTERVAL_MS * 100 / self.nodes[at].clock_percent;
        self.schedule(longest_ms + pause_ms, at, Event::Round);
    }

    /// Returns the milliseconds that it takes.
    fn heartbeat(&mut self, from: usize, to: usize, is_lasting: bool) -> u64 {
        let call = Call {
            from,
            to,
            bytes: [self.heartbeat_bytes; 2],
            service_ms: 0,
            timeout_ms: TIMEOUT_MS,
            is_lasting,
        };
        let outcome = self.network.call(call, self.now_ms);
        if let Some(arrived_ms) = outcome.arrived_ms {
            self.hear(to, from, arrived_ms);
        }
        if outcome.is_answered {
            self.hear(from, to, outcome.ended_ms);
            if let Some(contacts) = &mut self.contacts {
                contacts.insert((from.min(to), from.max(to)), self.now_ms);
            }
        }
        outcome.ended_ms
    }

    /// A node hears from a peer, and fetches its epoch if that is newer.
    fn hear(&mut self, at: usize, peer: usize, after_ms: u64) {
        let epoch = self.nodes[peer].epoch;
        let node = &mut self.nodes[at];
        node.heartbeats.handle_contact(id(peer));
        if epoch <= node.epoch || self.now_ms < node.fetches_until_ms {
            return;
        }
        let call = Call {
            from: at,
            to: peer,
            bytes: [0, self.offer_bytes[0]],
            service_ms: 0,
            timeout_ms: FETCH_MS,
            is_lasting: true,
        };
        let outcome = self.network.call(call, self.now_ms);
        let fetched_ms = after_ms + outcome.ended_ms;
        node.fetches_until_ms = self.now_ms + fetched_ms;
        if outcome.is_answered {
            self.schedule(fetched_ms + self.apply_ms, at, Event::Learn(epoch));
        }
    }

    fn learn(&mut self, at: usize, epoch: u64) {
        let node = &mut self.nodes[at];
        if epoch <= node.epoch {
            return;
        }
        node.epoch = epoch;
        node.learned_ms = self.now_ms;
        for ring in 0..FANOUT {
            if !self.nodes[at].forwarding[ring].1 {
                self.forward(at, ring);
            }
        }
    }

    fn forward(&mut self, at: usize, ring: usize) {
        let newest = self.nodes[at].epoch;
        let (mut forwarding, _) = self.nodes[at].forwarding[ring];
        let next = (forwarding.next(newest)).zip(self.overlay.successor(id(at), ring));
        if let Some((after, successor)) = next {
            let (holds, took_ms) = self.offer(at, index(successor), after, true);
            forwarding.handle_reply(newest, holds);
            self.schedule(took_ms + PAUSE_MS, at, Event::Forward(ring));
        }
        self.nodes[at].forwarding[ring] = (forwarding, next.is_some());
    }

    /// Sends the epochs after this one. Returns the receiver's answer, and the time that it takes.
    fn offer(
        &mut self,
        from: usize,
        to: usize,
        after: u64,
        is_lasting: bool,
    ) -> (Option<u64>, u64) {
        let sent = self.nodes[from].epoch;
        let has = self.nodes[to].epoch;
        let is_news = (after..sent).contains(&has);
        let call = Call {
            from,
            to,
            bytes: self.offer_bytes,
            service_ms: if is_news { self.apply_ms } else { 0 },
            timeout_ms: QUESTION_MS,
            is_lasting,
        };
        let outcome = self.network.call(call, self.now_ms);
        if let Some(arrived_ms) = outcome.arrived_ms.filter(|_| is_news) {
            self.schedule(arrived_ms + self.apply_ms, to, Event::Learn(sent));
        }
        let holds = if is_news { sent } else { has };
        (outcome.is_answered.then_some(holds), outcome.ended_ms)
    }
}

/// A heartbeat with the usual fields.
fn heartbeat(view: &View) -> Heartbeat {
    let mark = StoreMark {
        store: Incarnation([1; 16]),
        age: 1_000_000,
    };
    let peer = &view.members[view.members.len() - 1];
    Heartbeat {
        cluster: view.cluster,
        node: id(0),
        epoch: 100_000,
        time_ms: 1_800_000_000_000,
        disk: DiskState::Ok,
        clock_off: false,
        hash: view.tip.hash,
        first: 1,
        generation: 0,
        store: Some(mark),
        known: Some(KnownStore {
            node: peer.id,
            mark,
        }),
        peer_address: Some(peer.address.clone()),
        feature_level: SUPPORTED,
        safe_ms: None,
        repair_lag: None,
        recovering: false,
        start: None,
        replaces: Vec::new(),
        stop: None,
        uptime_s: None,
    }
}
