//! Hashes.

use super::string::{add_float, add_integer};
use super::{Access, Key, nullable, wrong_type};
use crate::Reply;
use crate::number::Float;
use crate::pattern::Pattern;
use crate::value::{HASH_BYTES_MAX, Hash, Value};
use bytes::Bytes;
use rand::SeedableRng;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;

/// An operation that fails on a string.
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

impl Key {
    pub(super) fn apply_to_hash(&mut self, operation: &HashOperation) -> Result<Reply, Reply> {
        let mut hash = match self.value.take() {
            None => Hash::default(),
            Some(Value::Hash(hash)) => hash,
            string @ Some(Value::String(_)) => {
                self.value = string;
                return Err(wrong_type());
            }
        };
        let reply = self.apply_to_fields(&mut hash, operation);
        if hash.is_empty() {
            self.expires_at_ms = None;
        } else {
            self.value = Some(Value::Hash(hash));
        }
        reply
    }

    fn apply_to_fields(
        &mut self,
        hash: &mut Hash,
        operation: &HashOperation,
    ) -> Result<Reply, Reply> {
        Ok(match operation {
            HashOperation::Get(field) => nullable(hash.get(field)),
            HashOperation::GetMany(fields) => array(fields.iter().map(|f| nullable(hash.get(f)))),
            HashOperation::GetAll => Reply::Map(hash.pairs().map(pair).collect()),
            HashOperation::Fields => array(hash.pairs().map(|(field, _)| bulk(field))),
            HashOperation::Values => array(hash.pairs().map(|(_, value)| bulk(value))),
            HashOperation::Length => Reply::count(hash.len()),
            HashOperation::Exists(field) => Reply::Integer(hash.get(field).is_some().into()),
            HashOperation::ValueLength(field) => {
                Reply::count(hash.get(field).map_or(0, Bytes::len))
            }
            HashOperation::Scan {
                pattern,
                with_values,
            } => self.scan(hash, pattern, *with_values),
            HashOperation::Random { count, with_values } => self.sample(hash, *count, *with_values),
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
            HashOperation::Delete(fields) => {
                let removed = fields.iter().filter(|field| hash.remove(field)).count();
                self.is_written |= removed > 0;
                Reply::count(removed)
            }
            HashOperation::Increment(field, by) => {
                let sum = add_integer(hash.get(field), *by, "ERR hash value is not an integer")?;
                self.insert(hash, &[(field.clone(), sum.to_string().into())])?;
                Reply::Integer(sum)
            }
            HashOperation::IncrementFloat(field, by) => {
                let sum = add_float(hash.get(field), *by, "ERR hash value is not a float")?;
                self.insert(hash, &[(field.clone(), sum.clone())])?;
                Reply::Bulk(sum)
            }
        })
    }

    fn insert(&mut self, hash: &mut Hash, pairs: &[(Bytes, Bytes)]) -> Result<usize, Reply> {
        let added = hash.insert_all(pairs).ok_or_else(|| {
            Reply::error(format!(
                "ERR the hash would exceed {HASH_BYTES_MAX} bytes: split it across several keys"
            ))
        })?;
        self.is_written = true;
        Ok(added)
    }

    fn scan(&mut self, hash: &Hash, pattern: &Pattern, with_values: bool) -> Reply {
        self.work_bytes += hash.bytes();
        let (matcher, mut items) = (pattern.compile(), Vec::new());
        for (field, value) in hash.pairs().filter(|(field, _)| matcher.matches(field)) {
            items.push(bulk(field));
            items.extend(with_values.then(|| bulk(value)));
        }
        Reply::Array(vec![Reply::bulk("0"), Reply::Array(items)])
    }

    fn sample(&mut self, hash: &Hash, count: Option<i64>, with_values: bool) -> Reply {
        self.work_bytes += hash.bytes();
        let random = &mut ChaCha8Rng::seed_from_u64(self.context.seed);
        // Each call in a transaction draws different numbers.
        random.set_stream(self.work_bytes as u64);
        let all = Vec::from_iter(hash.pairs());
        let chosen: Vec<_> = match count {
            None => return nullable(all.choose(random).map(|(field, _)| *field)),
            Some(count @ 0..) => all.choose_multiple(random, count as usize).collect(),
            Some(count) => (count..0).map_while(|_| all.choose(random)).collect(),
        };
        if with_values {
            return Reply::Pairs(chosen.into_iter().copied().map(pair).collect());
        }
        array(chosen.into_iter().map(|(field, _)| bulk(field)))
    }
}

fn array(items: impl Iterator<Item = Reply>) -> Reply {
    Reply::Array(items.collect())
}

fn bulk(value: &Bytes) -> Reply {
    Reply::Bulk(value.clone())
}

fn pair((field, value): (&Bytes, &Bytes)) -> (Reply, Reply) {
    (bulk(field), bulk(value))
}
