//! Tests of what a session records, evicts and exports.

use super::*;
use crate::testing::{BUCKET, NOW, WALL_MS, core, view};
use annulet_protocol::ids::{Incarnation, NodeId, OpId};
use annulet_protocol::siblings::{Actor, Siblings, Write};

const CLUSTER: ClusterId = ClusterId([7; 16]);

fn version(number: u64) -> Known {
    Known::Version(Version {
        stamp: Stamp(number),
        ..Version::default()
    })
}

fn key(number: u64) -> Bytes {
    number.to_string().into()
}

fn unsettled(number: u64) -> Unsettled {
    Unsettled {
        hash: KeyHash(number),
        bucket: BUCKET,
        key: key(number),
        known: version(1),
    }
}

#[test]
fn a_majority_has_what_every_later_read_of_one_must_show() {
    let settled = |by, mode, level| is_settled(by, mode, level, 3);
    for level in [Level::One, Level::LocalQuorum, Level::Quorum] {
        assert!(
            !settled(By::StaleRead, Mode::Strong, level),
            "one owner has it"
        );
        assert!(
            settled(By::Read, Mode::Strong, level),
            "{level} is not heeded"
        );
        assert!(
            settled(By::Write, Mode::Strong, level),
            "{level} is not heeded"
        );
    }
    for mode in [Mode::Lww, Mode::Siblings] {
        assert!(settled(By::Read, mode, Level::Quorum));
        assert!(!settled(By::Read, mode, Level::All));
        assert!(settled(By::Write, mode, Level::All));
        assert!(!settled(By::Write, mode, Level::One));
        assert!(!settled(By::Write, mode, Level::Available));
        let (few, many) = (1, 2);
        let write = |write| Level::Explicit { read: 1, write };
        assert!(!settled(By::Write, mode, write(few)));
        assert!(settled(By::Write, mode, write(many)));
        assert!(!settled(By::Read, mode, write(many)));
    }
}

#[test]
fn a_key_is_settled_as_its_bucket_takes_it() {
    let mut view = View::clone(&view(1));
    let how = |view: &View| {
        let (name, level) = settling(view, BUCKET)?;
        Some((name.to_owned(), level))
    };
    assert_eq!(how(&view), Some(("b".into(), Some(Level::Quorum))));
    view.buckets[0].mode = Mode::Strong;
    assert_eq!(how(&view), Some(("b".into(), None)));
    view.buckets.clear();
    assert_eq!(how(&view), None);
}

#[test]
fn what_was_settled_may_be_forgotten_unless_more_was_seen_since() {
    let mut session = Session::default();
    session.observe(KeyHash(1), version(1), false);
    session.settle(&unsettled(1));
    assert!(session.entries[&KeyHash(1)].settled);
    session.observe(KeyHash(2), version(2), false);
    session.settle(&unsettled(2));
    assert!(!session.entries[&KeyHash(2)].settled);
    session.remove(KeyHash(2));
    assert_eq!(session.entries.len(), session.order.len());
    assert!(
        session.may_ask_few(KeyHash(2)),
        "it is not to be read again"
    );
}

#[test]
fn what_was_seen_never_sinks() {
    let mut session = Session::default();
    let key = KeyHash(1);
    session.observe(key, version(5), true);
    session.observe(key, version(3), false);
    assert_eq!(session.floor(key), Some(&version(5)));
    assert!(session.entries[&key].settled, "what came is no news");
    session.observe(key, version(6), false);
    assert_eq!(session.floor(key), Some(&version(6)));
    assert!(!session.entries[&key].settled);
    assert_eq!(session.floor(KeyHash(2)), None);
}

