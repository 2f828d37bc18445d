//! Decides when a server process stops, and makes sure that it does.
//!
//! The supervisor has its own thread and runtime, so it works while the server's threads are
//! blocked on the disk.

use super::systemd::Log;
use crate::clock;
use crate::failure::{Exit, Failure};
use crate::signals::StopSignals;
use annulet_server::log::LogQueue;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// The process-wide state of `annulet serve`.
pub(crate) struct Supervisor {
    log: Log,
    json: bool,
    /// Set once the server has opened its store.
    stop_limit: OnceLock<Duration>,
    /// The message of the first fatal panic.
    panic: OnceLock<String>,
    panicked: Notify,
}

impl Supervisor {
    /// Routes standard error, panics included, through a queue that never blocks.
    pub(crate) fn new(json: bool) -> Result<Arc<Self>, Failure> {
        Ok(Arc::new(Self {
            log: Log::new(LogQueue::start(std::io::stderr()).map_err(no_thread)?),
            json,
            stop_limit: OnceLock::new(),
            panic: OnceLock::new(),
            panicked: Notify::new(),
        }))
    }

    pub(super) fn log(&self) -> Log {
        self.log.clone()
    }

    /// Starts watching for signals and panics. The receiver resolves when the server must stop.
    /// The stop limit runs from then, or from when the receiver is dropped.
    pub(super) fn watch(
        self: &Arc<Self>,
        exit_with_stdin: bool,
    ) -> Result<oneshot::Receiver<()>, Failure> {
        let hook = Arc::clone(self);
        std::panic::set_hook(Box::new(move |panic| hook.handle_panic(&panic.to_string())));
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().map_err(no_thread)?;
        let mut signals = {
            let _entered = runtime.enter();
            StopSignals::catch()?.without_hangup()
        };
        if exit_with_stdin {
            signals.watch_stdin()?;
        }
        let (mut stop, stopped) = oneshot::channel();
        let supervisor = Arc::clone(self);
        let supervise = move || {
            let asked = runtime.block_on(async {
                tokio::select! {
                    why = signals.next() => {
                        tracing::info!("shutting down on {why}");
                        true
                    }
                    () = supervisor.panicked.notified() => false,
                    () = stop.closed() => false,
                }
            });
            // The server may be stopping already.
            stop.send(()).ok();
            supervisor.enforce_stop_limit(asked);
        };
        let thread = std::thread::Builder::new().name("supervisor".to_owned());
        thread.spawn(supervise).map_err(no_thread)?;
        Ok(stopped)
    }

    /// Notes that the store is open, and how long the server may take to stop.
    pub(super) fn serving(&self, stop_limit: Duration) {
        self.stop_limit.get_or_init(|| stop_limit);
    }

    /// Reports the outcome, and gives the log a moment to be written. A panic overrides the
    /// outcome, because it is the cause of whatever failed afterwards.
    pub(crate) fn conclude(&self, outcome: Result<Exit, Failure>) -> Exit {
        let outcome = match self.panic.get() {
            Some(panic) => Err(Failure::failed(format!(
                "the node stopped because a task {panic}. This is a bug, please report it; the \
                 node can be restarted"
            ))),
            None => outcome,
        };
        let exit = outcome.unwrap_or_else(|failure| {
            if let Some(report) = failure.report(self.json) {
                self.log
                    .push(tracing::Level::ERROR, format!("{report}\n").as_bytes());
            }
            failure.exit()
        });
        self.log.queue().drain(LOG_DRAIN_MAX);
        exit
    }

    /// A panic in a request closes only its connection, so that no caller can stop a node.
    fn handle_panic(&self, panic: &str) {
        let panic = panic.replace('\n', " ");
        if !annulet_server::is_in_request() {
            self.panic.get_or_init(|| panic.clone());
            self.panicked.notify_one();
        }
        let backtrace = Backtrace::capture();
        let captured = backtrace.status() == BacktraceStatus::Captured;
        let backtrace = captured.then(|| backtrace.to_string());
        tracing::error!(backtrace, "a task {panic}; this is a bug, please report it");
    }

    /// Ends the process unless it exits by itself in time. The store is crash-safe, so this loses
    /// no more than a crash does.
    fn enforce_stop_limit(&self, asked: bool) -> ! {
        let outcome = match self.stop_limit.get() {
            Some(limit) => {
                clock::pause(limit.saturating_sub(LOG_DRAIN_MAX));
                Err(Failure::failed(format!(
                    "the node did not stop within {}; check its disk. The next start will replay \
                     the write-ahead log",
                    humantime::format_duration(*limit)
                )))
            }
            None => {
                clock::pause(OPENING_STOP_MAX);
                Ok(if asked { Exit::Done } else { Exit::Failed })
            }
        };
        let exit = self.conclude(outcome);
        // `std::process::exit` would run RocksDB's destructors, which wait for its threads.
        signal_hook::low_level::exit(exit as i32)
    }
}

fn no_thread(error: std::io::Error) -> Failure {
    Failure::failed(format!("cannot start a thread: {error}"))
}

/// How long an exiting process waits for its log to be written.
const LOG_DRAIN_MAX: Duration = Duration::from_millis(500);
/// How long a server that is still opening its store has to stop.
const OPENING_STOP_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_outside_a_request_makes_a_clean_stop_a_failure() {
        let supervisor = Supervisor::new(false).unwrap();
        assert_eq!(supervisor.conclude(Ok(Exit::Done)), Exit::Done);
        supervisor.handle_panic("panicked at a.rs:1:1:\nboom");
        let mut stop = std::pin::pin!(supervisor.panicked.notified());
        assert!(
            stop.as_mut().enable(),
            "the panic did not request a shutdown"
        );
        assert_eq!(supervisor.conclude(Ok(Exit::Done)), Exit::Failed);
    }
}
