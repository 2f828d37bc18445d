//! The records of `siblings` buckets: every value that no later write has seen, with the causal
//! history to tell which those are.
//!
//! A record is a dotted version vector set (Preguiça, Baquero et al., "Dotted Version Vectors",
//! 2010), with two additions. `past` lists overwritten operations, because a write that was retried
//! on another replica has two dots, and the overwriter may have seen only one. `base` covers every
//! vector entry at or below it, so that old entries can be dropped safely.
//!
//! | term | meaning |
//! |---|---|
//! | dot | an actor and a timestamp, which increases for each actor |
//! | known | a dot at or below `base`, or at or below its actor's entry in the vector |
//! | sibling | one operation's value with its dots, usually one |
//! | context | a record without values, which a reader passes to its next write |
//!
//! Records merge in any order and any number of times, but always whole: a dot without its vector
//! would claim history that its holder has not seen. Only nodes assign dots. See [`wire`] for the
//! encoding, [`message`] for the requests, and [`merges`] for the built-in merges.

#[cfg(feature = "faults")]
mod faults;
pub mod merges;
pub mod message;
pub mod wire;

use crate::ids::{Incarnation, NodeId, OpId};
use crate::limits::{SIBLINGS_MAX, SKEW_MS_MAX};
use crate::timestamp::Stamp;
use bytes::Bytes;
use litemap::LiteMap;
use serde::{Deserialize, Serialize};
use wire::ACTORS_MAX;
use xxhash_rust::xxh3::xxh3_64;

/// The issuer of dots: one run of one node, for as long as it holds a token range. A node that
/// loses its data, or loses and regains the range, becomes a new actor. An actor therefore never
/// issues a dot on a record that lacks one of its earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Actor {
    /// The node.
    pub node: NodeId,
    /// Random at every start, and durable before the node's first answer.
    pub incarnation: Incarnation,
    /// The epoch in which the node gained the range. On a fallback node, the timestamp at which it
    /// started the hint.
    pub tenure: u64,
}

/// Identifies one write, as coordinated by one actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    /// The issuer.
    pub actor: Actor,
    /// From the actor's hybrid clock, above the record's base and the actor's earlier dots.
    pub stamp: Stamp,
}

/// One of a sibling's dots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SiblingDot {
    /// The dot.
    pub dot: Dot,
    /// The operation may have been sent to another replica before, so it may have other dots.
    pub again: bool,
}

/// A client's write, which is the same whichever replica coordinates it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The operation.
    pub op: OpId,
    /// The value.
    #[serde(default)]
    pub value: Bytes,
    /// When it expires, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// The client's checksum of the bucket, key, operation, expiry and value.
    pub checksum: u64,
}

/// One operation's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// The write.
    pub write: Write,
    /// Its dots, sorted.
    pub dots: Vec<SiblingDot>,
}

/// An operation whose value was overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Past {
    /// One of its dots came from a retry, so there may be others that were not seen.
    pub again: bool,
}

/// The stored state of a key. The default is that of an unwritten key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Siblings {
    base: Stamp,
    /// The highest known timestamp of each actor, without those at or below `base`.
    vector: LiteMap<Actor, Stamp>,
    siblings: LiteMap<OpId, Sibling>,
    past: LiteMap<OpId, Past>,
}

/// The outcome of a put on the replica that coordinates it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Put {
    /// The value is a sibling under a new dot.
    Assigned(Dot),
    /// The operation was already applied, and may have been overwritten. No dot was assigned.
    Known,
}

/// Why a put was refused. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PutError {
    /// The key would have too many siblings.
    #[error(
        "the key has {SIBLINGS_MAX} concurrent values (siblings), which is the limit: read it, \
         then write with the returned context"
    )]
    TooMany,
    /// The total size of the values would exceed the limit.
    #[error(
        "the key's siblings would exceed the size limit: read it, then write with the returned \
         context"
    )]
    TooLong,
    /// The version vector would have too many actors.
    #[error(
        "the key's version vector is full: it has {ACTORS_MAX} node incarnations that not all \
         replicas are known to have seen"
    )]
    TooManyActors,
    /// The operation was first sent so long ago that it may have been overwritten and forgotten.
    #[error("the operation was first sent too long ago to be applied now")]
    TooOld,
}

