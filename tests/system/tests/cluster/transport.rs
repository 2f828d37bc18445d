//! Frames on upgraded connections, and the fallback to HTTP/2.

use annulet_protocol::codec;
use annulet_protocol::frame::Kind;
use annulet_protocol::message::{Operation, Read, Request};
use annulet_tests::cluster::calls::until;
use annulet_tests::cluster::upgraded::{Upgraded, frame};
use annulet_tests::cluster::{CLUSTER, Cluster, Options, TIMEOUT, wire};
use std::time::Duration;

const MIB: usize = 1 << 20;

async fn start(limits: &str) -> Cluster {
    let options = Options {
        limits: limits.into(),
        ..Options::servers(1)
    };
    let cluster = Cluster::start_with(options).await;
    crate::access::issue(&cluster, "framer", "admin");
    cluster
}

async fn open(cluster: &Cluster) -> Upgraded {
    Upgraded::open(cluster, 0, Some("framer")).await.unwrap()
}

async fn store_long(cluster: &Cluster) {
    let client = cluster.client_with(|c| c.timeout = TIMEOUT).await;
    client
        .bucket("default")
        .put("long", vec![7; MIB])
        .await
        .unwrap();
}

fn read(key: &'static str) -> Vec<u8> {
    codec::encode(&Request {
        cluster: CLUSTER.parse().unwrap(),
        epoch: 1,
        budget_ms: 20_000,
        bulk: false,
        to: None,
        groups: true,
        operations: vec![Operation::Read(Read::new(1, key.into()))],
    })
}

/// A request that the node answers after this time.
fn slow(id: u64, ms: u64) -> Vec<u8> {
    frame(Kind::Get, id, format!("/v1/top?ms={ms}").as_bytes())
}

async fn next(connection: &mut Upgraded) -> Option<(Kind, u64)> {
    let (header, _) = connection.receive().await?;
    Some((header.kind, header.id))
}

async fn requests(cluster: &Cluster, endpoint: &str, status: u16) -> u64 {
    let name = format!("annulet_requests_total{{endpoint=\"{endpoint}\",status=\"{status}\"}}");
    wire::metric_of(cluster, 0, &name).await as u64
}

#[tokio::test]
async fn reads_writes_and_views_share_one_connection_with_or_without_frames() {
    for (settings, status, upgrades) in [("", 101, 2), ("frames = false", 404, 1)] {
        let cluster = Cluster::start_with(Options {
            settings: settings.into(),
            relays: true,
            ..Options::servers(1)
        })
        .await;
        store_long(&cluster).await;
        let before = requests(&cluster, "frames", status).await;
        let client = cluster.client_with(|config| {
            config.timeout = TIMEOUT;
            config.connections_max = 1;
        });
        let client = client.await;
        let bucket = client.bucket("default");
        bucket.put("k", "v").await.unwrap();
        assert_eq!(
            bucket.get("long").await.unwrap().unwrap().value,
            vec![7; MIB]
        );
        // An unknown bucket makes the client fetch the view.
        let relayed = cluster.relay(0).counts().connections;
        client.bucket("missing").get("k").await.unwrap_err();
        assert_eq!(cluster.relay(0).counts().connections, relayed);
        assert_eq!(client.statistics().connections, 1);
        // A large write displaces the connection. The next one skips an upgrade that was declined.
        bucket.put("large", vec![0; MIB]).await.unwrap();
        assert_eq!(bucket.get("k").await.unwrap().unwrap().value, "v");
        assert_eq!(client.statistics().connections, 3);
        assert_eq!(
            requests(&cluster, "frames", status).await - before,
            upgrades
        );
    }
}

#[tokio::test]
async fn a_waiting_request_delays_no_other_and_can_be_cancelled() {
    let cluster = start("").await;
    let mut connection = open(&cluster).await;
    connection.send(&slow(1, 10_000)).await;
    assert_eq!(connection.call(Kind::Ops, 2, &read("k")).await.0, 200);
    connection
        .send(&[frame(Kind::Cancel, 1, b""), frame(Kind::Ping, 0, b"")].concat())
        .await;
    assert_eq!(next(&mut connection).await, Some((Kind::Pong, 0)));
    assert_eq!(requests(&cluster, "top", 499).await, 1);
}

#[tokio::test]
async fn a_short_reply_overtakes_long_ones() {
    let cluster = start("").await;
    store_long(&cluster).await;
    let mut connection = open(&cluster).await;
    // Together these are much longer than the socket buffers.
    let long = (1..=64).flat_map(|id| frame(Kind::Ops, id, &read("long")));
    connection.send(&long.collect::<Vec<_>>()).await;
    until("the replies are queued", async || {
        requests(&cluster, "ops", 200).await > 64
    })
    .await;
    connection.send(&frame(Kind::Get, 65, b"/healthz")).await;
    let mut finished = 0;
    while let (header, _) = connection.receive().await.unwrap()
        && header.id != 65
    {
        finished += usize::from(header.rest == 0);
    }
    assert!(finished < 32, "{finished} came first");
}

