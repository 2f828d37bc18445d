//! Nodes with full disks reject new data, keep serving reads and deletes, and lose nothing.

mod maintenance;

use crate::size_limit::expiring;
use annulet::admin::BucketSpec;
use annulet::{Bucket, Client, ErrorKind, Level, Mode, Ttl};
use annulet_tests::cluster::calls::{read_at, until, until_within, write_at};
use annulet_tests::cluster::disk::Disk;
use annulet_tests::cluster::root::skip;
use annulet_tests::cluster::{Cluster, Options, wire};
use bytes::Bytes;
use std::time::Duration;

const NODES: usize = 3;
const DISK_BYTES: u64 = 160 << 20;
const VALUE_BYTES: usize = 64 << 10;

/// Starts three nodes, each on its own small disk. Returns `None` if the test is skipped.
async fn start() -> Option<(Vec<Disk>, Cluster)> {
    start_with(NODES).await
}

async fn start_with(nodes: usize) -> Option<(Vec<Disk>, Cluster)> {
    let options = Options {
        settings: format!("write_buffer_bytes = {}", 4 << 20),
        limits: format!(
            "disk_reserve_bytes = {}\ndisk_ballast_bytes = {}\n",
            48 << 20,
            8 << 20
        ),
        ..Options::servers(nodes)
    };
    let mut cluster = Cluster::prepared(options);
    let mount = |node| Disk::mount(&cluster.data(node), DISK_BYTES);
    let mounted: Result<Vec<_>, String> = (0..nodes).map(mount).collect();
    match mounted {
        Ok(disks) => {
            cluster.start_all().await;
            Some((disks, cluster))
        }
        Err(why) => {
            skip("small disk", &why);
            None
        }
    }
}

fn value(number: usize) -> Bytes {
    // Pseudo-random, so that compression cannot shrink it.
    let mut state = number as u64 ^ 0x9e37_79b9_7f4a_7c15;
    let random = std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    });
    random.take(VALUE_BYTES).collect()
}

/// Writes values until one is rejected, and returns the number accepted.
async fn fill(bucket: &Bucket) -> usize {
    for number in 0.. {
        let all = write_at(Level::All);
        let put = bucket.put_with(format!("k{number}"), value(number), &all);
        if let Err(error) = put.await {
            assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");
            assert!(error.message().contains("disk"), "no reason given: {error}");
            assert!(error.is_retryable(), "space may be freed later: {error}");
            return number;
        }
        let most = DISK_BYTES as usize / VALUE_BYTES;
        assert!(number < most, "more was accepted than fits on the disk");
    }
    unreachable!("the range is unbounded");
}

async fn states(client: &Client) -> Vec<&'static str> {
    client
        .members()
        .await
        .into_iter()
        .map(|member| member.state)
        .collect()
}

