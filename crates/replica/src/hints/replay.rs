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

/// Most records in a parcel.
const PARCEL_MAX: usize = 128;
/// Bytes of keys and values after which a parcel is full.
const PARCEL_BYTES: usize = 256 << 10;
/// The same of records that this server takes itself, which are in memory at once as well.
const OWN_BYTES: usize = 4 << 20;
/// Shortest wait after an owner did not take a parcel.
const PAUSE_MS_MIN: u64 = 500;
/// Longest wait after an owner did not take a parcel, again and again.
const PAUSE_MS_MAX: u64 = 30_000;

/// The state of hint delivery to each target.
#[derive(Clone, Debug, Default)]
pub struct Replayer {
    routes: BTreeMap<NodeId, Route>,
}

#[derive(Clone, Debug)]
struct Route {
    /// Storage key of the last record that was looked at in this pass.
    after: Bytes,
    /// The same before the parcel that is on the way.
    before: Bytes,
    /// Most records of the next parcel.
    most: usize,
    /// Whether a parcel is on the way.
    busy: bool,
    /// Parcels that were not taken, in a row.
    failures: u32,
    /// When to go on.
    due_ms: u64,
}

impl Default for Route {
    fn default() -> Self {
        Self {
            after: Bytes::new(),
            before: Bytes::new(),
            most: PARCEL_MAX,
            busy: false,
            failures: 0,
            due_ms: 0,
        }
    }
}

/// Hints in flight to one target.
#[derive(Clone, Debug, PartialEq)]
pub struct HintBatch {
    /// Where they go.
    pub owner: NodeId,
    /// The records; empty: nothing is to be sent now.
    pub items: Vec<Item>,
    /// What was found out about others on the way, for [`Replica::decide`].
    ///
    /// [`Replica::decide`]: crate::rules::Replica::decide
    pub tasks: Vec<Task>,
    /// Records that this server itself has become an owner of, for the same.
    pub own: Vec<Mutation>,
    /// Bytes of keys and values of these.
    own_bytes: usize,
    /// Kept records that cannot be read.
    pub damaged: usize,
}

/// One hint of a batch.
#[derive(Clone, Debug, PartialEq)]
pub struct Item {
    /// Storage key.
    pub key: Bytes,
    /// What the owner is sent.
    pub operation: Operation,
    /// What that is of the kept record.
    pub sent: Sent,
}

impl Replayer {
    /// Owners that a parcel can go to now.
    pub fn due(&mut self, tally: &Tally, now_ms: u64) -> Vec<NodeId> {
        self.routes
            .retain(|owner, route| route.busy || tally.waiting.contains_key(owner));
        let idle = |owner: &&NodeId| {
            let route = self.routes.get(owner);
            route.is_none_or(|route| !route.busy && route.due_ms <= now_ms)
        };
        let mut due: Vec<_> = tally.waiting.keys().filter(idle).copied().collect();
        // Few are served at a time: those that are away must not keep the others waiting.
        let turn = |owner: &NodeId| {
            let route = self.routes.get(owner);
            route.map(|route| (route.failures, route.due_ms))
        };
        due.sort_by_key(turn);
        due
    }

    /// Splits off a replayer for one target, to build its batch while the others continue.
    /// [`Replayer::join`] must follow. Returns `None` if a batch is in flight.
    pub fn part(&mut self, owner: NodeId) -> Option<Self> {
        let route = self.routes.entry(owner).or_default();
        if route.busy {
            return None;
        }
        let routes = BTreeMap::from([(owner, route.clone())]);
        route.busy = true;
        Some(Self { routes })
    }

    /// Takes back what [`Replayer::part`] gave.
    pub fn join(&mut self, part: Self) {
        self.routes.extend(part.routes);
    }

    /// The next parcel for an owner; [`Replayer::handle_answers`] must follow, also if it is empty.
    /// `own`: the id of this server.
    ///
    /// # Errors
    /// What the store says; then no parcel is on the way.
    pub fn parcel(
        &mut self,
        store: &impl Store,
        view: &View,
        own: NodeId,
        owner: NodeId,
    ) -> Result<HintBatch, StoreError> {
        let route = self.routes.entry(owner).or_default();
        let waiting = store::waiting_for(store, owner, &route.after, PARCEL_MAX)?;
        route.before = route.after.clone();
        let mut parcel = HintBatch {
            owner,
            items: Vec::new(),
            tasks: Vec::new(),
            own: Vec::new(),
            own_bytes: 0,
            damaged: 0,
        };
        let ended = waiting.len() < PARCEL_MAX;
        let (mut bytes, mut full) = (0, false);
        let mut after = Bytes::new();
        for Waiting { key, .. } in waiting {
            let laden = parcel.own_bytes >= OWN_BYTES;
            full |= bytes >= PARCEL_BYTES || parcel.items.len() >= route.most || laden;
            // What is for others by now must not wait until this owner has taken the rest: it may
            // be gone for good.
            if laden || full && is_owner(view, owner, &key) {
                continue;
            }
            if !full {
                after = key.clone();
            }
            let kept = store::read(store, std::slice::from_ref(&key)).pop();
            match kept.unwrap_or(Ok(None)) {
                Ok(Some(kept)) => bytes += parcel.pack(view, own, key, kept),
                Ok(None) => {}
                Err(StoreError::Damaged(_) | StoreError::Unreadable(_)) => parcel.damaged += 1,
                Err(error) => return Err(error),
            }
        }
        // A pass begins anew where nothing follows: what was refused is tried again.
        route.after = if ended && !full { Bytes::new() } else { after };
        route.busy = true;
        Ok(parcel)
    }

