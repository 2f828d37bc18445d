//! Benchmark results: a latency histogram and counters, of one process or merged from several.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Measurements, in nanoseconds.
#[derive(Clone, Debug)]
pub struct Tally {
    latency: Histogram<u64>,
    errors: BTreeMap<String, u64>,
    /// The first error message of each kind.
    reasons: BTreeMap<String, String>,
    /// Operations before the measurement, to which some of the process's CPU time belongs.
    pub warmup_operations: u64,
    /// Reads that found nothing.
    pub not_found: u64,
    /// Operations of an open loop that were due but never started, because no caller was free.
    pub unstarted: u64,
    /// The time from the start of measurement to the end of the last operation.
    pub elapsed: Duration,
}

/// The serializable form of a [`Tally`].
#[derive(Serialize, Deserialize)]
pub struct Packed {
    /// Pairs of latency and count.
    latency: Vec<(u64, u64)>,
    errors: BTreeMap<String, u64>,
    reasons: BTreeMap<String, String>,
    warmup_operations: u64,
    not_found: u64,
    unstarted: u64,
    elapsed_ns: u64,
}

impl Default for Tally {
    fn default() -> Self {
        let latency = Histogram::new_with_bounds(1, LATENCY_NS_MAX, SIGNIFICANT_DIGITS)
            .expect("the bounds are valid constants");
        Self {
            latency,
            errors: BTreeMap::new(),
            reasons: BTreeMap::new(),
            warmup_operations: 0,
            not_found: 0,
            unstarted: 0,
            elapsed: Duration::ZERO,
        }
    }
}

impl Tally {
    /// Records a successful operation.
    pub(crate) fn record(&mut self, latency: Duration) {
        let nanoseconds = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.latency.saturating_record(nanoseconds.max(1));
    }

    /// Counts a failed operation. Its latency is not recorded, since it would skew the histogram.
    pub(crate) fn record_error(&mut self, kind: &str, reason: impl FnOnce() -> String) {
        match self.errors.get_mut(kind) {
            Some(count) => *count += 1,
            None => {
                self.errors.insert(kind.to_owned(), 1);
                self.reasons.insert(kind.to_owned(), reason());
            }
        }
    }

    pub fn merge(&mut self, other: &Self) {
        let Self {
            latency,
            errors,
            reasons,
            warmup_operations,
            not_found,
            unstarted,
            elapsed,
        } = other;
        for value in latency.iter_recorded() {
            self.latency
                .saturating_record_n(value.value_iterated_to(), value.count_at_value());
        }
        for (kind, count) in errors {
            *self.errors.entry(kind.clone()).or_default() += count;
        }
        for (kind, reason) in reasons {
            let reasons = self.reasons.entry(kind.clone());
            reasons.or_insert_with(|| reason.clone());
        }
        self.warmup_operations += warmup_operations;
        self.not_found += not_found;
        self.unstarted += unstarted;
        self.elapsed = self.elapsed.max(*elapsed);
    }

    pub fn operations(&self) -> u64 {
        self.latency.len()
    }

    pub fn errors(&self) -> &BTreeMap<String, u64> {
        &self.errors
    }

    pub fn reasons(&self) -> &BTreeMap<String, String> {
        &self.reasons
    }

    pub fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }

    pub fn per_second(&self) -> f64 {
        match self.elapsed.as_secs_f64() {
            0.0 => 0.0,
            seconds => self.operations() as f64 / seconds,
        }
    }

    /// The latency at a quantile, in microseconds.
    pub fn quantile_us(&self, quantile: f64) -> f64 {
        microseconds(self.latency.value_at_quantile(quantile) as f64)
    }

    pub fn mean_us(&self) -> f64 {
        microseconds(self.latency.mean())
    }

    pub fn max_us(&self) -> f64 {
        microseconds(self.latency.max() as f64)
    }

    pub fn pack(&self) -> Packed {
        let values = self.latency.iter_recorded();
        Packed {
            latency: values
                .map(|value| (value.value_iterated_to(), value.count_at_value()))
                .collect(),
            errors: self.errors.clone(),
            reasons: self.reasons.clone(),
            warmup_operations: self.warmup_operations,
            not_found: self.not_found,
            unstarted: self.unstarted,
            elapsed_ns: u64::try_from(self.elapsed.as_nanos()).unwrap_or(u64::MAX),
        }
    }
}

impl Packed {
    pub fn unpack(self) -> Tally {
        let mut tally = Tally::default();
        for (value, count) in self.latency {
            tally.latency.saturating_record_n(value, count);
        }
        tally.errors = self.errors;
        tally.reasons = self.reasons;
        tally.warmup_operations = self.warmup_operations;
        tally.not_found = self.not_found;
        tally.unstarted = self.unstarted;
        tally.elapsed = Duration::from_nanos(self.elapsed_ns);
        tally
    }
}

/// Converts to microseconds, rounded to one decimal.
fn microseconds(nanoseconds: f64) -> f64 {
    (nanoseconds / 100.0).round() / 10.0
}

const SIGNIFICANT_DIGITS: u8 = 3;
/// An hour; no operation may take as long.
const LATENCY_NS_MAX: u64 = 3_600_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(latencies_us: impl IntoIterator<Item = u64>) -> Tally {
        let mut tally = Tally::default();
        for us in latencies_us {
            tally.record(Duration::from_micros(us));
        }
        tally
    }

    #[test]
    fn quantiles_are_right_to_three_digits() {
        let tally = tally(1..=10_000);
        for (quantile, expected) in [(0.5, 5_000.0), (0.99, 9_900.0), (0.999, 9_990.0)] {
            let us = tally.quantile_us(quantile);
            assert!((us / expected - 1.0).abs() < 0.002, "{quantile}: {us}");
        }
    }

    #[test]
    fn merging_packed_tallies_is_counting_them_together() {
        let mut one = tally((1..=1000).step_by(2));
        one.record_error("Timeout", || "the first".into());
        one.not_found = 3;
        one.elapsed = Duration::from_secs(2);
        let mut other = tally((2..=1000).step_by(2));
        other.record_error("Timeout", || "another one".into());
        other.record_error("Overloaded", || "too much".into());
        other.unstarted = 4;
        other.elapsed = Duration::from_secs(1);

        let mut merged = Tally::default();
        for part in [one, other] {
            merged.merge(&part.pack().unpack());
        }
        assert_eq!(merged.operations(), 1000);
        assert_eq!(merged.errors()["Timeout"], 2);
        assert_eq!(merged.error_count(), 3);
        let reasons = [("Timeout", "the first"), ("Overloaded", "too much")];
        let reasons = reasons.map(|(kind, reason)| (kind.to_owned(), reason.to_owned()));
        assert_eq!(*merged.reasons(), BTreeMap::from(reasons));
        assert_eq!((merged.not_found, merged.unstarted), (3, 4));
        assert_eq!(merged.per_second(), 500.0);
        let whole = tally(1..=1000);
        assert!((merged.quantile_us(0.99) / whole.quantile_us(0.99) - 1.0).abs() < 0.002);
    }
}
