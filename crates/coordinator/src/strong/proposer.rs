//! The client's state as a Paxos proposer: its own ballots, and those that replicas reserved for
//! it.
//!
//! Ballot numbers start from the clock, so that a new client's first ballot is usually higher than
//! earlier ones. Correctness does not depend on the clock: a preempted proposer picks a higher
//! ballot.

use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::Incarnation;
use annulet_protocol::register::Register;
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;
use std::collections::{HashMap, VecDeque};

/// The cache's size limit: about 40,000 keys that were written once or twice.
const BYTES_MAX: usize = 16 << 20;
/// The overhead per key, including its map and queue entries.
const KEY_BYTES: usize = 160;

/// A ballot that a quorum promised when it accepted a register. With it, the next change of that
/// register takes one round trip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reservation {
    /// The epoch of the preference lists at the time. A change of the lists voids the reservation.
    pub epoch: u64,
    /// The round that was accepted.
    pub ballot: Ballot,
    /// The reserved ballot.
    pub next: Ballot,
    /// The accepted register, on which the next proposal must build.
    pub register: Register,
    /// Its value, if that is known and is a counter.
    pub counter: Option<i64>,
}

impl Reservation {
    /// Whether it is well within the bucket's grace period. A write under an older ballot could
    /// fall below the purge floor, and a retry could then not tell whether it was applied.
    pub(super) fn is_recent(&self, now_ms: u64, grace_ms: u64) -> bool {
        now_ms.saturating_sub(Stamp(self.next.number).millis()) < grace_ms / 2
    }

    /// The approximate memory use.
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.register.log.bytes().len()
    }
}

/// The proposer's cached state for one key.
#[derive(Clone, Debug, Default)]
struct Known {
    reservation: Option<Reservation>,
    /// The highest ballot number used or reserved.
    last: u64,
    /// The contention level: log2 of the estimated number of competing clients.
    crowd: u32,
}

/// The highest contention level.
const CROWD_MAX: u32 = 6;

/// Replicas refuse a ballot more than a year ahead of their clocks, unless they have already
/// promised one as far ahead.
const AHEAD_MS_MAX: u64 = 366 * 24 * 3_600_000;

/// A key of a bucket.
pub type Slot = (u32, Bytes);

/// Issues one client's ballots and caches its reservations by key.
#[derive(Clone, Debug)]
pub struct Proposer {
    incarnation: Incarnation,
    /// The last number that came from the clock.
    last: u64,
    known: HashMap<Slot, Known>,
    /// The keys of `known`, the oldest first.
    order: VecDeque<Slot>,
    /// The approximate memory use of the cache.
    bytes: usize,
}

