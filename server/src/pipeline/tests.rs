mod cold;
mod fair;
mod peers;
mod shards;
mod views;

use super::*;
use crate::cluster_file::{BucketEntry, ClusterFile, MemberEntry};
use crate::disk::Bounds;
use crate::metrics::RefusalLabels;
use crate::storage::Entry;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::{Durability, Mode};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::message::{Read, Source, Write};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::register::message::Accept;
use annulet_protocol::register::{Change as Turned, Condition, Register, Turn};
use annulet_protocol::scan::Scan;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_replica::rules::Task;
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Batch, Change, Family, Slice, Span, Store, StoreError};
use bytes::Bytes;
use std::sync::Condvar;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

const GROUP: u32 = 1;
const ASYNC: u32 = 2;
const STRONG: u32 = 3;
/// Longer than any of these tests should take.
const TIMEOUT: Duration = Duration::from_secs(20);

const NO_BOUNDS: Bounds = Bounds {
    reserve_bytes: 0,
    soft_percent: 100,
    ballast_bytes: 0,
};

/// A gate that can block a store operation, and counts how often the operation has started.
#[derive(Default)]
struct Door {
    /// The number of starts, and whether the gate is closed.
    state: Mutex<(usize, bool)>,
    moved: Condvar,
}

impl Door {
    fn hold(&self, held: bool) {
        self.state.lock().1 = held;
        self.moved.notify_all();
    }

    fn pass(&self) {
        let mut state = self.state.lock();
        state.0 += 1;
        while state.1 {
            state = self.moved.wait(state).unwrap();
        }
    }

    /// Waits until the operation has started `count` times.
    async fn begun(&self, count: usize) {
        eventually(|| self.state.lock().0 >= count).await;
    }
}

/// An in-memory store that counts, blocks or fails its syncs, and can block page reads.
#[derive(Default)]
struct Probe {
    inner: MemoryStore,
    /// While it is set, only the key `hot` is in memory.
    cold: AtomicBool,
    disk: cold::SlowDisk,
    broken: AtomicBool,
    reads: AtomicUsize,
    syncs: AtomicUsize,
    syncing: Door,
    paging: Door,
    reading: Door,
}

impl Probe {
    fn hold(&self) {
        self.syncing.hold(true);
    }

    fn release(&self) {
        self.syncing.hold(false);
    }

    fn syncs(&self) -> usize {
        self.syncs.load(Ordering::SeqCst)
    }

    /// Waits until `count` syncs have started.
    async fn sync_begun(&self, count: usize) {
        self.syncing.begun(count).await;
    }
}

impl Store for Probe {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        self.reads.fetch_add(keys.len(), Ordering::SeqCst);
        if !keys.iter().all(|key| cold::is_hot(key)) {
            self.reading.pass();
            self.disk.read(family);
        }
        self.inner.read(family, keys)
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        self.paging.pass();
        self.disk.read(family);
        self.inner.range(family, span)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.inner.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.syncing.pass();
        if self.broken.load(Ordering::SeqCst) {
            return Err(StoreError::Failed("the disk is gone".into()));
        }
        self.inner.sync()?;
        self.syncs.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }
}

impl Engine for Probe {
    fn read_cached(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        if self.cold.load(Ordering::SeqCst) {
            return cold::read_hot(&self.inner, family, keys);
        }
        self.read(family, keys)
    }

    fn is_cached(&self, key: &[u8]) -> bool {
        !self.cold.load(Ordering::SeqCst) || cold::is_hot(key)
    }
}

fn one_shard() -> Limits {
    Limits {
        write_shards: 1,
        ..Limits::default()
    }
}

fn served(view: View) -> ServedView {
    ServedView::new(Arc::new(view))
}

struct Bench {
    probe: Arc<Probe>,
    pipeline: Arc<Pipeline>,
}

impl Drop for Bench {
    fn drop(&mut self) {
        // A failed test must not leave a thread blocked in the store.
        self.probe.release();
        self.probe.paging.hold(false);
        self.probe.reading.hold(false);
    }
}

impl Bench {
    fn new() -> Self {
        Self::with(one_shard(), 1 << 30)
    }

    fn with(limits: Limits, memory: usize) -> Self {
        Self::on_disk(NO_BOUNDS, limits, memory)
    }

