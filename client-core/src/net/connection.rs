//! One HTTP/2 connection to one node.
//!
//! A request's headers and body go out in one write and cause one wake-up on the node, which halves
//! the cost of a small request. That is why this uses `h2` directly: `hyper`'s client sends the
//! body only after the headers.

use super::silence::{Activity, RequestGuard, silence};
use super::socket::Socket;
use annulet_coordinator::SendFailure;
use annulet_coordinator::{Error, ErrorKind, Reason};
use annulet_net::Resolver;
use annulet_protocol::codec;
use annulet_protocol::limits::{REQUEST_OVERHEAD_BYTES, VALUE_BYTES_MAX};
use annulet_protocol::message::FailureKind;
use annulet_protocol::route::{self, Message};
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::response::Parts;
use http::{Request, Response, StatusCode};
use rustls::{ClientConfig, HandshakeKind};
use rustls_pki_types::ServerName;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The flow-control window of a stream, so that a 1 MB value arrives without a pause.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The flow-control window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The size limit of a response's headers.
const HEAD_BYTES_MAX: u32 = 16 << 10;
/// The number of cancelled streams whose late frames are not taken for protocol errors.
const CANCELLED_MAX: usize = 1_024;
/// How long a node may be silent after a request, and then again after a ping.
pub(super) const SILENT_MAX: Duration = Duration::from_secs(5);
/// How long to wait for a closed connection's task to report the reason.
const ENDING_MAX: Duration = Duration::from_millis(100);
/// The size limit of a reply, which may hold all siblings of a key.
pub(super) const REPLY_BYTES_MAX: usize =
    codec::merged_bytes_max(VALUE_BYTES_MAX) + 16 * REQUEST_OVERHEAD_BYTES;

/// The maximum frame size of responses. Each frame costs the node a write, but the client only sees
/// complete frames.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Frames {
    /// 16 KiB, so that a view shows progress over a slow link.
    Short,
    /// 64 KiB, the size that nodes accept. For values.
    Long,
}

impl Frames {
    fn bytes_max(self) -> u32 {
        match self {
            Self::Short => 16 << 10,
            Self::Long => 64 << 10,
        }
    }
}

/// The body of a request, in pieces so that a large value need not be copied.
pub(crate) type Body = [Bytes; 3];

/// The addresses by which a node is reached.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route<'a> {
    /// The `host:port` by which the node is known, whose host its certificate must name.
    pub(super) address: &'a str,
    /// The `host:port` to connect to.
    pub(super) dial: &'a str,
    pub(super) resolver: &'a Resolver,
}

impl Route<'_> {
    /// Opens a TLS connection for this application protocol. Also returns whether it resumed an
    /// earlier session.
    pub(super) async fn connect(
        self,
        tls: Arc<ClientConfig>,
        alpn: &[u8],
    ) -> Result<(TlsStream<Socket>, bool), SendFailure> {
        let name = server_name(self.address).map_err(SendFailure::NotSent)?;
        let failed = |error: io::Error| self.failure("connecting to", &error);
        let tcp = self.resolver.connect(self.dial).await.map_err(failed)?;
        tcp.set_nodelay(true).map_err(failed)?;
        let connector = TlsConnector::from(tls);
        let stream = connector
            .with_alpn(vec![alpn.into()])
            .connect(name, Socket(tcp));
        let stream = stream
            .await
            .map_err(|e| self.failure("TLS handshake with", &e))?;
        let resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
        Ok((stream, resumed))
    }

    /// Describes a failed step of connecting.
    pub(super) fn failure(
        self,
        step: &str,
        error: &(dyn std::error::Error + 'static),
    ) -> SendFailure {
        let why = format!("{step} {self}: {}", describe(error));
        if is_certificate_trouble(error) {
            return unauthorized(&why);
        }
        let kind = error.downcast_ref().map(io::Error::kind);
        if let Some(io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) = kind {
            let cause = "the node may be stopping, or at its `limits.connections`";
            return SendFailure::NotSent(format!("{why} ({cause})"));
        }
        SendFailure::NotSent(why)
    }
}

impl std::fmt::Display for Route<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.address)?;
        if self.dial != self.address {
            write!(f, " (mapped to {})", self.dial)?;
        }
        Ok(())
    }
}

