//! Batch operations: reads or writes of many keys in one operation.
//!
//! A batch adds no semantics. The server [unfolds](unfold) it into one operation per key, answers
//! each by the usual rules, and folds the answers. Batching saves the field names and allocations
//! of each operation, which for short values cost more than the lookup. The `writes` module has the
//! format of batched writes, and `promises` that of the answers in a `strong` bucket.
//!
//! Keys are concatenated, each prefixed with its length (2 bytes). Answers are concatenated too,
//! each prefixed with a tag byte. Sizes are in bytes, and all numbers are big-endian.
//!
//! | tag, without its flags | followed by |
//! |---|---|
//! | 0: nothing is stored | the floor (8) |
//! | 1: a record header | the header |
//! | 2: a record | its header, the value's length (4), the value |
//! | 3: refused | nothing: the answer is the next entry in the list of refusals |
//! | 16: a siblings record | its length (4), the sealed record |
//! | 17: a siblings record without values | the same |
//! | 128: a promise | the promise |
//!
//! A record header is the timestamp (8), writer (16) and checksum (8); the operation's client (16),
//! sequence number (8) and first-sent time (8); and, if bit 3 is set, the expiry's time (8),
//! timestamp (8) and checksum (4). Bit 2 marks a tombstone. All other bits are 0.

mod promises;
mod writes;

use crate::bounded;
use crate::ids::{Incarnation, OpId};
use crate::limits::OPERATIONS_MAX;
use crate::message::{Absent, Answer, Operation, Read, Refusal, RefusalKind, is_false};
use crate::record::{Expiry, Head, Kind, Record, Version};
use crate::register::message::ReadRegister;
use crate::siblings::message::Found;
use crate::timestamp::Stamp;
use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};
pub use writes::{Records, WriteMany, WrittenMany};

const ABSENT: u8 = 0;
const HEAD: u8 = 1;
const RECORD: u8 = 2;
const REFUSED: u8 = 3;
const SIBLINGS: u8 = 16;
const BARE_SIBLINGS: u8 = 17;
const TOMBSTONE: u8 = 1 << 2;
const HAS_EXPIRY: u8 = 1 << 3;
/// Most bytes of an `lww` answer besides its value.
const ANSWER_BYTES_MAX: usize = 1 + 64 + 20 + 4;

/// Reads several keys of a bucket. Each key counts as one operation towards [`OPERATIONS_MAX`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReadMany {
    /// Number of the bucket.
    pub bucket: u32,
    /// The keys.
    pub keys: Keys,
    /// As [`Read::head_only`].
    #[serde(default, skip_serializing_if = "is_false")]
    pub head_only: bool,
    /// As [`Read::value_bytes_max`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_bytes_max: Option<u32>,
    /// The bucket is `strong`, so each key is a [`ReadRegister`] without the log.
    #[serde(default, skip_serializing_if = "is_false")]
    pub registers: bool,
}

impl ReadMany {
    fn read(&self, key: Bytes) -> Operation {
        if self.registers {
            return Operation::ReadRegister(ReadRegister {
                bucket: self.bucket,
                key,
                value_bytes_max: self.value_bytes_max,
                with_log: false,
            });
        }
        Operation::Read(Read {
            head_only: self.head_only,
            value_bytes_max: self.value_bytes_max,
            ..Read::new(self.bucket, key)
        })
    }
}

/// A non-empty list of keys in wire format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Bytes", into = "Bytes")]
pub struct Keys {
    bytes: Bytes,
    count: usize,
}

impl Keys {
    /// Encodes keys. Returns `None` if there are none, or one is longer than 65,535 bytes.
    pub fn new<'a>(keys: impl Iterator<Item = &'a [u8]> + Clone) -> Option<Self> {
        let mut bytes = Vec::with_capacity(keys.clone().map(|key| 2 + key.len()).sum());
        let mut count = 0;
        for key in keys {
            bytes.put_u16(key.len().try_into().ok()?);
            bytes.put_slice(key);
            count += 1;
        }
        let bytes = bytes.into();
        (count > 0).then_some(Self { bytes, count })
    }

    /// The number of keys.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The encoded size, in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// The keys in order, as slices of the shared buffer.
    pub fn iter(&self) -> impl Iterator<Item = Bytes> + '_ {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || take_key(&mut rest).map(|key| self.bytes.slice_ref(key)))
    }
}

impl TryFrom<Bytes> for Keys {
    type Error = &'static str;

    fn try_from(bytes: Bytes) -> Result<Self, Self::Error> {
        let mut rest = &bytes[..];
        let mut count = 0;
        while count == 0 || !rest.is_empty() {
            take_key(&mut rest).ok_or("the key list is empty or truncated")?;
            count += 1;
        }
        Ok(Self { bytes, count })
    }
}

