//! The commands and records that move and erase buckets.

use annulet_protocol::bucket_move::{BucketLayout, BucketMove, CancelMove, MoveBucket};
use annulet_protocol::codec::encode;
use annulet_protocol::erasure::{EraseDeleted, Erased};
use annulet_protocol::members::MemberCommand;
use annulet_protocol::metadata::{BucketChange, BucketCommand, BucketGone};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

#[track_caller]
fn check<M: Serialize + DeserializeOwned + PartialEq + Debug>(message: &M, bytes: &[u8]) {
    assert_eq!(encode(message), bytes);
    assert_eq!(&rmp_serde::from_slice::<M>(bytes).unwrap(), message);
}

fn layout() -> BucketLayout {
    BucketLayout {
        number: 2,
        replicas: 5,
        regions: vec!["us".into()],
    }
}

#[test]
fn commands() {
    let start = BucketCommand::Move(MoveBucket {
        name: "b".into(),
        number: 2,
        replicas: Some(5),
        regions: vec!["us".into()],
    });
    check(
        &start,
        b"\x81\xa4move\x84\xa4name\xa1b\xa6number\x02\xa8replicas\x05\xa7regions\x91\xa2us",
    );
    let name = "b".into();
    check(
        &BucketCommand::CancelMove(CancelMove { name, number: 2 }),
        b"\x81\xabcancel_move\x82\xa4name\xa1b\xa6number\x02",
    );
    check(
        &MemberCommand::EraseDeleted(EraseDeleted {}),
        b"\x81\xaderase_deleted\x80",
    );
}

#[test]
fn changes_in_epoch_records() {
    let bucket = BucketGone { number: 2 };
    check(
        &BucketChange::Move(layout()),
        b"\x81\xa4move\x83\xa6number\x02\xa8replicas\x05\xa7regions\x91\xa2us",
    );
    check(
        &BucketChange::CancelMove(bucket),
        b"\x81\xabcancel_move\x81\xa6number\x02",
    );
    check(
        &BucketChange::EndMove(bucket),
        b"\x81\xa8end_move\x81\xa6number\x02",
    );
    check(
        &BucketChange::Erased(Erased { epoch: 9 }),
        b"\x81\xa6erased\x81\xa5epoch\x09",
    );
}

#[test]
fn switched_partitions_are_bits_that_follow_a_doubling() {
    let mut moving = BucketMove::new(layout(), 7, 8);
    moving.switch(0);
    moving.switch(6);
    moving.halve(16);
    check(
        &moving,
        b"\x83\xa6target\x83\xa6number\x02\xa8replicas\x05\xa7regions\x91\xa2us\xa5epoch\x07\
          \xa8switched\xc4\x02\x03\x30",
    );
}
