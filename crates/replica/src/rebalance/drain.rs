//! Drains a lost token range. The range is dropped only when its new replicas lack none of its
//! data.
//!
//! A write that reached only a minority may exist on this node alone. Each record is therefore
//! compared once more with a majority of its replicas under the current preference lists, and sent
//! as a repair write to those that lack it. A replica that answers under these lists has stored
//! them durably. Values are read only for replicas that lack them: see [`digest`].
//!
//! Corrupt data does not block a drain. It stays in place, and the new replicas have whatever a
//! majority accepted. A large value is found to be corrupt only if a replica lacks it. Data that is
//! unreadable for any other reason may be intact, so it is retried until it can be read.
//!
//! Unreachable nodes do not block other work either. A range that no replica accepts at the moment
//! yields to the other ranges. An unresponsive replica is skipped for a while if the others
//! suffice.
//!
//! A record that the replicas reject as older than their `closed` mark becomes a quarantined hint.
//! Quarantined hints are resolved by the same mechanism: see [`crate::hints::quarantine`].

pub(crate) mod digest;

use super::entry::StreamedEntry;
use super::page::{apart_bytes, mode_of, stored};
use super::stream::is_lost;
use crate::hints::quarantine::Evidence;
use crate::hints::store::Tally;
use crate::rebalance::ownership::{OwnershipChange, RangeOwnership};
use crate::repair::unreadable::{self, Gap, Part};
use crate::rules::Task;
use crate::storage::{Store, StoreError};
use annulet_protocol::bucket::Mode;
use annulet_protocol::features::REGIONS;
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Operation, RefusalKind, Source};
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::{Nodes, ReplicaSet};
use annulet_ring::quorum::{Quorum, Side};
use bytes::Bytes;
use digest::RecordDigest;
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

/// Most records that are compared at a time: what an owner can look for in its memory at once,
/// where no client waits for it.
pub(super) const ROUND_MAX: usize = 256;
/// The same where values are read for that: concurrent ones by their owners, where nobody can write
/// meanwhile, and by this server what it had set aside.
pub(crate) const ROUND_VALUES_MAX: usize = 128;
/// Most bytes of records that are compared, or brought, at a time, unless one alone has more.
const ROUND_BYTES: usize = 1 << 20;
/// How long to wait after a record could not be handed over.
const PAUSE_MS: u64 = 2_000;
/// So long an owner that did not answer is not asked again where the others do without it: each
/// round would wait until it cannot be reached in time.
const SILENT_MS: u64 = 10_000;

/// The progress of draining the lost token ranges.
#[derive(Clone, Debug, Default)]
pub struct Drain {
    /// How far each arc was looked at that was begun and is not at its end.
    begun: BTreeMap<OwnershipChange, Look>,
    /// What was looked at last.
    last: Option<OwnershipChange>,
    /// What was found damaged in part when it was looked at before.
    damaged: BTreeSet<OwnershipChange>,
    /// Owners that did not answer, and until when that counts.
    silent: BTreeMap<NodeId, u64>,
    /// A round is on the way.
    busy: bool,
    due_ms: u64,
    /// Broken on purpose: what was lost goes at once.
    #[cfg(feature = "faults")]
    pub drops_early: bool,
}

/// How far an arc was looked at.
#[derive(Clone, Debug, Default)]
struct Look {
    /// The epoch that set the lists under which it is.
    since: u64,
    /// The storage key up to which it was.
    after: Bytes,
    /// A record of it could not be handed over.
    stuck: bool,
}

