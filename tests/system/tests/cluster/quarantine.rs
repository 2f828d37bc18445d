//! Quarantined hints, as an operator sees and resolves them.
//!
//! The hints are sent over the wire with old timestamps, after their range has closed.

use annulet::admin::NodeId;
use annulet::{BucketOptions, Client, Level, Mode};
use annulet_protocol::codec;
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::message::{Answer, Hint, Operation, Read, Request, Source, Write};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::siblings::message::Merge;
use annulet_protocol::siblings::{self, Actor, Siblings};
use annulet_protocol::timestamp::Stamp;
use annulet_tests::cluster::calls::{MOVES, read_at, until, until_within, write_at};
use annulet_tests::cluster::{Cluster, Options, binary, wire};
use bytes::Bytes;
use serde_json::{Value, json};
use std::io::Write as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const LWW: &str = "plain";
const SIBLINGS: &str = "carts";
const YEAR_2100_MS: u64 = 4_102_444_800_000;

struct Fixture {
    cluster: Cluster,
    admin: Client,
}

/// A process that ends with the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

impl Fixture {
    async fn start() -> Self {
        let options = Options {
            limits: "repair_ms = 500\ndeliver_ms = 20".into(),
            ..Options::servers(3)
        };
        let cluster = Cluster::start_with(options).await;
        let mut profile = cluster.admin_profile();
        profile.timeout_ms = Some(10_000);
        profile
            .save(&cluster.directory().join("admin.toml"))
            .unwrap();
        let admin = cluster.admin().await;
        for (name, mode) in [(LWW, Mode::Lww), (SIBLINGS, Mode::Siblings)] {
            let options = BucketOptions::new(mode);
            let grace = Duration::from_secs(10);
            admin
                .create_bucket_with_grace(name, &options, grace)
                .await
                .unwrap();
        }
        Self { cluster, admin }
    }

    fn number(&self, bucket: &str) -> u32 {
        self.admin.view().bucket_named(bucket).unwrap().number
    }

    /// Keys of the first partition.
    fn keys<const N: usize>(&self, bucket: &str, prefix: &str) -> [String; N] {
        let view = self.admin.view();
        let number = self.number(bucket);
        let partition = |key: &str| {
            view.hash(number, key.as_bytes())
                .partition(view.table.partitions)
        };
        let mut keys = (0..).map(|n| format!("{prefix}{n}"));
        std::array::from_fn(|_| keys.find(|key| partition(key) == 0).unwrap())
    }

    /// Closes the first partition, by waiting until a delete in it is purged.
    async fn close(&self, name: &str) {
        let [key] = self.keys(name, "purged");
        let bucket = self.admin.bucket(name);
        bucket
            .put_with(&key, "v", &write_at(Level::All))
            .await
            .unwrap();
        bucket
            .delete_with(&key, &write_at(Level::All))
            .await
            .unwrap();
        for node in 0..3 {
            let purged = || wire::metric_of(&self.cluster, node, "annulet_purged_records_total");
            until_within(MOVES, "the purge", async || purged().await > 0.0).await;
        }
    }

    async fn ask(&self, node: usize, operations: Vec<Operation>) -> Vec<Answer> {
        let view = self.admin.view();
        let body = codec::encode(&Request {
            cluster: view.cluster,
            epoch: view.epoch,
            budget_ms: 20_000,
            bulk: false,
            to: None,
            groups: true,
            operations,
        });
        let request = wire::http("POST", "/v1/ops", codec::CONTENT_TYPE, body.len(), &body);
        let reply = wire::ask(&self.cluster, node, Some("tester"), &request).await;
        let head = reply.windows(4).position(|bytes| bytes == b"\r\n\r\n");
        codec::decode_reply(&reply[head.unwrap() + 4..])
            .unwrap()
            .results
    }

    /// The last node's siblings record.
    async fn stored(&self, key: &str) -> Siblings {
        let bucket = self.number(SIBLINGS);
        let read = Operation::Read(Read::new(bucket, key.to_owned().into()));
        match &self.ask(2, vec![read]).await[0] {
            Answer::Siblings(found) => {
                Siblings::unseal(bucket, key.as_bytes(), &found.record).unwrap()
            }
            other => panic!("{other:?}"),
        }
    }

