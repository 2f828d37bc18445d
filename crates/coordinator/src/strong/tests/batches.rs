//! Tests of strong reads in a batch and in a page.

use super::*;
use crate::agreement::Agreed;
use crate::batch::collected::Collected;
use crate::batch::read::BatchRead;
use crate::scan::{PageLimits, ScanOperation, Selection};
use annulet_protocol::batch::{FoundMany, Keys};
use annulet_protocol::scan::{Page, PageReads};

fn found(promise: &Promise) -> FoundMany {
    FoundMany::new(&[answer(promise.clone())])
}

/// The value if a batch returns it on these replies, or else the message that it sends next.
fn batched(replies: &[Promise; 2]) -> std::result::Result<Option<Bytes>, &'static str> {
    let mut core = core();
    // The level of the client does not apply to a strong bucket.
    let ctx = core.begin_reads(NOW, "b", 1, Some(Level::One), TIMEOUT_MS);
    let batch =
        |callback| BatchRead::<StrongOperation>::new(ctx.unwrap(), vec![KEY.into()], callback);
    let mut rig = Rig::new(core, Collected::new(batch));
    let asked: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
    assert_eq!(asked.len(), 2);
    for (node, promise) in asked.into_iter().zip(replies) {
        rig.answer(node, Answer::FoundMany(found(promise)));
    }
    match rig.done.clone() {
        Some(done) => Ok(done.unwrap().remove(0).unwrap().value),
        None => Err(rig.sent[2].operation.name()),
    }
}

/// The state that a page shows on these replies.
fn paged(replies: &[Promise; 2]) -> Option<Agreed> {
    let mut core = core();
    let ctx = core.begin_scan(NOW, "b", None, TIMEOUT_MS).unwrap();
    let limits = PageLimits {
        entries: 10,
        bytes: 1_000,
        value_bytes: 100,
    };
    let scan = ScanOperation::new(ctx, Bytes::new(), &Selection::default(), limits);
    let mut rig = Rig::new(core, scan.unwrap());
    let asked: Vec<_> = rig.sent.iter().map(|send| send.node.0).collect();
    for (node, promise) in asked.into_iter().zip(replies) {
        let (keys, found) = (Keys::new([KEY].into_iter()).unwrap(), found(promise));
        let page = Page {
            reads: Some(Box::new(PageReads { keys, found })),
            ..Page::default()
        };
        rig.answer(node, Answer::Page(page));
    }
    rig.done.unwrap().unwrap().entries.remove(0).state
}

#[test]
fn clean_replies_are_the_result_without_another_message() {
    let clean = [shows(5, &SHORT, None), shows(5, &SHORT, None)];
    assert_eq!(batched(&clean), Ok(Some(SHORT)));
    let head = made(5, &SHORT, None).head;
    assert_eq!(paged(&clean), Some(Agreed::Register(head, Some(SHORT))));
    assert_eq!(batched(&Default::default()), Ok(None));
}

#[test]
fn any_other_key_continues_as_a_single_read() {
    let changed = |change: fn(&mut Shown)| {
        let mut promise = shows(5, &SHORT, None);
        promise.accepted.as_mut().map(change);
        promise
    };
    let clean = shows(5, &SHORT, None);
    let expired = changed(|shown| shown.head = made(5, &SHORT, Some(1)).head);
    let corrupt = changed(|shown| shown.value = Some("other".into()));
    for (replies, next) in [
        ([clean.clone(), shows(4, &SHORT, None)], "read_register"),
        ([clean.clone(), Promise::default()], "read_register"),
        (
            [clean.clone(), shows(5, &SHORT, Some(ballot(6)))],
            "read_register",
        ),
        ([corrupt, clean], "read_register"),
        ([expired.clone(), expired], "prepare"),
    ] {
        assert_eq!(batched(&replies), Err(next), "{replies:?}");
        assert_eq!(paged(&replies), None, "{replies:?}");
    }
}

#[test]
fn value_that_the_replies_omit_is_fetched() {
    let bare = [shows(5, &long(), None), shows(5, &long(), None)];
    assert_eq!(batched(&bare), Err("read_register"));
    assert!(paged(&bare).is_some_and(|state| state.lacks_value(NOW.wall_ms)));
}
