//! Rebalance progress, computed from the status report of each node.

use super::stored;
use crate::client::MemberStatus;
use annulet_protocol::ids::NodeId;
use annulet_protocol::placement::Joint;
use annulet_protocol::status::CopyState;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::{next_lists, source_lists};
use annulet_ring::rebalance::plan::RebalancePlan;
use annulet_ring::rebalance::reconcile;
use std::collections::{BTreeMap, BTreeSet};

/// The progress of a rebalance across the whole cluster.
///
/// ```
#[doc = connected!()]
/// let progress = client.progress().await?;
/// match progress.seconds_left {
///     Some(0) => println!("no rebalance in progress"),
///     Some(seconds) => println!("{} moves, about {seconds} s left", progress.moves.len()),
///     None => println!("no recent progress"),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Progress {
    /// The moves in progress, ordered by partition.
    pub moves: Vec<MoveProgress>,
    /// The number of partition replicas still to be streamed. A replica in progress counts as the
    /// fraction that it still lacks.
    pub replicas_left: f64,
    /// The estimated bytes still to be streamed, if the nodes report their stored bytes.
    pub bytes_left: Option<u64>,
    /// The number of preference lists that only need to be reordered.
    pub reordered_left: u64,
    /// The number of replicas still to be dropped without replacement, because preference lists are
    /// getting shorter.
    pub dropped_left: u64,
    /// The recent streaming rate of all nodes together, or `None` if no node reports one.
    pub bytes_per_second: Option<u64>,
    /// The estimated time until the rebalance finishes. `None` if nothing was streamed recently, so
    /// that there is no estimate.
    pub seconds_left: Option<u64>,
    /// The nodes that do not respond to this client, with the number of moves that need each. If
    /// the other nodes cannot reach such a node either, some moves cannot finish or start.
    pub waits_for: BTreeMap<NodeId, usize>,
}

/// The progress of one move: a change of one partition's preference list in one region.
///
/// ```
#[doc = connected!()]
/// for one in client.progress().await?.moves {
///     let copied = one.copied().map_or("?".into(), |part| format!("{:.0} %", 100.0 * part));
///     println!("partition {}: {:?} to {:?}, {copied}", one.partition, one.from, one.to);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct MoveProgress {
    /// The partition number.
    pub partition: u32,
    /// The region whose preference list changes.
    pub region: String,
    /// The current replicas.
    pub from: Vec<NodeId>,
    /// The replicas after the move.
    pub to: Vec<NodeId>,
    /// The progress of each target replica, in all regions. A new replica streams the data, and a
    /// replica that stays compares its data.
    pub owners: Vec<ReplicaProgress>,
}

/// The progress of one target replica of a move.
///
/// ```
#[doc = connected!()]
/// for one in client.progress().await?.moves {
///     for replica in one.owners.iter().filter(|replica| replica.is_new) {
///         println!("{} streams partition {}: {:?}", replica.id, one.partition, replica.copied);
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct ReplicaProgress {
    /// The replica's node.
    pub id: NodeId,
    /// Whether the node is not yet a replica of the partition.
    pub is_new: bool,
    /// The fraction of the data that it has, 0 to 1, or `None` if it has not reported.
    pub copied: Option<f64>,
    /// Whether it has all of its data, or `None` if it has not reported.
    pub over: Option<bool>,
}

impl MoveProgress {
    /// Returns the mean progress of the target replicas, 0 to 1, or `None` if any has not reported.
    ///
    /// ```
    #[doc = connected!()]
    /// for one in client.progress().await?.moves {
    ///     println!("partition {}: {:?}", one.partition, one.copied());
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn copied(&self) -> Option<f64> {
        let parts = self.owners.iter().map(|replica| replica.copied);
        let sum = parts.sum::<Option<f64>>()?;
        Some(sum / self.owners.len().max(1) as f64)
    }

    /// Returns the number of target replicas that have all of their data.
    ///
    /// ```
    #[doc = connected!()]
    /// for one in client.progress().await?.moves {
    ///     println!("partition {}: {} of {}", one.partition, one.over(), one.owners.len());
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn over(&self) -> usize {
        let over = self
            .owners
            .iter()
            .filter(|replica| replica.over == Some(true));
        over.count()
    }
}

