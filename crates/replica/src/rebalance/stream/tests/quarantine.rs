//! Tests of the quarantined hints on node 4.

use super::drain::carry_out;
use super::*;
use crate::hints::quarantine::{QuarantineReview, may_leave, operator};
use crate::hints::store::Tally;
use annulet_protocol::hash::storage_key;
use annulet_protocol::message::Hint;
use annulet_protocol::siblings::Write as Value;
use annulet_protocol::siblings::message::AssignDot;
use std::assert_matches;

const KEY: Bytes = Bytes::from_static(b"k");
const SIBLINGS: u32 = 4;

fn op(ms: u64) -> OpId {
    OpId {
        client: Incarnation([9; 16]),
        sequence: ms,
        first_sent_ms: ms,
    }
}

fn record(ms: u64) -> Record {
    let stamp = Stamp::at(ms);
    let op = op(ms);
    Record::seal(LWW, &KEY, Origin { stamp, op }, Some("v".into()), None)
}

fn write(cluster: &Cluster, server: usize, record: &Record) {
    let write = Write {
        bucket: LWW,
        key: KEY,
        source: Source::Repair,
        record: record.clone(),
        gone: false,
        forward: false,
    };
    let answers = cluster.decide(server, &[Mutation::Write(write)]);
    assert_matches!(answers[..], [Answer::Written(_)]);
}

/// Stores a hint on node 4 and quarantines it.
fn quarantine_hint(cluster: &Cluster, bucket: u32, kept: Mutation) {
    let key = storage_key(cluster.view.hash(bucket, &KEY), bucket, &KEY);
    cluster.decide(4, &[kept, Mutation::Task(Task::QuarantineHint { key })]);
    assert_eq!(tally(cluster).quarantined, 1);
}

fn hint(replicas: &[u64], record: &Record) -> Mutation {
    Mutation::Hint(Hint {
        bucket: LWW,
        key: KEY,
        targets: replicas.iter().copied().map(NodeId).collect(),
        source: Source::Repair,
        record: record.clone(),
    })
}

fn tally(cluster: &Cluster) -> Tally {
    Tally::of(&cluster.servers[3].1).unwrap()
}

/// Runs one review of node 4's quarantined hints and applies the resulting tasks.
fn run_review(cluster: &Cluster, review: &mut QuarantineReview, silent: Option<NodeId>) {
    let round = review
        .round(&cluster.servers[3].1, &cluster.view, NOW_MS)
        .unwrap();
    let tasks = carry_out(cluster, round, silent).tasks.into_iter();
    let tasks: Vec<_> = tasks.map(Mutation::Task).collect();
    cluster.decide(4, &tasks);
}

#[test]
fn hint_that_a_replica_still_has_is_delivered_and_dropped() {
    let cluster = Cluster::new();
    let old = record(NOW_MS - 1);
    write(&cluster, 1, &old);
    write(&cluster, 2, &record(NOW_MS));
    quarantine_hint(&cluster, LWW, hint(&[3], &old));
    let mut review = QuarantineReview::default();
    for down in 1..=3 {
        run_review(&cluster, &mut review, Some(NodeId(down)));
        assert_eq!(
            tally(&cluster).quarantined,
            1,
            "node {down} may lack the record"
        );
        assert_matches!(cluster.found(3, LWW, "k"), Answer::Absent(_));
    }
    run_review(&cluster, &mut review, None);
    assert_eq!(cluster.found(3, LWW, "k"), Answer::Found(old));
    assert_eq!(tally(&cluster), Tally::default());
}

#[test]
fn hint_that_no_replica_has_is_withheld_until_a_write_supersedes_it() {
    let cluster = Cluster::new();
    quarantine_hint(&cluster, LWW, hint(&[1, 2, 3], &record(NOW_MS - 1)));
    let mut review = QuarantineReview::default();
    run_review(&cluster, &mut review, None);
    assert_eq!(tally(&cluster).quarantined, 1);
    for server in 1..=3 {
        let found = cluster.found(server, LWW, "k");
        assert_matches!(found, Answer::Absent(_));
        write(&cluster, server, &record(NOW_MS));
    }
    run_review(&cluster, &mut review, None);
    assert_eq!(tally(&cluster), Tally::default());
}