impl Proposer {
    /// A proposer with an empty cache.
    pub fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            last: 0,
            known: HashMap::new(),
            order: VecDeque::new(),
            bytes: 0,
        }
    }

    /// Empties the cache.
    pub fn forget_keys(&mut self) {
        *self = Self {
            last: self.last,
            ..Self::new(self.incarnation)
        };
    }

    /// A new ballot, higher than `above` and all that were issued for the key. An `above` that is
    /// far ahead affects only this key.
    pub fn next_ballot(&mut self, slot: &Slot, above: Ballot, now_ms: u64) -> Ballot {
        // Discard numbers from a clock that was years ahead and has been corrected. Replicas would
        // otherwise refuse all of this client's later ballots.
        let most = Stamp::at(now_ms.saturating_add(AHEAD_MS_MAX)).0;
        let sound = |last: u64| if last > most { 0 } else { last };
        self.last = Stamp::at(now_ms).0.max(sound(self.last).saturating_add(1));
        let least = self.last.max(above.number.saturating_add(1));
        let known = self.known(slot);
        let last = if above.number > most {
            known.last
        } else {
            sound(known.last)
        };
        // Two rounds that saw the same ballot must get different ones, or they would conflict.
        known.last = least.max(last.saturating_add(1));
        Ballot {
            number: known.last,
            proposer: self.incarnation,
        }
    }

    /// Remembers a ballot that a quorum has reserved.
    pub fn reserve(&mut self, slot: &Slot, reservation: Reservation) {
        let known = self.known(slot);
        known.last = known.last.max(reservation.next.number);
        self.replace(slot, Some(reservation));
        self.forget_oldest();
    }

    /// Removes a key's reservation, and returns it if it belongs to this epoch.
    pub fn take(&mut self, slot: &Slot, epoch: u64) -> Option<Reservation> {
        let reservation = self.replace(slot, None)?;
        (reservation.epoch == epoch).then_some(reservation)
    }

    /// Drops a key's reservation if the replicas have moved past it.
    pub fn observe(&mut self, slot: &Slot, accepted: Ballot, promised: Ballot) {
        let reserved = self.known.get(slot).and_then(|k| k.reservation.as_ref());
        if reserved.is_some_and(|r| accepted > r.ballot || promised > r.next) {
            self.replace(slot, None);
        }
    }

    /// Replaces a cached key's reservation, and returns the old one.
    fn replace(&mut self, slot: &Slot, with: Option<Reservation>) -> Option<Reservation> {
        let reservation = &mut self.known.get_mut(slot)?.reservation;
        self.bytes += with.as_ref().map_or(0, Reservation::bytes);
        let before = std::mem::replace(reservation, with);
        self.bytes -= before.as_ref().map_or(0, Reservation::bytes);
        before
    }

    /// Raises the key's contention level after a preemption, or lowers it after a success. Backoff
    /// starts from this level, which keeps the attempt rate near what the key can serve.
    pub fn record_round(&mut self, slot: &Slot, preempted: bool) {
        let crowd = &mut self.known(slot).crowd;
        *crowd = if preempted {
            (*crowd + 1).min(CROWD_MAX)
        } else {
            crowd.saturating_sub(1)
        };
    }

    /// Begins a turn on a key. A reservation stays only if the previous turn ended with it.
    pub(super) fn begin_turn(&mut self, slot: &Slot, previous: Ballot) {
        let reservation = self.replace(slot, None);
        self.replace(
            slot,
            reservation.filter(|reserved| reserved.next == previous),
        );
        self.known(slot).crowd = 0;
    }

    /// The key's contention level: log2 of the estimated number of competing clients.
    pub fn crowd(&self, slot: &Slot) -> u32 {
        self.known.get(slot).map_or(0, |known| known.crowd)
    }

    /// Evicts the oldest keys until the cache is below [`BYTES_MAX`].
    fn forget_oldest(&mut self) {
        while self.bytes >= BYTES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.replace(&oldest, None);
            self.known.remove(&oldest);
            self.bytes -= KEY_BYTES + oldest.1.len();
        }
    }

    fn known(&mut self, slot: &Slot) -> &mut Known {
        if !self.known.contains_key(slot) {
            self.forget_oldest();
            // Copy the key so that it does not pin a large buffer.
            let own = (slot.0, Bytes::copy_from_slice(&slot.1));
            self.order.push_back(own.clone());
            self.known.insert(own, Known::default());
            self.bytes += KEY_BYTES + slot.1.len();
        }
        self.known.entry(slot.clone()).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::ids::OpId;
    use annulet_protocol::register::{Entry, Fate};

    fn ballot(number: u64) -> Ballot {
        Ballot {
            number,
            proposer: Incarnation([7; 16]),
        }
    }

    fn reservation(epoch: u64, number: u64) -> Reservation {
        Reservation {
            epoch,
            ballot: ballot(number),
            next: ballot(number + 1),
            register: Register::unwritten(1, b"k"),
            counter: None,
        }
    }

    fn slot(key: &str) -> Slot {
        (1, Bytes::copy_from_slice(key.as_bytes()))
    }

    #[test]
    fn ballots_increase_and_a_high_ballot_affects_only_its_key() {
        let mut proposer = Proposer::new(Incarnation([7; 16]));
        let key = slot("k");
        let other = slot("other");
        let first = proposer.next_ballot(&key, Ballot::default(), 1_000);
        assert_eq!(first, ballot(Stamp::at(1_000).0));
        assert!(proposer.next_ballot(&key, Ballot::default(), 900) > first);
        let far = ballot(u64::MAX / 2);
        assert!(proposer.next_ballot(&key, far, 1_000) > far);
        assert!(proposer.next_ballot(&other, Ballot::default(), 1_000) < far);
    }

    #[test]
    fn cached_key_does_not_retain_its_source_buffer() {
        let mut proposer = Proposer::new(Incarnation([7; 16]));
        let whole = slot("one, two").1;
        proposer.reserve(&(1, whole.slice(..3)), reservation(1, 5));
        assert!(whole.is_unique());
        assert_eq!(proposer.take(&slot("one"), 1), Some(reservation(1, 5)));
    }

    #[test]
    fn rounds_that_saw_the_same_ballot_get_distinct_ballots() {
        let mut proposer = Proposer::new(Incarnation([7; 16]));
        let key = slot("k");
        let far = ballot(u64::MAX / 2);
        let first = proposer.next_ballot(&key, far, 1_000);
        assert!(proposer.next_ballot(&key, far, 1_000) > first);
        proposer.reserve(&key, reservation(1, u64::MAX / 2 + 9));
        assert!(proposer.next_ballot(&key, far, 1_000) > ballot(u64::MAX / 2 + 10));
    }

    #[test]
    fn ballots_follow_the_clock_again_after_it_was_far_ahead() {
        let mut proposer = Proposer::new(Incarnation([7; 16]));
        let key = slot("k");
        let other = slot("other");
        let far = proposer.next_ballot(&key, Ballot::default(), 2 * AHEAD_MS_MAX);
        for slot in [&other, &key] {
            let sound = proposer.next_ballot(slot, Ballot::default(), 1_000);
            assert_eq!(Stamp(sound.number).millis(), 1_000);
        }
        assert!(
            proposer.next_ballot(&key, far, 1_000) > far,
            "must exceed a ballot that replicas saw"
        );
    }

    #[test]
    fn reserved_ballot_is_used_once_in_its_epoch_unless_preempted() {
        let mut proposer = Proposer::new(Incarnation([7; 16]));
        let key = slot("k");
        proposer.reserve(&key, reservation(3, 5));
        assert_eq!(proposer.take(&slot("other"), 3), None);
        assert_eq!(proposer.take(&key, 3), Some(reservation(3, 5)));
        assert_eq!(proposer.take(&key, 3), None, "used");
        proposer.reserve(&key, reservation(3, 7));
        assert_eq!(proposer.take(&key, 4), None, "another epoch");
        for (accepted, promised, stays) in [(7, 8, true), (8, 8, false), (7, 9, false)] {
            proposer.reserve(&key, reservation(3, 7));
            proposer.observe(&key, ballot(accepted), ballot(promised));
            assert_eq!(proposer.take(&key, 3).is_some(), stays);
        }
    }

    #[test]
    fn contention_estimate_rises_on_preemption_and_falls_otherwise() {
        let mut proposer = Proposer::new(Incarnation([7; 16]));
        let key = slot("k");
        for _ in 0..20 {
            proposer.record_round(&key, true);
        }
        assert_eq!(proposer.crowd(&key), CROWD_MAX);
        proposer.record_round(&key, false);
        assert_eq!(proposer.crowd(&key), CROWD_MAX - 1);
        assert_eq!(proposer.crowd(&slot("other")), 0);
    }

    #[test]
    fn proposer_cache_is_bounded_in_bytes() {
        let mut proposer = Proposer::new(Incarnation([7; 16]));
        let least = KEY_BYTES + size_of::<Reservation>();
        let keys = 3 * BYTES_MAX / least;
        for number in 0..keys {
            proposer.reserve(&slot(&number.to_string()), reservation(1, 1));
            proposer.reserve(&slot("often"), reservation(1, 1));
        }
        assert!(proposer.bytes <= BYTES_MAX + least + 8);
        assert!(proposer.known.len() <= BYTES_MAX / least + 1);
        assert_eq!(proposer.order.len(), proposer.known.len());
        // Logs grow although no key is new.
        let mut grown = reservation(1, 1);
        for number in 0..32 {
            grown.register.log.push(Entry {
                op: OpId::default(),
                at: ballot(number),
                fate: Fate::Applied,
            });
        }
        for number in 0..keys {
            proposer.reserve(&slot(&number.to_string()), grown.clone());
        }
        assert!(proposer.bytes <= BYTES_MAX);
        let last = slot(&(keys - 1).to_string());
        assert!(proposer.take(&last, 1).is_some());
        assert_eq!(
            proposer.take(&slot("1"), 1),
            None,
            "an old key must be evicted"
        );
        for slot in std::mem::take(&mut proposer.order) {
            proposer.replace(&slot, None);
            proposer.bytes -= KEY_BYTES + slot.1.len();
        }
        assert_eq!(proposer.bytes, 0, "the byte count has drifted");
    }
}
