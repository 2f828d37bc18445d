//! Session guarantees on real node processes: read-your-writes and monotonic reads.

use annulet::core::session::KEYS_MAX;
use annulet::{
    Bucket, Client, Entry, ErrorKind, Level, ReadOptions, ScanOptions, Session, WriteOptions,
};
use annulet_protocol::session::SESSION_KEYS_MAX;
use annulet_tests::cluster::calls::{read_at, until, write_at};
use annulet_tests::cluster::relay::Passage;
use annulet_tests::cluster::{Cluster, Options, wire};
use bytes::Bytes;
use std::ops::Range;
use std::time::Duration;
use tokio::time::timeout;

const KEYS: usize = 20;

/// One bucket for each mode that supports consistency levels.
const NAMES: [&str; 2] = ["default", "carts"];

const CARTS: &str = r#"
[[bucket]]
number = 7
name = "carts"
mode = "siblings"
"#;

async fn start() -> Cluster {
    let options = Options {
        relays: true,
        // Anti-entropy must not update the replicas that the tests keep stale.
        limits: "repair_ms = 600000".into(),
        ..Options::servers(3)
    };
    let mut cluster = Cluster::prepared(options);
    cluster.write_cluster_file(1, CARTS);
    cluster.start_all().await;
    for node in 0..3 {
        until("the comparison at startup", async || {
            wire::metric_of(&cluster, node, "annulet_repair_bytes_total").await > 0.0
        })
        .await;
    }
    cluster
}

/// Makes these nodes unreachable, or reachable again.
fn set(cluster: &Cluster, nodes: [usize; 2], passage: Passage) {
    for node in nodes {
        cluster.relay(node).set(passage);
    }
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("key {number}"))
}

/// Writes every key at level `one`, with a timeout of one second per attempt.
async fn put_all(bucket: &Bucket, value: &'static str) {
    let options = WriteOptions {
        level: Some(Level::One),
        timeout: Some(Duration::from_secs(1)),
        ..WriteOptions::default()
    };
    for key in keys() {
        until("one replica accepts the write", async || {
            bucket.put_with(&key, value, &options).await.is_ok()
        })
        .await;
    }
}

/// Whether the value is among the entry's siblings.
fn has_value(entry: Option<&Entry>, value: &str) -> bool {
    entry.is_some_and(|entry| entry.siblings.iter().any(|one| one == value))
}

/// Counts the keys that return this value at this level.
async fn showing(bucket: &Bucket, value: &str, level: Level) -> usize {
    let mut showing = 0;
    for key in keys() {
        let entry = bucket.get_with(&key, &read_at(level)).await.unwrap();
        showing += usize::from(has_value(entry.as_ref(), value));
    }
    showing
}

/// Like [`showing`], but with one batched read.
async fn count_in_batch(bucket: &Bucket, value: &str, level: Level) -> usize {
    let keys = keys().map(Bytes::from);
    let options = read_at(level);
    let entries = bucket.multi_get_with(keys, &options).await;
    let entries = entries.into_iter().map(Result::unwrap);
    entries
        .filter(|entry| has_value(entry.as_ref(), value))
        .count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_reads_its_writes_at_one_in_a_new_client_and_after_failover() {
    let mut cluster = start().await;
    for name in NAMES {
        check_another_process(&cluster, name).await;
        check_failover(&mut cluster, name).await;
    }
}

async fn check_another_process(cluster: &Cluster, name: &str) {
    let client = cluster.client().await;
    let first = client.session();
    let bucket = first.bucket(name);
    // Only one replica accepts the writes.
    set(cluster, [1, 2], Passage::Refused);
    put_all(&bucket, "mine").await;
    let token = first.to_bytes().await.unwrap();
    assert!(token.len() <= 64 << 10);
    client.close().await;
    set(cluster, [1, 2], Passage::Open);

    // The writer is gone and two replicas are stale. The result must not depend on which
    // replica is asked first.
    let other = cluster.client().await;
    let again = other.session_from(&token).unwrap();
    let seen = showing(&again.bucket(name), "mine", Level::One).await;
    assert_eq!(seen, KEYS, "{name}");
}

/// Checks that no older value is returned while the only up-to-date replica is down.
async fn check_failover(cluster: &mut Cluster, name: &str) {
    let client = cluster.client().await;
    let session = client.session();
    let bucket = session.bucket(name);
    set(cluster, [1, 2], Passage::Refused);
    put_all(&bucket, "newer").await;
    set(cluster, [1, 2], Passage::Open);
    let token = session.to_bytes().await.unwrap();
    cluster.kill(0);
    let other = cluster.client().await;
    let again = other.session_from(&token).unwrap();
    let bucket = again.bucket(name);
    let mut unavailable = 0;
    for key in keys() {
        match bucket.get_with(&key, &read_at(Level::One)).await {
            // Some keys were replicated before node 0 was killed.
            Ok(entry) => assert!(has_value(entry.as_ref(), "newer"), "{name}: {entry:?}"),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
                unavailable += 1;
            }
        }
    }
    cluster.restart(0).await;
    until("every key returns the newer value", async || {
        let mut seen = 0;
        for key in keys() {
            let entry = bucket.get_with(&key, &read_at(Level::One)).await;
            seen += usize::from(entry.is_ok_and(|entry| has_value(entry.as_ref(), "newer")));
        }
        seen == KEYS
    })
    .await;
    let widened = other.statistics().widened;
    assert!(widened >= unavailable, "{widened} of {unavailable}");
}

