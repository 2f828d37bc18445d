//! The order of a client's unfinished puts and deletes of each key.
//!
//! A write that takes a new timestamp must not pass a later write of its own client. Writes are
//! named by their sequence numbers.

use annulet_protocol::hash::KeyId;
use annulet_protocol::limits::BUDGET_MS_MAX;
use foldhash::HashMap;
use smallvec::SmallVec;
use std::collections::hash_map::Entry;

/// The keys of writes that were dropped before their start are swept only above this many keys.
const SWEEP_KEYS_MIN: usize = 4_096;
/// The longest time from a write's timestamp to its start: in the pacer, and then for admission.
const UNSENT_MS_MAX: u64 = 2 * BUDGET_MS_MAX as u64;

/// The keys that have unfinished writes.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnWrites {
    keys: HashMap<KeyId, Writes>,
    /// The number of keys after the last sweep.
    kept: usize,
}

#[derive(Clone, Debug, Default)]
struct Writes {
    /// In ascending order. A success also removes all earlier ones.
    unfinished: SmallVec<u64, 2>,
    /// The latest write that has been sent.
    sent: u64,
    /// The writes up to this one were stamped before an earlier write took a new timestamp.
    passed: u64,
    /// The latest deadline or time of stamping, by the monotonic clock.
    until_ms: u64,
}

/// What has followed a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Successor {
    None,
    /// Only writes that have yet to be sent.
    Unsent,
    InFlight,
    Succeeded,
}

impl OwnWrites {
    /// A write has got its timestamp.
    pub(super) fn add(&mut self, key: KeyId, sequence: u64, now_ms: u64) {
        if self.keys.len() >= SWEEP_KEYS_MIN.max(2 * self.kept) {
            self.keys.retain(|_, writes| now_ms <= writes.end_ms());
            self.kept = self.keys.len();
        }
        let writes = self.keys.entry(key).or_default();
        writes.until_ms = writes.until_ms.max(now_ms);
        if let Err(at) = writes.unfinished.binary_search(&sequence) {
            writes.unfinished.insert(at, sequence);
        }
    }

    /// A write is about to be sent. Returns whether it needs a new timestamp to stay in order.
    pub(crate) fn send(&mut self, key: KeyId, sequence: u64, deadline_ms: u64) -> bool {
        let Some(writes) = self.keys.get_mut(&key) else {
            return false;
        };
        writes.until_ms = writes.until_ms.max(deadline_ms);
        let is_passed = writes.sent < sequence && sequence <= writes.passed;
        writes.sent = writes.sent.max(sequence);
        is_passed
    }

    /// A write has taken a new timestamp, which is above those of the unsent ones.
    pub(crate) fn pass(&mut self, key: KeyId) {
        if let Some(writes) = self.keys.get_mut(&key) {
            writes.passed = writes.unfinished.last().copied().unwrap_or(0);
        }
    }

    /// A write has its result, was cancelled, or will never be sent.
    pub(crate) fn end(&mut self, key: KeyId, sequence: u64, has_succeeded: bool) {
        let Entry::Occupied(mut entry) = self.keys.entry(key) else {
            return;
        };
        let unfinished = &mut entry.get_mut().unfinished;
        if let Ok(at) = unfinished.binary_search(&sequence) {
            unfinished.drain(if has_succeeded { 0 } else { at }..=at);
        }
        if unfinished.is_empty() {
            entry.remove();
        }
    }

    /// What has followed this unfinished write.
    pub(crate) fn successor(&self, key: KeyId, sequence: u64) -> Successor {
        let Some(writes) = self.keys.get(&key) else {
            return Successor::Succeeded;
        };
        let Ok(at) = writes.unfinished.binary_search(&sequence) else {
            return Successor::Succeeded;
        };
        match writes.unfinished.get(at + 1) {
            None => Successor::None,
            Some(next) if *next > writes.sent => Successor::Unsent,
            Some(_) => Successor::InFlight,
        }
    }
}

impl Writes {
    /// After this time, all of them have ended or were dropped.
    fn end_ms(&self) -> u64 {
        let has_unsent = self.unfinished.last().is_some_and(|last| *last > self.sent);
        self.until_ms + u64::from(has_unsent) * UNSENT_MS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unfinished_writes_take_memory() {
        let mut own = OwnWrites::default();
        own.add(KeyId(0), 0, 0);
        own.send(KeyId(0), 0, u64::from(BUDGET_MS_MAX));
        for number in 1..100_000 {
            own.add(KeyId(number), number, number);
            own.send(KeyId(number), number, number + 100);
            // The others are dropped.
            if number % 2 == 0 {
                own.end(KeyId(number), number, number % 4 == 0);
            }
        }
        assert!(own.keys.len() <= SWEEP_KEYS_MIN);
        assert_eq!(own.successor(KeyId(0), 0), Successor::None);
    }
}
