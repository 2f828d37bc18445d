//! `annulet cluster found`, and the settings that are fixed by it.

use super::{FOUNDS, Servers, UNPERMITTED};
use crate::support::{Place, Running, wait_until};
use std::fs::{self, File};

const ALL: [usize; 3] = [0, 1, 2];

#[track_caller]
fn check_names_both_ways_out(text: &str) {
    for way in ["mount its volume", "run `annulet cluster found`"] {
        assert!(text.contains(way), "{text}");
    }
}

#[test]
fn nodes_that_start_without_their_volumes_serve_nothing_until_the_volumes_return() {
    let (mut servers, ids) = Servers::with_value();
    servers.kill(&ALL);
    let volumes = ALL.map(|server| {
        let data = servers.data(server);
        (data.with_file_name("volume"), data)
    });
    for (volume, data) in &volumes {
        fs::rename(data, volume).unwrap();
    }
    servers.start(&ALL);
    for server in ALL {
        servers.await_log(server, UNPERMITTED);
        check_names_both_ways_out(&servers.log(server));
    }
    for command in [
        &["get", "k"][..],
        &["put", "k", "w"],
        &["cluster", "status"],
    ] {
        check_names_both_ways_out(&servers.run(command).expect(3).stderr);
    }

    servers.lose_disks(&ALL);
    for (volume, data) in &volumes {
        fs::rename(volume, data).unwrap();
    }
    servers.start(&ALL);
    assert_eq!(servers.await_healthy(), ids);
    assert_eq!(servers.run(&["get", "k"]).expect(0).text(), "v");
}

#[test]
fn the_permission_to_found_ends_with_the_command() {
    let mut servers = Servers::new(2);
    servers.start(&[0]);
    let notes = servers.place.path("notes");
    let mut command = servers.place.command(&["cluster", "found"]);
    command.stderr(File::create(&notes).unwrap());
    let waiting = Running::start(command);
    let obstacle = format!("`{}` is unreachable", servers.addresses[1]);
    wait_until(|| fs::read_to_string(&notes).unwrap().contains(&obstacle));
    drop(waiting);
    let timed_out = servers.run(&["cluster", "found", "--json", "--timeout=500ms"]);
    assert_eq!(timed_out.expect(3).error()["kind"], "Timeout");

    servers.start(&[1]);
    servers.await_log(0, UNPERMITTED);
    assert!(!servers.log(0).contains(FOUNDS));
}

#[test]
fn any_one_node_takes_the_permission_from_a_peer_but_not_from_a_client() {
    let mut servers = Servers::new(2);
    servers.start(&[0, 1]);
    servers.run(&["cert", "client", "app"]).expect(0);
    let as_client = servers.run(&["cluster", "found", "--profile=cluster/certs/app.toml"]);
    assert!(as_client.expect(3).stderr.contains("Unauthorized"));
    servers.await_log(0, UNPERMITTED);

    let mut as_peer = servers.in_pod(&["cluster", "found"], &servers.addresses[1]);
    assert!(as_peer.output().unwrap().status.success());
    servers.await_healthy();
}

#[test]
fn founding_has_no_effect_on_a_cluster_even_with_a_node_down() {
    let (mut servers, _) = Servers::with_value();
    servers.kill(&[0]);
    let found = servers.run(&["cluster", "found", "--json"]).expect(0);
    assert_eq!(found.object()["nodes"], 3);
    assert_eq!(servers.run(&["get", "k"]).expect(0).text(), "v");
}

#[test]
fn founding_waits_while_most_nodes_of_a_cluster_are_down() {
    let (mut servers, _) = Servers::with_value();
    servers.kill(&[0, 1]);
    let waited = servers.run(&["cluster", "found", "--timeout=3"]).expect(3);
    assert!(
        waited.stderr.contains("no cluster is serving"),
        "{waited:?}"
    );
}

#[test]
fn seeds_that_list_only_themselves_found_one_cluster_and_fail_the_command() {
    let mut servers = Servers::new(3);
    for server in ALL {
        let mut command = servers.command(server);
        command.args(["--peers", &servers.addresses[server]]);
        servers.running[server] = Some(Running::start(command));
        servers.await_log(server, UNPERMITTED);
    }
    for _ in 0..2 {
        let failed = servers.run(&["cluster", "found"]).expect(3);
        assert!(failed.stderr.contains("lacks 2 seeds"), "{failed:?}");
        let founders = ALL.map(|server| servers.log(server).contains(FOUNDS));
        assert_eq!(founders.iter().filter(|has| **has).count(), 1);
    }
}

#[test]
fn init_sets_the_value_limit_and_a_node_logs_settings_that_differ_from_the_clusters() {
    let mut servers = Servers::new(0);
    servers.init(1, &["--value-bytes-max=64MiB"]);
    servers.start(&[0]);
    servers.found();
    servers.init(1, &["--add"]);
    servers.start(&[1]);
    servers.await_log(1, "next=Join");
    assert!(servers.log(0).contains(FOUNDS));
    assert!(!(servers.log(0) + &servers.log(1)).contains("differs"));

    servers.kill(&[0]);
    let mut command = servers.command(0);
    command.env("ANNULET_SERVER_VALUE_BYTES_MAX", "1MiB");
    command.args(["--peers", &format!("{},127.0.0.1:1", servers.addresses[0])]);
    servers.running[0] = Some(Running::start(command));
    servers.await_log(0, "value_bytes_max=1048576 in_effect=67108864");
    servers.await_log(0, "not_members=[\"127.0.0.1:1\"]");
    servers.await_log(0, &format!("unlisted=[\"{}\"]", servers.addresses[1]));
}

#[test]
fn init_add_extends_lists_that_were_edited_and_names_those_that_differ() {
    let place = Place::new();
    let first = place.run(&["init", "a", "b", "c", "gone"]).expect(0);
    assert!(first.text().contains("admin.toml cluster found\n"));
    let path = |name: &str| format!("cluster/servers/{name}/server.toml");
    let read = |name: &str| fs::read_to_string(place.path(&path(name))).unwrap();
    place.write("cluster/certs/seeds", "a:7400\nb:7400\nc:7400\n");
    place.write(&path("a"), read("a").replace(", \"gone:7400\"", ""));
    let by_hand = |list: &str| format!("# Ours.\npeers = {list} # All.\ndata = '/srv'\n");
    place.write(&path("b"), by_hand("[\n'c:7400',\n'b:7400',\n'a:7400',\n]"));
    let forgotten = read("c");

    let added = place.run(&["init", "--add", "d"]).expect(0);
    assert!(!added.text().contains("cluster found"));
    let list = r#"["a:7400", "b:7400", "c:7400", "d:7400"]"#;
    assert!(read("a").contains(list) && read("d").contains(list));
    assert_eq!(read("b"), by_hand(list));
    assert_eq!(read("c"), forgotten);
    assert!(added.stderr.contains(&path("c")), "{added:?}");
}
