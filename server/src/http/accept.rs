//! Accepts connections up to the limit, and serves each until it closes, idles out, is evicted, or
//! the node stops.

use super::body::{Arriving, Source};
use super::slots::{Closing, Requests, Slot, Slots, UnderWay};
use super::tasks::{Begun, Tasks};
use super::unread::{Unread, Waiting};
use super::{Connection, Origin, Shared, audit, frames, handle, handshake};
use crate::budget::Budget;
use crate::state::State;
use crate::tls::role::{Caller, Role};
use crate::tls::{ALPN_H2, Tls};
use futures_util::FutureExt;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

/// The HTTP/2 flow-control windows. With the connection limit, they bound the unread bytes. They
/// are large enough not to slow a sender on a fast network.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// Above the HTTP/2 default, so that large values take fewer frames.
const FRAME_BYTES_MAX: u32 = 64 << 10;
pub(super) const HEADER_BYTES_MAX: u32 = 16 << 10;
/// The send buffer of one reply.
const SEND_BUFFER_BYTES: usize = 1 << 20;
/// The ping interval of a silent connection, and the ping's timeout.
pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(20);
/// The backoff after `accept` fails for lack of file descriptors or memory.
pub(super) const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// The concurrent requests of an unauthenticated connection, which can only check health.
pub(super) const ANONYMOUS_STREAMS: u32 = 16;
/// The most requests that a client may cancel before the node has read them. More close the
/// connection. Clients cancel hedged and timed-out reads, which pile up while a node is paused.
/// Unauthenticated connections keep h2's limit of 20.
const CANCELLED_MAX: usize = 1_024;
/// The grace period for closing an idle connection, so that a request in flight is still answered.
pub(super) const IDLE_GRACE: Duration = Duration::from_secs(1);

/// Serves until `stop` is set, then waits up to `limits.stop_ms` for the connections to close.
pub(crate) async fn serve(
    listener: TcpListener,
    state: Arc<State>,
    tls: Arc<Tls>,
    most: usize,
    mut stop: watch::Receiver<bool>,
) {
    let slots = Slots::new(most, state.metrics.clone());
    let shared = Arc::new(Shared::default());
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = await_stop(&mut stop) => break,
            accepted = listener.accept() => accepted,
        };
        while connections.try_join_next().is_some() {}
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        // Meanwhile, further connections wait in the listen backlog.
        let slot = tokio::select! {
            () = await_stop(&mut stop) => break,
            slot = slots.slot() => slot,
        };
        let state = state.clone();
        let tls = tls.clone();
        let stop = stop.clone();
        let served = connection(stream, from, state, shared.clone(), tls, stop, slot);
        connections.spawn(super::IN_REQUEST.scope((), served));
    }
    drop(listener);
    let time = Duration::from_millis(state.limits.stop_ms);
    let ended = timeout(time, async {
        while connections.join_next().await.is_some() {}
    })
    .await;
    if ended.is_err() {
        tracing::warn!(
            left = connections.len(),
            "closing connections that did not finish in time"
        );
        connections.shutdown().await;
    }
}

/// Waits until `stop` is set or its sender is dropped.
async fn await_stop(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

/// One phase of a connection. Each is boxed and freed separately, to keep idle connections small.
type Phase<T> = Pin<Box<dyn Future<Output = T> + Send>>;

async fn connection(
    stream: TcpStream,
    from: SocketAddr,
    state: Arc<State>,
    shared: Arc<Shared>,
    tls: Arc<Tls>,
    stop: watch::Receiver<bool>,
    slot: Slot,
) {
    // The handshake has its own timeout, so the idle timeout does not apply.
    let limit = Duration::from_millis(state.limits.handshake_ms);
    let handshake: Phase<_> = Box::pin(timeout(limit, async move {
        if handshake::begins(&stream).await {
            Some(handshake::perform(stream, tls).await)
        } else {
            None
        }
    }));
    let mut stopping = stop.clone();
    let stopped = async {
        await_stop(&mut stopping).await;
        tokio::time::sleep(IDLE_GRACE).await;
    };
    let outcome = tokio::select! {
        outcome = handshake => outcome,
        why = slot.closing(Duration::MAX) => return slot.count(why),
        // No request has arrived yet.
        () = stopped => return,
    };
    let why = match outcome {
        Ok(Some(Ok(stream))) => {
            return serve_requests(stream, from, state, shared, stop, slot).await;
        }
        Ok(None) => return,
        Ok(Some(Err(error))) if is_abandoned(&error) => {
            state.metrics.handshakes_failed.inc();
            return tracing::debug!(%error, "a client left during its TLS handshake");
        }
        Ok(Some(Err(error))) => error.to_string(),
        Err(_) => String::from("timed out"),
    };
    state.metrics.handshakes_failed.inc();
    audit::handshake_failed(&shared.audit, from, &why);
}

/// Whether the client has closed the connection, as it does once another node has answered it.
fn is_abandoned(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected, UnexpectedEof};
    [BrokenPipe, ConnectionReset, NotConnected, UnexpectedEof].contains(&error.kind())
}

