//! Tests of purging: dead records are removed, live ones are kept, and late writes are rejected.

use super::*;
use crate::testing::opened;
use annulet_protocol::message::Touch;
use annulet_protocol::record::Expiry;
use annulet_protocol::register::Verdict;
use annulet_protocol::repair::status::PurgeDelayCause;
use std::assert_matches;

const KEY: (u32, &str) = (LWW, "k");

impl Cluster {
    fn touch(&mut self, id: u64, write: &Write, ttl_ms: u64) -> Answer {
        let version = write.record.head.version;
        let stamp = self.stamp();
        let touch = Touch {
            bucket: write.bucket,
            key: write.key.clone(),
            version,
            expiry: Expiry::seal(
                write.bucket,
                &write.key,
                &version,
                self.now_ms + ttl_ms,
                stamp,
            ),
            forward: false,
        };
        self.send(id, Operation::Touch(touch))
    }

    pub(super) fn delays(&self, id: u64) -> Vec<(PurgeDelayCause, Option<u64>)> {
        let delays = self.report(id).purge_delays.into_iter();
        delays
            .map(|delay| (delay.cause, delay.node.map(|node| node.0)))
            .collect()
    }
}

#[test]
fn only_tombstones_and_expired_records_are_purged_after_the_grace() {
    let mut cluster = Cluster::new();
    let long = "x".repeat(10_000);
    cluster.put(&[1], (LWW, "live"), Some("v"), None);
    cluster.put(&REPLICAS, (LWW, "expired"), Some(&long), Some(1_000));
    let deleted = cluster.put(&REPLICAS, KEY, Some("v"), None);
    cluster.put(&[2], KEY, None, None);
    cluster.run(GRACE_MS / 1_000 - 1);
    assert_eq!(cluster.stored(), [3; 3]);
    cluster.run(40);
    assert_eq!(cluster.stored(), [1; 3]);
    for id in REPLICAS {
        assert_eq!(cluster.nodes[&id].store.entries(Family::Values), []);
        assert_eq!(cluster.value(id, (LWW, "live")), Some(text("v")));
        let floor = cluster.marks(id, LWW).floor;
        assert_matches!(cluster.read(id, KEY), Answer::Absent(absent) if absent.floor == floor);
        let kinds = [Source::FirstHand, Source::Repair, Source::Handoff];
        let kinds = kinds.map(|source| refusal(&cluster.send(id, from(source, &deleted))).unwrap());
        assert_eq!(
            kinds,
            [
                RefusalKind::SkewedClock,
                RefusalKind::SkewedClock,
                RefusalKind::Closed
            ]
        );
    }
    assert_eq!(
        cluster.marks(1, SIBLINGS),
        Marks::default(),
        "a bucket with nothing to purge should not be closed"
    );
    cluster.put(&[1], KEY, Some("again"), None);
    cluster.run(5);
    assert_eq!(cluster.value(3, KEY), Some(text("again")));
}

#[test]
fn nothing_is_closed_while_a_replica_is_down_or_right_after_it_returns() {
    let mut cluster = Cluster::new();
    cluster.put(&REPLICAS, KEY, Some("v"), None);
    cluster.run(5);
    cluster.node(3).is_up = false;
    cluster.put(&[1, 2], KEY, None, None);
    let hinted = cluster.put(&[], (LWW, "hinted"), Some("v"), None);
    cluster.run(600);
    assert_eq!(cluster.marks(1, LWW), Marks::default());
    assert_eq!(cluster.delays(1), [(PurgeDelayCause::Unreachable, Some(3))]);
    cluster.node(3).is_up = true;
    cluster.restart(3, None);
    cluster.run(30);
    assert_eq!(cluster.delays(1), [(PurgeDelayCause::Settling, Some(3))]);
    assert_eq!(
        refusal(&cluster.send(3, from(Source::Handoff, &hinted))),
        None
    );
    cluster.run_past_grace();
    assert_eq!((cluster.stored(), cluster.value(3, KEY)), ([1; 3], None));
    assert_eq!(cluster.delays(1), []);
}

