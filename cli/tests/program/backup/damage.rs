//! A corrupt or missing chunk never costs the last backup that restores.

use super::*;

fn flip_a_bit(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    bytes[9] ^= 1;
    fs::write(file, bytes).unwrap();
}

#[test]
fn a_backup_that_fails_verification_is_not_current_a_base_or_in_the_floor() {
    for shards in [&[""][..], &[" --shard 0/2", " --shard 1/2"]] {
        let dev = one_node();
        put_all(&dev, "default", 0..50, b"v");
        let night = |name: &str, flags: &str| {
            let save = |shard| run(&dev, &format!("backup root/{name} --verify{flags}{shard}"));
            shards.iter().map(|shard| save(shard).code).max().unwrap()
        };
        let nightly = " --full-every 7d";
        assert_eq!(
            [night("a", ""), night("b", ""), night("c", nightly)],
            [0; 3]
        );
        let mut chunks = files(&dev.place.path("root/b")).into_iter();
        let chunk = chunks.find(|file| file.extension().unwrap() == "zst");
        flip_a_bit(chunk.as_ref().unwrap());
        assert_eq!(night("d", nightly), 3);
        assert_eq!(states(&dev), "a=complete b=corrupt c=corrupt d=corrupt");
        assert_eq!(gauges(&dev), (3, start_of(&backup(&dev, "verify root/a"))));
        let pruned = backup(&dev, "prune root --keep-last 1 --dry-run");
        assert_eq!(pruned["deleted"], json!(["c"]));
        let named = run(&dev, "--json backup root/e --base root/b");
        refused(named, 2, "has failed verification");
        assert_eq!(night("e", nightly), 0);
        assert_eq!(backup(&dev, "verify root/e")["base"], "a");

        flip_a_bit(chunk.as_ref().unwrap());
        backup(&dev, "verify root/c");
        assert_eq!(gauges(&dev).0, 0, "a repaired file counts again");
        flip_a_bit(chunk.as_ref().unwrap());
        run(&dev, "backup verify root/b").expect(3);
        backup(&dev, "prune root --keep-last 7");
        assert_eq!(fs::read_dir(dev.place.path("root")).unwrap().count(), 2);
        expect_current(&dev, "root/e", "");
    }
}

#[test]
fn a_retry_replaces_a_backup_that_has_just_failed_verification() {
    let dev = one_node();
    put_all(&dev, "default", 0..50, b"v");
    backup(&dev, "root/a");
    flip_a_bit(&files(&dev.place.path("root/a/data"))[0]);
    let nightly = "backup root/b --full-every 7d --verify";
    run(&dev, nightly).expect(3);
    run(&dev, "backup root/b").expect(2);
    run_later(&dev, 7, nightly).expect(2);
    run(&dev, nightly).expect(0);
    assert_eq!(states(&dev), "a=corrupt b=complete");
    expect_current(&dev, "root/b", "");
}

#[test]
fn a_retry_accepts_only_a_recent_backup_that_it_could_have_saved() {
    let dev = one_node();
    run(&dev, "bucket create other --mode lww").expect(0);
    let saved = backup(&dev, "a --level one");
    backup(&dev, "b");
    let again = backup(&dev, "a --verify --level one");
    assert_eq!(again["sha256"], saved["sha256"]);
    for flags in ["", " --level one --bucket other", " --level one --base b"] {
        let retry = run(&dev, &format!("--json backup a --verify{flags}"));
        refused(retry, 2, "already holds a backup");
    }
    run_later(&dev, 7, "backup b --verify").expect(2);
    let elsewhere = format!("backup {} --verify", dev.place.path("b").display());
    run(&one_node(), &elsewhere).expect(2);
}

#[test]
fn pruning_relies_on_no_backup_whose_chunk_is_missing() {
    let dev = one_node();
    put_all(&dev, "default", 0..50, b"v");
    for args in ["a", "b", "c", "d --base root/c"] {
        backup(&dev, &format!("root/{args}"));
    }
    fs::remove_dir_all(dev.place.path("root/c/data")).unwrap();
    for flags in [" --dry-run", ""] {
        assert!(!states(&dev).contains("corrupt"));
        let pruned = backup(&dev, &format!("prune root --keep 1ms --keep-last 0{flags}"));
        assert_eq!(pruned["deleted"], json!(["a"]));
    }
    assert_eq!(states(&dev), "b=complete c=corrupt d=corrupt");
}

#[test]
fn pruning_writes_no_byte_to_a_directory() {
    let dev = one_node();
    put_all(&dev, "default", 0..50, b"v");
    for args in ["a --shard 0/2", "a --shard 1/2", "b", "c"] {
        backup(&dev, &format!("root/{args}"));
    }
    // Like a full disk, the limit refuses every write to a file.
    let mut prune = std::process::Command::new("sh");
    prune.args([
        "-c",
        r#"ulimit -f 0 && exec "$0" backup prune "$1" --keep 1ms --keep-last 0"#,
    ]);
    prune.arg(env!("CARGO_BIN_EXE_annulet"));
    let output = prune.arg(dev.place.path("root")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(fs::read_dir(dev.place.path("root")).unwrap().count(), 1);
}
