//! The node's reports, and what the workers need of the real store.

use super::*;
use crate::Server;
use crate::cluster_file::{ClusterFile, MemberEntry};
use crate::support::{Authority, CLUSTER, alone};
use annulet_protocol::hash::{KeyHash, storage_key};
use annulet_protocol::placement::Joint;
use annulet_protocol::siblings::Siblings;
use annulet_protocol::status::CopyState;
use annulet_protocol::timestamp::Stamp;
use annulet_replica::hints::store::HintRecord;
use annulet_replica::rebalance::ownership::OwnershipChange;
use annulet_replica::rebalance::stream::clear::RangeClearer;
use annulet_replica::rules::Task;
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Batch, Change, Family, Slice, Span};

/// A store that permits reads of only one key at a time.
struct SingleKeyStore(MemoryStore);

impl Store for SingleKeyStore {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StoreError>> {
        assert_eq!(
            keys.len(),
            1,
            "hints may be large and must be read one at a time"
        );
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

#[test]
fn quarantined_hints_are_listed_by_reading_one_at_a_time() {
    let store = SingleKeyStore(MemoryStore::default());
    let kept = StoredHint {
        since_ms: 5,
        epoch: 1,
        quarantined: true,
        targets: vec![NodeId(2), NodeId(3)],
        record: HintRecord::Siblings {
            record: Siblings::default(),
            tenure: Stamp(1),
        },
    };
    for name in ["a", "b"] {
        let key = storage_key(KeyHash(7), 1, name.as_bytes());
        let notes = kept.notes(&key);
        let notes = notes.map(|(note, since)| Change::Put(Family::Notes, note, since));
        let mut batch: Batch = notes.collect();
        batch.push(Change::Put(Family::Hints, key.clone(), kept.encode()));
        store.write(batch).unwrap();
    }
    let listed = list_quarantined(&store).unwrap();
    let keys: Vec<_> = listed.into_iter().map(|one| one.key).collect();
    assert_eq!(keys, ["a", "b"]);
}

#[tokio::test]
async fn status_reports_the_streaming_rate() {
    let directory = tempfile::tempdir().unwrap();
    let config = alone(directory.path(), &Authority::new());
    let server = Server::bind(config).await.unwrap();
    let state = &server.state;
    let members = (1..=2).map(MemberEntry::plain).collect();
    let mut view = ClusterFile::new(CLUSTER, "test", members).view().unwrap();
    // The second node becomes a replica of a partition, in addition to the first.
    view.table.regions[0].set(0, &[0]);
    let joint = Joint {
        partition: 0,
        region: String::new(),
        next: vec![0, 1],
    };
    view.table.open(joint, view.epoch + 1);
    state.workers().rate_meter.lock().follow(&view, NodeId(2));
    for (now_ms, copied_ppm, bytes) in [(1_000, 0, 0), (3_000, 500_000, 8_000)] {
        let copy = CopyState {
            partition: 0,
            since: 2,
            copied_ppm,
            over: false,
        };
        let mut rate_meter = state.workers().rate_meter.lock();
        rate_meter.sample(now_ms, || vec![copy], bytes);
    }
    let report = status(state).await.unwrap().report;
    assert_eq!(report.copied_ppm_per_second, 250_000);
    assert_eq!(report.copied_bytes_per_second, 4_000);
}

#[tokio::test]
async fn range_drained_key_by_key_is_cleared_when_it_is_regained() {
    let directory = tempfile::tempdir().unwrap();
    let config = alone(directory.path(), &Authority::new());
    let server = Server::bind(config).await.unwrap();
    let state = &server.state;
    let store = Plain(state.pipeline.engine());
    let gained = OwnershipChange {
        from: KeyHash(0),
        until: KeyHash(u64::MAX),
        least: 1,
        most: u8::MAX,
        bucket: None,
    };
    let is_removed = || {
        let tasks = RangeClearer::default().step(&store, &state.view(), &[gained]);
        match tasks.unwrap()[..] {
            [Task::Ready { empty, .. }] => !empty,
            ref other => panic!("{other:?}"),
        }
    };
    assert!(
        !is_removed(),
        "a range that never held data needs no clearing"
    );
    let keys: Vec<_> = (0..10_000)
        .map(|at| storage_key(KeyHash(at), 1, b"k"))
        .collect();
    let put = |key: &Bytes| Change::Put(Family::Records, key.clone(), Bytes::new());
    store.write(keys.iter().map(put).collect()).unwrap();
    let delete = |key| Change::Delete(Family::Records, key);
    store.write(keys.into_iter().map(delete).collect()).unwrap();
    assert!(is_removed());
}
