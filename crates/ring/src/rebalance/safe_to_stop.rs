//! Decides whether a node can be stopped without affecting the rest of the cluster.
//!
//! A stop is safe if all of the following hold:
//!
//! - The other replicas can still form every quorum that the node is part of: within its region,
//!   across all regions, and in both lists of a joint partition.
//! - The metadata voters keep a majority.
//! - The node holds no data that it has yet to deliver to other nodes, and every reachable replica
//!   has pulled the node's writes recently.
//!
//! Partitions that the node does not replicate are ignored, because stopping it does not affect
//! them. A replica that is reachable but rejects writes does not count towards write quorums.

mod group;
mod turn;

pub use group::group_reasons;
pub use turn::{Turn, reasons_to_wait};

use crate::placement::layout::Layout;
use crate::placement::replicas::{Nodes, current_lists, next_lists};
use crate::quorum::majority;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{DiskState, Heartbeat};
use annulet_protocol::metadata::{number_of, ordinal};
use annulet_protocol::repair::status::RepairLag;
use annulet_protocol::view::View;
use std::collections::{BTreeMap, BTreeSet};

/// The state of a node and its peers at the time of the check.
#[derive(Clone, Debug)]
pub struct StopInput<'a> {
    /// The node's view.
    pub view: &'a View,
    /// The node to stop.
    pub own: NodeId,
    /// The reachable peers, each with the ordinal of its newest epoch.
    pub peers: &'a BTreeMap<NodeId, u64>,
    /// The nodes that reject writes, possibly including this one.
    pub hindered: &'a BTreeMap<NodeId, WriteBlock>,
    /// Whether the node has asked its peers for the epochs that it missed, since it started.
    pub has_begun: bool,
    /// The number of hints that it holds for each replica.
    pub hints: &'a BTreeMap<NodeId, u64>,
    /// The number of token ranges that it has yet to drain.
    pub handing_over: usize,
    /// Whether it does not know the outcome of a vote on the next epoch.
    pub undecided: bool,
    /// The repair lag of reachable peers behind this node.
    pub lags: &'a BTreeMap<NodeId, RepairLag>,
}

/// Why a reachable node rejects client writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteBlock {
    /// Its disk is full.
    Disk,
    /// Its clock is skewed against its peers'.
    Clock,
    /// It is recovering ranges after a crash.
    Recovery,
}

impl WriteBlock {
    /// The reason that a heartbeat reports, if any.
    #[must_use]
    pub fn of(heartbeat: &Heartbeat) -> Option<Self> {
        let disk = (heartbeat.disk == DiskState::Full).then_some(Self::Disk);
        let clock = heartbeat.clock_off.then_some(Self::Clock);
        disk.or(clock)
            .or(heartbeat.recovering.then_some(Self::Recovery))
    }
}

/// A reason not to stop the node yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The node is still starting, and its state may be stale.
    Starting,
    /// Peers are at a higher epoch.
    Behind(u64),
    /// Partitions would lose their quorum in buckets with this replication factor.
    Quorum {
        /// The buckets' replication factor.
        replicas: u8,
        /// The number of partitions.
        partitions: u32,
        /// Their other replicas that are unreachable or behind. If empty, there are too few
        /// replicas to spare one.
        missing: BTreeSet<NodeId>,
    },
    /// Writes would lose their quorum, because this other replica rejects them.
    Hindered(NodeId, WriteBlock),
    /// The metadata voters would lose their majority.
    Voters {
        /// The number of other voters that are reachable and up to date.
        others: usize,
        /// The total number of voters.
        voters: usize,
    },
    /// The node holds undelivered hints.
    Hints {
        /// The replica that they are for.
        replica: NodeId,
        /// The number of hints.
        records: u64,
    },
    /// This peer has not pulled this node's writes for so many milliseconds, or since it started.
    RepairLag(NodeId, Option<u64>),
    /// This many token ranges have yet to be drained to their new replicas.
    HandingOver(usize),
    /// The node does not know the outcome of a vote on the next epoch.
    Undecided,
}

/// The peers whose state matters: those in any region that share a partition with this node, and
/// the other voters if it is one.
#[must_use]
pub fn to_ask(view: &View, own: NodeId) -> BTreeSet<NodeId> {
    let mut peers = BTreeSet::new();
    each_version(view, |_, lists| {
        if lists.iter().any(|list| list.contains(&own)) {
            peers.extend(lists.iter().flatten().copied());
        }
    });
    if view.tip.keepers.contains(&own) {
        peers.extend(view.tip.keepers.iter().copied());
    }
    peers.remove(&own);
    peers
}

