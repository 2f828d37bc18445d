//! A model of requests over TLS and TCP.
//!
//! Each message, including those of a handshake, is lost with the same probability. TCP sends it
//! again after a timeout that doubles, so loss shows as delay, and as requests that time out.
//! Bandwidth is unlimited.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// The bytes in both directions to open and close a connection with a full mutual TLS handshake.
pub(super) const CONNECTION_BYTES: u64 = 3_600;
/// The bytes around one request or reply: HTTP headers, a TLS record, and two TCP/IP headers.
const MESSAGE_BYTES: u64 = 250;
const SEGMENT_BYTES: u64 = 1_448;
const HEADER_BYTES: u64 = 52;
/// The one-way delay between regions, in milliseconds.
const DELAY_MS: [[u64; 3]; 3] = [[1, 40, 75], [40, 1, 110], [75, 110, 1]];
/// Linux's first retransmission timeouts, and the limits of the server's sockets and pools.
const SYN_RETRY_MS: u64 = 1_000;
const RETRY_MS: u64 = 200;
const CONNECT_MS: u64 = 2_000;
const UNACKNOWLEDGED_MS_MAX: u64 = 5_000;
const PROBED_AFTER_MS: u64 = 2_000;
const PROBES: u32 = 3;
const IDLE_MS_MAX: u64 = 25_000;
const AGE_MS_MAX: u64 = 600_000;

#[derive(Debug)]
pub(super) struct Network {
    pub(super) rng: ChaCha8Rng,
    /// The probability that a message is lost.
    pub(super) loss: f64,
    pub(super) hosts: Vec<Host>,
    /// Only for clusters of up to 64 nodes.
    pub(super) cuts: Vec<Cut>,
    regions: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    /// It answers nothing, like a machine without power.
    pub(super) is_down: bool,
    /// The bytes that it has sent and received.
    pub(super) bytes: u64,
    lasting: Vec<Connection>,
}

/// The nodes of one set cannot connect to those of another. A set has one bit per node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cut {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) until_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Connection {
    to: usize,
    expires_ms: u64,
    used_ms: u64,
}

/// A request and its reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) bytes: [usize; 2],
    /// The time that the receiver takes, in milliseconds.
    pub(super) service_ms: u64,
    pub(super) timeout_ms: u64,
    /// Whether it uses the pool of persistent connections. Otherwise it opens a new one.
    pub(super) is_lasting: bool,
}

/// The times of a call, in milliseconds from its start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outcome {
    pub(super) arrived_ms: Option<u64>,
    pub(super) ended_ms: u64,
    pub(super) is_answered: bool,
}

/// The bytes on the wire of a request or reply with this body.
pub(super) fn wire_bytes(body: usize) -> u64 {
    MESSAGE_BYTES + body as u64 + body as u64 / SEGMENT_BYTES * HEADER_BYTES
}

