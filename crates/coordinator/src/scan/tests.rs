//! Tests of one page of a bucket with a single partition and replicas 1, 2 and 3; see
//! [`testing`](crate::testing).

use super::*;
use crate::Coordinator;
use crate::attempts::READ_OVERDUE_MS;
use crate::testing::*;
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::message::RefusalKind;
use annulet_protocol::record::{Origin, Record, Version};
use annulet_protocol::scan::{PageEntry, PageKey};
use annulet_protocol::session::{Seen, Token};
use annulet_protocol::timestamp::Stamp;
use std::cmp::Reverse;
use std::sync::Arc;

const LIMITS: PageLimits = PageLimits {
    entries: 10,
    bytes: 1_000,
    value_bytes: 100,
};

fn scan(level: Level, after: Bytes, limits: PageLimits) -> Rig<ScanOperation> {
    scan_of(core(), level, after, limits)
}

fn scan_of(mut core: Core, level: Level, after: Bytes, limits: PageLimits) -> Rig<ScanOperation> {
    let ctx = core.begin_scan(NOW, "b", Some(level), TIMEOUT_MS);
    let machine = ScanOperation::new(
        ctx.expect("a valid call"),
        after,
        &Selection::default(),
        limits,
    );
    Rig::new(core, machine.expect("a valid scan"))
}

fn all() -> Rig<ScanOperation> {
    scan(Level::Quorum, Bytes::new(), LIMITS)
}

fn key(name: &str) -> Bytes {
    let hash = view(1).hash(BUCKET, name.as_bytes());
    storage_key(hash, BUCKET, name.as_bytes())
}

fn entry(name: &str, stamp_ms: u64, with_value: bool) -> PageEntry {
    let op = OpId {
        client: Incarnation([8; 16]),
        sequence: stamp_ms,
        first_sent_ms: 0,
    };
    let stamp = Stamp::at(WALL_MS + stamp_ms);
    let value = Some(Bytes::from(format!("value {stamp_ms}")));
    let origin = Origin { stamp, op };
    let record = Record::seal(BUCKET, name.as_bytes(), origin, value, None);
    PageEntry {
        key: Bytes::copy_from_slice(name.as_bytes()),
        head: record.head,
        value: with_value.then_some(record.value),
    }
}

/// A page of these entries, which ends after the key of the last one if `cut`.
fn page(mut entries: Vec<PageEntry>, cut: bool) -> Answer {
    let at = |entry: &PageEntry| key(std::str::from_utf8(&entry.key).expect("text"));
    entries.sort_by_key(at);
    let reached = entries.last().map(at).filter(|_| cut);
    let read = |PageEntry { key, head, value }| match value {
        Some(value) => (key, Answer::Found(Record { head, value })),
        None => (key, Answer::FoundHead(head)),
    };
    Answer::Page(page_of(entries.into_iter().map(read).collect(), reached))
}

/// The scan's result: its entries, the keys that need their own read, and its cursor.
fn done(rig: &Rig<ScanOperation>) -> ScanDone {
    rig.done.clone().expect("a result").expect("a success")
}

/// The sorted keys that have a state, or else those that need their own read.
fn names_with(entries: &[Scanned], has_state: bool) -> Vec<String> {
    let name = |entry: &Scanned| String::from_utf8_lossy(&entry.key).into_owned();
    let chosen = entries
        .iter()
        .filter(|one| one.state.is_some() == has_state);
    let mut names: Vec<_> = chosen.map(name).collect();
    names.sort();
    names
}

fn names(entries: &[Scanned]) -> Vec<String> {
    names_with(entries, true)
}

fn unsettled(done: &ScanDone) -> Vec<String> {
    names_with(&done.entries, false)
}

#[test]
fn one_replica_sends_values_and_the_others_headers() {
    let mut rig = all();
    let asked: Vec<_> = rig.sent.iter().map(|send| &send.operation).collect();
    let values: Vec<_> = asked
        .iter()
        .map(|operation| match operation {
            Operation::Scan(scan) => scan.value_bytes_max,
            other => panic!("expected a scan, got {other:?}"),
        })
        .collect();
    assert_eq!(values, [100, 0]);
    let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
    rig.answer(
        nodes[0],
        page(vec![entry("a", 1, true), entry("b", 2, true)], false),
    );
    assert_eq!(rig.done, None);
    rig.answer(
        nodes[1],
        page(vec![entry("a", 1, false), entry("b", 2, false)], false),
    );
    let done = done(&rig);
    assert_eq!(names(&done.entries), ["a", "b"]);
    let has_value = |one: &Scanned| matches!(one.state, Some(Agreed::Record(_, Some(_))));
    assert!(done.entries.iter().all(has_value));
    assert_eq!((unsettled(&done).len(), done.cursor), (0, None));
    assert!(rig.machine.is_finished());
}

