//! Resolves quarantined hints, which a replica rejected as older than its `closed` mark or as
//! corrupt.
//!
//! Such a hint may be a write that no replica received, or one that was deleted and purged. It is
//! offered again only while some replica holds the very same `lww` record. A `siblings` record is
//! always offered again, because the replicas judge each of its values.
//!
//! A hint is dropped, and its space freed, once all replicas have its record or a newer one, or
//! would have purged it. Any other hint stays until its key is written or deleted, or its bucket
//! is deleted.

use crate::hints::store::{self, StoredHint};
use crate::rebalance::drain::digest::RecordDigest;
use crate::rebalance::drain::{Entry, ROUND_VALUES_MAX, Round};
use crate::rebalance::entry::StreamedEntry;
use crate::rules::Task;
use crate::storage::{Store, StoreError};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::{Nodes, ReplicaSet};
use annulet_ring::quorum::{Quorum, Side};
use bytes::Bytes;

/// The progress of a pass over the quarantined hints.
#[derive(Clone, Debug, Default)]
pub struct QuarantineReview {
    /// The last note that was looked at.
    after: Bytes,
}

impl QuarantineReview {
    /// The next records to compare with what all of their owners have, this server among them if
    /// it is one. After the last record it begins anew.
    ///
    /// # Errors
    /// What the store says.
    pub fn round(&mut self, store: &impl Store, view: &View) -> Result<Round, StoreError> {
        let notes = store::set_aside_after(store, &self.after, ROUND_VALUES_MAX)?;
        let ends = notes.len() < ROUND_VALUES_MAX;
        let mut round = Round::default();
        for (note, key) in notes {
            let kept = store::read(store, std::slice::from_ref(&key)).pop();
            let kept = match kept.unwrap_or(Ok(None)) {
                // What cannot be read cannot be compared.
                Err(StoreError::Damaged(_) | StoreError::Unreadable(_)) => None,
                kept => kept?,
            };
            if let Some(kept) = kept {
                if !round.has_room(kept.bytes(&key) as usize) {
                    return Ok(round);
                }
                round.review(view, key, kept);
            }
            self.after = note;
        }
        if ends {
            self.after = Bytes::new();
        }
        Ok(round)
    }
}

impl Round {
    /// Adds a record that was set aside; one of a bucket that is no more just goes.
    fn review(&mut self, view: &View, key: Bytes, kept: StoredHint) {
        let Some((hash, number, name)) = parse_storage_key(&key) else {
            return;
        };
        let Some(bucket) = view.bucket(number) else {
            if view.had_bucket(number) {
                self.tasks.push(Task::Discard { key });
            }
            return;
        };
        let name = key.slice(key.len() - name.len()..);
        let owners = ReplicaSet::of(view, bucket, hash);
        let Ok(quorum) = Quorum::of(Level::All, Side::Write, &owners, None) else {
            return;
        };
        let sent = kept.record.sent();
        let delivered = |owner: &NodeId| Task::Delivered {
            key: key.clone(),
            owner: *owner,
            sent,
        };
        let done = kept.owners.iter().map(delivered).collect();
        let bytes = kept.bytes(&key) as usize;
        let brought = StreamedEntry::from(kept.record);
        self.add(Entry {
            bucket: number,
            name,
            standing: RecordDigest::from(&brought),
            known: matches!(brought, StreamedEntry::Siblings(_)),
            unread: None,
            brought: Some(brought),
            bytes,
            passed_over: false,
            quorum,
            owners: owners.all().collect(),
            has: Nodes::new(),
            lacks: Nodes::new(),
            aside: true,
            late: false,
            done,
        });
    }
}
