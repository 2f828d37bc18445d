//! Key groups in commands, epoch records and repair.

use annulet_protocol::bucket_settings::BucketSettings;
use annulet_protocol::codec::{decode, encode};
use annulet_protocol::group::BucketGroups;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::metadata::BucketChange;
use annulet_protocol::repair::{BlockFingerprints, Blocks, RepairAnswer, RepairQuestion};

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

#[test]
fn blocks_keep_their_encoding() {
    let question = RepairQuestion::Blocks(Blocks {
        bucket: 2,
        position: KeyHash(7),
        after: "a".into(),
        ends: vec!["z".into()],
    });
    let bytes =
        b"\x81\xa6blocks\x84\xa6bucket\x02\xa8position\x07\xa5after\xc4\x01a\xa4ends\x91\xc4\x01z";
    assert_eq!(encode(&question), bytes[..]);
    assert_eq!(decode(bytes), Ok(question));
    let fingerprints = vec![Some(1), None];
    let answer = RepairAnswer::Blocks(BlockFingerprints { fingerprints });
    let bytes = b"\x81\xa6blocks\x81\xacfingerprints\x92\x01\xc0";
    assert_eq!(encode(&answer), bytes[..]);
    assert_eq!(decode(bytes), Ok(answer));
}