    fn on_disk(bounds: Bounds, limits: Limits, memory: usize) -> Self {
        let node = NodeId(1);
        let members = vec![MemberEntry::plain(node.0)];
        let mut file = ClusterFile::new(ClusterId([1; 16]), "test", members);
        let lazy = BucketEntry {
            merge: None,
            number: ASYNC,
            name: "async".into(),
            mode: Mode::Lww,
            replicas: 1,
            durability: Durability::Async,
            read_level: Level::One,
            write_level: Level::One,
            ttl_ms: None,
        };
        let strong = BucketEntry {
            number: STRONG,
            name: "strong".into(),
            mode: Mode::Strong,
            durability: Durability::Group,
            ..lazy.clone()
        };
        file.buckets = vec![lazy, strong];
        let probe = Arc::new(Probe::default());
        let parts = Parts {
            clock: ClusterClock::new(None),
            ranges: Ranges::default(),
            replica: Replica::new(node, Incarnation::default()),
            engine: probe.clone(),
            disk: Disk::new(std::path::Path::new("/"), bounds),
            current: Arc::new(Current::new(Arc::new(served(file.view().unwrap())))),
            metrics: Arc::new(Metrics::new()),
            memory: Budget::new(memory),
        };
        let pipeline = Arc::new(Pipeline::start(parts, &limits).unwrap());
        Self { probe, pipeline }
    }

    async fn ask(&self, operations: Vec<Operation>) -> Result<Vec<Answer>, Failed> {
        self.ask_within(operations, TIMEOUT).await
    }

    async fn ask_within(
        &self,
        operations: Vec<Operation>,
        budget: Duration,
    ) -> Result<Vec<Answer>, Failed> {
        let arrived = clock::now();
        let deadline = arrived + budget;
        let answered = self
            .pipeline
            .answer(1, None, operations, arrived, deadline)
            .await;
        answered.map(|answered| answered.answers)
    }

    /// Sends a request on its own task. Returns the answers and the number of syncs done by then.
    fn spawn(&self, operations: Vec<Operation>) -> tokio::task::JoinHandle<(Vec<Answer>, usize)> {
        let pipeline = self.pipeline.clone();
        let probe = self.probe.clone();
        tokio::spawn(async move {
            let arrived = clock::now();
            let answered = pipeline
                .answer(1, None, operations, arrived, arrived + TIMEOUT)
                .await;
            (answered.unwrap().answers, probe.syncs())
        })
    }

    /// Installs a view with a note, on its own task.
    fn install(&self, view: View) -> tokio::task::JoinHandle<Result<(), Failed>> {
        let pipeline = self.pipeline.clone();
        let view = Arc::new(served(view));
        let note = Change::Put(Family::Notes, "note".into(), "1".into());
        tokio::spawn(async move { pipeline.install(vec![note], Some(view), Vec::new()).await })
    }
}

async fn eventually(mut condition: impl FnMut() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waiting)
        .await
        .expect("timed out waiting for the condition");
}

fn put(bucket: u32, key: &'static str, stamp: u64, value: Bytes) -> Operation {
    let op = OpId {
        client: Incarnation([9; 16]),
        sequence: stamp,
        first_sent_ms: 1,
    };
    let origin = Origin {
        stamp: Stamp::at(stamp),
        op,
    };
    Operation::Write(Write {
        bucket,
        key: key.into(),
        source: Source::FirstHand,
        record: Record::seal(bucket, key.as_bytes(), origin, Some(value), None),
        gone: false,
        forward: false,
    })
}

fn get(bucket: u32, key: &'static str) -> Operation {
    Operation::Read(Read::new(bucket, key.into()))
}

/// A Paxos accept of this operation on a new key. Every call uses the same ballot.
fn accept(key: &'static str, sequence: u64) -> Operation {
    let client = Incarnation([9; 16]);
    let turn = Turn {
        ballot: Ballot {
            number: 1,
            proposer: client,
        },
        op: OpId {
            client,
            sequence,
            first_sent_ms: 1,
        },
        since: None,
        now_ms: 1,
    };
    let delete = Turned::Delete {
        condition: Condition::Always,
    };
    let at = (STRONG, key.as_bytes());
    let changed = Register::unwritten(at.0, at.1).change(at, &turn, &delete);
    Operation::Accept(Box::new(Accept {
        bucket: STRONG,
        key: key.into(),
        ballot: turn.ballot,
        next: None,
        head: changed.register.head,
        log: changed.register.log,
        value: Bytes::new(),
        held: None,
    }))
}

