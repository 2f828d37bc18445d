//! Tests of the Paxos acceptor over a store, for a key of strong bucket 6 with replicas 1 and 2.

use super::*;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::register::message::{
    Accept, Accepted, Learn, Preempted, Prepare, Promise, ReadRegister, Shown,
};
use annulet_protocol::register::{Change as Turned, Condition, NewValue, Register, Turn};

const KEY: Bytes = Bytes::from_static(b"k");
const ACCEPTED: Answer = Answer::Accepted(Accepted {});
const LONG: usize = 5_000;

fn ballot(number: u64) -> Ballot {
    Ballot {
        number,
        proposer: Incarnation([3; 16]),
    }
}

fn preempted(number: u64) -> Answer {
    let promised = ballot(number);
    Answer::Preempted(Preempted { promised })
}

fn prepare(number: u64) -> Mutation {
    Mutation::Prepare(Prepare {
        adds: false,
        bucket: STRONG,
        key: KEY,
        ballot: ballot(number),
        value_bytes_max: 10_000,
    })
}

/// The register and value that the round with this ballot produces from an unwritten key.
fn made(number: u64, value: Option<Bytes>) -> (Register, Bytes) {
    made_of(&Register::unwritten(STRONG, &KEY), number, value)
}

/// Like `made`, but starts from the register `before`.
fn made_of(before: &Register, number: u64, value: Option<Bytes>) -> (Register, Bytes) {
    let turn = Turn {
        ballot: ballot(number),
        op: OpId {
            client: Incarnation([3; 16]),
            sequence: number,
            first_sent_ms: NOW_MS,
        },
        since: None,
        now_ms: NOW_MS,
    };
    let condition = Condition::Always;
    let change = match value {
        None => Turned::Delete { condition },
        Some(value) => Turned::Set {
            value,
            expires_at_ms: None,
            condition,
        },
    };
    let changed = before.change((STRONG, &KEY), &turn, &change);
    match changed.value {
        NewValue::Is(value) => (changed.register, value),
        NewValue::Kept => panic!("expected a set or a delete"),
    }
}

fn accept_of(number: u64, value: Option<Bytes>, next: Option<u64>) -> Accept {
    let (Register { head, log }, value) = made(number, value);
    Accept {
        bucket: STRONG,
        key: KEY,
        ballot: ballot(number),
        next: next.map(ballot),
        head,
        log,
        value,
        held: None,
    }
}

fn accept(number: u64, value: Option<Bytes>) -> Mutation {
    Mutation::Accept(Box::new(accept_of(number, value, None)))
}

/// An accept in round `number` of the state from round `held`, without its value.
fn accept_held(number: u64, held: u64, value: Option<Bytes>) -> Mutation {
    Mutation::Accept(Box::new(Accept {
        ballot: ballot(number),
        value: Bytes::new(),
        held: Some(ballot(held)),
        ..accept_of(held, value, None)
    }))
}

fn learn(number: u64, value: Option<Bytes>) -> Mutation {
    learn_of(number, number, value)
}

/// A learn of the state from round `made_in`, as accepted in round `number`.
fn learn_of(number: u64, made_in: u64, value: Option<Bytes>) -> Mutation {
    let (Register { head, log }, value) = made(made_in, value);
    Mutation::Learn(Box::new(Learn {
        bucket: STRONG,
        key: KEY,
        ballot: ballot(number),
        head,
        log,
        value,
    }))
}

fn long(byte: u8) -> Option<Bytes> {
    Some(vec![byte; LONG].into())
}

impl Rig {
    fn strong() -> Self {
        Self::new()
    }

    fn register(&self, value_bytes_max: Option<u32>) -> Answer {
        let read = ReadRegister {
            bucket: STRONG,
            key: KEY,
            value_bytes_max,
            with_log: false,
        };
        let reads = [(EPOCH, &read)];
        let mut read = self
            .replica
            .read_registers(&self.store, self.context(), reads);
        assert_eq!(read.touched, [self.view.hash(STRONG, &KEY)]);
        read.answers.pop().expect("the read has no answer")
    }

    /// The promised ballot, the accepted ballot and the value, as a read returns them.
    fn state(&self) -> (u64, u64, Option<Bytes>) {
        match self.register(None) {
            Answer::Promise(promise) => {
                let Promise { promised, accepted } = *promise;
                let at = accepted.as_ref().map_or(0, |shown| shown.ballot.number);
                (promised.number, at, accepted.and_then(|shown| shown.value))
            }
            other => panic!("unexpected answer to a read: {other:?}"),
        }
    }
}

