//! The HTTPS endpoints, for clients and peers on one port.
//!
//! | endpoint | role | answer |
//! |---|---|---|
//! | `POST /v1/ops` | any role; anyone if data is open | a reply to a request |
//! | `GET /v1/frames` | the same | 101, and then requests and replies as frames |
//! | `POST /v1/changes` | the same | the changed keys of a bucket, once there are any |
//! | `GET /v1/view` | the same | the view, compressed if the caller accepts zstd |
//! | `POST /v1/clearing?bucket=N` | the same | 200, after logging that the caller clears a bucket |
//! | `GET /v1/chain?after=N&hash=H` | the same | the records that follow an epoch |
//! | `POST /v1/buckets` | admin | the created, changed or deleted bucket |
//! | `POST /v1/members` | admin; a peer that joins | the admitted or changed member |
//! | `POST /v1/prepare-stop` | admin, peer | the reasons for which this node must wait to stop |
//! | `POST /v1/recover` | admin | the report of a forced reconfiguration |
//! | `POST /v1/compact` | admin | the space in use before and after a full compaction |
//! | `POST /v1/hints/quarantine` | admin | a page of quarantined hints, after discarding some |
//! | `GET /v1/hints` | client, admin, peer; anyone if data is open | the stored hints |
//! | `GET /v1/status` | the same | stored bytes and rebalance progress |
//! | `GET /v1/summary` | the same | the state of all nodes, from a survey |
//! | `GET /v1/safe-to-stop` | the same | 200, or 409 with reasons to wait |
//! | `GET /v1/repair` | the same | repair lag, purge delays and bucket sizes |
//! | `POST /v1/repair/start` | admin | the number of the full repair that it starts |
//! | `POST /v1/trust-clocks` | admin | 200, after moving safe time to the present |
//! | `GET /v1/top?ms=N` | admin | the hottest and largest keys of a sample |
//! | `POST /v1/peer/hello` | peer | this node's heartbeat |
//! | `POST /v1/peer/chain` | peer | an answer about the metadata log |
//! | `POST /v1/peer/survey` | peer | the merged answers of a share of the nodes |
//! | `POST /v1/peer/reads` | peer | when some keys of evicting buckets were last read |
//! | `GET /metrics` | any role | the metrics as text |
//! | `GET` or `HEAD` of `/healthz` and `/readyz` | anyone | 200, or 503 while it cannot serve |
//!
//! # Layout
//! - `accept`: connections; `handshake`: TLS; `slots`: the connection limit and eviction
//! - `tasks`: the requests of a connection; `unread`: stalled replies
//! - `frames`: connections that were upgraded from HTTP/1.1
//! - `repoll`: keeps a connection on its thread; `body`: request bodies
//! - `ops`: data requests; `metadata`: the metadata log; `status`: this node's status
//! - `survey`: all nodes' status; `quarantine`: quarantined hints; `reads`: recent reads
//! - `key_queue`: turns on hot keys; `top`: samples of keys; `watch`: change notices
//! - `screen`: the operations that a scope permits; `respond`: responses
//! - `starting`: the answers of a node that does not serve yet
//! - [`audit`]: the log of administrative changes and refusals

pub(crate) mod accept;
mod audit;
mod body;
mod frames;
mod handshake;
mod key_queue;
mod metadata;
mod ops;
mod quarantine;
mod reads;
mod repair;
mod repoll;
mod respond;
mod screen;
mod slots;
pub(crate) mod starting;
mod status;
mod survey;
mod tasks;
mod top;
mod unread;
mod watch;

use crate::background;
use crate::clock;
use crate::metadata::follow;
use crate::metrics::{self, Metrics};
use crate::peers::incarnation;
use crate::pipeline::Failed;
use crate::state::State;
use crate::tls::role::{Caller, Role};
use annulet_protocol::codec;
use annulet_protocol::limits::REQUEST_OVERHEAD_BYTES;
use annulet_protocol::message::{DiskState, FailureKind};
use audit::{Command, Entry};
use body::Arriving;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Request, StatusCode};
use respond::{Refused, Response, plain, refusal};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Endpoint {
    Ops,
    Frames,
    Changes,
    Clearing,
    View,
    Hints,
    Quarantine,
    Status,
    Summary,
    Stop,
    Repair,
    StartRepair,
    Metadata,
    Buckets,
    Members,
    Recover,
    Compact,
    PrepareStop,
    TrustClocks,
    Top,
    Heartbeat,
    Propose,
    Survey,
    Reads,
    Metrics,
    Health,
    Ready,
}

