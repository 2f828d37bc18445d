//! Tests of batch reads: the messages that they send, and their equivalence to single reads.

use super::*;
use crate::attempts::READ_OVERDUE_MS;
use crate::batch::collected::Collected;
use crate::client::Call;
use crate::error::ErrorKind;
use crate::policy::admission::Class;
use crate::read::{ReadDone, ReadOperation};
use crate::testing::*;
use crate::{Outgoing, SendFailure};
use annulet_protocol::batch::{FoundMany, unfold};
use annulet_protocol::hash::KeyId;
use annulet_protocol::ids::OpId;
use annulet_protocol::message::{Absent, Operation, Read, RefusalKind};
use annulet_protocol::placement::Joint;
use annulet_protocol::record::{Head, Origin, Record};
use annulet_protocol::timestamp::Stamp;
use annulet_ring::quorum::Side;
use proptest::prelude::*;
use std::collections::BTreeMap;

type Reads = Collected<BatchRead<ReadOperation>, ReadDone>;

fn keys(count: usize) -> Vec<Bytes> {
    (0..count).map(|key| format!("key {key}").into()).collect()
}

/// Makes the client prefer replicas in id order.
fn ranked(mut core: Core) -> Core {
    for node in 1..=6 {
        let took_us = 1_000 << (2 * node);
        let peers = &mut core.peers;
        peers.record_time(Side::Read, NodeId(node), NOW.mono_ms, took_us);
    }
    core
}

fn gather(mut core: Core, level: Level, keys: Vec<Bytes>) -> Rig<Reads> {
    let ctx = core.begin_reads(NOW, "b", keys.len(), Some(level), TIMEOUT_MS);
    let gather =
        Collected::new(|callback| BatchRead::new(ctx.expect("a valid call"), keys, callback));
    Rig::new(core, gather)
}

fn stored(key: &[u8], stamp_ms: u64, value: Option<Bytes>, end_ms: Option<u64>) -> Record {
    let origin = Origin {
        stamp: Stamp::at(WALL_MS + stamp_ms),
        op: OpId::default(),
    };
    Record::seal(BUCKET, key, origin, value, end_ms)
}

/// The behavior of a mock node.
#[derive(Clone, Debug)]
enum MockNode {
    /// The record that the node has for each key, as a code of `answer`. Further keys have code 1.
    Has(Vec<u8>),
    Refuses(RefusalKind),
    Fails(SendFailure),
    Silent,
}

const HEALTHY: MockNode = MockNode::Has(Vec::new());

fn answer(has: &[u8], read: &Read) -> Answer {
    let key = &read.key;
    let place = read.key[4] - b'0';
    let value = |text: &'static str| Some(Bytes::from(text));
    let record = match has.get(usize::from(place)).copied().unwrap_or(1) {
        0 => return Answer::Absent(Absent::default()),
        1 => stored(key, 1, value("first"), None),
        2 => stored(key, 2, value("second"), None),
        3 => stored(key, 3, None, None),
        4 => stored(key, 4, value("expired"), Some(1)),
        5 => stored(key, 5, Some(vec![5; 70_000].into()), None),
        7 => Record {
            value: "damaged".into(),
            ..stored(key, 1, value("first"), None)
        },
        _ => return refusal(RefusalKind::Corrupt),
    };
    let is_long = |most: u32| record.value.len() > most as usize;
    if read.head_only || read.value_bytes_max.is_some_and(is_long) {
        Answer::FoundHead(record.head)
    } else {
        Answer::Found(record)
    }
}

impl MockNode {
    fn respond(&self, send: &Outgoing) -> Option<Response> {
        let has = match self {
            Self::Silent => return None,
            Self::Fails(failure) => return Some(Err(failure.clone())),
            Self::Refuses(kind) => return Some(Ok(refusal(*kind))),
            Self::Has(has) => has,
        };
        let mut operations = vec![send.operation.clone()];
        let folds = unfold(&mut operations);
        let answers = operations.iter().map(|operation| match operation {
            Operation::Read(read) => answer(has, read),
            _ => WRITTEN,
        });
        folds.fold(answers.collect()).pop().map(Ok)
    }
}

/// Delivers responses and advances time until the operation finishes. Node ids start at 1.
fn serve<C: Coordinator>(rig: &mut Rig<C>, servers: &[MockNode]) {
    serve_from(rig, servers, 0);
}

