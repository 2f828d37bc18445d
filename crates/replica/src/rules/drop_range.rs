//! Deletes the data of a token range that this node has lost, or has gained and must start empty.

use super::draft::Draft;
use super::{Replica, RequestContext, Task, refusal};
use crate::hints::{self, store::HintRecord, store::StoredHint};
use crate::rebalance::entry::StreamedEntry;
use crate::rebalance::ownership::OwnershipChange;
use crate::rebalance::page;
use crate::repair::maintenance::has_separate_value;
use crate::storage::{Store, StoreError};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::message::{Answer, Written};
use annulet_protocol::record::Record;
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// Whether [`Replica::vacate`] handles a task.
pub(super) fn is_about(task: &Task) -> bool {
    matches!(
        task,
        Task::Vacate { .. } | Task::Ready { .. } | Task::Handed { .. } | Task::Note { .. }
    )
}

impl Replica {
    /// Decides a task that [`is_about`] selects. `found` is the stored entry under its key.
    pub(super) fn vacate(
        &self,
        context: RequestContext<'_>,
        task: &Task,
        found: Result<Option<Bytes>, StoreError>,
        draft: &mut Draft,
    ) -> Answer {
        match task {
            Task::Vacate { key, digest } if self.may_go(context, key) => match (found, digest) {
                (Ok(None), _) => {}
                // The unreadable record stays, and may be readable when the range is regained.
                (Err(_), Some(_)) => record_corruption(key, draft),
                (Ok(Some(entry)), Some(digest)) if xxh3_64(&entry) != *digest => {}
                (Ok(Some(entry)), _) if !has_separate_value(&entry) => draft.remove_entry(key),
                // Delete even an unreadable record, because it might become readable later.
                (Ok(Some(_)) | Err(_), _) => draft.remove(key),
            },
            // The range may have been cleared since the task was created.
            Task::Ready {
                range_change,
                empty,
                ..
            } if context.unready.contains(range_change) => {
                let mut unready = context.unready.iter();
                if !unready.any(|other| range_change.waits_for(other)) {
                    draft.make_ready(range_change, *empty, context.unready);
                }
            }
            // If the lists have changed, the range may have been regained and lost again, so it
            // stays marked for another scan.
            Task::Handed {
                range_change,
                note,
                lists_epoch,
            } if range_change.lists_epoch(context.view) == *lists_epoch => {
                draft.put_note(note, None, false)
            }
            Task::Note {
                key,
                value,
                durable,
                rests_on,
            } if draft.wrote_last(*rests_on) => draft.put_note(key, value.as_ref(), *durable),
            _ => {}
        }
        Answer::Written(Written::default())
    }

    /// Turns a drained record that the new replicas rejected into a quarantined hint, because it
    /// may be a write that no other replica received. The record stays if the hints are full.
    ///
    /// # Errors
    /// [`StoreError::Failed`].
    pub(super) fn quarantine(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        key: &Bytes,
        digest: u64,
        found: Result<Option<Bytes>, StoreError>,
        draft: &mut Draft,
    ) -> Result<Answer, StoreError> {
        let is_meant = matches!(found, Ok(Some(entry)) if xxh3_64(&entry) == digest);
        let moved = if is_meant && self.may_go(context, key) && draft.hint(key).is_none() {
            self.move_to_hints(store, context, key, draft)
        } else {
            Ok(())
        };
        match moved {
            Err(failed @ StoreError::Failed(_)) => Err(failed),
            Err(error) => Ok(Answer::Refused(refusal(error))),
            Ok(()) => Ok(Answer::Written(Written::default())),
        }
    }

    fn move_to_hints(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        key: &Bytes,
        draft: &mut Draft,
    ) -> Result<(), StoreError> {
        let view = context.view;
        let at = parse_storage_key(key).and_then(|(hash, n, _)| Some((hash, view.bucket(n)?)));
        let (Some((hash, bucket)), Some(entry)) = (at, page::stored(store, view, key)?) else {
            return Ok(());
        };
        // Every replica once had the writes at or below this node's own floor.
        let floor = context.marks.at(bucket.number, hash).floor;
        let record = match StreamedEntry::read(bucket.mode, &entry).map_err(StoreError::Corrupt)? {
            StreamedEntry::Record(head, Some(value)) if head.version.stamp > floor => {
                Some(HintRecord::Lww(Record { head, value }))
            }
            StreamedEntry::Siblings(record) if record.newest() > floor => {
                let tenure = context.stamp;
                Some(HintRecord::Siblings { record, tenure })
            }
            _ => None,
        };
        if let Some(record) = record {
            let current = hints::store::read(store, std::slice::from_ref(key)).pop();
            let current = current.unwrap_or(Ok(None))?;
            let record = match &current {
                Some(current) => current.record.merge(record),
                None => record,
            };
            let replicas: Vec<_> = ReplicaSet::of(view, bucket, hash).all().collect();
            let mut hint = StoredHint::join(current.as_ref(), record, &replicas, context);
            hint.quarantined |= current.is_none();
            if draft.tally(store)?.bytes + hint.bytes(key) > self.hint_bytes_max {
                return Err(StoreError::Busy("this node's hint storage is full".into()));
            }
            draft.put_hint(store, key, current.as_ref(), Some(hint))?;
        }
        draft.remove(key);
        Ok(())
    }

    /// Whether this node does not serve a key: its bucket was deleted, its range awaits clearing,
    /// or the node is not a replica.
    pub(super) fn may_go(&self, context: RequestContext<'_>, key: &[u8]) -> bool {
        let Some((hash, number, _)) = parse_storage_key(key) else {
            return false;
        };
        let Some(bucket) = context.view.bucket(number) else {
            return context.view.had_bucket(number);
        };
        let unready = |range_change: &OwnershipChange| range_change.covers(bucket, hash);
        context.unready.iter().any(unready)
            || !ReplicaSet::of(context.view, bucket, hash).contains(self.node)
    }
}

/// Records that a drained key left an unreadable record behind.
fn record_corruption(key: &[u8], draft: &mut Draft) {
    if let Some((hash, ..)) = parse_storage_key(key) {
        let note = OwnershipChange::at(hash).corruption_note();
        draft.put_note(&note, Some(&Bytes::new()), false);
    }
}
