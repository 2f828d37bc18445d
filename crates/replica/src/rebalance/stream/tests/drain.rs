//! Node 3 drains the ranges that it lost to their new replicas.

use super::pages::Counted;
use super::*;
use crate::rebalance::drain::{Drain, Ended, Round};
use crate::rebalance::ownership;
use crate::repair::sweep::Sweep;
use crate::storage::layout;
use crate::testing::Torn;
use annulet_protocol::hash::storage_key;
use annulet_protocol::message::{Refusal, RefusalKind};
use annulet_protocol::register::message::Learn;
use annulet_protocol::register::{Change as Turned, Condition, NewValue, Register, Turn};
use std::assert_matches;
use std::cell::Cell;

const FORMER_REPLICA: NodeId = NodeId(3);
const LATER_MS: u64 = NOW_MS + 60_000;

/// Sets the partitions' preference lists in a new epoch. Returns node 3's ownership changes.
pub(super) fn set_lists(cluster: &mut Cluster, lists: &[&[u32]]) -> RangeOwnership {
    let before = cluster.view.clone();
    cluster.view.epoch += 1;
    let table = &mut cluster.view.table;
    for (partition, list) in (0..).zip(lists) {
        table.regions[0].set(partition, list);
    }
    table.epoch = cluster.view.epoch;
    RangeOwnership::between(&before, &cluster.view, FORMER_REPLICA)
}

/// Starts a drain round on node 3.
pub(super) fn begin(
    cluster: &Cluster,
    handover: &mut Drain,
    noted: &RangeOwnership,
    now_ms: u64,
) -> Round {
    let store = &cluster.servers[2].1;
    let round = handover.round(store, &cluster.view, FORMER_REPLICA, noted, now_ms);
    round.unwrap().expect("no drain round started")
}

/// Runs the round to completion. Every replica except `silent` answers.
pub(super) fn carry_out(cluster: &Cluster, round: Round, silent: Option<NodeId>) -> Ended {
    carry_out_from(&cluster.servers[2].1, cluster, round, silent)
}

/// Like `carry_out`, but drains `store`.
fn carry_out_from(
    store: &impl Store,
    cluster: &Cluster,
    mut round: Round,
    silent: Option<NodeId>,
) -> Ended {
    loop {
        ask(cluster, &mut round, silent);
        match round.end(store, &cluster.view) {
            Ok(next) => round = next,
            Err(ended) => return ended,
        }
    }
}

pub(super) fn ask(cluster: &Cluster, round: &mut Round, silent: Option<NodeId>) {
    for (replica, operations) in round.questions().collect::<Vec<_>>() {
        if Some(replica) != silent {
            let operations = operations.into_iter();
            let answers: Vec<_> = operations.map(|o| answer(cluster, replica, o)).collect();
            round.take(replica, &answers);
        }
    }
}

fn answer(cluster: &Cluster, replica_id: NodeId, operation: Operation) -> Answer {
    let decide = |change| cluster.decide(replica_id.0 as usize, &[change]).remove(0);
    match operation {
        Operation::Read(read) => {
            let (replica, store) = &cluster.servers[replica_id.0 as usize - 1];
            let asked = [(cluster.view.epoch, &read)];
            let mut read = replica.read(store, cluster.context(), asked);
            read.answers.remove(0)
        }
        Operation::Repair(question) => {
            let at = replica_id.0 as usize - 1;
            let (replica, store) = &cluster.servers[at];
            let asked = [(cluster.view.epoch, &question)];
            let fingerprints = &cluster.fingerprints[at];
            let mut read = replica.answer_repairs(store, cluster.context(), fingerprints, asked);
            read.answers.remove(0)
        }
        Operation::Write(write) => decide(Mutation::Write(write)),
        Operation::Compare(compare) => decide(Mutation::Compare(compare)),
        Operation::Merge(merge) => decide(Mutation::Merge(merge)),
        other => panic!("{other:?}"),
    }
}