/// The reasons not to stop the node now. Empty if it is safe to stop.
#[must_use]
pub fn reasons(input: &StopInput<'_>) -> Vec<Reason> {
    let mut reasons = Vec::new();
    if !input.has_begun {
        reasons.push(Reason::Starting);
    }
    let newest = input.peers.values().copied().max().unwrap_or(0);
    if newest > input.view.ordinal() {
        reasons.push(Reason::Behind(number_of(newest)));
    }
    let lost = lost_quorums(input.view, input.own, input.peers);
    let reason = |(replicas, (partitions, missing)): (u8, Lost)| Reason::Quorum {
        replicas,
        partitions: partitions.len() as u32,
        missing,
    };
    reasons.extend(lost.into_iter().map(reason));
    reasons.extend(lost_writes(input));
    reasons.extend(lost_voter_majority(input.view, input.own, input.peers));
    let hints = input.hints.iter().filter(|(_, records)| **records > 0);
    reasons.extend(hints.map(|(replica, records)| Reason::Hints {
        replica: *replica,
        records: *records,
    }));
    let lagging = input.lags.iter();
    let lagging = lagging.filter(|(_, lag)| !lag.compared || lag.is_overdue());
    reasons.extend(
        lagging.map(|(peer, lag)| Reason::RepairLag(*peer, lag.compared.then_some(lag.lag_ms))),
    );
    if input.handing_over > 0 {
        reasons.push(Reason::HandingOver(input.handing_over));
    }
    if input.undecided {
        reasons.push(Reason::Undecided);
    }
    reasons
}

/// Visits each partition's current lists, one per region, and its next lists if it is joint.
fn each_version(view: &View, mut look: impl FnMut(u32, &[Nodes])) {
    for partition in 0..view.table.partitions {
        look(partition, &current_lists(view, partition));
        // A layout move keeps the lists.
        if let Some(joint) = view.table.joint(partition)
            && view.switching(partition).is_none()
        {
            look(partition, &next_lists(view, joint));
        }
    }
}

/// The partitions without a quorum, and their missing replicas.
type Lost = (BTreeSet<u32>, BTreeSet<NodeId>);

/// The quorums lost if only these peers are up, by replication factor.
fn lost_quorums(view: &View, own: NodeId, peers: &BTreeMap<NodeId, u64>) -> BTreeMap<u8, Lost> {
    let layouts = Layout::all(view);
    let mut lost = BTreeMap::<u8, Lost>::new();
    each_version(view, |partition, lists| {
        let since = view.table.lists_epoch(partition);
        // A peer whose epoch is of an earlier generation serves no requests.
        let since = ordinal(view.tip.generation, since);
        let answers = |node: &NodeId| peers.get(node).is_some_and(|epoch| *epoch >= since);
        for layout in &layouts {
            let regions = view.table.regions.iter().zip(lists);
            let prefixes = regions.map(|(table, list)| layout.prefix(&table.region, list).into());
            let replicas = needing(&prefixes.collect::<Vec<_>>(), own, answers);
            if !replicas.is_empty() {
                let (partitions, missing) = lost.entry(layout.replicas).or_default();
                partitions.insert(partition);
                let others = replicas.into_iter().filter(|node| *node != own);
                missing.extend(others.filter(|node| !answers(node)));
            }
        }
    });
    lost
}

/// The replicas that reject writes, where write quorums therefore depend on this node. Empty if
/// this node rejects writes too, so that if all disks are full, each node can be stopped to get a
/// larger one.
fn lost_writes(input: &StopInput<'_>) -> Vec<Reason> {
    if input.hindered.is_empty() || input.hindered.contains_key(&input.own) {
        return Vec::new();
    }
    let mut writing = input.peers.clone();
    writing.retain(|node, _| !input.hindered.contains_key(node));
    let lost = lost_quorums(input.view, input.own, &writing);
    let is_missed = |node: &NodeId| lost.values().any(|(_, missing)| missing.contains(node));
    let missed = input.hindered.iter().filter(|(node, _)| is_missed(node));
    let reasons = missed.map(|(node, block)| Reason::Hindered(*node, *block));
    reasons.take(NAMED_MAX).collect()
}

