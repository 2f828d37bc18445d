//! When a client replaces connections that a NAT or a firewall may have dropped without a reset.
//!
//! Such connections are usually dropped together, and finding each by its own timeout would lose a
//! call for each. Requests in flight continue on a replaced connection, so a wrong guess only costs
//! a handshake.

use crate::client::Now;

/// The driver calls [`Reconnects::handle_heartbeat`] at least this often.
pub const HEARTBEAT_MS: u64 = 5_000;

/// The evidence of one client that its connections are dead.
#[derive(Debug, Default)]
pub struct Reconnects {
    heartbeat: Option<Now>,
    /// Failures before this time are ignored.
    next_ms: u64,
}

impl Reconnects {
    /// Returns whether the process was frozen, in which case it replaces all connections. The wall
    /// clock counts too, because the monotonic clock stops while a machine is suspended.
    pub fn handle_heartbeat(&mut self, now: Now) -> bool {
        self.heartbeat.replace(now).is_some_and(|last| {
            now.mono_ms > last.mono_ms + FROZEN_MS || now.wall_ms > last.wall_ms + FROZEN_MS
        })
    }

    /// Takes a call that failed for lack of responses. `silences` lists since when each open
    /// connection has owed a response. Returns a time if the connections without a response after
    /// it are to be replaced.
    pub fn handle_failure<I: IntoIterator<Item = u64>>(
        &mut self,
        silences: impl FnOnce() -> I,
        timeout_ms: u64,
        now_ms: u64,
    ) -> Option<u64> {
        if now_ms < self.next_ms {
            return None;
        }
        let is_long = |since_ms: &u64| since_ms + SILENT_MS.min(timeout_ms / 2) <= now_ms;
        // The latest, because a cancelled read may have left a much older one.
        let since_ms = silences().into_iter().filter(is_long).max();
        self.next_ms = now_ms + since_ms.map_or(SEARCH_AGAIN_MS, |_| REPLACE_AGAIN_MS);
        since_ms
    }
}

const FROZEN_MS: u64 = HEARTBEAT_MS + 2_000;
/// A silence that is suspicious even if the call's timeout is long.
const SILENT_MS: u64 = 1_000;
/// The search visits every connection, and the keys of a batch fail together.
const SEARCH_AGAIN_MS: u64 = 10;
/// Limits the handshakes that an overloaded cluster gets.
const REPLACE_AGAIN_MS: u64 = 5_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_in_either_clock_is_one_freeze() {
        let mut reconnects = Reconnects::default();
        for (mono_ms, wall_ms, expected) in [
            (0, 100_000, false),
            (5_500, 105_500, false),
            (5_501, 125_000, true),
            (5_502, 0, false),
            (25_000, 1, true),
            (25_001, 2, false),
        ] {
            assert_eq!(
                reconnects.handle_heartbeat(Now::new(mono_ms, wall_ms)),
                expected
            );
        }
    }

    #[test]
    fn only_a_long_silence_replaces_connections_and_not_often() {
        let mut reconnects = Reconnects::default();
        let mut fail = |since_ms, now_ms| reconnects.handle_failure(|| since_ms, 400, now_ms);
        assert_eq!(fail(vec![], 500), None);
        assert_eq!(fail(vec![900], 1_000), None);
        assert_eq!(fail(vec![5, 900, 1_050], 1_100), Some(900));
        assert_eq!(fail(vec![1_200], 6_000), None);
        assert_eq!(fail(vec![1_200], 6_100), Some(1_200));
    }
}
