//! One node of a cluster, and its process.

use super::relay::Relay;
use super::{Options, Place, TIMEOUT, binary};
use std::fmt::Write;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// One node. Dropping it kills its process.
pub(super) struct Node {
    pub(super) place: Place,
    /// The listening address.
    pub(super) listen: String,
    /// The advertised address.
    pub(super) address: String,
    /// The relay in front of the node, if any.
    pub(super) relay: Option<Relay>,
    /// The configuration lines by which it finds its cluster. They name the cluster file, unless
    /// the node bootstraps or joins.
    pub(super) membership: String,
    /// The command prefix that starts it in a network namespace.
    enter: Vec<String>,
    /// Additional environment variables of its process.
    pub(super) environment: Vec<(&'static str, PathBuf)>,
    pub(super) process: Option<Child>,
}

impl Node {
    /// A node that is not started yet.
    pub(super) fn new(place: Place, listen: String, address: String) -> Self {
        Self {
            place,
            listen,
            address,
            relay: None,
            membership: "cluster = \"cluster.toml\"".to_owned(),
            enter: Vec::new(),
            environment: Vec::new(),
            process: None,
        }
    }

    /// A node on a loopback port that is not started yet. Behind a relay, the port is not
    /// advertised.
    pub(super) fn local(place: Place, port: u16, is_relayed: bool) -> Self {
        let listen = format!("127.0.0.1:{port}");
        let relay = is_relayed.then(|| Relay::to(listen.clone()));
        let address = relay.as_ref().map(|relay| relay.address().to_string());
        let address = address.unwrap_or_else(|| listen.clone());
        let mut node = Self::new(place, listen, address);
        node.relay = relay;
        node
    }

    /// Places the node in the named network namespace.
    #[cfg(target_os = "linux")]
    pub(super) fn inside(mut self, space: &str) -> Self {
        self.enter = ["ip", "netns", "exec", space].map(Into::into).into();
        self
    }

    /// A command that runs the `annulet` binary in this node's network.
    pub(super) fn command(&self) -> Command {
        match self.enter.split_first() {
            None => Command::new(binary()),
            Some((program, args)) => {
                let mut command = Command::new(program);
                command.args(args).arg(binary());
                command
            }
        }
    }

    /// The host that its certificate must name.
    pub(super) fn host(&self) -> &str {
        let (host, _) = self.address.rsplit_once(':').expect("an address");
        host
    }

    /// Its entry in the cluster file.
    pub(super) fn member(&self, index: usize) -> String {
        let Place {
            zone,
            region,
            capacity,
        } = &self.place;
        let id = index + 1;
        let address = &self.address;
        let mut entry = format!("[[member]]\nid = \"{id:016x}\"\naddress = \"{address}\"\n");
        entry.extend(capacity.map(|capacity| format!("capacity = {capacity}\n")));
        for (name, value) in [("zone", zone), ("region", region)] {
            if !value.is_empty() {
                // Writing to memory cannot fail.
                let _ = writeln!(entry, "{name} = \"{value}\"");
            }
        }
        entry
    }

    /// Writes the configuration that it starts with.
    pub(super) fn write_config(&self, directory: &Path, index: usize, options: &Options) {
        let Self {
            listen,
            address,
            membership,
            ..
        } = self;
        let Options {
            limits, settings, ..
        } = options;
        // Every cluster has nodes with one write shard and with several, on any machine.
        let shards = 1 + index % 3;
        // The test machine's disk usage must not block rebalancing, nor ballasts fill its disk.
        let disk = [("disk_soft_percent", 100), ("disk_ballast_bytes", 1 << 20)];
        let disk = disk.iter().filter(|(name, _)| !limits.contains(name));
        let disk = Vec::from_iter(disk.map(|(name, value)| format!("{name} = {value}"))).join("\n");
        let text = format!(
            "data = \"data-{index}\"\n\
             listen = \"{listen}\"\n\
             advertise = \"{address}\"\n\
             {membership}\n\
             ca = \"certs/ca.pem\"\n\
             cert = \"certs/node-{index}.pem\"\n\
             key = \"certs/node-{index}.key\"\n\
             {settings}\n[limits]\n{disk}\nwrite_shards = {shards}\n{limits}\n"
        );
        std::fs::write(directory.join(config(index)), text).expect("writes a file");
    }

    /// Starts the process and returns its first line of output.
    pub(super) async fn start(&mut self, directory: &Path, index: usize) -> String {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(directory.join(format!("log-{index}")))
            .expect("opens a log");
        let mut process = self
            .command()
            .args(["serve", "--exit-with-stdin", "--config"])
            .arg(directory.join(config(index)))
            .envs(self.environment.clone())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .expect("starts a node");
        let stdout = process.stdout.take().expect("a pipe");
        self.process = Some(process);
        let (said, first) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || {
            let mut line = String::new();
            let _ = BufReader::new(stdout).read_line(&mut line);
            let _ = said.send(line);
        });
        let line = tokio::time::timeout(TIMEOUT, first)
            .await
            .expect("starts in time");
        line.expect("a line")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn config(index: usize) -> String {
    format!("server-{index}.toml")
}
