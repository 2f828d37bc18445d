//! The endpoints that report on this node to operators and their tools.

use super::respond::{self, Refused, Response, refusal};
use crate::background::{self, safe_to_stop, space};
use crate::state::State;
use annulet_protocol::codec;
use annulet_protocol::limits::REQUEST_OVERHEAD_BYTES;
use annulet_protocol::message::FailureKind;
use annulet_protocol::status::PrepareStop;
use annulet_replica::storage::StoreError;
use http::StatusCode;
use serde::Serialize;
use std::sync::Arc;

pub(super) async fn hints(state: &Arc<State>) -> Result<Response, Refused> {
    let report = background::report(state).await;
    let report = report.map_err(|error| unread("the hints", &error))?;
    Ok(message(StatusCode::OK, &report))
}

/// Reports stored bytes and rebalance progress.
pub(super) async fn status(state: &Arc<State>) -> Result<Response, Refused> {
    let report = background::status(state).await;
    let report = report.map_err(|error| unread("the storage status", &error))?;
    Ok(message(StatusCode::OK, &report))
}

/// Reports whether this node can be stopped, also in the status code, so that a script need not
/// decode the body.
pub(super) async fn safe_to_stop(state: &Arc<State>) -> Result<Response, Refused> {
    let reply = safe_to_stop::ask(state).await;
    let reply = reply.map_err(|error| unread("the pending work", &error))?;
    let status = if reply.reasons.is_empty() {
        StatusCode::OK
    } else {
        StatusCode::CONFLICT
    };
    Ok(message(status, &reply))
}

/// Announces that this node wants to stop, and reports why it must wait.
pub(super) async fn prepare_stop(
    state: &Arc<State>,
    request: http::Request<super::Arriving>,
) -> Result<Response, Refused> {
    let (body, _share) = super::body::message(state, request, REQUEST_OVERHEAD_BYTES).await?;
    let PrepareStop { settle_s } = codec::decode_prepare_stop(&body).map_err(Refused::from)?;
    let reply = background::prepare_stop::ask(state, settle_s).await;
    Ok(message(StatusCode::OK, &reply))
}

/// Compacts the store, and answers when that is done.
pub(super) async fn compact(state: &Arc<State>) -> Result<Response, Refused> {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    let kind = FailureKind::Unavailable;
    let reply = space::compact(state).await;
    let reply = reply.map_err(|why| refusal(status, kind, why))?;
    Ok(message(StatusCode::OK, &reply))
}

fn message(status: StatusCode, message: &impl Serialize) -> Response {
    respond::of(status, codec::CONTENT_TYPE, codec::encode(message).into())
}

pub(super) fn unread(what: &str, error: &StoreError) -> Refused {
    let why = format!("cannot read {what}: {error}; see the node's log");
    refusal(
        StatusCode::INTERNAL_SERVER_ERROR,
        FailureKind::Internal,
        why,
    )
}
