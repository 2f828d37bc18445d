//! Reduces the wake-up latency of request threads, and measures how long they block.
//!
//! Linux's time slice is about 3 ms. If all CPUs are busy, with compaction, streaming or another
//! program, a thread woken by I/O waits that long, and so does its request. Threads that ask for
//! short slices are scheduled first, without getting a larger share. This uses
//! `sched_attr::sched_runtime` of Linux 6.12 and newer, which older kernels ignore
//! (Documentation/scheduler/sched-eevdf.rst).

use crate::clock;
use std::io::Read;
use std::time::Duration;

/// The shortest time slice that Linux allows.
#[cfg(target_os = "linux")]
const TURN_NS: u64 = 100_000;

/// Requests short time slices for the calling thread, so that it runs sooner after waking. Threads
/// that it spawns do not inherit this. It does nothing on systems without support.
pub fn run_soon() {
    #[cfg(target_os = "linux")]
    if let Some(mut attributes) = linux::attributes() {
        let is_usual = i32::try_from(attributes.sched_policy) == Ok(libc::SCHED_OTHER);
        // Respect any other policy that the operator has set.
        if is_usual {
            attributes.sched_runtime = TURN_NS;
            attributes.sched_flags |= libc::SCHED_FLAG_RESET_ON_FORK as u64;
            linux::set(&attributes);
        }
    }
}

/// How a thread spent the time of some work. For the rest of it, the thread waited for a core.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spent {
    pub(crate) cpu: Duration,
    pub(crate) blocked: Duration,
}

/// Runs and measures some work, at the cost of eight system calls.
pub(crate) fn measure<T>(work: impl FnOnce() -> T) -> (T, Spent) {
    let runnable = runnable_time();
    let began = clock::now();
    let cpu = cpu_time();
    let result = work();
    let cpu = cpu_time().saturating_sub(cpu);
    let took = clock::since(began);
    let runnable = runnable.and_then(|before| runnable_time()?.checked_sub(before));
    let blocked = took.saturating_sub(cpu + runnable.unwrap_or_default());
    (result, Spent { cpu, blocked })
}

fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.try_into().unwrap_or_default()
}

/// How long the calling thread has waited for a core. Only Linux reports it.
fn runnable_time() -> Option<Duration> {
    let mut text = [0; 64];
    let mut file = std::fs::File::open("/proc/thread-self/schedstat").ok()?;
    let length = file.read(&mut text).ok()?;
    let ns = str::from_utf8(&text[..length]).ok()?.split(' ').nth(1)?;
    ns.parse().ok().map(Duration::from_nanos)
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "no safe library knows these system calls")]
mod linux {
    use libc::{SYS_sched_getattr, SYS_sched_setattr, sched_attr, syscall};

    /// The calling thread's scheduling attributes, if they can be read.
    pub(super) fn attributes() -> Option<sched_attr> {
        // SAFETY: all fields are integers, for which zero is valid.
        let mut found: sched_attr = unsafe { std::mem::zeroed() };
        let size = size_of::<sched_attr>();
        // SAFETY: the kernel writes at most `size` bytes to `found`, which has as many.
        let outcome = unsafe { syscall(SYS_sched_getattr, 0, &raw mut found, size, 0) };
        (outcome == 0).then_some(found)
    }

    /// Sets the calling thread's scheduling attributes, and ignores failure.
    pub(super) fn set(attributes: &sched_attr) {
        // SAFETY: the kernel reads `attributes.size` bytes. It set that field itself, to at most
        // the size of the struct.
        unsafe { syscall(SYS_sched_setattr, 0, &raw const *attributes, 0) };
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    fn turn_ns() -> u64 {
        linux::attributes().map_or(0, |attributes| attributes.sched_runtime)
    }

    #[test]
    fn a_thread_that_asks_for_it_gets_short_turns_and_those_it_starts_do_not() {
        let usual = turn_ns();
        let asked = std::thread::spawn(|| {
            run_soon();
            let started = std::thread::spawn(turn_ns);
            (turn_ns(), started.join().unwrap())
        });
        let (own, started) = asked.join().unwrap();
        assert_eq!(started, usual);
        // Kernels before 6.12 have the same turns for all, and say 0.
        assert_eq!(own, if usual == 0 { 0 } else { TURN_NS });
    }
}
