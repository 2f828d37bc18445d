//! The context in which one operation runs.

#[cfg(feature = "faults")]
use super::Fault;
use super::{Core, Home, Now};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::{Attempt, Outgoing};
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::group::KeyHasher;
use annulet_protocol::hash::{KeyHash, KeyId};
use annulet_protocol::ids::{NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::limits::{BUDGET_MS_MAX, SKEW_MS_MAX};
use annulet_protocol::message::Operation;
use annulet_protocol::metadata::ordinal;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::ReplicaSet;
use annulet_ring::quorum::{LevelError, Quorum, Side};
use bytes::Bytes;
use std::sync::Arc;

/// The validated inputs of an operation: view, bucket, key, id, level and deadline.
#[derive(Clone, Debug)]
pub struct OpContext {
    /// The view used for routing.
    pub view: Arc<View>,
    /// The bucket's index in the view.
    pub(super) place: usize,
    /// The key.
    pub key: Bytes,
    /// The key's position on the ring.
    pub hash: KeyHash,
    /// The key's identity.
    pub key_id: KeyId,
    /// The operation's id, which is the same in every retry.
    pub op: OpId,
    /// The index in the view's table of the region that local levels use: the client's, or the
    /// bucket's first home region if the client is in none of them.
    pub home: Option<usize>,
    /// The client is in that region, and nodes forward its writes to the others.
    pub(super) can_stay_local: bool,
    /// `home` is another region, because the usual one had no majority.
    pub(super) has_failed_over: bool,
    /// The client's region if the view lacks it, for the error message.
    pub(super) unknown_region: Option<Box<str>>,
    /// The level.
    pub level: Level,
    /// Whether the caller named the level.
    pub(super) is_level_named: bool,
    /// Whether it has passed [`Core::admit_paced`].
    pub(super) is_admitted: bool,
    /// How long the caller waits, in milliseconds.
    pub timeout_ms: u64,
    /// When the caller stops waiting, in monotonic milliseconds.
    pub deadline_ms: u64,
    /// A get fails with [`Error::is_over_read_limit`] instead of fetching a longer value.
    pub read_bytes_max: Option<u32>,
    /// A read of an `lww` record's header also asks for the length of its value.
    pub wants_length: bool,
    /// The monotonic time at which `op` got its cluster time.
    pub(super) began_ms: u64,
    #[cfg(feature = "faults")]
    pub(crate) fault: Option<Fault>,
}

impl OpContext {
    /// The bucket, as of its view.
    pub fn bucket(&self) -> &Bucket {
        // `begin` and `move_to` set the index and the view together, and views are immutable.
        &self.view.buckets[self.place]
    }

    /// The hasher of the bucket's keys.
    pub fn hasher(&self) -> KeyHasher {
        self.view.hasher(self.bucket().number)
    }

    /// The key's replicas in this view.
    pub fn replicas(&self) -> ReplicaSet {
        ReplicaSet::of(&self.view, self.bucket(), self.hash)
    }

    /// The replicas in the client's region, if there are others to which they can forward writes.
    pub(crate) fn local_replicas(&self) -> Option<ReplicaSet> {
        let region = self.home.filter(|_| self.can_stay_local)?;
        let replicas = self.replicas();
        replicas
            .only(region)
            .filter(|local| local.count() < replicas.count())
    }

    /// Makes local levels use another region until the operation ends.
    pub(crate) fn fail_over_to(&mut self, region: usize) {
        self.home = Some(region);
        self.can_stay_local = false;
        self.has_failed_over = true;
    }

    /// The quorum of these replicas at the operation's level.
    ///
    /// # Errors
    /// As [`OpContext::quorum_at`].
    pub fn quorum(&self, side: Side, replicas: &ReplicaSet) -> Result<Quorum> {
        self.quorum_at(self.level, side, replicas)
    }

    /// The replicas whose replies a read needs. A `strong` bucket has no levels.
    ///
    /// # Errors
    /// As [`OpContext::quorum_at`].
    pub(crate) fn read_quorum(&self, replicas: &ReplicaSet) -> Result<Quorum> {
        match self.bucket().mode {
            Mode::Lww | Mode::Siblings => self.quorum(Side::Read, replicas),
            Mode::Strong => self.quorum_at(Level::Quorum, Side::Write, replicas),
        }
    }

    /// The quorum of these replicas at `level`.
    ///
    /// # Errors
    /// `InvalidInput` if the level needs no replica, too many, or a region that the client lacks.
    /// `Unavailable` if the client's region has no replicas yet.
    pub fn quorum_at(&self, level: Level, side: Side, replicas: &ReplicaSet) -> Result<Quorum> {
        if let (Level::Explicit { read: 0, .. }, Side::Read)
        | (Level::Explicit { write: 0, .. }, Side::Write) = (level, side)
        {
            let why = format!("level `{level}` requires no replica: it must require at least one");
            return Err(Error::new(ErrorKind::InvalidInput, why));
        }
        #[cfg(feature = "faults")]
        let miscounted = crate::faults::miscounted_replicas(self.fault, level, side, replicas);
        #[cfg(feature = "faults")]
        let replicas = miscounted.as_ref().unwrap_or(replicas);
        Quorum::of(level, side, replicas, self.home).map_err(|error| {
            let kind = match error {
                LevelError::NoRegion => return self.no_region(),
                LevelError::TooFewReplicas { .. } => ErrorKind::InvalidInput,
                LevelError::NoLocalReplicas => ErrorKind::Unavailable,
            };
            Error::new(kind, error.to_string())
        })
    }

    fn no_region(&self) -> Error {
        let regions = self.view.table.regions.iter();
        let regions: Vec<_> = regions.map(|table| format!("`{}`", table.region)).collect();
        let cause = match &self.unknown_region {
            Some(region) => format!("the cluster has no region `{region}`"),
            None => "the client has no region".to_owned(),
        };
        let why = format!(
            "{cause}: for level `local_quorum`, set `region` in the profile to one of {}",
            regions.join(", ")
        );
        Error::new(ErrorKind::InvalidInput, why)
    }

    /// Adds the ways out to the error of a local quorum that other regions could replace.
    pub(crate) fn advise(&self, error: Error) -> Error {
        let is_outage = matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout);
        let is_local = is_outage && self.level == Level::LocalQuorum;
        if !is_local || self.replicas().regions.len() == 1 {
            return error;
        }
        error.with_advice("level `quorum` and the option `failover` can use other regions")
    }

    /// Addresses a message of this operation to a node.
    pub fn send(&self, node: NodeId, attempt: Attempt, now: Now, operation: Operation) -> Outgoing {
        Outgoing {
            node,
            attempt,
            epoch: self.lists_epoch(),
            view: self.view.ordinal(),
            bucket: self.bucket().number,
            budget_ms: self.budget_ms(now.mono_ms),
            operation,
        }
    }

    /// Milliseconds left until the deadline.
    pub fn budget_ms(&self, now_ms: u64) -> u32 {
        let left = self.deadline_ms.saturating_sub(now_ms);
        u32::try_from(left)
            .unwrap_or(BUDGET_MS_MAX)
            .min(BUDGET_MS_MAX)
    }

    /// Cluster time, without any forward jump since the operation began.
    pub(crate) fn steady_ms(&self, core: &Core, now: Now) -> u64 {
        let own_ms = self.op.first_sent_ms + now.mono_ms.saturating_sub(self.began_ms);
        own_ms.min(core.clock.corrected_ms(now))
    }

    /// Whether a timestamp is too far ahead to be that of a concurrent write.
    pub(crate) fn is_future(&self, core: &Core, now: Now, stamp: Stamp) -> bool {
        stamp.millis() > self.steady_ms(core, now) + SKEW_MS_MAX
    }

    /// Lets it share the admission of the first operation of its batch.
    pub fn admit_with(&mut self, first: &Self) {
        self.is_admitted = first.is_admitted;
    }

    /// The error for a bucket that is no longer in the view.
    pub fn bucket_deleted(&self) -> Error {
        let why = format!("bucket `{}` was deleted", self.bucket().name);
        Error::new(ErrorKind::InvalidInput, why).with_reason(Reason::NoBucket)
    }

    /// The same operation at this level.
    #[must_use]
    pub fn at(&self, level: Level) -> Self {
        Self {
            level,
            ..self.clone()
        }
    }

    /// Checks the bucket's mode. `what` names the operation in the error message.
    ///
    /// # Errors
    /// `InvalidInput`.
    pub fn expect(&self, mode: Mode, what: &str) -> Result<()> {
        let bucket = self.bucket();
        if bucket.mode == mode {
            return Ok(());
        }
        let why = format!(
            "{what} requires a bucket of mode {mode}, but `{}` has mode {}: create one with \
             `annulet bucket create NAME --mode {mode}`",
            bucket.name, bucket.mode
        );
        Err(Error::new(ErrorKind::InvalidInput, why).with_reason(Reason::WrongMode))
    }

    /// The same operation at the bucket's read level, unless the caller named one.
    #[must_use]
    pub fn reading(&self) -> Self {
        let level = if self.is_level_named {
            self.level
        } else {
            self.bucket().read_level
        };
        Self {
            level,
            ..self.clone()
        }
    }

    /// The level at which this scan lists keys for deletion: its own, or that of the deletes if
    /// they need as many replicas. Otherwise it could miss keys that were written at their level.
    ///
    /// # Errors
    /// As [`OpContext::quorum_at`].
    pub fn level_before_deletes(&self) -> Result<Level> {
        let of_deletes = if self.is_level_named {
            self.level
        } else {
            self.bucket().write_level
        };
        let of_deletes = match of_deletes {
            Level::Explicit { write, .. } => Level::Explicit { read: write, write },
            level => level,
        };
        let replicas = self.replicas();
        let quorum = |level| self.quorum_at(level, Side::Read, &replicas);
        let needed = |level| quorum(level).map(|quorum| quorum.missing(|_| false));
        if needed(self.level)? > needed(of_deletes)? {
            Ok(self.level)
        } else {
            Ok(of_deletes)
        }
    }

    /// The epoch that set the preference lists of the key's partition.
    pub fn lists_epoch(&self) -> u64 {
        self.lists_epoch_at(self.hash)
    }

    /// As [`OpContext::lists_epoch`], for another hash.
    pub fn lists_epoch_at(&self, hash: KeyHash) -> u64 {
        let table = &self.view.table;
        let number = table.lists_epoch(hash.partition(table.partitions));
        ordinal(self.view.tip.generation, number)
    }

    /// The context of the key at this index in a batch from [`Core::begin_reads`].
    #[must_use]
    pub fn of_key(&self, place: usize, key: Bytes, hash: KeyHash) -> Self {
        let op = OpId {
            sequence: self.op.sequence + place as u64,
            ..self.op
        };
        Self {
            key_id: self.hasher().id_at(hash, &key),
            key,
            hash,
            op,
            ..self.clone()
        }
    }

    /// Moves to a newer view if the key's replicas and their epoch are unchanged, so that earlier
    /// replies still count. Returns whether it moved.
    pub fn goes_on_under(&mut self, view: &Arc<View>, home: &Home) -> bool {
        let bucket = view.bucket(self.bucket().number);
        let same = bucket.is_some_and(|b| ReplicaSet::of(view, b, self.hash) == self.replicas());
        // A forced reconfiguration may have lost epochs and reused their numbers.
        let generation = |view: &View| view.tip.generation;
        same && generation(view) == generation(&self.view) && self.move_to(view, home)
    }

    /// Moves to a newer view. Returns `false` if the bucket was deleted, or the cluster was founded
    /// again.
    pub fn move_to(&mut self, view: &Arc<View>, home: &Home) -> bool {
        let number = self.bucket().number;
        let place = view.buckets.iter().position(|b| b.number == number);
        let Some(place) = place.filter(|_| view.seed == self.view.seed) else {
            return false;
        };
        self.place = place;
        let chosen = self.home.filter(|_| self.has_failed_over);
        let name = chosen.map(|index| &self.view.table.regions[index].region);
        let mut tables = view.table.regions.iter();
        // Replies from two regions must not add up to one local quorum.
        let kept = name.and_then(|name| tables.position(|table| table.region == *name));
        self.has_failed_over = kept.is_some();
        if kept.is_some() {
            self.home = kept;
        } else {
            (self.home, self.can_stay_local) = home.region_for(view, number);
        }
        self.unknown_region = home.unknown_region(view);
        self.view = Arc::clone(view);
        true
    }
}
