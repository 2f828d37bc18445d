//! Import and export of files for spreadsheets and other tools.

use crate::support::{Dev, Done, Place, wait_until};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::io::Write;
use std::process::Stdio;

#[test]
fn import_reads_saved_files_and_export_writes_no_formula() {
    let dev = Dev::start();
    let import = |name: &str, content: &str, flags: &[&str]| {
        dev.place.write(name, content);
        dev.run(&[&["import", name, "--key", "sku", "--prefix", name], flags].concat())
    };
    let titled = import("a.csv", "Parts;\r\n;\r\nsku; n;\r\n1; x;\r\n;;\r\n", &[]).expect(0);
    assert_eq!(
        titled.stderr,
        "note: skipped 2 lines above the header on line 3\n"
    );
    import("b.tsv", "sku\tn\n1\tx\n", &[]).expect(0);
    import("c.json", "[\n {\"sku\": \"1\",\n  \"n\": \"x\"}\n]\n", &[]).expect(0);
    import(
        "d.csv",
        "a:b\nsku:n\n1:x\n",
        &["--delimiter", ":", "--header-line", "2"],
    )
    .expect(0);
    for key in ["a.csv1", "b.tsv1", "c.json1", "d.csv1"] {
        assert_eq!(
            dev.run(&["get", key]).expect(0).text(),
            r#"{"sku":"1","n":"x"}"#
        );
    }
    import("e.json", "[]", &["--keep-spaces"]).expect(2);
    assert!(
        import("f.xlsx", "", &[])
            .expect(2)
            .stderr
            .contains("save the sheet as CSV")
    );

    dev.run(&["put", "@key", "=1+1"]).expect(0);
    dev.run(&["export", "all.csv"]).expect(0);
    let exported = std::fs::read_to_string(dev.place.path("all.csv")).unwrap();
    assert!(exported.contains("\n,,QGtleQ==,PTErMQ==,\n"), "{exported}");
    dev.run(&["import", "all.csv", "--prefix", "copy:"])
        .expect(0);
    assert_eq!(dev.run(&["get", "copy:@key"]).expect(0).text(), "=1+1");
}

#[test]
fn rows_that_do_not_become_keys_of_their_own_are_reported() {
    let dev = one_node();
    let import = |flags: &str, input: &str| {
        let command = format!("import - --format csv --key sku --value item {flags}");
        run(&dev, &command, input)
    };
    let stray = "sku,item\na,\"nut\nb,bolt\nc,3\" nail\nd,pin\n";
    let summary = import("--json", stray).expect(3).object();
    assert_eq!(summary["stored"], 1);
    assert_eq!(summary["problems"][0]["line"], 2);
    assert_eq!(summary["problems"][0]["last_line"], 4);
    dev.run(&["get", "a"]).expect(1);
    let strict = import("--strict", stray).expect(3);
    assert!(strict.stderr.contains("--no-quoting"), "{strict:?}");
    let summary = import("--json --no-quoting", stray).expect(0).object();
    assert_eq!(summary["stored"], 4);
    assert_eq!(summary["warnings"], json!([]));
    assert_eq!(dev.run(&["get", "a"]).text(), "\"nut");

    let flags = "--prefix p: --allow-repeated-keys";
    let done = import(flags, "sku,item\na,1\nsku,item\n b,2\na,3\n").expect(0);
    for warning in [
        "(line 3) that repeated the header",
        "(line 4) with spaces",
        "(line 5) repeated an earlier key",
    ] {
        assert!(done.stderr.contains(warning), "{done:?}");
    }
    assert_eq!(dev.run(&["get", "p:a"]).text(), "3");
    dev.run(&["get", "p:sku"]).expect(1);
}

#[test]
fn an_export_can_be_piped_into_an_import() {
    let dev = one_node();
    dev.run(&["put", "k", "v"]).expect(0);
    let exported = dev.run(&["export", "-"]).expect(0);
    assert!(exported.stderr.contains("exported 1 key ("), "{exported:?}");
    run(&dev, "import - --prefix copy:", exported.text()).expect(0);
    assert_eq!(dev.run(&["get", "copy:k"]).text(), "v");
    assert!(run(&dev, "import -", "").stderr.contains("has no rows"));
    run(&dev, "import - --resume state", "").expect(2);
    run(&dev, "import - --format folder", "").expect(2);

    // An import that stops must exit although its input stays open.
    let mut command = dev.place.command(&["import", "-", "--strict"]);
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let invalid = format!("{:300}\n", 1).repeat(1_030);
    input.write_all(invalid.as_bytes()).ok();
    let child = RefCell::new(child);
    wait_until(|| child.borrow_mut().try_wait().unwrap().is_some());
    Done::of(child.into_inner()).expect(3);
}

