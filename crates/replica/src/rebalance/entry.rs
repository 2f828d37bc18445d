//! Decodes and verifies a stored entry that is streamed, drained or delivered from a hint.

use crate::acceptor::Accepted;
use crate::hints::store::HintRecord;
use crate::rebalance::drain::digest::RecordDigest;
use crate::storage::layout::register::{self as register_layout, StoredRegister};
use crate::storage::layout::siblings as siblings_layout;
use crate::storage::layout::{self, Stored, StoredValue};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::message::{Operation, Source, Write};
use annulet_protocol::rebalance::CopiedEntry;
use annulet_protocol::record::{Head, Record};
use annulet_protocol::register::Corruption;
use annulet_protocol::register::message::Learn;
use annulet_protocol::siblings::Siblings;
use annulet_protocol::siblings::message::Merge;
use bytes::Bytes;

/// The decoded content of a stored entry.
#[derive(Clone, Debug, PartialEq)]
pub enum StreamedEntry {
    /// An `lww` record's header and value. The value is `None` if it has expired and been swept.
    Record(Head, Option<Bytes>),
    /// A key's siblings.
    Siblings(Siblings),
    /// A strong key's promised ballot, and its accepted register with the value.
    Register(Ballot, Option<(Accepted<StoredRegister>, Bytes)>),
}

impl StreamedEntry {
    /// Decodes an entry and verifies its checksums.
    ///
    /// # Errors
    /// If the entry is corrupt or its value is missing.
    pub fn read(mode: Mode, copied: &CopiedEntry) -> Result<Self, String> {
        let CopiedEntry { key, entry, value } = copied;
        let (_, bucket, name) = parse_storage_key(key).ok_or("invalid storage key")?;
        let entry = entry.clone();
        let separate = || value.clone().ok_or_else(|| "a value is missing".to_owned());
        match mode {
            Mode::Lww => read_record(bucket, name, entry, separate),
            Mode::Siblings => read_siblings(bucket, name, entry, separate),
            Mode::Strong => read_register(bucket, name, entry, separate),
        }
    }

    /// The repair operation that sends the entry to a replica.
    pub fn operation(&self, bucket: u32, key: Bytes, source: Source) -> Operation {
        match self {
            Self::Record(head, value) => Operation::Write(Write {
                bucket,
                key,
                source,
                record: Record {
                    head: *head,
                    value: value.clone().unwrap_or_default(),
                },
                gone: value.is_none(),
                forward: false,
            }),
            Self::Siblings(record) => Operation::Merge(Merge {
                bucket,
                record: record.seal(bucket, &key),
                key,
                source,
                replicas: Vec::new(),
                forward: false,
            }),
            Self::Register(_, Some((accepted, value))) => {
                let register = &accepted.value.register;
                Operation::Learn(Box::new(Learn {
                    bucket,
                    key,
                    ballot: accepted.ballot,
                    head: register.head,
                    log: register.log.clone(),
                    value: value.clone(),
                }))
            }
            // The new replicas need not inherit a promise under which nothing was accepted.
            Self::Register(_, None) => RecordDigest::from(self).compares(bucket, key),
        }
    }
}

impl From<HintRecord> for StreamedEntry {
    fn from(hint: HintRecord) -> Self {
        match hint {
            HintRecord::Lww(Record { head, value }) => Self::Record(head, Some(value)),
            HintRecord::Siblings { record, .. } => Self::Siblings(record),
        }
    }
}

fn read_record(
    bucket: u32,
    name: &[u8],
    entry: Bytes,
    separate: impl Fn() -> Result<Bytes, String>,
) -> Result<StreamedEntry, String> {
    let Stored { head, value } = layout::decode(entry)?;
    let value = match value {
        StoredValue::Inline(value) => value,
        StoredValue::Separate(length) => layout::decode_value(separate()?, &head.version, length)?,
        StoredValue::Gone => {
            let sound = head.verify_expiry(bucket, name);
            sound.map_err(|corruption| corruption.to_string())?;
            return Ok(StreamedEntry::Record(head, None));
        }
    };
    let record = Record { head, value };
    let sound = record.verify(bucket, name);
    sound.map_err(|corruption| corruption.to_string())?;
    Ok(StreamedEntry::Record(head, Some(record.value)))
}

fn read_siblings(
    bucket: u32,
    name: &[u8],
    entry: Bytes,
    separate: impl Fn() -> Result<Bytes, String>,
) -> Result<StreamedEntry, String> {
    let stored = siblings_layout::decode(entry)?;
    let record = match stored.separate {
        None => stored.record,
        Some(values) => siblings_layout::decode_values(separate()?, values)?,
    };
    let sound = record.iter().all(|s| s.write.is_sound(bucket, name));
    if sound {
        Ok(StreamedEntry::Siblings(record))
    } else {
        Err("a value does not match its checksum".into())
    }
}

fn read_register(
    bucket: u32,
    name: &[u8],
    entry: Bytes,
    separate: impl Fn() -> Result<Bytes, String>,
) -> Result<StreamedEntry, String> {
    let stored = register_layout::decode(entry)?;
    let Some(accepted) = stored.accepted() else {
        return Ok(StreamedEntry::Register(stored.promised(), None));
    };
    let StoredRegister { register, value } = &accepted.value;
    let head = &register.head;
    let value = match value {
        StoredValue::Inline(value) => value.clone(),
        StoredValue::Separate(_) | StoredValue::Gone => {
            register_layout::decode_value(separate()?, head)?
        }
    };
    let sound = register.verify(bucket, name);
    let sound = sound.and_then(|()| head.verify_value(bucket, name, &value));
    sound.map_err(|corruption: Corruption| corruption.to_string())?;
    let accepted = (accepted.clone(), value);
    Ok(StreamedEntry::Register(stored.promised(), Some(accepted)))
}
