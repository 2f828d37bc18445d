//! Tests of digest reads, hedged reads, probes and cancellation.

use super::*;
use crate::client::{Heard, Home};
use annulet_protocol::ids::Incarnation;
use annulet_protocol::message::Load;
use annulet_protocol::view::View;
use std::sync::Arc;

/// A client that has received 300 replies, each after `took_us`.
fn warmed_up(took_us: u64) -> Core {
    let mut core = core();
    for n in 0..300 {
        let heard = Heard {
            round_trip_us: took_us,
            time_ms: WALL_MS,
            load: Load::default(),
            compared: Some(Side::Read),
        };
        core.record_reply(NodeId(1 + n % 3), NOW, heard);
        core.hedging.earn();
    }
    core
}

#[test]
fn one_replica_is_asked_for_the_value_and_the_others_for_digests() {
    let mut rig = get(Level::All);
    let kinds: Vec<_> = rig
        .sent_since(0)
        .into_iter()
        .map(|(_, kind)| kind)
        .collect();
    assert_eq!(kinds.iter().filter(|kind| **kind == "read").count(), 1);
    assert_eq!(kinds.iter().filter(|kind| **kind == "digest").count(), 2);
    let whole = rig.sent[0].node.0;
    for node in 1..=3 {
        rig.answer(node, if node == whole { found(5) } else { head(5) });
    }
    assert_eq!(value(&rig), Some(text(5)));
    assert_eq!(rig.sent.len(), 3);
}

#[test]
fn newer_value_seen_only_in_a_digest_is_fetched() {
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    rig.answer(nodes[0].0, found(3));
    rig.answer(nodes[1].0, head(9));
    assert_eq!(rig.sent_since(2), [(nodes[1].0, "read")]);
    rig.answer(nodes[1].0, found(9));
    assert_eq!(rig.sent_since(3), [(nodes[0].0, "repair")]);
    rig.answer(nodes[0].0, WRITTEN);
    assert_eq!(value(&rig), Some(text(9)));
}

#[test]
fn substitute_for_the_full_read_is_asked_for_the_value() {
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    let third = third(&rig);
    rig.answer(nodes[1].0, head(5));
    rig.respond(nodes[0].0, 1, Err(not_sent()));
    assert_eq!(rig.sent_since(2), [(third, "read")]);
    rig.answer(third, found(5));
    assert_eq!(value(&rig), Some(text(5)));
}

#[test]
fn slow_replica_is_hedged_and_its_request_cancelled() {
    let mut rig = read_by(warmed_up(3_000), Level::Quorum, false);
    let nodes = asked(&rig);
    let third = third(&rig);
    rig.answer(nodes[0].0, found(5));
    rig.pass(11);
    assert_eq!(rig.sent.len(), 2);
    rig.pass(1);
    assert_eq!(rig.sent_since(2), [(third, "digest")]);
    assert_eq!(rig.core.counts.hedges, 1);
    assert!(
        !rig.core.peers.is_down(nodes[1]),
        "one slow answer is not a failure"
    );
    rig.answer(third, found(5));
    assert_eq!(value(&rig), Some(text(5)));
    assert_eq!(rig.cancelled, [(nodes[1], rig.sent[1].attempt)]);
    assert!(!rig.machine.awaits(nodes[1], rig.sent[1].attempt));
}

#[test]
fn nothing_is_hedged_without_budget_or_under_overload() {
    let spent = |core: &mut Core| while core.hedging.spend(NOW.mono_ms) {};
    let overload = |core: &mut Core| core.hedging.record_overload(NOW.mono_ms);
    let forbids: [fn(&mut Core); 2] = [spent, overload];
    for forbid in forbids {
        let mut core = warmed_up(300);
        forbid(&mut core);
        let mut rig = read_by(core, Level::Quorum, false);
        rig.pass(READ_OVERDUE_MS - 1);
        assert_eq!((rig.sent.len(), rig.core.counts.hedges), (2, 0));
        rig.pass(1);
        assert_eq!(
            rig.sent.len(),
            3,
            "a stalled replica must still be replaced"
        );
    }
}

#[test]
fn stalled_replica_is_avoided_by_later_reads() {
    let mut rig = get(Level::One);
    let first = asked(&rig)[0];
    rig.pass(READ_OVERDUE_MS);
    assert!(rig.core.peers.is_down(first));
    let core = std::mem::replace(&mut rig.core, core());
    let again = read_by(core, Level::Quorum, false);
    assert!(!asked(&again).contains(&first));
}

#[test]
fn stall_timeout_adapts_to_high_latency_replicas() {
    let mut core = warmed_up(150_000);
    while core.hedging.spend(NOW.mono_ms) {}
    let mut rig = read_by(core, Level::Quorum, false);
    rig.pass(3 * READ_OVERDUE_MS);
    assert_eq!(rig.sent.len(), 2);
    assert!(!rig.core.peers.is_down(asked(&rig)[0]));
    rig.pass(READ_OVERDUE_MS);
    assert_eq!(rig.sent.len(), 3, "stalled replicas must be replaced");
}

