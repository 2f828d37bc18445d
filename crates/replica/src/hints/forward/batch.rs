//! Reads the records for a destination's forwarding hints, and groups them into requests.

use super::outcome::Verdict;
use super::queue::{self, Destination, Queued};
use super::route::is_oversized;
use crate::rebalance::entry::StreamedEntry;
use crate::rebalance::page;
use crate::rebalance::stream::is_lost;
use crate::storage::{Family, Slice, Store, StoreError};
use crate::transfer::Window;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Operation, Source};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::{Nodes, ReplicaSet};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The most records in a request, and the size at which it is full in any window.
const REQUEST_RECORDS: usize = 512;
const REQUEST_BYTES: usize = 512 << 10;
/// A replica with this many more requests in flight than another is passed over.
const BUSY_REQUESTS: usize = 4;

/// Permission to read a destination's next batch.
#[derive(Clone, Debug)]
pub struct Turn {
    pub(super) destination: Destination,
    /// The deferred hints that are due. They go first.
    pub(super) again: Vec<Hint>,
    /// The timestamp from which stored hints follow, and the keys of those that are in memory.
    pub(super) from: Option<Stamp>,
    pub(super) held: BTreeSet<Bytes>,
    /// The most stored hints to read, and to take.
    pub(super) slice: usize,
    pub(super) stored_max: usize,
    /// The bytes that are free in the window.
    pub(super) room: usize,
    pub(super) window: Window,
    pub(super) may_send_oversized: bool,
    /// The size of the oldest hints that are dropped instead, because the queues are full.
    pub(super) excess_bytes: u64,
    pub(super) loads: BTreeMap<NodeId, Load>,
    /// When each unreliable node last failed.
    pub(super) avoided_ms: BTreeMap<NodeId, u64>,
}

/// The requests in flight to one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) requests: usize,
    pub(super) bytes: usize,
}

/// The hints of one turn.
#[derive(Clone, Debug)]
pub struct ForwardBatch {
    pub(super) destination: Destination,
    pub(super) requests: Vec<ForwardRequest>,
    /// The hints that are not sent now.
    pub(super) deferred: Vec<Hint>,
    /// The number of stored hints that were taken, and the timestamp from which more may follow.
    pub(super) stored: usize,
    pub(super) rest: Option<Stamp>,
    pub(super) drops: bool,
    /// Why the batch ends early.
    pub error: Option<StoreError>,
}

/// Records for one node.
#[derive(Clone, Debug)]
pub struct ForwardRequest {
    /// The node. `None`: there is nothing to send, but hints to delete.
    pub target: Option<NodeId>,
    /// The writes.
    pub operations: Vec<Operation>,
    /// The size of their keys and values.
    pub bytes: usize,
    pub(super) destination: Destination,
    /// Each with the index of its operation, or the reason why it has none.
    pub(super) hints: Vec<(Hint, Result<usize, Verdict>)>,
    pub(super) is_oversized: bool,
    pub(super) started_ms: u64,
}

/// A hint in memory.
#[derive(Clone, Debug)]
pub(super) struct Hint {
    pub(super) key: Bytes,
    pub(super) storage_key: Bytes,
    pub(super) queued: Queued,
    /// The size of its record. 0 until that has been looked up.
    pub(super) record_bytes: usize,
    pub(super) attempts: u32,
    pub(super) due_ms: u64,
    /// The most records in its next request.
    pub(super) request_records_max: usize,
    pub(super) last_target: Option<NodeId>,
    pub(super) refused_by: Vec<NodeId>,
}

/// A batch while it is assembled.
struct Packer<'a, S> {
    turn: Turn,
    store: &'a S,
    view: &'a View,
    batch: ForwardBatch,
    /// The hints that need no request.
    unsent: ForwardRequest,
    /// The request that has room, by target and by the limit on its records.
    open: BTreeMap<(NodeId, usize), usize>,
    /// The request, operation and size of each record, so that a key is sent once.
    packed: BTreeMap<Bytes, (usize, usize, usize)>,
}

impl Load {
    pub(super) fn add(&mut self, bytes: usize) {
        (self.requests, self.bytes) = (self.requests + 1, self.bytes + bytes);
    }
}

