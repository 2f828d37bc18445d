//! Recognises the dumps of other stores. Those of Consul and etcd are decoded, and the others get
//! advice.

use super::Position;
use crate::transfer::import::warnings::{Suspicion, Warning, Warnings};
use crate::transfer::record;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// One entry of a Consul or etcd dump. A row with any other field is not one.
#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum Entry {
    Consul(ConsulEntry),
    Etcd(EtcdEntry),
}

/// Consul's HTTP API capitalises the names, and adds some fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ConsulEntry {
    #[serde(alias = "Key")]
    key: String,
    /// Null if the value is empty, but never missing.
    #[serde(alias = "Value", deserialize_with = "Option::deserialize")]
    value: Option<String>,
    #[serde(rename = "flags", alias = "Flags")]
    _flags: u64,
    #[serde(rename = "namespace", alias = "Namespace")]
    _namespace: Option<IgnoredAny>,
    #[serde(rename = "partition", alias = "Partition")]
    _partition: Option<IgnoredAny>,
    #[serde(rename = "CreateIndex")]
    _create_index: Option<IgnoredAny>,
    #[serde(rename = "ModifyIndex")]
    _modify_index: Option<IgnoredAny>,
    #[serde(rename = "LockIndex")]
    _lock_index: Option<IgnoredAny>,
    #[serde(rename = "Session")]
    _session: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EtcdEntry {
    key: String,
    /// Missing if the value is empty.
    value: Option<String>,
    /// A number, which the HTTP API writes as a string.
    lease: Option<Value>,
    #[serde(rename = "mod_revision")]
    _mod_revision: IgnoredAny,
    #[serde(rename = "create_revision")]
    _create_revision: Option<IgnoredAny>,
    #[serde(rename = "version")]
    _version: Option<IgnoredAny>,
}

impl Entry {
    pub(super) fn parse(row: &[u8]) -> Option<Self> {
        row.starts_with(b"{")
            .then(|| serde_json::from_slice(row).ok())?
    }

    /// The key and the value.
    fn decode(self) -> Result<(Bytes, Bytes), String> {
        let (key, value) = match self {
            Self::Consul(entry) => (entry.key.into(), entry.value),
            Self::Etcd(entry) => (decode("key", entry.key.as_bytes())?, entry.value),
        };
        if key.is_empty() {
            return Err("the key is empty".into());
        }
        Ok((key, decode("value", value.unwrap_or_default().as_bytes())?))
    }
}

/// Decodes the entries of one file, and collects what only several of them can show.
#[derive(Default)]
pub(super) struct Dump {
    /// The line of a row that no Consul dump could have.
    foreign_line: Option<u64>,
    is_consul: bool,
    pub(super) allows_leases: bool,
    /// The Consul entries so far, while no value has decoded to text.
    binary: Suspicion,
    /// The entries of this etcd page so far, while none has had a value.
    empty: Suspicion,
    page_keys: u64,
    /// The keys that etcd pages have announced, and later pages have not supplied.
    missing_keys: u64,
}

impl Dump {
    /// Decides from a file's first rows, each with its line, whether it can be Consul's. Other
    /// files can have the fields `key`, `value` and `flags` too.
    pub(super) fn of(rows: impl Iterator<Item = (u64, Vec<u8>)>) -> Self {
        let mut dump = Self::default();
        for (line, row) in rows {
            let is_foreign = match Entry::parse(&row) {
                Some(Entry::Consul(ConsulEntry { value, .. })) => {
                    dump.is_consul = true;
                    BASE64.decode(value.unwrap_or_default()).is_err()
                }
                Some(Entry::Etcd(_)) => false,
                None => record::read_json(&row).is_ok(),
            };
            if is_foreign {
                dump.is_consul = false;
                dump.foreign_line = Some(line);
                break;
            }
        }
        dump
    }

    pub(super) fn is_consul(&self) -> bool {
        self.is_consul
    }

    /// Whether the first rows show that the file is no dump.
    pub(super) fn is_foreign(&self) -> bool {
        self.foreign_line.is_some()
    }

    /// Whether a row is an entry, in a file that can have such entries.
    pub(super) fn is_entry(&self, row: &[u8]) -> bool {
        self.foreign_line.is_none() && Entry::parse(row).is_some()
    }

