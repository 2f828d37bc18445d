//! The metadata endpoints: fetching newer epochs, Paxos messages from proposers, bucket and
//! membership changes, and forced reconfiguration.

use super::audit::{Command, Entry};
use super::body::{self, Arriving};
use super::respond::{self, Refused, Response, held, overloaded, refusal};
use super::{Connection, is_peer};
use crate::budget::Budget;
use crate::metadata::propose::{self, NotMade};
use crate::metadata::{self, recover};
use crate::pipeline::Failed;
use crate::state::State;
use annulet_protocol::codec::{self, METADATA_BYTES_MAX};
use annulet_protocol::limits::REQUEST_OVERHEAD_BYTES;
use annulet_protocol::members::MemberCommand;
use annulet_protocol::message::FailureKind;
use annulet_protocol::metadata::recovery::RecoverOutcome;
use annulet_protocol::metadata::{EpochId, MetadataReply};
use annulet_ring::metadata::Rejection;
use http::{Request, StatusCode, Uri};
use serde::Serialize;
use std::sync::Arc;

/// Serves the log records after the epoch in the query.
pub(super) async fn deltas(
    state: &Arc<State>,
    uri: &Uri,
    memory: &Arc<Budget>,
) -> Result<Response, Refused> {
    let after = after(uri.query().unwrap_or_default())
        .map_err(|why| refusal(StatusCode::BAD_REQUEST, FailureKind::InvalidInput, why))?;
    let deltas = metadata::deltas(state, after).await.map_err(|error| {
        let why = format!("cannot read the metadata log: {error}");
        internal(why)
    })?;
    let bytes = codec::encode(&deltas);
    let share = memory.take(bytes.capacity());
    let share = share.ok_or_else(|| overloaded("too many reply bytes are in flight"))?;
    Ok(held(bytes, share))
}

/// Reads `after=NUMBER&hash=HASH&generation=GENERATION`; without a generation it is 0.
fn after(query: &str) -> Result<EpochId, String> {
    let mut point = EpochId::default();
    for part in query.split('&') {
        match part.split_once('=') {
            Some(("after", number)) => {
                let number = number.parse();
                point.number = number.map_err(|_| "`after` must be an epoch number")?;
            }
            Some(("hash", hash)) => point.hash = hash.parse()?,
            Some(("generation", generation)) => {
                let generation = generation.parse();
                point.generation = generation.map_err(|_| "`generation` must be a number")?;
            }
            Some(_) | None => {}
        }
    }
    Ok(point)
}

/// Answers a peer that proposes or announces an epoch.
pub(super) async fn answer(
    state: &Arc<State>,
    request: Request<Arriving>,
) -> Result<Response, Refused> {
    let (body, _share) = body::message(state, request, METADATA_BYTES_MAX).await?;
    let request = codec::decode_metadata_request(&body)?;
    let cluster = state.view().cluster;
    if request.cluster != cluster {
        return Err(respond::wrong_cluster(request.cluster, cluster));
    }
    let answer = metadata::answer(state, request.question).await;
    let answer = answer.map_err(|Failed| internal("this node is shutting down"))?;
    let node = state.node;
    Ok(message(&MetadataReply {
        cluster,
        node,
        answer,
    }))
}

/// Creates, changes or deletes a bucket.
pub(super) async fn change(
    connection: &Connection,
    request: Request<Arriving>,
) -> Result<Response, Refused> {
    let state = &connection.state;
    let (body, _share) = body::message(state, request, REQUEST_OVERHEAD_BYTES).await?;
    let request = codec::decode_bucket_request(&body)?;
    let cluster = state.view().cluster;
    if request.cluster != cluster {
        return Err(respond::wrong_cluster(request.cluster, cluster));
    }
    let entry = Entry::begin(connection, Command::of_bucket(request.command.clone()));
    let changing = Arc::clone(state);
    finish(
        entry,
        async move { propose::change(&changing, &request).await },
    )
    .await
}

/// Applies a membership change. A peer may only join.
pub(super) async fn change_member(
    connection: &Connection,
    request: Request<Arriving>,
) -> Result<Response, Refused> {
    let state = &connection.state;
    let (body, _share) = body::message(state, request, REQUEST_OVERHEAD_BYTES).await?;
    let request = codec::decode_member_request(&body)?;
    let cluster = state.view().cluster;
    if request.cluster != cluster {
        return Err(respond::wrong_cluster(request.cluster, cluster));
    }
    let entry = Entry::begin(
        connection,
        Command::of_member(&state.view(), &request.command),
    );
    if is_peer(&connection.origin.caller) && !matches!(request.command, MemberCommand::Join(_)) {
        let why = "role peer may only join; other membership changes require role admin";
        let status = StatusCode::FORBIDDEN;
        let kind = FailureKind::Unauthorized;
        return entry.end(Err(refusal(status, kind, why)));
    }
    let changing = Arc::clone(state);
    let change = async move { propose::change_member(&changing, &request).await };
    finish(entry, change).await
}

