//! The storage format of hints. Sizes are in bytes, and all numbers are big-endian.
//!
//! A key has one hint, however many targets it has. It is stored in [`Hints`] under the storage
//! key: a format byte, a flags byte, the time it was accepted (8), the epoch at that time (8), the
//! number of targets (2) and their ids (8 each), the whole record in the format of [`layout`], and
//! a checksum of all preceding bytes (4).
//!
//! [`Notes`] has an index entry for each target of each hint. Its key is a tag byte, the target's
//! id and the storage key, so the hints for one target form one range. Its value is the time the
//! hint was accepted (8). One more entry holds the [`Tally`] of all hints, and is written in the
//! same batch as the hints that it counts.
//!
//! [`Hints`]: crate::storage::Family::Hints
//! [`Notes`]: crate::storage::Family::Notes

use crate::rules::{RequestContext, Sent};
use crate::storage::layout::siblings::{self as siblings_layout, Marks};
use crate::storage::layout::{self, Stored, StoredValue};
use crate::storage::{Family, Span, Store, StoreError, any_note, bucket_of};
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::KEY_REPLICAS_MAX;
use annulet_protocol::record::{Record, Version};
use annulet_protocol::siblings::Siblings;
use annulet_protocol::timestamp::Stamp;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::BTreeMap;

/// The format byte of a hint.
const FORMAT: u8 = 1;
const QUARANTINED: u8 = 1;
/// The approximate size of a hint's headers and index entries.
const OVERHEAD_BYTES: u64 = 200;

/// The tag of a pending hint's index entries.
const WAITING: u8 = 1;
/// The tag of a quarantined hint's index entries.
const QUARANTINE_INDEX: u8 = 2;
/// The key of the tally.
const TALLY: &[u8] = &[0];

/// A hint: a record stored for replicas that were unreachable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredHint {
    /// When the hint was accepted, by this node's clock.
    pub since_ms: u64,
    /// The epoch at that time.
    pub epoch: u64,
    /// A replica rejected it, so it is not replayed: see [`crate::hints::quarantine`].
    pub quarantined: bool,
    /// The distinct targets that have not received it yet.
    pub targets: Vec<NodeId>,
    /// The record.
    pub record: HintRecord,
}

/// The record inside a hint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HintRecord {
    /// An `lww` record.
    Lww(Record),
    /// A `siblings` record.
    Siblings {
        /// The record.
        record: Siblings,
        /// When this node first stored a hint for the key. It replaces the epoch in its actor id.
        tenure: Stamp,
    },
}

impl HintRecord {
    /// The record, if it is an `lww` one.
    pub fn lww(&self) -> Option<&Record> {
        match self {
            Self::Lww(record) => Some(record),
            Self::Siblings { .. } => None,
        }
    }

    /// The record's version. For siblings, it is the newest timestamp and the fingerprint.
    pub fn version(&self) -> Version {
        match self {
            Self::Lww(record) => record.head.version,
            Self::Siblings { record, .. } => Version {
                stamp: record.newest(),
                checksum: record.fingerprint(),
                ..Version::default()
            },
        }
    }

    /// The newer of two `lww` records, or the merge of two `siblings` records.
    #[must_use]
    pub fn merge(&self, other: Self) -> Self {
        match (self, other) {
            (Self::Lww(own), Self::Lww(other)) if own.head.freshness(&other.head).is_ge() => {
                self.clone()
            }
            (Self::Siblings { record, tenure }, Self::Siblings { record: other, .. }) => {
                let record = record.merge(&other);
                let tenure = *tenure;
                Self::Siblings { record, tenure }
            }
            (_, other) => other,
        }
    }

    /// The version that a target has once it receives this record.
    pub fn sent(&self) -> Sent {
        match self {
            Self::Lww(record) => Sent::Head(record.head),
            Self::Siblings { record, .. } => Sent::Siblings(record.fingerprint()),
        }
    }

