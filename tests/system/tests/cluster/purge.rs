//! Purging on real nodes, with the shortest grace period.

mod holders;

use super::members::until_balanced;
use annulet::{Bucket, BucketChanges, BucketOptions, Client, Level, Mode, Resolved};
use annulet::{Ttl, WriteOptions};
use annulet_protocol::codec;
use annulet_protocol::ids::OpId;
use annulet_protocol::message::{Hint, Operation, Request, Source};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::repair::status::PurgeDelayCause;
use annulet_protocol::timestamp::Stamp;
use annulet_tests::cluster::calls::{read_at, replicas, until, until_within, write_at};
use annulet_tests::cluster::{Cluster, Options, TIMEOUT, wire};
use bytes::Bytes;
use std::ops::Range;
use std::time::Duration;

const GRACE: Duration = Duration::from_secs(10);
const PURGE_TIMEOUT: Duration = Duration::from_secs(120);
const LIMITS: &str = "repair_ms = 500";

fn keys(numbers: Range<usize>) -> impl Iterator<Item = Bytes> {
    numbers.map(|number| format!("k{number}").into())
}

fn expiring(ttl: Duration) -> WriteOptions {
    WriteOptions {
        ttl: Ttl::After(ttl),
        ..WriteOptions::default()
    }
}

async fn start(limits: &str) -> (Cluster, Client) {
    let options = Options {
        limits: format!("{LIMITS}\n{limits}"),
        ..Options::servers(3)
    };
    let cluster = Cluster::start_with(options).await;
    let admin = cluster.admin().await;
    (cluster, admin)
}

async fn create(admin: &Client, name: &str, mode: Mode) -> Bucket {
    let options = BucketOptions::new(mode);
    let created = admin.create_bucket_with_grace(name, &options, GRACE).await;
    created.unwrap();
    admin.bucket(name)
}

async fn put(bucket: &Bucket, numbers: Range<usize>, options: &WriteOptions) {
    let rows = keys(numbers.clone()).zip(keys(numbers));
    let options = WriteOptions {
        timeout: Some(TIMEOUT),
        ..options.clone()
    };
    for written in bucket.multi_put_with(rows, &options).await {
        written.unwrap();
    }
}

async fn delete(bucket: &Bucket, numbers: Range<usize>) {
    for key in keys(numbers) {
        bucket.delete(key).await.unwrap();
    }
}

/// Checks that exactly the keys in `live` have their values.
async fn expect_only(bucket: &Bucket, live: Range<usize>, all: Range<usize>) {
    for (number, key) in all.clone().zip(keys(all)) {
        let found = bucket.get(&key).await.unwrap().map(|entry| entry.value);
        let expected = live.contains(&number).then_some(key);
        assert_eq!(found, expected, "k{number} of {}", bucket.name());
    }
}

async fn purged(cluster: &Cluster, node: usize) -> usize {
    wire::metric_of(cluster, node, "annulet_purged_records_total").await as usize
}

