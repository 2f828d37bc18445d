//! Key groups on real nodes: their settings, ordered scans and sessions.

use annulet::admin::BucketSpec;
use annulet::{Bucket, Client, ErrorKind, Level, Mode, ScanOptions, Ttl, WriteOptions};
use annulet_tests::cluster::calls::{replicas, write_at};
use annulet_tests::cluster::relay::Passage;
use annulet_tests::cluster::wire::metric_of;
use annulet_tests::cluster::{Cluster, Options};
use bytes::Bytes;
use futures_util::TryStreamExt;
use std::time::Duration;

fn spec(mode: Mode) -> BucketSpec {
    BucketSpec {
        group_by: Some('/'),
        ..BucketSpec::new(mode)
    }
}

async fn grouped(admin: &Client, mode: Mode) -> Bucket {
    let name = format!("grouped-{mode}");
    admin.create_bucket_with(&name, &spec(mode)).await.unwrap();
    admin.bucket(name)
}

fn names(group: &str, count: usize) -> Vec<Bytes> {
    let name = |number| Bytes::from(format!("{group}/{number:05}"));
    (0..count).map(name).collect()
}

async fn fill(bucket: &Bucket, keys: &[Bytes]) {
    let entries = keys.iter().map(|key| (key.clone(), key.clone()));
    for done in bucket.multi_put(entries).await {
        done.unwrap();
    }
}

fn of(prefix: &'static str) -> ScanOptions {
    ScanOptions {
        prefix: prefix.into(),
        page_entries: 7,
        ..ScanOptions::default()
    }
}