/// Applies the tasks of a finished round on node 3.
pub(super) fn conclude(cluster: &Cluster, handover: &mut Drain, ended: Ended, now_ms: u64) {
    let tasks = handover.handle_end(ended, now_ms);
    let mutations: Vec<_> = tasks.into_iter().map(Mutation::Task).collect();
    cluster.decide(3, &mutations);
}

#[test]
fn lost_range_is_sent_to_its_new_replicas_before_deletion() {
    let mut cluster = Cluster::new();
    (1..=3).for_each(|server| cluster.put(server, LWW, "a", Some("everywhere")));
    cluster.put(3, LWW, "b", Some("here alone"));
    let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
    let store = &cluster.servers[2].1;
    store.write(noted.notes()).unwrap();
    let mut handover = Drain::default();
    let round = begin(&cluster, &mut handover, &noted, NOW_MS);
    let ended = carry_out(&cluster, round, None);
    conclude(&cluster, &mut handover, ended, NOW_MS);
    for server in [1, 2, 4] {
        assert!(
            matches!(cluster.found(server, LWW, "b"), Answer::Found(_)),
            "{server}"
        );
    }
    assert!(
        store.entries(Family::Records).is_empty(),
        "drained records remain"
    );
    assert_eq!(
        RangeOwnership::load(store).unwrap(),
        RangeOwnership::default()
    );
    assert_eq!(ownership::corrupt(store).unwrap(), []);
}

#[test]
fn stale_expire_and_restore_tasks_do_not_resurrect_a_drained_record() {
    let mut cluster = Cluster::new();
    cluster.put(3, LWW, "k", Some("v"));
    let (key, entry) = cluster.servers[2].1.entries(Family::Records).remove(0);
    let head = layout::decode(entry).unwrap().head;
    let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
    let expired = Mutation::Task(Task::Expire {
        key: key.clone(),
        head,
    });
    let value = Some(Bytes::from_static(b"v"));
    let restored = Mutation::Task(Task::Restore {
        key,
        copy: Some(crate::repair::corruption::Copy { head, value }),
    });
    let mut handover = Drain::default();
    let round = begin(&cluster, &mut handover, &noted, NOW_MS);
    let ended = carry_out(&cluster, round, None);
    // Apply stale tasks before the deletion, in the same batch, and after it.
    cluster.decide(3, std::slice::from_ref(&expired));
    let tasks = handover.handle_end(ended, NOW_MS).into_iter();
    let last = [expired, restored.clone()];
    let mutations: Vec<_> = tasks.map(Mutation::Task).chain(last).collect();
    cluster.decide(3, &mutations);
    cluster.decide(3, &[restored]);
    assert_eq!(cluster.servers[2].1.entries(Family::Records), []);
}

#[test]
fn record_unreadable_at_deletion_stays_and_is_marked_corrupt() {
    let mut cluster = Cluster::new();
    cluster.put(3, LWW, "k", Some("v"));
    let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
    let (replica, store) = &cluster.servers[2];
    store.write(noted.notes()).unwrap();
    let mut handover = Drain::default();
    let round = begin(&cluster, &mut handover, &noted, NOW_MS);
    let ended = carry_out(&cluster, round, None);
    let tasks = handover.handle_end(ended, NOW_MS).into_iter();
    let mutations: Vec<_> = tasks.map(Mutation::Task).collect();
    let keys = [store.entries(Family::Records).remove(0).0];
    let closed = Torn::closed(store, Family::Records, &keys);
    let with_epoch = mutations.iter().map(|m| (cluster.view.epoch, m));
    let decided = replica.decide(&closed, cluster.context(), with_epoch);
    store.write(decided.unwrap().batch).unwrap();
    assert_eq!(
        RangeOwnership::load(store).unwrap(),
        RangeOwnership::default()
    );
    assert_eq!(store.entries(Family::Records).len(), 1);
    let hash = cluster.view.hash(LWW, b"k");
    assert_eq!(
        ownership::corrupt(store).unwrap(),
        [OwnershipChange::at(hash)]
    );
}

