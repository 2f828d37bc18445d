//! Tests of paged token range scans. Node 1 has both partitions of bucket 1 and half of bucket 4.

use super::*;
use annulet_protocol::limits::PAGE_ENTRIES_MAX;
use annulet_protocol::scan::{Page, PageKey};
use proptest::prelude::*;

pub(super) fn whole(partition: u32) -> Scan {
    let (from, until) = KeyHash::token_range(partition, 2);
    Scan {
        bucket: GROUP,
        from,
        until,
        after: Bytes::new(),
        entries_max: PAGE_ENTRIES_MAX,
        bytes_max: u32::MAX,
        value_bytes_max: u32::MAX,
        prefix: Bytes::new(),
        reverse: false,
        as_reads: false,
    }
}

impl Rig {
    fn page(&self, scan: &Scan) -> Result<Page, RefusalKind> {
        let mut answers = self
            .replica
            .scan(&self.store, self.context(), [(EPOCH, scan)]);
        match answers.answers.pop().expect("the answer is missing") {
            Answer::Page(page) => Ok(page),
            Answer::Refused(refusal) => Err(refusal.kind),
            other => panic!("unexpected answer to a scan: {other:?}"),
        }
    }

    /// The listing of a key in a page of a bucket whose mode is not `lww`.
    pub(super) fn listed(&self, bucket: u32, key: &[u8]) -> Option<PageKey> {
        let partition = self.view.hash(bucket, key).partition(2);
        let scan = Scan {
            bucket,
            ..whole(partition)
        };
        let page = self.page(&scan).unwrap();
        assert_eq!(page.entries, []);
        page.keys.into_iter().find(|listed| listed.key == key)
    }

    /// The answer for the key `k` in a page of reads. Checks that the page waits for its sync.
    pub(super) fn paged(&self, bucket: u32, value_bytes_max: u32) -> Option<Answer> {
        let hash = self.view.hash(bucket, b"k");
        let scan = Scan {
            bucket,
            value_bytes_max,
            as_reads: true,
            ..whole(hash.partition(2))
        };
        let mut read = self
            .replica
            .scan(&self.store, self.context(), [(EPOCH, &scan)]);
        let Some(Answer::Page(page)) = read.answers.pop() else {
            panic!("the page was refused");
        };
        assert_eq!((page.entries.len(), page.keys.len()), (0, 0));
        let reads = page.reads?;
        assert!(reads.keys.iter().eq(["k"]));
        assert_eq!(read.touched, [hash]);
        let answer = reads.found.read(1).unwrap().pop();
        assert_eq!(
            read.corrupt.len(),
            answer.iter().filter_map(refused).count()
        );
        answer
    }

    /// Scans a whole token range. Returns its keys and the number of pages.
    fn pages(&self, mut scan: Scan) -> (Vec<Bytes>, usize) {
        let mut keys = Vec::new();
        for pages in 1.. {
            let page = self.page(&scan).unwrap();
            keys.extend(page.entries.into_iter().map(|entry| entry.key));
            match page.reached {
                Some(reached) => scan.after = reached,
                None => return (keys, pages),
            }
        }
        unreachable!("the loop returns at the last page")
    }
}

fn filled(keys: usize) -> Rig {
    let mut rig = Rig::new();
    let writes: Vec<_> = (0..keys)
        .flat_map(|n| [GROUP, LAZY].map(|b| put(b, &format!("key {n}"), NOW_MS, text("value"))))
        .collect();
    rig.write_all(EPOCH, &writes);
    rig
}

#[test]
fn page_holds_one_buckets_token_range_in_hash_order() {
    let rig = filled(100);
    let mut found = Vec::new();
    for partition in 0..2 {
        let page = rig.page(&whole(partition)).unwrap();
        assert_eq!(page.reached, None);
        let hashes: Vec<_> = page
            .entries
            .iter()
            .map(|e| rig.view.hash(GROUP, &e.key))
            .collect();
        assert!(hashes.is_sorted());
        assert!(hashes.iter().all(|hash| hash.partition(2) == partition));
        assert!(
            page.entries
                .iter()
                .all(|e| e.value.as_deref() == Some(b"value"))
        );
        found.extend(page.entries.into_iter().map(|entry| entry.key));
    }
    found.sort();
    found.dedup();
    assert_eq!(found.len(), 100);
}

#[test]
fn a_page_with_a_prefix_has_only_the_keys_that_start_with_it() {
    let rig = filled(100);
    let with_prefix = |partition| Scan {
        prefix: "key 7".into(),
        entries_max: 3,
        ..whole(partition)
    };
    let keys = [0, 1].map(|partition| rig.pages(with_prefix(partition)).0);
    let keys = keys.concat();
    assert_eq!(keys.len(), 11);
    assert!(keys.iter().all(|key| key.starts_with(b"key 7")));
}

