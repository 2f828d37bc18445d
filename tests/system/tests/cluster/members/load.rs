//! A writer that goes on while members change and servers are killed. Nobody else writes its keys,
//! and none of its operations may fail, so it knows at any moment what must be there.

use annulet::{Bucket, BucketOptions, Client, Context, Mode, WriteOptions};
use annulet_tests::cluster::Cluster;
use annulet_tests::cluster::calls::until;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::task::JoinHandle;

/// The bucket that keeps concurrent values.
const CARTS: &str = "carts";
/// One of each mode.
const BUCKETS: [&str; 3] = ["default", "strong", CARTS];
/// Keys in each of them.
const KEYS: usize = 8;

/// The writer at work.
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    /// How often it has written all its keys.
    rounds: Arc<AtomicU64>,
    writing: JoinHandle<Vec<Key>>,
}

impl Load {
    /// Makes the bucket that test clusters do not have, and starts.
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
        let (stop, rounds) = (Arc::default(), Arc::default());
        let writing = write_all(keys, Arc::clone(&stop), Arc::clone(&rounds));
        Self {
            stop,
            rounds,
            writing: tokio::spawn(writing),
        }
    }

    /// Waits until it has written all its keys once more.
    pub(super) async fn goes_on(&self) {
        // The round that is under way began before.
        let target = self.rounds.load(Ordering::Relaxed) + 2;
        until("the load goes on", async || {
            self.rounds.load(Ordering::Relaxed) >= target || self.writing.is_finished()
        })
        .await;
    }

    /// Ends it. Fails unless it went well, and this client finds what was written last.
    pub(super) async fn end(self, client: &Client) {
        self.stop.store(true, Ordering::Relaxed);
        for key in self.writing.await.unwrap() {
            assert!(key.times > 3, "{} writes are not much", key.times);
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
            // Not every key: a read would bring owners what a write has left out.
            if number.is_multiple_of(2) {
                key.check().await;
            }
        }
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    keys
}

/// A key, and what must be there.
struct Key {
    bucket: Bucket,
    name: String,
    /// How often it was written.
    times: u64,
    /// The values that stand: one at most, but for concurrent ones.
    values: BTreeSet<Bytes>,
    /// What was to be handed back with a later write, and the values that it stands for.
    seen: (Context, BTreeSet<Bytes>),
}

impl Key {
    /// Writes it once more. Of three writes the last is a delete; where concurrent values are kept,
    /// it replaces what there was before the second, and that one stays beside it.
    async fn write(&mut self, context: Context) {
        let (turn, value) = (self.times % 3, Bytes::from(self.times.to_string()));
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

    /// Fails unless all that must be there is, each value once, and nothing else. Gives what to
    /// hand back with a write.
    async fn check(&self) -> Context {
        let entry = self.bucket.get(&self.name).await;
        let entry = entry.unwrap_or_else(|error| panic!("{self}: {error}"));
        let entry = entry.unwrap_or_default();
        let mut found = entry.siblings;
        found.sort();
        let is_right = found.iter().eq(&self.values);
        assert!(is_right, "{self}: {found:?} and not {:?}", self.values);
        entry.context
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {}", self.name, self.bucket.name())
    }
}
