//! Creating, changing and deleting buckets on a running cluster, also while nodes are killed.

use annulet::admin::BucketSpec;
use annulet::{BucketChanges, BucketOptions, Client, Error, ErrorKind, Level, Mode, Outcome};
use annulet::{Profile, Ttl};
use annulet_protocol::features::{MINIMUM, SUPPORTED};
use annulet_tests::cluster::calls::{read_at, until, write_at};
use annulet_tests::cluster::relay::Passage;
use annulet_tests::cluster::{Cluster, Options, wire};
use std::time::Duration;

/// The number of buckets in the cluster file. They are numbered from 1.
const FILE_BUCKETS: u32 = 4;

fn lww() -> BucketOptions {
    BucketOptions::new(Mode::Lww)
}

async fn names(client: &Client) -> Vec<String> {
    let buckets = client.buckets().await.unwrap();
    buckets.into_iter().map(|bucket| bucket.name).collect()
}

/// Connects a client that gets its first view from this node.
async fn client_of(cluster: &Cluster, node: usize) -> annulet::Result<Client> {
    let profile = Profile {
        seeds: vec![cluster.address(node)],
        ..cluster.profile()
    };
    Client::connect(profile).await
}

/// Returns the epoch that the node reports to a new client, or 0 if connecting fails.
async fn epoch_at(cluster: &Cluster, node: usize) -> u64 {
    match client_of(cluster, node).await {
        Ok(client) => client.view().epoch,
        Err(_) => 0,
    }
}

