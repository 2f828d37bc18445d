mod accounting;

use super::*;
use crate::transfer::record::ROW_BYTES_MAX;
use std::io;

pub(super) fn shape(key: &str, value: Option<&str>) -> Shape {
    let fields = Fields::Named {
        key: vec![key.into()],
        value: value.map(str::to_owned),
    };
    Shape {
        fields,
        ..exported("p:")
    }
}

fn line(position: &Position) -> u64 {
    match position {
        Position::Line(line) | Position::Lines(line, _) => *line,
        Position::File(path) | Position::Key(path) => panic!("{path:?} in a file"),
    }
}

/// Formats each valid row as `line key=value` and each invalid one as `line! why`.
pub(super) fn read(rows: Rows) -> Vec<String> {
    read_with_warnings(rows).0
}

/// Like [`read`], with the warnings and any refusal as lines of one string.
pub(super) fn read_with_warnings(mut rows: Rows) -> (Vec<String>, String) {
    let mut read = Vec::new();
    while let Some(item) = rows.next() {
        read.push(match item {
            Ok(row) => {
                let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
                let lifetime = match row.lifetime {
                    Lifetime::Unspecified => String::new(),
                    Lifetime::Never => " never".to_owned(),
                    Lifetime::Until(at_ms) => format!(" until {at_ms}"),
                    Lifetime::After(ttl) => format!(" for {ttl:?}"),
                };
                let line = line(&row.position);
                let key = text(&row.key);
                let value = text(&row.value);
                format!("{line} {key}={value}{lifetime}")
            }
            Err(broken) => {
                let mark = if broken.is_last { "!!" } else { "!" };
                format!("{}{mark} {}", line(&broken.position), broken.why)
            }
        });
    }
    let warnings = rows.take_warnings();
    let mut lines = warnings.messages();
    lines.extend(warnings.refusal.map(|why| format!("refused: {why}")));
    (read, lines.join("\n"))
}

fn csv(text: &str, key: &str, value: Option<&str>) -> Result<Vec<String>, String> {
    Rows::csv(io::Cursor::new(text.to_owned()), shape(key, value)).map(read)
}

fn jsonl(text: &str, value: Option<&str>) -> Vec<String> {
    read(Rows::jsonl(io::Cursor::new(text.to_owned()), shape("id", value)).unwrap())
}

#[test]
fn a_row_of_a_table_is_stored_whole_or_by_one_column() {
    let table = "id,name\n1,\"a, b\"\n2,\"two\nlines\"\n3,c\n";
    assert_eq!(
        csv(table, "id", None).unwrap(),
        [
            r#"2 p:1={"id":"1","name":"a, b"}"#,
            r#"3 p:2={"id":"2","name":"two\nlines"}"#,
            r#"5 p:3={"id":"3","name":"c"}"#,
        ]
    );
    assert_eq!(csv(table, "id", Some("name")).unwrap()[0], "2 p:1=a, b");
}

#[test]
fn invalid_csv_rows_are_reported_by_line_and_the_rest_is_read() {
    let table = "id,name\n1,a\n2\n3,c,extra\n,no key\n5,e\n";
    assert_eq!(
        csv(table, "id", Some("name")).unwrap(),
        [
            "2 p:1=a",
            "3! expected 2 fields, found 1",
            "4! expected 2 fields, found 3",
            "5! column id is empty",
            "6 p:5=e",
        ]
    );
}

#[test]
fn csv_with_missing_or_duplicate_columns_is_rejected() {
    let refused = |table: &str, value| csv(table, "id", value).unwrap_err();
    assert!(refused("", None).contains("empty"));
    assert!(refused("a,b\n", None).contains("no column is named id; the columns are: a, b"));
    assert!(refused("id,b\n", Some("c")).contains("no column is named c"));
    assert!(refused("id,id\n", Some("id")).contains("two columns are named id"));
    assert!(refused("id,a,a\n", None).contains("two columns are named a"));
    assert!(csv("id,a,a,b\n", "id", Some("b")).is_ok());
}

