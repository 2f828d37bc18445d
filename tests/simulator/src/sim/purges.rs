//! The checks of purging: only dead records are purged, a purged value never returns, and in the
//! end the replicas converge and the dead records are gone without the help of any client.

use super::corruption::{held, held_siblings};
use super::oracle::KeyId;
use super::scenario::Micros;
use super::server::{Server, State};
use super::strong::stored;
use super::world::{Event, World, key_bytes};
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::hash::{KeyHash, parse_storage_key, storage_key};
use annulet_protocol::message::{Answer, Read, Source};
use annulet_protocol::record::{Head, Kind, Version};
use annulet_protocol::timestamp::Stamp;
use annulet_replica::hints;
use annulet_replica::rebalance::ownership::RangeOwnership;
use annulet_replica::repair::digest::Digest;
use annulet_replica::repair::maintenance::{Maintained, Maintenance};
use annulet_replica::repair::marks::Loss;
use annulet_replica::rules::Mutation;
use annulet_replica::storage::{Change, Family, Store};
use bytes::Bytes;
use std::collections::BTreeSet;

/// Interval between the checks whether the replicas have settled, and their maximum number.
const RECHECK_US: Micros = 500_000;
const RECHECKS_MAX: u32 = 30;

/// The end of a run with anti-entropy.
#[derive(Debug, Default)]
pub(crate) struct Settling {
    looks: u32,
    /// Anti-entropy has made the replicas converge, so held hints may go. Purging waits for them.
    pub(crate) has_converged: bool,
    /// The versions whose write or touch a node accepted when it was older than the grace period.
    overdue: BTreeSet<Version>,
    /// When the replicas had converged and purged, by the true clock.
    pub(crate) over_ms: Option<u64>,
}

impl Server {
    /// If the record has no value at `at_ms`: the newest timestamp in it.
    fn dead_since(&self, bucket: &Bucket, key: &Bytes, at_ms: u64) -> Option<Stamp> {
        let is_over = |end: Option<u64>| end.is_some_and(|end| end <= at_ms);
        match bucket.mode {
            Mode::Lww => {
                let head = held(&self.store, key)?.head;
                let renewed = head.expiry.map(|expiry| expiry.stamp).unwrap_or_default();
                (!head.is_live(at_ms)).then_some(head.version.stamp.max(renewed))
            }
            Mode::Siblings => {
                let stored = held_siblings(&self.store, key)?;
                let record = stored.record;
                let is_dead = record.iter().all(|one| is_over(one.write.expires_at_ms));
                // Restoring a corrupt record stamps it with this node's clock, which may be ahead.
                let restored = stored.marks.tenure.unwrap_or_default();
                is_dead.then(|| record.newest().max(restored))
            }
            Mode::Strong => {
                let acceptor = stored(&self.store, key).ok()??;
                let head = acceptor.accepted().map(|a| a.value.register.head);
                let value = head.filter(|head| head.kind == Kind::Value);
                let is_dead = value.is_none_or(|head| is_over(head.expires_at_ms));
                is_dead.then_some(Stamp(acceptor.promised().number))
            }
        }
    }

    /// The state of a key that all replicas must agree on.
    fn state_of(&self, bucket: &Bucket, key: &Bytes) -> String {
        match bucket.mode {
            Mode::Lww => format!("{:?}", held(&self.store, key).map(|copy| copy.head)),
            Mode::Siblings => {
                let record = held_siblings(&self.store, key).map(|stored| stored.record);
                let record = record.unwrap_or_default();
                let writes: Vec<_> = record.iter().map(|one| one.write.op).collect();
                format!("{writes:?}")
            }
            Mode::Strong => {
                let acceptor = stored(&self.store, key).ok().flatten().unwrap_or_default();
                format!("{:?}", acceptor.accepted().map(|accepted| accepted.ballot))
            }
        }
    }
}

