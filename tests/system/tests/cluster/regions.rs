//! Two regions of three nodes each, 40 ms apart: the latency of each consistency level, read
//! routing, and availability while the link between the regions is down.

use annulet::admin::BucketSpec;
use annulet::{
    Bucket, Client, Config, ErrorKind, Level, Mode, Outcome, Profile, ReadOptions, WriteOptions,
};
use annulet_tests::cluster::TIMEOUT;
use annulet_tests::cluster::calls::{read_at, until};
use annulet_tests::cluster::regions::{NAMES, Outage, Regions, zone};
use bytes::Bytes;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const EAST: usize = 0;
const WEST: usize = 1;
const SERVERS: usize = 3;
const ONE_WAY: Duration = Duration::from_millis(40);
const ROUND_TRIP: Duration = Duration::from_millis(80);
/// The timeout of operations that must fail while the link is down.
const LIMIT: Duration = Duration::from_secs(1);

/// Writes a value at a level, with an optional timeout in place of the client's default.
async fn put(
    bucket: &Bucket,
    key: &str,
    value: &str,
    level: Level,
    limit: impl Into<Option<Duration>>,
) -> annulet::Result<()> {
    let options = WriteOptions {
        level: Some(level),
        timeout: limit.into(),
        ..WriteOptions::default()
    };
    let value = value.to_owned();
    bucket.put_with(key, value, &options).await.map(drop)
}

/// Returns the current time, for measuring latency.
#[allow(clippy::disallowed_methods)] // The tests compare the latency of levels.
fn now() -> Instant {
    Instant::now()
}

/// Runs `count` operations in sequence and returns their latencies in ascending order.
async fn times(count: usize, mut operation: impl AsyncFnMut(usize)) -> Vec<Duration> {
    let mut times = Vec::new();
    for number in 0..count {
        let begun = now();
        operation(number).await;
        times.push(now() - begun);
    }
    times.sort();
    times
}

async fn text(bucket: &Bucket, key: &str, level: Level) -> Option<Bytes> {
    let entry = bucket.get_with(key, &read_at(level)).await;
    let entry = entry.unwrap_or_else(|error| panic!("{key} at {level}: {error}"));
    entry.map(|entry| entry.value)
}

