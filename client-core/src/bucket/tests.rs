//! Tests of operations against unresponsive nodes: session state and timeouts.

use super::*;
use crate::testing::Silent;
use annulet_coordinator::lww::touch::{TouchDone, TouchOperation};
use annulet_coordinator::testing::{BUCKET, KEY, Rig, core};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::hash::KeyId;
use annulet_protocol::message::{Absent, Answer};
use annulet_protocol::record::Version;
use annulet_protocol::session::{SESSION_KEYS_MAX, Seen, Token};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;

const SHORT: Duration = Duration::from_millis(50);

/// A session token's entry for one key.
fn seen(key_id: KeyId, known: Known) -> Seen {
    Seen {
        id: key_id,
        group: None,
        key: None,
        bucket: None,
        known,
    }
}

/// A session resumed from another process's token with these entries.
fn resumed_session(silent: &Silent, entries: Vec<Seen>) -> crate::session::Session {
    let token = Token {
        cluster: silent.client.view().cluster,
        entries,
        ..Token::default()
    };
    let session = silent.client.session_from(&token.encode());
    session.expect("a valid token")
}

fn version(stamp: Stamp) -> Known {
    Known::Version(Version {
        stamp,
        ..Version::default()
    })
}

#[tokio::test]
async fn write_in_a_resumed_session_is_timestamped_after_its_versions() {
    let silent = Silent::new().await;
    let shared = silent.client.shared();
    let ahead = Stamp::at(shared.clock.now().wall_ms + 60_000);
    let session = resumed_session(&silent, vec![seen(silent.key_id(), version(ahead))]);
    let options = WriteOptions {
        timeout: Some(SHORT),
        ..WriteOptions::default()
    };
    let put = session.bucket("b").put_with(KEY, "new", &options).await;
    assert!(put.is_err(), "no node responds");
    let now = shared.clock.now();
    let next = shared.core().next_stamp(silent.key_id(), now);
    assert!(
        next > ahead.next(),
        "the put was not timestamped after the session's version: {next:?}"
    );
}

#[tokio::test]
async fn resuming_a_session_advances_the_clock() {
    let silent = Silent::new().await;
    let shared = silent.client.shared();
    let ahead = Stamp::at(shared.clock.now().wall_ms + 400);
    resumed_session(&silent, vec![seen(silent.key_id(), version(ahead))]);
    let now = shared.clock.now();
    assert!(shared.core().next_stamp(KeyId(1), now) > ahead);
}

/// A touch at level `one` that has not started yet.
async fn touching(silent: &Silent, bucket: &Bucket) -> (TouchOperation, OpContext, OpContext) {
    let call = bucket.call(Bytes::from_static(KEY), Some(Level::One), None);
    let start = bucket.begin_call(Side::Write, call).await.expect("sound");
    assert_eq!(start.key_id, silent.key_id());
    let (touch, reading) = bucket.touching(&start, None).expect("a valid touch");
    (touch, reading, start)
}

#[tokio::test]
async fn session_touch_asks_more_replicas_if_the_first_is_stale() {
    let silent = Silent::new().await;
    let session = resumed_session(&silent, vec![seen(silent.key_id(), version(Stamp(5)))]);
    let (touch, ..) = touching(&silent, &session.bucket("b")).await;
    let mut rig = Rig::new(core(), touch);
    let asked = rig.sent[0].node.0;
    rig.answer(asked, Answer::Absent(Absent::default()));
    assert_eq!(rig.done, None, "this replica is behind the session");
    assert_eq!(rig.core.counts.widened, 1);
}

#[tokio::test]
async fn session_records_the_version_that_a_touch_found() {
    let silent = Silent::new().await;
    let found = |stamp| Version {
        stamp: Stamp(stamp),
        ..Version::default()
    };
    for (touched, superseded, seen, noted) in [
        (Some(5), None, Some(5), Some(5)),
        (Some(5), Some(6), Some(5), Some(6)),
        (None, None, Some(5), Some(5)),
        (None, None, None, None),
    ] {
        let session = silent.client.session();
        let bucket = session.bucket("b");
        let (_, reading, start) = touching(&silent, &bucket).await;
        let done = TouchDone {
            touched: touched.map(found),
            superseded: superseded.map(found),
            seen: seen.map(found),
        };
        bucket.record_touched(&reading, &start, &done);
        let noted = noted.map(|stamp| version(Stamp(stamp)));
        let state = bucket.session.as_ref().expect("its session");
        assert_eq!(state.seen(silent.key_id()), noted);
    }
}