#[test]
fn unanswered_drain_deletes_nothing_and_retries_after_a_pause() {
    let mut cluster = Cluster::new();
    cluster.put(3, LWW, "b", Some("here alone"));
    let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
    let mut handover = Drain::default();
    let round = begin(&cluster, &mut handover, &noted, NOW_MS);
    let store = &cluster.servers[2].1;
    let ended = round.end(store, &cluster.view).unwrap_err();
    assert_eq!(handover.handle_end(ended, NOW_MS), []);
    let pause = handover.round(store, &cluster.view, FORMER_REPLICA, &noted, NOW_MS + 1);
    assert!(pause.unwrap().is_none());
    begin(&cluster, &mut handover, &noted, LATER_MS);
}

#[test]
fn range_lost_again_during_a_drain_is_drained_again() {
    let mut cluster = Cluster::new();
    let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
    let store = &cluster.servers[2].1;
    store.write(noted.notes()).unwrap();
    let mut handover = Drain::default();
    let mut pass = |cluster: &Cluster| {
        let round = begin(cluster, &mut handover, &noted, NOW_MS);
        let ended = round.end(store, &cluster.view).unwrap_err();
        let tasks = handover.handle_end(ended, NOW_MS);
        tasks.into_iter().map(Mutation::Task).collect::<Vec<_>>()
    };
    let tasks = pass(&cluster);
    // The range is gained and lost again before the tasks are applied.
    let mut later = Cluster::new();
    later.view = cluster.view.clone();
    later.view.epoch += 2;
    later.view.table.epoch = later.view.epoch;
    let decide = |view: &Cluster, tasks: &[Mutation]| {
        let with_epoch = tasks.iter().map(|task| (view.view.epoch, task));
        let decided = cluster.servers[2]
            .0
            .decide(store, view.context(), with_epoch);
        store.write(decided.unwrap().batch).unwrap();
    };
    decide(&later, &tasks);
    assert_eq!(RangeOwnership::load(store).unwrap(), noted);
    let tasks = pass(&later);
    decide(&later, &tasks);
    assert_eq!(
        RangeOwnership::load(store).unwrap(),
        RangeOwnership::default()
    );
}

#[test]
fn drain_batch_limit_counts_separately_stored_values() {
    let mut cluster = Cluster::new();
    let long = "x".repeat(1 << 20);
    let keys: Vec<_> = (0..10).map(|number| format!("key {number}")).collect();
    for key in &keys {
        cluster.put(3, LWW, key, Some(&long));
    }
    cluster.put(3, LWW, "short", Some("v"));
    let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
    let store = &cluster.servers[2].1;
    store.write(noted.notes()).unwrap();
    let mut handover = Drain::default();
    let mut round = begin(&cluster, &mut handover, &noted, NOW_MS);
    let mut sent = 0;
    let ended = loop {
        for (replica, operations) in round.questions() {
            let brings = |asked: &&Operation| matches!(asked, Operation::Write(_));
            let incoming = operations.iter().filter(brings).count();
            assert!(
                incoming <= 1,
                "{replica} is sent {incoming} records at once"
            );
            sent += incoming;
        }
        ask(&cluster, &mut round, None);
        match round.end(store, &cluster.view) {
            Ok(next) => round = next,
            Err(ended) => break ended,
        }
    };
    assert_eq!(sent, 3 * 11);
    conclude(&cluster, &mut handover, ended, NOW_MS);
    for key in keys.iter().map(String::as_str).chain(["short"]) {
        assert_matches!(cluster.found(4, LWW, key), Answer::Found(_));
    }
    assert!(store.entries(Family::Records).is_empty());
    assert_eq!(
        RangeOwnership::load(store).unwrap(),
        RangeOwnership::default()
    );
}

