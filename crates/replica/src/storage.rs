//! The storage interface that a replica needs.
//!
//! # Layout
//! - this file: the [`Store`] trait; [`memory`]: its in-memory implementation
//! - [`layout`]: the storage format of records
//! - [`durability`]: holds replies until the data behind them is durable

pub mod durability;
pub mod layout;
pub mod memory;
pub(crate) mod rereads;
pub mod safe_time;

use annulet_protocol::hash::{KeyHash, parse_storage_key};
use bytes::Bytes;
use std::collections::BTreeSet;

/// A column family of the store. All families are written together and lost together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// Record headers, with small values inline.
    Records,
    /// Large values, stored separately so that a header change does not rewrite them.
    Values,
    /// Hints for unreachable replicas.
    Hints,
    /// Node-local bookkeeping, such as the hint index and streaming progress.
    Notes,
}

impl Family {
    /// Every family.
    pub const ALL: [Self; 4] = [Self::Records, Self::Values, Self::Hints, Self::Notes];
}

/// One change in a [`Batch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Writes a key and value.
    Put(Family, Bytes, Bytes),
    /// Deletes a key.
    Delete(Family, Bytes),
    /// Deletes from the first key (inclusive) to the second (exclusive). `None`: to the end.
    DeleteRange(Family, Bytes, Option<Bytes>),
    /// Remove every entry of a bucket from [`Family::Records`]. Its separate values and its hints
    /// are not ordered by bucket on disk, so they are deleted key by key.
    DeleteBucket(u32),
}

/// Changes that are applied atomically.
pub type Batch = Vec<Change>;

/// Why a store operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The data under this key is corrupt. Other keys may be intact.
    #[error("stored data is corrupt: {0}")]
    Corrupt(String),
    /// The data cannot be read now but may be intact, as after a transient disk error or with too
    /// many open files.
    #[error("cannot read stored data: {0}")]
    Unreadable(String),
    /// The data is intact, but a resource such as memory is exhausted. The sender may retry.
    #[error("{0}")]
    Busy(String),
    /// The store has failed, and cannot be trusted after a failed write or sync. The node stops
    /// acknowledging and exits.
    #[error("the store failed: {0}")]
    Failed(String),
}

/// A key range of one family, to read in key order unless `group` says otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// Restricts a span of [`Family::Records`] to one bucket, so that reading it costs only what
    /// that bucket holds. `None`: all buckets, interleaved in storage key order, which costs a seek
    /// for each bucket and fails if the next record of any of them is unreadable.
    pub bucket: Option<u32>,
    /// The inclusive lower bound.
    pub from: Bytes,
    /// The exclusive upper bound. `None`: to the end.
    pub until: Option<Bytes>,
    /// Maximum entries to read, at least 1.
    pub entries_max: usize,
    /// Reading stops once this many bytes have been read.
    pub bytes_max: usize,
    /// It probably holds too little for reading ahead, whatever its limits.
    pub is_short: bool,
    /// Set for a client's scan of one group, whose records are worth caching. It requires `bucket`.
    pub group: Option<Direction>,
}

/// The order in which a span is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the lower bound.
    Ascending,
    /// From the upper bound.
    Descending,
}

impl Span {
    /// The span of all keys with a prefix.
    pub fn prefix(prefix: &[u8], entries_max: usize, bytes_max: usize) -> Self {
        Self {
            bucket: None,
            from: Bytes::copy_from_slice(prefix),
            until: after_prefix(prefix),
            entries_max,
            bytes_max,
            is_short: false,
            group: None,
        }
    }

    /// The span of all storage keys in a token range.
    pub fn token_range(
        from: KeyHash,
        until: KeyHash,
        entries_max: usize,
        bytes_max: usize,
    ) -> Self {
        let end = until.0.checked_add(1).map(u64::to_be_bytes);
        Self {
            bucket: None,
            from: Bytes::copy_from_slice(&from.0.to_be_bytes()),
            until: end.map(|end| Bytes::copy_from_slice(&end)),
            entries_max,
            bytes_max,
            is_short: false,
            group: None,
        }
    }

    /// The same span, restricted to one bucket.
    #[must_use]
    pub fn in_bucket(self, bucket: u32) -> Self {
        let bucket = Some(bucket);
        Self { bucket, ..self }
    }

    /// The same span, starting after `key`.
    #[must_use]
    pub fn after(self, key: &[u8]) -> Self {
        // A key's immediate successor is the key followed by a zero byte.
        let from = Bytes::from([key, &[0]].concat());
        Self {
            from: self.from.max(from),
            ..self
        }
    }

    /// The same span, ending with `last` unless that is empty.
    #[must_use]
    pub fn through(self, last: &[u8]) -> Self {
        if last.is_empty() {
            return self;
        }
        self.before([last, &[0]].concat().into())
    }

