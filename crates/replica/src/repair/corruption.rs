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
use annulet_protocol::clock::Stamp;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::BUDGET_MS_MAX;
use annulet_protocol::message::{Answer, Read};
use annulet_protocol::record::Head;
use annulet_protocol::siblings::message::Found;
use annulet_protocol::siblings::{Sibling, Siblings};
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::{Nodes, ReplicaSet};
use annulet_ring::quorum::Quorum;
use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Most damaged records that are remembered at a time, and as many more of strong buckets. Others
/// are found again by the next look.
const REMEMBERED_MAX: usize = 10_000;
/// How long to wait after owners did not answer.
const AGAIN_MS: u64 = 10_000;
/// How long a damaged record is left alone, in milliseconds: as long as any operation may take.
pub const DAMAGE_WAIT_MS: u64 = BUDGET_MS_MAX as u64;

/// The known corrupt records and the state of their repair.
#[derive(Clone, Debug)]
pub struct CorruptionRepair {
    /// How long a damaged record is left alone, in milliseconds.
    pub wait_ms: u64,
    /// Those that may come back, and when each is due.
    known: BTreeMap<Bytes, u64>,
    /// Those of strong buckets, which stay damaged, and must not keep others from coming back.
    lasting: BTreeSet<Bytes>,
    /// Which of these was looked at last.
    looked_at: Bytes,
}

impl Default for CorruptionRepair {
    fn default() -> Self {
        Self::new(DAMAGE_WAIT_MS)
    }
}

/// A read to send to the other replicas of a corrupt record.
#[derive(Clone, Debug, PartialEq)]
pub struct Inquiry {
    /// Storage key of the damaged record.
    pub key: Bytes,
    /// What to ask.
    pub read: Read,
    /// Whom to ask: the other owners.
    pub owners: Nodes,
}

impl CorruptionRepair {
    /// One that knows of none yet.
    pub fn new(wait_ms: u64) -> Self {
        Self {
            wait_ms,
            known: BTreeMap::new(),
            lasting: BTreeSet::new(),
            looked_at: Bytes::new(),
        }
    }

    /// Notes a damaged record. Says whether it was not known before. `now_ms`: by a clock that
    /// nobody sets, as for [`Self::due`].
    pub fn note(&mut self, key: Bytes, now_ms: u64) -> bool {
        let is_known = self.known.contains_key(&key) || self.lasting.contains(&key);
        if is_known || self.known.len() >= REMEMBERED_MAX {
            return false;
        }
        self.known.insert(key, now_ms + self.wait_ms);
        true
    }

    /// How many are known.
    pub fn count(&self) -> usize {
        self.known.len() + self.lasting.len()
    }

    /// The next record to ask for, whose time has come. It is due again later, unless it is
    /// settled.
    pub fn due(&mut self, view: &View, own: NodeId, now_ms: u64) -> Option<Inquiry> {
        loop {
            // The longest due goes first: the owners of others may be away.
            let due = self.known.iter().min_by_key(|(_, due_ms)| **due_ms);
            let due = due.filter(|(_, due_ms)| **due_ms <= now_ms);
            let key = due.map(|(key, _)| key.clone())?;
            let bucket = parse_storage_key(&key).and_then(|(_, number, _)| view.bucket(number));
            if bucket.is_some_and(|bucket| bucket.mode == Mode::Strong) {
                self.known.remove(&key);
                if self.lasting.len() < REMEMBERED_MAX {
                    self.lasting.insert(key);
                }
                continue;
            }
            if let Some(inquiry) = inquiry(view, own, &key) {
                self.known.insert(key, now_ms + AGAIN_MS);
                return Some(inquiry);
            }
            // Nobody can tell: it is of no bucket, or this server is its only owner.
            self.known.remove(&key);
        }
    }

    /// Looks at those that stay damaged, each in its turn, up to one that still is. Those that can
    /// be read are known no more: the disk has failed for a moment only.
    ///
    /// Where many stay damaged, one that is well may be known for as many looks. That does no harm:
    /// only [`Self::count`] tells of it, and no answer and no move waits for what is known here.
    pub fn look_again(&mut self, store: &impl Store) {
        loop {
            let after = (Bound::Excluded(&self.looked_at), Bound::Unbounded);
            let next = self.lasting.range::<Bytes, _>(after).next();
            let Some(key) = next.or_else(|| self.lasting.first()).cloned() else {
                return;
            };
            self.looked_at = key.clone();
            if !can_read_register(store, &key) {
                return;
            }
            self.lasting.remove(&key);
        }
    }

    /// Takes what owners said. Gives the task that settles it, or `None` if too few did.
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
        let mut told = Nodes::new();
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
                // Expired long ago: nobody has the value any more.
                Answer::FoundHead(head) if head.verify_expiry(number, name).is_ok() => {
                    Some(Copy { head, value: None })
                }
                _ => continue,
            };
            told.push(node);
            newest = newest.into_iter().chain(copy).max_by(Copy::order);
        }
        if !witnesses.is_met(|node| told.contains(&node)) {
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

/// The record of concurrent values that these bytes are, if all of it is well.
fn sound(bucket: u32, key: &[u8], bytes: &[u8]) -> Option<Siblings> {
    let record = Siblings::unseal(bucket, key, bytes).ok()?;
    let is_sound = |sibling: &Sibling| sibling.write.is_sound(bucket, key);
    let sound = record.iter().all(is_sound);
    sound.then_some(record)
}

/// Another replica's copy of a corrupt record.
#[derive(Clone, Debug, PartialEq)]
pub struct Copy {
    /// The head.
    pub head: Head,
    /// The value; `None`: it expired long ago, or there never was one.
    pub value: Option<Bytes>,
}

impl Copy {
    /// The fresher one is greater; of two equal ones the one that still has the value.
    fn order(&self, other: &Self) -> Ordering {
        let has_value = |copy: &Self| copy.value.is_some();
        let freshness = self.head.freshness(&other.head);
        freshness.then_with(|| has_value(self).cmp(&has_value(other)))
    }
}

fn inquiry(view: &View, own: NodeId, key: &Bytes) -> Option<Inquiry> {
    let (hash, number, name) = parse_storage_key(key)?;
    let owners = ReplicaSet::of(view, view.bucket(number)?, hash);
    let others: Nodes = owners.all().filter(|node| *node != own).collect();
    let asked = owners.contains(own) && Quorum::witnesses(&owners, own).is_some();
    asked.then(|| Inquiry {
        key: key.clone(),
        read: Read::new(number, Bytes::copy_from_slice(name)),
        owners: others,
    })
}
