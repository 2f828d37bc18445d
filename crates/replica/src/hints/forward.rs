//! Forwarding hints, with which nodes carry writes between regions.
//!
//! A client at a local level writes only to its own region, and one replica there stores a hint for
//! each other region with the write. That replica sends the key's record to one replica of the
//! region, which stores a hint for each of its region's other replicas in turn.
//!
//! The sender is a replica, so a hint only names the record. That keeps it small, and makes it safe
//! to drop: anti-entropy still delivers the record, and purging waits until it has. The oldest
//! hints of the longest queue are dropped once all queues together exceed their limit.
//!
//! # Layout
//! - this file: when each destination is served, and what follows from the replies
//! - [`queue`]: the storage format
//! - `batch`: reads the records, and groups them into requests

mod batch;
pub mod queue;
#[cfg(test)]
mod tests;

pub use batch::{ForwardBatch, Turn};

use crate::rules::Task;
use annulet_protocol::clock::Stamp;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, RefusalKind};
use queue::{Destination, Queued};
use std::collections::BTreeMap;

/// The most hints in a batch, and in one for a destination whose last batch has failed.
const BATCH_HINTS: usize = 8_192;
const PROBE_HINTS: usize = 8;
/// The shortest pause between two batches, which lets them grow under load.
const PAUSE_MS: u64 = 10;
/// The longest pause after failures.
const PAUSE_MS_MAX: u64 = 2_000;
/// How long a region's other replicas are preferred to one that has failed and stays silent.
const AVOIDED_MS: u64 = 60_000;

/// The state of a node's forwarding queues. Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub struct Forwarder {
    routes: BTreeMap<Destination, Route>,
    failed_ms: BTreeMap<NodeId, u64>,
}

#[derive(Debug, Default)]
struct Route {
    /// The oldest timestamp that may be waiting, and that of the batch in flight.
    waiting: Option<Stamp>,
    in_flight: Option<Stamp>,
    /// It is negative while a hint that is already delivered has yet to be reported as stored.
    bytes: i64,
    /// Consecutive batches of which nothing was accepted.
    failures: u32,
    due_ms: u64,
}

/// What became of a batch.
#[derive(Debug)]
pub struct Outcome {
    batch: ForwardBatch,
    /// For each request, whether each operation needs no further attempt.
    settled: Vec<Vec<bool>>,
    /// The number of records that were accepted.
    pub delivered: u64,
}

impl Outcome {
    /// Takes the replies to a batch's requests, in order. A request that failed has no answers.
    pub fn of(batch: ForwardBatch, replies: &[Vec<Answer>]) -> Self {
        let all = replies.iter().flatten();
        let settled = |answers: &Vec<Answer>| answers.iter().map(is_settled).collect();
        Self {
            batch,
            settled: replies.iter().map(settled).collect(),
            delivered: all.filter(|one| matches!(one, Answer::Written(_))).count() as u64,
        }
    }

    /// Deletes the hints that are done. It must be applied before [`Forwarder::finish`].
    pub fn task(&self) -> Option<Task> {
        let done = self.batch.hints.iter().filter(|hint| self.is_done(hint));
        let hints: Vec<_> = done.map(|hint| hint.key.clone()).collect();
        (!hints.is_empty()).then_some(Task::Forwarded { hints })
    }

    fn is_done(&self, hint: &batch::Hint) -> bool {
        hint.position.is_none_or(|(request, operation)| {
            let settled = self.settled.get(request);
            settled.and_then(|settled| settled.get(operation)) == Some(&true)
        })
    }
}

impl Forwarder {
    /// Takes hints that have been stored.
    pub fn handle_queued(&mut self, hints: &[Queued]) {
        for hint in hints {
            let route = self.routes.entry(hint.destination).or_default();
            route.waiting = oldest([route.waiting, Some(hint.stamp)]);
            route.bytes += hint.bytes as i64;
        }
    }

