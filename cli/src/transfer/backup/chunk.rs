//! Chunks: the compressed files that hold a bucket's records.

use super::encryption::{self, Key};
use super::manifest::Sha256;
use super::span::{Shard, Span};
use super::tags::{Kept, TAG_BYTES, TAGS, Tag};
use crate::output;
use annulet::{Mode, ScanEntry};
use annulet_protocol::limits::{KEY_BYTES_MAX, SIBLINGS_MAX, SIBLINGS_MERGED_MAX, VALUE_BYTES_MAX};
use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

/// A chunk's entry in the manifest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    /// The checksum of the file, and also its name.
    pub(crate) sha256: Sha256,
    /// The length of the file.
    pub(crate) stored_bytes: u64,
    /// The length after decompression.
    pub(crate) raw_bytes: u64,
    pub(crate) keys: u64,
    /// The length of the keys and values alone.
    pub(crate) bytes: u64,
    /// The positions of its keys lie within this. Releases before 0.6.0 omit it, and the tags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) span: Option<Span>,
    /// The checksum of the file of its tags, in a full backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) tags: Option<Sha256>,
    /// Present if the chunk belongs to the base.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) kept: Option<Kept>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) encrypted: bool,
    /// The shard whose manifest lists it.
    #[serde(skip)]
    pub(super) shard: Option<Shard>,
}

/// The name and the contents of a file to write.
pub(super) type File = (String, Bytes);

/// A key and its values. Only a key of a siblings bucket has more than one.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Record {
    pub(crate) key: Bytes,
    /// In the order in which a restore writes them.
    pub(crate) values: Vec<Value>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Value {
    pub(crate) bytes: Bytes,
    pub(crate) expires_at_ms: Option<u64>,
}

/// A chunk that is being filled.
#[derive(Default)]
pub(super) struct Builder {
    raw: Vec<u8>,
    tags: Vec<u8>,
    keys: u64,
    bytes: u64,
}

impl Record {
    pub(super) fn of(entry: &ScanEntry, value_bytes_max: usize) -> Self {
        let value = |(bytes, expires_at_ms): (&Bytes, _)| Value {
            bytes: bytes.clone(),
            expires_at_ms,
        };
        let mut record = Self {
            key: entry.key.clone(),
            values: entry.siblings_with_expiry().map(value).collect(),
        };
        let Some(shown) = &entry.value else {
            return record;
        };
        // Readers are shown the sibling that was written last, so it must be restored last.
        record.values.sort_by_key(|value| value.bytes == shown);
        // Replicas that were partitioned can merge into more siblings than a client may write.
        if entry.is_merged && !record.fits(value_bytes_max) && shown.len() <= value_bytes_max {
            record.values = vec![value((shown, entry.expires_at_ms))];
        }
        record
    }

    /// The length of the key and the values.
    pub(crate) fn bytes(&self) -> usize {
        let values = self.values.iter().map(|value| value.bytes.len());
        self.key.len() + values.sum::<usize>()
    }

    /// Whether a cluster with this limit accepts the record. Siblings share the limit.
    pub(crate) fn fits(&self, value_bytes_max: usize) -> bool {
        self.values.len() <= SIBLINGS_MAX && self.bytes() - self.key.len() <= value_bytes_max
    }

    /// The record without its expired values, or `None` if all have expired.
    pub(crate) fn live(mut self, now_ms: u64) -> Option<Self> {
        let is_live = |value: &Value| value.expires_at_ms.is_none_or(|at_ms| at_ms > now_ms);
        self.values.retain(is_live);
        (!self.values.is_empty()).then_some(self)
    }

    /// Names the key and its size, for a message.
    pub(crate) fn describe(&self) -> String {
        let key = output::brief(&self.key);
        let bytes = self.bytes() - self.key.len();
        match self.values.len() {
            1 => format!("key {key} ({bytes} bytes)"),
            count => format!("key {key} ({count} siblings, {bytes} bytes)"),
        }
    }
}

impl Builder {
    pub(super) fn push(&mut self, record: &Record, tag: Option<Tag>) {
        self.tags.extend(tag.iter().flatten());
        // The protocol's limits keep every length far below 2^32.
        self.raw.put_u32(record.key.len() as u32);
        self.raw.put_slice(&record.key);
        self.raw.put_u32(record.values.len() as u32);
        for value in &record.values {
            self.raw.put_u64(value.expires_at_ms.unwrap_or(0));
            self.raw.put_u32(value.bytes.len() as u32);
            self.raw.put_slice(&value.bytes);
        }
        self.keys += 1;
        self.bytes += record.bytes() as u64;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.raw.len() >= FULL_BYTES || self.keys >= FULL_KEYS
    }

    /// Whether the chunk must end even inside a group.
    pub(super) fn is_overfull(&self) -> bool {
        self.raw.len() >= OVERFULL_BYTES || self.keys >= KEYS_MAX
    }

