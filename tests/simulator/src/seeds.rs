//! Runs many seeds of the simulator, as [`tier`] selects them. `SEED=n` replays one with its trace.
#![expect(
    clippy::disallowed_methods,
    reason = "the elapsed time is only printed, and nothing depends on it"
)]

use crate::pins::report_stale;
use crate::sim::{Coverage, Options, run};
use crate::tier::{self, number};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// The number of failures after which a run stops.
const FAILURES_MAX: usize = 10;
/// A seed that takes this long is named.
const SLOW_SECONDS: u64 = 30;
/// The locks cannot be poisoned, because the panics of seeds are caught.
const NO_PANIC: &str = "no thread panics while it holds the lock";

/// The long tier's seeds of the suites whose faults are injected. They are also the budgets within
/// which those faults must be detected.
pub mod long {
    /// Without further features.
    pub const PLAIN: u64 = 3_600;
    /// With membership changes.
    pub const MEMBERS: u64 = 800;
    /// With batches.
    pub const BATCHES: u64 = 400;
    /// With anti-entropy, as the product runs.
    pub const REPAIR: u64 = 2_400;
    /// With bucket moves.
    pub const MOVES: u64 = 600;

    // With fewer, no tier would check how often events occur.
    const _: () = assert!(PLAIN >= crate::sim::Coverage::RUNS_CHECKED_MIN);
}

/// Seeds of one test.
#[derive(Clone, Copy, Debug)]
pub struct Seeds {
    /// The name of the test, for the replay command.
    pub test: &'static str,
    /// How they are run.
    pub options: Options,
    /// Seeds of the long tier.
    pub count: u64,
    /// Seeds of the short tier. They should be enough for all but the rarest events to happen.
    pub covered: u64,
    /// Returns the required events that did not occur.
    pub missing: fn(&Coverage) -> Vec<String>,
}

impl Seeds {
    /// Runs them on all cores.
    ///
    /// # Panics
    /// If a seed violates an invariant, or a required event never occurs.
    pub fn run(&self) {
        self.run_with_pins(&[]);
    }

    /// Like [`Self::run`]. `pins` are further seeds that have reached rare events. An outdated one
    /// only costs time, because the search then continues with the seeds of the long tier.
    ///
    /// # Panics
    /// As [`Self::run`] does.
    pub fn run_with_pins(&self, pins: &[u64]) {
        if let (Some(seed), None) = (number("SEED"), number("SEEDS")) {
            return self.replay(seed);
        }
        let range = tier::seeds(self.covered, self.count);
        let seeds = range.end - range.start;
        let began = Instant::now();
        let next = AtomicU64::new(range.start);
        let coverage = Mutex::new(Coverage::default());
        let failed = Mutex::new(Vec::new());
        let threads = std::thread::available_parallelism().map_or(1, |n| n.get());
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| {
                    while failed.lock().expect(NO_PANIC).len() < FAILURES_MAX {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= range.end {
                            break;
                        }
                        match self.attempt(seed) {
                            Ok(of_seed) => coverage.lock().expect(NO_PANIC).merge(&of_seed),
                            Err(why) => failed.lock().expect(NO_PANIC).push((seed, why)),
                        }
                    }
                });
            }
        });
        let mut failed = failed.into_inner().expect(NO_PANIC);
        failed.sort();
        for (seed, why) in &failed {
            println!("seed {seed}: {why}\n{}\n", self.how_to_replay(*seed));
        }
        assert!(
            failed.is_empty(),
            "{} seeds failed, see above",
            failed.len()
        );
        let coverage = coverage.into_inner().expect(NO_PANIC);
        let took_s = began.elapsed().as_secs_f64();
        let rate = seeds as f64 / took_s;
        println!(
            "{seeds} seeds in {took_s:.0} s on {threads} threads, {rate:.0} a second: {range:?}"
        );
        println!("{coverage}");
        if seeds >= self.covered {
            let rest = range.end..range.start.saturating_add(self.count);
            self.complete_coverage(coverage, pins, rest);
        }
    }

    /// Runs more seeds until every required event has happened.
    fn complete_coverage(&self, mut coverage: Coverage, pins: &[u64], rest: Range<u64>) {
        let mut more = pins.iter().copied().chain(rest);
        let mut missing = (self.missing)(&coverage);
        while !missing.is_empty() {
            let Some(seed) = more.next() else {
                panic!("never happened in {} seeds: {missing:#?}", self.count);
            };
            match self.attempt(seed) {
                Ok(of_seed) => coverage.merge(&of_seed),
                Err(why) => panic!("seed {seed}: {why}\n{}", self.how_to_replay(seed)),
            }
            let left = (self.missing)(&coverage);
            for event in missing.iter().filter(|event| !left.contains(event)) {
                if !pins.contains(&seed) {
                    report_stale(&format!("pin seed {seed} for {event}"));
                }
            }
            missing = left;
        }
    }

    /// Runs a seed; a panic anywhere in it is a failure like any other.
    fn attempt(&self, seed: u64) -> Result<Coverage, String> {
        let began = Instant::now();
        let outcome = catch_unwind(AssertUnwindSafe(|| run(seed, self.options)));
        if began.elapsed().as_secs() >= SLOW_SECONDS {
            println!("seed {seed} took {:.0?}", began.elapsed());
        }
        match outcome {
            Ok(Ok(report)) => Ok(report.coverage),
            Ok(Err(violation)) => Err(format!("{}: {}", violation.oracle, violation.detail)),
            Err(_) => Err("the run panicked, see above".into()),
        }
    }

    fn how_to_replay(&self, seed: u64) -> String {
        format!(
            "replay: SEED={seed} cargo nextest run --cargo-profile quick -p annulet-simulator \
             --no-capture -E 'test(={})'",
            self.test
        )
    }

    fn replay(&self, seed: u64) {
        let traced = Options {
            traced: true,
            ..self.options
        };
        match run(seed, traced) {
            Ok(report) => {
                println!("{}", report.trace.join("\n"));
                println!("seed {seed} passes every oracle; hash {:016x}", report.hash);
            }
            Err(violation) => {
                println!("{}", violation.trace.join("\n"));
                panic!("seed {seed}: {}: {}", violation.oracle, violation.detail);
            }
        }
    }

    /// Checks determinism: runs each seed twice with a trace, and once without.
    ///
    /// # Panics
    /// If the runs differ.
    pub fn check_determinism(&self, seeds: &[u64]) {
        for seed in seeds {
            let traced = Options {
                traced: true,
                ..self.options
            };
            let first = run(*seed, traced).expect("the seed passes every oracle");
            let second = run(*seed, traced).expect("the seed passes every oracle");
            assert_eq!(first.trace, second.trace, "seed {seed}");
            let silent = run(*seed, self.options).expect("the seed passes every oracle");
            assert_eq!(
                first.hash, silent.hash,
                "seed {seed}: tracing changes the run"
            );
            assert_eq!(first.coverage, silent.coverage, "seed {seed}");
        }
    }
}
