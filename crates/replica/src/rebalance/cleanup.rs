//! What a node confirms after a bucket has moved or was deleted: that it has nothing left to hand
//! off, and that it has erased the bucket.
//!
//! An erasure waits until no entry of the store names a key of the bucket. The storage engine then
//! rewrites its files, in steps. The progress is one entry in [`Family::Notes`], whose value is
//! `erased` and `erasing` (8 bytes each), the engine's position, and a checksum (4).

use super::ownership::RangeOwnership;
use super::stream::progress;
use crate::hints::{forward::queue, store as hints};
use crate::rules::Task;
use crate::storage::layout::{seal, unseal};
use crate::storage::{Family, Store, StoreError};
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use annulet_ring::placement::layout::Layout;
use annulet_ring::rebalance::cleanup::draining;
use bytes::{Buf, BufMut, Bytes, BytesMut};

const KEY: Bytes = Bytes::from_static(b"Ae");

/// The epoch of the bucket move, if all its partitions have switched and this node has nothing of
/// it left to hand off. A node of the bucket's regions may keep hints, since purging waits for
/// those.
///
/// # Errors
/// If the store cannot be read.
pub fn drained(store: &impl Store, view: &View, own: NodeId) -> Result<Option<u64>, StoreError> {
    let bucket = view
        .bucket_move()
        .and_then(|m| view.bucket(m.target.number));
    let (Some(epoch), Some(bucket), Some(member)) = (draining(view), bucket, view.member(own))
    else {
        return Ok(None);
    };
    // Ranges first, because a drain can turn a record into a hint.
    if !RangeOwnership::load(store)?.lost.is_empty() {
        return Ok(None);
    }
    let [_, to] = Layout::ends(view, bucket);
    let has_hints = || hints::has_any(store, |number| number == bucket.number);
    Ok((to.covers(&member.region) || !has_hints()?).then_some(epoch))
}

/// A node's part in the erasures. One pass over its files serves all that were started before it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Eraser {
    /// The erasures that were started up to this epoch are done.
    erased: u64,
    /// The same once the current pass has finished.
    erasing: u64,
    position: Bytes,
}

impl Eraser {
    /// Loads the progress. If it is corrupt, the unfinished erasures start again.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn load(store: &impl Store) -> Result<Self, StoreError> {
        let found = store.get(Family::Notes, &KEY)?;
        let decode = |mut value: Bytes| {
            unseal(&mut value).ok()?;
            Some(Self {
                erased: value.try_get_u64().ok()?,
                erasing: value.try_get_u64().ok()?,
                position: value,
            })
        };
        Ok(found.and_then(decode).unwrap_or_default())
    }

    /// The epoch up to which all erasures are done on this node.
    pub fn erased(&self) -> u64 {
        self.erased
    }

    /// The position from which the engine must rewrite its files now, if it must. It is empty at
    /// the start of a pass. [`Eraser::handle_step`] follows.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn next(
        &mut self,
        store: &impl Store,
        view: &View,
        own: NodeId,
    ) -> Result<Option<Bytes>, StoreError> {
        let newest = view.erasures_on(own).map(|erasure| erasure.epoch).max();
        let Some(newest) = newest.filter(|epoch| *epoch > self.erased) else {
            return Ok(None);
        };
        if self.erasing <= self.erased {
            if names_any(store, |bucket| view.is_unwanted(bucket, own))? {
                return Ok(None);
            }
            (self.erasing, self.position) = (newest, Bytes::new());
        }
        Ok(Some(self.position.clone()))
    }

    /// Takes the position that a step has reached, or `None` at the end of the pass. Returns the
    /// task that stores the progress.
    pub fn handle_step(&mut self, reached: Option<Bytes>) -> Task {
        if reached.is_none() {
            self.erased = self.erasing;
        }
        self.position = reached.unwrap_or_default();
        let mut value = BytesMut::new();
        value.put_u64(self.erased);
        value.put_u64(self.erasing);
        value.put_slice(&self.position);
        Task::Note {
            key: KEY,
            value: Some(seal(value)),
            durable: true,
            rests_on: 0,
        }
    }
}

/// Whether any entry of the store holds a key of one of these buckets. Other tasks remove them all.
fn names_any(store: &impl Store, is_meant: impl Fn(u32) -> bool) -> Result<bool, StoreError> {
    Ok(store.buckets()?.into_iter().any(&is_meant)
        || hints::has_any(store, &is_meant)?
        || queue::has_any(store, &is_meant)?
        || progress::has_any(store, &is_meant)?)
}
