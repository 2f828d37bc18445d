//! Delivers hints to their target replicas.
//!
//! Each target has at most one batch in flight. Hints are sent in storage key order, as repair
//! writes under the current view, and are deleted once the target has them durably. An unreachable
//! target is retried with growing delays and shrinking batches, because the cause may be a single
//! record that it cannot accept, which must not block the others.

use crate::hints::store::{self, StoredHint, Tally, Waiting};
use crate::rebalance::entry::StreamedEntry;
use crate::rules::{Demand, Mutation, Sent, Task};
use crate::storage::{Store, StoreError};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, RefusalKind, Source};
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Maximum hints per batch.
const BATCH_HINTS_MAX: usize = 128;
/// The size of keys and values at which a batch is full.
const BATCH_BYTES: usize = 256 << 10;
/// The same limit for hints that this node applies to itself, which are also held in memory.
const OWN_BYTES: usize = 4 << 20;
/// The base of the retry backoff, and the delay between passes.
const PAUSE_MS_MIN: u64 = 500;
/// The cap on the retry backoff.
const PAUSE_MS_MAX: u64 = 30_000;

/// The state of hint delivery to each target.
#[derive(Clone, Debug, Default)]
pub struct Replayer {
    routes: BTreeMap<NodeId, Route>,
}

#[derive(Clone, Debug)]
struct Route {
    /// The last storage key scanned in this pass.
    after: Bytes,
    /// The value of `after` before the batch in flight.
    before: Bytes,
    /// Maximum hints in the next batch.
    most: usize,
    /// Whether a batch is in flight.
    busy: bool,
    /// Consecutive batches of which nothing was accepted.
    failures: u32,
    /// When the next batch is due.
    due_ms: u64,
}

impl Default for Route {
    fn default() -> Self {
        Self {
            after: Bytes::new(),
            before: Bytes::new(),
            most: BATCH_HINTS_MAX,
            busy: false,
            failures: 0,
            due_ms: 0,
        }
    }
}

/// Hints in flight to one target.
#[derive(Clone, Debug, PartialEq)]
pub struct HintBatch {
    /// The target.
    pub target: NodeId,
    /// The hints to send, possibly none.
    pub items: Vec<Item>,
    /// Tasks that reroute or discard other hints, for [`Replica::decide`].
    ///
    /// [`Replica::decide`]: crate::rules::Replica::decide
    pub tasks: Vec<Task>,
    /// Mutations that apply hints locally, for keys of which this node has become a replica.
    pub own: Vec<Mutation>,
    /// The size of the keys and values in `own`.
    own_bytes: usize,
    /// The number of unreadable hints.
    pub corrupt: usize,
}

/// One hint of a batch.
#[derive(Clone, Debug, PartialEq)]
pub struct Item {
    /// Storage key.
    pub key: Bytes,
    /// The write to send.
    pub operation: Operation,
    /// The version that it carries.
    pub sent: Sent,
}

impl Replayer {
    /// The targets for which a batch is due.
    pub fn due(&mut self, tally: &Tally, now_ms: u64) -> Vec<NodeId> {
        self.routes
            .retain(|target, route| route.busy || tally.waiting.contains_key(target));
        let idle = |target: &&NodeId| {
            let route = self.routes.get(target);
            route.is_none_or(|route| !route.busy && route.due_ms <= now_ms)
        };
        let mut due: Vec<_> = tally.waiting.keys().filter(idle).copied().collect();
        // Only a few targets are served at a time, so unreachable ones go last.
        let turn = |target: &NodeId| {
            let route = self.routes.get(target);
            route.map(|route| (route.failures, route.due_ms))
        };
        due.sort_by_key(turn);
        due
    }

    /// Splits off a replayer for one target, to build its batch while the others continue.
    /// [`Replayer::join`] must follow. Returns `None` if a batch is in flight.
    pub fn part(&mut self, target: NodeId) -> Option<Self> {
        let route = self.routes.entry(target).or_default();
        if route.busy {
            return None;
        }
        let routes = BTreeMap::from([(target, route.clone())]);
        route.busy = true;
        Some(Self { routes })
    }

    /// Merges back a replayer that [`Replayer::part`] split off.
    pub fn join(&mut self, part: Self) {
        self.routes.extend(part.routes);
    }

    /// Builds the next batch for target `target`. `own` is this node. [`Replayer::handle_answers`]
    /// must follow, even if the batch is empty.
    ///
    /// # Errors
    /// If the store cannot be read. No batch is then in flight.
    pub fn next_batch(
        &mut self,
        store: &impl Store,
        view: &View,
        own: NodeId,
        target: NodeId,
    ) -> Result<HintBatch, StoreError> {
        let route = self.routes.entry(target).or_default();
        let waiting = store::waiting_for(store, target, &route.after, BATCH_HINTS_MAX)?;
        route.before = route.after.clone();
        let mut batch = HintBatch {
            target,
            items: Vec::new(),
            tasks: Vec::new(),
            own: Vec::new(),
            own_bytes: 0,
            corrupt: 0,
        };
        let ended = waiting.len() < BATCH_HINTS_MAX;
        let mut bytes = 0;
        let mut full = false;
        let mut after = Bytes::new();
        for Waiting { key, .. } in waiting {
            let is_own_full = batch.own_bytes >= OWN_BYTES;
            full |= bytes >= BATCH_BYTES || batch.items.len() >= route.most || is_own_full;
            // Keep rerouting hints after the batch is full. They must not wait for this target,
            // which may never return.
            if is_own_full || full && is_replica(view, target, &key) {
                continue;
            }
            if !full {
                after = key.clone();
            }
            let hint = store::read(store, std::slice::from_ref(&key)).pop();
            match hint.unwrap_or(Ok(None)) {
                Ok(Some(hint)) => bytes += batch.pack(view, own, key, hint),
                Ok(None) => {}
                Err(StoreError::Corrupt(_) | StoreError::Unreadable(_)) => batch.corrupt += 1,
                Err(error) => return Err(error),
            }
        }
        // After the last hint, start a new pass to retry those that were refused.
        route.after = if ended && !full { Bytes::new() } else { after };
        route.busy = true;
        Ok(batch)
    }

