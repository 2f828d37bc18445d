//! Bucket scans and TTL renewal on real nodes.

use annulet::{
    Bucket, ErrorKind, Level, ReadOptions, Scan, ScanEntry, ScanOptions, Ttl, WriteOptions,
};
use annulet_tests::cluster::calls::{until, write_at};
use annulet_tests::cluster::{Cluster, Options};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Too large for a scan to return inline with its key.
const LONG: usize = 100_000;

/// Writes `keys` entries, some with large values, and returns them. Also writes keys that expire
/// at once and keys that it deletes.
async fn fill(bucket: &Bucket, keys: usize) -> BTreeMap<Bytes, Bytes> {
    let value = |number: usize| match number % 50 {
        7 => Bytes::from(vec![number as u8; LONG + number]),
        8 => Bytes::new(),
        _ => Bytes::from(format!("value {number}")),
    };
    let all: Vec<_> = (0..keys)
        .map(|number| (Bytes::from(format!("k{number}")), value(number)))
        .collect();
    for done in bucket.multi_put(all.clone()).await {
        done.unwrap();
    }
    let brief = WriteOptions {
        ttl: Ttl::After(Duration::from_millis(1)),
        ..WriteOptions::default()
    };
    for number in 0..20 {
        bucket
            .put_with(format!("brief{number}"), "v", &brief)
            .await
            .unwrap();
        let deleted = format!("deleted{number}");
        bucket.put(&deleted, "v").await.unwrap();
        bucket.delete(&deleted).await.unwrap();
    }
    all.into_iter().collect()
}