    async fn send(&self, node: usize, operations: Vec<Operation>) {
        for answer in self.ask(node, operations).await {
            assert!(matches!(answer, Answer::Written(_)), "{answer:?}");
        }
    }

    fn record(&self, key: &str, ms: u64, value: Option<&[u8]>, expiry: Option<u64>) -> Record {
        let origin = Origin {
            stamp: Stamp::at(ms),
            op: op(ms),
        };
        let value = value.map(Bytes::copy_from_slice);
        Record::seal(self.number(LWW), key.as_bytes(), origin, value, expiry)
    }

    /// A hint for the last node.
    fn hint(&self, key: &str, ms: u64, value: Option<&[u8]>, expiry: Option<u64>) -> Operation {
        Operation::Hint(Hint {
            bucket: self.number(LWW),
            key: key.to_owned().into(),
            targets: vec![NodeId(3)],
            source: Source::Repair,
            record: self.record(key, ms, value, expiry),
        })
    }

    /// A value whose dot a fallback node has assigned.
    fn sibling(&self, key: &str, ms: u64, value: &'static str, expiry: Option<u64>) -> Siblings {
        let bucket = self.number(SIBLINGS);
        let stamp = Stamp::at(ms);
        let write = siblings::Write::seal(bucket, key.as_bytes(), op(ms), value.into(), expiry);
        let actor = Actor {
            node: NodeId(9),
            incarnation: Incarnation([9; 16]),
            tenure: stamp.0,
        };
        let mut record = Siblings::default();
        record
            .put(&Siblings::default(), (write, false), (actor, stamp), 100)
            .unwrap();
        record
    }

    fn merge(&self, key: &str, record: &Siblings, replicas: &[NodeId]) -> Operation {
        let bucket = self.number(SIBLINGS);
        Operation::Merge(Merge {
            bucket,
            key: key.to_owned().into(),
            record: record.seal(bucket, key.as_bytes()),
            source: Source::Repair,
            replicas: replicas.to_vec(),
            forward: false,
        })
    }

    /// Waits until the nodes hold this many hints, all of them quarantined.
    async fn until_quarantined(&self, count: u64) {
        until(&format!("{count} quarantined hints"), async || {
            let counts = self.admin.hints().await.into_iter().map(|member| {
                let report = member.report.ok()?;
                report.waiting.is_empty().then_some(report.aside)
            });
            counts.sum::<Option<u64>>() == Some(count)
        })
        .await;
    }

    /// A cluster whose first node has quarantined one hint for each key.
    async fn with_hints<const N: usize>() -> (Self, [String; N]) {
        let fixture = Self::start().await;
        fixture.close(LWW).await;
        let keys = fixture.keys(LWW, "k");
        let hint = |key: &String| fixture.hint(key, 5_000, Some(b"late"), None);
        fixture.send(0, keys.iter().map(hint).collect()).await;
        fixture.until_quarantined(N as u64).await;
        (fixture, keys)
    }

    async fn values(&self, bucket: &str, key: &str) -> Vec<Bytes> {
        let entry = self
            .admin
            .bucket(bucket)
            .get_with(key, &read_at(Level::All))
            .await;
        let mut values = entry.unwrap().map_or(Vec::new(), |entry| entry.siblings);
        values.sort();
        values
    }

    fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.cluster.directory())
            .env("ANNULET_PROFILE", "admin.toml");
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    fn spawn(&self, line: &str) -> Child {
        self.command(binary())
            .args(line.split(' '))
            .spawn()
            .unwrap()
    }

    #[track_caller]
    fn check(&self, line: &str, code: i32, expected: &str) -> String {
        finish(self.spawn(line), code, expected)
    }

    fn exported(&self, file: &str) -> Vec<Value> {
        let text = std::fs::read_to_string(self.cluster.directory().join(file)).unwrap();
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }
}

fn op(ms: u64) -> OpId {
    OpId {
        client: Incarnation([5; 16]),
        sequence: ms,
        first_sent_ms: ms,
    }
}

