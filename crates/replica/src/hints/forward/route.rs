//! One destination's queue, as far as it is in memory.
//!
//! Stored hints are read oldest first, as the [`Window`] makes room. A hint is *deferred* if its
//! record has failed or is oversized, and the later ones pass it. One oversized record is in flight
//! at a time, outside the window.

use super::batch::{ForwardBatch, ForwardRequest, Hint, Load, Turn};
use super::outcome::{Health, Outcome, Verdict};
use super::queue::{Destination, Queued};
use crate::transfer::{REQUESTS_MAX, Window};
use annulet_protocol::ids::NodeId;
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The most hints in memory. While requests fail, no more are read beyond the second number.
const HINTS_MAX: usize = 8_192;
const FAILING_HINTS_MAX: usize = 256;
/// While requests fail, a turn takes this many stored hints, and as many deferred ones.
const PROBE_HINTS: usize = 4;
/// The fewest hints that a turn reads from the store.
const SLICE_MIN: usize = 256;
/// The limits of the pause between two turns, which lets requests grow under load.
const PAUSE_MS: u64 = 10;
const GATHER_MS_MAX: u64 = 100;
/// The longest pause after failures, of a destination or of one hint.
const PAUSE_MS_MAX: u64 = 2_000;
/// A hint that has failed this often no longer keeps anti-entropy from pulling later writes.
const ATTEMPTS_AWAITED: u32 = 4;
/// A destination whose requests have failed for this long is stalled.
const STALLED_MS: u64 = 15_000;
/// The window of an idle destination is kept for this long.
const IDLE_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Route {
    /// Stored hints from this timestamp on may not have been read.
    unread: Option<Stamp>,
    /// Set during a turn: the timestamp from which it reads, and the bytes that it may.
    reading: Option<(Option<Stamp>, usize)>,
    /// The deferred hints, by key, which is oldest first.
    deferred: BTreeMap<Bytes, Hint>,
    /// When the first of them can be sent.
    deferred_due_ms: Option<u64>,
    /// The timestamp and failed attempts of each hint in a turn or a request.
    taken: BTreeMap<Bytes, (Stamp, u32)>,
    window: Window,
    /// The requests within the window, by target.
    loads: BTreeMap<NodeId, Load>,
    /// The size of the oversized request in flight.
    oversized: Option<usize>,
    /// The totals are negative while a delivered hint has yet to be reported as stored.
    count: i64,
    bytes: i64,
    record_bytes: i64,
    /// Consecutive requests of which nothing was accepted, and when the first one ended.
    pub(super) failures: u32,
    failing_since_ms: u64,
    due_ms: u64,
    /// The duration of the last request, and the number of stored hints in the last turn.
    took_ms: u64,
    last_read: usize,
}

impl Route {
    pub(super) fn add(&mut self, hint: &Queued) {
        self.unread = oldest([self.unread, Some(hint.stamp)]);
        self.count += hint.count as i64;
        self.bytes += hint.bytes as i64;
        self.record_bytes += hint.record_bytes as i64;
    }

    /// When a turn can start. `None`: there is nothing to send, or no room.
    pub(super) fn next_turn_ms(&self) -> Option<u64> {
        let load = self.load();
        let has_room = load.requests < REQUESTS_MAX
            && load.bytes + self.window.request_bytes() <= self.window.bytes();
        let stored_ms = self.unread.filter(|_| self.readable() > 0).map(|_| 0);
        let first_ms = stored_ms.or(self.deferred_due_ms)?;
        (has_room && self.reading.is_none()).then_some(first_ms.max(self.due_ms))
    }

    /// A turn that fills the window.
    pub(super) fn turn(
        &mut self,
        destination: Destination,
        avoided_ms: BTreeMap<NodeId, u64>,
        now_ms: u64,
    ) -> Turn {
        let room = self.window.bytes().saturating_sub(self.load().bytes);
        let (again_max, stored_max) = match self.failures {
            0 => (HINTS_MAX, self.readable()),
            _ => (PROBE_HINTS, PROBE_HINTS.min(self.readable())),
        };
        let again = self.due_deferred(room, again_max, now_ms);
        Turn {
            stored_max,
            room,
            avoided_ms,
            ..self.begin(destination, again, room)
        }
    }

    /// A turn that drops the oldest hints, up to this size, instead of sending them.
    pub(super) fn drop_oldest(&mut self, to: Destination, excess_bytes: u64) -> Option<Turn> {
        let is_possible = self.unread.is_some() || !self.deferred.is_empty();
        // Hints that are being deleted still count.
        let taken_bytes = self.bytes / self.count.max(1) * self.taken.len() as i64;
        let excess_bytes = excess_bytes.checked_sub(taken_bytes.max(0) as u64)?;
        if self.reading.is_some() || !is_possible || excess_bytes == 0 {
            return None;
        }
        let mut bytes = 0;
        let dropped = self.deferred.values().take_while(|hint| {
            bytes += hint.queued.bytes;
            bytes - hint.queued.bytes < excess_bytes
        });
        let dropped = dropped.map(|hint| hint.key.clone()).collect();
        Some(Turn {
            stored_max: HINTS_MAX,
            excess_bytes,
            ..self.begin(to, dropped, 0)
        })
    }

