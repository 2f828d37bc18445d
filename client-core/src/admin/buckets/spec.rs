//! A bucket's settings in the public API, and the defaults of a new bucket.

use super::{BucketChanges, BucketOptions, invalid};
use crate::admin::regions::region_names;
use crate::options::Ttl;
use annulet_coordinator::{Error, Result};
use annulet_protocol::bucket::{Bucket as BucketPolicy, Durability, Mode};
use annulet_protocol::bucket_settings::BucketSettings;
use annulet_protocol::features;
use annulet_protocol::level::Level;
use annulet_protocol::siblings::merges::Merge;
use annulet_protocol::size_limit::{EVICTING_GRACE_MS, SizeLimit};
use annulet_protocol::view::View;
use std::time::Duration;

/// All settings of a bucket. Later releases may add fields, so build it with `..`.
///
/// In [`create_bucket_with`](crate::Client::create_bucket_with), `None` selects a setting's
/// default. In [`set_bucket_with`](crate::Client::set_bucket_with), it keeps the setting's value.
/// [`bucket_spec`](crate::Client::bucket_spec) reads the settings of an existing bucket.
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
    /// The bucket has no size limit, and does not evict. Use it to remove a limit.
    pub no_size_limit: bool,
    /// Whether the bucket evicts its least recently used values at the limit, which requires mode
    /// `lww`. By default the limit is a quota: writes that grow the bucket fail with `Overloaded`.
    pub evict: Option<bool>,
    /// When creating, return an existing bucket of the same name, mode and separator, unchanged.
    pub if_absent: bool,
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
    /// The bucket has no default TTL. Use it to remove one.
    pub no_ttl: bool,
    /// The function with which reads merge siblings automatically. Only for mode `siblings`.
    pub merge: Option<Merge>,
    /// The [grace period](crate::Client::create_bucket_with_grace). For an evicting bucket, the
    /// default is five minutes.
    pub grace: Option<Duration>,
    /// The home regions: the bucket is stored only there, and clients of any region can use it.
    /// `["current"]` selects the regions that the cluster has now. The default is every region,
    /// including future ones.
    pub regions: Vec<String>,
    /// Stores keys that agree up to this ASCII character together and in order, so that a
    /// [scan](crate::ScanOptions::prefix) of one group reads nothing else. It cannot be changed.
    pub group_by: Option<char>,
    /// The limit on the bytes of the keys and values in one copy of a group. The default is 1 GiB.
    pub group_max_bytes: Option<u64>,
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

    /// The settings of a bucket in a view.
    pub(super) fn of(bucket: &BucketPolicy, view: &View) -> Self {
        let limit = view.size_limit(bucket.number);
        let groups = view.groups(bucket.number);
        Self {
            if_absent: false,
            mode: Some(bucket.mode),
            cache: None,
            max_bytes: limit.map(|limit| limit.max_bytes),
            no_size_limit: limit.is_none(),
            evict: limit.map(|limit| limit.evict),
            replicas: Some(bucket.replicas),
            durability: Some(bucket.durability),
            read_level: Some(bucket.read_level),
            write_level: Some(bucket.write_level),
            ttl: bucket.ttl_ms.map(Duration::from_millis),
            no_ttl: bucket.ttl_ms.is_none(),
            merge: bucket.merge,
            grace: Some(Duration::from_millis(view.grace_ms(bucket.number))),
            regions: view.bucket_regions(bucket.number).to_vec(),
            group_by: groups.map(|groups| groups.separator),
            group_max_bytes: groups.map(|groups| groups.max_bytes),
        }
    }

    /// The validated settings of a new bucket.
    pub(super) fn for_new(&self, name: &str, default_replicas: u8) -> Result<BucketSettings> {
        let mut settings = self.settings()?;
        settings.replicas.get_or_insert(default_replicas);
        if let Some(bytes) = self.cache {
            settings.mode.get_or_insert(Mode::Lww);
            settings.durability.get_or_insert(Durability::Async);
            settings.max_bytes.get_or_insert(bytes);
            settings.evict.get_or_insert(true);
            settings.grace_ms.get_or_insert(EVICTING_GRACE_MS);
        }
        if settings.mode.is_none() {
            let why = format!("bucket `{name}` needs either `mode` or `cache`");
            return Err(invalid(why));
        }
        let bucket = settings.new_bucket(0, name);
        let evict = settings.evict == Some(true);
        match settings.max_bytes {
            Some(bytes) => SizeLimit::new(bytes, evict).check(&bucket),
            None if evict => Err(format!("bucket `{name}` cannot evict without a size limit")),
            None => Ok(()),
        }
        .and_then(|()| bucket.validate())
        .map_err(invalid)?;
        settings.new_groups(&bucket).map_err(invalid)?;
        Ok(settings)
    }

    /// The validated changes of an existing bucket.
    pub(super) fn for_existing(&self, bucket: &BucketPolicy) -> Result<BucketSettings> {
        if self.cache.is_some() {
            let why = "`cache` applies only to a new bucket: set `max_bytes` and `evict`";
            return Err(invalid(why.into()));
        }
        let mut settings = self.settings()?;
        settings.check_fixed(bucket).map_err(invalid)?;
        if let Some(bytes) = self.max_bytes {
            // On the wire, a limit of 0 would remove the limit.
            let limit = SizeLimit::new(bytes, false);
            limit.check(bucket).map_err(invalid)?;
        }
        if self.no_size_limit {
            settings.max_bytes = Some(0);
        }
        if self.no_ttl {
            settings.ttl_ms = Some(0);
        }
        Ok(settings)
    }

    fn settings(&self) -> Result<BucketSettings> {
        if self.no_ttl && self.ttl.is_some() {
            return Err(invalid("`no_ttl` contradicts `ttl`".into()));
        }
        if self.no_size_limit && self.max_bytes.or(self.cache).is_some() {
            let why = "`no_size_limit` contradicts `max_bytes` and `cache`";
            return Err(invalid(why.into()));
        }
        Ok(BucketSettings {
            mode: self.mode,
            replicas: self.replicas,
            durability: self.durability,
            merge: self.merge,
            read_level: self.read_level,
            write_level: self.write_level,
            ttl_ms: self.ttl.map(ttl_ms).transpose()?,
            grace_ms: self.grace.map(grace_ms).transpose()?,
            max_bytes: self.max_bytes,
            evict: self.evict,
            regions: region_names(&self.regions)?,
            group_by: self.group_by,
            group_max_bytes: self.group_max_bytes,
        })
    }
}

