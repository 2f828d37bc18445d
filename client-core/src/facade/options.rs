//! Options in the plain types that the language bindings pass: names as strings, and durations and
//! times as floating-point milliseconds. This module validates and converts them. It defines no
//! defaults of its own for options that are unset.

use crate::admin::regions::or_all;
use crate::admin::{BucketMoveSpec, BucketSpec, buckets as policy};
use crate::options::{self, Context, Ttl};
use crate::scan;
use annulet_coordinator::OpId;
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::group::parse_separator;
use annulet_protocol::view::View;
use bytes::Bytes;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

/// Options for connecting a client, see [`crate::ConnectOptions`].
#[derive(Clone, Default, PartialEq)]
pub struct ConnectOptions {
    /// The profile's file.
    pub profile: Option<PathBuf>,
    /// An `annulet://` URL.
    pub url: Option<String>,
    /// Some nodes of the cluster, each `host:port`.
    pub seeds: Option<Vec<String>>,
    /// The cluster's CA certificate: a path or PEM text.
    pub ca: Option<String>,
    /// This client's certificate: a path or PEM text.
    pub cert: Option<String>,
    /// Its private key: a path or PEM text.
    pub key: Option<String>,
    /// Pairs of an advertised address and the address to dial instead.
    pub address_map: Option<Vec<(String, String)>>,
    /// Contact no node until the first call.
    pub lazy: bool,
    /// How long to retry connecting, in milliseconds, 1 to 600,000.
    pub connect_timeout_ms: Option<f64>,
    /// The default timeout of operations, in milliseconds, 1 to 600,000.
    pub timeout_ms: Option<f64>,
    /// The default consistency level of operations.
    pub level: Option<String>,
    /// The client's zone, in place of the profile's.
    pub zone: Option<String>,
    /// The client's region, in place of the profile's.
    pub region: Option<String>,
    /// See [`crate::Config::connections_max`].
    pub connections_max: Option<i64>,
    /// See [`crate::Config::idle_after`], in milliseconds; infinite: never close.
    pub idle_after_ms: Option<f64>,
    /// See [`crate::Config::check_one_in`].
    pub check_one_in: Option<i64>,
    /// See [`crate::Client::with_circuit_breaker`].
    pub circuit_breaker: bool,
    /// See [`crate::ConnectOptions::failover`].
    pub failover: bool,
}

/// Options of a watch, see [`crate::WatchOptions`].
#[derive(Clone, Copy, Debug, Default)]
pub struct WatchOptions<'a> {
    /// `quorum` or `local_quorum`.
    pub level: Option<&'a str>,
}

/// Options of a read, see [`crate::ReadOptions`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ReadOptions<'a> {
    /// The level's name.
    pub level: Option<&'a str>,
    /// How long the call may take, in milliseconds.
    pub timeout_ms: Option<f64>,
    /// See [`crate::ReadOptions::stale`].
    pub stale: bool,
}

/// Options of a write, see [`crate::WriteOptions`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteOptions<'a> {
    /// The level's name.
    pub level: Option<&'a str>,
    /// How long the call may take, in milliseconds.
    pub timeout_ms: Option<f64>,
    /// The value's TTL in milliseconds; infinite: it never expires.
    pub ttl_ms: Option<f64>,
    /// When the value expires, in milliseconds since the Unix epoch. Not with `ttl_ms`.
    pub expires_at_ms: Option<f64>,
    /// See [`crate::WriteOptions::keep_ttl`].
    pub keep_ttl: bool,
    /// See [`crate::WriteOptions::context`].
    pub context: Option<Bytes>,
}

/// Options of a scan, see [`crate::ScanOptions`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScanOptions<'a> {
    /// See [`crate::ScanOptions::keys_only`].
    pub keys_only: bool,
    /// See [`crate::ScanOptions::page_entries`].
    pub page_entries: Option<i64>,
    /// See [`crate::ScanOptions::cursor`].
    pub cursor: Option<String>,
    /// The level's name.
    pub level: Option<&'a str>,
    /// How long each request for a part of a page may take, in milliseconds.
    pub timeout_ms: Option<f64>,
    /// See [`crate::ScanOptions::prefix`].
    pub prefix: Option<Bytes>,
    /// See [`crate::ScanOptions::start_after`].
    pub start_after: Option<Bytes>,
    /// See [`crate::ScanOptions::reverse`].
    pub reverse: bool,
    /// See [`crate::ScanOptions::limit`]; at least 1.
    pub limit: Option<i64>,
}