#[test]
fn promises_and_accepts_are_stored_and_returned() {
    let mut rig = Rig::strong();
    assert_eq!(rig.register(None), Answer::Promise(Box::default()));
    let promise = |number, accepted| {
        let promised = ballot(number);
        Answer::Promise(Box::new(Promise { promised, accepted }))
    };
    assert_eq!(rig.mutate(prepare(5)), promise(5, None));
    assert_eq!(rig.mutate(prepare(5)), preempted(5));
    assert_eq!(rig.mutate(accept(4, text("v"))), preempted(5));
    let first = accept_of(5, text("v"), Some(6));
    assert_eq!(
        rig.mutate(Mutation::Accept(Box::new(first.clone()))),
        ACCEPTED
    );
    assert_eq!(
        rig.mutate(Mutation::Accept(Box::new(first.clone()))),
        ACCEPTED,
        "again"
    );
    let shown = |log, value: Option<Bytes>| Shown {
        ballot: ballot(5),
        next: Some(ballot(6)),
        head: first.head,
        log,
        value,
    };
    assert_eq!(rig.register(None), promise(6, Some(shown(None, text("v")))));
    assert_eq!(rig.register(Some(0)), promise(6, Some(shown(None, None))));
    let log = Some(first.log.clone());
    assert_eq!(
        rig.mutate(prepare(7)),
        promise(7, Some(shown(log, text("v"))))
    );
    assert_eq!(rig.mutate(accept(6, text("w"))), preempted(7));
    assert_eq!(rig.mutate(accept(8, text("w"))), ACCEPTED, "unprepared");
    assert_eq!(rig.state(), (8, 8, text("w")));
    let answer = rig.mutate(accept(8, text("x")));
    assert_eq!(refused(&answer), Some(RefusalKind::Contradiction));
}

#[test]
fn acceptor_state_changes_need_a_sync_but_repeats_do_not() {
    for (mutation, syncs) in [
        (prepare(5), true),
        (prepare(5), false),
        (accept(6, text("v")), true),
        (accept(6, text("v")), false),
        (learn(7, text("w")), true),
        (learn(7, text("w")), false),
    ]
    .iter()
    .scan(Rig::strong(), |rig, (mutation, syncs)| {
        let context = rig.context();
        let decided = rig.replica.decide(&rig.store, context, [(EPOCH, mutation)]);
        let decided = decided.expect("the in-memory store failed");
        assert_eq!(decided.touched, [rig.view.hash(STRONG, &KEY)]);
        let needs = decided.needs_sync;
        rig.store
            .write(decided.batch)
            .expect("the in-memory store failed");
        Some((needs, *syncs))
    }) {
        assert_eq!(mutation, syncs);
    }
}

#[test]
fn later_mutations_of_a_batch_see_the_earlier_ones() {
    let mut rig = Rig::strong();
    let batch = [
        prepare(5),
        prepare(4),
        accept(5, long(1)),
        accept_held(6, 5, long(1)),
        prepare(6),
        prepare(7),
    ];
    let (answers, _) = rig.mutate_all(EPOCH, &batch);
    assert_eq!(answers[1], preempted(5));
    assert_eq!(answers[2..5], [ACCEPTED, ACCEPTED, preempted(6)]);
    assert_eq!(rig.state(), (7, 6, long(1)));
}

#[test]
fn large_value_is_stored_separately_and_not_returned_or_rewritten() {
    let mut rig = Rig::strong();
    let values = |rig: &Rig| {
        let keys = [rig.storage_key(STRONG, "k")];
        rig.store.read(Family::Values, &keys).remove(0)
    };
    assert_eq!(rig.mutate(accept(5, long(1))), ACCEPTED);
    let separate = values(&rig);
    assert!(matches!(&separate, Ok(Some(value)) if value.len() == LONG + 32));
    let Answer::Promise(promise) = rig.mutate(prepare(6)) else {
        panic!("a higher ballot was not promised");
    };
    assert_eq!(promise.accepted.and_then(|shown| shown.value), None);
    assert_eq!(rig.state().2, long(1));
    let Answer::Promise(promise) = rig.register(Some(4_096)) else {
        panic!("the read returned no register");
    };
    assert_eq!(promise.accepted.and_then(|shown| shown.value), None);
    let (answers, _) = rig.mutate_all(EPOCH, &[accept_held(6, 5, long(1))]);
    assert_eq!((answers, values(&rig)), (vec![ACCEPTED], separate));
    assert_eq!(rig.mutate(accept(7, text("short"))), ACCEPTED);
    assert_eq!(values(&rig), Ok(None));
    assert_eq!(rig.mutate(learn(8, long(2))), WRITTEN);
    assert_eq!(rig.state(), (8, 8, long(2)));
}

