//! Background replication: ensures that the `siblings` writes that this node coordinated reach the
//! other replicas without a client's help.
//!
//! The writing client normally forwards the record to the other replicas, but it may crash first.
//! Each batch that assigns dots therefore also writes an entry to [`Notes`] that lists the affected
//! keys. The entry's key is a tag byte, the batch's timestamp (8 bytes) and the start time of the
//! node's incarnation (8), so entries are unique and sort oldest first. Its value is the storage
//! keys, each prefixed with the timestamp of its latest dot (8) and its length (2).
//!
//! When every replica has acknowledged the record, the client reports that, and the key is removed
//! from the entry ([`confirmed`]). After a delay, the node compares the remaining keys with every
//! other replica, and sends the record to any replica that differs, which merges it. A key is
//! removed once all replicas have its record.
//!
//! [`Notes`]: crate::storage::Family::Notes

pub mod confirmed;
mod round;

pub use round::Round;

use crate::rules::Task;
use crate::storage::{Family, Span, Store, StoreError};
use annulet_protocol::clock::Stamp;
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::view::View;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use round::Left;
use std::collections::BTreeMap;

/// Tag of a note that other owners may not have some records.
const UNSPREAD: u8 = 3;
/// How long a client has to send a record on itself, in milliseconds.
pub const CLIENT_HAS_MS: u64 = 10_000;
/// Most notes that are read at once, and their bytes.
const SLICE: (usize, usize) = (1_024, 1 << 20);
/// Slices of notes that one round reads at most: most keys are of clients that said that all have
/// the record, and fill no round.
const SLICES_MAX: usize = 4;
/// Time between two looks at what was left, in milliseconds.
const PAUSE_MS: u64 = 5_000;
/// Age of the notes that a server takes for new when it starts, or when another one is back, in
/// milliseconds: clients that it was about to do the work of may have died.
const RECENT_MS: u64 = 60_000;

/// Key of the note about what one batch of one start of a server minted.
pub fn note(stamp: Stamp, incarnation: Incarnation) -> Bytes {
    let mut bytes = BytesMut::with_capacity(17);
    bytes.put_u8(UNSPREAD);
    bytes.put_u64(stamp.0);
    bytes.put_slice(&incarnation.0[..8]);
    bytes.freeze()
}

/// What a note says: these storage keys, with the last stamp of each.
pub fn encode(minted: &BTreeMap<Bytes, Stamp>) -> Bytes {
    let mut bytes = BytesMut::new();
    for (key, stamp) in minted {
        bytes.put_u64(stamp.0);
        // A storage key is some bytes longer than the longest key, of 4 KiB.
        bytes.put_u16(key.len() as u16);
        bytes.put_slice(key);
    }
    bytes.freeze()
}

/// The keys of a note. The store sees to it that it is whole.
fn decode(mut value: Bytes) -> BTreeMap<Bytes, Stamp> {
    let mut keys = BTreeMap::new();
    while let (Ok(stamp), Ok(length)) = (value.try_get_u64(), value.try_get_u16())
        && usize::from(length) <= value.len()
    {
        keys.insert(value.split_to(usize::from(length)), Stamp(stamp));
    }
    keys
}

/// The first key that a note of this millisecond could have.
fn first_of(ms: u64) -> Bytes {
    note(Stamp::at(ms), Incarnation([0; 16]))
}

/// The progress of background replication.
///
/// New entries go first, and unresponsive replicas are skipped for a while. A write that a crashed
/// client left on this replica alone is therefore forwarded soon, even if another replica is down
/// and lacks every later write. Entries that remain after the first pass are retried repeatedly.
#[derive(Clone, Debug)]
pub struct SiblingRepair {
    /// How long a client has to send a record on itself, in milliseconds.
    pub client_has_ms: u64,
    /// Up to where notes have been looked at once. `None`: nowhere yet.
    fresh: Option<Place>,
    again: Again,
    /// Owners that did not answer last.
    silent: BTreeMap<NodeId, Silence>,
}

/// The note that a look goes on with, and the last of its keys that was looked at.
type Place = (Bytes, Bytes);

/// Another look at what was left.
#[derive(Clone, Debug, Default)]
struct Again {
    at: Place,
    /// The first note that had not been looked at when the last such look was over.
    until: Bytes,
    due_ms: u64,
}

