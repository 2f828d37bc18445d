//! The operator's commands for repair, run against real nodes.
//!
//! Commands block the test's thread, so the relays need a worker thread.

use annulet::{BucketOptions, Level, Mode};
use annulet_protocol::features::SUPPORTED;
use annulet_protocol::hash::storage_key;
use annulet_protocol::ids::{Incarnation, NodeId, OpId};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::timestamp::Stamp;
use annulet_replica::hints::store::{HintRecord, StoredHint, Tally};
use annulet_replica::storage::{Change, Family, Store};
use annulet_server::storage::rocks::{RocksStore, Sizes};
use annulet_tests::cluster::calls::{until_within, write_at};
use annulet_tests::cluster::relay::Passage;
use annulet_tests::cluster::{Cluster, Options, binary};
use bytes::Bytes;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(90);
const KEYS: u64 = 100;

/// Starts three nodes, and saves `admin.toml` next to the client's `profile.toml`.
async fn start(limits: &str) -> Cluster {
    let options = Options {
        limits: limits.to_owned(),
        relays: true,
        ..Options::servers(3)
    };
    let cluster = Cluster::start_with(options).await;
    let path = cluster.directory().join("admin.toml");
    cluster.admin_profile().save(&path).unwrap();
    cluster
}

fn spawn(cluster: &Cluster, profile: &str, line: &str) -> Child {
    let mut command = Command::new(binary());
    command.args(line.split(' ')).arg("--profile");
    command.arg(cluster.directory().join(profile));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().unwrap()
}

