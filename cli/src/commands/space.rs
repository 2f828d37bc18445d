//! Puts the projected disk use of the nodes into words and JSON.

use super::cluster::status::counted;
use annulet::admin::{Finding, MemberStatus, NodeId, NodeSpace, Problem, View, disks};
use annulet_ring::rebalance::projection::Projector;
use indicatif::BinaryBytes;
use serde_json::{Value, json};
use std::cmp::Reverse;

/// The nodes that a rebalance would overfill, and what follows from that.
pub(crate) fn warnings(view: &View, space: &[NodeSpace]) -> Vec<String> {
    let mut lines = shortages(view, space);
    if let Some(last) = lines.last_mut() {
        *last += "; the rebalance will stop before writes are refused, and wait until you add \
                  capacity or free disk space";
    }
    lines
}

/// One line for each of the first few nodes that cannot take their data, the worst first.
pub(crate) fn shortages(view: &View, space: &[NodeSpace]) -> Vec<String> {
    let mut short: Vec<_> = space.iter().filter(|node| !node.fits()).collect();
    short.sort_by_key(|node| Reverse(node.added_bytes - node.room_bytes));
    let line = |node: &&NodeSpace| {
        let address = address(view, node.node);
        format!(
            "the data does not fit on the disk of {address}: {}",
            shortage(node)
        )
    };
    let mut lines: Vec<_> = short.iter().take(LISTED_MAX).map(line).collect();
    if let more @ 1.. = short.len() - lines.len() {
        let disks = counted(more as u64, "more disk");
        lines.push(format!("nor does it fit on {disks}"));
    }
    lines
}

fn shortage(node: &NodeSpace) -> String {
    let [added, room] = [node.added_bytes, node.room_bytes].map(BinaryBytes);
    format!("it would get about {added} more, and has {room} to spare")
}

/// The disk's use now and afterwards, as in "70 % -> 93 %".
pub(crate) fn usage(node: &NodeSpace) -> String {
    let total = node.disk.total_bytes;
    let percent = |bytes: u64| (bytes as f64 * 100.0 / total.max(1) as f64).round();
    let now = percent(total.saturating_sub(node.disk.free_bytes));
    format!("{now} % -> {} %", percent(node.used_bytes_after()))
}

pub(crate) fn to_json(view: &View, space: &[NodeSpace]) -> Value {
    let node = |node: &NodeSpace| {
        json!({
            "id": node.node.to_string(),
            "address": address(view, node.node),
            "total_bytes": node.disk.total_bytes,
            "free_bytes": node.disk.free_bytes,
            "added_bytes": node.added_bytes,
            "freed_bytes": node.freed_bytes,
            "room_bytes": node.room_bytes,
            "fits": node.fits(),
        })
    };
    space.iter().map(node).collect()
}

/// What the disks of a cluster allow now.
pub(crate) struct Outlook {
    /// The nodes that cannot take the data that is due to them.
    waiting: Vec<NodeSpace>,
    /// The largest nodes that could not be rebuilt, each with the bytes that would find no space.
    unrebuildable: Vec<(NodeId, u64)>,
}

impl Outlook {
    pub(crate) fn of(view: &View, members: &[MemberStatus]) -> Self {
        let disks = disks(members);
        let projector = Projector::new(view, &disks);
        Self {
            waiting: projector.overfilled(&disks),
            unrebuildable: projector.unrebuildable(),
        }
    }

    pub(crate) fn findings(&self) -> Vec<(NodeId, Finding)> {
        let waiting = self.waiting.iter().map(|node| {
            let mut finding = Finding::from(Problem::NoRoom);
            finding.detail += &format!(": {}", shortage(node));
            (node.node, finding)
        });
        let risks = self.unrebuildable.iter().map(|(node, bytes)| {
            let detail = format!(
                "no space for a rebuild: if it died, about {} of its data would not fit on the \
                 other disks",
                BinaryBytes(*bytes)
            );
            (*node, Finding::new(Problem::CannotRebuild, detail))
        });
        waiting.chain(risks).collect()
    }

    pub(crate) fn to_json(&self, view: &View) -> Value {
        let risks = self.unrebuildable.iter().map(|(node, bytes)| {
            let address = address(view, *node);
            json!({ "id": node.to_string(), "address": address, "missing_bytes": bytes })
        });
        json!({
            "does_not_fit": to_json(view, &self.waiting),
            "cannot_rebuild": risks.collect::<Vec<_>>(),
        })
    }
}

pub(crate) fn address(view: &View, node: NodeId) -> String {
    let member = view.member(node);
    member.map_or_else(|| node.to_string(), |member| member.address.clone())
}

/// The most nodes that get a line of their own.
const LISTED_MAX: usize = 5;