/// Waits until each of the first three nodes has purged `count` records since its start.
async fn until_purged(cluster: &Cluster, count: usize) {
    for node in 0..3 {
        let done = async || purged(cluster, node).await >= count;
        until_within(PURGE_TIMEOUT, "the purge", done).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_and_expired_keys_are_purged_in_every_mode_and_can_be_written_again() {
    let (cluster, admin) = start("").await;
    let mut buckets = Vec::new();
    for mode in [Mode::Lww, Mode::Siblings, Mode::Strong] {
        let bucket = create(&admin, &format!("purged-{mode}"), mode).await;
        put(&bucket, 0..200, &WriteOptions::default()).await;
        put(&bucket, 200..300, &expiring(Duration::from_secs(1))).await;
        delete(&bucket, 100..200).await;
        buckets.push(bucket);
    }
    until_purged(&cluster, 3 * 200).await;
    for bucket in &buckets {
        expect_only(bucket, 0..100, 0..300).await;
        put(bucket, 100..300, &WriteOptions::default()).await;
        expect_only(bucket, 0..300, 0..300).await;
    }
    assert_eq!(purged(&cluster, 0).await, 3 * 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_purging_expired_keys_frees_their_disk_space() {
    const KEYS: usize = 100_000;
    let (cluster, admin) = start("").await;
    let bucket = create(&admin, "sessions", Mode::Lww).await;
    for first in (0..KEYS).step_by(5_000) {
        let options = expiring(Duration::from_secs(1));
        put(&bucket, first..first + 5_000, &options).await;
    }
    until_purged(&cluster, KEYS).await;
    let data_bytes = || -> u64 {
        let files = std::fs::read_dir(cluster.data(0).join("store")).unwrap();
        let files = files.filter_map(|file| Some(file.ok()?.path()));
        let is_data = |end: &std::ffi::OsStr| end == "sst" || end == "blob" || end == "log";
        let files = files.filter(|file| file.extension().is_some_and(is_data));
        files
            .filter_map(|file| Some(file.metadata().ok()?.len()))
            .sum()
    };
    let is_small = async || data_bytes() < 10 * KEYS as u64;
    until_within(PURGE_TIMEOUT, "the space is freed", is_small).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_down_replica_delays_the_purge_and_resurrects_nothing() {
    let (mut cluster, admin) = start("hint_bytes = 0").await;
    let bucket = create(&admin, "sessions", Mode::Lww).await;
    put(&bucket, 0..100, &write_at(Level::All)).await;
    assert!(cluster.stop(2));
    delete(&bucket, 50..100).await;
    let down = admin.view().members[2].id;
    until_within(
        PURGE_TIMEOUT,
        "the status names the stopped node",
        async || {
            let mut delays = wire::repair_report(&cluster, 0)
                .await
                .purge_delays
                .into_iter();
            delays.any(|delay| {
                (delay.cause, delay.node) == (PurgeDelayCause::Unreachable, Some(down))
            })
        },
    )
    .await;
    assert_eq!(purged(&cluster, 0).await, 0);
    cluster.restart(2).await;
    until_purged(&cluster, 50).await;
    for key in keys(50..100) {
        let found = bucket.get_with(key, &read_at(Level::All)).await;
        assert_eq!(found.unwrap(), None);
    }
    expect_only(&bucket, 0..50, 0..100).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_late_hint_is_quarantined_and_resurrects_no_deleted_value() {
    let (cluster, admin) = start("").await;
    let options = BucketOptions {
        replicas: Some(1),
        ..BucketOptions::new(Mode::Lww)
    };
    let created = admin.create_bucket_with_grace("brief", &options, GRACE);
    created.await.unwrap();
    let bucket = admin.bucket("brief");
    let is_on_last = |key: &String| replicas(&admin.view(), &bucket, key) == [2];
    let key = (0..).map(|n| format!("k{n}")).find(is_on_last).unwrap();
    bucket.put(&key, "first").await.unwrap();
    bucket.delete(&key).await.unwrap();
    until_within(PURGE_TIMEOUT, "the purge", async || {
        purged(&cluster, 2).await == 1
    })
    .await;

    // Purging waits for stored hints, so this one must have been delayed in the network.
    let view = admin.view();
    let number = view.bucket_named("brief").unwrap().number;
    let stamp = Stamp::at(1);
    let op = OpId::default();
    let hint = Hint {
        bucket: number,
        key: key.clone().into(),
        targets: vec![view.members[2].id],
        source: Source::Repair,
        record: Record::seal(
            number,
            key.as_bytes(),
            Origin { stamp, op },
            Some("late".into()),
            None,
        ),
    };
    let body = codec::encode(&Request {
        cluster: view.cluster,
        epoch: view.ordinal(),
        budget_ms: 5_000,
        bulk: false,
        to: None,
        groups: true,
        operations: vec![Operation::Hint(hint)],
    });
    let request = wire::http(
        "POST",
        "/v1/ops",
        "application/vnd.msgpack",
        body.len(),
        &body,
    );
    wire::ask(&cluster, 0, Some("tester"), &request).await;
    until("the quarantine", async || {
        let reports = admin.hints().await.into_iter();
        let mut reports = reports.filter_map(|hints| hints.report.ok());
        reports.any(|report| report.aside == 1)
    })
    .await;
    for level in [Level::Available, Level::All] {
        assert_eq!(bucket.get_with(&key, &read_at(level)).await.unwrap(), None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_session_outlives_the_grace_and_reaches_a_new_replica() {
    let mut cluster = Cluster::bootstrap_with(LIMITS).await;
    for _ in 0..2 {
        cluster.join(0, 1).await;
    }
    let admin = cluster.admin().await;
    until_balanced(&admin, 3).await;
    let mut buckets = Vec::new();
    for mode in [Mode::Lww, Mode::Siblings] {
        let bucket = create(&admin, &format!("renewed-{mode}"), mode).await;
        put(&bucket, 0..10, &expiring(GRACE)).await;
        // Enough tombstones to raise the floor of every range.
        put(&bucket, 10..3_000, &expiring(Duration::from_secs(1))).await;
        buckets.push(bucket);
    }
    let renew = async |ttl| {
        for (bucket, key) in buckets
            .iter()
            .flat_map(|b| keys(0..10).map(move |key| (b, key)))
        {
            if bucket.name() == "renewed-lww" {
                assert!(bucket.touch(key, ttl).await.unwrap().is_some());
                continue;
            }
            let entry = bucket.get(&key).await.unwrap().unwrap();
            let options = WriteOptions {
                ttl,
                context: Some(entry.context),
                ..WriteOptions::default()
            };
            bucket.put_with(key, entry.value, &options).await.unwrap();
        }
    };
    until_within(PURGE_TIMEOUT, "the purge", async || {
        renew(Ttl::After(GRACE)).await;
        purged(&cluster, 0).await >= 2 * 2_990
    })
    .await;
    renew(Ttl::After(Duration::from_secs(3_600))).await;

    // Every old replica is replaced in some ranges, so the new one must have the old versions.
    let new = cluster.join(0, 1).await;
    until_balanced(&admin, 4).await;
    until("the new node holds sessions", async || {
        let shares = wire::repair_report(&cluster, new).await.buckets;
        shares.iter().any(|share| share.keys > 0)
    })
    .await;
    renew(Ttl::After(Duration::from_secs(7_200))).await;
    for bucket in &buckets {
        for key in keys(0..10) {
            let found = bucket.get_with(&key, &read_at(Level::All)).await.unwrap();
            assert_eq!(found.map(|entry| entry.value), Some(key));
        }
        expect_only(bucket, 0..10, 0..100).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_longer_grace_keeps_tombstones_and_a_shorter_one_releases_them() {
    let (cluster, admin) = start("").await;
    let kept = create(&admin, "kept", Mode::Lww).await;
    let witness = create(&admin, "witness", Mode::Lww).await;
    let set_grace = async |grace| {
        let changes = BucketChanges {
            grace: Some(grace),
            ..BucketChanges::default()
        };
        admin.set_bucket("kept", &changes).await.unwrap();
    };
    set_grace(Duration::from_secs(3_600)).await;
    delete(&kept, 0..100).await;
    delete(&witness, 0..1).await;
    until_purged(&cluster, 1).await;
    assert_eq!(purged(&cluster, 0).await, 1);
    set_grace(GRACE).await;
    until_purged(&cluster, 101).await;
    set_grace(Duration::from_secs(3_600)).await;
    expect_only(&kept, 0..0, 0..100).await;
    put(&kept, 0..100, &WriteOptions::default()).await;
    expect_only(&kept, 0..100, 0..100).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_purged_lock_forgets_old_operations_and_its_versions_still_rise() {
    let (cluster, admin) = start("").await;
    let locks = create(&admin, "locks", Mode::Strong).await;
    let first = locks.put_if_absent("lock", "a").await.unwrap().version;
    let last = locks.delete_if_version("lock", &first).await.unwrap();
    until_purged(&cluster, 1).await;

    let writes = "annulet_writes_total";
    let before = wire::metric_of(&cluster, 0, writes).await;
    assert_eq!(locks.get("lock").await.unwrap(), None);
    assert_eq!(wire::metric_of(&cluster, 0, writes).await, before);

    let long_ago = "00112233445566778899aabbccddeeff-2-18bcfe56800-1";
    let resolved = locks.resolve("lock", &long_ago.parse().unwrap()).await;
    assert_eq!(resolved.unwrap(), Resolved::Forgotten);
    locks.put_if_version("lock", "b", &first).await.unwrap_err();
    let next = locks.put_if_absent("lock", "b").await.unwrap().version;
    assert!(next > last.version, "{next} after {}", last.version);
}
