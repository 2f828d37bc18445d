use crate::transfer::import::rows::tests::{exported, read_with_warnings, shape};
use crate::transfer::import::rows::{JsonLayout, Rows, Shape};
use crate::transfer::record::ROW_BYTES_MAX;
use std::io::{self, Cursor, Read};

const CONSUL: &str = r#"[
    {"key": "db/host", "flags": 0, "value": "ZGItMQ=="},
    {"Key": "db/", "Flags": 0, "Value": null, "LockIndex": 0}]"#;
const ETCD: &str = r#"{"header": {"cluster_id": 1, "revision": 9},
    "kvs": [{"key": "YQ==", "mod_revision": 2, "value": "ZGItMQ==", "lease": 7},
    {"key": "Yg==", "mod_revision": 3}], "count": 2}"#;

/// The rows, and the warnings in one string.
fn import(file: &str, shape: Shape) -> (Vec<String>, String) {
    read_with_warnings(Rows::jsonl(Cursor::new(file.to_owned()), shape).unwrap())
}

fn with(map: bool, base64: bool) -> Shape {
    let json = JsonLayout { map, base64 };
    Shape {
        json,
        ..exported("p:")
    }
}

#[test]
fn consul_and_etcd_dumps_are_decoded() {
    let (rows, warnings) = import(CONSUL, exported("p:"));
    assert_eq!(rows, ["2 p:db/host=db-1", "3 p:db/="]);
    assert_eq!(warnings, "");
    let (rows, warnings) = import(ETCD, exported("p:"));
    assert_eq!(rows, ["2 p:a=db-1", "3 p:b="]);
    assert!(warnings.starts_with("refused: line 2: the key has an etcd lease"));
    assert_eq!(import(&ETCD.replace('7', "0"), exported("p:")).1, "");
    let (rows, _) = import(&ETCD.replace('\n', ""), exported("p:"));
    assert_eq!(rows, ["1 p:a=db-1", "1 p:b="]);
    let (rows, _) = import(&ETCD[..ETCD.len() - 20], exported("p:"));
    assert!(rows[1].contains("truncated"), "{rows:?}");
}

#[test]
fn values_that_stay_in_base64_get_a_warning() {
    let (rows, warnings) = import(CONSUL, shape("key", Some("value")));
    assert_eq!(rows[0], "2 p:db/host=ZGItMQ==");
    assert!(warnings.contains("still base64"), "{warnings}");
    let unmarked = r#"[{"key": "a", "value": "ZGItMQ=="}]"#;
    let (rows, warnings) = import(unmarked, exported("p:"));
    assert_eq!(rows, ["1 p:a=ZGItMQ== never"]);
    assert!(warnings.contains("--base64"), "{warnings}");
    let (rows, warnings) = import(unmarked, with(false, true));
    assert_eq!((&*rows[0], &*warnings), ("1 p:a=db-1 never", ""));
    let words = r#"[{"key": "a", "value": "ZGItMQ=="}, {"key": "b", "value": "true"}]"#;
    assert_eq!(import(words, exported("p:")).1, "");
}

#[test]
fn a_flat_map_is_read_with_a_flag_that_the_error_names() {
    let map = "{\n \"a, }\" : \"x y\",\n \"b\": { \"c\": [1, 2] } ,\n \"\": 1, \"d\": 1.50\n}\n";
    let expected = [
        "2 p:a, }=x y",
        r#"3 p:b={"c":[1,2]}"#,
        "4! the key is empty",
        "4 p:d=1.50",
    ];
    assert_eq!(import(map, with(true, false)).0, expected);
    assert!(import(map, exported("p:")).0[0].contains("--map"));
    assert!(import("{\"a\": 1", with(true, false)).0[0].contains("truncated"));
}

#[test]
fn other_dumps_are_named() {
    let bolt = [&[0; 16][..], &super::BOLT_MAGIC].concat();
    for (file, name) in [
        (&b"REDIS0011\xfa"[..], "RDB"),
        (&bolt, "etcd snapshot"),
        (b"\x1f\x8b\x08\0\0\0\0\0\0\xff\xec", "Consul snapshot"),
        (b"meta.json\0\0\0", "Consul snapshot"),
        (b"add k 0 0 1\r\nv\r\n", "Memcached"),
    ] {
        for open in [Rows::csv, Rows::jsonl] {
            let why = open(Cursor::new(file.to_vec()), shape("id", None)).err();
            assert!(why.unwrap().contains(name), "{name}");
        }
    }
    for file in [
        r#"{"Item":{"id":{"N":"1"}}}"#,
        r#"{"Items":[{"id":{"N":"1"}}],"Count":1}"#,
    ] {
        for shape in [exported("p:"), shape("id", None)] {
            assert!(import(file, shape).0[0].contains("DynamoDB"), "{file}");
        }
    }
}