/// Like `serve`, but starts at the message with index `next`.
fn serve_from<C: Coordinator>(rig: &mut Rig<C>, servers: &[MockNode], mut next: usize) {
    while !rig.machine.is_finished() {
        let Some(send) = rig.sent.get(next).cloned() else {
            assert!(
                rig.now.mono_ms < NOW.mono_ms + TIMEOUT_MS,
                "the read did not finish"
            );
            rig.pass(1);
            continue;
        };
        next += 1;
        if let Some(response) = servers[send.node.0 as usize - 1].respond(&send) {
            rig.respond_to(send.node.0, send.attempt, 1, response);
        }
    }
    assert_eq!(rig.machine.next_wake_ms(), None);
}

fn results(rig: &Rig<Reads>) -> Vec<Result<ReadDone>> {
    rig.done
        .clone()
        .expect("the batch did not finish")
        .expect("the batch failed")
}

/// The value of each key; `-` where there is none.
fn values(rig: &Rig<Reads>) -> Vec<Bytes> {
    let value = |done: Result<ReadDone>| done.expect("a read failed").value.unwrap_or("-".into());
    results(rig).into_iter().map(value).collect()
}

/// The header of each repair write, by key and target node.
fn repairs(sent: &[Outgoing]) -> BTreeMap<(Bytes, NodeId), Head> {
    let repair = |send: &Outgoing| match &send.operation {
        Operation::Write(write) => Some(((write.key.clone(), send.node), write.record.head)),
        _ => None,
    };
    sent.iter().filter_map(repair).collect()
}

#[test]
fn replicas_that_agree_get_one_message_for_all_keys() {
    for (level, sent) in [
        (Level::One, &[(1, "values")][..]),
        (Level::Quorum, &[(1, "values"), (2, "digests")]),
        (Level::All, &[(1, "values"), (2, "digests"), (3, "digests")]),
    ] {
        let mut rig = gather(ranked(core()), level, keys(6));
        serve(&mut rig, &vec![MockNode::Has(vec![0, 1, 2, 3, 4]); 3]);
        assert_eq!(rig.sent_since(0), sent);
        assert_eq!(values(&rig), ["-", "first", "second", "-", "-", "first"]);
        let later = rig.core.next_stamp(KeyId::default(), NOW);
        assert!(
            later > Stamp::at(WALL_MS + 4),
            "the clock is behind a record that was read"
        );
    }
}

#[test]
fn each_node_is_asked_only_for_keys_that_it_replicates() {
    let view = wide_view();
    let keys = keys(10);
    let mut rig = gather(ranked(core_of(Arc::clone(&view))), Level::One, keys);
    assert_eq!(rig.sent_since(0), [(1, "values"), (4, "values")]);
    for send in &rig.sent {
        let Operation::ReadMany(many) = &send.operation else {
            panic!("{send:?}");
        };
        for key in many.keys.iter() {
            let hash = view.hash(BUCKET, &key);
            let replicas =
                annulet_ring::placement::replicas::ReplicaSet::of(&view, &view.buckets[0], hash);
            assert!(replicas.contains(send.node));
        }
    }
    serve(&mut rig, &[HEALTHY; 6]);
    assert_eq!(values(&rig), ["first"; 10]);
}

#[test]
fn quorum_batch_repairs_only_the_divergent_key() {
    let mut rig = gather(ranked(core()), Level::Quorum, keys(3));
    serve(&mut rig, &[HEALTHY, MockNode::Has(vec![1, 2]), HEALTHY]);
    assert_eq!(rig.sent_since(2), [(1, "repair")]);
    assert_eq!(values(&rig), ["first", "second", "first"]);
}

#[test]
fn corrupt_record_is_read_from_another_replica() {
    let mut rig = gather(ranked(core()), Level::One, keys(2));
    serve(&mut rig, &[MockNode::Has(vec![7]), HEALTHY, HEALTHY]);
    assert_eq!(rig.sent_since(1), [(2, "read")]);
    assert_eq!(values(&rig), ["first"; 2]);
}

#[test]
fn keys_of_an_unresponsive_node_are_read_from_another_replica() {
    let mut rig = gather(ranked(core()), Level::One, keys(2));
    serve(&mut rig, &[MockNode::Silent, HEALTHY, HEALTHY]);
    assert_eq!(rig.now.mono_ms, NOW.mono_ms + READ_OVERDUE_MS + 2 * 4);
    assert_eq!(rig.sent_since(1), [(2, "read"); 2]);
    assert_eq!(values(&rig), ["first"; 2]);
    assert!(rig.cancelled.contains(&(NodeId(1), rig.sent[0].attempt)));
    assert!(rig.core.peers.is_down(NodeId(1)));
}