impl World {
    /// Checks and counts a step of maintenance, before its batch is written.
    pub(crate) fn record_maintenance(
        &mut self,
        server: usize,
        work: &Maintenance,
        done: &Maintained,
    ) {
        for change in &done.batch {
            match (change, work) {
                (Change::Delete(Family::Records, key), Maintenance::Scan { .. }) => {
                    self.record_purge(server, key);
                }
                (Change::Put(Family::Records, ..), Maintenance::Scan { .. }) => {
                    self.coverage.hit("purge", "siblings_trimmed");
                }
                (Change::Delete(Family::Records, key), _) => self.record_discard(server, key),
                _ => {}
            }
        }
        let Some(after) = &done.marks else { return };
        let at = &self.servers[server];
        let before = at.marks.clone();
        let partitions = at.view.table.partitions;
        match before.loss().filter(|_| after.loss().is_none()) {
            Some(Loss::Async) => self.coverage.hit("recovery", "async_recovered"),
            Some(Loss::Synced) => self.coverage.hit("recovery", "synced_recovered"),
            None => {}
        }
        let Maintenance::Mark { changes, .. } = work else {
            return;
        };
        for range in changes.iter().map(|change| change.range) {
            let (from, _) = KeyHash::token_range(range.partition % partitions, partitions);
            let old = before.at(range.bucket, from);
            let new = after.at(range.bucket, from);
            if old == new {
                continue;
            }
            self.log(|| format!("s{server} marks {range:?} {new:?}"));
            self.oracle.marked(range.bucket, new.closed, new.floor);
            if new.inherited != old.inherited && new.floor > Stamp::default() {
                self.coverage.hit("purge", "floor_inherited");
            }
            if new.stale && !old.stale {
                self.coverage.hit("recovery", "merged_writes_lost");
            }
        }
    }

    /// The key of the workload that a storage key belongs to.
    pub(crate) fn key_of(&self, storage_key: &[u8]) -> Option<KeyId> {
        let (_, bucket, name) = parse_storage_key(storage_key)?;
        let key = (0..self.scenario.keys).find(|key| key_bytes(*key) == name)?;
        Some((bucket, key))
    }

    /// A node discards an old record of a range that it regains. It may keep it as a hint.
    fn record_discard(&mut self, server: usize, key: &Bytes) {
        self.coverage.hit("purge", "old_record_discarded");
        self.log(|| format!("s{server} discards {key:?}"));
        self.oracle.moved();
    }

    fn record_purge(&mut self, server: usize, key: &Bytes) {
        let at = &self.servers[server];
        let view = std::sync::Arc::clone(&at.view);
        let Some((hash, bucket)) =
            parse_storage_key(key).and_then(|(hash, number, _)| Some((hash, view.bucket(number)?)))
        else {
            return;
        };
        let latest_ms = self.true_ms() + self.scenario.server_skew_ms_max.unsigned_abs();
        let state = at.state_of(bucket, key);
        let is_corrupt = self.any_corrupt(at);
        if at.dead_since(bucket, key, latest_ms).is_none() && !is_corrupt {
            let why = format!("s{server} purges the live record {key:?}: {state}");
            return self.oracle.fail("lost", why);
        }
        let copy = held(&at.store, key).filter(|_| bucket.mode == Mode::Lww);
        self.log(|| format!("s{server} purges {key:?}: {state}"));
        let name = match (bucket.mode, &copy) {
            (Mode::Lww, Some(copy)) if copy.head.kind == Kind::Value => "expired",
            (Mode::Lww, _) => "tombstone",
            (Mode::Siblings, _) => "siblings",
            (Mode::Strong, _) => "register",
        };
        self.coverage.hit("purge", name);
        let (Some(id), Some(head)) = (self.key_of(key), copy.map(|copy| copy.head)) else {
            return;
        };
        // A touch that crossed the one which shortened the TTL can still renew this version.
        let is_renewed = self.servers.iter().any(|other| {
            held(&other.store, key).is_some_and(|copy| {
                copy.head.version == head.version && copy.head.freshness(&head).is_gt()
            })
        });
        let since = view
            .table
            .lists_epoch(hash.partition(view.table.partitions));
        self.oracle
            .purged(id, &head, (!is_renewed).then_some(since));
        (0..self.servers.len()).for_each(|server| self.check_purged(server));
    }

