//! One round of background replication: compare some records, and send those that differ.

use crate::rules::Task;
use crate::storage::layout::siblings as layout;
use crate::storage::{Family, Store};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, Source};
use annulet_protocol::siblings::Siblings;
use annulet_protocol::siblings::message::{Compare, Merge};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::{Nodes, ReplicaSet};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The most records in one round.
const ROUND_MAX: usize = 1_024;
/// The bytes of records and keys at which a round is full. Concurrent large writes can make a
/// record exceed the request limit; such a record is therefore the last of its round.
const ROUND_BYTES: usize = 1 << 20;

/// A batch of records to compare with their other replicas and send to those that are stale.
#[derive(Clone, Debug, Default)]
pub struct Round {
    entries: Vec<Entry>,
    /// For each replica, the indices in `entries` to ask it about.
    asked: BTreeMap<NodeId, Vec<usize>>,
    /// The stored entries that this round covers, by key.
    pub(super) notes: BTreeMap<Bytes, Left>,
    /// The index in `entries` of each storage key.
    places: BTreeMap<Bytes, usize>,
    /// The total size of the records and keys.
    bytes: usize,
    /// Whether this round sends the records instead of comparing them.
    sends: bool,
    /// The position of the first pass when this round began.
    pub(super) from: Bytes,
    /// The unresponsive replicas to skip.
    skipped: Nodes,
    /// The replicas that have answered.
    pub(super) answered: Nodes,
    /// Whether entries are waiting, so that the next round should start soon.
    pub(super) more: bool,
    /// Whether the retry pass has entries waiting. It revisits them indefinitely, so they hasten
    /// the next round only while it makes progress.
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
    /// The replicas that are not known to have the record.
    lacking: Nodes,
    /// The replicas that reported lacking it.
    found_lacking: Nodes,
    /// The keys of the stored entries that list it.
    notes: Vec<Bytes>,
}

fn is_gone(store: &impl Store, storage_key: &Bytes) -> bool {
    let found = store.read(Family::Records, std::slice::from_ref(storage_key));
    matches!(found.as_slice(), [Ok(None)])
}

/// The other replicas of a key, or `None` if its bucket does not exist.
fn others(view: &View, own: NodeId, storage_key: &[u8]) -> Option<Nodes> {
    let (hash, bucket, _) = parse_storage_key(storage_key)?;
    let replicas = view.bucket(bucket).map(|b| ReplicaSet::of(view, b, hash))?;
    Some(replicas.all().filter(|node| *node != own).collect())
}

