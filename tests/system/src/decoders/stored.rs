//! Checks for the decoders of stored entries.
//!
//! An entry ends with a checksum, which almost no mutation matches. Each input is therefore decoded
//! twice: unchanged, and with corrected checksums, to reach the code behind the checksum test.

use annulet_protocol::hash::{parse_storage_key, storage_key};
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::limits::KEY_REPLICAS_MAX;
use annulet_protocol::record::{Head, Kind, Record, Version};
use annulet_protocol::register::{Entry, LOG_MAX, Log};
use annulet_protocol::timestamp::Stamp;
use annulet_replica::hints::store::{HintRecord, StoredHint, Tally};
use annulet_replica::storage::layout::register;
use annulet_replica::storage::layout::siblings as siblings_layout;
use annulet_replica::storage::layout::{self, INLINE_VALUE_BYTES_MAX, Stored, StoredValue};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

const CHECKSUM_BYTES: usize = 4;
/// The bytes before the replica ids in a stored hint: format, flags, time, epoch, count.
const KEPT_HEAD_BYTES: usize = 20;
const VERSION_BYTES: usize = 32;
/// The flag of a stored record whose operation's client is not its writer.
const OTHER_CLIENT: u8 = 1 << 2;

pub(super) fn record(bytes: &[u8]) -> bool {
    let as_it_is = layout::decode(Bytes::copy_from_slice(bytes));
    assert!(
        as_it_is.is_err() || is_sealed(bytes),
        "undetected corruption"
    );
    let Ok(stored) = layout::decode(with_checksum(bytes)) else {
        return false;
    };
    if let Ok(as_it_is) = as_it_is {
        assert_eq!(as_it_is, stored);
    }
    assert!(stored.value_bytes() <= bytes.len() as u64 || is_separate(&stored));
    let again = match &stored.value {
        StoredValue::Inline(value) => whole(&stored, value.clone()),
        StoredValue::Separate(length) => layout::encode_separate(&stored.head, *length),
        StoredValue::Gone => layout::encode_gone(&stored.head),
    };
    check_same_bytes(bytes, &again, &stored.head);
    assert_eq!(layout::decode(again), Ok(stored), "round trip");
    true
}

/// The encoding is canonical, except that a client equal to the writer may be spelled out.
fn check_same_bytes(bytes: &[u8], again: &[u8], head: &Head) {
    let spelt_out = bytes[1] & OTHER_CLIENT != 0 && head.op.client == head.version.writer;
    assert!(
        spelt_out || again == with_checksum(bytes),
        "encoding differs"
    );
}

fn is_separate(stored: &Stored) -> bool {
    matches!(stored.value, StoredValue::Separate(_))
}

fn whole(stored: &Stored, value: Bytes) -> Bytes {
    layout::encode_whole(&Record {
        head: stored.head,
        value,
    })
}

/// The input is the expected version (32 bytes), the length from the record header (8 bytes), and
/// then the stored bytes.
pub(super) fn value(bytes: &[u8]) -> bool {
    let Some((version, rest)) = bytes.split_first_chunk::<VERSION_BYTES>() else {
        return false;
    };
    let Some((length, stored)) = rest.split_first_chunk::<8>() else {
        return false;
    };
    check_own_value(stored);
    let stored = Bytes::copy_from_slice(stored);
    let length = u64::from_be_bytes(*length);
    let Ok(value) = layout::decode_value(stored.clone(), &version_of(version), length) else {
        return false;
    };
    assert_eq!(value.len() as u64, length);
    assert_eq!([version, &value[..]].concat(), stored);
    true
}

/// A stored value that is long enough decodes only with the version that it starts with, and only
/// with its own length.
fn check_own_value(stored: &[u8]) {
    let Some((version, rest)) = stored.split_first_chunk::<VERSION_BYTES>() else {
        return;
    };
    let version = version_of(version);
    let read = |version, length| {
        layout::decode_value(Bytes::copy_from_slice(stored), version, length as u64)
    };
    let value = read(&version, rest.len()).expect("its own version and length");
    assert_eq!(value, rest);
    assert!(
        read(&version, rest.len() + 1).is_err(),
        "wrong length accepted"
    );
    let other = Version {
        checksum: !version.checksum,
        ..version
    };
    assert!(read(&other, rest.len()).is_err(), "wrong version accepted");
    let head = Head {
        version,
        op: OpId::default(),
        kind: Kind::Value,
        expiry: None,
    };
    let (entry, separate) = layout::encode(&Record { head, value });
    assert_eq!(separate.is_some(), rest.len() > INLINE_VALUE_BYTES_MAX);
    assert!(layout::decode(entry).is_ok_and(|stored| stored.head == head));
}

fn version_of(bytes: &[u8; VERSION_BYTES]) -> Version {
    let number = |at: usize| {
        let bytes = bytes[at..at + 8].try_into().expect("eight bytes");
        u64::from_be_bytes(bytes)
    };
    Version {
        stamp: Stamp(number(0)),
        writer: Incarnation(bytes[8..24].try_into().expect("sixteen bytes")),
        checksum: number(24),
    }
}

pub(super) fn siblings(bytes: &[u8]) -> bool {
    let as_it_is = siblings_layout::decode(Bytes::copy_from_slice(bytes));
    assert!(
        as_it_is.is_err() || is_sealed(bytes),
        "undetected corruption"
    );
    let Ok(stored) = siblings_layout::decode(with_checksum(bytes)) else {
        return false;
    };
    for now_ms in [1, u64::MAX] {
        let mut values = stored.record.iter();
        let expired = values.any(|one| one.write.is_expired(now_ms));
        let reported = siblings_layout::first_expiry_ms(with_checksum(bytes));
        let reported = reported.map(|ms| ms.is_some_and(|ms| ms <= now_ms));
        assert_eq!(reported, Ok(expired), "at {now_ms}");
    }
    let again = match stored.separate {
        Some(separate) => siblings_layout::encode_separate(&stored.record, separate, stored.marks),
        None => siblings_layout::encode_whole(&stored.record, stored.marks),
    };
    assert_eq!(siblings_layout::decode(again), Ok(stored), "round trip");
    true
}

