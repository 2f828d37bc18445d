//! The only module of the gateway that reads clocks or puts a thread to sleep.
#![expect(
    clippy::disallowed_methods,
    reason = "this is the gateway's clock module"
)]

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

pub(crate) fn now() -> Instant {
    Instant::now()
}

pub(crate) fn since_epoch() -> Duration {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default()
}

/// The processor time that this thread has used.
pub(crate) fn thread_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

/// The processor time of one thread, which other threads can read while it runs. Only Linux has
/// that, so elsewhere all the time that passes counts.
#[derive(Clone, Copy)]
pub(crate) struct ThreadClock {
    #[cfg(target_os = "linux")]
    thread: rustix::process::Pid,
    started: Instant,
    /// The thread's processor time at that moment.
    used: Duration,
}

impl ThreadClock {
    /// The clock of this thread, whose processor time so far is `used`.
    pub(crate) fn current(used: Duration) -> Self {
        Self {
            #[cfg(target_os = "linux")]
            thread: rustix::thread::gettid(),
            started: now(),
            used,
        }
    }

    pub(crate) fn read(self) -> Duration {
        #[cfg(target_os = "linux")]
        if let Some(time) = self.read_from_proc() {
            return time;
        }
        self.used + self.started.elapsed()
    }

    #[cfg(target_os = "linux")]
    fn read_from_proc(self) -> Option<Duration> {
        let path = format!("/proc/self/task/{}/stat", self.thread.as_raw_pid());
        let text = std::fs::read_to_string(path).ok()?;
        // These are `utime` and `stime`, in hundredths of a second.
        let ticks = text.rsplit(')').next()?.split_whitespace().skip(11).take(2);
        let ticks: Option<u64> = ticks.map(|ticks| ticks.parse::<u64>().ok()).sum();
        Some(Duration::from_millis(ticks? * 10))
    }

    /// Lets the thread run only when others leave a processor idle, where that is possible.
    pub(crate) fn lower_priority(self) {
        #[cfg(target_os = "linux")]
        rustix::process::setpriority_process(Some(self.thread), 19).ok();
    }
}

pub(crate) fn pause(duration: Duration) {
    std::thread::sleep(duration);
}
