//! The part of a partition's preference lists that a bucket uses.

use annulet_protocol::bucket::Bucket;
use annulet_protocol::regions;
use annulet_protocol::view::View;
use std::collections::BTreeSet;

/// Buckets with the same layout have the same replicas for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Layout<'a> {
    /// The length of the prefix of each list.
    pub replicas: u8,
    /// The regions whose lists count. Empty means all.
    pub regions: &'a [String],
}

impl<'a> Layout<'a> {
    /// The layout of a bucket.
    pub fn of(view: &'a View, bucket: &Bucket) -> Self {
        Self {
            replicas: bucket.replicas,
            regions: view.bucket_regions(bucket.number),
        }
    }

    /// The layout of a bucket without home regions.
    pub fn everywhere(replicas: u8) -> Self {
        let regions = &[];
        Self { replicas, regions }
    }

    /// The distinct layouts of a view's buckets.
    pub fn all(view: &'a View) -> BTreeSet<Self> {
        let buckets = view.buckets.iter();
        buckets.map(|bucket| Self::of(view, bucket)).collect()
    }

    /// Whether it has replicas in this region.
    pub fn covers(&self, region: &str) -> bool {
        regions::includes(self.regions, region)
    }

    /// Its replicas in a region's preference list.
    pub fn prefix<'l, T>(&self, region: &str, list: &'l [T]) -> &'l [T] {
        let length = usize::from(self.replicas) * usize::from(self.covers(region));
        &list[..list.len().min(length)]
    }
}
