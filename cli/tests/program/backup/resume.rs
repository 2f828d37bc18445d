//! A restore skips a chunk of an earlier run only while its keys are there.

use super::*;

const BUCKETS: [&str; 3] = ["default", "carts", "locks"];

/// Saves 60 keys of each mode in two chunks, and returns the contents.
fn save_and_clear(dev: &Dev) -> Contents {
    run(dev, "bucket create carts --mode siblings").expect(0);
    run(dev, "bucket create locks --mode strong").expect(0);
    for bucket in BUCKETS.into_iter().chain(["carts"]) {
        put_all(dev, bucket, 0..60, b"saved");
    }
    backup(dev, "saved --shard 0/2");
    backup(dev, "saved --shard 1/2");
    let saved = contents(dev);
    clear(dev);
    saved
}

fn clear(dev: &Dev) {
    for bucket in BUCKETS {
        run(dev, &format!("clear --bucket {bucket} --yes")).expect(0);
    }
}

/// Runs steps of a restore, and returns the number of keys that each has written.
fn steps<const N: usize>(dev: &Dev, flags: [&str; N]) -> [u64; N] {
    flags.map(|flags| {
        let restored = restore(dev, "saved".as_ref(), flags).expect(0);
        restored.object()["keys"].as_u64().unwrap()
    })
}

fn check_cleared_between_shards(dev: &Dev, saved: &Contents) {
    let [_, first] = steps(dev, ["--prepare", "--shard 0/2"]);
    assert!(first > 0);
    clear(dev);
    // With the other shard first, the buckets are not empty when the cleared one runs.
    let written = steps(
        dev,
        ["--prepare", "--shard 1/2", "--shard 0/2", "--shard 0/2", ""],
    );
    assert_eq!(written, [0, 180 - first, first, 0, 0]);
    assert!(contents(dev) == *saved);
}

#[test]
fn keys_that_were_cleared_after_their_shard_are_restored_again() {
    let dev = one_node();
    let saved = save_and_clear(&dev);
    check_cleared_between_shards(&dev, &saved);
}

#[test]
fn keys_that_were_cleared_after_their_shard_are_restored_again_with_a_node_down() {
    let dev = Dev::start();
    let saved = save_and_clear(&dev);
    signal(dev.servers[2].0, "KILL");
    check_cleared_between_shards(&dev, &saved);
}

#[test]
fn a_resumed_restore_replaces_keys_that_were_cleared_or_overwritten() {
    let dev = one_node();
    let saved = save_and_clear(&dev);
    steps(&dev, ["--prepare", "--shard 0/2", "--shard 1/2"]);
    run(&dev, "clear --bucket locks --yes").expect(0);
    run(&dev, "put other value --bucket locks").expect(0);
    put_all(&dev, "default", 0..60, b"spoilt");
    let resumed = run(&dev, "restore saved").expect(0);
    for bucket in BUCKETS {
        let is_noted = resumed.stderr.contains(&format!("keys of bucket {bucket}"));
        assert_eq!(is_noted, bucket != "carts", "{resumed:?}");
    }
    assert!(resumed.text().contains("restored them: 60 keys"));
    run(&dev, "delete other --bucket locks").expect(0);
    assert!(contents(&dev) == saved);
}

#[test]
fn the_journal_has_no_key_and_an_entry_without_a_sample_does_not_count() {
    let dev = one_node();
    let saved = save_and_clear(&dev);
    steps(&dev, ["--prepare", "--shard 0/1"]);
    let mut entries = contents(&dev);
    entries.retain(|(bucket, _), _| bucket.starts_with("annulet-restore-"));
    assert!(!format!("{entries:?}").contains("key-"));
    with_client(&dev, async |client| {
        for ((bucket, key), (value, _)) in entries {
            if let Ok(Value::Object(mut entry)) = serde_json::from_slice(&value) {
                entry.remove("sample").unwrap();
                let value = json!(entry).to_string();
                client.bucket(bucket).put(key, value).await.unwrap();
            }
        }
    });
    assert_eq!(steps(&dev, [""]), [180]);
    assert!(contents(&dev) == saved);
}

#[test]
fn a_chunk_is_skipped_while_its_last_key_to_expire_is_unchanged() {
    let dev = one_node();
    for number in 0..20 {
        let hours = if number == 11 { 2 } else { 1 };
        run(&dev, &format!("put key-{number} v --ttl {hours}h")).expect(0);
    }
    backup(&dev, "saved");
    steps(&dev, ["--prepare --overwrite", "--shard 0/1"]);
    // As if they had expired.
    for number in (0..20).filter(|number| *number != 11) {
        run(&dev, &format!("delete key-{number}")).expect(0);
    }
    assert_eq!(steps(&dev, ["--shard 0/1"]), [0]);
    run(&dev, "delete key-11").expect(0);
    assert_eq!(steps(&dev, ["--shard 0/1"]), [20]);
}
