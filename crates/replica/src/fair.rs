//! Fair queueing on a node: buckets, bulk commands and maintenance take turns.
//!
//! A flow that is alone gets whole batches. While clients use another bucket, it gets small turns,
//! so that their writes wait for little more than a sync.
//!
//! # Layout
//! - this file: flows, and the size of their work
//! - [`Turns`]: how large each flow's turn is; [`FairQueue`]: whose turn it is
//! - [`Backlog`]: which flow is refused under overload
//! - [`Pieces`]: divides a background write into turns

mod backlog;
mod pieces;
mod queue;
#[cfg(test)]
mod tests;
mod turns;

pub use backlog::{Backlog, Overload};
pub use pieces::Pieces;
pub use queue::FairQueue;
pub use turns::{BYTES_PER_SECOND_MIN, PAGES_MAX, REBUILD_BYTES_PER_SECOND_MIN, Turns};

use crate::repair::maintenance::Maintenance;
use crate::rules::{Mutation, Task};
use crate::storage::bucket_of;
use std::ops::{AddAssign, SubAssign};

/// The nominal size of a task: about one key.
const TASK_BYTES: usize = 64;

/// Work that waits in one line, first in, first out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flow {
    /// New views, purge marks and checkpoints.
    Metadata,
    /// The calls of a bucket, and the removal of the garbage that they make.
    Bucket(u32),
    /// Imports, exports, backups, restores and `clear`.
    Bulk,
    /// Streaming, drains, hints, repair and routine scans.
    Maintenance,
    /// The maintenance that has [`Priority::Rebuild`].
    Rebuild,
}

/// The urgency of maintenance, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Its partition has lost a replica, or has one that is recovering from a crash.
    Rebuild,
    /// Any other streaming or repair.
    Normal,
}

/// An amount of work, or a limit on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The number of records.
    pub records: usize,
    /// The bytes of their keys and values.
    pub bytes: usize,
}

impl Flow {
    /// The flow of a write whose sender names none.
    pub fn of_write(mutation: &Mutation) -> Self {
        let bucket = match mutation {
            Mutation::Task(Task::Expire { key, .. } | Task::ExpireSiblings { key, .. }) => {
                bucket_of(key)
            }
            // These may be hints, which change no record.
            Mutation::Hint(hint) => Some(hint.bucket),
            Mutation::AssignDot(assign) => Some(assign.bucket),
            Mutation::Merge(merge) => Some(merge.bucket),
            other => other.record().map(|(bucket, _)| bucket),
        };
        bucket.map_or(Self::Maintenance, Self::Bucket)
    }

    /// The flow of a step of maintenance. A scan without a priority is paid for by its bucket.
    pub fn of_step(work: &Maintenance, priority: Option<Priority>) -> Self {
        match (priority, work) {
            (Some(priority), _) => priority.into(),
            (None, Maintenance::Scan { ranges, .. }) if !ranges.is_empty() => {
                Self::Bucket(ranges[0].bucket)
            }
            (None, _) => Self::Metadata,
        }
    }
}

impl From<Priority> for Flow {
    fn from(priority: Priority) -> Self {
        match priority {
            Priority::Rebuild => Self::Rebuild,
            Priority::Normal => Self::Maintenance,
        }
    }
}

impl Size {
    /// The largest write batch. More would add latency without making the sync cheaper.
    pub const BATCH: Self = Self::new(1_024, 8 << 20);

    /// So many records, of so many bytes in all.
    pub const fn new(records: usize, bytes: usize) -> Self {
        Self { records, bytes }
    }

    /// The size of writes.
    pub fn of<'a>(mutations: impl IntoIterator<Item = &'a Mutation>) -> Self {
        let mut size = Self::default();
        for mutation in mutations {
            size += Self::new(1, bytes_of(mutation));
        }
        size
    }

    /// Whether it has reached either limit.
    pub fn fills(self, limit: Self) -> bool {
        self.records >= limit.records || self.bytes >= limit.bytes
    }

    fn with(self, other: Self, combine: fn(usize, usize) -> usize) -> Self {
        let records = combine(self.records, other.records);
        Self::new(records, combine(self.bytes, other.bytes))
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Self) {
        self.records += other.records;
        self.bytes += other.bytes;
    }
}

impl SubAssign for Size {
    fn sub_assign(&mut self, other: Self) {
        self.records -= other.records;
        self.bytes -= other.bytes;
    }
}

fn bytes_of(mutation: &Mutation) -> usize {
    match mutation {
        Mutation::Write(write) => write.key.len() + write.record.value.len(),
        Mutation::Hint(hint) => hint.key.len() + hint.record.value.len(),
        Mutation::Touch(touch) => touch.key.len(),
        Mutation::AssignDot(assign) => {
            assign.key.len() + assign.context.len() + assign.write.value.len()
        }
        Mutation::Merge(merge) => merge.key.len() + merge.record.len(),
        Mutation::Compare(compare) => compare.key.len(),
        Mutation::Prepare(prepare) => prepare.key.len(),
        Mutation::Accept(one) => one.key.len() + one.log.bytes().len() + one.value.len(),
        Mutation::Learn(one) => one.key.len() + one.log.bytes().len() + one.value.len(),
        Mutation::Task(Task::Copied { entry, .. } | Task::Repaired { entry, .. }) => entry.bytes(),
        Mutation::Task(_) => TASK_BYTES,
    }
}
