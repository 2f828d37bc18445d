//! A drain compares pages, and asks by key only for what they do not prove.

use super::drain::{ask, begin, set_lists};
use super::*;
use crate::rebalance::drain::{Drain, Ended, ROUND_MAX, Round};
use annulet_protocol::group::{BucketGroups, GROUP_BYTES_DEFAULT};
use annulet_protocol::hash::storage_key;
use annulet_protocol::message::Refusal;

/// Nodes 1 to 4 have these keys.
fn cluster_with(keys: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.open(&[0, 1, 3]);
    for server in 1..=4 {
        for (key, value) in keys {
            cluster.put(server, LWW, key, Some(value));
        }
    }
    cluster.view.table.joint.clear();
    cluster
}

fn begin_drain(cluster: &mut Cluster) -> Round {
    let noted = set_lists(cluster, &[&[0, 1, 3]]);
    begin(cluster, &mut Drain::default(), &noted, NOW_MS)
}

/// The nodes and keys of the reads that follow the comparison of pages.
fn reads_after(cluster: &Cluster, round: Round) -> Vec<(u64, Bytes)> {
    let Ok(round) = round.end(&cluster.servers[2].1, &cluster.view) else {
        return Vec::new();
    };
    let mut reads = Vec::new();
    for (replica, operations) in round.questions() {
        reads.extend(operations.into_iter().map(|operation| match operation {
            Operation::Read(read) => (replica.0, read.key),
            other => panic!("{other:?}"),
        }));
    }
    reads
}

fn reads(cluster: &mut Cluster) -> Vec<(u64, Bytes)> {
    let mut round = begin_drain(cluster);
    ask(cluster, &mut round, None);
    reads_after(cluster, round)
}

fn at_each_replica(key: &'static str) -> [(u64, Bytes); 3] {
    [1, 2, 4].map(|node| (node, key.into()))
}

#[test]
fn only_records_that_differ_are_read_by_key() {
    let keys = [("a", "1"), ("b", "2"), ("c", "3")];
    assert_eq!(reads(&mut cluster_with(&keys)), []);
    let mut cluster = cluster_with(&keys);
    for server in [2, 3] {
        cluster.put(server, LWW, "d", Some("4"));
    }
    for number in 0..8 {
        cluster.put(2, LWW, &format!("new {number}"), Some("5"));
    }
    assert_eq!(reads(&mut cluster), [(1, "d".into()), (4, "d".into())]);
}

#[test]
fn the_rest_of_a_key_group_is_read_by_key_without_asking_for_its_first_page() {
    let mut cluster = cluster_with(&[]);
    let groups = BucketGroups {
        number: LWW,
        separator: '/',
        max_bytes: GROUP_BYTES_DEFAULT,
    };
    cluster.view.tip.features.set_groups(LWW, Some(groups));
    for number in 0..=ROUND_MAX {
        cluster.put(3, LWW, &format!("log/{number:04}"), Some("1"));
    }
    let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
    let mut drain = Drain::default();
    for is_first in [true, false] {
        let round = begin(&cluster, &mut drain, &noted, NOW_MS);
        let (_, operations) = round.questions().next().unwrap();
        assert_eq!(matches!(operations[..], [Operation::Repair(_)]), is_first);
        assert_eq!(operations.len(), 1);
        drain.handle_end(Ended::default(), NOW_MS);
    }
}

#[test]
fn a_separate_value_is_read_by_key() {
    let long = "x".repeat(10_000);
    let mut cluster = cluster_with(&[("a", "1"), ("long", &long), ("c", "3")]);
    assert_eq!(reads(&mut cluster), at_each_replica("long"));
}

#[test]
fn a_corrupt_value_under_an_equal_header_is_not_confirmed() {
    let mut cluster = cluster_with(&[("a", "value"), ("b", "value")]);
    let key = storage_key(cluster.view.hash(LWW, b"a"), LWW, b"a");
    let store = &cluster.servers[3].1;
    store.corrupt(Family::Records, &key, |all| *all.last_mut().unwrap() ^= 1);
    assert_eq!(reads(&mut cluster), [(4, "a".into())]);
}

#[test]
fn a_node_that_does_not_know_the_question_is_asked_by_key() {
    let mut cluster = cluster_with(&[("a", "1")]);
    let mut round = begin_drain(&mut cluster);
    let refusal = Answer::Refused(Refusal::new(RefusalKind::Unsupported, ""));
    for node in [1, 2, 4] {
        round.take(NodeId(node), std::slice::from_ref(&refusal));
    }
    assert_eq!(reads_after(&cluster, round), at_each_replica("a"));
}
