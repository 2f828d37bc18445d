//! Batched writes: client [`Write`]s of many keys in one operation, without their field names.
//!
//! Records are concatenated. Each is the key, prefixed with its length (2 bytes), followed by the
//! record as a batched read returns it, starting with the tag byte. Each answer starts with a tag
//! byte too.
//!
//! | tag | followed by |
//! |---|---|
//! | 0: written | nothing |
//! | 1: a newer version exists | that version: timestamp (8), writer (16), checksum (8) |
//! | 3: refused | nothing: the answer is the next entry in the list of refusals |

use super::{
    ANSWER_BYTES_MAX, HAS_EXPIRY, RECORD, REFUSED, TOMBSTONE, put_record, put_version, refusal,
    take, take_head, take_key, take_value, take_version,
};
use crate::bounded;
use crate::limits::OPERATIONS_MAX;
use crate::message::{Answer, Refusal, Source, WasStored, Write, Written};
use crate::record::{Head, Record};
use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};

const WRITTEN: u8 = 0;
const SUPERSEDED: u8 = 1;

/// Merges several records into an `lww` bucket. Each record counts as one operation towards
/// [`OPERATIONS_MAX`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WriteMany {
    /// Number of the bucket.
    pub bucket: u32,
    /// The records, all of which are client writes.
    pub records: Records,
    /// Store a forwarding hint with it, as for [`Write::forward`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forward: bool,
}

impl WriteMany {
    /// The individual writes in order. Their keys and values are slices of the shared buffer.
    pub fn writes(&self) -> impl Iterator<Item = Write> + '_ {
        let bytes = &self.records.bytes;
        let mut rest = &bytes[..];
        std::iter::from_fn(move || {
            let (key, head, value) = take_record(&mut rest)?;
            let value = bytes.slice_ref(value);
            Some(Write {
                bucket: self.bucket,
                key: bytes.slice_ref(key),
                source: Source::FirstHand,
                record: Record { head, value },
                gone: false,
                forward: self.forward,
            })
        })
    }
}

/// A non-empty list of keys and records in wire format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Bytes", into = "Bytes")]
pub struct Records {
    bytes: Bytes,
    count: usize,
}

impl Records {
    /// Encodes records. Returns `None` if there are none, or a key is longer than 65,535 bytes.
    pub fn new<'a>(each: impl Iterator<Item = (&'a [u8], &'a Record)> + Clone) -> Option<Self> {
        let size = |(key, record): (&[u8], &Record)| 2 + key.len() + record.value.len();
        let sizes = each.clone().map(|one| ANSWER_BYTES_MAX + size(one));
        let mut bytes = Vec::with_capacity(sizes.sum());
        let mut count = 0;
        for (key, record) in each {
            bytes.put_u16(key.len().try_into().ok()?);
            bytes.put_slice(key);
            put_record(&mut bytes, record);
            count += 1;
        }
        let bytes = bytes.into();
        (count > 0).then_some(Self { bytes, count })
    }

    /// The number of records.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The encoded size, in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }
}

impl TryFrom<Bytes> for Records {
    type Error = &'static str;

    fn try_from(bytes: Bytes) -> Result<Self, Self::Error> {
        let mut rest = &bytes[..];
        let mut count = 0;
        while count == 0 || !rest.is_empty() {
            take_record(&mut rest).ok_or("the record list is empty, truncated or malformed")?;
            count += 1;
        }
        Ok(Self { bytes, count })
    }
}

impl From<Records> for Bytes {
    fn from(records: Records) -> Self {
        records.bytes
    }
}

/// Decodes a key, a record header and a value.
fn take_record<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], Head, &'a [u8])> {
    let key = take_key(rest)?;
    let [flags] = take(rest).filter(|[flags]| flags & !(TOMBSTONE | HAS_EXPIRY) == RECORD)?;
    Some((key, take_head(rest, flags)?, take_value(rest)?))
}

/// The answers to a [`WriteMany`], one per record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WrittenMany {
    /// A tag byte per record, followed by a version if the write was superseded.
    pub answers: Bytes,
    /// The refusals, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "bounded::list::<OPERATIONS_MAX, _, _>")]
    pub refusals: Vec<Refusal>,
    /// [`Written::was_stored`] of each superseded write, unless none has one. Clients before 0.8.0
    /// ignore this field, but could not decode another tag.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "bounded::list::<OPERATIONS_MAX, _, _>")]
    pub were_stored: Vec<Option<WasStored>>,
}

impl WrittenMany {
    /// Encodes the answers to writes.
    pub fn new(answers: &[Answer]) -> Self {
        let mut bytes = Vec::with_capacity(answers.len());
        let mut refusals = Vec::new();
        let mut were_stored = Vec::new();
        for answer in answers {
            match answer {
                Answer::Written(Written {
                    superseded: None, ..
                }) => bytes.put_u8(WRITTEN),
                Answer::Written(Written {
                    superseded: Some(version),
                    was_stored,
                }) => {
                    bytes.put_u8(SUPERSEDED);
                    put_version(&mut bytes, version);
                    were_stored.push(*was_stored);
                }
                other => {
                    bytes.put_u8(REFUSED);
                    refusals.push(refusal(other));
                }
            }
        }
        if were_stored.iter().all(Option::is_none) {
            were_stored.clear();
        }
        let answers = bytes.into();
        Self {
            answers,
            refusals,
            were_stored,
        }
    }