fn kinds(answers: &[Answer]) -> Vec<&'static str> {
    let kind = |answer: &Answer| match answer {
        Answer::FoundHead(_) | Answer::Siblings(_) => "found",
        Answer::Refused(refusal) => refusal.kind.as_str(),
        other => other.name(),
    };
    answers.iter().map(kind).collect()
}

#[tokio::test]
async fn write_and_reads_of_its_key_wait_for_the_sync() {
    let bench = Bench::new();
    bench.probe.hold();
    let write = bench.spawn(vec![put(GROUP, "a", 1, "1".into())]);
    bench.probe.sync_begun(1).await;
    let before = bench.probe.reads.load(Ordering::SeqCst);
    let read = bench.spawn(vec![get(GROUP, "a")]);
    let other = bench.spawn(vec![get(GROUP, "b")]);
    let (answers, syncs) = other.await.unwrap();
    assert_eq!(
        (kinds(&answers), syncs),
        (vec!["absent"], 0),
        "a read of another key must not wait for the sync"
    );
    eventually(|| bench.probe.reads.load(Ordering::SeqCst) >= before + 2).await;
    assert!(!write.is_finished() && !read.is_finished());
    bench.probe.release();
    let (answers, syncs) = write.await.unwrap();
    assert_eq!((kinds(&answers), syncs), (vec!["written"], 1));
    let (answers, syncs) = read.await.unwrap();
    assert_eq!((kinds(&answers), syncs), (vec!["found"], 1));
}

#[tokio::test]
async fn pipeline_is_stuck_while_a_sync_hangs_but_not_while_idle() {
    let mut bench = Bench::new();
    let pipeline = Arc::get_mut(&mut bench.pipeline).unwrap();
    pipeline.unresponsive_after = Duration::ZERO;
    assert!(!bench.pipeline.is_stuck());
    bench.probe.hold();
    let write = bench.spawn(vec![put(GROUP, "a", 1, "1".into())]);
    bench.probe.sync_begun(1).await;
    assert!(bench.pipeline.is_stuck());
    bench.probe.release();
    assert_eq!(kinds(&write.await.unwrap().0), ["written"]);
    eventually(|| !bench.pipeline.is_stuck()).await;
}

#[tokio::test]
async fn writes_that_arrive_during_a_sync_share_the_next_one() {
    const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    let bench = Bench::new();
    bench.probe.hold();
    let first = bench.spawn(vec![put(GROUP, "first", 1, "1".into())]);
    bench.probe.sync_begun(1).await;
    let more = KEYS.map(|key| bench.spawn(vec![put(GROUP, key, 1, "1".into())]));
    eventually(|| bench.pipeline.under_way().writes_queued == 1 + KEYS.len()).await;
    bench.probe.release();
    assert!(first.await.unwrap().1 >= 1);
    for write in more {
        assert_eq!(kinds(&write.await.unwrap().0), ["written"]);
    }
    assert_eq!(bench.probe.syncs(), 2);
    assert_eq!(bench.pipeline.under_way().writes_queued, 0);
}

#[tokio::test]
async fn failed_sync_is_reported_and_fails_all_later_requests() {
    let bench = Bench::new();
    bench.probe.broken.store(true, Ordering::SeqCst);
    bench.probe.hold();
    let pipeline = bench.pipeline.clone();
    let arrived = clock::now();
    let write = vec![put(GROUP, "a", 1, "1".into())];
    let write = tokio::spawn(async move {
        let answered = pipeline
            .answer(1, None, write, arrived, arrived + TIMEOUT)
            .await;
        answered.map(|answered| answered.answers)
    });
    bench.probe.sync_begun(1).await;
    bench.probe.release();
    assert_eq!(write.await.unwrap(), Err(Failed));
    bench.pipeline.failure().await;
    assert!(
        bench
            .pipeline
            .failed()
            .unwrap()
            .contains("the disk is gone")
    );
    assert_eq!(
        bench.ask(vec![get(GROUP, "a")]).await,
        Err(Failed),
        "a write that never became durable was read"
    );
    assert_eq!(bench.ask(vec![get(GROUP, "b")]).await, Err(Failed));
    assert_eq!(
        bench.ask(vec![put(GROUP, "b", 1, "1".into())]).await,
        Err(Failed)
    );
    bench.pipeline.stop();
}

