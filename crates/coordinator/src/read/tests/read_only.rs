//! Read repair by a client that may not write.

use super::*;
use annulet_protocol::delegate::Pull;

/// A quorum read whose first replica has a newer record than its second.
fn divergent() -> (Rig<ReadOperation>, [u64; 3]) {
    let mut core = core();
    core.record_read_only(&[BUCKET]);
    let mut rig = read_by(core, Level::Quorum, false);
    let nodes = asked(&rig);
    let third = third(&rig);
    rig.answer(nodes[0].0, found(9));
    rig.answer(nodes[1].0, found(3));
    (rig, [nodes[0].0, nodes[1].0, third])
}

#[test]
fn the_stale_replica_pulls_the_record_before_the_read_returns() {
    let (mut rig, [newest, stale, _]) = divergent();
    let pull = Operation::Pull(Pull {
        bucket: BUCKET,
        key: KEY.into(),
        from: vec![NodeId(newest)],
        version: Some(record(9, None).head.version),
    });
    assert_eq!(rig.sent_since(2), [(stale, "pull")]);
    assert_eq!((&rig.sent[2].operation, &rig.done), (&pull, &None));
    rig.answer(stale, WRITTEN);
    assert_eq!(value(&rig), Some(text(9)));
}

#[test]
fn the_read_starts_again_without_a_source_that_no_replica_reaches() {
    let (mut rig, [newest, stale, third]) = divergent();
    rig.answer(stale, refusal(RefusalKind::Unreachable));
    let sent = rig.sent.len();
    rig.answer(third, refusal(RefusalKind::Unreachable));
    assert_eq!((rig.sent.len(), &rig.done), (sent + 2, &None));
    assert!(rig.sent[sent..].iter().all(|send| send.node.0 != newest));
    rig.answer(stale, found(3));
    rig.answer(third, found(3));
    assert_eq!(value(&rig), Some(text(3)));
}

#[test]
fn the_read_fails_once_no_quorum_is_left() {
    let (mut rig, [_, stale, third]) = divergent();
    rig.answer(stale, refusal(RefusalKind::Unreachable));
    rig.answer(third, refusal(RefusalKind::Unreachable));
    rig.answer(stale, found(3));
    rig.answer(third, ABSENT);
    rig.answer(third, refusal(RefusalKind::Unreachable));
    assert_eq!(error(&rig), Some(ErrorKind::Unavailable));
}
