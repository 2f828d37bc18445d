//! Runs in which the operator moves buckets between layouts, and cancels and resumes those moves.
//!
//! To decide which levels overlap, the oracles take every such bucket to have three replicas in
//! each region. Two levels overlap in that layout only if they do in all, and explicit numbers are
//! not used. An operation's answers are counted against the replicas of its own view.

use super::corruption::held;
use super::levels::{Needs, PerRegion, REGIONS_MAX, Side};
use super::members::Command;
use super::operator::Trouble;
use super::scenario::Scenario;
use super::workload::Action;
use super::world::{STRONG, World, key_bytes};
use annulet_protocol::bucket::{Bucket, Durability, Mode};
use annulet_protocol::bucket_move::{CancelMove, MoveBucket};
use annulet_protocol::erasure::Cleanup;
use annulet_protocol::hash::{KeyHash, storage_key};
use annulet_protocol::level::Level;
use annulet_protocol::metadata::{BucketChange, BucketCommand, EpochRecord, ListChange};
use annulet_protocol::regions::ALL;
use annulet_protocol::view::View;
use annulet_replica::hints::store::quarantined_after;
use annulet_replica::rebalance::ownership::RangeOwnership;
use annulet_replica::storage::{Family, bucket_of};
use annulet_ring::metadata::moves;
use annulet_ring::placement::layout::Layout;
use annulet_ring::placement::replicas::{Lists, ReplicaSet};
use annulet_ring::rebalance::cleanup::{draining, is_awaited};
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand_chacha::ChaCha8Rng;

const INTACT: &str = "notes are never corrupt here";

impl Scenario {
    /// Makes about a quarter of the operator's actions bucket moves. The controller plans all
    /// moves.
    pub(crate) fn add_bucket_moves(&mut self, rng: &mut ChaCha8Rng) {
        self.moves_buckets = true;
        if let Some(Level::Explicit { .. }) = self.only_level {
            self.only_level = Some(Level::Quorum);
        }
        if self.regions == 1 && rng.random_bool(0.4) {
            return self.shrink_buckets(rng);
        }
        self.troubles.retain(|trouble| *trouble != Trouble::Joint);
        let moves = self.troubles.len().div_ceil(3);
        self.troubles.extend([Trouble::MoveBucket].repeat(moves));
    }

    /// Whether a bucket may move, and the workload uses it.
    fn is_movable(&self, bucket: u32) -> bool {
        let is_used = if STRONG.contains(&bucket) {
            self.strong > 0.0
        } else {
            self.only_buckets.is_empty() || self.only_buckets.contains(&bucket)
        };
        is_used && bucket <= STRONG[1]
    }

    /// The fewest replicas that a bucket may move to.
    fn least_replicas_after_move(&self, bucket: &Bucket) -> u8 {
        if self.loses_disks {
            return 3;
        }
        // A write that one replica has not synced must outlast its crash, and a sole replica
        // follows its own clock into the future.
        let is_async = bucket.durability == Durability::Async;
        1 + u8::from(is_async || self.troubles.contains(&Trouble::ServerClock))
    }

    /// The replicas that the oracles assume, if the bucket may move.
    pub(crate) fn assumed_replicas(&self, bucket: u32) -> Option<PerRegion> {
        let replicas: [u8; REGIONS_MAX] = std::array::from_fn(|at| 3 * u8::from(at < self.regions));
        (self.moves_buckets && bucket <= STRONG[1]).then_some(replicas)
    }
}

impl World {
    /// Asks for a bucket's move, or sometimes cancels or resumes the one in progress.
    pub(crate) fn move_bucket(&mut self) {
        let scenario = &self.scenario;
        let view = &self.operator.view;
        let rng = &mut self.operator.rng;
        let moving = view.bucket_move();
        let movable = view
            .buckets
            .iter()
            .filter(|b| scenario.is_movable(b.number));
        let chosen = moving.map(|moving| view.bucket(moving.target.number));
        let bucket = chosen
            .unwrap_or_else(|| movable.choose(rng))
            .expect("a bucket");
        let (name, number) = (bucket.name.clone(), bucket.number);
        let (replicas, mut regions) = match moving {
            Some(_) if rng.random_bool(0.8) => return,
            Some(moving) if !moving.is_cancelled => return self.cancel_move(),
            Some(moving) => (moving.target.replicas, moving.target.regions.clone()),
            None => {
                let least = scenario.least_replicas_after_move(bucket);
                let count = *[0, 1, 1, 2].choose(rng).expect("not empty");
                let tables = view.table.regions.sample(rng, count);
                let regions = tables.map(|table| table.region.clone()).collect();
                (rng.random_range(1..=5).max(least), regions)
            }
        };
        regions.extend(regions.is_empty().then(|| ALL.to_owned()));
        let command = BucketCommand::Move(MoveBucket {
            name,
            number,
            replicas: Some(replicas),
            regions,
        });
        self.operator
            .members
            .wishes
            .push_back(Command::Bucket(command));
    }

