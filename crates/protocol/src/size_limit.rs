//! A bucket's size limit.

use crate::bucket::{Bucket, Mode};
use crate::message::is_false;
use serde::{Deserialize, Serialize};

/// The smallest limit, in bytes.
pub const BYTES_MIN: u64 = 1 << 10;
/// The largest limit, in bytes: the largest integer that JavaScript represents exactly.
pub const BYTES_MAX: u64 = (1 << 53) - 1;
/// The default grace period of an evicting bucket, in milliseconds. Each eviction leaves a header
/// for that long.
pub const EVICTING_GRACE_MS: u64 = 5 * 60_000;

/// A limit on the bytes of the keys and values in one copy of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SizeLimit {
    /// The limit, in bytes.
    pub max_bytes: u64,
    /// Whether the bucket evicts values at the limit. Otherwise the limit is a quota, and writes
    /// that grow the bucket fail.
    #[serde(default, skip_serializing_if = "is_false")]
    pub evict: bool,
}

impl SizeLimit {
    /// A limit that is enforced by eviction, or else as a quota.
    pub fn new(max_bytes: u64, evict: bool) -> Self {
        Self { max_bytes, evict }
    }

    /// Checks that a bucket can have this limit.
    ///
    /// # Errors
    /// States the allowed range, or the mode that eviction requires.
    #[doc(hidden)]
    pub fn check(&self, Bucket { name, mode, .. }: &Bucket) -> Result<(), String> {
        if !(BYTES_MIN..=BYTES_MAX).contains(&self.max_bytes) {
            return Err(format!(
                "a size limit of {} bytes is out of range; it must be at least 1 KiB and less than \
                 8 PiB",
                self.max_bytes
            ));
        }
        if self.evict && *mode != Mode::Lww {
            return Err(format!(
                "bucket `{name}` has mode {mode}, but eviction requires mode lww; a size limit \
                 without eviction is a quota, which every mode supports"
            ));
        }
        Ok(())
    }
}

/// A bucket's limit, in an epoch record or a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketLimit {
    /// The bucket's number.
    pub number: u32,
    /// `None` removes the limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<SizeLimit>,
}
