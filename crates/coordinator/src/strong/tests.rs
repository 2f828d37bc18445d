//! Tests of strong operations, using bucket `b` of the views in `testing` in mode `strong`.

mod backoff;
mod batches;
mod bucket_move;
mod increment;
mod large_values;
mod outcome;
mod prepare;
mod queue;
mod read_only;
mod sessions;
mod touch;

use super::*;
use crate::client::{Call, Home};
use crate::testing::{
    BUCKET, KEY, NOW, Rig, TIMEOUT_MS, grown_view, joint_view, not_sent, refusal, unanswered, view,
};
use crate::{Coordinator, Outgoing};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::message::{Lacking, RefusalKind};
use annulet_protocol::register::message::{Accept, Accepted, Preempted, Shown};
use annulet_protocol::register::{Condition, Register};
use annulet_protocol::view::View;
use bytes::Bytes;
use std::sync::Arc;

type StrongRig = Rig<StrongOperation>;

/// The patience of a prepare.
const PROMPT_MS: u64 = 20;
const ACCEPTED: Answer = Answer::Accepted(Accepted {});

fn strong_view(epoch: u64) -> Arc<View> {
    strong(&view(epoch))
}

fn strong(view: &View) -> Arc<View> {
    let mut strong = view.clone();
    strong.value_bytes_max = 100_000;
    strong.buckets[0] = Bucket {
        mode: Mode::Strong,
        ..strong.buckets[0].clone()
    };
    Arc::new(strong)
}

/// Among equal replicas, this client's first operations ask those with the lowest ids.
const CLIENT: Incarnation = Incarnation(11_u128.to_be_bytes());

fn core() -> Core {
    unprobing(Core::new(CLIENT, strong_view(1), Home::default()))
}

fn unprobing(mut core: Core) -> Core {
    core.sends_probes = false;
    core.hedging = Default::default();
    core
}

/// Starts an operation that handles contention with backoff only.
fn start_in(mut core: Core, task: Task) -> StrongRig {
    core.hot_keys.is_disabled = true;
    let call = Call {
        bucket: "b",
        key: Bytes::from_static(KEY),
        level: None,
        timeout_ms: TIMEOUT_MS,
    };
    let ctx = core.begin(NOW, Side::Write, call).expect("a valid call");
    Rig::new(core, StrongOperation::new(ctx, task).expect("a valid task"))
}

fn start(task: Task) -> StrongRig {
    start_in(core(), task)
}

fn read() -> Task {
    Task::Read {
        head_only: false,
        stale: false,
    }
}

fn set(value: &'static str, condition: Condition) -> Task {
    Task::Write(Change::Set {
        value: value.into(),
        expires_at_ms: None,
        condition,
    })
}

/// A ballot of another client.
fn ballot(number: u64) -> Ballot {
    Ballot {
        number,
        proposer: Incarnation([8; 16]),
    }
}

/// The register after another client set an unwritten key in round `number`.
fn made(number: u64, value: &Bytes, expires_at_ms: Option<u64>) -> Register {
    let turn = Turn {
        ballot: ballot(number),
        op: OpId {
            client: Incarnation([8; 16]),
            sequence: number,
            first_sent_ms: 0,
        },
        since: None,
        now_ms: 0,
    };
    let change = Change::Set {
        value: value.clone(),
        expires_at_ms,
        condition: Condition::Always,
    };
    let at = (BUCKET, KEY);
    Register::unwritten(BUCKET, KEY)
        .change(at, &turn, &change)
        .register
}

/// A replica that accepted `value` in round `number`, and promised that round or `promised`.
fn shows(number: u64, value: &Bytes, promised: Option<Ballot>) -> Promise {
    let Register { head, log } = made(number, value, None);
    Promise {
        promised: promised.unwrap_or(ballot(number)),
        accepted: Some(Shown {
            ballot: ballot(number),
            next: None,
            head,
            log: Some(log),
            value: (value.len() <= SHIPPED_BYTES_MAX).then(|| value.clone()),
        }),
    }
}

fn answer(promise: Promise) -> Answer {
    Answer::Promise(Box::new(promise))
}

fn preempted(number: u64) -> Answer {
    let promised = ballot(number);
    Answer::Preempted(Preempted { promised })
}