#[test]
fn record_of_a_deleted_bucket_is_neither_sent_nor_reported_corrupt() {
    let mut cluster = Cluster::new();
    cluster.put(3, LWW, "k", Some("v"));
    let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
    let mut handover = Drain::default();
    let mut round = begin(&cluster, &mut handover, &noted, NOW_MS);
    ask(&cluster, &mut round, None);
    let mut round = round.end(&cluster.servers[2].1, &cluster.view).unwrap();
    ask(&cluster, &mut round, None);
    cluster.view.buckets.retain(|bucket| bucket.number != LWW);
    let ended = round.end(&cluster.servers[2].1, &cluster.view);
    let ended = ended.expect_err("the round should end without sending records");
    assert_eq!(ended.corrupt(), <[Bytes; 0]>::default());
}

#[test]
fn preference_list_change_aborts_and_restarts_the_drain() {
    let mut cluster = Cluster::new();
    cluster.put(3, LWW, "k", Some("v"));
    let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
    let mut handover = Drain::default();
    let mut round = begin(&cluster, &mut handover, &noted, NOW_MS);
    ask(&cluster, &mut round, None);
    let mut round = round.end(&cluster.servers[2].1, &cluster.view).unwrap();
    ask(&cluster, &mut round, None);
    set_lists(&mut cluster, &[&[0, 3, 1]]);
    let ended = round.end(&cluster.servers[2].1, &cluster.view);
    let ended = ended.expect_err("the round should end without sending records");
    assert_eq!(handover.handle_end(ended, NOW_MS), []);
    begin(&cluster, &mut handover, &noted, LATER_MS);
}

#[test]
fn drain_does_not_read_values_that_a_quorum_already_has() {
    let mut cluster = Cluster::new();
    let long = "x".repeat(10_000);
    for server in 1..=3 {
        (0..5).for_each(|number| cluster.put(server, LWW, &format!("{number}"), Some(&long)));
    }
    let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
    let store = &cluster.servers[2].1;
    store.write(noted.notes()).unwrap();
    // Nodes 1 and 2 are a quorum without node 4.
    let mut handover = Drain::default();
    let counted = Counted(store, Cell::new(0), Cell::new(0));
    let round = handover.round(&counted, &cluster.view, FORMER_REPLICA, &noted, NOW_MS);
    let round = round.unwrap().expect("no drain round started");
    let ended = carry_out_from(&counted, &cluster, round, Some(NodeId(4)));
    assert_eq!(counted.2.get(), 0);
    conclude(&cluster, &mut handover, ended, NOW_MS);
    assert!(
        store.entries(Family::Records).is_empty(),
        "drained records remain"
    );
}

#[test]
fn corrupt_record_does_not_block_the_drain_of_others() {
    let long = "x".repeat(10_000);
    let probe = Cluster::new();
    probe.put(3, LWW, "b", Some("v"));
    let length = probe.servers[2].1.entries(Family::Records)[0].1.len();
    // Corrupt each byte of a record in turn, then one byte of a separately stored value.
    let bytes = (0..length).map(|at| (Family::Records, at, "v"));
    for (family, at, value) in bytes.chain([(Family::Values, 9, &long[..])]) {
        let mut cluster = Cluster::new();
        cluster.put(3, LWW, "b", Some(value));
        let store = &cluster.servers[2].1;
        let (key, entry) = store.entries(family).remove(0);
        let mut entry = entry.to_vec();
        entry[at] ^= 1;
        let corruption = Change::Put(family, key.clone(), entry.into());
        store.write(vec![corruption]).unwrap();
        for healthy in ["a", "c"] {
            cluster.put(3, LWW, healthy, Some("v"));
        }
        let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
        let store = &cluster.servers[2].1;
        store.write(noted.notes()).unwrap();
        let mut handover = Drain::default();
        let round = begin(&cluster, &mut handover, &noted, NOW_MS);
        let ended = carry_out(&cluster, round, None);
        assert_eq!(ended.corrupt(), std::slice::from_ref(&key), "byte {at}");
        conclude(&cluster, &mut handover, ended, NOW_MS);
        for healthy in ["a", "c"] {
            assert_matches!(cluster.found(4, LWW, healthy), Answer::Found(_));
        }
        let left = store.entries(Family::Records).into_iter();
        assert_eq!(left.map(|(key, _)| key).collect::<Vec<_>>(), [key]);
        assert_eq!(
            RangeOwnership::load(store).unwrap(),
            RangeOwnership::default()
        );
        assert_eq!(ownership::corrupt(store).unwrap(), noted.lost);
    }
}