impl Endpoint {
    fn at(path: &str) -> Option<Self> {
        Some(match path {
            "/v1/ops" => Self::Ops,
            "/v1/frames" => Self::Frames,
            "/v1/changes" => Self::Changes,
            "/v1/clearing" => Self::Clearing,
            "/v1/view" => Self::View,
            "/v1/hints" => Self::Hints,
            "/v1/hints/quarantine" => Self::Quarantine,
            "/v1/status" => Self::Status,
            "/v1/summary" => Self::Summary,
            "/v1/safe-to-stop" => Self::Stop,
            "/v1/prepare-stop" => Self::PrepareStop,
            "/v1/repair" => Self::Repair,
            "/v1/repair/start" => Self::StartRepair,
            "/v1/chain" => Self::Metadata,
            "/v1/buckets" => Self::Buckets,
            "/v1/members" => Self::Members,
            "/v1/recover" => Self::Recover,
            "/v1/compact" => Self::Compact,
            "/v1/trust-clocks" => Self::TrustClocks,
            "/v1/top" => Self::Top,
            "/v1/peer/hello" => Self::Heartbeat,
            "/v1/peer/chain" => Self::Propose,
            "/v1/peer/survey" => Self::Survey,
            "/v1/peer/reads" => Self::Reads,
            "/metrics" => Self::Metrics,
            "/healthz" => Self::Health,
            "/readyz" => Self::Ready,
            _ => return None,
        })
    }

    fn method(self) -> Method {
        match self {
            Self::Ops | Self::Heartbeat | Self::Propose | Self::TrustClocks | Self::Reads => {
                Method::POST
            }
            Self::Buckets | Self::Members | Self::Recover | Self::Compact => Method::POST,
            Self::View | Self::Metadata | Self::Hints | Self::Status | Self::Stop => Method::GET,
            Self::StartRepair | Self::Survey | Self::Quarantine | Self::Changes => Method::POST,
            Self::Repair | Self::Summary | Self::Top | Self::Frames => Method::GET,
            Self::PrepareStop | Self::Clearing => Method::POST,
            Self::Metrics | Self::Health | Self::Ready => Method::GET,
        }
    }

    /// Its method, and `HEAD` for the health checks.
    fn methods(self) -> impl Iterator<Item = Method> {
        let head = matches!(self, Self::Health | Self::Ready).then_some(Method::HEAD);
        [self.method()].into_iter().chain(head)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Ops => "ops",
            Self::Frames => "frames",
            Self::Changes => "changes",
            Self::Clearing => "clearing",
            Self::View => "view",
            Self::Hints => "hints",
            Self::Quarantine => "hints_quarantine",
            Self::Status => "status",
            Self::Summary => "summary",
            Self::Survey => "peer_survey",
            Self::Reads => "peer_reads",
            Self::Stop => "safe_to_stop",
            Self::PrepareStop => "prepare_stop",
            Self::Repair => "repair",
            Self::StartRepair => "repair_start",
            Self::Metadata => "chain",
            Self::Buckets => "buckets",
            Self::Members => "members",
            Self::Recover => "recover",
            Self::Compact => "compact",
            Self::TrustClocks => "trust_clocks",
            Self::Top => "top",
            Self::Heartbeat => "hello",
            Self::Propose => "peer_chain",
            Self::Metrics => "metrics",
            Self::Health => "healthz",
            Self::Ready => "readyz",
        }
    }

    /// Whether its answer depends on this node's metadata log.
    fn uses_metadata_log(self) -> bool {
        match self {
            Self::Metadata | Self::Propose | Self::Buckets | Self::Members | Self::Recover => true,
            Self::Ops | Self::View | Self::Hints | Self::Status | Self::Stop => false,
            Self::Repair | Self::StartRepair | Self::Summary | Self::Survey => false,
            Self::Quarantine | Self::Changes | Self::Frames | Self::Clearing => false,
            Self::Heartbeat | Self::Metrics | Self::Health | Self::Ready | Self::Compact => false,
            Self::TrustClocks | Self::Top | Self::Reads | Self::PrepareStop => false,
        }
    }

    /// The roles that may call it, or `None` if it needs no certificate.
    fn roles(self, open_data: bool) -> Option<&'static [Role]> {
        match self {
            Self::Health | Self::Ready => None,
            Self::Ops | Self::View | Self::Metadata if open_data => None,
            Self::Hints | Self::Status | Self::Stop if open_data => None,
            Self::Ops | Self::View | Self::Metadata | Self::Metrics => Some(ANY_ROLE),
            Self::Hints | Self::Status | Self::Stop => Some(UNSCOPED_ROLES),
            Self::Buckets
            | Self::Recover
            | Self::Compact
            | Self::StartRepair
            | Self::Quarantine => Some(&[Role::Admin]),
            Self::Repair | Self::Summary => Self::Status.roles(open_data),
            Self::Changes | Self::Frames | Self::Clearing => Self::Ops.roles(open_data),
            Self::TrustClocks | Self::Top => Some(&[Role::Admin]),
            // A node sends its own request when it joins, and before it stops.
            Self::Members | Self::PrepareStop => Some(&[Role::Admin, Role::Peer]),
            Self::Heartbeat | Self::Propose | Self::Survey | Self::Reads => Some(&[Role::Peer]),
        }
    }
}