#[test]
fn an_import_stops_at_a_quota_and_resumes_when_it_is_raised() {
    let dev = one_node();
    let run = |command: &str| run(&dev, command, "");
    let rows = String::from_iter((0..1_100).map(|key| format!("{{\"id\":{key}}}\n")));
    dev.place.write("in.jsonl", rows);
    for mode in ["lww", "siblings", "strong"] {
        let in_bucket = |command: &str| run(&format!("{command} --bucket {mode}"));
        run(&format!(
            "bucket create {mode} --mode {mode} --max-bytes 1K"
        ))
        .expect(0);
        in_bucket(&format!("put large {:02000}", 0)).expect(0);
        wait_until(|| {
            in_bucket("delete probe");
            in_bucket("put probe v").stderr.contains("quota")
        });
        let import = || in_bucket("import in.jsonl --key id --resume state");
        let stopped = import().expect(3);
        assert!(stopped.text().contains("stopped early"), "{stopped:?}");
        assert!(stopped.stderr.contains("--max-bytes"), "{stopped:?}");
        assert!(!stopped.stderr.contains("retrying"), "{stopped:?}");
        run(&format!("bucket set {mode} --max-bytes none")).expect(0);
        assert!(import().expect(0).text().starts_with("stored 1100 of 1100"));
    }
}

#[test]
fn imported_rows_expire_by_the_fields_that_flags_name() {
    let dev = one_node();
    let run = |command: &str| run(&dev, command, "");
    let expiry = |key: &str| {
        let entry = run(&format!("get {key} --json")).expect(0).object();
        entry["expires_at_ms"].as_u64()
    };
    let rows = [
        ("past", "2019-03-01T00:00:00Z", ""),
        ("future", "2100-01-01T00:00:00Z", ""),
        ("day", "", "86400"),
        ("forever", "", "-1"),
        ("unset", "", ""),
    ];
    let lines = rows.map(|(id, expires, ttl)| format!("{id},x,{expires},{ttl}\n"));
    let table = format!("id,v,expires,ttl\n{}", lines.concat());
    dev.place.write("in.csv", table);
    let map =
        rows.map(|(id, expires, ttl)| (id, json!({"v": "x", "expires": expires, "ttl": ttl})));
    dev.place
        .write("in.json", Value::from_iter(map).to_string());
    for (prefix, source) in [("a:", "in.csv --key id"), ("b:", "in.json --map")] {
        let import = format!("import {source} --value v --prefix {prefix} --json");
        let flags = "--expires-at expires --ttl-field ttl --ttl 2d";
        let summary = run(&format!("{import} {flags}")).expect(0).object();
        assert_eq!([&summary["stored"], &summary["expired"]], [4, 1]);
        assert_eq!(summary["warnings"], json!([]));
        run(&format!("get {prefix}past")).expect(1);
        assert_eq!(run(&format!("get {prefix}future")).text(), "x");
        let expiry = |key: &str| expiry(&format!("{prefix}{key}"));
        assert_eq!(expiry("future"), Some(4_102_444_800_000));
        assert_eq!(expiry("forever"), None);
        let apart_ms = expiry("unset").unwrap() - expiry("day").unwrap();
        assert_eq!((apart_ms as f64 / 86_400_000.0).round(), 1.0);
    }

    dev.place.write("bad.csv", "id,end\na,soon\n");
    let import = "import bad.csv --key id --resume state --strict";
    run(&format!("{import} --expires-at end")).expect(3);
    let changed = run(import).expect(2);
    assert!(changed.stderr.contains("expires_at was end"), "{changed:?}");
}

#[test]
fn an_import_says_how_it_read_a_file_and_what_the_file_lacks() {
    let dev = one_node();
    let run = |command: &str| run(&dev, command, "");
    dev.place.write("in.TSV", "a\tnut, M5\nb\tbolt, M8\n");
    let done = run("import in.TSV --no-header --key 1 --value 2").expect(0);
    assert!(done.stderr.contains(r"the delimiter '\t'"), "{done:?}");
    assert_eq!(run("get b").text(), "bolt, M8");

    let page = |key: &str, more: bool| {
        let entry = json!({"key": key, "mod_revision": 2, "value": "eA=="});
        json!({"count": 1, "header": {"cluster_id": 1}, "kvs": [entry], "more": more})
    };
    let pages = format!("{}\n{}\n", page("Yw==", false), page("ZA==", true));
    dev.place.write("etcd.json", pages);
    let done = run("import etcd.json").expect(3);
    assert!(done.stderr.contains("warning: the etcd dump is incomplete"));
    assert_eq!(run("get d").text(), "x");

    dev.place.write("kv.snap", b"\x1f\x8b\x08\0\0\0\0\0\0\xff");
    let refused = run("import kv.snap").expect(2);
    assert!(refused.stderr.contains("Consul snapshot"), "{refused:?}");
}

fn one_node() -> Dev {
    Dev::start_with(&["--ephemeral", "--nodes", "1"], Place::new())
}

fn run(dev: &Dev, command: &str, input: &str) -> Done {
    let args: Vec<_> = command.split_whitespace().collect();
    dev.place.run_with(&args, input.as_bytes())
}
