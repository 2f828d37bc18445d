//! A node that starts without its data, or with an old copy of it, does not serve under its old
//! node id.

use crate::support::many::Many;
use crate::support::{Caller, TIMEOUT, eventually, get, heartbeat, put, request, value};
use annulet_protocol::codec;
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::message::{Heartbeat, KnownStore, StoreMark};
use annulet_protocol::route::Message as _;
use annulet_replica::metadata::incarnation::Objection;
use annulet_server::{Config, ServerError};
use std::path::Path;
use tokio::sync::Mutex;

async fn started(count: usize) -> Many {
    let mut cluster = Many::prepare(count, |config| config);
    cluster.start_all().await;
    cluster
}

/// Waits until a node exits with the expected objection, and returns its error message.
async fn refused(cluster: &mut Many, at: usize, expected: Objection) -> String {
    let error = cluster.ended(at).await.unwrap_err();
    assert!(
        matches!(error, ServerError::Lost { why, .. } if why == expected),
        "{error}"
    );
    error.to_string()
}

fn lose(cluster: &Many, at: usize) {
    std::fs::remove_dir_all(cluster.data(at)).unwrap();
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// Marks a copied data directory as the newest one, as an operator would.
fn mark_as_newest(data: &Path) {
    let path = data.join("identity.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    let lines = text.lines().filter(|line| !line.starts_with("born_ms"));
    std::fs::write(path, lines.collect::<Vec<_>>().join("\n")).unwrap();
}

/// Returns the reply of node `at` to a heartbeat from node `to`.
async fn heartbeat_reply(cluster: &Many, at: usize, to: usize) -> Heartbeat {
    let mut peer = cluster.caller(at, "peer").await;
    let encoded = codec::encode(&heartbeat(NodeId(to as u64)));
    let got = peer.post("/v1/peer/hello", encoded).await;
    Heartbeat::decode(&got.body).unwrap()
}

/// The age of another node's store, as the first node knows it.
async fn known_age(cluster: &Many, at: usize) -> u64 {
    let known = heartbeat_reply(cluster, 0, at).await.known;
    known.map_or(0, |known| known.mark.age)
}

/// Whether a node serves a data request within a short deadline.
async fn serves(caller: &mut Caller) -> bool {
    let mut request = request(vec![get("a")]);
    request.budget_ms = 100;
    let body = codec::encode(&request);
    caller.post("/v1/ops", body).await.status == 200
}

#[tokio::test]
async fn node_with_an_empty_disk_does_not_serve_under_its_old_id() {
    let mut cluster = started(3).await;
    cluster.stop(2).await;
    lose(&cluster, 2);
    cluster.start(2).await;
    let said = refused(&mut cluster, 2, Objection::OtherStore).await;
    assert!(said.contains("--replace 0000000000000002"), "{said}");
    assert!(said.contains("--join localhost:"), "{said}");
    // The directory that the failed start created does not count as its data either.
    cluster.start(2).await;
    refused(&mut cluster, 2, Objection::OtherStore).await;

    // The node serves nothing while every peer that knows its store is down.
    for at in [0, 1] {
        cluster.stop(at).await;
    }
    lose(&cluster, 2);
    cluster.start(2).await;
    let mut alone = cluster.caller(2, "client").await;
    assert!(!serves(&mut alone).await);
    assert_eq!(alone.get("/readyz").await.status, 503);
    let mut peer = cluster.caller(2, "peer").await;
    let log = peer.get("/v1/chain?after=1").await;
    assert_eq!(log.status, 503, "its votes may be lost");
    cluster.start(1).await;
    refused(&mut cluster, 2, Objection::OtherStore).await;
    cluster.until_ready(1).await;
}

#[tokio::test]
async fn node_bootstrapped_at_the_address_of_a_member_exits_and_stays_refused() {
    let mut cluster = Many::prepare(1, |config| Config {
        cluster: None,
        bootstrap: true,
        ..config
    });
    cluster.start_all().await;
    let own = heartbeat_reply(&cluster, 0, 5).await.node;
    let encoded = |epoch, node| {
        let mark = StoreMark {
            store: Incarnation([7; 16]),
            age: 0,
        };
        let known = KnownStore { node, mark };
        codec::encode(&Heartbeat {
            epoch,
            known: Some(known),
            ..heartbeat(NodeId(5))
        })
    };
    let mut peer = cluster.caller(0, "peer").await;
    // Harmless: the sender expects this very node, or a node that left before this one was alone.
    for harmless in [encoded(9, own), encoded(1, NodeId(77))] {
        assert_eq!(peer.post("/v1/peer/hello", harmless).await.status, 200);
    }
    let encoded = encoded(9, NodeId(77)).into();
    let encoded = peer.request("POST", "/v1/peer/hello", encoded);
    // The node may exit before it replies.
    drop(peer.send(encoded).await);
    let error = cluster.ended(0).await.unwrap_err();
    assert!(matches!(error, ServerError::Refused(_)), "{error}");
    // Either the node lost its disk, or the other cluster was abandoned.
    let replace = format!("--replace {}", NodeId(77));
    let stop = format!("stop its node {}", NodeId(5));
    for advice in [replace, stop] {
        assert!(error.to_string().contains(&advice), "{error}");
    }

    let record = cluster.data(0).join("refused");
    assert!(error.to_string().contains(record.to_str().unwrap()));
    let again = cluster.try_start(0).await.unwrap_err();
    assert_eq!(again.to_string(), error.to_string());
    std::fs::remove_file(record).unwrap();
    cluster.start(0).await;
    cluster.until_ready(0).await;
}

#[tokio::test]
async fn rolled_back_data_directory_is_refused_on_every_restart() {
    let mut cluster = started(3).await;
    cluster.stop(2).await;
    let copied = cluster.data(2).with_extension("copy");
    copy(&cluster.data(2), &copied);
    // The first node's knowledge of the store's age lags by at most one.
    let known = known_age(&cluster, 2).await;
    let goes_on = async {
        while known_age(&cluster, 2).await < known + 2 {
            cluster.start(2).await;
            cluster.until_ready(2).await;
            cluster.stop(2).await;
        }
    };
    let went_on = tokio::time::timeout(TIMEOUT, goes_on).await;
    went_on.expect("the peers did not see the store's age advance");
    lose(&cluster, 2);
    std::fs::rename(copied, cluster.data(2)).unwrap();
    mark_as_newest(&cluster.data(2));
    for _ in 0..5 {
        cluster.start(2).await;
        let said = refused(&mut cluster, 2, Objection::OldCopy).await;
        assert!(said.contains("--replace 0000000000000002"), "{said}");
    }
}

#[tokio::test]
async fn peers_learn_of_a_restart_before_the_next_periodic_heartbeat() {
    let mut cluster = Many::prepare(3, |mut config| {
        config.limits.hello_ms = 60_000;
        config
    });
    cluster.start_all().await;
    cluster.stop(2).await;
    cluster.start(2).await;
    cluster.until_ready(2).await;
    let own = heartbeat_reply(&cluster, 2, 0).await.store.unwrap().age;
    eventually(async || known_age(&cluster, 2).await == own).await;
}

#[tokio::test]
async fn restarted_node_waits_briefly_for_its_peers_before_serving() {
    let mut cluster = started(3).await;
    for at in 0..3 {
        cluster.stop(at).await;
    }
    // On a stalled machine the grace period may expire too early, so retry.
    for _ in 0..10 {
        cluster.start(2).await;
        let mut alone = cluster.caller(2, "client").await;
        let waits = !serves(&mut alone).await;
        cluster.stop(2).await;
        if waits {
            return;
        }
    }
    panic!("the node served without waiting for peers that may know a newer store");
}

#[tokio::test]
async fn new_or_fully_wiped_cluster_serves_once_a_majority_is_up() {
    let mut cluster = Many::prepare(3, |config| config);
    for _ in 0..2 {
        // Node 1 runs alone at first, and node 2 is down.
        cluster.start(1).await;
        let mut first = cluster.caller(1, "client").await;
        assert!(!serves(&mut first).await);
        cluster.start(0).await;
        for at in [0, 1] {
            cluster.until_ready(at).await;
            let mut caller = cluster.caller(at, "client").await;
            caller.operations(vec![put("a", "1")]).await;
        }
        cluster.start(2).await;
        cluster.until_ready(2).await;
        for at in 0..3 {
            cluster.stop(at).await;
        }
        // A node that has its data serves without its peers.
        cluster.start(0).await;
        let alone = Mutex::new(cluster.caller(0, "client").await);
        eventually(async || serves(&mut *alone.lock().await).await).await;
        let found = alone.lock().await.operations(vec![get("a")]).await;
        assert_eq!(value(&found[0]).unwrap(), "1");
        cluster.stop(0).await;
        for at in 0..3 {
            lose(&cluster, at);
        }
    }
}
