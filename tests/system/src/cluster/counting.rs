//! Client processes that share a counter. Each reads the number and writes the next one with a
//! compare-and-swap. The sum must include every acknowledged increment.
//!
//! Each number is therefore written once, and has one version for all readers. An increment of
//! unknown outcome was applied if its number was reached and no other one was acknowledged for it.

use super::TIMEOUT;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The key of the number, in bucket `strong`.
pub const COUNTED: &str = "counted";

/// Processes that count, until this is dropped.
pub struct Counting {
    over: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
    running: Vec<tokio::task::JoinHandle<Counted>>,
}

/// The outcomes of increments, keyed by the numbers that they write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// Acknowledged increments.
    pub done: BTreeSet<u64>,
    /// Increments of unknown outcome.
    unknown: BTreeSet<u64>,
    /// The version of each number that was read or acknowledged.
    versions: BTreeMap<u64, String>,
}

struct Counter {
    command: Command,
    profile: PathBuf,
    acknowledged: Arc<AtomicUsize>,
}

impl Counting {
    /// Starts counting from zero. Each command invokes `annulet`, and is run repeatedly, one
    /// process at a time.
    pub fn start(commands: Vec<Command>, directory: &Path) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::default();
        let start = |command| {
            let counter = Counter {
                command,
                profile: directory.join("profile.toml"),
                acknowledged: Arc::clone(&acknowledged),
            };
            let over = Arc::clone(&over);
            tokio::task::spawn_blocking(move || counter.count(&over))
        };
        Self {
            running: commands.into_iter().map(start).collect(),
            over,
            acknowledged,
        }
    }

    /// The number of increments that have been acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Waits for the last increments, and returns all outcomes.
    pub async fn ended(mut self) -> Counted {
        self.over.store(true, Ordering::Relaxed);
        let mut all = Counted::default();
        for running in self.running.drain(..) {
            let ended = tokio::time::timeout(TIMEOUT, running).await;
            all.join(ended.expect("ends in time").expect("no panic"));
        }
        all
    }
}

impl Drop for Counting {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
    }
}

impl Counter {
    fn count(&self, over: &AtomicBool) -> Counted {
        let mut counted = Counted::default();
        while !over.load(Ordering::Relaxed) {
            self.increment(&mut counted);
        }
        counted
    }

    /// Tries once to write the next number.
    fn increment(&self, counted: &mut Counted) {
        let found = self.run(&["get", COUNTED]);
        let (next, written) = match (found["version"].as_str(), found["value"].as_str()) {
            (Some(version), Some(value)) => {
                let number = number(&BASE64.decode(value).expect("base64"));
                counted.see(number, version);
                let next = (number + 1).to_string();
                let written = self.run(&["cas", COUNTED, &next, "--if-version", version]);
                (number + 1, written)
            }
            _ if found["found"] == false => (1, self.run(&["cas", COUNTED, "1", "--if-absent"])),
            // The read failed.
            _ => return,
        };
        if let Some(version) = written["version"].as_str() {
            counted.record_done(next, version);
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        } else if written["error"]["outcome"] == "unknown" {
            counted.record_unknown(next);
        }
    }

    /// The CLI's JSON output, from stdout or, on failure, from stderr.
    fn run(&self, args: &[&str]) -> Value {
        let output = Command::new(self.command.get_program())
            .args(self.command.get_args())
            .args(args)
            .args(["--json", "--bucket", "strong", "--timeout", "1s"])
            .arg("--profile")
            .arg(&self.profile)
            .stdin(Stdio::null())
            .output();
        let output = output.expect("runs the CLI");
        let said = if output.stdout.is_empty() {
            output.stderr
        } else {
            output.stdout
        };
        serde_json::from_slice(&said).expect("JSON")
    }
}

impl Counted {
    /// Records that this number was written with this version.
    pub fn record_done(&mut self, number: u64, version: &str) {
        self.done.insert(number);
        self.see(number, version);
    }

    /// Records that this number may have been written.
    pub fn record_unknown(&mut self, number: u64) {
        self.unknown.insert(number);
    }

    /// Merges another client's outcomes.
    pub fn join(&mut self, other: Self) {
        self.done.extend(other.done);
        self.unknown.extend(other.unknown);
        for (number, version) in other.versions {
            self.see(number, &version);
        }
    }

    /// Asserts that the sum, read at this version, equals the number of applied increments: all
    /// acknowledged ones, plus one of unknown outcome for each remaining number.
    ///
    /// # Panics
    /// If an increment was lost or applied twice.
    pub fn expect_sum(mut self, sum: &[u8], version: &str) {
        let last = number(sum);
        self.see(last, version);
        let highest = self.versions.keys().next_back();
        assert_eq!(highest, Some(&last), "there were numbers above the sum");
        let others = self.unknown.difference(&self.done);
        let made = self.done.len() + others.filter(|number| **number <= last).count();
        assert_eq!(made as u64, last, "somebody else has counted: {self:?}");
    }

    /// Records the version of a number. If an increment was lost, another one rewrites its number
    /// with a different version.
    pub fn see(&mut self, number: u64, version: &str) {
        let known = self.versions.entry(number);
        let known = known.or_insert_with(|| version.to_owned());
        assert_eq!(known, version, "{number} was written twice");
    }
}

/// Parses a value as a number.
///
/// # Panics
/// If the value is not a number.
pub fn number(value: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(value);
    text.parse().expect("a number")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses each number as its own version, except for the sum.
    fn check(done: &[u64], unknown: &[u64], sum: &str, version: &str) {
        let counted = Counted {
            done: done.iter().copied().collect(),
            unknown: unknown.iter().copied().collect(),
            versions: done.iter().map(|at| (*at, at.to_string())).collect(),
        };
        counted.expect_sum(sum.as_bytes(), version);
    }

    #[test]
    fn unknown_increments_explain_gaps_in_the_sum() {
        check(&[1, 3], &[2, 3, 4], "3", "3");
        check(&[1, 3], &[2, 3, 4], "4", "4");
    }

    #[test]
    #[should_panic(expected = "2 was written twice")]
    fn unknown_increment_does_not_mask_a_lost_one() {
        check(&[1, 2], &[2], "2", "another");
    }

    #[test]
    #[should_panic(expected = "above the sum")]
    fn losing_the_last_increment_is_detected() {
        check(&[1, 2], &[2, 3], "1", "1");
    }

    #[test]
    #[should_panic(expected = "somebody else")]
    fn sum_with_an_unexplained_increment_is_rejected() {
        check(&[1], &[], "2", "2");
    }
}
