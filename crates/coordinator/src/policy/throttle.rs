//! Adaptive throttling: the share of requests that is sent to a node that reports overload.
//!
//! Each node independently rejects requests that it cannot serve in time. An operation that needs
//! two of three replicas is then usually rejected by one node and served in vain by another: if
//! each node accepts a third of its requests, only a quarter of the work is useful. Clients
//! therefore shed load before sending, as in the adaptive throttling of "Site Reliability
//! Engineering", chapter 21 (Beyer et al., 2016).
//!
//! The admitted share is cut by the share that was rejected, and grows slowly while rejections are
//! rare. One random draw decides for all replicas of an operation, so equally loaded replicas
//! either all receive it or none does.

use annulet_protocol::message::{Answer, Refusal, RefusalKind};

/// The interval between adjustments of the admitted share.
const STEP_MS: u64 = 100;
/// The scale of shares and random draws.
pub const WHOLE: u64 = 1_000;
/// The lowest admitted share, which lets the client notice a recovery.
const PASSES_MIN: u64 = 20;
/// The tolerated share of refusals. A node at full capacity always refuses some.
const REFUSED_FINE: u64 = WHOLE / 16;
/// This many replies with refusals are ignored after a calm period. A node that stalled refuses its
/// whole backlog, which at a low request rate may be every request.
const REFUSED_FEW: u64 = 4;
/// The time without refusals that counts as a calm period.
const CALM_MS: u64 = 1_000;
/// Steps without a reply after which a node is assumed to be healthy.
const SILENT_STEPS: u64 = 10;
/// Healthy steps after which the admitted share grows faster.
const WELL_STEPS: u32 = 10;
/// Enough growth steps to admit everything.
const GROWTH_STEPS_MAX: u64 = 64;

/// The admitted share and recent rejections for one node and one message class.
#[derive(Clone, Copy, Debug)]
pub struct Throttle {
    /// The admitted share.
    passes: u64,
    /// Messages since the last adjustment.
    taken: u64,
    refused: u64,
    judged_ms: u64,
    /// Steps since the last cut.
    well: u32,
    /// Replies with refusals since the last calm period, and the time of the latest.
    in_a_row: u64,
    refused_ms: u64,
}

/// How many of a message's operations this answer refuses because of overload.
pub fn refused(answer: &Answer, operations: usize) -> u64 {
    let too_much =
        |refusal: &&Refusal| matches!(refusal.kind, RefusalKind::Overloaded | RefusalKind::TooLate);
    let refused = match answer {
        Answer::Refused(refusal) if too_much(&refusal) => operations,
        Answer::FoundMany(found) => found.refusals.iter().filter(too_much).count(),
        Answer::WrittenMany(written) => written.refusals.iter().filter(too_much).count(),
        _ => 0,
    };
    refused.min(operations) as u64
}

impl Default for Throttle {
    fn default() -> Self {
        Self {
            passes: WHOLE,
            taken: 0,
            refused: 0,
            judged_ms: 0,
            well: 0,
            in_a_row: 0,
            refused_ms: 0,
        }
    }
}

impl Throttle {
    /// Records how many operations of a reply were accepted, and how many refused as overload.
    pub fn record(&mut self, taken: u64, refused: u64, now_ms: u64) {
        if refused > 0 {
            if now_ms >= self.refused_ms + CALM_MS {
                self.in_a_row = 0;
            }
            self.in_a_row += 1;
            self.refused_ms = now_ms;
        }
        if self.in_a_row > REFUSED_FEW {
            self.refused += refused;
        } else {
            self.taken += refused;
        }
        self.taken += taken;
        self.evaluate(now_ms);
    }

    /// Whether to shed an operation with this random draw, which is below [`WHOLE`].
    pub fn holds(&mut self, draw: u64, now_ms: u64) -> bool {
        self.evaluate(now_ms);
        draw >= self.passes
    }

    fn evaluate(&mut self, now_ms: u64) {
        let since_ms = now_ms.saturating_sub(self.judged_ms);
        let all = self.taken + self.refused;
        let is_calm = now_ms >= self.refused_ms + CALM_MS;
        // Without replies, adjust only after a long silence.
        let steps = match since_ms / STEP_MS {
            steps if steps > SILENT_STEPS => steps,
            // A client with few calls recovers as soon as a busy one.
            steps if all > 0 && is_calm => steps,
            steps if all > 0 => steps.min(1),
            _ => 0,
        };
        if steps == 0 {
            return;
        }
        let refused = self.refused * WHOLE / all.max(1);
        if refused > REFUSED_FINE {
            // Replies arrive in bursts, so the cut is damped.
            let cut = self.passes * refused / WHOLE / 4;
            self.passes = (self.passes - cut).max(PASSES_MIN);
            self.well = 0;
        } else {
            for _ in 0..steps.min(GROWTH_STEPS_MAX) {
                self.grow();
            }
        }
        self.taken = 0;
        self.refused = 0;
        self.judged_ms = now_ms;
    }

