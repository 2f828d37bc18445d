//! Stale records in the ranges that a simulated node gains, which it must clear.

use super::server::State;
use super::world::{GROUP, World};
use annulet_protocol::hash::{parse_storage_key, storage_key};
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_replica::rebalance::ownership::OwnershipChange;
use annulet_replica::repair::fingerprints::Replaced;
use annulet_replica::storage::layout;
use annulet_replica::storage::{Batch, Change, Family, Store};
use bytes::Bytes;

impl World {
    /// Plants stale records ("ghosts") in the token ranges that a node is about to gain. They stand
    /// for leftover data that the other replicas have since deleted and purged.
    pub(crate) fn make_ghosts(&mut self, server: usize, view: &View, gained: &[OwnershipChange]) {
        let Some(bucket) = view.bucket(GROUP) else {
            return;
        };
        let ghosts = (0..GHOSTS).map(|number| Bytes::from(format!("{GHOST}{number}")));
        let mut batch = Batch::new();
        for key in ghosts {
            let hash = view.hash(GROUP, &key);
            if gained
                .iter()
                .any(|range_change| range_change.covers(bucket, hash))
            {
                let op = OpId {
                    client: Incarnation([1; 16]),
                    sequence: 1,
                    first_sent_ms: 1,
                };
                let stamp = Stamp::at(1);
                let origin = Origin { stamp, op };
                let record = Record::seal(GROUP, &key, origin, Some(Bytes::new()), None);
                let entry = layout::encode_whole(&record);
                let place = storage_key(hash, GROUP, &key);
                let at = &self.servers[server];
                let before = at.store.read(Family::Records, std::slice::from_ref(&place));
                at.fingerprints.apply(
                    &[Replaced {
                        key: place.clone(),
                        before: before.into_iter().next().unwrap_or(Ok(None)),
                        after: Some(entry.clone()),
                    }],
                    &mut batch,
                );
                batch.push(Change::Put(Family::Records, place, entry));
            }
        }
        if !batch.is_empty() {
            self.coverage.hit("view", "ghosts");
        }
        let store = &self.servers[server].store;
        store.write(batch).expect("a store in memory does not fail");
    }

    /// Checks that no node still holds a stale record from before it gained the range.
    pub(crate) fn check_ghosts(&mut self) {
        for (server, at) in self.servers.iter().enumerate() {
            if at.state == State::Perished {
                continue;
            }
            let entries = at.store.entries(Family::Records).into_iter();
            let ghost = entries.map(|(key, _)| key).find(|key| {
                parse_storage_key(key)
                    .is_some_and(|(_, _, name)| name.starts_with(GHOST.as_bytes()))
            });
            if let Some(ghost) = ghost {
                let why = format!("s{server} still has {ghost:?}");
                return self.oracle.fail("ghost", why);
            }
        }
    }
}

/// The prefix of ghost keys, which no client writes.
const GHOST: &str = "ghost ";
/// Number of ghost keys, spread over the ring.
const GHOSTS: usize = 16;