    /// A replica would not answer a read with a value that was purged, or superseded by a purged
    /// record. Only one whose preference lists are older than the purge may.
    pub(crate) fn check_purged(&mut self, server: usize) {
        let at = &self.servers[server];
        if at.state != State::Up || !at.has_begun() {
            return;
        }
        let context = at.context(self.server_ms(server));
        let table = &at.view.table;
        let returned = self.oracle.buried().find_map(|((bucket, key), dead)| {
            let read = Read::new(bucket, key_bytes(key));
            let hash = at.view.hash(bucket, &read.key);
            let asked = [(at.view.ordinal(), &read)];
            let answer = at.replica.read(&at.store, context, asked).answers.pop()?;
            let Answer::Found(record) = answer else {
                return None;
            };
            let head = record.head;
            let has_returned = head.version <= dead.version
                && head.is_live(self.true_ms() + self.oracle.expiry_margin_ms())
                && table.lists_epoch(hash.partition(table.partitions)) >= dead.lists_epoch
                && record.verify(bucket, &read.key).is_ok();
            has_returned.then(|| format!("s{server} serves {head:?} of {bucket}/{key}: {dead:?}"))
        });
        if let Some(why) = returned {
            self.oracle.fail("resurrected", why);
        }
    }

    /// Notes a client's write that is older than the simulated grace period on arrival. The rules
    /// see only the bucket's real grace period, so they do not refuse it.
    pub(crate) fn record_overdue(&mut self, mutation: &Mutation) {
        let (version, renewed) = match mutation {
            Mutation::Hint(hint) if hint.source == Source::FirstHand => {
                (hint.record.head.version, None)
            }
            Mutation::Write(write) if write.source == Source::FirstHand => {
                (write.record.head.version, None)
            }
            Mutation::Touch(touch) => (touch.version, Some(touch.expiry.stamp)),
            _ => return,
        };
        let latest_ms = self.true_ms() + self.scenario.server_skew_ms_max.unsigned_abs();
        let age_ms = latest_ms.saturating_sub(renewed.unwrap_or(version.stamp).millis());
        if self
            .scenario
            .repair
            .is_some_and(|repair| age_ms >= repair.timing.grace_ms_max)
        {
            self.settling.overdue.insert(version);
        }
    }

    /// The newest overdue record of a key that any node has quarantined. Purging must have waited
    /// for any other record.
    pub(crate) fn quarantined_overdue(&self, key: &Bytes) -> Option<Head> {
        let of = |at: &Server| {
            let hint = hints::store::read(&at.store, std::slice::from_ref(key)).pop()?;
            let hint = hint.ok()?.filter(|hint| hint.quarantined)?;
            let head = hint.record.lww()?.head;
            self.settling
                .overdue
                .contains(&head.version)
                .then_some(head)
        };
        self.servers.iter().filter_map(of).max_by(Head::freshness)
    }

    /// Whether the final reads may begin. If not, they are scheduled again.
    pub(crate) fn replicas_have_settled(&mut self) -> bool {
        if self.scenario.repair.is_none() {
            return true;
        }
        // A lost or corrupt replica blocks purging and recoveries.
        let is_impaired = self.is_impaired();
        let mut divergence = self.divergence(false);
        if divergence.is_some() && is_impaired && self.divergence(true).is_none() {
            self.coverage
                .hit("exemption", "purge_waits_for_a_lost_replica");
            divergence = None;
        }
        self.settling.has_converged |= divergence.is_none();
        let leftover = || (!is_impaired).then(|| self.leftover()).flatten();
        let Some((oracle, why)) = divergence.or_else(leftover) else {
            self.settling.over_ms = Some(self.true_ms());
            return true;
        };
        self.settling.looks += 1;
        if self.settling.looks > RECHECKS_MAX {
            self.oracle.fail(oracle, why);
        }
        self.schedule(RECHECK_US, Event::ReadEverything);
        false
    }