/// Options of an increment, see [`crate::IncrementOptions`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct IncrementOptions {
    /// How long a new counter lives, in milliseconds; infinite: it never expires.
    pub ttl_ms: Option<f64>,
    /// When a new counter expires, in milliseconds since the Unix epoch. Not with `ttl_ms`.
    pub expires_at_ms: Option<f64>,
    /// How long the call may take, in milliseconds.
    pub timeout_ms: Option<f64>,
    /// See [`crate::IncrementOptions::must_exist`].
    pub must_exist: bool,
}

/// Options of a get that computes a missing value, see [`crate::FillOptions`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FillOptions {
    /// The value's TTL in milliseconds; infinite: it never expires.
    pub ttl_ms: Option<f64>,
    /// See [`crate::FillOptions::locks`].
    pub locks: Option<String>,
    /// See [`crate::FillOptions::wait`], in milliseconds; infinite: without limit.
    pub wait_ms: Option<f64>,
    /// The level's name.
    pub level: Option<String>,
    /// How long each read or write may take, in milliseconds.
    pub timeout_ms: Option<f64>,
}

/// Options of a lock, see [`crate::LockOptions`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LockOptions {
    /// How long to keep trying, in milliseconds; 0: one attempt; infinite: without limit.
    pub timeout_ms: Option<f64>,
}

/// The policy of a new bucket, see [`BucketSpec`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BucketOptions {
    /// The mode's name: `lww`, `siblings` or `strong`.
    pub mode: Option<String>,
    /// See [`crate::BucketOptions::replicas`].
    pub replicas: Option<i64>,
    /// `group` or `async`.
    pub durability: Option<String>,
    /// The level's name.
    pub read_level: Option<String>,
    /// The level's name.
    pub write_level: Option<String>,
    /// The default TTL in milliseconds; infinite: values never expire.
    pub ttl_ms: Option<f64>,
    /// The merge's name: `union`, `max`, `counter` or `lww`.
    pub merge: Option<String>,
    /// The grace period in milliseconds, see [`crate::Client::create_bucket_with_grace`].
    pub grace_ms: Option<f64>,
    /// See [`BucketSpec::max_bytes`].
    pub max_bytes: Option<f64>,
    /// See [`BucketSpec::evict`].
    pub evict: Option<bool>,
    /// A size in bytes, which also selects the defaults of a cache.
    pub cache: Option<f64>,
    /// See [`BucketSpec::regions`].
    pub regions: Option<Vec<String>>,
    /// See [`BucketSpec::if_absent`].
    pub if_absent: bool,
    /// See [`BucketSpec::group_by`].
    pub group_by: Option<String>,
    /// See [`BucketSpec::group_max_bytes`].
    pub group_max_bytes: Option<f64>,
}

/// Changes to a bucket's policy, see [`crate::BucketChanges`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BucketChanges {
    /// The level's name.
    pub read_level: Option<String>,
    /// The level's name.
    pub write_level: Option<String>,
    /// The default TTL in milliseconds; infinite: values never expire.
    pub ttl_ms: Option<f64>,
    /// The grace period in milliseconds, see [`crate::Client::create_bucket_with_grace`].
    pub grace_ms: Option<f64>,
    /// The size limit in bytes. Infinity removes it.
    pub max_bytes: Option<f64>,
    /// See [`crate::BucketChanges::evict`].
    pub evict: Option<bool>,
    /// See [`crate::Client::set_bucket_regions`].
    pub regions: Option<Vec<String>>,
    /// The separator that the bucket must already have, see [`BucketSpec::group_by`].
    pub group_by: Option<String>,
    /// See [`BucketSpec::group_max_bytes`].
    pub group_max_bytes: Option<f64>,
}

