//! Input that could be misread in silence, and names that could steer a terminal.

use crate::support::{Dev, Place};
use serde_json::Value;

#[test]
fn the_last_row_of_a_key_wins_even_if_it_has_expired() {
    let dev = Dev::start_with(&["--ephemeral", "--nodes", "1"], Place::new());
    dev.run(&["put", "before", "x"]).expect(0);
    let rows = "id,end,ttl\nended,,60\nback,,60\nended,2020-01-01T00:00:00Z,\n\
                back,2020-01-01T00:00:00Z,\nback,,7200\nbefore,2020-01-01T00:00:00Z,\n";
    dev.place.write("rows.csv", rows);
    let import = "import rows.csv --key id --expires-at end --ttl-field ttl";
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
fn no_command_prints_the_control_characters_of_a_name() {
    let dev = Dev::start_with(&["--ephemeral", "--nodes", "1"], Place::new());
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