/// Opens the connections in advance, so that tests do not measure connection setup.
async fn warm_up(client: &Client) {
    let bucket = client.bucket("default");
    until("all replicas are reachable", async || {
        put(&bucket, "warm", "v", Level::All, None).await.is_ok()
            && bucket
                .get_with("warm", &read_at(Level::All))
                .await
                .is_ok_and(|entry| entry.is_some())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_each_level_waits_for_the_regions_that_it_names() {
    let Some(regions) = Regions::start(SERVERS, ONE_WAY).await else {
        return;
    };
    let client = regions.client(EAST, |_, _| {}).await;
    warm_up(&client).await;
    let bucket = client.bucket("default");
    // The fastest put and the fastest get. A busy machine can only make calls slower.
    let fastest = async |level: Level| {
        let puts = times(12, async |number| {
            let key = format!("{level}/{number}");
            put(&bucket, &key, "v", level, None).await.unwrap();
        });
        let put = puts.await[0];
        let gets = times(12, async |number| {
            let key = format!("{level}/{number}");
            assert_eq!(text(&bucket, &key, level).await.unwrap(), "v");
        });
        [put, gets.await[0]]
    };
    for level in [Level::LocalQuorum, Level::One] {
        until(&format!("{level} needs no WAN round trip"), async || {
            fastest(level).await.iter().all(|time| *time < ROUND_TRIP)
        })
        .await;
    }
    for level in [Level::Quorum, Level::EachQuorum] {
        let times = fastest(level).await;
        let crossed = times.iter().all(|time| *time >= ROUND_TRIP);
        assert!(crossed, "{level} did not wait for both regions: {times:?}");
    }
}

/// Returns the number of reads that each node has served.
async fn reads(regions: &Regions, servers: &[usize]) -> Vec<u64> {
    let mut reads = Vec::new();
    for node in servers {
        reads.push(regions.metric(*node, "annulet_reads_total").await as u64);
    }
    reads
}

/// Repeats rounds of reads until the per-node read counts of a round satisfy `is_right`. A read
/// that a busy machine delays by 100 ms is hedged, and the slow node is then asked last for a
/// second. Such a round is inconclusive.
async fn until_reads_routed(
    regions: &Regions,
    client: &Client,
    level: Level,
    servers: &[usize],
    is_right: impl Fn(&[u64]) -> bool,
) {
    let bucket = client.bucket("default");
    until("reads go to the expected nodes", async || {
        let before = reads(regions, servers).await;
        for _ in 0..READS {
            assert_eq!(text(&bucket, "warm", level).await.unwrap(), "v");
        }
        let after = reads(regions, servers).await;
        let answered = after.iter().zip(&before);
        let answered: Vec<_> = answered.map(|(after, before)| after - before).collect();
        eprintln!("{level}: {answered:?}");
        is_right(&answered)
    })
    .await;
}

const READS: u64 = 40;
/// The most hedged reads in a round: a client can save up ten hedges, and earns one with every
/// twentieth read.
const HEDGES_MAX: u64 = 12;

/// Whether every read of a round went to `each` nodes, allowing for hedged reads.
fn has_fan_out(answered: &[u64], each: u64) -> bool {
    let most = each * READS + HEDGES_MAX;
    (each * READS..=most).contains(&answered.iter().sum::<u64>())
}

/// Disables the background check of all replicas that follows one in ten reads at `one`.
fn disable_read_checks(config: &mut Config) {
    config.check_one_in = 0;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_local_reads_prefer_the_zone_and_stay_in_the_region() {
    let Some(mut regions) = Regions::start(SERVERS, ONE_WAY / 2).await else {
        return;
    };
    let client = regions.client(EAST, |profile, config| {
        profile.zone = Some(zone(EAST, 1));
        disable_read_checks(config);
    });
    let client = client.await;
    warm_up(&client).await;
    let mut servers: Vec<_> = (0..2 * SERVERS).collect();
    until_reads_routed(&regions, &client, Level::One, &servers, |answered| {
        answered[1] == READS && has_fan_out(answered, 1) && answered[3..] == [0; SERVERS]
    })
    .await;
    until_reads_routed(
        &regions,
        &client,
        Level::LocalQuorum,
        &servers,
        |answered| {
            answered[1] == READS && has_fan_out(answered, 2) && answered[3..] == [0; SERVERS]
        },
    )
    .await;
    // With the zone's node down, reads fall back to the rest of the region.
    regions.cluster.kill(1);
    servers.remove(1);
    until_reads_routed(&regions, &client, Level::One, &servers, |answered| {
        has_fan_out(answered, 1) && answered[2..] == [0; SERVERS]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_configured_location_takes_precedence_over_latency() {
    let Some(regions) = Regions::start(SERVERS, ONE_WAY / 2).await else {
        return;
    };
    let servers: Vec<_> = (0..2 * SERVERS).collect();
    let in_zone = regions.client(EAST, |profile, config| {
        profile.region = None;
        profile.zone = Some(zone(WEST, 1));
        disable_read_checks(config);
    });
    let in_zone = in_zone.await;
    warm_up(&in_zone).await;
    until_reads_routed(&regions, &in_zone, Level::One, &servers, |answered| {
        answered[4] == READS && has_fan_out(answered, 1)
    })
    .await;
    let in_region = regions.client(WEST, |profile, config| {
        profile.region = Some(NAMES[EAST].into());
        disable_read_checks(config);
    });
    let in_region = in_region.await;
    warm_up(&in_region).await;
    for (level, each) in [(Level::One, 1), (Level::LocalQuorum, 2)] {
        until_reads_routed(&regions, &in_region, level, &servers, |answered| {
            has_fan_out(answered, each) && answered[3..] == [0; SERVERS]
        })
        .await;
    }
}

/// One client in each region, and its bucket.
async fn clients(regions: &Regions) -> [(Client, Bucket); 2] {
    let mut clients = Vec::new();
    for region in [EAST, WEST] {
        let client = regions.client(region, |_, _| {}).await;
        warm_up(&client).await;
        let bucket = client.bucket("default");
        clients.push((client, bucket));
    }
    clients.try_into().expect("two clients")
}

/// Checks that during an outage local operations succeed and cross-region ones fail in time.
async fn check_isolated_region(bucket: &Bucket, region: usize) {
    for number in 0..50 {
        let key = format!("alone/{region}/{number}");
        let put = put(bucket, &key, "v", Level::LocalQuorum, None).await;
        put.expect("a local quorum write failed");
        assert_eq!(
            text(bucket, &key, Level::LocalQuorum).await.unwrap(),
            "v",
            "{key}"
        );
    }
    for level in [Level::Quorum, Level::EachQuorum] {
        let key = format!("both/{region}/{level}");
        let failed = timeout(TIMEOUT, put(bucket, &key, "v", level, LIMIT)).await;
        let error = failed.expect("the put hung").unwrap_err();
        assert!(
            matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout),
            "{level}: {error}"
        );
        // The local region has the write, and the other region may still receive it.
        assert_eq!(error.outcome(), Some(Outcome::Unknown), "{level}: {error}");
        let reads = ReadOptions {
            timeout: Some(LIMIT),
            ..read_at(level)
        };
        let failed = timeout(TIMEOUT, bucket.get_with(&key, &reads)).await;
        let error = failed.expect("the get hung").unwrap_err();
        assert!(
            matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout),
            "{level}: {error}"
        );
    }
}

/// Checks that after the link heals, each region reads the other's `each_quorum` writes.
async fn check_regions_reconnected(buckets: [&Bucket; 2]) {
    for (writer, reader) in [(EAST, WEST), (WEST, EAST)] {
        until("both regions can be written", async || {
            let put = put(buckets[writer], "ready", "v", Level::EachQuorum, None);
            put.await.is_ok()
        })
        .await;
        for number in 0..10 {
            let key = format!("again/{writer}/{number}");
            let put = put(buckets[writer], &key, "v", Level::EachQuorum, None);
            put.await.unwrap();
            assert_eq!(
                text(buckets[reader], &key, Level::LocalQuorum)
                    .await
                    .unwrap(),
                "v",
                "{key}"
            );
        }
    }
}

async fn survives(outage: Outage) {
    let Some(regions) = Regions::start(SERVERS, ONE_WAY).await else {
        return;
    };
    let [(_east, east), (_west, west)] = &clients(&regions).await;
    regions.cut(outage);
    let ((), ()) = tokio::join!(
        check_isolated_region(east, EAST),
        check_isolated_region(west, WEST)
    );
    regions.heal(outage);
    check_regions_reconnected([east, west]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_both_regions_serve_locally_while_their_link_is_down() {
    survives(Outage::Down).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_both_regions_serve_locally_while_their_link_drops_packets() {
    survives(Outage::Silent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_regions_converge_after_an_outage_without_read_repair() {
    /// The timeout of writes during the outage. Until it expires, the writer retries the other
    /// region.
    const SHORT: Duration = Duration::from_millis(300);
    const KEYS: usize = 8;
    let Some(regions) = Regions::start(SERVERS, ONE_WAY).await else {
        return;
    };
    let clients = clients(&regions).await;
    let buckets = clients.each_ref().map(|(_, bucket)| bucket);
    // Prefixes 0 and 1 are written by one region each, and prefix 2 by both.
    let key = |of: usize, number: usize| format!("{of}/{number}");
    for (of, number) in (0..3).flat_map(|of| (0..KEYS).map(move |number| (of, number))) {
        let key = key(of, number);
        let put = put(buckets[EAST], &key, "old", Level::All, None);
        put.await.unwrap();
    }
    regions.cut(Outage::Lossy);
    for (region, bucket) in buckets.into_iter().enumerate() {
        for (of, number) in [region, 2]
            .into_iter()
            .flat_map(|of| (0..KEYS).map(move |number| (of, number)))
        {
            let key = key(of, number);
            let value = format!("new of {region}");
            until("the local region accepts the write", async || {
                let put = put(bucket, &key, &value, Level::LocalQuorum, SHORT);
                put.await.is_ok()
            })
            .await;
        }
    }
    tokio::time::sleep(SHORT).await;
    regions.heal(Outage::Lossy);
    // Each region's nodes hold hints for the other region. The reads are local, so read repair
    // copies nothing between regions.
    for (of, number) in (0..3).flat_map(|of| (0..KEYS).map(move |number| (of, number))) {
        let key = key(of, number);
        until("both regions agree", async || {
            let here = text(buckets[EAST], &key, Level::LocalQuorum).await.unwrap();
            let there = text(buckets[WEST], &key, Level::LocalQuorum).await.unwrap();
            let news: &[&str] = match of {
                0 => &["new of 0"],
                1 => &["new of 1"],
                _ => &["new of 0", "new of 1"],
            };
            here == there && news.iter().any(|new| here == *new)
        })
        .await;
    }
}

/// Reads at `all`, or a few at `quorum`, from either region repair writes that left no hints.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_cross_region_reads_repair_writes_that_one_region_missed() {
    const KEYS: usize = 8;
    let Some(regions) = Regions::start(SERVERS, ONE_WAY).await else {
        return;
    };
    let clients = clients(&regions).await;
    let buckets = clients.each_ref().map(|(_, bucket)| bucket);
    regions.cut(Outage::Lossy);
    for number in 0..KEYS {
        // The timeout is too short for the client to store hints for the unreachable replicas.
        let short = Duration::from_millis(20);
        let key = number.to_string();
        until("the local region accepts the write", async || {
            let put = put(buckets[EAST], &key, "new", Level::LocalQuorum, short);
            put.await.is_ok()
        })
        .await;
    }
    regions.heal(Outage::Lossy);
    for number in 0..KEYS {
        let key = number.to_string();
        let level = if number < KEYS / 2 {
            Level::All
        } else {
            Level::Quorum
        };
        until("both regions agree", async || {
            let read = text(buckets[number % 2], &key, level).await;
            assert_eq!(read.unwrap(), "new", "{key}");
            text(buckets[WEST], &key, Level::LocalQuorum)
                .await
                .is_some_and(|value| value == "new")
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_strong_bucket_works_at_home_while_the_other_region_is_cut_off() {
    let Some(regions) = Regions::start(SERVERS, ONE_WAY).await else {
        return;
    };
    let as_admin = |profile: &mut Profile, _: &mut Config| {
        *profile = regions.cluster.admin_profile();
        profile.region = Some(NAMES[EAST].into());
    };
    let client = regions.client(EAST, as_admin).await;
    let spec = BucketSpec {
        regions: vec![NAMES[EAST].into()],
        ..BucketSpec::new(Mode::Strong)
    };
    let admin = client.clone();
    let create = async move { admin.create_bucket_with("homed", &spec).await };
    regions.run(EAST, create).await.unwrap();
    let bucket = client.bucket("homed");
    regions.cut(Outage::Silent);
    for count in 1..=20 {
        assert_eq!(bucket.increment("visits", 1).await.unwrap(), count);
    }
    regions.heal(Outage::Silent);
    let abroad = regions.client(WEST, |_, _| {}).await.bucket("homed");
    until("a client of the other region reads it", async || {
        abroad
            .get("visits")
            .await
            .is_ok_and(|entry| entry.is_some())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_local_put_crosses_the_link_once() {
    const PUTS: u64 = 50;
    const BYTES: u64 = 100 << 10;
    let Some(regions) = Regions::start(SERVERS, ONE_WAY).await else {
        return;
    };
    let [(_east, east), (_west, west)] = &clients(&regions).await;
    let before = regions.bytes_sent(EAST);
    let value = "v".repeat(BYTES as usize);
    for number in 0..PUTS {
        let key = number.to_string();
        let put = put(east, &key, &value, Level::LocalQuorum, None);
        put.await.unwrap();
    }
    for number in 0..PUTS {
        until("the other region has the write", async || {
            let key = number.to_string();
            text(west, &key, Level::LocalQuorum).await.is_some()
        })
        .await;
    }
    let copies = (regions.bytes_sent(EAST) - before) as f64 / (PUTS * BYTES) as f64;
    assert!((0.5..1.5).contains(&copies), "{copies} copies");
}
