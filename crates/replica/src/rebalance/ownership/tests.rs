//! Tests of the ranges gained and lost between views.

use super::*;
use crate::storage::memory::MemoryStore;
use crate::testing::{opened, three_of_four};

fn view() -> View {
    three_of_four(vec![Bucket::new(1, "default")])
}

fn settled(view: &View, takes: bool) -> View {
    let mut view = view.clone();
    view.epoch += 1;
    view.table.settle(0, takes, view.epoch);
    view
}

fn whole(least: u8, most: u8) -> OwnershipChange {
    OwnershipChange {
        from: KeyHash(0),
        until: KeyHash(u64::MAX),
        least,
        most,
        bucket: None,
    }
}

/// Checks the ranges that a node gains and loses between two views.
fn check(
    before: &View,
    after: &View,
    node: u64,
    gained: &[OwnershipChange],
    lost: &[OwnershipChange],
) {
    let changed = RangeOwnership::between(before, after, NodeId(node));
    assert_eq!(changed.unready, gained, "gained by {node}");
    assert_eq!(changed.lost, lost, "lost by {node}");
}

#[test]
fn range_is_gained_when_a_move_starts_and_lost_when_it_ends() {
    let before = view();
    let joint = opened(&before, &[0, 1, 3]);
    check(&before, &joint, 4, &[whole(3, u8::MAX)], &[]);
    for stays in 1..=3 {
        check(&before, &joint, stays, &[], &[]);
    }
    let after = settled(&joint, true);
    check(&joint, &after, 3, &[], &[whole(3, u8::MAX)]);
    check(&joint, &after, 4, &[], &[]);
    let aborted = settled(&joint, false);
    check(&joint, &aborted, 4, &[], &[whole(3, u8::MAX)]);
    check(&joint, &aborted, 3, &[], &[]);
}

#[test]
fn reordering_a_list_affects_only_buckets_with_few_replicas() {
    let before = view();
    let joint = opened(&before, &[2, 1, 0]);
    check(&before, &joint, 3, &[whole(1, 2)], &[]);
    check(&before, &joint, 1, &[], &[]);
    let after = settled(&joint, true);
    check(&joint, &after, 1, &[], &[whole(1, 2)]);
    check(&joint, &after, 3, &[], &[]);
    let narrow = Bucket {
        replicas: 2,
        ..Bucket::new(2, "narrow")
    };
    assert!(whole(1, 2).covers(&narrow, KeyHash(9)));
    assert!(!whole(1, 2).covers(&Bucket::new(1, "default"), KeyHash(9)));
    assert!(!whole(1, 2).is_whole());
}

#[test]
fn retargeting_a_move_changes_only_the_affected_ownership() {
    let first = opened(&view(), &[0, 1, 3]);
    let second = opened(&first, &[3, 1, 2]);
    check(&first, &second, 4, &[whole(1, 2)], &[]);
    check(&first, &second, 3, &[], &[]);
    let third = opened(&first, &[1, 0, 2]);
    check(&first, &third, 4, &[], &[whole(3, u8::MAX)]);
}

#[test]
fn partition_split_keeps_ownership_and_halves_move_separately() {
    let before = opened(&view(), &[0, 1, 3]);
    let mut doubled = before.clone();
    doubled.epoch += 1;
    doubled.table.halve();
    for node in 1..=4 {
        check(&before, &doubled, node, &[], &[]);
    }
    let mut closed = doubled.clone();
    closed.table.settle(1, true, closed.epoch);
    let (from, until) = KeyHash::token_range(1, 2);
    let half = OwnershipChange {
        from,
        until,
        ..whole(3, u8::MAX)
    };
    check(&before, &closed, 3, &[], &[half]);
}

#[test]
fn gained_range_that_is_still_draining_is_not_cleared() {
    let half = |partition, least, most| {
        let (from, until) = KeyHash::token_range(partition, 2);
        OwnershipChange {
            from,
            until,
            ..whole(least, most)
        }
    };
    let halves = [half(0, 1, u8::MAX), half(1, 1, u8::MAX)];
    let left = |unready: &[OwnershipChange], lost: &[OwnershipChange]| {
        let mut changed = RangeOwnership {
            unready: halves.to_vec(),
            lost: Vec::new(),
        };
        let noted = RangeOwnership {
            unready: unready.to_vec(),
            lost: lost.to_vec(),
        };
        changed.keep(&[&RangeOwnership::default(), &noted], &[]);
        changed.unready
    };
    assert_eq!(left(&[], &[]), halves);
    assert_eq!(left(&[], &[half(0, 3, u8::MAX)]), halves[1..]);
    assert_eq!(left(&[], &[whole(1, 2)]), []);
    // The range was gained earlier, and lost again before it was cleared.
    let before = half(0, 3, u8::MAX);
    assert_eq!(left(&[before], &[before]), halves);
    // A range that is cleared key by key removes no other records.
    assert_eq!(left(&[half(0, 1, 2)], &[before]), halves[1..]);
}

#[test]
fn partially_gained_range_is_cleared_only_if_it_may_hold_stale_data() {
    let is_emptied = |unready: &[OwnershipChange], corrupt: &[OwnershipChange]| {
        let changed = |unready: &[OwnershipChange]| RangeOwnership {
            unready: unready.to_vec(),
            lost: Vec::new(),
        };
        let mut gained = changed(&[whole(1, 2)]);
        gained.keep(&[&changed(unready)], corrupt);
        !gained.unready.is_empty()
    };
    assert!(!is_emptied(&[], &[]));
    assert!(is_emptied(&[], &[whole(1, 2)]));
    // A range that is cleared as a whole loses the records of every bucket.
    assert!(is_emptied(&[whole(3, u8::MAX)], &[]));
}

#[test]
fn ownership_changes_round_trip_through_the_store() {
    let store = MemoryStore::default();
    assert_eq!(
        RangeOwnership::load(&store).unwrap(),
        RangeOwnership::default()
    );
    let noted = RangeOwnership {
        unready: vec![whole(1, 2)],
        lost: vec![whole(3, u8::MAX)],
    };
    store.write(noted.notes()).unwrap();
    assert_eq!(RangeOwnership::load(&store).unwrap(), noted);
    let mut twice = noted.clone();
    twice.join(noted.clone());
    assert_eq!(twice, noted);
    let gone = vec![Change::Delete(Family::Notes, noted.lost[0].lost_note())];
    store.write(gone).unwrap();
    assert!(RangeOwnership::load(&store).unwrap().lost.is_empty());
}
