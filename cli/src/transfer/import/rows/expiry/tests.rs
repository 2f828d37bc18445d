use super::ExpiryFields;
use crate::transfer::import::rows::tests::{exported, read_with_warnings, shape};
use crate::transfer::import::rows::{JsonLayout, Rows, Shape};
use std::io::Cursor;

fn flags(expires_at: Option<&str>, ttl_field: Option<&str>) -> Shape {
    let expiry = ExpiryFields {
        expires_at: expires_at.map(str::to_owned),
        ttl_field: ttl_field.map(str::to_owned),
    };
    Shape {
        expiry,
        ..shape("id", Some("v"))
    }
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
    let shape = flags(Some("END"), None);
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
    for (time, at_ms) in [
        (r#""2030-01-31 12:00:00.5""#, "until 1896091200500"),
        (r#""2030-01-31T12:00""#, "until 1896091200000"),
        (r#""2030-01-31""#, "until 1896048000000"),
    ] {
        check("end", time, &shape, at_ms, "read as UTC");
    }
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
        check(name, ttl, &flags(None, Some(name)), expected, "");
    }
}

#[test]
fn every_guess_gets_a_warning() {
    for (name, ttl, expected, warning) in [
        ("ttl", "-3600", "never", "negative expiry"),
        ("ttl", "86.400", "for 86.4s", "thousands separator"),
        ("ttl_min", "30", "for 30s", "read as seconds"),
    ] {
        check(name, ttl, &flags(None, Some(name)), expected, warning);
    }
    let time = flags(Some("end"), None);
    check(
        "end",
        "1.89609E+12",
        &time,
        "until 1896090000000",
        "rounded",
    );
}

#[test]
fn a_name_with_dots_reaches_a_nested_field() {
    let file = r#"{"id":1,"v":"","cookie":{"expires":1896091200}}
        {"id":2,"v":"","cookie":{"expires":1},"cookie.expires":1896091201}
        {"id":3,"v":"","cookie":5}"#;
    let (rows, warnings) = json(file, flags(Some("cookie.expires"), None));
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
    for shape in [flags(Some("end"), None), flags(None, Some("end"))] {
        for empty in ["null", r#""""#, r#""NULL""#, r#""\\N""#] {
            check("end", empty, &shape, "", "");
        }
        for never in ["-1", r#""never""#, r#""infinity""#] {
            check("end", never, &shape, "never", "");
        }
        check("end", "0", &shape, "never", "expiry of 0");
    }
}

#[test]
fn a_row_with_an_unreadable_expiry_is_invalid() {
    let time = flags(Some("end"), None);
    let ttl = flags(None, Some("end"));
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
fn a_field_that_no_flag_names_gets_a_warning_and_has_no_effect() {
    let shape = flags(None, None);
    for (name, value, advice) in [
        ("expires", r#""12/29""#, "--expires-at expires"),
        ("expireAt", "1500000000", "--expires-at expireAt"),
        ("Valid_Until", r#""2019-05-01""#, "--expires-at Valid_Until"),
        ("exp", "1500000000", "--expires-at exp"),
        ("ttl", "1500000000", "--expires-at ttl"),
        ("cacheTTL", "60", "--ttl-field cacheTTL"),
        ("expires_in", "60", "--ttl-field expires_in"),
        ("expires", "null", ""),
        ("expired", "false", ""),
        ("ttl", "-1", ""),
        ("bottles", "60", ""),
        ("experience", "60", ""),
    ] {
        check(name, value, &shape, "", advice);
    }
}

#[test]
fn the_key_and_the_value_are_not_unused_fields() {
    let (_, warnings) = json(r#"{"ttl":5,"exp":6}"#, shape("ttl", Some("exp")));
    assert_eq!(warnings, "");
    let export = Cursor::new("key,value,expires_at_ms\nk,v,1896091200000\n");
    let warnings = |shape| read_with_warnings(Rows::csv(export.clone(), shape).unwrap()).1;
    assert_eq!(warnings(exported("")), "");
    assert!(warnings(shape("key", None)).contains("--expires-at expires_at_ms"));
}

#[test]
fn an_expiry_time_takes_precedence_over_a_ttl() {
    let file = r#"{"id":1,"v":"","end":1896091200,"ttl":5}
        {"id":2,"v":"","ttl":5}
        {"id":3,"v":""}"#;
    let (rows, warnings) = json(file, flags(Some("end"), Some("ttl")));
    assert_eq!(
        rows,
        ["1 p:1= until 1896091200000", "2 p:2= for 5s", "3 p:3="]
    );
    assert_eq!(warnings, "");
    let (_, warnings) = json(file, flags(Some("end"), None));
    assert!(warnings.starts_with("ttl was not applied as an expiry in 1 row (line 2)"));
}

#[test]
fn a_misspelt_name_is_reported() {
    let shape = flags(Some("edn"), None);
    let (_, warnings) = json(r#"{"id":1,"v":"","end":1}"#, shape.clone());
    assert!(warnings.contains("no row has the field edn"), "{warnings}");
    let why = Rows::csv(Cursor::new("id,v,end\n"), shape).err().unwrap();
    assert_eq!(why, "no column is named edn; the columns are: id, v, end");
}

#[test]
fn warnings_about_unused_fields_are_limited() {
    let rows = (0..50).map(|n| format!("{{\"id\":1,\"v\":\"\",\"ttl_{n}\":5}}\n"));
    let (_, warnings) = json(&String::from_iter(rows), flags(None, None));
    assert_eq!(warnings.lines().count(), 10);
}