/// A batch of records to compare with their replicas and send to those that lack them.
#[derive(Clone, Debug, Default)]
pub struct Round {
    /// What was lost, if that is what it is about, and the epoch that set its lists.
    holding: Option<(OwnershipChange, u64)>,
    entries: Vec<Entry>,
    /// What each owner is asked, by the places of the entries.
    asked: BTreeMap<NodeId, Vec<usize>>,
    /// Owners that have answered since, and whether with more than that their disk is full.
    answered: BTreeMap<NodeId, bool>,
    /// Owners that were asked and did not answer.
    silent: BTreeSet<NodeId>,
    /// The source that the records carry, once they are sent themselves.
    sends: Option<Source>,
    /// What is to be done besides.
    pub(crate) tasks: Vec<Task>,
    /// Storage keys of damaged records, which stay here.
    damaged: Vec<Bytes>,
    /// Where nothing can be read.
    unreadable: Option<Box<Gap>>,
    /// Something of it cannot be handed over now.
    stuck: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) bucket: u32,
    pub(crate) name: Bytes,
    pub(crate) standing: RecordDigest,
    /// Storage key of what is read only when it is to be brought.
    pub(crate) unread: Option<Bytes>,
    /// All of it, once it was read.
    pub(crate) brought: Option<StreamedEntry>,
    /// Bytes of all of it, with what lies apart.
    pub(crate) bytes: usize,
    /// It is gone, or stays since it is damaged: either way it holds nothing up.
    pub(crate) passed_over: bool,
    pub(crate) quorum: Quorum,
    pub(crate) owners: Nodes,
    pub(crate) has: Nodes,
    pub(crate) lacks: Nodes,
    /// Set for a quarantined hint, which is sent only after all replicas have answered.
    pub(crate) review: Option<Evidence>,
    /// Whether nobody can have forgotten a delete of it.
    pub(crate) known: bool,
    /// A replica rejected it as older than its `closed` mark.
    pub(crate) late: bool,
    /// What is to be done once a quorum has it.
    pub(crate) done: Vec<Task>,
}

/// Whether nothing is left that a server owned once and may be the only one to have, nor anything
/// that it keeps for others: a write may have been acknowledged because it does. Only then a server
/// that owns nothing can be gone.
///
/// # Errors
/// What the store says.
pub fn is_over(store: &impl Store) -> Result<bool, StoreError> {
    let owned = RangeOwnership::load(store)?.lost;
    Ok(owned.is_empty() && Tally::of(store)?.waiting.is_empty())
}

impl Drain {
    fn drops_early(&self) -> bool {
        #[cfg(feature = "faults")]
        return self.drops_early;
        #[cfg(not(feature = "faults"))]
        false
    }

    /// The next records to compare; `None`: none now. [`Round::end`] and [`Drain::handle_end`]
    /// must follow. What is to be emptied anyway is not handed over.
    ///
    /// # Errors
    /// What the store says.
    pub fn round(
        &mut self,
        store: &impl Store,
        view: &View,
        own: NodeId,
        noted: &RangeOwnership,
        now_ms: u64,
    ) -> Result<Option<Round>, StoreError> {
        if self.busy || now_ms < self.due_ms && self.due_ms <= now_ms + PAUSE_MS {
            return Ok(None);
        }
        self.silent
            .retain(|_, until_ms| now_ms < *until_ms && *until_ms <= now_ms + SILENT_MS);
        let Some(holding) = self.turn(noted) else {
            return Ok(None);
        };
        self.last = Some(holding);
        let since = holding.lists_epoch(view);
        // Under other lists all of it is looked at anew: it may have been gained meanwhile.
        let look = self.begun.remove(&holding);
        let look = look.filter(|look| look.since == since).unwrap_or_default();
        let part = unreadable::read_on(store, holding, &look.after, (ROUND_MAX, ROUND_BYTES))?;
        let Part {
            entries,
            reached,
            gap,
        } = with_few_values(view, part);
        let mut round = Round {
            holding: Some((holding, since)),
            ..Round::default()
        };
        if let Some(gap) = gap {
            // Damage, too, may have been read of a disk that fails for a moment only: so all of the
            // arc is looked at once more before it is forgotten.
            let is_damage = matches!(gap.why, StoreError::Damaged(_));
            round.stuck = !is_damage || self.damaged.insert(holding);
            round.unreadable = Some(Box::new(gap));
        }
        for (key, entry) in entries {
            self.look((view, own), holding, (&key, entry), &mut round);
        }
        match reached {
            Some(after) => {
                let look = Look {
                    since,
                    after,
                    ..look
                };
                self.begun.insert(holding, look);
            }
            // All of the arc is looked at again before it is forgotten.
            None if look.stuck => {}
            // The round may still fail: then the note stays, and all is looked at once more.
            None => round.tasks.push(Task::Handed {
                holding,
                note: holding.lost_note(),
                since,
            }),
        }
        self.busy = true;
        Ok(Some(round))
    }

    /// The arc to look at next. Each is looked at up to its end; but one that nobody takes now must
    /// not hold the others up, so they have their turns in between.
    fn turn(&mut self, noted: &RangeOwnership) -> Option<OwnershipChange> {
        let stays = |lost: &&OwnershipChange| {
            let mut unready = noted.unready.iter();
            !unready.any(|gained| gained.meets(lost.from, lost.until))
        };
        let lost: BTreeSet<_> = noted.lost.iter().filter(stays).copied().collect();
        self.begun.retain(|begun, _| lost.contains(begun));
        let goes_on = |last: &OwnershipChange| self.begun.get(last).is_some_and(|look| !look.stuck);
        let after_last = |lost: &&OwnershipChange| self.last.is_none_or(|last| **lost > last);
        let next = lost.iter().find(after_last).or_else(|| lost.first());
        self.last.filter(goes_on).or(next.copied())
    }