    pub(super) fn cancel_move(&mut self) {
        let view = &self.operator.view;
        let moving = view.bucket_move();
        if let Some(bucket) = moving.and_then(|moving| view.bucket(moving.target.number)) {
            let cancel = BucketCommand::CancelMove(CancelMove {
                name: bucket.name.clone(),
                number: bucket.number,
            });
            self.operator
                .members
                .wishes
                .push_back(Command::Bucket(cancel));
        }
    }

    /// At the end of a run, the operator cancels a move that waits for more nodes.
    pub(crate) fn cancel_held_move(&mut self) {
        if moves::hold(&self.operator.view).is_some() {
            self.coverage.hit("bucket_moves", "held");
            self.cancel_move();
        }
    }

    /// Whether a node has the only copy of some keys in its region, so that nothing could bring
    /// back a write that it loses. Where voters decide, a switch that it has reported may be
    /// decided at any time.
    pub(crate) fn is_sole_replica(&self, server: usize) -> bool {
        let at = &self.servers[server];
        let is_alone = |lists: &Lists| lists.iter().any(|list| list.nodes[..] == [at.replica.node]);
        let is_sole_in = |view: &View| {
            let partitions = view.table.partitions;
            let starts = (0..partitions).map(|one| KeyHash::token_range(one, partitions).0);
            let of = |hash| {
                view.buckets
                    .iter()
                    .map(move |one| ReplicaSet::of(view, one, hash))
            };
            starts.flat_map(of).any(|replicas| {
                let next = replicas.next.filter(|_| self.scenario.decides_views);
                is_alone(&replicas.regions) || next.is_some_and(|next| is_alone(&next))
            })
        };
        self.scenario.moves_buckets && (is_sole_in(&at.view) || is_sole_in(&self.operator.view))
    }

    /// Checks that a successful operation had a quorum of answers from one epoch.
    pub(crate) fn check_answers(&mut self, client: usize, op: u64) {
        self.oracle.counted(op, self.answered(client, op));
        let at = &self.clients[client];
        // A key of a batch keeps its view until a replica refuses it.
        let earlier = at.operations.get(&op).map(|running| &running.batch_views);
        let mut earlier = earlier.into_iter().flatten();
        if self.scenario.moves_buckets
            && let Some((oracle, why)) = self.missing_quorum(client, op, at.core.view())
            && earlier.all(|view| self.missing_quorum(client, op, view).is_some())
        {
            self.oracle.fail(oracle, why);
        }
    }

    /// The oracle and its complaint, unless an operation's answers are a quorum in this view.
    fn missing_quorum(
        &self,
        client: usize,
        op: u64,
        view: &View,
    ) -> Option<(&'static str, String)> {
        let running = self.clients[client].operations.get(&op)?;
        let level = running.level?;
        let call = &running.app_call;
        let bucket = view.bucket(call.bucket.number)?;
        let hash = view.hash(bucket.number, &key_bytes(call.key));
        let replicas = ReplicaSet::of(view, bucket, hash);
        let side = match call.action {
            Action::Get | Action::Exists => Side::Read,
            _ => Side::Write,
        };
        let is_met = |lists: &Lists| {
            let mut all = PerRegion::default();
            let mut answered = PerRegion::default();
            for node in lists.iter().flat_map(|list| &list.nodes) {
                let region = self.server_of(*node) % self.scenario.regions;
                all[region] += 1;
                answered[region] += u8::from(running.answered.contains(node));
            }
            let needs = Needs::of(level, side, all, client % self.scenario.regions);
            needs.is_some_and(|needs| needs.is_met(answered))
        };
        let next = replicas.next.as_deref();
        let next = next.filter(|_| (level, side) != (Level::One, Side::Read));
        if std::iter::once(&replicas.regions).chain(next).all(is_met) {
            return None;
        }
        let switching = view.switching(hash.partition(view.table.partitions));
        let answered = &running.answered;
        let why = format!("operation {op} succeeds at {level} with {answered:?} of {replicas:?}");
        Some((switching.map_or("quorum", |_| "layouts"), why))
    }

    /// Checks a partition whose layout move closes: it does not end short of copies, and a sole
    /// replica has every write that a majority acknowledged.
    fn check_switch(&mut self, view: &View, partition: u32) {
        let Some((bucket, moving)) = view.switching(partition).zip(view.bucket_move()) else {
            return;
        };
        let partitions = view.table.partitions;
        let replicas = ReplicaSet::of(view, bucket, KeyHash::token_range(partition, partitions).0);
        let Some(next) = &replicas.next else { return };
        let count = |lists: &Lists| lists.iter().map(|list| list.nodes.len()).sum::<usize>();
        let least = count(&replicas.regions).min(moving.target.replicas.into());
        if count(next) < least && !moving.is_cancelled {
            let why = format!("partition {partition} switches for {moving:?}: {replicas:?}");
            self.oracle.fail("copies", why);
        }
        if count(next) > 1 || bucket.mode != Mode::Lww {
            return;
        }
        self.coverage.hit("bucket_moves", "to_one_replica");
        let server = self.server_of(next[0].nodes[0]);
        for key in 0..self.scenario.keys {
            let name = key_bytes(key);
            let hash = view.hash(bucket.number, &name);
            if hash.partition(partitions) == partition {
                let copy = held(
                    &self.servers[server].store,
                    &storage_key(hash, bucket.number, &name),
                );
                let head = copy.map(|copy| copy.head);
                self.oracle
                    .check_sole_copy((bucket.number, key), head, self.true_ms());
            }
        }
    }