/// Reads a record that other replicas may lack. `None` if it is missing or unreadable.
fn entry(store: &impl Store, storage_key: Bytes, lacking: Nodes) -> Option<Entry> {
    let (_, bucket, name) = parse_storage_key(&storage_key)?;
    let key = storage_key.slice(storage_key.len() - name.len()..);
    let keys = std::slice::from_ref(&storage_key);
    let read = |family| store.read(family, keys).pop().unwrap_or(Ok(None)).ok()?;
    let stored = layout::decode(read(Family::Records)?).ok()?;
    let record = match stored.separate {
        None => stored.record,
        Some(separate) => layout::decode_values(read(Family::Values)?, separate).ok()?,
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
    /// An entry's keys without the confirmed ones.
    pub(super) fn of(
        mut keys: BTreeMap<Bytes, Stamp>,
        confirmed: &mut impl FnMut(&mut BTreeMap<Bytes, Stamp>) -> bool,
    ) -> Self {
        // An empty entry is deleted.
        let changed = confirmed(&mut keys) || keys.is_empty();
        Self { keys, changed }
    }

    fn remove(&mut self, storage_key: &Bytes) {
        self.changed |= self.keys.remove(storage_key).is_some();
    }
}

impl Round {
    /// An empty round that starts at entry `from` and skips these replicas.
    pub(super) fn new(from: Bytes, skipped: Nodes) -> Self {
        Self {
            from,
            skipped,
            ..Self::default()
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= ROUND_MAX || self.bytes >= ROUND_BYTES
    }

    /// Adds a record that an entry lists. Several entries may list the same record.
    pub(super) fn add(
        &mut self,
        store: &impl Store,
        view: &View,
        own: NodeId,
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
            asked.retain(|replica| !self.skipped.contains(replica));
            if asked.is_empty() {
                // No replica would be asked, so skip the read.
                return;
            }
            if let Some(mut entry) = entry(store, storage_key.clone(), lacking) {
                entry.notes.push(note.clone());
                self.bytes += entry.key.len() + entry.record.wire_bytes();
                self.places.insert(storage_key, self.entries.len());
                return self.ask(asked, entry);
            }
        }
        // A corrupt record or one of a deleted bucket stays listed until other tasks deal with it.
        if alone || is_gone(store, &storage_key) {
            let left = self.notes.get_mut(note);
            left.into_iter().for_each(|left| left.remove(&storage_key));
        }
    }

    fn ask(&mut self, replicas: Nodes, entry: Entry) {
        for replica in replicas {
            let asked = self.asked.entry(replica).or_default();
            asked.push(self.entries.len());
        }
        self.entries.push(entry);
    }

    /// The tasks that rewrite the changed entries.
    pub(super) fn rewrite_tasks(&mut self) -> Vec<Task> {
        let mut tasks = Vec::new();
        for (note, left) in &mut self.notes {
            if std::mem::take(&mut left.changed) {
                self.more |= self.more_old && *note < self.from;
                let key = note.clone();
                let left = left.keys.clone();
                tasks.push(Task::Replicated { key, left });
            }
        }
        tasks
    }

    /// Whether the round has no requests to send.
    pub fn is_empty(&self) -> bool {
        self.asked.is_empty()
    }

    /// Whether entries are waiting, so that the next round should start soon. Call this on the last
    /// round, which is empty.
    pub fn has_more(&self) -> bool {
        self.more
    }

    /// The replicas that have not answered a comparison. Sends do not count, because merging large
    /// records may be slow.
    pub(super) fn silent(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.asked.keys().copied().filter(|_| !self.sends)
    }

    /// The requests for each replica. Pass its answers to [`Round::take`].
    pub fn questions(&self) -> impl Iterator<Item = (NodeId, Vec<Operation>)> + '_ {
        self.asked.iter().map(|(replica, places)| {
            let question = |place: &usize| self.question(&self.entries[*place]);
            (*replica, places.iter().map(question).collect())
        })
    }

    fn question(&self, entry: &Entry) -> Operation {
        let bucket = entry.bucket;
        let key = entry.key.clone();
        if self.sends {
            Operation::Merge(Merge {
                bucket,
                key,
                source: Source::Repair,
                record: entry.record.seal(bucket, &entry.key),
                replicas: Vec::new(),
                forward: false,
            })
        } else {
            Operation::Compare(Compare {
                bucket,
                key,
                fingerprint: entry.record.fingerprint(),
            })
        }
    }

    /// Handles a replica's answers, which are in request order.
    pub fn take(&mut self, replica: NodeId, answers: &[Answer]) {
        let Some(places) = self.asked.remove(&replica) else {
            return;
        };
        self.answered.push(replica);
        for (place, answer) in places.into_iter().zip(answers) {
            let entry = &mut self.entries[place];
            match answer {
                Answer::Written(_) => entry.lacking.retain(|lacking| *lacking != replica),
                Answer::Lacking(_) => entry.found_lacking.push(replica),
                // A later round retries it.
                _ => {}
            }
        }
    }

    /// Finishes the round. Returns the tasks that remove fully replicated keys, and the round that
    /// sends the differing records, which may be empty. A later pass retries the replicas that did
    /// not answer.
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
        let tasks = next.rewrite_tasks();
        (tasks, next)
    }
}
