//! Tests of the commands that carry any settings, and of their conversions for older nodes.

use super::*;
use annulet_protocol::bucket_settings::{BucketAction, BucketSettings, ConfigureBucket};
use annulet_protocol::features::{BUCKET_SETTINGS, REGIONS};
use proptest::option::of;
use proptest::sample::select;

fn at_level_4() -> View {
    let mut view = first(3);
    view.tip.features.set_level(REGIONS);
    view
}

fn change_default(settings: BucketSettings) -> BucketAction {
    BucketAction::Set(ConfigureBucket {
        name: "default".into(),
        number: Some(1),
        settings,
    })
}

fn mutable_settings() -> impl Strategy<Value = BucketSettings> {
    let numbers = |some: [u64; 3]| of(select(some.to_vec()));
    let parts = (
        of(select(vec![Level::One, Level::All])),
        numbers([0, 1, 60_000]),
        numbers([0, 10_000, 600_000]),
        numbers([0, 1, 4096]),
        of(any::<bool>()),
        of(select(vec!["current", "all", "mars"])),
    );
    parts.prop_map(
        |(read_level, ttl_ms, grace_ms, max_bytes, evict, region)| BucketSettings {
            read_level,
            ttl_ms,
            grace_ms,
            max_bytes,
            evict,
            regions: region.map(String::from).into_iter().collect(),
            ..BucketSettings::default()
        },
    )
}

/// The buckets and their settings after the commands that a client sends at this level.
fn outcome(action: &BucketAction, level: u32) -> Option<impl PartialEq + std::fmt::Debug + use<>> {
    let (first, second) = action.clone().commands_at(level);
    let mut commands = [first].into_iter().chain(second);
    let view = commands.try_fold(at_level_4(), |view, command| step(&view, &command).ok())?;
    Some((view.buckets, view.tip.features))
}

proptest! {
    #[test]
    fn commands_for_older_nodes_give_the_same_change(settings in mutable_settings()) {
        let action = change_default(settings);
        prop_assert_eq!(outcome(&action, REGIONS), outcome(&action, BUCKET_SETTINGS));
    }

    #[test]
    fn commands_for_older_nodes_create_the_same_bucket(mut settings in mutable_settings()) {
        // A client refuses eviction without a limit before it chooses a command.
        settings.evict = settings.max_bytes.and(settings.evict);
        let name = "new".into();
        let action = BucketAction::Create(ConfigureBucket { name, number: None, settings });
        prop_assert_eq!(outcome(&action, REGIONS), outcome(&action, BUCKET_SETTINGS));
    }
}

#[test]
fn all_settings_change_in_one_epoch() {
    let before = at_level_4();
    let action = change_default(BucketSettings {
        ttl_ms: Some(60_000),
        grace_ms: Some(10_000),
        max_bytes: Some(4096),
        regions: vec!["current".into()],
        ..BucketSettings::default()
    });
    let view = step(&before, &action.command()).unwrap();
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
        let result = step(&at_level_4(), &change_default(settings).command());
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
    let refused = step(&at_level_4(), &fewer.command());
    assert!(matches!(refused, Err(Rejection::Invalid(why)) if why.contains("annulet bucket move")));
}
