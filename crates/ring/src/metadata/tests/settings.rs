//! Tests of the commands that carry any settings.

use super::*;
use annulet_protocol::bucket_settings::{BucketSettings, ConfigureBucket};

fn change_default(settings: BucketSettings) -> BucketCommand {
    BucketCommand::Set(ConfigureBucket {
        name: "default".into(),
        number: Some(1),
        settings,
    })
}

#[test]
fn all_settings_change_in_one_epoch() {
    let before = first(3);
    let action = change_default(BucketSettings {
        ttl_ms: Some(60_000),
        grace_ms: Some(10_000),
        max_bytes: Some(4096),
        regions: vec!["current".into()],
        ..BucketSettings::default()
    });
    let view = step(&before, &action).unwrap();
    assert_eq!(view.epoch, before.epoch + 1);
    assert_eq!(view.buckets[0].ttl_ms, Some(60_000));
    assert_eq!(view.grace_ms(1), 10_000);
    assert_eq!(view.size_limit(1).unwrap().max_bytes, 4096);
    assert_eq!(view.bucket_regions(1), [""]);
}

#[test]
fn fixed_setting_may_be_repeated_but_not_changed() {
    let check = |adjust: fn(&mut BucketSettings), refused: Option<&str>| {
        let mut settings = BucketSettings::default();
        adjust(&mut settings);
        let result = step(&first(3), &change_default(settings));
        let why = refused.map(|name| format!("the {name} of bucket `default` cannot be changed"));
        assert_eq!(result.err(), why.map(Rejection::Invalid));
    };
    check(|s| (s.mode, s.replicas) = (Some(Mode::Lww), Some(3)), None);
    check(|s| s.mode = Some(Mode::Strong), Some("mode"));
    check(
        |s| s.durability = Some(Durability::Async),
        Some("durability"),
    );
    let fewer = change_default(BucketSettings {
        replicas: Some(1),
        ..BucketSettings::default()
    });
    let refused = step(&first(3), &fewer);
    assert!(matches!(refused, Err(Rejection::Invalid(why)) if why.contains("annulet bucket move")));
}
