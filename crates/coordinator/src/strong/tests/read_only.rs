//! Strong reads by a client that may not run a round.

use super::*;
use annulet_protocol::delegate::Settled;

/// A read that has found an expired value, and the replica that it asked to settle the key.
fn delegating() -> (StrongRig, u64) {
    let mut core = core();
    core.record_read_only(&[BUCKET]);
    let mut rig = start_in(core, read());
    for node in asked(&rig) {
        rig.answer(node, answer(shows_until(1, &SHORT, None)));
    }
    let node = last(&rig);
    assert_eq!(rig.sent_since(2), [(node, "settle")]);
    (rig, node)
}

fn last(rig: &StrongRig) -> u64 {
    rig.sent.last().expect("a message").node.0
}

fn settled(expires_at_ms: Option<u64>, value: Option<Bytes>) -> Answer {
    let head = Some(made(6, &SHORT, expires_at_ms).head);
    Answer::Settled(Box::new(Settled { head, value }))
}

#[test]
fn the_result_is_the_state_that_the_replica_settled() {
    let (mut rig, node) = delegating();
    rig.answer(node, settled(None, Some(SHORT)));
    let done = rig.done.expect("a result").expect("a success");
    assert_eq!((done.live, done.value), (true, Some(SHORT)));
}

#[test]
fn a_key_that_has_expired_only_by_the_clients_clock_is_read_again() {
    let (mut rig, node) = delegating();
    rig.answer(node, settled(Some(1), Some(SHORT)));
    rig.pass(50);
    assert_eq!(rig.done, None);
    let kinds: Vec<_> = rig.sent_since(3).iter().map(|sent| sent.1).collect();
    assert_eq!(kinds, ["look", "look"]);
}

#[test]
fn each_replica_is_asked_in_turn_until_none_is_left() {
    let (mut rig, _) = delegating();
    for failure in [
        refusal(RefusalKind::Unreachable),
        settled(None, Some("corrupt".into())),
        settled(None, None),
    ] {
        assert_eq!(rig.done, None);
        rig.answer(last(&rig), failure);
    }
    assert_eq!(rig.sent_since(2), [1, 2, 3].map(|node| (node, "settle")));
    let error = rig.done.expect("a result").expect_err("a failure");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}
