//! Whether a replica has ever stored a superseded write.

use super::*;
use crate::rules::overwritten::Overwritten;
use annulet_protocol::message::WasStored::{self, No, Unsure, Yes};

/// What the replica tells a write with this timestamp.
fn was_stored(rig: &Rig, table: &Overwritten, stamp_ms: u64) -> Option<WasStored> {
    let write = Mutation::Write(put(GROUP, "k", stamp_ms, Some("v".into())));
    let decided = rig
        .replica
        .decide(&rig.store, rig.context(), [(EPOCH, &write)]);
    let mut decided = decided.unwrap();
    decided.recall(table, rig.context());
    rig.store.write(decided.batch).unwrap();
    match decided.answers[0] {
        Answer::Written(written) => written.was_stored,
        ref other => panic!("{other:?}"),
    }
}

#[test]
fn a_replica_knows_its_newest_replaced_versions_and_doubts_older_ones() {
    let (rig, table) = (Rig::new(), Overwritten::new(1));
    for ago_ms in [60, 50, 40, 30, 20, 10] {
        assert_eq!(was_stored(&rig, &table, NOW_MS - ago_ms), None);
    }
    let asked = [65, 60, 55, 50, 45, 20, 15].map(|ms| was_stored(&rig, &table, NOW_MS - ms));
    assert_eq!(asked, [Unsure, Unsure, Unsure, Yes, No, Yes, No].map(Some));
}

#[test]
fn a_version_from_before_the_start_is_reported_as_unknown() {
    let rig = Rig::new();
    let version = version(&put(GROUP, "k", NOW_MS, None));
    let after = |ago_ms| {
        let started_ms = NOW_MS - ago_ms;
        let context = RequestContext {
            started_ms,
            ..rig.context()
        };
        Overwritten::new(1).was_stored(context, &version)
    };
    assert_eq!([0, 25, 26].map(after), [Unsure, Unsure, No]);
}

#[test]
fn versions_from_a_clock_that_was_ahead_do_not_fill_the_table() {
    let (mut rig, table) = (Rig::new(), Overwritten::new(1));
    rig.now_ms += 100_000;
    for ago_ms in (0..9).rev() {
        was_stored(&rig, &table, rig.now_ms - ago_ms);
    }
    let rig = Rig::new();
    let asked = [30, 10, 20, 30].map(|ms| was_stored(&rig, &table, NOW_MS - ms));
    assert_eq!(asked, [None, None, Some(No), Some(Yes)]);
}
