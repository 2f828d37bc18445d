//! The reads and writes of a lock's key, and what their results mean.

use super::{Holder, Lease, client_of, value_of};
#[cfg(feature = "faults")]
use crate::client::Fault;
use crate::client::OpContext;
use crate::error::Result;
use crate::strong::{StrongDone, StrongOperation, Task};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::OpId;
use annulet_protocol::register::{Change, Condition};

/// One call's claim on a lock's key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Claim {
    /// Identifies the call.
    pub id: OpId,
    /// How long each write of the claim lasts.
    pub ttl_ms: u64,
    #[cfg(feature = "faults")]
    fault: Option<Fault>,
}

/// The client's clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// The clock of leases, which counts suspension.
    pub lease_ms: u64,
    /// The clock of operations.
    pub mono_ms: u64,
    /// The estimate of cluster time.
    pub cluster_ms: u64,
}

impl Claim {
    /// The claim of the call that `start` describes.
    pub fn new(ctx: &OpContext, ttl_ms: u64) -> Self {
        Self {
            id: ctx.op,
            ttl_ms,
            #[cfg(feature = "faults")]
            fault: ctx.fault,
        }
    }

    /// The operation that writes the claim with a full TTL.
    ///
    /// # Errors
    /// As [`StrongOperation::new`].
    pub fn write(
        &self,
        ctx: OpContext,
        condition: Condition,
        now: Clocks,
    ) -> Result<StrongOperation> {
        let is_renewal = matches!(condition, Condition::Version(_));
        // The lease runs during the wait for a turn, and a renewal has less of it left.
        let queue_until_ms = if is_renewal {
            0
        } else {
            now.mono_ms + self.ttl_ms / 3
        };
        let change = Change::Set {
            value: value_of(&self.id),
            expires_at_ms: (!fault!(self, LockWithoutTtl)).then_some(now.cluster_ms + self.ttl_ms),
            condition: if is_renewal && fault!(self, LockRenewedBlindly) {
                Condition::Always
            } else {
                condition
            },
        };
        let operation = StrongOperation::new(ctx, Task::Write(change))?;
        Ok(operation.fenced().queue_until(queue_until_ms))
    }

    /// The lease of a successful write. It counts from when the write `began`, as the TTL does.
    pub fn lease(&self, done: &StrongDone, began: Clocks) -> Lease {
        Lease {
            version: done.written.unwrap_or_default(),
            until_ms: began.lease_ms + self.ttl_ms,
        }
    }

    /// The operation that deletes the key if it has this version.
    ///
    /// # Errors
    /// As [`StrongOperation::new`].
    pub fn delete(&self, ctx: OpContext, version: Ballot) -> Result<StrongOperation> {
        let condition = if fault!(self, LockReleasedBlindly) {
            Condition::Always
        } else {
            Condition::Version(version)
        };
        let delete = Task::Write(Change::Delete { condition });
        Ok(StrongOperation::new(ctx, delete)?.queue_until(0))
    }

    /// The operation that finds the holder.
    ///
    /// # Errors
    /// As [`StrongOperation::new`].
    pub fn read(&self, ctx: OpContext) -> Result<StrongOperation> {
        let read = Task::Read {
            head_only: false,
            stale: false,
        };
        StrongOperation::new(ctx, read)
    }

    /// The holder that a read found, and the version of the key's value or tombstone.
    pub fn holder(&self, done: StrongDone, now: Clocks) -> (Holder, Ballot) {
        let version = done.head.map(|head| head.version).unwrap_or_default();
        let holder = match done.head.zip(done.value) {
            None => Holder::None,
            Some((_, value)) if !self.is_named_by(&value) => Holder::Another(value),
            Some((head, _)) => {
                let expires_at_ms = head.expires_at_ms.unwrap_or(u64::MAX);
                let left_ms = expires_at_ms.saturating_sub(now.cluster_ms);
                let until_ms = now.lease_ms + left_ms.min(self.ttl_ms);
                Holder::This(Lease { version, until_ms })
            }
        };
        (holder, version)
    }

    fn is_named_by(&self, value: &[u8]) -> bool {
        let own = value_of(&self.id);
        own == value && !fault!(self, LockDisowned)
            || fault!(self, LockShared) && client_of(&own) == client_of(value)
    }
}
