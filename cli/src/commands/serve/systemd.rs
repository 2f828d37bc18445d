//! Reports a node's start to systemd, and gives its log lines their priority in the journal.

use crate::clock;
use annulet_server::log::LogQueue;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::OnceLock;
use std::time::Duration;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// A node that still waits for peers or data after this long has started too. Otherwise
/// `systemctl start` on the first node would block until the others have been started.
const START_MAX: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Tells whether the node is ready, and its state. `None` once it has stopped.
pub(super) type Readiness = Box<dyn Fn() -> Option<(bool, &'static str)> + Send + Sync>;

/// Sends the node's state to `NOTIFY_SOCKET` until the node is ready. It has its own thread,
/// because opening the store blocks the runtime.
pub(super) fn report_start(readiness: &'static OnceLock<Readiness>) {
    let Some(address) = notify_address() else {
        return;
    };
    let report = move || -> io::Result<()> {
        let socket = UnixDatagram::unbound()?;
        let began = clock::now();
        let opening = Some((
            false,
            "opening the store, or waiting for peers or `annulet cluster found`",
        ));
        let mut last = String::new();
        while let Some((is_ready, state)) = readiness.get().map_or(opening, |read| read()) {
            let has_started = is_ready || clock::now() - began >= START_MAX;
            let ready = if has_started { "READY=1\n" } else { "" };
            let message = format!("{ready}STATUS={state}");
            if message != last {
                socket.send_to_addr(message.as_bytes(), &address)?;
            }
            if is_ready {
                break;
            }
            last = message;
            clock::pause(POLL_EVERY);
        }
        Ok(())
    };
    let warn = |error| tracing::warn!(%error, "cannot report the start to systemd");
    let thread = std::thread::Builder::new().name("systemd".to_owned());
    if let Err(error) = thread.spawn(move || report().unwrap_or_else(warn)) {
        warn(error);
    }
}

fn notify_address() -> Option<SocketAddr> {
    let path = std::env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty())?;
    match path.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => {
            use std::os::linux::net::SocketAddrExt;
            SocketAddr::from_abstract_name(name).ok()
        }
        _ => SocketAddr::from_pathname(path).ok(),
    }
}

/// The log's queue. The journal takes a line's priority from a prefix, which it removes.
#[derive(Clone)]
pub(super) struct Log {
    queue: LogQueue,
    is_journal: bool,
}

impl Log {
    pub(super) fn new(queue: LogQueue) -> Self {
        // A child process inherits the variable, even if its standard error goes elsewhere.
        let stream = rustix::fs::fstat(io::stderr()).ok();
        let stream = stream.map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino));
        let is_journal = stream.is_some() && std::env::var("JOURNAL_STREAM").ok() == stream;
        Self { queue, is_journal }
    }

    pub(super) fn queue(&self) -> &LogQueue {
        &self.queue
    }

    pub(super) fn push(&self, level: Level, line: &[u8]) {
        let prefix: &[u8] = match level {
            _ if !self.is_journal => return self.queue.push(line),
            Level::ERROR => b"<3>",
            Level::WARN => b"<4>",
            Level::INFO => b"<6>",
            _ => b"<7>",
        };
        self.queue.push(&[prefix, line].concat());
    }
}

/// Writes lines of one level.
pub(super) struct Line<'a>(&'a Log, Level);

impl Write for Line<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.push(self.1, line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Log {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line(self, Level::INFO)
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Line<'a> {
        Line(self, *event.level())
    }
}