    /// Takes what became of a parcel: the answers to its writes, in order, or `None` if there were
    /// none. Gives what is to be noted. `random` spreads the servers that try again.
    pub fn handle_answers(
        &mut self,
        parcel: &HintBatch,
        answers: Option<&[Answer]>,
        now_ms: u64,
        random: u64,
    ) -> Vec<Task> {
        let taken = |answer: &Answer| match answer {
            Answer::Refused(refusal) => refusal.kind == RefusalKind::Closed,
            answer => matches!(answer, Answer::Written(_)),
        };
        let answered = answers.unwrap_or_default();
        let stuck = !parcel.items.is_empty() && !answered.iter().any(taken);
        let route = self.routes.entry(parcel.owner).or_default();
        route.busy = false;
        route.failures = if stuck { route.failures + 1 } else { 0 };
        let over = route.after.is_empty();
        let pause_ms = match (stuck, over) {
            (true, _) => (PAUSE_MS_MIN << route.failures.min(10)).min(PAUSE_MS_MAX),
            // Whatever is left was refused.
            (false, true) => PAUSE_MS_MIN,
            (false, false) => 0,
        };
        route.due_ms = now_ms + pause_ms / 2 + random % (pause_ms / 2 + 1);
        match (answers, parcel.items.len()) {
            (Some(_), _) => route.most = (2 * route.most).min(PARCEL_MAX),
            // The same records again, fewer at a time; one that is not taken alone is passed over.
            (None, count) if count > 1 => {
                route.most = count / 2;
                route.after = route.before.clone();
            }
            (None, _) => {}
        }
        let delivered = |(item, answer): (&Item, &Answer)| match answer {
            Answer::Written(_) => Some(Task::Delivered {
                key: item.key.clone(),
                owner: parcel.owner,
                sent: item.sent,
            }),
            _ if is_rejected_for_good(answer) => {
                let key = item.key.clone();
                Some(Task::SetAside { key })
            }
            _ => None,
        };
        let items = parcel.items.iter().zip(answered);
        items.filter_map(delivered).collect()
    }

    /// An owner was heard of: what waits for it can go at once.
    pub fn handle_sign_of_life(&mut self, owner: NodeId) {
        if let Some(route) = self.routes.get_mut(&owner) {
            route.failures = 0;
            route.due_ms = 0;
        }
    }
}

impl HintBatch {
    /// Adds a kept record, or finds out what else is to be done with it. Gives the bytes added.
    fn pack(&mut self, view: &View, own: NodeId, key: Bytes, kept: StoredHint) -> usize {
        let Some((hash, number, name)) = parse_storage_key(&key) else {
            self.damaged += 1;
            return 0;
        };
        let Some(bucket) = view.bucket(number) else {
            if view.had_bucket(number) {
                self.tasks.push(Task::Discard { key });
            }
            return 0;
        };
        let name = key.slice(key.len() - name.len()..);
        let sent = kept.record.sent();
        let operation =
            StreamedEntry::from(kept.record).brings(number, name, Source::of_handoff(view));
        let owners = ReplicaSet::of(view, bucket, hash);
        let bytes = key.len() + value_bytes(&operation);
        if owners.contains(self.owner) {
            self.items.push(Item {
                key,
                operation,
                sent,
            });
            return bytes;
        }
        // It is an owner no more: those that are get the record in its place.
        if let (true, Demand::Change(mutation)) = (owners.contains(own), operation.into()) {
            self.own.push(mutation);
            self.own_bytes += bytes;
        }
        let to: Vec<_> = owners.all().filter(|node| *node != own).collect();
        let (from, alone) = (self.owner, to.is_empty());
        let reroute = Task::Reroute { key, from, to };
        match alone {
            // Nobody else gets it: it goes only if it was taken here, right before.
            true => self.own.push(Mutation::Task(reroute)),
            false => self.tasks.push(reroute),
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

/// Whether a node is an owner of a storage key.
fn is_owner(view: &View, node: NodeId, key: &[u8]) -> bool {
    let owned = parse_storage_key(key).and_then(|(hash, number, _)| {
        let bucket = view.bucket(number)?;
        Some(ReplicaSet::of(view, bucket, hash).contains(node))
    });
    owned.unwrap_or(false)
}

pub(super) fn value_bytes(operation: &Operation) -> usize {
    match operation {
        Operation::Write(write) => write.record.value.len(),
        Operation::Merge(merge) => merge.record.len(),
        _ => 0,
    }
}