/// An open connection. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    sender: SendRequest<Bytes>,
    authority: Arc<str>,
    activity: Arc<Activity>,
    /// Why the connection ended, once it has.
    ended: watch::Receiver<Option<Ended>>,
    /// Whether TLS resumed an earlier session.
    pub(crate) resumed: bool,
}

#[derive(Clone, Debug)]
struct Ended {
    why: String,
    certificate: bool,
}

impl Connection {
    pub(super) async fn open(
        route: Route<'_>,
        tls: Arc<ClientConfig>,
        frames: Frames,
    ) -> Result<Self, SendFailure> {
        let (stream, resumed) = route.connect(tls, b"h2").await?;
        let connection = Self::over(stream, route.address, frames, resumed).await;
        connection.map_err(|e| route.failure("HTTP/2 handshake with", &e))
    }

    /// Starts HTTP/2 on an open stream.
    pub(super) async fn over<S>(
        stream: S,
        address: &str,
        frames: Frames,
        resumed: bool,
    ) -> Result<Self, h2::Error>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (sender, mut connection) = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(frames.bytes_max())
            .max_header_list_size(HEAD_BYTES_MAX)
            .max_concurrent_reset_streams(CANCELLED_MAX)
            // Each late answer to a cancelled read counts, for the whole life of the connection.
            .max_local_error_reset_streams(None)
            .handshake(stream)
            .await?;
        let activity = Arc::new(Activity::default());
        let silent = silence(connection.ping_pong(), Arc::clone(&activity), SILENT_MAX);
        let (end, ended) = watch::channel(None);
        tokio::spawn(async move {
            let error = tokio::select! {
                biased;
                over = connection => over.err().map(|error| Ended {
                    why: describe(&error),
                    certificate: is_certificate_trouble(&error),
                }),
                () = silent => Some(Ended {
                    why: format!("the connection was silent for {} s", SILENT_MAX.as_secs()),
                    certificate: false,
                }),
            };
            let end = end;
            end.send_replace(error);
        });
        let authority = address.into();
        Ok(Self {
            sender,
            authority,
            activity,
            ended,
            resumed,
        })
    }

    /// Whether the connection is closed, or the node is closing it.
    pub(crate) fn is_closed(&self) -> bool {
        let ready = self
            .sender
            .clone()
            .poll_ready(&mut Context::from_waker(Waker::noop()));
        matches!(ready, Poll::Ready(Err(_))) || self.ended.has_changed().is_err()
    }

    /// Sends the request of a route.
    pub(crate) async fn ask<R: route::Route>(
        &mut self,
        request: &R::Request,
    ) -> Result<R::Reply, SendFailure> {
        let (path, body) = R::encode(request);
        let request = self.request(R::ENDPOINT.method(), &path);
        let (head, body) = self
            .send(request, [body, Bytes::new(), Bytes::new()], |_| {})
            .await?;
        if head.status == StatusCode::CONFLICT
            && let Ok(reply) = R::Reply::decode(&body)
            && R::is_conflict(&reply)
        {
            return Ok(reply);
        }
        R::Reply::decode(&accepted(head.status, body)?).map_err(|error| {
            let why = format!("{}: invalid response: {error}", self.authority);
            SendFailure::Rejected(Error::new(ErrorKind::Internal, why), None)
        })
    }

    /// Sends a POST and returns the response's body.
    pub(crate) async fn post(&mut self, path: &str, body: Bytes) -> Result<Bytes, SendFailure> {
        let body = [body, Bytes::new(), Bytes::new()];
        self.post_with_callback(path, body, |_| {}).await
    }

    /// Like [`Connection::post`], and calls `arrives` with the response's total length whenever a
    /// part arrives.
    pub(crate) async fn post_with_callback(
        &mut self,
        path: &str,
        body: Body,
        arrives: impl FnMut(usize),
    ) -> Result<Bytes, SendFailure> {
        let (head, answer) = self.exchange("POST", path, body, arrives).await?;
        accepted(head.status, answer)
    }

    /// Sends a GET. Returns the body, and the node's time if the response has it. Calls `arrives`
    /// whenever a part arrives.
    pub(crate) async fn get_timed(
        &mut self,
        path: &str,
        arrives: impl Fn(),
    ) -> Result<(Bytes, Option<u64>), SendFailure> {
        let (head, answer) = self
            .exchange("GET", path, Body::default(), |_| arrives())
            .await?;
        Ok((accepted(head.status, answer)?, time_ms(&head)))
    }

    /// Like [`Connection::get_timed`]. The body is `None` if its entity tag is the given one.
    pub(crate) async fn get_if_changed(
        &mut self,
        path: &str,
        tag: &str,
        arrives: impl Fn(),
    ) -> Result<(Option<Bytes>, Option<u64>), SendFailure> {
        let request = self.request("GET", path);
        let request = request.header(http::header::IF_NONE_MATCH, tag);
        let (head, answer) = self.send(request, Body::default(), |_| arrives()).await?;
        let is_changed = head.status != StatusCode::NOT_MODIFIED;
        let body = is_changed.then(|| accepted(head.status, answer));
        Ok((body.transpose()?, time_ms(&head)))
    }

    /// Sends a GET and returns the response, whatever its status.
    pub(crate) async fn get_any(&mut self, path: &str) -> Result<(StatusCode, Bytes), SendFailure> {
        let (head, answer) = self.exchange("GET", path, Body::default(), |_| {}).await?;
        Ok((head.status, answer))
    }

    /// Calls `arrives` with the response's total length after the headers and after each part.
    async fn exchange(
        &mut self,
        method: &str,
        path: &str,
        body: Body,
        arrives: impl FnMut(usize),
    ) -> Result<(Parts, Bytes), SendFailure> {
        self.send(self.request(method, path), body, arrives).await
    }

    fn request(&self, method: &str, path: &str) -> http::request::Builder {
        Request::builder()
            .method(method)
            .uri(format!("https://{}{path}", self.authority))
            .header(http::header::CONTENT_TYPE, codec::CONTENT_TYPE)
            .header(http::header::ACCEPT_ENCODING, "zstd")
    }

    async fn send(
        &mut self,
        request: http::request::Builder,
        body: Body,
        mut arrives: impl FnMut(usize),
    ) -> Result<(Parts, Bytes), SendFailure> {
        let unsent: usize = body.iter().map(Bytes::len).sum();
        let request = request
            .header(http::header::CONTENT_LENGTH, unsent)
            .body(())
            .map_err(|e| SendFailure::NotSent(format!("malformed request: {e}")))?;
        let _under_way = RequestGuard::new(&self.activity);
        // A fresh clone is always ready.
        let mut sender = self.sender.clone();
        let (response, upload) = match sender.send_request(request, unsent == 0) {
            Ok(sent) => sent,
            Err(error) => return Err(self.failure(true, &error).await),
        };
        let (head, body) = self.send_body(upload, body, response).await?.into_parts();
        let length = announced(&head);
        let mut hear = || {
            self.activity.record_heard();
            arrives(length);
        };
        hear();
        let body = whole(body, length, hear)
            .await
            .map_err(SendFailure::Unanswered)?;
        let body = match head.headers.get(http::header::CONTENT_ENCODING) {
            Some(encoding) if encoding == "zstd" => {
                unpack(&body).map_err(SendFailure::Unanswered)?
            }
            Some(_) | None => body,
        };
        Ok((head, body))
    }

    /// Sends a request's body, and waits for the head of the response.
    async fn send_body(
        &self,
        mut upload: SendStream<Bytes>,
        body: Body,
        response: ResponseFuture,
    ) -> Result<Response<RecvStream>, SendFailure> {
        let mut unsent: usize = body.iter().map(Bytes::len).sum();
        for piece in body.into_iter().filter(|piece| !piece.is_empty()) {
            unsent -= piece.len();
            if let Err(error) = upload.send_data(piece, unsent == 0) {
                // The node runs nothing without the whole body, but may have refused the request.
                return match response.now_or_never() {
                    Some(Ok(refusal)) => Ok(refusal),
                    Some(Err(_)) | None => Err(self.failure(true, &error).await),
                };
            }
        }
        match response.await {
            Ok(response) => Ok(response),
            Err(error) if is_unprocessed(&error) => Err(SendFailure::NotSent(describe(&error))),
            Err(error) => Err(self.failure(false, &error).await),
        }
    }

    /// Classifies a failed request. If the connection has closed, its reason is preferred.
    async fn failure(&self, unsent: bool, error: &h2::Error) -> SendFailure {
        let mut why = describe(error);
        let mut certificate = is_certificate_trouble(error);
        if self.is_closed() {
            // The connection's task reports the reason as it exits, if there is one.
            let mut ended = self.ended.clone();
            let ended = ended.wait_for(Option::is_some);
            if let Ok(Ok(ended)) = tokio::time::timeout(ENDING_MAX, ended).await
                && let Some(ended) = ended.as_ref()
            {
                why.clone_from(&ended.why);
                certificate |= ended.certificate;
            }
        }
        if certificate {
            return unauthenticated(&self.authority, &why);
        }
        if unsent {
            SendFailure::NotSent(why)
        } else {
            SendFailure::Unanswered(why)
        }
    }
}