#[tokio::test]
async fn writes_of_async_buckets_are_acknowledged_at_once_and_synced_soon() {
    let bench = Bench::new();
    bench.probe.hold();
    let answers = bench
        .ask(vec![put(ASYNC, "a", 1, "1".into())])
        .await
        .unwrap();
    assert_eq!((kinds(&answers), bench.probe.syncs()), (vec!["written"], 0));
    let answers = bench.ask(vec![get(ASYNC, "a")]).await.unwrap();
    assert_eq!((kinds(&answers), bench.probe.syncs()), (vec!["found"], 0));
    bench.probe.release();
    eventually(|| bench.probe.syncs() == 1).await;
    let answers = bench
        .ask(vec![put(ASYNC, "b", 1, "1".into())])
        .await
        .unwrap();
    assert_eq!(kinds(&answers), ["written"]);
    bench.pipeline.stop();
    assert_eq!(
        bench.probe.syncs(),
        2,
        "shutdown must sync the remaining writes"
    );
}

#[tokio::test]
async fn full_queue_refuses_with_a_retry_delay() {
    let limits = Limits {
        operations_queued: 2,
        ..one_shard()
    };
    let bench = Bench::with(limits, 1 << 30);
    bench.probe.hold();
    let two = vec![
        put(GROUP, "a", 1, "1".into()),
        put(GROUP, "b", 1, "1".into()),
    ];
    let two = bench.spawn(two);
    bench.probe.sync_begun(1).await;
    let answers = bench
        .ask(vec![put(GROUP, "c", 1, "1".into()), get(GROUP, "z")])
        .await
        .unwrap();
    assert_eq!(kinds(&answers), ["overloaded", "absent"]);
    let Answer::Refused(refusal) = &answers[0] else {
        unreachable!()
    };
    assert!(refusal.retry_after_ms.is_some_and(|ms| ms >= 10));
    bench.probe.release();
    assert_eq!(kinds(&two.await.unwrap().0), ["written", "written"]);
    let answers = bench
        .ask(vec![put(GROUP, "c", 1, "1".into())])
        .await
        .unwrap();
    assert_eq!(kinds(&answers), ["written"]);
}

#[tokio::test]
async fn a_refusal_for_a_short_timeout_names_the_timeout() {
    let bench = Bench::new();
    bench.probe.hold();
    let first = bench.spawn(vec![put(GROUP, "a", 1, "1".into())]);
    bench.probe.sync_begun(1).await;
    let admissions = &bench.pipeline.shards.admissions;
    admissions.record_latency(Flow::Bucket(GROUP), TIMEOUT);
    let second = vec![put(GROUP, "b", 1, "1".into())];
    let answers = bench.ask_within(second, TIMEOUT).await.unwrap();
    bench.probe.release();
    assert_eq!(kinds(&answers), ["overloaded"]);
    let refusal = format!("{answers:?}");
    assert!(refusal.contains("increase the timeout"), "{refusal}");
    assert_eq!(kinds(&first.await.unwrap().0), ["written"]);
}

#[tokio::test]
async fn a_queue_is_bounded_in_bytes_too() {
    let limits = Limits {
        write_bytes_queued: 1000,
        ..one_shard()
    };
    let bench = Bench::with(limits, 1 << 30);
    bench.probe.hold();
    let large = bench.spawn(vec![put(GROUP, "a", 1, Bytes::from(vec![1; 5000]))]);
    bench.probe.sync_begun(1).await;
    let answers = bench
        .ask(vec![put(GROUP, "b", 1, "1".into())])
        .await
        .unwrap();
    assert_eq!(kinds(&answers), ["overloaded"]);
    bench.probe.release();
    assert_eq!(
        kinds(&large.await.unwrap().0),
        ["written"],
        "a lone write may exceed the byte limit"
    );
}

#[tokio::test]
async fn work_past_its_deadline_is_dropped() {
    let bench = Bench::new();
    bench.probe.hold();
    let first = bench.spawn(vec![put(GROUP, "a", 1, "1".into())]);
    bench.probe.sync_begun(1).await;
    let late = vec![put(GROUP, "b", 1, "1".into()), get(GROUP, "b")];
    let late = bench.ask_within(late, Duration::ZERO);
    let (late, ()) = tokio::join!(late, async { bench.probe.release() });
    assert_eq!(kinds(&late.unwrap()), ["too_late", "too_late"]);
    assert_eq!(kinds(&first.await.unwrap().0), ["written"]);
    let answers = bench.ask(vec![get(GROUP, "b")]).await.unwrap();
    assert_eq!(kinds(&answers), ["absent"]);
    bench.probe.cold.store(true, Ordering::SeqCst);
    let late = bench
        .ask_within(vec![get(GROUP, "a")], Duration::ZERO)
        .await
        .unwrap();
    assert_eq!(kinds(&late), ["too_late"]);
}

