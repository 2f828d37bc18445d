//! Forgets the `lww` writes that fail or are cancelled between their timestamp and their start.

use super::Bucket;
use crate::net::host::Host;
use annulet_coordinator::client::OpContext;
use annulet_protocol::hash::KeyId;
use smallvec::SmallVec;

/// Dropping it withdraws the writes, so that earlier ones of their keys do not wait for them.
pub(super) struct Unsent<'a> {
    bucket: &'a Bucket,
    /// Each with its sequence number.
    writes: SmallVec<(KeyId, u64), 1>,
}

impl<'a> Unsent<'a> {
    pub(super) fn new<'b>(
        bucket: &'a Bucket,
        writes: impl IntoIterator<Item = &'b OpContext>,
    ) -> Self {
        let writes = writes.into_iter().map(|one| (one.key_id, one.op.sequence));
        Self {
            bucket,
            writes: writes.collect(),
        }
    }

    /// Leaves the writes to their coordinators.
    pub(super) fn start(mut self) {
        self.writes.clear();
    }
}

impl Drop for Unsent<'_> {
    fn drop(&mut self) {
        for (key_id, sequence) in self.writes.drain(..) {
            let mut core = self.bucket.client.shared().core();
            core.clock.withdraw(key_id, sequence);
        }
    }
}
