//! `annulet backup list` and `annulet backup prune`.

use super::*;

fn states(dev: &Dev) -> String {
    let listed = backup(dev, "list root");
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let state = |one: &Value| format!("{}={}", text(&one["name"]), text(&one["state"]));
    Vec::from_iter(listed["backups"].as_array().unwrap().iter().map(state)).join(" ")
}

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
            &format!("--json backup prune root --keep 1d{flags}"),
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
    let pruned = backup(&dev, "prune root --keep 1ms --unfinished");
    assert_eq!(pruned["deleted"], json!([]));
    assert!(
        pruned["warnings"][0]
            .as_str()
            .unwrap()
            .contains("version 99")
    );
}