async fn keys(bucket: &Bucket, options: ScanOptions) -> Vec<Bytes> {
    let entries = bucket.scan(options).unwrap().into_stream();
    let keys = entries.map_ok(|entry| {
        assert_eq!(entry.value.as_ref(), Some(&entry.key));
        entry.key
    });
    keys.try_collect().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_is_scanned_in_order_and_deleted_while_all_but_its_majority_are_down() {
    for mode in Mode::ALL.iter().copied() {
        let mut cluster = Cluster::start(4).await;
        let admin = cluster.admin().await;
        let bucket = grouped(&admin, mode).await;
        let all = names("a", 20);
        fill(&bucket, &all).await;
        fill(&bucket, &["a".into(), "ab/1".into(), "b/1".into()]).await;
        assert_eq!(keys(&bucket, of("")).await.len(), 23);

        let view = admin.view();
        let kept = replicas(&view, &bucket, "a/");
        for node in (0..4).filter(|node| !kept[..2].contains(node)) {
            cluster.kill(node);
        }
        assert_eq!(keys(&bucket, of("a/")).await, all, "{mode}");
        assert_eq!(keys(&bucket, of("a/0001")).await, all[10..]);
        let newest = ScanOptions {
            reverse: true,
            start_after: Some(all[15].clone()),
            limit: Some(9),
            ..of("a/")
        };
        let found = keys(&bucket, newest).await;
        assert!(found.iter().eq(all[6..15].iter().rev()), "{found:?}");
        assert_eq!(bucket.delete_prefix("a/").await.unwrap(), 20);
        assert_eq!(keys(&bucket, of("a/")).await.len(), 0);
        assert!(bucket.get("a").await.unwrap().is_some());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limit_leaves_a_cursor_that_resumes_only_the_same_scan() {
    let cluster = Cluster::start(3).await;
    let bucket = grouped(&cluster.admin().await, Mode::Lww).await;
    let all = names("a", 5);
    fill(&bucket, &all).await;
    let limited = |prefix, limit| ScanOptions {
        limit: Some(limit),
        ..of(prefix)
    };
    assert_eq!(keys(&bucket, limited("", 3)).await.len(), 3);
    let mut whole = bucket.scan(limited("a/", 5)).unwrap();
    assert_eq!(whole.next_page().await.unwrap().unwrap().cursor, None);

    let mut scan = bucket.scan(limited("a/", 2)).unwrap();
    let cursor = scan.next_page().await.unwrap().unwrap().cursor;
    assert_eq!(scan.next_page().await.unwrap(), None);
    let resumed = |prefix, reverse| ScanOptions {
        cursor: cursor.clone(),
        reverse,
        ..of(prefix)
    };
    assert_eq!(keys(&bucket, resumed("a/", false)).await, all[2..]);
    for options in [
        resumed("a/", true),
        resumed("b/", false),
        resumed("", false),
    ] {
        let error = bucket.scan(options).unwrap().next_page().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_key_after_many_deleted_ones_takes_few_requests() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let bucket = grouped(&admin, Mode::Lww).await;
    let all = names("a", 3_001);
    for done in bucket.multi_delete(all[..3_000].to_vec()).await {
        done.unwrap();
    }
    fill(&bucket, &all[3_000..]).await;
    let first = ScanOptions {
        limit: Some(1),
        ..of("a/")
    };
    assert_eq!(keys(&bucket, first).await, all[3_000..]);
    assert!(admin.statistics().scans <= 8);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_in_a_resumed_session_returns_a_key_that_only_one_replica_has() {
    let options = Options {
        limits: "repair_ms = 3600000".into(),
        ..Options::servers(3)
    };
    let cluster = Cluster::start_with(options).await;
    let admin = cluster.admin().await;
    for mode in [Mode::Lww, Mode::Siblings] {
        let bucket = grouped(&admin, mode).await;
        let all = names("a", 20);
        fill(&bucket, &all[..19]).await;

        let (writer, relays) = cluster.relayed_client().await;
        writer.newest_view().await.unwrap();
        relays[1..].iter().for_each(|one| one.set(Passage::Refused));
        let session = writer.session();
        let writing = session.bucket(bucket.name());
        let one = write_at(Level::One);
        let written = writing.put_with(&all[19], all[19].clone(), &one).await;
        written.unwrap();
        let token = session.to_bytes().await.unwrap();

        // The two replicas without the write answer first.
        let (reader, relays) = cluster.relayed_client().await;
        relays[0].delay(Duration::from_millis(50));
        let session = reader.session_from(&token).unwrap();
        assert_eq!(keys(&session.bucket(bucket.name()), of("a/")).await, all);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_key_behind_expired_registers_takes_few_rounds() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let bucket = grouped(&admin, Mode::Strong).await;
    let all = names("a", 602);
    let expired = WriteOptions {
        ttl: Ttl::Until(bucket.now_ms() - 1),
        ..WriteOptions::default()
    };
    let entries = all[..600].iter().map(|key| (key.clone(), key.clone()));
    for done in bucket.multi_put_with(entries, &expired).await {
        done.unwrap();
    }
    fill(&bucket, &all[600..]).await;
    let first = ScanOptions {
        limit: Some(1),
        ..of("a/")
    };
    assert_eq!(keys(&bucket, first).await, all[600..601]);
    assert!(admin.statistics().scans <= 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_in_a_resumed_session_does_not_search_a_large_group() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let bucket = grouped(&admin, Mode::Lww).await;
    let all = names("a", 5_001);
    fill(&bucket, &all[..5_000]).await;
    let (session, last) = (admin.session(), all[5_000].clone());
    let (writing, one) = (session.bucket(bucket.name()), write_at(Level::One));
    writing.put_with(&last, last.clone(), &one).await.unwrap();
    let token = session.to_bytes().await.unwrap();
    let newest = ScanOptions {
        reverse: true,
        limit: Some(1),
        ..of("a/")
    };
    let resumed = admin.session_from(&token).unwrap().bucket(bucket.name());
    assert_eq!(keys(&resumed, newest).await, [last]);
    for node in 0..3 {
        let examined = metric_of(&cluster, node, "annulet_scan_examined_records_total").await;
        assert!(examined < 100.0, "{examined}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_of_many_keys_scan_at_the_write_level() {
    let options = Options {
        limits: "repair_ms = 3600000\ndeliver_ms = 3600000".into(),
        ..Options::servers(3)
    };
    let cluster = Cluster::start_with(options).await;
    let reading_one = BucketSpec {
        read_level: Some(Level::One),
        ..spec(Mode::Lww)
    };
    let admin = cluster.admin().await;
    admin.create_bucket_with("b", &reading_one).await.unwrap();
    let (writer, relays) = cluster.relayed_client().await;
    relays[0].set(Passage::Refused);
    for group in ["a", "b", "c"] {
        fill(&writer.bucket("b"), &names(group, 3)).await;
    }
    // The replica without the keys answers first.
    let (client, relays) = cluster.relayed_client().await;
    let slow = Duration::from_millis(20);
    relays[1..].iter().for_each(|one| one.delay(slow));
    let bucket = client.bucket("b");
    for _ in 0..20 {
        bucket.put("warm", "").await.unwrap();
        bucket.exists("warm").await.unwrap();
    }
    assert_eq!(bucket.delete_prefix("a/").await.unwrap(), 3);
    assert_eq!(bucket.delete_group("b").await.unwrap(), 3);
    assert_eq!(bucket.clear().await.unwrap(), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_of_many_keys_end_while_a_writer_appends_to_the_group() {
    let cluster = Cluster::start(3).await;
    let bucket = grouped(&cluster.admin().await, Mode::Lww).await;
    let (client, relays) = cluster.relayed_client().await;
    // The writer is far quicker, so a scan that follows it never ends.
    let slow = Duration::from_millis(50);
    relays.iter().for_each(|one| one.delay(slow));
    let deleting = client.bucket(bucket.name());
    let others: Vec<_> = (0..20).map(|at| Bytes::from(format!("{at}/"))).collect();
    for (group, clears) in [("a", false), ("b", true)] {
        let old = names(group, 600);
        fill(&bucket, &old).await;
        fill(&bucket, &others).await;
        let append = async {
            for batch in 0..2_000 {
                fill(&bucket, &names(&format!("{group}/z{batch:04}"), 50)).await;
            }
        };
        let delete = async {
            if clears {
                deleting.clear().await
            } else {
                deleting.delete_group(group).await
            }
        };
        tokio::select! {
            () = append => panic!("the deletes have followed the writer"),
            deleted = delete => assert!(deleted.unwrap() >= 600),
        }
        let left = async |keys: Vec<Bytes>| {
            let found = bucket.multi_get(keys).await.into_iter();
            found.filter_map(Result::unwrap).count()
        };
        assert_eq!(left(old).await, 0);
        assert_eq!(left(others.clone()).await, if clears { 0 } else { 20 });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn separator_is_checked_and_cannot_change() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let bucket = grouped(&admin, Mode::Lww).await;
    let other = |separator| BucketSpec {
        group_by: Some(separator),
        if_absent: true,
        ..spec(Mode::Lww)
    };
    let error = admin.create_bucket_with("new", &other('é')).await;
    assert!(error.unwrap_err().message().contains("one ASCII character"));
    let error = admin.create_bucket_with(bucket.name(), &other(':')).await;
    assert!(error.unwrap_err().message().contains("groups its keys by"));
    for name in [bucket.name(), "default"] {
        let error = admin.set_bucket_with(name, &other(':')).await;
        assert!(error.unwrap_err().message().contains("cannot be changed"));
    }
    let same = admin.create_bucket_with(bucket.name(), &other('/')).await;
    same.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_creation_of_an_absent_bucket_needs_the_role_admin() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let bucket = grouped(&cluster.admin().await, Mode::Strong).await;
    let create = async |name: &str, mode| {
        let spec = BucketSpec {
            if_absent: true,
            ..spec(mode)
        };
        client.create_bucket_with(name, &spec).await
    };
    create(bucket.name(), Mode::Strong).await.unwrap();
    let error = create(bucket.name(), Mode::Lww).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
    let error = create("absent", Mode::Lww).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unauthorized, "{error}");
    assert!(error.message().contains("role `admin`"), "{error}");
}
