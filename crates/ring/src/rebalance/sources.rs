//! Which nodes take part in a move, and which current replicas they must read.
//!
//! A move is *local* if it keeps or lengthens a list that is not empty. Only the next replicas in
//! its region then stream. Each reads a majority of that region, and a node that is new to a prefix
//! also reads a majority of all regions. It thereby has every `quorum` write and Paxos promise, so
//! it can replace the leaving node in any majority that held one.
//!
//! A list that shrinks takes a holder away without a replacement, and a new region has no local
//! source. In such a move, every next replica of every region reads a majority of each region. The
//! same holds for a layout move, which can replace any number of a bucket's replicas.
//!
//! A move replaces one node, so if two replicas are dead, one of them stays in the next list. The
//! move can [close without it](CopyRules::can_close_without) if the others are a majority.

use crate::placement::layout::Layout;
use crate::placement::replicas::{Nodes, current_lists};
use crate::quorum::{is_enough_to_copy, majority};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::placement::Joint;
use annulet_protocol::view::View;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// The majorities that a next replica must read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sources<'a> {
    /// One in every region.
    EachRegion,
    /// One in this region.
    Region(&'a str),
    /// One in this region, and one of all replicas.
    RegionAndAll(&'a str),
}

impl Sources<'_> {
    /// Whether the replicas for which `has` holds suffice for buckets of a layout. Instead of a
    /// majority, all replicas whose loss was not accepted will do.
    pub fn are_enough<T: Copy>(
        self,
        layout: Layout<'_>,
        lists: &[(&str, impl AsRef<[T]>)],
        has: impl Fn(T) -> bool,
        is_lost: impl Fn(T) -> bool,
    ) -> bool {
        let is_enough = |list: &[T]| is_enough_to_copy(list, usize::MAX, &has, &is_lost);
        let prefixes = || {
            let lists = lists.iter();
            lists.map(|(region, list)| (*region, layout.prefix(region, list.as_ref())))
        };
        let in_region = |own: &str| prefixes().all(|(name, list)| name != own || is_enough(list));
        match self {
            Self::EachRegion => prefixes().all(|(_, list)| is_enough(list)),
            Self::Region(own) => in_region(own),
            Self::RegionAndAll(own) => {
                let all: Vec<T> = prefixes().flat_map(|(_, list)| list).copied().collect();
                !layout.covers(own) || in_region(own) && is_enough(&all)
            }
        }
    }
}

/// What the moves of a view have to copy.
#[derive(Clone, Debug)]
pub struct CopyRules<'a> {
    /// The layouts of the buckets.
    pub layouts: BTreeSet<Layout<'a>>,
    /// Whether moves can be local.
    pub has_local_moves: bool,
    /// The bucket that is moving, with the layouts of all others.
    moving: Option<(&'a View, &'a Bucket, BTreeSet<Layout<'a>>)>,
}

impl<'a> CopyRules<'a> {
    /// The rules under a view.
    pub fn of(view: &'a View) -> Self {
        let moving = view.bucket_move().map(|moving| moving.target.number);
        let others = view.buckets.iter().filter(|b| Some(b.number) != moving);
        let others = || others.map(|bucket| Layout::of(view, bucket)).collect();
        let moving = moving.and_then(|number| view.bucket(number));
        Self {
            layouts: Layout::all(view),
            has_local_moves: has_local_moves(view),
            moving: moving.map(|bucket| (view, bucket, others())),
        }
    }

    /// The rules for one partition, in which a moving bucket has only one of its layouts.
    pub fn at(&self, partition: u32) -> Cow<'_, Self> {
        let Some((view, bucket, others)) = &self.moving else {
            return Cow::Borrowed(self);
        };
        let mut layouts = BTreeSet::from([Layout::at(view, bucket, partition)]);
        if view.switching(partition).is_none() {
            layouts.extend(others);
        }
        Cow::Owned(Self {
            layouts,
            has_local_moves: self.has_local_moves,
            moving: None,
        })
    }

    /// The rules for buckets with these numbers of replicas in every region, without local moves.
    pub fn everywhere(replicas: impl IntoIterator<Item = u8>) -> Self {
        Self {
            layouts: replicas.into_iter().map(Layout::everywhere).collect(),
            has_local_moves: false,
            moving: None,
        }
    }

    /// The most that a next replica reads when a region's list changes between these lengths.
    pub fn sources<'r>(&self, region: &'r str, current: usize, next: usize) -> Sources<'r> {
        if self.has_local_moves && keeps_replicas(current, next) {
            Sources::RegionAndAll(region)
        } else {
            Sources::EachRegion
        }
    }

    /// Whether a move makes a node a replica of some bucket, and may wait for its disk space. A
    /// list that shrinks must not wait: its partition may have no quorum until it has.
    pub fn receives<T: PartialEq>(
        &self,
        region: &str,
        current: &[T],
        next: &[T],
        node: &T,
    ) -> bool {
        let gains = |layout: &Layout<'_>| {
            let [was, is] = [current, next].map(|list| layout.prefix(region, list).contains(node));
            is && !was
        };
        next.len() >= current.len() && self.layouts.iter().any(gains)
    }

    /// Whether a move of a region's list can close although its absent nodes have not streamed.
    ///
    /// For each bucket, they must be replicas already, and the others must be a majority of both
    /// lists. Every majority of the next list then includes a node that has streamed, and so has
    /// every `quorum` write and Paxos promise.
    pub fn can_close_without<T: Copy + PartialEq>(
        &self,
        region: &str,
        current: &[T],
        next: &[T],
        is_absent: impl Fn(T) -> bool,
    ) -> bool {
        let has_majority = |list: &[T]| {
            list.iter().filter(|node| !is_absent(**node)).count() >= majority(list.len())
        };
        self.layouts.iter().all(|layout| {
            let [current, next] = [current, next].map(|list| layout.prefix(region, list));
            let mut absent = next.iter().filter(|node| is_absent(**node)).peekable();
            absent.peek().is_none()
                || absent.all(|node| current.contains(node))
                    && has_majority(current)
                    && has_majority(next)
        })
    }

    /// Whether a move removes a dead node, and need not wait for the dead nodes that stay. Other
    /// moves wait, so that a rebuild goes first.
    pub fn rebuilds_without<T: Copy + PartialEq>(
        &self,
        region: &str,
        current: &[T],
        next: &[T],
        is_dead: impl Fn(T) -> bool,
    ) -> bool {
        let is_removed = |node: &T| is_dead(*node) && !next.contains(node);
        current.iter().any(is_removed) && self.can_close_without(region, current, next, &is_dead)
    }
}

