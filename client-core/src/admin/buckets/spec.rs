//! The settings of a new bucket, and their defaults.

use super::{BucketOptions, grace_ms, invalid, milliseconds};
use crate::admin::regions::region_names;
use annulet_coordinator::Result;
use annulet_protocol::bucket::{Bucket as BucketPolicy, Durability, Mode};
use annulet_protocol::level::Level;
use annulet_protocol::metadata::{BucketCommand, CreateWithGrace};
use annulet_protocol::regions::{ALL, CreateWithRegions};
use annulet_protocol::siblings::merges::Merge;
use annulet_protocol::size_limit::{CreateWithLimit, EVICTING_GRACE_MS, SizeLimit};
use std::time::Duration;

/// All settings of a new bucket, for [`create_bucket_with`](crate::Client::create_bucket_with).
/// `None` selects a setting's default. Later releases may add fields, so build it with `..`.
///
/// ```
/// use annulet::{Mode, admin::BucketSpec};
///
/// let with_quota = BucketSpec {
///     max_bytes: Some(1 << 30),
///     ..BucketSpec::new(Mode::Strong)
/// };
/// assert_eq!(with_quota.evict, None);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketSpec {
    /// How the bucket handles concurrent writes. Required unless `cache` is set.
    pub mode: Option<Mode>,
    /// Selects the defaults of a cache of this many bytes: see [`BucketSpec::cache()`].
    pub cache: Option<u64>,
    /// The limit on the bytes of the keys and values in one copy of the bucket: at least 1 KiB and
    /// less than 8 PiB. The default is no limit.
    pub max_bytes: Option<u64>,
    /// Whether the bucket evicts its least recently used values at the limit, which requires mode
    /// `lww`. By default the limit is a quota: writes that grow the bucket fail with `Overloaded`.
    pub evict: Option<bool>,
    /// The replication factor per region, as in [`BucketOptions::replicas`].
    pub replicas: Option<u8>,
    /// Whether a write is acknowledged before or after its fsync. The default is `group`.
    pub durability: Option<Durability>,
    /// The consistency level of reads that specify none. The default is `quorum`.
    pub read_level: Option<Level>,
    /// The consistency level of writes that specify none. The default is `quorum`.
    pub write_level: Option<Level>,
    /// The TTL of writes that specify none. By default, values never expire.
    pub ttl: Option<Duration>,
    /// The function with which reads merge siblings automatically. Only for mode `siblings`.
    pub merge: Option<Merge>,
    /// The [grace period](crate::Client::create_bucket_with_grace). For an evicting bucket, the
    /// default is five minutes.
    pub grace: Option<Duration>,
    /// The home regions: the bucket is stored only there, and clients of any region can use it.
    /// `["current"]` selects the regions that the cluster has now. The default is every region,
    /// including future ones. Clients before version 0.4 cannot use a bucket with home regions.
    pub regions: Vec<String>,
}

impl BucketSpec {
    /// A bucket of this mode, with default settings.
    ///
    /// ```
    /// use annulet::{Mode, admin::BucketSpec};
    ///
    /// assert_eq!(BucketSpec::new(Mode::Lww).max_bytes, None);
    /// ```
    pub fn new(mode: Mode) -> Self {
        Self {
            mode: Some(mode),
            ..Self::default()
        }
    }

    /// A cache: mode `lww`, eviction at `max_bytes`, durability `async`, and a grace period of five
    /// minutes. Reads and writes use `quorum`, so that a read sees an earlier invalidation. Any
    /// other field that is set overrides these defaults.
    ///
    /// ```
    /// use annulet::admin::BucketSpec;
    ///
    /// let unreplicated = BucketSpec {
    ///     replicas: Some(1),
    ///     ..BucketSpec::cache(10 << 30)
    /// };
    /// assert_eq!(unreplicated.cache, Some(10 << 30));
    /// ```
    pub fn cache(max_bytes: u64) -> Self {
        Self {
            cache: Some(max_bytes),
            ..Self::default()
        }
    }

