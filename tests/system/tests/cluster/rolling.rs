//! Rolling restarts under load: no operation fails, and no acknowledged write is lost.

use annulet::admin::NodeId;
use annulet::{Bucket, Client, Config, Error, Profile, WriteOptions};
use annulet_tests::cluster::calls::until;
use annulet_tests::cluster::{Cluster, Options};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::task::JoinSet;

/// One bucket for each mode other than `lww`, which `default` covers.
const BUCKETS: &str = r#"
[[bucket]]
number = 7
name = "carts"
mode = "siblings"

[[bucket]]
number = 8
name = "sums"
mode = "strong"
"#;
/// How often each node is restarted.
const ROUNDS: usize = 2;
/// The number of keys that each caller cycles through.
const KEYS: u64 = 16;

/// State shared by all callers.
#[derive(Clone, Debug, Default)]
struct LoadState {
    over: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    /// The number of node stops so far.
    ended: Arc<AtomicU64>,
}

/// One caller's acknowledged writes and failures.
#[derive(Debug, Default)]
struct CallerReport {
    /// The last acknowledged value of each key.
    written: BTreeMap<String, Bytes>,
    failed: Vec<String>,
}

impl CallerReport {
    /// Counts an operation and returns its value, or records its failure and returns `None`.
    fn record<T>(&mut self, course: &LoadState, what: &str, done: Result<T, Error>) -> Option<T> {
        course.done.fetch_add(1, Ordering::Relaxed);
        let stops = course.ended.load(Ordering::Relaxed);
        let failed = |error| {
            self.failed
                .push(format!("{what}, after {stops} stops: {error}"))
        };
        done.map_err(failed).ok()
    }

    fn expect(&mut self, what: &str, found: bool) {
        if !found {
            self.failed
                .push(format!("{what}: did not return the last write"));
        }
    }
}

/// Returns the key and value that a caller writes in a round, and a label for failures.
fn write_of_round(bucket: &Bucket, caller: usize, round: u64) -> (String, Bytes, String) {
    let key = format!("{caller}/{}", round % KEYS);
    let what = format!("{} {key}, round {round}", bucket.name());
    (key, Bytes::from(format!("round {round}")), what)
}

/// Writes each key in turn and reads it back. No other caller writes these keys.
async fn put_and_get(bucket: Bucket, caller: usize, course: LoadState) -> CallerReport {
    let mut did = CallerReport::default();
    let mut round = 0;
    while !course.over.load(Ordering::Relaxed) {
        let (key, value, what) = write_of_round(&bucket, caller, round);
        round += 1;
        let put = bucket.put(&key, value.clone()).await;
        if did.record(&course, &format!("put {what}"), put).is_none() {
            // The outcome of the write is unknown.
            did.written.remove(&key);
            continue;
        }
        did.written.insert(key.clone(), value.clone());
        let got = bucket.get(&key).await;
        if let Some(entry) = did.record(&course, &format!("get {what}"), got) {
            did.expect(
                &format!("get {what}"),
                entry.is_some_and(|e| e.value == value),
            );
        }
    }
    did
}

/// Reads each key in turn and replaces its siblings.
async fn replace(bucket: Bucket, caller: usize, course: LoadState) -> CallerReport {
    let mut did = CallerReport::default();
    let mut round = 0;
    while !course.over.load(Ordering::Relaxed) {
        let (key, value, what) = write_of_round(&bucket, caller, round);
        round += 1;
        let got = bucket.get(&key).await;
        let Some(seen) = did.record(&course, &format!("get {what}"), got) else {
            continue;
        };
        if let Some(last) = did.written.get(&key) {
            let is = seen.as_ref().is_some_and(|e| e.siblings == [last.clone()]);
            did.expect(&format!("get {what}: {seen:?}"), is);
        }
        let under = WriteOptions {
            context: seen.map(|entry| entry.context),
            ..WriteOptions::default()
        };
        let put = bucket.put_with(&key, value.clone(), &under).await;
        match did.record(&course, &format!("put {what}"), put) {
            Some(_) => did.written.insert(key, value),
            None => did.written.remove(&key),
        };
    }
    did
}

/// Increments a counter repeatedly. Each caller has its own, because a contended update can
/// time out even when all nodes are up.
async fn add(bucket: Bucket, caller: usize, course: LoadState) -> CallerReport {
    let mut did = CallerReport::default();
    let key = format!("sum {caller}");
    let mut sum = 0;
    while !course.over.load(Ordering::Relaxed) {
        let add = |value: Option<&Bytes>| Some((number(value) + 1).to_string().into());
        let added = bucket.update(&key, add).await;
        let noted = did.record(&course, &format!("update {key} from {sum}"), added);
        sum += u64::from(noted.is_some());
    }
    did.written.insert(key, sum.to_string().into());
    did
}