const SHORT: Bytes = Bytes::from_static(b"short");

fn long() -> Bytes {
    vec![7; SHIPPED_BYTES_MAX + 1].into()
}

impl StrongRig {
    /// The ballot of the last prepare or accept.
    fn ballot(&self) -> Ballot {
        let of = |send: &Outgoing| match &send.operation {
            Operation::Prepare(prepare) => Some(prepare.ballot),
            Operation::Accept(accept) => Some(accept.ballot),
            _ => None,
        };
        self.sent.iter().rev().find_map(of).expect("a round")
    }

    /// The last accept sent to `node`.
    fn accept(&self, node: u64) -> &Accept {
        let to = self.sent.iter().rev().filter(|send| send.node.0 == node);
        let mut accepts = to.filter_map(|send| match &send.operation {
            Operation::Accept(accept) => Some(&**accept),
            _ => None,
        });
        accepts.next().expect("an accept")
    }

    /// Makes `node` promise the current ballot and report the state in `shown`.
    fn promise(&mut self, node: u64, shown: &Promise) {
        let promised = self.ballot();
        let promise = Promise {
            promised,
            ..shown.clone()
        };
        self.answer(node, answer(promise));
    }

    /// Completes the prepare phase for an unwritten key.
    fn promise_nothing(&mut self) {
        for node in [1, 2] {
            self.promise(node, &Promise::default());
        }
    }

    fn result(&self) -> &Result<StrongDone> {
        self.done.as_ref().expect("a result")
    }

    fn outcome(&self) -> (ErrorKind, Option<Outcome>, bool) {
        let error = self.result().as_ref().expect_err("a failure");
        (error.kind(), error.outcome(), error.op_id().is_some())
    }

    fn value(&self) -> Option<Bytes> {
        self.result().as_ref().expect("a success").value.clone()
    }
}

/// The two replicas that were asked first, in order.
fn asked(rig: &StrongRig) -> [u64; 2] {
    [rig.sent[0].node.0, rig.sent[1].node.0]
}

#[test]
fn a_write_takes_two_round_trips_and_the_next_one_takes_one() {
    let mut rig = start(set("v", Condition::Absent));
    assert_eq!(rig.sent_since(0), [(1, "prepare"), (2, "prepare")]);
    rig.promise(1, &Promise::default());
    assert_eq!(rig.sent.len(), 2, "no quorum yet");
    rig.promise(2, &Promise::default());
    assert_eq!(
        rig.sent_since(2),
        [(1, "accept"), (2, "accept"), (3, "accept")]
    );
    let ballot = rig.ballot();
    rig.answer(1, ACCEPTED);
    assert_eq!(rig.done, None);
    rig.answer(2, ACCEPTED);
    let done = rig.result().as_ref().expect("a quorum");
    assert_eq!(done.written, Some(ballot));
    // The third replica is still brought up to date.
    assert!(!rig.machine.is_finished());
    rig.answer(3, ACCEPTED);
    assert!(rig.machine.is_finished());
    let next = start_in(rig.core, set("w", Condition::Version(ballot)));
    assert_eq!(
        next.sent_since(0),
        [(1, "accept"), (2, "accept"), (3, "accept")]
    );
    assert!(next.ballot() > ballot);
    assert_eq!(next.accept(1).head.version, next.ballot());
}

/// The client after a write of an unwritten key that `nodes` have accepted.
fn accepted_by(nodes: &[u64]) -> Core {
    let mut rig = start(set("v", Condition::Always));
    rig.promise_nothing();
    for node in nodes {
        rig.answer(*node, ACCEPTED);
    }
    rig.core
}

#[test]
fn a_reserved_ballot_lapses_with_the_epoch_and_when_it_is_used() {
    let first_message = |core| {
        let rig = start_in(core, set("w", Condition::Always));
        (rig.sent_since(0)[0].1, rig.core)
    };
    let (sent, _) = first_message(accepted_by(&[1]));
    assert_eq!(sent, "prepare", "no quorum has reserved the ballot");
    let mut newer = accepted_by(&[1, 2]);
    newer.install(strong_view(2));
    assert_eq!(first_message(newer).0, "prepare", "another epoch");
    let (sent, core) = first_message(accepted_by(&[1, 2]));
    assert_eq!(sent, "accept");
    assert_eq!(first_message(core).0, "prepare", "ballot already used");
}

