//! The pause between passes grows with the number of peers.

use super::*;
use crate::testing::many;

/// Runs node 1, whose peers are all down, until it sleeps. Returns for how long.
fn pause_ms(cluster: &mut Cluster, logic: &mut AntiEntropy) -> u64 {
    loop {
        let local = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
        match logic.next(Scope::Region, &local) {
            Action::Ask(requests) => {
                for (peer, _) in requests {
                    logic.handle_answers(Scope::Region, &local, peer, None);
                }
            }
            Action::Maintain(work) => {
                logic.handle_progress(Scope::Region, cluster.maintain(1, work))
            }
            Action::Merge(_) => panic!("no peer has answered"),
            Action::Sleep(ms) => return ms,
        }
    }
}

#[test]
fn a_node_with_many_peers_pauses_longer_but_not_during_a_full_repair() {
    for (nodes, expected_ms, reported_ms) in [(9, INTERVAL_MS, 0), (25, 15_000, 15_000)] {
        let mut cluster = Cluster::new();
        let mut logic = AntiEntropy::default();
        cluster.view = many(nodes, vec![Bucket::new(LWW, "default")]);
        assert_eq!(pause_ms(&mut cluster, &mut logic), expected_ms);
        let report = logic.report(NodeId(1), cluster.now_ms);
        assert_eq!(report.lags[0].interval_ms, reported_ms);
        logic.start_full_repair(None);
        assert!(pause_ms(&mut cluster, &mut logic) <= INTERVAL_MS);
    }
}
