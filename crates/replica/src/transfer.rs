//! Flow control for transfers between nodes, whatever the speed of the link.
//!
//! No transfer has a deadline: it fails only when no byte moves. A sender with one request in
//! flight therefore needs nothing else. One with several keeps them within a [`Window`], and the
//! operator can bound all traffic to other regions with a [`RateLimit`].

/// A window holds what the link delivers in about this many milliseconds.
const TARGET_MS: u64 = 2_000;
/// The limits of a window, and its size at first, in bytes.
const WINDOW_MIN: usize = 128 << 10;
const WINDOW_MAX: usize = 16 << 20;
const WINDOW_INITIAL: usize = 1 << 20;
/// The same for a window that yields, and the size of its smallest requests. Every receiving node
/// has one for each region, and all of them share the link.
const YIELDING_MIN: usize = 32 << 10;
const YIELDING_INITIAL: usize = 128 << 10;
const YIELDING_REQUEST_MIN: usize = 16 << 10;
/// Its requests may take two round trips and this many milliseconds.
const YIELDING_DELAY_MS: u64 = 150;
/// The most requests in a window. Each has its own connection, which packet loss slows separately.
pub const REQUESTS_MAX: usize = 16;
/// A rate limit admits this many bytes at a time, so that transfers take turns.
pub const PIECE_BYTES: usize = 64 << 10;
/// An idle sender saves up its rate for this many microseconds.
const BURST_US: u64 = 100_000;

/// The bytes that may be in flight to one destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    bytes: usize,
    /// Only if it yields: the shortest time of a request.
    round_trip_ms: Option<u64>,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            bytes: WINDOW_INITIAL,
            round_trip_ms: None,
        }
    }
}

impl Window {
    /// A window that leaves room for calls. As in LEDBAT (RFC 6817), it shrinks as soon as its
    /// requests queue on the link.
    pub const YIELDING: Self = Self {
        bytes: YIELDING_INITIAL,
        round_trip_ms: Some(TARGET_MS / 2),
    };

    /// Its size.
    pub fn bytes(self) -> usize {
        self.bytes
    }

    /// The number of requests to divide it into.
    pub fn requests(self) -> usize {
        let least = self
            .round_trip_ms
            .map_or(WINDOW_MIN, |_| YIELDING_REQUEST_MIN);
        (self.bytes / least).clamp(2, REQUESTS_MAX)
    }

    /// The size of each.
    pub fn request_bytes(self) -> usize {
        self.bytes / self.requests()
    }

    /// Takes the acknowledgement of a request, which was one of `in_flight` bytes. A whole window
    /// of them scales it towards its target time, and at most doubles it.
    pub fn handle_ack(&mut self, bytes: usize, in_flight: usize, took_ms: u64) {
        self.round_trip_ms = self.round_trip_ms.map(|ms| ms.min(took_ms));
        let target_ms = self
            .round_trip_ms
            .map_or(TARGET_MS, |ms| 2 * ms + YIELDING_DELAY_MS);
        let bytes = bytes.min(self.bytes / 2) as u64;
        let scaled = (bytes * target_ms / took_ms.max(1)).min(2 * bytes);
        // A window that is not used has proved nothing about the link.
        if scaled < bytes || 2 * in_flight >= self.bytes {
            self.resize(self.bytes + scaled as usize - bytes as usize);
        }
    }

    /// Takes a request that made no progress.
    pub fn handle_failure(&mut self) {
        self.resize(self.bytes / 2);
    }

    fn resize(&mut self, bytes: usize) {
        let least = self.round_trip_ms.map_or(WINDOW_MIN, |_| YIELDING_MIN);
        self.bytes = bytes.clamp(least, WINDOW_MAX);
    }
}

/// A limit on the mean rate of several transfers.
#[derive(Clone, Copy, Debug)]
pub struct RateLimit {
    bytes_per_second: u64,
    /// When the bytes admitted so far are paid for.
    paid_us: u64,
}

impl RateLimit {
    /// `None` for a rate of 0, which means no limit.
    pub fn new(bytes_per_second: u64) -> Option<Self> {
        (bytes_per_second > 0).then_some(Self {
            bytes_per_second,
            paid_us: 0,
        })
    }

    /// Admits bytes, and returns the microseconds to wait first. `now_us` is monotonic.
    pub fn admit(&mut self, bytes: usize, now_us: u64) -> u64 {
        let cost_us = bytes as u64 * 1_000_000 / self.bytes_per_second;
        self.paid_us = self.paid_us.max(now_us.saturating_sub(BURST_US)) + cost_us;
        self.paid_us.saturating_sub(now_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The window after many rounds over a link of this rate.
    fn settled(mut window: Window, bytes_per_second: usize) -> Window {
        for _ in 0..40 {
            let sent = window;
            let took_ms = 70 + (sent.bytes() * 1_000 / bytes_per_second) as u64;
            for _ in 0..sent.requests() {
                window.handle_ack(sent.request_bytes(), sent.bytes(), took_ms);
            }
        }
        window
    }

    #[test]
    fn a_window_follows_the_rate_of_the_link_in_both_directions() {
        let fast = settled(Window::default(), 100_000_000);
        assert_eq!(fast.bytes(), WINDOW_MAX);
        let thin = settled(fast, 400_000);
        assert!((700_000..900_000).contains(&thin.bytes()), "{thin:?}");
        assert_eq!(settled(thin, 1_000).bytes(), WINDOW_MIN);
    }

    #[test]
    fn a_yielding_window_keeps_a_short_queue_and_still_fills_a_fast_link() {
        let fast = settled(Window::YIELDING, 100_000_000);
        assert_eq!(fast.bytes(), WINDOW_MAX);
        // Nine pairs of nodes share 10 Mbit/s.
        let rate = 1_250_000 / 9;
        assert!(settled(fast, rate).bytes() < rate / 4);
    }

    #[test]
    fn an_unused_window_does_not_grow() {
        let mut window = Window::default();
        window.handle_ack(1_000, 1_000, 1);
        assert_eq!(window, Window::default());
    }

    #[test]
    fn a_rate_limit_saves_up_only_a_short_burst() {
        let mut limit = RateLimit::new(1_000_000).unwrap();
        let idle_us = 60_000_000;
        assert_eq!(limit.admit(100_000, idle_us), 0);
        assert_eq!(limit.admit(500_000, idle_us), 500_000);
        assert_eq!(limit.admit(500_000, idle_us + 500_000), 500_000);
        assert!(RateLimit::new(0).is_none());
    }
}
