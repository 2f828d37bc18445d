//! The cluster's feature level, and the settings that depend on it.
//!
//! A node stops at an epoch record that it cannot decode. Each node therefore reports the highest
//! level that it supports, and an epoch raises the cluster's level once all members support it.
//! Records and views contain only what the cluster's level allows. The level never falls.
//!
//! A node serves only from level [`MINIMUM`] on. Lower levels occur in stored logs, and in the
//! first view of a cluster file.
//!
//! To add a level, add a constant, raise [`SUPPORTED`], and check [`View::feature_level`] wherever
//! the new behaviour starts. A released level never gains anything: levels up to 5 are released.

use crate::auto_remove::{AutoRemove, AutoRemoveChange};
use crate::bounded;
use crate::bucket_move::BucketMove;
use crate::erasure::Erasure;
use crate::group::BucketGroups;
use crate::ids::NodeId;
use crate::limits::{BUCKETS_MAX, GRACE_MS, GRACE_MS_MAX, GRACE_MS_MIN, REGIONS_MAX, REVOKED_MAX};
use crate::regions::{BucketRegions, check_names, includes};
use crate::revocation::{self, Revoke, RevokedCertificate};
use crate::size_limit::{BucketLimit, SizeLimit};
use crate::view::{Member, View};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The level of a view or a message that states none.
pub const BASE: u32 = 1;
/// The lowest level at which this version serves data.
pub const MINIMUM: u32 = 5;
/// Adds [key groups](crate::group).
pub const GROUPS: u32 = 6;
/// The highest level that this version supports.
pub const SUPPORTED: u32 = GROUPS;

/// The part of a view that the levels above [`BASE`] add. At that level it is not encoded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Features {
    level: u32,
    /// The grace periods that differ from [`GRACE_MS`], sorted by bucket number.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<BUCKETS_MAX, _, _>"
    )]
    graces: Vec<Grace>,
    /// Sorted by id.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<REVOKED_MAX, _, _>"
    )]
    revoked: Vec<RevokedCertificate>,
    #[serde(default, skip_serializing_if = "AutoRemove::is_default")]
    auto_remove: Box<AutoRemove>,
    /// Sorted by bucket number.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<BUCKETS_MAX, _, _>"
    )]
    limits: Vec<BucketLimit>,
    /// Sorted by bucket number. The view encodes them with their buckets.
    #[serde(skip)]
    homes: Vec<BucketRegions>,
    /// Sorted by bucket number. The view encodes them.
    #[serde(skip)]
    pub(crate) groups: Vec<BucketGroups>,
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<REGIONS_MAX, _, _>"
    )]
    allowed_regions: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bucket_move: Option<Box<BucketMove>>,
    /// Sorted by bucket.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<{ BUCKETS_MAX + 1 }, _, _>"
    )]
    erasures: Vec<Erasure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Grace {
    bucket: u32,
    ms: u64,
}

impl Default for Features {
    fn default() -> Self {
        Self {
            level: BASE,
            graces: Vec::new(),
            revoked: Vec::new(),
            auto_remove: Box::default(),
            limits: Vec::new(),
            homes: Vec::new(),
            groups: Vec::new(),
            allowed_regions: Vec::new(),
            bucket_move: None,
            erasures: Vec::new(),
        }
    }
}

impl Features {
    /// Sets the level. Only epochs and tests call it.
    pub fn set_level(&mut self, level: u32) {
        self.level = level;
    }

    /// Sets a bucket's grace period. Only epochs and tests call it.
    pub fn set_grace_ms(&mut self, bucket: u32, ms: u64) {
        self.graces.retain(|grace| grace.bucket != bucket);
        if ms != GRACE_MS {
            let at = self.graces.partition_point(|grace| grace.bucket < bucket);
            self.graces.insert(at, Grace { bucket, ms });
        }
    }

    /// Sets or removes a bucket's size limit. Only epochs and tests call it.
    pub fn set_size_limit(&mut self, number: u32, limit: Option<SizeLimit>) {
        self.limits.retain(|one| one.number != number);
        if limit.is_some() {
            let at = self.limits.partition_point(|one| one.number < number);
            self.limits.insert(at, BucketLimit { number, limit });
        }
    }

