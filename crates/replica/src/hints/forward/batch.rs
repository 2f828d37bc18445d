//! Reads the records for a destination's forwarding hints, and groups them into requests.

use super::queue::{self, Destination, Queued};
use crate::hints::replay::value_bytes;
use crate::rebalance::entry::StreamedEntry;
use crate::rebalance::page;
use crate::storage::{Store, StoreError};
use annulet_protocol::clock::Stamp;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Operation, Source};
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The size at which a batch is full. One is in flight per destination, so this is the window.
const BATCH_BYTES: usize = 8 << 20;
/// The most records in a request, and the size at which it is full.
const REQUEST_RECORDS: usize = 512;
const REQUEST_BYTES: usize = 512 << 10;

/// Permission to send a destination's next batch.
#[derive(Clone, Debug)]
pub struct Turn {
    pub(super) destination: Destination,
    pub(super) from: Stamp,
    pub(super) hints_max: usize,
    /// The size of the oldest hints that are dropped instead, because the queues are full.
    pub(super) excess_bytes: u64,
    /// When each unreliable node last failed.
    pub(super) failed_ms: BTreeMap<NodeId, u64>,
}

/// The hints of one turn.
#[derive(Clone, Debug)]
pub struct ForwardBatch {
    pub(super) destination: Destination,
    pub(super) hints: Vec<Hint>,
    /// The timestamp from which hints may follow.
    pub(super) rest: Option<Stamp>,
    /// The requests, which may be sent concurrently.
    pub requests: Vec<(NodeId, Vec<Operation>)>,
    /// The size of their keys and values.
    pub bytes: usize,
    /// The number of hints that are dropped because the queues are full.
    pub dropped: u64,
    /// Why the batch ends early.
    pub error: Option<StoreError>,
}

#[derive(Clone, Debug)]
pub(super) struct Hint {
    pub(super) key: Bytes,
    pub(super) queued: Queued,
    /// The indices of its request and operation. `None` if there is nothing to send.
    pub(super) position: Option<(usize, usize)>,
}

impl Turn {
    /// Reads the batch, which must be passed to [`Forwarder::finish`](super::Forwarder::finish).
    pub fn read(self, store: &impl Store, view: &View) -> ForwardBatch {
        let mut batch = ForwardBatch {
            destination: self.destination,
            hints: Vec::new(),
            rest: Some(self.from),
            requests: Vec::new(),
            bytes: 0,
            dropped: 0,
            error: None,
        };
        batch.error = self.fill(store, view, &mut batch).err();
        batch
    }

    fn fill(
        &self,
        store: &impl Store,
        view: &View,
        batch: &mut ForwardBatch,
    ) -> Result<(), StoreError> {
        let slice = queue::read(store, (self.destination, self.from), self.hints_max)?;
        let (region, mut dropped_bytes) = (self.destination.region_in(view), 0);
        // A key that was written several times is sent once.
        let (mut positions, mut open) = (BTreeMap::new(), BTreeMap::new());
        for (key, storage_key) in slice.entries {
            let Some(queued) = Queued::of(&key, &storage_key) else {
                continue;
            };
            batch.rest = Some(queued.stamp);
            let position = if self.excess_bytes > 0 {
                if dropped_bytes >= self.excess_bytes {
                    return Ok(());
                }
                (dropped_bytes, batch.dropped) = (dropped_bytes + queued.bytes, batch.dropped + 1);
                None
            } else if let Some(position) = positions.get(&storage_key) {
                *position
            } else if batch.bytes >= BATCH_BYTES {
                return Ok(());
            } else {
                let found = self.operation(store, (view, region), &storage_key)?;
                let position = found.map(|found| batch.add(&mut open, found, storage_key.len()));
                positions.insert(storage_key, position);
                position
            };
            batch.hints.push(Hint {
                key,
                queued,
                position,
            });
        }
        batch.rest = batch.rest.filter(|_| slice.cut);
        Ok(())
    }

    /// The write that delivers a key's record, and its target. `None` if the record is gone or
    /// corrupt, or the destination has no replica of it any more.
    fn operation(
        &self,
        store: &impl Store,
        (view, region): (&View, Option<usize>),
        storage_key: &Bytes,
    ) -> Result<Option<(NodeId, Operation)>, StoreError> {
        let parsed = parse_storage_key(storage_key);
        let Some((hash, bucket, name)) =
            parsed.and_then(|(hash, number, name)| Some((hash, view.bucket(number)?, name)))
        else {
            return Ok(None);
        };
        let replicas = ReplicaSet::of(view, bucket, hash);
        let target = match self.destination {
            Destination::Node(node) => replicas.contains(node).then_some(node),
            Destination::Region(_) => {
                let local = region.into_iter().flat_map(|at| replicas.in_region(at));
                local.min_by_key(|node| self.failed_ms.get(node))
            }
        };
        let Some(target) = target else {
            return Ok(None);
        };
        let entry = match page::stored(store, view, storage_key) {
            Err(StoreError::Damaged(_) | StoreError::Unreadable(_)) => None,
            entry => entry?,
        };
        let record = entry.and_then(|entry| StreamedEntry::read(bucket.mode, &entry).ok());
        let name = storage_key.slice_ref(name);
        let operation = record.map(|record| record.brings(bucket.number, name, Source::Handoff));
        Ok(operation.map(|mut operation| {
            operation.set_forward(region.is_some());
            (target, operation)
        }))
    }
}

impl ForwardBatch {
    /// Adds an operation to its target's request. `open` has the index and size of those with room.
    fn add(
        &mut self,
        open: &mut BTreeMap<NodeId, (usize, usize)>,
        (target, operation): (NodeId, Operation),
        key_bytes: usize,
    ) -> (usize, usize) {
        let (request, bytes) = open.entry(target).or_insert_with(|| {
            self.requests.push((target, Vec::new()));
            (self.requests.len() - 1, 0)
        });
        let added = key_bytes + value_bytes(&operation);
        (*bytes, self.bytes) = (*bytes + added, self.bytes + added);
        let operations = &mut self.requests[*request].1;
        operations.push(operation);
        let position = (*request, operations.len() - 1);
        if operations.len() >= REQUEST_RECORDS || *bytes >= REQUEST_BYTES {
            open.remove(&target);
        }
        position
    }
}
