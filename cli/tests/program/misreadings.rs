//! Input that could be misread in silence, and names that could steer a terminal.

use crate::support::{Dev, Done, Place};
use serde_json::Value;

#[test]
fn the_last_row_of_a_key_wins_even_if_it_has_expired() {
    let dev = one_node();
    dev.run(&["put", "before", "x"]).expect(0);
    let rows = "id,end,ttl\nended,,60\nback,,60\nended,2020-01-01T00:00:00Z,\n\
                back,2020-01-01T00:00:00Z,\nback,,7200\nbefore,2020-01-01T00:00:00Z,\n";
    dev.place.write("rows.csv", rows);
    let import = "import rows.csv --key id --expires-at end --ttl-field ttl --allow-repeated-keys";
    let done = dev.run(&Vec::from_iter(import.split(' '))).expect(0);
    assert!(done.text().ends_with("lifetimes from 1m to 2h"), "{done:?}");
    assert!(
        done.stderr
            .contains("3 rows (line 4, line 5, line 6) repeated"),
        "{done:?}"
    );
    for (key, code) in [("ended", 1), ("back", 0), ("before", 0)] {
        dev.run(&["get", key]).expect(code);
    }
}

#[test]
fn an_ambiguous_file_stores_nothing_until_it_gets_the_flag_that_the_refusal_names() {
    let dev = one_node();
    let row = |field: &str, value: &str| format!("id,v,{field}\nk,x,{value}\n");
    let date = row("end", "2100-01-01");
    let leased = r#"{"key":"aw==","mod_revision":2,"value":"eA==","lease":7}"#;
    // The ambiguous row follows more rows than are stored at once.
    let late = format!(
        "{}{{\"id\":\"z\",\"ttl\":5}}",
        "{\"id\":\"k\"}\n".repeat(2_000)
    );
    let time = "csv --key id --expires-at end";
    let ttl = "csv --key id --ttl-field ttl";
    for (case, (file, flags, settling, expires)) in [
        (date.clone(), "csv --key id", "", false),
        (
            row("expires", "2020"),
            "csv --key id",
            "--allow-no-expiry",
            false,
        ),
        (row("ttl", "600"), "csv --key id", "--ttl-field ttl", true),
        (late, "jsonl --key id", "--ttl-field ttl", false),
        (
            r#"{"id":"k"}"#.into(),
            "jsonl --key id --expires-at edn",
            "--allow-no-expiry",
            false,
        ),
        (date, time, "--time-zone UTC", true),
        (
            row("end", "4.1E+12"),
            time,
            "--expiry-numbers decimal",
            true,
        ),
        (row("ttl", "86.400"), ttl, "--expiry-numbers grouped", true),
        (row("ttl", "0"), ttl, "--zero-expiry never", false),
        (row("ttl", "-2"), ttl, "--negative-expiry never", false),
        (row("ttl", "30M"), ttl, "--ttl-unit min", true),
        (
            row("ttl_h", "1"),
            "csv --key id --ttl-field ttl_h",
            "--ttl-unit h",
            true,
        ),
        (leased.into(), "jsonl", "--ttl 1h", true),
        (leased.into(), "jsonl", "--allow-no-expiry", false),
        (
            "id,v\nj,\"x\nk,y\"\n".into(),
            "csv --key id",
            "--no-quoting",
            false,
        ),
        (
            "id,v\nk,\"x\nj,y\"\n".into(),
            "csv --key id",
            "--quoted-newlines",
            false,
        ),
    ]
    .into_iter()
    .enumerate()
    {
        dev.place.write("rows", file);
        check_settled(&dev, case, flags, settling, expires);
    }
}

/// The file `rows` is refused unless it gets the `settling` flag.
fn check_settled(dev: &Dev, case: usize, flags: &str, settling: &str, expires: bool) {
    let import = format!("import rows --prefix {case}: --format {flags}");
    let get = || run(dev, &format!("get {case}:k --json"));
    if let Some(flag) = settling.split_whitespace().next() {
        let refused = run(dev, &import).expect(2);
        assert!(refused.stderr.contains(flag), "{import}: {refused:?}");
        get().expect(1);
    }
    let done = run(dev, &format!("{import} {settling}")).expect(0);
    assert!(!done.stderr.contains("quot"), "{done:?}");
    let entry = get().expect(0).object();
    assert_eq!(entry["expires_at_ms"].is_u64(), expires, "{import}");
}

