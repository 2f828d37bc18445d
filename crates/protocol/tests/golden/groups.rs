//! Key groups in commands and epoch records.

use annulet_protocol::bucket_settings::BucketSettings;
use annulet_protocol::codec::{decode, encode};
use annulet_protocol::group::BucketGroups;
use annulet_protocol::metadata::BucketChange;

#[test]
fn groups_keep_their_encoding_in_a_record() {
    let change = BucketChange::Groups(BucketGroups {
        number: 2,
        separator: '/',
        max_bytes: 4096,
    });
    let bytes = b"\x81\xa6groups\x83\xa6number\x02\xa9separator\xa1/\xa9max_bytes\xcd\x10\x00";
    assert_eq!(encode(&change), bytes[..]);
    assert_eq!(decode(bytes), Ok(change));
}

#[test]
fn group_settings_keep_their_encoding() {
    let settings = BucketSettings {
        group_by: Some('/'),
        group_max_bytes: Some(4096),
        ..BucketSettings::default()
    };
    let bytes = b"\x82\xa8group_by\xa1/\xafgroup_max_bytes\xcd\x10\x00";
    assert_eq!(encode(&settings), bytes[..]);
    assert_eq!(decode(bytes), Ok(settings));
}
