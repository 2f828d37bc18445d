//! Hashes and sets.

use super::string::{add_float, add_integer};
use super::{Access, Key, wrong_type};
use crate::number::Float;
use crate::pattern::Pattern;
use crate::value::{Collection, Kind, Value};
use crate::{Reason, Reply};
use bytes::Bytes;
use rand::SeedableRng;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;

type Result<T = Reply> = std::result::Result<T, Reply>;

/// An operation that fails unless the key is a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HashOperation {
    Get(Bytes),
    GetMany(Vec<Bytes>),
    GetAll,
    Fields,
    Values,
    Length,
    Exists(Bytes),
    ValueLength(Bytes),
    /// Returns all matches in one page, as Redis does for a small hash.
    Scan {
        pattern: Pattern,
        with_values: bool,
    },
    /// A negative count allows repeats.
    Random {
        count: Option<i64>,
        with_values: bool,
    },
    Set {
        pairs: Vec<(Bytes, Bytes)>,
        returns_count: bool,
    },
    SetIfAbsent(Bytes, Bytes),
    Delete(Vec<Bytes>),
    Increment(Bytes, i64),
    IncrementFloat(Bytes, Float),
}

impl HashOperation {
    pub(super) fn access(&self) -> Access {
        match self {
            Self::Get(_)
            | Self::GetMany(_)
            | Self::GetAll
            | Self::Fields
            | Self::Values
            | Self::Length
            | Self::Exists(_)
            | Self::ValueLength(_)
            | Self::Scan { .. }
            | Self::Random { .. } => Access::Read,
            Self::Set { .. }
            | Self::SetIfAbsent(..)
            | Self::Delete(_)
            | Self::Increment(..)
            | Self::IncrementFloat(..) => Access::Modify,
        }
    }
}

/// An operation that fails unless the key is a set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetOperation {
    Contains(Bytes),
    ContainsMany(Vec<Bytes>),
    All,
    Length,
    /// Returns all matches in one page.
    Scan(Pattern),
    /// A negative count allows repeats.
    Random(Option<i64>),
    Add(Vec<Bytes>),
    Remove(Vec<Bytes>),
    Pop(Option<i64>),
}

impl SetOperation {
    pub(super) fn access(&self) -> Access {
        match self {
            Self::Contains(_)
            | Self::ContainsMany(_)
            | Self::All
            | Self::Length
            | Self::Scan(_)
            | Self::Random(_) => Access::Read,
            Self::Add(_) | Self::Remove(_) | Self::Pop(_) => Access::Modify,
        }
    }
}

impl Key {
    pub(super) fn apply_to_hash(&mut self, operation: &HashOperation) -> Result {
        self.with_collection(Kind::Hash, |key, hash| key.apply_to_fields(hash, operation))
    }

    pub(super) fn apply_to_set(&mut self, operation: &SetOperation) -> Result {
        self.with_collection(Kind::Set, |key, set| key.apply_to_members(set, operation))
    }

    fn with_collection(
        &mut self,
        kind: Kind,
        apply: impl FnOnce(&mut Self, &mut Collection) -> Result,
    ) -> Result {
        let mut collection = match self.value.take() {
            None => Collection::new(kind),
            Some(Value::Collection(collection)) if collection.kind() == kind => collection,
            other => {
                self.value = other;
                return Err(wrong_type());
            }
        };
        let reply = apply(self, &mut collection);
        if collection.len() == 0 {
            self.expires_at_ms = None;
        } else {
            self.value = Some(Value::Collection(collection));
        }
        reply
    }

    fn apply_to_fields(&mut self, hash: &mut Collection, operation: &HashOperation) -> Result {
        let get = |field: &Bytes| hash.get(field).map_or(Reply::Null, Reply::Bulk);
        Ok(match operation {
            HashOperation::Get(field) => get(field),
            HashOperation::GetMany(fields) => Reply::Array(fields.iter().map(get).collect()),
            HashOperation::GetAll => Reply::Map(self.list(hash, hash.positions(), pair)?),
            HashOperation::Fields => Reply::Array(self.list(hash, hash.positions(), field)?),
            HashOperation::Values => Reply::Array(self.list(hash, hash.positions(), value)?),
            HashOperation::Length => Reply::count(hash.len()),
            HashOperation::Exists(field) => contains(hash, field),
            HashOperation::ValueLength(field) => {
                Reply::count(hash.get(field).map_or(0, |value| value.len()))
            }
            HashOperation::Scan {
                pattern,
                with_values,
            } => self.scan(hash, pattern, *with_values)?,
            HashOperation::Random { count, with_values } => {
                self.random(hash, *count, *with_values)?
            }
            HashOperation::Set {
                pairs,
                returns_count,
            } => {
                let added = Reply::count(self.insert(hash, pairs)?);
                if *returns_count { added } else { Reply::OK }
            }
            HashOperation::SetIfAbsent(field, _) if hash.get(field).is_some() => Reply::Integer(0),
            HashOperation::SetIfAbsent(field, value) => {
                Reply::count(self.insert(hash, &[(field.clone(), value.clone())])?)
            }
            HashOperation::Delete(fields) => self.remove(hash, fields),
            HashOperation::Increment(field, by) => {
                let old = hash.get(field);
                let sum = add_integer(old.as_ref(), *by, "ERR hash value is not an integer")?;
                self.insert(hash, &[(field.clone(), sum.to_string().into())])?;
                Reply::Integer(sum)
            }
            HashOperation::IncrementFloat(field, by) => {
                let old = hash.get(field);
                let sum = add_float(old.as_ref(), *by, "ERR hash value is not a float")?;
                self.insert(hash, &[(field.clone(), sum.clone())])?;
                Reply::Bulk(sum)
            }
        })
    }