    /// Decodes exactly `count` answers, or returns `None`.
    pub fn read(self, count: usize) -> Option<Vec<Answer>> {
        let mut rest = &self.answers[..];
        let mut refusals = self.refusals.into_iter();
        let mut were_stored = self.were_stored.into_iter();
        let mut answers = Vec::with_capacity(count);
        for _ in 0..count {
            answers.push(match take(&mut rest)? {
                [WRITTEN] => Answer::Written(Written::default()),
                [SUPERSEDED] => Answer::Written(Written {
                    superseded: Some(take_version(&mut rest)?),
                    was_stored: were_stored.next().flatten(),
                }),
                [REFUSED] => Answer::Refused(refusals.next()?),
                _ => return None,
            });
        }
        (rest.is_empty() && refusals.next().is_none()).then_some(answers)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)] // In a test, a panic is the report.
mod tests {
    use super::super::tests::{records, refused};
    use super::super::unfold;
    use super::*;
    use crate::message::{Operation, RefusalKind};
    use proptest::prelude::*;

    fn many(each: &[(Vec<u8>, Record)]) -> WriteMany {
        let records = Records::new(each.iter().map(|(key, record)| (&key[..], record)));
        let records = records.unwrap();
        WriteMany {
            bucket: 3,
            records,
            forward: false,
        }
    }

    fn entries() -> impl Strategy<Value = Vec<(Vec<u8>, Record)>> {
        let key = prop::collection::vec(any::<u8>(), 0..9);
        prop::collection::vec((key, records()), 1..5)
    }

    fn answers() -> impl Strategy<Value = Vec<Answer>> {
        let version = records().prop_map(|record| record.head.version);
        let stored = prop::sample::select(&[WasStored::Yes, WasStored::No, WasStored::Unsure][..]);
        let superseded = (version, prop::option::of(stored)).prop_map(|(version, was_stored)| {
            let superseded = Some(version);
            Written {
                superseded,
                was_stored,
            }
        });
        let written = prop::option::of(superseded).prop_map(Option::unwrap_or_default);
        let answer = prop_oneof![
            3 => written.prop_map(Answer::Written),
            1 => Just(refused(RefusalKind::NotReplica)),
            1 => Just(refused(RefusalKind::Full)),
        ];
        prop::collection::vec(answer, 1..8)
    }

    proptest! {
        #[test]
        fn each_record_is_written_by_itself_and_answered_in_its_place(entries in entries()) {
            let mut operations = vec![Operation::WriteMany(many(&entries))];
            let folds = unfold(&mut operations);
            let write = |(key, record): (Vec<u8>, Record)| {
                let key = key.into();
                let source = Source::FirstHand;
                let forward = false;
                Operation::Write(Write { bucket: 3, key, source, record, gone: false, forward })
            };
            let count = entries.len();
            prop_assert_eq!(operations, entries.into_iter().map(write).collect::<Vec<_>>());
            let mut answers = vec![refused(RefusalKind::Full); count];
            prop_assert_eq!(folds.fold(answers.clone()), &answers[..1]);
            answers[count - 1] = Answer::Written(Written::default());
            let written = Answer::WrittenMany(WrittenMany::new(&answers));
            prop_assert_eq!(folds.fold(answers), [written]);
        }

        #[test]
        fn records_are_whole_and_at_least_one(entries in entries()) {
            let size = |count| many(&entries[..count]).records.size();
            let ends: Vec<_> = (1..=entries.len()).map(size).collect();
            let bytes = Bytes::from(many(&entries).records);
            for end in 0..=bytes.len() {
                let read = Records::try_from(bytes.slice(..end)).map(|read| read.count());
                prop_assert_eq!(read.ok(), ends.binary_search(&end).ok().map(|at| at + 1));
            }
            let mut of_a_head = bytes.to_vec();
            of_a_head[2 + entries[0].0.len()] ^= 3;
            prop_assert!(Records::try_from(Bytes::from(of_a_head)).is_err());
        }

        #[test]
        fn answers_are_read_as_they_were_and_as_no_other_number(answers in answers()) {
            let written = WrittenMany::new(&answers);
            let count = answers.len();
            prop_assert_eq!(written.clone().read(count - 1), None);
            prop_assert_eq!(written.clone().read(count + 1), None);
            for end in 0..written.answers.len() {
                let answers = written.answers.slice(..end);
                let cut_off = WrittenMany { answers, ..written.clone() };
                prop_assert_eq!(cut_off.read(count), None);
            }
            prop_assert_eq!(written.read(count), Some(answers));
        }
    }
}
