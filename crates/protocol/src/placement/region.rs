//! The preference lists of one region, held and sent as one packed array.

use super::is_list;
use crate::limits::REPLICAS_MAX;
use serde::{Deserialize, Serialize};

/// The padding after the last replica of a short list.
pub const NOBODY: u32 = u32::MAX;

/// The preference lists of one region. Lookups access it at random, so it is as small as possible
/// without needing to be unpacked.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RegionTable {
    /// The region's name.
    pub region: String,
    /// The length of the longest list.
    pub length: u8,
    /// The size of an entry in `replicas`: 2 bytes, or 3 with more than 65,535 members.
    place_bytes: u8,
    /// The lists in partition order. Each entry is a little-endian index into the view's members,
    /// or all ones for [`NOBODY`].
    #[serde(with = "serde_bytes")]
    #[serde(rename = "owners")]
    replicas: Vec<u8>,
}

impl RegionTable {
    /// Packs a table for a view of `members` nodes. `entries` has the lists in partition order,
    /// each padded to `length` with [`NOBODY`].
    pub fn new(
        region: &str,
        length: u8,
        members: usize,
        entries: impl IntoIterator<Item = u32>,
    ) -> Self {
        let place_bytes = place_bytes(members);
        let mut replicas = Vec::new();
        for entry in entries {
            replicas.extend_from_slice(&entry.to_le_bytes()[..usize::from(place_bytes)]);
        }
        Self {
            region: region.into(),
            length,
            place_bytes,
            replicas,
        }
    }

    /// A table without replicas, for a view of `members` nodes.
    pub fn empty(region: &str, length: u8, members: usize, partitions: u32) -> Self {
        let places = partitions as usize * usize::from(length);
        Self::new(region, length, members, std::iter::repeat_n(NOBODY, places))
    }

    /// The size of one list, in bytes.
    #[inline]
    fn list_bytes(&self) -> usize {
        usize::from(self.length) * usize::from(self.place_bytes)
    }

