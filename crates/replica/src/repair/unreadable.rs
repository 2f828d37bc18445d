//! Reads the records of a token range on both sides of an unreadable part of the store.
//!
//! It reads bucket by bucket, as the records are ordered on disk. A corrupt block therefore hides
//! only its own records, and not those of other buckets at the same positions of the ring.

use crate::rebalance::ownership::OwnershipChange;
use crate::storage::{Direction, Family, Slice, Span, Store, StoreError};
use annulet_protocol::hash::{KeyHash, parse_storage_key, storage_key};
use bytes::Bytes;
use std::mem::discriminant;

/// The most bytes of a key that are searched for the end of a gap within a key group.
const SEARCHED_BYTES_MAX: usize = 256;

/// The next part of a token range.
pub(crate) struct Part {
    /// Storage keys and their entries, ordered by bucket and then by key.
    pub(crate) entries: Vec<(Bytes, Bytes)>,
    /// The storage key to resume after, if more may follow.
    pub(crate) reached: Option<Bytes>,
    /// The unreadable part, if this is one. `entries` is then empty.
    pub(crate) gap: Option<Gap>,
}

/// An unreadable part of the store.
#[derive(Clone, Debug)]
pub(crate) struct Gap {
    /// Its start and end on the ring.
    pub(crate) at: (KeyHash, KeyHash),
    /// The store's error for the whole gap. A different error starts a new gap.
    pub(crate) why: StoreError,
}

/// Reads the next part of a token range: the rest of the bucket of the storage key `after`, and
/// then the buckets with higher numbers. An empty `after` starts with the first bucket. The part
/// ends at the limits, or before a record that cannot be read.
///
/// # Errors
/// The store's error, unless it only means that a part cannot be read.
pub(crate) fn read_on(
    store: &impl Store,
    token_range: OwnershipChange,
    after: &Bytes,
    entries_max: usize,
    bytes_max: usize,
) -> Result<Part, StoreError> {
    let position = parse_storage_key(after).map(|(hash, bucket, _)| (hash, bucket));
    let mut buckets = store.buckets()?;
    buckets.retain(|bucket| position.is_none_or(|(_, first)| *bucket >= first));
    buckets.retain(|bucket| token_range.bucket.is_none_or(|only| only == *bucket));
    let start_of = |bucket: &u32| storage_key(token_range.from, *bucket, &[]);
    let mut entries = Vec::new();
    let mut bytes = 0;
    for (index, bucket) in buckets.iter().enumerate() {
        let span = token_range.span(entries_max - entries.len(), bytes_max - bytes);
        let (span, from) = match position {
            Some((hash, first)) if first == *bucket => (span.after(after), hash),
            _ => (span, token_range.from),
        };
        let next_bucket = || buckets.get(index + 1).map(start_of);
        let (reached, gap) = match readable(store, span.in_bucket(*bucket)) {
            Ok(slice) => {
                let sizes = slice
                    .entries
                    .iter()
                    .map(|(key, entry)| key.len() + entry.len());
                bytes += sizes.sum::<usize>();
                entries.extend(slice.entries);
                if slice.cut {
                    (entries.last().map(|(key, _)| key.clone()), None)
                } else if entries.len() < entries_max && bytes < bytes_max {
                    continue;
                } else {
                    (next_bucket(), None)
                }
            }
            Err(error) if !is_unreadable(&error) => return Err(error),
            Err(_) if !entries.is_empty() => (Some(start_of(bucket)), None),
            Err(why) => {
                let end = token_range.until.0.saturating_add(1);
                let gap_end = KeyHash(gap_end(store, *bucket, from.0, end, &why));
                let rest = (gap_end.0 < end).then(|| storage_key(gap_end, *bucket, &[]));
                let last = (*bucket, KeyHash(gap_end.0.saturating_sub(1).max(from.0)));
                let resumed = position.is_some_and(|(_, first)| first == *bucket);
                let after = if resumed { &after[..] } else { &[] };
                let rest = gap_end_in_group(store, last, after, &why).or(rest);
                let at = (from, gap_end);
                (rest.or_else(next_bucket), Some(Gap { at, why }))
            }
        };
        return Ok(Part {
            entries,
            reached,
            gap,
        });
    }
    Ok(Part {
        entries,
        reached: None,
        gap: None,
    })
}