#[tokio::test]
async fn note_past_its_deadline_is_not_written() {
    let bench = Bench::new();
    let note = |timeout| {
        let note = Task::Note {
            key: Bytes::from_static(b"key"),
            value: Some(Bytes::from_static(b"noted")),
            durable: true,
            rests_on: 0,
        };
        let pipeline = &bench.pipeline;
        pipeline.apply_within(Flow::Maintenance, vec![Mutation::Task(note)], timeout)
    };
    assert_eq!(note(Duration::ZERO).await, Ok(None));
    assert!(bench.probe.inner.entries(Family::Notes).is_empty());
    let noted = note(TIMEOUT).await.unwrap();
    assert_eq!(kinds(&noted.unwrap()), ["written"]);
    assert_eq!(bench.probe.inner.entries(Family::Notes).len(), 1);
}

#[tokio::test]
async fn busy_pipeline_refuses_work_that_would_miss_its_deadline() {
    const SLOW: Duration = Duration::from_millis(600);
    const SHORT: Duration = Duration::from_millis(1_000);
    const BACKLOG: usize = 128;
    let bench = Bench::new();
    let stay_slow = async || {
        let since = clock::now();
        eventually(|| clock::since(since) >= SLOW).await;
        bench.probe.release();
    };
    bench.probe.hold();
    let first = bench.spawn(vec![put(GROUP, "a", 1, "1".into())]);
    bench.probe.sync_begun(1).await;
    stay_slow().await;
    first.await.unwrap();
    bench.probe.hold();
    let second = bench.spawn(vec![put(GROUP, "b", 1, "1".into()); BACKLOG]);
    bench.probe.sync_begun(2).await;
    let late = vec![put(GROUP, "c", 1, "1".into())];
    let late = bench.ask_within(late, SHORT).await.unwrap();
    assert_eq!(kinds(&late), ["overloaded"]);
    let Answer::Refused(refusal) = &late[0] else {
        unreachable!()
    };
    assert!(refusal.retry_after_ms.is_some_and(|ms| ms >= 300));
    let patient = bench.spawn(vec![put(GROUP, "d", 1, "1".into())]);
    stay_slow().await;
    assert_eq!(kinds(&second.await.unwrap().0), ["written"; BACKLOG]);
    assert_eq!(kinds(&patient.await.unwrap().0), ["written"]);
    // An idle stage admits any request.
    let short = vec![put(GROUP, "e", 1, "1".into())];
    let short = bench.ask_within(short, SHORT).await.unwrap();
    assert_eq!(kinds(&short), ["written"]);
}

#[tokio::test]
async fn a_mixed_request_is_answered_in_order() {
    let bench = Bench::new();
    let operations = vec![
        get(GROUP, "a"),
        put(GROUP, "b", 1, "1".into()),
        Operation::Unknown,
        get(77, "c"),
        put(GROUP, "", 1, "1".into()),
        put(ASYNC, "d", 1, "1".into()),
    ];
    let answers = bench.ask(operations).await.unwrap();
    let expected = [
        "absent",
        "written",
        "unsupported",
        "behind",
        "too_large",
        "written",
    ];
    assert_eq!(kinds(&answers), expected);
    assert_eq!(bench.pipeline.load().in_flight, 0);
    assert_eq!(bench.ask(Vec::new()).await, Ok(Vec::new()));
}

