//! Which connections a node closes, and which it keeps open.

use crate::support::{
    Authority, CLUSTER, Caller, Running, TIMEOUT, VALUE_BYTES_MAX, alone, eventually, get, put,
    request,
};
use annulet_protocol::codec;
use annulet_server::{Config, Limits};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

const HTTP1: &[u8] = b"http/1.1";
const H2: &[u8] = b"h2";
const IDLE: Duration = Duration::from_millis(400);
/// The HTTP/2 client preface, followed by an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

struct Cluster {
    _directory: tempfile::TempDir,
    authority: Authority,
    server: Running,
}

impl Cluster {
    async fn start(change: impl FnOnce(&mut Limits)) -> Self {
        Self::start_with(|config| change(&mut config.limits)).await
    }

    async fn start_with(change: impl FnOnce(&mut Config)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::new();
        let mut config = alone(directory.path(), &authority);
        change(&mut config);
        let server = Running::start(config).await;
        Self {
            _directory: directory,
            authority,
            server,
        }
    }

    /// A connection with a client's certificate, or with none.
    async fn connect(&self, known: bool, alpn: &[u8]) -> TlsStream<TcpStream> {
        let identity = self.authority.issue(CLUSTER, "client");
        let identity = known.then_some(&identity);
        let client = self.authority.client(identity, alpn).into();
        self.server.tls(&client).await.unwrap()
    }

    /// How many connections were closed for this reason.
    async fn closed(&self, why: &str) -> u64 {
        let mut caller = Caller::http1(self.connect(true, HTTP1).await).await;
        let text = caller.get("/metrics").await.body;
        let text = String::from_utf8_lossy(&text);
        let name = format!("annulet_connections_closed_total{{why=\"{why}\"}} ");
        let count = text.lines().find_map(|line| line.strip_prefix(&name));
        count.map_or(0, |count| count.parse().unwrap())
    }
}

