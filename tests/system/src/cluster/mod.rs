//! Clusters of real server processes, for tests: TLS, RocksDB, kill -9 and all.
//!
//! # Layout
//! - this file: the cluster fixture; `node`: one node and its process
//! - `growth`: joining and replacing nodes; `findings`: the views of a cluster's health
//! - [`calls`]: common requests; [`disk`]: small disks; [`load`]: load generators
//! - [`checks`]: client processes whose history is checked; [`counting`]: concurrent counters
//! - [`relay`]: a proxy that delays, drops and refuses traffic
//! - [`space`]: network namespaces; [`regions`]: two of them, with nodes in both
//! - [`wire`]: raw requests to a node; [`frames`]: raw HTTP/2 frames
//! - [`upgraded`]: raw frames on an upgraded connection
//! - [`machine`]: memory and descriptors of processes; [`standstill`]: machine stalls
//! - [`root`]: skipping the tests that need root
//! - [`probe`]: a node under hostile load; [`dns`]: nodes with host names

pub mod calls;
pub mod checks;
pub mod counting;
#[cfg(target_os = "linux")]
pub mod disk;
#[cfg(target_os = "linux")]
pub mod dns;
mod findings;
pub mod frames;
mod growth;
pub mod load;
#[cfg(target_os = "linux")]
pub mod machine;
mod node;
#[cfg(target_os = "linux")]
pub mod power;
#[cfg(target_os = "linux")]
pub mod probe;
#[cfg(target_os = "linux")]
pub mod regions;
pub mod relay;
#[cfg(target_os = "linux")]
pub mod root;
#[cfg(target_os = "linux")]
pub mod space;
pub mod standstill;
pub mod upgraded;
pub mod wal;
pub mod wire;

use annulet::{Client, Config, ConnectOptions, Profile};
use annulet_protocol::features::MINIMUM;
use node::Node;
use relay::Relay;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// The timeout for any wait in a test.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// How a cluster is set up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The placement of each node. Its length is the number of nodes.
    pub places: Vec<Place>,
    /// Whether each node is behind a relay. Clients and peers then know and reach the node only
    /// by the relay's address.
    pub relays: bool,
    /// Lines of `[limits]` in every node's configuration.
    pub limits: String,
    /// Additional lines of every node's configuration.
    pub settings: String,
}

/// A node's placement. Empty names are omitted from the cluster file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    pub zone: String,
    pub region: String,
    /// Its capacity, if that is not the default.
    pub capacity: Option<u32>,
}

impl Options {
    /// Options for `count` nodes, each in its own zone.
    pub fn servers(count: usize) -> Self {
        let place = |index| Place {
            zone: format!("z{index}"),
            ..Place::default()
        };
        Self {
            places: (0..count).map(place).collect(),
            ..Self::default()
        }
    }
}

/// A test cluster. Dropping it kills its processes.
pub struct Cluster {
    // Drop order: the processes exit before their directory is removed.
    nodes: Vec<Node>,
    directory: TempDir,
    /// The options for nodes that join later.
    joining: Options,
    /// Additional environment variables of [`Cluster::cli`].
    cli_environment: Vec<(&'static str, PathBuf)>,
}

/// The id of every test cluster.
pub const CLUSTER: &str = "000102030405060708090a0b0c0d0e0f";

/// Buckets besides `default`, as lines of the cluster file.
pub const BUCKETS: &str = r#"
[[bucket]]
number = 1
name = "default"

[[bucket]]
number = 2
name = "async"
durability = "async"

[[bucket]]
number = 3
name = "single"
replicas = 1

[[bucket]]
number = 4
name = "strong"
mode = "strong"
"#;

impl Cluster {
    /// Starts `nodes` nodes and waits until each responds.
    pub async fn start(nodes: usize) -> Self {
        Self::start_with(Options::servers(nodes)).await
    }

    /// Starts the configured nodes and waits until each responds.
    pub async fn start_with(options: Options) -> Self {
        let mut cluster = Self::prepared(options);
        cluster.start_all().await;
        cluster
    }

    /// Configures the nodes without starting them.
    pub fn prepared(options: Options) -> Self {
        let node = |place: &Place| Node::local(place.clone(), reserve_port(), options.relays);
        let nodes = options.places.iter().map(node).collect();
        Self::prepare(nodes, &options)
    }

    /// Starts all nodes and waits until each serves requests. A new node must first hear from
    /// half of its peers, which is impossible once a test has isolated it. The feature level has
    /// then risen, so no epoch follows by itself.
    pub async fn start_all(&mut self) {
        self.begin_all().await;
        let client = self.client().await;
        calls::until("all nodes serve requests", async || {
            let members = client.members().await;
            members.iter().all(|m| matches!(m.state, "up" | "full"))
        })
        .await;
        calls::until("all nodes are at the highest feature level", async || {
            let status = client.feature_status().await;
            let epoch = client.view().epoch;
            let members = client.members().await.into_iter();
            let mut reports = members.filter_map(|member| member.report);
            status.level >= status.target.max(MINIMUM)
                && reports.all(|report| report.epoch >= epoch)
        })
        .await;
    }

