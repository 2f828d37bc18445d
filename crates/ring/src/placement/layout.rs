//! The part of a partition's preference lists that a bucket uses.

use annulet_protocol::bucket::Bucket;
use annulet_protocol::bucket_move::BucketLayout;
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

impl<'a> From<&'a BucketLayout> for Layout<'a> {
    fn from(layout: &'a BucketLayout) -> Self {
        Self {
            replicas: layout.replicas,
            regions: &layout.regions,
        }
    }
}

impl<'a> Layout<'a> {
    /// The layout in a bucket's settings. While the bucket moves, use [`Layout::at`].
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

    /// The layout that a bucket has in a partition.
    pub fn at(view: &'a View, bucket: &Bucket, partition: u32) -> Self {
        match view.move_of(bucket.number) {
            Some(moving) if moving.has_switched(partition) => Self::from(&moving.target),
            _ => Self::of(view, bucket),
        }
    }

    /// The layouts that a bucket is moving from and to. They are equal if it is not moving.
    pub fn ends(view: &'a View, bucket: &Bucket) -> [Self; 2] {
        let own = Self::of(view, bucket);
        match view.move_of(bucket.number) {
            None => [own, own],
            Some(moving) if moving.is_cancelled => [Self::from(&moving.target), own],
            Some(moving) => [own, Self::from(&moving.target)],
        }
    }

    /// The layouts that a bucket has in some partition, or is moving to.
    pub fn in_use(view: &'a View, bucket: &Bucket) -> impl Iterator<Item = Self> + use<'a> {
        let [from, to] = Self::ends(view, bucket);
        let moving = view.move_of(bucket.number);
        let is_pending = moving.is_some_and(|moving| moving.pending(view.table.partitions) > 0);
        is_pending.then_some(from).into_iter().chain([to])
    }

    /// The distinct layouts that a view's buckets [use](Layout::in_use).
    pub fn all(view: &'a View) -> BTreeSet<Self> {
        let buckets = view.buckets.iter();
        buckets.flat_map(|one| Self::in_use(view, one)).collect()
    }

    /// The distinct layouts that a view's buckets have in a partition.
    pub fn all_at(view: &'a View, partition: u32) -> BTreeSet<Self> {
        let buckets = view.buckets.iter();
        buckets.map(|one| Self::at(view, one, partition)).collect()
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
