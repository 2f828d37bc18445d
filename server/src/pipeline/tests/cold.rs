//! Keys that are not in memory, on a slow disk.

use super::*;
use crate::storage::NOT_CACHED;
use annulet_protocol::hash::storage_key;
use annulet_protocol::rebalance::CopiedEntry;
use annulet_replica::storage::layout::encode_whole;
use annulet_ring::placement::replicas::ReplicaSet;
use std::assert_matches;

/// Adds latency to reads, and records which threads make them.
#[derive(Default)]
pub(super) struct SlowDisk {
    is_slow: AtomicBool,
    /// Indexed by column family.
    in_flight: [AtomicUsize; 4],
    peak: [AtomicUsize; 4],
    by_shards: AtomicUsize,
}

impl SlowDisk {
    #[expect(clippy::disallowed_methods, reason = "the pool measures real waiting")]
    pub(super) fn read(&self, family: Family) {
        if std::thread::current().name() == Some("writer") {
            self.by_shards.fetch_add(1, Ordering::SeqCst);
        } else if self.is_slow.load(Ordering::SeqCst) {
            let others = self.in_flight[family as usize].fetch_add(1, Ordering::SeqCst);
            self.peak[family as usize].fetch_max(others + 1, Ordering::SeqCst);
            std::thread::sleep(Duration::from_millis(10));
            self.in_flight[family as usize].fetch_sub(1, Ordering::SeqCst);
        }
    }

    fn peak(&self, family: Family) -> usize {
        self.peak[family as usize].load(Ordering::SeqCst)
    }
}

pub(super) fn is_hot(key: &[u8]) -> bool {
    key.ends_with(b"hot")
}

pub(super) fn read_hot(store: &MemoryStore, family: Family, keys: &[Bytes]) -> Vec<Entry> {
    let entries = keys.iter().zip(store.read(family, keys));
    entries
        .map(|(key, entry)| if is_hot(key) { entry } else { NOT_CACHED })
        .collect()
}

const THREADS_MAX: usize = 16;

fn keys() -> impl Iterator<Item = &'static str> {
    (0..2 * THREADS_MAX).map(|number| &*number.to_string().leak())
}

fn puts(value_bytes: usize) -> Vec<Operation> {
    let value = Bytes::from(vec![7; value_bytes]);
    keys()
        .map(|key| put(GROUP, key, 1, value.clone()))
        .collect()
}

fn gets() -> Vec<Operation> {
    keys().map(|key| get(GROUP, key)).collect()
}

async fn on_slow_disk(value_bytes: usize) -> Bench {
    let limits = Limits {
        reader_threads: 2,
        reader_threads_max: THREADS_MAX,
        ..one_shard()
    };
    let bench = Bench::with(limits, 1 << 30);
    bench.ask(puts(value_bytes)).await.unwrap();
    bench.probe.cold.store(true, Ordering::SeqCst);
    bench.probe.disk.is_slow.store(true, Ordering::SeqCst);
    bench
}

/// Repeats concurrent requests until `peak` reads have overlapped, and asserts that no more did.
async fn assert_peak_reads(
    bench: &Bench,
    requests: &[Vec<Operation>],
    family: Family,
    peak: usize,
) {
    let deadline = clock::now() + TIMEOUT;
    while bench.probe.disk.peak(family) < peak && clock::now() < deadline {
        let asked = requests.iter().map(|request| bench.ask(request.clone()));
        for answers in futures_util::future::join_all(asked).await {
            assert_matches!(kinds(&answers.unwrap())[0], "found" | "written");
        }
    }
    assert_eq!(bench.probe.disk.peak(family), peak);
}

#[tokio::test]
async fn gets_puts_and_large_values_use_every_thread_alone_and_in_batches() {
    for (operations, family) in [
        (gets(), Family::Records),
        (gets(), Family::Values),
        (puts(1), Family::Records),
    ] {
        let singles: Vec<_> = operations.iter().map(|one| vec![one.clone()]).collect();
        for requests in [singles, vec![operations]] {
            let bench = on_slow_disk(10_000).await;
            assert_peak_reads(&bench, &requests, family, THREADS_MAX).await;
            assert!(bench.pipeline.shared.parts.metrics.disk.wait_seconds.get() > 0.1);
        }
    }
}

#[tokio::test]
async fn bytes_of_reads_in_flight_are_bounded() {
    let bench = on_slow_disk(READING_BYTES_MAX / 8).await;
    assert_peak_reads(&bench, &[gets()], Family::Records, THREADS_MAX).await;
    assert_peak_reads(&bench, &[gets()], Family::Values, 8).await;
}

