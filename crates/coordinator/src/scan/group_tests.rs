//! Tests of scans of the group `a`, on replicas 1, 2 and 3.

use super::search::SearchDone;
use super::*;
use crate::testing::*;
use annulet_protocol::features::GROUPS;
use annulet_protocol::group::{BucketGroups, GROUP_BYTES_DEFAULT, KeyHasher};
use annulet_protocol::level::Level;
use annulet_protocol::message::RefusalKind;
use annulet_protocol::record::Version;
use annulet_protocol::session::Token;
use std::sync::Arc;

/// The timestamp of the version that the session has seen.
const SEEN: Stamp = Stamp(5);

fn grouped() -> Arc<View> {
    let mut view = View::clone(&view(1));
    let groups = BucketGroups {
        number: BUCKET,
        separator: '/',
        max_bytes: GROUP_BYTES_DEFAULT,
    };
    view.tip.features.set_level(GROUPS);
    view.tip.features.set_groups(BUCKET, Some(groups));
    Arc::new(view)
}

fn hasher() -> KeyHasher {
    grouped().hasher(BUCKET)
}

fn group(reverse: bool) -> Selection {
    Selection {
        prefix: "a/".into(),
        reverse,
        ..Selection::default()
    }
}

fn scan(core: &mut Core, after: Bytes, selection: &Selection) -> Result<ScanOperation> {
    let limits = PageLimits {
        entries: 2,
        bytes: 1_000,
        value_bytes: 0,
    };
    let ctx = core.begin_scan(NOW, "b", Some(Level::Quorum), TIMEOUT_MS)?;
    ScanOperation::new(ctx, after, selection, limits)
}

