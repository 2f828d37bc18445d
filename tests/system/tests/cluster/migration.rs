//! The migration from disk format 1, and the removal of a deleted bucket, on real nodes.

use crate::torn::until_says;
use annulet::Level;
use annulet_replica::storage::{Family, Span, Store};
use annulet_server::storage::rocks::{RocksStore, Sizes};
use annulet_tests::cluster::calls::{read_at, until};
use annulet_tests::cluster::disk::Disk;
use annulet_tests::cluster::root::skip;
use annulet_tests::cluster::{Cluster, Options, wal};
use bytes::Bytes;
use rocksdb::{DB, IteratorMode};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use xxhash_rust::xxh3::xxh3_64;

const KEYS: u64 = 6_000;

/// An incompressible value. Every hundredth one is stored separately from its record.
fn row(number: u64) -> (Bytes, Bytes) {
    let words = if number.is_multiple_of(100) {
        2_000
    } else {
        400
    };
    let word = |word: u64| xxh3_64(&(number << 32 | word).to_be_bytes()).to_be_bytes();
    let value = (0..words).flat_map(word).collect();
    (format!("k{number}").into(), value)
}

fn one_server() -> Cluster {
    Cluster::prepared(Options {
        settings: format!("write_buffer_bytes = {}", 4 << 20),
        limits: format!(
            "disk_reserve_bytes = {}\ndisk_ballast_bytes = 0\n",
            48 << 20
        ),
        ..Options::servers(1)
    })
}

async fn fill(cluster: &mut Cluster, bucket: &str, keys: u64) {
    let bucket = cluster.client().await.bucket(bucket);
    for first in (0..keys).step_by(200) {
        let written = bucket.multi_put((first..first + 200).map(row)).await;
        assert!(written.iter().all(Result::is_ok), "{written:?}");
    }
}

async fn check_all(cluster: &Cluster, keys: u64) {
    let bucket = cluster.client().await.bucket("single");
    for first in (0..keys).step_by(200) {
        let (names, values): (Vec<_>, Vec<_>) = (first..first + 200).map(row).unzip();
        let found = bucket.multi_get_with(names, &read_at(Level::One)).await;
        let found = found.into_iter().map(|entry| entry.unwrap().unwrap().value);
        assert!(found.eq(values), "from key {first}");
    }
}

/// Fills and stops the node, and rewrites its data directory in format 1, in many small files.
async fn make_format_1(cluster: &mut Cluster, keys: u64) {
    cluster.start_all().await;
    fill(cluster, "single", keys).await;
    assert!(cluster.stop(0));
    let path = cluster.data(0).join("store");
    let mut options = rocksdb::Options::default();
    options.set_target_file_size_base(1 << 20);
    let mut db = DB::open_cf(&options, &path, DB::list_cf(&options, &path).unwrap()).unwrap();
    db.create_cf("records", &options).unwrap();
    let [old, new, notes] =
        ["records", "records_by_bucket", "notes"].map(|name| db.cf_handle(name).unwrap());
    // Twice, so that the compaction has overlapping files to merge and split.
    for _ in 0..2 {
        for entry in db.iterator_cf(new, IteratorMode::Start) {
            let (mut key, record) = entry.unwrap();
            key[..12].rotate_left(4);
            db.put_cf(old, key, record).unwrap();
        }
        db.flush_cf(old).unwrap();
    }
    db.compact_range_cf(old, None::<&[u8]>, None::<&[u8]>);
    db.delete_range_cf(notes, [0xff, 0], [0xff, 0xff]).unwrap();
    db.drop_cf("records_by_bucket").unwrap();
    let identity = cluster.data(0).join("identity.toml");
    let text = std::fs::read_to_string(&identity).unwrap();
    std::fs::write(identity, text.replace("format = 2", "format = 1")).unwrap();
}

/// The length and modification time of each file in a data directory.
fn listing(data: &Path) -> BTreeMap<PathBuf, (u64, SystemTime)> {
    let files = [data.to_owned(), data.join("store")].map(|path| path.read_dir().unwrap());
    let described = files.into_iter().flatten().filter_map(|file| {
        let file = file.ok()?;
        let metadata = file.metadata().ok()?;
        Some((file.path(), (metadata.len(), metadata.modified().ok()?)))
    });
    described.collect()
}

