//! Membership changes that meet a mistake or a failure, and what the commands then say.

use super::{Server, members, place, serve, start};
use crate::support::{Dev, Place, Running, reserve_addresses, signal, wait_until};
use std::fs::File;
use std::net::SocketAddr;

/// A balanced cluster with one node in each of these zones.
fn cluster(zones: &[&str]) -> (Place, Vec<SocketAddr>, Vec<Server>) {
    let addresses = reserve_addresses(zones.len());
    let place = place(addresses[0]);
    let join = format!("--join={}", addresses[0]);
    let start = |(at, zone): (usize, &&str)| {
        let membership = if at == 0 { "--bootstrap" } else { &join };
        serve(&place, addresses[at], &[membership, "--zone", zone])
    };
    let servers = zones.iter().enumerate().map(start).collect();
    let nodes = format!("--nodes={}", zones.len());
    let wait = ["cluster", "status", "--wait", "--timeout=150", &nodes];
    place.run(&wait).expect(0);
    (place, addresses, servers)
}

fn four_nodes() -> Dev {
    Dev::start_with(&["--ephemeral", "--nodes", "4"], Place::new())
}

#[test]
#[ignore = "long tier"]
fn long_tier_node_that_advertises_a_wrong_port_is_not_ready_until_it_is_corrected() {
    let (place, addresses, mut servers) = cluster(&["a", "b", "c"]);
    let Server { id, address, .. } = servers.pop().unwrap();
    let wrong = reserve_addresses(1)[0].to_string();
    let join = format!("--join={}", addresses[0]);
    let health = || place.run(&["health", &address]);
    // At the second start, the cluster already has the wrong address.
    for _ in 0..2 {
        let _node = start(&place, addresses[2], &[&join, "--advertise", &wrong]);
        wait_until(|| members(&place).iter().any(|one| one["address"] == *wrong));
        let profile = format!("--profile={}", place.path("own.toml").display());
        let own = std::fs::read_to_string(place.path("profile.toml")).unwrap();
        place.write("own.toml", own.replace(&servers[0].address, &address));
        // It serves its view, so nothing else keeps it from being ready.
        wait_until(|| place.run(&["bucket", "list", &profile]).code == 0);
        let refused = health();
        let said = format!("{refused:?}");
        assert!(refused.code != 0 && said.contains("starting"), "{said}");
    }
    let corrected = serve(&place, addresses[2], &[&join]);
    assert_eq!(corrected.id, id);
    wait_until(|| health().code == 0);
}

#[test]
#[ignore = "long tier"]
fn long_tier_decommission_of_the_last_node_of_a_zone_warns() {
    let (place, _, servers) = cluster(&["a", "b", "c", "a"]);
    let last = &servers[2].id;
    for command in [&["node", "leave"][..], &["cluster", "apply", "--leave"]] {
        let done = place.run(&[command, &[last]].concat()).expect(0);
        assert!(done.stderr.contains("will have 2 zones"), "{done:?}");
        place.run(&["node", "leave", "--cancel", last]).expect(0);
    }
}

#[test]
#[ignore = "long tier"]
fn long_tier_accepting_a_loss_tells_the_lost_node_from_its_replacement() {
    let (place, addresses, mut servers) = cluster(&["a", "b", "c"]);
    // Its partitions cannot be rebuilt, so the lost node stays a member.
    let create = ["bucket", "create", "single", "--mode=lww", "--replicas=1"];
    place.run(&create).expect(0);
    let Server { id, address, .. } = servers.pop().unwrap();
    std::fs::remove_dir_all(place.path(&format!("data-{}", addresses[2].port()))).unwrap();
    let replace = ["--join", &servers[0].address, "--replace", &id];
    let new = serve(&place, addresses[2], &replace);
    let name = format!("node {id} ({address}, replaced by node {})", new.id);
    wait_until(|| place.run(&["cluster", "status"]).text().contains(&name));
    let accept = ["cluster", "recover", "--yes", "--accept-loss", &id];
    let done = place.run(&accept).expect(0);
    for text in [format!("hold: {name}."), format!("{name}: marked as lost")] {
        assert!(done.text().contains(&text), "{done:?}");
    }
}

#[test]
fn waiting_for_a_decommission_names_the_down_node_and_fails_when_it_is_cancelled() {
    let dev = four_nodes();
    let (pid, down) = &dev.servers[3];
    let leaving = &dev.servers[2].1;
    signal(*pid, "KILL");
    for command in [&["node", "leave"][..], &["cluster", "apply", "--leave"]] {
        let log = dev.place.path("wait.log");
        let said = || std::fs::read_to_string(&log).unwrap();
        let mut command = dev.place.command(&[command, &[leaving, "--wait"]].concat());
        command.stderr(File::create(&log).unwrap());
        let waits = Running::start(command);
        wait_until(|| said().contains(&format!("({down}), which is unreachable")));
        assert!(said().contains(&format!("remove {leaving} from `peers`")));
        wait_until(|| dev.run(&["node", "leave", "--cancel", leaving]).code == 0);
        assert_eq!(waits.ended(), 1, "{}", said());
        assert!(said().contains("was cancelled"), "{}", said());
    }
}

#[test]
#[ignore = "long tier"]
fn long_tier_waiting_for_a_decommission_outlasts_an_outage() {
    let dev = four_nodes();
    let log = dev.place.path("wait.log");
    let said = || std::fs::read_to_string(&log).unwrap();
    // The decommission cannot finish without this node.
    signal(dev.servers[0].0, "STOP");
    let leaving = &dev.servers[3].1;
    wait_until(|| dev.run(&["node", "leave", leaving]).code == 0);
    let leave = ["node", "leave", leaving, "--wait"];
    let mut command = dev.place.command(&leave);
    command.stderr(File::create(&log).unwrap());
    let waits = Running::start(command);
    wait_until(|| said().contains("leaves once"));
    let signal_all = |name| dev.servers.iter().for_each(|(pid, _)| signal(*pid, name));
    signal_all("STOP");
    wait_until(|| said().contains("3 of 3 metadata voters are unreachable"));
    signal_all("CONT");
    wait_until(|| dev.run(&["node", "leave", "--cancel", leaving]).code == 0);
    assert_eq!(waits.ended(), 1, "{}", said());
}

#[test]
fn script_cannot_decommission_below_the_replicas_without_yes() {
    let dev = Dev::start();
    let [first, second] = [0, 1].map(|at| dev.servers[at].1.as_str());
    for command in [
        &["node", "leave", first][..],
        &["node", "leave", first, "--json"],
        &["node", "replace", first, second],
        &["cluster", "apply", "--leave", first],
    ] {
        let refused = dev.run(command).expect(2);
        assert!(refused.stderr.contains("will have 2 nodes"), "{refused:?}");
    }
    let is_active = |member: &serde_json::Value| member["membership"] == "active";
    assert!(members(&dev.place).iter().all(is_active));
    dev.run(&["node", "leave", first, "--yes"]).expect(0);
}
