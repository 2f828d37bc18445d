//! The long poll for change notices. It counts in no latency statistics or load figures.

use super::body::{self, Arriving};
use super::respond::{self, Refused, Response, overloaded, refusal};
use crate::state::State;
use crate::tls::role::Caller;
use annulet_protocol::codec;
use annulet_protocol::message::FailureKind;
use annulet_protocol::view::View;
use annulet_protocol::watch::{ChangePoll, MESSAGE_BYTES_MAX};
use http::{Request, StatusCode};
use std::sync::Arc;

pub(super) async fn answer(
    state: &Arc<State>,
    request: Request<Arriving>,
    caller: &Caller,
) -> Result<Response, Refused> {
    let poll = {
        let (body, _share) = body::message(state, request, MESSAGE_BYTES_MAX).await?;
        ChangePoll::decode(&body)?
    };
    check(&poll, caller, &state.view())?;
    let notices = state.pipeline.poll_changes(poll, state.node).await;
    let body = codec::encode(&notices.map_err(overloaded)?);
    Ok(respond::of(
        StatusCode::OK,
        codec::CONTENT_TYPE,
        body.into(),
    ))
}

fn check(poll: &ChangePoll, caller: &Caller, view: &View) -> Result<(), Refused> {
    if poll.cluster != view.cluster {
        return Err(respond::wrong_cluster(poll.cluster, view.cluster));
    }
    let Some(bucket) = view.bucket(poll.bucket) else {
        let number = poll.bucket;
        let why = format!("bucket number {number} was deleted, or is not known here yet");
        return Err(refusal(StatusCode::NOT_FOUND, FailureKind::NotFound, why));
    };
    let name = &bucket.name;
    if caller.scope().is_some_and(|scope| !scope.can_read(name)) {
        let why = format!("the certificate does not permit access to bucket `{name}`");
        return Err(refusal(
            StatusCode::FORBIDDEN,
            FailureKind::Unauthorized,
            why,
        ));
    }
    Ok(())
}