#[test]
fn a_clean_read_takes_one_round_trip() {
    let mut rig = start(read());
    let [first, second] = asked(&rig);
    assert_eq!(rig.sent.len(), 2);
    rig.answer(first, answer(shows(5, &SHORT, None)));
    rig.answer(second, answer(shows(5, &SHORT, None)));
    assert_eq!((rig.value(), rig.sent.len()), (Some(SHORT), 2));
    assert!(rig.machine.is_finished());
    // An unwritten key without promises is clean as well.
    let mut rig = start(read());
    for node in asked(&rig) {
        rig.answer(node, answer(Promise::default()));
    }
    assert_eq!((rig.value(), rig.sent.len()), (None, 2));
}

#[test]
fn the_reserved_ballot_and_no_other_promise_is_clean() {
    let next = Ballot {
        number: 9,
        ..ballot(9)
    };
    for (promised, clean) in [(ballot(5), true), (next, true), (ballot(8), false)] {
        let mut rig = start(read());
        for node in asked(&rig) {
            let mut shown = shows(5, &SHORT, Some(promised));
            shown.accepted.as_mut().expect("something").next = Some(next);
            rig.answer(node, answer(shown));
        }
        assert_eq!(rig.done.is_some(), clean, "{promised:?}");
    }
}

#[test]
fn read_asks_a_third_replica_when_one_is_stale() {
    let mut rig = start(read());
    let [first, second] = asked(&rig);
    rig.answer(first, answer(shows(5, &SHORT, None)));
    rig.answer(second, answer(shows(4, &SHORT, None)));
    assert_eq!(rig.sent.len(), 3);
    let third = 6 - first - second;
    rig.answer(third, answer(shows(5, &SHORT, None)));
    assert_eq!((rig.value(), rig.sent.len()), (Some(SHORT), 3));
}

/// The replicas report another client's open round until the read starts its own.
fn read_three_times(rig: &mut StrongRig, open: &Promise) {
    for _ in 0..3 {
        for node in asked(rig) {
            rig.answer(node, answer(open.clone()));
        }
        rig.pass(10);
    }
}

#[test]
fn unclean_read_is_retried_and_then_runs_its_own_round() {
    let mut rig = start(read());
    let open = shows(5, &SHORT, Some(ballot(8)));
    read_three_times(&mut rig, &open);
    let prepares = rig.sent.len();
    assert_eq!(rig.sent_since(prepares - 3)[0].1, "prepare");
    assert!(rig.ballot() > ballot(8));
    rig.promise(1, &open);
    rig.promise(2, &Promise::default());
    let accept = rig.accept(2);
    let held = accept.head;
    let value = accept.value.clone();
    assert_eq!(
        (held, value),
        (made(5, &SHORT, None).head, SHORT),
        "unchanged"
    );
    rig.answer(1, ACCEPTED);
    assert_eq!(rig.done, None, "the round has not committed yet");
    rig.answer(3, ACCEPTED);
    assert_eq!(rig.value(), Some(SHORT));
}

#[test]
fn failed_condition_is_reported_after_its_round_commits() {
    let mut rig = start(set("v", Condition::Absent));
    rig.promise(1, &shows(5, &SHORT, None));
    rig.promise(2, &shows(5, &SHORT, None));
    assert_eq!(rig.accept(1).head, made(5, &SHORT, None).head);
    rig.answer(1, ACCEPTED);
    assert_eq!(rig.done, None);
    rig.answer(2, ACCEPTED);
    let conflict = (ErrorKind::Conflict, Some(Outcome::NotApplied), false);
    assert_eq!(rig.outcome(), conflict);
}

