//! Starts the clusters that the tests of all languages run against, and runs a command that finds
//! them by `ANNULET_SCENE`: `annulet-scene COMMAND [ARGUMENT...]`. It ends as the command does.
//! `ANNULET_PROFILE` names the profile of somebody who may do everything in the one that has three
//! servers: the examples of the documentation run there.
//!
//! Where nobody is at a terminal, a command that hangs is ended, with all that it started: other
//! tests may come after it.

use annulet::PROFILE_VARIABLE;
use annulet_tests::conformance::{FOLDERS_VARIABLE, SCENE_VARIABLE, Scene};
use rustix::process::{Pid, Signal, kill_process_group};
use std::io::{self, IsTerminal};
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Duration;
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

/// How long a command may take that nobody watches. Where one hangs, all tests together must still
/// end within an hour.
const MINUTES_MAX: u64 = 15;
/// How long a command that is interrupted has to say what it was at.
const LAST_WORDS: Duration = Duration::from_secs(10);

fn main() -> ExitCode {
    let mut words = std::env::args_os().skip(1);
    let Some(program) = words.next() else {
        eprintln!("usage: annulet-scene COMMAND [ARGUMENT...]");
        return ExitCode::from(2);
    };
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("annulet-scene: no threads: {error}");
            return ExitCode::FAILURE;
        }
    };
    let scene = runtime.block_on(Scene::start());
    let Ok(folders) = std::env::join_paths(scene.folders()) else {
        eprintln!("annulet-scene: a temporary folder with a colon in its name");
        return ExitCode::FAILURE;
    };
    let mut command = Command::new(&program);
    command
        .args(words)
        .env(SCENE_VARIABLE, scene.file())
        .env(FOLDERS_VARIABLE, folders)
        .env(PROFILE_VARIABLE, scene.profile("main"));
    let status = match io::stdin().is_terminal() {
        true => command.status(),
        false => runtime.block_on(run_unwatched(command)),
    };
    match status {
        Ok(status) if status.success() => ExitCode::SUCCESS,
        Ok(status) => {
            eprintln!("annulet-scene: {} {status}", program.display());
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("annulet-scene: {}: {error}", program.display());
            ExitCode::FAILURE
        }
    }
}

/// Runs a command to its end, or ends it: when it takes too long, and when this program is to end.
/// It has a group of processes of its own, which Ctrl-C does not reach.
async fn run_unwatched(command: Command) -> io::Result<ExitStatus> {
    let mut interrupted = signal(SignalKind::interrupt())?;
    let mut terminated = signal(SignalKind::terminate())?;
    let mut leader = tokio::process::Command::from(command)
        .process_group(0)
        .spawn()?;
    let why = tokio::select! {
        status = leader.wait() => return status,
        () = sleep(Duration::from_secs(MINUTES_MAX * 60)) => {
            format!("ended, since it took over {MINUTES_MAX} minutes")
        }
        _ = interrupted.recv() => "interrupted".into(),
        _ = terminated.recv() => "terminated".into(),
    };
    end_group(leader, LAST_WORDS).await;
    Err(io::Error::other(why))
}

/// Ends a group of processes that this one leads: as Ctrl-C does, and after this time by force.
async fn end_group(mut leader: Child, last_words: Duration) {
    let id = leader.id().and_then(|id| i32::try_from(id).ok());
    let Some(group) = id.and_then(Pid::from_raw) else {
        return;
    };
    // A signal fails only if nobody is left.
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
    async fn what_hangs_is_ended_with_all_that_it_started() {
        // Neither of the two heeds an interrupt, and both hold the output.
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
        end_group(leader, Duration::ZERO).await;
        let mut rest = Vec::new();
        let ended = timeout(LAST_WORDS, output.read_to_end(&mut rest)).await;
        ended.expect("nobody is left").expect("a pipe");
    }
}
