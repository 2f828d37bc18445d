//! Pooled connections to peers, for heartbeats, metadata and background work.

use super::metered::{Meter, Metered};
use super::moved::Moved;
use crate::descriptors::IDLE_LINKS_MIN;
use crate::tls::role::{Caller, Role};
use crate::tls::{self, Tls};
use crate::{clock, descriptors, net};
use annulet_protocol::codec;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::revocation::CertificateId;
use annulet_protocol::route::{Endpoint, Message, Route};
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A machine that has lost its power does not close its connections, so a request over an idle one
/// waits for seconds before it is sent over a new one. Most connections are therefore kept briefly.
const BRIEF: PoolLimits = PoolLimits {
    count_max: IDLE_LINKS_MIN - LASTING.count_max,
    idle_max: Duration::from_secs(3),
    age_max: Duration::from_secs(20),
};
/// A peer closes a connection after `limits.request_ms` without a request, 30 seconds by default.
const LASTING: PoolLimits = PoolLimits {
    count_max: 32,
    idle_max: Duration::from_secs(25),
    age_max: Duration::from_mins(10),
};

/// How long a connection is kept for further requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reuse {
    /// Not at all: the request opens a connection of its own.
    Never,
    /// For a few seconds: enough for a rebalance or a vote.
    Brief,
    /// From one heartbeat to the next. It is meant for neighbors.
    Lasting,
}

/// Sends requests to peers over pooled connections, because a TLS handshake costs each side a
/// millisecond of CPU time, and more bytes than most requests.
pub(crate) struct Links {
    pub(crate) tls: Arc<Tls>,
    /// Discovered addresses that override the view's.
    pub(crate) moved: Moved,
    brief: Pool,
    lasting: Pool,
    /// The most connections that file descriptors allow beyond [`IDLE_LINKS_MIN`].
    extra_max: usize,
}

#[derive(Clone, Copy, Debug)]
struct PoolLimits {
    count_max: usize,
    idle_max: Duration,
    /// Certificates are verified only when a connection is opened.
    age_max: Duration,
}

/// Idle connections, the most recently used last.
struct Pool {
    limits: PoolLimits,
    /// How many more connections than its limits say it may keep.
    extra: AtomicUsize,
    idle: Mutex<Vec<Link>>,
}

/// A request. Its body is made once the connection is open, and again for a second attempt.
pub(crate) struct Call<'a> {
    pub(crate) method: &'static str,
    pub(crate) path: &'a str,
    pub(crate) body: &'a mut (dyn FnMut() -> Bytes + Send),
    /// The time for the whole request, and the longest reply in bytes.
    pub(crate) limits: (Duration, usize),
    pub(crate) reuse: Reuse,
}

impl Links {
    pub(crate) fn new(tls: Arc<Tls>) -> Self {
        Self {
            tls,
            moved: Moved::default(),
            brief: Pool::new(BRIEF),
            lasting: Pool::new(LASTING),
            extra_max: descriptors::idle_links() - IDLE_LINKS_MIN,
        }
    }

    /// Sends a member the request of a route. The request may arrive twice.
    ///
    /// # Errors
    /// If the node is not a member, refuses, or does not answer in time, or another one answers.
    pub(crate) async fn ask<R: Route>(
        &self,
        view: &View,
        to: NodeId,
        request: &R::Request,
        (limit, reuse): (Duration, Reuse),
    ) -> Result<R::Reply, String> {
        let (path, body) = R::encode(request);
        let call = Call {
            method: R::ENDPOINT.method(),
            path: &path,
            body: &mut || body.clone(),
            limits: (limit, R::Reply::BYTES_MAX),
            reuse,
        };
        let address = self.address(view, to)?;
        let reply: R::Reply = decoded(&self.call(view.cluster, &address, call).await?)?;
        match reply.node().filter(|node| *node != to) {
            Some(other) => Err(format!("a different node replied: {other}")),
            None => Ok(reply),
        }
    }

    pub(crate) fn tls(&self) -> &Tls {
        &self.tls
    }

    /// Sends operations, and takes as long as the link needs: the time in `limits` is that for
    /// which no byte may move.
    ///
    /// # Errors
    /// If the node is not a member, refuses, or stalls.
    pub(crate) async fn transfer(
        &self,
        view: &View,
        to: NodeId,
        message: Vec<u8>,
        limits: (Duration, usize),
    ) -> Result<Bytes, String> {
        // Forwarding can reach every member within seconds.
        let extra = view.members.len().min(self.extra_max);
        self.brief.extra.store(extra, Ordering::Relaxed);
        let message = Bytes::from(message);
        let address = self.address(view, to)?;
        let call = Call {
            method: Endpoint::Ops.method(),
            path: Endpoint::Ops.path(),
            body: &mut || message.clone(),
            limits,
            reuse: Reuse::Brief,
        };
        self.send(view.cluster, &address, call).await
    }