#[test]
fn a_row_that_is_not_text_is_stored_by_column_only() {
    let table = b"id,name\n1,\xff\n2,b\n";
    let rows = |value| {
        let shape = shape("id", value);
        read(Rows::csv(io::Cursor::new(table.to_vec()), shape).unwrap())
    };
    assert_eq!(rows(Some("name"))[1], "3 p:2=b");
    assert_eq!(
        rows(None)[0],
        "2! column name is not UTF-8, which JSON requires; save the file as UTF-8"
    );
    assert_eq!(rows(None).len(), 2);
}

#[test]
fn csv_that_ends_inside_a_quote_is_reported_as_truncated() {
    let last = |text: &str| csv(text, "id", Some("name")).unwrap().pop().unwrap();
    let cut = last("id,name\n1,a\n2,\"b");
    assert!(cut.starts_with("3!! the file ends inside a quote"), "{cut}");
    assert!(last("id,name\n1,\"a\"\"").contains("inside a quote"));
    for whole in [
        "id,name\n1,\"a\"",
        "id,name\n1,a",
        "\u{feff}\"id\",name\r\n1,\"a\"\r\n",
    ] {
        assert!(last(whole).ends_with(" p:1=a"), "{whole}");
    }
    // A quote inside an unquoted field is part of the value.
    assert_eq!(last("id,name\n1,5\" pipe"), "2 p:1=5\" pipe");
    assert_eq!(last("id,name\n1,\"\"\"a\"\"\""), "2 p:1=\"a\"");
}

#[test]
fn a_quote_that_is_never_closed_does_not_fill_the_memory() {
    let start = io::Cursor::new(b"id,name\n1,a\n2,\"b".to_vec());
    let endless = start.chain(io::repeat(b'x'));
    let rows = read_until_last(Rows::csv(endless, shape("id", None)).unwrap());
    assert_eq!(rows.len(), 2, "{rows:?}");
    assert!(rows[1].contains("check for an unclosed quote"), "{rows:?}");
}

fn read_until_last(mut rows: Rows) -> Vec<String> {
    let mut read = Vec::new();
    while let Some(item) = rows.next() {
        match item {
            Ok(row) => read.push(format!("{} row", line(&row.position))),
            Err(broken) => {
                read.push(broken.why);
                if broken.is_last {
                    break;
                }
            }
        }
    }
    read
}

