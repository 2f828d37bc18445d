//! `annulet init`, and how the nodes that it configures found, join and rejoin their cluster.

mod certificates;
mod expiry;
mod founding;
mod lost_disks;
mod regions;
mod service;

use crate::support::{Done, Place, Running, reserve_addresses, wait_until};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

const FOUNDS: &str = "founding the cluster";
const UNPERMITTED: &str = "none of them is asked to found a cluster";

/// Nodes of `annulet init`. They are numbered by address, so the first one founds the cluster.
struct Servers {
    running: Vec<Option<Running>>,
    addresses: Vec<String>,
    configs: Vec<String>,
    place: Place,
}

impl Servers {
    fn new(count: usize) -> Self {
        let mut place = Place::new();
        place.use_profile(&place.path("cluster/admin.toml"));
        let mut servers = Self {
            running: Vec::new(),
            addresses: Vec::new(),
            configs: Vec::new(),
            place,
        };
        if count > 0 {
            servers.init(count, &[]);
        }
        servers
    }

    /// Three running nodes that hold a value.
    fn with_value() -> (Self, Vec<String>) {
        let mut servers = Self::new(3);
        servers.start(&[0, 1, 2]);
        let ids = servers.found();
        servers.run(&["put", "k", "v", "--level", "all"]).expect(0);
        (servers, ids)
    }

    fn data(&self, server: usize) -> PathBuf {
        self.place
            .path(&self.configs[server])
            .with_file_name("data")
    }

    fn init(&mut self, count: usize, flags: &[&str]) {
        let addresses = reserve_addresses(count)
            .into_iter()
            .map(|address| address.to_string());
        let addresses: BTreeSet<_> = addresses.collect();
        let mut args = [&["init", "--json", "--data", "data"], flags].concat();
        args.extend(addresses.iter().map(String::as_str));
        let written = self.place.run(&args).expect(0).object();
        let configs = written["servers"].as_array().unwrap().iter();
        self.configs
            .extend(configs.map(|one| one["config"].as_str().unwrap().to_owned()));
        self.addresses.extend(addresses);
        self.running.resize_with(self.addresses.len(), || None);
    }

    fn command(&self, server: usize) -> Command {
        let mut command = self
            .place
            .command(&["serve", "--config", &self.configs[server]]);
        command.env(
            "ANNULET_SERVER_LIMITS",
            "{ disk_ballast_bytes = 0, disk_soft_percent = 100, hello_ms = 2000 }",
        );
        command.env("ANNULET_SERVER_LIMITS_DISK_RESERVE_BYTES", "16777216");
        command.stderr(File::create(self.place.path(&format!("{server}.log"))).unwrap());
        command
    }

    fn start(&mut self, servers: &[usize]) {
        for &server in servers {
            self.running[server] = Some(Running::start(self.command(server)));
        }
    }

    fn kill(&mut self, servers: &[usize]) {
        servers
            .iter()
            .for_each(|&server| self.running[server] = None);
    }

    fn lose_disks(&mut self, servers: &[usize]) {
        self.kill(servers);
        for &server in servers {
            std::fs::remove_dir_all(self.data(server)).unwrap();
        }
    }

    fn signal(&self, server: usize, name: &str) {
        self.running[server].as_ref().unwrap().signal(name);
    }

    /// The log of the node's latest start.
    fn log(&self, server: usize) -> String {
        std::fs::read_to_string(self.place.path(&format!("{server}.log"))).unwrap()
    }

    #[track_caller]
    fn await_log(&self, server: usize, text: &str) {
        wait_until(|| self.log(server).contains(text));
    }

    fn run(&self, args: &[&str]) -> Done {
        self.place.run(args)
    }

    /// A command as a pod runs it: with a node's certificate, and this seed only.
    fn in_pod(&self, args: &[&str], seed: &str) -> Command {
        let mut command = self.place.command(args);
        let bundle = self.place.path(&self.configs[0]);
        command
            .env_remove("ANNULET_PROFILE")
            .env("ANNULET_SEEDS", seed)
            .env("ANNULET_CA", bundle.with_file_name("ca.pem"))
            .env("ANNULET_CERT", bundle.with_file_name("node.pem"))
            .env("ANNULET_KEY", bundle.with_file_name("node.key"));
        command
    }

    /// Runs `annulet cluster found` until the result is dropped, or the cluster serves.
    fn start_founding(&self) -> Running {
        Running::start(self.place.command(&["cluster", "found", "--json"]))
    }

    /// Founds the cluster, and returns the ids of its nodes once it is healthy.
    #[track_caller]
    fn found(&self) -> Vec<String> {
        self.run(&["cluster", "found", "--timeout=150"]).expect(0);
        self.await_healthy()
    }

