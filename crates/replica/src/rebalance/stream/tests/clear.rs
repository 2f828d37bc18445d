//! The ranges that node 4 gains start empty, in whatever order it learns of them.

use super::super::clear::RangeClearer;
use super::*;
use crate::testing::Torn;

const OWN: usize = 4;

/// An ownership change for one or both partitions of a two-partition ring.
fn range_change(partitions: std::ops::RangeInclusive<u32>, least: u8, most: u8) -> OwnershipChange {
    OwnershipChange {
        from: KeyHash::token_range(*partitions.start(), 2).0,
        until: KeyHash::token_range(*partitions.end(), 2).1,
        least,
        most,
        bucket: None,
    }
}

/// All permutations of `things`.
fn permutations<T: Clone>(things: &[T]) -> Vec<Vec<T>> {
    let Some((first, rest)) = things.split_first() else {
        return vec![Vec::new()];
    };
    let rest = permutations(rest);
    let insert = |order: Vec<T>| {
        (0..=order.len()).map(move |at| {
            let mut order = order.clone();
            order.insert(at, first.clone());
            order
        })
    };
    rest.into_iter().flat_map(insert).collect()
}

/// Applies the clearer's next tasks, and marks the finished ranges as ready as a node does.
fn step(cluster: &mut Cluster, emptier: &mut RangeClearer) {
    let (replica, store) = &cluster.servers[OWN - 1];
    let tasks = emptier
        .step(store, &cluster.view, &cluster.unready)
        .unwrap();
    let mutations: Vec<_> = tasks.into_iter().map(Mutation::Task).collect();
    let with_epoch = mutations.iter().map(|m| (cluster.view.epoch, m));
    let decided = replica
        .decide(store, cluster.context(), with_epoch)
        .unwrap();
    store.write(decided.batch).unwrap();
    cluster
        .unready
        .retain(|range_change| !decided.ready.contains(range_change));
}

/// The keys in ranges that have yet to be cleared.
fn closed_keys(cluster: &Cluster) -> BTreeSet<(u32, String)> {
    let keys = [LWW, NARROW].into_iter().flat_map(|number| {
        let keys = (0..8).map(|key| format!("key {key}"));
        keys.map(move |key| (number, key))
    });
    let is_closed = |(number, key): &(u32, String)| {
        let bucket = cluster.view.bucket(*number).unwrap();
        let hash = cluster.view.hash(*number, key.as_bytes());
        cluster.unready.iter().any(|h| h.covers(bucket, hash))
    };
    keys.filter(is_closed).collect()
}

/// Clears the ranges in this order, and writes each key as soon as its range is ready.
fn empty(order: &[OwnershipChange]) {
    let mut cluster = Cluster::new();
    cluster.view.table.halve();
    for partition in 0..2 {
        cluster.view.table.regions[0].set(partition, &[3, 0, 1]);
    }
    cluster.unready = order.to_vec();
    let all = closed_keys(&cluster);
    cluster.unready.clear();
    for (number, key) in &all {
        cluster.put(OWN, *number, key, Some("of old"));
    }
    let noted = RangeOwnership {
        unready: order.to_vec(),
        lost: Vec::new(),
    };
    cluster.servers[OWN - 1].1.write(noted.notes()).unwrap();
    cluster.unready = noted.unready;
    let mut emptier = RangeClearer::default();
    let mut written = BTreeSet::new();
    for _ in 0..2 * order.len() {
        step(&mut cluster, &mut emptier);
        for place in all.difference(&closed_keys(&cluster)) {
            let (number, key) = place;
            match cluster.found(OWN, *number, key) {
                Answer::Absent(_) if !written.contains(place) => {
                    cluster.put(OWN, *number, key, Some("new"));
                    written.insert(place.clone());
                }
                Answer::Found(record) if written.contains(place) => {
                    assert_eq!(record.value, "new", "{place:?} in {order:?}");
                }
                other => panic!("{place:?} is {other:?} in {order:?}"),
            }
        }
    }
    assert_eq!(written, all, "{order:?}");
    let left = RangeOwnership::load(&cluster.servers[OWN - 1].1).unwrap();
    assert_eq!(
        (cluster.unready, left),
        (Vec::new(), RangeOwnership::default())
    );
}

#[test]
fn new_writes_survive_the_clearing_of_other_ranges_in_any_order() {
    let whole = |partitions, least| range_change(partitions, least, u8::MAX);
    for gained in [
        &[range_change(0..=1, 1, 2), whole(0..=1, 3)][..],
        &[whole(0..=1, 3), whole(0..=0, 1)],
        &[whole(0..=1, 3), whole(0..=1, 1), range_change(1..=1, 1, 2)],
        &[
            range_change(0..=1, 1, 2),
            whole(1..=1, 3),
            range_change(1..=1, 1, 2),
        ],
    ] {
        permutations(gained).iter().for_each(|order| empty(order));
    }
}