fn tables(data: &Path) -> BTreeMap<PathBuf, u64> {
    let files = listing(data).into_iter();
    let tables = files.filter(|(path, _)| path.extension().is_some_and(|end| end == "sst"));
    tables.map(|(path, (length, _))| (path, length)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_migration_frees_space_as_it_goes_and_resumes_after_every_kill() {
    let mut cluster = one_server();
    make_format_1(&mut cluster, KEYS).await;
    let data = cluster.data(0);
    let old = tables(&data);
    let mut old_left = Vec::new();
    for kills in 0.. {
        let before = tables(&data);
        let wrote_files = async {
            let mut ticks = tokio::time::interval(Duration::from_millis(1));
            let is_new = |path: &&PathBuf| !before.contains_key(*path);
            while tables(&data).keys().filter(is_new).count() <= kills / 2 {
                ticks.tick().await;
            }
        };
        tokio::select! {
            () = cluster.restart(0) => break,
            () = wrote_files => {}
        }
        cluster.kill(0);
        let identity = std::fs::read_to_string(data.join("identity.toml")).unwrap();
        assert!(identity.contains("format = 2"), "{identity}");
        old_left.push(old.keys().filter(|path| path.exists()).count());
    }
    let is_partial = |left: &usize| (5..old.len() - 3).contains(left);
    assert!(
        old_left.iter().any(is_partial),
        "{old_left:?} of {}",
        old.len()
    );
    // Only some kills tear the log, and the node then serves nothing until it is ready.
    cluster.kill(0);
    wal::append_torn_record(&data);
    cluster.restart(0).await;
    until_says(&cluster, 0, "ready").await;
    check_all(&cluster, KEYS).await;
}

async fn check_refused(cluster: &mut Cluster, reason: &str) {
    let before = listing(&cluster.data(0));
    assert_eq!(cluster.try_restart(0).await, "");
    assert!(!cluster.ended(0).await.success());
    assert!(cluster.log(0).contains(reason), "{}", cluster.log(0));
    assert_eq!(listing(&cluster.data(0)), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_corrupt_store_is_refused_and_left_untouched() {
    let mut cluster = one_server();
    make_format_1(&mut cluster, 400).await;
    let tables = tables(&cluster.data(0)).into_iter();
    let (path, _) = tables.max_by_key(|(_, length)| *length).unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[100_000] ^= 1;
    std::fs::write(path, bytes).unwrap();
    check_refused(&mut cluster, "part of its store is unreadable").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_without_enough_space_the_directory_is_left_untouched() {
    let mut cluster = one_server();
    let disk = match Disk::mount(&cluster.data(0), 100 << 20) {
        Ok(disk) => disk,
        Err(why) => return skip("small disk", &why),
    };
    make_format_1(&mut cluster, 400).await;
    let filler = disk.fill();
    check_refused(&mut cluster, "free some space").await;
    std::fs::remove_file(filler).unwrap();
    cluster.restart(0).await;
    check_all(&cluster, 400).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_deleted_bucket_is_removed_with_its_values_even_after_a_kill() {
    let mut cluster = one_server();
    cluster.start_all().await;
    let admin = cluster.admin().await;
    let number = admin.newest_view().await.unwrap();
    let number = number.bucket_named("single").unwrap().number;
    fill(&mut cluster, "single", 2_000).await;
    admin.delete_bucket("single").await.unwrap();
    cluster.kill(0);
    cluster.restart(0).await;
    let said = format!("removed the records of a deleted or moved bucket bucket={number}");
    until("the records are removed", async || {
        cluster.log(0).contains(&said)
    })
    .await;
    assert!(cluster.stop(0));
    let sizes = Sizes {
        cache: 8 << 20,
        write_buffer: 8 << 20,
        open_files: 64,
        background_jobs: 2,
    };
    let store = RocksStore::open(&cluster.data(0).join("store"), sizes, false).unwrap();
    for family in [Family::Records, Family::Values] {
        let span = Span::prefix(&[], 1, 1).in_bucket(number);
        assert_eq!(store.range(family, &span).unwrap().entries, []);
    }
}
