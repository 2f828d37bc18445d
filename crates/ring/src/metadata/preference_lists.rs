//! Applies an epoch's changes to the preference lists.

use crate::placement::layout::Layout;
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::REPLICAS_MAX;
use annulet_protocol::metadata::{ListChange, ListPlace, NextList, Step};
use annulet_protocol::placement::{Joint, List, RegionTable};
use annulet_protocol::view::{MemberState, View};

/// Splits every partition in two, unless that exceeds the limit. The caller validates the resulting
/// view.
pub(super) fn double(view: &mut View) -> Result<(), String> {
    let doubled = view.table.partitions.checked_mul(2);
    if doubled.is_none_or(|doubled| doubled > annulet_protocol::limits::PARTITIONS_MAX) {
        return Err(format!(
            "cannot double {} partitions: the result would exceed the limit",
            view.table.partitions
        ));
    }
    view.table.halve();
    if let Some(moving) = view.tip.features.bucket_move_mut() {
        moving.halve(view.table.partitions);
    }
    Ok(())
}

/// Sets the maximum replication factor, subject to [`check_length`].
pub(super) fn set_length(view: &mut View, length: u8) -> Result<(), String> {
    check_length(view, length)?;
    view.table.list_length = length;
    Ok(())
}

/// Checks that a maximum replication factor is in range, and not below any bucket's replication
/// factor.
pub(crate) fn check_length(view: &View, length: u8) -> Result<(), String> {
    if !(1..=REPLICAS_MAX).contains(&usize::from(length)) {
        return Err(format!(
            "the maximum replication factor must be 1 to {REPLICAS_MAX}, not {length}"
        ));
    }
    for bucket in &view.buckets {
        let [replicas, other] = Layout::ends(view, bucket).map(|layout| layout.replicas);
        let replicas = replicas.max(other);
        if replicas > length {
            return Err(format!(
                "a maximum replication factor of {length} is too low: bucket `{}` has {replicas} \
                 replicas",
                bucket.name
            ));
        }
    }
    Ok(())
}

/// Applies an epoch's list changes, which name nodes by their index in `before`, the previous
/// epoch's members. The error names the broken rule.
pub(super) fn change(
    view: &mut View,
    changes: &[ListChange],
    before: &[NodeId],
    epoch: u64,
) -> Result<(), String> {
    let mut emptied = false;
    for change in changes {
        match change {
            ListChange::Opened(next) => open(view, next, before, epoch)?,
            ListChange::Closed(place) => emptied |= close_move(view, *place, true, epoch)?,
            ListChange::Aborted(place) => emptied |= close_move(view, *place, false, epoch)?,
            ListChange::Switching(partition) => open_layout_move(view, *partition, epoch)?,
        }
    }
    if emptied {
        drop_regions(view);
    }
    Ok(())
}

fn open(view: &mut View, next: &NextList, before: &[NodeId], epoch: u64) -> Result<(), String> {
    let NextList {
        partition,
        region,
        step,
    } = next;
    let refuse = |why: &str| Err(format!("partition {partition} of region `{region}` {why}"));
    if *partition >= view.table.partitions {
        return refuse("does not exist");
    }
    let other = view.table.joint(*partition);
    if other.is_some_and(|joint| joint.region != *region) {
        return refuse("is joint in another region");
    }
    if view.switching(*partition).is_some() {
        return refuse("is switching the layout of a bucket");
    }
    let Some(step) = renamed(view, *step, before) else {
        return refuse("is assigned to a node that is not a member");
    };
    // A table is large, so do not let a record allocate one for a region without nodes.
    if !view.members.iter().any(|member| member.region == *region) {
        return refuse("is in a region without nodes");
    }
    let table = region_table(view, region);
    let current = current(table, *partition);
    let Some(list) = step.apply(&current) else {
        return refuse("has no such position in its preference list");
    };
    if current[..] == list[..] {
        return refuse("already has that preference list");
    }
    for index in list.iter().filter(|index| !current.contains(index)) {
        let member = view.members.get(*index as usize);
        if member.is_none_or(|member| member.state != MemberState::Active) {
            return refuse("is assigned to a node that is not active");
        }
    }
    let joint = Joint {
        partition: *partition,
        region: region.clone(),
        next: list.to_vec(),
    };
    view.table.open(joint, epoch);
    Ok(())
}