fn serve_requests(
    stream: TlsStream<TcpStream>,
    address: SocketAddr,
    state: Arc<State>,
    shared: Arc<Shared>,
    stop: watch::Receiver<bool>,
    slot: Slot,
) -> Phase<()> {
    let (_, session) = stream.get_ref();
    let cluster = state.view().cluster;
    let caller = Arc::new(
        state
            .links
            .tls
            .identify(session.peer_certificates(), cluster),
    );
    let is_known = matches!(*caller, Caller::Known { .. });
    let may_stay = matches!(
        *caller,
        Caller::Known {
            role: Role::Peer | Role::Admin,
            ..
        }
    );
    let admitted = (is_known || state.open_data).then(|| slot.authenticate(may_stay));
    let h2 = session.alpn_protocol() == Some(ALPN_H2);
    let service = Service {
        requests: slot.requests(),
        unread: Arc::default(),
        memory: state.memory.for_one(),
        connection: Arc::new(Connection {
            state,
            shared,
            origin: Origin { caller, address },
            reached_limit: admitted.and_then(Result::err),
        }),
    };
    if !h2 {
        return serve_http1(stream, service, stop, slot);
    }
    let state = &service.connection.state;
    let streams = if is_known || state.open_data {
        state.limits.streams
    } else {
        state.limits.streams.min(ANONYMOUS_STREAMS)
    };
    let mut tasks = Tasks::default();
    let io = TokioIo::new(stream);
    let mut settings = http2_settings(streams, tasks.begun());
    if is_known || state.open_data {
        settings.max_pending_accept_reset_streams(CANCELLED_MAX);
    }
    let called = service.clone();
    let connection =
        settings.serve_connection(io, service_fn(move |request| called.call_http(request)));
    Box::pin(async move {
        let mut connection = std::pin::pin!(connection);
        let ended = tokio::select! {
            ended = tasks.drive(connection.as_mut()) => ended,
            grace = end(&slot, &service, stop) => {
                connection.as_mut().graceful_shutdown();
                within(grace, tasks.drive(connection)).await
            }
        };
        log_close(ended);
    })
}

/// Serves HTTP/1.1, and then frames if the client upgrades the connection.
fn serve_http1(
    stream: TlsStream<TcpStream>,
    service: Service,
    stop: watch::Receiver<bool>,
    slot: Slot,
) -> Phase<()> {
    let is_upgraded = Arc::new(AtomicBool::new(false));
    let called = service.clone();
    let upgrades = Arc::clone(&is_upgraded);
    let call = service_fn(move |request| {
        let upgrades = Arc::clone(&upgrades);
        called.call_http(request).inspect(move |response| {
            if matches!(response, Ok(sent) if sent.status() == StatusCode::SWITCHING_PROTOCOLS) {
                upgrades.store(true, Ordering::Relaxed);
            }
        })
    });
    let mut http =
        http1_settings(&service.connection.state).serve_connection(TokioIo::new(stream), call);
    Box::pin(async move {
        let mut end = std::pin::pin!(end(&slot, &service, stop));
        let (ended, closing) = tokio::select! {
            ended = &mut http => (ended, None),
            grace = &mut end => {
                Pin::new(&mut http).graceful_shutdown();
                (within(grace, &mut http).await, Some(grace))
            }
        };
        if ended.is_err() || !is_upgraded.load(Ordering::Relaxed) {
            return log_close(ended);
        }
        let mut frames = {
            let parts = http.into_parts();
            if !parts.read_buf.is_empty() {
                return log_close(Err("the client sent frames before the upgrade"));
            }
            let session = frames::Session::new(service.clone());
            Box::new(frames::Connection::new(parts.io.into_inner(), session))
        };
        let grace = match closing {
            Some(grace) => grace,
            // The order is random, so that a busy connection cannot postpone its end.
            None => tokio::select! {
                ended = frames.serve() => return log_close(ended),
                grace = end => grace,
            },
        };
        log_close(within(grace, frames.close()).await);
    })
}

