//! The only module of this crate that reads the system's clocks.
#![expect(
    clippy::disallowed_methods,
    reason = "this is the module that clippy.toml sends callers to"
)]

use annulet_protocol::sync::Mutex;
use annulet_protocol::time::Now;
use annulet_protocol::time::node::{NodeClock, NodeTime};
use arc_swap::ArcSwap;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The wall clock, in milliseconds since the Unix epoch; 0 before it.
pub(crate) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}

/// The monotonic clock.
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// The time since an instant of the monotonic clock.
pub(crate) fn since(start: Instant) -> Duration {
    now().saturating_duration_since(start)
}

/// The monotonic clock, in milliseconds since its first use.
pub(crate) fn mono_ms() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(now);
    since(*START).as_millis() as u64
}

/// Both clocks.
pub(crate) fn read() -> Now {
    Now::new(mono_ms(), now_ms())
}

/// One node's cluster time and safe time. Requests read them without a lock.
#[derive(Debug)]
pub(crate) struct ClusterClock {
    clock: Mutex<NodeClock>,
    time: ArcSwap<NodeTime>,
    /// The node's start, by the monotonic clock.
    started_ms: u64,
}

impl ClusterClock {
    /// The clock of a node that starts with this stored safe time.
    pub(crate) fn new(safe_ms: Option<u64>) -> Self {
        let clock = NodeClock::new(safe_ms, read());
        Self {
            time: ArcSwap::from_pointee(clock.time()),
            clock: Mutex::new(clock),
            started_ms: mono_ms(),
        }
    }

    /// The result of the last comparison with the peers.
    pub(crate) fn time(&self) -> NodeTime {
        **self.time.load()
    }

    /// Cluster time, in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        self.time().now_ms(read())
    }

    /// The cluster time of the node's start. It follows corrections of the clock.
    pub(crate) fn started_ms(&self, time: &NodeTime, now: Now) -> u64 {
        let uptime_ms = now.mono_ms.saturating_sub(self.started_ms);
        time.now_ms(now).saturating_sub(uptime_ms)
    }

    /// Safe time, in milliseconds since the Unix epoch.
    pub(crate) fn safe_ms(&self) -> u64 {
        self.time().safe_ms(read())
    }

    /// Changes the clock, and publishes the result.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut NodeClock, Now) -> T) -> T {
        let mut clock = self.clock.lock();
        let result = change(&mut clock, read());
        self.time.store(Arc::new(clock.time()));
        result
    }

    /// Lets two peers report a time that is a minute ahead.
    #[cfg(test)]
    pub(crate) fn skew(&self) {
        use annulet_protocol::{ids::NodeId, time::Sample};
        self.update(|clock, now| {
            let time_ms = now.wall_ms + 60_000;
            let took_ms = 0;
            for peer in [1, 2].map(NodeId) {
                clock.handle_sample(peer, Sample { time_ms, took_ms }, None, now);
            }
            clock.evaluate(2, now);
        });
    }
}
