//! Tests of what a session records, evicts and exports.

use super::*;
use crate::testing::{BUCKET, NOW, WALL_MS, core, view};
use annulet_protocol::ids::{Incarnation, NodeId, OpId};
use annulet_protocol::record::Version;
use annulet_protocol::siblings::{Actor, Siblings, Write};

const CLUSTER: ClusterId = ClusterId([7; 16]);

fn hasher(bucket: u32) -> KeyHasher {
    crate::testing::view(1).hasher(bucket)
}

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
        key_id: KeyId(number),
        bucket: BUCKET,
        key: key(number),
        known: version(1),
    }
}

#[test]
fn key_is_settled_only_when_a_majority_is_known_to_have_it() {
    let settled = |by, mode, level| is_settled(by, mode, level, 3);
    for level in [Level::One, Level::LocalQuorum, Level::Quorum] {
        assert!(
            !settled(By::StaleRead, Mode::Strong, level),
            "a stale read shows only that one replica has the value"
        );
        assert!(
            settled(By::Read, Mode::Strong, level),
            "{level} must be ignored in strong mode"
        );
        assert!(
            settled(By::Write, Mode::Strong, level),
            "{level} must be ignored in strong mode"
        );
    }
    for mode in [Mode::Lww, Mode::Siblings] {
        assert!(settled(By::Read, mode, Level::Quorum));
        assert!(!settled(By::Read, mode, Level::All));
        assert!(settled(By::Write, mode, Level::All));
        assert!(!settled(By::Write, mode, Level::One));
        assert!(!settled(By::Write, mode, Level::Available));
        let few = 1;
        let many = 2;
        let write = |write| Level::Explicit { read: 1, write };
        assert!(!settled(By::Write, mode, write(few)));
        assert!(settled(By::Write, mode, write(many)));
        assert!(!settled(By::Read, mode, write(many)));
    }
}

#[test]
fn settling_level_depends_on_the_bucket_mode() {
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
fn settling_has_no_effect_if_a_newer_version_was_seen() {
    let mut session = Session::default();
    session.observe(KeyId(1), version(1), false);
    session.settle(&unsettled(1));
    assert!(session.entries[&KeyId(1)].settled);
    session.observe(KeyId(2), version(2), false);
    session.settle(&unsettled(2));
    assert!(!session.entries[&KeyId(2)].settled);
    session.remove(KeyId(2));
    assert_eq!(session.entries.len(), session.order.len());
    assert!(
        session.may_ask_few(KeyId(2)),
        "a removed key must not force a quorum read"
    );
}

#[test]
fn session_floor_never_decreases() {
    let mut session = Session::default();
    let key = KeyId(1);
    session.observe(key, version(5), true);
    session.observe(key, version(3), false);
    assert_eq!(session.floor(key), Some(&version(5)));
    assert!(
        session.entries[&key].settled,
        "an older version must not unsettle the key"
    );
    session.observe(key, version(6), false);
    assert_eq!(session.floor(key), Some(&version(6)));
    assert!(!session.entries[&key].settled);
    assert_eq!(session.floor(KeyId(2)), None);
}

#[test]
fn entry_of_a_repeatedly_written_key_stays_bounded() {
    let mut session = Session::default();
    let key_id = KeyId(1);
    let key = key(1);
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
        let seen = record.context();
        let stamp = Stamp::at(number);
        let put = record.put(&seen, (write, false), (actor, stamp), 100);
        put.expect("the write replaces the previous one");
        record.forget_past(number);
        session.observe(key_id, Known::Siblings(record.bare()), true);
    }
    let Some(Known::Siblings(seen)) = session.floor(key_id) else {
        panic!("the session has no siblings for the key");
    };
    assert!(seen.agrees(&record));
    assert!(seen.past().len() <= PAST_SEEN_MAX, "{}", seen.past().len());
}