    /// The size of the record's variable-length part.
    fn long_bytes(&self) -> usize {
        match self {
            Self::Lww(record) => record.value.len(),
            Self::Siblings { record, .. } => record.wire_bytes(),
        }
    }

    fn encode(&self) -> Bytes {
        match self {
            Self::Lww(record) => layout::encode_whole(record),
            Self::Siblings { record, tenure } => {
                let marks = Marks {
                    tenure: Some(*tenure),
                    changed: None,
                };
                siblings_layout::encode_whole(record, marks)
            }
        }
    }

    fn decode(bytes: Bytes) -> Result<Self, String> {
        if bytes.first() == Some(&siblings_layout::FORMAT) {
            let stored = siblings_layout::decode(bytes)?;
            return match (stored.separate, stored.marks.tenure) {
                (None, Some(tenure)) => Ok(Self::Siblings {
                    record: stored.record,
                    tenure,
                }),
                _ => Err("a stored hint is missing its values".into()),
            };
        }
        let Stored { head, value } = layout::decode(bytes)?;
        let StoredValue::Inline(value) = value else {
            return Err("a stored hint is missing its value".into());
        };
        Ok(Self::Lww(Record { head, value }))
    }
}

impl StoredHint {
    /// A hint with `record` that replaces `current`. It keeps the old targets too, because they
    /// need the newer record.
    pub fn join(
        current: Option<&Self>,
        record: HintRecord,
        targets: &[NodeId],
        context: RequestContext<'_>,
    ) -> Self {
        let mut hint = Self {
            since_ms: current.map_or(context.now_ms, |hint| hint.since_ms),
            epoch: current.map_or(context.view.epoch, |hint| hint.epoch),
            quarantined: current.is_some_and(|hint| hint.quarantined),
            targets: Vec::new(),
            record,
        };
        let waiting = current.iter().flat_map(|hint| &hint.targets);
        for target in waiting.chain(targets) {
            if !hint.targets.contains(target) {
                hint.targets.push(*target);
            }
        }
        hint
    }

    /// Encodes the hint for storage.
    pub fn encode(&self) -> Bytes {
        let record = self.record.encode();
        let mut bytes = BytesMut::with_capacity(40 + 8 * self.targets.len() + record.len());
        bytes.put_u8(FORMAT);
        bytes.put_u8(if self.quarantined { QUARANTINED } else { 0 });
        bytes.put_u64(self.since_ms);
        bytes.put_u64(self.epoch);
        bytes.put_u16(self.targets.len() as u16);
        for target in &self.targets {
            bytes.put_u64(target.0);
        }
        bytes.put_slice(&record);
        layout::seal(bytes)
    }

    /// Decodes a stored hint.
    ///
    /// # Errors
    /// If it is corrupt, or was written by a newer release.
    pub fn decode(mut bytes: Bytes) -> Result<Self, String> {
        let read = |e: bytes::TryGetError| format!("a stored hint is truncated: {e}");
        layout::unseal(&mut bytes)?;
        let format = bytes.try_get_u8().map_err(read)?;
        let flags = bytes.try_get_u8().map_err(read)?;
        if format != FORMAT || flags & !QUARANTINED != 0 {
            return Err(format!(
                "a stored hint has unknown format {format} or flags {flags:#b}"
            ));
        }
        let since_ms = bytes.try_get_u64().map_err(read)?;
        let epoch = bytes.try_get_u64().map_err(read)?;
        let count = usize::from(bytes.try_get_u16().map_err(read)?);
        if count > KEY_REPLICAS_MAX {
            return Err(format!(
                "a stored hint has an invalid number of targets: {count}"
            ));
        }
        let targets = (0..count).map(|_| bytes.try_get_u64().map(NodeId));
        let targets = targets.collect::<Result<_, _>>().map_err(read)?;
        Ok(Self {
            since_ms,
            epoch,
            quarantined: flags & QUARANTINED != 0,
            targets,
            record: HintRecord::decode(bytes)?,
        })
    }

    /// The size that counts against the hint limit.
    pub fn bytes(&self, storage_key: &[u8]) -> u64 {
        OVERHEAD_BYTES + (storage_key.len() + self.record.long_bytes()) as u64
    }