#[tokio::test]
async fn cold_reads_use_the_pool_and_count_against_the_memory_budget() {
    // Both values would fit, but would leave too little memory for other requests.
    let bench = Bench::with(one_shard(), 25_000);
    let long = |fill: u8| Bytes::from(vec![fill; 10_000]);
    let writes = vec![put(GROUP, "a", 1, long(1)), put(GROUP, "b", 1, long(2))];
    assert_eq!(
        kinds(&bench.ask(writes).await.unwrap()),
        ["written", "written"]
    );
    bench.probe.cold.store(true, Ordering::SeqCst);
    let arrived = clock::now();
    let reads = vec![get(GROUP, "a"), get(GROUP, "b"), get(GROUP, "c")];
    let answered = bench
        .pipeline
        .answer(1, None, reads, arrived, arrived + TIMEOUT)
        .await
        .unwrap();
    assert_eq!(kinds(&answered.answers), ["found", "overloaded", "absent"]);
    assert!(bench.pipeline.under_way().message_bytes >= 10_000);
    drop(answered);
    assert_eq!(bench.pipeline.under_way().message_bytes, 0);
    for _ in 0..200 {
        let answers = bench.ask(vec![get(GROUP, "b")]).await.unwrap();
        assert_eq!(
            kinds(&answers),
            ["found"],
            "repeated cold reads must succeed"
        );
    }
}

/// A scan of the first page of the first token range.
fn first_page(bench: &Bench) -> Operation {
    let served = bench.pipeline.shared.parts.current.load();
    let (from, until) = KeyHash::token_range(0, served.view.table.partitions);
    Operation::Scan(Scan {
        bucket: GROUP,
        from,
        until,
        after: Bytes::new(),
        entries_max: 10,
        bytes_max: 1_000,
        value_bytes_max: 0,
        prefix: Bytes::new(),
        reverse: false,
        as_reads: false,
    })
}

#[tokio::test]
async fn point_read_does_not_wait_for_a_scan_page() {
    let limits = Limits {
        reader_threads: 1,
        ..one_shard()
    };
    let bench = Bench::with(limits, 1 << 30);
    let written = bench.ask(vec![put(GROUP, "a", 1, "1".into())]).await;
    assert_eq!(kinds(&written.unwrap()), ["written"]);
    bench.probe.cold.store(true, Ordering::SeqCst);
    bench.probe.paging.hold(true);
    let page = bench.spawn(vec![first_page(&bench)]);
    bench.probe.paging.begun(1).await;
    let read = bench.ask(vec![get(GROUP, "a")]).await;
    assert_eq!(kinds(&read.unwrap()), ["found"]);
    bench.probe.paging.hold(false);
    assert_eq!(kinds(&page.await.unwrap().0), ["page"]);
}

#[tokio::test]
async fn node_with_a_skewed_clock_refuses_client_writes() {
    let bench = Bench::new();
    bench.pipeline.clock().skew();
    let operations = vec![put(GROUP, "a", 1, "1".into()), get(GROUP, "a")];
    let answers = bench.ask(operations).await.unwrap();
    assert_eq!(kinds(&answers), ["skewed_clock", "absent"]);
}

#[tokio::test]
async fn full_disk_refuses_repair_writes_but_accepts_tombstones() {
    let bounds = Bounds {
        reserve_bytes: u64::MAX,
        ..NO_BOUNDS
    };
    let bench = Bench::on_disk(bounds, one_shard(), 1 << 30);
    let incoming = |key: &'static str, value: Option<Bytes>| {
        let origin = Origin {
            stamp: Stamp::at(1),
            op: OpId::default(),
        };
        Operation::Write(Write {
            bucket: GROUP,
            key: key.into(),
            source: Source::Repair,
            record: Record::seal(GROUP, key.as_bytes(), origin, value, None),
            gone: false,
            forward: false,
        })
    };
    let operations = vec![
        incoming("a", Some("1".into())),
        incoming("b", None),
        get(GROUP, "a"),
    ];
    let answers = bench.ask(operations).await.unwrap();
    assert_eq!(kinds(&answers), ["full", "written", "absent"]);
}

#[tokio::test]
async fn conflicting_accepts_under_one_ballot_are_counted_and_name_the_bucket() {
    let bench = Bench::new();
    let operations = vec![accept("a", 1), accept("a", 1), accept("a", 2)];
    let mutations = Split::of(operations.clone(), || true).mutations;
    let answers = bench.ask(operations).await.unwrap();
    assert_eq!(kinds(&answers), ["accepted", "accepted", "contradiction"]);
    assert_eq!(writer::contradicted(&mutations, &answers), [STRONG]);
    let refusals = &bench.pipeline.shared.parts.metrics.refusals;
    let kind = "contradiction";
    assert_eq!(refusals.get_or_create(&RefusalLabels { kind }).get(), 1);
}
