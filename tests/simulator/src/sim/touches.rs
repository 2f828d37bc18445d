//! The oracle for touches: a touch reported as not applied must not set an expiry on any node.

use super::causal::CheckResult;
use annulet_protocol::record::{Expiry, Version};
use annulet_protocol::timestamp::Stamp;
use std::collections::{BTreeMap, BTreeSet};

/// A value's expiry, which identifies the touch that set it.
type End = (Version, Stamp, u64);

/// The expiries that touches sent, and their outcomes.
#[derive(Debug, Default)]
pub(crate) struct Touches {
    /// The expiry that each touch sends.
    sent: BTreeMap<u64, End>,
    stored: BTreeSet<End>,
    not_applied: BTreeSet<End>,
    /// Expiries that the network duplicated. One copy may be refused and the other accepted.
    doubled: BTreeSet<End>,
}

fn end(version: Version, expiry: Expiry) -> End {
    (version, expiry.stamp, expiry.at_ms)
}

impl Touches {
    /// Records the expiry that a touch sends.
    pub(crate) fn sends(&mut self, op: u64, version: Version, expiry: Expiry) {
        self.sent.insert(op, end(version, expiry));
    }

    /// Records that the network duplicated a message with this expiry.
    pub(crate) fn doubled(&mut self, version: Version, expiry: Option<Expiry>) {
        self.doubled
            .extend(expiry.map(|expiry| end(version, expiry)));
    }

    /// Records that a node stored this expiry.
    pub(crate) fn stored(&mut self, version: Version, expiry: Option<Expiry>) -> CheckResult {
        let Some(end) = expiry.map(|expiry| end(version, expiry)) else {
            return Ok(());
        };
        self.stored.insert(end);
        self.check(&end)
    }

    /// Records that a touch failed and was reported as not applied.
    pub(crate) fn not_applied(&mut self, op: u64) -> CheckResult {
        let Some(end) = self.sent.get(&op).copied() else {
            return Ok(());
        };
        self.not_applied.insert(end);
        self.check(&end)
    }

    fn check(&self, end: &End) -> CheckResult {
        let both = self.not_applied.contains(end) && self.stored.contains(end);
        if both && !self.doubled.contains(end) {
            let why = format!("a touch was reported as not applied, but a node stored {end:?}");
            Err(("not-applied", why))
        } else {
            Ok(())
        }
    }
}