    /// Starts the next batch, if one is due. `bytes_max` limits all queues together.
    pub fn next(&mut self, bytes_max: u64, now_ms: u64) -> Option<Turn> {
        self.failed_ms.retain(|_, ms| now_ms < *ms + AVOIDED_MS);
        let excess_bytes = self.bytes().saturating_sub(bytes_max);
        let longest = self.routes.iter().max_by_key(|(_, route)| route.bytes);
        let overfull = longest.map(|(to, _)| *to).filter(|_| excess_bytes > 0);
        let due = self.routes.iter_mut().filter(|(to, route)| {
            route.is_ready() && (route.due_ms <= now_ms || overfull == Some(**to))
        });
        let (&destination, route) = due.min_by_key(|(_, route)| (route.failures, route.due_ms))?;
        route.in_flight = route.waiting.take();
        let drops = overfull == Some(destination);
        Some(Turn {
            destination,
            from: route.in_flight?,
            hints_max: match route.failures > 0 && !drops {
                true => PROBE_HINTS,
                false => BATCH_HINTS,
            },
            excess_bytes: if drops { excess_bytes } else { 0 },
            failed_ms: self.failed_ms.clone(),
        })
    }

    /// Ends a batch.
    pub fn finish(&mut self, outcome: &Outcome, now_ms: u64) {
        let batch = &outcome.batch;
        let mut has_progress = batch.requests.is_empty() && batch.error.is_none();
        for (at, (node, _)) in batch.requests.iter().enumerate() {
            if outcome
                .settled
                .get(at)
                .is_some_and(|all| all.contains(&true))
            {
                has_progress = true;
                self.failed_ms.remove(node);
            } else {
                self.failed_ms.insert(*node, now_ms);
            }
        }
        let route = self.routes.entry(batch.destination).or_default();
        (route.waiting, route.in_flight) = (oldest([route.waiting, batch.rest]), None);
        for hint in &batch.hints {
            match outcome.is_done(hint) {
                true => route.bytes -= hint.queued.bytes as i64,
                false => route.waiting = oldest([route.waiting, Some(hint.queued.stamp)]),
            }
        }
        if batch.dropped == 0 {
            route.failures = if has_progress { 0 } else { route.failures + 1 };
            route.due_ms = now_ms + (PAUSE_MS << route.failures.min(10)).min(PAUSE_MS_MAX);
        }
        // The latest route stays, so that its pause applies to the next hints.
        let is_needed =
            |route: &Route| route.oldest().is_some() || route.bytes != 0 || now_ms < route.due_ms;
        self.routes.retain(|_, route| is_needed(route));
    }

    /// A node has been heard from, so it may be sent records again.
    pub fn handle_sign_of_life(&mut self, node: NodeId) {
        self.failed_ms.remove(&node);
    }

    /// When the next batch is due.
    pub fn next_wake_ms(&self) -> Option<u64> {
        let ready = self.routes.values().filter(|route| route.is_ready());
        ready.map(|route| route.due_ms).min()
    }

    /// The size of all queues.
    pub fn bytes(&self) -> u64 {
        self.routes
            .values()
            .map(|route| route.bytes.max(0) as u64)
            .sum()
    }

    /// The age of the oldest write that has yet to reach another region, at this cluster time.
    pub fn lag_ms(&self, now_ms: u64) -> u64 {
        let routes = self.routes.iter();
        let remote = routes.filter(|(to, _)| matches!(to, Destination::Region(_)));
        let stamp = oldest(remote.map(|(_, route)| route.oldest()));
        stamp.map_or(0, |stamp| now_ms.saturating_sub(stamp.millis()))
    }
}

impl Route {
    fn is_ready(&self) -> bool {
        self.waiting.is_some() && self.in_flight.is_none()
    }

    fn oldest(&self) -> Option<Stamp> {
        oldest([self.waiting, self.in_flight])
    }
}

fn oldest(stamps: impl IntoIterator<Item = Option<Stamp>>) -> Option<Stamp> {
    stamps.into_iter().flatten().min()
}

/// Whether a record was accepted, or would be refused again and is left to anti-entropy.
fn is_settled(answer: &Answer) -> bool {
    use RefusalKind::{Behind, NotOwner, Overloaded, StaleEpoch, Stopping, TooLate};
    let Answer::Refused(refusal) = answer else {
        return true;
    };
    !matches!(
        refusal.kind,
        Behind | NotOwner | Overloaded | StaleEpoch | Stopping | TooLate
    )
}
