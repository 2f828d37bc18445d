//! Clusters of several regions: homed buckets, forwarding, and cuts between regions.

use super::network::{Link, ThinLinks};
use super::operator::Trouble;
use super::scenario::Scenario;
use super::server::{Server, State};
use super::world::{Event, World};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::level::Level;
use annulet_protocol::view::View;
use annulet_replica::hints::forward::queue::{self, Queued};
use annulet_ring::placement::layout::Layout;
use annulet_ring::rebalance::cleanup::is_awaited;
use annulet_ring::rebalance::sources::is_local;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;

impl Scenario {
    /// Spreads the cluster over two or three regions, whose links are thin, or cut now and then.
    pub(crate) fn add_regions(&mut self, rng: &mut ChaCha8Rng) {
        self.regions = if rng.random_bool(0.7) { 3 } else { 2 };
        self.nodes = if self.moves_lists() { 4 } else { 3 };
        self.list_length = 3;
        self.clients = self.clients.max(self.regions);
        // An explicit level may ask for more replicas than a homed bucket has.
        let levels = [None, Some(Level::LocalQuorum), Some(Level::Quorum)];
        self.only_level = *levels.choose(rng).expect("not empty");
        let cuts = self.troubles.len().div_ceil(6);
        self.troubles
            .extend([Trouble::CutRegion, Trouble::CutLink].repeat(cuts));
        let rate = *[None, Some(500), Some(50)].choose(rng).expect("not empty");
        self.network.thin_links = rate.map(|bytes_per_ms| ThinLinks {
            regions: self.regions,
            bytes_per_ms,
        });
    }
}

/// Gives about half of the buckets one or two home regions.
pub(crate) fn set_homes(view: &mut View, rng: &mut ChaCha8Rng) {
    for bucket in &view.buckets {
        let count = *[0, 0, 1, 2].choose(rng).expect("not empty");
        let tables = view.table.regions.sample(rng, count);
        let mut homes: Vec<_> = tables.map(|table| table.region.clone()).collect();
        homes.sort_unstable();
        view.tip.features.set_bucket_regions(bucket.number, homes);
    }
}

impl World {
    /// Cuts the nodes and clients of a node's region off from all others, or from the next one.
    pub(crate) fn cut_region(&mut self, server: usize, trouble: Trouble) {
        let regions = self.scenario.regions;
        let number = self.next_number();
        let is_inside = |index: usize| index % regions == server % regions;
        let is_spared = |index: usize| {
            trouble == Trouble::CutLink && !is_inside(index) && !is_inside(index + 1)
        };
        for to in (0..self.servers.len()).filter(|to| !is_spared(*to)) {
            let crosses = |from: &usize| is_inside(*from) != is_inside(to) && !is_spared(*from);
            for from in (0..self.servers.len()).filter(crosses) {
                self.network.cut(Link::Peer(from, to), number);
            }
            for client in (0..self.clients.len()).filter(crosses) {
                self.network.cut(Link::Request(client, to), number);
                self.network.cut(Link::Reply(client, to), number);
            }
        }
        let is_partial = (0..regions).any(is_spared);
        self.coverage
            .hit("regions", if is_partial { "link_cut" } else { "cut" });
        let duration_us = self.operator.rng.random_range(50_000..1_500_000);
        let trouble = Trouble::Partition;
        self.schedule(duration_us, Event::TroubleEnds { trouble, number });
    }

    /// Checks that no node stores a key of a bucket whose home regions are elsewhere.
    pub(crate) fn check_residency(&mut self, server: usize) {
        if !self.options.regions {
            return;
        }
        let view = Arc::clone(&self.operator.view);
        if view.table.joint.iter().any(|joint| is_local(&view, joint)) {
            self.coverage.hit("regions", "local_move");
        }
        if self.scenario.regions == 3 {
            self.coverage.hit("regions", "three");
        }
        let node = self.servers[server].replica.node;
        let member = view.member(node);
        // A node that is lost or removed erases nothing.
        if self.scenario.moves_buckets && !member.is_some_and(is_awaited) {
            return;
        }
        let region = format!("r{}", server % self.scenario.regions);
        let is_foreign = |bucket: &&Bucket| {
            let erasure = view.erasure_of(Some(bucket.number));
            !Layout::ends(&view, bucket)
                .iter()
                .any(|layout| layout.covers(&region))
                && !erasure.is_some_and(|erasure| erasure.is_due_in(&region))
        };
        let mut foreign = view.buckets.iter().filter(is_foreign);
        let stored = |b: &Bucket| Some((b.number, self.stored_key(server, &view, b.number)?));
        if let Some(key) = foreign.find_map(stored) {
            let why = format!("s{server} stores key {key:?} outside its home regions");
            self.oracle.fail("residency", why);
        }
    }

    /// In the end every forwarding hint has been delivered.
    pub(crate) fn check_forwarded(&mut self) {
        let is_gone = |at: &Server| at.state == State::Perished;
        if self.operator.has_corrupted || self.servers.iter().any(is_gone) {
            return;
        }
        let left = |at: &Server| -> Vec<Queued> {
            // No incarnation is that of this run, so all hints count as backlog.
            queue::backlog(&at.store, Default::default()).expect("metadata is never corrupt here")
        };
        let mut left = self.servers.iter().map(left).enumerate();
        if let Some((server, hints)) = left.find(|(_, hints)| !hints.is_empty()) {
            let why = format!("s{server} still has the forwarding hints {hints:?}");
            self.oracle.fail("forwarded", why);
        }
    }
}
