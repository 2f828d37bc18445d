//! One entry of the record cache.

use annulet_replica::storage::Family;
use bytes::{Bytes, BytesMut};
use quick_cache::Weighter;

/// A slot's overhead in the cache's table and in the allocator.
const SLOT_BYTES: usize = 112;
/// The longest key and record that are packed. Copying a longer one costs more than sharing it.
const PACKED_BYTES_MAX: usize = 8 << 10;
/// The bytes before a packed key: its length, and whether a record follows.
const HEAD_BYTES: usize = 3;

/// A key and what is stored under it. Slots are found by the hash of the key alone. The time of a
/// lookup is mostly misses of the CPU cache, so a short record shares one allocation with its key.
#[derive(Debug)]
pub(super) enum Slot {
    /// A head, a key of [`Family::Records`], and its record if it has one.
    Packed(Box<[u8]>),
    Shared(Box<(Family, Bytes, Option<Bytes>)>),
}

impl Slot {
    pub(super) fn new(family: Family, key: &Bytes, entry: Option<&Bytes>) -> Self {
        match pieces(family, key, entry) {
            Some((head, record)) => Self::Packed([&head, &key[..], record].concat().into()),
            None => Self::Shared(Box::new((family, key.clone(), entry.cloned()))),
        }
    }

    /// Puts another entry into the same memory, if it has the same length.
    pub(super) fn overwrite(&mut self, family: Family, key: &Bytes, entry: Option<&Bytes>) -> bool {
        let (Self::Packed(packed), Some((head, record))) = (self, pieces(family, key, entry))
        else {
            return false;
        };
        let fits = packed.len() == HEAD_BYTES + key.len() + record.len();
        if fits {
            let (start, rest) = packed.split_at_mut(HEAD_BYTES + key.len());
            start[..HEAD_BYTES].copy_from_slice(&head);
            start[HEAD_BYTES..].copy_from_slice(key);
            rest.copy_from_slice(record);
        }
        fits
    }

    /// Starts loading a packed slot into the CPU cache, and returns its length.
    pub(super) fn prefetch(&self) -> usize {
        let Self::Packed(packed) = self else { return 0 };
        let lines = packed.iter().step_by(64).take(4).chain(packed.last());
        std::hint::black_box(lines.fold(0, |all, byte| all ^ byte));
        packed.len()
    }

    /// The entry, unless the slot belongs to another key with the same hash. A packed one is copied
    /// through `buffer`.
    pub(super) fn entry(
        &self,
        family: Family,
        key: &[u8],
        buffer: &mut BytesMut,
    ) -> Option<Option<Bytes>> {
        match self {
            Self::Packed(packed) => {
                let (&[high, low, has_record], rest) = packed.split_first_chunk()?;
                let (own, record) =
                    rest.split_at_checked(u16::from_be_bytes([high, low]).into())?;
                let mut copy = || {
                    buffer.extend_from_slice(record);
                    buffer.split().freeze()
                };
                (family == Family::Records && own == key).then(|| (has_record != 0).then(&mut copy))
            }
            Self::Shared(own) => (own.0 == family && own.1 == key).then(|| own.2.clone()),
        }
    }
}

/// The head and the record of a packed slot. `None`: the entry is not packed.
fn pieces<'a>(
    family: Family,
    key: &Bytes,
    entry: Option<&'a Bytes>,
) -> Option<([u8; HEAD_BYTES], &'a [u8])> {
    let record = entry.map_or(&[][..], |record| record);
    let [high, low] = u16::try_from(key.len()).ok()?.to_be_bytes();
    let is_packed = family == Family::Records && key.len() + record.len() <= PACKED_BYTES_MAX;
    is_packed.then_some(([high, low, u8::from(entry.is_some())], record))
}

/// Weighs slots by their memory.
#[derive(Clone, Debug)]
pub(super) struct Bytewise;

impl Weighter<u64, Slot> for Bytewise {
    fn weight(&self, _: &u64, slot: &Slot) -> u64 {
        let bytes = match slot {
            Slot::Packed(packed) => packed.len(),
            Slot::Shared(own) => SLOT_BYTES + own.1.len() + own.2.as_ref().map_or(0, Bytes::len),
        };
        (SLOT_BYTES + bytes) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_gives_its_last_entry_and_only_for_its_own_key() {
        let key = Bytes::from("ab");
        let buffer = &mut BytesMut::new();
        let lengths = [
            None,
            Some(0),
            Some(1),
            Some(1),
            Some(PACKED_BYTES_MAX),
            None,
        ];
        let families = [Family::Records, Family::Values];
        for (family, other) in families.into_iter().zip(families.into_iter().rev()) {
            let mut slot = Slot::new(Family::Records, &"xy".into(), None);
            for (byte, length) in (0..).zip(lengths) {
                let entry = length.map(|length| Bytes::from(vec![byte; length]));
                if !slot.overwrite(family, &key, entry.as_ref()) {
                    slot = Slot::new(family, &key, entry.as_ref());
                }
                assert_eq!(slot.entry(family, &key, buffer), Some(entry));
                for (family, key) in [(family, &b"a"[..]), (family, b"xy"), (other, b"ab")] {
                    assert_eq!(slot.entry(family, key, buffer), None);
                }
            }
        }
    }
}
