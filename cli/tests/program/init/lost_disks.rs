//! Nodes that restart without their data. Most of these tests wait for rebalances.

use super::{FOUNDS, Servers};
use crate::support::{Running, reserve_addresses, wait_until};
use std::process::Command;

const WAITS: &str = "a new cluster needs all `peers` up and without data";

impl Servers {
    /// The body of `/readyz`. Empty if the node does not answer.
    fn readiness(&self, server: usize) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--max-time", "5", "--cacert"]);
        curl.arg(self.place.path("cluster/certs/ca.pem"));
        curl.arg(format!("https://{}/readyz", self.addresses[server]));
        String::from_utf8(curl.output().unwrap().stdout).unwrap()
    }

    /// Waits until the `lost` nodes have rejoined with new ids, and checks the value.
    #[track_caller]
    fn check_replaced(&self, lost: &[usize], before: &[String]) {
        lost.iter()
            .for_each(|&server| self.await_log(server, "next=Join"));
        let after = self.await_healthy();
        for server in 0..before.len() {
            assert_eq!(before[server] != after[server], lost.contains(&server));
        }
        assert!(
            lost.iter()
                .all(|&server| !self.log(server).contains(FOUNDS))
        );
        assert_eq!(
            self.run(&["get", "k", "--level", "all"]).expect(0).text(),
            "v"
        );
    }
}

#[test]
#[ignore = "long tier"]
fn long_tier_founder_without_its_disk_waits_for_peers_and_replaces_itself() {
    let (mut servers, ids) = Servers::with_value();
    servers.kill(&[1, 2]);
    servers.lose_disks(&[0]);
    servers.start(&[0]);
    servers.await_log(0, WAITS);
    servers.start(&[1, 2]);
    servers.check_replaced(&[0], &ids);
}

#[test]
#[ignore = "long tier"]
fn long_tier_two_nodes_without_disks_wait_for_the_unreachable_third() {
    let (mut servers, ids) = Servers::with_value();
    servers.signal(2, "STOP");
    servers.lose_disks(&[0, 1]);
    servers.start(&[0, 1]);
    let only_obstacle = format!(
        "{WAITS}: `{}` is unreachable (timed out)",
        servers.addresses[2]
    );
    [0, 1]
        .iter()
        .for_each(|&server| servers.await_log(server, &only_obstacle));
    servers.signal(2, "CONT");
    servers.await_log(0, "run `annulet cluster recover`");

    servers.run(&["cluster", "recover", "--yes"]).expect(0);
    [0, 1]
        .iter()
        .for_each(|&server| servers.await_log(server, "next=Replace"));
    let lost = format!("--accept-loss={},{}", ids[0], ids[1]);
    servers
        .run(&["cluster", "recover", "--yes", &lost])
        .expect(0);
    servers.check_replaced(&[0, 1], &ids);
}

#[test]
#[ignore = "long tier"]
fn long_tier_copy_of_a_running_nodes_bundle_does_not_replace_it() {
    let (servers, ids) = Servers::with_value();
    let mut command = servers.command(0);
    command.env("ANNULET_SERVER_DATA", "other");
    command.env("ANNULET_SERVER_LISTEN", reserve_addresses(1)[0].to_string());
    let _copy = Running::start(command);
    servers.await_log(0, "another node answers at its address");
    assert_eq!(servers.await_healthy(), ids);
}

#[test]
#[ignore = "long tier"]
fn long_tier_first_node_without_its_disk_defers_to_nodes_added_later() {
    let mut servers = Servers::new(1);
    servers.start(&[0]);
    servers.found();
    let original = std::fs::read(servers.place.path(&servers.configs[0])).unwrap();
    servers.init(2, &["--add"]);
    servers.start(&[1, 2]);
    let ids = servers.await_healthy();
    servers.run(&["put", "k", "v", "--level", "all"]).expect(0);

    // With its original list it cannot know of the others, so it exits when they reach it.
    servers.lose_disks(&[0]);
    let updated = std::fs::read(servers.place.path(&servers.configs[0])).unwrap();
    servers.place.write(&servers.configs[0], original);
    [1, 2]
        .iter()
        .for_each(|&server| servers.signal(server, "STOP"));
    servers.start(&[0]);
    let founding = servers.start_founding();
    servers.await_log(0, FOUNDS);
    drop(founding);
    [1, 2]
        .iter()
        .for_each(|&server| servers.signal(server, "CONT"));
    assert_eq!(servers.running[0].take().unwrap().ended(), 2);
    servers.await_log(0, "add the address of a surviving node to `peers`");
    servers.start(&[0]);
    assert_eq!(servers.running[0].take().unwrap().ended(), 2);
    assert!(!servers.log(0).contains("serving"), "{}", servers.log(0));

    servers.lose_disks(&[0]);
    servers.place.write(&servers.configs[0], updated);
    servers.start(&[0]);
    servers.check_replaced(&[0], &ids);
}

