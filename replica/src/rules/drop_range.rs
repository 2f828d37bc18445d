//! Deletes the data of a token range that this node has lost, or has gained and must start empty.

use super::draft::Draft;
use super::{Moment, Replica, Task};
use crate::rebalance::ownership::OwnershipChange;
use crate::storage::StoreError;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::message::{Answer, Written};
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// Whether a task is decided here.
pub(super) fn is_about(task: &Task) -> bool {
    matches!(
        task,
        Task::Vacate { .. } | Task::Ready { .. } | Task::Handed { .. } | Task::Note { .. }
    )
}

impl Replica {
    /// Decides a task about which [`is_about`] is true, of whose key the store has `found`.
    pub(super) fn vacate(
        &self,
        moment: Moment<'_>,
        task: &Task,
        found: Result<Option<Bytes>, StoreError>,
        draft: &mut Draft,
    ) -> Answer {
        match task {
            Task::Vacate { key, digest } if self.may_go(moment, key) => match (found, digest) {
                (Ok(None), _) => {}
                // It stays, and may be well when the key is gained again.
                (Err(_), Some(_)) => note_damage(key, draft),
                (Ok(Some(entry)), Some(digest)) if xxh3_64(&entry) != *digest => {}
                // Whatever it is need not be read: it might be well again later.
                (Ok(Some(_)) | Err(_), _) => draft.remove(key),
            },
            // Whatever it was noted for may be otherwise by now.
            Task::Ready { holding, empty, .. } if moment.unready.contains(holding) => {
                let mut unready = moment.unready.iter();
                if !unready.any(|other| holding.waits_for(other)) {
                    draft.make_ready(holding, *empty, moment.unready);
                }
            }
            // It may have been gained and lost again meanwhile: then all of it is looked at once
            // more.
            Task::Handed {
                holding,
                note,
                since,
            } if holding.lists_epoch(moment.view) == *since => draft.put_note(note, None, false),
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

    /// Whether a record is nobody's to ask for here.
    pub(super) fn may_go(&self, moment: Moment<'_>, key: &[u8]) -> bool {
        let Some((hash, number, _)) = parse_storage_key(key) else {
            return false;
        };
        let Some(bucket) = moment.view.bucket(number) else {
            return moment.view.had_bucket(number);
        };
        let unready = |holding: &OwnershipChange| holding.covers(bucket, hash);
        moment.unready.iter().any(unready)
            || !ReplicaSet::of(moment.view, bucket, hash).contains(self.node)
    }
}

/// Notes that something is left under a key that was handed over.
fn note_damage(key: &[u8], draft: &mut Draft) {
    if let Some((hash, ..)) = parse_storage_key(key) {
        let note = OwnershipChange::at(hash).damaged_note();
        draft.put_note(&note, Some(&Bytes::new()), false);
    }
}