#[test]
fn majority_with_an_older_version_does_not_settle_the_key() {
    let mut session = Session::default();
    let key = KeyId(1);
    let settled = |session: &Session| session.entries[&key].settled;
    session.observe(key, version(5), false);
    session.observe(key, version(3), true);
    assert_eq!(session.floor(key), Some(&version(5)));
    assert!(
        !settled(&session),
        "only one replica may have the newer version"
    );
    session.observe(key, version(5), true);
    assert!(settled(&session));
    session.observe(key, version(6), false);
    session.observe(key, Known::Siblings(Siblings::default()), true);
    assert!(settled(&session), "the bucket was recreated");
}

#[test]
fn write_timestamp_exceeds_the_version_that_the_session_saw() {
    let ahead = |ms| {
        Known::Version(Version {
            stamp: Stamp::at(WALL_MS + ms),
            ..Version::default()
        })
    };
    let mut session = Session::default();
    session.observe(KeyId(1), ahead(600), true);
    session.observe(KeyId(2), ahead(300), true);
    let mut core = core();
    session.advance_clock(&mut core.clock, NOW);
    assert_eq!(core.judged_ms(NOW), WALL_MS + 300);
    let ctx = crate::testing::begin(&mut core, annulet_ring::quorum::Side::Write, Level::One);
    let of = |hash| ctx.of_key(0, ctx.key.clone(), KeyHash(hash));
    let stamp = core.next_stamp_after(&of(1), session.floor(KeyId(1)), NOW);
    assert!(stamp > Stamp::at(WALL_MS + 600), "{stamp:?}");
    let other = core.next_stamp_after(&of(3), session.floor(KeyId(3)), NOW);
    assert!(other < Stamp::at(WALL_MS + 301), "{other:?}");
}

#[test]
fn token_carries_the_expiry_time_to_another_client() {
    let mut session = Session::default();
    session.reach(WALL_MS + 400);
    session.reach(WALL_MS + 300);
    let token = session.token(CLUSTER).expect("the token fits");
    let token = Token::decode(&token).expect("just encoded");
    let mut core = core();
    Session::from_token(token).advance_clock(&mut core.clock, NOW);
    assert_eq!(core.judged_ms(NOW), WALL_MS + 400);
}

#[test]
fn only_settled_keys_are_evicted_and_then_read_at_quorum() {
    let mut session = Session::default();
    for number in 0..=SESSION_KEYS_MAX as u64 {
        session.observe(KeyId(number), version(1), number == 7);
    }
    let level = |session: &Session, key, level| session.level(KeyId(key), level, 3);
    assert_eq!(level(&session, 7, Level::One), Level::One);
    assert_eq!(session.crowded(), None);
    assert_eq!(
        session.floor(KeyId(7)),
        None,
        "the oldest settled key must be evicted"
    );
    assert_eq!(level(&session, 7, Level::One), Level::Quorum);
    assert_eq!(level(&session, 7, Level::All), Level::All);
    assert_eq!(level(&session, 8, Level::One), Level::One);
    session.observe(KeyId(9_999), version(1), false);
    assert_eq!(
        session.crowded(),
        None,
        "this process has used none of them"
    );
    for number in 5..9 {
        session.place(KeyId(number), hasher(BUCKET), &key(number));
    }
    assert_eq!(session.crowded(), Some(unsettled(5)));
    session.observe(KeyId(5), version(1), true);
    assert_eq!(session.crowded(), None);
    assert_eq!(session.entries.len(), SESSION_KEYS_MAX);
}

#[test]
fn session_reports_evictions_of_keys_used_since_a_given_point() {
    let mut session = Session::default();
    session.observe(KeyId(0), version(1), true);
    let early = session.uses();
    session.observe(KeyId(1), version(1), true);
    let late = session.uses();
    for number in 2..=SESSION_KEYS_MAX as u64 + 1 {
        session.observe(KeyId(number), version(1), false);
    }
    assert!(!session.has_forgotten_since(0));
    assert_eq!(session.crowded(), None);
    assert_eq!(session.floor(KeyId(1)), None);
    assert!(session.has_forgotten_since(early));
    assert!(!session.has_forgotten_since(late));
}

