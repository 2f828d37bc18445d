//! Nodes with corrupt files never serve corrupt data, and restore it from the other replicas.

use annulet::{Bucket, Client, Level};
use annulet_replica::storage::{Change, Family, Store};
use annulet_server::storage::Engine;
use annulet_server::storage::rocks::{RocksStore, Sizes};
use annulet_tests::cluster::calls::{MOVES, read_at, until, until_within, write_at};
use annulet_tests::cluster::{Cluster, Options, wal, wire};
use bytes::Bytes;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::xxh3_64;

const KEYS: usize = 400;
/// The node whose files are corrupted.
const VICTIM: usize = 2;

fn key(number: usize) -> String {
    format!("k{number}")
}

/// Returns a short value or, for every eighth key, one that is stored in a blob file. Values are
/// incompressible, so that a flipped bit hits a value and not the file's metadata.
fn value(number: usize) -> Bytes {
    let length = if number.is_multiple_of(8) {
        20_000
    } else {
        100
    };
    let word = |word: usize| xxh3_64(&(number << 16 | word).to_be_bytes()).to_be_bytes();
    (0..).flat_map(word).take(length).collect()
}

/// Starts three nodes with the same keys and kills the last. All its data is in its WAL.
async fn start_and_kill_victim() -> Cluster {
    let options = Options {
        limits: "damage_wait_ms = 1\nsweep_ms = 10\nreclaim_ms = 600000\n".into(),
        ..Options::servers(3)
    };
    let mut cluster = Cluster::start_with(options).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    for number in 0..KEYS {
        let put = write_at(Level::All);
        bucket
            .put_with(key(number), value(number), &put)
            .await
            .unwrap();
    }
    client.close().await;
    cluster.kill(VICTIM);
    cluster
}

fn store(cluster: &Cluster) -> PathBuf {
    cluster.data(VICTIM).join("store")
}

/// Returns the store's files with this extension, sorted by name. Skips the `Notes` family,
/// because a node with a corrupt metadata log does not start.
fn files(store: &Path, kind: &str) -> Vec<PathBuf> {
    let all = std::fs::read_dir(store).unwrap();
    let paths = all.map(|file| file.unwrap().path());
    // The first key of that family is the first view of the metadata log.
    let has_notes = |path: &PathBuf| {
        let bytes = std::fs::read(path).unwrap();
        bytes[..bytes.len().min(16)]
            .windows(2)
            .any(|key| key == b"Eg")
    };
    let mut files: Vec<_> = paths
        .filter(|path| path.extension().is_some_and(|end| end == kind))
        .filter(|path| !has_notes(path))
        .collect();
    files.sort();
    files
}

/// Flushes all data to SST files.
fn flush(store: &Path) {
    let sizes = Sizes {
        cache: 8 << 20,
        write_buffer: 8 << 20,
        open_files: 64,
        background_jobs: 2,
    };
    let store = RocksStore::open(store, sizes, false).unwrap();
    store.flush_memtables().unwrap();
    // After a crash, a log without any record would count as emptied.
    let record = Change::Delete(Family::Notes, "absent".into());
    store.write(vec![record]).unwrap();
    store.sync().unwrap();
}

fn flip(path: &Path, at: impl Fn(usize) -> usize) {
    let mut bytes = std::fs::read(path).unwrap();
    let at = at(bytes.len());
    bytes[at] ^= 0x10;
    std::fs::write(path, bytes).unwrap();
}

/// Counts the keys that return the written value. Any other key must fail with a retryable error.
async fn served(bucket: &Bucket, level: Level) -> usize {
    let keys = (0..KEYS).map(|number| Bytes::from(key(number)));
    let entries = bucket.multi_get_with(keys, &read_at(level)).await;
    let right = |(number, entry): (usize, annulet::Result<Option<annulet::Entry>>)| match entry {
        Ok(Some(entry)) => {
            assert!(entry.value == value(number), "k{number} is served corrupt");
            true
        }
        Ok(None) => panic!("k{number} is served as absent"),
        Err(error) => {
            assert!(error.is_retryable(), "k{number}: {error}");
            false
        }
    };
    entries
        .into_iter()
        .enumerate()
        .filter(|entry| right((entry.0, entry.1.clone())))
        .count()
}