#[test]
fn an_ambiguous_row_in_a_pipe_stops_the_import_before_it_is_stored() {
    let dev = one_node();
    for (before, code) in [(1, 2), (1_024, 3)] {
        let rows = String::from_iter((0..before).map(|id| format!("{{\"id\":{id}}}\n")));
        let rows = rows + r#"{"id":"k","ttl":5}"#;
        let import = ["import", "-", "--key", "id"];
        let refused = dev.place.run_with(&import, rows.as_bytes()).expect(code);
        assert!(refused.stderr.contains("--ttl-field"), "{refused:?}");
        run(&dev, "get k").expect(1);
    }
}

#[test]
fn local_dates_follow_daylight_saving_time() {
    let dev = one_node();
    dev.place
        .write("rows.csv", "id,end\nwinter,2099-01-01\nsummer,2099-07-01\n");
    let import = "import rows.csv --key id --expires-at end --time-zone local";
    let mut import = dev.place.command(&Vec::from_iter(import.split(' ')));
    import.env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3");
    assert!(import.output().unwrap().status.success());
    for (key, utc_hour) in [("winter", 23), ("summer", 22)] {
        let entry = run(&dev, &format!("get {key} --json")).object();
        let at_ms = entry["expires_at_ms"].as_u64().unwrap();
        assert_eq!(at_ms / 3_600_000 % 24, utc_hour);
    }
}

#[test]
fn an_export_to_a_directory_drops_ttls_only_on_request() {
    let dev = one_node();
    run(&dev, "put code 1 --ttl 1h").expect(0);
    let refused = run(&dev, "export first/").expect(3);
    assert!(refused.stderr.contains("--drop-ttls"), "{refused:?}");
    assert!(!dev.place.path("first/code").exists());
    run(&dev, "export second/ --drop-ttls").expect(0);
    assert!(dev.place.path("second/code").exists());
}

#[test]
fn clear_empties_the_bucket_of_the_url_variable_beside_a_profile() {
    let dev = one_node();
    run(&dev, "bucket create pages --mode lww --replicas 1").expect(0);
    run(&dev, "put k v").expect(0);
    run(&dev, "put k v --bucket pages").expect(0);
    for (url, code, exists) in [
        ("annulet://127.0.0.1:1/pages", 2, 0),
        ("annulet:///pages?lazy=true", 0, 1),
    ] {
        let mut clear = dev.place.command(&["clear", "--yes"]);
        let done = clear.env("ANNULET_URL", url).output().unwrap();
        assert_eq!(done.status.code(), Some(code), "{done:?}");
        run(&dev, "exists k --bucket pages").expect(exists);
        run(&dev, "exists k").expect(0);
    }
}

#[test]
fn no_command_prints_the_control_characters_of_a_name() {
    let dev = one_node();
    let name = "shop\x1b[31m\u{9b}\r";
    let backup = format!("all/{name}");
    let check = |args: &[&str]| {
        let done = dev.run(args);
        let text = done.text().to_owned() + &done.stderr;
        assert!(
            !text.contains(['\x1b', '\u{9b}', '\r']),
            "{args:?}: {text:?}"
        );
        done
    };
    check(&["bucket", "create", name, "--mode", "lww"]).expect(0);
    check(&["put", "k", "v", "--bucket", name]).expect(0);
    check(&["backup", &backup]).expect(0);
    dev.place.write(
        &format!("{backup}/manifest.json"),
        r#"{"format": "annulet-backup"#,
    );
    check(&["backup", "list", "all"]).expect(0);
    check(&["top"]).expect(0);
    check(&["cluster", "status"]).expect(0);
    check(&["restore", &backup]).expect(3);
    check(&[name]).expect(2);
    let shown: Value = check(&["--json", "bucket", "show", name]).object();
    assert!(shown.to_string().contains("\u{9b}"), "{shown}");
}

fn one_node() -> Dev {
    Dev::start_with(&["--ephemeral", "--nodes", "1"], Place::new())
}

fn run(dev: &Dev, line: &str) -> Done {
    dev.run(&Vec::from_iter(line.split_whitespace()))
}