    fn begin(&mut self, destination: Destination, again: Vec<Bytes>, room: usize) -> Turn {
        let from = self.unread.take();
        self.reading = Some((from, room));
        let first = from.map(|stamp| destination.first_key(stamp));
        let held = first.iter().flat_map(|first| {
            let deferred = self.deferred.range(first.clone()..).map(|(key, _)| key);
            deferred.chain(self.taken.range(first.clone()..).map(|(key, _)| key))
        });
        let held = held.cloned().collect();
        let again = again.iter().filter_map(|key| self.deferred.remove(key));
        let again: Vec<_> = again.collect();
        again.iter().for_each(|hint| self.take(hint));
        Turn {
            destination,
            again,
            from,
            held,
            slice: (2 * self.last_read).clamp(SLICE_MIN, HINTS_MAX),
            stored_max: 0,
            room: 0,
            window: self.window,
            may_send_oversized: self.oversized.is_none(),
            excess_bytes: 0,
            loads: self.loads.clone(),
            avoided_ms: BTreeMap::new(),
        }
    }

    /// The deferred hints that are sent now, least recently tried first.
    fn due_deferred(&self, room: usize, count_max: usize, now_ms: u64) -> Vec<Bytes> {
        let mut due: Vec<_> = self
            .deferred
            .values()
            .filter(|h| h.due_ms <= now_ms)
            .collect();
        due.sort_by_key(|hint| hint.due_ms);
        let (large, small): (Vec<_>, Vec<_>) = due
            .into_iter()
            .partition(|hint| is_oversized(hint.record_bytes, self.window));
        // One copy of the record serves all of its hints.
        let chosen = large.first().filter(|_| self.oversized.is_none());
        let chosen = chosen.map(|hint| &hint.storage_key);
        let large = large.iter().filter(|h| Some(&h.storage_key) == chosen);
        let mut bytes = 0;
        let small = small.iter().take(count_max).take_while(|hint| {
            bytes += hint.record_bytes;
            bytes - hint.record_bytes < room
        });
        large.chain(small).map(|hint| hint.key.clone()).collect()
    }

    pub(super) fn start(&mut self, batch: ForwardBatch, now_ms: u64) -> Vec<ForwardRequest> {
        self.reading = None;
        self.unread = oldest([self.unread, batch.rest]);
        self.last_read = batch.stored;
        batch.deferred.into_iter().for_each(|h| self.defer(h));
        let mut requests = batch.requests;
        for request in &mut requests {
            request.started_ms = now_ms;
            request.hints.iter().for_each(|(hint, _)| self.take(hint));
            if request.is_oversized {
                self.oversized = Some(request.bytes);
            } else if let Some(node) = request.target {
                self.loads.entry(node).or_default().add(request.bytes);
            }
        }
        let is_all_unsent = requests.iter().all(|request| request.target.is_none());
        if batch.error.is_some() {
            self.fail(now_ms);
        } else if is_all_unsent && !requests.is_empty() && !batch.drops {
            // Nothing waits for an answer, as when the region is marked lost.
            self.failures = 0;
        }
        if !batch.drops {
            self.due_ms = now_ms + self.pause_ms(batch.rest.is_some());
        }
        self.review_deferred();
        requests
    }

    pub(super) fn finish(&mut self, outcome: Outcome, now_ms: u64) {
        let verdicts: Vec<_> = outcome.of_hints().collect();
        let is_answered = outcome.is_answered();
        if let Some(node) = outcome.request.target {
            self.end_request(node, &outcome, now_ms);
        }
        let request = outcome.request;
        for ((mut hint, _), verdict) in request.hints.into_iter().zip(verdicts) {
            if verdict.is_final() {
                self.forget(&hint);
                continue;
            }
            if verdict == Verdict::Refused {
                hint.refused_by.extend(request.target);
            } else {
                hint.attempts += 1;
            }
            if !is_answered {
                // One record may be the cause, which halving the request isolates.
                hint.request_records_max = request.operations.len().div_ceil(2);
            }
            hint.last_target = request.target;
            hint.due_ms = now_ms + backoff_ms(hint.attempts);
            self.defer(hint);
        }
        self.review_deferred();
    }