#[tokio::test]
async fn hot_keys_are_read_and_written_while_every_reader_is_blocked() {
    let bench = on_slow_disk(1).await;
    assert_peak_reads(&bench, &[gets()], Family::Records, THREADS_MAX).await;
    bench.probe.reading.hold(true);
    let mut blocked: Vec<_> = (0..100).map(|_| bench.spawn(gets())).collect();
    blocked.push(bench.spawn(vec![put(GROUP, "cold", 1, "v".into())]));
    eventually(|| bench.pipeline.under_way().reads_queued == 100 * gets().len() + 1).await;
    for bytes in [1, 100_000] {
        let hot = vec![put(GROUP, "hot", bytes as u64, vec![0; bytes].into())];
        assert_eq!(kinds(&bench.ask(hot).await.unwrap()), ["written"]);
        assert_eq!(
            kinds(&bench.ask(vec![get(GROUP, "hot")]).await.unwrap()),
            ["found"]
        );
    }
    assert!(blocked.iter().all(|request| !request.is_finished()));
    bench.probe.disk.is_slow.store(false, Ordering::SeqCst);
}

#[tokio::test]
async fn batch_of_hits_and_misses_keeps_its_order_and_waits_for_pending_syncs() {
    for unsynced in ["hot", "cold"] {
        let bench = on_slow_disk(1).await;
        let syncs = bench.probe.syncs();
        bench.probe.hold();
        let _write = bench.spawn(vec![put(GROUP, unsynced, 1, "v".into())]);
        bench.probe.sync_begun(syncs + 1).await;
        let keys = ["cold", "0", "hot", "absent"];
        let read = bench.spawn(keys.map(|key| get(GROUP, key)).into());
        let hits = &bench.pipeline.shared.parts.metrics.reads_from_memory;
        eventually(|| hits.get() == 1 && bench.pipeline.under_way().reads_queued == 0).await;
        bench.ask(vec![get(GROUP, "1")]).await.unwrap();
        assert!(!read.is_finished());
        bench.probe.release();
        let expected = keys.map(|key| {
            if [unsynced, "0"].contains(&key) {
                "found"
            } else {
                "absent"
            }
        });
        assert_eq!(kinds(&read.await.unwrap().0), expected);
    }
}

/// The task that merges a record from another replica.
fn repair(view: &View, key: &'static str, stamp: u64) -> Mutation {
    let Operation::Write(write) = put(GROUP, key, stamp, "repaired".into()) else {
        unreachable!()
    };
    let hash = view.hash(GROUP, key.as_bytes());
    Mutation::Task(Task::Repaired {
        lists_epoch: ReplicaSet::of(view, view.bucket(GROUP).unwrap(), hash).epoch,
        merged: Default::default(),
        entry: CopiedEntry {
            key: storage_key(hash, GROUP, key.as_bytes()),
            entry: encode_whole(&write.record),
            value: None,
        },
    })
}

#[tokio::test]
async fn repairs_and_scans_prefetch_and_still_see_intervening_writes() {
    let bench = on_slow_disk(1).await;
    let pipeline = &bench.pipeline;
    let disk = &bench.probe.disk;
    let view = Arc::clone(&pipeline.shared.parts.current.load().view);
    let partitions = view.table.partitions;
    let ranges = ["hot", "0"].map(|key| {
        (
            GROUP,
            view.hash(GROUP, key.as_bytes()).partition(partitions),
        )
            .into()
    });
    let scan = Maintenance::Scan {
        partitions,
        ranges: ranges.into(),
    };
    disk.by_shards.store(0, Ordering::SeqCst);
    // The put is queued first, but is not decided until both have made their reads.
    let syncs = bench.probe.syncs();
    bench.probe.hold();
    let _first = bench.spawn(vec![put(GROUP, "hot", 1, "old".into())]);
    bench.probe.sync_begun(syncs + 1).await;
    let _second = bench.spawn(vec![put(GROUP, "hot", 3, "newest".into())]);
    eventually(|| pipeline.shards.jobs() == 1).await;
    let repairing = async {
        eventually(|| pipeline.shards.jobs() == 2).await;
        pipeline
            .apply_background(
                Flow::Maintenance,
                vec![repair(&view, "hot", 2), repair(&view, "0", 2)],
            )
            .await
    };
    let releasing = async {
        eventually(|| pipeline.shards.jobs() == 3).await;
        bench.probe.release();
    };
    let (scanned, repaired, ()) = tokio::join!(
        pipeline.maintain(Flow::Maintenance, scan),
        repairing,
        releasing
    );
    assert_eq!(scanned.unwrap().indexed, 2);
    assert_eq!(kinds(&repaired.unwrap().unwrap()), ["written"; 2]);
    assert_eq!(disk.by_shards.load(Ordering::SeqCst), 0);
    for (key, value) in [("hot", "newest"), ("0", "repaired")] {
        let found = bench.ask(vec![get(GROUP, key)]).await.unwrap();
        assert_matches!(&found[0], Answer::Found(record) if record.value == value);
    }
    let records = bench.probe.inner.entries(Family::Records);
    assert_eq!(pipeline.ranges().fingerprints.mismatches(&records), []);
}