    /// Validates the settings, and returns the command with the lowest feature level that has them.
    pub(super) fn command(&self, name: &str, default_replicas: u8) -> Result<BucketCommand> {
        let is_cache = self.cache.is_some();
        let no_mode = || invalid(format!("bucket `{name}` needs either `mode` or `cache`"));
        let mode = self.mode.or(is_cache.then_some(Mode::Lww));
        let durability = self.durability.or(is_cache.then_some(Durability::Async));
        let bucket = BucketPolicy {
            mode: mode.ok_or_else(no_mode)?,
            replicas: self.replicas.unwrap_or(default_replicas),
            durability: durability.unwrap_or(Durability::Group),
            read_level: self.read_level.unwrap_or(Level::Quorum),
            write_level: self.write_level.unwrap_or(Level::Quorum),
            ttl_ms: self.ttl.map(milliseconds).transpose()?,
            merge: self.merge,
            ..BucketPolicy::new(0, name)
        };
        let limit = self.limit(&bucket).map_err(invalid)?;
        bucket.validate().map_err(invalid)?;
        let grace_ms = self.grace.map(grace_ms).transpose()?;
        if !self.regions.is_empty() && self.regions != [ALL] {
            return Ok(BucketCommand::CreateWithRegions(CreateWithRegions {
                bucket,
                grace_ms: grace_ms.or(is_cache.then_some(EVICTING_GRACE_MS)),
                limit,
                regions: region_names(&self.regions)?,
            }));
        }
        Ok(match (limit, grace_ms) {
            (Some(limit), _) => BucketCommand::CreateWithLimit(CreateWithLimit {
                bucket,
                grace_ms: grace_ms.or(is_cache.then_some(EVICTING_GRACE_MS)),
                limit,
            }),
            (None, Some(grace_ms)) => {
                BucketCommand::CreateWithGrace(CreateWithGrace { bucket, grace_ms })
            }
            (None, None) => BucketCommand::Create(bucket),
        })
    }

    fn limit(&self, bucket: &BucketPolicy) -> std::result::Result<Option<SizeLimit>, String> {
        let evict = self.evict.unwrap_or(self.cache.is_some());
        match self.max_bytes.or(self.cache) {
            Some(max_bytes) => {
                let limit = SizeLimit::new(max_bytes, evict);
                limit.check(bucket).map(|()| Some(limit))
            }
            None if evict => Err(format!(
                "bucket `{}` cannot evict without a size limit",
                bucket.name
            )),
            None => Ok(None),
        }
    }
}

impl From<&BucketOptions> for BucketSpec {
    fn from(options: &BucketOptions) -> Self {
        Self {
            replicas: options.replicas,
            durability: Some(options.durability),
            read_level: Some(options.read_level),
            write_level: Some(options.write_level),
            ttl: options.ttl,
            merge: options.merge,
            ..Self::new(options.mode)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache(change: fn(&mut BucketSpec)) -> Result<BucketCommand> {
        let mut spec = BucketSpec::cache(4096);
        change(&mut spec);
        spec.command("b", 3)
    }

    #[test]
    fn each_explicit_setting_overrides_one_default_of_a_cache() {
        #[track_caller]
        fn check(change: fn(&mut BucketSpec), effect: fn(&mut CreateWithLimit)) {
            let mut expected = CreateWithLimit {
                bucket: BucketPolicy::new(0, "b"),
                grace_ms: Some(300_000),
                limit: SizeLimit::new(4096, true),
            };
            expected.bucket.durability = Durability::Async;
            effect(&mut expected);
            assert_eq!(
                cache(change).unwrap(),
                BucketCommand::CreateWithLimit(expected)
            );
        }
        check(|_| (), |_| ());
        check(|s| s.evict = Some(false), |c| c.limit.evict = false);
        check(|s| s.max_bytes = Some(2048), |c| c.limit.max_bytes = 2048);
        check(
            |s| s.durability = Some(Durability::Group),
            |c| c.bucket.durability = Durability::Group,
        );
        check(
            |s| s.read_level = Some(Level::One),
            |c| c.bucket.read_level = Level::One,
        );
        check(
            |s| s.grace = Some(Duration::from_secs(10)),
            |c| c.grace_ms = Some(10_000),
        );
    }

    #[test]
    fn invalid_settings_are_refused_with_the_reason() {
        let check = |change, reason: &str| {
            let error = cache(change).unwrap_err();
            assert!(error.message().contains(reason), "{error}");
        };
        check(|s| s.cache = None, "either `mode` or `cache`");
        check(|s| s.cache = Some(0), "at least 1 KiB");
        check(|s| s.cache = Some(1 << 53), "less than 8 PiB");
        check(|s| s.mode = Some(Mode::Strong), "requires mode lww");
        check(
            |s| (s.cache, s.mode, s.evict) = (None, Some(Mode::Lww), Some(true)),
            "without a size limit",
        );
    }

    #[test]
    fn a_bucket_without_a_limit_uses_a_command_that_older_nodes_know() {
        let command = cache(|s| (s.cache, s.mode, s.evict) = (None, Some(Mode::Lww), Some(false)));
        assert_eq!(
            command.unwrap(),
            BucketCommand::Create(BucketPolicy::new(0, "b"))
        );
    }
}
