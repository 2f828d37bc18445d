use crate::transfer::import::rows::source::SAMPLE_BYTES;
use crate::transfer::import::rows::tests::{exported, read, read_with_warnings, shape};
use crate::transfer::import::rows::{Layout, Rows, Shape};
use std::io::Cursor;

fn open(file: impl AsRef<[u8]>, shape: Shape) -> Result<Rows, String> {
    Rows::csv(Cursor::new(file.as_ref().to_vec()), shape)
}

/// The rows without their line numbers, keyed by column `sku`.
#[track_caller]
fn stored(file: impl AsRef<[u8]>, shape: Shape) -> Vec<String> {
    let rows = read(open(file, shape).unwrap());
    let without_line = |row: &String| row.trim_start_matches(char::is_numeric).trim_start().into();
    rows.iter().map(without_line).collect()
}

fn whole() -> Shape {
    shape("sku", None)
}

fn with(layout: Layout) -> Shape {
    Shape { layout, ..whole() }
}

#[track_caller]
fn refused(file: impl AsRef<[u8]>, shape: Shape, expected: &str) {
    let why = open(file, shape).err().expect("the file is refused");
    assert!(why.contains(expected), "{why}");
}

const CLEAN: &str = "sku,item,price\na1,\"nut, 5; M|8\",0.10\na2,bolt 🔩,\n";

#[test]
fn a_table_is_the_same_however_it_was_saved() {
    let expected = [
        r#"p:a1={"sku":"a1","item":"nut, 5; M|8","price":"0.10"}"#,
        r#"p:a2={"sku":"a2","item":"bolt 🔩","price":""}"#,
    ];
    let rows = [
        ["sku", "item", "price"],
        ["a1", "\"nut, 5; M|8\"", "0.10"],
        ["a2", "bolt 🔩", ""],
    ];
    for delimiter in [",", ";", "\t", "|", ", ", "; ", " | ", ",\t", " ,"] {
        let bare = if delimiter == "\t" {
            "\t"
        } else {
            delimiter.trim()
        };
        let blank = format!("\n  \n{bare}{bare}\n");
        let titles = [
            String::new(),
            format!("sep={bare}\n"),
            format!("Parts{bare}{bare}\n{bare}{bare}\n"),
            format!("\"sep={bare}\"\nSKU\n"),
            "# from a, b; c\n# by \"x\n".to_owned(),
            format!("Shop{bare}a{bare}b\n\n"),
        ];
        for title in titles {
            for (header_end, row_end) in [("", ""), (bare, bare), (bare, ""), ("", bare)] {
                let [header, a1, a2] = rows.map(|row| row.join(delimiter));
                let file =
                    format!("{title}{header}{header_end}\n{a1}{row_end}{blank}{a2}{row_end}");
                for line_end in ["\n", "\r\n", "\r"] {
                    let file = file.replace('\n', line_end);
                    assert_eq!(stored(&file, whole()), expected, "{file:?}");
                }
            }
        }
    }
}

#[test]
fn byte_order_marks_select_the_encoding() {
    // Long enough for a surrogate pair to cross every buffer's boundary.
    let long = format!("{CLEAN}a3,{},1\n", "x🔩".repeat(60_000));
    let marked = format!("\u{feff}{long}");
    let expected = stored(&long, whole());
    assert_eq!(stored(&marked, whole()), expected);
    for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
        let file: Vec<u8> = marked.encode_utf16().flat_map(bytes_of).collect();
        assert_eq!(stored(&file, whole()), expected);
    }
    let cut = "\u{feff}sku\na1\n🔩"
        .encode_utf16()
        .flat_map(u16::to_le_bytes);
    let mut rows = open(cut.take(18).collect::<Vec<u8>>(), whole()).unwrap();
    assert!(rows.next().unwrap().is_ok());
    let broken = rows.next().unwrap().unwrap_err();
    assert!(
        broken.is_last && broken.why.contains("UTF-16"),
        "{broken:?}"
    );
}

