//! Buckets in which nothing changes cost neither comparisons nor reads.

use super::*;
use crate::repair::sweep::Found;
use crate::size_limit::expiry::ExpirySearch;

const BUCKETS: u32 = 20;

fn idle_cluster() -> Cluster {
    let mut cluster = Cluster::new();
    let more = (ASYNC + 1..=BUCKETS).map(|number| Bucket::new(number, &number.to_string()));
    cluster.view.buckets.extend(more);
    cluster.put(&REPLICAS, (LWW, "k"), Some("v"), None);
    cluster.run(20);
    assert!(compared(&mut cluster, 60).is_empty());
    cluster
}

/// Runs the cluster, and returns the buckets whose ranges were compared.
fn compared(cluster: &mut Cluster, seconds: u64) -> Vec<u32> {
    cluster.questions.clear();
    cluster.run(seconds);
    let mut buckets = BTreeSet::new();
    for question in &cluster.questions {
        if let RepairQuestion::Ranges(asked) = question {
            buckets.extend(asked.ranges.iter().map(|range| range.bucket));
        }
    }
    buckets.into_iter().collect()
}

#[test]
fn a_write_on_one_replica_is_repaired_without_comparing_other_buckets() {
    let mut cluster = idle_cluster();
    let lags = cluster.report(1).lags;
    assert!(
        lags.len() == 2
            && lags
                .iter()
                .all(|lag| lag.compared && lag.lag_ms <= INTERVAL_MS)
    );
    cluster.put(&[2], (9, "k"), Some("v"), None);
    assert_eq!(compared(&mut cluster, 5), [9]);
    assert_eq!(cluster.stored(), [2; 3]);
    cluster.run(10);
    assert!(compared(&mut cluster, 60).is_empty());
}

#[test]
fn an_idle_bucket_is_purged_when_its_tombstone_is_due() {
    let mut cluster = idle_cluster();
    cluster.put(&REPLICAS, (LWW, "k"), None, None);
    cluster.run(10);
    assert!(compared(&mut cluster, 45).is_empty());
    assert_eq!(compared(&mut cluster, 40), [LWW]);
    assert_eq!(cluster.stored(), [0; 3]);
    assert!(compared(&mut cluster, 60).is_empty());
}

#[test]
fn a_peer_that_is_down_has_a_lag_and_is_compared_when_it_returns() {
    let mut cluster = idle_cluster();
    cluster.node(3).is_up = false;
    cluster.put(&[3], (9, "k"), Some("v"), None);
    cluster.run(10);
    assert!(compared(&mut cluster, 60).is_empty());
    assert!(cluster.report(1).lags[0].lag_ms >= 70_000);
    cluster.node(3).is_up = true;
    cluster.run(5);
    assert_eq!(cluster.stored(), [2; 3]);
}

#[test]
fn an_older_peer_a_restart_and_a_full_repair_have_every_bucket_compared() {
    let events: [fn(&mut Node); 3] = [
        |node| node.is_outdated = true,
        |node| node.replica.incarnation = Incarnation([77; 16]),
        |node| assert_eq!(node.logic.start_full_repair(None).number, 1),
    ];
    for event in events {
        let mut cluster = idle_cluster();
        event(cluster.node(3));
        assert_eq!(compared(&mut cluster, 5), Vec::from_iter(1..=BUCKETS));
    }
}

#[test]
fn corruption_in_an_idle_bucket_has_its_range_scanned() {
    let mut cluster = idle_cluster();
    let (key, _) = cluster.node(1).store.entries(Family::Records).remove(0);
    cluster.node(1).fingerprints.record_corrupt(&key);
    cluster.run(5);
    assert!(
        cluster
            .node(1)
            .fingerprints
            .totals(1, (LWW, 0).into())
            .is_some()
    );
}

#[test]
fn the_routine_search_reads_only_ranges_with_a_ttl_that_may_have_expired() {
    const KEPT_MS: u64 = 100_000;
    let mut cluster = idle_cluster();
    let mut search = ExpirySearch::default();
    cluster.put(&[1], (LWW, "deleted"), None, None);
    cluster.put(&[1], (8, "lasting"), Some("v"), Some(100 * KEPT_MS));
    cluster.put(&[1], (9, "brief"), Some("v"), Some(1_000));
    for expected in [vec![], vec![1], vec![]] {
        cluster.now_ms += KEPT_MS;
        let local = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
        let steps = std::iter::from_fn(|| search.routine_step(&local, KEPT_MS, KEPT_MS));
        let tasks = steps.map(|found| Vec::from_iter(found.tasks.into_iter().map(Mutation::Task)));
        let removed: Vec<_> = tasks.map(|tasks| cluster.decide(1, &tasks).len()).collect();
        assert_eq!(removed, expected);
    }
}

#[test]
fn the_routine_search_leaves_a_value_to_a_purge_that_is_close_behind() {
    const KEPT_MS: u64 = 100_000;
    for (lag_ms, expected) in [(KEPT_MS / 8, 0), (KEPT_MS / 2, 1)] {
        let mut cluster = idle_cluster();
        cluster.put(&[1], (LWW, "brief"), Some("v"), Some(1_000));
        cluster.now_ms += KEPT_MS + 10_000;
        let marks = Marks {
            floor: Stamp::at(cluster.now_ms - KEPT_MS - lag_ms),
            ..Marks::default()
        };
        let ring = (KeyHash(0), KeyHash(u64::MAX));
        cluster.node(1).marks.set(LWW, ring, marks, &mut Vec::new());
        let local = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
        let found = |step: Option<Found>| step.map_or(0, |found| found.tasks.len());
        let routine = ExpirySearch::default().routine_step(&local, KEPT_MS, KEPT_MS);
        assert_eq!(found(routine), expected);
        let when_short = ExpirySearch::default().step(&local, |_| true, KEPT_MS);
        assert_eq!(found(when_short), 1);
    }
}