    /// Grows the share slowly while it is near the node's capacity, and then faster.
    fn grow(&mut self) {
        self.well = self.well.saturating_add(1);
        let part = if self.well > WELL_STEPS { 8 } else { 40 };
        let more = self.passes / part + WHOLE / 400;
        self.passes = (self.passes + more).min(WHOLE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers `asked` requests per 10 ms to a node that accepts `room` per 10 ms. Returns how many
    /// were sent and how many were accepted in the last of `seconds`.
    fn ask(
        throttle: &mut Throttle,
        seconds: std::ops::Range<u64>,
        asked: u64,
        room: u64,
    ) -> (u64, u64) {
        let mut sent = 0;
        let mut taken = 0;
        let last_ms = seconds.end * 1_000 - 1_000;
        for now_ms in (seconds.start * 1_000..seconds.end * 1_000).step_by(10) {
            if now_ms == last_ms {
                sent = 0;
                taken = 0;
            }
            let passes = (0..asked).filter(|n| {
                let draw = (n * 617 + now_ms * 389) % WHOLE;
                !throttle.holds(draw, now_ms)
            });
            let passed = passes.count() as u64;
            throttle.record(passed.min(room), passed.saturating_sub(room), now_ms);
            sent += passed;
            taken += passed.min(room);
        }
        (sent, taken)
    }

    #[test]
    fn throttle_tracks_node_capacity_and_lifts_on_recovery() {
        let mut throttle = Throttle::default();
        assert_eq!(ask(&mut throttle, 0..2, 10, 20), (1_000, 1_000));
        let (sent, taken) = ask(&mut throttle, 2..5, 80, 20);
        assert!((1_800..2_600).contains(&sent), "{sent}");
        assert!(taken > 1_700, "{taken}");
        let all = ask(&mut throttle, 5..8, 80, 100);
        assert_eq!(all, (8_000, 8_000));
    }

    #[test]
    fn node_that_refuses_everything_is_still_probed() {
        let mut throttle = Throttle::default();
        let (sent, _) = ask(&mut throttle, 0..5, 100, 0);
        assert!((100..500).contains(&sent), "{sent}");
        let (_, taken) = ask(&mut throttle, 5..10, 100, 100);
        assert_eq!(taken, 10_000, "throttling must end once the node recovers");
    }

    #[test]
    fn low_rate_client_recovers_within_seconds() {
        let mut throttle = Throttle::default();
        ask(&mut throttle, 0..5, 100, 0);
        for now_ms in (5_000..10_000).step_by(400) {
            throttle.record(1, 0, now_ms);
        }
        assert!(!throttle.holds(WHOLE - 1, 10_000));
    }

    #[test]
    fn old_or_rare_refusals_do_not_throttle() {
        let mut throttle = Throttle::default();
        (0..100).for_each(|_| throttle.record(0, 1, 0));
        assert!(throttle.holds(WHOLE * 4 / 5, STEP_MS));
        assert!(!throttle.holds(WHOLE - 1, 100 * STEP_MS));
        (0..10).for_each(|_| throttle.record(97, 3, 101 * STEP_MS));
        assert!(!throttle.holds(WHOLE - 1, 102 * STEP_MS));
    }

    #[test]
    fn low_rate_client_is_throttled_only_by_sustained_refusals() {
        let mut throttle = Throttle::default();
        let mut holds_after_one = |now_ms| {
            throttle.record(0, 100, now_ms);
            throttle.holds(WHOLE - 1, now_ms)
        };
        for from_ms in [5_000, 10_000] {
            let mut moments = (from_ms..).step_by(STEP_MS as usize);
            for now_ms in moments.by_ref().take(REFUSED_FEW as usize) {
                assert!(!holds_after_one(now_ms), "at {now_ms}");
            }
            assert!(moments.next().is_some_and(&mut holds_after_one));
        }
    }

    #[test]
    fn overload_refusals_count_per_key_up_to_the_number_requested() {
        let refusal = |kind| Answer::Refused(Refusal::new(kind, ""));
        let busy = refusal(RefusalKind::Overloaded);
        let other = refusal(RefusalKind::Corrupt);
        assert_eq!((refused(&busy, 200), refused(&other, 200)), (200, 0));
        let each = [busy.clone(), other, busy];
        let found = Answer::FoundMany(annulet_protocol::batch::FoundMany::new(&each));
        let written = Answer::WrittenMany(annulet_protocol::batch::WrittenMany::new(&each));
        for some in [found, written] {
            assert_eq!((refused(&some, 3), refused(&some, 1)), (2, 1));
        }
    }
}
