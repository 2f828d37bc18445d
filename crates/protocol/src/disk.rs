//! A node's disk space, and how much of it each kind of write may use.

use serde::{Deserialize, Serialize};

/// A measurement of the filesystem that holds a node's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DiskSpace {
    /// Its used and free bytes together.
    pub total_bytes: u64,
    /// The bytes that the node can still write.
    pub free_bytes: u64,
    /// The free space below which the node refuses new values.
    pub reserve_bytes: u64,
    /// The bytes that it can take before it counts as filling up or full.
    pub spare_bytes: u64,
    /// The approximate size of the node's data.
    pub stored_bytes: u64,
}

impl DiskSpace {
    /// A disk without data, which counts as filling up once `soft_percent` of it is used.
    #[doc(hidden)]
    pub fn new(total_bytes: u64, free_bytes: u64, reserve_bytes: u64, soft_percent: u32) -> Self {
        let above_soft = total_bytes / 100 * u64::from(100u32.saturating_sub(soft_percent));
        Self {
            total_bytes,
            free_bytes,
            reserve_bytes,
            spare_bytes: free_bytes.saturating_sub(above_soft.max(reserve_bytes)),
            stored_bytes: 0,
        }
    }

    /// The bytes that moves and restores may still add. They stop half a reserve before clients
    /// would be refused, which leaves space for the compactions that follow them.
    pub fn headroom_bytes(&self) -> u64 {
        let kept = self.reserve_bytes.saturating_add(self.reserve_bytes / 2);
        self.free_bytes.saturating_sub(kept)
    }

    /// Whether the node can catch up on ranges that it already holds. Moves that free space wait
    /// for that, so it may use more of the reserve than repairs can. Compaction needs the rest.
    #[doc(hidden)]
    pub fn can_catch_up(&self) -> bool {
        self.free_bytes >= self.reserve_bytes / 8 * 3
    }
}
