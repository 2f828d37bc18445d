//! The circuit breaker, and connections that are dropped without a reset.

use annulet::tower_sessions::Store;
use annulet::{
    Bucket, Client, ConnectOptions, Error, ErrorKind, Level, Outcome, ReadOptions, Result,
    ScanOptions, Ttl,
};
use annulet_tests::cluster::calls::{read_at, replicas, until, write_at};
use annulet_tests::cluster::relay::{Passage, Relay};
use annulet_tests::cluster::{Cluster, TIMEOUT};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::time::Duration;
use tower_sessions_core::SessionStore;
use tower_sessions_core::session::Id;

const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Options for a client that reaches each node through a relay of its own.
fn relayed(cluster: &Cluster, nodes: usize) -> (ConnectOptions, Vec<Relay>) {
    let addresses = (0..nodes).map(|node| cluster.address(node));
    let relays: Vec<_> = addresses.clone().map(Relay::to).collect();
    let dialled = relays.iter().map(|relay| relay.address().to_string());
    let options = ConnectOptions {
        address_map: Some(addresses.zip(dialled).collect()),
        timeout: Some(SHORT_TIMEOUT),
        ..cluster.profile().into()
    };
    (options, relays)
}

async fn connect(options: &ConnectOptions) -> Client {
    let options = ConnectOptions {
        circuit_breaker: true,
        ..options.clone()
    };
    options.connect().await.unwrap()
}

fn is_rejected<T>(result: &Result<T>) -> bool {
    result.as_ref().is_err_and(|error| {
        error.kind() == ErrorKind::Unavailable && error.message().contains("circuit breaker")
    })
}

/// The error of a call that must be rejected without waiting for anything.
#[track_caller]
fn rejected<T>(call: impl Future<Output = Result<T>>) -> Error {
    let result = call.now_or_never().expect("it does not wait").map(drop);
    assert!(is_rejected(&result), "{result:?}");
    result.unwrap_err()
}

async fn until_open(bucket: &Bucket, key: &str, level: Level) {
    let is_open = async || is_rejected(&bucket.put_with(key, "v", &write_at(level)).await);
    until("the breaker opens", is_open).await;
}

async fn until_served(bucket: &Bucket, key: &str, level: Level) {
    let is_served = async || bucket.put_with(key, "v", &write_at(level)).await.is_ok();
    until("a write succeeds", is_served).await;
}

async fn every_call_is_rejected(client: &Client) {
    let [lww, strong] = ["default", "strong"].map(|name| client.bucket(name));
    let mut writes = vec![
        rejected(strong.increment("unsent", 1)),
        rejected(strong.put_if_absent("unsent", "v")),
        rejected(strong.update("unsent", |_| None)),
        rejected(strong.lock("unsent", TIMEOUT)),
    ];
    rejected(client.buckets());
    for bucket in [
        lww,
        strong,
        client.session().bucket("default"),
        client.bucket("new"),
    ] {
        rejected(bucket.get("unsent"));
        rejected(bucket.exists("unsent"));
        writes.push(rejected(bucket.put("unsent", "v")));
        writes.push(rejected(bucket.delete("unsent")));
        writes.push(rejected(bucket.remove("unsent")));
        writes.push(rejected(bucket.touch("unsent", Ttl::Never)));
        let keys = ["unsent", "other"].map(Bytes::from);
        assert!(bucket.multi_get(keys.clone()).await.iter().all(is_rejected));
        for result in bucket.multi_delete(keys).await {
            writes.push(rejected(async { result }));
        }
        let mut scan = bucket.scan(ScanOptions::default()).unwrap();
        assert!(is_rejected(&scan.next_page().await));
    }
    for error in writes {
        assert_eq!(error.outcome(), Some(Outcome::NotApplied), "{error}");
    }
}