/// Makes a change and logs it, even if its request is cancelled.
async fn finish<R: Serialize>(
    entry: Entry,
    change: impl Future<Output = Result<R, NotMade>> + Send + 'static,
) -> Result<Response, Refused> {
    let changed = tokio::spawn(async move { entry.end(made(change.await)) }).await;
    changed.unwrap_or_else(|_| made(Err::<R, _>(NotMade::Failed)))
}

/// Runs a forced reconfiguration, or a dry run of it.
pub(super) async fn recover(
    connection: &Connection,
    request: Request<Arriving>,
) -> Result<Response, Refused> {
    let state = &connection.state;
    let (body, _share) = body::message(state, request, REQUEST_OVERHEAD_BYTES).await?;
    let request = codec::decode_recover_request(&body)?;
    let cluster = state.view().cluster;
    if request.cluster != cluster {
        return Err(respond::wrong_cluster(request.cluster, cluster));
    }
    // A replacement that waits at a lost voter's address sends the client on to the next node.
    if state.view().member(state.node).is_none() {
        let why = "this node is not a member, so it cannot run a recovery";
        let status = StatusCode::SERVICE_UNAVAILABLE;
        let kind = FailureKind::Unavailable;
        return Err(refusal(status, kind, why));
    }
    // Spawned, so that a cancelled request does not leave members fenced.
    let recovering = Arc::clone(state);
    let begin = || Entry::begin(connection, Command::named("cluster recover"));
    let entry = request.proceed.then(begin);
    let recovered = tokio::spawn(async move {
        let reply = recover::recover(&recovering, request).await?;
        if let Some(entry) = entry {
            entry.end_with(match &reply.outcome {
                RecoverOutcome::Refused(why) | RecoverOutcome::Interrupted(why) => Err(why.clone()),
                _ => Ok(()),
            });
        }
        Ok(reply)
    });
    match recovered.await.unwrap_or(Err(Failed)) {
        Ok(reply) => Ok(message(&reply)),
        Err(Failed) => Err(internal(
            "this node is shutting down; the recovery may have started",
        )),
    }
}

/// The response for the result of a change.
fn made(changed: Result<impl Serialize, NotMade>) -> Result<Response, Refused> {
    match changed {
        Ok(reply) => Ok(message(&reply)),
        Err(NotMade::Rejection(Rejection::Conflict(why))) => {
            Err(refusal(StatusCode::CONFLICT, FailureKind::Conflict, why))
        }
        Err(NotMade::Rejection(Rejection::Invalid(why))) => Err(refusal(
            StatusCode::BAD_REQUEST,
            FailureKind::InvalidInput,
            why,
        )),
        Err(NotMade::Unavailable { why, exposed }) => {
            let later = if exposed {
                "; the change may still be applied later"
            } else {
                ""
            };
            let status = StatusCode::SERVICE_UNAVAILABLE;
            let why = format!("{why}{later}");
            Err(refusal(status, FailureKind::Unavailable, why))
        }
        Err(NotMade::Failed) => Err(internal(
            "this node is shutting down; the change may still be applied later",
        )),
    }
}

fn message(message: &impl Serialize) -> Response {
    let bytes = codec::encode(message).into();
    respond::of(StatusCode::OK, codec::CONTENT_TYPE, bytes)
}

fn internal(why: impl Into<String>) -> Refused {
    refusal(
        StatusCode::INTERNAL_SERVER_ERROR,
        FailureKind::Internal,
        why,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::ids::EpochHash;

    #[test]
    fn the_epoch_is_read_off_the_path() {
        let hash = EpochHash([0xab; 16]);
        let point = EpochId {
            number: 7,
            hash,
            ..EpochId::default()
        };
        assert_eq!(after(&format!("after=7&hash={hash}")), Ok(point));
        assert_eq!(after(&format!("hash={hash}&more=1&after=7")), Ok(point));
        let later = EpochId {
            generation: 2,
            ..point
        };
        let path = format!("after=7&hash={hash}&generation=2");
        assert_eq!(after(&path), Ok(later));
        assert_eq!(after(""), Ok(EpochId::default()));
        for bad in ["after=-1", "after=x", "hash=12", "after=", "generation=x"] {
            assert!(after(bad).is_err(), "{bad}");
        }
    }
}