    /// Adds what lies under a key to a round, if it is to be handed over.
    fn look(
        &self,
        (view, own): (&View, NodeId),
        holding: OwnershipChange,
        (key, entry): (&Bytes, Bytes),
        round: &mut Round,
    ) {
        let Some((hash, number, name)) = parse_storage_key(key) else {
            return;
        };
        let name = key.slice(key.len() - name.len()..);
        let Some(bucket) = view.bucket(number) else {
            // The records of a deleted bucket are removed as a whole.
            return;
        };
        let owners = ReplicaSet::of(view, bucket, hash);
        if !holding.covers(bucket, hash) || owners.contains(own) {
            return;
        }
        let key = key.clone();
        if self.drops_early() {
            round.tasks.push(Task::Vacate { key, digest: None });
            return;
        }
        let apart = apart_bytes(bucket.mode, &entry);
        let standing = RecordDigest::read(bucket.mode, entry.clone());
        let (Ok(apart), Ok(standing)) = (apart, standing) else {
            round.damaged.push(key);
            return;
        };
        let digest = Some(xxh3_64(&entry));
        let done = Task::Vacate {
            key: key.clone(),
            digest,
        };
        let is_given_up = is_lost(view, own) || view.member(own).is_none();
        if matches!(standing, RecordDigest::Register(_)) && is_given_up {
            // The others went on without what this server had promised and accepted: a ballot of
            // its own may be above theirs, and its value older. If it was away until it was gone,
            // the first that it hears is that it is no member any more.
            round.tasks.push(done);
            return;
        }
        let owners = local_owners(view, own, &owners).unwrap_or(owners);
        let quorum = Quorum::of(Level::EachQuorum, Side::Write, &owners, None);
        let quorum = quorum.unwrap_or_else(|_| Quorum::none());
        let is_silent = |owner: &NodeId| self.silent.contains_key(owner);
        let others_do = quorum.is_possible(|owner| is_silent(&owner));
        let asked = owners
            .all()
            .filter(|owner| !(others_do && is_silent(owner)));
        round.add(Entry {
            bucket: number,
            name,
            standing,
            bytes: key.len() + entry.len() + apart as usize,
            unread: Some(key),
            brought: None,
            passed_over: false,
            quorum,
            owners: asked.collect(),
            has: Nodes::new(),
            lacks: Nodes::new(),
            review: None,
            known: true,
            late: false,
            done: vec![done],
        });
    }

    /// A round is over. `tasks`: what it came to; `stuck`: something of it could not be handed
    /// over. Gives what is to be done.
    pub fn handle_end(&mut self, ended: Ended, now_ms: u64) -> Vec<Task> {
        let Ended {
            mut tasks,
            stuck,
            silent,
            ..
        } = ended;
        self.busy = false;
        let until_ms = now_ms + SILENT_MS;
        self.silent
            .extend(silent.into_iter().map(|owner| (owner, until_ms)));
        if stuck {
            self.due_ms = now_ms + PAUSE_MS;
            tasks.retain(|task| !matches!(task, Task::Handed { .. }));
            if let Some(last) = self.last
                && let Some(look) = self.begun.get_mut(&last)
            {
                look.stuck = true;
            }
        }
        for task in &tasks {
            if let Task::Handed { holding, .. } = task {
                self.damaged.remove(holding);
            }
        }
        tasks
    }
}

/// The result of a round.
#[derive(Clone, Debug, Default)]
pub struct Ended {
    /// What is to be done, of what was lost only as [`Drain::handle_end`] says.
    pub tasks: Vec<Task>,
    stuck: bool,
    silent: BTreeSet<NodeId>,
    damaged: Vec<Bytes>,
    unreadable: Option<Box<Gap>>,
}

impl Ended {
    /// Storage keys of records that are damaged: they cannot be handed over and tell nobody
    /// anything, so they stay where they are, and hold nothing else up.
    pub fn damaged(&self) -> &[Bytes] {
        &self.damaged
    }

