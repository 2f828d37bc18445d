//! Clients that outlive their cluster, which is founded again with the same certificates.

use annulet::{Client, ErrorKind, Outcome, ScanOptions, WatchEvent};
use annulet_tests::cluster::calls::until;
use annulet_tests::cluster::{Cluster, TIMEOUT};
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3_600);
const ALL: [usize; 3] = [0, 1, 2];

fn create(cluster: &Cluster, names: [&str; 2]) {
    for name in names {
        cluster.run(&format!("bucket create {name} --mode lww"));
    }
}

/// Three nodes from a cluster file, at this epoch. Bucket 2 is `async`, and bucket 3 `single`.
async fn old_cluster(epoch: u64) -> Cluster {
    let mut cluster = Cluster::prepared(annulet_tests::cluster::Options::servers(3));
    cluster.write_cluster_file(epoch, "");
    cluster.start_all().await;
    cluster
}

async fn keys(client: &Client, bucket: &str) -> Vec<bytes::Bytes> {
    let mut scan = client.bucket(bucket).scan(ScanOptions::default()).unwrap();
    let mut keys = Vec::new();
    while let Some(page) = scan.next_page().await.unwrap() {
        keys.extend(page.entries.into_iter().map(|entry| entry.key));
    }
    keys
}

async fn first_write_stays_in_its_bucket(old_epoch: u64) {
    let mut cluster = old_cluster(old_epoch).await;
    let (writer, reader) = (cluster.client().await, cluster.client().await);
    for client in [&writer, &reader] {
        client.bucket("async").put("k", "old").await.unwrap();
    }
    ALL.into_iter().for_each(|node| cluster.kill(node));
    cluster.found_again(&ALL).await;
    create(&cluster, ["salaries", "async"]);
    cluster.run("put k salary --bucket salaries");
    let new = cluster.client().await;
    let number = |client: &Client, name| client.view().bucket_named(name).unwrap().number;
    assert_eq!(number(&writer, "async"), number(&new, "salaries"));
    assert_eq!(new.view().epoch > old_epoch, old_epoch == 1);

    let pages = writer.bucket("async");
    if let Err(error) = pages.put("first", "page").await {
        assert_eq!(error.outcome(), Some(Outcome::NotApplied), "{error}");
    }
    if let Ok(entry) = reader.bucket("async").get("k").await {
        assert_eq!(entry, None);
    }
    until("the writer follows", async || {
        pages.put("later", "page").await.is_ok()
    })
    .await;
    assert_eq!(keys(&new, "salaries").await, ["k"]);
    assert!(keys(&new, "async").await.contains(&"later".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_write_stays_in_its_bucket_when_the_new_epoch_is_higher() {
    first_write_stays_in_its_bucket(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_write_stays_in_its_bucket_when_the_new_epoch_is_lower() {
    first_write_stays_in_its_bucket(1_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_that_a_client_knew_of_the_old_cluster_is_served() {
    let mut cluster = Cluster::bootstrap().await;
    cluster.run("bucket create locks --mode strong");
    let (client, idle) = (cluster.client().await, cluster.client().await);
    let session = client.session().bucket("default");
    for number in 0..20 {
        session.put(format!("k{number}"), "old").await.unwrap();
    }
    // This client only has hits, so its change notices must lead it to the new cluster.
    let cached = idle.bucket("default").cached(HOUR, 1 << 20).unwrap();
    assert!(cached.get("k0").await.unwrap().is_some());
    let watch = client.bucket("default").watch("k0");
    assert!(matches!(watch.next().await, Some(Ok(WatchEvent::Value(_)))));
    let lock = client.bucket("locks").lock("job", HOUR).await.unwrap();
    let options = ScanOptions {
        page_entries: 1,
        ..ScanOptions::default()
    };
    let mut scan = client.bucket("default").scan(options).unwrap();
    scan.next_page().await.unwrap();

    cluster.kill(0);
    cluster.found_again(&[0]).await;
    cluster.run("bucket create locks --mode strong");
    let seed = cluster.client().await.view().seed;
    until("the idle client follows", async || idle.view().seed == seed).await;
    assert_eq!(cached.get("k0").await.unwrap(), None);
    until("the watch reports the key as absent", async || {
        matches!(watch.next().await, Some(Ok(WatchEvent::Absent)))
    })
    .await;
    assert_eq!(session.get("k0").await.unwrap(), None);
    let mut empty = session.scan(ScanOptions::default()).unwrap();
    assert!(empty.next_page().await.unwrap().is_none());
    assert!(!lock.is_held());
    let error = loop {
        match scan.next_page().await {
            Ok(page) => assert!(page.is_some(), "the scan ended as if it were complete"),
            Err(error) if error.is_retryable() => {}
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stray_node_wins_no_client_even_during_an_outage() {
    let mut cluster = old_cluster(1).await;
    let client = cluster.client().await;
    let bucket = client.bucket("default");
    bucket.put("k", "old").await.unwrap();
    let before = client.view();
    ALL.into_iter().for_each(|node| cluster.kill(node));
    cluster.found_again(&[0]).await;
    // The old cluster has up to two epochs that raised its feature level.
    create(&cluster, ["a", "b"]);
    create(&cluster, ["c", "d"]);
    let stray = cluster.client().await;
    assert!(stray.view().epoch > before.epoch);
    for number in 0..5 {
        assert!(bucket.put(format!("k{number}"), "new").await.is_err());
        // This asks every address for its view.
        client.buckets().await.unwrap();
        assert!(!client.is_node_ready(&cluster.address(0), TIMEOUT).await);
    }
    assert_eq!(client.view(), before);
    assert!(keys(&stray, "default").await.is_empty());
    assert!(stray.is_node_ready(&cluster.address(0), TIMEOUT).await);

    cluster.kill(0);
    cluster.restart(1).await;
    cluster.restart(2).await;
    until(
        "the old cluster serves again",
        async || matches!(bucket.get("k").await, Ok(Some(entry)) if entry.value == "old"),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_a_stray_node_moves_to_the_cluster_at_most_of_its_seeds() {
    let mut cluster = old_cluster(1).await;
    let real = cluster.client().await;
    real.bucket("default").put("k", "real").await.unwrap();
    ALL.into_iter().for_each(|node| cluster.kill(node));
    cluster.found_again(&[0]).await;
    let client = cluster.client().await;
    assert_eq!(client.view().members.len(), 1);

    cluster.kill(0);
    cluster.restart(1).await;
    cluster.restart(2).await;
    let bucket = client.bucket("default");
    until(
        "the client reads from the real cluster",
        async || matches!(bucket.get("k").await, Ok(Some(entry)) if entry.value == "real"),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_holder_loses_its_lock_when_the_bucket_is_created_again() {
    let cluster = Cluster::bootstrap().await;
    cluster.run("bucket create locks --mode strong");
    let locks = cluster.client().await.bucket("locks");
    let lock = locks.lock("job", HOUR).await.unwrap();
    cluster.run("bucket delete locks --yes");
    cluster.run("bucket create locks --mode strong");
    until("the lock is lost", async || !lock.is_held()).await;
    let second = locks.lock("job", HOUR).await.unwrap();
    let error = lock.release().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
    assert!(second.is_held() && locks.exists("job").await.unwrap());
}
