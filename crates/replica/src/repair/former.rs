//! The former replicas that a node has not yet seen drain.
//!
//! A view has no history, so each replica of a partition records the nodes that lose it, in the
//! batch that makes the view durable. A future replica [inherits](super::inheritance) the entries.
//! An entry is deleted once its node has drained, has left, or is marked lost.
//!
//! An entry's key is two tag bytes, the first and last position, the node and the epoch (8 bytes
//! each). Its value is empty.

use crate::rebalance::ownership::{changed_partitions, first, replicates};
use crate::storage::{Batch, Change, Family, Span, Store, StoreError};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::repair::FormerReplica;
use annulet_protocol::view::View;
use bytes::{Buf, Bytes};

/// The entries that node `own` adds when one view follows another.
pub fn notes(before: &View, after: &View, own: NodeId) -> Batch {
    let old = &before.table;
    let new = &after.table;
    let own_place = after.place(own);
    let doublings = (new.partitions / old.partitions.max(1)).max(1);
    let is_own = |partition: &u32| u8::try_from(first(new, own_place, *partition)).is_ok();
    let mut batch = Batch::new();
    for partition in changed_partitions(after).filter(is_own) {
        let (from, until) = KeyHash::token_range(partition, new.partitions);
        let parent = partition / doublings;
        let current = old.regions.iter().flat_map(|region| region.list(parent));
        let next = old.joint(parent).into_iter().flat_map(|joint| &joint.next);
        let loses_bucket = |node| {
            let moving = after.bucket_move().map(|moving| moving.target.number);
            moving.is_some_and(|b| {
                replicates(before, b, from, node) && !replicates(after, b, from, node)
            })
        };
        for place in current.chain(next.map(|place| *place as usize)) {
            if let Some(&node) = before.members.ids().get(place)
                && (first(new, after.place(node), partition) > first(old, Some(place), parent)
                    || loses_bucket(node))
            {
                batch.push(put(&FormerReplica {
                    node,
                    from,
                    until,
                    epoch: after.ordinal(),
                }));
            }
        }
    }
    batch
}

/// Reads the entries.
pub(crate) fn load(store: &impl Store) -> Result<Vec<FormerReplica>, StoreError> {
    let span = Span::prefix(&TAG, usize::MAX, usize::MAX);
    let entries = store.range(Family::Notes, &span)?.entries;
    let formers: Option<_> = entries.iter().map(|(key, _)| decode(key)).collect();
    formers.ok_or_else(|| StoreError::Corrupt("invalid entry for a former replica".into()))
}

pub(crate) fn put(former: &FormerReplica) -> Change {
    Change::Put(Family::Notes, key(former), Bytes::new())
}

pub(crate) fn delete(former: &FormerReplica) -> Change {
    Change::Delete(Family::Notes, key(former))
}

fn key(former: &FormerReplica) -> Bytes {
    let numbers = [former.from.0, former.until.0, former.node.0, former.epoch];
    let numbers = numbers.into_iter().flat_map(u64::to_be_bytes);
    TAG.into_iter().chain(numbers).collect()
}

fn decode(key: &[u8]) -> Option<FormerReplica> {
    let mut rest = key.strip_prefix(&TAG)?;
    let mut number = || rest.try_get_u64().ok();
    Some(FormerReplica {
        from: KeyHash(number()?),
        until: KeyHash(number()?),
        node: NodeId(number()?),
        epoch: number()?,
    })
}

const TAG: [u8; 2] = *b"Ro";
