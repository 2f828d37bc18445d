//! Accepts connections, bounds their number and their time, and closes them at shutdown.
#![expect(
    clippy::disallowed_methods,
    reason = "this is the socket module of the gateway and the dashboard"
)]

use crate::StartError;
use crate::reply::Response;
use http::Request;
use http::header::{CONNECTION, HeaderValue};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use socket2::{SockRef, TcpKeepalive};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// The protocol behind a listener.
pub trait Service: Send + Sync + 'static {
    /// Connections that are accepted beyond the limit, so that the service can refuse them.
    const REFUSALS_MAX: usize = 0;

    /// The TLS settings for a new connection; `None`: no TLS.
    fn tls(&self) -> Option<Arc<ServerConfig>>;

    fn serve(&self, stream: impl Stream, connection: Connection)
    -> impl Future<Output = ()> + Send;
}

pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// An HTTP application.
pub trait Handler: Send + Sync + 'static {
    fn handle(&self, request: Request<Incoming>) -> impl Future<Output = Response> + Send;

    /// The TLS settings for a new connection; `None`: plain HTTP.
    fn tls(&self) -> Option<Arc<ServerConfig>>;
}

impl<H: Handler> Service for H {
    fn tls(&self) -> Option<Arc<ServerConfig>> {
        Handler::tls(self)
    }

    fn serve(
        &self,
        stream: impl Stream,
        connection: Connection,
    ) -> impl Future<Output = ()> + Send {
        connection.serve_http(stream, self)
    }
}

#[derive(Clone, Copy)]
pub struct Limits {
    pub connections: usize,
    pub request_timeout: Duration,
}

pub async fn resolve(address: &str, flag: &str) -> Result<SocketAddr, StartError> {
    let invalid = |why: &dyn std::fmt::Display| {
        StartError::usage(format!("{flag} {address}: {why}"))
            .advise("specify a host and a port, such as 127.0.0.1:7480")
    };
    let found = tokio::net::lookup_host(address).await;
    let first = found.map_err(|error| invalid(&error))?.next();
    first.ok_or_else(|| invalid(&"the host has no address"))
}

pub struct Listener {
    socket: TcpListener,
    address: SocketAddr,
}

impl Listener {
    pub async fn bind(address: SocketAddr, flag: &str) -> Result<Self, StartError> {
        let failed = |error| {
            StartError::failed(format!("cannot listen on {address}: {error}"))
                .advise(format!("choose another address with {flag}"))
        };
        let socket = TcpListener::bind(address).await.map_err(failed)?;
        let address = socket.local_addr().map_err(failed)?;
        Ok(Self { socket, address })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `stop` completes, then asks the connections to close.
    pub async fn serve_until<S: Service, T>(
        self,
        service: S,
        limits: Limits,
        stop: impl Future<Output = T>,
    ) -> (T, Closing) {
        let (_serving, stopping) = watch::channel(());
        let service = Arc::new(service);
        let mut open = JoinSet::new();
        let mut stop = pin!(stop);
        let open_max = limits.connections + S::REFUSALS_MAX;
        let reserved = limits.connections.div_ceil(RESERVED_DIVISOR);
        let keep_alive = Arc::new(Semaphore::new(limits.connections - reserved));
        let result = loop {
            tokio::select! {
                result = &mut stop => break result,
                Some(_) = open.join_next() => {}
                accepted = self.socket.accept(), if open.len() < open_max => {
                    match accepted {
                        Ok((stream, peer)) => {
                            let connection = Connection {
                                limits,
                                peer,
                                stopping: stopping.clone(),
                                keep_alive: Arc::clone(&keep_alive),
                            };
                            open.spawn(connection.run(stream, Arc::clone(&service)));
                        }
                        Err(error) => {
                            tracing::warn!(%error, "failed to accept a connection");
                            sleep(ACCEPT_RETRY_DELAY).await;
                        }
                    }
                }
            }
        };
        drop(self.socket);
        (result, Closing(vec![open]))
    }
}

/// The connections that were open at shutdown. Dropping this aborts them.
#[derive(Default)]
pub struct Closing(Vec<JoinSet<()>>);

impl Closing {
    /// Waits for the requests in flight, for a limited time.
    pub async fn finish(mut self) {
        let finished = async {
            for open in &mut self.0 {
                while open.join_next().await.is_some() {}
            }
        };
        timeout(SHUTDOWN_MAX, finished).await.ok();
    }

