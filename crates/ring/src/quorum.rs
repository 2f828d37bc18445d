//! Quorum counting: a minimum number of nodes from each of several replica lists.
//!
//! One type covers every consistency level. A plain majority has one list, and `each_quorum` has
//! one per region. A moving partition combines the quorums of its current and next lists.

use crate::placement::replicas::{Lists, Nodes, ReplicaSet};
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use smallvec::SmallVec;

/// The number of nodes required from one list of replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share {
    /// The replicas, without duplicates.
    pub replicas: Nodes,
    /// The number required, at most all of them.
    pub need: usize,
}

/// A quorum nearly always has one share.
type Shares = SmallVec<Share, 1>;

/// A requirement that is met when all its shares are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quorum {
    shares: Shares,
}

/// Whether a consistency level applies to a read or a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The replicas that must answer a read.
    Read,
    /// The replicas that must acknowledge a write.
    Write,
}

/// Why a consistency level cannot be met even with all nodes up. A level is never weakened
/// silently.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    /// The level needs more replicas than the key has.
    #[error("level `{level}` needs {need} replicas, but the key has {have}; use a lower level")]
    TooFewReplicas {
        /// The requested level.
        level: Level,
        /// The number of replicas that it needs.
        need: usize,
        /// The number of replicas that the key has.
        have: usize,
    },
    /// The level is `local_quorum`, but the client's region is unknown or holds no data.
    #[error(
        "level `local_quorum` needs the client's region; set `region` in the profile to a region \
         that holds data"
    )]
    NoRegion,
    /// The level is `local_quorum`, but the client's region has no replica of this key yet.
    #[error(
        "level `local_quorum` needs replicas in the client's region, which has none for this key \
         yet; use `quorum`, or wait for the rebalance to finish"
    )]
    NoLocalReplicas,
}

impl Quorum {
    /// The quorum that `level` requires of a key's replicas. `home` is the index of the client's
    /// region in the view.
    ///
    /// A joint partition needs a quorum of both its current and its next lists. Level `available`
    /// and reads at `one` use only the current lists, since an incoming replica may have almost no
    /// data yet. In a moving bucket, `local_quorum` uses the first region of lists that lack
    /// `home`, as a client outside a bucket's home regions always does.
    ///
    /// # Errors
    /// If the current or the next lists cannot meet the level.
    pub fn of(
        level: Level,
        side: Side,
        replicas: &ReplicaSet,
        home: Option<usize>,
    ) -> Result<Self, LevelError> {
        let of_lists = |lists: &Lists| {
            let is_left =
                |home| replicas.is_bucket_moving && lists.iter().all(|l| l.region != home);
            let first = lists.first().filter(|_| home.is_some_and(is_left));
            Self::of_lists(level, side, lists, first.map(|list| list.region).or(home))
        };
        let current = of_lists(&replicas.regions)?;
        let Some(next) = &replicas.next else {
            return Ok(current);
        };
        match (level, side) {
            (Level::Available, _) | (Level::One, Side::Read) => Ok(current),
            _ => Ok(current.and(of_lists(next)?)),
        }
    }

    fn of_lists(
        level: Level,
        side: Side,
        lists: &Lists,
        home: Option<usize>,
    ) -> Result<Self, LevelError> {
        let all = || -> Nodes {
            let nodes = lists.iter().flat_map(|list| list.nodes.iter().copied());
            nodes.collect()
        };
        // No node is in two regions.
        let count = lists.iter().map(|list| list.nodes.len()).sum();
        let shares = match level {
            // Fallback nodes are not counted here: for `available`, any one of them suffices.
            Level::One | Level::Available => single(all(), 1),
            Level::Quorum => single(all(), majority(count)),
            Level::All => single(all(), count),
            Level::Explicit { read, write } => single(
                all(),
                usize::from(match side {
                    Side::Read => read,
                    Side::Write => write,
                }),
            ),
            Level::LocalQuorum => {
                let home = match (home, lists.as_slice()) {
                    (_, [only]) => only,
                    (Some(home), lists) => lists
                        .iter()
                        .find(|l| l.region == home)
                        .ok_or(LevelError::NoLocalReplicas)?,
                    (None, _) => return Err(LevelError::NoRegion),
                };
                single(home.nodes.clone(), majority(home.nodes.len()))
            }
            Level::EachQuorum => lists
                .iter()
                .map(|list| Share {
                    need: majority(list.nodes.len()),
                    replicas: list.nodes.clone(),
                })
                .collect(),
        };
        for Share { replicas, need } in &shares {
            if *need > replicas.len() || replicas.is_empty() {
                let need = *need;
                let have = replicas.len();
                return Err(LevelError::TooFewReplicas { level, need, have });
            }
        }
        debug_assert!(
            !matches!(
                level,
                Level::Quorum | Level::LocalQuorum | Level::EachQuorum
            ) || shares.iter().all(|one| 2 * one.need > one.replicas.len()),
            "two quorums of the same replicas overlap"
        );
        Ok(Self { shares })
    }