#[test]
fn replica_sending_a_large_value_gets_extra_time() {
    let mut rig = get(Level::One);
    let from = (rig.sent[0].node, rig.sent[0].attempt);
    rig.machine.handle_arrival(rig.now, from, 1_000_000);
    rig.pass(500);
    assert_eq!(rig.sent.len(), 1);
    rig.pass(READ_OVERDUE_MS);
    assert_eq!(rig.sent.len(), 2, "a stalled transfer must be replaced");
}

#[test]
fn unused_replica_is_probed_without_delaying_the_read() {
    let mut core = core();
    core.sends_probes = true;
    let mut rig = read_by(core, Level::One, false);
    assert_eq!(rig.sent.len(), 2);
    let first = rig.sent[0].clone();
    let tried = rig.sent[1].clone();
    assert_eq!(rig.sent_since(1), [(tried.node.0, "head")]);
    rig.answer(first.node.0, found(3));
    assert_eq!(value(&rig), Some(text(3)));
    assert!(
        rig.machine.awaits(tried.node, tried.attempt),
        "the probe must not be cancelled"
    );
    rig.respond_to(tried.node.0, tried.attempt, 1, Ok(head(9)));
    assert!(rig.machine.is_finished());
    assert_eq!(rig.core.counts.trials, 1);
}

#[test]
fn replica_in_another_zone_is_probed_but_not_in_another_region() {
    let mut zoned = View::clone(&view(1));
    for (place, member) in zoned.members.iter_mut().enumerate() {
        member.zone = format!("z{place}");
    }
    let home = Home {
        zone: "z0".into(),
        region: String::new(),
    };
    let mut core = Core::new(Incarnation([7; 16]), Arc::new(zoned), home);
    core.check_one_in = 0;
    let rig = read_by(core, Level::One, false);
    assert_eq!(rig.core.counts.trials, 1);

    let home = Home {
        zone: String::new(),
        region: "north".into(),
    };
    let view = Arc::new(crate::testing::regional_view(&[]));
    let mut core = Core::new(Incarnation([7; 16]), view, home);
    crate::testing::record_latency(&mut core, 300);
    let rig = read_by(core, Level::LocalQuorum, false);
    assert_eq!(rig.core.counts.trials, 0);
}

#[test]
fn expired_header_stays_expired_when_the_clock_steps_back() {
    let expired = record(5, Some(WALL_MS - 1)).head;
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    rig.answer(nodes[0].0, Answer::FoundHead(expired));
    rig.answer(nodes[1].0, found(3));
    rig.now.wall_ms -= 1_000;
    rig.answer(nodes[1].0, WRITTEN);
    let done = rig.done.unwrap().unwrap();
    assert_eq!((done.live, done.value), (false, None));
}

#[test]
fn expired_header_counts_as_an_answer_and_is_used_for_repair() {
    let expired = record(5, Some(WALL_MS - 1)).head;
    let mut rig = get(Level::Quorum);
    let nodes = asked(&rig);
    rig.answer(nodes[0].0, Answer::FoundHead(expired));
    rig.answer(nodes[1].0, found(3));
    assert_eq!(rig.sent_since(2), [(nodes[1].0, "gone")]);
    rig.answer(nodes[1].0, WRITTEN);
    assert_eq!(value(&rig), Some(None));

    let mut rig = get(Level::Quorum);
    for node in asked(&rig) {
        rig.answer(node.0, Answer::FoundHead(expired));
    }
    assert_eq!(
        (value(&rig), rig.sent.len()),
        (Some(None), 2),
        "the replicas agree"
    );
}

#[test]
fn replica_without_the_value_of_a_live_record_does_not_count() {
    let alive = record(5, Some(WALL_MS + 500)).head;
    let mut rig = get(Level::One);
    let first = asked(&rig)[0];
    rig.answer(first.0, Answer::FoundHead(alive));
    rig.answer(first.0, Answer::FoundHead(alive));
    assert_eq!(rig.done, None);
    let next = rig.sent.last().unwrap().node;
    assert_ne!(next, first);
    rig.answer(next.0, Answer::Found(record(5, Some(WALL_MS + 500))));
    assert_eq!(value(&rig), Some(text(5)));
}

#[test]
fn read_is_shed_when_read_queues_would_exceed_its_deadline() {
    for (class, begun) in [(Class::Read, false), (Class::Write, true)] {
        let mut core = core();
        for node in [1, 3] {
            core.peers
                .record_waiting(NodeId(node), class, TIMEOUT_MS, NOW.mono_ms);
        }
        let rig = read_by(core, Level::Quorum, false);
        assert_eq!(!rig.sent.is_empty(), begun, "{class:?}");
        if !begun {
            assert_eq!(error(&rig), Some(ErrorKind::Overloaded));
            assert!(rig.machine.is_finished());
        }
    }
}