/// A response of etcd with these keys in base64, and these further fields.
fn page(keys: &[&str], rest: &str) -> String {
    let entry = |key: &&str| format!(r#"{{"key":"{key}","mod_revision":4,"value":"eA=="}}"#);
    let entries = Vec::from_iter(keys.iter().map(entry)).join(",");
    format!("{{{HEADER},\"kvs\":[{entries}],{rest}}}\n")
}

const HEADER: &str = r#""header":{"cluster_id":5,"revision":4}"#;

#[test]
fn appended_etcd_dumps_are_all_read() {
    let first = page(&["YQ==", "Yg=="], r#""count":2"#);
    let second = page(&["Yw=="], r#""count":1"#);
    let file = format!("{{{HEADER}}}\n{first}{{{HEADER}}}\n{second}");
    let (rows, warnings) = import(&file, exported(""));
    assert_eq!(rows, ["2 a=x", "2 b=x", "4 c=x"]);
    assert_eq!(warnings, "");
    let (rows, _) = import(&file.replace('\n', ""), exported(""));
    assert_eq!(rows, ["1 a=x", "1 b=x", "1 c=x"]);
}

#[test]
fn text_after_an_etcd_dump_is_read_or_reported() {
    let dump = page(&["YQ=="], r#""count":1"#);
    let (rows, _) = import(&format!("{dump}{CONSUL}"), exported(""));
    assert_eq!(rows, ["1 a=x", "3 db/host=db-1", "4 db/="]);
    for rest in ["timeout\n", "{}", r#"{"header":{},"rows":[1]}"#] {
        let (rows, _) = import(&format!("{dump}{rest}"), exported(""));
        assert!(rows[1].starts_with("2! "), "{rows:?}");
    }
    for length in dump.find(']').unwrap()..dump.len() - 1 {
        let (rows, _) = import(&dump[..length], exported(""));
        assert!(rows[1].contains("truncated"), "{rows:?}");
    }
}

#[test]
fn the_fields_of_an_etcd_dump_can_have_any_order() {
    let entries = "\"kvs\" :\n[{\"key\":\"YQ==\",\"mod_revision\":\"4\",\"value\":\"eA==\"}]";
    for fields in [
        [r#""count": 1"#, HEADER, entries],
        [entries, r#""count": 1"#, HEADER],
        [r#""more": false"#, entries, HEADER],
    ] {
        let file = format!("{{\n  {} }}", fields.join(", "));
        assert_eq!(
            import(&file, exported("")),
            (vec!["3 a=x".into()], "".into())
        );
    }
}

#[test]
fn the_dump_of_an_empty_etcd_has_no_rows() {
    let (rows, warnings) = import(&format!("{{{HEADER}}}\n"), exported(""));
    assert_eq!((rows.len(), &*warnings), (0, ""));
}

#[test]
fn an_etcd_dump_that_lacks_pages_gets_a_warning() {
    let warnings = |pages: &[&str]| import(&pages.concat(), exported("")).1;
    let first = page(&["YQ=="], r#""more":true,"count":"3""#);
    let second = page(&["Yg=="], r#""more":true,"count":2"#);
    let last = page(&["Yw=="], r#""count":1"#);
    assert!(warnings(&[&first]).contains("lacks at least 2 keys"));
    assert!(warnings(&[&first, &second]).contains("lacks at least 1 key;"));
    assert!(warnings(&[&first, &last]).contains("lacks at least 1 key;"));
    assert!(warnings(&[&page(&["YQ=="], r#""more":true"#)]).contains("--limit"));
    assert_eq!(warnings(&[&first, &second, &last]), "");
}

#[test]
fn an_etcd_dump_without_values_gets_a_warning() {
    let full = page(&["YQ==", "Yg=="], r#""count":2"#);
    let keys = full.replace(r#","value":"eA==""#, "");
    for file in [keys.clone(), format!("{keys}{full}")] {
        let (_, warnings) = import(&file, exported(""));
        assert!(warnings.starts_with("stored 2 rows (line 1,"), "{warnings}");
        assert!(warnings.contains("--keys-only"), "{warnings}");
    }
    assert!(!import(ETCD, exported("")).1.contains("--keys-only"));
}

#[test]
fn a_consul_dump_is_announced_and_can_have_all_of_its_fields() {
    let file = r#"[{"key":"a","flags":7,"value":"eA==","namespace":"n","partition":"p"}]
        [{"LockIndex":1,"Key":"b","Flags":0,"Value":"/w==","Session":"s","Namespace":"n",
        "Partition":"p","CreateIndex":3,"ModifyIndex":4}]"#;
    let rows = Rows::jsonl(Cursor::new(file), exported("")).unwrap();
    assert_eq!(rows.note(), Some("reading the file as a Consul dump"));
    let (rows, warnings) = read_with_warnings(rows);
    assert_eq!(rows, ["1 a=x", "2 b=\u{fffd}"]);
    assert_eq!(warnings, "");
}

#[test]
fn rows_that_only_resemble_a_dump_are_not_decoded_in_silence() {
    let word = "{\"key\":\"mode\",\"value\":\"fast\",\"flags\":1}\n";
    let (_, warnings) = import(word, exported(""));
    assert!(warnings.contains("--key key --value value"), "{warnings}");
    for other in [
        r#"{"key":"motto","value":"go on","flags":1}"#,
        r#"{"key":"size","value":"tiny"}"#,
    ] {
        let file = format!("{word}{other}");
        let (rows, _) = import(&file, exported(""));
        assert!(rows[0].starts_with("1! the row has Consul's fields, but line 2"));
        let (rows, warnings) = import(&file, shape("key", Some("value")));
        assert_eq!((&*rows[0], &*warnings), ("1 p:mode=fast", ""));
    }
    for row in [
        r#"{"key":"k","flags":1}"#,
        r#"{"key":"k","body":"x","flags":1}"#,
        r#"{"key":"k","value":"eA==","flags":1,"exptime":60}"#,
        r#"{"key":"YQ==","body":"x","mod_revision":1}"#,
    ] {
        let (rows, _) = import(row, exported(""));
        assert!(
            rows[0].starts_with("1! ") && rows[0].contains("--key"),
            "{rows:?}"
        );
    }
}

#[test]
fn a_value_that_its_row_marks_as_base64_is_decoded_once() {
    let marked = r#"{"id":"a","v":"ZUE9PQ==","base64":true}"#;
    let file = format!("{marked}\n{}", r#"{"id":"b","v":"eA==","base64":false}"#);
    let (rows, warnings) = import(&file, shape("id", Some("v")));
    assert_eq!(rows, ["1 p:a=eA==", "2 p:b=eA=="]);
    assert_eq!(
        warnings,
        "decoded 1 row (line 1) marked with \"base64\": true"
    );
    let mut decoding = shape("id", Some("v"));
    decoding.json.base64 = true;
    assert_eq!(import(marked, decoding).0, ["1 p:a=eA=="]);
    assert_eq!(
        import(marked, shape("id", None)).0,
        [format!("1 p:a={marked}")]
    );
}

#[test]
fn the_value_of_a_map_entry_can_be_one_of_its_fields() {
    let file = r#"{"a": {"type": "text", "v": "x"}, "b": {"v": [1]}, "c": 5, "d": {"w": 1}}"#;
    let shape = Shape {
        map_value: Some("v".into()),
        ..with(true, false)
    };
    let expected = [
        "1 p:a=x",
        "1 p:b=[1]",
        "1! the entry is not an object, so it has no field v",
        "1! field v is missing; the fields are: w",
    ];
    assert_eq!(import(file, shape).0, expected);
}

#[track_caller]
fn check_long_map(start: &'static str) {
    let file = Cursor::new(start).chain(io::repeat(b'x').take(ROW_BYTES_MAX));
    let mut rows = Rows::jsonl(file, exported("")).unwrap();
    let why = rows.next().unwrap().unwrap_err().why;
    assert!(why.contains("128 MiB") && why.contains("--map"), "{why}");
}

#[test]
fn a_map_on_a_line_that_is_too_long_gets_advice() {
    check_long_map("{\"a\":\"");
}

#[test]
#[ignore = "long tier"]
fn long_tier_an_indented_map_that_is_too_long_gets_advice() {
    check_long_map("{\n  \"a\": \"");
}
