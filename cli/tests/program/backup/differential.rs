//! Differential backups. `tests/system/tests/cluster/backup.rs` has those beside maintenance.

use super::*;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

#[test]
fn one_percent_of_changes_stores_at_most_two_percent_in_every_mode() {
    const KEYS: usize = 1000;
    let dev = one_node();
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut write = |mode, numbers: std::ops::Range<usize>| {
        let row = |number| {
            let mut value = vec![0; 1024];
            random.fill_bytes(&mut value);
            (format!("key-{number}").into(), value.into())
        };
        let rows: Vec<_> = numbers.map(row).collect();
        with_client(&dev, async |client| {
            let written = client.bucket(mode).multi_put(rows).await;
            assert!(written.iter().all(Result::is_ok));
        });
    };
    for mode in ["lww", "siblings", "strong"] {
        run(&dev, &format!("bucket create {mode} --mode {mode}")).expect(0);
        write(mode, 0..KEYS);
        backup(&dev, &format!("{mode}-full --bucket {mode}"));
        write(mode, KEYS - 5..KEYS + 3);
        for key in ["key-1", "key-2"] {
            run(&dev, &format!("delete {key} --bucket {mode}")).expect(0);
        }
        backup(
            &dev,
            &format!("{mode}-next --bucket {mode} --base {mode}-full"),
        );
        let [full, next] = ["full", "next"].map(|name| {
            let files = files(&dev.place.path(&format!("{mode}-{name}")));
            files
                .iter()
                .map(|file| file.metadata().unwrap().len())
                .sum::<u64>()
        });
        assert!(next * 50 <= full, "{mode}: {next} of {full} bytes");
        run(&dev, &format!("restore {mode}-next --as copy-{mode}")).expect(0);
        let all = contents(&dev);
        let of = |name: &str| {
            let entries = all.iter().filter(|((bucket, _), _)| bucket == name);
            Vec::from_iter(entries.map(|((_, key), entry)| (key, entry)))
        };
        assert!(of(mode) == of(&format!("copy-{mode}")), "{mode} differs");
    }
}

#[test]
fn buckets_of_many_chunks_restore_whole_with_other_shards_than_their_base() {
    let dev = one_node();
    fill(&dev);
    put_all(&dev, "default", 0..120, &[1; 300_000]);
    for index in 0..2 {
        backup(&dev, &format!("full --shard {index}/2"));
    }
    put_all(&dev, "default", 100..220, &[2; 300_000]);
    for command in [
        "put cart plums --bucket carts",
        "bucket delete locks --yes",
        "bucket create locks --mode strong",
        "put new key --bucket locks",
        "clear --bucket tags --yes",
    ] {
        run(&dev, command).expect(0);
    }
    assert_eq!(backup(&dev, "one --base full")["base"], "full");
    for index in 0..3 {
        backup(&dev, &format!("three --base full --shard {index}/3"));
    }
    for name in ["one", "three"] {
        expect_current(&dev, name, "");
    }
}

#[test]
fn an_unsuitable_base_is_refused_and_a_lost_one_is_named() {
    let (dev, other) = (one_node(), one_node());
    let path = |name| dev.place.path(name);
    put_all(&dev, "default", 0..20, b"v");
    backup(&dev, "full");
    backup(&dev, "next --base full/");
    backup(&other, path("foreign").to_str().unwrap());
    fs::create_dir(path("old")).unwrap();
    fs::copy(fixture().join("manifest.json"), path("old/manifest.json")).unwrap();
    for (args, why) in [
        ("new --base next", "differential backup itself"),
        ("new --base foreign", "another cluster"),
        ("new --base old", "has no tags"),
        ("sub/new --base full", "same directory"),
    ] {
        refused(run(&dev, &format!("--json backup {args}")), 2, why);
    }
    assert!(!path("new").exists());

    fs::remove_dir_all(path("full/tags")).unwrap();
    let saved = backup(&dev, "untagged --base full");
    assert!(
        saved["warnings"][0]
            .as_str()
            .unwrap()
            .contains("saved in full")
    );
    expect_current(&dev, "untagged", "");
    refused(run(&dev, "--json backup verify full"), 3, "tags/");

    fs::remove_dir_all(path("full")).unwrap();
    refused(restore(&other, &path("next"), ""), 3, "is missing");
    backup(&dev, "full");
    refused(restore(&other, &path("next"), ""), 3, "another backup now");
}

#[test]
fn one_nightly_command_takes_a_full_backup_when_it_is_due() {
    let dev = one_node();
    let base = |day: u32, hours| {
        let command = format!("--json backup nights/{day} --full-every 7d");
        run_later(&dev, hours, &command).expect(0).object()["base"].clone()
    };
    let bases = [
        base(0, 0),
        base(1, 24),
        base(6, 144),
        base(7, 167),
        base(8, 192),
    ];
    assert_eq!(json!(bases), json!([null, "0", "0", null, "7"]));
}

#[test]
fn changed_keys_are_not_read_singly_if_they_are_the_majority() {
    let dev = one_node();
    put_all(&dev, "default", 0..3000, b"old");
    backup(&dev, "full");
    put_all(&dev, "default", 300..3100, b"new");
    let reads = || counter(&dev, "annulet_reads_total ");
    let before = reads();
    backup(&dev, "most --base full");
    assert!(reads() - before < 1500, "{} reads", reads() - before);
    expect_current(&dev, "most", "");
}
