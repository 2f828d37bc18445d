//! A periodic snapshot of the view, so that a starting node need not replay the whole metadata log.
//!
//! There is one checkpoint. The next one replaces it in the batch that makes a later view durable,
//! so a crash leaves one or the other.
//!
//! Earlier records are kept, because peers request them. The checkpoint may therefore be corrupt,
//! or missing as in a data directory of an earlier version. The node then replays all records and
//! writes a new one.
//!
//! A large cluster's checkpoint is megabytes in size, and clients wait while it is written. Each
//! node therefore checkpoints at different epochs, so that the replicas of a key rarely all do so
//! at once.

use super::layout;
use crate::storage::{Batch, Change, Family, StoreError};
use annulet_protocol::codec;
use annulet_protocol::ids::{EpochHash, NodeId};
use annulet_protocol::metadata;
use annulet_protocol::view::View;
use bytes::Bytes;

/// The default number of epochs between checkpoints.
pub(super) const EVERY: u64 = 256;

/// Identifies the view in the stored checkpoint.
#[derive(Clone, Copy, Debug)]
pub(super) struct Checkpoint {
    /// The checkpoint's epoch, or the log's first if there is no checkpoint.
    epoch: u64,
    /// A hash of the addresses in the log's first view. The cluster file may change them between
    /// starts, which invalidates the checkpoint.
    addresses: EpochHash,
}

impl Checkpoint {
    /// The state of a log that starts with this view and has no checkpoint yet.
    pub(super) fn none(first: &View) -> Self {
        let addresses = first.members.iter().map(|member| &member.address);
        let addresses: Vec<_> = addresses.collect();
        Self {
            epoch: first.epoch,
            addresses: metadata::hash(&codec::encode(&addresses)),
        }
    }

    /// Decodes the stored checkpoint. `None` if it is missing or unusable.
    ///
    /// # Errors
    /// If the store failed.
    pub(super) fn read(
        &mut self,
        stored: Result<Option<Bytes>, StoreError>,
    ) -> Result<Option<View>, StoreError> {
        let stored = match stored {
            Err(StoreError::Corrupt(_) | StoreError::Unreadable(_)) => None,
            stored => stored?,
        };
        let view = stored.and_then(|stored| self.decode(stored));
        if let Some(view) = &view {
            self.epoch = view.epoch;
        }
        Ok(view)
    }

    fn decode(&self, stored: Bytes) -> Option<View> {
        let stored = layout::unseal(stored).ok()?;
        let (addresses, bytes) = stored.split_first_chunk::<16>()?;
        if *addresses != self.addresses.0 {
            return None;
        }
        let view = codec::decode_view(bytes).ok()?;
        // A newer version may have stored fields that this one does not know. This version rejects
        // such records, so it must reject the view that they produced too.
        (codec::encode(&view) == bytes).then_some(view)
    }

    /// Adds a checkpoint of `view` to the batch if one is due, which is once in `every` epochs. The
    /// view must be durable once the batch is.
    pub(super) fn renew(&mut self, view: &View, node: NodeId, every: u64, batch: &mut Batch) {
        let every = every.max(1);
        let turn = |epoch: u64| epoch.saturating_add(node.0 % every) / every;
        let is_due = turn(view.epoch) > turn(self.epoch);
        // A removed node must remember that it was a member, so it stores no view that lacks it.
        if !is_due || view.member(node).is_none() {
            return;
        }
        let stored = [&self.addresses.0[..], &codec::encode(view)[..]].concat();
        let key = layout::checkpoint_key();
        let value = layout::sealed(&stored);
        batch.push(Change::Put(Family::Notes, key, value));
        self.epoch = view.epoch;
    }
}
