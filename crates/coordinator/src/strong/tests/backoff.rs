//! Tests of backoff under contention.

use super::*;
use annulet_protocol::clock::Stamp;
use std::collections::BTreeSet;

/// How long the first write of this client waits once its round was outbid.
fn wait_ms(client: u128) -> u64 {
    let client = Incarnation(client.to_be_bytes());
    let core = Core::new(client, strong_view(1), Home::default());
    let mut rig = start_in(core, set("v", Condition::Always));
    for node in asked(&rig) {
        rig.answer(node, outbid(u64::MAX / 2));
    }
    let wake_ms = rig.machine.next_wake_ms().expect("it tries again");
    wake_ms - rig.now.mono_ms
}

#[test]
fn clients_that_are_outbid_together_do_not_come_back_together() {
    // The first wait is 5 to 10 ms.
    let waits: BTreeSet<_> = (1..=32).map(wait_ms).collect();
    assert!(waits.len() > 3, "{waits:?}");
}

/// For so long a read finds this at each owner that it asks.
fn finds(rig: &mut StrongRig, ms: u64, shown: &Promise) {
    for _ in 0..ms / 20 {
        for node in asked(rig) {
            rig.answer(node, answer(shown.clone()));
        }
        rig.pass(20);
    }
}

#[test]
fn a_read_waits_for_a_round_that_has_just_begun_and_not_for_a_client_that_has_stopped() {
    let begun = Ballot {
        number: Stamp::at(NOW.wall_ms).0,
        ..ballot(0)
    };
    let open = shows(5, &SHORT, Some(begun));
    let mut rig = start(read());
    finds(&mut rig, 400, &open);
    let sent = rig.sent_since(0);
    assert!(sent.iter().all(|(_, kind)| *kind == "look"), "{sent:?}");
    let is_whole = |send: &&Outgoing| match &send.operation {
        Operation::ReadRegister(look) => look.value_bytes_max.is_none(),
        _ => false,
    };
    let whole = rig.sent.iter().filter(is_whole).count();
    assert_eq!(whole, 2, "a long value does not come with each look");
    let newer = Bytes::from_static(b"newer");
    finds(&mut rig, 20, &shows(begun.number, &newer, None));
    assert_eq!(rig.value(), Some(newer));
    // Nothing comes of it.
    let mut rig = start(read());
    finds(&mut rig, STOPPED_MS + 20, &open);
    assert_eq!(rig.sent_since(rig.sent.len() - 1)[0].1, "prepare");
}

#[test]
fn a_write_of_open_fate_looks_at_once_and_gives_others_the_time_of_a_round_before_the_next() {
    let mut waits = BTreeSet::new();
    for client in 1..=16u128 {
        let client = Incarnation(client.to_be_bytes());
        let core = Core::new(client, strong_view(1), Home::default());
        let mut rig = start_in(core, set("v", Condition::Always));
        let [first, second] = asked(&rig);
        rig.pass(50);
        rig.promise(first, &Promise::default());
        rig.promise(second, &Promise::default());
        rig.pass(50);
        // One accepts it, and somebody else's round came before it at the others.
        rig.answer(first, ACCEPTED);
        for node in (1..=3).filter(|node| *node != first) {
            rig.answer(node, outbid(u64::MAX / 2));
        }
        let sent = rig.sent.len();
        rig.pass(10);
        let looks = rig.sent_since(sent);
        assert!(
            looks.len() >= 2 && looks.iter().all(|(_, kind)| *kind == "look"),
            "{looks:?}"
        );
        for (node, _) in looks {
            rig.answer(node, answer(Promise::default()));
        }
        let sent = rig.sent.len();
        let wake_ms = rig.machine.next_wake_ms().expect("it tries again");
        waits.insert(wake_ms - rig.now.mono_ms);
        rig.pass(200);
        assert_eq!(rig.sent_since(sent)[0].1, "prepare");
    }
    assert!(waits.len() > 8, "{waits:?}");
    assert!(waits.iter().any(|ms| *ms > 50), "{waits:?}");
    assert!(waits.iter().all(|ms| *ms <= 100), "{waits:?}");
}

#[test]
fn a_write_that_was_outbid_goes_ahead_of_those_that_come_now() {
    let mut rig = start(set("v", Condition::Always));
    let ahead_ms = |rig: &StrongRig| Stamp(rig.ballot().number).millis() - rig.now.wall_ms;
    assert_eq!(ahead_ms(&rig), 0);
    let mut leads = Vec::new();
    for _ in 0..6 {
        let before = rig.ballot();
        for node in asked(&rig) {
            rig.answer(node, outbid(5));
        }
        while rig.ballot() == before {
            rig.pass(1);
        }
        leads.push(ahead_ms(&rig));
    }
    assert_eq!(leads, [10, 20, 30, 40, 40, 40]);
}

#[test]
fn a_read_that_was_outbid_looks_again_soon_however_many_write_the_key() {
    let mut core = core();
    let slot = (BUCKET, Bytes::from_static(KEY));
    (0..20).for_each(|_| core.proposer.note_round(&slot, true));
    let mut rig = start_in(core, read());
    look_three_times(&mut rig, &shows(5, &SHORT, Some(ballot(8))));
    let sent = rig.sent.len();
    for node in [1, 2] {
        rig.answer(node, outbid(9));
    }
    rig.pass(10);
    assert_eq!(rig.sent_since(sent)[0].1, "look");
}
