//! Tests of stale reads, with and without a session, and of reads during a rebalance.

use super::*;
use annulet_protocol::session::Known;

/// A stale read in a session that has seen the version of round 5.
fn stale_read() -> StrongRig {
    let mut core = core();
    let call = Call {
        bucket: "b",
        key: Bytes::from_static(KEY),
        level: None,
        timeout_ms: TIMEOUT_MS,
    };
    let ctx = core.begin(NOW, Side::Read, call).expect("a valid call");
    let read = Task::Read {
        head_only: false,
        stale: true,
    };
    let machine = StrongOperation::new(ctx, read).expect("a valid task");
    Rig::new(core, machine.at_least(&Known::Register(ballot(5))))
}

#[test]
fn incoming_replica_is_not_asked_by_a_stale_read() {
    let mut core = unprobing(Core::new(
        Incarnation([7; 16]),
        strong(&joint_view()),
        Home::default(),
    ));
    core.peers
        .record_time(Side::Read, NodeId(4), NOW.mono_ms, 1);
    let read = Task::Read {
        head_only: false,
        stale: true,
    };
    let mut rig = start_in(core, read);
    for next in 0..3 {
        assert_eq!(rig.done, None);
        rig.answer(rig.sent[next].node.0, refusal(RefusalKind::Corrupt));
    }
    assert_eq!(rig.sent_since(0), [1, 2, 3].map(|node| (node, "look")));
    assert_eq!(
        rig.outcome().0,
        ErrorKind::Unavailable,
        "the read must fail fast"
    );
}

#[test]
fn joint_read_needs_a_quorum_of_both_replica_sets() {
    let joint = unprobing(Core::new(CLIENT, strong(&joint_view()), Home::default()));
    let mut rig = start_in(joint, read());
    assert_eq!(rig.sent_since(0), [1, 2].map(|node| (node, "look")));
    rig.respond(2, 1, Err(not_sent()));
    for node in [1, 3] {
        rig.answer(node, answer(shows(5, &SHORT, None)));
    }
    assert_eq!(
        rig.done, None,
        "only one node of the new replica set answered"
    );
    rig.answer(4, answer(shows(5, &SHORT, None)));
    assert_eq!(rig.value(), Some(SHORT));
}

#[test]
fn stale_read_accepts_one_replica_that_has_the_session_version() {
    let mut rig = stale_read();
    rig.answer(rig.sent[0].node.0, answer(shows(5, &SHORT, None)));
    assert_eq!((rig.value(), rig.sent.len()), (Some(SHORT), 1));
    let done = rig.result().as_ref().expect("the read succeeded");
    assert!(done.stale);
}

#[test]
fn stale_read_older_than_the_session_widens_to_a_quorum() {
    let newer = Bytes::from_static(b"newer");
    for old in [Promise::default(), shows(4, &SHORT, None)] {
        let mut rig = stale_read();
        rig.answer(rig.sent[0].node.0, answer(old));
        assert_eq!(rig.core.counts.widened, 1);
        for next in [1, 2] {
            assert_eq!(rig.done, None);
            rig.answer(rig.sent[next].node.0, answer(shows(6, &newer, None)));
        }
        assert_eq!((rig.value(), rig.sent.len()), (Some(newer.clone()), 3));
        let done = rig.result().as_ref().expect("the read succeeded");
        assert!(!done.stale, "a quorum agrees on the value");
    }
}