impl ForwardRequest {
    fn new(destination: Destination, target: Option<NodeId>) -> Self {
        Self {
            target,
            operations: Vec::new(),
            bytes: 0,
            destination,
            hints: Vec::new(),
            is_oversized: false,
            started_ms: 0,
        }
    }
}

impl Turn {
    /// Reads the batch, which must be passed to [`Forwarder::start`](super::Forwarder::start).
    pub fn read(self, store: &impl Store, view: &View) -> ForwardBatch {
        let mut packer = Packer {
            batch: ForwardBatch {
                destination: self.destination,
                requests: Vec::new(),
                deferred: Vec::new(),
                stored: 0,
                rest: self.from,
                drops: self.excess_bytes > 0,
                error: None,
            },
            unsent: ForwardRequest::new(self.destination, None),
            turn: self,
            store,
            view,
            open: BTreeMap::new(),
            packed: BTreeMap::new(),
        };
        // First the hints, so that every record is read after the write that its hint stands for.
        let stored = packer.read_stored();
        for hint in std::mem::take(&mut packer.turn.again) {
            packer.add(hint);
        }
        // A record that fails again must not take new ones with it.
        packer.open.clear();
        match stored {
            Ok(Some(slice)) => packer.add_stored(slice),
            Ok(None) => {}
            Err(error) => packer.batch.error = Some(error),
        }
        let Packer {
            mut batch, unsent, ..
        } = packer;
        batch
            .requests
            .extend((!unsent.hints.is_empty()).then_some(unsent));
        batch
    }
}

