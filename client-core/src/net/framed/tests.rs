//! Tests of an upgraded connection against a scripted node.

use super::*;
use annulet_protocol::frame::{HEADER_BYTES, Header};
use futures_util::FutureExt;
use std::assert_matches;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream, duplex};

const BUFFER_BYTES: usize = 1 << 10;

struct Node(DuplexStream);

impl Node {
    async fn expect(&mut self, kind: Kind, id: u64) {
        let mut header = [0; HEADER_BYTES];
        self.0.read_exact(&mut header).await.unwrap();
        let header = Header::decode(&header).unwrap();
        assert_eq!((header.kind, header.id), (kind, id));
        let mut payload = vec![0; header.length as usize];
        self.0.read_exact(&mut payload).await.unwrap();
    }

    async fn send(&mut self, header: Header, payload: &[u8]) {
        self.0.write_all(&encoded(header, payload)).await.unwrap();
    }
}

fn encoded(mut header: Header, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    header.length = payload.len() as u32;
    header.encode(&mut bytes);
    bytes.extend(payload);
    bytes
}

fn reply(id: u64, rest: u32) -> Header {
    Header {
        status: 200,
        rest,
        ..Header::new(Kind::Reply, id)
    }
}

fn connected(silent_max: Duration) -> (Framed, Node) {
    let (here, there) = duplex(BUFFER_BYTES);
    (
        Framed::over(BufReader::new(here), &[], silent_max).unwrap(),
        Node(there),
    )
}

async fn call(framed: &Framed, length: usize) -> Result<Bytes, SendFailure> {
    let body = [vec![0; length].into(), Bytes::new(), Bytes::new()];
    Ok(framed.exchange(Kind::Ops, body, |_| {}).await?.1)
}

#[tokio::test]
async fn replies_arrive_in_any_order_in_parts_and_compressed() {
    let (framed, mut node) = connected(SILENT_MAX);
    let (first, second, ()) = tokio::join!(call(&framed, 1), call(&framed, 1), async {
        node.expect(Kind::Ops, 1).await;
        node.expect(Kind::Ops, 2).await;
        node.send(reply(1, 1), b"on").await;
        let header = Header {
            is_compressed: true,
            ..reply(2, 0)
        };
        node.send(header, &zstd::encode_all(&b"two"[..], 1).unwrap())
            .await;
        node.send(reply(1, 0), b"e").await;
    });
    assert_eq!((first, second), (Ok("one".into()), Ok("two".into())));
    node.send(Header::new(Kind::Ping, 0), b"").await;
    node.expect(Kind::Pong, 0).await;
    drop(framed);
    assert!(node.0.read_u8().await.is_err(), "the socket is closed");
}

#[tokio::test]
async fn only_requests_after_the_last_accepted_one_count_as_not_sent() {
    for is_graceful in [true, false] {
        let (framed, mut node) = connected(SILENT_MAX);
        let script = async move {
            for id in 1..=3 {
                node.expect(Kind::Ops, id).await;
            }
            if is_graceful {
                node.send(Header::new(Kind::Close, 2), b"").await;
            }
            node.send(reply(1, 0), b"one").await;
        };
        let call = || call(&framed, 1);
        let (first, second, third, ()) = tokio::join!(call(), call(), call(), script);
        assert_eq!(first, Ok("one".into()));
        assert_matches!(second, Err(SendFailure::Unanswered(_)));
        assert_eq!(
            matches!(third.unwrap_err(), SendFailure::NotSent(_)),
            is_graceful
        );
        assert_matches!(call().await, Err(SendFailure::NotSent(_)));
    }
}

#[tokio::test]
async fn abandoned_requests_do_not_pile_up_for_a_node_that_does_not_read() {
    let (framed, mut node) = connected(SILENT_MAX);
    for _ in 0..100 {
        let mut call = std::pin::pin!(call(&framed, 2 * BUFFER_BYTES));
        assert_eq!(call.as_mut().now_or_never(), None);
        tokio::task::yield_now().await;
    }
    let (last, ()) = tokio::join!(call(&framed, 1), async {
        node.expect(Kind::Ops, 1).await;
        node.expect(Kind::Cancel, 1).await;
        node.expect(Kind::Ops, 101).await;
        node.send(reply(1, 0), b"late").await;
        node.send(reply(101, 0), b"last").await;
    });
    assert_eq!(last, Ok("last".into()));
}

#[tokio::test]
async fn an_invalid_reply_closes_the_connection() {
    for (headers, expected) in [
        (vec![reply(2, 0)], "unexpected Reply"),
        (vec![reply(1, u32::MAX)], "exceeds"),
        (vec![reply(1, 5), reply(1, 0)], "disagree"),
    ] {
        let (framed, mut node) = connected(SILENT_MAX);
        let (result, ()) = tokio::join!(call(&framed, 1), async {
            node.expect(Kind::Ops, 1).await;
            for header in headers {
                node.send(header, b"x").await;
            }
        });
        assert_matches!(result, Err(SendFailure::Unanswered(why)) if why.contains(expected));
        assert!(framed.is_closed());
    }
}

#[tokio::test]
async fn a_silent_node_fails_its_calls() {
    let (framed, _node) = connected(Duration::from_millis(20));
    let result = call(&framed, 1).await;
    assert_matches!(result, Err(SendFailure::Unanswered(why)) if why.contains("silent"));
}

#[test]
fn only_a_node_that_was_asked_and_ignores_a_ping_is_silent() {
    let mut calls = Calls::default();
    let [ping, pong] = [Kind::Ping, Kind::Pong].map(|kind| encoded(Header::new(kind, 0), b""));
    for answers in [true, false] {
        for _ in 0..3 {
            calls.handle_tick(SILENT_MAX).unwrap();
        }
        let id = calls.begin(Kind::Ops, Body::default()).unwrap();
        calls.forget(id);
        assert!(calls.take_output().is_empty());
        calls.handle_tick(SILENT_MAX).unwrap();
        assert_eq!(calls.take_output(), ping);
        if answers {
            calls.handle_input(&pong).unwrap();
        }
        assert_eq!(calls.handle_tick(SILENT_MAX).is_ok(), answers);
    }
}