/// Where to move a bucket, see [`BucketMoveSpec`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BucketMoveOptions {
    /// See [`BucketMoveSpec::replicas`].
    pub replicas: Option<i64>,
    /// The new home regions. An empty list means every region, as in [`BucketChanges`].
    pub regions: Option<Vec<String>>,
}

/// The policy of an existing bucket, see [`crate::BucketPolicy`].
#[derive(Clone, Debug, PartialEq)]
pub struct BucketPolicy {
    /// Its name.
    pub name: String,
    /// The mode's name.
    pub mode: String,
    /// The replication factor per region.
    pub replicas: u8,
    /// `group` or `async`.
    pub durability: String,
    /// The default consistency level of reads.
    pub read_level: String,
    /// The default consistency level of writes.
    pub write_level: String,
    /// The default TTL in milliseconds; `None`: values never expire.
    pub ttl_ms: Option<u64>,
    /// The built-in merge's name; `None`: siblings remain until the application merges them.
    pub merge: Option<String>,
    /// The grace period in milliseconds, see [`crate::Client::create_bucket_with_grace`].
    pub grace_ms: u64,
    /// The size limit in bytes, if there is one.
    pub max_bytes: Option<u64>,
    /// Whether the bucket evicts values at its limit. Otherwise the limit is a quota.
    pub evict: bool,
    /// The home regions. Empty if the bucket is stored in every region.
    pub regions: Vec<String>,
    /// The separator of the bucket's key groups, if it has any.
    pub group_by: Option<String>,
    /// The limit of each group in bytes, if the bucket has groups.
    pub group_max_bytes: Option<u64>,
}

impl ReadOptions<'_> {
    pub(super) fn read(self) -> Result<options::ReadOptions> {
        Ok(options::ReadOptions {
            level: parsed(self.level)?,
            timeout: timeout(self.timeout_ms)?,
            stale: self.stale,
        })
    }
}

impl WriteOptions<'_> {
    /// Its errors have the outcome `NotApplied`.
    pub(super) fn read(self) -> Result<options::WriteOptions> {
        self.try_read()
            .map_err(|error| error.with_outcome(Outcome::NotApplied))
    }

    fn try_read(self) -> Result<options::WriteOptions> {
        let ttl = match (self.ttl_ms, self.expires_at_ms) {
            (None, None) => Ttl::Bucket,
            (Some(ms), None) => ttl(ms)?,
            (None, Some(at_ms)) => Ttl::Until(system_time(at_ms)?),
            (Some(_), Some(_)) => {
                let why = "both a TTL and an expiry time were given: pass only one";
                return Err(invalid(why.into()));
            }
        };
        Ok(options::WriteOptions {
            level: parsed(self.level)?,
            timeout: timeout(self.timeout_ms)?,
            ttl,
            keep_ttl: self.keep_ttl,
            context: self.context.map(Context::from_bytes),
        })
    }
}

impl ScanOptions<'_> {
    pub(super) fn read(self) -> Result<scan::ScanOptions> {
        let default = scan::ScanOptions::default();
        Ok(scan::ScanOptions {
            keys_only: self.keys_only,
            page_entries: match self.page_entries {
                Some(entries) => whole("page size", entries, 1)?,
                None => default.page_entries,
            },
            cursor: self.cursor,
            level: parsed(self.level)?,
            timeout: timeout(self.timeout_ms)?,
            prefix: self.prefix.unwrap_or_default(),
            start_after: self.start_after,
            reverse: self.reverse,
            limit: self
                .limit
                .map(|limit| whole("limit", limit, 1))
                .transpose()?,
        })
    }
}

impl IncrementOptions {
    pub(super) fn read(self) -> Result<crate::IncrementOptions> {
        let write = WriteOptions {
            timeout_ms: self.timeout_ms,
            ttl_ms: self.ttl_ms,
            expires_at_ms: self.expires_at_ms,
            ..WriteOptions::default()
        };
        let write = write.read()?;
        Ok(crate::IncrementOptions {
            ttl: write.ttl,
            timeout: write.timeout,
            must_exist: self.must_exist,
        })
    }
}