    /// The empty quorum, which is always met.
    pub fn none() -> Self {
        Self {
            shares: SmallVec::new(),
        }
    }

    /// Requires both quorums, as a joint partition does.
    pub fn and(mut self, other: Self) -> Self {
        self.shares.extend(other.shares);
        self
    }

    /// The replicas that must answer to restore data that replica `lost` has lost: a majority of
    /// each region's current and next list, not counting `lost`. They include a holder of every
    /// write that a majority there acknowledged. `None` if `lost` is the only current replica,
    /// because the incoming ones may not have streamed the data yet.
    pub fn witnesses(replicas: &ReplicaSet, lost: NodeId) -> Option<Self> {
        let lists = replicas
            .regions
            .iter()
            .chain(replicas.next.as_deref().into_iter().flatten());
        let shares = lists.map(|list| {
            let others = list.nodes.iter().copied().filter(|node| *node != lost);
            let others: Nodes = others.collect();
            Share {
                need: majority(list.nodes.len()).min(others.len()),
                replicas: others,
            }
        });
        let shares = shares.collect();
        let mut current = replicas.regions.iter().flat_map(|list| &list.nodes);
        let alone = current.all(|node| *node == lost);
        (!alone).then_some(Self { shares })
    }

    /// The quorum that intersects every set that meets this one: all but `need - 1` of each share.
    pub fn blocking(&self) -> Self {
        let shares = self.shares.iter().map(|share| Share {
            replicas: share.replicas.clone(),
            need: share.replicas.len() + 1 - share.need,
        });
        Self {
            shares: shares.collect(),
        }
    }

    /// Whether the nodes for which `has` holds meet every share. A node counts once in a share,
    /// however often it answered.
    pub fn is_met(&self, has: impl Fn(NodeId) -> bool) -> bool {
        self.shares
            .iter()
            .all(|share| count(share, &has) >= share.need)
    }

    /// Whether the quorum can still be met without the nodes for which `lost` holds.
    pub fn is_possible(&self, lost: impl Fn(NodeId) -> bool) -> bool {
        self.is_met(|node| !lost(node))
    }

    /// The number of further answers needed, summed over the shares. It is 0 once the quorum is
    /// met.
    pub fn missing(&self, has: impl Fn(NodeId) -> bool) -> usize {
        self.shares
            .iter()
            .map(|share| share.need.saturating_sub(count(share, &has)))
            .sum()
    }

    /// Whether this node belongs to a share that is not met yet.
    pub fn wants(&self, node: NodeId, has: impl Fn(NodeId) -> bool) -> bool {
        let open =
            |share: &&Share| share.replicas.contains(&node) && count(share, &has) < share.need;
        self.shares.iter().any(|share| open(&share))
    }

    /// The shares that must all be met.
    pub fn shares(&self) -> &[Share] {
        &self.shares
    }
}

/// More than half.
pub fn majority(count: usize) -> usize {
    count / 2 + 1
}

/// Whether the nodes for which `has` holds can supply all data of buckets with this replication
/// factor. They must be a majority of the first `replicas` nodes of `list`, or include all of those
/// whose loss was not accepted.
pub fn is_enough_to_copy<T: Copy>(
    list: &[T],
    replicas: usize,
    has: impl Fn(T) -> bool,
    is_loss_accepted: impl Fn(T) -> bool,
) -> bool {
    let replica_nodes = &list[..list.len().min(replicas)];
    let there = replica_nodes
        .iter()
        .filter(|replica| has(**replica))
        .count();
    let mut left = replica_nodes
        .iter()
        .filter(|replica| !is_loss_accepted(**replica));
    there >= majority(replica_nodes.len()) || left.all(|replica| has(*replica))
}

