use super::*;
use crate::session::State;
use crate::testing::Silent;
use annulet_coordinator::agreement::Agreed;
use annulet_coordinator::scan::Scanned;
use annulet_coordinator::testing::BUCKET;
use annulet_protocol::hash::KeyId;
use annulet_protocol::ids::OpId;
use annulet_protocol::record::{Origin, Record, Version};
use annulet_protocol::session::{Known, SESSION_KEYS_MAX};
use annulet_protocol::timestamp::Stamp;
use std::sync::Arc;

fn scanned(name: &'static str, expires_at_ms: Option<u64>) -> Scanned {
    let key = Bytes::from_static(name.as_bytes());
    let value = Some(Bytes::from_static(b"value"));
    let origin = Origin {
        stamp: Stamp(1),
        op: OpId::default(),
    };
    let record = Record::seal(BUCKET, &key, origin, value.clone(), expires_at_ms);
    Scanned {
        position: KeyHash(0),
        key,
        state: Some(Agreed::Record(record.head, value)),
    }
}

/// A scan with these buffered entries, none of which had expired when they were fetched.
fn scan_with(bucket: &Bucket, entries: Vec<Scanned>) -> Scan {
    let options = ScanOptions {
        timeout: Some(Duration::from_millis(20)),
        ..ScanOptions::default()
    };
    let mut scan = bucket.scan(options).expect("valid options");
    let done = ScanDone {
        bucket: BUCKET,
        entries,
        ..ScanDone::default()
    };
    scan.part = Part::new(&bucket.view(), done);
    scan.position = None;
    scan
}

#[tokio::test]
async fn buffered_entry_is_reread_if_the_session_has_since_evicted_its_key() {
    let silent = Silent::new().await;
    let session = Arc::<State>::default();
    let bucket = silent.bucket().in_session(Arc::clone(&session));
    let mut scan = scan_with(&bucket, vec![scanned("k", None)]);
    let wrote = silent.client.view().key_id(BUCKET, b"k");
    let others = (0..SESSION_KEYS_MAX as u64).map(KeyId);
    for hash in [wrote].into_iter().chain(others) {
        let newer = Version {
            stamp: Stamp(2),
            ..Version::default()
        };
        session.lock().observe(hash, Known::Version(newer), true);
    }
    assert_eq!(session.lock().crowded(), None);
    assert_eq!(
        session.seen(wrote),
        None,
        "the key should have been evicted"
    );
    let error = scan.next_page().await.expect_err("no node responds");
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
}

#[tokio::test]
async fn buffered_entry_that_has_since_expired_is_not_returned() {
    let silent = Silent::new().await;
    let entries = vec![scanned("brief", Some(2)), scanned("lasting", None)];
    let mut scan = scan_with(&silent.bucket(), entries);
    let page = scan.next_page().await.expect("no request is needed");
    let entries = page.map(|page| page.entries).unwrap_or_default();
    let keys: Vec<_> = entries.iter().map(|entry| &entry.key[..]).collect();
    assert_eq!(keys, [b"lasting"]);
}

#[tokio::test]
async fn cancelled_page_returns_its_entries_and_a_cursor() {
    let silent = Silent::new().await;
    let mut fresh = silent.bucket().scan(ScanOptions::default()).unwrap();
    assert_eq!(fresh.partial_page(), None);
    let mut scan = scan_with(&silent.bucket(), vec![scanned("k", None)]);
    scan.position = Some(Bytes::from_static(&[1; 8]));
    assert!(futures_util::FutureExt::now_or_never(scan.next_page()).is_none());
    let page = scan.partial_page().unwrap();
    assert_eq!(page.entries.len(), 1);
    assert_eq!(page.cursor.as_deref(), Some("0101010101010101"));
}
