//! Buckets: namespaces with a policy.

use crate::level::Level;
use crate::limits::{BUCKET_NAME_LENGTH_MAX, REPLICAS_MAX};
use crate::names::named;
use crate::siblings::merges::Merge;
use serde::{Deserialize, Serialize};

named! {
    /// How a bucket handles concurrent writes to a key. It is fixed when the bucket is created.
    ///
    /// ```
    /// # use annulet_protocol::bucket::Mode;
    /// assert_eq!("strong".parse(), Ok(Mode::Strong));
    /// assert_eq!(Mode::ALL, [Mode::Lww, Mode::Siblings, Mode::Strong]);
    /// ```
    pub enum Mode {
        /// Last write wins: the write with the newest timestamp replaces the others.
        Lww = "lww",
        /// Concurrent values are kept as siblings until a client merges them.
        Siblings = "siblings",
        /// Operations on a key are linearizable.
        Strong = "strong",
    }
}

named! {
    /// When a replica acknowledges a write. It is fixed when the bucket is created.
    ///
    /// ```
    /// # use annulet_protocol::bucket::Durability;
    /// assert_eq!("async".parse(), Ok(Durability::Async));
    /// assert_eq!(Durability::Group.to_string(), "group");
    /// ```
    pub enum Durability {
        /// After the fsync of the write-ahead log. Concurrent writes share one fsync (group
        /// commit).
        Group = "group",
        /// Before the fsync of the write-ahead log, which happens every 10 milliseconds. A power
        /// loss can lose the latest writes.
        Async = "async",
    }
}

/// A bucket's name and policy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bucket {
    /// The number that the cluster assigned. It is never reused, even for a bucket that is
    /// recreated under the same name.
    pub number: u32,
    /// The name, 1 to 64 characters.
    pub name: String,
    /// How concurrent writes are handled.
    pub mode: Mode,
    /// The replication factor: the number of replicas of each key in each region, 1 to 7.
    pub replicas: u8,
    /// When a write is acknowledged.
    pub durability: Durability,
    /// The default consistency level of reads.
    #[serde(default = "default_level")]
    pub read_level: Level,
    /// The default consistency level of writes.
    #[serde(default = "default_level")]
    pub write_level: Level,
    /// The default TTL of values, in milliseconds. With `None`, they do not expire by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The built-in merge that reads apply in a `siblings` bucket. It cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merge: Option<Merge>,
}

fn default_level() -> Level {
    Level::Quorum
}

/// Checks that a bucket name is valid.
///
/// # Errors
/// If the name is empty or too long.
pub fn check_name(name: &str) -> Result<(), String> {
    let length = name.chars().count();
    if (1..=BUCKET_NAME_LENGTH_MAX).contains(&length) {
        Ok(())
    } else {
        Err(format!(
            "bucket name `{name}` has {length} characters; it must have 1 to \
             {BUCKET_NAME_LENGTH_MAX}"
        ))
    }
}

impl Bucket {
    /// A bucket with the defaults: last write wins, 3 replicas, `group`, quorum reads and writes.
    pub fn new(number: u32, name: &str) -> Self {
        Self {
            number,
            name: name.to_owned(),
            mode: Mode::Lww,
            replicas: 3,
            durability: Durability::Group,
            read_level: default_level(),
            write_level: default_level(),
            ttl_ms: None,
            merge: None,
        }
    }

    /// Checks that the name and the policy are valid.
    ///
    /// # Errors
    /// If a field is out of range, or is incompatible with the mode.
    pub fn validate(&self) -> Result<(), String> {
        let Self { name, replicas, .. } = self;
        check_name(name)?;
        if !(1..=REPLICAS_MAX).contains(&usize::from(*replicas)) {
            return Err(format!(
                "bucket `{name}` has replication factor {replicas}; it must be 1 to {REPLICAS_MAX}"
            ));
        }
        if self.mode == Mode::Strong && self.durability != Durability::Group {
            return Err(format!(
                "bucket `{name}` is strong, which requires durability `group`"
            ));
        }
        if self.merge.is_some() && self.mode != Mode::Siblings {
            return Err(format!(
                "bucket `{name}` has mode {}, which has no siblings to merge; omit `merge`, or use \
                 mode siblings",
                self.mode
            ));
        }
        if self.ttl_ms == Some(0) {
            return Err(format!(
                "bucket `{name}` has a TTL of zero; omit the TTL if values should not expire"
            ));
        }
        Ok(())
    }
}
