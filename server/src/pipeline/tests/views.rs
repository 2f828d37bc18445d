//! View changes while requests are in flight.

use super::*;

#[tokio::test]
async fn page_read_is_refused_if_a_new_view_deletes_its_bucket() {
    let bench = Bench::new();
    bench.probe.paging.hold(true);
    let page = bench.spawn(vec![first_page(&bench)]);
    bench.probe.paging.begun(1).await;
    let mut next = View::clone(&bench.pipeline.shared.parts.current.load().view);
    next.epoch += 1;
    next.buckets.retain(|bucket| bucket.number != GROUP);
    bench.install(next).await.unwrap().unwrap();
    bench.probe.paging.hold(false);
    assert_eq!(kinds(&page.await.unwrap().0), ["unknown_bucket"]);
}

#[tokio::test]
async fn new_view_takes_effect_between_two_batches() {
    let bench = Bench::new();
    let current = Arc::clone(&bench.pipeline.shared.parts.current);
    let mut next = View::clone(&current.load().view);
    next.epoch += 1;
    next.buckets.retain(|bucket| bucket.number != GROUP);
    bench.probe.hold();
    let first = bench.spawn(vec![put(GROUP, "first", 1, "1".into())]);
    bench.probe.sync_begun(1).await;
    let before = bench.spawn(vec![put(GROUP, "before", 1, "1".into())]);
    eventually(|| bench.pipeline.under_way().writes_queued == 2).await;
    let installing = bench.install(next);
    eventually(|| bench.pipeline.shards.jobs() == 2).await;
    assert_eq!(
        current.load().view.epoch,
        1,
        "the view overtook earlier writes"
    );
    bench.probe.release();
    assert_eq!(kinds(&first.await.unwrap().0), ["written"]);
    assert_eq!(kinds(&before.await.unwrap().0), ["written"]);
    installing.await.unwrap().unwrap();
    assert_eq!(current.load().view.epoch, 2);
    let note = bench.probe.inner.read(Family::Notes, &["note".into()]);
    assert_eq!(note, [Ok(Some(Bytes::from("1")))]);
    let after = bench.spawn(vec![put(GROUP, "after", 1, "1".into())]);
    assert_eq!(kinds(&after.await.unwrap().0), ["unknown_bucket"]);
}

#[tokio::test]
async fn reads_continue_while_a_new_view_is_made_durable() {
    let bench = Bench::new();
    let written = bench.ask(vec![put(GROUP, "a", 1, "1".into())]).await;
    assert_eq!(kinds(&written.unwrap()), ["written"]);
    let current = Arc::clone(&bench.pipeline.shared.parts.current);
    let mut next = View::clone(&current.load().view);
    next.epoch += 1;
    bench.probe.hold();
    let installing = bench.install(next);
    bench.probe.sync_begun(2).await;
    // Read once from memory and once through the pool.
    for cold in [false, true] {
        bench.probe.cold.store(cold, Ordering::SeqCst);
        let read = bench.ask(vec![get(GROUP, "a")]).await;
        assert_eq!(kinds(&read.unwrap()), ["found"]);
    }
    assert_eq!(
        current.load().view.epoch,
        1,
        "the view took effect before it was durable"
    );
    bench.probe.release();
    installing.await.unwrap().unwrap();
    assert_eq!(current.load().view.epoch, 2);
}

#[tokio::test]
async fn view_that_cannot_be_persisted_does_not_take_effect() {
    let bench = Bench::new();
    bench.probe.broken.store(true, Ordering::SeqCst);
    let current = Arc::clone(&bench.pipeline.shared.parts.current);
    let mut next = View::clone(&current.load().view);
    next.epoch += 1;
    let note = Change::Put(Family::Notes, "note".into(), "1".into());
    let installed = bench
        .pipeline
        .install(vec![note], Some(Arc::new(served(next))), Vec::new());
    assert_eq!(installed.await, Err(Failed));
    assert_eq!(current.load().view.epoch, 1);
    bench.pipeline.failure().await;
}
