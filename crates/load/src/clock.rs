//! The only place of this crate that reads the clock.
#![expect(
    clippy::disallowed_methods,
    reason = "measuring is all that this crate does; everything else takes the time from here"
)]

use std::time::{Duration, Instant};

/// The monotonic clock, for measuring.
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Blocks the thread.
pub(crate) fn pause(duration: Duration) {
    std::thread::sleep(duration);
}