/// An operation gets no dot later than this many milliseconds after it was first sent.
pub const DOT_AGE_MS_MAX: u64 = 600_000;
/// How long an overwritten operation is remembered, in milliseconds. Exceeds [`DOT_AGE_MS_MAX`].
pub const PAST_AGE_MS: u64 = 900_000;
/// Most overwritten operations that are remembered.
pub const PAST_MAX: usize = 32;

impl Write {
    /// A value with its checksum.
    pub fn seal(
        bucket: u32,
        key: &[u8],
        op: OpId,
        value: Bytes,
        expires_at_ms: Option<u64>,
    ) -> Self {
        let mut write = Self {
            op,
            value,
            expires_at_ms,
            checksum: 0,
        };
        write.checksum = write.compute_checksum(bucket, key);
        write
    }

    /// Whether the value has expired.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Whether the checksum matches.
    pub fn is_sound(&self, bucket: u32, key: &[u8]) -> bool {
        self.checksum == self.compute_checksum(bucket, key)
    }

    /// xxh3 over a fixed-size head, the value's own xxh3, and the key.
    fn compute_checksum(&self, bucket: u32, key: &[u8]) -> u64 {
        let mut bytes = smallvec::SmallVec::<u8, 256>::new();
        bytes.extend_from_slice_copy(&bucket.to_be_bytes());
        bytes.extend_from_slice_copy(&self.op.client.0);
        bytes.extend_from_slice_copy(&self.op.sequence.to_be_bytes());
        bytes.extend_from_slice_copy(&self.op.first_sent_ms.to_be_bytes());
        bytes.push(u8::from(self.expires_at_ms.is_some()));
        bytes.extend_from_slice_copy(&self.expires_at_ms.unwrap_or(0).to_be_bytes());
        bytes.extend_from_slice_copy(&(self.value.len() as u64).to_be_bytes());
        bytes.extend_from_slice_copy(&xxh3_64(&self.value).to_be_bytes());
        bytes.extend_from_slice_copy(key);
        xxh3_64(&bytes)
    }
}

impl Sibling {
    /// The earliest sign of the write: its oldest dot, or the time when it was first sent.
    pub fn earliest(&self) -> Stamp {
        let dots = self.dots.iter().map(|sibling_dot| sibling_dot.dot.stamp);
        dots.fold(Stamp::at(self.write.op.first_sent_ms), Stamp::min)
    }

    /// The lowest floor at which it is purged, if it expires. A floor in the future does not cover
    /// a value that was stamped above it.
    pub fn dead_at(&self) -> Option<Stamp> {
        Some(Stamp::at(self.write.expires_at_ms?).max(self.earliest()))
    }
}

impl Siblings {
    /// The entries of the version vector, in order of their actors.
    pub fn vector(&self) -> impl ExactSizeIterator<Item = Dot> {
        self.vector
            .iter()
            .map(|(&actor, &stamp)| Dot { actor, stamp })
    }

    /// The record with a purge floor as its base, and without the siblings that had expired by
    /// then.
    #[must_use]
    pub fn trimmed(&self, floor: Stamp) -> Self {
        let mut trimmed = self.clone();
        trimmed
            .siblings
            .retain(|_, sibling| sibling.dead_at().is_none_or(|dead| dead > floor));
        trimmed.raise(floor);
        trimmed
    }