#[test]
fn sibling_that_no_replica_has_is_delivered_to_all_replicas() {
    let mut cluster = Cluster::new();
    cluster.view.buckets.push(Bucket {
        mode: Mode::Siblings,
        replicas: 3,
        ..Bucket::new(SIBLINGS, "siblings")
    });
    let assign = AssignDot {
        bucket: SIBLINGS,
        key: KEY,
        context: Bytes::new(),
        write: Value::seal(SIBLINGS, &KEY, op(NOW_MS), "v".into(), None),
        again: true,
        replicas: (1..=3).map(NodeId).collect(),
    };
    quarantine_hint(&cluster, SIBLINGS, Mutation::AssignDot(assign));
    run_review(&cluster, &mut QuarantineReview::default(), None);
    for server in 1..=3 {
        let found = cluster.found(server, SIBLINGS, "k");
        assert_matches!(found, Answer::Siblings(_));
    }
    assert_eq!(tally(&cluster), Tally::default());
}

#[test]
fn quarantined_hint_is_dropped_with_its_bucket() {
    let mut cluster = Cluster::new();
    quarantine_hint(&cluster, LWW, hint(&[3], &record(NOW_MS)));
    cluster.view.buckets.retain(|bucket| bucket.number != LWW);
    run_review(&cluster, &mut QuarantineReview::default(), None);
    assert_eq!(tally(&cluster), Tally::default());
}

fn sealed(ms: u64, value: Option<&'static str>, expires_at_ms: Option<u64>) -> Record {
    let origin = Origin {
        stamp: Stamp::at(ms),
        op: op(ms),
    };
    Record::seal(LWW, &KEY, origin, value.map(Bytes::from), expires_at_ms)
}

/// Whether a review drops `late`, when the first replicas hold `held` and the others nothing.
fn is_dropped(late: &Record, held: &[&Record], silent: Option<NodeId>) -> bool {
    let cluster = Cluster::new();
    for (server, record) in (1..).zip(held) {
        write(&cluster, server, record);
    }
    quarantine_hint(&cluster, LWW, hint(&[3], late));
    run_review(&cluster, &mut QuarantineReview::default(), silent);
    tally(&cluster) == Tally::default()
}

#[test]
fn a_delete_or_an_expired_hint_is_dropped_unless_it_would_replace_a_live_value() {
    let expired = |ms| sealed(ms, Some("v"), Some(NOW_MS));
    for late in [sealed(50, None, None), expired(50)] {
        assert!(is_dropped(&late, &[], None));
        assert!(is_dropped(
            &late,
            &[&sealed(40, None, None), &expired(40)],
            None
        ));
        assert!(is_dropped(&late, &[&record(60)], None));
        assert!(!is_dropped(&late, &[&record(40)], None));
        assert!(!is_dropped(&late, &[], Some(NodeId(3))));
    }
    assert!(!is_dropped(
        &sealed(50, Some("v"), Some(NOW_MS + 1)),
        &[],
        None
    ));
    assert!(!is_dropped(
        &record(50),
        &[&sealed(40, None, None); 3],
        None
    ));
}

#[test]
fn a_hint_that_a_majority_supersedes_is_dropped_while_a_replica_is_down() {
    let late = record(50);
    let newer = record(60);
    let down = Some(NodeId(3));
    assert!(is_dropped(&late, &[&newer, &newer], down));
    assert!(!is_dropped(&late, &[&newer], down));
}

#[test]
fn a_discard_spares_a_write_that_arrived_after_the_listing() {
    let cluster = Cluster::new();
    let store = &cluster.servers[3].1;
    let listed = || {
        let hints = operator::page(store, Bytes::new()).unwrap().hints;
        Vec::from_iter(hints.into_iter().map(|hint| hint.id))
    };
    let run = |tasks: Vec<Task>| {
        cluster.decide(4, &Vec::from_iter(tasks.into_iter().map(Mutation::Task)))
    };
    cluster.decide(4, &[hint(&[2, 3], &record(40))]);
    assert_eq!(listed(), [], "a pending hint is not listed");
    quarantine_hint(&cluster, LWW, hint(&[3], &record(50)));
    let first = listed();
    let (overtaken, _) = operator::discard(store, &first).unwrap();
    quarantine_hint(&cluster, LWW, hint(&[3], &record(60)));
    assert_eq!(operator::discard(store, &first), Ok((Vec::new(), 1)));
    run(overtaken);
    assert_eq!(may_leave(store), Ok(false));

    run(operator::discard(store, &listed()).unwrap().0);
    assert_eq!(tally(&cluster), Tally::default());
    assert_eq!(may_leave(store), Ok(true));
}
