//! Shutdown signals.

use crate::failure::Failure;
use std::io::Read;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// The signals that stop a process. They are caught from the moment this is created, so create it
/// before anything needs cleanup.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` in a service, and if the process was started with SIGHUP ignored.
    hangup: Option<Signal>,
    /// Receives one message when standard input ends.
    input_ended: Option<mpsc::Receiver<()>>,
}

impl StopSignals {
    pub(crate) fn catch() -> Result<Self, Failure> {
        // Only Linux has this file, and only `unsafe` code could ask elsewhere.
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: if ignores_hangup(&status) {
                None
            } else {
                Some(listen(SignalKind::hangup())?)
            },
            input_ended: None,
        })
    }

    /// For a service, which is sent SIGHUP to reload its files. The signal stays caught.
    pub(crate) fn without_hangup(mut self) -> Self {
        self.hangup = None;
        self
    }

    /// Makes the end of standard input a request to stop. The system closes a pipe however its
    /// writer dies, so this ties a process to its parent.
    pub(crate) fn watch_stdin(&mut self) -> Result<(), Failure> {
        self.input_ended = Some(end_of_input()?);
        Ok(())
    }

    /// Runs `work` until it finishes or the next signal arrives.
    pub(crate) async fn interrupting(&mut self, work: impl Future<Output = ()>) {
        tokio::select! {
            () = work => {}
            _ = self.next() => {}
        }
    }

    /// Waits for the next signal and returns its name. Cancel-safe.
    pub(crate) async fn next(&mut self) -> &'static str {
        let Self {
            interrupt,
            terminate,
            hangup,
            input_ended,
        } = self;
        tokio::select! {
            _ = interrupt.recv() => "SIGINT",
            _ = terminate.recv() => "SIGTERM",
            Some(()) = async { hangup.as_mut()?.recv().await } => "SIGHUP",
            Some(()) = async { input_ended.as_mut()?.recv().await } => "end of standard input",
        }
    }
}

/// Keeps SIGHUP from stopping a service that has not caught the other signals yet.
pub(crate) fn ignore_hangup() -> Result<(), Failure> {
    listen(SignalKind::hangup()).map(drop)
}

/// Receives one message when standard input ends. Reading blocks, so it has a thread, which the
/// process does not wait for.
pub(crate) fn end_of_input() -> Result<mpsc::Receiver<()>, Failure> {
    let (sender, receiver) = mpsc::channel(1);
    let watch = move || {
        let mut ignored = [0; 64];
        let mut input = std::io::stdin().lock();
        while input.read(&mut ignored).is_ok_and(|read| read > 0) {}
        // The process may be stopping already.
        sender.blocking_send(()).ok();
    };
    let thread = std::thread::Builder::new().name("stdin".to_owned());
    let started = thread.spawn(watch);
    started.map_err(|error| Failure::failed(format!("cannot start a thread: {error}")))?;
    Ok(receiver)
}

/// Tokio never removes a handler, even after the result is dropped.
fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::failed(format!("cannot catch signals: {error}")))
}

/// Whether `/proc/self/status` shows that SIGHUP is ignored, as it is under `nohup`.
fn ignores_hangup(status: &str) -> bool {
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|set| u64::from_str_radix(set.trim(), 16).ok());
    // The lowest bit is signal 1, SIGHUP.
    ignored.is_some_and(|set| set & 1 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_sighup_is_detected_from_the_process_status() {
        let status = |ignored: &str| format!("SigBlk:\t0000000000000001\nSigIgn:\t{ignored}\n");
        assert!(ignores_hangup(&status("0000000000001001")));
        assert!(!ignores_hangup(&status("0000000000001000")));
        assert!(!ignores_hangup(""), "a system without process status");
    }
}