    pub(crate) fn and(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }
}

pub struct Connection {
    pub limits: Limits,
    pub peer: SocketAddr,
    /// Its sender is dropped at shutdown.
    pub stopping: watch::Receiver<()>,
    /// An HTTP connection stays open after a response only if it holds one of these permits.
    keep_alive: Arc<Semaphore>,
}

impl Connection {
    async fn run(mut self, stream: TcpStream, service: Arc<impl Service>) {
        stream.set_nodelay(true).ok();
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_AFTER);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive).ok();
        let Some(tls) = service.tls() else {
            return service.serve(stream, self).await;
        };
        let handshake = timeout(
            self.opening_timeout(),
            TlsAcceptor::from(tls).accept(stream),
        );
        let handshake = tokio::select! {
            handshake = handshake => handshake.unwrap_or_else(|late| Err(late.into())),
            _ = self.stopping.changed() => return,
        };
        match handshake {
            // Boxed, or every future on the way would have space for a copy of the TLS state.
            Ok(stream) => service.serve(Box::new(stream), self).await,
            Err(error) => tracing::info!(peer = %self.peer, %error, "TLS handshake failed"),
        }
    }

    pub fn opening_timeout(&self) -> Duration {
        self.limits.request_timeout.min(OPENING_MAX)
    }

    async fn serve_http(mut self, mut stream: impl Stream, handler: &impl Handler) {
        // The time that the caller has for its next step; `None` while a request is handled.
        let (allowed, caller) = watch::channel(Some(self.opening_timeout()));
        let limits = self.limits;
        let peer = self.peer;
        let allowed = &allowed;
        let keep_alive = &*self.keep_alive;
        let permit = &OnceLock::new();
        let service = service_fn(|request: Request<_>| async move {
            allowed.send_replace(None);
            let method = request.method().clone();
            let mut response = handler.handle(request).await;
            if permit.get().is_none() {
                // Closing an idle connection instead would race with its next request.
                if let Ok(acquired) = keep_alive.try_acquire() {
                    permit.get_or_init(|| acquired);
                } else {
                    let close = HeaderValue::from_static("close");
                    response.headers_mut().insert(CONNECTION, close);
                }
            }
            // Not the path, because keys such as session ids are secrets.
            tracing::info!(%peer, %method, status = response.status().as_u16(), "request");
            allowed.send_replace(Some(limits.request_timeout));
            Ok::<_, !>(response)
        });
        let mut is_idle = false;
        {
            let mut http = http1::Builder::new();
            // With `half_close`, a write is not cancelled halfway when its caller disconnects.
            http.half_close(true).max_buf_size(HEAD_BYTES_MAX);
            let mut http = pin!(http.serve_connection(TokioIo::new(&mut stream), service));
            let mut late = pin!(overdue(caller));
            let mut is_stopping = false;
            loop {
                tokio::select! {
                    _ = &mut http => break,
                    () = &mut late => return,
                    _ = self.stopping.changed(), if !is_stopping => {
                        is_stopping = true;
                        is_idle = allowed.borrow().is_some();
                        http.as_mut().graceful_shutdown();
                    }
                }
            }
        }
        if !is_idle {
            linger(stream).await;
        }
    }
}

/// Completes when the caller has used up the time that it was last allowed.
async fn overdue(mut allowed: watch::Receiver<Option<Duration>>) {
    loop {
        let time = allowed.borrow_and_update().unwrap_or(Duration::MAX);
        if !matches!(timeout(time, allowed.changed()).await, Ok(Ok(()))) {
            return;
        }
    }
}

/// Discards what the caller still sends. Closing with unread data would reset the connection, and
/// the caller could lose the response that explains why its body was refused.
pub(crate) async fn linger(mut stream: impl Stream) {
    let discard = async {
        stream.shutdown().await.ok();
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    timeout(LINGER_MAX, discard).await.ok();
}

/// One in this many HTTP connections is never kept alive, so that probes and new callers get one.
const RESERVED_DIVISOR: usize = 16;
/// The request line and headers together.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// For the TLS handshake, and again for the first request's headers or for Redis's `AUTH`.
const OPENING_MAX: Duration = Duration::from_secs(10);
/// Probes free the slot of an idle Redis client whose machine has disappeared.
const KEEPALIVE_AFTER: Duration = Duration::from_mins(1);
const LINGER_MAX: Duration = Duration::from_secs(2);
pub(crate) const SHUTDOWN_MAX: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
