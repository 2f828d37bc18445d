//! Size limits in commands, epoch records and views.

use annulet_protocol::codec::encode;
use annulet_protocol::features::Features;
use annulet_protocol::metadata::BucketChange;
use annulet_protocol::size_limit::{BucketLimit, SizeLimit};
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
