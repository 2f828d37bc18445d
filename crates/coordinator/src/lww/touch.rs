//! Touch: sets a new expiry on exactly the version that a read finds. Renewing a TTL therefore
//! never resurrects an older value or overwrites a newer one.
//!
//! First, a read at the bucket's read level finds the version and repairs stale replicas. Then the
//! expiry is sent to all replicas like a write. A replica that has received a newer version in the
//! meantime keeps that version and reports it.

use super::write::{WriteDone, WriteOperation};
use crate::client::{Core, Now, OpContext};
use crate::error::{Error, Outcome, Result};
use crate::read::{ReadDone, ReadOperation};
use crate::sequence::{Joined, Link, ROUND, Sequence};
use crate::{Coordinator, Effects};
use annulet_protocol::record::{Expiry, Head, Version};
use annulet_protocol::session::Known;
use annulet_protocol::view::View;
use annulet_ring::quorum::Side;
use std::sync::Arc;

/// The result of a successful touch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TouchDone {
    /// The version that was touched; `None`: the key has no live value.
    pub touched: Option<Version>,
    /// A newer version that a replica already held. Its expiry is unchanged.
    pub superseded: Option<Version>,
    /// The version that the read found, live or not.
    pub seen: Option<Version>,
}

/// One touch.
pub type TouchOperation = Sequence<Touching>;

/// The [`Link`] from the read of a touch to its write.
#[derive(Debug)]
pub struct Touching {
    /// The context of the write phase.
    ctx: OpContext,
    /// When the value is to expire, in milliseconds since the Unix epoch; `None`: never.
    expires_at_ms: Option<u64>,
    /// The version that the read found.
    seen: Option<Version>,
}

impl Sequence<Touching> {
    /// A touch. `reading` and `writing` are the contexts of the operation's two phases.
    ///
    /// # Errors
    /// `InvalidInput` if a level needs more replicas than exist.
    pub fn touch(
        reading: OpContext,
        writing: OpContext,
        expires_at_ms: Option<u64>,
    ) -> Result<Self> {
        let refuse = |error: Error| error.with_outcome(Outcome::NotApplied);
        let replicas = writing.replicas();
        writing.quorum(Side::Write, &replicas).map_err(refuse)?;
        let link = Touching {
            ctx: writing,
            expires_at_ms,
            seen: None,
        };
        let read = ReadOperation::new(reading, true).map_err(refuse)?;
        Ok(Self::new(link, read))
    }

    /// Requires the read to find a state no older than `floor`, the session's.
    #[must_use]
    pub fn at_least(mut self, floor: Known) -> Self {
        self.first = self.first.at_least(floor);
        self
    }

    /// The new expiry, once the read has found the version.
    pub fn expiry(&self) -> Option<Expiry> {
        self.second.as_ref().and_then(WriteOperation::expiry)
    }
}

impl Touching {
    fn begin_write(
        &self,
        core: &mut Core,
        now: Now,
        view: Option<&Arc<View>>,
        head: Head,
    ) -> Result<(WriteOperation, Effects<WriteDone>)> {
        let mut ctx = self.ctx.clone();
        if let Some(view) = view
            && !ctx.move_to(view, core.home())
        {
            return Err(ctx.bucket_deleted());
        }
        if let Some(expiry) = head.expiry {
            core.clock.observe(ctx.key_id, expiry.stamp, now);
        }
        let stamp = core
            .clock
            .next_renewal_stamp(ctx.key_id, ctx.op.sequence, now);
        let at_ms = self.expires_at_ms.unwrap_or(0);
        let bucket = ctx.bucket().number;
        let expiry = Expiry::seal(bucket, &ctx.key, &head.version, at_ms, stamp);
        let mut write = WriteOperation::touch(ctx, head, expiry, ROUND)?;
        let effects = write.start(core, now);
        Ok((write, effects))
    }
}

impl Link for Touching {
    type First = ReadOperation;
    type Second = WriteOperation;
    type Done = TouchDone;

    fn join(
        &mut self,
        core: &mut Core,
        now: Now,
        view: Option<&Arc<View>>,
        first: Result<ReadDone>,
    ) -> Joined<Self> {
        let done = match first {
            Ok(done) => done,
            Err(error) => return Joined::Over(Err(error.with_outcome(Outcome::NotApplied))),
        };
        self.seen = done.head.map(|head| head.version);
        let Some(head) = done.head.filter(|_| done.live) else {
            return Joined::Over(Ok(TouchDone {
                touched: None,
                superseded: None,
                seen: self.seen,
            }));
        };
        match self.begin_write(core, now, view, head) {
            Ok((write, effects)) => Joined::Second(write, effects),
            Err(error) => Joined::Over(Err(error.with_outcome(Outcome::NotApplied))),
        }
    }

    fn end(&mut self, second: Result<WriteDone>) -> Result<TouchDone> {
        second.map(|done| TouchDone {
            touched: (done.replicas > 0).then_some(done.version),
            superseded: done.superseded,
            seen: self.seen,
        })
    }
}

#[cfg(test)]
mod tests;
