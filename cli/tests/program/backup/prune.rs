//! `annulet backup list` and `annulet backup prune`.

use super::*;

#[test]
fn pruning_deletes_whole_backups_and_nothing_else() {
    let dev = one_node();
    let path = |name: &str| dev.place.path("root").join(name);
    put_all(&dev, "default", 0..20, b"v");
    for args in [
        "a --shard 0/2",
        "a --shard 1/2",
        "b --base root/a",
        "c",
        "d",
    ] {
        backup(&dev, &format!("root/{args}"));
    }
    backup(&dev, "root/e --base root/d");
    backup(&dev, "root/f --base root/c --shard 0/2");
    fs::create_dir(path("photos")).unwrap();
    let foreign = [
        "a/0-of-2/data/notes.zst",
        "notes.txt",
        "photos/manifest.json",
    ]
    .map(path);
    foreign
        .iter()
        .for_each(|file| fs::write(file, "{}").unwrap());
    std::os::unix::fs::symlink("b", path("latest")).unwrap();
    let all = "a=complete b=complete c=complete d=complete e=complete f=unfinished";
    assert_eq!(states(&dev), all);
    assert!(
        run(&dev, "backup list root")
            .expect(0)
            .text()
            .contains("unfinished")
    );

    let prune = |hours, flags: &str| {
        let done = run_later(
            &dev,
            hours,
            &format!("--json backup prune root --keep 1d --keep-last 0{flags}"),
        );
        done.expect(0).object()["deleted"].clone()
    };
    assert_eq!(prune(23, " --unfinished"), json!([]));
    assert_eq!(prune(25, " --dry-run"), json!(["b", "a"]));
    assert_eq!(states(&dev), all);
    assert_eq!(prune(25, ""), json!(["b", "a"]));
    assert_eq!(prune(25, " --unfinished"), json!(["f", "c"]));
    assert_eq!(states(&dev), "d=complete e=complete");
    assert!(foreign.iter().all(|file| file.exists()));
    assert_eq!(files(&path("a")), foreign[..1]);
    assert!(["b", "c", "f"].iter().all(|name| !path(name).exists()));
    expect_current(&dev, "root/e", "");
}

#[test]
fn a_backup_that_cannot_be_restored_is_not_the_newest() {
    let dev = one_node();
    let path = |name: &str| dev.place.path("root").join(name);
    run(&dev, "put k v").expect(0);
    let started = backup(&dev, "root/a")["started_at_ms"].as_u64().unwrap();
    for args in ["b", "c --base root/b", "d --shard 0/2"] {
        run_later(&dev, 1, &format!("backup root/{args}")).expect(0);
    }
    // What an interrupted prune leaves.
    fs::rename(path("b/manifest.json"), path("b/deleting.json")).unwrap();
    assert_eq!(
        states(&dev),
        "a=complete b=deleting c=missing_base d=unfinished"
    );
    let metrics = run(&dev, "backup list root --metrics").expect(0);
    assert!(metrics.text().ends_with(&format!("}} {}", started / 1000)));
    assert_eq!(
        backup(&dev, "prune root --keep 1ms")["deleted"],
        json!(["b"])
    );
    assert!(!path("b").exists());

    let later = r#"{"format": "annulet-backup", "version": 99}"#;
    fs::write(path("c/manifest.json"), later).unwrap();
    backup(&dev, "root/e");
    let pruned = run(
        &dev,
        "--json backup prune root --keep 1ms --keep-last 0 --unfinished",
    );
    assert!(
        pruned
            .error()
            .to_string()
            .contains("backup c cannot be read")
    );
    let pruned = pruned.expect(3).object();
    assert_eq!(pruned["deleted"], json!([]));
    assert!(
        pruned["warnings"][0]
            .as_str()
            .unwrap()
            .contains("version 99")
    );
}

#[test]
fn a_clock_that_is_ahead_deletes_no_recent_backup_and_silences_no_alert() {
    let dev = one_node();
    let starts = ["a", "b", "c"].map(|name| start_of(&backup(&dev, &format!("root/{name}"))));
    let ahead = |command: &str| run_later(&dev, 90 * 24, command).expect(0).object();
    ahead("--json backup root/d");
    let pruned = ahead("--json backup prune root --keep 30d --keep-last 3");
    assert_eq!(pruned["deleted"], json!(["a"]));
    assert_eq!(gauges(&dev), (0, starts[2]));
    let pruned = backup(&dev, "prune root --keep-last 2");
    assert_eq!(pruned["deleted"], json!([]));
    assert!(pruned["warnings"][0].to_string().contains("in the future"));
}

#[test]
fn the_last_seven_backups_stay_by_default() {
    let dev = one_node();
    for night in 1..=8 {
        backup(&dev, &format!("root/{night}"));
    }
    let pruned = run_later(&dev, 90 * 24, "--json backup prune root --keep 30d");
    assert_eq!(pruned.expect(0).object()["deleted"], json!(["1"]));
}

#[test]
fn a_backup_of_some_buckets_is_neither_current_nor_a_base_for_the_others() {
    let dev = one_node();
    run(&dev, "bucket create flags --mode strong").expect(0);
    let whole = backup(&dev, "root/whole");
    let later = |hours, args: &str| {
        let command = format!("--json backup root/{args} --full-every 7d");
        run_later(&dev, hours, &command).expect(0).object()["base"].clone()
    };
    run_later(&dev, 1, "backup root/flags --bucket flags").expect(0);
    assert_eq!(gauges(&dev), (0, start_of(&whole)));
    assert_eq!(later(2, "all"), "whole");
    assert_eq!(later(2, "some --bucket flags"), "flags");
}

#[test]
fn an_ambiguous_period_between_full_backups_only_warns() {
    let saved = backup(&one_node(), "root/a --full-every 7");
    assert!(saved["warnings"][0].to_string().contains("write `7d`"));
}