#[test]
fn a_page_in_the_form_of_an_older_node_is_not_taken_for_an_empty_one() {
    let (key, absent) = (Bytes::from("k"), None);
    let pages = [
        (vec![entry("k", 1, true)], Vec::new()),
        (Vec::new(), vec![PageKey { key, absent }]),
    ];
    for (entries, keys) in pages {
        let mut rig = scan(Level::All, Bytes::new(), LIMITS);
        for node in Vec::from_iter(rig.sent.iter().map(|send| send.node.0)) {
            let (entries, keys) = (entries.clone(), keys.clone());
            rig.answer(
                node,
                Answer::Page(Page {
                    entries,
                    keys,
                    ..Page::default()
                }),
            );
        }
        assert!(matches!(rig.done, Some(Err(_))), "{:?}", rig.done);
    }
}

#[test]
fn keys_on_which_replicas_differ_need_their_own_read() {
    let mut rig = all();
    let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
    let mut corrupt = entry("damaged", 1, true);
    corrupt.value = Some(Bytes::from_static(b"other"));
    let first = vec![
        entry("same", 1, true),
        entry("older", 1, true),
        corrupt.clone(),
    ];
    corrupt.value = None;
    let second = vec![
        entry("same", 1, false),
        entry("older", 2, false),
        corrupt,
        entry("only", 1, false),
    ];
    rig.answer(nodes[0], page(first, false));
    rig.answer(nodes[1], page(second, false));
    let done = done(&rig);
    assert_eq!(names(&done.entries), ["same"]);
    assert_eq!(unsettled(&done), ["damaged", "older", "only"]);
}

#[test]
fn a_page_ends_where_the_first_answer_was_cut_off() {
    let mut names_in_order = ["a", "b", "c", "d"];
    names_in_order.sort_by_key(|name| key(name));
    let entries = |count: usize, with_value| {
        let names = names_in_order[..count].iter();
        names
            .map(|name| entry(name, 1, with_value))
            .collect::<Vec<_>>()
    };
    let mut rig = all();
    let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
    rig.answer(nodes[0], page(entries(2, true), true));
    rig.answer(nodes[1], page(entries(4, false), false));
    let done = done(&rig);
    assert_eq!(done.entries.len(), 2);
    assert_eq!(
        unsettled(&done),
        [] as [&str; 0],
        "keys after the cut belong to the next page"
    );
    assert_eq!(done.cursor, Some(key(names_in_order[1])));
    assert!(!done.is_whole);
    let next = scan(Level::Quorum, key(names_in_order[1]), LIMITS);
    let Operation::Scan(asked) = &next.sent[0].operation else {
        panic!("expected a scan");
    };
    assert_eq!(asked.after, key(names_in_order[1]));
}

#[test]
fn page_ending_in_another_bucket_returns_a_cursor_of_this_bucket() {
    for other in [BUCKET - 1, BUCKET + 1] {
        let mut rig = all();
        let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
        let hash = view(1).hash(BUCKET, b"a");
        for node in nodes {
            let page = Page {
                reached: Some(storage_key(hash, other, b"other")),
                ..Page::default()
            };
            rig.answer(node, Answer::Page(page));
        }
        let cursor = done(&rig).cursor.expect("a cursor");
        assert_eq!(
            key("a") <= cursor,
            other > BUCKET,
            "the cursor must cover only scanned keys"
        );
        scan(Level::Quorum, cursor, LIMITS);
    }
}

#[test]
fn a_cursor_of_another_bucket_is_refused() {
    let ctx = core().begin_scan(NOW, "b", None, TIMEOUT_MS);
    let ctx = ctx.expect("a valid call");
    let cursor = storage_key(KeyHash(7), BUCKET + 1, b"a");
    let error = ScanOperation::new(ctx, cursor, &Selection::default(), LIMITS)
        .expect_err("the scan would skip keys");
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
}

