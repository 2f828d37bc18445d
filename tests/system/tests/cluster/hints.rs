//! Hinted handoff: nodes deliver missed writes to returning replicas without help from a client.

use annulet::{Bucket, Client, ErrorKind, Level};
use annulet_tests::cluster::calls::{read_at, replicas, until, write_at};
use annulet_tests::cluster::relay::Passage;
use annulet_tests::cluster::{Cluster, Options};
use bytes::Bytes;

/// Counts the pending hints on all reachable nodes.
async fn waiting(client: &Client) -> u64 {
    let reports = client.hints().await.into_iter();
    let reports = reports.filter_map(|hints| hints.report.ok());
    let waiting =
        |report: annulet::admin::HintsReport| report.waiting.iter().map(|w| w.count).sum::<u64>();
    reports.map(waiting).sum()
}

/// Waits until every node reports that it has no pending hints.
async fn until_hints_delivered(client: &Client) {
    until("all hints are delivered", async || {
        let members = client.hints().await;
        let mut reports = members.iter().map(|hints| hints.report.as_ref());
        reports.all(|report| report.is_ok_and(|report| report.waiting.is_empty()))
    })
    .await;
}

/// Closes a client that has read from all replicas, and fails if it made a read repair. Closing
/// comes first because repairs run after the reads return.
async fn expect_no_repairs(client: &Client) {
    client.close().await;
    let repairs = client.statistics().repairs;
    assert_eq!(repairs, 0, "a replica needed read repair");
}

async fn value(bucket: &Bucket, key: &str, level: Level) -> Option<Bytes> {
    let entry = bucket.get_with(key, &read_at(level)).await;
    let entry = entry.unwrap_or_else(|error| panic!("{key} at {level}: {error}"));
    entry.map(|entry| entry.value)
}

