//! Tests of the background replication of `siblings` writes from their coordinator.

use super::siblings::{assign_dot, assign_dot_in};
use super::*;
use crate::repair::siblings::confirmed::Confirmed;
use crate::repair::siblings::{Round, SiblingRepair};
use crate::storage::Span;
use annulet_protocol::message::Operation;
use annulet_protocol::siblings::message::Replicated;

const WRITTEN: Answer = Answer::Written(Written::new(None));

fn round(rig: &Rig, spreader: &mut SiblingRepair) -> (Round, Vec<Task>) {
    let round = spreader.round(&rig.store, &rig.view, NodeId(1), rig.now_ms, |_| false);
    round.expect("the in-memory store failed")
}

/// The number of notes of pending replication in the store.
fn notes(rig: &Rig) -> usize {
    let span = Span::prefix(&[], 9_999, usize::MAX);
    rig.store.range(Family::Notes, &span).unwrap().entries.len()
}

/// The keys that the round asks the other replica to compare.
fn keys(round: &Round) -> Vec<String> {
    let asked = round.questions().flat_map(|(_, operations)| operations);
    let key = |operation| match operation {
        Operation::Compare(compare) => String::from_utf8(compare.key.to_vec()).unwrap(),
        other => panic!("expected a compare, got {other:?}"),
    };
    asked.map(key).collect()
}

impl Rig {
    fn apply_task(&mut self, tasks: Vec<Task>) {
        for task in tasks {
            self.mutate(Mutation::Task(task));
        }
    }

    /// Coordinates a write to each key, in one batch.
    fn assign_dots(&mut self, keys: &[&str]) {
        let nothing = Siblings::default();
        let assign =
            |(key, n): (&&str, u64)| Mutation::AssignDot(assign_dot_in(SIBLINGS, key, n, &nothing));
        let assignments: Vec<_> = keys.iter().zip(1..).map(assign).collect();
        self.mutate_all(EPOCH, &assignments);
    }
}

#[test]
fn coordinator_replicates_writes_that_only_it_has() {
    let mut rig = Rig::new();
    let nothing = Siblings::default();
    let mut other = Rig::new();
    other.replica = Replica::new(NodeId(2), Incarnation([9; 16]));
    let mut spreader = SiblingRepair::default();
    let client_has_ms = spreader.client_has_ms;
    rig.assigned(&assign_dot(1, &nothing));
    assert!(
        round(&rig, &mut spreader).0.is_empty(),
        "the client may still be replicating the write"
    );
    rig.now_ms += client_has_ms;
    // A later write to the key does not postpone its replication.
    rig.assigned(&assign_dot(2, &nothing));
    for (step, sends) in [(1, false), (2, true)] {
        let (mut asked, tasks) = match step {
            1 => round(&rig, &mut spreader),
            _ => {
                spreader = SiblingRepair::default();
                let (mut first, _) = round(&rig, &mut spreader);
                first.take(NodeId(2), &[Answer::Lacking(Default::default())]);
                let (tasks, next) = first.end();
                (next, tasks)
            }
        };
        assert_eq!(tasks, []);
        let questions: Vec<_> = asked.questions().collect();
        let [(NodeId(2), operations)] = &questions[..] else {
            panic!("expected one request to the other replica: {questions:?}")
        };
        let mutation = match &operations[..] {
            [Operation::Compare(compare)] if !sends => Mutation::Compare(compare.clone()),
            [Operation::Merge(merge)] if sends => Mutation::Merge(merge.clone()),
            other => panic!("unexpected operations {other:?}"),
        };
        let answer = other.mutate(mutation);
        asked.take(NodeId(2), &[answer]);
        let (tasks, _) = asked.end();
        assert_eq!(tasks.len(), usize::from(sends));
        rig.apply_task(tasks);
    }
    assert_eq!(other.record(), rig.record());
    assert_eq!(notes(&rig), 1, "the note of the second write should remain");
    spreader = SiblingRepair::default();
    rig.now_ms += client_has_ms;
    let (mut asked, _) = round(&rig, &mut spreader);
    asked.take(NodeId(2), &[WRITTEN]);
    rig.apply_task(asked.end().0);
    assert_eq!(notes(&rig), 0, "all replicas have both writes");
}

