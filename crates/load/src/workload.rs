//! Workloads: the mix of operations, and the distribution of their keys.

use super::zipfian::{Zipfian, scatter};
use clap::ValueEnum;
use rand::RngExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Reads only, uniform keys
    Get,
    /// Writes only, uniform keys
    Put,
    /// 50% reads, 50% writes, uniform keys
    Mixed,
    /// 90% reads, 10% writes, uniform keys. For the project's own benchmarks
    #[value(hide = true)]
    ReadMostly,
    /// 50% reads, 50% writes, Zipfian keys
    YcsbA,
    /// 95% reads, 5% writes, Zipfian keys
    YcsbB,
    /// Reads only, Zipfian keys
    YcsbC,
    /// 95% reads, mostly of recent keys, 5% inserts
    YcsbD,
    /// Scans in key order (not supported)
    YcsbE,
    /// 50% reads, 50% read-modify-write, Zipfian keys
    YcsbF,
}

/// One operation of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Read,
    Update,
    Insert,
    ReadThenUpdate,
}

/// The distribution of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    Uniform,
    /// A few hot keys, scattered over the key space.
    Zipfian,
    /// Skewed towards the newest keys.
    Latest,
}

impl Workload {
    /// The name, as in the results.
    pub fn name(self) -> String {
        let value = self.to_possible_value();
        value
            .map(|value| value.get_name().to_owned())
            .unwrap_or_default()
    }

    /// Whether to report the consistency level of writes, and not that of reads.
    pub fn mostly_writes(self) -> bool {
        self == Self::Put
    }

    pub(crate) fn operation(self, random: &mut impl RngExt) -> Operation {
        let (read, update, insert) = match self {
            Self::Get | Self::YcsbC | Self::YcsbE => (100, 0, 0),
            Self::Put => (0, 100, 0),
            Self::Mixed | Self::YcsbA => (50, 50, 0),
            Self::ReadMostly => (90, 10, 0),
            Self::YcsbB => (95, 5, 0),
            Self::YcsbD => (95, 0, 5),
            Self::YcsbF => (50, 0, 0),
        };
        match random.random_range(0..100) {
            roll if roll < read => Operation::Read,
            roll if roll < read + update => Operation::Update,
            roll if roll < read + update + insert => Operation::Insert,
            _ => Operation::ReadThenUpdate,
        }
    }

    fn choice(self) -> Choice {
        match self {
            Self::Get | Self::Put | Self::Mixed | Self::ReadMostly => Choice::Uniform,
            Self::YcsbA | Self::YcsbB | Self::YcsbC | Self::YcsbE | Self::YcsbF => Choice::Zipfian,
            Self::YcsbD => Choice::Latest,
        }
    }
}

/// One process's key space: the preloaded keys, and those that it inserts. Processes insert
/// disjoint keys, so they need no coordination.
#[derive(Clone, Debug)]
pub struct Keys {
    loaded: u64,
    process: u64,
    processes: u64,
    choice: Choice,
    zipfian: Zipfian,
    inserted: Arc<AtomicU64>,
}

impl Keys {
    pub fn new(workload: Workload, loaded: u64, process: u64, processes: u64) -> Self {
        let choice = workload.choice();
        // Preparing the distribution takes half a minute for a billion keys.
        let is_skewed = !matches!(choice, Choice::Uniform);
        Self {
            loaded,
            process,
            processes,
            choice,
            zipfian: Zipfian::new(if is_skewed { loaded } else { 1 }),
            inserted: Arc::default(),
        }
    }

    /// The key with this number.
    pub fn name(number: u64) -> String {
        // `format!` would be a noticeable part of the CPU time of a batched get.
        let mut digits = [b'0'; 12];
        let mut rest = number;
        for digit in digits.iter_mut().rev() {
            *digit += (rest % 10) as u8;
            rest /= 10;
        }
        ["bench-", str::from_utf8(&digits).unwrap_or_default()].concat()
    }