/// The delay before a second replica is asked, if the first keeps answering earlier requests
/// for `answers_ms`.
fn asked_again_after_ms(core: Core, answers_ms: u64) -> u64 {
    let mut rig = gather(core, Level::One, keys(2));
    let first = rig.sent[0].node;
    while rig.sent.len() == 1 {
        let waits_ms = rig.now.mono_ms - NOW.mono_ms;
        if waits_ms <= answers_ms {
            let peers = &mut rig.core.peers;
            peers.record_waiting(first, Class::Read, waits_ms, rig.now.mono_ms);
        }
        rig.pass(1);
    }
    rig.now.mono_ms - NOW.mono_ms
}

#[test]
fn node_draining_a_long_queue_is_not_treated_as_unresponsive() {
    assert_eq!(asked_again_after_ms(core(), 0), READ_OVERDUE_MS);
    assert_eq!(asked_again_after_ms(core(), 150), 150 + READ_OVERDUE_MS);
    assert_eq!(asked_again_after_ms(core(), TIMEOUT_MS), TIMEOUT_MS / 2);
    // The first replica is much slower, and is chosen only because the others failed.
    let mut slow = core();
    for (node, took_us) in [(1, 90_000), (2, 300), (3, 300)] {
        let peers = &mut slow.peers;
        peers.record_time(Side::Read, NodeId(node), NOW.mono_ms, took_us);
    }
    (2..=3).for_each(|node| slow.peers.record_failure(NodeId(node)));
    assert_eq!(asked_again_after_ms(slow, 150), READ_OVERDUE_MS + 2 * 90);
}

#[test]
fn large_value_fails_over_if_the_replica_stalls_after_the_header() {
    let mut rig = gather(ranked(core()), Level::One, keys(1));
    let long = MockNode::Has(vec![5]);
    let head = long.respond(&rig.sent[0]).expect("a response");
    rig.respond(1, 1, head);
    serve(&mut rig, &[MockNode::Silent, long, HEALTHY]);
    assert_eq!(values(&rig)[0].len(), 70_000);
}

#[test]
fn requests_limit_each_response_to_a_megabyte_of_values() {
    for count in [1, 17, 100, KEYS_MAX] {
        for send in gather(core(), Level::Quorum, keys(count)).sent {
            let Operation::ReadMany(many) = send.operation else {
                panic!("{send:?}");
            };
            assert!(
                many.value_bytes_max
                    .is_some_and(|most| most as usize * count <= 1 << 20)
            );
        }
    }
}

#[test]
fn keys_are_hedged_within_the_budget_and_the_first_response_wins() {
    let mut core = ranked(core());
    (0..40).for_each(|_| core.hedging.earn());
    let mut rig = gather(core, Level::One, keys(9));
    rig.pass(16);
    assert_eq!(rig.sent_since(1), [(2, "read"); 2]);
    serve(&mut rig, &[HEALTHY, MockNode::Silent, HEALTHY]);
    assert_eq!(values(&rig), ["first"; 9]);
    assert_eq!(rig.now.mono_ms, NOW.mono_ms + 16);
}

#[test]
fn large_response_in_transit_delays_failover() {
    let mut rig = gather(ranked(core()), Level::One, keys(2));
    let from = (NodeId(1), rig.sent[0].attempt);
    rig.machine.handle_arrival(rig.now, from, 400_000);
    rig.pass(2 * READ_OVERDUE_MS);
    assert_eq!(rig.sent.len(), 1);
}

#[test]
fn sampled_read_repairs_the_other_replicas_in_the_background() {
    let mut core = ranked(core());
    core.check_one_in = 1;
    let mut rig = gather(core, Level::One, keys(3));
    serve(&mut rig, &[HEALTHY, MockNode::Has(vec![1, 2]), HEALTHY]);
    assert_eq!(
        values(&rig),
        ["first"; 3],
        "the read waited for the background check"
    );
    assert_eq!(
        rig.sent[1..3]
            .iter()
            .map(|s| s.operation.count())
            .sum::<usize>(),
        6
    );
    let incoming: Vec<_> = repairs(&rig.sent).into_keys().collect();
    assert_eq!(incoming, [1, 3].map(|node| ("key 1".into(), NodeId(node))));
}

