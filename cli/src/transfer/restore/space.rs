//! Refuses a restore that clearly cannot fit.
//!
//! The estimate is a lower bound: it counts the keys that will be written at the size that they
//! have in the compressed backup, and assumes that they replace what their bucket holds.

use super::target::Target;
use crate::commands::space::shortages;
use crate::failure::Failure;
use crate::transfer::backup::chunk::Chunk;
use crate::transfer::space::{FREE_BYTES, RECORD_BYTES};
use annulet::Client;
use annulet::admin::disks;
use annulet_ring::placement::layout::Layout;
use annulet_ring::rebalance::projection::{Limit, Projector};
use std::collections::HashMap;

/// The records that remain to be restored, by the saved name of their bucket.
#[derive(Default)]
pub(super) struct Sizes(HashMap<String, Size>);

#[derive(Clone, Copy, Default)]
struct Size {
    /// The bytes of the keys and values.
    bytes: u64,
    disk_bytes: f64,
}

impl Sizes {
    pub(super) fn add(&mut self, bucket: &str, chunk: &Chunk, keys: u64, bytes: u64) {
        let ratio = chunk.stored_bytes as f64 / chunk.raw_bytes.max(1) as f64;
        let size = self.0.entry(bucket.to_owned()).or_default();
        size.bytes += bytes;
        size.disk_bytes += bytes as f64 * ratio + (keys * RECORD_BYTES) as f64;
    }

    /// Fails if a node would run out of space.
    pub(super) async fn check(
        &self,
        client: &Client,
        targets: &[Target<'_>],
        overwrites: bool,
    ) -> Result<(), Failure> {
        if self.0.values().map(|size| size.bytes).sum::<u64>() <= FREE_BYTES {
            return Ok(());
        }
        let (members, repairs) = tokio::join!(client.members(), client.repair_status());
        let view = client.view();
        let disks = disks(&members);
        let held = repairs.bucket_sizes();
        let Ok(projection) = Projector::new(&view, &disks).after(&[]) else {
            return Ok(());
        };
        let mut projection = projection.without_moves();
        for target in targets {
            let size = self.0.get(&target.saved.policy.name);
            let size = size.copied().unwrap_or_default();
            let mut bytes = size.bytes;
            let mut layout = Layout {
                replicas: target.policy.replicas,
                regions: &target.policy.regions,
            };
            let mut limit = target.policy.max_bytes.filter(|_| target.policy.evict);
            if let Some(bucket) = target.existing.as_ref().filter(|_| target.holds_data) {
                layout = Layout::of(&view, bucket);
                let evicting = view.size_limit(bucket.number).filter(|limit| limit.evict);
                limit = evicting.map(|limit| limit.max_bytes);
                if overwrites || target.keeps_existing {
                    // A bucket whose size is not known yet may hold everything.
                    let held = held.get(&bucket.number).map_or(u64::MAX, |size| size.bytes);
                    bytes = bytes.saturating_sub(held);
                }
            }
            let part = bytes.min(limit.unwrap_or(u64::MAX)) as f64 / size.bytes.max(1) as f64;
            projection.add_bucket(None, layout, (size.disk_bytes * part) as u64);
        }
        let lines = shortages(&view, &projection.nodes(Limit::Hard));
        if lines.is_empty() {
            return Ok(());
        }
        Err(Failure::usage(lines.join("; ")).advise(
            "add capacity or free disk space, or restore less with --bucket or --prefix; \
             --ignore-space starts anyway, and still stops before a disk is full",
        ))
    }
}
