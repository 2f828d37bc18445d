//! What an operator does with servers that are started by flags alone: one begins a cluster, others
//! join, one is lost, and in the end the first is alone again.

use crate::support::{Place, Running, listen, reserve_addresses, wait_until};
use serde_json::Value;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// A server that was started by flags.
struct Server {
    process: Running,
    address: String,
    id: String,
}

/// Starts a server that is known by this address and listens at all of its machine.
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
    args.extend([
        "--data",
        &data,
        "--listen",
        &listen,
        "--advertise",
        &advertised,
    ]);
    args.extend(membership);
    Running::start(place.command(&args))
}

fn serve(place: &Place, address: SocketAddr, membership: &[&str]) -> Server {
    let process = start(place, address, membership);
    let line = process.line().expect("it starts");
    let before = format!("listening address={address} node=");
    let id = line.strip_prefix(&before).expect(&line).to_owned();
    Server {
        process,
        address: address.to_string(),
        id,
    }
}

/// A folder with certificates, and the profile of somebody who may change members.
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
fn long_tier_servers_that_are_started_by_flags_join_are_replaced_and_leave() {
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

    let replaced = node(&["replace", &second.address, &third.address, "--wait"]);
    assert_eq!(replaced["result"], "has left");
    let left = place.run(&["node", "leave", &third.id, "--wait"]).expect(0);
    assert_eq!(left.text(), format!("node {} has left", third.id));
    assert!(left.stderr.contains("the rebalance progress"), "{left:?}");
    assert_eq!(members(&place).len(), 1);
    for (server, address) in [(second, addresses[1]), (third, addresses[3])] {
        server.process.signal("TERM");
        assert_eq!(server.process.ended(), 0);
        let again = start(&place, address, &join);
        assert_eq!(again.ended(), 3, "who has left does not come back");
    }
    let found = place.run(&["get", "user:1"]).expect(0);
    assert_eq!(found.text(), "three apples");
}

#[test]
fn a_server_that_takes_its_own_old_place_has_joined_once_it_has() {
    let addresses = reserve_addresses(3);
    let place = place(addresses[0]);
    let first = serve(&place, addresses[0], &["--bootstrap"]);
    let join = ["--join", &first.address];
    let _second = serve(&place, addresses[1], &join);
    let lost = serve(&place, addresses[2], &join);
    let active = |member: &&Value| member["membership"] == "active";
    wait_until(|| members(&place).iter().filter(active).count() == 3);
    let (gone, address) = (lost.id.clone(), lost.address.clone());
    drop(lost);
    let data = format!("data-{}", addresses[2].port());
    std::fs::remove_dir_all(place.path(&data)).unwrap();
    let waits = Running::start(place.command(&["node", "join", &address, "--json"]));
    let again = serve(
        &place,
        addresses[2],
        &[&join[..], &["--replace", &gone]].concat(),
    );
    let joined: Value = serde_json::from_str(&waits.line().unwrap()).unwrap();
    assert_eq!(joined["id"], *again.id);
}

#[test]
fn a_server_that_waits_for_those_that_it_is_to_join_stops_when_it_is_told_to() {
    let addresses = reserve_addresses(2);
    let place = place(addresses[0]);
    let silent = addresses[1].to_string();
    let listener = listen(&silent);
    let waits = start(&place, addresses[0], &["--join", &silent]);
    let _unanswered = listener.accept().unwrap();
    waits.signal("TERM");
    assert_eq!(waits.ended(), 0);
    // Its folder is as good as new.
    serve(&place, addresses[0], &["--bootstrap"]);
}

#[test]
fn a_hangup_does_not_stop_a_server() {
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
    let line: Value = serde_json::from_str(&again.line().expect("it starts")).unwrap();
    assert_eq!(line["address"], *server.address);
    assert_eq!(line["node"], *server.id);
}
