//! Automatic removal of dead nodes: its settings and latest decisions, as the metadata log and the
//! view hold them.

use crate::bounded;
use crate::ids::NodeId;
use crate::limits::{MEMBER_CHANGES_MAX, NAME_BYTES_MAX};
use crate::names::{named, tagged};
use crate::view::View;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The allowed delays, in milliseconds: 10 seconds to 30 days.
pub const AFTER_MS: RangeInclusive<u64> = 10_000..=30 * 86_400_000;
/// The allowed limits on the share of unreachable nodes, in percent.
pub const UNREACHABLE_PERCENT: RangeInclusive<u8> = 1..=49;
/// The most nodes in maintenance at a time.
pub const MAINTENANCE_MAX: usize = 16_384;
/// The number of removals that a view remembers. One epoch decides at most as many.
pub const REMOVALS_MAX: usize = MEMBER_CHANGES_MAX;

/// The settings of automatic removal, and its latest decisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct AutoRemove {
    /// How long a node must be unreachable until it is decommissioned, in milliseconds. `None`:
    /// automatic removal is off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_ms: Option<u64>,
    /// No node is removed while more than this percentage of all nodes is unreachable.
    pub unreachable_percent_max: u8,
    /// The nodes that are exempt, sorted by id.
    #[serde(deserialize_with = "bounded::list::<MAINTENANCE_MAX, _, _>")]
    pub maintenance: Vec<NodeId>,
    /// The latest 64 removals, oldest first.
    #[serde(deserialize_with = "bounded::list::<REMOVALS_MAX, _, _>")]
    pub removals: Vec<Removal>,
}

impl Default for AutoRemove {
    fn default() -> Self {
        Self {
            after_ms: None,
            unreachable_percent_max: 25,
            maintenance: Vec::new(),
            removals: Vec::new(),
        }
    }
}

/// The decision to decommission one dead node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Removal {
    /// The node.
    pub node: NodeId,
    /// Its address at that time.
    pub address: String,
    /// For how long no neighbor had reached it, in milliseconds.
    pub silent_ms: u64,
    /// When it was decided, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

tagged! {
    /// A change to [`AutoRemove`] in an epoch record.
    pub enum AutoRemoveChange {
        /// New settings.
        Set(SetAutoRemove) = "set",
        /// A node enters or leaves maintenance.
        Maintenance(SetMaintenance) = "maintenance",
        /// The same record decommissions these nodes.
        Removed(Removals) = "removed",
    }
}

/// Changes the settings. An absent field stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAutoRemove {
    /// The delay in milliseconds; 0 turns automatic removal off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_ms: Option<u64>,
    /// See [`AutoRemove::unreachable_percent_max`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable_percent_max: Option<u8>,
}

/// Exempts a node from automatic removal, or ends its exemption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetMaintenance {
    /// The node.
    pub id: NodeId,
    /// Whether it is exempt from now on.
    pub on: bool,
}

/// The removals of one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removals {
    /// At most [`REMOVALS_MAX`].
    #[serde(deserialize_with = "bounded::list::<REMOVALS_MAX, _, _>")]
    pub nodes: Vec<Removal>,
}

named! {
    /// Why an unreachable node has not been removed.
    #[non_exhaustive]
    pub enum Hold {
        /// The delay has not passed yet.
        Waiting = "waiting",
        /// The node is in maintenance.
        Maintenance = "maintenance",
        /// Too large a share of the nodes is unreachable.
        TooManyUnreachable = "too_many_unreachable",
        /// A whole zone or region is unreachable.
        ZoneUnreachable = "zone_unreachable",
        /// The delay has not passed since an outage ended, or since the controller began to watch.
        Settling = "settling",
        /// Fewer than three neighbors, or only those of one zone, confirm that it is unreachable.
        Unconfirmed = "unconfirmed",
        /// The rest of its region has fewer than three zones, and fewer than replicas.
        TooFewZones = "too_few_zones",
        /// The nodes that would take its data lack the disk space.
        NoSpace = "no_space",
        /// A reason that this version does not recognize.
        Other = "other",
    }
    else Other
}

impl Hold {
    /// Whether the node stays until something changes, and not just for the delay or by an
    /// operator's choice.
    pub fn is_refusal(self) -> bool {
        !matches!(self, Self::Waiting | Self::Maintenance | Self::Settling)
    }

    /// The reason in words. They may change between releases.
    pub fn describe(self) -> &'static str {
        match self {
            Self::Waiting => "the delay has not passed since a neighbor last reached it",
            Self::Maintenance => "it is in maintenance",
            Self::TooManyUnreachable => "too large a share of the nodes is unreachable",
            Self::ZoneUnreachable => "a whole zone or region is unreachable",
            Self::Settling => {
                "the delay has not passed since an outage ended, or since the controller began to \
                 watch"
            }
            Self::Unconfirmed => "too few of its neighbors, or only those of one zone, confirm it",
            Self::TooFewZones => "the rest of its region has too few zones",
            Self::NoSpace => "the nodes that would take its data lack the disk space",
            Self::Other => "a newer version has a reason that this one does not know",
        }
    }
}

impl AutoRemove {
    /// Whether a node is exempt.
    pub fn is_in_maintenance(&self, node: NodeId) -> bool {
        self.maintenance.binary_search(&node).is_ok()
    }

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn apply(&mut self, change: &AutoRemoveChange) -> Result<(), String> {
        match change {
            AutoRemoveChange::Set(set) => {
                self.after_ms = set.after_ms.or(self.after_ms).filter(|ms| *ms > 0);
                self.unreachable_percent_max = set
                    .unreachable_percent_max
                    .unwrap_or(self.unreachable_percent_max);
            }
            AutoRemoveChange::Maintenance(SetMaintenance { id, on }) => {
                match (self.maintenance.binary_search(id), on) {
                    (Err(at), true) => self.maintenance.insert(at, *id),
                    (Ok(at), false) => drop(self.maintenance.remove(at)),
                    (Ok(_), true) | (Err(_), false) => {}
                }
            }
            AutoRemoveChange::Removed(Removals { nodes }) => {
                self.removals.extend_from_slice(nodes);
                let excess = self.removals.len().saturating_sub(REMOVALS_MAX);
                self.removals.drain(..excess);
            }
            AutoRemoveChange::Unknown => {
                return Err("the change of automatic removal requires a newer version".into());
            }
        }
        Ok(())
    }

    pub(crate) fn validate(&self, view: &View) -> Result<(), String> {
        if let Some(ms) = self.after_ms.filter(|ms| !AFTER_MS.contains(ms)) {
            return Err(format!(
                "a delay of {ms} ms for automatic removal is out of range; it must be 10 seconds \
                 to 30 days"
            ));
        }
        if !UNREACHABLE_PERCENT.contains(&self.unreachable_percent_max) {
            return Err("the limit on unreachable nodes must be 1 to 49 percent".into());
        }
        if self.maintenance.len() > MAINTENANCE_MAX {
            return Err(format!(
                "at most {MAINTENANCE_MAX} nodes can be in maintenance"
            ));
        }
        let is_member = |node: &NodeId| view.place(*node).is_some();
        if !self.maintenance.is_sorted_by(|a, b| a < b) || !self.maintenance.iter().all(is_member) {
            return Err("the nodes in maintenance are not sorted, or are not members".into());
        }
        let is_too_long = |removal: &Removal| removal.address.len() > NAME_BYTES_MAX;
        if self.removals.len() > REMOVALS_MAX || self.removals.iter().any(is_too_long) {
            return Err("the list of automatic removals exceeds a limit".into());
        }
        Ok(())
    }
}