    /// Compresses and encrypts the records, and returns the manifest entry and its files.
    pub(super) fn finish(
        self,
        span: Span,
        recipients: &[String],
    ) -> Result<(Chunk, Vec<File>), String> {
        let stored = zstd::bulk::compress(&self.raw, COMPRESSION_LEVEL);
        let mut stored = stored.map_err(|error| error.to_string())?;
        if !recipients.is_empty() {
            stored = encryption::encrypt(&stored, recipients)?;
        }
        let chunk = Chunk {
            sha256: Sha256::of(&stored),
            stored_bytes: stored.len() as u64,
            raw_bytes: self.raw.len() as u64,
            keys: self.keys,
            bytes: self.bytes,
            span: Some(span),
            tags: (!self.tags.is_empty()).then(|| Sha256::of(&self.tags)),
            kept: None,
            encrypted: !recipients.is_empty(),
            shard: None,
        };
        chunk.validate()?;
        let mut files = vec![(chunk.file().name, stored.into())];
        files.extend(chunk.tags_file().map(|file| (file.name, self.tags.into())));
        Ok((chunk, files))
    }
}

/// A file as the manifest describes it.
pub(super) struct Listed {
    pub(super) name: String,
    pub(super) sha256: Sha256,
    pub(super) bytes: u64,
}

impl Chunk {
    pub(super) fn file(&self) -> Listed {
        let suffix = if self.encrypted { ".age" } else { "" };
        Listed {
            name: format!("{DATA}/{}.zst{suffix}", self.sha256),
            sha256: self.sha256.clone(),
            bytes: self.stored_bytes,
        }
    }

    pub(super) fn tags_file(&self) -> Option<Listed> {
        self.tags.clone().map(|sha256| Listed {
            name: format!("{TAGS}/{sha256}.bin"),
            sha256,
            bytes: self.keys * TAG_BYTES as u64,
        })
    }

    /// The files in the directory of the manifest that lists the chunk.
    pub(super) fn own_files(&self) -> Vec<Listed> {
        match &self.kept {
            Some(kept) => Vec::from_iter(kept.file()),
            None => [self.file()].into_iter().chain(self.tags_file()).collect(),
        }
    }

    /// The keys that belong to the backup.
    pub(crate) fn saved_keys(&self) -> u64 {
        self.kept.as_ref().map_or(self.keys, |kept| kept.keys)
    }

    /// The length of those keys and their values. It is an estimate if only some are kept.
    pub(crate) fn saved_bytes(&self) -> u64 {
        self.bytes * self.saved_keys() / self.keys.max(1)
    }

    /// Distinguishes the entry from the others of its bucket.
    pub(crate) fn id(&self) -> String {
        match self.kept.as_ref().and_then(|kept| kept.bitmap.as_ref()) {
            Some(bitmap) => format!("{}-{bitmap}", self.sha256),
            None => self.sha256.to_string(),
        }
    }

    /// The hash that decides which shard verifies and restores the chunk.
    pub(super) fn position(&self) -> u64 {
        let spread = || u64::from_str_radix(&format!("{:.16}", self.sha256), 16).unwrap_or(0);
        self.span.map_or_else(spread, |span| span.first)
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        let longest = self.stored_bytes.max(self.raw_bytes).max(self.bytes);
        let exceeds = |kept: &Kept| kept.keys > self.keys || kept.stored_bytes > KEYS_MAX;
        if longest > BYTES_MAX || self.keys > KEYS_MAX || self.kept.as_ref().is_some_and(exceeds) {
            let file = self.file().name;
            return Err(format!(
                "{file} exceeds the limit of {BYTES_MAX} bytes and {KEYS_MAX} keys"
            ));
        }
        Ok(())
    }

    /// The records in the chunk's file, if they match this entry.
    pub(super) fn decode(
        &self,
        mut stored: Bytes,
        mode: Mode,
        key: Option<&Key>,
    ) -> Result<Vec<Record>, String> {
        if let Some(key) = key {
            stored = key.decrypt(&stored)?.into();
        }
        // This fails instead of growing the buffer.
        let raw = zstd::bulk::decompress(&stored, self.raw_bytes as usize);
        let mut raw = Bytes::from(raw.map_err(|error| format!("decompression failed: {error}"))?);
        drop(stored);
        let raw_bytes = raw.len() as u64;
        let values_max = match mode {
            Mode::Siblings => SIBLINGS_MERGED_MAX,
            Mode::Lww | Mode::Strong => 1,
        };
        let record = |number| {
            take_record(&mut raw, values_max).ok_or_else(|| format!("record {number} is invalid"))
        };
        let records: Vec<_> = (1..=self.keys).map(record).collect::<Result<_, _>>()?;
        let bytes: usize = records.iter().map(Record::bytes).sum();
        if !raw.is_empty() || (raw_bytes, bytes as u64) != (self.raw_bytes, self.bytes) {
            return Err("its records do not match the manifest".into());
        }
        Ok(records)
    }
}

