//! Reads of a large value that another thread removes or replaces meanwhile.

use super::token_ranges::whole;
use super::*;
use crate::storage::{Batch, Slice, Span};
use std::assert_matches;
use std::cell::RefCell;

/// Applies the next batch just before each read of a value.
struct Racing<'a>(&'a MemoryStore, RefCell<Vec<Batch>>);

impl Store for Racing<'_> {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StoreError>> {
        if let Some(batch) = self.1.borrow_mut().pop_if(|_| family == Family::Values) {
            self.0.write(batch).unwrap();
        }
        self.0.read(family, keys)
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        self.0.range(family, span)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.0.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.0.sync()
    }
}

fn large(stamp_ms: u64) -> Write {
    put(GROUP, "k", stamp_ms, Some(vec![7; 5_000].into()))
}

/// The answers to a read and to a scan, each of which races with the batches.
fn race(batches: impl Fn(&Bytes) -> Vec<Batch>) -> [Answer; 2] {
    [false, true].map(|scans| {
        let mut rig = Rig::new();
        rig.write(&large(NOW_MS));
        let store = Racing(&rig.store, batches(&rig.storage_key(GROUP, "k")).into());
        let partition = rig
            .view
            .hash(GROUP, b"k")
            .partition(rig.view.table.partitions);
        let (read, scan) = (Read::new(GROUP, "k".into()), whole(partition));
        let mut found = if scans {
            rig.replica.scan(&store, rig.context(), [(EPOCH, &scan)])
        } else {
            rig.replica.read(&store, rig.context(), [(EPOCH, &read)])
        };
        assert!(store.1.borrow().len() < batches(&Bytes::new()).len());
        assert!(found.corrupt.is_empty(), "{:?}", found.answers);
        found.answers.pop().unwrap()
    })
}

#[test]
fn a_record_that_is_removed_during_its_read_is_absent() {
    let families = [Family::Records, Family::Values];
    let [read, scan] =
        race(|key| vec![families.map(|one| Change::Delete(one, key.clone())).into()]);
    assert_matches!(read, Answer::Absent(_));
    assert_matches!(&scan, Answer::Page(page) if page.entries.is_empty());
}

#[test]
fn a_record_that_is_replaced_during_every_read_is_busy() {
    let replacement = |key: &Bytes, stamp_ms| {
        let (entry, value) = layout::encode(&large(stamp_ms).record);
        vec![
            Change::Put(Family::Records, key.clone(), entry),
            Change::Put(Family::Values, key.clone(), value.unwrap()),
        ]
    };
    for answer in race(|key| (1..20).map(|ms| replacement(key, NOW_MS + ms)).collect()) {
        assert_eq!(refused(&answer), Some(RefusalKind::Overloaded));
    }
}