#[test]
fn failed_or_slow_replica_is_replaced_by_another() {
    let mut rig = all();
    let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
    rig.answer(nodes[0], refusal(RefusalKind::Corrupt));
    let third = rig.sent[2].node.0;
    let Operation::Scan(asked) = &rig.sent[2].operation else {
        panic!("expected a scan");
    };
    assert_eq!(
        asked.value_bytes_max, 100,
        "the substitute must be asked for values"
    );
    rig.answer(third, page(vec![entry("a", 1, true)], false));
    rig.answer(nodes[1], page(vec![entry("a", 1, false)], false));
    assert_eq!(names(&done(&rig).entries), ["a"]);

    let mut rig = all();
    rig.pass(READ_OVERDUE_MS);
    assert_eq!(rig.sent.len(), 3);
    rig.pass(TIMEOUT_MS);
    let error = rig.done.clone().expect("a result").expect_err("a failure");
    assert_eq!(error.kind(), ErrorKind::Timeout);
}

#[test]
fn stall_timeout_adapts_to_high_latency_replicas() {
    let mut core = core();
    crate::testing::record_latency(&mut core, 150_000);
    let mut rig = scan_of(core, Level::Quorum, Bytes::new(), LIMITS);
    rig.pass(3 * READ_OVERDUE_MS);
    assert_eq!(rig.sent.len(), 2);
}

#[test]
fn replicas_sending_a_large_page_get_extra_time() {
    let mut rig = all();
    for send in rig.sent.clone() {
        let from = (send.node, send.attempt);
        rig.machine.handle_arrival(rig.now, from, 1_000_000);
    }
    rig.pass(3 * READ_OVERDUE_MS);
    assert_eq!(rig.sent.len(), 2);
}

#[test]
fn malformed_page_does_not_count_as_an_answer() {
    let whole = || vec![entry("a", 1, true), entry("b", 1, true)];
    let reversed = || {
        let mut entries = whole();
        entries.sort_by_key(|one| Reverse(key(str::from_utf8(&one.key).expect("text"))));
        let read = |one: PageEntry| (one.key, Answer::FoundHead(one.head));
        Answer::Page(page_of(entries.into_iter().map(read).collect(), None))
    };
    let backwards = Answer::Page(Page {
        reached: Some(Bytes::new()),
        ..Page::default()
    });
    for answer in [reversed(), backwards, WRITTEN] {
        let mut rig = all();
        let first = rig.sent[0].node.0;
        rig.answer(first, answer);
        assert_eq!(rig.sent.len(), 3, "another replica must be asked");
    }
}

#[test]
fn a_new_view_asks_again_from_the_same_cursor() {
    let mut rig = all();
    let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
    rig.answer(nodes[0], page(vec![entry("a", 1, true)], false));
    rig.respond(nodes[1], 2, Ok(refusal(RefusalKind::StaleEpoch)));
    assert_eq!(rig.wanted, Some(2));
    rig.view(&view(2));
    let again: Vec<_> = rig.sent[2..]
        .iter()
        .filter(|s| s.epoch == 2)
        .map(|s| s.node.0)
        .collect();
    assert_eq!(again.len(), 2);
    for node in again {
        assert_eq!(rig.done, None, "an answer of the old epoch was counted");
        rig.respond(node, 2, Ok(page(Vec::new(), false)));
    }
    assert_eq!(done(&rig).entries, []);
}

#[test]
fn scan_walks_the_token_ranges_to_the_end_of_the_ring() {
    let mut core = core_of(wide_view());
    let mut after = Bytes::new();
    for token_range in 0..2 {
        let ctx = core
            .begin_scan(NOW, "b", None, TIMEOUT_MS)
            .expect("a valid call");
        let machine =
            ScanOperation::new(ctx, after, &Selection::default(), LIMITS).expect("a valid scan");
        let mut rig = Rig::new(core, machine);
        let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
        for node in nodes {
            rig.answer(node, page(Vec::new(), false));
        }
        let done = done(&rig);
        assert!(done.is_whole);
        assert_eq!(done.cursor.is_some(), token_range == 0);
        after = done.cursor.unwrap_or_default();
        core = rig.core;
    }
}

#[test]
fn new_view_with_the_same_replicas_does_not_restart_a_scan() {
    let mut rig = all();
    let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
    rig.answer(nodes[0], page(Vec::new(), false));
    rig.view(&grown_view());
    assert_eq!(rig.sent.len(), 2);
    rig.answer(nodes[1], page(Vec::new(), false));
    assert!(done(&rig).is_whole);
}