#[test]
fn a_line_of_json_is_stored_whole_or_by_one_field() {
    let lines = "{\"id\": \"a\", \"v\": \"text\"}\n\n {\"id\": 7, \"v\": {\"x\": 1}} \r\n";
    assert_eq!(
        jsonl(lines, None),
        [
            r#"1 p:a={"id": "a", "v": "text"}"#,
            r#"3 p:7={"id": 7, "v": {"x": 1}}"#
        ]
    );
    assert_eq!(jsonl(lines, Some("v")), ["1 p:a=text", r#"3 p:7={"x": 1}"#]);
}

#[test]
fn numbers_in_a_line_keep_all_their_digits() {
    let lines = "{\"id\": 10000000000000000000001, \"v\": 0.1000000000000000055}\n\
        {\"id\": 10000000000000000000002, \"v\": [1e999, -2.50]}\n";
    assert_eq!(
        jsonl(lines, Some("v")),
        [
            "1 p:10000000000000000000001=0.1000000000000000055",
            "2 p:10000000000000000000002=[1e999, -2.50]",
        ]
    );
}

#[test]
fn invalid_json_lines_are_reported_and_the_rest_is_read() {
    let lines = "{\"id\": \"a\"\n[1]\n{\"v\": 1}\n{\"id\": \"\"}\n{\"id\": null}\n{\"id\": \"b\"}";
    let read = jsonl(lines, None);
    for (at, expected) in [
        (0, "1! not a JSON object"),
        (1, "2! not a JSON object"),
        (2, "3! field id is missing"),
        (3, "4! field id is empty"),
        (4, "5! field id is not a string or a number"),
        (5, "6 p:b="),
    ] {
        assert!(read[at].starts_with(expected), "{}", read[at]);
    }
    assert_eq!(
        jsonl("{\"id\": \"a\"}", Some("v")),
        ["1! field v is missing; the fields are: id"]
    );
}

#[test]
fn json_rows_are_the_same_however_they_were_saved() {
    let a = r#"{"id":"a","v":" ]\\\"}, "}"#;
    let b = r#"{"ID":7,"v":[1.50,{}]}"#;
    let indented = |row: &str| {
        row.replacen('{', "{\n ", 1)
            .replace(",\"v\":", ",\n \"v\": ")
    };
    let long_a = indented(a);
    let long_b = indented(b);
    for (file, [first, second]) in [
        (format!("\u{feff}{a}\r\n{b}"), [1, 2]),
        (format!("{a}\r{b}\r"), [1, 2]),
        (format!("{a}{b}"), [1, 1]),
        (format!("{a},\n{b},\n"), [1, 2]),
        (format!("[{a},{b}]"), [1, 1]),
        (format!("\n[\n{a},\n{b},\n]\n[]"), [3, 4]),
        (
            format!("[\n{long_a},\n{long_b}\n]").replace('\n', "\r\n"),
            [2, 5],
        ),
        (format!("{long_a}\n{long_b}\n"), [1, 4]),
    ] {
        let expected = [format!("{first} p:a={a}"), format!("{second} p:7={b}")];
        assert_eq!(jsonl(&file, None), expected, "{file}");
    }
}

#[test]
fn broken_json_arrays_name_the_cause() {
    let check = |file: &str, expected: &[&str]| {
        let rows = Rows::jsonl(io::Cursor::new(file.to_owned()), shape("id", None));
        let rows = read_until_last(rows.unwrap());
        assert_eq!(rows.len(), expected.len(), "{rows:?}");
        let mut pairs = rows.iter().zip(expected);
        assert!(pairs.all(|(row, part)| row.contains(part)), "{rows:?}");
    };
    let not_object = "not a JSON object";
    check(
        r#"[1,{"id":1 2},{"id":3},"a b"]"#,
        &[not_object, not_object, "1 row", not_object],
    );
    let fenced = "```json\n// a \" [\n[\n{\n\"id\": 1}]\n```";
    check(fenced, &["code fence", "comment", "4 row", "code fence"]);
    check(
        "[\n{\n\n\"id\": x}]",
        &["expected value, 2 lines further down"],
    );
    check(r#"{"id":1,}"#, &["trailing comma at byte 9 of the row"]);
    check(r#"[{"id":1},"#, &["1 row", "truncated"]);
    check(r#"[{"id":1},{"id":"#, &["1 row", "truncated"]);
    check("[{\"id\":\"a},\n{\"id\":\"b\"}]", &["string is not closed"]);
    check("{\n\"users\": [{\"id\":1}]}", &["if the rows are in users"]);
    check(r#"[{"ID":1,"Id":2}]"#, &["two fields are named ID and Id"]);
}

#[test]
fn a_line_that_is_too_long_is_skipped() {
    let long = io::repeat(b'x').take(ROW_BYTES_MAX + 10);
    let file = long.chain(io::Cursor::new(b"\n{\"id\": \"b\"}\n".to_vec()));
    let read = read(Rows::jsonl(file, shape("id", None)).unwrap());
    assert_eq!(
        read,
        [format!("1! {TOO_LONG}"), r#"2 p:b={"id": "b"}"#.to_owned()]
    );
}

pub(super) fn exported(prefix: &str) -> Shape {
    Shape {
        fields: Fields::Exported,
        map_value: None,
        expiry: ExpiryFields::default(),
        has_ttl: false,
        is_tsv: false,
        key_format: KeyFormat {
            prefix: prefix.to_owned(),
            separator: None,
        },
        layout: Layout::default(),
        json: JsonLayout::default(),
    }
}

fn exported_csv(text: &[u8]) -> Result<Vec<String>, String> {
    Rows::csv(io::Cursor::new(text.to_vec()), exported("p:")).map(read)
}

#[test]
fn exported_csv_is_imported_without_column_options() {
    let table = b"key,value,key_base64,value_base64,expires_at_ms\n\
        k,\"a, b\",,,\n,,a2V5,,7\nk,,,dg==,\n,v,,,\nk,v,a2V5,,\nk,,,?,\nk,v,,,soon\nk,v\n";
    assert_eq!(
        exported_csv(table).unwrap(),
        [
            "2 p:k=a, b never",
            "3 p:key= until 7",
            "4 p:k=v never",
            "5! neither key nor key_base64 is set",
            "6! both key and key_base64 are set",
            "7! value_base64: Invalid symbol 63, offset 0.",
            "8! expires_at_ms is not a whole number of milliseconds",
            "9! expected 5 fields, found 2",
        ]
    );
    let own = exported_csv(b"value,key\nv,k\n\xff,\xfe\n").unwrap();
    assert_eq!(own, ["2 p:k=v never", "3 p:\u{fffd}=\u{fffd} never"]);
}

#[test]
fn other_csv_without_column_options_is_rejected_with_advice() {
    let check = |table: &str, expected: &str| {
        let why = exported_csv(table.as_bytes()).unwrap_err();
        assert!(why.contains(expected), "{why}");
    };
    check("id,name\n", "column id is not part of the export format");
    check("id,name\n", "--key");
    check("key\n", "--key");
    check("value,expires_at_ms\n", "--key");
    check("key,value,key\n", "two columns are named key");
}

#[test]
fn exported_json_lines_are_imported_without_field_options() {
    let lines = "{\"key\":\"k\",\"value\":\"v\",\"expires_at_ms\":7}\n\n\
        {\"key_base64\":\"a2V5\",\"value_base64\":\"dg==\"}\n{\"id\":1}\n";
    let rows = Rows::jsonl(io::Cursor::new(lines), exported("")).unwrap();
    let rows = read(rows);
    assert_eq!(rows[..2], ["1 k=v until 7", "3 key=v never"]);
    assert!(rows[2].starts_with("4! not a record"), "{rows:?}");
    assert!(rows[2].contains("--key"), "{rows:?}");
}

#[test]
fn resume_skips_rows_that_were_already_processed() {
    let lines = "{\"id\": \"a\"}\nbroken\n{\"id\": \"c\"}\n{\"id\": \"d\"}\n";
    let left = |count| {
        let mut rows = Rows::jsonl(io::Cursor::new(lines), shape("id", None)).unwrap();
        rows.skip(count, None, None).unwrap();
        read(rows).len()
    };
    assert_eq!([0, 1, 2, 3, 4, 5].map(left), [4, 3, 2, 1, 0, 0]);
    let mut rows = Rows::csv(io::Cursor::new("id\n1\n2\n"), shape("id", Some("id"))).unwrap();
    rows.skip(1, None, Some(2)).unwrap();
    assert_eq!(read(rows), ["3 p:2=2"]);
}

#[test]
fn a_read_error_among_the_rows_of_an_earlier_run_is_reported() {
    let file = |text: &str| {
        let units = [0xfeff]
            .into_iter()
            .chain(text.encode_utf16())
            .chain([0xd800]);
        io::Cursor::new(Vec::from_iter(units.flat_map(u16::to_le_bytes)))
    };
    for rows in [
        Rows::csv(file("id\n1\n"), shape("id", None)),
        Rows::jsonl(file("{\"id\":1}\n"), shape("id", None)),
    ] {
        assert!(rows.unwrap().skip(5, None, Some(5)).unwrap_err().is_last);
    }
}