#[test]
#[ignore = "long tier"]
fn long_tier_a_roll_onto_empty_directories_stops_at_the_second_node_and_loses_nothing() {
    let (mut servers, ids) = Servers::with_value();
    // Its partitions cannot be rebuilt, so the first replacement stays unfinished.
    let create = ["bucket", "create", "single", "--mode=lww", "--replicas=1"];
    servers.run(&create).expect(0);
    servers.lose_disks(&[0]);
    servers.start(&[0]);
    servers.await_log(0, "next=Replace");
    assert_eq!(servers.readiness(0), "recovering\n");
    let cancel = servers.run(&["node", "leave", "--cancel", &ids[0]]);
    assert!(cancel.expect(2).stderr.contains("cannot cancel"));

    servers.kill(&[1]);
    let data = servers.data(1);
    let right = servers.place.path("right");
    std::fs::rename(&data, &right).unwrap();
    servers.start(&[1]);
    servers.await_log(1, &format!("waits before it replaces node {}", ids[1]));
    assert_eq!(servers.readiness(1), "no member\n");

    servers.lose_disks(&[1]);
    std::fs::rename(&right, &data).unwrap();
    servers.start(&[1]);
    servers.run(&["bucket", "delete", "single"]).expect(0);
    wait_until(|| servers.readiness(1) == "ready\n");
    servers.check_replaced(&[0], &ids);
    assert_eq!(servers.readiness(0), "ready\n");
}

#[test]
#[ignore = "long tier"]
fn long_tier_a_clone_of_a_running_node_exits_and_a_stopped_node_can_move() {
    let (mut servers, ids) = Servers::with_value();
    let elsewhere = reserve_addresses(1)[0].to_string();
    let start_clone = |servers: &Servers, advertise: &str| {
        let clone = servers.place.path("clone");
        let log = servers.place.path("9.log");
        let _ = std::fs::remove_dir_all(&clone);
        let mut copy = Command::new("cp");
        let copied = copy.arg("-a").arg(servers.data(2)).arg(&clone).status();
        assert!(copied.unwrap().success());
        // A disk image keeps the files' creation times.
        let identity = std::fs::read_to_string(clone.join("identity.toml")).unwrap();
        let identity = identity.replace("born_ms", "#");
        std::fs::write(clone.join("identity.toml"), identity).unwrap();
        let mut command = servers
            .place
            .command(&["serve", "--config", &servers.configs[2]]);
        command.args(["--listen", &elsewhere, "--advertise", advertise]);
        command.env("ANNULET_SERVER_LIMITS_DISK_BALLAST_BYTES", "0");
        command.arg("--data").arg(clone);
        command.stderr(std::fs::File::create(log).unwrap());
        command
    };
    for advertise in [&servers.addresses[2], &elsewhere] {
        servers.signal(2, "STOP");
        let clone = start_clone(&servers, advertise);
        servers.signal(2, "CONT");
        assert_eq!(Running::start(clone).ended(), 3);
        servers.await_log(9, "is already running at");
        assert_eq!(servers.await_healthy(), ids);
    }

    servers.kill(&[2]);
    servers.running[2] = Some(Running::start(start_clone(&servers, &elsewhere)));
    servers.await_log(9, "next=Move");
    servers.addresses[2] = elsewhere.clone();
    assert_eq!(servers.await_healthy(), ids);
}

#[test]
#[ignore = "long tier"]
fn long_tier_a_cancelled_decommission_returns_the_partitions_to_the_node() {
    let mut servers = Servers::new(4);
    servers.start(&[0, 1, 2, 3]);
    let ids = servers.found();
    let rows = (0..200).map(|key| format!("{{\"key\":\"k{key}\",\"value\":\"v\"}}\n"));
    servers.place.write("rows.jsonl", rows.collect::<String>());
    servers.run(&["import", "rows.jsonl"]).expect(0);
    let share = || {
        let status = servers.run(&["cluster", "status", "--json"]).object();
        let mut members = status["members"].as_array().unwrap().iter();
        let member = members.find(|member| member["id"] == *ids[3]).unwrap();
        member["share"].as_f64().unwrap()
    };
    let before = share();
    servers.run(&["node", "leave", &ids[3]]).expect(0);
    wait_until(|| share() < before);
    for _ in 0..2 {
        let cancel = servers.run(&["node", "leave", "--cancel", &ids[3]]);
        assert!(cancel.expect(0).text().contains("stays"));
    }
    assert_eq!(servers.await_healthy(), ids);
    assert!((share() - before).abs() < 0.01);
    let keys = servers.run(&["scan", "--keys"]).expect(0);
    assert_eq!(keys.text().lines().count(), 200);
}
