//! Backups, verification and restores that are split over processes.

use super::*;

/// Runs a command once for each shard, all at the same time. Returns the sum of their keys.
fn in_shards(dev: &Dev, command: &str, count: u32) -> u64 {
    std::thread::scope(|scope| {
        let start = |index| {
            let command = format!("--json {command} --shard {index}/{count}");
            let args: Vec<_> = command.split(' ').map(str::to_owned).collect();
            let place = &dev.place;
            scope.spawn(move || {
                place.run(&args).expect(0).object()["keys"]
                    .as_u64()
                    .unwrap()
            })
        };
        let shards: Vec<_> = (0..count).map(start).collect();
        shards.into_iter().map(|shard| shard.join().unwrap()).sum()
    })
}

#[test]
fn any_number_of_processes_saves_verifies_and_restores_every_key_once() {
    let source = one_node();
    fill(&source);
    put_all(&source, "default", 0..500, b"v");
    put_all(&source, "carts", 0..100, b"v");
    run(&source, "bucket set default --max-bytes 1MiB").expect(0);
    assert_eq!(in_shards(&source, "backup saved", 5), 609);
    assert_eq!(in_shards(&source, "backup verify saved", 3), 609);
    expect_current(&source, "saved", "");

    let (target, saved) = (one_node(), source.place.path("saved"));
    refused(
        restore(&target, &saved, "--shard 0/2"),
        2,
        "not been prepared",
    );
    let prepared = restore(&target, &saved, "--prepare").expect(0).object();
    assert_eq!(
        [&prepared["prepared"], &prepared["restored"]],
        [true, false]
    );
    assert_eq!(
        in_shards(&target, &format!("restore {}", saved.display()), 4),
        609
    );
    assert!(policies(&target)["default"]["max_bytes"].is_null());
    // The last step needs no chunk that a shard has restored.
    fs::remove_dir_all(saved.join("2-of-5/data")).unwrap();
    let last = restore(&target, &saved, "").expect(0).object();
    assert_eq!([&last["keys"], &last["skipped_as_restored"]], [0, 609]);
    assert_eq!(policies(&target), policies(&source));
    assert_eq!(contents(&target), contents(&source));
}

#[test]
fn a_format_1_restore_with_a_skipped_shard_is_completed_by_the_final_run() {
    let (expected, target) = (one_node(), one_node());
    fill(&expected);
    for flags in ["--prepare", "--shard 1/2", ""] {
        restore(&target, &fixture(), flags).expect(0);
    }
    assert_eq!(contents(&target), contents(&expected));
}

#[test]
fn a_missing_or_foreign_shard_is_refused_before_anything_is_restored() {
    let dev = one_node();
    put_all(&dev, "default", 0..50, b"v");
    in_shards(&dev, "backup other", 2);
    backup(&dev, "saved --shard 0/2");
    for (flags, why) in [
        (" --shard 1/3", "another number of shards"),
        (" --shard 1/2 --bucket default", "another --bucket"),
        (" --shard 1/2 --base other", "another --base"),
        ("", "is not empty"),
    ] {
        refused(run(&dev, &format!("--json backup saved{flags}")), 2, why);
    }
    let before = policies(&dev);
    let expect_refused = |source: &str, code, why| {
        for step in ["", "--prepare", "--shard 0/2"] {
            let flags = format!("--as copy {step}");
            refused(restore(&dev, source.as_ref(), &flags), code, why);
        }
    };
    expect_refused("saved", 3, "shard 1/2 is missing");
    expect_refused("saved/0-of-2", 2, "only shard 0/2");
    let path = |name| dev.place.path(name);
    fs::rename(path("other/1-of-2"), path("saved/1-of-2")).unwrap();
    expect_refused("saved", 3, "from another backup");
    assert_eq!(policies(&dev), before);
}

#[test]
fn a_shard_reads_only_its_span() {
    let dev = one_node();
    put_all(&dev, "default", 0..4000, &[7; 1000]);
    let sent = || counter(&dev, "annulet_sent_bytes_total ");
    let before = sent();
    let saved = backup(&dev, "saved --shard 7/32")["bytes"]
        .as_u64()
        .unwrap();
    let read = sent() - before;
    assert!(saved < read && read < 2 * saved, "{read} bytes for {saved}");
}

#[test]
fn shards_that_replace_each_others_plan_make_one_backup_unless_a_night_lies_between() {
    for (hours, code) in [(0, 0), (24, 3)] {
        let dev = one_node();
        let path = |name| dev.place.path(name);
        put_all(&dev, "default", 0..50, b"v");
        backup(&dev, "saved --shard 0/2");
        fs::rename(path("saved"), path("aside")).unwrap();
        run_later(&dev, hours, "backup saved --shard 1/2").expect(0);
        fs::rename(path("aside/0-of-2"), path("saved/0-of-2")).unwrap();
        fs::rename(path("saved"), path("moved")).unwrap();
        run(&dev, "backup verify moved").expect(code);
    }
}

#[test]
fn the_progress_of_a_restore_is_void_after_six_hours_but_its_quota_is_not() {
    let dev = one_node();
    put_all(&dev, "default", 0..50, b"saved");
    run(&dev, "bucket set default --max-bytes 1MiB").expect(0);
    backup(&dev, "monday");
    let expected = (policies(&dev), contents(&dev));
    let later =
        |hours, flags: &str| run_later(&dev, hours, &format!("--json restore monday{flags}"));
    later(0, " --overwrite --prepare").expect(0);
    later(4, " --shard 0/2").expect(0);
    later(4, " --shard 1/2").expect(0);
    let skipped = run_later(&dev, 9, "restore monday --dry-run").expect(0);
    let skipped = skipped.text();
    assert!(skipped.contains(": 0 keys"), "{skipped}");
    assert!(skipped.contains("restored them: 50 keys"), "{skipped}");

    put_all(&dev, "default", 0..50, b"spoilt");
    refused(later(11, " --shard 0/2"), 2, "no progress for six hours");
    refused(later(11, ""), 2, "too old to resume");
    let restored = later(11, " --overwrite").expect(0).object();
    assert_eq!(
        [&restored["keys"], &restored["skipped_as_restored"]],
        [50, 0]
    );
    assert_eq!((policies(&dev), contents(&dev)), expected);
}