#[test]
fn a_longer_grace_lowers_no_mark_and_a_shorter_one_applies_to_existing_tombstones() {
    let mut cluster = Cluster::new();
    cluster.put(&REPLICAS, KEY, None, None);
    cluster.run_past_grace();
    let marks = cluster.marks(1, LWW);
    cluster.view.tip.features.set_grace_ms(LWW, 100 * GRACE_MS);
    cluster.put(&REPLICAS, KEY, None, None);
    cluster.run(600);
    assert_eq!((cluster.marks(1, LWW), cluster.stored()), (marks, [1; 3]));
    cluster.view.tip.features.set_grace_ms(LWW, GRACE_MS);
    cluster.run(30);
    assert_eq!(cluster.stored(), [0; 3]);
}

#[test]
fn a_session_renewed_for_longer_than_the_grace_is_renewable_and_repairable() {
    let mut cluster = Cluster::new();
    let session = cluster.put(&REPLICAS, KEY, Some("v"), Some(30_000));
    for round in 0..20 {
        cluster.put(&REPLICAS, (LWW, &round.to_string()), None, None);
        cluster.run(20);
        assert_eq!(
            refusal(&cluster.touch(1 + round % 3, &session, 30_000)),
            None
        );
    }
    assert!(cluster.marks(1, LWW).floor > session.record.head.version.stamp);
    cluster.run(5);
    assert_eq!(
        REPLICAS.map(|id| cluster.value(id, KEY)),
        [(); 3].map(|()| Some(text("v")))
    );
    cluster.run(30);
    cluster.run_past_grace();
    assert_eq!(cluster.stored(), [0; 3]);
}

#[test]
fn a_late_renewal_does_not_bring_a_purged_value_back() {
    let mut cluster = Cluster::new();
    let mut session = cluster.put(&REPLICAS, KEY, Some("v"), None);
    cluster.put(&REPLICAS, KEY, None, None);
    cluster.run_past_grace();
    assert_matches!(cluster.touch(1, &session, 30_000), Answer::Lacking(_));
    let head = &mut session.record.head;
    head.expiry = Some(Expiry::seal(LWW, b"k", &head.version, 0, cluster.stamp()));
    assert!(refusal(&cluster.send(1, from(Source::Repair, &session))).is_some());
    assert_eq!(cluster.stored(), [0; 3]);
}

#[test]
fn siblings_drop_old_vector_entries_and_a_delete_of_an_old_value_reaches_all() {
    let mut cluster = Cluster::new();
    for id in REPLICAS {
        cluster.assign_dot(id, &cluster.siblings(id).context(), "v");
        cluster.run(5);
    }
    let stale = cluster.siblings(1);
    assert_eq!((stale.vector().len(), stale.iter().len()), (3, 1));
    cluster.run_past_grace();
    let old = cluster.siblings(1);
    assert!(
        old.vector().len() <= 1,
        "only the live value's entry may stay"
    );
    assert_eq!(values(&old), [text("v")]);

    // The delete carries no new timestamp, and only one replica gets it.
    assert_eq!(
        refusal(&cluster.merge(1, Source::FirstHand, &old.context())),
        None
    );
    cluster.run(5);
    assert_eq!(REPLICAS.map(|id| cluster.siblings(id).iter().len()), [0; 3]);
    cluster.run_past_grace();
    assert_eq!(cluster.stored(), [0; 3]);
    assert!(
        cluster.siblings(2).base() >= old.base(),
        "the base of an absent key should cover earlier reads"
    );

    assert_eq!(refusal(&cluster.merge(2, Source::Repair, &stale)), None);
    // A replica assigned the dot, so the value was provably deleted. Its hint is not quarantined.
    assert_eq!(refusal(&cluster.merge(2, Source::Handoff, &stale)), None);
    assert_eq!(cluster.siblings(2).iter().len(), 0);
}

