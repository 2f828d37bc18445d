//! The budget for hedging: asking another replica although the first may still respond.
//!
//! This follows Dean and Barroso, "The Tail at Scale" (2013). It cuts tail latency for a few
//! percent of extra load. At most one read or prepare in twenty is hedged, and none while a node
//! reports overload.

/// Hundredths of a hedge that one read or prepare earns.
const EARNED: u32 = 5;
/// Hundredths of a hedge that one hedge costs.
const COST: u32 = 100;
/// The budget's capacity, in hundredths of a hedge.
const SAVED_MAX: u32 = 1_000;
/// How long hedging stops after a node reports overload.
const QUIET_MS: u64 = 1_000;

/// The remaining hedging budget of one client.
#[derive(Clone, Debug, Default)]
pub struct Hedging {
    saved: u32,
    quiet_until_ms: u64,
}

impl Hedging {
    /// The budget of a new client. It must find the frozen nodes that others already avoid.
    pub fn initial() -> Self {
        Self {
            saved: 2 * COST,
            quiet_until_ms: 0,
        }
    }

    /// Suspends hedging, because a node reported overload.
    pub fn record_overload(&mut self, now_ms: u64) {
        self.quiet_until_ms = now_ms + QUIET_MS;
    }

    /// Credits the budget for one read or prepare.
    pub fn earn(&mut self) {
        self.saved = (self.saved + EARNED).min(SAVED_MAX);
    }

    /// Whether the budget has a hedge, and no node has recently reported overload.
    pub fn may_spend(&self, now_ms: u64) -> bool {
        now_ms >= self.quiet_until_ms && self.saved >= COST
    }

    /// Takes one hedge out of the budget, if it [may](Self::may_spend).
    pub fn spend(&mut self, now_ms: u64) -> bool {
        let may = self.may_spend(now_ms);
        self.saved -= COST * u32::from(may);
        may
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_read_in_twenty_is_hedged_and_none_under_overload() {
        let mut hedging = Hedging::default();
        let hedges = (0..10_000).filter(|_| {
            hedging.earn();
            hedging.spend(5)
        });
        assert_eq!(hedges.count(), 500);
        (0..1_000).for_each(|_| hedging.earn());
        hedging.record_overload(5);
        assert!(!hedging.spend(5 + QUIET_MS - 1));
        assert!(hedging.spend(5 + QUIET_MS));
    }
}
