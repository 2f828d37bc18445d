//! Replicas find and exchange their differences.

use super::*;
use annulet_protocol::repair::status::PurgeDelay;

fn filled(count: usize) -> Cluster {
    let mut cluster = Cluster::new();
    for number in 0..count {
        cluster.put(&REPLICAS, (LWW, &number.to_string()), Some("value"), None);
    }
    cluster.run(5);
    cluster
}

#[test]
fn a_record_that_arrives_during_a_comparison_is_not_fetched() {
    let mut cluster = filled(1);
    let long = "x".repeat(100_000);
    let write = cluster.put(&[1], (LWW, "k"), Some(&long), None);
    cluster.now_ms += INTERVAL_MS;
    cluster.traffic = 0;
    let mut logic = std::mem::take(&mut cluster.node(2).logic);
    let mut lists = 0;
    while let Action::Ask(requests) = logic.next(
        Scope::Region,
        &cluster.nodes[&2].local(&cluster.view, cluster.now_ms),
    ) {
        for (peer, operations) in requests {
            use annulet_protocol::repair::RepairQuestion::List;
            if matches!(operations[..], [Operation::Repair(List(_)), ..]) {
                cluster.send(2, from(Source::Handoff, &write));
                lists += 1;
            }
            let answers = cluster.ask(peer.0, operations);
            let local = cluster.nodes[&2].local(&cluster.view, cluster.now_ms);
            logic.handle_answers(Scope::Region, &local, peer, answers);
        }
    }
    assert!(lists > 0);
    assert!(cluster.traffic < long.len(), "{}", cluster.traffic);
}

#[test]
fn a_write_on_one_replica_reaches_the_others_in_every_mode() {
    let mut cluster = Cluster::new();
    cluster.run(5);
    let long = "x".repeat(10_000);
    cluster.put(&[1], (LWW, "k"), Some(&long), None);
    cluster.put(&REPLICAS, (LWW, "deleted"), Some("v"), None);
    cluster.put(&[3], (LWW, "deleted"), None, None);
    cluster.assign_dot(1, &Siblings::default(), &long);
    cluster.assign_dot(2, &Siblings::default(), "other");
    cluster.accept(&[3], Some(text(&long)), None);
    cluster.run(10);
    for id in REPLICAS {
        assert_eq!(cluster.value(id, (LWW, "k")), Some(text(&long)));
        assert_eq!(cluster.value(id, (LWW, "deleted")), None);
        assert_eq!(values(&cluster.siblings(id)), [text(&long), text("other")]);
        // With the reserved ballot, so that reads still need no round.
        assert_eq!(cluster.register(id), cluster.register(3));
        assert!(
            cluster
                .report(id)
                .lags
                .iter()
                .all(|lag| lag.compared && lag.lag_ms <= 5_000)
        );
    }
    assert_eq!(
        cluster.register(1).accepted.unwrap().value,
        Some(text(&long))
    );
}

#[test]
fn a_reserved_ballot_is_not_copied_over_a_promise() {
    let mut cluster = Cluster::new();
    let turn = cluster.accept(&[1], Some(text("v")), None);
    let between = Ballot::last_of(turn.ballot.number);
    assert!(matches!(cluster.prepare(2, between), Answer::Promise(_)));
    cluster.run(10);
    let shown = cluster.register(2).accepted.unwrap();
    assert_eq!((shown.ballot, shown.next), (turn.ballot, None));
}

#[test]
fn traffic_grows_with_the_difference_and_not_with_the_data() {
    let mut cluster = filled(40_000);
    cluster.traffic = 0;
    cluster.run(5);
    let equal = std::mem::take(&mut cluster.traffic);
    assert!(equal < 2_000, "{equal} bytes");
    for number in 0..10 {
        cluster.put(&[1, 2], (LWW, &number.to_string()), Some("new"), None);
    }
    cluster.run(5);
    assert!(cluster.traffic < 200_000, "{} bytes", cluster.traffic);
    for number in 0..10 {
        assert_eq!(
            cluster.value(3, (LWW, &number.to_string())),
            Some(text("new"))
        );
    }
    assert_eq!(
        REPLICAS.map(|id| cluster.nodes[&id].logic.repaired()),
        [0, 0, 10]
    );
}

#[test]
fn a_replica_that_missed_everything_or_half_catches_up() {
    for held in [0, 2_000] {
        let mut cluster = filled(held);
        for number in 0..3_000 {
            cluster.put(&[1], (LWW, &format!("new{number}")), Some("v"), None);
        }
        cluster.run(5);
        assert_eq!(cluster.stored(), [held + 3_000; 3]);
    }
}

#[test]
fn incremental_fingerprints_equal_those_of_a_scan_and_survive_a_crash() {
    let mut cluster = filled(1_000);
    let twice = [Some("a"), None, Some("b")].map(|value| cluster.put(&[], (LWW, "7"), value, None));
    cluster.decide(1, &twice.map(Mutation::Write));
    cluster.put(&[1], (LWW, "8"), None, None);
    let range = RangeId::from((LWW, 0));
    let totals = |cluster: &Cluster| cluster.nodes[&1].fingerprints.totals(1, range).unwrap();
    let incremental = totals(&cluster);
    assert_eq!((incremental.entries, incremental.keys), (1_000, 999));

    cluster.restart(1, Some(Loss::Synced));
    cluster.scanned = 0;
    cluster.work(1);
    assert_eq!((totals(&cluster), cluster.scanned), (incremental, 0));

    cluster
        .node(1)
        .store
        .write(Fingerprints::discard().1)
        .unwrap();
    cluster.restart(1, None);
    cluster.work(1);
    assert!(cluster.scanned > 0);
    let due = incremental.due;
    assert_eq!(
        Totals {
            due,
            ..totals(&cluster)
        },
        incremental
    );
}

