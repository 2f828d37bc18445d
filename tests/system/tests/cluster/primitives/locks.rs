//! Locks under contention, cancellation and outages.

use super::{ONCE, TIMEOUT, WAIT};
use annulet::{Bucket, Client, ErrorKind, Outcome};
use annulet_tests::cluster::calls::until;
use annulet_tests::cluster::relay::Passage;
use annulet_tests::cluster::{Cluster, Options};
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// No lock expires or is renewed during a test.
const TTL: Duration = Duration::from_secs(3_600);

async fn connect(cluster: &Cluster, timeout: Duration) -> (Client, Bucket) {
    let client = cluster.client_with(|config| config.timeout = timeout).await;
    let bucket = client.bucket("strong");
    until("a write", async || bucket.put("warm", "").await.is_ok()).await;
    (client, bucket)
}

async fn with_relays() -> Cluster {
    Cluster::start_with(Options {
        relays: true,
        ..Options::servers(3)
    })
    .await
}

async fn until_free(bucket: &Bucket, name: &str) {
    until("the release", async || {
        bucket.exists(name).await == Ok(false)
    })
    .await;
}

#[tokio::test]
async fn waiters_of_one_client_take_a_lock_in_order_with_two_writes_each() {
    let cluster = Cluster::start(3).await;
    let (client, bucket) = connect(&cluster, TIMEOUT).await;
    let before = client.statistics();
    let turns = (0..200).map(|_| async {
        let lock = bucket.lock("job", TTL).await.unwrap();
        lock.release().await.unwrap();
        lock.token()
    });
    assert!(join_all(turns).await.is_sorted_by(|a, b| a < b));
    let after = client.statistics();
    assert_eq!(after.writes - before.writes, 400);
    assert!(after.reads < 400, "{after:?}");
}

#[tokio::test]
async fn a_local_holder_blocks_waiters_only_while_it_has_the_lock() {
    let cluster = Cluster::start(3).await;
    let (_client, bucket) = connect(&cluster, TIMEOUT).await;
    let first = bucket.lock("job", TTL).await.unwrap();
    let mut second = Box::pin(bucket.lock("job", TTL));
    assert!((&mut second).now_or_never().is_none());
    let third = bucket.lock_with("job", TTL, &ONCE).await;
    assert_eq!(third.unwrap_err().kind(), ErrorKind::Conflict);
    bucket.delete("job").await.unwrap();
    let second = second.await.unwrap();
    for _ in 0..2 {
        assert_eq!(
            first.release().await.unwrap_err().kind(),
            ErrorKind::Conflict
        );
    }
    second.release().await.unwrap();
}

#[tokio::test]
async fn a_call_that_is_cancelled_at_any_point_leaves_the_lock_free() {
    let cluster = Cluster::start(3).await;
    let (_client, bucket) = connect(&cluster, TIMEOUT).await;
    for after_ms in 0..20 {
        let turn = async { bucket.lock("job", TTL).await?.release().await };
        let _ = timeout(Duration::from_millis(after_ms), turn).await;
        let lock = bucket.lock("job", TTL).await.unwrap();
        assert!(lock.release().now_or_never().is_none());
        until_free(&bucket, "job").await;
    }
    let mut undelivered = Box::pin(bucket.lock("job", TTL));
    assert!((&mut undelivered).now_or_never().is_none());
    until("the grant", async || bucket.exists("job").await.unwrap()).await;
    drop(undelivered);
    until_free(&bucket, "job").await;
}

#[tokio::test]
async fn a_lock_whose_grant_was_never_confirmed_is_freed() {
    let cluster = with_relays().await;
    let (_client, bucket) = connect(&cluster, Duration::from_millis(500)).await;
    let delay = |delay| (0..3).for_each(|n| cluster.relay(n).change(|c| c.delay_back = delay));
    // This reserves a ballot, so the first message of the next write carries the claim.
    until("a delete", async || bucket.delete("job").await.is_ok()).await;
    delay(Duration::from_secs(2));
    let error = bucket.lock_with("job", TTL, &ONCE).await.unwrap_err();
    assert_eq!(error.outcome(), Some(Outcome::Unknown), "{error}");
    delay(Duration::ZERO);
    let next = bucket.lock_with("job", TTL, &WAIT).await.unwrap();
    assert!(next.is_held());
}

#[tokio::test]
async fn a_release_fails_during_an_outage_and_completes_after_it() {
    tokio::join!(check_outage(false), check_outage(true));
}

async fn check_outage(has_breaker: bool) {
    let cluster = with_relays().await;
    let (client, _) = connect(&cluster, Duration::from_millis(500)).await;
    let bucket = client.with_circuit_breaker(has_breaker).bucket("strong");
    let lock = bucket.lock_with("job", TTL, &WAIT).await.unwrap();
    (0..3).for_each(|node| cluster.relay(node).set(Passage::Refused));
    let mut errors = vec![
        lock.release().await.unwrap_err(),
        lock.release().await.unwrap_err(),
    ];
    let queued = join_all((0..200).map(|_| bucket.lock_with("other", TTL, &ONCE)));
    let queued = timeout(TIMEOUT, queued).await.unwrap();
    errors.extend(queued.into_iter().map(Result::unwrap_err));
    for error in errors {
        assert!(
            matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout),
            "{error}"
        );
    }
    (0..3).for_each(|node| cluster.relay(node).set(Passage::Open));
    until_free(&bucket, "job").await;
    until("the confirmation", async || lock.release().await.is_ok()).await;
}