    /// Sets or removes a bucket's home regions. Only epochs and tests call it.
    pub fn set_bucket_regions(&mut self, number: u32, regions: Vec<String>) {
        self.homes.retain(|one| one.number != number);
        if !regions.is_empty() {
            let at = self.homes.partition_point(|one| one.number < number);
            self.homes.insert(at, BucketRegions { number, regions });
        }
    }

    /// Sets or removes a bucket's groups. Only epochs and tests call it.
    #[doc(hidden)]
    pub fn set_groups(&mut self, number: u32, groups: Option<BucketGroups>) {
        self.groups.retain(|one| one.number != number);
        self.groups.extend(groups);
        self.groups.sort_by_key(|one| one.number);
    }

    /// Sets the regions in which nodes may join. Only epochs and tests call it.
    pub fn set_allowed_regions(&mut self, regions: Vec<String>) {
        self.allowed_regions = regions;
    }

    /// The bucket move in progress. Only epochs and tests call it.
    #[doc(hidden)]
    pub fn bucket_move_mut(&mut self) -> &mut Option<Box<BucketMove>> {
        &mut self.bucket_move
    }

    /// The erasures, which must stay sorted by bucket. Only epochs and tests call it.
    #[doc(hidden)]
    pub fn erasures_mut(&mut self) -> &mut Vec<Erasure> {
        &mut self.erasures
    }

    /// Revokes a certificate. Only epochs and tests call it.
    pub fn revoke(&mut self, revoke: &Revoke) {
        revoke.apply(&mut self.revoked);
    }

    /// Changes the state of automatic removal. Only epochs and tests call it.
    ///
    /// # Errors
    /// If this version does not know the change.
    pub fn change_auto_remove(&mut self, change: &AutoRemoveChange) -> Result<(), String> {
        self.auto_remove.apply(change)
    }

    /// Drops the settings of a node that has left. Only epochs call it.
    pub fn forget_node(&mut self, id: NodeId) {
        self.auto_remove.maintenance.retain(|node| *node != id);
    }

    pub(crate) fn is_base(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn validate(&self, view: &View) -> Result<(), String> {
        let Self {
            level,
            graces,
            revoked,
            auto_remove,
            limits,
            homes,
            groups,
            allowed_regions,
            ..
        } = self;
        self.validate_moves(view)?;
        if *level < BASE {
            return Err(format!("the feature level must be at least {BASE}"));
        }
        check_names(allowed_regions)?;
        homes.iter().try_for_each(|one| check_names(&one.regions))?;
        if !groups.is_sorted_by(|a, b| a.number < b.number) {
            return Err("key groups are not sorted by bucket number".into());
        }
        groups.iter().try_for_each(|one| one.validate(view))?;
        if !limits.is_sorted_by(|a, b| a.number < b.number) {
            return Err("size limits are not sorted by bucket number".into());
        }
        for &BucketLimit { number, limit } in limits {
            let missing = || format!("bucket number {number} or its size limit does not exist");
            let (limit, bucket) = limit.zip(view.bucket(number)).ok_or_else(missing)?;
            limit.check(bucket)?;
        }
        auto_remove.validate(view)?;
        revocation::validate(revoked)?;
        if !graces.is_sorted_by(|a, b| a.bucket < b.bucket) {
            return Err("grace periods are not sorted by bucket number".into());
        }
        graces.iter().try_for_each(|&Grace { bucket, ms }| {
            let missing =
                || format!("bucket number {bucket} has a grace period but does not exist");
            view.bucket(bucket).ok_or_else(missing)?;
            check_grace_ms(ms)
        })
    }

    fn validate_moves(&self, view: &View) -> Result<(), String> {
        let Self {
            bucket_move,
            erasures,
            ..
        } = self;
        if !erasures.is_sorted_by(|a, b| a.bucket < b.bucket) {
            return Err("erasures are not sorted by bucket number".into());
        }
        erasures.iter().try_for_each(Erasure::validate)?;
        bucket_move.iter().try_for_each(|one| one.validate(view))
    }
}

impl View {
    /// The cluster's feature level. It rises once every node supports a higher one.
    pub fn feature_level(&self) -> u32 {
        self.tip.features.level
    }

    /// The grace period of the bucket with this number, in milliseconds: the minimum time for which
    /// its tombstones and expired records are kept. It is 7 days unless the bucket sets another.
    pub fn grace_ms(&self, bucket: u32) -> u64 {
        let graces = &self.tip.features.graces;
        let at = graces.binary_search_by_key(&bucket, |grace| grace.bucket);
        at.map_or(GRACE_MS, |at| graces[at].ms)
    }

