//! The commands that carry any of a bucket's settings.

use annulet_protocol::bucket::Mode;
use annulet_protocol::bucket_settings::{BucketSettings, ConfigureBucket};
use annulet_protocol::codec::encode;
use annulet_protocol::metadata::BucketCommand;

#[track_caller]
fn check(command: &BucketCommand, bytes: &[u8]) {
    assert_eq!(encode(command), bytes);
    assert_eq!(
        &rmp_serde::from_slice::<BucketCommand>(bytes).unwrap(),
        command
    );
}

#[test]
fn commands_encode_only_the_given_settings() {
    let create = BucketCommand::Create(ConfigureBucket {
        name: "b".into(),
        number: None,
        settings: BucketSettings {
            mode: Some(Mode::Lww),
            ..BucketSettings::default()
        },
    });
    check(
        &create,
        b"\x81\xabcreate_with\x82\xa4name\xa1b\xa8settings\x81\xa4mode\xa3lww",
    );

    // Zero and false are changes, so they must be encoded.
    let set = BucketCommand::Set(ConfigureBucket {
        name: "b".into(),
        number: Some(2),
        settings: BucketSettings {
            ttl_ms: Some(0),
            evict: Some(false),
            regions: vec!["eu".into()],
            ..BucketSettings::default()
        },
    });
    check(
        &set,
        b"\x81\xa8set_with\x83\xa4name\xa1b\xa6number\x02\xa8settings\
          \x83\xa6ttl_ms\x00\xa5evict\xc2\xa7regions\x91\xa2eu",
    );
}