    /// From which position of the ring up to which one nothing can be read, and why. What is
    /// damaged stays there, and holds nothing else up; what may be well is tried again.
    pub fn unreadable(&self) -> Option<((KeyHash, KeyHash), &StoreError)> {
        let gap = self.unreadable.as_ref()?;
        Some((gap.at, &gap.why))
    }
}

impl Round {
    /// Whether another record of so many bytes may join: all of it may go to one owner in one
    /// request. One that is too long by itself goes alone.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        let others: usize = self.entries.iter().map(|entry| entry.bytes).sum();
        self.entries.is_empty() || others + bytes <= ROUND_BYTES
    }

    /// That something damaged stays in an arc: if that is gained again, it is to be emptied.
    fn damage_note(&self) -> Option<Task> {
        let is_damage = |gap: &Gap| matches!(gap.why, StoreError::Damaged(_));
        let stays = !self.damaged.is_empty() || self.unreadable.as_deref().is_some_and(is_damage);
        let (holding, _) = self.holding.filter(|_| stays)?;
        Some(Task::Note {
            key: holding.damaged_note(),
            value: Some(Bytes::new()),
            durable: false,
            rests_on: 0,
        })
    }

    pub(crate) fn add(&mut self, entry: Entry) {
        let place = self.entries.len();
        for owner in &entry.owners {
            self.asked.entry(*owner).or_default().push(place);
        }
        self.entries.push(entry);
    }

    /// Whether nobody is asked anything.
    pub fn is_empty(&self) -> bool {
        self.asked.is_empty()
    }

    /// What to ask each owner.
    pub fn questions(&self) -> impl Iterator<Item = (NodeId, Vec<Operation>)> {
        self.asked.iter().map(|(owner, places)| {
            let entries = places.iter().map(|place| &self.entries[*place]);
            let operations = entries.map(|entry| {
                let (bucket, key) = (entry.bucket, entry.name.clone());
                match entry.brought.as_ref().zip(self.sends) {
                    Some((brought, source)) => brought.brings(bucket, key, source),
                    None => entry.standing.compares(bucket, key),
                }
            });
            (*owner, operations.collect())
        })
    }

    /// Takes the answers of an owner, in order.
    pub fn take(&mut self, owner: NodeId, answers: &[Answer]) {
        let places = self.asked.get(&owner).cloned().unwrap_or_default();
        let takes = self.answered.entry(owner).or_default();
        for (place, answer) in places.into_iter().zip(answers) {
            let entry = &mut self.entries[place];
            *takes |= !entry.standing.says_full(answer);
            if let (Answer::FoundHead(head), RecordDigest::Record(own)) = (answer, &entry.standing)
            {
                entry.known |= head.version == own.version;
            }
            entry.late |= matches!(answer, Answer::Refused(no) if no.kind == RefusalKind::Closed);
            let review = entry.review.as_mut();
            let is_moot = review.is_some_and(|it| it.handle_answer(answer, owner, &entry.standing));
            let list = match entry.standing.is_held(answer).map(|held| held || is_moot) {
                Some(true) => &mut entry.has,
                Some(false) if self.sends.is_none() => &mut entry.lacks,
                Some(false) | None => continue,
            };
            if !list.contains(&owner) {
                list.push(owner);
            }
        }
    }

    /// No more answers come: the next round if something is to be brought, which is read now; else
    /// what it came to.
    ///
    /// # Errors
    /// What it came to.
    pub fn end(mut self, store: &impl Store, view: &View) -> Result<Self, Ended> {
        if self.sends.is_none() {
            let held_back = self.entries.iter_mut().filter(|entry| !entry.may_go());
            held_back.for_each(|entry| entry.lacks.clear());
        }
        if self
            .holding
            .is_some_and(|(holding, since)| holding.lists_epoch(view) != since)
        {
            // Others own it by now, or this server again: it is looked at anew.
            self.entries
                .iter_mut()
                .for_each(|entry| entry.lacks.clear());
            self.stuck = true;
        }
        self.pass_over_who_takes_nothing();
        self.asked = BTreeMap::new();
        // A disk that is full still takes deletes, and what is short goes together.
        self.entries.sort_by_key(|entry| entry.bytes);
        while self.asked.is_empty() && self.entries.iter().any(|e| !e.lacks.is_empty()) {
            self.fill(store, view);
        }
        if !self.asked.is_empty() {
            self.sends = Some(Source::of_handoff(view));
            return Ok(self);
        }
        let note = self.damage_note();
        let mut tasks = Vec::new();
        let mut stuck = self.stuck;
        for entry in self.entries.into_iter().filter(|e| !e.passed_over) {
            let is_superseded = entry.review.as_ref().is_some_and(Evidence::is_superseded);
            match is_superseded || entry.quorum.is_met(|node| entry.has.contains(&node)) {
                true => tasks.extend(entry.done),
                false => {
                    stuck = true;
                    tasks.extend(entry.quarantine());
                }
            }
        }
        tasks.extend(note);
        tasks.extend(self.tasks);
        Err(Ended {
            tasks,
            stuck,
            silent: self.silent,
            damaged: self.damaged,
            unreadable: self.unreadable,
        })
    }

    /// Brings no more to those whose disk is full, or who are away: all that they lack would be
    /// read, and sent, in vain.
    fn pass_over_who_takes_nothing(&mut self) {
        let answered = std::mem::take(&mut self.answered);
        for owner in self.asked.keys() {
            let takes = answered.get(owner);
            if takes == Some(&true) {
                continue;
            }
            if takes.is_none() {
                self.silent.insert(*owner);
            }
            let entries = self.entries.iter_mut();
            entries.for_each(|entry| entry.lacks.retain(|lacking| lacking != owner));
        }
    }

    /// Reads what is to be brought next, as much as goes into a request: all of it may go to one
    /// owner. What was brought before is let go.
    fn fill(&mut self, store: &impl Store, view: &View) {
        let mut bytes = 0;
        for (place, entry) in self.entries.iter_mut().enumerate() {
            if entry.unread.is_some() {
                entry.brought = None;
            }
            let fits = bytes == 0 || bytes + entry.bytes <= ROUND_BYTES;
            if entry.lacks.is_empty() || !fits {
                continue;
            }
            bytes += entry.bytes;
            let lacks = std::mem::take(&mut entry.lacks);
            if view.bucket(entry.bucket).is_none() {
                // It is removed with its bucket.
                entry.passed_over = true;
                continue;
            }
            if let Some(key) = &entry.unread {
                match read(store, view, key) {
                    Ok(Some(brought)) => entry.brought = Some(brought),
                    Ok(None) => entry.passed_over = true,
                    Err(StoreError::Damaged(_)) => {
                        entry.passed_over = true;
                        self.damaged.push(key.clone());
                    }
                    // It may be well. Unless a quorum has it, it is looked at again.
                    Err(_) => {}
                }
            }
            if entry.brought.is_some() {
                for owner in lacks {
                    self.asked.entry(owner).or_default().push(place);
                }
            }
        }
    }
}