    /// The keys and values of the hint's index entries.
    pub fn notes(&self, storage_key: &[u8]) -> impl Iterator<Item = (Bytes, Bytes)> {
        let tag = if self.quarantined {
            QUARANTINE_INDEX
        } else {
            WAITING
        };
        let since = Bytes::copy_from_slice(&self.since_ms.to_be_bytes());
        let targets = self.targets.iter();
        targets.map(move |target| (note(tag, *target, storage_key), since.clone()))
    }
}

/// An index entry: one hint that waits for one target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// The hint's storage key.
    pub key: Bytes,
    /// When the hint was accepted, by this node's clock.
    pub since_ms: u64,
}

fn note(tag: u8, target: NodeId, storage_key: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(9 + storage_key.len());
    bytes.put_u8(tag);
    bytes.put_u64(target.0);
    bytes.put_slice(storage_key);
    bytes.freeze()
}

/// Hint counts, in total and per target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The size of all hints, including quarantined ones.
    pub bytes: u64,
    /// The number of quarantined hints.
    pub quarantined: u64,
    /// The number of pending hints for each target that has any.
    pub waiting: BTreeMap<NodeId, u64>,
}

impl Tally {
    /// Loads the counts.
    ///
    /// # Errors
    /// If they are unreadable or corrupt. Assuming zero would leave hints undelivered.
    pub fn of(store: &impl Store) -> Result<Self, StoreError> {
        match store.get(Family::Notes, &Self::key())? {
            None => Ok(Self::default()),
            Some(bytes) => Self::decode(bytes).map_err(StoreError::Corrupt),
        }
    }

    /// The key of the counts in [`Family::Notes`].
    pub fn key() -> Bytes {
        Bytes::from_static(TALLY)
    }

    /// Encodes the counts for storage.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(32 + 16 * self.waiting.len());
        bytes.put_u8(FORMAT);
        bytes.put_u64(self.bytes);
        bytes.put_u64(self.quarantined);
        for (target, count) in &self.waiting {
            bytes.put_u64(target.0);
            bytes.put_u64(*count);
        }
        layout::seal(bytes)
    }

    /// Decodes stored counts.
    ///
    /// # Errors
    /// If they are corrupt, or were written by a newer release.
    pub fn decode(mut bytes: Bytes) -> Result<Self, String> {
        let read = |e: bytes::TryGetError| format!("the stored hint counts are truncated: {e}");
        layout::unseal(&mut bytes)?;
        let format = bytes.try_get_u8().map_err(read)?;
        if format != FORMAT {
            return Err(format!(
                "the stored hint counts have unknown format {format}"
            ));
        }
        let mut tally = Self {
            bytes: bytes.try_get_u64().map_err(read)?,
            quarantined: bytes.try_get_u64().map_err(read)?,
            waiting: BTreeMap::new(),
        };
        while bytes.has_remaining() {
            let target = NodeId(bytes.try_get_u64().map_err(read)?);
            let count = bytes.try_get_u64().map_err(read)?;
            tally.waiting.insert(target, count);
        }
        Ok(tally)
    }

    /// Adds a hint to the counts.
    pub fn add(&mut self, storage_key: &[u8], hint: &StoredHint) {
        self.bytes += hint.bytes(storage_key);
        if hint.quarantined {
            self.quarantined += 1;
        } else {
            for target in &hint.targets {
                *self.waiting.entry(*target).or_default() += 1;
            }
        }
    }

    /// Removes a hint from the counts.
    pub fn remove(&mut self, storage_key: &[u8], hint: &StoredHint) {
        self.bytes = self.bytes.saturating_sub(hint.bytes(storage_key));
        if hint.quarantined {
            self.quarantined = self.quarantined.saturating_sub(1);
            return;
        }
        for target in &hint.targets {
            if let Some(count) = self.waiting.get_mut(target) {
                *count = count.saturating_sub(1);
            }
        }
        self.waiting.retain(|_, count| *count > 0);
    }
}