    /// Handles the answers to a batch, in order, or `None` if the request failed. Returns the tasks
    /// that record deliveries and quarantines. `random` adds jitter to the backoff.
    pub fn handle_answers(
        &mut self,
        batch: &HintBatch,
        answers: Option<&[Answer]>,
        now_ms: u64,
        random: u64,
    ) -> Vec<Task> {
        let taken = |answer: &Answer| match answer {
            Answer::Refused(refusal) => refusal.kind == RefusalKind::Closed,
            answer => matches!(answer, Answer::Written(_)),
        };
        let answered = answers.unwrap_or_default();
        let stuck = !batch.items.is_empty() && !answered.iter().any(taken);
        let route = self.routes.entry(batch.target).or_default();
        route.busy = false;
        route.failures = if stuck { route.failures + 1 } else { 0 };
        let ends_pass = route.after.is_empty();
        let pause_ms = match (stuck, ends_pass) {
            (true, _) => (PAUSE_MS_MIN << route.failures.min(10)).min(PAUSE_MS_MAX),
            // The pass is over, and any remaining hints were refused.
            (false, true) => PAUSE_MS_MIN,
            (false, false) => 0,
        };
        route.due_ms = now_ms + pause_ms / 2 + random % (pause_ms / 2 + 1);
        match (answers, batch.items.len()) {
            (Some(_), _) => route.most = (2 * route.most).min(BATCH_HINTS_MAX),
            // Retry the same hints in a smaller batch. A single hint that fails is skipped.
            (None, count) if count > 1 => {
                route.most = count / 2;
                route.after = route.before.clone();
            }
            (None, _) => {}
        }
        let delivered = |(item, answer): (&Item, &Answer)| match answer {
            Answer::Written(_) => Some(Task::Delivered {
                key: item.key.clone(),
                target: batch.target,
                sent: item.sent,
            }),
            _ if is_rejected_for_good(answer) => {
                let key = item.key.clone();
                Some(Task::QuarantineHint { key })
            }
            _ => None,
        };
        let items = batch.items.iter().zip(answered);
        items.filter_map(delivered).collect()
    }

    /// Resets the backoff of a target that has been heard from.
    pub fn handle_sign_of_life(&mut self, target: NodeId) {
        if let Some(route) = self.routes.get_mut(&target) {
            route.failures = 0;
            route.due_ms = 0;
        }
    }
}

impl HintBatch {
    /// Adds a hint to the batch, or reroutes or discards it. Returns the bytes added to `items`.
    fn pack(&mut self, view: &View, own: NodeId, key: Bytes, hint: StoredHint) -> usize {
        let Some((hash, number, name)) = parse_storage_key(&key) else {
            self.corrupt += 1;
            return 0;
        };
        let Some(bucket) = view.bucket(number) else {
            if view.had_bucket(number) {
                self.tasks.push(Task::Discard { key });
            }
            return 0;
        };
        let name = key.slice(key.len() - name.len()..);
        let sent = hint.record.sent();
        let operation = StreamedEntry::from(hint.record).operation(number, name, Source::Handoff);
        let targets = ReplicaSet::of(view, bucket, hash);
        let bytes = key.len() + value_bytes(&operation);
        if targets.contains(self.target) {
            self.items.push(Item {
                key,
                operation,
                sent,
            });
            return bytes;
        }
        // The target is no longer a replica, so the hint goes to the current replicas instead.
        if let (true, Demand::Change(mutation)) = (targets.contains(own), operation.into()) {
            self.own.push(mutation);
            self.own_bytes += bytes;
        }
        let to: Vec<_> = targets.all().filter(|node| *node != own).collect();
        let from = self.target;
        let alone = to.is_empty();
        let reroute = Task::Reroute { key, from, to };
        if alone {
            // This node is the only replica. Drop the hint only if the preceding write succeeds.
            self.own.push(Mutation::Task(reroute))
        } else {
            self.tasks.push(reroute)
        }
        0
    }
}

/// Whether a replica will never take a hint, because it is corrupt or too old. After any other
/// refusal, such as for an outdated view, the hint is tried again.
pub(crate) fn is_rejected_for_good(answer: &Answer) -> bool {
    use RefusalKind::{BadChecksum, Closed};
    matches!(answer, Answer::Refused(refusal) if matches!(refusal.kind, BadChecksum | Closed))
}

/// Whether a node is a replica of a storage key.
fn is_replica(view: &View, node: NodeId, key: &[u8]) -> bool {
    let owned = parse_storage_key(key).and_then(|(hash, number, _)| {
        let bucket = view.bucket(number)?;
        Some(ReplicaSet::of(view, bucket, hash).contains(node))
    });
    owned.unwrap_or(false)
}

fn value_bytes(operation: &Operation) -> usize {
    match operation {
        Operation::Write(write) => write.record.value.len(),
        Operation::Merge(merge) => merge.record.len(),
        _ => 0,
    }
}