#[tokio::test]
async fn closing_a_client_fails_its_waiters_and_frees_only_locks_without_a_holder() {
    let cluster = Cluster::start(3).await;
    let (client, bucket) = connect(&cluster, TIMEOUT).await;
    let (_other, observer) = connect(&cluster, TIMEOUT).await;
    let held = bucket.lock("held", TTL).await.unwrap();
    drop(bucket.lock("dropped", TTL).await.unwrap());
    let waiters = join_all((0..3).map(|_| bucket.lock("held", TTL)));
    for waiter in tokio::join!(waiters, client.close()).0 {
        assert_eq!(waiter.unwrap_err().kind(), ErrorKind::Closed);
    }
    until_free(&observer, "dropped").await;
    assert!(observer.exists("held").await.unwrap());
    held.release().await.unwrap();
    assert!(!observer.exists("held").await.unwrap());
}

#[tokio::test]
async fn a_looping_holder_lets_another_client_have_the_lock() {
    let cluster = Cluster::start(3).await;
    let (_first, looper) = connect(&cluster, TIMEOUT).await;
    let (_second, waiter) = connect(&cluster, TIMEOUT).await;
    let (counter, mut turns) = watch::channel(0);
    let looping = tokio::spawn(async move {
        loop {
            let lock = looper.lock("job", TTL).await.unwrap();
            counter.send_modify(|turns| *turns += 1);
            // The work lasts long enough for the waiter to reach its slowest polling.
            tokio::time::sleep(Duration::from_millis(200)).await;
            lock.release().await.unwrap();
        }
    });
    let mut overtaken = 0;
    for _ in 0..8 {
        turns.changed().await.unwrap();
        let before = *turns.borrow();
        let lock = waiter.lock("job", TTL).await.unwrap();
        overtaken += *turns.borrow_and_update() - before;
        lock.release().await.unwrap();
    }
    looping.abort();
    assert!(overtaken <= 8, "overtaken {overtaken} times in 8 waits");
}

#[tokio::test]
async fn close_waits_for_a_background_release() {
    let cluster = Cluster::start(3).await;
    let (client, bucket) = connect(&cluster, TIMEOUT).await;
    let lock = bucket.lock("job", TTL).await.unwrap();
    // This drains the connections, so that only the release can delay the second call.
    client.close().await;
    drop(lock);
    assert!(client.close().now_or_never().is_none());
}

/// The simulator runs this with a lease so short that a renewal must not wait for the silent node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_contended_lock_survives_each_silent_node() {
    const LEASE: Duration = Duration::from_secs(9);
    let cluster = Cluster::start(3).await;
    let (_client, holder) = connect(&cluster, TIMEOUT).await;
    let rivals = join_all((0..3).map(|_| connect(&cluster, TIMEOUT))).await;
    for node in 0..3 {
        let name = &format!("job {node}");
        let lock = holder.lock_with(name, LEASE, &WAIT).await.unwrap();
        let attempt = async |rival: &Bucket| {
            let taken = rival.lock_with(name, LEASE, &ONCE).await;
            assert!(taken.is_err(), "node {node} is silent");
        };
        join_all(rivals.iter().map(|(_, rival)| attempt(rival))).await;
        cluster.signal(node, "STOP");
        let attempts = join_all(rivals.iter().map(async |(_, rival)| {
            let mut pace = tokio::time::interval(Duration::from_millis(40));
            loop {
                pace.tick().await;
                attempt(rival).await;
            }
        }));
        let version = async || holder.get(name).await.unwrap().unwrap().version;
        let renewal = async {
            let before = version().await;
            until("a renewal", async || version().await != before).await;
        };
        tokio::select! {
            _ = attempts => {}
            () = renewal => {}
        }
        assert!(lock.is_held(), "node {node} is silent");
        lock.release().await.unwrap();
        cluster.signal(node, "CONT");
    }
}

#[tokio::test]
async fn repeated_attempts_on_a_held_lock_read_instead_of_writing() {
    let cluster = Cluster::start(3).await;
    let (_first, holder) = connect(&cluster, TIMEOUT).await;
    let (client, rival) = connect(&cluster, TIMEOUT).await;
    let lock = holder.lock("job", TTL).await.unwrap();
    let before = client.statistics().writes;
    for _ in 0..50 {
        let busy = rival.lock_with("job", TTL, &ONCE).await.unwrap_err();
        assert_eq!(busy.kind(), ErrorKind::Conflict);
    }
    // A stall of two seconds between two attempts costs another write.
    let writes = client.statistics().writes - before;
    assert!((1..10).contains(&writes), "{writes} writes");
    lock.release().await.unwrap();
    assert!(rival.lock_with("job", TTL, &ONCE).await.unwrap().is_held());
}