/// Connects a client that prefers this node.
async fn client_near(cluster: &Cluster, node: usize) -> Client {
    let mut profile = cluster.profile();
    profile.zone = Some(format!("z{node}"));
    Client::connect(profile).await.unwrap()
}

/// The only replica that has the writes of [`write_to_one_replica`].
const ALONE: usize = 2;

/// Writes `mine` to every key on a single replica, then resumes the session in a new client
/// that prefers another replica.
///
/// The up-to-date replica, [`ALONE`], is left paused so that it cannot replicate the writes.
/// The caller must resume it.
async fn write_to_one_replica(cluster: &Cluster, name: &'static str) -> (Client, Session) {
    set(cluster, [0, 1], Passage::Refused);
    let profile = cluster.profile();
    // Dropping the runtime simulates the writer's exit, which stops its background tasks.
    let writer = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let client = Client::connect(profile).await.unwrap();
            let session = client.session();
            put_all(&session.bucket(name), "mine").await;
            session.to_bytes().await.unwrap()
        })
    });
    let token = writer.await.unwrap();
    cluster.signal(ALONE, "STOP");
    set(cluster, [0, 1], Passage::Open);
    let other = client_near(cluster, 0).await;
    let session = other.session_from(&token).unwrap();
    (other, session)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_read_finds_the_only_replica_that_has_its_write() {
    let cluster = start().await;
    for name in NAMES {
        // The session first asks stale replicas, which report that they are behind.
        let (client, session) = write_to_one_replica(&cluster, name).await;
        let bucket = session.bucket(name);
        let each = showing(&bucket, "mine", Level::One);
        let together = count_in_batch(&bucket, "mine", Level::One);
        let (each, together, ()) = tokio::join!(each, together, async {
            // The reachable replicas are stale. The session has asked them once this read returns.
            let known = showing(&client.bucket(name), "mine", Level::One).await;
            cluster.signal(ALONE, "CONT");
            assert_eq!(known, 0, "{name}");
        });
        assert_eq!((each, together), (KEYS, KEYS), "{name}");
        let widened = client.statistics().widened;
        assert!(widened > 0, "{name}: no read was widened");
    }
}

