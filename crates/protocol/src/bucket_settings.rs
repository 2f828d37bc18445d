//! The one type in which commands carry a bucket's settings.
//!
//! A new setting is a new field, and needs no new command. An older node would ignore the field, so
//! it must be refused until the cluster is at a new [feature level](crate::features).

use crate::bounded;
use crate::bucket::{Bucket, Durability, Mode};
use crate::group::{BucketGroups, GROUP_BYTES_DEFAULT};
use crate::level::Level;
use crate::limits::REGIONS_MAX;
use crate::siblings::merges::Merge;
use serde::{Deserialize, Serialize};

/// Any of a bucket's settings. An omitted one gets its default in a new bucket, and keeps its value
/// in an existing one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketSettings {
    /// How concurrent writes are handled. It is fixed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
    /// The replication factor in each region. Only a move changes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// When a write is acknowledged. It is fixed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durability: Option<Durability>,
    /// The built-in merge of a `siblings` bucket. It is fixed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merge: Option<Merge>,
    /// The default consistency level of reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_level: Option<Level>,
    /// The default consistency level of writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_level: Option<Level>,
    /// The default TTL, in milliseconds. 0 removes that of an existing bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The grace period, in milliseconds. Turning eviction on without one shortens it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_ms: Option<u64>,
    /// The size limit, in bytes. 0 removes that of an existing bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// Whether the bucket evicts at its size limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evict: Option<bool>,
    /// The home regions, or [`CURRENT`](crate::regions::CURRENT) or [`ALL`](crate::regions::ALL).
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<REGIONS_MAX, _, _>"
    )]
    pub regions: Vec<String>,
    /// The separator of [key groups](crate::group). It is fixed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group_by: Option<char>,
    /// The limit of each group, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group_max_bytes: Option<u64>,
}

impl BucketSettings {
    /// Whether they set or remove the size limit, or say how it is enforced.
    pub fn has_size_limit(&self) -> bool {
        self.max_bytes.is_some() || self.evict.is_some()
    }

    /// The policy of a new bucket with these settings.
    pub fn new_bucket(&self, number: u32, name: &str) -> Bucket {
        let default = Bucket::new(number, name);
        Bucket {
            mode: self.mode.unwrap_or(default.mode),
            replicas: self.replicas.unwrap_or(default.replicas),
            durability: self.durability.unwrap_or(default.durability),
            read_level: self.read_level.unwrap_or(default.read_level),
            write_level: self.write_level.unwrap_or(default.write_level),
            ttl_ms: self.ttl_ms,
            merge: self.merge,
            ..default
        }
    }

    /// The groups of a new bucket with these settings.
    ///
    /// # Errors
    /// If the separator or the limit is invalid, or there is a limit without a separator.
    pub fn new_groups(&self, bucket: &Bucket) -> Result<Option<BucketGroups>, String> {
        let groups = self.group_by.map(|separator| BucketGroups {
            number: bucket.number,
            separator,
            max_bytes: GROUP_BYTES_DEFAULT,
        });
        self.changed_groups(bucket, groups)
    }

    /// The groups of an existing bucket after these settings.
    ///
    /// # Errors
    /// As [`BucketSettings::new_groups`], and if the separator would change.
    pub fn changed_groups(
        &self,
        Bucket { name, .. }: &Bucket,
        current: Option<BucketGroups>,
    ) -> Result<Option<BucketGroups>, String> {
        if self.group_by.is_some() && self.group_by != current.map(|groups| groups.separator) {
            return Err(format!(
                "the group separator of bucket `{name}` cannot be changed, because it decides \
                 where keys are stored: create another bucket, and export and import the keys"
            ));
        }
        match (current, self.group_max_bytes) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(format!(
                "bucket `{name}` has no group separator, so it cannot have a group limit"
            )),
            (Some(mut groups), max_bytes) => {
                groups.max_bytes = max_bytes.unwrap_or(groups.max_bytes);
                groups.check().map(|()| Some(groups))
            }
        }
    }

    /// Checks that the fixed settings are either omitted or those of an existing bucket.
    ///
    /// # Errors
    /// Names a setting that differs.
    pub fn check_fixed(&self, bucket: &Bucket) -> Result<(), String> {
        let setting = if self.mode.is_some_and(|mode| mode != bucket.mode) {
            "mode"
        } else if self.replicas.is_some_and(|count| count != bucket.replicas) {
            return Err(format!(
                "changing the replication factor of bucket `{}` moves data: use `annulet bucket \
                 move`",
                bucket.name
            ));
        } else if self.durability.is_some_and(|one| one != bucket.durability) {
            "durability"
        } else if self.merge.is_some() && self.merge != bucket.merge {
            "merge"
        } else {
            return Ok(());
        };
        Err(format!(
            "the {setting} of bucket `{}` cannot be changed",
            bucket.name
        ))
    }
}

/// Gives settings to a new or an existing bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigureBucket {
    /// The bucket's name.
    pub name: String,
    /// The number of an existing bucket, so that one that was recreated meanwhile is not affected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u32>,
    /// The settings, which take effect together or not at all.
    pub settings: BucketSettings,
}

/// The creation of a bucket with this policy. The cluster assigns its number.
impl From<Bucket> for ConfigureBucket {
    fn from(bucket: Bucket) -> Self {
        Self {
            name: bucket.name,
            number: None,
            settings: BucketSettings {
                mode: Some(bucket.mode),
                replicas: Some(bucket.replicas),
                durability: Some(bucket.durability),
                merge: bucket.merge,
                read_level: Some(bucket.read_level),
                write_level: Some(bucket.write_level),
                ttl_ms: bucket.ttl_ms,
                ..BucketSettings::default()
            },
        }
    }
}