fn open_layout_move(view: &mut View, partition: u32, epoch: u64) -> Result<(), String> {
    let refuse = |why: &str| format!("partition {partition} cannot switch its layout: {why}");
    let moving = view.bucket_move().filter(|one| one.is_pending(partition));
    let bucket = moving.and_then(|moving| view.bucket(moving.target.number));
    let bucket = bucket.ok_or_else(|| refuse("no bucket has to"))?;
    if partition >= view.table.partitions || view.table.joint(partition).is_some() {
        return Err(refuse("it is joint, or does not exist"));
    }
    let [_, to] = Layout::ends(view, bucket);
    let tables = view.table.regions.iter();
    let mut tables = tables.filter(|table| to.covers(&table.region));
    let table = tables.find(|table| table.list(partition).next().is_some());
    let table = table.ok_or_else(|| refuse("it would have no replica"))?;
    let joint = Joint {
        partition,
        region: table.region.clone(),
        next: current(table, partition).to_vec(),
    };
    view.table.open(joint, epoch);
    Ok(())
}

/// Ends a partition's joint configuration, if it has one, and returns it. If `takes_effect`, the
/// next list or layout replaces the current one.
pub(crate) fn end_joint(
    view: &mut View,
    partition: u32,
    takes_effect: bool,
    epoch: u64,
) -> Option<Joint> {
    if takes_effect
        && view.switching(partition).is_some()
        && let Some(moving) = view.tip.features.bucket_move_mut()
    {
        moving.switch(partition);
    }
    view.table.settle(partition, takes_effect, epoch)
}

/// Completes or aborts a partition's move. Returns whether its list is now empty.
fn close_move(view: &mut View, place: ListPlace, takes: bool, epoch: u64) -> Result<bool, String> {
    let ListPlace { partition, since } = place;
    let set = view.table.lists_epoch(partition);
    if view.table.joint(partition).is_none() || set != since {
        return Err(format!(
            "partition {partition} is no longer in the joint configuration of epoch {since}"
        ));
    }
    let joint = end_joint(view, partition, takes, epoch);
    let region = joint.map(|joint| joint.region).unwrap_or_default();
    let table = view.table.region_mut(&region);
    Ok(table.is_some_and(|table| table.list(partition).next().is_none()))
}

/// Translates a step to the members' current indices. `None` if it adds a node that is not a
/// member.
fn renamed(view: &View, step: Step, before: &[NodeId]) -> Option<Step> {
    // The cast is safe: there are at most `MEMBERS_MAX` members.
    let index = |replica: u32| {
        view.place(*before.get(replica as usize)?)
            .map(|at| at as u32)
    };
    Some(match step {
        Step::Replaced { position, replica } => Step::Replaced {
            position,
            replica: index(replica)?,
        },
        Step::Inserted { position, replica } => Step::Inserted {
            position,
            replica: index(replica)?,
        },
        Step::Removed { .. } | Step::Swapped { .. } => step,
    })
}

/// The table of a region, which is created empty if it is missing.
fn region_table<'a>(view: &'a mut View, region: &str) -> &'a RegionTable {
    let members = view.members.len();
    let table = &mut view.table;
    let length = table.list_length.max(1);
    let found = table
        .regions
        .binary_search_by(|t| t.region.as_str().cmp(region));
    let at = found.unwrap_or_else(|at| {
        let empty = RegionTable::empty(region, length, members, table.partitions);
        table.regions.insert(at, empty);
        at
    });
    &table.regions[at]
}

/// Drops the tables of regions that have no current or next replicas.
fn drop_regions(view: &mut View) {
    let joint = &view.table.joint;
    view.table.regions.retain(|table| {
        joint.iter().any(|joint| joint.region == table.region) || !table.is_empty()
    });
}

fn current(table: &RegionTable, partition: u32) -> List {
    // The cast is safe: indices are stored in at most four bytes.
    table.list(partition).map(|index| index as u32).collect()
}