/// Reads a span, or a shorter prefix of it if a later record cannot be read.
fn readable(store: &impl Store, mut span: Span) -> Result<Slice, StoreError> {
    loop {
        match store.range(Family::Records, &span) {
            Err(error) if is_unreadable(&error) && span.entries_max > 1 => span.entries_max /= 2,
            result => return result,
        }
    }
}

fn is_unreadable(error: &StoreError) -> bool {
    matches!(error, StoreError::Corrupt(_) | StoreError::Unreadable(_))
}

/// Finds the end of a gap: the first ring position after `at` that is readable or fails with an
/// error other than `why`, or else `end`. The kinds of error are kept apart so that only corrupt
/// data is abandoned.
fn gap_end(store: &impl Store, bucket: u32, at: u64, end: u64, why: &StoreError) -> u64 {
    let is_over = |at: u64| {
        let span = Span::token_range(KeyHash(at), KeyHash(u64::MAX), 1, 1).in_bucket(bucket);
        !fails_with(store, &span, why)
    };
    // Each step is an eighth longer than the last, so readable data between two gaps is skipped
    // only if it is shorter than an eighth of the first gap. The first step is not minimal, because
    // each failed read may be slow on a failing disk.
    let mut step = ((end - at) >> 32).max(1);
    let mut last = at;
    let mut next = at.saturating_add(step).min(end);
    while next < end && !is_over(next) {
        step = step.saturating_add(step / 8 + 1);
        last = next;
        next = at.saturating_add(step).min(end);
    }
    while next - last > 1 {
        let middle = last.midpoint(next);
        if is_over(middle) {
            next = middle;
        } else {
            last = middle;
        }
    }
    next
}

/// Finds the storage key with which a gap ends, if it ends within the key group at a position.
/// Otherwise one corrupt block would hide the rest of its group. It searches one byte at a time,
/// and may skip readable records between two gaps.
fn gap_end_in_group(
    store: &impl Store,
    group: (u32, KeyHash),
    after: &[u8],
    why: &StoreError,
) -> Option<Bytes> {
    let (bucket, position) = group;
    let first = Span::token_range(position, position, 1, 1).in_bucket(bucket);
    let last = Span {
        group: Some(Direction::Descending),
        ..first.clone().after(after)
    };
    store.range(Family::Records, &last).ok()?.entries.first()?;
    let is_in_gap = |prefix: &[u8], byte: u8| {
        let from = Bytes::from([prefix, &[byte]].concat());
        from[..] <= *after
            || fails_with(
                store,
                &Span {
                    from,
                    ..first.clone()
                },
                why,
            )
    };
    let bytes: Vec<_> = (1..=u8::MAX).collect();
    let mut end = storage_key(position, bucket, &[]).to_vec();
    for _ in 0..SEARCHED_BYTES_MAX {
        if !is_in_gap(&end, 0) {
            return (end[..] > *after).then(|| end.into());
        }
        end.push(bytes.partition_point(|byte| is_in_gap(&end, *byte)) as u8);
    }
    None
}

