use super::full::SILENT_MS_MAX;
use super::*;
use annulet_coordinator::{Error, ErrorKind};
use annulet_protocol::repair::status::{BucketShare, FullRepair, PurgeDelayCause, RepairLag};

fn member() -> Member {
    Member {
        id: NodeId(1),
        address: "kv-1:7400".into(),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
        state: MemberState::Active,
    }
}

fn reporting(fill: impl FnOnce(&mut RepairReport)) -> MemberRepair {
    let mut report = RepairReport::default();
    fill(&mut report);
    MemberRepair::new(&member(), Ok(report))
}

fn status(members: Vec<MemberRepair>) -> RepairStatus {
    let limits = [(7, SizeLimit::new(4096, true))].into();
    RepairStatus { members, limits }
}

#[test]
fn headers_are_counted_for_one_copy_and_evictions_and_reads_for_all_nodes() {
    let size = |hits, misses| {
        let mut share = BucketShare::default();
        (share.bucket, share.ring_ppb) = (7, 1_000_000_000);
        (share.headers, share.evictions) = (30, 10);
        (share.hits, share.misses) = (hits, misses);
        let node = reporting(|report| report.buckets.push(share));
        status(vec![node; 3]).bucket_sizes()[&7]
    };
    let read = size(3, 1);
    assert_eq!((read.headers, read.evictions, read.hits), (30, 30, 9));
    assert_eq!(read.limit, Some(SizeLimit::new(4096, true)));
    assert_eq!(read.hit_ratio(), Some(0.75));
    assert_eq!(size(0, 0).hit_ratio(), None);
}

#[test]
fn bucket_size_is_the_size_of_one_copy() {
    let check = |shares: &[(u64, u64)], expected: Option<u64>| {
        let node = |&(ring_ppb, keys): &(u64, u64)| {
            let mut share = BucketShare::default();
            (share.bucket, share.ring_ppb) = (7, ring_ppb);
            (share.keys, share.bytes) = (keys, keys);
            reporting(|report| report.buckets.push(share))
        };
        let mut members: Vec<_> = shares.iter().map(node).collect();
        members.push(MemberRepair::new(&member(), Err("down".into())));
        let status = status(members);
        let size = status.bucket_size(7);
        assert_eq!(size.map(|size| size.keys), expected, "{shares:?}");
        assert_eq!(size.map(|size| size.bytes), expected, "{shares:?}");
        assert_eq!(status.bucket_size(8), None);
    };
    check(&[(1_000_000_000, 100); 3], Some(100));
    check(&[(750_000_000, 70), (250_000_000, 31)], Some(101));
    check(&[(250_000_000, 25)], Some(100));
    check(&[(333_333_333, 1); 3], Some(3));
    check(&[(1_000_000_000, 0)], Some(0));
    check(&[(1, u64::MAX); 2], Some(u64::MAX));
    check(&[(0, 5)], None);
    check(&[], None);
}

#[test]
fn a_delay_that_several_nodes_report_is_listed_once() {
    let delay = |bucket| PurgeDelay::new(bucket, PurgeDelayCause::Unreachable, Some(NodeId(3)));
    let members = vec![
        reporting(|report| report.purge_delays = vec![delay(2)]),
        reporting(|report| report.purge_delays = vec![delay(1), delay(2)]),
    ];
    assert_eq!(status(members).purge_delays(), [1, 2].map(delay));
}

#[test]
fn the_lag_is_the_longest_once_every_peer_has_been_compared() {
    let check = |lags: &[(u64, bool)], expected| {
        let lag = |&(lag_ms, compared): &(u64, bool)| {
            let mut lag = RepairLag::default();
            (lag.lag_ms, lag.compared) = (lag_ms, compared);
            lag
        };
        let node = reporting(|report| report.lags = lags.iter().map(lag).collect());
        assert_eq!(node.lag_ms(), expected, "{lags:?}");
    };
    check(&[], Some(0));
    check(&[(5, true), (9, true)], Some(9));
    check(&[(5, false), (9, true)], None);
}

fn full(number: u64, finished: bool, failed: u64) -> FullRepair {
    let mut full = FullRepair::default();
    (full.number, full.finished, full.failed) = (number, finished, failed);
    full
}

#[test]
fn a_node_that_does_not_accept_a_repair_is_unreachable_or_too_old() {
    let state = |kind| RepairProgress::new(member(), Err(Error::new(kind, "no"))).state;
    assert_eq!(state(ErrorKind::InvalidInput), RepairState::Unsupported);
    assert_eq!(state(ErrorKind::Unavailable), RepairState::Unreachable);
}

#[test]
fn node_reports_determine_the_repair_state() {
    use RepairState::{Failed, Finished, Restarted, Running, Unreachable};
    #[track_caller]
    fn check(polls: &[(u64, Result<Option<FullRepair>>)], expected: RepairState) {
        let mut progress = RepairProgress::new(member(), Ok(full(2, false, 0)));
        for (now_ms, answer) in polls {
            assert_eq!(progress.state, Running);
            progress.handle_report(answer.clone(), *now_ms);
        }
        assert_eq!(progress.state, expected);
    }
    let shows = |number, finished, failed| Ok(Some(full(number, finished, failed)));
    let silent = || Err(Error::new(ErrorKind::Unavailable, "down"));
    // The end of an earlier repair is not the end of this one, but the end of a later one is.
    check(&[(1, shows(1, true, 0))], Restarted);
    check(&[(1, shows(2, true, 0))], Finished);
    check(&[(1, shows(2, false, 9)), (2, shows(3, true, 0))], Finished);
    check(&[(1, shows(2, true, 9))], Failed);

    check(&[(1, silent()), (2, shows(2, false, 0))], Running);
    check(&[(SILENT_MS_MAX, silent())], Running);
    check(&[(1, silent()), (SILENT_MS_MAX, silent())], Unreachable);

    check(&[(1, shows(2, false, 0)), (2, Ok(None))], Restarted);
    check(
        &[(1, shows(2, false, 0)), (2, shows(1, true, 0))],
        Restarted,
    );
    check(&[(1, silent()), (2, Ok(None))], Restarted);
    check(&[(1, Ok(None))], Restarted);
}