async fn check_outage(passage: Passage) {
    let cluster = Cluster::start(3).await;
    let (options, relays) = relayed(&cluster, 3);
    let connected = connect(&options).await;
    let lazy = connect(&ConnectOptions {
        lazy: true,
        ..options
    })
    .await;
    until_served(&connected.bucket("default"), "k", Level::All).await;
    relays.iter().for_each(|relay| relay.set(passage));
    let clients = [&connected, &lazy];
    let checks = clients.map(async |client| {
        until_open(&client.bucket("default"), "k", Level::Available).await;
        every_call_is_rejected(client).await;
        let plain = client.clone().with_circuit_breaker(false);
        let waited = plain.bucket("default").get("k").await;
        assert!(waited.is_err() && !is_rejected(&waited), "{waited:?}");
    });
    join_all(checks).await;
    relays.iter().for_each(|relay| relay.set(Passage::Open));
    for bucket in clients.map(|client| client.bucket("default")) {
        until_served(&bucket, "k", Level::All).await;
        let patient = ReadOptions {
            timeout: Some(TIMEOUT),
            ..ReadOptions::default()
        };
        assert_eq!(bucket.get_with("unsent", &patient).await, Ok(None));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_fail_fast_while_connections_are_refused() {
    check_outage(Passage::Refused).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_fail_fast_while_nodes_are_silent() {
    check_outage(Passage::Cut).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_keys_and_lower_levels_are_served_by_the_last_node() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await.with_circuit_breaker(true);
    let [lww, single, strong] = ["default", "single", "strong"].map(|name| client.bucket(name));
    let [alive, dead] = [0, 1].map(|node| {
        let mut keys = (0..).map(|number| format!("k{number}"));
        keys.find(|key| replicas(&client.view(), &single, key) == [node])
            .unwrap()
    });
    until_served(&lww, "k", Level::All).await;
    cluster.kill(1);
    cluster.signal(2, "STOP");
    until_open(&lww, "k", Level::Quorum).await;

    lww.get_with("k", &read_at(Level::One)).await.unwrap();
    rejected(strong.get("k"));
    let stale = ReadOptions {
        stale: true,
        ..ReadOptions::default()
    };
    assert_eq!(strong.get_with("k", &stale).await, Ok(None));
    let keys = [&dead, &alive].map(|key| Bytes::from(key.clone()));
    let put = single
        .multi_put(keys.clone().map(|key| (key, "v".into())))
        .await;
    assert!(is_rejected(&put[0]) && put[1].is_ok(), "{put:?}");
    let got = single.multi_get(keys).await;
    assert!(is_rejected(&got[0]) && got[1].is_ok(), "{got:?}");
    // The last node is not a replica of this key.
    single
        .put_with(&dead, "v", &write_at(Level::Available))
        .await
        .unwrap();

    cluster.signal(2, "CONT");
    until_served(&lww, "k", Level::Quorum).await;
    rejected(lww.get_with("k", &read_at(Level::All)));
    cluster.restart(1).await;
    until_served(&lww, "k", Level::All).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_timeouts_on_a_responsive_node_do_not_open_the_breaker() {
    let cluster = Cluster::start(1).await;
    let (options, relays) = relayed(&cluster, 1);
    let bucket = connect(&ConnectOptions {
        timeout: None,
        ..options
    })
    .await
    .bucket("single");
    until_served(&bucket, "k", Level::One).await;
    relays[0].delay(Duration::from_millis(50));
    let hasty = ReadOptions {
        timeout: Some(Duration::from_millis(30)),
        ..ReadOptions::default()
    };
    let mut failures = 0;
    while failures < 80 {
        let got = bucket.get_with("k", &hasty).await;
        assert!(!is_rejected(&got));
        failures += usize::from(got.is_err());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queued_writes_fail_unsent_when_the_cluster_stops() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await.with_circuit_breaker(true);
    let bucket = client.bucket("single");
    let value = Bytes::from(vec![0; 512 << 10]);
    until_served(&bucket, "k", Level::One).await;
    cluster.signal(0, "STOP");
    let puts = (0..200).map(|number| bucket.put(format!("k{number}"), value.clone()));
    let results = join_all(puts).await;
    // Only the first calls fit in the window.
    for result in &results[100..] {
        let error = result.as_ref().unwrap_err();
        assert!(
            is_rejected(result) || error.message().contains("before it was sent"),
            "{error}"
        );
        assert_eq!(error.outcome(), Some(Outcome::NotApplied), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_session_store_has_the_breaker_although_its_client_does_not() {
    let mut cluster = Cluster::start(1).await;
    let bucket = cluster
        .client_with(|config| config.timeout = SHORT_TIMEOUT)
        .await
        .bucket("single");
    let store = Store::new(bucket.clone());
    cluster.kill(0);
    let fails_fast = async |store: &Store| {
        let error = store.load(&Id(1)).await.unwrap_err();
        error.to_string().contains("circuit breaker")
    };
    until("the breaker opens", async || fails_fast(&store).await).await;
    assert!(!is_rejected(&bucket.get("k").await));
    assert!(!fails_fast(&store.with_circuit_breaker(false)).await);
}

/// A plain client whose connections of every class have been dropped silently.
async fn forgotten() -> (Cluster, Vec<Relay>, Bucket) {
    let cluster = Cluster::start(3).await;
    let (options, relays) = relayed(&cluster, 3);
    let options = ConnectOptions {
        timeout: None,
        ..options
    };
    let bucket = options.connect().await.unwrap().bucket("default");
    until("all connections open", async || {
        failed_calls(&bucket).await == 0
    })
    .await;
    relays.iter().for_each(Relay::forget);
    (cluster, relays, bucket)
}

async fn failed_calls(bucket: &Bucket) -> usize {
    let mut failed = usize::from(bucket.get_with("k", &read_at(Level::All)).await.is_err());
    for bytes in [100_000, 1] {
        let put = bucket
            .put_with("k", vec![0; bytes], &write_at(Level::All))
            .await;
        failed += usize::from(put.is_err());
    }
    failed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silently_dropped_connections_cost_one_call() {
    let (_cluster, _relays, bucket) = forgotten().await;
    assert_eq!(failed_calls(&bucket).await, 1);
    assert_eq!(failed_calls(&bucket).await, 0);
}

#[tokio::test]
#[expect(
    clippy::disallowed_methods,
    reason = "blocking the only thread freezes the client"
)]
#[ignore = "long tier"]
async fn long_tier_a_thawed_client_loses_no_call() {
    let (_cluster, _relays, bucket) = forgotten().await;
    std::thread::sleep(Duration::from_secs(8));
    let failed = join_all([(); 4].map(|()| failed_calls(&bucket))).await;
    assert_eq!(failed, [0; 4]);
}
