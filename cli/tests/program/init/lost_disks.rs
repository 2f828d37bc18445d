//! Servers that come back without their data. Most of these tests wait for rebalances.

use super::{FOUNDS, Servers};
use crate::support::{Running, reserve_addresses};

const WAITS: &str = "a new cluster needs all `peers` up and without data";

impl Servers {
    /// Three running servers that hold a value.
    fn with_value() -> (Self, Vec<String>) {
        let mut servers = Self::new(3);
        servers.start(&[0, 1, 2]);
        let ids = servers.await_healthy();
        servers.run(&["put", "k", "v", "--level", "all"]).expect(0);
        (servers, ids)
    }

    /// Waits until the servers have replaced their former selves, and checks the value.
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
fn a_founder_without_its_disk_waits_while_its_peers_are_down_and_then_replaces_itself() {
    let (mut servers, ids) = Servers::with_value();
    servers.kill(&[1, 2]);
    servers.lose_disks(&[0]);
    servers.start(&[0]);
    servers.await_log(0, WAITS);
    servers.start(&[1, 2]);
    servers.check_replaced(&[0], &ids);
}

#[test]
fn two_servers_without_their_disks_wait_for_the_third_that_is_cut_off() {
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
fn a_copy_of_a_running_servers_bundle_does_not_replace_it() {
    let (servers, ids) = Servers::with_value();
    let mut command = servers.command(0);
    command.env("ANNULET_SERVER_DATA", "other");
    command.env("ANNULET_SERVER_LISTEN", reserve_addresses(1)[0].to_string());
    let _copy = Running::start(command);
    servers.await_log(0, "another node answers at its address");
    assert_eq!(servers.await_healthy(), ids);
}

#[test]
fn a_first_server_that_lost_its_disk_defers_to_the_servers_that_were_added() {
    let mut servers = Servers::new(1);
    servers.start(&[0]);
    servers.await_healthy();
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
    servers.await_log(0, FOUNDS);
    [1, 2]
        .iter()
        .for_each(|&server| servers.signal(server, "CONT"));
    assert_eq!(servers.running[0].take().unwrap().ended(), 2);
    servers.await_log(0, "add the address of a surviving node to `peers`");

    servers.lose_disks(&[0]);
    servers.place.write(&servers.configs[0], updated);
    servers.start(&[0]);
    servers.check_replaced(&[0], &ids);
}