pub(super) fn register(bytes: &[u8]) -> bool {
    let as_it_is = register::decode(Bytes::copy_from_slice(bytes));
    assert!(
        as_it_is.is_err() || is_sealed(bytes),
        "undetected corruption"
    );
    let Ok(stored) = register::decode(with_checksum(bytes)) else {
        return false;
    };
    if let Ok(as_it_is) = as_it_is {
        assert_eq!(as_it_is, stored);
    }
    if let Some(accepted) = stored.accepted() {
        let _ = accepted.value.register.verify(1, b"key");
        let inline = match &accepted.value.value {
            StoredValue::Inline(value) => value.len(),
            StoredValue::Separate(_) | StoredValue::Gone => 0,
        };
        assert!(inline <= bytes.len());
    }
    let again = register::encode(&stored);
    assert_eq!(again, with_checksum(bytes), "encoding differs");
    assert_eq!(register::decode(again), Ok(stored), "round trip");
    true
}

pub(super) fn log(bytes: &[u8]) -> bool {
    let Ok(log) = Log::decode(Bytes::copy_from_slice(bytes)) else {
        return false;
    };
    let entries: Vec<_> = log.iter().collect();
    assert!(entries.len() <= LOG_MAX);
    if let Some(last) = entries.last().filter(|_| entries.len() < LOG_MAX) {
        // Appending an entry re-encodes all of them.
        let mut more = log.clone();
        let at = last.at.next(last.at.proposer);
        more.push(Entry { at, ..*last });
        assert!(more.bytes().starts_with(bytes), "encoding differs");
    }
    for entry in entries {
        assert!(log.is_complete_since(entry.at) && log.find(&entry.op).is_some());
    }
    true
}

pub(super) fn kept(bytes: &[u8]) -> bool {
    let as_it_is = StoredHint::decode(Bytes::copy_from_slice(bytes));
    assert!(
        as_it_is.is_err() || is_sealed(bytes),
        "undetected corruption"
    );
    let Ok(kept) = StoredHint::decode(with_checksum(&with_inner_checksum(bytes))) else {
        return false;
    };
    assert!(kept.targets.len() <= KEY_REPLICAS_MAX);
    let values = match &kept.record {
        HintRecord::Lww(record) => record.value.len(),
        HintRecord::Siblings { record, .. } => record.value_bytes(),
    };
    assert!(kept.targets.len() * 8 + values <= bytes.len());
    assert_eq!(kept.notes(b"key").count(), kept.targets.len());
    let mut tally = Tally::default();
    tally.add(b"key", &kept);
    tally.remove(b"key", &kept);
    assert_eq!(tally, Tally::default(), "remove must undo add");
    let again = kept.encode();
    let record = KEPT_HEAD_BYTES + 8 * kept.targets.len();
    assert_eq!(again[..record], bytes[..record], "encoding differs");
    let record = |bytes: &[u8]| bytes[record..bytes.len() - CHECKSUM_BYTES].to_vec();
    if let HintRecord::Lww(of) = &kept.record {
        check_same_bytes(&record(bytes), &record(&again), &of.head);
    }
    assert_eq!(StoredHint::decode(again), Ok(kept), "round trip");
    true
}

/// Returns the stored hint with the checksum of its inner record corrected.
fn with_inner_checksum(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let Some(replicas) = bytes.get(KEPT_HEAD_BYTES - 2..KEPT_HEAD_BYTES) else {
        return bytes;
    };
    let start = KEPT_HEAD_BYTES + 8 * usize::from(u16::from_be_bytes([replicas[0], replicas[1]]));
    let end = bytes.len().saturating_sub(CHECKSUM_BYTES);
    if let Some(record) = bytes.get_mut(start..end) {
        let right = with_checksum(record);
        record.copy_from_slice(&right[..record.len()]);
    }
    bytes
}

pub(super) fn tally(bytes: &[u8]) -> bool {
    let as_it_is = Tally::decode(Bytes::copy_from_slice(bytes));
    assert!(
        as_it_is.is_err() || is_sealed(bytes),
        "undetected corruption"
    );
    let Ok(tally) = Tally::decode(with_checksum(bytes)) else {
        return false;
    };
    assert!(tally.waiting.len() * 16 <= bytes.len());
    let again = Tally::decode(tally.encode());
    assert_eq!(again, Ok(tally), "round trip");
    true
}

pub(super) fn key(bytes: &[u8]) -> bool {
    let Some((hash, bucket, key)) = parse_storage_key(bytes) else {
        assert!(bytes.len() < 12, "a key of valid length was rejected");
        return false;
    };
    assert_eq!(storage_key(hash, bucket, key), bytes);
    true
}

/// Returns the bytes with the trailing checksum corrected.
fn with_checksum(bytes: &[u8]) -> Bytes {
    let content = &bytes[..bytes.len().saturating_sub(CHECKSUM_BYTES)];
    [content, &checksum(content)].concat().into()
}

fn is_sealed(bytes: &[u8]) -> bool {
    let content = &bytes[..bytes.len().saturating_sub(CHECKSUM_BYTES)];
    bytes[content.len()..] == checksum(content)
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    (xxh3_64(content) as u32).to_be_bytes()
}