    /// The key and the value of an entry.
    pub(super) fn decode(
        &mut self,
        entry: Entry,
        position: &Position,
        warnings: &mut Warnings,
    ) -> Result<(Bytes, Bytes), String> {
        match (&entry, self.foreign_line) {
            (Entry::Consul(_), Some(line)) => {
                return Err(format!(
                    "the row has Consul's fields, but line {line} has no flags or no base64 value; \
                     use --key key --value value, with --base64 if the values are encoded"
                ));
            }
            (Entry::Consul(ConsulEntry { value, .. }), None) => match value.as_deref() {
                None | Some("") => {}
                Some(value) if resembles_base64(value.as_bytes()) => self.binary.dismiss(),
                Some(_) => self.binary.add(Warning::DecodedToBinary, position),
            },
            (Entry::Etcd(entry), _) => {
                self.page_keys += 1;
                match entry.value.as_deref() {
                    None | Some("") => self.empty.add(Warning::KeysOnly, position),
                    Some(_) => self.empty.dismiss(),
                }
                let is_lease = |lease: &Value| *lease != 0 && *lease != "0";
                if !self.allows_leases && entry.lease.as_ref().is_some_and(is_lease) {
                    warnings.refuse(format!(
                        "{position}: the key has an etcd lease, whose TTL is not in the dump; give \
                         all keys one with --ttl, or ignore the leases with --allow-no-expiry"
                    ));
                }
            }
        }
        entry.decode()
    }

    /// Ends a page of an etcd dump if `json` is one without its entries, and returns whether it is.
    pub(super) fn end_page(&mut self, json: &[u8], warnings: &mut Warnings) -> bool {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Page {
            header: Option<IgnoredAny>,
            kvs: Option<[IgnoredAny; 0]>,
            #[serde(default)]
            more: bool,
            /// The keys in the requested range. The HTTP API writes it as a string.
            #[serde(default)]
            count: Value,
        }
        let page = serde_json::from_slice::<Page>(json).ok();
        let page = page.filter(|page| page.header.is_some() || page.kvs.is_some());
        let Some(Page { more, count, .. }) = page else {
            return false;
        };
        let keys = std::mem::take(&mut self.page_keys);
        self.missing_keys = self.missing_keys.saturating_sub(keys);
        if more {
            let count = count.as_u64().or_else(|| count.as_str()?.parse().ok());
            let rest = count.unwrap_or(0).saturating_sub(keys);
            self.missing_keys = self.missing_keys.max(rest).max(1);
        }
        warnings.append(self.empty.take());
        true
    }

    /// Handles the end of the file.
    pub(super) fn finish(&mut self, warnings: &mut Warnings) {
        warnings.append(self.binary.take());
        warnings.append(self.empty.take());
        if self.missing_keys > 0 {
            warnings.add_for_file(Warning::MissingPages(self.missing_keys));
        }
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

/// Whether a sample starts with the output of `etcdctl get -w json`, with its fields in any order.
pub(super) fn is_etcd(sample: &[u8]) -> bool {
    let mut rest = after(sample, &["{"]);
    while let Some(fields) = rest {
        if let Some(header) = after(fields, &["\"header\"", ":"]) {
            let header = first_value::<BTreeMap<String, IgnoredAny>>(header);
            return header.is_some_and(|(header, _)| header.contains_key("cluster_id"));
        }
        if let Some(entries) = after(fields, &["\"kvs\"", ":", "["]) {
            return first_value::<EtcdEntry>(entries).is_some();
        }
        let mut names = ["\"count\"", "\"more\""].into_iter();
        let value = names.find_map(|name| after(fields, &[name, ":"]));
        rest = value
            .and_then(first_value::<IgnoredAny>)
            .and_then(|(_, rest)| after(rest, &[","]));
    }
    false
}

/// The JSON value at the start of a text, and the rest of the text.
fn first_value<T: DeserializeOwned>(text: &[u8]) -> Option<(T, &[u8])> {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter();
    let value = values.next()?.ok()?;
    Some((value, &text[values.byte_offset()..]))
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
    } else if sample.starts_with(b"meta.json\0") {
        Some(
            "the file is a Consul snapshot; load the compressed original with `consul snapshot \
             restore`, and import the output of `consul kv export`",
        )
    } else if sample.starts_with(&GO_GZIP_HEADER) {
        Some(
            "the file is compressed, and may be a Consul snapshot; if so, load it with `consul \
             snapshot restore`, and import the output of `consul kv export`; if not, decompress it",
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

pub(crate) const CONVERT_DYNAMODB: &str = "remove the attribute types with `jq -c 'def plain: if \
    .NULL then null elif .M then .M | map_values(plain) elif .L then .L | map(plain) else .[] end; \
    (.Item // .Items[]) | map_values(plain)' FILE >rows.jsonl`, and import that with a --key for \
    the partition key and one for any sort key";
/// Starts the first page's content in a bbolt database.
const BOLT_MAGIC: [u8; 4] = 0xed0c_daed_u32.to_le_bytes();
/// Go writes a gzip header without a name, a time or an operating system, as do some libraries.
const GO_GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

#[cfg(test)]
mod tests;
