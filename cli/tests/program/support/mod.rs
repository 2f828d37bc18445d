//! Helpers that run the CLI and a local cluster.

use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpSocket;

/// The timeout for any step, generous enough for a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The exit code and output of a finished command.
pub(crate) struct Done {
    pub(crate) code: i32,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

impl std::fmt::Debug for Done {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let begin =
            |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(1000)]).into_owned();
        let Self {
            code,
            stdout,
            stderr,
        } = self;
        write!(
            f,
            "exit code {code}\n{}\n{}",
            begin(stdout),
            begin(stderr.as_bytes())
        )
    }
}

impl Done {
    /// Waits for a process to exit, and collects the output from its remaining pipes.
    pub(crate) fn of(child: Child) -> Self {
        let Output {
            status,
            stdout,
            stderr,
        } = child.wait_with_output().unwrap();
        Self {
            code: status.code().expect("the process was killed by a signal"),
            stdout,
            stderr: String::from_utf8(stderr).unwrap(),
        }
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.stdout).unwrap().trim_end()
    }

    /// Each line of standard output as JSON.
    pub(crate) fn objects(&self) -> Vec<Value> {
        let lines = self.text().lines();
        lines
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// The only line of standard output as JSON.
    #[track_caller]
    pub(crate) fn object(&self) -> Value {
        let objects = self.objects();
        assert_eq!(objects.len(), 1, "{self:?}");
        objects.into_iter().next().unwrap()
    }

    /// The error that was reported with `--json`.
    #[track_caller]
    pub(crate) fn error(&self) -> Value {
        let report: Value = serde_json::from_str(self.stderr.trim()).expect(&self.stderr);
        report["error"].clone()
    }

    #[track_caller]
    pub(crate) fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:?}");
        self
    }
}

/// A test's working directory for the CLI, isolated from the user's profiles.
pub(crate) struct Place {
    directory: TempDir,
    profile: Option<PathBuf>,
}

impl Place {
    pub(crate) fn new() -> Self {
        Self {
            directory: tempfile::tempdir().unwrap(),
            profile: None,
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(name);
        std::fs::write(&path, content).unwrap();
        path
    }

    pub(crate) fn use_profile(&mut self, path: &Path) {
        self.profile = Some(path.to_owned());
    }

    pub(crate) fn command<A: AsRef<std::ffi::OsStr>>(&self, args: &[A]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_annulet"));
        command.args(args).current_dir(self.directory.path());
        command.env("HOME", self.directory.path());
        // No command may reach the user's own cluster.
        let names = std::env::vars_os().map(|(name, _)| name);
        let ours = names.filter(|name| name.as_encoded_bytes().starts_with(b"ANNULET_"));
        for name in ours.chain(["XDG_CONFIG_HOME".into(), "RUST_LOG".into()]) {
            command.env_remove(name);
        }
        if let Some(profile) = &self.profile {
            command.env("ANNULET_PROFILE", profile);
        }
        command
    }

    pub(crate) fn run<A: AsRef<std::ffi::OsStr>>(&self, args: &[A]) -> Done {
        self.run_with(args, b"")
    }

    pub(crate) fn run_with<A: AsRef<std::ffi::OsStr>>(&self, args: &[A], input: &[u8]) -> Done {
        let mut child = self
            .command(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let input = input.to_owned();
        // A command that rejects its arguments does not read its input.
        let writer = std::thread::spawn(move || stdin.write_all(&input).ok());
        let done = Done::of(child);
        writer.join().unwrap();
        done
    }
}

/// A process that prints lines; killed when it is dropped.
pub(crate) struct Running {
    child: Child,
    lines: mpsc::Receiver<String>,
}

impl Running {
    pub(crate) fn start(mut command: Command) -> Self {
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = spawned.unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in stdout.lines() {
                if sender.send(line.unwrap()).is_err() {
                    return;
                }
            }
        });
        Self { child, lines }
    }

    /// The next line; `None` if the process has exited.
    pub(crate) fn line(&self) -> Option<String> {
        match self.lines.recv_timeout(TIMEOUT) {
            Ok(line) => Some(line),
            Err(mpsc::RecvTimeoutError::Disconnected) => None,
            Err(mpsc::RecvTimeoutError::Timeout) => panic!("no line within {TIMEOUT:?}"),
        }
    }