#[test]
fn replication_of_an_abandoned_write_starts_within_30_seconds() {
    // `docs/consistency.md` promises that the other replicas have the write after a minute.
    let mut rig = Rig::new();
    let mut spreader = SiblingRepair::default();
    let assigned_ms = rig.now_ms;
    rig.assign_dots(&["k"]);
    while round(&rig, &mut spreader).0.is_empty() {
        rig.now_ms += 1_000;
        assert!(
            rig.now_ms <= assigned_ms + 30_000,
            "the write was not replicated"
        );
    }
}

/// The test view with a third node, which also replicates every partition.
fn three_replica_view() -> View {
    let mut view = view();
    view.members = [1, 2, 3].map(member).to_vec().into();
    view.table.list_length = 3;
    view.table.regions = vec![RegionTable::new("", 3, 3, [0, 1, 2, 1, 0, 2])];
    view.buckets.retain(|bucket| bucket.number == SIBLINGS);
    view.buckets[0].replicas = 3;
    view.validate().expect("the view is invalid");
    view
}

/// Runs one round in which node 3 has every write and node 2 is down. Returns the nodes that were
/// asked, and the keys that node 3 was asked about.
fn round_with_node_2_down(rig: &mut Rig, spreader: &mut SiblingRepair) -> (Vec<u64>, Vec<String>) {
    let (mut asked, tasks) = round(rig, spreader);
    rig.apply_task(tasks);
    let replicas = asked.questions().map(|(replica, _)| replica.0).collect();
    let mut of_third = asked.clone();
    of_third.take(NodeId(2), &[]);
    let names = keys(&of_third);
    asked.take(NodeId(3), &vec![WRITTEN; names.len()]);
    spreader.handle_answers(&asked, rig.now_ms);
    rig.apply_task(asked.end().0);
    (replicas, names)
}

#[test]
fn backlog_of_a_down_replica_does_not_delay_new_writes() {
    let mut rig = Rig::new();
    rig.view = three_replica_view();
    let mut spreader = SiblingRepair::default();
    let names: Vec<_> = (0..5_000).map(|number| number.to_string()).collect();
    for some in names.chunks(500) {
        rig.assign_dots(&some.iter().map(String::as_str).collect::<Vec<_>>());
    }
    rig.now_ms += spreader.client_has_ms;
    let (first, mut seen) = round_with_node_2_down(&mut rig, &mut spreader);
    assert_eq!(first, [2, 3]);
    while seen.len() < names.len() {
        let (next, more) = round_with_node_2_down(&mut rig, &mut spreader);
        assert_eq!(next, [3], "the down replica was asked again");
        seen.extend(more);
    }
    assert_eq!(notes(&rig), 10, "the down replica lacks every batch");
    rig.assign_dots(&["new"]);
    rig.now_ms += spreader.client_has_ms;
    let (next, keys) = round_with_node_2_down(&mut rig, &mut spreader);
    assert_eq!((next, &keys[0][..]), (vec![3], "new"));
    // After the backoff, the down replica is asked again.
    rig.now_ms += spreader.client_has_ms;
    let (next, keys) = round_with_node_2_down(&mut rig, &mut spreader);
    assert_eq!((next, keys.len()), (vec![2, 3], 1_024));
}

#[test]
fn write_missed_in_a_brief_outage_is_retried_soon() {
    let mut rig = Rig::new();
    rig.view = three_replica_view();
    let mut spreader = SiblingRepair::default();
    let has_ms = spreader.client_has_ms;
    let names: Vec<_> = (0..5_000).map(|number| number.to_string()).collect();
    rig.assign_dots(&names.iter().map(String::as_str).collect::<Vec<_>>());
    rig.now_ms += has_ms;
    for _ in 0..5 {
        round_with_node_2_down(&mut rig, &mut spreader);
    }
    rig.assign_dots(&["new"]);
    rig.now_ms += has_ms;
    // No replica answers the first round that includes the new key.
    let (asked, _) = round(&rig, &mut spreader);
    assert_eq!(keys(&asked)[0], "new");
    spreader.handle_answers(&asked, rig.now_ms);
    rig.apply_task(asked.end().0);
    rig.now_ms += 2 * has_ms;
    let (_, first) = round_with_node_2_down(&mut rig, &mut spreader);
    let (_, then) = round_with_node_2_down(&mut rig, &mut spreader);
    assert!(
        !first.contains(&"new".into()) && then[0] == "new",
        "{first:?}"
    );
}

