//! Delivery, loss, duplication and delay of messages between clients and nodes, and of background
//! messages between nodes.

use super::scenario::{Micros, Rates};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};

/// A link between regions drops the messages that would wait longer than this.
const QUEUE_US_MAX: Micros = 1_500_000;

/// One direction of a connection, by the numbers of its endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Link {
    Request(usize, usize),
    Reply(usize, usize),
    /// From one node to another, for both requests and replies.
    Peer(usize, usize),
}

/// The simulated network's fault rates and the state of its links.
#[derive(Debug)]
pub(crate) struct Network {
    rng: ChaCha8Rng,
    rates: Rates,
    /// Links that are cut, with the number of the network partition that cut them.
    cut: BTreeSet<(Link, u64)>,
    /// When the link from one region to another will have sent its queued messages.
    idle_at_us: BTreeMap<(usize, usize), Micros>,
    /// The node that is late in taking its clients' requests.
    pub(crate) lagging: Option<(usize, Lag)>,
    /// The node that refuses their connections.
    pub(crate) refusing: Option<usize>,
}

/// How a node delays requests.
#[derive(Clone, Copy, Debug)]
pub enum Lag {
    /// By 20 ms each.
    Slow,
    /// For longer than any timeout.
    Frozen,
    /// It pauses for the first 80 ms of each 500.
    Stuttering,
}

/// The bandwidth of the links between regions, for messages between nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ThinLinks {
    pub(crate) regions: usize,
    pub(crate) bytes_per_ms: u64,
}

/// The delay of each copy of a message. A lost message has no copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fate {
    pub(crate) copies: Vec<Micros>,
    pub(crate) spike: bool,
}

impl Network {
    pub(crate) fn new(rng: ChaCha8Rng, rates: Rates) -> Self {
        Self {
            rng,
            rates,
            cut: BTreeSet::new(),
            idle_at_us: BTreeMap::new(),
            lagging: None,
            refusing: None,
        }
    }

    /// How long a request that is sent now waits at this node.
    pub(crate) fn lag_us(&self, server: usize, now_us: Micros) -> Micros {
        match self.lagging.filter(|(lagging, _)| *lagging == server) {
            Some((_, Lag::Slow)) => 20_000,
            Some((_, Lag::Frozen)) => 60_000_000,
            Some((_, Lag::Stuttering)) => 80_000u64.saturating_sub(now_us % 500_000),
            None => 0,
        }
    }

    /// When each copy of a message of this size arrives, and how much of that a thin link adds.
    pub(crate) fn transfer(
        &mut self,
        link: Link,
        bytes: usize,
        now_us: Micros,
    ) -> (Vec<Micros>, Micros) {
        let copies = self.fate(link).copies;
        let (Link::Peer(from, to), Some(thin)) = (link, self.rates.thin_links) else {
            return (copies, 0);
        };
        let from = from % thin.regions;
        let to = to % thin.regions;
        if from == to || copies.is_empty() {
            return (copies, 0);
        }
        let idle_at_us = self.idle_at_us.entry((from, to)).or_default();
        if *idle_at_us > now_us + QUEUE_US_MAX {
            return (Vec::new(), 0);
        }
        *idle_at_us = now_us.max(*idle_at_us) + bytes as u64 * 1_000 / thin.bytes_per_ms;
        let added_us = *idle_at_us - now_us;
        (copies.iter().map(|us| us + added_us).collect(), added_us)
    }

    /// Draws the delivery of one message.
    pub(crate) fn fate(&mut self, link: Link) -> Fate {
        if self.rates.spares_peers && matches!(link, Link::Peer(..)) && !self.is_cut(link) {
            let copies = vec![self.rng.random_range(50..=500)];
            return Fate {
                copies,
                spike: false,
            };
        }
        if self.is_cut(link) || self.rng.random_bool(self.rates.lost) {
            return Fate::default();
        }
        let twice = self.rng.random_bool(self.rates.duplicated);
        let mut fate = Fate::default();
        for _ in 0..=u8::from(twice) {
            let spike = self.rng.random_bool(self.rates.spike);
            let most = if spike {
                self.rates.spike_us_max
            } else {
                self.rates.delay_us_max
            };
            fate.spike |= spike;
            fate.copies.push(self.rng.random_range(50..=most));
        }
        fate
    }

    pub(crate) fn is_cut(&self, link: Link) -> bool {
        self.cut
            .range((link, 0)..=(link, u64::MAX))
            .next()
            .is_some()
    }

    pub(crate) fn cut(&mut self, link: Link, partition: u64) {
        self.cut.insert((link, partition));
    }

    pub(crate) fn heal(&mut self, partition: u64) {
        self.cut.retain(|(_, by)| *by != partition);
    }

    /// Heals all links. From now on no message is lost, duplicated or late.
    pub(crate) fn calm(&mut self) {
        self.cut.clear();
        (self.lagging, self.refusing) = (None, None);
        self.rates.thin_links = None;
        self.rates.lost = 0.0;
        self.rates.duplicated = 0.0;
        self.rates.spike = 0.0;
    }
}
