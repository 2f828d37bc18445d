//! The partition table, which assigns the replicas of each partition of the ring.
//!
//! A partition is either **stable**, with one preference list per region, or **joint**. In a joint
//! configuration one of its lists has a successor, and every quorum must be a quorum of both the
//! current and the next lists.
//!
//! An epoch sets a partition's lists, and a request for an older epoch is refused if the lists have
//! changed since. The table records that epoch for the most recently changed partitions. All other
//! partitions use the table's own epoch, which advances when too many are recorded.

mod region;

use crate::bounded;
use crate::limits::{CHANGED_MAX, JOINT_MAX, PARTITIONS_MAX, REGIONS_MAX, REPLICAS_MAX};
use crate::view::Member;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

pub use region::{NOBODY, Places, RegionTable};

/// A preference list, as indices into the view's members.
pub type List = SmallVec<u32, REPLICAS_MAX>;

/// The partition table: the preference lists of every partition in every region.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// The number of partitions, a power of two.
    pub partitions: u32,
    /// An epoch at or after the last change of every partition that is not in `changed`.
    pub epoch: u64,
    /// The maximum replication factor: the length of the lists, given enough nodes. 0 if unknown.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub list_length: u8,
    /// The preference lists of each region, sorted by name.
    pub regions: Vec<RegionTable>,
    /// The recently changed partitions, sorted by number.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<CHANGED_MAX, _, _>"
    )]
    pub changed: Vec<Changed>,
    /// The partitions in a joint configuration, sorted by number.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<JOINT_MAX, _, _>"
    )]
    pub joint: Vec<Joint>,
}

/// A partition whose preference lists changed recently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// The partition.
    pub partition: u32,
    /// The epoch that last set its current or next lists.
    pub epoch: u64,
}

/// A partition in a joint configuration: one of its preference lists is being replaced, and a
/// quorum needs both the old and the new replica set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joint {
    /// The partition's number.
    pub partition: u32,
    /// The region whose preference list is changing.
    #[serde(default)]
    pub region: String,
    /// The next preference list, as indices into the view's members, most preferred first.
    #[serde(deserialize_with = "bounded::list::<REPLICAS_MAX, _, _>")]
    pub next: Vec<u32>,
}

impl Table {
    /// The epoch that set a partition's lists. A request with an older epoch is refused.
    #[inline]
    pub fn lists_epoch(&self, partition: u32) -> u64 {
        let at = self
            .changed
            .binary_search_by_key(&partition, |c| c.partition);
        at.ok()
            .and_then(|at| self.changed.get(at))
            .map_or(self.epoch, |changed| changed.epoch)
    }

    /// The partition's joint configuration, if it has one.
    #[inline]
    pub fn joint(&self, partition: u32) -> Option<&Joint> {
        let at = self.joint.binary_search_by_key(&partition, |j| j.partition);
        self.joint.get(at.ok()?)
    }

    /// The table of a region.
    pub fn region_mut(&mut self, name: &str) -> Option<&mut RegionTable> {
        self.regions.iter_mut().find(|table| table.region == name)
    }

    /// Starts or replaces a partition's joint configuration.
    pub fn open(&mut self, joint: Joint, epoch: u64) {
        self.record_change(joint.partition, epoch);
        let at = self
            .joint
            .binary_search_by_key(&joint.partition, |j| j.partition);
        match at {
            Ok(at) => self.joint[at] = joint,
            Err(at) => self.joint.insert(at, joint),
        }
    }

    /// Ends a partition's joint configuration and returns it, or `None` if there was none. If
    /// `takes_effect`, the next list replaces the current one.
    pub fn settle(&mut self, partition: u32, takes_effect: bool, epoch: u64) -> Option<Joint> {
        let at = self.joint.binary_search_by_key(&partition, |j| j.partition);
        let joint = self.joint.remove(at.ok()?);
        self.record_change(partition, epoch);
        if let Some(table) = self.region_mut(&joint.region).filter(|_| takes_effect) {
            table.set(partition, &joint.next);
        }
        Some(joint)
    }