const ANY_ROLE: &[Role] = &[Role::Client, Role::Scoped, Role::Admin, Role::Peer];
/// Reports name keys and sizes of all buckets.
const UNSCOPED_ROLES: &[Role] = &[Role::Client, Role::Admin, Role::Peer];
/// How long a metadata request waits for a new node's first heartbeats.
const INTRODUCTION_WAIT: Duration = Duration::from_secs(2);

/// The status under which cancelled requests are counted, as in proxies.
const CANCELLED: u16 = 499;

/// The state that all connections share, and that only the endpoints use.
#[derive(Debug, Default)]
struct Shared {
    turns: key_queue::Turns,
    sampler: top::Sampler,
    audit: Arc<audit::Limiter>,
}

/// What the requests of one connection have in common.
struct Connection {
    state: Arc<State>,
    shared: Arc<Shared>,
    origin: Origin,
    /// The connection limit, if it keeps this client out.
    reached_limit: Option<usize>,
}

/// The other end of a connection.
#[derive(Clone, Debug)]
struct Origin {
    caller: Arc<Caller>,
    address: SocketAddr,
}

/// Counts a request when dropped, so that cancelled requests count too.
struct Counted<'a> {
    metrics: &'a Metrics,
    endpoint: &'static str,
    status: u16,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.metrics.count_request(self.endpoint, self.status);
    }
}

tokio::task_local! {
    static IN_REQUEST: ();
}

/// Whether the calling code is serving a connection. A panic there closes one connection and leaves
/// the node intact; after any other panic, the node must stop.
pub fn is_in_request() -> bool {
    IN_REQUEST.try_with(|()| ()).is_ok()
}

async fn handle(connection: &Connection, request: Request<Arriving>) -> Response {
    let endpoint = Endpoint::at(request.uri().path());
    let method = request.method().clone();
    let mut counted = Counted {
        metrics: &connection.state.metrics,
        endpoint: endpoint.map_or("unknown", Endpoint::name),
        status: CANCELLED,
    };
    let response = match endpoint {
        None => Err(refusal(
            StatusCode::NOT_FOUND,
            FailureKind::NotFound,
            format!("no such endpoint: `{}`", request.uri().path()),
        )),
        // Monitoring must see a node that is at its limit.
        Some(endpoint)
            if let Some(limit) = connection.reached_limit
                && !matches!(
                    endpoint,
                    Endpoint::Health | Endpoint::Ready | Endpoint::Metrics
                ) =>
        {
            let why = format!(
                "the node is at its connection limit, and none is idle: raise \
                 `limits.connections`, which is {limit}, or use fewer clients"
            );
            Err(refusal(
                StatusCode::SERVICE_UNAVAILABLE,
                FailureKind::Overloaded,
                why,
            ))
        }
        Some(endpoint) => {
            IN_REQUEST
                .scope((), answer(connection, endpoint, request))
                .await
        }
    };
    let response = response.unwrap_or_else(Refused::into_response);
    counted.status = response.status().as_u16();
    respond::to_method(&method, response)
}