/// An owner that does not answer.
#[derive(Clone, Debug)]
struct Silence {
    /// The first new note that it was not asked about.
    from: Bytes,
    /// Until when nobody asks it.
    until_ms: u64,
}

impl Default for SiblingRepair {
    fn default() -> Self {
        Self::new(CLIENT_HAS_MS)
    }
}

impl SiblingRepair {
    /// One that has not looked yet.
    pub fn new(client_has_ms: u64) -> Self {
        Self {
            client_has_ms,
            fresh: None,
            again: Again::default(),
            silent: BTreeMap::new(),
        }
    }

    /// The next records to compare; an empty round: none now. What is noted of records that are no
    /// more, or have no other owner, is settled at once by the tasks. `confirmed` takes from the
    /// keys of a note those that every owner is known to have, and says whether there are any: see
    /// [`Confirmed::take_from`](confirmed::Confirmed::take_from).
    ///
    /// # Errors
    /// What the store says.
    pub fn round(
        &mut self,
        store: &impl Store,
        view: &View,
        own: NodeId,
        now_ms: u64,
        confirmed: impl FnMut(&mut BTreeMap<Bytes, Stamp>) -> bool,
    ) -> Result<(Round, Vec<Task>), StoreError> {
        // A time further off is of a clock that was ahead, and has been set right.
        let asleep = |until: u64, longest: u64| now_ms < until && until <= now_ms + longest;
        let silent_ms = 2 * self.client_has_ms;
        let silent = self.silent.iter();
        let silent = silent.filter(|(_, silence)| asleep(silence.until_ms, silent_ms));
        let passed_over = silent.map(|(owner, _)| *owner).collect();
        let due_ms = now_ms.saturating_sub(self.client_has_ms);
        let fresh = self.fresh.get_or_insert_with(|| {
            let at = first_of(due_ms.saturating_sub(RECENT_MS));
            self.again.until = at.clone();
            (at, Bytes::new())
        });
        let mut look = Look {
            store,
            view,
            own,
            confirmed,
            round: Round::new(fresh.0.clone(), passed_over),
            slices: 0,
        };
        let due = first_of(due_ms.saturating_add(1));
        let passed = look.pass(Some(due), fresh)?;
        look.round.more = !passed;
        let pause_ms = PAUSE_MS.min(self.client_has_ms);
        if passed && !asleep(self.again.due_ms, pause_ms) {
            let Again { at, until, .. } = &mut self.again;
            // Nor is a note of a time to come left to the first look, which is not there yet.
            let ahead = first_of(now_ms.saturating_add(1));
            let over = look.pass(Some(until.clone()), at)? && look.pass_from(ahead, None, at)?;
            look.round.more_old = !over;
            if over {
                self.again = Again {
                    at: Place::default(),
                    until: fresh.0.clone(),
                    due_ms: now_ms + pause_ms,
                };
            }
        }
        let mut round = look.round;
        let tasks = round.settle();
        Ok((round, tasks))
    }

    /// Passes over those owners that were asked and did not answer, for twice the time that a
    /// client has; what was new meanwhile is new again for who answers after that. Call it before
    /// [`Round::end`].
    pub fn handle_answers(&mut self, round: &Round, now_ms: u64) {
        let until_ms = now_ms + 2 * self.client_has_ms;
        for owner in round.silent() {
            let silence = self.silent.entry(owner).or_insert_with(|| Silence {
                from: round.from.clone(),
                until_ms,
            });
            silence.until_ms = until_ms;
        }
        // After a long absence nothing is new that is old: the other look comes to it.
        let recent = first_of(now_ms.saturating_sub(RECENT_MS));
        for owner in &round.answered {
            let Some(silence) = self.silent.remove(owner) else {
                continue;
            };
            let from = silence.from.max(recent.clone());
            if let Some(fresh) = &mut self.fresh
                && from < fresh.0
            {
                *fresh = (from, Bytes::new());
            }
        }
    }
}

/// One look at notes, for one round.
struct Look<'a, S, C> {
    store: &'a S,
    view: &'a View,
    own: NodeId,
    confirmed: C,
    round: Round,
    /// Slices of notes that were read.
    slices: usize,
}