    /// Starts all nodes and waits until each listens.
    async fn begin_all(&mut self) {
        for node in 0..self.nodes.len() {
            self.restart(node).await;
        }
    }

    /// Writes the certificates, the cluster file, the node configurations and a client profile.
    fn prepare(nodes: Vec<Node>, options: &Options) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let cluster = Self {
            nodes,
            directory,
            joining: Options::default(),
            cli_environment: Vec::new(),
        };
        let certs = cluster.directory().join("certs");
        let certs = certs.to_str().expect("a UTF-8 path");
        annulet(&["cert", "ca", "--dir", certs, "--cluster", CLUSTER]);
        annulet(&["cert", "client", "tester", "--dir", certs]);
        for (index, node) in cluster.nodes.iter().enumerate() {
            let name = format!("node-{index}");
            annulet(&["cert", "peer", &name, "--dir", certs, "--host", node.host()]);
            node.write_config(cluster.directory(), index, options);
        }
        cluster.write_cluster_file(1, "");
        let profile = cluster.profile();
        profile
            .save(&cluster.directory().join("profile.toml"))
            .expect("writes a file");
        cluster
    }

    /// Rewrites the cluster file, which nodes read at startup.
    pub fn write_cluster_file(&self, epoch: u64, more: &str) {
        let mut file =
            format!("cluster = \"{CLUSTER}\"\nname = \"test\"\nseed = 7\nepoch = {epoch}\n");
        for (index, node) in self.nodes.iter().enumerate() {
            file += &node.member(index);
        }
        file += BUCKETS;
        file += more;
        std::fs::write(self.directory.path().join("cluster.toml"), file).expect("writes a file");
    }

    /// A node's data directory.
    pub fn data(&self, node: usize) -> PathBuf {
        self.directory().join(format!("data-{node}"))
    }

    /// The cluster's directory.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// A client profile with every node as a seed.
    pub fn profile(&self) -> Profile {
        let certs = self.directory.path().join("certs");
        Profile {
            seeds: self.nodes.iter().map(|node| node.address.clone()).collect(),
            ca: certs.join("ca.pem"),
            cert: certs.join("tester.pem"),
            key: certs.join("tester.key"),
            zone: None,
            region: None,
            bucket: None,
            level: None,
            timeout_ms: Some(5_000),
            view_cache: None,
        }
    }

    /// A client with the default settings.
    pub async fn client(&self) -> Client {
        Client::connect(self.profile())
            .await
            .expect("a reachable cluster")
    }

    /// A client with custom settings.
    pub async fn client_with(&self, change: impl FnOnce(&mut Config)) -> Client {
        let profile = self.profile();
        let mut config = Config::of(&profile);
        change(&mut config);
        Client::connect_with(profile, config)
            .await
            .expect("a reachable cluster")
    }

    /// A client that reaches each node through a dedicated relay.
    pub async fn relayed_client(&self) -> (Client, Vec<Relay>) {
        let relays: Vec<_> = self
            .nodes
            .iter()
            .map(|node| Relay::to(&node.address))
            .collect();
        let options = ConnectOptions {
            profile: Some(self.directory().join("profile.toml")),
            address_map: Some(self.address_map(&relays)),
            ..ConnectOptions::default()
        };
        (
            options.connect().await.expect("a reachable cluster"),
            relays,
        )
    }

    /// Pairs each node's address with its relay's address.
    pub fn address_map(&self, relays: &[Relay]) -> Vec<(String, String)> {
        let pair =
            |(node, relay): (&Node, &Relay)| (node.address.clone(), relay.address().to_string());
        self.nodes.iter().zip(relays).map(pair).collect()
    }

    /// The exit code and the output of `annulet cluster status --check`, with more arguments.
    pub fn status(&self, args: &[&str]) -> (Option<i32>, String) {
        let mut command = Command::new(binary());
        command.args(["cluster", "status", "--check"]).args(args);
        let command = command
            .arg("--profile")
            .arg(self.directory().join("profile.toml"));
        let output = command.output().expect("runs the CLI");
        (
            output.status.code(),
            String::from_utf8_lossy(&output.stdout).into(),
        )
    }