fn fails_with(store: &impl Store, span: &Span, why: &StoreError) -> bool {
    let error = store.range(Family::Records, span).err();
    error.is_some_and(|error| discriminant(&error) == discriminant(why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Change;
    use crate::storage::memory::MemoryStore;
    use crate::testing::Torn;

    /// A hundred records spaced evenly over a part of the ring, and their keys.
    fn filled() -> (MemoryStore, Vec<Bytes>) {
        let key = |place: u64| storage_key(KeyHash(place << 50), 1, b"k");
        let keys: Vec<_> = (1..=100).map(key).collect();
        let store = MemoryStore::default();
        let put = |key: &Bytes| Change::Put(Family::Records, key.clone(), Bytes::new());
        store.write(keys.iter().map(put).collect()).unwrap();
        (store, keys)
    }

    /// The keys of all readable records, and the error of each unreadable gap.
    fn read_all(store: &impl Store) -> (Vec<Bytes>, Vec<StoreError>) {
        let ring = OwnershipChange {
            from: KeyHash(0),
            until: KeyHash(u64::MAX),
            least: 1,
            most: u8::MAX,
            bucket: None,
        };
        let mut read = Vec::new();
        let mut gaps = Vec::new();
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            let part = read_on(store, ring, &after, 64, 1 << 20).unwrap();
            read.extend(part.entries.into_iter().map(|(key, _)| key));
            gaps.extend(part.gap.map(|gap| gap.why));
            next = part.reached;
        }
        (read, gaps)
    }

    #[test]
    fn records_between_two_corrupt_spans_are_read() {
        let (store, keys) = filled();
        for between in 3..20 {
            let corrupt = [&keys[20..40], &keys[40 + between..60 + between]].concat();
            let (read, _) = read_all(&Torn::new(&store, &corrupt));
            let well = keys.iter().filter(|key| !corrupt.contains(key));
            assert!(read.iter().eq(well), "{between} between two of 20");
        }
    }

    #[test]
    fn corruption_in_a_key_group_hides_no_other_record_of_it() {
        let key = |place: u64, number: u32| {
            let name = format!("room/{:05}", number * 7);
            storage_key(KeyHash(place << 50), 1, name.as_bytes())
        };
        let keys: Vec<_> = (0..900)
            .map(|at| key(1 + u64::from(at / 300), at))
            .collect();
        let store = MemoryStore::default();
        let put = |key: &Bytes| Change::Put(Family::Records, key.clone(), Bytes::new());
        store.write(keys.iter().map(put).collect()).unwrap();
        for corrupt in [
            0..1,
            130..150,
            280..300,
            290..310,
            300..320,
            598..599,
            880..900,
        ] {
            let (read, gaps) = read_all(&Torn::new(&store, &keys[corrupt.clone()]));
            let intact = [&keys[..corrupt.start], &keys[corrupt.end..]].concat();
            assert!(read == intact, "{} around {corrupt:?}", read.len());
            assert_eq!(gaps.len(), 1);
        }
    }

    #[test]
    fn corruption_in_one_bucket_hides_no_record_of_another() {
        let (store, corrupt) = filled();
        let key = |bucket, place: u64| storage_key(KeyHash(place << 50), bucket, b"k");
        let others = [0, 2, 3].map(|bucket| (1..=100).map(move |place| key(bucket, place)));
        let others: Vec<_> = others.into_iter().flatten().collect();
        let put = |key: &Bytes| Change::Put(Family::Records, key.clone(), Bytes::new());
        store.write(others.iter().map(put).collect()).unwrap();
        let (read, gaps) = read_all(&Torn::new(&store, &corrupt));
        assert_eq!(read, others);
        assert_eq!(gaps.len(), 1);
    }

    #[test]
    fn transient_read_error_is_a_separate_gap_from_adjacent_corruption() {
        let (store, keys) = filled();
        let corrupt = Torn::new(&store, &keys[20..40]);
        let torn = Torn::closed(&corrupt, Family::Records, &keys[40..]);
        let (read, gaps) = read_all(&torn);
        assert_eq!(read, keys[..20]);
        let [corrupt, closed] = &gaps[..] else {
            panic!("{gaps:?}");
        };
        assert!(matches!(corrupt, StoreError::Corrupt(_)), "{corrupt}");
        assert!(matches!(closed, StoreError::Unreadable(_)), "{closed}");
    }
}