/// Whether the move of a joint partition is local.
pub fn is_local(view: &View, joint: &Joint) -> bool {
    let table = view.table.regions.iter().find(|t| t.region == joint.region);
    let current = table.map_or(0, |table| table.list(joint.partition).count());
    has_local_moves(view)
        && keeps_replicas(current, joint.next.len())
        && view.switching(joint.partition).is_none()
}

/// The current lists of a partition, each with the name of its region.
pub fn named_lists(view: &View, partition: u32) -> Vec<(&str, Nodes)> {
    let names = view.table.regions.iter().map(|table| table.region.as_str());
    names.zip(current_lists(view, partition)).collect()
}

/// With one region, both rules are the same.
fn has_local_moves(view: &View) -> bool {
    view.table.regions.len() > 1
}

fn keeps_replicas(current: usize, next: usize) -> bool {
    (1..=next).contains(&current)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTS: [(&str, [u8; 3]); 3] = [("ap", [1, 2, 3]), ("eu", [4, 5, 6]), ("us", [7, 8, 9])];

    fn are_enough(sources: Sources<'_>, regions: &[String], read: &[u8]) -> bool {
        let layout = Layout {
            replicas: 3,
            regions,
        };
        sources.are_enough(layout, &LISTS, |node| read.contains(&node), |_| false)
    }

    #[test]
    fn a_new_replica_reads_a_majority_of_its_region_and_one_of_all() {
        let sources = Sources::RegionAndAll("eu");
        assert!(are_enough(sources, &[], &[4, 5, 7, 8, 9]));
        assert!(!are_enough(sources, &[], &[4, 5, 7, 8]));
        assert!(!are_enough(sources, &[], &[1, 2, 3, 4, 7, 8, 9]));
        assert!(!are_enough(Sources::EachRegion, &[], &[4, 5, 7, 8, 9]));
        assert!(are_enough(Sources::Region("eu"), &[], &[4, 5]));
    }

    #[test]
    fn only_the_home_regions_of_a_bucket_count() {
        for sources in [Sources::RegionAndAll("eu"), Sources::EachRegion] {
            assert!(are_enough(sources, &["eu".into()], &[4, 5]));
            assert!(!are_enough(sources, &["eu".into()], &[1, 2, 3, 4]));
        }
        assert!(are_enough(Sources::RegionAndAll("eu"), &["us".into()], &[]));
    }

    #[test]
    fn rebuild_skips_a_dead_replica_only_if_every_bucket_keeps_a_majority() {
        // Nodes 8 and 9 are dead.
        let check = |replicas: &[u8], current: &[u8], next: &[u8]| {
            let rules = CopyRules::everywhere(replicas.iter().copied());
            rules.rebuilds_without("", current, next, |node| node >= 8)
        };
        assert!(check(&[5], &[1, 8, 2, 9, 3], &[1, 4, 2, 9, 3]));
        assert!(check(&[3, 5], &[1, 8, 2, 9, 3], &[1, 4, 2, 9, 3]));
        assert!(check(&[5], &[1, 8, 2, 9, 3], &[1, 2, 9, 3]));
        assert!(
            !check(&[3, 5], &[1, 8, 9, 2, 3], &[1, 4, 9, 2, 3]),
            "a minority of three"
        );
        assert!(
            !check(&[3, 5], &[1, 8, 2, 9, 3], &[1, 2, 9, 3]),
            "9 gains a bucket"
        );
        assert!(!check(&[3], &[1, 8, 9], &[1, 4, 9]), "a minority of three");
        assert!(
            !check(&[5], &[1, 8, 2, 9, 3], &[4, 8, 2, 9, 3]),
            "not a rebuild"
        );
    }
}
