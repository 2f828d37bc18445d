//! Counters, locks, watches and bulk deletes on real node processes.

mod locks;
pub(crate) mod watch;

use annulet::{
    BucketOptions, Client, ErrorKind, IncrementOptions, LockOptions, Mode, Outcome, ScanOptions,
};
use annulet_tests::cluster::Cluster;
use annulet_tests::cluster::calls::until;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(60);
const WAIT: LockOptions = LockOptions {
    timeout: Some(TIMEOUT),
};
const ONCE: LockOptions = LockOptions {
    timeout: Some(Duration::ZERO),
};

/// Increments one key `times` times. Returns the counts, and the number of unknown outcomes.
async fn count(client: Client, times: usize) -> (Vec<i64>, usize) {
    let options = IncrementOptions {
        timeout: Some(TIMEOUT),
        ..IncrementOptions::default()
    };
    let mut counts = Vec::new();
    let mut unknown = 0;
    for _ in 0..times {
        match client
            .bucket("strong")
            .increment_with("n", 1, &options)
            .await
        {
            Ok(count) => counts.push(count),
            Err(error) if error.outcome() == Some(Outcome::Unknown) => unknown += 1,
            Err(error) => panic!("{error}"),
        }
    }
    (counts, unknown)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_count_is_returned_twice_or_lost_while_a_node_is_killed() {
    let mut cluster = Cluster::start(3).await;
    let mut tasks = JoinSet::new();
    for _ in 0..5 {
        let client = cluster.client().await;
        for _ in 0..4 {
            tasks.spawn(count(client.clone(), 50));
        }
    }
    let bucket = cluster.client().await.bucket("strong");
    until("a first count", async || {
        bucket.exists("n").await == Ok(true)
    })
    .await;
    cluster.kill(0);
    cluster.restart(0).await;
    let results = tasks.join_all().await;
    let unknown: usize = results.iter().map(|(_, unknown)| unknown).sum();
    assert!(results.iter().all(|(counts, _)| counts.is_sorted()));
    let counts = results.into_iter().flat_map(|(counts, _)| counts);
    let counts: BTreeSet<_> = counts.collect();
    assert_eq!(counts.len() + unknown, 1_000, "every count is distinct");
    let total = bucket.increment("n", 0).await.unwrap() as usize;
    assert!((counts.len()..=1_000).contains(&total), "{total}");
    assert!(counts.last().is_some_and(|last| *last as usize <= total));
}

#[tokio::test]
async fn queued_increments_share_rounds() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let mut tasks = JoinSet::new();
    for _ in 0..1_000 {
        tasks.spawn(count(client.clone(), 1));
    }
    let counts = tasks.join_all().await.into_iter();
    let counts: BTreeSet<_> = counts.flat_map(|(counts, _)| counts).collect();
    assert_eq!(counts, (1..=1_000).collect());
    let statistics = client.statistics();
    assert_eq!((statistics.writes, statistics.reads), (1_000, 0));
    assert!(statistics.messages < 100, "{statistics:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_has_one_holder_at_a_time_and_rising_tokens() {
    let cluster = Cluster::start(3).await;
    let inside = Arc::new(AtomicU64::new(0));
    let newest = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..4 {
        let client = cluster.client_with(|config| config.timeout = TIMEOUT);
        let bucket = client.await.bucket("strong");
        let inside = Arc::clone(&inside);
        let newest = Arc::clone(&newest);
        tasks.spawn(async move {
            for _ in 0..10 {
                let lock = bucket.lock("job", TIMEOUT).await.unwrap();
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                assert!(newest.swap(lock.token(), Ordering::SeqCst) < lock.token());
                bucket.put("work", "done").await.unwrap();
                inside.fetch_sub(1, Ordering::SeqCst);
                lock.release().await.unwrap();
            }
        });
    }
    tasks.join_all().await;
}

#[tokio::test]
async fn a_lock_is_renewed_until_its_holder_is_gone() {
    let cluster = Cluster::start(3).await;
    let holder = cluster.client().await;
    let other = cluster.client().await;
    let bucket = other.bucket("strong");
    // A stall of the machine can outlast a short lease, so a lost lock is taken for longer.
    let mut ttls_ms = [1_500, 6_000, 15_000].into_iter();
    let (lock, attempt) = loop {
        let ttl_ms = ttls_ms.next().expect("every lock was lost");
        let ttl = Duration::from_millis(ttl_ms);
        let locks = holder.bucket("strong");
        let lock = locks.lock_with("job", ttl, &WAIT).await.unwrap();
        let expiry = async || bucket.get("job").await.unwrap()?.expires_at_ms;
        let past_the_ttl = expiry().await.map(|at_ms| at_ms + ttl_ms);
        until("renewals", async || {
            !lock.is_held() || expiry().await > past_the_ttl
        })
        .await;
        let attempt = bucket.lock_with("job", ttl, &ONCE).await;
        if lock.is_held() {
            break (lock, attempt);
        }
    };
    let busy = attempt.unwrap_err();
    assert_eq!(busy.kind(), ErrorKind::Conflict);

    holder.close().await;
    let next = bucket.lock_with("job", TIMEOUT, &WAIT).await.unwrap();
    assert!(!lock.is_held() && next.token() > lock.token());
    drop(next);
    until("the release", async || !bucket.exists("job").await.unwrap()).await;
}

#[tokio::test]
async fn one_of_many_concurrent_removers_gets_the_value() {
    let cluster = Cluster::start(3).await;
    let bucket = cluster.client().await.bucket("strong");
    bucket.put("token", "once").await.unwrap();
    let mut tasks = JoinSet::new();
    for _ in 0..6 {
        let client = cluster.client_with(|config| config.timeout = TIMEOUT);
        let bucket = client.await.bucket("strong");
        tasks.spawn(async move { bucket.remove("token").await.unwrap() });
    }
    let removed = tasks.join_all().await;
    assert_eq!(removed.iter().filter(|removed| **removed).count(), 1);
}

#[tokio::test]
async fn a_client_role_deletes_by_prefix_in_every_mode_and_in_a_session() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client_with(|config| config.timeout = TIMEOUT).await;
    let admin = cluster.admin().await;
    let siblings = BucketOptions::new(Mode::Siblings);
    admin.create_bucket("siblings", &siblings).await.unwrap();
    for name in ["default", "siblings", "strong"] {
        let bucket = client.session().bucket(name);
        let keys = (0..600).map(|n| (format!("{}:{n}", ["a", "b"][n % 2]).into(), "v".into()));
        assert!(bucket.multi_put(keys).await.iter().all(Result::is_ok));
        assert_eq!(bucket.delete_prefix("a:").await, Ok(300), "{name}");
        let options = ScanOptions {
            prefix: "a".into(),
            ..ScanOptions::default()
        };
        assert_eq!(bucket.scan(options).unwrap().next_page().await, Ok(None));
        assert_eq!(client.bucket(name).clear().await, Ok(300), "{name}");
    }
}
