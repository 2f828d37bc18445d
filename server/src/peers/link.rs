//! Connections to peers, for what servers say to each other while no client waits, and those that
//! are left open for the next question.

use super::moved::Moved;
use crate::clock;
use crate::net;
use crate::tls::role::{Caller, Role};
use crate::tls::{self, Tls};
use annulet_protocol::codec;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::view::View;
use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// Longest time to connect for a question.
const CONNECT: Duration = Duration::from_secs(2);
/// Idle connections to all peers together: two to each that is told of a new epoch.
pub(crate) const IDLE_MAX: usize = 128;
/// How long a connection may have been idle that is used again. A machine that has lost its power
/// says nothing on its connections: over one of them a question waits for some seconds before it is
/// asked over a new one, which fails after [`CONNECT`].
const IDLE_TIME_MAX: Duration = Duration::from_secs(3);
/// How old it may be: peers know the caller by the certificate that it had at first.
const AGE_MAX: Duration = Duration::from_secs(20);

/// Asks peers over connections that are left open for a while: while much moves, much is asked, and
/// to shake hands takes either side a millisecond of a processor.
pub(crate) struct Links {
    pub(crate) tls: Arc<Tls>,
    /// Where members are that the view has elsewhere.
    pub(crate) moved: Moved,
    /// The one that was used last is the last.
    idle: Mutex<Vec<Link>>,
}

impl Links {
    pub(crate) fn new(tls: Arc<Tls>) -> Self {
        Self {
            tls,
            moved: Moved::default(),
            idle: Mutex::default(),
        }
    }

    /// Posts a message to a member and gives the answer's body, of at most `most` bytes. It may
    /// arrive twice, as any message may.
    ///
    /// # Errors
    /// For people.
    pub(crate) async fn post(
        &self,
        view: &View,
        to: NodeId,
        (path, message): (&str, Vec<u8>),
        (time, most): (Duration, usize),
    ) -> Result<Bytes, String> {
        let member = view.member(to).ok_or("the node is no longer a member")?;
        let address = self.moved.address(to, &member.address);
        let posted = self.post_at(view.cluster, &address, path, message.into(), most);
        timeout(time, posted).await.unwrap_or_else(|_| {
            // Whoever asks next must not wait as long for another one that is as dead.
            self.idle().retain(|link| link.address != address);
            Err("timed out".into())
        })
    }

    async fn post_at(
        &self,
        cluster: ClusterId,
        address: &str,
        path: &str,
        message: Bytes,
        most: usize,
    ) -> Result<Bytes, String> {
        // What fails on an idle one says nothing of the peer: it may have started again since. One
        // that refuses is there, and is not asked twice.
        if let Some(mut link) = self.take(address)
            && let Ok(answer) = link.ask(Method::POST, path, message.clone(), most).await
        {
            self.keep(link);
            return answer;
        }
        let opened = timeout(CONNECT, Link::open(cluster, &self.tls, address)).await;
        let mut link = opened.map_err(|_| "timed out connecting")??;
        let answer = link.ask(Method::POST, path, message, most).await?;
        self.keep(link);
        answer
    }

    fn take(&self, address: &str) -> Option<Link> {
        let (mut idle, now) = (self.idle(), clock::now());
        idle.retain(|link| link.is_good(now));
        let last = idle.iter().rposition(|link| link.address == address)?;
        Some(idle.remove(last))
    }

    fn keep(&self, mut link: Link) {
        link.idle_since = clock::now();
        let mut idle = self.idle();
        if idle.len() >= IDLE_MAX {
            idle.remove(0);
        }
        idle.push(link);
    }

    /// A connection is there or not, so a poisoned lock is still good.
    fn idle(&self) -> MutexGuard<'_, Vec<Link>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection. Requests go one after the other.
pub(crate) struct Link {
    address: String,
    opened: Instant,
    idle_since: Instant,
    sender: SendRequest<Full<Bytes>>,
    _connection: AbortOnDrop<Result<(), hyper::Error>>,
}

impl Link {
    /// Connects to the server at `host:port`, and checks that it is a peer.
    ///
    /// # Errors
    /// For people.
    pub(crate) async fn open(cluster: ClusterId, tls: &Tls, address: &str) -> Result<Self, String> {
        let name = tls::name_at(address)?;
        let stream = net::connect(address)
            .await
            .map_err(|error| error.to_string())?;
        let stream = TlsConnector::from(tls.client()).connect(name, stream).await;
        let stream = stream.map_err(|error| error.to_string())?;
        match tls.identify(stream.get_ref().1.peer_certificates(), cluster) {
            Caller::Known {
                role: Role::Peer, ..
            } => {}
            Caller::Unusable(why) => return Err(why),
            other => {
                return Err(format!(
                    "the remote certificate does not have role peer: {other:?}"
                ));
            }
        }
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(|error| error.to_string())?;
        let opened = clock::now();
        Ok(Self {
            address: address.to_owned(),
            opened,
            idle_since: opened,
            sender,
            _connection: AbortOnDrop(tokio::spawn(connection)),
        })
    }