fn log_close(ended: Result<(), impl std::fmt::Display>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "connection closed with an error");
    }
}

/// Waits until a connection must close, and returns its grace period. `None` means until its
/// requests are answered.
async fn end(slot: &Slot, service: &Service, mut stop: watch::Receiver<bool>) -> Option<Duration> {
    let Service {
        connection, unread, ..
    } = service;
    let Connection {
        state,
        origin,
        reached_limit,
        ..
    } = &**connection;
    let idle = Duration::from_millis(state.limits.idle_ms);
    let stalled = Duration::from_millis(state.limits.request_ms);
    let why = tokio::select! {
        () = await_stop(&mut stop) => return None,
        why = slot.closing(idle) => why,
        () = tokio::time::sleep(IDLE_GRACE), if reached_limit.is_some() => Closing::Limit,
        () = unread.stalled(stalled) => Closing::Stalled,
        () = state.links.tls.revocation_of(&origin.caller) => Closing::Revoked,
    };
    slot.count(why);
    match why {
        Closing::Idle | Closing::Limit | Closing::Revoked => Some(IDLE_GRACE),
        // Its slot or memory is needed, so the close is announced only if that does not block.
        Closing::Slots | Closing::Stalled => Some(Duration::ZERO),
    }
}

/// Lets a connection close within its grace period, and then drops it.
async fn within<E>(
    grace: Option<Duration>,
    ending: impl Future<Output = Result<(), E>>,
) -> Result<(), E> {
    match grace {
        None => ending.await,
        Some(grace) => timeout(grace, ending).await.unwrap_or(Ok(())),
    }
}

/// Answers the requests of one connection, on any transport.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) connection: Arc<Connection>,
    pub(super) requests: Requests,
    pub(super) memory: Arc<Budget>,
    unread: Arc<Unread>,
}

impl Service {
    /// The request counts as in flight until it is answered, or until a long reply is sent.
    pub(super) fn call(
        &self,
        request: Request<Source>,
        under_way: UnderWay,
    ) -> impl Future<Output = Response<Waiting>> + use<> {
        let connection = self.connection.clone();
        let memory = self.memory.clone();
        let unread = self.unread.clone();
        let request = request.map(|body| Arriving { body, memory });
        async move {
            let mut response = handle(&connection, request).await;
            let rest = response.extensions_mut().remove().unwrap_or_default();
            response.map(|bytes| Waiting::new(bytes, rest, under_way, unread))
        }
    }

    fn call_http(
        &self,
        request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<Full<Waiting>>, !>> + use<> {
        let response = self.call(request.map(Source::Http), self.requests.begin());
        response.map(|response| Ok(response.map(Full::new)))
    }
}

fn http2_settings(streams: u32, requests: Begun) -> http2::Builder<Begun> {
    let mut settings = http2::Builder::new(requests);
    settings
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(streams)
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE);
    settings
}

fn http1_settings(state: &State) -> http1::Builder {
    let mut settings = http1::Builder::new();
    settings
        .timer(TokioTimer::new())
        // A client that shuts down its sending side still gets its reply.
        .half_close(true)
        .header_read_timeout(Duration::from_millis(state.limits.request_ms))
        .max_buf_size(HEADER_BYTES_MAX as usize);
    settings
}