#[test]
fn wholly_gained_ranges_are_cleared_in_one_step() {
    let mut cluster = Cluster::new();
    cluster.view.table.halve();
    cluster.unready = vec![
        range_change(0..=0, 1, u8::MAX),
        range_change(1..=1, 3, u8::MAX),
    ];
    step(&mut cluster, &mut RangeClearer::default());
    assert_eq!(cluster.unready, []);
}

#[test]
fn range_delete_is_issued_only_for_a_nonempty_range() {
    for left in [None, Some(Family::Records), Some(Family::Values)] {
        let mut cluster = Cluster::new();
        cluster.unready = vec![range_change(0..=1, 1, u8::MAX)];
        let (replica, store) = &cluster.servers[OWN - 1];
        let put = |family| Change::Put(family, Bytes::from_static(&[7; 20]), Bytes::new());
        store.write(left.into_iter().map(put).collect()).unwrap();
        let tasks = RangeClearer::default().step(store, &cluster.view, &cluster.unready);
        let mutations: Vec<_> = tasks.unwrap().into_iter().map(Mutation::Task).collect();
        let with_epoch = mutations.iter().map(|m| (cluster.view.epoch, m));
        let decided = replica.decide(store, cluster.context(), with_epoch);
        let decided = decided.unwrap();
        assert_eq!(decided.ready, cluster.unready);
        let is_removal = |change: &Change| matches!(change, Change::DeleteRange(..));
        assert_eq!(decided.batch.iter().any(is_removal), left.is_some());
        store.write(decided.batch).unwrap();
        assert!(store.entries(Family::Records).is_empty());
        assert!(store.entries(Family::Values).is_empty());
    }
}

#[test]
fn ranges_reloaded_in_key_order_are_cleared_correctly() {
    let gained = [range_change(0..=1, 3, u8::MAX), range_change(0..=1, 1, 2)];
    let store = MemoryStore::default();
    let noted = RangeOwnership {
        unready: gained.to_vec(),
        lost: Vec::new(),
    };
    store.write(noted.notes()).unwrap();
    let loaded = RangeOwnership::load(&store).unwrap().unready;
    assert_ne!(loaded, gained, "notes should load in key order");
    empty(&loaded);
}

#[test]
fn unreadable_records_do_not_block_the_clearing_of_others() {
    let mut cluster = Cluster::new();
    cluster.view.table.regions[0].set(0, &[3, 0, 1]);
    for number in 0..40 {
        cluster.put(OWN, NARROW, &format!("key {number}"), Some("of old"));
    }
    let store = &cluster.servers[OWN - 1].1;
    let entries = store.entries(Family::Records).into_iter();
    let keys: Vec<_> = entries.map(|(key, _)| key).collect();
    let torn = Torn::new(store, &keys[10..20]);
    let mut emptier = RangeClearer::default();
    let mut vacated = 0;
    let mut over = false;
    while !over {
        let unready = [range_change(0..=1, 1, 2)];
        let tasks = emptier.step(&torn, &cluster.view, &unready).unwrap();
        let is_vacated = |task: &&Task| matches!(task, Task::Vacate { .. });
        vacated += tasks.iter().filter(is_vacated).count();
        over = tasks.iter().any(|task| matches!(task, Task::Ready { .. }));
    }
    assert_eq!(vacated, 30);
}

#[test]
fn record_that_becomes_unreadable_after_the_scan_is_still_cleared() {
    let mut cluster = Cluster::new();
    cluster.view.table.regions[0].set(0, &[3, 0, 1]);
    cluster.put(OWN, NARROW, "k", Some("of old"));
    cluster.unready = vec![range_change(0..=1, 1, 2)];
    let (replica, store) = &cluster.servers[OWN - 1];
    let tasks = RangeClearer::default().step(store, &cluster.view, &cluster.unready);
    let keys = [store.entries(Family::Records).remove(0).0];
    let closed = Torn::closed(store, Family::Records, &keys);
    let mutations: Vec<_> = tasks.unwrap().into_iter().map(Mutation::Task).collect();
    let with_epoch = mutations.iter().map(|m| (cluster.view.epoch, m));
    let decided = replica.decide(&closed, cluster.context(), with_epoch);
    let decided = decided.unwrap();
    assert_eq!(decided.ready, cluster.unready);
    store.write(decided.batch).unwrap();
    assert!(store.entries(Family::Records).is_empty());
}
