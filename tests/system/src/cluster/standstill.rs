//! When the whole machine stood still.
//!
//! The host of a virtual machine takes its processors away for milliseconds at a time, above all
//! while much is written to disk. What is under way then takes so much longer, which says nothing
//! about what is measured. A thread that comes before all others sees it: it sleeps for a moment,
//! again and again, and nothing else can keep it from waking in time.
#![expect(
    clippy::disallowed_methods,
    reason = "figures are measured: this is the clock that they are measured with"
)]

use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

/// How long the thread sleeps.
const MOMENT: Duration = Duration::from_micros(200);
/// Waking so late is nothing unusual.
const USUAL: Duration = Duration::from_millis(1);

/// From when until when, in order.
static SEEN: Mutex<Vec<(Instant, Instant)>> = Mutex::new(Vec::new());
static WATCH: Once = Once::new();

/// Begins to watch, once for all in this process. Needs the right to give a thread real-time
/// priority, which root has: without it nothing is seen.
pub fn watch() {
    WATCH.call_once(|| {
        std::thread::spawn(|| {
            if comes_first() {
                see();
            }
        });
    });
}

/// For how long the machine stood still between these moments.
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

/// Gives this thread real-time priority, if it may have it.
#[cfg(target_os = "linux")]
fn comes_first() -> bool {
    use std::process::{Command, Stdio};
    let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
    let mut command = Command::new("chrt");
    command.args(["--fifo", "--pid", "50", &thread]);
    let done = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    done.is_ok_and(|status| status.success())
}

#[cfg(not(target_os = "linux"))]
fn comes_first() -> bool {
    false
}

fn see() {
    let mut last = Instant::now();
    loop {
        std::thread::sleep(MOMENT);
        let now = Instant::now();
        if now - last > MOMENT + USUAL {
            seen().push((last + MOMENT, now));
        }
        last = now;
    }
}

/// What was seen stays true, so a poisoned lock is still good.
fn seen() -> MutexGuard<'static, Vec<(Instant, Instant)>> {
    SEEN.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_lies_between_two_moments_counts() {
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