impl Network {
    pub(super) fn new(seed: u64, nodes: usize, regions: usize, loss: f64) -> Self {
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            loss,
            hosts: vec![Host::default(); nodes],
            cuts: Vec::new(),
            regions,
        }
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        let separates = |cut: &Cut| cut.from >> from & cut.to >> to & 1 == 1;
        let are_up = !self.hosts[from].is_down && !self.hosts[to].is_down;
        are_up && (from == to || !self.cuts.iter().any(separates))
    }

    /// Adds a persistent connection of a random age, as in a long-running cluster.
    pub(super) fn preconnect(&mut self, from: usize, to: usize) {
        let expires_ms = self.rng.random_range(0..AGE_MS_MAX);
        self.hosts[from].lasting.push(Connection {
            to,
            expires_ms,
            used_ms: 0,
        });
    }

    pub(super) fn call(&mut self, call: Call, now_ms: u64) -> Outcome {
        let from = call.from;
        let to = call.to;
        let open = call.is_lasting.then(|| self.take(from, to, now_ms));
        let open = open.flatten();
        let sent = self.send(from, to, call.bytes[0], open.is_some());
        let arrived_ms = sent.ok().filter(|ms| *ms <= call.timeout_ms);
        let replied = sent.and_then(|ms| {
            let replied = self.reply(from, to, call.bytes[1], call.service_ms);
            replied.map(|more| ms + more).map_err(|more| ms + more)
        });
        let (Ok(ended_ms) | Err(ended_ms)) = replied;
        let is_answered = replied.is_ok() && ended_ms <= call.timeout_ms;
        if is_answered && call.is_lasting {
            self.hosts[from].lasting.push(Connection {
                to,
                expires_ms: open.map_or(now_ms + AGE_MS_MAX, |open| open.expires_ms),
                used_ms: now_ms,
            });
        }
        Outcome {
            arrived_ms,
            ended_ms: ended_ms.min(call.timeout_ms),
            is_answered,
        }
    }

    /// The time until a request arrives, or until its sender times out.
    pub(super) fn send(
        &mut self,
        from: usize,
        to: usize,
        bytes: usize,
        is_open: bool,
    ) -> Result<u64, u64> {
        if !self.reaches(from, to) {
            self.hosts[from].bytes += 2 * HEADER_BYTES;
            return Err(CONNECT_MS);
        }
        let mut connect_ms = 0;
        // TCP and TLS each take one round trip.
        let handshake = [SYN_RETRY_MS, SYN_RETRY_MS, RETRY_MS, RETRY_MS];
        for retry_ms in handshake.into_iter().filter(|_| !is_open) {
            let took = self.message(from, to, CONNECTION_BYTES / 4, retry_ms);
            connect_ms += took.unwrap_or(UNACKNOWLEDGED_MS_MAX);
            if connect_ms > CONNECT_MS {
                return Err(CONNECT_MS);
            }
        }
        let took = self.message(from, to, wire_bytes(bytes), RETRY_MS);
        let took = took.map(|ms| connect_ms + ms);
        took.ok_or(connect_ms + UNACKNOWLEDGED_MS_MAX)
    }

    /// The time from a request's arrival until its reply arrives, or the connection breaks.
    pub(super) fn reply(
        &mut self,
        from: usize,
        to: usize,
        bytes: usize,
        service_ms: u64,
    ) -> Result<u64, u64> {
        self.idle(from, to, service_ms)?;
        let took = self.message(to, from, wire_bytes(bytes), RETRY_MS);
        let took = took.map(|ms| service_ms + ms);
        took.ok_or(service_ms + UNACKNOWLEDGED_MS_MAX)
    }

    /// A persistent connection that is still open.
    fn take(&mut self, from: usize, to: usize, now_ms: u64) -> Option<Connection> {
        let pool = &mut self.hosts[from].lasting;
        let open = pool.swap_remove(pool.iter().position(|open| open.to == to)?);
        let idle_ms = now_ms.saturating_sub(open.used_ms);
        let is_fresh = now_ms < open.expires_ms && idle_ms < IDLE_MS_MAX;
        (is_fresh && self.idle(from, to, idle_ms).is_ok()).then_some(open)
    }

    /// Keep-alive probes. Fails with the time at which too many in a row were lost.
    fn idle(&mut self, from: usize, to: usize, idle_ms: u64) -> Result<(), u64> {
        for period in 0..idle_ms / PROBED_AFTER_MS {
            self.hosts[from].bytes += 2 * HEADER_BYTES;
            self.hosts[to].bytes += 2 * HEADER_BYTES;
            if (0..PROBES).all(|_| self.is_lost() || self.is_lost()) {
                return Err(period * PROBED_AFTER_MS + UNACKNOWLEDGED_MS_MAX);
            }
        }
        Ok(())
    }

    /// The time until one message arrives. `None`: the connection broke.
    fn message(&mut self, from: usize, to: usize, bytes: u64, retry_ms: u64) -> Option<u64> {
        let delay_ms = DELAY_MS[from % self.regions][to % self.regions];
        let mut waited_ms = 0;
        let mut retry_ms = retry_ms + 2 * delay_ms;
        while waited_ms < UNACKNOWLEDGED_MS_MAX {
            self.hosts[from].bytes += bytes;
            if !self.is_lost() {
                self.hosts[to].bytes += bytes;
                return Some(waited_ms + delay_ms);
            }
            waited_ms += retry_ms;
            retry_ms *= 2;
        }
        None
    }

    fn is_lost(&mut self) -> bool {
        self.loss > 0.0 && self.rng.random_bool(self.loss)
    }
}
