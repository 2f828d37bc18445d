//! Membership operations on nodes that are configured by flags alone: one node bootstraps a
//! cluster, others join, one is lost, and finally only the first remains.

mod changes;

use crate::support::{Place, Running, listen, reserve_addresses, wait_until};
use serde_json::Value;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// A node that was started with flags.
struct Server {
    process: Running,
    address: String,
    id: String,
}

/// Starts a node that listens on all interfaces, and by default advertises `address`.
fn start(place: &Place, address: SocketAddr, membership: &[&str]) -> Running {
    let any: IpAddr = match address.ip() {
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
    };
    let listen = SocketAddr::new(any, address.port()).to_string();
    let data = format!("data-{}", address.port());
    let advertised = address.to_string();
    let common = "serve --ca certs/ca.pem --cert certs/kv.pem --key certs/kv.key --log warn";
    let mut args: Vec<_> = common.split(' ').collect();
    args.extend(["--data", &data, "--listen", &listen]);
    if !membership.contains(&"--advertise") {
        args.extend(["--advertise", &advertised]);
    }
    args.extend(membership);
    let mut command = place.command(&args);
    command.env("ANNULET_SERVER_LIMITS_DISK_BALLAST_BYTES", "0");
    Running::start(command)
}

fn serve(place: &Place, address: SocketAddr, membership: &[&str]) -> Server {
    let process = start(place, address, membership);
    let line = process.line().expect("the node did not start");
    let before = format!("listening address={address} node=");
    let id = line.strip_prefix(&before).expect(&line).to_owned();
    Server {
        process,
        address: address.to_string(),
        id,
    }
}

/// Creates a directory with certificates and an admin profile.
fn place(seed: SocketAddr) -> Place {
    let mut place = Place::new();
    let host = seed.ip().to_string();
    place.run(&["cert", "ca"]).expect(0);
    let peer = ["cert", "peer", "kv", "--host", &host];
    place.run(&peer).expect(0);
    place.run(&["cert", "admin", "ann"]).expect(0);
    let profile = format!(
        "seeds = ['{seed}']\nca = 'certs/ca.pem'\ncert = 'certs/ann.pem'\nkey = 'certs/ann.key'\n"
    );
    let profile = place.write("profile.toml", profile);
    place.use_profile(&profile);
    place
}

fn members(place: &Place) -> Vec<Value> {
    let status = place.run(&["cluster", "status", "--json"]).expect(0);
    status.object()["members"].as_array().unwrap().clone()
}

#[test]
#[ignore = "long tier"]
fn long_tier_nodes_started_with_flags_join_are_replaced_and_leave() {
    let addresses = reserve_addresses(4);
    let place = place(addresses[0]);
    let node = |args: &[&str]| {
        let done = place.run(&[&["node"], args, &["--json"]].concat());
        done.expect(0).object()
    };
    let first = serve(&place, addresses[0], &["--bootstrap", "--zone", "a"]);
    place.run(&["put", "user:1", "three apples"]).expect(0);
    let join = ["--join", &first.address];
    let second = serve(
        &place,
        addresses[1],
        &[&join[..], &["--zone", "b"]].concat(),
    );
    let lost = serve(&place, addresses[2], &join);
    for server in [&second, &lost] {
        let joined = node(&["join", &server.address]);
        assert_eq!(joined["id"], *server.id);
    }
    let larger = node(&["capacity", &second.address, "2"]);
    assert_eq!(larger["capacity"], 2);

    let gone = lost.id.clone();
    drop(lost);
    let replace = ["--replace", &gone, "--capacity", "3"];
    let third = serve(&place, addresses[3], &[&join[..], &replace].concat());
    node(&["join", &third.address]);
    wait_until(|| members(&place).iter().all(|member| member["id"] != *gone));
    let of = |server: &Server| {
        let members = members(&place);
        let found = members.iter().find(|member| member["id"] == *server.id);
        let found = found.unwrap();
        (found["capacity"].clone(), found["zone"].clone())
    };
    assert_eq!(of(&second), (2.into(), "b".into()));
    assert_eq!(of(&third), (3.into(), "".into()));

    let replaced = node(&[
        "replace",
        &second.address,
        &third.address,
        "--wait",
        "--yes",
    ]);
    assert_eq!(replaced["result"], "has left");
    let left = place
        .run(&["node", "leave", &third.id, "--wait", "--yes"])
        .expect(0);
    assert_eq!(left.text(), format!("node {} has left", third.id));
    assert!(left.stderr.contains("the rebalance progress"), "{left:?}");
    assert_eq!(members(&place).len(), 1);
    for (server, address) in [(second, addresses[1]), (third, addresses[3])] {
        server.process.signal("TERM");
        assert_eq!(server.process.ended(), 0);
        let again = start(&place, address, &join);
        assert_eq!(again.ended(), 3, "a decommissioned node must not rejoin");
    }
    let found = place.run(&["get", "user:1"]).expect(0);
    assert_eq!(found.text(), "three apples");
}

#[test]
fn node_join_waits_for_the_replacement_at_the_same_address() {
    let addresses = reserve_addresses(3);
    let place = place(addresses[0]);
    let first = serve(&place, addresses[0], &["--bootstrap"]);
    let join = ["--join", &first.address];
    let _second = serve(&place, addresses[1], &join);
    let lost = serve(&place, addresses[2], &join);
    let gone = lost.id.clone();
    let address = lost.address.clone();
    let wait = || Running::start(place.command(&["node", "join", &address, "--json"]));
    // A rebalance takes about forty epochs.
    let epoch = || place.run(&["cluster", "status", "--json"]).object()["epoch"].clone();
    // Until the first one ends, some partitions have two replicas, and cannot lose one.
    wait().line_after(epoch);
    drop(lost);
    let data = format!("data-{}", addresses[2].port());
    std::fs::remove_dir_all(place.path(&data)).unwrap();
    let waits = wait();
    let again = serve(
        &place,
        addresses[2],
        &[&join[..], &["--replace", &gone]].concat(),
    );
    let joined: Value = serde_json::from_str(&waits.line_after(epoch)).unwrap();
    assert_eq!(joined["id"], *again.id);
}

#[test]
fn node_waiting_to_join_exits_cleanly_on_sigterm() {
    let addresses = reserve_addresses(2);
    let place = place(addresses[0]);
    let silent = addresses[1].to_string();
    let listener = listen(&silent);
    let waits = start(&place, addresses[0], &["--join", &silent]);
    let _unanswered = listener.accept().unwrap();
    waits.signal("TERM");
    assert_eq!(waits.ended(), 0);
    // The data directory can still bootstrap a new cluster.
    serve(&place, addresses[0], &["--bootstrap"]);
}

#[test]
fn sighup_does_not_stop_a_node() {
    let addresses = reserve_addresses(1);
    let place = place(addresses[0]);
    let server = serve(&place, addresses[0], &["--bootstrap"]);
    server.process.signal("HUP");
    for _ in 0..20 {
        place.run(&["put", "k", "v"]).expect(0);
    }
    server.process.signal("TERM");
    assert_eq!(server.process.ended(), 0);

    let again = start(&place, addresses[0], &["--bootstrap", "--json"]);
    let line: Value = serde_json::from_str(&again.line().expect("a startup line")).unwrap();
    assert_eq!(line["address"], *server.address);
    assert_eq!(line["node"], *server.id);
}
