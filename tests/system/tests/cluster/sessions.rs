//! Sessions over real server processes: what somebody has written or seen does not go away.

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

/// Buckets that are read at any level, of every mode that has levels.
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

/// Lets nobody reach these servers, or everybody again.
fn set(cluster: &Cluster, nodes: [usize; 2], passage: Passage) {
    for node in nodes {
        cluster.relay(node).set(passage);
    }
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("key {number}"))
}

/// Puts a value under every key at level `one`; no retry goes on for longer than a second.
async fn put_all(bucket: &Bucket, value: &'static str) {
    let options = WriteOptions {
        level: Some(Level::One),
        timeout: Some(Duration::from_secs(1)),
        ..WriteOptions::default()
    };
    for key in keys() {
        until("one owner takes it", async || {
            bucket.put_with(&key, value, &options).await.is_ok()
        })
        .await;
    }
}

/// Whether this value is there, be it beside others.
fn shows(entry: Option<&Entry>, value: &str) -> bool {
    entry.is_some_and(|entry| entry.siblings.iter().any(|one| one == value))
}

/// How many keys show this value at this level.
async fn showing(bucket: &Bucket, value: &str, level: Level) -> usize {
    let mut showing = 0;
    for key in keys() {
        let entry = bucket.get_with(&key, &read_at(level)).await.unwrap();
        showing += usize::from(shows(entry.as_ref(), value));
    }
    showing
}

/// The same, read by one call.
async fn showing_together(bucket: &Bucket, value: &str, level: Level) -> usize {
    let (keys, options) = (keys().map(Bytes::from), read_at(level));
    let entries = bucket.multi_get_with(keys, &options).await;
    let entries = entries.into_iter().map(Result::unwrap);
    entries.filter(|entry| shows(entry.as_ref(), value)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_session_wrote_is_seen_at_one_after_failover_and_in_another_process() {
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
    // One owner alone takes the values.
    set(cluster, [1, 2], Passage::Refused);
    put_all(&bucket, "mine").await;
    let token = first.to_bytes().await.unwrap();
    assert!(token.len() <= 64 << 10);
    client.close().await;
    set(cluster, [1, 2], Passage::Open);

    // The writer's process is gone, and the other owners know nothing, whoever is asked first.
    let other = cluster.client().await;
    let again = other.session_from(&token).unwrap();
    let seen = showing(&again.bucket(name), "mine", Level::One).await;
    assert_eq!(seen, KEYS, "{name}");
}

/// While the only owner that has what was written is away, nothing older is shown instead.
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
            // Some were brought to the others before their first owner was killed.
            Ok(entry) => assert!(shows(entry.as_ref(), "newer"), "{name}: {entry:?}"),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
                unavailable += 1;
            }
        }
    }
    cluster.restart(0).await;
    until("all are seen again", async || {
        let mut seen = 0;
        for key in keys() {
            let entry = bucket.get_with(&key, &read_at(Level::One)).await;
            seen += usize::from(entry.is_ok_and(|entry| shows(entry.as_ref(), "newer")));
        }
        seen == KEYS
    })
    .await;
    let widened = other.statistics().widened;
    assert!(widened >= unavailable, "{widened} of {unavailable}");
}

/// A client that asks this server first.
async fn client_near(cluster: &Cluster, node: usize) -> Client {
    let mut profile = cluster.profile();
    profile.zone = Some(format!("z{node}"));
    Client::connect(profile).await.unwrap()
}

/// The owner that alone has what [`known_to_one`] put.
const ALONE: usize = 2;

