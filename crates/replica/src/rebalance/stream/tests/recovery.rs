//! Streams beside a replica that may have lost acknowledged writes in a crash.

use super::*;
use crate::repair::marks::Loss;
use annulet_protocol::bucket::Durability;

const LOSSES: [Loss; 2] = [Loss::Async, Loss::Synced];

/// A cluster with one `async` bucket of this many replicas, whose list is moving to `next`.
fn moving(replicas: u8, next: &[u32]) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.view = three_of_four(vec![Bucket {
        replicas,
        durability: Durability::Async,
        ..Bucket::new(LWW, "lww")
    }]);
    cluster.open(next);
    cluster
}

#[test]
fn an_unrecovered_replica_serves_no_page() {
    for loss in LOSSES {
        let mut cluster = moving(3, &[0, 1, 3]);
        cluster.marks[0].begin_recovery(loss);
        cluster.marks[1].begin_recovery(loss);
        let mut streamer = Streamer::default();
        cluster.copy(&mut streamer, 4);
        assert!(!cluster.done(&streamer, 4), "{loss:?}");
        let over = streamer
            .jobs
            .iter()
            .filter(|(_, progress)| progress.is_done);
        let read: Vec<_> = over.map(|(job, _)| job.source).collect();
        assert_eq!(read, [NodeId(3)], "{loss:?}");
    }
}

#[test]
fn an_unclean_stop_delays_no_move_of_durable_buckets() {
    let mut cluster = Cluster::new();
    cluster.open(&[0, 1, 3]);
    for marks in &mut cluster.marks {
        marks.begin_recovery(Loss::Async);
    }
    for server in [1, 4] {
        let mut streamer = Streamer::default();
        cluster.copy(&mut streamer, server);
        assert!(cluster.done(&streamer, server));
    }
}

#[test]
fn a_replica_reports_its_finished_streams_only_once_it_has_recovered() {
    for loss in LOSSES {
        let mut cluster = moving(3, &[0, 1, 3]);
        let mut streamer = Streamer::default();
        cluster.copy(&mut streamer, 1);
        cluster.marks[0].begin_recovery(loss);
        assert!(!cluster.done(&streamer, 1), "{loss:?}");
        cluster.marks[0].end_recovery();
        assert!(cluster.done(&streamer, 1), "{loss:?}");
    }
}

#[test]
fn after_a_crash_only_a_future_sole_replica_streams_again() {
    for (replicas, next, resumes) in [(1, [3, 1, 2], false), (3, [0, 1, 3], true)] {
        for loss in LOSSES {
            let mut cluster = moving(replicas, &next);
            cluster.copy(&mut Streamer::default(), 4);
            cluster.marks[3].begin_recovery(loss);
            let mut streamer = Streamer::load(&cluster.servers[3].1).unwrap();
            streamer.restart_unrecovered(&cluster.view, &cluster.marks[3], NodeId(4));
            streamer.follow(&cluster.view, NodeId(4));
            assert_eq!(cluster.done(&streamer, 4), resumes, "{loss:?}");
            cluster.copy(&mut streamer, 4);
            assert!(cluster.done(&streamer, 4), "{loss:?}");
        }
    }
}