#[test]
fn preempted_write_retries_higher_and_finds_itself_applied() {
    let mut rig = start(set("v", Condition::Absent));
    rig.promise_nothing();
    rig.answer(1, ACCEPTED);
    let far = u64::MAX / 2;
    rig.answer(2, preempted(far));
    let sent = rig.sent.len();
    rig.answer(3, preempted(far));
    assert_eq!(rig.sent.len(), sent, "the client must back off");
    let ours = rig.accept(1).clone();
    rig.pass(10);
    for node in [1, 2] {
        rig.answer(node, answer(Promise::default()));
    }
    assert_eq!(rig.sent_since(rig.sent.len() - 3)[0].1, "prepare");
    assert!(rig.ballot() > ballot(far));
    // The other client continued from the register that replica 1 had accepted.
    let shown = Promise {
        promised: Ballot::default(),
        accepted: Some(Shown {
            ballot: ballot(far),
            next: None,
            head: ours.head,
            log: Some(ours.log.clone()),
            value: Some("v".into()),
        }),
    };
    rig.promise(1, &shown);
    rig.promise(2, &shown);
    rig.answer(1, ACCEPTED);
    rig.answer(2, ACCEPTED);
    let done = rig.result().as_ref().expect("the write was applied");
    assert_eq!(done.written, Some(ours.head.version));
}

#[test]
fn preempted_write_does_not_wait_for_an_unreachable_replica() {
    let mut rig = start(set("v", Condition::Always));
    rig.promise_nothing();
    rig.respond(3, 1, Err(not_sent()));
    rig.answer(1, ACCEPTED);
    let sent = rig.sent.len();
    rig.answer(2, preempted(u64::MAX / 2));
    rig.pass(6);
    let looks = rig.sent_since(sent);
    assert!(looks.contains(&(1, "look")), "{looks:?}");
}

#[test]
fn large_value_is_fetched_once_and_sent_only_where_it_is_missing() {
    let mut rig = start(read());
    let [first, second] = asked(&rig);
    for node in [first, second] {
        rig.answer(node, answer(shows(5, &long(), None)));
    }
    assert_eq!(rig.done, None, "no replica has sent the value yet");
    let sent = rig.sent.len();
    let mut whole = shows(5, &long(), None);
    whole.accepted.as_mut().expect("a register").value = Some(long());
    let fetched_from = rig.sent[sent - 1].node.0;
    rig.answer(fetched_from, answer(whole.clone()));
    assert_eq!(rig.value(), Some(long()));
    // A failed condition does not transfer the value.
    let mut rig = start(set("v", Condition::Absent));
    rig.promise(1, &shows(5, &long(), None));
    rig.promise(2, &shows(5, &long(), None));
    let held = |rig: &StrongRig, node| (rig.accept(node).held, rig.accept(node).value.len());
    assert_eq!(held(&rig, 1), (Some(ballot(5)), 0));
    assert_eq!(held(&rig, 2), (Some(ballot(5)), 0));
    assert_eq!(
        rig.sent.len(),
        4,
        "the third replica may lack the value, and is not needed"
    );
    // One replica of the quorum lacks the value, so the client fetches it for that replica.
    let mut rig = start(set("v", Condition::Absent));
    rig.promise(1, &shows(5, &long(), None));
    rig.promise(2, &Promise::default());
    assert_eq!(rig.sent_since(2), [(1, "look")]);
    rig.answer(1, answer(whole));
    assert_eq!(held(&rig, 1), (Some(ballot(5)), 0));
    assert_eq!(held(&rig, 2), (None, long().len()));
    rig.answer(1, Answer::Lacking(Lacking {}));
    assert_eq!(
        held(&rig, 1),
        (None, long().len()),
        "a replica that no longer has the value must be sent it"
    );
}

#[test]
fn corrupt_register_does_not_count_towards_the_quorum() {
    let mut rig = start(read());
    let [first, second] = asked(&rig);
    let mut corrupt = shows(9, &SHORT, None);
    corrupt.accepted.as_mut().expect("a register").head.seal += 1;
    rig.answer(first, answer(corrupt));
    rig.answer(second, answer(shows(5, &SHORT, None)));
    rig.answer(6 - first - second, answer(shows(5, &SHORT, None)));
    assert_eq!(rig.value(), Some(SHORT));
}

/// [`shows`] for a value that expires at `end_ms`.
fn shows_until(end_ms: u64, value: &Bytes, promised: Option<Ballot>) -> Promise {
    let Register { head, log } = made(5, value, Some(end_ms));
    let mut shown = shows(5, value, promised);
    let accepted = shown.accepted.as_mut().expect("a register");
    accepted.head = head;
    accepted.log = Some(log);
    shown
}

