//! Keys that are read together: what is sent for them, and beside the same ones by themselves.

use super::*;
use crate::batch::collected::Collected;
use crate::client::Call;
use crate::error::ErrorKind;
use crate::policy::admission::Class;
use crate::read::SLOW_MS;
use crate::testing::*;
use crate::{Outgoing, SendFailure};
use annulet_protocol::batch::{FoundMany, unfold};
use annulet_protocol::clock::Stamp;
use annulet_protocol::ids::OpId;
use annulet_protocol::message::{Absent, Operation, Read, RefusalKind};
use annulet_protocol::placement::Joint;
use annulet_protocol::record::{Origin, Record};
use annulet_ring::quorum::Side;
use proptest::prelude::*;
use std::collections::BTreeMap;

type Reads = Collected<BatchRead, ReadDone>;

fn keys(count: usize) -> Vec<Bytes> {
    (0..count).map(|key| format!("key {key}").into()).collect()
}

/// A client for which the owners come in the order of their ids.
fn ranked(mut core: Core) -> Core {
    for node in 1..=6 {
        let took_us = 1_000 << (2 * node);
        let peers = &mut core.peers;
        peers.note_time(Side::Read, NodeId(node), NOW.mono_ms, took_us);
    }
    core
}

fn gather(mut core: Core, level: Level, keys: Vec<Bytes>) -> Rig<Reads> {
    let start = core.begin_reads(NOW, ("b", keys.len()), Some(level), TIMEOUT_MS);
    let gather = Collected::new(|tell| BatchRead::new(start.expect("a sound call"), keys, tell));
    Rig::new(core, gather)
}

fn stored(key: &[u8], stamp_ms: u64, value: Option<Bytes>, end_ms: Option<u64>) -> Record {
    let origin = Origin {
        stamp: Stamp::at(WALL_MS + stamp_ms),
        op: OpId::default(),
    };
    Record::seal(BUCKET, key, origin, value, end_ms)
}

/// What a server does.
#[derive(Clone, Debug)]
enum Server {
    /// Of the key at each place it has what this number stands for; of further ones, 1.
    Has(Vec<u8>),
    Refuses(RefusalKind),
    Fails(SendFailure),
    Silent,
}

const WELL: Server = Server::Has(Vec::new());

fn answer(has: &[u8], read: &Read) -> Answer {
    let (key, place) = (&read.key, read.key[4] - b'0');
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
        _ => return refusal(RefusalKind::Damaged),
    };
    let is_long = |most: u32| record.value.len() > most as usize;
    match read.head_only || read.value_bytes_max.is_some_and(is_long) {
        true => Answer::FoundHead(record.head),
        false => Answer::Found(record),
    }
}