    fn apply_to_members(&mut self, set: &mut Collection, operation: &SetOperation) -> Result {
        Ok(match operation {
            SetOperation::Contains(member) => contains(set, member),
            SetOperation::ContainsMany(members) => {
                Reply::Array(members.iter().map(|member| contains(set, member)).collect())
            }
            SetOperation::All => Reply::Set(self.list(set, set.positions(), field)?),
            SetOperation::Length => Reply::count(set.len()),
            SetOperation::Scan(pattern) => self.scan(set, pattern, false)?,
            SetOperation::Random(count) => self.random(set, *count, false)?,
            SetOperation::Add(members) => {
                let new = members.iter().filter(|member| set.get(member).is_none());
                let new = Vec::from_iter(new.map(|member| (member.clone(), Bytes::new())));
                Reply::count(self.insert(set, &new)?)
            }
            SetOperation::Remove(members) => self.remove(set, members),
            SetOperation::Pop(count) => {
                let chosen = self.sample(set, count.unwrap_or(1));
                let members = self.list(set, chosen, |(member, _)| member)?;
                self.remove(set, &members);
                let mut replies = members.into_iter().map(Reply::Bulk);
                match count {
                    Some(_) => Reply::Set(replies.collect()),
                    None => replies.next().unwrap_or(Reply::Null),
                }
            }
        })
    }

    fn insert(&mut self, collection: &mut Collection, pairs: &[(Bytes, Bytes)]) -> Result<usize> {
        let kind = collection.kind().name();
        let limit = self.context.rules.value_bytes_max;
        let added = collection.insert_all(pairs, limit).ok_or_else(|| {
            let why =
                format!("the {kind} would exceed {limit} bytes: split it across several keys");
            Reply::refusal(Reason::Limit, why)
        })?;
        self.is_written |= !pairs.is_empty();
        Ok(added)
    }

    fn remove(&mut self, collection: &mut Collection, fields: &[Bytes]) -> Reply {
        let removed = fields
            .iter()
            .filter(|field| collection.remove(field))
            .count();
        self.is_written |= removed > 0;
        Reply::count(removed)
    }

    /// Converts entries. It stops at the size limit, because short entries make a reply many times
    /// larger than the value.
    fn list<T>(
        &self,
        collection: &Collection,
        positions: impl IntoIterator<Item = usize>,
        convert: impl Fn((Bytes, Bytes)) -> T,
    ) -> Result<Vec<T>> {
        let mut items = Vec::new();
        for position in positions {
            items.push(convert(collection.entry(position)));
            self.check_output(size_of_val(&items[..]))?;
        }
        Ok(items)
    }

    fn scan(&mut self, collection: &Collection, pattern: &Pattern, with_values: bool) -> Result {
        self.work_bytes += collection.bytes();
        let matcher = pattern.compile();
        let matching = collection.positions();
        let matching = matching.filter(|position| matcher.matches(&collection.entry(*position).0));
        let items = if with_values {
            let pairs = self.list(collection, matching, |entry| {
                <[Reply; 2]>::from(pair(entry))
            });
            pairs?.into_flattened()
        } else {
            self.list(collection, matching, field)?
        };
        Ok(Reply::Array(vec![Reply::bulk("0"), Reply::Array(items)]))
    }

    fn random(&mut self, collection: &Collection, count: Option<i64>, with_values: bool) -> Result {
        let chosen = self.sample(collection, count.unwrap_or(1));
        Ok(match count {
            None => self
                .list(collection, chosen, field)?
                .pop()
                .unwrap_or(Reply::Null),
            Some(_) if with_values => Reply::Pairs(self.list(collection, chosen, pair)?),
            Some(_) => Reply::Array(self.list(collection, chosen, field)?),
        })
    }

    /// The positions of random entries. A negative count allows repeats.
    fn sample(&mut self, collection: &Collection, count: i64) -> Vec<usize> {
        self.work_bytes += collection.bytes();
        let random = &mut ChaCha8Rng::seed_from_u64(self.next_seed());
        let all = Vec::from_iter(collection.positions());
        match usize::try_from(count) {
            Ok(count) => all.sample(random, count).copied().collect(),
            Err(_) => (count..0)
                .map_while(|_| all.choose(random).copied())
                .collect(),
        }
    }
}

fn contains(collection: &Collection, field: &[u8]) -> Reply {
    Reply::Integer(collection.get(field).is_some().into())
}

fn field(entry: (Bytes, Bytes)) -> Reply {
    let (field, _) = entry;
    Reply::Bulk(field)
}

fn value(entry: (Bytes, Bytes)) -> Reply {
    let (_, value) = entry;
    Reply::Bulk(value)
}

fn pair(entry: (Bytes, Bytes)) -> (Reply, Reply) {
    let (field, value) = entry;
    (Reply::Bulk(field), Reply::Bulk(value))
}