/// A page of keys that need their own reads. It ends at the last one if `is_cut`.
fn page(keys: &[&'static str], is_cut: bool) -> Page {
    let read = |key: &&'static str| (Bytes::from(*key), refusal(RefusalKind::Other));
    let last = keys.last().filter(|_| is_cut);
    let reached = last.map(|key| hasher().storage_key(key.as_bytes()));
    page_of(keys.iter().map(read).collect(), reached)
}

fn unread(key: &'static str) -> Scanned {
    Scanned {
        position: hasher().position(key.as_bytes()),
        key: key.into(),
        state: None,
    }
}

#[test]
fn descending_page_ends_where_the_shortest_response_ends() {
    let mut core = core_of(grouped());
    let machine = scan(&mut core, Bytes::new(), &group(true)).unwrap();
    let mut rig = Rig::new(core, machine);
    let nodes: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
    rig.answer(nodes[0], Answer::Page(page(&["a/9", "a/8"], true)));
    rig.answer(nodes[1], Answer::Page(page(&["a/9", "a/5"], true)));
    let done = rig.done.unwrap().unwrap();
    assert_eq!(done.cursor, Some(hasher().storage_key(b"a/8")));
    let part = part::Part::new(&grouped(), done);
    assert!(part.iter().eq(&[unread("a/9"), unread("a/8")]));
}

#[test]
fn order_outside_a_group_and_foreign_cursors_are_refused() {
    let refusal = |view, after, selection: Selection| {
        let error = scan(&mut core_of(view), after, &selection).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        error.message().to_owned()
    };
    let start = Bytes::new;
    assert!(refusal(view(1), start(), group(true)).contains("--group-by"));
    let without_separator = Selection {
        prefix: "a".into(),
        ..group(true)
    };
    assert!(refusal(grouped(), start(), without_separator).contains("separator"));
    let elsewhere = Selection {
        start_after: Some("b/1".into()),
        ..group(false)
    };
    assert!(refusal(grouped(), start(), elsewhere).contains("another group"));
    for (key, order) in [
        ("b/1", Order::Ascending),
        ("a/1", Order::Descending),
        ("a/1", Order::Ring),
    ] {
        let resumed = Selection {
            resumes: Some(order),
            ..group(false)
        };
        let after = hasher().storage_key(key.as_bytes());
        assert!(refusal(grouped(), after, resumed).contains("group or direction"));
    }
}

/// The session of another process, which has written `a/secret`. Its token lacks the key.
fn resumed(is_settled: bool) -> Session {
    let id = hasher().id(b"a/secret");
    let version = Version {
        stamp: SEEN,
        ..Version::default()
    };
    let mut session = Session::default();
    session.observe(id, Known::Version(version), is_settled);
    session.place(id, hasher(), b"a/secret");
    let token = session.token(grouped().cluster).unwrap();
    let mut token = Token::decode(&token).unwrap();
    assert_eq!(token.entries[0].key.take().is_none(), is_settled);
    Session::from_token(token)
}

#[test]
fn a_token_names_the_newest_keys_that_fit_and_they_need_no_search() {
    for (count, is_searched) in [(10, false), (20, true)] {
        let mut session = Session::default();
        for number in 0..count {
            let key = format!("a/{number:04000}");
            let id = hasher().id(key.as_bytes());
            session.observe(id, Known::Version(Version::default()), false);
            session.place(id, hasher(), key.as_bytes());
        }
        // The second process passes the keys on.
        for _ in 0..2 {
            let token = Token::decode(&session.token(grouped().cluster).unwrap()).unwrap();
            assert_eq!(token.entries.len(), count);
            assert!(token.entries[..10].iter().all(|seen| seen.key.is_some()));
            session = Session::from_token(token);
            assert_eq!(search(&session, &group(false)).is_some(), is_searched);
        }
    }
}

fn search(session: &Session, selection: &Selection) -> Option<Rig<SearchOperation>> {
    let mut core = core_of(grouped());
    let scan = scan(&mut core, Bytes::new(), selection).unwrap();
    Some(Rig::new(core, scan.search(session)?))
}

#[test]
fn only_a_key_that_a_majority_may_lack_needs_a_search_of_its_group() {
    assert!(search(&resumed(true), &group(false)).is_none());
    let other = Selection {
        prefix: "b/".into(),
        ..Selection::default()
    };
    assert!(search(&resumed(false), &other).is_none());
    assert!(search(&resumed(false), &Selection::default()).is_some());
}

#[test]
fn search_finds_a_key_on_a_later_page_of_one_replica_while_another_is_silent() {
    let mut session = resumed(false);
    let mut rig = search(&session, &group(false)).unwrap();
    rig.answer(1, Answer::Page(page(&["a/1"], false)));
    rig.answer(3, Answer::Page(page(&["a/1"], true)));
    assert_eq!(rig.sent_since(3), [(3, "scan")]);
    rig.answer(3, Answer::Page(page(&["a/secret"], false)));
    session.handle_search(hasher(), rig.done.unwrap().unwrap());
    assert!(search(&session, &group(false)).is_none());

    let lacking = ScanDone {
        bucket: BUCKET,
        order: Order::Ascending,
        ..ScanDone::default()
    };
    let mut part = part::Part::new(&grouped(), lacking).with_prefix("a/".into());
    part.apply_session(&session);
    assert!(part.iter().eq(&[unread("a/secret")]));
}

#[test]
fn search_fails_without_the_key_unless_it_may_be_purged() {
    let ended = |floor| -> Result<SearchDone> {
        let mut rig = search(&resumed(false), &group(false)).unwrap();
        let lacking = || page(&["a/1"], false);
        rig.answer(1, Answer::Page(lacking()));
        rig.answer(2, Answer::Page(lacking()));
        rig.answer(3, Answer::Page(Page { floor, ..lacking() }));
        rig.done.unwrap()
    };
    assert!(ended(Stamp(4)).unwrap_err().message().contains(UNSEEN));
    let mut session = resumed(false);
    session.handle_search(hasher(), ended(SEEN).unwrap());
    assert!(search(&session, &group(false)).is_none());
}
