//! How long each kind of request waits for a replica.

use crate::client::{Core, Now, OpContext};
use annulet_protocol::ids::NodeId;
use annulet_ring::quorum::Side;

/// A read without a reply is overdue after this long, and its node counts as down.
pub const READ_OVERDUE_MS: u64 = 100;
/// The same for a write, which waits for a disk.
pub const WRITE_OVERDUE_MS: u64 = 500;
/// What a node in another region gets for connecting, which takes three long round trips.
const CONNECT_MS: u64 = 500;
/// The shortest hedging delay. Less is not worth a second message.
const HEDGE_MS_MIN: u64 = 2;
/// The hedging delay of a node in this region that has no average yet, and may have to connect.
const FIRST_HEDGE_MS: u64 = 25;
/// The assumed minimum throughput to one replica. Sending to three at this rate takes half of a 100
/// Mbit/s link.
const BYTES_PER_MS: usize = 2_000;

/// How one phase of an operation ranks its replicas and waits for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The latency that predicts its replies.
    pub(crate) side: Side,
    hedges: bool,
    /// When a replica is slow, whatever the hedging budget. `None`: when it is overdue.
    patience_ms: Option<u64>,
    /// The size of each request.
    bytes: usize,
}

/// The times of one request, in milliseconds after it was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Waits {
    /// Another replica is asked if the hedging budget allows it.
    pub(crate) hedge_ms: Option<u64>,
    /// Another replica is asked, or a hint is stored.
    pub(crate) slow_ms: u64,
    /// The node counts as down.
    pub(crate) overdue_ms: u64,
}

impl Plan {
    /// A read or a fetch, in every mode.
    pub const READ: Self = Self::new(Side::Read, true, None);
    /// A page of a scan, which is too much work to repeat on suspicion.
    pub const SCAN: Self = Self::new(Side::Read, false, None);
    /// A hedge sends the same ballot to another replica.
    pub const PREPARE: Self = Self::new(Side::Write, true, Some(20));
    /// Never hedged, because a second assigner adds a dot to the record.
    pub const ASSIGN_DOT: Self = Self::new(Side::Write, false, Some(250));
    /// A read repair, for which a read may be waiting.
    pub const REPAIR: Self = Self::new(Side::Write, false, Some(100));
    /// A write, an accept or a delegated read.
    pub const WRITE: Self = Self::new(Side::Write, false, None);
    /// A write or a dot assignment at level `available`, which soon turns to fallbacks.
    pub const AVAILABLE: Self = Self::new(Side::Write, false, Some(50));

    const fn new(side: Side, hedges: bool, patience_ms: Option<u64>) -> Self {
        Self {
            side,
            hedges,
            patience_ms,
            bytes: 0,
        }
    }

    /// Allows for the transfer of requests of this size.
    #[must_use]
    pub fn sending(self, bytes: usize) -> Self {
        Self { bytes, ..self }
    }

    /// The times of a request to this node. They leave half of the timeout for other replicas.
    pub(crate) fn waits(self, core: &Core, now: Now, ctx: &OpContext, node: NodeId) -> Waits {
        let average_us = core.peers.average_us(self.side, node, now.mono_ms);
        let latency_ms = match average_us {
            Some(us) => 2 * us / 1_000,
            None if core.is_far(node) => CONNECT_MS,
            None => 0,
        };
        let extra_ms = latency_ms + travel_ms(self.bytes);
        let base_ms = match self.side {
            Side::Read => READ_OVERDUE_MS,
            Side::Write => WRITE_OVERDUE_MS,
        };
        let half_ms = (ctx.timeout_ms / 2).max(1);
        let slow_ms = (self.patience_ms.unwrap_or(base_ms) + extra_ms).min(half_ms);
        let hedge_ms = average_us.map(|us| late_us(us).div_ceil(1_000).max(HEDGE_MS_MIN));
        let hedge_ms = hedge_ms.or((latency_ms == 0).then_some(FIRST_HEDGE_MS));
        Waits {
            hedge_ms: hedge_ms.filter(|ms| self.hedges && *ms < slow_ms),
            slow_ms,
            // One impatient caller must not turn all others away from a healthy node.
            overdue_ms: (base_ms + extra_ms).min(half_ms.max(READ_OVERDUE_MS)),
        }
    }
}

impl Default for Plan {
    fn default() -> Self {
        Self::WRITE
    }
}

/// When a reply is late, for a node with this average latency.
pub(crate) fn late_us(average_us: u64) -> u64 {
    4 * average_us
}

/// The transfer time to allow for this many bytes.
pub(crate) fn travel_ms(bytes: usize) -> u64 {
    (bytes / BYTES_PER_MS) as u64
}