    /// Waits until the cluster is healthy with all nodes, and returns their ids.
    #[track_caller]
    fn await_healthy(&self) -> Vec<String> {
        let nodes = format!("--nodes={}", self.addresses.len());
        let done = self.run(&[
            "cluster",
            "status",
            "--json",
            "--wait",
            "--timeout=150",
            &nodes,
        ]);
        let logs = || (0..self.addresses.len()).map(|server| self.log(server));
        assert_eq!(
            done.code,
            0,
            "{done:?}\n{}",
            logs().collect::<Vec<_>>().join("\n")
        );
        let status = done.object();
        assert_eq!(
            status["members"].as_array().unwrap().len(),
            self.addresses.len()
        );
        let id_at = |address: &String| {
            let mut members = status["members"].as_array().unwrap().iter();
            let member = members
                .find(|member| member["address"] == **address)
                .unwrap();
            member["id"].as_str().unwrap().to_owned()
        };
        self.addresses.iter().map(id_at).collect()
    }
}

#[test]
fn init_writes_the_settings_of_each_node_and_keeps_keys_private() {
    let place = Place::new();
    let flags = ["--zone", "B:7400=rack \"2\"", "--capacity", "b=3"];
    place
        .run(&[&["init", "a:7401", "b"], &flags[..]].concat())
        .expect(0);
    let read = |name: &str| std::fs::read_to_string(place.path("cluster").join(name)).unwrap();
    let config = |name: &str| {
        let table: toml::Table = read(&format!("servers/{name}/server.toml"))
            .parse()
            .unwrap();
        serde_json::to_value(table).unwrap()
    };
    let expected = serde_json::json!({
        "data": "/var/lib/annulet", "listen": "0.0.0.0:7400", "advertise": "b:7400",
        "peers": ["a:7401", "b:7400"], "zone": "rack \"2\"", "capacity": 3,
        "ca": "ca.pem", "cert": "node.pem", "key": "node.key",
    });
    assert_eq!(config("b"), expected);
    assert_eq!(read("servers/b/ca.pem"), read("certs/ca.pem"));
    for key in ["certs/ca.key", "certs/admin.key", "servers/b/node.key"] {
        let permissions = place
            .path("cluster")
            .join(key)
            .metadata()
            .unwrap()
            .permissions();
        assert_eq!(permissions.mode() & 0o777, 0o600, "{key}");
    }

    let ca = read("certs/ca.key");
    assert!(place.run(&["init", "c"]).expect(2).stderr.contains("--add"));
    place.run(&["init", "--add", "c", "b"]).expect(2);
    place.run(&["init", "--add", "c"]).expect(0);
    assert_eq!(read("certs/ca.key"), ca);
    assert_eq!(read("certs/seeds"), "a:7401\nb:7400\nc:7400\n");
    for name in ["a-7401", "b", "c"] {
        assert_eq!(
            config(name)["peers"],
            Value::from(["a:7401", "b:7400", "c:7400"])
        );
    }
}

#[test]
fn init_writes_nothing_if_its_input_is_invalid() {
    let place = Place::new();
    for (args, expected) in [
        (&["a", "A:7400"][..], "given twice"),
        (&["a", "../b"], "not a host name"),
        (&["a", "0.0.0.0"], "cannot connect to `0.0.0.0:7400`"),
        (&["a", "--zone", "b=z"], "not one of the nodes"),
        (&["a", "b", "--region", "a=eu"], "`b:7400` has no region"),
        (&["a", "--capacity", "a=0"], "--capacity"),
        (&["a", "--value-bytes-max=65MiB"], "1 to 67108864"),
        (&["a", "--add"], "that `annulet init` wrote"),
    ] {
        let done = place.run(&[&["init"], args].concat()).expect(2);
        assert!(done.stderr.contains(expected), "{done:?}");
        assert!(!place.path("cluster").exists());
    }
}

#[test]
fn nodes_form_one_cluster_once_all_have_started() {
    let mut servers = Servers::new(3);
    let wait = ["cluster", "status", "--json", "--wait", "--timeout"];
    let waiting = Running::start(servers.place.command(&[&wait[..], &["60"]].concat()));
    let founding = servers.start_founding();
    servers.start(&[2, 0]);
    servers.await_log(0, &format!("`{}` is unreachable", servers.addresses[1]));
    let early = servers.run(&[&wait[..], &["500ms"]].concat()).expect(3);
    assert_eq!(early.error()["kind"], "Timeout");
    servers.kill(&[0]);
    servers.start(&[1, 0]);
    let status: Value = serde_json::from_str(&waiting.line().unwrap()).unwrap();
    assert_eq!([waiting.ended(), founding.ended()], [0, 0]);
    assert_eq!(status["keepers"].as_array().unwrap().len(), 3);
    assert_eq!(status["epoch"], 1);
    servers.run(&["put", "k", "v", "--level", "all"]).expect(0);

    let ids = servers.await_healthy();
    servers.kill(&[0, 1, 2]);
    servers.start(&[1, 0, 2]);
    assert_eq!(servers.await_healthy(), ids);
}

