//! The end of a run: all faults heal, every key is read, and then the replicas must agree.

use super::corruption::{corrupt, held, held_siblings};
use super::oracle::{KeyId, freshness};
use super::scenario::Micros;
use super::server::{QUEUE_MAX, State};
use super::workload::{Action, AppCall};
use super::world::{Event, World, key_bytes};
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::hash::storage_key;
use annulet_protocol::level::Level;
use annulet_protocol::record::Head;
use annulet_replica::repair::corruption::Copy;
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Longer than any timeout and any time to live.
const QUIET_US: Micros = 4_000_000;
/// Minimum time that a client waits for an answer in the quiet phase.
const QUIET_TIMEOUT_MS: u64 = 300;
/// Time allowed for the final reads and their repairs.
const READ_US: Micros = 2_500_000;
pub(crate) const READ_TIMEOUT_MS: u64 = 2_000;

impl World {
    /// Begins the quiet phase: heals all faults and injects no more.
    pub(crate) fn become_quiet(&mut self) {
        (self.quiet, self.quiet_ms) = (true, self.true_ms());
        let now_us = self.now_us;
        self.trace.line(now_us, || "quiet".into());
        self.network.calm();
        self.scenario.from_the_future = 0.0;
        // A client that times out on every answer that needs a sync would make no progress.
        self.scenario.timeout_ms = self.scenario.timeout_ms.max(QUIET_TIMEOUT_MS);
        for at in &mut self.servers {
            at.queue_max = QUEUE_MAX;
            at.disk_full = false;
            at.slow_disk_until_us = 0;
            at.throttled_until_us = 0;
            at.stalled_until_us = at.stalled_until_us.min(now_us + 1_000);
        }
        for server in 0..self.servers.len() {
            self.set_clock_right(server);
            let at = &self.servers[server];
            match at.state {
                State::Down => self.restart(server, at.life),
                State::Stopping => self.stopped(server, at.life),
                State::Up | State::Perished => {}
            }
        }
        if !self.scenario.decides_views {
            self.install_everywhere();
        }
        self.heartbeat_all();
        self.schedule(QUIET_US, Event::ReadEverything);
    }

    /// Delivers a heartbeat from every node to every other, as a real cluster does continuously.
    fn heartbeat_all(&mut self) {
        let nodes: Vec<_> = self.servers.iter().map(|at| at.replica.node).collect();
        for at in &mut self.servers {
            for node in &nodes {
                at.background
                    .shared
                    .replayer
                    .lock()
                    .handle_sign_of_life(*node);
            }
        }
    }

    /// Has a new client read every key from every replica that can answer.
    pub(crate) fn read_everything(&mut self) {
        if !self.members_are_done() || !self.replicas_have_settled() || !self.locks_are_done() {
            return;
        }
        self.heartbeat_all();
        let view = Arc::clone(&self.operator.view);
        let replicas = view.table.regions.iter().map(|table| table.length);
        if self.scenario.nodes == 1 && replicas.max() > Some(1) {
            self.coverage.hit("members", "grown_from_one");
        }
        let client = self.clients.len();
        let born = self.new_client(client, 0, &view);
        self.clients.push(born);
        self.hints_at_read = self.waiting_hints();
        for bucket in &view.buckets {
            for key in 0..self.scenario.keys {
                if self.unrecoverable.contains(&(bucket.number, key)) {
                    continue;
                }
                if self.is_stuck_recovering(bucket, key) {
                    self.coverage.hit("recovery", "blocked_to_the_end");
                    self.unrecoverable.insert((bucket.number, key));
                    continue;
                }
                if bucket.mode == Mode::Strong {
                    self.call_at_the_end(client, bucket, key);
                    continue;
                }
                let healthy = self.healthy_replicas(bucket.number, key).len();
                // A replica with a corrupt copy still returns its record header, so a read may use
                // it in place of another replica, and the replicas need not agree.
                if healthy < self.surviving_replicas(bucket.number, key) {
                    self.coverage.hit("background", "corrupt_to_the_end");
                    self.unrecoverable.insert((bucket.number, key));
                }
                if healthy == 0 {
                    continue;
                }
                let read = healthy as u8;
                let replicas: u8 = match self.scenario.assumed_replicas(bucket.number) {
                    Some(_) => read,
                    None => self.oracle.replica_count((bucket.number, key)).iter().sum(),
                };
                let level = if self.scenario.grows || self.scenario.moves_buckets {
                    Level::All
                } else {
                    Level::Explicit { read, write: 1 }
                };
                let app_call = AppCall {
                    bucket: bucket.clone(),
                    key,
                    level: Some(level),
                    timeout_ms: READ_TIMEOUT_MS,
                    action: Action::Get,
                    // All but `read - 1` replicas must hold the result before it is returned.
                    must_succeed: replicas < 2 * read,
                };
                self.call(client, app_call);
            }
        }
        self.schedule(READ_US, Event::Compare);
    }

