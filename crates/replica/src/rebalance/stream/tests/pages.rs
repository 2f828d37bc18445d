//! The cost of a page for the source.

use super::*;
use crate::rebalance::page::stored;
use crate::storage::{Batch, Slice, Span};
use std::cell::Cell;

/// A store that counts the entries scanned and the values read.
pub(super) struct Counted<'a>(
    pub(super) &'a MemoryStore,
    pub(super) Cell<usize>,
    pub(super) Cell<usize>,
);

impl Store for Counted<'_> {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StoreError>> {
        if family == Family::Values {
            self.2.update(|count| count + keys.len());
        }
        self.0.read(family, keys)
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        let slice = self.0.range(family, span)?;
        self.1.update(|count| count + slice.entries.len());
        Ok(slice)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.0.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.0.sync()
    }
}

#[test]
fn page_of_large_values_scans_few_entries_that_it_does_not_return() {
    let mut cluster = Cluster::new();
    let long = "x".repeat(10_000);
    for number in 0..300 {
        cluster.put(1, LWW, &format!("key {number}"), Some(&long));
    }
    cluster.open(&[0, 1, 3]);
    let mut copier = Streamer::default();
    copier.follow(&cluster.view, NodeId(4));
    let request = cluster.next(&mut copier, 4, NOW_MS).unwrap();
    let between = Between {
        view: &cluster.view,
        source: NodeId(1),
        target: NodeId(4),
    };
    let mut asked = request.asked;
    let mut reported = 0;
    let mut pages = 0;
    loop {
        let store = Counted(&cluster.servers[0].1, Cell::new(0), Cell::new(0));
        let page = between.page(&store, &asked, &mut Vec::new()).unwrap();
        let count = page.entries.len();
        let looked_at = store.1.get();
        assert!(page.bytes() < PAGE_BYTES + 20_000);
        assert!(looked_at <= 2 * count + 16, "{looked_at} for {count}");
        reported += count;
        pages += 1;
        match page.reached {
            Some(reached) => asked.after = reached,
            None => break,
        }
    }
    assert_eq!(reported, 300);
    assert!(pages > 10, "{pages}");
}

#[test]
fn corrupt_value_is_read_only_once() {
    let cluster = Cluster::new();
    cluster.put(1, LWW, "k", Some(&"x".repeat(10_000)));
    let store = &cluster.servers[0].1;
    let key = store.entries(Family::Values).remove(0).0;
    store.corrupt(Family::Values, &key, |bytes| bytes[100] ^= 1);
    let store = Counted(store, Cell::new(0), Cell::new(0));
    let entry = stored(&store, &cluster.view, &key);
    assert!(matches!(entry, Err(StoreError::Corrupt(_))), "{entry:?}");
    assert_eq!(store.2.get(), 1);
}

#[test]
fn node_with_an_unreadable_range_requests_it_without_a_digest() {
    let mut cluster = Cluster::new();
    cluster.open(&[0, 1, 3]);
    let mut copier = Streamer::default();
    copier.follow(&cluster.view, NodeId(1));
    let mut request = copier.next(NodeId(1), &[], NOW_MS).unwrap();
    let store = &cluster.servers[0].1;
    // No storage key is that short.
    let key = Bytes::copy_from_slice(&request.asked.from.0.to_be_bytes());
    let corruption = Change::Put(Family::Records, key, Bytes::new());
    store.write(vec![corruption]).unwrap();
    request
        .compare(store, &Fingerprints::default(), &cluster.view)
        .unwrap();
    assert_eq!(request.asked.digest, None);
}