    /// The next line, which may take for as long as `progress` keeps changing.
    pub(crate) fn line_after<T: PartialEq>(&self, progress: impl Fn() -> T) -> String {
        loop {
            let before = progress();
            match self.lines.recv_timeout(TIMEOUT) {
                Err(mpsc::RecvTimeoutError::Timeout) if progress() != before => {}
                line => return line.expect("no line and no progress"),
            }
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn signal(&self, name: &str) {
        signal(self.pid(), name);
    }

    /// Waits for the process to exit, and returns its exit code.
    pub(crate) fn ended(mut self) -> i32 {
        while self.line().is_some() {}
        let status = self.child.wait().unwrap();
        status.code().unwrap_or(-1)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// A local cluster, and a working directory whose commands use it.
pub(crate) struct Dev {
    pub(crate) place: Place,
    pub(crate) running: Option<Running>,
    /// Process id and address of each node.
    pub(crate) servers: Vec<(u32, String)>,
    pub(crate) profile: PathBuf,
}

impl Dev {
    /// A cluster in a temporary directory, on free ports.
    pub(crate) fn start() -> Self {
        Self::start_with(&["--ephemeral"], Place::new())
    }

    pub(crate) fn start_with(args: &[&str], mut place: Place) -> Self {
        let all = [&["dev", "--port", "0"], args].concat();
        let running = Running::start(place.command(&all));
        let mut servers = Vec::new();
        let profile = loop {
            let line = running.line().expect("the cluster did not start");
            if let Some(profile) = line.strip_prefix("ready profile=") {
                break PathBuf::from(profile);
            }
            let mut fields = line.split([' ', '=']);
            let pid = fields.nth(3).unwrap();
            let address = fields.nth(1).unwrap();
            servers.push((pid.parse().unwrap(), address.to_owned()));
        };
        place.use_profile(&profile);
        Self {
            place,
            running: Some(running),
            servers,
            profile,
        }
    }

    pub(crate) fn run(&self, args: &[&str]) -> Done {
        self.place.run(args)
    }

    /// Sends SIGTERM and waits for a clean exit.
    pub(crate) fn stop(mut self) -> Place {
        let running = self.running.take().unwrap();
        running.signal("TERM");
        assert_eq!(running.ended(), 0);
        std::mem::replace(&mut self.place, Place::new())
    }

    pub(crate) fn wait_until_none_listens(&self) {
        for (_, address) in &self.servers {
            wait_until(|| !listens(address));
        }
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if let Some(running) = self.running.take() {
            running.signal("TERM");
            running.child_ended();
        }
    }
}

impl Running {
    /// Waits for the output to close. Dropping `self` reaps the process.
    fn child_ended(&self) {
        while let Ok(_line) = self.lines.recv_timeout(TIMEOUT) {}
    }
}

pub(crate) fn signal(pid: u32, name: &str) {
    let sent = Command::new("kill")
        .arg(format!("-{name}"))
        .arg(pid.to_string())
        .status();
    assert!(sent.unwrap().success(), "no process {pid}");
    wait_until(|| name != "STOP" || has_stopped(pid));
}

/// Whether all threads of a process have stopped. They can still answer requests after `kill`
/// has returned.
fn has_stopped(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
    let threads = threads.into_iter().flatten().flatten();
    threads
        .filter_map(|thread| std::fs::read_to_string(thread.path().join("status")).ok())
        .all(|status| status.contains("State:\tT") || status.contains("State:\tZ"))
}

#[expect(
    clippy::disallowed_methods,
    reason = "connecting shows whether a node is listening"
)]
pub(crate) fn listens(address: &str) -> bool {
    let address = address.parse().unwrap();
    std::net::TcpStream::connect_timeout(&address, Duration::from_secs(1)).is_ok()
}

#[expect(
    clippy::disallowed_methods,
    reason = "occupies a port so that the CLI cannot bind it"
)]
pub(crate) fn listen(address: &str) -> TcpListener {
    TcpListener::bind(address).unwrap()
}

/// Returns free loopback addresses, of IPv6 if the machine has it. On Linux they stay reserved
/// until this process exits, so no other socket takes one before its node starts, or while the node
/// is down.
pub(crate) fn reserve_addresses(count: usize) -> Vec<SocketAddr> {
    let reserve = |holder: TcpSocket, host: IpAddr| {
        holder.bind((host, 0).into())?;
        holder.set_reuseaddr(true)?;
        let address = holder.local_addr();
        // Only Linux lets a server bind beside this socket.
        if cfg!(target_os = "linux") {
            std::mem::forget(holder);
        }
        address
    };
    let reserve_one = |_| {
        TcpSocket::new_v6()
            .and_then(|holder| reserve(holder, Ipv6Addr::LOCALHOST.into()))
            .or_else(|_| reserve(TcpSocket::new_v4()?, Ipv4Addr::LOCALHOST.into()))
            .unwrap()
    };
    (0..count).map(reserve_one).collect()
}

/// Polls until the condition holds, for at most `TIMEOUT`.
#[expect(
    clippy::disallowed_methods,
    reason = "a bounded wait for other processes"
)]
#[track_caller]
pub(crate) fn wait_until(condition: impl Fn() -> bool) {
    let end = std::time::Instant::now() + TIMEOUT;
    while !condition() {
        assert!(
            std::time::Instant::now() < end,
            "timed out waiting for the condition"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}