/// Sends the headers of a put, waits for `100 Continue`, and returns the unsent body.
async fn begin_put(stream: &mut TlsStream<TcpStream>) -> Vec<u8> {
    const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";
    let body = codec::encode(&request(vec![put("a", "1")]));
    let head = format!(
        "POST /v1/ops HTTP/1.1\r\nhost: test\r\nconnection: close\r\ncontent-type: {}\r\n\
         content-length: {}\r\nexpect: 100-continue\r\n\r\n",
        codec::CONTENT_TYPE,
        body.len()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut said = [0; CONTINUE.len()];
    stream.read_exact(&mut said).await.unwrap();
    assert_eq!(said, CONTINUE);
    body
}

/// Reads until the other end closes the connection, and returns the bytes received.
async fn read_until_closed(mut stream: TlsStream<TcpStream>) -> Vec<u8> {
    let mut said = Vec::new();
    // The connection may close without a TLS `close_notify`.
    let _ = timeout(TIMEOUT, stream.read_to_end(&mut said))
        .await
        .expect("the connection was not closed in time");
    said
}

/// The node's limit of concurrent streams on this HTTP/2 connection.
async fn max_concurrent_streams(mut stream: TlsStream<TcpStream>) -> u32 {
    stream.write_all(PREFACE).await.unwrap();
    // The node sends SETTINGS first. Each setting is a two-byte id and a four-byte value.
    let mut head = [0u8; 9];
    stream.read_exact(&mut head).await.unwrap();
    let mut settings = vec![0u8; usize::from(head[2])];
    stream.read_exact(&mut settings).await.unwrap();
    let most = settings.chunks(6).find(|said| said.starts_with(&[0, 3]));
    u32::from_be_bytes(most.unwrap()[2..].try_into().unwrap())
}

/// Whether a connection is open and silent: neither data nor EOF has arrived.
async fn is_open(stream: &mut TlsStream<TcpStream>) -> bool {
    let read = timeout(Duration::from_millis(1), stream.read(&mut [0; 64])).await;
    read.is_err()
}

#[tokio::test]
async fn idle_connections_are_closed_in_every_protocol_state() {
    let cluster = Cluster::start(|limits| limits.idle_ms = IDLE.as_millis() as u64).await;
    // Idle before the HTTP/2 preface, after it, in the middle of headers, and after a response.
    let silent = cluster.connect(true, H2).await;
    let mut polite = cluster.connect(false, H2).await;
    polite.write_all(PREFACE).await.unwrap();
    let mut halting = cluster.connect(true, HTTP1).await;
    halting.write_all(b"GET /healthz HT").await.unwrap();
    let mut served = cluster.connect(false, HTTP1).await;
    let whole = b"GET /healthz HTTP/1.1\r\nhost: test\r\n\r\n";
    served.write_all(whole).await.unwrap();
    read_until_closed(silent).await;
    let said = read_until_closed(polite).await;
    let goaway = said.windows(6).any(|bytes| bytes[0..=3] == [0, 0, 8, 7]);
    assert!(goaway, "no GOAWAY frame was sent: {said:?}");
    read_until_closed(halting).await;
    assert!(
        read_until_closed(served)
            .await
            .starts_with(b"HTTP/1.1 200 OK")
    );
    assert_eq!(cluster.closed("idle").await, 4);
    cluster.server.stop().await.unwrap();
}

#[tokio::test]
async fn active_connections_and_slow_uploads_are_not_closed_as_idle() {
    let cluster = Cluster::start(|limits| limits.idle_ms = IDLE.as_millis() as u64).await;
    let mut caller = Caller::http2(cluster.connect(true, H2).await).await;
    let mut slow = cluster.connect(true, HTTP1).await;
    let body = begin_put(&mut slow).await;
    for part in body.chunks(body.len().div_ceil(20)) {
        slow.write_all(part).await.unwrap();
        assert_eq!(caller.get("/healthz").await.status, 200);
        tokio::time::sleep(IDLE / 8).await;
    }
    assert!(
        read_until_closed(slow)
            .await
            .starts_with(b"HTTP/1.1 200 OK")
    );
    assert_eq!(caller.get("/healthz").await.status, 200);
    assert_eq!(cluster.closed("idle").await, 0);
}

#[tokio::test]
async fn client_that_does_not_read_a_large_response_is_disconnected() {
    let cluster = Cluster::start(|limits| {
        limits.request_ms = 500;
        limits.idle_ms = 3_600_000;
    })
    .await;
    let mut caller = Caller::http2(cluster.connect(true, H2).await).await;
    let long = vec![7; VALUE_BYTES_MAX];
    caller.operations(vec![put("long", long)]).await;
    // This client has a 64 KiB flow-control window, and never reads the response to refill it.
    let made = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(65_535)
        .handshake(TokioIo::new(cluster.connect(true, H2).await))
        .await;
    let (mut sender, connection) = made.unwrap();
    let driven = tokio::spawn(connection);
    let body = Bytes::from(codec::encode(&request(vec![get("long")])));
    let asked = caller.request("POST", "/v1/ops", body);
    let response = sender.send_request(asked).await.unwrap();
    assert_eq!(response.status(), 200);
    let ended = timeout(TIMEOUT, driven)
        .await
        .expect("the connection was not closed in time");
    drop(ended);
    let body = response.into_body().collect().await;
    assert!(body.is_err(), "the whole body arrived despite the stall");
    assert_eq!(cluster.closed("stalled").await, 1);
    // A client that reads the response gets all of it.
    let got = caller.operations(vec![get("long")]).await;
    assert_eq!(
        crate::support::value(&got[0]).unwrap().len(),
        VALUE_BYTES_MAX
    );
}

#[tokio::test]
async fn client_that_keeps_requesting_without_reading_is_disconnected() {
    let cluster = Cluster::start(|limits| {
        limits.request_ms = 500;
        limits.idle_ms = 3_600_000;
    })
    .await;
    let caller = Caller::http2(cluster.connect(true, H2).await).await;
    // This client accepts response headers, but no body bytes.
    let made = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(0)
        .handshake(TokioIo::new(cluster.connect(true, H2).await))
        .await;
    let (mut sender, connection) = made.unwrap();
    tokio::spawn(connection);
    let mut left = Vec::new();
    let asking = async {
        let asked = || caller.request("GET", "/healthz", Bytes::new());
        while let Ok(response) = sender.send_request(asked()).await {
            left.push(response);
        }
    };
    timeout(TIMEOUT, asking)
        .await
        .expect("the connection was not closed in time");
    assert!(!left.is_empty());
    assert_eq!(cluster.closed("stalled").await, 1);
}

#[tokio::test]
async fn anonymous_client_without_data_access_gets_few_streams() {
    for (open_data, strangers) in [(false, 16), (true, 512)] {
        let cluster = Cluster::start_with(|config| config.open_data = open_data).await;
        assert_eq!(
            max_concurrent_streams(cluster.connect(true, H2).await).await,
            512
        );
        assert_eq!(
            max_concurrent_streams(cluster.connect(false, H2).await).await,
            strangers
        );
    }
}

#[tokio::test]
async fn connection_limit_evicts_idle_anonymous_then_idle_clients_never_busy() {
    let cluster = Cluster::start(|limits| limits.connections = 4).await;
    let mut busy = cluster.connect(true, HTTP1).await;
    let body = begin_put(&mut busy).await;
    let mut early = cluster.connect(true, HTTP1).await;
    let mut late = cluster.connect(true, HTTP1).await;
    let stranger = cluster.connect(false, HTTP1).await;
    for stream in [&mut early, &mut late] {
        let whole = b"GET /healthz HTTP/1.1\r\nhost: test\r\n\r\n";
        stream.write_all(whole).await.unwrap();
        let mut line = [0; 12];
        stream.read_exact(&mut line).await.unwrap();
        assert_eq!(&line, b"HTTP/1.1 200");
        while !is_open(stream).await {}
    }
    let first = cluster.connect(true, HTTP1).await;
    read_until_closed(stranger).await;
    assert!(is_open(&mut early).await && is_open(&mut late).await);
    let second = cluster.connect(true, HTTP1).await;
    read_until_closed(early).await;
    assert!(is_open(&mut late).await);
    drop((first, second));
    busy.write_all(&body).await.unwrap();
    assert!(
        read_until_closed(busy)
            .await
            .starts_with(b"HTTP/1.1 200 OK")
    );
    eventually(async || cluster.closed("room").await >= 2).await;
}

#[tokio::test]
async fn connections_that_arrive_together_at_the_limit_do_not_close_each_other() {
    let cluster = Cluster::start(|limits| limits.connections = 64).await;
    let served = async |stream| {
        let mut caller = Caller::http1(stream).await;
        assert_eq!(caller.get("/v1/view").await.status, 200);
        caller
    };
    let mut idle = Vec::new();
    for _ in 0..70 {
        idle.push(served(cluster.connect(true, HTTP1).await).await);
    }
    let new = (0..4).map(|_| async { served(cluster.connect(true, HTTP1).await).await });
    futures_util::future::join_all(new).await;
}

#[tokio::test]
async fn probes_peers_and_operators_get_in_while_no_client_is_idle() {
    let cluster = Cluster::start(|limits| limits.connections = 16).await;
    let mut busy = Vec::new();
    for _ in 0..15 {
        let mut stream = cluster.connect(true, HTTP1).await;
        begin_put(&mut stream).await;
        busy.push(stream);
    }
    for (role, path, status) in [
        (None, "/healthz", 200),
        (Some("client"), "/v1/view", 503),
        (Some("client"), "/metrics", 200),
        (Some("peer"), "/v1/view", 200),
        (Some("admin"), "/v1/view", 200),
    ] {
        let identity = role.map(|role| cluster.authority.issue(CLUSTER, role));
        let client = cluster.authority.client(identity.as_ref(), HTTP1).into();
        let mut caller = Caller::http1(cluster.server.tls(&client).await.unwrap()).await;
        let answer = caller.get(path).await;
        assert_eq!(answer.status, status, "{role:?}");
        let names_limit = String::from_utf8_lossy(&answer.body).contains("`limits.connections`");
        assert_eq!(names_limit, status == 503);
    }
    assert!(is_open(&mut busy[0]).await);
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_new_connections() {
    let cluster = Cluster::start(|limits| {
        limits.connections = 8;
        limits.handshake_ms = 3_600_000;
    })
    .await;
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(crate::support::connect(cluster.server.address).await);
        let mut caller = Caller::http2(cluster.connect(true, H2).await).await;
        assert_eq!(caller.get("/healthz").await.status, 200);
    }
}

#[tokio::test]
async fn silent_connection_does_not_delay_shutdown() {
    let cluster = Cluster::start(|limits| {
        limits.handshake_ms = 3_600_000;
        limits.stop_ms = 2 * TIMEOUT.as_millis() as u64;
    })
    .await;
    let _silent = crate::support::connect(cluster.server.address).await;
    // Connections are accepted in order, so the silent one has been accepted by now.
    let mut caller = Caller::http1(cluster.connect(true, HTTP1).await).await;
    assert_eq!(caller.get("/healthz").await.status, 200);
    cluster.server.stop().await.unwrap();
}
