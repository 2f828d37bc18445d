//! A torn tail of the write-ahead log is dropped and recorded. Corrupt synced records are refused.

use crate::background::open;
use crate::data_directory::{refusal, used};
use crate::support::{CLUSTER, NODE, Running};
use annulet_protocol::ids::Incarnation;
use annulet_replica::metadata;
use annulet_replica::storage::{Change, Family, Store};
use annulet_server::storage::identity::{Claim, DataDirectory, Owner, Suspicion};
use annulet_server::storage::{Engine, Urgency};
use annulet_server::{Config, Server};
use bytes::Bytes;
use std::path::{Path, PathBuf};

/// The log of a stopped node: two short synced records, and a last one whose value the test sets.
struct Log {
    config: Config,
    path: PathBuf,
    bytes: Vec<u8>,
    /// Where the second and the last record start.
    starts: [usize; 2],
    _directory: tempfile::TempDir,
}

const KEYS: [&str; 3] = ["test 1", "test 2", "test 3"];
const PADDING: u8 = 0xa5;

/// A log file without its padding.
fn records(path: &Path) -> Vec<u8> {
    let mut bytes = std::fs::read(path).unwrap();
    while bytes.pop_if(|last| *last == PADDING).is_some() {}
    bytes
}

async fn log(last: impl FnOnce(Vec<u8>) -> Vec<u8>) -> Log {
    let (directory, config) = used().await;
    let store = open(&config.data.join("store"));
    let path = logs(&config).pop().unwrap();
    let write = |key: &'static str, value: Vec<u8>| {
        let put = Change::Put(Family::Notes, key.into(), value.into());
        store.write(vec![put]).unwrap();
        store.sync().unwrap();
        records(&path)
    };
    let first = write(KEYS[0], vec![1; 100]);
    let starts = [first.len(), write(KEYS[1], vec![2; 100]).len()];
    let bytes = write(KEYS[2], last(first));
    Log {
        config,
        path,
        bytes,
        starts,
        _directory: directory,
    }
}

/// The log files, oldest first.
fn logs(config: &Config) -> Vec<PathBuf> {
    let files = std::fs::read_dir(config.data.join("store")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let mut logs: Vec<_> = files.collect();
    logs.retain(|file| file.extension().is_some_and(|end| end == "log"));
    logs.sort();
    logs
}

/// A log whose second record is followed by the last one without a sync. Each is several pages.
async fn unsynced_log() -> Log {
    let (directory, config) = used().await;
    let store = open(&config.data.join("store"));
    let path = logs(&config).pop().unwrap();
    let write = |key: &'static str| {
        let put = Change::Put(Family::Notes, key.into(), vec![1; 20_000].into());
        store.write(vec![put]).unwrap();
        records(&path)
    };
    let synced = write(KEYS[0]).len();
    store.sync().unwrap();
    let starts = [synced, write(KEYS[1]).len()];
    Log {
        bytes: write(KEYS[2]),
        config,
        path,
        starts,
        _directory: directory,
    }
}

fn directory(config: &Config) -> DataDirectory {
    let owner = Owner {
        cluster: CLUSTER,
        claim: Claim::Is(NODE),
        incarnation: Incarnation::default(),
        start: Incarnation::default(),
        now_ms: 0,
    };
    DataDirectory::open(&config.data, owner).unwrap()
}

/// Starts a node on a modified log, and returns how many of the three records remain.
async fn records_after_start(log: Log) -> usize {
    std::fs::write(&log.path, &log.bytes).unwrap();
    drop(Server::bind(log.config.clone()).await.unwrap());
    let store = open(&log.config.data.join("store"));
    let opened = metadata::open::open(&store, NODE, None).unwrap();
    assert!(opened.log.is_recovering());
    let found = store.read(Family::Notes, &KEYS.map(Bytes::from));
    found.into_iter().filter_map(Result::unwrap).count()
}

#[tokio::test]
async fn small_syncs_overwrite_padding_in_each_new_file_and_large_ones_append() {
    let (_directory, config) = used().await;
    let store = open(&config.data.join("store"));
    let write = |bytes: usize| {
        let put = Change::Put(Family::Notes, "test".into(), vec![1; bytes].into());
        store.write(vec![put]).unwrap();
        store.sync().unwrap();
        let path = logs(&config).pop().unwrap();
        let length = path.metadata().unwrap().len() as usize;
        (length, length - records(&path).len())
    };
    for last_bytes in [100, 400_000, 100] {
        let lengths = [100; 5].map(write);
        assert!(
            lengths[3].1 > 0 && lengths[3].0 == lengths[4].0,
            "{lengths:?}"
        );
        assert_eq!(write(last_bytes).1 == 0, last_bytes > 100);
        // A flush starts a new file.
        store.flush_memtables().unwrap();
    }
}

