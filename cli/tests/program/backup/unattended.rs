//! An unattended job produces a current backup.

use super::*;

#[test]
fn an_interrupted_backup_resumes_only_while_it_is_recent_and_as_consistent() {
    let dev = one_node();
    for (name, first, hours, second, is_resumed) in [
        ("recent", "", 5, "", true),
        ("stale", "", 7, "", false),
        ("forced", "", 7, " --resume", true),
        ("weaker", " --level one", 0, "", false),
        ("stronger", " --level all", 0, "", true),
    ] {
        run(&dev, "put k old").expect(0);
        drop(stuck_backup(&dev, name, &format!("{name}{first}")));
        run(&dev, "put k new").expect(0);
        let saved = run_later(&dev, hours, &format!("--json backup {name}{second}"));
        assert_eq!(saved.expect(0).object()["resumed"], is_resumed, "{name}");
        run(
            &dev,
            &format!("restore {name} --bucket default --as {name}"),
        )
        .expect(0);
        let value = run(&dev, &format!("get k --bucket {name}")).expect(0);
        assert_eq!(value.text().trim() == "old", is_resumed, "{name}");
        run(&dev, &format!("bucket delete {name} --yes")).expect(0);
        let chunks = files(&dev.place.path(name).join("data")).len();
        assert_eq!(chunks, 3, "no chunk of an earlier run remains in {name}");
    }
}

#[test]
fn finished_shards_of_a_stale_run_are_saved_again() {
    let dev = one_node();
    put_all(&dev, "default", 0..50, b"old");
    backup(&dev, "saved --shard 0/2");
    put_all(&dev, "default", 0..50, b"new");
    let shard = |hours, index| {
        run_later(
            &dev,
            hours,
            &format!("--json backup saved --shard {index}/2"),
        )
    };
    let warnings = |done: Done| done.expect(0).object()["warnings"].to_string();
    assert!(warnings(shard(7, 1)).contains("until every shard has run again"));
    refused(run(&dev, "--json backup verify saved"), 3, "a stale run");
    assert_eq!(shard(7, 0).expect(0).object()["resumed"], false);
    expect_current(&dev, "saved", "");
    assert_eq!(shard(8, 0).expect(0).object()["resumed"], true);
    refused(shard(14, 0), 2, "already holds a backup");
}

#[test]
fn a_finished_shard_is_saved_again_at_a_stronger_level_until_the_backup_is_complete() {
    let dev = one_node();
    backup(&dev, "saved --shard 0/2 --level one");
    assert_eq!(backup(&dev, "saved --shard 0/2")["resumed"], false);
    backup(&dev, "saved --shard 1/2 --level one");
    refused(
        run(&dev, "--json backup saved --shard 1/2"),
        2,
        "already holds",
    );
}

#[test]
fn a_deleted_bucket_stops_only_a_backup_that_names_it() {
    let dev = one_node();
    run(&dev, "bucket create scratch --mode lww").expect(0);
    put_all(&dev, "scratch", 0..50, b"old");
    put_all(&dev, "default", 0..50, b"v");
    backup(&dev, "all --shard 0/2");
    backup(&dev, "named --shard 0/2 --bucket scratch");
    run(&dev, "bucket delete scratch --yes").expect(0);
    let warning = |saved: Value| saved["warnings"][0].as_str().unwrap().to_owned();
    assert!(warning(backup(&dev, "other --exclude-bucket scratch")).contains("does not exist"));
    assert!(warning(backup(&dev, "all --shard 1/2")).contains("was deleted"));
    expect_current(&dev, "all", "");

    run(&dev, "bucket create scratch --mode lww").expect(0);
    let named = run(&dev, "--json backup named --shard 1/2 --bucket scratch");
    refused(named, 3, "was deleted");
}
