//! The routes for heartbeats, surveys and recent reads, which only peers call.

use super::Connection;
use super::respond::{Refused, internal, invalid, unavailable};
use crate::clock;
use crate::metadata::follow;
use crate::peers::{self, incarnation};
use crate::pipeline::Failed;
use annulet_protocol::message::Heartbeat;
use annulet_protocol::survey::{SurveyReply, SurveyRequest, Topic};
use bytes::Bytes;

pub(super) async fn heartbeat(
    Connection { state, .. }: &Connection,
    theirs: Heartbeat,
) -> Result<Heartbeat, Refused> {
    if theirs.node == state.node {
        // This is a check for duplicates, by this process or by a clone.
        return Ok(state.heartbeat(clock::now_ms(), state.node));
    }
    let heard = incarnation::hear(state, &theirs).await;
    heard.map_err(|Failed| internal("this node is shutting down"))?;
    if state.pipeline.is_stuck() {
        // Failing heartbeats lets another voter take over as controller.
        return Err(unavailable("this node's disk is not responding"));
    }
    if state.view().member(theirs.node).is_some() {
        if state.peers.record_heartbeat(theirs.node) {
            peers::greet(state, theirs.node);
        }
        state.peers.own_address.set_reached();
    }
    state.peers.reachable.handle_heartbeat(state, &theirs);
    let ours = state.heartbeat(clock::now_ms(), theirs.node);
    state.peers.compare(&theirs, &ours);
    state.workers().handle_sign_of_life(theirs.node);
    follow::heard(state, &theirs);
    Ok(ours)
}

/// Answers for a share of the nodes.
pub(super) async fn survey(
    Connection { state, .. }: &Connection,
    request: SurveyRequest,
) -> Result<SurveyReply, Refused> {
    if request.topic == Topic::Unknown {
        return Err(invalid(
            "this node's version does not support the survey's topic",
        ));
    }
    Ok(peers::survey::run(state, request.topic, request.budget_ms.into()).await)
}

/// Tells a replica that is about to evict when its candidates were last read here.
pub(super) async fn reads(
    Connection { state, .. }: &Connection,
    question: Bytes,
) -> Result<Bytes, Refused> {
    let now_ms = state.pipeline.clock().now_ms();
    let ages = state.workers().recency().answer(&question, now_ms);
    ages.ok_or_else(|| invalid("the body must be a list of key hashes, 8 bytes each"))
}