/// Counts the scanned entries that have this value.
async fn scanned(bucket: &Bucket, value: &str) -> usize {
    let mut scan = bucket.scan(ScanOptions::default()).unwrap();
    let mut showing = 0;
    while let Some(page) = scan.next_page().await.unwrap() {
        for entry in page.entries {
            showing += usize::from(entry.siblings.iter().any(|one| one == value));
        }
    }
    showing
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_scan_returns_writes_that_only_one_replica_has() {
    let cluster = start().await;
    for name in NAMES {
        let (client, session) = write_to_one_replica(&cluster, name).await;
        // The other replicas lack the keys, and the session does not know their names.
        let bucket = session.bucket(name);
        let (seen, ()) = tokio::join!(scanned(&bucket, "mine"), async {
            until("the scan asks another replica", async || {
                client.statistics().widened > 0
            })
            .await;
            cluster.signal(ALONE, "CONT");
        });
        assert_eq!(seen, KEYS, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_deletes_its_write_even_if_a_quorum_lacks_it() {
    let cluster = start().await;
    let (client, session) = write_to_one_replica(&cluster, "carts").await;
    cluster.signal(ALONE, "CONT");
    let bucket = session.bucket("carts");
    for key in keys() {
        bucket.delete(&key).await.unwrap();
    }
    let left = showing(&client.bucket("carts"), "mine", Level::All).await;
    assert_eq!(left, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_read_in_a_session_is_never_older_than_its_write() {
    let cluster = start().await;
    let client = cluster.client().await;
    let session = client.session();
    let bucket = session.bucket("strong");
    let stale = ReadOptions {
        stale: true,
        ..ReadOptions::default()
    };
    for key in keys() {
        bucket.put(&key, "old").await.unwrap();
    }
    // A majority accepts the new values, and the third replica misses them.
    cluster.relay(2).set(Passage::Refused);
    let time = Duration::from_secs(2);
    let briefly = WriteOptions {
        timeout: Some(time),
        ..WriteOptions::default()
    };
    for key in keys() {
        bucket.put_with(&key, "new", &briefly).await.unwrap();
    }
    let token = session.to_bytes().await.unwrap();
    client.close().await;
    // Until they time out, the writes keep retrying the third replica in the background.
    tokio::time::sleep(time).await;
    cluster.relay(2).set(Passage::Open);
    let other = client_near(&cluster, 2).await;
    let session = other.session_from(&token).unwrap();
    let bucket = session.bucket("strong");
    // With only the stale replica reachable, a read returns old values only outside the session.
    set(&cluster, [0, 1], Passage::Refused);
    let soon = ReadOptions {
        timeout: Some(Duration::from_millis(500)),
        ..stale
    };
    let mut older = 0;
    for key in keys().take(5) {
        let entry = other.bucket("strong").get_with(&key, &stale).await;
        older += usize::from(has_value(entry.unwrap().as_ref(), "old"));
        match bucket.get_with(&key, &soon).await {
            Ok(entry) => assert!(has_value(entry.as_ref(), "new"), "{key}: {entry:?}"),
            // The error kind depends on when the other replicas were detected as down.
            Err(error) => assert!(
                matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout),
                "{error}"
            ),
        }
    }
    assert!(older > 0, "the third replica is not stale");
    let widened = other.statistics().widened;
    assert!(widened > 0, "no read was widened");
    set(&cluster, [0, 1], Passage::Open);
    for key in keys() {
        let entry = bucket.get_with(&key, &stale).await.unwrap();
        assert!(has_value(entry.as_ref(), "new"), "{key}: {entry:?}");
    }
}

/// Writes this range of keys in batches at level `one`.
async fn fill(bucket: &Bucket, numbers: Range<usize>) {
    let options = WriteOptions {
        timeout: Some(Duration::from_secs(1)),
        ..write_at(Level::One)
    };
    let entry = |number: usize| (Bytes::from(format!("many {number}")), Bytes::from("mine"));
    let mut left: Vec<_> = numbers.map(entry).collect();
    until("one replica accepts all writes", async || {
        let written = bucket.multi_put_with(left.clone(), &options).await;
        let mut written = written.into_iter();
        left.retain(|_| written.next().is_some_and(|written| written.is_err()));
        left.is_empty()
    })
    .await;
}

/// Reads keys that the session wrote and writes new ones, all at level `one`.
async fn read_and_write_at_one(bucket: &Bucket) {
    for number in 0..KEYS {
        until("the session reads its write", async || {
            let key = format!("many {number}");
            let entry = bucket.get_with(&key, &read_at(Level::One)).await;
            entry.is_ok_and(|entry| has_value(entry.as_ref(), "mine"))
        })
        .await;
        until("one replica accepts the write", async || {
            let key = format!("another {number}");
            let put = bucket.put_with(&key, "mine", &write_at(Level::One)).await;
            put.is_ok()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_session_works_without_a_majority_and_drops_keys_once_it_returns() {
    /// Keys beyond the limit at which the session tries to drop some.
    const TOO_MANY: usize = 1_500;
    const MORE: usize = KEYS_MAX - SESSION_KEYS_MAX - TOO_MANY / 2;
    let cluster = start().await;
    let client = cluster.client().await;
    let session = client.session();
    let bucket = session.bucket("default");
    set(&cluster, [1, 2], Passage::Refused);
    fill(&bucket, 0..SESSION_KEYS_MAX + TOO_MANY).await;
    timeout(Duration::from_secs(10), read_and_write_at_one(&bucket))
        .await
        .expect("the session waited for a majority");

    // These keys fit only if the session drops older ones now.
    set(&cluster, [1, 2], Passage::Open);
    fill(&bucket, KEYS_MAX..KEYS_MAX + MORE).await;
}