fn single(replicas: Nodes, need: usize) -> Shares {
    SmallVec::from([Share { replicas, need }])
}

fn count(share: &Share, has: impl Fn(NodeId) -> bool) -> usize {
    share.replicas.iter().filter(|node| has(**node)).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::replicas::RegionReplicas;
    use proptest::prelude::*;

    fn replicas(regions: &[&[u64]]) -> ReplicaSet {
        let region = |(region, ids): (usize, &&[u64])| RegionReplicas {
            region,
            nodes: ids.iter().copied().map(NodeId).collect(),
        };
        ReplicaSet::stable(regions.iter().enumerate().map(region).collect(), 1)
    }

    fn joint(current: &[&[u64]], next: &[&[u64]]) -> ReplicaSet {
        ReplicaSet {
            next: Some(Box::new(replicas(next).regions)),
            ..replicas(current)
        }
    }

    fn met(level: Level, side: Side, regions: &[&[u64]], answered: &[u64]) -> bool {
        let quorum = Quorum::of(level, side, &replicas(regions), Some(0)).expect("reachable");
        quorum.is_met(|node| answered.contains(&node.0))
    }

    #[test]
    fn levels_count_distinct_replicas() {
        let three: &[&[u64]] = &[&[1, 2, 3]];
        assert!(met(Level::One, Side::Read, three, &[2]));
        assert!(!met(Level::One, Side::Read, three, &[9]));
        assert!(!met(Level::Quorum, Side::Write, three, &[1, 1, 1]));
        assert!(met(Level::Quorum, Side::Write, three, &[1, 3]));
        assert!(!met(Level::All, Side::Write, three, &[1, 3]));
        let explicit = Level::Explicit { read: 1, write: 3 };
        assert!(met(explicit, Side::Read, three, &[1]));
        assert!(!met(explicit, Side::Write, three, &[1, 2]));
    }

    #[test]
    fn a_majority_in_every_region_is_more_than_a_majority_of_all() {
        let two: &[&[u64]] = &[&[1, 2, 3], &[4, 5, 6]];
        assert!(met(Level::Quorum, Side::Write, two, &[1, 2, 3, 4]));
        assert!(!met(Level::EachQuorum, Side::Write, two, &[1, 2, 3, 4]));
        assert!(met(Level::EachQuorum, Side::Write, two, &[1, 2, 4, 5]));
        assert!(met(Level::LocalQuorum, Side::Read, two, &[1, 2]));
        assert!(!met(Level::LocalQuorum, Side::Read, two, &[4, 5, 6]));
    }

    #[test]
    fn level_that_needs_more_replicas_than_exist_is_refused() {
        let explicit = Level::Explicit { read: 3, write: 3 };
        let error = Quorum::of(explicit, Side::Read, &replicas(&[&[1, 2]]), None);
        assert_eq!(
            error,
            Err(LevelError::TooFewReplicas {
                level: explicit,
                need: 3,
                have: 2
            })
        );
        let two = replicas(&[&[1], &[2]]);
        assert_eq!(
            Quorum::of(Level::LocalQuorum, Side::Read, &two, None),
            Err(LevelError::NoRegion)
        );
        assert_eq!(
            Quorum::of(Level::LocalQuorum, Side::Read, &two, Some(2)),
            Err(LevelError::NoLocalReplicas)
        );
    }

    #[test]
    fn local_quorum_needs_a_client_region_once_a_second_region_is_joining() {
        let replicas = joint(&[&[1, 2, 3]], &[&[1, 2, 3], &[4]]);
        let local = |home| Quorum::of(Level::LocalQuorum, Side::Read, &replicas, home);
        assert_eq!(local(None), Err(LevelError::NoRegion));
        assert!(local(Some(0)).is_ok());
    }

    #[test]
    fn a_joint_quorum_needs_both_lists() {
        let replicas = joint(&[&[1, 2, 3]], &[&[2, 3, 4]]);
        assert_eq!(
            replicas.all().map(|node| node.0).collect::<Vec<_>>(),
            [1, 2, 3, 4]
        );
        let of = |level, side| Quorum::of(level, side, &replicas, None).unwrap();
        let met = |level, side, ids: &[u64]| of(level, side).is_met(|node| ids.contains(&node.0));
        for (level, side, met_by, not_by) in [
            (Level::Quorum, Side::Write, &[2, 3][..], &[1, 2][..]),
            (Level::Quorum, Side::Read, &[1, 2, 4], &[1, 4]),
            (Level::LocalQuorum, Side::Read, &[2, 3], &[3, 4]),
            (Level::EachQuorum, Side::Write, &[1, 3, 4], &[1, 2]),
            (Level::All, Side::Write, &[1, 2, 3, 4], &[1, 2, 3]),
            (Level::One, Side::Write, &[3], &[1]),
            (Level::One, Side::Write, &[1, 4], &[4]),
            (
                Level::Explicit { read: 1, write: 3 },
                Side::Read,
                &[2],
                &[4],
            ),
            // A future replica may have no data yet.
            (Level::One, Side::Read, &[1], &[4]),
            (Level::Available, Side::Write, &[1], &[9]),
        ] {
            assert!(met(level, side, met_by), "{level} {side:?} {met_by:?}");
            assert!(!met(level, side, not_by), "{level} {side:?} {not_by:?}");
        }
        let quorum = of(Level::Quorum, Side::Write);
        assert!(!quorum.is_possible(|n| [3, 4].contains(&n.0)));
        let shrinks = joint(&[&[1, 2, 3]], &[&[1, 2]]);
        let refused = Quorum::of(
            Level::Explicit { read: 1, write: 3 },
            Side::Write,
            &shrinks,
            None,
        );
        assert!(matches!(
            refused,
            Err(LevelError::TooFewReplicas { have: 2, .. })
        ));
    }

    #[test]
    fn a_joint_quorum_of_two_regions_needs_both_lists_of_each() {
        // Node 7 replaces node 6 in the second region.
        let replicas = joint(&[&[1, 2, 3], &[4, 5, 6]], &[&[1, 2, 3], &[4, 5, 7]]);
        let met = |level, side, home, ids: &[u64]| {
            let quorum = Quorum::of(level, side, &replicas, Some(home)).unwrap();
            quorum.is_met(|node| ids.contains(&node.0))
        };
        for (level, side, home, met_by, not_by) in [
            // Four of six, in both the old and the new replica set.
            (
                Level::Quorum,
                Side::Write,
                0,
                &[1, 2, 3, 4][..],
                &[1, 2, 4, 6][..],
            ),
            (
                Level::Quorum,
                Side::Read,
                1,
                &[1, 2, 4, 6, 7],
                &[1, 4, 6, 7],
            ),
            (
                Level::EachQuorum,
                Side::Write,
                0,
                &[1, 2, 4, 5],
                &[1, 2, 5, 6],
            ),
            (
                Level::EachQuorum,
                Side::Read,
                1,
                &[1, 3, 5, 6, 7],
                &[1, 2, 3, 5, 7],
            ),
            // The lists of the other region are ignored.
            (
                Level::LocalQuorum,
                Side::Write,
                0,
                &[1, 2],
                &[1, 4, 5, 6, 7],
            ),
            (
                Level::LocalQuorum,
                Side::Write,
                1,
                &[4, 5],
                &[1, 2, 3, 4, 6],
            ),
            (Level::LocalQuorum, Side::Read, 1, &[5, 6, 7], &[5, 7]),
            (
                Level::All,
                Side::Write,
                0,
                &[1, 2, 3, 4, 5, 6, 7],
                &[1, 2, 3, 4, 5, 6],
            ),
            (Level::One, Side::Write, 0, &[6, 7], &[6]),
            (Level::One, Side::Read, 0, &[6], &[7]),
        ] {
            let why = format!("{level} {side:?} in region {home}");
            assert!(met(level, side, home, met_by), "{why}: {met_by:?}");
            assert!(!met(level, side, home, not_by), "{why}: {not_by:?}");
        }
    }

    #[test]
    fn restoring_a_replica_needs_a_majority_made_up_of_the_others() {
        for (regions, reported, silent) in [
            (&[&[1, 2, 3][..]][..], &[2, 3][..], &[2][..]),
            (&[&[1, 2]], &[2], &[]),
            (&[&[1, 2, 3, 4]], &[2, 3, 4], &[2, 3]),
            (&[&[1, 2, 3], &[4, 5, 6]], &[2, 3, 4, 5], &[2, 4, 5, 6]),
        ] {
            let witnesses = Quorum::witnesses(&replicas(regions), NodeId(1)).unwrap();
            assert!(
                witnesses.is_met(|node| reported.contains(&node.0)),
                "{regions:?}"
            );
            assert!(
                !witnesses.is_met(|node| silent.contains(&node.0)),
                "{regions:?}"
            );
        }
        assert_eq!(Quorum::witnesses(&replicas(&[&[1]]), NodeId(1)), None);
        let moves = joint(&[&[1]], &[&[2]]);
        assert_eq!(Quorum::witnesses(&moves, NodeId(1)), None);
        assert!(Quorum::witnesses(&moves, NodeId(2)).is_some());
        let witnesses = Quorum::witnesses(&joint(&[&[1, 2, 3]], &[&[2, 3, 4]]), NodeId(2)).unwrap();
        assert!(witnesses.is_met(|node| [1, 3, 4].contains(&node.0)));
        assert!(
            !witnesses.is_met(|node| [1, 3].contains(&node.0)),
            "two other replicas of each list are needed"
        );
    }

    #[test]
    fn streaming_needs_a_majority_or_all_replicas_not_marked_lost() {
        let is_enough = |replicas, has: &[u64], accepted_lost: &[u64]| {
            let [has, accepted_lost] =
                [has, accepted_lost].map(|ids| move |id: u64| ids.contains(&id));
            is_enough_to_copy(&[1, 2, 3], replicas, has, accepted_lost)
        };
        for (replicas, enough, too_few) in [
            (1, &[1][..], &[2, 3][..]),
            (2, &[1, 2], &[1, 3]),
            (3, &[2, 3], &[3]),
            (5, &[1, 3], &[1]),
        ] {
            assert!(is_enough(replicas, enough, &[]), "{replicas}: {enough:?}");
            assert!(
                !is_enough(replicas, too_few, &[]),
                "{replicas}: {too_few:?}"
            );
        }
        assert!(is_enough(1, &[], &[1]), "no replica is left to ask");
        assert!(is_enough(3, &[3], &[1, 2]));
        assert!(!is_enough(3, &[3], &[1]), "replica 2 may have newer data");
        assert!(
            is_enough_to_copy(&[0; 0], 3, |_| false, |_| false),
            "an empty list needs no source"
        );
    }

    proptest! {
        #[test]
        fn every_quorum_intersects_every_blocking_set(
            n in 1usize..8, need in 1usize..8, reads: u8, holds: u8
        ) {
            prop_assume!(need <= n);
            let ids: Vec<u64> = (0..n as u64).collect();
            let level = Level::Explicit { read: need as u8, write: 1 };
            let quorum = Quorum::of(level, Side::Read, &replicas(&[&ids]), None).unwrap();
            let has = |mask: u8| move |node: NodeId| mask >> node.0 & 1 == 1;
            if quorum.is_met(has(reads)) && quorum.blocking().is_met(has(holds)) {
                prop_assert!(ids.iter().any(|id| (reads & holds) >> id & 1 == 1));
            }
        }

        #[test]
        fn quorum_met_by_surviving_nodes_is_possible(mask: u8, lost: u8) {
            let five = replicas(&[&[0, 1, 2, 3, 4]]);
            let quorum = Quorum::of(Level::Quorum, Side::Read, &five, None).unwrap();
            let has = |mask: u8| move |node: NodeId| mask >> node.0 & 1 == 1;
            if quorum.is_met(has(mask & !lost)) {
                prop_assert!(quorum.is_possible(has(lost)));
            }
            prop_assert_eq!(quorum.missing(has(mask)) == 0, quorum.is_met(has(mask)));
        }
    }
}
