//! Decodes the request of a route, runs its handler, and encodes the reply.

use super::body::{self, Arriving};
use super::respond::{self, Refused, Response, invalid, overloaded, unavailable};
use super::{Connection, admin, audit, metadata, peer, top, watch};
use crate::budget::Share;
use crate::clock;
use crate::state::State;
use annulet_protocol::codec;
use annulet_protocol::route::{self, Endpoint, Message, Route};
use http::{Request, StatusCode};
use std::sync::Arc;
use std::time::Duration;

/// How long a metadata request waits for a new node's first heartbeats.
const INTRODUCTION_WAIT: Duration = Duration::from_secs(2);

/// Serves a route that has typed messages. The caller's role has been checked.
pub(super) async fn dispatch(
    connection: &Connection,
    endpoint: Endpoint,
    request: Request<Arriving>,
) -> Result<Response, Refused> {
    use Endpoint::{Buckets, Epochs, Members, Propose, Recover};
    let state = &connection.state;
    // After a disk loss, the local log may lack votes and epochs that this member had.
    let uses_log = matches!(endpoint, Epochs | Propose | Buckets | Members | Recover);
    let deadline = clock::now() + INTRODUCTION_WAIT;
    if uses_log && !state.metadata.introduced(deadline).await {
        let why = "this node has just started without data and is waiting for its peers";
        return Err(unavailable(why));
    }
    macro_rules! handlers {
        ($($route:ident => $handler:path,)+) => {
            match endpoint {
                $(Endpoint::$route => {
                    serve::<route::$route, _>(connection, request, $handler).await
                })+
                Endpoint::Ops | Endpoint::Frames | Endpoint::View | Endpoint::Metrics
                | Endpoint::Health | Endpoint::Ready | Endpoint::Found | Endpoint::Founding => {
                    Err(respond::internal("this route has no typed handler"))
                }
            }
        };
    }
    handlers! {
        Changes => watch::poll,
        Clear => audit::clearing,
        Epochs => metadata::deltas,
        Propose => metadata::answer,
        Buckets => metadata::change_bucket,
        Members => metadata::change_member,
        Recover => metadata::recover,
        Hints => admin::hints,
        Status => admin::status,
        Summary => admin::summary,
        SafeToStop => admin::safe_to_stop,
        PrepareStop => admin::prepare_stop,
        Repair => admin::repair_report,
        StartRepair => admin::start_repair,
        Compact => admin::compact,
        Quarantine => admin::quarantine,
        TrustClocks => admin::trust_clocks,
        Top => top::sample,
        Hello => peer::heartbeat,
        Survey => peer::survey,
        Reads => peer::reads,
    }
}

async fn serve<'a, R: Route, Handling: Future<Output = Result<R::Reply, Refused>>>(
    connection: &'a Connection,
    request: Request<Arriving>,
    handler: impl FnOnce(&'a Connection, R::Request) -> Handling,
) -> Result<Response, Refused> {
    let memory = Arc::clone(&request.body().memory);
    let (message, share) = receive(&connection.state, request).await?;
    // Idle long polls would use up the budget.
    let share = share.filter(|_| R::ENDPOINT != Endpoint::Changes);
    let reply = handler(connection, message).await?;
    drop(share);
    let body = reply.encode();
    // Other replies are small or rare. To refuse one could hide a change that was made.
    if matches!(R::ENDPOINT, Endpoint::Epochs | Endpoint::Quarantine) {
        let share = memory.take(body.capacity());
        let share = share.ok_or_else(|| overloaded("too many reply bytes are in flight"))?;
        return Ok(respond::held(body, share));
    }
    let status = if R::is_conflict(&reply) {
        StatusCode::CONFLICT
    } else {
        StatusCode::OK
    };
    Ok(respond::of(status, codec::CONTENT_TYPE, body.into()))
}

/// Reads a request, and checks that it is meant for this node. The share is that of its body.
pub(super) async fn receive<M: Message>(
    state: &State,
    request: Request<Arriving>,
) -> Result<(M, Option<Share>), Refused> {
    let (message, share) = if M::IS_QUERY {
        let query = request.uri().query().unwrap_or_default();
        (M::decode(query.as_bytes())?, None)
    } else {
        let (body, share) = body::message(state, request, M::BYTES_MAX).await?;
        (M::decode(&body)?, Some(share))
    };
    let (cluster, node) = (state.view().cluster, state.node);
    if let Some(theirs) = message.cluster().filter(|theirs| *theirs != cluster) {
        return Err(respond::wrong_cluster(theirs, cluster));
    }
    if let Some(asked) = message.node().filter(|asked| *asked != node) {
        return Err(invalid(format!("this is node {node}, not node {asked}")));
    }
    Ok((message, share))
}
