//! Delete in a `siblings` bucket. The context is sent to every replica, which merges it and so
//! removes the values that it covers. A delete assigns no dot, leaves nothing behind and is
//! idempotent.
//!
//! Without a context, a read first finds the current values. A value written between the read and
//! the delete survives. Values that the session has seen are deleted too, even if no replica
//! returns them. A session can therefore delete a value that was lost with the only node that held
//! it, and continue.

use super::put::check_context;
use super::read::{SiblingsDone, SiblingsRead, before_overwrite};
use crate::Coordinator;
use crate::client::{Core, Now, OpContext};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::lww::write::{WriteDone, WriteOperation};
use crate::sequence::{Joined, Link, ROUND, Sequence};
use annulet_protocol::session::Known;
use annulet_protocol::siblings::Siblings;
use annulet_protocol::view::View;
use bytes::Bytes;
use std::sync::Arc;

/// A delete of the values that this context covers.
///
/// # Errors
/// `InvalidInput` if the context is not this key's, or the level needs more replicas than exist.
pub fn under(ctx: OpContext, context: Bytes) -> Result<WriteOperation> {
    let refuse = |why: String| {
        let error = Error::new(ErrorKind::InvalidInput, why);
        error.with_outcome(Outcome::NotApplied)
    };
    check_context(&ctx, &context).map_err(refuse)?;
    WriteOperation::merge(ctx, context, 0)
}

/// A delete of whatever a read finds.
pub type SiblingsDelete = Sequence<Deleting>;

/// The result of a successful delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteDone {
    /// The checksummed context that was deleted.
    pub context: Bytes,
    /// Whether there was anything to delete.
    pub found: bool,
}

/// The [`Link`] from the read of a delete to its write.
#[derive(Debug)]
pub struct Deleting {
    /// The context of the write phase.
    ctx: OpContext,
    /// What the session has seen of the key.
    seen: Siblings,
    context: Bytes,
}

impl Sequence<Deleting> {
    /// A delete of everything that a read finds, at `quorum` or the delete's level if that is
    /// higher. `floor` is the session's state of the key.
    ///
    /// # Errors
    /// `InvalidInput` if the level needs more replicas than exist.
    pub fn delete(ctx: OpContext, floor: Option<Known>) -> Result<Self> {
        let refuse = |error: Error| error.with_outcome(Outcome::NotApplied);
        let reading = before_overwrite(&ctx).map_err(refuse)?;
        let read = SiblingsRead::new(reading, true).map_err(refuse)?;
        let deleting = Deleting {
            ctx,
            seen: match floor {
                Some(Known::Siblings(seen)) => seen,
                Some(Known::Version(_) | Known::Register(_)) | None => Siblings::default(),
            },
            context: Bytes::new(),
        };
        Ok(Self::new(deleting, read))
    }
}

impl Link for Deleting {
    type First = SiblingsRead;
    type Second = WriteOperation;
    type Done = DeleteDone;

    fn join(
        &mut self,
        core: &mut Core,
        now: Now,
        view: Option<&Arc<View>>,
        first: Result<SiblingsDone>,
    ) -> Joined<Self> {
        let refuse = |error: Error| Joined::Over(Err(error.with_outcome(Outcome::NotApplied)));
        let shown = match first {
            Ok(shown) => shown,
            Err(error) => return refuse(error),
        };
        let both = shown.record.merge(&self.seen);
        let context = both.context();
        self.context = context.seal(self.ctx.bucket().number, &self.ctx.key);
        let nothing = shown.record.iter().len() == 0 && self.seen.iter().len() == 0;
        if nothing && both.agrees(&shown.record) {
            // The replicas already have every delete that the session has seen.
            return Joined::Over(Ok(DeleteDone {
                context: self.context.clone(),
                found: false,
            }));
        }
        let mut ctx = self.ctx.clone();
        if let Some(view) = view
            && view.ordinal() > ctx.view.ordinal()
            && !ctx.move_to(view, core.home())
        {
            return refuse(ctx.bucket_deleted());
        }
        match WriteOperation::merge(ctx, self.context.clone(), ROUND) {
            Ok(mut write) => {
                let effects = write.start(core, now);
                Joined::Second(write, effects)
            }
            Err(error) => refuse(error),
        }
    }

    fn end(&mut self, second: Result<WriteDone>) -> Result<DeleteDone> {
        second.map(|_| DeleteDone {
            context: self.context.clone(),
            found: true,
        })
    }
}
