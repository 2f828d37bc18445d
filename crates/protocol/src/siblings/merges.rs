//! The built-in merges of siblings, which behave the same in every client language.
//!
//! The next write stores the merged value, so the result must not depend on which client merges, in
//! which order or how often. Each merge is commutative, associative and idempotent.
//!
//! | name | value format | result |
//! |---|---|---|
//! | `union` | a MessagePack list of byte strings | the sorted union |
//! | `max` | any bytes | the bytewise greatest |
//! | `counter` | a MessagePack list of (writer, sequence, sum) | each writer's highest sequence |
//! | `lww` | any bytes | the value with the newest dot |

mod writers;

pub use writers::Writers;

use super::{Dot, Sibling};
use crate::bounded;
use crate::codec::{self, DecodeError};
use crate::ids::{Incarnation, OpId};
use crate::names::named;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

named! {
    /// A built-in merge, which reads apply to combine a key's siblings into one value.
    ///
    /// ```
    /// # use annulet_protocol::siblings::merges::Merge;
    /// assert_eq!("union".parse(), Ok(Merge::Union));
    /// assert_eq!(Merge::Counter.as_str(), "counter");
    /// ```
    pub enum Merge {
        /// The union of the values, each of which is a [`Set`].
        Union = "union",
        /// The greatest value, compared byte by byte.
        Max = "max",
        /// Combines [`Counter`] values, and keeps every writer's increments.
        Counter = "counter",
        /// Last write wins: the value with the newest timestamp.
        Lww = "lww",
    }
}

/// The maximum number of elements in a set.
pub const ELEMENTS_MAX: usize = 65_536;
/// The maximum number of writers of a counter. Further writers are refused, because dropping one
/// would lose its sum.
pub const WRITERS_MAX: usize = 256;
/// The writer limit of a merged counter. It is higher because writers can join concurrently.
pub const WRITERS_MERGED_MAX: usize = 4_096;

/// An error in merging, encoding, decoding or updating a set or counter. After a failed merge the
/// siblings are unchanged, and the application can merge them itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MergeError {
    /// A value is not in the format that the merge requires.
    #[error("the value is not a valid {kind}: {why}")]
    Malformed {
        /// The merge.
        kind: Merge,
        /// The decoding error.
        why: String,
    },
    /// The value would exceed a limit.
    #[error("the merged {kind} would have {count} {what}, at most {most}")]
    TooMany {
        /// The merge.
        kind: Merge,
        /// The counted items: `elements` or `writers`.
        what: &'static str,
        /// Their number.
        count: usize,
        /// The limit.
        most: usize,
    },
}

impl Merge {
    /// Merges siblings into one value. Returns `None` if there are none.
    ///
    /// # Errors
    /// If a value is not in the merge's format, or the result would exceed a limit.
    pub fn apply<'a>(
        self,
        siblings: impl IntoIterator<Item = &'a Sibling>,
    ) -> Result<Option<Bytes>, MergeError> {
        let siblings: Vec<_> = siblings.into_iter().collect();
        if siblings.is_empty() {
            return Ok(None);
        }
        let values = siblings.iter().map(|sibling| &sibling.write.value);
        match self {
            Self::Union => {
                let sets = values.map(|value| Set::decode(value));
                let all = sets.collect::<Result<Vec<_>, _>>()?;
                let all: BTreeSet<_> = all.into_iter().flat_map(|set| set.0).collect();
                Set(all).encode().map(Some)
            }
            Self::Max => Ok(values.max().cloned()),
            Self::Counter => {
                let mut merged = Counter::default();
                for value in values {
                    merged.take(&Counter::decode(value)?);
                }
                merged.encode().map(Some)
            }
            Self::Lww => {
                let last = siblings.iter().max_by_key(|sibling| lww_order(sibling));
                Ok(last.map(|sibling| sibling.write.value.clone()))
            }
        }
    }
}

