//! Reads pages of a streamed token range. The source and the comparing target use the same code.

use super::entry::StreamedEntry;
use crate::repair::fingerprints::Fingerprints;
use crate::storage::layout;
use crate::storage::layout::register as register_layout;
use crate::storage::layout::siblings as siblings_layout;
use crate::storage::rereads::Rereads;
use crate::storage::{Family, Slice, Span, Store, StoreError};
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::{PAGE_BYTES_MAX, PAGE_ENTRIES_MAX};
use annulet_protocol::rebalance::{Copied, CopiedEntry, StreamRange};
use annulet_protocol::repair::RangeId;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::{Lists, ReplicaSet};
use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

/// Maximum entries scanned per page, including those that are skipped.
const EXAMINED_MAX: usize = 4_096;
/// Entries read from the store at a time.
const STEP: usize = 256;
/// The size of a page's first batch of entries. It doubles while the page has room, because the
/// sizes of separately stored values are known only from their entries.
const FIRST_BATCH: usize = 16;

/// The result of reading one key.
type Found = Result<Option<Bytes>, StoreError>;

/// The source and target of a stream, and the view that applies.
#[derive(Clone, Copy, Debug)]
pub struct Between<'a> {
    /// The view that both nodes share.
    pub view: &'a View,
    /// The current replica that sends.
    pub source: NodeId,
    /// The next replica that receives.
    pub target: NodeId,
}

/// The part of a token range that was read for one page.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Gathered {
    /// Storage keys and entries, without separately stored values.
    pub entries: Vec<(Bytes, Bytes)>,
    /// The last storage key scanned. `None` at the end of the range.
    pub reached: Option<Bytes>,
}