/// Whether HTTP/2 guarantees that the server has not processed a request (RFC 9113, section 8.7).
/// h2 reports a GOAWAY only to the streams after the last one that it names.
fn is_unprocessed(error: &h2::Error) -> bool {
    let is_refused = error.is_reset() && error.reason() == Some(h2::Reason::REFUSED_STREAM);
    error.is_remote() && (is_refused || error.is_go_away())
}

/// The response's `Content-Length`, or 0 if it has none.
fn announced(head: &Parts) -> usize {
    let length = head.headers.get(http::header::CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    length.unwrap_or(0)
}

/// Reads a response's body, up to [`REPLY_BYTES_MAX`]. Calls `hear` for each part.
async fn whole(
    mut body: RecvStream,
    announced: usize,
    mut hear: impl FnMut(),
) -> Result<Bytes, String> {
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    let mut length = 0;
    while let Some(part) = body.data().await {
        let part = part.map_err(|error| describe(&error))?;
        hear();
        length += part.len();
        if length > REPLY_BYTES_MAX {
            return Err(format!("the response exceeds {REPLY_BYTES_MAX} bytes"));
        }
        // This fails only if more capacity is released than was received.
        let _ = body.flow_control().release_capacity(part.len());
        if length == part.len() {
            first = part;
            continue;
        }
        // Each part is copied while it is still in the CPU cache.
        if all.is_empty() {
            all.reserve(announced.clamp(length, REPLY_BYTES_MAX));
            all.extend_from_slice(&std::mem::take(&mut first));
        }
        all.extend_from_slice(&part);
    }
    Ok(if all.is_empty() { first } else { all.freeze() })
}

/// The node refused the client's certificate after the handshake.
pub(super) fn unauthenticated(address: &str, why: &str) -> SendFailure {
    unauthorized(&format!(
        "mutual TLS authentication with {address} failed: {why}"
    ))
}

/// One side does not accept the other's certificate. `why` ends in the TLS error.
fn unauthorized(why: &str) -> SendFailure {
    const PROFILE: &str =
        "the profile's `ca`, `cert` and `key` must be valid and belong to this cluster";
    let is_foreign =
        |cause: &str| cause.contains("UnknownIssuer") || cause.contains("BadSignature");
    let why = match why.split_once("invalid peer certificate") {
        Some((_, cause)) if is_foreign(cause) => {
            format!("{why}: the client's CA did not issue the node's certificate; {PROFILE}")
        }
        Some((_, cause)) if cause.contains("not valid for name") => format!(
            "{why}: the node's certificate does not name this host; use the address that the node \
             advertises, with an address map (ANNULET_ADDRESS_MAP) if it is reached at another, \
             or add the host to that certificate"
        ),
        Some(_) => format!(
            "{why}: the node's certificate is at fault, not the client's; renew it on that node, \
             or check this machine's clock and the node's address"
        ),
        None => format!("{why}: the node refused the client's certificate; {PROFILE}"),
    };
    SendFailure::Rejected(Error::new(ErrorKind::Unauthorized, why), None)
}

/// The whole chain of causes of a transport error.
pub(super) fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |error| error.source()) {
        let cause = cause.to_string();
        // Some errors already include their cause.
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Whether either side rejected the other's certificate. In TLS 1.3 the server rejects a client's
/// only after the client's handshake has finished, so any request can fail this way.
pub(super) fn is_certificate_trouble(error: &(dyn std::error::Error + 'static)) -> bool {
    /// Certificate alerts as rustls prints them. `h2` passes on transport errors only as text.
    const ALERTS: [&str; 8] = [
        "UnknownCA",
        "BadCertificate",
        "CertificateUnknown",
        "CertificateExpired",
        "CertificateRequired",
        "UnsupportedCertificate",
        "AccessDenied",
        "DecryptError",
    ];
    std::iter::successors(Some(error), |error| error.source()).any(|error| {
        let io = error
            .downcast_ref::<std::io::Error>()
            .and_then(std::io::Error::get_ref);
        let tls = io.and_then(|inner| inner.downcast_ref::<rustls::Error>());
        if matches!(tls, Some(rustls::Error::InvalidCertificate(_))) {
            return true;
        }
        let text = error.to_string();
        let alert = text
            .split_once("received fatal alert: ")
            .map(|(_, alert)| alert);
        alert.is_some_and(|alert| ALERTS.contains(&alert.trim_end()))
    })
}

/// Returns the body if the status is 200, and otherwise an error.
pub(crate) fn accepted(status: StatusCode, body: Bytes) -> Result<Bytes, SendFailure> {
    match status {
        StatusCode::OK => Ok(body),
        other => Err(rejection(other, &body)),
    }
}

/// The node's cluster time, if the response has it.
fn time_ms(head: &Parts) -> Option<u64> {
    let time = head.headers.get(codec::TIME_HEADER)?;
    time.to_str().ok()?.parse().ok()
}

/// Converts a response with a status other than 200 to an error.
fn rejection(status: StatusCode, body: &[u8]) -> SendFailure {
    let Ok(failure) = codec::decode_failure(body) else {
        let why = format!("the node returned {status} without an error message");
        return SendFailure::Rejected(Error::new(ErrorKind::Internal, why), None);
    };
    let kind = match failure.kind {
        FailureKind::InvalidInput => ErrorKind::InvalidInput,
        FailureKind::Unauthorized => ErrorKind::Unauthorized,
        FailureKind::Overloaded => ErrorKind::Overloaded,
        FailureKind::Conflict => ErrorKind::Conflict,
        FailureKind::WrongCluster | FailureKind::Unavailable => ErrorKind::Unavailable,
        FailureKind::NotFound | FailureKind::Internal => ErrorKind::Internal,
    };
    let reason = (status == StatusCode::FORBIDDEN).then_some(Reason::Forbidden);
    let error = Error::new(kind, failure.message).with_reason(reason);
    SendFailure::Rejected(error, failure.retry_after_ms)
}

/// Decompresses a response, up to the size limit of a view.
pub(super) fn unpack(body: &[u8]) -> Result<Bytes, String> {
    use std::io::Read;
    let decoder = zstd::Decoder::new(body).map_err(|e| e.to_string())?;
    let mut bytes = Vec::new();
    let most = annulet_protocol::limits::VIEW_BYTES_MAX as u64;
    decoder
        .take(most + 1)
        .read_to_end(&mut bytes)
        .map_err(|e| e.to_string())?;
    if bytes.len() as u64 > most {
        return Err(format!("the response exceeds {most} bytes"));
    }
    Ok(bytes.into())
}

/// The name that the server's certificate must have.
pub(crate) fn server_name(address: &str) -> Result<ServerName<'static>, String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).map_err(|_| format!("`{address}` is not host:port"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of frames in which a response of 64 KiB arrives.
    async fn frames_of_an_answer(frames: Frames) -> usize {
        let (here, there) = tokio::io::duplex(1 << 20);
        let (connection, server) = tokio::join!(
            Connection::over(here, "server:1", frames, false),
            h2::server::handshake(there)
        );
        let mut server = server.expect("a connection");
        tokio::spawn(async move {
            while let Some(Ok((_, mut answer))) = server.accept().await {
                let body = answer.send_response(http::Response::new(()), false);
                let sent = body.and_then(|mut body| body.send_data(vec![0; 64 << 10].into(), true));
                sent.expect("an open stream");
            }
        });
        let mut connection = connection.expect("a connection");
        let mut reported = 0;
        let got = connection.exchange("GET", "/", Body::default(), |_| reported += 1);
        assert_eq!(got.await.expect("an answer").1.len(), 64 << 10);
        // One notification was for the response header.
        reported - 1
    }

    #[tokio::test]
    async fn response_frames_follow_the_connections_frame_size() {
        assert!(frames_of_an_answer(Frames::Short).await >= 4);
        // The window of the connection may be a byte short at first.
        assert!(frames_of_an_answer(Frames::Long).await <= 2);
    }

    #[tokio::test]
    async fn a_refusal_that_arrives_before_the_body_is_sent_is_reported() {
        let (here, there) = tokio::io::duplex(1 << 16);
        let (connection, server) = tokio::join!(
            Connection::over(here, "server:1", Frames::Short, false),
            h2::server::handshake(there)
        );
        let mut connection = connection.unwrap();
        let mut server = server.unwrap();
        tokio::spawn(async move {
            while let Some(Ok((_, mut respond))) = server.accept().await {
                let refusal = Response::builder().status(403).body(()).unwrap();
                let mut body = respond.send_response(refusal, false).unwrap();
                body.send_data("forbidden".into(), true).unwrap();
            }
        });
        let request = Request::post("https://server:1/").body(()).unwrap();
        let (response, mut upload) = connection.sender.send_request(request, false).unwrap();
        let reset = std::future::poll_fn(|context| upload.poll_reset(context)).await;
        assert_eq!(reset.unwrap(), h2::Reason::NO_ERROR);
        assert!(upload.send_data("late".into(), false).is_err());
        let body = ["late".into(), Bytes::new(), Bytes::new()];
        let refusal = connection.send_body(upload, body, response).await.unwrap();
        assert_eq!(refusal.status(), StatusCode::FORBIDDEN);
        let text = whole(refusal.into_body(), 0, || {}).await;
        assert_eq!(text.unwrap(), "forbidden");
    }

    /// The failure of a request that the node answers with this frame before it disconnects.
    async fn failure_after(kind: u8, stream: u8, payload: &[u8]) -> SendFailure {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        const BODY: &[u8] = b"the whole body";
        let (here, mut there) = tokio::io::duplex(1 << 16);
        let connection = Connection::over(here, "server:1", Frames::Short, false).await;
        let mut connection = connection.expect("a connection");
        let server = async {
            let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
            there.write_all(&settings).await.expect("an open pipe");
            let mut heard = Vec::new();
            while !heard.ends_with(BODY) {
                heard.push(there.read_u8().await.expect("an open pipe"));
            }
            let head = [0, 0, payload.len() as u8, kind, 0, 0, 0, 0, stream];
            let frame = [&head, payload].concat();
            there.write_all(&frame).await.expect("an open pipe");
            there.shutdown().await.expect("an open pipe");
        };
        let (posted, ()) = tokio::join!(connection.post("/", BODY.into()), server);
        posted.expect_err("there is no response")
    }

    #[tokio::test]
    async fn only_requests_that_the_server_disclaims_count_as_not_sent() {
        let reset = 3;
        let go_away = 7;
        for (kind, stream, payload, is_unsent) in [
            // REFUSED_STREAM, and INTERNAL_ERROR.
            (reset, 1, &[0, 0, 0, 7][..], true),
            (reset, 1, &[0, 0, 0, 2], false),
            // The last stream that may have been processed, and a reason.
            (go_away, 0, &[0, 0, 0, 0, 0, 0, 0, 0], true),
            (go_away, 0, &[0, 0, 0, 1, 0, 0, 0, 0], false),
            (go_away, 0, &[0, 0, 0, 1, 0, 0, 0, 11], false),
        ] {
            let failure = failure_after(kind, stream, payload).await;
            let found = matches!(failure, SendFailure::NotSent(_));
            assert_eq!(found, is_unsent, "{payload:?}: {failure:?}");
        }
    }

    #[test]
    fn reply_limit_covers_the_largest_accepted_request() {
        let longest = codec::request_bytes_max(VALUE_BYTES_MAX);
        assert!(REPLY_BYTES_MAX >= longest, "{longest} bytes");
    }
}