    /// The address at which to reach a member.
    ///
    /// # Errors
    /// If it is not a member.
    pub(crate) fn address(&self, view: &View, node: NodeId) -> Result<String, String> {
        let member = view.member(node).ok_or("the node is no longer a member")?;
        Ok(self.moved.address(node, &member.address))
    }

    /// Sends a request to the peer at an address, and returns the reply's body.
    ///
    /// # Errors
    /// If the peer refuses, or does not answer in time.
    pub(crate) async fn call(
        &self,
        cluster: ClusterId,
        address: &str,
        call: Call<'_>,
    ) -> Result<Bytes, String> {
        let called = timeout(call.limits.0, self.send(cluster, address, call)).await;
        called.unwrap_or_else(|_| Err(self.time_out(address)))
    }

    /// The other connections to a peer that has timed out are probably dead too.
    fn time_out(&self, address: &str) -> String {
        self.close(address);
        net::timed_out("timed out", address)
    }

    /// Closes the idle connections to an address.
    pub(crate) fn close(&self, address: &str) {
        for pool in [&self.brief, &self.lasting] {
            pool.idle.lock().retain(|link| link.address != address);
        }
    }

    /// Sends a request over one connection. `None`: it has stalled.
    async fn exchange(link: &mut Link, call: &mut Call<'_>) -> Result<Option<Answer>, String> {
        let meter = link.meter.clone();
        let (stall, most) = call.limits;
        tokio::select! {
            answer = link.send(call.method, call.path, (call.body)(), most) => {
                answer.map(Some)
            }
            () = meter.stalled(stall) => Ok(None),
        }
    }

    async fn send(
        &self,
        cluster: ClusterId,
        address: &str,
        mut call: Call<'_>,
    ) -> Result<Bytes, String> {
        let pool = match call.reuse {
            Reuse::Never => None,
            Reuse::Brief => Some(&self.brief),
            Reuse::Lasting => Some(&self.lasting),
        };
        // A failure on an idle connection is retried, because the peer may have restarted. A
        // refusal is not.
        if let Some(pool) = pool
            && let Some(mut link) = pool.take(address, &self.tls)
            && let Ok(answer) = Self::exchange(&mut link, &mut call).await
        {
            let answer = answer.ok_or_else(|| self.time_out(address))?;
            pool.keep(link);
            return answer;
        }
        let opened = timeout(CONNECT_TIMEOUT, Link::open(cluster, &self.tls, address)).await;
        let mut link = opened.map_err(|_| net::timed_out("timed out connecting", address))??;
        let answer = Self::exchange(&mut link, &mut call).await?;
        let answer = answer.ok_or_else(|| self.time_out(address))?;
        if let Some(pool) = pool {
            pool.keep(link);
        }
        answer
    }
}

/// Decodes a peer's reply.
pub(crate) fn decoded<M: Message>(body: &[u8]) -> Result<M, String> {
    M::decode(body).map_err(|error| error.to_string())
}

impl Pool {
    fn new(limits: PoolLimits) -> Self {
        Self {
            limits,
            extra: AtomicUsize::new(0),
            idle: Mutex::default(),
        }
    }

    fn take(&self, address: &str, tls: &Tls) -> Option<Link> {
        let mut idle = self.idle.lock();
        let now = clock::now();
        let credentials = tls.client();
        let is_within = |since, most| now.saturating_duration_since(since) < most;
        let expired = idle.partition_point(|l| !is_within(l.idle_since, self.limits.idle_max));
        idle.drain(..expired);
        loop {
            let last = idle.iter().rposition(|link| link.address == address)?;
            let link = idle.remove(last);
            if is_within(link.opened, self.limits.age_max)
                && !link.sender.is_closed()
                && Arc::ptr_eq(&link.credentials, &credentials)
                && !tls.is_revoked(&link.certificate)
            {
                return Some(link);
            }
        }
    }

    fn keep(&self, mut link: Link) {
        let mut idle = self.idle.lock();
        link.idle_since = clock::now();
        if idle.len() >= self.limits.count_max + self.extra.load(Ordering::Relaxed) {
            idle.remove(0);
        }
        idle.push(link);
    }
}

