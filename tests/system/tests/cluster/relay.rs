//! The relay that simulates a network link, tested alone and in front of nodes.

use annulet::{Bucket, ErrorKind, Level, WriteOptions};
use annulet_tests::cluster::calls::{until, write_at};
use annulet_tests::cluster::relay::{Passage, Relay};
use annulet_tests::cluster::{Cluster, Options, TIMEOUT, connect_tcp};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

/// Long enough to be distinguishable from scheduling delays on a loaded machine.
const DELAY: Duration = Duration::from_millis(200);

/// Returns the current time, for checking delays.
#[allow(clippy::disallowed_methods)] // The tests measure real time.
fn now() -> Instant {
    Instant::now()
}

/// A listener at a free port, and a relay in front of it.
#[allow(clippy::disallowed_methods)] // The other end of the relay.
async fn target() -> (TcpListener, Relay) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, Relay::to(address))
}

/// Both ends of a connection through a relay.
async fn ends(listener: &TcpListener, relay: &Relay) -> (TcpStream, TcpStream) {
    let near = connect_tcp(&relay.address().to_string()).await;
    let far = within(listener.accept()).await.unwrap().0;
    for end in [&near, &far] {
        end.set_nodelay(true).unwrap();
    }
    (near, far)
}

async fn within<T>(what: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, what).await.expect("timed out")
}

async fn read(end: &mut TcpStream, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    within(end.read_exact(&mut bytes)).await.unwrap();
    bytes
}

/// Whether a new connection is reset, on connect or on the first read.
#[allow(clippy::disallowed_methods)] // To see how connecting fails.
async fn resets_new_connection(relay: &Relay) -> bool {
    match within(TcpStream::connect(relay.address())).await {
        Ok(mut end) => is_reset(&mut end).await,
        Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
    }
}

