//! The client's hybrid logical clock, on top of its estimate of cluster time.
//!
//! [`check`] confirms that estimate before an operation uses it.

pub mod check;
pub(crate) mod own_writes;

use annulet_protocol::hash::KeyId;
use annulet_protocol::limits::SKEW_MS_MAX;
use annulet_protocol::time::Now;
use annulet_protocol::time::client::ClientTime;
use annulet_protocol::timestamp::{HybridClock, Stamp};
use own_writes::OwnWrites;
use std::collections::BTreeMap;

/// The most keys whose future timestamps are remembered.
const AHEAD_KEYS_MAX: usize = 1_024;
/// How far ahead a timestamp may be and still move the clock: half of what nodes accept, so that a
/// node that is behind by the other half accepts the next one.
const AHEAD_MS_MAX: u64 = SKEW_MS_MAX / 2;

/// Assigns the timestamps of one client's writes.
#[derive(Clone, Debug, Default)]
pub struct ClientClock {
    /// The estimate of cluster time.
    pub time: ClientTime,
    hybrid: HybridClock,
    /// Keys with a timestamp in the future. Their writes must be stamped above it, and writes of
    /// other keys must not.
    ahead: BTreeMap<KeyId, Ahead>,
    pub(crate) own_writes: OwnWrites,
}

#[derive(Clone, Copy, Debug, Default)]
struct Ahead {
    stamp: Stamp,
    /// The latest operation that was stamped above it.
    sequence: u64,
}

impl ClientClock {
    /// Cluster time, in milliseconds since the Unix epoch.
    pub fn corrected_ms(&self, now: Now) -> u64 {
        self.time.now_ms(now)
    }

    /// The time by which expiry is judged: never below a plausible timestamp that was seen.
    pub fn reached_ms(&self, now: Now) -> u64 {
        let now_ms = self.corrected_ms(now);
        let mut hybrid = self.hybrid.clone();
        hybrid.rewind(now_ms, AHEAD_MS_MAX);
        hybrid.reached_ms(now_ms)
    }

    /// A timestamp for a write of this key, by the operation with this sequence number.
    pub fn next_stamp(&mut self, key: KeyId, sequence: u64, now: Now) -> Stamp {
        self.own_writes.add(key, sequence, now.mono_ms);
        self.next_renewal_stamp(key, sequence, now)
    }

    /// Forgets a stamped write that will never be sent. An earlier write of its key is the latest
    /// again, and must not yield to it.
    pub fn withdraw(&mut self, key: KeyId, sequence: u64) {
        self.own_writes.end(key, sequence, false);
    }

    /// A timestamp for a touch, or a new one for a write. Neither changes the order of the writes.
    pub fn next_renewal_stamp(&mut self, key: KeyId, sequence: u64, now: Now) -> Stamp {
        let now_ms = self.rewound_ms(now);
        let stamp = self.hybrid.tick_at(Stamp::within(now_ms, now.fraction_us));
        match self.ahead.get_mut(&key) {
            Some(ahead) if ahead.stamp >= stamp => {
                ahead.stamp = ahead.stamp.next();
                ahead.sequence = ahead.sequence.max(sequence);
                ahead.stamp
            }
            Some(_) => {
                self.ahead.remove(&key);
                stamp
            }
            None => stamp,
        }
    }

    /// Whether a later operation has already been stamped above the key's future timestamp.
    pub(crate) fn is_overtaken(&self, key: KeyId, sequence: u64) -> bool {
        let ahead = self.ahead.get(&key);
        ahead.is_some_and(|ahead| ahead.sequence > sequence)
    }

    /// Moves past a timestamp that another process has seen, unless it is far ahead.
    pub fn reach(&mut self, seen: Stamp, now: Now) {
        let now_ms = self.rewound_ms(now);
        self.hybrid.observe(seen, now_ms, AHEAD_MS_MAX);
    }