/// Collects all remaining entries, retrying pages that fail.
async fn collect_remaining(scan: &mut Scan) -> Vec<ScanEntry> {
    let mut entries = Vec::new();
    loop {
        match scan.next_page().await {
            Ok(Some(page)) => entries.extend(page.entries),
            Ok(None) => return entries,
            Err(error) => {
                assert!(error.is_retryable(), "{error}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

fn values(entries: Vec<ScanEntry>) -> BTreeMap<Bytes, Bytes> {
    let count = entries.len();
    let value = |entry: ScanEntry| (entry.key, entry.value.expect("a value"));
    let values: BTreeMap<_, _> = entries.into_iter().map(value).collect();
    assert_eq!(values.len(), count, "a key was returned twice");
    values
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_returns_each_key_once_and_resumes_from_a_cursor() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    let mut empty = bucket.scan(ScanOptions::default()).unwrap();
    assert_eq!(empty.next_page().await.unwrap(), None);

    let expected = fill(&bucket, 700).await;
    let few = ScanOptions {
        page_entries: 37,
        ..ScanOptions::default()
    };
    let mut scan = bucket.scan(few.clone()).unwrap();
    let mut pages = Vec::new();
    while let Some(page) = scan.next_page().await.unwrap() {
        assert!(page.entries.len() <= 37);
        pages.push(page);
    }
    assert!(pages.len() >= 700 / 37, "{} pages", pages.len());
    assert_eq!(pages.last().unwrap().cursor, None);
    let all: Vec<_> = pages.iter().flat_map(|page| page.entries.clone()).collect();
    assert_eq!(values(all.clone()), expected);

    // Another client resumes from the cursor, with a different page size.
    let seen = &pages[..3];
    let other = cluster.client().await;
    let mut scan = other
        .bucket("default")
        .scan(ScanOptions {
            cursor: seen[2].cursor.clone(),
            page_entries: 1_000,
            ..ScanOptions::default()
        })
        .unwrap();
    let mut joined: Vec<_> = seen.iter().flat_map(|page| page.entries.clone()).collect();
    joined.extend(collect_remaining(&mut scan).await);
    assert_eq!(joined, all, "in the same order");

    let mut keys = bucket
        .scan(ScanOptions {
            keys_only: true,
            ..few
        })
        .unwrap();
    let keys = collect_remaining(&mut keys).await;
    assert!(keys.iter().all(|entry| entry.value.is_none()));
    let order = |entries: &[ScanEntry]| -> Vec<_> {
        entries
            .iter()
            .map(|e| (e.key.clone(), e.version.clone()))
            .collect()
    };
    assert_eq!(order(&keys), order(&all));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_reads_each_long_value_once() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    // The keys are adjacent on the ring, so they are read concurrently. Three fill a page.
    let view = client.view();
    let number = view.bucket_named("default").unwrap().number;
    let is_first = |key: &Bytes| view.hash(number, key).partition(view.table.partitions) == 0;
    let keys = (0..).map(|key| Bytes::from(format!("k{key}")));
    let value = Bytes::from(vec![7; 3 << 20]);
    for key in keys.filter(is_first).take(4) {
        bucket.put(key, value.clone()).await.unwrap();
    }
    let mut scan = bucket.scan(ScanOptions::default()).unwrap();
    let found = collect_remaining(&mut scan).await.len();
    assert_eq!((found, client.statistics().reads), (4, 4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_scan_misses_nothing_while_nodes_crash_and_restart() {
    let mut cluster = Cluster::start(5).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    let expected = fill(&bucket, 1_500).await;
    let options = ScanOptions {
        page_entries: 64,
        timeout: Some(Duration::from_millis(500)),
        ..ScanOptions::default()
    };
    let scans = tokio::spawn(async move {
        for _ in 0..4 {
            let mut scan = bucket.scan(options.clone()).unwrap();
            assert_eq!(values(collect_remaining(&mut scan).await), expected);
        }
    });
    // Restart the nodes in turn until the scans finish.
    for node in (0..5).cycle() {
        cluster.kill(node);
        tokio::time::sleep(Duration::from_millis(30)).await;
        cluster.restart(node).await;
        if scans.is_finished() {
            break;
        }
    }
    scans.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn buckets_of_every_mode_are_scanned() {
    let mut cluster = Cluster::prepared(Options::servers(3));
    let carts = "[[bucket]]\nnumber = 7\nname = \"carts\"\nmode = \"siblings\"";
    cluster.write_cluster_file(1, carts);
    cluster.start_all().await;
    let client = cluster.client().await;
    let other = cluster.client().await;
    let few = ScanOptions {
        page_entries: 50,
        ..ScanOptions::default()
    };
    for name in ["strong", "carts"] {
        let bucket = client.bucket(name);
        let expected = fill(&bucket, 300).await;
        let mut scan = bucket.scan(few.clone()).unwrap();
        assert_eq!(
            values(collect_remaining(&mut scan).await),
            expected,
            "{name}"
        );
        cluster.kill(0);
        let keys_only = ScanOptions {
            keys_only: true,
            ..few.clone()
        };
        let mut scan = bucket.scan(keys_only).unwrap();
        let keys = collect_remaining(&mut scan).await;
        assert!(keys.iter().all(|entry| entry.value.is_none()), "{name}");
        let keys: BTreeSet<_> = keys.into_iter().map(|entry| entry.key).collect();
        assert_eq!(keys, expected.into_keys().collect(), "{name}");
        cluster.restart(0).await;
    }

    other.bucket("carts").put("k5", "beside").await.unwrap();
    let mut scan = client.bucket("carts").scan(few.clone()).unwrap();
    let entries = collect_remaining(&mut scan).await;
    let (merged, unmerged): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|entry| entry.is_merged);
    assert_eq!((merged.len(), unmerged.len()), (299, 1));
    assert_eq!(unmerged[0].key, "k5");
    let siblings: BTreeSet<_> = unmerged[0].siblings.iter().cloned().collect();
    assert_eq!(siblings, ["beside".into(), "value 5".into()].into());

    let leveled = ScanOptions {
        level: Some(Level::One),
        ..few
    };
    let mut scan = client.bucket("strong").scan(leveled).unwrap();
    let error = scan.next_page().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelling_a_page_request_loses_no_entries() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    let expected = fill(&bucket, 300).await;
    let mut scan = bucket.scan(ScanOptions::default()).unwrap();
    let mut entries = Vec::new();
    for wait_us in [0, 50, 200, 800, 2_000].into_iter().cycle() {
        let wait = Duration::from_micros(wait_us);
        match tokio::time::timeout(wait, scan.next_page()).await {
            Err(_) => {}
            Ok(Ok(Some(page))) => entries.extend(page.entries),
            Ok(Ok(None)) => break,
            Ok(Err(error)) => panic!("{error}"),
        }
    }
    assert_eq!(values(entries), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn touch_renews_the_ttl_and_keeps_the_value_and_version() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    let after = |seconds| Ttl::After(Duration::from_secs(seconds));
    assert_eq!(bucket.touch("none", after(10)).await.unwrap(), None);

    // A stall of the machine can outlast a short TTL, so a late touch gets a longer one.
    let mut ttls_s = [1, 4, 16].into_iter();
    let (written, touched) = loop {
        let brief = WriteOptions {
            ttl: after(ttls_s.next().expect("no touch found the value")),
            ..write_at(Level::All)
        };
        let written = bucket.put_with("session", "who", &brief).await.unwrap();
        if let Some(touched) = bucket.touch("session", after(3_600)).await.unwrap() {
            bucket.put_with("over", "who", &brief).await.unwrap();
            break (written, touched);
        }
    };
    assert_eq!(touched, written, "a touch must keep the version");
    until("the untouched key expires", async || {
        bucket.get("over").await.unwrap().is_none()
    })
    .await;
    assert_eq!(
        bucket.touch("over", after(10)).await.unwrap(),
        None,
        "a touch must not revive an expired key"
    );
    for level in [Level::One, Level::Quorum, Level::All] {
        let options = ReadOptions {
            level: Some(level),
            ..ReadOptions::default()
        };
        let entry = bucket.get_with("session", &options).await.unwrap().unwrap();
        assert_eq!(
            (entry.value, entry.version),
            ("who".into(), written.version.clone())
        );
        assert!(entry.expires_at_ms.unwrap() > now_ms() + 3_000_000);
    }
    bucket.touch("session", Ttl::Never).await.unwrap().unwrap();
    let entry = bucket.get("session").await.unwrap().unwrap();
    assert_eq!(entry.expires_at_ms, None);
    let newer = bucket.put("session", "new").await.unwrap();
    let touched = bucket.touch("session", after(10)).await.unwrap().unwrap();
    assert_eq!(touched.version, newer.version);
    assert_eq!(bucket.get("session").await.unwrap().unwrap().value, "new");
}

#[allow(clippy::disallowed_methods)] // A test's own clock.
fn now_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.unwrap().as_millis() as u64
}
