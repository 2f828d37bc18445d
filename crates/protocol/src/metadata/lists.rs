//! Preference list changes and their encoding in an epoch record. The encoding is compact because
//! one join changes many lists.

use super::ListPlace;
use crate::limits::{LIST_CHANGES_MAX, NAME_BYTES_MAX, REPLICAS_MAX};
use crate::placement::List;
use serde::de::Error;
use serde::{Deserializer, Serializer};
use serde_bytes::ByteBuf;

/// A change to the preference lists of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListChange {
    /// Starts a joint configuration with this next list, replacing any earlier next list.
    Opened(NextList),
    /// Completes the move: every new replica has its data, and the next list becomes current.
    Closed(ListPlace),
    /// Abandons the move, and keeps the current list.
    Aborted(ListPlace),
    /// Starts a [layout move](crate::bucket_move) of this partition, which keeps its lists.
    Switching(u32),
}

/// The list that will replace one of a partition's preference lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextList {
    /// The partition.
    pub partition: u32,
    /// The region of the list.
    pub region: String,
    /// The difference from the current list.
    pub step: Step,
}

/// One step in changing a preference list. It changes every prefix by at most one replica, so any
/// one node may fail meanwhile, at any replication factor. Nodes are identified by their index in
/// the previous view, which is unambiguous because a record follows exactly one view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Replaces the replica at a position.
    Replaced {
        /// The position, from 0.
        position: u8,
        /// The new replica.
        replica: u32,
    },
    /// Inserts a replica at a position, and shifts the later ones back.
    Inserted {
        /// The position, from 0.
        position: u8,
        /// The new replica.
        replica: u32,
    },
    /// Removes the replica at a position.
    Removed {
        /// The position, from 0.
        position: u8,
    },
    /// Swaps two replicas.
    Swapped {
        /// The first position, from 0.
        position: u8,
        /// The second position.
        with: u8,
    },
}

impl ListChange {
    /// The partition whose lists it changes.
    pub fn partition(&self) -> u32 {
        match self {
            Self::Opened(next) => next.partition,
            Self::Closed(place) | Self::Aborted(place) => place.partition,
            Self::Switching(partition) => *partition,
        }
    }
}

impl Step {
    /// The step between two lists. Returns `None` if they are equal or more than one step apart.
    pub fn between(have: &[u32], next: &[u32]) -> Option<Self> {
        let differs = |(have, next): (&u32, &u32)| have != next;
        let first = have.iter().zip(next).position(differs);
        let at = first.unwrap_or(have.len().min(next.len()));
        let position = u8::try_from(at).ok()?;
        let step = if have.len() < next.len() {
            let replica = *next.get(at)?;
            Self::Inserted { position, replica }
        } else if have.len() > next.len() {
            Self::Removed { position }
        } else {
            let replica = *next.get(at)?;
            match have.iter().position(|other| *other == replica) {
                None => Self::Replaced { position, replica },
                Some(with) => Self::Swapped {
                    position,
                    with: u8::try_from(with).ok()?,
                },
            }
        };
        let same = |list: &List| list[..] == *next;
        step.apply(have).filter(same).map(|_| step)
    }

    /// Applies the step. Returns `None` if a position is out of range or the list gets too long.
    pub fn apply(self, list: &[u32]) -> Option<List> {
        let mut next = List::from(list);
        match self {
            Self::Replaced { position, replica } => *next.get_mut(usize::from(position))? = replica,
            Self::Inserted { position, replica } => {
                let position = usize::from(position);
                if position > next.len() || next.len() >= REPLICAS_MAX {
                    return None;
                }
                next.insert(position, replica);
            }
            Self::Removed { position } => {
                next.get(usize::from(position))?;
                next.remove(usize::from(position));
            }
            Self::Swapped { position, with } => {
                let one = usize::from(position);
                let other = usize::from(with);
                if one.max(other) >= next.len() {
                    return None;
                }
                next.swap(one, other);
            }
        }
        Some(next)
    }

    /// The replica that the step adds, if any.
    pub fn comes(self) -> Option<u32> {
        match self {
            Self::Replaced { replica, .. } | Self::Inserted { replica, .. } => Some(replica),
            Self::Removed { .. } | Self::Swapped { .. } => None,
        }
    }
}

// The first byte of a change: its kind in the lowest three bits, the position in the next three.
const CLOSED: u8 = 0;
const ABORTED: u8 = 1;
const REPLACED: u8 = 2;
const INSERTED: u8 = 3;
const REMOVED: u8 = 4;
const SWAPPED: u8 = 5;
const SWITCHING: u8 = 6;
const KIND: u8 = 0b0000_0111;
const POSITION_BITS: u32 = 3;
/// The new replica is omitted, because it is the same as in the last change that added one.
const SAME_REPLICA: u8 = 0b0100_0000;
/// The region follows, because it differs from the last one. Initially that is the unnamed region.
const OTHER_REGION: u8 = 0b1000_0000;

