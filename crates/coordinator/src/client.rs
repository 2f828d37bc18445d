//! State shared by all operations of one client.

mod context;

use super::ByNode;
use super::policy::admission::Class;
use super::policy::batch_backoff::BatchBackoff;
use super::policy::hedge::Hedging;
use super::policy::peers::Peers;
use super::policy::retry::{RetryBudget, mix};
use super::policy::throttle::WHOLE;
use super::strong::proposer::Proposer;
use super::strong::queue::HotKeys;
use super::time::ClientClock;
use crate::error::{Error, ErrorKind, Reason, Result};
use annulet_protocol::hash::{KeyHash, KeyId};
use annulet_protocol::ids::{Incarnation, NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::limits::{BUDGET_MS_MAX, KEY_BYTES_MAX};
use annulet_protocol::message::Load;
use annulet_protocol::regions::includes;
use annulet_protocol::session::Known;
use annulet_protocol::time::Sample;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::quorum::{Quorum, Side};
use bytes::Bytes;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

pub use annulet_protocol::time::Now;
pub use context::OpContext;

/// The client's zone and region, used to prefer nearby replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Home {
    /// The zone; empty if unset.
    pub zone: String,
    /// The region; empty if unset.
    pub region: String,
}

/// The caller's parameters for one operation.
#[derive(Clone, Debug)]
pub struct Call<'a> {
    /// Name of the bucket.
    pub bucket: &'a str,
    /// The key.
    pub key: Bytes,
    /// The consistency level; `None`: the bucket's default.
    pub level: Option<Level>,
    /// How long the caller waits, in milliseconds, at least 1.
    pub timeout_ms: u64,
}

impl Home {
    /// The configured region, or else the only one that has the zone. Empty if there is none.
    fn nearest_region<'a>(&'a self, view: &'a View) -> &'a str {
        if !self.region.is_empty() || self.zone.is_empty() {
            return &self.region;
        }
        let in_zone = view
            .members
            .iter()
            .filter(|member| member.zone == self.zone);
        let mut regions = in_zone.map(|member| member.region.as_str());
        let first = regions.next().unwrap_or_default();
        if regions.all(|other| other == first) {
            first
        } else {
            ""
        }
    }

    /// Index of the region in a view's table.
    pub fn region_of(&self, view: &View) -> Option<usize> {
        let mut names = view.table.regions.iter().map(|table| &table.region);
        // This runs for every operation, usually with no region. Comparing two empty strings takes
        // 140 ns with AVX-512, because their pointers dangle.
        if self.region.is_empty() {
            names.position(String::is_empty)
        } else {
            names.position(|name| *name == self.region)
        }
    }

    /// The region that local levels use in a bucket, and whether writes can stay within it.
    pub(crate) fn region_for(&self, view: &View, bucket: u32) -> (Option<usize>, bool) {
        let own = self.region_of(view);
        let tables = &view.table.regions;
        if tables.len() == 1 {
            return (own, false);
        }
        let homes = view.bucket_regions(bucket);
        // The regions of a moving bucket depend on the partition, so each quorum chooses its own.
        let is_moving = view.move_of(bucket).is_some();
        if own.is_some() && !includes(homes, &self.region) && !is_moving {
            (tables.iter().position(|t| homes.contains(&t.region)), false)
        } else {
            (own, true)
        }
    }

    fn unknown_region(&self, view: &View) -> Option<Box<str>> {
        let matters = view.table.regions.len() > 1 && !self.region.is_empty();
        (matters && self.region_of(view).is_none()).then(|| self.region.as_str().into())
    }
}

/// The latency, clock and load information that a reply gives about its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heard {
    /// From request to reply, in microseconds.
    pub round_trip_us: u64,
    /// The server's clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The node's load.
    pub load: Load,
    /// The kind of request, if it was small enough for its latency to be comparable.
    pub compared: Option<Side>,
}

/// Event counters for the client's statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Hedged reads and prepares.
    pub hedges: u64,
    /// Probes of replicas that reads do not otherwise ask.
    pub trials: u64,
    /// Hints sent.
    pub hints: u64,
    /// Session reads that asked more replicas than their level needs.
    pub widened: u64,
}