#[test]
fn column_names_match_whatever_their_case_and_padding() {
    let check = |file: &str, expected: &str| assert_eq!(stored(file, whole()), [expected]);
    check("SKU,Item\na,b", r#"p:a={"SKU":"a","Item":"b"}"#);
    check("sku ,item\u{a0}\na,b ", r#"p:a={"sku":"a","item":"b "}"#);
    check("SKU,sku\na,b", r#"p:b={"SKU":"a","sku":"b"}"#);
    check("sku,x,x \na,b,c", r#"p:a={"sku":"a","x":"b","x ":"c"}"#);
    refused("SKU,Sku\na,b", whole(), "two columns are named SKU and Sku");
    assert_eq!(stored("Key; Value;\nk; v;", exported("")), ["k=v never"]);
}

#[test]
fn content_that_resembles_layout_is_kept() {
    let check = |file: &str, shape, expected: &[&str]| assert_eq!(stored(file, shape), expected);
    let item = || shape("sku", Some("item"));
    check("sku,item\n a, b \n", item(), &["p: a= b "]);
    check("sku,item\na, \"b\"\n", item(), &["p:a= \"b\""]);
    check("sku, item\na, \" b \"\n", item(), &["p:a= b "]);
    check(
        "sku, item\na, b\n",
        shape("sku", Some(" item")),
        &["p:a= b"],
    );
    check(
        "SKU,item\n#1,a\nsku,item\n",
        item(),
        &["p:#1=a", "p:sku=item"],
    );
    check(
        "sku\na;sku\n\" \"",
        shape("sku", Some("sku")),
        &["p:a;sku=a;sku", "p: = "],
    );
    check("sku;item\na;1,5\n", item(), &["p:a=1,5"]);
    check(",sku\n0,a\n", whole(), &[r#"p:a={"":"0","sku":"a"}"#]);
    check("key,value\n  ,\n,\n \n", exported(""), &["= never"]);
    let keep_spaces = with(Layout {
        keep_spaces: true,
        ..Layout::default()
    });
    check(
        "sku, b\na, c\n",
        keep_spaces,
        &[r#"p:a={"sku":"a"," b":" c"}"#],
    );
}

#[test]
fn a_field_without_a_column_is_never_dropped() {
    let last = |file: &str, shape| stored(file, shape).pop().unwrap();
    assert_eq!(
        last("sku,a,b\n1,x,y\n2,x, y,\n", whole()),
        "! expected 3 fields, found 4"
    );
    assert_eq!(
        last("sku,,\n1,x,y\n", whole()),
        "! column 3 has a value but no name"
    );
    assert_eq!(
        last("key,value,\nk,v,x\n", exported("")),
        "! column 3 has a value but no name"
    );
}

#[test]
fn an_ambiguous_table_is_refused_until_a_flag_decides() {
    let late = "a,b\nsku,c\n1,2\n";
    refused(late, whole(), "use --header-line 2");
    let header_line = |line| {
        with(Layout {
            header_line: Some(line),
            ..Layout::default()
        })
    };
    assert_eq!(stored(late, header_line(2)), [r#"p:1={"sku":"1","c":"2"}"#]);
    refused(late, header_line(9), "ends before line 9");
    let mixed = "sku;a|sku\n1;2|3\n";
    refused(mixed, whole(), "could be ';' or '|'");
    let delimiter = with(Layout {
        delimiter: Some(b'|'),
        ..Layout::default()
    });
    assert_eq!(
        stored(mixed, delimiter),
        [r#"p:3={"sku;a":"1;2","sku":"3"}"#]
    );
}

#[test]
fn a_refusal_names_the_cause() {
    refused(
        "Parts;;\nid;item;price\n1;a;2,5\n",
        whole(),
        "are: id, item, price",
    );
    refused("a,\x1b[0m\n", whole(), r"are: a, \u{1b}[0m");
    refused(b"sku,Gr\xf6\xdfe\n1,2\n", whole(), "save the file as UTF-8");
    refused(b"PK\x03\x04\xff", whole(), "workbook");
    refused(b"\x1f\x8b\x08", whole(), "compressed");
    refused(
        b"s\0k\0u\0\n\0",
        whole(),
        "UTF-16 without a byte order mark",
    );
}

#[test]
fn line_numbers_are_those_of_an_editor() {
    for line_end in ["\n", "\r\n", "\r"] {
        let file = "sep=,\nParts\n\nsku,item\n1,a\n\n2,\"b\nc\"\n3\n".replace('\n', line_end);
        let rows = open(file, whole()).unwrap();
        assert_eq!(
            rows.note(),
            Some("skipped 2 lines above the header on line 4")
        );
        let lines: Vec<String> = read(rows).iter().map(|row| row[..2].into()).collect();
        assert_eq!(lines, ["5 ", "7 ", "9!"], "{line_end:?}");
    }
    assert_eq!(open("sep=;\nsku;a\n", whole()).unwrap().note(), None);
}

#[test]
fn a_resumed_import_loses_no_row_after_blank_ones() {
    let rest = |rows, last_line| {
        let mut table = open("sku,a\n1,a\n,\n2,b\n3,c\n", shape("sku", Some("a"))).unwrap();
        table.skip(rows, None, last_line).unwrap();
        read(table)
    };
    assert_eq!(rest(2, Some(4)), ["5 p:3=c"]);
    assert_eq!(rest(3, None), ["5 p:3=c"], "the release counted blank rows");
}

#[test]
fn a_stray_quote_in_the_header_is_refused() {
    refused("sku,\"item\n1,\"nut\"\n2,bolt\n", whole(), "--no-quoting");
}

#[test]
fn only_suspicious_rows_get_a_warning() {
    for (file, count, warning) in [
        ("sku,a\n1,\"two\nlines\"\n2,3\" nail\n3,\"x\" \n", 3, ""),
        ("sku,a\n1,\"\n2,\"\n", 1, "rows in 1 row (line 2 to 3)"),
        ("sku,\"a\n1,3\"\n2,b\n", 1, "rows in 1 row (line 1 to 2)"),
        (
            "sku,a\n1,x\n\u{feff}\"sku\",a\n",
            1,
            "skipped 1 row (line 3)",
        ),
        ("sku,a\n1,x\nA,sku\ny,2\n", 3, "(line 3) resembled"),
        (
            "sku,a\n1,x\n2\n3\n4\n\nsku,a\n",
            1,
            "(line 7) that repeated",
        ),
        ("sku\n1\nsku\n", 2, "(line 3) resembled"),
    ] {
        let mut rows = open(file, whole()).unwrap();
        let valid = std::iter::from_fn(|| rows.next()).flatten();
        assert_eq!(valid.count(), count, "{file}");
        let warnings = rows.take_warnings().messages().concat();
        assert!(warnings.contains(warning), "{file}: {warnings}");
        assert_eq!(warnings.is_empty(), warning.is_empty(), "{warnings}");
    }
}

#[test]
fn a_file_without_a_header_gets_numbered_or_given_names() {
    let no_header = Layout {
        no_header: true,
        ..Layout::default()
    };
    let numbered = Shape {
        layout: no_header,
        ..shape("1", Some("2"))
    };
    let rows = read(open("1;2\na;x, y\nb\n", numbered.clone()).unwrap());
    assert_eq!(
        rows,
        ["1 p:1=2", "2 p:a=x, y", "3! expected 2 fields, found 1"]
    );
    refused("a,b;c\n", numbered, "--delimiter");
    let named = with(Layout {
        columns: vec!["sku".into(), "item".into()],
        ..Layout::default()
    });
    assert_eq!(
        stored("a1\tnut\n", named),
        [r#"p:a1={"sku":"a1","item":"nut"}"#]
    );
    refused("a1,nut\n", whole(), "--no-header");
}

#[test]
fn backslashes_escape_only_with_the_flag() {
    let file = "sku,item\na,\"say \\\"hi\\\"\"\nb,x\\,y\\\nz\nc,\"C:\\dir\\\\\"\n";
    let escaped = Shape {
        layout: Layout {
            escape: true,
            ..Layout::default()
        },
        ..shape("sku", Some("item"))
    };
    assert_eq!(
        stored(file, escaped),
        ["p:a=say \"hi\"", "p:b=x,y\nz", "p:c=C:\\dir\\"]
    );
    assert!(stored(file, whole())[0].contains("--escape"));
}

/// A file without a header, whose columns are the key and the value.
fn headerless(columns: &[&str]) -> Shape {
    let layout = Layout {
        no_header: columns.is_empty(),
        columns: columns.iter().map(|name| (*name).to_owned()).collect(),
        ..Layout::default()
    };
    let name = |at: usize| columns.get(at).unwrap_or(&["1", "2"][at]).to_owned();
    Shape {
        layout,
        ..shape(name(0), Some(name(1)))
    }
}

#[track_caller]
fn warned(file: &str, shape: Shape, expected: &[&str], warning: &str) {
    let (rows, warnings) = read_with_warnings(open(file, shape).unwrap());
    assert_eq!(rows, expected);
    assert!(warnings.contains(warning), "{file}: {warnings}");
    assert_eq!(warnings.is_empty(), warning.is_empty(), "{warnings}");
}

#[test]
fn one_row_does_not_decide_the_delimiter_of_a_file_without_a_header() {
    for odd in ["\"hex\" nut, M5", "\"hex nut, M5", "nut, M5"] {
        let file = format!("a\tbolt, M8\nb\t{odd}\nc\tpin, 2 mm\nd\tnail, 3 mm\n");
        for shape in [headerless(&[]), headerless(&["sku", "item"])] {
            refused(&file, shape.clone(), "choose one with --delimiter");
            let is_tsv = true;
            let rows = stored(&file, Shape { is_tsv, ..shape });
            assert_eq!(rows[0], "p:a=bolt, M8");
            assert_eq!(rows[1].contains("--no-quoting"), odd.starts_with('"'));
        }
    }
}

#[test]
fn a_clear_delimiter_is_used_and_named() {
    for (file, is_tsv, delimiter) in [
        ("a;1,5\nb;2\nc;3\nd;4\n", false, "';'"),
        ("\"a\";\"1,5\"\n\"b\";\"2,5\"\n", false, "';'"),
        ("a,\"1,5\"\nb,2\tx\nc,3\n", true, "','"),
        ("a\t1,5\n", true, r"'\t'"),
    ] {
        let shape = headerless(&[]);
        let rows = open(file, Shape { is_tsv, ..shape }).unwrap();
        let note = format!("reading 2 columns with the delimiter {delimiter}");
        assert_eq!(rows.note(), Some(&*note));
        assert_eq!(read(rows)[0], "1 p:a=1,5");
    }
}

#[test]
fn a_first_row_that_is_longer_than_the_sample_has_all_its_columns() {
    let plain = "x".repeat(SAMPLE_BYTES);
    let text = format!("x, y|z\n1,2\n{plain}");
    for (delimiter, cell, value) in [
        (',', plain.clone(), &plain),
        (';', format!("\"{text}\""), &text),
    ] {
        let file = format!("\na{delimiter}{cell}{delimiter}1\nb{delimiter}y{delimiter}2\n");
        for shape in [headerless(&[]), headerless(&["sku", "item", "count"])] {
            let expected = [format!("p:a={value}"), "p:b=y".to_owned()];
            assert!(stored(&file, shape.clone()) == expected, "{delimiter}");
            let mut resumed = open(&file, shape).unwrap();
            resumed.skip(1, None, Some(2)).unwrap();
            assert_eq!(read(resumed).len(), 1);
        }
    }
    for file in [format!("a;x,{plain}\n"), format!("{plain};a\n")] {
        refused(&file, headerless(&[]), "longer than the 256 KiB");
        let mut shape = headerless(&[]);
        shape.layout.delimiter = Some(b';');
        assert!(stored(&file, shape)[0].starts_with("p:"));
    }
}

#[test]
fn padding_that_no_header_shows_gets_a_warning() {
    let file = "a, \"hex nut\"\nb,\" pin\"\n";
    let rows = ["1 p:a= \"hex nut\"", "2 p:b= pin"];
    warned(file, headerless(&[]), &rows, "1 row (line 1) with spaces");
    let mut keeping = headerless(&[]);
    keeping.layout.keep_spaces = true;
    warned(file, keeping, &rows, "");
    let item = || shape("sku", Some("item"));
    let rows = ["2 p:a= \"nut\"", "3 p:b= pin"];
    warned(
        "sku,item\na, \"nut\"\nb, pin\n",
        item(),
        &rows,
        "1 row (line 2)",
    );
    assert!(stored("sku,item\na, \"nut, M5\"\n", item())[0].contains("a quote after a space"));
}

#[test]
fn a_header_or_title_in_a_file_without_a_header_gets_a_warning() {
    let named = || headerless(&["sku", "item"]);
    warned(
        "sku,item\na,nut\n",
        named(),
        &["2 p:a=nut"],
        "skipped 1 row (line 1)",
    );
    warned(
        "Item,SKU\n",
        named(),
        &["1 p:Item=SKU"],
        "resembled the names of --columns",
    );
    for shape in [named(), headerless(&[])] {
        let rows = ["1 p:Parts=", "3 p:a=nut", "4 p:b="];
        warned(
            "Parts,\n,\na,nut\nb,\n",
            shape.clone(),
            &rows,
            "1 row (line 1) at the start",
        );
        warned("1,2\nb,\n", shape.clone(), &["1 p:1=2", "2 p:b="], "");
        warned("a,\nb,\n", shape, &["1 p:a=", "2 p:b="], "");
    }
}

#[test]
fn sequences_that_escape_does_not_decode_stay_and_get_a_warning() {
    let mut escaped = shape("sku", Some("item"));
    escaped.layout.escape = true;
    for sequence in [r"\n", r"\t", r"\r", r"\0", r"\N"] {
        let file = format!("sku\titem\na\t{sequence}\nb\t\\{sequence}\\d\n");
        let rows = [format!("2 p:a={sequence}"), format!("3 p:b={sequence}\\d")];
        let rows = [&*rows[0], &*rows[1]];
        warned(&file, escaped.clone(), &rows, r"1 row (line 2) with \n");
    }
    warned(
        "sku,item\na,\\n\n",
        shape("sku", Some("item")),
        &[r"2 p:a=\n"],
        "",
    );
}
