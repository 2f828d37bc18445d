//! Recognises the dumps of other stores. Those of Consul and etcd are decoded, and the others get
//! advice.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// One entry of a Consul or etcd dump. Consul's HTTP API capitalises the names.
#[derive(Deserialize)]
pub(super) struct Entry {
    #[serde(alias = "Key")]
    key: String,
    /// Missing or null if the value is empty.
    #[serde(alias = "Value")]
    value: Option<String>,
    /// Only in Consul.
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    /// Only in etcd.
    mod_revision: Option<IgnoredAny>,
    lease: Option<IgnoredAny>,
}

impl Entry {
    pub(super) fn parse(row: &[u8]) -> Option<Self> {
        let entry: Self = row
            .starts_with(b"{")
            .then(|| serde_json::from_slice(row).ok())??;
        (entry.flags.is_some() || entry.mod_revision.is_some()).then_some(entry)
    }

    pub(super) fn has_lease(&self) -> bool {
        self.lease.is_some()
    }

    /// The key and the value.
    pub(super) fn decode(self) -> Result<(Bytes, Bytes), String> {
        let key = match self.mod_revision {
            Some(_) => decode("key", self.key.as_bytes())?,
            None => self.key.into(),
        };
        if key.is_empty() {
            return Err("the key is empty".into());
        }
        let value = self.value.unwrap_or_default();
        Ok((key, decode("value", value.as_bytes())?))
    }
}

pub(super) fn decode(name: &str, base64: &[u8]) -> Result<Bytes, String> {
    let decoded = BASE64.decode(base64).map(Bytes::from);
    decoded.map_err(|error| format!("the {name} is not base64: {error}"))
}

/// Whether a value is text in base64. Many words are valid base64 of other bytes.
pub(super) fn resembles_base64(value: &[u8]) -> bool {
    let text = BASE64
        .decode(value)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    text.is_some_and(|text| text.chars().all(|c| !c.is_control() || c.is_whitespace()))
}

/// Where the array of entries starts in the output of `etcdctl get -w json`.
pub(super) fn etcd_entries_start(sample: &[u8]) -> Option<usize> {
    let rest = after(sample, &["{", "\"header\"", ":"])?;
    let mut values = serde_json::Deserializer::from_slice(rest).into_iter();
    let header: BTreeMap<String, IgnoredAny> = values.next()?.ok()?;
    let rest = after(&rest[values.byte_offset()..], &[",", "\"kvs\"", ":"])?;
    header
        .contains_key("cluster_id")
        .then_some(sample.len() - rest.len())
}

/// The text after these tokens, which may have whitespace between them.
fn after<'a>(text: &'a [u8], tokens: &[&str]) -> Option<&'a [u8]> {
    let mut tokens = tokens.iter();
    tokens.try_fold(text, |rest, token| {
        rest.trim_ascii_start().strip_prefix(token.as_bytes())
    })
}

/// Whether a row is an item of a DynamoDB export, or the result of a scan.
pub(super) fn is_dynamodb(row: &[u8]) -> bool {
    /// Each attribute is an object whose only field names its type.
    type Item = BTreeMap<String, BTreeMap<String, IgnoredAny>>;
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Row {
        item: Option<Item>,
        items: Option<Vec<Item>>,
    }
    serde_json::from_slice(row).is_ok_and(|row: Row| row.item.is_some() || row.items.is_some())
}

pub(crate) fn is_dynamodb_export(directory: &Path) -> bool {
    directory.join("AWSDynamoDB").is_dir()
        || directory.join("manifest-summary.json").is_file() && directory.join("data").is_dir()
}

/// Names the format of a dump that cannot be imported, and a way that works.
pub(super) fn why_unreadable(sample: &[u8]) -> Option<&'static str> {
    let has_version = |rest: &[u8]| rest.len() >= 3 && rest[..3].iter().all(u8::is_ascii_digit);
    let name = sample
        .strip_prefix(b"REDIS")
        .or(sample.strip_prefix(b"VALKEY"));
    let first_line = sample.split(|byte| *byte == b'\n').next()?.trim_ascii_end();
    let words: Vec<_> = first_line.splitn(6, |byte| *byte == b' ').collect();
    let is_number = |word: &&[u8]| !word.is_empty() && word.iter().all(u8::is_ascii_digit);
    let is_command = words.len() == 5 && words[0] == b"add" && words[2..].iter().all(is_number);
    if name.is_some_and(has_version) {
        Some(
            "the file is a Redis RDB snapshot; serve it with `redis-server --port 6390 --dir \
             DIRECTORY --dbfilename NAME`, and run `annulet import redis://127.0.0.1:6390/0`",
        )
    } else if sample.get(16..20) == Some(&BOLT_MAGIC) {
        Some(
            "the file is an etcd snapshot; start etcd on the result of `etcdutl snapshot \
             restore`, and import the output of `etcdctl get '' --prefix -w json`",
        )
    } else if is_command || first_line.starts_with(b"Dumping memcache") {
        Some(
            "the file is a Memcached dump; let the application fill the cache again, or write \
             each entry as a line of JSON with the fields `key` and `value_base64`",
        )
    } else {
        None
    }
}

/// Like [`why_unreadable`]. It does not open a pipe, which could block.
pub(crate) fn why_file_is_unreadable(path: &Path) -> Option<&'static str> {
    let file = File::open(Some(path).filter(|path| path.is_file())?).ok()?;
    let mut sample = Vec::new();
    file.take(1024).read_to_end(&mut sample).ok()?;
    why_unreadable(&sample)
}

pub(crate) const CONVERT_DYNAMODB: &str = "remove the attribute types with `jq -c '(.Item // \
    .Items[]) | map_values(.[])' FILE | annulet import - --key NAME`";
/// Starts the first page's content in a bbolt database.
const BOLT_MAGIC: [u8; 4] = 0xed0c_daed_u32.to_le_bytes();

#[cfg(test)]
mod tests {
    use crate::transfer::import::rows::tests::{exported, read, shape};
    use crate::transfer::import::rows::{JsonLayout, Rows, Shape};
    use std::io::Cursor;

    const CONSUL: &str = r#"[
        {"key": "db/host", "flags": 0, "value": "ZGItMQ=="},
        {"Key": "db/", "Flags": 0, "Value": null, "LockIndex": 0}]"#;
    const ETCD: &str = r#"{"header": {"cluster_id": 1, "revision": 9},
        "kvs": [{"key": "YQ==", "mod_revision": 2, "value": "ZGItMQ==", "lease": 7},
        {"key": "Yg==", "mod_revision": 3}], "count": 2}"#;

    /// The rows, and the warnings in one string.
    fn import(file: &str, shape: Shape) -> (Vec<String>, String) {
        let open = || Rows::jsonl(Cursor::new(file.to_owned()), shape.clone()).unwrap();
        let mut rows = open();
        while rows.next().is_some() {}
        (read(open()), rows.take_warnings().messages().concat())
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
        assert!(warnings.starts_with("1 row (line 2) had an etcd lease"));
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
        let map =
            "{\n \"a, }\" : \"x y\",\n \"b\": { \"c\": [1, 2] } ,\n \"\": 1, \"d\": 1.50\n}\n";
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
}
