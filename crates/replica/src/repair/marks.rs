//! The durable marks that make purging safe, kept per bucket and token range.
//!
//! `closed` >= `merged` >= `floor` always holds; see [`Marks`]. [`proof`](super::proof) raises
//! them, and a new replica [inherits](super::inheritance) them.
//!
//! The marks are stored in [`Notes`]. The key is two tag bytes, the bucket's number (4 bytes) and
//! the first position (8). The value is the last position, `closed`, `merged`, `floor` and
//! `inherited` (8 each), a flags byte and a checksum (4). One more entry holds the [`Loss`] that
//! the node is recovering from.
//!
//! [`Notes`]: crate::storage::Family::Notes

use crate::storage::layout::{seal, unseal};
use crate::storage::{Batch, Change, Family, Span, Store, StoreError, after_prefix};
use annulet_protocol::bucket::{Bucket, Durability};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::BTreeMap;
use std::sync::Arc;

const MARKS: [u8; 2] = *b"Rm";
const LOSS: [u8; 2] = *b"Rl";
const STALE: u8 = 1;

/// One replica's marks for one range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Marks {
    /// The replica accepts no new write at or below this timestamp, except from another replica.
    pub closed: Stamp,
    /// Every replica has closed this timestamp, and this one has merged their records since.
    pub merged: Stamp,
    /// Every replica has merged this timestamp, so tombstones at or below it can be purged.
    pub floor: Stamp,
    /// The epoch of the joint configuration in which the replica inherited the marks.
    pub inherited: u64,
    /// The replica lost writes that it had reported as merged, and must recover the range.
    pub stale: bool,
    /// The range has been recovered from the node's [`Loss`] since the node started. Not stored.
    pub recovered: bool,
}

impl Marks {
    /// Whether these marks can follow `earlier` under the same preference lists: none falls, and
    /// they stay in order.
    pub(crate) fn can_follow(&self, earlier: &Self) -> bool {
        let is_ordered = |marks: &Self| marks.closed >= marks.merged && marks.merged >= marks.floor;
        self.closed >= earlier.closed
            && self.merged >= earlier.merged
            && self.floor >= earlier.floor
            && (is_ordered(self) || !is_ordered(earlier))
    }
}

/// The acknowledged state that a node may have lost in a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// Unsynced writes to `async` buckets, after an unclean stop. The node accepts writes to those
    /// buckets, but serves no reads.
    Async = 1,
    /// Any recent write, promise or mark, after the tail of the write-ahead log was dropped. The
    /// node serves nothing.
    Synced = 2,
}

impl Loss {
    /// The loss to recover from at startup.
    pub fn after(torn_tail: bool, unclean_stop: bool) -> Option<Self> {
        if torn_tail {
            return Some(Self::Synced);
        }
        unclean_stop.then_some(Self::Async)
    }
}

/// The marks of a range, and the node's role in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalRangeState {
    /// The marks.
    pub marks: Marks,
    /// The node is a current replica, so it has every live record at or below the floor. A future
    /// replica is still streaming them.
    pub complete: bool,
    /// The node is a future replica that has not yet inherited the marks.
    pub awaits_marks: bool,
    /// The loss that the node has yet to recover from in this range.
    pub loss: Option<Loss>,
}

impl LocalRangeState {
    /// The timestamp at or below which an absent key was purged or never written.
    pub fn floor(&self) -> Stamp {
        if self.complete {
            self.marks.floor
        } else {
            Stamp::default()
        }
    }

    /// Whether the marks may be lower than those that the replica has reported.
    pub fn has_lost_marks(&self) -> bool {
        self.loss == Some(Loss::Synced)
    }

    /// Whether a new write with this timestamp comes too late.
    pub fn is_closed(&self, stamp: Stamp) -> bool {
        self.marks.closed > Stamp::default() && stamp <= self.marks.closed
    }
}

/// The marks of one bucket, by first position, each with its last position.
type Intervals = BTreeMap<KeyHash, (KeyHash, Marks)>;

/// All marks of a node. Cloning shares the marks of each bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeMarks {
    buckets: BTreeMap<u32, Arc<Intervals>>,
    loss: Option<Loss>,
}

