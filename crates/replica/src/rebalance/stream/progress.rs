//! The storage format of stream progress, in the node's [`Notes`].
//!
//! The key is two tag bytes, the range's first (8) and last position (8), the epoch that set the
//! lists (8) and the source's id (8). The value is a byte that says whether the stream is complete,
//! the storage key reached with that source, and a checksum of all preceding bytes (4). Sizes are
//! in bytes, and all numbers are big-endian.
//!
//! [`Notes`]: crate::storage::Family::Notes

use super::Stream;
use crate::rules::Task;
use crate::storage::layout::{seal, unseal};
use crate::storage::{Family, Span, Store, StoreError, bucket_of};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use bytes::{BufMut, Bytes, BytesMut};

const TAG: [u8; 2] = *b"Ac";

pub(super) fn key(job: &Stream) -> Bytes {
    let mut key = BytesMut::with_capacity(34);
    key.put_slice(&TAG);
    for number in [job.from.0, job.until.0, job.lists_epoch, job.source.0] {
        key.put_u64(number);
    }
    key.freeze()
}

pub(super) fn deletion(job: &Stream) -> Task {
    Task::Note {
        key: key(job),
        value: None,
        durable: false,
        rests_on: 0,
    }
}

fn read_key(key: &[u8]) -> Option<Stream> {
    let numbers = key.strip_prefix(&TAG)?;
    let (chunks, []) = numbers.as_chunks::<8>() else {
        return None;
    };
    let [from, until, lists_epoch, source] = *chunks else {
        return None;
    };
    let [from, until, lists_epoch, source] =
        [from, until, lists_epoch, source].map(u64::from_be_bytes);
    Some(Stream {
        from: KeyHash(from),
        until: KeyHash(until),
        lists_epoch,
        source: NodeId(source),
    })
}

pub(super) fn encode(after: &[u8], is_done: bool) -> Bytes {
    let mut value = BytesMut::with_capacity(1 + after.len() + 4);
    value.put_u8(u8::from(is_done));
    value.put_slice(after);
    seal(value)
}

pub(super) fn decode(mut value: Bytes) -> Result<(Bytes, bool), StoreError> {
    let corrupt = || StoreError::Corrupt("invalid streaming progress entry".into());
    unseal(&mut value).map_err(|_| corrupt())?;
    let (is_done, _) = value.split_first().ok_or_else(corrupt)?;
    let is_done = *is_done != 0;
    Ok((value.slice(1..), is_done))
}

/// Loads the progress of all streams. A stream whose entry is corrupt restarts from the beginning.
pub(super) fn load(store: &impl Store) -> Result<Vec<(Stream, Bytes, bool)>, StoreError> {
    let span = Span::prefix(&TAG, usize::MAX, usize::MAX);
    let notes = store.range(Family::Notes, &span)?.entries;
    let read = notes.into_iter().filter_map(|(key, value)| {
        let job = read_key(&key)?;
        let (after, is_done) = decode(value).unwrap_or_default();
        Some((job, after, is_done))
    });
    Ok(read.collect())
}

/// Whether any stream has stopped at a key of one of these buckets.
pub(crate) fn has_any(
    store: &impl Store,
    is_meant: impl Fn(u32) -> bool,
) -> Result<bool, StoreError> {
    let mut streams = load(store)?.into_iter();
    Ok(streams.any(|(_, after, _)| bucket_of(&after).is_some_and(&is_meant)))
}
