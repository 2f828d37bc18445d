//! How much of each seeded suite runs.
//!
//! | Variable | Effect |
//! |---|---|
//! | `TIER` | `first` (default): a few seeds; `short` or `rest`: enough for coverage; `long`: all |
//! | `FIRST_SEED` | the first seed, 0 by default; `make test-long` draws one at random |
//! | `SEEDS` | the number of seeds, whatever the tier |
//! | `SEED` | this one seed, or the first of `SEEDS` |

use std::ops::Range;

/// The seeds of each suite in the first tier, which is not optimised.
const FEW_SEEDS: u64 = 3;

/// One of two values. The first tier is a part of the short one.
///
/// # Panics
/// If `TIER` names no tier.
pub fn by_tier<T>(short: T, long: T) -> T {
    match std::env::var("TIER").as_deref() {
        Ok("long") => long,
        Ok("first" | "rest" | "short") | Err(_) => short,
        Ok(other) => panic!("TIER must be first, rest, short or long, not {other}"),
    }
}

/// The seeds to run, for a suite with these counts in the short and the long tier.
pub fn seeds(short: u64, long: u64) -> Range<u64> {
    let first = first_seed();
    let is_first_tier = std::env::var("TIER").map_or(true, |tier| tier == "first");
    let short = if is_first_tier { FEW_SEEDS } else { short };
    let usual = number("SEED").map_or(by_tier(short, long), |_| 1);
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