/// Reads all `taken` keys at `all`. The first `deleted` must be absent, and the rest intact.
async fn check_all_readable(bucket: &Bucket, deleted: usize, taken: usize) {
    for number in 0..taken {
        let key = format!("k{number}");
        let entry = bucket.get_with(&key, &read_at(Level::All)).await;
        let entry = entry.unwrap_or_else(|error| panic!("{key}: {error}"));
        let expected = (number >= deleted).then(|| value(number));
        assert!(entry.map(|entry| entry.value) == expected, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_full_disks_accept_deletes_and_lose_nothing() {
    let Some((_disks, mut cluster)) = start().await else {
        return;
    };
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    let taken = fill(&bucket).await;
    assert!(taken >= 300, "only {taken} values were accepted");
    let mut more = 0;
    let noise = value(0);
    until("two nodes report a full disk", async || {
        // A full node frees its write-ahead log and overwritten values, so only new keys refill it.
        while bucket.put(format!("m{more}"), noise.clone()).await.is_ok() {
            more += 1;
        }
        states(&client)
            .await
            .iter()
            .filter(|state| **state == "full")
            .count()
            >= 2
    })
    .await;
    check_all_readable(&bucket, 0, taken).await;

    // Crash and restart with full disks.
    for node in 0..NODES {
        cluster.kill(node);
    }
    for node in 0..NODES {
        cluster.restart(node).await;
    }
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    check_all_readable(&bucket, 0, taken).await;
    let deleted = taken * 3 / 4;
    for number in 0..deleted {
        bucket
            .delete_with(format!("k{number}"), &write_at(Level::All))
            .await
            .unwrap();
    }
    check_all_readable(&bucket, deleted, taken).await;
    until("deletes free space", async || {
        bucket.put("after", value(0)).await.is_ok()
    })
    .await;
    check_all_readable(&bucket, deleted, taken).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_node_starts_and_serves_on_a_disk_filled_by_other_files() {
    let Some((disks, mut cluster)) = start().await else {
        return;
    };
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    let taken = 100;
    for number in 0..taken {
        let all = write_at(Level::All);
        let put = bucket.put_with(format!("k{number}"), value(number), &all);
        put.await.unwrap();
    }
    // A flush that runs out of space stops its node.
    for node in 0..NODES {
        let unflushed =
            async || wire::metric_of(&cluster, node, "annulet_store_memtable_bytes").await;
        until("the flushes finish", async || {
            unflushed().await < f64::from(1 << 20)
        })
        .await;
    }
    let junk: Vec<_> = disks.iter().map(Disk::fill).collect();
    let error = bucket.put("k0", "v").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");
    for node in 0..NODES {
        cluster.kill(node);
    }
    for node in 0..NODES {
        cluster.restart(node).await;
    }
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    until("all nodes report a full disk", async || {
        states(&client).await == ["full"; NODES]
    })
    .await;
    check_all_readable(&bucket, 0, taken).await;
    bucket
        .delete_with("k0", &write_at(Level::All))
        .await
        .unwrap();
    check_all_readable(&bucket, 1, taken).await;

    for path in junk {
        std::fs::remove_file(path).unwrap();
    }
    until("writes are accepted again", async || {
        bucket.put("k0", "v").await.is_ok()
    })
    .await;
    assert_eq!(bucket.get("k0").await.unwrap().unwrap().value, "v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_default_ballast_holds_a_flush_during_recovery_and_returns_afterwards() {
    const BATCHES: usize = 1_200;
    let mut cluster = Cluster::prepared(Options {
        settings: "write_buffer_bytes = '128MiB'".into(),
        limits: "# The default disk_ballast_bytes.\ndisk_reserve_bytes = '640MiB'".into(),
        ..Options::servers(1)
    });
    let mounted = Disk::mount(&cluster.data(0), 1 << 30);
    let Ok(disk) = mounted.inspect_err(|why| skip("small disk", why)) else {
        return;
    };
    cluster.start_all().await;
    let ballast = cluster.data(0).join("ballast");
    let entries = |batch| {
        let noise = value(batch);
        (0..16).map(move |at| {
            (
                Bytes::from(format!("{batch}/{at}")),
                noise.slice(at * 4_000..).slice(..4_000),
            )
        })
    };
    let bucket = cluster.client().await.bucket("single");
    for batch in 0..BATCHES {
        let written = bucket.multi_put(entries(batch)).await;
        assert!(written.iter().all(Result::is_ok), "{written:?}");
    }
    cluster.kill(0);
    // With smaller memtables the log exceeds one, as it does after a crash during a flush.
    let config = cluster.directory().join("server-0.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(config, text.replace("128MiB", "32MiB")).unwrap();
    let junk = disk.fill();
    cluster.restart(0).await;
    assert!(!ballast.exists());
    let bucket = cluster.client().await.bucket("single");
    for (key, expected) in entries(0).chain(entries(BATCHES - 1)) {
        assert!(bucket.get(key).await.unwrap().unwrap().value == expected);
    }

    std::fs::remove_file(junk).unwrap();
    until("the ballast is back", async || ballast.exists()).await;
}

/// Values of this size are stored inside their records, so a delete overwrites them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_deleting_small_values_frees_a_full_disk() {
    const BATCH: usize = 16;
    const SMALL_BYTES: usize = 4_000;
    let Some((_disks, mut cluster)) = start_with(1).await else {
        return;
    };
    let bucket = cluster.client().await.bucket("single");
    let keys = |batch| (0..BATCH).map(move |at| Bytes::from(format!("{batch}/{at}")));
    let is_taken = async |batch: usize| {
        let noise = value(batch);
        let values = (0..BATCH).map(|at| noise.slice(at * SMALL_BYTES..(at + 1) * SMALL_BYTES));
        let written = bucket.multi_put(keys(batch).zip(values)).await;
        written.iter().all(Result::is_ok)
    };
    let mut batches = 0;
    while is_taken(batches).await {
        batches += 1;
    }
    assert!(
        batches * BATCH * SMALL_BYTES > DISK_BYTES as usize / 4,
        "{batches}"
    );
    for deleted in bucket.multi_delete((0..=batches).flat_map(keys)).await {
        deleted.unwrap();
    }
    for batch in batches + 1..batches * 7 / 4 {
        until("deletes free space", async || is_taken(batch).await).await;
    }
    assert!(cluster.stop(0), "{}", cluster.log(0));
}

/// Fills the disks with values that expire, with default settings for expiry, and reads none.
async fn expired_values_free_full_disks(nodes: usize, mode: Mode) {
    let Some((_disks, cluster)) = start_with(nodes).await else {
        return;
    };
    let admin = cluster.admin().await;
    for (name, mode) in [("pages", mode), ("locks", Mode::Strong)] {
        let spec = BucketSpec {
            replicas: Some(nodes as u8),
            ..BucketSpec::new(mode)
        };
        admin.create_bucket_with(name, &spec).await.unwrap();
    }
    let pages = admin.bucket("pages");
    let ttl = Duration::from_secs(10);
    let put = async |number| {
        pages
            .put_with(format!("k{number}"), value(number), &expiring(ttl))
            .await
    };
    if mode == Mode::Siblings {
        pages.put("k0", value(0)).await.unwrap();
    } else {
        put(0).await.unwrap();
        assert!(pages.touch("k0", Ttl::Never).await.unwrap().is_some());
    }
    let mut number = 1;
    while put(number).await.is_ok() {
        number += 1;
        assert!(
            number < 4 * DISK_BYTES as usize / VALUE_BYTES,
            "the disks do not fill"
        );
    }
    let wanted = number + number.min(1_500) / 2;
    until_within(
        ttl + Duration::from_secs(60),
        "half as many fit again",
        async || {
            while number < wanted && put(number).await.is_ok() {
                number += 1;
            }
            number == wanted && admin.bucket("locks").lock("job", ttl).await.is_ok()
        },
    )
    .await;
    assert!(pages.get("k0").await.unwrap().unwrap().value == value(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_expired_strong_values_free_the_disk_of_a_single_node() {
    expired_values_free_full_disks(1, Mode::Strong).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_expired_values_free_the_disks_of_three_nodes_in_every_mode() {
    for &mode in Mode::ALL {
        expired_values_free_full_disks(NODES, mode).await;
    }
}
