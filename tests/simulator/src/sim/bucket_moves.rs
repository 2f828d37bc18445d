//! Runs in which the operator moves buckets between layouts, and cancels and resumes those moves.
//!
//! The oracles count replicas, whose number now changes. They take every such bucket to have three
//! in each region. Two levels overlap in that layout only if they do in all, and explicit numbers
//! are not used.

use super::levels::{PerRegion, REGIONS_MAX};
use super::members::Command;
use super::operator::Trouble;
use super::scenario::Scenario;
use super::world::{STRONG, World, key_bytes};
use annulet_protocol::bucket::Durability;
use annulet_protocol::bucket_move::{CancelMove, MoveBucket};
use annulet_protocol::erasure::Cleanup;
use annulet_protocol::hash::storage_key;
use annulet_protocol::metadata::{BucketChange, BucketCommand, EpochRecord, ListChange};
use annulet_protocol::regions::ALL;
use annulet_protocol::view::View;
use annulet_replica::hints::store::quarantined_after;
use annulet_replica::rebalance::cleanup::{Eraser, drained};
use annulet_replica::rules::Task;
use annulet_replica::storage::{Family, Store, bucket_of};
use annulet_ring::rebalance::cleanup::{draining, is_awaited};
use rand::Rng;
use rand::seq::{IndexedRandom, IteratorRandom};

const INTACT: &str = "notes are never corrupt here";

impl Scenario {
    /// Makes about a quarter of the operator's actions bucket moves. The controller plans all
    /// moves.
    pub(crate) fn add_bucket_moves(&mut self) {
        self.moves_buckets = true;
        self.troubles.retain(|trouble| *trouble != Trouble::Joint);
        let moves = self.troubles.len().div_ceil(3);
        self.troubles.extend([Trouble::MoveBucket].repeat(moves));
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
        let view = &self.operator.view;
        let rng = &mut self.operator.rng;
        let moving = view.bucket_move();
        let movable = view.buckets.iter().filter(|b| b.number <= STRONG[1]);
        let chosen = moving.map(|moving| view.bucket(moving.target.number));
        let bucket = chosen
            .unwrap_or_else(|| movable.choose(rng))
            .expect("a bucket");
        let (name, number) = (bucket.name.clone(), bucket.number);
        let (replicas, mut regions) = match moving {
            Some(_) if rng.random_bool(0.8) => return,
            Some(moving) if !moving.is_cancelled => {
                let cancel = BucketCommand::CancelMove(CancelMove { name, number });
                return self
                    .operator
                    .members
                    .wishes
                    .push_back(Command::Bucket(cancel));
            }
            Some(moving) => (moving.target.replicas, moving.target.regions.clone()),
            None => {
                // A write that one replica has not synced must outlast its crash.
                let least = 1 + u8::from(bucket.durability == Durability::Async);
                let least = least.max(self.scenario.least_replicas());
                let count = *[0, 1, 1, 2].choose(rng).expect("not empty");
                let tables = view.table.regions.choose_multiple(rng, count);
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
            clients_upgraded: true,
        });
        self.operator
            .members
            .wishes
            .push_back(Command::Bucket(command));
    }

    /// What a node confirms to the controller.
    pub(crate) fn cleanup_of(&self, server: usize) -> Cleanup {
        let at = &self.servers[server];
        let drained = drained(&at.store, &at.view, at.replica.node).expect(INTACT);
        Cleanup {
            drained: drained.unwrap_or(0),
            erased: Eraser::load(&at.store).expect(INTACT).erased(),
        }
    }

    /// Whether only quarantined hints keep a move from ending. They wait for an operator.
    pub(crate) fn move_waits_for_quarantine(&self, view: &View) -> bool {
        let Some((moving, epoch)) = view.bucket_move().zip(draining(view)) else {
            return false;
        };
        let has_quarantined = |server: usize| {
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

    /// Does a node's erasures in one step, if they are due. Returns the task that records that.
    pub(crate) fn erase(&mut self, server: usize) -> Option<Task> {
        let at = &mut self.servers[server];
        let mut eraser = Eraser::load(&at.store).expect(INTACT);
        eraser
            .next(&at.store, &at.view, at.replica.node)
            .expect(INTACT)?;
        // A real erasure leaves no log that a crash could tear.
        at.store.sync().expect("a store in memory does not fail");
        at.store.pin();
        Some(eraser.handle_step(None))
    }

    /// Records the coverage of a record, and checks the erasures that it finishes.
    pub(crate) fn record_bucket_moves(&mut self, view: &View, record: &EpochRecord) {
        for change in &record.lists {
            let name = match change {
                ListChange::Switching(_) => "switching",
                _ if view.switching(change.partition()).is_none() => continue,
                ListChange::Aborted(_) => "yielded",
                ListChange::Closed(_) | ListChange::Opened(_) => "switched",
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
