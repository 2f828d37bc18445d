//! `siblings` buckets on real nodes.

use super::members::until_balanced;
use annulet::{Bucket, Client, Context, Counter, ErrorKind, Level, Outcome, ReadOptions};
use annulet::{Entry, WriteOptions};
use annulet_protocol::ids::Incarnation;
use annulet_protocol::limits::{SIBLINGS_MAX, SIBLINGS_WARNED};
use annulet_tests::cluster::calls::{read_at, replicas, until, write_at};
use annulet_tests::cluster::{Cluster, Options, binary, wire};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::task::JoinSet;

const BUCKETS: &str = r#"
[[bucket]]
number = 7
name = "carts"
mode = "siblings"

[[bucket]]
number = 8
name = "likes"
mode = "siblings"
merge = "counter"
"#;

async fn start(limits: &str) -> Cluster {
    let options = Options {
        limits: limits.into(),
        ..Options::servers(3)
    };
    let mut cluster = Cluster::prepared(options);
    cluster.write_cluster_file(1, BUCKETS);
    cluster.start_all().await;
    cluster
}

fn under(context: Context) -> WriteOptions {
    WriteOptions {
        context: Some(context),
        ..WriteOptions::default()
    }
}

async fn found(bucket: &Bucket, key: &str, level: Level) -> Option<Entry> {
    let entry = bucket.get_with(key, &read_at(level)).await;
    entry.unwrap_or_else(|error| panic!("{key} at {level}: {error}"))
}

/// Waits until a read at `all` succeeds again.
async fn until_all_answer(bucket: &Bucket) {
    until("all replicas respond again", async || {
        let read = bucket.get_with("k", &read_at(Level::All)).await;
        read.is_ok()
    })
    .await;
}

fn texts(entry: Option<&Entry>) -> BTreeSet<Bytes> {
    let values = entry.into_iter().flat_map(|entry| &entry.siblings);
    values.cloned().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn siblings_remain_until_a_write_with_their_context_replaces_them() {
    let cluster = start("").await;
    let one = cluster.client().await;
    let two = cluster.client().await;
    let left = one.bucket("carts");
    let right = two.bucket("carts");
    let first = left.put("k", "apple").await.unwrap();
    assert_eq!(first.siblings, 1);
    let beside = right.put("k", "pear").await.unwrap();
    assert_eq!((beside.siblings, beside.context), (2, None));
    let entry = found(&right, "k", Level::All).await.unwrap();
    assert_eq!(texts(Some(&entry)), ["apple".into(), "pear".into()].into());
    assert!(!entry.is_merged);
    assert!(right.exists("k").await.unwrap());

    // A sequential writer creates no siblings: each write uses the previous write's context.
    let mut context = entry.context;
    for number in 0..20 {
        let value = format!("cart {number}");
        let written = left.put_with("k", value, &under(context)).await.unwrap();
        assert_eq!(written.siblings, 1);
        context = written
            .context
            .expect("a write without siblings has a context");
    }
    let entry = found(&right, "k", Level::Quorum).await.unwrap();
    assert_eq!((entry.value, entry.is_merged), ("cart 19".into(), true));

    // The context round-trips through text, and another client can use it.
    let text = context.to_string();
    let context: Context = text.parse().unwrap();
    right.delete_with("k", &under(context)).await.unwrap();
    assert_eq!(found(&left, "k", Level::All).await, None);
    left.put("k", "again").await.unwrap();
    left.delete("k").await.unwrap();
    assert_eq!(found(&right, "k", Level::All).await, None);

    let of_another = left.put("other", "v").await.unwrap().context.unwrap();
    let refused = left.put_with("k", "v", &under(of_another)).await;
    let error = refused.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert_eq!(error.outcome(), Some(Outcome::NotApplied));
    for refused in [
        left.touch("k", annulet::Ttl::Bucket).await.map(|_| ()),
        one.bucket("default")
            .put_with(
                "k",
                "v",
                &under(found(&left, "other", Level::One).await.unwrap().context),
            )
            .await
            .map(|_| ()),
    ] {
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::InvalidInput);
    }
}

/// Writes until stopped, with few enough values per key to stay below the limit of 100 siblings.
/// Returns the acknowledged keys and values.
async fn put_until_stopped(
    bucket: Bucket,
    writer: usize,
    course: Arc<LoadState>,
) -> Vec<(String, Bytes)> {
    let mut put = Vec::new();
    for round in 0.. {
        if course.over.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("k{}", round / 20);
        let value = format!("{writer}/{round}");
        // A failed write may or may not be stored.
        if bucket.put(&key, value.clone()).await.is_ok() {
            put.push((key, value.into()));
            course.taken.fetch_add(1, Ordering::Relaxed);
        }
    }
    put
}