#[test]
fn the_lag_grows_behind_an_unreachable_peer_and_with_a_full_disk() {
    let mut cluster = filled(10);
    cluster.node(3).is_up = false;
    cluster.node(1).takes_values = false;
    cluster.put(&[2], (LWW, "0"), None, None);
    cluster.put(&[2], (LWW, "1"), Some("new"), None);
    cluster.run(30);
    let lags = |id| {
        cluster
            .report(id)
            .lags
            .into_iter()
            .filter(|lag| lag.lag_ms >= 30_000)
    };
    let behind = |id| lags(id).map(|lag| lag.peer.0).collect::<BTreeSet<_>>();
    assert_eq!((behind(1), behind(2)), ([2, 3].into(), [3].into()));
    assert_eq!(
        cluster.value(1, (LWW, "0")),
        None,
        "a full disk takes deletes"
    );
    assert_eq!(cluster.value(1, (LWW, "1")), Some(text("value")));
}

#[test]
fn a_full_repair_finds_a_record_that_vanished_from_the_disk() {
    let mut cluster = filled(100);
    let store = &cluster.nodes[&1].store;
    let (key, _) = store.entries(Family::Records).remove(0);
    store
        .write(vec![crate::storage::Change::Delete(Family::Records, key)])
        .unwrap();
    cluster.run(10);
    assert_eq!(cluster.stored(), [99, 100, 100]);
    let number = cluster.node(1).logic.start_full_repair(Some(LWW)).number;
    cluster.run(1);
    let full = cluster.report(1).full_repair.unwrap();
    assert!(full.finished && full.number == number, "{full:?}");
    assert_eq!(
        (full.ranges, full.scanned, full.records, full.failed),
        (1, 1, 1, 0)
    );
    assert_eq!(cluster.stored(), [100; 3]);

    cluster.node(3).is_up = false;
    cluster.node(1).logic.start_full_repair(None);
    cluster.run(30);
    let full = cluster.report(1).full_repair.unwrap();
    assert_eq!((full.finished, full.failed), (true, 4));
}

#[test]
fn a_range_that_a_peer_never_indexes_fails_a_full_repair_and_shows_as_a_delay() {
    let mut cluster = filled(10);
    cluster.put(&REPLICAS, (LWW, "0"), None, None);
    let (key, _) = cluster.nodes[&3].store.entries(Family::Records).remove(0);
    cluster.node(3).fingerprints.record_corrupt(&key);
    cluster.node(1).logic.start_full_repair(Some(LWW));
    // Node 3 answers, but never scans.
    for _ in 0..2 * STALL_MS / 1_000 {
        cluster.now_ms += 1_000;
        cluster.work(1);
    }
    let report = cluster.report(1);
    let full = report.full_repair.unwrap();
    assert_eq!((full.finished, full.failed), (true, 1));
    let cause = annulet_protocol::repair::status::PurgeDelayCause::Unrepaired;
    assert_eq!(
        report.purge_delays,
        [PurgeDelay::new(LWW, cause, Some(NodeId(3)))]
    );
}

#[test]
fn a_full_repair_does_not_wait_for_a_long_interval_between_its_passes() {
    let mut cluster = filled(10);
    cluster.node(1).logic.timing.interval_ms = 3_600_000;
    cluster.node(3).is_up = false;
    cluster.node(1).logic.start_full_repair(None);
    cluster.run(1);
    assert!(!cluster.report(1).full_repair.unwrap().finished);
    cluster.node(3).is_up = true;
    cluster.run(3);
    let full = cluster.report(1).full_repair.unwrap();
    assert_eq!((full.finished, full.failed), (true, 0));
}

#[test]
fn a_leaf_that_a_hint_has_repaired_since_its_second_look_is_not_listed() {
    let mut cluster = filled(200);
    let write = cluster.put(&[1, 3], (LWW, "k"), Some("missed"), None);
    cluster.now_ms += INTERVAL_MS;
    cluster.questions.clear();
    let mut logic = std::mem::take(&mut cluster.node(2).logic);
    while let Action::Ask(requests) = logic.next(
        Scope::Region,
        &cluster.nodes[&2].local(&cluster.view, cluster.now_ms),
    ) {
        for (peer, operations) in requests {
            let answers = cluster.ask(peer.0, operations);
            let local = cluster.nodes[&2].local(&cluster.view, cluster.now_ms);
            logic.handle_answers(Scope::Region, &local, peer, answers);
        }
        let is_look = |question: &&RepairQuestion| matches!(question, RepairQuestion::Parts(_));
        if cluster.questions.iter().filter(is_look).count() == 2 {
            cluster.send(2, from(Source::Handoff, &write));
        }
    }
    assert_eq!(cluster.value(2, (LWW, "k")), Some(text("missed")));
    let is_listing = |question| matches!(question, &RepairQuestion::List(_));
    assert!(!cluster.questions.iter().any(is_listing));
    let lags = logic.report(NodeId(2), cluster.now_ms).lags;
    assert!(lags.iter().all(|lag| lag.lag_ms == 0), "{lags:?}");
}
