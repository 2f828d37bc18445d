//! A writer that keeps running while members change and nodes are killed. It is the only writer of
//! its keys and none of its operations may fail, so it always knows their expected values.

use annulet::{Bucket, BucketOptions, Client, Context, Mode, WriteOptions};
use annulet_tests::cluster::Cluster;
use annulet_tests::cluster::calls::until;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::task::JoinHandle;

/// The `siblings` bucket.
const CARTS: &str = "carts";
/// One bucket of each mode.
const BUCKETS: [&str; 3] = ["default", "strong", CARTS];
/// The number of keys per bucket.
const KEYS: usize = 8;

/// A handle to the running writer.
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    /// The number of completed passes over all keys.
    rounds: Arc<AtomicU64>,
    writing: JoinHandle<Vec<Key>>,
}

impl Load {
    /// Creates the `siblings` bucket, which test clusters lack, and starts the writer.
    pub(super) async fn start(cluster: &Cluster) -> Self {
        let siblings = BucketOptions::new(Mode::Siblings);
        let made = cluster.admin().await.create_bucket(CARTS, &siblings).await;
        made.unwrap();
        let client = cluster.client().await;
        let mut keys = Vec::new();
        for bucket in BUCKETS {
            keys.extend((0..KEYS).map(|number| Key {
                bucket: client.bucket(bucket),
                name: format!("load {number}"),
                times: 0,
                values: BTreeSet::new(),
                seen: Default::default(),
            }));
        }
        let stop = Arc::default();
        let rounds = Arc::default();
        let writing = write_all(keys, Arc::clone(&stop), Arc::clone(&rounds));
        Self {
            stop,
            rounds,
            writing: tokio::spawn(writing),
        }
    }

    /// Waits until the writer has written every key once more.
    pub(super) async fn goes_on(&self) {
        // The current round does not count, because it started before this call.
        let target = self.rounds.load(Ordering::Relaxed) + 2;
        until("the writer completes a round", async || {
            self.rounds.load(Ordering::Relaxed) >= target || self.writing.is_finished()
        })
        .await;
    }

    /// Stops the writer. Fails if it failed, or if this client does not read its last writes.
    pub(super) async fn end(self, client: &Client) {
        self.stop.store(true, Ordering::Relaxed);
        for key in self.writing.await.unwrap() {
            assert!(key.times > 3, "too few writes: {}", key.times);
            let bucket = client.bucket(key.bucket.name());
            Key { bucket, ..key }.check().await;
        }
    }
}

async fn write_all(mut keys: Vec<Key>, stop: Arc<AtomicBool>, rounds: Arc<AtomicU64>) -> Vec<Key> {
    while !stop.load(Ordering::Relaxed) {
        for (number, key) in keys.iter_mut().enumerate() {
            let context = key.check().await;
            key.write(context).await;
            // Only every other key is read back, because read repair would hide a missed write.
            if number.is_multiple_of(2) {
                key.check().await;
            }
        }
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    keys
}

/// A key and its expected state.
struct Key {
    bucket: Bucket,
    name: String,
    /// The number of writes so far.
    times: u64,
    /// The expected values. Only a `siblings` bucket can have more than one.
    values: BTreeSet<Bytes>,
    /// A context saved for a later write, and the values that it covers.
    seen: (Context, BTreeSet<Bytes>),
}

impl Key {
    /// Writes the key again. Every third write is a delete. In the `siblings` bucket it instead
    /// replaces the values from before the second write, whose value remains as a sibling.
    async fn write(&mut self, context: Context) {
        let turn = self.times % 3;
        let value = Bytes::from(self.times.to_string());
        self.times += 1;
        let keeps_all = self.bucket.name() == CARTS;
        let mut options = WriteOptions::default();
        match turn {
            _ if !keeps_all => self.values.clear(),
            1 => self.seen = (context, self.values.clone()),
            2 => {
                let (context, replaced) = std::mem::take(&mut self.seen);
                self.values.retain(|value| !replaced.contains(value));
                options.context = Some(context);
            }
            _ => {}
        }
        let written = if turn == 2 && !keeps_all {
            self.bucket.delete(&self.name).await
        } else {
            self.values.insert(value.clone());
            self.bucket.put_with(&self.name, value, &options).await
        };
        if let Err(error) = written {
            panic!("{self}, write {}: {error}", self.times);
        }
    }

    /// Fails unless a read returns exactly the expected values, each once. Returns the context
    /// for the next write.
    async fn check(&self) -> Context {
        let entry = self.bucket.get(&self.name).await;
        let entry = entry.unwrap_or_else(|error| panic!("{self}: {error}"));
        let entry = entry.unwrap_or_default();
        let mut found = entry.siblings;
        found.sort();
        let is_right = found.iter().eq(&self.values);
        assert!(
            is_right,
            "{self}: found {found:?}, expected {:?}",
            self.values
        );
        entry.context
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {}", self.name, self.bucket.name())
    }
}
