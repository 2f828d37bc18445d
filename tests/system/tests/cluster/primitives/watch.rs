//! Watches on real node processes.

use annulet::{
    BucketOptions, Client, Entry, ErrorKind, Mode, Ttl, Watch, WatchEvent, WriteOptions,
};
use annulet_tests::cluster::calls::{MOVES, until, until_within};
use annulet_tests::cluster::{Cluster, Options, annulet, wire};
use futures_util::future::join_all;
use futures_util::{FutureExt, TryStreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Less than the time between the periodic reads of a key that gets notices.
const SOON: Duration = Duration::from_secs(20);

async fn patient(cluster: &Cluster) -> Client {
    cluster.client_with(|config| config.timeout = SOON).await
}

async fn event(watch: &Watch) -> annulet::Result<WatchEvent> {
    let event = timeout(SOON, watch.next()).await.expect("an event in time");
    event.expect("an open watch")
}

/// The next state, or the kind of the final error. It skips outages.
pub(crate) async fn state(watch: &Watch) -> Result<Option<Entry>, ErrorKind> {
    loop {
        match event(watch).await.map_err(|error| error.kind())? {
            WatchEvent::Value(entry) => return Ok(Some(entry)),
            WatchEvent::Absent => return Ok(None),
            WatchEvent::Unavailable(_) => {}
        }
    }
}

/// Waits until a watch of a growing number reaches `last`.
async fn reach(watch: &Watch, last: u32) {
    let mut seen = None;
    while seen != Some(last) {
        let entry = state(watch).await.unwrap();
        let number = entry.map(|entry| entry.text().unwrap().parse().unwrap());
        assert!(number >= seen, "{number:?} after {seen:?}");
        seen = number;
    }
}

/// Waits until a client no longer reads every second, so that it depends on notices.
pub(crate) async fn idle(client: &Client) {
    until("the watches are idle", async || {
        let reads = client.statistics().reads;
        let read = until("a read", async || client.statistics().reads > reads);
        timeout(Duration::from_millis(1_300), read).await.is_err()
    })
    .await;
}

async fn check_life_cycle(cluster: &Cluster, name: &str, value_bytes: usize) {
    let watcher = patient(cluster).await;
    let bucket = patient(cluster).await.bucket(name);
    let key = &format!("k{value_bytes}");
    let value = "v".repeat(value_bytes);
    let ttl = |seconds| WriteOptions {
        ttl: Ttl::After(Duration::from_secs(seconds)),
        ..WriteOptions::default()
    };
    bucket.put(key, value.clone()).await.unwrap();
    let watch = watcher.bucket(name).watch(key);
    let check = async |step| {
        let brief = |entry: Entry| (entry.siblings, entry.expires_at_ms);
        let seen = state(&watch).await.unwrap().map(brief);
        assert_eq!(
            seen,
            bucket.get(key).await.unwrap().map(brief),
            "{step} in {name}"
        );
    };
    check("start").await;
    idle(&watcher).await;
    let renew = async |seconds| {
        if name != "carts" {
            return drop(bucket.touch_with(key, &ttl(seconds)).await.unwrap());
        }
        let options = WriteOptions {
            context: bucket.get(key).await.unwrap().map(|entry| entry.context),
            ..ttl(seconds)
        };
        bucket.put_with(key, value.clone(), &options).await.unwrap();
    };
    renew(600).await;
    check("renewal").await;
    bucket.put(key, value.clone()).await.unwrap();
    check("write").await;
    idle(&watcher).await;
    bucket.delete(key).await.unwrap();
    check("delete").await;
    bucket.put(key, value.clone()).await.unwrap();
    check("new write").await;
    renew(2).await;
    while let Some(entry) = state(&watch).await.unwrap() {
        assert!(entry.expires_at_ms.is_some());
    }
}

#[tokio::test]
async fn a_watch_yields_writes_renewals_deletion_and_expiry_in_every_mode() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let siblings = BucketOptions::new(Mode::Siblings);
    admin.create_bucket("carts", &siblings).await.unwrap();
    let checks = ["default", "carts", "strong"]
        .map(|name| [1, 9_000].map(|bytes| check_life_cycle(&cluster, name, bytes)));
    join_all(checks.into_iter().flatten()).await;
}

#[tokio::test]
async fn an_evicted_value_is_absent() {
    let cluster = Cluster::bootstrap().await;
    let admin = cluster.directory().join("admin.toml");
    cluster.admin_profile().save(&admin).unwrap();
    annulet(&[
        "--profile",
        admin.to_str().unwrap(),
        "bucket",
        "create",
        "pages",
        "--cache",
        "1MiB",
    ]);
    let client = patient(&cluster).await;
    let pages = client.bucket("pages");
    let page = vec![0; 50_000];
    pages.put("k", page.clone()).await.unwrap();
    let watch = pages.watch("k");
    assert!(state(&watch).await.unwrap().is_some());
    idle(&client).await;
    for key in 0..200u8 {
        pages.put([0, key], page.clone()).await.unwrap();
    }
    assert_eq!(state(&watch).await, Ok(None));
}

#[tokio::test]
async fn a_slow_consumer_gets_only_the_latest_state() {
    let cluster = Cluster::start(3).await;
    let client = patient(&cluster).await;
    for bucket in ["default", "strong"].map(|name| client.bucket(name)) {
        let slow = bucket.watch("n");
        let fast = bucket.watch("n");
        let writes = async {
            for number in 1..=50 {
                bucket.put("n", number.to_string()).await.unwrap();
            }
        };
        tokio::join!(writes, reach(&fast, 50));
        assert_eq!(state(&slow).await.unwrap().unwrap().value, "50");
        assert_eq!(slow.next().now_or_never(), None);
        bucket.delete("n").await.unwrap();
        assert_eq!(
            state(&slow).await,
            Ok(None),
            "the cancelled call must not consume an event"
        );
    }
}

