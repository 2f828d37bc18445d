//! The arguments of a call in plain types, and their conversion to the client's options. It defines
//! no defaults of its own for those that are unset.

use super::fields::fields;
use super::options::{ReadOptions, WriteOptions};
use super::options::{duration, expiry, invalid, not_applied, parsed, size, timeout, ttl, whole};
use crate::admin::regions::or_all;
use crate::admin::{BucketMoveSpec, BucketSpec, buckets as policy};
use crate::options::{self, Ttl};
use crate::scan;
use annulet_coordinator::{OpId, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::group::parse_separator;
use bytes::Bytes;
use std::time::Duration;

fields! {
    /// The arguments and options of every call. A call ignores those of other calls.
    ///
    /// The options are those of [`crate::ReadOptions`], [`crate::WriteOptions`],
    /// [`crate::IncrementOptions`], [`crate::LockOptions`], [`crate::FillOptions`],
    /// [`crate::ScanOptions`], [`BucketSpec`] and [`BucketMoveSpec`]. An infinite TTL never
    /// expires, and an infinite `wait_ms` or timeout of a lock has no limit.
    #[derive(Clone, Debug, Default, PartialEq)]
    #[allow(missing_docs, reason = "the client's option structs document the fields")]
    pub struct Request {
        /// The key, or the name of a lock.
        pub key: Option<Bytes> => Key,
        pub timeout_ms: Option<f64> => Duration,
        pub level: Option<String> => Text,
        pub stale: bool => Flag,
        pub value: Option<Bytes> => Value,
        pub ttl_ms: Option<f64> => Duration,
        /// Not with `ttl_ms`.
        pub expires_at_ms: Option<f64> => Time,
        pub keep_ttl: bool => Flag,
        pub context: Option<Bytes> => Binary,
        pub version: Option<String> => Text,
        pub by: Option<i64> => Amount,
        pub must_exist: bool => Flag,
        pub locks: Option<String> => Text,
        pub wait_ms: Option<f64> => Duration,
        pub op_id: Option<String> => Text,
        pub group: Option<Bytes> => Key,
        pub across_groups: bool => Flag,
        pub prefix: Option<Bytes> => Key,
        pub start_after: Option<Bytes> => Key,
        pub keys_only: bool => Flag,
        pub reverse: bool => Flag,
        pub limit: Option<i64> => Integer,
        pub page_entries: Option<i64> => Integer,
        pub cursor: Option<String> => Text,
        /// The name of a bucket.
        pub name: Option<String> => Text,
        pub mode: Option<String> => Text,
        pub replicas: Option<i64> => Integer,
        pub durability: Option<String> => Text,
        pub read_level: Option<String> => Text,
        pub write_level: Option<String> => Text,
        pub merge: Option<String> => Text,
        pub grace_ms: Option<f64> => Duration,
        /// In a change, infinity removes the limit.
        pub max_bytes: Option<f64> => Size,
        pub evict: Option<bool> => OptionalFlag,
        pub cache: Option<f64> => Size,
        /// An empty list means every region.
        pub regions: Option<Vec<String>> => Texts,
        pub if_absent: bool => Flag,
        pub group_by: Option<String> => Text,
        pub group_max_bytes: Option<f64> => Size,
    }
}

impl Request {
    pub(super) fn reading(&self) -> Result<options::ReadOptions> {
        let options = ReadOptions {
            level: self.level.as_deref(),
            timeout_ms: self.timeout_ms,
            stale: self.stale,
        };
        options.read()
    }

    pub(super) fn writing(&self) -> Result<options::WriteOptions> {
        let options = WriteOptions {
            level: self.level.as_deref(),
            timeout_ms: self.timeout_ms,
            ttl_ms: self.ttl_ms,
            expires_at_ms: self.expires_at_ms,
            keep_ttl: self.keep_ttl,
            context: self.context.clone(),
        };
        options.read()
    }

    pub(super) fn counting(&self) -> Result<crate::IncrementOptions> {
        Ok(crate::IncrementOptions {
            ttl: expiry(self.ttl_ms, self.expires_at_ms).map_err(not_applied)?,
            timeout: timeout(self.timeout_ms).map_err(not_applied)?,
            must_exist: self.must_exist,
        })
    }

    pub(super) fn locking(&self) -> Result<(Duration, crate::LockOptions)> {
        let timeout = timeout(self.timeout_ms).map_err(not_applied)?;
        let ttl = duration("lock TTL", self.ttl_ms.unwrap_or_default()).map_err(not_applied)?;
        Ok((ttl, crate::LockOptions { timeout }))
    }

    pub(super) fn operation(&self) -> Result<OpId> {
        let text = self.op_id.as_deref().unwrap_or_default();
        text.parse().map_err(invalid)
    }

    pub(super) fn scanning(self) -> Result<scan::ScanOptions> {
        let default = scan::ScanOptions::default();
        Ok(scan::ScanOptions {
            keys_only: self.keys_only,
            page_entries: match self.page_entries {
                Some(entries) => whole("page size", entries, 1)?,
                None => default.page_entries,
            },
            cursor: self.cursor,
            level: parsed(self.level.as_deref())?,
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

    pub(super) fn filling(self) -> Result<crate::FillOptions> {
        Ok(crate::FillOptions {
            ttl: self.ttl_ms.map(ttl).transpose()?.unwrap_or_default(),
            level: parsed(self.level.as_deref())?,
            timeout: timeout(self.timeout_ms)?,
            locks: self.locks,
            wait: self.wait_ms.map(|ms| duration("wait", ms)).transpose()?,
        })
    }

    pub(super) fn creating(&self) -> Result<BucketSpec> {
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

    pub(super) fn changing(&self) -> Result<BucketSpec> {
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

    pub(super) fn moving(&self) -> Result<BucketMoveSpec> {
        let replicas = self
            .replicas
            .map(|given| whole::<u8>("number of replicas", given, 1));
        Ok(BucketMoveSpec {
            replicas: replicas.transpose().map_err(not_applied)?,
            regions: self.regions.as_deref().map(or_all).unwrap_or_default(),
        })
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_options_get_the_clients_defaults() {
        let none = Request::default();
        assert_eq!(none.changing(), Ok(BucketSpec::default()));
        assert_eq!(none.creating(), Ok(BucketSpec::new(Mode::Lww)));
        assert_eq!(none.moving(), Ok(BucketMoveSpec::default()));
        assert_eq!(none.scanning(), Ok(scan::ScanOptions::default()));
    }

    #[test]
    fn invalid_options_are_rejected() {
        let wrong = Request {
            mode: Some("weak".into()),
            op_id: Some("malformed".into()),
            page_entries: Some(-1),
            ..Request::default()
        };
        assert!(wrong.creating().is_err());
        assert!(wrong.operation().is_err());
        assert!(wrong.scanning().is_err());
        for replicas in [0, -1, 256, i64::MAX] {
            let replicas = Request {
                replicas: Some(replicas),
                ..Request::default()
            };
            assert!(replicas.creating().is_err(), "{replicas:?}");
        }
    }

    #[test]
    fn a_move_reads_an_empty_list_as_all_regions() {
        let empty = Request {
            regions: Some(Vec::new()),
            ..Request::default()
        };
        let regions = empty.moving().map(|spec| spec.regions);
        assert_eq!(regions, Ok(vec![String::from("all")]));
    }
}
