//! Tests of a node's channel.

use super::*;
use crate::testing::{Silent, listen};
use annulet_coordinator::policy::retry::RECONNECT_MS_MAX;
use annulet_coordinator::testing::{WRITTEN, refusal};
use annulet_protocol::message::{Load, RefusalKind};

#[test]
fn requests_in_flight_follow_the_distance_of_a_node() {
    let limits = [0, 1, 70, 1_000].map(|ms| requests_max(Class::Write, ms * 1_000, 0));
    assert_eq!(limits, [2, 2, 17, FAR_REQUESTS_MAX]);
}

#[test]
fn reply_with_only_refusals_does_not_count_as_work() {
    let full = || refusal(RefusalKind::Full);
    assert!(!has_worked(&[full()]));
    assert!(has_worked(&[WRITTEN, full()]));
}

#[test]
fn read_batches_grow_only_after_a_fast_response() {
    let channel = |class| NodeChannel::new(Link::new(NodeId(9), "server:1", true), class);
    let reads = channel(Class::Read);
    let writes = channel(Class::Write);
    assert_eq!(reads.batch_max(), BATCH_MAX);
    let after = |channel: &NodeChannel, (done, round_trip_us)| {
        channel.record_pace(done, round_trip_us);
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
async fn reply_from_the_wrong_node_leaves_the_connection_idle() {
    let silent = Silent::new().await;
    let shared = silent.client.shared();
    let channel = NodeChannel::new(Link::new(NodeId(9), "server:1", true), Class::Write);
    channel.link.pretend_open(u64::MAX);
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
        channel.link.used_ms() < u64::MAX
    };
    assert!(!is_used_after(NodeId(8)));
    assert!(is_used_after(NodeId(9)));
}

#[tokio::test]
async fn certificate_rejection_starts_a_backoff() {
    let silent = Silent::new().await;
    let channel = NodeChannel::new(Link::new(NodeId(9), "server:1", true), Class::Write);
    let refused = Error::new(ErrorKind::Unauthorized, "the certificate has ended");
    let refused = SendFailure::Rejected(refused, None);
    channel.fail(silent.client.shared(), Vec::new(), 0, 0, &refused);
    let (until_ms, why) = channel.link.backoff().await;
    assert!(until_ms >= RECONNECT_MS_MAX / 2);
    assert_eq!(why, Some(refused));
}

#[tokio::test]
async fn connection_attempt_outlives_a_request_timeout() {
    let silent = Silent::new().await;
    let (server, address) = listen().await;
    let channel = Arc::new(NodeChannel::new(
        Link::new(NodeId(9), &address, true),
        Class::Write,
    ));
    let shared = silent.client.shared();
    let short = Duration::from_millis(50);
    for _ in 0..3 {
        let sent = channel.exchange_or_give_up(shared, &[], Body::default(), short);
        assert!(matches!(sent.await, Some(Err(_))));
    }
    server
        .accept()
        .await
        .expect("the first request did not connect");
    let another = tokio::time::timeout(short, server.accept()).await;
    assert!(
        another.is_err(),
        "a later request opened a second connection"
    );
}

#[test]
fn large_values_in_flight_are_limited_by_their_size_within_a_region() {
    let limits = [100_000, 256 << 10, 16 << 20].map(|bytes| requests_max(Class::Large, 0, bytes));
    assert_eq!(limits, [64, 32, 8]);
    assert_eq!(requests_max(Class::Large, 70_000, 100_000), 8);
}