/// Connects from the corrupt node's zone. Other clients may ask that node only for headers, so
/// that it never reads the corrupt value.
async fn client_near_victim(cluster: &Cluster) -> Client {
    let mut profile = cluster.profile();
    profile.zone = Some(format!("z{VICTIM}"));
    Client::connect(profile).await.unwrap()
}

async fn metric(cluster: &Cluster, name: &str) -> f64 {
    let tls = wire::tls(cluster, Some("tester"));
    wire::metric(&cluster.address(VICTIM), &tls, name).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flipped_bits_are_detected_and_restored_from_the_replicas() {
    let mut cluster = start_and_kill_victim().await;
    let path = store(&cluster);
    flush(&path);
    let sorted = files(&path, "sst");
    let values = files(&path, "blob");
    assert!(!sorted.is_empty() && !values.is_empty());
    for file in &sorted {
        // Into the first block of data.
        flip(file, |_| 100);
    }
    for file in &values {
        flip(file, |length| length / 2);
    }
    cluster.restart(VICTIM).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    assert_eq!(served(&bucket, Level::Quorum).await, KEYS, "at quorum");
    let near = client_near_victim(&cluster).await;
    until("the corrupt records are restored", async || {
        let refused = metric(&cluster, "annulet_refusals_total").await;
        served(&near.bucket("default"), Level::One).await == KEYS
            && refused == metric(&cluster, "annulet_refusals_total").await
    })
    .await;
    assert!(metric(&cluster, "annulet_damaged_total").await > 0.0);
    assert!(metric(&cluster, "annulet_restored_total").await > 0.0);
    near.close().await;
    assert!(
        cluster.log(VICTIM).contains("corrupt"),
        "{}",
        cluster.log(VICTIM)
    );
    client.close().await;
    cluster.kill(0);
    cluster.kill(1);
    let alone = cluster.client().await;
    assert_eq!(served(&alone.bucket("default"), Level::One).await, KEYS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_records_degrade_the_cluster_while_they_wait_for_repair() {
    let mut cluster = start_and_kill_victim().await;
    let path = store(&cluster);
    flush(&path);
    for file in files(&path, "blob") {
        flip(&file, |length| length / 2);
    }
    let config = cluster.directory().join(format!("server-{VICTIM}.toml"));
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(config, text.replace("damage_wait_ms = 1\n", "")).unwrap();
    cluster.restart(VICTIM).await;
    let near = client_near_victim(&cluster).await;
    until("the node finds a corrupt record", async || {
        assert_eq!(served(&near.bucket("default"), Level::One).await, KEYS);
        metric(&cluster, "annulet_damaged_total").await > 0.0
    })
    .await;
    cluster
        .expect_findings("degraded", &["corrupt_records"])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_node_without_peers_serves_only_intact_records() {
    let mut cluster = start_and_kill_victim().await;
    let path = store(&cluster);
    flush(&path);
    files(&path, "sst")
        .iter()
        .for_each(|file| flip(file, |_| 100));
    files(&path, "blob")
        .iter()
        .for_each(|file| flip(file, |length| length / 3));
    cluster.kill(0);
    cluster.kill(1);
    cluster.restart(VICTIM).await;
    let client = cluster.client_with(|config| {
        config.timeout = std::time::Duration::from_millis(500);
    });
    let bucket = client.await.bucket("default");
    // The node first waits briefly for its peers, in case one of them detects a rollback.
    until("a key is served", async || {
        served(&bucket, Level::One).await > 0
    })
    .await;
    let right = served(&bucket, Level::One).await;
    assert!((1..KEYS).contains(&right), "{right} of {KEYS} are served");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_an_unreadable_block_can_be_decommissioned() {
    let mut cluster = Cluster::start(4).await;
    let admin = cluster.admin().await;
    let client = cluster.client().await;
    // A bucket with one replica has no other copy to restore from.
    admin.delete_bucket("single").await.unwrap();
    // Few such values fit in a block, so one block covers a small part of the ring.
    let value = |number: usize| Bytes::from(vec![number as u8; 1_500]);
    let rows = (0..1_000).map(|number| (Bytes::from(key(number)), value(number)));
    let bucket = client.bucket("default");
    let written = bucket.multi_put_with(rows, &write_at(Level::All)).await;
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    cluster.kill(VICTIM);
    let path = store(&cluster);
    flush(&path);
    let sorted = files(&path, "sst").into_iter();
    let records = sorted.max_by_key(|file| std::fs::metadata(file).unwrap().len());
    flip(&records.unwrap(), |_| 100);
    cluster.restart(VICTIM).await;

    let view = admin.newest_view().await.unwrap();
    let mut members = view.members.iter();
    let leaves = members.find(|member| member.address == cluster.address(VICTIM));
    let leaves = leaves.unwrap().id;
    admin.remove_member(leaves).await.unwrap();
    until_within(MOVES, "the node is removed", async || {
        let view = admin.newest_view().await.unwrap();
        view.member(leaves).is_none()
    })
    .await;
    let said = cluster.log(VICTIM);
    assert!(said.contains("part of the store"), "{said}");
    cluster.kill(VICTIM);
    let keys = (0..1_000).map(|number| Bytes::from(key(number)));
    let found = bucket.multi_get(keys).await;
    for (number, entry) in found.into_iter().enumerate() {
        assert_eq!(entry.unwrap().unwrap().value, value(number), "k{number}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn torn_wal_is_replayed_and_its_tail_is_restored_from_the_replicas() {
    let mut cluster = start_and_kill_victim().await;
    let log = files(&store(&cluster), "log").pop().unwrap();
    let length = wal::unpadded(&std::fs::read(&log).unwrap()).len() as u64;
    assert!(length > 10_000, "the data is not in the WAL");
    let file = std::fs::File::options().write(true).open(&log).unwrap();
    file.set_len(length - 5_000).unwrap();
    cluster.restart(VICTIM).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    assert_eq!(served(&bucket, Level::Quorum).await, KEYS);
    let all_serve = async || served(&bucket, Level::All).await == KEYS;
    until("the node has recovered its metadata", all_serve).await;
    client.close().await;
    cluster.kill(0);
    cluster.kill(1);
    let alone = cluster.client().await;
    assert_eq!(served(&alone.bucket("default"), Level::One).await, KEYS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_wal_or_missing_file_fails_startup_with_advice() {
    let mut cluster = start_and_kill_victim().await;
    let path = store(&cluster);
    let log = files(&path, "log").pop().unwrap();
    let sound = std::fs::read(&log).unwrap();
    flip(&log, |_| wal::unpadded(&sound).len() / 2);
    refuses_to_start(&mut cluster).await;
    std::fs::write(&log, sound).unwrap();

    flush(&path);
    let lost = files(&path, "sst").pop().unwrap();
    std::fs::remove_file(&lost).unwrap();
    refuses_to_start(&mut cluster).await;
    // The other replicas serve every key.
    let client = cluster.client().await;
    assert_eq!(served(&client.bucket("default"), Level::Quorum).await, KEYS);
}

async fn refuses_to_start(cluster: &mut Cluster) {
    let before = cluster.log(VICTIM).len();
    assert_eq!(cluster.try_restart(VICTIM).await, "", "the node started");
    let said = cluster.log(VICTIM).split_off(before);
    assert!(said.contains("cannot open the store"), "{said}");
    assert!(said.contains("--replace ID"), "no advice: {said}");
}
