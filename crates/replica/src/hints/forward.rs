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
//! The caller takes a [`Turn`] from [`Forwarder::next`], reads its batch, and passes that to
//! [`Forwarder::start`]. It sends the resulting requests concurrently, and reports the [`Outcome`]
//! of each as soon as it ends.
//!
//! # Layout
//! - this file: which destination is served next, and the reports on the queues
//! - `route`: one destination's window, and its deferred hints
//! - `batch`: reads the records, and groups them into requests; `outcome`: interprets a reply
//! - [`queue`]: the storage format

mod batch;
mod outcome;
pub mod queue;
mod route;
#[cfg(test)]
mod tests;

pub use batch::{ForwardBatch, ForwardRequest, Turn};
pub use outcome::Outcome;

use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Answer;
use annulet_protocol::repair::{Forwarding, RepairAnswer};
use annulet_protocol::status::RegionBacklog;
use annulet_protocol::view::View;
use outcome::Health;
use queue::{Destination, Queued};
use route::Route;
use std::collections::BTreeMap;

/// No turn starts while all destinations together have this many bytes, or requests, in flight.
const IN_FLIGHT_BYTES_MAX: usize = 128 << 20;
const IN_FLIGHT_REQUESTS_MAX: usize = 1_024;
/// How long a region's other replicas are preferred to one that has failed.
const AVOIDED_MS: u64 = 60_000;

/// The state of a node's forwarding queues. Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub struct Forwarder {
    routes: BTreeMap<Destination, Route>,
    /// When each unreliable node last failed, and how.
    avoided: BTreeMap<NodeId, (u64, Health)>,
    is_loaded: bool,
}

impl Forwarder {
    /// Takes the hints that were stored before this start: see [`queue::backlog`].
    pub fn handle_backlog(&mut self, hints: &[Queued]) {
        self.handle_queued(hints);
        self.is_loaded = true;
    }

    /// Takes hints that have been stored.
    pub fn handle_queued(&mut self, hints: &[Queued]) {
        for hint in hints {
            self.routes.entry(hint.destination).or_default().add(hint);
        }
    }

    /// Starts the next turn, if one is due. `bytes_max` limits all queues together.
    pub fn next(&mut self, bytes_max: u64, now_ms: u64) -> Option<Turn> {
        self.avoided.retain(|_, (ms, _)| now_ms < *ms + AVOIDED_MS);
        self.routes.retain(|_, route| route.is_needed(now_ms));
        let excess_bytes = self.bytes().saturating_sub(bytes_max);
        let longest = self
            .routes
            .iter_mut()
            .max_by_key(|(_, route)| route.bytes());
        if let Some((to, route)) = longest.filter(|_| excess_bytes > 0)
            && let Some(turn) = route.drop_oldest(*to, excess_bytes)
        {
            return Some(turn);
        }
        if self.is_full() {
            return None;
        }
        let routes = self.routes.iter_mut();
        let due = routes.filter(|(_, route)| route.next_turn_ms().is_some_and(|ms| ms <= now_ms));
        let (to, route) = due.min_by_key(|(_, route)| (route.failures, route.next_turn_ms()))?;
        let avoided = self.avoided.iter().map(|(node, (ms, _))| (*node, *ms));
        Some(route.turn(*to, avoided.collect(), now_ms))
    }

    /// Ends a turn, and returns the requests to send.
    pub fn start(&mut self, batch: ForwardBatch, now_ms: u64) -> Vec<ForwardRequest> {
        let route = self.routes.entry(batch.destination).or_default();
        route.start(batch, now_ms)
    }

    /// Ends a request. Its [`Outcome::task`] must have been applied.
    pub fn finish(&mut self, outcome: Outcome, now_ms: u64) {
        if let Some(node) = outcome.request.target {
            match outcome.health {
                // Other requests may succeed while the node still refuses new values.
                Health::Accepting => self.handle_sign_of_life(node),
                failure => drop(self.avoided.insert(node, (now_ms, failure))),
            }
        }
        let route = self.routes.entry(outcome.request.destination);
        route.or_default().finish(outcome, now_ms);
    }

    /// A node has been heard from, so it may be sent records again, unless it has refused some.
    pub fn handle_sign_of_life(&mut self, node: NodeId) {
        if let Some((_, Health::Silent)) = self.avoided.get(&node) {
            self.avoided.remove(&node);
        }
    }

    /// When the next turn is due, unless a request ends first.
    pub fn next_wake_ms(&self) -> Option<u64> {
        let due = self.routes.values().filter_map(Route::next_turn_ms);
        due.min().filter(|_| !self.is_full())
    }

    /// The size of all queues.
    pub fn bytes(&self) -> u64 {
        self.routes.values().map(Route::bytes).sum()
    }

    /// What this node has yet to send to each other region, at a cluster time. `None` until the
    /// stored hints have been loaded.
    pub fn backlogs(&self, view: &View, own: NodeId, now_ms: u64) -> Option<Vec<RegionBacklog>> {
        let own = &view.member(own).filter(|_| self.is_loaded)?.region;
        let regions = view.table.regions.iter().map(|table| &table.region);
        let backlog = |region: &String| {
            let mut backlog = RegionBacklog::default();
            backlog.region.clone_from(region);
            if let Some(route) = self.routes.get(&Destination::region(region)) {
                let oldest_ms = route.oldest().map_or(now_ms, |stamp| stamp.millis());
                backlog.lag_ms = now_ms.saturating_sub(oldest_ms);
                backlog.bytes = route.record_bytes();
            }
            backlog
        };
        Some(regions.filter(|name| *name != own).map(backlog).collect())
    }

    /// Tells a peer's anti-entropy, in the answers to its questions, which writes are on their way.
    pub fn annotate(&self, answers: &mut [Answer], view: &View, now_ms: u64) {
        let forwarding = |region: &String| {
            let route = self.routes.get(&Destination::region(region))?;
            Some(Forwarding {
                region: region.clone(),
                oldest: route.oldest_deliverable()?,
                stalled: route.is_stalled(now_ms),
            })
        };
        for answer in answers {
            if let Answer::Repair(RepairAnswer::States(states)) = answer {
                let regions = view.table.regions.iter().map(|table| &table.region);
                states.forwarding = regions.filter_map(forwarding).collect();
            }
        }
    }

    fn is_full(&self) -> bool {
        let mut bytes = 0;
        let mut requests = 0;
        for route in self.routes.values() {
            bytes += route.bytes_in_flight();
            requests += route.requests_in_flight();
        }
        bytes >= IN_FLIGHT_BYTES_MAX || requests >= IN_FLIGHT_REQUESTS_MAX
    }
}
