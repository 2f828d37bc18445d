//! A source is skipped if its fingerprints equal the target's.

use super::*;
use std::assert_matches;

const KEYS: usize = 300;

/// Three replicas with several pages of equal records, and a fourth that has cleared the range.
fn equal_replicas() -> Cluster {
    let mut cluster = Cluster::new();
    for fingerprints in &cluster.fingerprints[..3] {
        fingerprints.clear(
            &cluster.view,
            KeyHash(0),
            KeyHash(u64::MAX),
            &mut Vec::new(),
        );
    }
    let value = "x".repeat(3_000);
    for key in (0..KEYS).map(|number| number.to_string()) {
        (1..=3).for_each(|server| cluster.put(server, LWW, &key, Some(&value)));
    }
    // The new replica does not get this bucket, so it must not count.
    (1..=2).for_each(|server| cluster.put(server, NARROW, "narrow", Some("v")));
    cluster.open(&[0, 1, 3]);
    cluster.unready = vec![OwnershipChange {
        until: KeyHash(u64::MAX),
        ..OwnershipChange::at(KeyHash(0))
    }];
    let store = &cluster.servers[3].1;
    let tasks = RangeClearer::default().step(store, &cluster.view, &cluster.unready);
    let mutations: Vec<_> = tasks.unwrap().into_iter().map(Mutation::Task).collect();
    cluster.decide(4, &mutations);
    cluster.unready.clear();
    cluster
}

/// Streams to the end, and returns the number of requests to each source, in ascending order.
fn requests(cluster: &Cluster, server: usize) -> Vec<usize> {
    let (mut streamer, mut counts) = (Streamer::default(), BTreeMap::<_, usize>::new());
    streamer.follow(&cluster.view, NodeId(server as u64));
    while let Some(request) = cluster.next(&mut streamer, server, NOW_MS) {
        *counts.entry(request.source).or_default() += 1;
        cluster.take(&mut streamer, server, &request);
    }
    assert!(cluster.done(&streamer, server));
    let mut counts: Vec<_> = counts.into_values().collect();
    counts.sort_unstable();
    counts
}

#[test]
fn equal_sources_take_one_request_each() {
    let cluster = equal_replicas();
    assert_matches!(requests(&cluster, 4)[..], [1, 1, 4..=9]);
    assert_eq!(cluster.servers[3].1.entries(Family::Records).len(), KEYS);
    assert_eq!(requests(&cluster, 1), [1, 1]);
}

#[test]
fn a_source_with_one_more_tombstone_or_promise_is_not_skipped() {
    let promised = Stamp::at(NOW_MS).0 + 5;
    for source in 1..=3 {
        let cluster = equal_replicas();
        cluster.put(source, LWW, "deleted", None);
        requests(&cluster, 4);
        assert_matches!(cluster.found(4, LWW, "deleted"), Answer::Found(_));

        let cluster = equal_replicas();
        cluster.prepare(source, "promised", promised);
        requests(&cluster, 4);
        let answer = cluster.prepare(4, "promised", promised - 1);
        assert_matches!(answer, Answer::Preempted(_));
    }
}

#[test]
fn a_source_that_has_found_corruption_is_compared_page_by_page() {
    let cluster = equal_replicas();
    let (key, _) = cluster.servers[1].1.entries(Family::Records).remove(0);
    cluster.fingerprints[1].record_corrupt(&key);
    assert_matches!(requests(&cluster, 1)[..], [1, 4..=9]);
}