#[test]
fn a_key_that_is_written_again_and_again_takes_no_more_room() {
    let mut session = Session::default();
    let (hash, key) = (KeyHash(1), key(1));
    let client = Incarnation([2; 16]);
    let actor = Actor {
        node: NodeId(1),
        incarnation: Incarnation([1; 16]),
        tenure: 1,
    };
    let mut record = Siblings::default();
    for number in 1..=4 * PAST_SEEN_MAX as u64 {
        let op = OpId {
            client,
            sequence: number,
            first_sent_ms: number,
        };
        let write = Write::seal(BUCKET, &key, op, Bytes::from_static(b"v"), None);
        let (seen, stamp) = (record.context(), Stamp::at(number));
        let put = record.put(&seen, (write, false), (actor, stamp), 100);
        put.expect("it replaces the last one");
        record.forget_past(number);
        session.observe(hash, Known::Siblings(record.bare()), true);
    }
    let Some(Known::Siblings(seen)) = session.floor(hash) else {
        panic!("it has seen concurrent values");
    };
    assert!(seen.agrees(&record));
    assert!(seen.past().len() <= PAST_SEEN_MAX, "{}", seen.past().len());
}

#[test]
fn a_majority_that_has_less_than_was_seen_settles_nothing() {
    let mut session = Session::default();
    let key = KeyHash(1);
    let settled = |session: &Session| session.entries[&key].settled;
    session.observe(key, version(5), false);
    session.observe(key, version(3), true);
    assert_eq!(session.floor(key), Some(&version(5)));
    assert!(!settled(&session), "one owner alone may have it");
    session.observe(key, version(5), true);
    assert!(settled(&session));
    session.observe(key, version(6), false);
    session.observe(key, Known::Siblings(Siblings::default()), true);
    assert!(settled(&session), "the bucket was made anew");
}

#[test]
fn a_write_comes_after_what_its_session_has_seen_in_another_process() {
    let ahead = |ms| {
        Known::Version(Version {
            stamp: Stamp::at(WALL_MS + ms),
            ..Version::default()
        })
    };
    let mut session = Session::default();
    session.observe(KeyHash(1), ahead(600), true);
    session.observe(KeyHash(2), ahead(300), true);
    let mut core = core();
    session.tell(&mut core.clock, NOW);
    assert_eq!(core.judged_ms(NOW), WALL_MS + 300);
    let start = crate::testing::begin(&mut core, annulet_ring::quorum::Side::Write, Level::One);
    let of = |hash| start.of_key(0, start.key.clone(), KeyHash(hash));
    let stamp = core.mint_after(&of(1), session.floor(KeyHash(1)), NOW);
    assert!(stamp > Stamp::at(WALL_MS + 600), "{stamp:?}");
    let other = core.mint_after(&of(3), session.floor(KeyHash(3)), NOW);
    assert!(other < Stamp::at(WALL_MS + 301), "{other:?}");
}

#[test]
fn what_had_expired_for_a_session_has_expired_where_it_goes_on() {
    let mut session = Session::default();
    session.reach(WALL_MS + 400);
    session.reach(WALL_MS + 300);
    let token = session.token(CLUSTER).expect("it is short");
    let token = Token::decode(&token).expect("just encoded");
    let mut core = core();
    Session::from_token(token).tell(&mut core.clock, NOW);
    assert_eq!(core.judged_ms(NOW), WALL_MS + 400);
}

#[test]
fn only_what_a_majority_has_is_forgotten_and_then_the_rest_is_read_at_quorum() {
    let mut session = Session::default();
    for number in 0..=SESSION_KEYS_MAX as u64 {
        session.observe(KeyHash(number), version(1), number == 7);
    }
    let level = |session: &Session, key, level| session.level(KeyHash(key), level, 3);
    assert_eq!(level(&session, 7, Level::One), Level::One);
    assert_eq!(session.crowded(), None);
    assert_eq!(session.floor(KeyHash(7)), None, "the oldest that may be");
    assert_eq!(level(&session, 7, Level::One), Level::Quorum);
    assert_eq!(level(&session, 7, Level::All), Level::All);
    assert_eq!(level(&session, 8, Level::One), Level::One);
    session.observe(KeyHash(9_999), version(1), false);
    assert_eq!(
        session.crowded(),
        None,
        "this process has used none of them"
    );
    for number in 5..9 {
        session.place(KeyHash(number), BUCKET, &key(number));
    }
    assert_eq!(session.crowded(), Some(unsettled(5)));
    session.observe(KeyHash(5), version(1), true);
    assert_eq!(session.crowded(), None);
    assert_eq!(session.entries.len(), SESSION_KEYS_MAX);
}

