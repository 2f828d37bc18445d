//! Client confirmations that every replica has a `siblings` write that this node coordinated.

use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::storage_key;
use annulet_protocol::ids::Incarnation;
use annulet_protocol::limits::KEY_BYTES_MAX;
use annulet_protocol::metadata::ordinal;
use annulet_protocol::siblings::message::Replicated;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};
use xxhash_rust::xxh3::xxh3_64;

/// The most keys remembered, in two generations of equal size.
const KEYS_MAX: usize = 200_000;

/// For each storage key hash, the timestamp up to which every replica has the writes coordinated
/// here. It is bounded and in memory only. A key whose confirmation is forgotten is compared
/// instead.
#[derive(Clone, Debug, Default)]
pub struct Confirmed {
    stamps: HashMap<u64, Stamp>,
    /// The previous generation.
    before: HashMap<u64, Stamp>,
}

impl Confirmed {
    /// Records a client's confirmation of a write that this incarnation coordinated. It is ignored
    /// if the request's `epoch` is unknown here or precedes a change of replicas, because the
    /// client may have written to other nodes.
    pub fn note(&mut self, view: &View, own: Incarnation, epoch: u64, replicated: &Replicated) {
        let bucket = view.bucket(replicated.bucket);
        let assigned = bucket.is_some_and(|bucket| bucket.mode == Mode::Siblings);
        let assigned = assigned && replicated.key.len() <= KEY_BYTES_MAX;
        let hash = view.hash(replicated.bucket, &replicated.key);
        let lists_epoch = view
            .table
            .lists_epoch(hash.partition(view.table.partitions));
        let known = ordinal(view.tip.generation, lists_epoch)..=view.ordinal();
        if !known.contains(&epoch) || replicated.incarnation != own || !assigned {
            return;
        }
        self.hold(
            &storage_key(hash, replicated.bucket, &replicated.key),
            replicated.stamp,
        );
    }

    /// The number of keys remembered.
    pub fn count(&self) -> usize {
        self.stamps.len() + self.before.len()
    }

    fn hold(&mut self, key: &[u8], stamp: Stamp) {
        if self.stamps.len() >= KEYS_MAX / 2 {
            self.before = std::mem::take(&mut self.stamps);
        }
        let held = self.stamps.entry(xxh3_64(key)).or_default();
        *held = (*held).max(stamp);
    }

    /// Whether every replica is known to have this key's writes up to this timestamp.
    pub fn covers(&self, key: &[u8], assigned: Stamp) -> bool {
        let key = xxh3_64(key);
        let stamps = [&self.stamps, &self.before].map(|stamps| stamps.get(&key).copied());
        stamps.into_iter().flatten().any(|stamp| stamp >= assigned)
    }

    /// Removes an entry's confirmed keys, and returns whether there were any.
    pub fn take_from(&mut self, note: &mut BTreeMap<Bytes, Stamp>) -> bool {
        let before = note.len();
        note.retain(|key, assigned| {
            let key = xxh3_64(key);
            let stamps = [&mut self.stamps, &mut self.before].map(|stamps| {
                let stamp = stamps.get(&key).copied();
                // Later entries are about later writes, which this confirmation cannot cover.
                if stamp.is_some_and(|stamp| stamp <= *assigned) {
                    stamps.remove(&key);
                }
                stamp
            });
            stamps.iter().flatten().all(|stamp| stamp < assigned)
        });
        note.len() < before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Bytes {
        Bytes::copy_from_slice(name.as_bytes())
    }

    fn note(keys: &[(&str, u64)]) -> BTreeMap<Bytes, Stamp> {
        let keys = keys.iter().map(|(name, stamp)| (key(name), Stamp(*stamp)));
        keys.collect()
    }

    #[test]
    fn confirmed_writes_are_removed_from_their_notes() {
        let mut confirmed = Confirmed::default();
        for (name, stamp) in [("a", 5), ("a", 3), ("b", 8)] {
            confirmed.hold(&key(name), Stamp(stamp));
        }
        let mut first = note(&[("a", 5), ("b", 4), ("c", 5)]);
        let covers = |name: &str, stamp| confirmed.covers(&key(name), Stamp(stamp));
        assert!(covers("a", 5) && !covers("a", 6) && covers("b", 4) && !covers("c", 1));
        assert!(confirmed.take_from(&mut first));
        assert_eq!(first, note(&[("c", 5)]));
        let mut later = note(&[("a", 6), ("b", 8)]);
        assert!(confirmed.take_from(&mut later));
        assert_eq!(later, note(&[("a", 6)]), "a newer write should remain");
        assert!(!confirmed.take_from(&mut later));
        assert_eq!(confirmed.count(), 0, "used confirmations remain");
    }

    #[test]
    fn number_of_stored_confirmations_is_bounded() {
        let mut confirmed = Confirmed::default();
        for number in 0..2 * KEYS_MAX {
            confirmed.hold(&key(&number.to_string()), Stamp(5));
            assert!(confirmed.count() <= KEYS_MAX);
        }
        for number in [2 * KEYS_MAX - 1, 2 * KEYS_MAX - KEYS_MAX / 2] {
            assert!(confirmed.take_from(&mut note(&[(&number.to_string(), 5)])));
        }
        assert!(
            !confirmed.take_from(&mut note(&[("1", 5)])),
            "an old confirmation was not evicted"
        );
    }
}