impl<S: Store, C: FnMut(&mut BTreeMap<Bytes, Stamp>) -> bool> Look<'_, S, C> {
    /// Goes on with the notes before `until` until the round is full. Says whether it came to the
    /// last of them.
    fn pass(&mut self, until: Option<Bytes>, at: &mut Place) -> Result<bool, StoreError> {
        self.pass_from(Bytes::from_static(&[UNSPREAD]), until, at)
    }

    /// The same of the notes from `from` on.
    fn pass_from(
        &mut self,
        from: Bytes,
        until: Option<Bytes>,
        at: &mut Place,
    ) -> Result<bool, StoreError> {
        loop {
            let mut span = Span::prefix(&[UNSPREAD], SLICE.0, SLICE.1);
            span.from = from.clone().max(at.0.clone());
            span.until = until.clone().or(span.until);
            if span.until.as_ref().is_some_and(|until| *until <= span.from) {
                return Ok(true);
            }
            if self.slices == SLICES_MAX {
                return Ok(false);
            }
            self.slices += 1;
            let slice = self.store.range(Family::Notes, &span)?;
            for (note, value) in slice.entries {
                if !self.take_up(note, decode(value), at) {
                    return Ok(false);
                }
            }
            if !slice.cut {
                return Ok(true);
            }
        }
    }

    /// Takes up what is left of a note, from the key on that this look has come to. Says whether
    /// there was room for all of it.
    fn take_up(&mut self, note: Bytes, keys: BTreeMap<Bytes, Stamp>, at: &mut Place) -> bool {
        // No key lies between one and the same with a zero behind it.
        let next = ([&note[..], &[0]].concat().into(), Bytes::new());
        if self.round.notes.contains_key(&note) {
            *at = next;
            return true;
        }
        let left = Left::of(keys, &mut self.confirmed);
        let keys: Vec<_> = left.keys.keys().cloned().collect();
        self.round.notes.insert(note.clone(), left);
        let seen = match at {
            (at, seen) if *at == note => seen.clone(),
            _ => Bytes::new(),
        };
        for key in keys.into_iter().filter(|key| *key > seen) {
            if self.round.is_full() {
                return false;
            }
            *at = (note.clone(), key.clone());
            let place = (self.view, self.own);
            self.round.add(self.store, place, &note, key);
        }
        *at = next;
        true
    }
}

/// How many records were minted here before this time that other owners may lack, as far as it is
/// looked: at the first notes. `covered`: whether all are known to have what was minted at a key up
/// to a stamp.
///
/// # Errors
/// What the store says.
pub fn unspread(
    store: &impl Store,
    before_ms: u64,
    covered: impl Fn(&[u8], Stamp) -> bool,
) -> Result<u64, StoreError> {
    let span = Span {
        until: Some(first_of(before_ms)),
        ..Span::prefix(&[UNSPREAD], SLICE.0, SLICE.1)
    };
    let notes = store.range(Family::Notes, &span)?.entries;
    let keys = notes.into_iter().flat_map(|(_, value)| decode(value));
    Ok(keys.filter(|(key, stamp)| !covered(key, *stamp)).count() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Change;
    use crate::storage::memory::MemoryStore;

    #[test]
    fn what_was_minted_a_while_ago_and_is_not_known_to_be_everywhere_is_counted() {
        let store = MemoryStore::default();
        let minted = |ms: u64, keys: &[&'static str]| {
            let stamp = Stamp::at(ms);
            let keys = keys
                .iter()
                .map(|key| (Bytes::from_static(key.as_bytes()), stamp));
            let note = note(stamp, Incarnation([1; 16]));
            Change::Put(Family::Notes, note, encode(&keys.collect()))
        };
        store
            .write(vec![minted(1_000, &["a", "b"]), minted(2_000, &["c"])])
            .unwrap();
        let count = |before_ms, covered: &str| {
            let covered = |key: &[u8], _: Stamp| covered.as_bytes() == key;
            unspread(&store, before_ms, covered).unwrap()
        };
        assert_eq!([500, 1_500, 2_500].map(|ms| count(ms, "")), [0, 2, 3]);
        assert_eq!(count(2_500, "b"), 2);
    }
}