#[test]
fn what_was_read_before_something_that_was_forgotten_is_known() {
    let mut session = Session::default();
    session.observe(KeyHash(0), version(1), true);
    let early = session.uses();
    session.observe(KeyHash(1), version(1), true);
    let late = session.uses();
    for number in 2..=SESSION_KEYS_MAX as u64 + 1 {
        session.observe(KeyHash(number), version(1), false);
    }
    assert!(!session.has_forgotten_since(0));
    assert_eq!(session.crowded(), None);
    assert_eq!(session.floor(KeyHash(1)), None);
    assert!(session.has_forgotten_since(early));
    assert!(!session.has_forgotten_since(late));
}

#[test]
fn where_nothing_can_be_forgotten_there_is_no_room_for_another_key() {
    let mut session = Session::default();
    for number in 0..KEYS_MAX as u64 {
        assert_eq!(session.full(KeyHash(number)), None);
        session.observe(KeyHash(number), version(1), false);
        session.place(KeyHash(number), BUCKET, &key(number));
    }
    let another = KeyHash(KEYS_MAX as u64);
    assert_eq!(session.full(KeyHash(5)), None, "it is known");
    // Who comes at the same time settles another one.
    assert_eq!(session.full(another), Some(unsettled(0)));
    assert_eq!(session.full(another), Some(unsettled(1)));
    session.settle(&unsettled(0));
    assert_eq!(session.full(another), None);
    assert_eq!(session.entries.len(), KEYS_MAX - 1);
    assert_eq!(session.floor(KeyHash(0)), None);
    assert_eq!(session.floor(KeyHash(1)), Some(&version(1)));
}

/// A session with so many keys that it cannot forget.
fn crowded(keys: usize) -> Session {
    let mut session = Session::default();
    for number in 0..keys as u64 {
        session.observe(KeyHash(number), version(1), false);
        session.place(KeyHash(number), BUCKET, &key(number));
    }
    session
}

#[test]
fn one_caller_settles_what_is_too_much_until_there_is_room() {
    let mut session = crowded(SESSION_KEYS_MAX);
    assert!(!session.begins_to_settle(5), "there is room for all");
    let mut session = crowded(KEYS_MAX);
    assert!(session.begins_to_settle(5));
    let mut settled = Vec::new();
    loop {
        assert!(!session.begins_to_settle(5), "somebody is at it");
        let next = session.next_to_settle();
        if next.is_empty() {
            break;
        }
        assert!(next.len() <= SETTLE_BATCH);
        next.iter().for_each(|unsettled| session.settle(unsettled));
        settled.extend(next);
    }
    let oldest = (0..SESSION_KEYS_MAX as u64).map(unsettled);
    assert!(settled.into_iter().eq(oldest), "each once");
    assert_eq!(session.entries.len(), SESSION_KEYS_MAX);
    assert!(!session.begins_to_settle(5), "there is room again");
    session.observe(KeyHash(0), version(1), false);
    assert!(session.begins_to_settle(5));
}

#[test]
fn where_no_majority_answers_keys_are_settled_now_and_then() {
    let mut session = crowded(KEYS_MAX);
    assert!(session.begins_to_settle(5));
    let first = session.next_to_settle();
    session.settling_failed(7);
    assert!(!session.begins_to_settle(6 + SETTLE_AGAIN_MS));
    assert!(session.begins_to_settle(7 + SETTLE_AGAIN_MS));
    assert_ne!(session.next_to_settle(), first, "others may answer");
    assert_eq!(session.entries.len(), KEYS_MAX);
}

#[test]
fn what_a_scan_shows_is_remembered_while_there_is_room() {
    let shown = |stamp| match version(stamp) {
        Known::Version(version) => Some(version),
        Known::Register(_) | Known::Siblings(_) => None,
    };
    let mut session = Session::default();
    session.observe(KeyHash(0), version(2), false);
    session.pass(KeyHash(0), shown(3));
    assert_eq!(session.floor(KeyHash(0)), Some(&version(3)));
    for number in 1..SESSION_KEYS_MAX as u64 {
        session.pass(KeyHash(number), shown(1));
    }
    let another = KeyHash(SESSION_KEYS_MAX as u64);
    assert!(session.may_ask_few(another));
    session.pass(another, shown(1));
    assert_eq!(session.floor(another), None);
    assert!(!session.may_ask_few(another), "a majority has what it was");
    session.pass(KeyHash(0), shown(4));
    assert_eq!(session.floor(KeyHash(0)), Some(&version(4)));
    assert_eq!(session.entries.len(), SESSION_KEYS_MAX);

    let mut session = Session::default();
    session.pass(KeyHash(1), None);
    assert!(
        !session.may_ask_few(KeyHash(1)),
        "one owner may have a value"
    );
}

