//! A put reaches one replica at once and two late. Meanwhile its value is read and deleted.

use annulet::{Bucket, Level};
use annulet_tests::cluster::calls::{read_at, write_at};
use annulet_tests::cluster::relay::Relay;
use annulet_tests::cluster::{Cluster, binary, connect_tcp};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

async fn check(other: &Bucket, relays: &[Relay], mut put: impl AsyncFnMut(&str)) {
    let delay = |ms| {
        for relay in &relays[1..] {
            relay.change(|link| link.delay_there = Duration::from_millis(ms));
        }
    };
    for key in (0..5).map(|number| format!("session:{number}")) {
        delay(0);
        put("warm").await;
        let everywhere = write_at(Level::All);
        other.put_with("warm", "", &everywhere).await.unwrap();
        delay(300);
        let log_out = async {
            let all = read_at(Level::All);
            while other.get_with(&key, &all).await.unwrap().is_none() {}
            // Only a read at `quorum` leaves the value on a majority, which orders the delete.
            while other.get(&key).await.unwrap().is_none() {}
            other.delete(&key).await.unwrap();
        };
        tokio::join!(put(&key), log_out);
        assert_eq!(other.get(&key).await, Ok(None), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_that_was_read_and_deleted_does_not_return() {
    let cluster = Cluster::start(3).await;
    let (slow, relays) = cluster.relayed_client().await;
    let slow = slow.bucket("default");
    let other = cluster.client().await;
    let put = async |key: &str| drop(slow.put(key, "v").await.unwrap());
    check(&other.bucket("default"), &relays, put).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nor_does_it_return_through_the_redis_gateway() {
    let cluster = Cluster::start(3).await;
    let relays: Vec<_> = (0..3)
        .map(|node| Relay::to(cluster.address(node)))
        .collect();
    let pairs = cluster.address_map(&relays).into_iter();
    let pairs: Vec<_> = pairs.map(|(from, to)| format!("{from}={to}")).collect();
    let mut gateway = tokio::process::Command::new(binary())
        .args(["gateway", "--redis", "127.0.0.1:0", "--db", "0=default"])
        .arg("--no-auth")
        .env("ANNULET_PROFILE", cluster.directory().join("profile.toml"))
        .env("ANNULET_ADDRESS_MAP", pairs.join(","))
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(gateway.stdout.take().unwrap()).lines();
    let line = lines.next_line().await.unwrap().unwrap();
    let mut redis = BufReader::new(connect_tcp(line.split_once("://").unwrap().1).await);
    let set = async |key: &str| {
        let command = format!("SET {key} v\r\n");
        let mut reply = String::new();
        redis.write_all(command.as_bytes()).await.unwrap();
        redis.read_line(&mut reply).await.unwrap();
        assert_eq!(reply, "+OK\r\n");
    };
    check(&cluster.client().await.bucket("default"), &relays, set).await;
}