/// Asserts that the read commits a tombstone in a new round before it returns no value.
fn assert_expiry_committed(mut rig: StrongRig, shown: &Promise) {
    assert_eq!(rig.done, None);
    rig.promise(1, shown);
    rig.promise(2, shown);
    let accept = rig.accept(1);
    assert_eq!((accept.head.version, accept.value.len()), (rig.ballot(), 0));
    rig.answer(1, ACCEPTED);
    rig.answer(2, ACCEPTED);
    assert_eq!(rig.value(), None);
}

#[test]
fn expiry_during_a_fetch_is_committed_before_the_read_returns() {
    let mut rig = start(read());
    let shown = shows_until(NOW.wall_ms + 20, &long(), None);
    for node in asked(&rig) {
        rig.answer(node, answer(shown.clone()));
    }
    let fetched_from = rig.sent[rig.sent.len() - 1].node.0;
    rig.pass(30);
    let mut whole = shown.clone();
    whole.accepted.as_mut().expect("a register").value = Some(long());
    rig.answer(fetched_from, answer(whole));
    assert_expiry_committed(rig, &shown);
}

#[test]
fn expiry_during_a_read_round_is_committed_by_another_round() {
    let mut rig = start(read());
    let open = shows_until(NOW.wall_ms + 100, &SHORT, Some(ballot(8)));
    read_three_times(&mut rig, &open);
    for node in [1, 2] {
        rig.promise(node, &open);
    }
    assert_eq!(rig.accept(1).value, SHORT, "not expired yet");
    rig.pass(100);
    for node in [1, 2] {
        rig.answer(node, ACCEPTED);
    }
    assert_expiry_committed(rig, &open);
}

#[test]
fn expired_value_is_absent_only_after_a_tombstone_commits() {
    let mut rig = start(read());
    let shown = shows_until(1, &SHORT, None);
    for node in asked(&rig) {
        rig.answer(node, answer(shown.clone()));
    }
    assert_expiry_committed(rig, &shown);
}

#[test]
fn a_newer_view_starts_the_round_again_at_a_new_ballot() {
    let mut rig = start(set("v", Condition::Always));
    rig.promise_nothing();
    rig.answer(1, ACCEPTED);
    let before = rig.ballot();
    rig.respond(2, 2, Ok(refusal(RefusalKind::StaleEpoch)));
    assert_eq!(rig.wanted, Some(2));
    let sent = rig.sent.len();
    rig.view(&strong_view(2));
    // The write may have been accepted, so the client reads the register first.
    let asked: Vec<_> = rig.sent[sent..].iter().map(|send| send.node.0).collect();
    for node in asked {
        rig.answer(node, answer(Promise::default()));
    }
    assert_eq!(rig.sent_since(sent + 2), [(1, "prepare"), (4, "prepare")]);
    assert!(rig.ballot() > before);
    // A replica accepted it in the old view, so its outcome stays unknown until it is found.
    rig.pass(TIMEOUT_MS);
    assert_eq!(rig.outcome().1, Some(Outcome::Unknown));
}

#[test]
fn read_waits_longer_for_distant_replicas_and_large_values() {
    let mut core = core();
    crate::testing::record_latency(&mut core, 150_000);
    let mut rig = start_in(core, read());
    rig.pass(300);
    assert_eq!(rig.sent.len(), 2);
    rig.pass(100);
    assert_eq!(rig.sent.len(), 3, "stalled replicas must be replaced");
    let mut rig = start(read());
    for send in rig.sent.clone() {
        let from = (send.node, send.attempt);
        rig.machine.handle_arrival(rig.now, from, 1_000_000);
    }
    rig.pass(500);
    assert_eq!(rig.sent.len(), 2);
}

#[test]
fn stale_read_returns_the_value_of_one_replica() {
    let mut rig = start(Task::Read {
        head_only: false,
        stale: true,
    });
    assert_eq!(rig.sent.len(), 1);
    let node = rig.sent[0].node.0;
    rig.answer(node, answer(shows(5, &SHORT, Some(ballot(99)))));
    assert_eq!((rig.value(), rig.sent.len()), (Some(SHORT), 1));
}