/// Runs one replication step as a node does, with the other replica giving `answers` in order.
/// Returns whether the next step should follow soon.
fn replicate_step(rig: &mut Rig, spreader: &mut SiblingRepair, answers: &[Answer]) -> bool {
    let (mut asked, tasks) = round(rig, spreader);
    rig.apply_task(tasks);
    for answer in answers {
        let count: usize = asked.questions().map(|(_, asked)| asked.len()).sum();
        assert!(count > 0, "the replica was not asked");
        asked.take(NodeId(2), &vec![answer.clone(); count]);
        spreader.handle_answers(&asked, rig.now_ms);
        let (tasks, next) = asked.end();
        rig.apply_task(tasks);
        asked = next;
    }
    assert!(asked.is_empty());
    asked.has_more()
}

#[test]
fn backlog_after_a_long_outage_is_replicated_without_pauses() {
    let mut rig = Rig::new();
    let mut spreader = SiblingRepair::default();
    let names: Vec<_> = (0..4_000).map(|number| number.to_string()).collect();
    rig.assign_dots(&names.iter().map(String::as_str).collect::<Vec<_>>());
    rig.now_ms += 3_600_000;
    let refused = Answer::Refused(Refusal::new(RefusalKind::Full, "later"));
    let lacking = Answer::Lacking(Default::default());
    for (answers, soon) in [
        // A replica that refuses the writes is not retried immediately.
        (vec![lacking.clone(), refused], false),
        (vec![lacking, WRITTEN], true),
        (vec![WRITTEN], true),
        // The last keys. The refused ones wait for the next pass.
        (vec![WRITTEN], false),
    ] {
        assert_eq!(
            replicate_step(&mut rig, &mut spreader, &answers),
            soon,
            "{answers:?}"
        );
    }
}

#[test]
fn note_covers_a_batch_and_retains_its_unreplicated_keys() {
    let mut rig = Rig::new();
    let mut spreader = SiblingRepair::default();
    rig.assign_dots(&["b", "a", "c", "a"]);
    rig.assign_dots(&["c"]);
    assert_eq!(notes(&rig), 2);
    rig.now_ms += 2 * spreader.client_has_ms;
    let (mut asked, _) = round(&rig, &mut spreader);
    let mut names = keys(&asked);
    names.sort_unstable();
    assert_eq!(names, ["a", "b", "c"], "each key should appear once");
    let answer = |name: &String| match name.as_str() {
        "b" => Answer::Refused(Refusal::new(RefusalKind::Overloaded, "later")),
        _ => WRITTEN,
    };
    let answers: Vec<_> = keys(&asked).iter().map(answer).collect();
    asked.take(NodeId(2), &answers);
    let (tasks, next) = asked.end();
    assert!(next.is_empty(), "no replica reported a missing write");
    rig.apply_task(tasks);
    assert_eq!(notes(&rig), 1);
    assert!(
        round(&rig, &mut spreader).0.is_empty(),
        "the retry was not delayed"
    );
    rig.now_ms += spreader.client_has_ms;
    let (asked, _) = round(&rig, &mut spreader);
    assert_eq!(keys(&asked), ["b"]);
}

#[test]
fn pass_covers_every_key_in_bounded_rounds_without_answers() {
    // Rounds end both inside a note and at a note boundary.
    for batch in [700, 512, 1] {
        check_pass(batch);
    }
}

fn check_pass(batch: usize) {
    let mut rig = Rig::new();
    let mut spreader = SiblingRepair::default();
    let names: Vec<_> = (0..2_500).map(|number| format!("{number:04}")).collect();
    for some in names.chunks(batch) {
        rig.assign_dots(&some.iter().map(String::as_str).collect::<Vec<_>>());
    }
    rig.now_ms += 2 * spreader.client_has_ms;
    let mut all = Vec::new();
    for _ in 0..3 {
        let (asked, tasks) = round(&rig, &mut spreader);
        assert_eq!(tasks, []);
        assert!(keys(&asked).len() <= 1_024);
        all.extend(keys(&asked));
    }
    assert!(
        round(&rig, &mut spreader).0.is_empty(),
        "the pass did not finish"
    );
    all.sort_unstable();
    assert_eq!(all, names);
}

