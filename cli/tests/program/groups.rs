//! Buckets with key groups, in the CLI and the HTTP gateway.

use crate::gateway::caller::Gateway;
use crate::support::{Dev, Done};
use crate::transfer::killed_half_way;
use serde_json::{Value, json};

pub(crate) fn run(dev: &Dev, command: &str) -> Done {
    dev.run(&command.split(' ').collect::<Vec<_>>())
}

#[test]
fn a_group_is_configured_listed_in_order_and_deleted() {
    let dev = Dev::start();
    settings_are_shown_and_checked(&dev);
    let put = "mput --bucket chats --timeout 30s a/3=v a/1=v a/4=v a/2=v a=v ab/1=v b/1=v";
    run(&dev, put).expect(0);
    the_cli_pages_through_a_group(&dev);
    the_gateway_pages_through_a_group(&dev);
    let delete = "delete-prefix a/ --bucket chats --json";
    let counted = run(&dev, &format!("{delete} --dry-run")).expect(0);
    assert_eq!(counted.object()["would_delete"], 4);
    assert_eq!(run(&dev, delete).expect(0).object()["deleted"], 4);
    only_the_named_groups_are_deleted(&dev);
    let cleared = run(&dev, "clear --bucket chats --json").expect(0);
    assert_eq!(cleared.object()["deleted"], 1);
}

fn only_the_named_groups_are_deleted(dev: &Dev) {
    let call = |line: &str| run(dev, &format!("{line} --bucket chats"));
    call("put a/5 v").expect(0);
    for (line, advice) in [
        ("delete-prefix a", "annulet delete-group"),
        ("delete-prefix a --dry-run", "--across-groups"),
        ("delete-group a/", "only the part before it"),
    ] {
        let refused = call(line).expect(2);
        assert!(refused.stderr.contains(advice), "{refused:?}");
    }
    let counted = call("delete-group a --dry-run --json").expect(0);
    assert_eq!(counted.object()["would_delete"], 2);
    let deleted = |line: &str| call(&format!("{line} --json")).expect(0).object()["deleted"].take();
    assert_eq!(deleted("delete-group a"), 2);
    assert_eq!(deleted("delete-prefix a --across-groups"), 1);
}

fn settings_are_shown_and_checked(dev: &Dev) {
    let created = run(dev, "bucket create chats --mode lww --group-by /").expect(0);
    assert_eq!(created.stderr, "");
    assert!(
        created.text().contains("by '/', up to 1.00 GiB each"),
        "{created:?}"
    );
    run(dev, "bucket set chats --group-max-bytes 2MiB").expect(0);
    let groups = |bucket: &Value| json!([bucket["group_by"], bucket["group_max_bytes"]]);
    let shown = run(dev, "bucket show chats --json").expect(0).object();
    assert_eq!(groups(&shown), json!(["/", 2 << 20]));
    let listed = run(dev, "bucket list --json").expect(0).object();
    assert_eq!(groups(&listed["buckets"][0]), json!([null, null]));
    assert_eq!(groups(&listed["buckets"][1]), groups(&shown));
    assert!(
        run(dev, "bucket list")
            .text()
            .contains("by '/', up to 2.00 MiB each")
    );
    for (command, expected) in [
        ("create bad --mode lww --group-by ::", "one ASCII character"),
        ("create bad --mode lww --group-by é", "one ASCII character"),
        ("create bad --mode lww --group-max-bytes 1MiB", "--group-by"),
        ("set chats --group-by :", "where the keys are stored"),
        ("set chats --group-max-bytes 0", "at least 1 KiB"),
        ("set default --group-max-bytes 1MiB", "no group separator"),
    ] {
        let done = run(dev, &format!("bucket {command}")).expect(2);
        assert!(done.stderr.contains(expected), "{done:?}");
    }
}

fn the_cli_pages_through_a_group(dev: &Dev) {
    let scan = |flags: &str| run(dev, &format!("scan --bucket chats --keys {flags}"));
    assert_eq!(scan("--prefix a/").text(), "a/1\na/2\na/3\na/4");
    assert_eq!(scan("--prefix a/ --start-after a/2").text(), "a/3\na/4");
    let newest = scan("--prefix a/ --reverse --limit 3").expect(0);
    assert_eq!(newest.text(), "a/4\na/3\na/2");
    let cursor = newest.stderr.trim_end().rsplit(' ').next().unwrap();
    let rest = scan(&format!(
        "--prefix a/ --reverse --limit 3 --cursor {cursor}"
    ));
    assert_eq!((rest.text(), rest.stderr.as_str()), ("a/1", ""));
    for (flags, expected) in [
        (format!("--prefix a/ --cursor {cursor}"), "direction"),
        ("--prefix a --reverse".into(), "separator"),
        ("--prefix a/ --start-after b/1".into(), "another group"),
    ] {
        let done = scan(&flags).expect(2);
        assert!(done.stderr.contains(expected), "{done:?}");
        assert!(!done.stderr.contains("resume later"), "{done:?}");
    }
}

fn the_gateway_pages_through_a_group(dev: &Dev) {
    let gateway = Gateway::start(dev, "--timeout 30s");
    let keys = |page: &Value| {
        let entries = page["entries"].as_array().unwrap().iter();
        Value::from_iter(entries.map(|entry| entry["key"].clone()))
    };
    let list = "/v1/kv/chats?prefix=a/&reverse=true&start_after=a/4&limit=2";
    let first = gateway.get(list).expect(200).json();
    assert_eq!(keys(&first), json!(["a/3", "a/2"]));
    assert_eq!(gateway.get(&format!("{list}&cursor=")).json(), first);
    let cursor = first["cursor"].as_str().unwrap();
    let last = gateway.get(&format!("{list}&cursor={cursor}")).json();
    assert_eq!(
        (keys(&last), &last["cursor"]),
        (json!(["a/1"]), &Value::Null)
    );
    for query in ["reverse=true", "start_after=a/1", "prefix=a/&reverse=yes"] {
        gateway.get(&format!("/v1/kv/chats?{query}")).expect(400);
    }
}

/// In a siblings bucket, a row that is stored twice would be exported twice.
#[test]
#[ignore = "long tier"]
fn long_tier_import_and_export_resume_inside_a_group() {
    let dev = Dev::start();
    run(&dev, "bucket create carts --mode siblings --group-by /").expect(0);
    let line = |number| json!({ "key": format!("user/{number:05}"), "value": "v" });
    let rows: Vec<Value> = (0..20_000).map(line).collect();
    let lines: String = rows.iter().map(|row| row.to_string() + "\n").collect();
    dev.place.write("in.jsonl", lines);
    for (command, progress) in [
        ("import in.jsonl", &["counts", "rows"][..]),
        ("export out.jsonl", &["cursor"]),
    ] {
        let command = format!("{command} --bucket carts --resume state");
        killed_half_way(
            &dev.place,
            &command.split(' ').collect::<Vec<_>>(),
            progress,
        );
        run(&dev, &command).expect(0);
    }
    let exported = std::fs::read_to_string(dev.place.path("out.jsonl")).unwrap();
    let parse = |line| serde_json::from_str::<Value>(line).unwrap();
    assert!(exported.lines().map(parse).eq(rows));
}
