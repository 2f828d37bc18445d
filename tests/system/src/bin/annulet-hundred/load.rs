//! The steady load: new keys in an `lww` bucket, and a recorded history in a `strong` one.

use annulet::{Bucket, Client, Level};
use annulet_tests::cluster::calls::read_at;
use annulet_tests::cluster::{Cluster, binary};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

/// Each writer puts a key this often.
const PERIOD: Duration = Duration::from_millis(100);
const WRITERS: usize = 2;
/// The keys that are stored before the first failure, so that every partition has some.
const PRELOADED: usize = 5_000;
const STRONG_PER_SECOND: u64 = 15;

/// Dropping it ends its tasks and its process.
pub(super) struct Load {
    written: Arc<Mutex<Written>>,
    writers: JoinSet<()>,
    checker: Child,
    history: PathBuf,
}

#[derive(Default)]
struct Written {
    /// Each of these keys is also its value.
    acknowledged: Vec<String>,
    failed: usize,
}

impl Load {
    /// Starts a load that can last for this long.
    pub(super) async fn start(cluster: &Cluster, limit: Duration) -> Self {
        let bucket = cluster.client().await.bucket("default");
        let written = Arc::<Mutex<Written>>::default();
        let mut writers = JoinSet::new();
        for writer in 0..16 {
            let bucket = bucket.clone();
            let written = Arc::clone(&written);
            writers.spawn(async move {
                for number in (writer..PRELOADED).step_by(16) {
                    put(&bucket, format!("before/{number}"), &written).await;
                }
            });
        }
        while writers.join_next().await.is_some() {}
        for writer in 0..WRITERS {
            writers.spawn(write(bucket.clone(), writer, Arc::clone(&written)));
        }
        let history = cluster.directory().join("history.jsonl");
        let operations = STRONG_PER_SECOND * limit.as_secs();
        let checker = Command::new(binary())
            .args(["check", "--bucket", "strong", "--clients", "3"])
            .args(["--keys", "200", "--timeout", "5s"])
            .args(["--seconds", &limit.as_secs().to_string()])
            .args(["--operations", &operations.to_string(), "--history"])
            .arg(&history)
            .arg("--profile")
            .arg(cluster.directory().join("profile.toml"))
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        Self {
            written,
            writers,
            checker: checker.unwrap(),
            history,
        }
    }

    /// The puts that were acknowledged so far, and those that failed.
    pub(super) fn counts(&self) -> (usize, usize) {
        let written = self.written.lock().unwrap();
        (written.acknowledged.len(), written.failed)
    }

    /// Ends the load, and checks both of its parts.
    pub(super) async fn check(mut self, client: &Client) {
        self.writers.shutdown().await;
        assert_eq!(self.checker.try_wait().unwrap(), None, "the load ended");
        // The checker saves its history when it is interrupted.
        let id = self.checker.id().to_string();
        assert!(Command::new("kill").arg(id).status().unwrap().success());
        self.checker.wait().unwrap();
        let mut verdict = Command::new(binary());
        let verdict = verdict.args(["check", "--of"]).arg(&self.history).status();
        assert!(
            verdict.unwrap().success(),
            "the history is not linearizable"
        );

        let keys = std::mem::take(&mut self.written.lock().unwrap().acknowledged);
        let mut readers = JoinSet::new();
        for share in keys.chunks(keys.len().div_ceil(16)) {
            let bucket = client.bucket("default");
            let share = share.to_vec();
            readers.spawn(async move {
                for key in share {
                    let entry = bucket.get_with(&key, &read_at(Level::Quorum)).await;
                    let value = entry.unwrap().map(|entry| entry.value);
                    assert_eq!(value, Some(key.into()), "an acknowledged write is lost");
                }
            });
        }
        readers.join_all().await;
        println!("all {} acknowledged puts were read back", keys.len());
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.checker.kill();
        let _ = self.checker.wait();
    }
}

async fn write(bucket: Bucket, writer: usize, written: Arc<Mutex<Written>>) {
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for number in 0..u64::MAX {
        ticks.tick().await;
        put(&bucket, format!("{writer}/{number}"), &written).await;
    }
}

async fn put(bucket: &Bucket, key: String, written: &Mutex<Written>) {
    let result = bucket.put(&key, key.clone()).await;
    let mut written = written.lock().unwrap();
    match result {
        Ok(_) => written.acknowledged.push(key),
        Err(_) => written.failed += 1,
    }
}
