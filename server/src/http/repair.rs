//! The repair endpoints: the status of anti-entropy, and starting a full repair.

use super::State;
use super::body::{self, Arriving};
use super::respond::{self, Refused, Response, overloaded};
use crate::background::repair::anti_entropy;
use annulet_protocol::codec;
use annulet_protocol::limits::REQUEST_OVERHEAD_BYTES;
use annulet_protocol::repair::status::RepairRequest;
use http::{Request, StatusCode};
use serde::Serialize;
use std::sync::Arc;

pub(super) async fn status(state: &Arc<State>) -> Result<Response, Refused> {
    let report = anti_entropy::report(state).await;
    let report = report.ok_or_else(|| overloaded("this node is shutting down"))?;
    Ok(message(&report))
}

pub(super) async fn start(
    state: &Arc<State>,
    request: Request<Arriving>,
) -> Result<Response, Refused> {
    let (body, _share) = body::message(state, request, REQUEST_OVERHEAD_BYTES).await?;
    let request = RepairRequest::decode(&body)?;
    let cluster = state.view().cluster;
    if request.cluster != cluster {
        return Err(respond::wrong_cluster(request.cluster, cluster));
    }
    Ok(message(
        &state.upkeep.repair.start_full_repair(request.bucket),
    ))
}

fn message(message: &impl Serialize) -> Response {
    let body = codec::encode(message).into();
    respond::of(StatusCode::OK, codec::CONTENT_TYPE, body)
}