    /// What a node confirms to the controller.
    pub(crate) fn cleanup_of(&self, server: usize) -> Cleanup {
        *self.servers[server].background.shared.cleanup.lock()
    }

    /// Whether only quarantined hints keep a move from ending. They wait for an operator.
    pub(crate) fn move_waits_for_quarantine(&self, view: &View) -> bool {
        let Some((moving, epoch)) = view.bucket_move().zip(draining(view)) else {
            return false;
        };
        let Some(bucket) = view.bucket(moving.target.number) else {
            return false;
        };
        let [_, to] = Layout::ends(view, bucket);
        let has_quarantined = |server: usize| {
            let ranges = RangeOwnership::load(&self.servers[server].store).expect(INTACT);
            if to.covers(&self.scenario.member(server).region) || !ranges.lost.is_empty() {
                return false;
            }
            let hints = quarantined_after(&self.servers[server].store, b"", usize::MAX);
            let mut buckets = hints
                .expect(INTACT)
                .into_iter()
                .map(|one| bucket_of(&one.1));
            buckets.any(|bucket| bucket == Some(moving.target.number))
        };
        let servers = view.members.iter().map(|member| self.server_of(member.id));
        let mut awaited = servers
            .filter(|server| self.cleanup_of(*server).drained < epoch)
            .peekable();
        view.erasures().iter().all(|erasure| erasure.is_finished)
            && awaited.peek().is_some()
            && awaited.all(has_quarantined)
    }

    /// Records the coverage of a record, and checks the erasures that it finishes.
    pub(crate) fn record_bucket_moves(&mut self, view: &View, record: &EpochRecord) {
        for change in &record.lists {
            let name = match change {
                ListChange::Switching(_) => "switching",
                _ if view.switching(change.partition()).is_none() => continue,
                ListChange::Aborted(_) => "yielded",
                ListChange::Closed(_) | ListChange::Opened(_) => {
                    self.check_switch(view, change.partition());
                    "switched"
                }
            };
            self.coverage.hit("bucket_moves", name);
        }
        let moving = view.bucket_move();
        for change in &record.buckets {
            let name = match change {
                BucketChange::Move(_) if moving.is_some() => "resumed",
                BucketChange::Move(to) if to.replicas > view.table.list_length => {
                    "lists_lengthened"
                }
                BucketChange::CancelMove(_) => "cancelled",
                BucketChange::EndMove(_) if moving.is_some_and(|m| m.is_cancelled) => "moved_back",
                BucketChange::EndMove(_) => "moved",
                BucketChange::Erased(erased) => {
                    self.check_erased(view, erased.epoch);
                    "erased"
                }
                _ => continue,
            };
            self.coverage.hit("bucket_moves", name);
        }
        if moving.is_some() && !record.members.is_empty() {
            self.coverage.hit("bucket_moves", "members_changed");
        }
        if moving.is_some() && record.doubles {
            self.coverage.hit("bucket_moves", "partitions_doubled");
        }
    }

    fn check_erased(&mut self, view: &View, epoch: u64) {
        let erasure = view.erasures().iter().find(|one| one.epoch == epoch);
        let Some((erasure, bucket)) = erasure.and_then(|one| Some((one, one.bucket?))) else {
            return;
        };
        let members = view.members.iter().filter(|member| is_awaited(member));
        for member in members.filter(|member| erasure.is_due_in(&member.region)) {
            let server = self.server_of(member.id);
            if let Some(key) = self.stored_key(server, view, bucket) {
                let why = format!("s{server} still stores key {key} of bucket {bucket}");
                self.oracle.fail("erased", why);
            }
        }
    }

    /// A key of a bucket that any entry of a node's store names.
    pub(crate) fn stored_key(&self, server: usize, view: &View, bucket: u32) -> Option<usize> {
        let store = &self.servers[server].store;
        let entries = Family::ALL.map(|family| store.entries(family)).concat();
        (0..self.scenario.keys).find(|key| {
            let name = key_bytes(*key);
            let stored = storage_key(view.hash(bucket, &name), bucket, &name);
            let mut all = entries.iter().flat_map(|(key, value)| [key, value]);
            all.any(|bytes| bytes.windows(stored.len()).any(|part| part == stored))
        })
    }
}
