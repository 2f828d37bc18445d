//! Tracks corrupt records, and restores them from the other replicas.
//!
//! A corrupt record may be the only trace of a write whose other copies are still in flight. It is
//! therefore left alone until every operation from that time has finished. Then a majority of the
//! replicas, not counting this one, report their records, and the newest replaces it.
//!
//! Records of a `strong` bucket are not restored, because no other replica knows the Paxos promises
//! that were lost with the record. Such a record stays in place, and operations on it are refused
//! until the whole node is replaced.

use crate::rules::{Task, can_read_register};
use crate::storage::Store;
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::BUDGET_MS_MAX;
use annulet_protocol::message::{Answer, Read};
use annulet_protocol::record::Head;
use annulet_protocol::siblings::message::Found;
use annulet_protocol::siblings::{Sibling, Siblings};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::{Nodes, ReplicaSet};
use annulet_ring::quorum::Quorum;
use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The most corrupt records tracked at a time, with as many again for strong buckets. The next
/// sweep finds the others again.
const REMEMBERED_MAX: usize = 10_000;
/// The retry delay after too few replicas answered.
const RETRY_MS: u64 = 10_000;
/// The delay before a corrupt record is repaired, in milliseconds: the longest that an operation
/// may take.
pub const CORRUPTION_WAIT_MS: u64 = BUDGET_MS_MAX as u64;

/// The known corrupt records and the state of their repair.
#[derive(Clone, Debug)]
pub struct CorruptionRepair {
    /// The delay before a corrupt record is repaired, in milliseconds.
    pub wait_ms: u64,
    /// The repairable records, each with the time at which it is due.
    known: BTreeMap<Bytes, u64>,
    /// The corrupt records of strong buckets. They cannot be repaired, and must not crowd out the
    /// others.
    unrepairable: BTreeSet<Bytes>,
    /// The last key of `unrepairable` that was rechecked.
    last_rechecked: Bytes,
}

impl Default for CorruptionRepair {
    fn default() -> Self {
        Self::new(CORRUPTION_WAIT_MS)
    }
}

/// A read to send to the other replicas of a corrupt record.
#[derive(Clone, Debug, PartialEq)]
pub struct Inquiry {
    /// The storage key of the corrupt record.
    pub key: Bytes,
    /// The request.
    pub read: Read,
    /// The other replicas.
    pub replicas: Nodes,
}

impl CorruptionRepair {
    /// Starts with no known corruption.
    pub fn new(wait_ms: u64) -> Self {
        Self {
            wait_ms,
            known: BTreeMap::new(),
            unrepairable: BTreeSet::new(),
            last_rechecked: Bytes::new(),
        }
    }

    /// Records a corrupt record, and returns whether it was added. `now_ms` is a monotonic time, as
    /// in [`Self::due`].
    pub fn record(&mut self, key: Bytes, now_ms: u64) -> bool {
        let is_known = self.known.contains_key(&key) || self.unrepairable.contains(&key);
        if is_known || self.known.len() >= REMEMBERED_MAX {
            return false;
        }
        self.known.insert(key, now_ms + self.wait_ms);
        true
    }

    /// The number of known corrupt records.
    pub fn count(&self) -> usize {
        self.known.len() + self.unrepairable.len()
    }

    /// The next record that is due for repair. It is due again later unless enough replicas answer.
    pub fn due(&mut self, view: &View, own: NodeId, now_ms: u64) -> Option<Inquiry> {
        loop {
            // Take the most overdue first, so that records whose replicas are down do not starve
            // the rest.
            let due = self.known.iter().min_by_key(|(_, due_ms)| **due_ms);
            let due = due.filter(|(_, due_ms)| **due_ms <= now_ms);
            let key = due.map(|(key, _)| key.clone())?;
            let bucket = parse_storage_key(&key).and_then(|(_, number, _)| view.bucket(number));
            if bucket.is_some_and(|bucket| bucket.mode == Mode::Strong) {
                self.known.remove(&key);
                if self.unrepairable.len() < REMEMBERED_MAX {
                    self.unrepairable.insert(key);
                }
                continue;
            }
            if let Some(inquiry) = inquiry(view, own, &key) {
                self.known.insert(key, now_ms + RETRY_MS);
                return Some(inquiry);
            }
            // There is no replica to ask, or the bucket no longer exists.
            self.known.remove(&key);
        }
    }

