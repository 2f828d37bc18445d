//! Pacing: limits the work that a client has in flight, so that a burst of calls waits in the
//! client instead of timing out in the queues of the network and the nodes.
//!
//! A call costs a fixed amount per key, plus the bytes of its values. By Little's law, the cost in
//! flight when a call started, divided by the call's latency, is the throughput. The window follows
//! the cost that this throughput clears in a quarter of the timeout. It starts small whenever the
//! client has been idle, because the next burst may be of slower calls than the last.
//!
//! The bucket with the least in flight goes next, so that its calls do not wait for the burst of
//! another.

use std::collections::VecDeque;

/// What a call transfers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// The number of its bucket.
    pub bucket: u32,
    /// The number of its keys.
    pub keys: u64,
    /// The bytes of the values that it writes. `None` for a read, which is charged by recent ones.
    pub bytes: Option<u64>,
}

/// A call's share of the window, to be [released](Window::release).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    bucket: u32,
    keys: u64,
    cost: u64,
    /// The cost in flight when it started, its own included.
    in_flight: u64,
    started_ms: u64,
}

/// The calls of one class that are in flight, and those that wait. `W` identifies a waiting call.
#[derive(Debug)]
pub struct Window<W> {
    timeout_ms: u64,
    limit: u64,
    in_flight: u64,
    lines: Vec<Line<W>>,
    /// The recent size of a value that was read.
    read_bytes: u64,
    /// The bytes of all long replies.
    bulk_bytes: u64,
    answered_ms: u64,
    /// When a call was last answered within the target latency.
    quick_ms: u64,
}

/// A bucket that has calls in flight or waiting.
#[derive(Debug)]
struct Line<W> {
    bucket: u32,
    in_flight: u64,
    /// With the time at which each arrived.
    waiting: VecDeque<(u64, Load, W)>,
    /// The longest that the queue has been while it was not yet standing.
    peak: usize,
}

impl<W> Window<W> {
    /// An empty window for calls with this timeout.
    pub fn new(timeout_ms: u64) -> Self {
        Self {
            timeout_ms,
            limit: INITIAL,
            in_flight: 0,
            lines: Vec::new(),
            read_bytes: 0,
            bulk_bytes: 0,
            answered_ms: 0,
            quick_ms: 0,
        }
    }

    /// Starts a call at once, if there is room and no call waits that comes first.
    pub fn try_start(&mut self, load: Load, now_ms: u64) -> Option<Grant> {
        let own = self.in_flight_of(load.bucket);
        let comes_first = |line: &Line<W>| !line.waiting.is_empty() && line.in_flight <= own;
        (!self.lines.iter().any(comes_first) && self.fits(load)).then(|| self.grant(load, now_ms))
    }

    /// Queues a call that cannot start, and returns whether the queue took it.
    ///
    /// A burst arrives quickly and then drains. A queue that is old and still growing is sustained
    /// overload, in which waiting only adds latency, so such a queue keeps its length.
    pub fn enqueue(&mut self, load: Load, waiter: W, now_ms: u64) -> bool {
        let standing_ms = STANDING_TIMEOUTS * self.timeout_ms;
        let total: usize = self.lines.iter().map(|line| line.waiting.len()).sum();
        let line = self.line(load.bucket);
        let oldest_ms = line.waiting.front().map_or(now_ms, |(at_ms, ..)| *at_ms);
        let is_standing = now_ms.saturating_sub(oldest_ms) > standing_ms;
        // Callers that wait for each result move from the window to the queue when it shrinks.
        let most = line.peak + line.peak / 8 + (INITIAL / KEY_COST) as usize;
        if total >= WAITING_MAX || is_standing && line.waiting.len() >= most {
            return false;
        }
        line.waiting.push_back((now_ms, load, waiter));
        if !is_standing {
            line.peak = line.peak.max(line.waiting.len());
        }
        true
    }

