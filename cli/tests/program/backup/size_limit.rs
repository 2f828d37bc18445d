//! Size limits in `annulet bucket` and in backups.

use super::{one_node, refused, run};
use crate::support::{Dev, wait_until};
use serde_json::{Value, json};

#[test]
fn a_limit_and_eviction_are_turned_on_and_off() {
    let dev = one_node();
    for (command, max_bytes, evict, grace_s) in [
        ("create a --cache 10GiB", Some(10_u64 << 30), true, 300),
        ("set a --ttl 1h --grace 1h", Some(10 << 30), true, 3_600),
        ("set a --max-bytes 2TiB", Some(2 << 40), true, 3_600),
        ("set a --no-evict", Some(2 << 40), false, 3_600),
        ("set a --evict", Some(2 << 40), true, 300),
        ("set a --max-bytes none", None, false, 300),
        (
            "create b --cache 1K --no-evict --grace 1m",
            Some(1024),
            false,
            60,
        ),
        (
            "create c --mode strong --max-bytes 1K",
            Some(1024),
            false,
            604_800,
        ),
        (
            "create d --mode lww --max-bytes 1K --evict",
            Some(1024),
            true,
            300,
        ),
    ] {
        let bucket = object(&dev, &format!("bucket {command}"));
        assert_eq!(limit(&bucket), (max_bytes, evict), "{command}");
        assert_eq!(bucket["grace_ms"], grace_s * 1_000, "{command}");
        assert_eq!(
            bucket["grace_shortened"] == true,
            command == "set a --evict"
        );
    }
    assert_eq!(object(&dev, "bucket show a")["durability"], "async");
    assert_eq!(object(&dev, "bucket show d")["durability"], "group");
    let noted = run(&dev, "bucket set default --max-bytes 1M --evict").expect(0);
    assert!(noted.stderr.contains("from 7d to 5m"), "{noted:?}");

    for (command, why) in [
        ("create x", "--cache SIZE"),
        ("create x --cache 1.5G", "expected a size"),
        ("create x --cache 10", "at least 1 KiB"),
        ("create x --cache 1M --mode strong", "requires mode lww"),
        ("create x --mode lww --evict", "--max-bytes"),
        ("set a --evict", "--max-bytes"),
        ("set c --evict", "requires mode lww"),
        ("set d --max-bytes none --evict", "--max-bytes"),
        ("set d --max-bytes 0", "at least 1 KiB"),
        ("set d --max-bytes off", "`none`"),
        ("set d --evict --no-evict", "cannot be used with"),
    ] {
        refused(run(&dev, &format!("--json bucket {command}")), 2, why);
    }
}

#[test]
fn usage_is_shown_against_the_limit() {
    let dev = one_node();
    object(&dev, "bucket create pages --cache 4K");
    object(&dev, &format!("put k {} --bucket pages", "v".repeat(1023)));
    wait_until(|| object(&dev, "bucket show pages")["bytes"] == 1024);
    let check = |command, expected| {
        let done = run(&dev, command).expect(0);
        let words = Vec::from_iter(done.text().split_whitespace()).join(" ");
        assert!(words.contains(expected), "{words}");
    };
    check("bucket list", "1.00 KiB 4.00 KiB (evict) 25.0% 0 -");
    check("bucket list", "none - - -");
    check(
        "bucket show pages",
        "limit used 25.0% headers 0 evictions 0",
    );
}

#[test]
fn evictions_and_the_hit_ratio_are_shown() {
    let dev = one_node();
    object(&dev, "bucket create pages --cache 4K");
    object(&dev, &format!("put k {} --bucket pages", "v".repeat(2000)));
    object(&dev, "get k --bucket pages");
    run(&dev, "get missing --bucket pages").expect(1);
    object(&dev, "bucket set pages --max-bytes 1K");
    wait_until(|| {
        let shown = object(&dev, "bucket show pages");
        shown["evictions"] == 1 && shown["headers"] == 1 && shown["hit_ratio"] == 0.5
    });
    let listed = run(&dev, "bucket list").expect(0);
    assert!(listed.text().ends_with(" 50.0%"), "{listed:?}");
}

#[test]
fn a_full_quota_is_not_explained_as_overload() {
    let dev = one_node();
    object(&dev, &format!("put k {}", "v".repeat(2000)));
    object(&dev, "bucket set default --max-bytes 1K");
    wait_until(|| {
        object(&dev, "delete new");
        run(&dev, "put new v")
            .stderr
            .contains("check the bucket's usage")
    });
}

#[test]
fn a_restore_keeps_limits_and_is_not_stopped_by_a_quota() {
    let source = one_node();
    let target = one_node();
    let pairs = Vec::from_iter((0..300).map(|key| format!("{key}={key:0100}")));
    object(&source, "bucket create pages --cache 1M --grace 1h");
    run(&source, &format!("mput {}", pairs.join(" "))).expect(0);
    object(&source, "bucket set default --max-bytes 1K");
    object(&source, "backup saved");
    let backup = source.place.path("saved");
    std::fs::rename(backup, target.place.path("saved")).unwrap();
    let check = |flags: &str, name: &str, quota, warnings: usize| {
        let restored = object(&target, &format!("restore saved{flags}"));
        assert_eq!(restored["keys"], 300);
        let found = restored["warnings"].as_array().unwrap();
        assert_eq!(found.len(), warnings, "{restored}");
        assert!(json!(found).to_string().contains("exceeds its quota"));
        let show = || object(&target, &format!("bucket show {name}"));
        assert_eq!(limit(&show()), (Some(quota), false));
        wait_until(|| show()["keys"] == 300);
    };
    check("", "default", 1024, 1);
    let pages = object(&target, "bucket show pages");
    assert_eq!(limit(&pages), (Some(1 << 20), true));
    assert_eq!(pages["grace_ms"], 3_600_000);
    check(" --bucket default --as new", "new", 1024, 1);

    // A bucket with data keeps its own quota, which would refuse the deleted key.
    object(&target, "bucket set default --max-bytes 2K");
    object(&target, "delete 7");
    check(" --overwrite", "default", 2048, 2);
    object(&target, "get 7");
}

#[track_caller]
fn object(dev: &Dev, command: &str) -> Value {
    run(dev, &format!("--json {command}")).expect(0).object()
}

fn limit(bucket: &Value) -> (Option<u64>, bool) {
    (
        bucket["max_bytes"].as_u64(),
        bucket["evict"].as_bool().unwrap(),
    )
}