#[test]
fn page_includes_tombstones_and_omits_values_above_the_limit() {
    let mut rig = Rig::new();
    rig.write(&put(GROUP, "long", NOW_MS, Some(vec![7; 5_000].into())));
    rig.write(&put(GROUP, "deleted", NOW_MS, None));
    let long = rig.view.hash(GROUP, b"long").partition(2);
    for (value_bytes_max, there) in [(0, false), (4_999, false), (5_000, true)] {
        let scan = Scan {
            value_bytes_max,
            ..whole(long)
        };
        let page = rig.page(&scan).unwrap();
        let entry = page
            .entries
            .iter()
            .find(|entry| *entry.key == *b"long")
            .unwrap();
        assert_eq!(entry.value.is_some(), there, "{value_bytes_max}");
    }
    let deleted = rig.view.hash(GROUP, b"deleted").partition(2);
    let page = rig.page(&whole(deleted)).unwrap();
    let entry = page
        .entries
        .iter()
        .find(|entry| *entry.key == *b"deleted")
        .unwrap();
    assert_eq!(entry.head.kind, Kind::Tombstone);
}

#[test]
fn invalid_scans_are_refused() {
    let rig = filled(1);
    let owned = |partition| {
        let hash = KeyHash::token_range(partition, 2).0;
        let bucket = rig.view.bucket(NARROW).unwrap();
        ReplicaSet::of(&rig.view, bucket, hash).contains(NodeId(1))
    };
    let foreign = if owned(0) { 1 } else { 0 };
    let from = KeyHash(0);
    let until = KeyHash(u64::MAX);
    let both = Scan {
        from,
        until,
        ..whole(0)
    };
    let backwards = Scan {
        from: until,
        until: from,
        ..whole(0)
    };
    let bucket = |bucket, partition| Scan {
        bucket,
        ..whole(partition)
    };
    for (scan, kind) in [
        (both, RefusalKind::NotReplica),
        (backwards, RefusalKind::NotReplica),
        (bucket(NARROW, foreign), RefusalKind::NotReplica),
        (bucket(99, 0), RefusalKind::Behind),
    ] {
        assert_eq!(rig.page(&scan), Err(kind));
    }
    assert!(rig.page(&bucket(NARROW, 1 - foreign)).is_ok());
}

#[test]
fn page_that_covers_a_corrupt_record_is_refused() {
    let rig = filled(10);
    let key = rig.storage_key(GROUP, "key 3");
    rig.store
        .corrupt(Family::Records, &key, |bytes| bytes[5] ^= 1);
    let partition = rig.view.hash(GROUP, b"key 3").partition(2);
    assert_eq!(rig.page(&whole(partition)), Err(RefusalKind::Corrupt));
    assert!(rig.page(&whole(1 - partition)).is_ok());
}

#[test]
fn page_of_reads_refuses_only_the_corrupt_key() {
    let mut rig = Rig::new();
    assert_eq!(rig.paged(GROUP, u32::MAX), None);
    let write = put(GROUP, "k", NOW_MS, Some(vec![7; 5_000].into()));
    rig.write(&write);
    let (head, record) = (write.record.head, write.record);
    assert_eq!(rig.paged(GROUP, 5_000), Some(Answer::Found(record)));
    assert_eq!(rig.paged(GROUP, 4_999), Some(Answer::FoundHead(head)));
    let key = rig.storage_key(GROUP, "k");
    rig.store
        .corrupt(Family::Values, &key, |bytes| bytes[0] ^= 1);
    let answer = rig.paged(GROUP, 5_000).unwrap();
    assert_eq!(refused(&answer), Some(RefusalKind::Corrupt));
}

#[test]
fn page_waits_for_the_sync_of_the_writes_it_returns() {
    let mut rig = Rig::new();
    let write = put(GROUP, "k", NOW_MS, text("v"));
    let (_, point) = rig.write_all(EPOCH, std::slice::from_ref(&write));
    let scan = whole(rig.view.hash(GROUP, b"k").partition(2));
    let seen = rig
        .replica
        .scan(&rig.store, rig.context(), [(EPOCH, &scan)]);
    assert_eq!(rig.gate.rests_on(seen.touched), point);
}

proptest! {
    #[test]
    fn pages_of_any_size_hold_each_key_once(
        keys in 0usize..400, entries_max in 0u32..50, bytes_max in 0u32..300
    ) {
        let rig = filled(keys);
        let mut found = Vec::new();
        for partition in 0..2 {
            let scan = Scan { entries_max, bytes_max, ..whole(partition) };
            let (keys, pages) = rig.pages(scan);
            let least = keys.len() / entries_max.max(1) as usize;
            prop_assert!(pages >= least.max(1) && pages <= keys.len() + 1, "{} pages", pages);
            found.extend(keys);
        }
        prop_assert_eq!(found.len(), keys);
        found.sort();
        found.dedup();
        prop_assert_eq!(found.len(), keys);
    }
}