/// The state of one client: its view, clock, node statistics, and retry and hedging budgets.
#[derive(Debug)]
pub struct Core {
    /// Random, and unique to this client.
    incarnation: Incarnation,
    sequence: u64,
    view: Arc<View>,
    /// The index of each bucket in the view, by name.
    buckets: HashMap<String, usize>,
    /// Distance of each member, as [`Peers::rank`] takes it.
    distances: ByNode<u8>,
    home: Home,
    /// The buckets that a node has reported as read-only for this client's certificate.
    read_only: BTreeSet<u32>,
    /// Issues timestamps and judges expiry.
    pub clock: ClientClock,
    /// The latency, load and reachability of each node.
    pub peers: Peers,
    /// The retry budget.
    pub retries: RetryBudget,
    /// The hedging budget.
    pub hedging: Hedging,
    /// Buckets whose batched gets currently send one message per key.
    pub batch_backoff: BatchBackoff,
    /// Ballots of rounds in strong buckets.
    pub proposer: Proposer,
    /// The strong keys on which it takes turns with other clients.
    pub hot_keys: HotKeys,
    /// Event counters.
    pub counts: Counts,
    /// Read repair chance: one in this many reads at `one` checks the other replicas; 0: none.
    pub check_one_in: u32,
    /// Whether reads occasionally probe replicas that they do not otherwise ask.
    pub sends_probes: bool,
    /// This many consecutive operations break ties between replicas the same way, so that
    /// concurrent ones can share a request.
    pub in_a_row: u64,
    /// An injected bug, for tests to show that they detect it.
    #[cfg(feature = "faults")]
    pub fault: Option<Fault>,
}

/// Validates a key's length.
///
/// # Errors
/// `InvalidInput`.
pub fn check_key(key: &[u8]) -> Result<()> {
    if (1..=KEY_BYTES_MAX).contains(&key.len()) {
        return Ok(());
    }
    let why = format!(
        "the key is {} bytes long: it must be 1 to {KEY_BYTES_MAX} bytes",
        key.len()
    );
    Err(Error::new(ErrorKind::InvalidInput, why))
}

/// The default of [`Core::check_one_in`].
const CHECK_ONE_IN: u32 = 10;
/// The production value of [`Core::in_a_row`]: about as many operations as a busy client starts at
/// once.
pub const IN_A_ROW: u64 = 32;

impl Core {
    /// Creates the state of a client. `incarnation` must be random and unique to it.
    pub fn new(incarnation: Incarnation, view: Arc<View>, home: Home) -> Self {
        let mut core = Self {
            incarnation,
            sequence: 0,
            view: Arc::clone(&view),
            buckets: HashMap::new(),
            distances: ByNode::default(),
            home,
            read_only: BTreeSet::new(),
            clock: ClientClock::default(),
            peers: Peers::default(),
            retries: RetryBudget::default(),
            hedging: Hedging::initial(),
            batch_backoff: BatchBackoff::default(),
            proposer: Proposer::new(incarnation),
            hot_keys: HotKeys::default(),
            counts: Counts::default(),
            check_one_in: CHECK_ONE_IN,
            sends_probes: true,
            in_a_row: 1,
            #[cfg(feature = "faults")]
            fault: None,
        };
        core.index(view);
        core
    }

    /// The current view.
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// The client's zone and region.
    pub fn home(&self) -> &Home {
        &self.home
    }

    /// Whether its view has a bucket of this name.
    pub fn has_bucket(&self, name: &str) -> bool {
        self.buckets.contains_key(name)
    }

    /// Installs a view if it is newer and of the same cluster. Returns whether it did.
    pub fn install(&mut self, view: Arc<View>) -> bool {
        let newer = view.ordinal() > self.view.ordinal() && view.cluster == self.view.cluster;
        if newer {
            self.index(view);
        }
        newer
    }

    /// Installs a view that is unrelated to the current one: a lazy client's first, or that of a
    /// cluster that was founded again. It forgets what it knows by bucket number.
    pub fn install_first(&mut self, view: Arc<View>) {
        self.read_only.clear();
        self.batch_backoff = BatchBackoff::default();
        self.hot_keys = HotKeys::default();
        self.proposer.forget_keys();
        self.index(view);
    }