#[test]
fn resolve_commits_and_reports_the_outcome_of_a_write() {
    let unknown = |rig: &StrongRig| {
        *rig.result()
            .as_ref()
            .expect_err("lost")
            .op_id()
            .expect("it")
    };
    let mut rig = start(set("v", Condition::Always));
    rig.promise_nothing();
    rig.pass(TIMEOUT_MS);
    let op = unknown(&rig);
    let accept = rig.accept(1).clone();
    // No replica has the write.
    let mut asks = start(Task::Resolve(op));
    asks.promise_nothing();
    let entry = asks.accept(1).log.find(&op.op()).expect("a log entry");
    assert_eq!(entry.fate, annulet_protocol::register::Fate::Refused);
    asks.answer(1, ACCEPTED);
    assert_eq!(asks.done, None, "the outcome is not committed yet");
    asks.answer(2, ACCEPTED);
    let resolved = asks.result().as_ref().expect("done").resolved.clone();
    assert_eq!(resolved, Some(Resolved::NotApplied));
    // One replica has the write.
    let mut asks = start(Task::Resolve(op));
    asks.promise(1, &Promise::default());
    asks.promise(
        2,
        &Promise {
            promised: Ballot::default(),
            accepted: Some(Shown {
                ballot: accept.ballot,
                next: None,
                head: accept.head,
                log: Some(accept.log),
                value: Some(accept.value),
            }),
        },
    );
    asks.answer(1, ACCEPTED);
    asks.answer(2, ACCEPTED);
    let resolved = asks.result().as_ref().expect("done").resolved.clone();
    let version = accept.ballot;
    assert_eq!(resolved, Some(Resolved::Applied { version }));
}

#[test]
fn non_strong_bucket_and_oversized_value_are_invalid_input() {
    let mut lww = Core::new(Incarnation([7; 16]), view(1), Home::default());
    let call = || Call {
        bucket: "b",
        key: Bytes::from_static(KEY),
        level: None,
        timeout_ms: TIMEOUT_MS,
    };
    let ctx = lww.begin(NOW, Side::Write, call()).expect("a valid call");
    let error = StrongOperation::new(ctx, set("v", Condition::Absent)).expect_err("lww");
    let invalid = (ErrorKind::InvalidInput, Some(Outcome::NotApplied));
    assert_eq!((error.kind(), error.outcome()), invalid);
    let mut strong = core();
    let ctx = strong.begin(NOW, Side::Write, call()).expect("sound");
    let value = vec![0; 100_001].into();
    let task = Task::Write(Change::Set {
        value,
        expires_at_ms: None,
        condition: Condition::Always,
    });
    let error = StrongOperation::new(ctx, task).expect_err("too long");
    assert_eq!((error.kind(), error.outcome()), invalid);
}

#[test]
fn in_doubt_write_reads_the_register_before_another_round() {
    let begin = || {
        let mut rig = start(set("v", Condition::Always));
        rig.promise_nothing();
        rig.answer(1, ACCEPTED);
        rig.answer(2, preempted(u64::MAX / 2));
        rig.answer(3, preempted(u64::MAX / 2));
        let sent = rig.sent.len();
        rig.pass(6);
        assert_eq!(rig.sent_since(sent), [(1, "look"), (2, "look")]);
        rig
    };
    let ours = begin().accept(1).clone();
    let shows_ours = Promise {
        promised: ours.ballot,
        accepted: Some(Shown {
            ballot: ours.ballot,
            next: None,
            head: ours.head,
            log: Some(ours.log.clone()),
            value: None,
        }),
    };
    // A quorum has accepted the write after all.
    let mut rig = begin();
    rig.answer(1, answer(shows_ours.clone()));
    rig.answer(2, answer(shows_ours.clone()));
    let done = rig.result().as_ref().expect("applied");
    assert_eq!(done.written, Some(ours.head.version));
    // One replica proves nothing. The outcome is unknown until a round commits it.
    let mut rig = begin();
    rig.answer(1, answer(shows_ours));
    rig.answer(2, answer(Promise::default()));
    rig.pass(TIMEOUT_MS);
    assert_eq!(rig.outcome().1, Some(Outcome::Unknown));
    // A later register without the write proves that it was not applied, if a quorum agrees.
    let later = u64::MAX / 2;
    let mut rig = begin();
    rig.answer(1, answer(shows(later, &SHORT, None)));
    rig.answer(2, answer(Promise::default()));
    rig.pass(TIMEOUT_MS);
    assert_eq!(rig.outcome().1, Some(Outcome::Unknown));
    let mut rig = begin();
    rig.answer(1, answer(shows(later, &SHORT, None)));
    rig.answer(2, answer(shows(later, &SHORT, None)));
    rig.pass(TIMEOUT_MS);
    let timeout = (ErrorKind::Timeout, Some(Outcome::NotApplied), false);
    assert_eq!(rig.outcome(), timeout);
}

