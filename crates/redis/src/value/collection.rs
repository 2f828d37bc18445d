//! A hash or a set in memory: its stored bytes with an index, and the changes since.
//!
//! Every command decodes the whole value, so decoding copies nothing, and encoding copies the
//! unchanged entries in runs. A set is treated as a hash with empty values.

use super::MARKER;
use bytes::{Buf, BufMut, Bytes};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use std::collections::BTreeMap;
use std::rc::Rc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Hash,
    Set,
}

impl Kind {
    /// The name that `TYPE` returns.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::Set => "set",
        }
    }

    pub(super) fn of(stored: &[u8]) -> Option<Self> {
        let tags = stored.strip_prefix(MARKER)?;
        let mut kinds = [Self::Hash, Self::Set].into_iter();
        kinds.find(|kind| tags.starts_with(kind.tags()))
    }

    /// The type byte, and MessagePack's tag for a map or an array with a 32-bit count.
    fn tags(self) -> &'static [u8] {
        match self {
            Self::Hash => b"h\xdf",
            Self::Set => b"m\xdd",
        }
    }

    fn entry_bytes(self, field: &[u8], value: &[u8]) -> usize {
        let bytes = |item: &[u8]| 1 + length_bytes(item) + item.len();
        bytes(field) + if self == Self::Hash { bytes(value) } else { 0 }
    }
}

/// Builds a stored hash or set, one entry at a time.
pub struct Encoder {
    kind: Kind,
    stored: Vec<u8>,
    count: usize,
}

impl Encoder {
    pub fn new(kind: Kind) -> Self {
        let stored = [MARKER, kind.tags(), &[0; 4]].concat();
        Self {
            kind,
            stored,
            count: 0,
        }
    }

    /// Appends a field, or a member of a set, which has no value.
    pub fn push(&mut self, field: &[u8], value: &[u8]) {
        for item in [Some(field), (self.kind == Kind::Hash).then_some(value)]
            .into_iter()
            .flatten()
        {
            let width = length_bytes(item);
            self.stored.put_u8(BIN_8 + width.ilog2() as u8);
            self.stored.put_uint(item.len() as u64, width);
            self.stored.put_slice(item);
        }
        self.count += 1;
    }

    pub fn bytes(&self) -> usize {
        self.stored.len()
    }

    /// The value without repeated fields, which keep their last value. `None` if it is empty.
    pub fn finish(self) -> Option<Bytes> {
        Some(Collection::decode(&self.into_bytes(), 0)?.encode())
    }

    fn into_bytes(mut self) -> Bytes {
        let count = (self.count as u32).to_be_bytes();
        self.stored[HEADER_BYTES - count.len()..HEADER_BYTES].copy_from_slice(&count);
        self.stored.into()
    }
}

/// Entries keep their insertion order, as in Redis's small hashes. An entry's *position* is its
/// offset in the stored bytes, and a higher number for an added one.
#[derive(Clone, Debug)]
pub(crate) struct Collection {
    base: Rc<Base>,
    /// The entries that differ from the stored ones, by position. `None`: it was removed.
    changed: BTreeMap<usize, Option<(Bytes, Bytes)>>,
    /// The positions of the added fields.
    added: BTreeMap<Bytes, usize>,
    len: usize,
    /// The size of the encoded value.
    bytes: usize,
}

#[derive(Debug)]
struct Base {
    kind: Kind,
    stored: Bytes,
    offsets: HashTable<u32>,
    seed: u64,
}

impl Collection {
    pub(crate) fn new(kind: Kind) -> Self {
        let stored = Encoder::new(kind).into_bytes();
        let offsets = HashTable::new();
        Self::of(
            Base {
                kind,
                stored,
                offsets,
                seed: 0,
            },
            0,
        )
    }

    /// `None` if the value is not a well-formed collection with at least one entry.
    pub(super) fn decode(stored: &Bytes, seed: u64) -> Option<Self> {
        let kind = Kind::of(stored)?;
        let count = stored.get(HEADER_BYTES - 4..)?.try_get_u32().ok()? as usize;
        let mut offsets = HashTable::with_capacity(count.min(stored.len() / 2));
        let field_at = |offset: &u32| parse(kind, stored, *offset as usize).unwrap_or_default().0;
        let hash = |field| xxh3_64_with_seed(field, seed);
        let mut offset = HEADER_BYTES;
        let mut repeated = Vec::new();
        for _ in 0..count {
            let (field, _, end) = parse(kind, stored, offset)?;
            match offsets.entry(
                hash(field),
                |at| field_at(at) == field,
                |at| hash(field_at(at)),
            ) {
                Entry::Vacant(vacant) => drop(vacant.insert(u32::try_from(offset).ok()?)),
                Entry::Occupied(_) => repeated.push(offset),
            }
            offset = end;
        }
        if count == 0 || offset != stored.len() {
            return None;
        }
        let stored = stored.clone();
        let mut collection = Self::of(
            Base {
                kind,
                stored,
                offsets,
                seed,
            },
            count,
        );
        for position in repeated {
            let (field, value) = collection.entry(position);
            collection.remove_at(position);
            collection.insert(&field, &value);
        }
        Some(collection)
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut encoder = Encoder::new(self.kind());
        let stored = &self.base.stored;
        encoder.stored.reserve_exact(self.bytes - HEADER_BYTES);
        let mut copied = HEADER_BYTES;
        for (&position, entry) in &self.changed {
            encoder
                .stored
                .put_slice(&stored[copied..position.min(stored.len())]);
            copied = self
                .base
                .parse(position)
                .map_or(stored.len(), |(.., end)| end);
            if let Some((field, value)) = entry {
                encoder.push(field, value);
            }
        }
        encoder.stored.put_slice(&stored[copied..]);
        encoder.count = self.len;
        encoder.into_bytes()
    }

