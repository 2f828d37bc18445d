//! The mix of operations and the choice of keys. Both must match those of `annulet bench`, in
//! `cli/src/commands/bench/workload.rs`.

use bytes::Bytes;
use clap::ValueEnum;
use rand::Rng;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// Reads only, uniform keys
    Get,
    /// Writes only, uniform keys
    Put,
    /// 50% reads, 50% writes, Zipfian keys
    YcsbA,
    /// 95% reads, 5% writes, Zipfian keys
    YcsbB,
    /// 50% reads, 50% read-modify-write, Zipfian keys
    YcsbF,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Read,
    Update,
    /// Two calls without a transaction, which count as one operation.
    ReadThenUpdate,
}

impl Workload {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::YcsbA => "ycsb-a",
            Self::YcsbB => "ycsb-b",
            Self::YcsbF => "ycsb-f",
        }
    }

    pub(crate) fn operation(self, random: &mut impl Rng) -> Operation {
        let (read_percent, otherwise) = match self {
            Self::Get => (100, Operation::Update),
            Self::Put => (0, Operation::Update),
            Self::YcsbA => (50, Operation::Update),
            Self::YcsbB => (95, Operation::Update),
            Self::YcsbF => (50, Operation::ReadThenUpdate),
        };
        if random.random_range(0..100) < read_percent {
            Operation::Read
        } else {
            otherwise
        }
    }
}

/// The stored keys, and how a workload chooses among them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys {
    pub(crate) count: u64,
    /// Without it, the choice is uniform.
    zipfian: Option<Zipfian>,
}

impl Keys {
    pub(crate) fn new(workload: Workload, count: u64) -> Self {
        let zipfian = match workload {
            Workload::Get | Workload::Put => None,
            Workload::YcsbA | Workload::YcsbB | Workload::YcsbF => Some(Zipfian::new(count)),
        };
        Self { count, zipfian }
    }

    pub(crate) fn name(number: u64) -> Bytes {
        Bytes::from(format!("bench-{number:012}"))
    }

    pub(crate) fn choose(&self, random: &mut impl Rng) -> Bytes {
        Self::name(match &self.zipfian {
            None => random.random_range(0..self.count),
            Some(zipfian) => scatter(zipfian.draw(random)) % self.count,
        })
    }
}

/// Draws numbers below `items`, 0 most often, as in YCSB. See Gray et al., "Quickly Generating
/// Billion-Record Synthetic Databases", 1994.
#[derive(Clone, Copy, Debug)]
struct Zipfian {
    items: f64,
    zeta: f64,
    eta: f64,
}

impl Zipfian {
    fn new(items: u64) -> Self {
        let zeta = |n: u64| (1..=n).map(|i| (i as f64).powf(-THETA)).sum::<f64>();
        let (all, two) = (zeta(items), zeta(items.min(2)));
        let items = items as f64;
        let eta = (1.0 - (2.0 / items).powf(1.0 - THETA)) / (1.0 - two / all);
        Self {
            items,
            zeta: all,
            eta,
        }
    }

    fn draw(&self, random: &mut impl Rng) -> u64 {
        let even: f64 = random.random();
        let scaled = even * self.zeta;
        if scaled < 1.0 || self.items < 2.0 {
            return 0;
        }
        if scaled < 1.0 + 0.5f64.powf(THETA) {
            return 1;
        }
        let exponent = 1.0 / (1.0 - THETA);
        let drawn = self.items * (self.eta * even - self.eta + 1.0).powf(exponent);
        (drawn as u64).min(self.items as u64 - 1)
    }
}

/// Spreads the popular keys over the whole range, with the mixing steps of SplitMix64.
fn scatter(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// YCSB's constant.
const THETA: f64 = 0.99;