#[test]
fn unused_replica_is_probed_without_delaying_the_read() {
    let mut core = core();
    core.sends_probes = true;
    let mut rig = gather(core, Level::Quorum, keys(3));
    assert_eq!((rig.sent.len(), rig.core.counts.trials), (3, 1));
    let mut servers = [HEALTHY; 3];
    servers[rig.sent[0].node.0 as usize - 1] = MockNode::Silent;
    serve(&mut rig, &servers);
    assert_eq!((values(&rig).len(), rig.now), (3, NOW));
}

#[test]
fn next_read_is_unbatched_after_large_values() {
    let mut rig = gather(ranked(core()), Level::One, keys(2));
    serve(&mut rig, &[MockNode::Has(vec![5]), HEALTHY, HEALTHY]);
    assert_eq!(values(&rig)[1], "first");
    assert!(rig.sent.iter().all(|send| send.node == NodeId(1)));
    let next = gather(rig.core, Level::One, keys(2));
    assert_eq!(next.sent_since(0), [(1, "read"); 2]);
}

#[test]
fn keys_that_need_an_epoch_the_node_lacks_are_sent_separately() {
    let mut view = View::clone(&wide_view());
    view.epoch = 2;
    // The first node becomes a replica of the other partition, too.
    let partition = 1 - view.hash(BUCKET, KEY).partition(2);
    let region = String::new();
    let next = vec![0, 3, 4];
    let joint = Joint {
        partition,
        region,
        next,
    };
    view.table.open(joint, 2);
    let view = Arc::new(view);
    for (known, epochs) in [(1, &[1, 2][..]), (2, &[2])] {
        let mut core = ranked(core_of(Arc::clone(&view)));
        (1..=6).for_each(|node| core.peers.record_epoch(NodeId(node), known));
        // Make the client ask the first node for the values of all keys.
        (2..=6).for_each(|node| core.peers.record_failure(NodeId(node)));
        let rig = gather(core, Level::Quorum, keys(10));
        let to_first = rig.sent.iter().filter(|send| send.node == NodeId(1));
        let mut sent: Vec<_> = to_first.map(|send| send.epoch).collect();
        sent.sort_unstable();
        assert_eq!(sent, epochs);
    }
}

#[test]
fn invalid_keys_and_levels_are_rejected_per_key() {
    let keys = vec!["key 0".into(), Bytes::new(), vec![0; 70_000].into()];
    let mut rig = gather(ranked(core()), Level::One, keys.clone());
    serve(&mut rig, &[HEALTHY; 3]);
    let kinds = |rig: &Rig<Reads>| {
        let kind = |done: Result<ReadDone>| done.err().map(|error| error.kind());
        results(rig).into_iter().map(kind).collect::<Vec<_>>()
    };
    let invalid = Some(ErrorKind::InvalidInput);
    assert_eq!(kinds(&rig), [None, invalid, invalid]);
    for read in [0, 4] {
        let rig = gather(core(), Level::Explicit { read, write: 1 }, keys.clone());
        assert_eq!((kinds(&rig), rig.sent.len()), (vec![invalid; 3], 0));
    }
}

#[test]
fn response_that_does_not_match_the_requested_keys_is_discarded() {
    let absent = Answer::Absent(Absent::default());
    let one = Answer::FoundMany(FoundMany::new(std::slice::from_ref(&absent)));
    for wrong in [one, absent] {
        let mut rig = gather(ranked(core()), Level::One, keys(2));
        rig.answer(1, wrong);
        assert_eq!(rig.sent_since(1), [(2, "read"); 2]);
    }
}

#[test]
fn stale_epoch_fetches_the_new_view_and_retries() {
    let mut rig = gather(ranked(core()), Level::All, keys(2));
    rig.respond(3, 2, Ok(refusal(RefusalKind::StaleEpoch)));
    assert_eq!(rig.wanted, Some(2));
    rig.view(&view(2));
    // Responses to requests under the old view are ignored.
    let old = MockNode::Has(vec![2, 2]);
    for send in rig.sent.drain(..3).collect::<Vec<_>>() {
        let response = old.respond(&send).expect("a response");
        rig.respond_to(send.node.0, send.attempt, 1, response);
    }
    serve(&mut rig, &[HEALTHY, HEALTHY, MockNode::Silent, HEALTHY]);
    assert_eq!(values(&rig), ["first"; 2]);
}