impl FillOptions {
    pub(super) fn read(self) -> Result<crate::FillOptions> {
        Ok(crate::FillOptions {
            ttl: self.ttl_ms.map(ttl).transpose()?.unwrap_or_default(),
            level: parsed(self.level.as_deref())?,
            timeout: timeout(self.timeout_ms)?,
            locks: self.locks,
            wait: self.wait_ms.map(|ms| duration("wait", ms)).transpose()?,
        })
    }
}

impl LockOptions {
    pub(super) fn read(self, ttl_ms: f64) -> Result<(Duration, crate::LockOptions)> {
        let refused = |error: Error| error.with_outcome(Outcome::NotApplied);
        let timeout = timeout(self.timeout_ms).map_err(refused)?;
        let ttl = duration("lock TTL", ttl_ms).map_err(refused)?;
        Ok((ttl, crate::LockOptions { timeout }))
    }
}

impl BucketOptions {
    pub(super) fn read(&self) -> Result<BucketSpec> {
        let replicas = self
            .replicas
            .map(|given| whole("number of replicas", given, 1));
        // Every field is listed, so that a new one cannot be left out of the bindings.
        Ok(BucketSpec {
            mode: parsed(self.mode.as_deref())?.or(Some(Mode::Lww)),
            replicas: replicas.transpose()?,
            durability: parsed(self.durability.as_deref())?,
            read_level: parsed(self.read_level.as_deref())?,
            write_level: parsed(self.write_level.as_deref())?,
            ttl: match self.ttl_ms.map(ttl).transpose()? {
                Some(Ttl::After(ttl)) => Some(ttl),
                Some(Ttl::Bucket | Ttl::Never | Ttl::Until(_)) | None => None,
            },
            merge: parsed(self.merge.as_deref())?,
            grace: grace(self.grace_ms)?,
            max_bytes: size_limit(self.max_bytes)?,
            evict: self.evict,
            cache: size_limit(self.cache)?,
            regions: self.regions.clone().unwrap_or_default(),
            if_absent: self.if_absent,
            no_ttl: false,
            no_size_limit: false,
            group_by: separator(self.group_by.as_deref())?,
            group_max_bytes: group_limit(self.group_max_bytes)?,
        })
    }
}

impl BucketChanges {
    pub(super) fn read(&self) -> Result<BucketSpec> {
        let changes = policy::BucketChanges {
            ttl: self.ttl_ms.map(ttl).transpose()?.unwrap_or_default(),
            read_level: parsed(self.read_level.as_deref())?,
            write_level: parsed(self.write_level.as_deref())?,
            grace: grace(self.grace_ms)?,
            max_bytes: match self.max_bytes {
                Some(f64::INFINITY) => Some(None),
                bytes => size_limit(bytes)?.map(Some),
            },
            evict: self.evict,
        };
        Ok(BucketSpec {
            regions: self.regions.as_deref().map(or_all).unwrap_or_default(),
            group_by: separator(self.group_by.as_deref())?,
            group_max_bytes: group_limit(self.group_max_bytes)?,
            ..(&changes).try_into()?
        })
    }
}

impl BucketMoveOptions {
    pub(super) fn read(&self) -> Result<BucketMoveSpec> {
        let refused = |error: Error| error.with_outcome(Outcome::NotApplied);
        let replicas = self
            .replicas
            .map(|given| whole::<u8>("number of replicas", given, 1));
        Ok(BucketMoveSpec {
            replicas: replicas.transpose().map_err(refused)?,
            regions: self.regions.as_deref().map(or_all).unwrap_or_default(),
        })
    }
}

impl BucketPolicy {
    pub(super) fn of(bucket: Bucket, view: &View) -> Self {
        let limit = view.size_limit(bucket.number);
        let groups = view.groups(bucket.number);
        Self {
            max_bytes: limit.map(|limit| limit.max_bytes),
            evict: limit.is_some_and(|limit| limit.evict),
            grace_ms: view.grace_ms(bucket.number),
            regions: view.bucket_regions(bucket.number).to_vec(),
            group_by: groups.map(|groups| groups.separator.into()),
            group_max_bytes: groups.map(|groups| groups.max_bytes),
            name: bucket.name,
            mode: bucket.mode.to_string(),
            replicas: bucket.replicas,
            durability: bucket.durability.to_string(),
            read_level: bucket.read_level.to_string(),
            write_level: bucket.write_level.to_string(),
            ttl_ms: bucket.ttl_ms,
            merge: bucket.merge.map(|merge| merge.to_string()),
        }
    }
}

