//! Rebalancing on simulated nodes: clearing and streaming the ranges that a node gains, and
//! draining those that it loses.

use super::background::Asked;
use super::server::State;
use super::world::{GROUP, World};
use annulet_protocol::hash::{parse_storage_key, storage_key};
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_replica::rebalance::drain::Round;
use annulet_replica::rebalance::ownership::{OwnershipChange, RangeOwnership};
use annulet_replica::repair::fingerprints::Replaced;
use annulet_replica::storage::layout;
use annulet_replica::storage::{Batch, Change, Family, Store};
use bytes::Bytes;
use std::sync::Arc;

impl World {
    pub(crate) fn begin_drain(&mut self, server: usize) {
        let now_ms = self.server_ms(server);
        let at = &mut self.servers[server];
        let written = at.store.mark();
        if at.background.has_lost_nothing == Some(written) {
            return;
        }
        let view = Arc::clone(&at.view);
        let own = at.replica.node;
        let noted = RangeOwnership::load(&at.store).expect("metadata is never corrupt here");
        at.background.has_lost_nothing = noted.lost.is_empty().then_some(written);
        let handover = &mut at.background.handover;
        let round = handover.round(&at.store, &view, own, &noted, now_ms);
        // Corrupt records are not drained.
        if let Ok(Some(round)) = round {
            self.continue_drain(server, round);
        }
    }

    fn continue_drain(&mut self, server: usize, round: Round) {
        if round.is_empty() {
            return self.finish_drain(server, round);
        }
        let number = self.next_number();
        let questions: Vec<_> = round.questions().collect();
        for (replica, operations) in questions {
            self.coverage.hit("background", "drain_sent");
            self.ask_peer(server, number, replica, operations);
        }
        let asked = Asked::Drain(round);
        self.servers[server].background.asked.insert(number, asked);
    }

    pub(crate) fn finish_drain(&mut self, server: usize, round: Round) {
        let at = &self.servers[server];
        match round.end(&at.store, &at.view) {
            Ok(next) => self.continue_drain(server, next),
            Err(ended) => {
                let now_ms = self.server_ms(server);
                let handover = &mut self.servers[server].background.handover;
                let tasks = handover.handle_end(ended, now_ms);
                self.record_tasks(server, tasks);
            }
        }
    }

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
            if gained.iter().any(|holding| holding.covers(bucket, hash)) {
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