impl From<Keys> for Bytes {
    fn from(keys: Keys) -> Self {
        keys.bytes
    }
}

fn take_key<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u16::from_be_bytes(take(rest)?);
    rest.split_off(..usize::from(length))
}

/// The answers to a [`ReadMany`], one per key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FoundMany {
    /// The encoded answers, in the format described in the module documentation.
    pub answers: Bytes,
    /// The refusals, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "bounded::list::<OPERATIONS_MAX, _, _>")]
    pub refusals: Vec<Refusal>,
}

impl FoundMany {
    /// Encodes the answers to reads.
    pub fn new(answers: &[Answer]) -> Self {
        let size = |answer: &Answer| match answer {
            Answer::Found(record) => ANSWER_BYTES_MAX + record.value.len(),
            Answer::Siblings(found) => 1 + 4 + found.record.len(),
            Answer::Promise(promise) => promises::bytes_max(promise),
            _ => ANSWER_BYTES_MAX,
        };
        let mut bytes = Vec::with_capacity(answers.iter().map(size).sum());
        let mut refusals = Vec::new();
        for answer in answers {
            match answer {
                Answer::Found(record) => put_record(&mut bytes, record),
                Answer::FoundHead(head) => put_head(&mut bytes, HEAD, head),
                Answer::Absent(Absent { floor }) => {
                    bytes.put_u8(ABSENT);
                    bytes.put_u64(floor.0);
                }
                Answer::Siblings(Found { record, bare }) => {
                    bytes.put_u8(if *bare { BARE_SIBLINGS } else { SIBLINGS });
                    put_value(&mut bytes, record);
                }
                Answer::Promise(promise) => promises::put(&mut bytes, promise),
                other => {
                    bytes.put_u8(REFUSED);
                    refusals.push(refusal(other));
                }
            }
        }
        let answers = bytes.into();
        Self { answers, refusals }
    }

    /// Decodes exactly `count` answers, or returns `None`. Values are copied, so that keeping one
    /// does not keep the whole buffer alive. Decoding a siblings record copies its values.
    pub fn read(self, count: usize) -> Option<Vec<Answer>> {
        let mut rest = &self.answers[..];
        let mut refusals = self.refusals.into_iter();
        let mut answers = Vec::with_capacity(count);
        for _ in 0..count {
            let [flags] = take(&mut rest)?;
            answers.push(match (flags, flags & !(TOMBSTONE | HAS_EXPIRY)) {
                (ABSENT, _) => Answer::Absent(Absent {
                    floor: Stamp(take_number(&mut rest)?),
                }),
                (REFUSED, _) => Answer::Refused(refusals.next()?),
                (SIBLINGS | BARE_SIBLINGS, _) => Answer::Siblings(Found {
                    record: self.answers.slice_ref(take_value(&mut rest)?),
                    bare: flags == BARE_SIBLINGS,
                }),
                (promises::PROMISE.., _) => {
                    Answer::Promise(Box::new(promises::take(&mut rest, flags)?))
                }
                (_, HEAD) => Answer::FoundHead(take_head(&mut rest, flags)?),
                (_, RECORD) => {
                    let head = take_head(&mut rest, flags)?;
                    let value = Bytes::copy_from_slice(take_value(&mut rest)?);
                    Answer::Found(Record { head, value })
                }
                _ => return None,
            });
        }
        (rest.is_empty() && refusals.next().is_none()).then_some(answers)
    }
}

/// The refusal to encode for an answer that a batch cannot represent.
fn refusal(answer: &Answer) -> Refusal {
    match answer {
        Answer::Refused(refusal) => refusal.clone(),
        _ => {
            let why = "the bucket's mode does not support this batch operation";
            Refusal::new(RefusalKind::WrongMode, why)
        }
    }
}

fn put_record(bytes: &mut Vec<u8>, Record { head, value }: &Record) {
    put_head(bytes, RECORD, head);
    put_value(bytes, value);
}

fn put_value(bytes: &mut Vec<u8>, value: &[u8]) {
    // No value or siblings record is nearly 4 GiB long.
    bytes.put_u32(value.len() as u32);
    bytes.put_slice(value);
}

fn take_value<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_be_bytes(take(rest)?);
    rest.split_off(..length as usize)
}

fn put_version(bytes: &mut Vec<u8>, version: &Version) {
    bytes.put_u64(version.stamp.0);
    bytes.put_slice(&version.writer.0);
    bytes.put_u64(version.checksum);
}

fn take_version(rest: &mut &[u8]) -> Option<Version> {
    Some(Version {
        stamp: Stamp(take_number(rest)?),
        writer: Incarnation(take(rest)?),
        checksum: take_number(rest)?,
    })
}

