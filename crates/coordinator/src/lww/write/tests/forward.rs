//! Writes by a client in the north, with replicas 1 to 3 there and 4 to 6 in the south.

use super::*;
use crate::client::Home;
use crate::testing::regional_view;
use annulet_protocol::ids::Incarnation;
use std::assert_matches;
use std::sync::Arc;

fn core_in(region: &str, homes: &[&str]) -> Core {
    let view = regional_view(homes);
    let home = Home {
        region: region.into(),
        ..Home::default()
    };
    Core::new(Incarnation([7; 16]), Arc::new(view), home)
}

fn local_put(level: Level) -> Rig<WriteOperation> {
    put_by(core_in("north", &[]), level)
}

fn targets(rig: &Rig<WriteOperation>) -> Vec<u64> {
    let writes = rig.sent_since(0).into_iter();
    let mut nodes: Vec<_> = writes
        .filter(|one| one.1 == "write")
        .map(|one| one.0)
        .collect();
    nodes.dedup();
    nodes
}

fn forwarders(rig: &Rig<WriteOperation>) -> Vec<u64> {
    let sent = rig.sent.iter();
    let asked = sent.filter(|send| matches!(&send.operation, Operation::Write(w) if w.forward));
    asked.map(|send| send.node.0).collect()
}

/// The forwarder, and the other local replicas.
fn roles(rig: &Rig<WriteOperation>) -> (u64, Vec<u64>) {
    let [forwarder] = forwarders(rig)[..] else {
        panic!("{:?}", forwarders(rig));
    };
    (forwarder, (1..=3).filter(|n| *n != forwarder).collect())
}

#[test]
fn a_local_write_stays_in_its_region_and_waits_for_the_forwarder() {
    for level in [Level::One, Level::Available, Level::LocalQuorum] {
        let mut rig = local_put(level);
        let (forwarder, others) = roles(&rig);
        others.iter().for_each(|node| rig.answer(*node, WRITTEN));
        assert!(rig.done.is_none(), "{level}");
        rig.answer(forwarder, WRITTEN);
        assert!(matches!(rig.done, Some(Ok(_))) && rig.machine.is_finished());
        assert_eq!((targets(&rig), rig.sent.len()), (vec![1, 2, 3], 3));
    }
}

#[test]
fn a_forwarder_is_not_replaced_because_all_replicas_are_busy() {
    let mut rig = local_put(Level::LocalQuorum);
    let (forwarder, others) = roles(&rig);
    rig.pass(80);
    others.iter().for_each(|node| rig.answer(*node, WRITTEN));
    rig.pass(100);
    rig.answer(forwarder, WRITTEN);
    assert_matches!(rig.done, Some(Ok(_)));
    assert_eq!(forwarders(&rig), [forwarder]);
}

#[test]
fn other_levels_are_written_directly() {
    for rig in [local_put(Level::Quorum), local_put(Level::EachQuorum)] {
        assert_eq!((targets(&rig).len(), forwarders(&rig).len()), (6, 0));
    }
}

#[test]
fn a_replica_that_has_answered_replaces_a_forwarder_that_fails_or_lags() {
    for fails in [true, false] {
        let mut rig = local_put(Level::LocalQuorum);
        let (forwarder, others) = roles(&rig);
        others.iter().for_each(|node| rig.answer(*node, WRITTEN));
        if fails {
            rig.respond(forwarder, 1, Err(not_sent()))
        } else {
            rig.pass(50)
        }
        assert_eq!(forwarders(&rig), [forwarder, others[0]]);
        assert!(rig.done.is_none());
        rig.answer(others[0], WRITTEN);
        assert_matches!(rig.done, Some(Ok(WriteDone { replicas: 2, .. })));
        assert_eq!(targets(&rig), [1, 2, 3]);
    }
}

#[test]
fn the_client_sends_directly_if_no_local_replica_answers() {
    let mut rig = local_put(Level::One);
    (1..=3).for_each(|node| rig.respond(node, 1, Err(not_sent())));
    assert_eq!(targets(&rig), [1, 2, 3, 4, 5, 6]);
    rig.answer(5, WRITTEN);
    assert_matches!(rig.done, Some(Ok(_)));
}

#[test]
fn available_leaves_no_hints_for_far_replicas_that_answer_in_their_time() {
    let mut rig = put_by(core_in("north", &["south"]), Level::Available);
    rig.answer(4, WRITTEN);
    rig.pass(300);
    assert_eq!((rig.sent.len(), rig.core.counts.hints), (3, 0));
    assert!(!rig.core.peers.is_down(NodeId(5)));
}

#[test]
fn a_client_elsewhere_keeps_values_and_hints_in_the_home_region() {
    for level in [Level::LocalQuorum, Level::Available] {
        let mut rig = put_by(core_in("north", &["south"]), level);
        rig.answer(4, WRITTEN);
        rig.answer(5, WRITTEN);
        assert_matches!(rig.done, Some(Ok(_)));
        rig.pass(TIMEOUT_MS - 1);
        assert!(rig.core.counts.hints > 0);
        assert!(rig.sent.iter().all(|send| send.node.0 > 3), "{level}");
    }
}
