//! One `annulet serve` process of a local cluster.

use super::layout::Node;
use crate::failure::Failure;
use annulet::admin::NodeId;
use annulet_server::ServerError;
use annulet_server::config::environment::PREFIX;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// A running server process. It stops when this is dropped. It also stops if the CLI dies, because
/// its standard input then closes.
pub(super) struct Server {
    pub(super) number: usize,
    pub(super) pid: u32,
    pub(super) address: String,
    pub(super) config: PathBuf,
    pub(super) log: PathBuf,
    id: NodeId,
    /// Closing this pipe asks the server to stop.
    stdin: Option<ChildStdin>,
    watcher: JoinHandle<()>,
}

/// A change in a server's state.
#[derive(Debug)]
pub(super) enum Event {
    /// The server accepts connections.
    Listening,
    /// The process has exited.
    Ended(Option<ExitStatus>),
}

impl Server {
    /// Starts a server, and sends its events to `events` with its node number.
    pub(super) fn start(
        node: Node,
        listen: Option<IpAddr>,
        events: mpsc::Sender<(usize, Event)>,
    ) -> Result<Self, Failure> {
        let Node {
            number,
            id,
            address,
            config,
            log,
        } = node;
        let failed = |why: String| Failure::failed(format!("cannot start node {number}: {why}"));
        let program = std::env::current_exe().map_err(|error| failed(error.to_string()))?;
        let log_file = File::create(&log).map_err(|error| Failure::unwritable(&log, &error))?;
        let mut command = Command::new(program);
        // Inherited server settings would override the configuration of every node.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
                command.env_remove(name);
            }
        }
        command
            .args(["serve", "--exit-with-stdin", "--config"])
            .arg(&config);
        if let Some((ip, own)) = listen.zip(address.parse::<SocketAddr>().ok()) {
            let listen = SocketAddr::new(ip, own.port()).to_string();
            command.args(["--listen", &listen, "--advertise", &address]);
        }
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log_file)
            // Only the CLI receives Ctrl-C, and then stops the servers.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| failed(error.to_string()))?;
        let pid = child
            .id()
            .ok_or_else(|| failed("the process has already exited".to_owned()))?;
        let stdin = child.stdin.take();
        let watcher = tokio::spawn(watch(child, number, events));
        Ok(Self {
            number,
            id,
            pid,
            address,
            config,
            log,
            stdin,
            watcher,
        })
    }

    /// Requests a graceful shutdown.
    pub(super) fn ask_to_stop(&mut self) {
        self.stdin = None;
    }

    /// Stops the server, and kills it after [`STOP_MAX`].
    pub(super) async fn stopped(&mut self) {
        self.ask_to_stop();
        if timeout(STOP_MAX, &mut self.watcher).await.is_err() {
            // The task owns the process, which is killed only once the task is dropped.
            self.watcher.abort();
            (&mut self.watcher).await.ok();
        }
    }

    /// Whether the server exited because it was decommissioned, which its exit code does not show.
    pub(super) fn has_left(&self) -> bool {
        let error = ServerError::Left { node: self.id };
        self.log_tail().contains(&error.to_string())
    }

    /// The last lines of the server's log, to show why it exited.
    pub(super) fn log_tail(&self) -> String {
        tail(&self.log).unwrap_or_default()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

async fn watch(mut child: Child, number: usize, events: mpsc::Sender<(usize, Event)>) {
    if let Some(stdout) = child.stdout.take() {
        let mut lines = BufReader::new(stdout.take(LINE_BYTES_MAX));
        let mut line = String::new();
        let read = lines.read_line(&mut line).await;
        if read.is_ok() && line.starts_with("listening ") {
            // The receiver is gone if the CLI is stopping.
            events.send((number, Event::Listening)).await.ok();
        }
    }
    let status = child.wait().await.ok();
    events.send((number, Event::Ended(status))).await.ok();
}

fn tail(log: &Path) -> std::io::Result<String> {
    let mut file = File::open(log)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().rev().take(TAIL_LINES).collect();
    Ok(lines
        .into_iter()
        .rev()
        .map(|line| format!("\n  {line}"))
        .collect())
}

const LINE_BYTES_MAX: u64 = 4096;
/// A server takes up to 10 seconds to drain requests in flight.
const STOP_MAX: Duration = Duration::from_secs(20);
const TAIL_BYTES: u64 = 4096;
const TAIL_LINES: usize = 8;