    /// The member indices of a partition's replicas, in order of preference.
    // Inlined because every operation calls it from another crate.
    #[inline]
    pub fn list(&self, partition: u32) -> impl Iterator<Item = usize> + '_ {
        let width = self.list_bytes();
        let start = partition as usize * width;
        let bytes = self.replicas.get(start..start + width).unwrap_or_default();
        self.read(bytes)
            .take_while(|index| *index != NOBODY)
            .map(|index| index as usize)
    }

    /// The entries of all lists: member indices, or [`NOBODY`].
    pub fn places(&self) -> Places<'_> {
        self.read(&self.replicas)
    }

    /// Collects [`Self::places`], several times faster than the iterator.
    pub fn unpacked(&self) -> Vec<u32> {
        if self.place_bytes != 2 {
            return self.places().collect();
        }
        let places = self.replicas.as_chunks().0.iter();
        places.map(|entry| widened(*entry)).collect()
    }

    /// A fast path for the usual table: returns a partition's replicas if lists have `N` two-byte
    /// entries and this one has no padding.
    #[inline]
    pub fn whole_list<const N: usize>(&self, partition: u32) -> Option<[usize; N]> {
        if self.place_bytes != 2 || usize::from(self.length) != N {
            return None;
        }
        let lists = self.replicas.as_chunks::<2>().0.as_chunks::<N>().0;
        let list = lists.get(partition as usize)?.map(u16::from_le_bytes);
        // Padding is always at the end.
        (list.last() != Some(&u16::MAX)).then(|| list.map(usize::from))
    }

    #[inline]
    fn read<'a>(&self, bytes: &'a [u8]) -> Places<'a> {
        Places {
            bytes,
            place_bytes: self.place_bytes,
        }
    }

    /// The size of the lists, in bytes.
    pub fn size(&self) -> usize {
        self.replicas.len()
    }

    /// Whether the region has no replicas.
    pub fn is_empty(&self) -> bool {
        self.replicas.iter().all(|byte| *byte == u8::MAX)
    }

    /// Replaces a partition's list.
    pub fn set(&mut self, partition: u32, list: &[u32]) {
        if list.len() > usize::from(self.length) {
            self.widen(list.len());
        }
        let width = self.list_bytes();
        let place_bytes = usize::from(self.place_bytes);
        let start = partition as usize * width;
        let places = self.replicas.get_mut(start..start + width);
        let places = places
            .unwrap_or_default()
            .chunks_exact_mut(place_bytes.max(1));
        let padded = list.iter().copied().chain(std::iter::repeat(NOBODY));
        for (entry, index) in places.zip(padded) {
            debug_assert!(index == NOBODY || index >> (8 * place_bytes) == 0);
            entry.copy_from_slice(&index.to_le_bytes()[..place_bytes]);
        }
    }

    /// Pads every list to `length` entries.
    fn widen(&mut self, length: usize) {
        let before = self.list_bytes();
        let after = length * usize::from(self.place_bytes);
        let mut replicas = Vec::with_capacity(self.replicas.len() / before.max(1) * after);
        for list in self.replicas.chunks_exact(before.max(1)) {
            replicas.extend_from_slice(list);
            replicas.extend(std::iter::repeat_n(u8::MAX, after - before));
        }
        self.replicas = replicas;
        // Lists have at most `REPLICAS_MAX` entries.
        self.length = length as u8;
    }

    /// Splits every partition into two halves, which inherit its list.
    pub(super) fn halve(&mut self) {
        let lists = self.replicas.chunks_exact(self.list_bytes().max(1));
        let halves = lists.flat_map(|list| [list, list]);
        self.replicas = halves.flatten().copied().collect();
    }

    /// Maps member indices through `index`. `members` is the new member count.
    pub(super) fn renumber(&mut self, members: usize, index: &impl Fn(u32) -> u32) {
        let other = |entry| match entry {
            NOBODY => NOBODY,
            entry => index(entry),
        };
        if self.place_bytes == 2 && place_bytes(members) == 2 {
            for entry in self.replicas.as_chunks_mut::<2>().0 {
                *entry = narrow(other(widened(*entry)));
            }
        } else {
            let places = self.places().map(other);
            *self = Self::new(&self.region, self.length, members, places);
        }
    }

    /// Checks the table's dimensions for a view of `members` nodes.
    pub(super) fn validate_size(&self, partitions: u32, members: usize) -> Result<(), String> {
        let Self { region, length, .. } = self;
        if !(1..=REPLICAS_MAX).contains(&usize::from(*length)) {
            return Err(format!(
                "region `{region}`: preference lists have length {length}; expected 1 to \
                 {REPLICAS_MAX}"
            ));
        }
        let wanted = place_bytes(members);
        if self.place_bytes != wanted {
            return Err(format!(
                "region `{region}`: table entries have {} bytes; with {members} nodes they must \
                 have {wanted}",
                self.place_bytes,
            ));
        }
        if self.replicas.len() != partitions as usize * self.list_bytes() {
            return Err(format!(
                "region `{region}`: invalid table size of {} bytes",
                self.replicas.len()
            ));
        }
        Ok(())
    }

    /// Checks one partition's list. The table must have passed [`Self::validate_size`].
    pub(super) fn validate_list(
        &self,
        partition: u32,
        in_region: impl Fn(u32) -> bool,
    ) -> Result<(), String> {
        let mut list = [NOBODY; REPLICAS_MAX];
        let width = self.list_bytes();
        let start = partition as usize * width;
        let bytes = self.replicas.get(start..start + width).unwrap_or_default();
        for (replica, entry) in list.iter_mut().zip(self.read(bytes)) {
            *replica = entry;
        }
        let count = list.iter().position(|index| *index == NOBODY);
        let (list, rest) = list.split_at(count.unwrap_or(list.len()));
        if !is_list(list, in_region) || rest.iter().any(|index| *index != NOBODY) {
            return Err(format!(
                "region `{}`: invalid preference list for partition {partition}",
                self.region
            ));
        }
        Ok(())
    }
}

/// Consecutive entries of a table: member indices, or [`NOBODY`].
#[derive(Clone, Debug)]
pub struct Places<'a> {
    bytes: &'a [u8],
    place_bytes: u8,
}

impl ExactSizeIterator for Places<'_> {}

impl Iterator for Places<'_> {
    type Item = u32;

    #[inline]
    fn next(&mut self) -> Option<u32> {
        // Splitting by a constant length avoids a division.
        if self.place_bytes == 2 {
            let (entry, rest) = self.bytes.split_first_chunk()?;
            self.bytes = rest;
            return Some(widened(*entry));
        }
        let ([low, middle, high], rest) = self.bytes.split_first_chunk()?;
        self.bytes = rest;
        let entry = u32::from_le_bytes([*low, *middle, *high, 0]);
        Some(if entry == NOBODY >> 8 { NOBODY } else { entry })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let places = match self.place_bytes {
            2 => self.bytes.len() / 2,
            _ => self.bytes.len() / 3,
        };
        (places, Some(places))
    }
}

/// The size of an entry in a view of `members` nodes. All ones is reserved for [`NOBODY`].
fn place_bytes(members: usize) -> u8 {
    if members <= usize::from(u16::MAX) {
        2
    } else {
        // Three bytes cover `MEMBERS_MAX`.
        3
    }
}

#[inline]
fn widened(entry: [u8; 2]) -> u32 {
    match u16::from_le_bytes(entry) {
        u16::MAX => NOBODY,
        entry => entry.into(),
    }
}

fn narrow(entry: u32) -> [u8; 2] {
    let [low, high, ..] = entry.to_le_bytes();
    [low, high]
}