    fn end_request(&mut self, node: NodeId, outcome: &Outcome, now_ms: u64) {
        let request = &outcome.request;
        let took_ms = now_ms.saturating_sub(request.started_ms);
        let in_flight = self.load().bytes + self.oversized.unwrap_or(0);
        if outcome.health == Health::Silent {
            // A few records that keep failing say nothing about the destination.
            let is_first = request.hints.iter().any(|(hint, _)| hint.attempts == 0);
            if is_first || self.deferred.len() + request.hints.len() > PROBE_HINTS {
                self.window.handle_failure();
                self.fail(now_ms);
                self.due_ms = now_ms + backoff_ms(self.failures);
            }
        } else {
            self.window.handle_ack(request.bytes, in_flight, took_ms);
            if std::mem::take(&mut self.failures) > 0 {
                self.due_ms = now_ms;
            }
        }
        if request.is_oversized {
            self.oversized = None;
        } else if let Some(load) = self.loads.get_mut(&node) {
            self.took_ms = took_ms;
            (load.requests, load.bytes) = (load.requests - 1, load.bytes - request.bytes);
            self.loads.retain(|_, load| load.requests > 0);
        }
    }

    fn fail(&mut self, now_ms: u64) {
        if self.failures == 0 {
            self.failing_since_ms = now_ms;
        }
        self.failures = self.failures.saturating_add(1);
    }

    fn pause_ms(&self, has_backlog: bool) -> u64 {
        match (self.failures, has_backlog) {
            (0, true) => 0,
            (0, false) => (self.took_ms / 2).clamp(PAUSE_MS, GATHER_MS_MAX),
            (failures, _) => backoff_ms(failures),
        }
    }

    fn take(&mut self, hint: &Hint) {
        let state = (hint.queued.stamp, hint.attempts);
        self.taken.insert(hint.key.clone(), state);
    }

    fn defer(&mut self, hint: Hint) {
        self.taken.remove(&hint.key);
        self.deferred.insert(hint.key.clone(), hint);
    }

    fn forget(&mut self, hint: &Hint) {
        self.taken.remove(&hint.key);
        self.record_bytes -= match hint.record_bytes {
            0 => self.record_bytes / self.count.max(1),
            known => known as i64,
        };
        self.count -= 1;
        self.bytes -= hint.queued.bytes as i64;
        // A record can have changed its size since its hint was stored.
        if self.count == 0 {
            self.record_bytes = 0;
        }
    }

    fn review_deferred(&mut self) {
        let can_go = |hint: &&Hint| {
            self.oversized.is_none() || !is_oversized(hint.record_bytes, self.window)
        };
        self.deferred_due_ms = self
            .deferred
            .values()
            .filter(can_go)
            .map(|h| h.due_ms)
            .min();
    }

    /// How many more stored hints may be read into memory.
    fn readable(&self) -> usize {
        let most = match self.failures {
            0 => HINTS_MAX,
            _ => FAILING_HINTS_MAX,
        };
        most.saturating_sub(self.deferred.len() + self.taken.len())
    }

    fn load(&self) -> Load {
        let mut all = Load::default();
        for load in self.loads.values() {
            (all.requests, all.bytes) = (all.requests + load.requests, all.bytes + load.bytes);
        }
        all
    }

    /// The memory that its records take, or that a turn is about to.
    pub(super) fn bytes_in_flight(&self) -> usize {
        let reading = self.reading.map_or(0, |(_, room)| room);
        self.load().bytes + self.oversized.unwrap_or(0) + reading
    }

    pub(super) fn requests_in_flight(&self) -> usize {
        self.load().requests
    }

    /// The size of the stored hints.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.max(0) as u64
    }

    /// The approximate size of the records that they name.
    pub(super) fn record_bytes(&self) -> u64 {
        self.record_bytes.max(self.bytes).max(0) as u64
    }

    /// The timestamp of the oldest hint.
    pub(super) fn oldest(&self) -> Option<Stamp> {
        self.oldest_below(u32::MAX)
    }

    /// The same, without the hints that keep failing.
    pub(super) fn oldest_deliverable(&self) -> Option<Stamp> {
        self.oldest_below(ATTEMPTS_AWAITED)
    }

    fn oldest_below(&self, attempts_max: u32) -> Option<Stamp> {
        let counts = |(stamp, attempts): (Stamp, u32)| (attempts < attempts_max).then_some(stamp);
        let mut deferred = self.deferred.values().map(|h| (h.queued.stamp, h.attempts));
        oldest([
            self.unread,
            self.reading.and_then(|(from, _)| from),
            deferred.find_map(counts),
            self.taken.values().copied().find_map(counts),
        ])
    }

    pub(super) fn is_stalled(&self, now_ms: u64) -> bool {
        self.failures > 0 && self.failing_since_ms + STALLED_MS <= now_ms
    }

    pub(super) fn is_needed(&self, now_ms: u64) -> bool {
        let is_busy = self.reading.is_some() || self.oldest().is_some();
        is_busy || self.count != 0 || now_ms < self.due_ms + IDLE_MS
    }
}

/// Whether a record would take so much of the window that others would wait for it.
pub(super) fn is_oversized(bytes: usize, window: Window) -> bool {
    bytes > window.bytes() / 2
}

fn backoff_ms(failures: u32) -> u64 {
    (PAUSE_MS << failures.min(10)).min(PAUSE_MS_MAX)
}

fn oldest(stamps: impl IntoIterator<Item = Option<Stamp>>) -> Option<Stamp> {
    stamps.into_iter().flatten().min()
}