fn grace_ms(grace: Duration) -> Result<u64> {
    let ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
    features::check_grace_ms(ms).map_err(invalid)?;
    Ok(ms)
}

fn ttl_ms(ttl: Duration) -> Result<u64> {
    let ms = u64::try_from(ttl.as_millis()).ok().filter(|ms| *ms > 0);
    ms.ok_or_else(|| invalid("a TTL must be at least 1 ms and less than 2^64 ms".into()))
}

impl TryFrom<&BucketChanges> for BucketSpec {
    type Error = Error;

    /// Fails with `InvalidInput` if the TTL is a point in time.
    fn try_from(changes: &BucketChanges) -> Result<Self> {
        let ttl = match changes.ttl {
            Ttl::Bucket | Ttl::Never => None,
            Ttl::After(ttl) => Some(ttl),
            Ttl::Until(_) => {
                let why = "a bucket's TTL must be a duration, not a point in time";
                return Err(invalid(why.into()));
            }
        };
        Ok(Self {
            ttl,
            no_ttl: changes.ttl == Ttl::Never,
            read_level: changes.read_level,
            write_level: changes.write_level,
            grace: changes.grace,
            max_bytes: changes.max_bytes.flatten(),
            no_size_limit: changes.max_bytes == Some(None),
            evict: changes.evict,
            ..Self::default()
        })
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

    fn cache(change: fn(&mut BucketSpec)) -> Result<BucketSettings> {
        let mut spec = BucketSpec::cache(4096);
        change(&mut spec);
        spec.for_new("b", 3)
    }

    #[test]
    fn each_explicit_setting_overrides_one_default_of_a_cache() {
        #[track_caller]
        fn check(change: fn(&mut BucketSpec), effect: fn(&mut BucketSettings)) {
            let mut expected = BucketSettings {
                mode: Some(Mode::Lww),
                replicas: Some(3),
                durability: Some(Durability::Async),
                grace_ms: Some(300_000),
                max_bytes: Some(4096),
                evict: Some(true),
                ..BucketSettings::default()
            };
            effect(&mut expected);
            assert_eq!(cache(change).unwrap(), expected);
        }
        check(|_| (), |_| ());
        check(|s| s.evict = Some(false), |c| c.evict = Some(false));
        check(|s| s.max_bytes = Some(2048), |c| c.max_bytes = Some(2048));
        check(
            |s| s.durability = Some(Durability::Group),
            |c| c.durability = Some(Durability::Group),
        );
        check(
            |s| s.read_level = Some(Level::One),
            |c| c.read_level = Some(Level::One),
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
        check(|s| s.no_size_limit = true, "contradicts");
        check(
            |s| (s.no_ttl, s.ttl) = (true, Some(Duration::from_secs(1))),
            "contradicts",
        );
        check(
            |s| (s.cache, s.mode, s.evict) = (None, Some(Mode::Lww), Some(true)),
            "without a size limit",
        );
    }
}
