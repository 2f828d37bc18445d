//! Skipping the tests that need root, where `scripts/as-root.sh` cannot provide it.

use rustix::process::geteuid;
use std::io::Write;

/// Names the file in which `scripts/as-root.sh` collects the skipped tests, one per line.
const SKIPPED: &str = "ANNULET_SKIPPED_TESTS";

/// Reports that the calling test is skipped because it could not create `resource`.
///
/// # Panics
/// As root, so that a run as root never skips a test.
pub fn skip(resource: &str, error: &str) {
    assert!(!geteuid().is_root(), "cannot create a {resource}: {error}");
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let line = format!("{test}: needs root for a {resource}\n");
    // Unlike `eprintln!`, this bypasses the capture of `cargo test`.
    write!(std::io::stderr(), "SKIPPED {line}").expect("writes to standard error");
    if let Some(path) = std::env::var_os(SKIPPED) {
        let list = std::fs::File::options().append(true).open(path);
        let written = list.and_then(|mut list| list.write_all(line.as_bytes()));
        written.expect("records the skipped test");
    }
}