fn take_record(raw: &mut Bytes, values_max: usize) -> Option<Record> {
    let key = take_bytes(raw, KEY_BYTES_MAX).filter(|key| !key.is_empty())?;
    let count = raw.try_get_u32().ok()? as usize;
    if !(1..=values_max).contains(&count) {
        return None;
    }
    let mut values = Vec::with_capacity(count);
    for _ in 0..count {
        let expires_at_ms = Some(raw.try_get_u64().ok()?).filter(|at_ms| *at_ms != 0);
        values.push(Value {
            bytes: take_bytes(raw, VALUE_BYTES_MAX)?,
            expires_at_ms,
        });
    }
    Some(Record { key, values })
}

fn take_bytes(raw: &mut Bytes, bytes_max: usize) -> Option<Bytes> {
    let length = raw.try_get_u32().ok()? as usize;
    (length <= bytes_max.min(raw.len())).then(|| raw.split_to(length))
}

/// The directory of the chunks.
pub(super) const DATA: &str = "data";
/// A chunk ends with the record that takes it to this length.
const FULL_BYTES: usize = 8 << 20;
/// Leaves room for the rest of a small group.
const OVERFULL_BYTES: usize = 9 << 20;
const KEYS_MAX: u64 = 32_768;
/// Leaves room for the keys that have the same position as the last one.
const FULL_KEYS: u64 = 32_000;
/// Room for a full chunk and the largest record, which has siblings of four times 64 MiB.
const BYTES_MAX: u64 = 288 << 20;
pub(super) const COMPRESSION_LEVEL: i32 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: &'static [u8], values: &[(&'static str, Option<u64>)]) -> Record {
        let value = |&(text, expires_at_ms): &(&'static str, _)| Value {
            bytes: text.into(),
            expires_at_ms,
        };
        Record {
            key: key.into(),
            values: values.iter().map(value).collect(),
        }
    }

    fn encode(records: &[Record]) -> (Chunk, Bytes) {
        let mut builder = Builder::default();
        records.iter().for_each(|record| builder.push(record, None));
        let (chunk, mut files) = builder.finish(Span::RING, &[]).unwrap();
        (chunk, files.remove(0).1)
    }

    #[test]
    fn records_round_trip_through_a_chunk() {
        let records = [
            record(b"\0\xff", &[("", None)]),
            record(b"k", &[("a", Some(1)), ("a", None), ("b", Some(u64::MAX))]),
        ];
        let (chunk, stored) = encode(&records);
        let decoded = chunk.decode(stored.clone(), Mode::Siblings, None);
        assert_eq!(decoded.unwrap(), records);
        let error = chunk.decode(stored, Mode::Lww, None).unwrap_err();
        assert_eq!(error, "record 2 is invalid");
    }

    #[test]
    fn a_chunk_must_hold_exactly_what_the_manifest_declares() {
        let (chunk, stored) = encode(&[record(b"a", &[("1", None)]), record(b"b", &[("2", None)])]);
        let check = |alter: fn(&mut Chunk), expected: &str| {
            let mut chunk = chunk.clone();
            alter(&mut chunk);
            let error = chunk.decode(stored.clone(), Mode::Lww, None).unwrap_err();
            assert!(error.contains(expected), "{error}");
        };
        check(|chunk| chunk.raw_bytes -= 1, "decompression failed");
        check(|chunk| chunk.raw_bytes += 1, "do not match");
        check(|chunk| chunk.keys -= 1, "do not match");
        check(|chunk| chunk.keys += 1, "record 3 is invalid");
        check(|chunk| chunk.bytes += 1, "do not match");
    }

    #[test]
    fn a_chunk_of_tiny_records_is_overfull_before_it_is_invalid() {
        let mut builder = Builder::default();
        while !builder.is_overfull() {
            builder.push(&record(b"k", &[("", None)]), None);
        }
        assert!(builder.is_full());
        assert_eq!(builder.finish(Span::RING, &[]).unwrap().0.keys, KEYS_MAX);
    }

    #[test]
    fn siblings_expire_one_by_one_and_share_the_size_limit() {
        let both = record(b"k", &[("old", Some(5)), ("new", Some(9))]);
        assert!(both.fits(6) && !both.fits(5));
        assert_eq!(both.clone().live(4), Some(both.clone()));
        assert_eq!(
            both.clone().live(5),
            Some(record(b"k", &[("new", Some(9))]))
        );
        assert_eq!(both.live(9), None);
    }

    #[test]
    fn the_visible_sibling_comes_last_and_too_many_are_saved_merged() {
        let mut entry = ScanEntry::default();
        entry.key = "k".into();
        entry.siblings = vec!["b".into(), "a".into()];
        entry.value = Some("b".into());
        let ordered = record(b"k", &[("a", None), ("b", None)]);
        assert_eq!(Record::of(&entry, 1), ordered);
        entry.is_merged = true;
        assert_eq!(Record::of(&entry, 2), ordered);
        assert_eq!(Record::of(&entry, 1), record(b"k", &[("b", None)]));
    }
}
