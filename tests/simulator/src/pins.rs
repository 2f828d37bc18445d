//! A pin is a seed that is known to reach a rare event, or to detect a fault. A change of the
//! product can make it stale, and its test then searches for another seed in every run.

use std::fs::OpenOptions;
use std::io::Write;

/// Reports the pin of `fault` as stale unless it is the seed that the search `found`.
pub fn check_pin(fault: &str, pinned: u64, found: u64) {
    if found != pinned {
        report_stale(&format!("replace seed {pinned} with {found} for {fault}"));
    }
}

/// Prints `advice`. Runners hide the output of a test that passes, so it is also appended to the
/// file that `STALE_PINS` names.
///
/// # Panics
/// If that file cannot be written.
pub fn report_stale(advice: &str) {
    let test = std::thread::current();
    let line = format!("stale pin in {}: {advice}\n", test.name().unwrap_or("?"));
    print!("{line}");
    if let Some(path) = std::env::var_os("STALE_PINS") {
        let file = OpenOptions::new().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .expect("STALE_PINS names a writable file");
    }
}