#[test]
fn client_confirmed_writes_do_not_count_towards_the_round_limit() {
    let mut rig = Rig::new();
    for number in 0..3_000 {
        rig.assign_dots(&[&number.to_string()]);
    }
    assert_eq!(notes(&rig), 3_000, "each put was a batch of its own");
    let mut spreader = SiblingRepair::default();
    rig.now_ms += 2 * spreader.client_has_ms;
    let store = &rig.store;
    let view = &rig.view;
    let now_ms = rig.now_ms;
    let round = spreader.round(store, view, NodeId(1), now_ms, |note| {
        note.clear();
        true
    });
    let (asked, tasks) = round.expect("the in-memory store failed");
    assert!(asked.is_empty());
    rig.apply_task(tasks);
    assert_eq!(
        notes(&rig),
        0,
        "one round should clear every confirmed note"
    );
}

#[test]
fn write_coordinated_while_the_clock_was_ahead_is_replicated() {
    let mut rig = Rig::new();
    let mut spreader = SiblingRepair::default();
    let now_ms = rig.now_ms;
    rig.now_ms += 60_000;
    rig.assign_dots(&["ahead"]);
    rig.now_ms = now_ms;
    rig.stamp = Stamp::at(now_ms);
    rig.assign_dots(&["now"]);
    let (asked, _) = round(&rig, &mut spreader);
    assert_eq!(keys(&asked), ["ahead"]);
}

#[test]
fn removed_key_is_dropped_from_its_note() {
    let mut rig = Rig::new();
    let mut spreader = SiblingRepair::default();
    rig.assign_dots(&["gone", "k"]);
    let hash = rig.view.hash(SIBLINGS, b"gone");
    let key = storage_key(hash, SIBLINGS, b"gone");
    let removal = crate::storage::Change::Delete(Family::Records, key);
    rig.store.write(vec![removal]).unwrap();
    rig.now_ms += 2 * spreader.client_has_ms;
    let (asked, tasks) = round(&rig, &mut spreader);
    assert_eq!(keys(&asked), ["k"]);
    assert_eq!(
        tasks.len(),
        1,
        "the removed key should be dropped from the note"
    );
    rig.apply_task(tasks);
    let mut later = SiblingRepair::default();
    assert_eq!(keys(&round(&rig, &mut later).0), ["k"]);
}

#[test]
fn valid_client_confirmation_skips_background_replication() {
    let own = Incarnation([1; 16]);
    let cases = [
        (EPOCH, own, 0, true),
        // The replica set dates from epoch 5.
        (5, own, 0, true),
        (4, own, 0, false),
        (EPOCH + 1, own, 0, false),
        (EPOCH, Incarnation([2; 16]), 0, false),
        // Confirms only an earlier write. The client of the later one may have crashed.
        (EPOCH, own, 1, false),
    ];
    for (epoch, incarnation, less, settled) in cases {
        let mut rig = Rig::new();
        let mut spreader = SiblingRepair::default();
        rig.assign_dots(&["a", "k"]);
        let stamp = rig.record().newest();
        let stamp = Stamp(stamp.0 - less);
        let bucket = SIBLINGS;
        let key = "k".into();
        let replicated = Replicated {
            bucket,
            key,
            incarnation,
            stamp,
        };
        let mut confirmed = Confirmed::default();
        confirmed.note(&rig.view, own, epoch, &replicated);
        rig.now_ms += spreader.client_has_ms;
        let store = &rig.store;
        let view = &rig.view;
        let now_ms = rig.now_ms;
        let round = spreader.round(store, view, NodeId(1), now_ms, |note| {
            confirmed.take_from(note)
        });
        let (asked, tasks) = round.expect("the in-memory store failed");
        assert_eq!(keys(&asked).contains(&"k".into()), !settled);
        assert_eq!(
            tasks.len(),
            usize::from(settled),
            "only a confirmation shortens the note"
        );
        rig.apply_task(tasks);
        assert_eq!(notes(&rig), 1, "the note of the other key should remain");
    }
}

#[test]
fn confirmation_for_an_invalid_key_or_bucket_is_not_stored() {
    let rig = Rig::new();
    let own = Incarnation([1; 16]);
    let mut confirmed = Confirmed::default();
    let long: Bytes = vec![b'k'; 4_097].into();
    for (bucket, key) in [(SIBLINGS, long), (GROUP, "k".into()), (99, "k".into())] {
        let replicated = Replicated {
            bucket,
            key,
            incarnation: own,
            stamp: Stamp::at(NOW_MS),
        };
        confirmed.note(&rig.view, own, EPOCH, &replicated);
        assert_eq!(confirmed.count(), 0);
    }
}