    /// Whether a replica of a key cannot recover it, because another one is lost or corrupt.
    pub(crate) fn is_stuck_recovering(&self, bucket: &Bucket, key: usize) -> bool {
        let hash = self.operator.view.hash(bucket.number, &key_bytes(key));
        let replicas = ReplicaSet::of(&self.operator.view, bucket, hash);
        let mut replicas = replicas
            .all()
            .map(|node| &self.servers[self.server_of(node)]);
        replicas.any(|at| {
            let loss = at.marks.loss_in(bucket, at.marks.at(bucket.number, hash));
            at.state != State::Perished && loss.is_some()
        })
    }

    /// The replicas of a key that are neither lost nor corrupt.
    pub(crate) fn healthy_replicas(&self, bucket: u32, key: usize) -> Vec<usize> {
        let view = &self.operator.view;
        let key = key_bytes(key);
        let hash = view.hash(bucket, &key);
        let bucket = view.bucket(bucket).expect("a bucket of this view");
        let storage_key = storage_key(hash, bucket.number, &key);
        let replicas = ReplicaSet::of(view, bucket, hash);
        let servers = replicas.all().map(|node| self.server_of(node));
        servers
            .filter(|server| {
                let at = &self.servers[*server];
                at.state != State::Perished
                    && !(self.operator.has_corrupted
                        && corrupt(&at.store, bucket.number, &key, &storage_key))
            })
            .collect()
    }

    /// How many replicas of a key are not permanently lost.
    fn surviving_replicas(&self, bucket: u32, key: usize) -> usize {
        let view = &self.operator.view;
        let hash = view.hash(bucket, &key_bytes(key));
        let bucket = view.bucket(bucket).expect("a bucket of this view");
        let replicas = ReplicaSet::of(view, bucket, hash);
        let servers = replicas.all().map(|node| self.server_of(node));
        servers
            .filter(|server| self.servers[*server].state != State::Perished)
            .count()
    }

    /// Checks that the healthy replicas of a key hold the same siblings.
    fn compare_siblings(&mut self, key: KeyId, healthy: &[usize], storage_key: &Bytes) {
        let record = |server: &usize| {
            let stored = held_siblings(&self.servers[*server].store, storage_key);
            stored.map(|stored| stored.record).unwrap_or_default()
        };
        // Replicas remove expired siblings at different times.
        let until_ms = self.true_ms();
        let all: Vec<_> = healthy.iter().map(record).collect();
        let rest: Vec<_> = all
            .iter()
            .map(|one| {
                one.without_expired(until_ms)
                    .trimmed(self.oracle.floor(key.0))
            })
            .collect();
        if rest.windows(2).any(|pair| !pair[0].agrees(&pair[1])) {
            let why = format!("key {key:?} at {healthy:?}: {all:?}");
            self.oracle.fail("convergence", why);
        }
    }

    /// Checks that the healthy replicas of every key hold the same bytes.
    pub(crate) fn compare(&mut self) {
        let view = Arc::clone(&self.operator.view);
        // The replicas of a strong key need not all hold the same state.
        for bucket in view.buckets.iter().filter(|b| b.mode != Mode::Strong) {
            for key in 0..self.scenario.keys {
                let bytes = key_bytes(key);
                let hash = view.hash(bucket.number, &bytes);
                let storage_key = storage_key(hash, bucket.number, &bytes);
                let healthy = self.healthy_replicas(bucket.number, key);
                if self.unrecoverable.contains(&(bucket.number, key)) {
                    continue;
                }
                if bucket.mode == Mode::Siblings {
                    let key = (bucket.number, key);
                    self.compare_siblings(key, &healthy, &storage_key);
                    continue;
                }
                let held = |server: &usize| held(&self.servers[*server].store, &storage_key);
                // Replicas purge a dead record at different times.
                let id = (bucket.number, key);
                let now_ms = self.true_ms();
                let is_kept = |copy: &Copy| {
                    copy.head.is_live(now_ms + self.oracle.expiry_margin_ms())
                        || !self.oracle.may_be_purged(id, freshness(&copy.head), now_ms)
                };
                let all = healthy.iter().map(|server| held(server).filter(is_kept));
                let all: Vec<_> = all.collect();
                let head = |copy: &Option<Copy>| copy.as_ref().map(|copy| copy.head);
                // Replicas drop a long-expired value at different times.
                let values = all.iter().flatten().filter_map(|copy| copy.value.as_ref());
                let values: BTreeSet<_> = values.collect();
                // A dead record that awaits its purge still supersedes older ones.
                let newest = healthy.iter().filter_map(held).map(|copy| copy.head);
                let newest = newest.chain(self.quarantined_overdue(&storage_key));
                let newest = newest.max_by(Head::freshness);
                if !all.is_empty() {
                    self.oracle.held(id, newest.as_ref(), now_ms);
                    self.check_owed(id, newest.as_ref());
                }
                let heads = all.windows(2).any(|pair| head(&pair[0]) != head(&pair[1]));
                if heads || values.len() > 1 {
                    let why = format!("key {key} of `{}` at {healthy:?}: {all:?}", bucket.name);
                    self.oracle.fail("convergence", why);
                }
            }
        }
        self.check_registers();
        self.check_hints();
        self.check_forwarded();
        self.check_lists();
        self.check_metadata();
        if let Some((op, _)) = self.clients.iter().flat_map(|c| &c.operations).next() {
            let why = format!("operation {op} never finishes");
            self.oracle.fail("deadline", why);
        }
    }
}
