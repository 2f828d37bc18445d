//! Accepts connections, bounds their number and their time, and closes them at shutdown.
#![expect(
    clippy::disallowed_methods,
    reason = "this is the socket module of the HTTP servers"
)]

use super::reply::Response;
use crate::failure::Failure;
use crate::signals::StopSignals;
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// The application behind a listener.
pub(crate) trait Handler: Send + Sync + 'static {
    fn handle(&self, request: Request<Incoming>) -> impl Future<Output = Response> + Send;

    /// The TLS settings for a new connection; `None`: plain HTTP.
    fn tls(&self) -> Option<Arc<ServerConfig>>;
}

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) connections: usize,
    pub(crate) request_timeout: Duration,
}

pub(crate) async fn resolve(address: &str) -> Result<SocketAddr, Failure> {
    let invalid = |why: &dyn std::fmt::Display| {
        Failure::usage(format!("--listen {address}: {why}"))
            .advise("specify a host and a port, such as 127.0.0.1:7480")
    };
    let found = tokio::net::lookup_host(address).await;
    let first = found.map_err(|error| invalid(&error))?.next();
    first.ok_or_else(|| invalid(&"the host has no address"))
}

pub(crate) struct Listener {
    socket: TcpListener,
    address: SocketAddr,
}

impl Listener {
    pub(crate) async fn bind(address: SocketAddr) -> Result<Self, Failure> {
        let failed = |error| {
            Failure::failed(format!("cannot listen on {address}: {error}"))
                .advise("choose another address with --listen")
        };
        let socket = TcpListener::bind(address).await.map_err(failed)?;
        let address = socket.local_addr().map_err(failed)?;
        Ok(Self { socket, address })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until a signal arrives, then lets requests finish. A second signal ends that wait.
    pub(crate) async fn serve(
        self,
        handler: impl Handler,
        limits: Limits,
        mut signals: StopSignals,
    ) {
        let (stop, stopping) = watch::channel(());
        let (handler, mut open) = (Arc::new(handler), JoinSet::new());
        loop {
            tokio::select! {
                _ = signals.next() => break,
                Some(_) = open.join_next() => {}
                accepted = self.socket.accept(), if open.len() < limits.connections => {
                    match accepted {
                        Ok((stream, peer)) => {
                            let (handler, stopping) = (Arc::clone(&handler), stopping.clone());
                            open.spawn(Connection { handler, limits, peer, stopping }.run(stream));
                        }
                        Err(error) => {
                            tracing::warn!(%error, "failed to accept a connection");
                            sleep(ACCEPT_RETRY_DELAY).await;
                        }
                    }
                }
            }
        }
        drop((self.socket, stop));
        let finished = async { while open.join_next().await.is_some() {} };
        tokio::select! {
            _ = timeout(SHUTDOWN_MAX, finished) => {}
            _ = signals.next() => {}
        }
    }
}

struct Connection<H> {
    handler: Arc<H>,
    limits: Limits,
    peer: SocketAddr,
    /// Its sender is dropped at shutdown.
    stopping: watch::Receiver<()>,
}

impl<H: Handler> Connection<H> {
    async fn run(mut self, stream: TcpStream) {
        stream.set_nodelay(true).ok();
        let Some(tls) = self.handler.tls() else {
            return self.serve(stream).await;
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
            Ok(stream) => self.serve(stream).await,
            Err(error) => tracing::info!(peer = %self.peer, %error, "TLS handshake failed"),
        }
    }

    fn opening_timeout(&self) -> Duration {
        self.limits.request_timeout.min(OPENING_MAX)
    }

    async fn serve(mut self, mut stream: impl AsyncRead + AsyncWrite + Unpin) {
        // The time that the caller has for its next step; `None` while a request is handled.
        let (allowed, caller) = watch::channel(Some(self.opening_timeout()));
        let (handler, limits, peer, allowed) = (&*self.handler, self.limits, self.peer, &allowed);
        let service = service_fn(|request: Request<_>| async move {
            allowed.send_replace(None);
            let method = request.method().clone();
            let response = handler.handle(request).await;
            // Not the path, because keys such as session ids are secrets.
            tracing::info!(%peer, %method, status = response.status().as_u16(), "request");
            allowed.send_replace(Some(limits.request_timeout));
            Ok::<_, Infallible>(response)
        });
        let mut is_idle = false;
        {
            let mut http = http1::Builder::new();
            // With `half_close`, a write is not cancelled halfway when its caller disconnects.
            http.half_close(true).max_buf_size(HEAD_BYTES_MAX);
            let mut http = pin!(http.serve_connection(TokioIo::new(&mut stream), service));
            let (mut late, mut is_stopping) = (pin!(overdue(caller)), false);
            loop {
                tokio::select! {
                    _ = &mut http => break,
                    () = &mut late => return,
                    _ = self.stopping.changed(), if !is_stopping => {
                        (is_stopping, is_idle) = (true, allowed.borrow().is_some());
                        http.as_mut().graceful_shutdown();
                    }
                }
            }
        }
        if !is_idle {
            timeout(LINGER_MAX, linger(stream)).await.ok();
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
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    stream.shutdown().await.ok();
    let mut discarded = tokio::io::sink();
    tokio::io::copy(&mut stream, &mut discarded).await.ok();
}

/// The request line and headers together.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// For the TLS handshake, and again for the first request's headers.
const OPENING_MAX: Duration = Duration::from_secs(10);
const LINGER_MAX: Duration = Duration::from_secs(2);
const SHUTDOWN_MAX: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
