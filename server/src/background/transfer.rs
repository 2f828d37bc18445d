//! Bulk transfers of the workers, and their limit between regions.

use crate::clock;
use crate::peers::request::{answer_locally, answers, request};
use crate::state::State;
use annulet_protocol::codec;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use annulet_replica::transfer::{PIECE_BYTES, RateLimit};
use annulet_replica::workers::Lane;
use std::time::Duration;

/// A proxy acknowledges bytes before it has passed them on. It is given time for this many of a
/// request, at this many bytes a second.
const PROXY_BYTES_MAX: usize = 4 << 20;
const PROXY_RATE: f64 = 64e3;

/// The limit on this node's transfers with other regions.
#[derive(Debug)]
pub(super) struct WanLimit(Option<Mutex<RateLimit>>);

/// Transfers operations to a replica, and its answers back. `limits` has the time for which no byte
/// may move, and the reply's size limit.
///
/// # Errors
/// If the request fails, or the reply does not match it.
pub(super) async fn transfer(
    state: &State,
    replica: NodeId,
    operations: Vec<Operation>,
    limits: (Duration, usize),
    lane: Lane,
) -> Result<Vec<Answer>, String> {
    let (stall, answer_bytes_max) = limits;
    let view = &state.view();
    if operations.is_empty() || replica == state.node {
        return answer_locally(state, view.ordinal(), operations, stall).await;
    }
    let mut request = request(view, replica, view.ordinal(), operations, stall);
    request.bulk = lane == Lane::Transfer;
    let message = codec::encode(&request);
    let sent_bytes = message.len();
    let is_far = is_far(view, state.node, replica);
    let count = request.operations.len();
    let is_repair = matches!(request.operations[0], Operation::Repair(_));
    drop(request);
    let limit = (is_far && lane != Lane::Urgent).then_some(&state.background.wan_limit);
    if let Some(limit) = limit {
        limit.admit(sent_bytes).await;
    }
    let in_proxy = Duration::from_secs_f64(sent_bytes.min(PROXY_BYTES_MAX) as f64 / PROXY_RATE);
    let limits = (stall + in_proxy, answer_bytes_max);
    let body = state.links.transfer(view, replica, message, limits);
    let body = body.await?;
    let bytes = (sent_bytes + body.len()) as u64;
    if is_far {
        state.metrics.forwarding.wan_bytes.inc_by(bytes);
    }
    if let Some(limit) = limit {
        limit.admit(body.len()).await;
    }
    if is_repair {
        state.metrics.repair.bytes.inc_by(bytes);
    }
    answers(&body, replica, count)
}

fn is_far(view: &View, own: NodeId, other: NodeId) -> bool {
    let region = |node| view.member(node).map(|member| &member.region);
    let regions = region(own).zip(region(other));
    regions.is_some_and(|(own, other)| own != other)
}

impl WanLimit {
    /// A rate of 0 is no limit.
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self(RateLimit::new(bytes_per_second).map(Mutex::new))
    }

    /// Waits for this many bytes. Other transfers get their turns meanwhile.
    async fn admit(&self, mut bytes: usize) {
        let Some(limit) = &self.0 else { return };
        while bytes > 0 {
            let piece = bytes.min(PIECE_BYTES);
            let wait_us = {
                let mut limit = limit.lock();
                limit.admit(piece, clock::mono_ms() * 1_000)
            };
            if wait_us > 0 {
                tokio::time::sleep(Duration::from_micros(wait_us)).await;
            }
            bytes -= piece;
        }
    }
}
