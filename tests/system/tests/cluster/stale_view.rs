//! A client whose view is out of date refreshes it before it returns an error.

use annulet::{Bucket, BucketChanges, BucketOptions, Client, ErrorKind, Mode, Result};
use annulet::{ReadOptions, ScanOptions, Ttl};
use annulet_tests::cluster::Cluster;
use bytes::Bytes;
use std::time::Duration;

/// Checks that `call` succeeds as the first call of a client that knows a replaced bucket.
async fn check<T>(
    target: (&Cluster, &Client),
    modes: (Mode, Mode),
    call: impl AsyncFn(Bucket) -> Result<T>,
) {
    let (cluster, admin) = target;
    let (old, new) = modes;
    let create = async |mode| admin.create_bucket("t", &BucketOptions::new(mode)).await;
    create(old).await.unwrap();
    let client = cluster.client().await;
    client.bucket("t").put("k", "old").await.unwrap();
    admin.delete_bucket("t").await.unwrap();
    create(new).await.unwrap();
    // Only the other client has heard of the change by now.
    admin.bucket("t").put("other", "v").await.unwrap();
    let called = call(client.bucket("t")).await.map(drop);
    assert_eq!(called, Ok(()), "{old} replaced by {new}");
    assert_eq!(client.statistics().errors, 0);
    admin.delete_bucket("t").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_works_at_once_in_a_bucket_that_was_deleted_and_created_again() {
    use Mode::{Lww, Siblings, Strong};
    let cluster = Cluster::start(3).await;
    let at = (&cluster, &cluster.admin().await);
    let keys = || ["k", "l"].map(Bytes::from);
    for modes in [(Lww, Lww), (Strong, Siblings), (Siblings, Strong)] {
        check(at, modes, async |b| b.put("k", "v").await).await;
        check(at, modes, async |b| {
            b.get("k").await.map(|got| assert_eq!(got, None))
        })
        .await;
    }
    let same = (Lww, Lww);
    check(at, same, async |b| b.exists("k").await).await;
    check(at, same, async |b| b.touch("k", Ttl::Never).await).await;
    check(at, same, async |b| {
        b.scan(ScanOptions::default())?.next_page().await
    })
    .await;
    check(at, same, async |b| {
        let got = b.multi_get(keys()).await;
        got.into_iter().collect::<Result<Vec<_>>>()
    })
    .await;
    check(at, same, async |b| {
        let put = b.multi_put(keys().map(|key| (key, "v".into()))).await;
        put.into_iter().collect::<Result<Vec<_>>>()
    })
    .await;
    // The client itself refuses these in a bucket of the old mode.
    check(at, (Lww, Strong), async |b| b.put_if_absent("k", "v").await).await;
    check(at, (Lww, Strong), async |b| {
        b.update("k", |_| Some("v".into())).await
    })
    .await;
    for modes in [(Lww, Strong), (Strong, Strong)] {
        check(at, modes, async |b| b.increment("k", 1).await).await;
        check(at, modes, async |b| b.remove("k").await).await;
        let ttl = Duration::from_secs(30);
        check(at, modes, async |b| b.lock("l", ttl).await?.release().await).await;
    }
    let options = ReadOptions::default();
    check(at, (Lww, Siblings), async |b| {
        b.get_merged("k", &options, |_| "v".into()).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_that_was_just_created_or_changed_is_used_at_once() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.admin().await;
    let other = cluster.admin().await;
    let bucket = other.bucket("t");
    let lww = BucketOptions::new(Mode::Lww);
    let missing = bucket.put("k", "v").await.unwrap_err();
    assert_eq!(missing.kind(), ErrorKind::InvalidInput);
    admin.create_bucket("t", &lww).await.unwrap();
    bucket.put("k", "v").await.unwrap();

    let changes = BucketChanges {
        ttl: Ttl::After(Duration::from_secs(3_600)),
        ..BucketChanges::default()
    };
    admin.set_bucket("t", &changes).await.unwrap();
    assert!(bucket.touch("k", Ttl::Bucket).await.unwrap().is_some());

    admin.delete_bucket("t").await.unwrap();
    admin.create_bucket("t", &lww).await.unwrap();
    other.set_bucket("t", &changes).await.unwrap();
}
