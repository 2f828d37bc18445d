//! Tests of reads in a session whose last version of the key is purged during the read.

use super::*;
use annulet_protocol::record::{Origin, Record};

const SEEN_MS: u64 = 9;

fn tombstone(stamp_ms: u64) -> Record {
    let Head { version, op, .. } = record(stamp_ms, None).head;
    let stamp = version.stamp;
    Record::seal(BUCKET, KEY, Origin { stamp, op }, None, None)
}

/// A quorum read that gets `first` from one replica. All later answers come after the purge.
fn read_during_purge(first: Answer, head_only: bool) -> ReadDone {
    let seen = tombstone(SEEN_MS).head.version;
    let mut core = core();
    let ctx = begin(&mut core, Side::Read, Level::Quorum);
    let read = ReadOperation::new(ctx, head_only).unwrap();
    let mut rig = Rig::new(core, read.at_least(Known::Version(seen)));
    rig.answer(rig.sent[0].node.0, first);
    let mut next = 1;
    while rig.done.is_none() {
        let answer = match rig.sent[next].operation {
            Operation::Read(_) => Answer::Absent(Absent { floor: seen.stamp }),
            _ => WRITTEN,
        };
        rig.answer(rig.sent[next].node.0, answer);
        next += 1;
    }
    rig.done.unwrap().unwrap()
}

#[test]
fn a_version_older_than_the_purged_one_is_not_returned() {
    let expired = record(3, Some(WALL_MS - 1));
    let stale = [
        found(3),
        Answer::Found(tombstone(3)),
        Answer::FoundHead(expired.head),
        Answer::Found(expired),
    ];
    for answer in stale {
        for head_only in [false, true] {
            let ReadDone {
                head, value, live, ..
            } = read_during_purge(answer.clone(), head_only);
            assert_eq!((head, value, live), (None, None, false), "{answer:?}");
        }
    }
}

#[test]
fn the_sessions_own_version_or_a_newer_one_is_returned() {
    for held in [tombstone(SEEN_MS), tombstone(12), record(12, None)] {
        let done = read_during_purge(Answer::Found(held.clone()), false);
        assert_eq!(done.head, Some(held.head));
    }
}