#[test]
fn deleted_register_is_small_whatever_the_size_of_its_value() {
    let stored = |rig: &Rig| -> usize {
        let all = Family::ALL.map(|family| rig.store.entries(family));
        all.iter().flatten().map(|(_, entry)| entry.len()).sum()
    };
    for length in [300, LONG, 10_000] {
        let mut rig = Rig::strong();
        let put = accept_of(5, Some(vec![7; length].into()), Some(6));
        let head = put.head;
        let log = put.log.clone();
        assert_eq!(rig.mutate(Mutation::Accept(Box::new(put))), ACCEPTED);
        assert!(stored(&rig) > length);
        let (Register { head, log }, value) = made_of(&Register { head, log }, 6, None);
        let delete = Accept {
            head,
            log,
            value,
            ..accept_of(6, None, Some(7))
        };
        assert_eq!(rig.mutate(Mutation::Accept(Box::new(delete))), ACCEPTED);
        // Ballots, version, and the operations that put and deleted it.
        let left = stored(&rig);
        assert!(left <= 220, "{left} bytes of {length}");
    }
}

#[test]
fn accept_without_a_value_requires_the_exact_held_ballot() {
    let lacking = Answer::Lacking(annulet_protocol::message::Lacking {});
    let mut rig = Rig::strong();
    assert_eq!(
        rig.mutate(accept_held(6, 5, long(1))),
        lacking,
        "nothing was accepted"
    );
    rig.mutate(accept(3, long(3)));
    assert_eq!(
        rig.mutate(accept_held(6, 5, long(1))),
        lacking,
        "an older ballot is held"
    );
    rig.mutate(accept(5, long(1)));
    // A different value under the same ballot is a bug in the proposer.
    assert_eq!(rig.mutate(accept_held(6, 5, long(2))), lacking);
    assert_eq!(rig.mutate(accept_held(6, 5, long(1))), ACCEPTED);
    assert_eq!(rig.mutate(accept_held(6, 5, long(1))), ACCEPTED, "again");
    assert_eq!(
        rig.mutate(accept_held(7, 5, long(1))),
        lacking,
        "a newer ballot is held"
    );
    assert_eq!(rig.state(), (6, 6, long(1)));
}

#[test]
fn learn_preserves_a_higher_promise() {
    let mut rig = Rig::strong();
    rig.mutate(prepare(9));
    assert_eq!(rig.mutate(learn(5, text("v"))), WRITTEN);
    assert_eq!(rig.state(), (9, 5, text("v")));
    assert_eq!(rig.mutate(learn(4, text("u"))), WRITTEN, "older");
    assert_eq!(rig.state(), (9, 5, text("v")));
    // The proposer cannot count this replica, because the higher promise came first.
    assert_eq!(rig.mutate(accept(5, text("v"))), preempted(9));
    assert_eq!(rig.mutate(learn(12, text("w"))), WRITTEN);
    assert_eq!(rig.state(), (12, 12, text("w")));
}

#[test]
fn operations_of_another_mode_are_refused_both_ways() {
    let mut rig = Rig::strong();
    let wrong = Some(RefusalKind::WrongMode);
    let answer = rig.write(&put(STRONG, "k", NOW_MS, text("v")));
    assert_eq!(refused(&answer), wrong);
    assert_eq!(refused(&rig.read(EPOCH, STRONG, "k", false)), wrong);
    let Mutation::Prepare(prepare) = prepare(5) else {
        panic!("`prepare` returns a prepare");
    };
    for bucket in [GROUP, SIBLINGS] {
        let prepare = Prepare {
            adds: false,
            bucket,
            ..prepare.clone()
        };
        let answer = rig.mutate(Mutation::Prepare(prepare));
        assert_eq!(refused(&answer), wrong);
    }
    for (epoch, kind) in [(4, RefusalKind::StaleEpoch), (8, RefusalKind::Behind)] {
        let (answers, _) = rig.mutate_all(epoch, &[Mutation::Prepare(prepare.clone())]);
        assert_eq!(refused(&answers[0]), Some(kind));
    }
}