    /// Draws an existing key.
    pub(crate) fn existing(&self, random: &mut impl RngExt) -> String {
        let place = match self.choice {
            Choice::Uniform => random.random_range(0..self.loaded),
            Choice::Zipfian => scatter(self.zipfian.draw(random)) % self.loaded,
            Choice::Latest => {
                let newest = self.loaded + self.inserted.load(Ordering::Relaxed) - 1;
                newest.saturating_sub(self.zipfian.draw(random))
            }
        };
        Self::name(self.number(place))
    }

    /// Reserves a new key. It counts as existing after [`Keys::was_inserted`].
    pub(crate) fn fresh(&self, taken: &AtomicU64) -> String {
        let place = self.loaded + taken.fetch_add(1, Ordering::Relaxed);
        Self::name(self.number(place))
    }

    pub(crate) fn was_inserted(&self) {
        self.inserted.fetch_add(1, Ordering::Relaxed);
    }

    fn number(&self, place: u64) -> u64 {
        match place.checked_sub(self.loaded) {
            None => place,
            Some(own) => self.loaded + own * self.processes + self.process,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zipfian::THETA;
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;
    use std::collections::BTreeSet;

    const DRAWS: u32 = 100_000;

    fn random() -> ChaCha8Rng {
        ChaCha8Rng::seed_from_u64(7)
    }

    fn share(workload: Workload, operation: Operation) -> f64 {
        let mut random = random();
        let drawn = (0..DRAWS).filter(|_| workload.operation(&mut random) == operation);
        drawn.count() as f64 / f64::from(DRAWS)
    }

    #[test]
    fn keys_are_named_with_twelve_digits() {
        assert_eq!(Keys::name(1_230_045), "bench-000001230045");
    }

    #[test]
    fn each_workload_has_its_mix() {
        let check = |workload, operation, expected: f64| {
            let share = share(workload, operation);
            assert!(
                (share - expected).abs() < 0.01,
                "{workload:?} {operation:?}: {share}"
            );
        };
        check(Workload::Get, Operation::Read, 1.0);
        check(Workload::Put, Operation::Update, 1.0);
        check(Workload::Mixed, Operation::Read, 0.5);
        check(Workload::YcsbA, Operation::Update, 0.5);
        check(Workload::YcsbB, Operation::Update, 0.05);
        check(Workload::YcsbC, Operation::Read, 1.0);
        check(Workload::YcsbD, Operation::Insert, 0.05);
        check(Workload::YcsbF, Operation::ReadThenUpdate, 0.5);
        check(Workload::YcsbF, Operation::Read, 0.5);
    }

    #[test]
    fn zipfian_draws_follow_the_law_and_stay_in_range() {
        let items = 1000;
        let zipfian = Zipfian::new(items);
        let mut random = random();
        let mut counts = vec![0u32; items as usize];
        for _ in 0..DRAWS {
            counts[zipfian.draw(&mut random) as usize] += 1;
        }
        for rank in [1u64, 2, 10] {
            let expected = f64::from(DRAWS) * (rank as f64).powf(-THETA) / zipfian.zeta;
            let drawn = f64::from(counts[rank as usize - 1]);
            // The generator is exact for the first two, and approximate from there.
            let near = if rank < 3 { 0.05 } else { 0.25 };
            assert!(
                (drawn / expected - 1.0).abs() < near,
                "{rank}: {drawn} of {expected}"
            );
        }
        for items in [1, 2, 3] {
            let zipfian = Zipfian::new(items);
            assert!((0..1000).all(|_| zipfian.draw(&mut random) < items));
        }
    }

    #[test]
    fn processes_insert_different_keys_and_read_only_their_own() {
        let taken = AtomicU64::new(0);
        let mut names = BTreeSet::new();
        for process in 0..3 {
            let keys = Keys::new(Workload::YcsbD, 10, process, 3);
            taken.store(0, Ordering::Relaxed);
            let fresh: BTreeSet<_> = (0..5).map(|_| keys.fresh(&taken)).collect();
            (0..5).for_each(|_| keys.was_inserted());
            let loaded: BTreeSet<_> = (0..10).map(Keys::name).collect();
            let mut random = random();
            for _ in 0..1000 {
                let key = keys.existing(&mut random);
                assert!(fresh.contains(&key) || loaded.contains(&key), "{key}");
            }
            names.extend(fresh);
        }
        assert_eq!(names.len(), 15);
    }
}
