//! A peer may drop its copy of what a node reports, so the answers wait for the sync.

use super::*;
use annulet_protocol::repair::Confirm;

#[tokio::test]
async fn peer_reads_wait_for_durability_in_async_buckets_too() {
    for kind in ["found", "repair"] {
        let bench = Bench::new();
        bench.probe.hold();
        let write = vec![put(ASYNC, "a", 1, "1".into())];
        assert_eq!(kinds(&bench.ask(write).await.unwrap()), ["written"]);
        let served = bench.pipeline.shared.parts.current.load();
        let hash = served.view.hash(ASYNC, b"a");
        let confirm = Operation::Repair(RepairQuestion::Confirm(Confirm {
            bucket: ASYNC,
            from: hash,
            until: hash,
            records_max: 1,
            digest: 0,
        }));
        let asked = if kind == "found" {
            get(ASYNC, "a")
        } else {
            confirm
        };
        let reported = async || {
            let arrived = clock::now();
            let deadline = arrived + TIMEOUT;
            let answered = bench
                .pipeline
                .answer_peer(1, None, vec![asked.clone()], arrived, deadline)
                .await;
            (kinds(&answered.unwrap().answers), bench.probe.syncs())
        };
        let release = async {
            bench.probe.sync_begun(1).await;
            bench.probe.release();
        };
        let (first, ()) = tokio::join!(reported(), release);
        assert_eq!(first, (vec![kind], 1), "it must wait for the next sync");
        let again = reported().await;
        assert_eq!(again, first, "a durable record needs no further sync");
    }
}
