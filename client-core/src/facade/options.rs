//! The options of the calls that have a direct path, in plain types: names as strings, and
//! durations and times as floating-point milliseconds. This module validates and converts them.

use crate::options::{self, Context, Ttl};
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::view::View;
use bytes::Bytes;
use std::str::FromStr;
use std::time::Duration;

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
        Ok(options::WriteOptions {
            ttl: expiry(self.ttl_ms, self.expires_at_ms).map_err(not_applied)?,
            level: parsed(self.level).map_err(not_applied)?,
            timeout: timeout(self.timeout_ms).map_err(not_applied)?,
            keep_ttl: self.keep_ttl,
            context: self.context.map(Context::from_bytes),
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

pub(super) fn not_applied(error: Error) -> Error {
    error.with_outcome(Outcome::NotApplied)
}

pub(super) fn expiry(ttl_ms: Option<f64>, expires_at_ms: Option<f64>) -> Result<Ttl> {
    match (ttl_ms, expires_at_ms) {
        (None, None) => Ok(Ttl::Bucket),
        (Some(ms), None) => ttl(ms),
        (None, Some(at_ms)) => system_time(at_ms).map(Ttl::Until),
        (Some(_), Some(_)) => {
            let why = "both a TTL and an expiry time were given: pass only one";
            Err(invalid(why.into()))
        }
    }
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

/// A number of bytes. The core checks its range.
pub(super) fn size(what: &str, bytes: f64) -> Result<u64> {
    if bytes >= 0.0 && bytes.fract() == 0.0 {
        return Ok(bytes as u64);
    }
    Err(invalid(format!(
        "invalid {what} of {bytes} bytes: it must be a positive integer"
    )))
}

pub(super) fn ttl(ms: f64) -> Result<Ttl> {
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

pub(super) fn invalid(why: String) -> Error {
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