#[test]
fn read_after_a_preempted_round_waits_for_slow_replicas() {
    let mut rig = start(set("v", Condition::Always));
    rig.promise_nothing();
    let ours = rig.accept(1).clone();
    rig.answer(1, ACCEPTED);
    rig.answer(2, preempted(u64::MAX / 2));
    rig.answer(3, preempted(u64::MAX / 2));
    let sent = rig.sent.len();
    rig.pass(6);
    let looks: Vec<_> = rig.sent[sent..]
        .iter()
        .map(|s| (s.node.0, s.attempt))
        .collect();
    rig.pass(150);
    let shows_ours = Promise {
        promised: ours.ballot,
        accepted: Some(Shown {
            ballot: ours.ballot,
            next: None,
            head: ours.head,
            log: Some(ours.log.clone()),
            value: None,
        }),
    };
    for (node, attempt) in looks {
        rig.respond_to(node, attempt, 1, Ok(answer(shows_ours.clone())));
    }
    let done = rig.result().as_ref().expect("applied");
    assert_eq!(done.written, Some(ours.head.version));
}

#[test]
fn preempted_read_returns_the_newer_value() {
    let mut rig = start(read());
    let open = shows(5, &SHORT, Some(ballot(8)));
    read_three_times(&mut rig, &open);
    rig.promise(1, &open);
    rig.promise(2, &open);
    let far = u64::MAX / 2;
    for node in [1, 2] {
        rig.answer(node, preempted(far));
    }
    let sent = rig.sent.len();
    rig.pass(100);
    assert_eq!(rig.sent_since(sent)[0].1, "look");
    let found = shows(far, &long(), None);
    for node in asked(&rig) {
        rig.answer(node, answer(found.clone()));
    }
    let fetched_from = rig.sent[rig.sent.len() - 1].node.0;
    let mut whole = found;
    whole.accepted.as_mut().expect("a register").value = Some(long());
    rig.answer(fetched_from, answer(whole));
    assert_eq!(
        rig.value(),
        Some(long()),
        "the read must not propose the old register again"
    );
}

#[test]
fn joint_round_needs_both_replica_sets_in_both_phases() {
    let joint = Core::new(CLIENT, strong(&joint_view()), Home::default());
    let mut rig = start_in(joint, set("v", Condition::Always));
    assert_eq!(rig.sent_since(0), [1, 2].map(|node| (node, "prepare")));
    rig.pass(PROMPT_MS);
    assert_eq!(rig.sent_since(2), [3, 4].map(|node| (node, "prepare")));
    for node in [3, 1] {
        rig.promise(node, &Promise::default());
    }
    assert_eq!(rig.sent.len(), 4, "the new replica set has no quorum");
    rig.promise(4, &Promise::default());
    assert_eq!(rig.sent_since(4), [1, 2, 3, 4].map(|node| (node, "accept")));
    for node in [4, 2] {
        rig.answer(node, ACCEPTED);
        assert!(rig.done.is_none(), "after {node}");
    }
    rig.answer(3, ACCEPTED);
    assert!(rig.result().is_ok());
}

#[test]
fn round_continues_under_a_new_view_with_the_same_replicas() {
    let mut rig = start(set("v", Condition::Always));
    rig.promise(1, &Promise::default());
    rig.view(&strong(&grown_view()));
    rig.promise(2, &Promise::default());
    assert_eq!(rig.sent_since(2)[0].1, "accept", "a promise was lost");
    let mut core = accepted_by(&[1, 2]);
    core.install(strong(&grown_view()));
    let rig = start_in(core, set("w", Condition::Always));
    assert_eq!(rig.sent_since(0)[0].1, "accept", "reservation lost");
}
