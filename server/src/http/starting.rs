//! Answers on the port of a node with `peers` until the node serves: while it replays its log,
//! migrates its store, or waits to join or found the cluster.
//!
//! It has its own thread, so that health checks pass while the node's threads wait for the disk.

use super::accept::{ACCEPT_BACKOFF, ANONYMOUS_STREAMS, HEADER_BYTES_MAX};
use super::respond::{self, Refused, Response, plain, unavailable};
use super::{admit, handshake, roles};
use crate::metadata::founding::Notice;
use crate::metadata::founding::rules::StartupReport;
use crate::tls::role::Caller;
use crate::tls::{ALPN_H2, Tls};
use annulet_protocol::founding::{ADVICE, AWAITED};
use annulet_protocol::ids::ClusterId;
use annulet_protocol::route::Endpoint;
use annulet_protocol::status::Readiness;
use http::{Method, Request, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// The thread that answers. Dropping this value stops it.
pub(crate) struct Starting {
    stop: oneshot::Sender<()>,
    returned: oneshot::Receiver<io::Result<std::net::TcpListener>>,
}

/// What the answers depend on.
struct Context {
    cluster: ClusterId,
    tls: Arc<Tls>,
    notice: Arc<Notice>,
}

impl Starting {
    /// # Errors
    /// If the system provides no thread.
    pub(crate) fn serve(
        listener: TcpListener,
        cluster: ClusterId,
        tls: Arc<Tls>,
        notice: Arc<Notice>,
    ) -> io::Result<Self> {
        let listener = listener.into_std()?;
        let context = Arc::new(Context {
            cluster,
            tls,
            notice,
        });
        let (stop, stopped) = oneshot::channel();
        let (give_back, returned) = oneshot::channel();
        let serve = move || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build()?.block_on(async {
                let listener = TcpListener::from_std(listener)?;
                tokio::select! {
                    _ = stopped => {}
                    () = accept(&listener, &context) => {}
                }
                listener.into_std()
            })
        };
        let thread = std::thread::Builder::new().name("starting".to_owned());
        // The receiver is gone if the node failed to start.
        thread.spawn(move || drop(give_back.send(serve())))?;
        Ok(Self { stop, returned })
    }

    /// Closes the open connections and returns the listener. New connections wait in its backlog.
    ///
    /// # Errors
    /// If the thread failed.
    pub(crate) async fn finish(self) -> io::Result<TcpListener> {
        drop(self.stop);
        TcpListener::from_std(self.returned.await.map_err(io::Error::other)??)
    }
}

async fn accept(listener: &TcpListener, context: &Arc<Context>) {
    let mut open = VecDeque::<JoinHandle<_>>::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        open.retain(|connection| !connection.is_finished());
        if open.len() >= CONNECTIONS_MAX
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        let served = timeout(CONNECTION_TIME_MAX, connection(stream, Arc::clone(context)));
        open.push_back(tokio::spawn(super::IN_REQUEST.scope((), served)));
    }
}

async fn connection(stream: TcpStream, context: Arc<Context>) -> io::Result<()> {
    let stream = handshake::perform(stream, Arc::clone(&context.tls)).await?;
    let (_, session) = stream.get_ref();
    let caller = context
        .tls
        .identify(session.peer_certificates(), context.cluster);
    let is_h2 = session.alpn_protocol() == Some(ALPN_H2);
    let caller = Arc::new(caller);
    let service = service_fn(|request: Request<Incoming>| {
        let (notice, caller) = (Arc::clone(&context.notice), Arc::clone(&caller));
        async move {
            let method = request.method();
            let response = answer(&notice, &caller, method, request.uri().path()).await;
            let response = response.unwrap_or_else(Refused::into_response);
            Ok::<_, !>(respond::to_method(method, response).map(Full::new))
        }
    });
    let io = TokioIo::new(stream);
    let served = if is_h2 {
        let mut settings = http2::Builder::new(TokioExecutor::new());
        settings.max_concurrent_streams(ANONYMOUS_STREAMS);
        settings.max_header_list_size(HEADER_BYTES_MAX);
        settings.serve_connection(io, service).await
    } else {
        let mut settings = http1::Builder::new();
        settings.half_close(true);
        settings.max_buf_size(HEADER_BYTES_MAX as usize);
        settings.serve_connection(io, service).await
    };
    served.map_err(io::Error::other)
}

async fn answer(
    notice: &Notice,
    caller: &Caller,
    method: &Method,
    path: &str,
) -> Result<Response, Refused> {
    let mut detail = ADVICE.to_owned();
    let admitted = |endpoint| roles(endpoint, false).map_or(Ok(()), |roles| admit(caller, roles));
    match Endpoint::at(path) {
        Some(Endpoint::Health) => return Ok(plain(StatusCode::OK, "ok")),
        Some(Endpoint::Ready) => return Ok(respond::readiness(Readiness::Starting)),
        Some(Endpoint::Hello) if super::is_peer(caller) => notice.record_heartbeat(),
        Some(endpoint @ Endpoint::Founding) if method == endpoint.method() => {
            admitted(endpoint)?;
            let text = toml::to_string(&notice.report());
            let text = text.map_err(|error| unavailable(error.to_string()))?;
            return Ok(respond::of(StatusCode::OK, "application/toml", text.into()));
        }
        Some(endpoint @ Endpoint::Found) if method == endpoint.method() => {
            admitted(endpoint)?;
            detail = notice.permit().await;
        }
        _ => {}
    }
    Err(unavailable(match notice.report() {
        StartupReport::Empty(own) => format!("node `{}` {AWAITED}: {detail}", own.member.address),
        StartupReport::Starting => {
            "this node is starting; its log shows what it is waiting for".into()
        }
    }))
}

/// At this many connections, the oldest is closed to admit a new one.
const CONNECTIONS_MAX: usize = 256;
/// Every answer comes within seconds, so no caller needs a connection for longer.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(10);
