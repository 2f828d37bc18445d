//! Checks that the oracles detect deliberately injected bugs.

use super::{Fault, Options, VARIANT, run};
use crate::pins::check_pin;
use crate::seeds::long;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};

/// The oracles that detect data lost with a replica, or during a move.
pub const LOST: &[&str] = &[
    "lost",
    "monotonic",
    "linearizable",
    "resurrected",
    "session",
    "dropped",
];

/// Runs seeds until one violates one of these oracles, which are the ones that the fault is about:
/// a detection by accident may not last. The search starts at `hint`, a seed that has detected the
/// fault, so an outdated hint only costs time.
///
/// # Panics
/// If no seed does.
pub fn assert_detected(hint: u64, fault: Fault, oracles: &[&str]) {
    let options = Options {
        fault,
        ..Options::default()
    };
    search(options, hint, long::PLAIN, oracles);
}

/// The same as [`assert_detected`] in runs with membership changes.
///
/// # Panics
/// If none does.
pub fn assert_detected_with_members(hint: u64, fault: Fault, oracles: &[&str]) {
    let options = Options {
        fault,
        elastic: true,
        ..Options::default()
    };
    search(options, hint, long::MEMBERS, oracles);
}

/// The same as [`assert_detected`] in runs with batches.
///
/// # Panics
/// If none does.
pub fn assert_detected_with_batches(hint: u64, fault: Fault, oracles: &[&str]) {
    let options = Options {
        fault,
        batches: true,
        ..Options::default()
    };
    search(options, hint, long::BATCHES, oracles);
}

/// The same as [`assert_detected`] in runs with anti-entropy, crash recovery and purging.
///
/// # Panics
/// If none does.
pub fn assert_detected_with_repair(hint: u64, fault: Fault, oracles: &[&str]) {
    let options = Options {
        fault,
        repair: true,
        ..Options::default()
    };
    search(options, hint, long::REPAIR, oracles);
}

/// The same as [`assert_detected`] in runs with bucket moves.
///
/// # Panics
/// If none does.
pub fn assert_detected_with_moves(hint: u64, fault: Fault, oracles: &[&str]) {
    let options = Options {
        fault,
        repair: true,
        bucket_moves: true,
        ..Options::default()
    };
    search(options, hint, long::MOVES, oracles);
}

/// The `seeds` seeds of a search. The first quarter are `hint` and its variants, because a scenario
/// that has shown a rare fault is far likelier than another to show it again.
fn candidates(hint: u64, seeds: u64) -> Vec<u64> {
    let variants = (0..seeds / 4).map(|number| hint + number * VARIANT);
    variants.chain(0..seeds - seeds / 4).collect()
}

fn search(options: Options, hint: u64, seeds: u64, oracles: &[&str]) {
    let fault = options.fault;
    let candidates = candidates(hint, seeds);
    let seed = |turn: u64| candidates[turn as usize];
    let next = AtomicU64::new(0);
    let first = AtomicU64::new(u64::MAX);
    let threads = std::thread::available_parallelism().map_or(1, |n| n.get());
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let turn = next.fetch_add(1, Ordering::Relaxed);
                    if turn >= seeds.min(first.load(Ordering::Relaxed)) {
                        break;
                    }
                    if attempt(seed(turn), options).is_some_and(|oracle| oracles.contains(&oracle))
                    {
                        first.fetch_min(turn, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    let first = first.into_inner();
    assert!(first < seeds, "{fault:?} was not detected in {seeds} seeds");
    let oracle = attempt(seed(first), options).expect("the violation did not reproduce");
    println!(
        "{fault:?}: detected by `{oracle}` at seed {}, after {} seeds",
        seed(first),
        first + 1
    );
    check_pin(&format!("{fault:?}"), hint, seed(first));
}

/// The oracle that a seed violates.
fn attempt(seed: u64, options: Options) -> Option<&'static str> {
    match catch_unwind(AssertUnwindSafe(|| run(seed, options))) {
        Ok(result) => result.err().map(|violation| violation.oracle),
        Err(_) => Some("panic"),
    }
}
