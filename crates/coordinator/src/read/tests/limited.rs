//! Gets with a size limit.

use super::*;

fn limited() -> (Rig<ReadOperation>, u64, u64) {
    let mut core = core();
    let mut ctx = begin(&mut core, Side::Read, Level::Quorum);
    ctx.read_bytes_max = Some(10_000);
    let rig = Rig::new(core, ReadOperation::new(ctx, false).unwrap());
    let nodes = asked(&rig);
    (rig, nodes[0].0, nodes[1].0)
}

fn assert_over_limit(rig: Rig<ReadOperation>) {
    for sent in &rig.sent {
        assert!(matches!(&sent.operation, Operation::Read(read) if read.value_bytes_max.is_some()));
    }
    assert!(rig.machine.is_finished());
    assert!(rig.done.unwrap().unwrap_err().is_over_read_limit());
}

#[test]
fn a_longer_value_is_never_requested() {
    let (mut rig, first, _) = limited();
    rig.answer(first, head(5));
    assert_over_limit(rig);
}

#[test]
fn an_older_short_value_is_not_returned_instead_of_a_newer_long_one() {
    let (mut rig, first, second) = limited();
    rig.answer(first, found(3));
    rig.answer(second, head(9));
    assert_eq!(rig.done, None, "the newer value may fit too");
    rig.answer(second, head(9));
    assert_over_limit(rig);
}

#[test]
fn a_value_within_the_limit_is_fetched_and_repaired() {
    let (mut rig, first, second) = limited();
    rig.answer(first, found(3));
    rig.answer(second, head(9));
    rig.answer(second, found(9));
    rig.answer(first, WRITTEN);
    assert_eq!(value(&rig), Some(text(9)));
}