    /// Starts the next waiting call if there is room. Drops the calls that satisfy `is_gone`.
    pub fn start_next(&mut self, now_ms: u64, is_gone: impl Fn(&W) -> bool) -> Option<(W, Grant)> {
        self.lines.retain_mut(|line| {
            while line.waiting.pop_front_if(|(.., w)| is_gone(w)).is_some() {}
            if line.waiting.is_empty() {
                line.peak = 0;
            }
            line.in_flight > 0 || !line.waiting.is_empty()
        });
        if self.lines.is_empty() {
            self.limit = self.limit.min(INITIAL);
        }
        let firsts = self.lines.iter().filter_map(|line| {
            let (at_ms, load, _) = line.waiting.front()?;
            Some(((line.in_flight, *at_ms), *load))
        });
        let (_, load) = firsts.min_by_key(|(order, _)| *order)?;
        if !self.fits(load) {
            return None;
        }
        let (.., waiter) = self.line(load.bucket).waiting.pop_front()?;
        Some((waiter, self.grant(load, now_ms)))
    }

    /// Learns from a call that the cluster has answered with values of `read_bytes` in all. Other
    /// failures say nothing of the load: a partition may be down while the rest is fast.
    pub fn record_answer(&mut self, grant: &Grant, read_bytes: u64, now_ms: u64) {
        self.answered_ms = now_ms;
        let each = read_bytes / grant.keys.max(1);
        let weight = grant.keys.min(8);
        self.read_bytes = (self.read_bytes * (8 - weight) + each * weight) / 8;
        let target_ms = self.timeout_ms / 4;
        let took_ms = now_ms.saturating_sub(grant.started_ms);
        let cleared = grant.in_flight.saturating_mul(target_ms) / took_ms.max(1);
        let limit = if took_ms > target_ms {
            self.limit.min(cleared)
        } else {
            self.quick_ms = now_ms;
            // By at most its own cost, because this call may have overtaken the others.
            let wanted = cleared.min(2 * grant.in_flight);
            wanted.clamp(self.limit, self.limit + grant.cost)
        };
        self.limit = limit.clamp(LIMIT_MIN, LIMIT_MAX);
    }

    /// Frees the share of a call that has ended. Call [`Window::start_next`] afterwards.
    pub fn release(&mut self, grant: &Grant) {
        self.in_flight -= grant.cost;
        self.line(grant.bucket).in_flight -= grant.cost;
    }

    /// When a call that has waited since `since_ms` gives up, unless another call is answered
    /// before. That is over two timeouts, so that one failed call does not fail the queue.
    pub fn stalled_ms(&self, since_ms: u64) -> u64 {
        self.answered_ms.max(since_ms) + self.timeout_ms * 5 / 2
    }

    /// Replaces [`Window::stalled_ms`] for a call that must not queue longer than its timeout
    /// while the cluster makes no progress.
    pub fn timed_out_ms(&self, since_ms: u64) -> u64 {
        self.answered_ms.max(since_ms) + self.timeout_ms
    }

    /// Notes that a long reply to reads has begun to arrive.
    pub fn record_long_reply(&mut self, bytes: u64, now_ms: u64) {
        self.answered_ms = now_ms;
        self.bulk_bytes = self.bulk_bytes.saturating_add(bytes);
    }

    /// A running total of the bytes in long replies, for [`Window::was_congested`].
    pub fn bulk_bytes(&self) -> u64 {
        self.bulk_bytes
    }

    /// Whether a read that failed was probably started too early, because no read knows its size
    /// in advance. `bulk_bytes` is the total when it began. If so, the next reads start a few at a
    /// time until their size is known, unless others are still answered quickly: then a partition
    /// may be down, and its reads must not hold up the rest.
    pub fn was_congested(&mut self, bulk_bytes: u64, now_ms: u64) -> bool {
        let was_congested = self.bulk_bytes - bulk_bytes >= CONGESTION_BYTES;
        if was_congested && now_ms >= self.quick_ms + self.timeout_ms / 2 {
            self.read_bytes = self.read_bytes.max(LIMIT_MIN);
            self.limit = LIMIT_MIN;
        }
        was_congested
    }