    /// Splits every partition into two halves, which inherit its lists and state.
    pub fn halve(&mut self) {
        self.partitions *= 2;
        self.regions.iter_mut().for_each(RegionTable::halve);
        let halves = |partition: u32| [2 * partition, 2 * partition + 1];
        let changed = self.changed.iter().flat_map(|changed| {
            halves(changed.partition).map(|partition| Changed {
                partition,
                ..*changed
            })
        });
        self.changed = changed.collect();
        let joint = self.joint.iter().flat_map(|joint| {
            halves(joint.partition).map(|partition| Joint {
                partition,
                ..joint.clone()
            })
        });
        self.joint = joint.collect();
        // This reads `joint`, so that must be split first.
        self.forget_oldest();
    }

    /// Maps member indices through `index`. `members` is the new member count.
    pub fn renumber(&mut self, members: usize, index: impl Fn(u32) -> u32) {
        let tables = self.regions.iter_mut();
        tables.for_each(|table| table.renumber(members, &index));
        let next = self.joint.iter_mut().flat_map(|joint| &mut joint.next);
        next.for_each(|replica| *replica = index(*replica));
    }

    fn record_change(&mut self, partition: u32, epoch: u64) {
        let changed = Changed { partition, epoch };
        match self
            .changed
            .binary_search_by_key(&partition, |c| c.partition)
        {
            Ok(at) => self.changed[at] = changed,
            Err(at) => self.changed.insert(at, changed),
        }
        self.forget_oldest();
    }

    /// Keeps `changed` within its limit by raising the table's epoch over the oldest entries. Joint
    /// partitions keep their entries, because that epoch identifies their move.
    fn forget_oldest(&mut self) {
        if self.changed.len() <= CHANGED_MAX {
            return;
        }
        let joint: Vec<_> = self.joint.iter().map(|joint| joint.partition).collect();
        let stays = |changed: &Changed| joint.binary_search(&changed.partition).is_ok();
        let others = self.changed.iter().filter(|changed| !stays(changed));
        let mut epochs: Vec<_> = others.map(|changed| changed.epoch).collect();
        epochs.sort_unstable();
        // Drop down to half of the limit, so that the sort is rarely needed.
        let excess = self.changed.len() - CHANGED_MAX / 2;
        let newest = epochs.get(excess.min(epochs.len()).saturating_sub(1));
        self.epoch = self.epoch.max(newest.copied().unwrap_or(0));
        let floor = self.epoch;
        self.changed.retain(|c| c.epoch > floor || stays(c));
    }

    /// Checks every invariant that other code relies on, given the view's epoch and members.
    ///
    /// # Errors
    /// Describes the violated invariant and its location.
    pub fn validate(&self, epoch: u64, members: &[Member]) -> Result<(), String> {
        self.validate_shape(epoch, members)?;
        for table in &self.regions {
            // Compare the region's name once per member, not once per list.
            let in_region: Vec<_> = members.iter().map(|m| m.region == table.region).collect();
            let in_region = |index: u32| in_region.get(index as usize).copied().unwrap_or(false);
            for partition in 0..self.partitions {
                table.validate_list(partition, in_region)?;
            }
        }
        (0..self.partitions).try_for_each(|partition| self.validate_has_replica(partition))?;
        self.validate_joint(members)
    }

    /// Like [`Table::validate`], for a table derived from a valid one in which only these
    /// partitions' lists changed. Members may have been renumbered, but keep their regions.
    ///
    /// # Errors
    /// Describes the violated invariant and its location.
    pub fn validate_changes(
        &self,
        epoch: u64,
        members: &[Member],
        partitions: impl Iterator<Item = u32>,
    ) -> Result<(), String> {
        self.validate_shape(epoch, members)?;
        for partition in partitions {
            for table in &self.regions {
                table.validate_list(partition, |index| {
                    is_in_region(&table.region, index, members)
                })?;
            }
            self.validate_has_replica(partition)?;
        }
        self.validate_joint(members)
    }

