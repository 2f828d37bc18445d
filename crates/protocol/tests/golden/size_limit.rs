//! Size limits in commands, epoch records and views.

use annulet_protocol::bucket::Bucket;
use annulet_protocol::codec::encode;
use annulet_protocol::features::Features;
use annulet_protocol::metadata::{BucketChange, BucketCommand, SetBucket};
use annulet_protocol::size_limit::{BucketLimit, CreateWithLimit, SetWithLimit, SizeLimit};
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::Debug;

const QUOTA: &[u8] = b"\xa5limit\x81\xa9max_bytes\xcd\x10\x00";
const EVICTING: &[u8] = b"\xa5limit\x82\xa9max_bytes\xcd\x10\x00\xa5evict\xc3";

#[track_caller]
fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, parts: &[&[u8]]) {
    let bytes = parts.concat();
    assert_eq!(encode(value), bytes);
    assert_eq!(&rmp_serde::from_slice::<T>(&bytes).unwrap(), value);
}

#[test]
fn the_commands_keep_their_encoding() {
    let create = CreateWithLimit {
        bucket: Bucket::new(0, "b"),
        grace_ms: Some(10_000),
        limit: SizeLimit::new(4096, true),
    };
    let bucket = encode(&create.bucket);
    let grace = b"\xa8grace_ms\xcd\x27\x10";
    let start = b"\x81\xb1create_with_limit\x83\xa6bucket";
    check(
        &BucketCommand::CreateWithLimit(create),
        &[start, &bucket, grace, EVICTING],
    );

    // Zero and false are changes, so they must be encoded.
    let change = SetWithLimit {
        set: SetBucket::default(),
        grace_ms: None,
        max_bytes: Some(0),
        evict: Some(false),
    };
    let start = b"\x81\xaeset_with_limit\x83\xa3set";
    let set = encode(&change.set);
    let end = b"\xa9max_bytes\x00\xa5evict\xc2";
    check(&BucketCommand::SetWithLimit(change), &[start, &set, end]);
}

#[test]
fn a_limit_and_its_removal_keep_their_encoding_in_a_record() {
    let change = |limit| BucketChange::Limit(BucketLimit { number: 2, limit });
    let quota = change(Some(SizeLimit::new(4096, false)));
    check(&quota, &[b"\x81\xa5limit\x82\xa6number\x02", QUOTA]);
    check(&change(None), &[b"\x81\xa5limit\x81\xa6number\x02"]);
}

#[test]
fn a_view_lists_limits_by_bucket_and_omits_an_empty_list() {
    let mut features = Features::default();
    features.set_level(3);
    check(&features, &[b"\x81\xa5level\x03"]);
    features.set_size_limit(5, Some(SizeLimit::new(4096, true)));
    features.set_size_limit(2, Some(SizeLimit::new(4096, false)));
    let start = b"\x82\xa5level\x03\xa6limits\x92\x82\xa6number\x02";
    check(&features, &[start, QUOTA, b"\x82\xa6number\x05", EVICTING]);
}
