//! Late hints and corruption in the middle of a round of the proof.

use super::*;

const KEY: (u32, &str) = (LWW, "k");

impl Cluster {
    /// Has every replica close all writes so far.
    fn close(&mut self) {
        self.now_ms += 1;
        let marks = Marks {
            closed: Stamp::at(self.now_ms),
            ..Marks::default()
        };
        for id in REPLICAS {
            let all = KeyHash::token_range(0, 1);
            self.node(id).marks.set(LWW, all, marks, &mut Vec::new());
        }
    }

    /// Deletes a replicated value on node 2 only, where the tombstone becomes corrupt. Returns the
    /// delete and its storage key.
    fn corrupt_tombstone(&mut self) -> (Write, Bytes) {
        self.put(&REPLICAS, KEY, Some("v"), None);
        self.run(5);
        let delete = self.put(&[2], KEY, None, None);
        let store = &self.nodes[&2].store;
        let (key, _) = store.entries(Family::Records).remove(0);
        store.corrupt(Family::Records, &key, |entry| entry.truncate(1));
        (delete, key)
    }
}

#[test]
fn a_late_delete_is_not_confirmed_by_a_replica_that_has_yet_to_merge_the_value() {
    let mut cluster = Cluster::new();
    cluster.put(&[1, 2], KEY, Some("v"), None);
    let delete = cluster.put(&[], KEY, None, None);
    cluster.close();
    let answer = cluster.send(3, from(Source::Handoff, &delete));
    assert_eq!(refusal(&answer), Some(RefusalKind::Closed));
}

#[test]
fn a_corrupt_record_of_a_peer_does_not_count_as_merged() {
    let mut cluster = Cluster::new();
    cluster.corrupt_tombstone();
    cluster.close();
    cluster.run(30);
    assert_eq!(cluster.marks(1, LWW).merged, Stamp::default());
}

#[test]
fn a_replica_with_a_corrupt_record_does_not_merge_by_its_old_fingerprint() {
    let mut cluster = Cluster::new();
    let (delete, key) = cluster.corrupt_tombstone();
    cluster.nodes[&2].fingerprints.record_corrupt(&key);
    for id in [1, 3] {
        cluster.send(id, from(Source::Handoff, &delete));
    }
    cluster.close();
    cluster.run(30);
    assert_eq!(cluster.marks(2, LWW).merged, Stamp::default());
}
