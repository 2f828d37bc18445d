//! Hostile and idle connections. Each test opens them against its own node, while a well-behaved
//! client keeps running and must not be affected.

use annulet_tests::cluster::frames::{self, NEWEST};
use annulet_tests::cluster::machine::allow_open_files;
use annulet_tests::cluster::probe::{MIB, Probe};
use annulet_tests::cluster::wire::{self, say};
use annulet_tests::cluster::{TIMEOUT, connect_tcp};
use rustls::ClientConfig;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::client::TlsStream;

async fn within<T>(what: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, what).await.expect("timed out")
}

/// Reads until the node closes the connection, and returns the bytes received.
async fn read_until_closed(stream: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    let mut said = Vec::new();
    // The connection may end with a reset, or without a TLS `close_notify`.
    let _ = within(stream.read_to_end(&mut said)).await;
    said
}

/// Returns the payload of the first HTTP/2 frame of this type.
fn frame_of(mut said: &[u8], kind: u8) -> Option<&[u8]> {
    while let [a, b, c, is, ..] = *said {
        let end = 9 + u32::from_be_bytes([0, a, b, c]) as usize;
        let content = said.get(9..end)?;
        if is == kind {
            return Some(content);
        }
        said = &said[end..];
    }
    None
}

/// Returns the error code of the node's GOAWAY frame, if one arrived.
fn goaway(said: &[u8]) -> Option<u8> {
    // The payload is the last stream id, then a four-byte error code.
    frame_of(said, 7).map(|content| content[7])
}

const NO_ERROR: u8 = 0;
const ENHANCE_YOUR_CALM: u8 = 0xb;

