//! The survey endpoints: a summary of the cluster for clients, and a delegate's part for peers.

use super::body::{self, Arriving};
use super::respond::{self, Refused, Response, refusal};
use crate::peers::survey;
use crate::state::State;
use annulet_protocol::codec;
use annulet_protocol::limits::REQUEST_OVERHEAD_BYTES;
use annulet_protocol::message::FailureKind;
use annulet_protocol::survey::{SurveyRequest, Topic};
use http::{Request, StatusCode};
use std::sync::Arc;

/// Surveys the whole cluster.
pub(super) async fn summary(state: &Arc<State>) -> Result<Response, Refused> {
    let summary = survey::shared_summary(state).await;
    Ok(respond::of(StatusCode::OK, codec::CONTENT_TYPE, summary))
}

/// Answers for a share of the nodes.
pub(super) async fn delegate(
    state: &Arc<State>,
    request: Request<Arriving>,
) -> Result<Response, Refused> {
    let (body, _share) = body::message(state, request, REQUEST_OVERHEAD_BYTES).await?;
    let request = SurveyRequest::decode(&body)?;
    let cluster = state.view().cluster;
    if request.cluster != cluster {
        return Err(respond::wrong_cluster(request.cluster, cluster));
    }
    let invalid = |why| refusal(StatusCode::BAD_REQUEST, FailureKind::InvalidInput, why);
    if request.to != state.node {
        let own = state.node;
        let asked = request.to;
        return Err(invalid(format!("this is node {own}, not node {asked}")));
    }
    if request.topic == Topic::Unknown {
        let why = "this node's version does not support the survey's topic";
        return Err(invalid(why.into()));
    }
    let reply = survey::run(state, request.topic, request.budget_ms.into()).await;
    let reply = codec::encode(&reply).into();
    Ok(respond::of(StatusCode::OK, codec::CONTENT_TYPE, reply))
}
