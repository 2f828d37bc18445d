//! A node refuses a data directory unless it is certainly the node's own and intact.

use crate::background::open;
use crate::support::{Authority, CLUSTER, NODE, Running, alone, member, now_ms, write_files};
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId, OpId};
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::siblings::message::AssignDot;
use annulet_protocol::siblings::{Siblings, Write};
use annulet_replica::storage::{Change, Family, Store};
use annulet_server::error::DirectoryError;
use annulet_server::{Config, Server, ServerError};
use bytes::Bytes;
use std::path::Path;

/// The number of a `siblings` bucket.
const CARTS: u32 = 7;

/// A directory in which a node has run and stopped.
pub(crate) async fn used() -> (tempfile::TempDir, Config) {
    let directory = tempfile::tempdir().unwrap();
    let config = alone(directory.path(), &Authority::new());
    Running::start(config.clone()).await.stop().await.unwrap();
    (directory, config)
}

fn edit(config: &Config, from: &str, to: &str) {
    let path = config.data.join("identity.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(text.contains(from), "{text}");
    std::fs::write(path, text.replace(from, to)).unwrap();
}

pub(crate) async fn refusal(config: &Config) -> DirectoryError {
    match Server::bind(config.clone()).await {
        Err(ServerError::Directory(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn start_deletes_the_replication_notes_of_earlier_releases() {
    let (_directory, config) = used().await;
    let path = config.data.join("store");
    let keys = [[255, 0, 0], [3, 0, 0], [3, 255, 255]].map(|key| Bytes::from(key.to_vec()));
    let put = |key: &Bytes| Change::Put(Family::Notes, key.clone(), "cart:7".into());
    let store = open(&path);
    store.write(keys.iter().map(put).collect()).unwrap();
    store.sync().unwrap();
    drop(store);
    Running::start(config.clone()).await.stop().await.unwrap();
    let found = open(&path).read(Family::Notes, &keys);
    assert_eq!(found, [Ok(Some("cart:7".into())), Ok(None), Ok(None)]);
}

#[tokio::test]
async fn node_reopens_its_own_data_directory() {
    let (_directory, config) = used().await;
    let before = std::fs::read_to_string(config.data.join("identity.toml")).unwrap();
    assert!(
        before.contains("format = 2") && before.contains("complete = true"),
        "{before}"
    );
    let server = Server::bind(config.clone()).await.unwrap();
    assert_eq!(server.node(), NODE);
    let after = std::fs::read_to_string(config.data.join("identity.toml")).unwrap();
    let store = |text: &str| {
        let names = ["start = ", "born_ms", "running"];
        let of_start = |line: &&str| names.iter().any(|name| line.starts_with(name));
        let lines = text.lines().filter(|line| !of_start(line));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(
        store(&before),
        store(&after),
        "the store's identity changed"
    );
    assert_ne!(before, after, "the restart was not recorded");
}

/// Starts a node, has it coordinate a write, and returns the incarnation in the write's dot.
async fn dot_incarnation(config: &Config, authority: &Authority, key: &'static str) -> Incarnation {
    let op = OpId {
        client: Incarnation([5; 16]),
        sequence: 1,
        first_sent_ms: now_ms(),
    };
    let assign = Operation::AssignDot(AssignDot {
        bucket: CARTS,
        key: key.into(),
        context: Bytes::new(),
        write: Write::seal(CARTS, key.as_bytes(), op, "v".into(), None),
        again: false,
        replicas: Vec::new(),
    });
    let server = Running::start(config.clone()).await;
    let client = authority.client(Some(&authority.issue(CLUSTER, "client")), b"http/1.1");
    let answers = server.caller(client).await.operations(vec![assign]).await;
    server.stop().await.unwrap();
    let [Answer::DotAssigned(assigned)] = &answers[..] else {
        panic!("{answers:?}");
    };
    let record = Siblings::unseal(CARTS, key.as_bytes(), &assigned.record).unwrap();
    let sibling = record.iter().next().unwrap();
    sibling.dots[0].dot.actor.incarnation
}

#[tokio::test]
async fn each_restart_assigns_dots_under_a_new_incarnation() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let config = alone(directory.path(), &authority);
    let file = config.cluster.as_deref().unwrap();
    let text = std::fs::read_to_string(file).unwrap();
    let carts = format!("\n[[bucket]]\nnumber = {CARTS}\nname = \"carts\"\nmode = \"siblings\"\n");
    std::fs::write(file, text + &carts).unwrap();
    let first = dot_incarnation(&config, &authority, "a").await;
    let second = dot_incarnation(&config, &authority, "b").await;
    assert_ne!(first, second);
}

#[tokio::test]
async fn directory_of_another_cluster_or_node_is_refused() {
    let (_directory, config) = used().await;
    edit(
        &config,
        &CLUSTER.to_string(),
        &ClusterId([2; 16]).to_string(),
    );
    let error = refusal(&config).await;
    assert!(
        matches!(error, DirectoryError::ForeignCluster { .. }),
        "{error}"
    );
    edit(
        &config,
        &ClusterId([2; 16]).to_string(),
        &CLUSTER.to_string(),
    );
    edit(&config, &NODE.to_string(), &NodeId(9).to_string());
    let error = refusal(&config).await;
    assert!(
        matches!(error, DirectoryError::ForeignNode { .. }),
        "{error}"
    );
    assert!(
        error
            .to_string()
            .contains("` belongs to node 0000000000000009"),
        "{error}"
    );
}

#[tokio::test]
async fn copied_directory_is_refused_until_marked_as_the_newest() {
    let (directory, config) = used().await;
    let path = config.data.join("identity.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    let Some(born) = text.lines().find(|line| line.starts_with("born_ms")) else {
        // This file system does not report creation times.
        return;
    };
    let copy = directory.path().join("copy");
    // File times advance in kernel ticks, so a prompt copy can have its original's time.
    let created = |path| std::fs::metadata(path).unwrap().created().unwrap();
    std::fs::copy(&path, &copy).unwrap();
    while created(&copy)
        .duration_since(created(&path))
        .unwrap()
        .as_millis()
        < 2
    {
        std::fs::remove_file(&copy).unwrap();
        std::fs::copy(&path, &copy).unwrap();
    }
    std::fs::rename(copy, path).unwrap();
    for _ in 0..2 {
        let error = refusal(&config).await;
        assert!(matches!(error, DirectoryError::Copied { .. }), "{error}");
        assert!(error.to_string().contains("`born_ms`"), "{error}");
    }
    edit(&config, born, "");
    for _ in 0..2 {
        drop(Server::bind(config.clone()).await.unwrap());
    }
}

#[tokio::test]
async fn newer_format_is_reported_even_with_unknown_fields() {
    let (_directory, config) = used().await;
    edit(&config, "format = 2", "format = 3\nnovelty = true");
    let error = refusal(&config).await;
    assert!(
        matches!(
            error,
            DirectoryError::NewerFormat {
                found: 3,
                known: 2,
                ..
            }
        ),
        "{error}"
    );
}

#[tokio::test]
async fn data_without_a_readable_identity_is_refused() {
    let (_directory, config) = used().await;
    let path = config.data.join("identity.toml");
    let whole = std::fs::read(&path).unwrap();
    for corrupt in [&whole[..whole.len() / 2], b"", b"\xff\xfe", b"format = 1"] {
        std::fs::write(&path, corrupt).unwrap();
        let error = refusal(&config).await;
        assert!(matches!(error, DirectoryError::Identity { .. }), "{error}");
    }
    std::fs::remove_file(&path).unwrap();
    let error = refusal(&config).await;
    assert!(matches!(error, DirectoryError::Identity { .. }), "{error}");
    assert!(error.to_string().contains("is missing"), "{error}");
    assert!(error.to_string().contains("--replace ID"), "{error}");
    assert!(!path.exists(), "the refused start created an identity file");
}

#[tokio::test]
async fn missing_or_corrupt_store_is_not_replaced_by_an_empty_one() {
    let (_directory, config) = used().await;
    let current = config.data.join("store/CURRENT");
    let content = std::fs::read(&current).unwrap();
    std::fs::write(&current, b"nonsense\n").unwrap();
    let error = refusal(&config).await;
    assert!(matches!(error, DirectoryError::Store { .. }), "{error}");
    std::fs::write(&current, content).unwrap();
    drop(Server::bind(config.clone()).await.unwrap());
    std::fs::remove_dir_all(config.data.join("store")).unwrap();
    let error = refusal(&config).await;
    assert!(matches!(error, DirectoryError::Store { .. }), "{error}");
    assert!(error.to_string().contains("--replace ID"), "{error}");
}

#[tokio::test]
async fn replayed_write_ahead_log_is_flushed_before_the_node_serves() {
    let (_directory, config) = used().await;
    let path = config.data.join("store");
    // Leaves the store as a node does that is killed before its fsync.
    let put = Change::Put(Family::Values, "k".into(), "v".into());
    open(&path).write(vec![put]).unwrap();
    let files = std::fs::read_dir(&path).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let logs = files.filter(|file| file.extension().is_some_and(|kind| kind == "log"));
    let logs: Vec<_> = logs.collect();
    drop(Server::bind(config).await.unwrap());
    // Simulate a power failure: log data that was only in the page cache is lost.
    for log in logs.iter().filter(|log| log.exists()) {
        std::fs::write(log, b"").unwrap();
    }
    let found = open(&path).read(Family::Values, &["k".into()]);
    assert_eq!(found, [Ok(Some(Bytes::from("v")))]);
}

#[tokio::test]
async fn interrupted_first_start_is_resumed() {
    let directory = tempfile::tempdir().unwrap();
    let config = alone(directory.path(), &Authority::new());
    drop(Server::bind(config.clone()).await.unwrap());
    edit(&config, "complete = true", "complete = false");
    std::fs::remove_dir_all(config.data.join("store")).unwrap();
    drop(Server::bind(config.clone()).await.unwrap());
}

#[tokio::test]
async fn locked_data_directory_is_refused() {
    let (_directory, config) = used().await;
    let server = Server::bind(config.clone()).await.unwrap();
    let error = refusal(&config).await;
    assert!(matches!(error, DirectoryError::Locked { .. }), "{error}");
    drop(server);
    drop(Server::bind(config).await.unwrap());
}

#[tokio::test]
async fn invalid_configuration_fails_before_the_data_directory_is_created() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let config = alone(directory.path(), &authority);
    let elsewhere = Config {
        advertise: Some("localhost:2".into()),
        ..config.clone()
    };
    let error = Server::bind(elsewhere).await.unwrap_err().to_string();
    assert!(
        error.contains("`localhost:2`") && error.contains("localhost:1"),
        "{error}"
    );

    let mut small = config.clone();
    small.limits.message_bytes = 3 << 20;
    let error = Server::bind(small).await.unwrap_err().to_string();
    assert!(error.contains("limits.message_bytes"), "{error}");

    let broken = |change: &dyn Fn(&Path)| {
        write_files(
            directory.path(),
            &authority,
            vec![member(NODE, "localhost:1")],
        );
        change(directory.path());
        Server::bind(config.clone())
    };
    let client = authority.issue(CLUSTER, "client");
    let stranger = authority.issue(ClusterId([3; 16]), "peer");
    let other = authority.issue(CLUSTER, "peer");
    for (change, expected) in [
        (
            &(|f: &Path| std::fs::write(f.join("ca.pem"), "").unwrap()) as &dyn Fn(&Path),
            "ca.pem",
        ),
        (
            &|f: &Path| std::fs::remove_file(f.join("node.key")).unwrap(),
            "node.key",
        ),
        (
            &|f: &Path| std::fs::write(f.join("node.key"), &other.key).unwrap(),
            "node.pem",
        ),
        (
            &|f: &Path| crate::support::write_certificates(f, &authority, &client),
            "role `peer`",
        ),
        (
            &|f: &Path| crate::support::write_certificates(f, &authority, &stranger),
            "for cluster 0303",
        ),
        (
            &|f: &Path| std::fs::write(f.join("cluster.toml"), "x").unwrap(),
            "cluster.toml",
        ),
    ] {
        let error = broken(change).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert!(!config.data.exists());
}