    /// Whether it may be used again.
    fn is_good(&self, now: Instant) -> bool {
        let age = now.saturating_duration_since(self.opened);
        let idle = now.saturating_duration_since(self.idle_since);
        age < AGE_MAX && idle < IDLE_TIME_MAX && !self.sender.is_closed()
    }

    /// Posts a message and gives the answer's body, of at most `most` bytes.
    ///
    /// # Errors
    /// For people. After one the connection may be of no use.
    pub(crate) async fn post(
        &mut self,
        path: &str,
        body: Vec<u8>,
        most: usize,
    ) -> Result<Bytes, String> {
        self.ask(Method::POST, path, body.into(), most).await?
    }

    /// Gets a document of at most `most` bytes.
    ///
    /// # Errors
    /// As those of [`Self::post`].
    pub(crate) async fn get(&mut self, path: &str, most: usize) -> Result<Bytes, String> {
        self.ask(Method::GET, path, Bytes::new(), most).await?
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
        Ok(self.ask(Method::GET, path, Bytes::new(), most).await?.ok())
    }

    /// Fails if no answer comes.
    async fn ask(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
        most: usize,
    ) -> Result<Answer, String> {
        // An answer may be read before its connection is ready for the next question.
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

/// The body of an answer, or why the peer does not do as asked, for people.
type Answer = Result<Bytes, String>;

/// Ends a connection's task with the connection.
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
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    /// A peer that accepts one connection after the other.
    #[derive(Clone, Copy)]
    struct Peer {
        /// How it answers.
        status: StatusCode,
        /// Each connection dies of the question after so many.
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
                async move {
                    match dies {
                        true => Err("it dies"),
                        false => Ok(response),
                    }
                }
            });
            let served = Builder::new().serve_connection(TokioIo::new(stream.unwrap()), service);
            // It ends with an error where it dies.
            let _ = served.await;
        }
    }

    /// Asks such a peer three times, once more when the connection is old, and once more when it
    /// was idle for long. Gives how many were opened by then.
    async fn opened(status: StatusCode, most: usize) -> [usize; 3] {
        let folder = tempfile::tempdir().unwrap();
        let config = alone(folder.path(), &Authority::new());
        let tls = Tls::load(&config, CLUSTER);
        let tls = Arc::new(tls.unwrap());
        let listener = listener();
        let address = format!("localhost:{}", listener.local_addr().unwrap().port());
        let (peer, opened) = (Peer { status, most }, Arc::new(AtomicUsize::new(0)));
        tokio::spawn(answer(listener, tls.clone(), peer, opened.clone()));
        let links = Links::new(tls);
        let ask = async || {
            let asked = links.post_at(CLUSTER, &address, "/", Bytes::new(), 1);
            assert_eq!(asked.await.is_ok(), status.is_success());
            opened.load(Ordering::Relaxed)
        };
        ask().await;
        ask().await;
        let before = ask().await;
        links.idle()[0].opened -= AGE_MAX;
        let when_old = ask().await;
        links.idle()[0].idle_since -= IDLE_TIME_MAX;
        [before, when_old, ask().await]
    }

    #[tokio::test]
    async fn a_connection_is_used_again_until_it_is_old_or_was_idle_for_long() {
        assert_eq!(opened(StatusCode::OK, usize::MAX).await, [1, 2, 3]);
    }

    #[tokio::test]
    async fn a_connection_that_died_while_it_was_idle_is_no_failure_of_the_peer() {
        assert_eq!(opened(StatusCode::OK, 1).await, [3, 4, 5]);
    }

    #[tokio::test]
    async fn who_refuses_is_not_asked_again_over_another_connection() {
        let refuses = StatusCode::SERVICE_UNAVAILABLE;
        assert_eq!(opened(refuses, usize::MAX).await, [1, 2, 3]);
    }
}