impl Progress {
    /// Computes the progress from a view and node statuses that the caller has already fetched.
    ///
    /// ```
    #[doc = connected!()]
    /// // Reuses a view and member states that are needed anyway.
    /// let (view, members) = (client.newest_view().await?, client.members().await);
    /// let progress = annulet::admin::Progress::of(&view, &members);
    /// println!("{} moves in progress", progress.moves.len());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn of(view: &View, members: &[MemberStatus]) -> Self {
        // If no plan can be computed, no moves are pending.
        let still_to_do = RebalancePlan::of(view, &[], &stored(members)).ok();
        let moves: Vec<_> = {
            let copy_states = copy_states(members);
            let joint = view.table.joint.iter();
            joint
                .map(|joint| of_move(view, joint, &copy_states))
                .collect()
        };
        // The plan counts only moves of lists.
        let of_lists = moves
            .iter()
            .filter(|one| view.switching(one.partition).is_none());
        let arriving = of_lists.flat_map(|one| &one.owners);
        let arriving = arriving.filter(|replica| replica.is_new);
        let there: f64 = arriving.filter_map(|replica| replica.copied).sum();
        let left = |count: fn(&RebalancePlan) -> u64| still_to_do.as_ref().map_or(0, count);
        let moving = left(|plan| plan.moving);
        let replicas_left = (moving as f64 - there).max(0.0);
        let bytes = still_to_do.as_ref().and_then(|one| one.moving_bytes);
        let part_left = replicas_left / (moving as f64).max(1.0);
        let reports = || members.iter().filter_map(|member| member.report.as_ref());
        let bytes_per_second = reports().map(|report| report.copied_bytes_per_second).sum();
        let ppm_per_second: u64 = reports().map(|report| report.copied_ppm_per_second).sum();
        let seconds = replicas_left * 1e6 / ppm_per_second.max(1) as f64;
        let silent = members.iter().filter(|member| member.state == "down");
        let silent: Vec<_> = silent.map(|member| member.id).collect();
        Self {
            moves,
            replicas_left,
            bytes_left: bytes.map(|bytes| (bytes as f64 * part_left) as u64),
            reordered_left: left(|plan| plan.reordered),
            dropped_left: left(|plan| plan.dropped),
            bytes_per_second: reports().next().map(|_| bytes_per_second),
            seconds_left: (ppm_per_second > 0 || replicas_left == 0.0)
                .then_some(seconds.ceil() as u64),
            waits_for: reconcile::waiting(view, &silent).unwrap_or_default(),
        }
    }

    /// Returns whether the rebalance is complete: no move is in progress or pending.
    ///
    /// ```
    #[doc = connected!()]
    /// if !client.progress().await?.is_still() {
    ///     println!("wait for the rebalance before changing the next node");
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn is_still(&self) -> bool {
        self.moves.is_empty()
            && self.replicas_left == 0.0
            && self.reordered_left + self.dropped_left == 0
    }
}

/// Each node's reported progress, by partition and epoch. Only reports for the epoch of the
/// partition's current preference lists count.
type CopyStates = BTreeMap<NodeId, BTreeMap<(u32, u64), CopyState>>;

fn copy_states(members: &[MemberStatus]) -> CopyStates {
    let copy_states = members.iter().filter_map(|member| {
        let report = member.report.as_ref()?;
        let copies = report.copies.iter();
        let copies = copies.map(|state| ((state.partition, state.since), *state));
        Some((member.id, copies.collect()))
    });
    copy_states.collect()
}