/// Parses the op id that an error reported for a write with an unknown outcome.
///
/// # Errors
/// `InvalidInput` if the text is not an op id.
pub fn op_id(text: &str) -> Result<OpId> {
    text.parse().map_err(invalid)
}

pub(super) fn parsed<T: FromStr<Err = String>>(given: Option<&str>) -> Result<Option<T>> {
    given.map(|text| text.parse().map_err(invalid)).transpose()
}

/// Converts an integer of at least `least`. The core may enforce a lower maximum than `T`'s.
pub(super) fn whole<T: TryFrom<i64>>(what: &str, given: i64, least: i64) -> Result<T> {
    let number = T::try_from(given).ok().filter(|_| given >= least);
    number.ok_or_else(|| {
        if given < least {
            invalid(format!(
                "invalid {what} {given}: it must be at least {least}"
            ))
        } else {
            invalid(format!("invalid {what} {given}: it is too large"))
        }
    })
}

pub(super) fn timeout(ms: Option<f64>) -> Result<Option<Duration>> {
    ms.map(|ms| duration("timeout", ms)).transpose()
}

fn grace(ms: Option<f64>) -> Result<Option<Duration>> {
    ms.map(|ms| duration("grace period", ms)).transpose()
}

fn size_limit(bytes: Option<f64>) -> Result<Option<u64>> {
    bytes.map(|bytes| size("size limit", bytes)).transpose()
}

fn separator(text: Option<&str>) -> Result<Option<char>> {
    text.map(parse_separator).transpose().map_err(invalid)
}

fn group_limit(bytes: Option<f64>) -> Result<Option<u64>> {
    bytes.map(|bytes| size("group limit", bytes)).transpose()
}

/// A number of bytes. The core checks its range.
pub(super) fn size(what: &str, bytes: f64) -> Result<u64> {
    if bytes >= 0.0 && bytes.fract() == 0.0 {
        return Ok(bytes as u64);
    }
    Err(invalid(format!(
        "invalid {what} of {bytes} bytes: it must be a positive integer"
    )))
}

fn ttl(ms: f64) -> Result<Ttl> {
    if ms == f64::INFINITY {
        Ok(Ttl::Never)
    } else {
        Ok(Ttl::After(duration("TTL", ms)?))
    }
}

/// Converts milliseconds; infinity becomes `Duration::MAX`. The core checks the range.
pub(super) fn duration(what: &str, ms: f64) -> Result<Duration> {
    match Duration::try_from_secs_f64(ms / 1e3) {
        Ok(duration) => Ok(duration),
        Err(_) if ms > 0.0 => Ok(Duration::MAX),
        Err(_) => Err(invalid(format!(
            "invalid {what} of {ms} ms: it must be positive"
        ))),
    }
}

/// Refuses the dates that a time in the wrong unit gives.
fn system_time(at_ms: f64) -> Result<u64> {
    const YEAR_1974_MS: f64 = 126_230_400_000.0;
    // A day later, when that year has begun in every time zone.
    const YEAR_10000_MS: f64 = 253_402_387_200_000.0;
    let advice = if at_ms == 0.0 || (YEAR_1974_MS..YEAR_10000_MS).contains(&at_ms) {
        return Ok(at_ms as u64);
    } else if at_ms >= YEAR_10000_MS {
        "it is after the year 9999: pass seconds since 1970 as `expires_at`, milliseconds as \
         `expiresAtMs`, or an infinite TTL for a value that never expires"
    } else if at_ms > 0.0 {
        "it is before 1974: pass milliseconds since 1970 as `expiresAtMs`, seconds as \
         `expires_at`, a duration as a TTL, or 0 for a value that has expired"
    } else {
        "it must be 0, or a time in the years 1974 to 9999"
    };
    Err(invalid(format!(
        "invalid expiry time of {at_ms} ms since 1970: {advice}"
    )))
}

