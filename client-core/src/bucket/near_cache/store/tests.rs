use super::*;
use crate::bucket::{Live, plain_entry};
use futures_util::{FutureExt, future};

const MAX_STALE_US: u64 = 10_000;
const MAX_BYTES: u64 = 64 << 10;

fn store() -> Store {
    let mut store = Store::new(MAX_STALE_US, MAX_BYTES);
    store.follow(annulet_coordinator::testing::view(1), "b");
    store
}

fn found(value: impl Into<Bytes>) -> Found {
    let live = Live {
        version: String::new(),
        expires_at_ms: None,
    };
    Some(detached(plain_entry(value.into(), live)))
}

/// The read of a miss, and its id.
fn miss(store: &mut Store, key: &str, now_us: u64) -> (SharedRead, u64) {
    let key = Bytes::from(key.to_owned());
    let options = ReadOptions::default();
    let start = |_, _| future::pending().boxed().shared();
    let (read, _) = store.join_or_start(&key, &options, now_us, start);
    (read, store.reads[&key].id)
}

fn hit(store: &Store, now_us: u64) -> Option<Found> {
    store.hit(b"k", &ReadOptions::default(), now_us)
}

#[test]
fn an_entry_ages_from_the_start_of_its_read_and_does_not_outlive_its_ttl() {
    for (ttl_ms, until_us) in [(None, 10_500), (Some(u64::MAX), 10_500), (Some(2), 2_500)] {
        let mut store = store();
        let (_read, id) = miss(&mut store, "k", 500);
        store.finish(b"k", id, found("v"), ttl_ms);
        assert_eq!(hit(&store, until_us - 1), Some(found("v")));
        assert_eq!(hit(&store, until_us), None);
    }
}

#[test]
fn a_read_that_an_invalidation_overtook_is_neither_joined_nor_stored() {
    let notice =
        |store: &mut Store, key: &[u8]| store.handle_notices(&[store.key_id(key).unwrap()]);
    for invalidate in [Store::invalidate, Store::invalidate_prefix, notice] {
        let mut store = store();
        let (_early, early) = miss(&mut store, "k", 0);
        invalidate(&mut store, b"k");
        let (_late, late) = miss(&mut store, "k", 1);
        store.finish(b"k", early, found("old"), None);
        assert_eq!(hit(&store, 2), None);
        store.abandon(b"k", early);
        store.finish(b"k", late, found("new"), None);
        assert_eq!(hit(&store, 2), Some(found("new")));
    }
}

#[test]
fn a_miss_joins_only_a_read_that_is_recent_enough() {
    let mut store = store();
    let (_read, id) = miss(&mut store, "k", 0);
    assert_eq!(miss(&mut store, "k", MAX_STALE_US - 1).1, id);
    assert_ne!(miss(&mut store, "k", MAX_STALE_US).1, id);
}

#[test]
fn a_read_at_another_level_is_no_hit() {
    let mut store = store();
    let (_read, id) = miss(&mut store, "k", 0);
    store.finish(b"k", id, None, None);
    assert_eq!(hit(&store, 1), Some(None));
    for (level, stale) in [(Some(Level::All), false), (None, true)] {
        let options = ReadOptions {
            level,
            stale,
            timeout: None,
        };
        assert_eq!(store.hit(b"k", &options, 1), None);
    }
}

#[test]
fn the_size_limit_counts_absent_keys_and_excludes_a_larger_value() {
    for (value, expected) in [(None, 100..128), (found(vec![0; 4_096]), 10..16)] {
        let mut store = store();
        for key in (0..1_000).map(|number| number.to_string()) {
            let (_read, id) = miss(&mut store, &key, 0);
            store.finish(key.as_bytes(), id, value.clone(), None);
        }
        let (_read, id) = miss(&mut store, "k", 0);
        store.finish(b"k", id, found(vec![0; MAX_BYTES as usize]), None);
        assert_eq!(hit(&store, 1), None);
        assert!(expected.contains(&store.entries.len()));
        assert!(store.reads.is_empty());
    }
}

#[test]
fn an_entry_does_not_keep_its_response_in_memory() {
    let response = Bytes::from(vec![0; 1_000]);
    let _entry = found(response.slice(..10));
    assert!(response.is_unique());
}

#[tokio::test]
async fn a_read_is_unregistered_when_its_last_caller_is_cancelled() {
    let silent = crate::testing::Silent::new().await;
    let bucket = silent.bucket().cached(Duration::from_secs(600), u64::MAX);
    let bucket = bucket.unwrap();
    let reads = || bucket.store(bucket.cache.as_ref().unwrap()).reads.len();
    let mut calls = [(); 2].map(|()| Box::pin(bucket.get("k")));
    for call in &mut calls {
        assert_eq!(call.now_or_never(), None);
    }
    for call in calls {
        assert_eq!(reads(), 1);
        drop(call);
    }
    assert_eq!(reads(), 0);
}
