//! Home regions in `annulet bucket`, in plans and in backups.

use super::{one_node, refused, restore, run};
use crate::support::{Dev, Place};
use serde_json::{Value, json};

#[test]
fn a_bucket_is_homed_or_pinned_but_never_moved() {
    let dev = two_regions();
    for (command, regions) in [
        ("create a --mode strong --regions us", json!(["us"])),
        ("create b --mode strong", json!([])),
        ("set b --regions current", json!(["eu", "us"])),
        ("set b --regions all", json!([])),
    ] {
        let bucket = object(&dev, &format!("bucket {command}"));
        assert_eq!(bucket["regions"], regions, "{command}");
    }
    for (command, why) in [
        ("create x --mode lww --regions EU", "`eu`"),
        ("create x --mode lww --regions ap", "`ap`"),
        ("set a --regions eu", "move"),
        ("set a --regions all", "move"),
    ] {
        refused(run(&dev, &format!("--json bucket {command}")), 2, why);
    }
    let plan = object(&dev, "cluster plan --join z:1:ap");
    assert_eq!(plan["slowed_strong_buckets"], json!(["b"]));
    run(&dev, "bucket set b --regions current").expect(0);
    let plan = object(&dev, "cluster plan --join z:1:ap");
    assert_eq!(plan["slowed_strong_buckets"], json!([]));

    let only_node_of_us = &dev.servers[1].1;
    let leave = format!("--json node leave {only_node_of_us} --yes");
    refused(run(&dev, &leave), 2, "`a`");
    let allowed = object(&dev, "cluster set --regions current");
    assert_eq!(allowed["allowed_regions"], json!(["eu", "us"]));
}

#[test]
fn a_restore_keeps_a_bucket_in_its_regions_unless_told_otherwise() {
    let source = two_regions();
    object(&source, "bucket create homed --mode lww --regions us");
    object(&source, "put k v --bucket homed");
    object(&source, "backup saved --bucket homed");
    let backup = source.place.path("saved");

    restore(&source, &backup, "--bucket homed --as copy").expect(0);
    assert_eq!(
        object(&source, "bucket show copy")["regions"],
        json!(["us"])
    );
    let everywhere = restore(&source, &backup, "--bucket homed --as default");
    refused(everywhere, 2, "outside its saved regions");

    let target = one_node();
    refused(restore(&target, &backup, ""), 2, "region `us`");
    restore(&target, &backup, "--regions all").expect(0);
    assert_eq!(run(&target, "get k --bucket homed").expect(0).text(), "v");
}

fn two_regions() -> Dev {
    let args = ["--ephemeral", "--regions", "eu,us", "--nodes", "2"];
    Dev::start_with(&args, Place::new())
}

fn object(dev: &Dev, command: &str) -> Value {
    run(dev, &format!("--json {command}")).expect(0).object()
}