async fn answer(
    connection: &Connection,
    endpoint: Endpoint,
    request: Request<Arriving>,
) -> Result<Response, Refused> {
    let (state, caller) = (&connection.state, &*connection.origin.caller);
    if !endpoint.methods().any(|method| method == request.method()) {
        return Err(respond::wrong_method(endpoint.methods()));
    }
    if let Some(roles) = endpoint.roles(state.open_data)
        && let Err(refused) = admit(caller, roles)
    {
        Box::pin(audit::refused(connection, endpoint, request, &refused)).await;
        return Err(refused);
    }
    // After a disk loss, the local log may lack votes and epochs that this member had.
    if endpoint.uses_metadata_log()
        && !state
            .metadata
            .introduced(clock::now() + INTRODUCTION_WAIT)
            .await
    {
        let why = "this node has just started without data and is waiting for its peers";
        let status = StatusCode::SERVICE_UNAVAILABLE;
        let kind = FailureKind::Unavailable;
        return Err(refusal(status, kind, why));
    }
    let audited = |name| {
        let command = Command::named(name).with_node(&state.view(), state.node);
        Entry::begin(connection, command)
    };
    match endpoint {
        Endpoint::Clearing => audit::clearing(connection, request.uri()),
        Endpoint::Ops => ops::answer(connection, request).await,
        Endpoint::Frames => frames::upgrade(state, &request),
        Endpoint::Changes => watch::answer(state, request, caller).await,
        Endpoint::View => Ok(view(state, request.headers()).await),
        Endpoint::Hints => status::hints(state).await,
        Endpoint::Quarantine => quarantine::answer(connection, request).await,
        Endpoint::Status => status::status(state).await,
        Endpoint::Summary => survey::summary(state).await,
        Endpoint::Survey => survey::delegate(state, request).await,
        Endpoint::Reads => reads::answer(state, request).await,
        Endpoint::Stop => status::safe_to_stop(state).await,
        Endpoint::PrepareStop => status::prepare_stop(state, request).await,
        Endpoint::Repair => repair::status(state).await,
        Endpoint::StartRepair => repair::start(connection, request).await,
        Endpoint::Metadata => metadata::deltas(state, request.uri(), &request.body().memory).await,
        Endpoint::Buckets => metadata::change(connection, request).await,
        Endpoint::Members => metadata::change_member(connection, request).await,
        Endpoint::Recover => metadata::recover(connection, request).await,
        Endpoint::Compact => audited("node compact").end(status::compact(state).await),
        Endpoint::TrustClocks => audited("cluster trust-clocks").end(repair::trust_clocks(state)),
        Endpoint::Top => top::answer(connection, request.uri()).await,
        Endpoint::Heartbeat => heartbeat(state, request).await,
        Endpoint::Propose => metadata::answer(state, request).await,
        Endpoint::Metrics => Ok(metrics(state)),
        Endpoint::Health => Ok(plain(StatusCode::OK, "ok\n")),
        Endpoint::Ready => {
            let (status, text) = readiness(state);
            Ok(plain(status, text))
        }
    }
}

fn metrics(state: &Arc<State>) -> Response {
    let under_way = state.pipeline.under_way();
    let usage = state.pipeline.engine().usage();
    let slots = state.pipeline.disk().space().unwrap_or_default();
    background::sample_metrics(state);
    state.metrics.about.update(state.links.tls.expiry());
    let text = state.metrics.text(under_way, usage, slots);
    respond::of(StatusCode::OK, metrics::CONTENT_TYPE, text.into())
}

pub(crate) fn readiness(state: &State) -> (StatusCode, &'static str) {
    let not_ready = StatusCode::SERVICE_UNAVAILABLE;
    let ready = StatusCode::OK;
    match () {
        () if state.stopping.load(Ordering::Acquire) => (not_ready, "stopping\n"),
        () if state.serves_nothing() => (not_ready, "recovering\n"),
        () if !state.metadata.has_begun() => (not_ready, "starting\n"),
        () if !state.is_member() => (not_ready, "no member\n"),
        () if !state.peers.reachable.is_confirmed() => (not_ready, "starting\n"),
        // Released clients know this word, and would show any other as `stopping`.
        () if state.is_rebuilding() => (not_ready, "recovering\n"),
        () if state.pipeline.is_stuck() => (not_ready, "disk does not answer\n"),
        () if background::repair::published(state).recovering_ranges > 0 => {
            (ready, "ready, recovering\n")
        }
        () => match state.pipeline.disk().state() {
            DiskState::Full => (ready, "ready, disk full\n"),
            DiskState::Filling => (ready, "ready, disk filling\n"),
            DiskState::Ok | DiskState::Other => (ready, "ready\n"),
        },
    }
}

fn is_peer(caller: &Caller) -> bool {
    admit(caller, &[Role::Peer]).is_ok()
}

/// Checks the caller's role. Fails with 401 if the certificate is missing or expired, else 403.
fn admit(caller: &Caller, roles: &[Role]) -> Result<(), Refused> {
    let (status, why) = match caller {
        Caller::Known { role, until_ms, .. } if roles.contains(role) => {
            if clock::now_ms() < *until_ms {
                return Ok(());
            }
            (
                StatusCode::UNAUTHORIZED,
                "the certificate has expired: connect with a new one".into(),
            )
        }
        Caller::Known { role, name, .. } => {
            let shown = |role: &Role| format!("role `{role:?}`").to_lowercase();
            let needed: Vec<_> = roles.iter().map(shown).collect();
            let (role, needed) = (shown(role), needed.join(" or "));
            let why = format!("`{name}` has {role}, but this request requires {needed}");
            (StatusCode::FORBIDDEN, why)
        }
        Caller::Unusable(why) => (StatusCode::FORBIDDEN, why.clone()),
        Caller::Unknown => (
            StatusCode::UNAUTHORIZED,
            "this request requires a certificate issued by the cluster's CA".into(),
        ),
    };
    Err(refusal(status, FailureKind::Unauthorized, why))
}