#[tokio::test]
async fn siblings_delete_with_an_empty_context_succeeds_without_replicas() {
    let mut view = View::clone(&annulet_coordinator::testing::view(1));
    view.buckets[0].mode = Mode::Siblings;
    let silent = Silent::of(view).await;
    let options = WriteOptions {
        timeout: Some(SHORT),
        context: Some(Context::default()),
        ..WriteOptions::default()
    };
    let deleted = silent.bucket().delete_with(KEY, &options).await;
    assert_eq!(deleted, Ok(Written::default()));
}

/// A session that has `known` for one key and has dropped other keys.
fn overflowed(silent: &Silent, known: Known) -> crate::session::Session {
    let token = Token {
        cluster: silent.client.view().cluster,
        overflowed: true,
        entries: vec![seen(KeyId(1), known)],
        ..Token::default()
    };
    let session = silent.client.session_from(&token.encode());
    session.expect("a valid token")
}

#[tokio::test]
async fn overflowed_session_reads_untracked_keys_at_quorum() {
    for mode in [Mode::Lww, Mode::Siblings] {
        let mut view = View::clone(&annulet_coordinator::testing::view(1));
        view.buckets[0].mode = mode;
        let silent = Silent::of(view).await;
        let bucket = overflowed(&silent, version(Stamp(5))).bucket("b");
        let one = ReadOptions {
            level: Some(Level::One),
            ..ReadOptions::default()
        };
        let start = bucket.begin_read(Bytes::from_static(KEY), &one).await;
        let mut start = start.expect("sound");
        let (forgotten, floor) = bucket.with_floor(start.clone());
        assert_eq!((forgotten.level, floor), (Level::Quorum, None), "{mode}");
        start.key_id = KeyId(1);
        let (remembered, floor) = bucket.with_floor(start);
        assert_eq!(remembered.level, Level::One, "{mode}");
        assert_eq!(floor, Some(version(Stamp(5))), "{mode}");
    }
}

#[tokio::test]
async fn overflowed_session_disallows_stale_reads_of_untracked_keys() {
    let mut view = View::clone(&annulet_coordinator::testing::view(1));
    view.buckets[0].mode = Mode::Strong;
    let silent = Silent::of(view).await;
    let session = overflowed(&silent, Known::Register(Ballot::default()));
    let any = ReadOptions {
        stale: true,
        ..ReadOptions::default()
    };
    for (bucket, stale) in [(session.bucket("b"), false), (silent.bucket(), true)] {
        let start = bucket.begin_read(Bytes::from_static(KEY), &any).await;
        let mut start = start.expect("sound");
        assert_eq!(bucket.may_be_stale(&start), stale);
        start.key_id = KeyId(1);
        assert!(
            bucket.may_be_stale(&start),
            "a tracked key allows stale reads"
        );
    }
}

/// How long an operation takes, and the kind of its error.
async fn failure<T>(
    silent: &Silent,
    operation: impl Future<Output = Result<T>>,
) -> (u64, ErrorKind) {
    let clock = silent.client.shared().clock;
    let began_ms = clock.mono_ms();
    let failed = operation.await.err().expect("no node responds");
    (clock.mono_ms() - began_ms, failed.kind())
}

#[tokio::test]
async fn unknown_bucket_lookup_respects_the_operation_timeout() {
    let silent = Silent::new().await;
    let options = ReadOptions {
        timeout: Some(SHORT),
        ..ReadOptions::default()
    };
    let bucket = silent.client.bucket("new");
    let (took_ms, kind) = failure(&silent, bucket.get_with(KEY, &options)).await;
    assert_eq!(kind, ErrorKind::Timeout);
    assert!(took_ms < 1_000, "{took_ms} ms");
}

#[tokio::test]
async fn session_over_its_key_limit_settles_keys_in_the_background() {
    let silent = Silent::new().await;
    let session = silent.client.session();
    let bucket = session.bucket("b");
    let call = bucket.call(Bytes::from_static(KEY), Some(Level::One), None);
    let mut start = bucket.begin_call(Side::Write, call).await.expect("sound");
    for key in 0..=SESSION_KEYS_MAX as u64 {
        start.key_id = KeyId(key);
        bucket.record(&start, By::Write, || version(Stamp(1)));
    }
    let state = bucket.session.as_ref().expect("its session");
    let again = state.lock().begins_to_settle(u64::MAX);
    assert!(!again, "settling should already be in progress");
    tokio::time::sleep(SHORT).await;
    let next = state.lock().crowded().expect("no key was settled");
    assert_ne!(next.key_id, KeyId(0), "the oldest key should be in flight");
}

