//! The progress of bucket moves and erasures, from a view and a summary.

use annulet_protocol::erasure::Erasure;
use annulet_protocol::findings::Problem;
use annulet_protocol::ids::NodeId;
use annulet_protocol::regions::includes;
use annulet_protocol::survey::{ClusterSummary, NAMED_MAX};
use annulet_protocol::view::{Member, View};
use annulet_ring::metadata::moves;
use annulet_ring::placement::layout::Layout;
use annulet_ring::rebalance::cleanup::is_awaited;
use annulet_ring::rebalance::replacement::successor;
use std::collections::BTreeSet;
use std::fmt;

/// The phases of a bucket move, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum MovePhase {
    /// The partitions switch to their new replicas, a few at a time.
    Copying,
    /// The former replicas hand off what only they have, and delete their copies.
    Draining,
    /// The bucket has its new settings. The regions that it has left are rewriting their files.
    Erasing,
    /// Nothing is in progress.
    #[default]
    Done,
}

/// The progress of a bucket's move, or of the erasure of the deleted buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketMoveStatus {
    /// The bucket's name. `None` stands for the deleted buckets.
    pub bucket: Option<String>,
    /// The current phase.
    pub phase: MovePhase,
    /// The move was cancelled, and the partitions are switching back.
    pub is_cancelled: bool,
    /// The replication factor at the end.
    pub replicas: u8,
    /// The home regions at the end. Empty means every region.
    pub regions: Vec<String>,
    /// The number of partitions.
    pub partitions: u32,
    /// Those that have yet to switch.
    pub partitions_left: u32,
    /// The addresses of up to 64 nodes that are still draining or erasing.
    pub waits_for: Vec<String>,
    /// The addresses of up to 64 nodes that did not answer. The phase may need them to return, or
    /// to be removed.
    pub unreachable: Vec<String>,
    /// The addresses of up to 64 nodes that were removed before they confirmed the erasure. Their
    /// disks may still hold the bucket.
    pub unconfirmed: Vec<String>,
    /// The number of such nodes.
    pub unconfirmed_count: u32,
    /// Set if a region has fewer active nodes than `replicas`: says which, and whether the move
    /// waits for more or the bucket has fewer copies there. The text may change.
    pub shortage: Option<String>,
    /// The addresses of up to 64 nodes of the target whose disks take no more partitions. The
    /// partitions that need them wait for space.
    pub full_disks: Vec<String>,
}

impl MovePhase {
    /// The name in lower case.
    ///
    /// ```
    /// assert_eq!(annulet::admin::MovePhase::Copying.as_str(), "copying");
    /// ```
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Copying => "copying",
            Self::Draining => "draining",
            Self::Erasing => "erasing",
            Self::Done => "done",
        }
    }
}

impl fmt::Display for MovePhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl BucketMoveStatus {
    /// The moves and erasures that are in progress. Without a summary, they name no nodes to wait
    /// for.
    ///
    /// ```
    /// # fn show(view: &annulet::admin::View) {
    /// for status in annulet::admin::BucketMoveStatus::all(view, None) {
    ///     println!("{:?} is {}", status.bucket, status.phase);
    /// }
    /// # }
    /// ```
    pub fn all(view: &View, summary: Option<&ClusterSummary>) -> Vec<Self> {
        let moving = view.bucket_move().map(|moving| Some(moving.target.number));
        let erasures = view.erasures().iter().filter(|one| !one.is_finished);
        let erased = erasures.map(|erasure| erasure.bucket);
        let buckets = moving
            .into_iter()
            .chain(erased.filter(|one| Some(*one) != moving));
        buckets.map(|one| Self::of(view, one, summary)).collect()
    }

    pub(super) fn of(view: &View, number: Option<u32>, summary: Option<&ClusterSummary>) -> Self {
        let partitions = view.table.partitions;
        let mut status = Self {
            partitions,
            ..Self::default()
        };
        if let Some(bucket) = number.and_then(|number| view.bucket(number)) {
            let [_, to] = Layout::ends(view, bucket);
            status.bucket = Some(bucket.name.clone());
            (status.replicas, status.regions) = (to.replicas, to.regions.to_vec());
            let hold = view.move_of(bucket.number).and_then(|_| moves::hold(view));
            status.shortage = match hold {
                Some(hold) => Some(format!("it waits, because {hold}: add nodes, or cancel it")),
                None => moves::short_regions(view, to)
                    .next()
                    .map(|short| format!("{short}, so it has fewer copies until you add nodes")),
            };
        }
        let erasure = view.erasure_of(number);
        if let Some(moving) = number.and_then(|number| view.move_of(number)) {
            status.is_cancelled = moving.is_cancelled;
            status.partitions_left = moving.pending(partitions);
            status.phase = match status.partitions_left {
                0 => MovePhase::Draining,
                _ => MovePhase::Copying,
            };
            status.name_nodes(view, summary, |epoch| epoch == moving.epoch, |_| true);
            if let Some(summary) = summary.filter(|_| status.phase == MovePhase::Copying) {
                status.full_disks = full_disks(view, summary, &status.regions);
            }
        } else if let Some(erasure) = erasure.filter(|erasure| !erasure.is_finished) {
            status.phase = MovePhase::Erasing;
            let drain = view.bucket_move().map(|moving| moving.epoch);
            let is_meant = |epoch| epoch <= erasure.epoch && Some(epoch) != drain;
            status.name_nodes(view, summary, is_meant, |m| erasure.is_due_in(&m.region));
        }
        if let Some(Erasure { unconfirmed, .. }) = erasure {
            let named = unconfirmed.named.iter();
            status.unconfirmed = named.map(|node| node.address.clone()).collect();
            status.unconfirmed_count = unconfirmed
                .more
                .saturating_add(status.unconfirmed.len() as u32);
        }
        status
    }

    /// Names the nodes that take part, and are unreachable or have yet to confirm one of these
    /// epochs.
    fn name_nodes(
        &mut self,
        view: &View,
        summary: Option<&ClusterSummary>,
        is_meant: impl Fn(u64) -> bool,
        takes_part: impl Fn(&Member) -> bool,
    ) {
        let Some(summary) = summary else { return };
        let addresses = |nodes: BTreeSet<&NodeId>| {
            let members = nodes.into_iter().filter_map(|node| view.member(*node));
            let members = members.filter(|member| is_awaited(member) && takes_part(member));
            members
                .take(NAMED_MAX)
                .map(|member| member.address.clone())
                .collect()
        };
        let groups = summary.cleaning.iter().filter(|group| is_meant(group.kind));
        self.waits_for = addresses(groups.flat_map(|group| &group.nodes).collect());
        // The address of a replaced node is that of its running replacement.
        let has_address = |node: &&NodeId| {
            let member = view.member(**node);
            member.is_some_and(|member| successor(view, member).is_none())
        };
        self.unreachable = addresses(summary.unreachable.iter().filter(has_address).collect());
    }
}

/// The addresses of the nodes in these regions that receive no partitions for lack of space.
fn full_disks(view: &View, summary: &ClusterSummary, regions: &[String]) -> Vec<String> {
    let kinds = [Problem::DiskFull, Problem::DiskFilling, Problem::NoRoom];
    let groups = summary.problems.iter().filter(|g| kinds.contains(&g.kind));
    let nodes: BTreeSet<_> = groups.flat_map(|group| &group.nodes).collect();
    let members = nodes.into_iter().filter_map(|node| view.member(*node));
    let members = members.filter(|member| includes(regions, &member.region));
    let addresses = members.map(|member| member.address.clone());
    addresses.take(NAMED_MAX).collect()
}