async fn all_at(cluster: &Cluster, epoch: u64) {
    for node in 0..3 {
        let what = format!("node {node} is at epoch {epoch}");
        until(&what, async || epoch_at(cluster, node).await == epoch).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_is_usable_after_a_create_conflict_despite_a_recent_lookup_miss() {
    let cluster = Cluster::start(3).await;
    let first = cluster.admin().await;
    let second = cluster.admin().await;
    // Both clients act like an application that creates its bucket if it is missing.
    assert_eq!(second.find_bucket("carts").await, Ok(None));
    first.create_bucket("carts", &lww()).await.unwrap();
    let made = second.create_bucket("carts", &lww()).await;
    assert_eq!(made.unwrap_err().kind(), ErrorKind::Conflict);
    second.bucket("carts").put("k", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_creation_change_and_deletion_reach_other_clients() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let raised = admin.view().epoch;
    let other = cluster.client().await;
    let made = admin.create_bucket("carts", &lww()).await.unwrap();
    assert_eq!((made.number, made.replicas), (FILE_BUCKETS + 1, 3));
    // A client with an older view finds the bucket, and every replica accepts a write.
    assert_eq!(other.find_bucket("carts").await, Ok(Some(made)));
    let carts = other.bucket("carts");
    let put = carts.put_with("k", "v", &write_at(Level::All)).await;
    put.unwrap();
    let changes = BucketChanges {
        ttl: Ttl::After(Duration::from_secs(3_600)),
        read_level: Some(Level::All),
        ..BucketChanges::default()
    };
    let changed = admin.set_bucket("carts", &changes).await.unwrap();
    assert_eq!(
        (changed.ttl_ms, changed.read_level),
        (Some(3_600_000), Level::All)
    );
    // The writer learns of the change from a reply, and applies it from then on.
    until("values are given the new time to live", async || {
        carts.put("k", "v2").await.unwrap();
        carts
            .get("k")
            .await
            .unwrap()
            .unwrap()
            .expires_at_ms
            .is_some()
    })
    .await;
    admin.delete_bucket("carts").await.unwrap();
    let gone = admin.bucket("carts").get("k").await.unwrap_err();
    assert_eq!(gone.kind(), ErrorKind::InvalidInput);
    assert_eq!(admin.find_bucket("carts").await, Ok(None));
    until("reads of the deleted bucket fail", async || {
        matches!(carts.get("k").await, Err(error) if error.kind() == ErrorKind::InvalidInput)
    })
    .await;
    let again = admin.create_bucket("carts", &lww()).await.unwrap();
    assert_eq!(again.number, FILE_BUCKETS + 2);
    let found = admin
        .bucket("carts")
        .get_with("k", &read_at(Level::All))
        .await;
    assert_eq!(
        found.unwrap(),
        None,
        "the new bucket has data of the deleted one"
    );
    assert_eq!(
        names(&other).await,
        ["default", "async", "single", "strong", "carts"]
    );
    all_at(&cluster, raised + 4).await;
}

/// Counts the full views that the nodes have sent.
async fn whole_views(cluster: &Cluster) -> f64 {
    let tls = wire::tls(cluster, Some("tester"));
    let name = r#"annulet_requests_total{endpoint="view",status="200"}"#;
    let mut sent = 0.0;
    for node in 0..3 {
        sent += wire::metric(&cluster.address(node), &tls, name).await;
    }
    sent
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_follow_a_change_without_the_whole_view() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let client = cluster.client().await;
    let before = whole_views(&cluster).await;
    assert!(
        before >= 2.0,
        "each client starts with a full view: {before}"
    );
    // Back to back: a successful bucket lookup must not delay the next one.
    for name in ["carts", "flags", "likes", "locks"] {
        admin.create_bucket(name, &lww()).await.unwrap();
        client.bucket(name).put("k", "v").await.unwrap();
    }
    assert!(client.view().bucket_named("locks").is_some());
    assert_eq!(whole_views(&cluster).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthorized_conflicting_and_invalid_bucket_changes_are_rejected() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let error = client.create_bucket("carts", &lww()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unauthorized);
    let admins = [cluster.admin().await, cluster.admin().await];
    for round in 0..5 {
        let name = format!("b{round}");
        let options = lww();
        let (one, other) = tokio::join!(
            admins[0].create_bucket(&name, &options),
            admins[1].create_bucket(&name, &options)
        );
        let made: Vec<_> = [&one, &other]
            .into_iter()
            .filter_map(|r| r.as_ref().ok())
            .collect();
        let refused = [&one, &other].into_iter().filter_map(|r| r.as_ref().err());
        let refused: Vec<_> = refused.map(Error::kind).collect();
        assert_eq!(
            (made.len(), refused),
            (1, vec![ErrorKind::Conflict]),
            "{name}"
        );
    }
    // Concurrent creations of different names do not conflict.
    let options = lww();
    let both = tokio::join!(
        admins[0].create_bucket("left", &options),
        admins[1].create_bucket("right", &options)
    );
    let numbers = [both.0.unwrap().number, both.1.unwrap().number];
    assert_ne!(numbers[0], numbers[1]);
    let unknown = admins[0].delete_bucket("nowhere").await.unwrap_err();
    assert_eq!(unknown.kind(), ErrorKind::InvalidInput);
    let wide = BucketOptions {
        replicas: Some(5),
        ..lww()
    };
    let wide = admins[0].create_bucket("wide", &wide).await.unwrap_err();
    assert_eq!(wide.kind(), ErrorKind::InvalidInput);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_node_catches_up_and_bucket_changes_need_a_majority() {
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let raised = admin.view().epoch;
    cluster.kill(2);
    for number in 0..20 {
        let made = admin.create_bucket(format!("b{number}"), &lww()).await;
        made.unwrap();
    }
    cluster.restart(2).await;
    // The node catches up with its peers before it serves, so it accepts the new bucket.
    let bucket = admin.bucket("b19");
    until("every replica accepts a write", async || {
        bucket
            .put_with("k", "v", &write_at(Level::All))
            .await
            .is_ok()
    })
    .await;
    all_at(&cluster, raised + 20).await;
    cluster.kill(0);
    cluster.kill(1);
    let error = admin.create_bucket("more", &lww()).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    // A single node cannot know whether the others have created the bucket.
    let error = admin.bucket("more").get("k").await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    cluster.restart(0).await;
    cluster.restart(1).await;
    until("metadata changes succeed again", async || {
        admin.create_bucket("even more", &lww()).await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_keeps_the_metadata_log_and_ignores_cluster_file_buckets() {
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.admin().await;
    let raised = admin.view().epoch;
    admin.delete_bucket("single").await.unwrap();
    admin.create_bucket("carts", &lww()).await.unwrap();
    admin.bucket("carts").put("k", "v").await.unwrap();
    for node in 0..3 {
        cluster.kill(node);
    }
    cluster.write_cluster_file(7, "[[bucket]]\nnumber = 9\nname = \"fresh\"\n");
    for node in 0..3 {
        cluster.restart(node).await;
        let is_logged = async || {
            cluster
                .log(node)
                .contains("ignoring part of the cluster file")
        };
        until("the node has logged what it ignores", is_logged).await;
    }
    let client = cluster.client().await;
    assert_eq!(client.view().epoch, raised + 2);
    assert_eq!(
        names(&client).await,
        ["default", "async", "strong", "carts"]
    );
    let entry = client.bucket("carts").get("k").await.unwrap();
    assert_eq!(entry.unwrap().value, "v");
}

/// Kills a node at varying points of a change that it may be proposing. The change is atomic, and
/// the other nodes continue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_creation_is_atomic_when_a_node_is_killed() {
    let mut cluster = Cluster::start(3).await;
    let raised = epoch_at(&cluster, 0).await;
    let admin = cluster.admin().await;
    let warm = admin.create_bucket("warm", &lww()).await;
    warm.unwrap();
    let mut made = 0;
    for round in 0..12u64 {
        let victim = round as usize % 3;
        let name = format!("b{round}");
        let changing = {
            let name = name.clone();
            let admin = admin.clone();
            tokio::spawn(async move { admin.create_bucket(name, &lww()).await })
        };
        tokio::time::sleep(Duration::from_millis(round)).await;
        cluster.kill(victim);
        let result = changing.await.unwrap();
        match &result {
            Ok(_) => made += 1,
            // A retry never conflicts with its own earlier attempt whose reply was lost, because it
            // carries the same change id.
            Err(error) => {
                assert!(error.is_retryable(), "{error}");
                assert_eq!(error.outcome(), Some(Outcome::Unknown), "{error}");
            }
        }
        cluster.restart(victim).await;
        // Repeat the change. It succeeds now, or conflicts because it succeeded before.
        until("the bucket exists", async || {
            match admin.create_bucket(&name, &lww()).await {
                Ok(_) => true,
                Err(error) => error.kind() == ErrorKind::Conflict,
            }
        })
        .await;
    }
    assert!(made > 0);
    let view = admin.view();
    let epoch = cluster.client().await.view().epoch.max(view.epoch);
    all_at(&cluster, epoch).await;
    let client = cluster.client().await;
    let mut numbers: Vec<_> = client.view().buckets.iter().map(|b| b.number).collect();
    let count = numbers.len();
    numbers.dedup();
    assert_eq!(numbers.len(), count);
    assert_eq!(
        count,
        FILE_BUCKETS as usize + 1 + 12,
        "each bucket exists once"
    );
    assert_eq!(epoch, raised + 1 + 12, "one epoch per bucket");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_creation_fails_during_a_network_partition_and_succeeds_after() {
    let options = Options {
        relays: true,
        ..Options::servers(3)
    };
    let cluster = Cluster::start_with(options).await;
    let admin = cluster.admin().await;
    admin.create_bucket("one", &lww()).await.unwrap();
    // Any node that the client asks is either unreachable or cannot reach its peers.
    cluster.relay(1).set(Passage::Cut);
    cluster.relay(2).set(Passage::Cut);
    let error = admin.create_bucket("two", &lww()).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    cluster.relay(1).set(Passage::Open);
    cluster.relay(2).set(Passage::Open);
    until("metadata changes succeed again", async || {
        match admin.create_bucket("two", &lww()).await {
            Ok(_) => true,
            Err(error) => error.kind() == ErrorKind::Conflict,
        }
    })
    .await;
    let names = names(&admin).await;
    assert_eq!(names.iter().filter(|name| *name == "two").count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_missed_a_new_bucket_serves_other_buckets_without_a_lookup() {
    let options = Options {
        relays: true,
        ..Options::servers(3)
    };
    let cluster = Cluster::start_with(options).await;
    let admin = cluster.admin().await;
    let address = cluster.address(2);
    let tls = wire::tls(&cluster, Some("tester"));
    let look_ups = async || wire::metric(&address, &tls, "annulet_epoch_lookups_total").await;
    let reads = read_at(Level::All);
    let writes = write_at(Level::All);
    let mut made = 0;
    // A round is repeated if a peer interferes: its heartbeat reveals the new epoch, and its
    // anti-entropy request causes a look-up. If the client's requests did, no round would succeed.
    until(
        "a node that missed a bucket serves without a look-up",
        async || {
            made += 1;
            cluster.relay(2).set(Passage::Refused);
            let new = admin.create_bucket(format!("b{made}"), &lww()).await;
            let new = new.unwrap().name;
            let client = client_of(&cluster, 0).await.unwrap();
            let epoch = client.view().epoch;
            cluster.relay(2).set(Passage::Open);
            let before = look_ups().await;
            for key in 0..10 {
                let key = format!("key {key}");
                let bucket = client.bucket("default");
                bucket.put_with(key.clone(), "v", &writes).await.unwrap();
                let entry = bucket.get_with(key, &reads).await.unwrap();
                assert_eq!(entry.unwrap().value, "v");
            }
            let missed = epoch_at(&cluster, 2).await < epoch;
            let looked_up = look_ups().await > before;
            // The node looks up the new bucket when a request names it.
            let put = client.bucket(new).put_with("k", "v", &writes).await;
            put.unwrap();
            missed && !looked_up
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reports_starting_while_it_waits_to_catch_up() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let state = async || client.members().await[2].state;
    until("node 2 is up", async || state().await == "up").await;
    for other in [0, 1] {
        cluster.signal(other, "STOP");
    }
    // The node waits for its peers only briefly, so a late check finds it up. Retry if so.
    until("node 2 reports that it is starting", async || {
        cluster.kill(2);
        cluster.restart(2).await;
        state().await == "starting"
    })
    .await;
    for other in [0, 1] {
        cluster.signal(other, "CONT");
    }
    until("node 2 is up again", async || state().await == "up").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_reaches_the_level_whatever_the_cluster_file_says() {
    let mut cluster = Cluster::prepared(Options::servers(3));
    let path = cluster.directory().join("cluster.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, format!("feature_level_max = 1\n{text}")).unwrap();
    cluster.restart(0).await;
    cluster.restart(1).await;
    let admin = cluster.admin().await;
    let short_lived = BucketOptions {
        ttl: Some(Duration::from_secs(60)),
        ..lww()
    };
    let bucket = admin.create_bucket("new", &short_lived).await.unwrap();
    assert_eq!(admin.view().grace_ms(bucket.number), 3_600_000);
    let status = admin.feature_status().await;
    assert_eq!((status.level, status.holdouts), (MINIMUM, Vec::new()));
    assert!(cluster.log(0).contains("`feature_level_max` cannot hold"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grace_is_accepted_by_a_cluster_that_just_started_and_survives_restarts() {
    let mut cluster = Cluster::prepared(Options::servers(3));
    for node in 0..3 {
        cluster.restart(node).await;
    }
    let admin = cluster.admin().await;
    for seconds in [10, 86_400 * 30, 60] {
        let changes = BucketChanges {
            grace: Some(Duration::from_secs(seconds)),
            ..BucketChanges::default()
        };
        let bucket = admin.set_bucket("default", &changes).await.unwrap();
        assert_eq!(admin.view().grace_ms(bucket.number), seconds * 1_000);
    }
    let level = async || admin.feature_status().await.level;
    until("the level has risen", async || level().await == SUPPORTED).await;
    all_at(&cluster, admin.view().epoch).await;
    for node in 0..3 {
        cluster.kill(node);
    }
    cluster.start_all().await;
    assert_eq!(cluster.client().await.view().grace_ms(1), 60_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_change_of_regions_and_other_settings_changes_nothing() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.admin().await;
    let before = admin.bucket_spec("strong").await.unwrap();
    let pin = BucketSpec {
        regions: vec!["current".into()],
        ttl: Some(Duration::from_secs(60)),
        ..BucketSpec::default()
    };
    let mistakes: [fn(&mut BucketSpec); 4] = [
        |spec| spec.read_level = Some(Level::One),
        |spec| spec.evict = Some(true),
        |spec| spec.replicas = Some(7),
        |spec| spec.regions = vec!["mars".into()],
    ];
    for mistake in mistakes {
        let mut spec = pin.clone();
        mistake(&mut spec);
        let error = admin.set_bucket_with("strong", &spec).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
        assert_eq!(
            admin.bucket_spec("strong").await.unwrap(),
            before,
            "{error}"
        );
    }

    admin.set_bucket_with("strong", &pin).await.unwrap();
    let after = admin.bucket_spec("strong").await.unwrap();
    assert_eq!((after.ttl, after.regions.len()), (pin.ttl, 1));
    admin.create_bucket_with("copy", &after).await.unwrap();
    assert_eq!(admin.bucket_spec("copy").await.unwrap(), after);
    admin.set_bucket_with("copy", &before).await.unwrap();
    assert_eq!(admin.bucket_spec("copy").await.unwrap().ttl, None);
}
