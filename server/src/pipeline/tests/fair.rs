//! Flows that share a node.

use super::*;

/// A node whose sync is held, and whose clients use another bucket than [`GROUP`].
async fn contended(limits: Limits) -> Bench {
    let bench = Bench::with(limits, 1 << 30);
    let later_ms = clock::mono_ms() + 3_600_000;
    lock(&bench.pipeline.shared.turns).record_client(STRONG, later_ms);
    bench.probe.hold();
    drop(bench.spawn(vec![accept("first", 1)]));
    bench.probe.sync_begun(1).await;
    bench
}

/// Each put supersedes the previous one.
fn flood(count: u64) -> Vec<Operation> {
    let puts = (1..=count).map(|stamp| put(GROUP, "k", stamp, "v".into()));
    puts.collect()
}

#[tokio::test]
async fn a_view_and_another_bucket_overtake_a_backlog() {
    let bench = contended(one_shard()).await;
    let pipeline = &bench.pipeline;
    let flood = bench.spawn(flood(320));
    let login = bench.spawn(vec![accept("login", 2)]);
    eventually(|| pipeline.shards.jobs() == 11).await;
    // Whatever is decided after this view is refused.
    let mut next = View::clone(&pipeline.shared.parts.current.load().view);
    next.epoch += 1;
    next.buckets.retain(|bucket| bucket.number == ASYNC);
    let installing = bench.install(next);
    eventually(|| pipeline.shards.jobs() == 12).await;
    bench.probe.release();
    installing.await.unwrap().unwrap();
    assert_eq!(kinds(&login.await.unwrap().0), ["accepted"]);
    let expected = [vec!["written"; 32], vec!["unknown_bucket"; 288]].concat();
    assert_eq!(kinds(&flood.await.unwrap().0), expected);
}

#[tokio::test]
async fn a_full_flow_leaves_room_for_others_and_keeps_its_order() {
    let limits = Limits {
        operations_queued: 200,
        ..one_shard()
    };
    let bench = contended(limits).await;
    let flood = bench.spawn(flood(100));
    let mixed = bench.spawn(vec![put(GROUP, "more", 1, "v".into()), accept("login", 2)]);
    eventually(|| bench.pipeline.under_way().writes_queued == 102).await;
    bench.probe.release();
    assert_eq!(kinds(&mixed.await.unwrap().0), ["overloaded", "accepted"]);
    for answer in flood.await.unwrap().0 {
        assert!(matches!(answer, Answer::Written(one) if one.superseded.is_none()));
    }
}

#[tokio::test]
async fn a_bulk_command_reads_one_page_at_a_time_beside_clients() {
    let limits = Limits {
        reader_threads: 2,
        ..one_shard()
    };
    let bench = contended(limits).await;
    bench.probe.release();
    bench.probe.paging.hold(true);
    let scan = |flow| {
        let now = clock::now();
        let page = vec![first_page(&bench)];
        bench.pipeline.answer(1, flow, page, now, now + TIMEOUT)
    };
    let bulk = futures_util::future::join_all([Some(Flow::Bulk); 3].map(scan));
    let other = async {
        bench.probe.paging.begun(1).await;
        // It needs the second thread.
        let pages = &bench.pipeline.pages.pool;
        let ran = pages.map(Flow::Bucket(GROUP), vec![()], |_| ());
        tokio::time::timeout(TIMEOUT, ran).await.unwrap().unwrap();
        assert_eq!(bench.probe.paging.state.lock().0, 1);
        bench.probe.paging.hold(false);
    };
    for page in tokio::join!(bulk, other).0 {
        assert_eq!(kinds(&page.unwrap().answers), ["page"]);
    }
}

#[tokio::test]
async fn the_configured_minimum_rates_size_the_turns() {
    let limits = Limits {
        copy_bytes_per_second_min: 500_000_000,
        rebuild_bytes_per_second_min: 900_000_000,
        ..one_shard()
    };
    let mut turns = Bench::with(limits, 1 << 30).pipeline.shared.turns();
    turns.record_client(STRONG, 0);
    turns.record_batch(Default::default(), 2_000, 0);
    assert_eq!(turns.turn(Flow::Maintenance, 0).bytes, 1_000_000);
    assert_eq!(turns.turn(Flow::Rebuild, 0).bytes, 1_800_000);
}
