//! Tests of the quarantined hints on node 4.

use super::drain::carry_out;
use super::*;
use crate::hints::quarantine::QuarantineReview;
use crate::hints::store::Tally;
use annulet_protocol::hash::storage_key;
use annulet_protocol::message::Hint;
use annulet_protocol::siblings::Write as Value;
use annulet_protocol::siblings::message::Mint;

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
    let (stamp, op) = (Stamp::at(ms), op(ms));
    Record::seal(LWW, &KEY, Origin { stamp, op }, Some("v".into()), None)
}

fn write(cluster: &Cluster, server: usize, record: &Record) {
    let write = Write {
        bucket: LWW,
        key: KEY,
        source: Source::Repair,
        record: record.clone(),
        gone: false,
    };
    let answers = cluster.decide(server, &[Mutation::Write(write)]);
    assert!(matches!(answers[..], [Answer::Written(_)]), "{answers:?}");
}

/// Server 4 keeps something, and sets it aside.
fn set_aside(cluster: &Cluster, bucket: u32, kept: Mutation) {
    let key = storage_key(cluster.view.hash(bucket, &KEY), bucket, &KEY);
    cluster.decide(4, &[kept, Mutation::Task(Task::SetAside { key })]);
    assert_eq!(tally(cluster).aside, 1);
}

fn hint(owners: &[u64], record: &Record) -> Mutation {
    Mutation::Hint(Hint {
        bucket: LWW,
        key: KEY,
        owners: owners.iter().copied().map(NodeId).collect(),
        source: Source::Repair,
        record: record.clone(),
    })
}

fn tally(cluster: &Cluster) -> Tally {
    Tally::of(&cluster.servers[3].1).unwrap()
}

/// Server 4 looks at what it has set aside, and does what comes of it.
fn look(cluster: &Cluster, review: &mut QuarantineReview, silent: Option<NodeId>) {
    let round = review.round(&cluster.servers[3].1, &cluster.view).unwrap();
    let tasks = carry_out(cluster, round, silent).tasks.into_iter();
    let tasks: Vec<_> = tasks.map(Mutation::Task).collect();
    cluster.decide(4, &tasks);
}

#[test]
fn what_an_owner_still_has_the_others_get_and_its_keeper_lets_go() {
    let cluster = Cluster::new();
    let old = record(NOW_MS - 1);
    write(&cluster, 1, &old);
    write(&cluster, 2, &record(NOW_MS));
    set_aside(&cluster, LWW, hint(&[3], &old));
    let mut review = QuarantineReview::default();
    for away in 1..=3 {
        look(&cluster, &mut review, Some(NodeId(away)));
        assert_eq!(tally(&cluster).aside, 1, "server {away} may not have it");
        assert!(matches!(cluster.found(3, LWW, "k"), Answer::Absent(_)));
    }
    look(&cluster, &mut review, None);
    assert_eq!(cluster.found(3, LWW, "k"), Answer::Found(old));
    assert_eq!(tally(&cluster), Tally::default());
}

#[test]
fn what_no_owner_has_any_more_is_not_brought_back_and_goes_with_the_next_write() {
    let cluster = Cluster::new();
    set_aside(&cluster, LWW, hint(&[1, 2, 3], &record(NOW_MS - 1)));
    let mut review = QuarantineReview::default();
    look(&cluster, &mut review, None);
    assert_eq!(tally(&cluster).aside, 1);
    for server in 1..=3 {
        let found = cluster.found(server, LWW, "k");
        assert!(matches!(found, Answer::Absent(_)), "{found:?}");
        write(&cluster, server, &record(NOW_MS));
    }
    look(&cluster, &mut review, None);
    assert_eq!(tally(&cluster), Tally::default());
}

#[test]
fn concurrent_values_that_no_owner_has_are_brought_to_all() {
    let mut cluster = Cluster::new();
    cluster.view.buckets.push(Bucket {
        mode: Mode::Siblings,
        replicas: 3,
        ..Bucket::new(SIBLINGS, "siblings")
    });
    let mint = Mint {
        bucket: SIBLINGS,
        key: KEY,
        context: Bytes::new(),
        write: Value::seal(SIBLINGS, &KEY, op(NOW_MS), "v".into(), None),
        again: true,
        owners: (1..=3).map(NodeId).collect(),
    };
    set_aside(&cluster, SIBLINGS, Mutation::Mint(mint));
    look(&cluster, &mut QuarantineReview::default(), None);
    for server in 1..=3 {
        let found = cluster.found(server, SIBLINGS, "k");
        assert!(matches!(found, Answer::Siblings(_)), "{found:?}");
    }
    assert_eq!(tally(&cluster), Tally::default());
}

#[test]
fn what_was_set_aside_goes_with_its_bucket() {
    let mut cluster = Cluster::new();
    set_aside(&cluster, LWW, hint(&[3], &record(NOW_MS)));
    cluster.view.buckets.retain(|bucket| bucket.number != LWW);
    look(&cluster, &mut QuarantineReview::default(), None);
    assert_eq!(tally(&cluster), Tally::default());
}
