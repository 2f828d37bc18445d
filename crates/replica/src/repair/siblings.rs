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
use crate::storage::{Family, Span, Store, StoreError, any_note, bucket_of};
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use round::Left;
use std::collections::BTreeMap;

/// The tag byte of the entries.
const UNREPLICATED: u8 = 3;
/// The time that a client has to replicate a record itself, in milliseconds.
pub const CLIENT_HAS_MS: u64 = 10_000;
/// The most entries, and the most bytes, in one read.
const SLICE: (usize, usize) = (1_024, 1 << 20);
/// The most reads of entries in one round. Clients confirm most keys, and those do not fill the
/// round.
const SLICES_MAX: usize = 4;
/// The pause between two retry passes, in milliseconds.
const PAUSE_MS: u64 = 5_000;
/// Entries up to this old count as new when this node starts or a replica returns, in milliseconds.
/// Their clients may have crashed.
const RECENT_MS: u64 = 60_000;

/// The key of the entry for one batch of one incarnation.
pub fn note(stamp: Stamp, incarnation: Incarnation) -> Bytes {
    let mut bytes = BytesMut::with_capacity(17);
    bytes.put_u8(UNREPLICATED);
    bytes.put_u64(stamp.0);
    bytes.put_slice(&incarnation.0[..8]);
    bytes.freeze()
}

/// Encodes an entry's value: storage keys, each with the timestamp of its latest dot.
pub fn encode(assigned: &BTreeMap<Bytes, Stamp>) -> Bytes {
    let mut bytes = BytesMut::new();
    for (key, stamp) in assigned {
        bytes.put_u64(stamp.0);
        // This fits: a storage key is only a few bytes longer than the key limit of 4 KiB.
        bytes.put_u16(key.len() as u16);
        bytes.put_slice(key);
    }
    bytes.freeze()
}

/// Decodes an entry's value. The store guarantees its integrity.
fn decode(mut value: Bytes) -> BTreeMap<Bytes, Stamp> {
    let mut keys = BTreeMap::new();
    while let (Ok(stamp), Ok(length)) = (value.try_get_u64(), value.try_get_u16())
        && usize::from(length) <= value.len()
    {
        keys.insert(value.split_to(usize::from(length)), Stamp(stamp));
    }
    keys
}

/// Whether any entry lists a key of one of these buckets.
pub(crate) fn has_any(
    store: &impl Store,
    is_meant: impl Fn(u32) -> bool,
) -> Result<bool, StoreError> {
    any_note(store, UNREPLICATED, |_, keys| {
        let keys = decode(keys.clone());
        keys.keys().filter_map(|key| bucket_of(key)).any(&is_meant)
    })
}

/// The lowest possible entry key of this millisecond.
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
    /// The time that a client has to replicate a record itself, in milliseconds.
    pub client_has_ms: u64,
    /// The position of the first pass, or `None` before it starts.
    first_pass: Option<Cursor>,
    retry: RetryPass,
    /// The replicas that did not answer their last request.
    silent: BTreeMap<NodeId, Silence>,
}

/// The entry at which a pass resumes, and the last of its keys that was visited.
type Cursor = (Bytes, Bytes);

/// The retry pass over the entries that the first pass left.
#[derive(Clone, Debug, Default)]
struct RetryPass {
    at: Cursor,
    /// The position of the first pass when the last retry pass finished.
    until: Bytes,
    due_ms: u64,
}

/// An unresponsive replica.
#[derive(Clone, Debug)]
struct Silence {
    /// The first new entry that it missed.
    from: Bytes,
    /// It is skipped until this time.
    until_ms: u64,
}

impl Default for SiblingRepair {
    fn default() -> Self {
        Self::new(CLIENT_HAS_MS)
    }
}

impl SiblingRepair {
    /// Starts before the first pass.
    pub fn new(client_has_ms: u64) -> Self {
        Self {
            client_has_ms,
            first_pass: None,
            retry: RetryPass::default(),
            silent: BTreeMap::new(),
        }
    }

    /// The next records to compare; the round is empty if none are due. The tasks remove keys whose
    /// record is gone or has no other replica. `confirmed` removes an entry's confirmed keys and
    /// returns whether there were any: see
    /// [`Confirmed::take_from`](confirmed::Confirmed::take_from).
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn round(
        &mut self,
        store: &impl Store,
        view: &View,
        own: NodeId,
        now_ms: u64,
        confirmed: impl FnMut(&mut BTreeMap<Bytes, Stamp>) -> bool,
    ) -> Result<(Round, Vec<Task>), StoreError> {
        // A more distant deadline was set by a fast clock that has since been corrected.
        let asleep = |until: u64, longest: u64| now_ms < until && until <= now_ms + longest;
        let silent_ms = 2 * self.client_has_ms;
        let silent = self.silent.iter();
        let silent = silent.filter(|(_, silence)| asleep(silence.until_ms, silent_ms));
        let skipped = silent.map(|(replica, _)| *replica).collect();
        let due_ms = now_ms.saturating_sub(self.client_has_ms);
        let first_pass = self.first_pass.get_or_insert_with(|| {
            let at = first_of(due_ms.saturating_sub(RECENT_MS));
            self.retry.until = at.clone();
            (at, Bytes::new())
        });
        let mut scan = Scan {
            store,
            view,
            own,
            confirmed,
            round: Round::new(first_pass.0.clone(), skipped),
            slices: 0,
        };
        let due = first_of(due_ms.saturating_add(1));
        let passed = scan.pass(Some(due), first_pass)?;
        scan.round.more = !passed;
        let pause_ms = PAUSE_MS.min(self.client_has_ms);
        if passed && !asleep(self.retry.due_ms, pause_ms) {
            let RetryPass { at, until, .. } = &mut self.retry;
            // Include entries with future timestamps, which the first pass will not reach soon.
            let ahead = first_of(now_ms.saturating_add(1));
            let over = scan.pass(Some(until.clone()), at)? && scan.pass_from(ahead, None, at)?;
            scan.round.more_old = !over;
            if over {
                self.retry = RetryPass {
                    at: Cursor::default(),
                    until: first_pass.0.clone(),
                    due_ms: now_ms + pause_ms,
                };
            }
        }
        let mut round = scan.round;
        let tasks = round.rewrite_tasks();
        Ok((round, tasks))
    }