impl RangeMarks {
    /// The marks of a node that has never closed a range.
    pub const NONE: &'static Self = &Self {
        buckets: BTreeMap::new(),
        loss: None,
    };

    /// Reads the stored marks.
    ///
    /// # Errors
    /// If they cannot be read. A node must not serve without them.
    pub fn load(store: &impl Store) -> Result<Self, StoreError> {
        let corrupt = || StoreError::Corrupt("invalid purge marks".into());
        let mut loaded = Self::default();
        let span = Span::prefix(&MARKS, usize::MAX, usize::MAX);
        for (key, value) in store.range(Family::Notes, &span)?.entries {
            let (bucket, from, interval) = decode(key, value).ok_or_else(corrupt)?;
            Arc::make_mut(loaded.buckets.entry(bucket).or_default()).insert(from, interval);
        }
        loaded.loss = match store.get(Family::Notes, &loss_key())?.as_deref() {
            None => None,
            Some([byte]) if *byte == Loss::Async as u8 => Some(Loss::Async),
            Some(_) => Some(Loss::Synced),
        };
        Ok(loaded)
    }

    /// The marks at a position of a bucket.
    pub fn at(&self, bucket: u32, hash: KeyHash) -> Marks {
        let intervals = self.buckets.get(&bucket);
        let found = intervals.and_then(|intervals| intervals.range(..=hash).next_back());
        let found = found.filter(|(_, (until, _))| hash <= *until);
        found.map(|(_, (_, marks))| *marks).unwrap_or_default()
    }

    /// A number that changes when any mark of a bucket rises, or a range becomes stale.
    pub(crate) fn checksum(&self, bucket: u32) -> u64 {
        let intervals = self
            .buckets
            .get(&bucket)
            .into_iter()
            .flat_map(|all| all.values());
        let numbers = intervals.flat_map(|(_, marks)| {
            [
                marks.closed.0,
                marks.merged.0,
                marks.floor.0,
                marks.stale.into(),
            ]
        });
        numbers.fold(0, u64::wrapping_add)
    }

    /// The range state of `node`, which is among `replicas`, at a position of a bucket.
    pub fn range_state(
        &self,
        node: NodeId,
        bucket: &Bucket,
        hash: KeyHash,
        replicas: &ReplicaSet,
    ) -> LocalRangeState {
        let marks = self.at(bucket.number, hash);
        let mut current = replicas.regions.iter();
        let complete = replicas.next.is_none() || current.any(|list| list.nodes.contains(&node));
        // Every quorum of a joint configuration includes a majority of the current replicas, so a
        // future replica can put off its recovery until the move completes.
        let loss = self.loss_in(bucket, marks).filter(|_| complete);
        LocalRangeState {
            marks,
            complete,
            awaits_marks: !complete && marks.inherited != replicas.epoch,
            loss,
        }
    }

    /// The loss that a range with these marks has yet to recover from.
    pub fn loss_in(&self, bucket: &Bucket, marks: Marks) -> Option<Loss> {
        match self.loss {
            _ if marks.stale => Some(Loss::Synced),
            _ if marks.recovered => None,
            Some(Loss::Async) if bucket.durability == Durability::Group => None,
            loss => loss,
        }
    }

    /// The loss that the node is recovering from.
    pub fn loss(&self) -> Option<Loss> {
        self.loss
    }

    /// Whether any range of a bucket may be waiting for a recovery.
    pub(crate) fn may_be_recovering(&self, bucket: &Bucket) -> bool {
        let intervals = self.buckets.get(&bucket.number);
        self.loss_in(bucket, Marks::default()).is_some()
            || intervals.is_some_and(|all| all.values().any(|(_, marks)| marks.stale))
    }

    /// Starts a recovery. The change must be synced before the node serves anything.
    pub fn begin_recovery(&mut self, loss: Loss) -> Change {
        let loss = self.loss.map_or(loss, |earlier| earlier.max(loss));
        self.loss = Some(loss);
        Change::Put(Family::Notes, loss_key(), vec![loss as u8].into())
    }

    /// Ends the recovery, once every range is recovered.
    pub(crate) fn end_recovery(&mut self) -> Change {
        self.loss = None;
        Change::Delete(Family::Notes, loss_key())
    }

    /// Sets the marks of a partition, and adds the changes that store them. The partition may be a
    /// part of one that had marks before the partition count doubled.
    pub fn set(
        &mut self,
        bucket: u32,
        token_range: (KeyHash, KeyHash),
        marks: Marks,
        batch: &mut Batch,
    ) {
        let (from, until) = token_range;
        let intervals = Arc::make_mut(self.buckets.entry(bucket).or_default());
        let mut pieces = vec![(from, (until, marks))];
        let wider = intervals.range(..=from).next_back();
        if let Some((&first, &(last, old))) = wider.filter(|(_, (last, _))| *last >= from) {
            if first < from {
                pieces.push((first, (KeyHash(from.0 - 1), old)));
            }
            if last > until {
                pieces.push((KeyHash(until.0 + 1), (last, old)));
            }
        }
        for (from, interval) in pieces {
            let before = intervals.insert(from, interval);
            let value = encode(interval);
            if encode(before.unwrap_or((interval.0, Marks::default()))) != value {
                batch.push(Change::Put(Family::Notes, key(bucket, Some(from)), value));
            }
        }
    }

    /// Removes the marks of deleted buckets, and adds the changes that do so on disk.
    pub(crate) fn remove_deleted(&mut self, view: &View, batch: &mut Batch) {
        let deleted = self.buckets.extract_if(.., |b, _| view.had_bucket(*b));
        batch.extend(deleted.map(|(bucket, _)| {
            let prefix = key(bucket, None);
            let until = after_prefix(&prefix);
            Change::DeleteRange(Family::Notes, prefix, until)
        }));
    }
}

