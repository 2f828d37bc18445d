//! Client processes that record a shared workload, and the check of their history.

use super::binary;
use super::calls::until;
use annulet_history::{Operation, Outcome, lines};
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

/// The longest that the processes run. It exceeds the test runner's limit.
const SECONDS_MAX: u64 = 1_000;

/// Processes of `annulet check` on the same keys. Dropping it kills them.
pub struct Checks {
    running: Vec<Child>,
    histories: Vec<PathBuf>,
}

/// The combined history of all processes.
pub struct Recorded {
    /// All operations.
    pub operations: Vec<Operation>,
    /// The output of `annulet check` for that history.
    pub verdict: Output,
}

impl Checks {
    /// Starts one process with each command, which has no arguments of `annulet` yet. Each makes up
    /// to `rate` calls a second, at most 1,000, until [`Checks::stop`].
    pub fn start(commands: Vec<Command>, directory: &Path, rate: u64) -> Self {
        let mut checks = Self {
            running: Vec::new(),
            histories: Vec::new(),
        };
        for (index, mut command) in commands.into_iter().enumerate() {
            let history = directory.join(format!("history-{index}.jsonl"));
            let child = command
                .args(["check", "--bucket", "strong", "--name", "checked"])
                .args(["--clients", "3", "--keys", "3", "--timeout", "1s"])
                .args(["--operations", &(rate * SECONDS_MAX).to_string()])
                .args(["--seconds", &SECONDS_MAX.to_string()])
                .arg("--profile")
                .arg(directory.join("profile.toml"))
                .arg("--history")
                .arg(&history)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .spawn();
            checks.running.push(child.expect("starts a client"));
            checks.histories.push(history);
        }
        checks
    }

    /// Stops all processes, and checks their histories as one.
    pub async fn stop(mut self) -> Recorded {
        for child in &mut self.running {
            assert_eq!(child.try_wait().expect("a child"), None, "it exited early");
            kill_process(Pid::from_child(child), Signal::INT).expect("sends a signal");
        }
        until("the clients write their histories", async || {
            let mut running = self.running.iter_mut();
            running.all(|child| child.try_wait().expect("a child").is_some())
        })
        .await;
        let read = |path: &PathBuf| {
            let text = std::fs::read(path).expect("a history");
            lines::read(&text).expect("a history that can be read")
        };
        let verdict = Command::new(binary())
            .args(["check", "--of"])
            .args(&self.histories)
            .output();
        Recorded {
            operations: self.histories.iter().flat_map(read).collect(),
            verdict: verdict.expect("runs the CLI"),
        }
    }
}

impl Drop for Checks {
    fn drop(&mut self) {
        for child in &mut self.running {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Recorded {
    /// The number of operations whose outcome matches.
    pub fn count(&self, is: impl Fn(&Outcome) -> bool) -> usize {
        let outcomes = self.operations.iter().map(|operation| &operation.outcome);
        outcomes.filter(|outcome| is(outcome)).count()
    }

    /// Asserts that the history is linearizable.
    pub fn expect_linearizable(&self) {
        let said = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let out = said(&self.verdict.stdout);
        let errors = said(&self.verdict.stderr);
        assert!(self.verdict.status.success(), "{out}\n{errors}");
        assert!(out.contains("linearizable"), "{out}");
    }
}