#[test]
fn malformed_oversized_or_far_future_proposals_are_refused() {
    let mut rig = Rig::strong();
    let good = accept_of(5, text("v"), Some(6));
    let changed = |change: fn(&mut Accept)| {
        let mut accept = good.clone();
        change(&mut accept);
        accept
    };
    for (index, accept) in [
        changed(|a| a.value = "w".into()),
        changed(|a| a.key = "K".into()),
        changed(|a| a.head.seal += 1),
        changed(|a| a.log = Default::default()),
        changed(|a| a.ballot = ballot(4)),
        changed(|a| a.next = Some(ballot(5))),
        changed(|a| a.held = Some(ballot(3))),
    ]
    .into_iter()
    .enumerate()
    {
        let answer = rig.mutate(Mutation::Accept(Box::new(accept)));
        assert_eq!(refused(&answer), Some(RefusalKind::BadChecksum), "{index}");
    }
    let answer = rig.mutate(accept(5, Some(vec![0; 10_001].into())));
    assert_eq!(refused(&answer), Some(RefusalKind::TooLarge));
    let far = Stamp::at(NOW_MS + 367 * 24 * 3_600_000).0;
    let skewed = Some(RefusalKind::SkewedClock);
    assert_eq!(refused(&rig.mutate(prepare(far))), skewed);
    assert_eq!(refused(&rig.mutate(accept(far, text("v")))), skewed);
    assert_eq!(rig.state(), (0, 0, None));
}

#[test]
fn full_disk_accepts_only_register_deletes_and_repairs() {
    let mut rig = Rig::strong();
    rig.mutate(accept(5, text("v")));
    rig.disk_full = true;
    let answer = rig.mutate(accept(6, text("w")));
    assert_eq!(refused(&answer), Some(RefusalKind::Full));
    let settled = Accept {
        ballot: ballot(7),
        ..accept_of(5, text("v"), None)
    };
    assert_eq!(rig.mutate(Mutation::Accept(Box::new(settled))), ACCEPTED);
    let without_value = Accept {
        ballot: ballot(8),
        value: Bytes::new(),
        held: Some(ballot(7)),
        ..accept_of(5, text("v"), None)
    };
    assert_eq!(
        rig.mutate(Mutation::Accept(Box::new(without_value))),
        ACCEPTED
    );
    assert_eq!(rig.mutate(accept(9, None)), ACCEPTED);
    assert_eq!(rig.mutate(learn(10, text("x"))), WRITTEN);
}

#[test]
fn corrupt_register_refuses_every_operation() {
    let mut rig = Rig::strong();
    rig.mutate(accept(5, text("v")));
    let key = rig.storage_key(STRONG, "k");
    let corrupt = Bytes::from_static(b"\x03damage");
    let batch = vec![Change::Put(Family::Records, key.clone(), corrupt)];
    rig.store.write(batch).expect("the in-memory store failed");
    let kind = Some(RefusalKind::Corrupt);
    assert_eq!(refused(&rig.register(None)), kind);
    for mutation in [prepare(9), accept(9, None), learn(9, text("w"))] {
        assert_eq!(refused(&rig.mutate(mutation)), kind);
    }
    // No other replica knows this acceptor's promises, so repair never asks for the register.
    let mut restorer = crate::repair::corruption::CorruptionRepair::new(0);
    restorer.record(key.clone(), 0);
    assert_eq!(restorer.due(&rig.view, NodeId(1), NOW_MS), None);
    assert_eq!(restorer.count(), 1, "the corruption was forgotten");
    assert!(!restorer.record(key, 0), "once");
}

#[test]
fn corrupt_registers_do_not_block_repair_of_other_records() {
    let rig = Rig::strong();
    let mut restorer = crate::repair::corruption::CorruptionRepair::new(0);
    // More corrupt registers than the repairer can track.
    for number in 0..10_100 {
        restorer.record(rig.storage_key(STRONG, &number.to_string()), 0);
    }
    assert_eq!(restorer.due(&rig.view, NodeId(1), NOW_MS), None);
    let key = rig.storage_key(GROUP, "k");
    assert!(restorer.record(key.clone(), 0));
    let inquiry = restorer.due(&rig.view, NodeId(1), NOW_MS);
    assert_eq!(inquiry.map(|inquiry| inquiry.key), Some(key));
}

#[test]
fn register_that_is_readable_again_no_longer_counts_as_corrupt() {
    let mut rig = Rig::strong();
    rig.mutate(accept(5, long(7)));
    let keys = ["k", "other"].map(|key| rig.storage_key(STRONG, key));
    let corrupt = Change::Put(Family::Records, keys[1].clone(), text("damage").unwrap());
    rig.store.write(vec![corrupt]).unwrap();
    let flip = || {
        let bit = |value: &mut Vec<u8>| *value.last_mut().unwrap() ^= 1;
        rig.store.corrupt(Family::Values, &keys[0], bit);
    };
    flip();
    let mut restorer = crate::repair::corruption::CorruptionRepair::new(0);
    for key in &keys {
        restorer.record(key.clone(), 0);
    }
    assert_eq!(restorer.due(&rig.view, NodeId(1), NOW_MS), None);
    let mut known = || {
        keys.iter().for_each(|_| restorer.look_again(&rig.store));
        restorer.count()
    };
    assert_eq!(known(), 2);
    flip();
    assert_eq!(known(), 1);
}