/// Serves the view from its cached encoding.
async fn view(state: &State, headers: &HeaderMap) -> Response {
    let served = state.served();
    let known = headers
        .get(header::IF_NONE_MATCH)
        .is_some_and(|tag| *tag == served.tag);
    let zstd = headers
        .get_all(header::ACCEPT_ENCODING)
        .iter()
        .any(accepts_zstd);
    let compressed = if zstd && !known {
        served.compressed().await
    } else {
        None
    };
    let is_compressed = compressed.is_some();
    let mut response = if known {
        respond::of(StatusCode::NOT_MODIFIED, codec::CONTENT_TYPE, Bytes::new())
    } else {
        let body = compressed.unwrap_or_else(|| served.encoded.clone());
        respond::of(StatusCode::OK, codec::CONTENT_TYPE, body)
    };
    let headers = response.headers_mut();
    headers.insert(header::ETAG, served.tag.clone());
    headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
    headers.insert("annulet-epoch", HeaderValue::from(served.view.epoch));
    // Released clients adopt this time without asking a second node.
    let time = state.pipeline.clock().time();
    if time.was_confirmed() {
        let now_ms = time.now_ms(clock::read());
        headers.insert(codec::TIME_HEADER, HeaderValue::from(now_ms));
    }
    if is_compressed {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("zstd"));
    }
    response
}

/// Whether a list of encodings names zstd without forbidding it.
fn accepts_zstd(list: &HeaderValue) -> bool {
    let list = list.to_str().unwrap_or_default();
    let refuses = |quality: &str| quality.trim().trim_start_matches("q=").parse() == Ok(0.0);
    list.split(',').any(|encoding| {
        let (name, quality) = encoding.split_once(';').unwrap_or((encoding, ""));
        name.trim().eq_ignore_ascii_case("zstd") && !refuses(quality)
    })
}

async fn heartbeat(state: &Arc<State>, request: Request<Arriving>) -> Result<Response, Refused> {
    let (body, _share) = body::message(state, request, REQUEST_OVERHEAD_BYTES).await?;
    let theirs = codec::decode_heartbeat(&body).map_err(Refused::from)?;
    let cluster = state.view().cluster;
    if theirs.cluster != cluster {
        return Err(respond::wrong_cluster(theirs.cluster, cluster));
    }
    let reply = |ours: &_| {
        respond::of(
            StatusCode::OK,
            codec::CONTENT_TYPE,
            codec::encode(ours).into(),
        )
    };
    if theirs.node == state.node {
        // This is a check for duplicates, by this process or by a clone.
        return Ok(reply(&state.heartbeat(clock::now_ms(), state.node)));
    }
    incarnation::hear(state, &theirs).await.map_err(|Failed| {
        let status = StatusCode::INTERNAL_SERVER_ERROR;
        let kind = FailureKind::Internal;
        refusal(status, kind, "this node is shutting down")
    })?;
    if state.pipeline.is_stuck() {
        // Failing heartbeats lets another voter take over as controller.
        let status = StatusCode::SERVICE_UNAVAILABLE;
        let kind = FailureKind::Unavailable;
        return Err(refusal(status, kind, "this node's disk is not responding"));
    }
    if state.view().member(theirs.node).is_some() {
        if state.peers.record_heartbeat(theirs.node) {
            crate::peers::greet(state, theirs.node);
        }
        state.peers.own_address.set_reached();
    }
    state.peers.reachable.handle_heartbeat(state, &theirs);
    let ours = state.heartbeat(clock::now_ms(), theirs.node);
    state.peers.compare(&theirs, &ours);
    state.workers().handle_sign_of_life(theirs.node);
    follow::heard(state, &theirs);
    Ok(reply(&ours))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zstd_is_used_only_where_it_is_taken() {
        for (list, expected) in [
            ("zstd", true),
            ("gzip, ZSTD;q=0.5", true),
            ("gzip", false),
            ("zstd;q=0", false),
            ("zstd; q=0.0", false),
            ("xzstd", false),
        ] {
            assert_eq!(
                accepts_zstd(&HeaderValue::from_static(list)),
                expected,
                "{list}"
            );
        }
    }
}