    /// Checks everything but the contents of the lists.
    fn validate_shape(&self, epoch: u64, members: &[Member]) -> Result<(), String> {
        let Self {
            partitions,
            regions,
            ..
        } = self;
        if !partitions.is_power_of_two() || *partitions > PARTITIONS_MAX {
            return Err(format!(
                "the table has {partitions} partitions; expected a power of two up to \
                 {PARTITIONS_MAX}"
            ));
        }
        if self.epoch > epoch {
            return Err(format!(
                "the table is at epoch {}, ahead of its view at epoch {epoch}",
                self.epoch
            ));
        }
        if regions.is_empty() || regions.len() > REGIONS_MAX {
            return Err(format!(
                "the table has {} regions; expected 1 to {REGIONS_MAX}",
                regions.len()
            ));
        }
        if !regions
            .windows(2)
            .all(|pair| pair[0].region < pair[1].region)
        {
            return Err("regions are not sorted by name".into());
        }
        for table in regions {
            table.validate_size(*partitions, members.len())?;
        }
        self.validate_changed(epoch)
    }

    fn validate_has_replica(&self, partition: u32) -> Result<(), String> {
        let mut tables = self.regions.iter();
        if tables.any(|table| table.list(partition).next().is_some()) {
            Ok(())
        } else {
            Err(format!("partition {partition} has no replicas"))
        }
    }

    fn validate_changed(&self, epoch: u64) -> Result<(), String> {
        let changed = &self.changed;
        let in_order = changed.windows(2).all(|p| p[0].partition < p[1].partition);
        let last = changed.last().map_or(0, |changed| changed.partition);
        let known = |changed: &Changed| changed.epoch <= epoch;
        if changed.len() > CHANGED_MAX
            || !in_order
            || last >= self.partitions
            || !changed.iter().all(known)
        {
            return Err("invalid epochs for recently changed partitions".into());
        }
        Ok(())
    }

    fn validate_joint(&self, members: &[Member]) -> Result<(), String> {
        if self.joint.len() > JOINT_MAX {
            return Err(format!("more than {JOINT_MAX} partitions are joint"));
        }
        if !self
            .joint
            .windows(2)
            .all(|p| p[0].partition < p[1].partition)
        {
            return Err("joint partitions are unsorted or duplicated".into());
        }
        for joint in &self.joint {
            let Joint {
                partition,
                region,
                next,
            } = joint;
            let known = self.regions.iter().any(|table| table.region == *region);
            let others = self.regions.iter().filter(|table| table.region != *region);
            let mut others = others.flat_map(|table| table.list(*partition));
            let has_replica = !next.is_empty() || others.next().is_some();
            let changed = &self.changed;
            let set = changed.binary_search_by_key(partition, |c| c.partition);
            let in_region = |index| is_in_region(region, index, members);
            let is_valid = known && has_replica && set.is_ok() && is_list(next, in_region);
            if *partition >= self.partitions || next.len() > REPLICAS_MAX || !is_valid {
                return Err(format!(
                    "region `{region}`: invalid next preference list for partition {partition}"
                ));
            }
        }
        Ok(())
    }
}

/// Whether the indices are distinct and all in the region.
fn is_list(list: &[u32], in_region: impl Fn(u32) -> bool) -> bool {
    let twice = |(at, index): (usize, &u32)| list[..at].contains(index);
    list.iter().all(|index| in_region(*index)) && !list.iter().enumerate().any(twice)
}

/// Whether the member at `index` is in `region`.
fn is_in_region(region: &str, index: u32, members: &[Member]) -> bool {
    let member = members.get(index as usize);
    member.is_some_and(|member| member.region == region)
}

fn is_zero(number: &u8) -> bool {
    *number == 0
}

#[cfg(test)]
mod tests;