/// Whether a read fails with a connection reset.
async fn is_reset(end: &mut TcpStream) -> bool {
    let ended = within(end.read(&mut [0; 16])).await;
    ended.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_direction_has_its_own_delay() {
    let (listener, relay) = target().await;
    relay.change(|conditions| conditions.delay_there = DELAY);
    let (mut near, mut far) = ends(&listener, &relay).await;
    let sent = now();
    near.write_all(b"ping").await.unwrap();
    assert_eq!(read(&mut far, 4).await, b"ping");
    assert!(now() - sent >= DELAY);
    relay.change(|conditions| conditions.delay_back = 2 * DELAY);
    let sent = now();
    far.write_all(b"pong").await.unwrap();
    assert_eq!(read(&mut near, 4).await, b"pong");
    assert!(now() - sent >= 2 * DELAY);
    // A half-close is delayed like data, and the other side can still send.
    let sent = now();
    near.shutdown().await.unwrap();
    assert_eq!(within(far.read(&mut [0; 16])).await.unwrap(), 0);
    assert!(now() - sent >= DELAY);
    far.write_all(b"last").await.unwrap();
    assert_eq!(read(&mut near, 4).await, b"last");
    let counts = relay.counts();
    assert_eq!(
        (counts.connections, counts.bytes_there, counts.bytes_back),
        (1, 4, 8)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delay_keeps_the_order_and_costs_no_throughput() {
    const PIECES: usize = 2_000;
    const PIECE: usize = 1_000;
    let (listener, relay) = target().await;
    relay.delay(DELAY);
    let (mut near, mut far) = ends(&listener, &relay).await;
    let sent = now();
    let sending = tokio::spawn(async move {
        for number in 0..PIECES {
            near.write_all(&[number as u8; PIECE]).await.unwrap();
        }
        near
    });
    let received = read(&mut far, PIECES * PIECE).await;
    let expected = (0..PIECES).flat_map(|number| [number as u8; PIECE]);
    assert!(received.into_iter().eq(expected));
    let took = now() - sent;
    // If the delays added up, a hundred pieces alone would take longer.
    assert!((DELAY..100 * DELAY).contains(&took), "{took:?}");
    within(sending).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_drops_bytes_silently_and_later_resets_only_affected_connections() {
    let (listener, relay) = target().await;
    let (mut near, mut far) = ends(&listener, &relay).await;
    let (mut quiet, mut quiet_far) = ends(&listener, &relay).await;
    relay.set(Passage::Cut);
    near.write_all(b"into the void").await.unwrap();
    within(async {
        while relay.counts().bytes_lost < 13 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    // Neither end has received data or an error.
    let looks = [near.try_read(&mut [0; 16]), far.try_read(&mut [0; 16])];
    for look in looks {
        assert_eq!(look.unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
    let mut early = connect_tcp(&relay.address().to_string()).await;
    early.write_all(b"patient").await.unwrap();
    relay.set(Passage::Open);
    assert!(is_reset(&mut near).await && is_reset(&mut far).await);
    quiet.write_all(b"still here").await.unwrap();
    assert_eq!(read(&mut quiet_far, 10).await, b"still here");
    let mut late = within(listener.accept()).await.unwrap().0;
    assert_eq!(read(&mut late, 7).await, b"patient");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bytes_in_flight_are_lost_when_the_link_is_cut() {
    let (listener, relay) = target().await;
    relay.delay(DELAY);
    let (mut near, mut far) = ends(&listener, &relay).await;
    near.write_all(b"on the way").await.unwrap();
    within(async {
        while relay.counts().bytes_there < 10 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    relay.set(Passage::Cut);
    within(async {
        while relay.counts().bytes_lost < 10 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    relay.set(Passage::Open);
    assert!(is_reset(&mut far).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_refused_by_the_relay_or_its_target_are_reset() {
    let (listener, relay) = target().await;
    let (mut near, mut far) = ends(&listener, &relay).await;
    // The target can accept before the relay sees its own connect finish. A connect that is
    // cancelled then ends with a normal close, so wait until the relay carries data.
    near.write_all(b"first").await.unwrap();
    assert_eq!(read(&mut far, 5).await, b"first");
    relay.set(Passage::Refused);
    assert!(is_reset(&mut near).await && is_reset(&mut far).await);
    assert!(resets_new_connection(&relay).await);
    relay.set(Passage::Open);
    let (mut near, mut far) = ends(&listener, &relay).await;
    near.write_all(b"again").await.unwrap();
    assert_eq!(read(&mut far, 5).await, b"again");
    drop(listener);
    assert!(resets_new_connection(&relay).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_share_the_bandwidth_limit() {
    let (listener, relay) = target().await;
    relay.change(|conditions| conditions.bytes_per_second = Some(100_000));
    let (mut near, mut far) = ends(&listener, &relay).await;
    let (mut other, mut other_far) = ends(&listener, &relay).await;
    let sent = now();
    near.write_all(&[1; 30_000]).await.unwrap();
    other.write_all(&[2; 30_000]).await.unwrap();
    read(&mut far, 30_000).await;
    read(&mut other_far, 30_000).await;
    let took = now() - sent;
    // Both share the link.
    assert!(took >= Duration::from_millis(590), "{took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_relay_applies_backpressure_to_the_sender() {
    const OFFERED: usize = 64 << 20;
    let (listener, relay) = target().await;
    let (mut near, far) = ends(&listener, &relay).await;
    // The other end does not read.
    let all = vec![0; OFFERED];
    let sending = timeout(DELAY, near.write_all(&all)).await;
    assert!(sending.is_err(), "the relay accepted all bytes");
    let held = relay.counts().bytes_there;
    // Most of these bytes are in the kernel's socket buffers on both sides.
    assert!(held < OFFERED as u64 / 2, "{held} bytes");
    drop(far);
}

/// Starts three nodes behind relays, and opens a bucket.
async fn relayed() -> (Cluster, Bucket) {
    let options = Options {
        relays: true,
        ..Options::servers(3)
    };
    let cluster = Cluster::start_with(options).await;
    let bucket = cluster.client().await.bucket("default");
    (cluster, bucket)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_serves_through_relays_and_tolerates_one_dead_link() {
    let (cluster, bucket) = relayed().await;
    bucket.put("k", "v").await.unwrap();
    for node in 0..3 {
        let counts = cluster.relay(node).counts();
        assert!(counts.bytes_there > 0, "node {node}: {counts:?}");
    }
    cluster.relay(1).set(Passage::Cut);
    bucket.put("k", "w").await.unwrap();
    assert_eq!(bucket.get("k").await.unwrap().unwrap().value, "w");
    let all = WriteOptions {
        level: Some(Level::All),
        timeout: Some(Duration::from_millis(500)),
        ..WriteOptions::default()
    };
    let error = bucket.put_with("k", "x", &all).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    cluster.relay(1).set(Passage::Open);
    let all = WriteOptions {
        timeout: Some(Duration::from_secs(1)),
        ..all
    };
    within(async { while bucket.put_with("k", "y", &all).await.is_err() {} }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_value_on_a_slow_link_is_sent_by_only_one_node() {
    const LENGTH: usize = 2 << 20;
    let (cluster, bucket) = relayed().await;
    let all = write_at(Level::All);
    bucket.put_with("k", vec![7; LENGTH], &all).await.unwrap();
    let relays = [0, 1, 2].map(|node| cluster.relay(node));
    for relay in relays {
        relay.change(|conditions| conditions.bytes_per_second = Some(4 << 20));
    }
    let sent = || relays.map(|relay| relay.counts().bytes_back);
    // A loaded machine can delay the first byte and cause a hedged read, but not every time.
    until("only one node sends the value", async || {
        let before = sent();
        let entry = bucket.get("k").await.unwrap().unwrap();
        assert_eq!(entry.value.len(), LENGTH);
        let sent = std::iter::zip(before, sent());
        let much = sent.filter(|(before, after)| after - before > 256 << 10);
        much.count() == 1
    })
    .await;
}