fn put_head(bytes: &mut Vec<u8>, what: u8, head: &Head) {
    let flag = |on: bool, flag: u8| if on { flag } else { 0 };
    let flags = flag(head.kind == Kind::Tombstone, TOMBSTONE);
    bytes.put_u8(what | flags | flag(head.expiry.is_some(), HAS_EXPIRY));
    put_version(bytes, &head.version);
    put_op(bytes, &head.op);
    if let Some(expiry) = head.expiry {
        bytes.put_u64(expiry.at_ms);
        bytes.put_u64(expiry.stamp.0);
        bytes.put_u32(expiry.checksum);
    }
}

fn take_head(rest: &mut &[u8], flags: u8) -> Option<Head> {
    Some(Head {
        version: take_version(rest)?,
        op: take_op(rest)?,
        kind: match flags & TOMBSTONE {
            0 => Kind::Value,
            _ => Kind::Tombstone,
        },
        expiry: match flags & HAS_EXPIRY {
            0 => None,
            _ => Some(Expiry {
                at_ms: take_number(rest)?,
                stamp: Stamp(take_number(rest)?),
                checksum: u32::from_be_bytes(take(rest)?),
            }),
        },
    })
}

fn put_op(bytes: &mut Vec<u8>, op: &OpId) {
    bytes.put_slice(&op.client.0);
    bytes.put_u64(op.sequence);
    bytes.put_u64(op.first_sent_ms);
}

fn take_op(rest: &mut &[u8]) -> Option<OpId> {
    Some(OpId {
        client: Incarnation(take(rest)?),
        sequence: take_number(rest)?,
        first_sent_ms: take_number(rest)?,
    })
}

fn take_number(rest: &mut &[u8]) -> Option<u64> {
    take(rest).map(u64::from_be_bytes)
}

fn take<const BYTES: usize>(rest: &mut &[u8]) -> Option<[u8; BYTES]> {
    let (taken, left) = rest.split_first_chunk()?;
    *rest = left;
    Some(*taken)
}

/// The shape of a request's operations before unfolding, used to fold the answers.
#[derive(Clone, Debug, Default)]
pub struct Folds {
    /// One per operation. Empty if the request has no batch.
    each: Vec<Fold>,
}

/// How one operation was unfolded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fold {
    Kept,
    /// Into this many reads.
    Reads(usize),
    /// Into this many writes.
    Writes(usize),
}

impl Fold {
    fn of(operation: &Operation) -> Self {
        match operation {
            Operation::ReadMany(many) => Self::Reads(many.keys.count()),
            Operation::WriteMany(many) => Self::Writes(many.records.count()),
            _ => Self::Kept,
        }
    }
}

/// Replaces each [`ReadMany`] and [`WriteMany`] with one operation per key.
pub fn unfold(operations: &mut Vec<Operation>) -> Folds {
    if operations.iter().all(|one| Fold::of(one) == Fold::Kept) {
        return Folds::default();
    }
    let each = operations.iter().map(Fold::of).collect();
    let unfolded = Vec::with_capacity(operations.iter().map(Operation::count).sum());
    for operation in std::mem::replace(operations, unfolded) {
        match operation {
            Operation::ReadMany(many) => {
                operations.extend(many.keys.iter().map(|key| many.read(key)));
            }
            Operation::WriteMany(many) => operations.extend(many.writes().map(Operation::Write)),
            other => operations.push(other),
        }
    }
    Folds { each }
}

impl Folds {
    /// Combines the answers to the unfolded operations into answers to the original ones.
    pub fn fold(&self, answers: Vec<Answer>) -> Vec<Answer> {
        if self.each.is_empty() {
            return answers;
        }
        let mut rest = &answers[..];
        let found = |answers: &[Answer]| Answer::FoundMany(FoundMany::new(answers));
        let written = |answers: &[Answer]| Answer::WrittenMany(WrittenMany::new(answers));
        let folded = self.each.iter().map_while(|one| match one {
            Fold::Kept => rest.split_off_first().cloned(),
            Fold::Reads(count) => rest.split_off(..*count).map(|own| fold(own, found)),
            Fold::Writes(count) => rest.split_off(..*count).map(|own| fold(own, written)),
        });
        folded.collect()
    }
}

/// A batch whose keys are all refused with one kind gets a single refusal, which shows the client
/// the node's state.
fn fold(answers: &[Answer], as_one: impl FnOnce(&[Answer]) -> Answer) -> Answer {
    let kind = |answer: &Answer| match answer {
        Answer::Refused(refusal) => Some(refusal.kind),
        _ => None,
    };
    let is_like_all = |first: &&Answer| answers.iter().all(|other| kind(other) == kind(first));
    let refused = answers.first().filter(|first| kind(first).is_some());
    let refused = refused.filter(is_like_all).cloned();
    refused.unwrap_or_else(|| as_one(answers))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)] // In a test, a panic is the report.