impl Server {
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

/// Lets the servers, whose ids begin with 1, answer and time pass until nothing is left to do.
fn serve<C: Coordinator>(rig: &mut Rig<C>, servers: &[Server]) {
    serve_from(rig, servers, 0);
}

/// The same from the message of this place on.
fn serve_from<C: Coordinator>(rig: &mut Rig<C>, servers: &[Server], mut next: usize) {
    while !rig.machine.is_finished() {
        let Some(send) = rig.sent.get(next).cloned() else {
            assert!(rig.now.mono_ms < NOW.mono_ms + TIMEOUT_MS, "it never ends");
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
    rig.done.clone().expect("it is over").expect("it went well")
}

/// The value of each key; `-` where there is none.
fn values(rig: &Rig<Reads>) -> Vec<Bytes> {
    let value = |done: Result<ReadDone>| done.expect("it was read").value.unwrap_or("-".into());
    results(rig).into_iter().map(value).collect()
}

/// Who was brought a record of which key.
fn repairs(sent: &[Outgoing]) -> BTreeMap<(Bytes, NodeId), Head> {
    let repair = |send: &Outgoing| match &send.operation {
        Operation::Write(write) => Some(((write.key.clone(), send.node), write.record.head)),
        _ => None,
    };
    sent.iter().filter_map(repair).collect()
}

#[test]
fn owners_that_agree_get_one_message_each_however_many_keys_there_are() {
    for (level, sent) in [
        (Level::One, &[(1, "values")][..]),
        (Level::Quorum, &[(1, "values"), (2, "digests")]),
        (Level::All, &[(1, "values"), (2, "digests"), (3, "digests")]),
    ] {
        let mut rig = gather(ranked(core()), level, keys(6));
        serve(&mut rig, &vec![Server::Has(vec![0, 1, 2, 3, 4]); 3]);
        assert_eq!(rig.sent_since(0), sent);
        assert_eq!(values(&rig), ["-", "first", "second", "-", "-", "first"]);
        let later = rig.core.mint(KeyHash::default(), NOW);
        assert!(later > Stamp::at(WALL_MS + 4), "it writes over what it saw");
    }
}

#[test]
fn each_server_is_asked_for_the_keys_that_it_owns() {
    let (view, keys) = (wide_view(), keys(10));
    let mut rig = gather(ranked(core_of(Arc::clone(&view))), Level::One, keys);
    assert_eq!(rig.sent_since(0), [(1, "values"), (4, "values")]);
    for send in &rig.sent {
        let Operation::ReadMany(many) = &send.operation else {
            panic!("{send:?}");
        };
        for key in many.keys.iter() {
            let hash = view.hash(BUCKET, &key);
            let owners =
                annulet_ring::placement::replicas::ReplicaSet::of(&view, &view.buckets[0], hash);
            assert!(owners.contains(send.node));
        }
    }
    serve(&mut rig, &[WELL; 6]);
    assert_eq!(values(&rig), ["first"; 10]);
}

#[test]
fn only_a_key_on_which_owners_differ_goes_on_and_is_repaired_before_it_is_shown() {
    let mut rig = gather(ranked(core()), Level::Quorum, keys(3));
    serve(&mut rig, &[WELL, Server::Has(vec![1, 2]), WELL]);
    assert_eq!(rig.sent_since(2), [(1, "repair")]);
    assert_eq!(values(&rig), ["first", "second", "first"]);
}

#[test]
fn a_damaged_record_is_not_shown_and_another_owner_is_asked() {
    let mut rig = gather(ranked(core()), Level::One, keys(2));
    serve(&mut rig, &[Server::Has(vec![7]), WELL, WELL]);
    assert_eq!(rig.sent_since(1), [(2, "read")]);
    assert_eq!(values(&rig), ["first"; 2]);
}

#[test]
fn the_keys_of_a_server_that_has_stopped_are_asked_of_another() {
    let mut rig = gather(ranked(core()), Level::One, keys(2));
    serve(&mut rig, &[Server::Silent, WELL, WELL]);
    assert_eq!(rig.now.mono_ms, NOW.mono_ms + SLOW_MS);
    assert_eq!(rig.sent_since(1), [(2, "read"); 2]);
    assert_eq!(values(&rig), ["first"; 2]);
    assert!(rig.cancelled.contains(&(NodeId(1), rig.sent[0].attempt)));
    assert!(rig.core.peers.is_away(NodeId(1)));
}

/// After how long another owner is asked, if the first answers what came earlier for so long.
fn asked_again_after_ms(core: Core, answers_ms: u64) -> u64 {
    let mut rig = gather(core, Level::One, keys(2));
    let first = rig.sent[0].node;
    while rig.sent.len() == 1 {
        let waits_ms = rig.now.mono_ms - NOW.mono_ms;
        if waits_ms <= answers_ms {
            let peers = &mut rig.core.peers;
            peers.note_waiting(first, Class::Read, waits_ms, rig.now.mono_ms);
        }
        rig.pass(1);
    }
    rig.now.mono_ms - NOW.mono_ms
}

#[test]
fn a_server_that_works_through_a_long_queue_is_not_taken_for_stopped() {
    assert_eq!(asked_again_after_ms(core(), 0), SLOW_MS);
    assert_eq!(asked_again_after_ms(core(), 150), 150 + SLOW_MS);
    assert_eq!(asked_again_after_ms(core(), TIMEOUT_MS), TIMEOUT_MS / 2);
    // The first is asked since the others failed, although it is much slower.
    let mut slow = core();
    for (node, took_us) in [(1, 90_000), (2, 300), (3, 300)] {
        let peers = &mut slow.peers;
        peers.note_time(Side::Read, NodeId(node), NOW.mono_ms, took_us);
    }
    (2..=3).for_each(|node| slow.peers.note_failure(NodeId(node)));
    assert_eq!(asked_again_after_ms(slow, 150), SLOW_MS);
}

#[test]
fn a_long_value_comes_from_another_owner_if_the_first_stops_after_its_head() {
    let (mut rig, long) = (
        gather(ranked(core()), Level::One, keys(1)),
        Server::Has(vec![5]),
    );
    let head = long.respond(&rig.sent[0]).expect("it answers");
    rig.respond(1, 1, head);
    serve(&mut rig, &[Server::Silent, long, WELL]);
    assert_eq!(values(&rig)[0].len(), 70_000);
}

#[test]
fn no_answer_has_more_than_a_megabyte_of_values() {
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
fn as_many_keys_are_hedged_as_the_budget_allows_and_the_first_answer_counts() {
    let mut core = ranked(core());
    (0..64).for_each(|_| core.hedging.note_answer(0, 4_000));
    (0..40).for_each(|_| core.hedging.earn());
    let mut rig = gather(core, Level::One, keys(9));
    rig.pass(10);
    assert_eq!(rig.sent_since(1), [(2, "read"); 2]);
    serve(&mut rig, &[WELL, Server::Silent, WELL]);
    assert_eq!(values(&rig), ["first"; 9]);
    assert_eq!(rig.now.mono_ms, NOW.mono_ms + 10);
}

#[test]
fn a_long_answer_that_is_on_its_way_is_waited_for() {
    let mut rig = gather(ranked(core()), Level::One, keys(2));
    let from = (NodeId(1), rig.sent[0].attempt);
    rig.machine.handle_arrival(rig.now, from, 400_000);
    rig.pass(2 * SLOW_MS);
    assert_eq!(rig.sent.len(), 1);
}

#[test]
fn a_sample_is_compared_with_the_other_owners_afterwards() {
    let mut core = ranked(core());
    core.check_one_in = 1;
    let mut rig = gather(core, Level::One, keys(3));
    serve(&mut rig, &[WELL, Server::Has(vec![1, 2]), WELL]);
    assert_eq!(values(&rig), ["first"; 3], "it does not wait for that");
    assert_eq!(
        rig.sent[1..3]
            .iter()
            .map(|s| s.operation.count())
            .sum::<usize>(),
        6
    );
    let brought: Vec<_> = repairs(&rig.sent).into_keys().collect();
    assert_eq!(brought, [1, 3].map(|node| ("key 1".into(), NodeId(node))));
}

#[test]
fn an_owner_that_nobody_asks_is_tried_and_not_waited_for() {
    let mut core = core();
    core.tries_others = true;
    let mut rig = gather(core, Level::Quorum, keys(3));
    assert_eq!((rig.sent.len(), rig.core.counts.trials), (3, 1));
    let mut servers = [WELL; 3];
    servers[rig.sent[0].node.0 as usize - 1] = Server::Silent;
    serve(&mut rig, &servers);
    assert_eq!((values(&rig).len(), rig.now), (3, NOW));
}

#[test]
fn after_long_values_keys_go_apart_for_a_while() {
    let mut rig = gather(ranked(core()), Level::One, keys(2));
    serve(&mut rig, &[Server::Has(vec![5]), WELL, WELL]);
    assert_eq!(values(&rig)[1], "first");
    assert!(rig.sent.iter().all(|send| send.node == NodeId(1)));
    let next = gather(rig.core, Level::One, keys(2));
    assert_eq!(next.sent_since(0), [(1, "read"); 2]);
}

#[test]
fn keys_of_an_epoch_that_a_server_lacks_keep_no_others_waiting() {
    let mut view = View::clone(&wide_view());
    view.epoch = 2;
    // The first server is to own the other partition, too.
    let partition = 1 - view.hash(BUCKET, KEY).partition(2);
    let (region, next) = (String::new(), vec![0, 3, 4]);
    let joint = Joint {
        partition,
        region,
        next,
    };
    view.table.open(joint, 2);
    let view = Arc::new(view);
    for (known, epochs) in [(1, &[1, 2][..]), (2, &[2])] {
        let mut core = ranked(core_of(Arc::clone(&view)));
        (1..=6).for_each(|node| core.peers.note_epoch(NodeId(node), known));
        // So that the first server is asked for the values of all keys.
        (2..=6).for_each(|node| core.peers.note_failure(NodeId(node)));
        let rig = gather(core, Level::Quorum, keys(10));
        let to_first = rig.sent.iter().filter(|send| send.node == NodeId(1));
        let mut sent: Vec<_> = to_first.map(|send| send.epoch).collect();
        sent.sort_unstable();
        assert_eq!(sent, epochs);
    }
}

#[test]
fn what_cannot_be_is_refused_by_itself() {
    let keys = vec!["key 0".into(), Bytes::new(), vec![0; 70_000].into()];
    let mut rig = gather(ranked(core()), Level::One, keys.clone());
    serve(&mut rig, &[WELL; 3]);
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
fn an_answer_about_other_keys_than_were_asked_for_counts_for_nothing() {
    let absent = Answer::Absent(Absent::default());
    let one = Answer::FoundMany(FoundMany::new(std::slice::from_ref(&absent)));
    for wrong in [one, absent] {
        let mut rig = gather(ranked(core()), Level::One, keys(2));
        rig.answer(1, wrong);
        assert_eq!(rig.sent_since(1), [(2, "read"); 2]);
    }
}

#[test]
fn a_newer_view_is_fetched_and_asked_under() {
    let mut rig = gather(ranked(core()), Level::All, keys(2));
    rig.respond(3, 2, Ok(refusal(RefusalKind::StaleEpoch)));
    assert_eq!(rig.wanted, Some(2));
    rig.view(&view(2));
    // Of the old view: they count no more.
    let old = Server::Has(vec![2, 2]);
    for send in rig.sent.drain(..3).collect::<Vec<_>>() {
        let response = old.respond(&send).expect("it answers");
        rig.respond_to(send.node.0, send.attempt, 1, response);
    }
    serve(&mut rig, &[WELL, WELL, Server::Silent, WELL]);
    assert_eq!(values(&rig), ["first"; 2]);
}

#[test]
fn what_is_given_up_is_neither_awaited_nor_goes_on() {
    let mut rig = gather(ranked(core()), Level::Quorum, keys(2));
    let sent: Vec<_> = rig.sent.iter().map(|s| (s.node, s.attempt)).collect();
    assert!(sent.iter().all(|(n, a)| rig.machine.awaits(*n, *a)));
    assert_eq!(rig.machine.cancel(), sent);
    assert!(!sent.iter().any(|(n, a)| rig.machine.awaits(*n, *a)));
    rig.respond(1, 1, Err(unanswered()));
    assert!(rig.machine.is_finished() && rig.done.is_none());
    assert_eq!(rig.sent.len(), 2);
}

#[test]
fn a_question_is_given_up_with_the_last_of_its_keys() {
    let mut rig = gather(ranked(core_of(wide_view())), Level::One, keys(10));
    let [first, second] = [0, 1].map(|at| (rig.sent[at].node, rig.sent[at].attempt));
    for (place, _) in rig.machine.batch.questions[0].keys.clone() {
        assert!(rig.machine.awaits(first.0, first.1) && rig.cancelled.is_empty());
        let effects = rig.machine.cancel_part(place);
        rig.take(effects);
    }
    assert_eq!(rig.cancelled, [first]);
    assert!(!rig.machine.awaits(first.0, first.1) && rig.machine.awaits(second.0, second.1));
}

fn servers() -> impl Strategy<Value = Vec<Server>> {
    // No value is damaged: of records that agree, a lone get checks more than the one it shows.
    let has = prop::collection::vec(prop_oneof![3 => Just(1), 2 => 0..7u8], 4);
    let kinds = vec![RefusalKind::NotOwner, RefusalKind::Stopping];
    let failures = vec![unanswered(), not_sent(), too_busy()];
    let server = prop_oneof![
        8 => has.prop_map(Server::Has),
        1 => prop::sample::select(kinds).prop_map(Server::Refuses),
        1 => prop::sample::select(failures).prop_map(Server::Fails),
        1 => Just(Server::Silent),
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
            let start = core.begin(NOW, Side::Read, call).expect("a sound call");
            let mut alone = Rig::new(core, ReadOperation::new(start, false).expect("a get"));
            serve(&mut alone, &servers);
            prop_assert_eq!(result.ok(), alone.done.expect("it is over").ok());
            sent.extend(alone.sent);
        }
        prop_assert_eq!(repairs(&together.sent), repairs(&sent));
    }

    #[test]
    fn a_key_that_is_given_up_is_asked_for_no_more_and_the_others_notice_nothing(
        servers in servers(),
        level in prop::sample::select(vec![Level::One, Level::Quorum, Level::All]),
        (place, answered) in (0..4usize, 0..3usize),
    ) {
        let begin = || gather(ranked(core()), level, keys(4));
        let (mut whole, mut rig) = (begin(), begin());
        serve(&mut whole, &servers);
        let first = rig.sent.iter().take(answered).cloned().collect::<Vec<_>>();
        for send in &first {
            if let Some(response) = servers[send.node.0 as usize - 1].respond(send) {
                rig.respond_to(send.node.0, send.attempt, 1, response);
            }
        }
        let (is_open, sent) = (rig.machine.batch.parts.is_open(place), rig.sent.len());
        let effects = rig.machine.cancel_part(place);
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