    fn cost(&self, Load { keys, bytes, .. }: Load) -> u64 {
        keys * KEY_COST + bytes.unwrap_or(keys * self.read_bytes)
    }

    /// A call that is larger than the window runs alone. A light bucket may exceed the window a
    /// little, because the calls that fill it may be slow to end.
    fn fits(&self, load: Load) -> bool {
        let cost = self.cost(load);
        let is_light = || self.in_flight_of(load.bucket) + cost <= LIGHT;
        let total = self.in_flight + cost;
        self.in_flight == 0 || total <= self.limit || total <= self.limit + LIMIT_MIN && is_light()
    }

    fn in_flight_of(&self, bucket: u32) -> u64 {
        let line = self.lines.iter().find(|line| line.bucket == bucket);
        line.map_or(0, |line| line.in_flight)
    }

    fn line(&mut self, bucket: u32) -> &mut Line<W> {
        let known = self.lines.iter().position(|line| line.bucket == bucket);
        let at = known.unwrap_or_else(|| {
            self.lines.push(Line {
                bucket,
                in_flight: 0,
                waiting: VecDeque::new(),
                peak: 0,
            });
            self.lines.len() - 1
        });
        &mut self.lines[at]
    }

    fn grant(&mut self, load: Load, now_ms: u64) -> Grant {
        let cost = self.cost(load);
        self.in_flight += cost;
        self.line(load.bucket).in_flight += cost;
        Grant {
            bucket: load.bucket,
            keys: load.keys,
            cost,
            in_flight: self.in_flight,
            started_ms: now_ms,
        }
    }
}

