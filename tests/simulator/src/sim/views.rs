//! New views that the operator makes, and how they spread.
//!
//! Whoever proposes an epoch acts under the one before, and nobody else has to: servers may be any
//! number of epochs behind. One that is down learns nothing, and catches up when it is back.

use super::server::State;
use super::strong::{stored, value_apart};
use super::world::{Event, World};
use annulet_protocol::bucket::{Bucket, Durability};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::register::message::Learn;
use annulet_protocol::view::View;
use annulet_replica::storage::layout::StoredValue;
use annulet_replica::storage::layout::register::{Stored, StoredRegister};
use annulet_replica::storage::memory::MemoryStore;
use bytes::Bytes;
use rand::Rng;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;

/// Whoever is so many epochs behind is far behind.
pub(crate) const MANY: u64 = 10;
/// How long servers take at most to learn of a view.
const SPREADS_US: [u64; 3] = [5_000, 50_000, 200_000];
/// The same of one that starts and asks for it.
const ASKS_US: u64 = 50_000;

impl World {
    /// Makes another view, if it can follow the last one now, and spreads it.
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
        view.validate().expect("a sound change of a sound view");
        self.spread_view(name, view);
    }

    /// Whether another view may follow the last one now: somebody acts under that. Now and then
    /// it waits until everybody does, so that moves come to their end.
    pub(crate) fn may_follow(&mut self) -> bool {
        let epoch = self.operator.view.epoch;
        let mut up = self.servers.iter().filter(|at| at.state == State::Up);
        let known = up.any(|at| at.view.epoch == epoch);
        let hurries = self.operator.rng.random_bool(self.scenario.hurry);
        known && (hurries || self.is_spread())
    }

    /// Whether the last view has reached everybody who is there.
    pub(crate) fn is_spread(&self) -> bool {
        let epoch = self.operator.view.epoch;
        let mut there = self.servers.iter().filter(|at| at.is_running());
        there.all(|at| at.view.epoch == epoch)
    }

    /// Whether somebody is, or will be when it is back, so far behind that it may take what is
    /// handed over already.
    pub(crate) fn somebody_lags(&self) -> bool {
        let epoch = self.operator.view.epoch;
        let servers = self.servers.iter();
        let mut left = servers.filter(|at| at.state != State::Perished);
        self.scenario.moves_lists() && left.any(|at| at.view.epoch + 1 < epoch)
    }

    /// A server that starts asks for the newest view.
    pub(crate) fn ask_for_view(&mut self, server: usize) {
        if !self.scenario.decides_views {
            let epoch = self.operator.view.epoch;
            let delay_us = self.operator.rng.random_range(0..ASKS_US);
            self.schedule(delay_us, Event::ViewInstalls { server, epoch });
        }
    }

    /// Another view goes to everybody.
    pub(crate) fn spread_view(&mut self, name: &'static str, view: View) {
        let epoch = view.epoch;
        let view = Arc::new(view);
        self.know_keys(&view);
        self.operator.views.insert(epoch, Arc::clone(&view));
        self.operator.view = view;
        self.coverage.hit("view", name);
        let spread = SPREADS_US.choose(&mut self.operator.rng).copied();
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
        // One after the other: each may give it something, or take it away.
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
            self.copy(server);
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
                durability: match rng.random_bool(0.5) {
                    true => Durability::Group,
                    false => Durability::Async,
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

/// What these acceptors have accepted, whole. What they promised counts under the old epoch only.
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
            _ => value_apart(store, storage_key, &newest).ok()??,
        },
    })
}