#[test]
fn joint_scan_prefers_replicas_in_both_sets() {
    let rig = scan_of(joint_core(Mode::Lww), Level::Quorum, Bytes::new(), LIMITS);
    let sent = [1, 2].map(|node| (node, "scan"));
    assert_eq!(
        rig.sent_since(0),
        sent,
        "otherwise each key needs its own read"
    );
}

#[test]
fn a_strong_bucket_is_scanned_at_a_quorum_and_a_refused_key_needs_its_own_read() {
    for (mode, level, asked) in [
        (Mode::Siblings, Level::Quorum, 2),
        (Mode::Siblings, Level::One, 1),
        // At any level: a single replica cannot show which value was committed.
        (Mode::Strong, Level::One, 2),
    ] {
        let mut view = View::clone(&view(1));
        view.buckets[0].mode = mode;
        let mut rig = scan_of(core_of(Arc::new(view)), level, Bytes::new(), LIMITS);
        let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
        assert_eq!(nodes.len(), asked, "{mode} at {level}");
        for node in nodes {
            let reads = vec![("k".into(), refusal(RefusalKind::Other))];
            rig.answer(node, Answer::Page(page_of(reads, None)));
        }
        assert_eq!(unsettled(&done(&rig)), ["k"], "{mode} at {level}");
    }
}

/// The timestamp of the version that the session has seen.
const SEEN: Stamp = Stamp(5);

/// A scan at level `one` in a session that has seen this key of this bucket in another process.
fn scan_in_session(name: &str, bucket: u32) -> Rig<ScanOperation> {
    let seen = Seen {
        id: view(1).key_id(BUCKET, name.as_bytes()),
        group: None,
        key: None,
        bucket: Some(bucket),
        known: Known::Version(Version {
            stamp: SEEN,
            ..Version::default()
        }),
    };
    let session = Session::from_token(Token {
        entries: vec![seen],
        ..Token::default()
    });
    let mut core = core();
    let ctx = core.begin_scan(NOW, "b", Some(Level::One), TIMEOUT_MS);
    let machine = ScanOperation::new(
        ctx.expect("a valid call"),
        Bytes::new(),
        &Selection::default(),
        LIMITS,
    );
    let machine = machine.and_then(|machine| machine.in_session(&session));
    Rig::new(core, machine.expect("a valid scan"))
}

#[test]
fn session_scan_widens_until_a_replica_has_the_seen_version() {
    let other = || page(vec![entry("other", 1, true)], false);
    for found in [true, false] {
        let mut rig = scan_in_session("mine", BUCKET);
        let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
        assert_eq!(nodes.len(), 2, "a session scan must ask a majority");
        for node in nodes {
            rig.answer(node, other());
        }
        assert_eq!(rig.done, None);
        assert_eq!(rig.core.counts.widened, 1);
        let third = rig.sent[2].node.0;
        if found {
            let both = vec![entry("mine", 1, true), entry("other", 1, true)];
            rig.answer(third, page(both, false));
            let done = done(&rig);
            assert_eq!(names(&done.entries), ["other"]);
            assert_eq!(
                unsettled(&done),
                ["mine"],
                "the other replicas lack the key"
            );
        } else {
            rig.answer(third, other());
            let error = rig
                .done
                .expect("a result")
                .expect_err("no replica has the key");
            assert_eq!(error.kind(), ErrorKind::Unavailable);
        }
    }
}

#[test]
fn a_session_does_not_look_for_a_key_that_may_have_been_purged() {
    let mut rig = scan_in_session("mine", BUCKET);
    let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
    let purged = Page {
        floor: SEEN,
        ..Page::default()
    };
    for node in nodes {
        rig.answer(node, Answer::Page(purged.clone()));
    }
    assert_eq!(done(&rig).entries, []);
}

#[test]
fn session_scan_ignores_seen_keys_outside_the_page() {
    let mut names = ["a", "b"];
    names.sort_by_key(|name| key(name));
    let [first, second] = names;
    // The key is in another bucket, or past the end of the page.
    for (bucket, cut) in [(BUCKET + 1, false), (BUCKET, true)] {
        let mut rig = scan_in_session(second, bucket);
        let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
        for node in nodes {
            rig.answer(node, page(vec![entry(first, 1, true)], cut));
        }
        assert_eq!(done(&rig).is_whole, !cut);
        assert_eq!(rig.core.counts.widened, 0);
    }
}