#[test]
fn full_session_must_settle_a_key_before_adding_another() {
    let mut session = Session::default();
    for number in 0..KEYS_MAX as u64 {
        assert_eq!(session.full(KeyId(number)), None);
        session.observe(KeyId(number), version(1), false);
        session.place(KeyId(number), hasher(BUCKET), &key(number));
    }
    let another = KeyId(KEYS_MAX as u64);
    assert_eq!(
        session.full(KeyId(5)),
        None,
        "a known key needs no new entry"
    );
    // Concurrent callers settle different keys.
    assert_eq!(session.full(another), Some(unsettled(0)));
    assert_eq!(session.full(another), Some(unsettled(1)));
    session.settle(&unsettled(0));
    assert_eq!(session.full(another), None);
    assert_eq!(session.entries.len(), KEYS_MAX - 1);
    assert_eq!(session.floor(KeyId(0)), None);
    assert_eq!(session.floor(KeyId(1)), Some(&version(1)));
}

/// A session with `keys` unsettled keys, which it cannot evict.
fn crowded(keys: usize) -> Session {
    let mut session = Session::default();
    for number in 0..keys as u64 {
        session.observe(KeyId(number), version(1), false);
        session.place(KeyId(number), hasher(BUCKET), &key(number));
    }
    session
}

#[test]
fn one_caller_settles_excess_keys_down_to_the_limit() {
    let mut session = crowded(SESSION_KEYS_MAX);
    assert!(
        !session.begins_to_settle(5),
        "the session is within its limit"
    );
    let mut session = crowded(KEYS_MAX);
    assert!(session.begins_to_settle(5));
    let mut settled = Vec::new();
    loop {
        assert!(
            !session.begins_to_settle(5),
            "another caller is already settling"
        );
        let next = session.next_to_settle();
        if next.is_empty() {
            break;
        }
        assert!(next.len() <= SETTLE_BATCH);
        next.iter().for_each(|unsettled| session.settle(unsettled));
        settled.extend(next);
    }
    let oldest = (0..SESSION_KEYS_MAX as u64).map(unsettled);
    assert!(
        settled.into_iter().eq(oldest),
        "each old key must be settled once"
    );
    assert_eq!(session.entries.len(), SESSION_KEYS_MAX);
    assert!(
        !session.begins_to_settle(5),
        "the session is within its limit again"
    );
    session.observe(KeyId(0), version(1), false);
    assert!(session.begins_to_settle(5));
}

#[test]
fn failed_settling_is_retried_later_with_other_keys() {
    let mut session = crowded(KEYS_MAX);
    assert!(session.begins_to_settle(5));
    let first = session.next_to_settle();
    session.settling_failed(7);
    assert!(!session.begins_to_settle(6 + SETTLE_AGAIN_MS));
    assert!(session.begins_to_settle(7 + SETTLE_AGAIN_MS));
    assert_ne!(
        session.next_to_settle(),
        first,
        "the retry must pick other keys"
    );
    assert_eq!(session.entries.len(), KEYS_MAX);
}

#[test]
fn scanned_versions_are_recorded_up_to_the_key_limit() {
    let shown = |stamp| Some(version(stamp));
    let mut session = Session::default();
    session.observe(KeyId(0), version(2), false);
    session.pass(KeyId(0), shown(3));
    assert_eq!(session.floor(KeyId(0)), Some(&version(3)));
    for number in 1..SESSION_KEYS_MAX as u64 {
        session.pass(KeyId(number), shown(1));
    }
    let another = KeyId(SESSION_KEYS_MAX as u64);
    assert!(session.may_ask_few(another));
    session.pass(another, shown(1));
    assert_eq!(session.floor(another), None);
    assert!(
        !session.may_ask_few(another),
        "an unrecorded key needs a quorum read"
    );
    session.pass(KeyId(0), shown(4));
    assert_eq!(session.floor(KeyId(0)), Some(&version(4)));
    assert_eq!(session.entries.len(), SESSION_KEYS_MAX);

    let mut session = Session::default();
    session.pass(KeyId(1), None);
    assert!(
        !session.may_ask_few(KeyId(1)),
        "one replica may still have a value"
    );
}

