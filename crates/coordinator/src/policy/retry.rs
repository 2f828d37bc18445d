//! The retry budget and the backoff between attempts.
//!
//! The budget is a token bucket modelled on Finagle's `RetryBudget`. Each first attempt earns a
//! tenth of a retry, so retries never add more than a tenth to the load of struggling nodes. A
//! small reserve lets a client with little traffic retry too.

use annulet_protocol::ids::OpId;

/// Tenths of a retry that one first attempt earns.
const EARNED: u32 = 1;
/// Tenths of a retry that one retry costs.
const COST: u32 = 10;
/// The budget's initial level and capacity, in tenths of a retry.
const RESERVE: u32 = 1_000;
/// Shortest wait before the second attempt.
const BACKOFF_MS_MIN: u64 = 5;
/// Longest wait between two attempts.
const BACKOFF_MS_MAX: u64 = 500;
/// The longest pause before reconnecting to an unreachable node.
pub const RECONNECT_MS_MAX: u64 = 1_000;
/// The most attempts per replica, for one operation under one view. Their backoff spans one to two
/// seconds. That exceeds [`RECONNECT_MS_MAX`], so the operation tries to connect at least once.
/// After that it gives up on the replica instead of waiting for the deadline, unless that is a new
/// replica that is getting ready.
pub const TRIES_MAX: u32 = 11;

/// The number of retries that a client may still make.
#[derive(Clone, Debug)]
pub struct RetryBudget {
    tenths: u32,
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self { tenths: RESERVE }
    }
}

impl RetryBudget {
    /// Credits the budget for a first attempt.
    pub fn earn(&mut self) {
        self.tenths = (self.tenths + EARNED).min(RESERVE);
    }

    /// Takes one retry out, if there is one.
    pub fn spend(&mut self) -> bool {
        match self.tenths.checked_sub(COST) {
            Some(rest) => {
                self.tenths = rest;
                true
            }
            None => false,
        }
    }
}

/// The backoff before attempt `tries + 1`: exponential, with up to half subtracted as jitter, and
/// at least the `asked_ms` that the node requested.
pub fn backoff_ms(op: &OpId, tries: u32, asked_ms: Option<u32>) -> u64 {
    let doubled = BACKOFF_MS_MIN.saturating_mul(1 << tries.saturating_sub(1).min(16));
    let whole = doubled.min(BACKOFF_MS_MAX);
    let spread = mix(op, tries) % (whole / 2 + 1);
    u64::from(asked_ms.unwrap_or(0)).max(whole - spread)
}

/// A pseudo-random number determined by the operation and the salt.
pub fn mix(op: &OpId, salt: u32) -> u64 {
    let client = u128::from_be_bytes(op.client.0);
    let mut x = (client as u64) ^ ((client >> 64) as u64);
    x ^= op.sequence.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (u64::from(salt) << 32);
    // The finaliser of splitmix64.
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_stay_a_tenth_of_the_first_attempts_once_the_reserve_is_gone() {
        let mut budget = RetryBudget::default();
        while budget.spend() {}
        let retries = (0..10_000).filter(|_| {
            budget.earn();
            budget.spend()
        });
        let retries = retries.count();
        assert!((990..=1_000).contains(&retries), "{retries}");
    }

    #[test]
    fn total_backoff_outlasts_the_longest_reconnect_pause() {
        for sequence in 0..1_000 {
            let op = OpId {
                sequence,
                ..OpId::default()
            };
            let waits = (1..TRIES_MAX).map(|tries| backoff_ms(&op, tries, None));
            let all: u64 = waits.sum();
            assert!((RECONNECT_MS_MAX..=2_200).contains(&all), "{all}");
        }
    }

    #[test]
    fn backoff_grows_has_jitter_and_honors_retry_after() {
        let op = |sequence| OpId {
            sequence,
            ..OpId::default()
        };
        let waits: Vec<_> = (1..12)
            .map(|tries| backoff_ms(&op(1), tries, None))
            .collect();
        assert!(
            waits.iter().all(|wait| (2..=BACKOFF_MS_MAX).contains(wait)),
            "{waits:?}"
        );
        assert!(waits[10] >= 250);
        let spread: std::collections::BTreeSet<_> =
            (0..100).map(|n| backoff_ms(&op(n), 9, None)).collect();
        assert!(spread.len() > 50);
        assert_eq!(backoff_ms(&op(1), 1, Some(900)), 900);
    }
}
