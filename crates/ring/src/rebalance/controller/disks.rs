//! What the controller knows about the nodes' disks, and how many partitions each can still take.
//!
//! An aborted move frees its partial copy, so free space alone would reopen it at once. A move
//! therefore opens only if its whole partition fits, with a margin. If a disk runs out anyway, the
//! estimate was too low, and is doubled for that node.

use super::NODE_MOVES_MAX;
use crate::placement::planner::Room;
use crate::rebalance::projection::held;
use annulet_protocol::disk::DiskSpace;
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::CopiesOver;
use annulet_protocol::view::View;
use std::collections::BTreeMap;

/// The latest reports of the nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Disks {
    reports: BTreeMap<NodeId, Report>,
    /// The nodes that can take fewer partitions than a node may receive at a time, sorted by id.
    tight: Vec<(NodeId, Room)>,
    extra_moves: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Report {
    at_ms: u64,
    fills_up: bool,
    space: Option<DiskSpace>,
    /// The node's partition replicas at the time.
    held: u32,
    /// How often moves have used up its space, and when they last did.
    overruns: (u32, u64),
}

impl Disks {
    /// Records the reports of some of the `asked` nodes. The others did not answer.
    pub(super) fn record<'a>(
        &mut self,
        view: &View,
        asked: &[NodeId],
        reports: impl Iterator<Item = (NodeId, &'a CopiesOver)>,
        now_ms: u64,
    ) {
        let reports: BTreeMap<_, _> = reports.collect();
        for node in asked.iter().filter(|node| !reports.contains_key(node)) {
            self.reports.remove(node);
        }
        let has_sizes = reports.values().any(|report| report.disk.is_some());
        let held = if has_sizes { held(view) } else { Vec::new() };
        for (node, report) in reports {
            let Ok(index) = view.members.ids().binary_search(&node) else {
                continue;
            };
            let last = self.reports.get(&node).copied().unwrap_or_default();
            let headroom = |space: Option<DiskSpace>| space.map(|space| space.headroom_bytes());
            let is_overrun = headroom(report.disk) == Some(0)
                && headroom(last.space) > Some(0)
                && (view.table.joint.iter()).any(|joint| joint.next.contains(&(index as u32)));
            let overruns = match last.overruns {
                (count, _) if is_overrun => ((count + 1).min(OVERRUNS_MAX), now_ms),
                (_, at_ms) if now_ms.saturating_sub(at_ms) >= OVERRUN_MS => (0, 0),
                overruns => overruns,
            };
            let report = Report {
                at_ms: now_ms,
                fills_up: report.fills_up,
                space: report.disk,
                held: held.get(index).copied().unwrap_or(0),
                overruns,
            };
            self.reports.insert(node, report);
        }
        let polled: BTreeMap<_, _> = self.short().collect();
        self.reports.retain(|node, report| {
            let is_recent = now_ms.saturating_sub(report.at_ms) < REPORT_MS;
            view.member(*node).is_some() && (is_recent || polled.contains_key(node))
        });
        (self.tight, self.extra_moves) = self.estimate(view);
    }

    /// The nodes whose disks are filling up, sorted by id.
    pub(super) fn filling(&self) -> Vec<NodeId> {
        let filling = self.reports.iter().filter(|(_, report)| report.fills_up);
        filling.map(|(node, _)| *node).collect()
    }

    /// The nodes whose disks limit the moves to them, sorted by id.
    pub(super) fn tight(&self) -> &[(NodeId, Room)] {
        &self.tight
    }

    /// How many moves a node may have beyond [`NODE_MOVES_MAX`]. None until sizes are reported.
    pub(super) fn extra_moves(&self) -> usize {
        self.extra_moves
    }

    /// The nodes for which moves may be waiting, each with the time of its report.
    pub(super) fn short(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let has_no_room = |node: &NodeId| {
            let found = self.tight.binary_search_by_key(node, |(node, _)| *node);
            found.is_ok_and(|at| self.tight[at].1.moves_max() == 0)
        };
        let reports = self.reports.iter();
        let short = reports.filter(move |(node, report)| report.fills_up || has_no_room(node));
        short.map(|(node, report)| (*node, report.at_ms))
    }

    fn estimate(&self, view: &View) -> (Vec<(NodeId, Room)>, usize) {
        let measured = || {
            self.reports
                .iter()
                .filter_map(|(node, report)| Some((view.member(*node)?, report, report.space?)))
        };
        let mut regions = BTreeMap::<&str, (u64, u64)>::new();
        for (member, report, space) in measured().filter(|(_, report, _)| report.held > 0) {
            let (bytes, replicas) = regions.entry(&member.region).or_default();
            *bytes = bytes.saturating_add(space.stored_bytes);
            *replicas += u64::from(report.held);
        }
        let largest = regions.values().map(|(bytes, replicas)| bytes / replicas);
        let fitting = largest.max().map_or(0, |bytes| MOVING_BYTES / bytes.max(1));
        let moves = fitting.clamp(NODE_MOVES_MAX as u64, SMALL_MOVES_MAX);
        let tight = measured().filter_map(|(member, report, space)| {
            let sizes = regions.get(member.region.as_str());
            let partition_bytes = sizes.map_or(0, |(bytes, replicas)| bytes / replicas);
            let needed_bytes = partition_bytes.saturating_mul(1 << report.overruns.0);
            Some((member.id, room(&space, needed_bytes, moves)?))
        });
        (tight.collect(), moves as usize - NODE_MOVES_MAX)
    }
}

/// The room of a disk for partitions of this size. `None` if it can take all `moves`.
fn room(space: &DiskSpace, partition_bytes: u64, moves: u64) -> Option<Room> {
    if !space.can_catch_up() {
        return Some(Room::Stalled);
    }
    if space.headroom_bytes() == 0 {
        return Some(Room::Exhausted);
    }
    let margin_bytes = space.reserve_bytes / MARGIN_DIVISOR;
    let count = space.headroom_bytes().saturating_sub(margin_bytes) / partition_bytes.max(1);
    (count < moves).then_some(Room::Partitions(count as u8))
}

/// A moving partition needs joint quorums, so a node has more moves than usual only up to this
/// size in all, and up to this number.
const MOVING_BYTES: u64 = 1 << 30;
const SMALL_MOVES_MAX: u64 = 64;
/// The margin is this fraction of the reserve, because free space hovers as the store compacts.
const MARGIN_DIVISOR: u64 = 8;
/// The most doublings of an estimate, and how long they last.
const OVERRUNS_MAX: u32 = 4;
const OVERRUN_MS: u64 = 3_600_000;
/// How long the report of a node with enough space counts.
const REPORT_MS: u64 = 600_000;
