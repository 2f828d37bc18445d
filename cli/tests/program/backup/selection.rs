//! Restoring some keys into a bucket that is in use.

use super::{contents, fixture, one_node, restore, run};
use crate::support::{Dev, Running, wait_until};
use bytes::Bytes;
use serde_json::json;
use std::fs::{self, File};

#[test]
fn selective_restore_recreates_only_the_selected_deleted_keys() {
    let dev = Dev::start();
    let run = |line: &str| dev.run(&Vec::from_iter(line.split(' ')));
    for mode in ["lww", "siblings", "strong"] {
        let call = |line: &str| run(&format!("{line} --bucket in-{mode}"));
        run(&format!("bucket create in-{mode} --mode {mode}")).expect(0);
        for key in ["a:1", "a:2", "a:3", "b:1"] {
            call(&format!("put {key} old")).expect(0);
        }
        call(&format!("backup saved-{mode}")).expect(0);
        let counted = call("--json delete-prefix a: --dry-run").expect(0).object();
        assert_eq!(counted, json!({ "deleted": 0, "would_delete": 3 }));
        assert_eq!(call("--json clear").expect(0).object()["deleted"], 4);
        call("put a:2 new").expect(0);
        run(&format!("bucket set in-{mode} --ttl 7d")).expect(0);

        let restore = |more: &str| call(&format!("--json restore saved-{mode} {more}"));
        let counts = |more: &str| {
            let done = restore(more).expect(0).object();
            json!([done["restored"], done["keys"], done["existing"]])
        };
        restore("--writers-stopped").expect(2);
        assert_eq!(counts("--prefix a: --dry-run"), json!([false, 2, 1]));
        call("get a:1").expect(1);
        if mode == "lww" {
            restore("--key a:1").expect(2);
        }
        assert_eq!(counts("--key a:1 --writers-stopped"), json!([true, 1, 0]));
        assert_eq!(counts("--prefix a: --writers-stopped"), json!([true, 1, 2]));
        for (key, value) in [("a:1", "old"), ("a:2", "new"), ("a:3", "old")] {
            assert_eq!(call(&format!("get {key}")).expect(0).text().trim(), value);
        }
        call("get b:1").expect(1);
        let policy = run(&format!("--json bucket show in-{mode}")).expect(0);
        assert_eq!(policy.object()["ttl_ms"], 7 * 86_400_000);
    }
}

#[test]
fn selective_restore_creates_a_missing_bucket_without_a_confirmation() {
    let dev = one_node();
    let flags = "--bucket default --as new --key empty";
    for more in ["--dry-run", ""] {
        let done = restore(&dev, &fixture(), &format!("{flags} {more}"));
        assert_eq!(done.expect(0).object()["keys"], 1);
    }
    assert_eq!(values(&dev, "new", "empty"), [""]);
}

#[test]
#[ignore = "long tier"]
fn long_tier_a_retried_selective_restore_keeps_live_values_and_saved_siblings() {
    check_every_kind_of_bucket(false);
}

#[test]
#[ignore = "long tier"]
fn long_tier_a_resumed_selective_restore_keeps_live_values_and_saved_siblings() {
    check_every_kind_of_bucket(true);
}

fn check_every_kind_of_bucket(is_resumed: bool) {
    for kind in ["siblings", "siblings --merge lww", "lww", "strong"] {
        let dev = deleted_keys_in_a_full_bucket(kind);
        let call = |line: &str| run(&dev, &format!("{line} --bucket carts")).expect(0);
        let command = "restore saved --prefix cart: --writers-stopped";
        let restore = start_until_refused(&dev, &format!("{command} --bucket carts"));
        restore.signal(if is_resumed { "KILL" } else { "STOP" });
        run(&dev, "bucket set carts --max-bytes none").expect(0);
        call("put cart:live new");
        // The state after a write that was applied, but whose acknowledgement was lost.
        let has_siblings = kind.starts_with("siblings");
        call(&format!(
            "put cart:begun {}",
            if has_siblings { "a" } else { "b" }
        ));
        if is_resumed {
            call(command);
        } else {
            restore.signal("CONT");
            assert_eq!(restore.ended(), 0, "{kind}");
        }

        let saved: &[&str] = if has_siblings {
            &["a", "a", "b"]
        } else {
            &["b"]
        };
        assert_eq!(values(&dev, "carts", "cart:untouched"), saved, "{kind}");
        assert_eq!(values(&dev, "carts", "cart:begun"), saved, "{kind}");
        assert_eq!(values(&dev, "carts", "cart:resolved"), ["a"], "{kind}");
        let live = if kind == "siblings" { saved } else { &[] };
        let live = [live, &["new"]].concat();
        assert_eq!(values(&dev, "carts", "cart:live"), live, "{kind}");
    }
}

/// Saves four keys with the values `a`, `a` and `b`, and deletes three. The fourth keeps only `a`.
fn deleted_keys_in_a_full_bucket(kind: &str) -> Dev {
    let dev = one_node();
    let call = |line: &str| run(&dev, &format!("{line} --bucket carts"));
    run(&dev, &format!("bucket create carts --mode {kind}")).expect(0);
    for value in ["a", "a", "b"] {
        for key in ["untouched", "begun", "resolved", "live"] {
            call(&format!("put cart:{key} {value}")).expect(0);
        }
    }
    call("backup saved").expect(0);
    call("delete-prefix cart:").expect(0);
    call("put cart:resolved a").expect(0);
    call(&format!("put filler {}", "v".repeat(2000))).expect(0);
    run(&dev, "bucket set carts --max-bytes 1K").expect(0);
    wait_until(|| {
        call("delete probe");
        call("put probe v").stderr.contains("quota")
    });
    dev
}

/// Returns a restore that is pausing before a retry.
fn start_until_refused(dev: &Dev, command: &str) -> Running {
    let log = dev.place.path("restore.log");
    let mut command = dev.place.command(&Vec::from_iter(command.split(' ')));
    command.stderr(File::create(&log).unwrap());
    let restore = Running::start(command);
    wait_until(|| fs::read_to_string(&log).unwrap().contains("a batch in 2s"));
    restore
}

/// The sorted siblings of a key.
fn values(dev: &Dev, bucket: &str, key: &'static str) -> Vec<String> {
    let (_, siblings) = &contents(dev)[&(bucket.to_owned(), key.into())];
    let text = |(value, _): &(Bytes, _)| String::from_utf8(value.to_vec()).unwrap();
    siblings.iter().map(text).collect()
}