#[test]
fn what_was_seen_of_a_bucket_is_found_by_position_also_in_another_process() {
    let mut session = Session::default();
    for (number, bucket) in [(1, 7), (2, 7), (3, 8), (4, 7), (5, 7)] {
        session.observe(KeyHash(number), version(number), true);
        session.place(KeyHash(number), bucket, &key(number));
    }
    session.observe(KeyHash(3), Known::Siblings(Siblings::default()), true);
    session.place(KeyHash(3), 7, &key(3));
    let arc = (KeyHash(2), KeyHash(4));
    let seen: Vec<_> = session.seen(7, arc).collect();
    let (two, four) = (key(2), key(4));
    let expected = [
        (KeyHash(2), Some(&two), &version(2)),
        (KeyHash(4), Some(&four), &version(4)),
    ];
    assert_eq!(seen, expected);
    let token = session.token(CLUSTER).expect("it is short");
    let again = Session::from_token(Token::decode(&token).expect("just encoded"));
    let seen: Vec<_> = again.seen(7, arc).collect();
    assert_eq!(seen, expected.map(|(hash, _, known)| (hash, None, known)));
}

#[test]
fn a_token_is_short_and_says_what_matters() {
    let mut session = Session::default();
    for number in 0..3_000 {
        session.observe(KeyHash(number), version(number), true);
    }
    let bytes = session.token(CLUSTER).expect("all may be forgotten");
    assert!(bytes.len() <= TOKEN_BYTES_MAX);
    let token = Token::decode(&bytes).expect("just encoded");
    assert!(
        token.overflowed && token.entries.len() > 300,
        "{}",
        token.entries.len()
    );
    let again = Session::from_token(token);
    assert_eq!(again.floor(KeyHash(2_999)), Some(&version(2_999)));
    assert_eq!(again.floor(KeyHash(0)), None);
    assert_eq!(again.level(KeyHash(0), Level::One, 3), Level::Quorum);

    let mut session = Session::default();
    for number in 0..3_000 {
        session.observe(KeyHash(number), version(number), false);
    }
    assert_eq!(session.token(CLUSTER), Err(Vec::new()));
    session.place(KeyHash(1), BUCKET, &key(1));
    assert_eq!(session.token(CLUSTER), Err(vec![unsettled(1)]));
}

#[test]
fn what_does_not_fit_into_a_token_is_settled_some_at_a_time() {
    let mut session = crowded(3_000);
    let first = session.token(CLUSTER).unwrap_err();
    assert!(first.len() > 1, "{}", first.len());
    let next = session.token(CLUSTER).unwrap_err();
    assert!(
        next.iter().all(|unsettled| !first.contains(unsettled)),
        "the owners of the first ones may be away"
    );
}

#[test]
fn a_full_token_is_handed_on_by_who_has_seen_another_key() {
    let mut session = Session::default();
    let long = |number| KeyHash(u64::MAX - number);
    let mut keys = 0;
    while session.token(CLUSTER).is_ok() {
        session.observe(long(keys), version(1), false);
        keys += 1;
    }
    // Low numbers are written in fewer bytes: so it comes to the longest token within a few.
    let mut short = 0;
    let token = loop {
        match session.token(CLUSTER) {
            Ok(token) => break token,
            Err(_) => {
                session.remove(long(short));
                session.observe(KeyHash(short), version(1), false);
                short += 1;
            }
        }
    };
    let token = Token::decode(&token).expect("just encoded");
    let mut next = Session::from_token(token);
    next.observe(KeyHash(7_000), version(1), true);
    let again = next.token(CLUSTER).expect("the new key may be forgotten");
    let again = Token::decode(&again).expect("just encoded");
    assert!(again.overflowed);
    assert_eq!(again.entries.len() as u64, keys);
}
