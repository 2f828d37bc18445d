//! Several write shards, and prefetching.

use super::*;
use crate::pipeline::shards::shard_of;

const SHARDS: usize = 3;
const NAMES: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];

fn sharded() -> Bench {
    let limits = Limits {
        write_shards: SHARDS,
        ..Limits::default()
    };
    Bench::with(limits, 1 << 30)
}

fn key_of(shard: usize) -> &'static str {
    let is_its_own = |key: &&str| shard_of(key.as_bytes(), SHARDS) == shard;
    NAMES.into_iter().find(is_its_own).unwrap()
}

fn put_to(shard: usize) -> Vec<Operation> {
    vec![put(GROUP, key_of(shard), 1, "1".into())]
}

/// Holds a sync of the first shard, behind which the other shards wait to commit.
async fn held_in_commit(
    bench: &Bench,
) -> Vec<tokio::task::JoinHandle<Result<Vec<Answer>, Failed>>> {
    let start = |shard| {
        let pipeline = bench.pipeline.clone();
        tokio::spawn(async move {
            let now = clock::now();
            let answered = pipeline
                .answer(1, None, put_to(shard), now, now + TIMEOUT)
                .await;
            answered.map(|answered| answered.answers)
        })
    };
    bench.probe.hold();
    let mut writes = vec![start(0)];
    bench.probe.sync_begun(1).await;
    writes.extend((1..SHARDS).map(start));
    eventually(|| bench.pipeline.shared.commits.waiting() == SHARDS - 1).await;
    writes
}

#[tokio::test]
async fn a_divided_request_is_answered_in_order_and_each_key_keeps_its_own() {
    let bench = sharded();
    let puts = |stamp| NAMES.map(|key| put(GROUP, key, stamp, key.into()));
    let unknown = put(99, "a", 1, "1".into());
    let operations = [&puts(2)[..], &[unknown], &puts(1)].concat();
    let answers = bench.ask(operations).await.unwrap();
    let is_superseded = |answer: &Answer| match answer {
        Answer::Written(written) => Some(written.superseded.is_some()),
        _ => None,
    };
    let expected = [&[Some(false); 12][..], &[None], &[Some(true); 12]].concat();
    assert!(answers.iter().map(is_superseded).eq(expected));
    assert_eq!(bench.pipeline.under_way().writes_queued, 0);
}

#[tokio::test]
async fn shards_decide_during_a_sync_but_write_only_after_it_and_share_the_next() {
    let bench = sharded();
    let writes = held_in_commit(&bench).await;
    let all = Span::prefix(&[], usize::MAX, usize::MAX);
    let stored = bench.probe.inner.range(Family::Records, &all).unwrap();
    assert_eq!(stored.entries.len(), 1);
    assert!(!writes.iter().any(|write| write.is_finished()));
    bench.probe.release();
    for write in writes {
        assert_eq!(kinds(&write.await.unwrap().unwrap()), ["written"]);
    }
    assert_eq!(bench.probe.syncs(), 2);
}

#[tokio::test]
async fn a_failed_sync_fails_the_shards_that_wait_for_it() {
    let bench = sharded();
    let writes = held_in_commit(&bench).await;
    bench.probe.broken.store(true, Ordering::SeqCst);
    bench.probe.release();
    for write in writes {
        assert_eq!(write.await.unwrap(), Err(Failed));
    }
    assert_eq!(bench.probe.syncing.state.lock().0, 1, "no retry");
}

#[tokio::test]
async fn a_view_takes_effect_only_after_the_batches_of_all_shards() {
    let bench = sharded();
    let current = Arc::clone(&bench.pipeline.shared.parts.current);
    let mut next = View::clone(&current.load().view);
    next.epoch += 1;
    bench.probe.hold();
    let write = bench.spawn(put_to(1));
    bench.probe.sync_begun(1).await;
    // It has no notes, so it needs no sync of its own.
    let pipeline = bench.pipeline.clone();
    let next = Arc::new(served(next));
    let install = async move { pipeline.install(Vec::new(), Some(next), Vec::new()).await };
    let installing = tokio::spawn(install);
    eventually(|| bench.pipeline.shared.turn.try_read().is_err()).await;
    assert_eq!(current.load().view.epoch, 1);
    bench.probe.release();
    assert_eq!(kinds(&write.await.unwrap().0), ["written"]);
    installing.await.unwrap().unwrap();
    assert_eq!(current.load().view.epoch, 2);
}

#[tokio::test]
async fn uncached_records_are_read_by_the_pool_while_the_writer_is_busy() {
    let bench = Bench::new();
    bench.probe.cold.store(true, Ordering::SeqCst);
    bench.probe.hold();
    let first = bench.spawn(vec![put(GROUP, "first", 1, "1".into())]);
    bench.probe.sync_begun(1).await;
    let reads = || bench.probe.reads.load(Ordering::SeqCst);
    assert_eq!(reads(), 1, "a single write is not prefetched");
    let many = bench.spawn(NAMES.map(|key| put(GROUP, key, 1, "1".into())).into());
    eventually(|| bench.pipeline.under_way().writes_queued == 1 + NAMES.len()).await;
    assert_eq!(reads(), 1 + NAMES.len());
    bench.probe.release();
    assert_eq!(kinds(&first.await.unwrap().0), ["written"]);
    assert_eq!(kinds(&many.await.unwrap().0), ["written"; 12]);
}

#[tokio::test]
async fn the_uncached_gets_of_one_request_are_read_by_several_threads_at_once() {
    let limits = Limits {
        reader_threads: 3,
        ..one_shard()
    };
    let bench = Bench::with(limits, 1 << 30);
    let puts = NAMES.map(|key| put(GROUP, key, 1, key.into()));
    bench.ask(puts.into()).await.unwrap();
    let keys = NAMES.into_iter().chain(["absent"; 12]);
    let gets: Vec<_> = keys.map(|key| get(GROUP, key)).collect();
    let cached = bench.ask(gets.clone()).await.unwrap();
    bench.probe.cold.store(true, Ordering::SeqCst);
    bench.probe.reading.hold(true);
    let before = bench.probe.reading.state.lock().0;
    let uncached = bench.spawn(gets);
    bench.probe.reading.begun(before + 3).await;
    bench.probe.reading.hold(false);
    assert_eq!(uncached.await.unwrap().0, cached);
}