fn of_move(view: &View, joint: &Joint, copy_states: &CopyStates) -> MoveProgress {
    let since = view.table.lists_epoch(joint.partition);
    let current: BTreeSet<_> = source_lists(view, joint.partition)
        .into_iter()
        .flatten()
        .collect();
    let next: BTreeSet<_> = next_lists(view, joint).into_iter().flatten().collect();
    let replica = |id: NodeId| {
        let state = copy_states
            .get(&id)
            .and_then(|of| of.get(&(joint.partition, since)));
        ReplicaProgress {
            id,
            is_new: !current.contains(&id),
            copied: state.map(|state| {
                if state.over {
                    1.0
                } else {
                    f64::from(state.copied_ppm.min(1_000_000)) / 1e6
                }
            }),
            over: state.map(|state| state.over),
        }
    };
    let id = |index: usize| view.members.get(index).map(|member| member.id);
    let table = view.table.regions.iter().find(|t| t.region == joint.region);
    let from = table.into_iter().flat_map(|t| t.list(joint.partition));
    let (from, to) = if view.switching(joint.partition).is_some() {
        let next = next.iter().copied().collect();
        (current.iter().copied().collect(), next)
    } else {
        let next = joint.next.iter().filter_map(|i| id(*i as usize));
        (from.filter_map(id).collect(), next.collect())
    };
    MoveProgress {
        partition: joint.partition,
        region: joint.region.clone(),
        from,
        to,
        owners: next.into_iter().map(replica).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::bucket::Bucket;
    use annulet_protocol::ids::ClusterId;
    use annulet_protocol::status::StatusReport;
    use annulet_protocol::view::{Member, MemberState};
    use annulet_ring::cluster::Plan;

    /// A balanced view of four nodes with `list_length` replicas per partition.
    fn planned(partitions: u32, list_length: usize) -> View {
        let member = |id: u64| Member {
            id: NodeId(id),
            address: format!("host-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: String::new(),
            state: MemberState::Active,
        };
        let plan = Plan {
            cluster: ClusterId([7; 16]),
            name: "test".into(),
            seed: 1,
            epoch: 1,
            value_bytes_max: 1_000,
            partitions,
            list_length,
            members: (1..=4).map(member).collect(),
            buckets: vec![Bucket::new(1, "default")],
        };
        plan.view().unwrap()
    }

    /// Four nodes, of which the last is leaving. Partition 0 moves from it to the first.
    fn view() -> View {
        let mut view = planned(4, 3);
        for (partition, list) in [[1, 2, 3], [0, 1, 2], [0, 1, 3], [0, 2, 3]]
            .iter()
            .enumerate()
        {
            view.table.regions[0].set(partition as u32, list);
        }
        view.members[3].state = MemberState::Leaving;
        view.epoch = 3;
        let joint = Joint {
            partition: 0,
            region: String::new(),
            next: vec![1, 2, 0],
        };
        view.table.open(joint, 3);
        view
    }

    fn says(id: u64, report: Option<StatusReport>) -> MemberStatus {
        MemberStatus {
            health: None,
            id: NodeId(id),
            address: String::new(),
            state: "up",
            capacity: 1,
            zone: String::new(),
            region: String::new(),
            share: 0.0,
            error: None,
            report,
        }
    }

    fn copied(since: u64, copied_ppm: u32, over: bool) -> StatusReport {
        StatusReport {
            stored_bytes: 300,
            copies: vec![CopyState {
                partition: 0,
                since,
                copied_ppm,
                over,
            }],
            ..StatusReport::default()
        }
    }

    #[test]
    fn move_progress_is_computed_from_replica_reports() {
        let quick = StatusReport {
            copied_bytes_per_second: 40,
            copied_ppm_per_second: 250_000,
            ..copied(3, 500_000, false)
        };
        let members = [
            says(1, Some(quick)),
            says(2, Some(copied(3, 900_000, true))),
            says(3, Some(copied(3, 100_000, false))),
            says(4, None),
        ];
        let progress = Progress::of(&view(), &members);
        let [one] = &progress.moves[..] else {
            panic!("{progress:?}")
        };
        let ids = |ids: [u64; 3]| ids.map(NodeId).to_vec();
        assert_eq!((&one.from, &one.to), (&ids([2, 3, 4]), &ids([2, 3, 1])));
        assert_eq!((one.over(), one.owners[0].is_new), (1, true));
        assert!((one.copied().unwrap() - 1.6 / 3.0).abs() < 1e-9);
        // The ring doubles to 256 partitions. Three quarters of them move to another node, and
        // half of one has been copied.
        assert!(
            (progress.replicas_left - 191.5).abs() < 1e-9,
            "{progress:?}"
        );
        assert_eq!(progress.seconds_left, Some(766));
        assert_eq!(progress.bytes_left, Some(299));
        assert_eq!(progress.bytes_per_second, Some(40));
        assert!(!progress.is_still());
    }

    #[test]
    fn progress_is_unknown_without_current_reports() {
        let members = [
            says(1, None),
            says(2, Some(copied(3, 1_000_000, true))),
            says(3, Some(copied(2, 1_000_000, true))),
        ];
        let progress = Progress::of(&view(), &members);
        let one = &progress.moves[0];
        assert_eq!(
            (one.copied(), one.over()),
            (None, 1),
            "a report for another epoch must be ignored too"
        );
        assert_eq!(progress.seconds_left, None, "nothing was copied recently");
        let progress = Progress::of(&view(), &[]);
        assert_eq!(progress.bytes_per_second, None);
        assert!((progress.replicas_left - 192.0).abs() < 1e-9);
    }

    #[test]
    fn moves_wait_for_a_target_replica_that_is_down() {
        let waits_for = |id, state| {
            let silent = MemberStatus {
                state,
                ..says(id, None)
            };
            Progress::of(&view(), &[silent]).waits_for
        };
        let found = waits_for(2, "down");
        assert_eq!(Vec::from_iter(found.keys()), [&NodeId(2)]);
        // The move in progress, and the moves of the last node's two other partitions.
        assert!(found[&NodeId(2)] >= 3, "{found:?}");
        assert!(waits_for(2, "up").is_empty());
        assert!(waits_for(4, "down").is_empty(), "node 4 is leaving anyway");
    }

    #[test]
    fn balanced_cluster_has_no_work_left() {
        let progress = Progress::of(&planned(256, 3), &[]);
        assert!(progress.is_still(), "{progress:?}");
        assert_eq!(progress.seconds_left, Some(0));
    }

    #[test]
    fn rebalance_is_unfinished_until_preference_lists_have_shrunk() {
        let mut view = planned(256, 4);
        view.table.list_length = 3;
        let progress = Progress::of(&view, &[]);
        assert_eq!((progress.reordered_left, progress.dropped_left), (0, 256));
        assert!(!progress.is_still(), "{progress:?}");
    }
}
