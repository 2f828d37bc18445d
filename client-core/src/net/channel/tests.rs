//! Tests of a node's channel.

use super::*;
use crate::testing::{Silent, listen};
use annulet_coordinator::testing::{WRITTEN, refusal};
use annulet_protocol::message::{Load, RefusalKind};

#[test]
fn a_server_that_only_refuses_is_not_taken_for_quick() {
    let full = || refusal(RefusalKind::Full);
    assert!(!has_worked(0, &[full()]) && !has_worked(1, &[WRITTEN, full()]));
    assert!(has_worked(1, &[WRITTEN, full(), WRITTEN]));
}

#[test]
fn only_a_server_that_has_just_answered_quickly_is_sent_more_reads_at_once() {
    let channel = |class| NodeChannel::new(NodeId(9), "server:1".into(), class);
    let (reads, writes) = (channel(Class::Read), channel(Class::Write));
    assert_eq!(reads.batch_max(), BATCH_MAX);
    let after = |channel: &NodeChannel, (done, round_trip_us)| {
        channel.note_pace(done, round_trip_us);
        channel.batch_max()
    };
    let quick = (100, 8_000);
    // One read from a slow disk in the same time, and a hundred that are refused at once.
    for other in [(1, 8_000), (0, 50)] {
        assert_eq!(after(&reads, quick), QUICK_BATCH_MAX);
        assert_eq!(after(&reads, other), BATCH_MAX);
    }
    assert_eq!(after(&writes, quick), BATCH_MAX);
    let long = REPLY_BYTES_AIM / 10;
    reads.reply_bytes.store(long, Ordering::Relaxed);
    assert_eq!(after(&reads, quick), 10);
}

#[tokio::test]
async fn a_connection_that_another_server_answers_over_counts_as_idle() {
    let silent = Silent::new().await;
    let shared = silent.client.shared();
    let channel = NodeChannel::new(NodeId(9), "server:1".into(), Class::Write);
    channel.used_ms.store(u64::MAX, Ordering::Relaxed);
    let is_used_after = |node| {
        let reply = Reply {
            cluster: shared.cluster(),
            node,
            epoch: 1,
            time_ms: 0,
            load: Load::default(),
            results: Vec::new(),
            read_only: Vec::new(),
        };
        let checked = channel.check(shared, codec::encode(&reply).into(), &[]);
        assert_eq!(checked.is_ok(), node == channel.node);
        channel.used_ms() < u64::MAX
    };
    assert!(!is_used_after(NodeId(8)));
    assert!(is_used_after(NodeId(9)));
}

#[tokio::test]
async fn what_was_busy_when_its_client_was_closed_is_closed_later() {
    let silent = Silent::new().await;
    let shared = silent.client.shared();
    let channel = shared.pool.channel(shared, NodeId(1), Class::Read);
    let channel = channel.expect("a member");
    channel.open.store(true, Ordering::Relaxed);
    channel.note_used(shared);
    shared.pool.sweep(shared);
    assert!(channel.is_open(), "it may be used again");
    shared.close("");
    channel.lock().workers = 1;
    shared.pool.sweep(shared);
    assert!(channel.is_open(), "it is busy");
    channel.lock().workers = 0;
    shared.pool.sweep(shared);
    assert!(!channel.is_open());
}

#[tokio::test]
async fn the_idle_connection_makes_room_that_was_used_least_recently() {
    let silent = Silent::capped(4).await;
    let shared = silent.client.shared();
    let mut channels = Vec::new();
    for id in 1..=4 {
        let channel = shared.pool.channel(shared, NodeId(id), Class::Read);
        let channel = channel.expect("a member");
        let slot = shared.pool.slot(shared).await;
        channel.connection.lock().await.slot = Some(slot);
        channel.open.store(true, Ordering::Relaxed);
        channel.used_ms.store(id, Ordering::Relaxed);
        channels.push(channel);
    }
    channels[0].lock().workers = 1;
    let _another = shared.pool.slot(shared).await;
    let open: Vec<_> = channels.iter().map(|channel| channel.is_open()).collect();
    assert_eq!(open, [true, false, true, true], "the first one is busy");
}

#[tokio::test]
async fn more_connections_than_configured_are_opened_one_by_one_while_all_are_busy() {
    let silent = Silent::capped(8).await;
    let shared = silent.client.shared();
    let (server, address) = listen().await;
    let begun_ms = shared.clock.mono_ms();
    for id in 1..=64 {
        let channel = Arc::new(NodeChannel::new(NodeId(id), address.clone(), Class::Write));
        let shared = Arc::clone(shared);
        tokio::spawn(async move { channel.connect(&shared).await });
    }
    // The server never responds, so each connection stays busy while its socket is open.
    let mut sockets = Vec::new();
    while sockets.len() < 16 {
        sockets.push(server.accept().await.expect("a connection"));
    }
    let took_ms = shared.clock.mono_ms() - begun_ms;
    assert!(took_ms >= 8 * 20, "eight too many within {took_ms} ms");
}

#[tokio::test]
async fn who_refuses_the_certificate_is_left_alone_for_a_time() {
    let silent = Silent::new().await;
    let channel = NodeChannel::new(NodeId(9), "server:1".into(), Class::Write);
    let refused = Error::new(ErrorKind::Unauthorized, "the certificate has ended");
    let refused = SendFailure::Rejected(refused, None);
    channel.fail(silent.client.shared(), Vec::new(), (0, 0), &refused);
    let link = channel.connection.lock().await;
    assert!(link.away_until_ms >= AWAY_MS_MAX / 2);
    assert_eq!(link.why, Some(refused));
}

#[tokio::test]
async fn opening_goes_on_when_the_time_of_a_request_is_over() {
    let silent = Silent::new().await;
    let (server, address) = listen().await;
    let channel = Arc::new(NodeChannel::new(NodeId(9), address, Class::Write));
    let (shared, short) = (silent.client.shared(), Duration::from_millis(50));
    for _ in 0..3 {
        let sent = channel.exchange_or_give_up(shared, &[], Body::default(), short);
        assert!(matches!(sent.await, Some(Err(_))));
    }
    server.accept().await.expect("the first request began it");
    let another = tokio::time::timeout(short, server.accept()).await;
    assert!(another.is_err(), "the others wait for the same one");
}
