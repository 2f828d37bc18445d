//! The long poll for change notices. It counts in no latency statistics or load figures.

use super::Connection;
use super::respond::{Refused, overloaded, refusal};
use annulet_protocol::message::FailureKind;
use annulet_protocol::watch::{ChangePoll, Notices};
use http::StatusCode;

pub(super) async fn poll(connection: &Connection, poll: ChangePoll) -> Result<Notices, Refused> {
    let (state, caller) = (&connection.state, &connection.origin.caller);
    let (view, number) = (state.view(), poll.bucket);
    let Some(name) = view.bucket(number).map(|bucket| &bucket.name) else {
        let why = format!("bucket number {number} was deleted, or is not known here yet");
        return Err(refusal(StatusCode::NOT_FOUND, FailureKind::NotFound, why));
    };
    if caller.scope().is_some_and(|scope| !scope.can_read(name)) {
        let why = format!("the certificate does not permit access to bucket `{name}`");
        let kind = FailureKind::Unauthorized;
        return Err(refusal(StatusCode::FORBIDDEN, kind, why));
    }
    drop(view);
    let notices = state.pipeline.poll_changes(poll, state.node).await;
    notices.map_err(overloaded)
}
