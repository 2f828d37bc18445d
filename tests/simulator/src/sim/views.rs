//! Views that the operator creates, and their propagation.
//!
//! Only the proposer of an epoch must have installed the previous one, so other nodes may be any
//! number of epochs behind. A node that is down learns nothing, and catches up when it restarts.

use super::server::State;
use super::strong::{stored, value_separate};
use super::world::{Event, World};
use annulet_protocol::bucket::{Bucket, Durability};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::register::message::Learn;
use annulet_protocol::view::View;
use annulet_replica::storage::layout::StoredValue;
use annulet_replica::storage::layout::register::{Stored, StoredRegister};
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::workers::Kind;
use bytes::Bytes;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;

/// The lag in epochs at which a node counts as far behind.
pub(crate) const MANY: u64 = 10;
/// The possible limits on the time until a view reaches a node.
const PROPAGATION_US: [u64; 3] = [5_000, 50_000, 200_000];
/// The limit on the time until a starting node receives the view that it requests.
const ASKS_US: u64 = 50_000;

impl World {
    /// Creates and propagates the next view, if one may follow now.
    pub(crate) fn change_view(
        &mut self,
        name: &'static str,
        change: impl FnOnce(&mut View, &mut ChaCha8Rng) -> bool,
    ) {
        if !self.may_follow() {
            return;
        }
        let mut view = View::clone(&self.operator.view);
        view.epoch += 1;
        if !change(&mut view, &mut self.operator.rng) {
            return;
        }
        view.validate().expect("the changed view is valid");
        self.propagate_view(name, view);
    }

    /// Whether the next view may be created, which needs a node that has installed the latest one.
    /// Sometimes it waits for all nodes, so that moves can finish.
    pub(crate) fn may_follow(&mut self) -> bool {
        let epoch = self.operator.view.epoch;
        let mut up = self.servers.iter().filter(|at| at.state == State::Up);
        let known = up.any(|at| at.view.epoch == epoch);
        let hurries = self.operator.rng.random_bool(self.scenario.start_early);
        known && (hurries || self.is_propagated())
    }

    /// Whether the latest view has reached every running node.
    pub(crate) fn is_propagated(&self) -> bool {
        let epoch = self.operator.view.epoch;
        let mut there = self.servers.iter().filter(|at| at.is_running());
        there.all(|at| at.view.epoch == epoch)
    }

    /// Whether a node, running or down, is so far behind that it may accept writes for a range
    /// that has already moved.
    pub(crate) fn any_node_lags(&self) -> bool {
        let epoch = self.operator.view.epoch;
        let servers = self.servers.iter();
        let mut left = servers.filter(|at| at.state != State::Perished);
        self.scenario.moves_lists() && left.any(|at| at.view.epoch + 1 < epoch)
    }

    /// Schedules the delivery of the latest view to a starting node.
    pub(crate) fn ask_for_view(&mut self, server: usize) {
        if !self.scenario.decides_views {
            let epoch = self.operator.view.epoch;
            let delay_us = self.operator.rng.random_range(0..ASKS_US);
            self.schedule(delay_us, Event::ViewInstalls { server, epoch });
        }
    }

    /// Propagates a new view to all nodes.
    pub(crate) fn propagate_view(&mut self, name: &'static str, view: View) {
        let epoch = view.epoch;
        let view = Arc::new(view);
        self.know_keys(&view);
        self.operator.views.insert(epoch, Arc::clone(&view));
        self.operator.view = view;
        self.coverage.hit("view", name);
        let spread = PROPAGATION_US.choose(&mut self.operator.rng).copied();
        let spread_us = spread.expect("not empty");
        for server in 0..self.servers.len() {
            let delay_us = self.operator.rng.random_range(0..spread_us);
            self.schedule(delay_us, Event::ViewInstalls { server, epoch });
        }
    }

    pub(crate) fn view_installs(&mut self, server: usize, epoch: u64) {
        if self.servers[server].is_running() && self.servers[server].view.epoch + MANY <= epoch {
            self.coverage.hit("view", "far_behind");
        }
        // Install the epochs in order, because each may add or remove ranges.
        while self.servers[server].is_running() && self.servers[server].view.epoch < epoch {
            let next = self.servers[server].view.epoch + 1;
            let view = self.operator.views.get(&next).map(Arc::clone);
            let view = view.expect("every epoch is known");
            self.install(server, &view);
            let now_us = self.now_us;
            self.trace
                .line(now_us, || format!("s{server} has epoch {next}"));
            self.may_leave(server);
        }
        if self.servers[server].state == State::Up {
            self.run_worker(server, Kind::Inheritance);
            self.run_worker(server, Kind::Streaming);
            self.run_worker(server, Kind::Drain);
        }
    }

    pub(crate) fn add_bucket(&mut self) {
        self.operator.buckets_made += 1;
        let number = self.operator.buckets_made;
        let least = self.scenario.least_replicas();
        self.change_view("bucket_added", |view, rng| {
            view.tip.next_bucket = number + 1;
            view.buckets.push(Bucket {
                replicas: rng.random_range(1..=3).max(least),
                durability: if rng.random_bool(0.5) {
                    Durability::Group
                } else {
                    Durability::Async
                },
                ..Bucket::new(number, &format!("extra {number}"))
            });
            true
        });
    }

    pub(crate) fn delete_bucket(&mut self) {
        let mut gone = None;
        self.change_view("bucket_deleted", |view, _| {
            if view.buckets.last().is_none_or(|bucket| bucket.number <= 10) {
                return false;
            }
            gone = view.buckets.pop();
            true
        });
        if let Some(bucket) = gone {
            self.oracle.bucket_deleted(bucket.number);
        }
    }
}

/// The newest state that these acceptors have accepted, with its value. Their promises are omitted,
/// because those apply only to the old epoch.
pub(crate) fn learned<'a>(
    stores: impl Iterator<Item = &'a &'a MemoryStore>,
    storage_key: &Bytes,
) -> Option<Learn> {
    let (_, bucket, key) = parse_storage_key(storage_key)?;
    let held = stores.filter_map(|store| Some((*store, stored(store, storage_key).ok()??)));
    let of = |acceptor: &Stored| acceptor.accepted().map(|accepted| accepted.ballot);
    let (store, newest) = held.max_by_key(|(_, acceptor)| of(acceptor))?;
    let accepted = newest.accepted()?;
    let StoredRegister { register, value } = &accepted.value;
    Some(Learn {
        bucket,
        key: Bytes::copy_from_slice(key),
        ballot: accepted.ballot,
        head: register.head,
        log: register.log.clone(),
        value: match value {
            StoredValue::Inline(value) => value.clone(),
            _ => value_separate(store, storage_key, &newest).ok()??,
        },
    })
}
