//! Files that go to and come from spreadsheets and other tools.

use crate::support::Dev;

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