/// Lists up to `most` pending hints for a target, in storage key order, starting after `after`.
///
/// # Errors
/// If the store cannot be read.
pub fn waiting_for(
    store: &impl Store,
    target: NodeId,
    after: &[u8],
    most: usize,
) -> Result<Vec<Waiting>, StoreError> {
    let span = Span::prefix(&note(WAITING, target, &[]), most, usize::MAX);
    listed(store, span.after(&note(WAITING, target, after)))
}

/// The distinct storage keys in the first `most` index entries of quarantined hints.
///
/// # Errors
/// If the store cannot be read.
pub fn quarantined_keys(store: &impl Store, most: usize) -> Result<Vec<Bytes>, StoreError> {
    let notes = quarantined_after(store, &[], most)?;
    let mut keys: Vec<_> = notes.into_iter().map(|(_, key)| key).collect();
    keys.sort_unstable();
    keys.dedup();
    Ok(keys)
}

/// Lists the index entries of quarantined hints after `after`, as pairs of index key and storage
/// key. A hint has one entry per target.
///
/// # Errors
/// If the store cannot be read.
pub fn quarantined_after(
    store: &impl Store,
    after: &[u8],
    most: usize,
) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
    let span = Span::prefix(&[QUARANTINE_INDEX], most, usize::MAX).after(after);
    let notes = store.range(Family::Notes, &span)?.entries.into_iter();
    let with_key = |(note, _): (Bytes, Bytes)| {
        let key = note.slice(NOTE_BYTES.min(note.len())..);
        (note, key)
    };
    Ok(notes.map(with_key).collect())
}

/// Whether any hint, pending or quarantined, belongs to one of these buckets.
pub(crate) fn has_any(
    store: &impl Store,
    is_meant: impl Fn(u32) -> bool,
) -> Result<bool, StoreError> {
    let names = |note: &Bytes, _: &Bytes| {
        let bucket = note.get(NOTE_BYTES..).and_then(bucket_of);
        bucket.is_some_and(&is_meant)
    };
    Ok(any_note(store, WAITING, names)? || any_note(store, QUARANTINE_INDEX, names)?)
}

fn listed(store: &impl Store, span: Span) -> Result<Vec<Waiting>, StoreError> {
    let slice = store.range(Family::Notes, &span)?;
    let read = |(note, since): (Bytes, Bytes)| Waiting {
        key: note.slice(NOTE_BYTES.min(note.len())..),
        // An entry without a valid time counts as the oldest.
        since_ms: since.clone().try_get_u64().unwrap_or(0),
    };
    Ok(slice.entries.into_iter().map(read).collect())
}

/// The length of the tag and target that precede the storage key.
const NOTE_BYTES: usize = 9;