fn invalid(why: String) -> Error {
    Error::new(ErrorKind::InvalidInput, why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::level::Level;

    #[test]
    fn options_are_parsed_and_omitted_ones_get_defaults() {
        assert_eq!(
            ReadOptions::default().read(),
            Ok(options::ReadOptions::default())
        );
        assert_eq!(
            WriteOptions::default().read(),
            Ok(options::WriteOptions::default())
        );
        assert_eq!(
            ScanOptions::default().read(),
            Ok(scan::ScanOptions::default())
        );
        assert_eq!(BucketChanges::default().read(), Ok(BucketSpec::default()));
        let policy = BucketSpec::new(Mode::Lww);
        assert_eq!(BucketOptions::default().read(), Ok(policy));
        let given = WriteOptions {
            level: Some("r=2,w=3"),
            timeout_ms: Some(0.5),
            ttl_ms: Some(f64::INFINITY),
            context: Some(Bytes::from_static(b"seen")),
            ..WriteOptions::default()
        };
        let read = options::WriteOptions {
            keep_ttl: false,
            level: Some(Level::Explicit { read: 2, write: 3 }),
            timeout: Some(Duration::from_micros(500)),
            ttl: Ttl::Never,
            context: Some(Context::from_bytes("seen")),
        };
        assert_eq!(given.read(), Ok(read));
        let until = WriteOptions {
            expires_at_ms: Some(1_700_000_000_000.0),
            ..WriteOptions::default()
        };
        let read = until.read().map(|read| read.ttl);
        assert_eq!(read, Ok(Ttl::Until(1_700_000_000_000)));
    }

    #[test]
    fn invalid_options_are_rejected_as_not_applied() {
        let none = WriteOptions::default;
        let wrong = [
            WriteOptions {
                level: Some("most"),
                ..none()
            },
            WriteOptions {
                timeout_ms: Some(-1.0),
                ..none()
            },
            WriteOptions {
                timeout_ms: Some(f64::NAN),
                ..none()
            },
            WriteOptions {
                ttl_ms: Some(-1.0),
                ..none()
            },
            WriteOptions {
                ttl_ms: Some(f64::NEG_INFINITY),
                ..none()
            },
            WriteOptions {
                expires_at_ms: Some(-1.0),
                ..none()
            },
            WriteOptions {
                expires_at_ms: Some(1e300),
                ..none()
            },
            WriteOptions {
                expires_at_ms: Some(f64::NAN),
                ..none()
            },
            WriteOptions {
                ttl_ms: Some(1.0),
                expires_at_ms: Some(0.0),
                ..none()
            },
        ];
        for options in wrong {
            let error = options.clone().read().expect_err("the options are invalid");
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{options:?}");
            assert_eq!(error.outcome(), Some(Outcome::NotApplied), "{options:?}");
        }
        let mode = BucketOptions {
            mode: Some("weak".into()),
            ..BucketOptions::default()
        };
        assert!(mode.read().is_err());
        for replicas in [0, -1, 256, i64::MAX] {
            let replicas = BucketOptions {
                replicas: Some(replicas),
                ..BucketOptions::default()
            };
            assert!(replicas.read().is_err(), "{replicas:?}");
        }
        let page = ScanOptions {
            page_entries: Some(-1),
            ..ScanOptions::default()
        };
        assert!(page.read().is_err());
        assert!(op_id("nobody").is_err());
    }

    #[test]
    fn a_move_keeps_omitted_regions_and_reads_an_empty_list_as_all() {
        let omitted = BucketMoveOptions::default();
        assert_eq!(omitted.read(), Ok(BucketMoveSpec::default()));
        let empty = BucketMoveOptions {
            regions: Some(Vec::new()),
            ..omitted
        };
        let regions = empty.read().map(|spec| spec.regions);
        assert_eq!(regions, Ok(vec![String::from("all")]));
    }

    #[test]
    fn out_of_range_expiry_error_states_the_value_in_milliseconds() {
        // Milliseconds passed where Python expects seconds are thousands of years away.
        let late = WriteOptions {
            expires_at_ms: Some(1.7e21),
            ..WriteOptions::default()
        };
        let error = late.read().expect_err("the expiry is out of range");
        let expected = "expiry time of 1700000000000000000000 ms since 1970";
        assert!(error.message().contains(expected), "{error}");
    }
}
