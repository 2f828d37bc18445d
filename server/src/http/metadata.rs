//! The metadata routes: fetching newer epochs, Paxos messages from proposers, bucket and
//! membership changes, and forced reconfiguration.

use super::audit::{Command, Entry};
use super::respond::{Refused, internal, invalid, refusal, unavailable};
use super::{Connection, is_peer};
use crate::metadata::propose::{self, NotMade};
use crate::metadata::{self, recover};
use crate::pipeline::Failed;
use annulet_protocol::members::{MemberCommand, MemberReply, MemberRequest};
use annulet_protocol::message::FailureKind;
use annulet_protocol::metadata::recovery::{RecoverOutcome, RecoverReply, RecoverRequest};
use annulet_protocol::metadata::{
    BucketReply, BucketRequest, Deltas, EpochId, MetadataReply, MetadataRequest,
};
use annulet_ring::metadata::Rejection;
use http::StatusCode;
use std::sync::Arc;

pub(super) async fn deltas(connection: &Connection, after: EpochId) -> Result<Deltas, Refused> {
    let deltas = metadata::deltas(&connection.state, after).await;
    deltas.map_err(|error| internal(format!("cannot read the metadata log: {error}")))
}

/// Answers a peer that proposes or announces an epoch.
pub(super) async fn answer(
    Connection { state, .. }: &Connection,
    request: MetadataRequest,
) -> Result<MetadataReply, Refused> {
    let answer = metadata::answer(state, request.question).await;
    Ok(MetadataReply {
        cluster: request.cluster,
        node: state.node,
        answer: answer.map_err(|Failed| internal("this node is shutting down"))?,
    })
}

pub(super) async fn change_bucket(
    connection: &Connection,
    request: BucketRequest,
) -> Result<BucketReply, Refused> {
    let state = Arc::clone(&connection.state);
    let entry = Entry::begin(connection, Command::of_bucket(&request.command));
    finish(
        entry,
        async move { propose::change(&state, &request).await },
    )
    .await
}

pub(super) async fn change_member(
    connection: &Connection,
    request: MemberRequest,
) -> Result<MemberReply, Refused> {
    let state = Arc::clone(&connection.state);
    let command = Command::of_member(&state.view(), &request.command);
    let entry = Entry::begin(connection, command);
    if is_peer(&connection.origin.caller) && !matches!(request.command, MemberCommand::Join(_)) {
        let why = "role peer may only join; other membership changes require role admin";
        let refused = refusal(StatusCode::FORBIDDEN, FailureKind::Unauthorized, why);
        return entry.end(Err(refused));
    }
    let change = async move { propose::change_member(&state, &request).await };
    finish(entry, change).await
}

/// Makes a change and logs it, even if its request is cancelled.
async fn finish<R: Send + 'static>(
    entry: Entry,
    change: impl Future<Output = Result<R, NotMade>> + Send + 'static,
) -> Result<R, Refused> {
    let changed = tokio::spawn(async move { entry.end(change.await.map_err(refused)) }).await;
    changed.unwrap_or_else(|_| Err(refused(NotMade::Failed)))
}

pub(super) async fn recover(
    connection: &Connection,
    request: RecoverRequest,
) -> Result<RecoverReply, Refused> {
    let state = Arc::clone(&connection.state);
    // A replacement that waits at a lost voter's address sends the client on to the next node.
    if state.view().member(state.node).is_none() {
        let why = "this node is not a member, so it cannot run a recovery";
        return Err(unavailable(why));
    }
    let begin = || Entry::begin(connection, Command::named("cluster recover"));
    let entry = request.proceed.then(begin);
    // Spawned, so that a cancelled request does not leave members fenced.
    let recovered = tokio::spawn(async move {
        let reply = recover::recover(&state, request).await?;
        if let Some(entry) = entry {
            entry.end_with(match &reply.outcome {
                RecoverOutcome::Refused(why) | RecoverOutcome::Interrupted(why) => Err(why.clone()),
                _ => Ok(()),
            });
        }
        Ok(reply)
    });
    let stopped = |Failed| internal("this node is shutting down; the recovery may have started");
    recovered.await.unwrap_or(Err(Failed)).map_err(stopped)
}

fn refused(not_made: NotMade) -> Refused {
    const LATER: &str = "the change may still be applied later";
    match not_made {
        NotMade::Rejection(Rejection::Conflict(why)) => {
            refusal(StatusCode::CONFLICT, FailureKind::Conflict, why)
        }
        NotMade::Rejection(Rejection::Invalid(why)) => invalid(why),
        NotMade::Unavailable { why, exposed } if exposed => unavailable(format!("{why}; {LATER}")),
        NotMade::Unavailable { why, .. } => unavailable(why),
        NotMade::Failed => internal(format!("this node is shutting down; {LATER}")),
    }
}
