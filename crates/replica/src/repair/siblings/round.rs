//! One round of background replication: compare some records, and send those that differ.

use crate::rules::Task;
use crate::storage::layout::siblings as layout;
use crate::storage::{Family, Store};
use annulet_protocol::clock::Stamp;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, Source};
use annulet_protocol::siblings::Siblings;
use annulet_protocol::siblings::message::{Compare, Merge};
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::{Nodes, ReplicaSet};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Most records of one round.
const ROUND_MAX: usize = 1_024;
/// Bytes of records and keys after which a round is full. One that is longer than a request may be,
/// since several owners took long values at once, is so the last of its round.
const ROUND_BYTES: usize = 1 << 20;

/// A batch of records to compare with their other replicas and send to those that are stale.
#[derive(Clone, Debug, Default)]
pub struct Round {
    entries: Vec<Entry>,
    /// What each owner is asked, by the places of the entries.
    asked: BTreeMap<NodeId, Vec<usize>>,
    /// The notes that it is about.
    pub(super) notes: BTreeMap<Bytes, Left>,
    /// The places of the entries, by their storage keys.
    places: BTreeMap<Bytes, usize>,
    /// Bytes of all records.
    bytes: usize,
    /// Whether the records themselves are sent.
    sends: bool,
    /// The first note that was new to it.
    pub(super) from: Bytes,
    /// Owners that nobody asks now.
    passed_over: Nodes,
    /// Owners that have answered.
    pub(super) answered: Nodes,
    /// Whether notes wait for the next round, so that it should come soon.
    pub(super) more: bool,
    /// Whether old notes wait for it. They are looked at again and again: only while they become
    /// fewer should it come soon.
    pub(super) more_old: bool,
}

/// The part of an entry that is still pending after a round.
#[derive(Clone, Debug)]
pub(super) struct Left {
    pub(super) keys: BTreeMap<Bytes, Stamp>,
    changed: bool,
}

#[derive(Clone, Debug)]
struct Entry {
    storage_key: Bytes,
    bucket: u32,
    key: Bytes,
    record: Siblings,
    /// Owners that are not known to have it.
    lacking: Nodes,
    /// Owners that said so.
    found_lacking: Nodes,
    /// Notes that are about it.
    notes: Vec<Bytes>,
}

/// Whether nothing is stored under a key.
fn is_gone(store: &impl Store, storage_key: &Bytes) -> bool {
    let found = store.read(Family::Records, std::slice::from_ref(storage_key));
    matches!(found.as_slice(), [Ok(None)])
}

/// The other owners of a key; `None`: it is of no bucket.
fn others(view: &View, own: NodeId, storage_key: &[u8]) -> Option<Nodes> {
    let (hash, bucket, _) = parse_storage_key(storage_key)?;
    let owners = view.bucket(bucket).map(|b| ReplicaSet::of(view, b, hash))?;
    Some(owners.all().filter(|node| *node != own).collect())
}

/// A record that other owners may lack. `None`: it cannot be read, and is somebody else's business.
fn entry(store: &impl Store, storage_key: Bytes, lacking: Nodes) -> Option<Entry> {
    let (_, bucket, name) = parse_storage_key(&storage_key)?;
    let key = storage_key.slice(storage_key.len() - name.len()..);
    let keys = std::slice::from_ref(&storage_key);
    let read = |family| store.read(family, keys).pop().unwrap_or(Ok(None)).ok()?;
    let stored = layout::decode(read(Family::Records)?).ok()?;
    let record = match stored.apart {
        None => stored.record,
        Some(apart) => layout::decode_values(read(Family::Values)?, apart).ok()?,
    };
    Some(Entry {
        storage_key,
        bucket,
        key,
        record,
        lacking,
        found_lacking: Nodes::new(),
        notes: Vec::new(),
    })
}

impl Left {
    /// What is left of the keys of a note when those of which every owner has the record are gone.
    pub(super) fn of(
        mut keys: BTreeMap<Bytes, Stamp>,
        confirmed: &mut impl FnMut(&mut BTreeMap<Bytes, Stamp>) -> bool,
    ) -> Self {
        // A note of nothing goes.
        let changed = confirmed(&mut keys) || keys.is_empty();
        Self { keys, changed }
    }

    fn remove(&mut self, storage_key: &Bytes) {
        self.changed |= self.keys.remove(storage_key).is_some();
    }
}

