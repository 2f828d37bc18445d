//! The limit of key groups, their ranking and their scans' metrics, on real nodes.

use annulet::admin::BucketSpec;
use annulet::{Bucket, Client, Error, ErrorKind, Level, Mode, Outcome, Reason, ScanOptions};
use annulet_tests::cluster::Cluster;
use annulet_tests::cluster::calls::{replicas, until, write_at};
use annulet_tests::cluster::wire::metric_of;
use bytes::Bytes;
use serde_json::Value;

const MAX_BYTES: u64 = 100_000;
const PAGE: Bytes = Bytes::from_static(&[b'p'; 5_000]);

async fn create(admin: &Client, name: &str, spec: BucketSpec) -> Bucket {
    let spec = BucketSpec {
        group_by: Some('/'),
        group_max_bytes: Some(MAX_BYTES),
        ..spec
    };
    admin.create_bucket_with(name, &spec).await.unwrap();
    admin.bucket(name)
}

/// Puts new keys until one is refused by every replica.
async fn fill(bucket: &Bucket, prefix: &str) -> Error {
    for number in 0..2_000 {
        let error = bucket.put(format!("{prefix}{number}"), PAGE).await.err();
        if let Some(error) = error.filter(|one| one.outcome() == Some(Outcome::NotApplied)) {
            return error;
        }
    }
    panic!("the limit refuses nothing");
}

/// Waits until a new key is refused. The attempts are too small to make the group a suspect.
async fn until_it_is_refused(bucket: &Bucket, prefix: &str) {
    let mut keys = (0..).map(|number| format!("{prefix}{number}"));
    until("the group is full", async || {
        let put = bucket.put(keys.next().unwrap(), "").await;
        put.is_err_and(|error| error.reason() == Some(Reason::Quota))
    })
    .await;
}

async fn keys(bucket: &Bucket, prefix: &'static str) -> Vec<Bytes> {
    let options = ScanOptions {
        prefix: prefix.into(),
        ..ScanOptions::default()
    };
    let mut scan = bucket.scan(options).unwrap();
    let mut keys = Vec::new();
    while let Some(page) = scan.next_page().await.unwrap() {
        keys.extend(page.entries.into_iter().map(|entry| entry.key));
    }
    keys
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_group_refuses_growth_in_every_mode_until_it_has_room() {
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let mut buckets = Vec::new();
    for &mode in Mode::ALL {
        let name = format!("in-{mode}");
        let bucket = create(&admin, &name, BucketSpec::new(mode)).await;
        let error = fill(&bucket, "user:7/").await;
        assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");
        assert_eq!(error.reason(), Some(Reason::Quota));
        let named = format!("group \"user:7\" of bucket `{name}` has reached its limit");
        assert!(error.message().contains(&named), "{error}");
        bucket.put("user:8/0", PAGE).await.unwrap();
        assert!(bucket.exists("user:7/18").await.unwrap());
        bucket.delete_prefix("user:7/").await.unwrap();
        until("deletes free space", async || {
            bucket.put("user:7/after", PAGE).await.is_ok()
        })
        .await;
        fill(&bucket, "user:9/").await;
        buckets.push(bucket);
    }
    (0..3).for_each(|node| assert!(cluster.stop(node)));
    cluster.start_all().await;
    let raised = BucketSpec {
        group_max_bytes: Some(1 << 30),
        ..BucketSpec::default()
    };
    for bucket in &buckets {
        until_it_is_refused(bucket, "user:9/restarted").await;
    }
    for bucket in &buckets {
        admin.set_bucket_with(bucket.name(), &raised).await.unwrap();
        until("the higher limit applies", async || {
            bucket.put("user:9/raised", PAGE).await.is_ok()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_group_refuses_puts_at_available_while_a_replica_is_down() {
    for mode in [Mode::Lww, Mode::Siblings] {
        let mut cluster = Cluster::start(4).await;
        let admin = cluster.admin().await;
        let bucket = create(&admin, "logs", BucketSpec::new(mode)).await;
        fill(&bucket, "log/").await;
        let nodes = replicas(&admin.view(), &bucket, "log/");
        cluster.kill(nodes[0]);
        let available = write_at(Level::Available);
        let mut refused = 0;
        for number in 0..50 {
            let put = bucket.put_with(format!("log/late{number}"), PAGE, &available);
            let reason = put.await.err().and_then(|error| error.reason());
            refused += usize::from(reason == Some(Reason::Quota));
        }
        // If both other replicas are slow, a put leaves a hint without them.
        assert!(refused > 25, "{mode}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_evicts_within_a_full_group() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let cache = create(&admin, "cache", BucketSpec::cache(1 << 30)).await;
    cache.put("quiet/0", PAGE).await.unwrap();
    for number in 0..100 {
        cache.put(format!("busy/{number}"), PAGE).await.unwrap();
    }
    until("the group fits", async || {
        (1..20).contains(&keys(&cache, "busy/").await.len())
    })
    .await;
    assert!(!cache.exists("busy/0").await.unwrap());
    assert!(cache.exists("quiet/0").await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn top_lists_the_largest_groups_and_metrics_count_their_scans() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let chats = create(&admin, "chats", BucketSpec::new(Mode::Lww)).await;
    let all = write_at(Level::All);
    // The second group is too long for a scan from memory.
    for (group, count) in [("a\x1b[2J", 5), ("b", 200)] {
        for number in 0..count {
            let key = format!("{group}/{number:03}");
            chats.put_with(key, "value", &all).await.unwrap();
        }
    }
    chats.delete_with("b/000", &all).await.unwrap();
    let top: Value = serde_json::from_str(&cluster.run("top --duration 1ms --json")).unwrap();
    let [first, second] = &top["groups"].as_array().unwrap()[..] else {
        panic!("{top}");
    };
    assert_eq!(first["group"], "b");
    assert_eq!(first["bytes"], 1_990);
    assert_eq!(first["max_bytes"], MAX_BYTES);
    assert_eq!(second["group"], "a\x1b[2J");
    let text = cluster.run("top --duration 1ms");
    assert!(
        text.contains("Largest groups:") && !text.contains('\x1b'),
        "{text}"
    );

    assert_eq!(keys(&chats, "a\x1b[2J/").await.len(), 5);
    assert_eq!(keys(&chats, "b/").await.len(), 199);
    let mut returned = 0.0;
    let mut examined = 0.0;
    for node in 0..3 {
        returned += metric_of(&cluster, node, "annulet_scan_returned_records_total").await;
        examined += metric_of(&cluster, node, "annulet_scan_examined_records_total").await;
    }
    assert!(
        returned >= 408.0 && examined > returned,
        "{returned} of {examined}"
    );
}