mod tests {
    use super::*;
    use crate::message::Written;
    use crate::record::Origin;
    use proptest::prelude::*;

    pub(super) fn refused(kind: RefusalKind) -> Answer {
        Answer::Refused(Refusal::new(kind, kind.as_str()))
    }

    pub(super) fn records() -> impl Strategy<Value = Record> {
        let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..40));
        let record = (any::<(u64, [u8; 16], u64, u64, Option<u64>)>(), value);
        record.prop_map(|((stamp, client, sequence, first_sent_ms, end), value)| {
            let op = OpId {
                client: Incarnation(client),
                sequence,
                first_sent_ms,
            };
            let stamp = Stamp(stamp);
            Record::seal(1, b"k", Origin { stamp, op }, value.map(Bytes::from), end)
        })
    }

    fn answers() -> impl Strategy<Value = Vec<Answer>> {
        let absent = |floor| Answer::Absent(Absent { floor });
        let answer = prop_oneof![
            records().prop_map(Answer::Found),
            records().prop_map(|record| Answer::FoundHead(record.head)),
            any::<u64>().prop_map(Stamp).prop_map(absent),
            promises::tests::promises().prop_map(|one| Answer::Promise(Box::new(one))),
            any::<(Vec<u8>, bool)>().prop_map(|(record, bare)| {
                let record = record.into();
                Answer::Siblings(Found { record, bare })
            }),
            Just(refused(RefusalKind::NotReplica)),
            Just(refused(RefusalKind::Corrupt)),
        ];
        prop::collection::vec(answer, 1..8)
    }

    proptest! {
        #[test]
        fn answers_are_read_as_they_were_and_as_no_other_number(answers in answers()) {
            let found = FoundMany::new(&answers);
            let count = answers.len();
            prop_assert_eq!(found.clone().read(count - 1), None);
            prop_assert_eq!(found.clone().read(count + 1), None);
            for end in 0..found.answers.len() {
                let answers = found.answers.slice(..end);
                let cut_off = FoundMany { answers, ..found.clone() };
                prop_assert_eq!(cut_off.read(count), None);
            }
            prop_assert_eq!(found.read(count), Some(answers));
        }

        #[test]
        fn whatever_is_read_has_these_very_bytes(
            bytes in prop::collection::vec(prop_oneof![0..20u8, 128..160u8, Just(0)], 0..200),
        ) {
            let found = FoundMany { answers: bytes.clone().into(), refusals: Vec::new() };
            for answers in (0..12).filter_map(|count| found.clone().read(count)) {
                prop_assert_eq!(&FoundMany::new(&answers), &found);
            }
            if let Ok(keys) = Keys::try_from(Bytes::from(bytes)) {
                let each: Vec<_> = keys.iter().collect();
                prop_assert_eq!(Keys::new(each.iter().map(|key| &key[..])), Some(keys));
            }
        }
    }

    #[test]
    fn keys_are_whole_and_at_least_one() {
        for bytes in [&b""[..], b"\0", b"\0\x02k", b"\0\x01k\0"] {
            assert!(Keys::try_from(Bytes::from(bytes)).is_err(), "{bytes:?}");
        }
        assert_eq!(Keys::new([].into_iter()), None);
        assert_eq!(Keys::new([&[0; 1 << 16][..]].into_iter()), None);
    }

    #[test]
    fn each_key_is_read_by_itself_and_answered_in_its_place() {
        let many = |keys: &[&'static str]| {
            Operation::ReadMany(ReadMany {
                bucket: 3,
                keys: Keys::new(keys.iter().map(|key| key.as_bytes())).unwrap(),
                head_only: true,
                value_bytes_max: Some(9),
                registers: false,
            })
        };
        let read = |key: &'static str| {
            Operation::Read(Read {
                head_only: true,
                value_bytes_max: Some(9),
                ..Read::new(3, key.into())
            })
        };
        let mut operations = vec![many(&["a", "", "c"]), read("d"), many(&["e", "f"])];
        let folds = unfold(&mut operations);
        assert_eq!(operations, ["a", "", "c", "d", "e", "f"].map(read));

        let absent = Answer::Absent(Absent::default());
        let busy = RefusalKind::Overloaded;
        let no_record = Answer::Written(Written::default());
        let answers = [
            [refused(busy), no_record, absent.clone()],
            [absent.clone(), refused(busy), refused(busy)],
        ];
        let folded = folds.fold(answers.concat());
        let [Answer::FoundMany(first), second, third] = &folded[..] else {
            panic!("{folded:?}");
        };
        assert_eq!((second, third), (&absent, &refused(busy)));
        let kinds: Vec<_> = first.refusals.iter().map(|why| why.kind).collect();
        assert_eq!(kinds, [busy, RefusalKind::WrongMode]);
        assert_eq!(first.clone().read(3).unwrap()[2], absent);
    }
}