    /// Skips the replicas that did not answer, for twice `client_has_ms`. When one answers again,
    /// the first pass rewinds to the entries that it missed. Call this before [`Round::end`].
    pub fn handle_answers(&mut self, round: &Round, now_ms: u64) {
        let until_ms = now_ms + 2 * self.client_has_ms;
        for replica in round.silent() {
            let silence = self.silent.entry(replica).or_insert_with(|| Silence {
                from: round.from.clone(),
                until_ms,
            });
            silence.until_ms = until_ms;
        }
        // Rewind only over recent entries. The retry pass covers older ones.
        let recent = first_of(now_ms.saturating_sub(RECENT_MS));
        for replica in &round.answered {
            let Some(silence) = self.silent.remove(replica) else {
                continue;
            };
            let from = silence.from.max(recent.clone());
            if let Some(first_pass) = &mut self.first_pass
                && from < first_pass.0
            {
                *first_pass = (from, Bytes::new());
            }
        }
    }
}

/// A scan of entries that fills one round.
struct Scan<'a, S, C> {
    store: &'a S,
    view: &'a View,
    own: NodeId,
    confirmed: C,
    round: Round,
    /// The number of reads so far.
    slices: usize,
}

impl<S: Store, C: FnMut(&mut BTreeMap<Bytes, Stamp>) -> bool> Scan<'_, S, C> {
    /// Scans the entries before `until` until the round is full. Returns whether it reached the
    /// end.
    fn pass(&mut self, until: Option<Bytes>, at: &mut Cursor) -> Result<bool, StoreError> {
        self.pass_from(Bytes::from_static(&[UNREPLICATED]), until, at)
    }

    /// Like `pass`, but skips the entries before `from`.
    fn pass_from(
        &mut self,
        from: Bytes,
        until: Option<Bytes>,
        at: &mut Cursor,
    ) -> Result<bool, StoreError> {
        loop {
            let mut span = Span::prefix(&[UNREPLICATED], SLICE.0, SLICE.1);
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
                if !self.add_entry(note, decode(value), at) {
                    return Ok(false);
                }
            }
            if !slice.cut {
                return Ok(true);
            }
        }
    }

    /// Adds an entry's remaining keys to the round, resuming at `at`. Returns whether all of them
    /// fit.
    fn add_entry(&mut self, note: Bytes, keys: BTreeMap<Bytes, Stamp>, at: &mut Cursor) -> bool {
        // Appending a zero byte gives the next possible key.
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
            self.round.add(self.store, self.view, self.own, &note, key);
        }
        *at = next;
        true
    }
}

/// The number of writes coordinated here before `before_ms` that other replicas may lack. Only the
/// oldest entries are counted. `covered` tells whether all replicas have a key's writes up to a
/// timestamp.
///
/// # Errors
/// If the store cannot be read.
pub fn unreplicated(
    store: &impl Store,
    before_ms: u64,
    covered: impl Fn(&[u8], Stamp) -> bool,
) -> Result<u64, StoreError> {
    let span = Span {
        until: Some(first_of(before_ms)),
        ..Span::prefix(&[UNREPLICATED], SLICE.0, SLICE.1)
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
    fn backlog_counts_old_writes_not_known_to_be_replicated() {
        let store = MemoryStore::default();
        let assigned = |ms: u64, keys: &[&'static str]| {
            let stamp = Stamp::at(ms);
            let keys = keys
                .iter()
                .map(|key| (Bytes::from_static(key.as_bytes()), stamp));
            let note = note(stamp, Incarnation([1; 16]));
            Change::Put(Family::Notes, note, encode(&keys.collect()))
        };
        store
            .write(vec![assigned(1_000, &["a", "b"]), assigned(2_000, &["c"])])
            .unwrap();
        let count = |before_ms, covered: &str| {
            let covered = |key: &[u8], _: Stamp| covered.as_bytes() == key;
            unreplicated(&store, before_ms, covered).unwrap()
        };
        assert_eq!([500, 1_500, 2_500].map(|ms| count(ms, "")), [0, 2, 3]);
        assert_eq!(count(2_500, "b"), 2);
    }
}
