//! The endpoint that reads and discards quarantined hints.

use super::Connection;
use super::audit::{Command, Entry};
use super::body::{self, Arriving};
use super::respond::{self, Refused, Response, overloaded, refusal};
use crate::background::quarantine;
use annulet_protocol::codec;
use annulet_protocol::hints::quarantine::QuarantineRequest;
use annulet_protocol::limits::REQUEST_OVERHEAD_BYTES;
use annulet_protocol::message::FailureKind;
use annulet_replica::storage::StoreError;
use http::{Request, StatusCode};
use std::sync::Arc;

pub(super) async fn answer(
    connection: &Connection,
    request: Request<Arriving>,
) -> Result<Response, Refused> {
    let state = &connection.state;
    let memory = Arc::clone(&request.body().memory);
    let (body, share) = body::message(state, request, REQUEST_OVERHEAD_BYTES).await?;
    let request = QuarantineRequest::decode(&body)?;
    let cluster = state.view().cluster;
    if request.cluster != cluster {
        return Err(respond::wrong_cluster(request.cluster, cluster));
    }
    if request.to != state.node {
        let why = format!("this is node {}, not node {}", state.node, request.to);
        return Err(refusal(
            StatusCode::BAD_REQUEST,
            FailureKind::InvalidInput,
            why,
        ));
    }
    let command = Command::named("cluster hints --discard").with_node(&state.view(), state.node);
    let count = request.discard.len();
    let entry = (count > 0).then(|| Entry::begin(connection, command.with("count", Some(count))));
    let answer = quarantine::answer(state, request).await;
    if let Some(entry) = entry {
        entry.end_with(answer.as_ref().map(drop).map_err(ToString::to_string));
    }
    let reply = match answer {
        Ok(reply) => codec::encode(&reply),
        Err(StoreError::Busy(why)) => return Err(overloaded(&why)),
        Err(error) => return Err(super::status::unread("the hints", &error)),
    };
    drop((body, share));
    let share = memory.take(reply.len());
    let share = share.ok_or_else(|| overloaded("too many reply bytes are in flight"))?;
    Ok(respond::held(reply, share))
}
