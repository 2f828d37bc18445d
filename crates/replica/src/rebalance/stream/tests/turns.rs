//! The order in which node 3 visits records, ranges and replicas while it drains.

use super::drain::{begin, carry_out, conclude, set_lists};
use super::*;
use crate::rebalance::drain::{Drain, ROUND_MAX, Round};
use crate::storage::layout::siblings::{Marks, encode};
use annulet_protocol::hash::storage_key;
use annulet_protocol::siblings::Siblings;

const SIBLINGS: u32 = 4;

/// The number of records that the round compares, if no replica confirms any.
fn most(cluster: &Cluster, round: &Round) -> usize {
    let mut unconfirmed = round.clone();
    for (replica, _) in round.questions() {
        unconfirmed.take(replica, &[]);
    }
    let by_key = unconfirmed.end(&cluster.servers[2].1, &cluster.view);
    let questions = by_key.as_ref().unwrap_or(round).questions();
    questions.map(|(_, asked)| asked.len()).max().unwrap_or(0)
}

#[test]
fn drain_round_holds_fewer_siblings_records_than_lww_records() {
    for (bucket, expected) in [(LWW, ROUND_MAX), (SIBLINGS, 128)] {
        let mut cluster = Cluster::new();
        cluster.view.buckets.push(Bucket {
            mode: Mode::Siblings,
            replicas: 3,
            ..Bucket::new(SIBLINGS, "siblings")
        });
        for name in (0..ROUND_MAX + 100).map(|number| format!("key {number}")) {
            if bucket == LWW {
                cluster.put(3, LWW, &name, Some("v"));
                continue;
            }
            let hash = cluster.view.hash(SIBLINGS, name.as_bytes());
            let key = storage_key(hash, SIBLINGS, name.as_bytes());
            let (entry, _) = encode(&Siblings::default(), Marks::default());
            let put = Change::Put(Family::Records, key, entry);
            cluster.servers[2].1.write(vec![put]).unwrap();
        }
        let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
        let store = &cluster.servers[2].1;
        store.write(noted.notes()).unwrap();
        let mut handover = Drain::default();
        let mut found = 0;
        for _ in 0..20 {
            if RangeOwnership::load(store).unwrap() != noted {
                break;
            }
            let round = begin(&cluster, &mut handover, &noted, NOW_MS);
            found = found.max(most(&cluster, &round));
            let ended = carry_out(&cluster, round, None);
            conclude(&cluster, &mut handover, ended, NOW_MS);
        }
        assert_eq!(found, expected);
        assert!(
            store.entries(Family::Records).is_empty(),
            "some records were not drained"
        );
    }
}

#[test]
fn large_blocked_token_range_does_not_starve_another() {
    let mut cluster = Cluster::new();
    cluster.view.table.halve();
    for partition in 0..2 {
        cluster.view.table.regions[0].set(partition, &[2, 0, 1]);
    }
    for number in 0..3 * ROUND_MAX {
        cluster.put(3, NARROW, &format!("key {number}"), Some("v"));
    }
    // With two replicas, the first half now belongs to nodes 4 and 1, and the second to 2 and 1.
    let noted = set_lists(&mut cluster, &[&[3, 0, 1], &[1, 0, 3]]);
    let store = &cluster.servers[2].1;
    store.write(noted.notes()).unwrap();
    let mut handover = Drain::default();
    let mut now_ms = NOW_MS;
    let mut pass = |silent| {
        now_ms += 10_000;
        let noted = RangeOwnership::load(store).unwrap();
        let round = begin(&cluster, &mut handover, &noted, now_ms);
        let most = most(&cluster, &round);
        let ended = carry_out(&cluster, round, silent);
        conclude(&cluster, &mut handover, ended, now_ms);
        most
    };
    // One round of the first half, and two of the second.
    (0..3).for_each(|_| _ = pass(Some(NodeId(4))));
    assert_eq!(RangeOwnership::load(store).unwrap().lost, noted.lost[..1]);
    let rest = pass(None);
    assert!(
        rest < ROUND_MAX,
        "the drain did not resume at its cursor: {rest}"
    );
    assert_eq!(
        pass(None),
        ROUND_MAX,
        "the skipped records were not retried"
    );
    assert_eq!(
        RangeOwnership::load(store).unwrap(),
        RangeOwnership::default()
    );
}

#[test]
fn unreachable_replica_is_skipped_for_a_while_if_the_rest_are_a_quorum() {
    for (bucket, soon, later) in [
        (LWW, &[1, 2][..], &[1, 2, 4][..]),
        (NARROW, &[1, 4], &[1, 4]),
    ] {
        let mut cluster = Cluster::new();
        cluster.view.table.regions[0].set(0, &[2, 0, 1]);
        for number in 0..=ROUND_MAX {
            cluster.put(3, bucket, &format!("key {number}"), Some("v"));
        }
        let noted = set_lists(&mut cluster, &[&[3, 0, 1]]);
        let mut handover = Drain::default();
        let round = begin(&cluster, &mut handover, &noted, NOW_MS);
        let ended = carry_out(&cluster, round, Some(NodeId(4)));
        conclude(&cluster, &mut handover, ended, NOW_MS);
        for (after_ms, expected) in [(5_000, soon), (60_000, later)] {
            let mut handover = handover.clone();
            let round = begin(&cluster, &mut handover, &noted, NOW_MS + after_ms);
            let asked: Vec<_> = round.questions().map(|(replica, _)| replica.0).collect();
            assert_eq!(asked, expected, "{bucket} after {after_ms} ms");
        }
    }
}