    /// The same span, ending before `key`.
    #[must_use]
    pub fn before(self, key: Bytes) -> Self {
        let until = Some(self.until.map_or(key.clone(), |until| until.min(key)));
        Self { until, ..self }
    }
}

impl Slice {
    /// The size of its keys and values.
    pub fn bytes(&self) -> usize {
        let entries = self.entries.iter();
        entries.map(|(key, value)| key.len() + value.len()).sum()
    }
}

/// The first key after all keys with a prefix, if there is one.
pub fn after_prefix(prefix: &[u8]) -> Option<Bytes> {
    let kept = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut after = prefix[..=kept].to_vec();
    after[kept] += 1;
    Some(after.into())
}

/// The bucket of a storage key. `None` if the key is too short to be one.
pub fn bucket_of(key: &[u8]) -> Option<u32> {
    parse_storage_key(key).map(|(_, bucket, _)| bucket)
}

/// Whether the key and value of any note with this tag satisfy `matches`.
pub(crate) fn any_note(
    store: &impl Store,
    tag: u8,
    matches: impl Fn(&Bytes, &Bytes) -> bool,
) -> Result<bool, StoreError> {
    let mut span = Span::prefix(&[tag], 4_096, 1 << 20);
    loop {
        let Slice { entries, cut } = store.range(Family::Notes, &span)?;
        if entries.iter().any(|(key, value)| matches(key, value)) {
            return Ok(true);
        }
        match entries.last().filter(|_| cut) {
            Some((last, _)) => span = span.after(last),
            None => return Ok(false),
        }
    }
}

/// The entries read from a span.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slice {
    /// Keys and values, in the order of the span.
    pub entries: Vec<(Bytes, Bytes)>,
    /// Whether a limit was reached, so that more entries may follow.
    pub cut: bool,
}

/// A key-value store with atomic batches. Writes are durable only after [`Store::sync`].
pub trait Store {
    /// Reads the value of each key, in order. Earlier writes are visible even before they are
    /// durable. The keys are not read from one snapshot.
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StoreError>>;

    /// Reads one key.
    ///
    /// # Errors
    /// The same as [`Store::read`] gives for a key.
    fn get(&self, family: Family, key: &Bytes) -> Result<Option<Bytes>, StoreError> {
        let mut found = self.read(family, std::slice::from_ref(key));
        found.pop().unwrap_or(Ok(None))
    }

    /// Reads one entry of [`Family::Values`]. A store that limits its memory reserves `bytes`, the
    /// length that the record's header gives, before it reads.
    ///
    /// # Errors
    /// The same as [`Store::read`] gives for a key.
    fn read_value(&self, key: &Bytes, _bytes: u64) -> Result<Option<Bytes>, StoreError> {
        self.get(Family::Values, key)
    }

    /// Reads a span from one snapshot, except that a span over the records of all buckets may see
    /// each record at a different time. Entries beyond the limits need not be readable.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Unreadable`] for an entry within the limits.
    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError>;

    /// An estimate of the [cost](crate::repair::budget::cost) of reading everything. 0 if unknown.
    fn scan_cost(&self) -> u64 {
        0
    }

    /// Whether a span is certainly empty. The check is cheap, and may return `false` for an empty
    /// span that has many deletions or unreadable data.
    fn is_surely_empty(&self, family: Family, span: &Span) -> bool {
        let slice = self.range(family, span);
        slice.is_ok_and(|slice| slice.entries.is_empty())
    }

    /// The numbers of the buckets that have records, in ascending order. It may also list a bucket
    /// whose records are all gone, until [`Change::DeleteBucket`] removes that bucket.
    ///
    /// The default reads every record, so a large store should override it.
    ///
    /// # Errors
    /// See [`Store::range`].
    fn buckets(&self) -> Result<Vec<u32>, StoreError> {
        let all = self.range(Family::Records, &Span::prefix(&[], usize::MAX, usize::MAX))?;
        let buckets = all.entries.iter().filter_map(|(key, _)| bucket_of(key));
        Ok(buckets.collect::<BTreeSet<_>>().into_iter().collect())
    }

    /// Applies a batch. It is visible at once, and durable after the next sync.
    ///
    /// # Errors
    /// [`StoreError::Failed`]: the batch may or may not have been applied.
    fn write(&self, batch: Batch) -> Result<(), StoreError>;

    /// Makes everything written before durable.
    ///
    /// # Errors
    /// [`StoreError::Failed`]: anything not synced before may be lost.
    fn sync(&self) -> Result<(), StoreError>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upper_bound_of_a_prefix_is_the_next_key_without_it() {
        for (prefix, after) in [
            (&b"ab"[..], Some(&b"ac"[..])),
            (b"a\xff\xff", Some(b"b")),
            (b"\xff", None),
            (b"", None),
        ] {
            assert_eq!(after_prefix(prefix).as_deref(), after, "{prefix:?}");
        }
    }
}
