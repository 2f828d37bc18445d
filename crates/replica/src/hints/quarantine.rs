//! Resolves quarantined hints, which a replica rejected as older than its `closed` mark or as
//! corrupt.
//!
//! Such a hint may be a write that no replica received, or one that was deleted and purged. It is
//! offered again only while some replica holds the very same `lww` record. A `siblings` record is
//! always offered again, because the replicas judge each of its values.
//!
//! A harmless hint is dropped:
//! - All replicas have its record, or a majority has a newer version.
//! - It is a delete or has expired, and no replica holds a live value that it would replace.
//!   Expired siblings are left out of the offer, so the replicas accept the rest.
//! - Its bucket was deleted.
//!
//! Any other hint stays until an [`operator`] applies or discards it.

pub mod operator;

use crate::hints::store::{self, HintRecord, StoredHint, Tally};
use crate::rebalance::drain::digest::RecordDigest;
use crate::rebalance::drain::{self, Entry, ROUND_VALUES_MAX, Round};
use crate::rebalance::entry::StreamedEntry;
use crate::rules::Task;
use crate::storage::{Store, StoreError};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::Answer;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::{Nodes, ReplicaSet};
use annulet_ring::quorum::{Quorum, Side};
use bytes::Bytes;

/// The progress of a pass over the quarantined hints.
#[derive(Clone, Debug, Default)]
pub struct QuarantineReview {
    /// The last index entry scanned.
    after: Bytes,
}

impl QuarantineReview {
    /// The next hints to compare with all their replicas, which may include this node. It starts
    /// over after the last hint. A value counts as expired only if it had expired by `safe_ms`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn round(
        &mut self,
        store: &impl Store,
        view: &View,
        safe_ms: u64,
    ) -> Result<Round, StoreError> {
        let notes = store::quarantined_after(store, &self.after, ROUND_VALUES_MAX)?;
        let ends = notes.len() < ROUND_VALUES_MAX;
        let mut round = Round::default();
        for (note, key) in notes {
            let hint = store::read(store, std::slice::from_ref(&key)).pop();
            let hint = match hint.unwrap_or(Ok(None)) {
                // Skip an unreadable hint.
                Err(StoreError::Corrupt(_) | StoreError::Unreadable(_)) => None,
                hint => hint?,
            };
            if let Some(hint) = hint {
                if !round.has_room(hint.bytes(&key) as usize) {
                    return Ok(round);
                }
                round.review(view, key, hint, safe_ms);
            }
            self.after = note;
        }
        if ends {
            self.after = Bytes::new();
        }
        Ok(round)
    }
}

/// Whether a decommissioning node has nothing left to lose. Its quarantined hints would leave the
/// cluster with it, so it waits until they are resolved.
///
/// # Errors
/// If the store cannot be read.
pub fn may_leave(store: &impl Store) -> Result<bool, StoreError> {
    Ok(drain::is_over(store)? && Tally::of(store)?.quarantined == 0)
}

/// The replicas' answers that show an `lww` hint to be harmless, although they lack its record.
#[derive(Clone, Debug)]
pub(crate) struct Evidence {
    safe_ms: u64,
    majority: Quorum,
    /// The replicas that hold a newer version.
    newer: Nodes,
}

impl Evidence {
    /// Records an answer. Returns whether the key reads as absent on that replica both with and
    /// without the hint.
    pub(crate) fn handle_answer(
        &mut self,
        answer: &Answer,
        replica: NodeId,
        hint: &RecordDigest,
    ) -> bool {
        let RecordDigest::Record(hint) = hint else {
            return false;
        };
        let mut is_dead = matches!(answer, Answer::Absent(_));
        if let Answer::FoundHead(held) = answer {
            is_dead = !held.is_live(self.safe_ms);
            if held.version > hint.version {
                self.newer.push(replica);
            }
        }
        is_dead && !hint.is_live(self.safe_ms)
    }

    pub(crate) fn is_superseded(&self) -> bool {
        self.majority.is_met(|node| self.newer.contains(&node))
    }
}

/// The tasks that drop a hint, unless another write joins it first.
fn release(key: &Bytes, hint: &StoredHint) -> Vec<Task> {
    let sent = hint.record.sent();
    let delivered = |target: &NodeId| Task::Delivered {
        key: key.clone(),
        target: *target,
        sent,
    };
    hint.targets.iter().map(delivered).collect()
}

impl Round {
    /// Adds a quarantined hint, or discards it if its bucket was deleted.
    fn review(&mut self, view: &View, key: Bytes, hint: StoredHint, safe_ms: u64) {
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
        let targets = ReplicaSet::of(view, bucket, hash);
        let quorum = |level| Quorum::of(level, Side::Write, &targets, None);
        let (Ok(quorum), Ok(majority)) = (quorum(Level::All), quorum(Level::EachQuorum)) else {
            return;
        };
        let done = release(&key, &hint);
        let bytes = hint.bytes(&key) as usize;
        let streamed = match hint.record {
            HintRecord::Siblings { record, .. } => {
                StreamedEntry::Siblings(record.without_expired(safe_ms))
            }
            record @ HintRecord::Lww(_) => StreamedEntry::from(record),
        };
        self.add(Entry {
            bucket: number,
            name,
            record_digest: RecordDigest::from(&streamed),
            covered: None,
            known: matches!(streamed, StreamedEntry::Siblings(_)),
            unread: None,
            streamed: Some(streamed),
            bytes,
            skipped: false,
            quorum,
            replicas: targets.all().collect(),
            has: Nodes::new(),
            lacks: Nodes::new(),
            review: Some(Evidence {
                safe_ms,
                majority,
                newer: Nodes::new(),
            }),
            late: false,
            done,
        });
    }
}
