//! Buckets with key groups. `tests/system/tests/cluster/backup.rs` has a cluster without them.

use super::*;
use annulet::Mode;
use annulet::admin::BucketSpec;
use annulet_protocol::size_limit::BYTES_MAX;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

#[test]
fn a_restore_keeps_the_groups_of_every_mode_and_only_they_raise_the_format_version() {
    let dev = one_node();
    fill_groups(&dev);
    backup(&dev, "full --verify");
    for bucket in MODES.map(|mode| mode.to_string()) {
        run(&dev, &format!("delete user:1/b --bucket {bucket}")).expect(0);
        run(&dev, &format!("put user:1/d new --bucket {bucket}")).expect(0);
    }
    for index in 0..2 {
        backup(&dev, &format!("next --base full --shard {index}/2"));
    }
    backup(&dev, "plain --bucket default");
    backup(&dev, "plain-next --bucket default --base plain");
    let names = ["full", "next/0-of-2", "next/1-of-2", "plain", "plain-next"];
    let versions = names.map(|name| manifest(&dev, name)["version"].clone());
    assert_eq!(versions, [3, 3, 3, 1, 2]);

    let target = one_node();
    let restored = restore(&target, &dev.place.path("next"), "").expect(0);
    assert_eq!(restored.object()["warnings"], json!([]));
    assert_eq!(contents(&target), contents(&dev));
    for mode in MODES {
        assert_eq!(groups(&target, &mode.to_string()), Some(('/', 1 << 20)));
    }
}

#[test]
fn a_backup_of_format_3_is_restored() {
    let (expected, target) = (one_node(), one_node());
    fill_groups(&expected);
    restore(&target, &fixture().with_file_name("format-3"), "").expect(0);
    assert_eq!(contents(&target), contents(&expected));
    assert_eq!(groups(&target, "strong"), Some(('/', 1 << 20)));
}

#[test]
fn a_bucket_with_another_separator_is_refused_before_anything_is_written() {
    let dev = one_node();
    fill_groups(&dev);
    backup(&dev, "saved");
    run(&dev, "bucket delete lww --yes").expect(0);
    run(&dev, "bucket delete strong --yes").expect(0);
    create(&dev, "strong", Mode::Strong, ':');
    let before = (policies(&dev), contents(&dev));
    for (flags, why) in [
        ("", "':', but the backup has the group separator '/'"),
        ("--prepare", "strong has the group separator ':'"),
        ("--bucket strong --prefix user", "the group separator ':'"),
        ("--bucket lww --as default", "has no group separator, but"),
        ("--bucket default --as strong", "backup has no group"),
    ] {
        let flags = format!("--overwrite {flags}");
        refused(restore(&dev, "saved".as_ref(), &flags), 2, why);
    }
    assert_eq!((policies(&dev), contents(&dev)), before);
}

#[test]
fn a_group_of_several_chunks_is_saved_whole_and_then_only_its_changes() {
    check_large_group(300, 100_000);
}

#[test]
#[ignore = "long tier"]
fn long_tier_a_group_of_200_mb_is_saved_whole_and_then_only_its_changes() {
    check_large_group(200_000, 1000);
}

