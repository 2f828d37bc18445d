//! A dry run of a bucket move: what it copies, and whether that fits.

use super::plan::RingChange;
use super::projection::{Disks, Limit, NodeSpace, Projector};
use crate::metadata::moves::active_nodes;
use crate::placement::layout::Layout;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::bucket_move::BucketLayout;
use annulet_protocol::survey::ZoneSummary;
use annulet_protocol::view::View;
use std::collections::BTreeSet;

/// What a bucket move would do. The sizes are estimates, before compression.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketMovePlan {
    /// The replication factor in each region afterwards.
    pub replicas: u8,
    /// The home regions afterwards, sorted. Empty means every region.
    pub homes: Vec<String>,
    /// The size of one copy of the bucket's records. `None` until a node has indexed the bucket;
    /// the other sizes then assume that it is empty.
    pub bucket_bytes: Option<u64>,
    /// The bytes that the new replicas receive.
    pub copied_bytes: u64,
    /// The part of them that comes from another region.
    pub wan_bytes: u64,
    /// The new maximum replication factor, if the preference lists must grow first.
    pub list_length: Option<u8>,
    /// The regions that hold the bucket before or afterwards, sorted by name.
    pub regions: Vec<RegionPlan>,
    /// The projected disk use of each node that reports its disk, sorted by id.
    pub space: Vec<NodeSpace>,
}

/// The effect of a bucket move on one region.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegionPlan {
    /// The region's name.
    pub region: String,
    /// The replicas of each key now.
    pub replicas_before: u8,
    /// The replicas of each key afterwards. A region that keeps none is erased.
    pub replicas_after: u8,
    /// The size of all data on its reachable nodes now.
    pub stored_bytes: u64,
    /// The same afterwards.
    pub stored_bytes_after: u64,
    /// The bytes that these nodes can take now before their disks count as filling up.
    pub spare_bytes: u64,
}

impl BucketMovePlan {
    /// The plan for a bucket of which one copy has `bucket_bytes`, given the totals of all zones
    /// and the disks of the nodes.
    #[doc(hidden)]
    pub fn of(
        view: &View,
        bucket: &Bucket,
        target: &BucketLayout,
        bucket_bytes: Option<u64>,
        zones: &[ZoneSummary],
        disks: &Disks,
    ) -> Self {
        let layouts = [Layout::of(view, bucket), Layout::from(target)];
        let nodes = layouts.map(|layout| active_nodes(view, layout));
        let names: BTreeSet<_> = nodes.iter().flat_map(|nodes| nodes.keys()).collect();
        let bytes_of = |replicas: u8| bucket_bytes.unwrap_or(0).saturating_mul(replicas.into());
        let region = |name: &&str| {
            let [replicas_before, replicas_after] = [0, 1].map(|side| {
                let count = nodes[side].get(name).copied().unwrap_or(0);
                layouts[side]
                    .replicas
                    .min(count.try_into().unwrap_or(u8::MAX))
            });
            let zones = || zones.iter().filter(|zone| zone.region == *name);
            let stored_bytes: u64 = zones().map(|zone| zone.stored_bytes).sum();
            let added = bytes_of(replicas_after.saturating_sub(replicas_before));
            let freed = bytes_of(replicas_before.saturating_sub(replicas_after));
            RegionPlan {
                region: (*name).into(),
                replicas_before,
                replicas_after,
                stored_bytes,
                stored_bytes_after: stored_bytes.saturating_add(added).saturating_sub(freed),
                spare_bytes: zones().map(|zone| zone.spare_bytes).sum(),
            }
        };
        let regions: Vec<_> = names.into_iter().map(region).collect();
        let new = regions.iter().filter(|one| one.replicas_before == 0);
        let is_longer = super::reconcile::list_length(view) < target.replicas.into();
        let list_length = is_longer.then_some(target.replicas);
        let changes = Vec::from_iter(list_length.map(RingChange::ListLength));
        let space = Projector::new(view, disks)
            .after(&changes)
            .map(|mut after| {
                after.add_bucket(Some(layouts[0]), layouts[1], bytes_of(1));
                after.nodes(Limit::Soft)
            });
        Self {
            replicas: target.replicas,
            homes: target.regions.clone(),
            bucket_bytes,
            copied_bytes: regions.iter().map(RegionPlan::added_bytes).sum(),
            wan_bytes: new.map(RegionPlan::added_bytes).sum(),
            list_length,
            regions,
            space: space.unwrap_or_default(),
        }
    }

    /// Whether every disk can take its part of the bucket.
    pub fn fits(&self) -> bool {
        self.regions.iter().all(RegionPlan::fits) && self.space.iter().all(NodeSpace::fits)
    }

    /// Whether the bucket enters or leaves a region.
    pub fn crosses_regions(&self) -> bool {
        let mut regions = self.regions.iter();
        regions.any(|one| one.replicas_before == 0 || one.replicas_after == 0)
    }
}

impl RegionPlan {
    /// The bytes that the region receives.
    pub fn added_bytes(&self) -> u64 {
        self.stored_bytes_after.saturating_sub(self.stored_bytes)
    }

    /// Whether its disks together can take them. [`BucketMovePlan::fits`] checks each disk.
    pub fn fits(&self) -> bool {
        self.added_bytes() <= self.spare_bytes
    }
}
