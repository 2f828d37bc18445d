//! The keys that a scan selects, and the order in which it reaches them.

use super::position;
use crate::error::{Error, ErrorKind, Result};
use annulet_protocol::group::KeyHasher;
use annulet_protocol::hash::KeyHash;
use bytes::Bytes;
use std::cmp::Ordering;

/// The order of a scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// The whole bucket, by position.
    #[default]
    Ring,
    /// One group, by key.
    Ascending,
    /// One group, from its last key.
    Descending,
}

impl Order {
    /// Whether the scan reaches one cursor strictly before another. An empty one is the start.
    pub fn precedes(self, one: &[u8], other: &[u8]) -> bool {
        if self == Self::Descending && !one.is_empty() && !other.is_empty() {
            other < one
        } else {
            one < other
        }
    }

    /// Compares two keys with their positions. The one that the scan reaches first is less.
    pub(super) fn compare(self, one: (KeyHash, &[u8]), other: (KeyHash, &[u8])) -> Ordering {
        match self {
            Self::Ring | Self::Ascending => one.cmp(&other),
            Self::Descending => other.cmp(&one),
        }
    }
}

/// The keys that a caller has asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Only keys that start with this.
    pub prefix: Bytes,
    /// In a group, start after this key unless there is a cursor.
    pub start_after: Option<Bytes>,
    /// Read a group in descending order.
    pub reverse: bool,
    /// The order of the scan that returned the caller's cursor.
    pub resumes: Option<Order>,
}

impl Selection {
    /// The group's position, unless the scan is of the whole bucket, and the order.
    pub(super) fn resolve(
        &self,
        hasher: KeyHasher,
        after: &[u8],
    ) -> Result<(Option<KeyHash>, Order)> {
        let group = hasher.group(&self.prefix);
        let order = match (group, self.reverse) {
            (None, _) => Order::Ring,
            (Some(_), false) => Order::Ascending,
            (Some(_), true) => Order::Descending,
        };
        let is_ordered = self.reverse || self.start_after.is_some();
        let is_elsewhere = |position| group.is_some_and(|group| group != position);
        let start = self.start_after.as_ref().map(|key| hasher.position(key));
        let why = if group.is_none() && is_ordered && hasher.is_grouped() {
            "only the keys of one group have an order: give a prefix that contains the bucket's \
             separator, or omit `start_after` and `reverse`"
        } else if group.is_none() && is_ordered {
            "only the keys of one group have an order, and this bucket has no groups: create one \
             with `--group-by`, or omit `start_after` and `reverse`"
        } else if start.is_some_and(is_elsewhere) {
            "`start_after` is in another group than the prefix: pass a whole key of that group"
        } else if self.resumes.is_some_and(|resumed| resumed != order)
            || !after.is_empty() && is_elsewhere(position(after))
        {
            "the cursor belongs to a scan of another group or direction: pass it with the same \
             prefix and `reverse`"
        } else {
            return Ok((group, order));
        };
        Err(Error::new(ErrorKind::InvalidInput, why))
    }
}
