use super::ExpiryFields;
use crate::transfer::import::rows::tests::{exported, read_with_warnings, shape};
use crate::transfer::import::rows::{JsonLayout, Rows, Shape};
use clap::{Args, Command, FromArgMatches};
use std::io::Cursor;

fn flags(line: &str) -> Shape {
    let command = ExpiryFields::augment_args(Command::new("import").no_binary_name(true));
    let matches = command.try_get_matches_from(line.split_whitespace());
    Shape {
        expiry: ExpiryFields::from_arg_matches(&matches.unwrap()).unwrap(),
        ..shape("id", Some("v"))
    }
}

fn ttl_field(name: &str) -> Shape {
    let mut shape = flags("");
    shape.expiry.ttl_field = Some(name.into());
    shape
}

fn json(file: &str, shape: Shape) -> (Vec<String>, String) {
    read_with_warnings(Rows::jsonl(Cursor::new(file.to_owned()), shape).unwrap())
}

/// Reads one row with this field as JSON Lines, an array, a map and CSV, which must agree. Returns
/// its expiry or its error, and the warnings.
#[track_caller]
fn read_field(name: &str, value: &str, shape: &Shape) -> (String, String) {
    let object = format!(r#"{{"id":"k","v":"x","{name}":{value}}}"#);
    let map = Shape {
        expiry: shape.expiry.clone(),
        map_value: Some("v".into()),
        json: JsonLayout {
            map: true,
            base64: false,
        },
        ..exported("p:")
    };
    let cell = serde_json::from_str(value).unwrap_or_else(|_| value.replace('"', "\"\""));
    let table = format!("id,v,{name}\nk,x,\"{cell}\"\n");
    let (rows, warnings) =
        read_with_warnings(Rows::csv(Cursor::new(table), shape.clone()).unwrap());
    for (file, shape) in [
        (format!("\n{object}\n"), shape.clone()),
        (format!("[\n{object}]"), shape.clone()),
        (format!("{{\n\"k\":{object}}}"), map),
    ] {
        assert_eq!(
            json(&file, shape),
            (rows.clone(), warnings.clone()),
            "{file}"
        );
    }
    let row = rows.concat();
    (row.trim_start_matches("2 p:k=x").trim().into(), warnings)
}

#[track_caller]
fn check(name: &str, value: &str, shape: &Shape, expected: &str, warning: &str) {
    let (lifetime, warnings) = read_field(name, value, shape);
    assert_eq!(lifetime, expected, "{value}");
    assert!(warnings.contains(warning), "{value}: {warnings}");
    assert_eq!(warnings.is_empty(), warning.is_empty(), "{warnings}");
}

#[test]
fn an_expiry_time_is_the_same_however_it_is_written() {
    let shape = flags("--expires-at END");
    for time in [
        "1896091200",
        "1896091200.0",
        "1.8960912e9",
        "1896091200000",
        "1896091200000000",
        "1896091200000000000",
        r#"" 1896091200 ""#,
        r#""2030-01-31T12:00:00Z""#,
        r#""2030-01-31t12:00:00.000z""#,
        r#""2030-01-31T13:30:00+01:30""#,
        r#""2030-01-31T13:00+0100""#,
        r#""2030-01-31 07:00:00-05""#,
        r#""2030-01-31 12:00:00 UTC""#,
        r#""Thu, 31 Jan 2030 12:00:00 GMT""#,
        r#"{"$date":"2030-01-31T12:00:00Z"}"#,
        r#"{"$date":1896091200000}"#,
        r#"{"$date":{"$numberLong":"1896091200000"}}"#,
        r#"{"$numberInt":"1896091200"}"#,
    ] {
        check("end", time, &shape, "until 1896091200000", "");
    }
    check("end", "1896091200.123", &shape, "until 1896091200123", "");
    check("end", "253402300799", &shape, "until 253402300799000", "");
    check("end", r#"{"$date":0}"#, &shape, "until 0", "");
}

#[test]
fn a_ttl_is_in_seconds_unless_it_or_its_name_has_a_unit() {
    for (name, ttl, expected) in [
        ("life", "90", "for 90s"),
        ("items", "1.5", "for 1.5s"),
        ("life", "0.0001", "for 1ms"),
        ("life", r#""1h 30m""#, "for 5400s"),
        ("ttl_ms", "1500", "for 1.5s"),
        ("ttlMillis", "1500", "for 1.5s"),
        ("PTTL", "1500", "for 1.5s"),
        ("ttl_days", "30", "for 2592000s"),
        ("TTL (hours)", "2", "for 7200s"),
        ("min_ttl_seconds", "90", "for 90s"),
    ] {
        check(name, ttl, &ttl_field(name), expected, "");
    }
}

#[test]
fn an_ambiguous_expiry_is_refused_until_the_flag_that_is_named_settles_it() {
    let ttl = "--ttl-field";
    let time = "--expires-at";
    let noon = r#""2030-01-31 12:00:00.5""#;
    let grouped = r#""86.400""#;
    for (flag, name, value, settling, expected) in [
        (ttl, "ttl", "0", "--zero-expiry never", "never"),
        (time, "end", "0", "--zero-expiry expired", "until 0"),
        (ttl, "ttl", "-3600", "--negative-expiry expired", "until 0"),
        (time, "end", "-2", "--negative-expiry never", "never"),
        (ttl, "ttl_min", "30", "--ttl-unit min", "for 1800s"),
        (ttl, "ttl_us", "5000", "--ttl-unit us", "for 5ms"),
        (ttl, "second_ttl_days", "1", "--ttl-unit d", "for 86400s"),
        (ttl, "ttl", r#""1h 30M""#, "--ttl-unit min", "for 5400s"),
        (ttl, "ttl", r#""1M""#, "--ttl-unit months", "for 2630016s"),
        (
            ttl,
            "ttl",
            grouped,
            "--expiry-numbers grouped",
            "for 86400s",
        ),
        (ttl, "ttl", grouped, "--expiry-numbers decimal", "for 86.4s"),
        (
            time,
            "end",
            r#""1.89609E+12""#,
            "--expiry-numbers decimal",
            "until 1896090000000",
        ),
        (time, "end", noon, "--time-zone UTC", "until 1896091200500"),
        (
            time,
            "end",
            noon,
            "--time-zone -05:00",
            "until 1896109200500",
        ),
        (
            time,
            "end",
            r#""2030-01-31T12:00""#,
            "--time-zone +01:00",
            "until 1896087600000",
        ),
        (
            time,
            "end",
            r#""2030-01-31""#,
            "--time-zone UTC",
            "until 1896048000000",
        ),
    ] {
        let (_, refusal) = read_field(name, value, &flags(&format!("{flag} {name}")));
        assert!(refusal.starts_with("refused: line 2: "), "{value}");
        assert!(refusal.contains(settling.split(' ').next().unwrap()));
        let settled = flags(&format!("{flag} {name} {settling}"));
        check(name, value, &settled, expected, "");
    }
}

#[test]
fn a_json_number_is_never_ambiguous_in_its_notation() {
    let file = r#"{"id":1,"v":"","ttl":86.400}
        {"id":2,"v":"","end":1.9e9}"#;
    let (rows, warnings) = json(file, flags("--expires-at end --ttl-field ttl"));
    assert_eq!(rows, ["1 p:1= for 86.4s", "2 p:2= until 1900000000000"]);
    assert_eq!(warnings, "");
}

#[test]
fn a_name_with_dots_reaches_a_nested_field() {
    let file = r#"{"id":1,"v":"","cookie":{"expires":1896091200}}
        {"id":2,"v":"","cookie":{"expires":1},"cookie.expires":1896091201}
        {"id":3,"v":"","cookie":5}"#;
    let (rows, warnings) = json(file, flags("--expires-at cookie.expires"));
    let expected = [
        "1 p:1= until 1896091200000",
        "2 p:2= until 1896091201000",
        "3 p:3=",
    ];
    assert_eq!(
        (rows, warnings),
        (expected.map(String::from).into(), "".into())
    );
}

#[test]
fn a_row_can_have_no_expiry() {
    for shape in [flags("--expires-at end"), flags("--ttl-field end")] {
        for empty in ["null", r#""""#, r#""NULL""#, r#""\\N""#] {
            check("end", empty, &shape, "", "");
        }
        for never in ["-1", r#""never""#, r#""infinity""#] {
            check("end", never, &shape, "never", "");
        }
    }
}

#[test]
fn a_row_with_an_unreadable_expiry_is_invalid() {
    let time = flags("--expires-at end");
    let ttl = flags("--ttl-field end");
    for (value, shape, cause) in [
        (
            r#""01/02/2030""#,
            &time,
            "end is 01/02/2030, which is neither",
        ),
        (r#""2030-02-30T00:00:00Z""#, &time, "neither"),
        (r#""31-01-30""#, &time, "before 1970"),
        (r#""0001-01-01T00:00:00Z""#, &time, "before 1970"),
        (r#""NaN""#, &time, "neither"),
        (r#"{"seconds":5}"#, &time, "neither"),
        ("true", &time, "neither"),
        ("3600", &time, "use --ttl-field"),
        ("20300131120000", &time, "without separators"),
        ("1e30", &time, "too large"),
        ("1896091200", &ttl, "use --expires-at"),
        (r#""2030-01-31""#, &ttl, "use --expires-at"),
        (r#"{"$date":5}"#, &ttl, "use --expires-at"),
    ] {
        let (row, _) = read_field("end", value, shape);
        assert!(row.starts_with("2! ") && row.contains(cause), "{row}");
    }
}

#[test]
fn a_field_that_no_flag_names_is_refused_unless_that_is_allowed() {
    let shape = flags("");
    for (name, value, advice) in [
        ("expires", r#""12/29""#, "--expires-at 'expires'"),
        ("expireAt", "1500000000", "--expires-at 'expireAt'"),
        (
            "Valid_Until",
            r#""2019-05-01""#,
            "--expires-at 'Valid_Until'",
        ),
        ("exp", "1500000000", "--expires-at 'exp'"),
        ("ttl", "1500000000", "--expires-at 'ttl'"),
        ("cacheTTL", "60", "--ttl-field 'cacheTTL'"),
        ("expires_in", "60", "--ttl-field 'expires_in'"),
        ("expires", "null", ""),
        ("expired", "false", ""),
        ("ttl", "-1", ""),
        ("bottles", "60", ""),
        ("experience", "60", ""),
    ] {
        check(name, value, &shape, "", advice);
        check(name, value, &flags("--allow-no-expiry"), "", "");
    }
}

#[test]
fn the_key_and_the_value_are_not_unused_fields() {
    let (_, warnings) = json(r#"{"ttl":5,"exp":6}"#, shape("ttl", Some("exp")));
    assert_eq!(warnings, "");
    let export = Cursor::new("key,value,expires_at_ms\nk,v,1896091200000\n");
    let warnings = |shape| read_with_warnings(Rows::csv(export.clone(), shape).unwrap()).1;
    assert_eq!(warnings(exported("")), "");
    assert!(warnings(shape("key", None)).contains("--expires-at 'expires_at_ms'"));
}

#[test]
fn an_expiry_time_takes_precedence_over_a_ttl() {
    let file = r#"{"id":1,"v":"","end":1896091200,"ttl":5}
        {"id":2,"v":"","ttl":5}
        {"id":3,"v":""}"#;
    let (rows, warnings) = json(file, flags("--expires-at end --ttl-field ttl"));
    assert_eq!(
        rows,
        ["1 p:1= until 1896091200000", "2 p:2= for 5s", "3 p:3="]
    );
    assert_eq!(warnings, "");
    let (_, warnings) = json(file, flags("--expires-at end"));
    assert!(warnings.starts_with("refused: line 2: ttl is 5, which looks like"));
}

#[test]
fn a_misspelt_name_is_refused() {
    let shape = flags("--expires-at edn");
    let (_, warnings) = json(r#"{"id":1,"v":"","end":1}"#, shape.clone());
    assert!(warnings.starts_with("refused: no row has the field edn"));
    assert_eq!(json("[]", shape.clone()).1, "");
    let why = Rows::csv(Cursor::new("id,v,end\n"), shape).err().unwrap();
    assert_eq!(why, "no column is named edn; the columns are: id, v, end");
}