#[test]
fn cancelled_batch_awaits_and_sends_nothing_more() {
    let mut rig = gather(ranked(core()), Level::Quorum, keys(2));
    let sent: Vec<_> = rig.sent.iter().map(|s| (s.node, s.attempt)).collect();
    assert!(sent.iter().all(|(n, a)| rig.machine.awaits(*n, *a)));
    assert_eq!(rig.machine.cancel(&mut rig.core), sent);
    assert!(!sent.iter().any(|(n, a)| rig.machine.awaits(*n, *a)));
    rig.respond(1, 1, Err(unanswered()));
    assert!(rig.machine.is_finished() && rig.done.is_none());
    assert_eq!(rig.sent.len(), 2);
}

#[test]
fn request_is_cancelled_with_the_last_of_its_keys() {
    let mut rig = gather(ranked(core_of(wide_view())), Level::One, keys(10));
    let [first, second] = [0, 1].map(|at| (rig.sent[at].node, rig.sent[at].attempt));
    for (place, _) in rig.machine.batch.questions[0].keys.clone() {
        assert!(rig.machine.awaits(first.0, first.1) && rig.cancelled.is_empty());
        let effects = rig.machine.cancel_part(&mut rig.core, place);
        rig.take(effects);
    }
    assert_eq!(rig.cancelled, [first]);
    assert!(!rig.machine.awaits(first.0, first.1) && rig.machine.awaits(second.0, second.1));
}

fn servers() -> impl Strategy<Value = Vec<MockNode>> {
    // No value is corrupt: among matching records, a single get verifies more than the one that
    // it returns.
    let has = prop::collection::vec(prop_oneof![3 => Just(1), 2 => 0..7u8], 4);
    let kinds = vec![RefusalKind::NotReplica, RefusalKind::Stopping];
    let failures = vec![unanswered(), not_sent(), too_busy()];
    let server = prop_oneof![
        8 => has.prop_map(MockNode::Has),
        1 => prop::sample::select(kinds).prop_map(MockNode::Refuses),
        1 => prop::sample::select(failures).prop_map(MockNode::Fails),
        1 => Just(MockNode::Silent),
    ];
    prop::collection::vec(server, 6)
}

proptest! {
    #[test]
    fn each_key_gets_the_result_and_the_repairs_of_its_own_get(
        servers in servers(),
        level in prop::sample::select(vec![Level::One, Level::Quorum, Level::All]),
        view in prop::sample::select(vec![view(1), joint_view(), wide_view(), wide_joint_view()]),
    ) {
        let client = || ranked(core_of(Arc::clone(&view)));
        let mut together = gather(client(), level, keys(4));
        serve(&mut together, &servers);
        let mut sent = Vec::new();
        for (key, result) in keys(4).into_iter().zip(results(&together)) {
            let mut core = client();
            let call = Call { bucket: "b", key, level: Some(level), timeout_ms: TIMEOUT_MS };
            let ctx = core.begin(NOW, Side::Read, call).expect("a valid call");
            let mut alone = Rig::new(core, ReadOperation::new(ctx, false).expect("a get"));
            serve(&mut alone, &servers);
            prop_assert_eq!(result.ok(), alone.done.expect("the get did not finish").ok());
            sent.extend(alone.sent);
        }
        prop_assert_eq!(repairs(&together.sent), repairs(&sent));
    }

    #[test]
    fn cancelled_key_sends_nothing_more_and_does_not_affect_other_keys(
        servers in servers(),
        level in prop::sample::select(vec![Level::One, Level::Quorum, Level::All]),
        (place, answered) in (0..4usize, 0..3usize),
    ) {
        let begin = || gather(ranked(core()), level, keys(4));
        let mut whole = begin();
        let mut rig = begin();
        serve(&mut whole, &servers);
        let first = rig.sent.iter().take(answered).cloned().collect::<Vec<_>>();
        for send in &first {
            if let Some(response) = servers[send.node.0 as usize - 1].respond(send) {
                rig.respond_to(send.node.0, send.attempt, 1, response);
            }
        }
        let is_open = rig.machine.batch.parts.is_open(place);
        let sent = rig.sent.len();
        let effects = rig.machine.cancel_part(&mut rig.core, place);
        rig.take(effects);
        serve_from(&mut rig, &servers, first.len());
        let mut expected: Vec<_> = results(&whole).into_iter().map(Result::ok).collect();
        if is_open {
            expected[place] = None;
            let is_about = |send: &Outgoing| usize::from(send.attempt.part) == place;
            prop_assert!(!rig.sent[sent..].iter().any(is_about));
        }
        let got: Vec<_> = results(&rig).into_iter().map(Result::ok).collect();
        prop_assert_eq!(got, expected);
    }
}