    fn index(&mut self, view: Arc<View>) {
        let places = view.buckets.iter().enumerate();
        self.buckets = places.map(|(place, b)| (b.name.clone(), place)).collect();
        let (zone, region) = (&self.home.zone, self.home.nearest_region(&view));
        let distance = |member: &annulet_protocol::view::Member| match () {
            () if !region.is_empty() && member.region != region => 2,
            () if !zone.is_empty() && member.zone != *zone => 1,
            () => 0,
        };
        self.distances = view.members.iter().map(|m| (m.id, distance(m))).collect();
        let distances = &self.distances;
        self.peers.retain(|node| distances.contains_key(&node));
        let is_member = |node| distances.contains_key(&node);
        self.clock.time.handle_members(distances.len(), is_member);
        let exists = |bucket| view.bucket(bucket).is_some();
        self.batch_backoff.retain(exists);
        self.read_only.retain(|bucket| exists(*bucket));
        self.view = view;
    }

    /// Notes a server's reply.
    pub fn record_reply(&mut self, node: NodeId, now: Now, heard: Heard) {
        self.peers.record_answer(node, now.mono_ms, heard.load);
        let took_us = heard.round_trip_us;
        if let Some(side) = heard.compared {
            self.peers.record_time(side, node, now.mono_ms, took_us);
        }
        let sample = Sample {
            time_ms: heard.time_ms,
            took_ms: took_us.div_ceil(1_000),
        };
        self.clock.time.handle_sample(node, sample, now);
    }

    /// Notes the buckets that a reply reports as read-only. Reads there delegate their writes from
    /// now on, which also works if a renewed certificate permits writing.
    pub fn record_read_only(&mut self, buckets: &[u32]) {
        self.read_only.extend(buckets);
    }

    /// Whether reads in this bucket must delegate their writes to a replica.
    pub fn is_read_only(&self, bucket: u32) -> bool {
        self.read_only.contains(&bucket)
    }

    /// Notes that a server could not be reached or did not answer.
    pub fn record_failure(&mut self, node: NodeId) {
        self.peers.record_failure(node);
    }

    /// Validates an operation, assigns its id and hashes its key.
    ///
    /// # Errors
    /// `InvalidInput` for an invalid key, bucket or timeout.
    pub fn begin(&mut self, now: Now, side: Side, call: Call<'_>) -> Result<OpContext> {
        let Call {
            bucket,
            key,
            level,
            timeout_ms,
        } = call;
        check_key(&key)?;
        let ctx = self.begin_in(now, side, bucket, level, timeout_ms)?;
        let hasher = ctx.hasher();
        let hash = hasher.position(&key);
        Ok(OpContext {
            hash,
            key_id: hasher.id_at(hash, &key),
            key,
            ..ctx
        })
    }

    /// Begins a page of a scan, which has no key.
    ///
    /// # Errors
    /// `InvalidInput` for an invalid bucket or timeout.
    pub fn begin_scan(
        &mut self,
        now: Now,
        bucket: &str,
        level: Option<Level>,
        timeout_ms: u64,
    ) -> Result<OpContext> {
        self.begin_in(now, Side::Read, bucket, level, timeout_ms)
    }

    /// Begins a batch of reads, reserving an id for each key. See [`OpContext::of_key`].
    ///
    /// # Errors
    /// `InvalidInput` for an invalid bucket or timeout.
    pub fn begin_reads(
        &mut self,
        now: Now,
        bucket: &str,
        keys: usize,
        level: Option<Level>,
        timeout_ms: u64,
    ) -> Result<OpContext> {
        let ctx = self.begin_in(now, Side::Read, bucket, level, timeout_ms)?;
        for _ in 1..keys {
            self.count_operation(Side::Read);
        }
        Ok(ctx)
    }

    fn count_operation(&mut self, side: Side) {
        self.sequence += 1;
        self.retries.earn();
        if side == Side::Read {
            self.hedging.earn();
        }
    }

