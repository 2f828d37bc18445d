//! One server process: blocked or closed output, a disk that does not respond, and compaction.

use crate::support::{Dev, Place, listens, signal, wait_until};
use std::cell::RefCell;
use std::io::{PipeReader, PipeWriter, Write};
use std::process::{Child, Stdio};

/// A single-node cluster whose process the test starts itself.
struct SingleNode {
    place: Place,
    address: String,
    process: RefCell<Child>,
}

impl SingleNode {
    /// Starts the server with standard output and standard error going to `output`.
    fn start(output: PipeWriter) -> Self {
        let dev = Dev::start_with(&["--nodes", "1", "--dir", "cluster"], Place::new());
        let address = dev.servers[0].1.clone();
        let place = dev.stop();
        let mut command = place.command(&["serve", "--log", "trace", "--config", CONFIG]);
        command.stdin(Stdio::null());
        command.stdout(output.try_clone().unwrap()).stderr(output);
        let process = RefCell::new(command.spawn().unwrap());
        wait_until(|| listens(&address));
        Self {
            place,
            address,
            process,
        }
    }

    fn check_that_it_works(&self) {
        let run = |args: &[&str]| self.place.run(args);
        run(&[
            "bucket",
            "create",
            "new",
            "--mode",
            "lww",
            "--replicas",
            "1",
        ])
        .expect(0);
        run(&["put", "k", "v", "--bucket", "new"]).expect(0);
    }

    /// Sends SIGTERM and returns the exit code.
    fn stop(&self) -> Option<i32> {
        signal(self.process.borrow().id(), "TERM");
        let status = || self.process.borrow_mut().try_wait().unwrap();
        wait_until(|| status().is_some());
        status().unwrap().code()
    }
}

impl Drop for SingleNode {
    fn drop(&mut self) {
        self.process.get_mut().kill().ok();
        self.process.get_mut().wait().ok();
    }
}

const CONFIG: &str = "cluster/node-1/server.toml";

/// A pipe on which every write blocks.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while writer.write(b"\n").is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    (reader, writer)
}

#[test]
fn node_with_a_closed_log_pipe_works_and_counts_dropped_lines() {
    let (reader, writer) = std::io::pipe().unwrap();
    let server = SingleNode::start(writer);
    drop(reader);
    server.check_that_it_works();
    let status = server.place.run(&["cluster", "status", "--json"]).object();
    let dropped = &status["members"][0]["health"]["log_lines_dropped"];
    assert!(dropped.as_u64().unwrap() > 0, "{status}");
    let status = server.place.run(&["cluster", "status"]);
    let line = format!("{}: log lines dropped", server.address);
    assert!(status.text().contains(&line), "{status:?}");
    assert_eq!(server.stop(), Some(0));
}

#[test]
fn node_with_blocked_output_works_and_exits_cleanly() {
    let (_reader, writer) = full_pipe();
    let server = SingleNode::start(writer);
    server.check_that_it_works();
    assert_eq!(server.stop(), Some(0));
}

#[test]
fn node_that_cannot_start_exits_although_its_log_is_blocked() {
    let (_reader, writer) = full_pipe();
    let place = Place::new();
    let mut command = place.command(&["serve", "--config", "missing.toml"]);
    let process = RefCell::new(command.stderr(writer).spawn().unwrap());
    let status = || process.borrow_mut().try_wait().unwrap();
    wait_until(|| status().is_some());
    assert_eq!(status().unwrap().code(), Some(2));
}

/// Reading a FIFO that has a silent writer blocks as a read from a hung disk does.
#[test]
fn sigterm_stops_a_node_that_is_blocked_on_a_file() {
    let place = Place::new();
    let fifo = place.path("hung.toml");
    let made = std::process::Command::new("mkfifo").arg(&fifo).status();
    assert!(made.unwrap().success());
    let process = place.command(&["serve", "--config", "hung.toml"]).spawn();
    let server = SingleNode {
        place,
        address: String::new(),
        process: RefCell::new(process.unwrap()),
    };
    // This returns once the server has opened the other end.
    let _writer = std::fs::File::options().write(true).open(fifo).unwrap();
    assert_eq!(server.stop(), Some(0));
}

#[test]
fn node_compact_prints_the_space_that_it_freed() {
    let dev = Dev::start_with(&["--nodes", "1", "--ephemeral"], Place::new());
    let address = dev.servers[0].1.as_str();
    let value = "v".repeat(100_000);
    for _ in 0..4 {
        dev.run(&["put", "k", &value]).expect(0);
    }
    dev.run(&["delete", "k"]).expect(0);
    let reply = dev
        .run(&["node", "compact", address, "--json"])
        .expect(0)
        .object();
    let bytes = |name: &str| reply[name].as_u64().unwrap();
    assert_eq!(reply["address"], address);
    assert_eq!(
        bytes("bytes_freed"),
        bytes("bytes_before").saturating_sub(bytes("bytes_after"))
    );
    let done = dev.run(&["node", "compact", address]).expect(0);
    assert!(
        done.text().starts_with(&format!("compacted {address}: ")),
        "{done:?}"
    );
    assert_ne!(dev.run(&["node", "compact", "nowhere:1"]).code, 0);
}

#[test]
fn workers_show_their_work_and_the_status_names_the_cure_for_dead_keys() {
    let dev = Dev::start_with(&["--nodes", "1", "--ephemeral"], Place::new());
    let run = |line: &str| dev.run(&Vec::from_iter(line.split(' '))).expect(0);
    run("bucket create web --mode lww");
    run("bench --bucket web --workload get --keys 10000 --value-size 8 --warmup 0 --seconds 1s");
    run("clear --bucket web --yes");
    let dead_keys = || run("cluster status --json").object()["dead_keys"].clone();
    wait_until(|| dead_keys()[0]["dead_keys"] == 10_000);
    let command = "annulet bucket set web --grace 10m";
    assert_eq!(dead_keys()[0]["command"], command);
    assert!(run("cluster status").text().contains(command));
    run("bucket set web --grace 10m");
    assert!(dead_keys()[0].is_null());

    run("bucket delete web --yes");
    let address = dev.servers[0].1.as_str();
    wait_until(|| {
        let report = run(&format!("cluster workers --node {address} --json")).object();
        let mut workers = report["members"][0]["workers"].as_array().unwrap().iter();
        workers.any(|worker| worker["name"] == "bucket_removal" && worker["total"] != 0)
    });
    let done = run("cluster workers");
    let text = done.text();
    assert!(text.starts_with("WORKER"), "{text}");
    assert!(
        text.lines().any(|line| line.starts_with("purge ")),
        "{text}"
    );
    assert_ne!(
        dev.run(&["cluster", "workers", "--node", "nowhere:1"]).code,
        0
    );
}
