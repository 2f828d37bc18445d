//! Common requests and waits of the cluster tests.

use super::TIMEOUT;
use annulet::{Bucket, Level, ReadOptions, WriteOptions};
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::ReplicaSet;
use std::time::Duration;
use tokio::time::timeout;

/// Reads at this level.
pub fn read_at(level: Level) -> ReadOptions {
    ReadOptions {
        level: Some(level),
        ..ReadOptions::default()
    }
}

/// Writes at this level.
pub fn write_at(level: Level) -> WriteOptions {
    WriteOptions {
        level: Some(level),
        ..WriteOptions::default()
    }
}

/// The timeout for the rebalance after a membership change, in which hundreds of partitions move a
/// few at a time.
pub const MOVES: Duration = Duration::from_secs(240);

/// Waits until `done` returns true.
pub async fn until(what: &str, done: impl AsyncFnMut() -> bool) {
    until_within(TIMEOUT, what, done).await;
}

/// Waits until `done` returns true, for at most `limit`.
pub async fn until_within(limit: Duration, what: &str, mut done: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !done().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(limit, wait)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for: {what}"));
}

/// The indices in [`super::Cluster`] of a key's replicas.
pub fn replicas(view: &View, bucket: &Bucket, key: &str) -> Vec<usize> {
    replicas_of(view, bucket, key).all().map(index).collect()
}

/// Like `replicas`, grouped by replica set. A quorum needs a majority of each set. The current set
/// comes first, followed by the new set while the partition moves.
pub fn lists(view: &View, bucket: &Bucket, key: &str) -> Vec<Vec<usize>> {
    let replicas = replicas_of(view, bucket, key);
    let next = replicas.next.iter().flat_map(|next| next.iter());
    let lists = replicas.regions.iter().chain(next);
    lists
        .map(|list| list.nodes.iter().copied().map(index).collect())
        .collect()
}

fn replicas_of(view: &View, bucket: &Bucket, key: &str) -> ReplicaSet {
    let bucket = view.bucket_named(bucket.name()).expect("a bucket");
    let hash = view.hash(bucket.number, key.as_bytes());
    ReplicaSet::of(view, bucket, hash)
}

fn index(NodeId(id): NodeId) -> usize {
    (id - 1) as usize
}