    fn begin_in(
        &mut self,
        now: Now,
        side: Side,
        name: &str,
        level: Option<Level>,
        timeout_ms: u64,
    ) -> Result<OpContext> {
        let invalid = |why: String| Err(Error::new(ErrorKind::InvalidInput, why));
        if timeout_ms == 0 || timeout_ms > u64::from(BUDGET_MS_MAX) {
            return invalid(format!(
                "invalid timeout of {timeout_ms} ms: it must be 1 to {BUDGET_MS_MAX} ms"
            ));
        }
        let Some(&place) = self.buckets.get(name) else {
            let why =
                format!("the cluster has no bucket `{name}`: `annulet bucket create` adds one");
            return Err(Error::new(ErrorKind::InvalidInput, why).with_reason(Reason::NoBucket));
        };
        let bucket = &self.view.buckets[place];
        let own = match side {
            Side::Read => bucket.read_level,
            Side::Write => bucket.write_level,
        };
        let (home, can_stay_local) = self.home.region_for(&self.view, bucket.number);
        self.count_operation(side);
        let op = OpId {
            client: self.incarnation,
            sequence: self.sequence,
            first_sent_ms: self.clock.corrected_ms(now),
        };
        Ok(OpContext {
            view: Arc::clone(&self.view),
            hash: KeyHash::default(),
            key_id: KeyId::default(),
            level: level.unwrap_or(own),
            is_level_named: level.is_some(),
            is_admitted: false,
            home,
            can_stay_local,
            has_failed_over: false,
            unknown_region: self.home.unknown_region(&self.view),
            timeout_ms,
            deadline_ms: now.mono_ms + timeout_ms,
            read_bytes_max: None,
            wants_length: false,
            began_ms: now.mono_ms,
            place,
            key: Bytes::new(),
            op,
            #[cfg(feature = "faults")]
            fault: self.fault,
        })
    }

    /// Admission control: rejects an operation if the replicas that its quorum needs are too busy
    /// to meet its deadline.
    ///
    /// # Errors
    /// `Overloaded`.
    pub fn admit(
        &mut self,
        now: Now,
        ctx: &OpContext,
        class: Class,
        quorum: &Quorum,
        replicas: impl Iterator<Item = NodeId>,
    ) -> Result<()> {
        if ctx.is_admitted {
            return Ok(());
        }
        self.admit_by_draw(now.mono_ms, ctx, 0, class, quorum, replicas)
    }

    /// [Admits](Core::admit) a paced operation before it starts. Such an operation waits and asks
    /// again if it is refused, and each `attempt` has a new chance.
    ///
    /// # Errors
    /// `Overloaded`.
    pub fn admit_paced(
        &mut self,
        now_ms: u64,
        ctx: &mut OpContext,
        attempt: u32,
        class: Class,
    ) -> Result<()> {
        if self.peers.is_strained(now_ms) {
            let side = match class {
                Class::Read => Side::Read,
                Class::Write | Class::Large | Class::Queue => Side::Write,
            };
            let replicas = ctx.replicas();
            // The operation itself reports a level that cannot be met.
            if let Ok(quorum) = ctx.quorum(side, &replicas) {
                self.admit_by_draw(now_ms, ctx, attempt, class, &quorum, replicas.all())?;
            }
        }
        ctx.is_admitted = true;
        Ok(())
    }

    fn admit_by_draw(
        &mut self,
        now_ms: u64,
        ctx: &OpContext,
        attempt: u32,
        class: Class,
        quorum: &Quorum,
        replicas: impl Iterator<Item = NodeId>,
    ) -> Result<()> {
        let draw = mix(&ctx.op, 3 + attempt) % WHOLE;
        let timeout_ms = ctx.timeout_ms;
        let peers = &mut self.peers;
        let bucket = ctx.bucket().number;
        let busy =
            replicas.filter(|node| peers.is_busy(*node, class, bucket, timeout_ms, draw, now_ms));
        let busy: Nodes = busy.collect();
        if quorum.is_possible(|node| busy.contains(&node)) {
            Ok(())
        } else {
            Err(Error::new(
                ErrorKind::Overloaded,
                "the replicas are overloaded and the request would miss its deadline: reduce the \
                 request rate or increase the timeout",
            ))
        }
    }

    /// A timestamp for a write of this key by the latest operation.
    pub fn next_stamp(&mut self, key_id: KeyId, now: Now) -> Stamp {
        self.clock.next_stamp(key_id, self.sequence, now)
    }