/// Opens an HTTP/2 connection and waits for the node's first byte.
async fn idle(address: &str, tls: &Arc<ClientConfig>) -> TlsStream<TcpStream> {
    let mut stream = wire::connect(address, tls).await.unwrap();
    stream.write_all(&frames::preface()).await.unwrap();
    stream.read_u8().await.unwrap();
    stream
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_idle_connections_use_bounded_memory_and_block_no_client() {
    const CONNECTIONS: u64 = 10_000;
    const AT_ONCE: u64 = 50;
    allow_open_files(CONNECTIONS + 1_000);
    let probe = Probe::begin("").await;
    let tls = probe.tls(false, "h2");
    let mut opening = JoinSet::new();
    for _ in 0..AT_ONCE {
        let address = probe.address();
        let tls = Arc::clone(&tls);
        opening.spawn(async move {
            let mut open = Vec::new();
            for _ in 0..CONNECTIONS / AT_ONCE {
                open.push(idle(&address, &tls).await);
            }
            open
        });
    }
    let open = within(opening.join_all()).await;
    assert!(probe.metric("annulet_connections").await >= CONNECTIONS);
    // A new client is still served.
    let newcomer = probe.cluster.client().await;
    newcomer.bucket("default").get("k1").await.unwrap();
    let grown = probe.grown();
    eprintln!("{} bytes a connection", grown / CONNECTIONS);
    drop(open);
    within(async { while probe.metric("annulet_connections").await > 20 {} }).await;
    probe.end(400 * MIB).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_connection_churn_leaks_no_memory() {
    const ROUND: usize = 1_500;
    let probe = Probe::begin("").await;
    let tls = probe.tls(false, "h2");
    let churn = async |count: usize| {
        let mut coming = JoinSet::new();
        for _ in 0..10 {
            let address = probe.address();
            let tls = Arc::clone(&tls);
            coming.spawn(async move {
                for _ in 0..count / 10 {
                    drop(idle(&address, &tls).await);
                    drop(connect_tcp(&address).await);
                }
            });
        }
        within(coming.join_all()).await;
        within(async { while probe.metric("annulet_connections").await > 20 {} }).await;
    };
    churn(ROUND).await;
    let settled = probe.grown();
    churn(2 * ROUND).await;
    let more = probe.grown().saturating_sub(settled);
    eprintln!(
        "{} KiB after the first, {} KiB more",
        settled >> 10,
        more >> 10
    );
    assert!(
        more < 8 * MIB,
        "{} KiB of {} connections",
        more >> 10,
        4 * ROUND
    );
    probe.end(64 * MIB).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_anonymous_connections_are_evicted_at_the_connection_limit() {
    const PLACES: u64 = 50;
    let probe = Probe::begin(&format!("connections = {PLACES}")).await;
    let address = probe.address();
    let tls = probe.tls(false, "h2");
    let opened_before = probe.client.statistics().connections;
    let mut first = idle(&address, &tls).await;
    let mut open = Vec::new();
    for _ in 0..4 * PLACES {
        open.push(within(idle(&address, &tls)).await);
        // Some never begin the handshake.
        open.last_mut().unwrap().flush().await.unwrap();
        drop(within(connect_tcp(&address)).await);
    }
    // One byte was read before.
    let said = [vec![0], read_until_closed(&mut first).await].concat();
    assert_eq!(goaway(&said), Some(NO_ERROR), "{said:?}");
    assert!(probe.metric("annulet_connections").await <= PLACES);
    let closed = "annulet_connections_closed_total{why=\"room\"}";
    assert!(probe.metric(closed).await > 2 * PLACES);
    // The client has a cluster certificate, so its connection was not evicted.
    let opened = probe.client.statistics().connections;
    assert_eq!(opened, opened_before);
    probe.end(64 * MIB).await;
}

/// Sends one byte at a time until the node responds or closes. Returns the response.
async fn trickle(mut stream: impl AsyncRead + AsyncWrite + Unpin, bytes: Vec<u8>) -> Vec<u8> {
    for byte in bytes {
        if stream.write_all(&[byte]).await.is_err() || stream.flush().await.is_err() {
            break;
        }
        let mut said = [0; 512];
        let wait = Duration::from_millis(50);
        match timeout(wait, stream.read(&mut said)).await {
            Ok(Ok(0) | Err(_)) => return Vec::new(),
            Ok(Ok(read)) => {
                let more = read_until_closed(&mut stream).await;
                return [&said[..read], &more].concat();
            }
            Err(_) => {}
        }
    }
    read_until_closed(&mut stream).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_slow_senders_are_disconnected() {
    const EACH: usize = 20;
    /// Far more bytes than can be sent before the deadline.
    const LENGTH: usize = 2_000;
    let probe = Probe::begin("handshake_ms = 1000\nrequest_ms = 1000\nidle_ms = 1500").await;
    let mut slow: JoinSet<(&str, Vec<u8>, &[u8])> = JoinSet::new();
    for _ in 0..EACH {
        // The beginning of a handshake that announces 16 KiB.
        let hello = [&[0x16, 3, 1, 0x3f, 0xff][..], &[1; LENGTH]].concat();
        let stream = connect_tcp(&probe.address()).await;
        slow.spawn(async { ("handshake", trickle(stream, hello).await, &b""[..]) });

        let head = [&b"GET /healthz HTTP/1.1\r\nx: "[..], &[b'x'; LENGTH]].concat();
        let stream = probe.connect(true, "http/1.1").await;
        slow.spawn(async { ("headers", trickle(stream, head).await, &b""[..]) });

        let mut stream = probe.connect(true, "http/1.1").await;
        let kind = "application/vnd.msgpack";
        let head = wire::http("POST", "/v1/ops", kind, LENGTH, b"");
        stream.write_all(&head).await.unwrap();
        let body = vec![0x84; LENGTH];
        let answer = &b"HTTP/1.1 408 "[..];
        slow.spawn(async move { ("body", trickle(stream, body).await, answer) });
    }
    for (what, said, expected) in within(slow.join_all()).await {
        let shown = String::from_utf8_lossy(&said);
        assert!(said.starts_with(expected), "{what}: {shown}");
    }
    // An HTTP/2 node sends frames unprompted, so only check that the connection closes.
    let mut slow = JoinSet::new();
    for _ in 0..EACH {
        let mut stream = probe.connect(true, "h2").await;
        stream.write_all(&frames::preface()).await.unwrap();
        slow.spawn(async move {
            let block = frames::header("x", &"x".repeat(LENGTH), false);
            for byte in frames::headers(1, &block, false) {
                if stream.write_all(&[byte]).await.is_err() || stream.flush().await.is_err() {
                    return;
                }
                sleep(Duration::from_millis(50)).await;
            }
            panic!("the node accepted all bytes");
        });
    }
    within(slow.join_all()).await;
    probe.end(64 * MIB).await;
}

/// Sends `first`, then repeats `again` up to `most` bytes or until the node closes. Returns the
/// number of repeated bytes sent, and the response.
async fn flood(
    stream: TlsStream<TcpStream>,
    first: Vec<u8>,
    again: Vec<u8>,
    most: usize,
) -> (usize, Vec<u8>) {
    let (mut from, mut to) = tokio::io::split(stream);
    let reading = tokio::spawn(async move {
        let mut said = Vec::new();
        let _ = from.read_to_end(&mut said).await;
        said
    });
    let mut sent = 0;
    let sending = async {
        to.write_all(&first).await?;
        while sent < most {
            to.write_all(&again).await?;
            sent += again.len();
        }
        to.flush().await
    };
    let _ = within(sending).await;
    (sent, within(reading).await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_oversized_headers_are_rejected_without_being_buffered() {
    const MOST: usize = 32 << 20;
    let probe = Probe::begin("idle_ms = 2000").await;
    for round in 0..5 {
        let known = round % 2 == 0;
        // One endless header, then an endless list of headers.
        for again in ["x".repeat(1_000), format!("x: {}\r\n", "x".repeat(1_000))] {
            let first = b"GET /healthz HTTP/1.1\r\nhost: test\r\ny: ".to_vec();
            let stream = probe.connect(known, "http/1.1").await;
            let (sent, said) = flood(stream, first, again.into_bytes(), MOST).await;
            assert!(sent < MOST, "the node accepted all bytes");
            let shown = String::from_utf8_lossy(&said);
            assert!(
                said.is_empty() || said.starts_with(b"HTTP/1.1 431 "),
                "{shown}"
            );
        }
        // Endless CONTINUATION frames, with and without a payload.
        for block in [frames::header("x", &"x".repeat(1_000), false), Vec::new()] {
            let first = [
                frames::preface(),
                frames::headers(1, &frames::get("/healthz"), false),
            ];
            let again = frames::continuation(1, &block);
            let stream = probe.connect(known, "h2").await;
            let (sent, said) = flood(stream, first.concat(), again, MOST).await;
            assert!(sent < MOST, "the node accepted all bytes");
            // The GOAWAY frame can be lost if the node closes with unread input.
            let why = goaway(&said).unwrap_or(ENHANCE_YOUR_CALM);
            assert_eq!(why, ENHANCE_YOUR_CALM, "{said:?}");
        }
        // An HPACK bomb: one long indexed header, then many one-byte references to it.
        let bomb = [
            frames::get("/healthz"),
            frames::header("x", &"x".repeat(4_000), true),
            vec![NEWEST; 8_000],
        ];
        let first = [
            frames::preface(),
            frames::headers(1, &bomb.concat(), true),
            frames::ping(),
        ];
        let mut stream = probe.connect(known, "h2").await;
        stream.write_all(&first.concat()).await.unwrap();
        let said = say(stream, b"").await;
        assert_eq!(goaway(&said), Some(ENHANCE_YOUR_CALM), "{said:?}");
    }
    probe.end(64 * MIB).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_garbage_after_the_handshake_closes_only_its_connection() {
    let probe = Probe::begin("request_ms = 2000\nidle_ms = 2000").await;
    // Deterministic pseudo-random bytes.
    let noise = |length: usize, seed: usize| -> Vec<u8> {
        let next = |n: usize| (n.wrapping_mul(2_654_435_761) >> 13) as u8;
        (0..length).map(|n| next(n + 7 * seed)).collect()
    };
    for round in 0..20 {
        for (alpn, first) in [
            ("http/1.1", Vec::new()),
            ("h2", Vec::new()),
            ("h2", frames::preface()),
            (
                "h2",
                [frames::preface(), frames::frame(0xee, 0xff, 3, b"?")].concat(),
            ),
        ] {
            let stream = probe.connect(round % 2 == 0, alpn).await;
            let all = [first, noise(10_000 + round, round)].concat();
            say(stream, &all).await;
        }
        // Bytes that are not valid TLS records.
        let stream = probe.connect(false, "h2").await;
        let (tcp, _) = stream.into_inner();
        say(tcp, &noise(10_000, round)).await;
    }
    probe.end(64 * MIB).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_frame_floods_are_cut_off_or_tolerated() {
    const MOST: usize = 8 << 20;
    let probe = Probe::begin("idle_ms = 1000").await;
    // HTTP/2 rapid reset: each request is cancelled immediately.
    for path in ["/healthz", "/metrics"] {
        let mut burst = frames::preface();
        for stream in (1..40_000).step_by(2) {
            burst.extend(frames::headers(stream, &frames::get(path), true));
            burst.extend(frames::reset(stream));
        }
        let stream = probe.connect(true, "h2").await;
        let (_, said) = flood(stream, burst, Vec::new(), 0).await;
        assert_eq!(goaway(&said), Some(ENHANCE_YOUR_CALM), "{path}");
    }
    let mut floods = JoinSet::new();
    for (what, again) in [
        ("settings", frames::settings(&[(3, 100), (4, 70_000)])),
        ("pings", frames::ping()),
        ("priorities", frames::frame(2, 0, 1, &[0, 0, 0, 3, 7])),
        ("window updates", frames::frame(8, 0, 0, &[0, 0, 0, 1])),
        ("unknown frames", frames::frame(0xee, 0, 0, &[0; 100])),
    ] {
        let again = again.repeat(1_000);
        let stream = probe.connect(true, "h2").await;
        floods.spawn(async move {
            let (sent, said) = flood(stream, frames::preface(), again, MOST).await;
            eprintln!("{what}: {sent} bytes taken, {} answered", said.len());
        });
    }
    // The node stops reading from a peer that reads no replies, then closes it as idle.
    let mut deaf = idle(&probe.address(), &probe.tls(true, "h2")).await;
    let pings = frames::ping().repeat(1_000);
    let talk = async {
        for _ in 0..3 * MOST / pings.len() {
            deaf.write_all(&pings).await?;
        }
        deaf.flush().await
    };
    let talked = within(talk).await;
    assert!(talked.is_err(), "the node accepted all bytes");
    within(floods.join_all()).await;
    probe.end(64 * MIB).await;
}