#[test]
fn drain_tries_unreadable_records_twice_and_skips_only_those() {
    for part in [0..20, 150..170, 280..300] {
        let mut cluster = Cluster::new();
        for number in 0..300 {
            cluster.put(3, LWW, &format!("key {number}"), Some("v"));
        }
        let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
        let store = &cluster.servers[2].1;
        store.write(noted.notes()).unwrap();
        let keys = || {
            let entries = store.entries(Family::Records).into_iter();
            entries.map(|(key, _)| key).collect::<Vec<_>>()
        };
        let lost = keys()[part].to_vec();
        let torn = Torn::new(store, &lost);
        let mut handover = Drain::default();
        let mut reported = 0;
        for now_ms in (NOW_MS..).step_by(10_000).take(50) {
            if RangeOwnership::load(store).unwrap() != noted {
                break;
            }
            let round = handover.round(&torn, &cluster.view, FORMER_REPLICA, &noted, now_ms);
            let round = round.unwrap().expect("no drain round started");
            let ended = carry_out(&cluster, round, None);
            reported += usize::from(ended.unreadable().is_some());
            conclude(&cluster, &mut handover, ended, now_ms);
        }
        assert_eq!(
            RangeOwnership::load(store).unwrap(),
            RangeOwnership::default()
        );
        assert_eq!(ownership::corrupt(store).unwrap(), noted.lost);
        assert_eq!(reported, 2);
        assert_eq!(keys(), lost);
        let taken = cluster.servers[3].1.entries(Family::Records);
        assert_eq!(taken.len(), 280);

        // The same holds when the token range is gained and lost again.
        store.write(noted.notes()).unwrap();
        let again = handover.round(
            &torn,
            &cluster.view,
            FORMER_REPLICA,
            &noted,
            NOW_MS + 1_000_000,
        );
        let mut round = again.unwrap().expect("no drain round started");
        let mut reported = 0;
        while reported == 0 {
            let ended = carry_out(&cluster, round, None);
            reported += usize::from(ended.unreadable().is_some());
            conclude(&cluster, &mut handover, ended, NOW_MS + 1_000_000);
            let next = handover.round(
                &torn,
                &cluster.view,
                FORMER_REPLICA,
                &noted,
                NOW_MS + 1_100_000,
            );
            round = next.unwrap().expect("the unreadable part was not retried");
        }
        assert_eq!(RangeOwnership::load(store).unwrap(), noted);
    }
}

#[test]
fn drain_retries_a_transient_read_error_until_it_clears() {
    let long = "x".repeat(10_000);
    for family in [Family::Records, Family::Values] {
        let mut cluster = Cluster::new();
        cluster.put(3, LWW, "b", Some(&long));
        let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
        let store = &cluster.servers[2].1;
        store.write(noted.notes()).unwrap();
        let keys = [store.entries(family).remove(0).0];
        let closed = Torn::closed(store, family, &keys);
        let mut handover = Drain::default();
        for now_ms in (NOW_MS..LATER_MS).step_by(10_000) {
            let round = handover.round(&closed, &cluster.view, FORMER_REPLICA, &noted, now_ms);
            let round = round.unwrap().expect("the drain was not retried");
            let ended = carry_out_from(&closed, &cluster, round, None);
            conclude(&cluster, &mut handover, ended, now_ms);
            assert_eq!(RangeOwnership::load(store).unwrap(), noted, "{family:?}");
        }
        let round = begin(&cluster, &mut handover, &noted, LATER_MS);
        let ended = carry_out(&cluster, round, None);
        conclude(&cluster, &mut handover, ended, LATER_MS);
        assert_matches!(cluster.found(4, LWW, "b"), Answer::Found(_));
        assert_eq!(
            RangeOwnership::load(store).unwrap(),
            RangeOwnership::default()
        );
    }
}

