//! A simulated node's request queue, which is the product's [`FairQueue`].

use super::scenario::{Micros, Scenario};
use super::server::Return;
use super::world::{Event, World};
use annulet_protocol::message::{Operation, Request, Source};
use annulet_replica::fair::{FairQueue, Flow, Size};
use rand::RngExt;

/// A request that waits.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) from: Return,
    pub(super) request: Request,
    pub(super) arrived_us: Micros,
}

impl Scenario {
    /// Every flow's turn. A run has too few keys to fill a real one.
    pub(super) fn turn(&self) -> Size {
        if self.has_small_turns {
            Size::new(2, Size::BATCH.bytes)
        } else {
            Size::BATCH
        }
    }

    /// Without small turns, all requests form one flow.
    pub(super) fn enqueue(&self, queue: &mut FairQueue<Queued>, queued: Queued) {
        if !self.has_small_turns {
            return queue.push(Flow::Maintenance, Size::default(), queued);
        }
        let operations = &queued.request.operations;
        let flow = match (queued.from, operations.first().and_then(Operation::bucket)) {
            (Return::Client(..), Some(bucket)) => Flow::Bucket(bucket),
            _ => Flow::Maintenance,
        };
        queue.push(flow, Size::new(operations.len(), 0), queued);
    }

    /// Takes a round of at most `most` requests.
    pub(super) fn next_batch(&self, queue: &mut FairQueue<Queued>, most: usize) -> Vec<Queued> {
        let mut batch = Vec::new();
        let take = |queued| {
            batch.push(queued);
            batch.len() < most
        };
        queue.round(|_| self.turn(), take);
        batch
    }
}

impl World {
    pub(super) fn enqueue(&mut self, server: usize, queued: Queued) {
        self.scenario
            .enqueue(&mut self.servers[server].queue, queued);
        let service_us = self.rng.random_range(10..=self.scenario.service_us_max);
        let at_us = (self.now_us + service_us).max(self.servers[server].stalled_until_us);
        let life = self.servers[server].life;
        self.schedule_at(at_us, Event::ServerRuns { server, life });
    }
}

impl World {
    /// Counts the kinds of operations for coverage.
    pub(crate) fn record_operations(&mut self, batch: &[Queued]) {
        for operation in batch.iter().flat_map(|queued| &queued.request.operations) {
            let name = match operation {
                Operation::Read(read) if read.head_only => "read_head",
                Operation::Read(read) if read.hinted => "read_hinted",
                Operation::Read(read) if read.value_bytes_max.is_some() => "read_digest",
                Operation::Read(_) => "read",
                Operation::Write(write) if write.gone => "write_header",
                Operation::Write(write) => match write.source {
                    Source::FirstHand => "write_client",
                    Source::Repair => "write_repair",
                    Source::Handoff => "write_handoff",
                },
                Operation::Hint(_) => "hint",
                Operation::AssignDot(assign) if assign.replicas.is_empty() => "assign_dot",
                Operation::AssignDot(_) => "assign_dot_hint",
                Operation::Merge(merge) if !merge.replicas.is_empty() => "merge_hint",
                Operation::Merge(_) => "merge",
                Operation::Compare(_) => "compare",
                Operation::Touch(_) => "touch",
                Operation::Scan(_) => "scan",
                Operation::StreamRange(asked) if asked.digest.is_some() => "copy_compared",
                Operation::StreamRange(_) => "copy",
                Operation::ReadRegister(_) => "read_register",
                Operation::Prepare(_) => "prepare",
                Operation::Accept(_) => "accept",
                Operation::Learn(_) => "learn",
                Operation::Repair(_) => "repair",
                Operation::Pull(_) | Operation::Settle(_) => "delegated",
                Operation::Queue(_) => "queue",
                Operation::ReadMany(_)
                | Operation::WriteMany(_)
                | Operation::Replicated(_)
                | Operation::Unknown => "unknown",
            };
            self.coverage.hit("operation", name);
        }
    }
}