/// Reads hints by storage key. An undecodable hint is reported as corrupt.
pub fn read(store: &impl Store, keys: &[Bytes]) -> Vec<Result<Option<StoredHint>, StoreError>> {
    let found = store.read(Family::Hints, keys).into_iter();
    let hint = |entry: Result<Option<Bytes>, StoreError>| {
        let Some(bytes) = entry? else { return Ok(None) };
        StoredHint::decode(bytes)
            .map(Some)
            .map_err(StoreError::Corrupt)
    };
    found.map(hint).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Change;
    use crate::storage::memory::MemoryStore;
    use annulet_protocol::ids::{Incarnation, OpId};
    use annulet_protocol::record::Origin;
    use annulet_protocol::timestamp::Stamp;
    use proptest::prelude::*;

    fn hint(value: Vec<u8>, targets: &[u64], quarantined: bool) -> StoredHint {
        let op = OpId {
            client: Incarnation([5; 16]),
            sequence: 7,
            first_sent_ms: 90,
        };
        let origin = Origin {
            stamp: Stamp(3),
            op,
        };
        StoredHint {
            since_ms: 1_000,
            epoch: 7,
            quarantined,
            targets: targets.iter().copied().map(NodeId).collect(),
            record: HintRecord::Lww(Record::seal(1, b"k", origin, Some(value.into()), None)),
        }
    }

    #[test]
    fn the_disk_format_never_changes() {
        let bytes = hint(b"v".to_vec(), &[2, 3], false).encode();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            "010000000000000003e8000000000000000700020000000000000002\
             000000000000000301000000000000000003050505050505050505050505050505053208\
             ef7c29a8d1690000000000000007000000000000005a76d19233e3f149bc0f"
        );
        let tally = Tally {
            bytes: 5,
            quarantined: 1,
            waiting: BTreeMap::from([(NodeId(2), 3)]),
        };
        let hex: String = tally.encode().iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(
            hex,
            "01000000000000000500000000000000010000000000000002000000000000000302303075"
        );
    }

    #[test]
    fn pending_hints_of_a_replica_are_listed_in_key_order() {
        let store = MemoryStore::default();
        let mut batch = Vec::new();
        for (key, targets, quarantined) in [
            (&b"c"[..], &[2][..], false),
            (b"a", &[2, 3], false),
            (b"b", &[3, 4], true),
        ] {
            for (note, since) in hint(Vec::new(), targets, quarantined).notes(key) {
                batch.push(Change::Put(Family::Notes, note, since));
            }
        }
        batch.push(Change::Put(
            Family::Notes,
            Tally::key(),
            Tally::default().encode(),
        ));
        store.write(batch).unwrap();
        let waiting = |target, after: &[u8], most| {
            let found = waiting_for(&store, NodeId(target), after, most).unwrap();
            assert!(found.iter().all(|waiting| waiting.since_ms == 1_000));
            found
                .into_iter()
                .map(|waiting| waiting.key)
                .collect::<Vec<_>>()
        };
        assert_eq!(waiting(2, b"", 9), ["a", "c"]);
        assert_eq!(waiting(2, b"", 1), ["a"]);
        assert_eq!(waiting(2, b"a", 9), ["c"]);
        assert_eq!(waiting(3, b"", 9), ["a"]);
        assert_eq!(waiting(4, b"", 9), [""; 0]);
        assert_eq!(quarantined_keys(&store, 9).unwrap(), ["b"]);
    }

    proptest! {
        #[test]
        fn stored_hints_round_trip(
            value in prop::collection::vec(any::<u8>(), 0..6_000),
            targets in prop::collection::vec(any::<u64>(), 1..8),
            quarantined: bool,
        ) {
            let hint = hint(value, &targets, quarantined);
            prop_assert_eq!(StoredHint::decode(hint.encode()), Ok(hint));
        }

        #[test]
        fn corrupt_entries_are_detected_without_a_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..200), bit: prop::sample::Index
        ) {
            let _ = StoredHint::decode(bytes.clone().into());
            let _ = Tally::decode(bytes.into());
            let mut corrupt = hint(b"v".to_vec(), &[2, 3], false).encode().to_vec();
            let bit = bit.index(corrupt.len() * 8);
            corrupt[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(StoredHint::decode(corrupt.into()).is_err());
        }

        #[test]
        fn tally_counts_pending_and_quarantined_hints(
            kinds in prop::collection::vec((0u64..4, 0u64..4, any::<bool>()), 0..20)
        ) {
            let all: Vec<_> = kinds
                .iter()
                .map(|(a, b, quarantined)| hint(vec![1; *a as usize], &[*a, 10 + *b], *quarantined))
                .collect();
            let mut tally = Tally::default();
            all.iter().for_each(|hint| tally.add(b"key", hint));
            prop_assert_eq!(Tally::decode(tally.encode()), Ok(tally.clone()));
            let waiting = all.iter().filter(|hint| !hint.quarantined).count() as u64;
            prop_assert_eq!(tally.waiting.values().sum::<u64>(), 2 * waiting);
            prop_assert_eq!(tally.quarantined, all.len() as u64 - waiting);
            all.iter().for_each(|hint| tally.remove(b"key", hint));
            prop_assert_eq!(tally, Tally::default());
        }
    }
}
