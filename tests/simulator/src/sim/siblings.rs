//! Client operations on `siblings` buckets, and the checks of their results.

use super::causal::{CheckResult, Shown};
use super::corruption::held_siblings;
use super::machine::Machine;
use super::sessions::{Floor, News};
use super::workload::{Action, AppCall, value_of};
use super::world::World;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::siblings::delete::{self, SiblingsDelete};
use annulet_coordinator::siblings::put::{PutDone, SiblingsPut};
use annulet_coordinator::siblings::read::{SiblingsDone, SiblingsRead};
use annulet_coordinator::{Error, Outcome};
use annulet_protocol::hash::storage_key;
use annulet_protocol::level::Level;
use annulet_protocol::siblings::{PAST_MAX, Siblings, Write};
use annulet_protocol::view::View;
use annulet_replica::rules::Mutation;
use annulet_replica::storage::memory::MemoryStore;
use bytes::Bytes;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::collections::{BTreeMap, BTreeSet};

/// The number of contexts that are remembered per key.
const REMEMBERED_MAX: usize = 6;

/// A context that an application remembers, and the puts that it covers.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    context: Bytes,
    seen: BTreeSet<u64>,
}

impl World {
    pub(crate) fn make_of_siblings(
        &mut self,
        client: usize,
        floor: &Floor,
        app_call: &AppCall,
        start: OpContext,
        op: u64,
    ) -> Result<Machine, Error> {
        let key = (app_call.bucket.number, app_call.key);
        let memory = self.recall(key);
        let now = self.client_now(client);
        let read = |start, head_only| {
            let read = SiblingsRead::new(start, head_only)?;
            Ok(match &floor.known {
                Some(known) => read.at_least(known.clone()),
                None => read,
            })
        };
        match app_call.action {
            Action::Get => read(start, false).map(Machine::GetSiblings),
            Action::Exists => read(start, true).map(Machine::ExistsSiblings),
            Action::Put { bytes, ttl_ms } => {
                let value = value_of(op, bytes);
                let core = &self.clients[client].core;
                let now_ms = core.clock.corrected_ms(now);
                let ends_ms = ttl_ms
                    .or(app_call.bucket.ttl_ms)
                    .map(|ttl_ms| now_ms + ttl_ms);
                let Memory { context, seen } = memory.unwrap_or_default();
                let write = Write::seal(key.0, &start.key, start.op, value, ends_ms);
                let machine = SiblingsPut::put(start, write.clone(), context)?;
                self.oracle.causal.put(op, &write, seen);
                Ok(Machine::PutSiblings(machine))
            }
            _ => match memory {
                Some(Memory { context, seen }) => {
                    let machine = delete::under(start, context)?;
                    self.oracle.causal.writes(op, seen);
                    self.coverage.hit("call", "delete_under");
                    Ok(Machine::DeleteUnder(machine))
                }
                None => {
                    SiblingsDelete::delete(start, floor.known.clone()).map(Machine::DeleteSiblings)
                }
            },
        }
    }

    /// Picks a remembered context, usually the latest.
    fn recall(&mut self, key: (u32, usize)) -> Option<Memory> {
        let kept = self.remembered.get(&key)?;
        match self.rng.random_range(0..10) {
            0..=5 => kept.last().cloned(),
            6..=7 => kept.choose(&mut self.rng).cloned(),
            _ => None,
        }
    }

    fn remember(&mut self, key: (u32, usize), memory: Memory) {
        let kept = self.remembered.entry(key).or_default();
        kept.push(memory);
        if kept.len() > REMEMBERED_MAX {
            kept.remove(0);
        }
    }

    pub(crate) fn siblings_read(
        &mut self,
        client: usize,
        op: u64,
        result: Result<SiblingsDone, Error>,
    ) {
        let Some((exists, app_call)) = self.record_end(client, op) else {
            return;
        };
        let done = match result {
            Ok(done) => done,
            Err(error) => {
                self.coverage.hit("outcome", "read_failed");
                self.record_error(op, &error, app_call.must_succeed);
                return self.oracle.causal.forget(op);
            }
        };
        self.check_answers(client, op);
        self.follow(&app_call);
        if exists {
            // `exists` judges values as a get does, but returns none.
            self.coverage.hit("outcome", "siblings_exist");
            return self.oracle.causal.forget(op);
        }
        let name = match done.values.len() {
            0 => "no_sibling",
            1 => "one_sibling",
            _ => "concurrent_values",
        };
        self.coverage.hit("outcome", name);
        let record = done.record.iter();
        let causal = &self.oracle.causal;
        // If no value is live, the record may omit values.
        let all: Vec<_> = record.map(|one| causal.value(&one.write)).collect();
        let key = (app_call.bucket.number, app_call.key);
        let shown = Shown {
            live: done.values.iter().map(|one| &one.write.value).collect(),
            at_ms: self.true_ms(),
            margin_ms: self.oracle.expiry_margin_ms(),
            all: all.clone(),
            forgets: done.record.past().len() >= PAST_MAX,
        };
        let replicas = self.oracle.replica_count(key);
        let (floor, level) = self.floor_of(client, op);
        let causal = &self.oracle.causal;
        let live = causal.numbers(&all);
        let returned = causal.numbers(shown.live.iter().copied());
        let over = |put| causal.may_be_gone(put, shown.at_ms + shown.margin_ms);
        let returned = causal.without_returned(&returned, shown.forgets);
        let checked = floor.check_siblings(op, &live, &returned, over);
        self.check(checked);
        let news = News::Read {
            known: floor.live,
            live,
        };
        self.session_saw_siblings(client, key, &done.record, level, news);
        let checked = self.oracle.causal.read(op, &shown, replicas);
        self.check(checked);
        let context = done.context.clone();
        let seen = self.oracle.causal.seen_by(&all);
        self.remember(key, Memory { context, seen });
    }