impl Between<'_> {
    /// The bucket to which a layout move restricts the stream at a position.
    fn only_bucket(&self, at: KeyHash) -> Option<u32> {
        let bucket = self
            .view
            .switching(at.partition(self.view.table.partitions));
        bucket.map(|bucket| bucket.number)
    }

    /// Whether the source is a current replica of a key, and the target a next replica.
    fn takes(&self, bucket: &Bucket, hash: KeyHash) -> bool {
        let replicas = ReplicaSet::of(self.view, bucket, hash);
        let owns = |lists: &Lists, node| lists.iter().any(|list| list.nodes.contains(&node));
        let next = replicas.next.as_deref().unwrap_or(&replicas.regions);
        owns(&replicas.regions, self.source) && owns(next, self.target)
    }

    /// Reads a range's entries after `after` and up to `last` (unbounded if empty), within the
    /// given limits.
    ///
    /// # Errors
    /// If the store cannot be read, or a storage key is corrupt.
    pub fn gather(
        &self,
        store: &impl Store,
        from: KeyHash,
        until: KeyHash,
        within: (&Bytes, &Bytes),
        entries_max: usize,
        bytes_max: usize,
    ) -> Result<Gathered, StoreError> {
        let (after, last) = within;
        let mut found = Gathered::default();
        let mut bytes = 0;
        let mut examined = 0;
        let mut after = after.clone();
        loop {
            if found.entries.len() >= entries_max || bytes >= bytes_max {
                found.reached = Some(after);
                return Ok(found);
            }
            let span = Span {
                bucket: self.only_bucket(from),
                ..Span::token_range(from, until, entries_max.min(STEP), bytes_max).after(&after)
            };
            let Slice { entries, cut } = store.range(Family::Records, &span)?;
            for (key, entry) in entries {
                if !last.is_empty() && key > *last {
                    found.reached = Some(last.clone());
                    return Ok(found);
                }
                let full = found.entries.len() >= entries_max || bytes >= bytes_max;
                if full || examined >= EXAMINED_MAX {
                    found.reached = Some(after);
                    return Ok(found);
                }
                examined += 1;
                after = key.clone();
                let Some((hash, number, _)) = parse_storage_key(&key) else {
                    return Err(StoreError::Corrupt("invalid storage key".into()));
                };
                let bucket = self.view.bucket(number);
                if bucket.is_some_and(|bucket| self.takes(bucket, hash)) {
                    bytes += key.len() + entry.len();
                    found.entries.push((key, entry));
                }
            }
            if !cut {
                found.reached = (!last.is_empty()).then(|| last.clone());
                return Ok(found);
            }
        }
    }

    /// Hashes entries, so that two replicas get the same digest if merging them would change
    /// nothing.
    ///
    /// # Errors
    /// If an entry is corrupt.
    pub fn digest(&self, entries: &[(Bytes, Bytes)]) -> Result<u64, StoreError> {
        let mut digest = Xxh3::new();
        for (key, entry) in entries {
            digest.update(&(key.len() as u64).to_be_bytes());
            digest.update(key);
            let bucket = parse_storage_key(key).and_then(|(_, number, _)| self.view.bucket(number));
            // The log of overwritten operations and node-local state are not compared.
            let mode = bucket.map(|bucket| bucket.mode);
            let fingerprint = match mode {
                Some(Mode::Siblings) => {
                    let stored = siblings_layout::decode(entry.clone());
                    stored.map_err(StoreError::Corrupt)?.record.fingerprint()
                }
                Some(Mode::Strong) => ballots(entry.clone()).map_err(StoreError::Corrupt)?,
                Some(Mode::Lww) | None => xxhash_rust::xxh3::xxh3_64(entry),
            };
            digest.update(&fingerprint.to_be_bytes());
        }
        Ok(digest.digest())
    }

    /// Combines the anti-entropy fingerprints of the streamed buckets in a partition, so that two
    /// replicas can find that they are equal without reading a record. `None`: the token range is
    /// not a partition, or a bucket has to be scanned first.
    pub fn fingerprint(
        &self,
        fingerprints: &Fingerprints,
        token_range: (KeyHash, KeyHash),
    ) -> Option<u64> {
        let partitions = self.view.table.partitions;
        let partition = token_range.0.partition(partitions);
        if token_range != KeyHash::token_range(partition, partitions) {
            return None;
        }
        let mut combined = Xxh3::new();
        let only = self.only_bucket(token_range.0);
        let buckets = self.view.buckets.iter();
        let buckets = buckets.filter(|bucket| only.is_none_or(|only| only == bucket.number));
        for bucket in buckets.filter(|bucket| self.takes(bucket, token_range.0)) {
            let totals =
                fingerprints.totals(partitions, RangeId::from((bucket.number, partition)))?;
            // The count of values shows those that a wrong clock made a replica drop.
            for number in [bucket.number.into(), totals.fingerprint, totals.keys] {
                combined.update(&number.to_be_bytes());
            }
        }
        Some(combined.digest())
    }

    /// Answers a page request. The storage key of an unreadable record is added to `corrupt`.
    ///
    /// # Errors
    /// If the store cannot be read. A corrupt record fails the whole page, because the target would
    /// take an omitted record to be absent.
    pub fn page(
        &self,
        store: &impl Store,
        asked: &StreamRange,
        corrupt: &mut Vec<Bytes>,
    ) -> Result<Copied, StoreError> {
        let bytes_max = asked.bytes_max.clamp(1, PAGE_BYTES_MAX) as usize;
        if asked.digest.is_some() {
            let within = (&asked.after, &asked.last);
            let Gathered { entries, reached } = self.gather(
                store,
                asked.from,
                asked.until,
                within,
                PAGE_ENTRIES_MAX as usize,
                bytes_max,
            )?;
            let whole = match (&reached, asked.last.is_empty()) {
                (None, _) => true,
                (Some(reached), false) => *reached == asked.last,
                (Some(_), true) => false,
            };
            // Corrupt entries have no digest. The loop below finds their keys.
            if whole && asked.digest == self.digest(&entries).ok() {
                let entries = Vec::new();
                return Ok(Copied { entries, reached });
            }
        }
        let mut copied = Copied::default();
        let mut bytes = 0;
        let mut at_once = FIRST_BATCH;
        let mut after = asked.after.clone();
        loop {
            let within = (&after, &asked.last);
            let Gathered { entries, reached } = self.gather(
                store,
                asked.from,
                asked.until,
                within,
                at_once,
                bytes_max - bytes,
            )?;
            let full = entries.len() == at_once;
            let values = self.read_separate_values(store, &entries, bytes_max - bytes);
            for ((key, entry), value) in entries.into_iter().zip(values) {
                if bytes >= bytes_max {
                    let last = copied.entries.last();
                    copied.reached = last.map(|entry: &CopiedEntry| entry.key.clone());
                    return Ok(copied);
                }
                let complete = complete(store, self.view, key.clone(), entry, value);
                if let Err(StoreError::Corrupt(_) | StoreError::Unreadable(_)) = complete {
                    corrupt.push(key);
                }
                if let Some(entry) = complete? {
                    let value = entry.value.as_ref().map_or(0, Bytes::len);
                    bytes += entry.key.len() + entry.entry.len() + value;
                    copied.entries.push(entry);
                }
            }
            at_once *= 2;
            let room =
                bytes < bytes_max && copied.entries.len() + at_once <= PAGE_ENTRIES_MAX as usize;
            match reached {
                Some(reached) if full && room && reached != asked.last => after = reached,
                reached => {
                    copied.reached = reached;
                    return Ok(copied);
                }
            }
        }
    }

    /// Reads the entries' separately stored values, up to `bytes_max`, in one batch to save
    /// lookups. The result has `None` for each entry whose value was not read.
    fn read_separate_values(
        &self,
        store: &impl Store,
        entries: &[(Bytes, Bytes)],
        bytes_max: usize,
    ) -> Vec<Option<Found>> {
        let mut bytes = 0;
        let mut keys = Vec::new();
        let asked: Vec<_> = entries
            .iter()
            .map(|(key, entry)| {
                // `complete` reports a corrupt entry later.
                let separate = separate_bytes(mode_of(self.view, key), entry).unwrap_or(0);
                // It also reads a value that is larger than a page, with memory reserved for it.
                let is_asked = separate > 0 && bytes.max(separate) < bytes_max as u64;
                bytes += (key.len() + entry.len()) as u64 + separate;
                if is_asked {
                    keys.push(key.clone());
                }
                is_asked
            })
            .collect();
        let mut found = store.read(Family::Values, &keys).into_iter();
        let mut value = |is_asked: bool| if is_asked { found.next() } else { None };
        asked.into_iter().map(&mut value).collect()
    }
}

