//! The mix of operations and the choice of keys. Both must match those of `annulet bench`, in
//! `cli/src/commands/bench/workload.rs`.

use crate::zipfian::{Zipfian, scatter};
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
