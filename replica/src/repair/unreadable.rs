//! Reads the records of a token range on both sides of an unreadable part of the store.

use crate::rebalance::ownership::OwnershipChange;
use crate::storage::{Family, Slice, Span, Store, StoreError};
use annulet_protocol::hash::KeyHash;
use bytes::Bytes;
use std::mem::discriminant;

/// The next part of a token range.
pub(crate) struct Part {
    /// Keys and what is under them, in order of keys.
    pub(crate) entries: Vec<(Bytes, Bytes)>,
    /// The key behind which the rest of the arc lies, if there may be any.
    pub(crate) reached: Option<Bytes>,
    /// Where nothing can be read: then there are no entries.
    pub(crate) gap: Option<Gap>,
}

/// An unreadable part of the store.
#[derive(Clone, Debug)]
pub(crate) struct Gap {
    /// From which position up to which one.
    pub(crate) at: (KeyHash, KeyHash),
    /// What the store says of all of it: where it says something else, the next part begins.
    pub(crate) why: StoreError,
}

/// Reads on in an arc behind a key, which may be empty: then it begins with the arc. There are so
/// many entries and bytes at most, and fewer entries where one that follows cannot be read.
///
/// # Errors
/// What the store says, unless a part cannot be read.
pub(crate) fn read_on(
    store: &impl Store,
    holding: OwnershipChange,
    after: &Bytes,
    (entries_max, bytes_max): (usize, usize),
) -> Result<Part, StoreError> {
    let mut span = holding.span(entries_max, bytes_max).after(after);
    loop {
        let why = match store.range(Family::Records, &span) {
            Ok(Slice { entries, cut }) => {
                let last = entries.last().map(|(key, _)| key.clone());
                return Ok(Part {
                    entries,
                    reached: last.filter(|_| cut),
                    gap: None,
                });
            }
            Err(why @ (StoreError::Damaged(_) | StoreError::Unreadable(_))) => why,
            Err(error) => return Err(error),
        };
        if span.entries_max <= 1 {
            return Ok(pass_over(store, holding, after, why));
        }
        span.entries_max /= 2;
    }
}

/// The part of an arc behind a key of which not even the first record can be read.
fn pass_over(store: &impl Store, holding: OwnershipChange, after: &Bytes, why: StoreError) -> Part {
    let from = after.first_chunk();
    let from = from.map_or(holding.from.0, |hash| u64::from_be_bytes(*hash));
    let end = holding.until.0.saturating_add(1);
    let behind = behind(store, from, end, &why);
    let reached = Bytes::copy_from_slice(&behind.to_be_bytes());
    let at = (KeyHash(from), KeyHash(behind));
    Part {
        entries: Vec::new(),
        reached: (behind < end).then_some(reached),
        gap: Some(Gap { at, why }),
    }
}

/// The first position of the ring from which records can be read again, or cannot for another
/// reason: what is damaged is given up, and nothing else with it. `end` if there is none before it.
/// `at`: a position from which none can be read, and `why`.
fn behind(store: &impl Store, at: u64, end: u64, why: &StoreError) -> u64 {
    let is_over = |at: u64| {
        let span = Span::arc(KeyHash(at), KeyHash(u64::MAX), 1, 1);
        let error = store.range(Family::Records, &span).err();
        error.is_none_or(|error| discriminant(&error) != discriminant(why))
    };
    // Each step is an eighth longer than the one before: what lies between two damaged parts is
    // only left out if it is shorter than an eighth of the first one. Even the first step is not as
    // short as it could be, since a disk that fails may take long to refuse each.
    let mut step = ((end - at) >> 32).max(1);
    let (mut last, mut next) = (at, at.saturating_add(step).min(end));
    while next < end && !is_over(next) {
        step = step.saturating_add(step / 8 + 1);
        last = next;
        next = at.saturating_add(step).min(end);
    }
    while next - last > 1 {
        let middle = last.midpoint(next);
        match is_over(middle) {
            true => next = middle,
            false => last = middle,
        }
    }
    next
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Change;
    use crate::storage::memory::MemoryStore;
    use crate::testing::Torn;
    use annulet_protocol::hash::storage_key;

    /// A hundred records that lie evenly in a part of the ring, and their keys.
    fn filled() -> (MemoryStore, Vec<Bytes>) {
        let key = |place: u64| storage_key(KeyHash(place << 50), 1, b"k");
        let keys: Vec<_> = (1..=100).map(key).collect();
        let store = MemoryStore::default();
        let put = |key: &Bytes| Change::Put(Family::Records, key.clone(), Bytes::new());
        store.write(keys.iter().map(put).collect()).unwrap();
        (store, keys)
    }

    /// The keys of all that can be read, and why the rest cannot.
    fn read_all(store: &impl Store) -> (Vec<Bytes>, Vec<StoreError>) {
        let ring = OwnershipChange {
            from: KeyHash(0),
            until: KeyHash(u64::MAX),
            least: 1,
            most: u8::MAX,
        };
        let (mut read, mut gaps, mut next) = (Vec::new(), Vec::new(), Some(Bytes::new()));
        while let Some(after) = next {
            let part = read_on(store, ring, &after, (64, 1 << 20)).unwrap();
            read.extend(part.entries.into_iter().map(|(key, _)| key));
            gaps.extend(part.gap.map(|gap| gap.why));
            next = part.reached;
        }
        (read, gaps)
    }

    #[test]
    fn what_lies_between_two_damaged_parts_is_read() {
        let (store, keys) = filled();
        for between in 3..20 {
            let damaged = [&keys[20..40], &keys[40 + between..60 + between]].concat();
            let (read, _) = read_all(&Torn::new(&store, &damaged));
            let well = keys.iter().filter(|key| !damaged.contains(key));
            assert!(read.iter().eq(well), "{between} between two of 20");
        }
    }

    #[test]
    fn what_may_be_well_is_no_part_of_what_is_damaged_before_it() {
        let (store, keys) = filled();
        let damaged = Torn::new(&store, &keys[20..40]);
        let torn = Torn::closed(&damaged, Family::Records, &keys[40..]);
        let (read, gaps) = read_all(&torn);
        assert_eq!(read, keys[..20]);
        let [damaged, closed] = &gaps[..] else {
            panic!("{gaps:?}");
        };
        assert!(matches!(damaged, StoreError::Damaged(_)), "{damaged}");
        assert!(matches!(closed, StoreError::Unreadable(_)), "{closed}");
    }
}