/// The replicas that have no quorum without this node: those of all regions, or those of its own.
/// Empty if they can do without it.
fn needing(regions: &[Nodes], own: NodeId, answers: impl Fn(&NodeId) -> bool) -> Nodes {
    let Some(region) = regions.iter().find(|region| region.contains(&own)) else {
        return Nodes::new();
    };
    let others = |replicas: &Nodes| {
        let others = replicas.iter().filter(|node| **node != own);
        others.filter(|node| answers(node)).count()
    };
    let all: Nodes = regions.iter().flatten().copied().collect();
    // If all regions together lack a quorum even with this node, stopping it changes nothing.
    if others(&all) + 1 == majority(all.len()) {
        all
    } else if others(region) < majority(region.len()) {
        region.clone()
    } else {
        Nodes::new()
    }
}

fn lost_voter_majority(view: &View, own: NodeId, peers: &BTreeMap<NodeId, u64>) -> Option<Reason> {
    let voters = &view.tip.keepers;
    if !voters.contains(&own) {
        return None;
    }
    let knows = |node: &NodeId| {
        *node != own
            && peers
                .get(node)
                .is_some_and(|epoch| *epoch >= view.ordinal())
    };
    let others = voters.iter().filter(|node| knows(node)).count();
    (others < majority(voters.len())).then_some(Reason::Voters {
        others,
        voters: voters.len(),
    })
}

impl Reason {
    /// Describes the reason and its remedy for an operator.
    #[must_use]
    pub fn describe(&self, view: &View) -> String {
        let place = |id: &NodeId| match view.member(*id) {
            Some(member) => member.address.clone(),
            None => format!("node {id}"),
        };
        match self {
            Self::Starting => "the node is still starting: try again in a moment".into(),
            Self::Behind(epoch) => format!(
                "the node is at epoch {}, but its peers are at epoch {epoch}: try again in a \
                 moment",
                view.epoch
            ),
            Self::Quorum {
                replicas,
                partitions,
                missing,
            } => {
                let of = format!(
                    "{partitions} partitions would lose quorum in buckets with {replicas} replicas \
                     ({})",
                    buckets_of(view, *replicas)
                );
                let missing: Vec<_> = missing.iter().take(NAMED_MAX).map(place).collect();
                let names = missing.join(", ");
                if missing.is_empty() {
                    format!("{of}: they have too few replicas to spare one")
                } else {
                    format!("{of}: wait for {names} to be up and at the newest epoch")
                }
            }
            Self::Hindered(replica, block) => format!(
                "writes would lose quorum because {} rejects writes: {}",
                place(replica),
                match block {
                    WriteBlock::Disk => "free space on its disk first",
                    WriteBlock::Clock => "correct its clock first",
                    WriteBlock::Recovery => "wait until it has recovered from its crash",
                }
            ),
            Self::Voters { others, voters } => format!(
                "the node is one of {voters} metadata voters, and only {others} of the others \
                 would be up and at the newest epoch: too few to change buckets or membership"
            ),
            Self::Hints { replica, records } => format!(
                "{records} hints on the node are waiting for {}: bring that node back first",
                place(replica)
            ),
            Self::RepairLag(peer, None) => format!(
                "{} has not yet been compared with the node since it started: try again \
                 in a moment",
                place(peer)
            ),
            Self::RepairLag(peer, Some(lag_ms)) => format!(
                "{} may lack the node's writes of the last {} s: run `annulet cluster repair \
                 --wait`",
                place(peer),
                lag_ms / 1_000
            ),
            Self::HandingOver(token_ranges) => format!(
                "the node has yet to drain {token_ranges} token ranges that it no longer \
                 replicates: this proceeds automatically while their replicas are up"
            ),
            Self::Undecided => "the node does not yet know the outcome of a metadata change: try \
                                again in a moment"
                .into(),
        }
    }
}

/// The most nodes or buckets that a reason names.
const NAMED_MAX: usize = 5;

fn buckets_of(view: &View, replicas: u8) -> String {
    let has_factor = |b: &&Bucket| Layout::in_use(view, b).any(|one| one.replicas == replicas);
    let buckets = || view.buckets.iter().filter(has_factor);
    let named: Vec<_> = buckets().take(NAMED_MAX).map(|b| b.name.as_str()).collect();
    match buckets().count() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

#[cfg(test)]
mod tests;
