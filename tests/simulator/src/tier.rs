//! How much of each seeded suite runs.
//!
//! | Variable | Effect |
//! |---|---|
//! | `TIER` | `quick` (the default) runs enough seeds for the coverage assertions; `long` runs all
//! |
//! | `FIRST_SEED` | the first seed, 0 by default; `make test-long` draws one at random |
//! | `SEEDS` | the number of seeds, whatever the tier |
//! | `SEED` | this one seed, or the first of `SEEDS` |

use std::ops::Range;

/// One of two values, by tier.
///
/// # Panics
/// If `TIER` names no tier.
pub fn by_tier<T>(quick: T, long: T) -> T {
    match std::env::var("TIER").as_deref() {
        Ok("long") => long,
        Ok("quick") | Err(_) => quick,
        Ok(other) => panic!("TIER={other} is neither quick nor long"),
    }
}

/// The seeds to run, for a suite with these counts in the two tiers.
pub fn seeds(quick: u64, long: u64) -> Range<u64> {
    let first = first_seed();
    let usual = number("SEED").map_or(by_tier(quick, long), |_| 1);
    first..first.saturating_add(number("SEEDS").unwrap_or(usual))
}

/// The seed at which suites start.
pub fn first_seed() -> u64 {
    number("SEED").or(number("FIRST_SEED")).unwrap_or(0)
}

/// The value of a numeric environment variable, if it is set.
///
/// # Panics
/// If it is not a number.
pub fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{variable}={text} is not a number")))
}
