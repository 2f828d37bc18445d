//! Measures how fast a node receives its new partitions, so that operators can estimate the time
//! remaining.

use super::stream::{current_replicas, is_next_replica};
use annulet_protocol::ids::NodeId;
use annulet_protocol::status::CopyState;
use annulet_protocol::view::View;
use std::collections::{BTreeSet, VecDeque};

/// The period over which the rate is averaged.
const WINDOW_MS: u64 = 60_000;
/// The minimum time between samples, and the shortest period that yields a rate.
const SAMPLE_MS: u64 = 1_000;
/// Samples are discarded after this long without progress.
const IDLE_MS: u64 = 20_000;
/// One whole partition, in parts per million.
const WHOLE_PPM: u64 = 1_000_000;

/// Progress samples from the last minute.
#[derive(Clone, Debug, Default)]
pub struct RateMeter {
    samples: VecDeque<Sample>,
    /// The time of the last progress.
    moved_ms: u64,
    /// The partitions that are moving to this node, as of the last view.
    coming: BTreeSet<u32>,
    partitions: u32,
    /// Partitions received since startup, in millionths of a partition.
    here_ppm: u64,
}

/// Cumulative progress at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sample {
    at_ms: u64,
    copied_ppm: u64,
    bytes: u64,
}

/// Streaming progress per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rate {
    /// Millionths of a partition.
    pub copied_ppm: u64,
    /// Bytes.
    pub bytes: u64,
}

impl RateMeter {
    /// Handles a new view, counting the incoming partitions that have arrived.
    pub fn follow(&mut self, view: &View, own: NodeId) {
        let joint = view.table.joint.iter();
        let comes = joint.filter(|joint| {
            is_next_replica(view, own, joint)
                && !current_replicas(view, joint.partition).contains(&own)
        });
        let coming = comes.map(|joint| joint.partition).collect();
        let before = std::mem::replace(&mut self.coming, coming);
        if std::mem::replace(&mut self.partitions, view.table.partitions) != self.partitions {
            // Samples from before a partition split are in a different unit.
            self.samples.clear();
            return;
        }
        let is_here = |partition: &&u32| current_replicas(view, **partition).contains(&own);
        self.here_ppm += before.iter().filter(is_here).count() as u64 * WHOLE_PPM;
    }

    /// Takes a sample if one is due. `states` gives the progress per partition, `bytes` is the
    /// total streamed since startup, and `now_ms` is monotonic.
    pub fn sample(&mut self, now_ms: u64, states: impl FnOnce() -> Vec<CopyState>, bytes: u64) {
        let last = self.samples.back().copied();
        if last.is_some_and(|last| now_ms < last.at_ms + SAMPLE_MS) {
            return;
        }
        let states = states();
        let coming = states.iter().filter(|s| self.coming.contains(&s.partition));
        let coming: u64 = coming.map(|state| u64::from(state.copied_ppm)).sum();
        let sample = Sample {
            at_ms: now_ms,
            copied_ppm: self.here_ppm + coming,
            bytes,
        };
        match last {
            // A move was cancelled.
            Some(last) if sample.copied_ppm < last.copied_ppm => self.samples.clear(),
            Some(last) if (sample.copied_ppm, bytes) == (last.copied_ppm, last.bytes) => {
                if now_ms > self.moved_ms + IDLE_MS {
                    self.samples.clear();
                }
            }
            Some(_) | None => self.moved_ms = now_ms,
        }
        self.samples.push_back(sample);
        let is_old = |sample: &Sample| sample.at_ms + WINDOW_MS < now_ms;
        while self.samples.front().is_some_and(is_old) {
            self.samples.pop_front();
        }
    }

    /// The recent rate, or zero if nothing is streaming.
    pub fn rate(&self) -> Rate {
        // Idle time before the first progress does not count.
        let began = self.samples.iter().zip(self.samples.iter().skip(1));
        let mut began = began
            .filter(|(one, next)| (one.copied_ppm, one.bytes) != (next.copied_ppm, next.bytes));
        let (Some((first, _)), Some(last)) = (began.next(), self.samples.back()) else {
            return Rate::default();
        };
        let ms = last.at_ms - first.at_ms;
        if ms < SAMPLE_MS {
            return Rate::default();
        }
        let per_second = |before: u64, after: u64| after.saturating_sub(before) * 1_000 / ms;
        Rate {
            copied_ppm: per_second(first.copied_ppm, last.copied_ppm),
            bytes: per_second(first.bytes, last.bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{opened, three_of_four};

    const OWN: NodeId = NodeId(4);

    fn state(copied_ppm: u32) -> Vec<CopyState> {
        vec![CopyState {
            partition: 0,
            since: 4,
            copied_ppm,
            over: copied_ppm == 1_000_000,
        }]
    }

    #[test]
    fn rate_counts_partial_and_completed_incoming_moves() {
        let view = three_of_four(Vec::new());
        let mut pace = RateMeter::default();
        pace.follow(&view, OWN);
        for time in 0..10 {
            pace.sample(500 + time * 1_000, Vec::new, 0);
        }
        assert_eq!(pace.rate(), Rate::default());
        let moves = opened(&view, &[0, 1, 3]);
        pace.follow(&moves, OWN);
        pace.sample(9_900, || panic!("sampled before the interval elapsed"), 0);
        pace.sample(10_500, || state(100_000), 2_000);
        let first = Rate {
            copied_ppm: 100_000,
            bytes: 2_000,
        };
        assert_eq!(pace.rate(), first);
        pace.sample(12_500, || state(1_000_000), 9_000);
        let mut there = moves.clone();
        there.epoch += 1;
        there.table.settle(0, true, there.epoch);
        pace.follow(&there, OWN);
        pace.sample(13_500, Vec::new, 10_000);
        let second = Rate {
            copied_ppm: 250_000,
            bytes: 2_500,
        };
        assert_eq!(pace.rate(), second);
        // No incoming moves remain.
        for second in 14..50 {
            pace.sample(second * 1_000 + 500, Vec::new, 10_000);
        }
        assert_eq!(pace.rate(), Rate::default());
    }

    #[test]
    fn rate_ignores_moves_on_a_node_that_is_already_a_replica() {
        let view = opened(&three_of_four(Vec::new()), &[0, 1, 3]);
        let mut pace = RateMeter::default();
        pace.follow(&view, NodeId(1));
        pace.sample(1_000, || state(0), 0);
        pace.sample(2_000, || state(900_000), 0);
        assert_eq!(pace.rate(), Rate::default());
    }

    #[test]
    fn rate_forgets_aborted_moves_and_samples_older_than_a_minute() {
        let view = opened(&three_of_four(Vec::new()), &[0, 1, 3]);
        let mut pace = RateMeter::default();
        pace.follow(&view, OWN);
        pace.sample(1_000, || state(0), 0);
        pace.sample(2_000, || state(500_000), 0);
        pace.sample(3_000, || state(10_000), 0);
        assert_eq!(pace.rate(), Rate::default());
        for second in 4..200 {
            pace.sample(second * 1_000, || state(second as u32 * 5_000), 0);
            assert!(pace.samples.len() <= 62, "{}", pace.samples.len());
        }
        assert_eq!(pace.rate().copied_ppm, 5_000);
    }
}
