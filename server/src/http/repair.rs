//! The repair endpoints: the status of anti-entropy, starting a full repair, and safe time.

use super::Connection;
use super::audit::{Command, Entry};
use super::body::{self, Arriving};
use super::respond::{self, Refused, Response, overloaded};
use crate::background::repair;
use crate::state::State;
use annulet_protocol::codec;
use annulet_protocol::limits::REQUEST_OVERHEAD_BYTES;
use annulet_protocol::message::FailureKind;
use annulet_protocol::repair::status::RepairRequest;
use annulet_protocol::time::node::NodeClock;
use http::{Request, StatusCode};
use serde::Serialize;
use std::sync::Arc;

pub(super) async fn status(state: &Arc<State>) -> Result<Response, Refused> {
    let report = repair::report(state).await;
    let report = report.ok_or_else(|| overloaded("this node is shutting down"))?;
    Ok(message(&report))
}

pub(super) async fn start(
    connection: &Connection,
    request: Request<Arriving>,
) -> Result<Response, Refused> {
    let state = &connection.state;
    let (body, _share) = body::message(state, request, REQUEST_OVERHEAD_BYTES).await?;
    let request = RepairRequest::decode(&body)?;
    let cluster = state.view().cluster;
    if request.cluster != cluster {
        return Err(respond::wrong_cluster(request.cluster, cluster));
    }
    let view = state.view();
    let mut command = Command::named("cluster repair").with_node(&view, state.node);
    if let Some(bucket) = request.bucket.and_then(|number| view.bucket(number)) {
        command = command.with_bucket(&bucket.name);
    }
    let started = repair::start_full_repair(state, request.bucket);
    Entry::begin(connection, command).end(Ok(message(&started)))
}

/// Moves safe time to the present.
pub(super) fn trust_clocks(state: &State) -> Result<Response, Refused> {
    if !state.pipeline.clock().update(NodeClock::trust) {
        let why = "too few peers confirm this node's time: start the nodes that are down, and \
                   synchronise the clocks";
        let status = StatusCode::SERVICE_UNAVAILABLE;
        return Err(respond::refusal(status, FailureKind::Unavailable, why));
    }
    tracing::warn!("safe time was moved to the present on an operator's command");
    Ok(message(&()))
}

fn message(message: &impl Serialize) -> Response {
    let body = codec::encode(message).into();
    respond::of(StatusCode::OK, codec::CONTENT_TYPE, body)
}
