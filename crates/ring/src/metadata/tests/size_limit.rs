//! Tests of the commands that set size limits.

use super::*;
use annulet_protocol::bucket::Mode;
use annulet_protocol::limits::GRACE_MS;
use annulet_protocol::size_limit::{BYTES_MAX, BYTES_MIN, EVICTING_GRACE_MS, SizeLimit};

const HOUR_MS: u64 = 3_600_000;
/// The number of the bucket that the tests create.
const NEW: u32 = 2;

/// Creates a bucket with a quota of 4 KiB, unless `adjust` changes that.
fn created(adjust: impl FnOnce(&mut BucketSettings)) -> Result<View, Rejection> {
    let mut create = ConfigureBucket::from(Bucket::new(0, "new"));
    create.settings.max_bytes = Some(4096);
    adjust(&mut create.settings);
    step(&first(1), &BucketCommand::Create(create))
}

fn change(max_bytes: Option<u64>, evict: Option<bool>, grace_ms: Option<u64>) -> BucketCommand {
    changing("new", |set| {
        (set.max_bytes, set.evict, set.grace_ms) = (max_bytes, evict, grace_ms)
    })
}

#[track_caller]
fn check_refused(result: Result<View, Rejection>, reason: &str) {
    let why = result.unwrap_err().to_string();
    assert!(why.contains(reason), "{why}");
}

#[test]
fn the_default_grace_is_short_only_with_eviction() {
    for (evict, ttl_ms, grace_ms, expected) in [
        (false, None, None, GRACE_MS),
        (false, Some(1), None, HOUR_MS),
        (true, Some(1), None, EVICTING_GRACE_MS),
        (true, None, Some(GRACE_MS), GRACE_MS),
    ] {
        let view = created(|create| {
            create.evict = Some(evict);
            create.grace_ms = grace_ms;
            create.ttl_ms = ttl_ms;
        });
        assert_eq!(view.unwrap().grace_ms(NEW), expected);
    }
}

#[test]
fn update_keeps_omitted_settings_and_only_enabling_eviction_cuts_grace() {
    let mut view = created(|_| ()).unwrap();
    let mut check = |command, limit: Option<(u64, bool)>, grace_ms| {
        view = step(&view, &command).unwrap();
        let found = view.size_limit(NEW).map(|l| (l.max_bytes, l.evict));
        assert_eq!(
            (found, view.grace_ms(NEW)),
            (limit, grace_ms),
            "{command:?}"
        );
        assert_eq!(view.size_limit(1), None);
        assert_eq!(codec::decode_view(&codec::encode(&view)), Ok(view.clone()));
    };
    let on = Some(true);
    let off = Some(false);
    let cache = Some((2048, true));
    let quota = Some((2048, false));
    check(change(Some(2048), None, None), quota, GRACE_MS);
    check(change(None, on, Some(HOUR_MS)), cache, HOUR_MS);
    check(change(None, on, None), cache, HOUR_MS);
    check(change(Some(2048), None, None), cache, HOUR_MS);
    check(set("new", Some(1)), cache, HOUR_MS);
    check(change(None, off, None), quota, HOUR_MS);
    check(change(None, on, None), cache, EVICTING_GRACE_MS);
    check(change(Some(0), None, Some(10_000)), None, 10_000);
    check(change(Some(2048), None, None), quota, 10_000);
    check(change(None, on, None), cache, 10_000);
    check(delete("new"), None, GRACE_MS);
}

#[test]
fn a_limit_must_be_in_range() {
    let with = |bytes| created(|create| create.max_bytes = Some(bytes));
    with(BYTES_MIN).unwrap();
    let view = with(BYTES_MAX).unwrap();
    check_refused(with(0), "out of range");
    for bytes in [BYTES_MIN - 1, BYTES_MAX + 1] {
        check_refused(with(bytes), "out of range");
        check_refused(
            step(&view, &change(Some(bytes), None, None)),
            "out of range",
        );
    }
}

#[test]
fn eviction_requires_a_limit_and_mode_lww() {
    let evict = |max_bytes| change(max_bytes, Some(true), None);
    for mode in [Mode::Siblings, Mode::Strong] {
        let view = created(|create| create.mode = Some(mode)).unwrap();
        check_refused(step(&view, &evict(None)), "requires mode lww");
    }
    let view = step(&first(1), &create("new")).unwrap();
    for max_bytes in [None, Some(0)] {
        check_refused(step(&view, &evict(max_bytes)), "without a size limit");
    }
}

#[test]
fn a_view_with_an_impossible_limit_does_not_decode() {
    let mut view = first(1);
    let limit = SizeLimit::new(4096, true);
    view.tip.features.set_size_limit(NEW, Some(limit));
    let why = codec::decode_view(&codec::encode(&view)).unwrap_err();
    assert!(why.to_string().contains("size limit"), "{why}");
}