/// State shared by the writers and the test.
#[derive(Default)]
struct LoadState {
    over: AtomicBool,
    taken: AtomicUsize,
}

impl LoadState {
    /// Waits until 40 more writes are acknowledged.
    async fn goes_on(&self) {
        let target = self.taken.load(Ordering::Relaxed) + 40;
        until("more writes are acknowledged", async || {
            self.taken.load(Ordering::Relaxed) >= target
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_sibling_is_lost_while_nodes_are_killed() {
    let mut cluster = start("").await;
    let course = Arc::new(LoadState::default());
    let mut writers = JoinSet::new();
    for writer in 0..2 {
        let bucket = cluster.client().await.bucket("carts");
        writers.spawn(put_until_stopped(bucket, writer, Arc::clone(&course)));
    }
    for node in 0..3 {
        course.goes_on().await;
        cluster.kill(node);
        course.goes_on().await;
        cluster.restart(node).await;
    }
    course.over.store(true, Ordering::Relaxed);
    let mut put = BTreeMap::<_, BTreeSet<_>>::new();
    for (key, value) in writers.join_all().await.into_iter().flatten() {
        put.entry(key).or_default().insert(value);
    }
    let bucket = cluster.client().await.bucket("carts");
    until_all_answer(&bucket).await;
    for (key, values) in put {
        let seen = texts(found(&bucket, &key, Level::Quorum).await.as_ref());
        assert!(values.is_subset(&seen), "{key}: {seen:?} of {values:?}");
        // A write whose context covers all siblings replaces them, including failed writes.
        let entry = found(&bucket, &key, Level::All).await.unwrap();
        let written = bucket.put_with(&key, "one", &under(entry.context)).await;
        assert_eq!(written.unwrap().siblings, 1, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sibling_explosion_is_logged_and_then_rejected() {
    let cluster = start("").await;
    let client = cluster.client().await;
    let carts = client.bucket("carts");
    for number in 0..SIBLINGS_MAX {
        carts.put("k", number.to_string()).await.unwrap();
    }
    let refused = carts.put("k", "one more").await.unwrap_err();
    assert_eq!(refused.outcome(), Some(Outcome::NotApplied), "{refused}");
    let warned = |node| {
        let log = cluster.log(node);
        let of_bucket = |line: &&str| line.contains("WARN") && line.contains("carts");
        log.lines().filter(of_bucket).count()
    };
    until("every replica logs a warning", async || {
        (0..3).all(|node| warned(node) > 0)
    })
    .await;
    // Each replica accepted dozens of such writes, but warns only once a minute.
    assert!((0..3).all(|node| warned(node) < 10));
    let tls = wire::tls(&cluster, Some("tester"));
    let mut counted = 0.0;
    for node in 0..3 {
        counted += wire::metric(&cluster.address(node), &tls, "annulet_crowded_total").await;
    }
    let sibling_explosions = (SIBLINGS_MAX - SIBLINGS_WARNED) as f64;
    assert!(
        counted >= sibling_explosions,
        "{counted} of {sibling_explosions} puts or more"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_with_a_merge_function_returns_one_value() {
    let cluster = start("").await;
    let mut expected = 0;
    for writer in 0..3u8 {
        let client = cluster.client().await;
        let likes = client.bucket("likes");
        let mut mine = Counter::default();
        for _ in 0..=writer {
            expected += 1;
            mine.add(Incarnation([writer; 16]), 1).unwrap();
            likes.put("page", mine.encode().unwrap()).await.unwrap();
        }
    }
    let client = cluster.client().await;
    let entry = found(&client.bucket("likes"), "page", Level::Quorum)
        .await
        .unwrap();
    assert!(entry.is_merged && entry.siblings.len() > 1);
    assert_eq!(Counter::decode(&entry.value).unwrap().total(), expected);

    let carts = client.bucket("carts");
    carts.put("k", "a").await.unwrap();
    carts.put("k", "b").await.unwrap();
    let join = |values: &[Bytes]| values.join(&b'+').into();
    let merged = carts.get_merged("k", &ReadOptions::default(), join).await;
    let merged = merged.unwrap().unwrap();
    assert!(merged.is_merged);
    assert_eq!(merged.value.len(), 3);
    let written = carts
        .put_with("k", merged.value, &under(merged.context))
        .await;
    assert_eq!(written.unwrap().siblings, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_on_a_single_replica_is_replicated_without_the_client() {
    let mut cluster = start("").await;
    let client = cluster.client().await;
    let own = replicas(&client.view(), &client.bucket("carts"), "k");
    // Two replicas are paused while the third accepts the value. The client then exits at once,
    // before it can replicate the write.
    for node in &own[1..] {
        cluster.signal(*node, "STOP");
    }
    let profile = cluster.profile();
    let put = std::thread::spawn(move || {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let written = runtime.block_on(async {
            let client = Client::connect(profile).await.unwrap();
            let bucket = client.bucket("carts");
            bucket.put_with("k", "alone", &write_at(Level::One)).await
        });
        runtime.shutdown_background();
        written.unwrap()
    });
    assert_eq!(put.join().unwrap().siblings, 1);
    // The paused replicas lose the requests that they have not read.
    own[1..].iter().for_each(|node| cluster.kill(*node));
    for node in &own[1..] {
        cluster.restart(*node).await;
    }
    until("the value is replicated", async || {
        let mut copies = 0.0;
        for node in &own[1..] {
            copies += wire::metric_of(&cluster, *node, "annulet_repair_records_total").await;
        }
        copies >= 2.0
    })
    .await;
    cluster.kill(own[0]);
    let entry = found(&client.bucket("carts"), "k", Level::Quorum).await;
    assert_eq!(entry.unwrap().value, "alone");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebalance_preserves_siblings_and_their_contexts() {
    const KEYS: usize = 24;
    let mut cluster = start("").await;
    let one = cluster.admin().await;
    let two = cluster.client().await;
    let left = one.bucket("carts");
    let right = two.bucket("carts");
    let mut before = Vec::new();
    for number in 0..KEYS {
        let key = format!("cart {number}");
        let values = 1 + number % 2;
        let put = left.put(&key, format!("{number} apples"));
        put.await.unwrap();
        if values == 2 {
            let put = right.put(&key, format!("{number} pears"));
            put.await.unwrap();
        }
        let entry = found(&left, &key, Level::Quorum).await.unwrap();
        assert_eq!(entry.siblings.len(), values, "{key}");
        before.push((key, entry));
    }

    let view = one.view();
    let first = view
        .members
        .iter()
        .find(|m| m.address == cluster.address(0));
    let leaves = first.unwrap().id;
    cluster.join(0, 1).await;
    until_balanced(&one, 4).await;
    one.remove_member(leaves).await.unwrap();
    until_balanced(&one, 3).await;
    // Only the new node answers, before any read repair could update it.
    (0..3).for_each(|node| cluster.kill(node));
    for (key, entry) in &before {
        let now = found(&left, key, Level::One).await;
        assert_eq!(texts(now.as_ref()), texts(Some(entry)), "{key}");
    }

    cluster.restart(1).await;
    cluster.restart(2).await;
    until_all_answer(&left).await;
    for (key, entry) in before {
        let written = left.put_with(&key, "one", &under(entry.context)).await;
        assert_eq!(written.unwrap().siblings, 1, "{key}");
        let now = found(&left, &key, Level::All).await;
        assert_eq!(texts(now.as_ref()), ["one".into()].into(), "{key}");
    }
}

#[test]
fn cli_shows_siblings_and_accepts_contexts() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = runtime.block_on(start(""));
    let profile = cluster.directory().join("profile.toml");
    let call = |arguments: &[&str]| {
        let mut command = Command::new(binary());
        command.args(arguments).args(["--bucket", "carts"]);
        command.arg("--profile").arg(&profile).output().unwrap()
    };
    let run = |arguments: &[&str]| {
        let output = call(&[arguments, &["--json"]].concat());
        let json = String::from_utf8(output.stdout).unwrap();
        (output.status.code().unwrap(), json.replace([' ', '\n'], ""))
    };
    let context = |json: &str| {
        let (_, rest) = json.split_once("\"context\":\"").expect("a context");
        rest.split('"').next().unwrap().to_owned()
    };
    assert_eq!(run(&["put", "k", "a"]).0, 0);
    assert_eq!(run(&["put", "k", "b"]).0, 0);
    let (code, shown) = run(&["get", "k"]);
    assert_eq!(code, 1, "two unmerged siblings must fail the get");
    assert!(shown.contains("\"value\":null"), "{shown}");
    for value in ["YQ==", "Yg=="] {
        assert!(shown.contains(value), "{shown}");
    }
    // Nothing may go to stdout, where it could be mistaken for the value.
    let plain = call(&["get", "k"]);
    let said = String::from_utf8(plain.stderr).unwrap();
    assert!(said.contains("2 concurrent values"), "{said}");
    assert_eq!((plain.status.code(), plain.stdout), (Some(1), Vec::new()));
    let (code, written) = run(&["put", "k", "c", "--context", &context(&shown)]);
    assert_eq!(code, 0);
    let (code, shown) = run(&["get", "k"]);
    assert_eq!(code, 0);
    assert!(
        shown.contains("\"value\":\"Yw==\",\"siblings\":[\"Yw==\"]"),
        "{shown}"
    );
    let seen = context(&written);
    assert_eq!(run(&["delete", "k", "--context", &seen]).0, 0);
    assert_eq!(run(&["get", "k"]).0, 1);
    assert_eq!(run(&["put", "k", "d", "--context", "nonsense"]).0, 2);
}