/// Checks the exit code, and returns standard output followed by standard error.
#[track_caller]
fn finish(child: Child, code: i32) -> String {
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

#[track_caller]
fn run(cluster: &Cluster, line: &str, code: i32) -> String {
    finish(spawn(cluster, "admin.toml", line), code)
}

#[track_caller]
fn run_json(cluster: &Cluster, line: &str, code: i32) -> Value {
    let text = run(cluster, &format!("{line} --json"), code);
    serde_json::from_str(text.lines().next().unwrap()).unwrap()
}

#[track_caller]
fn expect(text: &str, part: &str) {
    assert!(text.contains(part), "no `{part}` in:\n{text}");
}

async fn until_shown(cluster: &Cluster, line: &str, part: &str) {
    until_within(TIMEOUT, part, async || run(cluster, line, 0).contains(part)).await;
}

/// Writes [`KEYS`] records of 3 + 5 bytes.
async fn fill(cluster: &Cluster, bucket: &str, level: Level) {
    let client = cluster.client().await;
    let bucket = client.bucket(bucket);
    let options = write_at(level);
    for key in (0..KEYS).map(|number| format!("{number:03}")) {
        bucket.put_with(key, "value", &options).await.unwrap();
    }
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "long tier"]
async fn long_tier_a_full_repair_restores_missed_writes_and_buckets_show_their_size() {
    // Hints and background passes are a minute apart, so the command repairs the node first.
    let cluster = start("repair_ms = 60000\ndeliver_ms = 60000").await;
    fill(&cluster, "single", Level::All).await;
    run(&cluster, "cluster repair --bucket single --wait", 0);
    cluster.relay(2).set(Passage::Refused);
    fill(&cluster, "default", Level::Quorum).await;
    cluster.relay(2).set(Passage::Open);

    let repair = run_json(&cluster, "cluster repair --bucket default --wait", 0);
    assert_eq!(repair["failed_ranges"], 0, "{repair}");
    // Writes that the client was still sending may have arrived by themselves.
    assert!(
        repair["members"][2]["records"].as_u64() > Some(0),
        "{repair}"
    );
    for member in repair["members"].as_array().unwrap() {
        assert_eq!(member["state"], "finished", "{repair}");
        assert!(member["ranges"].as_u64() > Some(0), "{repair}");
        assert_eq!(member["scanned"], member["ranges"], "{repair}");
    }
    let text = run(&cluster, "cluster repair --wait", 0);
    expect(&text, "repair finished on 3 of 3 nodes");
    expect(&text, " 0 records repaired");

    // The size is an average over the replicas, so it is exact only if all have every key.
    let list = run_json(&cluster, "bucket list", 0);
    for bucket in list["buckets"].as_array().unwrap() {
        let is_filled = bucket["name"] == "default" || bucket["name"] == "single";
        let keys = KEYS * u64::from(is_filled);
        let size = (&bucket["keys"], &bucket["bytes"]);
        assert_eq!(size, (&json!(keys), &json!(8 * keys)), "{bucket}");
    }
    expect(&run(&cluster, "bucket list", 0), "100   800 B\n");
    let status = run(&cluster, "cluster status", 0);
    let mut lines = status.lines().rev();
    assert!(
        lines.next().unwrap().starts_with("controller: "),
        "{status}"
    );
    let last = lines.next().unwrap();
    assert!(
        last.starts_with(&format!("feature level {SUPPORTED}, repair lag at most")),
        "{status}"
    );

    expect(
        &run(&cluster, "cluster repair --bucket nowhere", 2),
        "does not exist",
    );
    let refused = finish(spawn(&cluster, "profile.toml", "cluster repair"), 3);
    expect(&refused, "Unauthorized");
    expect(
        &run(&cluster, "cluster repair", 0),
        "started on 3 of 3 nodes",
    );
}

/// Starts `cluster repair --wait`, and returns once the nodes have accepted the request.
fn waiting(cluster: &Cluster) -> Child {
    let mut child = spawn(
        cluster,
        "admin.toml",
        "cluster repair --bucket default --wait",
    );
    let mut line = String::new();
    let stderr: &mut dyn Read = child.stderr.as_mut().unwrap();
    BufReader::with_capacity(1, stderr)
        .read_line(&mut line)
        .unwrap();
    expect(&line, "repair started on 2 of 3 nodes");
    child
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "long tier"]
async fn long_tier_a_node_that_is_down_delays_purging_and_fails_a_repair() {
    let mut cluster = start("").await;
    let admin = cluster.admin().await;
    let options = BucketOptions::new(Mode::Lww);
    let grace = Duration::from_secs(10);
    let created = admin.create_bucket_with_grace("brief", &options, grace);
    created.await.unwrap();
    fill(&cluster, "default", Level::All).await;
    until_shown(&cluster, "bucket list --json", "\"keys\":100,").await;
    assert!(cluster.stop(2));
    admin.bucket("brief").delete("gone").await.unwrap();
    let down = cluster.address(2);

    // The other nodes retry for ten passes, which leaves time to interrupt.
    let interrupted = waiting(&cluster);
    let mut kill = Command::new("kill");
    kill.args(["-INT", &interrupted.id().to_string()]);
    assert!(kill.status().unwrap().success());
    expect(&finish(interrupted, 3), "the repair continues");

    let repair = waiting(&cluster);
    cluster.kill(1);
    cluster.restart(1).await;
    let text = finish(repair, 3);
    expect(&text, &format!("unreachable ({down})"));
    expect(
        &text,
        &format!("restarted during the repair ({})", cluster.address(1)),
    );
    expect(
        &text,
        &format!("with every replica ({})", cluster.address(0)),
    );

    let delay = format!("purging delayed in bucket brief: unreachable replicas ({down}");
    until_shown(&cluster, "cluster status", &delay).await;
    // After its crash, node 1 needs both other replicas for the `async` bucket.
    let recovering = format!("{}: recovering ", cluster.address(1));
    until_shown(&cluster, "cluster status", &recovering).await;
    let status = run_json(&cluster, "cluster status", 0);
    assert_eq!(status["purge_delays"][0]["bucket"], "brief", "{status}");
    assert_eq!(status["members"][2]["repair"], Value::Null, "{status}");
    assert_eq!(status["features"]["level"], SUPPORTED, "{status}");
    until_shown(&cluster, "bucket list --json", "\"keys\":100,").await;
}

/// Stores a quarantined hint for a write that no replica has, on a stopped node.
fn plant_hint(cluster: &Cluster, key: &Bytes, name: &[u8]) {
    let op = OpId {
        client: Incarnation([5; 16]),
        sequence: 1,
        first_sent_ms: 1_000,
    };
    let stamp = Stamp::at(1_000);
    let record = Record::seal(1, name, Origin { stamp, op }, Some("old".into()), None);
    let hint = StoredHint {
        since_ms: 1_000,
        epoch: 1,
        quarantined: true,
        targets: vec![NodeId(2)],
        record: HintRecord::Lww(record),
    };
    let mut tally = Tally::default();
    tally.add(key, &hint);
    let put = |(note, since)| Change::Put(Family::Notes, note, since);
    let mut batch: Vec<_> = hint.notes(key).map(put).collect();
    batch.push(Change::Put(Family::Hints, key.clone(), hint.encode()));
    batch.push(Change::Put(Family::Notes, Tally::key(), tally.encode()));
    let sizes = Sizes {
        cache: 8 << 20,
        write_buffer: 8 << 20,
        open_files: 64,
        background_jobs: 2,
    };
    let store = RocksStore::open(&cluster.data(0).join("store"), sizes, false).unwrap();
    store.write(batch).unwrap();
    store.sync().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "long tier"]
async fn long_tier_quarantined_hint_is_dropped_when_its_key_is_deleted() {
    let mut cluster = start("deliver_ms = 20").await;
    let hash = cluster.client().await.view().hash(1, b"k");
    assert!(cluster.stop(0));
    plant_hint(&cluster, &storage_key(hash, 1, b"k"), b"k");
    cluster.restart(0).await;
    until_shown(&cluster, "cluster hints", "bucket default, key k,").await;
    expect(&run(&cluster, "cluster hints", 0), "--export FILE");
    run(&cluster, "delete k", 0);
    until_within(TIMEOUT, "the hint is dropped", async || {
        run_json(&cluster, "cluster hints", 0)["members"][0]["aside"] == 0
    })
    .await;
}
