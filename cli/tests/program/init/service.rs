//! Tests of a node's interface to service managers and container engines.

use super::Servers;
use crate::support::{Done, Running, wait_until};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::process::Stdio;
use std::time::Duration;

impl Servers {
    /// Starts a node as systemd does, and returns the socket that it notifies.
    fn start_as_unit(&mut self, server: usize) -> UnixDatagram {
        let path = self.place.path(&format!("notify-{server}"));
        let socket = UnixDatagram::bind(&path).unwrap();
        socket
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        let mut command = self.command(server);
        let log = self
            .place
            .path(&format!("{server}.log"))
            .metadata()
            .unwrap();
        command.env("JOURNAL_STREAM", format!("{}:{}", log.dev(), log.ino()));
        command.env("NOTIFY_SOCKET", path).env("container", "oci");
        self.running[server] = Some(Running::start(command));
        socket
    }

    fn health(&self, server: usize) -> Done {
        self.run(&["health", "--config", &self.configs[server]])
    }

    fn prepare_stop(&self, server: usize, flags: &[&str]) -> Done {
        self.run(&[&["node", "prepare-stop", &self.addresses[server]], flags].concat())
    }

    /// Starts `prepare-stop` as a pod does, with this seed only. Its notes go to `hook.log`.
    fn start_hook(&self, node: &str, seed: &str, max_wait: &str) -> Running {
        let args = ["node", "prepare-stop", node, "--max-wait", max_wait];
        let mut hook = self.in_pod(&args, seed);
        hook.stderr(File::create(self.place.path("hook.log")).unwrap());
        Running::start(hook)
    }

    /// Waits until the hook's latest reason to wait is, or is not, an answer of the node.
    #[track_caller]
    fn await_hook(&self, is_answered: bool) {
        wait_until(|| {
            let notes = std::fs::read_to_string(self.place.path("hook.log")).unwrap();
            let last = notes.lines().last();
            last.is_some_and(|last| last.contains("may still be serving") != is_answered)
        });
    }
}

fn await_message(socket: &UnixDatagram, text: &str) -> String {
    let mut buffer = [0; 256];
    loop {
        let length = socket.recv(&mut buffer).unwrap();
        let message = String::from_utf8_lossy(&buffer[..length]);
        if message.contains(text) {
            return message.into_owned();
        }
    }
}

#[test]
fn a_node_reports_its_start_while_it_waits_for_peers_and_is_healthy_once_ready() {
    let mut servers = Servers::new(2);
    assert!(servers.health(0).expect(1).text().starts_with("no answer"));
    let socket = servers.start_as_unit(0);
    assert!(await_message(&socket, "READY=1").contains("waiting for peers"));
    assert_eq!(servers.health(0).expect(1).text(), "starting");
    servers.start(&[1]);
    servers.found();
    await_message(&socket, "READY=1\nSTATUS=ready");
    assert_eq!(servers.health(0).expect(0).text(), "ready");
    let log = servers.log(0);
    let warning = log.lines().find(|line| line.contains("this container"));
    assert!(warning.unwrap().starts_with("<4>"), "{log}");
    assert!(!servers.log(1).starts_with('<'));
}

#[test]
fn distinct_exit_code_for_unusable_data_is_opt_in() {
    let servers = Servers::new(1);
    let data = servers
        .place
        .path(&servers.configs[0])
        .with_file_name("data");
    std::fs::create_dir_all(data.join("store")).unwrap();
    for (is_distinct, code) in [("false", 3), ("true", 78)] {
        let mut command = servers.command(0);
        command.env("ANNULET_DISTINCT_EXIT_CODE", is_distinct);
        assert_eq!(Running::start(command).ended(), code);
    }
}

#[test]
fn invalid_setting_error_names_its_source() {
    let servers = Servers::new(1);
    for (name, value) in [
        ("ANNULET_SERVER_CACHE_BYTES", "5"),
        ("ANNULET_SERVER_LIMITS_HELLO_MS", "0"),
        ("ANNULET_SERVER_LIMITS", "{ hello_ms = 0 }"),
    ] {
        let mut command = servers.command(0);
        command.env(name, value);
        assert_eq!(Running::start(command).ended(), 2);
        let log = servers.log(0);
        assert!(log.contains(&format!("variable {name}:")), "{log}");
    }
    let flag = servers.run(&["serve", "--config", &servers.configs[0], "--cache", "5"]);
    assert!(!flag.expect(2).stderr.contains("server.toml"));
}

#[test]
fn only_one_of_three_concurrent_prepare_stops_succeeds() {
    let mut servers = Servers::new(3);
    servers.start(&[0, 1, 2]);
    servers.found();
    // Waiting cannot help these buckets, so they must not block a stop.
    for replicas in ["1", "2"] {
        let name = format!("of-{replicas}");
        let create = [
            "bucket",
            "create",
            &name,
            "--mode=lww",
            "--replicas",
            replicas,
        ];
        servers.run(&create).expect(0);
    }
    let hooks = servers.addresses.iter().map(|address| {
        let mut hook = servers
            .place
            .command(&["node", "prepare-stop", address, "--max-wait=8s"]);
        hook.stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    });
    let hooks: Vec<_> = hooks.collect();
    let codes: Vec<_> = hooks.into_iter().map(|hook| Done::of(hook).code).collect();
    assert_eq!(codes.iter().sum::<i32>(), 2, "{codes:?}");
    let first = codes.iter().position(|code| *code == 0).unwrap();
    let second = (first + 1) % 3;

    servers.kill(&[first]);
    servers.prepare_stop(first, &[]).expect(0);
    servers.prepare_stop(second, &["--max-wait=1s"]).expect(1);
    servers.start(&[first]);
    wait_until(|| servers.health(first).code == 0);
    servers
        .prepare_stop(second, &["--max-wait=1s", "--settle=1h"])
        .expect(1);
    servers.prepare_stop(second, &["--settle=1s"]).expect(0);
}

#[test]
fn prepare_stop_without_a_view_passes_only_a_seed_that_is_down_or_starting() {
    let mut servers = Servers::new(2);
    let [own, other] = [0, 1].map(|server| servers.addresses[server].clone());
    assert_eq!(servers.start_hook(&own, &own, "1m").ended(), 0);
    assert_eq!(servers.start_hook(&other, &own, "200ms").ended(), 1);
    servers.start(&[0]);
    wait_until(|| servers.health(0).text() == "starting");
    assert_eq!(servers.start_hook(&own, &own, "1m").ended(), 0);
}

#[test]
#[ignore = "long tier"]
fn long_tier_prepare_stop_waits_for_a_paused_node_until_it_is_killed() {
    let mut servers = Servers::new(3);
    servers.start(&[0, 1, 2]);
    servers.found();
    servers.kill(&[2]);
    let own = servers.addresses[0].clone();
    // The first pause meets the hook's first connection, and the second an open one.
    servers.signal(0, "STOP");
    let hook = servers.start_hook(&own, &own, "10m");
    for _ in 0..2 {
        servers.signal(0, "STOP");
        servers.await_hook(false);
        servers.signal(0, "CONT");
        servers.await_hook(true);
    }
    servers.signal(0, "STOP");
    servers.prepare_stop(0, &["--max-wait=8s"]).expect(1);
    servers.kill(&[0]);
    assert_eq!(hook.ended(), 0);
}