    /// Rechecks the corrupt strong records in turn, and stops at the first that is still
    /// unreadable. Those that can be read are forgotten, since their disk error was transient.
    ///
    /// A readable record may stay listed for as many calls as there are corrupt ones. That affects
    /// only [`Self::count`]: no reply or move waits for this list.
    pub fn look_again(&mut self, store: &impl Store) {
        loop {
            let after = (Bound::Excluded(&self.last_rechecked), Bound::Unbounded);
            let next = self.unrepairable.range::<Bytes, _>(after).next();
            let Some(key) = next.or_else(|| self.unrepairable.first()).cloned() else {
                return;
            };
            self.last_rechecked = key.clone();
            if !can_read_register(store, &key) {
                return;
            }
            self.unrepairable.remove(&key);
        }
    }

    /// Handles the replicas' answers. Returns the repair task, or `None` if too few answered.
    pub fn handle_answers(
        &mut self,
        view: &View,
        own: NodeId,
        inquiry: &Inquiry,
        answers: Vec<(NodeId, Answer)>,
    ) -> Option<Task> {
        let (hash, number, name) = parse_storage_key(&inquiry.key)?;
        let bucket = view.bucket(number)?;
        let witnesses = Quorum::witnesses(&ReplicaSet::of(view, bucket, hash), own)?;
        let mut reported = Nodes::new();
        let mut newest: Option<Copy> = None;
        let mut together = Siblings::default();
        let mut floor = Stamp::default();
        for (node, answer) in answers {
            let copy = match answer {
                Answer::Absent(absent) => {
                    floor = floor.max(absent.floor);
                    None
                }
                Answer::Siblings(Found {
                    record,
                    bare: false,
                }) => {
                    let Some(record) = sound(number, name, &record) else {
                        continue;
                    };
                    together = together.merge(&record);
                    None
                }
                Answer::Found(record) if record.verify(number, name).is_ok() => Some(Copy {
                    head: record.head,
                    value: Some(record.value),
                }),
                // The value expired long ago and was dropped.
                Answer::FoundHead(head) if head.verify_expiry(number, name).is_ok() => {
                    Some(Copy { head, value: None })
                }
                _ => continue,
            };
            reported.push(node);
            newest = newest.into_iter().chain(copy).max_by(Copy::order);
        }
        if !witnesses.is_met(|node| reported.contains(&node)) {
            return None;
        }
        self.known.remove(&inquiry.key);
        // One replica answered before it merged a tombstone, and another after it purged that.
        let newest = newest.filter(|copy| copy.head.version.stamp > floor);
        let key = inquiry.key.clone();
        Some(match bucket.mode {
            Mode::Siblings => Task::RestoreSiblings {
                key,
                record: together,
            },
            Mode::Lww | Mode::Strong => Task::Restore { key, copy: newest },
        })
    }
}

/// Decodes a siblings record, if all its checksums match.
fn sound(bucket: u32, key: &[u8], bytes: &[u8]) -> Option<Siblings> {
    let record = Siblings::unseal(bucket, key, bytes).ok()?;
    let is_sound = |sibling: &Sibling| sibling.write.is_sound(bucket, key);
    let sound = record.iter().all(is_sound);
    sound.then_some(record)
}

/// Another replica's copy of a corrupt record.
#[derive(Clone, Debug, PartialEq)]
pub struct Copy {
    /// The record header.
    pub head: Head,
    /// The value, or `None` if it expired long ago or the record never had one.
    pub value: Option<Bytes>,
}

impl Copy {
    /// Orders by freshness, and then prefers the copy that still has its value.
    fn order(&self, other: &Self) -> Ordering {
        let has_value = |copy: &Self| copy.value.is_some();
        let freshness = self.head.freshness(&other.head);
        freshness.then_with(|| has_value(self).cmp(&has_value(other)))
    }
}

fn inquiry(view: &View, own: NodeId, key: &Bytes) -> Option<Inquiry> {
    let (hash, number, name) = parse_storage_key(key)?;
    let replicas = ReplicaSet::of(view, view.bucket(number)?, hash);
    let others: Nodes = replicas.all().filter(|node| *node != own).collect();
    let asked = replicas.contains(own) && Quorum::witnesses(&replicas, own).is_some();
    asked.then(|| Inquiry {
        key: key.clone(),
        read: Read::new(number, Bytes::copy_from_slice(name)),
        replicas: others,
    })
}