    /// A key whose intact replicas differ.
    fn divergence(&self, skips_unpurged: bool) -> Option<(&'static str, String)> {
        let view = &self.operator.view;
        let keys = |bucket| (0..self.scenario.keys).map(move |key| (bucket, key));
        let mut keys = view.buckets.iter().flat_map(keys);
        keys.find_map(|(bucket, key): (&Bucket, usize)| {
            let number = bucket.number;
            let name = key_bytes(key);
            let place = storage_key(view.hash(number, &name), number, &name);
            let mut healthy = self.healthy_replicas(number, key);
            if skips_unpurged {
                self.skip_unpurged(&mut healthy, bucket, &place);
            }
            let state = |server: &usize| self.servers[*server].state_of(bucket, &place);
            let states: Vec<_> = healthy.iter().map(state).collect();
            let differs = states.windows(2).any(|pair| pair[0] != pair[1]);
            let why = || format!("key {number}/{key} at {healthy:?}: {states:?}");
            (differs && !self.unrecoverable.contains(&(number, key)))
                .then(|| ("anti-entropy", why()))
        })
    }

    /// A range's marks stand still during a move or a recovery, which a lost replica blocks. Leaves
    /// out the replicas that therefore keep a dead record which another has purged.
    fn skip_unpurged(&self, replicas: &mut Vec<usize>, bucket: &Bucket, key: &Bytes) {
        let table = &self.operator.view.table;
        let (hash, ..) = parse_storage_key(key).expect("a storage key");
        let is_moving = table.joint(hash.partition(table.partitions)).is_some();
        let floor = |server: &usize| self.servers[*server].marks.at(bucket.number, hash).floor;
        let floor = replicas.iter().map(floor).max().unwrap_or_default();
        replicas.retain(|server| {
            let at = &self.servers[*server];
            let found = at.store.read(Family::Records, std::slice::from_ref(key));
            let is_dead = |entry| Digest::or_corrupt(key, entry).dead <= floor;
            let stands_still = is_moving || at.marks.loss().is_some();
            !(stands_still && matches!(&found[0], Ok(Some(entry)) if is_dead(entry)))
        });
    }

    /// A recovery or a drain that is not over, or a record that has been dead since the quiet phase
    /// began. A drain pauses each time that it quarantines records.
    fn leftover(&self) -> Option<(&'static str, String)> {
        let servers = self.servers.iter().enumerate();
        let mut there = servers.filter(|(_, at)| at.state != State::Perished);
        there.find_map(|(server, at)| {
            if at.is_recovering() {
                let why = format!("s{server} does not recover: {:?}", at.marks);
                return Some(("recovery", why));
            }
            let ranges = RangeOwnership::load(&at.store).ok()?;
            if !ranges.lost.is_empty() {
                return Some(("lists", format!("s{server} does not drain {ranges:?}")));
            }
            let mut keys = at.store.entries(Family::Records).into_iter();
            keys.find_map(|(key, _)| {
                let (hash, number, _) = parse_storage_key(&key)?;
                let bucket = at.view.bucket(number)?;
                let since = at.dead_since(bucket, &key, self.quiet_ms)?;
                let state = at.state_of(bucket, &key);
                let marks = at.marks.at(number, hash);
                let why = format!("s{server} keeps {key:?}: {state} of {since:?} under {marks:?}");
                (since.millis() <= self.quiet_ms).then_some(("purged", why))
            })
        })
    }
}