    /// The concurrent values, in order of their operations.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Sibling> {
        self.siblings.values()
    }

    /// Operations that were overwritten and are still remembered.
    pub fn past(&self) -> impl ExactSizeIterator<Item = (&OpId, Past)> {
        self.past.iter().map(|(op, past)| (op, *past))
    }

    /// Whether it has a value that has not expired at `now_ms`.
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.iter().any(|one| !one.write.is_expired(now_ms))
    }

    /// Whether the record is empty, and so need not be stored.
    pub fn is_nothing(&self) -> bool {
        self.siblings.is_empty() && self.vector.is_empty() && self.past.is_empty()
    }

    /// Every dot at or below this stamp is known.
    pub fn base(&self) -> Stamp {
        self.base
    }

    /// The highest timestamp in the vector or the base.
    pub fn newest(&self) -> Stamp {
        let highest = self.vector.values().max().copied();
        highest.unwrap_or_default().max(self.base)
    }

    /// Whether the record covers this dot, as a sibling or as overwritten.
    pub fn knows(&self, dot: &Dot) -> bool {
        let entry = self.vector.get(&dot.actor).copied().unwrap_or_default();
        dot.stamp <= self.base.max(entry)
    }

    /// The total size of the values, in bytes.
    pub fn value_bytes(&self) -> usize {
        self.iter().map(|sibling| sibling.write.value.len()).sum()
    }

    /// The sibling of this operation.
    pub fn sibling(&self, op: &OpId) -> Option<&Sibling> {
        self.siblings.get(op)
    }

    /// A copy without values, which can be compared and merged, but not read or stored.
    #[must_use]
    pub fn bare(&self) -> Self {
        let mut bare = self.clone();
        for (_, sibling) in bare.siblings.iter_mut() {
            sibling.write.value = Bytes::new();
        }
        bare
    }

    /// Sets the value of an operation's sibling, if there is one.
    #[must_use]
    pub fn with_value(mut self, op: &OpId, value: Bytes) -> Self {
        if let Some(sibling) = self.siblings.get_mut(op) {
            sibling.write.value = value;
        }
        self
    }

    /// A copy without the siblings that have expired by `now_ms`. All replicas get the same result,
    /// because a sibling's expiry never changes.
    #[must_use]
    pub fn without_expired(&self, now_ms: u64) -> Self {
        self.filtered(|sibling| !sibling.write.is_expired(now_ms))
    }

    /// The record with only some of its siblings. The others count as overwritten.
    #[must_use]
    pub fn filtered(&self, keeps: impl Fn(&Sibling) -> bool) -> Self {
        let mut rest = self.clone();
        rest.siblings.retain(|_, sibling| keeps(sibling));
        rest
    }

    /// Whether both records have the same base, vector and siblings. `past` is ignored, because
    /// replicas prune it at different times.
    pub fn agrees(&self, other: &Self) -> bool {
        let dots = |record: &Self| -> Vec<_> {
            let dot = |sibling: &Sibling| (sibling.write.op, sibling.dots.clone());
            record.iter().map(dot).collect()
        };
        self.base == other.base && self.vector == other.vector && dots(self) == dots(other)
    }

    /// A hash that is equal for records that [agree](Self::agrees).
    pub fn fingerprint(&self) -> u64 {
        xxh3_64(&self.encode_for_fingerprint())
    }

    /// Whether the operation was applied: it is a sibling, or is remembered as overwritten.
    pub fn has_done(&self, op: &OpId) -> bool {
        self.siblings.contains_key(op) || self.past.contains_key(op)
    }

    /// The context that a read returns. A write with it replaces all of this record's siblings.
    #[must_use]
    pub fn context(&self) -> Self {
        let seen = |sibling: &Sibling| {
            let again = sibling.dots.iter().any(|sibling_dot| sibling_dot.again);
            (sibling.write.op, Past { again })
        };
        let mut past = self.past.clone();
        past.extend(self.siblings.values().map(seen));
        Self {
            base: self.base,
            vector: self.vector.clone(),
            siblings: LiteMap::new(),
            past,
        }
    }

    /// Merges two records. The merge is commutative, associative and idempotent.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        let mut merged = self.clone();
        merged.absorb(other);
        merged
    }

    /// Merges another record into this one.
    pub fn absorb(&mut self, other: &Self) {
        for (op, theirs) in &other.past {
            self.past.entry(*op).or_insert(*theirs).again |= theirs.again;
        }
        let theirs = other.siblings.values();
        let theirs = theirs.filter(|sibling| !self.siblings.contains_key(&sibling.write.op));
        let both = self.siblings.values().chain(theirs);
        let live = both.filter(|sibling| !self.past.contains_key(&sibling.write.op));
        let surviving = live.filter_map(|sibling| self.merge_sibling(other, sibling));
        let mut siblings: Vec<_> = surviving
            .map(|sibling| (sibling.write.op, sibling))
            .collect();
        // Sort once, because inserting one by one is quadratic.
        siblings.sort_unstable_by_key(|(op, _)| *op);
        self.siblings = LiteMap::from_sorted_store_unchecked(siblings);
        // Merge the vectors last: which siblings survive depends on what each side knew.
        let newer = other.vector.iter();
        let newer = newer.filter(|(actor, stamp)| self.vector.get(actor) < Some(stamp));
        let newer: Vec<_> = newer.map(|(actor, stamp)| (*actor, *stamp)).collect();
        self.vector.extend(newer);
        self.raise(other.base);
    }

    /// The part of a sibling that survives a merge. A dot survives if each side either has it or
    /// has not seen it.
    fn merge_sibling(&self, other: &Self, sibling: &Sibling) -> Option<Sibling> {
        let op = &sibling.write.op;
        let sides = [self, other].map(|side| (side, side.siblings.get(op)));
        let listed = sides.iter().filter_map(|(_, one)| *one);
        let mut dots: Vec<_> = listed.flat_map(|one| &one.dots).copied().collect();
        dots.sort_unstable();
        dots.dedup();
        let stays = |sibling_dot: &SiblingDot, side: &Self, one: Option<&Sibling>| {
            one.is_some_and(|one| one.dots.contains(sibling_dot)) || !side.knows(&sibling_dot.dot)
        };
        dots.retain(|sibling_dot| {
            sides
                .iter()
                .all(|(side, one)| stays(sibling_dot, side, *one))
        });
        (!dots.is_empty()).then(|| Sibling {
            write: sibling.write.clone(),
            dots,
        })
    }

    /// Adds a value under a new dot of `actor`, and replaces the siblings that `context` covers.
    /// `stamp` is from the actor's clock, `again` is [`SiblingDot::again`], and `bytes_max` limits
    /// the total size of the values.
    ///
    /// # Errors
    /// If the put is refused. The context may have been merged already, so discard the record.
    pub fn put(
        &mut self,
        context: &Self,
        attempt: (Write, bool),
        assigner: (Actor, Stamp),
        bytes_max: usize,
    ) -> Result<Put, PutError> {
        let (actor, stamp) = assigner;
        let (write, again) = attempt;
        if stamp.millis() > write.op.first_sent_ms.saturating_add(DOT_AGE_MS_MAX) {
            return Err(PutError::TooOld);
        }
        self.absorb(context);
        if self.has_done(&write.op) {
            return Ok(Put::Known);
        }
        if self.siblings.len() >= SIBLINGS_MAX {
            return Err(PutError::TooMany);
        }
        if !self.siblings.is_empty() && self.value_bytes() + write.value.len() > bytes_max {
            return Err(PutError::TooLong);
        }
        if self.vector.len() >= ACTORS_MAX && !self.vector.contains_key(&actor) {
            return Err(PutError::TooManyActors);
        }
        let entry = self.vector.get(&actor).copied().unwrap_or_default();
        // The merge `lww` must not prefer a value that was written while the clocks were ahead.
        let dots = self.iter().flat_map(|one| &one.dots).map(|m| m.dot.stamp);
        let future = dots.filter(|dot| dot.millis() > stamp.millis() + SKEW_MS_MAX);
        let stamp = future.max().map_or(stamp, Stamp::next);
        let stamp = stamp.max(entry.next()).max(self.base.next());
        let dot = Dot { actor, stamp };
        self.vector.insert(actor, stamp);
        let sibling = Sibling {
            write,
            dots: vec![SiblingDot { dot, again }],
        };
        self.siblings.insert(sibling.write.op, sibling);
        Ok(Put::Assigned(dot))
    }

    /// Raises the base. Every replica must provably have all writes at or below it.
    pub fn raise(&mut self, base: Stamp) {
        self.base = self.base.max(base);
        self.vector.retain(|_, stamp| *stamp > self.base);
    }

    /// Prunes `past`. An operation is dropped [`PAST_AGE_MS`] after it was first sent, measured by
    /// `now_ms`, or by the base if it was retried. The oldest beyond [`PAST_MAX`] are dropped too.
    ///
    /// This loses no data. At worst, an overwritten value with two dots reappears as a sibling.
    pub fn forget_past(&mut self, now_ms: u64) {
        let base_ms = self.base.millis();
        self.past.retain(|op, past| {
            let until_ms = op.first_sent_ms.saturating_add(PAST_AGE_MS);
            let reached_ms = if past.again { base_ms } else { now_ms };
            reached_ms < until_ms
        });
        let excess = self.past.len().saturating_sub(PAST_MAX);
        if excess > 0 {
            let rank = |op: &OpId, past: &Past| (past.again, op.first_sent_ms, *op);
            let mut ranks: Vec<_> = self.past.iter().map(|(op, past)| rank(op, past)).collect();
            let (_, first_kept, _) = ranks.select_nth_unstable(excess);
            // One pass, because removing one by one is quadratic.
            self.past.retain(|op, past| rank(op, past) >= *first_kept);
        }
    }
}

#[cfg(test)]
mod tests;