fn loss_key() -> Bytes {
    Bytes::from_static(&LOSS)
}

fn key(bucket: u32, from: Option<KeyHash>) -> Bytes {
    let mut key = BytesMut::with_capacity(14);
    key.put_slice(&MARKS);
    key.put_u32(bucket);
    if let Some(from) = from {
        key.put_u64(from.0);
    }
    key.freeze()
}

fn encode(interval: (KeyHash, Marks)) -> Bytes {
    let (until, marks) = interval;
    let mut value = BytesMut::with_capacity(45);
    let stamps = [marks.closed, marks.merged, marks.floor].map(|stamp| stamp.0);
    for number in [until.0].into_iter().chain(stamps).chain([marks.inherited]) {
        value.put_u64(number);
    }
    value.put_u8(u8::from(marks.stale) * STALE);
    seal(value)
}

fn decode(key: Bytes, mut value: Bytes) -> Option<(u32, KeyHash, (KeyHash, Marks))> {
    let mut key = key.get(MARKS.len()..)?;
    let bucket = key.try_get_u32().ok()?;
    let from = key.try_get_u64().ok()?;
    unseal(&mut value).ok()?;
    let mut number = || value.try_get_u64().ok();
    let until = KeyHash(number()?);
    let marks = Marks {
        closed: Stamp(number()?),
        merged: Stamp(number()?),
        floor: Stamp(number()?),
        inherited: number()?,
        stale: value.try_get_u8().ok()? & STALE != 0,
        recovered: false,
    };
    Some((bucket, KeyHash(from), (until, marks)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::MemoryStore;

    fn closed(stamp: u64) -> Marks {
        Marks {
            closed: Stamp(stamp),
            ..Marks::default()
        }
    }

    #[test]
    fn marks_survive_a_restart_and_a_doubling_of_the_partitions() {
        let store = MemoryStore::default();
        let mut marks = RangeMarks::default();
        let mut batch = Batch::new();
        marks.set(1, KeyHash::token_range(1, 2), closed(5), &mut batch);
        marks.set(1, KeyHash::token_range(5, 8), closed(7), &mut batch);
        marks.set(1, KeyHash::token_range(4, 8), closed(6), &mut batch);
        batch.push(marks.begin_recovery(Loss::Synced));
        batch.push(marks.begin_recovery(Loss::Async));
        store.write(batch).unwrap();
        let loaded = RangeMarks::load(&store).unwrap();
        assert_eq!(loaded, marks);
        assert_eq!(loaded.loss(), Some(Loss::Synced));
        for (partition, expected) in (0..).zip([0, 0, 0, 0, 6, 7, 5, 5]) {
            let (first, last) = KeyHash::token_range(partition, 8);
            assert_eq!(loaded.at(1, first), closed(expected));
            assert_eq!(loaded.at(1, last), closed(expected));
            assert_eq!(loaded.at(2, first), Marks::default());
        }
    }

    #[test]
    fn corrupt_marks_are_an_error() {
        let store = MemoryStore::default();
        let mut batch = Batch::new();
        RangeMarks::default().set(1, KeyHash::token_range(0, 1), closed(5), &mut batch);
        store.write(batch).unwrap();
        store.corrupt(Family::Notes, &key(1, Some(KeyHash(0))), |v| v[9] ^= 1);
        assert!(matches!(
            RangeMarks::load(&store),
            Err(StoreError::Corrupt(_))
        ));
    }
}