/// The sort key of the `lww` merge: the newest dot's timestamp, then tie-breakers.
pub fn lww_order(sibling: &Sibling) -> (Option<(crate::timestamp::Stamp, Dot)>, OpId) {
    let dots = sibling.dots.iter().map(|m| (m.dot.stamp, m.dot));
    (dots.max(), sibling.write.op)
}

/// A set of up to 65,536 byte strings: the value type of a bucket with merge `union`.
///
/// ```
/// # use annulet_protocol::siblings::merges::Set;
/// let mut cart = Set::default();
/// cart.0.insert("apples".into());
/// // Encode the value to write it, and decode it after a read.
/// let value = cart.encode()?;
/// assert_eq!(Set::decode(&value)?, cart);
/// # Ok::<(), annulet_protocol::siblings::merges::MergeError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set(pub BTreeSet<Bytes>);

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct WireSet(#[serde(deserialize_with = "bounded::list::<ELEMENTS_MAX, _, _>")] Vec<Bytes>);

impl Set {
    /// Encodes the set as a value.
    ///
    /// # Errors
    /// If it has more than 65,536 elements.
    pub fn encode(&self) -> Result<Bytes, MergeError> {
        no_more(Merge::Union, "elements", self.0.len(), ELEMENTS_MAX)?;
        Ok(codec::encode(&WireSet(self.0.iter().cloned().collect())).into())
    }

    /// Decodes a value as a set.
    ///
    /// # Errors
    /// If it is not a list of byte strings, or has more than 65,536 elements.
    pub fn decode(bytes: &[u8]) -> Result<Self, MergeError> {
        let WireSet(list) = codec::decode(bytes).map_err(|e| malformed(Merge::Union, &e))?;
        no_more(Merge::Union, "elements", list.len(), ELEMENTS_MAX)?;
        Ok(Self(list.into_iter().collect()))
    }
}

/// A counter that keeps one sum per writer: the value type of a bucket with merge `counter`.
///
/// A counter supports 256 writers over its lifetime, and their slots are never reclaimed.
/// Concurrent writers may exceed that limit together, and a merge keeps up to 4,096 of them.
///
/// ```
/// # use annulet_protocol::{ids::Incarnation, siblings::merges::Counter};
/// // Each process picks its own random writer id, once.
/// let writer = Incarnation([7; 16]);
/// let mut likes = Counter::default();
/// likes.add(writer, 2)?;
/// likes.add(writer, -1)?;
/// // Encode the value to write it, and decode it after a read.
/// let value = likes.encode()?;
/// assert_eq!(Counter::decode(&value)?.total(), 1);
/// # Ok::<(), annulet_protocol::siblings::merges::MergeError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counter(BTreeMap<Incarnation, (u64, i64)>);

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct WireCounter(
    #[serde(deserialize_with = "bounded::list::<WRITERS_MERGED_MAX, _, _>")]
    Vec<(Incarnation, u64, i64)>,
);

impl Counter {
    /// The sum over all writers. It saturates at the bounds of `i64`.
    pub fn total(&self) -> i64 {
        let sum: i128 = self.0.values().map(|(_, sum)| i128::from(*sum)).sum();
        i64::try_from(sum).unwrap_or(if sum < 0 { i64::MIN } else { i64::MAX })
    }

    /// Adds `amount` on behalf of `writer`.
    ///
    /// Each addition must build on the writer's previous one, or increments are lost. If tasks may
    /// update a counter concurrently, use [`Writers::add`], which picks a safe writer.
    ///
    /// # Errors
    /// If the writer is new, and the counter has 256 or more. It is then unchanged.
    pub fn add(&mut self, writer: Incarnation, amount: i64) -> Result<(), MergeError> {
        if !self.0.contains_key(&writer) {
            no_more(Merge::Counter, "writers", self.0.len() + 1, WRITERS_MAX)?;
        }
        let (sequence, sum) = self.0.entry(writer).or_default();
        (*sequence, *sum) = (sequence.saturating_add(1), sum.saturating_add(amount));
        Ok(())
    }

    fn take(&mut self, other: &Self) {
        for (writer, theirs) in &other.0 {
            let own = self.0.entry(*writer).or_insert(*theirs);
            *own = (*own).max(*theirs);
        }
    }

    /// Encodes the counter as a value.
    ///
    /// # Errors
    /// If it has more than 4,096 writers.
    pub fn encode(&self) -> Result<Bytes, MergeError> {
        no_more(Merge::Counter, "writers", self.0.len(), WRITERS_MERGED_MAX)?;
        let entry =
            |(writer, (sequence, sum)): (&Incarnation, &(u64, i64))| (*writer, *sequence, *sum);
        Ok(codec::encode(&WireCounter(self.0.iter().map(entry).collect())).into())
    }

    /// Decodes a value as a counter.
    ///
    /// # Errors
    /// If it is not a counter, or has more than 4,096 writers.
    pub fn decode(bytes: &[u8]) -> Result<Self, MergeError> {
        let WireCounter(list) = codec::decode(bytes).map_err(|e| malformed(Merge::Counter, &e))?;
        no_more(Merge::Counter, "writers", list.len(), WRITERS_MERGED_MAX)?;
        let mut counter = Self::default();
        for (writer, sequence, sum) in list {
            counter.take(&Self(BTreeMap::from([(writer, (sequence, sum))])));
        }
        Ok(counter)
    }
}

fn malformed(kind: Merge, error: &DecodeError) -> MergeError {
    let why = error.to_string();
    MergeError::Malformed { kind, why }
}

fn no_more(kind: Merge, what: &'static str, count: usize, most: usize) -> Result<(), MergeError> {
    if count > most {
        Err(MergeError::TooMany {
            kind,
            what,
            count,
            most,
        })
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::siblings::{Actor, SiblingDot, Write};
    use crate::timestamp::Stamp;
    use proptest::prelude::*;

    fn sibling(sequence: u64, value: Bytes) -> Sibling {
        let op = OpId {
            sequence,
            ..OpId::default()
        };
        let actor = Actor {
            node: NodeId(1),
            incarnation: Incarnation([1; 16]),
            tenure: 1,
        };
        let dot = Dot {
            actor,
            stamp: Stamp::at(sequence),
        };
        Sibling {
            write: Write::seal(1, b"k", op, value, None),
            dots: vec![SiblingDot { dot, again: false }],
        }
    }

    fn merged(kind: Merge, values: &[Bytes]) -> Bytes {
        let siblings: Vec<_> = (0..).zip(values).collect();
        let siblings = siblings
            .iter()
            .map(|(at, value)| sibling(*at, (*value).clone()));
        let siblings: Vec<_> = siblings.collect();
        kind.apply(&siblings).unwrap().unwrap()
    }

    fn set(elements: &[&'static str]) -> Bytes {
        let elements = elements.iter().map(|element| Bytes::from(*element));
        Set(elements.collect()).encode().unwrap()
    }

    fn writer(number: u8) -> Incarnation {
        Incarnation([number; 16])
    }

    #[test]
    fn union_max_and_lww_merge_to_the_expected_value() {
        let sets = [set(&["b", "a"]), set(&[]), set(&["c", "a"])];
        assert_eq!(merged(Merge::Union, &sets), set(&["a", "b", "c"]));
        let values = ["b".into(), "ba".into(), "a".into()];
        assert_eq!(merged(Merge::Max, &values), "ba");
        assert_eq!(merged(Merge::Lww, &values), "a");
        assert_eq!(Merge::Union.apply(&[]), Ok(None));
    }

    #[test]
    fn counter_merge_keeps_concurrent_increments_and_total_saturates() {
        let mut first = Counter::default();
        first.add(writer(1), 5).unwrap();
        let mut second = first.clone();
        second.add(writer(2), -7).unwrap();
        first.add(writer(1), 1).unwrap();
        let values = [first.encode().unwrap(), second.encode().unwrap()];
        let both = Counter::decode(&merged(Merge::Counter, &values)).unwrap();
        assert_eq!(both.total(), 5 + 1 - 7);
        let mut most = Counter::default();
        most.add(writer(1), i64::MAX).unwrap();
        most.add(writer(2), 1).unwrap();
        assert_eq!(most.total(), i64::MAX);
    }

    #[test]
    fn malformed_values_and_too_many_writers_are_errors() {
        for kind in [Merge::Union, Merge::Counter] {
            let error = kind.apply(&[sibling(1, "text".into())]).unwrap_err();
            assert!(error.to_string().contains(kind.as_str()), "{error}");
        }
        let mut counter = Counter::default();
        let writers = (0..=WRITERS_MAX as u128).map(|n| Incarnation(n.to_be_bytes()));
        let refused = writers.filter(|writer| counter.add(*writer, 1).is_err());
        assert_eq!(refused.count(), 1);
        assert_eq!(counter.total(), WRITERS_MAX as i64);
        let part = |from: usize| {
            let mut counter = Counter::default();
            for n in from..from + 200 {
                let writer = Incarnation((n as u128).to_be_bytes());
                counter.add(writer, 1).unwrap();
            }
            sibling(from as u64, counter.encode().unwrap())
        };
        let parts: Vec<_> = (0..21).map(|number| part(number * 200)).collect();
        let error = Merge::Counter.apply(&parts).unwrap_err();
        assert!(error.to_string().contains("4200 writers"), "{error}");
        // Writers that joined concurrently still count, even beyond the limit.
        let merged = Merge::Counter.apply(&parts[..20]).unwrap().unwrap();
        assert_eq!(Counter::decode(&merged).unwrap().total(), 4_000);
        let mut crowded = Counter::decode(&merged).unwrap();
        let known = *crowded.0.keys().next().unwrap();
        assert!(crowded.add(known, 1).is_ok() && crowded.add(Incarnation([0xff; 16]), 1).is_err());
    }

    fn value(kind: Merge) -> BoxedStrategy<Bytes> {
        let bytes = prop::collection::vec(any::<u8>(), 0..4).prop_map(Bytes::from);
        match kind {
            Merge::Max | Merge::Lww => bytes.boxed(),
            Merge::Union => prop::collection::btree_set(bytes, 0..6)
                .prop_map(|elements| Set(elements).encode().unwrap())
                .boxed(),
            Merge::Counter => prop::collection::vec((0u8..4, -9i64..9), 0..8)
                .prop_map(|adds| {
                    let mut counter = Counter::default();
                    for (by, amount) in adds {
                        counter.add(writer(by), amount).unwrap();
                    }
                    counter.encode().unwrap()
                })
                .boxed(),
        }
    }

    fn values() -> impl Strategy<Value = (Merge, Vec<Bytes>)> {
        let kinds = [Merge::Union, Merge::Max, Merge::Counter];
        prop::sample::select(kinds.to_vec())
            .prop_flat_map(|kind| (Just(kind), prop::collection::vec(value(kind), 3)))
    }

    proptest! {
        #[test]
        fn merges_are_commutative_associative_and_idempotent((kind, values) in values()) {
            let [a, b, c] = [0, 1, 2].map(|at| values[at].clone());
            let two = |a: &Bytes, b: &Bytes| merged(kind, &[a.clone(), b.clone()]);
            let ab = two(&a, &b);
            prop_assert_eq!(&ab, &two(&b, &a));
            prop_assert_eq!(two(&a, &a), merged(kind, std::slice::from_ref(&a)));
            prop_assert_eq!(&two(&ab, &b), &ab);
            prop_assert_eq!(two(&ab, &c), two(&a, &two(&b, &c)));
            prop_assert_eq!(merged(kind, &values), two(&ab, &c));
        }
    }
}
