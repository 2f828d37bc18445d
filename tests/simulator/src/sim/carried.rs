//! The data that a rebalance must preserve: promises that a majority has given, and records that
//! only a former replica held.

use super::corruption::{corrupt, held};
use super::oracle::{KeyId, freshness};
use super::strong::stored;
use super::world::{STRONG, World, key_bytes};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::record::Head;
use annulet_protocol::view::View;
use annulet_replica::rebalance::ownership::OwnershipChange;
use annulet_ring::placement::replicas::{Lists, ReplicaSet};
use annulet_ring::quorum::majority;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// The promises and records that must reach the next replicas.
#[derive(Debug, Default)]
pub(crate) struct Carried {
    /// Each node's promise for a key when it began to serve under the lists of an epoch.
    promises: BTreeMap<(KeyId, u64), BTreeMap<NodeId, Ballot>>,
    /// The records that former replicas held when they lost the key.
    owed: Vec<(usize, KeyId, Head)>,
}

impl Carried {
    /// Stops expecting the records of a node that is permanently lost or abandoned. `None` clears
    /// all expectations, as after a corruption, since no node can drain a corrupt record.
    pub(crate) fn forgive(&mut self, server: Option<usize>) {
        let gone = |of: usize| server.is_none_or(|server| server == of);
        self.owed.retain(|(of, ..)| !gone(*of));
    }
}

impl World {
    /// Records a node's promises when it begins to serve under a view. They were given under the
    /// previous lists.
    pub(crate) fn record_promises(&mut self, server: usize, view: &View) {
        for (bucket, key) in strong_keys(self.scenario.keys) {
            let bytes = key_bytes(key);
            let hash = view.hash(bucket, &bytes);
            let partition = hash.partition(view.table.partitions);
            let opens = view.table.lists_epoch(partition) == view.epoch;
            if !opens || view.table.joint(partition).is_none() {
                continue;
            }
            let at = &self.servers[server];
            let acceptor = stored(&at.store, &storage_key(hash, bucket, &bytes));
            let promised = acceptor.ok().flatten().map(|acceptor| acceptor.promised());
            let of_key = ((bucket, key), view.epoch);
            let all = self.carried.promises.entry(of_key).or_default();
            all.insert(at.replica.node, promised.unwrap_or_default());
        }
    }

    /// Checks, when partitions switch to their next lists, that every majority of the next replicas
    /// keeps the promise that a majority of the current replicas had given.
    pub(crate) fn check_promises(&mut self, view: &View, closing: &[u32]) {
        for (bucket, key) in strong_keys(self.scenario.keys) {
            let bytes = key_bytes(key);
            let hash = view.hash(bucket, &bytes);
            let partition = hash.partition(view.table.partitions);
            let since = view.table.lists_epoch(partition);
            let noted = self.carried.promises.get(&((bucket, key), since));
            let (true, Some(noted)) = (closing.contains(&partition), noted) else {
                continue;
            };
            let of = view
                .bucket(bucket)
                .expect("strong buckets are never deleted");
            let replicas = ReplicaSet::of(view, of, hash);
            let Some(next) = &replicas.next else { continue };
            let nodes = |lists: &Lists| -> Vec<NodeId> {
                let nodes = lists.iter().flat_map(|list| &list.nodes);
                nodes.copied().collect()
            };
            let current = nodes(&replicas.regions).into_iter();
            let mut before: Vec<_> = current
                .map(|node| noted.get(&node).copied().unwrap_or_default())
                .collect();
            before.sort_unstable();
            before.reverse();
            let Some(by_majority) = before.get(majority(before.len()) - 1).copied() else {
                continue;
            };
            let place = storage_key(hash, bucket, &bytes);
            let next = nodes(next);
            let keeps = |node: &&NodeId| {
                let at = &self.servers[self.server_of(**node)];
                let acceptor = stored(&at.store, &place).ok().flatten();
                acceptor.is_some_and(|acceptor| acceptor.promised() >= by_majority)
                    || at.marks.at(bucket, hash).closed.0 >= by_majority.number
                    // It recovers from the other replicas, if there are any.
|| self.operator.torn == Some(self.server_of(**node)) && next.len() > 1
            };
            let keep = next.iter().filter(keeps).count();
            let forgot = next.len() - keep;
            if by_majority > Ballot::default() && forgot >= majority(next.len()) {
                let why = format!(
                    "{forgot} of {next:?} do not keep the promise {by_majority} of key {key} of \
                     bucket {bucket}"
                );
                return self.oracle.fail("carried", why);
            }
        }
    }

    /// Records the data that a node must drain to the new replicas of the ranges that it lost.
    pub(crate) fn record_owed(&mut self, server: usize, view: &View, lost: &[OwnershipChange]) {
        if lost.is_empty() {
            return;
        }
        let of_lww = view.buckets.iter().filter(|b| b.mode == Mode::Lww);
        for bucket in of_lww {
            let number = bucket.number;
            for key in 0..self.scenario.keys {
                let bytes = key_bytes(key);
                let hash = view.hash(number, &bytes);
                if lost
                    .iter()
                    .any(|range_change| range_change.covers(bucket, hash))
                {
                    let place = storage_key(hash, number, &bytes);
                    let store = &self.servers[server].store;
                    // A copy that fails its checksum cannot be handed off.
                    if corrupt(store, number, &bytes, &place) {
                        self.coverage.hit("exemption", "corrupt_copy_not_drained");
                        continue;
                    }
                    let copy = held(store, &place);
                    let owed = copy.map(|copy| (server, (number, key), copy.head));
                    self.carried.owed.extend(owed);
                }
            }
        }
    }

    /// Checks at the end that the replicas of a key hold the records of its former replicas.
    pub(crate) fn check_owed(&mut self, key: KeyId, newest: Option<&Head>) {
        let missing = |head: &Head| {
            newest.is_none_or(|newest| newest.freshness(head) == Ordering::Less)
                && !self
                    .oracle
                    .may_be_purged(key, freshness(head), self.true_ms())
        };
        let owed = self.carried.owed.iter();
        let mut owed = owed.filter(|(_, of, _)| *of == key);
        if let Some((server, _, head)) = owed.find(|(.., head)| missing(head)) {
            let why =
                format!("key {key:?}: s{server} did not drain {head:?}; the newest is {newest:?}");
            self.oracle.fail("carried", why);
        }
    }
}

/// The keys of strong buckets.
fn strong_keys(count: usize) -> impl Iterator<Item = KeyId> {
    let keys = move |bucket| (0..count).map(move |key| (bucket, key));
    STRONG.into_iter().flat_map(keys)
}