    /// A timestamp above `seen`, the session's version of the key. That version may come from a
    /// process whose clock was ahead.
    pub fn next_stamp_after(&mut self, ctx: &OpContext, seen: Option<&Known>, now: Now) -> Stamp {
        if let Some(Known::Version(version)) = seen {
            self.clock.observe(ctx.key_id, version.stamp, now);
        }
        self.clock.next_stamp(ctx.key_id, ctx.op.sequence, now)
    }

    /// The time by which expiry is judged, in milliseconds since the Unix epoch.
    pub fn judged_ms(&self, now: Now) -> u64 {
        if !fault!(self, ExpiryIgnored) {
            self.clock.reached_ms(now)
        } else {
            0
        }
    }

    /// A node's distance: 0 in the client's zone, 1 in its region, 2 elsewhere.
    pub fn distance(&self, node: NodeId) -> u8 {
        self.distances.get(&node).copied().unwrap_or(2)
    }

    /// Whether a node is in another region than the client.
    pub fn is_far(&self, node: NodeId) -> bool {
        self.distance(node) > 1
    }

    /// The measured time in which a quorum answers, if it needs another region. Otherwise 0.
    pub(crate) fn far_round_trip_ms(&self, quorum: &Quorum, now: Now) -> u64 {
        if self.view.table.regions.len() == 1 || quorum.is_met(|node| !self.is_far(node)) {
            return 0;
        }
        let time_ms = |node| self.peers.round_trip_ms(node, now.mono_ms);
        let replicas = quorum.shares().iter().flat_map(|share| &share.replicas);
        let times = replicas
            .filter(|node| self.is_far(**node))
            .filter_map(|node| time_ms(*node));
        let is_enough = |limit_ms: &u64| {
            quorum.is_met(|node| {
                !self.is_far(node) || time_ms(node).is_some_and(|ms| ms <= *limit_ms)
            })
        };
        let enough = times.clone().filter(is_enough).min();
        enough.or(times.max()).unwrap_or(0)
    }

    /// Sorts replicas by their latency on this side, best first.
    ///
    /// In a joint configuration, replicas in both sets come first among those that are equally
    /// reachable and equally local. They count in both quorums and have the data, whereas an
    /// incoming replica may need read repair. A much slower replica loses this preference, because
    /// the repair costs only one more round trip.
    pub fn rank(&self, side: Side, op: &OpId, quorum: &Quorum, replicas: &mut Nodes, now: Now) {
        let distance = |node| self.distance(node);
        let turn = OpId {
            sequence: op.sequence / self.in_a_row,
            ..*op
        };
        self.peers
            .rank(side, replicas, now.mono_ms, mix(&turn, 0), distance);
        let shares = quorum.shares();
        if shares.len() > 1 {
            let all = replicas.clone();
            let is_far = |node| self.is_far(node);
            let is_slow = |node| {
                let mut others = all.iter().filter(|&&other| is_far(other) == is_far(node));
                others.any(|&other| self.peers.is_much_slower(side, node, other, now.mono_ms))
            };
            replicas.sort_by_key(|&node| {
                let lists = shares.iter().filter(|share| share.replicas.contains(&node));
                let is_first = lists.count() > 1 && !is_slow(node);
                (self.peers.is_down(node), is_far(node), !is_first)
            });
        }
    }

    /// A replica that the read does not ask and that is due for a probe. Other regions are skipped
    /// unless the read needs one, because their latency cannot change the ranking.
    pub fn take_probe(
        &mut self,
        replicas: impl Iterator<Item = NodeId>,
        is_asked: impl Fn(NodeId) -> bool,
        now: Now,
    ) -> Option<NodeId> {
        if !self.sends_probes {
            return None;
        }
        let (asked, mut others): (Nodes, Nodes) = replicas.partition(|node| is_asked(*node));
        let farthest = asked.iter().map(|node| self.distance(*node)).max();
        others.retain(|node| self.distance(*node) <= farthest.unwrap_or(0).max(1));
        let mut others = others.into_iter();
        let found = others.find(|node| self.peers.take_probe(*node, now.mono_ms));
        self.counts.trials += u64::from(found.is_some());
        found
    }

    /// Whether this read at level `one` checks the other replicas in the background.
    pub fn samples(&self, op: &OpId) -> bool {
        self.check_one_in > 0 && mix(op, 1).is_multiple_of(u64::from(self.check_one_in))
    }
}

#[cfg(feature = "faults")]
pub use crate::faults::Fault;
