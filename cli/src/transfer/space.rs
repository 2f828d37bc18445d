//! Stops a restore or an import before a node would refuse the writes of applications.
//!
//! The guard measures the disks, and then lets a part of the smallest headroom be written before it
//! measures again. Measurements therefore become frequent only near the limit.

use crate::clock;
use crate::commands::space::address;
use crate::failure::Failure;
use annulet::Client;
use annulet::admin::{NodeSpace, disks};
use annulet_ring::placement::layout::Layout;
use annulet_ring::rebalance::projection::{Limit, Projector};
use indicatif::BinaryBytes;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// Writes of up to this many bytes need no space, so a few keys can always be restored.
pub(super) const FREE_BYTES: u64 = 1 << 20;
/// About the size of a record on disk, without its key and value.
pub(super) const RECORD_BYTES: u64 = 32;

pub(super) struct SpaceGuard {
    client: Client,
    /// The number of processes that write at the same time.
    writers: u64,
    allowance: Mutex<Allowance>,
}

#[derive(Default)]
struct Allowance {
    written_bytes: u64,
    /// The bucket that was measured for, the bytes left, and when they expire.
    granted: Option<(String, u64, Instant)>,
}

impl SpaceGuard {
    pub(super) fn new(client: &Client, writers: u64) -> Self {
        Self {
            client: client.clone(),
            writers,
            allowance: Mutex::default(),
        }
    }

    /// Call it before each write.
    ///
    /// # Errors
    /// If a node that holds the bucket has no headroom left.
    pub(super) async fn admit(&self, bucket: &str, keys: u64, bytes: u64) -> Result<(), Failure> {
        let bytes = bytes + keys * RECORD_BYTES;
        let mut allowance = self.allowance.lock().await;
        allowance.written_bytes += bytes;
        if allowance.written_bytes <= FREE_BYTES {
            return Ok(());
        }
        let layout = |name: &str| {
            let view = self.client.view();
            let bucket = view.bucket_named(name)?;
            let layout = Layout::of(&view, bucket);
            let is_grouped = view.groups(bucket.number).is_some();
            Some((layout.replicas, layout.regions.to_vec(), is_grouped))
        };
        if let Some((granted, left, until)) = &mut allowance.granted
            && (granted == bucket || layout(granted) == layout(bucket))
            && bytes <= *left
            && clock::now() < *until
        {
            *left -= bytes;
            return Ok(());
        }
        let left = self.measure(bucket).await?.saturating_sub(bytes);
        allowance.granted = Some((bucket.to_owned(), left, clock::now() + MEASURE_EVERY));
        Ok(())
    }

    /// The bytes that may be written to a bucket before the next measurement.
    async fn measure(&self, bucket: &str) -> Result<u64, Failure> {
        let disks = disks(&self.client.members().await);
        let view = self.client.view();
        let projection = Projector::new(&view, &disks).after(&[]);
        let (Ok(projection), Some(bucket)) = (projection, view.bucket_named(bucket)) else {
            return Ok(u64::MAX);
        };
        let mut projection = projection.without_moves();
        for layout in Layout::in_use(&view, bucket) {
            projection.add_bucket(None, layout, PROBE_BYTES);
        }
        let fitting = |node: &NodeSpace| match view.groups(bucket.number) {
            // Every write may belong to one group, and so to the same nodes.
            Some(_) => node.room_bytes as f64,
            None => node.room_bytes as f64 * PROBE_BYTES as f64 / node.added_bytes as f64,
        };
        let nodes = projection.nodes(Limit::Hard).into_iter();
        let holders = nodes.filter(|node| node.added_bytes > 0);
        match holders.min_by(|a, b| fitting(a).total_cmp(&fitting(b))) {
            None => Ok(u64::MAX),
            Some(full) if full.room_bytes == 0 => Err(Failure::failed(format!(
                "stopped before applications are refused: the disk of {} has only {} free",
                address(&view, full.node),
                BinaryBytes(full.disk.free_bytes)
            ))),
            Some(least) => Ok(fitting(&least) as u64 / AMPLIFICATION / self.writers),
        }
    }
}

/// The size of the bucket whose projection gives each node's part of a write.
const PROBE_BYTES: u64 = 1 << 40;
/// A write takes up to this many times its size while it is logged, flushed and compacted.
const AMPLIFICATION: u64 = 4;
/// Applications write too, so the disks are measured at least this often.
const MEASURE_EVERY: Duration = Duration::from_mins(1);