#[test]
fn node_can_be_configured_by_environment_variables_alone() {
    let servers = Servers::new(1);
    let address = &servers.addresses[0];
    let config = servers.place.path(&servers.configs[0]);
    let mut command = servers.place.command(&["serve", "--zone", "flag"]);
    command.current_dir(config.parent().unwrap());
    for (name, value) in [
        ("DATA", "data"),
        ("LISTEN", address),
        ("PEERS", address),
        ("CA", "ca.pem"),
        ("CERT", "node.pem"),
        ("KEY", "node.key"),
        ("ZONE", "variable"),
        ("REGION", "7"),
        ("LIMITS_DISK_BALLAST_BYTES", "0"),
        ("LIMITS_DISK_RESERVE_BYTES", "16777216"),
    ] {
        command.env(format!("ANNULET_SERVER_{name}"), value);
    }
    let _running = Running::start(command);
    servers.found();
    let status = servers.run(&["cluster", "status", "--json", "--wait", "--timeout=60"]);
    let member = &status.expect(0).object()["members"][0];
    assert_eq!(
        (&member["zone"], &member["region"]),
        (&"flag".into(), &"7".into())
    );
}

#[test]
fn flags_complete_and_override_the_file_and_the_environment() {
    let mut servers = Servers::new(1);
    let address = servers.addresses[0].clone();
    // Without the flags, this lacks `data`, and its addresses are invalid.
    let text = "listen = '0.0.0.0:0'\njoin = ['no-port']\ncapacity = 2\nregion = 'file'\n\
                ca = 'ca.pem'\ncert = 'node.pem'\nkey = 'node.key'\ncache_bytes = '64MiB'";
    servers.place.write(&servers.configs[0], text);
    let mut command = servers.command(0);
    command.args(["--data", "here", "--listen", &address, "--peers", &address]);
    command
        .args(["--capacity", "4"])
        .env("ANNULET_SERVER_CAPACITY", "3");
    servers.running[0] = Some(Running::start(command));
    servers.found();
    let status = servers.run(&["cluster", "status", "--json"]).object();
    assert_eq!(status["members"][0]["capacity"], 4);
    assert_eq!(status["members"][0]["region"], "file");
    assert!(servers.place.path("here/identity.toml").exists());
    servers.await_log(0, &format!(" address={address}"));
}

#[test]
fn waiting_for_the_status_tells_stopped_nodes_from_nodes_without_data() {
    let mut servers = Servers::new(2);
    let stopped = format!("waiting for {} to start", servers.addresses.join(", "));
    let check = |servers: &Servers, expected: &str| {
        let notes = servers.place.path("notes");
        let mut command = servers.place.command(&["cluster", "status", "--wait"]);
        command.stderr(File::create(&notes).unwrap());
        let _waiting = Running::start(command);
        wait_until(|| std::fs::read_to_string(&notes).unwrap().contains(expected));
    };
    check(&servers, &stopped);
    servers.start(&[1]);
    servers.await_log(1, "is unreachable");
    check(&servers, "run `annulet cluster found`");
}

#[test]
#[ignore = "long tier"]
fn long_tier_a_founder_that_crashes_before_its_peers_have_the_view_leaves_one_cluster() {
    for loses_disk in [false, true] {
        let mut servers = Servers::new(3);
        servers.start(&[0]);
        let _founding = servers.start_founding();
        // With so little memory, these two exit between fetching the view and storing it.
        let others = [1, 2].map(|server| {
            let mut command = servers.command(server);
            command.env("ANNULET_SERVER_LIMITS_MESSAGE_BYTES", "1048576");
            Running::start(command)
        });
        assert_eq!(others.map(Running::ended), [2, 2]);
        servers.await_log(0, "will serve once half of the other nodes");
        let put = servers.run(&["put", "k", "v", "--level", "one", "--timeout", "200ms"]);
        assert_ne!(
            put.code, 0,
            "the only node with the view must accept no write"
        );
        if loses_disk {
            servers.lose_disks(&[0])
        } else {
            servers.kill(&[0])
        }
        servers.start(&[1, 2, 0]);
        servers.await_healthy();
        assert_eq!(servers.log(0).contains(FOUNDS), loses_disk);
        servers.run(&["put", "k", "v", "--level", "all"]).expect(0);
    }
}