#[tokio::test]
async fn requests_beyond_the_stream_limit_wait() {
    let cluster = start("streams = 1").await;
    let mut connection = open(&cluster).await;
    connection
        .send(&[slow(1, 100), frame(Kind::Ops, 2, &read("k"))].concat())
        .await;
    for id in [1, 2] {
        assert_eq!(next(&mut connection).await, Some((Kind::Reply, id)));
    }
}

#[tokio::test]
async fn a_stopping_node_answers_exactly_the_requests_that_it_names() {
    let mut cluster = start("").await;
    let mut connection = open(&cluster).await;
    connection.send(&slow(1, 2_000)).await;
    assert_eq!(connection.call(Kind::Ops, 2, &read("k")).await.0, 200);
    cluster.signal(0, "TERM");
    let mut received = Vec::new();
    while let Some((kind, id)) = next(&mut connection).await {
        received.push((id, kind));
        if kind == Kind::Close {
            connection.send(&frame(Kind::Ops, 3, &read("k"))).await;
        }
    }
    received.sort_by_key(|(id, _)| *id);
    assert_eq!(received, [(1, Kind::Reply), (2, Kind::Close)]);
    assert!(cluster.ended(0).await.success());
}

#[tokio::test]
async fn calls_that_meet_an_idle_close_succeed() {
    let cluster = start("idle_ms = 100").await;
    let client = cluster.client_with(|c| c.timeout = TIMEOUT).await;
    let bucket = client.bucket("strong");
    for count in 1..=10 {
        assert_eq!(bucket.increment("n", 1).await, Ok(count));
        tokio::time::sleep(Duration::from_millis(95 + count as u64)).await;
    }
    until("the node has closed a connection", async || {
        let idle = "annulet_connections_closed_total{why=\"idle\"}";
        wire::metric_of(&cluster, 0, idle).await > 0.0
    })
    .await;
    assert_eq!(bucket.increment("n", 1).await, Ok(11));
}

#[tokio::test]
async fn a_client_that_does_not_read_takes_bounded_memory_and_is_disconnected() {
    let cluster = start("streams = 4\nrequest_ms = 1000").await;
    store_long(&cluster).await;
    let mut connection = open(&cluster).await;
    let reads = (1..=200).flat_map(|id| frame(Kind::Ops, id, &read("long")));
    connection.send(&reads.collect::<Vec<_>>()).await;
    let metric = async |name| wire::metric_of(&cluster, 0, name).await as usize;
    until(
        "the connection is closed, and its memory is free",
        async || {
            let held = metric("annulet_message_bytes").await;
            assert!(held < 10 * MIB, "{held} bytes");
            held == 0 && metric("annulet_connections_closed_total{why=\"stalled\"}").await == 1
        },
    )
    .await;
    assert!(requests(&cluster, "ops", 200).await < 100);
}

#[tokio::test]
async fn an_invalid_request_is_refused_and_an_invalid_frame_closes_the_connection() {
    let cluster = start("request_ms = 1000").await;
    for bytes in [
        vec![0xff; 20],
        frame(Kind::Close, 3, b""),
        frame(Kind::Ops, 2, &read("a repeated id")),
        frame(Kind::Get, 3, b"not a path"),
        frame(Kind::Ops, 3, &read("never completed"))[..30].to_vec(),
    ] {
        let mut connection = open(&cluster).await;
        assert_eq!(connection.call(Kind::Ops, 1, b"nonsense").await.0, 400);
        assert_eq!(connection.call(Kind::Get, 2, b"/v1/frames").await.0, 400);
        connection.send(&bytes).await;
        assert_eq!(next(&mut connection).await, None, "{bytes:?}");
    }
}

#[tokio::test]
async fn an_oversized_request_is_refused_and_skipped() {
    let cluster = start("").await;
    let most = codec::request_bytes_max(annulet_protocol::limits::VALUE_BYTES_DEFAULT);
    let mut connection = open(&cluster).await;
    assert_eq!(
        connection.call(Kind::Ops, 1, &vec![0; most + 1]).await.0,
        413
    );
    assert_eq!(connection.call(Kind::Ops, 2, &read("k")).await.0, 200);
}

#[tokio::test]
#[ignore = "long tier"]
async fn long_tier_a_silent_client_is_pinged_and_then_disconnected() {
    let cluster = start("idle_ms = 3600000").await;
    let mut connection = open(&cluster).await;
    for expected in [Some((Kind::Ping, 0)), Some((Kind::Ping, 0)), None] {
        assert_eq!(next(&mut connection).await, expected);
    }
}

#[tokio::test]
async fn a_header_read_has_the_length_of_a_value_that_it_does_not_fetch() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let sent = async || {
        let mut bytes = 0.0;
        for node in 0..3 {
            bytes += wire::metric_of(&cluster, node, "annulet_sent_bytes_total").await;
        }
        bytes
    };
    for length in [0, 9, 1 << 20] {
        let bucket = client.bucket("default");
        let everywhere = annulet_tests::cluster::calls::write_at(annulet::Level::All);
        let put = bucket.put_with("k", vec![7; length as usize], &everywhere);
        put.await.unwrap();
        let before = sent().await;
        let head = bucket.head(b"k", &Default::default()).await.unwrap();
        assert_eq!(head.unwrap().1, Some(length));
        assert!(sent().await - before < f64::from(1 << 19));
    }
}