#[test]
fn sweep_leaves_registers_unchanged() {
    let mut rig = Rig::strong();
    rig.mutate(accept(5, None));
    let look = |rig: &Rig| {
        let mut sweep = crate::repair::sweep::Sweep::new(0);
        sweep.step(&rig.store, &rig.view, u64::MAX).expect("reads")
    };
    let found = look(&rig);
    assert_eq!((found.tasks, found.corrupt), (vec![], vec![]));
}

#[test]
fn impossible_ballot_numbers_are_refused() {
    let mut rig = Rig::new();
    let is_refused = |rig: &mut Rig, mutation| matches!(rig.mutate(mutation), Answer::Refused(_));
    let learn = |number, made_in| learn_of(number, made_in, text("v"));
    assert!(
        is_refused(&mut rig, learn(u64::MAX, 5)),
        "a ballot that exhausts the numbers was accepted"
    );
    assert!(
        is_refused(&mut rig, learn(4, 5)),
        "state from a later round was accepted"
    );
    // Round 9 rejected an operation and kept the version of round 5.
    let turn = Turn {
        ballot: ballot(9),
        op: OpId {
            client: Incarnation([4; 16]),
            sequence: 1,
            first_sent_ms: NOW_MS,
        },
        since: Some(ballot(1)),
        now_ms: NOW_MS,
    };
    let (register, value) = made(5, text("v"));
    let changed = register.change((STRONG, &KEY), &turn, &Turned::Resolve);
    let Register { head, log } = changed.register;
    assert_eq!((head.version, log.iter().count()), (ballot(5), 2));
    let later = |number| {
        Mutation::Accept(Box::new(Accept {
            ballot: ballot(number),
            head,
            log: log.clone(),
            value: value.clone(),
            ..accept_of(5, text("v"), None)
        }))
    };
    assert!(
        is_refused(&mut rig, later(7)),
        "a log from a later round was accepted"
    );
    assert!(!is_refused(&mut rig, learn(5, 5)));
    assert!(
        !is_refused(&mut rig, prepare(6)),
        "a valid prepare was refused"
    );
    assert!(!is_refused(&mut rig, later(9)));
}

#[test]
fn after_each_prepare_or_accept_a_page_has_the_same_register_as_a_read() {
    let mut rig = Rig::strong();
    assert_eq!(rig.paged(STRONG, 0), None);
    for mutation in [
        prepare(3),
        accept(5, text("v")),
        prepare(6),
        accept(7, long(1)),
        accept(9, None),
    ] {
        rig.mutate(mutation);
        for most in [0, 100, u32::MAX] {
            assert_eq!(rig.paged(STRONG, most), Some(rig.register(Some(most))));
        }
    }
}

#[test]
fn listing_marks_a_settled_delete_as_absent() {
    let mut rig = Rig::strong();
    rig.mutate(prepare(5));
    assert_eq!(rig.listed(STRONG, &KEY), None, "nothing was accepted");
    let absent = |rig: &Rig| {
        rig.listed(STRONG, &KEY)
            .expect("the key is not listed")
            .absent
    };
    rig.mutate(accept(5, text("v")));
    assert_eq!(absent(&rig), None);
    rig.mutate(accept(6, None));
    let first = absent(&rig);
    assert!(first.is_some());
    rig.mutate(prepare(7));
    assert_eq!(
        absent(&rig),
        None,
        "the prepared round may continue from another value"
    );
    rig.mutate(Mutation::Accept(Box::new(accept_of(8, None, Some(9)))));
    let second = absent(&rig);
    assert!(
        second.is_some(),
        "the reserved ballot continues from this register"
    );
    assert_ne!(first, second);
}

#[test]
fn only_a_new_state_is_reported_to_watchers() {
    let mut rig = Rig::strong();
    for (mutation, is_reported) in [
        (prepare(1), false),
        (accept(1, long(1)), true),
        (prepare(2), false),
        (accept_held(2, 1, long(1)), false),
        (learn_of(3, 1, long(1)), false),
        (learn(4, long(2)), true),
        (accept(5, None), true),
    ] {
        let decided = rig
            .replica
            .decide(&rig.store, rig.context(), [(EPOCH, &mutation)]);
        let replaced = decided.unwrap().replaced;
        assert_eq!(
            crate::watch::is_visible(&replaced[0]),
            is_reported,
            "{mutation:?}"
        );
        rig.mutate(mutation);
    }
}