#[tokio::test]
#[ignore = "long tier"]
async fn long_tier_a_watch_reports_an_outage_and_survives_restarts() {
    // A poll that delayed the shutdown would outlast this.
    let options = Options {
        limits: "stop_ms = 5000".into(),
        ..Options::servers(3)
    };
    let mut cluster = Cluster::start_with(options).await;
    let client = cluster.client().await;
    let watch = client.bucket("default").watch("n");
    assert_eq!(state(&watch).await, Ok(None));
    idle(&client).await;
    cluster.signal(0, "TERM");
    assert!(cluster.ended(0).await.success());
    assert!(!cluster.log(0).contains("did not finish in time"));
    (1..3).for_each(|node| cluster.kill(node));
    assert!(matches!(
        event(&watch).await,
        Ok(WatchEvent::Unavailable(_))
    ));
    for node in 0..3 {
        cluster.restart(node).await;
    }
    assert_eq!(state(&watch).await, Ok(None));
    idle(&client).await;
    patient(&cluster)
        .await
        .bucket("default")
        .put("n", "1")
        .await
        .unwrap();
    reach(&watch, 1).await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn long_tier_a_watch_follows_its_key_to_another_node() {
    let mut cluster = Cluster::bootstrap().await;
    let admin = cluster.admin().await;
    let single = BucketOptions {
        replicas: Some(1),
        ..BucketOptions::new(Mode::Lww)
    };
    admin.create_bucket("one", &single).await.unwrap();
    let watcher = patient(&cluster).await;
    let writer = patient(&cluster).await;
    let watches: Vec<_> = (0..32u8)
        .map(|key| watcher.bucket("one").watch([key]))
        .collect();
    idle(&watcher).await;
    cluster.join(0, admin.view().members[0].capacity).await;
    let mut number = 0;
    let mut write_and_see = async || {
        number += 1;
        for (key, watch) in (0u8..).zip(&watches) {
            writer
                .bucket("one")
                .put([key], number.to_string())
                .await
                .unwrap();
            reach(watch, number).await;
        }
    };
    until_within(MOVES, "the rebalance has finished", async || {
        write_and_see().await;
        let members = admin.members().await;
        members.len() == 2
            && members.iter().all(|m| m.share > 0.4)
            && admin.view().table.joint.is_empty()
    })
    .await;
    idle(&watcher).await;
    write_and_see().await;
    assert!(polls(&cluster, 1, 200).await > 0.0);
}

async fn polls(cluster: &Cluster, node: usize, status: u16) -> f64 {
    let name = format!("annulet_requests_total{{endpoint=\"changes\",status=\"{status}\"}}");
    wire::metric_of(cluster, node, &name).await
}

#[tokio::test]
#[ignore = "long tier"]
async fn long_tier_watches_work_beyond_the_poll_limit_of_a_node_and_closing_frees_their_polls() {
    let options = Options {
        limits: "connections = 16".into(),
        ..Options::servers(1)
    };
    let cluster = Cluster::start_with(options).await;
    let admin = cluster.admin().await;
    let client = patient(&cluster).await;
    let names: Vec<_> = (0..9).map(|n| format!("b{n}")).collect();
    for name in &names {
        admin
            .create_bucket(name, &BucketOptions::new(Mode::Lww))
            .await
            .unwrap();
    }
    let watches: Vec<_> = names
        .iter()
        .map(|name| client.bucket(name).watch("n"))
        .collect();
    until("a poll is refused", async || {
        polls(&cluster, 0, 503).await > 0.0
    })
    .await;
    for (name, watch) in names.iter().zip(&watches) {
        client.bucket(name).put("n", "1").await.unwrap();
        reach(watch, 1).await;
    }
    drop(watches);
    let watch = client.bucket("default").watch("n");
    assert_eq!(state(&watch).await, Ok(None));
    idle(&client).await;
}

#[tokio::test]
async fn watch_ends_on_close_bucket_deletion_or_client_close() {
    let cluster = Cluster::start(1).await;
    let client = patient(&cluster).await;
    for (name, key) in [("missing", "k"), ("default", "")] {
        let watch = client.bucket(name).watch(key);
        assert_eq!(state(&watch).await, Err(ErrorKind::InvalidInput));
        assert_eq!(watch.next().await, None);
    }
    let mut watches = ["default", "single", "strong"].map(|name| client.bucket(name).watch("k"));
    for watch in &mut watches {
        assert_eq!(watch.try_next().await, Ok(Some(WatchEvent::Absent)));
    }
    let [closed, deleted, last] = watches.map(Arc::new);
    let waiting = Arc::clone(&closed);
    let waiting = tokio::spawn(async move { waiting.next().await });
    idle(&client).await;
    closed.close();
    assert_eq!(waiting.await.unwrap(), None);
    cluster.admin().await.delete_bucket("single").await.unwrap();
    assert_eq!(state(&deleted).await, Err(ErrorKind::InvalidInput));
    client.close().await;
    assert_eq!(state(&last).await, Err(ErrorKind::Closed));
    assert_eq!(
        state(&client.bucket("strong").watch("k")).await,
        Err(ErrorKind::Closed)
    );
}
