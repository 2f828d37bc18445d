//! The client's only access to system clocks and randomness.
#![expect(
    clippy::disallowed_methods,
    reason = "this is the client's clock and randomness module"
)]

use crate::platform::boot_us;
use annulet_coordinator::client::Now;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::ids::{ChangeId, Incarnation};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

/// The client's clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    started: Instant,
    started_boot_us: u64,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self {
            started: Instant::now(),
            started_boot_us: boot_us(),
        }
    }

    /// The current monotonic and wall-clock time.
    pub(crate) fn now(&self) -> Now {
        let wall = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Now {
            mono_ms: self.mono_ms(),
            wall_ms: wall.as_millis() as u64,
            fraction_us: (wall.subsec_micros() % 1_000) as u16,
        }
    }

    /// Milliseconds since the clock was started. Costs half as much as [`Clock::now`].
    pub(crate) fn mono_ms(&self) -> u64 {
        self.mono_us() / 1_000
    }

    /// Microseconds since the clock was started.
    pub(crate) fn mono_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    /// As [`Clock::mono_ms`], plus the time for which the machine has been suspended.
    pub(crate) fn boot_ms(&self) -> u64 {
        let boot_us = boot_us().wrapping_sub(self.started_boot_us);
        // A runtime whose time is paused runs ahead of the system.
        boot_us.max(self.mono_us()) / 1_000
    }

    /// Converts monotonic milliseconds to a tokio `Instant`.
    pub(crate) fn instant(&self, mono_ms: u64) -> Instant {
        self.started + Duration::from_millis(mono_ms)
    }
}

/// A fresh incarnation.
pub(crate) fn incarnation() -> Result<Incarnation> {
    let mut bytes = [0; 16];
    fill(&mut bytes)?;
    Ok(Incarnation(bytes))
}

/// A random id for a metadata change.
pub(crate) fn change() -> Result<ChangeId> {
    let mut bytes = [0; 16];
    fill(&mut bytes)?;
    Ok(ChangeId(bytes))
}

/// A random seed for jitter and the order of seed nodes. It need not be unique.
pub(crate) fn seed() -> Result<u64> {
    let mut bytes = [0; 8];
    fill(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

fn fill(bytes: &mut [u8]) -> Result<()> {
    getrandom::fill(bytes)
        .map_err(|e| Error::new(ErrorKind::Internal, format!("cannot get random bytes: {e}")))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_clock_of_locks_counts_a_suspension() {
        let mut clock = super::Clock::start();
        clock.started_boot_us = clock.started_boot_us.wrapping_sub(3_600_000_000);
        assert!(clock.mono_ms() < 3_600_000 && clock.boot_ms() >= 3_600_000);
    }
}