#[tokio::test]
async fn padding_is_not_a_torn_tail_even_after_a_value_that_looks_like_it() {
    for (value, padding) in [
        (3, 1),
        (3, 6),
        (3, 100_000),
        (PADDING, 0),
        (PADDING, 100_000),
    ] {
        let mut log = log(|_| vec![value; 100]).await;
        // `records` cannot tell such a value from padding.
        let missing = if value == PADDING { 100 } else { 0 };
        log.bytes.extend(vec![PADDING; missing + padding]);
        std::fs::write(&log.path, &log.bytes).unwrap();
        drop(Server::bind(log.config.clone()).await.unwrap());
        let store = open(&log.config.data.join("store"));
        let opened = metadata::open::open(&store, NODE, None).unwrap();
        assert!(!opened.log.is_recovering(), "{value}, {padding}");
        let found = store.read(Family::Notes, &[KEYS[2].into()]);
        assert_eq!(found, [Ok(Some(vec![value; 100].into()))]);
    }
}

#[tokio::test]
async fn a_torn_last_record_is_dropped() {
    type Tear = fn(&mut Vec<u8>, usize);
    let tears: [Tear; 7] = [
        |bytes, last| bytes[last + 7..].fill(PADDING),
        |bytes, last| bytes[last + 7..].fill(0),
        |bytes, last| bytes[last..].fill(0),
        |bytes, last| bytes[last..].fill(0x55),
        |bytes, last| bytes[last + 20] ^= 1,
        |bytes, last| bytes.truncate(last + 3),
        |bytes, _| bytes.truncate(bytes.len() - 1),
    ];
    for (index, tear) in tears.into_iter().enumerate() {
        for (length, padding) in [(100, 0), (100, 50_000), (100_000, 0), (100_000, 9)] {
            let mut log = log(|_| vec![3; length]).await;
            tear(&mut log.bytes, log.starts[1]);
            log.bytes.extend(vec![PADDING; padding]);
            assert_eq!(records_after_start(log).await, 2, "{index}, {length}");
        }
    }
}

#[tokio::test]
async fn any_lost_page_of_the_unsynced_records_is_a_torn_tail() {
    const PAGE: usize = 4_096;
    for page in 0.. {
        let mut log = unsynced_log().await;
        let from = log.starts[0].max((log.starts[0] / PAGE + page) * PAGE);
        if from >= log.bytes.len() {
            return assert!(page >= 10);
        }
        let until = (from + 1).next_multiple_of(PAGE).min(log.bytes.len());
        log.bytes[from..until].fill(0);
        let expected = if from < log.starts[1] { 1 } else { 2 };
        assert_eq!(records_after_start(log).await, expected, "page {page}");
    }
}

/// The last record is moved to the next file, as if the log had been rotated before it.
#[tokio::test]
async fn unsynced_corruption_before_a_rotation_drops_the_newer_file_too() {
    type Corruption = fn(&mut Vec<u8>, usize);
    let damages: [Corruption; 3] = [
        |bytes, second| bytes[second + 100..second + 200].fill(0),
        |bytes, second| bytes.truncate(second + 100),
        |bytes, second| bytes.truncate(second),
    ];
    for (index, corruption) in damages.into_iter().enumerate() {
        let mut log = unsynced_log().await;
        let number: u64 = log
            .path
            .file_stem()
            .unwrap()
            .to_str()
            .unwrap()
            .parse()
            .unwrap();
        let newer = log.path.with_file_name(format!("{:06}.log", number + 100));
        std::fs::write(newer, log.bytes.split_off(log.starts[1])).unwrap();
        corruption(&mut log.bytes, log.starts[0]);
        assert_eq!(records_after_start(log).await, 1, "{index}");
    }
}

#[tokio::test]
async fn corruption_in_a_log_without_markers_is_refused_if_any_record_follows() {
    let (_directory, config) = used().await;
    let path = config.data.join("store");
    let options = rocksdb::Options::default();
    let families = rocksdb::DB::list_cf(&options, &path).unwrap();
    let earlier_release = rocksdb::DB::open_cf(&options, &path, families).unwrap();
    for key in KEYS {
        earlier_release.put(key, [1; 100]).unwrap();
    }
    drop(earlier_release);
    let path = logs(&config).pop().unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let error = refusal(&config).await.to_string();
    assert!(error.contains("before its last record"), "{error}");
}

#[tokio::test]
async fn a_value_that_looks_like_a_log_record_is_not_taken_for_one() {
    let mut log = log(|record| [record, vec![3; 100]].concat()).await;
    let length = log.bytes.len();
    log.bytes[length - 50..].fill(0);
    assert_eq!(records_after_start(log).await, 2);
}

