//! Tells a replica that is about to evict when its candidates were last read here.

use super::body::{self, Arriving};
use super::respond::{self, Refused, Response, refusal};
use crate::state::State;
use annulet_protocol::codec;
use annulet_protocol::message::FailureKind;
use annulet_replica::size_limit::recency::MESSAGE_BYTES_MAX;
use http::{Request, StatusCode};

pub(super) async fn answer(state: &State, request: Request<Arriving>) -> Result<Response, Refused> {
    let (body, _share) = body::message(state, request, MESSAGE_BYTES_MAX).await?;
    let question = codec::decode_bytes(&body)?;
    let recency = state.workers().recency();
    let now_ms = state.pipeline.clock().now_ms();
    let ages = recency.answer(&question, now_ms).ok_or_else(|| {
        let why = "the body must be a list of key hashes, 8 bytes each";
        refusal(StatusCode::BAD_REQUEST, FailureKind::InvalidInput, why)
    })?;
    let body = codec::encode(&ages).into();
    Ok(respond::of(StatusCode::OK, codec::CONTENT_TYPE, body))
}