#[test]
fn unreadable_records_do_not_block_the_sweep_of_others() {
    let cluster = Cluster::new();
    for number in 0..40 {
        cluster.put(1, LWW, &format!("key {number}"), Some("v"));
    }
    let store = &cluster.servers[0].1;
    let entries = store.entries(Family::Records).into_iter();
    let keys: Vec<_> = entries.map(|(key, _)| key).collect();
    // The sweep reports each of these records that it reaches.
    for key in &keys {
        store.corrupt(Family::Records, key, Vec::clear);
    }
    let torn = Torn::new(store, &keys[10..20]);
    let mut sweep = Sweep::default();
    let mut reported = 0;
    let mut over = false;
    while !over {
        if let Ok(found) = sweep.step(&torn, &cluster.view, NOW_MS) {
            reported += found.corrupt.len();
            over = found.ends_pass;
        }
    }
    assert_eq!(reported, 30);
}

#[test]
fn blocked_token_range_does_not_delay_the_drain_of_another() {
    let mut cluster = Cluster::new();
    cluster.view.table.halve();
    for partition in 0..2 {
        cluster.view.table.regions[0].set(partition, &[2, 0, 1]);
    }
    let key_in = |partition| {
        let names = (0..).map(|number: u32| format!("key {number}"));
        let lies = |name: &String| {
            let hash = cluster.view.hash(NARROW, name.as_bytes());
            hash.partition(2) == partition
        };
        names.into_iter().find(lies).unwrap()
    };
    let keys = [key_in(0), key_in(1)];
    keys.iter()
        .for_each(|key| cluster.put(3, NARROW, key, Some("v")));
    // With two replicas, the first half now belongs to nodes 4 and 1, and the second to 2 and 1.
    let noted = set_lists(&mut cluster, &[&[3, 0, 1], &[1, 0, 3]]);
    assert_eq!(noted.lost.len(), 2, "{noted:?}");
    let store = &cluster.servers[2].1;
    store.write(noted.notes()).unwrap();
    let mut handover = Drain::default();
    for now_ms in [NOW_MS, NOW_MS + 10_000] {
        let noted = RangeOwnership::load(store).unwrap();
        let round = begin(&cluster, &mut handover, &noted, now_ms);
        let ended = carry_out(&cluster, round, Some(NodeId(4)));
        conclude(&cluster, &mut handover, ended, now_ms);
    }
    let found = cluster.found(2, NARROW, &keys[1]);
    assert_matches!(found, Answer::Found(_));
    let hash = cluster.view.hash(NARROW, keys[0].as_bytes());
    let stuck = storage_key(hash, NARROW, keys[0].as_bytes());
    let left = store.entries(Family::Records).into_iter();
    assert_eq!(left.map(|(key, _)| key).collect::<Vec<_>>(), [stuck]);
    // The blocked range is retried, and drains once node 4 answers.
    let noted = RangeOwnership::load(store).unwrap();
    assert_eq!(noted.lost.len(), 1);
    let round = begin(&cluster, &mut handover, &noted, LATER_MS);
    let ended = carry_out(&cluster, round, None);
    conclude(&cluster, &mut handover, ended, LATER_MS);
    assert_matches!(cluster.found(4, NARROW, &keys[0]), Answer::Found(_));
    assert_eq!(
        RangeOwnership::load(store).unwrap(),
        RangeOwnership::default()
    );
}

#[test]
fn node_marked_lost_drains_its_records_but_not_its_registers() {
    for is_gone in [false, true] {
        check_drain_after_accepted_loss(is_gone);
    }
}