    pub(crate) fn kind(&self) -> Kind {
        self.base.kind
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<Bytes> {
        Some(self.entry(self.position(field)?).1)
    }

    /// The positions of all entries, in order.
    pub(crate) fn positions(&self) -> impl Iterator<Item = usize> {
        let next = |offset: &usize| Some(self.base.parse(*offset)?.2);
        let end = self.base.stored.len();
        let stored = std::iter::successors(Some(HEADER_BYTES), next);
        let stored = stored.filter(move |offset| *offset < end && !self.is_removed(*offset));
        stored.chain(self.changed.range(end..).map(|(position, _)| *position))
    }

    /// The field and the value at one of [`Self::positions`].
    pub(crate) fn entry(&self, position: usize) -> (Bytes, Bytes) {
        if let Some(Some(entry)) = self.changed.get(&position) {
            return entry.clone();
        }
        let (field, value, _) = self.base.parse(position).unwrap_or_default();
        (
            self.base.stored.slice_ref(field),
            self.base.stored.slice_ref(value),
        )
    }

    /// Returns the number of new fields. `None`: the value would exceed `bytes_max`, and is
    /// unchanged.
    pub(crate) fn insert_all(
        &mut self,
        pairs: &[(Bytes, Bytes)],
        bytes_max: usize,
    ) -> Option<usize> {
        let mut latest = BTreeMap::new();
        let mut bytes = self.bytes;
        for (field, value) in pairs {
            let new = self.kind().entry_bytes(field, value);
            let old = latest.insert(&field[..], new);
            bytes += new;
            bytes -= old
                .or_else(|| Some(self.bytes_at(self.position(field)?)))
                .unwrap_or(0);
        }
        if bytes > bytes_max {
            return None;
        }
        let before = self.len;
        pairs
            .iter()
            .for_each(|(field, value)| self.insert(field, value));
        Some(self.len - before)
    }

    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        let position = self.position(field);
        position.map(|position| self.remove_at(position)).is_some()
    }

    fn of(base: Base, len: usize) -> Self {
        Self {
            bytes: base.stored.len(),
            base: Rc::new(base),
            changed: BTreeMap::new(),
            added: BTreeMap::new(),
            len,
        }
    }

    fn position(&self, field: &[u8]) -> Option<usize> {
        if let Some(position) = self.added.get(field) {
            return Some(*position);
        }
        let Base { offsets, seed, .. } = &*self.base;
        let has_field = |at: &u32| {
            self.base
                .parse(*at as usize)
                .is_some_and(|one| one.0 == field)
        };
        let offset = *offsets.find(xxh3_64_with_seed(field, *seed), has_field)? as usize;
        (!self.is_removed(offset)).then_some(offset)
    }

    fn is_removed(&self, position: usize) -> bool {
        self.changed.get(&position) == Some(&None)
    }

    fn bytes_at(&self, position: usize) -> usize {
        match self.changed.get(&position) {
            Some(Some((field, value))) => self.kind().entry_bytes(field, value),
            _ => self
                .base
                .parse(position)
                .map_or(0, |(.., end)| end - position),
        }
    }

    fn insert(&mut self, field: &Bytes, value: &Bytes) {
        let position = match self.position(field) {
            Some(position) => {
                self.bytes -= self.bytes_at(position);
                position
            }
            None => {
                let after = self.changed.keys().next_back().map_or(0, |last| last + 1);
                let position = after.max(self.base.stored.len());
                self.added.insert(field.clone(), position);
                self.len += 1;
                position
            }
        };
        self.bytes += self.kind().entry_bytes(field, value);
        self.changed
            .insert(position, Some((field.clone(), value.clone())));
    }

    fn remove_at(&mut self, position: usize) {
        self.bytes -= self.bytes_at(position);
        self.len -= 1;
        if position < self.base.stored.len() {
            self.changed.insert(position, None);
        } else if let Some(Some((field, _))) = self.changed.remove(&position) {
            self.added.remove(&field);
        }
    }
}

impl Base {
    fn parse(&self, offset: usize) -> Option<(&[u8], &[u8], usize)> {
        parse(self.kind, &self.stored, offset)
    }
}

/// The field and the value at an offset, and the offset of the next entry.
fn parse(kind: Kind, stored: &[u8], offset: usize) -> Option<(&[u8], &[u8], usize)> {
    let mut rest = stored.get(offset..)?;
    let field = take_binary(&mut rest)?;
    let value = match kind {
        Kind::Hash => take_binary(&mut rest)?,
        Kind::Set => &[],
    };
    Some((field, value, stored.len() - rest.len()))
}

fn take_binary<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let tag = rest
        .split_off_first()
        .filter(|tag| (BIN_8..=BIN_32).contains(tag))?;
    let digits = rest.split_off(..1 << (tag - BIN_8))?;
    let length = digits
        .iter()
        .fold(0, |length, digit| length << 8 | usize::from(*digit));
    rest.split_off(..length)
}

fn length_bytes(item: &[u8]) -> usize {
    match item.len() {
        0..=0xff => 1,
        0x100..=0xffff => 2,
        _ => 4,
    }
}

const BIN_8: u8 = 0xc4;
const BIN_32: u8 = 0xc6;
const HEADER_BYTES: usize = MARKER.len() + 6;