#[test]
fn seen_versions_are_listed_by_token_range_also_after_import() {
    let mut session = Session::default();
    for (number, bucket) in [(1, 7), (2, 7), (3, 8), (4, 7), (5, 7)] {
        session.observe(KeyId(number), version(number), true);
        session.place(KeyId(number), hasher(bucket), &key(number));
    }
    session.observe(KeyId(3), Known::Siblings(Siblings::default()), true);
    session.place(KeyId(3), hasher(7), &key(3));
    let token_range = (KeyHash(2), KeyHash(4));
    let seen: Vec<_> = session
        .seen(hasher(7), token_range)
        .map(|seen| (seen.id, seen.key, seen.known))
        .collect();
    let two = key(2);
    let four = key(4);
    let expected = [
        (KeyId(2), Some(&two), &version(2)),
        (KeyId(4), Some(&four), &version(4)),
    ];
    assert_eq!(seen, expected);
    let token = session.token(CLUSTER).expect("the token fits");
    let again = Session::from_token(Token::decode(&token).expect("just encoded"));
    let seen: Vec<_> = again
        .seen(hasher(7), token_range)
        .map(|seen| (seen.id, seen.key, seen.known))
        .collect();
    assert_eq!(
        seen,
        expected.map(|(key_id, _, known)| (key_id, None, known))
    );
}

#[test]
fn token_is_bounded_and_drops_only_the_oldest_settled_keys() {
    let mut session = Session::default();
    for number in 0..3_000 {
        session.observe(KeyId(number), version(number), true);
    }
    let bytes = session.token(CLUSTER).expect("all keys can be evicted");
    assert!(bytes.len() <= TOKEN_BYTES_MAX);
    let token = Token::decode(&bytes).expect("just encoded");
    assert!(
        token.overflowed && token.entries.len() > 300,
        "{}",
        token.entries.len()
    );
    let again = Session::from_token(token);
    assert_eq!(again.floor(KeyId(2_999)), Some(&version(2_999)));
    assert_eq!(again.floor(KeyId(0)), None);
    assert_eq!(again.level(KeyId(0), Level::One, 3), Level::Quorum);

    let mut session = Session::default();
    for number in 0..3_000 {
        session.observe(KeyId(number), version(number), false);
    }
    assert_eq!(session.token(CLUSTER), Err(Vec::new()));
    session.place(KeyId(1), hasher(BUCKET), &key(1));
    assert_eq!(session.token(CLUSTER), Err(vec![unsettled(1)]));
}

#[test]
fn keys_that_overflow_a_token_are_settled_in_distinct_batches() {
    let mut session = crowded(3_000);
    let first = session.token(CLUSTER).unwrap_err();
    assert!(first.len() > 1, "{}", first.len());
    let next = session.token(CLUSTER).unwrap_err();
    assert!(
        next.iter().all(|unsettled| !first.contains(unsettled)),
        "the replicas of the first batch may be down"
    );
}

#[test]
fn full_token_can_be_exported_again_after_another_settled_key() {
    let mut session = Session::default();
    let long = |number| KeyId(u64::MAX - number);
    let mut keys = 0;
    while session.token(CLUSTER).is_ok() {
        session.observe(long(keys), version(1), false);
        keys += 1;
    }
    // Low hashes encode in fewer bytes, so this gets within a few bytes of the largest token.
    let mut short = 0;
    let token = loop {
        match session.token(CLUSTER) {
            Ok(token) => break token,
            Err(_) => {
                session.remove(long(short));
                session.observe(KeyId(short), version(1), false);
                short += 1;
            }
        }
    };
    let token = Token::decode(&token).expect("just encoded");
    let mut next = Session::from_token(token);
    next.observe(KeyId(7_000), version(1), true);
    let again = next.token(CLUSTER).expect("the new key can be evicted");
    let again = Token::decode(&again).expect("just encoded");
    assert!(again.overflowed);
    assert_eq!(again.entries.len() as u64, keys);
}