/// The loss of node 3 was accepted. With `is_gone`, it is no longer a member when it returns.
fn check_drain_after_accepted_loss(is_gone: bool) {
    let mut cluster = Cluster::new();
    cluster.put(3, LWW, "b", Some("here alone"));
    let ballot = Ballot {
        number: 9,
        proposer: Incarnation([8; 16]),
    };
    let turn = Turn {
        ballot,
        op: OpId {
            client: Incarnation([9; 16]),
            sequence: 1,
            first_sent_ms: NOW_MS,
        },
        since: None,
        now_ms: NOW_MS,
    };
    let change = Turned::Set {
        value: Bytes::from_static(b"older"),
        expires_at_ms: None,
        condition: Condition::Always,
    };
    let changed = Register::unwritten(STRONG, b"s").change((STRONG, b"s"), &turn, &change);
    let NewValue::Is(value) = changed.value else {
        panic!("the change did not set a value");
    };
    let learn = Mutation::Learn(Box::new(Learn {
        bucket: STRONG,
        key: Bytes::from_static(b"s"),
        ballot,
        head: changed.register.head,
        log: changed.register.log,
        value,
    }));
    let answers = cluster.decide(3, &[learn]);
    assert_matches!(answers[..], [Answer::Written(_)]);
    cluster.view.members[2].state = MemberState::Lost;
    let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
    if is_gone {
        cluster.view.members.remove(2);
        // Node 4 now has node 3's index in the member list.
        set_lists(&mut cluster, &[&[0, 1, 2]]);
    }
    let store = &cluster.servers[2].1;
    store.write(noted.notes()).unwrap();
    let mut handover = Drain::default();
    let round = begin(&cluster, &mut handover, &noted, NOW_MS);
    // The drain must neither query nor send a register: `answer` panics on register operations.
    let ended = carry_out(&cluster, round, None);
    conclude(&cluster, &mut handover, ended, NOW_MS);
    for server in [1, 2, 4] {
        let found = cluster.found(server, LWW, "b");
        assert!(matches!(found, Answer::Found(_)), "{server}: {found:?}");
    }
    assert!(
        store.entries(Family::Records).is_empty(),
        "drained records remain"
    );
    assert_eq!(
        RangeOwnership::load(store).unwrap(),
        RangeOwnership::default()
    );
}

#[test]
fn replica_with_a_full_disk_is_sent_tombstones_but_no_further_values() {
    let mut cluster = Cluster::new();
    let long = "x".repeat(1 << 20);
    for number in 0..10 {
        cluster.put(3, LWW, &format!("key {number}"), Some(&long));
    }
    // These tombstones sort after the first value.
    for key in ["gone", "gone too"] {
        cluster.put(3, LWW, key, None);
    }
    let noted = set_lists(&mut cluster, &[&[0, 1, 3]]);
    let mut handover = Drain::default();
    let mut round = begin(&cluster, &mut handover, &noted, NOW_MS);
    let mut refused = 0;
    let ended = loop {
        for (replica, operations) in round.questions().collect::<Vec<_>>() {
            let mut answers = Vec::new();
            for operation in operations {
                let is_value =
                    matches!(&operation, Operation::Write(w) if !w.record.value.is_empty());
                answers.push(if is_value && replica == NodeId(4) {
                    Answer::Refused(Refusal::new(RefusalKind::Full, "no room"))
                } else {
                    answer(&cluster, replica, operation)
                });
            }
            refused += answers
                .iter()
                .filter(|a| matches!(a, Answer::Refused(_)))
                .count();
            round.take(replica, &answers);
        }
        match round.end(&cluster.servers[2].1, &cluster.view) {
            Ok(next) => round = next,
            Err(ended) => break ended,
        }
    };
    assert_eq!(refused, 1);
    conclude(&cluster, &mut handover, ended, NOW_MS);
    assert_eq!(cluster.servers[3].1.entries(Family::Records).len(), 2);
}