/// Opens the connections in advance, so that tests do not measure connection setup.
async fn warm_up(bucket: &Bucket) {
    until("all replicas are reachable", async || {
        bucket
            .put_with("warm", "v", &write_at(Level::All))
            .await
            .is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_stores_its_hints_before_close_returns() {
    let mut cluster = Cluster::start(3).await;
    let other = cluster.client().await;
    cluster.kill(1);
    for round in 1..=10 {
        let client = cluster.client().await;
        let put = client.bucket("default").put(format!("k{round}"), "v").await;
        put.unwrap();
        client.close().await;
        assert_eq!(waiting(&other).await, round);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_stops_waiting_for_a_silent_replica_has_stored_its_hint() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let other = cluster.client().await;
    cluster.signal(1, "STOP");
    client.bucket("default").put("k", "v").await.unwrap();
    client.close().await;
    assert_eq!(waiting(&other).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_node_receives_missed_writes_as_hints() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    let key = |number: usize| format!("k{number}");
    for number in 0..60 {
        let options = write_at(Level::All);
        bucket.put_with(key(number), "old", &options).await.unwrap();
    }
    cluster.kill(2);
    for number in 0..40 {
        bucket
            .put(key(number), format!("new {number}"))
            .await
            .unwrap();
    }
    for number in 40..50 {
        bucket.delete(key(number)).await.unwrap();
    }
    until("hints are stored", async || waiting(&client).await >= 50).await;
    client.close().await;

    // No client reads or writes from here on.
    cluster.restart(2).await;
    let looker = cluster.client().await;
    until_hints_delivered(&looker).await;
    looker.close().await;
    cluster.kill(0);
    cluster.kill(1);
    let alone = cluster.client().await;
    let bucket = alone.bucket("default");
    for number in 0..60 {
        let expected = match number {
            0..40 => Some(Bytes::from(format!("new {number}"))),
            40..50 => None,
            _ => Some(Bytes::from("old")),
        };
        assert_eq!(
            value(&bucket, &key(number), Level::One).await,
            expected,
            "{number}"
        );
    }
}

/// Starts six nodes behind relays. Also returns the key's replicas and the remaining nodes.
async fn six(key: &str) -> (Cluster, [Vec<usize>; 2]) {
    let options = Options {
        relays: true,
        ..Options::servers(6)
    };
    let cluster = Cluster::start_with(options).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    warm_up(&bucket).await;
    let targets = replicas(&client.view(), &bucket, key);
    let others = (0..6).filter(|node| !targets.contains(node)).collect();
    (cluster, [targets, others])
}

fn cut(cluster: &Cluster, nodes: &[usize], passage: Passage) {
    nodes
        .iter()
        .for_each(|node| cluster.relay(*node).set(passage));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_write_with_all_replicas_unreachable_is_delivered_later() {
    let (mut cluster, [targets, others]) = six("k").await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    bucket
        .put_with("k", "old", &write_at(Level::All))
        .await
        .unwrap();
    cut(&cluster, &targets, Passage::Refused);

    bucket
        .put_with("k", "new", &write_at(Level::Available))
        .await
        .unwrap();
    assert_eq!(value(&bucket, "k", Level::Available).await.unwrap(), "new");
    let other = cluster.client().await;
    let theirs = value(&other.bucket("default"), "k", Level::Available).await;
    assert_eq!(
        theirs.unwrap(),
        "new",
        "another client must read it from the same fallback nodes"
    );
    // Hints count only at level `available`.
    for level in [Level::One, Level::Quorum] {
        let error = bucket
            .put_with("k", "never", &write_at(level))
            .await
            .unwrap_err();
        assert!(error.is_retryable(), "{error}");
        let error = bucket.get_with("k", &read_at(level)).await.unwrap_err();
        assert!(error.is_retryable(), "{error}");
    }
    let last = "the last of all";
    bucket
        .put_with("k", last, &write_at(Level::Available))
        .await
        .unwrap();

    // Hints survive a crash of the fallback nodes.
    for node in &others {
        cluster.kill(*node);
    }
    for node in &others {
        cluster.restart(*node).await;
    }
    until("the fallback nodes return the hint", async || {
        value(&bucket, "k", Level::Available).await.unwrap() == last
    })
    .await;
    client.close().await;
    cut(&cluster, &targets, Passage::Open);
    let looker = cluster.client().await;
    until_hints_delivered(&looker).await;
    for node in &others {
        cluster.kill(*node);
    }
    assert_eq!(
        value(&looker.bucket("default"), "k", Level::All)
            .await
            .unwrap(),
        last
    );
    expect_no_repairs(&looker).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delete_at_available_reaches_the_replicas_later() {
    let (cluster, [targets, others]) = six("k").await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    bucket
        .put_with("k", "old", &write_at(Level::All))
        .await
        .unwrap();
    cut(&cluster, &targets, Passage::Cut);
    let mut options = write_at(Level::Available);
    options.timeout = Some(std::time::Duration::from_secs(10));
    bucket.delete_with("k", &options).await.unwrap();
    assert_eq!(value(&bucket, "k", Level::Available).await, None);
    client.close().await;
    cut(&cluster, &targets, Passage::Open);
    let looker = cluster.client().await;
    until_hints_delivered(&looker).await;
    cut(&cluster, &others, Passage::Refused);
    assert_eq!(
        value(&looker.bucket("default"), "k", Level::All).await,
        None
    );
    expect_no_repairs(&looker).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_with_all_nodes_unreachable_reports_not_applied() {
    let (cluster, _) = six("k").await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    warm_up(&bucket).await;
    cut(&cluster, &[0, 1, 2, 3, 4, 5], Passage::Refused);
    let mut options = write_at(Level::Available);
    options.timeout = Some(std::time::Duration::from_millis(500));
    // An open connection is detected as closed only by the first request that uses it.
    until("the put fails without being sent", async || {
        let error = bucket.put_with("k", "v", &options).await.unwrap_err();
        assert!(
            [ErrorKind::Unavailable, ErrorKind::Timeout].contains(&error.kind()),
            "{error}"
        );
        error.outcome() == Some(annulet::Outcome::NotApplied)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_write_of_a_batch_reaches_a_replica_that_was_down() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    warm_up(&bucket).await;
    cluster.kill(2);
    let keys = || (0..40).map(|number| Bytes::from(format!("k{number}")));
    let written = bucket.multi_put(keys().zip(keys())).await;
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    until("hints are stored", async || waiting(&client).await >= 40).await;

    cluster.restart(2).await;
    until_hints_delivered(&client).await;
    client.close().await;
    cluster.kill(0);
    cluster.kill(1);
    let alone = cluster.client().await.bucket("default");
    for key in (0..40).map(|number| format!("k{number}")) {
        assert_eq!(value(&alone, &key, Level::One).await, Some(key.into()));
    }
}