/// A session that goes on in a client that has only just come, after it has put `mine` under every
/// key, where one owner alone has taken it. The client asks another one first.
///
/// That owner is stopped when this returns, or it would bring what it has to the others: let it go
/// on with [`ALONE`].
async fn known_to_one(cluster: &Cluster, name: &'static str) -> (Client, Session) {
    set(cluster, [0, 1], Passage::Refused);
    let profile = cluster.profile();
    // The writer's process ends with its runtime: nothing goes on in the background.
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
async fn a_session_reads_the_owner_that_has_what_it_wrote() {
    let cluster = start().await;
    for name in NAMES {
        // It asks owners that know nothing of it, and is told so.
        let (client, session) = known_to_one(&cluster, name).await;
        let bucket = session.bucket(name);
        let each = showing(&bucket, "mine", Level::One);
        let together = showing_together(&bucket, "mine", Level::One);
        let (each, together, ()) = tokio::join!(each, together, async {
            // Whoever can be asked first knows nothing, and has been asked for the session by then.
            let known = showing(&client.bucket(name), "mine", Level::One).await;
            cluster.signal(ALONE, "CONT");
            assert_eq!(known, 0, "{name}");
        });
        assert_eq!((each, together), (KEYS, KEYS), "{name}");
        let widened = client.statistics().widened;
        assert!(widened > 0, "{name}: no owner had to be asked");
    }
}

/// How many entries a scan shows that have this value.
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
async fn a_scan_in_a_session_shows_what_one_owner_alone_has() {
    let cluster = start().await;
    for name in NAMES {
        let (client, session) = known_to_one(&cluster, name).await;
        // The others know nothing of the keys, and neither does the session know their names.
        let bucket = session.bucket(name);
        let (seen, ()) = tokio::join!(scanned(&bucket, "mine"), async {
            until("another owner is asked", async || {
                client.statistics().widened > 0
            })
            .await;
            cluster.signal(ALONE, "CONT");
        });
        assert_eq!(seen, KEYS, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_deletes_what_it_wrote_though_a_quorum_may_lack_it() {
    let cluster = start().await;
    let (client, session) = known_to_one(&cluster, "carts").await;
    cluster.signal(ALONE, "CONT");
    let bucket = session.bucket("carts");
    for key in keys() {
        bucket.delete(&key).await.unwrap();
    }
    let left = showing(&client.bucket("carts"), "mine", Level::All).await;
    assert_eq!(left, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_read_in_a_session_is_never_older_than_what_it_wrote() {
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
    // A majority takes the new values, and the third owner does not hear of them.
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
    // Until their time is over, writes tell it in the background if they can.
    tokio::time::sleep(time).await;
    cluster.relay(2).set(Passage::Open);
    let other = client_near(&cluster, 2).await;
    let session = other.session_from(&token).unwrap();
    let bucket = session.bucket("strong");
    // While that one alone can be reached it shows what it has, but not in the session.
    set(&cluster, [0, 1], Passage::Refused);
    let soon = ReadOptions {
        timeout: Some(Duration::from_millis(500)),
        ..stale
    };
    let mut older = 0;
    for key in keys().take(5) {
        let entry = other.bucket("strong").get_with(&key, &stale).await;
        older += usize::from(shows(entry.unwrap().as_ref(), "old"));
        match bucket.get_with(&key, &soon).await {
            Ok(entry) => assert!(shows(entry.as_ref(), "new"), "{key}: {entry:?}"),
            // By when the others were found to be away.
            Err(error) => assert!(
                matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout),
                "{error}"
            ),
        }
    }
    assert!(older > 0, "it has heard of everything");
    let widened = other.statistics().widened;
    assert!(widened > 0, "no other owner had to be asked");
    set(&cluster, [0, 1], Passage::Open);
    for key in keys() {
        let entry = bucket.get_with(&key, &stale).await.unwrap();
        assert!(shows(entry.as_ref(), "new"), "{key}: {entry:?}");
    }
}

/// Puts a value under each of so many keys at level `one`, many at a time.
async fn fill(bucket: &Bucket, numbers: Range<usize>) {
    let options = WriteOptions {
        timeout: Some(Duration::from_secs(1)),
        ..write_at(Level::One)
    };
    let entry = |number: usize| (Bytes::from(format!("many {number}")), Bytes::from("mine"));
    let mut left: Vec<_> = numbers.map(entry).collect();
    until("one owner takes them all", async || {
        let written = bucket.multi_put_with(left.clone(), &options).await;
        let mut written = written.into_iter();
        left.retain(|_| written.next().is_some_and(|written| written.is_err()));
        left.is_empty()
    })
    .await;
}

/// Reads keys that a session has written and writes others, as it is answered by one owner.
async fn go_on(bucket: &Bucket) {
    for number in 0..KEYS {
        until("it is shown what it wrote", async || {
            let key = format!("many {number}");
            let entry = bucket.get_with(&key, &read_at(Level::One)).await;
            entry.is_ok_and(|entry| shows(entry.as_ref(), "mine"))
        })
        .await;
        until("one owner takes it", async || {
            let key = format!("another {number}");
            let put = bucket.put_with(&key, "mine", &write_at(Level::One)).await;
            put.is_ok()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_can_forget_nothing_goes_on_and_forgets_once_a_majority_is_back() {
    /// Keys that it should have forgotten, and others for which it then has no room.
    const TOO_MANY: usize = 1_500;
    const MORE: usize = KEYS_MAX - SESSION_KEYS_MAX - TOO_MANY / 2;
    let cluster = start().await;
    let client = cluster.client().await;
    let session = client.session();
    let bucket = session.bucket("default");
    set(&cluster, [1, 2], Passage::Refused);
    fill(&bucket, 0..SESSION_KEYS_MAX + TOO_MANY).await;
    timeout(Duration::from_secs(10), go_on(&bucket))
        .await
        .expect("nothing waits for a majority");

    // If it forgot nothing now, it would have no room for so many others.
    set(&cluster, [1, 2], Passage::Open);
    fill(&bucket, KEYS_MAX..KEYS_MAX + MORE).await;
}
