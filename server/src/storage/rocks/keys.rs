//! The keys of disk format 2.
//!
//! A storage key is hash (8 bytes), bucket (4), name. Records are stored under bucket, hash, name,
//! so each bucket is one range. The other families keep their keys: separate values and hints are
//! only read by key, and their blob files are ordered by age whatever the keys are.

use annulet_protocol::limits::KEY_BYTES_MAX;
use annulet_replica::storage::{Family, after_prefix};
use bytes::Bytes;
use smallvec::SmallVec;

/// A key as RocksDB holds it. Usual keys need no allocation.
pub(super) type DiskKey = SmallVec<u8, 64>;

const HASH_BYTES: usize = 8;
const BUCKET_BYTES: usize = 4;
const HEAD_BYTES: usize = HASH_BYTES + BUCKET_BYTES;

/// Prefix of the notes that list the buckets with records; the bucket's number follows. The
/// replica's own notes never start with `0xff`.
pub(super) const BUCKET_NOTES: [u8; 2] = [0xff, b'b'];
/// The note with the last storage key that the migration has copied.
pub(super) const MIGRATED_NOTE: [u8; 2] = [0xff, b'm'];
/// A note that never exists. Deleting it is a write without an effect.
pub(super) const UNUSED_NOTE: [u8; 2] = [0xff, b'u'];

/// The key under which RocksDB holds an entry. A key that is too short to name a bucket is
/// unchanged.
pub(super) fn on_disk(family: Family, key: &[u8]) -> DiskKey {
    let mut key = DiskKey::from(key);
    if family == Family::Records
        && let Some(head) = key.get_mut(..HEAD_BYTES)
    {
        head.rotate_right(BUCKET_BYTES);
    }
    key
}

/// The storage key of a record on disk. `None` if it is too short to name a bucket.
pub(super) fn from_disk(key: &[u8]) -> Option<Bytes> {
    let mut key = key.to_vec();
    key.get_mut(..HEAD_BYTES)?.rotate_left(BUCKET_BYTES);
    Some(key.into())
}

/// The disk keys that enclose a bucket's records from one storage key up to another, which is
/// excluded. The bounds may be any bytes, and need not belong to the bucket.
pub(super) fn bounds(bucket: u32, from: &[u8], until: Option<&[u8]>) -> (Bytes, Bytes) {
    let until = until.map_or_else(|| after(&bucket.to_be_bytes()), |key| bound(bucket, key));
    (bound(bucket, from), until)
}

/// A key above every stored key.
pub(super) fn end() -> Bytes {
    vec![u8::MAX; 2 * KEY_BYTES_MAX].into()
}

/// The note that lists a bucket.
pub(super) fn bucket_note(bucket: u32) -> Vec<u8> {
    [&BUCKET_NOTES[..], &bucket.to_be_bytes()].concat()
}

/// The disk key that separates a bucket's records below a storage key from the others.
fn bound(bucket: u32, key: &[u8]) -> Bytes {
    let number = bucket.to_be_bytes();
    let (hash, rest) = key.split_at(key.len().min(HASH_BYTES));
    let prefix = [&number[..], hash].concat();
    match rest.strip_prefix(&number) {
        Some(name) => [&prefix[..], name].concat().into(),
        None if rest < &number[..] => prefix.into(),
        None => after(&prefix),
    }
}

fn after(prefix: &[u8]) -> Bytes {
    after_prefix(prefix).unwrap_or_else(end)
}
