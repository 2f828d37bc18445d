//! Node 4 replaces the leaving node 3 in one of two partitions, and node 2 in the other.

use super::*;
use crate::fair::Priority;

const LEAVING: NodeId = NodeId(3);

fn streamer(own: u64, degraded: u32) -> Streamer {
    let mut view = view();
    let mut members = view.members.to_vec();
    members[2].state = MemberState::Leaving;
    view.members = members.into_iter().collect();
    view.table.halve();
    for (partition, replaced) in [(degraded, 2), (1 - degraded, 1)] {
        view.table.regions[0].set(partition, &[0, replaced]);
        let joint = Joint {
            partition,
            region: view.table.regions[0].region.clone(),
            next: vec![0, 3],
        };
        view.table.open(joint, view.epoch);
    }
    let mut streamer = Streamer::default();
    streamer.follow(&view, NodeId(own));
    streamer
}

#[test]
fn sender_and_receiver_give_priority_only_while_the_leaving_replica_is_unreachable() {
    for own in [1, 4] {
        let mut rebuilds = streamer(own, 0).rebuilds;
        assert_eq!(rebuilds.suspects(), [LEAVING]);
        for (has_answered, expected) in [(false, Priority::Rebuild), (true, Priority::Normal)] {
            rebuilds.handle_probe(LEAVING, has_answered);
            let found =
                [0, 1].map(|partition| rebuilds.priority(KeyHash::token_range(partition, 2).0));
            assert_eq!(found, [expected, Priority::Normal]);
        }
    }
    assert!(streamer(2, 0).rebuilds.suspects().is_empty());
}

#[test]
fn a_partition_that_has_lost_a_replica_is_streamed_first() {
    for degraded in [0, 1] {
        let mut streamer = streamer(4, degraded);
        streamer.rebuilds.handle_probe(LEAVING, false);
        let first = streamer.next(NodeId(4), &[], NOW_MS).unwrap();
        assert_eq!(first.asked.from.partition(2), degraded);
    }
}

#[test]
fn a_dead_source_is_tried_once_and_still_does_not_count_towards_the_majority() {
    let mut cluster = Cluster::new();
    cluster.open(&[0, 1, 3]);
    for (is_dead, read, is_done) in [(false, 2, false), (true, 1, false), (true, 2, true)] {
        let mut streamer = Streamer::default();
        streamer.follow(&cluster.view, NodeId(4));
        streamer.rebuilds.handle_probe(LEAVING, !is_dead);
        for (job, progress) in &mut streamer.jobs {
            progress.is_done = job.source.0 <= read;
            progress.failures = if job.source == LEAVING { 1 } else { 3 };
        }
        assert_eq!(cluster.done(&streamer, 4), is_done);
    }
}

#[test]
fn a_hung_source_costs_one_timeout_and_is_read_again_when_it_returns() {
    const HUNG: NodeId = NodeId(2);
    const OWN: NodeId = NodeId(4);
    let mut cluster = Cluster::new();
    let mut streamer = Streamer::default();
    // Streams a new move until a request goes to the hung source.
    let mut stream = |streamer: &mut Streamer| {
        cluster.view = View {
            epoch: cluster.view.epoch,
            ..view()
        };
        cluster.open(&[0, 1, 3]);
        streamer.follow(&cluster.view, OWN);
        loop {
            let request = cluster.next(streamer, 4, NOW_MS).unwrap();
            if request.source == HUNG {
                return (request, cluster.done(streamer, 4));
            }
            cluster.take(streamer, 4, &request);
        }
    };
    let (request, is_done) = stream(&mut streamer);
    assert!(!is_done);
    assert_eq!(streamer.suspects(NOW_MS), []);
    assert_eq!(streamer.suspects(NOW_MS + 1_000), [HUNG]);
    streamer.rebuilds.handle_probe(HUNG, false);
    streamer.handle_failure(&request);

    for _ in 0..3 {
        let (_, is_done) = stream(&mut streamer);
        assert!(is_done, "a later move waited for the hung source");
        assert_eq!(streamer.suspects(NOW_MS), [HUNG]);
    }
    streamer.rebuilds.handle_probe(HUNG, true);
    let (_, is_done) = stream(&mut streamer);
    assert!(!is_done, "a source that answers was skipped");
}

#[test]
fn a_source_that_has_often_refused_is_not_starved_by_a_hung_one() {
    let mut cluster = Cluster::new();
    cluster.open(&[0, 1, 3]);
    let mut streamer = Streamer::default();
    streamer.follow(&cluster.view, NodeId(4));
    for (job, progress) in &mut streamer.jobs {
        progress.failures = if job.source == LEAVING { 10 } else { 1_000 };
    }
    let asked = (0..3).map(|timeouts| {
        let now_ms = NOW_MS + 30_000 * timeouts;
        let request = streamer.next(NodeId(4), &[], now_ms).unwrap();
        streamer.handle_failure(&request);
        request.source
    });
    assert_eq!(asked.collect::<BTreeSet<_>>().len(), 3);
}