/// Long replies of so many bytes may have delayed a read.
const CONGESTION_BYTES: u64 = 1 << 20;
/// What a key costs besides its value, in bytes.
const KEY_COST: u64 = 4 << 10;
/// The window of an idle client: about a thousand small calls.
const INITIAL: u64 = 4 << 20;
const LIMIT_MIN: u64 = 1 << 20;
/// The most that a light bucket has in flight.
const LIGHT: u64 = 256 << 10;
/// So many small calls still fit in the queue for one node.
const LIMIT_MAX: u64 = 48 << 20;
/// Most calls that wait in one window.
const WAITING_MAX: usize = 1 << 20;
/// A queue is standing once its oldest call has waited for so many timeouts.
const STANDING_TIMEOUTS: u64 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT_MS: u64 = 2_000;

    fn put(bytes: u64) -> Load {
        Load {
            bucket: 1,
            keys: 1,
            bytes: Some(bytes),
        }
    }

    /// Sends a burst of puts through a link that clears `rate` of cost in a millisecond, in order,
    /// with 50 ms of delay. Returns the longest latency, and the time of the whole burst.
    fn burst(count: usize, bytes: u64, rate: u64) -> (u64, u64) {
        let mut window = Window::new(TIMEOUT_MS);
        assert!((0..count).all(|_| window.enqueue(put(bytes), (), 0)));
        let mut sent = VecDeque::new();
        let mut free_us = 0;
        let mut now_ms = 0;
        let mut longest_ms = 0;
        loop {
            while let Some(((), grant)) = window.start_next(now_ms, |()| false) {
                free_us = free_us.max(now_ms * 1_000) + grant.cost * 1_000 / rate;
                sent.push_back((free_us / 1_000 + 50, grant));
            }
            let Some((done_ms, grant)) = sent.pop_front() else {
                assert!(window.lines.is_empty() && window.limit <= INITIAL);
                return (longest_ms, now_ms);
            };
            now_ms = done_ms;
            longest_ms = longest_ms.max(now_ms - grant.started_ms);
            window.record_answer(&grant, 0, now_ms);
            window.release(&grant);
        }
    }

    #[test]
    fn a_burst_fills_the_link_and_no_call_times_out() {
        for (count, bytes) in [(200_000, 100), (5_000, 100 << 10), (500, 1 << 20)] {
            for rate in [3_000, 30_000, 300_000] {
                let (longest_ms, whole_ms) = burst(count, bytes, rate);
                let least_ms = count as u64 * (bytes + KEY_COST) / rate;
                assert!(longest_ms < TIMEOUT_MS, "{bytes} at {rate}: {longest_ms}");
                assert!(whole_ms < least_ms * 5 / 4, "{bytes} at {rate}: {whole_ms}");
            }
        }
    }

    #[test]
    fn a_call_larger_than_the_window_runs_alone_and_is_not_overtaken() {
        let mut window = Window::new(TIMEOUT_MS);
        let small = window.try_start(put(1), 0).unwrap();
        assert_eq!(window.try_start(put(LIMIT_MAX), 0), None);
        assert!(window.enqueue(put(LIMIT_MAX), "large", 0));
        assert_eq!(window.try_start(put(1), 0), None);
        window.release(&small);
        assert!(window.start_next(1, |_| false).is_some());
        assert_eq!(window.try_start(put(1), 1), None);
    }

    #[test]
    fn the_calls_of_a_bucket_do_not_wait_for_the_burst_of_another() {
        let mut window = Window::new(TIMEOUT_MS);
        let burst: Vec<_> = std::iter::from_fn(|| window.try_start(put(0), 0)).collect();
        assert!((0..10_000).all(|_| window.enqueue(put(0), "burst", 0)));
        let login = Load {
            bucket: 2,
            ..put(0)
        };
        assert_eq!(
            std::iter::from_fn(|| window.try_start(login, 1)).count(),
            64
        );
        assert!(window.enqueue(login, "login", 1));
        burst[..65].iter().for_each(|grant| window.release(grant));
        assert_eq!(window.start_next(2, |_| false).unwrap().0, "login");
    }

    #[test]
    fn one_fast_call_does_not_open_the_window() {
        let mut window = Window::<()>::new(TIMEOUT_MS);
        let fill = |window: &mut Window<()>| -> Vec<_> {
            std::iter::from_fn(|| window.try_start(put(0), 0)).collect()
        };
        let last = fill(&mut window).pop().unwrap();
        window.record_answer(&last, 0, 1);
        window.release(&last);
        assert_eq!(fill(&mut window).len(), 2);
    }

    #[test]
    fn a_queue_that_keeps_growing_refuses_calls() {
        let mut window = Window::new(TIMEOUT_MS);
        let taken = (0..60_000).take_while(|now_ms| window.enqueue(put(1), (), *now_ms));
        assert!((4_000..6_000).contains(&taken.count()));
    }

    #[test]
    fn reads_are_charged_by_the_size_of_recent_values() {
        let mut window = Window::<()>::new(TIMEOUT_MS);
        let get = Load {
            bucket: 1,
            keys: 1,
            bytes: None,
        };
        let first = window.try_start(get, 0).unwrap();
        window.record_answer(&first, 8 << 20, 5);
        window.release(&first);
        let started: Vec<_> = (0..9).filter_map(|_| window.try_start(get, 5)).collect();
        assert_eq!(started.len(), 3);
        started.iter().for_each(|grant| window.release(grant));

        assert!(!window.was_congested(0, TIMEOUT_MS));
        window.record_long_reply(16 << 20, 6);
        assert!(window.was_congested(0, 6));
        assert_eq!(window.limit, INITIAL, "other reads are quick");
        assert!(window.was_congested(0, TIMEOUT_MS));
        assert_eq!((0..9).filter_map(|_| window.try_start(get, 7)).count(), 1);
    }
}
