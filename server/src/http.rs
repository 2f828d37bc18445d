//! Serves the [routes](annulet_protocol::route) to clients and peers on one port.
//!
//! # Layout
//! - `accept`: connections; `handshake`: TLS; `slots`: the connection limit and eviction
//! - `tasks`: the requests of a connection; `unread`: stalled replies
//! - `frames`: connections that were upgraded from HTTP/1.1
//! - `repoll`: keeps a connection on its thread; `body`: request bodies
//! - `ops`: data requests; `route`: the requests and replies of the other routes
//! - `metadata`: the metadata log; `admin`: reports and commands; `peer`: heartbeats and surveys
//! - `key_queue`: turns on hot keys; `top`: samples of keys; `watch`: change notices
//! - `screen`: the operations that a scope permits; `respond`: responses
//! - `starting`: the answers of a node that does not serve yet
//! - [`audit`]: the log of administrative changes and refusals

pub(crate) mod accept;
mod admin;
mod audit;
mod body;
mod frames;
mod handshake;
mod key_queue;
mod metadata;
mod ops;
mod peer;
mod repoll;
mod respond;
mod route;
mod screen;
mod slots;
pub(crate) mod starting;
mod tasks;
mod top;
mod unread;
mod watch;

use crate::background;
use crate::clock;
use crate::metrics::{self, Metrics};
use crate::state::State;
use crate::tls::role::{Caller, Role};
use annulet_protocol::codec;
use annulet_protocol::message::FailureKind;
use annulet_protocol::route::{Access, Endpoint};
use body::Arriving;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Request, StatusCode};
use respond::{Refused, Response, plain, refusal};
use std::net::SocketAddr;
use std::sync::Arc;

/// The roles that may call a route, or `None` if it needs no certificate.
fn roles(endpoint: Endpoint, open_data: bool) -> Option<&'static [Role]> {
    use Role::{Admin, Client, Peer, Scoped};
    match endpoint.access() {
        Access::Public => None,
        Access::Data | Access::Reports if open_data => None,
        Access::Data | Access::AnyRole => Some(&[Client, Scoped, Admin, Peer]),
        Access::Reports => Some(&[Client, Admin, Peer]),
        Access::Admin => Some(&[Admin]),
        Access::AdminOrPeer => Some(&[Admin, Peer]),
        Access::Peer => Some(&[Peer]),
    }
}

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
    let endpoint = endpoint.filter(|one| !matches!(one, Endpoint::Found | Endpoint::Founding));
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
    let head = (endpoint.access() == Access::Public).then_some("HEAD");
    let methods = || [endpoint.method()].into_iter().chain(head);
    if !methods().any(|method| request.method() == method) {
        return Err(respond::wrong_method(methods()));
    }
    if let Some(roles) = roles(endpoint, state.open_data)
        && let Err(refused) = admit(caller, roles)
    {
        Box::pin(audit::refused(connection, endpoint, request, &refused)).await;
        return Err(refused);
    }
    match endpoint {
        Endpoint::Ops => ops::answer(connection, request).await,
        Endpoint::Frames => frames::upgrade(state, &request),
        Endpoint::View => Ok(view(state, request.headers()).await),
        Endpoint::Metrics => Ok(metrics(state)),
        Endpoint::Health => Ok(plain(StatusCode::OK, "ok")),
        Endpoint::Ready => Ok(respond::readiness(state.readiness())),
        // The box keeps the future of a data request small.
        _ => Box::pin(route::dispatch(connection, endpoint, request)).await,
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