#[test]
fn siblings_reject_a_late_retry_and_a_base_that_was_never_proved() {
    let mut cluster = Cluster::new();
    let late = cluster.assign_dot_to(&Siblings::default(), "late");
    cluster.send(1, Operation::AssignDot(late.clone()));
    cluster.merge(1, Source::FirstHand, &cluster.siblings(1).context());
    cluster.run_past_grace();
    assert_eq!(cluster.stored(), [0; 3]);
    assert_eq!(
        refusal(&cluster.send(2, Operation::AssignDot(late))),
        Some(RefusalKind::SkewedClock)
    );
    let forged = Siblings::default().trimmed(Stamp::at(cluster.now_ms));
    assert_eq!(
        refusal(&cluster.merge(2, Source::FirstHand, &forged)),
        Some(RefusalKind::SkewedClock)
    );
}

#[test]
fn a_purged_strong_key_reads_as_unwritten_and_its_operations_are_forgotten() {
    for (value, ttl_ms) in [(None, None), (Some(text("lock")), Some(1_000))] {
        let mut cluster = Cluster::new();
        let old = cluster.accept(&[1, 2], value, ttl_ms);
        cluster.run_past_grace();
        assert_eq!(
            (cluster.register(1), cluster.stored()),
            (Promise::default(), [0; 3])
        );

        let Answer::Preempted(preempted) = cluster.prepare(1, old.ballot.next(old.ballot.proposer))
        else {
            panic!("the closed mark should act as a promise");
        };
        let ballot = preempted.promised.next(old.ballot.proposer);
        let Answer::Promise(promise) = cluster.prepare(1, ballot) else {
            panic!("a ballot above the closed mark was not promised");
        };
        let register = promise.accepted.unwrap().register().unwrap();
        register.verify(STRONG, b"k").unwrap();
        assert!(register.head.version > old.ballot);
        let since = Some(old.ballot);
        let turn = Turn {
            ballot,
            since,
            ..old
        };
        let resolved = register.change((STRONG, b"k"), &turn, &Change::Resolve);
        assert_eq!(resolved.verdict, Verdict::Forgotten);
        cluster.run_past_grace();
        assert_eq!(cluster.stored(), [0; 3], "a bare promise was not purged");
    }
}

#[test]
fn a_future_replica_inherits_the_marks_and_discards_what_was_purged_elsewhere() {
    let mut cluster = Cluster::new();
    let stable = cluster.view.clone();
    cluster.view = opened(&stable, &[0, 1, 3]);
    cluster.inherit(4);
    let deleted = cluster.put(&[1, 2, 3, 4], KEY, Some("v"), None);
    // The move is aborted, and node 4 has not drained the range when it begins again.
    cluster.view = stable.clone();
    cluster.put(&REPLICAS, KEY, None, None);
    cluster.run_past_grace();
    cluster.view.epoch += 5;
    cluster.view = opened(&cluster.view, &[0, 1, 3]);
    assert_eq!(refusal(&cluster.read(4, KEY)), Some(RefusalKind::Behind));
    cluster.node(1).is_up = false;
    cluster.node(2).is_up = false;
    cluster.inherit(4);
    assert_eq!(
        refusal(&cluster.read(4, KEY)),
        Some(RefusalKind::Behind),
        "one replica is not a majority"
    );
    cluster.node(1).is_up = true;
    cluster.inherit(4);
    assert_eq!(
        cluster.read(4, KEY),
        Answer::Absent(Default::default()),
        "no floor yet"
    );
    cluster.send(4, from(Source::Handoff, &deleted));
    assert_eq!(cluster.value(4, KEY), None);
    assert_eq!(cluster.marks(4, LWW).floor, cluster.marks(1, LWW).floor);
}