    /// The size limit of the bucket with this number, if it has one.
    pub fn size_limit(&self, bucket: u32) -> Option<SizeLimit> {
        let limits = &self.tip.features.limits;
        let at = limits.binary_search_by_key(&bucket, |one| one.number);
        limits[at.ok()?].limit
    }

    /// How the bucket with this number groups its keys, if it does.
    #[doc(hidden)]
    #[inline]
    pub fn groups(&self, bucket: u32) -> Option<BucketGroups> {
        let groups = &self.tip.features.groups;
        let at = groups.binary_search_by_key(&bucket, |one| one.number);
        Some(groups[at.ok()?])
    }

    /// The home regions of the bucket with this number, sorted: it is stored only there. Empty if
    /// it is stored in every region. The region of nodes without one has the empty name.
    pub fn bucket_regions(&self, bucket: u32) -> &[String] {
        let homes = &self.tip.features.homes;
        let at = homes.binary_search_by_key(&bucket, |one| one.number);
        at.map_or(&[], |at| &homes[at].regions)
    }

    /// Whether the bucket with this number may be stored on a node, which must be a member unless
    /// the bucket has no home regions. While the bucket moves, the regions of both layouts count.
    #[doc(hidden)]
    pub fn may_store(&self, bucket: u32, node: NodeId) -> bool {
        let has_node = |regions: &[String]| {
            let member = self.member(node);
            regions.is_empty() || member.is_some_and(|m| includes(regions, &m.region))
        };
        let moving = self.move_of(bucket);
        has_node(self.bucket_regions(bucket))
            || moving.is_some_and(|moving| has_node(&moving.target.regions))
    }

    /// The bucket move that is in progress. The bucket keeps its settings until it has finished.
    #[inline]
    pub fn bucket_move(&self) -> Option<&BucketMove> {
        self.tip.features.bucket_move.as_deref()
    }

    /// The erasures that are in progress, or that some node could not confirm.
    pub fn erasures(&self) -> &[Erasure] {
        &self.tip.features.erasures
    }

    /// The regions in which nodes may join, sorted. Empty if they may join in any.
    pub fn allowed_regions(&self) -> &[String] {
        &self.tip.features.allowed_regions
    }

    /// Whether the bucket with this number evicts values at its size limit.
    #[doc(hidden)]
    pub fn evicts(&self, bucket: u32) -> bool {
        self.size_limit(bucket).is_some_and(|limit| limit.evict)
    }

    /// The revoked certificates, sorted by id.
    pub fn revoked(&self) -> &[RevokedCertificate] {
        &self.tip.features.revoked
    }

    /// The settings and the latest decisions of the automatic removal of dead nodes.
    pub fn auto_remove(&self) -> &AutoRemove {
        &self.tip.features.auto_remove
    }
}

/// A node that keeps the cluster's feature level from rising.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holdout {
    /// The node's id.
    pub id: NodeId,
    /// The node's `host:port`.
    pub address: String,
    /// The highest level that the node supports, or `None` if it did not answer.
    pub level: Option<u32>,
}

impl Holdout {
    #[doc(hidden)]
    pub fn new(member: &Member, level: Option<u32>) -> Self {
        Self {
            id: member.id,
            address: member.address.clone(),
            level,
        }
    }
}

impl fmt::Display for Holdout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.level {
            Some(level) => write!(f, "{} (level {level})", self.address),
            None => write!(f, "{} (no answer)", self.address),
        }
    }
}

/// Checks that a bucket can have this grace period.
///
/// # Errors
/// States the allowed range.
pub fn check_grace_ms(ms: u64) -> Result<(), String> {
    if (GRACE_MS_MIN..=GRACE_MS_MAX).contains(&ms) {
        return Ok(());
    }
    Err(format!(
        "a grace period of {ms} ms is out of range; it must be {} seconds to {} days",
        GRACE_MS_MIN / 1_000,
        GRACE_MS_MAX / 86_400_000
    ))
}

/// The level of a message that states none.
pub(crate) fn base() -> u32 {
    BASE
}

pub(crate) fn is_base(level: &u32) -> bool {
    *level == BASE
}