fn check_large_group(keys: usize, value_bytes: usize) {
    let dev = one_node();
    create(&dev, "chats", Mode::Lww, '/');
    write(&dev, "chats", "room", 0..keys, value_bytes);
    for neighbor in 0..20 {
        write(&dev, "chats", &format!("room{neighbor}"), 0..2, 10);
    }
    let full = backup(&dev, "root/full --verify");
    let lengths = own_chunks(&dev, "root/full", "raw_bytes");
    assert!(lengths.iter().all(|bytes| *bytes < 10 << 20), "{lengths:?}");

    let changed = (0..8).map(|part| part * keys / 8);
    write(
        &dev,
        "chats",
        "room",
        changed.chain([keys]),
        value_bytes + 1,
    );
    run(&dev, "delete room/0000001 --bucket chats").expect(0);
    let next = backup(&dev, "root/next --base root/full --verify");
    assert_eq!(next["keys"], keys + 40);
    assert_eq!(own_chunks(&dev, "root/next", "keys"), [9]);
    let [full, next] = [full, next].map(|saved| saved["stored_bytes"].as_u64().unwrap());
    assert!(20 * next < full, "{next} of {full} bytes");

    // Whole chunks are gone, and the new keys fill more than one.
    let (gone, new) = (2..2 * keys / 3, keys..keys + keys / 3);
    with_client(&dev, async |client| {
        let bucket = client.bucket("chats");
        for numbers in Vec::from_iter(gone).chunks(1000) {
            let deletes = numbers.iter().map(|one| bucket.delete(key("room", *one)));
            futures_util::future::try_join_all(deletes).await.unwrap();
        }
    });
    write(&dev, "chats", "room", new, value_bytes);
    let mut own_keys = 0;
    for index in 0..3 {
        let shard = format!("root/last --base root/full --shard {index}/3");
        backup(&dev, &shard);
        let chunks = own_chunks(&dev, &format!("root/last/{index}-of-3"), "keys");
        own_keys += chunks.iter().sum::<u64>() as usize;
    }
    assert!(own_keys < keys / 3 + keys / 50, "{own_keys} keys");
    expect_no_key(&dev.place.path("root"));

    let prune = "--json backup prune root --keep 1d --keep-last 0";
    let pruned = run_later(&dev, 48, prune).expect(0).object();
    assert_eq!(pruned["deleted"], json!(["next"]));
    expect_current(&dev, "root/last", "");
}

#[test]
fn a_backup_that_is_killed_inside_a_group_reads_only_that_group_again() {
    let dev = one_node();
    for (bucket, keys) in [("first", 120), ("second", 480)] {
        create(&dev, bucket, Mode::Lww, '/');
        write(&dev, bucket, "room", 0..keys, 100_000);
    }
    let command = ["backup", "saved", "--parallel", "1", "--rate", "6MB"];
    let running = Running::start(dev.place.command(&command));
    let written = |directory: &str, extension: &str| {
        let directory = dev.place.path("saved").join(directory);
        let found = directory.exists().then(|| files(&directory));
        let found = found.into_iter().flatten();
        Vec::from_iter(found.filter(|file| file.extension().is_some_and(|end| end == extension)))
    };
    // Two chunks of `first`, and one of `second`.
    wait_until(|| written("data", "zst").len() >= 3);
    drop(running);
    expect_no_key(&dev.place.path("saved"));
    let receipts = written("progress", "json");
    let mut versions = Vec::from_iter(receipts.iter().map(|file| read(file)["version"].as_u64()));
    versions.sort_unstable();
    assert_eq!(versions, [Some(2), Some(3)]);

    run(&dev, "put room/late v --bucket first").expect(0);
    run(&dev, "delete room/0000001 --bucket second").expect(0);
    assert_eq!(backup(&dev, "saved --verify")["resumed"], true);
    run(&dev, "delete room/late --bucket first").expect(0);
    expect_current(&dev, "saved", "");
}

#[test]
fn a_resumed_restore_repeats_only_the_chunk_of_a_group_whose_sample_has_changed() {
    let dev = one_node();
    create(&dev, "chats", Mode::Lww, '/');
    write(&dev, "chats", "room", 0..600, 35_000);
    backup(&dev, "saved");
    let saved = contents(&dev);
    let [first, second, _] = own_chunks(&dev, "saved", "keys")[..] else {
        panic!("the group does not have three chunks");
    };
    run(&dev, "bucket delete chats --yes").expect(0);
    let keys = |flags| restore(&dev, "saved".as_ref(), flags).expect(0).object()["keys"].clone();
    assert_eq!(["--prepare", "--shard 0/1"].map(keys), [0, 600]);
    write(&dev, "chats", "room", [first as usize], 1);
    assert_eq!(keys(""), second);
    assert!(contents(&dev) == saved);
}