impl<S: Store> Packer<'_, S> {
    fn read_stored(&self) -> Result<Option<Slice>, StoreError> {
        let from = self.turn.from.filter(|_| self.turn.stored_max > 0);
        let read = |from| queue::read(self.store, self.turn.destination, from, self.turn.slice);
        from.map(read).transpose()
    }

    fn add_stored(&mut self, slice: Slice) {
        for (key, storage_key) in slice.entries {
            let Some(queued) = Queued::of(&key, &storage_key) else {
                continue;
            };
            self.batch.rest = Some(queued.stamp);
            if self.turn.held.contains(&key) {
                continue;
            }
            if self.is_full(&storage_key) {
                return;
            }
            self.batch.stored += 1;
            self.add(Hint {
                key,
                storage_key,
                queued,
                record_bytes: 0,
                attempts: 0,
                due_ms: 0,
                request_records_max: REQUEST_RECORDS,
                last_target: None,
                refused_by: Vec::new(),
            });
        }
        self.batch.rest = self.batch.rest.filter(|_| slice.cut);
    }

    fn is_full(&self, storage_key: &Bytes) -> bool {
        let has_room = self.turn.room > 0 || self.packed.contains_key(storage_key);
        let is_wanted = has_room || self.turn.excess_bytes > 0;
        !is_wanted || self.batch.stored >= self.turn.stored_max || self.batch.error.is_some()
    }

    fn add(&mut self, mut hint: Hint) {
        if self.batch.drops {
            self.turn.excess_bytes = self.turn.excess_bytes.saturating_sub(hint.queued.bytes);
            return self.unsent.hints.push((hint, Err(Verdict::Dropped)));
        }
        let packed = match self.packed.get(&hint.storage_key) {
            Some(packed) => Ok(*packed),
            None => self.pack(&mut hint),
        };
        match packed {
            Ok((request, operation, bytes)) => {
                hint.record_bytes = bytes;
                let hints = &mut self.batch.requests[request].hints;
                hints.push((hint, Ok(operation)));
            }
            Err(verdict) if verdict.is_final() => self.unsent.hints.push((hint, Err(verdict))),
            Err(_) => self.batch.deferred.push(hint),
        }
    }

    /// Adds a hint's record to a request, or returns why it is not sent now.
    fn pack(&mut self, hint: &mut Hint) -> Result<(usize, usize, usize), Verdict> {
        let view = self.view;
        let key = &hint.storage_key;
        let (hash, number, name) = parse_storage_key(key).ok_or(Verdict::Needless)?;
        let bucket = view.bucket(number).ok_or(Verdict::Needless)?;
        let target = self.target(hint, bucket, hash)?;
        let entry = self.present(self.store.get(Family::Records, key))?;
        let separate = page::separate_bytes(bucket.mode, &entry).map_err(|_| Verdict::Dropped)?;
        hint.record_bytes = key.len() + entry.len() + separate as usize;
        let is_oversized = is_oversized(hint.record_bytes, self.turn.window);
        if is_oversized && !self.turn.may_send_oversized {
            return Err(Verdict::Retry);
        }
        let whole = page::complete(self.store, view, key.clone(), entry, None);
        let record = StreamedEntry::read(bucket.mode, &self.present(whole)?);
        let record = record.map_err(|_| Verdict::Dropped)?;
        let mut operation = record.operation(number, key.slice_ref(name), Source::Handoff);
        operation.set_forward(matches!(self.turn.destination, Destination::Region(_)));
        let request = self.request_for(hint, target, is_oversized);
        let operations = &mut self.batch.requests[request].operations;
        operations.push(operation);
        let packed = (request, operations.len() - 1, hint.record_bytes);
        self.packed.insert(key.clone(), packed);
        Ok(packed)
    }

    fn present<T>(&mut self, found: Result<Option<T>, StoreError>) -> Result<T, Verdict> {
        match found {
            Ok(found) => found.ok_or(Verdict::Needless),
            Err(StoreError::Corrupt(_) | StoreError::Unreadable(_)) => Err(Verdict::Dropped),
            Err(error) => {
                self.batch.error = Some(error);
                Err(Verdict::Retry)
            }
        }
    }

    /// The replica to send a record to: one that has not just failed, is not slow, and if possible
    /// is getting a request anyway.
    fn target(&self, hint: &Hint, bucket: &Bucket, hash: KeyHash) -> Result<NodeId, Verdict> {
        let replicas = ReplicaSet::of(self.view, bucket, hash);
        let mut nodes: Nodes = match self.turn.destination {
            Destination::Node(node) => replicas.all().filter(|one| *one == node).collect(),
            region @ Destination::Region(_) => {
                let region = region.region_in(self.view).into_iter();
                region.flat_map(|at| replicas.in_region(at)).collect()
            }
        };
        nodes.retain(|node| !is_lost(self.view, *node));
        if nodes.is_empty() {
            return Err(Verdict::Needless);
        }
        let rank = |node: &NodeId| {
            let load = self.turn.loads.get(node).copied().unwrap_or_default();
            let halves = 2 * load.bytes / self.turn.window.bytes();
            (
                hint.last_target == Some(*node),
                self.turn.avoided_ms.get(node),
                halves.max(load.requests / BUSY_REQUESTS),
                !self.open.contains_key(&(*node, hint.request_records_max)),
            )
        };
        let willing = nodes.into_iter().filter(|n| !hint.refused_by.contains(n));
        willing.min_by_key(rank).ok_or(Verdict::Dropped)
    }

    /// Makes room for a record, and returns the index of its request.
    fn request_for(&mut self, hint: &Hint, target: NodeId, is_oversized: bool) -> usize {
        let requests = &mut self.batch.requests;
        let turn = &mut self.turn;
        let new = ForwardRequest::new(turn.destination, Some(target));
        if is_oversized {
            turn.may_send_oversized = false;
            requests.push(ForwardRequest {
                bytes: hint.record_bytes,
                is_oversized,
                ..new
            });
            return requests.len() - 1;
        }
        let kind = (target, hint.request_records_max);
        let load = turn.loads.entry(target).or_default();
        let index = *self.open.entry(kind).or_insert_with(|| {
            load.requests += 1;
            requests.push(new);
            requests.len() - 1
        });
        let request = &mut requests[index];
        request.bytes += hint.record_bytes;
        load.bytes += hint.record_bytes;
        turn.room = turn.room.saturating_sub(hint.record_bytes);
        let is_long = request.bytes >= turn.window.request_bytes().min(REQUEST_BYTES);
        if is_long || request.operations.len() + 1 >= hint.request_records_max {
            self.open.remove(&kind);
        }
        index
    }
}
