//! Removes the records of deleted buckets, and of those that are being erased from this node's
//! region, one bucket at a time.
//!
//! A bucket's records are one range on disk, so one change removes them all. Its separate values
//! are not, so they are deleted first, while the records that name them still exist. A restart
//! starts the bucket again. The separate value of an unreadable record stays until its token range
//! is cleared.

use super::sweep::RING;
use super::unreadable;
use crate::rebalance::page::separate_bytes;
use crate::rules::Task;
use crate::storage::{Family, Span, Store, StoreError, bucket_of};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::{KeyHash, storage_key};
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use bytes::Bytes;

/// Most records examined in one step.
const STEP: usize = 1_024;
/// Most bytes examined in one step.
const STEP_BYTES: usize = 1 << 20;

/// The progress of removing deleted buckets.
#[derive(Clone, Debug, Default)]
pub struct BucketRemover {
    /// The storage key up to which the separate values of its bucket were deleted.
    after: Option<Bytes>,
}

impl BucketRemover {
    /// The next tasks, which must be applied before the next step. `None`: no deleted bucket has
    /// records here.
    ///
    /// # Errors
    /// The store's error. The next step starts the bucket again.
    pub fn step(
        &mut self,
        store: &impl Store,
        view: &View,
        own: NodeId,
    ) -> Result<Option<Vec<Task>>, StoreError> {
        let resumed = self.after.take();
        let resumed = resumed.and_then(|after| Some((bucket_of(&after)?, after)));
        let resumed = resumed.filter(|(bucket, _)| view.is_unwanted(*bucket, own));
        let (bucket, after) = match resumed {
            Some(position) => position,
            None => {
                let mut buckets = store.buckets()?.into_iter();
                let Some(bucket) = buckets.find(|bucket| view.is_unwanted(*bucket, own)) else {
                    return Ok(None);
                };
                if store.is_surely_empty(Family::Values, &Span::prefix(&[], 1, 1)) {
                    return Ok(Some(vec![Task::RemoveBucket { bucket }]));
                }
                (bucket, storage_key(KeyHash(0), bucket, &[]))
            }
        };
        let part = unreadable::read_on(store, RING, &after, STEP, STEP_BYTES)?;
        let is_within = |key: &Bytes| bucket_of(key) == Some(bucket);
        let entries = part.entries.into_iter();
        let separate = entries.filter(|(key, entry)| is_within(key) && may_have_value(entry));
        let mut tasks: Vec<_> = separate.map(|(key, _)| Task::Remove { key }).collect();
        self.after = part.reached.filter(is_within);
        if self.after.is_none() {
            tasks.push(Task::RemoveBucket { bucket });
        }
        Ok(Some(tasks))
    }
}

/// Whether a record has a separate value, or is corrupt. The mode of a deleted bucket is unknown,
/// but a record decodes in only one mode.
fn may_have_value(entry: &Bytes) -> bool {
    let mut modes = [Mode::Lww, Mode::Siblings, Mode::Strong].into_iter();
    modes.find_map(|mode| separate_bytes(mode, entry).ok()) != Some(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::MemoryStore;
    use crate::storage::{Change, layout};
    use crate::testing::three_of_four;
    use annulet_protocol::bucket::Bucket;
    use annulet_protocol::ids::OpId;
    use annulet_protocol::record::{Origin, Record};
    use annulet_protocol::timestamp::Stamp;

    #[test]
    fn only_records_with_separate_values_are_removed_one_by_one() {
        let store = MemoryStore::default();
        let mut expected = Vec::new();
        for (bucket, place) in (0..3 * STEP as u64).flat_map(|place| [(1, place), (2, place)]) {
            let key = storage_key(KeyHash(place), bucket, b"k");
            let value = Bytes::from(vec![1; if place % 500 == 0 { 5_000 } else { 1 }]);
            let origin = Origin {
                stamp: Stamp(1),
                op: OpId::default(),
            };
            let (entry, separate) =
                layout::encode(&Record::seal(bucket, b"k", origin, Some(value), None));
            if separate.is_some() && bucket == 1 {
                expected.push(Task::Remove { key: key.clone() });
            }
            let mut batch = vec![Change::Put(Family::Records, key.clone(), entry)];
            batch.extend(separate.map(|value| Change::Put(Family::Values, key, value)));
            store.write(batch).unwrap();
        }
        expected.push(Task::RemoveBucket { bucket: 1 });
        let view = three_of_four(vec![Bucket::new(2, "kept")]);
        let mut remover = BucketRemover::default();
        let mut tasks = Vec::new();
        while !matches!(tasks.last(), Some(Task::RemoveBucket { .. })) {
            tasks.extend(remover.step(&store, &view, NodeId(1)).unwrap().unwrap());
        }
        assert_eq!(tasks, expected);
        store.write(vec![Change::DeleteBucket(1)]).unwrap();
        assert_eq!(remover.step(&store, &view, NodeId(1)), Ok(None));
        assert_eq!(store.entries(Family::Records).len(), 3 * STEP);
    }
}