/// An HTTP/1.1 connection, which carries one request at a time.
pub(crate) struct Link {
    address: String,
    opened: Instant,
    idle_since: Instant,
    /// This node's certificates when it was opened, and the peer's.
    credentials: Arc<ClientConfig>,
    certificate: CertificateId,
    sender: SendRequest<Full<Bytes>>,
    meter: Meter,
    _connection: AbortOnDrop<Result<(), hyper::Error>>,
}

impl Link {
    /// Connects to the node at `host:port`, and checks that it has role `peer`.
    ///
    /// # Errors
    /// If connecting or the handshake fails, or the certificate is not a peer's.
    pub(crate) async fn open(cluster: ClusterId, tls: &Tls, address: &str) -> Result<Self, String> {
        Self::open_at(cluster, tls, address, address).await
    }

    /// Like [`Self::open`], but connects to `dial`. The certificate must still name `address`.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub(crate) async fn open_at(
        cluster: ClusterId,
        tls: &Tls,
        address: &str,
        dial: &str,
    ) -> Result<Self, String> {
        let name = tls::name_at(address)?;
        let stream = net::connect(dial)
            .await
            .map_err(|error| error.to_string())?;
        let (stream, meter) = Metered::new(stream);
        let credentials = tls.client();
        let connector = TlsConnector::from(Arc::clone(&credentials));
        let stream = connector.connect(name, stream).await;
        let stream = stream.map_err(|error| error.to_string())?;
        let certificate = match tls.identify(stream.get_ref().1.peer_certificates(), cluster) {
            Caller::Known {
                role: Role::Peer,
                id,
                ..
            } => id,
            Caller::Unusable(why) => return Err(why),
            other => {
                return Err(format!(
                    "the remote certificate does not have role peer: {other:?}"
                ));
            }
        };
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(|error| error.to_string())?;
        let opened = clock::now();
        Ok(Self {
            address: address.to_owned(),
            opened,
            idle_since: opened,
            credentials,
            certificate,
            sender,
            meter,
            _connection: AbortOnDrop(tokio::spawn(connection)),
        })
    }

    /// Sends the request of a route.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) async fn ask<R: Route>(&mut self, request: &R::Request) -> Result<R::Reply, String> {
        let (path, body) = R::encode(request);
        let sent = self.send(R::ENDPOINT.method(), &path, body, R::Reply::BYTES_MAX);
        decoded(&sent.await??)
    }

    /// Gets a body of at most `most` bytes.
    ///
    /// # Errors
    /// If the request fails or is refused. The connection may then be unusable.
    pub(crate) async fn get(&mut self, path: &str, most: usize) -> Result<Bytes, String> {
        self.send("GET", path, Bytes::new(), most).await?
    }

    /// As [`Self::get`], but `None` if the peer answers with an error status.
    ///
    /// # Errors
    /// If no answer comes.
    pub(crate) async fn get_unless_refused(
        &mut self,
        path: &str,
        most: usize,
    ) -> Result<Option<Bytes>, String> {
        Ok(self.send("GET", path, Bytes::new(), most).await?.ok())
    }

    /// Fails if no answer comes.
    async fn send(
        &mut self,
        method: &str,
        path: &str,
        body: Bytes,
        most: usize,
    ) -> Result<Answer, String> {
        // The previous reply may have been read before the connection became ready again.
        let ready = self.sender.ready().await;
        ready.map_err(|error| error.to_string())?;
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, &self.address)
            .header(header::CONTENT_TYPE, codec::CONTENT_TYPE)
            .body(Full::new(body))
            .map_err(|error| error.to_string())?;
        let response = self.sender.send_request(request).await;
        let response = response.map_err(|error| error.to_string())?;
        let status = response.status();
        let body = Limited::new(response.into_body(), most).collect().await;
        let body = body.map_err(|error| error.to_string())?.to_bytes();
        if status.is_success() {
            return Ok(Ok(body));
        }
        let failure = codec::decode_failure(&body).map(|failure| failure.message);
        let why = failure.unwrap_or_default();
        Ok(Err(format!("the peer replied {status}: {why}")))
    }
}

/// The body of a reply, or the message of the peer's refusal.
type Answer = Result<Bytes, String>;