    /// Runs the CLI with the `admin` role in the cluster's directory. Returns its exit code, and
    /// its output followed by its messages.
    pub fn cli(&self, command: &str) -> (Option<i32>, String) {
        let profile = self.directory().join("boss.toml");
        self.admin_profile().save(&profile).expect("writes a file");
        let output = Command::new(binary())
            .args(command.split(' '))
            .env("ANNULET_PROFILE", profile)
            .envs(self.cli_environment.clone())
            .current_dir(self.directory())
            .stdin(Stdio::null())
            .output();
        let output = output.expect("runs the CLI");
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&text).into())
    }

    /// Like [`Cluster::cli`], for a command that must succeed.
    pub fn run(&self, command: &str) -> String {
        let (code, text) = self.cli(command);
        assert_eq!(code, Some(0), "annulet {command}: {text}");
        text
    }

    /// A profile with the `admin` role.
    pub fn admin_profile(&self) -> Profile {
        let certs = self.directory().join("certs");
        if !certs.join("boss.pem").exists() {
            let dir = certs.to_str().expect("a UTF-8 path");
            annulet(&["cert", "admin", "boss", "--dir", dir]);
        }
        Profile {
            cert: certs.join("boss.pem"),
            key: certs.join("boss.key"),
            ..self.profile()
        }
    }

    /// A client that may change buckets and members.
    pub async fn admin(&self) -> Client {
        Client::connect(self.admin_profile())
            .await
            .expect("a reachable cluster")
    }

    /// Restarts a node on its existing data and waits until it listens.
    pub async fn restart(&mut self, node: usize) {
        let line = self.try_restart(node).await;
        assert!(
            line.starts_with("listening"),
            "node {node} printed `{line}`: {}",
            self.log(node)
        );
    }

    /// Restarts a node and returns its first line of output, which is empty if startup fails.
    pub async fn try_restart(&mut self, node: usize) -> String {
        let directory = self.directory.path().to_owned();
        self.nodes[node].start(&directory, node).await
    }

    /// The process id of a running node.
    pub fn process(&self, node: usize) -> u32 {
        let process = self.nodes[node].process.as_ref();
        process.expect("a running node").id()
    }

    /// A node's log output.
    pub fn log(&self, node: usize) -> String {
        let path = self.directory.path().join(format!("log-{node}"));
        std::fs::read_to_string(path).unwrap_or_default()
    }

    /// Kills a node without a graceful shutdown.
    pub fn kill(&mut self, node: usize) {
        let mut process = self.nodes[node].process.take().expect("a running node");
        process.kill().expect("kills");
        process.wait().expect("ends");
    }

    /// Stops a node gracefully and returns whether it exited successfully.
    pub fn stop(&mut self, node: usize) -> bool {
        self.signal(node, "TERM");
        let mut process = self.nodes[node].process.take().expect("a running node");
        process.wait().expect("ends").success()
    }

    /// Waits for a node to exit by itself and returns its exit status.
    pub async fn ended(&mut self, node: usize) -> ExitStatus {
        let mut process = self.nodes[node].process.take().expect("a started node");
        // `wait` would close stdin, and the node stops at the end of its input.
        let input = process.stdin.take();
        let ends = tokio::task::spawn_blocking(move || process.wait());
        let ended = tokio::time::timeout(TIMEOUT, ends).await;
        drop(input);
        let status = ended.expect("the node exits in time").expect("no panic");
        status.expect("ends")
    }

    /// Sends the named signal to a node. After `STOP`, waits until the process has stopped.
    pub fn signal(&self, node: usize, name: &str) {
        let id = self.process(node);
        let done = Command::new("kill")
            .args([&format!("-{name}"), &id.to_string()])
            .status();
        assert!(done.expect("runs kill").success());
        while name == "STOP" && !has_stopped(id) {
            std::thread::yield_now();
        }
    }

    /// A node's advertised address.
    pub fn address(&self, node: usize) -> String {
        self.nodes[node].address.clone()
    }

    /// The relay in front of a node.
    pub fn relay(&self, node: usize) -> &Relay {
        let relay = self.nodes[node].relay.as_ref();
        relay.expect("a cluster with relays")
    }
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

/// Runs a CLI command and asserts that it succeeds.
pub fn annulet(args: &[&str]) {
    let output = Command::new(binary())
        .args(args)
        .stdin(Stdio::null())
        .output();
    let output = output.expect("runs the CLI");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "annulet {args:?}: {said}");
}

/// The `annulet` binary, built with the same profile as this test.
pub fn binary() -> PathBuf {
    let test = std::env::current_exe().expect("this program has a path");
    let directory = test
        .ancestors()
        .find(|directory| directory.join("annulet").is_file());
    directory
        .expect("annulet is built beside the tests: use `make test-cluster`")
        .join("annulet")
}

/// Returns a free loopback port. On Linux it stays reserved until this process exits, so no other
/// socket takes it before its node starts, or while the node is down.
fn reserve_port() -> u16 {
    let holder = tokio::net::TcpSocket::new_v4().expect("a socket");
    let bound = holder.bind((std::net::Ipv4Addr::LOCALHOST, 0).into());
    bound.expect("a free port");
    holder.set_reuseaddr(true).expect("a socket option");
    let port = holder.local_addr().expect("a bound socket").port();
    // Only Linux lets a server bind beside this socket.
    if cfg!(target_os = "linux") {
        std::mem::forget(holder);
    }
    port
}

/// A plain TCP connection to a node.
#[expect(
    clippy::disallowed_methods,
    reason = "raw bytes need a socket of the test's own"
)]
pub async fn connect_tcp(address: &str) -> tokio::net::TcpStream {
    let connecting = tokio::net::TcpStream::connect(address);
    connecting.await.expect("a listening node")
}
