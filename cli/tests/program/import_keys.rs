//! Imports of tables whose key has several parts, and of rows that repeat a key.

use crate::support::{Dev, Done, Place};

const TABLE: &str = "room,time,text\na,1,x\na,2,y\nb,1,z\n";

struct Importer(Dev);

impl Importer {
    fn start() -> Self {
        let dev = Dev::start_with(&["--ephemeral", "--nodes", "1"], Place::new());
        let importer = Self(dev);
        for bucket in ["chats --mode lww --group-by /", "carts --mode siblings"] {
            importer.run(&format!("bucket create {bucket}")).expect(0);
        }
        importer
    }

    fn run(&self, command: &str) -> Done {
        self.0.run(&command.split(' ').collect::<Vec<_>>())
    }

    fn import(&self, name: &str, content: &str, flags: &str) -> Done {
        self.0.place.write(name, content);
        self.run(&format!("import {name} {flags}"))
    }

    /// Removes and returns the keys of `chats`.
    fn take_keys(&self) -> String {
        let listed = self.run("scan --keys --bucket chats").expect(0);
        let mut keys: Vec<_> = listed.text().lines().collect();
        keys.sort_unstable();
        self.run("clear --yes --bucket chats").expect(0);
        keys.join(" ")
    }
}

#[test]
fn the_parts_of_a_key_are_joined_with_the_separator_of_the_bucket() {
    let it = Importer::start();
    let flags = "--bucket chats --key room --key time";
    it.import("a.csv", TABLE, flags).expect(0);
    let row = it.run("get a/2 --bucket chats").expect(0);
    assert_eq!(row.text(), r#"{"room":"a","time":"2","text":"y"}"#);
    assert_eq!(it.take_keys(), "a/1 a/2 b/1");

    let invalid = "room,time\na/b,1\na,b/1\nc,\n";
    let partly = it.import("b.csv", invalid, flags).expect(3);
    for why in ["in another group", "column time is empty"] {
        assert!(partly.stderr.contains(why), "{partly:?}");
    }
    assert_eq!(it.take_keys(), "a/b/1");

    let plain = it.import("a.csv", TABLE, "--key room --key time");
    assert!(plain.expect(2).stderr.contains("--group-by"));
}

#[test]
fn a_key_can_be_nested_or_have_a_type_of_mongodb() {
    let it = Importer::start();
    let typed = r#"{"_id":{"$oid":"65f0"},"at":{"$date":{"$numberLong":"17"}}}"#;
    let flags = "--bucket chats --key _id --key at --prefix doc:";
    it.import("a.jsonl", typed, flags).expect(0);
    let compound = r#"{"_id":{"room":"a","n":7}}"#;
    let whole = it.import("b.jsonl", compound, "--bucket chats --key _id");
    assert!(whole.expect(3).stderr.contains("--key _id.FIELD"));
    let flags = "--bucket chats --key _id.room --key _id.n";
    it.import("b.jsonl", compound, flags).expect(0);
    assert_eq!(it.take_keys(), "a/7 doc:65f0/17");
}

#[test]
fn different_rows_with_one_key_are_refused_unless_none_is_lost_or_a_flag_allows_it() {
    let it = Importer::start();
    let flags = "--bucket chats --key room";
    let piped = "import - --format csv --bucket chats --key room".split(' ');
    let piped = (it.0.place).run_with(&piped.collect::<Vec<_>>(), TABLE.as_bytes());
    // Only the expiry differs, and only after the first chunk.
    let many: String = (0..2_000).map(|n| format!("{n},v,60\n")).collect();
    let late = format!("room,text,ttl\n{many}0,v,90\n");
    let with_ttl = format!("{flags} --value text --ttl-field ttl");
    for refused in [
        it.import("a.csv", TABLE, flags),
        it.import("b.csv", &late, &with_ttl),
        piped,
    ] {
        let why = refused.expect(2).stderr;
        assert!(why.contains("--allow-repeated-keys"), "{why}");
    }
    assert_eq!(it.take_keys(), "");

    let allowed = format!("{flags} --value text --allow-repeated-keys");
    it.import("a.csv", TABLE, &allowed).expect(0);
    assert_eq!(it.run("get a --bucket chats").text(), "y");
    it.import("c.csv", "room,n\nc,1\nc,1\n", flags).expect(0);
    assert_eq!(it.take_keys(), "a b c");

    it.import("a.csv", TABLE, "--bucket carts --key room")
        .expect(0);
    it.run("export carts.jsonl --bucket carts").expect(0);
    it.run("import carts.jsonl --bucket chats").expect(0);
}
