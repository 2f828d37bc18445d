//! Scans the ranges whose floor has passed a record, at the pace of their
//! backlog.
//!
//! One step at a time is paid for by its bucket's writes. Another yields to clients, so a large
//! routine scan neither delays a busy bucket nor is starved by it. Buckets take turns in each.

use super::anti_entropy::report_scan;
use super::{Action, Kind, Node, Notice, Outcome, Pace, Plan, Worker};
use crate::fair::Priority;
use crate::repair::anti_entropy::{Due, Local};
use crate::repair::backlog::Backlog;
use crate::repair::maintenance::{Maintenance, PAID_STEP};
use crate::storage::{Store, StoreError};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::repair::RangeId;
use std::collections::{BTreeMap, VecDeque};

/// The most ranges in one step.
const RANGES_MAX: usize = 128;

/// Purges the ranges that anti-entropy lists.
#[derive(Debug, Default)]
pub struct Purger {
    partitions: u32,
    /// By bucket.
    queues: BTreeMap<u32, Queue>,
    /// The routine lane, and the urgent one.
    lanes: [Lane; 2],
}

#[derive(Debug, Default)]
struct Queue {
    ranges: VecDeque<RangeId>,
    backlog: Backlog,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lane {
    /// The bucket of the last step, and whether that is in flight.
    bucket: u32,
    is_busy: bool,
}

/// A step of [`Purger`].
#[derive(Debug)]
pub struct Job {
    is_urgent: bool,
    ranges: VecDeque<RangeId>,
}

impl Worker for Purger {
    type Job = Job;
    const OVERLAPS: bool = true;

    fn kind(&self) -> Kind {
        Kind::Purge
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Job>,
    ) -> Result<Pace, StoreError> {
        let due = node.shared.due.lock().take();
        if let Some(due) = due {
            plan.set_backlog(due.records);
            self.follow(due);
        }
        let follows_writes = node.budget().follows_writes;
        for (bucket, queue) in &mut self.queues {
            if follows_writes || node.view().evicts(*bucket) {
                queue.backlog.update(node.local.fingerprints.added(*bucket));
            }
        }
        for is_urgent in [true, false] {
            self.start(&node.local, is_urgent, plan);
        }
        let [routine, _] = self.lanes;
        let queues = self.queues.iter();
        let growing = queues
            .filter(|(bucket, queue)| queue.backlog.is_growing() && !routine.works_on(**bucket));
        let growing = growing.map(|(bucket, _)| *bucket).collect();
        if node.shared.brake.lock().set_growing(growing) {
            plan.notify(Notice::BrakeEased);
        }
        Ok(Pace::UNTIL_WOKEN)
    }

    fn handle(
        &mut self,
        node: &Node<'_, impl Store>,
        mut job: Job,
        outcome: Outcome,
        plan: &mut Plan<Job>,
    ) {
        let lane = &mut self.lanes[usize::from(job.is_urgent)];
        lane.is_busy = false;
        let progress = outcome.progress();
        plan.count(progress.purged);
        report_scan(node, &progress, plan);
        if let Some(Maintenance::Scan { ranges, .. }) = progress.rest {
            job.ranges.truncate(job.ranges.len() - ranges.len());
        }
        if let Some(queue) = self.queues.get_mut(&lane.bucket) {
            queue.backlog.handle_step(progress.scanned, progress.purged);
            if !job.ranges.is_empty() {
                queue.ranges.retain(|range| !job.ranges.contains(range));
            }
        }
    }
}

impl Purger {
    fn follow(&mut self, due: Due) {
        self.partitions = due.partitions;
        let queues = self.queues.values_mut();
        queues.for_each(|queue| queue.ranges.clear());
        for range in due.ranges {
            let queue = self.queues.entry(range.bucket).or_default();
            queue.ranges.push_back(range);
        }
        self.queues.retain(|_, queue| !queue.ranges.is_empty());
    }

    /// Starts a step of the next bucket, if the lane is free.
    fn start<S>(&mut self, local: &Local<'_, S>, is_urgent: bool, plan: &mut Plan<Job>) {
        let other = self.lanes[usize::from(!is_urgent)];
        let lane = &mut self.lanes[usize::from(is_urgent)];
        while !lane.is_busy {
            let later = self.queues.range(lane.bucket.saturating_add(1)..);
            let mut turns = later.chain(self.queues.range(..=lane.bucket));
            let Some((&bucket, _)) = turns.find(|(bucket, queue)| {
                queue.backlog.is_urgent() == is_urgent && !other.works_on(**bucket)
            }) else {
                return;
            };
            lane.bucket = bucket;
            let partitions = self.partitions;
            let queue = self.queues.entry(bucket).or_default();
            let ranges = queue.next_ranges(local, partitions);
            if ranges.is_empty() {
                self.queues.remove(&bucket);
                continue;
            }
            lane.is_busy = true;
            let job = Job {
                is_urgent,
                ranges: ranges.clone(),
            };
            let priority = (!is_urgent).then_some(Priority::Normal);
            let scan = Maintenance::Scan { partitions, ranges };
            plan.start(job, Action::Maintain(scan, priority));
        }
    }
}

impl Queue {
    /// Enough of the first ranges for a step. It drops those that were scanned since the listing.
    fn next_ranges<S>(&mut self, local: &Local<'_, S>, partitions: u32) -> VecDeque<RangeId> {
        let mut count = 0;
        let mut entries = 0;
        while let Some(&range) = self.ranges.get(count)
            && count < RANGES_MAX
            && entries < PAID_STEP.records as u64
        {
            let (from, _) = KeyHash::token_range(range.partition, partitions);
            let floor = local.context.marks.at(range.bucket, from).floor;
            let totals = local.fingerprints.totals(partitions, range);
            if let Some(totals) = totals.filter(|totals| totals.due <= floor) {
                count += 1;
                entries += totals.entries;
            } else {
                self.ranges.remove(count);
            }
        }
        self.ranges.range(..count).copied().collect()
    }
}

impl Lane {
    fn works_on(self, bucket: u32) -> bool {
        self.is_busy && self.bucket == bucket
    }
}