/// Hashes an acceptor's promised and accepted ballots. A proposer's reserved ballot is left out,
/// because it is never streamed.
fn ballots(entry: Bytes) -> Result<u64, String> {
    let stored = register_layout::decode(entry)?;
    let accepted = stored.accepted().map(|accepted| accepted.ballot);
    let mut digest = Xxh3::new();
    for ballot in [stored.promised()].into_iter().chain(accepted) {
        digest.update(&ballot.number.to_be_bytes());
        digest.update(&ballot.proposer.0);
    }
    Ok(digest.digest())
}

/// Reads one entry with its separately stored value. Returns `None` if the key is absent.
///
/// # Errors
/// If the store cannot be read, or the record is corrupt.
pub fn stored(
    store: &impl Store,
    view: &View,
    key: &Bytes,
) -> Result<Option<CopiedEntry>, StoreError> {
    match store.get(Family::Records, key)? {
        Some(entry) => complete(store, view, key.clone(), entry, None),
        None => Ok(None),
    }
}

/// Adds an entry's separately stored value, from `found` or from the store. If the record was
/// replaced between the two reads, both are repeated. Returns `None` if the record is gone.
pub(crate) fn complete(
    store: &impl Store,
    view: &View,
    key: Bytes,
    mut entry: Bytes,
    mut found: Option<Found>,
) -> Result<Option<CopiedEntry>, StoreError> {
    let mode = mode_of(view, &key);
    let mut rereads = Rereads::default();
    loop {
        let bytes = separate_bytes(mode, &entry)?;
        if bytes == 0 {
            let value = None;
            return Ok(Some(CopiedEntry { key, entry, value }));
        }
        let value = found.take();
        let value = value.unwrap_or_else(|| store.read_value(&key, bytes))?;
        let complete = CopiedEntry {
            key: key.clone(),
            entry,
            value,
        };
        // Verify the record as the target will, so that the source detects its own corruption.
        let Err(why) = StreamedEntry::read(mode, &complete) else {
            return Ok(Some(complete));
        };
        match rereads.next(store, &key, why.clone())? {
            // The entry is unchanged, so a retry would fail too.
            Some(again) if again == complete.entry => return Err(StoreError::Corrupt(why)),
            Some(again) => entry = again,
            None => return Ok(None),
        }
    }
}

/// The mode of the bucket of a storage key.
pub(super) fn mode_of(view: &View, key: &[u8]) -> Mode {
    let bucket = parse_storage_key(key).and_then(|(_, number, _)| view.bucket(number));
    bucket.map_or(Mode::Lww, |bucket| bucket.mode)
}

/// The size of an entry's separately stored value, or 0 if it has none.
///
/// # Errors
/// If the entry is corrupt.
pub(crate) fn separate_bytes(mode: Mode, entry: &Bytes) -> Result<u64, StoreError> {
    let entry = entry.clone();
    let bytes = match mode {
        Mode::Lww => layout::decode(entry).map(|stored| stored.value.separate_bytes()),
        Mode::Siblings => siblings_layout::decode(entry)
            .map(|stored| stored.separate.map_or(0, |separate| separate.value_bytes)),
        Mode::Strong => register_layout::decode(entry).map(|stored| {
            let accepted = stored.accepted();
            accepted.map_or(0, |accepted| accepted.value.value.separate_bytes())
        }),
    };
    bytes.map_err(StoreError::Corrupt)
}