/// Leaves for the next round what would have too many values read at a time.
fn with_few_values(view: &View, mut part: Part) -> Part {
    let entries = part.entries.iter().enumerate();
    let mut read = entries.filter(|(_, (key, _))| mode_of(view, key) == Mode::Siblings);
    let over = read.nth(ROUND_VALUES_MAX).map(|(place, _)| place);
    if let Some(over) = over {
        part.entries.truncate(over);
        part.reached = part.entries.last().map(|(key, _)| key.clone());
    }
    part
}

/// All of a record; `None`: it is gone.
fn read(store: &impl Store, view: &View, key: &Bytes) -> Result<Option<StreamedEntry>, StoreError> {
    let Some(entry) = stored(store, view, key)? else {
        return Ok(None);
    };
    let brought = StreamedEntry::read(mode_of(view, key), &entry);
    brought.map(Some).map_err(StoreError::Damaged)
}

impl Entry {
    /// The task that quarantines a drained record, if it was too late.
    fn quarantine(&self) -> Option<Task> {
        match self.done.first().filter(|_| self.late)? {
            Task::Vacate { key, digest } => Some(Task::Quarantine {
                key: key.clone(),
                digest: (*digest)?,
            }),
            _ => None,
        }
    }

    /// Whether it may be brought to those who lack it.
    fn may_go(&self) -> bool {
        let answered = self.has.len() + self.lacks.len();
        self.review.is_none() || self.known && answered == self.owners.len()
    }
}

/// The replicas in a node's own region, which suffice for a drain: anti-entropy carries to the
/// other regions whatever only this node had.
fn local_owners(view: &View, own: NodeId, owners: &ReplicaSet) -> Option<ReplicaSet> {
    let member = view
        .member(own)
        .filter(|_| view.feature_level() >= REGIONS)?;
    let mut tables = view.table.regions.iter();
    owners.only(tables.position(|table| table.region == member.region)?)
}