#[test]
fn the_group_limit_is_suspended_until_a_restore_finishes_or_fails() {
    let dev = one_node();
    create(&dev, "chats", Mode::Lww, '/');
    write(&dev, "chats", "room", 0..300, 100);
    set_limit(&dev, "chats", 1024);
    backup(&dev, "saved --bucket chats");
    let saved = contents(&dev);
    let check = |flags: &str, code, limit| {
        let done = restore(&dev, "saved".as_ref(), flags).expect(code);
        assert_eq!(groups(&dev, "chats"), Some(('/', limit)), "{flags}");
        done
    };
    run(&dev, "bucket delete chats --yes").expect(0);
    check("--prepare", 0, BYTES_MAX);
    check("--shard 0/1", 0, BYTES_MAX);
    assert_eq!(check("", 0, 1024).object()["warnings"], json!([]));
    assert_eq!(contents(&dev), saved);

    // A bucket with data keeps its own limit.
    set_limit(&dev, "chats", 2048);
    check("--overwrite --prepare", 0, BYTES_MAX);
    check("--overwrite --level r=1,w=3", 2, 2048);
    let warning = "bucket chats keeps group_max_bytes 2048 instead of 1024";
    assert_eq!(check("", 0, 2048).object()["warnings"], json!([warning]));

    // An empty one gets the saved limit.
    run(&dev, "clear --bucket chats --yes").expect(0);
    check("", 0, 1024);
    assert_eq!(contents(&dev), saved);
}

fn create(dev: &Dev, bucket: &str, mode: Mode, separator: char) {
    let spec = BucketSpec {
        group_by: Some(separator),
        ..BucketSpec::new(mode)
    };
    with_client(dev, async |client| {
        client.create_bucket_with(bucket, &spec).await.unwrap();
    });
}

fn set_limit(dev: &Dev, bucket: &str, bytes: u64) {
    let spec = BucketSpec {
        group_max_bytes: Some(bytes),
        ..BucketSpec::default()
    };
    with_client(dev, async |client| {
        client.set_bucket_with(bucket, &spec).await.unwrap();
    });
}

/// A bucket's separator and group limit.
fn groups(dev: &Dev, bucket: &str) -> Option<(char, u64)> {
    let mut found = None;
    with_client(dev, async |client| {
        let spec = client.bucket_spec(bucket).await.unwrap();
        found = spec.group_by.zip(spec.group_max_bytes);
    });
    found
}

/// Creates a small grouped bucket of each mode. The fixture of format 3 holds this data.
fn fill_groups(dev: &Dev) {
    for mode in MODES {
        let bucket = mode.to_string();
        create(dev, &bucket, mode, '/');
        set_limit(dev, &bucket, 1 << 20);
        let pairs = "user:1=a user:1/=b user:1/b=c user:1/b/c=d user:2/a=e /=f";
        run(dev, &format!("mput {pairs} --bucket {bucket}")).expect(0);
    }
    run(dev, "put user:2/a sibling --bucket siblings").expect(0);
}

fn key(group: &str, number: usize) -> Bytes {
    format!("{group}/{number:07}").into()
}

/// Writes values that do not compress.
fn write(
    dev: &Dev,
    bucket: &str,
    group: &str,
    numbers: impl IntoIterator<Item = usize>,
    value_bytes: usize,
) {
    let row = |number: &usize| {
        let mut value = vec![0; value_bytes];
        ChaCha8Rng::seed_from_u64(*number as u64).fill_bytes(&mut value);
        (key(group, *number), Bytes::from(value))
    };
    with_client(dev, async |client| {
        for batch in Vec::from_iter(numbers).chunks(1000) {
            for written in client.bucket(bucket).multi_put(batch.iter().map(row)).await {
                written.unwrap();
            }
        }
    });
}

fn read(file: &Path) -> Value {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

fn manifest(dev: &Dev, name: &str) -> Value {
    read(&dev.place.path(name).join("manifest.json"))
}

/// A field of each chunk that a backup has saved itself.
fn own_chunks(dev: &Dev, name: &str, field: &str) -> Vec<u64> {
    let manifest = manifest(dev, name);
    let buckets = manifest["contents"]["buckets"].as_array().unwrap().iter();
    let chunks = buckets.flat_map(|bucket| bucket["chunks"].as_array().unwrap());
    let own = chunks.filter(|chunk| chunk["kept"].is_null());
    own.map(|chunk| chunk[field].as_u64().unwrap()).collect()
}

/// Checks that no manifest, receipt or plan names the group, as text, in hexadecimal or as bytes.
fn expect_no_key(directory: &Path) {
    let mut files = files(directory);
    files.retain(|file| file.extension().is_some_and(|end| end == "json"));
    assert!(!files.is_empty());
    for file in files {
        let text = read(&file).to_string();
        for name in ["room", "726f6f6d2f", "114,111,111,109"] {
            assert!(!text.contains(name), "{text}");
        }
    }
}

const MODES: [Mode; 3] = [Mode::Lww, Mode::Siblings, Mode::Strong];