impl Round {
    /// An empty one, of notes from this one on, that does not ask these owners.
    pub(super) fn new(from: Bytes, passed_over: Nodes) -> Self {
        Self {
            from,
            passed_over,
            ..Self::default()
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= ROUND_MAX || self.bytes >= ROUND_BYTES
    }

    /// Takes up a record of a note. Several notes may be about one record.
    pub(super) fn add(
        &mut self,
        store: &impl Store,
        (view, own): (&View, NodeId),
        note: &Bytes,
        storage_key: Bytes,
    ) {
        if let Some(place) = self.places.get(&storage_key) {
            return self.entries[*place].notes.push(note.clone());
        }
        let others = others(view, own, &storage_key);
        let alone = others.as_ref().is_some_and(Nodes::is_empty);
        if let Some(lacking) = others.filter(|_| !alone) {
            let mut asked = lacking.clone();
            asked.retain(|owner| !self.passed_over.contains(owner));
            if asked.is_empty() {
                // It would be read in vain.
                return;
            }
            if let Some(mut entry) = entry(store, storage_key.clone(), lacking) {
                entry.notes.push(note.clone());
                self.bytes += entry.key.len() + entry.record.wire_bytes();
                self.places.insert(storage_key, self.entries.len());
                return self.ask(asked, entry);
            }
        }
        // What is of no bucket any more, or damaged, is somebody else's business.
        if alone || is_gone(store, &storage_key) {
            let left = self.notes.get_mut(note);
            left.into_iter().for_each(|left| left.remove(&storage_key));
        }
    }

    fn ask(&mut self, owners: Nodes, entry: Entry) {
        for owner in owners {
            let asked = self.asked.entry(owner).or_default();
            asked.push(self.entries.len());
        }
        self.entries.push(entry);
    }

    /// What the notes that have changed have to say now.
    pub(super) fn settle(&mut self) -> Vec<Task> {
        let mut tasks = Vec::new();
        for (note, left) in &mut self.notes {
            if std::mem::take(&mut left.changed) {
                self.more |= self.more_old && *note < self.from;
                let (key, left) = (note.clone(), left.keys.clone());
                tasks.push(Task::Spread { key, left });
            }
        }
        tasks
    }

    /// Whether nobody is asked anything.
    pub fn is_empty(&self) -> bool {
        self.asked.is_empty()
    }

    /// Whether notes are waiting, so that the next round should come soon. It is for the last round
    /// to say, the one that nobody is asked in.
    pub fn has_more(&self) -> bool {
        self.more
    }

    /// Those who were asked to compare and did not answer yet. To take long records may take long.
    pub(super) fn silent(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.asked.keys().copied().filter(|_| !self.sends)
    }

    /// Whom to ask what. Every one's answers go to [`Round::take`].
    pub fn questions(&self) -> impl Iterator<Item = (NodeId, Vec<Operation>)> + '_ {
        self.asked.iter().map(|(owner, places)| {
            let question = |place: &usize| self.question(&self.entries[*place]);
            (*owner, places.iter().map(question).collect())
        })
    }

    fn question(&self, entry: &Entry) -> Operation {
        let (bucket, key) = (entry.bucket, entry.key.clone());
        match self.sends {
            true => Operation::Merge(Merge {
                bucket,
                key,
                source: Source::Repair,
                record: entry.record.seal(bucket, &entry.key),
                owners: Vec::new(),
                forward: false,
            }),
            false => Operation::Compare(Compare {
                bucket,
                key,
                fingerprint: entry.record.fingerprint(),
            }),
        }
    }

    /// Takes what an owner answered, in order.
    pub fn take(&mut self, owner: NodeId, answers: &[Answer]) {
        let Some(places) = self.asked.remove(&owner) else {
            return;
        };
        self.answered.push(owner);
        for (place, answer) in places.into_iter().zip(answers) {
            let entry = &mut self.entries[place];
            match answer {
                Answer::Written(_) => entry.lacking.retain(|lacking| *lacking != owner),
                Answer::Lacking(_) => entry.found_lacking.push(owner),
                // It is asked again in a later round.
                _ => {}
            }
        }
    }

    /// Ends the comparison: what is spread, and the round that sends the rest; an empty one if
    /// nothing is to be sent. Those who did not answer are asked again in a later pass.
    pub fn end(self) -> (Vec<Task>, Self) {
        let mut next = Self {
            sends: true,
            notes: self.notes,
            from: self.from,
            more: self.more,
            more_old: self.more_old,
            ..Self::default()
        };
        for mut entry in self.entries {
            let found = std::mem::take(&mut entry.found_lacking);
            if entry.lacking.is_empty() {
                for note in &entry.notes {
                    let left = next.notes.get_mut(note);
                    let key = &entry.storage_key;
                    left.into_iter().for_each(|left| left.remove(key));
                }
            } else if !self.sends {
                next.ask(found, entry);
            }
        }
        let tasks = next.settle();
        (tasks, next)
    }
}