#[tokio::test]
async fn full_session_frees_an_entry_although_one_key_is_unavailable() {
    let silent = Silent::new().await;
    let session = silent.client.session();
    let bucket = session.bucket("b");
    let state = bucket.session.as_ref().expect("its session");
    for key in 0..KEYS_MAX as u64 {
        // No replica answers for the first key. The second needs none: its bucket was deleted.
        let number = BUCKET + u32::from(key == 1);
        let mut memory = state.lock();
        memory.observe(KeyId(key), version(Stamp(1)), false);
        memory.place(
            KeyId(key),
            annulet_coordinator::testing::view(1).hasher(number),
            key.to_string().as_bytes(),
        );
    }
    let timeout = Some(Duration::from_secs(1));
    let call = bucket.call(Bytes::from_static(KEY), Some(Level::One), timeout);
    let begun = bucket.begin_call(Side::Write, call).await.map(drop);
    assert_eq!(begun, Ok(()));
    assert_eq!(state.seen(KeyId(1)), None);
}

#[tokio::test]
async fn batch_timeout_covers_all_keys_together() {
    // More keys than the concurrency limit, and two values for one key.
    for (mode, entries, keys) in [(Mode::Lww, 1_025, 1_025), (Mode::Siblings, 2, 1)] {
        let mut view = View::clone(&annulet_coordinator::testing::view(1));
        view.buckets[0].mode = mode;
        let silent = Silent::of(view).await;
        let options = WriteOptions {
            timeout: Some(SHORT),
            ..WriteOptions::default()
        };
        let entry = |number: u32| (Bytes::from((number % keys).to_string()), Bytes::new());
        let bucket = silent.bucket();
        let mut written = bucket
            .multi_put_with((0..entries).map(entry), &options)
            .await;
        let last = written.pop().expect("a result for each");
        let error = last.expect_err("no node responds");
        let never_begun = (ErrorKind::Timeout, Some(Outcome::NotApplied));
        assert_eq!((error.kind(), error.outcome()), never_begun, "{mode}");
    }
}

#[tokio::test]
async fn update_commit_without_a_read_is_rejected() {
    let mut view = View::clone(&annulet_coordinator::testing::view(1));
    view.buckets[0].mode = Mode::Strong;
    let silent = Silent::of(view).await;
    let bucket = silent.bucket();
    let options = WriteOptions::default();
    let update = bucket.begin_update(KEY, &options).await;
    let mut update = update.expect("a valid update");
    for value in [None, Some(Bytes::new())] {
        let committed = update.commit(value).await;
        let error = committed.expect_err("the commit could remove an unread value");
        let refused = (ErrorKind::InvalidInput, Some(Outcome::NotApplied));
        assert_eq!((error.kind(), error.outcome()), refused);
    }
}

#[tokio::test]
async fn touch_needs_a_ttl_from_the_caller_or_the_bucket() {
    for mode in [Mode::Lww, Mode::Strong] {
        for (ttl_ms, ttl, kind) in [
            (None, Ttl::Bucket, ErrorKind::InvalidInput),
            (None, Ttl::Never, ErrorKind::Timeout),
            (Some(1_000), Ttl::Bucket, ErrorKind::Timeout),
        ] {
            let mut view = View::clone(&annulet_coordinator::testing::view(1));
            (view.buckets[0].mode, view.buckets[0].ttl_ms) = (mode, ttl_ms);
            let silent = Silent::of(view).await;
            let options = WriteOptions {
                timeout: Some(SHORT),
                ttl,
                ..WriteOptions::default()
            };
            let touched = silent.bucket().touch_with(KEY, &options).await;
            let error = touched.expect_err("no node responds");
            assert_eq!(error.kind(), kind, "{mode} {ttl_ms:?} {ttl:?}");
        }
    }
}

/// Programs can rely on auto traits, and `cargo semver-checks` does not see those of futures.
#[tokio::test]
async fn the_futures_of_data_calls_are_send_and_sync() {
    fn check(_: impl Future + Send + Sync) {}
    let silent = Silent::new().await;
    let bucket = silent.bucket();
    let key = Bytes::from_static(b"k");
    check(bucket.get(KEY));
    check(bucket.put(KEY, "v"));
    check(bucket.delete(KEY));
    check(bucket.multi_get([key.clone()]));
    check(bucket.multi_put([(key.clone(), key.clone())]));
    check(bucket.multi_delete([key]));
}
