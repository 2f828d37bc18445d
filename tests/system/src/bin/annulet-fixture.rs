//! Starts the clusters for the tests of all languages, and runs a command that finds them through
//! `ANNULET_TESTBED`: `annulet-fixture COMMAND [ARGUMENT...]`. It fails if the command fails.
//! `ANNULET_PROFILE` names an admin profile for the three-node cluster, on which the
//! documentation's examples run.
//!
//! Without a terminal, a command that hangs is killed with all its child processes, so that later
//! tests can run.

use annulet::PROFILE_VARIABLE;
use annulet_tests::conformance::{DIRECTORIES_VARIABLE, FIXTURE_VARIABLE, Fixture};
use rustix::process::{Pid, Signal, kill_process_group};
use std::io::{self, IsTerminal};
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Duration;
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

/// The time limit for an unattended command. Even if one hangs, the whole test run must finish
/// within an hour.
const MINUTES_MAX: u64 = 15;
/// The time that an interrupted command gets to report its state.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

fn main() -> ExitCode {
    let mut words = std::env::args_os().skip(1);
    let Some(program) = words.next() else {
        eprintln!("usage: annulet-fixture COMMAND [ARGUMENT...]");
        return ExitCode::from(2);
    };
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("annulet-fixture: failed to start the runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    let fixture = runtime.block_on(Fixture::start());
    let Ok(directories) = std::env::join_paths(fixture.directories()) else {
        eprintln!("annulet-fixture: a temporary directory's path contains a colon");
        return ExitCode::FAILURE;
    };
    let mut command = Command::new(&program);
    command
        .args(words)
        .env(FIXTURE_VARIABLE, fixture.file())
        .env(DIRECTORIES_VARIABLE, directories)
        .env(PROFILE_VARIABLE, fixture.profile("main"));
    let status = if io::stdin().is_terminal() {
        command.status()
    } else {
        runtime.block_on(run_unattended(command))
    };
    match status {
        Ok(status) if status.success() => ExitCode::SUCCESS,
        Ok(status) => {
            eprintln!("annulet-fixture: {} {status}", program.display());
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("annulet-fixture: {}: {error}", program.display());
            ExitCode::FAILURE
        }
    }
}

/// Runs a command, and kills it on a timeout or when this program is told to exit. The command has
/// its own process group, which Ctrl-C does not reach.
async fn run_unattended(command: Command) -> io::Result<ExitStatus> {
    let mut interrupted = signal(SignalKind::interrupt())?;
    let mut terminated = signal(SignalKind::terminate())?;
    let mut leader = tokio::process::Command::from(command)
        .process_group(0)
        .spawn()?;
    let why = tokio::select! {
        status = leader.wait() => return status,
        () = sleep(Duration::from_secs(MINUTES_MAX * 60)) => {
            format!("killed after exceeding {MINUTES_MAX} minutes")
        }
        _ = interrupted.recv() => "interrupted".into(),
        _ = terminated.recv() => "terminated".into(),
    };
    kill_group(leader, GRACE_PERIOD).await;
    Err(io::Error::other(why))
}

/// Sends SIGINT to the leader's process group, and SIGKILL after at most `last_words`.
async fn kill_group(mut leader: Child, last_words: Duration) {
    let id = leader.id().and_then(|id| i32::try_from(id).ok());
    let Some(group) = id.and_then(Pid::from_raw) else {
        return;
    };
    // A signal fails only if the group is already empty.
    let _ = kill_process_group(group, Signal::INT);
    let _ = timeout(last_words, leader.wait()).await;
    let _ = kill_process_group(group, Signal::KILL);
    let _ = leader.wait().await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Stdio;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn hung_command_is_killed_with_its_child_processes() {
        // Both processes ignore SIGINT and keep stdout open.
        let script = "trap '' INT; sleep 600 & echo on; wait";
        let mut leader = tokio::process::Command::new("sh")
            .args(["-c", script])
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap();
        let mut output = leader.stdout.take().unwrap();
        let mut said = [0; 3];
        output.read_exact(&mut said).await.unwrap();
        assert_eq!(&said, b"on\n");
        kill_group(leader, Duration::ZERO).await;
        let mut rest = Vec::new();
        let ended = timeout(GRACE_PERIOD, output.read_to_end(&mut rest)).await;
        ended.expect("all processes have exited").expect("a pipe");
    }
}
