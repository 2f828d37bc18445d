//! Detects stalls of the whole machine.
//!
//! The host of a virtual machine takes its processors away for milliseconds at a time, especially
//! during heavy disk writes. That inflates the latency of in-flight operations for reasons
//! unrelated to the benchmark. A real-time thread detects it by sleeping briefly in a loop, because
//! only such a stall can make it wake late.
#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]

use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

/// How long the thread sleeps.
const SLEEP: Duration = Duration::from_micros(200);
/// The wake-up delay that is still normal.
const JITTER_MAX: Duration = Duration::from_millis(1);

/// The start and end of each stall, in order.
static SEEN: Mutex<Vec<(Instant, Instant)>> = Mutex::new(Vec::new());
static WATCH: Once = Once::new();

/// Starts the detector, once per process. It detects nothing without the permission to set
/// real-time priority, which root has.
pub fn watch() {
    WATCH.call_once(|| {
        std::thread::spawn(|| {
            if set_realtime_priority() {
                see();
            }
        });
    });
}

/// The total stall time between two instants.
pub fn within(from: Instant, until: Instant) -> Duration {
    overlap(&seen(), from, until)
}

fn overlap(seen: &[(Instant, Instant)], from: Instant, until: Instant) -> Duration {
    let first = seen.partition_point(|(_, end)| *end <= from);
    let there = seen[first..].iter().take_while(|(begin, _)| *begin < until);
    there
        .map(|(begin, end)| until.min(*end) - from.max(*begin))
        .sum()
}

/// Gives this thread real-time priority, and returns whether that was permitted.
#[cfg(target_os = "linux")]
fn set_realtime_priority() -> bool {
    use std::process::{Command, Stdio};
    let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
    let mut command = Command::new("chrt");
    command.args(["--fifo", "--pid", "50", &thread]);
    let done = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    done.is_ok_and(|status| status.success())
}

#[cfg(not(target_os = "linux"))]
fn set_realtime_priority() -> bool {
    false
}

fn see() {
    let mut last = Instant::now();
    loop {
        std::thread::sleep(SLEEP);
        let now = Instant::now();
        if now - last > SLEEP + JITTER_MAX {
            seen().push((last + SLEEP, now));
        }
        last = now;
    }
}

/// The recorded stalls stay valid after a panic, so a poisoned lock is usable.
fn seen() -> MutexGuard<'static, Vec<(Instant, Instant)>> {
    SEEN.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stall_time_within_the_interval_counts() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let seen = [(at(10), at(20)), (at(30), at(35)), (at(50), at(60))];
        let between = |from, until| overlap(&seen, at(from), at(until)).as_millis();
        assert_eq!([between(0, 10), between(20, 30), between(60, 90)], [0; 3]);
        assert_eq!(
            [between(12, 15), between(15, 40), between(0, 90)],
            [3, 10, 25]
        );
    }
}
