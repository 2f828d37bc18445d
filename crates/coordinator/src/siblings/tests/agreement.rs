//! Tests of the replies that a batch or a page accepts as the result for a key.

use super::*;
use crate::agreement::Agreed;
use crate::siblings::read::agreed;

fn of(answers: &[Answer]) -> Option<Agreed> {
    let nodes = (1..).map(NodeId);
    let replies: Vec<_> = nodes.zip(answers.iter().cloned()).collect();
    agreed(&siblings_core(false, None), BUCKET, KEY, &replies)
}

fn reply(record: &Siblings, bare: bool) -> Answer {
    let record = if bare { record.bare() } else { record.clone() };
    let record = record.seal(BUCKET, KEY);
    Answer::Siblings(Found { record, bare })
}

/// A record with one value, and one in which that is overwritten.
fn records() -> (Siblings, Siblings) {
    let (mut old, nothing) = (Siblings::default(), Siblings::default());
    assign_dot(&mut old, 1, &nothing, value(1, "old", None), false);
    let mut new = old.clone();
    assign_dot(&mut new, 2, &old.context(), value(2, "new", None), false);
    (old, new)
}

#[test]
fn equal_records_agree_with_the_values_and_the_past_of_any_reply() {
    let (_, record) = records();
    let mut forgetful = record.clone();
    forgetful.forget_past(u64::MAX);
    assert_ne!(forgetful, record);
    let state = |record, is_bare| Some(Agreed::Siblings { record, is_bare });
    let replies = [reply(&record, true), reply(&forgetful, false)];
    assert_eq!(of(&replies), state(record.clone(), false));
    let replies = [reply(&record, true), reply(&record, true)];
    assert_eq!(of(&replies), state(record.bare(), true));
}

#[test]
fn different_or_corrupt_records_do_not_agree() {
    let (old, new) = records();
    let op = value(2, "new", None).op;
    let corrupt = new.clone().with_value(&op, "other".into());
    for other in [
        reply(&old, false),
        reply(&corrupt, false),
        Answer::Absent(Absent::default()),
        refusal(RefusalKind::Corrupt),
    ] {
        assert_eq!(of(&[reply(&new, false), other.clone()]), None, "{other:?}");
        assert_eq!(of(&[other.clone(), reply(&new, false)]), None, "{other:?}");
    }
}

#[test]
fn when_a_session_has_seen_a_newer_record_the_agreed_one_is_rejected() {
    let (old, new) = records();
    let shows = |record, seen: &Siblings| {
        let state = of(&[reply(record, false)]).expect("a record agrees with itself");
        state.shows(&Known::Siblings(seen.bare()))
    };
    assert!(shows(&new, &old) && shows(&new, &new));
    assert!(!shows(&old, &new));
    assert!(!shows(&new, &new.context()), "the session has deleted it");
}
