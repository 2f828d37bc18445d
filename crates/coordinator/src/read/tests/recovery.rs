//! Replica 1 has a value, replica 2 is recovering, and replica 3 is the variable.

use super::*;
use annulet_protocol::message::Refusal;
use annulet_protocol::size_limit::{BYTES_MIN, SizeLimit};
use annulet_protocol::view::View;
use std::sync::Arc;

fn recovering(evicts: bool) -> Rig<ReadOperation> {
    let mut view = View::clone(&view(1));
    let limit = SizeLimit::new(BYTES_MIN, evicts);
    view.tip.features.set_size_limit(BUCKET, Some(limit));
    let mut core = core_of(Arc::new(view));
    for node in [1, 2].map(NodeId) {
        core.peers.record_time(Side::Read, node, NOW.mono_ms, 1);
    }
    let mut rig = read_by(core, Level::Quorum, false);
    rig.answer(1, found(1));
    rig.answer(2, Answer::Refused(Refusal::recovering()));
    assert_eq!((&rig.done, asked(&rig)[2]), (&None, NodeId(3)));
    rig
}

fn assert_names_both_causes(rig: &Rig<ReadOperation>) {
    let error = rig.done.clone().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let causes = [
        format!("node {} is recovering", NodeId(2)),
        format!("node {}", NodeId(3)),
    ];
    assert!(
        causes.iter().all(|one| error.message().contains(one)),
        "{error}"
    );
}

#[test]
fn a_cache_misses_only_if_the_third_replica_is_down_or_silent() {
    let mut rig = recovering(true);
    rig.answer(3, found(1));
    assert!(value(&rig).unwrap().is_some());
    let mut rig = recovering(true);
    rig.respond(3, 1, Err(not_sent()));
    assert_eq!(value(&rig), Some(None));
    let mut rig = recovering(true);
    rig.pass(READ_OVERDUE_MS);
    assert_eq!(value(&rig), Some(None));
}

#[test]
fn another_bucket_fails_fast_and_names_both_causes() {
    let mut rig = recovering(false);
    for _ in 0..10 {
        rig.answer(2, Answer::Refused(Refusal::recovering()));
        rig.respond(3, 1, Err(not_sent()));
        rig.pass(2);
    }
    assert_names_both_causes(&rig);
    let mut rig = recovering(false);
    rig.pass(TIMEOUT_MS / 2);
    assert_names_both_causes(&rig);
}