    /// Moves past a timestamp of this key. One that is far ahead affects only this key.
    pub fn observe(&mut self, key: KeyId, seen: Stamp, now: Now) {
        let now_ms = self.rewound_ms(now);
        if self.hybrid.observe(seen, now_ms, AHEAD_MS_MAX) {
            return;
        }
        if self.ahead.len() >= AHEAD_KEYS_MAX && !self.ahead.contains_key(&key) {
            // The next write of the evicted key learns its timestamp again.
            self.ahead.pop_first();
        }
        let ahead = self.ahead.entry(key).or_default();
        ahead.stamp = seen.max(ahead.stamp);
    }

    /// Cluster time. If that has fallen far, the timestamps fall too, or nodes would refuse them.
    fn rewound_ms(&mut self, now: Now) -> u64 {
        let now_ms = self.corrected_ms(now);
        self.hybrid.rewind(now_ms, AHEAD_MS_MAX);
        now_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::ids::NodeId;
    use annulet_protocol::time::Sample;

    const KEY: KeyId = KeyId(1);

    fn at(wall_ms: u64) -> Now {
        let mono_ms = wall_ms;
        Now::new(mono_ms, wall_ms)
    }

    #[test]
    fn far_future_timestamp_affects_only_its_own_key() {
        let mut clock = ClientClock::default();
        let far = Stamp::at(90_000);
        clock.observe(KEY, far, at(1_000));
        assert!(clock.next_stamp(KEY, 1, at(1_000)) > far);
        assert!(clock.next_stamp(KEY, 2, at(1_000)) > far.next());
        assert!(clock.is_overtaken(KEY, 1) && !clock.is_overtaken(KEY, 2));
        assert_eq!(clock.next_stamp(KeyId(2), 3, at(1_000)).millis(), 1_000);
        assert_eq!(clock.next_stamp(KEY, 4, at(95_000)), Stamp::at(95_000));
    }

    #[test]
    fn timestamps_follow_cluster_time_once_a_skewed_clock_is_corrected() {
        let mut clock = ClientClock::default();
        let now = at(9_000_000);
        assert_eq!(clock.next_stamp(KEY, 1, now).millis(), 9_000_000);
        let time_ms = 5_000;
        let took_ms = 0;
        for node in [1, 2].map(NodeId) {
            let sample = Sample { time_ms, took_ms };
            clock.time.handle_sample(node, sample, now);
        }
        assert_eq!(clock.reached_ms(now), 5_000, "values would expire early");
        assert_eq!(clock.next_stamp(KEY, 2, now).millis(), 5_000);
    }

    #[test]
    fn writes_of_two_clients_within_a_millisecond_are_stamped_in_order() {
        let mut clocks = [ClientClock::default(), ClientClock::default()];
        let mut last = Stamp::default();
        for fraction_us in 0..1_000 {
            let now = Now {
                fraction_us,
                ..at(1_000)
            };
            let stamp = clocks[usize::from(fraction_us % 3 == 0)].next_stamp(KEY, 1, now);
            assert!(stamp > last && stamp.millis() == 1_000, "{stamp:?}");
            last = stamp;
        }
    }

    #[test]
    fn near_future_timestamp_advances_the_clock() {
        let mut clock = ClientClock::default();
        clock.observe(KEY, Stamp::at(1_400), at(1_000));
        assert!(clock.next_stamp(KeyId(2), 1, at(1_000)) > Stamp::at(1_400));
        assert_eq!(clock.reached_ms(at(1_000)), 1_400);
    }

    #[test]
    fn timestamp_from_another_process_advances_the_clock_unless_far_ahead() {
        let mut clock = ClientClock::default();
        clock.reach(Stamp::at(90_000), at(1_000));
        assert_eq!(clock.reached_ms(at(1_000)), 1_000);
        clock.reach(Stamp::at(1_400), at(1_000));
        assert_eq!(clock.reached_ms(at(1_000)), 1_400);
        assert!(clock.next_stamp(KEY, 1, at(1_000)) > Stamp::at(1_400));
        assert!(clock.ahead.is_empty(), "no other key is evicted");
    }
}
