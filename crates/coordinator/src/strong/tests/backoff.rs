//! Tests of backoff under contention.

use super::*;
use annulet_protocol::timestamp::Stamp;
use std::collections::BTreeSet;

/// The backoff of this client's first write after its round was preempted.
fn wait_ms(client: u128) -> u64 {
    let client = Incarnation(client.to_be_bytes());
    let core = Core::new(client, strong_view(1), Home::default());
    let mut rig = start_in(core, set("v", Condition::Always));
    for node in asked(&rig) {
        rig.answer(node, preempted(u64::MAX / 2));
    }
    let wake_ms = rig.machine.next_wake_ms().expect("a retry is scheduled");
    wake_ms - rig.now.mono_ms
}

#[test]
fn preempted_clients_retry_with_jitter() {
    // The first wait is 5 to 10 ms.
    let waits: BTreeSet<_> = (1..=32).map(wait_ms).collect();
    assert!(waits.len() > 3, "{waits:?}");
}

/// For `ms` milliseconds, every replica that the read asks answers with `shown`.
fn answer_polls(rig: &mut StrongRig, ms: u64, shown: &Promise) {
    for _ in 0..ms / 20 {
        for node in asked(rig) {
            rig.answer(node, answer(shown.clone()));
        }
        rig.pass(20);
    }
}

#[test]
fn read_waits_for_a_recent_round_but_takes_over_a_stalled_one() {
    let begun = Ballot {
        number: Stamp::at(NOW.wall_ms).0,
        ..ballot(0)
    };
    let open = shows(5, &SHORT, Some(begun));
    let mut rig = start(read());
    answer_polls(&mut rig, 400, &open);
    let sent = rig.sent_since(0);
    assert!(sent.iter().all(|(_, kind)| *kind == "look"), "{sent:?}");
    let is_whole = |send: &&Outgoing| match &send.operation {
        Operation::ReadRegister(look) => look.value_bytes_max.is_none(),
        _ => false,
    };
    let whole = rig.sent.iter().filter(is_whole).count();
    assert_eq!(whole, 2, "polls must not fetch a large value again");
    let newer = Bytes::from_static(b"newer");
    answer_polls(&mut rig, 20, &shows(begun.number, &newer, None));
    assert_eq!(rig.value(), Some(newer));
    // The open round never finishes.
    let mut rig = start(read());
    answer_polls(&mut rig, STOPPED_MS + 20, &open);
    assert_eq!(rig.sent_since(rig.sent.len() - 1)[0].1, "prepare");
}

#[test]
fn in_doubt_write_reads_promptly_then_backs_off_for_up_to_a_round() {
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
        // One replica accepts the write. Another client's round preempts it at the others.
        rig.answer(first, ACCEPTED);
        for node in (1..=3).filter(|node| *node != first) {
            rig.answer(node, preempted(u64::MAX / 2));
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
        let wake_ms = rig.machine.next_wake_ms().expect("a retry is scheduled");
        waits.insert(wake_ms - rig.now.mono_ms);
        rig.pass(200);
        assert_eq!(rig.sent_since(sent)[0].1, "prepare");
    }
    assert!(waits.len() > 8, "{waits:?}");
    assert!(waits.iter().any(|ms| *ms > 50), "{waits:?}");
    assert!(waits.iter().all(|ms| *ms <= 100), "{waits:?}");
}

#[test]
fn preempted_write_gains_a_bounded_ballot_lead_over_new_writes() {
    let mut rig = start(set("v", Condition::Always));
    let ahead_ms = |rig: &StrongRig| Stamp(rig.ballot().number).millis() - rig.now.wall_ms;
    assert_eq!(ahead_ms(&rig), 0);
    let mut leads = Vec::new();
    for _ in 0..6 {
        let before = rig.ballot();
        for node in asked(&rig) {
            rig.answer(node, preempted(5));
        }
        while rig.ballot() == before {
            rig.pass(1);
        }
        leads.push(ahead_ms(&rig));
    }
    assert_eq!(leads, [10, 20, 30, 40, 40, 40]);
}

#[test]
fn preempted_read_retries_soon_despite_contention() {
    let mut core = core();
    let slot = (BUCKET, Bytes::from_static(KEY));
    (0..20).for_each(|_| core.proposer.record_round(&slot, true));
    let mut rig = start_in(core, read());
    read_three_times(&mut rig, &shows(5, &SHORT, Some(ballot(8))));
    let sent = rig.sent.len();
    for node in [1, 2] {
        rig.answer(node, preempted(9));
    }
    rig.pass(10);
    assert_eq!(rig.sent_since(sent)[0].1, "look");
}