/// Aborts a connection's task when the connection is dropped.
struct AbortOnDrop<T>(tokio::task::JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::{Authority, CLUSTER, alone, listener};
    use http::{Response, StatusCode};
    use hyper::body::Incoming;
    use hyper::server::conn::http1::Builder;
    use hyper::service::service_fn;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    /// A peer that serves one connection at a time.
    #[derive(Clone, Copy)]
    struct Peer {
        /// The status of its responses.
        status: StatusCode,
        /// Each connection serves this many requests, and fails on the next.
        most: usize,
    }

    async fn answer(listener: TcpListener, tls: Arc<Tls>, peer: Peer, opened: Arc<AtomicUsize>) {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            opened.fetch_add(1, Ordering::Relaxed);
            let stream = TlsAcceptor::from(tls.server()).accept(stream).await;
            let asked = AtomicUsize::new(0);
            let service = service_fn(|_: Request<Incoming>| {
                let dies = asked.fetch_add(1, Ordering::Relaxed) >= peer.most;
                let mut response = Response::new(Full::new(Bytes::new()));
                *response.status_mut() = peer.status;
                async move { if dies { Err("it dies") } else { Ok(response) } }
            });
            let served = Builder::new().serve_connection(TokioIo::new(stream.unwrap()), service);
            // Serving returns an error when the connection fails as configured.
            let _ = served.await;
        }
    }

    /// Calls such a peer three times, again when the connection is too old, and again when it has
    /// been idle too long. Returns the total of opened connections after each of these stages.
    async fn opened(status: StatusCode, most: usize) -> [usize; 3] {
        let (links, address, opened) = start(Peer { status, most }).await;
        let ask = async || {
            let asked = call(&links, &address, Reuse::Brief).await;
            assert_eq!(asked.is_ok(), status.is_success());
            opened.load(Ordering::Relaxed)
        };
        ask().await;
        ask().await;
        let before = ask().await;
        links.brief.idle.lock()[0].opened -= BRIEF.age_max;
        let when_old = ask().await;
        links.brief.idle.lock()[0].idle_since -= BRIEF.idle_max;
        [before, when_old, ask().await]
    }

    /// Returns links, the peer's address, and the number of connections that it has accepted.
    async fn start(peer: Peer) -> (Links, String, Arc<AtomicUsize>) {
        let directory = tempfile::tempdir().unwrap();
        let config = alone(directory.path(), &Authority::new());
        let tls = Arc::new(Tls::load(&config, CLUSTER).unwrap());
        let listener = listener();
        let address = format!("localhost:{}", listener.local_addr().unwrap().port());
        let opened = Arc::new(AtomicUsize::new(0));
        tokio::spawn(answer(listener, tls.clone(), peer, opened.clone()));
        (Links::new(tls), address, opened)
    }

    async fn call(links: &Links, address: &str, reuse: Reuse) -> Result<Bytes, String> {
        let call = Call {
            method: "POST",
            path: "/",
            body: &mut Bytes::new,
            limits: (crate::support::TIMEOUT, 1),
            reuse,
        };
        links.call(CLUSTER, address, call).await
    }

    #[tokio::test]
    async fn a_lasting_connection_outlives_a_heartbeat_interval_but_not_a_revocation() {
        let status = StatusCode::OK;
        let most = usize::MAX;
        let (links, address, opened) = start(Peer { status, most }).await;
        call(&links, &address, Reuse::Lasting).await.unwrap();
        links.lasting.idle.lock()[0].idle_since -= Duration::from_secs(10);
        call(&links, &address, Reuse::Lasting).await.unwrap();
        assert_eq!(opened.load(Ordering::Relaxed), 1);
        let id = links.lasting.idle.lock()[0].certificate.clone();
        let revoked = annulet_protocol::revocation::RevokedCertificate::new(id, "peer", u64::MAX);
        links.tls.set_revoked(&[revoked]);
        let why = call(&links, &address, Reuse::Lasting).await.unwrap_err();
        assert!(why.contains("revoked"), "{why}");
    }

    #[tokio::test]
    async fn connection_is_reused_until_its_age_or_idle_limit() {
        assert_eq!(opened(StatusCode::OK, usize::MAX).await, [1, 2, 3]);
    }

    #[tokio::test]
    async fn call_on_a_dead_pooled_connection_is_retried_on_a_new_one() {
        assert_eq!(opened(StatusCode::OK, 1).await, [3, 4, 5]);
    }

    #[tokio::test]
    async fn refused_call_is_not_retried_on_another_connection() {
        let refuses = StatusCode::SERVICE_UNAVAILABLE;
        assert_eq!(opened(refuses, usize::MAX).await, [1, 2, 3]);
    }
}