#[tokio::test]
async fn corruption_before_the_last_record_is_refused_and_left_in_place() {
    type Corruption = fn(&mut [u8]);
    let damages: [Corruption; 4] = [
        |record| record[20] ^= 1,
        // The length then reaches past the end of the file, as that of a truncated record does.
        |record| record[5] ^= 0x10,
        |record| record[6] = 0x77,
        |record| record.fill(0),
    ];
    for corruption in damages {
        for length in [100, 100_000] {
            let mut log = log(|_| vec![3; length]).await;
            corruption(&mut log.bytes[log.starts[0]..log.starts[1]]);
            std::fs::write(&log.path, &log.bytes).unwrap();
            let error = refusal(&log.config).await.to_string();
            assert!(error.contains("before its last record"), "{error}");
            assert!(std::fs::read(&log.path).unwrap() == log.bytes);
        }
    }
}

#[tokio::test]
async fn a_corrupt_last_record_of_an_older_file_is_refused() {
    let mut log = log(|_| vec![3; 100]).await;
    let store = open(&log.config.data.join("store"));
    let later = Change::Put(Family::Notes, "test 4".into(), Bytes::new());
    store.write(vec![later]).unwrap();
    drop(store);
    log.bytes[log.starts[1] + 20] ^= 1;
    std::fs::write(&log.path, &log.bytes).unwrap();
    let error = refusal(&log.config).await.to_string();
    assert!(error.contains("Corruption"), "{error}");
}

/// Padding can be appended to a file that RocksDB has just closed, and is then never synced.
#[tokio::test]
async fn lost_padding_of_an_older_file_loses_no_record() {
    for zeros in [0..4_096, 8_192..12_288, 90_000..100_000] {
        let mut log = log(|_| vec![3; 100]).await;
        let store = open(&log.config.data.join("store"));
        let later = Change::Put(Family::Notes, "test 4".into(), Bytes::new());
        store.write(vec![later]).unwrap();
        drop(store);
        let mut padding = vec![PADDING; 100_000];
        padding[zeros].fill(0);
        log.bytes.extend(padding);
        std::fs::write(&log.path, &log.bytes).unwrap();
        drop(Server::bind(log.config.clone()).await.unwrap());
        let store = open(&log.config.data.join("store"));
        let opened = metadata::open::open(&store, NODE, None).unwrap();
        assert!(!opened.log.is_recovering());
        let found = store.read(Family::Notes, &[KEYS[2].into(), "test 4".into()]);
        assert!(found.iter().all(|entry| matches!(entry, Ok(Some(_)))));
    }
}

#[tokio::test]
async fn after_a_crash_a_missing_log_is_refused_and_an_emptied_one_counts_as_torn() {
    let (_directory, config) = used().await;
    drop(Server::bind(config.clone()).await.unwrap());
    let logs = logs(&config);
    logs.iter()
        .for_each(|log| std::fs::remove_file(log).unwrap());
    let why = refusal(&config).await.to_string();
    assert!(why.contains("`store/*.log`, is missing"), "{why}");

    std::fs::write(logs.last().unwrap(), []).unwrap();
    drop(Server::bind(config.clone()).await.unwrap());
    let store = open(&config.data.join("store"));
    let opened = metadata::open::open(&store, NODE, None).unwrap();
    assert!(opened.log.is_recovering());
}

#[tokio::test]
async fn a_crash_after_space_was_reclaimed_needs_no_recovery() {
    let (_directory, config) = used().await;
    drop(Server::bind(config.clone()).await.unwrap());
    let store = open(&config.data.join("store"));
    let put = Change::Put(Family::Notes, "test".into(), "value".into());
    store.write(vec![put]).unwrap();
    store.flush_memtables().unwrap();
    store.reclaim(Urgency::Requested, &|| u64::MAX).unwrap();
    drop(store);
    drop(Server::bind(config.clone()).await.unwrap());
    let store = open(&config.data.join("store"));
    let opened = metadata::open::open(&store, NODE, None).unwrap();
    assert!(!opened.log.is_recovering());
}

#[tokio::test]
async fn a_suspicion_survives_clean_stops_until_it_is_cleared() {
    let (_directory, config) = used().await;
    let mut first = directory(&config);
    assert_eq!(first.suspicion(), Suspicion::default());
    first.prepare(true).unwrap();
    first.complete().unwrap();
    drop(first);
    directory(&config).close(true);
    let mut third = directory(&config);
    let both = Suspicion {
        torn_tail: true,
        unclean_stop: true,
    };
    assert_eq!(third.suspicion(), both);
    third.clear_suspicion().unwrap();
    drop(third);
    Running::start(config.clone()).await.stop().await.unwrap();
    assert_eq!(directory(&config).suspicion(), Suspicion::default());
}