    pub(crate) fn siblings_put(&mut self, client: usize, op: u64, result: Result<PutDone, Error>) {
        let Some((_, app_call)) = self.record_end(client, op) else {
            return;
        };
        let done = match result {
            Ok(done) => done,
            Err(error) => return self.siblings_failed(op, &error, &app_call),
        };
        self.check_answers(client, op);
        self.follow(&app_call);
        self.coverage.hit("outcome", "dot_assigned");
        self.oracle.causal.written(op);
        let (_, level) = self.floor_of(client, op);
        let key = (app_call.bucket.number, app_call.key);
        let record = done.record.iter();
        let all: Vec<_> = record.map(|one| one.write.value.clone()).collect();
        let news = News::Written {
            // It may have been overwritten before its answer came.
            log_position: Some(op).filter(|op| self.oracle.causal.numbers(&all).contains(op)),
            seen: self.oracle.causal.seen_before(op),
        };
        self.session_saw_siblings(client, key, &done.record, level, news);
        match done.context {
            Some(context) => {
                let seen = self.oracle.causal.seen_after(op);
                self.coverage.hit("outcome", "context_from_put");
                self.remember(key, Memory { context, seen });
            }
            None => self.coverage.hit("outcome", "dot_beside_siblings"),
        }
    }

    pub(crate) fn siblings_deleted(
        &mut self,
        client: usize,
        op: u64,
        result: Result<Bytes, Error>,
    ) {
        let Some((_, app_call)) = self.record_end(client, op) else {
            return;
        };
        match result {
            Ok(_) if !self.oracle.causal.is_sent(op) => {
                self.coverage.hit("outcome", "nothing_to_delete");
                self.oracle.causal.forget(op);
            }
            Ok(context) => {
                self.check_answers(client, op);
                self.follow(&app_call);
                self.coverage.hit("outcome", "siblings_deleted");
                self.oracle.causal.written(op);
                self.session_deleted(client, op, &app_call, &context);
            }
            Err(error) => self.siblings_failed(op, &error, &app_call),
        }
    }

    /// Records that a session has deleted the values that this context covers.
    fn session_deleted(&mut self, client: usize, op: u64, app_call: &AppCall, context: &Bytes) {
        let key = (app_call.bucket.number, app_call.key);
        let bytes = super::world::key_bytes(app_call.key);
        if let Ok(seen) = Siblings::unseal(key.0, &bytes, context) {
            let (_, level) = self.floor_of(client, op);
            let news = News::Written {
                log_position: None,
                seen: self.oracle.causal.seen_before(op),
            };
            self.session_saw_siblings(client, key, &seen, level, news);
        }
    }

    /// The session's state at the start of an operation, and the operation's level.
    pub(crate) fn floor_of(&self, client: usize, op: u64) -> (Floor, Level) {
        let running = self.clients[client].operations.get(&op);
        let floor = running.map(|running| running.floor.clone());
        let level = running.and_then(|running| running.level);
        (floor.unwrap_or_default(), level.unwrap_or(Level::One))
    }

    fn siblings_failed(&mut self, op: u64, error: &Error, app_call: &AppCall) {
        self.record_error(op, error, app_call.must_succeed);
        match error.outcome() {
            Some(Outcome::NotApplied) => {
                self.coverage.hit("outcome", "not_applied");
                let checked = self.oracle.causal.not_applied(op);
                self.check(checked);
            }
            Some(Outcome::Unknown) => {
                self.coverage.hit("outcome", "unknown");
                self.oracle.causal.forget(op);
            }
            None => {
                let why = format!("write {op} failed without an outcome");
                self.oracle.fail("not-applied", why);
            }
        }
    }

    pub(crate) fn check(&mut self, checked: CheckResult) {
        if let Err((oracle, why)) = checked {
            self.oracle.fail(oracle, why);
        }
    }
}

impl Default for Memory {
    /// Nothing was seen.
    fn default() -> Self {
        Self {
            context: Bytes::new(),
            seen: BTreeSet::new(),
        }
    }
}

/// The siblings of the keys that a node is about to merge.
#[derive(Debug, Default)]
pub(crate) struct Kept {
    keys: BTreeMap<Bytes, BTreeSet<Bytes>>,
}

impl Kept {
    pub(crate) fn before(store: &MemoryStore, view: &View, writes: &[(u64, Mutation)]) -> Self {
        let mut kept = Self::default();
        for (_, mutation) in writes {
            let Mutation::Merge(merge) = mutation else {
                continue;
            };
            let at = storage_key(
                view.hash(merge.bucket, &merge.key),
                merge.bucket,
                &merge.key,
            );
            // A corrupt record, or a merge that is refused entirely, changes nothing.
            let Some(stored) = held_siblings(store, &at).filter(|_| merge.replicas.is_empty())
            else {
                continue;
            };
            kept.keys.insert(at, values(&stored.record));
        }
        kept
    }

    /// The values that are no longer stored.
    pub(crate) fn dropped(&self, store: &MemoryStore) -> BTreeSet<Bytes> {
        let gone = self.keys.iter().flat_map(|(at, before)| {
            let after = held_siblings(store, at).map(|stored| values(&stored.record));
            let after = after.unwrap_or_default();
            before.difference(&after).cloned().collect::<Vec<_>>()
        });
        gone.collect()
    }
}

fn values(record: &Siblings) -> BTreeSet<Bytes> {
    let values = record.iter().map(|one| one.write.value.clone());
    values.collect()
}