/// The latest values, which the next change does not repeat.
#[derive(Default)]
struct Last {
    region: String,
    replica: Option<u32>,
}

pub(super) fn serialize<S: Serializer>(
    lists: &[ListChange],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut bytes = Vec::new();
    let mut last = Last::default();
    for change in lists {
        write(&mut bytes, change, &mut last);
    }
    serializer.serialize_bytes(&bytes)
}

/// Decodes at most one change more than the limit, so that the caller can detect the excess.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<ListChange>, D::Error> {
    let bytes: ByteBuf = serde_bytes::deserialize(deserializer)?;
    let mut rest = &bytes[..];
    let mut last = Last::default();
    let mut lists = Vec::new();
    while !rest.is_empty() && lists.len() <= LIST_CHANGES_MAX {
        let change = read(&mut rest, &mut last);
        lists.push(change.ok_or_else(|| D::Error::custom("invalid preference list change"))?);
    }
    Ok(lists)
}

fn write(bytes: &mut Vec<u8>, change: &ListChange, last: &mut Last) {
    let (partition, region, step) = match change {
        ListChange::Opened(next) => (next.partition, &next.region, &next.step),
        ListChange::Closed(place) => return write_place(bytes, CLOSED, *place),
        ListChange::Aborted(place) => return write_place(bytes, ABORTED, *place),
        ListChange::Switching(partition) => {
            bytes.push(SWITCHING);
            return write_number(bytes, (*partition).into());
        }
    };
    let (kind, position) = match step {
        Step::Replaced { position, .. } => (REPLACED, position),
        Step::Inserted { position, .. } => (INSERTED, position),
        Step::Removed { position } => (REMOVED, position),
        Step::Swapped { position, .. } => (SWAPPED, position),
    };
    // The position must fit in three bits.
    debug_assert!(usize::from(*position) <= REPLICAS_MAX);
    let mut head = kind | (position << POSITION_BITS & !SAME_REPLICA & !OTHER_REGION);
    let replica = step
        .comes()
        .filter(|replica| last.replica != Some(*replica));
    if step.comes().is_some() && replica.is_none() {
        head |= SAME_REPLICA;
    }
    if *region != last.region {
        head |= OTHER_REGION;
    }
    bytes.push(head);
    write_number(bytes, partition.into());
    if *region != last.region {
        write_number(bytes, region.len() as u64);
        bytes.extend_from_slice(region.as_bytes());
        last.region.clone_from(region);
    }
    if let Some(replica) = replica {
        write_number(bytes, replica.into());
        last.replica = Some(replica);
    }
    if let Step::Swapped { with, .. } = step {
        bytes.push(*with);
    }
}

fn write_place(bytes: &mut Vec<u8>, kind: u8, place: ListPlace) {
    bytes.push(kind);
    write_number(bytes, place.partition.into());
    write_number(bytes, place.since);
}

fn read(bytes: &mut &[u8], last: &mut Last) -> Option<ListChange> {
    let head = read_byte(bytes)?;
    let partition = u32::try_from(read_number(bytes)?).ok()?;
    let kind = head & KIND;
    let position = (head & !SAME_REPLICA & !OTHER_REGION) >> POSITION_BITS;
    if kind == SWITCHING {
        return Some(ListChange::Switching(partition));
    }
    if matches!(kind, CLOSED | ABORTED) {
        let since = read_number(bytes)?;
        let place = ListPlace { partition, since };
        return Some(match kind {
            CLOSED => ListChange::Closed(place),
            _ => ListChange::Aborted(place),
        });
    }
    if head & OTHER_REGION != 0 {
        let length = usize::try_from(read_number(bytes)?).ok()?;
        if length > NAME_BYTES_MAX {
            return None;
        }
        let (name, rest) = bytes.split_at_checked(length)?;
        last.region = std::str::from_utf8(name).ok()?.into();
        *bytes = rest;
    }
    let mut replica = || {
        if head & SAME_REPLICA == 0 {
            last.replica = Some(u32::try_from(read_number(bytes)?).ok()?);
        }
        last.replica
    };
    let step = match kind {
        REPLACED => Step::Replaced {
            position,
            replica: replica()?,
        },
        INSERTED => Step::Inserted {
            position,
            replica: replica()?,
        },
        REMOVED => Step::Removed { position },
        SWAPPED => Step::Swapped {
            position,
            with: read_byte(bytes)?,
        },
        _ => return None,
    };
    Some(ListChange::Opened(NextList {
        partition,
        region: last.region.clone(),
        step,
    }))
}

/// Writes a number as LEB128.
fn write_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number > 0x7f {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn read_number(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = read_byte(bytes)?;
        // Overflowing bits are dropped. The record then fails the check for canonical encoding.
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

fn read_byte(bytes: &mut &[u8]) -> Option<u8> {
    let (byte, rest) = bytes.split_first()?;
    *bytes = rest;
    Some(*byte)
}

#[cfg(test)]
mod tests;