fn number(value: Option<&Bytes>) -> u64 {
    value.map_or(0, |value| {
        let text = std::str::from_utf8(value).unwrap();
        text.parse().unwrap()
    })
}

/// Connects a new client for every read, like a program that runs once per command.
async fn connect(profile: Profile, course: LoadState) -> CallerReport {
    let mut did = CallerReport::default();
    let mut round = 0;
    while !course.over.load(Ordering::Relaxed) {
        let connected = Client::connect_with(profile.clone(), Config::default()).await;
        let connected = did.record(&course, &format!("connect, round {round}"), connected);
        if let Some(client) = connected {
            let got = client.bucket("default").get("fixed").await;
            if let Some(entry) = did.record(&course, &format!("get fixed, round {round}"), got) {
                did.expect("get fixed", entry.is_some());
            }
        }
        round += 1;
    }
    did
}

/// Connects a client with the default configuration.
async fn client(cluster: &Cluster) -> Client {
    let usual = |config: &mut Config| *config = Config::default();
    cluster.client_with(usual).await
}

/// Waits until the node reports that it is safe to stop.
async fn until_safe(client: &Client, id: NodeId) {
    let mut last = None;
    let safe = async || {
        last = Some(client.safe_to_stop(id).await);
        matches!(&last, Some(Ok(reply)) if reply.reasons.is_empty())
    };
    until(&format!("{id} can be stopped"), safe).await;
}

/// Checks that each key returns its last acknowledged value.
async fn check(client: &Client, bucket: &str, did: &CallerReport) {
    for (key, value) in &did.written {
        let entry = client.bucket(bucket).get(key).await.unwrap();
        let found = entry.map(|entry| entry.siblings);
        assert_eq!(found, Some(vec![value.clone()]), "{bucket}, {key}");
    }
}

/// Restarts each node in turn, following the documented procedure.
async fn restart_all(cluster: &mut Cluster, servers: usize, course: &LoadState) {
    let asking = client(cluster).await;
    let view = asking.view();
    for node in 0..servers {
        let id = view.members[node].id;
        until_safe(&asking, id).await;
        course.ended.fetch_add(1, Ordering::Relaxed);
        cluster.signal(node, "TERM");
        let ended = cluster.ended(node).await;
        assert!(ended.success(), "{ended}: {}", cluster.log(node));
        cluster.restart(node).await;
    }
    for member in &view.members {
        until_safe(&asking, member.id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_rolling_restart_under_load_fails_no_operation() {
    let servers = 4;
    let mut cluster = Cluster::prepared(Options::servers(servers));
    cluster.write_cluster_file(1, BUCKETS);
    cluster.start_all().await;
    let admin = cluster.admin().await;
    // A bucket with one replica needs every node that holds a partition of it.
    admin.delete_bucket("single").await.unwrap();
    let fixed = admin.bucket("default").put("fixed", "value").await;
    fixed.unwrap();
    let course = LoadState::default();
    let mut callers = JoinSet::new();
    for caller in 0..2 {
        let client = client(&cluster).await;
        let course = || course.clone();
        let last = put_and_get(client.bucket("default"), caller, course());
        callers.spawn(async move { ("default", last.await) });
        let strong = put_and_get(client.bucket("sums"), caller, course());
        callers.spawn(async move { ("sums", strong.await) });
        let siblings = replace(client.bucket("carts"), caller, course());
        callers.spawn(async move { ("carts", siblings.await) });
        let adds = add(client.bucket("sums"), caller, course());
        callers.spawn(async move { ("sums", adds.await) });
    }
    let new = connect(cluster.profile(), course.clone());
    callers.spawn(async move { ("new clients", new.await) });

    for _ in 0..ROUNDS {
        restart_all(&mut cluster, servers, &course).await;
    }
    course.over.store(true, Ordering::Relaxed);
    let did = callers.join_all().await;
    let done = course.done.load(Ordering::Relaxed);
    let failed: Vec<_> = did.iter().flat_map(|(_, did)| &did.failed).collect();
    assert!(
        failed.is_empty(),
        "{} of {done} failed:\n{failed:#?}",
        failed.len()
    );
    assert!(done > 500, "too little load: {done} operations");
    let reader = client(&cluster).await;
    for (bucket, did) in &did {
        check(&reader, bucket, did).await;
    }
}