#[track_caller]
fn finish(child: Child, code: i32, expected: &str) -> String {
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert!(text.contains(expected), "no `{expected}` in:\n{text}");
    text
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quarantined_hints_are_reported_until_an_admin_discards_them() {
    let (it, [first, second]) = Fixture::with_hints().await;
    let line = format!("{}: quarantined hints: 2;", it.cluster.address(0));
    it.check("cluster status", 0, &line);
    it.check("cluster status --json", 0, r#""quarantined_hints":2"#);
    let shown = it
        .cluster
        .expect_findings("degraded", &["quarantined_hints"])
        .await;
    assert_eq!(shown.matches("quarantined hints: 2;").count(), 1, "{shown}");
    let metric = || wire::metric_of(&it.cluster, 0, "annulet_hints_aside");
    until("the alert's metric", async || metric().await > 1.0).await;

    for action in ["--export denied", "--apply", "--discard"] {
        it.check(
            &format!("cluster hints {action} --profile profile.toml"),
            3,
            "role",
        );
    }
    it.check("cluster hints --apply --discard", 2, "cannot be used with");
    it.check("cluster hints --discard --bucket no", 2, "no bucket `no`");
    it.check("cluster hints --discard --node no", 2, "no node `no`");
    it.check("cluster hints --discard --export admin.toml", 2, "exists");
    it.check("cluster hints --discard --export no/file", 3, "no/file");
    it.check("cluster hints --discard --bucket carts", 0, "none");
    // Elsewhere, `script` takes other arguments.
    if cfg!(target_os = "linux") {
        let line = format!("{} cluster hints --discard", binary().display());
        let mut asked = it
            .command("script")
            .args(["-qec", &line, "/dev/null"])
            .spawn()
            .unwrap();
        let mut terminal = asked.stdin.take().unwrap();
        terminal.write_all(b"no\n").unwrap();
        finish(asked, 2, "type `discard` to continue");
    }
    let one = format!("cluster hints --discard --bucket {LWW} --key {first}");
    it.check(&one, 0, "hints: 1 discarded");
    it.check(
        "cluster hints --discard --export rest",
        0,
        "1 exported, 1 discarded",
    );
    assert_eq!(it.exported("rest")[0]["key"], second);
    assert!(
        !it.check("cluster status", 0, "3 of 3")
            .contains("quarantined")
    );
    assert!(it.values(LWW, &first).await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_newest_lww_hint_of_each_key_is_applied_and_harmless_ones_are_dropped() {
    let it = Fixture::start().await;
    let [twice, binary, deleted, newer, absent, expired] = it.keys(LWW, "k");
    let old = Operation::Write(Write {
        bucket: it.number(LWW),
        key: deleted.clone().into(),
        source: Source::Repair,
        record: it.record(&deleted, 1_000, Some(b"old"), None),
        gone: false,
        forward: false,
    });
    it.send(0, vec![old]).await;
    it.admin.bucket(LWW).put(&newer, "newer").await.unwrap();
    it.close(LWW).await;
    let hints = vec![
        it.hint(&twice, 5_000, Some(b"first"), None),
        it.hint(&binary, 5_000, Some(b"\xff"), Some(YEAR_2100_MS)),
        it.hint(&deleted, 5_000, None, None),
        it.hint(&newer, 5_000, Some(b"late"), None),
        it.hint(&absent, 5_000, None, None),
        it.hint(&expired, 5_000, Some(b"late"), Some(6_000)),
    ];
    it.send(0, hints).await;
    it.send(1, vec![it.hint(&twice, 6_000, Some(b"second"), None)])
        .await;
    it.until_quarantined(4).await;

    it.check("cluster hints --export saved", 0, "hints: 4 exported\n");
    let saved = it.exported("saved");
    let line = |key: &str| saved.iter().find(|line| line["key"] == key).unwrap();
    let expected = json!({
        "node": NodeId(1).to_string(), "bucket": LWW, "key": binary, "key_base64": null,
        "value": null, "value_base64": "/w==", "deleted": false, "corrupt": false,
        "written_at_ms": 5_000, "expires_at_ms": YEAR_2100_MS,
    });
    assert_eq!(*line(&binary), expected);
    assert_eq!(line(&deleted)["deleted"], true);

    let text = it.check("cluster hints --apply", 0, "3 applied, 1 superseded\n");
    assert!(text.contains("may undo a delete"), "{text}");
    it.until_quarantined(0).await;
    assert_eq!(it.values(LWW, &twice).await, ["second"]);
    assert_eq!(it.values(LWW, &newer).await, ["newer"]);
    assert!(it.values(LWW, &deleted).await.is_empty());
    let entry = it.admin.bucket(LWW).get(&binary).await.unwrap().unwrap();
    assert_eq!(entry.value, b"\xff"[..]);
    assert_eq!(entry.expires_at_ms, Some(YEAR_2100_MS));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_siblings_are_applied_once_beside_newer_values_and_harmless_ones_are_dropped() {
    let it = Fixture::start().await;
    let [cart, expired, overwritten] = it.keys(SIBLINGS, "k");
    let bucket = it.admin.bucket(SIBLINGS);
    let all = write_at(Level::All);
    let kept = it.sibling(&cart, 1_000, "kept", None);
    let replaced = it.sibling(&cart, 2_000, "replaced", None);
    it.send(0, vec![it.merge(&cart, &kept.merge(&replaced), &[])])
        .await;
    bucket.put_with(&cart, "newer", &all).await.unwrap();
    // A replica assigns this value's dot, and its delete is purged.
    bucket.put_with(&overwritten, "gone", &all).await.unwrap();
    let assigned = it.stored(&overwritten).await;
    bucket.delete_with(&overwritten, &all).await.unwrap();
    it.close(SIBLINGS).await;
    let is_purged = async || it.stored(&overwritten).await.is_nothing();
    until("the purge of the overwritten value", is_purged).await;

    let mut late = kept.merge(&replaced.context());
    late.absorb(&it.sibling(&cart, 5_000, "a", None));
    late.absorb(&it.sibling(&cart, 6_000, "b", None));
    let brief = it.sibling(&expired, 5_000, "brief", Some(6_000));
    for node in 0..2 {
        let hints = [
            (&cart, &late),
            (&expired, &brief),
            (&overwritten, &assigned),
        ];
        let hints = hints.map(|(key, record)| it.merge(key, record, &[NodeId(3)]));
        it.send(node, hints.into()).await;
    }
    it.until_quarantined(2).await;

    it.check(
        "cluster hints --apply --export saved --json",
        0,
        r#""applied":1,"superseded":1"#,
    );
    let saved = it.exported("saved");
    let saved: Vec<_> = saved.iter().map(|line| &line["value"]).collect();
    assert_eq!(saved, ["kept", "a", "b", "kept", "a", "b"]);
    it.until_quarantined(0).await;
    assert_eq!(
        it.values(SIBLINGS, &cart).await,
        ["a", "b", "kept", "newer"]
    );
    assert!(it.values(SIBLINGS, &overwritten).await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_an_apply_that_fails_or_is_killed_loses_no_hint() {
    let (mut it, keys) = Fixture::with_hints::<1_000>().await;
    assert!(it.cluster.stop(2));
    it.check("cluster hints --apply", 3, "cannot list the hints of");
    let node = it.cluster.address(0);
    let key = &keys[0];
    let one = format!("cluster hints --apply --node {node} --bucket {LWW} --key {key}");
    it.check(&one, 3, "hints: 1 kept");
    it.cluster.restart(2).await;
    it.until_quarantined(1_000).await;

    let applying = Running(it.spawn("cluster hints --apply"));
    let left = || wire::metric_of(&it.cluster, 0, "annulet_hints_aside");
    until("the first batch", async || left().await < 1_000.0).await;
    drop(applying);
    it.check("cluster hints --apply", 0, "quarantined hints:");
    it.until_quarantined(0).await;
    for key in &keys {
        assert_eq!(it.values(LWW, key).await, ["late"], "{key}");
    }
}
